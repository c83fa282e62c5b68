//! Observes the nodes during a run on real processes. It polls each node's status to track leaders and recovery, and
//! polls each Region for the state of the clients' multi-Region keys. A `MemberObservation` describes the primary or a
//! replica of such a key, whereas a `MemberStatus` describes a Raft node.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::{NodeStatus, ReadMode, Role};
use keyrum_control::admin_client::AdminClient;
use keyrum_lab::experiment::{LeaderObservation, MemberObservation, Outcome};
use keyrum_lab::state_checks::healed;
use keyrum_lab::state_checks::healed::{ChannelProgress, Channels, MemberStatus, Recovery};
use keyrum_lab::workload::api::RecordingClient;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_peers::NodeName;
use keyrum_types::NodeId;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::processes;
use crate::program_faults::ProgramFaults;

/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of one request to a node, which may be paused or partitioned from its clients.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Allows for the time between the last poll and the last call.
const CLOCK_MARGIN_MS: u64 = 60_000;

/// The observations of the nodes during a run. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Observations(Rc<RefCell<ObservedState>>);

#[derive(Default)]
struct ObservedState {
    /// The latest status of each node, or `None` if it did not respond.
    nodes: BTreeMap<NodeName, Option<NodeStatus>>,
    leaders: Vec<LeaderObservation>,
    key_observations: Vec<MemberObservation>,
    /// The latest observation by key ID and Region.
    latest_key_observations: BTreeMap<(String, String), MemberObservation>,
    recovery: Recovery,
    /// The start of each of the last two polls, if it found the cluster converged and read every key.
    converged_polls_us: [Option<u64>; 2],
    /// The latest time that any node has reported for its Region's clock.
    clock_ms: u64,
}

impl ObservedState {
    /// Returns the status of each node, grouped by Region.
    fn nodes_by_region(&self) -> Vec<Vec<MemberStatus>> {
        let mut regions: BTreeMap<&str, Vec<MemberStatus>> = BTreeMap::new();
        for (name, status) in &self.nodes {
            let status = status.as_ref();
            let problem = match status {
                Some(status) => status.stopped.clone().or(status.mutations_stopped.clone()),
                None => Some("it does not respond".to_owned()),
            };
            regions.entry(name.region.as_str()).or_default().push(MemberStatus {
                node: name.id,
                running: problem.map_or(Ok(()), Err),
                leader: status.and_then(|status| status.leader),
                log: status.map_or((None, None), |status| (status.last_log, status.applied)),
            });
        }
        regions.into_values().collect()
    }
}

impl Observations {
    /// Returns a Region's leader as of the latest poll. If two nodes claim to lead, the one with the higher term is
    /// chosen.
    pub(crate) fn leader(&self, region: &str) -> Option<NodeId> {
        let state = self.0.borrow();
        let in_region = state.nodes.iter().filter(|(name, _)| name.region.as_str() == region);
        let responding = in_region.filter_map(|(name, status)| Some((name, status.as_ref()?)));
        responding
            .filter(|(_, status)| status.role == Role::Leader)
            .max_by_key(|(_, status)| (status.term, status.node))
            .map(|(name, _)| name.id)
    }

    /// Returns whether the nodes have been polled, and every Region had a leader.
    pub(crate) fn has_all_leaders(&self) -> bool {
        let state = self.0.borrow();
        !state.nodes.is_empty() && state.nodes.keys().all(|name| self.leader(name.region.as_str()).is_some())
    }

    /// Returns why the observations may not show the final state, if the last call ended at `idle_since_us`. It takes two
    /// polls after that, because one can miss a message that Regions pass on between two of its requests.
    pub(crate) fn final_state_blocker(&self, idle_since_us: u64) -> Option<String> {
        let is_final = self.0.borrow().converged_polls_us.iter().all(|started_us| *started_us >= Some(idle_since_us));
        let unread = || "the nodes or their multi-Region keys could not be read in two consecutive polls".to_owned();
        (!is_final).then(|| self.convergence_blocker().unwrap_or_else(unread))
    }

