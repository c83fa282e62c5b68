//! Sets of log indexes.

use keyrum_types::LogIndex;

/// The first and the last index of a range, both inclusive. This module calls them `from` and `through`.
pub type IndexRange = (LogIndex, LogIndex);

/// A set of log indexes, as ascending ranges that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ranges(Vec<IndexRange>);

impl Ranges {
    /// Returns the set of one range, which is empty if `from` is greater than `through`.
    pub fn of(from: LogIndex, through: LogIndex) -> Self {
        Self::from_iter([(from, through)])
    }

    /// Returns the ranges in ascending order.
    pub fn as_slice(&self) -> &[IndexRange] {
        &self.0
    }

    /// Adds a range.
    pub fn insert(&mut self, (from, through): IndexRange) {
        if from > through {
            return;
        }
        // `start..end` are the ranges that overlap or touch the new one.
        let start = self.0.partition_point(|range| range.1.saturating_add(1) < from);
        let end = self.0.partition_point(|range| range.0 <= through.saturating_add(1));
        let merged =
            self.0[start..end].iter().fold((from, through), |all, range| (all.0.min(range.0), all.1.max(range.1)));
        self.0.splice(start..end, [merged]);
    }

    /// Returns the indexes of this set from `from` through `through`.
    pub fn within(&self, from: LogIndex, through: LogIndex) -> Self {
        let clipped = self.0.iter().map(|range| (range.0.max(from), range.1.min(through)));
        clipped.collect()
    }

    /// Returns the indexes of this set that are not in `other`.
    pub fn without(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for &(from, through) in &self.0 {
            // The first index that is not handled yet, or `None` after `LogIndex::MAX`.
            let mut next = Some(from);
            // Keep the indexes before each range of `other`, and then continue after that range.
            for &(start, end) in other.within(from, through).as_slice() {
                if let Some((next, before)) = next.zip(start.checked_sub(1)) {
                    rest.insert((next, before));
                }
                next = end.checked_add(1);
            }
            if let Some(next) = next {
                rest.insert((next, through));
            }
        }
        rest
    }

    /// Returns the range that contains `index`.
    pub fn range_containing(&self, index: LogIndex) -> Option<IndexRange> {
        let found = self.0.iter().find(|range| index <= range.1);
        found.filter(|range| range.0 <= index).copied()
    }

    /// Returns the lowest range.
    pub fn first(&self) -> Option<IndexRange> {
        self.0.first().copied()
    }

    /// Returns the highest range.
    pub fn last(&self) -> Option<IndexRange> {
        self.0.last().copied()
    }

    /// Returns the indexes between this set's lowest and highest index that are not in the set.
    pub fn gaps(&self) -> Self {
        let pairs = self.0.windows(2);
        pairs.map(|pair| (pair[0].1 + 1, pair[1].0 - 1)).collect()
    }

    /// Returns the number of indexes.
    pub fn count(&self) -> u64 {
        let lengths = self.0.iter().map(|range| (range.1 - range.0).saturating_add(1));
        lengths.fold(0, u64::saturating_add)
    }
}

impl FromIterator<IndexRange> for Ranges {
    fn from_iter<I: IntoIterator<Item = IndexRange>>(ranges: I) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Catches an off-by-one error in any set operation.
    #[test]
    fn ranges_behave_like_sets() {
        let mut random = fastrand::Rng::with_seed(1);
        let members =
            |ranges: &Ranges| -> BTreeSet<u64> { ranges.0.iter().flat_map(|range| range.0..=range.1).collect() };
        for _ in 0..2000 {
            // Build two random sets, each both as `Ranges` and as a `BTreeSet`. Each has up to 4 ranges of up to 6
            // indexes.
            let [(a, in_a), (b, in_b)] = [(); 2].map(|()| {
                let starts: Vec<_> = (0..random.u8(..5)).map(|_| random.u64(..30)).collect();
                let ranges = starts.iter().map(|from| (*from, (from + random.u64(..7)).saturating_sub(1)));
                let ranges: Vec<_> = ranges.collect();
                let set: BTreeSet<u64> = ranges.iter().flat_map(|range| range.0..=range.1).collect();
                (Ranges::from_iter(ranges), set)
            });
            assert_eq!(members(&a), in_a);
            assert_eq!(a.count(), in_a.len() as u64);
            assert_eq!(a.gaps().0.len(), a.0.len().saturating_sub(1));
            assert_eq!(members(&a.without(&b)), &in_a - &in_b);
            assert!((0..40).all(|index| a.range_containing(index).is_some() == in_a.contains(&index)));
        }
        let unbounded = Ranges::of(5, u64::MAX);
        assert_eq!(Ranges::of(0, u64::MAX).without(&unbounded), Ranges::of(0, 4));
    }
}
