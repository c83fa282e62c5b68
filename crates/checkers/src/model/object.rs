//! The kinds of objects that the model has, with the name and the specification of each.

use std::fmt;

use super::super::spec::{Spec, UNOBSERVED};
use super::history_index::{HistoryIndex, Key};
use super::{Values, family, grants, imports, key_state, key_stores, last_use, metadata, rotation};

/// Identifies one independently checked piece of state, such as a key's description in one Region.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object {
    pub(crate) region: String,
    pub(crate) id: ObjectId,
}

/// Identifies an object within a Region. The first field is the ID of a key or custom key store, or an alias name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectId {
    Key(String, Property),
    Alias(String),
    /// Whether a custom key store exists, and its connection state.
    Store(String),
    /// The setting of a custom key store that DescribeCustomKeyStores returns in the member with this name.
    StoreSetting(String, &'static str),
}

/// A property of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Property {
    State,
    Description,
    Policy,
    /// The value of the tag with this key.
    Tag(String),
    /// Whether the grant with this ID exists.
    Grant(String),
    /// The date and the waiting period of the latest scheduled deletion.
    DeletionDate,
    WaitingPeriod,
    /// Whether automatic rotation is reported as enabled, and its period.
    Rotation,
    RotationPeriod,
    /// The number of completed on-demand rotations.
    RotationCount,
    /// Whether the material version with this ID is a future, the current or a past one.
    Version(String),
    /// Whether the material version with this ID is imported, and when it expires.
    Import(String),
    VersionDescription(String),
    PrimaryRegion,
    /// Whether the multi-Region key has a primary or replica in this Region.
    Member(String),
    /// Whether the log has a use of the key at this time or later.
    Use(u64),
}

impl Property {
    /// Returns the property's name in exports, and its description in messages.
    fn names(&self) -> (String, String) {
        let plain = |name: &str| (name.replace(' ', "-"), format!("the {name}"));
        let with_id = |name: &str, id: &dyn fmt::Display| {
            let path = format!("{}/{id}", name.replace(' ', "-"));
            (path, format!("{name} {id}"))
        };

        match self {
            Self::State => plain("state"),
            Self::Description => plain("description"),
            Self::Policy => plain("policy"),
            Self::Tag(name) => with_id("tag", name),
            Self::Grant(id) => with_id("grant", id),
            Self::DeletionDate => plain("deletion date"),
            Self::WaitingPeriod => plain("waiting period"),
            Self::Rotation => plain("rotation status"),
            Self::RotationPeriod => plain("rotation period"),
            Self::RotationCount => plain("rotation count"),
            Self::Version(id) => with_id("material", id),
            Self::Import(id) => with_id("imported material", id),
            Self::VersionDescription(id) => with_id("description of material", id),
            Self::PrimaryRegion => plain("primary Region"),
            Self::Member(region) => with_id("membership of", region),
            Self::Use(at_ms) => with_id("use at", at_ms),
        }
    }

    /// Returns whether the property cannot be modeled, because the key was created more than once. Each creation resets
    /// the property, at a moment that no call shows.
    pub(super) fn is_reset(&self, key: Key<'_>) -> bool {
        match self {
            Self::State | Self::DeletionDate | Self::WaitingPeriod => false,
            Self::Description | Self::Policy | Self::Tag(_) | Self::Grant(_) | Self::Import(_) | Self::Use(_) => {
                key.incarnations() > 1
            }
            // A replica that is created again continues with its family's values.
            Self::Rotation
            | Self::RotationPeriod
            | Self::RotationCount
            | Self::Version(_)
            | Self::VersionDescription(_)
            | Self::PrimaryRegion
            | Self::Member(_) => key.is_id_reused(),
        }
    }

    fn spec(&self, key: Key<'_>, values: &mut Values) -> Spec {
        match self {
            Self::State => key_state::spec(key),
            Self::Description => metadata::description_spec(key, values),
            Self::Policy => metadata::policy_spec(key, values),
            Self::Tag(name) => metadata::tag_spec(key, name, values),
            Self::Grant(id) => grants::spec(key, id),
            Self::DeletionDate | Self::WaitingPeriod | Self::VersionDescription(_) => Spec::register(UNOBSERVED),
            Self::Rotation => rotation::status_spec(key),
            Self::RotationPeriod => rotation::period_spec(key, values),
            Self::RotationCount => rotation::count_spec(key),
            Self::Version(id) => rotation::version_spec(key, id),
            Self::Import(_) => imports::spec(key, values),
            Self::PrimaryRegion => family::primary_spec(key, values),
            Self::Member(region) => family::member_spec(key, region, values),
            Self::Use(_) => last_use::spec(),
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.id {
            ObjectId::Key(key, property) => write!(f, "{} of key {key}", property.names().1)?,
            ObjectId::Alias(alias) => f.write_str(alias)?,
            ObjectId::Store(store) => write!(f, "the state of key store {store}")?,
            ObjectId::StoreSetting(store, name) => write!(f, "the {name} of key store {store}")?,
        }
        write!(f, " in {}", self.region)
    }
}

impl Object {
    /// Returns the object's name in exports, such as `us-east-1/key/ID/state`.
    pub(crate) fn path(&self) -> String {
        let region = &self.region;
        match &self.id {
            ObjectId::Key(key, property) => format!("{region}/key/{key}/{}", property.names().0),
            ObjectId::Alias(alias) => format!("{region}/{alias}"),
            ObjectId::Store(store) => format!("{region}/key-store/{store}/state"),
            ObjectId::StoreSetting(store, name) => format!("{region}/key-store/{store}/{name}"),
        }
    }

    pub(super) fn spec(&self, index: &HistoryIndex<'_>, values: &mut Values) -> Spec {
        match &self.id {
            ObjectId::Key(key, property) => property.spec(index.key(&self.region, key), values),
            ObjectId::Alias(_) => metadata::alias_spec(index, &self.region, values),
            ObjectId::Store(_) => key_stores::spec(index),
            ObjectId::StoreSetting(..) => Spec::register(UNOBSERVED),
        }
    }
}
