//! Builds audit records from the event history (the stored events of the applied Raft log entries): for requests that
//! changed the state, and for actions that a Region performed automatically.
//!
//! The record of a write needs details that its events do not contain: the request ID, access key, source address, user
//! agent and `requestParameters`. If auditing is enabled, the write's log entry carries these details in
//! `CallerDetails`, and each node stores them in its history together with the entry's events, as the entry's `origin`.
//! If the caller has assumed a role, the entry always carries the role and the session's start time.
//!
//! Scheduled deletions, automatic rotations and messages from other Regions have no client request. Only the node that
//! proposed such an entry writes its records, so each action is recorded exactly once.
//!
//! [`Family`](keyrum_state::Family) defines the terms for a multi-Region key. The primary sends the shared properties
//! to the replicas in a *family definition*.

use keyrum_authz::{default_policy, format_policy, normalize_policy};
use keyrum_consensus::{HistoryEntry, HistoryOrigin};
use keyrum_server::protocol::json::ObjectWriter;
use keyrum_server::protocol::model::Model;
use keyrum_service::KeyMetadata;
use keyrum_state::{
    AuditDetails, Event, Family, FamilyChange, Key, KeyRef, KeyStore, MaterialVersion, Message, Rotation, State,
};
use keyrum_types::{
    AccountId, AliasName, KeyState, KeyStoreId, MaterialId, MultiRegionRole, Operation, Origin, Region, RotationKind,
    alias_arn, key_arn,
};
use ring::digest::{Context, SHA256};

use crate::key_metadata::key_metadata_json;
use crate::record::{Actor, INTERNAL, Identity, Record, RequestSource, Resource, date};
use crate::timeline::Timeline;

/// The timeline and Region that an event history belongs to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HistoryScope<'a> {
    pub(crate) timeline: &'a Timeline,
    pub(crate) region: &'a Region,
}

impl HistoryScope<'_> {
    /// Returns the `sequence`th ID that the records of a log entry need. The ID is the same every time that this
    /// node computes it. It is formatted as a version 8 UUID, the version for application-defined IDs.
    fn event_id(&self, entry: &HistoryEntry, sequence: u64) -> [u8; 16] {
        let mut hash = Context::new(&SHA256);
        for text in [self.timeline.cluster.as_str(), self.region.as_str()] {
            hash.update(&(text.len() as u64).to_be_bytes());
            hash.update(text.as_bytes());
        }
        hash.update(&entry.index.to_be_bytes());
        hash.update(&sequence.to_be_bytes());
        if let Some(start) = self.timeline.rewound_at {
            hash.update(&start.to_be_bytes());
        }

        let mut id = [0; 16];
        id.copy_from_slice(&hash.finish().as_ref()[..16]);
        // Set the UUID's version and variant bits.
        id[6] = (id[6] & 0x0f) | 0x80;
        id[8] = (id[8] & 0x3f) | 0x80;
        id
    }
}

