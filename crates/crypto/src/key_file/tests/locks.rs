//! Tests of key files that are locked: encrypted under a *lock key*, which is derived from a passphrase or combined
//! from Shamir key shares.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::Region;

use super::super::format::{ContentsError, checksum_hex};
use super::super::{region, share};
use super::*;

const PASSPHRASE: &str = "correct horse battery";
/// Seeds the random source from which shares are generated.
const SEED: u64 = 5;

fn test_region() -> Region {
    "us-east-1".parse().unwrap()
}

fn unlock_from(text: &str) -> Unlock {
    Unlock::parse(text.as_bytes()).unwrap()
}

fn region_key(dir: &TestDir) -> PathBuf {
    dir.0.join("region.key")
}

/// Creates a directory with both key files.
fn create_key_files() -> (TestDir, DomainKeyring) {
    let (dir, entropy) = (TestDir::new(), entropy());
    let keyring = create_domain_key(&dir.file(), &entropy).ok().unwrap();
    create_region_key(&region_key(&dir), &entropy).ok().unwrap();
    (dir, keyring)
}

fn lock_with_passphrase(dir: &TestDir, passphrase: &str) {
    let (mut file, keyring) = open(dir);
    let fingerprint = keyring.fingerprint();
    let lock = FileLock::with_passphrase(passphrase, &test_region(), fingerprint, &entropy());
    file.lock(lock.ok().unwrap(), &region_key(dir)).unwrap();
}

/// Locks the files with 2 of 3 shares, and returns the share lines.
fn lock_with_shares(dir: &TestDir, seed: u64) -> Vec<String> {
    lock_with_share_counts(dir, seed, 2, 3)
}

fn lock_with_share_counts(dir: &TestDir, seed: u64, needed: u8, of: u8) -> Vec<String> {
    let (mut file, keyring) = open(dir);
    let (fingerprint, entropy) = (keyring.fingerprint(), CountingEntropy(seed.into()));
    let result = FileLock::with_shares(needed, of, &test_region(), fingerprint, &entropy);
    let (lock, shares) = result.ok().unwrap();
    file.lock(lock, &region_key(dir)).unwrap();
    shares.iter().map(|share| share.line().to_string()).collect()
}

/// Returns the reason why `unlock` does not unlock the domain key file.
#[track_caller]
fn unlock_failure(dir: &TestDir, unlock: &Unlock) -> UnlockFailure {
    match open_with(dir, unlock).err().unwrap() {
        KeyFileError::Locked { why, .. } => why,
        other => panic!("{other}"),
    }
}

/// Returns the raw text of both key files, as someone without the passphrase would see it.
fn raw_text(dir: &TestDir) -> String {
    let files = [dir.file(), region_key(dir)];
    files.map(|file| fs::read_to_string(file).unwrap()).concat()
}

