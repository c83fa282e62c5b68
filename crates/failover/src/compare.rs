//! Asks the authorizer which requests a principal may make in the lost Region, and which of those in each surviving one.
//!
//! Two shortcuts keep this fast. Operations that the same rules cover are decided once. Keys whose rules have the same
//! meaning for a principal share their result.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use keyrum_authz::PrincipalMatch;
use keyrum_types::{GrantOperation, Region};

use crate::derive::{Doubt, Probes, is_variable, probes};
use crate::probe::{Probe, translate};
use crate::recorded::Calls;
use crate::rule::{Layer, Operations, Test};
use crate::side::Side;
use crate::site::Standing;
use crate::values::{Origin, instance, origin, resource_field};

/// The most uses that are remembered for other keys.
const CACHED_USES_MAX: usize = 200_000;

/// The authorizer's decision in a surviving Region.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    Allowed,
    Denied,
    Undecided(Doubt),
}

/// A request that the lost Region authorizes.
pub(crate) struct Use {
    pub(crate) operations: Operations,
    pub(crate) probe: Probe,
    /// Whether the decisions hold however the request names the key.
    pub(crate) is_for_any_name: bool,
    /// If set, this is not one request, but stands for all that the probes may have missed.
    pub(crate) doubt: Option<Doubt>,
    /// One decision for each surviving side.
    pub(crate) decisions: Vec<Decision>,
}

/// One principal's access to all members of a key.
pub(crate) struct Comparison<'s> {
    pub(crate) lost: Side<'s>,
    pub(crate) survivors: Vec<Side<'s>>,
    pub(crate) calls: Option<&'s Calls>,
}

/// The results of earlier comparisons, by the signatures of their sides.
#[derive(Default)]
pub(crate) struct Cache {
    results: HashMap<Vec<usize>, Rc<[Use]>>,
    size: usize,
}

