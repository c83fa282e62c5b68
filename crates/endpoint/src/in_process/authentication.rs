//! Authenticates the requests of every service, and does so again if the node's own state was stale.
//!
//! The first authentication uses the node's own state, and needs no round trip. It can be wrong in two ways:
//!
//! - It rejects credentials that are newer than that state.
//! - It builds a caller whose identities have changed by the time that a view or the log decides the request. The
//!   operation then fails, and has changed nothing.
//!
//! In both cases, the node makes a linearizable read, authenticates on that view, and runs the operation with the new
//! caller. A rejection on that view is final.

use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_runtime::deadline_within;
use keyrum_server::http::{IncomingRequest, RequestFacts};
use keyrum_server::paths::SKIP_POLICIES_HEADER;
use keyrum_server::service_call::{self, ServiceCall};
use keyrum_server::sigv4::{AcceptedCredentials, CredentialError, SignatureClaim};
use keyrum_server::sts::StsAction;
use keyrum_server::{ApiAction, ApiError, ApiRequest, client_context, role_url};
use keyrum_service::{AuditTrace, RequestContext, Retry};
use keyrum_state::Caller;
use tokio::time::Instant;

use super::LocalNodes;
use crate::forward::services::protocol::{OnBehalf, is_on_behalf};
use crate::local_kms::RequestScope;
use crate::local_regions::ChosenNode;
use crate::request_headers::{CONSISTENCY_HEADER, CONSISTENCY_IS_DEFAULT_HEADER};
use crate::unverified_caller;

/// For how long an operation is repeated while its caller keeps changing. It must end before a proxy gives up on it.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(3);

/// The result of authenticating a request.
#[derive(Clone)]
pub(super) struct Authenticated {
    pub(super) context: RequestContext,
    /// Whether a role URL has replaced the root user with its role.
    pub(super) role_from_url: bool,
    /// When the operation is no longer repeated. `None` until its first repetition.
    repeat_until: Option<Instant>,
}

impl LocalNodes {
    /// Authenticates the caller, and builds the context for executing the request.
    pub(super) async fn authenticate(
        &self,
        request: &ApiRequest<'_>,
        chosen: &ChosenNode,
        mode: ReadMode,
    ) -> Result<Authenticated, ApiError> {
        // A new Region must wait until it can authorize requests.
        if let Some(admission) = chosen.node.admission() {
            admission.await?;
        }

        // An injected lag makes the node serve stale reads, unless the client chose the read mode itself.
        let headers = &request.http.parts.headers;
        let is_lagging = chosen.node.is_lagging()
            && (!headers.contains_key(CONSISTENCY_HEADER) || headers.contains_key(CONSISTENCY_IS_DEFAULT_HEADER));
        let mode = if is_lagging { ReadMode::Eventual } else { mode };

        match self.identify(request, chosen, mode, request.is_write().then(Arc::default)) {
            Err(error) if needs_latest_state(&error, request, mode) => {}
            result => return result,
        }
        self.identify_on_latest(request, chosen, mode, Arc::default()).await
    }

    /// Returns whether an operation must run again, because it has found its caller stale. `authenticated` then has the
    /// new caller. If the new authentication fails, its error replaces `result`.
    pub(super) async fn must_repeat<T>(
        &self,
        request: &ApiRequest<'_>,
        chosen: &ChosenNode,
        authenticated: &mut Authenticated,
        result: &mut Result<T, ApiError>,
    ) -> bool {
        let retry = authenticated.context.retry.take();
        if !result.as_ref().is_err_and(|error| error.may_be_stale) {
            return false;
        }
        let until = authenticated.repeat_until.unwrap_or_else(|| deadline_within(REPEAT_TIME_MAX));
        if Instant::now() >= until {
            return false;
        }

        let retry = retry.unwrap_or_default();
        retry.mark_run();
        match self.identify_on_latest(request, chosen, authenticated.context.mode, retry).await {
            Ok(again) => {
                *authenticated = Authenticated { repeat_until: Some(until), ..again };
                true
            }
            Err(error) => {
                *result = Err(error);
                false
            }
        }
    }

    async fn identify_on_latest(
        &self,
        request: &ApiRequest<'_>,
        chosen: &ChosenNode,
        mode: ReadMode,
        retry: Arc<Retry>,
    ) -> Result<Authenticated, ApiError> {
        chosen.node.read_for_retry(&retry).await?;
        self.identify(request, chosen, mode, Some(retry))
    }

    /// Returns whether a forwarder has made a request on behalf of a client, who has therefore not signed it.
    pub(super) fn is_on_behalf(&self, request: &IncomingRequest) -> bool {
        if self.upstream.is_none() || !self.settings.is_test_cluster {
            return false;
        }
        // The explorer's forwarder is in another process. Any client can send its header, but any client of this cluster
        // can also be a root user and skip the policies.
        request.parts.extensions.get::<OnBehalf>().is_some()
            || self.settings.credentials == AcceptedCredentials::Any && is_on_behalf(&request.parts)
    }

