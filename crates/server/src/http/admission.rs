//! Limits a server's connections, and keeps the control API reachable at that limit.
//!
//! `keyrum-node` limits a listener's connections to half of the process's file descriptor limit. All listeners, the
//! proxy and the forwarder together leave some file descriptors unused, as `keyrum_runtime::descriptors` defines.
//!
//! Each open connection holds a *slot*. A connection within these limits gets a regular slot, and one beyond them gets
//! one of up to 32 reserve slots. A reserve connection serves only the control API, health and
//! metrics, and responds to other requests with status 503. After 200 ms, it must give up its slot as soon as a new
//! connection needs one.

use std::future::pending;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use hyper::http::request::Parts;
use keyrum_runtime::{descriptors, lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use tokio::time::sleep;

use crate::paths::{METRICS_PATH, is_console_path};
use crate::protocol::error::ApiError;
use crate::role_url::path::route_path;

/// The maximum number of reserve slots.
const RESERVE_MAX: usize = 32;

/// The minimum time for which a connection keeps a reserve slot, so that it can send its request.
const RESERVE_HOLD: Duration = Duration::from_millis(200);

/// How often a connection without a slot tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The maximum number of half-closed connections, which stay open although their client has stopped sending. This is
/// half of the limit on forwarded requests in flight.
const HALF_CLOSED_MAX: usize = 128;

/// The connection slots of one server.
pub(super) struct Admission {
    regular: Arc<Semaphore>,
    regular_max: usize,
    reserve: Arc<Semaphore>,
    half_closed: Semaphore,
    /// Whether a connection is waiting for a slot.
    is_crowded: watch::Sender<bool>,
    warning: Once,
}

/// The slot of one connection.
pub(super) struct Slot(Mutex<Permit>);

struct Permit {
    _permit: OwnedSemaphorePermit,
    is_reserve: bool,
}

impl Admission {
    // A small connection limit gets proportionally fewer reserve slots and half-closed connections.
    pub(super) fn new(connections_max: usize) -> Self {
        let regular_max = connections_max.min(Semaphore::MAX_PERMITS);
        Self {
            regular: Arc::new(Semaphore::new(regular_max)),
            regular_max,
            reserve: Arc::new(Semaphore::new((regular_max / 16).clamp(2, RESERVE_MAX))),
            half_closed: Semaphore::new((regular_max / 4).clamp(1, HALF_CLOSED_MAX)),
            is_crowded: watch::Sender::new(false),
            warning: Once::new(),
        }
    }

    /// Waits for a slot for a new connection.
    pub(super) async fn admit(&self) -> Slot {
        loop {
            let permit = self
                .regular_permit()
                .or_else(|| Some(Permit { _permit: self.reserve.clone().try_acquire_owned().ok()?, is_reserve: true }));
            let is_crowded = permit.is_none();
            self.is_crowded.send_if_modified(|was| std::mem::replace(was, is_crowded) != is_crowded);
            match permit {
                Some(permit) => return Slot(Mutex::new(permit)),
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    fn regular_permit(&self) -> Option<Permit> {
        // A listener may always have a few connections, even if other listeners have made file descriptors scarce.
        let open = self.regular_max - self.regular.available_permits();
        if open >= RESERVE_MAX && descriptors::are_scarce() {
            return None;
        }
        Some(Permit { _permit: self.regular.clone().try_acquire_owned().ok()?, is_reserve: false })
    }

    /// Moves a connection out of the reserve if a regular slot is free. Returns whether it now has a regular slot.
    pub(super) fn try_upgrade_to_regular(&self, slot: &Slot) -> bool {
        let mut permit = lock(&slot.0);
        if permit.is_reserve
            && let Some(regular) = self.regular_permit()
        {
            *permit = regular;
        }
        !permit.is_reserve
    }

    /// Returns the error for a request that a reserve slot does not serve. Only the first one is logged.
    pub(super) fn reject(&self) -> ApiError {
        self.warning.call_once(|| tracing::warn!("rejecting requests, because too many client connections are open"));
        overloaded()
    }

    /// Waits until a connection must give up its reserve slot.
    pub(super) async fn evicted(&self, slot: &Slot) {
        if lock(&slot.0).is_reserve {
            sleep(RESERVE_HOLD).await;
            // This cannot fail, because `self` owns the sender.
            let _ = self.is_crowded.subscribe().wait_for(|is_crowded| *is_crowded).await;
        }
        // A regular slot is never evicted. The connection may have moved to one during the wait.
        if !lock(&slot.0).is_reserve {
            pending().await
        }
    }

    /// Returns the permit for a connection to stay open after its client's input has ended, if one is free.
    pub(super) fn keep_half_closed(&self) -> Option<SemaphorePermit<'_>> {
        self.half_closed.try_acquire().ok()
    }
}

/// Returns whether a reserve slot serves this request. The console is excluded, because its event streams would hold a
/// slot forever.
pub(super) fn is_for_operators(parts: &Parts) -> bool {
    let path = route_path(&parts.uri);
    let is_operator_path = path.starts_with("/_keyrum/") || path.starts_with("/_localstack/") || path == METRICS_PATH;
    is_operator_path && !is_console_path(parts)
}

/// Returns the error for a request that was not executed for lack of connections.
pub fn overloaded() -> ApiError {
    let message = "Keyrum has too many open connections. Nothing was changed. Retry later, close idle connections, or \
                   clear the fault that keeps requests waiting (`keyrum fault heal`). A higher limit on open files \
                   (`ulimit -n`) allows up to 10,000 connections.";
    ApiError { status: 503, ..ApiError::server("ServiceUnavailable", message) }
}