/// Builds the audit records of a history entry. Calls `write` with each record, its recipient account and its
/// `sharedEventID`, if any.
pub(crate) fn build_records(
    scope: HistoryScope<'_>,
    state: &State,
    entry: &HistoryEntry,
    mut write: impl FnMut(&Record<'_>, AccountId, Option<[u8; 16]>),
) {
    let mut sequence = 0;
    let mut next_event_id = || {
        sequence += 1;
        scope.event_id(entry, sequence)
    };

    // The client's request, if the entry has one and auditing was enabled when it was proposed.
    if let Some(origin) = &entry.origin
        && let Some(account) = origin.account
        && let Some(details) = &origin.details.audit
        && let Some(operation) = Model::get().operation(&entry.command)
        && !operation.id.is_read_only()
    {
        build_request_records(scope, entry, origin, account, details, &mut next_event_id, &mut write);
    }

    // The Region's automatic actions.
    for event in &entry.events {
        for service_event in service_events(scope.region, state, entry, event) {
            let request_id = service_event.has_request_id.then(&mut next_event_id);
            let record = Record {
                region: scope.region,
                service: "kms",
                name: service_event.name,
                at: entry.at,
                actor: Actor::Region(service_event.account),
                source: RequestSource { ip_address: INTERNAL, user_agent: INTERNAL, ..RequestSource::default() },
                error: None,
                parameters: &service_event.parameters,
                response: &service_event.response,
                additional_event_data: &service_event.additional,
                service_details: &service_event.details,
                request_id,
                event_id: next_event_id(),
                read_only: false,
                resources: &service_event.resources,
                is_service_event: service_event.is_service_event,
            };
            write(&record, service_event.account, None);
        }
    }
}

/// Builds the record of a request whose command was applied, and a copy for the key's account if that is not the
/// caller's.
fn build_request_records(
    scope: HistoryScope<'_>,
    entry: &HistoryEntry,
    origin: &HistoryOrigin,
    account: AccountId,
    details: &AuditDetails,
    next_event_id: &mut impl FnMut() -> [u8; 16],
    write: &mut impl FnMut(&Record<'_>, AccountId, Option<[u8; 16]>),
) {
    let effect = RequestEffect::of(scope.region, entry);
    let tls = details.tls.as_ref();
    let source = origin.details.source_ip.map_or_else(String::new, |source| source.to_string());
    let arn = entry.caller.as_deref().unwrap_or_default();
    let record = Record {
        region: scope.region,
        service: "kms",
        name: &entry.command,
        at: entry.at,
        actor: Actor::Caller(identity(account, arn, origin, details)),
        source: RequestSource {
            ip_address: &source,
            user_agent: origin.details.user_agent.as_deref().unwrap_or_default(),
            host: &details.host,
            tls: tls.map(|(version, suite, exchange)| (&**version, &**suite, &**exchange)),
        },
        error: None,
        parameters: details.parameters.as_bytes(),
        response: &effect.response_elements,
        additional_event_data: &effect.additional,
        service_details: &[],
        request_id: Some(origin.details.request),
        event_id: next_event_id(),
        read_only: false,
        resources: &effect.resources,
        is_service_event: false,
    };

    let owner = effect.owner.filter(|owner| *owner != account);
    let shared_event_id = owner.map(|_| next_event_id());
    write(&record, account, shared_event_id);
    if let Some(owner) = owner {
        let event_id = next_event_id();
        write(&Record { event_id, ..record }, owner, shared_event_id);
    }
}

/// Returns the identity of the caller that a history entry records.
fn identity<'a>(
    account: AccountId,
    arn: &'a str,
    origin: &'a HistoryOrigin,
    details: &'a AuditDetails,
) -> Identity<'a> {
    Identity {
        account,
        arn,
        access_key: &origin.details.access_key,
        unique_id: &origin.details.unique_id,
        invoked_by: &details.invoked_by,
        session_role: &details.session_role,
        session_started_at: details.session_began,
        source_identity: origin.source_identity.as_deref(),
    }
}

/// The parts of a request's record that are derived from its events. `additional` is the JSON of `additionalEventData`,
/// and `owner` is the account of the affected key.
#[derive(Default)]
struct RequestEffect {
    response_elements: Vec<u8>,
    additional: Vec<u8>,
    resources: Vec<Resource>,
    owner: Option<AccountId>,
}

impl RequestEffect {
    /// Derives the effect of a request from the events of its history entry.
    fn of(region: &Region, entry: &HistoryEntry) -> Self {
        let mut effect = Self::default();
        let alias = entry.events.iter().find_map(changed_alias);
        if let Some((account, name)) = alias {
            effect.resources.push(Resource { account, arn: alias_arn(region, account, name), is_alias: true });
        }
        if let Some(store) = entry.events.iter().find_map(changed_key_store) {
            return Self::of_key_store(entry, store);
        }

        let Some(key) = entry.events.iter().flat_map(Event::keys).next() else {
            return effect;
        };
        let arn = key_arn(region, key.account, key.id);
        effect.owner = Some(key.account);
        effect.response_elements = response(region, entry, &arn);
        effect.resources.push(Resource { account: key.account, arn, is_alias: false });

        if let Some(Event::GrantRetired { grant, .. }) = entry.events.first() {
            let mut additional = ObjectWriter::new();
            additional.text("grantId", &grant.to_string());
            effect.additional = additional.finish();
        }

        // A key in a CloudHSM key store is backed by a key in the HSM cluster, which the record names.
        let backing = entry.events.iter().find_map(|event| match event {
            Event::BackingKeyLinked { stored, cluster: Some(_), .. } => Some(&stored.name),
            _ => None,
        });
        if let Some(name) = backing {
            let mut additional = ObjectWriter::new();
            additional.text("backingKey", name);
            effect.additional = additional.finish();
        }
        effect
    }

