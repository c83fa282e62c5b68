//! Selects the cluster that a command applies to.
//!
//! Every command uses the same order of precedence: its flags, `KEYRUM_DATA`, `KEYRUM_ENDPOINT`, and finally the
//! default data directory. A running cluster records its addresses in a *run file* in its data directory.
//!
//! An endpoint can select the cluster for any command. If the control API lacks the operation, the command looks up the
//! cluster's data directory, which must be on this machine.
//!
//! An address and a directory are never paired by the address alone: the cluster that responds must have the directory's ID.
//!
//! Selecting an existing cluster's directory makes a command of root continue as that cluster's [owner](ownership).

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keyrum_control::ControlError;
use keyrum_control::api_client::EndpointUrl;
use keyrum_control::controller::{ClusterReport, Controller, LocalCluster};
use keyrum_control::discovery::client_environment::{DATA_VARIABLE, ENDPOINT_VARIABLE, EXPLORE_VARIABLE};
use keyrum_control::discovery::confirm::{Listener, listener};
use keyrum_control::discovery::run_file::RunFile;
use keyrum_control::discovery::{RunningCluster, ephemeral};
use keyrum_control::logical_ids::Lookup;
use keyrum_control::membership::gossip;
use keyrum_node::data::DataDir;
use keyrum_node::topology::Topology;
use keyrum_operator::ownership;
use keyrum_types::KeyId;

use crate::exit_status::DistinctFailure;
use crate::{Failure, cli};

/// The setting that selects the cluster, which is the one with the highest precedence.
pub(crate) enum Selection {
    /// The data directory from `--data` or `--config`.
    Flag(PathBuf),
    /// The value of `--endpoint`.
    EndpointFlag(EndpointUrl),
    /// The value of `KEYRUM_DATA`.
    DataVariable(PathBuf),
    /// The value of `KEYRUM_ENDPOINT`.
    EndpointVariable(String),
    /// No setting names a cluster.
    Default,
}

/// Returns the setting with the highest precedence that names a cluster.
pub(crate) fn select(selector: &cli::ClusterSelector) -> Result<Selection, Failure> {
    if let Some(url) = &selector.endpoint {
        return Ok(Selection::EndpointFlag(url.clone()));
    }
    Ok(match (&selector.data, &selector.config) {
        (Some(data), _) => Selection::Flag(data.clone()),
        (None, Some(config)) => {
            let _caller = ownership::as_caller();
            Selection::Flag(data_dir_to_start(None, &Topology::load(config)?))
        }
        (None, None) => match non_empty_variable(DATA_VARIABLE) {
            Some(data) => Selection::DataVariable(data.into()),
            None => select_without_directory(),
        },
    })
}

/// Returns the selection that applies if no setting names a data directory.
pub(crate) fn select_without_directory() -> Selection {
    non_empty_variable(ENDPOINT_VARIABLE)
        .map_or(Selection::Default, |url| Selection::EndpointVariable(url.to_string_lossy().into_owned()))
}

