//! Finds the requests for one key that would stop working if a Region were lost, and records why. `outage_check` runs a
//! [`KeyCheck`] for each key of that Region.
//!
//! A *use* is a request that succeeds in the lost Region. Another Region *serves* it if it succeeds there too. Each key
//! is checked in three steps:
//!
//! 1. Find its uses. For example, a role may decrypt with the key, which has the alias `alias/orders`.
//! 2. Try each use on the key's copies in the other Regions, the *survivors*, under each name of the key. The example
//!    makes two *attempts*: one by key ID, and one by alias.
//! 3. Report the attempts that no survivor serves, in one *finding* per cause. If the only survivor allows the role to
//!    decrypt but lacks the alias, then the second attempt fails, and the finding is the missing alias.
//!
//! Failures are diagnosed only in the survivor that fails the fewest attempts. All fixes for a key then concern one
//! Region, and applying them makes the check pass.
//!
//! One [`Use`] covers a *class* of operations that the principal's policies and grants treat alike, such as Encrypt and
//! Decrypt if each covers both or neither. The authorizer decides the same for all, so `operations.first()` represents
//! the class. A principal's classes do not overlap, and GetPublicKey is always alone in its class.
//!
//! Two things can be uncertain, and each carries a `Doubt` that says why:
//!
//! - Which requests exist. Uses are found by trying sample requests. If those may have missed some, one *catch-all*
//!   use, marked by `Use::doubt`, represents all the untried ones.
//! - Whether a survivor allows a use. The decision is then `Decision::Undecided`. Any use can be undecided. A catch-all
//!   is always either allowed or undecided, and never denied.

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
use crate::member::Member;
use crate::operations::Operations;
use crate::outage_check::OutageCheck;
use crate::probe::{Probe, translate};
use crate::report::{Example, KeyResult, Status};
use crate::side::Side;
use crate::site::Actor;
use crate::text::{count, list};

/// Source: AWS KMS Developer Guide, "Multi-Region keys in AWS KMS".
const PRIMARY_NOTE: &str =
    "While a primary key's Region is down, UpdatePrimaryRegion, ReplicateKey and rotation are not possible.";

const OTHER_ACCOUNTS_NOTE: &str =
    "Other accounts can use some keys. Only those of their users and roles that Keyrum has were checked.";

/// The key's copy in a surviving Region. A `Member` is a key in one Region. Unlike in the glossary, it can also be a
/// single-Region key.
struct Survivor<'s> {
    member: Member<'s>,
    /// Why nobody can use it, such as its key state.
    obstacle: Option<Diagnosis>,
}

/// A principal that can use the key, with its uses.
pub(crate) struct PrincipalUses<'s> {
    /// The principal's *sides*. A `Side` is one principal's access to the key in one Region.
    comparison: Comparison<'s>,
    uses: Rc<[Use]>,
}

/// A use, with the name by which it refers to the key.
struct Attempt<'a> {
    comparison: &'a Comparison<'a>,
    usage: &'a Use,
    /// `None` if the request names the key by its ID.
    alias: Option<&'a String>,
}

impl<'a> Attempt<'a> {
    /// Returns whether the use represents untried requests, instead of being one request.
    fn is_catch_all(&self) -> bool {
        self.usage.doubt.is_some()
    }

    /// Returns the authorizer's decisions in a survivor's Region: one for each of the principal's *successors*, which
    /// act for it after a failover. They are the principal itself, a *standby role* that takes over from it, or both.
    fn decisions(&self, survivor: &Survivor<'_>) -> impl Iterator<Item = (&'a Side<'a>, &'a Decision)> {
        // These are not `Survivor`s, but the result of `KeyCheck::surviving_sides`: a side per survivor and successor.
        // `Comparison::uses` gives each use one decision per side, in the same order.
        let surviving_sides = &self.comparison.survivors;
        let decisions = surviving_sides.iter().zip(&self.usage.decisions);
        decisions.filter(|(side, _)| side.member.region() == survivor.member.region())
    }

    /// Returns the survivor's obstacle, unless the use is GetPublicKey, which works on a disabled key.
    fn obstacle<'s>(&self, survivor: &'s Survivor<'_>) -> Option<&'s Diagnosis> {
        // GetPublicKey is alone in its class, so this exempts no other operation.
        let is_get_public_key = self.usage.operations.has(GrantOperation::GetPublicKey);
        let is_exempt = is_get_public_key && survivor.member.key.state == KeyState::Disabled;
        if is_exempt { None } else { survivor.obstacle.as_ref() }
    }

