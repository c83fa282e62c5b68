//! Claims the data directory of a cluster that this process supervises.

use std::path::Path;

use keyrum_control::discovery::run_file::remove_ready_file;
use keyrum_node::data::{DataDir, DataError, TOPOLOGY, UnlistedRegions};
use keyrum_node::topology::{Credentials, Topology};
use keyrum_operator::{exposure, key_files};
use keyrum_runtime::World;
use keyrum_terminal::output;

use crate::{Failure, input_kind};

/// Claims the data directory `data`, removes a stale ready file, and warns about exposed or incomplete key files.
pub(super) fn claim_data_dir(
    world: &World,
    data: &Path,
    topology: &Topology,
    unlisted: UnlistedRegions,
    ready_file: Option<&Path>,
) -> Result<DataDir, Failure> {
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

/// Returns whether a file is where `keyrum cluster up` stores a cluster's topology.
fn is_topology_copy(file: &Path) -> bool {
    file.ends_with(TOPOLOGY) && file.parent().is_some_and(DataDir::has_record)
}

/// Warns that `keyrum dev` lifts the restrictions of the topology with which this data directory last ran.
pub(super) fn warn_if_guarded(data: &Path) {
    let copy = data.join(TOPOLOGY);
    let is_open = |topology: Topology| topology.credentials == Credentials::Any && topology.test_clock;
    if copy.exists() && !Topology::load(&copy).is_ok_and(is_open) {
        let (data, copy) = (data.display(), copy.display());
        output::print_stderr(&format!(
            "keyrum: warning: `keyrum dev` ignores the restrictions in {copy}, so this cluster now accepts any access key, \
             and any client can move its clock or erase its keys; to keep the restrictions, run `keyrum cluster up --config {copy} \
             --data {data}` instead"
        ));
    }
}
