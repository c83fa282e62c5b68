//! A smoke test that starts and stops the real binary. The workspace's `tests/` directory has the full end-to-end
//! tests.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this test uses real processes and sockets")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use keyrum::Cluster;
use serde_json::{Value, json};

/// Only a hung cluster reaches this limit.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(120);

/// Sends a request, and returns the response's head and body. `headers` are complete lines.
fn send(cluster: &Cluster, method_and_path: &str, headers: &str, body: &str) -> (String, Value) {
    let address = cluster.endpoint().trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!(
        "{method_and_path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\
         Content-Type: application/x-amz-json-1.1\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), serde_json::from_str(body).unwrap())
}

/// Sends an unsigned KMS request, asserts that it succeeds, and returns the response body.
fn call(cluster: &Cluster, operation: &str, input: &Value) -> Value {
    let target = format!("X-Amz-Target: TrentService.{operation}\r\n");
    let (head, output) = send(cluster, "POST /", &target, &input.to_string());
    assert!(head.starts_with("HTTP/1.1 200"), "{head}\n{output}");
    output
}

/// Waits for an election, which can outlast a request's deadline on a busy machine.
fn wait_for_leader(cluster: &Cluster) {
    let started = Instant::now();
    loop {
        let (_, health) = send(cluster, "GET /_keyrum/health", "", "");
        if health["regions"]["us-east-1"]["leader"].is_number() {
            return;
        }
        assert!(started.elapsed() < ELECTION_WAIT_MAX, "{health}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Catches a binary that cannot start a cluster, or that loses a key when the leader is killed.
#[test]
fn a_key_survives_the_loss_of_the_leader() {
    let builder = Cluster::builder().program(env!("CARGO_BIN_EXE_keyrum"));
    let cluster = builder.regions(["us-east-1"]).nodes(3).start().unwrap();
    let key = call(&cluster, "CreateKey", &json!({}));
    let input = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "Plaintext": "aGk=" });
    let encrypted = call(&cluster, "Encrypt", &input);

    cluster.kill("us-east-1/leader").unwrap();
    wait_for_leader(&cluster);

    let input = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });
    assert_eq!(call(&cluster, "Decrypt", &input)["Plaintext"], "aGk=");
}
