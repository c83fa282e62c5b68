//! The symmetric ciphertext blob. The format is Keyrum's own, but its header and size match those of AWS KMS.
//!
//! | offset | bytes | contents |
//! |---:|---:|---|
//! | 0 | 5 | `01 02 02 00 78` from Encrypt and ReEncrypt, `01 02 03 00 78` from GenerateDataKey* |
//! | 5 | 32 | material ID |
//! | 37 | 1 | `01` |
//! | 38 | 16 | random salt from which the blob's key is derived |
//! | 54 | 4 | length of the rest of the blob, big-endian |
//! | 58 | 1 | version: 1 for AES-256-GCM, 2 for SM4-GCM, 3 for two layers (`custom_key_store`) |
//! | 59 | 12 | account ID, as decimal digits |
//! | 71 | 17 | key ID: 0 (single-Region) or 1 (multi-Region), then the ID's 16 bytes |
//! | 88 | 4 | CRC-32C of all preceding bytes, big-endian |
//! | 92 | 32 | commitment to the derived key |
//! | 124 | 12 | nonce |
//! | 136 | n + 16 | ciphertext and tag |
//!
//! A blob is therefore 152 bytes longer than its plaintext. The 16-byte material of Regions in the `aws-cn` partition
//! produces version 2, and all other material produces version 1.
//!
//! The KDF of SP 800-108 (`kdf`) derives two values from the material and the salt. The first is a one-time key, so the
//! number of encryptions under one KMS key has no practical limit. The second is a key commitment, which ensures that
//! no blob decrypts under two different keys. All bytes before the ciphertext, and the encryption context, are
//! authenticated as associated data.
//!
//! The checksum is unkeyed and gives no security. It distinguishes a corrupt blob from a blob whose key does not exist
//! here, so that corruption causes the same error whichever byte it affects.

pub(crate) mod custom_key_store;
pub(crate) mod local_kms;

use std::collections::BTreeMap;

use aes_gcm::aead::AeadInOut;
use aes_gcm::aead::consts::U12;
use aes_gcm::{AesGcm, KeyInit};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use keyrum_types::{Entropy, MaterialId};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use zeroize::Zeroizing;

use crate::kdf::{derive, prf_key};
use crate::material::{KeyName, MaterialSecret};

/// The key-value pairs that a caller binds a ciphertext to. Decryption requires exactly the same pairs.
pub type EncryptionContext = BTreeMap<String, String>;

// The offsets (`_AT`) and sizes of the fields in the table above. The *name* is the account ID and the key ID.
const MATERIAL_AT: usize = 5;
const MATERIAL_ID_BYTES: usize = 32;
const SALT_AT: usize = MATERIAL_AT + MATERIAL_ID_BYTES + 1;
pub(crate) const SALT_BYTES: usize = 16;
pub(crate) const LENGTH_AT: usize = SALT_AT + SALT_BYTES;
pub(crate) const VERSION_AT: usize = LENGTH_AT + 4;
pub(crate) const NAME_AT: usize = VERSION_AT + 1;
pub(crate) const CHECKSUM_AT: usize = NAME_AT + KeyName::BYTES;
pub(crate) const COMMITMENT_AT: usize = CHECKSUM_AT + 4;
const COMMITMENT_BYTES: usize = 32;
const NONCE_AT: usize = COMMITMENT_AT + COMMITMENT_BYTES;
const CIPHERTEXT_AT: usize = NONCE_AT + NONCE_LEN;
pub(crate) const TAG_BYTES: usize = 16;

/// The number of bytes by which a blob is longer than its plaintext.
pub const OVERHEAD_BYTES: usize = CIPHERTEXT_AT + TAG_BYTES;

const VERSION_AES: u8 = 1;
const VERSION_SM4: u8 = 2;
/// The version of blobs that a custom key store has encrypted a second time.
pub(crate) const VERSION_CUSTOM_KEY_STORE: u8 = 3;

/// The KDF label. Together with the salt it fits in one SHA-256 block, so each derived block costs only two
/// compressions.
const LABEL_AES: &str = "keyrum symmetric encryption 1";
const LABEL_SM4: &str = "keyrum symmetric encryption 2";

/// The length of an AES-256 key.
const AES_BYTES: usize = 32;

/// The length of key material for SM4, the symmetric cipher of the China Regions.
const SM4_BYTES: usize = 16;

type Sm4Gcm = AesGcm<sm4::Sm4, U12>;

