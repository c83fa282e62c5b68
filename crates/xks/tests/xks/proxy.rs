//! Tests the client against the mock proxy, over TLS. The sockets are real, unless a test needs a timeout or a closed
//! port.

use std::time::Duration;

use keyrum_runtime::{World, spawn};
use keyrum_types::{KeyStoreType, Region};
use keyrum_xks::{
    CallContext, CallError, Client, Credential, FaultyResponse, KeyCheckError, KeyUse, MalformedResponse, MockFaults,
    MockKeyStore, MockProxyListener, Proxy, ProxyError, StoreCheckError,
};
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use zeroize::Zeroizing;

const HOST: &str = "xks.example.com";
const PATH: &str = "/example/kms/xks/v1";

/// The name of an external key that can both encrypt and decrypt.
const USABLE_KEY: &str = "both";
const ENCRYPT_ONLY_KEY: &str = "encrypts";

struct Fixture {
    world: World,
    mock: MockKeyStore,
    listener: MockProxyListener,
    proxy: Proxy,
}

impl Fixture {
    async fn start() -> Self {
        Self::start_in(World::real(), "localhost").await
    }

    async fn in_memory() -> Self {
        Self::start_in(keyrum_http_fixtures::world(), "127.0.0.1").await
    }

    async fn start_in(world: World, loopback_host: &str) -> Self {
        let mock = MockKeyStore::in_memory(&world);
        for (name, usage) in
            [(USABLE_KEY, &[KeyUse::Encrypt, KeyUse::Decrypt][..]), (ENCRYPT_ONLY_KEY, &[KeyUse::Encrypt])]
        {
            assert!(mock.create_key(name, usage).unwrap());
        }
        let ca_certificates = mock.certificate(&[HOST.to_owned()]).unwrap();
        let listener = mock.listen("127.0.0.1:0", PATH).await.unwrap();
        let proxy = Proxy {
            host: HOST.to_owned(),
            address: format!("{loopback_host}:{}", listener.addr().port()),
            path: PATH.to_owned(),
            ca_certificates,
        };
        Self { world, mock, listener, proxy }
    }

    fn client_for(&self, proxy: &Proxy, credential: Credential) -> Client {
        let region: Region = "eu-west-1".parse().unwrap();
        Client::new(&self.world, &region, proxy, credential).unwrap()
    }

    fn client(&self) -> Client {
        self.client_for(&self.proxy, self.mock.credential().unwrap())
    }
}

/// Returns a context with a long timeout, because the test machine may be busy.
fn call_context() -> CallContext<'static> {
    CallContext {
        principal: Some("arn:aws:iam::111122223333:user/Alice"),
        key_arn: Some("arn:aws:kms:eu-west-1:111122223333:key/1"),
        timeout: Duration::from_secs(20),
        ..CallContext::new("4112f4d6-db54-4af4-ae30-c55a22a8dfae", "Encrypt")
    }
}

/// Catches a ciphertext that does not decrypt, or that decrypts with the wrong additional data.
#[tokio::test]
async fn encryption_round_trips() {
    let fixture = Fixture::start().await;
    let client = fixture.client();
    let health = client.health(&call_context()).await.unwrap();
    assert!(health.is_available(), "{health:?}");
    // The last plaintext and the last additional data have the maximum sizes that the API allows.
    for plaintext in [&b""[..], b"hello", &[7; 4300]] {
        for data in [&b""[..], b"context", &[8; 8192]] {
            let encrypted = client.encrypt(USABLE_KEY, plaintext, data, &call_context()).await.unwrap();
            let decrypted = client.decrypt(USABLE_KEY, &encrypted, data, &call_context()).await;
            assert_eq!(decrypted.unwrap().as_slice(), plaintext);
            let decrypted = client.decrypt(USABLE_KEY, &encrypted, b"other", &call_context()).await;
            assert_rejected(decrypted, ProxyError::InvalidCiphertext);
        }
    }
}

fn assert_rejected<T: std::fmt::Debug>(result: Result<T, CallError>, expected: ProxyError) {
    match result {
        Err(CallError::Rejected { error, .. }) if error == expected => {}
        other => panic!("{other:?} instead of {expected}"),
    }
}

