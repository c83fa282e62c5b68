//! Translates a fault of `keyrum fault` into effects, and chooses the kind under which the lab records it.
//!
//! The patterns that build effects name every field, so a new fault or option of the command line does not compile until
//! the lab handles it.

use std::time::Duration;

use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::faults::{FaultRequest, FaultSpec, MockStore};
use keyrum_control::logical_ids::KeyName;
use keyrum_control::supervisor::protocol::Corruption;
use keyrum_endpoint::api_faults::ApiFault;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, NodeOrRegion};
use keyrum_types::Region;

use super::{change_links, checked_api_effect, members_of};
use crate::scenario::effect::{DiskChange, Effect, LinkChange, StopMode};
use crate::scenario::{FaultKind, FaultPlan, NodeChoice, StoreFault};

/// A Region, or one of its nodes.
type Party = (Region, Option<NodeChoice>);

impl FaultPlan {
    /// Makes this the plan of a request. Its kind and targets then serve only checks and reports.
    pub(in crate::scenario) fn set_request(&mut self, request: FaultRequest) -> Result<(), String> {
        let FaultRequest { spec, for_ms } = request;
        let (kind, parties) = classify(&spec);
        if matches!(&parties[..], [one, other] if one == other) {
            return Err("its two targets are the same".to_owned());
        }
        if let Some((region, node)) = parties.first() {
            (self.region, self.node) = (Some(region.to_string()), *node);
            let other_region = parties.get(1).filter(|(other, _)| other != region);
            self.to = other_region.map(|(other, _)| other.to_string());
        }
        if kind == FaultKind::Minority {
            self.node = Some(NodeChoice::Leader);
        }
        self.lasts = self.lasts.or(for_ms.map(Duration::from_millis));
        (self.kind, self.spec) = (kind, Some(spec));
        Ok(())
    }

    /// Returns the request of a fault of `keyrum fault`, in which a backend resolves the logical IDs.
    pub fn spec_mut(&mut self) -> Option<&mut FaultSpec> {
        self.spec.as_mut()
    }

    /// Returns the Regions and nodes that a fault of `keyrum fault` names.
    pub(in crate::scenario) fn parties(&self) -> Vec<Party> {
        self.spec.iter().flat_map(|spec| classify(spec).1).collect()
    }

    /// Returns the effects of this fault's `spec`, whose roles are resolved.
    pub(super) fn command_effects(
        &self,
        spec: &FaultSpec,
        nodes: &[NodeName],
        run_seed: u64,
    ) -> Result<Vec<Effect>, String> {
        let node = NodeName { region: self.region(), id: self.node_id().unwrap_or_default() };
        let links = |change| {
            // A minority consists of the first nodes, and must include the leader.
            let mut ordered = nodes.to_vec();
            ordered.sort_by_key(|other| *other != node);
            change_links(spec.clone(), &ordered, change)
        };
        let effect = match spec.clone() {
            FaultSpec::Cut { targets: _, direction: _, clients: _, shape: _ } => return links(LinkChange::Cut),
            FaultSpec::Delay { targets: _, direction: _, clients: _, by_ms, jitter_ms } => {
                return links(LinkChange::Delay { by_ms, jitter_ms });
            }
            FaultSpec::Lose { targets: _, direction: _, clients: _, share } => return links(LinkChange::Lose(share)),
            FaultSpec::Bandwidth { targets: _, direction: _, clients: _, bits_per_second } => {
                return links(LinkChange::Limit(bits_per_second));
            }
            FaultSpec::Answer { answer, operations, region, key, caller, share, seed, times, after_change } => {
                let (share, seed) = (share.unwrap_or(1.0), seed.unwrap_or(run_seed));
                checked_api_effect(
                    ApiFault { answer, after_change, operations, region, key, caller, share, seed },
                    times,
                )?
            }
            // A scenario ignores KEYRUM_OUTAGE_KMS_ONLY, so that its file and seed determine the run.
            FaultSpec::Outage { region, mode, kms_only } => {
                let api_fault = ApiFault::for_region(mode.api_effect(), Some(region));
                return self.outage_effects(nodes, api_fault, kms_only.unwrap_or(false));
            }
            FaultSpec::Lag { region } => {
                let nodes = region.map_or(nodes.to_vec(), |region| members_of(nodes, &region));
                Effect::Service(nodes, Fault::Lag)
            }
            FaultSpec::Hold { key, pending_rotations } => Effect::Service(
                nodes.to_vec(),
                Fault::Hold { key: key.map(KeyName::into_real).transpose()?, pending_rotations },
            ),
            FaultSpec::Kill { node: _ } => Effect::Stop(vec![node], self.stop_mode()),
            FaultSpec::Pause { node: _ } => Effect::Stop(vec![node], StopMode::Pause),
            FaultSpec::SyncFails { node: _, after } => Effect::Disk(node, DiskChange::SyncFails(after)),
            FaultSpec::DiskFull { node: _, after } => Effect::Disk(node, DiskChange::Full(after)),
            FaultSpec::ReadFails { node: _, after } => Effect::Disk(node, DiskChange::ReadFails(after)),
            FaultSpec::SlowDisk { node: _, by_ms } => Effect::Disk(node, DiskChange::Slow(by_ms)),
            FaultSpec::Flip { node: _, file } => Effect::Corrupt(node, Corruption::Flip, file),
            FaultSpec::Tear { node: _, file } => Effect::Corrupt(node, Corruption::Tear, file),
            FaultSpec::Store { fault, only: Some(only) } if !fault.applies_to(only == MockStore::Hsm) => {
                return Err("this fault does not apply to that key store; omit --only".to_owned());
            }
            FaultSpec::Store { fault, only } => Effect::KeyStore(fault, only),
        };
        Ok(vec![effect])
    }

