//! The smallest part of a history that no order explains.
//!
//! First everything after the first moment that cannot be explained goes: what had not ended by then may
//! still come to pass, or never. The call that ended at that moment is the *last*: all before it has an order.
//! Then calls are left out, reads before changes and old changes before new ones. What is left
//!
//! - has no order, *whichever* of the changes that were left out came to pass. A read that is right because of
//!   a change beside it is never shown as wrong without that change;
//! - has one without the last call, so that it shows a contradiction and not something incomplete;
//! - has the latest change that can have made what the last call found.

use std::collections::BTreeSet;

use super::search::{Entry, Found, search};
use super::spec::{Does, NOTHING, Needs, Shape, Spec};

/// How many steps the search for a smaller part may take in all.
const STEPS_MAX: u64 = 5_000_000;

/// A part of a history that has no order.
pub(super) struct Evidence {
    /// In the order in which the calls began.
    pub(super) entries: Vec<Entry>,
    /// The first call whose result no order explains.
    pub(super) offender: Option<usize>,
}

/// Returns a small part of a history without an order that has none either.
pub(super) fn smallest(spec: &Spec, whole: &[Entry]) -> Evidence {
    let mut left = STEPS_MAX;
    let (known, moment) = first_moment(spec, whole, &mut left);
    let is_last = |entry: &&Entry| entry.end.is_some() && entry.end == moment;
    let mut last: BTreeSet<usize> = known.iter().filter(is_last).map(|e| e.call).collect();
    let mut has_order_without = |call: &usize| {
        let others = known.iter().filter(|entry| entry.call != *call);
        search(spec, &others.cloned().collect::<Vec<_>>(), &mut left) == Found::Order
    };
    // Of several that end at one moment, one is the last if all others have an order.
    let one = last.iter().copied().find(&mut has_order_without);
    let is_explained = one.is_some();
    last.retain(|call| one.is_none_or(|one| *call == one));
    let mut shrinker = Shrinker {
        spec,
        source: source(spec, &known, &last),
        known: &known,
        last,
        is_explained,
        left,
    };
    let mut part = known.clone();
    for reads in [true, false, true] {
        shrinker.leave_out(&mut part, reads);
    }
    if shrinker.source.is_none() {
        // What was seen before any change that could make it began: the change belongs to it.
        let later = whole.iter().filter(|entry| Some(entry.start) > moment);
        let with: Vec<Entry> = known.iter().chain(later).cloned().collect();
        let made = source(spec, &with, &shrinker.last);
        part.extend(with.into_iter().filter(|entry| Some(entry.call) == made));
    }
    assert_ne!(
        search(spec, &part, &mut STEPS_MAX.clone()),
        Found::Order,
        "what is shown must itself be without an order"
    );
    part.sort_by_key(|entry| entry.call);
    Evidence {
        entries: part,
        offender: shrinker.last.last().copied(),
    }
}

struct Shrinker<'s> {
    spec: &'s Spec,
    /// All that had begun by the first moment that cannot be explained.
    known: &'s [Entry],
    /// The call that ended at that moment; several if they are wrong together.
    last: BTreeSet<usize>,
    /// The change that made what the last one found.
    source: Option<usize>,
    /// Whether there is an order without the last one.
    is_explained: bool,
    left: u64,
}

impl Shrinker<'_> {
    fn leave_out(&mut self, part: &mut Vec<Entry>, reads: bool) {
        let mut size = part.len();
        while size > 0 {
            let mut from = 0;
            while from < part.len() {
                let chunk = from..(from + size).min(part.len());
                let goes = |(nth, entry): (usize, &Entry)| {
                    chunk.contains(&nth)
                        && entry.does.only_reads() == reads
                        && !self.last.contains(&entry.call)
                        && self.source != Some(entry.call)
                };
                let all = part.iter().enumerate();
                let fewer: Vec<Entry> = all
                    .filter(|one| !goes(*one))
                    .map(|(_, entry)| entry.clone())
                    .collect();
                let smaller = fewer.len() < part.len();
                if smaller && self.is_wrong(&fewer) && self.is_explained(&fewer) {
                    *part = fewer;
                } else {
                    from += size;
                }
            }
            size /= 2;
        }
    }

    /// Whether no order explains a part, whatever became of the changes that it lacks.
    fn is_wrong(&mut self, part: &[Entry]) -> bool {
        let shown: BTreeSet<usize> = part.iter().map(|entry| entry.call).collect();
        let others = self.known.iter();
        let others = others.filter(|e| !e.does.only_reads() && !shown.contains(&e.call));
        let perhaps = others.map(|entry| Entry {
            perhaps: true,
            ..entry.clone()
        });
        let all: Vec<Entry> = part.iter().cloned().chain(perhaps).collect();
        search(self.spec, &all, &mut self.left) == Found::None
    }

    /// Whether a part has an order without the last calls, as far as that is so of all.
    fn is_explained(&mut self, part: &[Entry]) -> bool {
        let before = part.iter().filter(|entry| !self.last.contains(&entry.call));
        let before: Vec<Entry> = before.cloned().collect();
        !self.is_explained || search(self.spec, &before, &mut self.left) == Found::Order
    }
}