/// The operations that created a blob, as recorded in its third byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CiphertextOrigin {
    /// Encrypt or ReEncrypt.
    Encrypt,
    /// GenerateDataKey or GenerateDataKeyWithoutPlaintext.
    GenerateDataKey,
}

impl CiphertextOrigin {
    pub(crate) fn header(self) -> [u8; MATERIAL_AT] {
        match self {
            Self::Encrypt => [1, 2, 2, 0, 0x78],
            Self::GenerateDataKey => [1, 2, 3, 0, 0x78],
        }
    }
}

/// The blob is corrupt, or the encryption context or key is wrong. The error deliberately has no details, so that all
/// tampering produces the same response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the ciphertext is invalid")]
pub struct InvalidCiphertext;

/// Encrypts `plaintext` under one version of a key's material.
pub fn encrypt(
    secret: &MaterialSecret,
    material: MaterialId,
    name: KeyName,
    context: &EncryptionContext,
    plaintext: &[u8],
    origin: CiphertextOrigin,
    entropy: &dyn Entropy,
) -> Vec<u8> {
    // Fetch the salt and the nonce together, because a system call for randomness costs more than the hashing.
    let mut random = [0; SALT_BYTES + NONCE_LEN];
    entropy.fill(&mut random);
    let (salt, nonce) = random.split_at(SALT_BYTES);
    let name = name.to_bytes();
    let derived = DerivedKey::new(secret, salt);
    let after_length = CIPHERTEXT_AT - VERSION_AT + plaintext.len() + TAG_BYTES;
    let after_length = u32::try_from(after_length).expect("plaintexts are shorter than 4 GiB");

    let mut blob = Vec::with_capacity(OVERHEAD_BYTES + plaintext.len());
    blob.extend_from_slice(&origin.header());
    blob.extend_from_slice(&material.0);
    blob.push(1);
    blob.extend_from_slice(salt);
    blob.extend_from_slice(&after_length.to_be_bytes());
    blob.push(derived.version());
    blob.extend_from_slice(&name);
    blob.extend_from_slice(&checksum(&blob));
    blob.extend_from_slice(derived.commitment());
    blob.extend_from_slice(nonce);
    assert_eq!(blob.len(), CIPHERTEXT_AT);

    let aad = associated_data(&blob, context);
    blob.extend_from_slice(plaintext);
    let tag = derived.seal(nonce, &aad, &mut blob[CIPHERTEXT_AT..]);
    blob.extend_from_slice(&tag);
    blob
}

/// A well-formed blob. The key and material that it names are not authenticated until it is decrypted.
#[derive(Debug, Clone, Copy)]
pub struct ParsedCiphertext<'a> {
    pub(crate) blob: &'a [u8],
    name: KeyName,
    material: MaterialId,
}

/// Checks a blob's structure and checksum, and reads its header. This needs no key.
pub fn parse_ciphertext(blob: &[u8]) -> Result<ParsedCiphertext<'_>, InvalidCiphertext> {
    if blob.len() < OVERHEAD_BYTES {
        return Err(InvalidCiphertext);
    }
    let headers = [CiphertextOrigin::Encrypt, CiphertextOrigin::GenerateDataKey].map(CiphertextOrigin::header);
    let has_known_header = headers.iter().any(|header| blob.starts_with(header));
    let length = u32::try_from(blob.len() - VERSION_AT).map_err(|_| InvalidCiphertext)?;
    if !has_known_header
        || blob[SALT_AT - 1] != 1
        || blob[LENGTH_AT..VERSION_AT] != length.to_be_bytes()
        || ![VERSION_AES, VERSION_SM4, VERSION_CUSTOM_KEY_STORE].contains(&blob[VERSION_AT])
        || blob[CHECKSUM_AT..COMMITMENT_AT] != checksum(&blob[..CHECKSUM_AT])
    {
        return Err(InvalidCiphertext);
    }
    let name = blob[NAME_AT..CHECKSUM_AT].try_into().map_err(|_| InvalidCiphertext)?;
    let name = KeyName::from_bytes(name).ok_or(InvalidCiphertext)?;
    let mut material = [0; MATERIAL_ID_BYTES];
    material.copy_from_slice(&blob[MATERIAL_AT..MATERIAL_AT + MATERIAL_ID_BYTES]);
    Ok(ParsedCiphertext { blob, name, material: MaterialId(material) })
}

