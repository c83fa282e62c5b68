//! A client of the nodes' admin listeners.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode, header};
use keyrum_consensus::{Checkpoint, HistoryPart, KeysTrouble, NodeStatus, Role};
use keyrum_node::data::{MembershipGossip, SecretFilesRequest, WrappedFiles};
use keyrum_peers::certs::{Errand, Outcome};
use keyrum_peers::faults::{InForce, Order};
use keyrum_peers::{Operator, TlsStatus};
use keyrum_runtime::World;
use keyrum_server::history::{LogRequest, LogResponse};
use keyrum_server::{Protected, RecoveryRequest, recovery_body, recovery_record};
use keyrum_service::{Propagation, PropagationQuery};
use keyrum_types::{LogIndex, NodeId, Region};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{http, run_file};

/// How long an answer may take that depends on nobody else.
const QUICK: Duration = Duration::from_secs(2);

/// How long a response may take that needs a linearizable read, which gives up after 4.5 s.
const READ: Duration = Duration::from_secs(6);

/// How long an answer may take that needs the whole group; longer than its own limits.
const SLOW: Duration = Duration::from_secs(90);

/// One node's admin listener.
pub struct Admin {
    world: World,
    addr: String,
    door: Door,
}

/// How it is entered.
enum Door {
    /// With the token in this file.
    Token(PathBuf),
    /// With this token.
    KnownToken(String),
    /// By certificates of the cluster, from any machine.
    Certificate(Protected),
}

/// Why a node's admin listener did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The token cannot be read.
    #[error("cannot read the admin token {}: {cause}; run the command as \
             the user that runs the cluster", file.display())]
    Token {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// There is no answer.
    #[error("the node at {addr} does not respond: {cause}")]
    NoAnswer {
        /// Its admin address.
        addr: String,
        /// What went wrong.
        cause: String,
    },
    /// The node rejects this host's operator certificate.
    #[error(
        "the node at {addr} rejects this host, because all of this host's nodes were removed from the cluster; run the \
             command on a current host"
    )]
    Revoked {
        /// Its admin address.
        addr: String,
    },
    /// The answer is a no.
    #[error("{message}")]
    Refused {
        /// In the node's words.
        message: String,
    },
    /// The answer is not what this version understands.
    #[error("the node at {addr} returned an unexpected response: {cause}")]
    Unknown {
        /// Its admin address.
        addr: String,
        /// What is wrong.
        cause: String,
    },
}

impl Admin {
    /// The listener at `addr`, whose token is in `token_file`.
    pub fn new(world: &World, addr: String, token_file: PathBuf) -> Self {
        Self {
            world: world.clone(),
            addr,
            door: Door::Token(token_file),
        }
    }

    /// The listener at `addr`, whose token is known.
    pub fn with_token(world: &World, addr: String, token: String) -> Self {
        Self {
            world: world.clone(),
            addr,
            door: Door::KnownToken(token),
        }
    }

    /// The listener at `addr`, which wants certificates.
    pub fn protected(world: &World, addr: String, protected: Protected) -> Self {
        Self {
            world: world.clone(),
            addr,
            door: Door::Certificate(protected),
        }
    }

    /// The listener of a node that `run.json` names.
    pub fn of(world: &World, node: &run_file::Node) -> Self {
        let (_, addr) = node.admin.split_once("://").unwrap_or(("", &node.admin));
        let addr = addr.to_owned();
        match node.protected.clone() {
            Some(protected) => Self::protected(world, addr, protected),
            None => Self::new(world, addr, node.data.join("admin.token")),
        }
    }

    /// The node as it sees itself.
    pub async fn status(&self) -> Result<NodeStatus, AdminError> {
        self.ask(Method::GET, "/status", None, QUICK).await
    }

    /// Whether it answers and leads.
    pub async fn is_leader(&self) -> bool {
        matches!(self.status().await, Ok(status) if status.role == Role::Leader)
    }

    /// Adds a node without a vote.
    pub async fn add_learner(&self, id: NodeId, addr: String) -> Result<(), AdminError> {
        let body = json!({ "id": id, "addr": addr });
        self.ask::<Value>(Method::POST, "/members/add", Some(body), SLOW)
            .await
            .map(drop)
    }

