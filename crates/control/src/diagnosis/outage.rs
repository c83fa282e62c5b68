//! Explains a test that has failed during an outage.

use std::collections::BTreeSet;
use std::ops::Range;

use keyrum_endpoint::api_faults::{CallList, LoggedCall};
use keyrum_failover::{Cluster, Explanation, explain_outage};
use keyrum_types::{GrantOperation, Region};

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

    pub(super) fn explain(&self, log: &CallList, regions: Option<&Cluster>) -> Vec<Explanation> {
        let mut explanations = Vec::new();
        if self.has_no_failover(log) {
            let region = &self.region;
            let requests = match self.failed_requests {
                1 => "1 request".to_owned(),
                count => format!("{count} requests"),
            };
            let text = format!("The outage of {region} failed {requests}, and no KMS request reached another Region.");
            explanations.push(text.into());
            // The application may have got no further than STS.
            explanations.extend(log.other_failures.iter().cloned().map(Explanation::from));
        }

        if let Some(regions) = regions {
            explanations.extend(explain_outage(regions, &self.region, &self.used_keys(&log.calls)));
        }
        explanations
    }

    /// Returns whether the outage has failed requests, and no call went elsewhere during it.
    fn has_no_failover(&self, log: &CallList) -> bool {
        let is_complete = self.calls.start > log.dropped;
        let mut during = log.calls.iter().filter(|call| self.calls.contains(&call.number));
        is_complete && self.failed_requests > 0 && during.all(|call| call.region.as_ref() == Some(&self.region))
    }

    /// Returns the names of the keys that the test has used, or has named during the outage.
    fn used_keys<'c>(&self, calls: &'c [LoggedCall]) -> BTreeSet<&'c str> {
        let mut names = BTreeSet::new();
        for call in calls {
            let is_use = call.operation == "ReEncrypt" || GrantOperation::from_name(&call.operation).is_some();
            if is_use || self.calls.contains(&call.number) {
                let resolved = call.decision.iter().flat_map(|it| it.key_arn.iter().chain(&it.destination_key_arn));
                names.extend(resolved.chain(&call.key).map(String::as_str));
            }
        }
        names
    }
}
