//! Everything from which a node is assembled. A real node reads it from its data directory and topology; the simulator
//! fills it with simulated parts.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyrum_audit::AuditTarget;
use keyrum_consensus::GroupConfig;
use keyrum_crypto::DomainKeyring;
use keyrum_endpoint::EndpointSettings;
use keyrum_endpoint::console::ConsoleHandler;
use keyrum_peers::{Links, NodeName};
use keyrum_runtime::World;
use keyrum_server::HostRoutes;
use keyrum_server::http::Options;
use keyrum_service::{RemoteRegionConfig, Settings};
use keyrum_store::StoreConfig;

use super::{StartCounter, Storage};

/// The parts and settings of one node.
pub struct Blueprint {
    /// The node's name.
    pub name: NodeName,
    /// The ID of the node's process. A simulated node has none.
    pub process_id: Option<u32>,
    /// The node's clock, randomness, network and tasks.
    pub world: World,
    /// Like `world`, but with the network from which the node connects to its peers.
    pub peers_world: World,
    /// The node's disk and store directory.
    pub storage: Arc<Storage>,
    /// The configuration of the node's store.
    pub store: StoreConfig,
    /// The file with the initial state of a node that was restored from a backup.
    pub restored_state: Option<PathBuf>,
    /// The file that shows that this founding node has never participated in Raft, if it exists.
    pub founder_marker: Option<PathBuf>,
    /// The count of the node's starts, which is kept outside the store.
    pub start_counter: Arc<dyn StartCounter>,
    /// Whether the node is the only node of its Region.
    pub is_only_node: bool,
    /// The Region's domain key, the root key that encrypts all of the Region's secrets.
    pub keyring: DomainKeyring,
    /// The file of the domain key, for error messages.
    pub key_file: PathBuf,
    /// The configuration of the node's Raft group.
    pub group: GroupConfig,
    /// The node's connections to its peers.
    pub links: Links,
    /// How long `eventual` reads may lag.
    pub propagation_delay: Duration,
    /// The keys and the address lookup with which the node communicates with other Regions.
    pub remote_regions: RemoteRegionConfig,
    /// The settings of the KMS operations.
    pub service: Settings,
    /// The destination of the node's audit records, if it writes any.
    pub audit: Option<AuditTarget>,
    /// The settings of the node's KMS endpoint.
    pub endpoint: EndpointSettings,
    /// The web console, if the node serves one.
    pub console: Option<Arc<dyn ConsoleHandler>>,
    /// The listener of the KMS API.
    pub api: (SocketAddr, Options),
    /// The listener of the admin API.
    pub admin: (SocketAddr, Options),
    /// The token that the admin API requires on a single-host cluster.
    pub admin_token: String,
    /// The only data directory whose commands the admin API accepts. Standalone nodes accept those of any copy.
    pub admin_directory: Option<crate::data::FileId>,
    /// On a multi-host cluster, the admin API routes that act on the whole host instead of one node.
    pub host_routes: Option<HostRoutes>,
    /// Ports that a previous process of the node may still hold.
    pub ports: Vec<SocketAddr>,
}
