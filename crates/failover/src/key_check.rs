//! Finds the requests for one key that would stop working if a Region were lost, and records why.
//!
//! A Region *serves* a use if the request succeeds there. Each key is checked in three steps:
//!
//! 1. Find its uses. For example, a role may decrypt with the key, which has the alias `alias/orders`.
//! 2. Try each use on the key's copies in the other Regions, the *survivors*, under each name of the key. The example
//!    makes two *attempts*: one by key ID, and one by alias.
//! 3. Report the attempts that no survivor serves, in one *finding* per cause. If the only survivor allows the role to
//!    decrypt but lacks the alias, then the second attempt fails, and the finding is the missing alias.
//!
//! The key is also unchecked if it admits callers that no attempt stands for (`unseen_callers`), if a part of the
//! deployment that concerns it is unknown (`gaps`), or if none of its users is loaded (`evidence`).
//!
//! Failures are diagnosed only in the survivor that fails the fewest attempts. All fixes for a key then concern one
//! Region, and applying them makes the check pass.
//!
//! One `Use` covers a *class* of operations that the principal's policies and grants treat alike, such as Encrypt and
//! Decrypt if each covers both or neither. The authorizer decides the same for all, so `operations.first()` represents
//! the class. A principal's classes do not overlap, and GetPublicKey and DescribeKey each have their own.

pub(crate) mod consumers;
mod direct_uses;
pub(crate) mod evidence;
mod failures;
mod guardrails;
mod needs;
mod summary;
mod unknown_values;

use std::cell::OnceCell;
use std::collections::BTreeSet;

use keyrum_service::check_state;
use keyrum_state::{Key, grant_operations_for};
use keyrum_types::{GrantOperation, Region};

use crate::attempt::{Attempt, PrincipalUses, Survivor};
use crate::cohorts::{Cohorts, Representative};
use crate::compare::{Cache, Comparison};
use crate::diagnose::doubt::unseen_callers;
use crate::diagnose::key::{not_imported, unusable};
use crate::findings::{Failure, Findings, Remark};
use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::gaps::{self, KeyGaps, KeyUse};
use crate::notes::Gap;
use crate::operations::Operations;
use crate::outage_check::OutageCheck;
use crate::place::Place;
use crate::policy_names::names_of;
use crate::regional_key::RegionalKey;
use crate::regional_values::translate;
use crate::report::{Cause, KeyResult};
use crate::side::Side;
use crate::site::{Actor, unnamed_role_arn};
use crate::unseen_callers::unproven;
use crate::values::OTHER_ACCOUNT;

/// Source: AWS KMS Developer Guide, "Multi-Region keys in AWS KMS".
const PRIMARY_NOTE: &str =
    "While a primary key's Region is down, UpdatePrimaryRegion, ReplicateKey and rotation are not possible.";

const OTHER_ACCOUNTS_NOTE: &str =
    "Other accounts can use some keys. Only those of their users and roles that Keyrum has were checked.";

/// What has been recorded about one key.
struct KeyTally<'r> {
    findings: &'r mut Findings,
    cache: &'r mut Cache,
    finding_indexes: BTreeSet<usize>,
    certain_causes: BTreeSet<Cause>,
    notes: &'r mut Footnotes,
    /// The flags that have accepted something that would have been a finding.
    accepted_by: BTreeSet<Flag>,
    /// Whether something is left to a check after the apply.
    is_deferred: bool,
}

impl KeyTally<'_> {
    fn accept(&mut self, flag: Flag, name: &str) {
        self.accepted_by.insert(flag);
        self.notes.accept(flag, name);
    }
}

/// The check of some operations on one key of the lost Region.
pub(crate) struct KeyCheck<'s> {
    outage: &'s OutageCheck<'s>,
    /// The lost Region's users and roles.
    cohorts: &'s Cohorts,
    /// The key in the lost Region.
    lost: RegionalKey<'s>,
    survivors: Vec<Survivor<'s>>,
    /// An unreachable Region that has the key's primary or a replica, and so might serve its uses.
    unreachable_region: Option<&'s Region>,
    gaps: KeyGaps<'s>,
    /// The operations to check that suit this kind of key.
    operations: Operations,
    /// The operations of which a principal needs one in order to have a use. DescribeKey alone is none.
    screening: Operations,
}

