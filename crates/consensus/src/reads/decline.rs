//! Lets a follower decline a request that another node can serve sooner.
//!
//! Many writes begin with a read, which waits until this node has caught up. If its disk hangs, that takes the request's
//! whole time. A write cannot be sent to a second node meanwhile, so the follower must give it up, before it has proposed
//! anything.

use std::cell::Cell;
use std::time::Duration;

/// How long such a request waits for this node to apply its read index.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Reading,
    Declined,
    /// The request may have changed something, so no other node may repeat it.
    Proposed,
}

tokio::task_local! {
    static PROGRESS: Cell<Progress>;
}

/// Runs a request whose reads fail early if this node is a follower that is behind. Also returns whether that has
/// happened, and the request has proposed nothing. The request must make its proposals in the same task.
pub async fn decline_if_behind<T>(request: impl Future<Output = T>) -> (T, bool) {
    let request = async { (request.await, PROGRESS.with(Cell::get) == Progress::Declined) };
    PROGRESS.scope(Cell::new(Progress::Reading), request).await
}

/// Records that the current request is about to propose a command.
pub(crate) fn record_proposal() {
    let _ = PROGRESS.try_with(|progress| progress.set(Progress::Proposed));
}

/// Waits until this follower has caught up. Returns `None` instead if the current request is declined.
pub(super) async fn unless_declined<T>(catch_up: impl Future<Output = Option<T>>) -> Option<T> {
    let may_decline = || PROGRESS.try_with(Cell::get).is_ok_and(|progress| progress != Progress::Proposed);
    let is_declined = async {
        if may_decline() {
            tokio::time::sleep(CATCH_UP_MAX).await;
        }
        may_decline()
    };

    tokio::select! {
        biased;
        caught_up = catch_up => caught_up,
        true = is_declined => {
            PROGRESS.with(|progress| progress.set(Progress::Declined));
            None
        }
    }
}
