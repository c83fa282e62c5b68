//! `keyrum cluster force-quorum`: recovers a Region from permanent quorum loss by making one surviving node its only
//! member.
//!
//! Keyrum cannot distinguish a lost node from an unreachable one, so the operator names the lost nodes. The command
//! fails if any evidence speaks against it: a supposedly lost node responds or has data on this host, a quorum
//! may remain, or the log of another node is more recent or cannot be checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use futures_util::future::join_all;
use keyrum_consensus::{StoredGroupInfo, check_owner, force_single_member, has_unreliable_marker, read_group_info};
use keyrum_control::discovery::RunningCluster;
use keyrum_node::data::DataDir;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_store::{RealDisk, Store, StoreConfig, StoreError};
use keyrum_terminal::output;
use keyrum_types::{LogIndex, NodeId};

use crate::Failure;

/// Why no quorum was forced. The Region is unchanged.
#[derive(Debug, thiserror::Error)]
enum ForceQuorumError {
    #[error(
        "nothing was changed: the cluster is running on this data directory, and may write to the node's data; stop \
         it first with `keyrum cluster stop`"
    )]
    ClusterRunning,
    #[error("nothing was changed: {node} is running; stop it first")]
    NodeRunning { node: NodeName },
    #[error("nothing was changed: this data directory has no data of {node}; run the command on that node's machine")]
    NoData { node: NodeName },
    #[error("nothing was changed: {node} is not a voter in its Region's Raft group; the voters are {voters}")]
    NotVoter { node: NodeName, voters: String },
    #[error(
        "nothing was changed: {node} is not lost, because {reason}. It may hold acknowledged writes that forcing a quorum \
         would discard; remove it from --lost"
    )]
    NotLost { node: NodeName, reason: &'static str },
    #[error(
        "nothing was changed: {remaining} of {voters} voters remain, which is still a quorum; start them, and remove the \
         lost nodes with `keyrum cluster remove`"
    )]
    QuorumRemains { remaining: usize, voters: usize },
    #[error(
        "nothing was changed: {node} does not respond and is not listed in --lost. Start it so that its log can be \
         compared, or add it to --lost if it is permanently lost"
    )]
    Unresponsive { node: NodeName },
    #[error(
        "nothing was changed: {node} has a more recent log (through entry {last}); force the quorum with that node \
         instead"
    )]
    NewerLogExists { node: NodeName, last: LogIndex },
    #[error(
        "nothing was changed: {node} has a more recent log (through entry {last}), but is not a voter. Save its writes \
         with `keyrum cluster backup --partial`. To go on without them, stop it, rename and keep its directory, and \
         add it to --lost"
    )]
    LearnerIsAhead { node: NodeName, last: LogIndex },
    #[error(
        "nothing was changed: {node} is not lost. An earlier version of Keyrum marked its log as diverged, which a \
         network partition could cause by mistake. Run `keyrum cluster unmark-diverged`, then start the nodes again"
    )]
    Recoverable { node: NodeName },
}

/// Makes the stopped `node`, the *survivor*, the only member of its Region, and prints the consequences and the next
/// steps. It is safe to rerun.
pub async fn run(root: PathBuf, node: &NodeName, lost: &[NodeName]) -> Result<(), Failure> {
    if RunningCluster::supervised(&root).is_ok() {
        return Err(ForceQuorumError::ClusterRunning.into());
    }
    let world = World::real();
    let data_dir = DataDir::read(&root)?;
    if !has_data(&data_dir, node) {
        return Err(ForceQuorumError::NoData { node: node.clone() }.into());
    }

    let store = open_store(&data_dir, node)?;
    let loss = QuorumLoss {
        data_dir: &data_dir,
        survivor: node,
        survivor_group: read_group_info(&store)?,
        lost: lost.iter().cloned().collect(),
    };

    if loss.is_already_forced() {
        // An earlier run may have been interrupted before it recorded the removals.
        for other in &loss.lost {
            DataDir::record_node_removed(&root, other)?;
        }
        return Ok(output::print(&format!(
            "{node} is already the only voter of its Region. Start it, then add nodes with `keyrum cluster add`\n"
        ))?);
    }
    let discarded = loss.check(&world).await?;

    // All checks have passed. Rewrite the survivor's membership, and record the removal of the other nodes.
    let entry = data_dir.node(node).expect("`has_data` confirmed that the data directory records the node");
    let other_regions: BTreeSet<_> = data_dir.remote_regions(&node.region).into_keys().collect();
    let reconcile_hint = if other_regions.is_empty() {
        String::new()
    } else {
        format!(
            "Once the node runs, run `keyrum cluster reconcile {}`. Until then, the Region may lack key material and \
             accept revoked credentials.\n",
            node.region
        )
    };
    force_single_member(&store, node.id, &entry.peer_address(), other_regions)?;
    drop(store);
    for other in &discarded {
        DataDir::record_node_removed(&root, other)?;
    }

    let last_index = loss.survivor_group.last_log.unwrap_or(0);
    output::print(&format!(
        "{node} is now the only node of its Region, with its log through entry {last_index}. Acknowledged writes that \
         were not replicated to it are lost.\n\
         Start the node, then add nodes with new IDs using `keyrum cluster add`. The other nodes must never start \
         again. Keep what remains of their data, which may have the only copy of a key from a lost write.\n{reconcile_hint}"
    ))?;
    Ok(())
}

