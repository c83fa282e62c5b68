//! The model of what a Region knows about a multi-Region key's *family*: the primary Region, and which Regions have a
//! *member*, that is, the primary or a replica. Each is a register.

use super::super::spec::{Effect, Spec, UNOBSERVED};
use super::call_fields::{array_field, string_field};
use super::history_index::Key;
use super::key_state::EXISTING;
use super::translator::Translator;
use super::{Property, Values};

/// The value of the register of a Region that has a member.
const MEMBER: &str = "member";

pub(super) fn primary_spec(key: Key<'_>, values: &mut Values) -> Spec {
    let initial = key.creation().map(|call| values.number(Some(&call.region)));
    Spec::register(initial.unwrap_or(UNOBSERVED))
}

pub(super) fn member_spec(key: Key<'_>, region: &str, values: &mut Values) -> Spec {
    let initial = key.creation();
    let initial = initial.map(|call| values.number((call.region == region).then_some(MEMBER)));
    Spec::register(initial.unwrap_or(UNOBSERVED))
}

impl Translator<'_> {
    /// Adds the reads of the key metadata in this member of the response.
    pub(super) fn read_family(&mut self, key: Key<'_>, member: &str) {
        let family = &self.response[member]["MultiRegionConfiguration"];
        let Some(primary) = string_field(&family["PrimaryKey"], "Region") else {
            return;
        };
        // A key type that contradicts the primary Region becomes a value that no call writes.
        let is_primary = member == "KeyMetadata" && primary == key.region;
        let is_consistent = is_primary == (family["MultiRegionKeyType"] == "PRIMARY");
        let value = if is_consistent { primary } else { "contradictory" };
        self.read(key.object(Property::PrimaryRegion), Some(value));
        let replicas = array_field(family, "ReplicaKeys");
        for region in &key.facts.members {
            let mut replicas = replicas.iter();
            let is_member = primary == *region || replicas.any(|key| key["Region"] == *region);
            let object = key.object(Property::Member((*region).to_owned()));
            self.read(object, is_member.then_some(MEMBER));
        }
    }

    /// Adds the writes of ReplicateKey, which returns once the replica's Region has the replica.
    pub(super) fn join_family(&mut self, key: Key<'_>) {
        if let Some(region) = string_field(&self.call.input, "ReplicaRegion") {
            let effect = self.write_of(Some(MEMBER));
            self.add_shared(key, Property::Member(region.to_owned()), effect);
            self.add_promised(region, key.object(Property::State), Effect::observe(EXISTING));
        }
        self.read_family(key, "ReplicaKeyMetadata");
    }

    /// Adds that a Region had a member, if ReplicateKey was rejected for that reason.
    pub(super) fn read_family_error(&mut self, key: Key<'_>, error: &str) {
        if error == "AlreadyExistsException"
            && let Some(region) = string_field(&self.call.input, "ReplicaRegion")
        {
            self.read(key.object(Property::Member(region.to_owned())), Some(MEMBER));
        }
    }

    /// Adds the effect of ScheduleKeyDeletion: the other Regions may later learn that the member is gone.
    pub(super) fn leave_family(&mut self, key: Key<'_>) {
        if !key.may_be_deleted() {
            return;
        }
        for region in key.other_regions() {
            let effect = self.write_of(None);
            let member = key.object(Property::Member(key.region.to_owned()));
            self.add_pending(region, member, effect);
        }
    }

    /// Adds the write of UpdatePrimaryRegion, which returns once the old primary has stepped down.
    pub(super) fn move_primary(&mut self, key: Key<'_>) {
        let target = string_field(&self.call.input, "PrimaryRegion");
        if target == Some(key.region) {
            self.read(key.object(Property::PrimaryRegion), target);
        } else {
            let effect = self.write_of(target);
            self.add_shared(key, Property::PrimaryRegion, effect);
        }
    }
}
