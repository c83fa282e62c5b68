//! Advances several Regions' clocks in steps, so that one long advance has the effect of many short ones.
//!
//! Work that falls due can schedule more work: a rotation sets the next rotation date, and the deletion of the last
//! replica starts the primary key's waiting period. Each step therefore moves all clocks to the next due date of any
//! Region, and then waits for the resulting messages. Time in which nothing is due costs no step.
//!
//! Beside a busy application, some message is always in flight. A wait therefore has a limited number of *rounds*. The
//! first awaits the messages that are queued, and each further one those that were queued meanwhile, which include all
//! responses.
//!
//! Messages that a fault blocks are not awaited, as they would not arrive during short advances either.
//!
//! Before the first step, every node commits its pending uses of keys. After the last one, every node catches up, so that
//! its reads see the new time in any read mode.
//!
//! The `hold_transient` setting delays messages and key stores until enough time has passed, and the end of one such
//! delay can start the next. While a delay may be running, a step is therefore no longer than that setting.
//!
//! Trade-off: a key that rotates until the year 9999 would need 32,000 steps. After [`STEPS_MAX`] steps or the caller's
//! time limit, the advance no longer stops at rotation dates, and its report has a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_server::admin::bodies::{AdvanceClockRequest, ClockAdvanceResult};
use keyrum_service::{CLOCK_STEP_WINDOW_MS, ClockOutlook, ClockOutlookQuery, PropagationQuery};
use keyrum_types::{Region, UnixMillis};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::admin_client::AdminClient;
use crate::region_client::{RegionClient, RegionError, send_to_ready_nodes};

/// The number of steps after which rotation dates are skipped. A century has 406 dates with the shortest period.
const STEPS_MAX: usize = 2000;

/// How long to wait without progress for the messages that were sent before the advance.
const BACKLOG_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait without progress for the messages that a step has caused.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the nodes may take to apply the last step. A node that was just partitioned still reports that it is ready.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The rounds for any message and all that it causes. The longest exchange is a move that then completes a rotation,
/// with six messages. Rounds without a message cost nothing.
const BACKLOG_ROUNDS: usize = 8;
/// The rounds for a step's own messages. A rotation has three: the new material, its confirmation and the completion.
const STEP_ROUNDS: usize = 4;

/// The most steps for the `hold_transient` setting. A new replica that becomes the primary needs three.
const HOLD_STEPS_MAX: usize = 4;

/// The message number through which a channel is abandoned for the rest of the advance.
const ALL_MESSAGES: u64 = u64::MAX;

/// The initial delay between two readings of the message counters, which doubles with each reading.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
/// The maximum delay between two readings of the message counters.
const BACKOFF_MAX: Duration = Duration::from_millis(25);

/// The result of a clock operation in each Region. A failure in one Region does not stop the others.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClockReport {
    /// The Regions whose clock was advanced.
    pub moved: BTreeMap<Region, ClockAdvanceResult>,
    /// The Regions whose advance did not finish, each with the error message.
    pub failed: BTreeMap<Region, String>,
    /// Those of the failed Regions whose clock has moved part of the way, or may have moved.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub may_have_moved: BTreeSet<Region>,
    /// A message for the user, if the advance was too long to perform every rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// For each Region, the Regions that had not received its messages when a step gave up waiting for them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stalled: BTreeMap<Region, Vec<Region>>,
}

impl ClockReport {
    /// Returns the error message, if any Region failed.
    pub fn error(&self) -> Option<String> {
        let describe = |(region, cause): (&Region, &String)| {
            if self.may_have_moved.contains(region) {
                format!(
                    "the clock of {region} may have moved, so check `clock_offset_ms` in `keyrum cluster status --json` \
                     before you repeat the advance: {cause}"
                )
            } else {
                format!("the clock of {region} was not moved: {cause}")
            }
        };
        let mut lines: Vec<String> = self.failed.iter().map(describe).collect();
        if !self.moved.is_empty() {
            lines.push(
                "The other Regions' clocks were moved. When every Region is available again, run `keyrum clock \
                 level` to align the clocks"
                    .to_owned(),
            );
        }
        (!self.failed.is_empty()).then(|| lines.join("\n"))
    }
}

