//! Carries what waits in this Region's outboxes to the other Regions, and takes what theirs bring.
//!
//! The leader's courier looks at the applied state alone and keeps nothing that counts: it sends
//! what waits, in order, until the other Region's log has it, and a moment later has this log forget
//! it, many messages at a time. A courier that dies, or does not hear back, leaves the same messages
//! waiting for the next; what arrives twice changes nothing. Nothing waiting, it does nothing at all.
//!
//! Material is in the clear only in between: unsealed and wrapped for the other Region's pinned key
//! here, unwrapped and sealed under its own domain key there, before it is proposed.

mod batch;
mod desk;
mod reseal;
mod unused;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use keyrum_consensus::{Delivery, NodeStatus, Receipt};
use keyrum_crypto::{KeyName, RegionKey, RegionPublicKey};
use keyrum_runtime::lock;
use keyrum_state::{Channel, Command, KeyRef};
use keyrum_types::{LogIndex, NodeId, Region};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::agreement::DeliveryError;
use crate::neighbours::{LookUp, Neighbourhood};
use crate::{Service, ServiceError};

use batch::first_batch;
pub(crate) use desk::Desk;

/// How long a node may take before another one is tried. What it was sent may be sent again.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Pauses after failures: the first, and the longest.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pauses before a Region is asked again whether it has heard something: the first, and the longest.
const HEARD_PAUSE_MIN: Duration = Duration::from_millis(1);
const HEARD_PAUSE_MAX: Duration = Duration::from_millis(20);

/// How long until a message that the other Region holds back is brought again.
const PAUSE_HELD: Duration = Duration::from_millis(100);

/// How long this Region's log may keep what the other one has taken, and how many messages: each
/// time that it forgets is an entry.
const FORGET_AFTER: Duration = Duration::from_millis(100);
const FORGET_MESSAGES: u64 = 1024;

/// From the begin of a delivery of so many messages to that of the next, unless more are waiting already.
/// Each delivery is an entry of the other Region's log; this is longer than from one part of the families
/// that are rotated to the next, so that what ends one part's rotations rides with what begins another's.
/// Not much longer: readers there wait while a delivery is applied.
const GATHER_MESSAGES: usize = 4;
const GATHER: Duration = Duration::from_millis(20);

/// How many points in time are kept to tell how long messages have waited.
const SIGHTINGS_MAX: usize = 1024;

/// What a node knows of its couriers.
pub(crate) struct Couriers {
    own: Option<RegionKey>,
    pub(crate) look_up: Option<LookUp>,
    /// Held during a lookup, so that couriers that fail together do not occupy a thread each.
    pub(crate) looking_up: tokio::sync::Mutex<()>,
    checks: Semaphore,
    /// What is sent to each other Region is wrapped to. Grows when Regions join.
    pub(crate) pinned: watch::Sender<BTreeMap<Region, RegionPublicKey>>,
    notes: Mutex<BTreeMap<Region, Note>>,
}

/// What the courier to one Region remembers, for who looks at the status.
#[derive(Default)]
struct Note {
    /// The last number sent at a moment, oldest first: tells since when a number has waited.
    sightings: VecDeque<(u64, Instant)>,
    last_error: Option<String>,
    broken: Option<String>,
}

/// A courier's way to one Region.
pub(crate) struct Route {
    pub(crate) to: Region,
    /// Which of its nodes is asked first: the last one that answered.
    first: Option<NodeId>,
    /// Whether the two Regions were seen to agree on how far they have come, since this node leads and since the
    /// last attempt failed: it is asked before material is wrapped.
    agrees: bool,
    /// What the other Region has taken and this one's log has not forgotten yet.
    taken: Option<Taken>,
    gathering: Gathering,
}

/// How long messages gather before the next delivery begins.
#[derive(Default)]
struct Gathering(Option<Instant>);

impl Gathering {
    /// Notes that a delivery of so many messages begins now; `brings_all` if no more wait.
    fn begin(&mut self, now: Instant, messages: usize, brings_all: bool) {
        self.0 = (messages >= GATHER_MESSAGES && brings_all).then(|| now + GATHER);
    }

    /// When the next delivery may begin, unless it may now.
    fn until(&self, now: Instant) -> Option<Instant> {
        self.0.filter(|until| *until > now)
    }
}

/// What a Region said that its log has taken.
#[derive(Clone, Copy)]
struct Taken {
    through: u64,
    /// When this Region's log is to forget it.
    forget_at: Instant,
}

impl Route {
    pub(crate) fn new(to: Region) -> Self {
        Self {
            to,
            first: None,
            agrees: false,
            taken: None,
            gathering: Gathering::default(),
        }
    }
}

