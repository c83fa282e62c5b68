//! The client for the backends of custom key stores: external key store (XKS) proxies and HSMs. Both use HTTP requests
//! with JSON bodies, whose fields are called *members*.
//!
//! - One timeout covers a whole request, including the time to connect.
//! - Every response is validated: its required members, their lengths and the ciphertext's integrity value.
//! - A write is never retried. If the connection closes before the response to a key creation, the key may or may not
//!   exist. Call [`Client::key_metadata`] to find out.

use std::sync::Arc;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request as HttpRequest, StatusCode, Uri};
use keyrum_runtime::World;
use keyrum_sigv4::percent_encode;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{Region, escape_for_terminal};
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::connection_pool::{ConnectionPool, Transport};
use crate::error::{CallError, MalformedResponse, ProxyError};
use crate::hsm::{Hsm, HsmConnection, Login};
use crate::mock::MockKeyStore;
use crate::proxy_settings::{Credential, InvalidProxy, Proxy, TlsSettings};
use crate::signing::Signer;
use crate::types::{CallContext, ExternalCiphertext, Health, KeyManager, KeyMetadata, ManagerHealth};
use crate::wire::{
    ALGORITHM, INTEGRITY_ALGORITHM, METADATA_MAX, RequestMetadata, SecretText, XksRequest, XksResponse,
    integrity_value, to_json,
};

/// The size of the secrets in a request that has none.
const NO_SECRETS: usize = 0;
/// The number of characters that are kept of a key store's error message.
const ERROR_MESSAGE_CHARS_MAX: usize = 512;
/// The maximum number of entries in a response's list of key usages or key managers.
const LIST_ENTRIES_MAX: usize = 10;

/// Whether a request may be sent again if the connection to an HSM closes before the response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    Allowed,
    Never,
}

/// The client for one custom key store's proxy or HSM. Clones share their connections and their HSM login. The `World`
/// that it is created with supplies the clock, the network and tasks, which the simulator replaces.
#[derive(Clone)]
pub struct Client(Arc<ClientState>);

struct ClientState {
    world: World,
    target: Target,
}

enum Target {
    Proxy(Box<ProxyTarget>),
    Hsm(Arc<HsmConnection>),
}

struct ProxyTarget {
    /// The value of the `Host` header.
    host: HeaderValue,
    /// The store's URI path.
    path: String,
    signer: Signer,
    connections: ConnectionPool,
}

impl Client {
    /// Creates a client for a store's XKS proxy. The client connects on its first request.
    pub fn new(world: &World, region: &Region, proxy: &Proxy, credential: Credential) -> Result<Self, InvalidProxy> {
        let invalid_host = || InvalidProxy::Host { host: proxy.host.clone() };
        let is_path = proxy.path.starts_with('/') && proxy.path.parse::<Uri>().is_ok();
        if !is_path || proxy.path.contains(['?', '%']) {
            let path = proxy.path.clone();
            return Err(InvalidProxy::Path { path });
        }
        let target = ProxyTarget {
            host: HeaderValue::from_str(&proxy.host).map_err(|_| invalid_host())?,
            path: proxy.path.trim_end_matches('/').to_owned(),
            signer: Signer::new(region.clone(), credential),
            connections: ConnectionPool::new(world, Transport::Tls(proxy.address.clone(), TlsSettings::of(proxy)?)),
        };
        let (world, target) = (world.clone(), Target::Proxy(Box::new(target)));
        Ok(Self(Arc::new(ClientState { world, target })))
    }

    /// Creates a client for a mock proxy in this process. `path` is the store's URI path.
    ///
    /// The connection has no TLS, so that simulations stay deterministic: the randomness of TLS cannot be seeded.
    pub fn for_mock_proxy(
        world: &World,
        region: &Region,
        (mock, path): (&MockKeyStore, &str),
        credential: Credential,
    ) -> Self {
        let transport = Transport::InProcess(mock.clone(), path.to_owned());
        let target = ProxyTarget {
            host: HeaderValue::from_static("localhost"),
            path: path.trim_end_matches('/').to_owned(),
            signer: Signer::new(region.clone(), credential),
            connections: ConnectionPool::new(world, transport),
        };
        let (world, target) = (world.clone(), Target::Proxy(Box::new(target)));
        Self(Arc::new(ClientState { world, target }))
    }

