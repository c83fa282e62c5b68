//! The admin routes that list and change identities, and the format of an identity file.
//!
//! After a change, the node waits up to 10 seconds for it to reach the other Regions, and reports which have it.

mod organization;
mod responses;

use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_service::{
    AccessKeyPlan, AccountPlan, IdentityError, IdentityFileLocation, IdentityFileStart, IdentityReport, LockoutCheck,
    RolePlan, Service, ServiceError, UserPlan,
};
use keyrum_state::{IdentityName, Organization, Refusal};
use keyrum_types::{AccountId, PrincipalError, PrincipalName};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::time::Instant;
use zeroize::Zeroizing;

use self::organization::OrganizationForm;
pub use self::responses::{
    ApplySummary, DifferingIdentity, GeneratedAccessKey, IdentityChange, IdentityList, ListedAccessKey, ListedAccount,
    ListedControlPolicy, ListedOrganization, ListedPrincipal, ListedRole, ListedUser, ReplicationStatus,
};
use super::AdminError;

/// How long the node waits for a change to reach the other Regions before it responds.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// An identity file is a list of accounts with their users and roles, and optionally their organization.
#[derive(Clone, Deserialize, Serialize, Default)]
#[serde(deny_unknown_fields)]
pub struct IdentitiesForm {
    /// The accounts, each in an `[[account]]` table.
    #[serde(default, rename = "account")]
    accounts: Vec<AccountForm>,
    /// The organization, with its service control policies and resource control policies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    organization: Option<OrganizationForm>,
}

// Each `Form` type is the serialized form of one part of the file. They hold secrets, so they do not implement `Debug`.
/// An AWS account.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct AccountForm {
    /// The 12-digit account id, in quotes.
    id: String,
    /// The account alias: 3 to 63 lowercase letters, digits and hyphens.
    #[serde(default)]
    alias: Option<String>,
    /// The organization that the account belongs to. An id such as `"o-a1b2c3d4e5"` sets `aws:PrincipalOrgID` and
    /// `aws:ResourceOrgID`. A path such as `"o-a1b2c3d4e5/r-ab12/ou-ab12-11111111/"` also sets `aws:PrincipalOrgPaths`
    /// and `aws:ResourceOrgPaths`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    organization: Option<String>,
    /// The access keys of the account's root user, at most two.
    #[serde(default)]
    access_keys: Vec<KeyForm>,
    /// The account's IAM users, each in an `[[account.user]]` table.
    #[serde(default, rename = "user")]
    users: Vec<UserForm>,
    /// The account's IAM roles, each in an `[[account.role]]` table.
    #[serde(default, rename = "role")]
    roles: Vec<RoleForm>,
}

/// An access key of an account's root user or of an IAM user.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "a table such as { id = \"AKIA...\" }")]
struct KeyForm {
    /// The access key id: 16 to 128 letters, digits and underscores. The id must be unique, must not consist only of
    /// digits, and must not start with `ASIA`.
    id: String,
    /// The secret access key. Default: a random secret, which is printed when the access key is created.
    #[serde(default)]
    secret: Option<String>,
    /// Whether the access key can be used to sign requests.
    #[serde(default = "yes")]
    active: bool,
}

/// An IAM user.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct UserForm {
    /// The user name: 1 to 64 letters, digits and characters from `_+=,.@-`.
    name: String,
    /// The IAM path in the user's ARN, such as `"/engineering/"`. It starts and ends with `/` and has at most 512
    /// characters.
    #[serde(default = "root_path")]
    path: String,
    /// The user's tags, at most 50. Policies can refer to a tag as `aws:PrincipalTag/KEY`.
    #[serde(default)]
    tags: BTreeMap<String, String>,
    /// The user's inline policies, by name. Together they may have 10,240 characters, not counting whitespace.
    #[serde(default)]
    policies: BTreeMap<String, Document>,
    /// The user's permissions boundary. It may have 6,144 characters, not counting whitespace.
    #[serde(default)]
    boundary: Option<Document>,
    /// The user's access keys, at most two.
    #[serde(default)]
    access_keys: Vec<KeyForm>,
}

