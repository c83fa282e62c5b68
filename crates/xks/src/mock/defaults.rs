//! The fixed names, credential and keys of the mocks in test clusters, so that examples work on every machine.

use std::io;

use super::proxy::CREDENTIAL_FILE;
use super::{KeyUse, MockKeyStore};

/// The host name of the mock proxy.
pub const MOCK_PROXY_HOST: &str = "xks.keyrum.internal";

/// The mock proxy's second host name, for a key store behind a VPC endpoint service, which cannot share its host.
pub const MOCK_PRIVATE_PROXY_HOST: &str = "private.xks.keyrum.internal";

/// The suffix of the mock proxy's URI paths.
pub const MOCK_PROXY_PATH: &str = "/kms/xks/v1";

/// The cluster ID of the mock HSM.
pub const MOCK_CLUSTER_ID: &str = "cluster-keyrumstandin";

/// The mock proxy's credential, unless its data directory has another one. It is public, so it does not protect the
/// test keys.
pub const MOCK_PROXY_CREDENTIAL: &str = r#"{
  "AccessKeyId": "KEYRUMSTANDINPROXY22",
  "RawSecretAccessKey": "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody"
}
"#;

/// The mock proxy's default keys. They have the names that AWS's test client for XKS proxies uses.
const DEFAULT_KEYS: [(&str, &[KeyUse]); 5] = [
    ("foo", &[KeyUse::Encrypt, KeyUse::Decrypt]),
    ("bar", &[KeyUse::Encrypt, KeyUse::Decrypt]),
    ("encrypt_only_key", &[KeyUse::Encrypt]),
    ("decrypt_only_key", &[KeyUse::Decrypt]),
    ("impotent_key", &[]),
];

impl MockKeyStore {
    /// Creates those of the mock proxy's default keys that do not exist yet.
    pub fn create_default_keys(&self) -> io::Result<()> {
        DEFAULT_KEYS.iter().try_for_each(|(name, usage)| self.create_key(name, usage).map(drop))
    }

    /// Stores [`MOCK_PROXY_CREDENTIAL`] as the credential, unless there already is one.
    pub fn use_default_credential(&self) -> io::Result<()> {
        let storage = &self.0.storage;
        match storage.read(CREDENTIAL_FILE)? {
            Some(_) => Ok(()),
            None => storage.write(CREDENTIAL_FILE, MOCK_PROXY_CREDENTIAL.as_bytes()),
        }
    }
}
