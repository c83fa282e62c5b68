//! Answers queries about managed policies, and about the policies that apply to a user or role.

use std::collections::BTreeMap;

use keyrum_types::AccountId;

use crate::data::group::Group;
use crate::data::identity::{Identity, IdentityName};
use crate::data::managed_policy::{IamSettings, ManagedPolicy, PolicyArn};
use crate::data::stored_policy::StoredPolicy;
use crate::identity::{aws_policy_document, evaluated_aws_policy};
use crate::state::State;

/// An identity policy that applies to a user or role.
#[derive(Debug, Clone, Copy)]
pub struct AppliedPolicy<'s> {
    /// The name of an inline policy, the ARN of an attached one, or the unique ID of a missing group.
    pub name: &'s str,
    /// The name of the group through which the policy applies.
    pub group: Option<&'s str>,
    /// The document, or `None` if the policy or its group has not been replicated to this Region yet, or was lost.
    pub document: Option<&'s StoredPolicy>,
}

impl State {
    /// Returns a customer managed policy by its ARN. The partition and the case of the name are ignored.
    pub fn managed_policy(&self, arn: &str) -> Option<&ManagedPolicy> {
        let arn = PolicyArn::parse(arn)?;
        let name = IdentityName::Policy(arn.account?, arn.name.to_owned());
        match &self.identity(&name)?.identity {
            Identity::Policy(policy) if policy.path == arn.path => Some(policy),
            _ => None,
        }
    }

    /// Returns the document that is in effect for a customer or AWS managed policy, or `None` if there is no such
    /// policy. An AWS managed policy that Keyrum does not evaluate has a document that allows nothing.
    pub fn managed_policy_document(&self, arn: &str) -> Option<&StoredPolicy> {
        let parsed = PolicyArn::parse(arn)?;
        if parsed.account.is_none() {
            return aws_policy_document(&parsed, self.feature_level());
        }
        let policy = self.managed_policy(arn)?;
        Some(&policy.versions.get(&policy.default_version)?.document)
    }

    /// Returns whether an ARN names an AWS managed policy whose document Keyrum does not have.
    pub fn is_unevaluated_policy(&self, arn: &str) -> bool {
        PolicyArn::parse(arn)
            .is_some_and(|arn| arn.account.is_none() && evaluated_aws_policy(arn.name, self.feature_level()).is_none())
    }

    /// Returns the users, roles and groups of an account, with their IAM settings.
    pub fn iam_settings(&self, account: AccountId) -> impl Iterator<Item = (&Identity, &IamSettings)> {
        let users = self.identities_like(IdentityName::User(account, String::new()));
        let roles = self.identities_like(IdentityName::Role(account, String::new()));
        let groups = self.identities_like(IdentityName::Group(account, String::new()));
        users.chain(roles).chain(groups).filter_map(|identity| Some((identity, identity.iam_settings()?)))
    }

    /// Returns a group by its unique ID.
    pub fn group_with_id(&self, id: &str) -> Option<&Group> {
        match self.identity_with_id(id)? {
            Identity::Group(group) => Some(group),
            _ => None,
        }
    }

    /// Returns those of a user's groups that this Region has.
    pub fn groups_of<'s>(&'s self, iam: &'s IamSettings) -> impl Iterator<Item = &'s Group> {
        iam.groups.iter().filter_map(|id| self.group_with_id(id))
    }

    /// Returns the ARNs of all managed policies that affect a user or role: its own, its boundary and those of its groups.
    pub fn policy_arns_of<'s>(&'s self, iam: &'s IamSettings) -> impl Iterator<Item = &'s String> {
        iam.policy_arns().chain(self.groups_of(iam).flat_map(|group| &group.iam.attached))
    }

    /// Returns the identity policies of a user or role: the inline ones, the attached ones, and those of its groups.
    pub fn policies_of<'s>(
        &'s self,
        inline: &'s BTreeMap<String, StoredPolicy>,
        iam: &'s IamSettings,
    ) -> impl Iterator<Item = AppliedPolicy<'s>> {
        let of_groups = iam.groups.iter().flat_map(|id| {
            let group = self.group_with_id(id);
            let missing = group.is_none().then_some(AppliedPolicy { name: id, group: None, document: None });
            let policies = group.map(|group| self.own_policies(&group.policies, &group.iam, Some(&group.name)));
            policies.into_iter().flatten().chain(missing)
        });
        self.own_policies(inline, iam, None).chain(of_groups)
    }

    fn own_policies<'s>(
        &'s self,
        inline: &'s BTreeMap<String, StoredPolicy>,
        iam: &'s IamSettings,
        group: Option<&'s str>,
    ) -> impl Iterator<Item = AppliedPolicy<'s>> {
        let inline = inline.iter().map(|(name, policy)| (name, Some(policy)));
        let attached = iam.attached.iter().map(|arn| (arn, self.managed_policy_document(arn)));
        inline.chain(attached).map(move |(name, document)| AppliedPolicy { name, group, document })
    }

    /// Returns the permissions boundary of a user or role, if it has one. The inner `None` is a missing managed policy.
    pub fn boundary_of<'s>(
        &'s self,
        document: Option<&'s StoredPolicy>,
        iam: &IamSettings,
    ) -> Option<Option<&'s StoredPolicy>> {
        match &iam.boundary_arn {
            Some(arn) => Some(self.managed_policy_document(arn)),
            None => document.map(Some),
        }
    }
}
