//! Checks of client histories. Each checker reads the requests and responses that an [`Experiment`] recorded, and
//! decides whether one property holds. The crate cannot depend on the state machine, so a bug there cannot hide by
//! also being in the checkers' model.
//!
//! A verdict is true, false or unknown. Checkers allow for every possibility when a call has an unknown outcome: the
//! call may have been applied, may be applied later, or may never be applied.
//!
//! Checkers do no I/O and are deterministic, so the same experiment always gets the same results. A search is limited
//! by a number of steps instead of by time, and the verdict is unknown if it reaches that limit.
//!
//! The consistency checkers work in three stages. `model` turns the calls into operations on independent objects,
//! `search` looks for an order of each object's operations that its `spec` allows, and `shrink` reduces a violation to
//! a minimal counterexample. `coverage` counts the responses that no checker could check completely.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod animation;
mod cause;
mod checkers;
pub mod conclusion;
mod consistent_cut;
pub mod coverage;
pub mod experiment;
mod explanation;
pub mod export;
mod finding;
pub mod formatting;
mod key_policy;
mod listings;
mod mismatch;
mod model;
mod run;
mod search;
mod self_contained;
mod shrink;
pub mod space_time;
mod spec;
#[cfg(test)]
mod tests;
mod windows;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;

use checkers::authorization_order::{self, Authorization};
pub use checkers::left_behind::{INSPECTOR_CLIENT, LEFT_BEHIND, Orphan, find_orphans};
pub use checkers::stale_reads::stale_read_ages;
pub use finding::Finding;
use model::history_index::HistoryIndex;
use model::{Object, ObjectModel};
pub use run::run_checkers;
use search::{SearchEntry, SearchResult};
pub use self_contained::is_self_contained;
use spec::Spec;

use crate::experiment::{CheckResult, CheckVerdict, Experiment, Violation};
use crate::formatting::count;

/// A named check of one property of a client history.
#[derive(Debug, Clone, Copy)]
pub struct Checker {
    /// The name that scenario files use.
    pub name: &'static str,
    /// A one-line description of the property.
    pub description: &'static str,
    /// Whether Keyrum guarantees the property under all faults. The other checkers demonstrate anomalies, such as those
    /// of the weaker read modes.
    pub is_guaranteed: bool,
    /// Whether it searches for an order of each object's calls, and so finds at most one violation for each key or alias.
    pub counts_objects: bool,
    /// Decides whether a history has the property.
    pub check_fn: fn(&History<'_>) -> ResultBuilder,
}

/// An experiment with what several checkers derive from it.
pub struct History<'e> {
    experiment: &'e Experiment,
    index: HistoryIndex<'e>,
    model: OnceCell<ObjectModel>,
    authorizations: OnceCell<BTreeMap<usize, Authorization>>,
}

impl<'e> History<'e> {
    fn of(experiment: &'e Experiment) -> Self {
        Self {
            experiment,
            index: HistoryIndex::of(experiment),
            model: OnceCell::new(),
            authorizations: OnceCell::new(),
        }
    }

    fn model(&self) -> &ObjectModel {
        self.model.get_or_init(|| ObjectModel::of(self.experiment, &self.index))
    }

    fn authorizations(&self) -> &BTreeMap<usize, Authorization> {
        self.authorizations.get_or_init(|| authorization_order::judge_calls(self))
    }
}

impl Deref for History<'_> {
    type Target = Experiment;

    fn deref(&self) -> &Experiment {
        self.experiment
    }
}

