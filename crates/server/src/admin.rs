//! The admin API of one node. A client on the loopback interface needs the node's admin token, and a remote client
//! needs an operator certificate.
//!
//! | Request | Effect |
//! |---|---|
//! | `GET /status` | Returns the node's own view of its status |
//! | `GET /status?probe` | First tests the node's links, disk, Raft task and required audit file. |
//! | `GET /log?from=INDEX&key_id=ID` | Returns one page of the event history, oldest first |
//! | `POST /log` | Runs one step of a history search; the body is a [`history::LogRequest`] |
//! | `POST /log/rows` `INDEX` | Returns the history's stored rows from that index on, with their secrets sealed |
//! | `GET /log/checkpoint` | Returns the digests that a replay of the history must produce |
//! | `GET /past?key_id=ID&at=INDEX` | Returns a key as it was after a log entry |
//! | `POST /calls` `{"after": NUMBER, "result": "denied", ...}` | Returns recent requests, which are recorded while a client keeps querying them |
//! | `POST /keys` `{"search": WORDS, ...}` | Returns one page of the keys of all accounts, newest first; see [`keys`] |
//! | `POST /clock/outlook` `{"planned_ms": N}` | The next due dates and the message counters; test clusters only |
//! | `POST /clock/advance` `{"by_ms": N}` | Advances the Region's clock; test clusters only |
//! | `POST /regions` | Refreshes and returns the list of the cluster's other Regions |
//! | `POST /regions/reunite` `{"with": REGION, "tells": BOOL}` | Resumes messaging with a Region after one of the two lost part of its log; `tells` selects the second phase, which resends their shared multi-Region keys |
//! | `POST /recovery` | Serves backups, reconciliations and the removal of Regions; see [`RecoveryRequest`] |
//! | `POST /secret-files` | Returns this host's key files or its certificate authority for a backup, wrapped for the caller |
//! | `POST /nodes` | Accepts another host's list of the cluster's nodes, and returns this host's list |
//! | `POST /certificates` | Checks the node's certificate files now, and returns the certificates in use |
//! | `POST /certificates` `{"do": WHAT, ...}` | Runs one step of a certificate replacement on this host; the body is a `keyrum_peers::certs::CertRequest` |
//! | `POST /members/add` `{"id": N, "addr": "HOST:PORT"}` | Adds a learner |
//! | `POST /members/promote` `{"id": N}` | Promotes a learner to voter once it has caught up |
//! | `POST /members/remove` `{"id": N}` | Removes a node from the Raft group |
//! | `GET /identities` | Returns the declared accounts, their users and roles, and the Region that accepts changes to them |
//! | `POST /identities` `{"do": WHAT, ...}` | Changes identities; see [`identities`] |
//! | `GET /identities/applied` | Returns how many identities the latest `apply` has processed |
//! | `POST /explain` `{"principal": NAME, "operation": NAME, ...}` | Explains why a request would be allowed or denied; see [`explain`] |
//! | `POST /rerun` | Dry-runs a failed request on earlier states and with variations; test clusters only; see [`explain::rerun`] |
//! | `GET /domain-key` | Returns the versions of the domain key, and what each version is waiting for |
//! | `POST /domain-key` `{"do": WHAT, ...}` | Manages the domain key; see [`domain_key`] |
//! | `GET /faults` | Returns the active faults and their effects so far; test clusters only |
//! | `POST /faults` | Injects a fault; the body is a `NodeFaultRequest` of `keyrum_peers::faults` |
//! | `POST /faults/counts` | Returns the counts of the active faults, and of those that have ended since the last such request |
//! | `POST /faults/rules` | Injects the missing faults of the rules in the data directory |
//! | `DELETE /faults?number=N` | Clears one fault, or all faults if there is no query |
//! | `POST /propagation` | Reports the messages that wait for other Regions, and releases held ones; the body is a `PropagationQuery` |
//! | `POST /uses` | Commits the node's buffered records of when each key was last used, and writes its buffered audit records |
//! | `POST /snapshot` | Takes a snapshot now |
//!
//! Responses are JSON, with the members of each object sorted by name. An error response is `{"error": TEXT}`. A body
//! that a Rust client writes or reads has one type, in [`bodies`] or in the module of its route.

