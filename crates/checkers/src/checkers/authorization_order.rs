//! The `authorization-order` checker: no call succeeds with a permission that was revoked before the call started, and
//! none is denied although it had the permission throughout.
//!
//! A call must fail if, for its whole duration, no key policy that may have been active and no grant that may have
//! existed allows it. It must not be denied by the key policy if every such policy allows it. The model of grants
//! checks the denials that a grant should have prevented.
//!
//! A call counts as unchecked if a policy that may have been active is unknown or too complex to interpret. Local and
//! eventual reads are left to `stale-reads`.

use std::collections::BTreeMap;

use keyrum_types::{GrantOperation, Operation};
use serde_json::Value;

use super::linearizability::{check_objects, real_time_entry};
use crate::experiment::{Call, Mismatch, Outcome};
use crate::formatting::count;
use crate::key_policy::{self, Caller, Decision, Match};
use crate::model::call_fields::{account_of_name, is_dry_run, is_partial_dry_run, string_field};
use crate::model::grants::{action_on_key, is_denial};
use crate::model::{ObjectId, Property, is_weak};
use crate::{History, ResultBuilder};

/// A PutKeyPolicy call that was or may have been applied.
struct PolicyWrite<'e> {
    call: usize,
    start_us: u64,
    /// When the call was acknowledged, or `u64::MAX` if its outcome is unknown.
    latest_effect_us: u64,
    policy: &'e str,
}

/// The CreateGrant calls that returned a grant, and the acknowledged calls that revoked or retired it, with their numbers.
#[derive(Default)]
struct GrantHistory<'e> {
    creations: Vec<&'e Call>,
    revocations: Vec<(usize, &'e Call)>,
}

/// Everything that the history shows about the policies and grants of one key in one Region.
#[derive(Default)]
struct KeyPermissions<'e> {
    /// When the key's creation was acknowledged, if the history has it, and therefore all of the key's grants.
    created_us: Option<u64>,
    /// Whether the key's deletion was scheduled.
    may_be_deleted: bool,
    /// The key's initial policy, if the history shows it.
    initial_policy: Option<String>,
    policies: Vec<PolicyWrite<'e>>,
    grants: BTreeMap<&'e str, GrantHistory<'e>>,
    /// The CreateGrant calls with an unknown outcome. The IDs of these grants are unknown.
    unidentified_grants: Vec<&'e Call>,
}

/// What the key policies and grants say about one call, ordered from best to worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Authorization {
    /// The outcome agrees with a policy that may have been active.
    Valid {
        /// Whether the call came from another account, or another policy of the key would have decided differently.
        was_at_stake: bool,
    },
    Unchecked,
    /// The call was allowed or denied by a policy or grant that had already been replaced or revoked.
    Stale {
        message: String,
        /// The numbers of the calls that replaced the policy or revoked the grant.
        changes: Vec<usize>,
    },
}

/// Checks `authorization-order`.
pub(crate) fn check(history: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("authorization-order");
    let calls = &history.calls;
    for (number, authorization) in history.authorizations() {
        match authorization {
            _ if is_weak(&calls[*number]) => {}
            Authorization::Valid { was_at_stake } => builder.checked(usize::from(*was_at_stake)),
            Authorization::Stale { message, changes } => {
                builder.checked(1);
                let evidence = changes.iter().chain([number]).copied().collect();
                let mismatch = Mismatch::of_authorization(&calls[*number]);
                builder.report_stale_call(history, message, evidence, Some(*number), Some(mismatch));
            }
            Authorization::Unchecked => {}
        }
    }

    let checked = count(builder.checked, "call", "calls");
    check_objects(&mut builder, history, |object, ops| {
        let strong = || ops.iter().filter(|op| !op.is_weak);
        let has_denial =
            matches!(object.id, ObjectId::Key(_, Property::Grant(_))) && strong().any(|op| is_denial(&calls[op.call]));
        if !has_denial {
            return Vec::new();
        }
        strong()
            .filter(|op| !op.effect.is_read_only() || is_denial(&calls[op.call]))
            .map(|op| real_time_entry(op, calls))
            .collect()
    });
    builder.add_remark(format!("checked the authorization of {checked}"));
    builder
}

