//! `keyrum cluster reunite`: has the other Regions take up with one that has lost a part of its log.

use keyrum_control::admin::Admin;
use keyrum_control::running::RunningCluster;
use keyrum_node::output;
use keyrum_runtime::World;
use keyrum_types::Region;

use crate::Failure;

/// Why nothing was done, or not all.
#[derive(Debug, thiserror::Error)]
enum ReuniteError {
    #[error("nothing was changed: there is no Region {region}; the cluster has {have}")]
    NoSuchRegion { region: Region, have: String },
    #[error(
        "cannot resume replication between {region} and {other}: {cause}. Fix the cause, and run the same command \
         again to finish"
    )]
    NotYet {
        region: Region,
        other: Region,
        cause: String,
    },
}

/// Does so with each of the other Regions.
pub async fn run(reached: RunningCluster, region: &Region) -> Result<(), Failure> {
    let world = World::real();
    if !reached.regions.contains_key(region) {
        let (region, have) = (region.clone(), reached.names());
        return Err(ReuniteError::NoSuchRegion { region, have }.into());
    }
    for other in reached.regions.keys().filter(|other| *other != region) {
        let reunited = async {
            let own = any_node(&world, &reached, region).await?;
            let theirs = any_node(&world, &reached, other).await?;
            let failed = |error: keyrum_control::admin::AdminError| error.to_string();
            own.reunite(other, false).await.map_err(failed)?;
            theirs.reunite(region, false).await.map_err(failed)?;
            theirs.reunite(region, true).await.map_err(failed)
        };
        let keys = reunited.await.map_err(|cause| ReuniteError::NotYet {
            region: region.clone(),
            other: other.clone(),
            cause,
        })?;
        output::print(&format!(
            "replication between {region} and {other} has resumed; {other} is resending the state of {keys} shared \
             keys to {region}\n"
        ))?;
    }
    output::print(&format!(
        "Writes that {region} lost and that no other Region received remain lost. Review the keys and identities \
         that changed around the time of the loss; docs/guides/recovery.md lists what may differ\n"
    ))?;
    Ok(())
}

/// A node of a Region that answers: it passes on what only the leader can do.
async fn any_node(
    world: &World,
    reached: &RunningCluster,
    region: &Region,
) -> Result<Admin, String> {
    for node in reached.nodes_of(region) {
        if let Some(admin) = reached.admin(world, &node)
            && admin.status().await.is_ok()
        {
            return Ok(admin);
        }
    }
    Err(format!("no node of {region} responds"))
}
