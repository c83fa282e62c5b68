//! The endpoint that proxies requests to nodes in other processes. `keyrum cluster up` and `keyrum endpoint` use it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_endpoint::console::ConsoleHandler;
use keyrum_endpoint::{ControlApi, LeaderPreference, MutualTls, Proxy, ProxyTarget, ProxyTargets, ProxyTimeouts};
use keyrum_node::assembly::{api_options, api_tls};
use keyrum_node::data::DataDir;
use keyrum_node::topology::Topology;
use keyrum_peers::{NodeName, OperatorConnector};
use keyrum_runtime::World;
use keyrum_server::http::{ProxyToken, Server, TlsError};
use keyrum_types::Region;

use crate::discovery;

/// An endpoint that forwards each request to a node process, and its routing table.
pub struct ProxyEndpoint {
    nodes: ProxyTargets,
    /// The TLS client with which the proxy connects to the nodes of a multi-host cluster.
    operator: OnceLock<Arc<OperatorConnector>>,
    /// The endpoint's API faults. Only a test cluster has them.
    pub api_faults: Option<Arc<ApiFaults>>,
    pub(super) leader_preference: Option<Arc<LeaderPreference>>,
}

/// The reason why the endpoint could not start.
#[derive(Debug, thiserror::Error)]
pub enum ProxyEndpointError {
    /// The endpoint's port cannot be bound.
    #[error("cannot listen on {addr} ({cause}); choose another `port` (0 picks a free \
             port) or `bind` address in {}", config.display())]
    CannotListen {
        /// The address that could not be bound.
        addr: SocketAddr,
        /// The topology file.
        config: PathBuf,
        /// The I/O error.
        cause: std::io::Error,
    },
    /// The endpoint's TLS certificate or private key cannot be used.
    #[error("{cause}; correct `tls_cert` and `tls_key` in {}", config.display())]
    Tls {
        /// The topology file.
        config: PathBuf,
        /// The TLS error.
        cause: TlsError,
    },
}

impl ProxyEndpoint {
    /// Creates a proxy with routes to the nodes of a data directory.
    pub fn new(world: &World, topology: &Topology, data_dir: &DataDir) -> Self {
        let endpoint = Self {
            nodes: ProxyTargets::new(world),
            operator: OnceLock::new(),
            api_faults: topology.test_clock.then(Arc::default),
            leader_preference: None,
        };
        endpoint.update(data_dir);
        endpoint
    }

    /// Makes the proxy prefer each Region's leader, unless the nodes are on several hosts. This needs a supervisor,
    /// which tells the proxy about injected faults.
    pub fn preferring_leaders(mut self, topology: &Topology) -> Self {
        let preference = LeaderPreference::new(topology.timing().election_timeout());
        self.leader_preference = (!topology.is_multi_host()).then(|| Arc::new(preference));
        self
    }

    /// Listens at the topology's address. The endpoint runs until the returned server is dropped.
    pub async fn listen(
        &self,
        world: &World,
        topology: &Topology,
        config: &Path,
        console: Option<Arc<dyn ConsoleHandler>>,
        control: Arc<dyn ControlApi>,
    ) -> Result<Server, ProxyEndpointError> {
        keyrum_server::warm_up();
        let addr = SocketAddr::new(topology.bind, topology.port);
        let no_hooks = None;

        // Use the cluster's default consistency for reads. A node's own default may differ, but applies only to clients
        // that call it directly.
        let proxy = Proxy::new(self.nodes.clone(), ProxyTimeouts::default(), no_hooks)
            .with_default_read_mode(topology.reads())
            .with_leader_preference(self.leader_preference.clone());
        let tls = api_tls(topology).map_err(|cause| ProxyEndpointError::Tls { config: config.to_owned(), cause })?;
        let proxy = proxy.with_console(console).with_control(control).with_tls_metrics(tls.clone());
        let proxy = match &self.api_faults {
            Some(api_faults) => proxy.with_api_faults(api_faults.clone()),
            None => proxy,
        };
        // Each node enforces request quotas separately, so a quota holds only if one node receives all of a Region's
        // requests.
        let proxy = if topology.emulation.quota_factor().is_some() { proxy.with_single_node_routing() } else { proxy };

        Server::start(world, &addr.to_string(), proxy, api_options(topology, tls))
            .await
            .map_err(|cause| ProxyEndpointError::CannotListen { addr, config: config.to_owned(), cause })
    }

    /// Updates the routes to match the nodes that the data directory currently lists.
    pub fn update(&self, data_dir: &DataDir) {
        if self.operator.get().is_none()
            && let Ok(Some(operator)) = discovery::load_operator(data_dir)
        {
            self.operator.get_or_init(|| operator);
        }
        self.nodes.set(routes(data_dir, self.operator.get()));
    }

    /// Updates routing with every node's current readiness.
    pub async fn refresh(&self) {
        self.nodes.refresh().await;
    }
}

/// Returns the routes to the nodes that a data directory records.
pub fn routes(data_dir: &DataDir, operator: Option<&Arc<OperatorConnector>>) -> Vec<(Region, Vec<ProxyTarget>)> {
    let regions = data_dir.manifest().regions.iter().map(|region| {
        let nodes = region.nodes.iter().map(|node| {
            let name = NodeName { region: region.name.clone(), id: node.id };
            // A missing token is harmless, because a node whose token cannot be read does not start either.
            let token = std::fs::read_to_string(data_dir.admin_token_file(&name));
            ProxyTarget {
                id: Some(node.id),
                addr: node.api_address(),
                token: token.ok().map(|token| ProxyToken::from_admin_token(&token)),
                mutual_tls: operator.cloned().map(|operator| MutualTls { operator, node: name }),
            }
        });
        (region.name.clone(), nodes.collect())
    });
    regions.collect()
}
