//! Tests of adding a Region to an existing cluster.
//!
//! To *claim* a data directory is to lock it and prepare it for a start. A *pinned* key is a Region's public key as
//! recorded in `cluster.json`.

use std::assert_matches;

use super::tests::{CountingEntropy, claim, topology, used_data_dir};
use super::*;

/// Claims the directory with a topology that must list every Region.
fn claim_strictly(root: &Path, topology: &Topology) -> Result<DataDir, DataError> {
    DataDir::claim(root, topology, UnlistedRegions::Reject, &CountingEntropy)
}

fn names(data_dir: &DataDir) -> Vec<&str> {
    let regions = data_dir.manifest().regions.iter();
    regions.map(|region| region.name.as_str()).collect()
}

fn assert_has_domain_key(data_dir: &DataDir, region: &Region) {
    keyrum_crypto::DomainKeyFile::protection(&data_dir.domain_key_file(region)).unwrap();
}

fn region(name: &str) -> Region {
    name.parse().unwrap()
}

/// Catches a Region that the others know before its bootstrap or do not know after it, a Region without its own
/// secrets, and an addition that changes the other Regions' pinned keys.
#[test]
fn a_region_is_known_once_it_is_bootstrapped() {
    let root = tempfile::tempdir().unwrap();
    let requested = topology(&["us-east-1", "eu-west-1"], 1);
    drop(used_data_dir(root.path(), &requested));
    let mut data_dir = claim(root.path(), &requested).unwrap();
    data_dir.record_bootstrapped().unwrap();
    let (east, new) = (region("us-east-1"), region("us-west-2"));
    let pinned = data_dir.pinned_keys(&east).unwrap();
    data_dir.add_region(&new, vec![1, 2], &CountingEntropy).unwrap();
    let again = data_dir.add_region(&new, vec![1], &CountingEntropy);
    assert_matches!(again, Err(DataError::RegionExists { .. }));

    // Read the directory as another process would. Before the bootstrap, the new Region has its secrets and knows the
    // other Regions, but they do not know it.
    let reread = DataDir::read(root.path()).unwrap();
    assert!(!reread.remote_regions(&east).contains_key(&new));
    assert_eq!(reread.pinned_keys(&east).unwrap(), pinned);
    assert_eq!(reread.remote_regions(&new).len(), 2);
    assert_eq!(reread.pinned_keys(&new).unwrap().len(), 3);
    assert_has_domain_key(&reread, &new);
    for node in reread.nodes() {
        assert!(reread.admin_token_file(&node).exists(), "{node}");
    }
    // After the bootstrap, the other Regions know its two nodes and its key.
    data_dir.record_bootstrapped().unwrap();
    let reread = DataDir::read(root.path()).unwrap();
    assert_eq!(reread.remote_regions(&east)[&new].len(), 2);
    assert_eq!(reread.pinned_keys(&east).unwrap().len(), 3);
    drop(data_dir);

    // The original topology still works, but only if unlisted Regions are allowed.
    assert_eq!(names(&claim(root.path(), &requested).unwrap()).len(), 3);
    let message = claim_strictly(root.path(), &requested).unwrap_err().to_string();
    assert!(message.contains("us-west-2"), "{message}");
    // A topology that lists the new Region must have the same nodes for it: two, not one.
    let all = topology(&["us-east-1", "us-west-2", "eu-west-1"], 1);
    let other_nodes = claim_strictly(root.path(), &all);
    assert_matches!(other_nodes, Err(DataError::OtherCluster { .. }));
}

/// Catches an addition that cannot be undone, and an interrupted undo that leaves the Region without its secrets.
#[test]
fn adding_a_region_can_be_undone_before_bootstrap() {
    let root = tempfile::tempdir().unwrap();
    let requested = topology(&["us-east-1"], 1);
    let mut data_dir = claim(root.path(), &requested).unwrap();
    data_dir.record_bootstrapped().unwrap();
    let before = data_dir.manifest().clone();
    let new = region("us-west-2");
    data_dir.add_region(&new, vec![1], &CountingEntropy).unwrap();
    let node: NodeName = "us-west-2/1".parse().unwrap();
    std::fs::create_dir_all(data_dir.store(&node)).unwrap();
    // Interrupt the undo after the nodes' data has been deleted.
    data_dir.remove_data(&node).unwrap();
    drop(data_dir);
    let mut data_dir = claim(root.path(), &requested).unwrap();
    assert_has_domain_key(&data_dir, &new);
    assert!(data_dir.is_joining(&new) && data_dir.admin_token_file(&node).exists());
    data_dir.undo_add_region(&new).unwrap();
    assert_eq!(*data_dir.manifest(), before);
    assert!(!root.path().join("us-west-2").exists());
}

/// Catches a topology with an extra Region that is rejected, reorders the other Regions or reuses existing data. Also
/// catches a failed start that adds the Region permanently.
#[test]
fn a_topology_can_add_a_region() {
    let root = tempfile::tempdir().unwrap();
    let two = topology(&["us-east-1", "eu-west-1"], 1);
    drop(used_data_dir(root.path(), &two));
    let three = topology(&["us-east-1", "us-west-2", "eu-west-1"], 1);
    let data_dir = claim_strictly(root.path(), &three).unwrap();
    assert_eq!(names(&data_dir), ["us-east-1", "eu-west-1", "us-west-2"]);
    assert_has_domain_key(&data_dir, &region("us-west-2"));
    drop(data_dir);
    // No node of the new Region has run, so the Region is dropped again.
    let data_dir = claim_strictly(root.path(), &two).unwrap();
    assert_eq!(names(&data_dir).len(), 2);
    drop(data_dir);
    // A new Region must not become the first one.
    let first = topology(&["us-west-2", "us-east-1", "eu-west-1"], 1);
    let message = claim_strictly(root.path(), &first).unwrap_err().to_string();
    assert!(message.contains("in this order"), "{message}");

    // A new Region must not reuse data that is already in the directory.
    let data = root.path().join("us-west-2/node-1");
    std::fs::create_dir_all(&data).unwrap();
    std::fs::write(data.join("started"), "").unwrap();
    for claimed in [claim_strictly(root.path(), &three), claim(root.path(), &three)] {
        assert_matches!(claimed, Err(DataError::UnlistedRegionData { .. }));
    }
}