/// Catches a lock that leaves a secret readable, opens without its passphrase, loses a key, prevents updates to the
/// file, or cannot be removed.
#[test]
fn a_passphrase_locks_both_files() {
    let (dir, keyring) = create_key_files();
    let plain = raw_text(&dir);
    let key = load_region_key(&region_key(&dir)).ok().unwrap();
    lock_with_passphrase(&dir, PASSPHRASE);
    assert_eq!(unlock_failure(&dir, &Unlock::default()), UnlockFailure::NoPassphrase);
    let wrong_passphrase = unlock_from("correct horse batterz");
    assert_eq!(unlock_failure(&dir, &wrong_passphrase), UnlockFailure::WrongPassphrase);
    assert!(load_region_key(&region_key(&dir)).is_err());
    let protection = DomainKeyFile::protection(&dir.file());
    assert_eq!(protection.ok(), Some(KeyFileProtection::Passphrase));

    // With the passphrase, the files can be read and updated.
    let (file, opened) = open_with(&dir, &unlock_from(PASSPHRASE)).ok().unwrap();
    assert_eq!(all_secrets(&opened), all_secrets(&keyring));
    let second = add_version(&file, 2, &entropy()).ok().unwrap();
    let third = DomainSecret::generate(&CountingEntropy(77.into()));
    file.put(3, &third).unwrap();
    let loaded_region_key = file.load_region_key(&region_key(&dir)).ok().unwrap();
    assert_eq!(*loaded_region_key.expose(), *key.expose());
    // No secret appears in the locked files.
    let locked_text = raw_text(&dir);
    let first = keyring.version(1).unwrap();
    let tokens = first.derive_token_key();
    for secret in [first.expose(), second.expose(), third.expose(), &tokens, &key.expose()] {
        assert!(!locked_text.contains(&STANDARD.encode(secret)), "{locked_text}");
    }
    assert!(!locked_text.contains(PASSPHRASE));

    // Another node receives the lock key, not the passphrase.
    let mut exported = Unlock::default();
    file.export_lock_key(&mut exported);
    let received = unlock_from(&exported.keys_text());
    let (mut other, opened) = open_with(&dir, &received).ok().unwrap();
    assert_eq!(opened.versions().len(), 3);
    // Removing the added versions and the lock restores the original plaintext files.
    other.remove(2).unwrap();
    other.remove(3).unwrap();
    other.unlock(&region_key(&dir)).unwrap();
    assert_eq!(raw_text(&dir), plain);
    assert!(file.get(1).ok().unwrap().is_some(), "the unlocked file cannot be read");
    assert_eq!(dir.other_files(), [".region.key.lock", "region.key"]);
}

/// Catches a passphrase that is rejected because an editor, operating system or keyboard encoded it differently than
/// when the file was locked.
#[test]
fn equivalent_encodings_of_a_passphrase_unlock() {
    let (dir, keyring) = create_key_files();
    lock_with_passphrase(&dir, "cr\u{e8}me br\u{fb}l\u{e9}e twice");
    for written in
        ["\u{feff}cr\u{e8}me br\u{fb}l\u{e9}e twice\r\n", " cre\u{300}me bru\u{302}le\u{301}e\u{a0}twice \n\n"]
    {
        let (_, opened) = open_with(&dir, &unlock_from(written)).ok().unwrap();
        assert_eq!(all_secrets(&opened), all_secrets(&keyring), "{written:?}");
    }
    let wrong_passphrase = unlock_from("creme brulee twice");
    assert_eq!(unlock_failure(&dir, &wrong_passphrase), UnlockFailure::WrongPassphrase);
}

/// Catches a file that no longer unlocks because an older release locked it with an unnormalized passphrase.
#[test]
fn locks_with_unnormalized_passphrases_still_open() {
    for (original, entered) in [
        ("\u{feff}correct horse battery", "\u{feff}correct horse battery\r\n"),
        ("\u{feff}correct horse battery", PASSPHRASE),
        ("correct horse battery ", "correct horse battery \n"),
        ("cre\u{300}me bru\u{302}le\u{301}e", "cr\u{e8}me br\u{fb}l\u{e9}e"),
    ] {
        let (dir, keyring) = create_key_files();
        let (mut file, _) = open(&dir);
        let lock = FileLock::with_raw_passphrase(original, &test_region(), keyring.fingerprint(), &entropy());
        file.lock(lock, &region_key(&dir)).unwrap();
        let (_, opened) = open_with(&dir, &unlock_from(entered)).ok().unwrap();
        assert_eq!(all_secrets(&opened), all_secrets(&keyring), "{original:?}");
    }
}

/// Catches a share that is not recognized after it has passed through an editor, an email or a word processor.
#[test]
fn shares_open_however_they_are_pasted() {
    let (dir, keyring) = create_key_files();
    let shares = lock_with_shares(&dir, SEED);
    let word_processor = shares[2].to_uppercase().replace('-', "\u{2011}");
    let pasted = format!("\u{feff}{}\r\n\r\n\u{feff}\u{a0} {}  \r\n", shares[0], word_processor.replace(' ', "  "));
    let (_, opened) = open_with(&dir, &unlock_from(&pasted)).ok().unwrap();
    assert_eq!(all_secrets(&opened), all_secrets(&keyring));
    let utf16: Vec<u8> = pasted.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let unlock = Unlock::parse(&utf16).unwrap();
    assert!(open_with(&dir, &unlock).is_ok());
}

