//! What a caller asked for, with everything the outside world contributes already filled in.

use std::collections::BTreeSet;

use keyrum_types::{
    AliasName, ConnectionError, Fingerprint, GrantId, KeyId, KeySpec, KeyStoreId, KeyUsage,
    MaterialId, NodeId, Origin, Region, RotationDays, SealedMaterial, UnixMillis, WaitingDays,
};
use serde::{Deserialize, Serialize};

use crate::records::caller::Caller;
use crate::records::family::Message;
use crate::records::key::{KeyRef, NewMaterial};
use crate::records::recovery::RecoveryStep;
use crate::{
    AutomaticRotation, Backend, DomainKeyConfirmation, GrantTerms, Identity, IdentityName,
    ImportTerms, KeyStoreChanges, KeyStoreRef, KeyUse, Resealed,
};

/// Names one proposal for good, so that a retry inside the cluster is recognised.
///
/// Made by the node that took the request; the same id is used for every attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    /// The node that took the request.
    pub node: NodeId,
    /// Which start of that node: a number that grows with every start of the node.
    pub boot: u64,
    /// Counts this boot's proposals from 0.
    pub sequence: u64,
}

/// One entry of a Region's log that carries a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// Recognises a repeated proposal.
    pub request: RequestId,
    /// Who asks. `None` for commands the Region gives itself (`Tick`, ...).
    pub caller: Option<Caller>,
    /// The proposer's own clock when it proposed.
    pub now: UnixMillis,
    /// What is asked.
    pub command: Command,
}

/// A rotation whose date has come, and the material for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueRotation {
    /// Which key.
    pub key: KeyRef,
    /// The date it is for: the key's next one when this was proposed.
    pub due: UnixMillis,
    /// What will be current.
    pub material: NewMaterial,
}

