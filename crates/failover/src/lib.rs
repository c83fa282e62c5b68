//! Finds the uses of KMS keys that stop working if a Region is lost, for `keyrum failover check`.
//!
//! For example, a key in us-east-1 has a replica in eu-west-1, and only a grant on the first lets `role/orders`
//! decrypt. Grants are not replicated, so the report says that the role cannot decrypt if us-east-1 is lost, and
//! suggests the missing grant.
//!
//! A *use* is a request that succeeds in the lost Region: a principal, an operation, a key ID or alias, and the values
//! of IAM condition keys. It *survives* if the same request succeeds in one other Region. [`check`] reads a copy of
//! each Region's state, and does no I/O. For each key and each principal, it takes these steps:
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

use std::cell::OnceCell;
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

use footnotes::Footnotes;
use gaps::Gaps;
use interner::Interner;
use ledger::Ledger;
use origins::Origins;
use outage_check::OutageCheck;
use placeholders::Placeholders;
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
    let Sorted { mut loaded_gaps, mut detached, stored_copies, listed, mut resources } = sort(&loader_notes, stacks);
    loaded_gaps.splice(..0, cluster.gaps.iter().cloned());
    loaded_gaps.extend(holder_paths::resolve(&cluster.states, &mut detached));

    // Join the consumers. A Region that has only an end of a copy can be lost too.
    let graph = copies::join::join(&loader_notes, &cluster.states);
    let further_names = graph.further_names();
    resources.extend(&further_names);
    let others = copies::states_of_other_regions(&graph, &cluster.regions, &cluster.states);
    let regions = Vec::from_iter(cluster.regions.iter().chain(others.iter().map(State::region)).cloned());

    let mut states = [cluster.states.clone(), others].concat();
    let mut placeholders = Placeholders::default();
    for state in &mut states {
        placeholders.add_to(state, &detached);
        resolved_policies::apply(&loader_notes, state);
        control_policies::lift_accepted_allow_lists(state, &request.accept_gaps);
    }
    let widened = placeholders.widened(&states);

    // Resolve what to check.
    let lost_regions = request.lost_regions(&regions, &loaded_gaps)?;
    let interner = Interner::default();
    let context = if request.client_context.is_empty() { &cluster.client_context } else { &request.client_context };
    let site = |state| Site::new(state, cluster.now, context, &interner);
    let sites = Vec::from_iter(states.iter().map(site));
    let widened_sites = Vec::from_iter(widened.states.iter().map(site));
    let site_of = |region: &Region| sites.iter().find(|site| site.region() == region);

    loaded_gaps.extend(guessed_accounts::gaps(&loader_notes, &sites));
    loaded_gaps.extend(control_policies::gaps(&sites));
    loaded_gaps.extend(outside_accounts::gaps(&cluster.states));
    loaded_gaps.extend(gaps::of_unapplied_edits(&cluster.states));
    let gaps = Gaps::new(&loaded_gaps);
    // A policy does not show that a key exists, so an undefined key excuses no failure of the others.
    let mut all_gaps = [loaded_gaps.clone(), gaps::of_undefined_keys(&loader_notes, &cluster.states)].concat();
    all_gaps.extend(listed.iter().map(|(_, gap)| gap.clone()));
    let selection = Selection::resolve(request, &sites, &cluster.calls, &all_gaps, &resources)
        .map_err(|error| error.mentioning(&cluster.unreachable))?;

    let mut outages = Vec::new();
    let mut notes = Footnotes::new(&all_gaps, &selection);
    // The Regions that the check needed, but could not use.
    let mut unusable = BTreeSet::new();
    for lost in lost_regions {
        // Without the lost Region's state, its uses are unknown.
        let Some(site) = site_of(lost) else {
            unusable.insert(lost);
            outages.push(findings::unreadable_outage(lost));
            continue;
        };

        // Check its uses in the *targets*, the Regions that may take over: `request.to`, or else all the others.
        let is_target = |region: &&Region| *region != lost && request.to.as_ref().is_none_or(|to| to == *region);
        let is_down = |region: &&Region| cluster.unreachable.iter().any(|down| down.region == **region);
        let (down, up): (Vec<_>, Vec<_>) = regions.iter().filter(is_target).partition(is_down);
        unusable.extend(down.iter().copied());
        let excluded = regions.iter().filter(|region| *region != lost && !is_target(region) && !is_down(region));

        let outage_check = OutageCheck {
            needs: split_regions::Needs::new(up.len()),
            lost: site,
            survivors: up.into_iter().filter_map(site_of).collect(),
            excluded: excluded.filter_map(site_of).collect(),
            unreachable: down,
            to: request.to.as_ref(),
            selection: &selection,
            calls: &cluster.calls,
            gaps: &gaps,
            placeholders: &placeholders,
            graph: &graph,
            audience: OnceCell::new(),
        };
        let mut outage = outage_check.run(&mut notes);
        outage_check.add_widened_failures(&widened_sites, &widened.placeholders, &mut outage);
        stored_copies::examine(&stored_copies, &outage_check, &mut outage, &mut notes);
        listed_policies::examine(&listed, &outage_check, &mut outage);
        split_regions::examine(&outage_check, &mut outage, &mut notes);
        outages.push(outage);
    }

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
    let mut report = build_report(cluster, &regions, &unusable, outages, &notes, &Origins::new(stacks, &loader_notes));
    Ledger { sites: &sites, interner: &interner, gaps: &all_gaps, selection: &selection, notes: &notes }
        .add_to(&mut report);
    Ok(report)
}

/// The loader's notes, by what the check does with them.
struct Sorted<'n> {
    loaded_gaps: Vec<Gap>,
    detached: Vec<DetachedPolicy>,
    stored_copies: Vec<&'n DataCopy>,
    listed: Vec<(&'n ListedPolicies, Gap)>,
    /// The names that `--accept-gap` may match, even if they are not gaps.
    resources: Vec<&'n String>,
}

fn sort<'n>(notes: &'n [Note], stacks: &'n Stacks) -> Sorted<'n> {
    let mut loaded_gaps = Vec::new();
    let mut detached = Vec::new();
    let mut stored_copies = Vec::new();
    let mut listed = Vec::new();
    let loaded = stacks.iter().filter(|entry| !Note::is_entry(entry) && !entry.logical_id.is_empty());
    let mut resources = Vec::from_iter(loaded.flat_map(|entry| [&entry.logical_id, &entry.arn]));
    for note in notes {
        match note {
            Note::Gap(gap) | Note::EmptyFile(gap) => loaded_gaps.push(gap.clone()),
            Note::DetachedPolicy(policy) => detached.push(policy.clone()),
            Note::DataCopy(copy) => {
                stored_copies.push(copy);
                resources.push(&copy.resource);
            }
            Note::Consumer(consumer) => {
                resources.extend(consumer.links.iter().map(|link| &link.address).chain([&consumer.address]));
            }
            Note::PossibleGap { name } => resources.push(name),
            Note::ListedPolicies(policies) => listed.push((policies, listed_policies::gap(policies, stacks))),
            Note::Origin(_)
            | Note::InventedKeyId { .. }
            | Note::ResolvedPolicy(_)
            | Note::UndefinedKey(_)
            | Note::GuessedAccount(_)
            | Note::WithoutConsumers { .. }
            | Note::PredictedPolicies => {}
        }
    }
    Sorted { loaded_gaps, detached, stored_copies, listed, resources }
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
