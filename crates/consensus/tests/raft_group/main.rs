//! Tests of Raft groups whose nodes run in one process, with mutual TLS over an in-memory network.
//!
//! The quick tests use simulated disks and a paused clock, so that a busy machine causes no election or timeout.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_consensus::{Group, GroupConfig, ProposeError, ReadError, ReadMode, Role, StartError, Timing};
use keyrum_http_fixtures::world_with_running_clock;
use keyrum_peers::faults::{Direction, Fault, FaultScope, Faults, NodeFaultRequest};
use keyrum_peers::{DomainKeyIdentity, Links, ProcessDiskScheduler, certs};
use keyrum_runtime::{Blocking, SimulatedDiskLatency, World, lock, with_request_deadline};
use keyrum_state::{Caller, Command, Event, FEATURE_LEVEL_SUPPORTED, KeyRef, MaterialVersion, command};
use keyrum_store::{FailingDisk, RealDisk, SimDisk, Store, StoreConfig};
use keyrum_types::{AccountId, KeyId, KeySpec, KeyUsage, MaterialId, NodeId, Origin, Region, SealedMaterial};
use tokio::time::{Instant, sleep, timeout};

mod bootstrap;
mod broken_connections;
mod data_loss;
mod failover;
mod progress;
mod readiness;
mod timing;

const CLUSTER: &str = "test-cluster";

/// The fingerprint of the Region's domain key.
const DOMAIN_KEY: [u8; 8] = [7; 8];
const WRONG_DOMAIN_KEY: [u8; 8] = [8; 8];
/// The ID of a learner that never runs.
const ABSENT_NODE: NodeId = 9;

fn region() -> Region {
    "us-east-1".parse().unwrap()
}

fn account() -> AccountId {
    "000000000000".parse().unwrap()
}

fn caller() -> Caller {
    Caller::root(&"us-east-1".parse().unwrap(), account())
}

fn key_id(number: u64) -> KeyId {
    let mut random = [0; 16];
    random[8..].copy_from_slice(&number.to_be_bytes());
    KeyId::multi_region(random)
}

fn create_key_command(number: u64) -> Command {
    Command::CreateKey(command::CreateKey {
        key: key_id(number),
        spec: KeySpec::SymmetricDefault,
        usage: KeyUsage::EncryptDecrypt,
        origin: Origin::AwsKms,
        description: format!("key {number}"),
        policy: None,
        bypass_lockout_check: false,
        tags: Vec::new(),
        material: Some(MaterialVersion { id: MaterialId([7; 32]), sealed: SealedMaterial(vec![1; 76].into()) }),
    })
}

fn addr_of(node: NodeId) -> String {
    format!("127.0.0.{node}:4600")
}

/// The parts of a node that survive its restarts.
struct Host {
    world: World,
    faults: Arc<Faults>,
    disk: Mutex<SimDisk>,
    disk_latency: &'static SimulatedDiskLatency,
}

impl Host {
    fn new(mut world: World) -> Self {
        let disk_latency =
            Box::leak(Box::new(SimulatedDiskLatency { healthy_sync_ms: 1.into(), ..Default::default() }));
        world.blocking = Blocking::Slowed(disk_latency);
        let faults = Faults::new(&region(), world.entropy.clone());
        Self { world, faults, disk: Mutex::default(), disk_latency }
    }
}

/// The directory, addresses and settings from which a test starts the nodes of one Region.
struct Cluster {
    dir: tempfile::TempDir,
    peers: BTreeMap<NodeId, String>,
    snapshot_every: u64,
    /// Whether the nodes start as if each ran on its own host.
    is_multi_host: bool,
    timing: Timing,
    has_real_disks: bool,
    store: StoreConfig,
    hosts: BTreeMap<NodeId, Host>,
}

