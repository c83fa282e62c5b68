//! Cancels a wait for a leader that has been replaced. A paused or isolated leader closes no connection, so proposals,
//! reads and membership changes would otherwise wait until their own deadline.

use keyrum_types::NodeId;
use tokio::sync::watch;

/// Runs `attempt`, but cancels it and returns `None` once a leader has been elected since `leaders` was last read. The
/// start of an election does not cancel it, because the old leader may still respond.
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
