//! Generates new key material and seals it under the Region's domain key, before a command is proposed.
//!
//! RSA key generation is slow, so it runs on dedicated threads, at most one per core. These threads run at nice 6, so
//! request threads take priority. A request waits up to 50 seconds for a key pair. This wait does not count towards the
//! normal request deadline, so a busy machine responds late instead of failing.
//!
//! The alternative to a low priority is to keep one core free for requests. That would leave no core for key generation
//! on a one-core machine, and would halve its speed on an idle two-core machine. Trade-off: key generation is slower
//! when other processes are busy. On systems other than Linux, Keyrum cannot lower a thread's priority, so key
//! generation also slows down requests.

use std::time::Duration;

use keyrum_crypto::{KeyName, MaterialSecret, generate_material};
use keyrum_runtime::excluded_from_deadline;
use keyrum_state::{KeyRef, MaterialVersion};
use keyrum_types::{KeyFamily, KeySpec};
use tokio::time::timeout;

use crate::ServiceError;
use crate::secrets::Secrets;
use crate::secrets::rsa_pool::GenerationError;

/// How long a request waits for an RSA key pair. Together with the normal request deadline, this is less than the
/// minute after which most clients give up.
const GENERATION_TIMEOUT: Duration = Duration::from_secs(50);

impl Secrets {
    /// Generates material for a key spec.
    ///
    /// RSA key pairs come from the pool or from low-priority threads, because generating them would delay other
    /// requests. All other material is generated immediately.
    pub(crate) async fn generate_secret(&self, spec: KeySpec) -> Result<MaterialSecret, ServiceError> {
        let world = &self.world;
        let (region, entropy) = (self.group.region().clone(), world.entropy.clone());
        let generate = move || generate_material(spec, region.partition(), &*entropy);
        if spec.family() != KeyFamily::Rsa {
            return generate().map_err(generation_failed);
        }
        let key_pair = self.key_pairs.get(spec, world.blocking, generate);
        match excluded_from_deadline(timeout(GENERATION_TIMEOUT, key_pair)).await {
            Ok(key_pair) => key_pair.map_err(|GenerationError(why)| generation_failed(why)),
            Err(_) => Err(ServiceError::GenerationTimeout { seconds: GENERATION_TIMEOUT.as_secs() }),
        }
    }

    /// Returns material in the form in which the log stores it: sealed, with its material ID.
    pub(crate) fn seal_material(&self, key: KeyRef, secret: &MaterialSecret) -> MaterialVersion {
        let id = secret.id(key.id);
        let name = KeyName { account: key.account, key: key.id };
        let entropy = &*self.world.entropy;
        let sealed = self.keyring.seal(name, id, secret, entropy);
        MaterialVersion { id, sealed }
    }

    /// Generates and seals material for a symmetric encryption key.
    pub(crate) fn new_symmetric_material(&self, key: KeyRef) -> MaterialVersion {
        let partition = self.group.region().partition();
        let entropy = &*self.world.entropy;
        let secret = generate_material(KeySpec::SymmetricDefault, partition, entropy)
            .expect("generating symmetric material needs only random bytes, so it cannot fail");
        self.seal_material(key, &secret)
    }
}

fn generation_failed(error: impl std::fmt::Display) -> ServiceError {
    tracing::error!(%error, "cannot generate key material");
    ServiceError::Internal
}
