//! The HTTP client for a node's admin API.
//!
//! Every request opens a new connection and has a timeout. The client does not retry.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode, header};
use keyrum_consensus::readiness::PROBE_TIMEOUT;
use keyrum_consensus::{Checkpoint, DomainKeyProblem, HistoryChunk, MembershipId, NodeStatus};
use keyrum_endpoint::MutualTls;
use keyrum_node::data::{FileId, MembershipGossip, SecretFilesRequest, WrappedFiles};
use keyrum_peers::certs::{CertRequest, CertResponse};
use keyrum_peers::faults::{ActiveNodeFault, FaultCount, NodeFaultRequest};
use keyrum_peers::{OperatorConnector, TlsStatus};
use keyrum_runtime::World;
use keyrum_server::admin::DIRECTORY_HEADER;
use keyrum_server::admin::bodies::{
    AddMemberRequest, AdvanceClockRequest, AppliedResponse, ClockAdvanceResult, ErrorResponse, FaultsResponse,
    MemberRequest, RegionsResponse, ResumeChannelRequest, ResumeChannelResponse,
};
use keyrum_server::admin::domain_key::{ChangedVersion, DomainKeyAction, DomainKeyReport, KeyFilesCheck, WrappedKeys};
use keyrum_server::admin::identities::{IdentityAction, IdentityChange, IdentityList};
use keyrum_server::admin::keys::KeyPage;
use keyrum_server::explain::Explanation;
use keyrum_server::explain::rerun::{RerunReport, RerunRequest};
use keyrum_server::history::{LogPage, LogRequest, LogResponse};
use keyrum_server::http::client;
use keyrum_server::{FeedPage, RecoveryRequest, decode_key_views, decode_recovery_body, recovery_body};
use keyrum_service::{ClockOutlook, ClockOutlookQuery, Propagation, PropagationQuery};
use keyrum_state::KeyRef;
use keyrum_state::recovery::{KeyQuery, KeyView};
use keyrum_types::{LogIndex, NodeId, Region};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::discovery::run_file;

/// The timeout for a request that the node can serve without contacting other nodes.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a request that needs a linearizable read. The node gives up on such a read after 4.5 s.
const READ_TIMEOUT: Duration = Duration::from_secs(6);

/// The timeout for a request that needs the whole Raft group. It exceeds the node's own timeouts.
const GROUP_TIMEOUT: Duration = Duration::from_secs(90);

/// A client for the admin API of one node.
#[derive(Clone)]
pub struct AdminClient {
    world: World,
    addr: String,
    auth: AdminAuth,
}

/// How the client authenticates to the node.
#[derive(Clone)]
enum AdminAuth {
    /// With the bearer token in this file, which is read for each request.
    TokenFile(PathBuf),
    /// With this bearer token.
    Token(String),
    /// With mutual TLS, using the cluster's operator certificate. This works from any host.
    Certificate(MutualTls),
}

/// The error of a request to a node's admin API.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The token file cannot be read.
    #[error("cannot read the admin token {}: {cause}; run the command as \
             the user that runs the cluster", file.display())]
    TokenUnreadable {
        /// The token file.
        file: PathBuf,
        /// The I/O error.
        cause: std::io::Error,
    },
    /// The node did not respond: the connection failed, or the request timed out.
    #[error("the node at {addr} does not respond: {cause}")]
    NoResponse {
        /// The node's admin address.
        addr: String,
        /// The connection error or timeout.
        cause: String,
        /// Whether the node is running, but its TLS certificate has expired.
        is_certificate_expired: bool,
    },
    /// The node rejects this host's operator certificate.
    #[error(
        "the node at {addr} rejects this host, because all of this host's nodes were removed from the cluster; run the \
             command on a current host"
    )]
    Revoked {
        /// The node's admin address.
        addr: String,
    },
    /// The node responded with an error.
    #[error("{message}")]
    Rejected {
        /// The response's HTTP status.
        status: StatusCode,
        /// The node's error message.
        message: String,
    },
    /// The response cannot be parsed by this version of Keyrum.
    #[error(
        "the node at {addr} returned an unexpected response: {cause}; if it runs another version of Keyrum, use that \
         version's command"
    )]
    UnexpectedResponse {
        /// The node's admin address.
        addr: String,
        /// The parse error or the unexpected status.
        cause: String,
    },
}

impl AdminError {
    /// Returns whether the node has rejected the request because of the Region's state, so that nothing was changed.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Rejected { status: StatusCode::CONFLICT, .. })
    }
}

