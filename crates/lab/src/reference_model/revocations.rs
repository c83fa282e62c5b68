//! Races a caller's own write against the change that revokes its permission.
//!
//! Either the write comes first, or it is rejected. So in both orders:
//!
//! - The caller ends up without the permission, even if its write would restore it.
//! - If the write succeeds, a read after the revocation shows it.
//!
//! The write often goes to a follower that is behind, which holds it between its authentication and its reads.
//! `held_writes` holds it between those reads and its commit.

use std::time::Duration;

use futures_util::future::join;
use keyrum_types::Operation::*;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::control_policies::{ControlPolicy, organization_denying};
use super::entity::Kind;
use super::expectation::text;
use super::held_writes::Rival;
use super::indexes::RegionIndex;
use super::lag::LagRequest;
use super::races::{ACCOUNT, Call, document, trust_document};
use super::requests::Action;
use super::statement::Condition;
use super::{CHECK, GUEST_ACCOUNT, Model, Step};
use crate::names::iam_arn;
use crate::state_checks::Finding;
use crate::workload::session::Session;

/// How often the caller's write would restore its permission. Otherwise, it creates a grant.
const RESTORE_PERCENT: u64 = 40;

/// How often the caller's write goes to a follower that is behind, if the Region has one.
const BEHIND_PERCENT: u64 = 70;

/// The two requests start within this time, which is about that of a write.
const START_SPREAD_MS: u64 = 12;

const ALIAS: &str = "alias/permitted";

/// The errors of a caller whose permission or credentials are revoked.
const REJECTIONS: [&str; 4] =
    ["AccessDenied", "AccessDeniedException", "InvalidClientTokenId", "UnrecognizedClientException"];

/// What a caller's permission depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    InlinePolicy,
    AttachedPolicy,
    PolicyVersion,
    Boundary,
    BoundaryVersion,
    Group,
    GroupPolicy,
    GroupPolicyVersion,
    PrincipalTag,
    UserPath,
    ActiveAccessKey,
    ExistingAccessKey,
    SessionPolicy,
    TrustPolicy,
    KeyPolicy,
    KeyTag,
    Alias,
    Grant,
    /// The absence of a control policy that denies the caller everything.
    Organization(ControlPolicy),
}

/// The service that a caller writes to.
#[derive(Clone, Copy)]
pub(super) enum Service {
    Kms,
    Iam,
}

impl Basis {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let control_policies = [ControlPolicy::Service, ControlPolicy::Resource].map(Self::Organization);
        BASIS_WEIGHTS.iter().map(|(basis, _)| *basis).chain(control_policies)
    }

    /// Returns the services whose writes can depend on this basis.
    pub(super) fn services(self) -> &'static [Service] {
        match self {
            Self::KeyPolicy
            | Self::KeyTag
            | Self::Alias
            | Self::Grant
            | Self::Organization(ControlPolicy::Resource) => &[Service::Kms],
            _ => &[Service::Kms, Service::Iam],
        }
    }
}

/// What authentication copies into the caller has more weight, because no rule reads it from the deciding state.
const BASIS_WEIGHTS: &[(Basis, u64)] = &[
    (Basis::InlinePolicy, 1),
    (Basis::AttachedPolicy, 1),
    (Basis::PolicyVersion, 1),
    (Basis::Boundary, 1),
    (Basis::BoundaryVersion, 1),
    (Basis::Group, 1),
    (Basis::GroupPolicy, 1),
    (Basis::GroupPolicyVersion, 1),
    (Basis::PrincipalTag, 3),
    (Basis::UserPath, 2),
    (Basis::ActiveAccessKey, 1),
    (Basis::ExistingAccessKey, 1),
    (Basis::SessionPolicy, 2),
    (Basis::TrustPolicy, 2),
    (Basis::KeyPolicy, 1),
    (Basis::KeyTag, 1),
    (Basis::Alias, 1),
    (Basis::Grant, 1),
];

/// The caller of one race, and the key that it may use. Its policy and its group have the caller's name.
struct Parties {
    partition: &'static str,
    kind: Kind,
    name: String,
    key: String,
}

/// A caller that has its permission, with the writes that give and revoke it.
struct Permitted {
    parties: Parties,
    session: Session,
    permit: Call,
    revoke: Rival,
}

impl Parties {
    fn arn(&self) -> String {
        iam_arn(self.partition, ACCOUNT, &format!("{}/{}", self.kind.name().to_lowercase(), self.name))
    }

