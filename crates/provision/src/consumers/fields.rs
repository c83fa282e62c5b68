//! Reads the fields of a resource, or of one of its blocks, as the values that a consumer stores.

use keyrum_control::failover::GapCause;
use keyrum_control::failover::consumer::{Filter, Key, Peer, Replica, ReplicationRule, Shown};
use keyrum_types::{Region, escape_for_terminal};

use super::property::Property;
use super::scan::parse_key_id;
use super::table::{Field, Paths};

/// What a field must name. A plan's reference counts only if it leads to such a resource.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Referent {
    Key,
    Role,
    /// A bucket, a table or another end of a copy.
    End,
    /// A global cluster or global datastore.
    Group,
}

/// What a loader knows about the unknown values of its files.
#[derive(Clone, Copy)]
pub(crate) struct Unknowns<'a> {
    pub(crate) cause: GapCause,
    /// Returns the ID, name or ARN that a plan's reference will have.
    pub(crate) resolve: &'a dyn Fn(Referent, &str) -> Option<String>,
}

/// Some values, with the paths of their fields.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a> {
    pub(super) values: &'a Property,
    pub(super) paths: Paths,
    pub(super) unknowns: Unknowns<'a>,
}

impl<'a> Fields<'a> {
    fn all(self, wanted: Field) -> impl Iterator<Item = &'a Property> {
        let paths = self.paths.iter().filter(move |(field, _)| *field == wanted);
        paths.flat_map(move |(_, path)| self.values.find(path))
    }

    pub(super) fn is_set(self, field: Field) -> bool {
        self.all(field).next().is_some()
    }

    /// Returns the blocks of a field, whose own fields have `paths`.
    pub(super) fn blocks(self, field: Field, paths: Paths) -> impl Iterator<Item = Self> {
        self.all(field).map(move |values| Self { values, paths, ..self })
    }

    /// Returns all values of a field.
    pub(super) fn texts(self, field: Field) -> impl Iterator<Item = Shown<String>> {
        self.all(field).map(move |value| {
            let text = match value {
                Property::Text(text) => Some(text.clone()),
                Property::Unknown(unknown) => match (referent_of(field), unknown.made_from.as_slice()) {
                    (Some(referent), [only]) if unknown.is_complete => (self.unknowns.resolve)(referent, only),
                    _ => None,
                },
                Property::List(_) | Property::Map(_) => None,
            };
            self.shown(text.map(|text| escape_for_terminal(&text).into_owned()))
        })
    }

    /// Returns the value of a field, or `None` if it is not set.
    pub(super) fn text(self, field: Field) -> Option<Shown<String>> {
        self.texts(field).next()
    }

    pub(super) fn known_text(self, field: Field) -> Option<String> {
        self.text(field)?.known().cloned()
    }

    fn shown<T>(self, value: Option<T>) -> Shown<T> {
        value.map_or(Shown::Unknown(self.unknowns.cause), Shown::Known)
    }

    /// Returns whether a field is `true` or `Enabled`.
    pub(super) fn flag(self, field: Field) -> Shown<bool> {
        let Some(text) = self.text(field) else {
            return Shown::Known(false);
        };
        self.shown(text.known().map(|text| text.eq_ignore_ascii_case("true") || text == "Enabled"))
    }

    /// Returns a policy as JSON. A template may have it as a mapping.
    pub(super) fn policy(self, field: Field) -> Option<Shown<String>> {
        Some(match self.all(field).next()? {
            Property::Text(text) => Shown::Known(text.clone()),
            other => self.shown(other.to_json().map(|json| json.to_string())),
        })
    }

    /// Returns the key in a field, or `None` if it is not set.
    pub(super) fn key(self, field: Field) -> Option<Key> {
        Some(match self.text(field)? {
            Shown::Unknown(cause) => Key::Unknown(cause),
            Shown::Known(name) if name.starts_with("alias/aws/") => Key::AwsManaged,
            Shown::Known(name) => {
                let (start, id) = name.split_at(name.find(":key/").map_or(0, |index| index + ":key/".len()));
                Key::Named(parse_key_id(id).map_or_else(|| name.clone(), |id| format!("{start}{id}")))
            }
        })
    }

    /// Reads a replica's block. `default_key` is the key of a replica that names none.
    pub(super) fn replica(self, region: Option<Region>, default_key: Key) -> Peer {
        let Some(region) = region else {
            return Peer::Unknown(self.unknowns.cause);
        };
        Peer::Replica(Replica {
            region,
            key: self.key(Field::ReplicaKey).unwrap_or(default_key),
            has_failed: self.known_text(Field::Status).is_some_and(|status| status == "Failed"),
            policy: self.policy(Field::ReplicaPolicy),
        })
    }

    /// Reads a replication rule. `destination` is the bucket's ARN, if that is known.
    pub(super) fn rule(self, role: &Shown<String>, destination: Option<String>) -> Peer {
        let bucket = match (self.flag(Field::Status), destination) {
            (Shown::Known(false), bucket) => return Peer::Disabled { bucket, role: role.clone() },
            (Shown::Known(true), Some(bucket)) => bucket,
            _ => return Peer::Unknown(self.unknowns.cause),
        };

        let priority = self.text(Field::Priority).map_or(Some(0), |text| text.known()?.parse().ok());
        Peer::Destination(ReplicationRule {
            bucket,
            account: self.known_text(Field::DestinationAccount).and_then(|account| account.parse().ok()),
            role: role.clone(),
            opts_in: self.flag(Field::OptIn),
            key: self.key(Field::ReplicaKey).unwrap_or(Key::Unstated),
            filter: self.shown(self.filter()),
            priority: self.shown(priority),
        })
    }

    fn filter(self) -> Option<Filter> {
        let prefix = self.text(Field::Prefix).map_or(Some(String::new()), |prefix| prefix.known().cloned())?;
        if self.all(Field::Tags).any(|tags| matches!(tags, Property::Unknown(_))) {
            return None;
        }
        Some(Filter { prefix, has_tags: self.is_set(Field::Tags) })
    }
}

fn referent_of(field: Field) -> Option<Referent> {
    match field {
        Field::DataKey | Field::ObjectKey | Field::MetricsKey | Field::PasswordKey | Field::ReplicaKey => {
            Some(Referent::Key)
        }
        Field::Role => Some(Referent::Role),
        Field::Owner | Field::Original | Field::Target | Field::Destination => Some(Referent::End),
        Field::Group => Some(Referent::Group),
        _ => None,
    }
}
