//! The two ways in which a node ends: it stops itself after a failure, or its owner shuts it down.

use tokio::sync::watch;

use crate::group::config::StopReason;

/// Notifies a node's tasks and requests that it has stopped itself or is shutting down.
#[derive(Default)]
pub(crate) struct Shutdown {
    stop: watch::Sender<Option<StopReason>>,
    closing: watch::Sender<bool>,
}

impl Shutdown {
    /// Records that the node has stopped itself, and calls `on_first` with the reason. If it has stopped already, the
    /// first reason is kept.
    pub(crate) fn stop(&self, reason: String, on_first: impl FnOnce(&str)) {
        self.stop.send_if_modified(|stop| {
            let is_first = stop.is_none();
            if is_first {
                on_first(&reason);
                *stop = Some(StopReason(reason));
            }
            is_first
        });
    }

    /// Records that the node was killed, whether or not it had stopped before.
    pub(crate) fn kill(&self) {
        self.stop.send_replace(Some(StopReason("the node was killed".to_owned())));
    }

    /// Returns why the node stopped itself, if it did.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.stop.borrow().as_ref().map(|reason| reason.0.clone())
    }

    pub(crate) fn watch_stop(&self) -> watch::Receiver<Option<StopReason>> {
        self.stop.subscribe()
    }

    /// Ends the node's tasks.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
    }

    pub(crate) fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    pub(crate) fn watch_closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Returns why the node can no longer change the log, if it has stopped itself or is shutting down.
    pub(crate) fn reason(&self) -> Option<String> {
        let shutdown = || self.is_closing().then(|| "the node is shutting down".to_owned());
        self.stop_reason().or_else(shutdown)
    }
}