    fn finish_poll(&self, started_us: u64, has_read_all_keys: bool) {
        let is_converged = has_read_all_keys && self.convergence_blocker().is_none();
        let polls = &mut self.0.borrow_mut().converged_polls_us;
        *polls = [polls[1], is_converged.then_some(started_us)];
    }

    /// Returns the reason why the cluster has not converged, or `None` if it has. In a converged cluster, all nodes
    /// respond, follow their Region's leader and have applied its whole log, and no message to another Region is
    /// pending.
    fn convergence_blocker(&self) -> Option<String> {
        let state = self.0.borrow();
        let has_pending_messages = |status: &NodeStatus| status.channels.iter().any(|channel| channel.waiting > 0);
        let regions = state.nodes_by_region();
        // The names are in the same order as `regions`.
        let names = BTreeSet::from_iter(state.nodes.keys().map(|name| &name.region));
        let mut recovery_problems = names
            .into_iter()
            .zip(&regions)
            .filter_map(|(name, members)| Some(healed::check(members).err()?.in_region(name).message));
        let sender = state.nodes.iter().find(|(_, status)| status.as_ref().is_some_and(has_pending_messages));
        recovery_problems
            .next()
            .or(sender.map(|(name, _)| format!("{name} has undelivered messages for other Regions")))
    }

    /// Returns a message for each pair of nodes in a Region whose state digests differ at the same log index.
    pub(crate) fn digest_mismatches(&self) -> Vec<String> {
        let state = self.0.borrow();
        let mut digests: BTreeMap<(&str, u64), (&NodeName, &str)> = BTreeMap::new();
        let mut mismatches = Vec::new();
        for (name, status) in &state.nodes {
            let Some(status) = status else { continue };
            let position = (name.region.as_str(), status.digest_index);
            let (first, digest) = digests.entry(position).or_insert((name, &status.digest));
            if *digest != status.digest {
                mismatches.push(format!(
                    "{first} and {name} have diverged at log index {}: their state digests are \
                     {digest} and {}",
                    status.digest_index, status.digest
                ));
            }
        }
        mismatches
    }

    /// Records that a fault was cleared. Recovery is measured from the latest such time.
    pub(crate) fn record_fault_cleared(&self, at_us: u64) {
        let state = &mut *self.0.borrow_mut();
        // The latest poll may have missed the last messages.
        state.recovery.clear_fault(at_us, &state.nodes_by_region(), None);
    }

    /// Returns the time at which the last fault was cleared, and the time at which all Regions had recovered from it.
    /// [`Recovery`] defines that.
    pub(crate) fn recovery_times(&self) -> (u64, Option<u64>) {
        let recovery = &self.0.borrow().recovery;
        (recovery.cleared_us.unwrap_or(0), recovery.recovered_us)
    }

    /// Passes the latest statuses to the measurement of the recovery. Returns whether that now waits for the channels.
    fn observe_node_recovery(&self) -> bool {
        let state = &mut *self.0.borrow_mut();
        state.recovery.observe_nodes(&state.nodes_by_region());
        state.recovery.is_pending() && !state.recovery.awaits_nodes()
    }

    /// Returns how far each Region's test clock has been advanced.
    fn clocks_ahead_ms(&self) -> BTreeMap<String, u64> {
        let state = self.0.borrow();
        let mut ahead = BTreeMap::new();
        for (name, status) in &state.nodes {
            let highest_ms: &mut u64 = ahead.entry(name.region.to_string()).or_default();
            *highest_ms = (*highest_ms).max(status.as_ref().map_or(0, |status| status.clock_offset_ms));
        }
        ahead
    }

    /// Returns a time that no Region's clock has passed, if the nodes have responded to the latest polls.
    pub(crate) fn clock_bound_ms(&self) -> u64 {
        self.0.borrow().clock_ms + CLOCK_MARGIN_MS
    }

    /// Removes and returns the observations of leaders and multi-Region keys.
    pub(crate) fn take(&self) -> (Vec<LeaderObservation>, Vec<MemberObservation>) {
        let mut state = self.0.borrow_mut();
        let ObservedState { leaders, key_observations, .. } = &mut *state;
        (std::mem::take(leaders), std::mem::take(key_observations))
    }

