//! New key material: made here, before a proposal, and sealed under the Region's domain key.

use std::time::Duration;

use keyrum_crypto::{KeyName, MaterialSecret, generate_material};
use keyrum_runtime::apart_from_limit;
use keyrum_state::{KeyRef, NewMaterial};
use keyrum_types::{KeyFamily, KeySpec};
use tokio::time::timeout;

use crate::key_pairs::NotFound;
use crate::{Service, ServiceError};

/// How long a request waits for an RSA key pair, beside what it waits for the Region: together less
/// than the minute after which most clients give up.
const GENERATION_MAX: Duration = Duration::from_secs(50);

impl Service {
    /// New material of a spec.
    ///
    /// An RSA key's primes take so long to find that other requests would wait for it: they are
    /// looked for on threads that step back behind those which answer. Everything else is made
    /// at once.
    pub(crate) async fn generate(&self, spec: KeySpec) -> Result<MaterialSecret, ServiceError> {
        let world = &self.inner.world;
        let (region, entropy) = (self.region().clone(), world.entropy.clone());
        let make = move || generate_material(spec, region.partition(), &*entropy);
        if spec.family() != KeyFamily::Rsa {
            return make().map_err(failed);
        }
        let found = self.inner.key_pairs.get(spec, world.blocking, make);
        match apart_from_limit(timeout(GENERATION_MAX, found)).await {
            Ok(found) => found.map_err(|NotFound(why)| failed(why)),
            Err(_) => Err(ServiceError::GenerationTimeout {
                seconds: GENERATION_MAX.as_secs(),
            }),
        }
    }

    /// Material as it goes into the log: under its name and sealed.
    pub(crate) fn seal_material(&self, key: KeyRef, secret: &MaterialSecret) -> NewMaterial {
        let id = secret.id(key.id);
        let name = KeyName {
            account: key.account,
            key: key.id,
        };
        let entropy = &*self.inner.world.entropy;
        let sealed = self.inner.keyring.seal(name, id, secret, entropy);
        NewMaterial { id, sealed }
    }

    /// New random material for a symmetric encryption key, sealed.
    pub(crate) fn new_symmetric_material(&self, key: KeyRef) -> NewMaterial {
        let partition = self.region().partition();
        let entropy = &*self.inner.world.entropy;
        let secret = generate_material(KeySpec::SymmetricDefault, partition, entropy)
            .expect("random bytes are all that it takes");
        self.seal_material(key, &secret)
    }
}

fn failed(error: impl std::fmt::Display) -> ServiceError {
    tracing::error!(%error, "cannot generate key material");
    ServiceError::Internal
}
