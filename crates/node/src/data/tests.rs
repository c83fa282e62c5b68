//! Tests of the data directory.
//!
//! To *claim* a directory is to lock it and prepare it for a start. The *manifest* is `cluster.json`, and
//! a *pinned* key is a Region's public key in that manifest.

use std::assert_matches;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::Ordering;

use super::*;
use crate::ports::mock_host;

/// An entropy source that returns the bytes 0, 1, 2 and so on.
pub(super) struct CountingEntropy;

/// A second entropy source, so that regenerated keys and ports differ from the original ones.
struct OtherEntropy;

impl Entropy for OtherEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0xa5);
    }
}

impl Entropy for CountingEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.iter_mut().enumerate().for_each(|(at, byte)| *byte = at as u8);
    }
}

/// An entropy source that returns different bytes on each call.
#[derive(Default)]
struct UniqueEntropy(std::sync::atomic::AtomicU8);

impl Entropy for UniqueEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(self.0.fetch_add(1, Ordering::Relaxed));
    }
}

pub(super) fn topology(regions: &[&str], nodes: u64) -> Topology {
    let regions: Vec<Region> = regions.iter().map(|name| name.parse().unwrap()).collect();
    let bind = Ipv4Addr::LOCALHOST.into();
    let regions: Vec<_> = regions.iter().map(|region| (region.clone(), (1..=nodes).collect())).collect();
    Topology::for_dev(&regions, 0, bind, "000000000000".parse().unwrap()).unwrap()
}

pub(super) fn claim(root: &Path, topology: &Topology) -> Result<DataDir, DataError> {
    DataDir::claim(root, topology, UnlistedRegions::Run, &CountingEntropy)
}

/// Catches a restart that gives nodes different ports, so that clients can no longer reach them.
#[test]
fn ports_are_remembered() {
    let root = tempfile::tempdir().unwrap();
    let requested = topology(&["us-east-1", "eu-west-1"], 3);
    let first = claim(root.path(), &requested).unwrap();
    let manifest = first.manifest().clone();
    drop(first);
    let second = DataDir::claim(root.path(), &requested, UnlistedRegions::Run, &OtherEntropy).unwrap();
    assert_eq!(*second.manifest(), manifest);
    let mut ports: Vec<_> =
        manifest.regions.iter().flat_map(|r| &r.nodes).flat_map(|n| [n.api, n.peer, n.admin]).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 18, "six nodes need three distinct ports each");
    assert!(ports[0] > 0, "a port was not assigned");
}

/// Catches a node address that is ignored, a default address that is written to `cluster.json`, and a new node that
/// gets another node's address.
#[cfg(target_os = "linux")]
#[test]
fn added_nodes_get_the_next_unused_address() {
    let root = tempfile::tempdir().unwrap();
    let mut requested = topology(&["us-east-1", "eu-west-1", "us-west-2"], 1);
    for (number, region) in (1..).zip(&mut requested.regions[..2]) {
        region.nodes[0].get_mut().address = format!("127.0.1.{number}").parse().unwrap();
    }
    let mut data_dir = claim(root.path(), &requested).unwrap();
    // The first two Regions have their own loopback addresses, and the third has the default address.
    for (node, expected) in [
        ("us-east-1/1", "127.0.1.1"),
        ("us-east-1/2", "127.0.1.3"),
        ("eu-west-1/2", "127.0.1.4"),
        ("us-west-2/2", "127.0.0.1"),
    ] {
        let node: NodeName = node.parse().unwrap();
        if node.id > 1 {
            data_dir.add_node(&node, &CountingEntropy).unwrap();
        }
        let entry = data_dir.node(&node).unwrap();
        assert_eq!(entry.address.to_string(), expected, "{node}");
    }
    let text = std::fs::read_to_string(root.path().join("cluster.json")).unwrap();
    assert_eq!(text.matches("\"address\"").count(), 4, "{text}");
}

