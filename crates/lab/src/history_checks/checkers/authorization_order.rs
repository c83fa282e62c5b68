//! The `authorization-order` checker: no call succeeds with a permission that was revoked before the call started.
//!
//! Only key policies and grants give another account access to a key. A call from another account must therefore fail
//! if, for its whole duration, no policy that may have been active and no grant that may have existed allows it. A call
//! from the key's own account is checked only against policies that deny the operation to everybody or to the caller's
//! role.
//!
//! The checker is conservative: if a policy is unknown or too complex to interpret, the call counts as allowed. Local
//! and eventual reads are left to `stale-reads`.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;
use serde_json::Value;

use crate::experiment::{Call, CheckResult, Experiment, Outcome};
use crate::formatting::count;
use crate::history_checks::key_policy::may_allow;
use crate::history_checks::model::call_fields::{
    account_of_arn, array_field, key_of, metadata, string_field,
};
use crate::history_checks::model::is_weak;
use crate::history_checks::{ResultBuilder, key_policy};

/// Stands for the default key policy, which allows the owning account everything. It needs no statement, because this
/// checker looks only for access of other accounts and for denials.
const DEFAULT_POLICY: &str = r#"{"Statement":[]}"#;

/// A PutKeyPolicy call that was or may have been applied.
struct PolicyWrite<'e> {
    call: usize,
    start_us: u64,
    /// When the call was acknowledged, or `None` if its outcome is unknown.
    end_us: Option<u64>,
    policy: &'e str,
}

/// A policy that may have been active during a call, with the number of the call that set it. The policy is `None` if
/// it is unknown, and the key's initial policy has no call number.
type ActivePolicy<'e> = (Option<&'e str>, Option<usize>);

/// The calls on one grant: the start time and input of each CreateGrant, and the number and end time of each
/// acknowledged revocation or retirement.
#[derive(Default)]
struct GrantHistory<'e> {
    creations: Vec<(u64, &'e Value)>,
    revocations: Vec<(usize, u64)>,
}

/// Everything that the history shows about the policies and grants of one key in one Region.
#[derive(Default)]
struct KeyPermissions<'e> {
    owner: Option<String>,
    /// Whether the history contains the key's creation, and therefore all of its grants.
    is_created_in_history: bool,
    /// Whether the key's deletion was scheduled.
    may_be_deleted: bool,
    /// The key's initial policy, if the history shows it.
    initial_policy: Option<&'e str>,
    policies: Vec<PolicyWrite<'e>>,
    grants: BTreeMap<String, GrantHistory<'e>>,
    /// The start time and input of each CreateGrant with an unknown outcome. The IDs of these grants are unknown.
    unidentified_grants: Vec<(u64, &'e Value)>,
}

/// A call that was allowed or denied by a policy or grant that had already been replaced or revoked.
pub(crate) struct StaleAuthorization {
    pub(crate) call: usize,
    pub(crate) message: String,
    /// The numbers of the calls that replaced the policy or revoked the grant.
    pub(crate) changes: Vec<usize>,
}

/// Checks `authorization-order`.
pub(crate) fn check(experiment: &Experiment) -> CheckResult {
    let mut builder = ResultBuilder::new("authorization-order");
    let weak_reads = false;
    let (violations, succeeded) = find_stale_authorizations(&mut builder, experiment, weak_reads);
    for StaleAuthorization {
        call,
        message,
        mut changes,
    } in violations
    {
        changes.push(call);
        builder.report_violation(message, changes);
    }
    builder.add_remark(match succeeded {
        0 => "no call succeeded that a policy might have denied".to_owned(),
        _ => format!(
            "checked the authorization of {}",
            count(succeeded, "successful call", "successful calls")
        ),
    });
    builder.finish()
}

