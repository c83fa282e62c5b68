//! Sends concurrent IAM writes to one user, role or group, which no workload does.
//!
//! The writes change different inline policies, so their order does not matter: each acknowledged one must show, and no
//! rejected one. They use an account that the rest of the model does not know.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::json;

use super::entity::Kind;
use super::expectation::{sorted, text};
use super::{CHECK, Model, Step, xml};
use crate::experiment::Outcome;
use crate::names::iam_arn;
use crate::state_checks::Finding;
use crate::workload::api::RecordingClient;
use crate::workload::cluster_map::NodeLocation;
use crate::workload::recorder::Recorder;

const ACCOUNT: &str = "222233334444";
const POLICY_NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone)]
struct Call<'a> {
    action: String,
    parameters: Vec<(&'a str, &'a str)>,
}

impl Model {
    /// Lets clients race to create an entity, and then to add and delete its inline policies.
    pub(super) async fn race_iam_writes(&mut self) -> Step {
        let kind = self.rng.pick(&[Kind::User, Kind::Role, Kind::Group]);
        let parameter = format!("{kind}Name");
        let name = format!("race-{}", self.rounds);
        let owner = (&*parameter, &*name);
        let document = |statement| json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
        let policy = document(json!({ "Effect": "Allow", "Action": "kms:ListKeys", "Resource": "*" }));
        let root = iam_arn(ACCOUNT, "root");
        let trust = document(json!({ "Effect": "Allow", "Action": "sts:AssumeRole", "Principal": { "AWS": root } }));

        let mut create = Call { action: format!("Create{kind}"), parameters: vec![owner] };
        create.parameters.extend((kind == Kind::Role).then_some(("AssumeRolePolicyDocument", &*trust)));
        let created = self.race(&[create.clone(), create], "EntityAlreadyExists").await?;
        if created.iter().flatten().count() != 1 {
            return Err(Finding::new(CHECK, format_args!("not exactly one of two Create{kind} of {name} succeeded")));
        }

        let mut expected = BTreeSet::new();
        for _ in 0..2 {
            let toggles = POLICY_NAMES.map(|policy_name| {
                if expected.contains(policy_name) {
                    Call { action: format!("Delete{kind}Policy"), parameters: vec![owner, ("PolicyName", policy_name)] }
                } else {
                    Call {
                        action: format!("Put{kind}Policy"),
                        parameters: vec![owner, ("PolicyName", policy_name), ("PolicyDocument", &*policy)],
                    }
                }
            });
            let responses = self.race(&toggles, "ConcurrentModification").await?;
            if responses.iter().all(Option::is_none) {
                return Err(Finding::new(CHECK, format_args!("none of the concurrent writes to {name} succeeded")));
            }
            for (policy_name, response) in POLICY_NAMES.into_iter().zip(responses) {
                if response.is_some() && !expected.remove(policy_name) {
                    expected.insert(policy_name);
                }
            }

            let action = format!("List{kind}Policies");
            let response = self
                .race(&[Call { action: action.clone(), parameters: vec![owner] }], "")
                .await?
                .remove(0)
                .unwrap_or_default();
            let names = xml::result_of(&action, &response)["PolicyNames"].as_array().cloned().unwrap_or_default();
            let listed = sorted(names, "");
            if listed != json!(expected) {
                let message =
                    format!("after concurrent writes, {name} has the policies {listed} instead of {expected:?}");
                return Err(Finding::new(CHECK, message));
            }
        }
        Ok(())
    }

    /// Makes calls at the same time, each through a random node. Returns the responses, with `None` for a call that
    /// lost the race.
    async fn race(&mut self, calls: &[Call<'_>], losers_error: &str) -> Result<Vec<Option<String>>, Finding> {
        let nodes = self.host.cluster.nodes_of(0);
        let calls = calls.iter().map(|Call { action, parameters }| {
            let unused_client_number = 0;
            let mut api = RecordingClient::new(self.host.clone(), Recorder::disabled(), unused_client_number);
            api.caller.account = Some(ACCOUNT.to_owned());
            let node = NodeLocation { region: 0, node: self.rng.pick(&nodes) };
            async move {
                match api.call_iam(Some(node), action, parameters).await {
                    Outcome::Done(response) => Ok(Some(text(&response))),
                    Outcome::Refused { error, .. } if error == losers_error => Ok(None),
                    other => Err(Finding::new(CHECK, format_args!("a concurrent {action} at {node} was {other}"))),
                }
            }
        });
        join_all(calls).await.into_iter().collect()
    }
}
