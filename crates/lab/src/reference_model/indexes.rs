//! The references between the model's objects. Deleted keys and entities keep their places, so an index stays valid.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyIndex(pub(super) usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntityIndex(pub(super) usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RegionIndex(pub(super) usize);

impl RegionIndex {
    pub(super) const FIRST: Self = Self(0);
}
