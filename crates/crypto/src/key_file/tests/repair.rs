//! Tests of how running nodes repair their key files.
//!
//! A *locked* file is encrypted with a passphrase. The *marker* is a file next to `domain.key` that records the domain
//! key's fingerprint and active version.

use std::assert_matches;

use super::*;
use crate::region_key::RegionKey;

const PASSPHRASE: &str = "of this file alone";

/// The key state of a running node: both key files are loaded, and the domain key has two versions.
struct Node {
    dir: TestDir,
    file: DomainKeyFile,
    keyring: DomainKeyring,
}

impl Node {
    fn start(dir: TestDir, unlock: &Unlock) -> Self {
        let (file, keyring) = open_with(&dir, unlock).ok().unwrap();
        let region_key = dir.0.join("region.key");
        file.load_region_key(&region_key).ok().unwrap();
        Self { dir, file, keyring }
    }

    fn paths(&self) -> [PathBuf; 2] {
        [self.dir.file(), self.dir.0.join("region.key")]
    }

    fn read_both(&self) -> [Vec<u8>; 2] {
        self.paths().map(|path| fs::read(path).unwrap())
    }

    /// Repairs the files so that they hold versions 1 and 2, with 2 active. Returns whether a file was rewritten.
    fn ensure_persisted(&self) -> Result<bool, KeysNotPersisted> {
        self.file.ensure_persisted(&self.keyring, &[1, 2].into(), 2)
    }

    /// Locks the files as a separate `keyrum` command would, without notifying the node.
    fn lock(&self) {
        let (mut file, _) = open_with(&self.dir, &Unlock::default()).ok().unwrap();
        let region = "us-east-1".parse().unwrap();
        let lock = FileLock::with_passphrase(PASSPHRASE, &region, file.fingerprint(), &entropy());
        file.lock(lock.ok().unwrap(), &self.paths()[1]).ok().unwrap();
    }
}

/// Returns a running node, and the text of its domain key file from before version 2 was added.
fn node_with_two_versions() -> (Node, Vec<u8>) {
    let dir = TestDir::new();
    create_domain_key(&dir.file(), &entropy()).ok().unwrap();
    create_region_key(&dir.0.join("region.key"), &entropy()).ok().unwrap();
    let version_1_only = fs::read(dir.file()).unwrap();
    let (file, _) = open(&dir);
    add_version(&file, 2, &CountingEntropy(90.into())).ok().unwrap();
    (Node::start(dir, &Unlock::default()), version_1_only)
}

/// Catches keys that a running node does not write back after their files were deleted or restored from an older
/// backup, and a missing active version that goes undetected.
#[test]
fn lost_keys_are_written_back_from_memory() {
    let (node, version_1_only) = node_with_two_versions();
    let before = node.read_both();
    assert!(!node.ensure_persisted().ok().unwrap());
    assert_eq!(node.read_both(), before);
    // Either file is recreated after it is deleted.
    for path in node.paths() {
        fs::remove_file(path).unwrap();
        assert!(node.ensure_persisted().ok().unwrap());
        assert_eq!(node.read_both(), before);
    }

    // A domain key file from before version 2 gets that version back.
    let [path, _] = node.paths();
    fs::write(&path, &version_1_only).unwrap();
    assert_eq!(missing_active_version(&path).ok().unwrap(), Some(2));
    assert!(node.ensure_persisted().ok().unwrap());
    assert_eq!(node.read_both(), before);
    assert_eq!(missing_active_version(&path).ok().unwrap(), None);

    // A corrupt file, or the file of another domain key, must not be overwritten.
    create_domain_key(&path.with_extension("other"), &CountingEntropy(70.into())).ok().unwrap();
    let foreign_contents = fs::read(path.with_extension("other")).unwrap();
    for contents in [b"damaged".to_vec(), foreign_contents] {
        fs::write(&path, &contents).unwrap();
        assert!(node.ensure_persisted().err().unwrap().in_memory_only);
        assert_eq!(fs::read(&path).unwrap(), contents);
    }
    // The marker detects the wrong domain key without a running node.
    let error = missing_active_version(&path).err().unwrap();
    assert_matches!(error, KeyFileError::DifferentDomainKey { .. });
    fs::write(&path, &before[0]).unwrap();
    // A file with a different Region key is an error too.
    let [_, region_key] = node.paths();
    fs::remove_file(&region_key).unwrap();
    create_region_key(&region_key, &CountingEntropy(80.into())).ok().unwrap();
    assert!(node.ensure_persisted().err().unwrap().in_memory_only);
    fs::write(&region_key, &before[1]).unwrap();
    // Insecure permissions do not mean that the keys are lost.
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    assert!(!node.ensure_persisted().err().unwrap().in_memory_only);
}

