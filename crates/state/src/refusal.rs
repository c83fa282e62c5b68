//! The errors with which the state machine rejects a command.

use keyrum_types::unicode::Quoted;
use keyrum_types::{
    AliasName, ConnectionState, GrantId, GrantOperation, KeySpec, KeyState, KeyStoreId, KeyUsage, MaterialId, NodeId,
    Origin, Region, UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::{DomainKeyStage, IdentityName, KeyRef};

/// The reason why a command was rejected.
///
/// A refusal is part of the replicated result, so no variant contains anything that could differ between nodes.
/// Released variants must never change their meaning or position. The `server` crate maps each variant to exactly one
/// API error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "a field has a comment only if its name and type leave a question")]
pub enum Refusal {
    /// The account has no key with this ID.
    #[error("key {} of account {} does not exist", key.id, key.account)]
    NoSuchKey { key: KeyRef },
    /// The caller is not authorized to perform the action on the resource.
    #[error("not authorized: {0}")]
    NotAuthorized(keyrum_authz::Denied),
    /// A key with this ID already exists.
    #[error("key {} already exists", key.id)]
    KeyExists { key: KeyRef },
    /// The key's state does not allow the operation.
    #[error("key {} is {state}", key.id)]
    WrongState {
        key: KeyRef,
        /// The key's state.
        state: KeyState,
    },
    /// CancelKeyDeletion requires a key that is pending deletion.
    #[error("key {} is not pending deletion", key.id)]
    NotPendingDeletion { key: KeyRef },
    /// The account has reached its quota of keys.
    #[error("the account has reached its quota of {limit} keys")]
    TooManyKeys { limit: u32 },
    /// The account already has an alias with this name.
    #[error("{alias} already exists")]
    AliasExists { alias: AliasName },
    /// The account has no alias with this name.
    #[error("{alias} is not found")]
    NoSuchAlias { alias: AliasName },
    /// The key has reached its quota of aliases.
    #[error("key {} has reached its quota of {limit} aliases", key.id)]
    TooManyAliases { key: KeyRef, limit: u32 },
    /// Names under `alias/aws/` belong to AWS managed keys.
    #[error("{alias} is reserved")]
    ReservedAlias { alias: AliasName },
    /// An alias can move only between keys of the same type and usage.
    #[error("{alias} cannot be moved to a key of a different type or usage")]
    AliasKindMismatch { alias: AliasName },
    /// A tag key begins with the reserved prefix `aws:`.
    #[error("tags beginning with aws: are reserved")]
    ReservedTag,
    /// A request contains the same tag key twice.
    #[error("duplicate tag keys")]
    DuplicateTags,
    /// The key would have more than 50 tags.
    #[error("too many tags")]
    TooManyTags,
    /// Below `Feature::CountedPolicySize`, the policy is longer than 32,768 bytes.
    #[error("the policy has more than {limit} bytes")]
    PolicyTooLong {
        /// The limit, in bytes.
        limit: u32,
    },
    /// The key policy is not valid, or would lock the caller out.
    #[error("malformed policy: {}", .0.message())]
    MalformedPolicy(keyrum_authz::MalformedPolicy),
    /// The proposal's timestamp is too far ahead of the Region's clock, and no majority has confirmed it. The proposer
    /// queries the other nodes' clocks, commits `ConfirmClock`, and retries.
    #[error(
        "the clock of the node that proposed the write ({proposed}) is too far ahead of the Region's clock \
         ({region}), and a quorum has not confirmed the later time"
    )]
    ClockUnconfirmed {
        /// The time on the proposer's system clock.
        proposed: UnixMillis,
        /// The Region's clock, without the offset that `AdvanceClock` added.
        region: UnixMillis,
    },
    /// The feature level can only increase.
    #[error("the feature level is already {level}")]
    FeatureLevelNotHigher {
        /// The current level.
        level: u32,
    },
    /// The request ID is too old for the deduplication table, so it is unknown whether the request was applied.
    #[error(
        "the request is older than the Region's record of recent requests, so it is unknown whether the request \
        was applied"
    )]
    OutcomeUnknown,
    /// The operation does not support keys of this origin.
    #[error("key {} has the origin {origin}", key.id)]
    OriginNotForOperation {
        key: KeyRef,
        /// The origin of the key's material.
        origin: Origin,
    },
    /// The operation does not support keys of this spec.
    #[error("key {} has the spec {spec}", key.id)]
    SpecNotForOperation { key: KeyRef, spec: KeySpec },
    /// An on-demand rotation conflicts with an automatic rotation that is in progress or due soon.
    #[error("key {} is due for automatic rotation at {due}", key.id)]
    RotationDue {
        key: KeyRef,
        /// When the automatic rotation is due, or when it started.
        due: UnixMillis,
    },
    /// The key has reached its quota of on-demand rotations.
    #[error("key {} has reached its quota of {limit} on-demand rotations", key.id)]
    TooManyRotations { key: KeyRef, limit: u8 },
    /// A key with imported material can rotate only to imported material, and none is pending rotation.
    #[error("key {} has no imported key material to rotate to", key.id)]
    NoMaterialToRotateTo { key: KeyRef },
    /// The operation requires a multi-Region key.
    #[error("key {} is not a multi-Region key", key.id)]
    NotMultiRegion { key: KeyRef },
    /// The operation requires a multi-Region primary key.
    #[error("key {} is not a multi-Region primary key", key.id)]
    NotPrimary { key: KeyRef },
    /// UpdatePrimaryRegion was called on a replica key.
    #[error("key {} is not a multi-Region primary key, so its primary Region cannot be changed", key.id)]
    NoPrimaryToMove { key: KeyRef },
    /// A replica cannot be created in the primary's own Region.
    #[error("the primary of key {} is already in that Region", key.id)]
    ReplicaInPrimaryRegion { key: KeyRef },
    /// The multi-Region key already has a replica in the Region.
    #[error("key {} already exists in {region}", key.id)]
    ReplicaExists {
        key: KeyRef,
        /// The replica's Region.
        region: Region,
    },
    /// The multi-Region key has no replica in the Region.
    #[error("key {} has no replica in {region}", key.id)]
    NoSuchReplica {
        key: KeyRef,
        /// The replica's Region.
        region: Region,
    },
    /// The replica in the Region has not confirmed its creation yet.
    #[error("the replica of key {} in {region} is being created", key.id)]
    ReplicaIsCreating {
        key: KeyRef,
        /// The replica's Region.
        region: Region,
    },
    /// A batch of messages from another Region does not follow the last message that this Region applied. The sender
    /// resends the messages after `cursor`.
    #[error("replication messages from {from} after number {cursor} are missing")]
    MessagesMissing {
        /// The sending Region.
        from: Region,
        /// The sequence number of the last message that was applied.
        cursor: u64,
    },
    /// A `Delivered` command acknowledges a message that was never sent.
    #[error("replication message {number} was never sent to {to}")]
    NeverSent {
        /// The receiving Region.
        to: Region,
        /// The message's sequence number.
        number: u64,
    },
    /// The operation changes a shared property, which only the primary key can do.
    #[error("key {} is a multi-Region replica key, which does not support {operation}", key.id)]
    ReplicaNotForOperation {
        key: KeyRef,
        /// The name of the operation.
        operation: String,
    },
    /// A parameter of ImportKeyMaterial is valid only for symmetric encryption keys.
    #[error("{parameter} is valid only for symmetric keys, not for {spec}")]
    ImportParameterNotForSpec {
        /// The parameter's name in the API, with a lowercase first letter.
        parameter: String,
        spec: KeySpec,
    },
    /// The request specifies a material ID for new key material, whose ID the caller cannot know yet.
    #[error("a key material id cannot be specified when importing new key material")]
    NewMaterialNamed,
    /// The expiry date of the imported material is not in the future.
    #[error("the imported key material would expire at {expires}, which is in the past")]
    ExpiryPast {
        /// The requested expiry date.
        expires: UnixMillis,
    },
    /// The expiry date of the imported material is more than a year away.
    #[error("the imported key material would expire at {expires}, later than {days_max} days from now")]
    ExpiryTooFar {
        /// The requested expiry date.
        expires: UnixMillis,
        /// The maximum time until expiry, in days.
        days_max: u32,
    },
    /// The imported material is not the version that the key or the request requires.
    #[error("the imported key material does not match the key material expected for key {}", key.id)]
    OtherMaterialExpected {
        key: KeyRef,
        /// The version that the caller specified, or else the key's current version. `None` if the key has no material.
        expected: Option<MaterialId>,
    },
    /// Material that was imported as new is already associated with the key.
    #[error("key material {material} is already associated with key {}", key.id)]
    MaterialAssociated { key: KeyRef, material: MaterialId },
    /// The key already has a version that is pending rotation, and can have only one.
    #[error("key material {pending} of key {} is pending rotation", key.id)]
    MaterialPendingRotation {
        key: KeyRef,
        /// The version that is pending rotation.
        pending: MaterialId,
        /// The version that the caller tried to import.
        new: MaterialId,
    },
    /// New material must be imported into the primary key before it is imported into a replica.
    #[error("new key material must be imported into the primary of key {}, not into a replica", key.id)]
    NewMaterialOnReplica { key: KeyRef },
    /// A material description is shared by all members, so it must be set on the primary key.
    #[error("a key material description must be set on the primary of key {}, not on a replica", key.id)]
    DescriptionOnReplica { key: KeyRef },
    /// A multi-Region key cannot rotate to imported material until every member has it.
    #[error("key {} cannot be rotated until all of its replicas have confirmed that they have the new key \
        material", key.id)]
    ReplicasLackMaterial { key: KeyRef },
    /// The material was never imported into the key.
    #[error("key material {material} was never imported into key {}", key.id)]
    NoSuchMaterial { key: KeyRef, material: MaterialId },
    /// A grant lists operations that the key's spec and usage do not support.
    #[error(
        "a grant on key {} (spec {spec}, usage {usage}) cannot allow {}",
        key.id,
        operations.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    OperationsNotForKey {
        key: KeyRef,
        /// The unsupported operations, in request order.
        operations: Vec<GrantOperation>,
        spec: KeySpec,
        usage: KeyUsage,
    },
    /// A grant lists only CreateGrant, so its grantee would have no operation to delegate.
    #[error("a grant cannot allow only CreateGrant")]
    OnlyCreateGrant,
    /// A grant has an encryption context constraint, which only symmetric encryption keys support.
    #[error("a grant on key {} cannot have an encryption context constraint", key.id)]
    ContextConstraintNotForKey { key: KeyRef },
    /// The key has reached its quota of grants.
    #[error("key {} has reached its quota of {limit} grants", key.id)]
    TooManyGrants { key: KeyRef, limit: u32 },
    /// The key already has a grant with this ID.
    #[error("grant {grant} on key {} already exists", key.id)]
    GrantExists {
        key: KeyRef,
        /// The grant's ID.
        grant: GrantId,
    },
    /// The key has no grant with this ID.
    #[error("key {} has no grant {grant}", key.id)]
    NoSuchGrant {
        key: KeyRef,
        /// The grant's ID.
        grant: GrantId,
    },
    /// The command requires a higher feature level than the Region has.
    #[error(
        "this request needs feature level {needed} (the version of the Region's replicated rules), and the Region's \
         level is lower; it rises automatically once every node of the Region is upgraded and running"
    )]
    FeatureLevelTooLow {
        /// The lowest level that supports the command.
        needed: u32,
    },
    /// Identities can be changed only in their home Region.
    #[error("identities can be changed only in {home}; send the request to that Region")]
    NotHomeRegion {
        /// The home Region.
        home: Region,
    },
    /// The identity has changed since the revision that the command is based on.
    #[error("{name} was changed concurrently and is now at revision {revision}")]
    IdentityChanged {
        /// The identity's name.
        name: IdentityName,
        /// The identity's current revision, or 0 if it does not exist.
        revision: u64,
    },
    /// No identity has this name.
    #[error("{name} does not exist")]
    NoSuchIdentity {
        /// The identity's name.
        name: IdentityName,
    },
    /// The identity, or the requested change to it, is not valid.
    #[error("{name} is invalid: {}", keyrum_authz::reword(problem))]
    InvalidIdentity {
        /// The identity's name.
        name: IdentityName,
        /// A short description of the problem.
        problem: String,
    },
    /// The limit for this kind of identity has been reached.
    #[error("the limit of {limit} {what} has been reached")]
    TooManyIdentities {
        /// The kind of identity, such as `users in an account`.
        what: String,
        limit: u32,
    },
    /// A unique ID or an access key ID belongs to another identity, or appears twice in this one.
    #[error("the id {id} is already in use")]
    IdentityIdTaken {
        /// The duplicate ID.
        id: String,
    },
    /// A grant names a user or role that does not exist.
    #[error("there is no principal {arn}")]
    NoSuchPrincipal {
        /// The principal, as the request named it.
        arn: String,
    },
    /// A secret in the command is sealed (encrypted) under a version of the domain key, the Region's root key, that is
    /// not active.
    #[error(
        "the secret in the request is encrypted under domain key version {version}, but the active version is \
         {active_version}. Nothing was changed"
    )]
    DomainKeyRetired {
        /// The version that the secret is sealed under.
        version: u32,
        active_version: u32,
    },
    /// A version of the domain key is not at the stage that the command requires.
    #[error("version {version} of the domain key is {}", stage.map_or("unknown", DomainKeyStage::name))]
    DomainKeyStage {
        version: u32,
        /// The version's stage, or `None` if the version is unknown.
        stage: Option<DomainKeyStage>,
    },
    /// Not every node has confirmed the current stage of a domain key version.
    #[error(
        "version {version} of the domain key is not confirmed by all nodes yet (missing: {})",
        nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    DomainKeyUnconfirmed {
        version: u32,
        /// The nodes that have not confirmed.
        nodes: Vec<NodeId>,
    },
    /// Some stored secrets are still sealed under this version of the domain key.
    #[error("{sealings} secrets are still encrypted under version {version} of the domain key")]
    DomainKeyInUse {
        version: u32,
        /// The number of those secrets.
        sealings: u64,
    },
    /// Callers may still hold valid import tokens that are sealed under this version of the domain key.
    #[error(
        "import tokens encrypted under version {version} of the domain key are valid until {until} by the Region's \
         clock"
    )]
    DomainKeyTokensValid {
        version: u32,
        /// When the last such token expires, by the Region's clock.
        until: UnixMillis,
    },
    /// The caller's access key or session was valid when the request was authenticated, but has been revoked since.
    #[error("the caller's credentials have expired or were revoked")]
    CredentialsInvalid,
    /// The caller's account has no custom key store with this ID.
    #[error("custom key store {store} does not exist")]
    NoSuchKeyStore {
        /// The custom key store ID.
        store: KeyStoreId,
    },
    /// A custom key store with this ID already exists.
    #[error("custom key store {store} already exists")]
    KeyStoreExists {
        /// The custom key store ID.
        store: KeyStoreId,
    },
    /// Another custom key store of the account has that name.
    #[error("a custom key store named {} already exists", Quoted(name))]
    KeyStoreNameInUse { name: String },
    /// The account has reached its quota of custom key stores.
    #[error("the account has reached its quota of {limit} custom key stores")]
    TooManyKeyStores { limit: u32 },
    /// The connection state of the custom key store does not allow the operation.
    #[error("custom key store {store} is {state}")]
    KeyStoreInState {
        /// The custom key store ID.
        store: KeyStoreId,
        /// The store's connection state.
        state: ConnectionState,
    },
    /// The custom key store still has keys. Keys that are pending deletion count too.
    #[error("custom key store {store} still contains keys")]
    KeyStoreHasKeys {
        /// The custom key store ID.
        store: KeyStoreId,
    },
    /// The parameters are inconsistent with each other or with the type of the custom key store.
    #[error("{}", keyrum_authz::reword(problem))]
    KeyStoreParameters {
        /// A sentence that describes the problem.
        problem: String,
    },
    /// Another custom key store of the account uses this CloudHSM cluster.
    #[error("another custom key store already uses the cluster {cluster}")]
    ClusterInUse { cluster: String },
    /// Another custom key store of the account uses this proxy endpoint and path.
    #[error("another custom key store already uses the proxy at {uri}")]
    ProxyUriInUse {
        /// The proxy's endpoint and path.
        uri: String,
    },
    /// Another custom key store of the account uses this proxy endpoint, and one of the two reaches it through a VPC
    /// endpoint service.
    #[error("another custom key store already uses the endpoint {endpoint}")]
    ProxyEndpointInUse {
        /// The proxy's endpoint.
        endpoint: String,
    },
    /// Another custom key store of the account uses this VPC endpoint service.
    #[error("another custom key store already uses the VPC endpoint service {service}")]
    VpcServiceInUse {
        /// The service's name.
        service: String,
    },
    /// Another KMS key in the custom key store uses this external key.
    #[error("another key in the custom key store already uses the external key {name}")]
    ExternalKeyInUse {
        /// The external key ID.
        name: String,
    },
    /// An operator has removed the Region, or is removing it.
    #[error("the Region {region} has been removed from the cluster")]
    RegionRemoved {
        /// The removed Region.
        region: Region,
    },
    /// The identities' home Region has lost part of its log, and other Regions may have newer identities.
    #[error(
        "{region} has lost part of its log, so identities cannot be changed until it has recovered the other Regions' \
         copies; run `keyrum cluster reconcile {region}`, and remove any lost Region with `keyrum cluster remove-region`"
    )]
    NotReconciled {
        /// The home Region.
        region: Region,
    },
    /// The staged versions are not those that the merge expects.
    #[error(
        "another recovery command has interrupted the merge of the identities from {from}; run one command at a time"
    )]
    MergeInterrupted {
        /// The Region whose identities were being merged.
        from: Region,
    },
    /// The key policy's compact form is too long.
    #[error("the policy counts as {size} characters, and the limit is {limit}")]
    PolicyTooLarge {
        /// The limit, in characters.
        limit: u32,
        /// The policy's size, as AWS KMS counts it.
        size: u32,
    },
    /// A key policy adds a role that does not exist, and whose name is one letter away from an existing role's.
    #[error("the policy names {arn}, which does not exist, but the role {role} does")]
    MisspelledPolicyPrincipal {
        /// The principal as written.
        arn: String,
        /// The name of the existing role.
        role: String,
    },
    /// A grant names such a role.
    #[error("the grant names {arn}, which does not exist, but the role {role} does")]
    MisspelledGrantPrincipal {
        /// The principal as written.
        arn: String,
        /// The name of the existing role.
        role: String,
    },
}
