//! Lets a connection open over a link of any speed, without delaying the recovery from a partition.
//!
//! A fixed timeout would fail every attempt on a slow link, and one that grows with each failure would be long after a
//! partition. So the two steps are treated differently. A partition stops the TCP handshake, which is cheap enough to
//! repeat while the first attempt continues. The later handshakes need bandwidth, so they run one at a time, with a
//! timeout that grows.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// How often a TCP handshake without a response is repeated. The kernel's own retries back off to a minute.
const CONNECT_INTERVAL: Duration = Duration::from_secs(2);

/// How long the TLS and peer handshakes may take together before they count as slow.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The round trips to allow for those handshakes, which need two.
const HANDSHAKE_ROUND_TRIPS: u32 = 5;

/// The most slow incoming handshakes that a node keeps open. Their peers are not authenticated yet.
const SLOW_HANDSHAKES_MAX: usize = 64;

/// How much the extra time for slow incoming handshakes grows when it runs out. Each retry takes several round trips.
const EXTRA_TIME_FACTOR: u32 = 32;

/// Opens a stream with `connect` and runs `handshake` on it, until that succeeds or either returns an error.
pub(super) async fn dial<S, T, C, H>(connect: impl Fn() -> C, handshake: impl Fn(S) -> H) -> io::Result<T>
where
    C: Future<Output = io::Result<S>>,
    H: Future<Output = io::Result<T>>,
{
    let timed_connect = || async {
        let started = Instant::now();
        connect().await.map(|stream| (stream, started.elapsed()))
    };

    let mut limit = HANDSHAKE_TIMEOUT;
    loop {
        let repeated = async {
            sleep(CONNECT_INTERVAL).await;
            loop {
                if let Ok(connected) = timeout(CONNECT_INTERVAL, timed_connect()).await {
                    return connected;
                }
            }
        };
        // When a partition ends, both may succeed, and the duration of the first includes the partition.
        let (stream, round_trip) = tokio::select! {
            biased;
            connected = repeated => connected?,
            connected = timed_connect() => connected?,
        };

        limit = limit.max(round_trip * HANDSHAKE_ROUND_TRIPS);
        match timeout(limit, handshake(stream)).await {
            Ok(result) => return result,
            Err(_) => limit *= 2,
        }
    }
}

/// A node's slow incoming handshakes.
#[derive(Default)]
pub(super) struct SlowHandshakes {
    /// One sender for each, oldest first. Dropping a sender ends its handshake.
    places: Mutex<VecDeque<oneshot::Sender<()>>>,
    /// How much longer they may take, once one has timed out. It never shrinks, because fast peers would keep a slow one
    /// out.
    extra_time: Mutex<Duration>,
}

impl SlowHandshakes {
    /// Runs an incoming handshake until it ends or times out, or until too many later ones are slow too.
    pub(super) async fn run<T>(&self, handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let mut handshake = pin!(handshake);
        if let Ok(result) = timeout(HANDSHAKE_TIMEOUT, &mut handshake).await {
            return result;
        }

        // The handshake is slow. Give it a place, and evict the oldest one if all places are in use.
        let (place, evicted) = oneshot::channel();
        {
            let mut places = lock(&self.places);
            places.retain(|place| !place.is_closed());
            if places.len() == SLOW_HANDSHAKES_MAX {
                places.pop_front();
            }
            places.push_back(place);
        }

        let allowed = HANDSHAKE_TIMEOUT.max(*lock(&self.extra_time));
        tokio::select! {
            biased;
            result = handshake => return result,
            _ = evicted => {}
            () = sleep(allowed) => {
                let mut extra_time = lock(&self.extra_time);
                *extra_time = Duration::max(*extra_time, allowed * EXTRA_TIME_FACTOR);
            }
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "the handshake timed out"))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    async fn succeed_after(duration: Duration) -> io::Result<()> {
        sleep(duration).await;
        Ok(())
    }

    /// Catches a limit on the duration of either step.
    #[tokio::test(start_paused = true)]
    async fn a_link_of_any_speed_opens() {
        for connect_time in [Duration::ZERO, HOUR] {
            let dialing = dial(|| succeed_after(connect_time), |()| succeed_after(2 * HOUR));
            timeout(6 * HOUR, dialing).await.unwrap().unwrap();
        }
    }

    /// Catches a reconnection that takes longer after a long partition, which drops every attempt.
    #[tokio::test(start_paused = true)]
    async fn a_link_opens_soon_after_a_partition() {
        let healed_at = Instant::now() + HOUR;
        let connect = || async { if Instant::now() < healed_at { pending().await } else { Ok(()) } };
        let dialing = dial(connect, |()| succeed_after(Duration::ZERO));
        timeout(HOUR + CONNECT_INTERVAL, dialing).await.unwrap().unwrap();
    }

    /// Catches silent connections that pile up, or that keep a slow peer out.
    #[tokio::test(start_paused = true)]
    async fn the_oldest_slow_handshake_makes_room() {
        let slow = Arc::<SlowHandshakes>::default();
        // Three timeouts raise the limit to more than a day.
        for _ in 0..3 {
            slow.run(succeed_after(HOUR)).await.unwrap_err();
        }
        let silent = Vec::from_iter((0..SLOW_HANDSHAKES_MAX).map(|_| {
            let slow = slow.clone();
            keyrum_runtime::spawn(async move { slow.run::<()>(pending()).await })
        }));
        sleep(HOUR).await;
        slow.run(succeed_after(HOUR)).await.unwrap();
        assert_eq!(silent.iter().filter(|task| task.is_finished()).count(), 1);
    }
}
