//! Warns about the arguments of `keyrum lab explore` that match nothing, such as a misspelled `--call=Decrpyt`. Such a
//! mistake would otherwise switch a test off unnoticed. The `driver` module calls [`report`] after the last case.
//!
//! - A *selector* is one value of `--call`, `--exclude`, `--fault` or `--must-fail-over`, or one line of the accept
//!   file.
//! - A *case* is one run of the user's program with one fault at one KMS call. The *matrix* is the report's table of
//!   all cases, and a *finding* reports the failed cases with one cause.
//! - The *accept file* (`--accept`) lists the cases that may fail.
//! - A *lasting* fault, such as an outage, can outlast a client's retries. `--must-fail-over` names the calls at which
//!   the program must succeed even then.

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
/// names no call is worse: it adds to `result.reasons`, which makes the result inconclusive. `candidates` are the IDs
/// of all observed calls, including those that the flags left out.
pub(crate) fn report(
    result: &mut Exploration,
    options: &ExploreOptions,
    accepted: &[AcceptRule],
    candidates: &BTreeSet<String>,
) {
    const NO_CALL: &str = "matches no call; compare it with the IDs in the matrix of an exploration without it";
    let mut selectors = Vec::new();

    // Decide for each selector, one kind after the other, whether it has matched.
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
        // The default pattern cannot be misspelled, and suits programs without a cryptographic operation too.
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

    // Record them all, and warn about the unmatched ones.
    for Selector { text: selector, is_matched, problem } in selectors {
        if !is_matched {
            result.notes.push(format!("Warning: {selector} {problem}."));
        }
        result.selectors.insert(selector, is_matched);
    }
}