/// What is known at the first moment with which there is no order, and that moment; everything if there is
/// none.
pub(super) fn first_moment(
    spec: &Spec,
    whole: &[Entry],
    left: &mut u64,
) -> (Vec<Entry>, Option<u64>) {
    let mut ends: Vec<u64> = whole.iter().filter_map(|entry| entry.end).collect();
    ends.sort_unstable();
    ends.dedup();
    let (mut fewest, mut most) = (0, ends.len().saturating_sub(1));
    while fewest < most {
        let middle = fewest.midpoint(most);
        match search(spec, &until(whole, ends[middle]), left) {
            Found::None => most = middle,
            Found::Order | Found::GaveUp => fewest = middle + 1,
        }
    }
    match ends.get(most) {
        Some(end) => (until(whole, *end), Some(*end)),
        None => (whole.to_vec(), None),
    }
}

/// What is known of a history at a moment.
fn until(whole: &[Entry], moment: u64) -> Vec<Entry> {
    let begun = whole.iter().filter(|entry| {
        let called = entry.session.map_or(entry.start, |(_, called)| called);
        called <= moment
    });
    let known = begun.map(|entry| Entry {
        end: entry.end.filter(|end| *end <= moment),
        ..entry.clone()
    });
    known
        .filter(|entry| entry.end.is_some() || !entry.does.only_reads())
        .collect()
}

/// The latest change that can have made what the last calls found: rather one that was acknowledged.
fn source(spec: &Spec, known: &[Entry], last: &BTreeSet<usize>) -> Option<usize> {
    let changes = || known.iter().filter(|entry| !entry.does.only_reads());
    let states = reachable(spec, changes().map(|entry| &entry.does));
    let found = |state: Shape| {
        let mut last = known.iter().filter(|entry| last.contains(&entry.call));
        last.any(|entry| match &entry.does {
            // Whatever there was will do: nothing made it.
            Does::Finds(Needs::Any, _) => false,
            does => spec.step(state, does).is_some(),
        })
    };
    let makes = |change: &&Entry| {
        let mut made = states
            .iter()
            .filter_map(|state| spec.step(*state, &change.does));
        !last.contains(&change.call) && made.any(|state| single(spec, state).any(&found))
    };
    let latest = changes()
        .filter(makes)
        .max_by_key(|change| (change.end.is_some(), change.end, change.start));
    latest.map(|change| change.call)
}

/// The single states that a shape is a set of.
fn single(spec: &Spec, shape: Shape) -> impl Iterator<Item = Shape> + use<> {
    let is_set = matches!(spec, Spec::Machine { .. });
    let each = (0..Shape::BITS).map(|place| 1 << place);
    let each = each.filter(move |state| is_set && shape & state != 0);
    each.chain((!is_set).then_some(shape))
}

/// The states that changes can make, in any order and however often.
fn reachable<'e>(spec: &Spec, changes: impl Iterator<Item = &'e Does>) -> BTreeSet<Shape> {
    let changes: BTreeSet<&Does> = changes.collect();
    let mut conditional = Vec::new();
    let mut new: Vec<Shape> = single(spec, spec.initial()).collect();
    for change in changes {
        match change {
            Does::Finds(Needs::Any, Some(value)) => new.push(*value),
            other => conditional.push(other),
        }
    }
    // A register that nobody has set may hold anything.
    if matches!(spec, Spec::Register { .. }) {
        new.push(NOTHING);
    }
    let mut states = BTreeSet::new();
    while let Some(state) = new.pop() {
        if states.insert(state) {
            let reached = conditional.iter().filter_map(|does| spec.step(state, does));
            new.extend(reached.flat_map(|shape| single(spec, shape)));
        }
    }
    states
}
