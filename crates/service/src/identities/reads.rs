//! Looks up identities, and records the revision of each, so that a later state can tell whether the result still holds.
//!
//! Code that builds a caller receives an [`IdentityReads`] in place of the state. It therefore cannot copy an attribute
//! into the caller without making the request depend on it.

use keyrum_state::{
    AccessKey, AccessKeyOwner, ClaimedName, Enforcement, Feature, Identity, IdentityName, NoFallback, PolicyArn, Role,
    State, StoredPolicy, User,
};
use keyrum_types::{AccountId, Region};

/// The revision of an identity that does not exist.
pub(super) const ABSENT_REVISION: u64 = 0;

/// The identities of one state, and the revisions of those that have been looked up.
pub(crate) struct IdentityReads<'s> {
    state: &'s State,
    revisions: Vec<(IdentityName, u64)>,
}

impl<'s> IdentityReads<'s> {
    /// Continues to collect `revisions`, on `state`.
    pub(crate) fn new(state: &'s State, revisions: Vec<(IdentityName, u64)>) -> Self {
        Self { state, revisions }
    }

    pub(crate) fn into_revisions(self) -> Vec<(IdentityName, u64)> {
        self.revisions
    }

    pub(crate) fn region(&self) -> &'s Region {
        self.state.region()
    }

    /// Returns the feature level. It only rises, so it need not be recorded.
    pub(crate) fn feature_level(&self) -> u32 {
        self.state.feature_level()
    }

    /// Checks whether a name falls back to a root user. Every view checks that itself, so it is not recorded.
    pub(crate) fn fallback(&self, claimed: ClaimedName<'_>, enforcement: Enforcement) -> Result<(), NoFallback> {
        self.state.fallback(claimed, enforcement)
    }

    /// Returns an identity, ignoring the case of its name.
    pub(crate) fn get(&mut self, name: IdentityName) -> Option<&'s Identity> {
        let row = self.state.identity(&name);
        self.record(name, row.map_or(ABSENT_REVISION, |row| row.revision));
        row.map(|row| &row.identity)
    }

    /// Returns a user by its case-sensitive name.
    pub(crate) fn user(&mut self, account: AccountId, name: &str) -> Option<&'s User> {
        match self.get(IdentityName::User(account, name.to_owned()))? {
            Identity::User(user) if user.name == name => Some(user),
            _ => None,
        }
    }

    /// Returns a role by its case-sensitive name.
    pub(crate) fn role(&mut self, account: AccountId, name: &str) -> Option<&'s Role> {
        match self.get(IdentityName::Role(account, name.to_owned()))? {
            Identity::Role(role) if role.name == name => Some(role),
            _ => None,
        }
    }

    /// Returns an active or inactive access key, and its owner.
    pub(crate) fn access_key(&mut self, id: &str) -> Option<(&'s AccessKey, AccessKeyOwner<'s>)> {
        let (key, owner, revision) = self.state.access_key(id)?;
        self.record(owner.name(), revision);
        Some((key, owner))
    }

    /// Returns the document that is in effect for a customer or AWS managed policy.
    pub(crate) fn policy_document(&mut self, arn: &str) -> Option<&'s StoredPolicy> {
        if let Some(PolicyArn { account: Some(account), name, .. }) = PolicyArn::parse(arn) {
            self.get(IdentityName::Policy(account, name.to_owned()));
        }
        self.state.managed_policy_document(arn)
    }

    /// Returns the verdict of a policy whose conditions can test the organizations of these `accounts`.
    pub(crate) fn evaluate(&mut self, accounts: &[AccountId], is_allowed: impl FnOnce(&State) -> bool) -> bool {
        for account in accounts {
            self.get(IdentityName::Account(*account));
        }
        self.depend_on_organization();
        is_allowed(self.state)
    }

    /// Records the revision of the organization, or that there is none. Older nodes could not decode its name.
    pub(crate) fn depend_on_organization(&mut self) {
        if self.state.has(Feature::ControlPolicies) {
            self.get(IdentityName::Organization);
        }
    }

    fn record(&mut self, name: IdentityName, revision: u64) {
        let read = (name, revision);
        if !self.revisions.contains(&read) {
            self.revisions.push(read);
        }
    }
}