/// Catches a cluster started on another cluster's data, and a message that does not name both.
#[test]
fn other_regions_or_nodes_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    drop(used_data_dir(root.path(), &topology(&["us-east-1"], 3)));
    for (requested, description) in [
        (topology(&["us-east-1"], 1), "us-east-1 (node 1)"),
        (topology(&["eu-west-1"], 3), "eu-west-1 (nodes 1, 2, 3)"),
    ] {
        let text = claim(root.path(), &requested).unwrap_err().to_string();
        assert!(text.contains("contains us-east-1 (nodes 1, 2, 3), but "), "{text}");
        assert!(text.contains(description) && text.contains("--data"), "{text}");
        assert!(!text.contains("in this order"), "{text}");
    }
    // The same Regions in a different order are rejected too.
    let root = tempfile::tempdir().unwrap();
    drop(used_data_dir(root.path(), &topology(&["us-east-1", "eu-west-1"], 1)));
    let other = topology(&["eu-west-1", "us-east-1"], 1);
    let text = claim(root.path(), &other).unwrap_err().to_string();
    assert!(text.contains("us-east-1 (node 1) in this order"), "{text}");
}

/// Catches a failed start that permanently binds the directory to its topology, or leaves behind a directory that did
/// not exist before.
#[test]
fn a_failed_start_has_no_lasting_effect() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("data");
    let requested = topology(&["us-east-1"], 3);
    let claimed = claim(&root, &requested).unwrap();
    claimed.discard();
    drop(claimed);
    assert!(!root.exists());

    // A claim that fails because a port is in use removes the directory too.
    let port = 4600;
    let _listener = mock_host::TcpListener::bind((Ipv4Addr::LOCALHOST, port).into()).unwrap();
    let mut conflicting = requested.clone();
    let plan = conflicting.regions[0].nodes[0].get_mut();
    plan.peer = port;
    assert!(claim(&root, &conflicting).is_err());
    assert!(!root.exists());

    // Simulate a process that was killed before any node ran.
    drop(claim(&root, &requested).unwrap());
    let other = topology(&["eu-west-1", "us-east-1"], 1);
    let data_dir = claim(&root, &other).unwrap();
    assert_eq!(data_dir.manifest().describe(), "eu-west-1 (node 1) and us-east-1 (node 1)");
    drop(data_dir);
    // A directory that was not empty is kept.
    std::fs::write(root.join("note"), "").unwrap();
    let data_dir = claim(&root, &other).unwrap();
    data_dir.discard();
    assert!(root.join("note").exists() && root.join("cluster.json").exists());
}

/// Catches an I/O error about the data directory that is reported without advice.
#[test]
fn io_errors_include_advice() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("file");
    std::fs::write(&file, "").unwrap();
    let name = file.display().to_string();
    for path in [file.clone(), file.join("below"), file.join("far/below")] {
        let message = claim(&path, &topology(&["us-east-1"], 1)).unwrap_err();
        let expected = format!("{name} is a file, not a directory: pass another data directory with --data");
        assert_eq!(message.to_string(), expected);
    }
    for (kind, phrase) in [
        (io::ErrorKind::PermissionDenied, "give this user write permission"),
        (io::ErrorKind::ReadOnlyFilesystem, "give this user write permission"),
        (io::ErrorKind::StorageFull, "disk is full"),
        (io::ErrorKind::Other, "cannot be used"),
    ] {
        let message = io_at(&file)(kind.into()).to_string();
        for phrase in [phrase, &name, "--data"] {
            assert!(message.contains(phrase), "{message}");
        }
    }
}

/// Catches two processes that write to the same data directory.
#[test]
fn only_one_process_can_claim_a_directory() {
    let root = tempfile::tempdir().unwrap();
    let requested = topology(&["us-east-1"], 1);
    let first = claim(root.path(), &requested).unwrap();
    let text = claim(root.path(), &requested).unwrap_err().to_string();
    assert!(text.contains("in use by another keyrum process"), "{text}");

    // A killed process still holds the lock for a moment.
    mock_host::release_after(KILLED_PROCESS_WAIT / 10, first);
    claim(root.path(), &requested).unwrap();
}