/// One Region's part in an advance.
pub struct ClockMove {
    /// The client for the Region whose clock advances.
    pub client: RegionClient,
    /// How far to advance the clock, in milliseconds. With 0, the Region only exchanges messages, and is not reported.
    pub by_ms: u64,
}

/// The progress of one Region.
struct RegionClock {
    plan: ClockMove,
    /// The time that the clock still has to advance.
    remaining_ms: u64,
    /// The Region's time before the first step.
    start_ms: Option<u64>,
    /// The latest reading. It is `None` if the Region has failed, or if its version cannot report an outlook.
    outlook: Option<ClockOutlook>,
    /// The number of the last message to each other Region that is no longer awaited.
    abandoned: BTreeMap<Region, u64>,
    /// The nodes that have committed their uses of keys. The advance does not wait for the others again.
    responsive_nodes: Vec<AdminClient>,
    result: ClockAdvanceResult,
    /// Why the Region is excluded from the rest of the advance.
    failure: Option<String>,
    /// Whether a step has succeeded, or has an unknown outcome.
    may_have_moved: bool,
}

/// Advances the clocks from one due date to the next. Stops at rotation dates for at most `rotation_time_limit`.
///
/// Once `reset` completes, no further step begins. A step that has begun is awaited, so none takes effect afterwards.
pub async fn advance_in_steps(
    moves: Vec<ClockMove>,
    rotation_time_limit: Duration,
    reset: impl Future<Output = ()>,
) -> ClockReport {
    let mut clocks: Vec<_> = moves.into_iter().map(RegionClock::new).collect();
    let started = Instant::now();
    let mut report = ClockReport::default();
    let mut reset = pin!(reset);
    let mut is_canceled = interrupts(&mut reset, prepare(&mut clocks)).await;
    let mut hold_steps = 0;
    // On a slow link, the backlog's exchanges continue during the steps.
    let has_backlog = clocks.iter().any(|clock| !clock.abandoned.is_empty());
    let rounds = if has_backlog { BACKLOG_ROUNDS } else { STEP_ROUNDS };

    for steps in 0.. {
        if is_canceled {
            clocks.iter_mut().for_each(|clock| clock.fail("a reset or a restore has canceled the advance"));
        }
        let moving = || clocks.iter().filter(|clock| clock.is_moving());
        let Some(remaining_ms) = moving().map(|clock| clock.remaining_ms).max() else {
            break;
        };

        // Returns the due dates of one kind that the Regions' clocks will reach.
        let due_in = |kind: fn(&ClockOutlook) -> Option<u64>| -> Vec<u64> {
            let due = moving().map(|clock| (clock.outlook.as_ref().and_then(kind), clock));
            due.filter_map(|(ms, clock)| ms.filter(|ms| *ms < clock.remaining_ms)).collect()
        };
        let deletions = due_in(|outlook| outlook.deletions_in_ms);
        let rotations = due_in(|outlook| outlook.rotations_in_ms);
        let step_ms = if steps < STEPS_MAX && started.elapsed() < rotation_time_limit {
            next_step_ms(&[deletions, rotations].concat())
        } else {
            if !rotations.is_empty() {
                report.warning = Some(
                    "the advance was too long to stop at every rotation date, so keys were rotated less often than \
                     scheduled; to get every rotation, advance the clock in several parts"
                        .to_owned(),
                );
            }
            next_step_ms(&deletions).map(|ms| ms.max(UnixMillis::DAY_MS))
        };
        let step_ms = step_ms.unwrap_or(remaining_ms);

        if hold_steps < HOLD_STEPS_MAX
            && let Some(hold_ms) = running_hold_ms(&clocks)
        {
            hold_steps += 1;
            join_all(clocks.iter_mut().map(|clock| clock.step(step_ms.min(hold_ms)))).await;
            is_canceled = interrupts(&mut reset, wait_for_released(&mut clocks)).await;
            continue;
        }

        join_all(clocks.iter_mut().map(|clock| clock.step(step_ms))).await;
        // Wait only once for each stalled channel.
        is_canceled =
            interrupts(&mut reset, wait_for_messages(&mut clocks, rounds, STALL_TIMEOUT, |_| ALL_MESSAGES)).await;
    }

    if !is_canceled {
        interrupts(&mut reset, catch_up(&clocks)).await;
    }
    for clock in &clocks {
        for (to, _) in clock.abandoned.iter().filter(|(_, through)| **through == ALL_MESSAGES) {
            report.stalled.entry(clock.region().clone()).or_default().push(to.clone());
        }
    }
    for clock in clocks.into_iter().filter(|clock| clock.plan.by_ms > 0) {
        clock.add_to(&mut report);
    }
    report
}

