//! The interface through which a simulation supplies a store with time and a task, in place of a clock and a thread.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Work that runs once a sync has ended.
pub type AfterSync = Box<dyn FnOnce() + Send>;

/// Runs one step of a store's writer at the given time. Returns how long the writer may sleep after the step's syncs
/// have ended, or `None` if it may sleep until it is woken.
pub type WriterStep = Box<dyn FnMut(Instant) -> Option<Duration> + Send>;

/// Schedules the disk operations of one simulated process.
pub trait DiskScheduler: Debug + Send + Sync {
    /// Starts a task that calls `step` repeatedly.
    fn spawn_writer(&self, step: WriterStep);

    /// Ends the current or the next sleep of that task.
    fn wake_writer(&self);

    /// Runs `work` now, without holding back the caller for the syncs that it begins.
    fn run_detached(&self, work: &mut dyn FnMut());

    /// Returns whether a sync that begins now takes time.
    fn delays_syncs(&self) -> bool;

    /// Calls `end` when a sync that the caller has just begun ends, and holds back the caller's result until then.
    fn delay_sync(&self, end: AfterSync);

    /// Delays the caller by a read of a file.
    fn delay_read(&self);

    /// Delays the caller for as long as the disk hangs, if it does.
    fn delay_if_hung(&self);
}