impl Cluster {
    /// Prepares `nodes` initial members, which take a snapshot every `snapshot_every` entries. Two more node IDs get
    /// certificates and hosts, so that a test can add them later.
    fn new(nodes: u64, snapshot_every: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let world = world_with_running_clock();
        let peers = (1..=nodes).map(|node| (node, addr_of(node))).collect();
        let cluster = Self {
            dir,
            peers,
            snapshot_every,
            is_multi_host: false,
            timing: Timing::default(),
            has_real_disks: false,
            store: StoreConfig::default(),
            hosts: (1..=nodes + 2).map(|node| (node, Host::new(world.clone()))).collect(),
        };
        let names: Vec<_> = (1..=nodes + 2).map(|node| (region(), node)).collect();
        certs::ensure(&cluster.certs(), CLUSTER, &names).unwrap();
        cluster
    }

    /// Prepares `nodes` initial members, with a snapshot interval that most tests never reach.
    fn with_nodes(nodes: u64) -> Self {
        let snapshot_every = 1000;
        Self::new(nodes, snapshot_every)
    }

    /// Prepares members whose stores have real files and threads, which need a running clock.
    fn on_real_disks(nodes: u64) -> Self {
        Self { has_real_disks: true, ..Self::with_nodes(nodes) }
    }

    fn certs(&self) -> std::path::PathBuf {
        self.dir.path().join("certs")
    }

    fn config(&self, node: NodeId) -> GroupConfig {
        let listen = self.peers.get(&node).cloned().unwrap_or("127.0.0.1:0".to_owned());
        GroupConfig {
            cluster_id: CLUSTER.to_owned(),
            region: region(),
            node,
            listen,
            peers: self.peers.clone(),
            remote_regions: BTreeMap::new(),
            bootstrap: self.peers.contains_key(&node),
            snapshot_every: self.snapshot_every,
            timing: self.timing,
            rebuilds_past_states: false,
        }
    }

    async fn start(&self, node: NodeId) -> Group {
        let config = self.config(node);
        self.start_with_domain_key(config, DOMAIN_KEY).await.unwrap()
    }

    /// Starts a node whose domain key has this fingerprint.
    async fn start_with_domain_key(&self, config: GroupConfig, fingerprint: [u8; 8]) -> Result<Group, StartError> {
        let node = config.node;
        let host = &self.hosts[&node];
        let mut world = host.world.clone();
        let disk = if self.has_real_disks {
            world.blocking = Blocking::Threads;
            FailingDisk::wrap(RealDisk::shared(), host.faults.disk().clone())
        } else {
            lock(&host.disk).scheduled_by(ProcessDiskScheduler::new(host.disk_latency)).shared()
        };
        let dir = self.dir.path().join(format!("node-{node}"));
        let store = Store::open(disk, &dir, self.store.clone()).unwrap();

        let domain_key = DomainKeyIdentity {
            fingerprint: keyrum_types::Fingerprint(fingerprint),
            file: format!("key-of-{node}").into(),
        };
        let links = Links::mutual_tls(&self.certs(), CLUSTER, &region(), node, World::real().clock).unwrap();
        let links = links.with_domain_key(domain_key).with_faults(host.faults.clone());
        if self.is_multi_host {
            Group::start_multi_host(config, world, store, links).await
        } else {
            Group::start(config, world, store, links).await
        }
    }

    fn inject(&self, node: NodeId, fault: Fault) {
        let host = &self.hosts[&node];
        match fault {
            Fault::SlowDisk { by_ms } if !self.has_real_disks => {
                host.disk_latency.healthy_sync_ms.fetch_add(by_ms, Ordering::Relaxed);
            }
            Fault::SyncFails { after } if !self.has_real_disks => lock(&host.disk).fail_sync_after(after),
            fault => {
                host.faults.inject(NodeFaultRequest { number: None, fault, for_ms: None }).unwrap();
            }
        }
    }

    /// Replaces the simulated disk of a stopped node.
    fn replace_disk(&self, node: NodeId, disk: SimDisk) {
        *lock(&self.hosts[&node].disk) = disk;
    }

    async fn start_all(&self) -> Vec<Group> {
        let mut groups = Vec::new();
        for node in self.peers.keys() {
            groups.push(self.start(*node).await);
        }
        for group in &groups {
            group.ready().await.unwrap();
        }
        groups
    }
}

