//! A pool of idle connections to one server.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock;

/// How long an idle connection is kept. It is below the usual idle timeout of servers, so that no request is sent on a
/// connection that is being closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The most idle connections in one pool.
const IDLE_CONNECTIONS_MAX: usize = 256;

/// The idle connections to one server. A caller takes a connection for a request, and puts it back afterwards.
pub struct IdleConnections<T> {
    is_open: fn(&mut T) -> bool,
    idle: Mutex<Vec<(T, Instant)>>,
}

impl<T> IdleConnections<T> {
    /// Returns an empty pool. `is_open` checks whether a connection is still usable.
    pub fn new(is_open: fn(&mut T) -> bool) -> Self {
        let idle = Mutex::default();
        Self { is_open, idle }
    }

    /// Removes and returns the most recently used connection that is still usable.
    pub fn take(&self) -> Option<T> {
        let mut idle = lock(&self.idle);
        let now = Instant::now();
        while let Some((mut connection, since)) = idle.pop() {
            if now < since + IDLE_TIMEOUT && (self.is_open)(&mut connection) {
                return Some(connection);
            }
        }
        None
    }

    /// Closes the connections that have expired or are no longer usable.
    pub fn prune(&self) {
        let now = Instant::now();
        lock(&self.idle).retain_mut(|(connection, since)| now < *since + IDLE_TIMEOUT && (self.is_open)(connection));
    }

    /// Closes all connections.
    pub fn clear(&self) {
        lock(&self.idle).clear();
    }

    /// Returns a connection to the pool, or drops it if it is closed or the pool is full.
    pub fn put(&self, mut connection: T) {
        let mut idle = lock(&self.idle);
        let now = Instant::now();
        // The first connection is the oldest, so search for expired ones only if it has expired.
        if idle.first().is_some_and(|(_, since)| now >= *since + IDLE_TIMEOUT) {
            idle.retain(|(_, since)| now < *since + IDLE_TIMEOUT);
        }
        if idle.len() < IDLE_CONNECTIONS_MAX && (self.is_open)(&mut connection) {
            idle.push((connection, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a connection that is reused after the server may have closed it, and idle connections that are never
    /// dropped.
    #[tokio::test(start_paused = true)]
    async fn old_connections_are_dropped() {
        // A test connection is an ID and whether it is open.
        let pool = IdleConnections::new(|connection: &mut (u32, bool)| connection.1);
        pool.put((1, true));
        tokio::time::advance(IDLE_TIMEOUT / 2).await;
        pool.put((2, true));
        pool.put((3, false));
        assert_eq!(pool.take(), Some((2, true)));
        pool.put((2, true));
        tokio::time::advance(IDLE_TIMEOUT / 2).await;
        // Connection 1 has now expired, so this call drops it.
        pool.put((4, true));
        assert_eq!(lock(&pool.idle).len(), 2);
        assert_eq!(pool.take(), Some((4, true)));
        tokio::time::advance(IDLE_TIMEOUT / 2).await;
        pool.prune();
        assert_eq!(lock(&pool.idle).len(), 0);
    }
}
