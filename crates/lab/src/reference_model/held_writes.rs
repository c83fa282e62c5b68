//! Holds a write between its reads and its commit, and meanwhile changes something that it has read.
//!
//! For example, an AttachUserPolicy goes to a follower:
//!
//! 1. The follower finds the user and the managed policy, authorizes the request, and forwards its proposal.
//! 2. The simulator holds that proposal, and DeletePolicy succeeds on another node.
//! 3. The proposal reaches the leader. AttachUserPolicy must fail, because it comes second in the log.
//!
//! A write depends on its caller's permission, whose bases `revocations` lists, and on the objects that it names. These
//! cases take turns, because a random race hits so short a window too rarely.

use std::fmt;
use std::pin::pin;

use futures_util::future::{Either, join, select};
use keyrum_types::Operation::*;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::entity::Kind;
use super::expectation::text;
use super::indexes::RegionIndex;
use super::lag::LagRequest;
use super::races::{ACCOUNT, Call, document};
use super::revocations::{Basis, Service};
use super::{CHECK, GUEST_ACCOUNT, Model, Step};
use crate::names::iam_arn;
use crate::state_checks::Finding;
use crate::workload::cluster_map::NodeLocation;

/// With eight rounds, two seeds can cover nearly all cases.
const CASES_PER_ROUND: usize = 3;

/// The errors of a write whose object is gone, still in use, or in the wrong state.
const CONFLICTS: [&str; 4] = ["NoSuchEntity", "DeleteConflict", "DisabledException", "KMSInvalidStateException"];

/// The write that overtakes a held one.
pub(super) enum Rival {
    Call(Call),
    /// The replacement of the organization by this one.
    Organization(Value),
}

impl fmt::Display for Rival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(call) => call.action.fmt(f),
            Self::Organization(_) => f.write_str("a change of the organization"),
        }
    }
}

/// What changes under a held write.
#[derive(Clone, Copy)]
enum Case {
    /// The caller of a write to this service loses its permission.
    Revocation(Basis, Service),
    /// An IAM entity is deleted while the held write begins to use it.
    Deletion(Use),
    /// An IAM entity comes into use while the held write deletes it.
    FirstUse(Use),
    /// A key leaves the state that the held write needs.
    KeyState(KeyWrite),
}

/// A reason why an IAM entity cannot be deleted.
#[derive(Clone, Copy)]
enum Use {
    AttachedPolicy,
    Boundary,
    DefaultVersion,
    GroupMember,
    InlinePolicy,
    ProfileRole,
}

#[derive(Clone, Copy)]
enum KeyWrite {
    Alias,
    Grant,
    Rotation,
}

fn cases() -> Vec<Case> {
    use Use::*;
    let mut cases = Vec::new();
    for basis in Basis::all() {
        cases.extend(basis.services().iter().map(|service| Case::Revocation(basis, *service)));
    }
    for usage in [AttachedPolicy, Boundary, DefaultVersion, GroupMember, InlinePolicy, ProfileRole] {
        cases.extend([Case::Deletion(usage), Case::FirstUse(usage)]);
    }
    cases.extend([KeyWrite::Alias, KeyWrite::Grant, KeyWrite::Rotation].map(Case::KeyState));
    cases
}

impl Use {
    /// Returns the writes that create the entities, which all have this name, and then the use and the deletion.
    fn calls(self, partition: &str, name: &str) -> (Vec<Call>, Call, Call) {
        let arn = iam_arn(partition, ACCOUNT, &format!("policy/{name}"));
        let allow = document(&json!({ "Effect": "Allow", "Action": "kms:ListKeys", "Resource": "*" }));
        let create = |kind| Call::create(partition, kind, name);
        let create_policy = Call::iam("CreatePolicy", json!({ "PolicyName": name, "PolicyDocument": allow }));
        let delete_policy = Call::iam("DeletePolicy", json!({ "PolicyArn": arn }));

        match self {
            Self::AttachedPolicy => (
                vec![create(Kind::User), create_policy],
                Call::iam("AttachUserPolicy", json!({ "UserName": name, "PolicyArn": arn })),
                delete_policy,
            ),
            Self::Boundary => (
                vec![create(Kind::Role), create_policy],
                Call::iam("PutRolePermissionsBoundary", json!({ "RoleName": name, "PermissionsBoundary": arn })),
                delete_policy,
            ),
            Self::DefaultVersion => (
                vec![
                    create_policy,
                    Call::iam("CreatePolicyVersion", json!({ "PolicyArn": arn, "PolicyDocument": allow })),
                ],
                Call::iam("SetDefaultPolicyVersion", json!({ "PolicyArn": arn, "VersionId": "v2" })),
                Call::iam("DeletePolicyVersion", json!({ "PolicyArn": arn, "VersionId": "v2" })),
            ),
            Self::GroupMember => (
                vec![create(Kind::User), create(Kind::Group)],
                Call::iam("AddUserToGroup", json!({ "UserName": name, "GroupName": name })),
                Call::iam("DeleteGroup", json!({ "GroupName": name })),
            ),
            Self::InlinePolicy => (
                vec![create(Kind::User)],
                Call::iam("PutUserPolicy", json!({ "UserName": name, "PolicyName": name, "PolicyDocument": allow })),
                Call::iam("DeleteUser", json!({ "UserName": name })),
            ),
            Self::ProfileRole => (
                vec![create(Kind::Role), Call::iam("CreateInstanceProfile", json!({ "InstanceProfileName": name }))],
                Call::iam("AddRoleToInstanceProfile", json!({ "InstanceProfileName": name, "RoleName": name })),
                Call::iam("DeleteRole", json!({ "RoleName": name })),
            ),
        }
    }
}

