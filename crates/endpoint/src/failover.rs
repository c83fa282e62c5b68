//! Moves a waiting read to another node in this process when a newer leader appears or its own node becomes
//! unreachable.
//!
//! A leader that is paused or partitioned does not learn that it was deposed, and would hold the read until its
//! deadline. A write never moves, because the first node may still commit it.

use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;

use keyrum_server::{ApiError, CallOutcome};
use tokio::time::{Instant, sleep};

use crate::local_regions::{ChosenNode, LocalRegions};
use crate::proxy::ProxyTimeouts;

/// How often a waiting read checks for a better node.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The end of an attempt.
pub(crate) trait AttemptResult {
    /// Returns whether it is an error that another node may not have.
    fn is_server_error(&self) -> bool;
}

impl<T> AttemptResult for Result<T, ApiError> {
    fn is_server_error(&self) -> bool {
        matches!(self, Err(error) if error.status >= 500)
    }
}

impl AttemptResult for CallOutcome {
    fn is_server_error(&self) -> bool {
        self.result.is_server_error()
    }
}

/// One attempt to serve a request.
pub(crate) struct Attempt {
    /// The node of this attempt.
    pub(crate) chosen: ChosenNode,
    /// The deadline that all attempts share. `None` if the request cannot move.
    deadline: Option<Instant>,
    is_first: bool,
}

impl Attempt {
    /// Returns the first attempt. `time_left` is the client's remaining time, if the request states it.
    pub(crate) fn first(chosen: ChosenNode, is_read: bool, time_left: Option<Duration>) -> Self {
        let timeouts = ProxyTimeouts::default();
        let longest = timeouts.total - timeouts.response_margin;
        let limit = time_left.map_or(longest, |time_left| time_left.min(longest));
        Self { deadline: (is_read && chosen.has_peers).then(|| Instant::now() + limit), chosen, is_first: true }
    }

    /// Returns the deadline of this attempt, if earlier attempts have used up some of the time.
    pub(crate) fn shortened_deadline(&self) -> Option<Instant> {
        if self.is_first { None } else { self.deadline }
    }

    /// Runs this attempt's work. Returns its result, or the next attempt if another node must take over.
    pub(crate) async fn run<T: AttemptResult>(
        &self,
        regions: &LocalRegions,
        work: impl Future<Output = T>,
    ) -> ControlFlow<T, Self> {
        let mut work = pin!(work);
        let Some(deadline) = self.deadline else {
            return ControlFlow::Break(work.await);
        };

        loop {
            let result = tokio::select! {
                biased;
                result = &mut work => Some(result),
                // The block creates the timer only if the work has to wait.
                () = async { sleep(CHECK_INTERVAL).await } => None,
            };

            // Look for another node while the work is still pending, and after a server error.
            let has_final_result = result.as_ref().is_some_and(|result| !result.is_server_error());
            if !has_final_result
                && Instant::now() + CHECK_INTERVAL < deadline
                && let Some(chosen) = regions.replacement(&self.chosen)
            {
                return ControlFlow::Continue(Self { chosen, deadline: self.deadline, is_first: false });
            }
            if let Some(result) = result {
                return ControlFlow::Break(result);
            }
        }
    }
}
