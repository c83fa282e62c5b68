//! Rebuilds a Region's recent states from its history, so that a dry run can be pinned to them. No node keeps them.

use std::collections::VecDeque;
use std::sync::Arc;

use keyrum_consensus::{HistoryEntry, PartRow};
use keyrum_state::{Replay, State};
use keyrum_types::LogIndex;
use tokio::time::{Instant, timeout_at};

use crate::Service;

/// How many states up to the requested index are returned, and how many after it.
const EARLIER_MAX: usize = 1000;
const LATER_MAX: usize = 100;

/// A log entry, and the Region's state after it.
pub struct PastState {
    /// The entry.
    pub entry: HistoryEntry,
    /// The state. Its clock lacks the time that has passed without an event.
    pub state: Arc<State>,
}

/// A replay that keeps the states around one log index.
struct Window {
    replay: Replay,
    index: LogIndex,
    states: VecDeque<PastState>,
    later_count: usize,
}

impl Window {
    fn is_full(&self) -> bool {
        self.later_count == LATER_MAX
    }

    /// Replays the next rows. Returns `None` if one is corrupt, or the deadline passes.
    fn add(mut self, rows: Vec<PartRow>, deadline: Instant) -> Option<Self> {
        // A state that is kept makes the next event copy what it changes.
        let earlier_count = rows.partition_point(|row| row.index <= self.index);
        let first_kept = earlier_count.saturating_sub(EARLIER_MAX);

        for (position, row) in rows.into_iter().enumerate() {
            if self.is_full() {
                break;
            }
            if Instant::now() >= deadline {
                return None;
            }
            let entry = HistoryEntry::from_row(&row.into()).ok()?;
            entry.events.iter().try_for_each(|event| self.replay.add(event)).ok()?;
            if position < first_kept {
                continue;
            }

            if entry.index > self.index {
                self.later_count += 1;
            } else if self.states.len() == EARLIER_MAX {
                self.states.pop_front();
            }
            self.states.push_back(PastState { entry, state: Arc::new(self.replay.state().clone()) });
        }
        Some(self)
    }
}

impl Service {
    /// Returns the states after the entries around `index` that had events, oldest first.
    ///
    /// Returns `None` unless this node has the whole history, and can replay it by `deadline`. An event that does not fit
    /// its state would panic, and so abort the node. For the same reason, only a test cluster replays.
    pub async fn past_states(&self, index: LogIndex, deadline: Instant) -> Option<Vec<PastState>> {
        if !self.faults().is_test_cluster() {
            return None;
        }
        let newest = self.group().state_index().max(index);
        timeout_at(deadline, self.log().wait_until_applied(newest)).await.ok()?.ok()?;

        let replay = Replay::of_region(self.region().clone());
        let mut window = Window { replay, index, states: VecDeque::new(), later_count: 0 };
        // Entry 0 has no events.
        let mut next = 1;
        while next <= newest && !window.is_full() {
            let part = self.group().history_part(next).await.ok()?;
            if part.begins > next || part.through < next {
                return None;
            }
            next = part.through + 1;
            window = self.world.blocking.run(move || window.add(part.rows, deadline)).await?;
        }
        Some(window.states.into())
    }
}
