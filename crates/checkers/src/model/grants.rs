//! The model of grants. Each grant is a state machine that tells whether it exists.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use keyrum_types::Operation;
use serde_json::Value;

use super::super::key_policy::{self, Caller, Match};
use super::super::spec::{Effect, Spec};
use super::call_fields::{array_field, is_complete_list, is_dry_run, string_field};
use super::history_index::Key;
use super::translator::Translator;
use super::{ObjectId, Property};
use crate::experiment::Call;

/// The state of a grant that has not been created.
const NO_GRANT: u16 = 1;
const GRANTED: u16 = 1 << 1;
/// The state of a grant that was revoked, retired or deleted with its key.
const REVOKED: u16 = 1 << 2;
const NAMES: [&str; 3] = ["none", "granted", "none"];

pub(super) fn spec(key: Key<'_>, id: &str) -> Spec {
    // The changes that can happen without a call, as pairs of source and target states.
    let mut steps = Vec::new();
    if key.may_be_deleted() {
        steps.push((GRANTED, REVOKED));
    }
    if key.regional.created_grants.contains(id) {
        return Spec::machine(&NAMES, NO_GRANT, &steps);
    }
    // The history does not show the grant's creation, so it can happen at any time.
    steps.push((NO_GRANT, GRANTED));
    Spec::machine(&NAMES, NO_GRANT | GRANTED | REVOKED, &steps)
}

/// Returns whether a call is a denial that a grant could have prevented.
pub(crate) fn is_denial(call: &Call) -> bool {
    call.outcome.error() == Some("AccessDeniedException") && call.outcome.is_definite()
}

impl Translator<'_> {
    pub(super) fn create_grant(&mut self, key: Key<'_>) {
        // Repeating CreateGrant with the same name and terms returns the same ID, even after a revocation.
        let from = match string_field(&self.call.input, "Name") {
            Some(_) => NO_GRANT | GRANTED | REVOKED,
            None => NO_GRANT,
        };
        for id in self.index.named_grants.created_by(self.call) {
            let grant = key.object(Property::Grant(id.to_owned()));
            self.add(grant, Effect::transition(from, GRANTED));
        }
    }

    pub(super) fn remove_grant(&mut self) {
        // This dry run passes whether or not the grant exists.
        if self.call.is(Operation::RevokeGrant) && is_dry_run(self.call) {
            return;
        }

        let Some((key, id)) = self.index.removed_grant(self.call) else {
            return self.skip("GrantId");
        };
        let grant = ObjectId::Key(key, Property::Grant(id.to_owned()));
        self.add(grant, Effect::transition(GRANTED, REVOKED));
    }

    fn read_grant(&mut self, key: Key<'_>, id: &str, exists: bool) {
        let states = if exists { GRANTED } else { NO_GRANT | REVOKED };
        let grant = key.object(Property::Grant(id.to_owned()));
        self.add(grant, Effect::observe(states));
    }

    /// Adds a read of each listed grant. A complete list also shows that the other known grants that match its filters
    /// are absent.
    pub(super) fn read_grants(&mut self, key: Key<'_>) {
        let listed = array_field(self.response, "Grants").iter();
        let listed: BTreeSet<&str> = listed.filter_map(|grant| string_field(grant, "GrantId")).collect();
        let is_complete = is_complete_list(self.call, self.response);
        for (id, terms) in &key.regional.grants {
            let is_listed = listed.contains(id);
            if is_listed || is_complete && self.matches_filters(id, terms) {
                self.read_grant(key, id, is_listed);
            }
        }
    }

    pub(super) fn read_retirable_grants(&mut self) {
        let (call, index) = (self.call, self.index);
        for key in index.keys(&call.region) {
            self.read_grants(key);
        }
    }

    /// Returns whether a listing must contain a grant if it exists.
    fn matches_filters(&mut self, id: &str, terms: &Value) -> bool {
        let input = &self.call.input;
        let matches = |member: &&str| input[*member].is_null() || input[*member] == terms[*member];
        let principals = ["GranteePrincipal", "RetiringPrincipal"];
        let services = ["GranteeServicePrincipal", "RetiringServicePrincipal"];
        if !principals.iter().chain(&services).all(matches) {
            return false;
        }
        let may_delete_identities = self.index.experiment.has_application() || self.index.experiment.has_identity_calls;
        // A client may delete a user or role, whose grants then no longer match its ARN. The history has no IAM
        // calls. It also does not show who issued a grant, which decides who sees those that a service can retire.
        let mut principals = principals.iter().filter_map(|name| input[*name].as_str());
        let may_be_hidden = !input["RetiringServicePrincipal"].is_null()
            || may_delete_identities && principals.any(|arn| !arn.ends_with(":root"));
        if may_be_hidden {
            self.skip("omitted items");
        }
        !may_be_hidden && (input["GrantId"].is_null() || input["GrantId"] == id)
    }

    /// Adds that a grant did not exist, if an error says so, or if the call was denied although the grant allows it.
    pub(super) fn read_grant_error(&mut self, key: Key<'_>, error: &str, message: &str) {
        let call = self.call;
        if error == "NotFoundException"
            && message.starts_with("Grant ")
            && let Some(id) = string_field(&call.input, "GrantId")
        {
            self.read_grant(key, id, false);
        }
        if is_denial(call) && call.start_us >= self.index.experiment.policies_from_us {
            self.read_denial(key);
        }
    }

    /// Adds that a grant did not exist, if RetireGrant rejects the token that its creation returned.
    pub(super) fn read_token_error(&mut self, error: &str) {
        let is_rejected = error == "InvalidGrantTokenException" && self.call.is(Operation::RetireGrant);
        if is_rejected && let Some((key, id)) = self.index.removed_grant(self.call) {
            let grant = ObjectId::Key(key, Property::Grant(id.to_owned()));
            self.add(grant, Effect::observe(NO_GRANT | REVOKED));
        }
    }

    fn read_denial(&mut self, key: Key<'_>) {
        let (call, index) = (self.call, self.index);
        let caller = Caller::of(index.experiment, call);
        let Some(action) = action_on_key(call) else {
            return;
        };
        let is_decisive = LazyCell::new(|| index.is_only_key(call, key.id) && !may_be_denied(key, caller, action));
        for (id, terms) in &key.regional.grants {
            match key_policy::match_grant(terms, caller, action, call) {
                Match::No => {}
                Match::Yes if *is_decisive => self.read_grant(key, id, false),
                Match::Yes | Match::Maybe => self.skip("authorization"),
            }
        }
    }
}

/// Returns the action that the policy or a grant of a call's key must allow, or `None` if they do not decide the call.
pub(crate) fn action_on_key(call: &Call) -> Option<&'static str> {
    match call.kms_operation()? {
        Operation::CreateKey | Operation::ListAliases | Operation::RetireGrant => None,
        Operation::ReEncrypt => Some("ReEncryptTo"),
        operation => Some(operation.name()),
    }
}

/// Returns whether a key may at any time have had a policy that denies an action, which overrides a grant.
fn may_be_denied(key: Key<'_>, caller: Caller<'_>, action: &str) -> bool {
    let writes = [Operation::CreateKey, Operation::ReplicateKey, Operation::PutKeyPolicy];
    let writes = writes.iter().flat_map(|operation| key.calls(*operation));
    let mut policies = writes.filter_map(|call| string_field(&call.input, "Policy"));
    key.creation().is_none() || policies.any(|policy| key_policy::may_deny(policy, caller, action))
}