/// An IAM role, which callers assume with STS AssumeRole.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct RoleForm {
    /// The role name: 1 to 64 letters, digits and characters from `_+=,.@-`.
    name: String,
    /// The IAM path in the role's ARN, such as `"/ci/"`. It starts and ends with `/` and has at most 512 characters.
    #[serde(default = "root_path")]
    path: String,
    /// The role's tags, at most 50. Policies can refer to a tag as `aws:PrincipalTag/KEY`.
    #[serde(default)]
    tags: BTreeMap<String, String>,
    /// The trust policy, which determines who may assume the role. It may have 8,192 characters, not counting
    /// whitespace.
    trust: Document,
    /// The role's inline policies, by name. Together they may have 10,240 characters, not counting whitespace.
    #[serde(default)]
    policies: BTreeMap<String, Document>,
    /// The role's permissions boundary. It may have 6,144 characters, not counting whitespace.
    #[serde(default)]
    boundary: Option<Document>,
    /// The maximum duration of a role session in seconds, from 3600 to 43200. Default: `3600`.
    #[serde(default)]
    max_session_seconds: Option<u32>,
}

/// A policy document, written as JSON text or as a table with the same structure.
#[derive(Clone, Deserialize, Serialize)]
#[serde(untagged)]
enum Document {
    Text(String),
    Table(Map<String, Value>),
}

impl Document {
    fn text(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Table(table) => json!(table).to_string(),
        }
    }
}

fn yes() -> bool {
    true
}

fn root_path() -> String {
    "/".to_owned()
}

/// Why an identity file is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityFileError {
    /// An account id does not consist of 12 digits.
    #[error("{id:?} is not a valid account id: expected 12 digits in quotes")]
    InvalidAccountId {
        /// The id as written in the file.
        id: String,
    },
    /// Two identities have the same name.
    #[error("{name} is declared twice")]
    DuplicateIdentity {
        /// The repeated name.
        name: IdentityName,
    },
    /// Two access keys have the same id.
    #[error("the access key {id} is declared twice")]
    DuplicateAccessKey {
        /// The repeated id.
        id: String,
    },
    /// The `[organization]` table is invalid.
    #[error("the organization is invalid: {problem}")]
    InvalidOrganization {
        /// The cause. It starts with `the policy NAME` if it is about one policy.
        problem: String,
    },
}

impl IdentitiesForm {
    /// Converts the file to one plan per account. A plan lists the identities that the account must have. This checks
    /// only account ids and duplicates; the state machine checks the rest when the plan is applied.
    pub fn plan(&self) -> Result<Vec<AccountPlan>, IdentityFileError> {
        let plan = self.accounts.iter().map(AccountForm::plan);
        let plan: Vec<AccountPlan> = plan.collect::<Result<_, _>>()?;
        check_unique(&plan)?;
        Ok(plan)
    }

    /// Replaces each `file` of a control policy with the text that `read` returns for it. A node reads no such file.
    pub fn read_policy_files(
        &mut self,
        read: impl Fn(&str) -> Result<String, String>,
    ) -> Result<(), IdentityFileError> {
        let result = self.organization.as_mut().map_or(Ok(()), |form| form.read_files(read));
        result.map_err(|problem| IdentityFileError::InvalidOrganization { problem })
    }

    /// Returns the file's organization, with ARNs of `partition`. `accounts` is the file's [`plan`](Self::plan).
    pub fn organization(
        &self,
        accounts: &[AccountPlan],
        partition: &str,
    ) -> Result<Option<Organization>, IdentityFileError> {
        let organization = self.organization.as_ref().map(|form| form.to_organization(accounts, partition));
        organization.transpose().map_err(|problem| IdentityFileError::InvalidOrganization { problem })
    }
}

fn check_unique(plan: &[AccountPlan]) -> Result<(), IdentityFileError> {
    let mut names = Vec::new();
    let mut access_key_ids = Vec::new();
    for account in plan {
        names.push(IdentityName::Account(account.account));
        for user in &account.users {
            names.push(IdentityName::User(account.account, user.name.clone()));
        }
        for role in &account.roles {
            names.push(IdentityName::Role(account.account, role.name.clone()));
        }
        let keys = account.users.iter().flat_map(|user| &user.access_keys);
        access_key_ids.extend(keys.chain(&account.access_keys).map(|key| key.id.clone()));
    }

    names.sort_unstable();
    access_key_ids.sort_unstable();
    if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        let name = pair[0].clone();
        return Err(IdentityFileError::DuplicateIdentity { name });
    }
    match access_key_ids.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(IdentityFileError::DuplicateAccessKey { id: pair[0].clone() }),
        None => Ok(()),
    }
}

impl AccountForm {
    fn plan(&self) -> Result<AccountPlan, IdentityFileError> {
        let account: AccountId =
            self.id.parse().map_err(|_| IdentityFileError::InvalidAccountId { id: self.id.clone() })?;
        Ok(AccountPlan {
            account,
            alias: self.alias.clone(),
            organization: self.organization.clone(),
            access_keys: access_key_plans(&self.access_keys),
            users: self.users.iter().map(UserForm::plan).collect(),
            roles: self.roles.iter().map(RoleForm::plan).collect(),
        })
    }
}

