//! Checkers: each takes an [`Experiment`] and says whether one property holds in it.
//!
//! A verdict is true, false, or unknown. An unknown outcome counts as one: such a call may have been
//! done, may be done later, or never. Nothing here does any I/O.
//!
//! Judgements need no luck: the same experiment gets the same ones. Where a search would take too
//! long, it stops after a number of steps, and the verdict is unknown.

mod alone;
mod authorization_order;
mod cut;
mod decryptable;
mod exactly_once;
mod exercised;
mod existence;
mod expected;
pub mod export;
mod left_behind;
mod linear;
mod lists;
mod lost_updates;
mod model;
mod multi_region;
mod one_primary;
mod policy;
mod search;
mod session;
mod shrink;
mod spec;
mod stale;
#[cfg(test)]
mod tests;
mod usable;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

pub(crate) use alone::shows;
pub use exercised::{meets, untested_settings};
pub use expected::judge;
pub(crate) use left_behind::judge as left_behind;
pub use left_behind::{LEFT_BEHIND, LOOKER};
use model::Object;
use search::{Entry, Found};
use spec::Spec;
pub use stale::stale_read_ages;

use crate::checks::Finding;
use crate::experiment::{EXERCISED, Experiment, Holds, Judgement, Violation};
use crate::wording::count;

/// A checker.
#[derive(Debug, Clone, Copy)]
pub struct Checker {
    /// What scenarios call it.
    pub name: &'static str,
    /// What it says, in a line.
    pub about: &'static str,
    /// Whether Keyrum promises that it is true, whatever happens; the others show what some modes of
    /// reading give up.
    pub promised: bool,
    judge: fn(&Experiment) -> Judgement,
}

/// All checkers, in the order in which they are told.
pub static CHECKERS: [Checker; 21] = [
    Checker {
        name: "linearizable",
        about: "writes, linearizable reads and lease reads appear to execute one at a time, in \
             real-time order",
        promised: true,
        judge: linear::promised,
    },
    Checker {
        name: "monotonic-reads",
        about: "a client's local and eventual reads from one node never return older state, unless \
             the node restarts",
        promised: true,
        judge: session::monotonic_reads,
    },
    Checker {
        name: "one-primary",
        about: "no multi-Region key has two primaries at the same time",
        promised: true,
        judge: one_primary::judge,
    },
    Checker {
        name: "moves-complete",
        about: "an acknowledged UpdatePrimaryRegion makes its Region the primary",
        promised: true,
        judge: multi_region::moves_complete,
    },
    Checker {
        name: "families-agree",
        about: "the primary and the replicas of a multi-Region key agree once all messages are delivered",
        promised: true,
        judge: multi_region::agree,
    },
    Checker {
        name: "channels",
        about: "a Region applies each message from another Region exactly once and in order",
        promised: true,
        judge: multi_region::channels,
    },
    Checker {
        name: "decryptable",
        about: "every ciphertext decrypts to its plaintext, unless the key's state prevents \
             decryption",
        promised: true,
        judge: decryptable::judge,
    },
    Checker {
        name: "durable",
        about: "reads after the last write return the acknowledged state",
        promised: true,
        judge: linear::durable,
    },
    Checker {
        name: "exactly-once",
        about: "no request creates a key or grant twice, and a rejected request creates nothing",
        promised: true,
        judge: exactly_once::judge,
    },
    Checker {
        name: "authorization-order",
        about: "no call succeeds with a permission that was revoked before the call started",
        promised: true,
        judge: authorization_order::judge,
    },
    Checker {
        name: "lists",
        about: "a paginated listing returns every item that existed throughout the listing, and no \
             item that did not exist",
        promised: true,
        judge: lists::judge,
    },
    Checker {
        name: EXERCISED,
        about: "every fault that the scenario lists took effect, where its effects can be measured",
        promised: true,
        judge: exercised::judge,
    },
    Checker {
        name: "linearizable-all",
        about: "like linearizable, but including local and eventual reads, which are not guaranteed \
             to be linearizable",
        promised: false,
        judge: linear::all,
    },
    Checker {
        name: "stale-reads",
        about: "no local or eventual read returns state that was overwritten before the read \
             started; counts stale reads",
        promised: false,
        judge: stale::judge,
    },
    Checker {
        name: "read-your-writes",
        about: "local and eventual reads reflect the client's own acknowledged writes",
        promised: false,
        judge: session::read_your_writes,
    },
    Checker {
        name: "monotonic-reads-anywhere",
        about: "a client's local and eventual reads never return older state, even across nodes",
        promised: false,
        judge: session::monotonic_reads_anywhere,
    },
    Checker {
        name: "monotonic-writes",
        about: "a client's writes become visible in the order in which the client made them",
        promised: false,
        judge: session::monotonic_writes,
    },
    Checker {
        name: "writes-follow-reads",
        about: "if a client reads one write and then makes another, every client that sees both \
             writes sees them in that order",
        promised: false,
        judge: session::writes_follow_reads,
    },
    Checker {
        name: "lost-updates",
        about: "a client that increments a counter in a tag of its own key never writes the same \
             value twice",
        promised: false,
        judge: lost_updates::judge,
    },
    Checker {
        name: "usable",
        about: "a client that creates a key and tries to use it eventually succeeds",
        promised: false,
        judge: usable::judge,
    },
    Checker {
        name: LEFT_BEHIND,
        about: "no key or grant is orphaned: its creator always received its ID",
        promised: false,
        judge: left_behind::judge,
    },
];