/// Creates the key with this number, and returns the log index of its entry.
async fn create_key(group: &Group, number: u64) -> Result<u64, ProposeError> {
    let now = keyrum_http_fixtures::world().clock.now();
    let result = group.propose(Some(caller()), now, create_key_command(number)).await?;
    result.outcome.unwrap();
    Ok(result.index)
}

fn has_key(state: &keyrum_state::State, number: u64) -> bool {
    state.key(KeyRef { account: account(), id: key_id(number) }).is_some()
}

/// Waits until `condition` holds, and panics after 20 seconds.
async fn eventually(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition().await {
        assert!(Instant::now() < deadline, "not within 20 s: {description}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the position of the leader in `groups`.
fn leader(groups: &[Group]) -> usize {
    groups.iter().position(Group::is_leader).expect("one of the nodes is the leader")
}

/// Catches a lost command or a stale linearizable read on any node, and data that a restart loses.
#[tokio::test(start_paused = true)]
async fn any_node_serves_writes_and_reads_and_data_survives_a_restart() {
    write_read_and_restart(&Cluster::with_nodes(3)).await;
}

/// Catches a lost command or a stale read that needs a race between threads, and data that real files lose.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extended_data_survives_a_restart_with_real_files_and_threads() {
    write_read_and_restart(&Cluster::on_real_disks(3)).await;
}

async fn write_read_and_restart(cluster: &Cluster) {
    let groups = cluster.start_all().await;
    for number in 0..30 {
        let group = &groups[number as usize % 3];
        create_key(group, number).await.unwrap();
        // Read from the other two nodes, each in one mode.
        for (mode, offset) in [(ReadMode::Linearizable, 1), (ReadMode::Lease, 2)] {
            let reader = &groups[(number as usize + offset) % 3];
            assert!(has_key(&reader.read(mode).await.unwrap(), number), "{mode:?} key {number}");
        }
    }
    // All nodes have the same state.
    let digest = groups[0].read(ReadMode::Linearizable).await.unwrap().digest();
    for group in &groups {
        let state = group.read(ReadMode::Linearizable).await.unwrap();
        assert_eq!(state.digest(), digest);
    }
    // The state and the history survive a restart of all nodes.
    for group in &groups {
        group.shutdown().await;
    }
    drop(groups);
    let groups = cluster.start_all().await;
    for group in &groups {
        let state = group.read(ReadMode::Linearizable).await.unwrap();
        assert!((0..30).all(|number| has_key(&state, number)));
        assert_eq!(state.digest(), digest);
        let rows_max = 1000;
        let history = group.history(0, rows_max).await.unwrap();
        let events = history.iter().flat_map(|entry| &entry.events);
        let created = events.filter(|event| matches!(event, Event::KeyCreated { .. }));
        assert_eq!(created.count(), 30);
    }
}

/// Catches a leader that stops without transferring its leadership, and a group that is unavailable afterwards.
#[tokio::test(start_paused = true)]
async fn leadership_is_handed_over_on_shutdown() {
    let cluster = Cluster::with_nodes(3);
    let mut groups = cluster.start_all().await;
    create_key(&groups[0], 1).await.unwrap();
    let old_leader = groups.remove(leader(&groups));
    old_leader.shutdown().await;
    assert!(groups.iter().any(|group| *group.leader().borrow() != Some(old_leader.node())));
    create_key(&groups[0], 2).await.unwrap();
    assert!(has_key(&groups[1].read(ReadMode::Linearizable).await.unwrap(), 2));
}

/// Catches a request that succeeds without a quorum, and one that ignores its caller's earlier deadline.
#[tokio::test(start_paused = true)]
async fn without_a_quorum_requests_fail_at_their_deadline() {
    let cluster = Cluster::with_nodes(3);
    let mut groups = cluster.start_all().await;
    create_key(&groups[0], 1).await.unwrap();
    let leading = groups.remove(leader(&groups));
    for group in groups.drain(..) {
        group.shutdown().await;
    }
    // Requests with a short deadline fail before a concurrent read with the default deadline does.
    let with_short_deadlines = async {
        let deadline = || Instant::now() + Duration::from_millis(300);
        let read = with_request_deadline(deadline(), leading.read(ReadMode::Linearizable)).await;
        assert_eq!(read.unwrap_err(), ReadError::NoQuorum);
        assert!(with_request_deadline(deadline(), create_key(&leading, 3)).await.is_err());
    };
    let mut with_default_deadline = std::pin::pin!(leading.read(ReadMode::Linearizable));
    tokio::select! {
        biased;
        () = with_short_deadlines => {}
        _ = &mut with_default_deadline => panic!("the default deadline came before the callers' deadlines"),
    }

    // Requests with the default deadline fail too, and only a local read still succeeds.
    let (read, proposed) = tokio::join!(with_default_deadline, create_key(&leading, 2));
    assert_eq!(read.unwrap_err(), ReadError::NoQuorum);
    let error = proposed.unwrap_err();
    assert!(matches!(error, ProposeError::OutcomeUnknown | ProposeError::NoQuorum), "{error}");
    assert!(has_key(&leading.read(ReadMode::Local).await.unwrap(), 1));
}

/// Catches a snapshot that does not compact the log, does not install on a node that lags, or
/// loses the history of a key.
#[tokio::test(start_paused = true)]
async fn snapshots_compact_the_log_and_install_on_a_lagging_node() {
    let (nodes, snapshot_every) = (3, 50);
    let cluster = Cluster::new(nodes, snapshot_every);
    let mut groups = cluster.start_all().await;
    for number in 0..10 {
        create_key(&groups[0], number).await.unwrap();
    }
    // Stop a follower, and compact the log past the entries that it misses.
    let lagging = groups.remove((leader(&groups) + 1) % 3);
    let lagging_node = lagging.node();
    lagging.shutdown().await;
    drop(lagging);
    for number in 10..300 {
        create_key(&groups[0], number).await.unwrap();
    }
    for group in &groups {
        group.snapshot().await.unwrap();
    }
    eventually("the log is compacted", async || {
        groups.iter().all(|group| group.status().purged.is_some_and(|purged| purged > 100))
    })
    .await;
    // The follower catches up from a snapshot, and then fetches the history that it skipped.
    let restarted = cluster.start(lagging_node).await;
    restarted.ready().await.unwrap();
    let state = restarted.read(ReadMode::Linearizable).await.unwrap();
    assert!((0..300).all(|number| has_key(&state, number)));
    assert_eq!(state.digest(), groups[0].read(ReadMode::Linearizable).await.unwrap().digest());
    assert!(restarted.snapshots_begun() > 0);
    eventually("the gap in the history is filled", async || restarted.history_begins() == 0).await;
    let rows_max = 10_000;
    let history = restarted.history(0, rows_max).await.unwrap();
    assert_eq!(history.iter().filter(|entry| entry.command == "CreateKey").count(), 300);
}

/// Catches a Region that grows faster than its snapshot interval, so that a restart has to replay almost its whole log.
#[tokio::test(start_paused = true)]
async fn a_growing_region_takes_snapshots() {
    let (nodes, snapshot_every) = (1, 50);
    let cluster = Cluster::new(nodes, snapshot_every);
    let group = cluster.start(1).await;
    group.ready().await.unwrap();
    for number in 0..400 {
        create_key(&group, number).await.unwrap();
    }
    eventually("a snapshot covers most of the log", async || group.status().snapshot > Some(300)).await;
}

/// Catches a node that cannot join or leave a running group.
#[tokio::test(start_paused = true)]
async fn nodes_join_as_learners_are_promoted_and_removed() {
    let cluster = Cluster::with_nodes(3);
    let groups = cluster.start_all().await;
    create_key(&groups[0], 1).await.unwrap();
    // Add and promote node 4 through a follower, which forwards the changes.
    let new_node = cluster.start(4).await;
    let receiving_node = &groups[(leader(&groups) + 1) % 3];
    receiving_node.add_learner(4, new_node.peer_addr().to_string(), None).await.unwrap();
    eventually("the learner has the key", async || has_key(&new_node.state(), 1)).await;
    assert_eq!(new_node.status().role, Role::Learner);
    receiving_node.promote(4, None).await.unwrap();
    eventually("every node lists four voters", async || {
        groups.iter().chain([&new_node]).all(|group| group.status().voters == [1, 2, 3, 4])
    })
    .await;
    // The leader removes itself.
    let removed = leader(&groups);
    groups[removed].remove(groups[removed].node(), None).await.unwrap();
    let rest: Vec<_> = groups.iter().enumerate().filter(|(at, _)| *at != removed).map(|(_, group)| group).collect();
    eventually("another node leads", async || rest.iter().chain([&&new_node]).any(|group| group.is_leader())).await;
    create_key(rest[0], 2).await.unwrap();
    assert_eq!(rest[0].status().voters.len(), 3);
}

/// Catches two removals that both act on the membership that they checked, a late addition that undoes a removal, and
/// a repeated request that fails although its first copy succeeded.
#[tokio::test(start_paused = true)]
async fn a_change_applies_only_to_the_membership_that_was_checked() {
    // The leader receives the changes, and then a follower that forwards them.
    for offset in [0, 1] {
        let cluster = Cluster::with_nodes(4);
        let groups = cluster.start_all().await;
        create_key(&groups[0], 1).await.unwrap();
        let [leading, receiver, one, other] = [0, offset, 2, 3].map(|nth| &groups[(leader(&groups) + nth) % 4]);
        eventually("the feature level is raised", async || leading.raise_feature_level().await).await;
        receiver.read(ReadMode::Linearizable).await.unwrap();
        let superseded = Err(keyrum_consensus::MembershipError::Superseded);

        let checked = leading.status().membership_id;
        assert_eq!(receiver.remove(one.node(), checked).await, Ok(()));
        assert_eq!(receiver.remove(other.node(), checked).await, superseded);
        assert_eq!(receiver.remove(one.node(), checked).await, Ok(()));

        let checked = leading.status().membership_id;
        assert_eq!(receiver.remove(ABSENT_NODE, checked).await, Ok(()));
        assert_eq!(receiver.add_learner(ABSENT_NODE, addr_of(ABSENT_NODE), checked).await, superseded);
        assert_eq!(leading.status().members().len(), 3);
    }
}

/// Catches the promotion of a node that was never reached. A quorum could then depend on it, and a group of one could
/// not even remove it again.
#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_catch_up_is_not_promoted() {
    for nodes in [1, 3] {
        let cluster = Cluster::with_nodes(nodes);
        let groups = cluster.start_all().await;
        create_key(&groups[0], 1).await.unwrap();
        // Send the changes to the leader, and then to a follower that forwards them, if there is one.
        for receiving_node in [leader(&groups), (leader(&groups) + 1) % groups.len()] {
            let receiving_node = &groups[receiving_node];
            receiving_node.add_learner(ABSENT_NODE, addr_of(ABSENT_NODE), None).await.unwrap();
            let promoted = timeout(Duration::from_secs(1), receiving_node.promote(ABSENT_NODE, None)).await;
            assert!(promoted.is_err(), "{nodes} nodes: {promoted:?}");
            let status = groups[leader(&groups)].status();
            assert_eq!((status.voters.len() as u64, status.learners), (nodes, vec![ABSENT_NODE]));
            receiving_node.remove(ABSENT_NODE, None).await.unwrap();
            let rejected = receiving_node.promote(ABSENT_NODE, None).await.unwrap_err().to_string();
            assert!(rejected.contains("not a member"), "{rejected}");
        }
        create_key(&groups[0], 2).await.unwrap();
    }
}

/// Catches a node with the wrong domain key that starts, joins or keeps running, and a group that such a node disrupts.
#[tokio::test(start_paused = true)]
async fn a_node_with_another_domain_key_does_not_join() {
    let cluster = Cluster::with_nodes(3);
    let groups = cluster.start_all().await;
    create_key(&groups[0], 1).await.unwrap();
    let assert_names_both_keys = |message: &str| {
        for phrase in ["key-of-4", "0707070707070707", "0808080808080808"] {
            assert!(message.contains(phrase), "{phrase} is not in: {message}");
        }
    };
    // A node with the wrong key fails to start if it reaches a peer.
    let config = cluster.config(4);
    let rejected = cluster.start_with_domain_key(config.clone(), WRONG_DOMAIN_KEY).await;
    assert_names_both_keys(
        &rejected.err().expect("the start fails, because a peer has another domain key").to_string(),
    );

    // If neither node has data, neither knows which key is right, so the node that starts later fails.
    let mut waiting = cluster.config(5);
    waiting.peers.clear();
    let waiting = cluster.start_with_domain_key(waiting, DOMAIN_KEY).await.unwrap();
    let mut with_one_peer = config.clone();
    with_one_peer.peers = BTreeMap::from([(5, waiting.peer_addr().to_string())]);
    let rejected = cluster.start_with_domain_key(with_one_peer, WRONG_DOMAIN_KEY).await;
    assert_names_both_keys(
        &rejected.err().expect("the start fails, because a peer has another domain key").to_string(),
    );
    assert_eq!(waiting.status().stopped, None);

    // This node reaches no peer at startup, so it detects the mismatch only when the leader connects.
    let mut without_peers = config;
    without_peers.listen = addr_of(4);
    without_peers.peers.clear();
    let mismatched = cluster.start_with_domain_key(without_peers.clone(), WRONG_DOMAIN_KEY).await;
    let mismatched = mismatched.unwrap();
    let receiving_node = &groups[(leader(&groups) + 1) % 3];
    let addr = mismatched.peer_addr().to_string();
    receiving_node.add_learner(4, addr.clone(), None).await.unwrap();
    let stopped = timeout(Duration::from_secs(10), mismatched.stopped()).await;
    assert_names_both_keys(&stopped.expect("the node stops once the leader connects to it").to_string());
    assert_eq!(mismatched.state().total_keys(), 0);
    mismatched.shutdown().await;
    drop(mismatched);
    for group in groups.iter().chain([&waiting]) {
        assert_eq!(group.status().stopped, None);
    }
    create_key(&groups[1], 2).await.unwrap();

    // With the Region's domain key, the same node joins normally.
    let corrected = cluster.start_with_domain_key(without_peers, DOMAIN_KEY).await.unwrap();
    receiving_node.add_learner(4, addr, None).await.unwrap();
    receiving_node.promote(4, None).await.unwrap();
    eventually("the node has the keys", async || has_key(&corrected.state(), 1) && has_key(&corrected.state(), 2))
        .await;
}

/// Catches a leader that raises the feature level while a voter is down or a learner is unreachable, and a leader that
/// does not raise it once all members have responded.
#[tokio::test(start_paused = true)]
async fn the_feature_level_waits_for_unreachable_members() {
    let cluster = Cluster::with_nodes(3);
    let mut groups = cluster.start_all().await;
    let offline = groups.remove((leader(&groups) + 1) % 3);
    let node = offline.node();
    offline.shutdown().await;
    drop(offline);
    let assert_level_unchanged = async || {
        let leading = &groups[leader(&groups)];
        let before = leading.state().feature_level();
        assert!(!leading.raise_feature_level().await);
        let state = leading.read(ReadMode::Linearizable).await.unwrap();
        assert_eq!((before, state.feature_level()), (1, 1));
    };
    assert_level_unchanged().await;

    // The voter is back, but now a learner accepts connections and never responds.
    let restarted = cluster.start(node).await;
    restarted.ready().await.unwrap();
    let unresponsive = cluster.hosts[&node].world.network.listen("127.0.0.1:0").await.unwrap();
    let addr = unresponsive.local_addr().unwrap().to_string();
    groups[0].add_learner(ABSENT_NODE, addr, None).await.unwrap();
    assert_level_unchanged().await;
    groups[0].remove(ABSENT_NODE, None).await.unwrap();

    let all: Vec<_> = groups.iter().chain([&restarted]).collect();
    eventually("the feature level is raised", async || {
        let leading = all.iter().find(|group| group.is_leader());
        match leading {
            Some(leading) => leading.raise_feature_level().await,
            None => false,
        }
    })
    .await;
    for group in all {
        let state = group.read(ReadMode::Linearizable).await.unwrap();
        assert_eq!(state.feature_level(), FEATURE_LEVEL_SUPPORTED);
    }
}