pub mod bodies;
pub mod domain_key;
mod faults;
pub mod history;
pub mod identities;
mod key_at_index;
pub mod keys;
mod recovery;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response};
use keyrum_consensus::{MembershipError, NodeStatus};
use keyrum_peers::faults::Faults;
use keyrum_runtime::BoxFuture;
use keyrum_service::{PropagationQuery, Service, ServiceError};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

pub use identities::{IdentitiesForm, IdentityFileError};
pub use recovery::{Chunk, RecoveryRequest, decode_key_views, decode_recovery_body, recovery_body};

use self::bodies::{
    AddMemberRequest, AdvanceClockRequest, AppliedResponse, ClockAdvanceResult, ErrorResponse, MemberRequest,
    RegionsResponse, ResumeChannelRequest, ResumeChannelResponse,
};
use self::keys::KeyListQuery;
use crate::audit::Auditor;
use crate::explain;
use crate::http::secret_token::SecretToken;
use crate::http::{Handler, IncomingRequest, build_response};
use crate::request_feed::RequestFeed;

/// How long `POST /snapshot` waits for the snapshot to finish.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// The header in which a command identifies the data directory from which it has read the admin token.
pub const DIRECTORY_HEADER: &str = "x-keyrum-directory";

/// The HTTP handler for the admin API of one node.
pub struct Admin {
    service: Service,
    /// The admin token. `None` if the listener authenticates operators by their certificates.
    token: Option<AdminToken>,
    directory: Option<String>,
    faults: Option<Arc<Faults>>,
    fault_rules: Option<HostRouteHandler>,
    audit: Option<Arc<dyn Auditor>>,
    host_routes: Option<HostRoutes>,
    feed: Option<RequestFeed>,
    process_id: Option<u32>,
    rerun_slots: explain::rerun::RerunSlots,
}

/// Handles an admin route that concerns the node's host. It maps the request's JSON to the response's JSON.
pub type HostRouteHandler = Box<dyn Fn(Value) -> BoxFuture<'static, Result<Value, String>> + Send + Sync>;

/// The handlers for the admin routes that exist only in a multi-host cluster.
pub struct HostRoutes {
    /// Accepts another host's list of the cluster's nodes, and returns this host's updated list.
    pub compare_nodes: HostRouteHandler,
    /// Generates private keys, and installs the certificates that were issued for them.
    pub certificates: HostRouteHandler,
    /// Returns secret files for a backup, wrapped for the caller.
    pub secret_files: HostRouteHandler,
}

/// The bearer token that an admin request must present.
struct AdminToken(SecretToken);

impl AdminToken {
    fn new(token: &str) -> Self {
        Self(SecretToken::new(token))
    }

    /// Returns whether the request's Authorization header contains this token.
    fn authenticates(&self, parts: &Parts) -> bool {
        let presented = parts.headers.get(header::AUTHORIZATION);
        let presented = presented.and_then(|presented| presented.as_bytes().strip_prefix(b"Bearer "));
        presented.is_some_and(|presented| self.0.matches(presented))
    }
}

/// An error response of the admin API: the HTTP status and the message.
struct AdminError(u16, String);

impl Admin {
    /// Creates the admin API for the node that runs `service`. Whitespace around the token, such as a file's final
    /// newline, is ignored.
    pub fn new(service: Service, token: impl AsRef<str>) -> Self {
        Self {
            service,
            token: Some(AdminToken::new(token.as_ref())),
            directory: None,
            faults: None,
            fault_rules: None,
            audit: None,
            host_routes: None,
            feed: None,
            process_id: None,
            rerun_slots: explain::rerun::RerunSlots::default(),
        }
    }

    /// Enables the routes of a multi-host cluster. Without this call, they return status 404.
    pub fn with_host_routes(mut self, host_routes: HostRoutes) -> Self {
        self.host_routes = Some(host_routes);
        self
    }

    /// Rejects requests whose [`DIRECTORY_HEADER`] has another value. A copy of the data directory has the same
    /// addresses and tokens, so its commands arrive here too.
    pub fn with_directory(mut self, directory: Option<String>) -> Self {
        self.directory = directory;
        self
    }

    /// Sets the process ID that `GET /status` reports.
    pub fn with_process_id(mut self, process_id: Option<u32>) -> Self {
        self.process_id = process_id;
        self
    }

    /// Sets the feed that `POST /calls` returns. Without this call, that route returns status 404.
    pub fn with_feed(mut self, feed: RequestFeed) -> Self {
        self.feed = Some(feed);
        self
    }

