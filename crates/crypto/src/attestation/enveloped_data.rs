//! Encodes `CiphertextForRecipient`: a CMS EnvelopedData structure (RFC 5652, section 6) for one RSA key. The content
//! is encrypted with AES-256-CBC, and the content key with RSAES-OAEP and SHA-256 (RFC 3560, RFC 4055).
//!
//! The encoding matches AWS KMS byte for byte, because the AWS Nitro Enclaves SDK accepts nothing else. The outer
//! structures have indefinite lengths (BER), the recipient is identified by a 32-byte subject key identifier, and both
//! version fields are 2. The encrypted content is a single octet string, whatever its length. Source:
//! aws-nitro-enclaves-sdk-c, source/cms.c and tests/cms_test.c.

use aws_lc_rs::cipher::{AES_256, AES_256_KEY_LEN, EncryptionContext, PaddedBlockEncryptingKey, UnboundCipherKey};
use aws_lc_rs::iv::FixedLength;
use aws_lc_rs::rsa::{OAEP_SHA256_MGF1SHA256, OaepPublicEncryptingKey};
use der::{Encode, Length};
use keyrum_types::Entropy;
use zeroize::Zeroizing;

use crate::KeyOperationError;

/// The length of the subject key identifier of the recipient's key.
///
/// Deviation: AWS does not publish what it hashes to get this identifier. Keyrum hashes the SubjectPublicKeyInfo (RFC
/// 7093, section 2, method 4).
pub(crate) const KEY_ID_BYTES: usize = 32;

/// The AES block size, which is also the maximum length of the padding.
const BLOCK_BYTES: usize = 16;

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OCTET_STRING: u8 = 0x04;
/// `[0] IMPLICIT OCTET STRING`: the subject key identifier.
const KEY_ID: u8 = 0x80;

/// The start of three indefinite-length structures: ContentInfo with id-envelopedData, its `[0]` content, and
/// EnvelopedData with version 2.
const ENVELOPE_START: &[u8] = b"\x30\x80\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x03\xa0\x80\x30\x80\x02\x01\x02";

/// Version 2 of KeyTransRecipientInfo, which identifies the recipient by key and not by certificate.
const RECIPIENT_VERSION: &[u8] = b"\x02\x01\x02";

/// id-RSAES-OAEP with SHA-256, and MGF1 with SHA-256.
const OAEP: &[u8] = b"\x30\x3c\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x07\x30\x2f\
    \xa0\x0f\x30\x0d\x06\x09\x60\x86\x48\x01\x65\x03\x04\x02\x01\x05\x00\
    \xa1\x1c\x30\x1a\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x08\
    \x30\x0d\x06\x09\x60\x86\x48\x01\x65\x03\x04\x02\x01\x05\x00";

/// The start of the indefinite-length EncryptedContentInfo: id-data, aes256-CBC, and the tag and length of the IV.
const CONTENT_INFO_START: &[u8] = b"\x30\x80\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01\
    \x30\x1d\x06\x09\x60\x86\x48\x01\x65\x03\x04\x01\x2a\x04\x10";

/// The start of the indefinite-length `[0]` field that holds the encrypted content.
const ENCRYPTED_CONTENT_START: &[u8] = b"\xa0\x80";

/// The end-of-contents markers of the five indefinite-length structures.
const END_OF_CONTENTS: &[u8] = &[0; 10];

/// Encrypts a secret of at most a few kilobytes to `key`, and returns the EnvelopedData.
pub(crate) fn encrypt_enveloped_data(
    secret: &[u8],
    key: &OaepPublicEncryptingKey,
    key_id: [u8; KEY_ID_BYTES],
    entropy: &dyn Entropy,
) -> Result<Vec<u8>, KeyOperationError> {
    let failed = |_| KeyOperationError::Library("aws-lc");
    let mut content_key = Zeroizing::new([0; AES_256_KEY_LEN]);
    entropy.fill(&mut *content_key);
    let mut iv = [0; BLOCK_BYTES];
    entropy.fill(&mut iv);

    let aes = UnboundCipherKey::new(&AES_256, &*content_key).map_err(failed)?;
    let aes = PaddedBlockEncryptingKey::cbc_pkcs7(aes).map_err(failed)?;
    // Reserve space for the padding and encrypt in place, so that no reallocation leaves a copy of the secret in
    // memory.
    let mut content = Zeroizing::new(Vec::with_capacity(secret.len() + BLOCK_BYTES));
    content.extend_from_slice(secret);
    let with_iv = EncryptionContext::Iv128(FixedLength::from(iv));
    aes.less_safe_encrypt(&mut *content, with_iv).map_err(failed)?;
    let mut encrypted_key = vec![0; key.ciphertext_size()];
    let oaep = &OAEP_SHA256_MGF1SHA256;
    let no_label = None;
    key.encrypt(oaep, &*content_key, &mut encrypted_key, no_label).map_err(failed)?;

    let recipient =
        [RECIPIENT_VERSION, &der_element(KEY_ID, &[&key_id]), OAEP, &der_element(OCTET_STRING, &[&encrypted_key])];
    let recipients = der_element(SET, &[&der_element(SEQUENCE, &recipient)]);
    let content = der_element(OCTET_STRING, &[&content]);
    Ok([ENVELOPE_START, &recipients, CONTENT_INFO_START, &iv, ENCRYPTED_CONTENT_START, &content, END_OF_CONTENTS]
        .concat())
}

/// Encodes a DER element: the tag, the length, and the concatenated parts.
fn der_element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let value = parts.concat();
    let mut tagged = vec![tag];
    Length::try_from(value.len())
        .and_then(|length| length.encode_to_vec(&mut tagged))
        .expect("DER can encode a length of a few kilobytes");
    tagged.extend(value);
    tagged
}
