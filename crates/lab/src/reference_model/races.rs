//! Sends concurrent IAM writes to one user, role or group, which no workload does.
//!
//! The writes change different inline policies, so their order does not matter: each acknowledged one must show, and no
//! rejected one. They use an account that the rest of the model does not know.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use keyrum_consensus::ReadMode;
use keyrum_types::Operation;
use serde_json::{Value, json};

use super::entity::Kind;
use super::expectation::sorted;
use super::indexes::RegionIndex;
use super::requests::{Action, result_of};
use super::{CHECK, Model, Step};
use crate::experiment::Outcome;
use crate::names::iam_arn;
use crate::state_checks::Finding;
use crate::workload::api::RecordingClient;
use crate::workload::cluster_map::NodeLocation;
use crate::workload::recorder::Recorder;
use crate::workload::session::Session;

pub(super) const ACCOUNT: &str = "222233334444";
const POLICY_NAMES: [&str; 3] = ["a", "b", "c"];

/// A request in the account of the races.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) action: Action,
    pub(super) input: Value,
    /// The caller's credentials, or `None` for the root user.
    credentials: Option<Session>,
}

impl Call {
    pub(super) fn new(action: Action, input: Value) -> Self {
        Self { action, input, credentials: None }
    }

    pub(super) fn kms(operation: Operation, input: Value) -> Self {
        Self::new(Action::Kms(operation), input)
    }

    pub(super) fn iam(action: impl Into<String>, input: Value) -> Self {
        Self::new(Action::Iam(action.into()), input)
    }

    /// Returns the request that creates a user, a group, or a role that trusts its account.
    pub(super) fn create(partition: &str, kind: Kind, name: &str) -> Self {
        let trust = (kind == Kind::Role).then(|| trust_document(partition, "Allow"));
        Self::iam(format!("Create{kind}"), json!({ format!("{kind}Name"): name, "AssumeRolePolicyDocument": trust }))
    }

    pub(super) fn by(self, credentials: &Session) -> Self {
        Self { credentials: Some(credentials.clone()), ..self }
    }
}

/// Returns a policy with one statement.
pub(super) fn document(statement: &Value) -> String {
    json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()
}

/// Returns a trust policy that has this effect on the role's own account.
pub(super) fn trust_document(partition: &str, effect: &str) -> String {
    let root = iam_arn(partition, ACCOUNT, "root");
    document(&json!({ "Effect": effect, "Action": "sts:AssumeRole", "Principal": { "AWS": root } }))
}

impl Model {
    /// Lets clients race to create an entity, and then to add and delete its inline policies.
    pub(super) async fn race_iam_writes(&mut self) -> Step {
        let kind = self.rng.pick(&[Kind::User, Kind::Role, Kind::Group]);
        let name = self.next_race_name();
        let owner = json!({ format!("{kind}Name"): name });
        let policy = document(&json!({ "Effect": "Allow", "Action": "kms:ListKeys", "Resource": "*" }));

        let create = Call::create(self.partition(), kind, &name);
        let created = self.race(&[create.clone(), create], &["EntityAlreadyExists"]).await?;
        if created.iter().flatten().count() != 1 {
            return Err(Finding::new(CHECK, format_args!("not exactly one of two Create{kind} of {name} succeeded")));
        }

        let mut expected = BTreeSet::new();
        for _ in 0..2 {
            let toggles = POLICY_NAMES.map(|policy_name| {
                let mut input = owner.clone();
                input["PolicyName"] = json!(policy_name);
                if expected.contains(policy_name) {
                    return Call::iam(format!("Delete{kind}Policy"), input);
                }
                input["PolicyDocument"] = json!(policy);
                Call::iam(format!("Put{kind}Policy"), input)
            });
            let responses = self.race(&toggles, &["ConcurrentModification"]).await?;
            if responses.iter().all(Option::is_none) {
                return Err(Finding::new(CHECK, format_args!("none of the concurrent writes to {name} succeeded")));
            }
            for (policy_name, response) in POLICY_NAMES.into_iter().zip(responses) {
                if response.is_some() && !expected.remove(policy_name) {
                    expected.insert(policy_name);
                }
            }

            let response = self.complete(&Call::iam(format!("List{kind}Policies"), owner.clone())).await?;
            let listed = sorted(response["PolicyNames"].as_array().cloned().unwrap_or_default(), "");
            if listed != json!(expected) {
                let message =
                    format!("after concurrent writes, {name} has the policies {listed} instead of {expected:?}");
                return Err(Finding::new(CHECK, message));
            }
        }
        Ok(())
    }

    /// Returns a name that no entity or alias in the account of the races has.
    pub(super) fn next_race_name(&mut self) -> String {
        self.races += 1;
        format!("race-{}", self.races)
    }

    /// Makes calls at the same time, each through a random node. Returns the responses, with `None` for a call that
    /// lost the race.
    pub(super) async fn race(&mut self, calls: &[Call], losers_errors: &[&str]) -> Result<Vec<Option<Value>>, Finding> {
        let nodes = Vec::from_iter(calls.iter().map(|_| self.draw_node(RegionIndex::FIRST, None)));
        let calls = calls.iter().zip(nodes).map(|(call, node)| self.send_racing(call, node, losers_errors));
        join_all(calls).await.into_iter().collect()
    }

    /// Makes a call before or after a race. It must succeed.
    pub(super) async fn complete(&mut self, call: &Call) -> Result<Value, Finding> {
        let node = self.draw_node(RegionIndex::FIRST, None);
        Ok(self.send_racing(call, node, &[]).await?.unwrap_or_default())
    }

    /// Makes a call with a client of its own. Returns the response, or `None` for an allowed error.
    pub(super) async fn send_racing(
        &self,
        Call { action, input, credentials }: &Call,
        node: NodeLocation,
        allowed_errors: &[&str],
    ) -> Result<Option<Value>, Finding> {
        let unused_client_number = 0;
        let mut api = RecordingClient::new(self.host.clone(), Recorder::disabled(), unused_client_number);
        api.caller.account = Some(ACCOUNT.to_owned());
        api.credentials.clone_from(credentials);

        let outcome = action.call(&mut api, node, input, ReadMode::Linearizable).await;
        let text = format!("in a race, {action} at {node} was {}", result_of(&outcome));
        tracing::info!("{text}");
        match outcome {
            Outcome::Done(response) => Ok(Some(response)),
            Outcome::Refused { error, .. } if allowed_errors.contains(&&*error) => Ok(None),
            _ => Err(Finding::new(CHECK, text)),
        }
    }
}