    /// Creates a client for a store's HSM. The client does not connect or start a helper process until its first
    /// request, normally [`log_in`](Self::log_in).
    pub fn for_hsm(world: &World, hsm: Hsm) -> Self {
        let target = Target::Hsm(HsmConnection::new(world, hsm));
        let world = world.clone();
        Self(Arc::new(ClientState { world, target }))
    }

    /// Returns the health of the proxy and of the key managers behind it. Succeeds even if no key manager is available:
    /// see [`Health::is_available`].
    pub async fn health(&self, call: &CallContext<'_>) -> Result<Health, CallError> {
        let body = self.send("/health", XksRequest::default(), NO_SECRETS, Retry::Allowed, call);
        read_health(&parse_response(&body.await?)?)
    }

    /// Returns the properties of an external key. [`KeyMetadata::defect`] checks whether a KMS key can use it.
    pub async fn key_metadata(&self, key: &str, call: &CallContext<'_>) -> Result<KeyMetadata, CallError> {
        let path = format!("/keys/{}/metadata", percent_encode(key));
        let body = self.send(&path, XksRequest::default(), NO_SECRETS, Retry::Allowed, call).await?;
        read_key_metadata(&parse_response(&body)?)
    }

    /// Encrypts at most 4,300 bytes with an external key, bound to at most 8,192 bytes of additional data. Verifies
    /// that the result was not corrupted in transit.
    pub async fn encrypt(
        &self,
        key: &str,
        plaintext: &[u8],
        additional_data: &[u8],
        call: &CallContext<'_>,
    ) -> Result<ExternalCiphertext, CallError> {
        let request = XksRequest {
            plaintext: Some(SecretText::encoded(plaintext)),
            additional_authenticated_data: encode_unless_empty(additional_data),
            encryption_algorithm: Some(SecretText::borrowed(ALGORITHM)),
            ciphertext_data_integrity_value_algorithm: Some(SecretText::borrowed(INTEGRITY_ALGORITHM)),
            ..XksRequest::default()
        };
        let path = format!("/keys/{}/encrypt", percent_encode(key));
        let bytes = plaintext.len() + additional_data.len();
        let body = self.send(&path, request, bytes, Retry::Allowed, call).await?;
        read_ciphertext(&parse_response(&body)?, plaintext.len(), additional_data)
    }

    /// Decrypts a ciphertext with the external key that encrypted it.
    pub async fn decrypt(
        &self,
        key: &str,
        encrypted: &ExternalCiphertext,
        additional_data: &[u8],
        call: &CallContext<'_>,
    ) -> Result<Zeroizing<Vec<u8>>, CallError> {
        let request = XksRequest {
            ciphertext: Some(SecretText::encoded(&encrypted.ciphertext)),
            initialization_vector: Some(SecretText::encoded(&encrypted.initialization_vector)),
            authentication_tag: Some(SecretText::encoded(&encrypted.tag)),
            ciphertext_metadata: encode_unless_empty(&encrypted.metadata),
            additional_authenticated_data: encode_unless_empty(additional_data),
            encryption_algorithm: Some(SecretText::borrowed(ALGORITHM)),
            ..XksRequest::default()
        };
        let path = format!("/keys/{}/decrypt", percent_encode(key));
        let bytes = encrypted.ciphertext.len() + additional_data.len();
        let body = self.send(&path, request, bytes, Retry::Allowed, call).await?;
        read_plaintext(&parse_response(&body)?, encrypted.ciphertext.len())
    }

    /// Logs in to an HSM as its crypto user, over a new connection. Without a login, every request except
    /// [`health`](Self::health) fails with [`ProxyError::NotLoggedIn`].
    ///
    /// If a PKCS#11 helper process crashes, the client restarts it and logs in with the same password. If another node
    /// has changed the password in the meantime, requests fail with the same error until the client logs in with the
    /// current password.
    pub async fn log_in(&self, password: &str, call: &CallContext<'_>) -> Result<(), CallError> {
        let (login, deadline) = (self.login_state()?, Instant::now() + call.timeout);
        let _turn = login.turn(deadline).await?;
        self.log_out();
        self.send_login(password, call, deadline).await
    }

    /// Logs in after a call failed with [`ProxyError::NotLoggedIn`], without disturbing calls in flight.
    ///
    /// Concurrent callers share one login. A password that the HSM has rejected is not sent again, because a few wrong
    /// passwords lock the user; only [`log_in`](Self::log_in) retries it.
    pub async fn ensure_logged_in(&self, password: &str, call: &CallContext<'_>) -> Result<(), CallError> {
        let (login, deadline) = (self.login_state()?, Instant::now() + call.timeout);
        let successes = login.successes();
        let _turn = login.turn(deadline).await?;
        // Another caller logged in while this one was waiting.
        if login.successes() != successes {
            return Ok(());
        }
        if login.was_rejected(password) {
            return Err(ProxyError::IncorrectPassword.into());
        }
        self.send_login(password, call, deadline).await
    }

