//! Separates the failures that depend on an unknown value from those that happen whatever it is.
//!
//! For example, a plan changes a replica's policy to a text that it does not know, and deletes the replica's alias. The
//! loaded replica has a placeholder that denies everyone. Those denials say nothing about the real policy, so the report
//! names the unknown value instead. No policy brings the alias back, so that failure stays.

use keyrum_types::{GrantOperation, resource_of};

use crate::findings::Diagnosis;
use crate::gaps::{KeyGaps, is_about};
use crate::kind::Kind;
use crate::notes::{Gap, GapKind, UnknownValue};
use crate::operations::Operations;
use crate::placeholders::Placeholders;
use crate::probe::Probe;
use crate::report::Cause;
use crate::rule::Layer;
use crate::side::Side;
use crate::site::Actor;

/// A request that a surviving Region is not known to allow.
pub(crate) struct Denied<'a> {
    /// The principal in the lost Region.
    pub(crate) actor: &'a Actor,
    /// That principal or its standby role, in the surviving Region.
    pub(crate) side: &'a Side<'a>,
    pub(crate) operations: Operations,
    /// The request, if it is certain to fail with what was loaded.
    pub(crate) probe: Option<&'a Probe>,
}

impl<'s> KeyGaps<'s> {
    /// Returns the gap of an unknown value on which a diagnosis depends.
    pub(crate) fn unknown_value_behind(
        &self,
        placeholders: &Placeholders,
        diagnosis: &Diagnosis,
        denied: Option<&Denied<'_>>,
    ) -> Option<&'s Gap> {
        self.unknown_values().find(|gap| {
            // The failures that an accepted gap excuses are listed, unless they come from a placeholder.
            let has_placeholder = gap.is_specific()
                && matches!(gap.value, Some(UnknownValue::KeyPolicy | UnknownValue::KeyState | UnknownValue::Boundary));
            if self.selection.accepts_gap(gap) && !has_placeholder {
                return false;
            }

            match gap.kind {
                GapKind::Key => depends_on_replica(diagnosis, gap),
                GapKind::KeySettings => self.depends_on_setting(diagnosis, gap, denied),
                GapKind::Permissions => {
                    denied.is_some_and(|denied| self.depends_on_permission(placeholders, diagnosis, gap, denied))
                }
            }
        })
    }

    fn depends_on_setting(&self, diagnosis: &Diagnosis, gap: &Gap, denied: Option<&Denied<'_>>) -> bool {
        let Diagnosis { cause, kind, region, place, .. } = diagnosis;
        let selection = self.selection;
        let is_in_survivor = gap.region.is_none() || gap.region == *region;

        match (&gap.value, kind) {
            // The alias may make this one of the accepted keys.
            (Some(UnknownValue::Alias(Some(name))), _)
                if selection.defers(gap) && selection.accepts_target_of(name) =>
            {
                true
            }
            // These diagnoses compare all settings of the keys.
            (_, Kind::UnseenCallers { .. }) => gap.region.as_ref() != Some(self.lost_region),
            (Some(UnknownValue::KeyPolicy), Kind::ResourceGrants) => true,
            (Some(UnknownValue::Tags), _) if *cause == Cause::Tag => true,

            _ if !is_in_survivor => false,
            (Some(UnknownValue::KeyState), _) => *cause == Cause::KeyState,
            (Some(UnknownValue::Tags), _) => may_read_tags(kind),
            (Some(UnknownValue::Alias(_)), Kind::RequiredAlias) => true,
            (Some(UnknownValue::Alias(name)), _) => {
                let alias = place.as_ref().and_then(|place| resource_of(&place.arn));
                matches!(cause, Cause::AliasMissing | Cause::AliasTarget)
                    && (name.is_none() || name.as_deref() == alias)
            }
            // No Allow overrides a Deny, but a new key policy replaces the old one's.
            (value, Kind::Deny(_)) => *value == Some(UnknownValue::KeyPolicy) && *cause == Cause::KeyPolicy,
            (Some(UnknownValue::Grant { .. }), _) if *kind != Kind::ResourceGrants => {
                cause.is_about_access()
                    && denied.is_none_or(|denied| {
                        denied
                            .operations
                            .iter()
                            .all(|operation| self.unknown_values().any(|gap| may_grant(gap, denied.side, operation)))
                    })
            }
            _ => cause.is_about_access(),
        }
    }

    fn depends_on_permission(
        &self,
        placeholders: &Placeholders,
        diagnosis: &Diagnosis,
        gap: &Gap,
        denied: &Denied<'_>,
    ) -> bool {
        let Denied { actor, side, operations, probe } = *denied;
        let is_deferred = self.selection.defers(gap);
        if !diagnosis.cause.is_about_access() {
            return false;
        }
        // A policy that nobody seems to have may be the one that the plan attaches.
        if placeholders.is_unused(&actor.name) {
            return !self.selection.accepts_gap(gap)
                && matches!(gap.value, Some(UnknownValue::Attachment | UnknownValue::Boundary));
        }

        let counts_for_standby = is_deferred || gap.value == Some(UnknownValue::Boundary);
        if !(is_about(gap, actor) || (counts_for_standby && is_about(gap, &side.actor))) {
            return false;
        }

        match (&gap.value, diagnosis.cause) {
            (Some(UnknownValue::Tags), _) => may_read_tags(&diagnosis.kind),
            (Some(UnknownValue::Boundary), _) => true,
            (Some(UnknownValue::Holder), _) if !is_deferred => false,
            // A further identity policy overrides neither a boundary nor a Deny, and needs a key that admits the account.
            (_, Cause::Boundary) => false,
            _ if matches!(diagnosis.kind, Kind::Deny(_)) => false,
            (_, Cause::IdentityPolicy) => true,
            _ => probe.is_none_or(|probe| side.strongest_allow(Layer::Key, operations.first(), probe).is_some()),
        }
    }
}

/// Returns whether a gap is a grant whose known terms fit a request.
fn may_grant(gap: &Gap, side: &Side<'_>, operation: GrantOperation) -> bool {
    let Some(UnknownValue::Grant { grantee, operations }) = &gap.value else {
        return false;
    };
    let caller = side.actor.requester();
    gap.region.as_ref().is_none_or(|region| region == side.region())
        && grantee.as_deref().is_none_or(|arn| arn == caller.arn || Some(arn) == caller.role_arn)
        && (operations.is_empty() || operations.iter().any(|name| name == operation.name()))
}

/// Returns whether an unknown replica may serve what fails. A Region cannot get a second replica of one key.
fn depends_on_replica(diagnosis: &Diagnosis, gap: &Gap) -> bool {
    diagnosis.region.is_none() || (!gap.keys.is_empty() && gap.region != diagnosis.region)
}

/// Returns whether a finding is about a condition, which can read a tag by its key or through a variable.
fn may_read_tags(kind: &Kind) -> bool {
    match kind {
        Kind::Deny(conditions) => !conditions.is_empty(),
        other => matches!(other, Kind::UnmetCondition(_) | Kind::Values(_) | Kind::Unexercised(_)),
    }
}