    /// Disables the token check. Use this only if the listener requires an operator certificate.
    pub fn without_token(mut self) -> Self {
        self.token = None;
        self
    }

    /// Sets the faults that the `/faults` routes control. With `None`, those routes reject every request.
    pub fn with_faults(mut self, faults: Option<Arc<Faults>>) -> Self {
        self.faults = faults;
        self
    }

    /// Sets the handler of `POST /faults/rules`. With `None`, that route rejects every request.
    pub fn with_fault_rules(mut self, handler: Option<HostRouteHandler>) -> Self {
        self.fault_rules = handler;
        self
    }

    /// Sets the node's audit trail, if it has one, so that `GET /status` reports the trail's errors.
    pub fn with_audit(mut self, audit: Option<Arc<dyn Auditor>>) -> Self {
        self.audit = audit;
        self
    }

    /// Returns the handlers of the multi-host routes, or status 404 if the cluster runs on one host.
    fn host_routes(&self) -> Result<&HostRoutes, AdminError> {
        let host_routes = self.host_routes.as_ref();
        host_routes.ok_or_else(|| AdminError(404, "this route is available only in a multi-host cluster".to_owned()))
    }

    /// Executes an authenticated request, and returns the response's JSON.
    async fn dispatch(&self, request: &IncomingRequest) -> Result<Value, AdminError> {
        let group = self.service.group();
        let body = &request.body;
        let query = request.parts.uri.query();

        match (&request.parts.method, request.parts.uri.path()) {
            (&Method::GET, "/status") if query == Some("probe") => Ok(json!(self.probed_status(request).await)),
            (&Method::GET, "/status") => Ok(json!(self.status(request))),
            (&Method::GET, "/log") => history::page(group, query.unwrap_or_default()).await,
            (&Method::POST, "/log") => history::search(&self.service, parse_body(body)?).await,
            (&Method::POST, "/log/rows") => history::rows(group, parse_body(body)?).await,
            (&Method::GET, "/log/checkpoint") => Ok(recovery_body(&group.checkpoint().await)),
            (&Method::GET, "/past") => key_at_index::key_at_index(group, query.unwrap_or_default()).await,
            (&Method::POST, "/calls") => self.recent_requests(request),
            (&Method::POST, "/keys") => self.list_keys(body).await,
            (&Method::POST, "/clock/outlook") => {
                Ok(json!(self.service.scheduler().clock_outlook(&parse_body(body)?).await?))
            }
            (&Method::POST, "/clock/advance") => self.advance_clock(body).await,
            (&Method::POST, "/regions") => self.remote_regions().await,
            (&Method::POST, "/regions/reunite") => self.resume_channel(body).await,
            (&Method::POST, "/recovery") => recovery::respond(&self.service, &parse_body(body)?).await,
            (&Method::POST, "/secret-files") => call_host_route(&self.host_routes()?.secret_files, body).await,
            (&Method::POST, "/nodes") => call_host_route(&self.host_routes()?.compare_nodes, body).await,
            (&Method::POST, "/certificates") if !body.is_empty() => {
                call_host_route(&self.host_routes()?.certificates, body).await
            }
            (&Method::POST, "/certificates") => Ok(json!(group.reload_certificates().await)),
            (&Method::GET, "/identities") => identities::list(&self.service).await,
            (&Method::GET, "/identities/applied") => {
                let applied = self.service.identities().applied_identities();
                Ok(json!(AppliedResponse { applied }))
            }
            (&Method::POST, "/identities") => identities::change(&self.service, parse_body(body)?).await,
            (&Method::POST, "/explain") => self.explain(body).await,
            (&Method::POST, "/rerun") => self.rerun(body).await,
            (&Method::GET, "/domain-key") => domain_key::status(&self.service).await,
            (&Method::POST, "/domain-key") => domain_key::change(&self.service, parse_body(body)?).await,
            (&Method::POST, "/members/add") => {
                let member: AddMemberRequest = parse_body(body)?;
                membership_response(group.add_learner(member.id, member.addr, member.membership_id).await)
            }
            (&Method::POST, "/members/promote") => {
                let member: MemberRequest = parse_body(body)?;
                membership_response(group.promote(member.id, member.membership_id).await)
            }
            (&Method::POST, "/members/remove") => {
                let member: MemberRequest = parse_body(body)?;
                membership_response(group.remove(member.id, member.membership_id).await)
            }
            (&Method::GET, "/faults") => faults::list(self.faults.as_ref()),
            (&Method::POST, "/faults") => faults::inject(&self.service, self.faults.as_ref(), body).await,
            (&Method::POST, "/faults/counts") => faults::take_counts(self.faults.as_ref()),
            (&Method::POST, "/faults/rules") => faults::apply_rules(self.fault_rules.as_ref()).await,
            (&Method::POST, "/propagation") => self.propagation(&parse_body(body)?).await,
            (&Method::DELETE, "/faults") => faults::clear(&self.service, self.faults.as_ref(), query).await,
            (&Method::POST, "/uses") => empty_response(self.commit_buffered().await),
            (&Method::POST, "/snapshot") => self.take_snapshot().await,
            (method, path) => Err(AdminError(404, format!("the node's admin API has no route {method} {path}"))),
        }
    }

