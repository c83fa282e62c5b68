//! Checks a whole state for the invariants that the rules rely on, and compares two states row by row.
//!
//! The digest covers only the rows. It misses an index that a change forgot to update, and a row that all nodes forgot
//! to delete. These checks read the whole state, and a panic in `apply` would stop every node, so they are not
//! assertions: the simulator calls them.

use std::collections::BTreeSet;

use keyrum_types::KeyState;

use super::State;
use crate::KeyRef;
use crate::codec;
use crate::data::row::Row;

impl State {
    /// Returns a description of the first broken invariant: a row that contradicts the others, or an index that differs
    /// from the one that a snapshot of this state would produce.
    pub fn check_integrity(&self) -> Result<(), String> {
        let mut rebuilt = Self::new(self.region().clone());
        for row in self.rows() {
            if let Some(problem) = self.contradiction(&row) {
                return Err(format!("{problem}: {row:?}"));
            }
            rebuilt.put(row);
        }

        let comparisons = [
            ("the digest", self.digest == rebuilt.digest),
            ("the count of keys", self.key_counts == rebuilt.key_counts),
            ("the count of keys by state", self.key_state_counts == rebuilt.key_state_counts),
            ("the index of deletion dates", self.deletions_due == rebuilt.deletions_due),
            ("the index of rotation dates", self.rotations_due == rebuilt.rotations_due),
            ("the index of pending rotations", self.rotations_requested == rebuilt.rotations_requested),
            ("the index of expiry dates", self.expiring == rebuilt.expiring),
            ("the index of aliases by key", self.aliases_by_key == rebuilt.aliases_by_key),
            ("the index of AWS managed aliases", self.managed_aliases == rebuilt.managed_aliases),
            ("the index of queued messages", self.queued_by_subject == rebuilt.queued_by_subject),
            ("an index of grants", self.grants.has_indexes_of(&rebuilt.grants)),
            ("an index of identities", self.identities.has_indexes_of(&rebuilt.identities)),
        ];
        match comparisons.into_iter().find(|(_, is_equal)| !is_equal) {
            Some((what, _)) => Err(format!("{what} does not match the rows")),
            None => Ok(()),
        }
    }

    /// Returns why a row of this state cannot be right, if it cannot.
    fn contradiction(&self, row: &Row) -> Option<&'static str> {
        let orphan = |key: KeyRef| self.key(key).is_none().then_some("a row belongs to a key that does not exist");
        match row {
            Row::Key(key) if key.deletion.is_some() != (key.state == KeyState::PendingDeletion) => {
                Some("a key must have a deletion date exactly while it is pending deletion")
            }
            Row::Key(key) if key.state == KeyState::Enabled && !key.has_all_material() => {
                Some("an enabled key lacks key material")
            }
            Row::Alias { alias, .. } => orphan(alias.target),
            Row::Grant(grant) => orphan(grant.key),
            Row::Rotation { key, .. }
            | Row::Family { key, .. }
            | Row::LastUse { key, .. }
            | Row::Imports { key, .. }
            | Row::AwaitedImport { key, .. } => orphan(*key),
            Row::DedupWindow { node, window } => (self.recorded_outcomes(*node).count() != window.outcomes as usize)
                .then_some("a deduplication window miscounts its outcomes"),
            Row::QueuedMessage { to, number, .. } => {
                (*number > self.channel(to).sent).then_some("a queued message has a number that was never issued")
            }
            _ => None,
        }
    }

    /// Describes the first row that `other` lacks or has with other contents. Sealed secrets appear only as lengths.
    ///
    /// The deduplication table comes last, because it differs whenever the outcome of a command does.
    pub fn first_row_absent_from(&self, other: &Self) -> Option<String> {
        let theirs: BTreeSet<Vec<u8>> = other.rows().map(|row| codec::encode(&row)).collect();
        let absent = self.rows().filter(|row| !theirs.contains(&codec::encode(row)));
        let first = absent.min_by_key(|row| matches!(row, Row::DedupWindow { .. } | Row::RequestOutcome { .. }))?;

        Some(match first {
            Row::RequestOutcome { node, sequence, outcome } => {
                let outcome = codec::decode::<crate::Outcome>(&outcome).ok();
                format!("RequestOutcome {{ node: {node}, sequence: {sequence}, outcome: {outcome:?} }}")
            }
            row => format!("{row:?}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use keyrum_types::{AliasName, KeyId, UnixMillis};

    use super::*;
    use crate::Alias;

    fn key() -> KeyRef {
        KeyRef { account: "111122223333".parse().unwrap(), id: KeyId::from_bytes([0; 17]).unwrap() }
    }

    fn empty_state() -> State {
        State::new("us-east-1".parse().unwrap())
    }

    fn state_with_dangling_alias() -> State {
        let mut state = empty_state();
        let alias = Alias { target: key(), created: UnixMillis(1), updated: UnixMillis(1) };
        state.put(Row::Alias { account: key().account, name: AliasName::new("alias/left").unwrap(), alias });
        state
    }

    /// Catches a check that accepts a row without its key, or an index entry without its row.
    #[test]
    fn orphaned_rows_and_stale_indexes_are_found() {
        assert_eq!(empty_state().check_integrity(), Ok(()));
        assert!(state_with_dangling_alias().check_integrity().unwrap_err().contains("a key that does not exist"));

        let mut state = empty_state();
        state.deletions_due.insert_mut((UnixMillis(1), key()), ());
        assert_eq!(state.check_integrity().unwrap_err(), "the index of deletion dates does not match the rows");
    }

    /// Catches a comparison that names an equal row, or misses one that only one state has.
    #[test]
    fn the_first_differing_row_is_named() {
        let (with_alias, empty) = (state_with_dangling_alias(), empty_state());
        assert!(with_alias.first_row_absent_from(&empty).unwrap().contains("alias/left"));
        assert_eq!(empty.first_row_absent_from(&with_alias), None);
    }
}
