//! Finds the uses of KMS keys that stop working if a Region is lost, for `keyrum failover check`.
//!
//! For example, a key in us-east-1 has a replica in eu-west-1, and only a grant on the first lets `role/orders`
//! decrypt. Grants are not replicated, so the report says that the role cannot decrypt if us-east-1 is lost, and
//! suggests the missing grant.
//!
//! A *use* is a request that succeeds in the lost Region: a principal, an operation, a key ID or alias, and the values
//! of IAM condition keys. It *survives* if the same request succeeds in one other Region. [`check`] reads a copy of
//! each Region's state, and does no I/O. It completes those states in `deployment`, and `deployment_check` and
//! `outage_check` go through the Regions and their keys. For each key and each principal, the steps are:
//!
//! 1. `side` collects the *rules*, which are the statements and grants that concern both, in each Region with the key.
//! 2. `derive` builds requests, the *probes*, from the values that those rules name.
//! 3. `compare` passes each probe to the server's authorizer, once per Region.
//! 4. `key_check` adds the key state, the material and the aliases, and finds the uses that survive nowhere.
//! 5. `diagnose` names their causes, and `findings` merges equal causes.
//!
//! `copies` then follows the data that services copy to another Region, under that Region's key.
//!
//! Invariants:
//! - Only `permit_key` and `check_state` say whether a request succeeds. This crate reads rules only to choose requests
//!   and to word causes.
//! - Where the probes may miss a difference between the Regions, the result is *unchecked*, never ok. Every Allow that
//!   can reach a key is exercised by a probe, has an equivalent in a surviving Region, or is unchecked. `placeholders`
//!   finds a principal for each policy, `unexercised` the Allows that a principal's probes miss, and `unseen_callers`
//!   those that only other principals can meet.
//! - A key that leaves access to IAM passes only if one of its users is loaded. See `key_check::evidence`.
//! - Whatever a loader has skipped and could matter is unchecked too. See `notes` and `gaps`.

mod acceptances;
mod attempt;
mod clients;
mod cohorts;
mod compare;
pub mod consumer;
mod control_policies;
mod copies;
mod copy_result;
mod deployment;
mod deployment_check;
mod derive;
mod diagnose;
mod doubt;
mod findings;
mod flag;
mod footnotes;
mod gaps;
mod guessed_accounts;
mod holder_paths;
mod interner;
mod key_check;
mod kind;
mod ledger;
mod listed_policies;
mod managed_policies;
mod managers;
mod notes;
mod operations;
mod origins;
mod outage_check;
mod outside_accounts;
mod place;
mod placeholders;
mod policy_names;
mod principal_set;
mod probe;
mod provenance;
mod recorded;
mod regional_key;
mod regional_values;
mod report;
mod report_lists;
mod resolved_policies;
mod resource_grants;
mod role_kinds;
mod rule;
mod selection;
mod side;
mod site;
mod split_regions;
mod stored_copies;
mod supposed_roles;
mod table;
mod test_report;
mod text;
mod unexercised;
mod unknown_values;
mod unseen_callers;
mod users;
mod value_source;
mod values;

use std::collections::BTreeSet;

use keyrum_server::client_context::ClientCondition;
use keyrum_state::{Stacks, State};
use keyrum_types::{Region, UnixMillis};

pub use control_policies::restricts_examined_operations;
pub use copy_result::{CopyEnd, CopyResult};
pub use flag::Flag;
pub use notes::{
    DataCopy, DetachedPolicy, Gap, GapCause, GapKind, ListedPolicies, Note, Origin, PREDICTED_POLICIES, ResolvedPolicy,
    Source, UnknownValue,
};
pub use place::Place;
pub use probe::Probe;
pub use provenance::Provenance;
pub use recorded::RecordedCalls;
pub use report::{Cause, Example, Finding, KeyResult, Outage, Report, Status, Unreachable};
pub use report_lists::{Accepted, Judged, JudgedKind, Member, NotSeen, NotSeenKind};
pub use resolved_policies::PLACEHOLDER_PREFIX;
pub use selection::{CheckError, Request};
pub use test_report::{Difference, FailedCall, compare_members};

use deployment::Deployment;
use deployment_check::DeploymentCheck;
use footnotes::Footnotes;
use gaps::Gaps;
use interner::Interner;
use ledger::Ledger;
use origins::Origins;
use selection::Selection;
use site::Site;

