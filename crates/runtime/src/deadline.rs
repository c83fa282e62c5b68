//! The deadline of the current request. Reads and proposals give up at the deadline, so that the client still gets a
//! response.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static REQUEST_DEADLINE: Cell<Instant>;
}

/// Runs `work` under a request deadline. Reads and proposals in the same task give up at that deadline, unless their
/// own timeout is earlier.
///
/// The deadline is task-local instead of a parameter, because it belongs to the request and no KMS operation inspects
/// it.
pub async fn with_request_deadline<T>(deadline: Instant, work: impl Future<Output = T>) -> T {
    REQUEST_DEADLINE.scope(Cell::new(deadline), work).await
}

/// Runs local work, such as key generation, and extends the request deadline by its duration. Later reads and proposals
/// thus keep their remaining time. The caller must limit `work` with a timeout of its own.
pub async fn excluded_from_deadline<T>(work: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let output = work.await;
    // This fails if the task has no deadline, which is harmless.
    let _ = REQUEST_DEADLINE.try_with(|deadline| deadline.set(deadline.get() + started.elapsed()));
    output
}

/// Returns the deadline for an operation that starts now: after `timeout`, or at the request deadline if that is
/// earlier.
pub fn deadline_within(timeout: Duration) -> Instant {
    let own = Instant::now() + timeout;
    REQUEST_DEADLINE.try_with(|deadline| own.min(deadline.get())).unwrap_or(own)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Catches slow local work that uses up a request's time for reads and proposals, or that leaves it more time than
    /// before.
    #[tokio::test(start_paused = true)]
    async fn excluded_work_does_not_use_up_the_deadline() {
        let second = Duration::from_secs(1);
        with_request_deadline(Instant::now() + 3 * second, async {
            sleep(second).await;
            assert_eq!(excluded_from_deadline(async { sleep(60 * second).await }).await, ());
            assert_eq!(deadline_within(9 * second), Instant::now() + 2 * second);
            assert_eq!(deadline_within(second), Instant::now() + second);
        })
        .await;
        excluded_from_deadline(sleep(second)).await;
        assert_eq!(deadline_within(9 * second), Instant::now() + 9 * second);
    }
}
