//! Rebuilds a test cluster's states around one log index, so that a dry run can be pinned to them.
//!
//! A replay starts at a [base](super::replay_bases), and so its cost does not depend on the length of the history. An event
//! that does not fit its state would panic, and so abort the node. That is one reason why only a test cluster has bases.

use std::collections::VecDeque;
use std::sync::Arc;

use keyrum_state::{Replay, State};
use keyrum_store::Store;
use keyrum_types::LogIndex;
use tokio::time::{Instant, timeout_at};

use super::HistoryEntry;
use super::replay_bases::{Base, ReplayBases};
use super::rows::ChunkRow;
use crate::group::Group;

/// How many writes up to the requested index are returned, and how many after it.
const EARLIER_MAX: usize = 1000;
const LATER_MAX: usize = 100;

/// The longest history that is replayed from its first entry if no base is early enough, as after a restart.
const WHOLE_HISTORY_ROWS_MAX: usize = 4000;

/// A log entry that had events, with the Region's states around it. Their clocks may lack time that passed without an event.
pub struct PastWrite {
    /// The entry.
    pub entry: HistoryEntry,
    /// The state before the entry.
    pub before: Arc<State>,
    /// The state after the entry.
    pub after: Arc<State>,
}

/// A Region's state at one log index, and the writes around it.
pub struct PastStates {
    /// The state at the index.
    pub state: Arc<State>,
    /// The last writes up to the index, oldest first.
    pub earlier: Vec<PastWrite>,
    /// The first writes after the index, oldest first.
    pub later: Vec<PastWrite>,
}

impl PastStates {
    /// Returns the earliest of the states.
    pub fn oldest(&self) -> &State {
        self.earlier.first().map_or(&self.state, |write| &write.before)
    }
}

/// A replay that keeps the writes around one log index.
struct Window {
    replay: Replay,
    index: LogIndex,
    earlier: VecDeque<PastWrite>,
    later: Vec<PastWrite>,
    /// Whether the replay's state is the empty one that precedes a Region's first write. No request has seen that.
    is_empty: bool,
}

impl Window {
    fn new(base: &Base, index: LogIndex) -> Self {
        let replay = Replay::from_state(State::clone(&base.state));
        Self { replay, index, earlier: VecDeque::new(), later: Vec::new(), is_empty: base.index == 0 }
    }

    fn is_full(&self) -> bool {
        self.later.len() == LATER_MAX
    }

    /// Replays the next rows. Returns `None` if one is corrupt, or the deadline passes.
    fn add(mut self, rows: Vec<ChunkRow>, deadline: Instant) -> Option<Self> {
        // A state that is kept makes the next event copy what it changes.
        let earlier_count = rows.partition_point(|row| row.index <= self.index);
        let first_kept = earlier_count.saturating_sub(EARLIER_MAX);

        let mut previous = None;
        for (position, row) in rows.into_iter().enumerate() {
            if self.is_full() {
                break;
            }
            if Instant::now() >= deadline {
                return None;
            }

            let is_kept = !std::mem::take(&mut self.is_empty) && position >= first_kept;
            let before = is_kept.then(|| previous.take().unwrap_or_else(|| self.state()));
            let entry = HistoryEntry::from_row(&row.into()).ok()?;
            entry.events.iter().try_for_each(|event| self.replay.add(event)).ok()?;

            if let Some(before) = before {
                let after = self.state();
                previous = Some(after.clone());
                self.keep(PastWrite { entry, before, after });
            }
        }
        Some(self)
    }

    fn state(&self) -> Arc<State> {
        Arc::new(self.replay.state().clone())
    }

    fn keep(&mut self, write: PastWrite) {
        if write.entry.index > self.index {
            return self.later.push(write);
        }
        if self.earlier.len() == EARLIER_MAX {
            self.earlier.pop_front();
        }
        self.earlier.push_back(write);
    }

    fn finish(self) -> PastStates {
        let state = self.later.first().map_or_else(|| self.state(), |write| write.before.clone());
        PastStates { state, earlier: self.earlier.into(), later: self.later }
    }
}

impl Group {
    /// Returns the state at `index`, and the writes around it.
    ///
    /// Returns `None` if this node has no base before `index`, lacks the history since that base, or cannot replay it by
    /// `deadline`.
    pub async fn past_states(&self, index: LogIndex, deadline: Instant) -> Option<PastStates> {
        let shared = &self.inner.shared;
        let newest = shared.index().max(index);
        timeout_at(deadline, self.applied().wait_for(|applied| *applied >= newest)).await.ok()?.ok()?;

        let bases = shared.live().bases.clone().filter(|bases| !bases.is_cleared())?;
        let base = self.choose_base(&bases, index).await?;

        let mut window = Window::new(&base, index);
        let mut next = base.index + 1;
        while next <= newest && !window.is_full() {
            let chunk = self.history_chunk(next).await.ok()?;
            let is_rewound = shared.live().bases.as_ref().is_none_or(|current| !current.has_history_of(&bases));
            if is_rewound || chunk.begins > next || chunk.through < next {
                return None;
            }
            next = chunk.through + 1;
            window = self.inner.world.blocking.run(move || window.add(chunk.rows, deadline)).await?;
        }
        Some(window.finish())
    }

    /// Returns the latest base that is [`EARLIER_MAX`] writes before `index`, or else the one that comes closest to that.
    async fn choose_base(&self, bases: &ReplayBases, index: LogIndex) -> Option<Base> {
        let ranges = self.inner.store.history_ranges();
        let (history_begins, _) = ranges.within(index, LogIndex::MAX).first()?;
        let (history_begins, _) = ranges.range_containing(history_begins)?;
        let usable = bases.within(history_begins.saturating_sub(1)..=index);

        let writes_at_index = usable.last().map_or(0, |base| base.writes);
        let is_early_enough = |base: &&Base| base.index == 0 || base.writes + EARLIER_MAX as u64 <= writes_at_index;
        if let Some(base) = usable.iter().rfind(is_early_enough) {
            return Some(base.clone());
        }

        // Entry 0 has no events.
        if history_begins <= 1 && self.inner.read_history(move |store| is_history_short(store, index)).await {
            return Some(Base { index: 0, writes: 0, state: Arc::new(State::new(self.region().clone())) });
        }
        usable.into_iter().next()
    }
}

/// Returns whether the history has at most [`WHOLE_HISTORY_ROWS_MAX`] rows up to `index`.
fn is_history_short(store: &Store, index: LogIndex) -> bool {
    let mut count = 0;
    let read = store.visit_history((0, index), &mut |_| {
        count += 1;
        count <= WHOLE_HISTORY_ROWS_MAX
    });
    read.is_ok() && count <= WHOLE_HISTORY_ROWS_MAX
}

#[cfg(test)]
mod tests;
