//! Makes Keyrum and the upstream agree on who a caller is.
//!
//! Keyrum decides on AssumeRole and issues the session, but emulators find a caller's account by the access key ID. So
//! the upstream receives the request too, and Keyrum's session gets the ID that the upstream issued. Neither side then
//! needs a table of the other's sessions, and no forwarded request is rewritten.
//!
//! The upstream decides on each IAM request, and Keyrum then applies a successful write before the client gets its
//! response. Writes run one at a time, so both sides apply them in the same order. If Keyrum cannot apply one, KMS
//! denies the principals that it affects. Under `--enforce-iam`, the call also fails.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, Uri};
use keyrum_runtime::lock;
use keyrum_server::http::IncomingRequest;
use keyrum_server::iam::UpstreamWrite;
use keyrum_server::protocol::form::form_pairs;
use keyrum_server::protocol::query_response::{account_in, member};
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiError, iam, role_url, sts};
use keyrum_types::AccountId;

use super::Upstream;
use super::hints::Hints;
use super::markers::Marker;
use super::notices::Notice;

/// How long an STS request waits for the upstream, whose first request to a service may have to load it.
const STS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the upstream may take to respond to an IAM request. Other writes wait meanwhile.
const IAM_TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces the signature that AssumeRoleWithWebIdentity lacks. Emulators take a request's service from it.
const PLACEHOLDER_SIGNATURE: &str =
    "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/iam/aws4_request, SignedHeaders=host, Signature=0";

/// The verbs of the IAM operations that take something away.
const REMOVALS: &[&str] = &["Delete", "Detach", "Remove", "Untag"];

/// Returns whether LocalStack's variable `ENFORCE_IAM` is on. Keyrum's own variable takes precedence.
pub fn localstack_enforces_iam() -> bool {
    let names = ["KEYRUM_ENFORCE_IAM", "LOCALSTACK_ENFORCE_IAM", "ENFORCE_IAM"];
    let value = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let value = names.into_iter().find_map(value).unwrap_or_default();
    value == "1" || value.eq_ignore_ascii_case("true")
}

/// What the endpoint remembers of the upstream's IAM.
#[derive(Default)]
pub(super) struct IamMirror {
    /// Whether a write that Keyrum cannot apply fails, as with `--enforce-iam`.
    pub(super) is_enforced: bool,
    writing: tokio::sync::Mutex<()>,
    /// The IDs of the access keys that the upstream has issued. They outlive a reset of Keyrum alone.
    access_keys: Mutex<BTreeSet<String>>,
    pub(super) hints: Mutex<Hints>,
}

/// The copy of the upstream's IAM in Keyrum.
pub(crate) trait IamCopy {
    /// Returns the account that Keyrum gives a caller with a made-up access key.
    fn default_account(&self) -> AccountId;

    /// Fails if the first Region cannot execute a write now.
    async fn check_writable(&self) -> Result<(), ApiError>;

    /// Executes a write as an account's root user.
    async fn write(&self, request: &iam::Request, account: AccountId) -> Result<(), ApiError>;
}

impl Upstream {
    /// Returns whether the upstream has issued an access key, which must then not act as a root user.
    pub(crate) fn has_issued(&self, access_key: &str) -> bool {
        lock(&self.iam.access_keys).contains(access_key)
    }

    /// Returns the upstream's response to an IAM request, after applying a successful write to `copy`.
    pub(crate) async fn forward_iam(&self, request: &IncomingRequest, copy: &impl IamCopy) -> Response<Full<Bytes>> {
        let action = parameter(request, "Action").unwrap_or_default();
        let is_write = !starts_with_any(&action, &["Generate", "Get", "List", "Simulate"]);
        if !is_write {
            return self.pass_on_iam(request).await;
        }

        match iam::classify_upstream_write(&request.parts, &request.body) {
            Ok(UpstreamWrite::Unrelated) => return self.pass_on_iam(request).await,
            Err(error) if self.iam.is_enforced => return iam::error_response(&error, request.id),
            Ok(UpstreamWrite::Applied) | Err(_) => {}
        }
        if let Err(error) = copy.check_writable().await {
            return iam::error_response(&error, request.id);
        }
        self.mirror_write(&action, request, copy).await
    }

    /// Returns the upstream's response to an IAM request that changes nothing in Keyrum.
    async fn pass_on_iam(&self, request: &IncomingRequest) -> Response<Full<Bytes>> {
        match self.repeat(&request.parts, request.body.clone(), IAM_TIMEOUT).await {
            Ok(response) => response.map(Full::new),
            Err(cause) => self.bad_gateway(&request.parts, request.id, &cause),
        }
    }

