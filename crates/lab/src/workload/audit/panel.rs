//! Puts the audit's questions to the nodes, many at a time, and insists on a definite answer to each.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use keyrum_consensus::ReadMode;
use keyrum_types::{NodeId, Operation};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{CHECK, Scope};
use crate::experiment::{Cause, Outcome};
use crate::names::RegionName;
use crate::state_checks::Finding;
use crate::workload::ClientHost;
use crate::workload::api::{Caller, RecordingClient};
use crate::workload::cluster_map::NodeLocation;
use crate::workload::recorder::Recorder;

/// The number of concurrent clients of each node. Concurrent reads share one leadership check, so they cost less.
const CLIENTS_PER_NODE: usize = 4;

/// How long a node of a healed cluster may fail to answer one request.
const ANSWER_WAIT: Duration = Duration::from_secs(20);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A listing with more pages than this never ends.
const PAGES_MAX: usize = 1_000;

/// A request of the audit.
#[derive(Clone)]
pub(super) struct Question {
    region: usize,
    region_name: RegionName,
    /// The node to ask, or `None` for the next one in turn.
    pub(super) node: Option<NodeId>,
    pub(super) caller: Caller,
    operation: Operation,
    pub(super) input: Value,
}

impl Question {
    /// Returns a request by the root user of an account.
    pub(super) fn new(scope: &Scope, operation: Operation, input: Value) -> Self {
        let caller = Caller { account: Some(scope.account.clone()), role: None };
        Self { region: scope.region, region_name: scope.region_name, node: None, caller, operation, input }
    }
}

/// The outcome of a question. The response to a listing has the items of all its pages.
pub(super) struct Answer {
    pub(super) question: Question,
    pub(super) node: NodeId,
    pub(super) outcome: Outcome,
}

impl Answer {
    /// Returns the response, or a finding if the request was rejected.
    pub(super) fn response(&self) -> Result<&Value, Finding> {
        self.outcome.response().ok_or_else(|| self.finding(format_args!("was {}", self.outcome)))
    }

    /// Like [`Self::response`], but returns `None` for a denial, because a key's policy can lock out its owner.
    pub(super) fn response_if_allowed(&self) -> Result<Option<&Value>, Finding> {
        if self.is_denial() { Ok(None) } else { self.response().map(Some) }
    }

    pub(super) fn is_denial(&self) -> bool {
        self.outcome.error() == Some("AccessDeniedException")
    }

    /// Returns a finding in which `problem` follows a description of the request.
    pub(super) fn finding(&self, problem: impl fmt::Display) -> Finding {
        let Question { region_name, operation, input, caller, .. } = &self.question;
        let key = input["KeyId"].as_str().map_or_default(|key| format!(" of {key}"));
        let role = caller.role.as_ref().map_or_default(|role| format!(" as the role {role}"));
        let message = format!("{operation}{key}{role} on node {} {problem}", self.node);
        Finding::new(CHECK, message).in_region(region_name)
    }
}

/// Clients that each call one node directly.
pub(super) struct Panel {
    clients: Vec<(NodeLocation, RecordingClient)>,
    /// Counts the questions, so that each goes to another client than the previous one.
    turn: usize,
}

impl Panel {
    pub(super) fn new(host: &Rc<ClientHost>, recorder: &Recorder) -> Self {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS_PER_NODE {
            for region in 0..host.cluster.regions.len() {
                for node in host.cluster.nodes_of(region) {
                    let number = recorder.register_client(&format!("final audit {}", clients.len() + 1));
                    recorder.exclude_from_metrics(number);
                    let client = RecordingClient::new(host.clone(), recorder.clone(), number);
                    clients.push((host.cluster.location(region, node), client));
                }
            }
        }
        Self { clients, turn: 0 }
    }

    /// Returns a copy of a question for each node of its Region.
    pub(super) fn for_each_node(&self, question: &Question) -> Vec<Question> {
        let (_, client) = &self.clients[0];
        let nodes = client.cluster().nodes_of(question.region);
        nodes.into_iter().map(|node| Question { node: Some(node), ..question.clone() }).collect()
    }

    /// Returns the answers, in the order of the questions. Fails if a question gets no definite answer.
    pub(super) async fn ask(&mut self, questions: Vec<Question>) -> Result<Vec<Answer>, Finding> {
        let mut queues = vec![Vec::new(); self.clients.len()];
        for (position, question) in questions.into_iter().enumerate() {
            let is_suitable = |client: &usize| {
                let (location, _) = self.clients[*client];
                location.region == question.region && question.node.is_none_or(|node| node == location.node)
            };
            let suitable = Vec::from_iter((0..self.clients.len()).filter(is_suitable));
            self.turn += 1;
            queues[suitable[self.turn % suitable.len()]].push((position, question));
        }

        let clients = self.clients.iter_mut().zip(queues).map(|((location, client), queue)| async move {
            let mut answers = Vec::new();
            for (position, question) in queue {
                answers.push((position, ask_for_all_pages(client, *location, question).await?));
            }
            Ok::<_, Finding>(answers)
        });
        let mut answers = Vec::from_iter(try_join_all(clients).await?.into_iter().flatten());

        answers.sort_by_key(|(position, _)| *position);
        Ok(answers.into_iter().map(|(_, answer)| answer).collect())
    }
}

/// Asks a question, and follows the markers of a listing to its end.
async fn ask_for_all_pages(
    client: &mut RecordingClient,
    location: NodeLocation,
    question: Question,
) -> Result<Answer, Finding> {
    let mut answer = ask_until_definite(client, location, question).await?;

    for _ in 0..PAGES_MAX {
        let Some(earlier) = answer.outcome.response().filter(|response| response["Truncated"] == true) else {
            return Ok(answer);
        };
        let mut question = answer.question.clone();
        question.input["Marker"] = earlier["NextMarker"].clone();

        let page = ask_until_definite(client, location, question).await?;
        let mut joined = page.response()?.clone();
        for (name, member) in joined.as_object_mut().into_iter().flatten() {
            if let (Value::Array(later), Some(first)) = (member, earlier[name.as_str()].as_array()) {
                later.splice(..0, first.iter().cloned());
            }
        }
        answer.outcome = Outcome::Done(joined);
    }
    Err(answer.finding(format_args!("has not reached the end of its list after {PAGES_MAX} pages")))
}

/// Repeats a request until it is executed or rejected, or until its role turns out to give no session.
async fn ask_until_definite(
    client: &mut RecordingClient,
    location: NodeLocation,
    question: Question,
) -> Result<Answer, Finding> {
    client.caller = question.caller.clone();
    let deadline = Instant::now() + ANSWER_WAIT;
    loop {
        let outcome =
            client.call_node(location, question.operation.name(), &question.input, ReadMode::Linearizable).await;
        let is_answered = outcome.is_definite() || matches!(outcome, Outcome::NotDone(Cause::NoSession(_)));
        if is_answered || Instant::now() >= deadline {
            let answer = Answer { question, node: location.node, outcome };
            if is_answered {
                return Ok(answer);
            }
            let seconds = ANSWER_WAIT.as_secs();
            return Err(answer.finding(format_args!("got no answer for {seconds} s: {}", answer.outcome)));
        }
        sleep(RETRY_INTERVAL).await;
    }
}
