//! Runs the failover check on a running cluster: reads each Region's state and the endpoint's recorded calls, and passes
//! them to `keyrum-failover`.
//!
//! A state is read as for a backup, so the check needs the nodes' admin API, as `keyrum policy explain` does. The state's
//! secrets stay sealed. Each state is linearizable, but the states are not one consistent cut.

mod settings;

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use keyrum_endpoint::call_log::CallFilter;
use keyrum_endpoint::forward::{MANAGED_KEYS_FILE, Marker};
pub use keyrum_failover::{
    Accepted, Finding, Flag, Judged, JudgedKind, Member, NotSeen, NotSeenKind, Outage, Provenance,
};
use keyrum_failover::{CheckError, Cluster, RecordedCalls, Unreachable};
pub use keyrum_failover::{
    DataCopy, DetachedPolicy, Gap, GapCause, GapKind, ListedPolicies, Note, Origin, PLACEHOLDER_PREFIX,
    PREDICTED_POLICIES, Place, Report, Request, ResolvedPolicy, Source, Status, UnknownValue, consumer,
    restricts_examined_operations,
};
use keyrum_node::fault_rules::FaultRules;
use keyrum_peers::faults::{Fault, FaultScope};
use keyrum_runtime::World;
use keyrum_server::admin::{Chunk, RecoveryRequest};
use keyrum_service::PinnedState;
use keyrum_state::State;
use keyrum_state::codec::StateDecoder;
use keyrum_types::{LogIndex, Region, UnixMillis};

pub use self::settings::check_with_project;
use crate::discovery::RunningCluster;
use crate::region_client::RegionClient;
use crate::supervisor::protocol::{self, ApiFaultRequest, Reply};
use crate::{ControlError, Failure};

/// Returns what breaks if a Region is lost. Changes nothing, and starts no Region.
pub(crate) async fn check(running: &RunningCluster, request: Request) -> Result<Report, ControlError> {
    let project = if request.no_project { None } else { settings::read_project(running).await? };
    check_with_project(request, project.as_ref(), |request| check_cluster(running, request)).await
}

async fn check_cluster(running: &RunningCluster, mut request: Request) -> Result<Report, ControlError> {
    let (cluster, log_positions) = read_cluster(running).await;
    if request.client_context.is_empty() {
        request.client_context.clone_from(&cluster.client_context);
    }
    let provenance = Provenance {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        time: humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(cluster.now.0)).to_string(),
        settings: settings::in_effect(&request),
        inputs: BTreeMap::new(),
        log_positions,
    };

    let check = move || {
        let mut report = keyrum_failover::check(&cluster, &request)?;
        report.provenance = Some(provenance);
        report.conclude();
        Ok(report)
    };
    World::real().blocking.run(check).await.map_err(|error| match error {
        CheckError::Invalid(message) => ControlError::Invalid(message),
        CheckError::NoKeys(message) => ControlError::NotFound(message),
    })
}

/// Returns what the check needs to know about a cluster, and the log index at which each Region was read.
async fn read_cluster(running: &RunningCluster) -> (Cluster, BTreeMap<Region, LogIndex>) {
    let world = World::real();
    let mut cluster = Cluster {
        regions: running.order.clone(),
        states: Vec::new(),
        unreachable: Vec::new(),
        calls: recorded_calls(running).await,
        gaps: [forwarded_gaps(&world, running).await, running.gaps.clone()].concat(),
        client_context: running.client_context.clone(),
        now: world.clock.now(),
    };
    let states = join_all(running.order.iter().map(|region| read_state(running, region))).await;
    let mut log_positions = BTreeMap::new();
    for (region, state) in running.order.iter().zip(states) {
        let error = state.as_ref().err().map(ToString::to_string);
        if let Some(error) = injected_outage(running, region, cluster.now).or(error) {
            cluster.unreachable.push(Unreachable { region: region.clone(), error });
        }
        if let Ok((state, index)) = state {
            cluster.states.push(state);
            log_positions.insert(region.clone(), index);
        }
    }
    (cluster, log_positions)
}

/// Returns the gaps of what has gone to the emulator behind `--forward`.
async fn forwarded_gaps(world: &World, cluster: &RunningCluster) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for marker in Marker::ALL {
        let (kinds, reason): (&[GapKind], &str) = match marker {
            Marker::Identities => (
                &[GapKind::Permissions],
                "Users, roles or policies went to the emulator behind --forward. Keyrum has them only if they are \
                 created through the IAM API, as AWS would accept them",
            ),
            Marker::Stacks => (
                &[GapKind::Key, GapKind::Permissions],
                "A CloudFormation stack that may have keys, aliases or roles went to the emulator behind --forward. \
                 Keyrum has them only if its template is a --seed-file",
            ),
        };

        let file = cluster.directory().join(marker.name());
        if world.blocking.run(move || file.exists()).await {
            let name = marker.name();
            let reason = format!("{reason}. If that emulator no longer has them, delete {name} in the data directory");
            gaps.extend(kinds.iter().map(|kind| Gap::new(name, *kind, &reason)));
        }
    }
    gaps
}

/// Returns a Region's latest state, and its index in the log.
pub(crate) async fn read_state(cluster: &RunningCluster, region: &Region) -> Result<(State, LogIndex), Failure> {
    let admin = RegionClient::of(cluster, region).serving_node().await?;
    let pinned: PinnedState = admin.recovery(&RecoveryRequest::Pin).await?;
    let mut decoder = StateDecoder::new();
    while let Some(Chunk(chunk)) = admin.recovery(&RecoveryRequest::Chunk(pinned.handle)).await? {
        decoder.push(&chunk)?;
    }
    Ok((decoder.finish()?, pinned.summary.index))
}

/// Describes a fault that keeps all clients from a Region, although its admin API still responds.
fn injected_outage(cluster: &RunningCluster, region: &Region, now: UnixMillis) -> Option<String> {
    let (nodes, rules) = (cluster.nodes_of(region), FaultRules::of(cluster.directory()).active(now));
    let blocks = |fault: &Fault| matches!(fault, Fault::Outage { .. } | Fault::Cut { with: FaultScope::Clients, .. });
    let rule = rules.iter().find(|rule| nodes.iter().all(|node| rule.part_of(node).is_some_and(blocks)))?;
    Some(format!("fault {} blocks its clients; clear it with `keyrum fault heal`", rule.number))
}

async fn recorded_calls(cluster: &RunningCluster) -> RecordedCalls {
    let mut recorded = RecordedCalls::default();
    let file = cluster.directory().join(MANAGED_KEYS_FILE);
    let aliases = World::real().blocking.run(move || std::fs::read_to_string(file)).await;
    recorded.forwarded_aliases = aliases.unwrap_or_default().lines().map(str::to_owned).collect();

    let request = ApiFaultRequest::Calls(CallFilter::default());
    let Ok(Reply::Calls(list)) = cluster.request(protocol::Request::ApiFaults { request }).await else {
        recorded.gap = Some("No record of this cluster's calls is available, so all requests were derived from its policies and grants.".to_owned());
        return recorded;
    };
    recorded.gap = (list.dropped > 0)
        .then(|| format!("The record no longer has the oldest {} calls, so they were not repeated.", list.dropped));
    for call in list.calls.into_iter().filter(|call| call.status == Some(200)) {
        if let Some(decision) = &call.decision {
            recorded.add(&call.operation, call.key.as_deref(), call.encryption_context.unwrap_or_default(), decision);
        }
    }
    recorded
}