    /// Sends an IAM write to the upstream, and applies it to Keyrum if it succeeds there.
    async fn mirror_write(
        &self,
        action: &str,
        request: &IncomingRequest,
        copy: &impl IamCopy,
    ) -> Response<Full<Bytes>> {
        let _writing = self.iam.writing.lock().await;
        // This comes first, because the write may delete the caller's own access key.
        let account = self.account_of_caller(&request.parts).await;

        let response = match self.repeat(&request.parts, request.body.clone(), IAM_TIMEOUT).await {
            Ok(response) => response,
            Err(cause) => {
                tracing::warn!(?action, %cause, "an IAM change got no response, and was not applied to Keyrum");
                self.notices.markers.set(Marker::Identities);
                return self.bad_gateway(&request.parts, request.id, &cause);
            }
        };
        if !response.status().is_success() {
            return response.map(Full::new);
        }

        let body = response.body();
        if action == "CreateAccessKey" {
            lock(&self.iam.access_keys).extend(member(body, "AccessKeyId"));
        }

        let account = self.account_of_write(request, account.or_else(|| account_in(body)), copy.default_account());
        if let Err(error) = self.copy_write(action, request, body, account, copy).await {
            return iam::error_response(&self.not_applied_error(action, &error), request.id);
        }
        response.map(Full::new)
    }

    /// Returns the account that a write has changed, which is `reported` if the upstream has named it. Notes if that is
    /// not the caller's account in Keyrum.
    fn account_of_write(
        &self,
        request: &IncomingRequest,
        reported: Option<AccountId>,
        default: AccountId,
    ) -> AccountId {
        let claim = SignatureClaim::parse(&request.parts).ok().flatten();
        let access_key = claim.as_ref().map_or("", SignatureClaim::access_key);
        let own = access_key.parse().unwrap_or(default);
        let account = reported.unwrap_or(own);

        // A user or a session may rightly belong to any account.
        let is_made_up = !self.has_issued(access_key) && !request.parts.headers.contains_key("x-amz-security-token");
        if is_made_up && account != own {
            lock(&self.iam.hints).add_mismatch(account, own, parameter(request, "RoleName"));
        }
        account
    }

    /// Applies a write that the upstream has accepted with this `response`, or else denies KMS to the principals that
    /// it affects. Fails if it can do neither, or under `--enforce-iam` if it cannot apply the write.
    async fn copy_write(
        &self,
        action: &str,
        request: &IncomingRequest,
        response: &[u8],
        account: AccountId,
        copy: &impl IamCopy,
    ) -> Result<(), ApiError> {
        let (parts, body) = (&request.parts, &request.body);
        let applied = async { copy.write(&iam::Request::accepted_upstream(parts, body, response)?, account).await };
        let cause = match applied.await {
            Ok(()) => {
                if matches!(action, "CreateRole" | "CreateUser") {
                    let name = parameter(request, "RoleName").or_else(|| parameter(request, "UserName"));
                    lock(&self.iam.hints).remove_denial(&name.unwrap_or_default());
                }
                return Ok(());
            }
            // Keyrum never had what was removed.
            Err(error) if error.code == "NoSuchEntity" && starts_with_any(action, REMOVALS) => return Ok(()),
            Err(error) => error,
        };

        tracing::warn!(
            ?action, code = cause.code, cause = ?cause.message,
            "cannot apply a change to the upstream's IAM to Keyrum, so KMS denies the principals that it affects; \
             correct the cause, and create them again"
        );
        self.notices.markers.set(Marker::Identities);

        let denial = iam::Denial::of_write(parts, body, response, account)?;
        for write in &denial.writes {
            copy.write(write, account)
                .await
                .or_else(|error| if iam::Denial::holds_despite(&error) { Ok(()) } else { Err(error) })?;
        }
        if let Some(principal) = denial.principal {
            lock(&self.iam.hints).add_denial(principal, action, &cause);
        }
        if self.iam.is_enforced { Err(cause) } else { Ok(()) }
    }

    /// Returns the error for a write that the upstream has executed and Keyrum could not apply.
    fn not_applied_error(&self, action: &str, cause: &ApiError) -> ApiError {
        let message = format!(
            "{} has executed {action}, but Keyrum could not apply it, so KMS may not know \
             the change. Undo it, correct the cause, and repeat it. Cause: {}: {}",
            self.url, cause.code, cause.message
        );
        // A client error, because an SDK's retry would only conflict with the upstream's change.
        ApiError::client("KeyrumNotApplied", message)
    }

