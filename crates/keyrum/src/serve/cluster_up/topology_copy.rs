//! Writes the topology that the nodes read, so that a restarted node has the same settings even if the user's file has
//! changed. The copy includes the flags, and must not replace a file of the user's.

use std::path::{Path, PathBuf};

use keyrum_node::data::{DataDir, TOPOLOGY, io_at, store_topology};
use keyrum_node::deployment::Deployment;
use keyrum_node::files;
use keyrum_node::topology::Topology;
use serde_json::Value;

use super::plan::{GENERATED, without_marker};
use crate::{Failure, cli};

fn is_config(copy: &Path, config: Option<&Path>) -> bool {
    let config = config.and_then(|config| config.canonicalize().ok());
    config.is_some() && config == copy.canonicalize().ok()
}

/// Returns the settings that the nodes need, without those that repeat a default. The supervisor loads the seed files.
fn for_nodes(topology: &Topology) -> Vec<(String, Value)> {
    let deployment = Deployment { seed_files: Vec::new(), seed_parameters: Vec::new(), ..topology.deployment() };
    let mut settings = deployment.settings();
    settings.retain(|(_, value)| *value != false && *value != "0s");
    settings
}

/// Fails if the copy of `topology`, which is `text`, would replace the `--config` file or one that predates the cluster.
pub(super) fn check(data: &Path, args: &cli::Up, topology: &Topology, text: &str) -> Result<(), Failure> {
    let copy = data.join(TOPOLOGY);
    let is_own = |existing: String| existing == text || existing.contains(GENERATED);
    let remedy = if is_config(&copy, args.config.as_deref()) {
        if Topology::load(&copy).is_ok_and(|own| for_nodes(&own) == for_nodes(topology)) {
            return Ok(());
        }
        "write the flags' settings into that file, or move it out of the data directory"
    } else if copy.exists() && !DataDir::has_manifest(data) && !Topology::read_text(&copy).is_ok_and(is_own) {
        "move that file, or choose another directory with --data"
    } else {
        return Ok(());
    };
    Err(format!("the nodes read {}, so this start would overwrite it; {remedy}", copy.display()).into())
}

/// Stores `text`, which describes `topology`, in the data directory, unless the `--config` file is there already. Returns
/// the file.
pub(super) fn write(data: &Path, config: Option<&Path>, topology: &Topology, text: &str) -> Result<PathBuf, Failure> {
    let copy = data.join(TOPOLOGY);
    if !is_config(&copy, config) {
        store_topology(data, topology, text)?;
    } else if let Ok(existing) = Topology::read_text(&copy)
        && existing.contains(GENERATED)
    {
        // The file is the user's from now on, so a start without --config must not replace it.
        files::replace(&copy, without_marker(&existing).as_bytes()).map_err(io_at(&copy))?;
    }
    Ok(copy)
}
