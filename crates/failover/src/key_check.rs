//! Checks each key of a lost Region: finds the uses that no survivor serves, and records their causes.
//!
//! A use that fails everywhere is diagnosed only in the Region that serves most uses of its key, so that applying the
//! fixes makes the check pass.

use std::collections::BTreeSet;
use std::rc::Rc;

use keyrum_authz::PrincipalKind;
use keyrum_service::check_state;
use keyrum_state::{Key, grant_operations_for};
use keyrum_types::{GrantOperation, KeyState, Region};

use crate::compare::{Cache, Comparison, Decision, Use};
use crate::diagnose::access::{Causes, Denial, missing_identity};
use crate::diagnose::doubt::undecided;
use crate::diagnose::key::{no_replica, not_imported, unusable, wrong_alias};
use crate::findings::{Diagnosis, Failure, Findings, unreachable};
use crate::probe::{Probe, translate};
use crate::recorded::RecordedCalls;
use crate::report::{Example, KeyResult, Outage, Status};
use crate::rule::Operations;
use crate::selection::Selection;
use crate::side::{Member, Side};
use crate::site::{Actor, Site};
use crate::text::{count, list};

/// Source: AWS KMS Developer Guide, "Multi-Region keys in AWS KMS".
const PRIMARY_NOTE: &str =
    "While a primary key's Region is down, UpdatePrimaryRegion, ReplicateKey and rotation are not possible.";

/// The check of one lost Region.
pub(crate) struct OutageCheck<'s> {
    pub(crate) lost: &'s Site<'s>,
    pub(crate) survivors: Vec<&'s Site<'s>>,
    /// The Regions that would be survivors if they were reachable.
    pub(crate) unreachable: Vec<&'s Region>,
    pub(crate) to: Option<&'s Region>,
    pub(crate) selection: &'s Selection,
    pub(crate) calls: &'s RecordedCalls,
}

impl OutageCheck<'_> {
    pub(crate) fn run(&self, notes: &mut BTreeSet<String>) -> Outage {
        let (mut findings, mut cache, mut keys) = (Findings::default(), Cache::default(), Vec::new());
        let names = BTreeSet::from_iter(self.lost.state.principal_arns());
        let mut declared: Option<Vec<Rc<Actor>>> = None;
        for key in self.lost.state.all_keys().filter(|key| self.selection.has_key(key)) {
            let check = KeyCheck::new(self, key);
            let select = |name: &String| self.selection.has_principal(name).then(|| self.lost.actor(name, key.account));
            let declared = declared.get_or_insert_with(|| names.iter().filter_map(select).collect());
            let others = check.named_principals();
            let actors = declared.iter().cloned().chain(others.difference(&names).filter_map(select));
            let users = check.users(actors, &mut cache);
            keys.push(check.judge(&users, &mut findings));
            if !check.survivors.is_empty() {
                notes.extend(check.lost.is_primary().then(|| PRIMARY_NOTE.to_owned()));
                let is_foreign_root =
                    |actor: &Actor| actor.kind == PrincipalKind::Root && actor.caller.account != key.account;
                if users.iter().any(|(comparison, _)| is_foreign_root(&comparison.lost.actor)) {
                    notes.insert("Other accounts can use some keys. Only those of their users and roles that Keyrum has were checked.".to_owned());
                }
            }
        }
        Outage { lost: self.lost.region().clone(), summary: String::new(), keys, findings: findings.finish() }
    }
}

/// A member in a surviving Region.
struct Survivor<'s> {
    member: Member<'s>,
    /// Why nobody can use it.
    obstacle: Option<Diagnosis>,
}

/// A principal that can use the key, with its uses.
type User<'s> = (Comparison<'s>, Rc<[Use]>);

/// A use, with the name by which it refers to the key.
struct Attempt<'a> {
    comparison: &'a Comparison<'a>,
    usage: &'a Use,
    alias: Option<&'a String>,
}

impl<'a> Attempt<'a> {
    /// Returns the decisions in a survivor's Region. There are several if a standby role can make the request too.
    fn decisions(&self, survivor: &Survivor<'_>) -> impl Iterator<Item = (&'a Side<'a>, &'a Decision)> {
        let decisions = self.comparison.survivors.iter().zip(&self.usage.decisions);
        decisions.filter(|(side, _)| side.member.region() == survivor.member.region())
    }

    fn obstacle<'s>(&self, survivor: &'s Survivor<'_>) -> Option<&'s Diagnosis> {
        let is_exempt = || {
            survivor.member.key.state == KeyState::Disabled && self.usage.operations.has(GrantOperation::GetPublicKey)
        };
        survivor.obstacle.as_ref().filter(|_| !is_exempt())
    }

