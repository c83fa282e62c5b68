//! Binds the users and roles that policies and grants name to their unique IDs, so that a later user or role of the same
//! name inherits nothing.
//!
//! From [`Feature::BoundPrincipals`] on, a write stores the unique ID in place of the ARN of a user, a role or a role's
//! session. Readers see the ARN while the identity exists, and the ID afterwards. An ARN that names no stored identity
//! stays as it is, and matches by name. Source: IAM User Guide, "AWS JSON policy elements: Principal".

use std::borrow::Cow;

use keyrum_authz::{
    MalformedPolicy, NamedPrincipal, Policy, PolicyKind, default_policy, format_policy, normalize_policy,
    replace_principals,
};
use keyrum_types::ArnParts;

use crate::{Enforcement, Feature, GrantPrincipal, GrantTerms, Identity, Key, KeyRef, Role, State, StoredPolicy};

impl State {
    /// Returns the unique ID that a write stores for an ARN, or `None` if it stores the ARN.
    pub fn principal_id(&self, arn: &str) -> Option<String> {
        if !self.has(Feature::BoundPrincipals) {
            return None;
        }
        let ArnParts { account, resource, .. } = ArnParts::with_any_prefix(arn)?;
        let account = account.parse().ok()?;
        let id = match resource.split('/').collect::<Vec<_>>()[..] {
            ["user", .., name] => self.user(account, name)?.id.clone(),
            ["role", .., name] => self.role(account, name)?.id.clone(),
            ["assumed-role", name, session] => {
                format!("{}:{session}", self.role(account, name)?.id)
            }
            _ => return None,
        };
        // An ARN with another partition or path names someone else.
        (self.principal_arn(&id)? == arn).then_some(id)
    }

    /// Returns the ARN of the user, role or role session with a unique ID, or `None` if there is none.
    pub fn principal_arn(&self, unique_id: &str) -> Option<String> {
        let (id, session) = match unique_id.split_once(':') {
            Some((id, session)) => (id, Some(session)),
            None => (unique_id, None),
        };
        let partition = self.partition();
        match (self.identity_with_id(id)?, session) {
            (Identity::User(user), None) => Some(user.arn(partition)),
            (Identity::Role(role), None) => Some(role.arn(partition)),
            (Identity::Role(role), Some(session)) => Some(role.session_arn(partition, session)),
            _ => None,
        }
    }

    /// Returns a policy with unique IDs in place of ARNs.
    pub fn bind_policy<'t>(&self, text: &'t str) -> Cow<'t, str> {
        replace_principals(text, |arn| self.principal_id(arn))
    }

    /// Returns a stored policy with ARNs in place of unique IDs.
    pub fn unbind_policy<'t>(&self, text: &'t str) -> Cow<'t, str> {
        replace_principals(text, |id| self.principal_arn(id))
    }

    /// Returns a grant's terms with unique IDs in place of ARNs.
    pub fn bind_grant(&self, terms: &GrantTerms) -> GrantTerms {
        replace_grant_principals(terms, |arn| self.principal_id(arn))
    }

    /// Returns a stored grant's terms with ARNs in place of unique IDs.
    pub fn unbind_grant(&self, terms: &GrantTerms) -> GrantTerms {
        replace_grant_principals(terms, |id| self.principal_arn(id))
    }

    /// Returns a key's policy as GetKeyPolicy shows it.
    pub fn key_policy_document(&self, key: &Key) -> String {
        match &key.policy {
            Some(policy) => format_policy(&self.unbind_policy(policy.text())),
            None => default_policy(self.region(), key.account),
        }
    }

    /// Returns whether a key's stored policy has a principal with this ARN or unique ID.
    pub(crate) fn key_policy_names(&self, key: KeyRef, principal: &str) -> bool {
        let policy = self.key(key).and_then(|key| key.policy.as_ref()?.parsed(PolicyKind::Key));
        policy.into_iter().flat_map(Policy::named_principals).any(
            |named| matches!(named, NamedPrincipal::Arn(name) | NamedPrincipal::UniqueId(name) if name == principal),
        )
    }

    /// Validates a trust policy as the IAM API does, and returns it in the form in which a role stores it.
    ///
    /// It is not normalized, because all Regions share it, and the ARN of an account's root names one partition.
    pub fn store_trust_policy(&self, text: &str, enforcement: Enforcement) -> Result<StoredPolicy, MalformedPolicy> {
        let policy = Policy::parse(text, PolicyKind::Trust)?;
        policy.check_strictly()?;
        crate::operations::policy::check_principals(self, &policy, |name| self.principal_exists(name, enforcement))?;
        Ok(StoredPolicy::new(self.bind_policy(text)))
    }

    /// Returns a role's trust policy as the IAM API shows it.
    pub fn trust_policy_document(&self, role: &Role) -> String {
        normalize_policy(&self.unbind_policy(role.trust.text()), self.partition())
    }
}

fn replace_grant_principals(terms: &GrantTerms, replace: impl Fn(&str) -> Option<String>) -> GrantTerms {
    let mut terms = terms.clone();
    for principal in [&mut terms.grantee].into_iter().chain(&mut terms.retiring) {
        if let GrantPrincipal::Aws(name) = principal
            && let Some(replacement) = replace(name)
        {
            *name = replacement;
        }
    }
    terms
}
