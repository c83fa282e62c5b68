//! The traits through which time and randomness enter Keyrum.
//!
//! Production code uses the operating system's clock and randomness, and the simulator substitutes implementations that
//! a seed determines. No other code in the workspace may call the operating system for either (see `clippy.toml`).

use crate::UnixMillis;

/// This machine's wall clock. It is distinct from the Region's clock, which is part of the replicated state.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time on this machine.
    fn now(&self) -> UnixMillis;
}

/// A source of cryptographically secure random bytes.
pub trait Entropy: Send + Sync + 'static {
    /// Fills all of `bytes`. If the source fails, it terminates the process, because there is no safe way to continue
    /// without randomness.
    fn fill(&self, bytes: &mut [u8]);

    /// Returns whether a seed determines the bytes, as in a simulation. Every key must then come from this source, even
    /// where a library's own source is faster.
    fn is_seeded(&self) -> bool {
        false
    }
}
