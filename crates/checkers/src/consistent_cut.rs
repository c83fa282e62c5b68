//! Determines from the Regions' logs whether two Regions could have held the primary of a key at the same time.
//!
//! Each log is reduced to its relevant *steps*: a message is sent or applied, or a key becomes or stops being the
//! primary. A *cut* consists of a prefix of each Region's log. It is consistent if, for every message that it applies,
//! it also contains the sending of that message. Each position in a log gets a vector clock, which counts the steps of
//! every log that precede it through messages, directly or through other Regions.

use std::collections::BTreeMap;
use std::fmt;

use crate::experiment::{LogEvent, RegionLog};

/// A range of a Region's log in which that Region holds the primary of a multi-Region key.
#[derive(Debug)]
pub(super) struct PrimaryPeriod<'a> {
    pub(super) key: &'a str,
    region: &'a str,
    /// The index of the Region's log among all logs.
    log: usize,
    /// The log indexes of the entries that begin and end the period.
    log_range: (u64, Option<u64>),
    /// The position of the step that ends the period, counted from 1.
    end_step: Option<usize>,
    /// The vector clock at the start of the period.
    start_clock: Vec<usize>,
}

impl PrimaryPeriod<'_> {
    /// Returns whether a consistent cut can fall within both periods. Two periods of the same Region never overlap.
    pub(super) fn may_overlap(&self, other: &PrimaryPeriod) -> bool {
        let ends_before = |earlier: &PrimaryPeriod, later: &PrimaryPeriod| {
            earlier.end_step.is_some_and(|end| later.start_clock[earlier.log] >= end)
        };
        self.log != other.log && !ends_before(self, other) && !ends_before(other, self)
    }
}

impl fmt::Display for PrimaryPeriod<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = self.log_range;
        write!(f, "{} from log index {first}", self.region)?;
        match last {
            Some(last) => write!(f, " to {last}"),
            None => f.write_str(" onward"),
        }
    }
}

/// Returns all periods in which a Region held a primary, or the reason why the logs cannot be ordered.
pub(super) fn primary_periods(logs: &[RegionLog]) -> Result<Vec<PrimaryPeriod<'_>>, String> {
    if let Some(log) = logs.iter().find(|log| log.begins > 1) {
        return Err(format!(
            "the log of {} is available only from index {}, so earlier entries cannot be checked",
            log.region, log.begins
        ));
    }

    let log_by_region: BTreeMap<&str, usize> =
        (logs.iter().enumerate()).map(|(position, log)| (log.region.as_str(), position)).collect();
    let mut replay = CausalReplay {
        positions: vec![0; logs.len()],
        clocks: vec![vec![0; logs.len()]; logs.len()],
        sent: BTreeMap::new(),
        periods: Vec::new(),
        open_periods: BTreeMap::new(),
    };

    // Advance each log until it applies a message that has not been sent yet, and repeat until all logs are finished.
    loop {
        let mut made_progress = false;
        for (log, region_log) in logs.iter().enumerate() {
            while replay.step(log, region_log, &log_by_region) {
                made_progress = true;
            }
        }
        let blocked = (logs.iter().zip(&replay.positions)).find(|(log, position)| **position < log.steps.len());
        match blocked {
            None => return Ok(replay.periods),
            Some(_) if made_progress => {}
            Some((log, position)) => {
                return Err(format!(
                    "the log of {} applies a message at index {}, but none of the available logs \
                     sent that message",
                    log.region, log.steps[*position].index
                ));
            }
        }
    }
}

/// Replays all logs in causal order and computes their vector clocks.
struct CausalReplay<'a> {
    /// The number of steps that have been replayed, for each log.
    positions: Vec<usize>,
    /// The current vector clock of each log.
    clocks: Vec<Vec<usize>>,
    /// The sender's vector clock for each message, in order, by sending and receiving log.
    sent: BTreeMap<(usize, usize), Vec<Vec<usize>>>,
    periods: Vec<PrimaryPeriod<'a>>,
    /// The indexes of the periods that have not ended, by log and key.
    open_periods: BTreeMap<(usize, &'a str), usize>,
}

impl<'a> CausalReplay<'a> {
    /// Replays the next step of a log. Returns false if the log is finished, or if the step applies a message that has
    /// not been sent yet. `log` is the position of `region_log` among all logs.
    fn step(&mut self, log: usize, region_log: &'a RegionLog, log_by_region: &BTreeMap<&str, usize>) -> bool {
        let Some(step) = region_log.steps.get(self.positions[log]) else {
            return false;
        };
        if let LogEvent::Applied { from, number: message_number } = &step.event {
            // Merge the clock that the sender had when it sent this message. Messages are numbered from 1.
            let from = log_by_region.get(from.as_str());
            let sent = from.and_then(|from| self.sent.get(&(*from, log)));
            let message_index = usize::try_from(*message_number).ok().and_then(|number| number.checked_sub(1));
            let Some(sender_clock) = sent.zip(message_index).and_then(|(sent, index)| sent.get(index)) else {
                return false;
            };
            for (known, new) in self.clocks[log].iter_mut().zip(sender_clock) {
                *known = (*known).max(*new);
            }
        }

        self.positions[log] += 1;
        self.clocks[log][log] = self.positions[log];

        match &step.event {
            LogEvent::Primary(key) => {
                // Start a period, unless one is already open for this key.
                let next = self.periods.len();
                if *self.open_periods.entry((log, key)).or_insert(next) == next {
                    self.periods.push(PrimaryPeriod {
                        key,
                        region: &region_log.region,
                        log,
                        log_range: (step.index, None),
                        end_step: None,
                        start_clock: self.clocks[log].clone(),
                    });
                }
            }
            LogEvent::NotPrimary(key) => {
                if let Some(period) = self.open_periods.remove(&(log, key)) {
                    let period = &mut self.periods[period];
                    period.end_step = Some(self.positions[log]);
                    period.log_range.1 = Some(step.index);
                }
            }
            LogEvent::Sent(to) => {
                if let Some(to) = log_by_region.get(to.as_str()) {
                    let sender_clock = self.clocks[log].clone();
                    self.sent.entry((log, *to)).or_default().push(sender_clock);
                }
            }
            LogEvent::Applied { .. } => {}
        }
        true
    }
}