/// Catches a plaintext file whose bytes stay on the disk after it is locked.
#[test]
fn locking_overwrites_the_plaintext_files() {
    let (dir, _) = create_key_files();
    let links = ["a", "b"].map(|name| dir.0.join(name));
    fs::hard_link(dir.file(), &links[0]).unwrap();
    fs::hard_link(region_key(&dir), &links[1]).unwrap();
    lock_with_passphrase(&dir, PASSPHRASE);
    for link in links {
        assert!(fs::read(link).unwrap().iter().all(|&byte| byte == 0));
    }
}

/// Catches too few shares that unlock a file, enough shares that do not, and a share that is counted twice.
#[test]
fn any_k_of_n_shares_unlock_a_file() {
    let (dir, keyring) = create_key_files();
    let shares = lock_with_shares(&dir, SEED);
    let no_shares = UnlockFailure::NoShares { needed: 2, of: 3 };
    assert_eq!(unlock_failure(&dir, &Unlock::default()), no_shares);
    assert_eq!(unlock_failure(&dir, &unlock_from("a passphrase")), no_shares);
    // Any two different shares unlock the file. The same share twice does not.
    for (at, one) in shares.iter().enumerate() {
        for other in &shares {
            let unlock = unlock_from(&format!("{one}\n{other}\n"));
            if one == other {
                let (needed, numbers) = (2, vec![at as u8 + 1]);
                let too_few = UnlockFailure::TooFewShares { needed, numbers };
                assert_eq!(unlock_failure(&dir, &unlock), too_few);
            } else {
                let opened = open_with(&dir, &unlock).ok().unwrap().1;
                assert_eq!(all_secrets(&opened), all_secrets(&keyring));
            }
        }
    }
    let opened = open_with(&dir, &unlock_from(&shares.join("\n")));
    assert_eq!(all_secrets(&opened.ok().unwrap().1), all_secrets(&keyring));

    // With 3 of 5 shares required, two are too few.
    let (dir, keyring) = create_key_files();
    let shares = lock_with_share_counts(&dir, SEED, 3, 5);
    let numbers = vec![2, 5];
    let too_few = UnlockFailure::TooFewShares { needed: 3, numbers };
    let two = format!("{}\n{}", shares[4], shares[1]);
    assert_eq!(unlock_failure(&dir, &unlock_from(&two)), too_few);
    let three = unlock_from(&format!("{two}\n{}", shares[2]));
    let opened = open_with(&dir, &three).ok().unwrap().1;
    assert_eq!(all_secrets(&opened), all_secrets(&keyring));
}

/// Catches shares of another Region or of an earlier lock that are used, or whose error does not identify them.
#[test]
fn shares_of_other_locks_and_keys_are_reported() {
    let (dir, keyring) = create_key_files();
    let old = lock_with_shares(&dir, SEED);
    let (mut file, _) = open_with(&dir, &unlock_from(&old.join("\n"))).ok().unwrap();
    file.unlock(&region_key(&dir)).unwrap();
    let other_seed = 7_000;
    let new = lock_with_shares(&dir, other_seed);
    let why = unlock_failure(&dir, &unlock_from(&old.join("\n")));
    assert!(matches!(why, UnlockFailure::SharesOfOtherLock { .. }), "{why}");
    let UnlockFailure::SharesOfOtherLock { lock } = why else { panic!() };
    assert!(new[0].contains(&lock) && !old[0].contains(&lock));
    let mixed = unlock_from(&format!("{}\n{}", old[0], new[1]));
    let too_few = UnlockFailure::TooFewShares { needed: 2, numbers: vec![2] };
    assert_eq!(unlock_failure(&dir, &mixed), too_few);

    // The error for the shares of another domain key names their Region and fingerprint.
    let other = DomainKeyring::generate(&CountingEntropy(900.into())).fingerprint();
    let other_region: Region = "eu-west-1".parse().unwrap();
    let others = FileLock::with_shares(2, 3, &other_region, other, &entropy());
    let others: Vec<_> = others.ok().unwrap().1;
    let lines: Vec<_> = others.iter().map(|share| share.line().to_string()).collect();
    let message = unlock_failure(&dir, &unlock_from(&lines.join("\n"))).to_string();
    assert!(message.contains("eu-west-1"), "{message}");
    assert!(message.contains(&other.to_string()), "{message}");
    // Unrelated shares are ignored, because one file may contain the shares of several Regions.
    let both = unlock_from(&[lines.join("\n"), new[1..].join("\n")].join("\n\n"));
    let opened = open_with(&dir, &both).ok().unwrap().1;
    assert_eq!(opened.fingerprint(), keyring.fingerprint());
}

