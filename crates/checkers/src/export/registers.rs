//! Converts a history into reads and writes of plain registers, which is the model that external checkers understand.
//!
//! Each object of the lab's own model, such as a key's state, a tag or an alias, becomes one register. A plain register
//! has one value at a time, whereas an operation of the model may fit several states:
//!
//! - A write whose result depends on the previous state writes [`UNDETERMINED`], which no read returns.
//! - A read that fits two values, as Decrypt does, is exported if the rest of the history has only one of them.
//! - Any other read that fits several values is exported if it is part of a violation, with the latest value that fits.
//!
//! The `spontaneous` module adds the writes that a correct history then lacks.

use std::collections::BTreeSet;

use keyrum_types::Operation;

use super::super::History;
use super::super::checkers::linearizability::real_time_entry;
use super::super::model::call_fields::key_of;
use super::super::model::{Object, ObjectHistory, ObjectId, ObjectOp, Property, Values};
use super::super::search::{STEPS_MAX, SearchEntry, SearchResult, search};
use super::super::shrink::{Counterexample, minimal_counterexample};
use super::super::spec::{EMPTY, Effect, ObjectState, Precondition, Spec, UNOBSERVED};
use super::spontaneous;
use crate::experiment::{Call, Experiment, Outcome};

/// The value of a write whose result the history does not show.
const UNDETERMINED: &str = "undetermined";

/// The value of a register, or `None` if the object does not exist.
type Value = Option<String>;

/// One call's read or write of one register.
#[derive(Clone)]
pub(super) struct RegisterOperation {
    pub(super) call: usize,
    pub(super) path: String,
    pub(super) is_write: bool,
    /// The value that was written or read.
    pub(super) value: Value,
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
        if self.is_write || is_completion { self.value.as_deref() } else { None }
    }
}

/// Returns the register operations of all objects, ordered by call number.
pub(super) fn register_operations(experiment: &Experiment, include_weak: bool) -> Vec<RegisterOperation> {
    let mut operations = failed_writes(experiment);
    let history = History::of(experiment);
    let model = history.model();
    for (object, history) in &model.objects {
        let register = Register { object, history, values: &model.values, calls: &experiment.calls };
        operations.extend(register.operations());
    }
    operations.retain(|operation| include_weak || !operation.is_weak);
    operations.sort_by_key(|operation| operation.call);
    operations
}

/// Returns the writes that were not executed. The model ignores them, unless they get an unknown outcome.
fn failed_writes(experiment: &Experiment) -> Vec<RegisterOperation> {
    let mut attempted = experiment.clone();
    for call in &mut attempted.calls {
        if let Outcome::NotDone(reason) = &call.outcome {
            call.outcome = Outcome::Unknown(reason.clone());
        }
    }
    let history = History::of(&attempted);
    let (model, calls) = (history.model(), &experiment.calls);
    let mut writes = Vec::new();
    for (object, history) in &model.objects {
        let values = &model.values;
        let register = Register { object, history, values, calls };
        let ops = register.own_ops();
        let failed = ops.filter(|op| matches!(calls[op.call].outcome, Outcome::NotDone(_)));
        writes.extend(failed.filter_map(|op| register.write(op)));
    }
    writes
}

/// One object of the model as a register.
struct Register<'m> {
    object: &'m Object,
    history: &'m ObjectHistory,
    values: &'m Values,
    calls: &'m [Call],
}