    /// Stores a node's status, which is `None` if the node is down. Records an observation if its term or leader
    /// changed.
    pub(crate) fn record_status(&self, name: &NodeName, status: Option<NodeStatus>, at_us: u64) {
        let mut state = self.0.borrow_mut();
        let term_and_leader = |status: &Option<NodeStatus>| {
            let status = status.as_ref();
            (status.map(|status| status.term), status.and_then(|status| status.leader))
        };
        let clock_ms = status.as_ref().map_or(0, |status| status.region_clock.0);
        state.clock_ms = state.clock_ms.max(clock_ms);
        let previous_status = state.nodes.insert(name.clone(), status.clone());
        let (term, leader) = term_and_leader(&status);
        let previous = previous_status.as_ref().map(term_and_leader);
        if previous != Some((term, leader)) {
            // A node that is down reports no term, so use its previous one.
            let term = term.or(previous.and_then(|(term, _)| term)).unwrap_or(0);
            state.leaders.push(LeaderObservation {
                at_us,
                region: name.region.to_string(),
                node: name.id,
                term,
                leader,
            });
        }
    }

    /// Records the nodes that are no longer members of the cluster as down, and forgets them.
    fn retain_nodes(&self, members: &BTreeMap<NodeName, AdminClient>, at_us: u64) {
        let removed = Vec::from_iter(self.0.borrow().nodes.keys().filter(|name| !members.contains_key(name)).cloned());
        for name in removed {
            self.record_status(&name, None, at_us);
            self.0.borrow_mut().nodes.remove(&name);
        }
    }

    /// Records the state of a multi-Region key in one Region, if the state has changed.
    fn record_key_observation(&self, observation: MemberObservation) {
        let mut state = self.0.borrow_mut();
        let key_and_region = (observation.key.clone(), observation.region.clone());
        let is_unchanged =
            |last: &MemberObservation| last.state == observation.state && last.primary == observation.primary;
        let previous = state.latest_key_observations.get(&key_and_region);
        // A key that has never existed in this Region needs no observation.
        let has_never_existed = previous.is_none() && observation.state.is_none();
        if previous.is_some_and(is_unchanged) || has_never_existed {
            return;
        }
        state.latest_key_observations.insert(key_and_region, observation.clone());
        state.key_observations.push(observation);
    }
}

/// Returns a node's current status, or `None` if the node does not respond.
pub(crate) async fn node_status(data_dir: &Path, node: &NodeName) -> Option<NodeStatus> {
    let injector = processes::injector(data_dir).ok()?;
    let status = timeout(REQUEST_TIMEOUT, injector.nodes.get(node)?.status()).await;
    status.ok()?.ok()
}