/// Returns the calls with an outdated authorization, and the number of successful calls that were checked. Checks only
/// the local and eventual reads if `weak_reads` is set, and only the other calls if not.
pub(crate) fn find_stale_authorizations(
    builder: &mut ResultBuilder,
    experiment: &Experiment,
    weak_reads: bool,
) -> (Vec<StaleAuthorization>, usize) {
    let keys = collect_permissions(experiment);
    let (mut violations, mut succeeded) = (Vec::new(), 0);
    for (number, call) in experiment.calls.iter().enumerate() {
        // Key policies are not enforced before `policies_from_us`, so earlier calls are skipped.
        let key = key_of(call).and_then(|key| keys.get(&(call.region.as_str(), key)));
        let Some(key) = key.filter(|_| {
            is_weak(call) == weak_reads && call.start_us >= experiment.policies_from_us
        }) else {
            continue;
        };
        let foreign_account = Some(call.account())
            .filter(|caller| key.owner.as_ref().is_some_and(|owner| owner != caller));
        let role = role_arn(call);
        // `denies` means an explicit Deny statement. `forbids` also covers a policy that does not allow another
        // account.
        let denies = |policy: &str| key_policy::denies(policy, role.as_deref(), &call.operation);
        let forbids = |policy: &str| match foreign_account {
            Some(account) => !may_allow(policy, account, &call.operation),
            None => denies(policy),
        };
        let policies = possibly_active_policies(key, call);
        violations.extend(stale_denial(number, call, &policies));
        // Check for an outdated permission. A call from the key's own account matters only if a policy denies it.
        let may_deny = |(policy, _): &ActivePolicy<'_>| policy.is_some_and(denies);
        if foreign_account.is_none() && !policies.iter().any(may_deny) {
            continue;
        }
        if !matches!(call.outcome, Outcome::Done(_) | Outcome::Refused { .. }) {
            continue;
        }
        builder.checked(1);
        if !matches!(call.outcome, Outcome::Done(_)) {
            continue;
        }
        succeeded += 1;
        let all_policies = |predicate: &dyn Fn(&str) -> bool| {
            let mut policies = policies.iter();
            policies.all(|(policy, _)| policy.is_some_and(predicate))
        };
        // An explicit denial overrides any grant.
        let is_violation =
            all_policies(&denies) || all_policies(&forbids) && !key.may_be_granted(call);
        if is_violation {
            // The evidence consists of the policy writes and the last revocation that ended before the call.
            let mut changes = policy_writes(&policies);
            changes.extend(key.last_revocation_before(experiment, call));
            let account = foreign_account.map(|account| format!("account {account}"));
            let principal = role
                .as_deref()
                .or(account.as_deref())
                .unwrap_or("any caller");
            let message = format!(
                "call #{number} {} succeeded after its permission was revoked: no policy or grant \
                 still allowed it for {principal}",
                call.operation
            );
            violations.push(StaleAuthorization {
                call: number,
                message,
                changes,
            });
        }
    }
    (violations, succeeded)
}

/// Returns the ARN of the role that made a call, if the caller was a role.
fn role_arn(call: &Call) -> Option<String> {
    let role = call.role.as_ref()?;
    Some(format!("arn:aws:iam::{}:role/{role}", call.account()))
}

