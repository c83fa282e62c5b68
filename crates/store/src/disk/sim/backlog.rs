//! Keeps what a simulated disk holds while its syncs are in progress.
//!
//! The store's code blocks in a sync, which a simulation's only thread cannot do. The code therefore *runs ahead*: a
//! sync returns at once, and the simulation holds back the code's result. Meanwhile a second copy of the disk stays at
//! the moment before the oldest unfinished sync, and a crash continues from that copy. Saving a vote looks like this:
//!
//! | Syncs that have ended | The copy | The backlog |
//! |---|---|---|
//! | 0 | The log's frame is written, and may be lost or torn. | Sync the log, write the mark, sync the mark |
//! | 1 | The frame is durable, and the mark may be lost or torn. | Sync the mark |
//! | 2 | Both are durable. | Empty |
//!
//! The end of a sync also ends all that began before it, so the copy is always a state that the code went through.

use std::collections::VecDeque;

use crate::disk::scheduler::AfterSync;

/// A copy of a disk's contents `T`, and the steps that it has yet to take.
pub(super) struct Backlog<T> {
    pub(super) contents: T,
    /// The first step, if there is one, is a `Wait`.
    steps: VecDeque<Step<T>>,
}

enum Step<T> {
    /// Waits for the end of the sync with this number.
    Wait(u64),
    Change(Box<dyn FnOnce(&mut T) + Send>),
    Notify(AfterSync),
}

impl<T> std::fmt::Debug for Backlog<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Backlog of {} steps", self.steps.len())
    }
}

impl<T> Backlog<T> {
    pub(super) fn new(contents: T) -> Self {
        Self { contents, steps: VecDeque::new() }
    }

    pub(super) fn is_syncing(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Holds back all further steps until the sync with this number has ended. Numbers must increase.
    pub(super) fn begin_sync(&mut self, number: u64) {
        self.steps.push_back(Step::Wait(number));
    }

    /// Changes the copy once the syncs so far have ended.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut T) + Send + 'static) {
        if self.is_syncing() {
            self.steps.push_back(Step::Change(Box::new(change)));
        } else {
            change(&mut self.contents);
        }
    }

    /// Queues a callback behind the syncs that are in progress.
    pub(super) fn notify(&mut self, callback: AfterSync) {
        assert!(self.is_syncing(), "only the end of a sync runs a callback");
        self.steps.push_back(Step::Notify(callback));
    }

    /// Ends the syncs up to and including `number`. Returns the callbacks that waited for them.
    pub(super) fn end_sync(&mut self, number: u64) -> Vec<AfterSync> {
        let is_due = |step: &mut Step<T>| !matches!(step, Step::Wait(sync) if *sync > number);
        let mut callbacks = Vec::new();
        while let Some(step) = self.steps.pop_front_if(is_due) {
            match step {
                Step::Wait(_) => {}
                Step::Change(change) => change(&mut self.contents),
                Step::Notify(callback) => callbacks.push(callback),
            }
        }
        callbacks
    }
}
