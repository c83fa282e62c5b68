//! The admin API of one node: on loopback for who holds the token, elsewhere for who has an operator's certificate.
//!
//! | request | does |
//! |---|---|
//! | `GET /status` | how the node sees itself |
//! | `GET /log?from=INDEX&key_id=ID` | what happened, oldest first, a part at a time |
//! | `POST /log` | one step of a search of the history; the body is a [`log::LogRequest`] |
//! | `POST /log/rows` `INDEX` | the history's stored rows from that index on, whose secrets are sealed |
//! | `GET /log/checkpoint` | the digests that a replay of the history must arrive at |
//! | `GET /past?key_id=ID&at=INDEX` | a key as it was after an entry of the log |
//! | `POST /calls` `{"after": NUMBER, "result": "denied", ...}` | the latest calls, which are kept while somebody asks |
//! | `POST /keys` `{"search": WORDS, ...}` | shows the keys of all accounts, the newest first, a page at a time; see [`keys`] |
//! | `POST /clock/advance` `{"by_ms": N}` | moves the Region's clock; test clusters only |
//! | `POST /regions` | looks which other Regions the cluster has now, and names them |
//! | `POST /regions/reunite` `{"with": REGION, "tells": BOOL}` | goes on with a Region after one has lost a part of its log, or tells it again what this one knows |
//! | `POST /recovery` | serves backups, reconciliations and the removal of Regions; see [`recovery`] |
//! | `POST /secret-files` | returns this machine's key files or its certificate authority for a backup, wrapped for the caller |
//! | `POST /nodes` | takes what another machine knows of the cluster's nodes, and tells what this one does |
//! | `POST /certificates` | looks at the node's certificate files now, and tells which ones are in use |
//! | `POST /certificates` `{"do": WHAT, ...}` | has this machine take part in their replacement, a `keyrum_peers::certs::Errand` |
//! | `POST /members/add` `{"id": N, "addr": "HOST:PORT"}` | adds a node without a vote |
//! | `POST /members/promote` `{"id": N}` | gives it a vote once it has caught up |
//! | `POST /members/remove` `{"id": N}` | takes a node out of the group |
//! | `GET /identities` | the declared accounts, their users and roles, and where they are changed |
//! | `POST /identities` `{"do": WHAT, ...}` | changes them; see [`identities`] |
//! | `GET /identities/applied` | how many of those that are being applied have been looked at |
//! | `POST /explain` `{"principal": NAME, "operation": NAME, ...}` | whether somebody may do something, and why; see [`explain`](crate::explain) |
//! | `GET /domain-key` | the versions of the domain key, and what each waits for |
//! | `POST /domain-key` `{"do": WHAT, ...}` | rotates it; see [`domain_key`] |
//! | `GET /faults` | the faults in force and what they have done; test clusters only |
//! | `POST /faults` | puts one in force, an `Order` of `keyrum_peers::faults` |
//! | `DELETE /faults?number=N` | lifts one, or all |
//! | `POST /propagation` | reports the messages that wait for other Regions, and releases held ones; the body is a `PropagationQuery` |
//! | `POST /uses` | has the last uses of keys that the node noted recorded in the log now |
//! | `POST /snapshot` | takes a snapshot now |
//!
//! Answers are JSON; a failure is `{"error": TEXT}`.

mod domain_key;
mod faults;
mod identities;
mod keys;
pub mod log;
mod past;
mod recovery;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response};
use keyrum_consensus::NodeStatus;
use keyrum_peers::faults::Faults;
use keyrum_runtime::BoxFuture;
use keyrum_service::{Service, ServiceError};
use keyrum_types::{NodeId, Region};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

pub(crate) use identities::parse_name;
pub use identities::{IdentitiesForm, WrongIdentities};
pub use keys::{KeysAsked, page as keys_page};
pub use recovery::{Chunk, RecoveryRequest, recovery_body, recovery_record};

use crate::audit::Auditor;
use crate::explain;
use crate::feed::Feed;
use crate::http::{Handler, Incoming, plain_answer};
use crate::secret::Secret;

/// How long a snapshot may take.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(60);

/// Answers the admin API of one node.
pub struct Admin {
    service: Service,
    /// `None` where the listener lets in operators alone.
    token: Option<Token>,
    faults: Option<Arc<Faults>>,
    audit: Option<Arc<dyn Auditor>>,
    machine: Option<Machine>,
    calls: Option<Feed>,
    process: Option<u32>,
}

/// Answers an operator for the node's machine.
pub type Answer = Box<dyn Fn(Value) -> BoxFuture<'static, Result<Value, String>> + Send + Sync>;

/// What operators ask of a machine, where a cluster has several.
pub struct Machine {
    /// Takes what another machine knows of the cluster's nodes, and gives what this one knows then.
    pub compare_nodes: Answer,
    /// Makes keys, and takes certificates for them.
    pub certificates: Answer,
    /// Returns secret files for a backup, wrapped for the caller.
    pub secret_files: Answer,
}

