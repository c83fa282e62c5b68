//! What is asked and answered, apart from its form on the wire.

use std::time::Duration;

/// How long the real service waits for a proxy, from the first packet of a new connection to the last byte of the
/// answer. Source: external key store proxy API, "KMS Considerations" of each call.
pub const LIMIT: Duration = Duration::from_millis(250);

/// Who asks, and for what. A proxy is told, for its own records and rules.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// The id that the caller of the KMS operation gets.
    pub request_id: &'a str,
    /// The KMS operation, such as `GenerateDataKey`; `KmsHealthCheck` for a look that nobody asked for.
    pub operation: &'a str,
    /// The ARN of who called the KMS operation; needed for all but [`Client::health`](crate::Client::health).
    pub principal: Option<&'a str>,
    /// The ARN of the KMS key; needed to encrypt and decrypt.
    pub key_arn: Option<&'a str>,
    /// The short name of the service that calls for the principal, such as `ebs`.
    pub via_service: Option<&'a str>,
    /// The VPC that the call came from.
    pub source_vpc: Option<&'a str>,
    /// The VPC endpoint that the call came through.
    pub source_vpce: Option<&'a str>,
    /// How long all of it may take, connecting included.
    pub limit: Duration,
}

impl<'a> Call<'a> {
    /// A call of which no more is known, with the real service's [`LIMIT`].
    pub fn new(request_id: &'a str, operation: &'a str) -> Self {
        Self {
            request_id,
            operation,
            principal: None,
            key_arn: None,
            via_service: None,
            source_vpc: None,
            source_vpce: None,
            limit: LIMIT,
        }
    }
}

/// What an external key makes of a plaintext. All of it is needed to decrypt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sealed {
    /// As long as the plaintext.
    pub ciphertext: Vec<u8>,
    /// 12 or 16 bytes.
    pub initialization_vector: Vec<u8>,
    /// Over ciphertext, additional data and metadata.
    pub tag: [u8; 16],
    /// The proxy's own, such as the version of its key; at most 20 bytes, often none.
    pub metadata: Vec<u8>,
}

/// What a proxy says of an external key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyMetadata {
    /// Whether it is a 256-bit AES key.
    pub is_aes_256: bool,
    /// Whether it encrypts.
    pub encrypts: bool,
    /// Whether it decrypts.
    pub decrypts: bool,
    /// Whether it may be used.
    pub enabled: bool,
}

impl KeyMetadata {
    /// Returns why a KMS key cannot use this key, in which case CreateKey fails with
    /// XksKeyInvalidConfigurationException.
    pub fn defect(&self) -> Option<&'static str> {
        [
            (self.is_aes_256, "the external key's keySpec is not AES_256"),
            (self.encrypts, "the external key's keyUsage lacks ENCRYPT"),
            (self.decrypts, "the external key's keyUsage lacks DECRYPT"),
            (self.enabled, "the external key's keyStatus is not ENABLED"),
        ]
        .into_iter()
        .find_map(|(holds, defect)| (!holds).then_some(defect))
    }
}

/// How a proxy and what is behind it are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// How many proxies there are.
    pub fleet_size: u64,
    /// Who made the proxy.
    pub proxy_vendor: String,
    /// Its product and version.
    pub proxy_model: String,
    /// Who made the key managers.
    pub manager_vendor: String,
    /// One to ten key managers.
    pub managers: Vec<KeyManager>,
}

impl Health {
    /// Whether any key manager answers. If none does, the store counts as not reachable.
    pub fn is_available(&self) -> bool {
        let mut managers = self.managers.iter();
        managers.any(|manager| manager.health != ManagerHealth::Unavailable)
    }

    /// Whether so many HSMs of a cluster are away that it takes no new keys: it must have two. One that is told of
    /// alone stands for a whole cluster. Source: AWS KMS API Reference, CreateKey.
    pub fn lacks_hsms(&self) -> bool {
        let managers = self.managers.iter();
        let away = managers.filter(|manager| manager.health == ManagerHealth::Unavailable);
        self.managers.len() > 1 && self.managers.len() - away.count() < 2
    }
}

/// A key manager behind a proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyManager {
    /// Its name.
    pub id: String,
    /// Its product and version.
    pub model: String,
    /// How it is.
    pub health: ManagerHealth,
}

/// How a key manager is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagerHealth {
    /// Well.
    Active,
    /// Not well, but it answers.
    Degraded,
    /// It does not answer.
    Unavailable,
}
