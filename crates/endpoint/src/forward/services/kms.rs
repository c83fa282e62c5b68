//! Makes and opens seals, with KMS calls on behalf of the client of a forwarded request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request};
use keyrum_server::http::{Arrival, RequestUid, body_of};
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiError, role_url};
use keyrum_types::{AccountId, Operation, Region, account_of, escape_for_terminal};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::failure::Failure;
use super::protocol::{ON_BEHALF_HEADER, OnBehalf, Presence, QuietRoute, Standing, bare_name};
use super::questions::{access_key_of, authorization};
use super::seals::{Ciphertext, Context, Seal, Sealed};
use super::{Service, ServiceCalls, Services};
use crate::request_headers::{CONSISTENCY_HEADER, TRACEPARENT};
use crate::route::TARGET_HEADER;

/// The client's headers that its calls keep. By these, the explorer recognizes set-up calls, retries and a test's line.
const KEPT_HEADERS: [&str; 6] =
    ["user-agent", "x-amz-user-agent", "amz-sdk-request", "x-keyrum-test-line", "x-keyrum-consistency", TRACEPARENT];

/// The header with the ID that an SDK gives to a request and its retries.
const INVOCATION_HEADER: &str = "amz-sdk-invocation-id";

/// The maximum length of a key's name in a notice, in characters.
const SHOWN_CHARS_MAX: usize = 200;

/// The client of a forwarded request. It can outlive the request, as replication does.
pub(super) struct Client {
    pub(super) services: Arc<Services>,
    pub(super) arrival: Arrival,
    /// The head of the forwarded request.
    pub(super) parts: Parts,
    service: Service,
    calls_made: AtomicUsize,
}

impl Client {
    pub(super) fn new(services: Arc<Services>, service: Service, parts: Parts, arrival: Arrival) -> Self {
        Self { services, arrival, parts, service, calls_made: AtomicUsize::new(0) }
    }

    /// Returns a Region's KMS, as this client sees it.
    pub(super) async fn kms(&self, region: &Region) -> Result<Kms<'_>, Failure> {
        let standing: Standing = self.send_quietly(region.as_str(), QuietRoute::Standing, String::new()).await?;
        if let Some(obstacle) = &standing.obstacle {
            self.notice(obstacle).await;
        }
        Ok(Kms { client: self, region: region.clone(), standing })
    }

    /// Reports that the request passes without its KMS calls, because of `cause`.
    pub(super) async fn notice(&self, cause: &str) {
        let notice = format!("a forwarded request for {} passed without its KMS calls: {cause}", self.service.name());
        self.services.print_notice(&escape_for_terminal(&notice));
        // This fails only if the explorer's run is over, and then no report follows.
        let _ = self.send_quietly::<()>("none", QuietRoute::Notice, notice).await;
    }

    /// Opens a version with the newest of its seals that works, and keeps it under `id` if it has changed.
    pub(super) async fn open(&self, id: &str, mut sealed: Sealed) -> Result<(), Failure> {
        let Some(region) = sealed.seals.first().map(|seal| seal.region.clone()) else { return Ok(()) };
        let kms = self.kms(&region).await?;
        let before = sealed.clone();
        let result = kms.open_any(&mut sealed.seals).await;
        if sealed != before {
            self.services.seals.insert(id, sealed);
        }
        result
    }

    async fn send_quietly<T: DeserializeOwned>(
        &self,
        region: &str,
        route: QuietRoute,
        body: String,
    ) -> Result<T, Failure> {
        let mut parts = self.head(region, &format!("/_keyrum/{}", route.path()));
        // An injected lag must not hide a key or a caller.
        parts.headers.insert(CONSISTENCY_HEADER, HeaderValue::from_static("linearizable"));
        self.send(parts, body).await
    }

    async fn call(&self, region: &Region, operation: Operation, input: Value) -> Result<Value, Failure> {
        let mut parts = self.head(region.as_str(), "/");
        let target = format!("TrentService.{}", operation.name());
        parts.headers.insert(TARGET_HEADER, target.parse().expect("an operation's name is ASCII"));
        parts.headers.insert("x-keyrum-via-service", HeaderValue::from_static(self.service.name()));

        // Each call repeats the same call of the request's earlier attempts, but not another call of this attempt.
        let position = self.calls_made.fetch_add(1, Relaxed);
        if let Some(Ok(invocation)) = self.parts.headers.get(INVOCATION_HEADER).map(HeaderValue::to_str)
            && let Ok(value) = format!("{invocation}-{position}").parse::<HeaderValue>()
        {
            parts.headers.insert(INVOCATION_HEADER, value);
        }
        self.send(parts, input.to_string()).await
    }

    /// Returns the head of a request with the client's credentials and role URL.
    fn head(&self, region: &str, path: &str) -> Parts {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = Method::POST;
        let own_path = self.parts.uri.path();
        let role_prefix = role_url::selection(&self.parts.uri)
            .map_or("", |_| own_path.strip_suffix(role_url::route_path(&self.parts.uri)).unwrap_or(own_path));
        parts.uri = format!("{role_prefix}{path}").parse().expect("the client's path is valid");
        parts.extensions.insert(OnBehalf);

        let headers = &mut parts.headers;
        headers.insert(ON_BEHALF_HEADER, HeaderValue::from_static("1"));
        headers.insert(header::HOST, HeaderValue::from_static("localhost"));
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-amz-json-1.1"));
        headers.insert(header::AUTHORIZATION, authorization(&access_key_of(&self.parts), region, "kms"));
        if let Ok(Some(claim)) = SignatureClaim::parse(&self.parts)
            && let Some(Ok(token)) = claim.token().map(HeaderValue::from_str)
        {
            headers.insert("x-amz-security-token", token);
        }
        for name in KEPT_HEADERS {
            if let Some(value) = self.parts.headers.get(name) {
                headers.insert(name, value.clone());
            }
        }
        parts
    }

    async fn send<T: DeserializeOwned>(&self, parts: Parts, body: String) -> Result<T, Failure> {
        let request = self.arrival.request(parts, body.into());
        let id = request.id;
        let response = self.arrival.handler.handle(request).await;
        Failure::check(&response, id)?;
        serde_json::from_slice(&body_of(&response)).map_err(|_| unreadable(id))
    }
}