    fn missing_alias(&self, survivor: &Survivor<'_>) -> Option<&'a String> {
        self.alias.filter(|alias| !survivor.member.aliases.contains(alias))
    }

    /// Returns whether only authorization can make the request fail.
    fn reaches(&self, survivor: &Survivor<'_>) -> bool {
        self.obstacle(survivor).is_none() && self.missing_alias(survivor).is_none()
    }

    fn is_allowed(&self, survivor: &Survivor<'_>) -> bool {
        self.decisions(survivor).any(|(_, decision)| *decision == Decision::Allowed)
    }
}

struct KeyCheck<'s> {
    outage: &'s OutageCheck<'s>,
    lost: Member<'s>,
    survivors: Vec<Survivor<'s>>,
    /// An unreachable Region that has a member.
    unreachable: Option<&'s Region>,
}

impl<'s> KeyCheck<'s> {
    fn new(outage: &'s OutageCheck<'s>, key: &'s Key) -> Self {
        let lost = Member::new(outage.lost, key);
        let survivors = outage.survivors.iter().filter_map(|site| {
            let other =
                site.state.key(key.reference()).filter(|other| (other.spec, other.usage) == (key.spec, key.usage))?;
            let member = Member::new(site, other);
            Some(Survivor { obstacle: unusable(&lost, &member), member })
        });
        let survivors = survivors.collect();
        let family = outage.lost.state.family(key.reference());
        let has_member = |region: &&Region| family.is_some_and(|family| family.roster.contains_key(*region));
        Self { outage, lost, survivors, unreachable: outage.unreachable.iter().copied().find(has_member) }
    }

    /// Returns the principals to check in addition to the declared users and roles.
    fn named_principals(&self) -> BTreeSet<String> {
        let mut names = self.lost.principals(|_| true);
        names.extend(self.survivors.iter().flat_map(|survivor| survivor.member.principals(|rule| rule.is_deny)));
        names.extend(self.outage.calls.other_callers(&self.lost.arn));
        names
    }

