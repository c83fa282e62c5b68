//! The responses of the identity routes, which the node and its clients share.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::NewAccessKey;
use keyrum_state::{AccessKey, IamSettings, Organization, Stacks, State, StoredPolicy};
use keyrum_types::{PrincipalError, PrincipalName, Region};
use serde::{Deserialize, Serialize};

/// The response to `GET /identities`: all identities, without their secrets.
#[derive(Serialize, Deserialize)]
pub struct IdentityList {
    /// The home Region, which is the only Region that accepts changes to identities.
    pub home: String,
    /// The revision of the identities in the responding Region.
    #[serde(rename = "changes")]
    pub revision: u64,
    /// The declared accounts, and the other accounts in which IAM has created users, roles or policies.
    pub accounts: Vec<ListedAccount>,
    /// Whether the node runs with `--enforce-iam`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub enforces_iam: bool,
    /// The resources that templates have created, with their logical IDs.
    #[serde(default, skip_serializing_if = "Stacks::is_empty")]
    pub stacks: Stacks,
    /// The organization, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub organization: Option<ListedOrganization>,
}

/// The organization.
#[derive(Serialize, Deserialize)]
pub struct ListedOrganization {
    /// The organization's ID.
    pub id: String,
    /// The ID of the management account.
    pub management_account: String,
    /// The path of each member, or `None` if its units are unknown, by account ID.
    pub members: BTreeMap<String, Option<String>>,
    /// The control policies.
    pub policies: Vec<ListedControlPolicy>,
}

/// A service control policy or a resource control policy.
#[derive(Serialize, Deserialize)]
pub struct ListedControlPolicy {
    /// The name in the identity file, or the Terraform address.
    pub name: String,
    /// The ARN, which shows the policy's type.
    pub arn: String,
    /// The IDs of the root, units and accounts to which it is attached.
    pub targets: Vec<String>,
    /// The policy's text.
    pub document: String,
}

impl ListedOrganization {
    fn new(organization: &Organization) -> Self {
        let members = organization.members.keys().map(|account| (account.to_string(), organization.path_of(*account)));
        let policies = organization.policies.iter().enumerate().map(|(number, policy)| ListedControlPolicy {
            name: policy.name.clone(),
            arn: policy.arn.clone(),
            targets: organization.targets_of(number).map(str::to_owned).collect(),
            document: policy_text(&policy.document),
        });
        Self {
            id: organization.id.clone(),
            management_account: organization.management_account.to_string(),
            members: members.collect(),
            policies: policies.collect(),
        }
    }
}

/// An account.
#[derive(Default, Serialize, Deserialize)]
pub struct ListedAccount {
    /// The 12-digit account ID.
    pub id: String,
    /// `false` if only IAM has created identities in the account. Absent for a declared account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<bool>,
    /// The account alias.
    pub alias: Option<String>,
    /// The ID or path of the account's organization.
    pub organization: Option<String>,
    /// When the account was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// The access keys of the root user.
    pub access_keys: Vec<ListedAccessKey>,
    /// The IAM users.
    pub users: Vec<ListedUser>,
    /// The IAM roles.
    pub roles: Vec<ListedRole>,
}

/// The fields that users and roles have in common.
#[derive(Default, Serialize, Deserialize)]
pub struct ListedPrincipal {
    /// The name, without the IAM path.
    pub name: String,
    /// The ARN, which includes the IAM path.
    pub arn: String,
    /// The unique ID.
    pub id: String,
    /// When the user or role was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// The tags' values, by tag key.
    pub tags: BTreeMap<String, String>,
    /// The texts of the inline policies, by name.
    pub policies: BTreeMap<String, String>,
    /// The text of the permissions boundary.
    pub boundary: Option<String>,
    /// The ARNs of the attached managed policies.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub attached_policies: BTreeSet<String>,
}

/// An IAM user.
#[derive(Serialize, Deserialize)]
pub struct ListedUser {
    /// The user's names, tags and policies.
    #[serde(flatten)]
    pub principal: ListedPrincipal,
    /// The user's access keys.
    pub access_keys: Vec<ListedAccessKey>,
    /// The names of the user's groups.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<String>,
}