impl ParsedCiphertext<'_> {
    /// Returns the account and key that the blob's header names.
    pub fn name(&self) -> KeyName {
        self.name
    }

    /// Returns the material ID in the blob's header.
    pub fn material(&self) -> MaterialId {
        self.material
    }

    /// Decrypts the blob with the material that it names. Fails unless the blob is unmodified and `context` equals the
    /// context given to `encrypt`.
    pub fn decrypt(
        &self,
        secret: &MaterialSecret,
        context: &EncryptionContext,
    ) -> Result<Zeroizing<Vec<u8>>, InvalidCiphertext> {
        let salt = &self.blob[SALT_AT..LENGTH_AT];
        let derived = DerivedKey::new(secret, salt);
        if derived.version() != self.blob[VERSION_AT]
            || verify_slices_are_equal(derived.commitment(), &self.blob[COMMITMENT_AT..NONCE_AT]).is_err()
        {
            return Err(InvalidCiphertext);
        }
        let aad = associated_data(&self.blob[..CIPHERTEXT_AT], context);
        let nonce = &self.blob[NONCE_AT..CIPHERTEXT_AT];
        let mut buffer = Zeroizing::new(self.blob[CIPHERTEXT_AT..].to_vec());
        derived.open(nonce, &aad, &mut buffer)?;
        let length = buffer.len() - TAG_BYTES;
        buffer.truncate(length);
        Ok(buffer)
    }
}

/// The one-time key of a blob, followed by the commitment to that key.
enum DerivedKey {
    Aes(Zeroizing<[u8; AES_BYTES + COMMITMENT_BYTES]>),
    Sm4(Zeroizing<[u8; SM4_BYTES + COMMITMENT_BYTES]>),
}

impl DerivedKey {
    fn new(secret: &MaterialSecret, salt: &[u8]) -> Self {
        let secret = secret.expose();
        if secret.len() == SM4_BYTES {
            Self::Sm4(derive(&prf_key(secret), LABEL_SM4, &[salt]))
        } else {
            Self::Aes(derive(&prf_key(secret), LABEL_AES, &[salt]))
        }
    }

    fn version(&self) -> u8 {
        match self {
            Self::Aes(_) => VERSION_AES,
            Self::Sm4(_) => VERSION_SM4,
        }
    }

    fn commitment(&self) -> &[u8] {
        match self {
            Self::Aes(bytes) => &bytes[AES_BYTES..],
            Self::Sm4(bytes) => &bytes[SM4_BYTES..],
        }
    }

    /// Encrypts `text` in place and returns the tag.
    fn seal(&self, nonce: &[u8], aad: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
        const FITS: &str = "GCM accepts any plaintext shorter than 64 GiB";
        match self {
            Self::Aes(bytes) => aes_256_gcm(&bytes[..AES_BYTES])
                .seal_in_place_separate_tag(gcm_nonce(nonce), Aad::from(aad), text)
                .expect(FITS)
                .as_ref()
                .try_into()
                .expect("a GCM tag has 16 bytes"),
            Self::Sm4(bytes) => sm4_gcm(&bytes[..SM4_BYTES])
                .encrypt_inout_detached(sm4_nonce(nonce), aad, text.into())
                .expect(FITS)
                .into(),
        }
    }

    /// Decrypts `text`, a ciphertext followed by its tag, in place.
    fn open(&self, nonce: &[u8], aad: &[u8], text: &mut [u8]) -> Result<(), InvalidCiphertext> {
        match self {
            Self::Aes(bytes) => aes_256_gcm(&bytes[..AES_BYTES])
                .open_in_place(gcm_nonce(nonce), Aad::from(aad), text)
                .map(|_| ())
                .map_err(|_| InvalidCiphertext),
            Self::Sm4(bytes) => {
                let (text, tag) = text.split_last_chunk_mut::<TAG_BYTES>().ok_or(InvalidCiphertext)?;
                sm4_gcm(&bytes[..SM4_BYTES])
                    .decrypt_inout_detached(sm4_nonce(nonce), aad, text.into(), (&*tag).into())
                    .map_err(|_| InvalidCiphertext)
            }
        }
    }
}

/// Returns the SM4-GCM cipher (RFC 8998, section 2.1) for a 16-byte key.
fn sm4_gcm(key: &[u8]) -> Sm4Gcm {
    Sm4Gcm::new_from_slice(key).expect("an SM4 key has 16 bytes")
}