    /// Returns the effect of a request on a custom key store. Records do not list a store among their `resources`.
    fn of_key_store(entry: &HistoryEntry, store: &KeyStore) -> Self {
        let mut effect = Self::default();
        if entry.command == "CreateCustomKeyStore" {
            let mut response = ObjectWriter::new();
            response.text("customKeyStoreId", &store.id.to_string());
            effect.response_elements = response.finish();
        }
        let mut additional = ObjectWriter::new();
        additional.text("customKeyStoreName", &store.name).text_if("clusterId", store.cluster_id());
        effect.additional = additional.finish();
        effect
    }
}

fn changed_key_store(event: &Event) -> Option<&KeyStore> {
    match event {
        Event::KeyStoreCreated { store }
        | Event::KeyStoreUpdated { store }
        | Event::KeyStoreConnectionChanged { store }
        | Event::KeyStoreDeleted { store } => Some(store),
        _ => None,
    }
}

fn changed_alias(event: &Event) -> Option<(AccountId, &AliasName)> {
    match event {
        Event::AliasCreated { alias, target, .. } | Event::AliasUpdated { alias, target, .. } => {
            Some((target.account, alias))
        }
        Event::AliasDeleted { account, alias, .. } => Some((*account, alias)),
        _ => None,
    }
}

/// Returns `responseElements` that contain only the key's ARN.
pub(crate) fn key_id_response(arn: &str) -> Vec<u8> {
    let mut object = ObjectWriter::new();
    object.text("keyId", arn);
    object.finish()
}

/// Returns the `responseElements` of a request that changed the key `arn`.
fn response(region: &Region, entry: &HistoryEntry, arn: &str) -> Vec<u8> {
    let mut object = ObjectWriter::new();
    match Operation::from_name(&entry.command) {
        Some(operation) if !operation.descriptor().audit.has_response => return Vec::new(),
        Some(Operation::CreateKey) => {
            if let Some(created) = KeyMetadata::from_events(&entry.events, region) {
                object.raw("keyMetadata", &key_metadata_json(&created));
            }
            return object.finish();
        }
        Some(Operation::ReplicateKey) => write_replica(&mut object, entry),
        Some(Operation::CreateGrant) => {
            if let Some(Event::GrantCreated { grant }) = entry.events.first() {
                object.text("grantId", &grant.id.to_string());
            }
        }
        Some(Operation::ScheduleKeyDeletion) => write_scheduled_deletion(&mut object, entry),
        Some(Operation::ImportKeyMaterial | Operation::DeleteImportedKeyMaterial) => {
            let material = entry.events.iter().find_map(|event| match event {
                Event::KeyMaterialImported { material, .. } => Some(material.id),
                Event::KeyMaterialDeleted { material, .. } => Some(*material),
                _ => None,
            });
            if let Some(material) = material {
                object.text("keyMaterialId", &material.to_string());
            }
        }
        _ => {}
    }

    object.text("keyId", arn);
    object.finish()
}

/// Writes the `responseElements` members of ScheduleKeyDeletion.
fn write_scheduled_deletion(object: &mut ObjectWriter, entry: &HistoryEntry) {
    for event in &entry.events {
        match event {
            Event::KeyDeletionScheduled { due, wait_days, .. } => {
                object
                    .text("keyState", KeyState::PendingDeletion.name())
                    .text("deletionDate", &date(*due))
                    .number("pendingWindowInDays", (*wait_days).into());
                return;
            }
            Event::FamilyChanged { state: KeyState::PendingReplicaDeletion, family, .. } => {
                object.text("keyState", KeyState::PendingReplicaDeletion.name());
                if let Some(days) = family.wait_days {
                    object.number("pendingWindowInDays", days.into());
                }
                return;
            }
            _ => {}
        }
    }
}

