//! Answers queries about managed policies, and about the policies that apply to a user or role.

use std::collections::BTreeMap;

use keyrum_types::AccountId;

use crate::identity::{aws_policy_document, evaluated_aws_policy};
use crate::records::identity::{Identity, IdentityName};
use crate::records::managed_policy::{IamSettings, ManagedPolicy, PolicyArn};
use crate::records::stored_policy::StoredPolicy;
use crate::state::State;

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
        PolicyArn::parse(arn).is_some_and(|arn| {
            arn.account.is_none() && evaluated_aws_policy(arn.name, self.feature_level()).is_none()
        })
    }

    /// Returns the users and roles of an account, with their IAM settings.
    pub fn iam_settings(
        &self,
        account: AccountId,
    ) -> impl Iterator<Item = (&Identity, &IamSettings)> {
        let users = self.identities_like(IdentityName::User(account, String::new()));
        let roles = self.identities_like(IdentityName::Role(account, String::new()));
        users
            .chain(roles)
            .filter_map(|identity| Some((identity, identity.iam_settings()?)))
    }

    /// Returns the identity policies of a user or role: the inline ones with their names, and then the attached ones
    /// with their ARNs. An attached policy is `None` if it has not been replicated to this Region yet, or was lost.
    pub fn policies_of<'s>(
        &'s self,
        inline: &'s BTreeMap<String, StoredPolicy>,
        iam: &'s IamSettings,
    ) -> impl Iterator<Item = (&'s String, Option<&'s StoredPolicy>)> {
        let attached = iam
            .attached
            .iter()
            .map(|arn| (arn, self.managed_policy_document(arn)));
        inline
            .iter()
            .map(|(name, policy)| (name, Some(policy)))
            .chain(attached)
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