/// Catches a node ID that is used twice, even after its node was removed.
#[test]
fn a_node_id_is_never_used_twice() {
    let root = tempfile::tempdir().unwrap();
    let mut data_dir = claim(root.path(), &topology(&["us-east-1"], 3)).unwrap();
    let four: NodeName = "us-east-1/4".parse().unwrap();
    data_dir.add_node(&four, &CountingEntropy).unwrap();
    assert!(data_dir.add_node(&four, &CountingEntropy).is_err());
    data_dir.remove_node(&four).unwrap();
    let text = data_dir.add_node(&four, &CountingEntropy).unwrap_err().to_string();
    assert!(text.contains("add us-east-1/5 instead"), "{text}");
    let five: NodeName = "us-east-1/5".parse().unwrap();
    data_dir.add_node(&five, &CountingEntropy).unwrap();
    let now = data_dir.manifest().describe_current();
    assert_eq!(now, "us-east-1 (nodes 1, 2, 3, 5)");
    drop(data_dir);
    // The original topology still matches after nodes have been added and removed.
    assert!(claim(root.path(), &topology(&["us-east-1"], 3)).is_ok());
}

/// Catches a failed node addition that leaves files or a used ID behind.
#[test]
fn a_node_that_never_joined_leaves_nothing() {
    let root = tempfile::tempdir().unwrap();
    let mut data_dir = claim(root.path(), &topology(&["us-east-1"], 3)).unwrap();
    let before = data_dir.manifest().clone();
    let four: NodeName = "us-east-1/4".parse().unwrap();
    data_dir.add_node(&four, &CountingEntropy).unwrap();
    data_dir.prepare_node(&four, &CountingEntropy).unwrap();
    data_dir.undo_add_node(&four).unwrap();
    assert_eq!(*data_dir.manifest(), before);
    assert!(!data_dir.node_dir(&four).exists());
    data_dir.check_unused(&four).unwrap();
}

/// Catches a secret that other users of the host could read.
#[test]
fn secrets_are_private() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = claim(root.path(), &topology(&["us-east-1"], 1)).unwrap();
    let node = &data_dir.nodes()[0];
    data_dir.prepare_node(node, &CountingEntropy).unwrap();
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&data_dir.admin_token_file(node)), 0o600);
    assert_eq!(mode(&data_dir.node_dir(node)), 0o700);
    let token = std::fs::read_to_string(data_dir.admin_token_file(node)).unwrap();
    data_dir.prepare_node(node, &CountingEntropy).unwrap();
    assert_eq!(std::fs::read_to_string(data_dir.admin_token_file(node)).unwrap(), token);
}

/// Catches a node that restarts empty after its store was deleted or emptied. Also catches a node that is rejected
/// although it never had data or was reset.
#[test]
fn a_deleted_store_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let mut data_dir = claim(root.path(), &topology(&["us-east-1"], 1)).unwrap();
    let node = data_dir.nodes()[0].clone();
    let store = data_dir.store(&node);
    // A store counts as existing if it has its `mark` file.
    let create_store = || {
        files::create_private_dir(&store).unwrap();
        std::fs::write(store.join("mark"), "").unwrap();
    };
    assert!(!data_dir.has_lost_data(&node), "a node that never had a store is reported as having lost it");
    create_store();
    assert!(!data_dir.has_lost_data(&node), "a store without a `started` marker is reported as lost");
    files::touch(&data_dir.store_marker_file(&node)).unwrap();
    files::touch(&data_dir.store_marker_file(&node)).unwrap();
    assert!(!data_dir.has_lost_data(&node), "an existing store is reported as lost");
    std::fs::remove_file(store.join("mark")).unwrap();
    assert!(data_dir.has_lost_data(&node), "an emptied store directory was not detected");
    std::fs::remove_dir(&store).unwrap();
    assert!(data_dir.has_lost_data(&node), "a deleted store directory was not detected");

    // A reset also deletes the evidence that the node had a store.
    create_store();
    data_dir.record_bootstrapped().unwrap();
    data_dir.reset(&CountingEntropy).unwrap();
    assert!(!store.exists() && !data_dir.store_marker_file(&node).exists());
    assert!(!data_dir.has_lost_data(&node), "a reset is reported as lost data");

    create_store();
    data_dir.record_bootstrapped().unwrap();
    std::fs::remove_dir_all(&store).unwrap();
    assert!(data_dir.has_lost_data(&node), "the deletion of a store that cluster.json records was not detected");
}

