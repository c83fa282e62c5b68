//! Delivers requests to a store's writer, and closes the store. The writer runs on its own thread or, in a simulation,
//! as a task.

use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};

use crate::StoreError;
use crate::disk::Disk;
use crate::error::IoContext;
use crate::mutex::lock;
use crate::row::AppendDone;
use crate::store::shared::Shared;
use crate::store::writer::{QueuedRequest, Request, Writer};
use crate::store::writer_task::WriterTask;

/// The state that all clones of a `Store` share. Dropping it closes the store.
pub(crate) struct StoreInner {
    pub(crate) shared: Arc<Shared>,
    mode: WriterMode,
}

/// Where the writer runs.
enum WriterMode {
    Thread { requests: Mutex<Option<mpsc::Sender<QueuedRequest>>>, thread: Mutex<Option<JoinHandle<()>>> },
    Task(Arc<WriterTask>),
}

impl StoreInner {
    pub(crate) fn start(writer: Writer, shared: Arc<Shared>, disk: &dyn Disk) -> Result<Self, StoreError> {
        let mode = if disk.writes_inline() {
            WriterMode::Task(WriterTask::start(writer, shared.clone(), disk.scheduler()))
        } else {
            let (sender, receiver) = mpsc::channel();
            let thread = thread::Builder::new()
                .name("keyrum-store".into())
                .spawn(move || writer.run(&receiver))
                .io_context(&shared.name, "starting the store's thread")?;
            WriterMode::Thread { requests: Mutex::new(Some(sender)), thread: Mutex::new(Some(thread)) }
        };
        Ok(Self { shared, mode })
    }

    /// Returns whether the writer has its own thread. Otherwise requests may be executed inside `send`.
    pub(crate) fn has_thread(&self) -> bool {
        matches!(self.mode, WriterMode::Thread { .. })
    }

    /// Sends a request to the writer. If its thread has exited, returns the request's callback with the error.
    pub(crate) fn send(&self, queued: QueuedRequest) -> Result<(), (AppendDone, StoreError)> {
        let closed = || self.shared.closed_error();
        match &self.mode {
            WriterMode::Thread { requests, .. } => match &*lock(requests) {
                Some(sender) => sender.send(queued).map_err(|mpsc::SendError(queued)| (queued.done, closed())),
                None => Err((queued.done, closed())),
            },
            WriterMode::Task(task) => {
                task.send(queued);
                Ok(())
            }
        }
    }

    /// Sends a request and waits for its result, even if the store has failed.
    fn send_and_wait(&self, request: Request) -> Result<(), StoreError> {
        if let WriterMode::Task(task) = &self.mode {
            return task.call(request);
        }
        let (reply, result) = mpsc::sync_channel(1);
        // Sending the result cannot fail, because the receiver waits below.
        let done: AppendDone = Box::new(move |outcome| drop(reply.send(outcome)));
        self.send(QueuedRequest { request, done }).map_err(|(_, error)| error)?;
        result.recv().unwrap_or_else(|_| Err(self.shared.closed_error()))
    }

    /// Sends a request and waits for its result, unless the store has already failed.
    pub(crate) fn call(&self, request: Request) -> Result<(), StoreError> {
        self.shared.check()?;
        self.send_and_wait(request)
    }

    /// Flushes and stops the writer, makes all later calls fail, and unlocks the directory. Can be called repeatedly.
    pub(crate) fn close(&self) {
        // A failed store has nothing more to write, but its thread must still exit. The error is ignored, because the
        // caller of the failed write has already received it.
        let _ = self.send_and_wait(Request::Close);
        if let WriterMode::Thread { requests, thread } = &self.mode {
            // Disconnect the channel and wait for the writer's thread, unless this code is running on that thread.
            lock(requests).take();
            if let Some(thread) = lock(thread).take()
                && thread.thread().id() != thread::current().id()
            {
                let _ = thread.join();
            }
        }
        self.shared.poison(self.shared.closed_error());
        // Close the search index while the directory is still locked. Dropping the directory then unlocks it.
        self.shared.index.close();
        self.shared.dir.write().expect("no code panics while it holds this lock").take();
    }
}

impl Drop for StoreInner {
    fn drop(&mut self) {
        self.close();
    }
}