    fn authenticate(&self, parts: &Parts) -> Result<(), AdminError> {
        if self.token.as_ref().is_some_and(|token| !token.authenticates(parts)) {
            let message = "the Authorization header must be Bearer followed by the node's admin token";
            return Err(AdminError(401, message.to_owned()));
        }

        if let (Some(own), Some(claimed)) = (&self.directory, parts.headers.get(DIRECTORY_HEADER))
            && claimed != own
        {
            let message = "this node runs on another copy of the data directory; select that one with --data";
            return Err(AdminError(403, message.to_owned()));
        }
        Ok(())
    }

    /// Returns the node's status, completed with the fields that only this layer knows.
    fn status(&self, request: &IncomingRequest) -> NodeStatus {
        NodeStatus {
            process: self.process_id,
            machine_clock: Some(request.received_at),
            ..self.service.status().with_audit_error(self.audit.as_deref().and_then(Auditor::error))
        }
    }

    /// Probes the Raft group and the audit trail at the same time, and returns the status with their results.
    async fn probed_status(&self, request: &IncomingRequest) -> NodeStatus {
        let probe_audit = async { self.audit.as_deref()?.probe().await };
        let (probe, audit_error) = tokio::join!(self.service.group().probe(), probe_audit);

        let status = self.status(request).with_probe(probe);
        if audit_error.is_some() { status.with_audit_error(audit_error) } else { status }
    }

    fn recent_requests(&self, request: &IncomingRequest) -> Result<Value, AdminError> {
        match &self.feed {
            Some(feed) => {
                let query: BTreeMap<String, String> = parse_body(&request.body)?;
                let page = feed.page(query, request.received_at);
                Ok(json!(page.map_err(|error| AdminError(400, error))?))
            }
            None => Err(AdminError(404, "this node does not record recent requests".to_owned())),
        }
    }

    async fn list_keys(&self, body: &[u8]) -> Result<Value, AdminError> {
        let query = KeyListQuery::parse(&parse_body(body)?).map_err(|message| AdminError(400, message))?;
        Ok(self.service.inspect_state(move |state| json!(keys::page(state, &query))).await)
    }

    async fn advance_clock(&self, body: &[u8]) -> Result<Value, AdminError> {
        let advance: AdvanceClockRequest = parse_body(body)?;
        let advanced = if advance.is_step {
            self.service.scheduler().advance_clock(advance.by_ms).await?
        } else {
            self.commit_buffered().await?;
            self.service.scheduler().advance_clock_and_settle(advance.by_ms).await?
        };
        Ok(json!(ClockAdvanceResult {
            region_clock_ms: advanced.now.0,
            keys_deleted: advanced.keys_deleted,
            keys_rotated: advanced.keys_rotated,
            rotations_waiting: advanced.rotations_waiting,
        }))
    }

    /// Commits the uses of keys, and writes the audit records, that this node so far has only in memory.
    async fn commit_buffered(&self) -> Result<(), ServiceError> {
        let committed = self.service.uses().commit_uses().await;
        self.flush_audit().await;
        committed
    }

    async fn flush_audit(&self) {
        if let Some(audit) = &self.audit {
            audit.flush().await;
        }
    }

    /// Reports the Region's progress. For `settle`, also completes the work that this node would do a little later.
    async fn propagation(&self, query: &PropagationQuery) -> Result<Value, AdminError> {
        if query.ends_waits {
            // If this fails, the report shows the rotations as pending, and the leader's scheduler retries.
            let _ = self.service.scheduler().complete_awaited_rotations().await;
        }
        if !query.reveal {
            return Ok(json!(self.service.faults().propagation(query).await?));
        }

        // A node that cannot write must still reveal the past writes, so its error comes last.
        let committed = self.service.scheduler().commit_pending().await;
        let progress = self.service.faults().propagation(query).await?;
        self.flush_audit().await;
        committed?;
        Ok(json!(progress))
    }