impl AdminClient {
    /// Creates a client for the node at `addr`, which authenticates with the token in `token_file`.
    pub fn new(world: &World, addr: String, token_file: PathBuf) -> Self {
        Self { world: world.clone(), addr, auth: AdminAuth::TokenFile(token_file) }
    }

    /// Creates a client for the node at `addr`, which authenticates with `token`.
    pub fn with_token(world: &World, addr: String, token: String) -> Self {
        Self { world: world.clone(), addr, auth: AdminAuth::Token(token) }
    }

    /// Creates a client for the node at `addr`, which authenticates with the operator certificate.
    pub fn with_mutual_tls(world: &World, addr: String, mutual_tls: MutualTls) -> Self {
        Self { world: world.clone(), addr, auth: AdminAuth::Certificate(mutual_tls) }
    }

    /// Creates a client from a node's addresses, as listed in `run.json`.
    pub fn for_node(world: &World, node: &run_file::NodeAddresses) -> Self {
        let (_, addr) = node.admin.split_once("://").unwrap_or(("", &node.admin));
        let addr = addr.to_owned();
        match node.mutual_tls.clone() {
            Some(mutual_tls) => Self::with_mutual_tls(world, addr, mutual_tls),
            None => Self::new(world, addr, node.data.join("admin.token")),
        }
    }

    /// Returns the node's own view of its status.
    pub async fn status(&self) -> Result<NodeStatus, AdminError> {
        self.get("/status", LOCAL_TIMEOUT).await
    }

    /// Returns the node's status after it has tested its links, its disk and its Raft task.
    pub async fn probe(&self) -> Result<NodeStatus, AdminError> {
        self.get("/status?probe", PROBE_TIMEOUT + LOCAL_TIMEOUT).await
    }

    /// Adds a node to the Raft group as a learner.
    pub async fn add_learner(
        &self,
        id: NodeId,
        addr: String,
        membership_id: Option<MembershipId>,
    ) -> Result<(), AdminError> {
        self.execute("/members/add", AddMemberRequest { id, addr, membership_id }, GROUP_TIMEOUT).await
    }

    /// Promotes a learner to a voter. Returns once the learner has caught up.
    pub async fn promote(&self, id: NodeId, membership_id: Option<MembershipId>) -> Result<(), AdminError> {
        self.execute("/members/promote", MemberRequest { id, membership_id }, GROUP_TIMEOUT).await
    }

    /// Removes a node from the Raft group.
    pub async fn remove(&self, id: NodeId, membership_id: Option<MembershipId>) -> Result<(), AdminError> {
        self.execute("/members/remove", MemberRequest { id, membership_id }, GROUP_TIMEOUT).await
    }

    /// Makes the node reload the list of other Regions, and returns their names.
    pub async fn refresh_regions(&self) -> Result<Vec<String>, AdminError> {
        let pending = self.request_json(Method::POST, "/regions", None, LOCAL_TIMEOUT);
        pending.await.map(|response: RegionsResponse| response.regions)
    }

    /// Runs one step of resuming the channel between the node's Region and the Region `other`, which makes the two
    /// Regions accept each other's messages again after either has lost part of its log.
    ///
    /// Without `resend`, the step renumbers the messages for that Region and returns 0. With `resend`, it resends the
    /// definitions of the multi-Region keys that both Regions have, and returns the number of those keys.
    pub async fn resume_channel(&self, other: &Region, resend: bool) -> Result<usize, AdminError> {
        let request = ResumeChannelRequest { with: other.clone(), resend };
        let ResumeChannelResponse { keys } = self.post("/regions/reunite", request, GROUP_TIMEOUT).await?;
        Ok(keys)
    }

    /// Sends a request of a backup or a recovery procedure. The request determines the response's type.
    pub async fn recovery<T: DeserializeOwned>(&self, request: &RecoveryRequest) -> Result<T, AdminError> {
        let timeout =
            if matches!(request, RecoveryRequest::PauseDeliveries(_)) { LOCAL_TIMEOUT } else { GROUP_TIMEOUT };
        let body: Value = self.post("/recovery", recovery_body(request), timeout).await?;
        self.decode_binary(&body)
    }

    /// Returns the Region's views of the keys that `query` selects.
    pub async fn key_views(&self, query: &KeyQuery) -> Result<BTreeMap<KeyRef, KeyView>, AdminError> {
        let request = recovery_body(&RecoveryRequest::Keys(query.clone()));
        let body: Value = self.post("/recovery", request, GROUP_TIMEOUT).await?;
        decode_key_views(&body).map_err(|cause| AdminError::UnexpectedResponse { addr: self.addr.clone(), cause })
    }