impl Comparison<'_> {
    fn sides(&self) -> impl Iterator<Item = &Side<'_>> {
        [&self.lost].into_iter().chain(&self.survivors)
    }

    /// Returns the principal's uses of `operations`, which must be the same for all keys of one type.
    pub(crate) fn uses(&self, operations: Operations, cache: &mut Cache) -> Rc<[Use]> {
        let evaluate = || {
            Rc::from_iter(
                self.classes(operations)
                    .into_iter()
                    .flat_map(|class| self.evaluate(class).into_iter().chain(self.unevaluated_uses(class))),
            )
        };
        // The signature of the lost side has its aliases only if its own rules test them.
        if self.calls.is_some() || self.tests(|origin| origin == Origin::Alias) {
            return evaluate();
        }
        if cache.size > CACHED_USES_MAX {
            *cache = Cache::default();
        }
        let mut signature = Vec::with_capacity(32);
        self.sides().for_each(|side| side.write_signature(&mut signature));
        let uses = cache.results.entry(signature).or_insert_with(|| {
            let uses = evaluate();
            cache.size += uses.len() + 1;
            uses
        });
        uses.clone()
    }

    fn tests(&self, is_wanted: impl Fn(Origin) -> bool) -> bool {
        let rules = self.sides().flat_map(|side| &side.rules);
        rules.flat_map(|(rule, _)| rule.condition_keys()).any(|key| is_wanted(origin(key)))
    }

    /// Splits operations into sets that no rule and no recorded call tells apart.
    fn classes(&self, operations: Operations) -> Vec<Operations> {
        let alone = |operation| Operations::from_iter([operation]);
        if self.calls.is_some() || self.tests(|origin| matches!(origin, Origin::Parameter | Origin::Attestation)) {
            return operations.iter().map(alone).collect();
        }
        let covered = self
            .sides()
            .flat_map(|side| &side.rules)
            .map(|(rule, _)| rule.operations)
            .chain(self.lost.unevaluated(operations).map(|policy| policy.operations));
        let mut classes = vec![operations];
        // GetPublicKey has its own key state rule.
        for covered in covered.chain([alone(GrantOperation::GetPublicKey)]) {
            let halves = classes.iter().flat_map(|&class| [class & covered, class - covered]);
            classes = halves.filter(|class| !class.is_empty()).collect();
        }
        classes.sort_by_key(|class| class.first());
        classes
    }

    fn evaluate(&self, operations: Operations) -> Vec<Use> {
        let (lost, operation) = (&self.lost, operations.first());
        if !lost.may_allow(operations) {
            return Vec::new();
        }
        let Probes { portable, local, mut doubt } = probes(lost, &self.survivors, operation);
        if lost.actor.standing == Standing::Unresolved || lost.actor.unknown_boundary.is_some() {
            doubt = Some(Doubt::Principal);
        }
        let mut keys =
            self.sides().flat_map(|side| side.rules_for(operation)).flat_map(|(rule, _)| rule.condition_keys());
        let is_for_any_name = !keys.any(|key| origin(key) == Origin::Alias);
        let recorded = self.recorded(operation, portable.first());
        let mut uses = Vec::new();
        for (index, probe) in recorded.iter().chain(&portable).enumerate() {
            let located = Vec::from_iter(local.iter().map(|location| {
                let mut probe = probe.clone();
                probe.conditions.extend(location.conditions.clone());
                probe
            }));
            let Some(probe) = located.iter().find(|probe| lost.allows(operation, probe)) else {
                continue;
            };
            let decide = |side| match self.decide(side, operation, &located) {
                Decision::Allowed if self.assumes_policy(side, operation, probe, index < recorded.len()) => {
                    Decision::Undecided(Doubt::Principal)
                }
                decision => decision,
            };
            let decisions = self.survivors.iter().map(decide).collect();
            uses.push(Use { operations, probe: probe.clone(), is_for_any_name, doubt: None, decisions });
        }
        if !uses.is_empty() && self.calls.is_some_and(|calls| calls.with_session_policy.has(operation)) {
            doubt = Some(Doubt::SessionPolicy);
        }
        uses.extend(doubt.map(|doubt| self.missed_use(operations, doubt)));
        uses
    }

    /// Returns a use for each AWS managed policy that may allow more requests than the authorizer does.
    fn unevaluated_uses(&self, operations: Operations) -> impl Iterator<Item = Use> {
        let (lost, operation) = (&self.lost, operations.first());
        lost.unevaluated(operations)
            .filter(move |_| lost.delegates(operation) && !allows_every_request(lost, operation))
            .map(move |policy| self.missed_use(operations, Doubt::ManagedPolicy(policy.clone())))
    }

    /// Returns the recorded calls. The record lacks parameters such as the algorithm, so they take those of `simplest`.
    fn recorded(&self, operation: GrantOperation, simplest: Option<&Probe>) -> Vec<Probe> {
        let calls = self.calls.into_iter().flat_map(|calls| &calls.requests).filter(|(_, used)| used.has(operation));
        Vec::from_iter(calls.map(|(call, _)| Probe {
            alias: call.alias.clone().filter(|alias| self.lost.member.aliases.contains(alias)),
            conditions: simplest.map(|probe| probe.conditions.clone()).unwrap_or_default(),
            ..call.clone()
        }))
    }

    fn missed_use(&self, operations: Operations, doubt: Doubt) -> Use {
        let decide = |side| {
            if doubt != Doubt::SessionPolicy && self.dispels(&doubt, side, operations.first()) {
                Decision::Allowed
            } else {
                Decision::Undecided(doubt.clone())
            }
        };
        let decisions = self.survivors.iter().map(decide).collect();
        Use { operations, probe: Probe::default(), is_for_any_name: true, doubt: Some(doubt), decisions }
    }

    /// Decides a request in a surviving Region. `located` has that request from every location.
    fn decide(&self, side: &Side<'_>, operation: GrantOperation, located: &[Probe]) -> Decision {
        let allowed = located.iter().filter(|probe| side.allows(operation, &side.receive(probe, &self.lost))).count();
        match location_key(side, operation) {
            _ if self.lacks_identity(side) => Decision::Denied,
            _ if allowed == 0 => located
                .iter()
                .find_map(|probe| self.other_resource(side, operation, probe))
                .map_or(Decision::Denied, Decision::Undecided),
            Some(key) if allowed < located.len() => Decision::Undecided(Doubt::Location(key.to_owned())),
            _ => Decision::Allowed,
        }
    }

    /// Returns a doubt if `side` would allow a denied request for a resource of its own, such as another bucket.
    fn other_resource(&self, side: &Side<'_>, operation: GrantOperation, probe: &Probe) -> Option<Doubt> {
        let (lost, account) = (&self.lost, side.member.key.account.to_string());
        side.rules_for(operation).find_map(|(rule, _)| {
            let (mut renamed, mut doubt) = (side.receive(probe, lost), None);
            for test in &rule.tests {
                if let (Some(field), Some(value)) = (resource_field(test), test.values.first()) {
                    renamed.set(&field, &instance(value, side.member.region(), &account));
                    doubt = Some(Doubt::Resource(test.key.clone()));
                }
            }
            doubt.filter(|_| side.allows(operation, &renamed) && !lost.allows(operation, &lost.receive(&renamed, side)))
        })
    }

    /// Returns whether the principal exists in the lost Region, but not on `side`.
    pub(crate) fn lacks_identity(&self, side: &Side<'_>) -> bool {
        let lost = &self.lost.actor;
        lost.id == side.actor.id && lost.standing == Standing::Known && side.actor.standing != Standing::Known
    }

    /// Returns whether a real use of an undeclared role is allowed only because such a role may do everything.
    fn assumes_policy(&self, side: &Side<'_>, operation: GrantOperation, probe: &Probe, is_recorded: bool) -> bool {
        let is_named = |side: &Side<'_>| {
            let strongest = side.strongest(Layer::Key, operation, &side.receive(probe, &self.lost));
            strongest.is_some_and(|(_, named)| named > PrincipalMatch::Account)
        };
        side.actor.standing == Standing::Undeclared
            && (is_recorded || self.lost.actor.standing == Standing::Known || is_named(&self.lost))
            && (side.actor.caller.account != side.member.key.account || !is_named(side))
    }

    /// Returns whether a side allows every request that the lost one does, whatever the probes have missed. That is so if
    /// it allows all requests, or if it has every Allow of the lost side and no further Deny.
    fn dispels(&self, doubt: &Doubt, side: &Side<'_>, operation: GrantOperation) -> bool {
        if allows_every_request(side, operation) {
            return true;
        }
        if let Doubt::ManagedPolicy(policy) = doubt
            && (policy.is_regional || !side.actor.unevaluated.contains(policy))
        {
            return false;
        }
        let (lost, region) = (&self.lost, side.member.region());
        let [before, after] = [rules_in(lost, operation, region), rules_in(side, operation, region)];
        let needs_unknown_policy =
            side.actor.unknown_boundary.is_some() || side.actor.caller.account != side.member.key.account;
        !(*doubt == Doubt::Principal && needs_unknown_policy)
            && (lost.actor.id == side.actor.id || side.actor.is_service())
            && location_key(side, operation).is_none()
            && lost.facts() == side.facts()
            && before.difference(&after).all(|(_, is_deny, ..)| *is_deny)
            && after.difference(&before).all(|(_, is_deny, ..)| !is_deny)
    }
}

fn allows_every_request(side: &Side<'_>, operation: GrantOperation) -> bool {
    let mut keys = side.rules_for(operation).flat_map(|(rule, _)| rule.condition_keys());
    !keys.any(|key| is_variable(side, key)) && side.allows(operation, &Probe::default())
}

fn location_key<'a>(side: &'a Side<'_>, operation: GrantOperation) -> Option<&'a str> {
    let mut keys = side.rules_for(operation).flat_map(|(rule, _)| rule.condition_keys());
    keys.find(|key| origin(key) == Origin::Location)
}

/// Returns a side's rules as they would be written for `region`.
fn rules_in(
    side: &Side<'_>,
    operation: GrantOperation,
    region: &Region,
) -> BTreeSet<(Layer, bool, PrincipalMatch, Vec<Test>)> {
    let rules = side.rules_for(operation).map(|(rule, named)| {
        let mut tests = rule.tests.clone();
        for value in tests.iter_mut().flat_map(|test| &mut test.values) {
            *value = translate(value, side.member.region(), region);
        }
        (rule.layer, rule.is_deny, named, tests)
    });
    rules.collect()
}