impl Couriers {
    pub(crate) fn new(neighbourhood: Option<Neighbourhood>) -> Self {
        let (own, look_up, pinned) = match neighbourhood {
            Some(known) => (Some(known.own), Some(known.look_up), known.pinned),
            None => (None, None, BTreeMap::new()),
        };
        Self {
            own,
            look_up,
            looking_up: tokio::sync::Mutex::default(),
            checks: Semaphore::new(unused::CHECKS_AT_ONCE),
            pinned: watch::Sender::new(pinned),
            notes: Mutex::default(),
        }
    }

    /// What unwraps what is wrapped for this Region.
    pub(crate) fn own(&self) -> Option<&RegionKey> {
        self.own.as_ref()
    }

    fn notes(&self) -> MutexGuard<'_, BTreeMap<Region, Note>> {
        lock(&self.notes)
    }

    /// Notes that messages from `oldest` to the channel's last are seen to wait.
    fn sight(&self, to: &Region, oldest: u64, channel: Channel) {
        let mut notes = self.notes();
        let sightings = &mut notes.entry(to.clone()).or_default().sightings;
        let news = sightings
            .back()
            .is_none_or(|(last, _)| *last < channel.sent);
        if news && sightings.len() < SIGHTINGS_MAX {
            sightings.push_back((channel.sent, Instant::now()));
        }
        while sightings.len() > 1 && sightings.front().is_some_and(|(last, _)| *last < oldest) {
            sightings.pop_front();
        }
    }

    fn failed(&self, to: &Region, error: DeliveryError) {
        let mut notes = self.notes();
        let note = notes.entry(to.clone()).or_default();
        (note.last_error, note.broken) = match error {
            DeliveryError::Undelivered(error) => (Some(error), None),
            DeliveryError::Broken(broken) => (None, Some(broken.to_string())),
        };
    }

    fn clear(&self, to: &Region) {
        self.notes().remove(to);
    }
}

