//! Parcels: encrypted files that transfer a Region's key files to another host.
//!
//! A parcel is encrypted like a passphrase-protected key file, but a random 100-bit code takes the place of the
//! passphrase. The operator sends the code through a different channel than the file.
//!
//! ```text
//! keyrum-parcel 1
//! about TEXT             a description, which is authenticated but readable without the code
//! lock ID passphrase argon2id MEMORY_KIB PASSES LANES SALT
//! sealed BASE64          an encrypted secret of any length, in the layout of `lock`
//! check C                the first 8 bytes of the SHA-256 of the lines above
//! ```
//!
//! The checksum distinguishes a corrupt file from a wrong code.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::Entropy;
use ring::aead::Aad;
use zeroize::Zeroizing;

use super::format::{checksum_hex, decode_text, field, verify_checksum};
use super::lock::{Lock, NONCE_AT, SECRET_AT};
use crate::ciphertext::{TAG_BYTES, gcm_nonce};

const FIRST_LINE: &str = "keyrum-parcel 1";

/// The alphabet of codes: Crockford's base 32, in which no two characters look alike.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/// The length of a code. 100 bits are too many to guess, and few enough to type.
const CODE_LETTERS: usize = 20;
const GROUP_LETTERS: usize = 5;

/// The random one-time code that decrypts a parcel.
pub struct ParcelCode(Zeroizing<String>);

impl ParcelCode {
    fn generate(entropy: &dyn Entropy) -> Self {
        let mut random = Zeroizing::new([0; CODE_LETTERS]);
        entropy.fill(random.as_mut_slice());
        let letter = |byte: &u8| char::from(ALPHABET[usize::from(byte % 32)]);
        Self(Zeroizing::new(random.iter().map(letter).collect()))
    }

    /// Parses a code that a person typed, or returns `None` if it is invalid. Ignores case, whitespace and hyphens, and
    /// reads O as 0, and I and L as 1.
    pub fn parse(text: &str) -> Option<Self> {
        let letters = text.chars().filter(|c| !c.is_whitespace() && *c != '-');
        let normalize = |c: char| match c.to_ascii_uppercase() {
            'O' => '0',
            'I' | 'L' => '1',
            other => other,
        };
        let code: Zeroizing<String> = Zeroizing::new(letters.map(normalize).collect());
        let is_in_alphabet = |byte: &u8| ALPHABET.contains(byte);
        (code.len() == CODE_LETTERS && code.as_bytes().iter().all(is_in_alphabet)).then_some(Self(code))
    }

    /// Formats the code for display, in groups separated by hyphens.
    pub fn to_display_string(&self) -> Zeroizing<String> {
        let mut shown = Zeroizing::new(String::with_capacity(2 * CODE_LETTERS));
        for (at, letter) in self.0.chars().enumerate() {
            if at > 0 && at % GROUP_LETTERS == 0 {
                shown.push('-');
            }
            shown.push(letter);
        }
        shown
    }
}

/// A parsed parcel, whose content is still encrypted.
pub struct Parcel {
    about: String,
    lock: Lock,
    sealed: Vec<u8>,
}

impl Parcel {
    /// Encrypts `content` under a new code, and returns the file's text and the code. The description `about` must be a
    /// single line.
    pub fn seal(about: &str, content: &[u8], entropy: &dyn Entropy) -> (String, ParcelCode) {
        assert!(!about.contains('\n'), "the description contains a line break");
        let code = ParcelCode::generate(entropy);
        let lock = Lock::for_passphrase(entropy);
        let key = lock.derive_key(&code.0).expect("the default Argon2 parameters are valid");
        // The encrypted value starts with a random salt and nonce.
        let mut sealed = vec![0; SECRET_AT];
        entropy.fill(&mut sealed);
        let (salt, nonce) = sealed.split_at(NONCE_AT);
        let (cipher, nonce) = (key.cipher(salt), gcm_nonce(nonce));
        // Reserve the final size, so that no reallocation leaves a copy of the plaintext in memory.
        let mut text = Zeroizing::new(Vec::with_capacity(content.len() + TAG_BYTES));
        text.extend_from_slice(content);
        cipher
            .seal_in_place_append_tag(nonce, Aad::from(associated_data(about, &lock)), &mut *text)
            .expect("AES-GCM accepts any plaintext under 64 GiB");
        sealed.extend_from_slice(&text);
        let sealed = STANDARD.encode(sealed);
        let lines = format!("{FIRST_LINE}\nabout {about}\nlock {lock}\nsealed {sealed}\n");
        let checksum = checksum_hex(lines.as_bytes());
        (format!("{lines}check {checksum}\n"), code)
    }

