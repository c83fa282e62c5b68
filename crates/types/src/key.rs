//! The IDs of KMS keys and their material, and the enumerations that describe a key, such as its spec, usage and state.
//!
//! This module also defines `wire_names!`, which declares an enum together with the API's name for each variant.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A KMS key's ID: a hyphenated UUID, or `mrk-` and 32 hex digits for a multi-Region key.
///
/// A single-Region ID and a multi-Region ID are different even if their bytes are equal. The text form is always
/// lower-case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId {
    multi_region: bool,
    bytes: [u8; 16],
}

/// The text is not a key ID in either form, or has upper-case digits.
///
/// AWS KMS treats an upper-case UUID as the ID of a key that does not exist, so callers use [`KeyId::is_well_formed`]
/// to choose the error message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid key id: expected a lower-case UUID, or mrk- followed by 32 hex digits")]
pub struct InvalidKeyId;

impl KeyId {
    /// Creates the ID of a new single-Region key, a version 4 UUID, from random bytes.
    pub fn single_region(mut random: [u8; 16]) -> Self {
        // Set the UUID's version and variant bits (RFC 9562, section 5.4).
        random[6] = (random[6] & 0x0f) | 0x40;
        random[8] = (random[8] & 0x3f) | 0x80;
        Self { multi_region: false, bytes: random }
    }

    /// Creates the ID of a new multi-Region key from random bytes.
    pub fn multi_region(random: [u8; 16]) -> Self {
        Self { multi_region: true, bytes: random }
    }

    /// Returns whether this is the ID of a multi-Region key.
    pub fn is_multi_region(self) -> bool {
        self.multi_region
    }

    /// Returns the 17 bytes that identify this key in a ciphertext: the multi-Region flag, followed by the ID's 16
    /// bytes.
    pub fn to_bytes(self) -> [u8; 17] {
        let mut out = [0; 17];
        out[0] = u8::from(self.multi_region);
        out[1..].copy_from_slice(&self.bytes);
        out
    }

    /// Decodes the result of [`KeyId::to_bytes`].
    pub fn from_bytes(bytes: [u8; 17]) -> Option<Self> {
        let multi_region = match bytes[0] {
            0 => false,
            1 => true,
            _ => return None,
        };
        let mut id_bytes = [0; 16];
        id_bytes.copy_from_slice(&bytes[1..]);
        Some(Self { multi_region, bytes: id_bytes })
    }

    /// Returns whether `text` has the form of a key ID, ignoring the case of its hex digits.
    pub fn is_well_formed(text: &str) -> bool {
        // Only the digits may be upper-case, not the prefix `mrk-`.
        Self::from_str(&text.to_ascii_lowercase()).is_ok()
            && (!text.starts_with(['M', 'm']) || text.starts_with("mrk-"))
    }
}

impl FromStr for KeyId {
    type Err = InvalidKeyId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digit = |b: u8| match b {
            b'0'..=b'9' => Ok(b - b'0'),
            b'a'..=b'f' => Ok(b - b'a' + 10),
            _ => Err(InvalidKeyId),
        };

        let raw = text.as_bytes();
        let multi_region = text.starts_with("mrk-");
        let mut digits = [0u8; 32];
        if multi_region {
            digits = raw[4..].try_into().map_err(|_| InvalidKeyId)?;
        } else {
            if raw.len() != KEY_ID_CHARS || UUID_HYPHEN_POSITIONS.iter().any(|&at| raw[at] != b'-') {
                return Err(InvalidKeyId);
            }
            let mut at = 0;
            for group in [0..8, 9..13, 14..18, 19..23, 24..36] {
                let end = at + group.len();
                digits[at..end].copy_from_slice(&raw[group]);
                at = end;
            }
        }

        let mut bytes = [0; 16];
        for (byte, &[high, low]) in bytes.iter_mut().zip(digits.as_chunks().0) {
            *byte = digit(high)? << 4 | digit(low)?;
        }
        Ok(Self { multi_region, bytes })
    }
}

/// The length of a key ID's text, which is the same for both forms.
const KEY_ID_CHARS: usize = 36;
const UUID_HYPHEN_POSITIONS: [usize; 4] = [8, 13, 18, 23];