/// Waits for the messages that were sent before the advance, and commits the uses of keys that nodes have in memory.
async fn prepare(clocks: &mut [RegionClock]) {
    wait_for_messages(clocks, BACKLOG_ROUNDS, BACKLOG_TIMEOUT, |sent| sent).await;
    join_all(clocks.iter_mut().map(RegionClock::commit_uses)).await;
}

/// Makes the nodes apply all steps, by means of a linearizable read.
async fn catch_up(clocks: &[RegionClock]) {
    let moved = clocks.iter().filter(|clock| clock.failure.is_none());
    let nodes = moved.flat_map(|clock| clock.responsive_nodes.clone()).collect();
    let read = |node: AdminClient| async move { node.propagation(&PropagationQuery::default()).await };
    let _ = timeout(CATCH_UP_TIMEOUT, send_to_ready_nodes(nodes, read)).await;
}

/// Returns the `hold_transient` setting of a moving Region in which it may be delaying a key store or a message.
fn running_hold_ms(clocks: &[RegionClock]) -> Option<u64> {
    let hold_ms = |receiver: &RegionClock| {
        let outlook = receiver.outlook.as_ref()?;
        let is_stalled = |sender: &RegionClock| {
            let received = outlook.received.get(sender.region()).copied().unwrap_or(0);
            sender.abandoned.get(receiver.region()).is_some_and(|through| *through > received)
        };
        let is_waiting = outlook.stores_in_transition > 0 || clocks.iter().any(is_stalled);
        (is_waiting && outlook.hold_transient_ms > 0).then_some(outlook.hold_transient_ms)
    };
    clocks.iter().filter(|clock| clock.is_moving()).filter_map(hold_ms).max()
}

/// Waits for the messages and key stores whose `hold_transient` delay a step has ended. Others may still be delayed, so
/// the wait is short.
async fn wait_for_released(clocks: &mut [RegionClock]) {
    let deadline = Instant::now() + BACKLOG_TIMEOUT;
    for clock in clocks.iter_mut() {
        clock.abandoned.retain(|_, through| *through == ALL_MESSAGES);
    }
    wait_for_messages(clocks, BACKLOG_ROUNDS, BACKLOG_TIMEOUT, |sent| sent).await;

    let has_transition =
        |clock: &RegionClock| clock.outlook.as_ref().is_some_and(|outlook| outlook.stores_in_transition > 0);
    while clocks.iter().any(has_transition) && Instant::now() < deadline {
        sleep(BACKOFF_MAX).await;
        join_all(clocks.iter_mut().map(RegionClock::refresh)).await;
    }
}

/// Runs `work` until it ends or `signal` completes, and returns whether the signal came first.
async fn interrupts(signal: impl Future<Output = ()>, work: impl Future<Output = ()>) -> bool {
    tokio::select! {
        biased;
        () = signal => true,
        () = work => false,
    }
}

/// Returns the length of the step to the earliest of these due dates, extended to those that closely follow it.
fn next_step_ms(due_in_ms: &[u64]) -> Option<u64> {
    let window_end = due_in_ms.iter().min()?.saturating_add(CLOCK_STEP_WINDOW_MS);
    match due_in_ms.iter().filter(|ms| **ms <= window_end).max()? {
        // Overdue work is waiting for something else, such as a node's wrong clock, so the step must make progress.
        0 => Some(CLOCK_STEP_WINDOW_MS),
        ms => Some(*ms),
    }
}

