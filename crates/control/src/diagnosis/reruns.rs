//! Explains a failed call by having nodes [rerun](keyrum_server::explain::rerun) it, and words where it succeeds.
//!
//! An error that the state decided is rerun in its own Region: unchanged, on earlier states, and in other spellings. Unless
//! that explains it, and for every other error, the request is rerun in the other Regions. Their histories are not
//! searched, because that names writes that have nothing to do with the call.

mod regions;

use std::time::Duration;

use keyrum_consensus::{HistoryEntry, ReadMode};
use keyrum_endpoint::call_log::{CallSelection, LoggedCall, RerunInputs};
use keyrum_failover::Difference;
use keyrum_server::decision::{Denial, truncate};
use keyrum_server::explain::rerun::{
    Failure, NamedEntry, RerunCaller, RerunReport, RerunRequest, Spelling, UNKNOWN_CALLER, request_id_of,
};
use keyrum_types::Region;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::choice::is_decided_by_state;
use crate::ControlError;
use crate::controller::LocalCluster;
use crate::discovery::RunningCluster;
use crate::faults::ledger::{InjectedFault, LedgerEntry, LedgerKind};
use crate::history::{self, HistoryQuery, LIMIT_MAX};
use crate::region_client::RegionClient;

/// How long one Region may take. A node stops its reruns after a second, but a Region without a quorum never responds.
const REGION_TIME_MAX: Duration = Duration::from_secs(2);

/// The most bytes of one changed member in a line. A statement for a key policy fits.
const CHANGE_BYTES_MAX: usize = 400;

/// Which remedies an explanation may give.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedies {
    /// Also a change of the state, if the reruns show that no write has caused the error.
    All,
    UndoingNoWrite,
}

/// Explains the failed calls of one test.
pub(super) struct Explainer<'e> {
    cluster: RunningCluster,
    /// The source of the calls that an explanation names.
    log: &'e LocalCluster,
    ledger: &'e [LedgerEntry],
    deadline: Instant,
}

/// A failed call that can be rerun.
struct Subject<'s> {
    call: &'s LoggedCall,
    region: &'s Region,
    inputs: RerunInputs,
}

impl<'e> Explainer<'e> {
    pub(super) async fn new(
        cluster: &'e LocalCluster,
        ledger: &'e [LedgerEntry],
        deadline: Instant,
    ) -> Result<Self, ControlError> {
        Ok(Self { cluster: cluster.find().await?, log: cluster, ledger, deadline })
    }

