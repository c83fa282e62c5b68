//! [`World`], which bundles a node's interfaces to its environment, and their production implementations.

use std::sync::Arc;
use std::time::SystemTime;

use keyrum_types::{Clock, Entropy, Switches, UnixMillis};

use crate::blocking::Blocking;
use crate::network::{Network, Tcp};
use crate::tasks::Tasks;

/// A node's access to time, randomness, the network and threads. The simulator replaces each field with a deterministic
/// implementation, so code that uses only a `World` runs the same way for the same seed.
#[derive(Clone)]
pub struct World {
    /// The machine's wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The network on which sockets are opened.
    pub network: Arc<dyn Network>,
    /// How blocking work is run.
    pub blocking: Blocking,
    /// The thread pools on which tasks run.
    pub tasks: Tasks,
    /// Private, so that no `World` that began as a real one can get other switches.
    switches: Switches,
}

impl World {
    /// Returns the host's real clock, randomness, TCP and blocking threads. All tasks share one thread pool.
    pub fn real() -> Self {
        #[expect(clippy::disallowed_methods, reason = "all other code gets randomness from `World`")]
        let random = ring::rand::SystemRandom::new();
        Self {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy(random)),
            network: Arc::new(Tcp { source_addr: None }),
            blocking: Blocking::Threads,
            tasks: Tasks::single_pool(),
            switches: Switches::NONE,
        }
    }

    /// Returns the `World` of a simulated host, which is the only kind in which safety mechanisms can be off.
    pub fn simulated(
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        network: Arc<dyn Network>,
        blocking: Blocking,
        switches: Switches,
    ) -> Self {
        let tasks = Tasks::single_pool();
        Self { clock, entropy, network, blocking, tasks, switches }
    }

    /// Returns the switches of the safety mechanisms.
    pub fn switches(&self) -> Switches {
        self.switches
    }
}

struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> UnixMillis {
        #[expect(clippy::disallowed_methods, reason = "all other code reads the clock through `World`")]
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        // A time before 1970 is reported as 1970, which the Region's clock ignores because it never goes back.
        UnixMillis(since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX)))
    }
}

struct SystemEntropy(ring::rand::SystemRandom);

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        use ring::rand::SecureRandom;
        self.0.fill(bytes).expect("the operating system has randomness once it has booted");
    }
}
