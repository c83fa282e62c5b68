//! Determines which value an offending call observed, and which values the other calls allow.
//!
//! A value is *allowed* if the history has a valid order once the offender is replaced by a read of that value. The
//! search that found the violation thus also supplies its explanation, for every kind of object.

use std::collections::BTreeSet;

use crate::experiment::{Call, Mismatch};
use crate::model::{Object, ObjectId, ObjectModel, Property};
use crate::search::{SearchEntry, SearchResult, search};
use crate::shrink::truncate_at;
use crate::spec::{EMPTY, Effect, ObjectState, Precondition, Spec, UNOBSERVED};

/// The maximum number of search steps for one explanation.
const STEPS_MAX: u64 = 300_000;
/// The maximum number of allowed values that are listed.
const LISTED_MAX: usize = 4;
/// A longer value, such as a key policy, is named after the call that wrote it.
const VALUE_BYTES_MAX: usize = 48;

impl Mismatch {
    /// Describes a call that observed an outdated value.
    pub(super) fn stale(observed: String, allowed: String) -> Self {
        Self { observed, allowed, is_stale: true }
    }

    /// Describes a call that was authorized against outdated permissions.
    pub(super) fn of_authorization(call: &Call) -> Self {
        let [granted, denied] = ["access granted", "access denied"].map(str::to_owned);
        match call.outcome.error() {
            Some("AccessDeniedException") => Self::stale(denied, granted),
            _ => Self::stale(granted, denied),
        }
    }

    /// Describes the call `offender` among an object's `entries`. Returns `None` if the call observed nothing.
    pub(super) fn of(model: &ObjectModel, object: &Object, entries: &[SearchEntry], offender: usize) -> Option<Self> {
        let offender = entries.iter().find(|entry| entry.call == offender && entry.end.is_some())?;
        let mut others = truncate_at(entries, offender.end?);
        // A read that ends at the same time may be wrong too.
        others
            .retain(|entry| entry.call != offender.call && !(entry.end == offender.end && entry.effect.is_read_only()));
        let spec = &model.objects[object].spec;
        let mut trial = Trial { model, object, spec, others, steps_left: STEPS_MAX };
        let observed = trial.required_by(&offender.effect)?;
        let at_any_time = SearchEntry {
            start: 0,
            session: None,
            after: Vec::new(),
            effect: offender.effect.without_change(),
            ..offender.clone()
        };
        let is_stale = trial.search_with(at_any_time) != SearchResult::NoOrder;
        Some(Self { observed, allowed: trial.allowed(offender), is_stale })
    }
}

/// An object's history up to a violation, in which other operations can take the offender's place.
struct Trial<'t> {
    model: &'t ObjectModel,
    object: &'t Object,
    spec: &'t Spec,
    others: Vec<SearchEntry>,
    steps_left: u64,
}

impl Trial<'_> {
    fn search_with(&mut self, entry: SearchEntry) -> SearchResult {
        // Preparing a search takes time too.
        self.steps_left = self.steps_left.saturating_sub(self.others.len() as u64);
        self.others.push(entry);
        let result = search(self.spec, &self.others, &mut self.steps_left);
        self.others.pop();
        result
    }

    /// Names the values that the offender could have observed.
    fn allowed(&mut self, offender: &SearchEntry) -> String {
        let (mut names, mut is_complete) = (Vec::new(), true);
        for effect in self.possible_reads() {
            let name = self.required_by(&effect);
            match self.search_with(SearchEntry { effect, ..offender.clone() }) {
                SearchResult::NoOrder if self.steps_left > 0 => {}
                SearchResult::OrderFound if names.len() < LISTED_MAX => names.extend(name),
                _ => {
                    is_complete = false;
                    break;
                }
            }
        }
        if names.is_empty() {
            "only other values".to_owned()
        } else if is_complete {
            alternatives(names)
        } else {
            format!("for example {}", alternatives(names))
        }
    }

    /// Returns a read of each value that the object can have had. A register's newest value comes first.
    fn possible_reads(&self) -> Vec<Effect> {
        if let Spec::Machine { names, .. } = self.spec {
            return (0..names.len()).map(|bit| Effect::observe(1 << bit)).collect();
        }
        let mut values = vec![EMPTY, self.spec.initial()];
        let mut increments = 0;
        for entry in &self.others {
            match entry.effect {
                Effect::Access(_, Some(value)) | Effect::Access(Precondition::Is(value), None) => values.push(value),
                Effect::Increment => increments += 1,
                Effect::Access(..) | Effect::Transition(_) => {}
            }
        }
        values.retain(|value| *value != UNOBSERVED);
        if increments > 0 {
            values = (0..=values.iter().max().unwrap_or(&EMPTY) + increments).collect();
        }
        let mut seen = BTreeSet::new();
        let distinct = values.into_iter().rev().filter(|value| seen.insert(*value));
        distinct.map(|value| Effect::Access(Precondition::Is(value), None)).collect()
    }

    /// Names the values with which an operation is possible, or returns `None` if any value will do.
    fn required_by(&self, effect: &Effect) -> Option<String> {
        match (self.spec, effect) {
            (Spec::Machine { names, .. }, Effect::Transition(successors)) => {
                let possible = names.iter().zip(successors).filter(|(_, to)| **to != 0);
                let names = Vec::from_iter(possible.map(|(name, _)| (*name).to_owned()));
                (!names.is_empty()).then(|| alternatives(names))
            }
            (_, Effect::Access(Precondition::Is(value), _)) => Some(self.name(*value)),
            (_, Effect::Access(Precondition::Not(EMPTY), _)) => Some("a value".to_owned()),
            (_, Effect::Access(Precondition::Not(value), _)) => Some(format!("not {}", self.name(*value))),
            _ => None,
        }
    }

    /// Names a register's value.
    fn name(&self, value: ObjectState) -> String {
        let is_write = |entry: &&SearchEntry| matches!(entry.effect, Effect::Access(_, Some(to)) if to == value);
        match (&self.object.id, self.model.values.text(value)) {
            (ObjectId::Key(_, Property::RotationCount), _) => {
                crate::formatting::count(value as usize, "rotation", "rotations")
            }
            (_, None) => "none".to_owned(),
            (ObjectId::Key(_, Property::Import(_)), Some(expiry)) => {
                format!("imported with the expiry {expiry:?}")
            }
            (_, Some(text)) if text.len() <= VALUE_BYTES_MAX => format!("{text:?}"),
            _ => match self.others.iter().rfind(is_write) {
                Some(write) => format!("the value that call #{} wrote", write.call),
                None if [value, UNOBSERVED].contains(&self.spec.initial()) => "the initial value".to_owned(),
                None => "a value that no call wrote".to_owned(),
            },
        }
    }
}

/// Joins the distinct names with "or".
fn alternatives(mut names: Vec<String>) -> String {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names.join(" or ")
}
