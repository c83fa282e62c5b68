//! The JSON messages of the XKS proxy API, and the rules that the client and the server share.
//!
//! Source: external key store proxy API 1.0.3.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use crate::types::{CallContext, ExternalCiphertext};

/// The only supported encryption algorithm.
pub(crate) const ALGORITHM: &str = "AES_GCM";

/// The only supported algorithm for detecting a ciphertext that was corrupted in transit.
pub(crate) const INTEGRITY_ALGORITHM: &str = "SHA_256";

/// The maximum size of a ciphertext's metadata, in bytes.
pub(crate) const METADATA_MAX: usize = 20;

/// The maximum size of a request or response body. The largest valid body holds 4,300 bytes of plaintext and 8,192
/// bytes of additional data, in Base64.
pub(crate) const BODY_MAX: usize = 64 << 10;

/// A JSON string that may be a secret. An owned copy is zeroed on drop.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SecretText<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> SecretText<'a> {
    pub(crate) fn borrowed(text: &'a str) -> Self {
        Self(text.into())
    }

    pub(crate) fn owned(text: String) -> Self {
        Self(text.into())
    }

    pub(crate) fn encoded(bytes: &[u8]) -> Self {
        Self(STANDARD.encode(bytes).into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Decodes the string from Base64. Returns `None` if it is not valid Base64.
    pub(crate) fn decoded(&self) -> Option<Zeroizing<Vec<u8>>> {
        // Allocate once, because a growing buffer would leave copies of secrets behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(self.0.len()));
        STANDARD.decode_vec(self.0.as_bytes(), &mut bytes).ok()?;
        Some(bytes)
    }
}

impl Drop for SecretText<'_> {
    fn drop(&mut self) {
        if let Cow::Owned(text) = &mut self.0 {
            text.zeroize();
        }
    }
}

/// The body of any request. Each kind of request uses some of these members.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct XksRequest<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) request_metadata: Option<RequestMetadata<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption_algorithm: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) additional_authenticated_data: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) plaintext: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ciphertext_data_integrity_value_algorithm: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ciphertext: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) initialization_vector: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) authentication_tag: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ciphertext_metadata: Option<SecretText<'a>>,
    /// The password of an HSM's crypto user.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) password: Option<SecretText<'a>>,
    /// The crypto user's new password.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) new_password: Option<SecretText<'a>>,
    /// The number of random bytes that an HSM should return.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) number_of_bytes: Option<usize>,
}

/// The wire form of a [`CallContext`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RequestMetadata<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) aws_principal_arn: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) aws_source_vpc: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) aws_source_vpce: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) kms_key_arn: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) kms_operation: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) kms_request_id: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) kms_via_service: Option<SecretText<'a>>,
}

impl<'a> RequestMetadata<'a> {
    pub(crate) fn of(call: &CallContext<'a>) -> Self {
        Self {
            aws_principal_arn: call.principal.map(SecretText::borrowed),
            aws_source_vpc: call.source_vpc.map(SecretText::borrowed),
            aws_source_vpce: call.source_vpce.map(SecretText::borrowed),
            kms_key_arn: call.key_arn.map(SecretText::borrowed),
            kms_operation: Some(SecretText::borrowed(call.operation)),
            kms_request_id: Some(SecretText::borrowed(call.request_id)),
            kms_via_service: call.via_service.map(SecretText::borrowed),
        }
    }
}

/// The body of any response, including errors. Each kind of response uses some of these members, and unknown members
/// are ignored.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct XksResponse<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) error_name: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) error_message: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) plaintext: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ciphertext: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) initialization_vector: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) authentication_tag: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ciphertext_metadata: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ciphertext_data_integrity_value: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) key_spec: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) key_usage: Option<Vec<SecretText<'a>>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) key_status: Option<SecretText<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) xks_proxy_fleet_size: Option<u64>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) xks_proxy_vendor: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) xks_proxy_model: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ekm_vendor: Option<SecretText<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) ekm_fleet_details: Option<Vec<FleetDetail<'a>>>,
}

/// The health of one key manager.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FleetDetail<'a> {
    #[serde(borrow)]
    pub(crate) id: Option<SecretText<'a>>,
    #[serde(borrow)]
    pub(crate) model: Option<SecretText<'a>>,
    #[serde(borrow)]
    pub(crate) health_status: Option<SecretText<'a>>,
}

/// Serializes a message into a buffer that is zeroed on drop. The buffer is sized for `secrets_bytes` bytes of secrets,
/// so it has to grow only for unusually long names.
pub(crate) fn to_json(value: &impl Serialize, secrets_bytes: usize) -> Zeroizing<Vec<u8>> {
    let mut json = Zeroizing::new(Vec::with_capacity(4096 + 2 * secrets_bytes));
    serde_json::to_writer(&mut *json, value).expect("strings and numbers always serialize to JSON");
    json
}

/// Computes the `ciphertextDataIntegrityValue`, which detects a ciphertext that was corrupted in transit.
///
/// Source: external key store proxy API, appendix C.
pub(crate) fn integrity_value(additional_data: &[u8], encrypted: &ExternalCiphertext) -> [u8; 32] {
    let mut hash = digest::Context::new(&digest::SHA256);
    for field in
        [additional_data, &encrypted.metadata, &encrypted.initialization_vector, &encrypted.ciphertext, &encrypted.tag]
    {
        hash.update(field);
    }
    let hash = hash.finish();
    hash.as_ref().try_into().expect("SHA-256 gives 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an integrity value that differs from the specification's example.
    #[test]
    fn integrity_value_matches_the_published_example() {
        let bytes = |text| STANDARD.decode(text).unwrap();
        let encrypted = ExternalCiphertext {
            ciphertext: bytes("ghxkK1txeDNn3q8Y"),
            initialization_vector: bytes("HMrlRw85cAJUd5Ax"),
            tag: bytes("vBxN2ncH1oEkR8WVXpmyYQ==").try_into().unwrap(),
            metadata: b"key_version=1".to_vec(),
        };
        let value = integrity_value(b"project=nile,department=marketing", &encrypted);
        assert_eq!(STANDARD.encode(value), "qHA/ImC9h5HsLRXqCyPmWgYx7tzyoTplzILbP0fPXsc=");
    }
}
