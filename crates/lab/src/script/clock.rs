//! The clock by which a run on real processes times its faults and its script's pauses.
//!
//! With an application, the clock stands at zero until the first KMS call. The application therefore meets the same faults
//! however long it takes to start. Faults at time zero and the script's first lines do not wait, because the application
//! may expect their effects.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::Instant;

/// A clock that stands at zero until it is started. Clones share their state.
#[derive(Clone, Default)]
pub struct ScenarioClock(Arc<SetOnce<Instant>>);

impl ScenarioClock {
    /// Starts the clock, unless it runs already.
    pub fn start(&self) {
        let _ = self.0.set(Instant::now());
    }

    /// Returns whether the clock has been started.
    pub fn is_running(&self) -> bool {
        self.0.initialized()
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    pub(super) async fn wait_for_start(&self) {
        self.0.wait().await;
    }
}