/// Catches a node that restarts empty after its whole directory was deleted, before `cluster.json` recorded that it has
/// data. Also catches a node that cannot be added again after a failed addition.
#[test]
fn a_deleted_node_directory_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let mut data_dir = claim(root.path(), &topology(&["us-east-1"], 3)).unwrap();
    let four: NodeName = "us-east-1/4".parse().unwrap();
    data_dir.add_node(&four, &CountingEntropy).unwrap();
    data_dir.prepare_node(&four, &CountingEntropy).unwrap();
    assert_eq!((data_dir.last_start(&four), data_dir.has_lost_data(&four)), (0, false));
    files::replace(&data_dir.last_start_file(&four), b"17").unwrap();
    std::fs::remove_dir_all(data_dir.node_dir(&four)).unwrap();
    assert_eq!((data_dir.last_start(&four), data_dir.has_lost_data(&four)), (17, true));
    data_dir.undo_add_node(&four).unwrap();
    data_dir.add_node(&four, &CountingEntropy).unwrap();
    assert!(!data_dir.has_lost_data(&four));
}

/// Returns a data directory whose nodes have run, and the paths that a reset must delete: four for each node, and each
/// Region's domain key.
pub(super) fn used_data_dir(root: &Path, requested: &Topology) -> (DataDir, Vec<PathBuf>) {
    let mut data_dir = claim(root, requested).unwrap();
    for node in data_dir.nodes() {
        let store = data_dir.store(&node);
        files::create_private_dir(&store.join("rows")).unwrap();
        std::fs::write(store.join("rows").join("db"), "entries").unwrap();
        std::fs::write(store.join("mark"), "").unwrap();
        files::touch(&data_dir.store_marker_file(&node)).unwrap();
        files::replace(&data_dir.last_start_file(&node), b"1").unwrap();
        files::touch(&data_dir.restored_state_file(&node)).unwrap();
    }
    data_dir.record_bootstrapped().unwrap();
    let paths = data_dir.keys_and_history();
    assert!(
        paths.iter().all(|path| path.exists()) && paths.len() == 4 * data_dir.nodes().len() + requested.regions.len()
    );
    (data_dir, paths)
}

/// Catches a new cluster that is created over the data of a cluster whose `cluster.json` was lost.
#[test]
fn data_without_a_manifest_is_left_alone() {
    let root = tempfile::tempdir().unwrap();
    let requested = topology(&["us-east-1", "eu-west-1"], 3);
    drop(used_data_dir(root.path(), &requested));
    std::fs::remove_file(root.path().join("lock")).unwrap();
    let manifest = std::fs::read(root.path().join("cluster.json")).unwrap();
    // The spare copy replaces a missing or corrupt manifest.
    for text in [None, Some("{")] {
        std::fs::remove_file(root.path().join("cluster.json")).unwrap();
        if let Some(text) = text {
            std::fs::write(root.path().join("cluster.json"), text).unwrap();
        }
        drop(claim(root.path(), &requested).unwrap());
        assert_eq!(std::fs::read(root.path().join("cluster.json")).unwrap(), manifest);
    }
    // Without the spare copy, the directory is rejected and stays unchanged.
    std::fs::remove_file(root.path().join("lock")).unwrap();
    for name in ["cluster.json", SPARE_MANIFEST_FILE] {
        std::fs::remove_file(root.path().join(name)).unwrap();
    }
    let before = files_below(root.path());
    let claim_error = claim(root.path(), &requested).unwrap_err();
    let node = "us-east-1/1".parse().unwrap();
    let read_error = DataDir::read_for_node(root.path(), &node).unwrap_err();
    for message in [claim_error.to_string(), read_error.to_string()] {
        assert!(message.contains("cluster.json is missing"), "{message}");
        assert!(message.contains("restore") && message.contains("node-1"), "{message}");
    }
    assert_eq!(files_below(root.path()), before);
    std::fs::write(root.path().join("cluster.json"), manifest).unwrap();
    assert!(claim(root.path(), &requested).is_ok());
}

