//! A history as reads and writes of registers, which is what external checkers understand.

use super::super::model::names::key_of;
use super::super::model::{History, Model, Object, Op, Thing, facts, life};
use super::super::spec::{Does, FREE, NOTHING, Needs, Relation, Shape, Spec};
use super::spontaneous;
use crate::experiment::{Experiment, Outcome};

/// A call on one object, as a register has them.
#[derive(Clone)]
pub(super) struct Operation {
    pub(super) call: usize,
    pub(super) path: String,
    pub(super) writes: bool,
    /// Nothing if `None`.
    pub(super) value: Option<String>,
    pub(super) ended: Ended,
    /// Whether it may show what is over.
    pub(super) weak: bool,
    /// Whether it is a state change that no call made. `call` is then the read that observed it.
    pub(super) spontaneous: bool,
}

/// How an operation ended: done, certainly not done, or nobody knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    Ok,
    Fail,
    Info,
}

impl Operation {
    /// What is known of its value when it is invoked, or answered.
    pub(super) fn known(&self, answered: bool) -> Option<&str> {
        match self.writes || answered {
            true => self.value.as_deref(),
            false => None,
        }
    }
}

pub(super) fn operations(experiment: &Experiment, weaker: bool) -> Vec<Operation> {
    // What was not done is read as if it might have been, to know what it would have changed.
    let mut tried = experiment.clone();
    for call in &mut tried.calls {
        if let Outcome::NotDone(why) = &call.outcome {
            call.outcome = Outcome::Unknown(why.clone());
        }
    }
    let (model, real) = (Model::of(&tried), Model::of(experiment));
    let mut operations = Vec::new();
    for (object, history) in &model.objects {
        let path = object.path();
        let mut theirs: Vec<_> = beginning(&tried, object, history, &path)
            .into_iter()
            .collect();
        let mut is_told = true;
        for op in &history.ops {
            let writes = !op.does.only_reads();
            if op.weak && !weaker || op.open && !writes {
                continue;
            }
            let call = &experiment.calls[op.call];
            let ended = match call {
                call if matches!(call.outcome, Outcome::NotDone(_)) => Ended::Fail,
                call if op.open || call.end_us.is_none() => Ended::Info,
                _ => Ended::Ok,
            };
            match register_value(object, history, op) {
                Some(value) => theirs.push(Operation {
                    call: op.call,
                    path: path.clone(),
                    writes,
                    value,
                    ended,
                    weak: op.weak,
                    spontaneous: false,
                }),
                // Without a change that was made, what is read later would look wrong.
                None => is_told &= !writes || ended == Ended::Fail,
            }
        }
        if is_told {
            if let Some(real) = real.objects.get(object) {
                spontaneous::add(&mut theirs, real, &experiment.calls);
            }
            operations.extend(theirs);
        }
    }
    operations.sort_by_key(|operation| operation.call);
    operations
}

/// What a call of CreateKey gave a register: the tools' registers begin with nothing.
fn beginning(
    experiment: &Experiment,
    object: &Object,
    history: &History,
    path: &str,
) -> Option<Operation> {
    let key = match &object.thing {
        Thing::Description(key) | Thing::Policy(key) | Thing::Tag(key, _) => key,
        Thing::Life(_) | Thing::Alias(_) | Thing::Grant(..) => return None,
    };
    let value = match &history.spec {
        Spec::Register {
            initial: NOTHING | FREE,
            ..
        }
        | Spec::Machine { .. } => return None,
        Spec::Register { initial, .. } => history.values[*initial as usize].clone(),
    };
    let call = experiment.calls.iter().position(|call| {
        call.operation == "CreateKey"
            && call.region == object.region
            && key_of(call).is_some_and(|made| made == *key)
    });
    Some(Operation {
        call: call?,
        path: path.to_owned(),
        writes: true,
        value: Some(value),
        ended: Ended::Ok,
        weak: false,
        spontaneous: false,
    })
}

/// What an operation leaves, if it is a change, or what it found; `None` if that is not one value.
fn register_value(object: &Object, history: &History, op: &Op) -> Option<Option<String>> {
    let named = |shape: Shape| match shape {
        NOTHING | FREE => None,
        shape => Some(history.values[shape as usize].clone()),
    };
    match &op.does {
        Does::Finds(_, Some(sets)) => Some(named(*sets)),
        Does::Finds(Needs::Is(value), None) => Some(named(*value)),
        Does::Finds(Needs::Any | Needs::Not(_), None) => None,
        Does::Moves(relation) => {
            let states = match op.does.only_reads() {
                true => found(relation),
                false => left(relation),
            };
            let name = match &object.thing {
                Thing::Grant(..) => facts::grant_state(states),
                _ => life::name(states),
            };
            name.map(|name| (name != "none").then(|| name.to_owned()))
        }
    }
}

/// The states that a change can have left. A key whose store is away stays `Unavailable` whatever it is told, which
/// says nothing of all others.
fn left(relation: &Relation) -> u16 {
    let all = relation.iter().fold(0, |all, to| all | to);
    match all & !life::UNAVAILABLE {
        0 => all,
        others => others,
    }
}

/// The states that an operation can have found.
fn found(relation: &Relation) -> u16 {
    let states = relation.iter().enumerate();
    states.fold(0, |all, (state, to)| all | u16::from(*to != 0) << state)
}