/// An IAM role.
#[derive(Serialize, Deserialize)]
pub struct ListedRole {
    /// The role's names, tags and policies.
    #[serde(flatten)]
    pub principal: ListedPrincipal,
    /// The text of the trust policy.
    pub trust: String,
    /// The maximum duration of a role session.
    pub max_session_seconds: u32,
}

/// An access key, without its secret.
#[derive(Default, Serialize, Deserialize)]
pub struct ListedAccessKey {
    /// The access key ID.
    pub id: String,
    /// Whether the access key can sign requests.
    pub active: bool,
    /// When the access key was created, in milliseconds since 1970.
    pub created_ms: u64,
}

impl IdentityList {
    /// Returns the ARNs of all users and roles.
    pub fn principal_arns(&self) -> Vec<String> {
        let principals = self.accounts.iter().flat_map(ListedAccount::principals);
        principals.map(|principal| principal.arn.clone()).collect()
    }

    /// Returns the full name of the principal with a name or a logical ID.
    pub fn resolve(&self, name: &PrincipalName) -> Result<PrincipalName, PrincipalError> {
        let arns = self.principal_arns();
        self.stacks.expand(name.clone(), &arns)?.resolve(&arns)
    }

    /// Returns the full name of a caller, which can also be an AWS service.
    pub fn resolve_caller(&self, name: &PrincipalName) -> Result<PrincipalName, PrincipalError> {
        match name {
            PrincipalName::Bare(service) if keyrum_authz::is_service_name(service) => Ok(name.clone()),
            _ => self.resolve(name),
        }
    }

    /// Returns whether a user or a root user has the access key with this ID.
    pub fn has_access_key(&self, id: &str) -> bool {
        self.accounts.iter().any(|account| {
            let of_users = account.users.iter().flat_map(|user| &user.access_keys);
            of_users.chain(&account.access_keys).any(|key| key.id == id)
        })
    }

    /// Lists the identities in a Region's state.
    pub(super) fn new(home: &Region, state: &State) -> Self {
        let partition = state.region().partition();
        let boundary = |document: &Option<StoredPolicy>, iam: &IamSettings| {
            state.boundary_of(document.as_ref(), iam).flatten().map(policy_text)
        };

        let ids: BTreeSet<_> = state.identities().filter_map(|row| row.identity.name().account()).collect();
        let accounts = ids.into_iter().map(|id| {
            let users = state.users(id).map(|user| ListedUser {
                principal: ListedPrincipal {
                    name: user.name.clone(),
                    arn: user.arn(partition),
                    id: user.id.clone(),
                    created_ms: user.created.0,
                    tags: user.tags.clone(),
                    policies: policy_texts(&user.policies),
                    boundary: boundary(&user.boundary, &user.iam),
                    attached_policies: user.iam.attached.clone(),
                },
                access_keys: list_access_keys(&user.access_keys),
                groups: state.groups_of(&user.iam).map(|group| group.name.clone()).collect(),
            });
            let roles = state.roles(id).map(|role| ListedRole {
                principal: ListedPrincipal {
                    name: role.name.clone(),
                    arn: role.arn(partition),
                    id: role.id.clone(),
                    created_ms: role.created.0,
                    tags: role.tags.clone(),
                    policies: policy_texts(&role.policies),
                    boundary: boundary(&role.boundary, &role.iam),
                    attached_policies: role.iam.attached.clone(),
                },
                trust: state.unbind_policy(role.trust.text()).into_owned(),
                max_session_seconds: role.session_seconds_max,
            });
            let account = state.account(id);
            ListedAccount {
                id: id.to_string(),
                declared: account.is_none().then_some(false),
                alias: account.and_then(|account| account.alias.clone()),
                organization: account.and_then(|account| account.organization.clone()),
                created_ms: account.map_or(0, |account| account.created.0),
                access_keys: list_access_keys(account.map_or(&[], |account| &account.access_keys)),
                users: users.collect(),
                roles: roles.collect(),
            }
        });

        Self {
            home: home.as_str().to_owned(),
            revision: state.identity_replication().map_or(0, |replication| replication.revision),
            accounts: accounts.collect(),
            enforces_iam: false,
            stacks: Vec::from_iter(state.stacks().iter().filter(|entry| !entry.kind().is_in_baseline()).cloned())
                .into(),
            organization: state.organization().map(ListedOrganization::new),
        }
    }
}