impl UserForm {
    fn plan(&self) -> UserPlan {
        UserPlan {
            name: self.name.clone(),
            path: self.path.clone(),
            tags: self.tags.clone(),
            policies: policy_texts(&self.policies),
            boundary: self.boundary.as_ref().map(Document::text),
            access_keys: access_key_plans(&self.access_keys),
        }
    }
}

impl RoleForm {
    fn plan(&self) -> RolePlan {
        RolePlan {
            name: self.name.clone(),
            path: self.path.clone(),
            tags: self.tags.clone(),
            trust: self.trust.text(),
            policies: policy_texts(&self.policies),
            boundary: self.boundary.as_ref().map(Document::text),
            session_seconds_max: self.max_session_seconds,
        }
    }
}

fn access_key_plans(forms: &[KeyForm]) -> Vec<AccessKeyPlan> {
    let key = |form: &KeyForm| AccessKeyPlan {
        id: form.id.clone(),
        secret: form.secret.clone().map(Zeroizing::new),
        active: form.active,
    };
    forms.iter().map(key).collect()
}

fn policy_texts(documents: &BTreeMap<String, Document>) -> BTreeMap<String, String> {
    let text = |(name, document): (&String, &Document)| (name.clone(), document.text());
    documents.iter().map(text).collect()
}

/// The body of `POST /identities`. The `name` of an identity is a [`PrincipalName`], and an `id` is an access key ID.
#[derive(Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
#[expect(missing_docs, reason = "the comments of the enum and its variants describe the fields")]
pub enum IdentityAction {
    /// Creates the identities of a file. With `replace`, it also overwrites those that differ, and remembers their `file`.
    Apply {
        identities: IdentitiesForm,
        #[serde(default)]
        replace: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        file: Option<IdentityFileLocation>,
    },
    /// Applies a file at a start: creates what is new and, with `applies_edits`, applies what has changed in the file
    /// since the last start. A node that is started on its own sets `node`.
    Load {
        identities: IdentitiesForm,
        file: IdentityFileLocation,
        node: Option<String>,
        applies_edits: bool,
        #[serde(default)]
        lockout_check: LockoutCheck,
    },
    /// Deletes an identity. The name can also be the organization's ID.
    Delete { name: String },
    /// Generates an access key for a user, or for an account's root user.
    CreateAccessKey { name: String },
    /// Enables or disables an access key.
    SetAccessKey { id: String, active: bool },
    /// Deletes an access key.
    DeleteAccessKey { id: String },
    /// Replaces the key that encrypts session tokens.
    RotateSessionKey,
    /// Sets the text of the inline policy named `policy` to `document`.
    PutPolicy { name: String, policy: String, document: String },
    /// Deletes the inline policy named `policy`.
    DeletePolicy { name: String, policy: String },
}

/// Returns the identity that a name selects.
async fn require_name(service: &Service, text: &str) -> Result<IdentityName, AdminError> {
    let name = match parse_name(text, &[]) {
        // Only a name without an account needs the current identities.
        Err(PrincipalError::Unknown(..)) => {
            let state = service.log().latest_identities().await?;
            if state.organization().is_some_and(|organization| organization.id == text) {
                return Ok(IdentityName::Organization);
            }
            let arns = state.principal_arns();
            let expanded = text.parse().and_then(|name| state.stacks().expand(name, &arns));
            expanded.and_then(|name| parse_name(&name.to_string(), &arns))
        }
        name => name,
    };
    name.map_err(|error| AdminError(400, error.to_string()))
}

/// Parses the name of a principal, managed policy, group or instance profile. A name without an account is looked up
/// in `arns`.
fn parse_name(text: &str, arns: &[String]) -> Result<IdentityName, PrincipalError> {
    if let Some((account, resource)) = PrincipalName::split_account(text) {
        let name = resource.rsplit('/').next().unwrap_or_default().to_owned();
        match resource.split_once('/') {
            Some(("policy", _)) => return Ok(IdentityName::Policy(account, name)),
            Some(("group", _)) => return Ok(IdentityName::Group(account, name)),
            Some(("instance-profile", _)) => {
                return Ok(IdentityName::InstanceProfile(account, name));
            }
            _ => {}
        }
    }
    let mut name: PrincipalName = text.parse()?;
    if name.account().is_none() {
        name = name.resolve(arns)?;
    }
    match identity_of(&name) {
        // A change that is meant for one session must not affect its role.
        Some(identity) if !matches!(name, PrincipalName::Session(..)) => Ok(identity),
        _ => Err(PrincipalError::Invalid(text.to_owned())),
    }
}