    /// Returns a call with its request, if the log has kept that, and a rerun can judge it.
    async fn subject<'s>(&self, call: &'s LoggedCall) -> Option<Subject<'s>> {
        let inputs = self.log.rerun_inputs(call.number).await.ok()??;

        // A dry run of ReplicateKey accepts a Region that the cluster lacks, so its success would prove nothing.
        let target = inputs.request.members.get("ReplicaRegion").and_then(Value::as_str);
        if target.is_some_and(|target| self.cluster.order.iter().all(|region| region.as_str() != target)) {
            return None;
        }
        Some(Subject { call, region: call.region.as_ref()?, inputs })
    }

    /// Returns the lines about a failed call, which follow the line that names it and its error.
    pub(super) async fn explain(&self, call: &LoggedCall, remedies: Remedies) -> Vec<String> {
        let subject = self.subject(call).await;
        if !is_decided_by_state(call) {
            let mut lines = self.name_obstacle(call);
            if let Some(subject) = &subject
                && !was_executed(call)
            {
                lines.extend(self.try_other_regions(subject, None).await.into_iter().map(|found| found.text));
            }
            return lines;
        }

        // The log's missed waits say more about this than a rerun could.
        if let Some(key) = call.decision.as_ref().and_then(|decision| decision.transient_key.as_ref()) {
            return vec![format!("The key was still {}.", key.state)];
        }
        let Some((subject, caller)) =
            subject.and_then(|subject| self.caller_of(&subject).map(|caller| (subject, caller)))
        else {
            return denial(call, false);
        };
        match self.rerun_at_home(&subject, caller).await {
            Ok(report) => self.describe(&subject, &report, remedies).await,
            Err(cause) => [vec![format!("It was not rerun: {cause}.")], denial(call, false)].concat(),
        }
    }

    /// Names what has kept the state from deciding a call.
    fn name_obstacle(&self, call: &LoggedCall) -> Vec<String> {
        if call.fault.is_none() && call.client_gave_up {
            // The log does not know which fault has delayed a call.
            let delaying = self.faults_at(call).filter(|fault| matches!(fault.kind, LedgerKind::Answer(_)));
            return delaying
                .map(|fault| format!("Fault {} was active: {}.", fault.number, fault.description))
                .collect();
        }
        let Some(number) = call.fault else {
            let is_throttled = call.error.as_deref() == Some("ThrottlingException");
            return if is_throttled {
                vec!["It exceeded a request quota.".to_owned()]
            } else {
                Vec::from_iter(call.message.clone())
            };
        };
        let description = self.fault_of(call).map_or_default(|fault| format!(": {}", fault.description));
        let when = if was_executed(call) { ", after the Region had executed the call" } else { "" };
        vec![format!("Fault {number} caused this{when}{description}.")]
    }

    /// Returns the faults that the endpoint held at the time of a call.
    fn faults_at(&self, call: &LoggedCall) -> impl Iterator<Item = &InjectedFault> {
        let number = call.number;
        let was_held =
            move |entry: &&LedgerEntry| entry.at_endpoint.as_ref().is_some_and(|count| count.calls.contains(&number));
        self.ledger.iter().rev().filter(was_held).map(|entry| &entry.fault)
    }

    /// Returns the fault that has failed a call.
    fn fault_of(&self, call: &LoggedCall) -> Option<&InjectedFault> {
        self.faults_at(call).find(|fault| Some(fault.number) == call.fault)
    }

    fn caller_of(&self, subject: &Subject<'_>) -> Option<RerunCaller> {
        if let Some(saved) = &subject.inputs.request.caller {
            return Some(RerunCaller::Saved(Box::new(saved.clone())));
        }
        let call = subject.call;
        if call.error.as_deref() != Some(UNKNOWN_CALLER) {
            return None;
        }
        Some(RerunCaller::Rejected {
            access_key: call.access_key.clone()?,
            principal: subject.inputs.principal.clone(),
        })
    }

    async fn rerun_at_home(&self, subject: &Subject<'_>, caller: RerunCaller) -> Result<RerunReport, String> {
        let call = subject.call;
        let read_mode = call.decision.as_ref().and_then(|decision| decision.read_mode);
        let failure = Failure {
            error: call.error.clone().unwrap_or_default(),
            index: subject.inputs.request.index,
            may_be_stale: read_mode.is_some_and(|mode| mode > ReadMode::Lease),
            producers: subject.inputs.producers.clone(),
        };
        let request = RerunRequest {
            operation: call.operation.to_string(),
            members: subject.inputs.request.members.clone(),
            caller,
            failure: Some(failure),
        };
        self.rerun(subject.region, &request).await
    }

    async fn rerun(&self, region: &Region, request: &RerunRequest) -> Result<RerunReport, String> {
        let client = RegionClient::of(&self.cluster, region);
        let response = client.read(|node| async move { node.rerun(request).await });
        let own_deadline = Instant::now() + REGION_TIME_MAX;
        match timeout_at(self.deadline.min(own_deadline), response).await {
            Ok(report) => report.map_err(|error| error.to_string()),
            Err(_) if self.deadline < own_deadline => Err("the reruns of other calls left no time".to_owned()),
            Err(_) => Err(format!("{region} did not respond in time")),
        }
    }

    /// Words the reruns in a call's own Region, and tries the other Regions unless the call itself is at fault.
    async fn describe(&self, subject: &Subject<'_>, report: &RerunReport, remedies: Remedies) -> Vec<String> {
        let call = subject.call;
        if let Some(line) = self.describe_stale_view(subject, report).await {
            return vec![line];
        }

        let mut lines = Vec::new();
        if let Some(entry) = &report.breaking {
            let breaking = self.name_entry(subject, entry).await;
            lines.push(format!("It would have succeeded before {breaking}."));
            // One call can have several entries, as when the primary key moves.
            if let Some(entry) = &report.error_began
                && let began = self.name_entry(subject, entry).await
                && began != breaking
            {
                lines.push(format!("It has had this error since {began}."));
            }
        }

        // A Region that accepts the call is the nearest match, so what it has replaces the denial's own remedy.
        let may_advise = remedies == Remedies::All && may_advise(call, report);
        let mut has_remedy = false;
        if let Some(spelling) = &report.spelling {
            lines.push(self.describe_spelling(subject, spelling));
        } else if report.error == call.error {
            for Difference { text, fix } in self.try_other_regions(subject, Some(report)).await {
                has_remedy |= fix.is_some();
                lines.push(match fix {
                    Some(fix) if may_advise => format!("{text} {fix}"),
                    _ => text,
                });
            }
        }
        if report.is_incomplete && report.error == call.error && report.spelling.is_none() {
            lines.push("Not all earlier states were tried, because the history is too long or incomplete.".to_owned());
        }

        lines.extend(denial(call, may_advise && !has_remedy));
        if lines.is_empty() && report.error.as_deref() == Some("InvalidCiphertextException") {
            lines.extend(describe_invalid_ciphertext(subject));
        }
        lines
    }

    /// Names the earlier write that a call could not see yet.
    async fn describe_stale_view(&self, subject: &Subject<'_>, report: &RerunReport) -> Option<String> {
        let entry = report.hidden.as_ref().or(report.later.as_ref())?;
        match self.call_behind(subject.region, entry).await {
            Some(write) if write.number < subject.call.number => {
                Some(format!("It succeeds once {}, is visible.", name_call(&write, subject.region)))
            }
            None if report.hidden.is_some() => {
                Some(format!("It succeeds once this change is visible: {}.", entry.effect))
            }
            _ => None,
        }
    }

    fn describe_spelling(&self, subject: &Subject<'_>, spelling: &Spelling) -> String {
        let mut changes = spelling.changes.clone();
        for change in &mut changes {
            truncate(change, CHANGE_BYTES_MAX);
        }
        let changes = changes.join(", ");
        match subject.inputs.producing_calls.iter().find(|call| Some(call.number) == spelling.producer) {
            Some(producer) => {
                format!("It would succeed with the parameters of {}: {changes}.", name_call(producer, subject.region))
            }
            None => format!("It would succeed with {changes}."),
        }
    }

    /// Names an entry by its call, or else by its effect.
    async fn name_entry(&self, subject: &Subject<'_>, entry: &NamedEntry) -> String {
        let call = self.call_behind(subject.region, entry).await;
        call.map_or_else(|| entry.effect.clone(), |call| name_call(&call, subject.region))
    }

    /// Returns the logged call that has caused an entry, in its Region or through a message from another.
    async fn call_behind(&self, region: &Region, entry: &NamedEntry) -> Option<LoggedCall> {
        let request_id = match &entry.request_id {
            Some(id) => id.clone(),
            None => timeout_at(self.deadline, self.request_behind_delivery(region, entry)).await.ok()??,
        };
        self.log.calls_in(CallSelection::Request(request_id)).await.ok()?.calls.pop()
    }

    /// Returns the ID of the request that started the chain of messages that an entry has received.
    async fn request_behind_delivery(&self, region: &Region, entry: &NamedEntry) -> Option<String> {
        let query = HistoryQuery {
            key_id: Some(entry.delivered_key?),
            all_regions: true,
            limit: LIMIT_MAX,
            ..HistoryQuery::default()
        };
        let page = history::page(&self.cluster, &query, &|_, _, _| ()).await.ok()?;
        let delivery =
            page.entries.into_iter().find(|found| found.region == *region && found.logged.index == entry.index)?;
        let cause = delivery.links?.cause?;

        let index = cause.index;
        let client = RegionClient::of(&self.cluster, &cause.region);
        let page = client.read(|node| async move { node.log_rows(index).await }).await.ok()?;
        let row = page.rows.into_iter().find(|row| row.index == index)?;
        request_id_of(&HistoryEntry::from_row(&row.into()).ok()?)
    }
}

