//! Tests of bundles: the encrypted files, each opened with a generated code, that carry nodes' keys and certificates to
//! another host.

use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_types::Clock;

use super::*;
use crate::data::tests::lock_key_files;

const HOUR_MS: u64 = 3_600_000;

/// An entropy source that returns different bytes each time.
struct CountingEntropy(AtomicU64);

impl Entropy for CountingEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        for byte in bytes {
            let step = self.0.fetch_add(1, Ordering::Relaxed);
            *byte = (step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8;
        }
    }
}

/// A clock that is fixed at this Unix time, in milliseconds.
struct FixedClock(u64);

impl Clock for FixedClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(self.0)
    }
}

/// Returns a topology with two hosts, each of which runs one node of each of two Regions.
/// The first host has the nodes with ID 1. In each Region, a node's three ports count up from `base`.
fn topology_text(second_host: &str) -> String {
    let node = |id: u8, host: &str, base: u16| {
        let [api, peer, admin] = [base, base + 1, base + 2];
        format!("{{ id = {id}, address = \"{host}\", api = {api}, peer = {peer}, admin = {admin} }}")
    };
    let region = |name: &str, base: u16| {
        let nodes = [node(1, "10.0.0.1", base), node(2, second_host, base)].join(", ");
        format!("[[region]]\nname = \"{name}\"\nnodes = [{nodes}]\n")
    };
    let regions = region("us-east-1", 1) + &region("eu-west-1", 11);
    format!("credentials = \"any\"\nanybody_on_the_network = true\n{regions}")
}

/// A temporary directory that holds the data directories of several hosts and their bundles.
struct Hosts {
    dir: tempfile::TempDir,
    entropy: CountingEntropy,
}

