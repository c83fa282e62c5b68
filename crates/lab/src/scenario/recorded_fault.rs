//! Answers questions about the kind of a fault in an experiment.
//!
//! An experiment names the kind, and the name may be unknown: an application can inject any fault of `keyrum fault`, and a
//! newer version may have written the history. Such a fault is of no kind, and affects no particular component.

use super::{Component, FaultKind};
use crate::experiment::FaultWindow;

/// Extends [`FaultWindow`], whose crate does not know the kinds.
pub(crate) trait RecordedFault {
    /// Returns the fault's kind, or `None` if it is unknown.
    fn known_kind(&self) -> Option<FaultKind>;

    /// Returns whether the fault is of one of these kinds.
    fn is_any_of(&self, kinds: &[FaultKind]) -> bool {
        self.known_kind().is_some_and(|kind| kinds.contains(&kind))
    }

    /// Returns whether the fault affects one of these components.
    fn affects(&self, components: &[Component]) -> bool {
        self.known_kind().is_some_and(|kind| components.contains(&kind.component()))
    }
}

impl RecordedFault for FaultWindow {
    fn known_kind(&self) -> Option<FaultKind> {
        FaultKind::from_name(&self.kind)
    }
}