/// Returns the identity behind a principal, or `None` if its name lacks the account.
pub(crate) fn identity_of(principal: &PrincipalName) -> Option<IdentityName> {
    let account = principal.account()?;
    match principal {
        PrincipalName::Account(_) | PrincipalName::Root(_) => Some(IdentityName::Account(account)),
        PrincipalName::User(user) => Some(IdentityName::User(account, user.name.clone())),
        PrincipalName::Role(role) | PrincipalName::Session(role, _) => {
            Some(IdentityName::Role(account, role.name.clone()))
        }
        PrincipalName::Bare(_) => None,
    }
}

/// Executes an action, and reports which Regions have received the change.
pub(super) async fn change(service: &Service, action: IdentityAction) -> Result<Value, AdminError> {
    let mut response = IdentityChange::default();
    let changed_identities = match action {
        IdentityAction::Apply { identities, replace, file } => {
            let (plan, organization) = plan_for(service, &identities)?;
            let (manager, organization) = (service.identities(), organization.as_ref());
            let report = match file {
                Some(file) if replace => Box::pin(manager.apply_identity_file(&plan, organization, &file)).await?,
                _ => Box::pin(manager.apply_identities(&plan, organization, replace)).await?,
            };
            response.applied = Some(summary_of(&report));
            report.changed()
        }
        IdentityAction::Load { identities, file, node, applies_edits, lockout_check } => {
            let (plan, organization) = plan_for(service, &identities)?;
            let start = IdentityFileStart { file, node: node.as_deref(), applies_edits, lockout_check };
            let report = Box::pin(service.identities().load_identities(&plan, organization.as_ref(), &start)).await?;
            response.applied = Some(summary_of(&report));
            report.changed()
        }
        IdentityAction::Delete { name } => {
            let name = require_name(service, &name).await?;
            service.identities().delete_identity(&name).await?;
            vec![name]
        }
        IdentityAction::CreateAccessKey { name } => {
            let name = require_name(service, &name).await?;
            let key = service.identities().create_access_key(&name).await?;
            response.access_key = Some(GeneratedAccessKey::from(&key));
            vec![name]
        }
        IdentityAction::SetAccessKey { id, active } => {
            let owner = service.identities().access_key_owner(&id).await?;
            service.identities().set_access_key_active(&id, active).await?;
            vec![owner]
        }
        IdentityAction::DeleteAccessKey { id } => {
            let owner = service.identities().access_key_owner(&id).await?;
            service.identities().delete_access_key(&id).await?;
            vec![owner]
        }
        IdentityAction::RotateSessionKey => service.identities().rotate_session_key().await?,
        IdentityAction::PutPolicy { name, policy, document } => {
            let name = require_name(service, &name).await?;
            let document = Some(document.as_str());
            service.identities().put_identity_policy(&name, &policy, document).await?;
            vec![name]
        }
        IdentityAction::DeletePolicy { name, policy } => {
            let name = require_name(service, &name).await?;
            service.identities().put_identity_policy(&name, &policy, None).await?;
            vec![name]
        }
    };

    response.replication = wait_for_replication(service, &changed_identities).await;
    Ok(json!(response))
}

/// Returns the accounts and the organization of a file, for the partition of a node.
fn plan_for(service: &Service, form: &IdentitiesForm) -> Result<(Vec<AccountPlan>, Option<Organization>), AdminError> {
    let invalid = |error: IdentityFileError| AdminError(400, error.to_string());
    let plan = form.plan().map_err(invalid)?;
    let organization = form.organization(&plan, service.region().partition()).map_err(invalid)?;
    Ok((plan, organization))
}

fn summary_of(report: &IdentityReport) -> ApplySummary {
    let differing = report.differing.iter();
    let differing =
        differing.map(|(name, fields)| DifferingIdentity { name: name.to_string(), fields: to_strings(fields) });
    ApplySummary {
        created: to_strings(&report.created),
        replaced: to_strings(&report.replaced),
        unchanged: report.unchanged,
        differing: differing.collect(),
        deleted: to_strings(&report.deleted),
        access_keys: report.generated_keys.iter().map(Into::into).collect(),
        notes: report.notes.clone(),
        is_postponed: report.is_postponed,
    }
}

/// Waits for a change to reach the other Regions, and returns which have it. The change is committed, so a failure to
/// query them is not an error.
async fn wait_for_replication(service: &Service, changed: &[IdentityName]) -> Option<ReplicationStatus> {
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    let replication = service.identities().wait_for_identity_replication(changed, deadline).await;
    replication.ok().map(|replication| ReplicationStatus {
        applied_in: to_strings(&replication.applied),
        pending_in: to_strings(&replication.pending),
    })
}