    /// Sends a login request and records its result. The caller must hold `Login::turn`.
    async fn send_login(&self, password: &str, call: &CallContext<'_>, deadline: Instant) -> Result<(), CallError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let (request, call) = (log_in_request(password), CallContext { timeout, ..*call });
        let response = self.send("/user/log-in", request, password.len(), Retry::Never, &call).await;
        match &response {
            Ok(_) => self.remember_password(password),
            Err(error) => self.login_state()?.failed(password, error),
        }
        response.map(drop)
    }

    /// Returns the HSM's login state. Fails for a proxy, which has no login.
    fn login_state(&self) -> Result<&Login, CallError> {
        match &self.0.target {
            Target::Hsm(connection) => Ok(&connection.login),
            Target::Proxy(_) => Err(ProxyError::UnsupportedOperation.into()),
        }
    }

    /// Changes the password of an HSM's crypto user. Existing logins, on any node, stay valid.
    pub async fn change_password(
        &self,
        password: &str,
        new_password: &str,
        call: &CallContext<'_>,
    ) -> Result<(), CallError> {
        let request = XksRequest {
            password: Some(SecretText::borrowed(password)),
            new_password: Some(SecretText::borrowed(new_password)),
            ..XksRequest::default()
        };
        let bytes = password.len() + new_password.len();
        let path = "/user/change-password";
        self.send(path, request, bytes, Retry::Never, call).await?;
        self.remember_password(new_password);
        Ok(())
    }

    /// Closes the connection to an HSM, which also ends its helper process. Does nothing for a proxy.
    pub fn log_out(&self) {
        if let Target::Hsm(connection) = &self.0.target {
            connection.close();
        }
    }

    /// Stores an accepted password, so that a new connection can log in automatically.
    fn remember_password(&self, password: &str) {
        if let Target::Hsm(connection) = &self.0.target {
            let json = to_json(&log_in_request(password), password.len());
            let request = self.0.http_request("/user/log-in", json);
            connection.login.succeeded(password, request);
        }
    }

    /// Creates a non-extractable 256-bit AES key in an HSM. `key` is its name, which is the KMS key's ARN.
    pub async fn create_key(&self, key: &str, call: &CallContext<'_>) -> Result<(), CallError> {
        let path = format!("/keys/{}/create", percent_encode(key));
        let pending = self.send(&path, XksRequest::default(), NO_SECRETS, Retry::Never, call);
        pending.await.map(drop)
    }

    /// Destroys a key in an HSM.
    pub async fn destroy_key(&self, key: &str, call: &CallContext<'_>) -> Result<(), CallError> {
        let path = format!("/keys/{}/destroy", percent_encode(key));
        let pending = self.send(&path, XksRequest::default(), NO_SECRETS, Retry::Never, call);
        pending.await.map(drop)
    }

    /// Returns at most 1,024 random bytes from an HSM.
    pub async fn random(&self, count: usize, call: &CallContext<'_>) -> Result<Zeroizing<Vec<u8>>, CallError> {
        let request = XksRequest { number_of_bytes: Some(count), ..XksRequest::default() };
        let body = self.send("/random", request, NO_SECRETS, Retry::Allowed, call).await?;
        read_plaintext(&parse_response(&body)?, count)
    }

    /// Sends one request, and returns the body of a successful response.
    ///
    /// `secrets_bytes` is the total size of the request's secrets, for sizing the buffer.
    async fn send(
        &self,
        path: &str,
        mut request: XksRequest<'_>,
        secrets_bytes: usize,
        retry: Retry,
        call: &CallContext<'_>,
    ) -> Result<Zeroizing<Vec<u8>>, CallError> {
        let deadline = Instant::now() + call.timeout;
        request.request_metadata = Some(RequestMetadata::of(call));
        let json = to_json(&request, secrets_bytes);
        drop(request);

        let request = self.0.http_request(path, json);
        let (status, body) = match &self.0.target {
            Target::Proxy(proxy) => proxy.connections.exchange(&request, deadline).await?,
            Target::Hsm(connection) => {
                let is_idempotent = retry == Retry::Allowed;
                connection.exchange(&request, is_idempotent, deadline).await?
            }
        };
        match status {
            StatusCode::OK => Ok(body),
            status => Err(error_from_response(status, &body)),
        }
    }
}

