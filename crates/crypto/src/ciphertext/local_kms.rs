//! Reads the symmetric ciphertexts of local-kms, another AWS KMS emulator. Projects commit such ciphertexts as test
//! data. Keyrum never writes this format.
//!
//! The bytes are: the length of the key's ARN (1 byte), the ARN, the index of the material's version (4 bytes,
//! little-endian), the nonce (12 bytes), and the AES-256-GCM ciphertext with its tag. The associated data is the
//! encryption context's names and values in name order, without separators.
//!
//! The material itself is the AES key. Keyrum's own format only derives keys from material, and generated material
//! never leaves a Region unencrypted, so such a ciphertext can exist only for material that a user supplied.

use keyrum_types::{AccountId, KeyId};
use ring::aead::{Aad, NONCE_LEN};
use zeroize::Zeroizing;

use crate::ciphertext::{EncryptionContext, InvalidCiphertext, TAG_BYTES, aes_256_gcm, gcm_nonce};
use crate::material::{MATERIAL_BYTES, MaterialSecret};

/// A ciphertext in the format of local-kms. Its header is not authenticated.
#[derive(Debug, Clone, Copy)]
pub struct LocalKmsBlob<'a> {
    /// The key ID at the end of the ARN.
    pub key: KeyId,
    /// The account in the ARN, if it is valid.
    pub account: Option<AccountId>,
    /// The index of the material's version, oldest first.
    pub version: usize,
    nonce: &'a [u8; NONCE_LEN],
    sealed: &'a [u8],
}

impl<'a> LocalKmsBlob<'a> {
    /// Returns the parts of a ciphertext, or `None` if it has another format.
    pub fn parse(blob: &'a [u8]) -> Option<Self> {
        let (length, rest) = blob.split_first()?;
        let (arn, rest) = rest.split_at_checked(usize::from(*length))?;
        let (version, rest) = rest.split_first_chunk()?;
        let (nonce, sealed) = rest.split_first_chunk()?;
        // local-kms copies its settings into the ARN unchecked, even with quotation marks.
        let arn = std::str::from_utf8(arn).ok()?.strip_prefix("arn:")?;
        let (scope, key) = arn.rsplit_once(":key/")?;
        let account = scope.rsplit(':').next()?.trim_matches(['"', '\'']);
        (sealed.len() >= TAG_BYTES).then_some(Self {
            key: key.parse().ok()?,
            account: account.parse().ok(),
            version: usize::try_from(u32::from_le_bytes(*version)).ok()?,
            nonce,
            sealed,
        })
    }

    /// Decrypts the ciphertext. `secret` must be the material version that `version` refers to.
    pub fn decrypt(
        &self,
        secret: &MaterialSecret,
        context: &EncryptionContext,
    ) -> Result<Zeroizing<Vec<u8>>, InvalidCiphertext> {
        let key = secret.expose();
        if key.len() != MATERIAL_BYTES {
            return Err(InvalidCiphertext);
        }
        let pairs = context.iter();
        let aad: String = pairs.flat_map(|(name, value)| [&**name, value]).collect();
        let mut buffer = Zeroizing::new(self.sealed.to_vec());
        let opened = aes_256_gcm(key).open_in_place(gcm_nonce(self.nonce), Aad::from(aad), &mut buffer);
        let length = opened.map_err(|_| InvalidCiphertext)?.len();
        buffer.truncate(length);
        Ok(buffer)
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    /// Material 00 01 .. 1f, context team=red, plaintext `hello`.
    const VECTOR: &str = "S2Fybjphd3M6a21zOnVzLWVhc3QtMToxMTExMjIyMjMzMzM6a2V5LzExMTExMTExLTIyMjItNDMzMy04NDQ0LTU1\
                          NTU1NTU1NTU1NQAAAAAAAAAAAAAAAAAAAABm2dmy2rgKeUqcJAsyHmbcWaJn5yQ=";

    /// Catches a local-kms ciphertext that does not decrypt, or that decrypts with other material, with another context
    /// or after truncation.
    #[test]
    fn a_ciphertext_decrypts_only_with_its_material_and_context() {
        let bytes = STANDARD.decode(VECTOR).unwrap();
        let blob = LocalKmsBlob::parse(&bytes).unwrap();
        assert_eq!(blob.key.to_string(), "11111111-2222-4333-8444-555555555555");
        assert_eq!(blob.account, "111122223333".parse().ok());
        let material = |bytes: &[u8]| MaterialSecret::from_slice(bytes).unwrap();
        let secret = material(&(0..32).collect::<Vec<u8>>());
        let context = EncryptionContext::from([("team".to_owned(), "red".to_owned())]);
        assert_eq!(**blob.decrypt(&secret, &context).unwrap(), *b"hello");
        assert!(blob.decrypt(&secret, &EncryptionContext::new()).is_err());
        assert!(blob.decrypt(&material(&[1; 32]), &context).is_err());
        assert!(blob.decrypt(&material(&[1; 16]), &context).is_err());
        for length in 0..bytes.len() {
            let truncated = LocalKmsBlob::parse(&bytes[..length]);
            assert!(truncated.is_none_or(|truncated| truncated.decrypt(&secret, &context).is_err()));
        }
    }
}