/// Returns a violation if a call was explicitly denied, although no possibly active policy has a Deny statement.
fn stale_denial(
    number: usize,
    call: &Call,
    policies: &[ActivePolicy<'_>],
) -> Option<StaleAuthorization> {
    let lacks_deny =
        |(policy, _): &ActivePolicy<'_>| policy.is_some_and(|policy| !policy.contains("Deny"));
    let Outcome::Refused { message, .. } = &call.outcome else {
        return None;
    };
    // The two excluded operations also depend on the policy of a second key.
    let is_stale = message.contains("explicit deny in a resource-based policy")
        && !call.is(Operation::UpdatePrimaryRegion)
        && !call.is(Operation::ReEncrypt)
        && policies.iter().all(lacks_deny);
    is_stale.then(|| StaleAuthorization {
        call: number,
        message: format!(
            "call #{number} {} was denied by a key policy that had already been replaced",
            call.operation
        ),
        changes: policy_writes(policies),
    })
}

/// Returns the numbers of the calls that set these policies.
fn policy_writes(policies: &[ActivePolicy<'_>]) -> Vec<usize> {
    policies.iter().filter_map(|(_, write)| *write).collect()
}

impl<'e> KeyPermissions<'e> {
    /// Records what a call that may have been applied reveals about the key. `end_us` is when it was acknowledged.
    fn record(&mut self, number: usize, call: &'e Call, response: &Value, end_us: Option<u64>) {
        match call.kms_operation() {
            Some(Operation::CreateKey) => {
                let arn =
                    metadata(response).and_then(|key_metadata| string_field(key_metadata, "Arn"));
                self.owner = arn.and_then(account_of_arn).map(str::to_owned);
                self.is_created_in_history = true;
                self.initial_policy =
                    Some(string_field(&call.input, "Policy").unwrap_or(DEFAULT_POLICY));
            }
            Some(Operation::DescribeKey) => {
                let arn =
                    metadata(response).and_then(|key_metadata| string_field(key_metadata, "Arn"));
                self.owner = arn
                    .and_then(account_of_arn)
                    .map(str::to_owned)
                    .or(self.owner.take());
            }
            Some(Operation::ScheduleKeyDeletion) => self.may_be_deleted = true,
            Some(Operation::PutKeyPolicy) => {
                let policy = string_field(&call.input, "Policy");
                self.policies.extend(policy.map(|policy| PolicyWrite {
                    call: number,
                    start_us: call.start_us,
                    end_us,
                    policy,
                }));
            }
            Some(Operation::CreateGrant) => {
                let creation = (call.start_us, &call.input);
                match string_field(response, "GrantId") {
                    Some(grant) => self
                        .grants
                        .entry(grant.to_owned())
                        .or_default()
                        .creations
                        .push(creation),
                    None => self.unidentified_grants.push(creation),
                }
            }
            Some(Operation::ListGrants) => {
                let listed = array_field(response, "Grants").iter();
                for grant in listed.filter_map(|grant| string_field(grant, "GrantId")) {
                    self.grants.entry(grant.to_owned()).or_default();
                }
            }
            Some(Operation::RevokeGrant | Operation::RetireGrant) => {
                if let (Some(grant), Some(end)) = (string_field(&call.input, "GrantId"), end_us) {
                    let grant = self.grants.entry(grant.to_owned()).or_default();
                    grant.revocations.push((number, end));
                }
            }
            _ => {}
        }
    }

    /// Returns the number of the last revocation or retirement of a grant that ended before `call` started.
    fn last_revocation_before(&self, experiment: &Experiment, call: &Call) -> Option<usize> {
        let end_us = |revocation: &usize| experiment.calls[*revocation].end_us;
        let revocations = self.grants.values().flat_map(|grant| &grant.revocations);
        revocations
            .map(|(revocation, _)| *revocation)
            .filter(|revocation| end_us(revocation).is_some_and(|end_us| end_us < call.start_us))
            .max_by_key(end_us)
    }

    /// Returns whether a grant that allows a call may have existed during that call.
    fn may_be_granted(&self, call: &Call) -> bool {
        let end = call.end_us.unwrap_or(u64::MAX);
        let allows = |(start, input): &(u64, &Value)| {
            let mut operations = array_field(input, "Operations").iter();
            let caller = call.account();
            let grantee = string_field(input, "GranteePrincipal").unwrap_or(caller);
            *start <= end
                && operations.any(|operation| *operation == call.operation)
                && (grantee.contains(caller) || grantee.contains('*'))
        };
        !self.is_created_in_history
            || self.unidentified_grants.iter().any(allows)
            || self.grants.values().any(|grant| {
                let is_revoked = grant
                    .revocations
                    .iter()
                    .any(|(_, end)| *end < call.start_us);
                !is_revoked && (grant.creations.iter().any(allows) || grant.creations.is_empty())
            })
    }
}

/// Returns the policies that may have been active during a call.
fn possibly_active_policies<'e>(key: &KeyPermissions<'e>, call: &Call) -> Vec<ActivePolicy<'e>> {
    let end = call.end_us.unwrap_or(u64::MAX);
    // Whether another policy was certainly set after `end_us` and before the call.
    let replaced = |end_us: Option<u64>| {
        end_us.is_some_and(|end_us| {
            key.policies.iter().any(|next| {
                next.start_us > end_us && next.end_us.is_some_and(|end| end < call.start_us)
            })
        })
    };
    let active_writes = key
        .policies
        .iter()
        .filter(|policy_write| policy_write.start_us <= end && !replaced(policy_write.end_us));
    let mut policies: Vec<_> = active_writes
        .map(|policy_write| (Some(policy_write.policy), Some(policy_write.call)))
        .collect();
    let is_acknowledged_before =
        |policy_write: &PolicyWrite<'_>| policy_write.end_us.is_some_and(|end| end < call.start_us);
    if !key.policies.iter().any(is_acknowledged_before) {
        policies.push((key.initial_policy, None));
    }
    policies
}

/// Collects the policies and grants of each key, by Region and key ID.
fn collect_permissions(experiment: &Experiment) -> BTreeMap<(&str, String), KeyPermissions<'_>> {
    let mut keys: BTreeMap<(&str, String), KeyPermissions<'_>> = BTreeMap::new();
    let mut replicas: BTreeSet<(&str, String)> = BTreeSet::new();
    for (number, call) in experiment.calls.iter().enumerate() {
        let (is_acknowledged, response) = match &call.outcome {
            Outcome::Done(response) => (true, response),
            Outcome::Unknown(_) => (false, &Value::Null),
            Outcome::Refused { .. } | Outcome::NotDone(_) => continue,
        };
        let Some(id) = key_of(call) else { continue };
        if call.is(Operation::ReplicateKey) {
            let regions = experiment.regions.iter().map(|region| region.name.as_str());
            let replica_region =
                regions.filter(|region| string_field(&call.input, "ReplicaRegion") == Some(region));
            replicas.extend(replica_region.map(|region| (region, id.clone())));
        }
        let key = keys.entry((&call.region, id)).or_default();
        let end_us = call.end_us.filter(|_| is_acknowledged);
        key.record(number, call, response, end_us);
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
