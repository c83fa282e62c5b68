//! Counts the requests to services other than KMS that a fault has failed, for the report of a failed test.
//!
//! A failover loop catches each Region's error, so the test's traceback does not show that STS or a secret was
//! unavailable. Only names are stored, because a request's parameters and path can contain secrets.

use std::collections::VecDeque;
use std::fmt;

use keyrum_types::Region;

use super::CallFilter;

/// How many different failures are kept. The one that occurred least recently is dropped first.
const FAILURES_MAX: usize = 100;

/// A request to STS, IAM or a forwarded service that a fault has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherFailure {
    /// The request's Region.
    pub region: Region,
    /// The service's name in signatures, such as `secretsmanager`.
    pub service: String,
    /// The operation's name, or the HTTP method if the request names none.
    pub operation: String,
    /// The name of the error.
    pub error: String,
    /// The fault's number. The explorer's faults have the number 0.
    pub fault: u64,
}

impl fmt::Display for OtherFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { region, service, operation, error, fault } = self;
        write!(f, "{service} {operation} in {region} failed with {error} ")?;
        if *fault == 0 { write!(f, "(fault of the explorer)") } else { write!(f, "(fault {fault})") }
    }
}

#[derive(Default)]
pub(super) struct OtherFailures {
    /// Each failure with its number of requests, ordered by its last request.
    counts: VecDeque<(OtherFailure, u64)>,
    has_dropped: bool,
}

impl OtherFailures {
    pub(super) fn add(&mut self, failure: OtherFailure) {
        let index = self.counts.iter().rposition(|(known, _)| *known == failure);
        let earlier = index.and_then(|index| self.counts.remove(index)).map_or(0, |(_, count)| count);
        self.counts.push_back((failure, earlier + 1));

        if self.counts.len() > FAILURES_MAX {
            self.counts.pop_front();
            self.has_dropped = true;
        }
    }

    /// Returns one line for each failure that matches.
    pub(super) fn describe(&self, filter: &CallFilter) -> Vec<String> {
        let mut lines = Vec::new();
        if self.has_dropped {
            lines.push("(earlier failures of other services are not shown)".to_owned());
        }
        for (failure, count) in &self.counts {
            if filter.matches(&failure.operation, Some(&failure.region)) {
                lines.push(if *count == 1 { format!("{failure}.") } else { format!("{failure}, {count} times.") });
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches retries that displace another failure, and a list that grows without bound or is silently incomplete.
    #[test]
    fn retries_share_a_line() {
        let failure = |fault| OtherFailure {
            region: "us-east-1".parse().unwrap(),
            service: "sts".to_owned(),
            operation: "AssumeRole".to_owned(),
            error: "Throttling".to_owned(),
            fault,
        };
        let mut failures = OtherFailures::default();

        failures.add(failure(1));
        (0..500).for_each(|_| failures.add(failure(2)));
        assert_eq!(
            failures.describe(&CallFilter::default()),
            [
                "sts AssumeRole in us-east-1 failed with Throttling (fault 1).",
                "sts AssumeRole in us-east-1 failed with Throttling (fault 2), 500 times."
            ]
        );

        (3..500).for_each(|fault| failures.add(failure(fault)));
        let lines = failures.describe(&CallFilter::default());
        assert_eq!(lines.len(), FAILURES_MAX + 1);
        assert!(lines[0].contains("not shown") && lines[FAILURES_MAX].contains("fault 499"), "{lines:?}");
    }
}
