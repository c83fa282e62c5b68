//! The events that commands cause. An event describes a change that has already been decided, so it cannot be rejected.
//!
//! Audit records and `keyrum log show` are derived from events. Each event therefore contains what a reader needs in
//! order to understand it without the state.
//!
//! Terms used here:
//! - A secret is *sealed* when it is encrypted under the *domain key*, the Region's versioned root key.
//! - [`Family`] explains *family*, *member*, *definition* and *roster*.
//! - A *reconciliation* repairs a family after a Region has lost part of its log or has been removed.
//! - *Identities* are accounts, users, roles and session keys. Only their *home Region* changes them, and it numbers
//!   each change with a *revision*.

use std::sync::Arc;

use keyrum_types::{
    AccountId, AliasName, Fingerprint, GrantId, KeyState, KeyStoreId, MaterialId, NodeId, Origin, Region, RotationDays,
    RotationKind, UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::data::family::{AwaitedImport, Family, Message, Stamp};
use crate::data::rotation::Rotation;
use crate::data::stack::StackResource;
use crate::{
    BackingKeyLink, DomainKeyConfirmation, Grant, IdentityName, IdentityRow, IdentityUpdate, Imports, Key, KeyRef,
    KeyStore, KeyUse, MaterialVersion, ResealedSecrets,
};

/// One change to the state. Released variants must never change their meaning or position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a field has a comment only if its name and type leave a question")]
pub enum Event {
    /// A key was created.
    KeyCreated {
        /// The complete new key, with its material sealed.
        key: Key,
    },
    /// A key was enabled. Not emitted if it was already enabled.
    KeyEnabled { key: KeyRef },
    /// A key was disabled. Not emitted if it was already disabled.
    KeyDisabled { key: KeyRef },
    /// The waiting period before a key's deletion started.
    KeyDeletionScheduled {
        key: KeyRef,
        /// When the key will be deleted, by the Region's clock.
        due: UnixMillis,
        /// The waiting period that the caller chose, in days.
        wait_days: u8,
    },
    /// A key's scheduled deletion was canceled.
    KeyDeletionCanceled {
        key: KeyRef,
        /// The key's new state.
        state: KeyState,
    },
    /// A key was deleted, together with its material, aliases and grants.
    KeyDeleted {
        key: KeyRef,
        /// The aliases that were deleted with the key.
        aliases: Vec<AliasName>,
    },
    /// A key's description changed.
    KeyDescriptionUpdated {
        key: KeyRef,
        /// The new description.
        description: String,
    },
    /// An alias was created.
    AliasCreated {
        alias: AliasName,
        /// The key that the alias points to.
        target: KeyRef,
        /// The time of the change, by the Region's clock.
        at: UnixMillis,
    },
    /// An alias was updated to point to a key.
    AliasUpdated {
        alias: AliasName,
        /// The previous target key.
        previous: KeyRef,
        /// The new target key.
        target: KeyRef,
        /// The time of the change, by the Region's clock.
        at: UnixMillis,
    },
    /// An alias was deleted.
    AliasDeleted {
        /// The account that owned the alias.
        account: AccountId,
        alias: AliasName,
        /// The key that the alias pointed to.
        target: KeyRef,
    },
    /// Tags were added or replaced.
    KeyTagged {
        key: KeyRef,
        /// The tags in the request.
        tags: Vec<(String, String)>,
    },
    /// Tags were removed.
    KeyUntagged {
        key: KeyRef,
        /// The tag keys that existed and were removed.
        tag_keys: Vec<String>,
    },
    /// A key policy was replaced.
    KeyPolicyPut {
        key: KeyRef,
        /// The new key policy.
        policy: String,
    },
    /// The Region's clock was moved forward by `AdvanceClock`.
    ClockAdvanced {
        /// The amount of time, in milliseconds.
        by_ms: u64,
    },
    /// The Region's clock advanced to a time that a majority of the voters confirmed.
    ClockConfirmed {
        /// The time that the system clocks of a majority had reached.
        now: UnixMillis,
    },
    /// The feature level was raised. The new rules apply from the next command on.
    FeatureLevelRaised {
        /// The new level.
        level: u32,
    },
    /// Automatic rotation was enabled, or its period changed.
    KeyRotationEnabled {
        key: KeyRef,
        /// The time between two rotations.
        period: RotationDays,
        /// When the next rotation is due, by the Region's clock.
        next: UnixMillis,
    },
    /// Automatic rotation was disabled.
    KeyRotationDisabled { key: KeyRef },
    /// A key was rotated, and encrypts with the new material from this point on.
    KeyRotated {
        key: KeyRef,
        /// The origin of the key material.
        origin: Origin,
        /// The previous current version.
        previous: MaterialId,
        /// The new current version, sealed.
        material: MaterialVersion,
        /// The time of the change, by the Region's clock.
        at: UnixMillis,
        /// Whether the rotation is automatic or on demand.
        kind: RotationKind,
        /// The date of the next automatic rotation, or `None` if that date did not change.
        next: Option<UnixMillis>,
    },
    /// A replica key was created in this Region, in the Creating state. A primary key that was recreated after a log
    /// loss has this event too.
    KeyReplicated {
        /// The complete new key, with its material sealed.
        key: Key,
        /// The key's family, from the received definition.
        family: Family,
        /// The key's rotation settings and history, from the received definition.
        rotation: Rotation,
        /// The messages to queue, each with its receiving Region.
        sent: Vec<(Region, Message)>,
    },
    /// This Region's copy of a multi-Region key's family changed.
    FamilyChanged {
        key: KeyRef,
        /// The kind of change.
        change: FamilyChange,
        /// The updated family.
        family: Family,
        /// The key's new state.
        state: KeyState,
        /// New material versions, which are appended to the key's existing versions.
        materials: Vec<MaterialVersion>,
        /// The rotation settings and history from a received definition, or `None` if they did not change.
        rotation: Option<Rotation>,
        /// The messages to queue, each with its receiving Region.
        sent: Vec<(Region, Message)>,
    },
    /// Messages were queued for other Regions.
    MessagesSent {
        /// The messages to queue, each with its receiving Region.
        sent: Vec<(Region, Message)>,
    },
    /// A message from another Region was applied. The events that it caused follow this one.
    MessageApplied {
        /// The sending Region.
        from: Region,
        /// The message's sequence number.
        number: u64,
    },
    /// Another Region has committed messages, so they were removed from the outbox.
    MessagesDelivered {
        /// The receiving Region.
        to: Region,
        /// The sequence number of the last committed message.
        through: u64,
    },
    /// A rotation started. The new material becomes current once every replica has confirmed it, or a test releases it.
    KeyRotationStarted {
        key: KeyRef,
        /// The new version.
        material: MaterialVersion,
        /// The time of the change, by the Region's clock.
        at: UnixMillis,
        /// Whether the rotation is automatic or on demand.
        kind: RotationKind,
        /// The date of the next automatic rotation, or `None` if that date did not change.
        next: Option<UnixMillis>,
    },
    /// The last uses of some keys were recorded.
    KeyUsesRecorded {
        /// Each key with its last use.
        uses: Vec<KeyUse>,
    },
    /// Key material was imported.
    KeyMaterialImported {
        key: KeyRef,
        /// The imported version, sealed.
        material: MaterialVersion,
        /// Whether the version is pending rotation. Otherwise it is permanently associated with the key.
        pending: bool,
        /// When the material expires, by the Region's clock, or `None` if it does not.
        expires: Option<UnixMillis>,
        /// The material's description after the import.
        description: Option<String>,
        /// The key's new state.
        state: KeyState,
    },
    /// A caller deleted imported key material.
    KeyMaterialDeleted {
        key: KeyRef,
        /// The ID of the deleted version.
        material: MaterialId,
        /// The key's new state.
        state: KeyState,
    },
    /// Imported key material was deleted because it expired.
    KeyMaterialExpired {
        key: KeyRef,
        /// The ID of the deleted version.
        material: MaterialId,
        /// The key's new state.
        state: KeyState,
    },
    /// The import details of a multi-Region key changed. Definitions that later events of the same command send include
    /// the new details.
    ImportsShared {
        key: KeyRef,
        /// The key's updated import details.
        imports: Imports,
        /// The version that must be imported into every member before the next rotation.
        awaited: Option<AwaitedImport>,
    },
    /// A grant was created. It exists until it is retired or revoked, or its key is deleted.
    GrantCreated {
        /// The complete new grant.
        grant: Grant,
    },
    /// A grant was retired.
    GrantRetired {
        key: KeyRef,
        /// The grant's ID.
        grant: GrantId,
    },
    /// A grant was revoked.
    GrantRevoked {
        key: KeyRef,
        /// The grant's ID.
        grant: GrantId,
    },
    /// An identity was created or replaced. The update is queued for the subscribed Regions.
    IdentityPut {
        /// The complete identity, with its secrets sealed.
        row: IdentityRow,
    },
    /// An identity was deleted. The deletion is queued for the subscribed Regions.
    IdentityDeleted {
        /// The identity's name.
        name: IdentityName,
        /// The revision of the deletion.
        revision: u64,
    },
    /// All identities were queued for another Region, which was subscribed to later changes.
    IdentitiesShared {
        /// The subscribed Region.
        with: Region,
    },
    /// An identity was created, replaced or deleted by an update from the identities' home Region.
    IdentityReplicated {
        /// The home Region.
        from: Region,
        /// The update, with its secrets sealed for this Region.
        update: Arc<IdentityUpdate>,
    },
    /// A new version of the domain key was announced, and waits until every node has stored it.
    DomainKeyAnnounced {
        /// The new version's number.
        version: u32,
        /// The fingerprint of the version's secret.
        fingerprint: Fingerprint,
        /// The fingerprint of the first version.
        first: Fingerprint,
    },
    /// A node confirmed that it has stored a version of the domain key, or no longer needs it.
    DomainKeyConfirmed {
        version: u32,
        /// The confirming node.
        node: NodeId,
        /// The fact that the node confirmed.
        confirmation: DomainKeyConfirmation,
    },
    /// A version of the domain key became active, and the previous version was retired.
    DomainKeyActivated {
        version: u32,
        /// The time of the change, by the Region's clock.
        at: UnixMillis,
    },
    /// The announcement of a domain key version was canceled.
    DomainKeyAbandoned { version: u32 },
    /// Stored secrets were resealed under the active version of the domain key.
    SecretsResealed {
        /// The replaced secrets, by location.
        resealed: Vec<ResealedSecrets>,
    },
    /// A retired version of the domain key was withdrawn, and waits until every node has purged the data that needs it.
    DomainKeyWithdrawn { version: u32 },
    /// A version of the domain key was destroyed. Anything that is still sealed under it can no longer be decrypted.
    DomainKeyDestroyed { version: u32 },
    /// A custom key store was created.
    KeyStoreCreated {
        /// The complete new store, with its secrets sealed.
        store: KeyStore,
    },
    /// The settings of a custom key store changed.
    KeyStoreUpdated {
        /// The complete store after the change.
        store: KeyStore,
    },
    /// The connection state of a custom key store changed.
    KeyStoreConnectionChanged {
        /// The complete store after the change.
        store: KeyStore,
    },
    /// A custom key store was deleted. Its CloudHSM cluster or external key manager is not affected.
    KeyStoreDeleted {
        /// The store before its deletion.
        store: KeyStore,
    },
    /// A key that this command created was linked to its backing key in a custom key store.
    BackingKeyLinked {
        key: KeyRef,
        /// The store, and the name of the backing key.
        stored: BackingKeyLink,
        /// The ID of the store's CloudHSM cluster, if it has one.
        cluster: Option<String>,
    },
    /// A KMS key in a CloudHSM key store is about to be deleted, so its HSM key was added to the cleanup list.
    BackingKeyCleanupQueued {
        /// The KMS key.
        key: KeyRef,
    },
    /// The HSM key of a deleted KMS key was removed from the cleanup list. A node has destroyed it or given up.
    BackingKeyCleanupFinished {
        /// The deleted KMS key.
        key: KeyRef,
        /// The custom key store that held the key.
        store: KeyStoreId,
        /// The ID of the store's CloudHSM cluster.
        cluster: String,
        /// Whether the HSM key was destroyed.
        destroyed: bool,
    },
    /// This Region resumed the exchange of messages with another Region, after one of the two lost part of its log.
    ChannelResumed {
        /// The other Region.
        with: Region,
        /// The sequence number of the last message that the other Region has received from this one.
        received: u64,
        /// The other Region's messages up to this sequence number count as applied.
        acknowledged: u64,
    },
    /// A Region was removed from the cluster.
    RegionRemoved {
        /// The removed Region.
        region: Region,
        /// The cluster's first (default) Region after the removal.
        first: Region,
    },
    /// The identities have a new home Region.
    IdentitiesMoved {
        /// The new home Region.
        home: Region,
        /// The other remaining Regions.
        others: Vec<Region>,
        /// The identities that were deleted here, because the new home does not have them.
        forgotten: Vec<IdentityName>,
    },
    /// A key's material versions were merged with those of a member whose history had diverged.
    MaterialsMerged {
        key: KeyRef,
        /// All of the key's versions, with the current one last.
        materials: Vec<MaterialVersion>,
    },
    /// This Region's removal was canceled before any other Region had stopped exchanging messages with it.
    DrainCanceled,
    /// This Region may have lost log entries whose effects other Regions have received.
    LogLossRecorded {
        /// The Regions that may have received those effects.
        others: Vec<Region>,
    },
    /// An identity was merged with another Region's version of it.
    IdentityMerged {
        /// The other Region.
        from: Region,
        /// The merged version.
        update: Arc<IdentityUpdate>,
        /// The newest revision of the other Region that the result includes.
        through: u64,
    },
    /// This new Region has received the cluster's identities.
    JoinCompleted,
    /// This Region stages the home Region's identity messages until a certain one has arrived.
    IdentitiesAwaited {
        /// The home Region.
        from: Region,
        /// The sequence number of that message.
        through: u64,
    },
    /// Another Region's version of an identity has arrived, but is not in effect yet.
    IdentityStaged {
        /// The other Region.
        from: Region,
        /// The version, with its secrets sealed for this Region.
        update: Arc<IdentityUpdate>,
    },
    /// The staged versions from another Region were discarded, because their transfer starts over.
    StagedIdentitiesDiscarded {
        /// The other Region.
        from: Region,
    },
    /// All staged versions from the home Region took effect.
    IdentitiesSwitched {
        /// The home Region.
        from: Region,
    },
    /// All staged versions from another Region were merged into this Region's identities.
    StagedIdentitiesMerged {
        /// The other Region.
        from: Region,
    },
    /// Every other Region has reached this Region's feature level.
    UpgradeCompleted,
    /// A resource joined or left a CloudFormation stack, or its entry changed.
    StackResourceRecorded {
        /// The resource's ARN.
        arn: String,
        /// The entry, or `None` if the resource no longer belongs to a stack.
        resource: Option<Box<StackResource>>,
    },
    /// The time of a replica's deletion was stored, for later reports to the primary. `KeyDeleted` follows.
    DeletionTimeStored {
        key: KeyRef,
        /// The replica's incarnation.
        incarnation: Stamp,
        /// The time by this Region's clock.
        at: UnixMillis,
    },
}

impl Event {
    /// Returns the keys that the event concerns. For an updated alias, the new target comes first.
    pub fn keys(&self) -> Vec<KeyRef> {
        match self {
            Self::KeyCreated { key } | Self::KeyReplicated { key, .. } => vec![key.reference()],
            Self::KeyEnabled { key }
            | Self::KeyDisabled { key }
            | Self::KeyDeletionScheduled { key, .. }
            | Self::KeyDeletionCanceled { key, .. }
            | Self::KeyDeleted { key, .. }
            | Self::KeyDescriptionUpdated { key, .. }
            | Self::KeyTagged { key, .. }
            | Self::KeyUntagged { key, .. }
            | Self::KeyPolicyPut { key, .. }
            | Self::KeyRotationEnabled { key, .. }
            | Self::KeyRotationDisabled { key }
            | Self::KeyRotated { key, .. }
            | Self::KeyRotationStarted { key, .. }
            | Self::KeyMaterialImported { key, .. }
            | Self::KeyMaterialDeleted { key, .. }
            | Self::KeyMaterialExpired { key, .. }
            | Self::ImportsShared { key, .. }
            | Self::GrantRetired { key, .. }
            | Self::GrantRevoked { key, .. }
            | Self::BackingKeyLinked { key, .. }
            | Self::BackingKeyCleanupQueued { key }
            | Self::BackingKeyCleanupFinished { key, .. }
            | Self::MaterialsMerged { key, .. }
            | Self::DeletionTimeStored { key, .. }
            | Self::FamilyChanged { key, .. } => vec![*key],
            Self::GrantCreated { grant } => vec![grant.key],
            Self::MessagesSent { sent } => {
                let message_keys = sent.iter().filter_map(|(_, message)| message.key());
                message_keys.collect()
            }
            Self::AliasCreated { target, .. } | Self::AliasDeleted { target, .. } => vec![*target],
            Self::AliasUpdated { previous, target, .. } => vec![*target, *previous],
            Self::ClockAdvanced { .. }
            | Self::ClockConfirmed { .. }
            | Self::FeatureLevelRaised { .. }
            | Self::IdentityPut { .. }
            | Self::IdentityDeleted { .. }
            | Self::IdentitiesShared { .. }
            | Self::IdentityReplicated { .. }
            | Self::MessageApplied { .. }
            | Self::DomainKeyAnnounced { .. }
            | Self::DomainKeyConfirmed { .. }
            | Self::DomainKeyActivated { .. }
            | Self::DomainKeyAbandoned { .. }
            | Self::SecretsResealed { .. }
            | Self::DomainKeyWithdrawn { .. }
            | Self::DomainKeyDestroyed { .. }
            | Self::KeyStoreCreated { .. }
            | Self::KeyStoreUpdated { .. }
            | Self::KeyStoreConnectionChanged { .. }
            | Self::KeyStoreDeleted { .. }
            | Self::ChannelResumed { .. }
            | Self::RegionRemoved { .. }
            | Self::IdentitiesMoved { .. }
            | Self::DrainCanceled
            | Self::LogLossRecorded { .. }
            | Self::IdentityMerged { .. }
            | Self::JoinCompleted
            | Self::UpgradeCompleted
            | Self::StackResourceRecorded { .. }
            | Self::IdentitiesAwaited { .. }
            | Self::IdentityStaged { .. }
            | Self::StagedIdentitiesDiscarded { .. }
            | Self::IdentitiesSwitched { .. }
            | Self::StagedIdentitiesMerged { .. }
            | Self::MessagesDelivered { .. } => Vec::new(),
            Self::KeyUsesRecorded { uses } => uses.iter().map(|key_use| key_use.key).collect(),
        }
    }
}

/// The kind of change that an [`Event::FamilyChanged`] made to one Region's copy of a family.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FamilyChange {
    /// The primary added a replica to the roster.
    ReplicaAdded {
        /// The replica's Region.
        region: Region,
    },
    /// A replica confirmed that it has stored the material that it was sent.
    Confirmed {
        /// The replica's Region.
        region: Region,
    },
    /// A replica was deleted, and the primary removed it from the roster.
    ReplicaDeleted {
        /// The replica's Region.
        region: Region,
    },
    /// This replica applied a newer definition from the primary.
    DefinitionApplied,
    /// The primary requested a change of primary Region.
    MoveRequested {
        /// The new primary Region.
        to: Region,
    },
    /// This replica accepted the request to become the primary, and waits for the primary to step down.
    MoveReserved {
        /// The current primary Region.
        from: Region,
    },
    /// The replica rejected the request to become the primary, so the primary Region is unchanged.
    MoveRejected {
        /// The Region that rejected the request.
        to: Region,
    },
    /// This member gave up the primary role.
    SteppedDown {
        /// The new primary Region.
        to: Region,
    },
    /// This member became the primary.
    SteppedUp,
    /// The primary was scheduled for deletion, and waits until its replicas are deleted.
    DeletionWaitsForReplicas,
    /// The automatic rotation settings changed, or a rotation started or completed.
    RotationChanged,
    /// The material for the next rotation was imported into the primary or deleted there, or a material description
    /// changed.
    ImportsChanged,
    /// A replica reported whether it has the imported material for the next rotation.
    ImportReported {
        /// The replica's Region.
        region: Region,
    },
    /// This member gave up its role in a reconciliation, and sent its material to the future primary.
    Yielded {
        /// The future primary Region.
        to: Region,
    },
    /// A reconciliation has made this member the primary.
    Recovered,
}
