//! Converts the state machine's events to the JSON that the admin API's history routes return.
//!
//! The output never contains key material, not even in encrypted form: `material` fields hold only IDs. The JSON names
//! are a released format, so some differ from the Rust names. [`Family`](keyrum_state::Family) defines the terms for a
//! multi-Region key. `sent` lists the messages that an event sent to other Regions.

use keyrum_state::{
    DomainKeyConfirmation, Event, FamilyChange, GrantPrincipal, KeyRef, KeyStore, KeyStoreConnection, KeyUse, Message,
    State,
};
use keyrum_types::Region;
use serde_json::{Value, json};

use super::messages::describe;

/// Returns an event as a JSON object whose `event` field names the kind of event. `state` supplies the ARNs of
/// principals that are bound to unique IDs.
pub fn event_json(state: &State, event: &Event) -> Value {
    let key_json = |key: &KeyRef| json!({ "account": key.account.to_string(), "id": key.id.to_string() });
    match event {
        Event::KeyCreated { key } => json!({
            "event": "KeyCreated",
            "key": key_json(&key.reference()),
            "spec": key.spec.name(),
            "usage": key.usage.name(),
            "origin": key.origin.name(),
            "description": *key.description,
            "multi_region": key.multi_region.map(|role| role.name()),
            "material": key.current_material().map(|material| material.id.to_string()),
        }),
        Event::KeyEnabled { key } => json!({ "event": "KeyEnabled", "key": key_json(key) }),
        Event::KeyDisabled { key } => json!({ "event": "KeyDisabled", "key": key_json(key) }),
        Event::KeyDeletionScheduled { key, due, wait_days } => json!({
            "event": "KeyDeletionScheduled",
            "key": key_json(key),
            "due_ms": due.0,
            "wait_days": wait_days,
        }),
        Event::KeyDeletionCanceled { key, state } => json!({
            "event": "KeyDeletionCanceled",
            "key": key_json(key),
            "state": state.name(),
        }),
        Event::KeyDeleted { key, aliases } => json!({
            "event": "KeyDeleted",
            "key": key_json(key),
            "aliases": aliases.iter().map(ToString::to_string).collect::<Vec<_>>(),
        }),
        Event::KeyDescriptionUpdated { key, description } => json!({
            "event": "KeyDescriptionUpdated",
            "key": key_json(key),
            "description": description,
        }),
        Event::AliasCreated { alias, target, .. } => json!({
            "event": "AliasCreated",
            "alias": alias.as_str(),
            "target": key_json(target),
        }),
        Event::AliasUpdated { alias, previous: previous_target, target, .. } => json!({
            "event": "AliasUpdated",
            "alias": alias.as_str(),
            "former": key_json(previous_target),
            "target": key_json(target),
        }),
        Event::AliasDeleted { account, alias, target } => json!({
            "event": "AliasDeleted",
            "account": account.to_string(),
            "alias": alias.as_str(),
            "target": key_json(target),
        }),
        Event::KeyTagged { key, tags } => json!({
            "event": "KeyTagged",
            "key": key_json(key),
            "tags": tags.iter().map(|(key, value)| json!([key, value])).collect::<Vec<_>>(),
        }),
        Event::KeyUntagged { key, tag_keys } => json!({
            "event": "KeyUntagged",
            "key": key_json(key),
            "tag_keys": tag_keys,
        }),
        Event::KeyPolicyPut { key, policy } => json!({
            "event": "KeyPolicyPut",
            "key": key_json(key),
            "policy": state.unbind_policy(policy),
        }),
        Event::ClockAdvanced { by_ms } => json!({ "event": "ClockAdvanced", "by_ms": by_ms }),
        Event::ClockConfirmed { now } => json!({ "event": "ClockConfirmed", "now_ms": now.0 }),
        Event::FeatureLevelRaised { level } => {
            json!({ "event": "FeatureLevelRaised", "level": level })
        }
        Event::KeyRotationEnabled { key, period, next } => json!({
            "event": "KeyRotationEnabled",
            "key": key_json(key),
            "period_days": period.days(),
            "next_ms": next.0,
        }),
        Event::KeyRotationDisabled { key } => {
            json!({ "event": "KeyRotationDisabled", "key": key_json(key) })
        }
        Event::KeyRotated { key, previous, material, kind, next, .. } => json!({
            "event": "KeyRotated",
            "key": key_json(key),
            "kind": kind.name(),
            "previous": previous.to_string(),
            "material": material.id.to_string(),
            "next_ms": next.map(|next| next.0),
        }),
        Event::KeyRotationStarted { key, material, at, kind, next } => json!({
            "event": "KeyRotationStarted",
            "key": key_json(key),
            "material": material.id.to_string(),
            "at_ms": at.0,
            "kind": kind.name(),
            "next_ms": next.map(|next| next.0),
        }),
        Event::KeyReplicated { key, family, sent, .. } => json!({
            "event": "KeyReplicated",
            "key": key_json(&key.reference()),
            "description": *key.description,
            "primary": family.primary.as_str(),
            "epoch": family.stamp.epoch,
            "version": family.stamp.version,
            "sent": describe_sent(sent),
        }),
        Event::FamilyChanged { key, change, family, state, materials, sent, rotation: _ } => {
            let (event_name, region) = describe_family_change(change);
            json!({
                "event": event_name,
                "key": key_json(key),
                "region": region.map(ToString::to_string),
                "state": state.name(),
                "primary": family.primary.as_str(),
                "members": family.roster.keys().map(ToString::to_string).collect::<Vec<_>>(),
                "epoch": family.stamp.epoch,
                "version": family.stamp.version,
                "materials": materials.iter().map(|m| m.id.to_string()).collect::<Vec<_>>(),
                "sent": describe_sent(sent),
            })
        }
        Event::MessagesSent { sent } => json!({
            "event": "MessagesSent",
            "sent": describe_sent(sent),
        }),
        Event::MessageApplied { from, number } => json!({
            "event": "MessageTaken",
            "from": from.as_str(),
            "number": number,
        }),
        Event::KeyUsesRecorded { uses } => {
            let use_json = |key_use: &KeyUse| {
                json!({
                    "key": key_json(&key_use.key),
                    "at_ms": key_use.last.at.0,
                    "operation": key_use.last.operation.name(),
                })
            };
            json!({ "event": "KeyUsesRecorded", "uses": uses.iter().map(use_json).collect::<Vec<_>>() })
        }
        Event::KeyMaterialImported { key, material, pending, expires, description, state } => json!({
            "event": "KeyMaterialImported",
            "key": key_json(key),
            "material": material.id.to_string(),
            "pending": pending,
            "expires_ms": expires.map(|expires| expires.0),
            "description": description,
            "state": state.name(),
        }),
        Event::KeyMaterialDeleted { key, material, state } => json!({
            "event": "KeyMaterialDeleted",
            "key": key_json(key),
            "material": material.to_string(),
            "state": state.name(),
        }),
        Event::KeyMaterialExpired { key, material, state } => json!({
            "event": "KeyMaterialExpired",
            "key": key_json(key),
            "material": material.to_string(),
            "state": state.name(),
        }),
        Event::ImportsShared { key, awaited, .. } => json!({
            "event": "FamilyImportsKnown",
            "key": key_json(key),
            "awaited": awaited.as_ref().map(|awaited| json!({
                "material": awaited.material.to_string(),
                "imported_in": awaited.held_by.keys().map(Region::as_str).collect::<Vec<_>>(),
            })),
        }),
        Event::GrantCreated { grant } => json!({
            "event": "GrantCreated",
            "key": key_json(&grant.key),
            "grant": grant.id.to_string(),
            "name": grant.terms.name,
            "grantee": principal_name(state, &grant.terms.grantee),
            "retiring": grant.terms.retiring.as_ref().map(|retiring| principal_name(state, retiring)),
            "operations": grant.terms.operations.iter().map(|o| o.name()).collect::<Vec<_>>(),
        }),
        Event::GrantRetired { key, grant } => json!({
            "event": "GrantRetired",
            "key": key_json(key),
            "grant": grant.to_string(),
        }),
        Event::GrantRevoked { key, grant } => json!({
            "event": "GrantRevoked",
            "key": key_json(key),
            "grant": grant.to_string(),
        }),
        Event::IdentityPut { row } => json!({
            "event": "IdentityPut",
            "identity": row.identity.name().to_string(),
            "revision": row.revision,
        }),
        Event::IdentityDeleted { name, revision } => json!({
            "event": "IdentityDeleted",
            "identity": name.to_string(),
            "revision": revision,
        }),
        Event::IdentitiesShared { with } => json!({
            "event": "IdentitiesShared",
            "with": with.as_str(),
        }),
        Event::IdentitiesAwaited { from, through } => {
            json!({ "event": "IdentitiesAwaited", "from": from.as_str(), "through": through })
        }
        Event::StagedIdentitiesDiscarded { from } => {
            json!({ "event": "StagedIdentitiesDiscarded", "from": from.as_str() })
        }
        Event::StagedIdentitiesMerged { from } => {
            json!({ "event": "StagedIdentitiesMerged", "from": from.as_str() })
        }
        Event::IdentitiesSwitched { from } => {
            json!({ "event": "IdentitiesSwitched", "from": from.as_str() })
        }
        Event::IdentityReplicated { from, update } | Event::IdentityStaged { from, update } => {
            json!({
                "event": "IdentityHeard",
                "from": from.as_str(),
                "identity": update.name.to_string(),
                "revision": update.revision,
                "gone": update.identity.is_none(),
            })
        }
        Event::DomainKeyAnnounced { version, fingerprint, .. } => json!({
            "event": "DomainKeyAnnounced",
            "version": version,
            "fingerprint": fingerprint.to_string(),
        }),
        Event::DomainKeyConfirmed { version, node, confirmation } => json!({
            "event": "DomainKeyConfirmed",
            "version": version,
            "node": node,
            "what": match confirmation {
                DomainKeyConfirmation::Held => "held",
                DomainKeyConfirmation::Unneeded => "unneeded",
            },
        }),
        Event::DomainKeyActivated { version, .. } => {
            json!({ "event": "DomainKeyActivated", "version": version })
        }
        Event::DomainKeyAbandoned { version } => {
            json!({ "event": "DomainKeyAbandoned", "version": version })
        }
        Event::SecretsResealed { resealed } => json!({
            "event": "SecretsResealed",
            "sealings": resealed.iter().map(|group| group.replacements.len()).sum::<usize>(),
        }),
        Event::DomainKeyWithdrawn { version } => {
            json!({ "event": "DomainKeyWithdrawn", "version": version })
        }
        Event::DomainKeyDestroyed { version } => {
            json!({ "event": "DomainKeyDestroyed", "version": version })
        }
        Event::KeyStoreCreated { store } => key_store_event_json("KeyStoreCreated", store),
        Event::KeyStoreUpdated { store } => key_store_event_json("KeyStoreUpdated", store),
        Event::KeyStoreConnectionChanged { store } => key_store_event_json("KeyStoreConnectionChanged", store),
        Event::KeyStoreDeleted { store } => key_store_event_json("KeyStoreDeleted", store),
        Event::BackingKeyLinked { key, stored, .. } => json!({
            "event": "KeyStored",
            "key": key_json(key),
            "store": stored.store.to_string(),
            "outside": stored.name,
        }),
        Event::BackingKeyCleanupQueued { key } => {
            json!({ "event": "BackingKeyLeft", "key": key_json(key) })
        }
        Event::BackingKeyCleanupFinished { key, store, cluster, destroyed } => json!({
            "event": "BackingKeyEnded",
            "key": key_json(key),
            "store": store.to_string(),
            "cluster": cluster,
            "destroyed": destroyed,
        }),
        Event::RegionRemoved { region, .. } => {
            json!({ "event": "RegionRemoved", "region": region.as_str() })
        }
        Event::DrainCanceled => json!({ "event": "DrainCanceled" }),
        Event::StackResourceRecorded { arn, resource } => {
            let name = resource.as_ref().map(|resource| resource.qualified_name());
            json!({ "event": "StackResourceRecorded", "arn": arn, "logical_id": name })
        }
        Event::UpgradeCompleted => json!({ "event": "UpgradeCompleted" }),
        Event::JoinCompleted => json!({ "event": "JoinCompleted" }),
        Event::LogLossRecorded { others } => {
            json!({ "event": "LogLossRecorded", "others": others })
        }
        Event::IdentityMerged { from, update, .. } => json!({
            "event": "IdentityMerged",
            "from": from.as_str(),
            "identity": update.name.to_string(),
            "revision": update.revision,
            "gone": update.identity.is_none(),
        }),
        Event::IdentitiesMoved { home, forgotten, .. } => json!({
            "event": "IdentitiesMoved",
            "home": home.as_str(),
            "forgotten": forgotten.iter().map(ToString::to_string).collect::<Vec<_>>(),
        }),
        Event::MaterialsMerged { key, materials } => json!({
            "event": "MaterialsMerged",
            "key": key_json(key),
            "materials": materials.iter().map(|material| material.id.to_string()).collect::<Vec<_>>(),
        }),
        Event::DeletionTimeStored { key, at, .. } => json!({
            "event": "DeletionTimeStored",
            "key": key_json(key),
            "at_ms": at.0,
        }),
        Event::ChannelResumed { with, received, acknowledged } => json!({
            "event": "RegionsReunited",
            "with": with.as_str(),
            "heard": received,
            "told": acknowledged,
        }),
        Event::MessagesDelivered { to, through } => json!({
            "event": "MessagesDelivered",
            "to": to.as_str(),
            "through": through,
        }),
    }
}

