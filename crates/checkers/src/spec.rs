//! Sequential specifications, which define the states of an object and the operations that each state allows.
//!
//! An object is either a small state machine or a register. Changes that happen without a call, such as a scheduled key
//! deletion or the arrival of a replica, are part of the specification.

use std::collections::BTreeSet;

/// The state of an object during a search: a bit set of possible states for a state machine, or the number of a value
/// for a register.
pub(super) type ObjectState = u32;

/// The state of a register whose value is not known yet. The first read determines the value.
pub(super) const UNOBSERVED: ObjectState = ObjectState::MAX;

/// The state of an empty register, such as an alias or tag that does not exist.
pub(super) const EMPTY: ObjectState = 0;

/// The maximum number of states of a state machine.
pub(super) const STATES_MAX: usize = 9;

/// The highest count of a register. It exceeds every quota that the model counts, and keeps the set of states finite.
const COUNT_MAX: ObjectState = 100;

/// For each state of a state machine, the bit set of states that can follow it.
pub(super) type Transitions = [u16; STATES_MAX];

/// The sequential specification of one object.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Spec {
    /// A state machine with few states. The history may leave open which state it is in, so its [`ObjectState`] is a
    /// set of states.
    Machine {
        /// The name of each state in exports, by bit position. `none` stands for an object that does not exist.
        names: &'static [&'static str],
        /// The set of possible initial states.
        initial: u16,
        /// For each state, the set of states that are reachable without a call, including the state itself.
        spontaneous: Transitions,
    },
    /// A register, which holds one value.
    Register {
        /// The initial value.
        initial: ObjectState,
        /// The values that can turn into [`EMPTY`] without a call, as an alias does when its key is deleted.
        vanishing: BTreeSet<ObjectState>,
    },
}

/// The state that an operation requires, and the state that it results in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Effect {
    /// An operation on a state machine. The set of successors is empty for a state in which the operation is
    /// impossible.
    Transition(Transitions),
    /// An operation on a register: the value that it requires, and the value that it writes, if any.
    Access(Precondition, Option<ObjectState>),
    /// An operation that adds one to a register whose state is a count.
    Increment,
}

/// The value that an operation requires a register to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Precondition {
    /// Any value.
    Any,
    /// Exactly this value.
    Is(ObjectState),
    /// Any value except this one.
    Not(ObjectState),
}

impl Effect {
    /// A write of a value that the call does not reveal. The next read determines it.
    pub(super) const UNKNOWN_WRITE: Self = Self::Access(Precondition::Any, Some(UNOBSERVED));

    /// Returns a read that observes a state machine in one of these states.
    pub(super) fn observe(states: u16) -> Self {
        Self::transitions(&[]).or_stay(states)
    }

    /// Returns a write that moves a state machine from one of the states `from` to one of the states `to`.
    pub(super) fn transition(from: u16, to: u16) -> Self {
        Self::transitions(&[(from, to)])
    }

    /// Like [`Self::transition`], for several pairs of source and target states.
    pub(super) fn transitions(steps: &[(u16, u16)]) -> Self {
        Self::Transition(std::array::from_fn(|state| {
            let possible = steps.iter().filter(|(from, _)| from & (1 << state) != 0);
            possible.fold(0, |all, (_, to)| all | to)
        }))
    }

    /// Extends an operation on a state machine, so that it may also leave one of these states unchanged.
    pub(super) fn or_stay(self, states: u16) -> Self {
        let Self::Transition(transitions) = self else { unreachable!("only a state machine has sets of states") };
        Self::Transition(std::array::from_fn(|state| transitions[state] | states & (1 << state)))
    }

    /// Returns a read that requires the same state as this operation.
    pub(super) fn without_change(&self) -> Self {
        match self {
            Self::Transition(transitions) => {
                Self::Transition(std::array::from_fn(|state| u16::from(transitions[state] != 0) << state))
            }
            Self::Access(precondition, _) => Self::Access(*precondition, None),
            Self::Increment => Self::Access(Precondition::Any, None),
        }
    }