impl<'s> KeyCheck<'s> {
    pub(crate) fn new(outage: &'s OutageCheck<'s>, cohorts: &'s Cohorts, key: &'s Key, operations: Operations) -> Self {
        let lost = RegionalKey::new(outage.lost, key);
        // A key with the same account and ID is a survivor only if it also has the same spec and usage. If it has other
        // material, `unusable` reports that as its obstacle.
        let survivors = Vec::from_iter(outage.survivors.iter().filter_map(|site| {
            let other =
                site.state.key(key.reference()).filter(|other| (other.spec, other.usage) == (key.spec, key.usage))?;
            let regional = RegionalKey::new(site, other);
            Some(Survivor { obstacle: unusable(&lost, &regional), regional, standby_candidates: OnceCell::new() })
        }));

        let family = outage.lost.state.family(key.reference());
        let has_key = |region: &&Region| family.is_some_and(|family| family.roster.contains_key(*region));
        let unreachable_region = outage.unreachable.iter().copied().find(has_key);

        let regions = Vec::from_iter(survivors.iter().map(|survivor| survivor.regional.region()));
        let gaps = outage.gaps.of_key(&lost, &regions, outage.to, outage.selection);

        // A key that is already unusable, such as a disabled one, counts as having no uses, not even GetPublicKey.
        let is_usable = check_state(outage.lost.state, key).is_ok();
        let possible = Operations::from_iter(grant_operations_for(key.spec, key.usage));
        let operations = if is_usable { possible & operations } else { Operations::default() };
        let mut screening = operations.without_describe();
        if operations.has(GrantOperation::DescribeKey) {
            screening |= possible & Operations::cryptographic();
        }
        Self { outage, cohorts, lost, survivors, unreachable_region, gaps, operations, screening }
    }

    /// Records the key's findings and notes, and returns its entry in the report.
    pub(crate) fn run(&self, cache: &mut Cache, findings: &mut Findings, notes: &mut Footnotes) -> KeyResult {
        let mut chosen = self.candidates();
        chosen.retain(|principal| self.outage.tries_keys_with(&principal.actor));

        let principals = self.principals_with_uses(chosen, cache);
        self.add_notes(&principals, &mut notes.sentences);
        let tally = KeyTally {
            findings,
            cache,
            finding_indexes: BTreeSet::new(),
            certain_causes: BTreeSet::new(),
            notes,
            accepted_by: BTreeSet::new(),
            is_deferred: false,
        };
        self.judge(&principals, tally)
    }

    /// Returns the declared principals, and those that only this key's rules, a survivor's Deny or real calls name.
    fn candidates(&self) -> Vec<Representative> {
        let survivors = || self.survivors.iter().map(|survivor| &survivor.regional);
        let keys = Vec::from_iter([&self.lost].into_iter().chain(survivors()));
        let mut named = self.lost.principals(|_| true);
        named.extend(survivors().flat_map(|regional| regional.principals(|rule| rule.is_deny)));
        named.extend(self.outage.calls.other_callers(&self.lost.arn));

        let mut all = self.representatives(&keys, named, self.screening);
        let mut unnamed = Vec::from_iter(all.iter().filter_map(|it| self.unnamed_role_beside(&it.actor)));
        unnamed.retain(|role| all.iter().all(|other| other.actor.id != role.id));
        all.extend(unnamed.into_iter().map(Representative::alone));
        all
    }

