//! The model of key rotation: the status and period of automatic rotation, the number of on-demand rotations, and which
//! version of the key material is current.
//!
//! A rotation's response does not name the new version. Each version is therefore a state machine of its own, which
//! goes from future to current to past, and never back.

use keyrum_types::Operation::{self, *};

use super::super::spec::{EMPTY, Effect, ObjectState, Precondition, Spec, UNOBSERVED};
use super::call_fields::{array_field, is_complete_list, number_text, string_field};
use super::history_index::Key;
use super::translator::Translator;
use super::{Property, Values};

// The states of the rotation status. A key reports rotation as disabled while it is pending deletion, but not while it
// waits for the deletion of its replicas.
const OFF: u16 = 1;
const ON: u16 = 1 << 1;
const OFF_WAITING: u16 = 1 << 2;
const ON_WAITING: u16 = 1 << 3;
const OFF_SUSPENDED: u16 = 1 << 4;
const ON_SUSPENDED: u16 = 1 << 5;
const STATUS_NAMES: [&str; 6] = ["false", "true", "false", "true", "false", "false"];
const ANY_STATUS: u16 = (1 << STATUS_NAMES.len()) - 1;
const REPORTED_ON: u16 = ON | ON_WAITING;

/// The period, in days, that EnableKeyRotation chooses if rotation is disabled and the request has none.
const DEFAULT_PERIOD: &str = "365";

// The states of a material version.
const FUTURE: u16 = 1;
const CURRENT: u16 = 1 << 1;
const PAST: u16 = 1 << 2;
const VERSION_NAMES: [&str; 3] = ["none", "current", "past"];

pub(super) fn status_spec(key: Key<'_>) -> Spec {
    let mut steps = vec![(OFF_WAITING, OFF_SUSPENDED), (ON_WAITING, ON_SUSPENDED)];
    if key.incarnations() > usize::from(key.creation().is_some()) {
        // The key may have been deleted, and then created again as a replica.
        steps.extend([(OFF_SUSPENDED, OFF), (ON_SUSPENDED, ON)]);
    }
    let initial = key.creation().map_or(ANY_STATUS, |_| OFF);
    Spec::machine(&STATUS_NAMES, initial, &steps)
}

/// The register holds the period that applies once rotation is enabled.
pub(super) fn period_spec(key: Key<'_>, values: &mut Values) -> Spec {
    let default = values.number(Some(DEFAULT_PERIOD));
    Spec::register(key.creation().map_or(UNOBSERVED, |_| default))
}

/// The register's state is the count itself.
pub(super) fn count_spec(key: Key<'_>) -> Spec {
    Spec::register(key.creation().map_or(UNOBSERVED, |_| EMPTY))
}

pub(super) fn version_spec(key: Key<'_>, id: &str) -> Spec {
    let initial = match key.creation().and_then(|call| call.outcome.response()) {
        Some(response) if response["KeyMetadata"]["CurrentKeyMaterialId"] == id => CURRENT,
        Some(_) => FUTURE,
        None => FUTURE | CURRENT | PAST,
    };

    let mut steps = Vec::new();
    // The first import makes its version current.
    if key.facts.is_imported {
        steps.push((FUTURE, CURRENT));
    }
    let rotates_without_call = key.creation().is_none()
        || !key.calls(EnableKeyRotation).is_empty()
        || key.facts.has_held_rotation
        || key.may_have_replicas() && !key.calls(RotateKeyOnDemand).is_empty();
    if rotates_without_call {
        steps.extend([(FUTURE, CURRENT), (CURRENT, PAST)]);
    }
    Spec::machine(&VERSION_NAMES, initial, &steps)
}

/// Returns whether a key's current version can differ between two responses.
fn has_several_versions(key: Key<'_>) -> bool {
    key.facts.versions.len() > 1 || !key.calls(RotateKeyOnDemand).is_empty()
}

/// Returns whether the history has a call of any of these operations on a key.
fn has_call(key: Key<'_>, operations: &[Operation]) -> bool {
    let mut operations = operations.iter();
    operations.any(|operation| !key.calls(*operation).is_empty())
}

