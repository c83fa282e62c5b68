//! Background load of slow requests, to test that other requests do not queue behind them.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyrum_tests::wait::{LONG, until_true};
use tokio::task::JoinSet;

/// A set of tasks that repeat one slow request until this value is dropped.
pub(crate) struct BackgroundLoad {
    completed: Arc<AtomicUsize>,
    _callers: JoinSet<()>,
}

impl BackgroundLoad {
    /// Starts `callers` tasks that repeat `call`, which returns whether it succeeded. Returns once the number of
    /// successful calls exceeds `callers`.
    pub(crate) async fn start<F, C>(callers: usize, call: F) -> Self
    where
        F: Fn() -> C + Clone + Send + 'static,
        C: Future<Output = bool> + Send,
    {
        let completed = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..callers {
            let (call, completed) = (call.clone(), completed.clone());
            tasks.spawn(async move {
                loop {
                    let succeeded = call().await;
                    completed.fetch_add(usize::from(succeeded), Ordering::Relaxed);
                }
            });
        }
        let warmed_up = async || completed.load(Ordering::Relaxed) > callers;
        until_true("warm-up of the background load", LONG, warmed_up).await;
        Self { completed, _callers: tasks }
    }

    /// Runs `request` 21 times, and returns the median number of background calls that succeeded during one run.
    pub(crate) async fn median_completed_during(&self, mut request: impl AsyncFnMut()) -> usize {
        let mut counts = [0; 21];
        for count in &mut counts {
            let before = self.completed.load(Ordering::Relaxed);
            request().await;
            *count = self.completed.load(Ordering::Relaxed) - before;
        }
        counts.sort_unstable();
        counts[counts.len() / 2]
    }
}
