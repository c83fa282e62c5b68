//! Finds the root user's reads whose responses a step has changed.

use std::collections::BTreeSet;

use super::entity::Kind;
use super::indexes::{EntityIndex, KeyIndex, RegionIndex};
use super::lag::Lag;
use super::{Model, Step};

/// A read of a list, or of one part of a key or an entity.
#[derive(Clone, Copy)]
pub(super) enum ReadBack {
    Keys,
    TagSearch,
    Aliases,
    RetirableGrants,
    Metadata(KeyIndex),
    Tags(KeyIndex),
    Policy(KeyIndex),
    RotationStatus(KeyIndex),
    Rotations(KeyIndex),
    Grants(KeyIndex),
    Entities(Kind),
    Attributes(EntityIndex),
    AccessKeys(EntityIndex),
    Groups(EntityIndex),
    AttachedPolicies(EntityIndex),
    InlinePolicies(EntityIndex),
    Versions(EntityIndex),
    Referrers(EntityIndex),
}

/// The number of values of [`ReadBack::kind`].
const KINDS: usize = 14;

impl ReadBack {
    /// Returns a number for the kind of object whose change this read shows.
    pub(super) fn kind(self) -> usize {
        match self {
            Self::Keys => 0,
            Self::Metadata(_) => 1,
            Self::Aliases => 2,
            Self::Grants(_) | Self::RetirableGrants => 3,
            Self::Tags(_) | Self::TagSearch => 4,
            Self::Policy(_) => 5,
            Self::RotationStatus(_) => 6,
            Self::Rotations(_) => 7,
            Self::Entities(_) => 8,
            Self::Attributes(_) => 9,
            Self::AccessKeys(_) => 10,
            Self::Groups(_) | Self::AttachedPolicies(_) | Self::Referrers(_) => 11,
            Self::InlinePolicies(_) => 12,
            Self::Versions(_) => 13,
        }
    }
}

/// Returns the kinds of change that a seed's follower learns of from a snapshot. Even and odd seeds have half each.
pub(super) fn kinds_in_turn(seed: u64) -> BTreeSet<usize> {
    (0..KINDS).skip((seed % 2) as usize).step_by(2).collect()
}

fn changed(rows: &[(ReadBack, bool)]) -> Vec<ReadBack> {
    rows.iter().filter(|(_, has_changed)| *has_changed).map(|(read_back, _)| *read_back).collect()
}

impl Model {
    /// Returns the reads of everything that the follower does not know yet.
    pub(super) fn changed_read_backs(&self, lag: &Lag) -> Vec<ReadBack> {
        let mut read_backs = changed(&[
            (ReadBack::Aliases, self.aliases != lag.aliases),
            (ReadBack::RetirableGrants, self.grants != lag.grants),
        ]);
        for key in self.changed_keys(lag) {
            read_backs.extend(self.read_backs_of_key(key, lag));
        }
        for entity in self.changed_entities(lag) {
            read_backs.extend(self.read_backs_of_entity(entity, lag));
        }
        read_backs
    }

    /// Returns the keys in the follower's Region that have changed, or whose aliases or grants have.
    pub(super) fn changed_keys(&self, lag: &Lag) -> Vec<KeyIndex> {
        let mut keys = self.keys_where(|key| key.exists() && key.region == lag.region());
        keys.retain(|&key| {
            let [new, old] =
                [&self.aliases, &lag.aliases].map(|all| all.iter().filter(move |(_, alias)| alias.target == key));
            self.keys[key] != lag.keys[key] || new.ne(old) || self.have_grants_changed(key, lag)
        });
        keys
    }

    fn have_grants_changed(&self, key: KeyIndex, lag: &Lag) -> bool {
        let [new, old] = [&self.grants, &lag.grants].map(|all| all.iter().filter(move |grant| grant.key == key));
        new.ne(old)
    }

    /// Returns the entities that have changed, including those that were just deleted.
    pub(super) fn changed_entities(&self, lag: &Lag) -> Vec<EntityIndex> {
        (0..self.entities.len())
            .map(EntityIndex)
            .filter(|index| self.entities[*index] != lag.entities[*index])
            .collect()
    }

    fn read_backs_of_key(&self, key: KeyIndex, lag: &Lag) -> Vec<ReadBack> {
        use ReadBack::*;
        let new = &self.keys[key];
        let old = &lag.keys[key];
        changed(&[
            (Keys, !old.exists()),
            (Metadata(key), new.metadata(&[]) != old.metadata(&[])),
            (Tags(key), new.tags != old.tags),
            (TagSearch, new.tags != old.tags),
            (Policy(key), new.policy != old.policy),
            (RotationStatus(key), new.schedule != old.schedule),
            (Rotations(key), new.versions != old.versions || new.pending != old.pending),
            (Grants(key), self.have_grants_changed(key, lag)),
        ])
    }

    fn read_backs_of_entity(&self, entity: EntityIndex, lag: &Lag) -> Vec<ReadBack> {
        use ReadBack::*;
        let new = &self.entities[entity];
        let old = &lag.entities[entity];
        if new.is_deleted {
            return vec![Entities(new.kind)];
        }

        let mut read_backs = changed(&[
            (AccessKeys(entity), new.access_keys != old.access_keys),
            (InlinePolicies(entity), new.inline_policies != old.inline_policies),
            (Versions(entity), new.versions != old.versions),
        ]);
        for &other in new.links.symmetric_difference(&old.links) {
            read_backs.push(match self.entities[other].kind {
                Kind::Group => Groups(entity),
                Kind::Policy => AttachedPolicies(entity),
                Kind::User | Kind::Role | Kind::InstanceProfile => Attributes(entity),
            });
            if !self.entities[other].is_deleted {
                read_backs.push(Referrers(other));
            }
        }

        // The attributes are everything else.
        if read_backs.is_empty() {
            read_backs.push(Attributes(entity));
        }
        if old.is_deleted || new.name != old.name {
            read_backs.push(Entities(new.kind));
        }
        read_backs
    }

    pub(super) async fn read_back(&mut self, region: RegionIndex, read_back: ReadBack) -> Step {
        match read_back {
            ReadBack::Keys => self.check_key_list(region).await,
            ReadBack::TagSearch => self.check_tag_search(region).await,
            ReadBack::Aliases => self.check_aliases(region, None).await,
            ReadBack::RetirableGrants => self.check_retirable_grants(region).await,
            ReadBack::Metadata(key) => self.check_metadata(key).await,
            ReadBack::Tags(key) => self.check_tags(key).await,
            ReadBack::Policy(key) => self.check_policy(key).await,
            ReadBack::RotationStatus(key) => self.check_rotation_status(key).await,
            ReadBack::Rotations(key) => self.check_rotations(key).await,
            ReadBack::Grants(key) => self.check_grants(key).await,
            ReadBack::Entities(kind) => self.check_entity_list(kind).await,
            ReadBack::Attributes(entity) => self.check_attributes(entity).await,
            ReadBack::AccessKeys(user) => self.check_access_keys(user).await,
            ReadBack::Groups(user) => self.check_groups(user).await,
            ReadBack::AttachedPolicies(entity) => self.check_attached_policies(entity).await,
            ReadBack::InlinePolicies(entity) => self.check_inline_policies(entity).await,
            ReadBack::Versions(policy) => self.check_versions(policy).await,
            ReadBack::Referrers(entity) => self.check_referrers(entity).await,
        }
    }
}
