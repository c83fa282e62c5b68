//! Reruns a failed call in the other Regions, on their newest states, and says what differs where it succeeds.

use futures_util::future::join_all;
use keyrum_failover::{Cluster, Difference, FailedCall, RecordedCalls, compare_members};
use keyrum_runtime::World;
use keyrum_server::explain::rerun::{RerunCaller, RerunReport, RerunRequest, move_arns};
use keyrum_types::Region;
use tokio::time::timeout_at;

use super::{Explainer, Subject, may_advise};
use crate::failover::read_state;

/// The operations whose success proves that they have found the right key, whichever it is.
const PROVING: [&str; 4] = ["Decrypt", "ReEncrypt", "Verify", "VerifyMac"];

impl Explainer<'_> {
    /// Returns the lines about the first other Region that accepts a call. `at_home` is the rerun in its own Region, if
    /// that Region's state has decided it.
    pub(super) async fn try_other_regions(&self, subject: &Subject<'_>, at_home: Option<&RerunReport>) -> Vec<String> {
        // A name that is free elsewhere says nothing about this call.
        if subject.call.error.as_deref() == Some("AlreadyExistsException") {
            return Vec::new();
        }
        let others = self.cluster.order.iter().filter(|region| *region != subject.region);
        let reports = join_all(others.map(async |region| Some((region, self.rerun_in(subject, region).await?)))).await;

        let is_related = |report: &RerunReport| match at_home {
            Some(home) => {
                home.key_id.is_none() || home.key_id == report.key_id || PROVING.contains(&&*subject.call.operation)
            }
            None => report.key_id.is_some(),
        };
        let accepting =
            reports.into_iter().flatten().filter(|(_, report)| report.error.is_none() && is_related(report));
        let Some((region, report)) = accepting.min_by_key(|(region, _)| self.had_outage(subject, region)) else {
            return Vec::new();
        };

        let is_unsupported = subject.call.error.as_deref() == Some("UnsupportedOperationException");
        let role = if is_unsupported && report.is_primary_key { ", which has the primary key" } else { "" };
        let outage = if self.had_outage(subject, region) { ", but for its outage" } else { "" };
        let mut lines = vec![format!("It would succeed in {region}{role}{outage}.")];
        if let Some(home) = at_home {
            let differences = timeout_at(self.deadline, self.differences(subject, region)).await.ok().flatten();
            lines.extend(differences.into_iter().flatten().map(|Difference { text, fix }| match fix {
                Some(fix) if may_advise(home) => format!("{text} {fix}"),
                _ => text,
            }));
        }
        lines
    }

    async fn rerun_in(&self, subject: &Subject<'_>, region: &Region) -> Option<RerunReport> {
        let caller = subject.request.caller.as_ref()?.moved(subject.region, region, &self.cluster.client_context);
        let mut members = subject.request.members.clone();
        move_arns(&mut members, region);

        let operation = subject.call.operation.to_string();
        let request = RerunRequest { operation, members, caller: RerunCaller::Saved(Box::new(caller)), failure: None };
        self.rerun(region, &request).await.ok()
    }

    /// Returns whether a Region had an outage at the time of a call.
    fn had_outage(&self, subject: &Subject<'_>, region: &Region) -> bool {
        let outages = self.ledger.iter().filter(|entry| entry.fault.lost_region() == Some(region));
        outages.filter_map(|entry| entry.at_endpoint.as_ref()).any(|count| count.calls.contains(&subject.call.number))
    }

    /// Returns what a call's Region lacks, compared with a Region that accepts the call.
    async fn differences(&self, subject: &Subject<'_>, accepting: &Region) -> Option<Vec<Difference>> {
        let regions = vec![subject.region.clone(), accepting.clone()];
        let states = join_all(regions.iter().map(async |region| read_state(&self.cluster, region).await.ok())).await;
        let world = World::real();
        let cluster = Cluster {
            states: states.into_iter().collect::<Option<_>>()?,
            regions,
            unreachable: Vec::new(),
            calls: RecordedCalls::default(),
            gaps: Vec::new(),
            client_context: self.cluster.client_context.clone(),
            now: world.clock.now(),
        };

        let call = subject.call.clone();
        let compare = move || {
            let failed = FailedCall {
                region: call.region.as_ref()?,
                operation: &call.operation,
                key: call.key.as_deref(),
                encryption_context: call.encryption_context.clone().unwrap_or_default(),
                decision: call.decision.as_ref()?,
                error: call.error.as_ref()?,
            };
            Some(compare_members(&cluster, &failed))
        };
        world.blocking.run(compare).await
    }
}