impl ClientState {
    /// Builds the HTTP request for a JSON body, and signs it if the target is a proxy.
    fn http_request(&self, path: &str, json: Zeroizing<Vec<u8>>) -> HttpRequest<Full<Bytes>> {
        let mut request = HttpRequest::new(Full::default());
        *request.method_mut() = Method::POST;
        let json_type = HeaderValue::from_static("application/json");
        let headers = request.headers_mut();
        headers.insert(header::CONTENT_TYPE, json_type);
        let uri = match &self.target {
            Target::Proxy(proxy) => {
                let path = format!("{}{path}", proxy.path);
                headers.insert(header::HOST, proxy.host.clone());
                let now = self.world.clock.now();
                proxy.signer.sign(&path, headers, &json, now);
                path
            }
            // No other process can reach this connection, so the request is not signed. HTTP/2 requires a host.
            Target::Hsm(_) => format!("http://hsm{path}"),
        };
        *request.uri_mut() = uri.parse().expect("the store's path was validated, and key names are percent-encoded");
        *request.body_mut() = Full::new(Bytes::from_owner(json));
        request
    }
}

fn log_in_request(password: &str) -> XksRequest<'_> {
    XksRequest { password: Some(SecretText::borrowed(password)), ..XksRequest::default() }
}

fn encode_unless_empty(bytes: &[u8]) -> Option<SecretText<'static>> {
    (!bytes.is_empty()).then(|| SecretText::encoded(bytes))
}

fn parse_response(body: &[u8]) -> Result<XksResponse<'_>, CallError> {
    // The parser's own message may quote a value, which may be a secret.
    serde_json::from_slice(body).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        if error.is_data() {
            MalformedResponse::Type { member: member_at(body, line, column).unwrap_or("the body").to_owned() }
        } else {
            MalformedResponse::NotJson { line, column }
        }
        .into()
    })
}