impl ListedAccount {
    /// Returns the account's users, followed by its roles.
    pub fn principals(&self) -> impl Iterator<Item = &ListedPrincipal> {
        let users = self.users.iter().map(|user| &user.principal);
        users.chain(self.roles.iter().map(|role| &role.principal))
    }
}

fn policy_text(policy: &StoredPolicy) -> String {
    policy.text().to_owned()
}

fn policy_texts(policies: &BTreeMap<String, StoredPolicy>) -> BTreeMap<String, String> {
    let texts = policies.iter();
    texts.map(|(name, policy)| (name.clone(), policy_text(policy))).collect()
}

fn list_access_keys(keys: &[AccessKey]) -> Vec<ListedAccessKey> {
    let listed =
        keys.iter().map(|key| ListedAccessKey { id: key.id.clone(), active: key.active, created_ms: key.created.0 });
    listed.collect()
}

/// The response to `POST /identities`. It can hold secrets, so it does not implement `Debug`.
#[derive(Default, Serialize, Deserialize)]
pub struct IdentityChange {
    /// The result of `apply`.
    #[serde(flatten)]
    pub applied: Option<ApplySummary>,
    /// The result of `create-access-key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key: Option<GeneratedAccessKey>,
    /// Which Regions have the change, unless the node could not determine that.
    #[serde(flatten)]
    pub replication: Option<ReplicationStatus>,
}

/// What applying an identity file did.
#[derive(Default, Serialize, Deserialize)]
pub struct ApplySummary {
    /// The names of the identities that were created.
    #[serde(rename = "made")]
    pub created: Vec<String>,
    /// The names of the identities that were overwritten.
    pub replaced: Vec<String>,
    /// The number of identities that already matched the file.
    #[serde(rename = "same")]
    pub unchanged: usize,
    /// The identities that differ from the file and were left unchanged.
    #[serde(rename = "differs")]
    pub differing: Vec<DifferingIdentity>,
    /// The names of the identities that were deleted earlier and were not recreated.
    pub deleted: Vec<String>,
    /// The access keys whose secrets the node generated.
    pub access_keys: Vec<GeneratedAccessKey>,
    /// The sentences about what a start has removed, or has left although the file lacks it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Whether a start has left the file to a later one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_postponed: bool,
}

/// An identity that differs from its declaration in the file.
#[derive(Serialize, Deserialize)]
pub struct DifferingIdentity {
    /// The identity's name.
    pub name: String,
    /// The fields that differ.
    #[serde(rename = "in")]
    pub fields: Vec<String>,
}

/// A new access key with its secret, which is returned only once.
#[derive(Serialize, Deserialize)]
pub struct GeneratedAccessKey {
    /// The access key ID.
    pub id: String,
    /// The secret access key.
    pub secret: String,
}

impl From<&NewAccessKey> for GeneratedAccessKey {
    fn from(key: &NewAccessKey) -> Self {
        Self { id: key.id.clone(), secret: key.secret.as_str().to_owned() }
    }
}

/// How far a change to identities has been replicated.
#[derive(Serialize, Deserialize)]
pub struct ReplicationStatus {
    /// The Regions that have applied the change.
    #[serde(rename = "has")]
    pub applied_in: Vec<String>,
    /// The Regions that have yet to receive it.
    #[serde(rename = "waits")]
    pub pending_in: Vec<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a renamed field, and an absent part of the response that becomes null or empty.
    #[test]
    fn changes_keep_their_released_format() {
        let key = json!({ "id": "A", "secret": "s" });
        for released in [
            json!({}),
            json!({ "access_key": key, "has": ["us-east-1"], "waits": [] }),
            json!({
                "made": ["a"], "replaced": [], "same": 1, "differs": [{ "name": "b", "in": ["tags"] }],
                "deleted": [], "access_keys": [key],
            }),
        ] {
            let change: IdentityChange = serde_json::from_str(&released.to_string()).unwrap();
            assert_eq!(json!(change), released);
        }
    }
}