    /// Returns the declared principals that may be able to use the first of `keys` for one of `operations`, and the
    /// undeclared ones among `named`. These include services, which have no account of their own, and act in the key's.
    fn representatives(
        &self,
        keys: &[&RegionalKey<'_>],
        named: BTreeSet<String>,
        operations: Operations,
    ) -> Vec<Representative> {
        let undeclared = named.into_iter().filter(|name| !self.cohorts.has(name));
        let actors = undeclared.map(|name| self.outage.lost.actor(&name, self.lost.key.account));

        let mut all = self.cohorts.representatives(keys, operations, self.outage.calls);
        all.extend(actors.map(Representative::alone));
        all
    }

    /// Returns those of the principals that can use the key before the outage.
    fn principals_with_uses(&self, chosen: Vec<Representative>, cache: &mut Cache) -> Vec<PrincipalUses<'_>> {
        let mut principals = Vec::new();
        for Representative { actor, peers } in chosen {
            // This cheaply rules out most principals.
            let lost = Side::new(&self.lost, actor);
            if !lost.may_allow(self.screening) {
                continue;
            }

            let surviving_sides = self.surviving_sides(&lost.actor);
            let calls = self.outage.calls.of(&self.lost.arn, &lost.actor.name);
            let comparison = Comparison { lost, surviving_sides, calls };
            let uses = comparison.uses(self.operations, cache);
            if !uses.is_empty() {
                principals.push(PrincipalUses { comparison, uses, peers });
            }
        }
        principals
    }

