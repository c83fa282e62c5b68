//! Selects the control policies of the organization that apply to a request.
//!
//! | Exempt | From service control policies | From resource control policies |
//! |---|---|---|
//! | The management account | Its principals | Its keys |
//! | An account outside the organization | Its principals | Its keys |
//! | A service-linked role | Yes | Yes |
//! | A service principal | Yes | No |
//! | An AWS managed key, and RetireGrant | No | Yes |
//! | A seed file, which describes what exists already | Yes | Yes |
//!
//! The policies come from the state that decides the request, and nothing is copied into the caller. A change to the
//! organization is therefore as final as any other revocation.
//!
//! Deviation: resource control policies apply only to KMS. In AWS, they also apply to the roles that STS assumes.
//!
//! Source: AWS Organizations User Guide, "SCP effects on permissions" and "RCP effects on permissions"; AWS KMS
//! Developer Guide, "Resource control policies in AWS KMS".

use keyrum_authz::{AppliedControlPolicy, ControlKind, NamedPrincipal, PolicyKind, service_of};
use keyrum_types::{AccountId, resource_of};

use crate::Feature;
use crate::data::caller::Caller;
use crate::data::identity::Role;
use crate::data::key::Key;
use crate::data::organization::Organization;
use crate::state::State;

/// The start of the path of every service-linked role. AWS reserves it for them.
pub const SERVICE_LINKED_PATH: &str = "/aws-service-role/";

impl State {
    /// Returns the organization, unless a caller is exempt from all of its policies. `role` is that of the caller's
    /// session.
    pub(crate) fn organization_over(&self, caller: &Caller, role: Option<&Role>) -> Option<&Organization> {
        let organization = self.organization()?;
        if caller.acts_for_seed_file() || self.is_service_linked(caller, role) {
            return None;
        }
        Some(organization)
    }

    /// Returns whether a caller is the session of a role that an AWS service owns.
    fn is_service_linked(&self, caller: &Caller, role: Option<&Role>) -> bool {
        let has_path = role.is_some_and(|role| role.path.starts_with(SERVICE_LINKED_PATH));
        if self.has(Feature::ServiceLinkedPaths) {
            let undeclared_path = caller.undeclared_role().and_then(resource_of).and_then(|it| it.strip_prefix("role"));
            return has_path || undeclared_path.is_some_and(|path| path.starts_with(SERVICE_LINKED_PATH));
        }

        let trust = || role?.trust.parsed(PolicyKind::Trust);
        let is_service = |principal: &NamedPrincipal| matches!(principal, NamedPrincipal::Service(_));
        has_path && trust().is_some_and(|trust| trust.named_principals().all(is_service))
    }

    /// Returns whether resource control policies apply to an action, on `key` if it has one.
    pub fn has_resource_control(&self, action: &str, key: Option<&Key>) -> bool {
        let is_aws_managed = key.is_some_and(|key| self.managed_alias(key.reference()).is_some());
        service_of(action) == "kms" && action != "RetireGrant" && !is_aws_managed
    }
}

impl Organization {
    /// Returns the policies of one kind that apply to an account, for a request of `caller`.
    pub(crate) fn applied(
        &self,
        kind: ControlKind,
        account: AccountId,
        caller: &Caller,
    ) -> Vec<AppliedControlPolicy<'_>> {
        let is_insider = !caller.is_service() && self.members.contains_key(&caller.account);
        let mut restricted = Vec::new();
        if kind == ControlKind::Service && !self.restricted_targets.is_empty() {
            restricted = self.attachments_above(account);
            restricted.retain(|(target, _)| self.restricted_targets.contains(*target));
        }

        let mut applied = Vec::new();
        for number in self.policies_on(account) {
            if let Some(stored) = self.policies.get(number)
                && stored.kind == kind
                && let Some(policy) = stored.parsed()
            {
                let arn = if is_insider { Some(stored.arn.as_str()) } else { None };
                let own_targets = restricted.iter().filter(|(_, numbers)| numbers.contains(&number));
                let restricted_targets = own_targets.map(|&(target, _)| target.as_str()).collect();
                applied.push(AppliedControlPolicy { kind, number, arn, policy, restricted_targets });
            }
        }
        applied
    }
}
