//! A deterministic random number generator, so that a seed fixes all random choices of a run.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

use crate::checksum::Checksum;

/// A seeded random number generator for one purpose, such as the fault plan or one client.
///
/// Each purpose has its own stream, so an additional draw for one purpose does not change the choices of any other.
pub struct SeededRng(ChaCha8Rng);

impl SeededRng {
    /// Creates the generator for one purpose of the run with this seed.
    pub fn new(seed: u64, purpose: &str) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(Checksum::of(purpose.as_bytes()));
        Self(rng)
    }

    /// Returns a number below `limit`, which must be at least 1. The modulo bias is too small to matter in a run.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    /// Returns a number from `low` to `high`, inclusive.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true with the given probability in percent.
    pub fn percent(&mut self, probability: u64) -> bool {
        self.below(100) < probability
    }

    /// Returns true with the given probability in millionths. For a whole percentage, it agrees with [`Self::percent`].
    pub fn per_million(&mut self, probability: u64) -> bool {
        let number = self.below(1_000_000);
        number % 100 * 10_000 + number / 100 < probability
    }

    /// Returns an index below `length`, which must be at least 1.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("the value is below `length`, so it fits in a usize")
    }

    /// Returns a random element of a slice, which must not be empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }

    /// Returns a random element, usually one of the last few, or `None` if the slice is empty.
    pub(crate) fn pick_recent<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        const RECENT_PERCENT: u64 = 85;

        let skipped = if self.percent(RECENT_PERCENT) { choices.len().saturating_sub(5) } else { 0 };
        let recent = &choices[skipped..];
        (!recent.is_empty()).then(|| recent[self.index(recent.len())].clone())
    }

    /// Returns a choice with a probability proportional to its weight. Some weight must be positive.
    pub fn weighted<T: Copy>(&mut self, weights: &[(T, u64)]) -> T {
        self.weighted_with_roll(weights).0
    }

    /// Like [`Self::weighted`], and also returns the drawn number, which is below the sum of the weights.
    pub(crate) fn weighted_with_roll<T: Copy>(&mut self, weights: &[(T, u64)]) -> (T, u64) {
        let roll = self.below(weights.iter().map(|(_, weight)| weight).sum());
        let mut end = 0;
        for &(choice, weight) in weights {
            end += weight;
            if roll < end {
                return (choice, roll);
            }
        }
        unreachable!("the roll is below the sum of the weights")
    }

    /// Returns a random 64-bit number.
    pub fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns `count` random bytes.
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.fill_bytes(&mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a weight that is off by one, and an extra draw, which would change every later choice.
    #[test]
    fn a_weight_equals_repeating_the_choice() {
        let [mut one, mut other] = [(); 2].map(|()| SeededRng::new(1, "weights"));
        for _ in 0..100 {
            assert_eq!(one.weighted(&[('a', 2), ('b', 0), ('c', 1)]), other.pick(&['a', 'a', 'c']));
        }
    }

    /// Catches purposes that share a stream, and a stream that its seed does not determine.
    #[test]
    fn a_seed_and_a_purpose_fix_a_stream() {
        let draw = |seed, purpose: &str| SeededRng::new(seed, purpose).bytes(16);
        assert_eq!(draw(1, "faults"), draw(1, "faults"));
        assert_ne!(draw(1, "faults"), draw(2, "faults"));
        assert_ne!(draw(1, "faults"), draw(1, "client-1"));
    }
}
