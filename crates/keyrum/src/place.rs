//! Which cluster a command is about.

use std::path::{Path, PathBuf};

use keyrum_control::client_environment::EXPLORE_VARIABLE;
use keyrum_control::controller::{Controller, LocalCluster};
use keyrum_control::ephemeral;
use keyrum_control::remote::EndpointUrl;
use keyrum_control::running::RunningCluster;
use keyrum_node::topology::Topology;

use crate::{Failure, cli};

/// Returns the data directory of a cluster that is being started: the flag's, else the file's, else the default.
pub(crate) fn to_start(flag: Option<&Path>, topology: &Topology) -> PathBuf {
    let named = flag.or(topology.data.as_deref());
    named.map_or_else(|| PathBuf::from(cli::DEFAULT_DATA), Path::to_owned)
}

/// Returns the data directory that the flags name, whether or not a cluster runs on it.
pub(crate) fn directory(place: &cli::Place) -> Result<PathBuf, Failure> {
    Ok(match (&place.data, &place.config) {
        (Some(data), _) => data.clone(),
        (None, Some(config)) => to_start(None, &Topology::load(config)?),
        (None, None) => cli::running_data(),
    })
}

/// Returns the data directory of a running cluster. If none is named and none runs on the default directory, that is
/// the directory of `keyrum dev --ephemeral`.
pub(crate) async fn running_directory(place: &cli::Place) -> Result<PathBuf, Failure> {
    let directory = directory(place)?;
    let is_named = place.data.is_some() || place.config.is_some() || cli::data_variable().is_some();
    if is_named || RunningCluster::find(&directory).await.is_ok() {
        return Ok(directory);
    }
    Ok(ephemeral::find(cli::DEFAULT_PORT)?.unwrap_or(directory))
}

/// Finds the running cluster that the flags name.
pub(crate) async fn running(place: &cli::Place) -> Result<RunningCluster, Failure> {
    RunningCluster::find(&running_directory(place).await?).await
}

/// Returns the controller of the cluster that the flags name.
pub(crate) async fn controller(target: &cli::Target) -> Result<Controller, Failure> {
    let is_named = target.place.data.is_some() || target.place.config.is_some();
    Ok(
        match target
            .endpoint
            .clone()
            .or_else(|| explorer().filter(|_| !is_named))
        {
            Some(url) => Controller::Remote(url),
            None => Controller::Local(LocalCluster::at(running_directory(&target.place).await?)),
        },
    )
}

/// Returns the endpoint of `keyrum lab explore`, if that runs this process. It must see control requests to keep its own
/// faults out of their way.
fn explorer() -> Option<EndpointUrl> {
    let ready = std::fs::read(std::env::var_os(EXPLORE_VARIABLE)?).ok()?;
    let ready: serde_json::Value = serde_json::from_slice(&ready).ok()?;
    ready["endpoint"].as_str()?.parse().ok()
}
