//! `keyrum endpoint`: runs the endpoint for all Regions as a standalone process.
//!
//! The endpoint is stateless, so each machine and each target of a load balancer can run one.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use keyrum_control::api::ControlServer;
use keyrum_control::controller::LocalCluster;
use keyrum_control::discovery;
use keyrum_control::host::proxy::{ProxyEndpoint, ProxyEndpointError};
use keyrum_control::membership::gossip;
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_node::data::DataDir;
use keyrum_node::topology::Topology;
use keyrum_operator::exposure::network::Exposure;
use keyrum_runtime::World;
use keyrum_terminal::output;
use sd_notify::NotifyState;

use crate::serve::listen::ListenError;
use crate::{Failure, cli, selection};

/// How often the data directory is polled for membership changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Serves requests until the process receives a termination signal.
pub(crate) async fn run(args: cli::Endpoint) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World::real();
    let mut topology = Topology::load(&args.config)?;
    topology.bind = args.bind.unwrap_or(topology.bind);
    topology.port = args.port.unwrap_or(topology.port);
    let data_dir = DataDir::read(&selection::data_dir_to_start(args.data.as_deref(), &topology))?;
    // Check the operator credentials at startup, instead of failing on every request.
    discovery::load_operator(&data_dir)?;

    let proxy = ProxyEndpoint::new(&world, &topology, &data_dir);
    let control = ControlServer::for_topology(LocalCluster::at(data_dir.root().to_owned()), &topology);
    let console = None;
    let server = proxy.listen(&world, &topology, &args.config, console, control).await;
    let server = server.map_err(|error| match error {
        ProxyEndpointError::CannotListen { addr, cause, .. } => ListenError { addr, cause }.into(),
        other => Failure::from(other),
    })?;

    let exposure = Exposure { credentials: topology.credentials, control: false, console: false };
    exposure.warn(&[server.local_addr()]);
    output::print_best_effort(&format!(
        "keyrum: the endpoint accepts requests at {}://{} for {}; Ctrl-C stops it\n",
        topology.scheme(),
        server.local_addr(),
        data_dir.manifest().describe_current()
    ));
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "cannot notify systemd that the endpoint is ready");
    }

    // Until a signal arrives, keep the routes current, and exchange the list of nodes with the cluster's other hosts.
    tokio::select! {
        () = refresh_routes(&world, &proxy, data_dir.root().to_owned()) => {}
        () = gossip::run_periodically(world.clone(), data_dir.root().to_owned()) => {}
        () = signals.next() => {}
    }

    // Shut down gracefully, unless a second signal arrives.
    tokio::select! {
        () = server.stop() => Ok(ExitCode::SUCCESS),
        () = signals.next() => Ok(ExitCode::from(INTERRUPTED)),
    }
}

/// Keeps the endpoint's routes in sync with the nodes that the data directory records. Never returns.
async fn refresh_routes(world: &World, proxy: &ProxyEndpoint, root: PathBuf) {
    let mut last_error = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let root = root.clone();
        let loaded = world.blocking.run(move || DataDir::read(&root)).await;
        match loaded {
            Ok(data_dir) => {
                proxy.update(&data_dir);
                last_error = None;
            }
            // The nodes may still be running, so keep the routes. Report each distinct error once.
            Err(error) => {
                let text = error.to_string();
                if last_error.as_ref() != Some(&text) {
                    output::print_stderr(&format!(
                        "keyrum: cannot read the data directory, so the endpoint keeps using its last known list of \
                         nodes: {text}"
                    ));
                }
                last_error = Some(text);
            }
        }
    }
}
