//! Keeps the inputs of the denied writes that this node proposed, so that it can report which policy statement denied
//! each.
//!
//! A write is authorized when its entry is applied, and the replicated result names only the kind of policy. Every node
//! applies the entry to the same state, and a denied command changes no policy. Deciding it again on the state right
//! after the entry therefore repeats the leader's decision exactly, without any change to the log or to an RPC.

use std::collections::VecDeque;
use std::time::Duration;

use keyrum_state::{Applied, AuthorizationTrace, Proposal, Refusal, State, decide};
use keyrum_types::LogIndex;

/// How long to wait until this node has applied an entry that the leader has already applied.
pub(crate) const APPLY_WAIT: Duration = Duration::from_secs(1);

/// For how many further entries a denial is kept. That bounds the memory of the old states.
pub(crate) const KEPT_FOR_ENTRIES: u64 = 512;

/// The recent denials whose trace has not been requested yet, oldest first.
#[derive(Default)]
pub(crate) struct RecentDenials(VecDeque<DeniedWrite>);

/// A denied proposal, with the state right after the entry that first decided it.
pub(crate) struct DeniedWrite {
    index: LogIndex,
    proposal: Proposal,
    state: State,
}

impl RecentDenials {
    /// Keeps an entry that this node proposed, if it was denied.
    pub(crate) fn record(&mut self, index: LogIndex, proposal: &Proposal, applied: &Applied, state: &State) {
        if !matches!(applied.outcome, Err(Refusal::NotAuthorized(_))) {
            return;
        }

        let state = if applied.repeated {
            // A retry has the result of the first entry, whatever the policies are by now.
            self.0.iter().find(|denied| denied.proposal.request == proposal.request).map(|first| first.state.clone())
        } else {
            Some(state.clone())
        };
        let proposal = proposal.clone();
        self.0.extend(state.map(|state| DeniedWrite { index, proposal, state }));
    }

    /// Forgets the denials that are too far behind the applied `index`.
    pub(crate) fn expire(&mut self, index: LogIndex) {
        while self.0.front().is_some_and(|oldest| oldest.index + KEPT_FOR_ENTRIES < index) {
            self.0.pop_front();
        }
    }

    pub(crate) fn take(&mut self, index: LogIndex) -> Option<DeniedWrite> {
        let position = self.0.iter().position(|denied| denied.index == index)?;
        self.0.remove(position)
    }
}

impl DeniedWrite {
    /// Repeats the decision, and returns its trace.
    pub(crate) fn trace(&self) -> AuthorizationTrace {
        let Proposal { caller, now, command, .. } = &self.proposal;
        let mut trace = AuthorizationTrace::default();
        let _denied = trace.observe(|| decide(&self.state, caller.as_ref(), *now, command));
        trace
    }
}