/// Judges each call that a key's policy or grants decided, by call number.
pub(crate) fn judge_calls(history: &History<'_>) -> BTreeMap<usize, Authorization> {
    let keys = collect_permissions(history);
    let mut decisions = BTreeMap::new();
    let mut authorizations = BTreeMap::new();
    for (number, call) in history.calls.iter().enumerate() {
        let was_allowed = call.outcome.response().is_some()
            || call.outcome.error() == Some("DryRunOperationException") && !is_partial_dry_run(call);
        if !was_allowed && !is_denial(call) {
            continue;
        }

        let caller = Caller::of(history, call);
        let judge = |(id, action): (String, &'static str)| {
            let key = keys.get(&(call.region.as_str(), id.clone()))?;
            // An older key whose permissions no call changes has no stale ones.
            if key.initial_policy.is_none() && key.policies.is_empty() && key.grants.is_empty() {
                return Some(Authorization::Valid { was_at_stake: false });
            }

            let mut decide = |policy| {
                let decision = decisions.entry((policy, caller, action));
                *decision.or_insert_with(|| key_policy::decide(policy, caller, action))
            };
            let policies = key.possibly_active_policies(call).into_iter().map(|(policy, write)| ActivePolicy {
                decision: policy.map_or(Decision::Unknown, &mut decide),
                may_deny: !was_allowed && policy.is_none_or(|policy| key_policy::may_deny(policy, caller, action)),
                write,
            });

            let request = Request {
                number,
                call,
                caller,
                action,
                is_foreign: caller.account != account_of_name(&id),
                has_one_key: history.index.is_only_key(call, &id),
                policies: policies.collect(),
            };
            Some(if was_allowed { request.judge_success(key) } else { request.judge_denial(key) })
        };

        if let Some(worst) = enforced_uses(history, call).into_iter().filter_map(judge).max() {
            authorizations.insert(number, worst);
        } else if !was_allowed {
            authorizations.insert(number, Authorization::Unchecked);
        }
    }
    authorizations
}

/// Returns the ID of each key whose policy was enforced for a call, with the action that the call needed on that key.
fn enforced_uses(history: &History<'_>, call: &Call) -> Vec<(String, &'static str)> {
    if call.start_us < history.policies_from_us {
        return Vec::new();
    }

    let mut uses = Vec::from_iter(history.index.key_of(call).zip(action_on_key(call)));
    if call.is(Operation::ReEncrypt)
        && let Some(source) = history.index.source_key(call)
    {
        uses.push((source, "ReEncryptFrom"));
    }
    uses
}

/// A policy that may have been active during a call.
struct ActivePolicy {
    decision: Decision,
    may_deny: bool,
    /// The number of the call that set the policy, or `None` for the key's initial policy.
    write: Option<usize>,
}

/// A call with what its authorization depends on.
struct Request<'c> {
    number: usize,
    call: &'c Call,
    caller: Caller<'c>,
    action: &'static str,
    is_foreign: bool,
    /// Whether no other key's policy can have denied the call.
    has_one_key: bool,
    policies: Vec<ActivePolicy>,
}