/// Catches a reset or restore that failed before it began, but erases the data once the manifest is saved again.
#[test]
fn a_reset_that_cannot_be_recorded_changes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let (mut data_dir, _) = used_data_dir(root.path(), &topology(&["us-east-1"], 1));
    let before = data_dir.manifest().clone();
    let manifest = root.path().join("cluster.json");
    std::fs::remove_file(&manifest).unwrap();
    std::fs::create_dir(&manifest).unwrap();
    data_dir.reset(&CountingEntropy).unwrap_err();
    assert_eq!(*data_dir.manifest(), before);
}

/// Catches an interrupted reset that leaves a Region without a domain key, or leaves any old data. Also catches a node
/// that starts during a reset.
#[test]
fn an_interrupted_reset_is_finished_by_the_next_start() {
    let requested = topology(&["us-east-1", "eu-west-1"], 3);
    // Each case has the number of deleted paths, whether the next path was partly deleted, and the number of
    // regenerated domain keys. There are 26 paths: four for each of the six nodes, and two domain keys.
    let removing = (0..=26).flat_map(|deleted| [(deleted, false, 0), (deleted, true, 0)]);
    for (deleted, is_next_partial, regenerated) in removing.chain([(26, false, 1), (26, false, 2)]) {
        let case = format!(
            "deleted paths: {deleted}, next path partly deleted: {is_next_partial}, regenerated keys: {regenerated}"
        );
        let root = tempfile::tempdir().unwrap();
        let (mut data_dir, paths) = used_data_dir(root.path(), &requested);
        let before = data_dir.manifest().clone();
        let old_key = std::fs::read(data_dir.domain_key_file(&before.regions[0].name)).unwrap();
        // Perform the reset manually, up to the point of interruption.
        data_dir.begin_reset().unwrap();
        for path in &paths[..deleted] {
            files::remove_all(path).unwrap();
        }
        if is_next_partial && let Some(next) = paths.get(deleted) {
            let _ = std::fs::remove_file(next.join("mark"));
        }
        for region in &before.regions[..regenerated] {
            keyrum_crypto::create_domain_key(&data_dir.domain_key_file(&region.name), &CountingEntropy).unwrap();
        }
        drop(data_dir);

        // No node may start until the next claim has finished the reset.
        let node: NodeName = "us-east-1/1".parse().unwrap();
        let message = DataDir::read_for_node(root.path(), &node).unwrap_err();
        assert!(message.to_string().contains("reset"), "{case}: {message}");
        let data_dir = DataDir::claim(root.path(), &requested, UnlistedRegions::Run, &OtherEntropy)
            .unwrap_or_else(|error| panic!("{case}: {error}"));
        // The cluster is now as if it had never been started, and has new domain keys.
        let mut expected = before;
        for region in &mut expected.regions {
            region.bootstrapped = false;
            region.nodes.iter_mut().for_each(|node| node.started = false);
        }
        assert_eq!(*data_dir.manifest(), expected, "{case}");
        for node in data_dir.nodes() {
            assert!(!data_dir.store(&node).exists(), "{case}: {node} has old data");
            assert!(!data_dir.has_lost_data(&node), "{case}: {node} would not start");
        }
        for region in &expected.regions {
            let key = data_dir.domain_key_file(&region.name);
            keyrum_crypto::DomainKeyFile::protection(&key).unwrap_or_else(|error| panic!("{case}: {error}"));
            assert_ne!(std::fs::read(key).unwrap(), old_key, "{case}: the old domain key survived the reset");
        }
        drop(data_dir);
        assert!(DataDir::read_for_node(root.path(), &node).is_ok(), "{case}");
    }
}

