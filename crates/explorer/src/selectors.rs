//! Reports the *selectors* of an exploration that match nothing: the patterns and faults in its flags, and the lines of
//! its accept file. A misspelled Region or a changed call ID would otherwise switch a requirement off unnoticed. The
//! `driver` calls [`report`] after the last case.
//!
//! A *case* is one fault at one call, and the *matrix* is the report's table of all cases. The *accept file*
//! (`--accept`) lists the cases that may fail. A *lasting* fault, such as an outage, can outlast a client's retries.

use std::collections::BTreeSet;

use crate::ExploreOptions;
use crate::exploration::Exploration;
use crate::pattern::{AcceptRule, CRYPTOGRAPHIC};

/// One flag, or one line of the accept file.
struct Selector {
    /// The selector as the report names it, such as `--call=Decrypt`.
    text: String,
    is_matched: bool,
    /// The warning if it matches nothing.
    problem: &'static str,
}

/// Adds the selectors to a complete result, with a warning for each unmatched one. A `--must-fail-over` pattern that
/// names no call makes the result inconclusive instead. `candidates` are the IDs of the calls, selected or not.
pub(crate) fn report(
    result: &mut Exploration,
    options: &ExploreOptions,
    accepted: &[AcceptRule],
    candidates: &BTreeSet<String>,
) {
    const NO_CALL: &str = "matches no call; compare it with the IDs in the matrix of an exploration without it";
    let mut selectors = Vec::new();

    for (flag, patterns) in [("--call", &options.calls), ("--exclude", &options.exclude)] {
        for pattern in patterns {
            let is_matched = candidates.iter().any(|id| pattern.matches(id));
            selectors.push(Selector { text: format!("{flag}={pattern}"), is_matched, problem: NO_CALL });
        }
    }

    for fault in &options.faults {
        let is_matched = result.faults().contains(fault);
        let problem = "applies to no selected call; `keyrum lab explore --help` describes the faults";
        selectors.push(Selector { text: format!("--fault={fault}"), is_matched, problem });
    }

    for pattern in &options.must_fail_over {
        let selector = format!("--must-fail-over={pattern}");
        // The default pattern cannot be misspelled, and suits commands without a cryptographic operation too.
        if pattern.to_string() != CRYPTOGRAPHIC && !candidates.iter().any(|id| pattern.matches(id)) {
            result.reasons.push(format!("{selector} {NO_CALL}."));
            result.selectors.insert(selector, false);
            continue;
        }
        let is_matched = result.cases().any(|(call, fault, _)| fault.is_lasting() && pattern.matches(&call.id));
        let problem = "matches no case with a lasting fault, so no failover was tested; select such a case";
        selectors.push(Selector { text: selector, is_matched, problem });
    }

    for rule in accepted {
        let is_matched = result.cases().any(|(call, fault, case)| case.accepted && rule.matches(&call.id, fault));
        let problem = "matches no finding; remove it, unless its case was not selected";
        let text = format!("--accept line {} ({})", rule.line, rule.text());
        selectors.push(Selector { text, is_matched, problem });
    }

    for Selector { text: selector, is_matched, problem } in selectors {
        if !is_matched {
            result.notes.push(format!("Warning: {selector} {problem}."));
        }
        result.selectors.insert(selector, is_matched);
    }
}