impl Request<'_> {
    fn all_policies(&self, decisions: &[Decision]) -> bool {
        let mut policies = self.policies.iter();
        policies.all(|policy| decisions.contains(&policy.decision))
    }

    fn any_policy(&self, decision: Decision) -> bool {
        let mut policies = self.policies.iter();
        policies.any(|policy| policy.decision == decision)
    }

    fn match_grant(&self, creation: &Call) -> Match {
        key_policy::match_grant(&creation.input, self.caller, self.action, self.call)
    }

    fn policy_writes(&self) -> Vec<usize> {
        let policies = self.policies.iter();
        policies.filter_map(|policy| policy.write).collect()
    }

    fn judge_success(&self, key: &KeyPermissions<'_>) -> Authorization {
        if self.any_policy(Decision::Allows) {
            let was_at_stake = self.is_foreign || !self.all_policies(&[Decision::Allows]);
            return Authorization::Valid { was_at_stake };
        }
        if self.any_policy(Decision::Unknown) {
            return Authorization::Unchecked;
        }

        // An explicit denial overrides any grant.
        if self.any_policy(Decision::DoesNotAllow) {
            match key.best_grant(self) {
                Match::Yes => return Authorization::Valid { was_at_stake: true },
                Match::No if key.created_us.is_some() => {}
                Match::No | Match::Maybe => return Authorization::Unchecked,
            }
        }

        // If no policy ever allowed the call, the revocation alone is the cause.
        let revocation = key.last_revocation(self);
        let is_policy_a_cause = revocation.is_none() || self.any_policy(Decision::Denies) || key.may_have_allowed(self);
        let mut changes = if is_policy_a_cause { self.policy_writes() } else { Vec::new() };
        changes.extend(revocation);

        let account = || format!("account {}", self.caller.account);
        let message = format!(
            "call #{} {} succeeded after its permission was revoked: no policy or grant still allowed it for {}",
            self.number,
            self.call.operation,
            self.caller.arn().unwrap_or_else(account)
        );
        Authorization::Stale { message, changes }
    }

    fn judge_denial(&self, key: &KeyPermissions<'_>) -> Authorization {
        if self.any_policy(Decision::Denies) || self.any_policy(Decision::DoesNotAllow) {
            if !self.blames_missing_deny() {
                return Authorization::Valid { was_at_stake: true };
            }
        } else if !self.blames_missing_deny() && !self.had_permission(key) {
            return Authorization::Unchecked;
        }
        let (number, operation) = (self.number, &self.call.operation);
        Authorization::Stale {
            message: format!("call #{number} {operation} was denied by a key policy that had already been replaced"),
            changes: self.policy_writes(),
        }
    }

    fn error_message(&self) -> &str {
        match &self.call.outcome {
            Outcome::Refused { message, .. } => message,
            _ => "",
        }
    }

    /// Returns whether the error names an explicit denial that no possibly active policy has.
    fn blames_missing_deny(&self) -> bool {
        (self.error_message()).contains("explicit deny in a resource-based policy")
            && self.has_one_key
            && self.policies.iter().all(|policy| !policy.may_deny)
    }

    /// Returns whether the key existed and its policy allowed the call throughout, although the error says otherwise.
    fn had_permission(&self, key: &KeyPermissions<'_>) -> bool {
        let shown_us = key.policies.iter().map(|write| write.latest_effect_us);
        let mut shown_us = shown_us.chain(key.created_us);
        let existed = !key.may_be_deleted && shown_us.any(|at_us| at_us < self.call.start_us);
        // Another account can make the calls that a grant can allow, and few others.
        let is_possible = !self.is_foreign || GrantOperation::from_name(self.action).is_some();
        self.all_policies(&[Decision::Allows])
            && self.error_message().contains("resource-based polic")
            && self.caller.arn().is_some()
            && self.has_one_key
            && is_possible
            && existed
    }
}

impl<'e> KeyPermissions<'e> {
    /// Records what a call that may have been applied reveals about the key.
    fn record(&mut self, number: usize, call: &'e Call) {
        let response = call.outcome.response().unwrap_or(&Value::Null);
        let policy = string_field(&call.input, "Policy");

        match call.kms_operation() {
            Some(Operation::CreateKey) => {
                self.created_us = call.definite_end_us();
                let default = || key_policy::default_policy(call.account());
                self.initial_policy = Some(policy.map_or_else(default, str::to_owned));
            }
            Some(Operation::ScheduleKeyDeletion) => self.may_be_deleted = true,
            Some(Operation::PutKeyPolicy) => {
                self.policies.extend(policy.map(|policy| PolicyWrite {
                    call: number,
                    start_us: call.start_us,
                    latest_effect_us: call.latest_effect_us(),
                    policy,
                }));
            }
            Some(Operation::CreateGrant) => {
                let creations = match string_field(response, "GrantId") {
                    Some(grant) => &mut self.grants.entry(grant).or_default().creations,
                    None => &mut self.unidentified_grants,
                };
                creations.push(call);
            }
            _ => {}
        }
    }