/// What a request must show.
struct Token(Secret);

impl Token {
    fn new(token: &str) -> Self {
        Self(Secret::new(token))
    }

    fn opens(&self, parts: &Parts) -> bool {
        let given = parts.headers.get(header::AUTHORIZATION);
        let given = given.and_then(|given| given.as_bytes().strip_prefix(b"Bearer "));
        given.is_some_and(|given| self.0.is(given))
    }
}

/// Why something was not done: a status and a text.
struct Refused(u16, String);

#[derive(Deserialize)]
struct Advance {
    by_ms: u64,
}

#[derive(Deserialize)]
struct Reunion {
    with: Region,
    tells: bool,
}

#[derive(Deserialize)]
struct Member {
    id: NodeId,
}

#[derive(Deserialize)]
struct NewMember {
    id: NodeId,
    addr: String,
}

impl Admin {
    /// The admin API of the node that `service` belongs to. White space around the token, such as
    /// a file's last line end, does not count.
    pub fn new(service: Service, token: impl AsRef<str>) -> Self {
        Self {
            service,
            token: Some(Token::new(token.as_ref())),
            faults: None,
            audit: None,
            machine: None,
            calls: None,
            process: None,
        }
    }

    /// What is asked of the node's machine; without it, the cluster has one machine.
    pub fn of_machine(mut self, machine: Machine) -> Self {
        self.machine = Some(machine);
        self
    }

    /// Sets the process ID that `GET /status` reports.
    pub fn with_process(mut self, process: Option<u32>) -> Self {
        self.process = process;
        self
    }

    /// What `GET /calls` shows; without it, that path does not exist.
    pub fn with_calls(mut self, calls: Feed) -> Self {
        self.calls = Some(calls);
        self
    }

    /// For a listener that lets in nobody but operators, by their certificates: they need no token.
    pub fn without_token(mut self) -> Self {
        self.token = None;
        self
    }

    /// What `/faults` steers; without it, that path refuses everything.
    pub fn with_faults(mut self, faults: Option<Arc<Faults>>) -> Self {
        self.faults = faults;
        self
    }

    /// The node's audit trail, if it keeps one: its trouble is told with the status.
    pub fn with_audit(mut self, audit: Option<Arc<dyn Auditor>>) -> Self {
        self.audit = audit;
        self
    }

    fn machine(&self) -> Result<&Machine, Refused> {
        let machine = self.machine.as_ref();
        machine.ok_or_else(|| {
            Refused(
                404,
                "this route is available only in a multi-host cluster".to_owned(),
            )
        })
    }

