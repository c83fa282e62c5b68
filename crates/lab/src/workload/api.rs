//! A client of the KMS API over real HTTP, on any network.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use keyrum_consensus::ReadMode;
use keyrum_runtime::{Network, spawn};
use keyrum_server::answers::Answers;
use keyrum_types::NodeId;
use serde_json::Value;
use tokio::time::timeout;

use super::recorder::{Asked, Recorder};
use crate::experiment::Outcome;

/// How long a client tries to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits for an answer: a node answers within 5 s, whatever happens.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);

/// What signatures that nobody checks say.
const DAY: &str = "20270115";
const UNCHECKED: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// A node: in which Region, counted from 0, and which one there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The Region's number.
    pub region: usize,
    /// The node's id.
    pub node: NodeId,
}

/// The Regions of scenarios that only say how many.
pub const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "us-west-2"];

impl Place {
    /// Returns the name of the node's host in a simulation.
    pub fn host(self) -> String {
        match self.region {
            0 => format!("node-{}", self.node),
            other => format!("{}-{}", REGIONS[other], self.node),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", REGIONS[self.region], self.node)
    }
}

/// Where the nodes of the Regions take calls.
#[derive(Default)]
pub struct Directory {
    /// The Regions' names, by number.
    pub regions: Vec<String>,
    /// The `HOST:PORT` of each current member. The run updates it when a node joins or leaves.
    pub nodes: RefCell<BTreeMap<Place, String>>,
    /// Faults of what their clients are answered.
    pub answers: Arc<Answers>,
}

/// A client with one connection at a time.
pub struct Api {
    network: Arc<dyn Network>,
    directory: Rc<Directory>,
    recorder: Recorder,
    client: usize,
    /// The account it calls as, if not the one that unsigned callers have.
    account: Option<String>,
    connection: Option<(Place, SendRequest<Full<Bytes>>)>,
}

impl Api {
    /// A client that calls the nodes of a directory; the recorder notes its calls as those of
    /// `client`, a number that [`Recorder::client`] gave.
    pub fn new(
        network: Arc<dyn Network>,
        directory: Rc<Directory>,
        recorder: Recorder,
        client: usize,
    ) -> Self {
        Self {
            network,
            directory,
            recorder,
            client,
            account: None,
            connection: None,
        }
    }

    /// Calls as the root of an account from now on, which nodes believe that accept any credentials.
    pub fn call_as(&mut self, account: impl Into<String>) {
        self.account = Some(account.into());
    }

    /// Returns the addresses that it calls.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// The nodes of a Region.
    pub fn nodes(&self, region: usize) -> Vec<NodeId> {
        self.directory.nodes_of(region)
    }

    /// Returns the number of Regions.
    pub(crate) fn regions(&self) -> usize {
        self.directory.regions.len()
    }

    /// A Region's name.
    pub(crate) fn region_name(&self, region: usize) -> &str {
        &self.directory.regions[region]
    }

    /// Makes one call to one node, which reads in a certain way.
    pub async fn call(
        &mut self,
        place: Place,
        operation: &str,
        input: &Value,
        reads: ReadMode,
    ) -> Outcome {
        let number = self.recorder.begins(Asked {
            client: self.client,
            region: &self.directory.regions[place.region],
            node: Some(place.node),
            operation,
            caller: self.account.as_deref(),
            reads: Some(reads.name().into()),
            input,
        });
        let outcome = self.answered(place, operation, input, reads).await;
        self.recorder.ended(number, &outcome);
        outcome
    }

