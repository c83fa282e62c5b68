//! The contents of each command. Bincode stores fields by position, so a released struct must never change.

#![expect(missing_docs, reason = "a field has a comment only if its name and type leave a question")]

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{
    AccountId, AliasName, ConnectionError, Fingerprint, GrantId, KeyId, KeySpec, KeyStoreId, KeyUsage, MaterialId,
    NodeId, Origin, Region, RotationDays, SealedMaterial, UnixMillis, WaitingDays,
};
use serde::{Deserialize, Serialize};

use crate::data::catch_up::IdentityBacklog;
use crate::data::family::Message;
use crate::data::key::{KeyRef, MaterialVersion};
use crate::data::recovery::RecoveryStep;
use crate::data::stack::StackResource;
use crate::{
    AutomaticRotation, DomainKeyConfirmation, GrantTerms, Identity, IdentityName, ImportTerms, KeyStoreBackend,
    KeyStoreChanges, KeyStoreRef, KeyUse, ResealedSecrets,
};

/// Creates a key in the caller's account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateKey {
    /// The new key's ID.
    pub key: KeyId,
    pub spec: KeySpec,
    pub usage: KeyUsage,
    /// The origin of the key material.
    pub origin: Origin,
    /// The key's description, at most 8192 characters.
    pub description: String,
    /// The key policy as the caller sent it, or `None` for the default policy.
    pub policy: Option<String>,
    /// Whether to skip the policy lockout safety check.
    pub bypass_lockout_check: bool,
    /// The tags, in request order. `decide` rejects duplicate tag keys.
    pub tags: Vec<(String, String)>,
    /// The first key material, or `None` if it will be imported later.
    pub material: Option<MaterialVersion>,
}

/// Enables a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnableKey {
    pub key: KeyRef,
}

/// Disables a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisableKey {
    pub key: KeyRef,
}

/// Starts the waiting period after which a key is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleKeyDeletion {
    pub key: KeyRef,
    /// The length of the waiting period.
    pub wait: WaitingDays,
}

/// Cancels a scheduled deletion. The key becomes Disabled, or PendingImport if it lacks imported material.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelKeyDeletion {
    pub key: KeyRef,
}

/// Replaces a key's description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateKeyDescription {
    pub key: KeyRef,
    /// The new description, at most 8192 characters.
    pub description: String,
}

/// Creates an alias in the caller's account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateAlias {
    pub alias: AliasName,
    /// The key that the alias points to.
    pub target: KeyRef,
}

/// Points an existing alias to another key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateAlias {
    pub alias: AliasName,
    /// The new target key.
    pub target: KeyRef,
}

/// Deletes an alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteAlias {
    pub alias: AliasName,
}

/// Adds tags or replaces their values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagResource {
    pub key: KeyRef,
    /// The tags, in request order.
    pub tags: Vec<(String, String)>,
}

/// Removes tags. Tag keys that the key does not have are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntagResource {
    pub key: KeyRef,
    /// The tag keys to remove.
    pub tag_keys: Vec<String>,
}

/// Replaces a key's policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutKeyPolicy {
    pub key: KeyRef,
    /// The key policy as the caller sent it.
    pub policy: String,
    /// Whether to skip the policy lockout safety check.
    pub bypass_lockout_check: bool,
}

/// Deletes the keys and the imported material that are due by the Region's clock, for a bounded number of keys at a
/// time. Internal: the leader proposes it only when something is due.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick;

/// Moves the Region's clock forward permanently. Internal, and only for test clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceClock {
    /// The amount of time, in milliseconds.
    pub by_ms: u64,
}

/// Advances the Region's clock to a time that the system clocks of a majority of the voters have reached. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmClock {
    /// The system clock of each voter that responded to the proposer, with at most one entry per node.
    pub clocks: Vec<(NodeId, UnixMillis)>,
    /// The number of voters in the Raft group.
    pub voters: u32,
}

/// Switches to a newer version of the state machine's rules. Internal: the leader proposes it once every node
/// supports the level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseFeatureLevel {
    /// The new feature level, which must be greater than the current one.
    pub level: u32,
}

/// Enables automatic rotation of a key, or changes its rotation period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnableKeyRotation {
    pub key: KeyRef,
    /// The rotation period. `None` keeps the current period, or selects the default if rotation was disabled.
    pub period: Option<RotationDays>,
}

/// Disables automatic rotation of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisableKeyRotation {
    pub key: KeyRef,
}

/// Rotates a key immediately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateKeyOnDemand {
    pub key: KeyRef,
    /// The material that becomes current. A key with imported material ignores it, and rotates to its pending
    /// imported material instead.
    pub material: MaterialVersion,
}

