//! Tests of key files on a real file system.
//!
//! A domain key file has *format 2*, which has one line per version and ends with a checksum. *Format 1* is only read, and
//! holds version 1 in plaintext.

mod backups;
mod locks;
mod repair;

use std::assert_matches;
use std::cell::Cell;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::disk::{KeyFilePath, OldContents};
use super::format::KeyFileContents;
use super::*;
use crate::keyring::{DomainKeyring, DomainSecret};
use crate::region_key::RegionKey;
use crate::testing::CountingEntropy;

thread_local! {
    /// Makes the current test's file system behave as if it did not support hard links.
    pub(super) static WITHOUT_LINKS: Cell<bool> = const { Cell::new(false) };
}

/// A temporary directory for one test, which is removed on drop.
struct TestDir(PathBuf);

impl TestDir {
    fn new() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("keyrum-domain-key-{}-{count}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        fs::create_dir(&dir).unwrap();
        Self(dir)
    }

    fn file(&self) -> PathBuf {
        self.0.join("domain.key")
    }

    /// Lists the files in the directory, except for the domain key file and its advisory lock file.
    fn other_files(&self) -> Vec<String> {
        let names = fs::read_dir(&self.0).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> =
            names.filter(|name| !["domain.key", ".domain.key.lock"].contains(&name.as_str())).collect();
        names.sort();
        names
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn entropy() -> CountingEntropy {
    CountingEntropy(1.into())
}

fn open_with(dir: &TestDir, unlock: &Unlock) -> Result<(DomainKeyFile, DomainKeyring), KeyFileError> {
    DomainKeyFile::open(&dir.file(), unlock, Arc::new(entropy()))
}

fn open(dir: &TestDir) -> (DomainKeyFile, DomainKeyring) {
    open_with(dir, &Unlock::default()).ok().unwrap()
}

/// Generates a secret, and stores it as `version`.
fn add_version(file: &DomainKeyFile, version: u32, entropy: &CountingEntropy) -> Result<DomainSecret, KeyFileError> {
    let secret = DomainSecret::generate(entropy);
    file.put(version, &secret).map(|()| secret)
}

fn open_error(dir: &TestDir) -> KeyFileError {
    open_with(dir, &Unlock::default()).err().unwrap()
}

/// Returns the number and secret of every version in a keyring.
fn all_secrets(keyring: &DomainKeyring) -> Vec<(u32, [u8; 32])> {
    let versions = keyring.versions().into_keys();
    versions.map(|version| (version, *keyring.version(version).unwrap().expose())).collect()
}

/// Catches a key that differs after a restart, a file that other users can access, a leftover temporary file, and a
/// second creation that replaces the key.
#[test]
fn key_file_round_trips_and_is_never_overwritten() {
    let (dir, entropy) = (TestDir::new(), entropy());
    let created = create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let mode = fs::metadata(dir.file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(dir.other_files(), [""; 0]);
    assert_eq!(all_secrets(&open(&dir).1), all_secrets(&created));
    let second = create_domain_key(&dir.file(), &entropy).err().unwrap();
    assert!(matches!(second, KeyFileError::Exists { .. }), "{second}");
    assert_eq!(dir.other_files(), [""; 0]);
    assert_eq!(all_secrets(&open(&dir).1), all_secrets(&created));
}

/// Catches a missing key file whose error does not explain how to recover.
#[test]
fn a_missing_file_is_an_error() {
    let dir = TestDir::new();
    let error = open_error(&dir);
    assert!(matches!(error, KeyFileError::Missing { .. }), "{error}");
    let message = error.to_string();
    assert!(message.contains("keyrum domain-key restore"), "{message}");
}

/// Catches the silent use of a key file that other users could have read.
#[test]
fn a_file_with_insecure_permissions_is_rejected() {
    let dir = TestDir::new();
    create_domain_key(&dir.file(), &entropy()).ok().unwrap();
    for mode in [0o640, 0o604, 0o660, 0o666, 0o620] {
        fs::set_permissions(dir.file(), Permissions::from_mode(mode)).unwrap();
        let error = open_error(&dir);
        assert!(matches!(error, KeyFileError::InsecurePermissions { mode: actual, .. } if actual == mode), "{error}");
        assert!(error.to_string().contains(&format!("{mode:o}")), "{error}");
    }
}

/// Catches a pod that cannot read its keys because its volume assigns every file to a group, and a world-readable file
/// that is accepted on such a volume.
#[test]
fn group_access_is_allowed_in_a_setgid_directory() {
    let dir = TestDir::new();
    create_domain_key(&dir.file(), &entropy()).ok().unwrap();
    fs::set_permissions(&dir.0, Permissions::from_mode(0o2770)).unwrap();
    for (mode, opens) in [(0o660, true), (0o640, true), (0o664, false)] {
        fs::set_permissions(dir.file(), Permissions::from_mode(mode)).unwrap();
        let opened = open_with(&dir, &Unlock::default()).is_ok();
        assert_eq!(opened, opens, "{mode:o}");
    }
}

/// Catches failures on a file system without hard links: a key that cannot be created, an existing key that is
/// replaced, and a removed version that stays readable.
#[test]
fn key_files_work_without_hard_links() {
    let (dir, entropy) = (TestDir::new(), entropy());
    WITHOUT_LINKS.set(true);
    let created = create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let second = create_domain_key(&dir.file(), &entropy).err().unwrap();
    assert!(matches!(second, KeyFileError::Exists { .. }), "{second}");
    let (file, keyring) = open(&dir);
    assert_eq!(all_secrets(&keyring), all_secrets(&created));
    add_version(&file, 2, &entropy).ok().unwrap();
    // An open handle keeps the replaced file readable, to check that removing a version zeroes it.
    let mut old_file = fs::File::open(dir.file()).unwrap();
    file.remove(1).unwrap();
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut old_file, &mut bytes).unwrap();
    assert!(!bytes.is_empty() && bytes.iter().all(|&byte| byte == 0));
    assert!(open(&dir).0.get(2).ok().unwrap().is_some());
    assert_eq!(dir.other_files(), [""; 0]);
}

/// Creates a domain key file of format 1, and returns its text.
fn create_format_1(dir: &TestDir) -> String {
    let created = create_domain_key(&dir.file(), &entropy()).ok().unwrap();
    let key = STANDARD.encode(all_secrets(&created)[0].1);
    let text = format!("keyrum-domain-key 1\nfingerprint {}\nkey {key}\n", created.fingerprint());
    fs::write(dir.file(), &text).unwrap();
    text
}

/// Catches a file of format 1 that cannot be read, or that loses its key when a version is added.
#[test]
fn format_1_is_read_and_rewritten_as_format_2() {
    let dir = TestDir::new();
    create_format_1(&dir);
    let (file, before) = open(&dir);

    file.put(2, &DomainSecret::generate(&entropy())).unwrap();
    assert!(fs::read_to_string(dir.file()).unwrap().starts_with("keyrum-domain-key 2\n"));
    assert_eq!(all_secrets(&open(&dir).1)[..1], all_secrets(&before));
}

/// Catches a corrupt file that loads as a different key, and an error that reveals the key.
#[test]
fn corrupt_files_are_rejected_without_revealing_the_key() {
    let dir = TestDir::new();
    let good = create_format_1(&dir);
    let key = good.lines().last().unwrap().strip_prefix("key ").unwrap();
    let swapped = [&key[4..8], &key[..4], &key[8..]].concat();
    for (bad, expected) in [
        (String::new(), "does not start with the expected header"),
        (good.replacen("key 1", "key 3", 1), "another version"),
        (good.replacen("fingerprint ", "fingerprint x", 1), "fingerprint in the file is corrupt"),
        (good.replace(key, &swapped), "does not match the fingerprint or public key"),
        (good.replace(key, &key[4..]), "the key in the file is corrupt"),
        (good.replace(&format!("key {key}\n"), ""), "the key in the file is missing"),
        ("x".repeat(70_000), "too large"),
    ] {
        fs::write(dir.file(), &bad).unwrap();
        let error = open_error(&dir);
        let text = error.to_string();
        assert!(matches!(error, KeyFileError::Unusable { .. }), "{text}");
        assert!(text.contains(expected), "{text} does not contain {expected}");
        assert!(!format!("{error:?}{text}").contains(&key[..16]), "{text}");
    }
    let dir_as_file = DomainKeyFile::protection(&dir.0);
    assert_matches!(dir_as_file, Err(KeyFileError::Unusable { .. }));
}

/// Catches versions that are lost, changed or swapped in the file, and a fingerprint or token key that changes when
/// the first version is removed.
#[test]
fn versions_can_be_added_and_removed() {
    let (dir, entropy) = (TestDir::new(), entropy());
    let created = create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let original = fs::read(dir.file()).unwrap();
    let (file, _) = open(&dir);
    // Add versions 2 and 3. Repeating a call changes nothing.
    let second = add_version(&file, 2, &entropy).ok().unwrap();
    let third = DomainSecret::generate(&entropy);
    file.put(3, &third).unwrap();
    file.put(3, &third).unwrap();
    let mode = fs::metadata(dir.file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let secret_of = |version, secret: &DomainSecret| (version, *secret.expose());
    let first = all_secrets(&created)[0];
    let three = [first, secret_of(2, &second), secret_of(3, &third)];
    assert_eq!(all_secrets(&open(&dir).1), three);
    assert_eq!(open(&dir).1.active_version(), 1);
    let got = file.get(3).ok().unwrap();
    assert_eq!(got.unwrap().expose(), third.expose());
    assert!(file.get(4).ok().unwrap().is_none());

    // A different secret for an existing version is rejected while the file has that version.
    let other = DomainSecret::generate(&entropy);
    let error = file.put(3, &other).unwrap_err();
    assert!(matches!(error, KeyFileError::VersionConflict { version: 3, .. }), "{error}");
    assert_eq!(all_secrets(&open(&dir).1), three);
    file.remove(3).unwrap();
    file.put(3, &other).unwrap();
    // Removing version 1 is idempotent, and keeps the fingerprint and the token key.
    file.remove(1).unwrap();
    file.remove(1).unwrap();
    let remaining = open(&dir).1;
    assert_eq!(all_secrets(&remaining), [secret_of(2, &second), secret_of(3, &other)]);
    assert_eq!(remaining.fingerprint(), created.fingerprint());
    let token = created.token_key().issue(&[b"x"], b"payload");
    assert!(remaining.token_key().open(&[b"x"], &token).is_some());
    // The last remaining version cannot be removed.
    file.remove(2).unwrap();
    let error = file.remove(3).unwrap_err();
    assert!(matches!(error, KeyFileError::LastVersion { version: 3, .. }), "{error}");
    assert_eq!(all_secrets(&open(&dir).1), [secret_of(3, &other)]);

    // With only version 1 in it again, the file has its original text.
    let first = DomainSecret::from_bytes(zeroize::Zeroizing::new(first.1));
    file.put(1, &first).unwrap();
    file.remove(3).unwrap();
    assert_eq!(fs::read(dir.file()).unwrap(), original);
    assert_eq!(dir.other_files(), [""; 0]);
}

/// Catches an undetected modification or truncation of a format 2 file, and an error that reveals a secret.
#[test]
fn corruption_of_format_2_is_detected() {
    let (dir, entropy) = (TestDir::new(), entropy());
    create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let (file, _) = open(&dir);
    add_version(&file, 2, &entropy).ok().unwrap();
    file.remove(1).unwrap();
    let good = fs::read(dir.file()).unwrap();
    let text = String::from_utf8(good.clone()).unwrap();
    let secrets: Vec<_> = text
        .lines()
        .filter(|line| line.starts_with("tokens") || line.starts_with("version"))
        .map(|line| line.rsplit(' ').next().unwrap())
        .collect();
    assert_eq!(secrets.len(), 2);
    let check = |bytes: &[u8], what: &str| {
        let error = KeyFileContents::parse(bytes, &Unlock::default()).err();
        let message = format!("{:?}", error.unwrap_or_else(|| panic!("corruption was not detected: {what}")));
        assert!(!secrets.iter().any(|secret| message.contains(secret)));
    };
    for at in 0..good.len() {
        let mut changed = good.clone();
        changed[at] ^= 4;
        check(&changed, &format!("byte {at}"));
    }
    // A copy without the last newline has lost nothing.
    let whole = good.trim_ascii_end();
    assert!(KeyFileContents::parse(whole, &Unlock::default()).is_ok());
    for length in 0..whole.len() {
        check(&good[..length], &format!("truncation to {length} bytes"));
    }
    // Removing a whole line leaves only valid lines, so only the checksum can detect it.
    let line = text.lines().find(|line| line.starts_with("version")).unwrap();
    check(text.replace(&format!("{line}\n"), "").as_bytes(), "a removed line");
}

/// Catches a version that is written into the file of a different domain key.
#[test]
fn a_file_with_a_different_domain_key_is_not_modified() {
    let (dir, entropy) = (TestDir::new(), entropy());
    create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let (file, _) = open(&dir);
    fs::remove_file(dir.file()).unwrap();
    create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let bytes = fs::read(dir.file()).unwrap();
    let error = add_version(&file, 2, &entropy).err().unwrap();
    assert!(matches!(error, KeyFileError::DifferentDomainKey { .. }), "{error}");
    assert!(file.get(1).is_err());
    assert_eq!(fs::read(dir.file()).unwrap(), bytes);
}

/// Catches nodes that share a file and store different secrets for one version, or lose each other's updates.
#[test]
fn nodes_share_a_file() {
    let dir = TestDir::new();
    create_domain_key(&dir.file(), &entropy()).ok().unwrap();
    // Four threads act as nodes. Each has its own random source, and tries to add versions 2 to 11.
    let mut added: Vec<(u32, [u8; 32])> = std::thread::scope(|scope| {
        let node = |seed: u64| {
            let dir = &dir;
            scope.spawn(move || {
                let (file, _) = open(dir);
                let entropy = CountingEntropy((seed * 1_000_000).into());
                let add = |version| Some((version, *add_version(&file, version, &entropy).ok()?.expose()));
                Vec::from_iter((2..12).filter_map(add))
            })
        };
        let nodes: Vec<_> = (1..5).map(node).collect();
        nodes.into_iter().flat_map(|node| node.join().unwrap()).collect()
    });
    added.sort_unstable();
    assert_eq!(added.len(), 10);
    assert_eq!(all_secrets(&open(&dir).1)[1..], added);
}

/// Catches a crash during an update that leaves neither the old nor the new file, prevents the node from starting, or
/// leaves old secrets readable.
#[test]
fn an_interrupted_update_leaves_a_complete_file() {
    for old_contents in [OldContents::Discard, OldContents::Wipe] {
        for crash_step in 0.. {
            let (dir, entropy) = (TestDir::new(), entropy());
            create_domain_key(&dir.file(), &entropy).ok().unwrap();
            let (file, keyring) = open(&dir);
            // Prepare an update that replaces version 1 with version 2.
            let before = fs::read(dir.file()).unwrap();
            let mut contents = KeyFileContents::parse(&before, &Unlock::default()).ok().unwrap();
            let second = DomainSecret::generate(&entropy);
            contents.versions.insert(2, second);
            contents.versions.remove(&1);
            let after = contents.render(&entropy);

            let location = KeyFilePath::new(&dir.file(), SecretKind::DomainKey);
            // Apply the update, and simulate a crash once more than `crash_step` steps are done.
            let mut steps = 0;
            let replaced = location.lock_for_update().ok().unwrap().replace_in_steps(&after, old_contents, &mut || {
                steps += 1;
                if steps > crash_step { Err(io::Error::other("simulated power failure")) } else { Ok(()) }
            });
            let current = fs::read(dir.file()).unwrap();
            assert!(current == before || current == *after, "{old_contents:?}, step {crash_step}");
            // Keep a hard link to the old contents, to check later that they were overwritten.
            let old = dir.0.join("old-contents");
            if old_contents == OldContents::Wipe && dir.0.join(".domain.key.old").exists() {
                fs::hard_link(dir.0.join(".domain.key.old"), &old).unwrap();
            }
            // Reopening keeps the current contents and cleans up. It wipes the old contents only if they were replaced.
            let reopened = open(&dir).1;
            assert_eq!(fs::read(dir.file()).unwrap(), current, "{old_contents:?}, {crash_step}");
            assert_eq!(reopened.fingerprint(), keyring.fingerprint());
            if old.exists() {
                let wiped = fs::read(&old).unwrap().iter().all(|&byte| byte == 0);
                assert_eq!(wiped, current == *after, "{old_contents:?}, step {crash_step}");
                fs::remove_file(&old).unwrap();
            }
            assert_eq!(dir.other_files(), [""; 0], "{old_contents:?}, step {crash_step}");
            add_version(&file, 3, &entropy).ok().unwrap();
            // Stop once the update completes before the simulated crash.
            if replaced.is_ok() {
                assert!(crash_step >= 3, "the update had too few steps at which to simulate a crash");
                break;
            }
        }
    }
}

/// Catches a removed version that stays readable in the replaced file.
#[test]
fn a_removed_version_is_overwritten() {
    let (dir, entropy) = (TestDir::new(), entropy());
    create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let (file, _) = open(&dir);
    add_version(&file, 2, &entropy).ok().unwrap();
    // A hard link keeps the replaced file accessible.
    let old_file = dir.0.join("old-contents");
    fs::hard_link(dir.file(), &old_file).unwrap();
    file.remove(1).unwrap();
    assert!(fs::read(&old_file).unwrap().iter().all(|&byte| byte == 0));
    assert!(open(&dir).0.get(2).ok().unwrap().is_some());
}

/// Catches an in-memory store that behaves differently from the file.
#[test]
fn memory_behaves_like_a_file() {
    let (dir, entropy) = (TestDir::new(), entropy());
    let keyring = create_domain_key(&dir.file(), &entropy).ok().unwrap();
    let (file, memory) = (open(&dir).0, MemoryDomainKeyStore::from_keyring(&keyring));
    let [one, other] = [1, 2].map(|_| DomainSecret::generate(&entropy));
    // Runs a fixed sequence of operations on a store, and returns their results.
    let exercise = |keys: &dyn DomainKeyStore| {
        let secret_of = |version| {
            let secret = keys.get(version).ok().unwrap();
            secret.map(|secret| *secret.expose())
        };
        let first = secret_of(1);
        let puts = [
            keys.put(2, &one).is_ok(),
            keys.put(2, &one).is_ok(),
            keys.put(2, &other).is_ok(),
            secret_of(2) == Some(*one.expose()),
            keys.put(3, &other).is_ok(),
        ];
        let removed = [1, 2, 7, 3].map(|version| keys.remove(version).is_ok());
        (first, puts, removed, secret_of(1), secret_of(3) == Some(*other.expose()))
    };
    let (as_file, as_memory) = (exercise(&file), exercise(&memory));
    assert_eq!(as_file, as_memory);
    let (_, puts, removed, version_1, version_3_remains) = as_file;
    // Only the third step fails: it puts a different secret.
    assert_eq!(puts, [true, true, false, true, true]);
    // Removing the unknown version 7 succeeds. Removing the last remaining version fails.
    assert_eq!(removed, [true, true, true, false]);
    assert_eq!((version_1, version_3_remains), (None, true));
}

/// Catches a Region key that differs after a restart, a file that other users can access, one kind of key file that is
/// accepted as the other, and a private key stored with the wrong public key.
#[test]
fn the_region_key_has_a_file_of_its_own() {
    let (dir, entropy) = (TestDir::new(), entropy());
    let path = dir.0.join("region.key");
    let missing = load_region_key(&path).err().unwrap().to_string();
    assert!(missing.contains("the Region key file"), "{missing}");
    assert!(missing.contains("use that key to encrypt the key material"), "{missing}");
    let created = create_region_key(&path, &entropy).ok().unwrap();
    let mode = fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let read = load_region_key(&path).ok().unwrap();
    assert_eq!(*read.expose(), *created.expose());
    let second = create_region_key(&path, &entropy).err().unwrap();
    assert!(matches!(second, KeyFileError::Exists { .. }), "{second}");

    create_domain_key(&dir.file(), &entropy).ok().unwrap();
    assert!(load_region_key(&dir.file()).is_err());
    assert!(DomainKeyFile::protection(&path).is_err());

    let other = RegionKey::generate(&entropy).public().to_string();
    let text = fs::read_to_string(&path).unwrap();
    let mixed = text.replace(&created.public().to_string(), &other);
    fs::write(&path, mixed).unwrap();
    let error = load_region_key(&path).err().unwrap().to_string();
    assert!(error.contains("does not match the fingerprint or public key"), "{error}");
}
