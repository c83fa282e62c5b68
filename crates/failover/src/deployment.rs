//! Builds the deployment that the check examines: the cluster's states, completed with the loader's notes.
//!
//! For example, a state attaches a policy to a role that no file defines, and replicates a bucket to a Region without
//! keys. The deployment then has a placeholder for that role, and a state for that Region.

use keyrum_state::{EntryKind, Stacks, State};
use keyrum_types::Region;

use crate::copies::graph::CopyGraph;
use crate::notes::{DataCopy, DetachedPolicy, Gap, ListedPolicies, Note};
use crate::placeholders::{Placeholders, Widened};
use crate::site::Site;
use crate::{
    Cluster, control_policies, copies, gaps, guessed_accounts, holder_paths, listed_policies, outside_accounts,
    resolved_policies,
};

/// A cluster, with everything that the loader's notes add to it.
pub(crate) struct Deployment<'d> {
    pub(crate) cluster: &'d Cluster,
    notes: &'d [Note],
    /// The cluster's Regions, and then those that have only an end of a copy, which can be lost too.
    pub(crate) regions: Vec<Region>,
    /// The state of each Region that could be read, with the placeholders.
    pub(crate) states: Vec<State>,
    pub(crate) placeholders: Placeholders,
    pub(crate) widened: Widened,
    pub(crate) graph: CopyGraph,
    /// The gaps that the cluster and the loader have reported.
    pub(crate) loaded_gaps: Vec<Gap>,
    pub(crate) stored_copies: Vec<&'d DataCopy>,
    pub(crate) listed: Vec<(&'d ListedPolicies, Gap)>,
    /// The names of the resources in the inventory and in the notes.
    loaded_names: Vec<&'d String>,
    /// The names of the copies and their ends.
    graph_names: Vec<String>,
}

impl<'d> Deployment<'d> {
    /// Completes a cluster with the `notes` of its inventory, `stacks`. `accept_gaps` has the values of `--accept-gap`.
    pub(crate) fn new(cluster: &'d Cluster, stacks: &'d Stacks, notes: &'d [Note], accept_gaps: &[String]) -> Self {
        let Sorted { mut loaded_gaps, mut detached, stored_copies, listed, resources } = sort(notes, stacks);
        loaded_gaps.splice(..0, cluster.gaps.iter().cloned());
        loaded_gaps.extend(holder_paths::resolve(&cluster.states, &mut detached));

        let graph = copies::join::join(notes, &cluster.states);
        let others = copies::states_of_other_regions(&graph, &cluster.regions, &cluster.states);
        let regions = Vec::from_iter(cluster.regions.iter().chain(others.iter().map(State::region)).cloned());

        let mut states = [cluster.states.clone(), others].concat();
        let mut placeholders = Placeholders::default();
        for state in &mut states {
            placeholders.add_to(state, &detached);
            resolved_policies::apply(notes, state);
            control_policies::lift_accepted_allow_lists(state, accept_gaps);
        }

        Self {
            cluster,
            notes,
            regions,
            widened: placeholders.widened(&states),
            states,
            placeholders,
            graph_names: graph.further_names(),
            graph,
            loaded_gaps,
            stored_copies,
            listed,
            loaded_names: resources,
        }
    }

    /// Returns the gaps that may excuse a failure, because what they lack could repair it.
    pub(crate) fn excusing_gaps(&self, sites: &[Site<'_>]) -> Vec<Gap> {
        let mut excusing = self.loaded_gaps.clone();
        excusing.extend(guessed_accounts::gaps(self.notes, sites));
        excusing.extend(control_policies::gaps(sites));
        excusing.extend(outside_accounts::gaps(&self.cluster.states));
        excusing.extend(gaps::of_unapplied_edits(&self.cluster.states));
        excusing
    }

    /// Returns the gaps that excuse no failure. For example, a policy that names an undefined key does not show that
    /// the key exists.
    pub(crate) fn other_gaps(&self) -> Vec<Gap> {
        let mut others = gaps::of_undefined_keys(self.notes, &self.cluster.states);
        others.extend(self.listed.iter().map(|(_, gap)| gap.clone()));
        others
    }

    /// Returns the names that `--accept-gap` may match, even if they are not gaps.
    pub(crate) fn resource_names(&self) -> Vec<&String> {
        self.loaded_names.iter().copied().chain(&self.graph_names).collect()
    }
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
    let loaded = stacks.iter().filter(|entry| entry.kind() == EntryKind::Resource && !entry.logical_id.is_empty());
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