    /// Returns whether the operation never changes the state.
    pub(super) fn is_read_only(&self) -> bool {
        match self {
            Self::Transition(transitions) => {
                let mut steps = transitions.iter().enumerate();
                steps.all(|(state, to)| to & !(1 << state) == 0)
            }
            Self::Access(_, written) => written.is_none(),
            Self::Increment => false,
        }
    }
}

impl Spec {
    /// Returns the specification of a state machine. `steps` are the changes that can happen without a call, as pairs
    /// of source and target state sets.
    pub(super) fn machine(names: &'static [&'static str], initial: u16, steps: &[(u16, u16)]) -> Self {
        let mut spontaneous: Transitions = std::array::from_fn(|state| 1 << state);
        // Compute the transitive closure, which needs at most one round per state.
        for _ in 0..STATES_MAX {
            for reached in &mut spontaneous {
                for (from, to) in steps {
                    if *reached & from != 0 {
                        *reached |= to;
                    }
                }
            }
        }
        Self::Machine { names, initial, spontaneous }
    }

    /// Returns the specification of a register that changes only through calls.
    pub(super) fn register(initial: ObjectState) -> Self {
        Self::Register { initial, vanishing: BTreeSet::new() }
    }

    /// Returns the same specification for an object that may start in any state.
    pub(super) fn with_unknown_start(&self) -> Self {
        let mut spec = self.clone();
        match &mut spec {
            Self::Machine { names, initial, .. } => *initial = (1 << names.len()) - 1,
            Self::Register { initial, .. } => *initial = UNOBSERVED,
        }
        spec
    }

    /// Returns the initial state.
    pub(super) fn initial(&self) -> ObjectState {
        match self {
            Self::Machine { initial, spontaneous, .. } => with_spontaneous_changes(*initial, spontaneous),
            Self::Register { initial, .. } => *initial,
        }
    }

    /// Returns the state after an operation, or `None` if the operation is impossible in this state.
    pub(super) fn step(&self, state: ObjectState, effect: &Effect) -> Option<ObjectState> {
        match (self, effect) {
            (Self::Machine { spontaneous, .. }, Effect::Transition(transitions)) => {
                let set = u16::try_from(state).expect("a state machine's set of states fits in 16 bits");
                let reached = successors(set, transitions);
                (reached != 0).then(|| with_spontaneous_changes(reached, spontaneous))
            }
            (Self::Register { vanishing, .. }, Effect::Access(precondition, written)) => {
                // The register's value just before the write. A vanishing value may have turned into `EMPTY` to satisfy
                // the precondition.
                let observed = match precondition {
                    Precondition::Any => state,
                    Precondition::Is(value) if state == *value || state == UNOBSERVED => *value,
                    Precondition::Is(EMPTY) if vanishing.contains(&state) => EMPTY,
                    Precondition::Not(value) if state != *value => state,
                    Precondition::Not(value) if *value != EMPTY && vanishing.contains(value) => EMPTY,
                    Precondition::Is(_) | Precondition::Not(_) => return None,
                };
                Some(written.unwrap_or(observed))
            }
            (Self::Register { .. }, Effect::Increment) if state == UNOBSERVED => Some(state),
            (Self::Register { .. }, Effect::Increment) => (state < COUNT_MAX).then_some(state + 1),
            _ => unreachable!("state machines get only transitions, and registers only accesses"),
        }
    }
}

/// Returns all states that can follow any state of a set.
fn successors(set: u16, transitions: &Transitions) -> u16 {
    let from = transitions.iter().enumerate();
    from.filter(|(state, _)| set & (1 << state) != 0).fold(0, |all, (_, to)| all | to)
}

/// Extends a set by all states that are reachable from it without a call.
fn with_spontaneous_changes(set: u16, spontaneous: &Transitions) -> ObjectState {
    successors(set, spontaneous).into()
}
