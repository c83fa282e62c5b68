//! Converts a fault of `keyrum fault` into a [`FaultPlan`].
//!
//! The command line's grammar parses words such as `cut eu-west-1 us-east-1/leader --direction in` into a
//! [`FaultSpec`]. This module chooses the kind under which the lab records that fault (`cut-courier`), its near end
//! (the leader), its far end (eu-west-1) and its action (cut the traffic that the leader sends).
//!
//! The patterns in `action_of` name every field, so a new fault or option of the command line does not compile until
//! the lab handles it.

use std::time::Duration;

use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::faults::{FaultRequest, FaultSpec};
use keyrum_control::supervisor::protocol::Corruption;
use keyrum_peers::faults::{Direction, NodeOrRegion};
use keyrum_types::Region;

use super::effect::{DiskChange, LinkChange, NodeChange, StopMode};
use super::fault_plan::{Action, Answer, NodeOrder, Traffic, Word};
use super::fault_table::FaultTable;
use super::fault_targets::{End, FarEnd, SAME_TARGETS, Targets};
use super::{FaultKind, FaultPlan, NodeChoice, StoreFault};
use crate::formatting::shell_quote;

/// A Region, or one of its nodes.
type Party = (Region, Option<NodeChoice>);

impl FaultPlan {
    /// Converts the request that `words` were parsed into. `options` has the origin and the options that the lab adds.
    pub(super) fn from_request(request: FaultRequest, words: &[String], options: &FaultTable) -> Result<Self, String> {
        let FaultRequest { spec, for_ms } = request;
        let (kind, parties) = classify(&spec);
        if matches!(&parties[..], [one, other] if one == other) {
            return Err(SAME_TARGETS.to_owned());
        }

        // The minority of a Region includes its leader.
        let mut action = action_of(spec, options.stop_mode());
        let mut node = parties.first().and_then(|(_, node)| *node);
        if let (Action::Partition { order, .. }, FaultKind::Minority, [(_, None)]) = (&mut action, kind, &parties[..]) {
            *order = NodeOrder::TargetFirst;
            node = Some(NodeChoice::Leader);
        }

        let targets = Targets {
            region: parties.first().map(|(region, _)| region.to_string()),
            node,
            far_end: parties.get(1).map(|(region, node)| FarEnd { region: region.to_string(), node: *node }),
            has_node: node.is_some(),
            is_everywhere: parties.is_empty() && !matches!(kind, FaultKind::Store(_)),
            is_exact: true,
        };

        // As on the command line, a fault that names no node is a rule.
        let is_rule = parties.iter().all(|(_, node)| node.is_none());

        Ok(Self {
            kind,
            origin: options.origin,
            at: options.at,
            lasts: options.lasts.or(for_ms.map(Duration::from_millis)),
            when: options.when,
            when_in: options.when_in.clone(),
            when_after: Duration::ZERO,
            heals: false,
            targets,
            is_rule,
            action,
            text: words.iter().map(|word| describe_word(word, &parties)).collect(),
        })
    }

    /// Returns the fault as a request, if it can name a key or a caller. Such a name may be a template's logical ID. A
    /// backend resolves the names in the request, and passes it to [`Self::set_names`].
    pub fn names(&self) -> Option<FaultSpec> {
        match self.action.clone() {
            Action::Answer(Answer { answer, operations, key, caller, share, seed, times, after_change }) => {
                let region = self.targets.only_region();
                Some(FaultSpec::Answer { answer, operations, region, key, caller, share, seed, times, after_change })
            }
            Action::Hold { key, pending_rotations } => Some(FaultSpec::Hold { key, pending_rotations }),
            _ => None,
        }
    }

    /// Replaces the fault's key and caller with those of a request from [`Self::names`].
    pub fn set_names(&mut self, resolved: FaultSpec) {
        self.action = action_of(resolved, StopMode::Kill);
    }
}

/// Returns what a request does to its targets. `kill_mode` is how `kill` stops its node.
fn action_of(spec: FaultSpec, kill_mode: StopMode) -> Action {
    match spec {
        FaultSpec::Cut { targets: _, direction: _, clients: _, shape: Some(shape) } => {
            Action::Partition { shape, order: NodeOrder::ById, cuts_clients: false }
        }
        FaultSpec::Cut { targets, direction, clients, shape: None } => {
            on_links(&targets, direction, clients, LinkChange::Cut)
        }
        FaultSpec::Delay { targets, direction, clients, by_ms, jitter_ms } => {
            on_links(&targets, direction, clients, LinkChange::Delay { by_ms, jitter_ms })
        }
        FaultSpec::Lose { targets, direction, clients, share } => {
            on_links(&targets, direction, clients, LinkChange::Lose(share))
        }
        FaultSpec::Bandwidth { targets, direction, clients, bits_per_second } => {
            on_links(&targets, direction, clients, LinkChange::Limit(bits_per_second))
        }
        FaultSpec::Answer { answer, operations, region: _, key, caller, share, seed, times, after_change } => {
            Action::Answer(Answer { answer, operations, key, caller, share, seed, times, after_change })
        }
        // The lab forwards nothing, so KMS, STS and IAM are all of its services.
        FaultSpec::Outage { region: _, mode, kms_only, all_services: _ } => Action::Outage { mode, kms_only },
        FaultSpec::Lag { region: _ } => Action::Lag,
        FaultSpec::Hold { key, pending_rotations } => Action::Hold { key, pending_rotations },
        FaultSpec::Kill { node: _ } => Action::Stop(kill_mode),
        FaultSpec::Pause { node: _ } => Action::Stop(StopMode::Pause),
        FaultSpec::SyncFails { node: _, after } => Action::Node(NodeChange::Disk(DiskChange::SyncFails(after))),
        FaultSpec::DiskFull { node: _, after } => Action::Node(NodeChange::Disk(DiskChange::Full(after))),
        FaultSpec::ReadFails { node: _, after } => Action::Node(NodeChange::Disk(DiskChange::ReadFails(after))),
        FaultSpec::SlowDisk { node: _, by_ms } => Action::Node(NodeChange::Disk(DiskChange::Slow(by_ms))),
        FaultSpec::HungDisk { node: _ } => Action::Node(NodeChange::Disk(DiskChange::Hung)),
        FaultSpec::Flip { node: _, file } => Action::Node(NodeChange::Corrupt(Corruption::Flip, file)),
        FaultSpec::Tear { node: _, file } => Action::Node(NodeChange::Corrupt(Corruption::Tear, file)),
        FaultSpec::Store { fault, only } => Action::KeyStore(fault, only),
    }
}

