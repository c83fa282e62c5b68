//! Converts a history into reads and writes of plain registers, which is the model that external checkers understand.
//!
//! Each object of the lab's own model, such as a key's state, a tag or an alias, becomes one register. The model
//! represents the states of keys and grants as bit sets, which are exported as state names.

use keyrum_types::Operation;

use super::super::model::call_fields::key_of;
use super::super::model::{
    Object, ObjectHistory, ObjectId, ObjectModel, ObjectOp, history_index, key_state,
};
use super::super::spec::{EMPTY, Effect, ObjectState, Precondition, Spec, Transitions, UNOBSERVED};
use super::spontaneous;
use crate::experiment::{Experiment, Outcome};

/// One call's read or write of one register.
#[derive(Clone)]
pub(super) struct RegisterOperation {
    pub(super) call: usize,
    pub(super) path: String,
    pub(super) is_write: bool,
    /// The value that was written or read, or `None` if the object does not exist.
    pub(super) value: Option<String>,
    pub(super) completion: Completion,
    /// Whether the operation is a local or eventual read, which may be stale.
    pub(super) is_weak: bool,
    /// Whether the operation is a state change that no call made. `call` is then the read that observed the change.
    pub(super) is_spontaneous: bool,
}

/// How an operation completed, in Jepsen's terms: it succeeded (`Ok`), certainly had no effect (`Fail`), or has an
/// unknown outcome (`Info`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Completion {
    Ok,
    Fail,
    Info,
}

impl RegisterOperation {
    /// Returns the value to export with the operation's invocation or completion. A read has no value until it
    /// completes.
    pub(super) fn event_value(&self, is_completion: bool) -> Option<&str> {
        if self.is_write || is_completion {
            self.value.as_deref()
        } else {
            None
        }
    }
}

/// Returns the register operations of all objects that can be exported, ordered by call number.
pub(super) fn register_operations(
    experiment: &Experiment,
    include_weak: bool,
) -> Vec<RegisterOperation> {
    // The model ignores calls that were not executed. Give them an unknown outcome, to learn what they would have
    // written.
    let mut attempted = experiment.clone();
    for call in &mut attempted.calls {
        if let Outcome::NotDone(reason) = &call.outcome {
            call.outcome = Outcome::Unknown(reason.clone());
        }
    }
    let (attempted_model, actual) = (ObjectModel::of(&attempted), ObjectModel::of(experiment));
    let mut operations = Vec::new();
    for (object, history) in &attempted_model.objects {
        let path = object.path();
        let mut object_operations: Vec<_> = initial_write(&attempted, object, history, &path)
            .into_iter()
            .collect();
        let mut is_exportable = true;
        for op in &history.ops {
            let is_write = !op.effect.is_read_only();
            if op.is_weak && !include_weak || op.is_outcome_unknown && !is_write {
                continue;
            }
            let call = &experiment.calls[op.call];
            let completion = match call {
                call if matches!(call.outcome, Outcome::NotDone(_)) => Completion::Fail,
                call if op.is_outcome_unknown || call.end_us.is_none() => Completion::Info,
                _ => Completion::Ok,
            };
            match register_value(object, history, op) {
                Some(value) => object_operations.push(RegisterOperation {
                    call: op.call,
                    path: path.clone(),
                    is_write,
                    value,
                    completion,
                    is_weak: op.is_weak,
                    is_spontaneous: false,
                }),
                // If a write cannot be exported, later reads would look wrong, so the whole object is omitted.
                None => is_exportable &= !is_write || completion == Completion::Fail,
            }
        }
        if is_exportable {
            if let Some(actual) = actual.objects.get(object) {
                spontaneous::add_spontaneous_writes(
                    &mut object_operations,
                    actual,
                    &experiment.calls,
                );
            }
            operations.extend(object_operations);
        }
    }
    operations.sort_by_key(|operation| operation.call);
    operations
}

/// Returns the write of a register's initial value by CreateKey, if there is one. The external tools' registers start
/// empty.
fn initial_write(
    experiment: &Experiment,
    object: &Object,
    history: &ObjectHistory,
    path: &str,
) -> Option<RegisterOperation> {
    let key = match &object.id {
        ObjectId::Description(key) | ObjectId::Policy(key) | ObjectId::Tag(key, _) => key,
        ObjectId::KeyState(_) | ObjectId::Alias(_) | ObjectId::Grant(..) => return None,
    };
    let value = match &history.spec {
        Spec::Register {
            initial: EMPTY | UNOBSERVED,
            ..
        }
        | Spec::Machine { .. } => return None,
        Spec::Register { initial, .. } => history.values[*initial as usize].clone(),
    };
    let call = experiment.calls.iter().position(|call| {
        call.is(Operation::CreateKey)
            && call.region == object.region
            && key_of(call).is_some_and(|created| created == *key)
    });
    Some(RegisterOperation {
        call: call?,
        path: path.to_owned(),
        is_write: true,
        value: Some(value),
        completion: Completion::Ok,
        is_weak: false,
        is_spontaneous: false,
    })
}

/// Returns the value that an operation wrote or read. The outer `None` means that there is no single such value, and
/// the inner `None` that the object does not exist.
fn register_value(
    object: &Object,
    history: &ObjectHistory,
    op: &ObjectOp,
) -> Option<Option<String>> {
    let value_of = |value_id: ObjectState| match value_id {
        EMPTY | UNOBSERVED => None,
        value_id => Some(history.values[value_id as usize].clone()),
    };
    match &op.effect {
        Effect::Access(_, Some(written)) => Some(value_of(*written)),
        Effect::Access(Precondition::Is(value), None) => Some(value_of(*value)),
        Effect::Access(Precondition::Any | Precondition::Not(_), None) => None,
        Effect::Transition(transitions) => {
            let states = if op.effect.is_read_only() {
                source_states(transitions)
            } else {
                target_states(transitions)
            };
            let name = match &object.id {
                ObjectId::Grant(..) => history_index::grant_state_name(states),
                _ => key_state::state_name(states),
            };
            name.map(|name| (name != "none").then(|| name.to_owned()))
        }
    }
}

/// Returns the set of states that a write can result in. A key whose custom key store is disconnected stays
/// `Unavailable` after the write, so that state is ignored unless it is the only one.
fn target_states(transitions: &Transitions) -> u16 {
    let all = transitions.iter().fold(0, |all, to| all | to);
    match all & !key_state::UNAVAILABLE {
        0 => all,
        others => others,
    }
}

/// Returns the set of states in which an operation is possible.
fn source_states(transitions: &Transitions) -> u16 {
    let states = transitions.iter().enumerate();
    states.fold(0, |all, (state, to)| all | u16::from(*to != 0) << state)
}
