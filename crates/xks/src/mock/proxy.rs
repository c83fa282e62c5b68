//! Serves the mock as an XKS proxy, with TLS and SigV4 verification.
//!
//! To log each request and the reason for each rejection, set `KEYRUM_LOG=keyrum_xks=info`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use keyrum_runtime::{BoxStream, spawn};
use keyrum_sigv4::{ALGORITHM, SignedHeaders, date, derive_signing_key, unhex};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use zeroize::Zeroizing;

use super::{MockKeyStore, Session, certificate};
use crate::error::ProxyError;
use crate::proxy_settings::Credential;
use crate::serve::{Handler, ReceivedRequest, Rejection, Reply, serve};
use crate::signing::{SERVICE, verify_signature};
use crate::wire::{SecretText, to_json};

/// The maximum difference between a signature's time and the proxy's clock, in seconds.
///
/// Source: external key store proxy API, appendix A.
const CLOCK_SKEW_SECONDS_MAX: u64 = 300;

/// The credential's file, in the format that the AWS CLI accepts: `--xks-proxy-authentication-credential
/// file://credential.json`.
pub(super) const CREDENTIAL_FILE: &str = "credential.json";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CredentialFile<'a> {
    #[serde(borrow)]
    access_key_id: SecretText<'a>,
    #[serde(borrow)]
    raw_secret_access_key: SecretText<'a>,
}

/// A mock proxy that is listening. Dropping this stops accepting connections, but leaves the open ones running.
pub struct MockProxyListener {
    addr: SocketAddr,
    accept_task: JoinHandle<()>,
}

impl MockProxyListener {
    /// Returns the address that the proxy listens on.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for MockProxyListener {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

impl MockKeyStore {
    /// Returns the credential that the proxy's clients sign with. Generates it on first use.
    pub fn credential(&self) -> io::Result<Credential> {
        let storage = &self.0.storage;
        let mut json = storage.read(CREDENTIAL_FILE)?;
        if json.is_none() {
            let new = self.generate_credential();
            // A credential fits in the buffer without extra space.
            let extra_bytes = 0;
            storage.write(CREDENTIAL_FILE, &to_json(&new, extra_bytes))?;
            json = storage.read(CREDENTIAL_FILE)?;
        }
        let json = json.unwrap_or_default();
        let file: CredentialFile<'_> = serde_json::from_slice(&json).map_err(|_| {
            let shape = r#"{"AccessKeyId": "...", "RawSecretAccessKey": "..."}"#;
            io::Error::other(format!("{CREDENTIAL_FILE} must be {shape}"))
        })?;
        let secret = Zeroizing::new(file.raw_secret_access_key.as_str().to_owned());
        Ok(Credential::new(file.access_key_id.as_str().to_owned(), secret))
    }

    /// Generates a random credential in the format that CreateCustomKeyStore requires.
    fn generate_credential(&self) -> CredentialFile<'static> {
        const LETTERS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        let mut id = [0; 20];
        self.0.world.entropy.fill(&mut id);
        let id: String = id.iter().map(|byte| char::from(LETTERS[usize::from(byte % 32)])).collect();
        let mut secret = Zeroizing::new([0; 32]);
        self.0.world.entropy.fill(&mut *secret);
        CredentialFile { access_key_id: SecretText::owned(id), raw_secret_access_key: SecretText::encoded(&*secret) }
    }

    /// Returns the proxy's certificate in PEM. If there is none, first generates one for `hosts`. A generated
    /// certificate is self-signed, so it is also the CA that clients must trust.
    pub fn certificate(&self, hosts: &[String]) -> io::Result<Vec<u8>> {
        let storage = &self.0.storage;
        certificate::generate_if_missing(storage, hosts)?;
        let pem = storage.read(certificate::CERTIFICATE)?;
        Ok(pem.unwrap_or_default().to_vec())
    }

    /// Listens on `HOST:PORT` as a proxy with the URI path `path`, which ends in `/kms/xks/v1`. Requires a
    /// [`certificate`](Self::certificate).
    ///
    /// A leading `*` in `path` matches any prefix, so that several stores can share the same keys.
    pub async fn listen(&self, addr: &str, path: &str) -> io::Result<MockProxyListener> {
        let handler = self.proxy_handler(path);
        let acceptor = TlsAcceptor::from(certificate::tls_config(&self.0.storage)?);
        let mut listener = self.0.world.network.listen(addr).await?;
        let addr = listener.local_addr()?;

        let accept_task = spawn(async move {
            loop {
                let Ok((stream, from)) = listener.accept().await else {
                    // The usual cause is too many open files, which is temporary.
                    sleep(Duration::from_millis(100)).await;
                    continue;
                };
                let acceptor = acceptor.clone();
                let handler = handler.clone();
                spawn(async move {
                    match acceptor.accept(stream).await {
                        Ok(stream) => serve(Box::new(stream), handler).await,
                        Err(error) => {
                            tracing::info!(%from, %error, "the TLS handshake with a client failed")
                        }
                    }
                });
            }
        });
        Ok(MockProxyListener { addr, accept_task })
    }

    fn proxy_handler(&self, path: &str) -> Arc<ProxyHandler> {
        Arc::new(ProxyHandler {
            session: Session { mock: self.clone(), is_hsm: false, logged_in: AtomicBool::new(false) },
            path: path.trim_end_matches('/').to_owned(),
        })
    }

    /// Opens an in-process connection to this mock as a proxy, without TLS.
    pub(crate) fn connect_as_proxy(&self, path: &str) -> BoxStream {
        let (client_end, server_end) = tokio::io::duplex(super::CONNECTION_BUFFER_BYTES);
        spawn(serve(Box::new(server_end), self.proxy_handler(path)));
        Box::new(client_end)
    }
}