    /// Returns the attempt's alias, if it does not point to the survivor.
    fn missing_alias(&self, survivor: &Survivor<'_>) -> Option<&'a String> {
        self.alias.filter(|alias| !survivor.member.aliases.contains(alias))
    }

    /// Returns whether only authorization can make the request fail.
    fn reaches(&self, survivor: &Survivor<'_>) -> bool {
        self.obstacle(survivor).is_none() && self.missing_alias(survivor).is_none()
    }

    /// Returns whether the survivor's Region authorizes at least one of the principal's successors.
    fn is_allowed(&self, survivor: &Survivor<'_>) -> bool {
        self.decisions(survivor).any(|(_, decision)| *decision == Decision::Allowed)
    }

    /// Returns whether the attempt is known to succeed on the survivor. An undecided attempt is not.
    fn is_served_by(&self, survivor: &Survivor<'_>) -> bool {
        self.reaches(survivor) && self.is_allowed(survivor)
    }
}

/// Why an attempt fails, or cannot be decided.
struct Explanation<'a> {
    /// The side whose principal the finding names.
    side: &'a Side<'a>,
    causes: Causes,
    /// The request, if it is certain to fail. A `Probe` is a request without its principal, operation and key.
    failing_probe: Option<Probe>,
}

impl<'a> Explanation<'a> {
    fn undecided(side: &'a Side<'a>, diagnosis: Diagnosis) -> Self {
        Self { side, causes: vec![(diagnosis, None)], failing_probe: None }
    }
}

/// The check of one key of the lost Region.
///
/// The caller chooses principals with the help of [`Self::named_principals`], and passes them to
/// [`Self::principals_with_uses`] (step 1). It passes that result to [`Self::judge`] (steps 2 and 3), and to
/// [`Self::add_notes`].
pub(crate) struct KeyCheck<'s> {
    outage: &'s OutageCheck<'s>,
    /// The key in the lost Region.
    lost: Member<'s>,
    survivors: Vec<Survivor<'s>>,
    /// An unreachable Region that has the key's primary or a replica, and so might serve its uses.
    unreachable_member: Option<&'s Region>,
}

impl<'s> KeyCheck<'s> {
    pub(crate) fn new(outage: &'s OutageCheck<'s>, key: &'s Key) -> Self {
        let lost = Member::new(outage.lost, key);
        // A key with the same account and ID is a survivor only if it also has the same spec and usage. If it has other
        // material, `unusable` reports that as its obstacle.
        let survivors = outage.survivors.iter().filter_map(|site| {
            let other =
                site.state.key(key.reference()).filter(|other| (other.spec, other.usage) == (key.spec, key.usage))?;
            let member = Member::new(site, other);
            Some(Survivor { obstacle: unusable(&lost, &member), member })
        });
        let survivors = survivors.collect();

        let family = outage.lost.state.family(key.reference());
        let has_member = |region: &&Region| family.is_some_and(|family| family.roster.contains_key(*region));
        Self { outage, lost, survivors, unreachable_member: outage.unreachable.iter().copied().find(has_member) }
    }

    /// Returns the principals to check in addition to the declared users and roles: those that the lost key's policy
    /// and grants name, those that a survivor's Deny names, and those that have really called the key.
    pub(crate) fn named_principals(&self) -> BTreeSet<String> {
        let mut names = self.lost.principals(|_| true);
        names.extend(self.survivors.iter().flat_map(|survivor| survivor.member.principals(|rule| rule.is_deny)));
        names.extend(self.outage.calls.other_callers(&self.lost.arn));
        names
    }

    /// Returns those of the principals that can use the key before the outage.
    pub(crate) fn principals_with_uses(
        &self,
        actors: impl Iterator<Item = Rc<Actor>>,
        cache: &mut Cache,
    ) -> Vec<PrincipalUses<'_>> {
        let key = self.lost.key;
        // A key that is already unusable, such as a disabled one, counts as having no uses, not even GetPublicKey.
        if check_state(self.lost.site.state, key).is_err() {
            return Vec::new();
        }

