//! Replaces the host's ports and sleeps in this crate's unit tests. Each thread is a host of its own, so no other test
//! or program can take a port that a test has released.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

thread_local! {
    static LISTENERS: RefCell<BTreeMap<SocketAddr, Weak<()>>> = RefCell::default();
    /// Each resource of another process, with the time until its release.
    static HELD: RefCell<Vec<(Duration, Box<dyn Any>)>> = RefCell::default();
}

/// Occupies an address until it is dropped.
#[derive(Debug)]
pub(crate) struct TcpListener(Arc<()>);

impl TcpListener {
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Self> {
        LISTENERS.with_borrow_mut(|listeners| {
            let occupant = listeners.entry(address).or_default();
            if occupant.strong_count() > 0 {
                return Err(io::ErrorKind::AddrInUse.into());
            }

            let listener = Self(Arc::default());
            *occupant = Arc::downgrade(&listener.0);
            Ok(listener)
        })
    }
}

/// Holds a resource, as another process would, until the code under test has slept for `duration`.
pub(crate) fn release_after(duration: Duration, resource: impl Any) {
    HELD.with_borrow_mut(|held| held.push((duration, Box::new(resource))));
}

pub(super) fn sleep(duration: Duration) {
    HELD.with_borrow_mut(|held| {
        held.retain_mut(|(time_left, _)| {
            *time_left = time_left.saturating_sub(duration);
            !time_left.is_zero()
        });
    });
}