/// Catches a locked file that is recreated in plaintext or with a different lock.
#[test]
fn a_locked_file_is_never_recreated_in_plaintext() {
    let (node, _) = node_with_two_versions();
    node.lock();
    let locked = node.read_both();
    assert!(
        !node.ensure_persisted().ok().unwrap(),
        "a file was rewritten although the locked file lists every version"
    );
    let [path, region_key] = node.paths();
    fs::remove_file(&path).unwrap();
    let error = node.ensure_persisted().err().unwrap();
    assert!(error.reason.contains("is missing. The file was locked"), "{error:?}");
    assert!(!path.exists());
    // The same applies to a node that has not checked the file since it was locked.
    let (node, _) = node_with_two_versions();
    node.lock();
    fs::remove_file(&node.paths()[0]).unwrap();
    let error = node.ensure_persisted().err().unwrap();
    assert!(error.reason.contains("is missing. The file was locked"), "{error:?}");

    // A node that opened the first node's locked files with the passphrase recreates them, still locked.
    fs::write(&path, &locked[0]).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    let unlock = Unlock::parse(PASSPHRASE.as_bytes()).unwrap();
    let (file, keyring) = DomainKeyFile::open(&path, &unlock, Arc::new(entropy())).ok().unwrap();
    let key = file.load_region_key(&region_key).ok().unwrap();
    for file_to_remove in [&path, &region_key] {
        fs::remove_file(file_to_remove).unwrap();
    }
    assert!(file.ensure_persisted(&keyring, &[1, 2].into(), 2).ok().unwrap());
    let protection = DomainKeyFile::protection(&path).ok();
    assert_eq!(protection, Some(KeyFileProtection::Passphrase));
    assert!(load_region_key(&region_key).is_err(), "the Region key file was recreated in plaintext");
    let (file, again) = DomainKeyFile::open(&path, &unlock, Arc::new(entropy())).ok().unwrap();
    assert_eq!(all_secrets(&again), all_secrets(&keyring));
    let loaded = file.load_region_key(&region_key).ok().unwrap();
    assert_eq!(*loaded.expose(), *key.expose());
}

/// Catches a backup from a node's memory that is incomplete, or that anyone but the requester can decrypt.
#[test]
fn a_node_exports_its_keys_only_to_the_requester() {
    let (node, _) = node_with_two_versions();
    let [_, region_key] = node.paths();
    let node_key = node.file.load_region_key(&region_key).ok().unwrap();
    let region = "us-east-1".parse().unwrap();
    let entropy = CountingEntropy(30.into());
    let [requester, other] = [1, 2].map(|_| RegionKey::generate(&entropy));
    // Add so many versions that the export needs several parts.
    for version in 3..100 {
        let secret = DomainSecret::generate(&entropy);
        node.keyring.add(version, secret.into());
    }
    let recipient = requester.public();
    let parts = Backup::export_wrapped(&region, &node.keyring, &node_key, &recipient, &entropy).unwrap();
    assert!(parts.len() > 1);
    assert!(Backup::import_wrapped(&region, &other, &parts).is_none());
    assert!(Backup::import_wrapped(&region, &requester, &parts[1..]).is_none());
    let backup = Backup::import_wrapped(&region, &requester, &parts).unwrap();
    assert_eq!(backup.public_key(), node_key.public());
    assert_eq!(backup.versions(), node.keyring.versions());
    let backup_path = node.dir.0.join("backup");
    backup.write(None, &backup_path, &entropy).ok().unwrap();
    let read = Backup::open(&backup_path, &Unlock::default()).ok().unwrap();
    assert_eq!(read.versions().len(), 99);
}

/// Catches keys that are reported as lost because the marker file cannot be written.
#[test]
fn an_unwritable_marker_is_not_an_error() {
    let (node, _) = node_with_two_versions();
    // Put a directory at the marker's path, so that the marker cannot be written.
    fs::create_dir(node.dir.0.join(".domain.key.seals")).unwrap();
    assert!(!node.ensure_persisted().ok().unwrap());
    assert_eq!(missing_active_version(&node.paths()[0]).ok().unwrap(), None);
}

/// Catches a node that overwrites another secret which the file has under the number of a needed version.
#[test]
fn a_repair_never_replaces_a_secret() {
    let (node, _) = node_with_two_versions();
    node.file.remove(2).unwrap();
    add_version(&node.file, 2, &CountingEntropy(40.into())).ok().unwrap();
    let before = node.read_both();

    let error = node.ensure_persisted().err().unwrap();
    assert!(error.in_memory_only && error.reason.contains("a different key as version 2"), "{error:?}");
    assert_eq!(node.read_both(), before);
}

/// Catches a restore that replaces a locked file which no node has recreated, or loses a version or the lock.
#[test]
fn a_backup_replaces_only_a_recreated_file_that_it_covers() {
    let (node, _) = node_with_two_versions();
    node.lock();
    let node = Node::start(node.dir, &Unlock::parse(PASSPHRASE.as_bytes()).unwrap());
    let [path, region_key] = node.paths();
    let region = "us-east-1".parse().unwrap();
    let back_up = || node.file.backup(&region, &region_key).ok().unwrap();
    let random = CountingEntropy(20.into());
    let mut backup = back_up();
    backup.set_lock(FileLock::with_shares(2, 2, &region, backup.fingerprint(), &random).unwrap().0);
    node.ensure_persisted().ok().unwrap();
    assert!(!backup.replace_recreated(&path, &random).unwrap());

    fs::remove_file(&path).unwrap();
    node.ensure_persisted().ok().unwrap();
    let mut older = back_up();
    older.omit_version(2);
    assert!(!older.may_replace(&path));
    back_up().write(None, &node.dir.0.join("plain"), &random).unwrap();
    assert!(!Backup::open(&node.dir.0.join("plain"), &Unlock::default()).ok().unwrap().may_replace(&path));

    assert!(backup.replace_recreated(&path, &random).unwrap());
    assert_eq!(DomainKeyFile::protection(&path).ok(), Some(KeyFileProtection::Shares { needed: 2, of: 2 }));
    assert!(!backup.may_replace(&path));
}