    /// Gives it a vote; comes back once it has caught up.
    pub async fn promote(&self, id: NodeId) -> Result<(), AdminError> {
        let body = json!({ "id": id });
        self.ask::<Value>(Method::POST, "/members/promote", Some(body), SLOW)
            .await
            .map(drop)
    }

    /// Takes a node out of the group.
    pub async fn remove(&self, id: NodeId) -> Result<(), AdminError> {
        let body = json!({ "id": id });
        self.ask::<Value>(Method::POST, "/members/remove", Some(body), SLOW)
            .await
            .map(drop)
    }

    /// Has the node look which other Regions there are, and gives their names.
    pub async fn look_for_regions(&self) -> Result<Vec<String>, AdminError> {
        #[derive(Deserialize)]
        struct Known {
            regions: Vec<String>,
        }
        let asked = self.ask(Method::POST, "/regions", None, QUICK);
        asked.await.map(|known: Known| known.regions)
    }

    /// Has the node's Region go on with another one, or tell it again of the keys that both have: how many.
    pub async fn reunite(&self, with: &Region, tells: bool) -> Result<usize, AdminError> {
        #[derive(Deserialize)]
        struct Told {
            keys: usize,
        }
        let body = json!({ "with": with, "tells": tells });
        let asked = self.ask(Method::POST, "/regions/reunite", Some(body), SLOW);
        asked.await.map(|told: Told| told.keys)
    }

    /// Sends a request of a backup or a recovery procedure. The request determines the response's type.
    pub async fn recovery<T: for<'de> Deserialize<'de>>(
        &self,
        request: &RecoveryRequest,
    ) -> Result<T, AdminError> {
        let limit = if matches!(request, RecoveryRequest::PauseDeliveries(_)) {
            QUICK
        } else {
            SLOW
        };
        let body: Value = self
            .ask(
                Method::POST,
                "/recovery",
                Some(recovery_body(request)),
                limit,
            )
            .await?;
        self.record_in(&body)
    }

    /// Returns secret files of the node's host.
    pub async fn secret_files(
        &self,
        request: &SecretFilesRequest,
    ) -> Result<WrappedFiles, AdminError> {
        self.ask(Method::POST, "/secret-files", Some(json!(request)), READ)
            .await
    }

    /// Tells the node's machine which nodes this one knows, and gives those that it knows then.
    pub async fn compare_nodes(
        &self,
        told: &MembershipGossip,
    ) -> Result<MembershipGossip, AdminError> {
        self.ask(Method::POST, "/nodes", Some(json!(told)), QUICK)
            .await
    }

    /// Has the node look at its certificate's files now, and tells which ones are in use.
    pub async fn look_at_certificates(&self) -> Result<Option<TlsStatus>, AdminError> {
        self.ask(Method::POST, "/certificates", None, QUICK).await
    }

    /// Has the node's machine take part in the replacement of certificates.
    pub async fn run_errand(&self, errand: &Errand) -> Result<Outcome, AdminError> {
        self.ask(Method::POST, "/certificates", Some(json!(errand)), SLOW)
            .await
    }

    /// Has the last uses of keys that the node noted recorded in the log.
    pub async fn record_uses(&self) -> Result<(), AdminError> {
        self.ask::<Value>(Method::POST, "/uses", None, QUICK)
            .await
            .map(drop)
    }

    /// Whether anybody listens there at all.
    pub async fn listens(&self) -> bool {
        let connecting = self.world.network.connect(&self.addr);
        matches!(tokio::time::timeout(QUICK, connecting).await, Ok(Ok(_)))
    }

    /// All identities.
    pub async fn identities(&self) -> Result<Value, AdminError> {
        self.ask(Method::GET, "/identities", None, SLOW).await
    }

    /// How many of the identities that are being applied have been looked at.
    pub async fn applied_identities(&self) -> Result<usize, AdminError> {
        #[derive(Deserialize)]
        struct Applied {
            applied: usize,
        }
        let asked = self.ask(Method::GET, "/identities/applied", None, QUICK);
        asked.await.map(|told: Applied| told.applied)
    }