        // Check the selected operations that suit this kind of key. `may_allow` cheaply rules out most principals.
        let possible = Operations::from_iter(grant_operations_for(key.spec, key.usage));
        let operations = possible & self.outage.selection.operations;
        let mut principals = Vec::new();
        for lost in actors.map(|actor| Side::new(&self.lost, actor)).filter(|lost| lost.may_allow(operations)) {
            let survivors = self.surviving_sides(&lost.actor);
            let calls = self.outage.calls.of(&self.lost.arn, &lost.actor.name);
            let comparison = Comparison { lost, survivors, calls };
            let uses = comparison.uses(operations, cache);
            if !uses.is_empty() {
                principals.push(PrincipalUses { comparison, uses });
            }
        }
        principals
    }

    /// Returns a side for each survivor and each of `actor`'s successors there, of which there is at least one.
    fn surviving_sides(&self, actor: &Actor) -> Vec<Side<'_>> {
        let mut sides = Vec::new();
        for Survivor { member, .. } in &self.survivors {
            // A service's name can contain its Region, as `logs.us-east-1.amazonaws.com` does.
            let service = actor.is_service().then(|| translate(&actor.name, self.lost.region(), member.region()));
            let names = self.outage.selection.successors(service.as_ref().unwrap_or(&actor.name), member.is_primary());
            sides.extend(names.map(|name| Side::new(member, member.site.actor(name, self.lost.key.account))));
        }
        sides
    }

    /// Adds the report's notes on what a failover cannot do and what was not checked, if the key has a survivor.
    pub(crate) fn add_notes(&self, principals: &[PrincipalUses<'_>], notes: &mut BTreeSet<String>) {
        if self.survivors.is_empty() {
            return;
        }
        if self.lost.is_primary() {
            notes.insert(PRIMARY_NOTE.to_owned());
        }
        let is_other_account = |side: &Side<'_>| side.actor.kind == PrincipalKind::Root && side.is_cross_account();
        if principals.iter().any(|principal| is_other_account(&principal.comparison.lost)) {
            notes.insert(OTHER_ACCOUNTS_NOTE.to_owned());
        }
    }

    /// Returns an attempt for each use, and one for each alias that the use could name instead.
    fn attempts<'a>(&'a self, principals: &'a [PrincipalUses<'a>]) -> Vec<Attempt<'a>> {
        let mut attempts = Vec::new();
        for PrincipalUses { comparison, uses } in principals {
            for usage in uses.iter() {
                attempts.push(Attempt { comparison, usage, alias: usage.probe.alias.as_ref() });
                // The use's decisions hold however the request names the key, so a caller may be using any alias.
                if usage.is_for_any_name {
                    let by_alias = |alias| Attempt { comparison, usage, alias: Some(alias) };
                    attempts.extend(self.lost.aliases.iter().map(by_alias));
                }
            }
        }
        attempts
    }

    /// Records the key's findings, and returns its entry in the report.
    pub(crate) fn judge(&self, principals: &[PrincipalUses<'_>], findings: &mut Findings) -> KeyResult {
        let key = self.lost.key;
        let selection = self.outage.selection;
        let state = self.lost.site.state;

        // Find the failed attempts, which no survivor is known to serve.
        let attempts = self.attempts(principals);
        let is_served = |attempt: &Attempt<'_>| self.survivors.iter().any(|survivor| attempt.is_served_by(survivor));
        let failed = Vec::from_iter(attempts.iter().filter(|attempt| !is_served(attempt)));

        // Find the survivor that fails the fewest of all attempts. A tie goes to one without an obstacle.
        let failure_count =
            |survivor: &Survivor<'_>| attempts.iter().filter(|attempt| !attempt.is_served_by(survivor)).count();
        let best = self.survivors.iter().min_by_key(|survivor| (failure_count(survivor), survivor.obstacle.is_some()));

        // Record the findings, and keep their indexes in the outage's list. A key that awaits its first import has no
        // uses yet, but gets a finding because each Region will need its own import.
        let mut indexes = self.add_findings(&failed, best, findings);
        if let Some(diagnosis) = not_imported(&self.lost).filter(|_| !selection.accepts_key(key)) {
            indexes.insert(findings.add_key(diagnosis, &self.lost.arn));
        }

        // Build the result. If the key has findings, `Report::conclude` later replaces its status and summary.
        let is_in_use = !principals.is_empty();
        let serving_all = self.survivors.iter().filter(|survivor| is_in_use && failure_count(survivor) == 0);
        let serving_regions = Vec::from_iter(serving_all.map(|survivor| survivor.member.region().clone()));
        let (status, summary) = self.verdict_without_findings(principals, &serving_regions, !failed.is_empty());
        let logical_id = || state.stacks().logical_id(&self.lost.arn).map(str::to_owned);
        KeyResult {
            arn: self.lost.arn.clone(),
            key_id: key.id.to_string(),
            account: key.account.to_string(),
            name: self.lost.aliases.first().cloned().or_else(logical_id).unwrap_or_else(|| key.id.to_string()),
            status,
            summary,
            survivors: serving_regions,
            is_accepted: selection.accepts_key(key),
            findings: indexes.into_iter().collect(),
        }
    }

    /// Records the causes of the failed attempts, except for those *accepted* with a flag such as `--accept-key`.
    /// Returns the indexes of their findings.
    fn add_findings(
        &self,
        failed: &[&Attempt<'_>],
        best: Option<&Survivor<'_>>,
        findings: &mut Findings,
    ) -> BTreeSet<usize> {
        let mut indexes = BTreeSet::new();
        let mut reported_classes = BTreeSet::new();
        for &attempt in failed {
            let actor = &attempt.comparison.lost.actor;
            if self.outage.selection.accepts(self.lost.key, &actor.name, attempt.alias) {
                continue;
            }

            // Report a catch-all only if nothing has been reported yet for this principal and class of operations.
            // `Comparison::uses` lists a class's catch-alls last, so a real request takes precedence.
            let is_first_of_class = reported_classes.insert((actor.id, attempt.usage.operations.first()));
            if attempt.is_catch_all() && !is_first_of_class {
                continue;
            }

            let Explanation { side, causes, failing_probe } =
                self.explain_undecided(attempt).unwrap_or_else(|| self.explain_failure(attempt, best));
            let failure = self.failure(attempt, side, failing_probe);
            indexes.extend(causes.into_iter().map(|(diagnosis, value)| findings.add(diagnosis, value, &failure)));
        }
        indexes
    }

    /// Returns the status and the summary of a key without findings, all of whose failures were therefore accepted.
    /// Each of `serving_regions` serves every attempt.
    fn verdict_without_findings(
        &self,
        principals: &[PrincipalUses<'_>],
        serving_regions: &[Region],
        has_failures: bool,
    ) -> (Status, String) {
        let state = self.lost.site.state;
        let key = self.lost.key;
        if check_state(state, key).is_err() {
            (Status::Unused, format!("not in use: it is {}", state.effective_state(key)))
        } else if principals.is_empty() {
            (Status::Unused, "not in use: none of the checked principals may use it".to_owned())
        } else if has_failures {
            (Status::Accepted, "accepted: not every use survives".to_owned())
        } else if serving_regions.is_empty() {
            (Status::Ok, format!("ok for {}, but no single Region serves all uses; see --to", describe(principals)))
        } else {
            (Status::Ok, format!("ok in {}, for {}", list(serving_regions), describe(principals)))
        }
    }

    /// Explains why an attempt that no survivor is known to serve may work anyway: a Region could not be examined, or a
    /// survivor's decision is undecided. Returns `None` if the attempt is certain to fail.
    fn explain_undecided<'a>(&self, attempt: &Attempt<'a>) -> Option<Explanation<'a>> {
        let lost = &attempt.comparison.lost;
        let operation = attempt.usage.operations.first();

        if let Some(region) = self.unreachable_member {
            return Some(Explanation::undecided(lost, unreachable(region, format!("needs {region}"))));
        }
        let reached = self.survivors.iter().filter(|survivor| attempt.reaches(survivor));
        for (side, decision) in reached.flat_map(|survivor| attempt.decisions(survivor)) {
            if let Decision::Undecided(doubt) = decision {
                return Some(Explanation::undecided(side, undecided(lost, side, operation, doubt)));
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
        let lost_request = Probe { alias: attempt.alias.cloned(), ..attempt.usage.probe.clone() };

        // One allowed successor is enough to serve the attempt, so diagnose only the first. `Selection::successors`
        // puts an original role before its standby.
        let first_successor = best.and_then(|best| attempt.decisions(best).next());
        // Every survivor has a successor, so this fails only without a survivor. The cause is then the missing replica.
        // Each cause comes with a value for its fix, such as an ARN to add, or with `None`.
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
            causes.push((wrong_alias(&self.lost, &best.member, alias), None));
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

    /// Describes a failed attempt for its findings. A catch-all is not one request, so it has no example.
    fn failure(&self, attempt: &Attempt<'_>, side: &Side<'_>, probe: Option<Probe>) -> Failure<'_> {
        let key = self.lost.key;
        let operations = attempt.usage.operations;
        Failure {
            key_arn: &self.lost.arn,
            principal: side.actor.label(key.account),
            operations,
            example: probe.filter(|_| !attempt.is_catch_all()).map(|probe| Example {
                principal: side.actor.name.clone(),
                operation: operations.first().to_string(),
                key_id: key.id.to_string(),
                probe,
            }),
        }
    }
}

/// Counts principals by their kind, as in `2 roles and 1 user`. The owner's root user is mentioned only if it is alone.
fn describe(principals: &[PrincipalUses<'_>]) -> String {
    let noun = |side: &Side<'_>| match side.actor.kind {
        PrincipalKind::Root if !side.is_cross_account() => None,
        PrincipalKind::Root => Some("other account"),
        PrincipalKind::AssumedRole => Some("role"),
        PrincipalKind::Service => Some("service"),
        PrincipalKind::User | PrincipalKind::FederatedUser | PrincipalKind::WebIdentity => Some("user"),
    };
    let counts = ["role", "user", "service", "other account"].into_iter().filter_map(|kind| {
        let number = principals.iter().filter(|principal| noun(&principal.comparison.lost) == Some(kind)).count();
        (number > 0).then(|| count(number, kind))
    });

    let text = list(counts);
    if text.is_empty() { "the root user".to_owned() } else { text }
}