/// Returns the name of the last JSON member that starts before a position.
fn member_at(body: &[u8], line: usize, column: usize) -> Option<&str> {
    let text = std::str::from_utf8(body).ok()?;
    let lines = text.split_inclusive('\n').take(line.checked_sub(1)?);
    let before = text.get(..lines.map(str::len).sum::<usize>() + column)?;
    // Search backwards for a quoted word that precedes a colon. Accept only short names of letters, so that a part of a
    // value is unlikely to be reported.
    before.rsplit(':').skip(1).find_map(|piece| {
        let (_, name) = piece.trim_end().strip_suffix('"')?.rsplit_once('"')?;
        let is_name = (1..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        is_name.then_some(name)
    })
}

/// Converts an error response to a `CallError`.
pub(crate) fn error_from_response(status: StatusCode, body: &[u8]) -> CallError {
    let response = serde_json::from_slice::<XksResponse<'_>>(body).unwrap_or_default();
    let name = response.error_name.as_ref().map_or("", SecretText::as_str);
    let known = ProxyError::ALL.iter().find(|error| error.name() == name);
    let Some(&error) = known else {
        let status = status.as_u16();
        return MalformedResponse::Status { status }.into();
    };
    let message = response.error_message.as_ref().map(|text| {
        let text: String = text.as_str().chars().take(ERROR_MESSAGE_CHARS_MAX).collect();
        escape_for_terminal(&text).into_owned()
    });
    CallError::Rejected { error, message }
}

/// Returns a required member, or an error if it is missing.
fn require<T>(member: Option<T>, name: &'static str) -> Result<T, MalformedResponse> {
    member.ok_or(MalformedResponse::Missing { member: name })
}

/// Decodes a required Base64 member.
fn require_base64(
    text: Option<&SecretText<'_>>,
    member: &'static str,
) -> Result<Zeroizing<Vec<u8>>, MalformedResponse> {
    let decoded = require(text, member)?.decoded();
    decoded.ok_or(MalformedResponse::Value { member })
}

/// Decodes a required Base64 member, and validates its decoded length.
fn require_bytes(
    text: Option<&SecretText<'_>>,
    member: &'static str,
    is_valid_length: impl Fn(usize) -> bool,
) -> Result<Zeroizing<Vec<u8>>, MalformedResponse> {
    let bytes = require_base64(text, member)?;
    match bytes.len() {
        actual if is_valid_length(actual) => Ok(bytes),
        actual => Err(MalformedResponse::Length { member, found: actual }),
    }
}

fn read_plaintext(response: &XksResponse<'_>, len: usize) -> Result<Zeroizing<Vec<u8>>, CallError> {
    let text = response.plaintext.as_ref();
    Ok(require_bytes(text, "plaintext", |actual| actual == len)?)
}

/// Validates the response to the encryption of `len` bytes: the length of each member, and the integrity value.
fn read_ciphertext(
    response: &XksResponse<'_>,
    len: usize,
    additional_data: &[u8],
) -> Result<ExternalCiphertext, CallError> {
    let iv = require_bytes(response.initialization_vector.as_ref(), "initializationVector", |actual| {
        matches!(actual, 12 | 16)
    })?;
    let tag = require_bytes(response.authentication_tag.as_ref(), "authenticationTag", |actual| actual == 16)?;
    let metadata = match &response.ciphertext_metadata {
        Some(text) => require_bytes(Some(text), "ciphertextMetadata", |actual| actual <= METADATA_MAX)?,
        None => Zeroizing::default(),
    };
    let ciphertext = require_bytes(response.ciphertext.as_ref(), "ciphertext", |actual| actual == len)?;
    let encrypted = ExternalCiphertext {
        ciphertext: ciphertext.to_vec(),
        initialization_vector: iv.to_vec(),
        tag: tag.as_slice().try_into().expect("the length was checked"),
        metadata: metadata.to_vec(),
    };

    let member = "ciphertextDataIntegrityValue";
    let value = require_base64(response.ciphertext_data_integrity_value.as_ref(), member)?;
    // The planted bug, a deliberate defect that tests can enable, accepts a wrong integrity value.
    let is_intact = value.as_slice() == integrity_value(additional_data, &encrypted);
    if is_intact || planted::is(Bug::IntegrityUnchecked) {
        Ok(encrypted)
    } else {
        Err(MalformedResponse::Integrity.into())
    }
}

fn read_key_metadata(response: &XksResponse<'_>) -> Result<KeyMetadata, CallError> {
    let spec = require(response.key_spec.as_ref(), "keySpec")?;
    let usage = require(response.key_usage.as_ref(), "keyUsage")?;
    let status = require(response.key_status.as_ref(), "keyStatus")?;
    if usage.len() > LIST_ENTRIES_MAX {
        return Err(MalformedResponse::Value { member: "keyUsage" }.into());
    }
    let has_usage = |name: &str| usage.iter().any(|usage| usage.as_str() == name);
    let enabled = match status.as_str() {
        "ENABLED" => true,
        "DISABLED" => false,
        _ => {
            return Err(MalformedResponse::Value { member: "keyStatus" }.into());
        }
    };
    Ok(KeyMetadata {
        is_aes_256: spec.as_str() == "AES_256",
        can_encrypt: has_usage("ENCRYPT"),
        can_decrypt: has_usage("DECRYPT"),
        enabled,
    })
}

fn read_health(response: &XksResponse<'_>) -> Result<Health, CallError> {
    let text = |text: &Option<SecretText<'_>>, name| require(text.as_ref(), name).map(|text| text.as_str().to_owned());
    let fleet_size = require(response.xks_proxy_fleet_size, "xksProxyFleetSize")?;
    let details = require(response.ekm_fleet_details.as_ref(), "ekmFleetDetails")?;
    let invalid_value = |member| Err(MalformedResponse::Value { member }.into());
    if fleet_size == 0 {
        return invalid_value("xksProxyFleetSize");
    }
    if !(1..=LIST_ENTRIES_MAX).contains(&details.len()) {
        return invalid_value("ekmFleetDetails");
    }

    let mut managers = Vec::with_capacity(details.len());
    for detail in details {
        let health = match text(&detail.health_status, "healthStatus")?.as_str() {
            "ACTIVE" => ManagerHealth::Active,
            "DEGRADED" => ManagerHealth::Degraded,
            "UNAVAILABLE" => ManagerHealth::Unavailable,
            _ => return invalid_value("healthStatus"),
        };
        managers.push(KeyManager { id: text(&detail.id, "id")?, model: text(&detail.model, "model")?, health });
    }

    Ok(Health {
        fleet_size,
        proxy_vendor: text(&response.xks_proxy_vendor, "xksProxyVendor")?,
        proxy_model: text(&response.xks_proxy_model, "xksProxyModel")?,
        manager_vendor: text(&response.ekm_vendor, "ekmVendor")?,
        managers,
    })
}
