//! Logs why requests to custom key stores fail. KMS callers only get AWS's generic messages.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_state::{KeyStore, KeyStoreBackend};
use keyrum_xks::{CallContext, CallError, ProxyError};
use tokio::time::Instant;

/// How long repetitions of a warning are logged at the `info` level instead.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// The recent warnings of one node, each with the end of its quiet period, so that a broken store under load does not
/// flood the log.
#[derive(Default)]
pub(crate) struct FailureLog(Mutex<BTreeMap<String, Instant>>);

impl FailureLog {
    /// Logs a request to a backend that failed.
    pub(super) fn log_call_error(&self, store: &KeyStore, call: &CallContext<'_>, error: &CallError) {
        match (error, &store.backend) {
            // This is the caller's own mistake, and is reported to the caller as such.
            (_, KeyStoreBackend::Cluster(_)) if error.is(ProxyError::InvalidCiphertext) => {}
            // Deduplicate by error name, because a proxy's message may differ for each request.
            (CallError::Rejected { error: kind, .. }, _) => self.log(store, call, kind, error),
            // Any other error is its own kind.
            _ => self.log(store, call, error, error),
        }
    }

    /// Logs a well-formed response that makes the operation fail.
    pub(crate) fn log_unusable_response(&self, store: &KeyStore, call: &CallContext<'_>, cause: &str) {
        self.log(store, call, &cause, &cause);
    }

    /// Logs a failure as a warning, or at the `info` level if the same `kind` of failure was recently logged for this
    /// store, connection attempt and operation.
    fn log(&self, store: &KeyStore, call: &CallContext<'_>, kind: &dyn Display, cause: &dyn Display) {
        let (operation, request) = (call.operation, call.request_id);
        let backend = match &store.backend {
            KeyStoreBackend::Proxy(proxy) => &proxy.endpoint,
            KeyStoreBackend::Cluster(cluster) => &cluster.id,
        };
        let message = format!("{operation} failed at {backend}: {cause}");
        if self.is_new(format!("{} {} {operation} {kind}", store.id, store.attempt)) {
            tracing::warn!(store = %store.id, %request, "{message}")
        } else {
            tracing::info!(store = %store.id, %request, "{message}")
        }
    }

    /// Returns whether a failure has not been logged as a warning recently, and records it.
    fn is_new(&self, failure: String) -> bool {
        let (mut recent, now) = (lock(&self.0), Instant::now());
        if recent.get(&failure).is_some_and(|until| now < *until) {
            return false;
        }
        recent.retain(|_, until| now < *until);
        recent.insert(failure, now + QUIET_PERIOD);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a warning for every request, a cause hidden by another, and a persistent failure that is logged only
    /// once.
    #[tokio::test(start_paused = true)]
    async fn each_cause_is_a_warning_once_per_period() {
        let log = FailureLog::default();
        let is_new = |cause: &str| log.is_new(cause.to_owned());
        assert_eq!(["a", "b", "a"].map(is_new), [true, true, false]);
        tokio::time::advance(QUIET_PERIOD).await;
        assert!(is_new("a"));
        assert_eq!(lock(&log.0).len(), 1);
    }
}
