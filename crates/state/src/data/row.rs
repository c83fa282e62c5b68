//! The rows that a state consists of, and the names that identify them.
//!
//! A *row* is one entry of a Region's replicated state. A snapshot lists all rows, and the state *digest* is the sum of
//! their hashes.

use std::sync::Arc;

use keyrum_types::planted::{self, Bug};
use keyrum_types::{AccountId, AliasName, GrantId, NodeId, Region, UnixMillis, byte_string};
use serde::{Deserialize, Serialize};

use crate::data::catch_up::CatchUp;
use crate::data::channel::Channel;
use crate::data::domain_key::DomainKeyVersion;
use crate::data::family::{AwaitedImport, Family, Message, Stamp};
use crate::data::grant::Grant;
use crate::data::identity::{IdentityName, IdentityReplicationState, IdentityRow, IdentityUpdate};
use crate::data::import::Imports;
use crate::data::key::{Alias, Key, KeyRef};
use crate::data::key_store::{BackingKeyLink, KeyStore, KeyStoreRef};
use crate::data::last_use::LastUse;
use crate::data::recovery::LogLoss;
use crate::data::rotation::Rotation;
use crate::data::stack::StackResource;

/// One entry of the state. Snapshots and the digest are built from encoded rows, so released variants must never change
/// their meaning or position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Row {
    Registers(Registers),
    Key(Arc<Key>),
    Alias {
        account: AccountId,
        name: AliasName,
        alias: Alias,
    },
    DedupWindow {
        node: NodeId,
        window: DedupWindow,
    },
    RequestOutcome {
        node: NodeId,
        sequence: u64,
        #[serde(with = "byte_string")]
        outcome: Arc<[u8]>,
    },
    /// Absent until the key is first rotated or configured for rotation.
    Rotation {
        key: KeyRef,
        rotation: Arc<Rotation>,
    },
    /// This Region's copy of the data that a multi-Region primary key shares with its replicas.
    Family {
        key: KeyRef,
        family: Arc<Family>,
    },
    /// The tombstone of a deleted multi-Region key. There is one for each family (a primary with its replicas) that
    /// used the key's ID. `incarnation` distinguishes the deleted key from a later one of that family in this Region.
    MemberTombstone {
        key: KeyRef,
        incarnation: Stamp,
    },
    /// The counters of the messages that are exchanged with another Region.
    Channel {
        with: Region,
        channel: Channel,
    },
    QueuedMessage {
        to: Region,
        number: u64,
        message: Arc<Message>,
    },
    /// Absent until a use of the key is recorded.
    LastUse {
        key: KeyRef,
        last: LastUse,
    },
    /// Absent until something is imported into the key.
    Imports {
        key: KeyRef,
        imports: Arc<Imports>,
    },
    /// Present only while a version of key material still has to be imported in the Regions of a multi-Region key.
    AwaitedImport {
        key: KeyRef,
        awaited: Arc<AwaitedImport>,
    },
    Grant(Arc<Grant>),
    Identity(Arc<IdentityRow>),
    /// Absent before the first identity.
    IdentityReplication(IdentityReplicationState),
    /// The tombstone of an identity, by its lowercase name. Below feature level 11, only the home Region has these.
    DeletedIdentity {
        name: IdentityName,
        revision: u64,
    },
    /// Absent until the domain key is first rotated.
    DomainKey {
        version: u32,
        info: DomainKeyVersion,
    },
    KeyStore(Arc<KeyStore>),
    /// The link from a key in a custom key store to its backing key in that store.
    BackingKeyLink {
        key: KeyRef,
        stored: Arc<BackingKeyLink>,
    },
    /// One for each Region that an operator removed, with the cluster's first (default) Region after the removal.
    RemovedRegion {
        region: Region,
        first: Region,
    },
    /// Present from a log loss until this Region's message numbers have been compared with every other Region's.
    LogLoss(Arc<LogLoss>),
    /// Marks a new Region, until it confirms that it has received the cluster's identities.
    NewRegion,
    /// Marks a Region whose identities may lack the tombstones of an earlier release, until it is next reconciled.
    IncompleteTombstones,
    /// Present while the identity messages from another Region do not add up to a complete revision.
    CatchUp {
        from: Region,
        catch_up: CatchUp,
    },
    /// A version of an identity that has arrived from another Region, but is not in effect yet.
    StagedIdentity {
        from: Region,
        update: Arc<IdentityUpdate>,
    },
    /// The feature level before an upgrade, until every other Region is known to have reached this Region's level.
    UpgradedFrom(u32),
    StackResource(Box<StackResource>),
    /// A `MemberTombstone` with the time of the deletion. A key and family have at most one row of either variant.
    MemberTombstoneWithTime {
        key: KeyRef,
        incarnation: Stamp,
        deleted_at: UnixMillis,
    },
}