/// A quorum loss as the operator describes it, with the Raft group as the survivor last knew it.
struct QuorumLoss<'a> {
    data_dir: &'a DataDir,
    survivor: &'a NodeName,
    survivor_group: StoredGroupInfo,
    /// The nodes in `--lost`.
    lost: BTreeSet<NodeName>,
}

impl QuorumLoss<'_> {
    /// Returns the voters that the survivor knows of.
    fn voters(&self) -> Vec<NodeName> {
        let node_name = |id: &NodeId| NodeName { region: self.survivor.region.clone(), id: *id };
        let group = &self.survivor_group;
        let mut voters = group.voters.all();
        // The survivor may have been removing itself when the other nodes were lost.
        voters.extend(group.committed_voters.all().take(&self.survivor.id));
        voters.iter().map(node_name).collect()
    }

    /// Detects a rerun: the survivor is already the only voter, and each lost node is or was in the same Region.
    fn is_already_forced(&self) -> bool {
        let (data_dir, node) = (self.data_dir, self.survivor);
        let was_member = |other: &NodeName| {
            let is_peer = other.region == node.region && other != node;
            let was_removed = data_dir.region(&node.region).is_some_and(|region| region.removed.contains(&other.id));
            is_peer && (data_dir.node(other).is_some() || was_removed)
        };
        self.survivor_group.voters.all() == BTreeSet::from([node.id]) && self.lost.iter().all(was_member)
    }

    /// Fails if any evidence speaks against forcing a quorum. Returns the nodes that forcing it removes.
    async fn check(&self, world: &World) -> Result<Vec<NodeName>, Failure> {
        let data_dir = self.data_dir;
        let node = self.survivor;
        let lost = &self.lost;
        let voters = self.voters();
        // The survivor may not know of voters that were added while it was down. Any recorded node of the Region that
        // it does not list as a voter could be one.
        let mut possible_new_voters = data_dir.nodes();
        possible_new_voters.retain(|other| other.region == node.region && !voters.contains(other));
        let lost_voters: Vec<_> = lost.iter().filter(|other| !possible_new_voters.contains(other)).collect();

        // The survivor and all other nodes in --lost must be voters.
        let mut expected_voters = lost_voters.iter().copied().chain([node]);
        if let Some(other) = expected_voters.find(|other| !voters.contains(other)) {
            let names: Vec<_> = voters.iter().map(ToString::to_string).collect();
            let node = other.clone();
            let voters = names.join(", ");
            return Err(ForceQuorumError::NotVoter { node, voters }.into());
        }

        let mut other_voters = voters.clone();
        other_voters.retain(|other| other != node);
        self.check_none_recoverable(&other_voters)?;
        // Forcing a quorum removes every other node of the Region.
        let discarded = [&other_voters[..], &possible_new_voters].concat();
        let logs = fetch_logs(world, data_dir, &discarded).await?;
        self.check_really_lost(&logs)?;

        // A Region that still has a quorum must keep it.
        let voters = voters.len();
        let remaining = voters - lost_voters.len();
        let remains = |id| lost_voters.iter().all(|lost| lost.id != id);
        if self.survivor_group.voters.is_quorum(remains) {
            return Err(ForceQuorumError::QuorumRemains { remaining, voters }.into());
        }

        // No node that is not lost may have a more recent log. On one host, a new node without data never had a log.
        let may_have_log =
            |other| other_voters.contains(other) || data_dir.manifest().is_multi_host() || has_data(data_dir, other);
        for other in discarded.iter().filter(|other| !lost.contains(other)) {
            match logs.get(other) {
                Some(log) => self.check_not_newer(other, log)?,
                None if may_have_log(other) => {
                    return Err(ForceQuorumError::Unresponsive { node: other.clone() }.into());
                }
                None => {}
            }
        }
        Ok(discarded)
    }

    /// Fails if an earlier version wrongly marked one of the nodes as diverged. Such a node cannot be read, so it would
    /// count as lost although it may have the newest log.
    fn check_none_recoverable(&self, nodes: &[NodeName]) -> Result<(), Failure> {
        for other in nodes.iter().filter(|other| has_data(self.data_dir, other)) {
            if matches!(open_store(self.data_dir, other), Ok(store) if has_unreliable_marker(&store)?) {
                let node = other.clone();
                return Err(ForceQuorumError::Recoverable { node }.into());
            }
        }
        Ok(())
    }

    /// Fails if a node that responds or has data on this host is listed as lost.
    fn check_really_lost(&self, logs: &BTreeMap<NodeName, NodeLog>) -> Result<(), Failure> {
        let (node, lost) = (self.survivor, &self.lost);
        if lost.contains(node) {
            let (node, reason) = (node.clone(), "its data is in this data directory");
            return Err(ForceQuorumError::NotLost { node, reason }.into());
        }
        if let Some(node) = lost.iter().find(|node| logs.contains_key(node)) {
            let reason = "it responds or its data is in this data directory";
            return Err(ForceQuorumError::NotLost { node: node.clone(), reason }.into());
        }
        Ok(())
    }

    /// Fails if the log of `other` is more recent than the survivor's.
    fn check_not_newer(&self, other: &NodeName, log: &NodeLog) -> Result<(), ForceQuorumError> {
        if !log.end.is_newer_than(&LogEnd::from(&self.survivor_group)) {
            return Ok(());
        }
        let (node, last) = (other.clone(), log.end.index.unwrap_or(0));
        Err(if log.voters.contains(&node.id) || self.voters().contains(&node) {
            ForceQuorumError::NewerLogExists { node, last }
        } else {
            ForceQuorumError::LearnerIsAhead { node, last }
        })
    }
}

