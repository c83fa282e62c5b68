//! The commands in a Region's Raft log. A command contains every input that it needs, such as random IDs and key
//! material, so applying it is deterministic.
//!
//! Secrets in commands are *sealed*, which means encrypted under the *domain key*, the Region's versioned root key.
//! Regions exchange numbered messages: the sender queues them in its *outbox*, and its *courier* task delivers them to
//! the receiver's log.

mod payloads;

use std::collections::BTreeSet;

use keyrum_types::{AccountId, NodeId, SealedMaterial, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::caller::Caller;
use crate::data::catch_up::IdentityBacklog;
use crate::data::domain_key::SecretBinding;
use crate::data::key::KeyRef;
pub use payloads::*;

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

impl Deliver {
    /// Returns the command that applies this batch, with the sender's backlog if there is one.
    pub fn with_backlog(self, backlog: Option<IdentityBacklog>) -> Command {
        match backlog {
            Some(backlog) => DeliverWithBacklog { batch: self, backlog }.into(),
            None => self.into(),
        }
    }
}

impl Command {
    /// Returns the existing key on which a caller's command acts, if it names one.
    pub fn target_key(&self) -> Option<KeyRef> {
        match self {
            Self::EnableKey(EnableKey { key })
            | Self::DisableKey(DisableKey { key })
            | Self::ScheduleKeyDeletion(ScheduleKeyDeletion { key, .. })
            | Self::CancelKeyDeletion(CancelKeyDeletion { key })
            | Self::UpdateKeyDescription(UpdateKeyDescription { key, .. })
            | Self::TagResource(TagResource { key, .. })
            | Self::UntagResource(UntagResource { key, .. })
            | Self::PutKeyPolicy(PutKeyPolicy { key, .. })
            | Self::EnableKeyRotation(EnableKeyRotation { key, .. })
            | Self::DisableKeyRotation(DisableKeyRotation { key })
            | Self::RotateKeyOnDemand(RotateKeyOnDemand { key, .. })
            | Self::ReplicateKey(ReplicateKey { key, .. })
            | Self::UpdatePrimaryRegion(UpdatePrimaryRegion { key, .. })
            | Self::ImportKeyMaterial(ImportKeyMaterial { key, .. })
            | Self::DeleteImportedKeyMaterial(DeleteImportedKeyMaterial { key, .. })
            | Self::CreateGrant(CreateGrant { key, .. })
            | Self::RetireGrant(RetireGrant { key, .. })
            | Self::RevokeGrant(RevokeGrant { key, .. }) => Some(*key),
            Self::CreateAlias(CreateAlias { target, .. }) | Self::UpdateAlias(UpdateAlias { target, .. }) => {
                Some(*target)
            }
            Self::StartHeldRotation(held) => Some(held.rotation.key),
            _ => None,
        }
    }
}

/// Who may propose a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proposer {
    /// A caller of the KMS API. The proposal must name the caller.
    Api,
    /// The Region itself, for scheduled work or for an operator. The proposal must not have a caller.
    Internal,
}

/// The payload of a command that can contain sealed secrets.
pub(crate) trait WithSecrets {
    /// Returns every sealed secret, including empty ones.
    fn secrets(&self) -> Vec<&SealedMaterial>;

    /// Returns the secrets that can be resealed, with their bindings. `account` is the caller's account.
    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)>;
}

/// Defines [`Command`] and its properties from one row per payload.
macro_rules! commands {
    (@name $payload:ident) => { stringify!($payload) };
    (@name $payload:ident $released:literal) => { $released };
    (@with_secrets $payload:ident) => { Some($payload) };
    (@no_secrets $payload:ident) => {{ let _ = $payload; None }};
    ($($payload:ident: $proposer:ident, $secrets:ident $(, released as $released:literal)?;)*) => {
        /// A requested change to the state. Unlike an [`Event`](crate::Event), a command can still be rejected.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $(#[doc = concat!("See [`", stringify!($payload), "`].")] $payload($payload),)*
        }

        $(impl From<$payload> for Command {
            fn from(payload: $payload) -> Self {
                Self::$payload(payload)
            }
        })*

        impl Command {
            /// Returns the name under which the command appears in the history. For a command with a caller, this is
            /// also the action that policies must allow.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$payload(_) => commands!(@name $payload $($released)?),)*
                }
            }

            /// Returns every possible result of [`name`](Self::name).
            pub fn names() -> BTreeSet<&'static str> {
                [$(commands!(@name $payload $($released)?)),*].into()
            }

            pub(crate) fn proposer(&self) -> Proposer {
                match self {
                    $(Self::$payload(_) => Proposer::$proposer,)*
                }
            }

            pub(crate) fn with_secrets(&self) -> Option<&dyn WithSecrets> {
                match self {
                    $(Self::$payload(payload) => commands!(@$secrets payload),)*
                }
            }

            pub(crate) fn with_secrets_mut(&mut self) -> Option<&mut dyn WithSecrets> {
                match self {
                    $(Self::$payload(payload) => commands!(@$secrets payload),)*
                }
            }
        }
    };
}

