//! Delivers the messages in this Region's outboxes to the other Regions, and receives theirs.
//!
//! A *courier* is a task that delivers messages from one Region's log to another's. The leader runs one courier for
//! every other Region. A courier is idle until a log entry adds a message to the *outbox*, the replicated queue of
//! messages for that Region. A delivery then has three steps:
//!
//! 1. The courier sends a size-limited batch of messages, in order, to any reachable node of the receiving Region.
//! 2. That node proposes the batch to its own Region's log, as a `Deliver` command.
//! 3. Within 100 ms of that commit, the courier proposes a `Delivered` command to its own log. This command trims the
//!    messages from the outbox, and can cover many batches.
//!
//! The courier retries an unreachable Region at least once per second. `keyrum cluster status` shows how many messages
//! are waiting, for how long and why.
//!
//! Key material is in plaintext only briefly, in memory. The sender unseals it and wraps it for the receiving Region's
//! pinned public key. The receiver unwraps it and seals it under its own domain key before proposing it.
//!
//! Two test features *hold* messages back. The `hold` fault keeps them in the sender's outbox. The `hold_transient`
//! setting makes the receiver postpone them, to prolong a key's Creating or Updating state. In both cases,
//! the courier lets the messages of other keys overtake; see [`overtake`].
//!
//! # Only the logs record progress
//!
//! A courier keeps no durable state, so either side can crash at any point. Messages have sequence numbers, which let
//! the receiver skip duplicates. A new courier starts after the last message that its log records as delivered, and a
//! delivery is recorded only after the receiver has committed it. If the receiver lacks such a message, it must have
//! lost log entries, so the courier reports an error and stops instead of leaving a gap.
//!
//! Trade-off: each batch costs an entry in both logs, and only one batch is in flight at a time. We would reconsider
//! this if one batch per round trip were too slow for distant Regions.
//!
//! # Batching under load
//!
//! A courier normally sends messages immediately. After a batch of four or more messages, it waits until 20 ms after
//! the start of that batch, so that more messages share the next batch and its log entry. It skips the wait if the
//! batch could not hold all queued messages, so a Region that is catching up receives full batches without pauses.
//!
//! The pause keeps reads fast while many multi-Region keys rotate, and delays each message by up to 20 ms. A message is
//! *awaited* if an IAM write or ReplicateKey may be waiting for it. It ends a pause, and does not count towards one.

mod batch;
mod bypass;
mod catch_up;
mod overtake;
mod receipts;
mod receive;
mod reseal;
mod timeout;
mod unused_channels;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use keyrum_consensus::{Delivery, DeliveryProgress, NodeStatus, Receipt};
use keyrum_crypto::RegionPublicKey;
use keyrum_peers::AdaptiveTimeout;
use keyrum_runtime::lock;
use keyrum_state::{Channel, Command, KeyRef, Message, State, command};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{Batch, CodeProbe, NodeId, Region};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::multi_region::Replication;
use crate::multi_region::divergence::DeliveryError;
use crate::multi_region::remote_regions::RemoteRegionLookup;

use batch::{MESSAGES_MAX, first_batch};
use catch_up::CatchUp;
use receipts::Receipts;
pub(crate) use receive::DeliveryReceiver;
use timeout::{CALL_TIMEOUT, call_timeout};

/// The initial and the maximum backoff after a failure.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long delivered messages may stay in the outbox. Each trim costs a log entry, so trims are batched.
const TRIM_AFTER: Duration = Duration::from_millis(100);
/// The number of delivered messages that triggers an immediate trim of the outbox.
const TRIM_MESSAGES: u64 = 1024;