impl Service {
    /// Carries until the group ends what comes to wait for one Region, while this node leads.
    pub(crate) async fn carry_forever(&self, mut route: Route) {
        let group = &self.inner.group;
        let (mut outbox, mut leader) = (group.outbox_changed(), group.leader());
        let mut faults = self.fault_changes();
        let mut pause = PAUSE_MIN;
        loop {
            outbox.borrow_and_update();
            leader.borrow_and_update();
            if group.is_leader() {
                match self.carry_or_check(&mut route).await {
                    Ok(true) => {
                        pause = PAUSE_MIN;
                        continue;
                    }
                    Ok(false) => self.inner.couriers.clear(&route.to),
                    Err(error) => {
                        tracing::debug!(to = %route.to, %error, "cannot deliver replication messages to another \
                            Region");
                        (route.agrees, route.taken) = (false, None);
                        self.inner.couriers.failed(&route.to, error);
                        // New messages do not end the pause: they wait for the same Region.
                        tokio::select! {
                            biased;
                            () = faults.changed() => {}
                            () = sleep(pause) => {}
                        }
                        pause = (pause * 2).min(PAUSE_MAX);
                        continue;
                    }
                }
            } else {
                (route.agrees, route.taken) = (false, None);
                self.inner.couriers.clear(&route.to);
            }
            let forget = async {
                match route.taken {
                    Some(taken) => sleep_until(taken.forget_at).await,
                    None => std::future::pending().await,
                }
            };
            let forget_or_release = async {
                tokio::select! {
                    biased;
                    () = forget => {}
                    () = faults.changed() => {}
                }
            };
            let changed = tokio::select! {
                changed = outbox.changed() => changed,
                changed = leader.changed() => changed,
                () = forget_or_release => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Carries one batch; false if nothing waits to be carried.
    async fn carry(&self, route: &mut Route) -> Result<bool, DeliveryError> {
        let to = route.to.clone();
        if !route.agrees {
            match self.agree(route).await {
                Ok(()) => route.agrees = true,
                Err(broken @ DeliveryError::Broken(_)) => return Err(broken),
                // A Region that is not there is asked again when there is something for it.
                Err(error) => match self.inner.group.state().outbox(&to).next() {
                    Some((oldest, _)) => {
                        let channel = self.inner.group.state().channel(&to);
                        self.inner.couriers.sight(&to, oldest, channel);
                        return Err(error);
                    }
                    None if self.inner.group.state().sent_before_loss(&to).is_some() => {
                        return Err(error);
                    }
                    None => return Ok(false),
                },
            }
        }
        // No view of the state is held while others are asked.
        let (channel, after, batch) = {
            let state = self.inner.group.state();
            let channel = state.channel(&to);
            let taken = route.taken.map_or(0, |taken| taken.through);
            let after = taken.max(channel.delivered);
            let through = self.deliverable_through(&state, &to);
            let waiting = state.outbox_after(&to, after);
            let batch = first_batch(waiting.take_while(|(number, _)| *number <= through));
            (channel, after, batch)
        };
        if let Some(taken) = route.taken {
            let many = taken.through.saturating_sub(channel.delivered) >= FORGET_MESSAGES;
            if many || Instant::now() >= taken.forget_at {
                let through = taken.through;
                let forget = Command::Delivered { to, through };
                let forgotten = self.propose_as_region(forget).await;
                forgotten.map_err(|error| error.to_string())?;
                route.taken = None;
                return Ok(true);
            }
        }
        let Some((oldest, _)) = batch.first() else {
            return Ok(false);
        };
        self.inner.couriers.sight(&to, *oldest, channel);
        if let Some(until) = route.gathering.until(Instant::now()) {
            sleep_until(until).await;
            // More may have come meanwhile.
            return Ok(true);
        }
        let brings_all = batch.last().is_some_and(|(last, _)| *last == channel.sent);
        let gathering = &mut route.gathering;
        gathering.begin(Instant::now(), batch.len(), brings_all);
        let inner = self.inner.clone();
        let wrap = move || inner.wrap(&to, &batch);
        let delivery = Delivery {
            after,
            messages: self.inner.world.blocking.run(wrap).await?,
        };
        let through = match self.bring(route, &delivery).await? {
            // What it cannot have heard of: they do not agree.
            Receipt::Taken(through)
                if through > self.inner.group.state().channel(&route.to).sent =>
            {
                route.agrees = false;
                return Ok(true);
            }
            Receipt::Taken(through) if through > after => through,
            Receipt::Taken(through) if through == after => {
                sleep(PAUSE_HELD).await;
                return Ok(true);
            }
            // Only a Region that lost its log forgets what it took.
            Receipt::Taken(_) | Receipt::Missing(_) => {
                route.agrees = false;
                return Ok(true);
            }
        };
        let soon = Instant::now() + FORGET_AFTER;
        route.taken = Some(Taken {
            through,
            forget_at: route.taken.map_or(soon, |taken| taken.forget_at),
        });
        if delivery
            .messages
            .last()
            .is_some_and(|(last, _)| *last > through)
        {
            sleep(PAUSE_HELD).await;
        }
        Ok(true)
    }

    /// Brings a delivery to one node after the other until one takes it.
    pub(crate) async fn bring(
        &self,
        route: &mut Route,
        delivery: &Delivery,
    ) -> Result<Receipt, String> {
        let group = &self.inner.group;
        let mut failure = "the Region has no nodes".to_owned();
        let mut nodes = group.nodes_of(&route.to);
        nodes.sort_by_key(|node| Some(*node) != route.first);
        for node in nodes {
            let brought = group.deliver(&route.to, node, delivery, CALL_TIMEOUT);
            match brought.await {
                Ok(receipt) => {
                    route.first = Some(node);
                    return Ok(receipt);
                }
                Err(error) => failure = error.to_string(),
            }
        }
        self.look_up_neighbours().await;
        Err(failure)
    }

    /// Waits until another Region's log has all that this one's sent it through an entry, except what is held.
    pub(crate) async fn heard(&self, region: &Region, index: LogIndex) -> Result<(), ServiceError> {
        self.applied_through(index).await?;
        let sent = self.inner.group.state().channel(region).sent;
        let mut route = Route::new(region.clone());
        let mut pause = HEARD_PAUSE_MIN;
        loop {
            let answer = self.bring(&mut route, &nothing()).await;
            let sent = sent.min(self.deliverable_through(&self.inner.group.state(), region));
            if matches!(answer, Ok(Receipt::Taken(through)) if through >= sent) {
                return Ok(());
            }
            sleep(pause).await;
            pause = (pause * 2).min(HEARD_PAUSE_MAX);
        }
    }

    /// This node as it sees itself, with what its couriers know if it leads.
    pub fn status(&self) -> NodeStatus {
        let mut status = self.inner.group.status();
        let notes = self.inner.couriers.notes();
        for channel in &mut status.channels {
            let Some(note) = notes.get(&channel.to) else {
                continue;
            };
            let oldest = note.sightings.front();
            channel.oldest_ms = oldest.map(|(_, since)| {
                u64::try_from(since.elapsed().as_millis()).expect("less than an age of the world")
            });
            channel.last_error.clone_from(&note.last_error);
            channel.broken.clone_from(&note.broken);
        }
        status.keys_trouble = self.keys_trouble();
        status
    }
}

/// A delivery that only asks whether a Region is there, and how far it has heard this one.
fn nothing() -> Delivery {
    Delivery {
        after: 0,
        messages: Vec::new(),
    }
}

pub(crate) fn name_of(key: KeyRef) -> KeyName {
    KeyName {
        account: key.account,
        key: key.id,
    }
}

#[cfg(test)]
mod tests;
