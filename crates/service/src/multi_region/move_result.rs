//! Waits for the result of a primary move, which the other Region decides.

use keyrum_state::{Event, FamilyChange, KeyRef, Refusal, State, Transition};
use keyrum_types::{LogIndex, Region};

use crate::ServiceError;
use crate::multi_region::Replication;

/// The number of history entries that are read at a time, when searching for the result of a primary move.
const HISTORY_BATCH_SIZE: usize = 256;

impl Replication {
    /// Waits for the result of the primary move that the log entry at `request_index` started.
    ///
    /// A key has only one move at a time, so the first result in the history (the stored events, by log index) after
    /// that entry is the right one. The key's current state cannot be used, because a later move may already have
    /// changed it.
    pub(crate) async fn wait_for_move_result(
        &self,
        key: KeyRef,
        to: &Region,
        request_index: LogIndex,
    ) -> Result<(), ServiceError> {
        let group = &self.group;
        let mut searched_through = request_index;
        let mut applied = group.applied();
        self.log.wait_until_applied(request_index).await?;

        loop {
            let applied_index = *applied.borrow_and_update();
            // Once the move has ended, search the entries that were applied since the last search for its result.
            while !is_moving(&group.state(), key, to) && searched_through < applied_index {
                // A node that caught up from a snapshot does not have the events in between.
                if group.history_begins() > searched_through + 1 {
                    return Err(ServiceError::OutcomeUnknown);
                }

                let entries = group
                    .history(searched_through + 1, HISTORY_BATCH_SIZE)
                    .await
                    .map_err(|_| ServiceError::OutcomeUnknown)?;
                let mut events = entries.iter().flat_map(|entry| &entry.events);
                match events.find_map(|event| move_result(event, key)) {
                    Some(Ok(())) => return Ok(()),
                    Some(Err(refusal)) => {
                        return Err(ServiceError::RefusedByOtherRegion { region: to.clone(), refusal });
                    }
                    None => {}
                }

                // After a full batch, more entries may follow.
                searched_through = match entries.last() {
                    Some(last) if entries.len() == HISTORY_BATCH_SIZE => last.index,
                    _ => applied_index,
                };
            }

            applied.changed().await.map_err(|_| ServiceError::OutcomeUnknown)?;
        }
    }
}

/// Returns whether this Region has requested a move of the key's primary to `region`, and has no result yet.
fn is_moving(state: &State, key: KeyRef, region: &Region) -> bool {
    let family = state.family(key);
    family.is_some_and(|family| matches!(&family.transition, Transition::Requested { to, .. } if to == region))
}

/// Returns the result of the key's primary move, if this event ends it: the primary stepped down, or the target Region
/// rejected the move.
fn move_result(event: &Event, key: KeyRef) -> Option<Result<(), Refusal>> {
    match event {
        Event::FamilyChanged { key: changed_key, change, family, .. } if *changed_key == key => match change {
            FamilyChange::SteppedDown { .. } => Some(Ok(())),
            FamilyChange::MoveRejected { .. } => {
                let refused = family.rejected_move.as_ref();
                refused.map(|(_, refusal)| Err(refusal.clone()))
            }
            _ => None,
        },
        _ => None,
    }
}