/// Returns the value of an environment variable, unless it is empty.
pub(crate) fn non_empty_variable(name: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Returns the data directory of a cluster that is being started: `--data`, or else the topology file's `data`, or else
/// the default.
pub(crate) fn data_dir_to_start(flag: Option<&Path>, topology: &Topology) -> PathBuf {
    let configured = flag.or(topology.data.as_deref());
    configured.map_or_else(|| PathBuf::from(cli::DEFAULT_DATA_DIR), Path::to_owned)
}

/// Returns the data directory that a command creates. An endpoint cannot name a directory that does not exist yet.
pub(crate) fn data_dir_to_create(selector: &cli::ClusterSelector) -> Result<PathBuf, Failure> {
    Ok(match select(selector)? {
        Selection::Flag(directory) | Selection::DataVariable(directory) => directory,
        _ => cli::DEFAULT_DATA_DIR.into(),
    })
}

/// Returns the data directory of the selected cluster, whether or not it is running.
pub(crate) async fn data_dir(selector: &cli::ClusterSelector) -> Result<PathBuf, Failure> {
    find_data_dir(selector).await.map(ownership::act_as_owner)
}

async fn find_data_dir(selector: &cli::ClusterSelector) -> Result<PathBuf, Failure> {
    let (setting, url) = match select(selector)? {
        Selection::EndpointFlag(url) => ("--endpoint", url.to_string()),
        Selection::EndpointVariable(url) => (ENDPOINT_VARIABLE, url),
        _ => return data_dir_to_create(selector),
    };
    let directory = match data_dir_for_endpoint(&url).await {
        Some(directory) => Ok(directory),
        None => query_data_dir(&url).await,
    };
    directory.map_err(|cause| {
        format!(
            "this command needs the data directory of the cluster that {setting} selects. Run it where the cluster \
             runs, and pass that directory with --data. The directory could not be looked up: {cause}"
        )
        .into()
    })
}

/// Requests the data directory of the cluster at `url` from its control API. The directory is accepted only if it
/// belongs to this user and its cluster listens at `url`, because another machine may use the same path.
async fn query_data_dir(url: &str) -> Result<PathBuf, Failure> {
    let report = Controller::Remote(url.parse()?).status().await?;
    let user = rustix::process::geteuid().as_raw();
    let directory = reported_directory(&report)
        .filter(|directory| directory.metadata().is_ok_and(|metadata| metadata.uid() == user));
    match directory {
        Some(directory) if responds_at(directory, url).await => Ok(directory.to_owned()),
        _ => Err(format!("{url} belongs to another machine, container or user").into()),
    }
}

/// Returns the data directory of the selected cluster, after updating its list of nodes from the cluster's other hosts.
pub(crate) async fn refreshed_data_dir(selector: &cli::ClusterSelector) -> Result<PathBuf, Failure> {
    let directory = data_dir(selector).await?;
    gossip::refresh(&directory).await?;
    Ok(directory)
}

/// Returns the data directory of a running cluster. If no setting names a cluster and none is running in the default
/// directory, falls back to the directory of a `keyrum dev --ephemeral`.
pub(crate) async fn running_data_dir(selector: &cli::ClusterSelector) -> Result<PathBuf, Failure> {
    let directory = refreshed_data_dir(selector).await?;
    let is_explicit = !matches!(select(selector)?, Selection::Default);
    if is_explicit || RunFile::find(&directory).is_ok_and(|run| run.is_suspended()) {
        return Ok(directory);
    }
    default_or_ephemeral(directory).await.map(ownership::act_as_owner)
}

/// Chooses between the default directory and that of the caller's `keyrum dev --ephemeral`.
async fn default_or_ephemeral(directory: PathBuf) -> Result<PathBuf, Failure> {
    let _caller = ownership::as_caller();
    if RunningCluster::find(&directory).await.is_err() {
        return Ok(ephemeral::find(cli::DEFAULT_PORT).await?.unwrap_or(directory));
    }
    // Jobs that share a working directory all see the cluster in the default directory.
    let Ok(run) = RunFile::find(&directory) else {
        return Ok(directory);
    };
    let found = listener(&run).await;
    if found == Listener::Same {
        return Ok(directory);
    }
    match ephemeral::find(cli::DEFAULT_PORT).await? {
        None if found == Listener::Other => Err(other_cluster_error(&directory, &run)),
        own => Ok(own.unwrap_or(directory)),
    }
}

/// Finds the selected cluster, which must be running.
pub(crate) async fn running_cluster(selector: &cli::ClusterSelector) -> Result<RunningCluster, Failure> {
    Ok(RunningCluster::find(&running_data_dir(selector).await?).await?)
}

/// Returns the controller of the selected cluster, which executes control commands such as fault injection. A local
/// controller works through the data directory, and a remote one through the endpoint's control API.
pub(crate) async fn controller(selector: &cli::ClusterSelector) -> Result<Controller, Failure> {
    let directory = match select(selector)? {
        Selection::EndpointFlag(url) => return Ok(Controller::Remote(url)),
        Selection::Flag(directory) => directory,
        _ if let Some(url) = explorer_endpoint() => return Ok(Controller::Remote(url)),
        // Prefer the data directory, which also works for a cluster that requires TLS or has no control API.
        Selection::EndpointVariable(url) => match data_dir_for_endpoint(&url).await {
            Some(directory) => directory,
            None => return Ok(Controller::Remote(parse_endpoint_variable(&url)?)),
        },
        _ => running_data_dir(selector).await?,
    };
    Ok(Controller::Local(LocalCluster::at(ownership::act_as_owner(directory))))
}

/// Returns the key whose logical ID is the value of `flag`. Unless the selected cluster confirms that logical ID, the
/// value is a usage error, like any other that is no key ID.
pub(crate) async fn logical_key(
    selector: &cli::ClusterSelector,
    flag: &str,
    lookup: &Lookup,
) -> Result<KeyId, DistinctFailure> {
    let found = async {
        let resolved = controller(selector).await?.resolve(lookup).await?;
        Ok::<_, Failure>(resolved.require_key_id()?)
    };
    found.await.map_err(|cause| DistinctFailure::Usage(format!("{flag} {}: {cause}", lookup.name)))
}

/// Returns the controller of the selected cluster and its status, for a command that changes nothing. If no setting
/// names a cluster and none is found, tries the default port, where a container or another directory's cluster may
/// listen. A copy of a project never selects its original that way.
pub(crate) async fn inspect(selector: &cli::ClusterSelector) -> Result<(Controller, ClusterReport), Failure> {
    let controller = controller(selector).await?;
    let error = match controller.status().await {
        Ok(report) => return Ok((controller, report)),
        Err(error) => error,
    };
    if matches!((&error, select(selector)?), (ControlError::NotRunning(_), Selection::Default)) {
        let controller = Controller::Remote(format!("127.0.0.1:{}", cli::DEFAULT_PORT).parse()?);
        if let Ok(report) = controller.status().await
            && !is_default_directory_a_copy_of(&report)
        {
            return Ok((controller, report));
        }
    }
    Err(error.into())
}

/// Returns the data directory that a cluster reports, which may be a path on another machine.
fn reported_directory(report: &ClusterReport) -> Option<&Path> {
    // A node's directory is REGION/node-ID in the data directory.
    report.nodes.first()?.data.ancestors().nth(2)
}

fn is_default_directory_a_copy_of(report: &ClusterReport) -> bool {
    let cluster_id = |directory: &Path| Some(DataDir::read(directory).ok()?.manifest().cluster_id.clone());
    let own = cluster_id(Path::new(cli::DEFAULT_DATA_DIR));
    own.is_some() && own == reported_directory(report).and_then(cluster_id)
}

/// Returns the URL of a cluster's endpoint. Nodes that were started one by one record none.
pub(crate) async fn endpoint_of(controller: &Controller) -> Result<Option<String>, Failure> {
    match controller {
        Controller::Local(local) => match RunFile::find(&local.directory) {
            Ok(run) => confirmed_endpoint(&local.directory, run).await.map(Some),
            Err(_) => Ok(None),
        },
        Controller::Remote(url) => Ok(Some(url.to_string())),
    }
}

/// Returns the endpoint in the run file of `directory`. Fails if another cluster responds there.
pub(crate) async fn confirmed_endpoint(directory: &Path, run: RunFile) -> Result<String, Failure> {
    match listener(&run).await {
        Listener::Other => Err(other_cluster_error(directory, &run)),
        Listener::Same | Listener::Unknown => Ok(run.endpoint),
    }
}

fn other_cluster_error(directory: &Path, run: &RunFile) -> Failure {
    format!(
        "nothing was changed: the cluster in {} has the address {}, but another cluster responds there. Run the command \
         in the container or network namespace of the first, or select the second with --endpoint",
        directory.display(),
        run.endpoint
    ).into()
}

fn parse_endpoint_variable(url: &str) -> Result<EndpointUrl, String> {
    url.parse().map_err(|cause| format!("nothing was changed: {ENDPOINT_VARIABLE} cannot be used: {cause}"))
}

/// Returns the data directory of the running cluster that listens at `url`. Only the default directory and the
/// ephemeral directories are searched.
async fn data_dir_for_endpoint(url: &str) -> Option<PathBuf> {
    let _caller = ownership::as_caller();
    let temporary = ephemeral::running().into_iter().map(|(directory, _)| directory);
    let candidates = Vec::from_iter([PathBuf::from(cli::DEFAULT_DATA_DIR)].into_iter().chain(temporary));
    for directory in &candidates {
        if responds_at(directory, url).await {
            return Some(directory.clone());
        }
    }

    // A suspended cluster cannot confirm its address, and would execute a request to it when it is continued.
    let is_suspended_there = |run: RunFile| listens_at(&run, url) && run.is_suspended();
    candidates.into_iter().find(|directory| RunFile::find(directory).is_ok_and(is_suspended_there))
}

/// Returns whether the cluster that responds at `url` is the one in `directory`.
async fn responds_at(directory: &Path, url: &str) -> bool {
    match RunFile::find(directory) {
        Ok(run) => listens_at(&run, url) && listener(&run).await == Listener::Same,
        Err(_) => false,
    }
}

/// Returns whether `url` is the address of a cluster's endpoint, or of one of its nodes.
fn listens_at(run: &RunFile, url: &str) -> bool {
    let nodes = run.regions.iter().flat_map(|(_, region)| &region.nodes);
    let mut urls = nodes.map(|node| &node.api).chain([&run.endpoint]);
    urls.any(|candidate| normalized_address(candidate) == normalized_address(url))
}

/// Returns the `HOST:PORT` of a URL, with one spelling for the IPv4 loopback address.
fn normalized_address(url: &str) -> String {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let address = address.split_once('/').map_or(address, |(address, _path)| address);
    match address.split_once(':') {
        Some(("localhost" | "0.0.0.0", port)) => format!("127.0.0.1:{port}"),
        _ => address.to_owned(),
    }
}

/// Returns the endpoint of `keyrum lab explore`, if this process runs under it. Control requests must go through the
/// explorer, so that its own faults do not interfere with them.
fn explorer_endpoint() -> Option<EndpointUrl> {
    let ready = std::fs::read(std::env::var_os(EXPLORE_VARIABLE)?).ok()?;
    let ready: serde_json::Value = serde_json::from_slice(&ready).ok()?;
    ready["endpoint"].as_str()?.parse().ok()
}