/// Judges all that is promised and that an experiment has anything of.
pub fn all(experiment: &Experiment) -> Vec<Judgement> {
    let promised = CHECKERS.iter().filter(|checker| checker.promised);
    let judged = promised.map(|checker| checker.judge(experiment));
    judged
        .filter(|judgement| !judgement.about.starts_with(NOTHING_SEEN))
        .collect()
}

/// The checker of this name.
pub fn by_name(name: &str) -> Option<&'static Checker> {
    CHECKERS.iter().find(|checker| checker.name == name)
}

/// The checks that `keyrum lab run` makes on a live cluster. A scenario can expect their verdicts too.
pub const LIVE_CHECKS: [&str; 5] = ["healed", "digests", "program", "key-stores", "script"];

/// How the line begins in which a judgement says that there was nothing to judge.
const NOTHING_SEEN: &str = "nothing to check";

impl Judgement {
    /// A judgement on what a check found elsewhere, such as in the states of a simulated run: true
    /// if it found nothing.
    pub fn of(checker: impl Into<Cow<'static, str>>, findings: Vec<Finding>) -> Self {
        let found = |finding| Violation {
            finding,
            calls: Vec::new(),
            offender: None,
        };
        Self {
            checker: checker.into(),
            holds: if findings.is_empty() {
                Holds::True
            } else {
                Holds::False
            },
            about: "checked during the run".to_owned(),
            findings: findings.into_iter().map(found).collect(),
        }
    }

    /// Returns a judgement that makes a run inconclusive, for the given reason.
    pub fn unknown(checker: &'static str, reason: impl Into<String>) -> Self {
        Self {
            holds: Holds::Unknown,
            about: reason.into(),
            ..Self::of(checker, Vec::new())
        }
    }
}

/// What a checker has seen so far.
struct Sight {
    checker: &'static str,
    looked: usize,
    findings: Vec<Violation>,
    unknown: Vec<String>,
    remarks: Vec<String>,
    /// Steps that are left for searches.
    steps: u64,
    /// What searches gave up on.
    given_up: BTreeSet<String>,
}

/// How many steps all searches of a checker may take.
const STEPS_MAX: u64 = 10_000_000;

impl Sight {
    fn new(checker: &'static str) -> Self {
        Self {
            checker,
            looked: 0,
            findings: Vec::new(),
            unknown: Vec::new(),
            remarks: Vec::new(),
            steps: STEPS_MAX,
            given_up: BTreeSet::new(),
        }
    }

    /// So many things more were looked at.
    fn looked(&mut self, more: usize) {
        self.looked += more;
    }

    /// Something that must not be.
    fn find(&mut self, what: impl fmt::Display, mut calls: Vec<usize>) {
        calls.sort_unstable();
        calls.dedup();
        let finding = Finding::new(self.checker, what);
        let offender = calls.last().copied();
        self.findings.push(Violation {
            finding,
            calls,
            offender,
        });
    }

    /// Names the offending call of the latest violation, if that is not its last call.
    fn blame(&mut self, offender: Option<usize>) {
        if let Some(violation) = self.findings.last_mut() {
            violation.offender = offender;
        }
    }

    /// Searches for an order, as long as there are steps left; else the verdict is unknown.
    fn search(&mut self, spec: &Spec, entries: &[Entry], of: &Object) -> Found {
        let may = self.steps.min(search::STEPS_MAX);
        let mut left = may;
        let found = search::search(spec, entries, &mut left);
        self.steps -= may - left;
        if found == Found::GaveUp {
            self.given_up.insert(of.to_string());
        }
        found
    }

    /// Something that cannot be told.
    fn unknown(&mut self, why: impl Into<String>) {
        self.unknown.push(why.into());
    }

    /// Something to say of what it rests on.
    fn remark(&mut self, what: impl Into<String>) {
        self.remarks.push(what.into());
    }

    fn judgement(mut self) -> Judgement {
        if let Some(first) = self.given_up.first() {
            let objects = count(self.given_up.len(), "object", "objects");
            self.unknown.push(format!(
                "the search for a valid order of calls reached its step limit on {objects}, such \
                 as {first}"
            ));
        }
        let nothing = self.looked == 0 && self.findings.is_empty();
        let holds = match () {
            () if !self.findings.is_empty() => Holds::False,
            () if nothing || !self.unknown.is_empty() => Holds::Unknown,
            () => Holds::True,
        };
        let mut about = if nothing {
            vec![NOTHING_SEEN.to_owned()]
        } else {
            Vec::new()
        };
        about.extend(self.unknown);
        about.extend(self.remarks);
        Judgement {
            checker: self.checker.into(),
            holds,
            about: about.join("; "),
            findings: self.findings,
        }
    }
}