impl Model {
    /// Runs the cases that have their turn, if the first Region has a follower to spare.
    pub(super) async fn race_held_writes(&mut self) -> Step {
        if self.nodes_of(RegionIndex::FIRST).len() < 3 {
            return Ok(());
        }

        let cases = cases();
        for _ in 0..CASES_PER_ROUND {
            self.held_write_turn += 1;
            match cases[self.held_write_turn % cases.len()] {
                Case::Revocation(basis, service) => self.revoke_under_held_write(basis, service).await?,
                Case::Deletion(usage) => {
                    let (using, deletion) = self.prepare_use(usage).await?;
                    self.overtake(&using, &Rival::Call(deletion), &CONFLICTS).await?;
                }
                Case::FirstUse(usage) => {
                    let (using, deletion) = self.prepare_use(usage).await?;
                    self.overtake(&deletion, &Rival::Call(using), &CONFLICTS).await?;
                }
                Case::KeyState(write) => self.change_state_under(write).await?,
            }
        }
        Ok(())
    }

    /// Creates the entities of a use, and returns the use and the deletion.
    async fn prepare_use(&mut self, usage: Use) -> Result<(Call, Call), Finding> {
        let (preparation, using, deletion) = usage.calls(self.partition(), &self.next_race_name());
        for call in &preparation {
            self.complete(call).await?;
        }
        Ok((using, deletion))
    }

    async fn change_state_under(&mut self, write: KeyWrite) -> Step {
        let key = text(&self.complete(&Call::kms(CreateKey, json!({}))).await?["KeyMetadata"]["KeyId"]);
        let (held, rival) = match write {
            KeyWrite::Alias => {
                let input = json!({ "AliasName": format!("alias/{}", self.next_race_name()), "TargetKeyId": key });
                (Call::kms(CreateAlias, input), ScheduleKeyDeletion)
            }
            KeyWrite::Grant => {
                let guest = iam_arn(self.partition(), GUEST_ACCOUNT, "root");
                let input = json!({ "KeyId": key, "GranteePrincipal": guest, "Operations": ["Decrypt"] });
                (Call::kms(CreateGrant, input), DisableKey)
            }
            KeyWrite::Rotation => (Call::kms(RotateKeyOnDemand, json!({ "KeyId": key })), DisableKey),
        };
        self.overtake(&held, &Rival::Call(Call::kms(rival, json!({ "KeyId": key }))), &CONFLICTS).await
    }

    /// Makes a rival's write, which must succeed.
    pub(super) async fn send_rival(&self, rival: &Rival, node: NodeLocation) -> Step {
        match rival {
            Rival::Call(call) => self.send_racing(call, node, &[]).await.map(drop),
            Rival::Organization(organization) => self.apply_organization(organization, node).await,
        }
    }

    /// Holds the proposal of `write` until `rival` has succeeded. The write must then fail with one of `errors`.
    pub(super) async fn overtake(&mut self, write: &Call, rival: &Rival, errors: &[&str]) -> Step {
        let region = RegionIndex::FIRST;
        let (reply, chosen) = oneshot::channel();
        let (held_until_in_effect, held) = oneshot::channel();
        self.lag_control.send(LagRequest::HoldAtProposal(region.0, reply, held_until_in_effect));
        let Ok(follower) = chosen.await else { return Ok(()) };
        let rivals_node = self.draw_node(region, Some(follower));

        let mut writing = pin!(self.send_racing(write, follower, errors));
        if let Either::Left((result, _)) = select(&mut writing, held).await {
            result?;
            return Err(Finding::new(CHECK, format_args!("{} at {follower} ended without a proposal", write.action)));
        }

        let overtaking = async {
            let result = self.send_rival(rival, rivals_node).await;
            self.lag_control.send(LagRequest::Release);
            result
        };
        let (written, overtaken) = join(writing, overtaking).await;
        overtaken?;
        if written?.is_none() {
            return Ok(());
        }

        let message = format!(
            "{} at {follower} succeeded, although {rival}, which forbids it, was acknowledged while its proposal was held",
            write.action
        );
        Err(Finding::new(CHECK, message))
    }
}