/// All checkers, in the order in which their results are reported.
pub static CHECKERS: [Checker; 22] = [
    Checker {
        name: "linearizable",
        description: "writes, linearizable reads and lease reads appear to execute one at a time, in \
             real-time order",
        is_guaranteed: true,
        counts_objects: true,
        check_fn: checkers::linearizability::check_linearizable,
    },
    Checker {
        name: "monotonic-reads",
        description: "a client's local and eventual reads from one node never return older state, unless \
             the node restarts",
        is_guaranteed: true,
        counts_objects: true,
        check_fn: checkers::session_guarantees::check_monotonic_reads,
    },
    Checker {
        name: "one-primary",
        description: "no multi-Region key has two primaries at the same time",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::one_primary::check,
    },
    Checker {
        name: "moves-complete",
        description: "an acknowledged UpdatePrimaryRegion makes its Region the primary",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::multi_region::check_moves_complete,
    },
    Checker {
        name: "families-agree",
        description: "the primary and the replicas of a multi-Region key agree once all messages are delivered",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::multi_region::check_families_agree,
    },
    Checker {
        name: "channels",
        description: "a Region applies each message from another Region exactly once and in order",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::multi_region::check_channels,
    },
    Checker {
        name: "decryptable",
        description: "every ciphertext decrypts to its plaintext, unless the key's state prevents \
             decryption",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::decryptable::check,
    },
    Checker {
        name: "verifiable",
        description: "every signature and MAC is valid for exactly its message, and a key always computes the same results",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::verifiable::check,
    },
    Checker {
        name: "durable",
        description: "reads after the last write return the acknowledged state, and every final read is answered",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::linearizability::check_durable,
    },
    Checker {
        name: "exactly-once",
        description: "no request creates a key or grant twice, and a rejected request creates nothing",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::exactly_once::check,
    },
    Checker {
        name: "authorization-order",
        description: "no call succeeds with a permission that was revoked before the call started",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::authorization_order::check,
    },
    Checker {
        name: "lists",
        description: "a paginated listing returns every item that existed throughout the listing, and no \
             item that did not exist",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::lists::check,
    },
    Checker {
        name: "responses",
        description: "every response fits its request and its key, and none is an internal error",
        is_guaranteed: true,
        counts_objects: false,
        check_fn: checkers::responses::check,
    },
    Checker {
        name: "linearizable-all",
        description: "like linearizable, but including local and eventual reads, which are not guaranteed \
             to be linearizable",
        is_guaranteed: false,
        counts_objects: true,
        check_fn: checkers::linearizability::check_linearizable_all,
    },
    Checker {
        name: "stale-reads",
        description: "no local or eventual read returns state that was overwritten before the read \
             started; counts stale reads",
        is_guaranteed: false,
        counts_objects: false,
        check_fn: checkers::stale_reads::check,
    },
    Checker {
        name: "read-your-writes",
        description: "local and eventual reads reflect the client's own acknowledged writes",
        is_guaranteed: false,
        counts_objects: true,
        check_fn: checkers::session_guarantees::check_read_your_writes,
    },
    Checker {
        name: "monotonic-reads-anywhere",
        description: "a client's local and eventual reads never return older state, even across nodes",
        is_guaranteed: false,
        counts_objects: true,
        check_fn: checkers::session_guarantees::check_monotonic_reads_anywhere,
    },
    Checker {
        name: "monotonic-writes",
        description: "a client's writes become visible in the order in which the client made them",
        is_guaranteed: false,
        counts_objects: true,
        check_fn: checkers::session_guarantees::check_monotonic_writes,
    },
    Checker {
        name: "writes-follow-reads",
        description: "if a client reads one write and then makes another, every client that sees both \
             writes sees them in that order",
        is_guaranteed: false,
        counts_objects: true,
        check_fn: checkers::session_guarantees::check_writes_follow_reads,
    },
    Checker {
        name: "lost-updates",
        description: "a client that increments a counter in a tag of its own key never writes the same \
             value twice",
        is_guaranteed: false,
        counts_objects: false,
        check_fn: checkers::lost_updates::check,
    },
    Checker {
        name: "usable",
        description: "a client that creates a key and tries to use it eventually succeeds",
        is_guaranteed: false,
        counts_objects: false,
        check_fn: checkers::usable::check,
    },
    Checker {
        name: LEFT_BEHIND,
        description: "no key or grant is orphaned: its creator always received its ID",
        is_guaranteed: false,
        counts_objects: false,
        check_fn: checkers::left_behind::check,
    },
];

/// Runs the checkers of all guaranteed properties, and omits the results of those that had nothing to check.
pub fn check_guarantees(experiment: &Experiment) -> Vec<CheckResult> {
    check_guarantees_of(&CHECKERS, &History::of(experiment))
}

fn check_guarantees_of(checkers: &[Checker], history: &History<'_>) -> Vec<CheckResult> {
    let guaranteed = checkers.iter().filter(|checker| checker.is_guaranteed);
    let results = guaranteed.map(|checker| checker.check_history(history));
    results.filter(|result| !result.has_checked_nothing()).map(ResultBuilder::finish).collect()
}

/// Returns the checker with this name.
pub fn checker_by_name(name: &str) -> Option<&'static Checker> {
    CHECKERS.iter().find(|checker| checker.name == name)
}

impl CheckResult {
    /// Creates the result of a check that was made elsewhere, for example on the nodes' state during a simulation. The
    /// verdict is true if there are no findings.
    pub fn from_findings(checker: impl Into<Cow<'static, str>>, findings: Vec<Finding>) -> Self {
        let to_violation = |finding| Violation { finding, calls: Vec::new(), offender: None, mismatch: None };
        Self {
            checker: checker.into(),
            verdict: if findings.is_empty() { CheckVerdict::True } else { CheckVerdict::False },
            about: "checked during the run".to_owned(),
            findings: findings.into_iter().map(to_violation).collect(),
        }
    }

    /// Returns a result that makes a run inconclusive, for the given reason.
    pub fn unknown(checker: &'static str, reason: impl Into<String>) -> Self {
        Self { verdict: CheckVerdict::Unknown, about: reason.into(), ..Self::from_findings(checker, Vec::new()) }
    }
}