struct ProxyHandler {
    session: Session,
    path: String,
}

impl Handler for ProxyHandler {
    async fn handle(&self, request: ReceivedRequest) -> Option<Reply> {
        let path = request.parts.uri.path();
        let mock = &self.session.mock;
        let starts_with_slash = |path: &&str| path.starts_with('/');

        // Remove the store's URI path, which leaves the operation's path, such as `/health`.
        let operation_path = match self.path.strip_prefix('*') {
            Some(suffix) => path.split_once(suffix).map(|(_, operation_path)| operation_path),
            None => path.strip_prefix(self.path.as_str()),
        };
        let Some(operation_path) = operation_path.filter(starts_with_slash) else {
            let message = format!("the path must start with {}", self.path);
            return Some(Err(Rejection::new(ProxyError::InvalidUriPath, message)));
        };
        if let Err(rejection) = mock.0.world.blocking.in_place(|| self.authenticate(&request)) {
            return Some(Err(rejection));
        }

        let reply = mock.handle_request(&self.session, operation_path, &request.body).await?;
        match &reply {
            Ok(_) => tracing::info!(path, "handled a request"),
            Err(rejection) => {
                tracing::info!(path, error = %rejection.error, reason = rejection.message, "rejected a request");
            }
        }
        Some(reply)
    }
}

impl ProxyHandler {
    /// Verifies a request's SigV4 signature: its time, its scope, its signed headers and the access key.
    fn authenticate(&self, request: &ReceivedRequest) -> Result<(), Rejection> {
        let auth_error = |message: &str| Rejection::new(ProxyError::AuthenticationFailed, message);
        let headers = &request.parts.headers;
        let header_text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());

        // Parse the Authorization header, whose *claims* are `Credential`, `SignedHeaders` and `Signature`.
        let claims = header_text("authorization")
            .and_then(|text| text.strip_prefix(ALGORITHM))
            .ok_or_else(|| auth_error("the request has no SigV4 signature"))?;
        let claim = |name: &str| {
            claims
                .split(',')
                .map(str::trim)
                .find_map(|claim| claim.strip_prefix(name)?.strip_prefix('='))
                .ok_or_else(|| auth_error(&format!("the signature has no {name}")))
        };
        let credential = claim("Credential")?;
        let signed_header_names = claim("SignedHeaders")?;
        let (id, scope) = credential.split_once('/').unwrap_or((credential, ""));

        // Check the time.
        let signed_at = header_text("x-amz-date")
            .and_then(date::parse_basic)
            .ok_or_else(|| auth_error("x-amz-date is missing or not in the format 20261231T235959Z"))?;
        let now_seconds = self.session.mock.0.world.clock.now().0 / 1000;
        if now_seconds.abs_diff(signed_at) > CLOCK_SKEW_SECONDS_MAX {
            return Err(auth_error("x-amz-date differs from the proxy's clock by more than 5 minutes"));
        }

        // Check the scope, which starts with the date as YYYYMMDD, and the list of signed headers.
        let timestamp = date::basic(signed_at);
        let parts: Vec<_> = scope.split('/').collect();
        let [day, _region, SERVICE, "aws4_request"] = parts[..] else {
            let message = format!("the SigV4 credential scope must be DATE/REGION/{SERVICE}/aws4_request");
            return Err(auth_error(&message));
        };
        if !date::as_str(&timestamp).starts_with(day) || day.len() != 8 {
            return Err(auth_error("the date in the credential scope does not match x-amz-date"));
        }
        if let Some(name) = SignedHeaders::parse(signed_header_names).first_unsigned_required(headers) {
            return Err(auth_error(&format!("the header {name} is not signed")));
        }

        // Check the signature and the access key.
        let expected = self.session.mock.credential().map_err(super::internal_error)?;
        let signature = unhex(claim("Signature")?.as_bytes()).unwrap_or_default();
        let key = derive_signing_key(expected.secret.as_bytes(), scope);
        let is_valid = verify_signature(&key, scope, &timestamp, signed_header_names, request, &signature);
        if is_valid && expected.access_key_id == id {
            Ok(())
        } else {
            Err(auth_error("the access key is unknown or the signature does not match"))
        }
    }
}
