//! Tests of the store's configuration, and of the check that a store belongs to the node's domain key.

use std::path::Path;

use keyrum_crypto::DomainKeyring;
use keyrum_store::{LogRow, RealDisk, Store};
use keyrum_types::Entropy;

use super::startup_checks::check_domain_key;
use super::*;

/// An entropy source that repeats one byte.
struct ConstantEntropy(u8);

impl Entropy for ConstantEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(self.0);
    }
}

/// Catches a new cluster whose history fills the disk, and an upgrade that trims the history of an existing cluster.
#[test]
fn history_is_bounded_only_in_new_clusters() {
    let retention = |history, is_bounded| store_config(history, is_bounded).history;
    let (new_cluster, old_cluster) = (true, false);
    assert_eq!(retention(HistoryLimit::Bounded, new_cluster), Retention::Bytes(HISTORY_BYTES_MAX));
    assert_eq!(retention(HistoryLimit::Bounded, old_cluster), Retention::All);
    assert_eq!(retention(HistoryLimit::All, new_cluster), Retention::All);
    assert_eq!(retention(HistoryLimit::Entries(5), new_cluster), Retention::Entries(5));
}

/// Appends a placeholder log entry, and waits until it is written. A store counts as new until it has an entry after
/// index 0.
fn append(store: &Store, index: u64) {
    let (sender, done) = std::sync::mpsc::channel();
    let row = LogRow { index, bytes: vec![1].into() };
    let appended = Box::new(move |result| sender.send(result).unwrap());
    store.append(vec![row], vec![1], appended);
    done.recv().unwrap().unwrap();
}

/// Catches data that is opened with a wrong domain key, and a corrupt or missing fingerprint that is silently replaced.
/// Also catches a new node that rejects the right domain key because it was first started with a wrong one.
#[test]
fn store_rejects_a_different_domain_key() {
    let dir = tempfile::tempdir().unwrap();
    let [right, wrong] = [1, 2].map(|byte| DomainKeyring::generate(&ConstantEntropy(byte)));
    let store = |name: &str| {
        let path = dir.path().join(name);
        Store::open(RealDisk::shared(), &path, StoreConfig::default()).unwrap()
    };
    let check = |store: &Store, keyring: &DomainKeyring| {
        let checked = check_domain_key(store, dir.path(), keyring, Path::new("file"));
        checked.map_err(|error| error.to_string())
    };
    // A new store accepts any key, and remembers the last one.
    let data = store("data");
    check(&data, &wrong).unwrap();
    append(&data, 0);
    check(&data, &right).unwrap();
    // Once the store has data, it accepts only that key.
    append(&data, 1);
    check(&data, &right).unwrap();
    let message = check(&data, &wrong).unwrap_err();
    assert!(message.starts_with("file: ") && message.contains("wrong domain key"), "{message}");

    // A fingerprint that does not have 8 bytes is reported, and is not replaced.
    for corrupt in [&[][..], &[1; 7], &[1; 9]] {
        data.put_meta(DOMAIN_KEY_FINGERPRINT, corrupt).unwrap();
        let message = check(&data, &right).unwrap_err();
        assert!(message.contains("corrupt"), "{message}");
        assert_eq!(data.meta(DOMAIN_KEY_FINGERPRINT).unwrap().unwrap(), corrupt);
    }
    // A store with data but without a fingerprint is rejected too.
    let lost = store("lost");
    append(&lost, 0);
    append(&lost, 1);
    let message = check(&lost, &right).unwrap_err();
    assert!(message.contains("missing"), "{message}");
    assert_eq!(lost.meta(DOMAIN_KEY_FINGERPRINT).unwrap(), None);
}