    fn policy_arn(&self) -> String {
        iam_arn(self.partition, ACCOUNT, &format!("policy/{}", self.name))
    }

    /// Returns a request about the caller. `<Kind>` in the action stands for its kind.
    fn about_caller(&self, action: &str, mut input: Value) -> Call {
        input[format!("{}Name", self.kind)] = json!(self.name);
        Call::iam(action.replace("<Kind>", self.kind.name()), input)
    }

    fn put_policy(&self, condition: Option<Value>) -> Call {
        self.about_caller(
            "Put<Kind>Policy",
            json!({ "PolicyName": "own", "PolicyDocument": policy("Allow", condition) }),
        )
    }

    fn put_group_policy(&self) -> Call {
        let input = json!({ "GroupName": self.name, "PolicyName": "own", "PolicyDocument": policy("Allow", None) });
        Call::iam("PutGroupPolicy", input)
    }

    fn create_grant(&self, grantee: &str) -> Call {
        let operations = ["CreateGrant", "DescribeKey"];
        Call::kms(
            CreateGrant,
            json!({ "KeyId": self.key, "Name": "own", "GranteePrincipal": grantee, "Operations": operations }),
        )
    }

    /// Returns the writes after which the caller's permission depends only on `basis`.
    fn preparation(&self, basis: Basis) -> Vec<Call> {
        let name = &self.name;
        let arn = self.policy_arn();
        let managed = Call::iam("CreatePolicy", json!({ "PolicyName": name, "PolicyDocument": policy("Allow", None) }));
        let denying_version =
            Call::iam("CreatePolicyVersion", json!({ "PolicyArn": arn, "PolicyDocument": policy("Deny", None) }));
        let create_group = Call::iam("CreateGroup", json!({ "GroupName": name }));
        let join_group = self.about_caller("AddUserToGroup", json!({ "GroupName": name }));
        let on_condition = |condition| vec![self.put_policy(Some(condition))];

        match basis {
            Basis::InlinePolicy | Basis::KeyPolicy | Basis::Grant | Basis::Organization(_) => Vec::new(),
            Basis::ActiveAccessKey | Basis::ExistingAccessKey | Basis::TrustPolicy => vec![self.put_policy(None)],
            Basis::AttachedPolicy => vec![managed],
            Basis::PolicyVersion => {
                vec![managed, denying_version, self.about_caller("Attach<Kind>Policy", json!({ "PolicyArn": arn }))]
            }
            Basis::SessionPolicy => vec![self.put_policy(None), managed, denying_version],
            Basis::Boundary => {
                let denying = json!({ "PolicyName": format!("{name}-deny"), "PolicyDocument": policy("Deny", None) });
                vec![self.put_policy(None), managed, Call::iam("CreatePolicy", denying)]
            }
            Basis::BoundaryVersion => {
                let limit = self.about_caller("Put<Kind>PermissionsBoundary", json!({ "PermissionsBoundary": arn }));
                vec![self.put_policy(None), managed, denying_version, limit]
            }
            Basis::Group => vec![create_group, self.put_group_policy()],
            Basis::GroupPolicy => vec![create_group, join_group],
            Basis::GroupPolicyVersion => {
                let attach = Call::iam("AttachGroupPolicy", json!({ "GroupName": name, "PolicyArn": arn }));
                vec![create_group, join_group, managed, denying_version, attach]
            }
            Basis::PrincipalTag => on_condition(Condition::CallerTag("a").to_json()),
            Basis::UserPath => on_condition(json!({ "ArnEquals": { "aws:PrincipalArn": self.arn() } })),
            Basis::KeyTag => on_condition(Condition::KeyTag("a").to_json()),
            Basis::Alias => on_condition(Condition::KeyAlias(ALIAS).to_json()),
        }
    }