    /// Returns the account in which the upstream executes a caller's IAM requests. It may differ from the caller's
    /// account in Keyrum, and most responses do not name it. GetUser without a name describes the caller.
    async fn account_of_caller(&self, parts: &Parts) -> Option<AccountId> {
        account_in(self.read_iam(parts, "Action=GetUser", IAM_TIMEOUT).await?.body())
    }

    /// Returns whether the upstream has the role of an AssumeRole request.
    pub(crate) async fn has_role(&self, request: &IncomingRequest) -> bool {
        let Some(arn) = parameter(request, "RoleArn") else {
            return false;
        };
        let name = arn.rsplit('/').next().unwrap_or_default();
        let encoded = sts::percent_encode(name);
        let form = format!("Action=GetRole&RoleName={encoded}");
        let response = self.read_iam(&request.parts, &form, STS_TIMEOUT).await;
        response.is_some_and(|response| response.status().is_success())
    }

    /// Sends an IAM request with the credentials of another IAM or STS request. Emulators do not verify signatures.
    async fn read_iam(&self, parts: &Parts, form: &str, wait: Duration) -> Option<Response<Bytes>> {
        let mut parts = parts.clone();
        (parts.method, parts.uri) = (Method::POST, Uri::from_static("/"));
        let content_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        parts.headers.insert(header::CONTENT_TYPE, content_type);
        if let Some(authorization) = parts.headers.get_mut(header::AUTHORIZATION) {
            let for_iam = authorization.to_str().ok()?.replace("/sts/", "/iam/");
            *authorization = for_iam.parse().ok()?;
        } else {
            parts.headers.insert(header::AUTHORIZATION, HeaderValue::from_static(PLACEHOLDER_SIGNATURE));
        }
        let body = format!("{form}&Version=2010-05-08");
        self.repeat(&parts, body.into(), wait).await.ok()
    }

    /// Sends an AssumeRole request to the upstream, and returns the access key ID that it issued, if any.
    pub(crate) async fn session_access_key(&self, request: &IncomingRequest) -> Option<String> {
        let response = self.repeat(&request.parts, request.body.clone(), STS_TIMEOUT).await;
        let id = response.ok().and_then(|response| member(response.body(), "AccessKeyId"));
        // Source: AWS STS API Reference, `Credentials`. Some emulators issue the account's 12 digits.
        let is_valid =
            |id: &String| (12..=128).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let id = id.filter(is_valid);
        if id.is_none() {
            self.notices.log(Notice::NoUpstreamSession);
        }
        id
    }

    /// Returns the upstream's session if `error` is Keyrum's refusal to issue one to an undeclared root user.
    pub(crate) async fn session_token(
        &self,
        request: &IncomingRequest,
        error: &ApiError,
    ) -> Option<Response<Full<Bytes>>> {
        // The only other callers that GetSessionToken denies have a session already, or are at a role URL.
        let is_undeclared_root = error.code == "AccessDenied"
            && !request.parts.headers.contains_key("x-amz-security-token")
            && role_url::selection(&request.parts.uri).is_none()
            && matches!(sts::parse(&request.parts, &request.body), Ok(sts::Request::GetSessionToken(_)));
        if !is_undeclared_root {
            return None;
        }
        let response = self.repeat(&request.parts, request.body.clone(), STS_TIMEOUT).await.ok()?;
        if response.status().is_success() { Some(response.map(Full::new)) } else { None }
    }

    /// Sends a request's head with this body, and returns the whole response without compression.
    async fn repeat(&self, parts: &Parts, body: Bytes, wait: Duration) -> Result<Response<Bytes>, String> {
        let mut parts = parts.clone();
        parts.headers.remove(header::TRANSFER_ENCODING);
        parts.headers.insert(header::CONTENT_LENGTH, body.len().into());
        let identity = HeaderValue::from_static("identity");
        parts.headers.insert(header::ACCEPT_ENCODING, identity);
        self.fetch(parts, body, wait).await
    }
}

fn starts_with_any(action: &str, verbs: &[&str]) -> bool {
    verbs.iter().any(|verb| action.starts_with(verb))
}

/// Returns a parameter in a request's body or query.
fn parameter(request: &IncomingRequest, name: &str) -> Option<String> {
    let (body, query) = (String::from_utf8_lossy(&request.body), request.parts.uri.query());
    let mut pairs = form_pairs(&body).chain(form_pairs(query.unwrap_or_default()));
    pairs.find(|pair| pair.0 == name).map(|pair| pair.1)
}
