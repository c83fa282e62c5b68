//! Takes what couriers of other Regions bring.

use std::sync::{Arc, Weak};

use keyrum_consensus::{Delivery, IdentityProgress, ReadMode, Receipt, Receiver};
use keyrum_runtime::BoxFuture;
use keyrum_state::{Channel, Command, Message, Refusal, decide};
use keyrum_types::{Region, SealedMaterial};

use crate::{Inner, Service, ServiceError};

/// Takes what couriers of other Regions bring. Weak: the group holds it, and the service the group.
pub(crate) struct Desk(pub(crate) Weak<Inner>);

impl Receiver for Desk {
    fn receive(
        self: Arc<Self>,
        from: Region,
        delivery: Delivery,
    ) -> BoxFuture<'static, Result<Receipt, String>> {
        Box::pin(async move {
            let inner = self.0.upgrade().ok_or("the node has shut down")?;
            let service = Service { inner };
            // The answers go there.
            service.knows(&from).await;
            service.take(from, delivery).await
        })
    }

    fn identity_progress(
        self: Arc<Self>,
        to: Region,
    ) -> BoxFuture<'static, Result<IdentityProgress, String>> {
        Box::pin(async move {
            let inner = self.0.upgrade().ok_or("the node has shut down")?;
            Service { inner }.identity_progress(&to).await
        })
    }

    fn domain_key(&self, version: u32) -> Option<SealedMaterial> {
        self.0.upgrade()?.lend_version(version)
    }
}

impl Service {
    /// Has this Region's log take what another Region's courier brings.
    async fn take(&self, from: Region, delivery: Delivery) -> Result<Receipt, String> {
        let group = &self.inner.group;
        let Delivery {
            after,
            mut messages,
        } = delivery;
        if group.state().is_removed(&from) {
            return Err(Refusal::RegionRemoved { region: from }.to_string());
        }
        if !messages.is_empty() && self.inner.backups.pauses_deliveries() {
            return Err("deliveries are paused for a moment, while a backup begins".to_owned());
        }
        if messages.is_empty() {
            // Asked whether this Region is there: it is if it has a quorum.
            let channel = self.newest_channel(&from).await?;
            return Ok(match after.checked_sub(1) {
                Some(taken) if taken < channel.delivered => Receipt::Missing(channel.delivered),
                _ => Receipt::Taken(channel.cursor),
            });
        }
        // What is applied here is in the log for good, so this much need not be proposed again.
        let mut cursor = group.state().channel(&from).cursor;
        if after > cursor {
            // This node may only lag behind. Else the log would refuse it, again and again.
            cursor = self.newest_channel(&from).await?.cursor;
            if after > cursor {
                return Ok(Receipt::Missing(cursor));
            }
        }
        messages.retain(|(number, _)| *number > cursor);
        let cursor = match self.inner.hold.time.is_zero() || messages.is_empty() {
            true => cursor,
            false => self.hold_back(&from, after, &mut messages).await?,
        };
        let Some((through, _)) = messages.last() else {
            return Ok(Receipt::Taken(cursor));
        };
        let through = *through;
        // Members with an older program could not read it. It is brought again.
        let level = group.state().feature_level();
        if messages.iter().any(|(_, message)| message.level() > level) {
            return Err(format!(
                "replication messages are held until every node of {} is upgraded to a version that can read them",
                self.region()
            ));
        }
        let inner = self.inner.clone();
        let sender = from.clone();
        let unwrap = move || inner.unwrap(&sender, &messages);
        let messages = self.inner.world.blocking.run(unwrap).await?;
        let deliver = Command::Deliver {
            from,
            after,
            messages,
        };
        match self.propose_as_region(deliver).await {
            Ok(events) => {
                self.note_calls_elsewhere(&events);
                Ok(Receipt::Taken(through))
            }
            Err(ServiceError::Refused(Refusal::MessagesMissing { cursor, .. })) => {
                Ok(Receipt::Missing(cursor))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// How far this Region has come with another one, by its newest state.
    pub(crate) async fn newest_channel(&self, with: &Region) -> Result<Channel, String> {
        let state = self.inner.group.read(ReadMode::Linearizable).await;
        let state = state.map_err(|error| error.to_string())?;
        Ok(state.channel(with))
    }

    /// Cuts a delivery before the first message that is to wait, and gives the cursor.
    async fn hold_back(
        &self,
        from: &Region,
        after: u64,
        messages: &mut Vec<(u64, Message)>,
    ) -> Result<u64, String> {
        // The newest state: on one that lags behind, the sender would take what it hears for a loss.
        let state = self.inner.group.read(ReadMode::Linearizable).await;
        let state = state.map_err(|error| error.to_string())?;
        let deliver = Command::Deliver {
            from: from.clone(),
            after,
            messages: messages.clone(),
        };
        // A delivery that would be refused is proposed, to be refused by the log.
        let now = self.inner.world.clock.now();
        let events = decide(&state, None, now, &deliver).unwrap_or_default();
        if let Some(held) = self.inner.hold.first_held(&state, &events) {
            messages.retain(|(number, _)| *number < held);
        }
        Ok(state.channel(from).cursor)
    }
}