    /// Returns the write that gives the permission, and the one that revokes it.
    fn permit_and_revoke(&self, basis: Basis, access_key: &str) -> (Call, Rival) {
        let key = &self.key;
        let arn = self.policy_arn();
        let set_status =
            |status| self.about_caller("UpdateAccessKey", json!({ "AccessKeyId": access_key, "Status": status }));

        let [permit, revoke] = match basis {
            Basis::Organization(kind) => {
                return (self.put_policy(None), Rival::Organization(organization_denying(kind, &self.arn())));
            }
            Basis::InlinePolicy => {
                [self.put_policy(None), self.about_caller("Delete<Kind>Policy", json!({ "PolicyName": "own" }))]
            }
            Basis::AttachedPolicy => ["Attach<Kind>Policy", "Detach<Kind>Policy"]
                .map(|action| self.about_caller(action, json!({ "PolicyArn": arn }))),
            Basis::PolicyVersion | Basis::SessionPolicy | Basis::BoundaryVersion | Basis::GroupPolicyVersion => {
                ["v1", "v2"].map(|version| {
                    Call::iam("SetDefaultPolicyVersion", json!({ "PolicyArn": arn, "VersionId": version }))
                })
            }
            Basis::Boundary => [arn.clone(), format!("{arn}-deny")]
                .map(|arn| self.about_caller("Put<Kind>PermissionsBoundary", json!({ "PermissionsBoundary": arn }))),
            Basis::Group => ["AddUserToGroup", "RemoveUserFromGroup"]
                .map(|action| self.about_caller(action, json!({ "GroupName": self.name }))),
            Basis::GroupPolicy => [
                self.put_group_policy(),
                Call::iam("DeleteGroupPolicy", json!({ "GroupName": self.name, "PolicyName": "own" })),
            ],
            Basis::PrincipalTag => [
                self.about_caller("Tag<Kind>", json!({ "Tags.member.1.Key": "team", "Tags.member.1.Value": "a" })),
                self.about_caller("Untag<Kind>", json!({ "TagKeys.member.1": "team" })),
            ],
            Basis::UserPath => ["/", "/other/"].map(|path| self.about_caller("UpdateUser", json!({ "NewPath": path }))),
            Basis::ActiveAccessKey => ["Active", "Inactive"].map(set_status),
            Basis::ExistingAccessKey => {
                [set_status("Active"), self.about_caller("DeleteAccessKey", json!({ "AccessKeyId": access_key }))]
            }
            Basis::TrustPolicy => ["Allow", "Deny"].map(|effect| {
                self.about_caller(
                    "UpdateAssumeRolePolicy",
                    json!({ "PolicyDocument": trust_document(self.partition, effect) }),
                )
            }),
            Basis::KeyPolicy => {
                let root = iam_arn(self.partition, ACCOUNT, "root");
                [json!([root, self.arn()]), json!(root)].map(|named| {
                    let statement =
                        json!({ "Effect": "Allow", "Principal": { "AWS": named }, "Action": "kms:*", "Resource": "*" });
                    Call::kms(PutKeyPolicy, json!({ "KeyId": key, "Policy": document(&statement) }))
                })
            }
            Basis::KeyTag => [
                Call::kms(TagResource, json!({ "KeyId": key, "Tags": [{ "TagKey": "team", "TagValue": "a" }] })),
                Call::kms(UntagResource, json!({ "KeyId": key, "TagKeys": ["team"] })),
            ],
            Basis::Alias => [
                Call::kms(CreateAlias, json!({ "AliasName": ALIAS, "TargetKeyId": key })),
                Call::kms(DeleteAlias, json!({ "AliasName": ALIAS })),
            ],
            Basis::Grant => [self.create_grant(&self.arn()), Call::kms(RevokeGrant, json!({ "KeyId": key }))],
        };
        (permit, Rival::Call(revoke))
    }
}

/// Returns a policy for all actions and resources.
fn policy(effect: &str, condition: Option<Value>) -> String {
    let mut statement = json!({ "Effect": effect, "Action": "*", "Resource": "*" });
    if let Some(condition) = condition {
        statement["Condition"] = condition;
    }
    document(&statement)
}

impl Model {
    /// Gives a new caller a permission, and revokes it during one of that caller's writes.
    pub(super) async fn race_revocation(&mut self) -> Step {
        let basis = self.rng.weighted(BASIS_WEIGHTS);
        let Permitted { parties, session, permit, revoke } = self.permit_new_caller(basis).await?;
        let use_key = Call::kms(DescribeKey, json!({ "KeyId": parties.key })).by(&session);
        self.complete(&use_key).await?;

        let guest = iam_arn(parties.partition, GUEST_ACCOUNT, "root");
        let restores = self.rng.percent(RESTORE_PERCENT);
        let write = if restores { permit } else { parties.create_grant(&guest) }.by(&session);
        let list = Call::kms(ListGrants, json!({ "KeyId": parties.key, "GranteePrincipal": guest }));
        let (has_succeeded, listed) = self.write_during(&write, &revoke, &list).await?;

        let problem = if self.race(&[use_key], &REJECTIONS).await?[0].is_some() {
            "kept its permission"
        } else if restores || has_succeeded == listed["Grants"][0].is_object() {
            return Ok(());
        } else if has_succeeded {
            "created a grant after the revocation was acknowledged"
        } else {
            "created a grant with a rejected request"
        };
        let caller = parties.arn();
        Err(Finding::new(CHECK, format_args!("{caller} {problem}, when its {} raced {revoke}", write.action)))
    }

