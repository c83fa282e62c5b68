//! Provides helpers for loading files that make many changes, such as identity files and seed files.
//!
//! All of a file's changes are first tried on a copy of the state, or on the state of a new Region. Only if they all
//! succeed are they proposed, in batches.

use keyrum_state::{Command, FEATURE_LEVEL_SUPPORTED, State, apply_command, command};
use keyrum_types::{Region, UnixMillis};

/// The number of changes that are proposed concurrently, so that they share disk syncs.
pub(crate) const PROPOSAL_BATCH_SIZE: usize = 64;

/// Returns the state of an empty Region at the latest feature level.
pub(crate) fn empty_state(region: &Region) -> State {
    let mut state = State::new(region.clone());
    let level = FEATURE_LEVEL_SUPPORTED;
    let raise = Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level });
    apply_command(&mut state, None, UnixMillis(0), &raise).expect("a new Region accepts the latest feature level");
    state
}