    /// Returns a side for each survivor and each of `actor`'s successors there, of which there is at least one.
    fn surviving_sides(&self, actor: &Actor) -> Vec<Side<'_>> {
        let mut sides = Vec::new();
        for Survivor { regional, .. } in &self.survivors {
            // A service's name can contain its Region, as `logs.us-east-1.amazonaws.com` does.
            let service = actor.is_service().then(|| translate(&actor.name, self.lost.region(), regional.region()));
            let names =
                self.outage.selection.successors(service.as_ref().unwrap_or(&actor.name), regional.is_primary());
            sides.extend(names.map(|name| Side::new(regional, regional.site.actor(name, self.lost.key.account))));
        }
        sides
    }

    /// Adds the report's notes on what a failover cannot do and what was not checked, if the key has a survivor.
    fn add_notes(&self, principals: &[PrincipalUses<'_>], notes: &mut BTreeSet<String>) {
        if self.survivors.is_empty() {
            return;
        }
        if self.lost.is_primary() {
            notes.insert(PRIMARY_NOTE.to_owned());
        }
        for Comparison { lost, surviving_sides, .. } in principals.iter().map(|principal| &principal.comparison) {
            for (bucket, standby) in surviving_sides.iter().filter_map(|side| side.standby_bucket(lost)) {
                notes.insert(format!("The bucket {standby} is assumed to take over from {bucket}."));
            }
        }
        let is_other_account = |side: &Side<'_>| side.actor.stands_for_account() && side.is_cross_account();
        if principals.iter().any(|principal| is_other_account(&principal.comparison.lost)) {
            notes.insert(OTHER_ACCOUNTS_NOTE.to_owned());
        }
    }

    /// Returns an attempt for each use, and one for each alias that the use could name instead. An alias that every
    /// survivor has needs none, because it would end like the attempt by key ID.
    fn attempts<'a>(&'a self, principals: &'a [PrincipalUses<'a>]) -> Vec<Attempt<'a>> {
        let is_missing = |alias: &&String| self.survivors.iter().any(|other| !other.regional.aliases.contains(alias));
        let missing_aliases = Vec::from_iter(self.lost.aliases.iter().filter(is_missing));

        let mut attempts = Vec::new();
        for PrincipalUses { comparison, uses, peers } in principals {
            for usage in uses.iter() {
                attempts.push(Attempt { comparison, peers, usage, alias: usage.probe.alias.as_ref() });
                // The use's decisions hold however the request names the key, so a caller may be using any alias.
                // CreateGrant accepts none.
                if usage.is_for_any_name && !usage.operations.has(GrantOperation::CreateGrant) {
                    let by_alias = |alias| Attempt { comparison, peers, usage, alias: Some(alias) };
                    attempts.extend(missing_aliases.iter().copied().map(by_alias));
                }
            }
        }
        attempts
    }

    /// Records the key's findings, and returns its entry in the report.
    fn judge(&self, principals: &[PrincipalUses<'_>], mut tally: KeyTally<'_>) -> KeyResult {
        let key = self.lost.key;
        let is_in_use = !principals.is_empty();

        // If copies take the place of a replica, there is no survivor on which to attempt anything.
        let is_copied = self.relies_on_copies();
        let mut attempts = if is_copied { Vec::new() } else { self.attempts(principals) };
        let granting_regions = self.settle_resource_grants(&mut attempts, &mut tally);

        // Find the survivor that fails the fewest of all attempts. A tie goes to one without an obstacle.
        let failure_count = |survivor: &Survivor<'_>| -> usize {
            let failed = attempts.iter().filter(|attempt| !attempt.is_served_by(survivor));
            failed.map(|attempt| 1 + attempt.peers.len()).sum()
        };
        let best = self.survivors.iter().min_by_key(|survivor| (failure_count(survivor), survivor.obstacle.is_some()));

        // Record what fails, and then what may fail although no attempt shows it.
        if is_copied {
            self.add_direct_uses(principals, &mut tally);
        } else {
            self.add_failures(&attempts, best, &mut tally);
            self.add_failures_under_any_policy(&mut tally);
            self.add_unseen_callers(best, &mut tally);
        }
        self.add_consumers(principals, is_copied, &mut tally);
        self.add_total_denial(principals, &mut tally);
        let has_gap = self.add_gaps(is_in_use, &mut tally);
        self.add_unseen_users(principals, &mut tally);
        self.add_needs(&attempts);
        // A key that awaits its first import has no uses yet, but each Region will need its own import.
        match not_imported(&self.lost) {
            Some(_) if self.outage.selection.accepts_key(key) => tally.notes.accept(Flag::Key, &self.lost.name()),
            Some(diagnosis) => {
                tally.finding_indexes.insert(tally.findings.add_key(diagnosis, None, Some(&self.lost.arn)));
            }
            None => {}
        }

        // Build the result. If the key has findings, `Report::conclude` later replaces its status and summary.
        let is_narrowed = !self.outage.selection.includes_account_of(&self.lost.root_arn(key.account));
        let serving_all = self.survivors.iter().filter(|survivor| {
            is_in_use
                && !has_gap
                && failure_count(survivor) == 0
                && granting_regions.as_ref().is_none_or(|regions| regions.contains(&survivor.regional.region()))
                && (is_narrowed || unproven(&self.lost, &[&survivor.regional], self.operations).is_empty())
        });
        let mut serving_regions = Vec::from_iter(serving_all.map(|survivor| survivor.regional.region().clone()));
        if is_copied && !has_gap && tally.finding_indexes.is_empty() && tally.accepted_by.is_empty() {
            serving_regions = self.regions_with_all_copies();
        }
        let users = self.users(principals);
        let (status, summary) = self.verdict_without_findings(&users, &serving_regions, is_copied, &tally);
        KeyResult {
            arn: self.lost.arn.clone(),
            key_id: key.id.to_string(),
            account: key.account.to_string(),
            name: self.lost.name(),
            status,
            summary,
            users,
            is_copied,
            survivors: serving_regions,
            findings: tally.finding_indexes.into_iter().collect(),
            principals: principals.iter().flat_map(PrincipalUses::everyone).map(|actor| actor.id).collect(),
        }
    }

    /// Records each Allow for callers that no attempt stands for, unless a survivor provably has it too.
    fn add_unseen_callers(&self, best: Option<&Survivor<'_>>, tally: &mut KeyTally<'_>) {
        // The fix for such a cause will change what the survivors allow.
        let is_in_policy = |cause: &Cause| matches!(cause, Cause::KeyPolicy | Cause::ControlPolicy);
        if tally.certain_causes.iter().any(|cause| *cause <= Cause::AliasTarget || is_in_policy(cause)) {
            return;
        }

        let selection = self.outage.selection;
        let has_aliases = |regional: &RegionalKey<'_>| {
            self.lost.aliases.iter().all(|alias| regional.aliases.contains(alias) || selection.accepts_alias(alias))
        };
        let usable =
            self.survivors.iter().filter(|survivor| survivor.obstacle.is_none() && has_aliases(&survivor.regional));
        let usable = Vec::from_iter(usable.map(|survivor| &survivor.regional));

        // The root user of the callers' account stands for them in the flags and in the report.
        let key = self.lost.key;
        for unproven in unproven(&self.lost, &usable, self.operations) {
            let account = unproven.audience.or(OTHER_ACCOUNT.parse().ok()).expect("the constant is an account ID");
            let root = self.lost.site.actor(&self.lost.root_arn(account), key.account);
            if !selection.includes_account_of(&root.name) {
                continue;
            }
            if self.accept_failures_of(&root, &[], tally) {
                continue;
            }
            let unnamed_role = unnamed_role_arn(self.lost.region(), account);
            if selection.accepts_principal(&unnamed_role) {
                tally.accept(Flag::Principal, &unnamed_role);
                continue;
            }

            let survivor = best.map(|survivor| &survivor.regional);
            let diagnosis = unseen_callers(&self.lost, survivor, &unproven);
            if let Some(gap) = self.unknown_value_behind(&diagnosis, None) {
                self.add_gap(gap, tally);
                continue;
            }

            let denies = Vec::from_iter(unproven.denies.iter().map(|(_, deny)| &deny.place));
            let places = if denies.is_empty() { vec![&unproven.allow.place] } else { denies };
            if self.accept_policies(&places, tally) {
                continue;
            }

            let operations = unproven.operations;
            let failure = Failure { regional: &self.lost, actor: &root, peers: &[], operations, probe: None };
            tally.finding_indexes.insert(tally.findings.add((diagnosis, None), Remark::default(), &failure));
        }
    }

    /// Returns the name by which `--accept-gap` accepts what the policy at a place leaves undecided, if it does.
    fn accepted_name(&self, place: &Place) -> Option<String> {
        let selection = self.outage.selection;
        if selection.gap_selectors.is_empty() {
            return None;
        }
        names_of(self.lost.site.state, place).into_iter().find(|name| selection.accepts_name(name))
    }

    /// Returns whether the user accepts what some policies leave undecided, and records that.
    fn accept_policies(&self, places: &[&Place], tally: &mut KeyTally<'_>) -> bool {
        let names: Option<Vec<_>> = places.iter().map(|place| self.accepted_name(place)).collect();
        names.iter().flatten().for_each(|name| tally.accept(Flag::Gap, name));
        names.is_some()
    }

    /// Records the gaps that may hide a failure, unless the key is broken anyway. Returns whether there are any.
    fn add_gaps(&self, is_in_use: bool, tally: &mut KeyTally<'_>) -> bool {
        let selection = self.outage.selection;
        let mut has_gap = false;
        for gap in self.gaps.hiding_failures(self.key_use(is_in_use)) {
            has_gap = true;
            if selection.accepts_gap(gap) || selection.accepts_key(self.lost.key) {
                // A gap that names neither key nor principal is no sign of a use, so it leaves an unused key unused.
                match (is_in_use || gap.is_specific(), selection.accepts_gap(gap)) {
                    (true, true) => tally.accept(Flag::Gap, &gap.name),
                    (true, false) => tally.accept(Flag::Key, &self.lost.name()),
                    (false, _) => {}
                }
            } else if tally.certain_causes.is_empty() || !gap.keys.is_empty() {
                self.add_gap(gap, tally);
            }
        }
        has_gap
    }

    fn key_use(&self, is_in_use: bool) -> KeyUse {
        if is_in_use {
            return KeyUse::Known;
        }

        let mut allows = self.lost.rules.iter().filter(|rule| !rule.is_deny);
        let allows_use = allows.any(|rule| !(rule.operations & self.screening).is_empty());
        if allows_use { KeyUse::Possible } else { KeyUse::Impossible }
    }

    /// Records that the key's verdict depends on a gap.
    fn add_gap(&self, gap: &Gap, tally: &mut KeyTally<'_>) {
        if self.outage.selection.accepts_gap(gap) {
            tally.accept(Flag::Gap, &gap.name);
        } else if self.outage.selection.defers(gap) {
            tally.is_deferred = true;
        } else {
            tally.finding_indexes.insert(tally.findings.add_key(gaps::diagnosis(gap), Some(gap), Some(&self.lost.arn)));
        }
    }
}
