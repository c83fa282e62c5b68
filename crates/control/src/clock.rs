//! Advances the Regions' clocks. A test cluster's clocks can advance by any amount, and those of other clusters only to
//! the system time.

use std::time::Duration;

use futures_util::future::join_all;
use keyrum_runtime::World;
use keyrum_server::RecoveryRequest;
use keyrum_state::Feature;
use keyrum_state::recovery::RecoveryStep;
use keyrum_types::Region;

use crate::Failure;
use crate::admin_client::AdminClient;
use crate::command_lock::{CommandLock, next_reset};
use crate::discovery::RunningCluster;
use crate::region_client::{RegionClient, RegionError};

pub use steps::{ClockMove, ClockReport, advance_in_steps};

mod steps;

/// How long an advance keeps stopping at rotation dates. Clients of the control API wait only a few minutes.
const ROTATION_TIME_LIMIT: Duration = Duration::from_mins(1);

/// Advances every Region's clock by `by_ms` milliseconds, until `reset` completes.
pub(crate) async fn advance(cluster: &RunningCluster, by_ms: u64, reset: impl Future<Output = ()>) -> ClockReport {
    let moves = cluster.regions.keys().map(|region| (region.clone(), by_ms));
    advance_until(cluster, moves.collect(), reset).await
}

/// Advances each clock that is behind to match the clock that is furthest ahead. If `only` names a Region, the other
/// Regions' clocks stay unchanged.
pub async fn align(cluster: &RunningCluster, only: Option<&Region>) -> ClockReport {
    // A Region's offset is how far its clock was manually advanced. A stale node reports too small an offset. That is
    // harmless for the target, but would move the node's own Region too far.
    let admins = cluster.admins(&World::real());
    let statuses = join_all(admins.values().map(AdminClient::status)).await;
    let mut furthest_ms = statuses.iter().flatten().map(|status| status.clock_offset_ms).max().unwrap_or(0);

    let regions = only.map_or(&cluster.order[..], std::slice::from_ref);
    let clients = Vec::from_iter(regions.iter().map(|region| RegionClient::of(cluster, region)));
    let mut offsets = join_all(clients.iter().map(|client| offset_ms(client, furthest_ms))).await;
    if let Some(greater_ms) = offsets.iter().flatten().copied().max().filter(|ms| *ms > furthest_ms) {
        furthest_ms = greater_ms;
        offsets = join_all(clients.iter().map(|client| offset_ms(client, furthest_ms))).await;
    }

    let (mut moves, mut unavailable) = (Vec::new(), Vec::new());
    for (region, offset) in regions.iter().cloned().zip(offsets) {
        let is_alone =
            cluster.order.len() > 1 && statuses.iter().flatten().all(|status| status.region == region.as_str());
        match offset {
            Ok(_) if only.is_some() && is_alone => unavailable.push((region, "no other Region responds".to_owned())),
            Ok(ms) => moves.push((region, furthest_ms.saturating_sub(ms))),
            Err(error) => unavailable.push((region, error.to_string())),
        }
    }

    let mut report = advance_regions(cluster, moves).await;
    report.failed.extend(unavailable);
    report
}

/// Returns a Region's offset. If that is below `target_ms`, it includes a step that an interrupted command has left
/// uncommitted in the log. A read does not wait for such a step, but an empty write does.
async fn offset_ms(client: &RegionClient, target_ms: u64) -> Result<u64, RegionError> {
    let status = client.status().await?;
    if status.clock_offset_ms >= target_ms || !Feature::Reconciliation.applies_at(status.feature_level) {
        return Ok(status.clock_offset_ms);
    }

    let empty_write = &RecoveryRequest::Step(RecoveryStep::Families(Default::default()));
    client.read(|node| async move { node.recovery::<()>(empty_write).await }).await?;
    Ok(client.status().await?.clock_offset_ms)
}

/// Accepts a forward jump of the system clock in a Region that has a single voter. Such a Region has no other node to
/// confirm the time, so it suspends key deletion, expiry and rotation until the operator accepts the jump. Returns a
/// message for the user.
pub async fn accept_jump(cluster: &RunningCluster, region: &Region) -> Result<String, Failure> {
    cluster.check_region(region)?;
    let _turn = CommandLock::acquire(cluster.directory(), "clock accept").await?;
    let client = RegionClient::of(cluster, region);
    let Some(jump_ms) = client.status().await?.unconfirmed_clock_jump_ms else {
        return Ok(format!("{region}: there is no clock jump to accept; nothing was changed"));
    };
    client.write(|node| async move { node.recovery::<()>(&RecoveryRequest::AcceptClock).await }).await?;
    Ok(format!(
        "{region}: the clock moved forward by {} hours; deletion, expiry and rotation have resumed",
        jump_ms / 3_600_000
    ))
}

/// Advances the clocks of several Regions together, each by its own number of milliseconds. A Region with 0 keeps its
/// time, but the advance waits for its messages.
pub async fn advance_regions(cluster: &RunningCluster, moves: Vec<(Region, u64)>) -> ClockReport {
    advance_until(cluster, moves, next_reset(cluster.directory())).await
}

async fn advance_until(
    cluster: &RunningCluster,
    moves: Vec<(Region, u64)>,
    reset: impl Future<Output = ()>,
) -> ClockReport {
    if moves.iter().all(|(_, by_ms)| *by_ms == 0) {
        return ClockReport::default();
    }
    let moves =
        moves.into_iter().map(|(region, by_ms)| ClockMove { client: RegionClient::of(cluster, &region), by_ms });
    advance_in_steps(moves.collect(), ROTATION_TIME_LIMIT, reset).await
}