/// Performs a bounded number of automatic rotations that are due by the Region's clock. Internal: the leader
/// proposes it only when a rotation is due.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateKeys {
    /// The rotations. Only the first 256 are performed, and the rest stay due.
    pub rotations: Vec<DueRotation>,
}

/// Adds a replica key in another Region. The command returns before that Region has created the replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicateKey {
    /// The primary key.
    pub key: KeyRef,
    /// The replica's Region.
    pub region: Region,
    /// The replica's description, at most 8192 characters.
    pub description: String,
    /// The replica's key policy as the caller sent it, or `None` for the default policy.
    pub policy: Option<String>,
    /// Whether to skip the policy lockout safety check.
    pub bypass_lockout_check: bool,
    /// The replica's tags, in request order.
    pub tags: Vec<(String, String)>,
}

/// Starts to make the replica in another Region the primary key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePrimaryRegion {
    /// The primary key.
    pub key: KeyRef,
    /// The new primary Region.
    pub to: Region,
}

/// Applies a batch of messages from another Region. Internal: it is proposed for that Region's courier.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deliver {
    /// The sending Region.
    pub from: Region,
    /// The sequence number that precedes the batch. Every message up to it was already applied or replaced.
    pub after: u64,
    /// The messages with their sequence numbers, in ascending order. Their secrets are sealed for this Region.
    pub messages: Vec<(u64, Message)>,
}

/// A [`Deliver`] from an outbox that holds identity messages. They take effect together, once the last has arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliverWithBacklog {
    /// The part of the outbox that this command delivers.
    pub batch: Deliver,
    /// The identity messages of the whole outbox.
    pub backlog: IdentityBacklog,
}

/// Removes the messages that another Region has committed from the outbox. Internal: the courier proposes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// The receiving Region.
    pub to: Region,
    /// The sequence number of the last message that the receiving Region has committed.
    pub through: u64,
}

/// Records the last uses of keys that a node has observed. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordKeyUses {
    /// At most [`crate::KEY_USES_MAX`] uses. A use that is not later than the key's recorded one is skipped.
    pub uses: Vec<KeyUse>,
}

/// Imports key material into a key of origin `EXTERNAL`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportKeyMaterial {
    pub key: KeyRef,
    /// The material. Its ID is derived from the key and the material's bytes.
    pub material: MaterialVersion,
    /// The other parameters of the request.
    pub terms: ImportTerms,
}

/// Deletes imported key material.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteImportedKeyMaterial {
    pub key: KeyRef,
    /// The version to delete, or `None` for the current version.
    pub material: Option<MaterialId>,
}

/// Creates an AWS managed key and its alias in the caller's account. Does nothing if the alias already exists, so
/// concurrent requests create only one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateManagedKey {
    /// The alias, under `alias/aws/`.
    pub alias: AliasName,
    /// The new key's ID.
    pub key: KeyId,
    /// The key's description.
    pub description: String,
    pub policy: String,
    /// The key's first material.
    pub material: MaterialVersion,
}

/// Creates a key that a seed file describes, with the given material. Internal, and only for tests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedKey {
    /// The new key's account and ID.
    pub key: KeyRef,
    pub spec: KeySpec,
    pub usage: KeyUsage,
    /// The origin of the key material.
    pub origin: Origin,
    /// The key's description, at most 8192 characters.
    pub description: String,
    /// The key policy, or `None` for the default policy.
    pub policy: Option<String>,
    /// The tags, in the given order.
    pub tags: Vec<(String, String)>,
    /// The material versions, oldest first. The last is current. Only a symmetric key can have more than one.
    pub materials: Vec<MaterialVersion>,
    /// The automatic rotation settings, if rotation is enabled from the start.
    pub rotation: Option<AutomaticRotation>,
}

/// Creates a grant. Does nothing if the caller's account has already created a grant with the same name and terms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateGrant {
    pub key: KeyRef,
    /// The new grant's ID.
    pub grant: GrantId,
    /// The grant's name, principals, operations and constraints.
    pub terms: GrantTerms,
}

/// Deletes a grant for a caller that the grant itself allows to retire it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetireGrant {
    pub key: KeyRef,
    /// The grant's ID.
    pub grant: GrantId,
}

/// Deletes a grant for a caller that has `kms:RevokeGrant` permission on the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeGrant {
    pub key: KeyRef,
    /// The grant's ID.
    pub grant: GrantId,
}

/// Creates or replaces an *identity*: an account, a user, a role or a key that encrypts session tokens. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutIdentity {
    /// The complete identity. The state machine sets its creation dates.
    pub identity: Identity,
    /// The identity's revision (version number) that the update is based on, or 0 if the identity must not exist
    /// yet. `None` skips this check.
    pub expected: Option<u64>,
}

