//! The commands in a Region's Raft log. A command contains every input that it needs, such as random IDs and key
//! material, so applying it is deterministic.
//!
//! Secrets in commands are *sealed*, which means encrypted under the *domain key*, the Region's versioned root key.
//! Regions exchange numbered messages: the sender queues them in its *outbox*, and its *courier* task delivers them to
//! the receiver's log.

use std::collections::BTreeSet;

use keyrum_types::{
    AliasName, ConnectionError, Fingerprint, GrantId, KeyId, KeySpec, KeyStoreId, KeyUsage,
    MaterialId, NodeId, Origin, Region, RotationDays, SealedMaterial, UnixMillis, WaitingDays,
};
use serde::{Deserialize, Serialize};

use crate::records::caller::Caller;
use crate::records::family::Message;
use crate::records::key::{KeyRef, MaterialVersion};
use crate::records::recovery::RecoveryStep;
use crate::{
    AutomaticRotation, DomainKeyConfirmation, GrantTerms, Identity, IdentityName, ImportTerms,
    KeyStoreBackend, KeyStoreChanges, KeyStoreRef, KeyUse, ResealedSecrets,
};

/// Identifies one proposal permanently, so that the state machine can recognize a retry inside the cluster.
///
/// The node that received the request creates the ID, and uses it for every attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    /// The node that received the request.
    pub node: NodeId,
    /// The node's start count, which increases every time the node starts.
    pub boot: u64,
    /// The number of the proposal since the node started, counted from 0.
    pub sequence: u64,
}

/// A command together with its request ID, caller and timestamp, as stored in one entry of a Region's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The ID by which a repeated proposal is recognized.
    pub request: RequestId,
    /// The caller, or `None` for an internal command such as `Tick`.
    pub caller: Option<Caller>,
    /// The time on the proposing node's system clock.
    pub now: UnixMillis,
    /// The requested change.
    pub command: Command,
}

/// An automatic rotation that is due, with its new key material.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueRotation {
    /// The key to rotate.
    pub key: KeyRef,
    /// The key's next rotation date at the time of the proposal.
    pub due: UnixMillis,
    /// The material that becomes current.
    pub material: MaterialVersion,
}