    /// Returns secret files of the node's host.
    pub async fn secret_files(&self, request: &SecretFilesRequest) -> Result<WrappedFiles, AdminError> {
        self.post("/secret-files", request, READ_TIMEOUT).await
    }

    /// Sends this host's list of nodes to the node's host, and returns that host's list after the merge.
    pub async fn exchange_gossip(&self, gossip: &MembershipGossip) -> Result<MembershipGossip, AdminError> {
        self.post("/nodes", gossip, LOCAL_TIMEOUT).await
    }

    /// Makes the node reload its certificate files, and returns the certificates that are in use.
    pub async fn reload_certificates(&self) -> Result<Option<TlsStatus>, AdminError> {
        self.request_json(Method::POST, "/certificates", None, LOCAL_TIMEOUT).await
    }

    /// Makes the node's host execute one step of a certificate rotation.
    pub async fn send_cert_request(&self, request: &CertRequest) -> Result<CertResponse, AdminError> {
        self.post("/certificates", request, GROUP_TIMEOUT).await
    }

    /// Makes the node commit the times at which each key was last used, which it has so far kept only in memory.
    pub async fn commit_last_uses(&self) -> Result<(), AdminError> {
        self.request_json::<IgnoredAny>(Method::POST, "/uses", None, READ_TIMEOUT).await.map(drop)
    }

    /// Returns whether any process accepts TCP connections at the admin address.
    pub async fn is_listening(&self) -> bool {
        self.world.network.prepare_to_connect(&self.addr).await;
        let connecting = self.world.network.connect(&self.addr);
        matches!(tokio::time::timeout(LOCAL_TIMEOUT, connecting).await, Ok(Ok(_)))
    }

    /// Returns whether the node's process exists, even if it is paused. A listener that rejects the node's token or
    /// hangs up is another program, which took the port after the node exited.
    pub async fn is_running(&self) -> bool {
        if !self.is_listening().await {
            return false;
        }
        match tokio::time::timeout(LOCAL_TIMEOUT, self.send(Method::GET, "/status", None)).await {
            Ok(Ok((status, _))) => !status.is_client_error(),
            // A node also hangs up on an expired certificate.
            Ok(Err(AdminError::NoResponse { .. })) => {
                matches!(self.auth, AdminAuth::Certificate(_))
            }
            Ok(Err(_)) | Err(_) => true,
        }
    }

    /// Returns all identities: the declared accounts, users and roles.
    pub async fn identities(&self) -> Result<IdentityList, AdminError> {
        self.get("/identities", GROUP_TIMEOUT).await
    }

    /// Returns how many identities a running apply request has processed so far.
    pub async fn applied_identities(&self) -> Result<usize, AdminError> {
        let AppliedResponse { applied } = self.get("/identities/applied", LOCAL_TIMEOUT).await?;
        Ok(applied)
    }

    /// Changes identities.
    pub async fn change_identities(&self, action: &IdentityAction) -> Result<IdentityChange, AdminError> {
        self.post("/identities", action, GROUP_TIMEOUT).await
    }

    /// Returns the versions of the domain key.
    pub async fn domain_key(&self) -> Result<DomainKeyReport, AdminError> {
        self.get("/domain-key", GROUP_TIMEOUT).await
    }

    /// Rotates the domain key, or abandons or destroys a version. Returns the number of the affected version.
    pub async fn change_domain_key(&self, action: &DomainKeyAction) -> Result<u32, AdminError> {
        let ChangedVersion { version } = self.post("/domain-key", action, GROUP_TIMEOUT).await?;
        Ok(version)
    }

    /// Returns the Region's secrets from the node's memory, wrapped for the public key `to`.
    pub async fn export_keys(&self, to: String) -> Result<WrappedKeys, AdminError> {
        self.post("/domain-key", DomainKeyAction::HandOut { to }, GROUP_TIMEOUT).await
    }

    /// Makes the node rewrite any key file that lacks its Region's keys. If the keys would still be lost when the node
    /// stops, returns the reason.
    pub async fn ensure_key_files(&self) -> Result<Option<DomainKeyProblem>, AdminError> {
        let KeyFilesCheck { problem } = self.post("/domain-key", DomainKeyAction::Keep, LOCAL_TIMEOUT).await?;
        Ok(problem)
    }

