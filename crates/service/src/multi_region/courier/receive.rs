//! Receives batches of messages (*deliveries*) from other Regions, and commits them to this Region's log.
//!
//! The messages from each Region are numbered. The channel's `cursor` is the number of the last message that this
//! Region has applied, and its `delivered` is the number of the last message of this Region that the other Region has
//! acknowledged. A delivery's `after` is the number of the message that precedes its first one.

use std::sync::{Arc, Weak};

use keyrum_consensus::{
    Delivery, DeliveryProgress, IdentityProgress, LastManagers, ManagerQuery, ReadError, ReadMode, Receipt, Receiver,
};
use keyrum_runtime::BoxFuture;
use keyrum_state::{Channel, Command, FEATURE_LEVEL_SUPPORTED, Feature, Message, Refusal, command, decide};
use keyrum_types::{CodeProbe, Mechanism, Region, SealedMaterial};

use crate::multi_region::Replication;
use crate::{Inner, ServiceError};

/// Why a delivery was not committed. The sender receives the text.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    /// No retry can succeed.
    #[error("{}", Refusal::RegionRemoved { region: _0.clone() })]
    SenderRemoved(Region),
    /// A retry succeeds only after an operator has repaired the Region keys.
    #[error("{0}")]
    CannotUnwrap(String),
    #[error("replication messages are held until every node of {0} is upgraded to a version that can read them")]
    AwaitsUpgrade(Region),
    #[error("deliveries are paused for a moment, while a backup begins")]
    PausedForBackup,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Commit(ServiceError),
}

/// Handles the RPCs that the Raft group passes to the service, such as deliveries from other Regions.
///
/// The reference is weak to avoid a cycle: the group owns this receiver, and the service owns the group.
pub(crate) struct DeliveryReceiver(pub(crate) Weak<Inner>);

impl Receiver for DeliveryReceiver {
    fn receive(self: Arc<Self>, from: Region, delivery: Delivery) -> BoxFuture<'static, Result<Receipt, String>> {
        Box::pin(async move {
            let inner = self.0.upgrade().ok_or("the node has shut down")?;
            let replication = &inner.operations.replication;
            // Look up the sender if it is unknown, because the replies to its messages must reach it.
            replication.is_known_region(&from).await;
            replication.accept_delivery(from, delivery).await.map_err(|error| error.to_string())
        })
    }

    fn identity_progress(self: Arc<Self>, to: Region) -> BoxFuture<'static, Result<IdentityProgress, String>> {
        Box::pin(async move {
            let inner = self.0.upgrade().ok_or("the node has shut down")?;
            inner.operations.identities.identity_progress(&to).await
        })
    }

    fn last_managers(self: Arc<Self>, query: ManagerQuery) -> BoxFuture<'static, Result<LastManagers, String>> {
        Box::pin(async move {
            let inner = self.0.upgrade().ok_or("the node has shut down")?;
            inner.operations.identities.last_managers_here(query).await
        })
    }

    fn delivery_progress(
        self: Arc<Self>,
        to: Region,
        known: DeliveryProgress,
    ) -> BoxFuture<'static, Option<DeliveryProgress>> {
        Box::pin(async move {
            let receipts = self.0.upgrade()?.operations.replication.couriers.receipts.clone();
            Some(receipts.progress_beyond(&to, known).await)
        })
    }

    fn domain_key(&self, version: u32) -> Option<SealedMaterial> {
        self.0.upgrade()?.operations.secrets.wrap_version_for_peer(version)
    }
}

