//! Follows the data that AWS services copy to another Region.
//!
//! S3, Secrets Manager, DynamoDB and RDS decrypt the original, and encrypt the copy under a key of the other Region. A
//! key's replica is therefore useless to a copy under another key, and two single-Region keys can be a sound design.
//!
//! For example, a bucket in us-east-1 is under the key A, and a rule copies it to a bucket in eu-west-1, under the key
//! B. If us-east-1 is lost, the check asks two questions:
//!
//! 1. Has the data arrived? The rule must opt in to SSE-KMS, and its role must be able to decrypt with A and to encrypt
//!    with B. See `arrival`.
//! 2. Can it be used? A role that reads the first bucket must be able to decrypt with B, through S3. See `uses`.
//!
//! If eu-west-1 is lost, it asks the second question in reverse. `key_check::consumers` then decides whether the copies
//! cover all that A and B are used for.
//!
//! An *end* is a resource that holds data, and a *holder* is an end that has the data of a lost one. `join` builds both
//! from the [consumers](crate::consumer) of all files, and `services` has what the sources say about each service.
//!
//! Invariant: a fact that no source confirms leaves a copy unchecked. It never makes it pass or break.

mod arrival;
pub(crate) mod audience;
mod candidates;
mod conditions;
pub(crate) mod data_actions;
mod diagnose;
mod end_check;
pub(crate) mod graph;
pub(crate) mod join;
pub(crate) mod key_names;
mod names;
mod problem;
mod request;
mod resource_policy;
pub(crate) mod scene;
pub(crate) mod services;
mod subjects;
mod tallies;
pub(crate) mod unjudged;
pub(crate) mod uses;
pub(crate) mod warnings;

use std::collections::{BTreeSet, HashMap};

use keyrum_state::command::RaiseFeatureLevel;
use keyrum_state::{KeyRef, State, apply_command};
use keyrum_types::{Region, UnixMillis};

use self::candidates::Candidates;
use self::end_check::EndCheck;
use self::graph::{CopyGraph, End, Holder};
use self::key_names::{EndKey, KeyAt};
use self::scene::Scene;
use self::tallies::{Tallies, Tally};
use self::uses::Reachable;
use crate::consumer::Row;
use crate::copy_result::{CopyEnd, CopyResult};
use crate::findings::{Findings, Remark, Subject};
use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::kind::Kind;
use crate::notes::Note;
use crate::report::{Finding, KeyResult, Status};
use crate::selection::Selection;
use crate::text::{list, ok_summary};

const SCOPE_NOTE: &str = "A copy is judged by its keys and its users' permissions on them. Its lag, its versioning and \
                          the service's other permissions were not checked.";

const EXPORT_NOTE: &str =
    "An export does not show which resources use its keys, so their copies of data were not seen.";

const ONE_WAY_NOTE: &str = "Objects that are written to a replication's destination are assumed not to need a copy.";

/// Returns a state without keys for each Region that has an end of a copy, but that the cluster lacks. Its loss matters
/// too, as when a secret under an AWS managed key has a replica under a customer's.
pub(crate) fn states_of_other_regions(graph: &CopyGraph, regions: &[Region], states: &[State]) -> Vec<State> {
    let Some(model) = states.first() else {
        return Vec::new();
    };

    let others = graph.regions().into_iter().filter(|region| !regions.contains(region));
    Vec::from_iter(others.map(|region| {
        let mut state = State::new(region.clone());
        let raise = RaiseFeatureLevel { level: model.feature_level() }.into();
        // A model at the lowest level needs no raise.
        _ = apply_command(&mut state, None, UnixMillis(0), &raise);
        model.identities().for_each(|stored| state.suppose_identity(stored.identity.clone()));
        state
    }))
}

/// Judges the copies that have an end in the lost Region, and adds their findings to the keys of those ends. Also
/// returns where each user can use each end's data.
pub(crate) fn examine(
    scene: &Scene<'_>,
    keys: &mut [KeyResult],
    findings: &mut Findings,
    notes: &mut Footnotes,
) -> (Vec<CopyResult>, Vec<Reachable>) {
    let (graph, lost) = (scene.graph, scene.lost.region());
    let positions = HashMap::<_, _>::from_iter(keys.iter().enumerate().map(|(index, key)| (key.arn.clone(), index)));
    let mut candidates = Candidates::default();
    let (mut results, mut reachable) = (Vec::new(), Vec::new());

    for index in (0..graph.ends.len()).filter(|index| graph.is_lost_with(*index, lost)) {
        let holders = graph.holders(index, lost, scene.to);
        if holders.is_empty() || !is_selected(scene, index, &holders) {
            continue;
        }

        let arns = BTreeSet::from_iter(graph.keys_of(index).filter_map(EndKey::loaded).map(|key| key.arn()));
        let arns = Vec::from_iter(arns.into_iter().filter(|arn| positions.contains_key(arn)));
        let mut tallies = Tallies::new(scene, findings, notes, &arns);
        reachable.extend(EndCheck { scene, index, holders: &holders }.run(&mut candidates, &mut tallies));

        for (copy, tally) in tallies.finish() {
            let result = result_of(scene, copy, tally, &holders);
            arns.iter().for_each(|arn| add_to_key(&result, &mut keys[positions[arn]]));
            results.push(result);
        }

        notes.sentences.insert(SCOPE_NOTE.to_owned());
        if graph.ends[index].row == Row::Bucket && graph.copies_of(index).all(|(_, copy)| copy.to == index) {
            notes.sentences.insert(ONE_WAY_NOTE.to_owned());
        }
    }

    // A Region with only an archive of the data does not serve its users.
    for Reachable { key_arn, regions, .. } in &reachable {
        if let Some(position) = key_arn.as_ref().and_then(|arn| positions.get(arn)) {
            let key = &mut keys[*position];
            key.survivors.retain(|region| regions.contains(region));
            if key.status == Status::Ok {
                key.summary = ok_summary(&key.survivors, &key.users, key.is_copied);
            }
        }
    }

    for key in keys {
        key.findings.sort_unstable();
        key.findings.dedup();
    }
    (results, reachable)
}