    async fn remote_regions(&self) -> Result<Value, AdminError> {
        let known = self.service.replication().look_up_remote_regions().await;
        let regions = known.iter().map(ToString::to_string).collect();
        Ok(json!(RegionsResponse { regions }))
    }

    /// Runs one of the two phases that resume messaging with another Region.
    async fn resume_channel(&self, body: &[u8]) -> Result<Value, AdminError> {
        let ResumeChannelRequest { with: other_region, resend } = parse_body(body)?;
        let resent_keys = if resend {
            self.service.replication().resend_shared_keys(&other_region).await?
        } else {
            self.service.replication().resume_channel(&other_region).await.map(|()| 0)?
        };
        Ok(json!(ResumeChannelResponse { keys: resent_keys }))
    }

    async fn explain(&self, body: &[u8]) -> Result<Value, AdminError> {
        let explanation = explain::explain_question(&self.service, parse_body(body)?).await;
        let explanation = explanation.map_err(|(status, message)| AdminError(status, message))?;
        Ok(json!(explanation))
    }

    async fn rerun(&self, body: &[u8]) -> Result<Value, AdminError> {
        let report = explain::rerun::run(&self.service, &self.rerun_slots, parse_body(body)?).await;
        Ok(json!(report.map_err(|(status, message)| AdminError(status, message))?))
    }

    async fn take_snapshot(&self) -> Result<Value, AdminError> {
        match timeout(SNAPSHOT_TIMEOUT, self.service.group().snapshot()).await {
            Ok(result) => empty_response(result),
            Err(_) => Err(AdminError(503, "the snapshot is still being taken".to_owned())),
        }
    }
}

impl Handler for Admin {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let result = match self.authenticate(&request.parts) {
                Ok(()) => self.dispatch(&request).await,
                Err(error) => Err(error),
            };
            let (status, value) = match result {
                Ok(value) => (200, value),
                Err(AdminError(status, error)) => (status, json!(ErrorResponse { error })),
            };
            let content_type = HeaderValue::from_static("application/json");
            build_response(status, content_type, value.to_string().into_bytes())
        })
    }
}

impl From<ServiceError> for AdminError {
    fn from(error: ServiceError) -> Self {
        let status = match error {
            ServiceError::ClockNotForTests => 403,
            ServiceError::ClockTooFar { .. } => 400,
            _ => 503,
        };
        Self(status, error.to_string())
    }
}

/// Passes the request's JSON to a handler of the node's host, and converts its error to status 503.
async fn call_host_route(handler: &HostRouteHandler, body: &[u8]) -> Result<Value, AdminError> {
    let outcome = handler(parse_body(body)?).await;
    outcome.map_err(|error| AdminError(503, error))
}

/// Converts a success to an empty JSON object, and an error to status 503.
fn empty_response<E: std::fmt::Display>(result: Result<(), E>) -> Result<Value, AdminError> {
    result.map(|()| json!({})).map_err(|error| AdminError(503, error.to_string()))
}

/// Works like [`empty_response`], but reports a failed precondition with status 409.
fn membership_response(result: Result<(), MembershipError>) -> Result<Value, AdminError> {
    match result {
        Err(error @ MembershipError::Superseded) => Err(AdminError(409, error.to_string())),
        result => empty_response(result),
    }
}

fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    serde_json::from_slice(body).map_err(|error| AdminError(400, format!("invalid request body: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an admin API that accepts a wrong or missing token.
    #[test]
    fn only_the_admin_token_is_accepted() {
        let token = AdminToken::new("  secret\n");
        let authenticates = |authorization: Option<&str>| {
            let mut request = hyper::Request::builder();
            if let Some(authorization) = authorization {
                request = request.header(header::AUTHORIZATION, authorization);
            }
            token.authenticates(&request.body(()).unwrap().into_parts().0)
        };
        assert!(authenticates(Some("Bearer secret")));
        for invalid in ["Bearer ", "Bearer secre", "Bearer secret2", "secret", "Basic secret"] {
            assert!(!authenticates(Some(invalid)), "{invalid}");
        }
        assert!(!authenticates(None));
    }
}