    /// Makes a call, unless a fault answers it.
    async fn answered(
        &mut self,
        place: Place,
        operation: &str,
        input: &Value,
        reads: ReadMode,
    ) -> Outcome {
        let directory = self.directory.clone();
        let answers = &directory.answers;
        let region = directory.regions[place.region].parse();
        let Some(region) = region.ok().filter(|_| answers.any()) else {
            return self.attempt(place, operation, input, reads).await;
        };
        let before = answers.do_to_call(operation, &region, false);
        match timeout(ANSWER_TIMEOUT, before).await {
            Ok(None) => {}
            Ok(Some(answered)) => return Outcome::NotDone(answered.error.code.to_owned()),
            Err(_) => {
                return Outcome::NotDone(
                    "no response in time, because of an injected fault".to_owned(),
                );
            }
        }
        let outcome = self.attempt(place, operation, input, reads).await;
        if !matches!(outcome, Outcome::Done(_)) {
            return outcome;
        }
        let after = answers.do_to_call(operation, &region, true);
        match timeout(ANSWER_TIMEOUT, after).await {
            Ok(None) => outcome,
            Ok(Some(answered)) => Outcome::Unknown(answered.error.code.to_owned()),
            Err(_) => {
                Outcome::Unknown("no response in time, because of an injected fault".to_owned())
            }
        }
    }

    async fn attempt(
        &mut self,
        place: Place,
        operation: &str,
        input: &Value,
        reads: ReadMode,
    ) -> Outcome {
        let kept = self
            .connection
            .take()
            .filter(|(to, sender)| *to == place && !sender.is_closed());
        let addr = self.directory.nodes.borrow().get(&place).cloned();
        let Some(addr) = &addr else {
            return Outcome::NotDone("there is no such node".to_owned());
        };
        let mut sender = match kept {
            Some((_, sender)) => sender,
            None => match timeout(CONNECT_TIMEOUT, connect(&*self.network, addr)).await {
                Ok(Ok(sender)) => sender,
                Ok(Err(error)) => return Outcome::NotDone(format!("cannot connect: {error}")),
                Err(_) => return Outcome::NotDone("the connection attempt timed out".to_owned()),
            },
        };
        let host = addr.split(':').next().unwrap_or(addr);
        let mut request = Request::post("/");
        if let Some(account) = &self.account {
            let region = self.region_name(place.region);
            let scope = format!("{account}/{DAY}/{region}/kms/aws4_request");
            let credentials = format!(
                "AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host, Signature={UNCHECKED}"
            );
            request = request.header("authorization", credentials);
        }
        let request = request
            .header("host", host)
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{operation}"))
            .header("x-keyrum-consistency", reads.name())
            .body(Full::new(Bytes::from(input.to_string())))
            .expect("every part is plain ASCII");
        match timeout(ANSWER_TIMEOUT, exchange(&mut sender, request)).await {
            Ok(Ok(outcome)) => {
                self.connection = Some((place, sender));
                outcome
            }
            Ok(Err(error)) => Outcome::Unknown(error),
            Err(_) => Outcome::Unknown("no response in time".to_owned()),
        }
    }
}

async fn connect(network: &dyn Network, addr: &str) -> Result<SendRequest<Full<Bytes>>, String> {
    let stream = network
        .connect(addr)
        .await
        .map_err(|error| error.to_string())?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // How the connection ended shows in the call that was under way.
    spawn(async move { drop(connection.await) });
    Ok(sender)
}

async fn exchange(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<Outcome, String> {
    let response = sender
        .send_request(request)
        .await
        .map_err(|error| error.to_string())?;
    let status = response.status().as_u16();
    let unknown = response
        .headers()
        .get("x-keyrum-outcome")
        .is_some_and(|value| value == "unknown");
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(|error| error.to_string())?;
    let body = body.to_bytes();
    let body: Value = if body.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&body).map_err(|error| error.to_string())?
    };
    Ok(outcome_of(status, unknown, body))
}

/// What an answer says of its call. `unknown`: it has the header `x-keyrum-outcome: unknown`.
pub fn outcome_of(status: u16, unknown: bool, body: Value) -> Outcome {
    let member = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
    // AccessDeniedException has its message under a capital.
    let message = member("message") + &member("Message");
    match status {
        200 => Outcome::Done(body),
        400..500 => Outcome::Refused {
            error: member("__type"),
            message,
        },
        _ if unknown => Outcome::Unknown(member("__type")),
        _ => Outcome::NotDone(format!("{}: {message}", member("__type"))),
    }
}