/// The batch size from which the courier waits for [`BATCHING_DELAY`] before the next delivery, unless it has a
/// backlog.
const BATCHING_THRESHOLD: usize = 4;
/// The time from the start of a large delivery to the start of the next one.
///
/// Each delivery costs an entry in the other Region's log. This delay is slightly longer than the 18 ms between two
/// batches of multi-Region rotations, so one delivery carries the last messages of one batch and the first of the next.
/// It is not much longer, because reads in the other Region wait while a delivery is applied.
const BATCHING_DELAY: Duration = Duration::from_millis(20);

/// The maximum number of timestamps that are kept per Region to report how long messages have waited.
const QUEUE_TIMES_MAX: usize = 1024;

/// The data that all couriers of a node share.
pub(crate) struct Couriers {
    /// Finds the addresses and public keys of the remote Regions.
    pub(crate) lookup: Option<RemoteRegionLookup>,
    /// Held during a lookup, so that couriers that fail together do not occupy a thread each.
    pub(crate) lookup_lock: tokio::sync::Mutex<()>,
    /// Limits how many couriers at once check a Region with which no message has ever been exchanged.
    check_permits: Semaphore,
    /// The pinned public key of each other Region, for which secrets are wrapped. Entries are added when Regions join.
    pub(crate) pinned_keys: watch::Sender<BTreeMap<Region, RegionPublicKey>>,
    statuses: Mutex<BTreeMap<Region, CourierStatus>>,
    /// The Regions whose courier has become idle or has failed, since it last saw this node as a follower or was woken.
    resting: Mutex<BTreeSet<Region>>,
    /// Makes each courier take another step.
    wake_up: watch::Sender<()>,
    receipts: Receipts,
}

/// What the courier to one Region records for status reports.
#[derive(Default)]
struct CourierStatus {
    /// Pairs of the last queued message number and the time when it was seen, oldest first. They show how long a
    /// message has waited.
    queue_times: VecDeque<(u64, Instant)>,
    last_error: Option<String>,
    divergence: Option<String>,
}

/// A courier's in-memory state for delivering to one Region.
pub(crate) struct Route {
    pub(crate) to: Region,
    /// The node that responded last, which is tried first.
    preferred_node: Option<NodeId>,
    /// The timeout for a delivery without messages.
    probe_timeout: AdaptiveTimeout,
    /// The timeout for a batch. It shrinks only at the end of a backlog, because a failure can repeat earlier batches.
    batch_timeout: AdaptiveTimeout,
    /// Whether the check that the two Regions have not diverged (by one of them losing log entries) has passed since
    /// this node became leader and since the last failure. The check runs before any material is wrapped.
    is_verified: bool,
    /// The messages that the other Region has acknowledged, but that are still in the outbox.
    acknowledged: Option<Acknowledged>,
    /// The backlog of identity messages that the other Region has received only in part.
    catch_up: Option<CatchUp>,
    batching: BatchingWindow,
    /// The keys whose messages the other Region is known to postpone, because of its `hold_transient` setting.
    postponed_keys: BTreeSet<KeyRef>,
}

/// The time until which the next delivery waits, so that more messages can join its batch.
#[derive(Default)]
struct BatchingWindow(Option<Instant>);

impl BatchingWindow {
    /// Records that the delivery of a batch starts now. `empties_queue` is true if no other messages are waiting.
    fn begin(&mut self, now: Instant, batch: &[(u64, Arc<Message>)], empties_queue: bool) {
        let messages = batch.iter().filter(|(_, message)| !is_awaited(message)).count();
        self.0 = (messages >= BATCHING_THRESHOLD && empties_queue).then(|| now + BATCHING_DELAY);
    }

    /// Returns when the next delivery may start, or `None` if it may start now.
    fn until(&self, now: Instant) -> Option<Instant> {
        self.0.filter(|until| *until > now)
    }
}

/// Returns whether a request may be waiting for the delivery of this message. A definition that replaces an untrimmed
/// `FirstDefinition` keeps that type, and only loses its chance to be batched.
fn is_awaited(message: &Message) -> bool {
    matches!(message, Message::Identity(_) | Message::FirstDefinition { .. })
}