/// Refreshes the outlooks until the queued messages and their responses have arrived, for at most `rounds` rounds.
///
/// After `timeout` without progress, a channel is no longer awaited up to the message number that `abandon_through`
/// derives from the last awaited one.
///
/// One reading of each Region is enough, because a message that is sent after a reading is the response to one that an
/// earlier reading shows in flight.
async fn wait_for_messages(
    clocks: &mut [RegionClock],
    rounds: usize,
    timeout: Duration,
    abandon_through: fn(u64) -> u64,
) {
    join_all(clocks.iter_mut().map(RegionClock::refresh)).await;
    for _ in 0..rounds {
        for stalled in wait_one_round(clocks, timeout).await {
            clocks[stalled.from].abandoned.insert(stalled.to, abandon_through(stalled.sent));
        }
    }
}

/// Refreshes the outlooks until the messages that they now show in flight have arrived. Returns the channels that are
/// left after `timeout` without progress.
async fn wait_one_round(clocks: &mut [RegionClock], timeout: Duration) -> Vec<BusyChannel> {
    let mut awaited = busy_channels(clocks);
    let mut backoff = BACKOFF_MIN;
    let mut deadline = Instant::now() + timeout;

    while !awaited.is_empty() && Instant::now() < deadline {
        sleep(backoff).await;
        backoff = BACKOFF_MAX.min(backoff * 2);
        join_all(clocks.iter_mut().map(RegionClock::refresh)).await;

        let still_awaited = |busy: BusyChannel| {
            let sent = awaited.iter().find(|earlier| earlier.from == busy.from && earlier.to == busy.to)?.sent;
            (busy.received < sent).then_some(BusyChannel { sent, ..busy })
        };
        let left = Vec::from_iter(busy_channels(clocks).into_iter().filter_map(still_awaited));
        if left != awaited {
            awaited = left;
            deadline = Instant::now() + timeout;
        }
    }
    awaited
}

/// A pair of Regions with awaited messages in flight.
#[derive(PartialEq)]
struct BusyChannel {
    /// The index of the sender's clock.
    from: usize,
    to: Region,
    sent: u64,
    received: u64,
}

/// Returns the pairs of responding Regions between which awaited messages are in flight.
fn busy_channels(clocks: &[RegionClock]) -> Vec<BusyChannel> {
    let channel = |from: usize, receiver: &RegionClock| {
        let (sender, to) = (&clocks[from], receiver.region());
        let sent = *sender.connected_outlook()?.sent.get(to)?;
        let received = receiver.connected_outlook()?.received.get(sender.region());
        let received = received.copied().unwrap_or(0);
        let abandoned = sender.abandoned.get(to).copied().unwrap_or(0);
        (sent > received.max(abandoned)).then(|| BusyChannel { from, to: to.clone(), sent, received })
    };
    let pairs = (0..clocks.len()).flat_map(|from| clocks.iter().map(move |to| (from, to)));
    pairs.filter_map(|(from, to)| channel(from, to)).collect()
}

impl RegionClock {
    fn new(plan: ClockMove) -> Self {
        Self {
            remaining_ms: plan.by_ms,
            plan,
            start_ms: None,
            outlook: None,
            abandoned: BTreeMap::new(),
            responsive_nodes: Vec::new(),
            result: ClockAdvanceResult::default(),
            failure: None,
            may_have_moved: false,
        }
    }

    fn region(&self) -> &Region {
        self.plan.client.region()
    }

    fn is_moving(&self) -> bool {
        self.remaining_ms > 0 && self.failure.is_none()
    }

    /// Returns the latest reading, unless an outage keeps the Region from exchanging messages.
    fn connected_outlook(&self) -> Option<&ClockOutlook> {
        self.outlook.as_ref().filter(|outlook| !outlook.has_outage)
    }

