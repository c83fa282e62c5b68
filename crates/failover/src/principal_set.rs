//! A set of principals as a bitmap of their numbers, which stays small although each of many keys has one.

use crate::interner::Interner;
use crate::site::Actor;

/// Principals, by the numbers that an [`Interner`] has given them.
#[derive(Debug, Clone, Default)]
pub(crate) struct PrincipalSet(Vec<u64>);

impl PrincipalSet {
    /// Adds a principal, and returns whether it is new.
    pub(crate) fn insert(&mut self, actor: &Actor) -> bool {
        let word = actor.id / 64;
        let bit = 1 << (actor.id % 64);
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

    /// Returns the principals' ARNs and service names, in the order of their numbers.
    pub(crate) fn names(&self, interner: &Interner) -> impl Iterator<Item = String> {
        let ids = (0..self.0.len() * 64).filter(|id| self.0[id / 64] & (1 << (id % 64)) != 0);
        ids.map(|id| interner.principal_name(id))
    }
}

impl<'a> FromIterator<&'a Actor> for PrincipalSet {
    fn from_iter<I: IntoIterator<Item = &'a Actor>>(actors: I) -> Self {
        let mut set = Self::default();
        for actor in actors {
            set.insert(actor);
        }
        set
    }
}
