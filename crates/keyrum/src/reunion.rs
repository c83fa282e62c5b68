//! `keyrum cluster reunite`: has the other Regions take up with one that has lost a part of its log.

use keyrum_node::output;
use keyrum_runtime::World;
use keyrum_types::Region;

use crate::place;
use crate::{Failure, cli};
use keyrum_control::admin::Admin;
use keyrum_control::running::RunningCluster;

/// Why nothing was done, or not all.
#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error("nothing was changed: there is no Region {region}; the cluster has {have}")]
    NoSuchRegion { region: Region, have: String },
    #[error(
        "{region} does not go on with {other} yet: {cause}. The same command again, once that is mended, finishes"
    )]
    NotYet {
        region: Region,
        other: Region,
        cause: String,
    },
}

/// Does so with each of the other Regions.
pub(crate) async fn run(args: &cli::Reunite) -> Result<(), Failure> {
    let reached = place::running(&args.place).await?;
    let (region, world) = (&args.region, World::real());
    if !reached.regions.contains_key(region) {
        let (region, have) = (region.clone(), reached.names());
        return Err(Trouble::NoSuchRegion { region, have }.into());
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
        let keys = reunited.await.map_err(|cause| Trouble::NotYet {
            region: region.clone(),
            other: other.clone(),
            cause,
        })?;
        output::print(&format!(
            "{region} and {other} go on with each other; {other} tells {region} again of the {keys} keys that both have\n"
        ))?;
    }
    output::print(&format!(
        "What {region} had lost and no other Region knows stays lost. Look at keys and identities that were changed at \
         that time: docs/guides/cluster.md says what may differ\n"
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
    Err(format!("no node of {region} answers"))
}