impl Row {
    /// Returns whether snapshots and the digest omit this row. That happens only under a planted bug, a deliberate
    /// defect that tests enable.
    pub(crate) fn is_omitted(&self) -> bool {
        planted::is(Bug::RequestsForgotten) && matches!(self, Self::DedupWindow { .. } | Self::RequestOutcome { .. })
    }
}

/// Identifies a row, for removing it from the state.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RowName<'a> {
    Key(KeyRef),
    Alias(AccountId, &'a AliasName),
    DedupWindow(NodeId),
    RequestOutcome(NodeId, u64),
    Rotation(KeyRef),
    Family(KeyRef),
    RemovedRegion(&'a Region),
    QueuedMessage(&'a Region, u64),
    LastUse(KeyRef),
    Imports(KeyRef),
    AwaitedImport(KeyRef),
    Grant(KeyRef, GrantId),
    Identity(&'a IdentityName),
    /// The name must be in lowercase.
    DeletedIdentity(&'a IdentityName),
    DomainKey(u32),
    KeyStore(KeyStoreRef),
    BackingKeyLink(KeyRef),
    LogLoss,
    NewRegion,
    IncompleteTombstones,
    CatchUp(&'a Region),
    StagedIdentity(&'a Region, &'a IdentityName),
    UpgradedFrom,
    StackResource(&'a str),
}

/// What remains of a deleted member of a multi-Region key's family.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberTombstone {
    /// The family's version number when the member joined.
    pub(crate) incarnation: Stamp,
    /// `None` for a primary, and for a replica that was deleted below [`crate::Feature::StoredDeletionTimes`].
    pub(crate) deleted_at: Option<UnixMillis>,
}

impl MemberTombstone {
    pub(crate) fn to_row(self, key: KeyRef) -> Row {
        let Self { incarnation, deleted_at } = self;
        match deleted_at {
            Some(deleted_at) => Row::MemberTombstoneWithTime { key, incarnation, deleted_at },
            None => Row::MemberTombstone { key, incarnation },
        }
    }
}

/// The Region-wide values, which the state stores together in one row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registers {
    pub(crate) region: Region,
    /// The latest accepted timestamp of any proposal.
    pub(crate) clock_base: UnixMillis,
    /// The total time by which `AdvanceClock` has moved the clock forward, in milliseconds.
    pub(crate) clock_offset_ms: u64,
    pub(crate) feature_level: u32,
}

/// The bookkeeping for one node in the request deduplication table; see `dedup`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DedupWindow {
    /// The highest boot number, which counts the node's starts, in any request of the node.
    pub(crate) boot: u64,
    /// The lowest sequence number that is still accepted. The outcomes of earlier requests were evicted.
    pub(crate) floor: u64,
    /// The number of recorded outcomes.
    pub(crate) outcomes: u32,
    /// The total size of the recorded outcomes, in bytes.
    pub(crate) bytes: u64,
    /// The value of [`Registers::clock_base`] at the node's last proposal.
    pub(crate) last_used: UnixMillis,
}