/// Catches a regenerated Region key, which could not unwrap earlier messages. Also catches a public key that differs
/// from the pinned one, and an old cluster that never gets Region keys.
#[test]
fn region_keys_are_pinned() {
    let root = tempfile::tempdir().unwrap();
    let requested = topology(&["us-east-1", "eu-west-1"], 1);
    let here: Region = "us-east-1".parse().unwrap();
    let mut data_dir = claim(root.path(), &requested).unwrap();
    let path = data_dir.region_key_file(&here);
    let public_key = keyrum_crypto::load_region_key(&path).ok().unwrap().public();
    let pinned = data_dir.pinned_keys(&here).unwrap();
    assert_eq!(pinned.len(), 2);
    assert_eq!(pinned[&here], public_key);
    data_dir.reset(&CountingEntropy).unwrap();
    assert_eq!(data_dir.pinned_keys(&here).unwrap(), pinned);
    drop(data_dir);

    std::fs::remove_file(&path).unwrap();
    let data_dir = claim(root.path(), &requested).unwrap();
    assert!(!path.exists(), "a lost Region key was regenerated");
    drop(data_dir);

    // Simulate a manifest that predates Region keys.
    let manifest = root.path().join("cluster.json");
    let text = std::fs::read_to_string(&manifest).unwrap();
    let old = text.lines().filter(|line| !line.contains("public_key"));
    std::fs::write(&manifest, old.collect::<Vec<_>>().join("\n")).unwrap();
    let data_dir = claim(root.path(), &requested).unwrap();
    assert!(path.exists());
    assert_eq!(data_dir.pinned_keys(&here).unwrap().len(), 2);
}

/// Catches another Region's key files that are accepted as a Region's own, which would make copies and backups useless.
#[test]
fn another_regions_key_files_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    // Give the Regions different keys.
    let requested = topology(&["us-east-1", "eu-west-1"], 1);
    let data_dir = DataDir::claim(root.path(), &requested, UnlistedRegions::Run, &UniqueEntropy::default()).unwrap();
    let [here, there]: [Region; 2] = ["us-east-1", "eu-west-1"].map(|name| name.parse().unwrap());
    assert_eq!(data_dir.check_key_files(&here).unwrap(), None);
    // Overwrite this Region's key file with that of the other Region.
    let key_file = data_dir.region_key_file(&here);
    let foreign_key = std::fs::read(data_dir.region_key_file(&there)).unwrap();
    std::fs::write(&key_file, foreign_key).unwrap();
    let copy = || {
        let to = root.path().with_extension("copy");
        let copying = data_dir.begin_copy(&to, &CountingEntropy, CancelFlag::default());
        copying.map(drop).map_err(|error| error.to_string())
    };
    for message in [data_dir.check_key_files(&here).unwrap_err().to_string(), copy().unwrap_err()] {
        assert!(message.contains("but that of eu-west-1"), "{message}");
    }
    // A missing file passes the check, but prevents a copy.
    std::fs::remove_file(&key_file).unwrap();
    assert_eq!(data_dir.check_key_files(&here).unwrap(), None);
    assert!(copy().unwrap_err().contains("is missing"));
}

/// Catches a copy that completes although it was cancelled, or that leaves keys behind.
#[test]
fn a_cancelled_copy_leaves_nothing() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = claim(&root.path().join("d"), &topology(&["us-east-1"], 1)).unwrap();
    let cancel = CancelFlag::default();
    let to = root.path().join("copy");
    let copying = data_dir.begin_copy(&to, &OtherEntropy, cancel.clone()).unwrap();
    copying.copy_files().unwrap();
    cancel.store(true, Ordering::Relaxed);
    let message = copying.finish().unwrap_err().to_string();
    assert!(message.contains("the command was interrupted"), "{message}");
    copying.abort();
    let left = std::fs::read_dir(root.path()).unwrap().count();
    assert_eq!(left, 1, "only the original directory may remain");
}