/// A requested change to the state. Unlike an [`Event`](crate::Event), a command can still be rejected.
///
/// Most commands are named after a KMS API operation, and must have a caller. The others are *internal*: the Region
/// proposes them itself, for scheduled work or for an operator, and they must not have a caller.
///
/// Released variants must never change their meaning or position. To change a behavior, add a variant at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates a key in the caller's account.
    CreateKey {
        /// The new key's ID.
        key: KeyId,
        /// The key spec.
        spec: KeySpec,
        /// The key usage.
        usage: KeyUsage,
        /// The origin of the key material.
        origin: Origin,
        /// The key's description, at most 8192 characters.
        description: String,
        /// The key policy as the caller sent it, or `None` for the default policy.
        policy: Option<String>,
        /// Whether to skip the policy lockout safety check.
        bypass_lockout_check: bool,
        /// The tags, in request order. `decide` rejects duplicate tag keys.
        tags: Vec<(String, String)>,
        /// The first key material, or `None` if it will be imported later.
        material: Option<MaterialVersion>,
    },
    /// Enables a key.
    EnableKey {
        /// The key.
        key: KeyRef,
    },
    /// Disables a key.
    DisableKey {
        /// The key.
        key: KeyRef,
    },
    /// Starts the waiting period after which a key is deleted.
    ScheduleKeyDeletion {
        /// The key.
        key: KeyRef,
        /// The length of the waiting period.
        wait: WaitingDays,
    },
    /// Cancels a scheduled deletion. The key becomes Disabled, or PendingImport if it lacks imported material.
    CancelKeyDeletion {
        /// The key.
        key: KeyRef,
    },
    /// Replaces a key's description.
    UpdateKeyDescription {
        /// The key.
        key: KeyRef,
        /// The new description, at most 8192 characters.
        description: String,
    },
    /// Creates an alias in the caller's account.
    CreateAlias {
        /// The alias name.
        alias: AliasName,
        /// The key that the alias points to.
        target: KeyRef,
    },
    /// Points an existing alias to another key.
    UpdateAlias {
        /// The alias name.
        alias: AliasName,
        /// The new target key.
        target: KeyRef,
    },
    /// Deletes an alias.
    DeleteAlias {
        /// The alias name.
        alias: AliasName,
    },
    /// Adds tags or replaces their values.
    TagResource {
        /// The key.
        key: KeyRef,
        /// The tags, in request order.
        tags: Vec<(String, String)>,
    },
    /// Removes tags. Tag keys that the key does not have are ignored.
    UntagResource {
        /// The key.
        key: KeyRef,
        /// The tag keys to remove.
        tag_keys: Vec<String>,
    },
    /// Replaces a key's policy.
    PutKeyPolicy {
        /// The key.
        key: KeyRef,
        /// The key policy as the caller sent it.
        policy: String,
        /// Whether to skip the policy lockout safety check.
        bypass_lockout_check: bool,
    },
    /// Deletes the keys and the imported material that are due by the Region's clock, for a bounded number of keys at a
    /// time. Internal: the leader proposes it only when something is due.
    Tick,
    /// Moves the Region's clock forward permanently. Internal, and only for test clusters.
    AdvanceClock {
        /// The amount of time, in milliseconds.
        by_ms: u64,
    },
    /// Advances the Region's clock to a time that the system clocks of a majority of the voters have reached. Internal.
    ConfirmClock {
        /// The system clock of each voter that responded to the proposer, with at most one entry per node.
        clocks: Vec<(NodeId, UnixMillis)>,
        /// The number of voters in the Raft group.
        voters: u32,
    },
    /// Switches to a newer version of the state machine's rules. Internal: the leader proposes it once every node
    /// supports the level.
    RaiseFeatureLevel {
        /// The new feature level, which must be greater than the current one.
        level: u32,
    },
    /// Enables automatic rotation of a key, or changes its rotation period.
    EnableKeyRotation {
        /// The key.
        key: KeyRef,
        /// The rotation period. `None` keeps the current period, or selects the default if rotation was disabled.
        period: Option<RotationDays>,
    },
    /// Disables automatic rotation of a key.
    DisableKeyRotation {
        /// The key.
        key: KeyRef,
    },
    /// Rotates a key immediately.
    RotateKeyOnDemand {
        /// The key.
        key: KeyRef,
        /// The material that becomes current. A key with imported material ignores it, and rotates to its pending
        /// imported material instead.
        material: MaterialVersion,
    },
    /// Performs a bounded number of automatic rotations that are due by the Region's clock. Internal: the leader
    /// proposes it only when a rotation is due.
    RotateKeys {
        /// The rotations. Only the first 256 are performed, and the rest stay due.
        rotations: Vec<DueRotation>,
    },
    /// Adds a replica key in another Region. The command returns before that Region has created the replica.
    ReplicateKey {
        /// The primary key.
        key: KeyRef,
        /// The replica's Region.
        region: Region,
        /// The replica's description, at most 8192 characters.
        description: String,
        /// The replica's key policy as the caller sent it, or `None` for the default policy.
        policy: Option<String>,
        /// Whether to skip the policy lockout safety check.
        bypass_lockout_check: bool,
        /// The replica's tags, in request order.
        tags: Vec<(String, String)>,
    },
    /// Starts to make the replica in another Region the primary key.
    UpdatePrimaryRegion {
        /// The primary key.
        key: KeyRef,
        /// The new primary Region.
        to: Region,
    },
    /// Applies a batch of messages from another Region. Internal: it is proposed for that Region's courier.
    Deliver {
        /// The sending Region.
        from: Region,
        /// The sequence number that precedes the batch. Every message up to it was already applied or replaced.
        after: u64,
        /// The messages with their sequence numbers, in ascending order. Their secrets are sealed for this Region.
        messages: Vec<(u64, Message)>,
    },
    /// Removes the messages that another Region has committed from the outbox. Internal: the courier proposes it.
    Delivered {
        /// The receiving Region.
        to: Region,
        /// The sequence number of the last message that the receiving Region has committed.
        through: u64,
    },
    /// Records the last uses of keys that a node has observed. Internal.
    RecordKeyUses {
        /// At most [`crate::KEY_USES_MAX`] uses. A use that is not later than the key's recorded one is skipped.
        uses: Vec<KeyUse>,
    },
    /// Imports key material into a key of origin `EXTERNAL`.
    ImportKeyMaterial {
        /// The key.
        key: KeyRef,
        /// The material. Its ID is derived from the key and the material's bytes.
        material: MaterialVersion,
        /// The other parameters of the request.
        terms: ImportTerms,
    },
    /// Deletes imported key material.
    DeleteImportedKeyMaterial {
        /// The key.
        key: KeyRef,
        /// The version to delete, or `None` for the current version.
        material: Option<MaterialId>,
    },
    /// Creates an AWS managed key and its alias in the caller's account. Does nothing if the alias already exists, so
    /// concurrent requests create only one key.
    CreateManagedKey {
        /// The alias, under `alias/aws/`.
        alias: AliasName,
        /// The new key's ID.
        key: KeyId,
        /// The key's description.
        description: String,
        /// The key policy.
        policy: String,
        /// The key's first material.
        material: MaterialVersion,
    },
    /// Creates a key that a seed file describes, with the given material. Internal, and only for tests.
    SeedKey {
        /// The new key's account and ID.
        key: KeyRef,
        /// The key spec.
        spec: KeySpec,
        /// The key usage.
        usage: KeyUsage,
        /// The origin of the key material.
        origin: Origin,
        /// The key's description, at most 8192 characters.
        description: String,
        /// The key policy, or `None` for the default policy.
        policy: Option<String>,
        /// The tags, in the given order.
        tags: Vec<(String, String)>,
        /// The material versions, oldest first. The last is current. Only a symmetric key can have more than one.
        materials: Vec<MaterialVersion>,
        /// The automatic rotation settings, if rotation is enabled from the start.
        rotation: Option<AutomaticRotation>,
    },
    /// Creates a grant. Does nothing if the caller's account has already created a grant with the same name and terms.
    CreateGrant {
        /// The key.
        key: KeyRef,
        /// The new grant's ID.
        grant: GrantId,
        /// The grant's name, principals, operations and constraints.
        terms: GrantTerms,
    },
    /// Deletes a grant for a caller that the grant itself allows to retire it.
    RetireGrant {
        /// The key.
        key: KeyRef,
        /// The grant's ID.
        grant: GrantId,
    },
    /// Deletes a grant for a caller that has `kms:RevokeGrant` permission on the key.
    RevokeGrant {
        /// The key.
        key: KeyRef,
        /// The grant's ID.
        grant: GrantId,
    },
    /// Creates or replaces an *identity*: an account, a user, a role or a key that encrypts session tokens. Internal.
    PutIdentity {
        /// The complete identity. The state machine sets its creation dates.
        identity: Identity,
        /// The identity's revision (version number) that the update is based on, or 0 if the identity must not exist
        /// yet. `None` skips this check.
        expected: Option<u64>,
    },
    /// Deletes an identity. Internal.
    DeleteIdentity {
        /// The identity's name.
        name: IdentityName,
        /// The revision that the identity must have, as in `PutIdentity`.
        expected: Option<u64>,
    },
    /// Queues all identities for another Region, and subscribes that Region to later changes. Internal.
    ShareIdentities {
        /// The Region to subscribe.
        with: Region,
    },
    /// Announces a new version of the domain key, which every node must store before it can become active. Internal,
    /// like all commands about the domain key.
    AnnounceDomainKey {
        /// The new version's number, which is one greater than the newest.
        version: u32,
        /// The fingerprint of the version's secret.
        fingerprint: Fingerprint,
        /// The fingerprint of the first version, which the state records at the first rotation.
        first: Fingerprint,
    },
    /// Records that a node has stored a version of the domain key, or no longer needs it.
    ConfirmDomainKey {
        /// The domain key version.
        version: u32,
        /// The fingerprint of the version's secret.
        fingerprint: Fingerprint,
        /// The confirming node.
        node: NodeId,
        /// The fact that the node confirms.
        confirmation: DomainKeyConfirmation,
    },
    /// Makes the announced version active, so that all new secrets must be sealed under it.
    ActivateDomainKey {
        /// The domain key version.
        version: u32,
        /// The members of the Raft group, as the leader knows them. All of them must have confirmed.
        members: BTreeSet<NodeId>,
    },
    /// Cancels the announcement of a domain key version.
    AbandonDomainKey {
        /// The domain key version.
        version: u32,
    },
    /// Replaces stored secrets with the same secrets sealed under the active domain key version.
    ResealSecrets {
        /// The replacements. Only the first [`crate::RESEALED_MAX`] secrets are replaced, and the rest are left for a
        /// later command.
        resealed: Vec<ResealedSecrets>,
    },
    /// Withdraws a retired domain key version, so that the nodes purge the snapshots and log entries that need it.
    WithdrawDomainKey {
        /// The domain key version.
        version: u32,
    },
    /// Destroys a withdrawn domain key version.
    DestroyDomainKey {
        /// The domain key version.
        version: u32,
        /// The members of the Raft group, as the leader knows them. All of them must have confirmed.
        members: BTreeSet<NodeId>,
    },
    /// Creates a custom key store in the caller's account. The new store is disconnected.
    CreateCustomKeyStore {
        /// The new store's ID.
        store: KeyStoreId,
        /// The store's name.
        name: String,
        /// The store's CloudHSM cluster or external key store proxy, which the proposing node has validated.
        backend: KeyStoreBackend,
    },
    /// Updates the settings of a custom key store.
    UpdateCustomKeyStore {
        /// The custom key store.
        store: KeyStoreId,
        /// The settings to change.
        changes: KeyStoreChanges,
    },
    /// Deletes a custom key store, which must be disconnected and have no keys.
    DeleteCustomKeyStore {
        /// The custom key store.
        store: KeyStoreId,
    },
    /// Starts to connect a custom key store. A node then makes the connection, and proposes `FinishKeyStoreAttempt`.
    ConnectCustomKeyStore {
        /// The custom key store.
        store: KeyStoreId,
        /// For a CloudHSM key store, the new password that connecting sets for the crypto user, sealed.
        next_password: Option<SealedMaterial>,
    },
    /// Starts to disconnect a custom key store.
    DisconnectCustomKeyStore {
        /// The custom key store.
        store: KeyStoreId,
    },
    /// Records the result of a ConnectCustomKeyStore or DisconnectCustomKeyStore attempt. Internal.
    FinishKeyStoreAttempt {
        /// The custom key store.
        store: KeyStoreRef,
        /// The number of the attempt that has finished.
        attempt: u64,
        /// The reason why connecting failed, or `None` if the store was connected or disconnected.
        failure: Option<ConnectionError>,
    },
    /// Creates a key in a custom key store. The API operation is CreateKey.
    CreateKeyInStore {
        /// The new key's ID.
        key: KeyId,
        /// The origin: `AWS_CLOUDHSM` or `EXTERNAL_KEY_STORE`.
        origin: Origin,
        /// The key's description, at most 8192 characters.
        description: String,
        /// The key policy as the caller sent it, or `None` for the default policy.
        policy: Option<String>,
        /// Whether to skip the policy lockout safety check.
        bypass_lockout_check: bool,
        /// The tags, in request order.
        tags: Vec<(String, String)>,
        /// The key's own material, which is used for the inner of two encryption layers.
        material: MaterialVersion,
        /// The custom key store.
        store: KeyStoreId,
        /// For an external key store, the ID of the external key, which the proposing node has validated.
        external: Option<String>,
    },
    /// Records the result of destroying the HSM keys of deleted KMS keys. Internal.
    FinishBackingKeyCleanup {
        /// Each deleted KMS key, with whether its HSM key was destroyed. At most [`crate::BACKING_KEYS_MAX`] entries.
        ended: Vec<(KeyRef, bool)>,
    },
    /// Resumes the exchange of messages with another Region after one of the two lost part of its log. Internal.
    ResumeChannel {
        /// The other Region.
        with: Region,
        /// The sequence number of the last message that the other Region has received from this one.
        received: u64,
        /// The sequence number up to which this Region had acknowledged the other Region's messages, according to the
        /// other Region.
        acknowledged: u64,
    },
    /// Resends multi-Region keys to a Region that lost part of its log. Internal.
    ResendKeys {
        /// The Region that lost part of its log.
        to: Region,
        /// The keys to resend, at most [`crate::RESEND_KEYS_MAX`].
        keys: Vec<KeyRef>,
    },
    /// Performs one step of an operator's recovery procedure. Internal.
    Recover {
        /// The step.
        step: RecoveryStep,
    },
    /// Moves queued messages to the end of the outbox, so that those of other keys can overtake them. Internal.
    DeferMessages {
        /// The receiving Region.
        to: Region,
        /// The messages' sequence numbers. Those that [`State::deferrable`](crate::State::deferrable) omits are
        /// ignored.
        numbers: Vec<u64>,
    },
    /// Applies the result of an IAM request in one step. The account does not have to be declared. Internal.
    ChangeIdentities {
        /// The revisions of all identities that decided the request, including those that authorized it. Revision 0
        /// means that the identity must not exist.
        based_on: Vec<(IdentityName, u64)>,
        /// The identity to delete first.
        delete: Option<IdentityName>,
        /// The identity to create or replace, with its creation dates.
        put: Option<Identity>,
    },
}

