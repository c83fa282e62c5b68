//! Compares the checkers' optimized search for a valid order of operations with an exhaustive search, on many small
//! random histories.

use crate::search::{STEPS_MAX, SearchEntry, SearchResult, search};
use crate::shrink::minimal_counterexample;
use crate::spec::{EMPTY, Effect, ObjectState, Precondition, Spec, UNOBSERVED};

/// A seeded random number generator, so that each test run is the same.
struct TestRng(fastrand::Rng);

impl TestRng {
    fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.0.u64(..limit)
    }
}

/// Returns a plain register, a register whose value 1 can vanish, or a machine of three states (one bit each) that can
/// go from the second to the third without a call.
fn random_spec(rng: &mut TestRng) -> Spec {
    match rng.below(4) {
        0 => Spec::register(UNOBSERVED),
        3 => Spec::register(EMPTY),
        1 => Spec::Register { initial: EMPTY, vanishing: [1].into() },
        _ => Spec::machine(&["a", "b", "c"], 0b1, &[(0b10, 0b100)]),
    }
}

/// Returns a random read or write of one of a few states or register values.
fn random_effect(rng: &mut TestRng, spec: &Spec) -> Effect {
    match spec {
        // This register has only the operations for which the search has shortcuts.
        _ if *spec == Spec::register(EMPTY) => match (rng.below(2), ObjectState::try_from(rng.below(4)).unwrap()) {
            (0, value) => Effect::Access(Precondition::Is(value), None),
            (_, value) => Effect::Access(Precondition::Any, Some(value)),
        },
        Spec::Register { .. } if rng.below(20) == 0 => Effect::UNKNOWN_WRITE,
        Spec::Machine { .. } => {
            let random_states = |rng: &mut TestRng| u16::try_from(1 + rng.below(7)).unwrap();
            let from = random_states(rng);
            match rng.below(2) {
                0 => Effect::observe(from),
                _ => Effect::transition(from, 1 << rng.below(3)),
            }
        }
        Spec::Register { .. } => {
            let value = |rng: &mut TestRng| ObjectState::try_from(rng.below(3)).unwrap();
            let precondition = match rng.below(4) {
                0 => Precondition::Any,
                1 => Precondition::Not(value(rng)),
                _ => Precondition::Is(value(rng)),
            };
            let written = (rng.below(2) == 0).then(|| value(rng));
            Effect::Access(precondition, written)
        }
    }
}

/// Returns up to six operations with random times. Some are pending (without an end), some are weak reads that may take
/// effect before their call, and some must follow an earlier operation.
fn random_history(rng: &mut TestRng, spec: &Spec) -> Vec<SearchEntry> {
    let count = usize::try_from(1 + rng.below(6)).unwrap();
    let entry = |call: usize| {
        // The time range is small, so that operations often overlap.
        let start = rng.below(12);
        let effect = random_effect(rng, spec);
        let end = start + rng.below(6);
        let end = (rng.below(5) > 0).then_some(end);
        // Session 0 stands for no session.
        let session = usize::try_from(rng.below(4)).unwrap();
        let weak = effect.is_read_only() && rng.below(3) == 0;
        let after = (call > 0 && rng.below(6) == 0).then(|| usize::try_from(rng.below(call as u64)).unwrap());
        SearchEntry {
            call,
            start: if weak { 0 } else { start },
            end,
            effect,
            session: (weak && session > 0).then_some((session, start)),
            after: after.into_iter().collect(),
            is_optional: false,
        }
    };
    (0..count).map(entry).collect()
}

/// Returns whether one operation must precede another.
fn must_precede(first: &SearchEntry, second: &SearchEntry) -> bool {
    let Some(end) = first.end else { return false };
    let in_session = match (first.session, second.session) {
        (Some((session, _)), Some((other_session, called))) => session == other_session && end < called,
        _ => false,
    };
    end < second.start || in_session || second.after.contains(&first.call)
}

/// Returns whether a valid order exists, by trying every order of every subset of the pending operations together with
/// the completed ones.
fn has_order(spec: &Spec, entries: &[SearchEntry], ordered: &mut Vec<usize>, state: ObjectState) -> bool {
    let remaining = || (0..entries.len()).filter(|number| !ordered.contains(number));
    if remaining().all(|number| entries[number].end.is_none()) {
        return true;
    }
    let next: Vec<usize> = remaining()
        .filter(|number| {
            let mut others = remaining();
            others.all(|other| other == *number || !must_precede(&entries[other], &entries[*number]))
        })
        .collect();
    next.into_iter().any(|number| {
        let Some(state) = spec.step(state, &entries[number].effect) else {
            return false;
        };
        ordered.push(number);
        let is_valid = has_order(spec, entries, ordered, state);
        ordered.pop();
        is_valid
    })
}

