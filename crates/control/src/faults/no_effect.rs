//! Says why a fault may affect nothing, as far as that is known at its injection.

use keyrum_peers::faults::NodeOrRegion;

use super::injector::FaultInjector;
use super::request::FaultSpec;
use crate::discovery::leader::OrLeader;

/// Why `--all-services` has no effect on an endpoint without an upstream.
pub(super) const NO_UPSTREAM: &str =
    "no other service fails, because the cluster runs without --forward; add that flag, or omit all_services";

/// The targets of a network fault, and whether it affects their clients.
fn links_of(spec: &FaultSpec) -> Option<(&[OrLeader<NodeOrRegion>], bool)> {
    match spec {
        FaultSpec::Cut { targets, clients, shape: None, .. }
        | FaultSpec::Delay { targets, clients, .. }
        | FaultSpec::Lose { targets, clients, .. }
        | FaultSpec::Bandwidth { targets, clients, .. } => Some((targets, *clients)),
        _ => None,
    }
}

fn is_region(target: &OrLeader<NodeOrRegion>) -> bool {
    matches!(target, OrLeader::Named(NodeOrRegion { node: None, .. }))
}

/// Returns a note if a network fault is aimed at a node's links within its Region, and the Region has no other node.
pub(super) fn lone_node(injector: &FaultInjector, spec: &FaultSpec) -> Option<String> {
    let (targets, clients) = links_of(spec)?;
    let region = targets.iter().find(|target| !is_region(target))?.region();
    let is_within_region = targets.iter().all(|target| target.region() == region);
    if clients || !is_within_region || injector.nodes_of(&region).len() > 1 {
        return None;
    }
    Some(format!(
        "{region} has only one node, so it keeps serving: the fault meets neither Raft's messages nor clients; start \
         three nodes in each Region, or use --clients or an outage"
    ))
}

/// Returns the usual reason why a fault of this kind affects nothing. That of an API fault depends on the calls.
pub(super) fn usual_reason(spec: &FaultSpec) -> Option<&'static str> {
    Some(match (spec, links_of(spec)) {
        (FaultSpec::Lose { .. }, _) => "no segment was lost; raise the share, or send more over these links",
        (_, Some((_, true))) => "no request went to these nodes while it was active",
        (_, Some((targets, _))) if targets.iter().any(is_region) => {
            "it affects only messages between Regions, and none was sent; to affect requests, add --clients"
        }
        (FaultSpec::Cut { .. } | FaultSpec::Delay { .. } | FaultSpec::Bandwidth { .. }, _) => {
            "these nodes exchanged no message while it was active"
        }
        (FaultSpec::Lag { .. }, _) => "it hid no write; make the write while the lag lasts, and not before it",
        (FaultSpec::Hold { .. }, _) => "no replica, rotation or key store that it covers changed while it was active",
        (FaultSpec::ReadFails { .. }, _) => "the node did not read its disk, because it serves requests from memory",
        (FaultSpec::DiskFull { .. }, _) => "the node needed no more space, because it reserves that in advance",
        (FaultSpec::SyncFails { .. } | FaultSpec::SlowDisk { .. } | FaultSpec::HungDisk { .. }, _) => {
            "too few writes reached the node's disk while it was active"
        }
        (FaultSpec::Store { .. }, _) => "no request that it applies to reached a mock key store",
        (
            FaultSpec::Answer { .. }
            | FaultSpec::Outage { .. }
            | FaultSpec::Kill { .. }
            | FaultSpec::Pause { .. }
            | FaultSpec::Flip { .. }
            | FaultSpec::Tear { .. },
            _,
        ) => return None,
    })
}