impl Command {
    /// Every possible result of [`name`](Self::name), in alphabetical order.
    pub const NAMES: &[&str] = &[
        "AbandonDomainKey",
        "ActivateDomainKey",
        "AdvanceClock",
        "AnnounceDomainKey",
        "CancelKeyDeletion",
        "ChangeIdentities",
        "ConfirmClock",
        "ConfirmDomainKey",
        "ConnectCustomKeyStore",
        "CreateAlias",
        "CreateCustomKeyStore",
        "CreateGrant",
        "CreateKey",
        "CreateManagedKey",
        "DeferMessages",
        "DeleteAlias",
        "DeleteCustomKeyStore",
        "DeleteIdentity",
        "DeleteImportedKeyMaterial",
        "Deliver",
        "Delivered",
        "DestroyDomainKey",
        "DisableKey",
        "DisableKeyRotation",
        "DisconnectCustomKeyStore",
        "EnableKey",
        "EnableKeyRotation",
        "EndBackingKeys",
        "ImportKeyMaterial",
        "PutIdentity",
        "PutKeyPolicy",
        "RaiseFeatureLevel",
        "RecordKeyUses",
        "Recover",
        "ReplicateKey",
        "ResealSecrets",
        "RetireGrant",
        "ReuniteRegions",
        "RevokeGrant",
        "RotateKeyOnDemand",
        "RotateKeys",
        "ScheduleKeyDeletion",
        "SeedKey",
        "SettleKeyStore",
        "ShareIdentities",
        "TagResource",
        "TellAgain",
        "Tick",
        "UntagResource",
        "UpdateAlias",
        "UpdateCustomKeyStore",
        "UpdateKeyDescription",
        "UpdatePrimaryRegion",
        "WithdrawDomainKey",
    ];

