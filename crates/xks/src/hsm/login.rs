//! The login state of one client of an HSM.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use keyrum_runtime::lock;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout_at};
use zeroize::Zeroizing;

use crate::error::{CallError, ProxyError};

type Password = Zeroizing<String>;

#[derive(Default)]
enum LastAttempt {
    #[default]
    None,
    /// The accepted password, and the request that logs in a new connection.
    Accepted(Password, Box<Request<Full<Bytes>>>),
    Rejected(Password),
}

/// Serializes logins and records the result of the last one.
#[derive(Default)]
pub(crate) struct Login {
    /// Held while a login is in flight.
    turn: tokio::sync::Mutex<()>,
    successes: AtomicU64,
    last: Mutex<LastAttempt>,
}

impl Login {
    /// Waits until no other login is in flight.
    pub(crate) async fn turn(&self, deadline: Instant) -> Result<MutexGuard<'_, ()>, CallError> {
        let turn = timeout_at(deadline, self.turn.lock()).await;
        turn.map_err(|_| CallError::TimedOut)
    }

    /// Returns how often the HSM has accepted a password.
    pub(crate) fn successes(&self) -> u64 {
        self.successes.load(Ordering::Relaxed)
    }

    /// Records an accepted password, with the request that repeats the login on a new connection.
    pub(crate) fn succeeded(&self, password: &str, request: Request<Full<Bytes>>) {
        *lock(&self.last) = LastAttempt::Accepted(password.to_owned().into(), Box::new(request));
        self.successes.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a failed login. An incorrect password is remembered, so that it is not sent again and does not lock the
    /// user out.
    pub(crate) fn failed(&self, password: &str, error: &CallError) {
        *lock(&self.last) = if error.is(ProxyError::IncorrectPassword) {
            LastAttempt::Rejected(password.to_owned().into())
        } else {
            LastAttempt::None
        };
    }

    pub(crate) fn was_rejected(&self, password: &str) -> bool {
        matches!(&*lock(&self.last), LastAttempt::Rejected(rejected) if **rejected == password)
    }

    pub(super) fn forget(&self) {
        *lock(&self.last) = LastAttempt::None;
    }

    /// Returns the password and the request that restore the login on a new connection.
    pub(super) fn for_new_connection(&self) -> Option<(Password, Request<Full<Bytes>>)> {
        match &*lock(&self.last) {
            LastAttempt::Accepted(password, request) => Some((password.clone(), (**request).clone())),
            LastAttempt::None | LastAttempt::Rejected(_) => None,
        }
    }
}
