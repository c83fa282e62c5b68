//! Re-encrypts the secrets in messages between Regions.
//!
//! The sender unseals each secret with its domain key, and wraps it for the receiving Region's public key. The receiver
//! unwraps the secret, and seals it under its own domain key.

use std::sync::Arc;

use keyrum_crypto::{RegionPublicKey, RegionRoute, SecretUnwrapper, SecretWrapper};
use keyrum_state::{KeyRef, Message, SecretBinding};
use keyrum_types::{MaterialId, Region, SealedMaterial};

use crate::multi_region::Replication;
use crate::secrets::{Secrets, key_name};

/// Decrypts a secret with one key and encrypts it with another.
pub(super) trait Reseal {
    /// Re-encrypts one version of a key's material.
    fn reseal_material(
        &mut self,
        key: KeyRef,
        id: MaterialId,
        sealed: &SealedMaterial,
    ) -> Result<SealedMaterial, String>;

    /// Re-encrypts an identity's secret, which is bound to `name`.
    fn reseal_identity_secret(&mut self, name: &str, sealed: &SealedMaterial) -> Result<SealedMaterial, String>;
}

/// Re-encrypts secrets from this Region's domain key to another Region's public key.
pub(super) struct Wrapper<'i> {
    secrets: &'i Secrets,
    route: RegionRoute<'i>,
    recipient_key: RegionPublicKey,
    /// Created lazily, when the first secret is wrapped.
    secret_wrapper: Option<SecretWrapper>,
}

impl Wrapper<'_> {
    fn secret_wrapper(&mut self) -> Result<&SecretWrapper, String> {
        if self.secret_wrapper.is_none() {
            let entropy = &*self.secrets.world.entropy;
            let created = self.recipient_key.wrapper(self.route, entropy).map_err(|error| error.to_string())?;
            self.secret_wrapper = Some(created);
        }
        Ok(self.secret_wrapper.as_ref().expect("the wrapper was created above"))
    }
}

impl Reseal for Wrapper<'_> {
    fn reseal_material(
        &mut self,
        key: KeyRef,
        id: MaterialId,
        sealed: &SealedMaterial,
    ) -> Result<SealedMaterial, String> {
        let secrets = self.secrets;
        let name = key_name(key);
        let secret = secrets
            .keyring()
            .unseal(name, id, sealed)
            .map_err(|error| format!("key material of {}: {error}", key.id))?;
        Ok(self.secret_wrapper()?.wrap(name, id, &secret, &*secrets.world.entropy))
    }

    fn reseal_identity_secret(&mut self, name: &str, sealed: &SealedMaterial) -> Result<SealedMaterial, String> {
        let secrets = self.secrets;
        let secret = secrets.keyring().unseal_identity(name, sealed).map_err(|error| format!("{name}: {error}"))?;
        Ok(self.secret_wrapper()?.wrap_identity(name, &secret, &*secrets.world.entropy))
    }
}

/// Re-encrypts secrets from this Region's key pair to its domain key.
pub(super) struct Unwrapper<'i> {
    secrets: &'i Secrets,
    secret_unwrapper: SecretUnwrapper<'i>,
}

impl Reseal for Unwrapper<'_> {
    fn reseal_material(
        &mut self,
        key: KeyRef,
        id: MaterialId,
        sealed: &SealedMaterial,
    ) -> Result<SealedMaterial, String> {
        let name = key_name(key);
        let secret = self
            .secret_unwrapper
            .unwrap_material(name, id, sealed)
            .map_err(|error| format!("key material of {}: {error}", key.id))?;
        let entropy = &*self.secrets.world.entropy;
        Ok(self.secrets.keyring().seal(name, id, &secret, entropy))
    }

    fn reseal_identity_secret(&mut self, name: &str, sealed: &SealedMaterial) -> Result<SealedMaterial, String> {
        let secret = self.secret_unwrapper.unwrap_identity(name, sealed).map_err(|error| format!("{name}: {error}"))?;
        let entropy = &*self.secrets.world.entropy;
        Ok(self.secrets.keyring().seal_identity(name, &secret, entropy))
    }
}

/// Returns a copy of the message in which every secret is re-encrypted.
pub(super) fn resealed(message: &Message, reseal: &mut dyn Reseal) -> Result<Message, String> {
    let mut message = message.clone();
    for (binding, sealed) in message.secrets_mut() {
        *sealed = match binding {
            SecretBinding::Material(key, material) => reseal.reseal_material(key, material, sealed)?,
            SecretBinding::Identity(name) => reseal.reseal_identity_secret(&name, sealed)?,
        };
    }
    Ok(message)
}

impl Replication {
    /// Returns the batch with its secrets wrapped for the Region `to`.
    pub(crate) fn wrap_batch(&self, to: &Region, batch: &[(u64, Arc<Message>)]) -> Result<Vec<(u64, Message)>, String> {
        let from = self.group.region();
        let route = RegionRoute { from, to };
        let recipient_key = self.couriers.pinned_keys.borrow().get(to).copied().ok_or_else(|| {
            format!(
                "cannot encrypt key material for {to}, because this node is \
                 not configured with that Region's public key"
            )
        })?;

        let mut wrapper = Wrapper { secrets: &self.secrets, route, recipient_key, secret_wrapper: None };
        let mut wrapped = Vec::with_capacity(batch.len());
        for (number, message) in batch {
            wrapped.push((*number, resealed(message, &mut wrapper)?));
        }
        Ok(wrapped)
    }

    /// Returns the messages from the Region `from` with their secrets sealed under this Region's domain key, ready for
    /// the log.
    pub(crate) fn unwrap_batch(
        &self,
        from: &Region,
        messages: &[(u64, Message)],
    ) -> Result<Vec<(u64, Message)>, String> {
        let to = self.group.region();
        let route = RegionRoute { from, to };
        let region_key = self.secrets.region_key().ok_or_else(|| {
            "this node has no Region key (the key pair that protects key material sent \
             between Regions)"
                .to_owned()
        })?;

        let mut unwrapper = Unwrapper { secrets: &self.secrets, secret_unwrapper: region_key.unwrapper(route) };
        let mut unwrapped = Vec::with_capacity(messages.len());
        for (number, message) in messages {
            unwrapped.push((*number, resealed(message, &mut unwrapper)?));
        }
        Ok(unwrapped)
    }
}