impl Hosts {
    fn new(seed: u64) -> Self {
        Self { dir: tempfile::tempdir().unwrap(), entropy: CountingEntropy(seed.into()) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Saves `text` as the topology file `x.toml`, and claims the first host's data directory, `one`.
    fn claim_first_host(&self, text: &str) -> DataDir {
        let file = self.path("x.toml");
        std::fs::write(&file, text).unwrap();
        let topology = Topology::load(&file).unwrap();
        DataDir::claim_multi_host(&self.path("one"), &topology, text, &self.entropy).unwrap()
    }

    /// Writes a bundle for `nodes` to the file `to`. The bundle expires at `HOUR_MS`. Returns its code.
    fn bundle(&self, data_dir: &DataDir, nodes: &[&str], to: &str) -> String {
        let nodes: Vec<NodeName> = nodes.iter().map(|node| node.parse().unwrap()).collect();
        let until = UnixMillis(HOUR_MS);
        let (text, code) = data_dir.bundle(&nodes, until, &self.entropy).unwrap();
        data_dir.hand_over(&nodes).unwrap();
        std::fs::write(self.path(to), text).unwrap();
        code.to_display_string().to_string()
    }

    /// Unpacks the bundle `file` into the data directory `to`, at a time before the bundle expires.
    fn unpack(&self, file: &str, to: &str, code: &str) -> Result<DataDir, BundleError> {
        Bundle::read(&self.path(file), &self.path(to), &FixedClock(1))?.unpack(code, &self.entropy)
    }
}

fn names(nodes: &[NodeName]) -> Vec<String> {
    nodes.iter().map(NodeName::to_string).collect()
}

/// Catches a node that fails to start because a slow `cluster bundle` holds the directory.
#[test]
fn a_starting_node_waits_for_a_slow_command() {
    let hosts = Hosts::new(9);
    let locked = hosts.claim_first_host(&topology_text("10.0.0.2"));
    let topology = Topology::load(&hosts.path("x.toml")).unwrap();
    let starting = DataDir::read(&hosts.path("one")).unwrap();
    crate::ports::mock_host::release_after(crate::data::KILLED_PROCESS_WAIT * 3 / 2, locked);
    starting.update_addresses(&topology).unwrap();
}

/// Catches a host that lacks a file or has one that it must not have, especially the CA's private key. Also catches a
/// node that two hosts can run, secrets that other users can read, and an address that ignores a change in the
/// topology.
#[test]
fn each_host_gets_only_its_own_nodes() {
    let hosts = Hosts::new(1);
    let one = hosts.claim_first_host(&topology_text("10.0.0.2"));
    let code = hosts.bundle(&one, &["us-east-1/2", "eu-west-1/2"], "b");
    assert_eq!(names(&one.own_nodes()), ["us-east-1/1", "eu-west-1/1"]);
    drop(one);

    let two = hosts.unpack("b", "two", &code).unwrap();
    assert_eq!(names(&two.own_nodes()), ["us-east-1/2", "eu-west-1/2"]);
    assert!(!two.certs().join("authority.key").exists());
    // No unpacked file or directory has any permission for the group or for others.
    let mut pending_paths = vec![two.root().to_owned()];
    while let Some(path) = pending_paths.pop() {
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
        if path.is_dir() {
            pending_paths.extend(crate::data::directory_entries(&path));
        }
    }
    // Columns: the host's data directory, a node, and whether that host may run the node.
    for (root, node, is_own) in [
        ("one", "us-east-1/1", true),
        ("one", "us-east-1/2", false),
        ("two", "us-east-1/1", false),
        ("two", "us-east-1/2", true),
    ] {
        let result = DataDir::read_for_node(&hosts.path(root), &node.parse().unwrap());
        assert_eq!(result.is_ok(), is_own, "{root}, {node}");
        if let Err(error) = result {
            let message = error.to_string();
            assert!(message.contains("does not belong to this host"), "{message}");
        }
    }

    // One host has too little of the cluster to copy it.
    let copy = two.begin_copy(&hosts.path("copy"), &hosts.entropy, crate::data::CancelFlag::default());
    assert!(matches!(copy, Err(DataError::DataOnOtherHosts { .. })));

    // The second host changes its address. When the first host reopens its directory, it does not regain the bundled
    // nodes.
    let one = hosts.claim_first_host(&topology_text("two.test"));
    assert_eq!(names(&one.own_nodes()), ["us-east-1/1", "eu-west-1/1"]);
    let moved = Topology::load(&hosts.path("x.toml")).unwrap();
    let two = two.update_addresses(&moved).unwrap();
    let reread = DataDir::read(two.root()).unwrap();
    for data_dir in [&one, &two, &reread] {
        let region = "eu-west-1".parse().unwrap();
        assert_eq!(data_dir.peers(&region)[&2], "two.test:12");
    }
}

/// Catches a wrong, expired or corrupt bundle that changes a data directory, and errors that do not explain the cause.
#[test]
fn invalid_bundles_are_rejected() {
    let hosts = Hosts::new(1);
    let one = hosts.claim_first_host(&topology_text("10.0.0.2"));
    let code = hosts.bundle(&one, &["us-east-1/2"], "b");
    let message = |result: Result<DataDir, BundleError>| result.unwrap_err().to_string();
    // Unpack a bundle with another bundle's code.
    let other_code = hosts.bundle(&one, &["eu-west-1/2"], "c");
    assert!(message(hosts.unpack("b", "two", &other_code)).contains("the code that you entered is not the one"));
    assert!(!hosts.path("two").join("cluster.json").exists());

    // Read a bundle two hours after it expired.
    let late = Bundle::read(&hosts.path("b"), &hosts.path("two"), &FixedClock(3 * HOUR_MS));
    let late = late.err().unwrap().to_string();
    assert!(late.contains("expired 2h") && late.contains("bundle us-east-1/2"), "{late}");

    // Unpack a bundle in which a field name was changed.
    let bundle_text = std::fs::read_to_string(hosts.path("b")).unwrap();
    std::fs::write(hosts.path("d"), bundle_text.replace("about", "About")).unwrap();
    assert!(message(hosts.unpack("d", "two", &code)).contains("corrupt"));

    // A host may receive more nodes later, and keeps its existing files.
    hosts.unpack("b", "two", &code).unwrap();
    let token = hosts.path("two/us-east-1/node-2/admin.token");
    let before = std::fs::read(&token).unwrap();
    let two = hosts.unpack("c", "two", &other_code).unwrap();
    assert_eq!(names(&two.own_nodes()), ["us-east-1/2", "eu-west-1/2"]);
    assert_eq!(std::fs::read(&token).unwrap(), before);
    // A node that has run can be neither unpacked again nor bundled.
    files::touch(&two.store_marker_file(&"us-east-1/2".parse().unwrap())).unwrap();
    assert!(message(hosts.unpack("b", "two", &code)).contains("has already been unpacked"));

    let node: NodeName = "us-east-1/1".parse().unwrap();
    files::touch(&one.store_marker_file(&node)).unwrap();
    let started = one.bundle(&[node], UnixMillis(HOUR_MS), &hosts.entropy);
    assert!(started.err().unwrap().to_string().contains("has data on this host"));

    // Unpack a bundle of another cluster, which gets a different ID from its seed.
    let other = Hosts::new(1_000);
    let theirs = other.claim_first_host(&topology_text("10.0.0.2"));
    other.bundle(&theirs, &["us-east-1/2"], "b");
    std::fs::copy(other.path("b"), hosts.path("e")).unwrap();
    let foreign = message(hosts.unpack("e", "two", &code));
    assert!(foreign.contains("belongs to a different cluster"), "{foreign}");
}

/// Catches a bundle that brings unlocked key files to a host whose files are locked.
#[test]
fn a_locked_host_takes_only_locked_key_files() {
    let hosts = Hosts::new(11);
    let one = hosts.claim_first_host(&topology_text("10.0.0.2"));
    let [first, second] = ["us-east-1", "eu-west-1"].map(|name| name.parse().unwrap());
    let code = hosts.bundle(&one, &["us-east-1/2"], "b");
    let two = hosts.unpack("b", "two", &code).unwrap();
    lock_key_files(&two, &first);

    let code = hosts.bundle(&one, &["eu-west-1/2"], "c");
    assert!(matches!(hosts.unpack("c", "two", &code), Err(BundleError::Unlocked { .. })));
    assert_eq!(two.has_locked_keys(&second), None);

    lock_key_files(&one, &second);
    let code = hosts.bundle(&one, &["eu-west-1/2"], "d");
    assert_eq!(hosts.unpack("d", "two", &code).unwrap().has_locked_keys(&second), Some(true));
}

/// Catches a key file that is lost, because a bundle was unpacked in its directory.
#[test]
fn a_bundle_overwrites_no_file_of_the_user() {
    let hosts = Hosts::new(12);
    let one = hosts.claim_first_host(&topology_text("10.0.0.2"));
    let code = hosts.bundle(&one, &["us-east-1/2"], "b");
    let key_file = hosts.path("two/us-east-1/domain.key");
    std::fs::create_dir_all(key_file.parent().unwrap()).unwrap();
    std::fs::write(&key_file, "another key").unwrap();
    assert!(matches!(hosts.unpack("b", "two", &code), Err(BundleError::WouldOverwrite { .. })));
    assert_eq!(std::fs::read_to_string(&key_file).unwrap(), "another key");
}

/// Catches a first host that overwrites the CA's private key, because the CA's public certificate is missing.
#[test]
fn the_authoritys_key_outlives_its_certificate() {
    let hosts = Hosts::new(13);
    let one = hosts.claim_first_host(&topology_text("10.0.0.2"));
    let read_key = || std::fs::read(one.certs().join("authority.key")).unwrap();
    let key = read_key();
    std::fs::remove_file(one.certs().join("authority.pem")).unwrap();

    assert!(matches!(one.ensure_certs(), Err(DataError::AuthorityCertificateLost { .. })));
    assert_eq!(read_key(), key);
}
