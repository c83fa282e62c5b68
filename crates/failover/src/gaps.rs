//! Decides what a *gap*, a part of the deployment that Keyrum does not have, means for a key's verdict.
//!
//! A gap works in both directions. It may break a use, so a key that it concerns is unchecked instead of ok. It may also
//! repair one: a key has no replica, but a custom resource may create it. That failure is unchecked instead of broken.
//!
//! The user accepts a gap with `--accept-gap`. If the gap names its keys or its principal, that also accepts the failures
//! that it may repair. A gap that names neither could excuse every failure, so those count as broken again.
//!
//! If a gap is one unknown value, as in a plan, `unknown_values` decides which failures depend on it.

use std::collections::{BTreeSet, HashMap};

use keyrum_service::open_doubts;
use keyrum_state::{KeyRef, State};
use keyrum_types::text::shell_quote;
use keyrum_types::{Arn, KeyId, Region};

use crate::findings::{Diagnosis, Fix, Remark, without_key};
use crate::kind::Kind;
use crate::notes::{Gap, GapKind, Note, UnknownValue};
use crate::recorded::short_name;
use crate::regional_key::RegionalKey;
use crate::report::{Cause, Outage};
use crate::selection::{Request, Selection};
use crate::site::Actor;

/// All gaps, by the keys that they concern.
#[derive(Default)]
pub(crate) struct Gaps<'g> {
    by_key_id: HashMap<&'g str, Vec<&'g Gap>>,
    /// The gaps that may concern any key.
    general: Vec<&'g Gap>,
}

/// The gaps that concern one key when its Region is lost.
pub(crate) struct KeyGaps<'g> {
    gaps: Vec<&'g Gap>,
    pub(crate) lost_region: &'g Region,
    pub(crate) selection: &'g Selection,
}

/// How a gap changes a failure that would be certain without it.
pub(crate) enum Excuse<'g> {
    /// The failure is unchecked, because this gap may repair it.
    Doubt(&'g Gap),
    /// The user has accepted such a gap.
    Accepted,
}

/// What the loaded files show about the use of a key before the outage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyUse {
    /// A principal can use the key.
    Known,
    /// No principal can, but the key allows a use. A principal may lack only a permission that is unknown.
    Possible,
    /// The key's own policy and grants allow no use, whatever permissions a principal has.
    Impossible,
}

impl<'g> Gaps<'g> {
    pub(crate) fn new(gaps: &'g [Gap]) -> Self {
        let mut all = Self::default();
        for gap in gaps {
            if gap.keys.is_empty() {
                all.general.push(gap);
            }
            for id in &gap.keys {
                all.by_key_id.entry(id.as_str()).or_default().push(gap);
            }
        }
        all
    }

    /// Returns whether a gap concerns the permissions of this very principal.
    pub(crate) fn name_principal(&self, actor: &Actor) -> bool {
        let mut all = self.general.iter().chain(self.by_key_id.values().flatten());
        all.any(|gap| is_about(gap, actor) || is_grant_to(gap, actor))
    }

