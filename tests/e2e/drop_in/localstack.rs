//! Tests compatibility with LocalStack: its status endpoints, restart action, TLS on the HTTP port, request paths and
//! init scripts.

use std::process::{Command, Output};
use std::sync::Arc;

use keyrum_runtime::World;
use keyrum_tests::{Dev, keyrum};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{DEFAULT_REGION, call_ok, small_cluster, unsigned_request, write_file};

const RESTART: &str = r#"{"action": "restart"}"#;

async fn key_count(dev: &Dev) -> usize {
    let keys = call_ok(dev, DEFAULT_REGION, "ListKeys", json!({})).await;
    keys["Keys"].as_array().unwrap().len()
}

fn health_with_scripts(dev: &Dev) -> Output {
    let args = ["health", "--init-scripts", &dev.ready.endpoint];
    Command::new(keyrum()).args(args).output().unwrap()
}

/// Catches a status response that lacks the text that scripts search for, a port that does not accept TLS, and header
/// names in a letter case that libmongocrypt cannot read.
#[tokio::test]
async fn one_port_serves_http_and_https() {
    let dev = small_cluster(&[]).await;
    let url = &dev.ready.endpoint;
    for (method, path, text) in [
        ("GET", "/", r#""edition": "keyrum""#),
        ("GET", "/health", r#""kms": "running", "resourcegroupstaggingapi": "running", "sts": "running""#),
        ("GET", "/_localstack/health", r#""kms": "running""#),
        ("GET", "/_localstack/init/ready", r#""completed": true"#),
        ("POST", "/_localstack/state/reset", r#""status": ""#),
    ] {
        let response = unsigned_request(method, path, "").send(url).await.unwrap();
        assert!(response.status == 200 && response.text().contains(text), "{path}: {}", response.text());
    }

    // Send a raw request over TLS to the same port, to see the exact header names.
    let mut roots = rustls::RootCertStore::empty();
    let certificate = CertificateDer::from_pem_file(dev.ready.data().join("certs/endpoint.pem"));
    roots.add(certificate.unwrap()).unwrap();
    let provider = keyrum_runtime::tls_provider();
    let config = rustls::ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = World::real().network.connect(&url["http://".len()..]).await;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = connector.connect("localhost".try_into().unwrap(), stream.unwrap());
    let mut stream = stream.await.unwrap();
    let request = "POST /kms HTTP/1.1\r\nhost: localhost\r\nx-amz-target: TrentService.ListKeys\r\n\
                   content-length: 2\r\nconnection: close\r\n\r\n{}";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    for part in ["HTTP/1.1 200", "\nContent-Length: ", "\nContent-Type: ", "\nx-amzn-RequestId: ", "\nDate: "] {
        assert!(response.contains(part), "{part}: {response}");
    }
}

/// Catches a restart that erases persistent keys, keeps disposable ones or skips the init scripts, and a restart that a
/// web page can trigger.
#[tokio::test]
async fn a_restart_erases_only_disposable_data() {
    for (flags, keys_after_restart) in [(&[][..], 1), (&["--disposable"], 0)] {
        let (data, scripts) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        write_file(&scripts, "1.sh", "echo the script ran\n");
        let [data, scripts] = [&data, &scripts].map(|dir| dir.path().to_str().unwrap());
        let dev = Dev::start(&[&["--nodes", "1", "--data", data, "--init", scripts], flags].concat()).await;
        call_ok(&dev, DEFAULT_REGION, "CreateKey", json!({})).await;
        let restart = unsigned_request("POST", "/_localstack/health", RESTART);
        // An unsupported action and a request from a web page are rejected.
        for (request, status) in [
            (unsigned_request("POST", "/_localstack/health", r#"{"action": "kill"}"#), 400),
            (restart.clone().header("origin", "https://example.com"), 403),
        ] {
            assert_eq!(request.send(&dev.ready.endpoint).await.unwrap().status, status);
        }
        assert_eq!(key_count(&dev).await, 1);
        assert_eq!(restart.send(&dev.ready.endpoint).await.unwrap().status, 200);
        assert_eq!(key_count(&dev).await, keys_after_restart, "{flags:?}");
        assert_eq!(dev.output().matches("the script ran").count(), 2);
    }
}

/// Catches a failed script that goes unnoticed, and one that makes a restarted persistent container unhealthy.
#[tokio::test]
async fn a_failed_script_fails_the_health_check_of_a_new_cluster() {
    let [data, first, second] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let failing = write_file(&first, "keys.sh", "no-such-command\n");
    write_file(&second, "more.sh", "echo the second directory\n");
    let [data, first, second] = [&data, &first, &second].map(|dir| dir.path().to_str().unwrap());
    // The second start reuses the data directory.
    for is_new in [true, false] {
        let dev = Dev::start(&["--nodes", "1", "--data", data, "--init", first, "--init", second]).await;
        let output = dev.output();
        assert!(output.contains(&format!("init script failed: {failing}")), "{output}");
        assert!(output.contains("the second directory"), "{output}");
        let health = health_with_scripts(&dev);
        assert_eq!(health.status.success(), !is_new);
        assert_eq!(String::from_utf8_lossy(&health.stderr).contains("keys.sh"), is_new);
    }
}
