//! An organization of AWS Organizations: its accounts, and the control policies that limit them.
//!
//! An organization is a tree. Below its *root* are *organizational units*, or units, and each member account is in the
//! root or in one unit. A policy is attached to *targets*, each of which is the root, a unit or an account, and it
//! applies to every account below them.
//!
//! A cluster has at most one organization. It is one identity, so that each change takes effect at once. Membership
//! does not declare an account.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{ControlKind, Policy};
use keyrum_types::AccountId;
use keyrum_types::unicode::Quoted;
use serde::{Deserialize, Serialize};

use crate::Feature;
use crate::data::stored_policy::StoredPolicy;

/// The maximum size of the organization, which is one log entry and one message.
pub const ORGANIZATION_BYTES_MAX: usize = 2 << 20;

/// An organization.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Organization {
    /// The ID, such as `o-a1b2c3d4e5`.
    pub id: String,
    /// The root's ID, such as `r-ab12`.
    pub root: String,
    /// The account that manages the organization. No control policy applies to its principals or its keys.
    pub management_account: AccountId,
    /// Every account, including the management account, with the IDs of the units from the root down to it. `None`
    /// means that the units are unknown, so that only the policies of the root and of the account itself apply.
    pub members: BTreeMap<AccountId, Option<Vec<String>>>,
    /// The control policies. A policy's index is its *number*.
    pub policies: Vec<ControlPolicy>,
    /// The numbers of the policies that are attached to each target, by the target's ID.
    pub attachments: BTreeMap<String, BTreeSet<usize>>,
    /// The targets that lack `FullAWSAccess`, so that one of their own service control policies must allow a request.
    /// `StoredIdentity` stores them. An organization from before feature level 20 has none.
    #[serde(skip)]
    pub restricted_targets: BTreeSet<String>,
}

/// A service control policy or a resource control policy.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlPolicy {
    /// Which of the two it is.
    pub kind: ControlKind,
    /// The name in the identity file, or the Terraform address.
    pub name: String,
    /// The ARN, which a denial message names.
    pub arn: String,
    /// The JSON document.
    pub document: StoredPolicy,
}

impl ControlPolicy {
    /// Returns the parsed document. The state stores none that is malformed.
    pub fn parsed(&self) -> Option<&Policy> {
        self.document.parsed(self.kind.policy_kind())
    }

    /// Returns the policy's name in a sentence, without an article.
    pub fn title(&self) -> String {
        format!("{} {}", self.kind, self.name)
    }
}

impl Organization {
    /// Returns the feature that a Region needs in order to store this organization.
    pub fn feature(&self) -> Feature {
        if self.restricted_targets.is_empty() { Feature::ControlPolicies } else { Feature::AllowLists }
    }

    /// Adds a policy, and attaches it to its targets.
    pub fn add_policy(&mut self, policy: ControlPolicy, targets: impl IntoIterator<Item = String>) {
        for target in targets {
            self.attachments.entry(target).or_default().insert(self.policies.len());
        }
        self.policies.push(policy);
    }

    /// Restricts each target whose service control policies have Allow statements, but none that gives full access.
    /// `with_full_access` are further targets that have it.
    pub fn restrict_targets(&mut self, with_full_access: &BTreeSet<&str>) {
        self.restricted_targets.clear();
        for (target, numbers) in &self.attachments {
            let policies = numbers.iter().filter_map(|number| self.policies.get(*number));
            let parsed =
                policies.filter(|policy| policy.kind == ControlKind::Service).filter_map(ControlPolicy::parsed);
            let allowing = Vec::from_iter(parsed.filter(|policy| policy.has_allow()));

            let has_full_access =
                with_full_access.contains(target.as_str()) || allowing.iter().any(|policy| policy.gives_full_access());
            if !allowing.is_empty() && !has_full_access {
                self.restricted_targets.insert(target.clone());
            }
        }
    }

    /// Returns the IDs of the targets of the policy with this number.
    pub fn targets_of(&self, number: usize) -> impl Iterator<Item = &str> {
        self.attachments.iter().filter(move |(_, numbers)| numbers.contains(&number)).map(|(target, _)| target.as_str())
    }

