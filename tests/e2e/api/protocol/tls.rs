//! The API over TLS, with a certificate from a private certificate authority (CA).

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use keyrum_runtime::{Blocking, BoxStream, World};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

/// A test CA, and the files of a server certificate that it issued for `localhost` and `127.0.0.1`.
pub(crate) struct TestCa {
    dir: TempDir,
    cert: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // The CA needs a different name than the certificates that it issues, or OpenSSL treats those as self-signed.
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, "authority of a test");
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().unwrap();
        let cert = params.self_signed(&key).unwrap();
        std::fs::write(dir.path().join("authority.pem"), cert.pem()).unwrap();
        let ca = Self { cert: cert.der().clone(), issuer: Issuer::new(params, key), dir };
        ca.renew();
        ca
    }

    /// Returns the paths of the server certificate and its private key.
    pub(crate) fn files(&self) -> [String; 2] {
        ["cert.pem", "key.pem"].map(|name| self.path(name))
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// Issues a new server certificate and key, overwrites their files, and returns the certificate.
    fn renew(&self) -> CertificateDer<'static> {
        let names = ["localhost", "127.0.0.1"].map(str::to_owned);
        let mut params = CertificateParams::new(names).unwrap();
        // Python's TLS verification requires this extension.
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let [cert_file, key_file] = self.files();
        std::fs::write(cert_file, cert.pem()).unwrap();
        std::fs::write(key_file, key.serialize_pem()).unwrap();
        cert.der().clone()
    }

    /// Opens a TLS connection to an endpoint whose certificate this CA issued.
    pub(crate) async fn connect(&self, url: &str) -> Result<BoxStream, String> {
        self.handshake(url).await.map(|(stream, _)| stream)
    }

    /// Opens a TLS connection, and returns it with the server's certificate.
    async fn handshake(&self, url: &str) -> Result<(BoxStream, CertificateDer<'static>), String> {
        let host = url.strip_prefix("https://").ok_or("not an https URL")?;
        let mut roots = RootCertStore::empty();
        roots.add(self.cert.clone()).unwrap();
        let provider = keyrum_runtime::tls_provider();
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let connecting = async {
            let stream = World::real().network.connect(host).await?;
            TlsConnector::from(Arc::new(config)).connect(name, stream).await
        };
        let stream = tokio::time::timeout(wait::LONG, connecting).await.map_err(|_| "the TLS handshake timed out")?;
        let stream = stream.map_err(|error| error.to_string())?;
        let server_cert = stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned();
        Ok((Box::new(stream), server_cert))
    }

    /// Sends a request on a new connection, and returns the whole HTTP response as text.
    pub(crate) async fn send(&self, url: &str, request: &RawRequest) -> Result<String, String> {
        let mut stream = self.connect(url).await?;
        let mut text = format!("{} {} HTTP/1.1\r\nhost: localhost\r\n", request.method, request.path);
        for (name, value) in &request.headers {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
        text.push_str(&format!("connection: close\r\ncontent-length: {}\r\n\r\n", request.body.len()));
        let bytes = [text.as_bytes(), &request.body].concat();
        stream.write_all(&bytes).await.map_err(|error| error.to_string())?;
        let mut response = String::new();
        let read = tokio::time::timeout(Duration::from_secs(60), stream.read_to_string(&mut response));
        read.await.map_err(|_| "the response timed out")?.map_err(|error| error.to_string())?;
        Ok(response)
    }
}

fn list_keys(region: &str) -> RawRequest {
    RawRequest::kms("ListKeys", "{}").with_dummy_signature("000000000000", region)
}

/// Catches a container's local health check that fails because the endpoint uses HTTPS, and other plain HTTP requests
/// that are accepted along with it.
#[tokio::test(flavor = "multi_thread")]
async fn local_health_checks_work_without_tls() {
    let ca = TestCa::new();
    let [cert, key] = ca.files();
    let flags = ["--ephemeral", "--nodes", "1", "--tls-cert", &cert, "--tls-key", &key];
    let dev = Dev::start(&flags).await;
    let url = dev.ready.endpoint.replace("https://", "http://");
    let output = Command::new(keyrum_tests::keyrum()).args(["health", &url]).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    for request in [RawRequest::kms("ListKeys", "{}"), RawRequest::keyrum_route("POST", "reset")] {
        let response = request.send(&url).await.unwrap();
        assert_eq!(response.json()["__type"], "HttpsRequired", "{response:?}");
    }
}

