//! The endpoint in front of nodes that are processes: that of `cluster up`, and `keyrum endpoint`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use keyrum_node::assembly::{api_options, api_tls};
use keyrum_node::data::DataFolder;
use keyrum_node::topology::Topology;
use keyrum_peers::{NodeName, Operator};
use keyrum_runtime::{World, lock};
use keyrum_server::answers::Answers;
use keyrum_server::console::Console;
use keyrum_server::http::{ProxyToken, Server, TlsError};
use keyrum_server::{NodeAt, Nodes, Protected, Proxy, ProxyWaits};
use keyrum_types::Region;

use crate::reach;

/// What the endpoint for all Regions knows of the nodes.
pub(crate) struct Front {
    nodes: Nodes,
    url: String,
    /// The bound address.
    pub(crate) addr: SocketAddr,
    scheme: &'static str,
    shown: Mutex<Option<Shown>>,
    /// Its faults; only a test cluster's has any.
    pub(crate) answers: Option<Arc<Answers>>,
}

/// What nodes of a cluster of several machines are shown.
struct Shown {
    operator: Arc<Operator>,
    /// What the files held that it was read from.
    content: [Vec<u8>; 2],
}

/// Why there is no endpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrontError {
    /// Its port cannot be had.
    #[error("cannot listen on {addr} ({cause}): choose another `port` (0 takes a free one) or `bind` in {}", config.display())]
    CannotListen {
        /// Which address.
        addr: SocketAddr,
        /// The topology file.
        config: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// Its certificate cannot be used.
    #[error("{cause}; correct `tls_cert` and `tls_key` in {}", config.display())]
    Tls {
        /// The topology file.
        config: PathBuf,
        /// What is wrong.
        cause: TlsError,
    },
}

impl Front {
    /// Listens where the topology says. The endpoint lives as long as the server that comes back.
    pub(crate) async fn start(
        world: &World,
        topology: &Topology,
        folder: &DataFolder,
        config: &Path,
        console: Option<Arc<Console>>,
    ) -> Result<(Self, Server), FrontError> {
        keyrum_server::warm_up();
        let nodes = Nodes::new(world);
        let addr = SocketAddr::new(topology.bind, topology.port);
        // Nodes may be told otherwise, for those who ask them directly.
        let proxy =
            Proxy::new(nodes.clone(), ProxyWaits::default(), None).reading(topology.reads());
        let tls = api_tls(topology).map_err(|cause| FrontError::Tls {
            config: config.to_owned(),
            cause,
        })?;
        let proxy = proxy.with_console(console);
        let proxy = proxy.showing(tls.clone());
        let answers = topology.test_clock.then(Arc::<Answers>::default);
        let proxy = match &answers {
            Some(answers) => proxy.with_answers(answers.clone()),
            None => proxy,
        };
        let proxy = match topology.request_quotas {
            true => proxy.counting(),
            false => proxy,
        };
        let server = Arc::new(proxy)
            .serve(world, &addr.to_string(), api_options(topology, tls))
            .await
            .map_err(|cause| FrontError::CannotListen {
                addr,
                config: config.to_owned(),
                cause,
            })?;
        let front = Self {
            nodes,
            url: format!("{}://{}", topology.scheme(), server.local_addr()),
            addr: server.local_addr(),
            scheme: topology.scheme(),
            shown: Mutex::default(),
            answers,
        };
        front.update(folder);
        Ok((front, server))
    }

    /// Passes requests on to the nodes that the folder has now.
    pub(crate) fn update(&self, folder: &DataFolder) {
        let shown = self.shown(folder);
        self.nodes.set(nodes_of(folder, shown.as_ref()));
    }

    /// What it shows to nodes of a cluster of several machines: the certificate that lies there now, or the former one
    /// while that cannot be read.
    fn shown(&self, folder: &DataFolder) -> Option<Arc<Operator>> {
        let files = ["operator.pem", "authority.pem"].map(|name| folder.certs().join(name));
        let content = files.map(|file| std::fs::read(file).unwrap_or_default());
        let mut shown = lock(&self.shown);
        if !matches!(&*shown, Some(former) if former.content == content)
            && let Ok(Some(operator)) = reach::operator(folder)
        {
            *shown = Some(Shown { operator, content });
        }
        shown.as_ref().map(|shown| shown.operator.clone())
    }

    /// Updates routing with every node's current readiness.
    pub(crate) async fn refresh(&self) {
        self.nodes.refresh().await;
    }

    /// What URLs of the API begin with.
    pub(crate) fn scheme(&self) -> &'static str {
        self.scheme
    }

    /// Where clients find it.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }
}

/// Where the nodes are that the folder has now.
fn nodes_of(folder: &DataFolder, operator: Option<&Arc<Operator>>) -> Vec<(Region, Vec<NodeAt>)> {
    let regions = folder.record().regions.iter().map(|region| {
        let nodes = region.nodes.iter().map(|node| {
            let name = NodeName {
                region: region.name.clone(),
                id: node.id,
            };
            // A node whose token cannot be read does not start either.
            let token = std::fs::read_to_string(folder.admin_token(&name));
            NodeAt {
                addr: node.api_at(),
                token: token.ok().map(|token| ProxyToken::of_node(&token)),
                protected: operator.cloned().map(|by| Protected { by, node: name }),
            }
        });
        (region.name.clone(), nodes.collect())
    });
    regions.collect()
}