impl KeyId {
    /// Writes the ID's text into `buffer` and returns it.
    pub(crate) fn write_text<'r>(&self, buffer: &'r mut [u8; KEY_ID_CHARS]) -> &'r str {
        if self.multi_region {
            buffer[..4].copy_from_slice(b"mrk-");
            write_hex(&self.bytes, &mut buffer[4..]);
        } else {
            // Write the UUID's five groups of digits, and leave a hyphen between them.
            buffer.fill(b'-');
            let mut at = 0;
            for part in [0..4, 4..6, 6..8, 8..10, 10..16] {
                let digits = 2 * part.len();
                write_hex(&self.bytes[part], &mut buffer[at..at + digits]);
                at += digits + 1;
            }
        }
        std::str::from_utf8(buffer).expect("hex digits and hyphens are ASCII")
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.write_text(&mut [0; KEY_ID_CHARS]))
    }
}

/// Writes an ID as lower-case hex digits. Every response contains IDs, and they are public, so this uses a table instead
/// of the slower constant-time encoder.
fn write_hex(bytes: &[u8], digits: &mut [u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for ([high, low], byte) in digits.as_chunks_mut().0.iter_mut().zip(bytes) {
        *high = DIGITS[usize::from(byte >> 4)];
        *low = DIGITS[usize::from(byte & 15)];
    }
}

/// The ID of one version of a KMS key's material. Its text form is 64 lower-case hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MaterialId(pub [u8; 32]);

impl MaterialId {
    /// Parses the text form, or returns `None` if the text is invalid.
    pub fn from_hex(text: &str) -> Option<Self> {
        crate::from_hex(text.as_bytes()).map(Self)
    }

    /// Returns the ID's hex digits, without allocating.
    pub fn digits(&self) -> [u8; 64] {
        let mut digits = [0; 64];
        write_hex(&self.0, &mut digits);
        digits
    }
}

impl fmt::Display for MaterialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.digits()).expect("hex digits are ASCII"))
    }
}

impl fmt::Debug for MaterialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MaterialId({self})")
    }
}

macro_rules! wire_names {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $wire:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum $name { $($(#[$doc])* $variant,)+ }

        impl $name {
            /// All values, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Returns the name that the API uses.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $wire,)+ }
            }

            /// Returns the value with this API name, if there is one.
            pub fn from_name(name: &str) -> Option<Self> {
                match name { $($wire => Some(Self::$variant),)+ _ => None }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.write_str(self.name()) }
        }
    };
}

wire_names! {
    /// The type of a KMS key's material. Source: AWS KMS API Reference, CreateKey, `KeySpec`.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    KeySpec {
        SymmetricDefault = "SYMMETRIC_DEFAULT",
        Rsa2048 = "RSA_2048",
        Rsa3072 = "RSA_3072",
        Rsa4096 = "RSA_4096",
        EccNistP256 = "ECC_NIST_P256",
        EccNistP384 = "ECC_NIST_P384",
        EccNistP521 = "ECC_NIST_P521",
        EccSecgP256k1 = "ECC_SECG_P256K1",
        EccNistEdwards25519 = "ECC_NIST_EDWARDS25519",
        Hmac224 = "HMAC_224",
        Hmac256 = "HMAC_256",
        Hmac384 = "HMAC_384",
        Hmac512 = "HMAC_512",
        Sm2 = "SM2",
        MlDsa44 = "ML_DSA_44",
        MlDsa65 = "ML_DSA_65",
        MlDsa87 = "ML_DSA_87",
        MlKem512 = "ML_KEM_512",
        MlKem768 = "ML_KEM_768",
        MlKem1024 = "ML_KEM_1024",
    }
}

wire_names! {
    /// The cryptographic operations that a KMS key may be used for. It cannot change after the key is created.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    KeyUsage {
        EncryptDecrypt = "ENCRYPT_DECRYPT",
        SignVerify = "SIGN_VERIFY",
        GenerateVerifyMac = "GENERATE_VERIFY_MAC",
        KeyAgreement = "KEY_AGREEMENT",
        EncapsulateDecapsulate = "ENCAPSULATE_DECAPSULATE",
    }
}

