//! Tests a server with TLS, over in-memory connections.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_http_fixtures::world;
use keyrum_runtime::{BoxFuture, World};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{
    ClientInfo, Handler, IncomingRequest, Limits, Options, ProxyToken, RequestFacts, Server, Tls, TlsError,
    json_response,
};

const ADDR: &str = "127.0.0.1:4599";
/// Just longer than the minimum time between two checks of the certificate files.
const PAST_CHECK_INTERVAL: Duration = Duration::from_millis(1001);

/// A self-signed certificate for `localhost` and its key, in temporary files.
struct TestCertificate {
    dir: TempDir,
}

impl TestCertificate {
    fn new() -> Self {
        let files = Self { dir: tempfile::tempdir().unwrap() };
        files.renew();
        files
    }

    fn paths(&self) -> [PathBuf; 2] {
        ["cert.pem", "key.pem"].map(|name| self.dir.path().join(name))
    }

    /// Replaces the files with a new certificate and key, and returns the certificate.
    fn renew(&self) -> CertificateDer<'static> {
        let generated = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let [cert, key] = self.paths();
        fs::write(cert, generated.cert.pem()).unwrap();
        fs::write(key, generated.signing_key.serialize_pem()).unwrap();
        generated.cert.der().clone()
    }

    fn tls(&self) -> Result<Tls, TlsError> {
        let [cert, key] = self.paths();
        Tls::load(&cert, &key)
    }
}

/// A handler that responds with the request's TLS details and body length.
struct EchoTls;

impl Handler for EchoTls {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let details = RequestFacts::from_request(&request, None);
            json_response(format!("{:?} {}", details.tls, request.body.len()).into_bytes())
        })
    }
}

async fn start(world: &World, tls: Tls) -> Server {
    let options = Options {
        limits: Limits::default(),
        tls: Some(tls),
        proxy: Some(ProxyToken::from_admin_token("admin")),
        ..Options::default()
    };
    Server::start(world, ADDR, EchoTls, options).await.unwrap()
}

/// Sends a request over TLS, trusting only one certificate. Returns the negotiated ALPN protocol and the response. If
/// the protocol is HTTP/2, no request is sent and the response is empty.
async fn send_over_tls(
    world: &World,
    trusted: &CertificateDer<'static>,
    versions: &[&'static SupportedProtocolVersion],
    protocols: &[&[u8]],
) -> Result<(Option<Vec<u8>>, String), String> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).unwrap();
    let provider = keyrum_runtime::tls_provider();
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    let stream = world.network.connect(ADDR).await.map_err(|error| error.to_string())?;
    let name = ServerName::try_from("localhost").unwrap();
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    let mut stream = connected.map_err(|error| error.to_string())?;
    let negotiated = stream.get_ref().1.alpn_protocol().map(<[u8]>::to_vec);
    if negotiated.as_deref() == Some(b"h2") {
        return Ok((negotiated, String::new()));
    }
    let request = b"POST / HTTP/1.1\r\nhost: localhost\r\ncontent-length: 3\r\nconnection: close\r\n\r\nabc";
    stream.write_all(request).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.map_err(|error| error.to_string())?;
    Ok((negotiated, response))
}

const TLS_VERSIONS: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS13, &rustls::version::TLS12];

/// Catches an unsupported TLS or HTTP version, and reported TLS details that differ from the connection's.
#[tokio::test(start_paused = true)]
async fn both_tls_and_http_versions_are_supported() {
    let (world, files) = (world(), TestCertificate::new());
    let cert = files.renew();
    let _server = start(&world, files.tls().unwrap()).await;
    let (negotiated, response) = send_over_tls(&world, &cert, &TLS_VERSIONS, &[b"h2", b"http/1.1"]).await.unwrap();
    assert_eq!((negotiated.as_deref(), &*response), (Some(&b"h2"[..]), ""));
    // Each TLS version serves HTTP/1.1, with and without ALPN. The final 3 is the length of the request body.
    for (versions, expected) in [
        (
            &TLS_VERSIONS[..1],
            r#"Some(TlsFacts { version: "TLSv1.3", cipher_suite: "TLS_AES_256_GCM_SHA384", key_exchange: "X25519MLKEM768" }) 3"#,
        ),
        (
            &TLS_VERSIONS[1..],
            r#"Some(TlsFacts { version: "TLSv1.2", cipher_suite: "ECDHE-ECDSA-AES256-GCM-SHA384", key_exchange: "secp384r1" }) 3"#,
        ),
    ] {
        for protocols in [&[&b"http/1.1"[..]][..], &[]] {
            let (_, response) = send_over_tls(&world, &cert, versions, protocols).await.unwrap();
            assert!(response.ends_with(expected), "{response}");
        }
    }
    // The server does not support this protocol.
    assert!(send_over_tls(&world, &cert, &TLS_VERSIONS, &[b"spdy/1"]).await.is_err());
}