/// Returns whether a subset of a history has no valid order, whichever of the omitted writes took effect.
fn is_counterexample(spec: &Spec, history: &[SearchEntry], subset: &[SearchEntry]) -> bool {
    let is_omitted = |entry: &&SearchEntry| {
        !entry.effect.is_read_only() && subset.iter().all(|included| included.call != entry.call)
    };
    let omitted_writes: Vec<&SearchEntry> = history.iter().filter(is_omitted).collect();
    // Each bit of `choice` selects one omitted write.
    (0_u32..1 << omitted_writes.len()).all(|choice| {
        let chosen = (0..omitted_writes.len()).filter(|nth| choice & (1 << nth) != 0);
        let chosen = chosen.map(|nth| omitted_writes[nth].clone());
        let all: Vec<SearchEntry> = subset.iter().cloned().chain(chosen).collect();
        !has_order(spec, &all, &mut Vec::new(), spec.initial())
    })
}

/// Returns whether the `after` constraints of a random history are consistent with its times. Otherwise they could form
/// a cycle.
fn has_consistent_constraints(entries: &[SearchEntry]) -> bool {
    let mut constraints = entries.iter().flat_map(|entry| {
        let predecessors = entry.after.iter().map(|call| &entries[*call]);
        predecessors.map(move |predecessor| (entry, predecessor))
    });
    // An operation can be known to precede another only if it had ended, and pending operations have no constraints.
    constraints.all(|(entry, predecessor)| {
        let called = entry.session.map_or(entry.start, |(_, called)| called);
        predecessor.end.is_some_and(|end| end < called.max(1)) && entry.end.is_some()
    })
}

/// Catches a search that disagrees with the exhaustive one on histories with pending writes, sessions and spontaneous
/// state changes. Also catches a counterexample that has a valid order, alone or with an omitted write, or that
/// contains an unnecessary read.
#[test]
fn the_search_agrees_with_an_exhaustive_search() {
    // The numbers of histories without and with a valid order. Both cases must be frequent.
    let mut counts = [0, 0];
    for seed in 1..80_000 {
        let mut rng = TestRng::new(seed);
        let spec = random_spec(&mut rng);
        let entries = random_history(&mut rng, &spec);
        if !has_consistent_constraints(&entries) {
            continue;
        }
        let order_exists = has_order(&spec, &entries, &mut Vec::new(), spec.initial());
        let result = search(&spec, &entries, &mut STEPS_MAX.clone());
        let expected_result = if order_exists { SearchResult::OrderFound } else { SearchResult::NoOrder };
        assert_eq!(result, expected_result, "seed {seed}: {spec:?} {entries:#?}");
        counts[usize::from(order_exists)] += 1;
        if !order_exists {
            // The shrunk history must still be a counterexample.
            let subset = minimal_counterexample(&spec, &entries).entries;
            let context = || format!("seed {seed}: {spec:?} {entries:#?} {subset:#?}");
            assert!(!subset.is_empty());
            assert!(is_counterexample(&spec, &entries, &subset), "{}", context());
            // It must also need each of its reads.
            let has_unique_end = |read: &SearchEntry| {
                let others = entries.iter().filter(|entry| entry.end == read.end);
                others.count() == 1
            };
            let unneeded = |read: &SearchEntry| {
                let mut rest = subset.clone();
                // An operation that started later is included only as the source of the observed value.
                let started_in_time = |entry: &SearchEntry| Some(entry.start) <= read.end;
                rest.retain(|entry| entry.call != read.call && started_in_time(entry));
                is_counterexample(&spec, &entries, &rest)
            };
            let mut reads = subset.iter().filter(|entry| entry.effect.is_read_only());
            // Several reads that end at the same time may be wrong only in combination.
            assert!(!reads.any(|read| has_unique_end(read) && unneeded(read)), "{}", context());
        }
    }
    assert!(counts.iter().all(|count| *count > 5_000), "{counts:?}");
}

/// Catches a search that ignores its step limit, or that does not report reaching it.
#[test]
fn a_search_stops_at_its_step_limit() {
    let spec = Spec::register(EMPTY);
    let entry = |call: usize, effect| SearchEntry {
        call,
        start: 0,
        end: Some(100),
        effect,
        session: None,
        after: Vec::new(),
        is_optional: false,
    };
    // Twelve concurrent conditional writes of different values, and a read of a value that none of them wrote. The
    // search must try every subset of the writes, which takes far more than 1,000 steps.
    let write = |call: usize| {
        let value = ObjectState::try_from(call + 1).unwrap();
        entry(call, Effect::Access(Precondition::Not(99), Some(value)))
    };
    let mut entries: Vec<SearchEntry> = (0..12).map(write).collect();
    entries.push(entry(12, Effect::Access(Precondition::Is(99), None)));
    assert_eq!(search(&spec, &entries, &mut 1_000), SearchResult::GaveUp);
    assert_eq!(search(&spec, &entries, &mut STEPS_MAX.clone()), SearchResult::NoOrder);
}