/// Decrypts raw SM4-GCM, for tests against published vectors.
#[cfg(test)]
pub(crate) fn open_sm4(key: &[u8], nonce: &[u8], aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>, InvalidCiphertext> {
    let mut bytes = Zeroizing::new([0; SM4_BYTES + COMMITMENT_BYTES]);
    bytes[..SM4_BYTES].copy_from_slice(key);
    let mut text = sealed.to_vec();
    DerivedKey::Sm4(bytes).open(nonce, aad, &mut text)?;
    text.truncate(sealed.len() - TAG_BYTES);
    Ok(text)
}

fn sm4_nonce(bytes: &[u8]) -> &aes_gcm::Nonce<U12> {
    bytes.try_into().expect("a GCM nonce has 12 bytes")
}

/// Returns the AES-256-GCM cipher for a 32-byte key.
pub(crate) fn aes_256_gcm(key: &[u8]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("an AES-256 key has 32 bytes"))
}

/// Converts 12 bytes to a GCM nonce.
pub(crate) fn gcm_nonce(bytes: &[u8]) -> Nonce {
    Nonce::try_assume_unique_for_key(bytes).expect("an AES-GCM nonce has 12 bytes")
}

pub(crate) fn checksum(header: &[u8]) -> [u8; 4] {
    crc32c::crc32c(header).to_be_bytes()
}