    /// Changes identities.
    pub async fn change_identities(&self, change: Value) -> Result<Value, AdminError> {
        self.ask(Method::POST, "/identities", Some(change), SLOW)
            .await
    }

    /// The domain key's versions, or what comes of changing them.
    pub async fn domain_key(&self, change: Option<Value>) -> Result<Value, AdminError> {
        let method = match change {
            Some(_) => Method::POST,
            None => Method::GET,
        };
        self.ask(method, "/domain-key", change, SLOW).await
    }

    /// Has the node write its Region's keys to files that lack them, and gives what they would be lost by if it
    /// ended now.
    pub async fn keep_keys(&self) -> Result<Option<KeysTrouble>, AdminError> {
        #[derive(Deserialize)]
        struct Kept {
            trouble: Option<KeysTrouble>,
        }
        let body = json!({ "do": "keep" });
        let asked = self.ask(Method::POST, "/domain-key", Some(body), QUICK);
        asked.await.map(|kept: Kept| kept.trouble)
    }

    /// The node's faults that are in force.
    pub async fn faults(&self) -> Result<Vec<InForce>, AdminError> {
        let asked = self.ask(Method::GET, "/faults", None, QUICK);
        asked.await.map(|told: Faults| told.faults)
    }

    /// Puts a fault in force.
    pub async fn put_fault(&self, order: &Order) -> Result<(), AdminError> {
        let body = json!(order);
        let asked = self.ask::<Value>(Method::POST, "/faults", Some(body), QUICK);
        asked.await.map(drop)
    }

    /// Lifts a fault, or all, and tells what was lifted.
    pub async fn lift_faults(&self, number: Option<u64>) -> Result<Vec<InForce>, AdminError> {
        let query = number.map_or_else(String::new, |number| format!("?number={number}"));
        let path = format!("/faults{query}");
        let asked = self.ask(Method::DELETE, &path, None, QUICK);
        asked.await.map(|told: Faults| told.faults)
    }

    /// Returns how far the Region's messages to other Regions have come.
    pub async fn propagation(&self, query: &PropagationQuery) -> Result<Propagation, AdminError> {
        self.ask(Method::POST, "/propagation", Some(json!(query)), READ)
            .await
    }

    /// Moves the Region's clock ahead.
    pub async fn advance_clock(&self, by_ms: u64) -> Result<ClockMoved, AdminError> {
        let body = json!({ "by_ms": by_ms });
        self.ask(Method::POST, "/clock/advance", Some(body), SLOW)
            .await
    }

    /// A part of the node's history, from a log index on.
    pub async fn log(&self, from: LogIndex) -> Result<LogPage, AdminError> {
        self.ask(Method::GET, &format!("/log?from={from}"), None, SLOW)
            .await
    }

    /// Runs one step of a search of the node's history.
    pub async fn search_log(&self, request: &LogRequest) -> Result<LogResponse, AdminError> {
        self.ask(Method::POST, "/log", Some(json!(request)), SLOW)
            .await
    }

    /// Returns stored rows of the node's history, from a log index on.
    pub async fn log_rows(&self, from: LogIndex) -> Result<HistoryPart, AdminError> {
        self.record_in(
            &self
                .ask(Method::POST, "/log/rows", Some(json!(from)), SLOW)
                .await?,
        )
    }

    /// Returns what a replay of the node's history must arrive at.
    pub async fn log_checkpoint(&self) -> Result<Checkpoint, AdminError> {
        self.record_in(&self.ask(Method::GET, "/log/checkpoint", None, SLOW).await?)
    }

    fn record_in<T: for<'de> Deserialize<'de>>(&self, body: &Value) -> Result<T, AdminError> {
        recovery_record(body).map_err(|cause| AdminError::Unknown {
            addr: self.addr.clone(),
            cause,
        })
    }

    /// A key as it was after an entry of the log. The history is read from `from` on.
    pub async fn past(
        &self,
        key_id: &str,
        at: LogIndex,
        from: LogIndex,
    ) -> Result<Value, AdminError> {
        let path = format!("/past?key_id={key_id}&at={at}&from={from}");
        self.ask(Method::GET, &path, None, SLOW).await
    }