fn to_strings(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// Returns all identities, without their secrets.
pub(super) async fn list(service: &Service) -> Result<Value, AdminError> {
    let home = service.identities().identity_home();
    let state = service.log().latest_identities().await?;
    let enforces_iam = service.identities().enforcement() == keyrum_state::Enforcement::AllAccounts;
    Ok(json!(IdentityList { enforces_iam, ..IdentityList::new(&home, &state) }))
}

impl From<IdentityError> for AdminError {
    fn from(error: IdentityError) -> Self {
        let status = match &error {
            IdentityError::NotHomeRegion { .. } | IdentityError::Contended { .. } => 409,
            IdentityError::NoSuchAccessKey { .. }
            | IdentityError::NoSuchPolicy { .. }
            | IdentityError::OrganizationConflict(_)
            | IdentityError::Lockout(_)
            | IdentityError::CannotHave { .. } => 400,
            IdentityError::PlanRejected(refusal) | IdentityError::Service(ServiceError::Refused(refusal)) => {
                match refusal {
                    Refusal::FeatureLevelTooLow { .. } => 503,
                    Refusal::NotReconciled { .. } => 409,
                    _ => 400,
                }
            }
            IdentityError::Service(_) => 503,
        };
        Self(status, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Catches a name that is parsed as the wrong identity, and an invalid name that is accepted.
    #[test]
    fn identity_names_are_parsed() {
        let account = "111122223333".parse().unwrap();
        let user = IdentityName::User(account, "ada".to_owned());
        let role = IdentityName::Role(account, "ops".to_owned());
        for (text, name) in [
            ("111122223333", IdentityName::Account(account)),
            ("arn:aws:iam::111122223333:root", IdentityName::Account(account)),
            ("111122223333:user/ada", user.clone()),
            ("arn:aws:iam::111122223333:user/eng/ada", user),
            ("111122223333:role/ops", role.clone()),
            ("arn:aws-cn:iam::111122223333:role/ops", role),
        ] {
            assert_eq!(parse_name(text, &[]), Ok(name), "{text}");
        }
        for bad in
            ["", "ada", "1111", "111122223333:ada", "111122223333:mfa/m", "arn:aws:sts::111122223333:assumed-role/a/b"]
        {
            assert!(parse_name(bad, &[]).is_err(), "{bad}");
        }
    }

    /// Catches a field that is lost in the conversion to a plan, and an invalid id or a duplicate that is accepted.
    #[test]
    fn identity_files_are_converted_to_plans() {
        let form = |value: Value| -> IdentitiesForm { serde_json::from_value(value).unwrap() };
        let plan = form(json!({ "account": [{
            "id": "111122223333",
            "access_keys": [{ "id": "AKIA1", "secret": "s" }],
            "user": [{ "name": "ada", "policies": { "p": { "Statement": [] } } }],
            "role": [{ "name": "ops", "trust": "{}", "max_session_seconds": 7200 }],
        }] }))
        .plan();
        let plan = plan.ok().unwrap();
        let [account] = &plan[..] else { panic!() };
        assert_eq!(account.access_keys[0].secret.as_ref().unwrap().as_str(), "s");
        assert!(account.access_keys[0].active);
        let user = &account.users[0];
        assert_eq!((user.path.as_str(), user.policies["p"].as_str()), ("/", r#"{"Statement":[]}"#));
        let role = &account.roles[0];
        assert_eq!((role.trust.as_str(), role.session_seconds_max), ("{}", Some(7200)));

        // An invalid account ID, a duplicate user and a duplicate access key are each rejected.
        let error_of = |value: Value| form(value).plan().err().unwrap();
        let account = |more: Value| {
            let mut account = json!({ "id": "111122223333" });
            account.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            json!({ "account": [account] })
        };
        assert_matches!(error_of(json!({ "account": [{ "id": "1" }] })), IdentityFileError::InvalidAccountId { .. });
        let duplicates = json!([{ "name": "a" }, { "name": "a" }]);
        assert_matches!(error_of(account(json!({ "user": duplicates }))), IdentityFileError::DuplicateIdentity { .. });
        let key = json!([{ "id": "AKIA1" }]);
        let user = json!([{ "name": "a", "access_keys": key }]);
        let both = account(json!({ "access_keys": key, "user": user }));
        assert_matches!(error_of(both), IdentityFileError::DuplicateAccessKey { .. });
    }
}