/// Catches a modified share that is accepted, a share that is rejected for its case or spacing, and an error that
/// reveals part of a share.
#[test]
fn a_mistyped_share_is_reported() {
    let (dir, _) = create_key_files();
    let line = lock_with_shares(&dir, SEED).remove(0);
    let again = Share::parse(&line).ok().unwrap();
    assert_eq!(again.line().as_str(), line);
    assert_eq!(again.number(), 1);
    // Case and spacing do not matter.
    let typed = format!("  {}  ", line.to_uppercase().replace('-', " - "));
    let typed = typed.replace("US - EAST - 1", "us-east-1");
    let typed = typed.replace("KEYRUM - SHARE", "Keyrum-Share");
    assert_eq!(Share::parse(&typed).ok().unwrap().line().as_str(), line);
    // Changing or truncating the share at any position after its prefix is detected.
    for (at, letter) in line.char_indices().skip(share::PREFIX.len() + 1) {
        let other = match letter {
            ' ' | '-' => 'x',
            '7' => '8',
            _ => '7',
        };
        let mut changed = line.clone();
        changed.replace_range(at..=at, &other.to_string());
        let error = Unlock::parse(changed.as_bytes()).err();
        let error = error.unwrap_or_else(|| panic!("a mistyped share was accepted: {changed}"));
        let message = error.to_string();
        assert!(message.starts_with("line 1: the key share"), "{message}");
        assert!(Share::parse(&line[..at]).is_err(), "a share truncated to {at} bytes was accepted");
    }
    // The error does not reveal the secret, which is the eighth field: groups of eight hex digits, joined by hyphens.
    let digits = line.split(' ').nth(7).unwrap();
    let mistyped = line.replace(&digits[..8], "01234567");
    let error = Unlock::parse(mistyped.as_bytes()).err().unwrap();
    assert!(error.to_string().contains("mistyped"), "{error}");
    assert!(!format!("{error:?} {error}").contains(&digits[9..17]));
    let two = Unlock::parse(b"one passphrase\n\nanother\n").err();
    assert_eq!(two, Some(InvalidUnlock::TwoPassphrases { line: 3 }));
    let none = Unlock::parse(b"\n \n").err();
    assert_eq!(none, Some(InvalidUnlock::Empty));
}

/// Catches the acceptance of a weak or ambiguous passphrase, or of invalid share counts.
#[test]
fn weak_locks_are_rejected() {
    let fingerprint = DomainKeyring::generate(&entropy()).fingerprint();
    let rejection =
        |passphrase: &str| FileLock::with_passphrase(passphrase, &test_region(), fingerprint, &entropy()).err();
    assert_eq!(rejection("eleven byte"), Some(InvalidLock::ShortPassphrase));
    for odd in ["two\nlines of it", "keyrum-share 1 2 3", "              ", "keyrum-unlock-key 1"] {
        assert_eq!(rejection(odd), Some(InvalidLock::UnparsablePassphrase), "{odd:?}");
    }
    for blank in [" correct horse battery", "correct horse battery\u{a0}"] {
        assert_eq!(rejection(blank), Some(InvalidLock::SurroundingWhitespace), "{blank:?}");
    }
    for invisible in ["correct horse\u{ad} battery", "correct horse battery\u{200b}"] {
        assert_eq!(rejection(invisible), Some(InvalidLock::InvisibleCharacter), "{invisible:?}");
    }
    // Persian needs zero-width non-joiners between letters.
    assert_eq!(rejection("\u{645}\u{6cc}\u{200c}\u{62e}\u{648}\u{627}\u{647}\u{645} correct horse"), None);
    for (needed, of) in [(0, 3), (1, 3), (4, 3), (0, 0)] {
        let rejection = FileLock::with_shares(needed, of, &test_region(), fingerprint, &entropy());
        assert_eq!(rejection.err(), Some(InvalidLock::InvalidShareCounts));
    }
}

