//! Tests of backing up and restoring a Region's key files. A *locked* file is encrypted with a passphrase.

use std::assert_matches;

use keyrum_types::Region;

use super::*;

struct Fixture {
    dir: TestDir,
    backup: PathBuf,
}

fn test_region() -> Region {
    "us-east-1".parse().unwrap()
}

impl Fixture {
    /// Creates both key files, with two domain key versions, and a backup of them. `lock` returns the backup's lock, or
    /// `None` for a plaintext backup.
    fn new(lock: impl FnOnce(&DomainKeyFile) -> Option<FileLock>) -> Self {
        let (dir, entropy) = (TestDir::new(), entropy());
        create_domain_key(&dir.file(), &entropy).ok().unwrap();
        let region_key = dir.0.join("region.key");
        create_region_key(&region_key, &entropy).ok().unwrap();
        let (file, _) = open(&dir);
        add_version(&file, 2, &entropy).ok().unwrap();
        let backup = dir.0.join("backup");
        let result = file.backup(&test_region(), &region_key).ok().unwrap();
        let result = result.write(lock(&file), &backup, &entropy);
        let versions: Vec<_> = result.ok().unwrap().into_keys().collect();
        assert_eq!(versions, [1, 2]);
        Self { dir, backup }
    }

    fn region_key(&self) -> PathBuf {
        self.dir.0.join("region.key")
    }

    fn restore(&self, unlock: &Unlock) -> Result<RestoredKeyFiles, KeyFileError> {
        let backup = Backup::open(&self.backup, unlock)?;
        let (file, region_key) = (self.dir.file(), self.region_key());
        backup.restore(&file, &region_key, unlock, Arc::new(entropy()))
    }
}

/// Catches a backup that lacks one of the keys, is readable by other users or overwrites a file, and restored files
/// that differ from the originals.
#[test]
fn a_backup_restores_both_key_files() {
    let fixture = Fixture::new(|_| None);
    let mode = fs::metadata(&fixture.backup).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let read_both = || [fixture.dir.file(), fixture.region_key()].map(|file| fs::read(file).unwrap());
    let before = read_both();
    // A second backup does not overwrite the first.
    let (file, _) = open(&fixture.dir);
    let again = file.backup(&test_region(), &fixture.region_key()).ok().unwrap();
    let again = again.write(None, &fixture.backup, &entropy());
    let error = again.err().unwrap();
    assert!(matches!(error, KeyFileError::Exists { .. }), "{error}");

    fs::remove_file(fixture.dir.file()).unwrap();
    fs::remove_file(fixture.region_key()).unwrap();
    let restored = fixture.restore(&Unlock::default()).ok().unwrap();
    assert!(restored.created_domain_key && restored.created_region_key);
    assert_eq!(read_both(), before);
    let backup = Backup::open(&fixture.backup, &Unlock::default()).ok().unwrap();
    assert_eq!(backup.fingerprint(), open(&fixture.dir).1.fingerprint());
    let key = load_region_key(&fixture.region_key()).ok().unwrap();
    assert_eq!(backup.public_key(), key.public());
    assert_eq!(*backup.region(), test_region());
    // A flipped bit in any byte of the backup is detected.
    let text = fs::read(&fixture.backup).unwrap();
    for at in 0..text.len() {
        let mut changed = text.clone();
        changed[at] ^= 4;
        fs::write(&fixture.backup, &changed).unwrap();
        let error = Backup::open(&fixture.backup, &Unlock::default()).err();
        assert!(error.is_some(), "corruption of byte {at} was not detected");
    }
}

/// Catches a restore that replaces or loses versions in an existing file, or that accepts a backup of another domain
/// key.
#[test]
fn a_restore_only_adds_versions() {
    let fixture = Fixture::new(|_| None);
    let (file, _) = open(&fixture.dir);
    // The backup has versions 1 and 2, and the file gets 2 and 3. The restore adds version 1 and keeps version 3.
    add_version(&file, 3, &CountingEntropy(50.into())).ok().unwrap();
    file.remove(1).unwrap();
    let three = *file.get(3).ok().unwrap().unwrap().expose();
    let restored = fixture.restore(&Unlock::default()).ok().unwrap();
    assert!(!restored.created_domain_key && !restored.created_region_key);
    assert_eq!((restored.added, restored.only_in_file), ([1].into(), [3].into()));
    let loaded = all_secrets(&open(&fixture.dir).1);
    assert_eq!(loaded.len(), 3);
    assert_eq!(loaded[2], (3, three));
    let again = fixture.restore(&Unlock::default()).ok().unwrap();
    assert!(again.added.is_empty());

    // If the file has a different secret for version 2, the restore fails and adds nothing.
    let other = DomainSecret::generate(&CountingEntropy(60.into()));
    file.remove(2).unwrap();
    file.put(2, &other).unwrap();
    file.remove(1).unwrap();
    let before = fs::read(fixture.dir.file()).unwrap();
    let error = fixture.restore(&Unlock::default()).err().unwrap();
    assert!(matches!(error, KeyFileError::VersionConflict { version: 2, .. }), "{error}");
    assert_eq!(fs::read(fixture.dir.file()).unwrap(), before);

    // The restore also rejects the file of another domain key, and a corrupt file.
    fs::remove_file(fixture.dir.file()).unwrap();
    create_domain_key(&fixture.dir.file(), &CountingEntropy(70.into())).ok().unwrap();
    let before = fs::read(fixture.dir.file()).unwrap();
    let error = fixture.restore(&Unlock::default()).err().unwrap();
    assert!(matches!(error, KeyFileError::DifferentDomainKey { .. }), "{error}");
    fs::write(fixture.dir.file(), "damaged").unwrap();
    let error = fixture.restore(&Unlock::default()).err().unwrap();
    assert!(matches!(error, KeyFileError::Unusable { .. }), "{error}");
    assert_ne!(fs::read(fixture.dir.file()).unwrap(), before);
}

