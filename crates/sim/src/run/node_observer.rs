//! Records how the nodes change during a simulated run, so that the lab can draw it.
//!
//! The drawing is a *space-time diagram*: each node is a line along which time passes, and messages are arrows between
//! the lines. It can show what goes wrong in a run that switches a safety mechanism off. Each line marks the changes of
//! the node's Raft state and keys, and its *skips*: the moments at which a switched-off mechanism would have acted.
//!
//! A key is described by *facts*, which are short texts, and only new facts are recorded. For example, if a key's facts
//! change from `Enabled` and `policy 1` to `Disabled` and `policy 1`, the node's line gets the label `key A: Disabled`.

use std::collections::BTreeMap;

use keyrum_consensus::{self as consensus, Group};
use keyrum_lab::animation::Role;
use keyrum_lab::space_time::{Arrow, Change, NodeEvent, RaftState, SpaceTime};
use keyrum_lab::state_checks::Finding;
use keyrum_state::{Key, State, StoredPolicy};
use keyrum_types::{AccountId, KeyId, LogIndex, MultiRegionRole};

use super::Run;
use crate::cluster::NodeLocation;

/// The names of the keys whose changes are recorded, which are the first keys of the run.
const KEY_NAMES: [&str; 6] = ["A", "B", "C", "D", "E", "F"];

/// The Raft state of a node that is not running. Only the role has a meaning, and the other fields are placeholders.
const DOWN: RaftState = RaftState { role: Role::Down, term: 0, vote: 0, has_leader: false, has_lease: false };

/// Compares each node with what it was after the previous step.
#[derive(Default)]
pub(super) struct NodeObserver {
    recorded: SpaceTime,
    nodes: BTreeMap<NodeLocation, Observed>,
    /// The keys, in the order in which they appeared on any node. A key's position selects its name in `KEY_NAMES`, and
    /// the keys beyond those names are not drawn.
    keys: Vec<KeyId>,
    /// The distinct key policies, in the order in which they appeared. The first is called `policy 1`.
    policies: Vec<StoredPolicy>,
}

/// One node, as it was after the previous step.
#[derive(Default)]
struct Observed {
    /// `None` until the node is first observed.
    raft: Option<RaftState>,
    /// The log index of the state that `facts` describes.
    applied: LogIndex,
    facts: BTreeMap<KeyId, Vec<String>>,
}

impl Run {
    /// Records the changes of the last step, if a diagram needs them.
    pub(super) fn observe_nodes(&mut self) {
        let Some(observer) = &mut self.node_observer else {
            return;
        };

        // Date the changes at the start of the step, as its messages are, so that both line up in the diagram.
        let at_ms = self.time.ms() - crate::STEP_MS;
        for (node, mechanism) in self.switched_off.take_recent_skips() {
            observer.add(at_ms, node, Change::Skip(mechanism));
        }

        let account = self.cluster_map.account;
        for machine in &self.machines {
            let node = machine.location;
            let process = machine.process.borrow();
            // A node that has stopped itself keeps its `running` handle, but is drawn as down.
            if let (Some(running), None) = (&process.running, &process.exit) {
                // This runs outside the simulated hosts, so select the node's own clock for reading its status.
                self.hosts.with_clock_of(&node.host(), || observer.observe(at_ms, node, &running.group, account));
            } else {
                let last_log = 0;
                observer.observe_raft(at_ms, node, DOWN, last_log);
            }
        }
    }
}

impl NodeObserver {
    /// Records when a check failed.
    pub(super) fn record_violation(&mut self, at_ms: u64, finding: &Finding) {
        self.recorded.violations.push((at_ms, finding.clone()));
    }

    /// Returns the diagram's data, with the messages between the nodes as its `arrows`.
    pub(super) fn finish(self, arrows: Vec<Arrow>) -> SpaceTime {
        SpaceTime { arrows, ..self.recorded }
    }

    fn add(&mut self, at_ms: u64, node: NodeLocation, change: Change) {
        self.recorded.events.push(NodeEvent { at_ms, node: node.to_string(), change });
    }