/// Replaces a file's checksum with the correct one for its text.
fn with_valid_checksum(text: &str) -> Vec<u8> {
    let (lines, _) = text.split_at(text.rfind("check ").unwrap());
    format!("{lines}check {}\n", checksum_hex(lines.as_bytes())).into_bytes()
}

/// Catches a file whose Argon2 costs would overload the machine, and an encrypted secret that decrypts after it was
/// moved to another line or Region.
#[test]
fn altered_locks_are_rejected() {
    let (dir, _) = create_key_files();
    lock_with_passphrase(&dir, PASSPHRASE);
    let (file, _) = open_with(&dir, &unlock_from(PASSPHRASE)).ok().unwrap();
    add_version(&file, 2, &entropy()).ok().unwrap();
    add_version(&file, 3, &entropy()).ok().unwrap();
    let good = fs::read_to_string(dir.file()).unwrap();
    let parse = |text: &str| {
        let mut keys = Unlock::default();
        file.export_lock_key(&mut keys);
        KeyFileContents::parse(&with_valid_checksum(text), &keys).err()
    };
    assert_eq!(parse(&good), None);
    // The three Argon2 costs are the memory in KiB, the number of passes and the number of lanes.
    let costs = |costs: &str| good.replace("argon2id 65536 3 1", &format!("argon2id {costs}"));
    for absurd in ["4194304 3 1", "65536 99999 1", "65536 3 4096"] {
        let message = "the file's passphrase hashing parameters require more memory or CPU time than Keyrum allows";
        assert_eq!(parse(&costs(absurd)), Some(ContentsError::Corrupt(message)), "{absurd}");
    }
    for odd in ["065536 3 1", "65536 3", "-1 3 1"] {
        assert_eq!(
            parse(&costs(odd)),
            Some(ContentsError::Corrupt(
                "the file's lock parameters (its passphrase or key share settings) are corrupt"
            ))
        );
    }
    // Argon2 rejects these costs as too low.
    fs::write(dir.file(), with_valid_checksum(&costs("1 0 1"))).unwrap();
    let why = unlock_failure(&dir, &unlock_from(PASSPHRASE));
    assert_eq!(why, UnlockFailure::WrongPassphrase);

    // Each encrypted secret is bound to its line and its Region.
    let secret_on_line = |prefix: &str| {
        let line = good.lines().find(|line| line.starts_with(prefix)).unwrap();
        line.rsplit(' ').next().unwrap().to_owned()
    };
    let (two, three, tokens) = (secret_on_line("version 2 "), secret_on_line("version 3 "), secret_on_line("tokens "));
    let swap = |one: &str, other: &str| {
        let text = good.replace(one, "<swapped>").replace(other, one);
        text.replace("<swapped>", other)
    };
    for changed in [
        swap(&two, &three),
        swap(&two, &tokens),
        good.replace("region us-east-1", "region us-east-2"),
        good.replace("version 3 ", "version 4 "),
    ] {
        assert!(parse(&changed).is_some(), "{changed}");
    }
    // A flipped bit is reported as corruption even without the passphrase.
    for at in (0..good.len()).step_by(3) {
        let mut changed = good.clone().into_bytes();
        changed[at] ^= 4;
        let keys = Unlock::default();
        let error = KeyFileContents::parse(&changed, &keys).err();
        assert!(!matches!(error, None | Some(ContentsError::Locked(_))), "byte {at}");
    }
}