    /// Returns whether any of the key's policies, active or not, may allow a request.
    fn may_have_allowed(&self, request: &Request<'_>) -> bool {
        let written = self.policies.iter().map(|write| Some(write.policy));
        written.chain([self.initial_policy.as_deref()]).any(|policy| {
            let decision = policy.map(|policy| key_policy::decide(policy, request.caller, request.action));
            decision != Some(Decision::DoesNotAllow)
        })
    }

    /// Returns the number of the last call before a request that removed a grant which may allow it.
    fn last_revocation(&self, request: &Request<'_>) -> Option<usize> {
        let may_allow = |creation: &&Call| request.match_grant(creation) != Match::No;
        let grants = self.grants.values();
        let revocations =
            grants.filter(|grant| grant.creations.iter().any(may_allow)).flat_map(|grant| &grant.revocations);
        let earlier = revocations.filter(|(_, call)| call.ended_before(request.call.start_us));
        earlier.max_by_key(|(_, call)| call.latest_effect_us()).map(|(number, _)| *number)
    }

    /// Returns the best match of the grants that the history created, and that may have existed during a request.
    fn best_grant(&self, request: &Request<'_>) -> Match {
        let surviving = self.grants.values().flat_map(|grant| {
            grant.creations.iter().filter(|creation| {
                // A named grant can be created again after its revocation.
                let undoes = |(_, revocation): &(usize, &Call)| {
                    revocation.ended_before(request.call.start_us)
                        && (grant.creations.len() == 1 || creation.ended_before(revocation.start_us))
                };
                !grant.revocations.iter().any(undoes)
            })
        });
        let creations = surviving.chain(&self.unidentified_grants);
        let begun = creations.filter(|creation| !request.call.ended_before(creation.start_us));
        begun.map(|creation| request.match_grant(creation)).max().unwrap_or(Match::No)
    }

    /// Returns the policies that may have been active during a call, each with the number of the call that set it. A
    /// policy is `None` if it is unknown.
    fn possibly_active_policies(&self, call: &Call) -> Vec<(Option<&str>, Option<usize>)> {
        // The last write that was acknowledged before the call has replaced every policy that took effect before it began.
        let earlier = self.policies.iter().filter(|write| write.latest_effect_us < call.start_us);
        let replaced_us = earlier.map(|write| write.start_us).max();

        let mut active = Vec::new();
        for write in &self.policies {
            let is_replaced = replaced_us.is_some_and(|replaced_us| write.latest_effect_us < replaced_us);
            if !is_replaced && !call.ended_before(write.start_us) {
                active.push((Some(write.policy), Some(write.call)));
            }
        }
        if replaced_us.is_none() {
            active.push((self.initial_policy.as_deref(), None));
        }
        active
    }
}

/// Collects the policies and grants of each key, by Region and key ID.
fn collect_permissions<'e>(history: &History<'e>) -> BTreeMap<(&'e str, String), KeyPermissions<'e>> {
    let mut keys: BTreeMap<(&str, String), KeyPermissions<'_>> = BTreeMap::new();
    let mut replicas = Vec::new();
    for (number, call) in history.experiment.calls.iter().enumerate() {
        if !call.outcome.may_be_applied() || is_dry_run(call) {
            continue;
        }
        if let Some((id, grant)) = history.index.removed_grant(call)
            && call.outcome.is_definite()
        {
            let key = keys.entry((&call.region, id)).or_default();
            key.grants.entry(grant).or_default().revocations.push((number, call));
        }
        if let Some(id) = history.index.key_of(call) {
            let replica_region = string_field(&call.input, "ReplicaRegion");
            replicas.extend(replica_region.map(|region| (region, id.clone())));
            keys.entry((&call.region, id)).or_default().record(number, call);
        }
    }

    // A replica may have been created again, with an unknown policy.
    for replica in replicas {
        if let Some(key) = keys.get_mut(&replica) {
            key.initial_policy = None;
            // A deleted replica loses its policies, at a time that no call shows.
            if key.may_be_deleted {
                key.policies.clear();
            }
        }
    }
    keys
}