    /// Parses a parcel file, or returns a description of the problem.
    pub fn parse(bytes: &[u8]) -> Result<Self, &'static str> {
        let text = decode_text(bytes)?;
        if !text.starts_with("keyrum-parcel ") {
            return Err("the encrypted file does not start with the expected header");
        }
        let mut lines = verify_checksum(&text)?.lines();
        if lines.next() != Some(FIRST_LINE) {
            return Err("the encrypted file was written by another version of Keyrum");
        }
        let mut next = |name| field(lines.next(), name).ok_or("a line of the encrypted file is missing");
        let about = next("about")?.to_owned();
        let lock = Lock::parse(next("lock")?)?;
        let sealed = STANDARD.decode(next("sealed")?);
        let sealed = sealed.map_err(|_| "the file's encrypted content is corrupt")?;
        if sealed.len() < SECRET_AT {
            return Err("the file's encrypted content is truncated");
        }
        Ok(Self { about, lock, sealed })
    }

    /// Returns the sender's description. It is not authenticated until the parcel has been opened.
    pub fn about(&self) -> &str {
        &self.about
    }

    /// Decrypts the content. Returns `None` if the code is wrong or the parcel was modified.
    pub fn open(&self, code: &ParcelCode) -> Option<Zeroizing<Vec<u8>>> {
        let key = self.lock.derive_key(&code.0)?;
        let (head, sealed) = self.sealed.split_at(SECRET_AT);
        let (salt, nonce) = head.split_at(NONCE_AT);
        let mut content = Zeroizing::new(sealed.to_vec());
        let aad = Aad::from(associated_data(&self.about, &self.lock));
        let opened = key.cipher(salt).open_in_place(gcm_nonce(nonce), aad, &mut content).ok()?;
        let length = opened.len();
        content.truncate(length);
        Some(content)
    }
}

fn associated_data(about: &str, lock: &Lock) -> String {
    format!("keyrum parcel\n{about}\n{lock}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::CountingEntropy;

    /// Catches a parcel that its own code does not open or that another code opens, a forged description that is
    /// accepted, and corruption that is reported as a wrong code.
    #[test]
    fn only_the_code_opens_a_parcel() {
        let entropy = CountingEntropy(1.into());
        let (text, code) = Parcel::seal("for b", b"content", &entropy);
        assert!(!text.contains("content"));
        let parcel = Parcel::parse(text.as_bytes()).ok().unwrap();
        assert_eq!(parcel.about(), "for b");
        // The code works in lower case, with spaces for hyphens, and with the letter l for the digit 1.
        let typed = format!(" {} ", code.to_display_string().to_lowercase().replace('-', " "));
        let typed = ParcelCode::parse(&typed.replace('1', "l")).unwrap();
        assert_eq!(**parcel.open(&typed).unwrap(), *b"content");
        assert_eq!(code.to_display_string().len(), CODE_LETTERS + 3);

        // Another parcel's code does not work, and neither does a short code or a letter outside the alphabet.
        let (_, other) = Parcel::seal("for b", b"content", &entropy);
        assert!(parcel.open(&other).is_none());
        assert!(ParcelCode::parse("12345").is_none());
        assert!(ParcelCode::parse(&"u".repeat(CODE_LETTERS)).is_none());

        // A changed description fails the checksum. With a recomputed checksum, it fails decryption.
        let changed = text.replace("for b", "for c");
        let parse_error = Parcel::parse(changed.as_bytes()).err();
        assert_eq!(parse_error, Some("the file is corrupt: its checksum does not match"));
        let lines = &changed[..changed.rfind("check").unwrap()];
        let forged = format!("{lines}check {}\n", checksum_hex(lines.as_bytes()));
        let forged = Parcel::parse(forged.as_bytes()).ok().unwrap();
        assert!(forged.open(&code).is_none());
        for length in 0..text.len() {
            let lacks_only_last_newline = length == text.len() - 1;
            let is_accepted = Parcel::parse(&text.as_bytes()[..length]).is_ok();
            assert_eq!(is_accepted, lacks_only_last_newline, "a parcel truncated to {length} bytes");
        }
    }
}