/// Catches an external key that is accepted or rejected contrary to its metadata, and a proxy error that maps to the
/// wrong KMS error.
#[tokio::test]
async fn key_metadata_reveals_unusable_keys() {
    let fixture = Fixture::start().await;
    let client = fixture.client();
    let usable = client.key_metadata(USABLE_KEY, &call_context()).await.unwrap();
    assert_eq!(usable.defect(), None);
    let encrypt_only = client.key_metadata(ENCRYPT_ONLY_KEY, &call_context()).await.unwrap();
    assert_eq!(encrypt_only.defect(), Some("the external key's keyUsage lacks DECRYPT"));
    assert!(encrypt_only.can_encrypt && encrypt_only.enabled, "{encrypt_only:?}");
    let unknown = client.key_metadata("unknown", &call_context()).await.unwrap_err();
    assert_eq!(unknown.key_check_error(), KeyCheckError::NotFound);
    // The integrity value promises that the ciphertext can be decrypted, which this key cannot do.
    let encrypted = client.encrypt(ENCRYPT_ONLY_KEY, b"a", b"", &call_context()).await;
    assert_rejected(encrypted, ProxyError::InvalidKeyUsage);
}

/// Catches a rotation that loses the previous versions, and deleted versions that still decrypt.
#[tokio::test]
async fn rotated_key_decrypts_earlier_ciphertexts() {
    let fixture = Fixture::start().await;
    let client = fixture.client();
    let first = client.encrypt(USABLE_KEY, b"a", b"", &call_context()).await.unwrap();
    let keep_previous = true;
    fixture.mock.rotate_key(USABLE_KEY, keep_previous).unwrap();
    let second = client.encrypt(USABLE_KEY, b"a", b"", &call_context()).await.unwrap();
    assert_ne!(first.metadata, second.metadata);
    for encrypted in [&first, &second] {
        let decrypted = client.decrypt(USABLE_KEY, encrypted, b"", &call_context()).await.unwrap();
        assert_eq!(decrypted.as_slice(), b"a");
    }
    let keep_previous = false;
    fixture.mock.rotate_key(USABLE_KEY, keep_previous).unwrap();
    let lost = client.decrypt(USABLE_KEY, &first, b"", &call_context()).await;
    assert_rejected(lost, ProxyError::InvalidCiphertext);
}

/// Catches a faulty response that maps to the wrong error, or to none.
#[tokio::test]
async fn each_fault_has_its_error() {
    let fixture = Fixture::start().await;
    let client = fixture.client();
    let encrypted = client.encrypt(USABLE_KEY, b"a", b"", &call_context()).await.unwrap();
    let responds_with = |response| MockFaults { faulty_response: Some(response), ..MockFaults::default() };
    let hangs_up = MockFaults { hangs_up: true, ..MockFaults::default() };
    let forgets = MockFaults { forgotten_keys: vec![USABLE_KEY.to_owned()], ..MockFaults::default() };
    let throttles = responds_with(FaultyResponse::Error(ProxyError::Throttling));
    for (faults, code) in [
        (responds_with(FaultyResponse::Garbage), "XKS_PROXY_INVALID_RESPONSE"),
        (hangs_up, "NETWORK_ERRORS"),
        (throttles, "XKS_PROXY_TIMED_OUT"),
    ] {
        fixture.mock.set_faults(&faults).unwrap();
        let error = client.health(&call_context()).await.unwrap_err();
        assert_eq!(error.connection_error(KeyStoreType::External).name(), code, "{error}");
    }
    let corrupted = responds_with(FaultyResponse::WrongIntegrityValue);
    fixture.mock.set_faults(&corrupted).unwrap();
    let error = client.encrypt(USABLE_KEY, b"a", b"", &call_context()).await;
    assert_eq!(error.unwrap_err(), MalformedResponse::Integrity.into());
    fixture.mock.set_faults(&forgets).unwrap();
    let forgotten = client.decrypt(USABLE_KEY, &encrypted, b"", &call_context()).await;
    assert_rejected(forgotten, ProxyError::KeyNotFound);

    fixture.mock.set_faults(&MockFaults::default()).unwrap();
    let decrypted = client.decrypt(USABLE_KEY, &encrypted, b"", &call_context()).await.unwrap();
    assert_eq!(decrypted.as_slice(), b"a");
}