// The log stores a command's position, so add rows only at the end. A released command never changes its meaning.
commands! {
    CreateKey: Api, with_secrets;
    EnableKey: Api, no_secrets;
    DisableKey: Api, no_secrets;
    ScheduleKeyDeletion: Api, no_secrets;
    CancelKeyDeletion: Api, no_secrets;
    UpdateKeyDescription: Api, no_secrets;
    CreateAlias: Api, no_secrets;
    UpdateAlias: Api, no_secrets;
    DeleteAlias: Api, no_secrets;
    TagResource: Api, no_secrets;
    UntagResource: Api, no_secrets;
    PutKeyPolicy: Api, no_secrets;
    Tick: Internal, no_secrets;
    AdvanceClock: Internal, no_secrets;
    ConfirmClock: Internal, no_secrets;
    RaiseFeatureLevel: Internal, no_secrets;
    EnableKeyRotation: Api, no_secrets;
    DisableKeyRotation: Api, no_secrets;
    RotateKeyOnDemand: Api, with_secrets;
    RotateKeys: Internal, with_secrets;
    ReplicateKey: Api, no_secrets;
    UpdatePrimaryRegion: Api, no_secrets;
    Deliver: Internal, with_secrets;
    Delivered: Internal, no_secrets;
    RecordKeyUses: Internal, no_secrets;
    ImportKeyMaterial: Api, with_secrets;
    DeleteImportedKeyMaterial: Api, no_secrets;
    CreateManagedKey: Api, with_secrets;
    SeedKey: Internal, with_secrets;
    CreateGrant: Api, no_secrets;
    RetireGrant: Api, no_secrets;
    RevokeGrant: Api, no_secrets;
    PutIdentity: Internal, with_secrets;
    DeleteIdentity: Internal, no_secrets;
    ShareIdentities: Internal, no_secrets;
    AnnounceDomainKey: Internal, no_secrets;
    ConfirmDomainKey: Internal, no_secrets;
    ActivateDomainKey: Internal, no_secrets;
    AbandonDomainKey: Internal, no_secrets;
    ResealSecrets: Internal, with_secrets;
    WithdrawDomainKey: Internal, no_secrets;
    DestroyDomainKey: Internal, no_secrets;
    CreateCustomKeyStore: Api, with_secrets;
    UpdateCustomKeyStore: Api, with_secrets;
    DeleteCustomKeyStore: Api, no_secrets;
    ConnectCustomKeyStore: Api, with_secrets;
    DisconnectCustomKeyStore: Api, no_secrets;
    FinishKeyStoreAttempt: Internal, no_secrets, released as "SettleKeyStore";
    CreateKeyInStore: Api, with_secrets, released as "CreateKey";
    FinishBackingKeyCleanup: Internal, no_secrets, released as "EndBackingKeys";
    ResumeChannel: Internal, no_secrets, released as "ReuniteRegions";
    ResendKeys: Internal, no_secrets, released as "TellAgain";
    Recover: Internal, with_secrets;
    DeferMessages: Internal, no_secrets;
    ChangeIdentities: Internal, with_secrets;
    DeliverWithBacklog: Internal, with_secrets, released as "Deliver";
    StartHeldRotation: Api, with_secrets, released as "RotateKeyOnDemand";
    CompleteRotations: Internal, no_secrets;
    RecordStackResources: Internal, no_secrets;
    SeedKeySettings: Internal, no_secrets;
    SeedIdentities: Internal, with_secrets;
    UpdateVpcService: Api, with_secrets, released as "UpdateCustomKeyStore";
}
