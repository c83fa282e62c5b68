//! Sends one HTTP request to a node, either directly or through the routing of the cluster's endpoint. The *endpoint*
//! is the proxy that applications call, which forwards each request to a node of the right Region.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use hyper::{Request, Response};
use keyrum_endpoint::{Proxy, ProxyTarget, ProxyTargets, ProxyTimeouts};
use keyrum_runtime::World;
use keyrum_server::http::client;
use keyrum_server::http::{Handler as _, IncomingRequest};
use keyrum_server::paths::RESOLVE_NAMES_HEADER;
use tokio::time::timeout;

use super::cluster_map::{ClusterMap, NodeLocation};
use crate::experiment::{Cause, Outcome};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits for a response by default. A node responds within 5 s, unless it is generating an RSA key
/// pair.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(7);

/// A machine on which clients run. It has its own instance of the endpoint's router, so that a client's request takes
/// the path of an SDK's request without a further network hop.
pub struct ClientHost {
    pub(crate) world: World,
    /// The cluster's Regions and nodes.
    pub cluster: Rc<ClusterMap>,
    router: Router,
    /// The router of the requests that only ask for names. It alone authenticates to the nodes as a proxy.
    name_router: Router,
}

#[derive(Default)]
struct Router {
    /// It is created on first use, because it starts a task on the host's runtime.
    proxy: OnceCell<(ProxyTargets, Proxy)>,
    /// The version of the cluster map that the router was last configured with.
    version: Cell<u64>,
}

impl ClientHost {
    /// Returns a host that reaches the cluster's nodes through `world`, which supplies the real or simulated network
    /// and clock.
    pub fn new(world: World, cluster: Rc<ClusterMap>) -> Rc<Self> {
        Rc::new(Self { world, cluster, router: Router::default(), name_router: Router::default() })
    }

    /// Sends a request through the endpoint's router.
    pub(super) async fn route(&self, request: Request<Bytes>) -> Response<Bytes> {
        let asks_names = request.headers().contains_key(RESOLVE_NAMES_HEADER);
        let router = if asks_names { &self.name_router } else { &self.router };
        let (nodes, proxy) = router.proxy.get_or_init(|| {
            let nodes = ProxyTargets::new(&self.world);
            let mut proxy = Proxy::new(nodes.clone(), ProxyTimeouts::default(), None);
            if self.cluster.has_quotas.get() {
                proxy = proxy.with_single_node_routing();
            }
            (nodes, proxy)
        });

        let cluster = &self.cluster;
        // Update the router's targets if the cluster's nodes have changed.
        if router.version.replace(cluster.version()) != cluster.version() {
            let region_targets = |(region, name): (usize, &String)| {
                let locations = cluster.nodes_of(region).into_iter().map(|node| cluster.location(region, node));
                let nodes = locations.filter_map(|location| {
                    let addr = cluster.address(location)?;
                    // A node would execute a request for names from an untrusted client, so it must get none.
                    if asks_names {
                        return cluster.trusted_routes.as_ref()?(addr);
                    }
                    Some(ProxyTarget { id: None, addr, token: None, mutual_tls: None })
                });
                Some((name.parse().ok()?, nodes.collect()))
            };
            nodes.set(cluster.regions.iter().enumerate().filter_map(region_targets).collect());
        }

        let (parts, body) = request.into_parts();
        let request = IncomingRequest {
            parts,
            body,
            id: Default::default(),
            received_at: self.world.clock.now(),
            client: Default::default(),
            has_hung_up: Default::default(),
        };
        let (parts, body) = proxy.handle(request).await.into_parts();
        let Ok(body) = body.collect().await;
        Response::from_parts(parts, body.to_bytes())
    }
}

/// A client's connection to the node that it called last.
#[derive(Default)]
pub(super) struct Connection(Option<(NodeLocation, client::Connection)>);

impl Connection {
    /// Sends a request to one node. If there is no response, the error states whether the request may have been
    /// executed.
    pub(super) async fn send(
        &mut self,
        host: &ClientHost,
        location: NodeLocation,
        request: Request<Bytes>,
        response_timeout: Duration,
    ) -> Result<Response<Bytes>, Outcome> {
        let reusable = self.0.take_if(|(to, open)| *to == location && open.is_reusable());
        self.0 = None;
        let Some(address) = host.cluster.address(location) else {
            return Err(Outcome::NotDone(Cause::other("there is no such node")));
        };
        let mut sender = match reusable {
            Some((_, sender)) => sender,
            None => match timeout(CONNECT_TIMEOUT, connect(&host.world, &address)).await {
                Ok(Ok(sender)) => sender,
                Ok(Err(error)) => return Err(Outcome::NotDone(Cause::Other(format!("cannot connect: {error}")))),
                Err(_) => {
                    return Err(Outcome::NotDone(Cause::other("the connection attempt timed out")));
                }
            },
        };

        let response_bytes_max = usize::MAX;
        let exchange = sender.send(request, response_bytes_max);
        match timeout(response_timeout, exchange).await {
            Ok(Ok(response)) => {
                self.0 = Some((location, sender));
                Ok(response)
            }
            Ok(Err(error)) => Err(Outcome::Unknown(Cause::other(error))),
            Err(_) => Err(Outcome::Unknown(Cause::other("no response in time"))),
        }
    }
}

async fn connect(world: &World, address: &str) -> std::io::Result<client::Connection> {
    let stream = world.network.connect(address).await?;
    client::Connection::open(stream).await.map_err(std::io::Error::other)
}