fn unreadable(id: RequestUid) -> Failure {
    Failure { error: ApiError::server("KMSInternalException", "The response of KMS is not valid JSON."), id }
}

/// One Region's KMS, for the calls of one forwarded request.
pub(super) struct Kms<'c> {
    client: &'c Client,
    region: Region,
    standing: Standing,
}

impl Kms<'_> {
    /// Returns the client's account.
    pub(super) fn account(&self) -> AccountId {
        self.standing.account
    }

    /// Makes a seal with GenerateDataKey. It has no ciphertext if the call cannot be judged.
    pub(super) async fn generate(&self, key: &str, context: Context) -> Result<Seal, Failure> {
        self.seal(Operation::GenerateDataKey, json!({ "KeySpec": "AES_256" }), key, context).await
    }

    /// Makes a seal with Encrypt, of a dummy text in place of the client's secret.
    pub(super) async fn encrypt(&self, key: &str, context: Context, text: &str) -> Result<Seal, Failure> {
        self.seal(Operation::Encrypt, json!({ "Plaintext": STANDARD.encode(text) }), key, context).await
    }

    async fn seal(&self, operation: Operation, input: Value, key: &str, context: Context) -> Result<Seal, Failure> {
        let mut seal = Seal { region: self.region.clone(), key: key.to_owned(), context, ciphertext: None };
        // A lost Region's service makes no calls. Its outage fails the request when that reaches the cluster.
        if !self.standing.is_lost && self.can_judge(&seal).await? {
            let output = self.client.call(&self.region, operation, with_key(input, &seal)).await?;
            self.complete(&mut seal, &output);
        }
        Ok(seal)
    }

    /// Gives a seal a new ciphertext without a call of the client.
    pub(super) async fn seal_quietly(&self, seal: &mut Seal) -> Result<(), Failure> {
        let input = with_key(json!({ "KeySpec": "AES_256" }), seal).to_string();
        let output: Value = self.client.send_quietly(self.region.as_str(), QuietRoute::Seal, input).await?;
        self.complete(seal, &output);
        Ok(())
    }

    /// Stores the output of a successful call in its seal.
    fn complete(&self, seal: &mut Seal, output: &Value) {
        let generation = self.standing.generation;
        let key_arn = output["KeyId"].as_str().unwrap_or_default();
        for name in [seal.key.as_str(), key_arn] {
            self.client.services.used_keys.insert(bare_name(name), generation);
        }

        seal.key = match (bare_name(&seal.key), account_of(key_arn)) {
            (alias, Some(account)) if alias.starts_with("alias/aws/") => {
                format!("arn:{}:kms:{}:{account}:{alias}", self.region.partition(), self.region)
            }
            _ => key_arn.to_owned(),
        };
        let base64 = output["CiphertextBlob"].as_str().unwrap_or_default().to_owned();
        seal.ciphertext = Some(Ciphertext { base64, generation });
    }

    /// Opens the newest seal that works, or else returns the failure of the newest.
    pub(super) async fn open_any(&self, seals: &mut [Seal]) -> Result<(), Failure> {
        let mut first_failure = None;
        for seal in seals.iter_mut().rev() {
            match self.open(seal).await {
                Err(failure) if failure.is_final() => first_failure = first_failure.or(Some(failure)),
                result => return result,
            }
        }
        first_failure.map_or(Ok(()), Err)
    }

    /// Decrypts a seal's ciphertext, which is first replaced if it is missing or outdated.
    pub(super) async fn open(&self, seal: &mut Seal) -> Result<(), Failure> {
        if self.standing.obstacle.is_some() {
            return Ok(());
        }
        if self.current_ciphertext(seal).is_none() {
            if !self.can_judge(seal).await? {
                return Ok(());
            }
            if let Err(failure) = self.seal_quietly(seal).await {
                return self.fail_decrypt(seal, failure).await;
            }
        }
        let input = json!({ "CiphertextBlob": self.current_ciphertext(seal), "EncryptionContext": context_of(seal) });
        self.client.call(&self.region, Operation::Decrypt, input).await.map(drop)
    }

    fn current_ciphertext<'s>(&self, seal: &'s Seal) -> Option<&'s str> {
        let ciphertext = seal.ciphertext.as_ref()?;
        (ciphertext.generation == self.standing.generation).then_some(ciphertext.base64.as_str())
    }

    /// Returns the client's own error for a key that cannot even make a quiet seal, as when it is disabled. KMS checks the
    /// caller and the key's state before the ciphertext, so a ciphertext that only names the key gets that error.
    async fn fail_decrypt(&self, seal: &Seal, quiet_failure: Failure) -> Result<(), Failure> {
        let dummy: Option<String> =
            self.client.send_quietly(self.region.as_str(), QuietRoute::DummyCiphertext, seal.key.clone()).await?;
        let input = match dummy {
            Some(blob) => json!({ "CiphertextBlob": blob, "EncryptionContext": context_of(seal) }),
            // The Region lacks the key, which a dry run reports without a ciphertext.
            None => with_key(json!({ "DryRun": true, "DryRunModifiers": ["IGNORE_CIPHERTEXT"] }), seal),
        };
        match self.client.call(&self.region, Operation::Decrypt, input).await {
            Err(own) if !matches!(own.error.code, "InvalidCiphertextException" | "DryRunOperationException") => {
                Err(own)
            }
            _ => Err(quiet_failure),
        }
    }

    /// Returns whether a call with a seal's key decides the request. Otherwise the request passes with a notice.
    ///
    /// This looks for the key itself, because KMS denies a call with another account's key whether or not it exists.
    async fn can_judge(&self, seal: &Seal) -> Result<bool, Failure> {
        if self.standing.obstacle.is_some() {
            return Ok(false);
        }
        let services = &self.client.services;
        let presence: Presence =
            self.client.send_quietly(self.region.as_str(), QuietRoute::Presence, seal.key.clone()).await?;
        // An alias also goes with its key, which no call shows.
        let was_used = || services.used_keys.get(bare_name(&seal.key)) == Some(self.standing.generation);

        let key = String::from_iter(seal.key.chars().take(SHOWN_CHARS_MAX));
        let cause = match presence {
            Presence::Here | Presence::Deleted => return Ok(true),
            _ if was_used() => return Ok(true),
            _ if seal.ciphertext.is_some() => format!(
                "a reset or a restore has erased {key}, but the upstream still has data under it; empty the upstream too"
            ),
            Presence::Nowhere if services.calls == ServiceCalls::ExceptPlaceholders => format!(
                "no Region has the key {key}, so it counts as a placeholder; create it, or pass --service-calls=true to \
                 fail such requests"
            ),
            Presence::Elsewhere | Presence::Nowhere => return Ok(true),
        };
        self.client.notice(&cause).await;
        Ok(false)
    }
}

fn context_of(seal: &Seal) -> Value {
    Value::from_iter(seal.context.iter().cloned())
}

/// Adds a seal's key and context to the input of a call.
fn with_key(mut input: Value, seal: &Seal) -> Value {
    input["KeyId"] = seal.key.as_str().into();
    input["EncryptionContext"] = context_of(seal);
    input
}