    async fn act(&self, request: &Incoming) -> Result<Value, Refused> {
        let group = self.service.group();
        let body = &request.body;
        match (&request.parts.method, request.parts.uri.path()) {
            (&Method::GET, "/status") => Ok(json!(NodeStatus {
                process: self.process,
                machine_clock: Some(request.at),
                ..self
                    .service
                    .status()
                    .with_audit_error(self.audit.as_deref().and_then(Auditor::error))
            })),
            (&Method::GET, "/log") => {
                log::page(group, request.parts.uri.query().unwrap_or_default()).await
            }
            (&Method::POST, "/log") => log::search(&self.service, read(body)?).await,
            (&Method::POST, "/log/rows") => log::rows(group, read(body)?).await,
            (&Method::GET, "/log/checkpoint") => Ok(recovery_body(&group.checkpoint().await)),
            (&Method::GET, "/past") => {
                past::show(group, request.parts.uri.query().unwrap_or_default()).await
            }
            (&Method::POST, "/calls") => match &self.calls {
                Some(calls) => {
                    let asked: BTreeMap<String, String> = read(body)?;
                    let page = calls.page(asked, request.at);
                    page.map_err(|error| Refused(400, error))
                }
                None => Err(Refused(
                    404,
                    "this node does not record recent requests".to_owned(),
                )),
            },
            (&Method::POST, "/keys") => {
                let asked = KeysAsked::of(&read(body)?).map_err(|why| Refused(400, why))?;
                Ok(self
                    .service
                    .look_at_state(move |state| keys_page(state, &asked))
                    .await)
            }
            (&Method::POST, "/clock/advance") => {
                let advance: Advance = read(body)?;
                let moved = self.service.advance_clock_and_settle(advance.by_ms).await?;
                Ok(json!({
                    "region_clock_ms": moved.now.0,
                    "keys_deleted": moved.keys_deleted,
                    "keys_rotated": moved.keys_rotated,
                    "rotations_waiting": moved.rotations_waiting,
                }))
            }
            (&Method::POST, "/regions") => {
                let known = self.service.look_up_neighbours().await;
                let names: Vec<_> = known.iter().map(Region::as_str).collect();
                Ok(json!({ "regions": names }))
            }
            (&Method::POST, "/regions/reunite") => {
                let Reunion { with, tells } = read(body)?;
                let keys = match tells {
                    true => self.service.tell_again(&with).await?,
                    false => self.service.reunite(&with).await.map(|()| 0)?,
                };
                Ok(json!({ "keys": keys }))
            }
            (&Method::POST, "/recovery") => recovery::respond(&self.service, &read(body)?).await,
            (&Method::POST, "/secret-files") => {
                let files = (self.machine()?.secret_files)(read(body)?).await;
                files.map_err(|error| Refused(503, error))
            }
            (&Method::POST, "/nodes") => {
                let compared = (self.machine()?.compare_nodes)(read(body)?).await;
                compared.map_err(|error| Refused(503, error))
            }
            (&Method::POST, "/certificates") if !body.is_empty() => {
                let done = (self.machine()?.certificates)(read(body)?).await;
                done.map_err(|error| Refused(503, error))
            }
            (&Method::POST, "/certificates") => Ok(json!(group.look_at_certificates().await)),
            (&Method::GET, "/identities") => identities::list(&self.service).await,
            (&Method::GET, "/identities/applied") => {
                Ok(json!({ "applied": self.service.applied_identities() }))
            }
            (&Method::POST, "/identities") => identities::change(&self.service, read(body)?).await,
            (&Method::POST, "/explain") => {
                let answer = explain::answer(&self.service, read(body)?).await;
                answer.map_err(|(status, why)| Refused(status, why))
            }
            (&Method::GET, "/domain-key") => domain_key::show(&self.service).await,
            (&Method::POST, "/domain-key") => domain_key::change(&self.service, read(body)?).await,
            (&Method::POST, "/members/add") => {
                let member: NewMember = read(body)?;
                done(group.add_learner(member.id, member.addr).await)
            }
            (&Method::POST, "/members/promote") => {
                done(group.promote(read::<Member>(body)?.id).await)
            }
            (&Method::POST, "/members/remove") => {
                done(group.remove(read::<Member>(body)?.id).await)
            }
            (&Method::GET, "/faults") => faults::list(self.faults.as_ref()),
            (&Method::POST, "/faults") => {
                faults::put(&self.service, self.faults.as_ref(), body).await
            }
            (&Method::POST, "/propagation") => {
                Ok(json!(self.service.propagation(&read(body)?).await?))
            }
            (&Method::DELETE, "/faults") => {
                faults::lift(self.faults.as_ref(), request.parts.uri.query())
            }
            (&Method::POST, "/uses") => done(self.service.commit_uses().await),
            (&Method::POST, "/snapshot") => match timeout(SNAPSHOT_WAIT, group.snapshot()).await {
                Ok(taken) => done(taken),
                Err(_) => Err(Refused(503, "the snapshot is still being taken".to_owned())),
            },
            (method, path) => Err(Refused(
                404,
                format!("the node's admin API has no route {method} {path}"),
            )),
        }
    }
}

impl Handler for Admin {
    fn handle(&self, request: Incoming) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let opens = |token: &Token| token.opens(&request.parts);
            let answered = if self.token.as_ref().is_none_or(opens) {
                self.act(&request).await
            } else {
                Err(Refused(
                    401,
                    "the Authorization header must be Bearer followed by the node's admin token"
                        .to_owned(),
                ))
            };
            let (status, value) = match answered {
                Ok(value) => (200, value),
                Err(Refused(status, error)) => (status, json!({ "error": error })),
            };
            let kind = HeaderValue::from_static("application/json");
            plain_answer(status, kind, value.to_string().into_bytes())
        })
    }
}

impl From<ServiceError> for Refused {
    fn from(error: ServiceError) -> Self {
        let status = match error {
            ServiceError::ClockNotForTests => 403,
            ServiceError::ClockTooFar { .. } => 400,
            _ => 503,
        };
        Self(status, error.to_string())
    }
}

fn done<E: std::fmt::Display>(result: Result<(), E>) -> Result<Value, Refused> {
    result
        .map(|()| json!({}))
        .map_err(|error| Refused(503, error.to_string()))
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refused> {
    serde_json::from_slice(body)
        .map_err(|error| Refused(400, format!("invalid request body: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an admin API that is open to whoever can reach it.
    #[test]
    fn only_the_token_opens() {
        let token = Token::new("  secret\n");
        let opens = |authorization: Option<&str>| {
            let mut request = hyper::Request::builder();
            if let Some(authorization) = authorization {
                request = request.header(header::AUTHORIZATION, authorization);
            }
            token.opens(&request.body(()).unwrap().into_parts().0)
        };
        assert!(opens(Some("Bearer secret")));
        for wrong in [
            "Bearer ",
            "Bearer secre",
            "Bearer secret2",
            "secret",
            "Basic secret",
        ] {
            assert!(!opens(Some(wrong)), "{wrong}");
        }
        assert!(!opens(None));
    }
}
