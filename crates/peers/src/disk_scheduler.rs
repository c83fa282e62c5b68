//! Runs the writer of a node's store as a task of the node's process, and times the disk's operations.
//!
//! The *writer* appends to the log and syncs it. On a real node it is a thread, whose timing the simulation's seed
//! could not control. A simulated node's disk therefore has this `DiskScheduler`, to which the store hands the writer
//! as a function, `step`, that does one round of work per call. A task calls it in a loop, so the writer follows
//! simulated time, and dies in a crash.

use std::sync::Arc;
use std::time::Duration;

use keyrum_runtime::{Blocking, SimulatedDiskLatency, spawn};
use keyrum_store::{AfterSync, DiskScheduler, WriterStep};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// The disk scheduler for one start of a simulated node's process.
#[derive(Debug)]
pub struct ProcessDiskScheduler {
    /// The machine's disk latency, which the faults `slow-disk` and `hung-disk` raise.
    latency: &'static SimulatedDiskLatency,
    /// Wakes the writer when there is something to write.
    has_request: Arc<Notify>,
}

impl ProcessDiskScheduler {
    /// Returns a scheduler for a disk with this latency.
    pub fn new(latency: &'static SimulatedDiskLatency) -> Arc<Self> {
        Arc::new(Self { latency, has_request: Arc::default() })
    }
}

impl DiskScheduler for ProcessDiskScheduler {
    fn spawn_writer(&self, mut step: WriterStep) {
        let blocking = Blocking::Slowed(self.latency);
        let has_request = self.has_request.clone();
        spawn(async move {
            loop {
                // The closure must own `step`, so it returns it for the next round.
                let wait;
                (wait, step) = blocking.run(move || (step(Instant::now().into_std()), step)).await;

                // `step` returns how long the writer may sleep, or `None` for no limit. `wake_writer` ends the sleep.
                match wait {
                    Some(Duration::ZERO) => {}
                    Some(wait) => {
                        // The next round follows whether the writer was woken or the time ran out.
                        let _ = timeout(wait, has_request.notified()).await;
                    }
                    None => has_request.notified().await,
                }
            }
        });
    }

    fn wake_writer(&self) {
        self.has_request.notify_one();
    }

    fn run_detached(&self, work: &mut dyn FnMut()) {
        self.latency.run_detached(work);
    }

    fn delays_syncs(&self) -> bool {
        self.latency.delays_syncs()
    }

    fn delay_sync(&self, end: AfterSync) {
        self.latency.delay_sync(end);
    }

    fn delay_read(&self) {
        self.latency.delay_read();
    }

    fn delay_if_hung(&self) {
        if self.latency.is_hung() {
            // On a hung disk, `delay_read` waits until the hang ends, so it serves for any kind of operation.
            self.latency.delay_read();
        }
    }
}