/// Returns a blob's associated data: its header, the number of context pairs, and then each key and value with a length
/// prefix, sorted by key. Different contexts always produce different bytes.
pub(crate) fn associated_data(header: &[u8], context: &EncryptionContext) -> Vec<u8> {
    let texts = || context.iter().flat_map(|(key, value)| [key, value]);
    let total: usize = texts().map(|text| 4 + text.len()).sum();
    let length = |n: usize| u32::try_from(n).expect("requests are shorter than 4 GiB").to_be_bytes();
    let mut aad = Vec::with_capacity(header.len() + 4 + total);
    aad.extend_from_slice(header);
    aad.extend_from_slice(&length(context.len()));
    for text in texts() {
        aad.extend_from_slice(&length(text.len()));
        aad.extend_from_slice(text.as_bytes());
    }
    aad
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;
    use crate::testing::CountingEntropy;

    struct Fixture {
        entropy: CountingEntropy,
        secret: MaterialSecret,
        name: KeyName,
        material: MaterialId,
        context: EncryptionContext,
    }

    impl Fixture {
        fn new() -> Self {
            let entropy = CountingEntropy(1.into());
            let secret = MaterialSecret::generate(&entropy);
            let key = KeyId::multi_region([3; 16]);
            let account = "111122223333".parse().unwrap();
            let pairs = [("purpose", "test"), ("a", "b")];
            Self {
                material: secret.id(key),
                name: KeyName { account, key },
                context: pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
                entropy,
                secret,
            }
        }

        fn encrypt(&self, plaintext: &[u8], origin: CiphertextOrigin) -> Vec<u8> {
            let Self { entropy, secret, name, material, context } = self;
            encrypt(secret, *material, *name, context, plaintext, origin, entropy)
        }
    }

    /// Catches a blob that does not round-trip, names the wrong key, or differs from AWS KMS in its header, material ID
    /// or size.
    #[test]
    fn blobs_round_trip() {
        let fixture = Fixture::new();
        for (origin, third_byte) in [(CiphertextOrigin::Encrypt, 2), (CiphertextOrigin::GenerateDataKey, 3)] {
            for size in [1, 7, 32, 4096] {
                let plaintext: Vec<u8> = (0..size).map(|at| at as u8).collect();
                let blob = fixture.encrypt(&plaintext, origin);
                assert_eq!(blob.len(), size + 152);
                assert_eq!(blob[..5], [1, 2, third_byte, 0, 0x78]);
                assert_eq!(blob[5..37], fixture.material.0);
                let parsed = parse_ciphertext(&blob).unwrap();
                assert_eq!((parsed.name(), parsed.material()), (fixture.name, fixture.material));
                let decrypted = parsed.decrypt(&fixture.secret, &fixture.context).unwrap();
                assert_eq!(*decrypted, plaintext);
            }
        }
    }

    /// Catches equal inputs that produce equal blobs, which would reveal that two plaintexts are equal.
    #[test]
    fn equal_inputs_give_different_blobs() {
        let fixture = Fixture::new();
        let blobs = [(); 2].map(|()| fixture.encrypt(b"same", CiphertextOrigin::Encrypt));
        assert_ne!(blobs[0][SALT_AT..LENGTH_AT], blobs[1][SALT_AT..LENGTH_AT]);
        assert_ne!(blobs[0][CIPHERTEXT_AT..], blobs[1][CIPHERTEXT_AT..]);
    }

    /// Catches a byte that is not authenticated. The test flips every bit and truncates at every length.
    #[test]
    fn every_modification_is_rejected() {
        let fixture = Fixture::new();
        let blob = fixture.encrypt(b"a secret", CiphertextOrigin::Encrypt);
        let open = |blob: &[u8]| parse_ciphertext(blob)?.decrypt(&fixture.secret, &fixture.context);
        assert!(open(&blob).is_ok());
        for at in 0..blob.len() {
            for bit in 0..8 {
                let mut changed = blob.clone();
                changed[at] ^= 1 << bit;
                assert!(open(&changed).is_err(), "byte {at}, bit {bit}");
            }
            assert!(open(&blob[..at]).is_err(), "a blob truncated to {at} bytes was accepted");
        }
        assert!(open(&[&blob[..], &[0]].concat()).is_err(), "a blob with an extra byte was accepted");
        assert!(open(&[0x5a; 300]).is_err(), "arbitrary bytes were accepted");
    }

    /// Catches corruption that would be reported as "no such key". Corrupting any byte of the header that names the key
    /// must make parsing fail.
    #[test]
    fn corrupt_headers_do_not_parse() {
        let blob = Fixture::new().encrypt(b"x", CiphertextOrigin::Encrypt);
        for at in 0..COMMITMENT_AT {
            let mut changed = blob.clone();
            changed[at] ^= 0x10;
            assert!(parse_ciphertext(&changed).is_err(), "byte {at}");
        }
    }

    /// Catches a header whose key, account, material ID or origin is protected only by the checksum, which anyone can
    /// recompute.
    #[test]
    fn a_forged_header_does_not_decrypt() {
        let fixture = Fixture::new();
        let blob = fixture.encrypt(b"x", CiphertextOrigin::Encrypt);
        let forge = |at: usize, change: &dyn Fn(u8) -> u8| {
            let mut forged = blob.clone();
            forged[at] = change(forged[at]);
            let sum = checksum(&forged[..CHECKSUM_AT]);
            forged[CHECKSUM_AT..COMMITMENT_AT].copy_from_slice(&sum);
            forged
        };
        let forgeries = [
            // The origin.
            forge(2, &|_| 3),
            forge(MATERIAL_AT, &|byte| byte ^ 1),
            // The account ID, the multi-Region flag and the key ID.
            forge(NAME_AT, &|_| b'2'),
            forge(NAME_AT + 12, &|_| 0),
            forge(NAME_AT + 13, &|byte| byte ^ 1),
            forge(SALT_AT, &|byte| byte ^ 1),
        ];
        for (index, forged) in forgeries.iter().enumerate() {
            let parsed = parse_ciphertext(forged).expect("the forged blob has a valid checksum");
            let result = parsed.decrypt(&fixture.secret, &fixture.context);
            assert_eq!(result.err(), Some(InvalidCiphertext), "forgery {index}");
        }
    }

    /// Catches a context that is not compared exactly, and different pairs that concatenate to the same bytes.
    #[test]
    fn the_context_must_be_the_same() {
        let fixture = Fixture::new();
        let blob = fixture.encrypt(b"x", CiphertextOrigin::Encrypt);
        let parsed = parse_ciphertext(&blob).unwrap();
        let context_of = |pairs: &[(&str, &str)]| -> EncryptionContext {
            pairs.iter().map(|&(k, v)| (k.to_owned(), v.to_owned())).collect()
        };
        for other in [
            context_of(&[]),
            context_of(&[("a", "b")]),
            context_of(&[("A", "b"), ("purpose", "test")]),
            context_of(&[("a", "b"), ("purpose", "Test")]),
            context_of(&[("ab", ""), ("purpose", "test")]),
            context_of(&[("a", "b"), ("purpose", "test"), ("c", "")]),
        ] {
            assert!(parsed.decrypt(&fixture.secret, &other).is_err(), "{other:?}");
        }
        let reordered = context_of(&[("purpose", "test"), ("a", "b")]);
        assert!(parsed.decrypt(&fixture.secret, &reordered).is_ok());
    }

    /// Catches a blob that decrypts under different key material.
    #[test]
    fn other_keys_do_not_decrypt() {
        let fixture = Fixture::new();
        let blob = fixture.encrypt(b"x", CiphertextOrigin::Encrypt);
        let other = MaterialSecret::generate(&fixture.entropy);
        assert!(parse_ciphertext(&blob).unwrap().decrypt(&other, &fixture.context).is_err());
    }
}
