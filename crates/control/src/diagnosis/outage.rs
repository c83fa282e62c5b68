//! Finds the outage during which a test has failed, and whether its client failed over.

use std::ops::Range;

use keyrum_endpoint::api_faults::CallList;
use keyrum_types::Region;

use crate::faults::ledger::LedgerEntry;

/// An outage during which a test has failed.
pub(super) struct Outage {
    pub(super) region: Region,
    /// The numbers of the calls during it.
    pub(super) calls: Range<u64>,
    /// How many requests it has failed, of any service.
    pub(super) failed_requests: u64,
}

impl Outage {
    /// Returns the last outage, if it is active, is among `active_at_failure`, or has ended after the last call. A test
    /// often makes its assertions after the outage's block.
    pub(super) fn at_failure(entries: &[LedgerEntry], log: &CallList, active_at_failure: &[u64]) -> Option<Self> {
        let last_call = log.calls.last().map_or(0, |call| call.number);
        entries.iter().rev().find_map(|entry| {
            let region = entry.fault.lost_region()?;
            let count = entry.at_endpoint.as_ref()?;
            let is_relevant =
                count.is_active || count.calls.end > last_call || active_at_failure.contains(&count.number);
            is_relevant.then(|| Self {
                region: region.clone(),
                calls: count.calls.clone(),
                failed_requests: count.affected,
            })
        })
    }

    /// Returns the lines about a client that has not failed over.
    pub(super) fn facts(&self, log: &CallList) -> Vec<String> {
        if !self.has_no_failover(log) {
            return Vec::new();
        }
        let requests = match self.failed_requests {
            1 => "1 request".to_owned(),
            count => format!("{count} requests"),
        };
        let text =
            format!("The outage of {} failed {requests}, and no KMS request reached another Region.", self.region);
        // The application may have got no further than STS.
        [text].into_iter().chain(log.other_failures.iter().cloned()).collect()
    }

    /// Returns whether the outage has failed requests, and no call went elsewhere during it.
    fn has_no_failover(&self, log: &CallList) -> bool {
        let is_complete = self.calls.start > log.dropped;
        let mut during = log.calls.iter().filter(|call| self.calls.contains(&call.number));
        is_complete && self.failed_requests > 0 && during.all(|call| call.region.as_ref() == Some(&self.region))
    }
}