/// Catches a listener that does not use TLS, an endpoint that cannot reach its nodes over TLS, and a renewed
/// certificate that takes effect only after a restart.
#[tokio::test]
async fn clusters_serve_tls() {
    let ca = TestCa::new();
    let [cert, key] = ca.files();
    let mut spec = ClusterSpec::one_region(2);
    spec.regions = vec![(FIRST_REGION, 2), (SECOND_REGION, 1)];
    spec.extra_config = format!("tls_cert = \"{cert}\"\ntls_key = \"{key}\"");
    let cluster = Cluster::up(&spec).await;
    let ready = cluster.ready().clone();
    let node_urls: Vec<_> = ready.nodes().map(|node| node.api.clone()).collect();
    // The endpoint and every node serve HTTPS.
    for region in [FIRST_REGION, SECOND_REGION] {
        let response = ca.send(&ready.endpoint, &list_keys(region)).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    for (url, node_region) in
        ready.regions.iter().flat_map(|(region, nodes)| nodes.nodes.iter().map(move |node| (&node.api, region)))
    {
        let response = ca.send(url, &list_keys(node_region)).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    // All of them reject plain HTTP.
    for url in node_urls.iter().chain([&ready.endpoint]) {
        let plain = url.replace("https://", "http://");
        let response = list_keys(FIRST_REGION).send(&plain).await.unwrap();
        let message = "This port requires HTTPS: use an endpoint URL that starts with https://.";
        response.assert_api_error(400, "HttpsRequired", message);
        // A client cannot bypass TLS by forging the header with which the endpoint's proxy forwards requests.
        let forged = list_keys(FIRST_REGION).header("x-keyrum-forwarded", "x 192.0.2.1 - - -");
        forged.send(&plain).await.unwrap().assert_api_error(400, "HttpsRequired", message);
    }
    // All of them load a renewed certificate without a restart.
    let renewed = ca.renew();
    for url in node_urls.iter().chain([&ready.endpoint]) {
        let serves_renewed = async || ca.handshake(url).await.unwrap().1 == renewed;
        wait::until_true("renewed certificate", wait::LONG, serves_renewed).await;
    }
}

/// Catches an unusable certificate or key file that the error does not explain, and an accepted `tls_cert` without
/// `tls_key`.
#[tokio::test]
async fn unusable_tls_files_are_reported() {
    let ca = TestCa::new();
    let [cert, _] = ca.files();
    let mut spec = ClusterSpec::one_region(1);
    for (lines, expected) in [
        (format!("tls_cert = \"{cert}\""), "tls_cert and tls_key must be set together"),
        (format!("tls_cert = \"{cert}\"\ntls_key = \"{cert}\""), "the file contains no private key"),
        (format!("tls_cert = \"{cert}.x\"\ntls_key = \"{cert}\""), "cert.pem.x: No such file"),
    ] {
        spec.extra_config = lines;
        let mut cluster = Cluster::prepare(&spec);
        let error = cluster.try_start().await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Calls the endpoint with boto3 and the AWS CLI, which must succeed with the test CA. The CLI must fail without it.
const SCRIPT: &str = r#"
import os, subprocess, sys
import boto3
url, authority = sys.argv[1:]
os.environ.update(AWS_ACCESS_KEY_ID='test', AWS_SECRET_ACCESS_KEY='test', AWS_DEFAULT_REGION='us-east-1', AWS_PAGER='')
kms = boto3.client('kms', endpoint_url=url, verify=authority)
key = kms.create_key()['KeyMetadata']['KeyId']
blob = kms.encrypt(KeyId=key, Plaintext=b'text')['CiphertextBlob']
assert kms.decrypt(CiphertextBlob=blob)['Plaintext'] == b'text'
aws = ['aws', '--endpoint-url', url, 'kms', 'describe-key', '--key-id', key]
subprocess.run([*aws, '--ca-bundle', authority], check=True, stdout=subprocess.DEVNULL)
refused = subprocess.run(aws, capture_output=True, text=True)
assert refused.returncode and 'SSL validation failed' in refused.stderr, refused
"#;

/// Catches a TLS setup that boto3 or the AWS CLI rejects.
#[tokio::test]
async fn boto3_and_the_cli_work_over_tls() {
    if !keyrum_prerequisites::boto3() || !keyrum_prerequisites::aws_cli() {
        return;
    }
    let ca = TestCa::new();
    let [cert, key] = ca.files();
    let args = ["--ephemeral", "--nodes", "1", "--tls-cert", &cert, "--tls-key", &key];
    let dev = Dev::start(&args).await;
    let url = dev.ready.endpoint.clone();
    assert!(Path::new(&cert).exists() && url.starts_with("https://"), "{url}");
    let trusted = ca.path("authority.pem");
    let run = move || Command::new("python3").args(["-c", SCRIPT, &url, &trusted]).output();
    let output = Blocking::Threads.run(run).await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