    /// Returns the targets whose policies apply to an account, from the root down, with the numbers of those policies.
    pub fn attachments_above(&self, account: AccountId) -> Vec<(&String, &BTreeSet<usize>)> {
        let units = match self.members.get(&account) {
            Some(units) if account != self.management_account => units,
            _ => return Vec::new(),
        };
        let own = account.to_string();
        let targets = [&self.root].into_iter().chain(units.iter().flatten()).chain([&own]);
        targets.filter_map(|target| self.attachments.get_key_value(target)).collect()
    }

    /// Returns the numbers of the policies that apply to an account.
    pub fn policies_on(&self, account: AccountId) -> BTreeSet<usize> {
        self.attachments_above(account).into_iter().flat_map(|(_, numbers)| numbers).copied().collect()
    }

    /// Returns an account's value of `aws:PrincipalOrgPaths`, if it is a member whose units are known.
    pub fn path_of(&self, account: AccountId) -> Option<String> {
        let units = self.members.get(&account)?.as_ref()?;
        Some([&self.id, &self.root].into_iter().chain(units).flat_map(|id| [id.as_str(), "/"]).collect())
    }

    /// Returns the members whose units are unknown, and to which the policies of any unit may therefore apply.
    pub fn unplaced_members(&self) -> impl Iterator<Item = AccountId> {
        let unplaced = self.members.iter().filter(|(_, units)| units.is_none()).map(|(account, _)| *account);
        unplaced.filter(|account| *account != self.management_account)
    }

    /// Returns whether the policy with this number is attached to a unit.
    pub fn is_on_unit(&self, number: usize) -> bool {
        self.targets_of(number).any(|target| target.starts_with("ou-"))
    }

    /// Returns a warning for each reason why this organization may deny less than its author expects.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let attached = BTreeSet::from_iter(self.attachments.values().flatten());
        for (number, policy) in self.policies.iter().enumerate() {
            if !attached.contains(&number) {
                warnings.push(format!("the {} has no effect, because it has no targets", policy.title()));
            }
        }

        let unplaced = Vec::from_iter(self.unplaced_members().map(|account| account.to_string()));
        if !unplaced.is_empty() && self.attachments.keys().any(|target| target.starts_with("ou-")) {
            warnings.push(format!(
                "the organizational unit of {} is unknown, so no unit's policies apply there, and AWS may deny what \
                 Keyrum allows",
                unplaced.join(", ")
            ));
        }
        warnings
    }

    /// Fails, with a description, if the `organization` that an account has `declared` contradicts this one.
    pub fn check_membership(&self, account: AccountId, declared: Option<&str>) -> Result<(), String> {
        let Some(declared) = declared else {
            return Ok(());
        };
        let (id, units) = declared.split_once('/').unwrap_or((declared, ""));
        let path = self.path_of(account);

        let is_member = self.members.contains_key(&account);
        let has_other_path = !units.is_empty()
            && path.as_ref().is_some_and(|path| path.trim_end_matches('/') != declared.trim_end_matches('/'));
        if is_member == (id == self.id) && !has_other_path {
            return Ok(());
        }

        let place = match path {
            Some(path) => format!("has it at {path}"),
            None if is_member => "has it as a member".to_owned(),
            None => "does not have it as a member".to_owned(),
        };
        Err(format!("the account {account} has organization = {}, but {} {place}", Quoted(declared), self.id))
    }

    /// Fails, with a description, if the organization exceeds [`ORGANIZATION_BYTES_MAX`].
    pub fn check_size(&self) -> Result<(), String> {
        let bytes = self.size_bytes();
        if bytes > ORGANIZATION_BYTES_MAX {
            return Err(format!(
                "its accounts and policies take {bytes} bytes, but the limit is {ORGANIZATION_BYTES_MAX}"
            ));
        }
        Ok(())
    }

    /// Returns about how many bytes the organization takes in a log entry or a message.
    pub fn size_bytes(&self) -> usize {
        let units = self.members.values().flatten().flatten().map(String::len);
        let policies = self.policies.iter().map(|it| it.name.len() + it.arn.len() + it.document.text().len());
        let attachments = self.attachments.iter().map(|(target, numbers)| target.len() + 2 * numbers.len());
        let restricted = self.restricted_targets.iter().map(String::len);
        8 * self.members.len() + units.chain(policies).chain(attachments).chain(restricted).sum::<usize>()
    }
}
