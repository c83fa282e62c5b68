//! Ends waits for a leader that has been replaced. A paused or isolated leader closes no connection, so its callers
//! would otherwise wait until their own deadline.

use keyrum_types::NodeId;
use tokio::sync::watch;

/// Runs `attempt`, and cancels it with `None` once a leader has been elected since `leaders` was last read. The
/// election alone does not cancel it, because the old leader may still respond.
pub(crate) async fn until_new_leader<T>(
    leaders: &mut watch::Receiver<Option<NodeId>>,
    attempt: impl Future<Output = T>,
) -> Option<T> {
    let elected = async {
        while leaders.changed().await.is_ok() {
            if leaders.borrow().is_some() {
                return;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        output = attempt => Some(output),
        () = elected => None,
    }
}