/// States what the reruns have ruled out for a ciphertext that none of them could decrypt. The error has no message.
fn describe_invalid_ciphertext(subject: &Subject<'_>) -> Option<String> {
    let base64 = subject.inputs.request.members.get("CiphertextBlob")?.as_str()?;
    let bytes = base64.trim_end_matches('=').len() * 3 / 4;
    let producers = match subject.inputs.producers.len() {
        0 => "No listed call has returned a ciphertext".to_owned(),
        1 => "Nor do the key and encryption context of an earlier call".to_owned(),
        count => format!("Nor do the keys and encryption contexts of {count} earlier calls"),
    };
    Some(format!(
        "No decoding and no other algorithm decrypts its CiphertextBlob of {bytes} bytes. {producers}. Check that these \
         bytes are a whole, unchanged ciphertext, and that the encryption context is the original one."
    ))
}

/// Returns whether a fault has failed a call only after a node had executed it.
fn was_executed(call: &LoggedCall) -> bool {
    call.fault.is_some() && call.decision.is_some()
}

/// Returns whether advice to change the state is safe: the request itself is right, and the advice undoes no write.
fn may_advise(call: &LoggedCall, report: &RerunReport) -> bool {
    // Somebody has written an explicit Deny, even if no earlier state allowed the request.
    let is_explicit = denial_of(call).is_some_and(|denial| denial.statement.is_some());
    !is_explicit && report.breaking.is_none() && report.spelling.is_none() && !report.is_incomplete
}

/// Returns a call's name in a sentence about `region`, such as `call 3, RevokeGrant`.
fn name_call(call: &LoggedCall, region: &Region) -> String {
    let elsewhere = call.region.iter().find(|own| *own != region).map_or_default(|own| format!(" in {own}"));
    format!("call {}, {}{elsewhere}", call.number, call.operation)
}

/// Returns the reason for a call's denial, its nearest match, and its remedy. One that may undo a write needs `may_advise`.
fn denial(call: &LoggedCall, may_advise: bool) -> Vec<String> {
    denial_of(call).map_or_default(|denial| denial.lines(may_advise))
}

fn denial_of(call: &LoggedCall) -> Option<&Denial> {
    call.decision.as_ref()?.denial.as_ref()
}