    /// Returns a permission that a plan knows only after the apply.
    pub(crate) fn unknown_permission(&self) -> Option<&'g Gap> {
        self.unknown_permissions().next()
    }

    /// Returns such a permission that may be a principal's. One that names no principal excuses nothing once it is accepted.
    pub(crate) fn unknown_permission_of(&self, actor: &Actor, selection: &Selection) -> Option<&'g Gap> {
        let is_anyones = |gap: &Gap| gap.principal.is_none() && !selection.accepts_gap(gap);
        self.unknown_permissions().find(|gap| is_anyones(gap) || is_about(gap, actor))
    }

    fn unknown_permissions(&self) -> impl Iterator<Item = &'g Gap> {
        self.general.iter().copied().filter(|gap| gap.kind == GapKind::Permissions && gap.is_known_after_apply())
    }

    /// Returns whether a plan has a key or an alias that could not be loaded before its apply.
    pub(crate) fn may_get_key_from_apply(&self) -> bool {
        self.general.iter().chain(self.by_key_id.values().flatten()).any(|gap| {
            gap.is_known_after_apply()
                && (gap.kind == GapKind::Key || matches!(gap.value, Some(UnknownValue::Alias(_))))
        })
    }

    /// Returns the gaps that may repair a request for the key at one end of a copy, which has an ID and a Region.
    pub(crate) fn of_copy(
        &self,
        id: KeyId,
        region: &Region,
        lost_region: &'g Region,
        selection: &'g Selection,
    ) -> KeyGaps<'g> {
        let concerns = |gap: &&Gap| match gap.kind {
            GapKind::Key => false,
            GapKind::KeySettings => gap.region.as_ref().is_none_or(|own| own == region),
            GapKind::Permissions => true,
        };
        let named = self.by_key_id.get(id.to_string().as_str()).into_iter().flatten();
        KeyGaps { gaps: named.chain(&self.general).copied().filter(concerns).collect(), lost_region, selection }
    }

    /// Returns the gaps that concern a key. `survivors` are the Regions of its replicas that may take over, and `to` is
    /// the only Region that may, if there is one.
    pub(crate) fn of_key(
        &self,
        lost: &RegionalKey<'g>,
        survivors: &[&Region],
        to: Option<&Region>,
        selection: &'g Selection,
    ) -> KeyGaps<'g> {
        let concerns = |gap: &&Gap| match (gap.kind, &gap.region) {
            // An unknown key matters if it may be a replica in a Region that may take over.
            (GapKind::Key, _) if lost.key.multi_region.is_none() => false,
            (GapKind::Key, None) => true,
            (GapKind::Key, Some(region)) => region != lost.region() && to.is_none_or(|to| to == region),

            // Unknown settings matter on both sides of the comparison.
            (GapKind::KeySettings, None) => true,
            (GapKind::KeySettings, Some(region)) => region == lost.region() || survivors.contains(&region),

            // Unknown permissions matter unless they belong to a principal that is not checked.
            (GapKind::Permissions, _) => gap.principal.as_ref().is_none_or(|arn| selection.checks_principal(arn)),
        };

        let named = self.by_key_id.get(lost.key.id.to_string().as_str()).cloned().unwrap_or_default();
        let gaps = named.into_iter().chain(self.general.iter().copied()).filter(concerns).collect();
        KeyGaps { gaps, lost_region: lost.region(), selection }
    }
}

impl<'g> KeyGaps<'g> {
    /// Returns the gaps that are one unknown value.
    pub(crate) fn unknown_values(&self) -> impl Iterator<Item = &'g Gap> {
        self.gaps.iter().copied().filter(|gap| gap.value.is_some())
    }

    pub(crate) fn has_unknown_values(&self) -> bool {
        self.unknown_values().next().is_some()
    }

    /// Returns whether a gap may be a replica of the key.
    pub(crate) fn may_supply_replica(&self) -> bool {
        self.gaps.iter().any(|gap| gap.kind == GapKind::Key)
    }

    /// Returns how the gaps change a principal's failure with this cause, or `None` if it stays broken.
    pub(crate) fn excuse(&self, cause: Cause, actor: &Actor) -> Option<Excuse<'g>> {
        let repairing = || self.gaps.iter().copied().filter(|gap| self.may_repair(gap, cause, actor));
        if let Some(gap) = repairing().find(|gap| !self.selection.accepts_gap(gap)) {
            return Some(Excuse::Doubt(gap));
        }

        // The user has accepted all of them. That accepts the failure only if one names its keys or its principal.
        repairing().any(Gap::is_specific).then_some(Excuse::Accepted)
    }

    /// Returns the gaps that the user must accept for such a failure to be accepted. Empty if it would stay broken.
    pub(crate) fn excusing(&self, cause: Cause, actor: &Actor) -> Vec<&'g Gap> {
        let gaps = Vec::from_iter(self.gaps.iter().copied().filter(|gap| self.may_repair(gap, cause, actor)));
        if gaps.iter().any(|gap| gap.is_specific()) { gaps } else { Vec::new() }
    }

    /// Returns whether the part that a gap lacks could remove a principal's failure with this cause.
    fn may_repair(&self, gap: &Gap, cause: Cause, actor: &Actor) -> bool {
        // `unknown_values` has already taken out the failures that depend on such a value.
        if gap.is_known_after_apply() && !self.selection.accepts_gap(gap) {
            return false;
        }

        match gap.kind {
            // A gap that may be any key could supply a missing replica. One that names this key could be a better
            // replica than the loaded ones, whatever they lack.
            GapKind::Key => cause == Cause::NoReplica || !gap.keys.is_empty(),
            GapKind::KeySettings => match cause {
                // No setting supplies a replica, key material or a principal.
                Cause::NoReplica | Cause::MissingMaterial | Cause::IdentityMissing => false,
                // These compare the two keys, so the lost key's unknown settings may be what differs.
                Cause::KeyPolicy | Cause::Grant | Cause::Tag => true,
                // Only a survivor's settings can repair the other causes.
                _ => gap.region.as_ref() != Some(self.lost_region),
            },
            GapKind::Permissions => {
                cause.is_about_access() && is_about(gap, actor) && gap.value != Some(UnknownValue::Holder)
            }
        }
    }

    /// Returns the gaps that may hide a failure of the key.
    pub(crate) fn hiding_failures(&self, key_use: KeyUse) -> impl Iterator<Item = &'g Gap> {
        self.gaps.iter().copied().filter(move |gap| match gap.kind {
            // A further replica breaks nothing.
            GapKind::Key => false,
            GapKind::KeySettings => true,
            GapKind::Permissions => key_use != KeyUse::Impossible,
        })
    }
}

