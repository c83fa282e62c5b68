//! A set of principals as a bitmap of their numbers, which stays small although each of many keys has one.

/// Principals, by the numbers that the interner has given them.
#[derive(Debug, Clone, Default)]
pub(crate) struct PrincipalSet(Vec<u64>);

impl PrincipalSet {
    /// Adds a principal's number, and returns whether it is new.
    pub(crate) fn insert(&mut self, id: usize) -> bool {
        let word = id / 64;
        let bit = 1 << (id % 64);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let is_new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        is_new
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the numbers in ascending order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = usize> {
        (0..self.0.len() * 64).filter(|id| self.0[id / 64] & (1 << (id % 64)) != 0)
    }
}

impl FromIterator<usize> for PrincipalSet {
    fn from_iter<I: IntoIterator<Item = usize>>(ids: I) -> Self {
        let mut set = Self::default();
        for id in ids {
            set.insert(id);
        }
        set
    }
}
