//! Advances the Regions' clocks. A test cluster's clocks can advance by any amount, and those of other clusters only to
//! the system time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_runtime::World;
use keyrum_server::RecoveryRequest;
use keyrum_types::Region;

use crate::admin_client::AdminClient;
use crate::discovery::RunningCluster;
use crate::{Failure, membership, status};

pub use steps::{ClockMove, ClockReport, advance_in_steps};

mod steps;

/// How long an advance keeps stopping at rotation dates. Clients of the control API wait only a few minutes.
const ROTATION_TIME_LIMIT: Duration = Duration::from_mins(1);

/// Advances every Region's clock by `by_ms` milliseconds.
pub async fn advance(cluster: &RunningCluster, by_ms: u64) -> ClockReport {
    let moves = cluster.regions.keys().map(|region| (region.clone(), by_ms));
    advance_regions(cluster, moves.collect()).await
}

/// Advances each clock that is behind to match the clock that is furthest ahead. If `only` names a Region, the other
/// Regions' clocks stay unchanged.
pub async fn align(cluster: &RunningCluster, only: Option<&Region>) -> ClockReport {
    let admins = cluster.admins(&World::real());
    let statuses = join_all(admins.values().map(AdminClient::status)).await;
    // A Region's offset is how far its clock was manually advanced. It is `None` if none of its nodes responds.
    let mut offsets = BTreeMap::new();
    for (node, status) in admins.keys().zip(statuses) {
        let offset: &mut Option<u64> = offsets.entry(&node.region).or_default();
        *offset = status.ok().map(|status| status.clock_offset_ms).max(*offset);
    }
    // Move each selected Region up to the largest offset.
    let furthest = offsets.values().flatten().copied().max().unwrap_or(0);
    offsets.retain(|region, _| only.is_none_or(|only| only == *region));
    let (mut moves, mut unreachable) = (Vec::new(), Vec::new());
    for (region, offset) in offsets {
        match offset {
            Some(offset) => moves.push((region.clone(), furthest - offset)),
            None => unreachable.push((region.clone(), unreachable_message(region))),
        }
    }
    let mut report = advance_regions(cluster, moves).await;
    report.failed.extend(unreachable);
    report
}

/// Accepts a forward jump of the system clock in a Region that has a single voter. Such a Region has no other node to
/// confirm the time, so it suspends key deletion, expiry and rotation until the operator accepts the jump. Returns a
/// message for the user.
pub async fn accept_jump(cluster: &RunningCluster, region: &Region) -> Result<String, Failure> {
    cluster.check_region(region)?;
    let mut leaders = membership::leaders(cluster, |other| other == region).await;
    let (_, leader) = leaders.pop().ok_or_else(|| unreachable_message(region))?;
    let leader = leader?;
    let Some(jump_ms) = leader.status().await?.unconfirmed_clock_jump_ms else {
        return Ok(format!("{region}: there is no clock jump to accept; nothing was changed"));
    };
    leader.recovery::<()>(&RecoveryRequest::AcceptClock).await?;
    Ok(format!(
        "{region}: the clock moved forward by {} hours; deletion, expiry and rotation have resumed",
        jump_ms / 3_600_000
    ))
}

/// Advances the clocks of several Regions together, each by its own number of milliseconds. A Region with 0 keeps its
/// time, but the advance waits for its messages.
pub async fn advance_regions(cluster: &RunningCluster, moves: Vec<(Region, u64)>) -> ClockReport {
    if moves.iter().all(|(_, by_ms)| *by_ms == 0) {
        return ClockReport::default();
    }
    let moves = moves.into_iter().map(|(region, by_ms)| async move {
        let node = status::best_node(cluster, &region).await;
        let admin = node.and_then(|(node, _)| cluster.admin(&World::real(), &node));
        ClockMove { admin: admin.ok_or_else(|| unreachable_message(&region)), region, by_ms }
    });
    advance_in_steps(join_all(moves).await, ROTATION_TIME_LIMIT).await
}

fn unreachable_message(region: &Region) -> String {
    format!("no node of {region} responds; check the nodes with `keyrum cluster status`")
}