impl Register<'_> {
    /// Returns the operations of the calls in the object's own Region. A change that another Region replicates is
    /// spontaneous here.
    fn own_ops(&self) -> impl Iterator<Item = &ObjectOp> {
        let ops = self.history.ops.iter();
        ops.filter(|op| self.calls[op.call].region == self.object.region)
    }

    fn operations(&self) -> Vec<RegisterOperation> {
        // The model's violations without and with the weak reads.
        let violations = [false, true].map(|with_weak| self.violation(with_weak));
        let is_evidence = |call: usize| {
            let mut entries = violations.iter().flatten().flat_map(|found| &found.entries);
            entries.any(|entry| entry.call == call)
        };
        let offenders = violations.each_ref().map(|found| found.as_ref()?.offender);

        let certain = self.own_ops().map(|op| match self.written(op) {
            Some(values) => values,
            None => self.required(op),
        });
        let mentioned: BTreeSet<Value> = certain.filter_map(only).collect();

        let mut operations = Vec::from_iter(self.initial_write());
        for op in self.own_ops() {
            // A write can be wrong only because of the state that it requires.
            if !op.effect.is_read_only() && !offenders.contains(&Some(op.call)) {
                operations.extend(self.write(op));
                continue;
            }

            let required = self.required(op);
            let is_specific = required.len() <= 2 && !matches!(op.effect, Effect::Access(Precondition::Not(_), _));
            let value = if is_specific && let Some(value) = only(required.intersection(&mentioned).cloned()) {
                Some(value)
            } else if is_evidence(op.call) {
                let mut earlier = operations.iter().rev().map(|operation| &operation.value);
                earlier.find(|value| self.fits(op, value)).or(required.first()).cloned()
            } else {
                None
            };
            operations.extend(value.map(|value| self.operation(op, false, value)));
        }

        let end_us = |call: Option<usize>| self.calls[call?].end_us;
        spontaneous::add_spontaneous_writes(&mut operations, offenders.map(end_us), self.calls);
        operations
    }

    fn violation(&self, with_weak: bool) -> Option<Counterexample> {
        let ops = self.history.ops.iter().filter(|op| with_weak || !op.is_weak);
        let entries: Vec<SearchEntry> = ops.map(|op| real_time_entry(op, self.calls)).collect();
        let (spec, mut steps) = (&self.history.spec, STEPS_MAX);
        (search(spec, &entries, &mut steps) == SearchResult::NoOrder).then(|| minimal_counterexample(spec, &entries))
    }

    fn operation(&self, op: &ObjectOp, is_write: bool, value: Value) -> RegisterOperation {
        let call = &self.calls[op.call];
        RegisterOperation {
            call: op.call,
            path: self.object.path(),
            is_write,
            value,
            completion: match call.outcome {
                Outcome::NotDone(_) => Completion::Fail,
                _ if op.is_pending || call.end_us.is_none() => Completion::Info,
                _ => Completion::Ok,
            },
            is_weak: op.is_weak,
            is_spontaneous: false,
        }
    }

    /// Returns `None` for a pending write of an undetermined value, which could explain nothing.
    fn write(&self, op: &ObjectOp) -> Option<RegisterOperation> {
        let undetermined = || (!op.is_pending).then(|| Some(UNDETERMINED.to_owned()));
        let value = only(self.written(op)?).or_else(undetermined)?;
        Some(self.operation(op, true, value))
    }

    /// Returns the write of a key's initial property by CreateKey, if there is one. The external tools' registers start
    /// empty.
    fn initial_write(&self) -> Option<RegisterOperation> {
        let ObjectId::Key(key, _) = &self.object.id else {
            return None;
        };
        let value = match self.history.spec {
            Spec::Register { initial, .. } => self.register_value(initial),
            Spec::Machine { initial, .. } => only(self.state_names(initial)),
        };
        let value = value.flatten()?;
        let call = self.calls.iter().position(|call| {
            call.is(Operation::CreateKey)
                && call.region == self.object.region
                && key_of(call).is_some_and(|created| created == *key)
        });
        let creation = ObjectOp { call: call?, effect: Effect::UNKNOWN_WRITE, is_weak: false, is_pending: false };
        Some(self.operation(&creation, true, Some(value)))
    }

    /// Returns the values that an operation can write, as far as they are known, or `None` for a read.
    fn written(&self, op: &ObjectOp) -> Option<BTreeSet<Value>> {
        match &op.effect {
            effect if effect.is_read_only() => None,
            Effect::Transition(to) => Some(self.state_names(to.iter().fold(0, |all, to| all | to))),
            Effect::Access(_, written) => Some(self.register_value((*written)?).into_iter().collect()),
            Effect::Increment => Some(BTreeSet::new()),
        }
    }

    /// Returns the values that an operation requires, as far as they can be listed.
    fn required(&self, op: &ObjectOp) -> BTreeSet<Value> {
        match op.effect.without_change() {
            Effect::Transition(to) => self.state_names(to.iter().fold(0, |all, to| all | to)),
            Effect::Access(Precondition::Is(value), _) => self.register_value(value).into_iter().collect(),
            Effect::Access(Precondition::Not(value), _) if value != EMPTY => [None].into(),
            Effect::Access(..) | Effect::Increment => BTreeSet::new(),
        }
    }

    /// Returns whether an operation is possible while the register has a value.
    fn fits(&self, op: &ObjectOp, value: &Value) -> bool {
        match op.effect {
            Effect::Access(Precondition::Not(excluded), _) => self.register_value(excluded).as_ref() != Some(value),
            _ => self.required(op).contains(value),
        }
    }

    fn register_value(&self, state: ObjectState) -> Option<Value> {
        match (state, &self.object.id) {
            (UNOBSERVED, _) => None,
            (EMPTY, _) => Some(None),
            (count, ObjectId::Key(_, Property::RotationCount)) => Some(Some(count.to_string())),
            (number, _) => Some(self.values.text(number).map(str::to_owned)),
        }
    }

    fn state_names(&self, states: u16) -> BTreeSet<Value> {
        let Spec::Machine { names, .. } = self.history.spec else {
            unreachable!("only a state machine has sets of states")
        };
        let names = names.iter().enumerate();
        let names = names.filter(|(bit, _)| states & (1 << bit) != 0);
        names.map(|(_, name)| (*name != "none").then(|| (*name).to_owned())).collect()
    }
}

/// Returns the item of a collection that has exactly one.
fn only<T>(items: impl IntoIterator<Item = T>) -> Option<T> {
    let mut items = items.into_iter();
    let first = items.next()?;
    if items.next().is_none() { Some(first) } else { None }
}
