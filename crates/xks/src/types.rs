//! The inputs and results of requests to an external key store (XKS) proxy or an HSM, independent of their wire format.

use std::time::Duration;

/// How long AWS KMS waits for a proxy, from the first packet of a new connection to the last byte of the response.
///
/// Source: external key store proxy API, "KMS Considerations" of each call.
pub const KMS_PROXY_TIMEOUT: Duration = Duration::from_millis(250);

/// Describes the KMS request that causes a request to a key store. A proxy receives these details for its own logs and
/// access rules.
#[derive(Debug, Clone, Copy)]
pub struct CallContext<'a> {
    /// The request ID that the KMS client receives.
    pub request_id: &'a str,
    /// The KMS operation, such as `GenerateDataKey`, or `KmsHealthCheck` for a background health check.
    pub operation: &'a str,
    /// The ARN of the KMS caller. Required for every request except [`Client::health`](crate::Client::health).
    pub principal: Option<&'a str>,
    /// The ARN of the KMS key. Required to encrypt and decrypt.
    pub key_arn: Option<&'a str>,
    /// The short name of the AWS service that acts on the principal's behalf, such as `ebs`.
    pub via_service: Option<&'a str>,
    /// The VPC that the KMS request came from.
    pub source_vpc: Option<&'a str>,
    /// The VPC endpoint that the KMS request came through.
    pub source_vpce: Option<&'a str>,
    /// The timeout for the whole request, including the time to connect.
    pub timeout: Duration,
}

impl<'a> CallContext<'a> {
    /// Creates a context with only the required fields, and with AWS's timeout, [`KMS_PROXY_TIMEOUT`].
    pub fn new(request_id: &'a str, operation: &'a str) -> Self {
        Self {
            request_id,
            operation,
            principal: None,
            key_arn: None,
            via_service: None,
            source_vpc: None,
            source_vpce: None,
            timeout: KMS_PROXY_TIMEOUT,
        }
    }
}

/// The result of encrypting with an external key. Decryption needs all of these fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalCiphertext {
    /// The ciphertext, which has the same length as the plaintext.
    pub ciphertext: Vec<u8>,
    /// The initialization vector, of 12 or 16 bytes.
    pub initialization_vector: Vec<u8>,
    /// The authentication tag over the ciphertext, the additional data and the metadata.
    pub tag: [u8; 16],
    /// Opaque data for the proxy, such as its key version. At most 20 bytes, and often empty.
    pub metadata: Vec<u8>,
}

/// The properties of an external key, as reported by the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyMetadata {
    /// Whether the key is a 256-bit AES key.
    pub is_aes_256: bool,
    /// Whether the key may be used to encrypt.
    pub can_encrypt: bool,
    /// Whether the key may be used to decrypt.
    pub can_decrypt: bool,
    /// Whether the key is enabled.
    pub enabled: bool,
}

impl KeyMetadata {
    /// Returns why a KMS key cannot use this key, in which case CreateKey fails with
    /// XksKeyInvalidConfigurationException.
    pub fn defect(&self) -> Option<&'static str> {
        if !self.is_aes_256 {
            Some("the external key's keySpec is not AES_256")
        } else if !self.can_encrypt {
            Some("the external key's keyUsage lacks ENCRYPT")
        } else if !self.can_decrypt {
            Some("the external key's keyUsage lacks DECRYPT")
        } else if !self.enabled {
            Some("the external key's keyStatus is not ENABLED")
        } else {
            None
        }
    }
}

/// The health of a proxy and of the key managers behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// The number of proxy instances.
    pub fleet_size: u64,
    /// The proxy's vendor.
    pub proxy_vendor: String,
    /// The proxy's product name and version.
    pub proxy_model: String,
    /// The key managers' vendor.
    pub manager_vendor: String,
    /// One to ten key managers.
    pub managers: Vec<KeyManager>,
}

impl Health {
    /// Returns whether any key manager is available. If none is, the store counts as unreachable.
    pub fn is_available(&self) -> bool {
        let mut managers = self.managers.iter();
        managers.any(|manager| manager.health != ManagerHealth::Unavailable)
    }

    /// Returns whether a cluster has fewer than the two available HSMs that creating a key requires. A report with only
    /// one HSM represents a whole cluster, and always passes this check.
    ///
    /// Source: AWS KMS API Reference, CreateKey.
    pub fn lacks_hsms(&self) -> bool {
        let managers = self.managers.iter();
        let unavailable = managers.filter(|manager| manager.health == ManagerHealth::Unavailable);
        self.managers.len() > 1 && self.managers.len() - unavailable.count() < 2
    }
}

/// A key manager behind a proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyManager {
    /// The key manager's ID.
    pub id: String,
    /// The key manager's product name and version.
    pub model: String,
    /// The key manager's health.
    pub health: ManagerHealth,
}

/// The health of a key manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagerHealth {
    /// The key manager is healthy.
    Active,
    /// The key manager is impaired but responds.
    Degraded,
    /// The key manager does not respond.
    Unavailable,
}