/// Returns the gap of the resources whose differences from their files may be edits that no start has applied.
pub(crate) fn of_unapplied_edits(states: &[State]) -> Option<Gap> {
    let resources = BTreeSet::from_iter(states.iter().flat_map(open_doubts));
    let first = resources.first()?.trim_prefix("declared ");
    let others = if resources.len() > 1 { format!(" and {} more", resources.len() - 1) } else { String::new() };
    let reason = format!(
        "The files may have edits of {first}{others} that the cluster lacks. Resolve the differences that its start has \
         listed, with --update-stacks or `keyrum identity apply`"
    );
    Some(Gap::new(Gap::UNAPPLIED_EDITS, GapKind::KeySettings, reason))
}

/// Returns the gaps of the keys that a policy allows, but that their Region lacks.
pub(crate) fn of_undefined_keys(notes: &[Note], states: &[State]) -> Vec<Gap> {
    let undefined = notes.iter().filter_map(|note| match note {
        Note::UndefinedKey(gap) => Some(gap),
        _ => None,
    });
    undefined.filter(|gap| is_missing_from_its_region(gap, states)).cloned().collect()
}

/// Returns whether the cluster has the Region of an undefined key, and that Region lacks the key.
fn is_missing_from_its_region(gap: &Gap, states: &[State]) -> bool {
    let Some(state) = states.iter().find(|state| gap.region.as_ref() == Some(state.region())) else {
        return false;
    };
    undefined_key(gap).is_some_and(|key| state.key(key).is_none())
}

/// Returns the key that the gap of a [`Note::UndefinedKey`] names, or `None` if its ARN or ID is malformed.
fn undefined_key(gap: &Gap) -> Option<KeyRef> {
    let account = Arn::parse(&gap.name)?.account.parse().ok()?;
    let id = gap.keys.first()?.parse().ok()?;
    Some(KeyRef { account, id })
}