    /// Authenticates the caller on the node's own state, or on the view of a retry.
    fn identify(
        &self,
        request: &ApiRequest<'_>,
        chosen: &ChosenNode,
        mode: ReadMode,
        retry: Option<Arc<Retry>>,
    ) -> Result<Authenticated, ApiError> {
        let request = request.signed();
        let claim = request.checked_claim()?;
        // The holder of a web identity token presents no credentials that a role could replace.
        let has_caller = request.action != Some(ApiAction::Sts(StsAction::AssumeRoleWithWebIdentity));
        let request = request.http;
        let headers = &request.parts.headers;

        let accepted = self.settings.credentials;
        let selection = role_url::selection(&request.parts.uri);
        if selection.is_some() && accepted == AcceptedCredentials::Declared {
            return Err(role_url::not_allowed());
        }

        let credentials = chosen.node.credentials(retry.as_deref());
        let is_on_behalf = self.is_on_behalf(request);
        let signer = match claim {
            Some(claim) if is_on_behalf => claim.claimed_caller(accepted, &*credentials)?,
            _ => self.verifier.identify(request, claim, accepted, &*credentials)?,
        };
        let mut caller = match signer {
            Some(signer) => signer,
            None if let (Some(upstream), Some(claim)) = (&self.upstream, claim)
                && upstream.has_issued(claim.access_key()) =>
            {
                return Err(CredentialError::Unknown.into());
            }
            // The signature was not verified, so the caller is whoever the request claims to be.
            None => {
                let scope = request.parts.extensions.get::<RequestScope>();
                let default = scope.map_or(self.settings.default_account, |scope| scope.account);
                let mut root = unverified_caller::root(claim, default, &chosen.region);
                match claim.and_then(SignatureClaim::unverified_token) {
                    Some(token) => {
                        add_request_details(&mut root, request, claim);
                        credentials.unverified_session(&root, token)?
                    }
                    None => root,
                }
            }
        };

        add_request_details(&mut caller, request, claim);
        let mut role_from_url = false;
        if let Some(selection) = selection
            && has_caller
            && role_url::replaces(&caller)
        {
            role_from_url = true;
            caller = role_url::caller(selection, &caller, &*credentials)?;
            add_request_details(&mut caller, request, claim);
        }

        // A test cluster emulates AWS, which clients reach only over TLS.
        caller.details.secure |= self.settings.is_test_cluster;
        if let Some(call) = ServiceCall::from_headers(headers) {
            if accepted == AcceptedCredentials::Declared && !is_on_behalf {
                return Err(service_call::not_allowed());
            }
            caller = call.apply_to(caller, &chosen.region).map_err(ApiError::validation)?;
        } else if accepted == AcceptedCredentials::Any && !self.settings.client_context.is_empty() {
            client_context::apply(&self.settings.client_context, &mut caller, &chosen.region);
        }

        let may_skip_policies = self.settings.is_test_cluster && accepted == AcceptedCredentials::Any;
        if may_skip_policies && headers.contains_key(SKIP_POLICIES_HEADER) {
            caller.act_for_seed_file();
        }

        let context = RequestContext {
            based_on: credentials.finish(&caller)?,
            caller,
            retry,
            mode,
            request_id: request.id.bytes(),
            trace: AuditTrace::default(),
            dry_run: false,
            pinned_view: None,
        };
        Ok(Authenticated { context, role_from_url, repeat_until: None })
    }
}

/// Returns whether a rejection on the node's own state must be confirmed. A weak read may see an old secret, and so
/// reports a wrong signature without a quorum.
fn needs_latest_state(error: &ApiError, request: &ApiRequest<'_>, mode: ReadMode) -> bool {
    let follows_read_mode = match request.action {
        Some(ApiAction::Kms(operation)) => operation.is_read_only(),
        Some(ApiAction::Sts(action)) => action == StsAction::GetCallerIdentity,
        Some(ApiAction::Tagging(operation)) => !operation.is_write(),
        Some(ApiAction::Iam(_)) | None => false,
    };
    let is_weak_read = follows_read_mode && mode > ReadMode::Lease;
    error.may_be_stale && !(is_weak_read && error.code == "InvalidSignatureException")
}

/// Gives a caller the ID, time and connection of its request.
fn add_request_details(caller: &mut Caller, request: &IncomingRequest, claim: Option<&SignatureClaim<'_>>) {
    let access_key = claim.map(SignatureClaim::access_key);
    let client = RequestFacts::from_request(request, access_key);
    let details = &mut caller.details;
    details.request = request.id.bytes();
    // A caller with a verified signature already has the access key.
    if details.access_key.is_empty() {
        details.access_key = access_key.unwrap_or_default().to_owned();
    }
    details.at = Some(request.received_at);
    details.source_ip = client.source;
    details.user_agent = client.user_agent.map(str::to_owned);
    details.secure = client.tls.is_some();
}
