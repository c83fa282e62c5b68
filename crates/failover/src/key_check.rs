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
//! The key is also unchecked if it admits callers that no attempt stands for (`unseen_callers`), or if a part of the
//! deployment that concerns it is unknown (`gaps`).
//!
//! Failures are diagnosed only in the survivor that fails the fewest attempts. All fixes for a key then concern one
//! Region, and applying them makes the check pass.
//!
//! One `Use` covers a *class* of operations that the principal's policies and grants treat alike, such as Encrypt and
//! Decrypt if each covers both or neither. The authorizer decides the same for all, so `operations.first()` represents
//! the class. A principal's classes do not overlap, and GetPublicKey is always alone in its class.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_authz::PrincipalKind;
use keyrum_service::check_state;
use keyrum_state::{Key, grant_operations_for};
use keyrum_types::{GrantOperation, Region, resource_of};

use crate::attempt::{Attempt, PrincipalUses, Survivor};
use crate::cohorts::{Cohorts, Representative};
use crate::compare::{Cache, Comparison, Decision};
use crate::diagnose::access::{Causes, Denial, missing_identity};
use crate::diagnose::doubt::{undecided, unseen_callers};
use crate::diagnose::key::{no_replica, not_imported, require_alias, unusable, wrong_alias};
use crate::diagnose::standby::{self, Twin};
use crate::findings::{Diagnosis, Failure, Findings, Fix, Remark, unreachable};
use crate::footnotes::{Flag, Footnotes};
use crate::gaps::{self, Excuse, KeyGaps};
use crate::notes::GapKind;
use crate::operations::Operations;
use crate::outage_check::OutageCheck;
use crate::probe::Probe;
use crate::regional_key::RegionalKey;
use crate::regional_values::translate;
use crate::report::{Cause, KeyResult, Status};
use crate::resource_grants;
use crate::side::Side;
use crate::site::Actor;
use crate::text::{count, list};
use crate::unseen_callers::unproven;
use crate::values::OTHER_ACCOUNT;

/// Source: AWS KMS Developer Guide, "Multi-Region keys in AWS KMS".
const PRIMARY_NOTE: &str =
    "While a primary key's Region is down, UpdatePrimaryRegion, ReplicateKey and rotation are not possible.";

const OTHER_ACCOUNTS_NOTE: &str =
    "Other accounts can use some keys. Only those of their users and roles that Keyrum has were checked.";

const NO_PRINCIPALS_NOTE: &str =
    "There are no users or roles, so only key policies and grants were checked. A role's own policy can still break.";

/// Why an attempt fails, or cannot be decided.
struct Explanation<'a> {
    /// The side whose principal the finding names.
    side: &'a Side<'a>,
    causes: Causes,
    /// The request, if it is certain to fail.
    failing_probe: Option<Probe>,
}

impl<'a> Explanation<'a> {
    fn without_example(side: &'a Side<'a>, diagnosis: Diagnosis) -> Self {
        Self { side, causes: vec![(diagnosis, None)], failing_probe: None }
    }
}

/// A kind of principal, in the order of a key's summary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Category {
    Role,
    User,
    Service,
    OtherAccount,
    Placeholder,
}

impl Category {
    fn noun(self) -> &'static str {
        match self {
            Self::Role => "role",
            Self::User => "user",
            Self::Service => "service",
            Self::OtherAccount => "other account",
            Self::Placeholder => "placeholder",
        }
    }
}

/// What has been recorded about one key.
struct Record<'r> {
    findings: &'r mut Findings,
    cache: &'r mut Cache,
    finding_indexes: BTreeSet<usize>,
    certain_causes: BTreeSet<Cause>,
    notes: &'r mut Footnotes,
    /// The flags that have accepted something that would have been a finding.
    accepted_by: BTreeSet<Flag>,
}

