//! Reruns a failed call in the other Regions, on their newest states, and says what differs where it succeeds.

use futures_util::future::join_all;
use keyrum_endpoint::call_log::LoggedCall;
use keyrum_failover::{Cluster, Difference, FailedCall, RecordedCalls, compare_members};
use keyrum_runtime::World;
use keyrum_server::explain::rerun::{RerunCaller, RerunReport, RerunRequest, move_arns};
use keyrum_types::Region;
use tokio::time::timeout_at;

use super::{Explainer, Subject};
use crate::failover::read_state;
use crate::faults::ledger::LedgerKind;

/// The operations whose success proves that they have found the right key, whichever it is.
const PROVING: [&str; 4] = ["Decrypt", "ReEncrypt", "Verify", "VerifyMac"];

impl Explainer<'_> {
    /// Returns the lines about the first other Region that accepts a call. `at_home` is the rerun in its own Region, if
    /// that Region's state has decided it.
    pub(super) async fn try_other_regions(
        &self,
        subject: &Subject<'_>,
        at_home: Option<&RerunReport>,
    ) -> Vec<Difference> {
        // A name that is free elsewhere says nothing about this call.
        if subject.call.error.as_deref() == Some("AlreadyExistsException") {
            return Vec::new();
        }
        let others = self.cluster.order.iter();
        let others = others.filter(|region| *region != subject.region && !self.shares_obstacle(subject.call, region));
        let reports = join_all(others.map(async |region| Some((region, self.rerun_in(subject, region).await?))));
        let is_proving = PROVING.contains(&&*subject.call.operation);
        let is_alias = subject.call.key.as_ref().is_some_and(|key| key.contains("alias/"));

        // An alias can name another key in each Region, and a call that a fault has failed does not say which.
        let own_key = async {
            match at_home {
                Some(home) => home.key_id.clone(),
                None if is_alias && !is_proving => self.rerun_in(subject, subject.region).await?.key_id,
                None => None,
            }
        };
        let (reports, own_key) = tokio::join!(reports, own_key);

        let is_related = |report: &RerunReport| match &own_key {
            _ if is_proving => true,
            Some(own) => report.key_id.as_ref() == Some(own),
            // The request finds no key in its own Region, as when a client has the wrong Region.
            None if at_home.is_some() => true,
            None => !is_alias && report.key_id.is_some(),
        };
        let accepting =
            reports.into_iter().flatten().filter(|(_, report)| report.error.is_none() && is_related(report));
        let Some((region, report)) = accepting.min_by_key(|(region, _)| self.had_outage(subject, region)) else {
            return Vec::new();
        };

        let is_unsupported = subject.call.error.as_deref() == Some("UnsupportedOperationException");
        let role = if is_unsupported && report.is_primary_key { ", which has the primary key" } else { "" };
        let outage = if self.had_outage(subject, region) { ", but for its outage" } else { "" };
        let mut lines = vec![Difference { text: format!("It would succeed in {region}{role}{outage}."), fix: None }];
        if at_home.is_some() {
            let differences = timeout_at(self.deadline, self.differences(subject, region)).await.ok().flatten();
            lines.extend(differences.into_iter().flatten());
        }
        lines
    }

    async fn rerun_in(&self, subject: &Subject<'_>, region: &Region) -> Option<RerunReport> {
        let caller =
            subject.inputs.request.caller.as_ref()?.moved(subject.region, region, &self.cluster.client_context);
        let mut members = subject.inputs.request.members.clone();
        move_arns(&mut members, region);

        let operation = subject.call.operation.to_string();
        let request = RerunRequest { operation, members, caller: RerunCaller::Saved(Box::new(caller)), failure: None };
        self.rerun(region, &request).await.ok()
    }

    /// Returns whether a Region had an outage at the time of a call.
    fn had_outage(&self, subject: &Subject<'_>, region: &Region) -> bool {
        self.faults_at(subject.call).any(|fault| fault.lost_region() == Some(region))
    }

    /// Returns whether an injected error or a quota, which no rerun meets, may fail a call in another Region too.
    fn shares_obstacle(&self, call: &LoggedCall, region: &Region) -> bool {
        if call.fault.is_none() {
            // All Regions have the same quotas.
            return call.error.as_deref() == Some("ThrottlingException");
        }
        self.fault_of(call).is_none_or(|fault| fault.kind == LedgerKind::Answer(None))
            || self.faults_at(call).any(|fault| matches!(&fault.kind, LedgerKind::Answer(Some(own)) if own == region))
    }

    /// Returns what a call's Region lacks, compared with a Region that accepts the call.
    async fn differences(&self, subject: &Subject<'_>, accepting: &Region) -> Option<Vec<Difference>> {
        let regions = vec![subject.region.clone(), accepting.clone()];
        let states = join_all(regions.iter().map(async |region| read_state(&self.cluster, region).await.ok())).await;
        let world = World::real();
        let cluster = Cluster {
            states: states.into_iter().map(|read| read.map(|(state, _)| state)).collect::<Option<_>>()?,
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