/// Deletes an identity. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteIdentity {
    /// The identity's name.
    pub name: IdentityName,
    /// The revision that the identity must have, as in `PutIdentity`.
    pub expected: Option<u64>,
}

/// Queues all identities for another Region, and subscribes that Region to later changes. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareIdentities {
    /// The Region to subscribe.
    pub with: Region,
}

/// Announces a new version of the domain key, which every node must store before it can become active. Internal,
/// like all commands about the domain key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnounceDomainKey {
    /// The new version's number, which is one greater than the newest.
    pub version: u32,
    /// The fingerprint of the version's secret.
    pub fingerprint: Fingerprint,
    /// The fingerprint of the first version, which the state records at the first rotation.
    pub first: Fingerprint,
}

/// Records that a node has stored a version of the domain key, or no longer needs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmDomainKey {
    pub version: u32,
    /// The fingerprint of the version's secret.
    pub fingerprint: Fingerprint,
    /// The confirming node.
    pub node: NodeId,
    /// The fact that the node confirms.
    pub confirmation: DomainKeyConfirmation,
}

/// Makes the announced version active, so that all new secrets must be sealed under it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivateDomainKey {
    pub version: u32,
    /// The members of the Raft group, as the leader knows them. All of them must have confirmed.
    pub members: BTreeSet<NodeId>,
}

/// Cancels the announcement of a domain key version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonDomainKey {
    pub version: u32,
}

/// Replaces stored secrets with the same secrets sealed under the active domain key version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResealSecrets {
    /// The replacements. Only the first [`crate::RESEALED_MAX`] secrets are replaced, and the rest are left for a
    /// later command.
    pub resealed: Vec<ResealedSecrets>,
}

/// Withdraws a retired domain key version, so that the nodes purge the snapshots and log entries that need it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithdrawDomainKey {
    pub version: u32,
}

/// Destroys a withdrawn domain key version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DestroyDomainKey {
    pub version: u32,
    /// The members of the Raft group, as the leader knows them. All of them must have confirmed.
    pub members: BTreeSet<NodeId>,
}

/// Creates a custom key store in the caller's account. The new store is disconnected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateCustomKeyStore {
    /// The new store's ID.
    pub store: KeyStoreId,
    /// The store's name.
    pub name: String,
    /// The store's CloudHSM cluster or external key store proxy, which the proposing node has validated.
    pub backend: KeyStoreBackend,
}

/// Updates the settings of a custom key store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateCustomKeyStore {
    pub store: KeyStoreId,
    /// The settings to change.
    pub changes: KeyStoreChanges,
}

/// Updates a custom key store, including either the name or the owner of its VPC endpoint service. The other one keeps
/// its value, which [`KeyStoreChanges`] cannot express.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateVpcService {
    /// The store, and the changes to its other settings.
    pub update: UpdateCustomKeyStore,
    /// The service's new name. An empty name removes the service.
    pub name: Option<String>,
    /// The service's new owner. It is ignored if the store is left without a service.
    pub owner: Option<String>,
}

/// Deletes a custom key store, which must be disconnected and have no keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteCustomKeyStore {
    pub store: KeyStoreId,
}

/// Starts to connect a custom key store. A node then makes the connection, and proposes `FinishKeyStoreAttempt`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectCustomKeyStore {
    pub store: KeyStoreId,
    /// For a CloudHSM key store, the new password that connecting sets for the crypto user, sealed.
    pub next_password: Option<SealedMaterial>,
}

/// Starts to disconnect a custom key store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisconnectCustomKeyStore {
    pub store: KeyStoreId,
}

/// Records the result of a ConnectCustomKeyStore or DisconnectCustomKeyStore attempt. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishKeyStoreAttempt {
    pub store: KeyStoreRef,
    /// The number of the attempt that has finished.
    pub attempt: u64,
    /// The reason why connecting failed, or `None` if the store was connected or disconnected.
    pub failure: Option<ConnectionError>,
}

/// Creates a key in a custom key store. The API operation is CreateKey.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateKeyInStore {
    /// The new key's ID.
    pub key: KeyId,
    /// The origin: `AWS_CLOUDHSM` or `EXTERNAL_KEY_STORE`.
    pub origin: Origin,
    /// The key's description, at most 8192 characters.
    pub description: String,
    /// The key policy as the caller sent it, or `None` for the default policy.
    pub policy: Option<String>,
    /// Whether to skip the policy lockout safety check.
    pub bypass_lockout_check: bool,
    /// The tags, in request order.
    pub tags: Vec<(String, String)>,
    /// The key's own material, which is used for the inner of two encryption layers.
    pub material: MaterialVersion,
    pub store: KeyStoreId,
    /// For an external key store, the ID of the external key, which the proposing node has validated.
    pub external: Option<String>,
}