/// Catches a plain HTTP request that is served or gets no explanation, and a local proxy that is rejected.
#[tokio::test(start_paused = true)]
async fn plain_http_requests_get_an_error() {
    let (world, files) = (world(), TestCertificate::new());
    let _server = start(&world, files.tls().unwrap()).await;
    let exchange = async |extra_header: &str| {
        let bytes = format!("POST / HTTP/1.1\r\nhost: localhost\r\ncontent-length: 3\r\n{extra_header}\r\nabc");
        let wait = Duration::from_secs(200);
        let response = keyrum_http_fixtures::exchange(&world, ADDR, bytes.as_bytes(), wait).await;
        String::from_utf8(response.unwrap()).unwrap()
    };
    // An ordinary client is rejected, and so is one that claims to be the proxy with a wrong token.
    for extra_header in ["", "x-keyrum-forwarded: abc - - - -\r\n"] {
        let response = exchange(extra_header).await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
        assert!(response.contains("Connection: close"), "{response}");
        assert!(response.contains("This port requires HTTPS"), "{response}");
    }
    // The proxy, which has the right token, is served without TLS.
    let mut headers = hyper::HeaderMap::new();
    ProxyToken::from_admin_token("admin").set_header(&ClientInfo::default(), &mut headers);
    let header_value = headers["x-keyrum-forwarded"].to_str().unwrap().to_owned();
    let response = exchange(&format!("x-keyrum-forwarded: {header_value}\r\n")).await;
    assert!(response.ends_with("None 3"), "{response}");
    // Neither TLS nor HTTP.
    let wait = Duration::from_secs(200);
    let response = keyrum_http_fixtures::exchange(&world, ADDR, b"\0\0\0\0\r\n\r\n", wait).await;
    assert!(response.unwrap().starts_with(b"HTTP/1.1 400 "));
}

/// Catches a new certificate that needs a restart, a mismatched key that interrupts the service, and files that are
/// checked for every connection.
#[tokio::test(start_paused = true)]
async fn new_certificates_are_used_and_broken_ones_are_not() {
    let (world, files) = (world(), TestCertificate::new());
    let first = files.renew();
    let tls = files.tls().unwrap();
    let _server = start(&world, tls.clone()).await;
    let serves = async |cert: &CertificateDer<'static>| send_over_tls(&world, cert, &TLS_VERSIONS, &[]).await.is_ok();
    let check_interval = tokio::time::sleep(PAST_CHECK_INTERVAL);
    assert!(serves(&first).await);
    // The files are checked at most once per second.
    let second = files.renew();
    assert!(serves(&first).await && !serves(&second).await);
    check_interval.await;
    assert!(serves(&second).await && !serves(&first).await);
    assert_eq!(tls.reload_error(), None);
    // The new certificate is installed before its key.
    let [cert, key] = files.paths();
    let [old_cert, old_key] = [fs::read(&cert).unwrap(), fs::read(&key).unwrap()];
    let third = files.renew();
    let new_key = fs::read(&key).unwrap();
    for broken in [&old_key[..], b"", b"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"] {
        fs::write(&key, broken).unwrap();
        tokio::time::sleep(PAST_CHECK_INTERVAL).await;
        assert!(serves(&second).await && !serves(&third).await);
        assert!(tls.reload_error().is_some());
    }
    fs::remove_file(&key).unwrap();
    tokio::time::sleep(PAST_CHECK_INTERVAL).await;
    assert!(serves(&second).await);
    let message = tls.reload_error().unwrap().to_string();
    assert!(message.contains("key.pem: No such file"), "{message}");
    // Once its key arrives, the new certificate is used.
    fs::write(&key, new_key).unwrap();
    tokio::time::sleep(PAST_CHECK_INTERVAL).await;
    assert!(serves(&third).await);
    assert_eq!(tls.reload_error(), None);
    // Restore the previous pair.
    fs::write(&cert, old_cert).unwrap();
    fs::write(&key, old_key).unwrap();
    tokio::time::sleep(PAST_CHECK_INTERVAL).await;
    assert!(serves(&second).await);
}

/// Catches unusable files that are detected only when a client connects, and an expiry time that is not reported.
#[test]
fn errors_name_the_unusable_file() {
    let files = TestCertificate::new();
    let [cert, key] = files.paths();
    let load_error = |certificate: &PathBuf, key: &PathBuf| match Tls::load(certificate, key) {
        Ok(_) => panic!("unusable files were accepted"),
        Err(error) => error.to_string(),
    };
    // rcgen's certificates expire in the year 4096.
    assert_eq!(files.tls().unwrap().certificate_expiry(), Some(67_090_118_400));
    assert!(load_error(&key, &key).contains("key.pem: the file contains no certificate"));
    assert!(load_error(&cert, &cert).contains("cert.pem: the file contains no private key"));
    let locked = fs::read_to_string(&key).unwrap();
    let locked = locked.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    fs::write(key.with_extension("locked"), locked).unwrap();
    assert!(load_error(&cert, &key.with_extension("locked")).contains("has a password"));
    let other = TestCertificate::new();
    let [_, other_key] = other.paths();
    let text = load_error(&cert, &other_key);
    assert!(text.contains("cannot be used together"), "{text}");
    assert!(load_error(&cert.with_extension("x"), &key).contains("cert.x: No such file"));
}

/// Catches a client that keeps a connection without ever finishing its handshake.
#[tokio::test(start_paused = true)]
async fn incomplete_handshakes_time_out() {
    let (world, files) = (world(), TestCertificate::new());
    let _server = start(&world, files.tls().unwrap()).await;
    // Send nothing, or only the start of a handshake.
    for sent in [&b""[..], &[22, 3, 1, 2, 0, 1, 0]] {
        let mut stream = world.network.connect(ADDR).await.unwrap();
        stream.write_all(sent).await.unwrap();
        let mut rest = Vec::new();
        // The default time limit for a handshake is 10 seconds.
        let ended = timeout(Duration::from_secs(11), stream.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "{sent:?}");
    }
}
