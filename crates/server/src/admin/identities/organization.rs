//! The `[organization]` table of an identity file.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::ControlKind;
use keyrum_service::AccountPlan;
use keyrum_state::{ControlPolicy, ORGANIZATION_BYTES_MAX, Organization};
use keyrum_types::AccountId;
use serde::{Deserialize, Serialize};

use super::Document;

/// The document of `FullAWSAccess`, which AWS manages.
const FULL_ACCESS: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}"#;

/// An organization of AWS Organizations.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OrganizationForm {
    /// The organization's id, such as `"o-a1b2c3d4e5"`.
    id: String,
    /// The id of its root, such as `"r-ab12"`.
    root: String,
    /// The 12-digit id of the management account, in quotes. No control policy applies to its principals or its keys.
    management_account: String,
    /// The member accounts, by id. Each has the ids of its organizational units, from the root down, or `[]` if it is
    /// in the root. This does not declare an account. An account whose `organization` names this one is a member too.
    #[serde(default)]
    members: BTreeMap<String, Vec<String>>,
    /// The policies that limit the members' principals, each in an `[[organization.service_control_policy]]` table.
    #[serde(default, rename = "service_control_policy")]
    service_policies: Vec<ControlPolicyForm>,
    /// The policies that limit access to the members' keys, each in an `[[organization.resource_control_policy]]`
    /// table.
    #[serde(default, rename = "resource_control_policy")]
    resource_policies: Vec<ControlPolicyForm>,
}

/// A service control policy or a resource control policy.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct ControlPolicyForm {
    /// The name by which reports refer to the policy. The service control policy `FullAWSAccess` needs no document.
    name: String,
    /// The id in the policy's ARN, which denial messages name. Default: `p-` and the name.
    #[serde(default)]
    id: Option<String>,
    /// The ids of the root, the organizational units and the accounts to which the policy is attached.
    targets: Vec<String>,
    /// The policy. A service control policy may have 10,240 characters and a resource control policy 5,120, not
    /// counting whitespace.
    #[serde(default)]
    document: Option<Document>,
    /// A JSON file that has the policy, instead of `document`. The path is relative to the identity file.
    #[serde(default)]
    file: Option<String>,
}

impl OrganizationForm {
    /// Replaces each policy's `file` with the text that `read` returns for it. Stops once the texts exceed the
    /// organization's limit.
    pub(super) fn read_files(&mut self, read: impl Fn(&str) -> Result<String, String>) -> Result<(), String> {
        let mut bytes = 0;
        for policy in self.service_policies.iter_mut().chain(&mut self.resource_policies) {
            if policy.document.is_none()
                && let Some(file) = policy.file.take()
            {
                let text = read(&file).map_err(|cause| format!("the policy {}: cannot read {cause}", policy.name))?;
                bytes += text.len();
                if bytes > ORGANIZATION_BYTES_MAX {
                    return Err(format!(
                        "the policy {} brings the policy files to {bytes} bytes, but the limit is {ORGANIZATION_BYTES_MAX}",
                        policy.name
                    ));
                }
                policy.document = Some(Document::Text(text));
            }
        }
        Ok(())
    }

    /// Returns the organization, with ARNs of `partition`. The state machine checks its IDs and documents.
    pub(super) fn to_organization(&self, accounts: &[AccountPlan], partition: &str) -> Result<Organization, String> {
        let management_account = parse_account(&self.management_account)?;
        let mut organization = Organization {
            id: self.id.clone(),
            root: self.root.clone(),
            management_account,
            members: self.members(accounts)?,
            policies: Vec::new(),
            attachments: BTreeMap::new(),
            restricted_targets: BTreeSet::new(),
        };
        organization.members.entry(management_account).or_insert(Some(Vec::new()));
        check_parents(&organization)?;
        for account in accounts {
            organization.check_membership(account.account, account.organization.as_deref())?;
        }

        let units = organization.members.values().flatten().flatten().chain([&self.root]).cloned();
        let targets = BTreeSet::from_iter(organization.members.keys().map(AccountId::to_string).chain(units));
        let has_unplaced = organization.unplaced_members().next().is_some();
        let is_target = |id: &str| targets.contains(id) || has_unplaced && id.starts_with("ou-");

        let mut names = BTreeSet::new();
        let service = self.service_policies.iter().map(|form| (ControlKind::Service, form));
        for (kind, form) in service.chain(self.resource_policies.iter().map(|form| (ControlKind::Resource, form))) {
            let name = &form.name;
            if !names.insert(name) {
                return Err(format!("the policy {name} is declared twice"));
            }
            if let Some(unknown) = form.targets.iter().find(|id| !is_target(id)) {
                return Err(format!(
                    "the policy {name} has the target {unknown:?}, which is neither the root, nor a member, nor a \
                     member's organizational unit"
                ));
            }
            let policy = form.to_policy(kind, &organization, partition)?;
            organization.add_policy(policy, form.targets.iter().cloned());
        }

        // The state machine checks the size only after it has parsed every policy.
        organization.check_size()?;
        organization.restrict_targets(&BTreeSet::new());
        Ok(organization)
    }