/// Accumulates the result of one checker while it runs, and limits the total steps of its searches.
pub struct ResultBuilder {
    checker: &'static str,
    checked: usize,
    findings: Vec<Violation>,
    unknown: Vec<String>,
    remarks: Vec<String>,
    /// The search steps that remain for this checker.
    steps_left: u64,
    /// The objects on which a search reached its step limit.
    undecided_objects: BTreeSet<String>,
}

/// The maximum number of steps of all searches of one checker.
const STEPS_MAX: u64 = 10_000_000;

impl ResultBuilder {
    /// Starts the result of the checker with this name.
    pub fn new(checker: &'static str) -> Self {
        Self {
            checker,
            checked: 0,
            findings: Vec::new(),
            unknown: Vec::new(),
            remarks: Vec::new(),
            steps_left: STEPS_MAX,
            undecided_objects: BTreeSet::new(),
        }
    }

    /// Adds to the number of items that were checked. If nothing is checked, the verdict is unknown.
    pub fn checked(&mut self, count: usize) {
        self.checked += count;
    }

    /// Reports a violation that these calls demonstrate. The last of them counts as the offending call.
    pub fn report_violation(&mut self, message: impl fmt::Display, mut calls: Vec<usize>) {
        calls.sort_unstable();
        calls.dedup();
        let finding = Finding::new(self.checker, message);
        let offender = calls.last().copied();
        self.findings.push(Violation { finding, calls, offender, mismatch: None });
    }

    /// Reports a call whose result contradicts the other calls. The message follows a sentence in plain words.
    fn report_stale_call(
        &mut self,
        experiment: &Experiment,
        message: impl fmt::Display,
        calls: Vec<usize>,
        offender: Option<usize>,
        mismatch: Option<experiment::Mismatch>,
    ) {
        let Some(offender) = offender else {
            self.report_violation(message, calls);
            self.set_offender(None);
            return;
        };

        let sentence = explanation::sentence(experiment, &calls, offender, mismatch.as_ref());
        self.report_violation(format_args!("{sentence} ({message})"), calls);
        if let Some(violation) = self.findings.last_mut() {
            violation.offender = Some(offender);
            violation.mismatch = mismatch;
        }
    }

    /// Sets the offending call of the latest violation, if that is not its last call.
    fn set_offender(&mut self, offender: Option<usize>) {
        if let Some(violation) = self.findings.last_mut() {
            violation.offender = offender;
        }
    }

    /// Searches for a valid order of one object's operations. If the search runs out of steps, the verdict becomes
    /// unknown.
    fn search(&mut self, spec: &Spec, entries: &[SearchEntry], object: &Object) -> SearchResult {
        self.search_at_least(0, spec, entries, object).0
    }

    /// Like [`Self::search`], but may take `steps_min` steps even if the checker has none left. Also returns how far
    /// the search came.
    fn search_at_least(
        &mut self,
        steps_min: u64,
        spec: &Spec,
        entries: &[SearchEntry],
        object: &Object,
    ) -> (SearchResult, u64) {
        let budget = self.steps_left.min(search::STEPS_MAX).max(steps_min);
        let mut steps_left = budget;
        let (result, reached_us) = search::search_with_progress(spec, entries, &mut steps_left);
        self.steps_left = self.steps_left.saturating_sub(budget - steps_left);
        if result == SearchResult::GaveUp {
            self.undecided_objects.insert(object.to_string());
        }
        (result, reached_us)
    }

    /// Records a reason why the property cannot be decided. The verdict is then unknown, unless there is a violation.
    fn unknown(&mut self, reason: impl Into<String>) {
        self.unknown.push(reason.into());
    }

    /// Adds a remark to the result's summary.
    pub fn add_remark(&mut self, message: impl Into<String>) {
        self.remarks.push(message.into());
    }

    fn has_checked_nothing(&self) -> bool {
        self.checked == 0 && self.findings.is_empty()
    }

    /// Returns the result. The verdict is false if there is a violation, unknown if nothing was checked or something
    /// could not be decided, and true otherwise.
    fn finish(mut self) -> CheckResult {
        if let Some(first) = self.undecided_objects.first() {
            let objects = count(self.undecided_objects.len(), "object", "objects");
            self.unknown.push(format!(
                "the search for a valid order of calls reached its step limit on {objects}, such \
                 as {first}"
            ));
        }
        let checked_nothing = self.has_checked_nothing();
        let verdict = if !self.findings.is_empty() {
            CheckVerdict::False
        } else if checked_nothing || !self.unknown.is_empty() {
            CheckVerdict::Unknown
        } else {
            CheckVerdict::True
        };
        let mut clauses = if checked_nothing { vec!["nothing to check".to_owned()] } else { Vec::new() };
        clauses.extend(self.unknown);
        clauses.extend(self.remarks);
        CheckResult { checker: self.checker.into(), verdict, about: clauses.join("; "), findings: self.findings }
    }
}