fn key_store_event_json(event: &str, store: &KeyStore) -> Value {
    json!({
        "event": event,
        "store": store.id.to_string(),
        "account": store.account.to_string(),
        "name": store.name,
        "type": store.kind().name(),
        "connection": store.connection.state().name(),
        "failure": match store.connection {
            KeyStoreConnection::Failed(why) => Some(why.name()),
            _ => None,
        },
    })
}

fn principal_name(state: &State, principal: &GrantPrincipal) -> String {
    match principal {
        GrantPrincipal::Aws(name) | GrantPrincipal::Service(name) => {
            state.principal_arn(name).unwrap_or_else(|| name.clone())
        }
    }
}

/// Returns the event name for a change to a multi-Region key's family, and the other Region that is involved, if any.
fn describe_family_change(change: &FamilyChange) -> (&'static str, Option<&Region>) {
    match change {
        FamilyChange::ReplicaAdded { region } => ("ReplicaAdded", Some(region)),
        FamilyChange::Confirmed { region } => ("ReplicaConfirmed", Some(region)),
        FamilyChange::ReplicaDeleted { region } => ("ReplicaGone", Some(region)),
        FamilyChange::DefinitionApplied => ("FamilyRecordTaken", None),
        FamilyChange::MoveRequested { to } => ("PrimaryMoveRequested", Some(to)),
        FamilyChange::MoveReserved { from } => ("PrimaryMoveReserved", Some(from)),
        FamilyChange::MoveRejected { to } => ("PrimaryMoveRefused", Some(to)),
        FamilyChange::SteppedDown { to } => ("PrimarySteppedDown", Some(to)),
        FamilyChange::SteppedUp => ("PrimarySteppedUp", None),
        FamilyChange::DeletionWaitsForReplicas => ("DeletionWaitsForReplicas", None),
        FamilyChange::RotationChanged => ("FamilyRotationChanged", None),
        FamilyChange::ImportsChanged => ("FamilyImportsChanged", None),
        FamilyChange::ImportReported { region } => ("ReplicaReportedImport", Some(region)),
        FamilyChange::Yielded { to } => ("MemberYielded", Some(to)),
        FamilyChange::Recovered => ("FamilyRecovered", None),
    }
}

/// Returns one line for each message.
fn describe_sent(sent: &[(Region, Message)]) -> Vec<String> {
    sent.iter().map(|(to, message)| format!("{to}: {}", describe(message))).collect()
}

/// Returns the Region to which each message of an event goes, from the result of [`event_json`]. The released form has
/// the Region only at the start of the message's line.
pub fn sent_destinations(event: &Value) -> impl Iterator<Item = &str> {
    let lines = event["sent"].as_array().into_iter().flatten();
    lines.filter_map(|line| Some(line.as_str()?.split_once(": ")?.0))
}
