//! Models the KMS API as independent objects, and translates each call into operations on them.
//!
//! An [`Object`] is one property of a key, an alias or a custom key store. Each object belongs to one Region, because a
//! Region's guarantees come from its own log. Keys and aliases of different accounts are different objects.
//!
//! A call may touch several objects, and each object is checked separately. A history is linearizable if it is
//! linearizable for every object (Herlihy and Wing, *Linearizability*, section 3.1).
//!
//! A rejected call counts as a read of the state that caused the rejection. A *pending* write may take effect at any
//! time after its call started, or never. A write is pending if its outcome is unknown, and a write of a multi-Region
//! key's shared property is also pending in each of the key's other Regions.
//!
//! `translator` has the rule for each operation, and the modules next to it each model a group of properties. The
//! model is written from the API's documented behavior, and must not use `keyrum_state`.

pub(super) mod call_fields;
mod family;
pub(super) mod grants;
pub(super) mod history_index;
mod imports;
mod key_state;
mod key_stores;
mod last_use;
mod metadata;
pub(super) mod named_grants;
mod object;
mod rotation;
mod translator;

use std::collections::{BTreeMap, BTreeSet};

use super::spec::{EMPTY, Effect, ObjectState, Spec};
use crate::experiment::{Call, Experiment, Outcome, is_write};
use crate::formatting::count;
use call_fields::array_field;
use history_index::HistoryIndex;
pub(super) use object::{Object, ObjectId, Property};
use translator::Translator;

/// The operation of one call on one object.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ObjectOp {
    /// The call's number.
    pub(super) call: usize,
    /// What the call observed and changed.
    pub(super) effect: Effect,
    /// Whether the operation is a local or eventual read, which may have observed a stale state.
    pub(super) is_weak: bool,
    /// Whether the operation may take effect after its call has ended, or never.
    pub(super) is_pending: bool,
}

/// The specification of one object and all operations on it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ObjectHistory {
    pub(super) spec: Spec,
    /// The operations, ordered by the start of their calls.
    pub(super) ops: Vec<ObjectOp>,
}

/// Numbers the values of registers from 1, because [`EMPTY`] is 0.
#[derive(Debug, Clone, Default)]
pub(super) struct Values {
    numbers: BTreeMap<String, ObjectState>,
    texts: Vec<String>,
}

impl Values {
    /// Returns the number of a value, or [`EMPTY`] for `None`.
    fn number(&mut self, value: Option<&str>) -> ObjectState {
        let Some(value) = value else { return EMPTY };
        if let Some(number) = self.numbers.get(value) {
            return *number;
        }
        self.texts.push(value.to_owned());
        let number =
            ObjectState::try_from(self.texts.len()).expect("a history has far fewer than 2^32 distinct values");
        self.numbers.insert(value.to_owned(), number);
        number
    }

    /// Returns the value with this number, or `None` for [`EMPTY`].
    pub(super) fn text(&self, number: ObjectState) -> Option<&str> {
        let position = number.checked_sub(1)?;
        self.texts.get(position as usize).map(String::as_str)
    }
}

/// The histories of all objects of an experiment.
#[derive(Debug, Clone, Default)]
pub(super) struct ObjectModel {
    pub(super) objects: BTreeMap<Object, ObjectHistory>,
    pub(super) values: Values,
    /// The number of calls that touch at least one object.
    modeled_calls: usize,
    /// The members and errors that the history gives no way to check, by call number.
    pub(super) unchecked: BTreeMap<usize, BTreeSet<String>>,
}

/// Returns whether a call is a weak read: a `local` or `eventual` read, which may return stale data. A write and a
/// request with a grant token see the latest state, unless the node reports that it rejected them on an old one.
pub(super) fn is_weak(call: &Call) -> bool {
    let is_weak_mode = |mode: Option<&str>| matches!(mode, Some("local" | "eventual"));
    let is_plain_read = || !is_write(&call.operation) && array_field(&call.input, "GrantTokens").is_empty();
    let reported = call.decision.as_ref().and_then(|decision| decision.read_mode.as_deref());
    let is_stale_rejection = reported == Some("eventual") && matches!(call.outcome, Outcome::Refused { .. });
    is_weak_mode(call.reads.as_deref()) && (is_stale_rejection || is_plain_read())
}

impl ObjectModel {
    /// Builds the model from an experiment's calls.
    pub(super) fn of(experiment: &Experiment, index: &HistoryIndex<'_>) -> Self {
        let mut model = Self::default();
        for (number, call) in experiment.calls.iter().enumerate() {
            Translator::translate(&mut model, index, number, call);
        }
        model
    }

    /// Returns a one-line summary of how many calls and objects the model covers.
    pub(super) fn summary(&self) -> String {
        format!("{} on {}", count(self.modeled_calls, "call", "calls"), count(self.objects.len(), "object", "objects"))
    }
}