/// Catches a request that exceeds its timeout, in the handshake or while it waits for the response.
#[tokio::test(start_paused = true)]
async fn requests_respect_their_timeout() {
    let fixture = Fixture::in_memory().await;
    let slow = MockFaults { delay_ms: 60_000, ..MockFaults::default() };
    fixture.mock.set_faults(&slow).unwrap();
    // This listener accepts connections but never responds.
    let network = fixture.world.network.clone();
    let silent = network.listen("127.0.0.1:0").await.unwrap();
    let silent_proxy = Proxy { address: silent.local_addr().unwrap().to_string(), ..fixture.proxy.clone() };
    let credential = || fixture.mock.credential().unwrap();
    for proxy in [&fixture.proxy, &silent_proxy] {
        let client = fixture.client_for(proxy, credential());
        let limited = CallContext { timeout: Duration::from_millis(250), ..call_context() };
        let error = client.health(&limited).await.unwrap_err();
        assert_eq!(error, CallError::TimedOut);
    }
}

/// Catches a misconfigured store that gets the wrong error, or that works anyway.
#[tokio::test(start_paused = true)]
async fn each_misconfiguration_has_its_error() {
    let fixture = Fixture::in_memory().await;
    let credential = || fixture.mock.credential().unwrap();
    let other_mock = MockKeyStore::in_memory(&fixture.world);
    let another_path = Proxy { path: "/other/kms/xks/v1".to_owned(), ..fixture.proxy.clone() };
    let another_host = Proxy { host: "other.example.com".to_owned(), ..fixture.proxy.clone() };
    let another_authority =
        Proxy { ca_certificates: other_mock.certificate(&[HOST.to_owned()]).unwrap(), ..fixture.proxy.clone() };
    // Bind a port and release it, so that nothing listens on it.
    let network = fixture.world.network.clone();
    let free = network.listen("127.0.0.1:0").await.unwrap();
    let closed_port = Proxy { address: free.local_addr().unwrap().to_string(), ..fixture.proxy.clone() };
    drop(free);
    let wrong_secret = Credential::new("ABCDEFGHIJKLMNOPQRST".to_owned(), Zeroizing::new("x".to_owned()));
    for (proxy, credential, code, check_error) in [
        (&fixture.proxy, wrong_secret, "INVALID_CREDENTIALS", StoreCheckError::IncorrectCredential),
        (&another_path, credential(), "XKS_PROXY_INVALID_CONFIGURATION", StoreCheckError::InvalidConfiguration),
        (&another_host, credential(), "XKS_PROXY_INVALID_TLS_CONFIGURATION", StoreCheckError::Unreachable),
        (&another_authority, credential(), "XKS_PROXY_INVALID_TLS_CONFIGURATION", StoreCheckError::Unreachable),
        (&closed_port, credential(), "XKS_PROXY_NOT_REACHABLE", StoreCheckError::Unreachable),
    ] {
        let client = fixture.client_for(proxy, credential);
        let error = client.health(&call_context()).await.unwrap_err();
        assert_eq!(error.connection_error(KeyStoreType::External).name(), code, "{error}");
        assert_eq!(error.store_check_error(), check_error);
    }
}

/// Catches a client that opens a connection for each request, or that fails after the proxy has closed a connection.
#[tokio::test]
async fn connections_are_reused_and_replaced() {
    let fixture = Fixture::start().await;
    // This relay counts the connections to the proxy.
    let network = fixture.world.network.clone();
    let mut relay = network.listen("127.0.0.1:0").await.unwrap();
    let relayed = Proxy { address: relay.local_addr().unwrap().to_string(), ..fixture.proxy.clone() };
    let proxy_address = fixture.listener.addr().to_string();
    let (connection_sender, mut connections) = tokio::sync::mpsc::unbounded_channel();
    spawn(async move {
        while let Ok((mut from, _)) = relay.accept().await {
            let mut to = network.connect(&proxy_address).await.unwrap();
            let forwarding = spawn(async move {
                let _ = tokio::io::copy_bidirectional(&mut from, &mut to).await;
            });
            connection_sender.send(forwarding.abort_handle()).unwrap();
        }
    });
    let client = fixture.client_for(&relayed, fixture.mock.credential().unwrap());
    for _ in 0..5 {
        client.encrypt(USABLE_KEY, b"a", b"", &call_context()).await.unwrap();
    }
    let only_connection = connections.recv().await.unwrap();
    assert!(connections.try_recv().is_err(), "the client opened more than one connection");
    // Close the connection. The next request must open a new one.
    only_connection.abort();
    client.encrypt(USABLE_KEY, b"a", b"", &call_context()).await.unwrap();
    assert!(connections.recv().await.is_some());
}