    /// Returns the node's active faults.
    pub async fn faults(&self) -> Result<Vec<ActiveNodeFault>, AdminError> {
        let FaultsResponse { faults } = self.get("/faults", LOCAL_TIMEOUT).await?;
        Ok(faults)
    }

    /// Returns the counts of the node's active faults, and of those that have ended since the last call.
    pub(crate) async fn take_fault_counts(&self) -> Result<Vec<FaultCount>, AdminError> {
        self.request_json(Method::POST, "/faults/counts", None, LOCAL_TIMEOUT).await
    }

    /// Injects a fault into the node.
    pub async fn inject_fault(&self, request: &NodeFaultRequest) -> Result<(), AdminError> {
        self.execute("/faults", request, LOCAL_TIMEOUT).await
    }

    /// Makes the node inject the faults that it lacks from the rules in its data directory.
    pub async fn apply_fault_rules(&self) -> Result<(), AdminError> {
        self.request_json::<IgnoredAny>(Method::POST, "/faults/rules", None, READ_TIMEOUT).await.map(drop)
    }

    /// Clears the fault with this number, or all faults for `None`. Returns the cleared faults.
    pub async fn clear_faults(&self, number: Option<u64>) -> Result<Vec<ActiveNodeFault>, AdminError> {
        let query = number.map_or_else(String::new, |number| format!("?number={number}"));
        let path = format!("/faults{query}");
        let pending = self.request_json(Method::DELETE, &path, None, LOCAL_TIMEOUT);
        pending.await.map(|response: FaultsResponse| response.faults)
    }

    /// Returns the delivery progress of the Region's messages to other Regions.
    pub async fn propagation(&self, query: &PropagationQuery) -> Result<Propagation, AdminError> {
        self.post("/propagation", query, READ_TIMEOUT).await
    }

    /// Returns the Region's next due dates and message counters.
    pub async fn clock_outlook(&self, query: &ClockOutlookQuery) -> Result<ClockOutlook, AdminError> {
        self.post("/clock/outlook", query, READ_TIMEOUT).await
    }

    /// Advances the Region's clock in one jump.
    pub async fn advance_clock(&self, request: AdvanceClockRequest) -> Result<ClockAdvanceResult, AdminError> {
        self.post("/clock/advance", request, GROUP_TIMEOUT).await
    }

    /// Returns a page of the node's event history, starting at the log index `from`.
    pub async fn log(&self, from: LogIndex) -> Result<LogPage, AdminError> {
        self.get(&format!("/log?from={from}"), GROUP_TIMEOUT).await
    }

    /// Runs one step of a search of the node's history.
    pub async fn search_log(&self, request: &LogRequest) -> Result<LogResponse, AdminError> {
        self.post("/log", request, GROUP_TIMEOUT).await
    }

    /// Returns stored rows of the node's history, starting at the log index `from`.
    pub async fn log_rows(&self, from: LogIndex) -> Result<HistoryChunk, AdminError> {
        let body: Value = self.post("/log/rows", from, GROUP_TIMEOUT).await?;
        self.decode_binary(&body)
    }

    /// Returns the fingerprints of the node's current state, which a replay of its history must reproduce.
    pub async fn log_checkpoint(&self) -> Result<Checkpoint, AdminError> {
        let body: Value = self.get("/log/checkpoint", GROUP_TIMEOUT).await?;
        self.decode_binary(&body)
    }

    /// Decodes the binary value that a response carries inside its JSON body.
    fn decode_binary<T: DeserializeOwned>(&self, body: &Value) -> Result<T, AdminError> {
        decode_recovery_body(body).map_err(|cause| AdminError::UnexpectedResponse { addr: self.addr.clone(), cause })
    }

    /// Returns a key's state after the log entry `at`.
    pub async fn key_at_index(&self, key_id: &str, at: LogIndex) -> Result<Value, AdminError> {
        let path = format!("/past?key_id={key_id}&at={at}");
        self.get(&path, GROUP_TIMEOUT).await
    }

    /// Returns the node's most recent KMS calls that match `query`.
    pub async fn calls(&self, query: &BTreeMap<String, String>) -> Result<FeedPage, AdminError> {
        self.post("/calls", query, LOCAL_TIMEOUT).await
    }

    /// Returns whether a principal is allowed to call an operation, and why. `question` is a
    /// [`Question`](keyrum_server::explain::Question), or JSON from a browser for the node to validate.
    pub async fn explain(&self, question: impl Serialize) -> Result<Explanation, AdminError> {
        self.post("/explain", question, GROUP_TIMEOUT).await
    }