/// Another Region's acknowledgement that its log contains all messages up to a number.
#[derive(Clone, Copy)]
struct Acknowledged {
    last_number: u64,
    /// When to trim these messages from the outbox.
    trim_at: Instant,
}

impl Route {
    pub(crate) fn new(to: Region) -> Self {
        Self {
            to,
            preferred_node: None,
            probe_timeout: AdaptiveTimeout::default(),
            batch_timeout: AdaptiveTimeout::default(),
            is_verified: false,
            acknowledged: None,
            catch_up: None,
            batching: BatchingWindow::default(),
            postponed_keys: BTreeSet::new(),
        }
    }

    /// Forgets the other Region's progress, so that the next delivery checks for divergence and starts from the log.
    fn restart(&mut self) {
        self.is_verified = false;
        self.acknowledged = None;
        self.catch_up = None;
    }

    /// Returns the number of the last message that the other Region is known to have.
    fn received(&self, channel: Channel) -> u64 {
        let acknowledged = self.acknowledged.map(|acknowledged| acknowledged.last_number);
        let staged = self.catch_up.as_ref().map(|catch_up| catch_up.received);
        acknowledged.max(staged).unwrap_or(0).max(channel.delivered)
    }

    /// Waits until the batching window has ended, or the next batch has an awaited message.
    async fn wait_for_batch(&self, mut outbox: watch::Receiver<u64>, current_state: impl Fn() -> Arc<State>) {
        let Some(until) = self.batching.until(Instant::now()) else { return };

        let has_awaited = || {
            let state = current_state();
            let after = self.received(state.channel(&self.to));
            state.outbox_after(&self.to, after).take(MESSAGES_MAX).any(|(_, message)| is_awaited(message))
        };
        let _ = timeout_at(until, async { while !has_awaited() && outbox.changed().await.is_ok() {} }).await;
    }

    /// Returns the next batch, which follows number `after` and ends before the message `first_held`.
    fn next_batch(&mut self, state: &State, after: u64, first_held: Option<&u64>) -> Vec<(u64, Arc<Message>)> {
        let waiting = match &self.catch_up {
            Some(catch_up) if catch_up.backlog.last > after => catch_up.waiting(state, &self.to, after),
            _ => {
                self.catch_up = CatchUp::begin(state, &self.to, after);
                state.outbox_after(&self.to, after).take(MESSAGES_MAX).collect()
            }
        };
        let batch = first_batch(waiting.into_iter().take_while(|(number, _)| first_held != Some(number)));

        // The receiver skips every message whose number is not above that of the previous one.
        let numbers = std::iter::once(after).chain(batch.iter().map(|(number, _)| *number));
        assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "the batch after {after} is out of order");
        batch
    }

    /// Records that the other Region has committed the messages up to number `through`. Returns what that proves.
    fn acknowledge(&mut self, through: u64) -> DeliveryProgress {
        self.catch_up.take_if(|catch_up| catch_up.backlog.last <= through);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.received = through;
            return DeliveryProgress { committed: through, in_effect: 0 };
        }

        // Keep an earlier trim time, so that a steady flow of messages cannot postpone the trim.
        let trim_at = self.acknowledged.map(|acknowledged| acknowledged.trim_at);
        self.acknowledged = Some(Acknowledged {
            last_number: through,
            trim_at: trim_at.unwrap_or_else(|| Instant::now() + TRIM_AFTER),
        });
        DeliveryProgress { committed: through, in_effect: through }
    }
}

impl Couriers {
    pub(crate) fn new(lookup: Option<RemoteRegionLookup>, pinned: BTreeMap<Region, RegionPublicKey>) -> Self {
        Self {
            lookup,
            lookup_lock: tokio::sync::Mutex::default(),
            check_permits: Semaphore::new(unused_channels::CHECKS_AT_ONCE),
            pinned_keys: watch::Sender::new(pinned),
            statuses: Mutex::default(),
            resting: Mutex::default(),
            wake_up: watch::Sender::new(()),
            receipts: Receipts::default(),
        }
    }