    /// The latest calls that fit.
    pub async fn calls(&self, asked: &BTreeMap<String, String>) -> Result<Value, AdminError> {
        self.ask(Method::POST, "/calls", Some(json!(asked)), QUICK)
            .await
    }

    /// Whether somebody may do something, and why.
    pub async fn explain(&self, question: &Value) -> Result<Value, AdminError> {
        let body = question.clone();
        self.ask(Method::POST, "/explain", Some(body), SLOW).await
    }

    /// A page of the Region's keys, by what the console asks for.
    pub async fn keys(&self, asked: &BTreeMap<String, String>) -> Result<Value, AdminError> {
        self.ask(Method::POST, "/keys", Some(json!(asked)), SLOW)
            .await
    }

    async fn ask<T: for<'de> Deserialize<'de>>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        limit: Duration,
    ) -> Result<T, AdminError> {
        let answer = tokio::time::timeout(limit, self.exchange(method, path, body)).await;
        let late = || self.no_answer(format!("timed out after {} s", limit.as_secs()));
        let (status, body) = answer.map_err(|_| late())??;
        let unknown = |cause: String| AdminError::Unknown {
            addr: self.addr.clone(),
            cause,
        };
        if status != StatusCode::OK {
            #[derive(Deserialize)]
            struct Refusal {
                error: String,
            }
            let refusal: Refusal =
                serde_json::from_slice(&body).map_err(|_| unknown(format!("status {status}")))?;
            return Err(AdminError::Refused {
                message: refusal.error,
            });
        }
        serde_json::from_slice(&body).map_err(|error| unknown(error.to_string()))
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(StatusCode, Bytes), AdminError> {
        let token = match &self.door {
            Door::Certificate(_) => None,
            Door::KnownToken(token) => Some(token.clone()),
            Door::Token(file) => {
                let read = std::fs::read_to_string(file);
                Some(read.map_err(|cause| AdminError::Token {
                    file: file.clone(),
                    cause,
                })?)
            }
        };
        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            // By its own name a node would take this for a web page that has made a name lead there.
            .header(header::HOST, "localhost");
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.trim()));
        }
        let request = request
            .body(body)
            .map_err(|error| self.no_answer(error.to_string()))?;
        let network = &*self.world.network;
        let stream = match &self.door {
            Door::Token(_) | Door::KnownToken(_) => network.connect(&self.addr).await,
            Door::Certificate(Protected { by, node }) => {
                by.connect(network, &self.addr, node).await
            }
        };
        let stream = stream.map_err(|error| self.no_answer(error.to_string()))?;
        let response = http::exchange(stream, request, usize::MAX).await;
        let response = response.map_err(|error| match Operator::is_revoked_in(&*error) {
            true => AdminError::Revoked {
                addr: self.addr.clone(),
            },
            false => self.no_answer(error.to_string()),
        })?;
        Ok((response.status(), response.into_body()))
    }

    fn no_answer(&self, cause: String) -> AdminError {
        AdminError::NoAnswer {
            addr: self.addr.clone(),
            cause,
        }
    }
}

/// Faults as a node tells of them.
#[derive(Debug, Deserialize)]
struct Faults {
    faults: Vec<InForce>,
}

/// What moving a Region's clock did.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClockMoved {
    /// The Region's clock, in milliseconds since 1970.
    pub region_clock_ms: u64,
    /// How many keys' waits were over.
    pub keys_deleted: u64,
    /// How many keys were rotated because they were due.
    pub keys_rotated: u64,
    /// How many keys' rotations wait for other Regions. Absent if the node's program is an older one.
    #[serde(default)]
    pub rotations_waiting: u64,
}

/// A part of a node's history.
#[derive(Debug, Deserialize)]
pub struct LogPage {
    /// The first log index the node still has events of.
    pub begins: LogIndex,
    /// Oldest first; each `{"index", "at_ms", "caller", "command", "events"}`.
    pub entries: Vec<Value>,
    /// Where the history goes on, if it does.
    pub next: Option<LogIndex>,
}