    /// Returns the listed members, and the accounts whose own `organization` names this one.
    fn members(&self, accounts: &[AccountPlan]) -> Result<BTreeMap<AccountId, Option<Vec<String>>>, String> {
        let mut members = BTreeMap::new();
        for account in accounts {
            let mut ids = account.organization.iter().flat_map(|path| path.split_terminator('/'));
            if ids.next() == Some(self.id.as_str()) {
                // Only a path has a root, and so shows the units.
                let units = ids.next().map(|_root| ids.map(str::to_owned).collect());
                members.insert(account.account, units);
            }
        }
        for (account, units) in &self.members {
            members.insert(parse_account(account)?, Some(units.clone()));
        }
        Ok(members)
    }
}

impl ControlPolicyForm {
    fn to_policy(
        &self,
        kind: ControlKind,
        organization: &Organization,
        partition: &str,
    ) -> Result<ControlPolicy, String> {
        let name = self.name.clone();
        let document = match (&self.document, &self.file) {
            (Some(document), None) => document.text(),
            (None, None) if kind == ControlKind::Service && name == "FullAWSAccess" => FULL_ACCESS.to_owned(),
            _ => return Err(format!("the policy {name} needs either `document` or `file`")),
        };

        let by_name = || format!("p-{}", name.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));
        let arn = format!(
            "arn:{partition}:organizations::{}:policy/{}/{}/{}",
            organization.management_account,
            organization.id,
            kind.type_name().to_ascii_lowercase(),
            self.id.clone().unwrap_or_else(by_name)
        );
        Ok(ControlPolicy { kind, name, arn, document: document.into() })
    }
}

/// Fails if the members' paths give a unit two parents. The policies of one of them would miss some of its accounts.
fn check_parents(organization: &Organization) -> Result<(), String> {
    let mut parents = BTreeMap::new();
    for units in organization.members.values().flatten() {
        for (unit, parent) in units.iter().zip([&organization.root].into_iter().chain(units)) {
            if let Some(other) = parents.insert(unit, parent).filter(|other| *other != parent) {
                return Err(format!(
                    "the organizational unit {unit} has two parents, {other} and {parent}; list all units of each \
                     member, from the root down"
                ));
            }
        }
    }
    Ok(())
}

fn parse_account(id: &str) -> Result<AccountId, String> {
    id.parse().map_err(|_| format!("{id:?} is not a valid account id: expected 12 digits"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::IdentitiesForm;

    const ACCOUNT: &str = "111122223333";

    /// Returns the path of [`ACCOUNT`] and the ARNs of the policies, or else the error.
    fn read(declared: Option<&str>, members: Value, policies: Value) -> String {
        let file = json!({
            "account": [{ "id": ACCOUNT, "organization": declared }],
            "organization": {
                "id": "o-a", "root": "r-a", "management_account": "999988887777", "members": members,
                "service_control_policy": policies,
            },
        });
        let form: IdentitiesForm = serde_json::from_value(file).unwrap();
        match form.organization(&form.plan().unwrap(), "aws") {
            Ok(organization) => {
                let organization = organization.unwrap();
                let arns = String::from_iter(organization.policies.iter().map(|policy| policy.arn.as_str()));
                format!("{:?}{arns}", organization.path_of(ACCOUNT.parse().unwrap()))
            }
            Err(error) => error.to_string(),
        }
    }

    /// Catches an account whose `organization` is ignored, or may contradict the table.
    #[test]
    fn an_accounts_own_organization_must_agree() {
        let (none, in_unit) = (json!({}), json!({ ACCOUNT: ["ou-a"] }));
        for (declared, members, expected) in [
            (None, &in_unit, r#"Some("o-a/r-a/ou-a/")"#),
            (Some("o-a"), &in_unit, r#"Some("o-a/r-a/ou-a/")"#),
            (Some("o-a/r-a/ou-b/"), &none, r#"Some("o-a/r-a/ou-b/")"#),
            (Some("o-a"), &none, "None"),
            (Some("o-a/r-a/ou-b/"), &in_unit, "but o-a has it at o-a/r-a/ou-a/"),
            (Some("o-a/r-b/"), &none, "but o-a has it at o-a/r-a/"),
            (Some("o-b"), &in_unit, "but o-a has it at o-a/r-a/ou-a/"),
        ] {
            let result = read(declared, members.clone(), json!([]));
            assert!(result.ends_with(expected), "{declared:?}: {result}");
        }
    }

    /// Catches a member that escapes the policies of a unit, because its path omits that unit.
    #[test]
    fn a_unit_has_one_parent() {
        for units in [json!(["ou-b"]), json!(["ou-b", "ou-a"]), json!(["ou-a", "ou-b", "ou-a"])] {
            let result = read(None, json!({ ACCOUNT: units, "444455556666": ["ou-a", "ou-b"] }), json!([]));
            assert!(result.contains("has two parents"), "{result}");
        }
    }

    /// Catches a policy that silently applies to nobody, and a wrong ARN.
    #[test]
    fn a_policy_needs_a_document_and_real_targets() {
        let policy = |target: &str| json!({ "name": "only us", "targets": [target], "document": "{}" });
        for (policies, expected) in [
            (
                json!([policy("ou-a")]),
                "arn:aws:organizations::999988887777:policy/o-a/service_control_policy/p-only_us",
            ),
            (json!([policy("ou-b")]), r#"has the target "ou-b""#),
            (json!([policy("r-a"), policy(ACCOUNT)]), "is declared twice"),
            (json!([{ "name": "p", "targets": [] }]), "needs either"),
        ] {
            let result = read(None, json!({ ACCOUNT: ["ou-a"] }), policies);
            assert!(result.contains(expected), "{result}");
        }
    }
}
