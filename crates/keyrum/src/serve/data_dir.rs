//! Claims the data directory of a cluster that this process supervises.

use std::path::Path;

use keyrum_control::discovery::run_file::{RunFile, remove_ready_file};
use keyrum_node::data::{DataDir, DataError, TOPOLOGY, UnlistedRegions};
use keyrum_node::topology::Topology;
use keyrum_operator::{exposure, key_files};
use keyrum_runtime::World;

use crate::{Failure, input_kind};

/// Claims the data directory `data`, removes a stale ready file, and warns about exposed or incomplete key files.
pub(super) fn claim_data_dir(
    world: &World,
    data: &Path,
    topology: &Topology,
    unlisted: UnlistedRegions,
    ready_file: Option<&Path>,
) -> Result<DataDir, Failure> {
    require_no_foreign_run_file(data)?;
    let data_dir = DataDir::claim(data, topology, unlisted, &*world.entropy);
    // A new cluster's files did not exist when the command line was checked.
    if let Ok(data_dir) = &data_dir
        && let Some(file) = ready_file.filter(|file| input_kind::is_cluster_data(file) || is_topology_copy(file))
    {
        data_dir.discard();
        let file = file.display();
        return Err(format!(
            "--ready-file {file}: this would overwrite part of the cluster's data; specify another file"
        )
        .into());
    }

    // Remove the ready file of an earlier run, unless another process is running the cluster and still owns that file.
    if !matches!(data_dir, Err(DataError::InUse { .. })) {
        remove_ready_file(ready_file)?;
    }

    let data_dir = data_dir?;
    exposure::warn_about_exposed_files(&data_dir, topology);
    key_files::warn_about_missing_versions(&data_dir);
    Ok(data_dir)
}

/// Fails if a new cluster would replace a `run.json` that no cluster has written.
fn require_no_foreign_run_file(data: &Path) -> Result<(), Failure> {
    let file = data.join("run.json");
    let is_foreign = |bytes: Vec<u8>| serde_json::from_slice::<RunFile>(&bytes).is_err();
    if !DataDir::has_manifest(data) && std::fs::read(&file).is_ok_and(is_foreign) {
        let file = file.display();
        return Err(format!(
            "this start would overwrite {file}; move that file, or choose another directory with --data"
        )
        .into());
    }
    Ok(())
}

/// Returns whether a file is where `keyrum cluster up` stores a cluster's topology.
fn is_topology_copy(file: &Path) -> bool {
    file.ends_with(TOPOLOGY) && file.parent().is_some_and(DataDir::has_manifest)
}

/// Fails if `topology`, which comes from flags and defaults, lacks a protection of the topology that `data` stores.
pub(super) fn require_stored_protections(data: &Path, topology: &Topology) -> Result<(), Failure> {
    let file = data.join(TOPOLOGY);
    if !file.exists() {
        return Ok(());
    }

    let (data, copy) = (data.display(), file.display());
    let stored = Topology::load(&file).map_err(|error| {
        format!(
            "nothing was started, because it is unknown how the cluster in {data} is protected. Correct its topology \
             file, or choose another directory with --data: {error}"
        )
    })?;
    let missing = stored.protections_missing_from(topology);
    if missing.is_empty() {
        return Ok(());
    }

    let command = if stored.is_multi_host() { "node --region NAME" } else { "cluster up" };
    Err(format!(
        "nothing was started: the cluster in {data} is protected by {}, which this command would drop. Start it with \
         `keyrum {command} --config {copy} --data {data}`, or choose another directory with --data",
        missing.join(", ")
    )
    .into())
}