/// Catches a missing, corrupt or outdated `cluster.json` that the running process does not rewrite. Also catches an
/// error that advises deleting the nodes' data because the file cannot be read.
#[test]
fn a_lost_manifest_is_rewritten() {
    let root = tempfile::tempdir().unwrap();
    let requested = topology(&["us-east-1"], 3);
    let mut data_dir = claim(root.path(), &requested).unwrap();
    let file = root.path().join("cluster.json");
    let older = std::fs::read(&file).unwrap();
    let node = "us-east-1/3".parse().unwrap();
    data_dir.remove_node(&node).unwrap();
    assert!(!data_dir.ensure_manifest_saved().unwrap());
    let newest = std::fs::read(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    assert!(data_dir.ensure_manifest_saved().unwrap());
    for other in [&older[..], b"damaged"] {
        std::fs::write(&file, other).unwrap();
        assert!(data_dir.ensure_manifest_saved().unwrap());
        assert_eq!(std::fs::read(&file).unwrap(), newest);
    }
    drop(data_dir);
    // With no running process and no spare copy, a corrupt manifest is an error.
    std::fs::remove_file(root.path().join(SPARE_MANIFEST_FILE)).unwrap();
    std::fs::write(&file, "damaged").unwrap();
    let message = claim(root.path(), &requested).unwrap_err().to_string();
    let has_safe_advice = message.contains("cluster.original.json") && !message.contains("remove");
    assert!(has_safe_advice, "{message}");

    // An older manifest does not bring back a removed node.
    std::fs::write(&file, &older).unwrap();
    let data_dir = claim(root.path(), &requested).unwrap();
    assert!(data_dir.node(&node).is_none());
    assert_eq!(data_dir.region(&node.region).unwrap().removed, [3]);
}

/// Catches a copy that is reported as complete but could not start, because a majority of a Region's nodes have lost
/// their data.
#[test]
fn a_region_without_quorum_data_is_not_copied() {
    let root = tempfile::tempdir().unwrap();
    let (data_dir, _) = used_data_dir(&root.path().join("d"), &topology(&["us-east-1"], 3));
    let copy = |name| {
        let copying = data_dir.begin_copy(&root.path().join(name), &OtherEntropy, CancelFlag::default());
        copying.map(drop).map_err(|error| error.to_string())
    };
    let delete_store = |id| {
        let region = "us-east-1".parse().unwrap();
        std::fs::remove_dir_all(data_dir.store(&NodeName { region, id })).unwrap();
    };
    delete_store(1);
    copy("one").unwrap();
    delete_store(3);
    let message = copy("two").unwrap_err();
    assert!(message.contains("2 of the 3 nodes of us-east-1"), "{message}");
}

/// Locks a Region's key files with shares, which need no slow key derivation.
pub(super) fn lock_key_files(data_dir: &DataDir, region: &Region) {
    use keyrum_crypto::{DomainKeyFile, FileLock, Unlock};

    let path = data_dir.domain_key_file(region);
    let (mut file, _) = DomainKeyFile::open(&path, &Unlock::default(), std::sync::Arc::new(CountingEntropy)).unwrap();
    let (lock, _) = FileLock::with_shares(2, 2, region, file.fingerprint(), &CountingEntropy).unwrap();
    file.lock(lock, &data_dir.region_key_file(region)).unwrap();
}

/// Catches a reset, a test snapshot or a new Region that brings an unlocked domain key into a locked cluster.
#[test]
fn a_locked_cluster_gets_no_unlocked_key() {
    let root = tempfile::tempdir().unwrap();
    let [first, second]: [Region; 2] = ["us-east-1", "eu-west-1"].map(|name| name.parse().unwrap());
    let mut data_dir = claim(root.path(), &topology(&["us-east-1"], 1)).unwrap();
    data_dir.record_bootstrapped().unwrap();
    let snapshot = data_dir.snapshot().unwrap();
    lock_key_files(&data_dir, &first);
    let locked = data_dir.key_file_contents();

    let outcomes = [
        data_dir.reset(&CountingEntropy),
        data_dir.restore(&snapshot, &CountingEntropy),
        data_dir.add_region(&second, vec![1], &CountingEntropy),
    ];
    drop(data_dir);
    let start = claim(root.path(), &topology(&["us-east-1", "eu-west-1"], 1)).map(drop);
    for outcome in outcomes.into_iter().chain([start]) {
        assert_matches!(outcome, Err(DataError::KeysLocked { .. }));
    }

    let data_dir = claim(root.path(), &topology(&["us-east-1"], 1)).unwrap();
    assert!(data_dir.key_file_contents() == locked && !data_dir.domain_key_file(&second).exists());
}

/// Catches a read that restores `cluster.json`. In a directory that is being deleted, the deletion then fails.
#[test]
fn a_read_uses_the_spare_manifest_without_writing() {
    let root = tempfile::tempdir().unwrap();
    let node = "us-east-1/1".parse().unwrap();
    let data_dir = claim(root.path(), &topology(&["us-east-1"], 1)).unwrap();
    std::fs::write(data_dir.store_marker_file(&node), "").unwrap();
    let manifest = data_dir.manifest().clone();
    drop(data_dir);
    std::fs::remove_file(root.path().join(MANIFEST_FILE)).unwrap();

    let before = files_below(root.path());
    assert_eq!(*DataDir::read(root.path()).unwrap().manifest(), manifest);
    assert_eq!(files_below(root.path()), before);
}

/// Catches a failed addition of a Region, or a start, that deletes the user's files in a shared data directory.
#[test]
fn the_users_files_in_a_shared_directory_are_kept() {
    let root = tempfile::tempdir().unwrap();
    let own_files = ["eu-west-1/main.tf", "faults/notes.md", "faults/1.toml"].map(|name| root.path().join(name));
    for file in &own_files {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "mine").unwrap();
    }
    let mut data_dir = claim(root.path(), &topology(&["us-east-1"], 1)).unwrap();

    let region = "eu-west-1".parse().unwrap();
    data_dir.add_region(&region, vec![1], &CountingEntropy).unwrap();
    data_dir.undo_add_region(&region).unwrap();
    let rules = crate::fault_rules::FaultRules::of(root.path());
    rules.set_joining_region(Some(&region)).unwrap();
    rules.clear(None).unwrap();
    rules.discard();

    assert!(own_files.iter().all(|file| file.exists()));
    assert!(!data_dir.domain_key_file(&region).exists() && rules.joining_region().is_none());
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            paths.extend(files_below(&path));
        }
        paths.push(path);
    }
    paths.sort();
    paths
}