    fn statuses(&self) -> MutexGuard<'_, BTreeMap<Region, CourierStatus>> {
        lock(&self.statuses)
    }

    /// Records that the messages from number `oldest` up to `channel.sent`, the last one queued, are waiting.
    fn record_waiting(&self, to: &Region, oldest: u64, channel: Channel) {
        let mut statuses = self.statuses();
        let queue_times = &mut statuses.entry(to.clone()).or_default().queue_times;
        let has_new_messages = queue_times.back().is_none_or(|(last, _)| *last < channel.sent);
        if has_new_messages && queue_times.len() < QUEUE_TIMES_MAX {
            queue_times.push_back((channel.sent, Instant::now()));
        }

        while queue_times.len() > 1 && queue_times.front().is_some_and(|(last, _)| *last < oldest) {
            queue_times.pop_front();
        }
    }

    fn record_failure(&self, to: &Region, error: DeliveryError) {
        let mut statuses = self.statuses();
        let courier_status = statuses.entry(to.clone()).or_default();
        (courier_status.last_error, courier_status.divergence) = match error {
            DeliveryError::Transient(error) => (Some(error), None),
            DeliveryError::Diverged(divergence) => (None, Some(divergence.to_string())),
        };
    }

    fn clear_failure(&self, to: &Region) {
        if let Some(status) = self.statuses().get_mut(to) {
            status.last_error = None;
            status.divergence = None;
        }
    }

    fn clear_status(&self, to: &Region) {
        self.statuses().remove(to);
    }
}

impl Replication {
    /// Returns whether every courier has become idle or has failed, since this node became leader and since
    /// [`wake_couriers`](Self::wake_couriers). A follower's couriers are always idle.
    pub fn have_couriers_rested(&self) -> bool {
        let has_rested = |region: &Region| lock(&self.couriers.resting).contains(region);
        !self.group.is_leader() || self.group.remote_regions().iter().all(has_rested)
    }

    /// Makes each courier repeat a check or a delivery that has failed, as a change of the injected faults does.
    pub fn wake_couriers(&self) {
        lock(&self.couriers.resting).clear();
        self.couriers.wake_up.send_replace(());
    }