    fn users(&self, actors: impl Iterator<Item = Rc<Actor>>, cache: &mut Cache) -> Vec<User<'_>> {
        let (key, selection) = (self.lost.key, self.outage.selection);
        if check_state(self.lost.site.state, key).is_err() {
            return Vec::new();
        }
        let operations = Operations::from_iter(grant_operations_for(key.spec, key.usage)) & selection.operations;
        let sides = actors.map(|actor| Side::new(&self.lost, actor));
        let users = sides.filter(|lost| lost.may_allow(operations)).map(|lost| {
            let mut survivors = Vec::new();
            for Survivor { member, .. } in &self.survivors {
                let service =
                    lost.actor.is_service().then(|| translate(&lost.actor.name, self.lost.region(), member.region()));
                let names = selection.successors(service.as_ref().unwrap_or(&lost.actor.name), member.is_primary());
                survivors.extend(names.map(|name| Side::new(member, member.site.actor(name, key.account))));
            }
            let calls = self.outage.calls.of(&self.lost.arn, &lost.actor.name);
            let comparison = Comparison { lost, survivors, calls };
            let uses = comparison.uses(operations, cache);
            (comparison, uses)
        });
        users.filter(|(_, uses)| !uses.is_empty()).collect()
    }

    /// Returns the attempts that no survivor serves, and how many attempts each survivor fails.
    fn failures<'a>(&'a self, users: &'a [User<'a>]) -> (Vec<Attempt<'a>>, Vec<usize>) {
        let (mut failed, mut counts) = (Vec::new(), vec![0; self.survivors.len()]);
        for (comparison, usage) in
            users.iter().flat_map(|(comparison, uses)| uses.iter().map(move |usage| (comparison, usage)))
        {
            let aliases = self.lost.aliases.iter().filter(|_| usage.is_for_any_name).map(Some);
            for alias in [usage.probe.alias.as_ref()].into_iter().chain(aliases) {
                let (attempt, mut survives) = (Attempt { comparison, usage, alias }, false);
                for (survivor, count) in self.survivors.iter().zip(&mut counts) {
                    let works = attempt.reaches(survivor) && attempt.is_allowed(survivor);
                    survives |= works;
                    *count += usize::from(!works);
                }
                if !survives {
                    failed.push(attempt);
                }
            }
        }
        (failed, counts)
    }

    /// Records the key's findings. If it has any, `Report::conclude` sets its status and summary from them.
    fn judge(&self, users: &[User<'_>], findings: &mut Findings) -> KeyResult {
        let (key, selection, state) = (self.lost.key, self.outage.selection, self.lost.site.state);
        let (failed, counts) = self.failures(users);
        let ranked = || self.survivors.iter().zip(&counts);
        let best = ranked()
            .min_by_key(|(survivor, count)| (**count, survivor.obstacle.is_some()))
            .map(|(survivor, _)| survivor);
        let (mut indexes, mut reported) = (BTreeSet::new(), BTreeSet::new());
        for attempt in
            failed.iter().filter(|attempt| !selection.accepts(key, &attempt.comparison.lost.actor.name, attempt.alias))
        {
            // A doubt adds nothing if a request of the same principal and operations has failed.
            let is_first = reported.insert((attempt.comparison.lost.actor.id, attempt.usage.operations.first()));
            if is_first || attempt.usage.doubt.is_none() {
                let (side, causes, probe) = self.diagnose(attempt, best);
                let failure = self.failure(attempt, side, probe);
                indexes.extend(causes.into_iter().map(|(diagnosis, value)| findings.add(diagnosis, value, &failure)));
            }
        }
        if let Some(diagnosis) = not_imported(&self.lost).filter(|_| !selection.accepts_key(key)) {
            indexes.insert(findings.add_key(diagnosis, &self.lost.arn));
        }
        let complete = ranked().filter(|(_, count)| **count == 0 && !users.is_empty());
        let survivors = Vec::from_iter(complete.map(|(survivor, _)| survivor.member.region().clone()));
        let (status, summary) = self.verdict(users, &survivors, !failed.is_empty());
        let logical_id = || state.stacks().logical_id(&self.lost.arn).map(str::to_owned);
        KeyResult {
            arn: self.lost.arn.clone(),
            key_id: key.id.to_string(),
            account: key.account.to_string(),
            name: self.lost.aliases.first().cloned().or_else(logical_id).unwrap_or_else(|| key.id.to_string()),
            status,
            summary,
            survivors,
            is_accepted: selection.accepts_key(key),
            findings: indexes.into_iter().collect(),
        }
    }

    /// Returns the status and the summary of a key without findings.
    fn verdict(&self, users: &[User<'_>], survivors: &[Region], has_failures: bool) -> (Status, String) {
        let (state, key) = (self.lost.site.state, self.lost.key);
        if check_state(state, key).is_err() {
            (Status::Unused, format!("not in use: it is {}", state.effective_state(key)))
        } else if users.is_empty() {
            (Status::Unused, "not in use: none of the checked principals may use it".to_owned())
        } else if has_failures {
            (Status::Accepted, "accepted: not every use survives".to_owned())
        } else if survivors.is_empty() {
            (Status::Ok, format!("ok for {}, but no single Region serves all uses; see --to", describe(users)))
        } else {
            (Status::Ok, format!("ok in {}, for {}", list(survivors), describe(users)))
        }
    }

    /// Returns the side on which an attempt is reported, the causes, and the request if it is certain to fail.
    fn diagnose<'a>(
        &self,
        attempt: &Attempt<'a>,
        best: Option<&Survivor<'_>>,
    ) -> (&'a Side<'a>, Causes, Option<Probe>) {
        let (lost, usage) = (&attempt.comparison.lost, attempt.usage);
        let operation = usage.operations.first();
        if let Some(region) = self.unreachable {
            return (lost, vec![(unreachable(region, format!("needs {region}")), None)], None);
        }
        let reached = self.survivors.iter().filter(|survivor| attempt.reaches(survivor));
        for (side, decision) in reached.flat_map(|survivor| attempt.decisions(survivor)) {
            if let Decision::Undecided(doubt) = decision {
                return (side, vec![(undecided(lost, side, operation, doubt), None)], None);
            }
        }
        let before = Probe { alias: attempt.alias.cloned(), ..usage.probe.clone() };
        let Some((best, (side, decision))) = best.and_then(|best| Some((best, attempt.decisions(best).next()?))) else {
            return (lost, vec![(no_replica(&self.lost, self.outage.to), None)], Some(before));
        };
        let after = side.receive(&before, lost);
        let alias = attempt.missing_alias(best).map(|alias| wrong_alias(&self.lost, &best.member, alias));
        let mut causes =
            Causes::from_iter(attempt.obstacle(best).cloned().into_iter().chain(alias).map(|cause| (cause, None)));
        if attempt.comparison.lacks_identity(side) {
            causes.push((missing_identity(side), None));
        } else if *decision == Decision::Denied && !attempt.is_allowed(best) {
            causes.extend(Denial { lost, side, operation, before: &before, after: &after }.causes());
        }
        (side, causes, Some(after))
    }

    fn failure(&self, attempt: &Attempt<'_>, side: &Side<'_>, probe: Option<Probe>) -> Failure<'_> {
        let (key, operations) = (self.lost.key, attempt.usage.operations);
        Failure {
            key_arn: &self.lost.arn,
            principal: side.actor.label(key.account),
            operations,
            example: probe.filter(|_| attempt.usage.doubt.is_none()).map(|probe| Example {
                principal: side.actor.name.clone(),
                operation: operations.first().to_string(),
                key_id: key.id.to_string(),
                probe,
            }),
        }
    }
}

/// Counts principals by their kind. The owner's root user is mentioned only if it is alone.
fn describe(users: &[User<'_>]) -> String {
    let noun = |side: &Side<'_>| match side.actor.kind {
        PrincipalKind::Root if side.actor.caller.account == side.member.key.account => "",
        PrincipalKind::Root => "other account",
        PrincipalKind::AssumedRole => "role",
        PrincipalKind::Service => "service",
        PrincipalKind::User | PrincipalKind::FederatedUser | PrincipalKind::WebIdentity => "user",
    };
    let counts = ["role", "user", "service", "other account"].into_iter().filter_map(|kind| {
        let number = users.iter().filter(|(comparison, _)| noun(&comparison.lost) == kind).count();
        (number > 0).then(|| count(number, kind))
    });
    Some(list(counts)).filter(|text| !text.is_empty()).unwrap_or_else(|| "the root user".to_owned())
}