/// Writes the `responseElements` members of ReplicateKey, which it reconstructs from the message that was sent to the
/// replica's Region.
fn write_replica(object: &mut ObjectWriter, entry: &HistoryEntry) {
    let added = entry.events.iter().find_map(|event| match event {
        Event::FamilyChanged { change: FamilyChange::ReplicaAdded { region }, family, sent, .. } => {
            Some((region, family, sent))
        }
        _ => None,
    });
    let Some((replica_region, family, sent)) = added else {
        return;
    };

    let sent_definition = sent.iter().find_map(|(region, message)| match message {
        _ if region != replica_region => None,
        Message::FirstDefinition { definition, created, .. } => Some((definition, *created)),
        Message::Definition { definition, .. } | Message::ImportedDefinition { definition, .. } => {
            Some((definition, entry.at))
        }
        _ => None,
    });
    let initial = family.roster.get(replica_region).and_then(|entry| entry.initial_settings.clone());
    let (Some((definition, created)), Some(initial)) = (sent_definition, initial) else {
        return;
    };

    // The replica does not exist yet, so build it as its Region will create it.
    let key = Key {
        account: definition.key.account,
        id: definition.key.id,
        spec: definition.spec,
        usage: definition.usage,
        origin: definition.origin,
        state: KeyState::Creating,
        multi_region: Some(MultiRegionRole::Replica),
        created,
        deletion: None,
        description: initial.description.clone().into(),
        policy: None,
        tags: initial.tags.clone(),
        materials: Vec::new(),
    };
    let key_metadata = KeyMetadata::of(&key, replica_region).with_family(MultiRegionRole::Replica, family);
    object.raw("replicaKeyMetadata", &key_metadata_json(&key_metadata));

    // The stored policy has unique IDs where the response had ARNs, so prefer the request's text.
    let policy = initial.policy.as_deref().map(|stored| {
        let requested = requested_policy(entry).filter(|requested| requested != stored);
        let normalized = requested.map(|text| normalize_policy(&text, replica_region.partition()));
        format_policy(normalized.as_deref().unwrap_or(stored))
    });
    let policy = policy.unwrap_or_else(|| default_policy(replica_region, key.account));
    object.text("replicaPolicy", &policy);
}

/// Returns the `policy` parameter of the request that caused an entry.
fn requested_policy(entry: &HistoryEntry) -> Option<String> {
    let audit = entry.origin.as_ref()?.details.audit.as_ref()?;
    let parameters: serde_json::Value = serde_json::from_str(&audit.parameters).ok()?;
    parameters["policy"].as_str().map(str::to_owned)
}

/// An action that a Region performed automatically, as opposed to a client's request.
///
/// The byte fields hold JSON members of the record: `details` is `serviceEventDetails`, and `additional` is
/// `additionalEventData`. If `is_service_event` is false, the record has the type `AwsApiCall`, like a request that the
/// service made itself.
struct ServiceEvent {
    name: &'static str,
    account: AccountId,
    parameters: Vec<u8>,
    response: Vec<u8>,
    details: Vec<u8>,
    additional: Vec<u8>,
    resources: Vec<Resource>,
    is_service_event: bool,
    has_request_id: bool,
}

impl ServiceEvent {
    fn new(region: &Region, name: &'static str, key: KeyRef) -> Self {
        Self {
            name,
            account: key.account,
            parameters: Vec::new(),
            response: Vec::new(),
            details: Vec::new(),
            additional: Vec::new(),
            resources: vec![Resource {
                account: key.account,
                arn: key_arn(region, key.account, key.id),
                is_alias: false,
            }],
            is_service_event: true,
            has_request_id: false,
        }
    }
}

/// Returns the automatic actions that an event represents. Most events represent none.
fn service_events(region: &Region, state: &State, entry: &HistoryEntry, event: &Event) -> Vec<ServiceEvent> {
    let service_event = match event {
        // `BackingKeyCleanupQueued` means that the HSM still holds the key, and `BackingKeyCleanupFinished` follows
        // with the outcome. The deletion is recorded then, once it is known whether the backing key was destroyed.
        Event::KeyDeleted { key, .. } if entry.events.contains(&Event::BackingKeyCleanupQueued { key: *key }) => {
            return Vec::new();
        }
        Event::BackingKeyCleanupFinished { key, store, cluster, destroyed } => {
            delete_hsm_key_event(region, *key, store, cluster, *destroyed)
        }
        Event::KeyDeleted { key, .. } => delete_key_event(region, *key),
        Event::KeyMaterialExpired { key, material, .. } => expired_material_event(region, *key, *material),
        // A seeded key is created together with its earlier versions. They were never current, so no rotation took
        // place.
        Event::KeyRotated { .. } if entry.command == "SeedKey" => return Vec::new(),
        Event::KeyRotated { key, origin, previous, material, kind, .. } => {
            rotate_key_event(region, *key, *origin, Some(*previous), material.id, *kind)
        }
        Event::KeyReplicated { key, family, .. } => return replica_events(region, key, family),
        // AWS managed keys and seeded keys are created without a CreateKey request.
        Event::KeyCreated { key } if entry.command != "CreateKey" => {
            create_key_event(region, key, &KeyMetadata::of(key, region))
        }
        Event::FamilyChanged { key, change, family, materials, rotation, .. } => {
            let rotation = rotation.as_ref();
            return family_change_events(region, state, *key, change, family, &materials[..], rotation);
        }
        _ => return Vec::new(),
    };
    vec![service_event]
}