/// Polls the cluster's current nodes until the future is dropped. With `program_faults`, it also detects the faults
/// that the user's application injects.
pub(crate) async fn observe(
    observations: Observations,
    program_faults: Option<ProgramFaults>,
    data_dir: PathBuf,
    recorder: Recorder,
    mut api: RecordingClient,
    regions: Vec<String>,
) {
    loop {
        // This can fail briefly, because a membership change replaces the file that lists the nodes.
        let Ok(injector) = processes::injector(&data_dir) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let admins = &injector.nodes;
        observations.retain_nodes(admins, recorder.now_us());
        processes::update_cluster_map(api.cluster(), &data_dir);

        let poll_started_us = recorder.now_us();
        // Poll all nodes concurrently, because a paused node must not delay the others' statuses.
        join_all(admins.iter().map(async |(name, admin)| {
            let status = timeout(REQUEST_TIMEOUT, admin.status()).await;
            observations.record_status(name, status.ok().and_then(Result::ok), recorder.now_us());
        }))
        .await;
        // If a fault was cleared during this poll, the statuses may be older than that, and cannot prove recovery.
        let (fault_cleared_us, _) = observations.recovery_times();
        if fault_cleared_us < poll_started_us
            && observations.observe_node_recovery()
            && let Some(channels) = read_channels(&observations, admins).await
        {
            observations.0.borrow_mut().recovery.observe_channels(recorder.now_us(), &channels);
        }

        // Detect the faults and clock advances that the application has injected or cleared.
        if let Some(program_faults) = &program_faults {
            if program_faults.poll(&injector, || recorder.now_us()).await {
                observations.record_fault_cleared(recorder.now_us());
            }
            for (region, ahead_ms) in observations.clocks_ahead_ms() {
                program_faults.observe_clock(&region, ahead_ms, recorder.now_us());
            }
        }

        let has_read_all_keys = poll_keys(&observations, &recorder, &mut api, &regions).await;
        observations.finish_poll(poll_started_us, has_read_all_keys);
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the progress of the messages between Regions, or returns `None` if a leader does not respond. Each receiver
/// reports what it has applied, because its sender can learn of that seconds later after a partition.
async fn read_channels(observations: &Observations, admins: &BTreeMap<NodeName, AdminClient>) -> Option<Channels> {
    let regions = BTreeSet::from_iter(admins.keys().map(|name| &name.region));
    let mut channels = Channels::new();
    if regions.len() < 2 {
        return Some(channels);
    }

    for region in &regions {
        let region = *region;
        let leader = NodeName { region: region.clone(), id: observations.leader(region.as_str())? };
        let query = Default::default();
        let progress = timeout(REQUEST_TIMEOUT, admins.get(&leader)?.propagation(&query)).await.ok()?.ok()?;
        for (peer, counters) in progress.channels.iter().filter(|(peer, _)| regions.contains(peer)) {
            let outgoing: &mut ChannelProgress = channels.entry((region.clone(), peer.clone())).or_default();
            outgoing.sent = counters.sent;
            channels.entry((peer.clone(), region.clone())).or_default().applied = counters.received;
        }
    }
    Some(channels)
}

/// Reads the state of each multi-Region key from the leader of each Region. Returns whether all leaders responded.
async fn poll_keys(
    observations: &Observations,
    recorder: &Recorder,
    api: &mut RecordingClient,
    regions: &[String],
) -> bool {
    let mut has_read_all = true;
    for key in polled_key_ids(recorder) {
        for (region, name) in regions.iter().enumerate() {
            let Some(node) = observations.leader(name) else {
                continue;
            };
            let location = api.cluster().location(region, node);
            let input = json!({ "KeyId": key });
            let request = api.call_node(location, "DescribeKey", &input, ReadMode::Local);
            let described = timeout(REQUEST_TIMEOUT, request).await;

            let at_us = recorder.now_us();
            let metadata = match described {
                Ok(Outcome::Done(response)) => Some(response["KeyMetadata"].clone()),
                Ok(Outcome::Refused { .. }) => None,
                Ok(Outcome::NotDone(_) | Outcome::Unknown(_)) | Err(_) => {
                    has_read_all = false;
                    continue;
                }
            };
            let member = metadata.as_ref();
            observations.record_key_observation(MemberObservation {
                at_us,
                key: key.clone(),
                region: name.clone(),
                state: member
                    .and_then(|described| described["KeyState"].as_str())
                    .map(|key_state| key_state.to_owned().into()),
                primary: member
                    .is_some_and(|described| described["MultiRegionConfiguration"]["MultiRegionKeyType"] == "PRIMARY"),
            });
        }
    }
    has_read_all
}

/// The maximum number of multi-Region keys to poll. The first keys that were created are chosen.
const POLLED_KEYS_MAX: usize = 20;

/// Returns the IDs of the multi-Region keys to poll, among those that the clients created.
fn polled_key_ids(recorder: &Recorder) -> BTreeSet<String> {
    let created = recorder.created_key_ids("mrk-");
    created.into_iter().take(POLLED_KEYS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a verdict that rests on a poll from before the last call, or on one that could not read a key.
    #[test]
    fn the_final_state_takes_two_whole_polls_after_the_last_call() {
        let observations = Observations::default();
        let idle_since_us = 10;
        for (started_us, has_read_all_keys, is_final) in [
            (1, true, false),
            (9, true, false),
            (11, true, false),
            (12, false, false),
            (13, true, false),
            (14, true, true),
        ] {
            observations.finish_poll(started_us, has_read_all_keys);
            assert_eq!(observations.final_state_blocker(idle_since_us).is_none(), is_final, "{started_us}");
        }
    }
}