    /// Returns the name of the API operation, or the variant's name if the command is not an API operation.
    pub fn name(&self) -> &'static str {
        match self {
            Self::CreateKey { .. } => "CreateKey",
            Self::EnableKey { .. } => "EnableKey",
            Self::DisableKey { .. } => "DisableKey",
            Self::ScheduleKeyDeletion { .. } => "ScheduleKeyDeletion",
            Self::CancelKeyDeletion { .. } => "CancelKeyDeletion",
            Self::UpdateKeyDescription { .. } => "UpdateKeyDescription",
            Self::CreateAlias { .. } => "CreateAlias",
            Self::UpdateAlias { .. } => "UpdateAlias",
            Self::DeleteAlias { .. } => "DeleteAlias",
            Self::TagResource { .. } => "TagResource",
            Self::UntagResource { .. } => "UntagResource",
            Self::PutKeyPolicy { .. } => "PutKeyPolicy",
            Self::Tick => "Tick",
            Self::AdvanceClock { .. } => "AdvanceClock",
            Self::ConfirmClock { .. } => "ConfirmClock",
            Self::RaiseFeatureLevel { .. } => "RaiseFeatureLevel",
            Self::EnableKeyRotation { .. } => "EnableKeyRotation",
            Self::DisableKeyRotation { .. } => "DisableKeyRotation",
            Self::RotateKeyOnDemand { .. } => "RotateKeyOnDemand",
            Self::RotateKeys { .. } => "RotateKeys",
            Self::ReplicateKey { .. } => "ReplicateKey",
            Self::UpdatePrimaryRegion { .. } => "UpdatePrimaryRegion",
            Self::Deliver { .. } => "Deliver",
            Self::Delivered { .. } => "Delivered",
            Self::RecordKeyUses { .. } => "RecordKeyUses",
            Self::ImportKeyMaterial { .. } => "ImportKeyMaterial",
            Self::DeleteImportedKeyMaterial { .. } => "DeleteImportedKeyMaterial",
            Self::CreateManagedKey { .. } => "CreateManagedKey",
            Self::SeedKey { .. } => "SeedKey",
            Self::CreateGrant { .. } => "CreateGrant",
            Self::RetireGrant { .. } => "RetireGrant",
            Self::RevokeGrant { .. } => "RevokeGrant",
            Self::PutIdentity { .. } => "PutIdentity",
            Self::DeleteIdentity { .. } => "DeleteIdentity",
            Self::ChangeIdentities { .. } => "ChangeIdentities",
            Self::ShareIdentities { .. } => "ShareIdentities",
            Self::AnnounceDomainKey { .. } => "AnnounceDomainKey",
            Self::ConfirmDomainKey { .. } => "ConfirmDomainKey",
            Self::ActivateDomainKey { .. } => "ActivateDomainKey",
            Self::AbandonDomainKey { .. } => "AbandonDomainKey",
            Self::ResealSecrets { .. } => "ResealSecrets",
            Self::WithdrawDomainKey { .. } => "WithdrawDomainKey",
            Self::DestroyDomainKey { .. } => "DestroyDomainKey",
            Self::CreateCustomKeyStore { .. } => "CreateCustomKeyStore",
            Self::UpdateCustomKeyStore { .. } => "UpdateCustomKeyStore",
            Self::DeleteCustomKeyStore { .. } => "DeleteCustomKeyStore",
            Self::ConnectCustomKeyStore { .. } => "ConnectCustomKeyStore",
            Self::DisconnectCustomKeyStore { .. } => "DisconnectCustomKeyStore",
            Self::FinishKeyStoreAttempt { .. } => "SettleKeyStore",
            Self::CreateKeyInStore { .. } => "CreateKey",
            Self::FinishBackingKeyCleanup { .. } => "EndBackingKeys",
            Self::ResumeChannel { .. } => "ReuniteRegions",
            Self::ResendKeys { .. } => "TellAgain",
            Self::Recover { .. } => "Recover",
            Self::DeferMessages { .. } => "DeferMessages",
        }
    }
}