fn delete_key_event(region: &Region, key: KeyRef) -> ServiceEvent {
    ServiceEvent {
        response: key_id_response(&key_arn(region, key.account, key.id)),
        ..ServiceEvent::new(region, "DeleteKey", key)
    }
}

/// Returns the DeleteKey action for a key in a CloudHSM key store, which reports whether its backing key was destroyed.
fn delete_hsm_key_event(
    region: &Region,
    key: KeyRef,
    store: &KeyStoreId,
    cluster: &str,
    destroyed: bool,
) -> ServiceEvent {
    let mut additional = ObjectWriter::new();
    additional
        .text("customKeyStoreId", &store.to_string())
        .text("clusterId", cluster)
        .text("backingKeys", &key.id.to_string())
        .text("backingKeysDeletionStatus", if destroyed { "SUCCESS" } else { "FAILURE" });
    ServiceEvent { additional: additional.finish(), ..delete_key_event(region, key) }
}

fn expired_material_event(region: &Region, key: KeyRef, material: MaterialId) -> ServiceEvent {
    let mut details = ObjectWriter::new();
    details.text("keyId", &key.id.to_string()).text("keyMaterialId", &material.to_string());
    ServiceEvent { details: details.finish(), ..ServiceEvent::new(region, "DeleteExpiredKeyMaterial", key) }
}

/// Returns the actions that create a replica key in its own Region.
///
/// Deviation: the replica's Region does not learn who called ReplicateKey, so the record is attributed to the service.
fn replica_events(region: &Region, key: &Key, family: &Family) -> Vec<ServiceEvent> {
    let key_metadata = KeyMetadata::of(key, region).with_family(MultiRegionRole::Replica, family);
    let mut actions = vec![create_key_event(region, key, &key_metadata)];
    if !key.materials.is_empty() {
        actions.push(synchronize_key_event(&family.primary, key.reference()));
    }
    actions
}

/// Returns the SynchronizeMultiRegionKey action, which records that shared properties arrived from the primary key.
fn synchronize_key_event(primary: &Region, key: KeyRef) -> ServiceEvent {
    ServiceEvent {
        response: key_id_response(&key_arn(primary, key.account, key.id)),
        is_service_event: false,
        has_request_id: true,
        ..ServiceEvent::new(primary, "SynchronizeMultiRegionKey", key)
    }
}

/// Returns the CreateKey action for a key that was created without a CreateKey request.
fn create_key_event(region: &Region, key: &Key, key_metadata: &KeyMetadata) -> ServiceEvent {
    let mut response = ObjectWriter::new();
    response.raw("keyMetadata", &key_metadata_json(key_metadata));
    ServiceEvent {
        response: response.finish(),
        is_service_event: false,
        has_request_id: true,
        ..ServiceEvent::new(region, "CreateKey", key.reference())
    }
}

/// Returns the RotateKey action for a rotation from the material `previous`, if it is known, to `current`.
fn rotate_key_event(
    region: &Region,
    key: KeyRef,
    origin: Origin,
    previous: Option<MaterialId>,
    current: MaterialId,
    kind: RotationKind,
) -> ServiceEvent {
    let mut details = ObjectWriter::new();
    details.text("keyId", &key.id.to_string()).text("keyOrigin", origin.name()).text("rotationType", kind.name());
    details.text_if("previousKeyMaterialId", previous.map(|id| id.to_string()).as_deref());
    details.text("currentKeyMaterialId", &current.to_string());
    ServiceEvent { details: details.finish(), ..ServiceEvent::new(region, "RotateKey", key) }
}