    /// Dry-runs a failed request with variations, and returns where it succeeds.
    pub async fn rerun(&self, request: &RerunRequest) -> Result<RerunReport, AdminError> {
        self.post("/rerun", request, READ_TIMEOUT).await
    }

    /// Returns the page of the Region's keys that the console's `query` selects.
    pub async fn keys(&self, query: &BTreeMap<String, String>) -> Result<KeyPage, AdminError> {
        self.post("/keys", query, GROUP_TIMEOUT).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str, timeout: Duration) -> Result<T, AdminError> {
        self.request_json(Method::GET, path, None, timeout).await
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: impl Serialize,
        timeout: Duration,
    ) -> Result<T, AdminError> {
        let body = Some(json!(body));
        self.request_json(Method::POST, path, body, timeout).await
    }

    /// Posts a request whose response has no content of interest.
    async fn execute(&self, path: &str, body: impl Serialize, timeout: Duration) -> Result<(), AdminError> {
        let _: IgnoredAny = self.post(path, body, timeout).await?;
        Ok(())
    }

    /// Sends a request with a timeout, and parses the JSON response. Any status other than 200 is an error.
    async fn request_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        timeout: Duration,
    ) -> Result<T, AdminError> {
        self.world.network.prepare_to_connect(&self.addr).await;
        let response = tokio::time::timeout(timeout, self.send(method, path, body)).await;
        let timed_out = || self.no_response(format!("timed out after {} s", timeout.as_secs()));
        let (status, body) = response.map_err(|_| timed_out())??;
        let unexpected = |cause: String| AdminError::UnexpectedResponse { addr: self.addr.clone(), cause };
        if status != StatusCode::OK {
            let ErrorResponse { error } =
                serde_json::from_slice(&body).map_err(|_| unexpected(format!("status {status}")))?;
            return Err(AdminError::Rejected { status, message: error });
        }
        serde_json::from_slice(&body).map_err(|error| unexpected(error.to_string()))
    }

    /// Connects, authenticates and sends one request. Returns the response's status and body.
    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Result<(StatusCode, Bytes), AdminError> {
        let (token, directory) = match &self.auth {
            AdminAuth::Certificate(_) => (None, None),
            AdminAuth::Token(token) => (Some(token.clone()), None),
            AdminAuth::TokenFile(file) => self.world.blocking.in_place(|| {
                let token = std::fs::read_to_string(file)
                    .map_err(|cause| AdminError::TokenUnreadable { file: file.clone(), cause })?;
                // The file is REGION/node-ID/admin.token in the data directory.
                Ok((Some(token), file.ancestors().nth(3).and_then(FileId::of)))
            })?,
        };

        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            // With any other host name, the node would reject the request as a possible DNS rebinding attack.
            .header(header::HOST, "localhost");
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.trim()));
        }
        if let Some(directory) = directory {
            request = request.header(DIRECTORY_HEADER, directory.to_string());
        }
        let request = request.body(body).map_err(|error| self.no_response(error.to_string()))?;

        let network = &*self.world.network;
        let stream = match &self.auth {
            AdminAuth::TokenFile(_) | AdminAuth::Token(_) => network.connect(&self.addr).await,
            AdminAuth::Certificate(MutualTls { operator, node }) => operator.connect(network, &self.addr, node).await,
        };
        let stream = stream.map_err(|error| self.connection_error(&error))?;

        let response_bytes_max = usize::MAX;
        let response = client::exchange(stream, request, response_bytes_max).await.map_err(|error| {
            if OperatorConnector::is_revoked_in(&*error) {
                AdminError::Revoked { addr: self.addr.clone() }
            } else {
                self.no_response(error.to_string())
            }
        })?;
        Ok((response.status(), response.into_body()))
    }

    fn no_response(&self, cause: String) -> AdminError {
        AdminError::NoResponse { addr: self.addr.clone(), cause, is_certificate_expired: false }
    }

    fn connection_error(&self, error: &std::io::Error) -> AdminError {
        if !OperatorConnector::is_expired_in(error) {
            return self.no_response(error.to_string());
        }
        let cause = "its certificate has expired; run `keyrum cluster certs rotate` on the host that has the private \
                     key of the certificate authority (CA)";
        AdminError::NoResponse { addr: self.addr.clone(), cause: cause.to_owned(), is_certificate_expired: true }
    }
}
