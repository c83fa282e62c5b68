//! Notices that a slow link has become fast again.
//!
//! Only a response lowers a connection's round-trip time. An idle or broken connection would keep the slack of a delay
//! that has ended, and a call to a silent peer would wait for minutes.

use std::sync::Weak;
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::{sleep, timeout};

use super::{ClientInner, Connection};

/// The round-trip time from which a link counts as slow.
pub(super) const SLOW_ROUND_TRIP: Duration = Duration::from_secs(1);

/// The pause between two checks. Each costs the start of a TLS handshake, which a narrow link must carry too.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Replaces a slow connection once a new one opens in less than a slow round trip. Its calls then fail.
pub(super) async fn replace_once_fast(client: Weak<ClientInner>, connection: Weak<Connection>) {
    let if_slow = || connection.upgrade().filter(|connection| lock(&connection.pending).round_trip >= SLOW_ROUND_TRIP);
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(client) = client.upgrade() else { return };
        if if_slow().is_none() {
            return;
        }
        if let Ok(Ok(fast)) = timeout(SLOW_ROUND_TRIP, client.connect()).await
            && let Some(slow) = if_slow()
        {
            client.replace(&connection, Some(fast)).await;
            return slow.fail();
        }
    }
}
