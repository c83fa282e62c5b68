//! Describes a log entry that changes the outcome of a request.

use keyrum_consensus::HistoryEntry;
use keyrum_state::{Event, IdentityName, KeyRef, State};
use keyrum_types::{KeyId, LogIndex};
use serde::{Deserialize, Serialize};

use crate::http::RequestUid;

/// A log entry, with what the control plane needs to find its call.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NamedEntry {
    /// The entry's position in the Region's log.
    pub index: LogIndex,
    /// The ID of the request that proposed it.
    pub request_id: Option<String>,
    /// The multi-Region key that it changed, if it delivered a message from another Region.
    pub delivered_key: Option<KeyId>,
    /// Its effect as a clause, such as "user ci of account 111122223333 was deleted".
    pub effect: String,
}

impl NamedEntry {
    /// Describes an entry, of which `before` is an earlier state. `key` is the key of the request that it affects.
    pub(super) fn new(entry: &HistoryEntry, before: &State, key: Option<KeyRef>) -> Self {
        let is_delivery = entry.events.iter().any(|event| matches!(event, Event::MessageApplied { .. }));
        let is_changed = |key: &KeyRef| entry.events.iter().any(|event| event.keys().contains(key));
        let changed_key = key.filter(is_changed);

        // One entry can delete several keys, or a user with its access keys.
        let is_relevant =
            |event: &&Event| event.keys().is_empty() || changed_key.is_none_or(|key| event.keys().contains(&key));
        let effects = entry.events.iter().filter(is_relevant).filter_map(|event| effect_of(event, before));
        let effect = effects.min_by_key(|(rank, _)| *rank).map(|(_, text)| text);
        Self {
            index: entry.index,
            request_id: request_id_of(entry),
            delivered_key: if is_delivery { changed_key.map(|key| key.id) } else { None },
            effect: effect.unwrap_or_else(|| format!("log entry {} ({}) was applied", entry.index, entry.command)),
        }
    }
}

/// Returns the ID of the API request that proposed an entry, if one did.
pub fn request_id_of(entry: &HistoryEntry) -> Option<String> {
    let bytes = entry.origin.as_ref()?.details.request;
    (bytes != [0; 16]).then(|| RequestUid::from_bytes(bytes).to_string())
}

/// How well an event describes its entry. The first is best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Main,
    AccessKey,
    Change,
}

/// Words an event that can occur without a KMS call.
fn effect_of(event: &Event, before: &State) -> Option<(Rank, String)> {
    let of_key = |key: &KeyRef, effect: &str| Some((Rank::Main, format!("key {} {effect}", key.id)));
    match event {
        Event::IdentityPut { row } => effect_on_identity(&row.identity.name(), before),
        Event::IdentityDeleted { name, .. } => deletion_of(name),
        Event::IdentityReplicated { update, .. } | Event::IdentityMerged { update, .. } => match update.identity {
            Some(_) => effect_on_identity(&update.name, before),
            None => deletion_of(&update.name),
        },
        Event::StagedIdentitiesMerged { from } | Event::IdentitiesSwitched { from } => {
            Some((Rank::Change, format!("the identities arrived from {from}")))
        }
        Event::ClockAdvanced { .. } => Some((Rank::Change, "the clock was advanced".to_owned())),
        Event::KeyDeleted { key, .. } => of_key(key, "was deleted at the end of its waiting period"),
        Event::KeyMaterialExpired { key, .. } => of_key(key, "lost its imported key material, which had expired"),
        Event::KeyRotated { key, .. } => of_key(key, "was rotated"),
        Event::KeyDisabled { key } => of_key(key, "was disabled"),
        Event::KeyPolicyPut { key, .. } => of_key(key, "got a new policy"),
        _ => None,
    }
}

fn effect_on_identity(name: &IdentityName, before: &State) -> Option<(Rank, String)> {
    let verb = if before.identity(name).is_some() { "changed" } else { "created" };
    (!matches!(name, IdentityName::SessionKey(_))).then(|| (Rank::Change, format!("{name} was {verb}")))
}

fn deletion_of(name: &IdentityName) -> Option<(Rank, String)> {
    let rank = match name {
        IdentityName::SessionKey(_) => return None,
        IdentityName::AccessKey(_) => Rank::AccessKey,
        _ => Rank::Main,
    };
    Some((rank, format!("{name} was deleted")))
}
