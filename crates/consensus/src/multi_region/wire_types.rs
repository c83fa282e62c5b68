//! The requests and responses that couriers exchange between Regions, and the trait that handles them.
//!
//! A *courier* is the task on a Region's leader that delivers messages to another Region. The messages from one Region
//! to another form a *channel*, in which they are numbered in ascending order. The *opposite channel* runs from the
//! receiver back to the sender.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyrum_peers::codec::{self, CodecError};
use keyrum_runtime::BoxFuture;
use keyrum_state::{Caller, CallerDetails, IdentityBacklog, IdentityName, KeyRef, Message};
use keyrum_types::{Region, SealedMaterial};
use serde::{Deserialize, Serialize};

use crate::multi_region::denied_moves::MoveId;

/// A batch of messages from the sending Region's outbox. An empty batch is a probe that queries the receiver's
/// progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// In a batch: the message number that the batch follows. The receiver has committed all messages of the channel
    /// through this number, or they were superseded.
    ///
    /// In a probe: an encoded cursor, which [`Self::probe`] writes and [`Self::reported_cursor`] reads.
    pub after: u64,
    /// The messages with their numbers, in ascending order. Key material is wrapped for the receiving Region.
    pub messages: Vec<(u64, Message)>,
    /// The identity messages in the sender's outbox, if the receiver lacks any. An `Extension` carries this field.
    #[serde(skip)]
    pub backlog: Option<IdentityBacklog>,
}

/// An addition that follows a [`Delivery`] in a request. Add variants only at the end.
#[derive(Serialize, Deserialize)]
pub(crate) enum Extension {
    Backlog(IdentityBacklog),
    /// Follows an empty delivery, and requests the Region's feature level instead of a receipt.
    LevelQuery,
    /// Follows an empty delivery, and requests the description of a denied primary move instead of a receipt. A
    /// caller's encoding omits its details.
    DenialQuery(MoveId, Box<(Caller, CallerDetails)>),
    /// Follows an empty delivery, and requests the family stamp of the Region's key, if it has one, instead of a receipt.
    KeyQuery(KeyRef, KeyLookup),
    /// Follows an empty delivery, and requests [`LastManagers`] instead of a receipt.
    ManagerQuery(ManagerQuery),
}

/// Queries a Region for the users and roles whose deletion would leave one of its keys without a manager.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ManagerQuery {
    /// The users and roles that are about to be deleted.
    pub removed: Vec<IdentityName>,
    /// The ARNs of the keys that need no manager, because their files are about to replace their policies.
    pub exempt_keys: BTreeSet<String>,
}

/// The response to a [`ManagerQuery`]: each such user or role, with the ARN of one of those keys.
pub type LastManagers = BTreeMap<IdentityName, String>;

/// When a Region looks up a key for another Region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyLookup {
    /// At once, linearizably.
    Now,
    /// As soon as the responding node has a key with that ID, or after a few seconds. The key may be stale.
    OncePresent,
}

impl Delivery {
    /// Returns a delivery without messages. If the sender reports its `cursor`, the number of the last message that it
    /// has committed on the opposite channel, the receiver checks it for lost data.
    pub fn probe(cursor: Option<u64>) -> Self {
        // On the wire, 0 means that there is no cursor.
        let after = cursor.map_or(0, |cursor| cursor + 1);
        Self { after, messages: Vec::new(), backlog: None }
    }

    /// Returns the cursor that a probe reports.
    pub fn reported_cursor(&self) -> Option<u64> {
        self.after.checked_sub(1)
    }

    /// Decodes a request with or without an extension.
    pub(crate) fn decode(body: &[u8]) -> Result<(Self, Option<Extension>), CodecError> {
        if let Ok(delivery) = codec::decode(body) {
            return Ok((delivery, None));
        }
        let (delivery, extension) = codec::decode(body)?;
        Ok((delivery, Some(extension)))
    }
}

/// The response to a [`Delivery`], which reports the receiving Region's progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// The receiving Region's log has all messages through this number.
    Committed(u64),
    /// For a batch: there is a gap before the batch, because the receiver has messages only through this number.
    ///
    /// For a probe: the probing Region has lost data. It had acknowledged the opposite channel's messages through this
    /// number, but now reports less progress.
    Missing(u64),
}

/// What a courier knows from the receipts of one Region. Both numbers only grow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryProgress {
    /// The receiving Region has committed all messages through this number.
    pub committed: u64,
    /// The messages through this number are in effect there. Later identities wait for the rest of their backlog.
    pub in_effect: u64,
}

/// A Region's response to a new Region that waits for the *identities*: the cluster's declared accounts, users and
/// roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityProgress {
    /// The responding Region has no identities.
    NoneDeclared,
    /// There are identities, and the responding Region has not queued them for the new Region.
    NotSent,
    /// The new Region has all identities once it has applied the responding Region's messages up to this number.
    SentThrough(u64),
}

/// The callbacks that the service implements for RPCs that this crate cannot handle itself.
pub trait Receiver: Send + Sync + 'static {
    /// Handles a delivery from the Region `from`, which is read from the sending node's certificate.
    ///
    /// After an error, the messages may or may not have been committed, and the courier retries.
    fn receive(self: Arc<Self>, from: Region, delivery: Delivery) -> BoxFuture<'static, Result<Receipt, String>>;

    /// Returns this Region's progress in sending the identities to the new Region `to`.
    fn identity_progress(self: Arc<Self>, to: Region) -> BoxFuture<'static, Result<IdentityProgress, String>>;

    /// Responds to another Region's query about this Region's keys.
    fn last_managers(self: Arc<Self>, query: ManagerQuery) -> BoxFuture<'static, Result<LastManagers, String>>;

    /// Returns the progress of the deliveries to the Region `to`, once it exceeds `known` or after a short wait.
    fn delivery_progress(
        self: Arc<Self>,
        to: Region,
        known: DeliveryProgress,
    ) -> BoxFuture<'static, Option<DeliveryProgress>>;

    /// Returns a version of the domain key, wrapped for this Region, for another node of the Region. Returns `None` if
    /// this node lacks the version. Domain keys never enter the log, so a node without the key file gets them this way.
    fn domain_key(&self, version: u32) -> Option<SealedMaterial>;
}

/// An RPC to another Region failed. The Region may still have committed the messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{region}: {reason}")]
pub struct Undelivered {
    /// The receiving Region.
    pub region: Region,
    /// The cause, as text for the operator.
    pub reason: String,
    /// How long the call waited, if it was sent and then timed out.
    pub timed_out_after: Option<Duration>,
}

impl Undelivered {
    /// Returns whether the node could not decode the request, as when it runs the previous release. A node reports that
    /// only as text, so use the result only to word an error.
    pub fn is_undecodable(&self) -> bool {
        self.reason.contains("failed: corrupt record: ")
    }
}