    /// Reads the outlook. The first reading also checks that the whole advance is allowed, and the readings after the
    /// last step count the rotations.
    async fn refresh(&mut self) {
        if self.failure.is_some() {
            return;
        }
        let query = &ClockOutlookQuery {
            planned_ms: if self.start_ms.is_none() { self.remaining_ms } else { 0 },
            rotations_since_ms: if self.remaining_ms == 0 { self.start_ms } else { None },
        };
        match self.plan.client.read(|node| async move { node.clock_outlook(query).await }).await {
            Ok(outlook) => {
                self.start_ms.get_or_insert(outlook.clock_ms);
                self.outlook = Some(outlook);
            }
            Err(error) => self.fail(error),
        }
    }

    /// Makes each node commit the uses of keys that it has in memory, if the Region's clock is about to move.
    async fn commit_uses(&mut self) {
        if self.is_moving() {
            let commit = |node: AdminClient| async move { node.commit_last_uses().await };
            self.responsive_nodes = send_to_ready_nodes(self.plan.client.nodes().to_vec(), commit).await;
        }
    }

    /// Advances the clock by at most `step_ms`, and runs the Region's due work.
    async fn step(&mut self, step_ms: u64) {
        if !self.is_moving() {
            return;
        }
        let by_ms = step_ms.min(self.remaining_ms);
        let request = AdvanceClockRequest { by_ms, is_step: true };
        let response = self.plan.client.write(|node| async move { node.advance_clock(request).await }).await;

        self.may_have_moved |= matches!(response, Ok(_) | Err(RegionError::OutcomeUnknown(_)));
        match response {
            Ok(step) => {
                self.remaining_ms -= by_ms;
                self.result.region_clock_ms = step.region_clock_ms;
                self.result.keys_deleted += step.keys_deleted;
                self.result.keys_rotated += step.keys_rotated;
                self.result.rotations_waiting = step.rotations_waiting;
            }
            Err(error) => self.fail(error),
        }
    }

    /// Excludes the Region from the rest of the advance.
    fn fail(&mut self, error: impl std::fmt::Display) {
        self.outlook = None;
        self.failure = Some(match self.plan.by_ms - self.remaining_ms {
            0 => error.to_string(),
            ms => format!("{error} (earlier steps had already moved it by {} hours)", ms / 3_600_000),
        });
    }

    /// Adds the Region's result or error to the report.
    fn add_to(mut self, report: &mut ClockReport) {
        let region = self.region().clone();
        if let (Some(cause), 1..) = (self.failure, self.remaining_ms) {
            if self.may_have_moved {
                report.may_have_moved.insert(region.clone());
            }
            report.failed.insert(region, cause);
            return;
        }
        // Unlike the steps' results, the last outlook counts each key once, and knows which rotations have completed.
        if let Some(outlook) = self.outlook {
            self.result.keys_rotated = outlook.keys_rotated;
            self.result.rotations_waiting = outlook.rotations_waiting;
        }
        report.moved.insert(region, self.result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a step that passes a due date, a step for each of many close dates, and a step that makes no progress.
    #[test]
    fn a_step_ends_at_the_first_group_of_due_dates() {
        let day = UnixMillis::DAY_MS;
        assert_eq!(next_step_ms(&[]), None);
        assert_eq!(next_step_ms(&[7 * day, day]), Some(day));
        assert_eq!(next_step_ms(&[day + 900, 7 * day, day]), Some(day + 900));
        assert_eq!(next_step_ms(&[0, day]), Some(CLOCK_STEP_WINDOW_MS));
    }

    /// Catches an advance that waits until its timeout for the messages from or to a Region with an outage.
    #[test]
    fn messages_are_not_awaited_during_an_outage() {
        let sender = |region: &str, to: &str, has_outage| RegionClock {
            outlook: Some(ClockOutlook {
                sent: [(to.parse().unwrap(), 1)].into(),
                has_outage,
                ..ClockOutlook::default()
            }),
            ..RegionClock::new(ClockMove { client: RegionClient::new(region.parse().unwrap(), Vec::new()), by_ms: 0 })
        };
        for (has_outage, busy_count) in [(false, 2), (true, 0)] {
            let clocks = [sender("us-east-1", "eu-west-1", false), sender("eu-west-1", "us-east-1", has_outage)];
            assert_eq!(busy_channels(&clocks).len(), busy_count);
        }
    }
}