/// Catches a crash between locking the two files that leaves one of them impossible to open.
#[test]
fn interrupted_locking_leaves_both_files_usable() {
    let (dir, keyring) = create_key_files();
    let path = region_key(&dir);
    let key = load_region_key(&path).ok().unwrap();
    // Recreate the state after such a crash: the Region key file is encrypted, but the domain key file is not locked
    // yet.
    let location = KeyFilePath::new(&path, SecretKind::RegionKey);
    let sealing_key = region::derive_sealing_key(&keyring.version(1).unwrap().derive_token_key());
    region::rewrite(&location, &sealing_key, Some(&sealing_key), &entropy()).unwrap();
    assert!(load_region_key(&path).is_err(), "the Region key file is not encrypted");
    let load_secret = |file: &DomainKeyFile| *file.load_region_key(&path).ok().unwrap().expose();
    assert_eq!(load_secret(&open(&dir).0), *key.expose());
    lock_with_passphrase(&dir, PASSPHRASE);
    let mut file = open_with(&dir, &unlock_from(PASSPHRASE)).ok().unwrap().0;
    assert_eq!(load_secret(&file), *key.expose());
    file.unlock(&path).unwrap();
    assert_eq!(load_secret(&open(&dir).0), *key.expose());
    // Changing the lock does not change the Region key file.
    lock_with_passphrase(&dir, PASSPHRASE);
    let before = fs::read(&path).unwrap();
    let mut file = open_with(&dir, &unlock_from(PASSPHRASE)).ok().unwrap().0;
    let fingerprint = keyring.fingerprint();
    let lock = FileLock::with_passphrase("another passphrase", &test_region(), fingerprint, &entropy());
    file.lock(lock.ok().unwrap(), &path).unwrap();
    assert_eq!(fs::read(&path).unwrap(), before);
    assert_eq!(unlock_failure(&dir, &unlock_from(PASSPHRASE)), UnlockFailure::WrongPassphrase);
    assert_eq!(load_secret(&file), *key.expose());
}

/// Catches a node that still updates a file which was locked after the node started.
#[test]
fn a_file_locked_after_opening_reports_that_it_is_locked() {
    let (dir, _) = create_key_files();
    let (file, _) = open(&dir);
    lock_with_passphrase(&dir, PASSPHRASE);
    let error = add_version(&file, 2, &entropy()).err().unwrap();
    assert!(matches!(error, KeyFileError::Locked { .. }), "{error}");
    let mut other = open_with(&dir, &unlock_from(PASSPHRASE)).ok().unwrap().0;
    other.unlock(&region_key(&dir)).unwrap();
    assert!(add_version(&file, 2, &entropy()).is_ok());
}

/// Catches a change to the format of locked files or shares that makes existing ones unusable.
#[test]
fn released_locks_still_open() {
    let dir = TestDir::new();
    let put = |text: &str| {
        fs::write(dir.file(), text).unwrap();
        fs::set_permissions(dir.file(), Permissions::from_mode(0o600)).unwrap();
    };
    let expected = KeyFileContents::with_first_version(DomainSecret::generate(&entropy())).into_keyring();
    put(include_str!("../../../golden/domain-key-passphrase-2.txt"));
    let opened = open_with(&dir, &unlock_from(PASSPHRASE)).ok().unwrap().1;
    assert_eq!(all_secrets(&opened), all_secrets(&expected));
    put(include_str!("../../../golden/domain-key-shares-2.txt"));
    let lines = include_str!("../../../golden/domain-key-shares-2.shares");
    let opened = open_with(&dir, &unlock_from(lines)).ok().unwrap().1;
    assert_eq!(all_secrets(&opened), all_secrets(&expected));
}

/// Writes the golden files for the test above. Run it only for a new format, and with new file names.
#[test]
#[ignore = "writes golden files"]
fn write_golden_locks() {
    let golden = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden");
    let (dir, _) = create_key_files();
    lock_with_passphrase(&dir, PASSPHRASE);
    fs::copy(dir.file(), golden.join("domain-key-passphrase-2.txt")).unwrap();
    let (dir, _) = create_key_files();
    let lines = lock_with_shares(&dir, SEED)[1..].join("\n");
    fs::copy(dir.file(), golden.join("domain-key-shares-2.txt")).unwrap();
    fs::write(golden.join("domain-key-shares-2.shares"), lines + "\n").unwrap();
}