/// Returns the automatic actions that a change to a multi-Region key represents. `SteppedUp` means that this replica
/// became the primary, and `DefinitionApplied` that it applied a newer family definition from the primary.
fn family_change_events(
    region: &Region,
    state: &State,
    key: KeyRef,
    change: &FamilyChange,
    family: &Family,
    materials: &[MaterialVersion],
    rotation: Option<&Rotation>,
) -> Vec<ServiceEvent> {
    let rotated = received_rotation_event(region, state, key, materials, rotation);
    match change {
        // The previous primary's last family definition may be the first to report a completed rotation.
        FamilyChange::SteppedUp => rotated.into_iter().chain([update_primary_region_event(region, key)]).collect(),
        FamilyChange::DefinitionApplied if rotated.is_some() => rotated.into_iter().collect(),
        FamilyChange::DefinitionApplied if !materials.is_empty() || rotation.is_some() => {
            vec![synchronize_key_event(&family.primary, key)]
        }
        _ => Vec::new(),
    }
}

/// Returns the UpdatePrimaryRegion action of a replica that has become the primary. The caller's own record is in the
/// previous primary's Region.
fn update_primary_region_event(region: &Region, key: KeyRef) -> ServiceEvent {
    let arn = key_arn(region, key.account, key.id);
    let mut parameters = ObjectWriter::new();
    parameters.text("keyId", &arn).text("primaryRegion", region.as_str());
    ServiceEvent {
        parameters: parameters.finish(),
        response: key_id_response(&arn),
        resources: Vec::new(),
        is_service_event: false,
        has_request_id: true,
        ..ServiceEvent::new(region, "UpdatePrimaryRegion", key)
    }
}

/// Returns the RotateKey action if a family definition from the primary delivered newly rotated material.
fn received_rotation_event(
    region: &Region,
    state: &State,
    key: KeyRef,
    materials: &[MaterialVersion],
    rotation: Option<&Rotation>,
) -> Option<ServiceEvent> {
    let last = rotation?.rotations.last()?;
    let is_new = |material: &MaterialVersion| material.id == last.material;
    if !materials.iter().any(is_new) {
        return None;
    }
    // This is the key's current state, which may be newer than the event. That is safe, because the order of earlier
    // versions never changes.
    let current_key = state.key(key);
    let origin = current_key.map_or(Origin::AwsKms, |key| key.origin);
    let previous = current_key.and_then(|key| {
        let versions = key.materials.iter();
        let earlier = versions.take_while(|version| version.id != last.material);
        earlier.last().map(|version| version.id)
    });
    Some(rotate_key_event(region, key, origin, previous, last.material, last.kind))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keyrum_state::{CompletedRotation, Stamp, Transition};
    use keyrum_types::{KeyId, SealedMaterial, UnixMillis};

    use super::*;

    /// Catches a missing RotateKey record when the rotation arrives with the previous primary's last message.
    #[test]
    fn new_primary_records_a_rotation_received_with_the_handover() {
        let region: Region = "eu-west-1".parse().unwrap();
        let key = KeyRef { account: "111122223333".parse().unwrap(), id: KeyId::multi_region([1; 16]) };
        let family = Family {
            stamp: Stamp::default(),
            primary: region.clone(),
            roster: Arc::default(),
            incarnation: Stamp::default(),
            transition: Transition::Settled,
            rejected_move: None,
            wait_days: None,
        };
        let material = MaterialVersion { id: MaterialId([2; 32]), sealed: SealedMaterial(Arc::default()) };
        let rotation = Rotation {
            rotations: vec![CompletedRotation {
                material: material.id,
                at: UnixMillis(1),
                kind: RotationKind::OnDemand,
            }],
            ..Rotation::default()
        };
        let state = State::new(region.clone());
        let names = |materials: &[MaterialVersion]| -> Vec<_> {
            let actions = family_change_events(
                &region,
                &state,
                key,
                &FamilyChange::SteppedUp,
                &family,
                materials,
                Some(&rotation),
            );
            actions.iter().map(|action| action.name).collect()
        };
        assert_eq!(names(&[material]), ["RotateKey", "UpdatePrimaryRegion"]);
        assert_eq!(names(&[]), ["UpdatePrimaryRegion"]);
    }
}