/// Catches a plain backup that puts a plaintext Region key beside a locked domain key.
#[test]
fn a_restored_region_key_has_the_lock_of_the_domain_key() {
    let fixture = Fixture::new(|_| None);
    let (mut file, _) = open(&fixture.dir);
    let lock = FileLock::with_passphrase("of the key files", &test_region(), file.fingerprint(), &entropy());
    file.lock(lock.ok().unwrap(), &fixture.region_key()).unwrap();
    let mut unlock = Unlock::default();
    file.export_lock_key(&mut unlock);

    fs::remove_file(fixture.region_key()).unwrap();
    assert!(fixture.restore(&unlock).ok().unwrap().created_region_key);
    assert!(load_region_key(&fixture.region_key()).is_err());
    assert!(file.load_region_key(&fixture.region_key()).is_ok());
}

/// Catches a locked backup that reveals a secret, opens without its passphrase, or is restored to plaintext files.
#[test]
fn a_locked_backup_stays_locked() {
    let passphrase = "of the backup alone";
    let fixture = Fixture::new(|file| {
        let fingerprint = file.fingerprint();
        let lock = FileLock::with_passphrase(passphrase, &test_region(), fingerprint, &entropy());
        Some(lock.ok().unwrap())
    });
    let keyring = open(&fixture.dir).1;
    let key = load_region_key(&fixture.region_key()).ok().unwrap();
    assert_eq!(Backup::protection(&fixture.backup).ok(), Some(KeyFileProtection::Passphrase));
    let plain = fs::read_to_string(fixture.dir.file()).unwrap();
    let text = fs::read_to_string(&fixture.backup).unwrap();
    for line in plain.lines().filter(|line| line.starts_with("version")) {
        assert!(!text.contains(line.rsplit(' ').next().unwrap()));
    }
    fs::remove_file(fixture.dir.file()).unwrap();
    fs::remove_file(fixture.region_key()).unwrap();
    assert!(fixture.restore(&Unlock::default()).is_err());
    assert!(!fixture.dir.file().exists());
    // With the passphrase, the restore succeeds, and the restored files are locked too.
    let unlock = Unlock::parse(passphrase.as_bytes()).unwrap();
    fixture.restore(&unlock).ok().unwrap();
    assert_matches!(open_error(&fixture.dir), KeyFileError::Locked { .. });
    assert!(load_region_key(&fixture.region_key()).is_err());
    let (file, opened) = open_with(&fixture.dir, &unlock).ok().unwrap();
    assert_eq!(all_secrets(&opened), all_secrets(&keyring));
    let loaded = file.load_region_key(&fixture.region_key()).ok().unwrap();
    assert_eq!(*loaded.expose(), *key.expose());
}

/// Catches a backup or key file that counts as corrupt after a password manager, a shell or an editor has copied it.
#[test]
fn a_copy_with_other_whitespace_opens() {
    let fixture = Fixture::new(|_| None);
    let copies: [fn(&str) -> String; 5] = [
        |text| text.trim_end().to_owned(),
        |text| format!("\n{text}\n \n"),
        |text| text.replace('\n', "\r"),
        |text| text.replace('\n', " \t\r\n"),
        |text| text.replace('\n', "\r\r\n  "),
    ];
    let originals = [fixture.backup.clone(), fixture.dir.file()].map(|file| (fs::read_to_string(&file).unwrap(), file));
    for copy in copies {
        for (text, file) in &originals {
            fs::write(file, copy(text)).unwrap();
        }
        let backup = Backup::open(&fixture.backup, &Unlock::default()).ok().unwrap();
        assert_eq!(backup.fingerprint(), open(&fixture.dir).1.fingerprint());
    }
}