    /// Runs the courier to one Region until the Raft group stops. It delivers messages only while this node leads.
    pub(crate) async fn deliver_forever(self: &Arc<Self>, mut route: Route) {
        let group = &self.group;
        let mut outbox = group.outbox_changed();
        let mut leader = group.leader();
        let mut faults = self.faults.fault_changes();
        let mut wake_up = self.couriers.wake_up.subscribe();
        let mut pause = BACKOFF_MIN;

        loop {
            outbox.borrow_and_update();
            leader.borrow_and_update();
            if group.is_leader() {
                let step = self.deliver_or_check(&mut route).await;
                if !matches!(step, Ok(true)) {
                    lock(&self.couriers.resting).insert(route.to.clone());
                }

                match step {
                    // There may be more to do, so take the next step immediately.
                    Ok(true) => {
                        pause = BACKOFF_MIN;
                        continue;
                    }
                    Ok(false) => self.couriers.clear_status(&route.to),
                    Err(error) => {
                        tracing::debug!(to = %route.to, %error, "cannot deliver replication messages to another \
                            Region");
                        route.restart();
                        self.couriers.record_failure(&route.to, error);

                        if planted::is(Bug::CourierRetriesLate) {
                            pause = 5 * BACKOFF_MAX;
                        }

                        // New messages do not end the backoff, because they go to the same failing Region.
                        tokio::select! {
                            biased;
                            () = faults.changed() => {}
                            _ = wake_up.changed() => {}
                            () = sleep(pause) => {}
                        }
                        pause = (pause * 2).min(BACKOFF_MAX);
                        continue;
                    }
                }
            } else {
                route.restart();
                self.couriers.clear_status(&route.to);
                lock(&self.couriers.resting).remove(&route.to);
            }

            // Sleep until a trim or a wake-up is due, or until the outbox, the leader or the injected faults change.
            let trim_due = async {
                match route.acknowledged {
                    Some(acknowledged) => sleep_until(acknowledged.trim_at).await,
                    None => std::future::pending().await,
                }
            };
            let trim_due_or_fault_change = async {
                tokio::select! {
                    biased;
                    () = trim_due => {}
                    () = faults.changed() => {}
                    _ = wake_up.changed() => {}
                }
            };
            let changed = tokio::select! {
                changed = outbox.changed() => changed,
                changed = leader.changed() => changed,
                () = trim_due_or_fault_change => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Takes the courier's next step: checks for divergence if that is due, and then trims the outbox or delivers one
    /// batch. Returns `true` if it should be called again immediately, and `false` if no message can be sent now.
    async fn deliver_batch(self: &Arc<Self>, route: &mut Route) -> Result<bool, DeliveryError> {
        let to = route.to.clone();
        if !route.is_verified {
            match self.check_divergence(route).await {
                Ok(()) => route.is_verified = true,
                Err(divergence @ DeliveryError::Diverged(_)) => return Err(divergence),
                // With nothing to send and no log loss to resolve, do not keep retrying an unreachable Region.
                Err(error) => match self.group.state().outbox(&to).next() {
                    Some((oldest, _)) => {
                        let channel = self.group.state().channel(&to);
                        self.couriers.record_waiting(&to, oldest, channel);
                        return Err(error);
                    }
                    None if self.group.state().sent_before_loss(&to).is_some() => {
                        return Err(error);
                    }
                    None => return Ok(false),
                },
            }
        }

        route.wait_for_batch(self.group.outbox_changed(), || self.group.state()).await;

        // Select the messages after number `after`, the last one that the other Region has, up to the first one that a
        // `hold` fault holds back. Do not hold a view of the state during network calls.
        let (channel, after, batch, held) = {
            let state = self.group.state();
            let channel = state.channel(&to);
            let after = route.received(channel);
            let held = self.faults.held_messages(&state, &to, after);
            let mut batch = route.next_batch(&state, after, held.first());
            batch.truncate(self.world.switches().batch_max(Batch::Delivery, MESSAGES_MAX));
            (channel, after, batch, held)
        };

        // Trim the acknowledged messages from the outbox first, if that is due.
        if let Some(acknowledged) = route.acknowledged {
            let has_many_untrimmed = acknowledged.last_number.saturating_sub(channel.delivered) >= TRIM_MESSAGES;
            if has_many_untrimmed || Instant::now() >= acknowledged.trim_at {
                let through = acknowledged.last_number;
                let trim = Command::Delivered(command::Delivered { to, through });
                self.log.propose_as_region(trim).await.map_err(|error| error.to_string())?;
                route.acknowledged = None;
                return Ok(true);
            }
        }

        let Some((oldest, _)) = batch.first() else {
            // The held messages move together, so that `step` delivers them in their original order.
            return self.defer_if_blocking(&to, held, &[]).await;
        };

        self.couriers.record_waiting(&to, *oldest, channel);
        let empties_queue = batch.last().is_some_and(|(last, _)| *last == channel.sent);
        let started = Instant::now();
        route.batching.begin(started, &batch, empties_queue);

        // Wrap the batch's secrets for the other Region, and send it.
        let replication = self.clone();
        let wrap = move || replication.wrap_batch(&to, &batch);
        let delivery = Delivery {
            after,
            messages: self.world.blocking.run(wrap).await?,
            backlog: route.catch_up.as_ref().map(|catch_up| catch_up.backlog),
        };

        // `through` is the number of the last message that the other Region has committed.
        let waits_ended = self.faults.waits_ended();
        let through = match self.send_delivery(route, &delivery).await? {
            // The other Region acknowledges messages that were never sent, so check for divergence.
            Receipt::Committed(through) if through > self.group.state().channel(&route.to).sent => {
                route.restart();
                return Ok(true);
            }
            Receipt::Committed(through) if through >= after => through,
            // A Region lacks messages that it acknowledged only if it lost part of its log.
            Receipt::Committed(_) | Receipt::Missing(_) => {
                route.restart();
                return Ok(true);
            }
        };

        if empties_queue || !held.is_empty() {
            route.batch_timeout.record_success(started.elapsed());
        }
        self.couriers.clear_failure(&route.to);
        if through > after {
            let progress = route.acknowledge(through);
            self.couriers.receipts.record(&route.to, progress);
        }
        self.overtake_postponed(route, &delivery, through, channel.sent, waits_ended).await?;
        Ok(true)
    }

    /// Sends a delivery to each node of the Region in turn, until one accepts it.
    pub(crate) async fn send_delivery(
        self: &Arc<Self>,
        route: &mut Route,
        delivery: &Delivery,
    ) -> Result<Receipt, String> {
        let group = &self.group;
        let mut nodes = group.nodes_of(&route.to);
        // Nodes that are seconds slower come last. Among the others, `false` moves the preferred node to the front.
        nodes.sort_by_cached_key(|node| {
            let round_trip = group.round_trip_to(&route.to, *node).unwrap_or_default();
            (round_trip.as_secs(), Some(*node) != route.preferred_node)
        });

        let timeout = if delivery.messages.is_empty() { &mut route.probe_timeout } else { &mut route.batch_timeout };
        let mut failure = "the Region has no nodes".to_owned();
        let mut waited = None;
        for node in nodes {
            let round_trip = group.round_trip_to(&route.to, node);
            let started = Instant::now();
            let limit = call_timeout(*timeout, delivery, round_trip);
            let (responder, result) = tokio::select! {
                biased;
                result = group.deliver(&route.to, node, delivery, limit) => (node, result),
                Some((other, receipt)) = self.bypass(&route.to, node, delivery, limit) => (other, Ok(receipt)),
            };

            match result {
                Ok(_) if planted::is(Bug::FixedDeliveryTimeout) && started.elapsed() >= CALL_TIMEOUT => {
                    failure = "the request timed out".to_owned();
                }
                Ok(receipt) => {
                    route.preferred_node = Some(responder);
                    route.probe_timeout.record_success(started.elapsed());
                    return Ok(receipt);
                }
                Err(error) if error.is_undecodable() => {
                    failure = format!("{} runs an older release, which cannot read a queued message", route.to);
                }
                Err(error) => {
                    failure = error.to_string();
                    waited = waited.max(error.timed_out_after);
                }
            }
        }

        // No node has succeeded, so the link may be too slow for the timeout.
        if let Some(waited) = waited {
            CodeProbe::DeliveryTimedOut.hit();
            timeout.record_timeout(waited);
        }
        self.look_up_remote_regions().await;
        Err(failure)
    }

    /// Returns this node's status. On the leader, it includes the couriers' delays and errors.
    pub(crate) fn status(&self) -> NodeStatus {
        let mut status = self.group.status();
        let statuses = self.couriers.statuses();
        for channel in &mut status.channels {
            let Some(courier_status) = statuses.get(&channel.to) else {
                continue;
            };

            let oldest = courier_status.queue_times.front();
            channel.oldest_ms = oldest.map(|(_, since)| {
                u64::try_from(since.elapsed().as_millis()).expect("a wait in milliseconds fits in a u64")
            });
            channel.last_error.clone_from(&courier_status.last_error);
            channel.broken.clone_from(&courier_status.divergence);
        }

        status.keys_trouble = self.secrets.domain_key_problem();
        status
    }
}

#[cfg(test)]
mod tests;
