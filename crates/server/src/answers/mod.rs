//! Faults at the API: calls that are answered with an error, late or not at all, because somebody who tests a program
//! wants to see what it makes of that.
//!
//! They are the endpoint's, and not a node's: so the next three calls are three, whichever nodes would answer, and a
//! silence is not mended by asking another node. What a call is about (its key, its caller) only a node can tell; it is
//! asked while a fault wants to know. Nothing is kept: an endpoint that is started again has no fault.

mod log;
mod meet;
mod names;
mod order;
#[cfg(test)]
mod tests;
mod texts;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyrum_runtime::spawn;
use keyrum_types::Region;
use ring::digest::{SHA256, digest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::error::ApiError;
use crate::http::{Breakage, cancellable};
use crate::model::Model;

pub use log::{CallFilter, CallList, CallLog, LoggedCall};
pub(crate) use meet::meet;
pub(crate) use names::Names;
pub use order::{Answer, AnswerFault, AnswerInForce, AnswerOrder, UnfitAnswer, operation_named};

/// Says which fault an answer is.
pub const FAULT: &str = "x-keyrum-fault";

/// The faults of a test cluster's endpoint, and the calls that it has received.
#[derive(Default)]
pub struct Answers {
    entries: ArcSwap<Vec<Arc<Entry>>>,
    /// No new fault gets a number up to this one.
    reserved: AtomicU64,
    /// The calls.
    pub log: CallLog,
}

/// A fault that is in force.
struct Entry {
    number: u64,
    fault: AnswerFault,
    operations: Vec<&'static str>,
    since: Instant,
    until: Option<Instant>,
    /// How many more calls it answers; any number if absent.
    left: Option<AtomicU64>,
    /// Calls that it could have answered, and those that it did.
    met: AtomicU64,
    answered: AtomicU64,
    lifted: watch::Sender<bool>,
}

/// An error that a fault answers.
pub struct Answered {
    /// The fault's number.
    pub number: u64,
    /// What the client is told.
    pub error: ApiError,
    /// How the connection breaks instead, if it does.
    pub breakage: Option<Breakage>,
}

impl Answers {
    /// Puts a fault in force under the number that is asked for, or the next that is free, and gives that.
    pub fn put(self: &Arc<Self>, order: AnswerOrder) -> Result<u64, UnfitAnswer> {
        let operations = order.check()?;
        let now = Instant::now();
        let taken = self.entries.load().iter().map(|entry| entry.number).max();
        let number = order.number.max(taken.map_or(1, |number| number + 1));
        let fault = order.fault;
        let entry = Arc::new(Entry {
            number,
            fault,
            operations,
            since: now,
            until: order.for_ms.map(|ms| now + Duration::from_millis(ms)),
            left: order.times.map(AtomicU64::new),
            met: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            lifted: watch::Sender::new(false),
        });
        self.entries.rcu(|entries| {
            let mut entries = Vec::clone(entries);
            entries.push(entry.clone());
            entries
        });
        if let Some(until) = entry.until {
            let answers = Arc::downgrade(self);
            spawn(async move {
                sleep_until(until).await;
                if let Some(answers) = answers.upgrade() {
                    answers.lift_where(|other| Arc::ptr_eq(other, &entry));
                }
            });
        }
        Ok(number)
    }

    /// Keeps the numbers through this one from being used again, and returns the greatest such number.
    pub fn reserve(&self, number: u64) -> u64 {
        self.reserved
            .fetch_max(number, Ordering::Relaxed)
            .max(number)
    }

    /// Lifts one fault, or all, and tells what they have done. Calls that wait for it go on.
    pub fn lift(&self, number: Option<u64>) -> Vec<AnswerInForce> {
        self.lift_where(|entry| number.is_none_or(|number| entry.number == number))
    }

    fn lift_where(&self, which: impl Fn(&Arc<Entry>) -> bool) -> Vec<AnswerInForce> {
        let before = self.entries.rcu(|entries| {
            let left = entries.iter().filter(|entry| !which(entry));
            left.cloned().collect::<Vec<_>>()
        });
        let lifted = before.iter().filter(|entry| which(entry));
        let told = lifted.map(|entry| {
            entry.lifted.send_replace(true);
            entry.tell()
        });
        told.collect()
    }

    /// What is in force, by number.
    pub fn in_force(&self) -> Vec<AnswerInForce> {
        self.entries
            .load()
            .iter()
            .map(|entry| entry.tell())
            .collect()
    }

    /// Whether any is in force.
    pub fn any(&self) -> bool {
        !self.entries.load().is_empty()
    }

    /// Whether a node must say what a call is about.
    fn wants_names(&self, operation: &str, region: &Region) -> bool {
        let entries = self.entries.load();
        let mut concerned = entries.iter().filter(|e| e.concerns(operation, region));
        concerned.any(|entry| entry.fault.wants_names())
    }

    /// What faults do to a call before it is carried out, or once it was: they let it wait, and answer an error in
    /// its place. `on_silence` gets the number of a fault that withholds the response, whose client may leave meanwhile.
    pub(crate) async fn do_to(
        &self,
        operation: &str,
        region: &Region,
        names: &Names,
        done: bool,
        on_silence: impl Fn(u64),
    ) -> Option<Answered> {
        let entries = self.entries.load_full();
        for entry in entries.iter() {
            let meets = entry.fault.comes_after() == done
                && entry.concerns(operation, region)
                && entry.fault.is_about(names);
            if !meets || !entry.answers() {
                continue;
            }
            match &entry.fault.answer {
                answer @ (Answer::Error(_) | Answer::Reset | Answer::Truncate) => {
                    return answer.inject_about(entry.number, operation, done, names);
                }
                Answer::Silence => {
                    on_silence(entry.number);
                    cancellable(entry.lifted()).await;
                    // Whoever sent it may have gone, and must not find later that it was done.
                    if !done {
                        let unavailable = Answer::Error("ServiceUnavailable".to_owned());
                        return unavailable.inject(entry.number, operation, false);
                    }
                }
                Answer::SlowMs(by_ms) => {
                    let _ =
                        cancellable(timeout(Duration::from_millis(*by_ms), entry.lifted())).await;
                }
            }
        }
        None
    }

    /// The same for a client that is not behind an endpoint, as the lab's are.
    pub async fn do_to_call(
        &self,
        operation: &str,
        region: &Region,
        done: bool,
    ) -> Option<Answered> {
        let operation = Model::get().operation(operation)?;
        self.do_to(operation.name, region, &Names::default(), done, drop)
            .await
    }
}

impl Entry {
    fn concerns(&self, operation: &str, region: &Region) -> bool {
        let hit = self.fault.region.as_ref();
        hit.is_none_or(|hit| hit == region) && self.operations.contains(&operation)
    }

    /// Whether it answers one more call that it is about.
    fn answers(&self) -> bool {
        let number = self.met.fetch_add(1, Ordering::Relaxed);
        if !self.fault.is_drawn(number) {
            return false;
        }
        let one_less = |left: &AtomicU64| {
            let less = |left: u64| left.checked_sub(1);
            left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less)
                .is_ok()
        };
        let answers = self.left.as_ref().is_none_or(one_less);
        self.answered
            .fetch_add(u64::from(answers), Ordering::Relaxed);
        answers
    }

    async fn lifted(&self) {
        // The sender is the entry's own.
        let _ = self.lifted.subscribe().wait_for(|lifted| *lifted).await;
    }

    fn tell(&self) -> AnswerInForce {
        let now = Instant::now();
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        AnswerInForce {
            number: self.number,
            fault: self.fault.clone(),
            since_ms: millis(now - self.since),
            left_ms: self.until.map(|until| millis(until - now)),
            times_left: self.left.as_ref().map(count),
            met: count(&self.met),
            answered: count(&self.answered),
        }
    }
}

impl AnswerFault {
    /// Whether the seed chooses a call, the `number`th that the fault met.
    fn is_drawn(&self, number: u64) -> bool {
        if self.share >= 1.0 {
            return true;
        }
        let drawn = [self.seed.to_be_bytes(), number.to_be_bytes()].concat();
        let drawn = digest(&SHA256, &drawn);
        let (first, _) = drawn.as_ref().split_at(4);
        let drawn = first
            .iter()
            .fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        f64::from(drawn) < self.share * (f64::from(u32::MAX) + 1.0)
    }
}