impl Replication {
    /// Commits a delivery from another Region to this Region's log. Returns `Committed` with the number of the last
    /// message that this Region has, or `Missing` if there is a gap before the delivery.
    async fn accept_delivery(self: &Arc<Self>, from: Region, delivery: Delivery) -> Result<Receipt, ReceiveError> {
        let group = &self.group;
        if group.state().is_removed(&from) {
            return Err(ReceiveError::SenderRemoved(from));
        }
        if delivery.messages.is_empty() {
            return Ok(self.respond_to_probe(&from, delivery.reported_cursor()).await?);
        }
        if self.backups.are_deliveries_paused() {
            return Err(ReceiveError::PausedForBackup);
        }
        let Delivery { after, mut messages, backlog } = delivery;

        // Messages that this node has applied are committed, so they need not be proposed again.
        let mut cursor = group.state().channel(&from).cursor;
        if after > cursor {
            // This node may merely be behind. A real gap is reported here, because the log would reject every retry.
            cursor = self.latest_channel(&from).await?.cursor;
            if after > cursor {
                return Ok(Receipt::Missing(cursor));
            }
        }
        CodeProbe::DeliveryRepeated.hit_if(|| messages.first().is_some_and(|(number, _)| *number <= cursor));
        if !self.world.switches().is_off(Mechanism::ExactlyOnce) {
            messages.retain(|(number, _)| *number > cursor);
        }

        let cursor = if self.faults.hold().duration().is_zero() || messages.is_empty() {
            cursor
        } else {
            self.hold_back(&from, after, &mut messages).await?
        };
        let Some(&(last_number, _)) = messages.last() else {
            return Ok(Receipt::Committed(cursor));
        };

        let level = self.latest_feature_level().await?;
        if messages.iter().any(|(_, message)| message.level() > level) {
            return Err(ReceiveError::AwaitsUpgrade(group.region().clone()));
        }

        // Re-encrypt the messages' secrets under this Region's domain key, and commit the messages.
        let replication = self.clone();
        let sender = from.clone();
        let unwrap = move || replication.unwrap_batch(&sender, &messages);
        let messages = self.world.blocking.run(unwrap).await.map_err(ReceiveError::CannotUnwrap)?;
        let backlog = if Feature::AtomicIdentities.applies_at(level) { backlog } else { None };
        let deliver = command::Deliver { from, after, messages }.with_backlog(backlog);
        match self.log.propose_as_region(deliver).await {
            Ok(events) => {
                // Requests from the other Region count towards this Region's request quotas.
                self.quotas.charge_remote_requests(&events);
                Ok(Receipt::Committed(last_number))
            }
            Err(ServiceError::Refused(Refusal::MessagesMissing { cursor, .. })) => Ok(Receipt::Missing(cursor)),
            Err(error) => Err(ReceiveError::Commit(error)),
        }
    }

    /// Responds to an empty delivery, a *probe*. Any response confirms that this Region has a quorum.
    ///
    /// The response is `Missing` if `sender_cursor` shows that the sender has lost messages that it had acknowledged.
    async fn respond_to_probe(&self, from: &Region, sender_cursor: Option<u64>) -> Result<Receipt, ReadError> {
        let channel = self.latest_channel(from).await?;
        Ok(match sender_cursor {
            Some(sender_cursor) if sender_cursor < channel.delivered => Receipt::Missing(channel.delivered),
            _ => Receipt::Committed(channel.cursor),
        })
    }

    /// Returns this Region's message sequence numbers for another Region, from a linearizable read.
    async fn latest_channel(&self, peer: &Region) -> Result<Channel, ReadError> {
        let state = self.group.read(ReadMode::Linearizable).await?;
        Ok(state.channel(peer))
    }

    /// Returns this Region's feature level, even if this node has not applied the entry that raised it.
    async fn latest_feature_level(&self) -> Result<u32, ReadError> {
        if self.group.state().feature_level() == FEATURE_LEVEL_SUPPORTED {
            return Ok(FEATURE_LEVEL_SUPPORTED);
        }
        let state = self.group.read(ReadMode::Linearizable).await?;
        Ok(state.feature_level())
    }

    /// Truncates a delivery before the first message that the `hold_transient` setting delays to prolong a transient
    /// key state. Returns the number of the last message already received.
    async fn hold_back(&self, from: &Region, after: u64, messages: &mut Vec<(u64, Message)>) -> Result<u64, ReadError> {
        // Read the latest state, because the sender would mistake a stale cursor for a log loss.
        let state = self.group.read(ReadMode::Linearizable).await?;

        let deliver = Command::Deliver(command::Deliver { from: from.clone(), after, messages: messages.clone() });
        // Hold nothing back from a delivery that would be rejected, so that the state machine rejects it.
        let now = self.world.clock.now();
        let events = decide(&state, None, now, &deliver).unwrap_or_default();
        if let Some(held) = self.faults.hold().first_held(&state, &events) {
            messages.retain(|(number, _)| *number < held);
        }
        Ok(state.channel(from).cursor)
    }
}