    /// Records the changes of a running node.
    fn observe(&mut self, at_ms: u64, node: NodeLocation, group: &Group, account: AccountId) {
        let status = group.status();
        let ballot = group.ballot();
        let raft = RaftState {
            role: match status.role {
                consensus::Role::Leader => Role::Leader,
                consensus::Role::Candidate => Role::Candidate,
                consensus::Role::Follower | consensus::Role::Learner => Role::Follower,
                consensus::Role::Stopped => Role::Down,
            },
            term: ballot.term,
            vote: ballot.candidate,
            has_leader: status.leader.is_some(),
            has_lease: status.holds_lease,
        };
        self.observe_raft(at_ms, node, raft, status.last_log.unwrap_or(0));

        let observed = self.nodes.entry(node).or_default();
        if observed.applied != status.digest_index {
            observed.applied = status.digest_index;
            self.observe_keys(at_ms, node, &group.state(), account);
        }
    }

    /// Records a node's Raft state, if it has changed, and forgets the facts of a node that is down. `last_log`, the
    /// index at which its log ends, is only attached to the change: a longer log alone is not a change.
    fn observe_raft(&mut self, at_ms: u64, node: NodeLocation, raft: RaftState, last_log: LogIndex) {
        let observed = self.nodes.entry(node).or_default();
        if raft.role == Role::Down {
            // A restarted node rebuilds its keys from its disk, and their facts are then recorded again.
            observed.applied = 0;
            observed.facts.clear();
        }
        if observed.raft != Some(raft) {
            observed.raft = Some(raft);
            self.add(at_ms, node, Change::Raft(raft, last_log));
        }
    }

    /// Records the facts about the first keys that were not true on this node before.
    fn observe_keys(&mut self, at_ms: u64, node: NodeLocation, state: &State, account: AccountId) {
        for key in state.keys(account, None).take(KEY_NAMES.len()) {
            // Keys come in ID order, so a later key can be among them after all names have been given out.
            let Some(name) = KEY_NAMES.get(index_or_append(&mut self.keys, &key.id)) else {
                continue;
            };

            let facts = self.facts(state, key);
            let previous = self.nodes.entry(node).or_default().facts.entry(key.id).or_default();
            let added: Vec<&str> = facts.iter().filter(|fact| !previous.contains(fact)).map(String::as_str).collect();
            let text = (!added.is_empty()).then(|| format!("key {name}: {}", added.join(", ")));
            *previous = facts;
            if let Some(text) = text {
                self.add(at_ms, node, Change::Key(text));
            }
        }
    }

    /// Returns the facts about a key: its state, its multi-Region role, its rotation and its policy. `uses material 2`
    /// means that the second version is current, and `holds material 3` that a rotation to the third is in progress.
    fn facts(&mut self, state: &State, key: &Key) -> Vec<String> {
        let mut facts = vec![key.state.name().to_owned()];
        match (key.multi_region, state.family(key.reference())) {
            (Some(MultiRegionRole::Primary), _) => facts.push("PRIMARY".to_owned()),
            (Some(MultiRegionRole::Replica), Some(family)) => facts.push(format!("replica of {}", family.primary)),
            (Some(MultiRegionRole::Replica), None) | (None, _) => {}
        }

        let versions = key.materials.len();
        if versions > 1 {
            facts.push(format!("uses material {versions}"));
        }
        if let Some(rotation) = state.rotation(key.reference()) {
            if rotation.pending.is_some() {
                facts.push(format!("holds material {}", versions + 1));
            }
            if let Some(automatic) = rotation.automatic {
                facts.push(format!("rotates every {} days", automatic.period.days()));
            }
        }

        if let Some(policy) = &key.policy {
            facts.push(format!("policy {}", index_or_append(&mut self.policies, policy) + 1));
        }
        facts
    }
}

/// Returns the index of an item, and appends the item if it is new.
fn index_or_append<T: PartialEq + Clone>(items: &mut Vec<T>, item: &T) -> usize {
    items.iter().position(|known| known == item).unwrap_or_else(|| {
        items.push(item.clone());
        items.len() - 1
    })
}