/// Records the result of destroying the HSM keys of deleted KMS keys. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishBackingKeyCleanup {
    /// Each deleted KMS key, with whether its HSM key was destroyed. At most [`crate::BACKING_KEYS_MAX`] entries.
    pub ended: Vec<(KeyRef, bool)>,
}

/// Resumes the exchange of messages with another Region after one of the two lost part of its log. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeChannel {
    /// The other Region.
    pub with: Region,
    /// The sequence number of the last message that the other Region has received from this one.
    pub received: u64,
    /// The sequence number up to which this Region had acknowledged the other Region's messages, according to the
    /// other Region.
    pub acknowledged: u64,
}

/// Resends multi-Region keys to a Region that lost part of its log. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResendKeys {
    /// The Region that lost part of its log.
    pub to: Region,
    /// The keys to resend, at most [`crate::RESEND_KEYS_MAX`].
    pub keys: Vec<KeyRef>,
}

/// Performs one step of an operator's recovery procedure. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recover {
    pub step: RecoveryStep,
}

/// Moves queued messages to the end of the outbox, so that those of other keys can overtake them. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeferMessages {
    /// The receiving Region.
    pub to: Region,
    /// The messages' sequence numbers. Those that [`State::deferrable`](crate::State::deferrable) omits are
    /// ignored.
    pub numbers: Vec<u64>,
}

/// Applies the result of an IAM request in one step. The account does not have to be declared. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeIdentities {
    /// The revisions of all identities that decided the request, including those that authorized it. Revision 0
    /// means that the identity must not exist.
    pub based_on: Vec<(IdentityName, u64)>,
    /// The identity to delete first.
    pub delete: Option<IdentityName>,
    /// The identity to create or replace, with its creation dates.
    pub put: Option<Identity>,
}

/// Starts an on-demand rotation that stays pending even if the key has no replicas, until [`CompleteRotations`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartHeldRotation {
    pub rotation: RotateKeyOnDemand,
}

/// Completes the pending rotations of keys without replicas. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteRotations {
    /// Each key with its new material, so that a late command cannot complete a later rotation. Only the first 256
    /// count.
    pub rotations: Vec<(KeyRef, MaterialId)>,
}

/// Records which resources belong to CloudFormation stacks. Internal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordStackResources {
    /// Each resource's ARN with its entry, or with `None` if it no longer belongs to a stack.
    pub changes: Vec<(String, Option<StackResource>)>,
}

/// Changes several settings of a key in one step, as a seed file describes them. `None` leaves a setting as it is.
/// Internal, and only for tests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedKeySettings {
    pub key: KeyRef,
    /// Whether the settings exist in AWS, so that the rules of the API for new policies, tags and aliases do not apply.
    pub is_deployed: bool,
    pub description: Option<String>,
    pub policy: Option<String>,
    /// All tags that the key is to have.
    pub tags: Option<BTreeMap<String, String>>,
    /// The period of automatic rotation, or `Some(None)` to disable it.
    pub rotation: Option<Option<RotationDays>>,
    /// Whether the key is to be enabled. A key that lacks material or is pending deletion keeps its state.
    pub is_enabled: Option<bool>,
    /// The aliases to create, or to point to the key.
    pub aliases: Vec<AliasName>,
    pub revoked_grants: Vec<GrantId>,
    /// The grants to create after those have been revoked.
    pub grants: Vec<SeededGrant>,
}

impl SeedKeySettings {
    /// Returns a command that changes nothing.
    pub const fn unchanged(key: KeyRef, is_deployed: bool) -> Self {
        Self {
            key,
            is_deployed,
            description: None,
            policy: None,
            tags: None,
            rotation: None,
            is_enabled: None,
            aliases: Vec::new(),
            revoked_grants: Vec::new(),
            grants: Vec::new(),
        }
    }
}

/// A grant that a seed file describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeededGrant {
    pub id: GrantId,
    /// The account that created the grant.
    pub issuer: AccountId,
    pub terms: GrantTerms,
}

/// Changes several identities in one step, as a seed file describes them. IAM's quotas and its rules for sizes and tags
/// do not apply, because real accounts exceed them. Internal, and only for tests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedIdentities {
    /// The changes, each of which sees the effect of those before it.
    pub changes: Vec<IdentityChange>,
}

/// One change of [`SeedIdentities`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityChange {
    /// The identity to delete first.
    pub delete: Option<IdentityName>,
    /// The identity to create or replace, with its creation dates.
    pub put: Option<Identity>,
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
