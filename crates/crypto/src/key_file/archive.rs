//! Archives: a sequence of frames (opaque byte strings) in one file, optionally encrypted under a passphrase. The
//! `lock` line holds the parameters for deriving the key from the passphrase.
//!
//! ```text
//! keyrum-archive 1
//! lock none, or: lock ID passphrase argon2id MEMORY_KIB PASSES LANES SALT
//! for each frame: its length in 4 bytes, big-endian, and its bytes
//! 4 bytes of 0xff, and the SHA-256 of everything before it
//! ```
//!
//! Frames are encrypted with AES-256-GCM. The nonce is the frame's number, and the associated data is the two header
//! lines. The salt makes the key unique to the file. The checksum distinguishes corruption from a wrong passphrase. It
//! is not a MAC, so to detect removed frames the caller must record the number of frames in the first frame.

use std::io::{self, BufRead, Read, Write};

use keyrum_types::Entropy;
use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use zeroize::Zeroizing;

use super::lock::{InvalidLock, Lock, check_passphrase};
use super::passphrase;
use crate::ciphertext::TAG_BYTES;

const FIRST_LINE: &str = "keyrum-archive 1\n";
const NO_LOCK: &str = "lock none\n";
/// The length value that marks the end of the frames.
const END: u32 = u32::MAX;

/// The maximum length of a header line.
const LINE_BYTES_MAX: u64 = 256;

/// The encryption key of one archive. It must not be reused, because nonces are frame numbers.
pub struct ArchiveKey {
    lock: Lock,
    cipher: LessSafeKey,
}

impl ArchiveKey {
    /// Validates a passphrase and derives a new key from it.
    pub fn new(passphrase: &str, entropy: &dyn Entropy) -> Result<Self, InvalidLock> {
        let passphrase = check_passphrase(passphrase)?;
        Ok(Self::derive(Lock::for_passphrase(entropy), &passphrase).expect("the default Argon2 parameters are valid"))
    }

    fn derive(lock: Lock, passphrase: &str) -> Option<Self> {
        let cipher = lock.derive_key(passphrase)?.cipher(FIRST_LINE.as_bytes());
        Some(Self { lock, cipher })
    }
}

fn header(lock: Option<&Lock>) -> String {
    match lock {
        Some(lock) => format!("{FIRST_LINE}lock {lock}\n"),
        None => format!("{FIRST_LINE}{NO_LOCK}"),
    }
}

fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - 8..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// An archive that has been read and whose checksum is valid. Its frames may still be encrypted.
pub struct Archive {
    lock: Option<Lock>,
    frames: Vec<Vec<u8>>,
}