/// Adds a finding for each gap that may hide a key of a lost Region, unless a key's finding already names that gap.
pub(crate) fn add_unknown_keys(gaps: &[Gap], request: &Request, selection: &Selection, outages: &mut [Outage]) {
    let findings = outages.iter().flat_map(|outage| &outage.findings);
    let reported = BTreeSet::from_iter(findings.filter_map(|finding| finding.resource.clone()));

    for gap in gaps.iter().filter(|gap| gap.kind == GapKind::Key && selection.includes_keys_of(gap)) {
        let is_accepted = selection.accepts_gap(gap) || selection.accepts_keys_of(gap);
        if is_accepted || selection.defers(gap) || reported.contains(&gap.name) {
            continue;
        }
        if !may_hide_lost_key(gap, request, outages) {
            continue;
        }

        // Report it under the loss of its own Region, or else of the first Region that has keys.
        let own = outages.iter().position(|outage| gap.region.as_ref() == Some(&outage.lost));
        let index = own.or_else(|| outages.iter().position(|outage| !outage.keys.is_empty())).unwrap_or(0);
        outages[index].findings.extend(without_key(diagnosis(gap), Some(gap)));
    }
}

/// Returns whether the key that a gap hides may be in a Region whose loss is checked.
fn may_hide_lost_key(gap: &Gap, request: &Request, outages: &[Outage]) -> bool {
    match (&gap.region, &request.lose) {
        (Some(region), Some(lose)) => region == lose,
        // Without `--lose`, every Region is lost in turn, except that of `--to`.
        (Some(region), None) => request.to.as_ref() != Some(region),
        (None, None) => true,
        // If the lost Region already has the gap's keys, the gap hides their replicas, which are in other Regions.
        (None, Some(_)) => {
            let is_loaded = |id: &String| outages.iter().flat_map(|outage| &outage.keys).any(|key| key.key_id == *id);
            gap.keys.is_empty() || !gap.keys.iter().all(is_loaded)
        }
    }
}

/// Returns whether a gap is a grant whose grantee is this principal.
fn is_grant_to(gap: &Gap, actor: &Actor) -> bool {
    matches!(&gap.value, Some(UnknownValue::Grant { grantee: Some(arn), .. }) if *arn == actor.name)
}

/// Returns whether a gap names this principal.
pub(crate) fn is_about(gap: &Gap, actor: &Actor) -> bool {
    // The first test is much cheaper, and rules out most gaps.
    gap.principal.as_ref().is_some_and(|arn| {
        arn.rsplit('/').next() == actor.name.rsplit('/').next() && short_name(arn) == short_name(&actor.name)
    })
}

/// Describes a gap as the cause of a finding.
pub(crate) fn diagnosis(gap: &Gap) -> Diagnosis {
    let (cause, problem, fix) = match gap.kind {
        GapKind::Key => (
            Cause::UnknownKey,
            "depends on a key or replica that Keyrum does not have",
            "Check a description that has it, such as an export of the account. Or confirm it",
        ),
        GapKind::KeySettings if gap.name == Gap::UNAPPLIED_EDITS => (
            Cause::UnknownPolicy,
            "may depend on edits that the cluster lacks",
            "Otherwise, confirm that the cluster is as you want it",
        ),
        GapKind::KeySettings => (
            Cause::UnknownPolicy,
            "depends on key settings that Keyrum does not have",
            "Add the file with what is missing. Or confirm that the Regions agree",
        ),
        GapKind::Permissions => (
            Cause::UnknownPolicy,
            "depends on a resource that Keyrum does not have",
            "Confirm that it treats all Regions alike",
        ),
    };
    let (problem, fix) = if gap.is_known_after_apply() {
        (
            "depends on a value that is known only after the apply",
            "Use --defer-unknown before the apply, and check a fresh plan without that flag after it.".to_owned(),
        )
    } else {
        (problem, format!("{fix}, and then use --accept-gap {}.", shell_quote(&gap.name)))
    };

    Diagnosis {
        cause,
        kind: Kind::Gap {
            kind: gap.kind,
            cause: gap.cause,
            is_specific: gap.is_specific() && !gap.is_known_after_apply(),
        },
        region: gap.region.clone(),
        place: None,
        problem: Some(problem.to_owned()),
        reason: format!("{}.", gap.reason),
        fix: Fix::Text(fix),
    }
}

/// Returns the remark for a failure that a gap may repair.
pub(crate) fn remark(gap: &Gap) -> Remark {
    Remark { text: format!("This is not certain, because Keyrum does not have all of {}.", gap.name), is_doubt: true }
}