/// Returns whether this data directory contains the node's store, which always has a `mark` file.
pub(crate) fn has_data(data_dir: &DataDir, node: &NodeName) -> bool {
    data_dir.node(node).is_some() && data_dir.store(node).join("mark").exists()
}

/// Opens a node's store. Fails if the node is running, or if the store belongs to another node or cluster.
pub(crate) fn open_store(data_dir: &DataDir, node: &NodeName) -> Result<Store, Failure> {
    let opened = Store::open(RealDisk::shared(), &data_dir.store(node), StoreConfig::default());
    let store = opened.map_err(|error| match error {
        StoreError::Locked { .. } => ForceQuorumError::NodeRunning { node: node.clone() }.into(),
        other => Failure::from(other),
    })?;
    let cluster_id = &data_dir.manifest().cluster_id;
    check_owner(&store, &node.region, node.id, cluster_id)?;
    Ok(store)
}

/// Returns the log of each node that responds or has intact data on this host. Fails if a node hangs on this host.
async fn fetch_logs(
    world: &World,
    data_dir: &DataDir,
    nodes: &[NodeName],
) -> Result<BTreeMap<NodeName, NodeLog>, Failure> {
    let cluster = RunningCluster::standalone(data_dir)?;
    let statuses = join_all(nodes.iter().map(async |node| cluster.admin(world, node)?.status().await.ok())).await;

    let mut logs = BTreeMap::new();
    for (node, status) in nodes.iter().zip(statuses) {
        if let Some(status) = status {
            let end = LogEnd { leader: status.last_log_leader, index: status.last_log };
            logs.insert(node.clone(), NodeLog { end, voters: status.voter_sets.all() });
        } else if has_data(data_dir, node) {
            match open_store(data_dir, node).and_then(|store| Ok(read_group_info(&store)?)) {
                Ok(group) => {
                    drop(logs.insert(node.clone(), NodeLog { end: LogEnd::from(&group), voters: group.voters.all() }))
                }
                Err(error) if matches!(error.downcast_ref(), Some(ForceQuorumError::NodeRunning { .. })) => {
                    return Err(error);
                }
                // Only the operator can tell a broken disk from a wrong permission, and declare the node lost.
                Err(error) => output::print_stderr(&format!("keyrum: cannot read the log of {node}: {error}")),
            }
        }
    }
    Ok(logs)
}

/// The end of another node's log, and the voters that the log names.
struct NodeLog {
    end: LogEnd,
    voters: BTreeSet<NodeId>,
}

/// The last entry of a node's log.
struct LogEnd {
    /// The term and node ID of the leader that wrote the entry.
    leader: Option<(u64, NodeId)>,
    index: Option<LogIndex>,
}

impl From<&StoredGroupInfo> for LogEnd {
    fn from(group_info: &StoredGroupInfo) -> Self {
        Self { leader: group_info.last_log_leader, index: group_info.last_log }
    }
}

impl LogEnd {
    /// Returns whether this log is more up to date than `other`, by Raft's election rule. A deposed leader's log can be
    /// longer and still lack committed entries.
    fn is_newer_than(&self, other: &Self) -> bool {
        (self.leader, self.index) > (other.leader, other.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a forced quorum that prefers a deposed leader's uncommitted entries to acknowledged ones.
    #[test]
    fn the_later_leader_wins_over_the_longer_log() {
        let end = |leader, index| LogEnd { leader, index: Some(index) };
        // A leader is a pair of term and node ID. Both deposed leaders have longer logs, but compare lower.
        let current = end(Some((4, 2)), 10);
        for deposed in [end(Some((3, 3)), 50), end(Some((4, 1)), 50)] {
            assert!(current.is_newer_than(&deposed) && !deposed.is_newer_than(&current));
        }
    }
}
