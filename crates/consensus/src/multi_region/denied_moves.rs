//! Keeps the authorization checks that denied other Regions' primary moves, so that the caller's node can record which
//! policy statement denied the request. A *primary move* makes a replica the primary key (UpdatePrimaryRegion).
//!
//! The replicated response names only the kind of policy. Each node therefore traces the check while it applies the
//! request, and describes it to the requesting Region on demand. Of several denials in one *delivery*, which is a batch
//! of messages from another Region, it keeps the last.

use std::collections::VecDeque;

use keyrum_state::{Applied, Caller, DeniedCheck, Event, KeyRef, Message, Refusal, Stamp};
use keyrum_types::{LogIndex, Region};
use serde::{Deserialize, Serialize};

use crate::state_machine::denials::KEPT_FOR_ENTRIES;

/// Identifies one request to move a primary key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveId {
    /// The multi-Region key.
    pub key: KeyRef,
    /// The stamp (version number) of the family definition that the request carried.
    pub at: Stamp,
}

/// Describes a denied check for the requesting Region. This crate does not interpret the text.
pub type DescribeDenial = fn(DeniedCheck, &Caller) -> String;

/// The recent denials of primary moves, oldest first, and the function that describes them.
#[derive(Default)]
pub(crate) struct DeniedMoves {
    pub(crate) describe: Option<DescribeDenial>,
    recent: VecDeque<DeniedMove>,
}

struct DeniedMove {
    index: LogIndex,
    from: Region,
    id: MoveId,
    check: DeniedCheck,
}

impl DeniedMoves {
    /// Keeps the last denied check of a delivery.
    pub(crate) fn record(&mut self, index: LogIndex, applied: &Applied, check: DeniedCheck) {
        let sent = applied.outcome.iter().flatten().flat_map(|event| match event {
            Event::MessagesSent { sent } => &sent[..],
            _ => &[],
        });
        let last_denial = sent.rev().find_map(|(to, message)| match *message {
            Message::MoveResponse { key, at, refusal: Some(Refusal::NotAuthorized(_)) } => {
                Some((to.clone(), MoveId { key, at }))
            }
            _ => None,
        });

        self.recent.extend(last_denial.map(|(from, id)| DeniedMove { index, from, id, check }));
    }

    /// Forgets the denials that are too far behind the applied `index`.
    pub(crate) fn expire(&mut self, index: LogIndex) {
        self.recent.retain(|denied| denied.index + KEPT_FOR_ENTRIES >= index);
    }

    /// Removes the check that denied a request of the Region `from`, and returns it with its describing function.
    pub(crate) fn take(&mut self, from: &Region, id: MoveId) -> Option<(DeniedCheck, DescribeDenial)> {
        let position = self.recent.iter().position(|denied| denied.from == *from && denied.id == id)?;
        Some((self.recent.remove(position)?.check, self.describe?))
    }
}