    fn outage_effects(
        &self,
        nodes: &[NodeName],
        mut api_fault: ApiFault,
        kms_only: bool,
    ) -> Result<Vec<Effect>, String> {
        let (members, mut effects) = (members_of(nodes, &self.region()), Vec::new());
        if members.len() < nodes.len() {
            effects = self.link_effects(nodes, None, LinkChange::Cut)?;
        }
        api_fault.operations = vec![if kms_only { "kms:*" } else { "*" }.to_owned()];
        effects.push(Effect::Service(members, Fault::Outage { kms_only }));
        effects.push(checked_api_effect(api_fault, None)?);
        Ok(effects)
    }
}

/// Returns the kind of a fault, and its targets with the nodes first.
fn classify(spec: &FaultSpec) -> (FaultKind, Vec<Party>) {
    let on_links = |targets: &[OrLeader<NodeOrRegion>]| {
        let mut parties = Vec::from_iter(targets.iter().map(party));
        parties.sort_by_key(|(_, node)| node.is_none());
        parties
    };
    let on_region = |kind, region: Option<&Region>| (kind, Vec::from_iter(region.map(|region| (region.clone(), None))));
    match spec {
        FaultSpec::Cut { targets, direction, clients, shape } => {
            let parties = on_links(targets);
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
        FaultSpec::Delay { targets, clients, .. } => match on_links(targets) {
            parties if !clients && matches!(parties[..], [(_, None), ..]) => (FaultKind::Distant, parties),
            parties => (FaultKind::Slow, parties),
        },
        FaultSpec::Lose { targets, .. } => (FaultKind::Lose, on_links(targets)),
        FaultSpec::Bandwidth { targets, .. } => (FaultKind::Bandwidth, on_links(targets)),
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
        FaultSpec::Flip { node, .. } => (FaultKind::BitFlip, vec![party(node)]),
        FaultSpec::Tear { node, .. } => (FaultKind::Tear, vec![party(node)]),
        FaultSpec::Store { fault, .. } => (FaultKind::Store(StoreFault::of(fault)), Vec::new()),
    }
}

fn party<T: Clone + Into<NodeOrRegion>>(target: &OrLeader<T>) -> Party {
    match target {
        OrLeader::Role(region, role) => (region.clone(), Some(*role)),
        OrLeader::Named(named) => {
            let NodeOrRegion { region, node } = named.clone().into();
            (region, node.map(NodeChoice::Number))
        }
    }
}
