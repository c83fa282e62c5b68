//! Runs a store's writer without a thread.
//!
//! With a [`DiskScheduler`], the writer is a simulated task that takes the same turns as the thread: a group of
//! requests, then maintenance. Appends that arrive during a sync wait in the queue, and share the next one. Without a
//! scheduler, each request is executed by its sender.
//!
//! A caller that blocks, for example to save a vote, cannot wait for a task on its own thread. It executes the queue
//! itself, and the scheduler delays its result. Trade-off: later appends do not wait for that caller's syncs, which
//! delay the thread's appends by up to four syncs.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::StoreError;
use crate::disk::scheduler::DiskScheduler;
use crate::mutex::lock;
use crate::store::shared::Shared;
use crate::store::writer::{Completions, GROUP_REQUESTS_MAX, QueuedRequest, Request, Writer, run_callbacks};

/// A writer and its queue.
pub(super) struct WriterTask {
    shared: Arc<Shared>,
    scheduler: Option<Arc<dyn DiskScheduler>>,
    /// `None` once the store is closed.
    state: Mutex<Option<TaskState>>,
}

struct TaskState {
    writer: Writer,
    queue: VecDeque<QueuedRequest>,
    /// Whether the last step executed a group, so that maintenance comes next.
    is_maintenance_due: bool,
}

impl WriterTask {
    pub(super) fn start(writer: Writer, shared: Arc<Shared>, scheduler: Option<Arc<dyn DiskScheduler>>) -> Arc<Self> {
        let state = TaskState { writer, queue: VecDeque::new(), is_maintenance_due: false };
        let task = Arc::new(Self { shared, scheduler, state: Mutex::new(Some(state)) });
        if let Some(scheduler) = &task.scheduler {
            let task = Arc::downgrade(&task);
            scheduler.spawn_writer(Box::new(move |now| task.upgrade()?.step(now)));
        }
        task
    }

    /// Queues a request, or executes it if there is no scheduler. The callback receives any error.
    pub(super) fn send(&self, queued: QueuedRequest) {
        if let Some(scheduler) = &self.scheduler
            && let Some(state) = &mut *lock(&self.state)
        {
            state.queue.push_back(queued);
            return scheduler.wake_writer();
        }
        (queued.done)(self.call(queued.request));
    }

    /// Executes the queue and `request` as one group, and returns the result of `request`.
    pub(super) fn call(&self, request: Request) -> Result<(), StoreError> {
        let mut guard = lock(&self.state);
        let state = guard.as_mut().ok_or_else(|| self.shared.closed_error())?;
        let is_closing = matches!(request, Request::Close);
        let done = Box::new(|_| ());
        state.queue.push_back(QueuedRequest { request, done });
        let mut completions = state.writer.execute_group(state.queue.drain(..));
        let (_, result) = completions.pop().expect("each request has a completion");
        match &self.scheduler {
            Some(scheduler) => scheduler.wake_writer(),
            None => state.writer.run_maintenance(),
        }
        if is_closing {
            *guard = None;
        }
        drop(guard);
        self.acknowledge(completions);
        result
    }

    /// Executes either one group or the maintenance. Returns how long the task may then sleep.
    fn step(&self, now: Instant) -> Option<Duration> {
        let mut guard = lock(&self.state);
        let state = guard.as_mut()?;
        if std::mem::take(&mut state.is_maintenance_due) || state.queue.is_empty() {
            state.writer.run_maintenance();
            let wait = state.writer.prepare_to_wait(now);
            return if state.queue.is_empty() { wait } else { Some(Duration::ZERO) };
        }
        let count = state.queue.len().min(GROUP_REQUESTS_MAX);
        let completions = state.writer.execute_group(state.queue.drain(..count));
        state.is_maintenance_due = true;
        drop(guard);
        self.acknowledge(completions);
        Some(Duration::ZERO)
    }

    /// Runs the callbacks once their syncs have ended. The state must not be locked, because they may call the store.
    fn acknowledge(&self, completions: Completions) {
        match self.shared.dir() {
            Ok(dir) => dir.after_syncs(Box::new(|| run_callbacks(completions))),
            Err(_) => run_callbacks(completions),
        }
    }
}