/// Returns the action of a network fault, whose `direction` is as seen from the first of `targets`.
fn on_links(targets: &[OrLeader<NodeOrRegion>], direction: Direction, clients: bool, change: LinkChange) -> Action {
    // A node that follows a Region becomes the near end, and sees the traffic the other way around.
    let is_reversed = matches!(Vec::from_iter(targets.iter().map(party))[..], [(_, None), (_, Some(_))]);
    let direction = match direction {
        Direction::In if is_reversed => Direction::Out,
        Direction::Out if is_reversed => Direction::In,
        unchanged => unchanged,
    };
    Action::Links { change, direction, traffic: if clients { Traffic::Clients(None) } else { Traffic::Nodes } }
}

/// Returns the kind of a fault, and its targets with the nodes first.
fn classify(spec: &FaultSpec) -> (FaultKind, Vec<Party>) {
    let node_first = |targets: &[OrLeader<NodeOrRegion>]| {
        let mut parties = Vec::from_iter(targets.iter().map(party));
        parties.sort_by_key(|(_, node)| node.is_none());
        parties
    };
    let on_region = |kind, region: Option<&Region>| (kind, Vec::from_iter(region.map(|region| (region.clone(), None))));

    match spec {
        FaultSpec::Cut { targets, direction, clients, shape } => {
            let parties = node_first(targets);
            let kind = match (shape, &parties[..]) {
                (Some(shape), _) => FaultKind::of_shape(*shape),
                _ if *clients => FaultKind::CutClient,
                (_, [(_, None), ..]) => FaultKind::Sever,
                (_, [(one, _), (other, _)]) if one != other => FaultKind::CutCourier,
                (_, [_, (_, Some(_))]) => FaultKind::CutPair,
                _ if *direction != Direction::Both => FaultKind::OneWay,
                _ => FaultKind::Isolate,
            };
            (kind, parties)
        }
        FaultSpec::Delay { targets, clients, .. } => match node_first(targets) {
            parties if !clients && matches!(parties[..], [(_, None), ..]) => (FaultKind::Distant, parties),
            parties => (FaultKind::Slow, parties),
        },
        FaultSpec::Lose { targets, .. } => (FaultKind::Lose, node_first(targets)),
        FaultSpec::Bandwidth { targets, .. } => (FaultKind::Bandwidth, node_first(targets)),
        FaultSpec::Answer { region, .. } => on_region(FaultKind::Answer, region.as_ref()),
        FaultSpec::Outage { region, .. } => on_region(FaultKind::Outage, Some(region)),
        FaultSpec::Lag { region, .. } => on_region(FaultKind::Lag, region.as_ref()),
        FaultSpec::Hold { .. } => (FaultKind::Hold, Vec::new()),
        FaultSpec::Kill { node } => (FaultKind::Crash, vec![party(node)]),
        FaultSpec::Pause { node } => (FaultKind::Pause, vec![party(node)]),
        FaultSpec::SyncFails { node, .. } => (FaultKind::SyncFails, vec![party(node)]),
        FaultSpec::DiskFull { node, .. } => (FaultKind::DiskFull, vec![party(node)]),
        FaultSpec::ReadFails { node, .. } => (FaultKind::ReadFails, vec![party(node)]),
        FaultSpec::SlowDisk { node, .. } => (FaultKind::SlowDisk, vec![party(node)]),
        FaultSpec::HungDisk { node } => (FaultKind::HungDisk, vec![party(node)]),
        FaultSpec::Flip { node, .. } => (FaultKind::BitFlip, vec![party(node)]),
        FaultSpec::Tear { node, .. } => (FaultKind::Tear, vec![party(node)]),
        FaultSpec::Store { fault, .. } => (FaultKind::Store(StoreFault::of(fault)), Vec::new()),
    }
}

/// Returns the Region and the node that a target names.
fn party<T: Clone + Into<NodeOrRegion>>(target: &OrLeader<T>) -> Party {
    match target {
        OrLeader::Role(region, role) => (region.clone(), Some(*role)),
        OrLeader::Named(named) => {
            let NodeOrRegion { region, node } = named.clone().into();
            (region, node.map(NodeChoice::Number))
        }
    }
}

/// Returns a word of the fault's description. A word that names one of the nodes in `parties` will show its ID.
fn describe_word(word: &str, parties: &[Party]) -> Word {
    let named: Option<Party> =
        word.split_once('/').and_then(|(region, node)| Some((region.parse().ok()?, Some(node.parse().ok()?))));
    match parties.iter().zip([End::Near, End::Far]).find(|(party, _)| Some(*party) == named.as_ref()) {
        Some((_, end)) => Word::Target { end, written: Some(shell_quote(word)) },
        None => Word::Fixed(shell_quote(word)),
    }
}