/// What the check knows about a cluster.
pub struct Cluster {
    /// All Regions, in the order of the report.
    pub regions: Vec<Region>,
    /// The state of each Region that could be read.
    pub states: Vec<State>,
    /// The Regions that serve no requests now, including all that are missing from `states`. No use survives in them,
    /// even if their state could be read.
    pub unreachable: Vec<Unreachable>,
    /// The calls that have succeeded.
    pub calls: RecordedCalls,
    /// The gaps that the states do not record.
    pub gaps: Vec<Gap>,
    /// Where the cluster takes its clients to be.
    pub client_context: Vec<ClientCondition>,
    /// The system time at which requests are evaluated.
    pub now: UnixMillis,
}

/// Checks the loss of each Region that `request` selects. The report has one [`Outage`] for each of them.
pub fn check(cluster: &Cluster, request: &Request) -> Result<Report, CheckError> {
    // Read the loader's notes. A Region that has joined since the files were loaded may lack them.
    let no_stacks = Stacks::default();
    let stacks =
        cluster.states.iter().map(State::stacks).max_by_key(|stacks| stacks.iter().count()).unwrap_or(&no_stacks);
    let loader_notes = Vec::from_iter(Note::all_in(stacks));
    let deployment = Deployment::new(cluster, stacks, &loader_notes, &request.accept_gaps);

    let interner = Interner::default();
    let context = if request.client_context.is_empty() { &cluster.client_context } else { &request.client_context };
    let site = |state| Site::new(state, cluster.now, context, &interner);
    let sites = Vec::from_iter(deployment.states.iter().map(site));
    let widened_sites = Vec::from_iter(deployment.widened.states.iter().map(site));

    // Resolve what to check.
    let lost_regions = request.lost_regions(&deployment.regions, &deployment.loaded_gaps)?;
    let excusing_gaps = deployment.excusing_gaps(&sites);
    let all_gaps = [excusing_gaps.clone(), deployment.other_gaps()].concat();
    let selection = Selection::resolve(request, &sites, &cluster.calls, &all_gaps, &deployment.resource_names())
        .map_err(|error| error.mentioning(&cluster.unreachable))?;

    // Check the loss of each Region.
    let gaps = Gaps::new(&excusing_gaps);
    let deployment_check = DeploymentCheck {
        deployment: &deployment,
        sites: &sites,
        widened_sites: &widened_sites,
        to: request.to.as_ref(),
        selection: &selection,
        gaps: &gaps,
    };
    let mut notes = Footnotes::new(&all_gaps, &selection);
    let (mut outages, unusable) = deployment_check.run(&lost_regions, &mut notes);
    gaps::add_unknown_keys(&all_gaps, request, &selection, &mut outages);

    // Reject a check that has looked at nothing, unless an unusable Region or a gap may be the reason.
    let defers_keys =
        selection.has_deferred_key || all_gaps.iter().any(|gap| gap.kind == GapKind::Key && selection.defers(gap));
    if unusable.is_empty() && !defers_keys && outages.iter().all(|outage| outage.findings.is_empty()) {
        request.require_results(&outages)?;
    }

    notes.sentences.extend(cluster.calls.gap.clone());
    notes.sentences.extend(copies::note_about_exports(&loader_notes));
    notes.about_acceptances = selection.acceptances.lines(&notes, &all_gaps);
    let origins = Origins::new(stacks, &loader_notes);
    let mut report = build_report(cluster, &deployment.regions, &unusable, outages, &notes, &origins);
    Ledger { sites: &sites, interner: &interner, gaps: &all_gaps, selection: &selection, notes: &notes }
        .add_to(&mut report);
    Ok(report)
}

/// Returns the report of some outages. `unusable` has the Regions that the check needed, but could not use.
fn build_report(
    cluster: &Cluster,
    regions: &[Region],
    unusable: &BTreeSet<&Region>,
    outages: Vec<Outage>,
    notes: &Footnotes,
    origins: &Origins<'_>,
) -> Report {
    // `conclude` replaces the placeholders in `result` and `text`.
    let needed_but_down = cluster.unreachable.iter().filter(|down| unusable.contains(&down.region));
    let mut report = Report {
        result: Status::Ok,
        regions: regions.to_vec(),
        unreachable: needed_but_down.cloned().collect(),
        outages,
        deferred: notes.deferred.iter().cloned().collect(),
        notes: notes.lines(),
        judged: Vec::new(),
        accepted: Vec::new(),
        not_seen: Vec::new(),
        provenance: None,
        text: String::new(),
    };
    for finding in report.findings_mut() {
        notes.complete_advice(finding);
        origins.reword(finding);
    }
    report.conclude();
    report
}