impl Translator<'_> {
    pub(super) fn write_rotation_status(&mut self, key: Key<'_>) {
        let is_enabling = self.call.is(EnableKeyRotation);
        let phases = [(OFF, ON), (OFF_WAITING, ON_WAITING), (OFF_SUSPENDED, ON_SUSPENDED)];
        let steps = phases.map(|(off, on)| (off | on, if is_enabling { on } else { off }));
        // The call itself needs a key whose deletion is not scheduled, but a replica follows in any state.
        self.add(key.object(Property::Rotation), Effect::transitions(&steps[..1]));
        self.add_shared(key, Property::Rotation, Effect::transitions(&steps));
        let period = if is_enabling {
            number_text(&self.call.input["RotationPeriodInDays"])
        } else {
            Some(DEFAULT_PERIOD.to_owned())
        };
        if let Some(period) = period {
            let effect = self.write_of(Some(&period));
            self.add_shared(key, Property::RotationPeriod, effect);
        }
    }

    /// Adds the effect of ScheduleKeyDeletion on the rotation status.
    pub(super) fn suspend_rotation(&mut self, key: Key<'_>) {
        let (off, on) = match string_field(self.response, "KeyState") {
            Some("PendingDeletion") => (OFF_SUSPENDED, ON_SUSPENDED),
            _ => (OFF_WAITING, ON_WAITING),
        };
        self.add_to_status(key, Effect::transitions(&[(OFF, off), (ON, on)]));
    }

    /// Adds the effect of CancelKeyDeletion on the rotation status.
    pub(super) fn resume_rotation(&mut self, key: Key<'_>) {
        let steps = [(OFF_WAITING | OFF_SUSPENDED, OFF), (ON_WAITING | ON_SUSPENDED, ON)];
        self.add_to_status(key, Effect::transitions(&steps));
    }

    fn add_to_status(&mut self, key: Key<'_>, effect: Effect) {
        if has_call(key, &[GetKeyRotationStatus]) {
            self.add(key.object(Property::Rotation), effect);
        }
    }

    pub(super) fn read_rotation_status(&mut self, key: Key<'_>) {
        // Nothing can enable the rotation of an older key, unless it is an AWS managed key that reports it late.
        let writes = [EnableKeyRotation, DisableKeyRotation, ScheduleKeyDeletion];
        if key.creation().is_none() && !has_call(key, &writes) {
            return;
        }
        let states = if self.response["KeyRotationEnabled"] == true { REPORTED_ON } else { ANY_STATUS & !REPORTED_ON };
        self.add(key.object(Property::Rotation), Effect::observe(states));
        if let Some(period) = number_text(&self.response["RotationPeriodInDays"]) {
            self.read(key.object(Property::RotationPeriod), Some(&period));
        }
    }

    /// Adds the writes of RotateKeyOnDemand. With replicas, the rotation completes only when all of them have the new
    /// version, and a second request joins it. A `hold` fault delays a rotation in the same way.
    pub(super) fn rotate(&mut self, key: Key<'_>) {
        let count = key.object(Property::RotationCount);
        for region in key.other_regions() {
            self.add_pending(region, count.clone(), Effect::Increment);
        }
        if key.facts.has_held_rotation || key.may_have_replicas_by(self.call.latest_effect_us()) {
            return self.add_pending(key.region, count, Effect::Increment);
        }
        self.add(count, Effect::Increment);
        let effect = Effect::transitions(&[(FUTURE, FUTURE | CURRENT), (CURRENT | PAST, PAST)]);
        for id in &key.facts.versions {
            self.add(key.object(Property::Version((*id).to_owned())), effect.clone());
        }
    }

    /// Adds that a key's first imported version is no longer a future one.
    pub(super) fn import_first_version(&mut self, key: Key<'_>, id: &str) {
        if has_several_versions(key) && self.call.outcome.is_definite() {
            let effect = Effect::transition(FUTURE, CURRENT).or_stay(CURRENT | PAST);
            self.add(key.object(Property::Version(id.to_owned())), effect);
        }
    }

    /// Adds a read of each known version, whose possible states `states_of` returns.
    fn read_versions(&mut self, key: Key<'_>, states_of: impl Fn(&str) -> Option<u16>) {
        if !has_several_versions(key) {
            return;
        }
        for id in &key.facts.versions {
            if let Some(states) = states_of(id) {
                let version = key.object(Property::Version((*id).to_owned()));
                self.add(version, Effect::observe(states));
            }
        }
    }

    fn read_current_version(&mut self, key: Key<'_>, current: &str) {
        let rotations = key.calls(RotateKeyOnDemand).iter();
        let earlier = rotations.filter(|rotation| rotation.start_us < self.call.start_us);
        if earlier.count() >= key.facts.versions.len() {
            self.skip("the material after a rotation whose version no response names");
        }
        self.read_versions(key, |id| Some(if id == current { CURRENT } else { FUTURE | PAST }));
    }

    pub(super) fn read_described_material(&mut self, key: Key<'_>) {
        if let Some(id) = string_field(&self.response["KeyMetadata"], "CurrentKeyMaterialId") {
            self.read_current_version(key, id);
        }
    }

    /// Adds that the version that encrypted a response's ciphertext was current. Encrypt does not name that version,
    /// but a later decryption does.
    pub(super) fn read_encrypting_material(&mut self, key: Key<'_>) {
        let response = self.response;
        let ciphertext = string_field(response, "CiphertextBlob");
        let version = string_field(response, "KeyMaterialId")
            .or_else(|| string_field(response, "DestinationKeyMaterialId"))
            .or_else(|| self.index.ciphertext_versions.get(ciphertext?).copied());
        match version {
            Some(id) => self.read_current_version(key, id),
            None if ciphertext.is_some() && has_several_versions(key) => {
                self.skip("the material of a ciphertext that was never decrypted");
            }
            None => {}
        }
    }

    /// Adds the reads of ListKeyRotations. By default, it lists neither the first version nor a pending one.
    pub(super) fn read_rotations(&mut self, key: Key<'_>) {
        if self.index.may_meet_hold(self.call) && has_several_versions(key) {
            return self.skip("the rotations that a `hold` fault may hide");
        }

        let listed = array_field(self.response, "Rotations");
        let is_complete = is_complete_list(self.call, self.response);
        let unlisted = if self.call.input["IncludeKeyMaterial"] == "ALL_KEY_MATERIAL" {
            FUTURE
        } else if listed.is_empty() {
            FUTURE | CURRENT
        } else {
            FUTURE | PAST
        };
        self.read_versions(key, |id| match listed.iter().find(|entry| entry["KeyMaterialId"] == id) {
            Some(entry) => Some(match string_field(entry, "KeyMaterialState")? {
                "CURRENT" => CURRENT,
                "NON_CURRENT" => PAST,
                _ => FUTURE,
            }),
            None => is_complete.then_some(unlisted),
        });

        if is_complete {
            let on_demand = listed.iter().filter(|entry| entry["RotationType"] == "ON_DEMAND");
            let count = ObjectState::try_from(on_demand.count()).expect("a page is short");
            let effect = Effect::Access(Precondition::Is(count), None);
            self.add(key.object(Property::RotationCount), effect);
        }
    }
}