impl Archive {
    /// Writes frames as an archive.
    pub fn write<'f>(
        mut writer: impl Write,
        key: Option<ArchiveKey>,
        frames: impl Iterator<Item = io::Result<&'f [u8]>>,
    ) -> io::Result<()> {
        let header = header(key.as_ref().map(|key| &key.lock));
        let mut checksum = Context::new(&SHA256);
        let mut write_and_hash = |bytes: &[u8]| {
            checksum.update(bytes);
            writer.write_all(bytes)
        };

        write_and_hash(header.as_bytes())?;
        for (number, frame) in (0..).zip(frames) {
            let frame = frame?;
            // Reserve space for the tag, so that no reallocation leaves a copy of the plaintext in memory.
            let mut bytes = Zeroizing::new(Vec::with_capacity(frame.len() + TAG_BYTES));
            bytes.extend_from_slice(frame);
            if let Some(key) = &key {
                key.cipher
                    .seal_in_place_append_tag(nonce(number), Aad::from(&header), &mut *bytes)
                    .map_err(|_| io::Error::other("a frame is too large to encrypt"))?;
            }
            let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
            write_and_hash(&length.to_be_bytes())?;
            write_and_hash(&bytes)?;
        }

        write_and_hash(&END.to_be_bytes())?;
        writer.write_all(checksum.finish().as_ref())
    }

    /// Reads a whole archive into memory. If the archive is corrupt, the error message describes the problem.
    pub fn read(mut reader: impl BufRead) -> io::Result<Self> {
        let corrupt = |problem: &'static str| io::Error::new(io::ErrorKind::InvalidData, problem);

        let mut read_line = || {
            let mut bytes = Vec::new();
            reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)?;
            io::Result::Ok(String::from_utf8_lossy_owned(bytes))
        };
        let lock = match (read_line()?, read_line()?) {
            (first, _) if !first.starts_with("keyrum-archive ") => {
                return Err(corrupt("it is not a backup file"));
            }
            (first, _) if first != FIRST_LINE => {
                return Err(corrupt("it is damaged, or a newer version of Keyrum wrote it"));
            }
            (_, second) if second == NO_LOCK => None,
            (_, second) => {
                let lock = second.strip_circumfix("lock ", '\n');
                Some(Lock::parse(lock.unwrap_or_default()).map_err(corrupt)?)
            }
        };

        // A corrupt length could be huge, so preallocate at most 1 MiB.
        let mut read_exact = |length: u32| {
            let mut bytes = Vec::with_capacity(length.min(1 << 20) as usize);
            reader.by_ref().take(length.into()).read_to_end(&mut bytes)?;
            if bytes.len() == length as usize { Ok(bytes) } else { Err(corrupt("it is truncated or damaged")) }
        };

        // Read frames up to the end marker, and hash everything for the checksum that follows it.
        let mut checksum = Context::new(&SHA256);
        let mut frames = Vec::new();
        checksum.update(header(lock.as_ref()).as_bytes());
        loop {
            let prefix = read_exact(4)?;
            checksum.update(&prefix);
            let length = u32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]);
            if length == END {
                break;
            }
            let frame = read_exact(length)?;
            checksum.update(&frame);
            frames.push(frame);
        }

        if read_exact(SHA256_OUTPUT_LEN as u32)? == checksum.finish().as_ref() {
            Ok(Self { lock, frames })
        } else {
            Err(corrupt("it is damaged: its checksum does not match"))
        }
    }

    /// Returns whether opening the archive requires a passphrase.
    pub fn is_encrypted(&self) -> bool {
        self.lock.is_some()
    }

    /// Returns the decrypted frames, or `None` if the passphrase is wrong or the file was tampered with.
    pub fn open(mut self, passphrase: &str) -> Option<Vec<Vec<u8>>> {
        if let Some(lock) = self.lock {
            let key = ArchiveKey::derive(lock, &passphrase::normalize(passphrase))?;
            let header = header(Some(&lock));
            for (number, frame) in (0..).zip(&mut self.frames) {
                let length = key.cipher.open_in_place(nonce(number), Aad::from(&header), frame).ok()?.len();
                frame.truncate(length);
            }
        }
        Some(self.frames)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::CountingEntropy;

    const PASSPHRASE: &str = "twelve or more characters";

    fn write_archive(key: Option<ArchiveKey>) -> Vec<u8> {
        let (mut bytes, frames) = (Vec::new(), [&b"first secret"[..], b"", b"other secret"]);
        Archive::write(&mut bytes, key, frames.into_iter().map(Ok)).unwrap();
        bytes
    }

    /// Catches undetected corruption at any position, and a truncated file that is accepted.
    #[test]
    fn corruption_at_any_position_is_detected() {
        let bytes = write_archive(None);
        assert_eq!(Archive::read(&bytes[..]).unwrap().open("").unwrap().len(), 3);
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 1;
            assert!(Archive::read(&corrupted[..]).is_err() && Archive::read(&bytes[..at]).is_err(), "{at}");
        }
    }

    /// Catches plaintext in an encrypted archive, and one that opens with another passphrase or with swapped frames.
    #[test]
    fn only_the_passphrase_opens_an_archive() {
        let bytes = write_archive(ArchiveKey::new(PASSPHRASE, &CountingEntropy(1.into())).ok());
        assert!(!bytes.windows(6).any(|part| part == b"secret"));
        let read = || Archive::read(&bytes[..]).unwrap();
        assert_eq!(read().open(PASSPHRASE).unwrap()[2], b"other secret");
        assert!(read().open("another passphrase").is_none());
        let mut swapped = read();
        swapped.frames.swap(0, 2);
        assert!(swapped.open(PASSPHRASE).is_none());
    }
}
