//! Finds the last outage of a failed test, and whether its client failed over.

use std::ops::Range;

use keyrum_endpoint::call_log::CallList;
use keyrum_types::Region;

use crate::faults::ledger::LedgerEntry;

/// An outage during a test.
pub(super) struct Outage {
    pub(super) region: Region,
    /// The numbers of the calls during it.
    pub(super) calls: Range<u64>,
    /// How many requests it has failed, of any service.
    pub(super) failed_requests: u64,
}

impl Outage {
    /// Returns the last outage, if it is active, is among `active_at_failure`, or has begun after `last_earlier`,
    /// the number of the last call before the test. A test often makes its assertions after the outage's block, with further calls.
    pub(super) fn of_test(entries: &[LedgerEntry], last_earlier: u64, active_at_failure: &[u64]) -> Option<Self> {
        entries.iter().rev().find_map(|entry| {
            let region = entry.fault.lost_region()?;
            let count = entry.at_endpoint.as_ref()?;
            let is_relevant =
                count.is_active || count.calls.start > last_earlier || active_at_failure.contains(&count.number);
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
        let region = &self.region;
        let text = match self.failed_requests {
            0 => format!("No KMS request reached any Region during the outage of {region}."),
            1 => format!("The outage of {region} failed 1 request, and no KMS request reached another Region."),
            count => {
                format!("The outage of {region} failed {count} requests, and no KMS request reached another Region.")
            }
        };
        // The application may have got no further than STS.
        [text].into_iter().chain(log.other_failures.iter().cloned()).collect()
    }

    /// Returns whether no call went elsewhere during the outage.
    fn has_no_failover(&self, log: &CallList) -> bool {
        let is_complete = self.calls.start > log.dropped;
        let mut during = log.calls.iter().filter(|call| self.calls.contains(&call.number));
        is_complete && during.all(|call| call.region.as_ref() == Some(&self.region))
    }
}
