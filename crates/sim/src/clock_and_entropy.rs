//! The simulated clocks and the seeded entropy, which replace the operating system's time and random numbers.
//!
//! The main loop advances `SimTime`, the one true time of a run. Each machine's software receives a `SimClock` and a
//! `SeededEntropy` in its `World`. The clock shows the true time unless a fault skews it. These are wall clocks: timers
//! and timeouts use Tokio's monotonic clock, which `hosts.rs` advances.
//!
//! Each user of entropy has a stream of its own, so one node's draws never change the numbers that another node gets.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use keyrum_lab::checksum::Checksum;
use keyrum_runtime::lock;
use keyrum_types::{Clock, Entropy, UnixMillis};
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

/// The machines' wall-clock time at the start of a run, in January 2027.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;

/// A stream of random bytes that is determined by the run's seed and a purpose, such as one boot of one machine.
pub(crate) struct SeededEntropy(Mutex<ChaCha20Rng>);

impl SeededEntropy {
    pub(crate) fn new(seed: u64, purpose: &str) -> Self {
        let mut rng = ChaCha20Rng::seed_from_u64(seed);
        rng.set_stream(Checksum::of(purpose.as_bytes()));
        Self(Mutex::new(rng))
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        lock(&self.0).fill_bytes(bytes);
    }

    fn is_seeded(&self) -> bool {
        true
    }
}

/// The simulated time since the start of the run, in milliseconds. Clones share the time.
#[derive(Clone, Default)]
pub(crate) struct SimTime {
    ms: Arc<AtomicU64>,
    /// How far all wall clocks have jumped together.
    skipped_ms: Arc<AtomicU64>,
}

impl SimTime {
    pub(crate) fn ms(&self) -> u64 {
        self.ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_ms(&self, ms: u64) {
        self.ms.store(ms, Ordering::Relaxed);
    }

    /// Moves every machine's wall clock ahead, without any simulated time passing.
    pub(crate) fn skip_wall_time(&self, ms: u64) {
        self.skipped_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

/// One machine's wall clock: simulated time plus an offset that clock faults set.
#[derive(Clone)]
pub(crate) struct SimClock {
    time: SimTime,
    offset_ms: Arc<AtomicI64>,
    /// The number of times that the clock was read while it had an offset. A clock fault takes effect only through
    /// such reads.
    skewed_reads: Arc<AtomicU64>,
}

impl SimClock {
    pub(crate) fn new(time: SimTime) -> Self {
        Self { time, offset_ms: Arc::default(), skewed_reads: Arc::default() }
    }

    /// Sets the clock ahead of the true time by `ms`, or behind it if `ms` is negative.
    pub(crate) fn set_offset_ms(&self, ms: i64) {
        self.offset_ms.store(ms, Ordering::Relaxed);
    }

    /// Returns how often the clock was read while it had an offset, and resets that count.
    pub(crate) fn take_skewed_reads(&self) -> u64 {
        self.skewed_reads.swap(0, Ordering::Relaxed)
    }
}

impl Clock for SimClock {
    fn now(&self) -> UnixMillis {
        let now = EPOCH_MS + self.time.ms() + self.time.skipped_ms.load(Ordering::Relaxed);
        let offset_ms = self.offset_ms.load(Ordering::Relaxed);
        if offset_ms != 0 {
            self.skewed_reads.fetch_add(1, Ordering::Relaxed);
        }
        UnixMillis(now.saturating_add_signed(offset_ms))
    }
}