/// A mutation. Imperative: it can still be refused.
///
/// Released variants keep their meaning and their place for good; changed behaviour is a new
/// variant at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Makes a key in the caller's account.
    CreateKey {
        /// The new key's id.
        key: KeyId,
        /// Kind of material.
        spec: KeySpec,
        /// What it may be used for.
        usage: KeyUsage,
        /// Where material comes from.
        origin: Origin,
        /// At most 8192 characters.
        description: String,
        /// The policy's text as sent; `None` for the default policy.
        policy: Option<String>,
        /// Whether the caller switched the lockout check off.
        bypass_lockout_check: bool,
        /// In the order sent; duplicates are for `decide` to refuse.
        tags: Vec<(String, String)>,
        /// `None` while the origin's material is not there.
        material: Option<NewMaterial>,
    },
    /// Lets a key be used.
    EnableKey {
        /// Which key.
        key: KeyRef,
    },
    /// Stops a key from being used.
    DisableKey {
        /// Which key.
        key: KeyRef,
    },
    /// Starts the wait after which a key is deleted.
    ScheduleKeyDeletion {
        /// Which key.
        key: KeyRef,
        /// How long it waits.
        wait: WaitingDays,
    },
    /// Ends that wait; the key comes back disabled.
    CancelKeyDeletion {
        /// Which key.
        key: KeyRef,
    },
    /// Replaces a key's description.
    UpdateKeyDescription {
        /// Which key.
        key: KeyRef,
        /// At most 8192 characters.
        description: String,
    },
    /// Names a key in the caller's account.
    CreateAlias {
        /// The name.
        alias: AliasName,
        /// What it names.
        target: KeyRef,
    },
    /// Lets a name stand for another key.
    UpdateAlias {
        /// The name.
        alias: AliasName,
        /// What it names from now on.
        target: KeyRef,
    },
    /// Takes a name away.
    DeleteAlias {
        /// The name.
        alias: AliasName,
    },
    /// Adds tags or replaces their values.
    TagResource {
        /// Which key.
        key: KeyRef,
        /// In the order sent.
        tags: Vec<(String, String)>,
    },
    /// Removes tags; names that are absent are ignored.
    UntagResource {
        /// Which key.
        key: KeyRef,
        /// Names of tags.
        tag_keys: Vec<String>,
    },
    /// Replaces a key's policy.
    PutKeyPolicy {
        /// Which key.
        key: KeyRef,
        /// The policy's text as sent.
        policy: String,
        /// Whether the caller switched the lockout check off.
        bypass_lockout_check: bool,
    },
    /// Lets time pass: what is due by the Region's clock happens, a bounded number of keys at
    /// a time. Proposed by the leader, only when something is due.
    Tick,
    /// Moves the Region's clock ahead for good. Test clusters only.
    AdvanceClock {
        /// How far, in milliseconds.
        by_ms: u64,
    },
    /// Takes a jump of the Region's clock that a majority's own clocks confirm.
    ConfirmClock {
        /// Each voter's own clock, as it answered the proposer; at most one entry a node.
        clocks: Vec<(NodeId, UnixMillis)>,
        /// How many voters the group has.
        voters: u32,
    },
    /// Switches newer rules on, once every member supports them.
    RaiseFeatureLevel {
        /// The new level; greater than the present one.
        level: u32,
    },
    /// Lets a key be rotated automatically, or changes how often it is.
    EnableKeyRotation {
        /// Which key.
        key: KeyRef,
        /// `None` to keep the period there is, or else the usual one.
        period: Option<RotationDays>,
    },
    /// Stops automatic rotation.
    DisableKeyRotation {
        /// Which key.
        key: KeyRef,
    },
    /// Gives a key new material now.
    RotateKeyOnDemand {
        /// Which key.
        key: KeyRef,
        /// What will be current. Not used for a key whose material is imported: it rotates to what
        /// was imported for that.
        material: NewMaterial,
    },
    /// Carries out rotations that are due by the Region's clock, a bounded number at a time.
    /// Proposed by the leader, only when some are.
    RotateKeys {
        /// At most 256; any after those are left for the next time.
        rotations: Vec<DueRotation>,
    },
    /// Adds a replica key in another Region. The answer comes before the key is there.
    ReplicateKey {
        /// Which primary key.
        key: KeyRef,
        /// Where the replica goes.
        region: Region,
        /// The replica's; at most 8192 characters.
        description: String,
        /// The replica's policy as sent; `None` for the default policy.
        policy: Option<String>,
        /// Whether the caller switched the lockout check off.
        bypass_lockout_check: bool,
        /// The replica's, in the order sent.
        tags: Vec<(String, String)>,
    },
    /// Asks another Region's member to become primary.
    UpdatePrimaryRegion {
        /// Which primary key.
        key: KeyRef,
        /// Where the new primary is.
        to: Region,
    },
    /// Takes what another Region's log has for this one. Proposed by the courier.
    Deliver {
        /// The sending Region.
        from: Region,
        /// All of the channel's messages through this number were taken before, or replaced.
        after: u64,
        /// With their numbers, ascending; material sealed for this Region.
        messages: Vec<(u64, Message)>,
    },
    /// Forgets what another Region's log has taken. Proposed by the courier.
    Delivered {
        /// The receiving Region.
        to: Region,
        /// It has taken all through this number.
        through: u64,
    },
    /// Notes when keys were last used, as nodes saw it. The Region's own.
    RecordKeyUses {
        /// At most [`crate::KEY_USES_MAX`]; what is not news is skipped.
        uses: Vec<KeyUse>,
    },
    /// Gives a key of origin EXTERNAL material that a caller brought.
    ImportKeyMaterial {
        /// Which key.
        key: KeyRef,
        /// The version, named by the key and the bytes.
        material: NewMaterial,
        /// What the caller said about it.
        terms: ImportTerms,
    },
    /// Takes imported material away.
    DeleteImportedKeyMaterial {
        /// Which key.
        key: KeyRef,
        /// Which version; the current one if `None`.
        material: Option<MaterialId>,
    },
    /// Makes the AWS managed key that an alias of the caller's account stands for. Does nothing if
    /// the alias names a key already, so that of several at once one is made.
    CreateManagedKey {
        /// The alias, under `alias/aws/`.
        alias: AliasName,
        /// The new key's id.
        key: KeyId,
        /// What the key is for.
        description: String,
        /// The policy's text.
        policy: String,
        /// Its first material.
        material: NewMaterial,
    },
    /// Makes a key as a fixture describes it, with material that was given. The Region's own; for
    /// tests only.
    SeedKey {
        /// Which key.
        key: KeyRef,
        /// Kind of material.
        spec: KeySpec,
        /// What it may be used for.
        usage: KeyUsage,
        /// Where material comes from.
        origin: Origin,
        /// At most 8192 characters.
        description: String,
        /// The policy's text; `None` for the default policy.
        policy: Option<String>,
        /// In the order given.
        tags: Vec<(String, String)>,
        /// Oldest first; the last is current. More than one only of symmetric keys.
        materials: Vec<NewMaterial>,
        /// Automatic rotation that is on from the start.
        rotation: Option<AutomaticRotation>,
    },
    /// Allows somebody the use of a key. Does nothing if the caller's account gave the same name and
    /// terms before.
    CreateGrant {
        /// Which key.
        key: KeyRef,
        /// The new grant's id.
        grant: GrantId,
        /// What it says.
        terms: GrantTerms,
    },
    /// Ends a grant; for those whom the grant itself lets do that.
    RetireGrant {
        /// Which key.
        key: KeyRef,
        /// Which of its grants.
        grant: GrantId,
    },
    /// Ends a grant; for those who may do that to the key.
    RevokeGrant {
        /// Which key.
        key: KeyRef,
        /// Which of its grants.
        grant: GrantId,
    },
    /// Makes an identity, or replaces the one of its name. The Region's own.
    PutIdentity {
        /// The whole identity; its dates are filled in.
        identity: Identity,
        /// The number of its last change that the author saw, 0 if there was no such identity;
        /// `None` for whatever there is.
        expected: Option<u64>,
    },
    /// Takes an identity away. The Region's own.
    DeleteIdentity {
        /// Which.
        name: IdentityName,
        /// As for PutIdentity.
        expected: Option<u64>,
    },
    /// Has another Region told of every identity from then on. The Region's own.
    ShareIdentities {
        /// Which Region.
        with: Region,
    },
    /// Makes a new version of the domain key known, which nodes are to have before it seals. The
    /// Region's own, like all commands about the domain key.
    AnnounceDomainKey {
        /// Its number, the one after the newest.
        version: u32,
        /// Names its secret.
        fingerprint: Fingerprint,
        /// Names the first version's.
        first: Fingerprint,
    },
    /// Notes what a node says of a version of the domain key.
    ConfirmDomainKey {
        /// Which version.
        version: u32,
        /// Names its secret.
        fingerprint: Fingerprint,
        /// Which node.
        node: NodeId,
        /// What it says.
        what: DomainKeyConfirmation,
    },
    /// Has everything sealed under the version that was announced, from then on.
    ActivateDomainKey {
        /// Which version.
        version: u32,
        /// The group's members, as its leader knows them: all must have confirmed.
        members: BTreeSet<NodeId>,
    },
    /// Takes an announcement back.
    AbandonDomainKey {
        /// Of which version.
        version: u32,
    },
    /// Replaces sealings by others of the same secrets.
    ResealSecrets {
        /// At most [`crate::RESEALED_MAX`] sealings; any after those are left for the next time.
        resealed: Vec<Resealed>,
    },
    /// Has nodes forget what a retired version of the domain key once sealed.
    WithdrawDomainKey {
        /// Which version.
        version: u32,
    },
    /// Ends a withdrawn version of the domain key.
    DestroyDomainKey {
        /// Which version.
        version: u32,
        /// As for ActivateDomainKey.
        members: BTreeSet<NodeId>,
    },
    /// Makes a custom key store in the caller's account, disconnected.
    CreateCustomKeyStore {
        /// The new store's id.
        store: KeyStoreId,
        /// Its name.
        name: String,
        /// What is behind it, as a node found it.
        backend: Backend,
    },
    /// Changes a custom key store.
    UpdateCustomKeyStore {
        /// Which store.
        store: KeyStoreId,
        /// What changes.
        changes: KeyStoreChanges,
    },
    /// Takes a custom key store without keys away.
    DeleteCustomKeyStore {
        /// Which store.
        store: KeyStoreId,
    },
    /// Has a custom key store connected, by whichever node comes to it.
    ConnectCustomKeyStore {
        /// Which store.
        store: KeyStoreId,
        /// The password that a cluster's crypto user is to have from then on, sealed.
        next_password: Option<SealedMaterial>,
    },
    /// Has a custom key store disconnected.
    DisconnectCustomKeyStore {
        /// Which store.
        store: KeyStoreId,
    },
    /// Ends what ConnectCustomKeyStore or DisconnectCustomKeyStore began. The Region's own.
    SettleKeyStore {
        /// Which store.
        store: KeyStoreRef,
        /// Which attempt has ended.
        attempt: u64,
        /// Why it could not be connected; `None` if it was, or is disconnected.
        failure: Option<ConnectionError>,
    },
    /// Makes a key in a custom key store. In the API this is CreateKey.
    CreateStoredKey {
        /// The new key's id.
        key: KeyId,
        /// AWS_CLOUDHSM or EXTERNAL_KEY_STORE.
        origin: Origin,
        /// At most 8192 characters.
        description: String,
        /// The policy's text as sent; `None` for the default policy.
        policy: Option<String>,
        /// Whether the caller switched the lockout check off.
        bypass_lockout_check: bool,
        /// In the order sent.
        tags: Vec<(String, String)>,
        /// Its own material, the inner one of two layers.
        material: NewMaterial,
        /// Which store.
        store: KeyStoreId,
        /// What the key manager behind a proxy calls its key, which a node found good.
        external: Option<String>,
    },
    /// Notes what became of clusters' keys whose KMS keys were deleted. The Region's own.
    EndBackingKeys {
        /// Each with whether it was destroyed; at most [`crate::BACKING_KEYS_MAX`].
        ended: Vec<(KeyRef, bool)>,
    },
    /// Goes on with another Region after one of the two has lost a part of its log. The Region's own.
    ReuniteRegions {
        /// Which Region.
        with: Region,
        /// It has taken all messages of this one through this number.
        heard: u64,
        /// This one has told it that all of its messages through this number were taken.
        told: u64,
    },
    /// Tells another Region again of keys that both have, after it has lost a part of its log. The Region's own.
    TellAgain {
        /// Which Region.
        to: Region,
        /// Which keys; at most [`crate::TOLD_AGAIN_MAX`].
        keys: Vec<KeyRef>,
    },
    /// Takes one step of an operator's recovery procedure. The Region's own.
    Recover {
        /// The step.
        step: RecoveryStep,
    },
}

impl Command {
    /// Every result of [`name`](Self::name), in alphabetical order.
    pub const NAMES: &[&str] = &[
        "AbandonDomainKey",
        "ActivateDomainKey",
        "AdvanceClock",
        "AnnounceDomainKey",
        "CancelKeyDeletion",
        "ConfirmClock",
        "ConfirmDomainKey",
        "ConnectCustomKeyStore",
        "CreateAlias",
        "CreateCustomKeyStore",
        "CreateGrant",
        "CreateKey",
        "CreateManagedKey",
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

    /// The API operation's name, or the Region's own command's.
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
            Self::SettleKeyStore { .. } => "SettleKeyStore",
            Self::CreateStoredKey { .. } => "CreateKey",
            Self::EndBackingKeys { .. } => "EndBackingKeys",
            Self::ReuniteRegions { .. } => "ReuniteRegions",
            Self::TellAgain { .. } => "TellAgain",
            Self::Recover { .. } => "Recover",
        }
    }
}