/// Catches an invalid response that is accepted, and a client that reads without a size limit.
#[tokio::test]
async fn invalid_responses_are_rejected() {
    let fixture = Fixture::start().await;
    let health_body = |managers: &str| {
        format!(
            r#"{{"xksProxyFleetSize":1,"xksProxyVendor":"a","xksProxyModel":"a","ekmVendor":"a",
                "ekmFleetDetails":[{managers}]}}"#
        )
    };
    let http_200 = |body: String| format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let invalid_value = |member| CallError::from(MalformedResponse::Value { member });
    let wrong_type = |member: &str| CallError::from(MalformedResponse::Type { member: member.to_owned() });
    let max = 64 << 10;
    // Each case is a raw HTTP response and the error that it must cause.
    let cases = [
        (
            "SSH-2.0-OpenSSH\r\n\r\n".to_owned(),
            MalformedResponse::NotHttp { cause: "invalid HTTP version parsed".to_owned() }.into(),
        ),
        (http_200("[1]".to_owned()), wrong_type("the body")),
        (http_200("<html>".to_owned()), MalformedResponse::NotJson { line: 1, column: 1 }.into()),
        (http_200(health_body(r#"{"id" : 1}"#)), wrong_type("id")),
        (http_200(r#"{"xksProxyFleetSize":"a \"secret\": b"}"#.to_owned()), wrong_type("xksProxyFleetSize")),
        (http_200("{}".to_owned()), MalformedResponse::Missing { member: "xksProxyFleetSize" }.into()),
        (http_200(health_body("")), invalid_value("ekmFleetDetails")),
        (http_200(health_body(r#"{"id":"1","model":"a","healthStatus":"FINE"}"#)), invalid_value("healthStatus")),
        (
            "HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n".to_owned(),
            MalformedResponse::Status { status: 502 }.into(),
        ),
        (http_200(" ".repeat(max + 1)), MalformedResponse::TooLong { max }.into()),
    ];
    for (response, expected) in cases {
        let proxy = serve_text(&fixture, response, None).await;
        let client = fixture.client_for(&proxy, fixture.mock.credential().unwrap());
        assert_eq!(client.health(&call_context()).await.unwrap_err(), expected);
    }
}

/// Catches a proxy with mutual TLS that is reported as a network error, or without the cause.
#[tokio::test]
async fn a_required_client_certificate_is_named() {
    let fixture = Fixture::start().await;
    for version in rustls::ALL_VERSIONS {
        let proxy = serve_text(&fixture, String::new(), Some(version)).await;
        let client = fixture.client_for(&proxy, fixture.mock.credential().unwrap());
        let error = client.health(&call_context()).await.unwrap_err();
        assert!(matches!(error, CallError::Tls { .. }), "{error}");
        assert!(error.to_string().contains("client certificate"), "{error}");
    }
}

/// Starts a TLS server that responds to its first request with the raw text `response`, and returns its settings. If
/// `mutual_tls_version` is set, the server uses that TLS version and requires a client certificate.
async fn serve_text(
    fixture: &Fixture,
    response: String,
    mutual_tls_version: Option<&'static rustls::SupportedProtocolVersion>,
) -> Proxy {
    let mut listener = fixture.world.network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(vec![HOST.to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let provider = keyrum_runtime::tls_provider();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    let verifier = match mutual_tls_version {
        Some(_) => WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap(),
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[mutual_tls_version.unwrap_or(&rustls::version::TLS13)])
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(
            vec![certificate.der().clone()],
            rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        )
        .unwrap();
    spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(config));
        let Ok(mut stream) = acceptor.accept(stream).await else {
            return;
        };
        let mut request = [0; 4096];
        let _ = stream.read(&mut request).await.unwrap();
        let _ = stream.write_all(response.as_bytes()).await;
        let _ = stream.flush().await;
        // Keep the connection open until the client has read the response.
        let _ = stream.read(&mut request).await;
    });
    Proxy { address, ca_certificates: certificate.pem().into_bytes(), ..fixture.proxy.clone() }
}
