//! What couriers carry between Regions, and who takes it.

use std::sync::Arc;

use keyrum_runtime::BoxFuture;
use keyrum_state::Message;
use keyrum_types::{Region, SealedMaterial};
use serde::{Deserialize, Serialize};

/// Messages of another Region's outbox. Without any it only asks how far this Region has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// All of the channel's messages through this number were taken before, or replaced. Without messages: one more
    /// than the number of the last message that the asking Region has taken of the asked one's, or 0 to say nothing.
    pub after: u64,
    /// With their numbers, ascending; material wrapped for the receiving Region.
    pub messages: Vec<(u64, Message)>,
}

/// How far the receiving Region has come with the sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// Its log has all through this number.
    Taken(u64),
    /// The delivery began after a later message than the last one it has, which is this one. To a question: the
    /// asking Region had taken all through this number, and does not know any more.
    Missing(u64),
}

/// A Region's response to a new Region that waits for the identities.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityProgress {
    /// The responding Region has no identities.
    NoneDeclared,
    /// There are identities, and the responding Region has not queued them for the new Region.
    NotSent,
    /// The new Region has all identities once it has applied the responding Region's messages up to this number.
    SentThrough(u64),
}

/// Takes what couriers of other Regions bring, and gives what only the service has.
pub trait Receiver: Send + Sync + 'static {
    /// Takes a delivery of the Region `from`, as its node's certificate names it. An error says
    /// why nothing is known to be taken; the courier repeats.
    fn receive(
        self: Arc<Self>,
        from: Region,
        delivery: Delivery,
    ) -> BoxFuture<'static, Result<Receipt, String>>;

    /// Returns how far the identities have been sent to the new Region `to`.
    fn identity_progress(
        self: Arc<Self>,
        to: Region,
    ) -> BoxFuture<'static, Result<IdentityProgress, String>>;

    /// A version of the domain key for another node of this Region, wrapped for the Region; `None` if
    /// it is not here. It never enters the log, so this is how a node without the file gets it.
    fn domain_key(&self, version: u32) -> Option<SealedMaterial>;
}

/// Why a delivery has no receipt. It may have been taken all the same.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{region}: {reason}")]
pub struct Undelivered {
    /// The receiving Region.
    pub region: Region,
    /// Why, for the operator.
    pub reason: String,
}
