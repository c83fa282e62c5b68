//! A smoke test that starts and stops the real binary. The workspace's `tests/` directory has the full end-to-end
//! tests.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this test uses real processes and sockets")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use keyrum::Cluster;
use serde_json::{Value, json};

/// Sends an unsigned KMS request, asserts that it succeeds, and returns the response body.
fn call(cluster: &Cluster, operation: &str, input: &Value) -> Value {
    let (address, body) = (cluster.endpoint().trim_start_matches("http://"), input.to_string());
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!(
        "POST / HTTP/1.1\r\nHost: {address}\r\nX-Amz-Target: TrentService.{operation}\r\nConnection: close\r\n\
         Content-Type: application/x-amz-json-1.1\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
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
    let input = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });
    assert_eq!(call(&cluster, "Decrypt", &input)["Plaintext"], "aGk=");
}