impl Record<'_> {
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
        Self { outage, cohorts, lost, survivors, unreachable_region, gaps, operations }.for_operations(operations)
    }

    /// Returns the check of other operations on the same key.
    pub(crate) fn for_operations(mut self, operations: Operations) -> Self {
        let key = self.lost.key;
        // A key that is already unusable, such as a disabled one, counts as having no uses, not even GetPublicKey.
        let is_usable = check_state(self.lost.site.state, key).is_ok();
        let possible = grant_operations_for(key.spec, key.usage).into_iter().filter(|_| is_usable);
        self.operations = Operations::from_iter(possible) & operations;
        for survivor in &mut self.survivors {
            survivor.standby_candidates.take();
        }
        self
    }

    pub(crate) fn has_survivors(&self) -> bool {
        !self.survivors.is_empty()
    }

    /// Records the key's findings and notes, and returns its entry in the report.
    pub(crate) fn run(&self, cache: &mut Cache, findings: &mut Findings, notes: &mut Footnotes) -> KeyResult {
        let mut chosen = self.candidates();
        chosen.retain(|principal| self.outage.selection.includes_principal(&principal.actor.name));

        let principals = self.principals_with_uses(chosen, cache);
        self.add_notes(&principals, &mut notes.sentences);
        let record = Record {
            findings,
            cache,
            finding_indexes: BTreeSet::new(),
            certain_causes: BTreeSet::new(),
            notes,
            accepted_by: BTreeSet::new(),
        };
        self.judge(&principals, record)
    }

    /// Returns the declared principals, and those that only this key's rules, a survivor's Deny or real calls name.
    fn candidates(&self) -> Vec<Representative> {
        let survivors = || self.survivors.iter().map(|survivor| &survivor.regional);
        let keys = Vec::from_iter([&self.lost].into_iter().chain(survivors()));
        let mut named = self.lost.principals(|_| true);
        named.extend(survivors().flat_map(|regional| regional.principals(|rule| rule.is_deny)));
        named.extend(self.outage.calls.other_callers(&self.lost.arn));
        self.representatives(&keys, named)
    }

    /// Returns the declared principals that may be able to use the first of `keys`, and the undeclared ones among
    /// `named`. These include services, which have no account of their own, and act in the key's.
    fn representatives(&self, keys: &[&RegionalKey<'_>], named: BTreeSet<String>) -> Vec<Representative> {
        let undeclared = named.into_iter().filter(|name| !self.cohorts.has(name));
        let actors = undeclared.map(|name| self.outage.lost.actor(&name, self.lost.key.account));

        let mut all = self.cohorts.representatives(keys, self.operations, self.outage.calls);
        all.extend(actors.map(Representative::alone));
        all
    }

    /// Returns those of the principals that can use the key before the outage.
    fn principals_with_uses(&self, chosen: Vec<Representative>, cache: &mut Cache) -> Vec<PrincipalUses<'_>> {
        let mut principals = Vec::new();
        for Representative { actor, peers } in chosen {
            // This cheaply rules out most principals.
            let lost = Side::new(&self.lost, actor);
            if !lost.may_allow(self.operations) {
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
        if self.cohorts.is_empty() {
            notes.insert(NO_PRINCIPALS_NOTE.to_owned());
        }
        for Comparison { lost, surviving_sides, .. } in principals.iter().map(|principal| &principal.comparison) {
            for (bucket, standby) in surviving_sides.iter().filter_map(|side| side.standby_bucket(lost)) {
                notes.insert(format!("The bucket {standby} is assumed to take over from {bucket}."));
            }
        }
        let is_other_account = |side: &Side<'_>| side.actor.kind == PrincipalKind::Root && side.is_cross_account();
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
    fn judge(&self, principals: &[PrincipalUses<'_>], mut record: Record<'_>) -> KeyResult {
        let key = self.lost.key;
        let is_in_use = !principals.is_empty();

        let mut attempts = self.attempts(principals);
        let granting_regions = self.settle_resource_grants(&mut attempts, &mut record);

        // Find the survivor that fails the fewest of all attempts. A tie goes to one without an obstacle.
        let failure_count = |survivor: &Survivor<'_>| -> usize {
            let failed = attempts.iter().filter(|attempt| !attempt.is_served_by(survivor));
            failed.map(|attempt| 1 + attempt.peers.len()).sum()
        };
        let best = self.survivors.iter().min_by_key(|survivor| (failure_count(survivor), survivor.obstacle.is_some()));

        // Record what fails, and then what may fail although no attempt shows it.
        self.add_failures(&attempts, best, &mut record);
        self.add_unseen_callers(best, &mut record);
        let has_gap = self.add_gaps(is_in_use, &mut record);
        // A key that awaits its first import has no uses yet, but each Region will need its own import.
        match not_imported(&self.lost) {
            Some(_) if self.outage.selection.accepts_key(key) => record.notes.accept(Flag::Key, &self.lost.name()),
            Some(diagnosis) => {
                record.finding_indexes.insert(record.findings.add_key(diagnosis, None, Some(&self.lost.arn)));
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
        let serving_regions = Vec::from_iter(serving_all.map(|survivor| survivor.regional.region().clone()));
        let (status, summary) = self.verdict_without_findings(principals, &serving_regions, &record.accepted_by);
        KeyResult {
            arn: self.lost.arn.clone(),
            key_id: key.id.to_string(),
            account: key.account.to_string(),
            name: self.lost.name(),
            status,
            summary,
            survivors: serving_regions,
            findings: record.finding_indexes.into_iter().collect(),
        }
    }

    /// Replaces the failing attempts under resource grants with one note or one finding. If there are any, returns the
    /// Regions in which a service can create new grants.
    fn settle_resource_grants(
        &self,
        attempts: &mut Vec<Attempt<'_>>,
        record: &mut Record<'_>,
    ) -> Option<Vec<&'s Region>> {
        let grant_count = resource_grants::count_on(&self.lost);
        let survivor = self.survivors.iter().min_by_key(|it| it.obstacle.is_some()).filter(|_| grant_count > 0)?;
        let mut failing = Vec::from_iter(attempts.extract_if(.., |attempt| {
            // A new grant would not override a Deny.
            attempt.uses_resource_grant()
                && !self.survivors.iter().any(|it| attempt.is_served_by(it) || attempt.is_explicitly_denied_by(it))
        }));
        // A service names a key by its ARN.
        failing.retain(|attempt| attempt.alias.is_none());
        failing.first()?;

        let regions = self.regions_that_serve_create_grant();
        if !regions.is_empty() {
            record.notes.resource_grants += grant_count;
            return Some(regions);
        }

        failing.retain(|attempt| !self.accept_attempt(attempt, record));
        let is_certain = failing.iter().any(|attempt| self.explain_undecided(attempt).is_none());
        let diagnosis = resource_grants::diagnosis(survivor.regional.region(), is_certain);
        for attempt in &failing {
            let cause = survivor.obstacle.as_ref().filter(|_| is_certain).unwrap_or(&diagnosis);
            self.add_explanation(
                attempt,
                Explanation::without_example(&attempt.comparison.lost, cause.clone()),
                record,
            );
        }
        Some(regions)
    }

    /// Returns the Regions in which everyone who can create grants on the lost key can still do so.
    fn regions_that_serve_create_grant(&self) -> Vec<&'s Region> {
        let check = Self::new(self.outage, self.cohorts, self.lost.key, Operations::only(GrantOperation::CreateGrant));
        let mut creators = check.candidates();
        creators.retain(|creator| !self.outage.selection.accepts_principal(&creator.actor.name));
        let principals = check.principals_with_uses(creators, &mut Cache::default());
        let mut attempts = check.attempts(&principals);
        attempts.retain(|attempt| !attempt.uses_resource_grant());

        let serves =
            |survivor: &&Survivor<'_>| !attempts.is_empty() && attempts.iter().all(|it| it.is_served_by(survivor));
        self.survivors.iter().filter(serves).map(|survivor| survivor.regional.region()).collect()
    }

    /// Returns whether the user accepts the failures of the key or of a principal with its peers, and records that.
    fn accept_failures_of(&self, actor: &Actor, peers: &[Rc<Actor>], record: &mut Record<'_>) -> bool {
        let selection = self.outage.selection;
        if selection.accepts_key(self.lost.key) {
            record.accept(Flag::Key, &self.lost.name());
            return true;
        }

        let is_accepted = selection.accepts_principal(&actor.name);
        if is_accepted {
            record.accept(Flag::Principal, &actor.name);
            peers.iter().for_each(|peer| record.accept(Flag::Principal, &peer.name));
        }
        is_accepted
    }

    /// Returns whether the user accepts that an attempt fails, and records that.
    fn accept_attempt(&self, attempt: &Attempt<'_>, record: &mut Record<'_>) -> bool {
        if self.accept_failures_of(&attempt.comparison.lost.actor, attempt.peers, record) {
            return true;
        }
        let Some(alias) = attempt.alias.filter(|alias| self.outage.selection.accepts_alias(alias)) else {
            return false;
        };

        // A use by key ID has an attempt of its own, which shows whether it survives.
        let has_other_name =
            attempt.usage.probe.alias.is_none() || self.survivors.iter().any(|it| attempt.works_by_any_name(it));
        if has_other_name {
            record.accept(Flag::Alias, alias);
        }
        has_other_name
    }

    /// Records the causes of the attempts that no survivor is known to serve, except for those *accepted* with a flag
    /// such as `--accept-key`.
    fn add_failures(&self, attempts: &[Attempt<'_>], best: Option<&Survivor<'_>>, record: &mut Record<'_>) {
        let mut reported_classes = BTreeSet::new();
        let mut split_cohorts = BTreeSet::new();
        for attempt in attempts {
            let actor = &attempt.comparison.lost.actor;
            if self.survivors.iter().any(|survivor| attempt.is_served_by(survivor)) {
                continue;
            }
            if self.accept_attempt(attempt, record) {
                continue;
            }

            // Report a catch-all only if nothing has been reported yet for this principal and class of operations.
            // `Comparison::uses` lists a class's catch-alls last, so a real request takes precedence.
            let is_first_of_class = reported_classes.insert((actor.id, attempt.usage.operations.first()));
            if attempt.usage.is_catch_all && !is_first_of_class {
                continue;
            }

            // If the cause or its fix is the principal's own, each of its peers has another one.
            let explanation = self.explain_undecided(attempt).unwrap_or_else(|| self.explain_failure(attempt, best));
            let is_shared = self.add_explanation(attempt, explanation, record);
            if !is_shared && !attempt.peers.is_empty() && split_cohorts.insert(actor.id) {
                let peers = attempt.peers.iter().cloned().map(Representative::alone).collect();
                let principals = self.principals_with_uses(peers, record.cache);
                self.add_failures(&self.attempts(&principals), best, record);
            }
        }
    }

    /// Records the causes of a failed attempt. Returns whether they hold for the principal's peers too.
    fn add_explanation(&self, attempt: &Attempt<'_>, explanation: Explanation<'_>, record: &mut Record<'_>) -> bool {
        let Explanation { side, causes, failing_probe } = explanation;
        let actor = &attempt.comparison.lost.actor;
        let is_about_access = causes.iter().any(|(diagnosis, _)| diagnosis.cause.is_about_access());
        let twin = (is_about_access && !attempt.uses_resource_grant()).then(|| self.twin(attempt, side)).flatten();

        let is_shared = twin.is_none()
            && causes
                .iter()
                .all(|(diagnosis, _)| diagnosis.place.as_ref().is_none_or(|place| place.arn.contains(":kms:")));
        let failure = Failure {
            regional: &self.lost,
            actor: &side.actor,
            peers: if is_shared { attempt.peers } else { &[] },
            operations: attempt.usage.operations,
            // A catch-all is not one request, so it has no example.
            probe: failing_probe.as_ref().filter(|_| !attempt.usage.is_catch_all),
        };

        for (mut diagnosis, mut value) in causes {
            if self.is_about_accepted_alias(&diagnosis) {
                require_alias(&mut diagnosis);
            }
            self.note_excuses(&diagnosis, attempt, record.notes);

            let mut remark = Remark::default();
            if diagnosis.cause.is_about_access() {
                match &twin {
                    Some(Twin { advice, is_likely: true }) => {
                        diagnosis.fix = Fix::Text(format!("{advice}."));
                        value = None;
                    }
                    Some(Twin { advice, .. }) => remark.text = format!("{advice} instead."),
                    None => {}
                }
                if let Some(own) = self.outage.placeholders.remark(&actor.name) {
                    remark.append(own);
                }
            }

            match self.gaps.excuse(diagnosis.cause, actor).filter(|_| diagnosis.cause.breaks()) {
                Some(Excuse::Accepted) => {
                    record.accepted_by.insert(Flag::Gap);
                    continue;
                }
                // An unknown replica takes the place of the cause. `add_gaps` reports the other kinds of gaps.
                Some(Excuse::Doubt(gap)) if gap.kind == GapKind::Key => {
                    record.finding_indexes.insert(record.findings.add_key(
                        gaps::diagnosis(gap),
                        Some(gap),
                        Some(&self.lost.arn),
                    ));
                    if diagnosis.cause == Cause::NoReplica {
                        continue;
                    }
                    remark.append(&gaps::remark(gap));
                }
                Some(Excuse::Doubt(gap)) => remark.append(&gaps::remark(gap)),
                None => {}
            }

            record.certain_causes.extend((diagnosis.cause.breaks() && !remark.is_doubt).then_some(diagnosis.cause));
            record.finding_indexes.insert(record.findings.add((diagnosis, value), remark, &failure));
        }
        is_shared
    }

    fn is_about_accepted_alias(&self, diagnosis: &Diagnosis) -> bool {
        let alias = || resource_of(&diagnosis.place.as_ref()?.arn);
        matches!(diagnosis.cause, Cause::AliasMissing | Cause::AliasTarget)
            && alias().is_some_and(|alias| self.outage.selection.accepts_alias(alias))
    }

    /// Notes a failure for each gap that would take it out of the report once it is accepted.
    fn note_excuses(&self, diagnosis: &Diagnosis, attempt: &Attempt<'_>, notes: &mut Footnotes) {
        let actor = &attempt.comparison.lost.actor;
        for gap in self.gaps.excusing(diagnosis.cause, actor).into_iter().filter(|_| diagnosis.cause.breaks()) {
            match &diagnosis.problem {
                // These problems have the key as their subject.
                Some(problem) if diagnosis.cause < Cause::AliasMissing => {
                    notes.excuse(gap, format!("{} {problem}", self.lost.name()));
                }
                Some(problem) => notes.excuse(gap, problem.clone()),
                None => {
                    let region = diagnosis.region.as_ref().map_or("another Region", Region::as_str);
                    for principal in attempt.peers.iter().chain([actor]) {
                        notes.excuse(gap, format!("{} is denied in {region}", principal.label(self.lost.key.account)));
                    }
                }
            }
        }
    }

    /// Returns the principal that may be meant to make an attempt on `side`, unless the user has named one.
    fn twin(&self, attempt: &Attempt<'_>, side: &Side<'_>) -> Option<Twin> {
        let lost = &attempt.comparison.lost;
        let is_user_or_role = matches!(lost.actor.kind, PrincipalKind::AssumedRole | PrincipalKind::User);
        if !is_user_or_role || self.outage.selection.has_mapping(&lost.actor.name) {
            return None;
        }

        let survivor = self.survivors.iter().find(|survivor| survivor.regional.region() == side.region())?;
        let regional = &survivor.regional;
        let candidates = survivor.standby_candidates.get_or_init(|| {
            let principals = self.representatives(&[regional, &self.lost], regional.principals(|rule| !rule.is_deny));
            standby::candidates(&self.lost, regional, principals, self.operations)
        });
        standby::twin(lost, regional, candidates, (attempt.usage.operations.first(), &attempt.request()))
    }

    /// Records each Allow for callers that no attempt stands for, unless a survivor provably has it too.
    fn add_unseen_callers(&self, best: Option<&Survivor<'_>>, record: &mut Record<'_>) {
        // The fix for such a cause will change what the survivors allow.
        if record.certain_causes.iter().any(|cause| *cause <= Cause::AliasTarget || *cause == Cause::KeyPolicy) {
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
            if self.accept_failures_of(&root, &[], record) {
                continue;
            }

            let survivor = best.map(|survivor| &survivor.regional);
            let diagnosis = unseen_callers(&self.lost, survivor, &unproven, &root.label(key.account));
            let operations = unproven.operations;
            let failure = Failure { regional: &self.lost, actor: &root, peers: &[], operations, probe: None };
            record.finding_indexes.insert(record.findings.add((diagnosis, None), Remark::default(), &failure));
        }
    }

    /// Records the gaps that may hide a failure, unless the key is broken anyway. Returns whether there are any.
    fn add_gaps(&self, is_in_use: bool, record: &mut Record<'_>) -> bool {
        let selection = self.outage.selection;
        let mut has_gap = false;
        let has_allow =
            self.lost.rules.iter().any(|rule| !rule.is_deny && !(rule.operations & self.operations).is_empty());
        for gap in self.gaps.threats(is_in_use, has_allow) {
            has_gap = true;
            if selection.accepts_gap(gap) || selection.accepts_key(self.lost.key) {
                // A gap that names neither key nor principal is no sign of a use, so it leaves an unused key unused.
                match (is_in_use || gap.is_specific(), selection.accepts_gap(gap)) {
                    (true, true) => record.accept(Flag::Gap, &gap.name),
                    (true, false) => record.accept(Flag::Key, &self.lost.name()),
                    (false, _) => {}
                }
            } else if record.certain_causes.is_empty() || !gap.keys.is_empty() {
                record.finding_indexes.insert(record.findings.add_key(
                    gaps::diagnosis(gap),
                    Some(gap),
                    Some(&self.lost.arn),
                ));
            }
        }
        has_gap
    }

    /// Returns the status and the summary of a key without findings. Each of `serving_regions` serves every attempt.
    fn verdict_without_findings(
        &self,
        principals: &[PrincipalUses<'_>],
        serving_regions: &[Region],
        accepted_by: &BTreeSet<Flag>,
    ) -> (Status, String) {
        let state = self.lost.site.state;
        let key = self.lost.key;
        let users = || self.describe(principals);
        if check_state(state, key).is_err() {
            (Status::Unused, format!("not in use: it is {}", state.effective_state(key)))
        } else if !accepted_by.is_empty() {
            (Status::Accepted, format!("accepted with {}", list(accepted_by.iter().map(|flag| flag.name()))))
        } else if principals.is_empty() {
            (Status::Unused, "not in use: none of the checked principals may use it".to_owned())
        } else if serving_regions.is_empty() {
            (Status::Ok, format!("ok for {}, but no single Region serves all uses; see --to", users()))
        } else {
            (Status::Ok, format!("ok in {}, for {}", list(serving_regions), users()))
        }
    }

    /// Explains why an attempt that no survivor is known to serve may work anyway: a Region could not be examined, or a
    /// survivor's decision is undecided. Returns `None` if the attempt is certain to fail.
    fn explain_undecided<'a>(&self, attempt: &Attempt<'a>) -> Option<Explanation<'a>> {
        let lost = &attempt.comparison.lost;
        let operation = attempt.usage.operations.first();

        if let Some(region) = self.unreachable_region {
            return Some(Explanation::without_example(lost, unreachable(region, format!("needs {region}"))));
        }
        let reached = self.survivors.iter().filter(|survivor| attempt.reaches(survivor));
        for (side, decision) in reached.flat_map(|survivor| attempt.decisions(survivor)) {
            if let Decision::Undecided(doubt) = decision {
                return Some(Explanation::without_example(side, undecided(lost, side, operation, doubt)));
            }
        }
        None
    }

    /// Explains an attempt that is certain to fail. `best` is the survivor that fails the fewest attempts.
    ///
    /// A catch-all is never denied, so it gets here only if it reaches no survivor, as when the key has no replica.
    fn explain_failure<'a>(&self, attempt: &Attempt<'a>, best: Option<&Survivor<'_>>) -> Explanation<'a> {
        let lost = &attempt.comparison.lost;
        let operation = attempt.usage.operations.first();
        let lost_request = attempt.request();

        // One allowed successor is enough to serve the attempt, so diagnose only the first. `Selection::successors`
        // puts an original role before its standby.
        let first_successor = best.and_then(|best| attempt.decisions(best).next());
        // Every survivor has a successor, so this fails only without a survivor. The cause is then the missing replica.
        let (Some(best), Some((side, decision))) = (best, first_successor) else {
            let causes = vec![(no_replica(&self.lost, self.outage.to), None)];
            return Explanation { side: lost, causes, failing_probe: Some(lost_request) };
        };

        // List everything that the best survivor lacks, so that one round of fixes is enough.
        let surviving_request = side.equivalent_probe(&lost_request, lost);
        let mut causes = Causes::new();
        if let Some(obstacle) = attempt.obstacle(best) {
            causes.push((obstacle.clone(), None));
        }
        if let Some(alias) = attempt.missing_alias(best) {
            causes.push((wrong_alias(&self.lost, &best.regional, alias), None));
        }
        // A principal that does not exist there explains any denial. Otherwise the policies are at fault, unless they
        // allow another of the principal's successors.
        if attempt.comparison.lacks_identity(side) {
            causes.push((missing_identity(side), None));
        } else if *decision == Decision::Denied && !attempt.is_allowed(best) {
            let denial = Denial {
                lost,
                survivor: side,
                operation,
                lost_request: &lost_request,
                surviving_request: &surviving_request,
            };
            causes.extend(denial.causes());
        }
        Explanation { side, causes, failing_probe: Some(surviving_request) }
    }

    /// Counts principals by their kind, as in `2 roles and 1 user`. The owner's root user is mentioned only if it is
    /// alone.
    fn describe(&self, principals: &[PrincipalUses<'_>]) -> String {
        let has_resource_grants = resource_grants::count_on(&self.lost) > 0;
        let mut counts = BTreeMap::<Category, usize>::new();
        for PrincipalUses { comparison: Comparison { lost, .. }, peers, .. } in principals {
            let is_unused = self.outage.placeholders.remark(&lost.actor.name).is_some_and(|remark| remark.is_doubt);
            let category = match lost.actor.kind {
                _ if has_resource_grants && resource_grants::is_only_holder(lost) => continue,
                _ if is_unused => Category::Placeholder,
                PrincipalKind::Root if !lost.is_cross_account() => continue,
                PrincipalKind::Root => Category::OtherAccount,
                PrincipalKind::AssumedRole => Category::Role,
                PrincipalKind::Service => Category::Service,
                PrincipalKind::User | PrincipalKind::FederatedUser | PrincipalKind::WebIdentity => Category::User,
            };
            *counts.entry(category).or_default() += 1 + peers.len();
        }

        let text = list(counts.into_iter().map(|(category, number)| count(number, category.noun())));
        if text.is_empty() { "the root user".to_owned() } else { text }
    }
}