/// Records each consumer in the lost Region that names only the keys of Regions whose loss is not checked. The check of
/// such a key would report it otherwise.
pub(crate) fn add_foreign_keys(
    graph: &CopyGraph,
    lost: &Region,
    (selection, to): (&Selection, Option<&Region>),
    findings: &mut Findings,
    notes: &mut Footnotes,
) {
    let is_never_lost = |key: &KeyAt| selection.has_direction || to == Some(&key.region);
    for bystander in graph.bystanders.iter().filter(|it| it.region.as_ref() == Some(lost)) {
        let keys = || bystander.keys.iter();
        let is_selected = keys().any(|at| selection.includes_reference(at.key));
        if !bystander.names_only_foreign_keys() || !is_selected || !keys().all(is_never_lost) {
            continue;
        }

        let (name, breaks) = (bystander.name.as_str(), false);
        if selection.accepts_consumer(name, breaks) {
            notes.accept(Flag::Gap, name);
        } else {
            let subject = Subject { name, source: bystander.source.as_ref(), ..Subject::default() };
            findings.add_about(unjudged::foreign_key(bystander), Remark::default(), &subject);
        }
    }
}

/// Names the data that is lost with each key that has neither a replica nor a copy.
pub(crate) fn name_uncopied_data(graph: &CopyGraph, lost: &Region, keys: &[KeyResult], findings: &mut [Finding]) {
    for key in keys {
        let reference =
            key.account.parse().ok().zip(key.key_id.parse().ok()).map(|(account, id)| KeyRef { account, id });
        let consumers = reference.and_then(|key| graph.consumers_of(&KeyAt { region: lost.clone(), key }));
        let ends = consumers.into_iter().flat_map(|consumers| &consumers.ends);
        let names = BTreeSet::from_iter(ends.map(|end| &graph.ends[*end].name));
        if names.is_empty() {
            continue;
        }

        for finding in key.findings.iter().copied() {
            let finding = &mut findings[finding];
            if matches!(finding.kind, Kind::SingleRegionKey | Kind::Unreplicated) {
                finding.reason = format!("No surviving Region has a copy of {}, which it encrypts.", list(&names));
            }
        }
    }
}

/// Returns the sentence about the files that cannot show their keys' consumers, if there are any.
pub(crate) fn note_about_exports(notes: &[Note]) -> Option<String> {
    notes.iter().any(|note| matches!(note, Note::WithoutConsumers { .. })).then(|| EXPORT_NOTE.to_owned())
}

/// Returns whether the user has selected one of the keys of an end or of its holders.
fn is_selected(scene: &Scene<'_>, end: usize, holders: &[Holder]) -> bool {
    let ends = holders.iter().map(|holder| holder.end).chain([end]);
    let mut keys = ends.flat_map(|end| scene.graph.keys_of(end)).filter_map(EndKey::loaded);
    scene.selection.includes_all_keys() || keys.any(|at| scene.selection.includes_reference(at.key))
}

/// Returns a copy's entry in the report. If it has findings, `Report::conclude` later replaces its status and summary.
fn result_of(scene: &Scene<'_>, index: usize, tally: Tally, holders: &[Holder]) -> CopyResult {
    let graph = scene.graph;
    let copy = &graph.copies[index];
    let (from, to) = (&graph.ends[copy.from], &graph.ends[copy.to]);
    let end = |end: &End, key: &EndKey| CopyEnd {
        name: end.name.clone(),
        region: end.region.clone(),
        key_name: scene.key_name(end, key),
        key_arn: key.loaded().map(|key| key.arn()),
    };

    let holder = holders.iter().find(|holder| holder.via == index).expect("only a holder's copy has a tally");
    let place = list(&graph.ends[holder.end].region);
    let (status, summary) = if tally.is_deferred {
        (Status::Deferred, "deferred until after the apply".to_owned())
    } else if !tally.accepted_by.is_empty() {
        (Status::Accepted, format!("accepted with {}", list(tally.accepted_by.iter().map(|flag| flag.name()))))
    } else if tally.users.first.is_empty() {
        (Status::Ok, format!("ok in {place}"))
    } else {
        (Status::Ok, format!("ok in {place}, for {}", tally.users))
    };

    CopyResult {
        name: copy.name.clone(),
        service: services::title(copy.row).to_owned(),
        source: end(from, &from.key),
        target: end(to, graph.target_key(copy)),
        status,
        summary,
        findings: tally.findings.into_iter().collect(),
        principals: tally.principals,
    }
}

/// Makes a key's verdict no better than that of a copy of its data.
fn add_to_key(copy: &CopyResult, key: &mut KeyResult) {
    key.findings.extend(&copy.findings);
    if !copy.findings.is_empty() {
        key.survivors.clear();
    }
    if copy.status < key.status.min(Status::Ok) {
        key.status = copy.status;
        key.summary.clone_from(&copy.summary);
    }
}
