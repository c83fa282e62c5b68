//! Turns the damage that a read finds in the event history into a gap, which peers fill if they can.
//!
//! The gap is saved with the history's next flush. If the node stops before that, a later read finds the damage again.

use std::io::ErrorKind;

use super::patch::Patch;
use super::recovery::DAMAGED_INFIX;
use crate::StoreError;
use crate::disk::StoreDir;
use crate::error::IoContext;
use crate::journal::locator::Damage;
use crate::mutex::lock;
use crate::store::shared::Shared;

impl Shared {
    /// Returns how much damage has been found. A read that began at a lower count may have passed over a new gap.
    pub(crate) fn history_damage_count(&self) -> usize {
        lock(&self.history_damage).len()
    }

    /// Makes a gap of the lost rows of a segment. The file stays in place until it is trimmed.
    pub(super) fn skip_damaged_rows(&self, damage: &Damage) {
        let mut history = lock(&self.history);
        let lost = damage.lost.within(0, history.last().unwrap_or(0));
        if !history.coverage.is_in_journal(&lost) {
            // The gap was recorded by another read, or before a restart.
            return;
        }

        lock(&self.history_damage).push(damage.error.summary());
        for &range in lost.as_slice() {
            history.coverage.skip(range);
        }
    }

    /// Makes a gap of a patch's rows. The file is renamed, because the patches that fill the gap may overlap it.
    pub(super) fn discard_patch(&self, dir: &dyn StoreDir, patch: Patch, error: &StoreError) -> Result<(), StoreError> {
        let path = patch.path();
        match dir.rename(&path, &format!("{path}{DAMAGED_INFIX}patch")) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            renamed => renamed.io_context(format_args!("{}/{path}", self.name), "renaming")?,
        }

        let mut history = lock(&self.history);
        lock(&self.history_damage).push(error.summary());
        history.coverage.remove_patch(patch);
        Ok(())
    }
}
