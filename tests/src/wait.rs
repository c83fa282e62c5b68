//! Polls for a condition with a deadline, so that tests need no fixed sleeps.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;

/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls `check` until it succeeds, and returns its value. After `timeout`, panics with the last error, which describes
/// what is still missing.
pub async fn until_ok<T, E: Display>(timeout: Duration, mut check: impl AsyncFnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(missing) => assert!(Instant::now() < deadline, "timed out after {timeout:?} waiting for {missing}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls `check` until it returns a value, and returns that value. After `timeout`, panics with a message that contains
/// `description`.
pub async fn until<T>(description: &str, timeout: Duration, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    until_ok(timeout, async || check().await.ok_or(description)).await
}

/// Polls `check` until it returns true. Panics like [`until`].
pub async fn until_true(description: &str, timeout: Duration, mut check: impl AsyncFnMut() -> bool) {
    until(description, timeout, async || check().await.then_some(())).await;
}

/// The timeout for a response or a leader change on a busy machine.
pub const SHORT: Duration = Duration::from_secs(10);

/// The timeout for starting a cluster or for a node to catch up on a busy machine.
pub const LONG: Duration = Duration::from_secs(60);
