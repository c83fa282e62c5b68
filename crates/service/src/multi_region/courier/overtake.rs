//! Keeps keys independent while a test delays some of their messages.
//!
//! A Region applies messages in the order of their numbers, so a delayed message blocks the later ones. The courier
//! then *defers* it: a `DeferMessages` command moves it to the end of the outbox. Below [`Feature::MessageDeferral`],
//! the later messages wait instead.

use std::time::Duration;

use keyrum_consensus::Delivery;
use keyrum_state::{Command, Feature, KeyRef, command};
use keyrum_types::{CodeProbe, Region};
use tokio::time::timeout;

use super::batch::MESSAGES_MAX;
use super::{BatchingWindow, Route};
use crate::multi_region::Replication;
use crate::multi_region::divergence::DeliveryError;

/// How long to wait before resending a message that the other Region postpones.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl Replication {
    /// Handles the messages of a delivery that follow number `through`, which the other Region has postponed because of
    /// its `hold_transient` setting. Defers them if they block others, and otherwise waits before the next attempt.
    /// `sent` is the number of the last message that was queued when the delivery began, and `waits_ended` completes if
    /// required waits have been cut short since then.
    pub(super) async fn overtake_postponed(
        &self,
        route: &mut Route,
        delivery: &Delivery,
        through: u64,
        sent: u64,
        waits_ended: impl Future<Output = ()>,
    ) -> Result<(), DeliveryError> {
        let messages = &delivery.messages;
        let (accepted, rest) = messages.split_at(messages.partition_point(|(number, _)| *number <= through));
        for key in accepted.iter().filter_map(|(_, message)| message.key()) {
            route.postponed_keys.remove(&key);
        }
        let Some((first_number, first)) = rest.first() else {
            return Ok(());
        };
        // Postponed messages fill every batch, so its size is no sign of load.
        route.batching = BatchingWindow::default();

        // A key that is postponed for the first time moves alone, behind the keys whose delays end earlier. Afterwards
        // the postponed keys move together, so they do not keep overtaking each other.
        let new_key = first.key().filter(|key| route.postponed_keys.insert(*key));
        let moves = |key: KeyRef| match new_key {
            Some(new_key) => key == new_key,
            None => route.postponed_keys.contains(&key),
        };
        let mut outbox = self.group.outbox_changed();
        let (postponed, held) = {
            let state = self.group.state();
            let postponed = state.deferrable(&route.to, through, |_, message| message.key().is_some_and(moves));
            (postponed, self.faults.held_messages(&state, &route.to, through))
        };

        let is_deferred =
            postponed.first() == Some(first_number) && self.defer_if_blocking(&route.to, postponed, &held).await?;
        if !is_deferred {
            // A new message for this Region can overtake at once.
            let new_message =
                async { while self.group.state().channel(&route.to).sent == sent && outbox.changed().await.is_ok() {} };
            tokio::select! {
                biased;
                () = waits_ended => {}
                _ = timeout(RETRY_INTERVAL, new_message) => {}
            }
        }
        Ok(())
    }

    /// Defers the messages with these `numbers` if another message waits behind the first one, not counting the `held`
    /// ones. Returns whether it did. Both lists must be in ascending order.
    pub(super) async fn defer_if_blocking(
        &self,
        to: &Region,
        mut numbers: Vec<u64>,
        held: &[u64],
    ) -> Result<bool, DeliveryError> {
        let is_blocking = numbers.first().is_some_and(|first| {
            let state = self.group.state();
            let is_ready = |number| numbers.binary_search(&number).is_err() && held.binary_search(&number).is_err();
            let mut later = state.outbox_after(to, *first);
            state.has(Feature::MessageDeferral) && later.any(|(number, _)| is_ready(number))
        });

        if is_blocking {
            CodeProbe::MessagesDeferred.hit();
            numbers.truncate(MESSAGES_MAX);
            let defer = Command::DeferMessages(command::DeferMessages { to: to.clone(), numbers });
            self.log.propose_as_region(defer).await.map_err(|error| error.to_string())?;
        }
        Ok(is_blocking)
    }
}
