//! How requests reach a store's writer: it has a thread of its own, or, in a simulation, works on the caller's.

use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};

use crate::StoreError;
use crate::error::Of;
use crate::mutex::lock;
use crate::row::AppendDone;
use crate::shared::Shared;
use crate::writer::{Queued, Request, Writer, answer};

/// What all clones of a store have in common. Dropping it closes the store.
pub(crate) struct Inner {
    pub(crate) shared: Arc<Shared>,
    writing: Writing,
}

enum Writing {
    Thread {
        requests: Mutex<Option<mpsc::Sender<Queued>>>,
        thread: Mutex<Option<JoinHandle<()>>>,
    },
    Inline(Mutex<Option<Box<Writer>>>),
}

impl Inner {
    pub(crate) fn start(
        writer: Writer,
        shared: Arc<Shared>,
        inline: bool,
    ) -> Result<Self, StoreError> {
        let writing = if inline {
            Writing::Inline(Mutex::new(Some(Box::new(writer))))
        } else {
            let (sender, receiver) = mpsc::channel();
            let thread = thread::Builder::new()
                .name("keyrum-store".into())
                .spawn(move || writer.run(&receiver))
                .of(&shared.name, "starting the store's thread")?;
            Writing::Thread {
                requests: Mutex::new(Some(sender)),
                thread: Mutex::new(Some(thread)),
            }
        };
        Ok(Self { shared, writing })
    }

    /// Whether requests are carried out elsewhere, not inside the call.
    pub(crate) fn has_thread(&self) -> bool {
        matches!(self.writing, Writing::Thread { .. })
    }

    /// Hands a request to the writer; gives `done` back if there is none any more.
    pub(crate) fn send(&self, queued: Queued) -> Result<(), (AppendDone, StoreError)> {
        let closed = || self.shared.closed();
        match &self.writing {
            Writing::Thread { requests, .. } => match &*lock(requests) {
                Some(sender) => sender
                    .send(queued)
                    .map_err(|mpsc::SendError(queued)| (queued.done, closed())),
                None => Err((queued.done, closed())),
            },
            Writing::Inline(writer) => {
                let mut writer = lock(writer);
                let Some(active) = writer.as_mut() else {
                    return Err((queued.done, closed()));
                };
                let closing = matches!(queued.request, Request::Close);
                let answers = active.group(std::iter::once(queued));
                active.tidy();
                if closing {
                    *writer = None;
                }
                // Without the lock: a callback may call the store.
                drop(writer);
                answer(answers);
                Ok(())
            }
        }
    }

    /// Hands over a request and waits for its answer.
    fn ask(&self, request: Request) -> Result<(), StoreError> {
        let (reply, answer) = mpsc::sync_channel(1);
        // The receiver waits below; it cannot be gone.
        let done: AppendDone = Box::new(move |outcome| drop(reply.send(outcome)));
        self.send(Queued { request, done })
            .map_err(|(_, error)| error)?;
        answer.recv().unwrap_or_else(|_| Err(self.shared.closed()))
    }

    pub(crate) fn call(&self, request: Request) -> Result<(), StoreError> {
        self.shared.check()?;
        self.ask(request)
    }

    pub(crate) fn close(&self) {
        // A failed store has nothing more to write, but its thread ends the same way. Nobody to tell: a failure
        // was told to whoever asked for the write.
        let _ = self.ask(Request::Close);
        if let Writing::Thread { requests, thread } = &self.writing {
            lock(requests).take();
            if let Some(thread) = lock(thread).take()
                && thread.thread().id() != thread::current().id()
            {
                let _ = thread.join();
            }
        }
        self.shared.poison(self.shared.closed());
        // While the directory is still locked.
        self.shared.index.close();
        self.shared
            .folder
            .write()
            .expect("no code panics while it holds this lock")
            .take();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}