wire_names! {
    /// The source of a KMS key's material. It cannot change after the key is created.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    Origin {
        AwsKms = "AWS_KMS",
        External = "EXTERNAL",
        AwsCloudhsm = "AWS_CLOUDHSM",
        ExternalKeyStore = "EXTERNAL_KEY_STORE",
    }
}

wire_names! {
    /// A KMS key's state as DescribeKey shows it. Source: AWS KMS Developer Guide, "Key states".
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    KeyState {
        Creating = "Creating",
        Enabled = "Enabled",
        Disabled = "Disabled",
        PendingDeletion = "PendingDeletion",
        PendingImport = "PendingImport",
        PendingReplicaDeletion = "PendingReplicaDeletion",
        Unavailable = "Unavailable",
        Updating = "Updating",
    }
}

wire_names! {
    /// The kind of rotation that made a version of a key's material current. Source: AWS KMS API Reference,
    /// `RotationType`.
    RotationKind {
        /// A scheduled automatic rotation.
        Automatic = "AUTOMATIC",
        /// A call to RotateKeyOnDemand.
        OnDemand = "ON_DEMAND",
    }
}

wire_names! {
    /// An operation whose last successful use is recorded for each key. Source: AWS KMS API Reference,
    /// `KeyLastUsageTrackingOperation`.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    CryptographicOperation {
        Decrypt = "Decrypt",
        DeriveSharedSecret = "DeriveSharedSecret",
        Encrypt = "Encrypt",
        GenerateDataKey = "GenerateDataKey",
        GenerateDataKeyPair = "GenerateDataKeyPair",
        GenerateDataKeyPairWithoutPlaintext = "GenerateDataKeyPairWithoutPlaintext",
        GenerateDataKeyWithoutPlaintext = "GenerateDataKeyWithoutPlaintext",
        GenerateMac = "GenerateMac",
        ReEncrypt = "ReEncrypt",
        Sign = "Sign",
        Verify = "Verify",
        VerifyMac = "VerifyMac",
        Encapsulate = "Encapsulate",
        Decapsulate = "Decapsulate",
    }
}

wire_names! {
    /// Whether a multi-Region key is the primary or a replica.
    #[allow(missing_docs, reason = "the AWS KMS API documents these names")]
    MultiRegionRole {
        Primary = "PRIMARY",
        Replica = "REPLICA",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a key ID that does not round-trip through text or bytes.
    #[test]
    fn key_ids_round_trip_through_text_and_bytes() {
        for id in [KeyId::single_region([0xab; 16]), KeyId::multi_region([0x0f; 16])] {
            assert_eq!(id.to_string().parse(), Ok(id));
            assert_eq!(KeyId::from_bytes(id.to_bytes()), Some(id));
        }
        assert_eq!(KeyId::multi_region([0x12; 16]).to_string(), "mrk-12121212121212121212121212121212");
    }

    /// Catches a material ID that does not round-trip through text, and invalid text that is accepted.
    #[test]
    fn material_ids_round_trip_through_text() {
        let id = MaterialId(std::array::from_fn(|at| 255 - at as u8));
        let text = id.to_string();
        assert_eq!(MaterialId::from_hex(&text), Some(id));
        for bad in ["", &text[1..], &text.to_uppercase(), &"+1".repeat(32), &"é".repeat(32)] {
            assert_eq!(MaterialId::from_hex(bad), None, "{bad}");
        }
    }

    /// Catches a key ID that AWS KMS considers invalid but Keyrum accepts, and the reverse.
    #[test]
    fn only_uuid_and_mrk_forms_are_key_ids() {
        let uuid = "1234abcd-12ab-34cd-56ef-1234567890ab";
        assert!(uuid.parse::<KeyId>().is_ok());
        assert!(KeyId::is_well_formed(&uuid.to_uppercase()));
        for bad in ["", "mrk-", "mrk-xyz", "1234abcd12ab34cd56ef1234567890ab", "mrk-é", "foo"] {
            assert!(bad.parse::<KeyId>().is_err(), "{bad}");
            assert!(!KeyId::is_well_formed(bad), "{bad}");
        }
        assert!(uuid.to_uppercase().parse::<KeyId>().is_err());
    }
}
