//! Tells a slow peer from a broken connection, while a call waits.
//!
//! A *keepalive* is a request whose response no caller awaits. The peer responds even while an earlier request waits
//! for its disk, unless several are queued behind that.
//!
//! A host that loses power does not close its connections, but after its restart it resets one on which data arrives.
//! Keepalives therefore continue while earlier ones have no response.

use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::{Instant, sleep_until};

use super::Connection;
use crate::rpc::frame::{NO_CALL, frame};
use crate::rpc::kind::RpcKind;

const INTERVAL: Duration = Duration::from_secs(1);

/// Sends keepalives until the peer has left all requests without a response for `silence_max`, counted from now at the
/// earliest. Returns `silence_max`.
pub(super) async fn wait_until_silent(connection: &Connection, silence_max: Duration) -> Duration {
    let started = Instant::now();
    let mut next_keepalive = started + INTERVAL;
    loop {
        let now = Instant::now();
        if now >= next_keepalive {
            next_keepalive = now + INTERVAL;
            send_keepalive(connection);
        }

        let deadline = lock(&connection.pending).silent_since.map(|since| since.max(started) + silence_max);
        if deadline.is_some_and(|deadline| now >= deadline) {
            return silence_max;
        }
        sleep_until(deadline.map_or(next_keepalive, |deadline| deadline.min(next_keepalive))).await;
    }
}

fn send_keepalive(connection: &Connection) {
    lock(&connection.pending).silent_since.get_or_insert_with(Instant::now);
    // A full queue holds other requests for the peer to respond to, and the reader notices a closed connection.
    let _ = connection.frames.try_send(frame(NO_CALL, RpcKind::KEEPALIVE as u8, &()));
}