/// Catches a failed restore of locked key files that cannot be repeated, or after which another one drops the lock.
#[test]
fn a_failed_restore_remembers_the_lock() {
    let root = tempfile::tempdir().unwrap();
    let mut data_dir = claim(root.path(), &topology(&["us-east-1"], 1)).unwrap();
    data_dir.record_bootstrapped().unwrap();
    let unlocked = data_dir.snapshot().unwrap();
    lock_key_files(&data_dir, &"us-east-1".parse().unwrap());
    let (locked, files) = (data_dir.snapshot().unwrap(), data_dir.key_file_contents());

    data_dir.begin_reset().unwrap();
    data_dir.remove_keys_and_history().unwrap();

    assert!(matches!(data_dir.restore(&unlocked, &CountingEntropy), Err(DataError::KeysLocked { .. })));
    data_dir.restore(&locked, &CountingEntropy).unwrap();
    assert!(data_dir.key_file_contents() == files);
}

/// Catches a locked cluster that starts with unlocked key files after a crash during a restore.
#[test]
fn an_interrupted_restore_keeps_the_lock() {
    let root = tempfile::tempdir().unwrap();
    let topology = topology(&["us-east-1"], 1);
    let mut data_dir = claim(root.path(), &topology).unwrap();
    data_dir.record_bootstrapped().unwrap();
    lock_key_files(&data_dir, &"us-east-1".parse().unwrap());
    let files = data_dir.key_file_contents();

    data_dir.begin_reset().unwrap();
    data_dir.remove_keys_and_history().unwrap();
    drop(data_dir);

    let data_dir = claim(root.path(), &topology).unwrap();
    assert!(!data_dir.manifest().resetting && data_dir.key_file_contents() == files);
}