    /// Gives a new caller a permission, and revokes it while the proposal of that caller's write is held.
    pub(super) async fn revoke_under_held_write(&mut self, basis: Basis, service: Service) -> Step {
        let Permitted { parties, session, revoke, .. } = self.permit_new_caller(basis).await?;
        let write = match service {
            Service::Kms => parties.create_grant(&iam_arn(parties.partition, GUEST_ACCOUNT, "root")),
            Service::Iam => Call::iam("CreateGroup", json!({ "GroupName": format!("{}-own", parties.name) })),
        };

        // A KMS write is proposed even without the permission, so its rejection alone would prove nothing.
        self.complete(&Call::kms(DescribeKey, json!({ "KeyId": parties.key })).by(&session)).await?;
        self.overtake(&write.by(&session), &revoke, &REJECTIONS).await
    }

    async fn permit_new_caller(&mut self, basis: Basis) -> Result<Permitted, Finding> {
        let (parties, session) = self.create_parties(basis).await?;
        let (permit, mut revoke) = parties.permit_and_revoke(basis, session.access_key());
        let permitted = self.complete(&permit).await?;
        if let (Basis::Grant, Rival::Call(revoke)) = (basis, &mut revoke) {
            revoke.input["GrantId"] = permitted["GrantId"].clone();
        }
        Ok(Permitted { parties, session, permit, revoke })
    }

    /// Creates a key, and a user or role with its credentials.
    async fn create_parties(&mut self, basis: Basis) -> Result<(Parties, Session), Finding> {
        let kind = match basis {
            Basis::Group
            | Basis::GroupPolicy
            | Basis::GroupPolicyVersion
            | Basis::UserPath
            | Basis::ActiveAccessKey
            | Basis::ExistingAccessKey => Kind::User,
            Basis::SessionPolicy | Basis::TrustPolicy => Kind::Role,
            _ => self.rng.pick(&[Kind::User, Kind::Role]),
        };
        let key = text(&self.complete(&Call::kms(CreateKey, json!({}))).await?["KeyMetadata"]["KeyId"]);
        let parties = Parties { partition: self.partition(), kind, name: self.next_race_name(), key };

        self.complete(&Call::create(parties.partition, kind, &parties.name)).await?;
        for call in parties.preparation(basis) {
            self.complete(&call).await?;
        }

        let session = if kind == Kind::User {
            Session::from_members(
                &self.complete(&parties.about_caller("CreateAccessKey", json!({}))).await?["AccessKey"],
            )
        } else if basis == Basis::TrustPolicy {
            Session::of_role_url(ACCOUNT, &parties.name, "race")
        } else {
            let limit = (basis == Basis::SessionPolicy).then(|| parties.policy_arn());
            let input =
                json!({ "RoleArn": parties.arn(), "RoleSessionName": "race", "PolicyArns.member.1.arn": limit });
            Session::from_members(&self.complete(&Call::new(Action::Sts("AssumeRole"), input)).await?["Credentials"])
        };
        Ok((parties, session))
    }

    /// Sends `write` and `revoke` at about the same time. Returns whether the write succeeded, and the response of a `read`
    /// that directly follows the revocation.
    async fn write_during(&mut self, write: &Call, revoke: &Rival, read: &Call) -> Result<(bool, Value), Finding> {
        let region = RegionIndex::FIRST;
        let follower = if self.rng.percent(BEHIND_PERCENT) { self.lag_control.hold(region).await } else { None };
        let writers_node = follower.unwrap_or_else(|| self.draw_node(region, None));
        let revokers_node = self.draw_node(region, follower);
        let [write_delay, revoke_delay] = [(); 2].map(|()| Duration::from_millis(self.rng.below(START_SPREAD_MS)));

        let writing = async {
            sleep(write_delay).await;
            self.send_racing(write, writers_node, &REJECTIONS).await
        };
        let revoking = async {
            sleep(revoke_delay).await;
            self.send_rival(revoke, revokers_node).await?;
            let response = self.send_racing(read, revokers_node, &[]).await;
            self.lag_control.send(LagRequest::Release);
            response
        };
        let (written, response) = join(writing, revoking).await;
        let response = response?.unwrap_or_default();
        Ok((written?.is_some(), response))
    }
}
