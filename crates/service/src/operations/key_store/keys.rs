//! Creates and uses the keys of custom key stores.
//!
//! A store's *backend* is a CloudHSM cluster or an XKS proxy. Each KMS key in the store has a *backend key* there.
//!
//! A ciphertext of such a KMS key has two layers. Keyrum encrypts the plaintext in its own format, with material that
//! it holds itself. The HSM or external key manager then encrypts the result with its own key. The inner ciphertext
//! fits within the 4,300 bytes that every XKS proxy must accept.

use std::sync::Arc;

use keyrum_crypto::{EncryptionContext, OuterLayer, ParsedCiphertext, TwoLayerBlobBuilder};
use keyrum_state::{
    BackingKeyLink, Command, Key, KeyRef, KeyStore, KeyStoreBackend, KeyStoreRef, Refusal, State, command,
};
use keyrum_types::{KeyId, KeyStoreId, Origin, key_arn};
use keyrum_xks::{ExternalCiphertext, KeyCheckError, ProxyError};
use zeroize::Zeroizing;

use crate::key_stores::backend::{BackendCall, BackendError};
use crate::operations::lifecycle::{KEY_ID_ATTEMPTS_MAX, missing_event};
use crate::operations::metadata::KeyMetadata;
use crate::{CreateKeyInput, Operations, RequestContext, ServiceError};

/// Returns the name by which the backend knows a key.
fn backend_key_name(store: &KeyStore, link: &BackingKeyLink, arn: &str) -> String {
    match store.backend {
        KeyStoreBackend::Proxy(_) => link.name.clone(),
        KeyStoreBackend::Cluster(_) => arn.to_owned(),
    }
}

/// The backend key that adds and removes the outer layer of a KMS key's ciphertexts.
pub(crate) struct BackendKey<'s> {
    store: &'s Arc<KeyStore>,
    name: String,
    arn: String,
    /// The KMS operation that the caller requested.
    operation: &'static str,
}

impl<'s> BackendKey<'s> {
    /// Returns `None` if the key is not in a custom key store.
    fn of(state: &'s State, key: &Key, operation: &'static str) -> Option<Self> {
        let key_ref = key.reference();
        let (link, store) = (state.backing_key_link(key_ref)?, state.key_store_of(key_ref)?);
        let arn = key_arn(state.region(), key.account, key.id);
        Some(Self { name: backend_key_name(store, link, &arn), store, arn, operation })
    }
}

impl Operations {
    /// Returns the backend key of a KMS key that is about to be used, if it is in a custom key store. This counts
    /// against the store's request quota.
    pub(crate) fn backend_key<'s>(
        &self,
        ctx: &RequestContext,
        state: &'s State,
        key: &Key,
        operation: &'static str,
    ) -> Result<Option<BackendKey<'s>>, ServiceError> {
        if !key.is_in_store() {
            return Ok(None);
        }
        // Even a dry run counts against the store's quota, and that of Decrypt calls the store.
        if ctx.pinned_view.is_some() {
            return Err(ServiceError::Unavailable { why: "a rerun does not use a custom key store".to_owned() });
        }
        ctx.trace.record_key_store(|| KeyMetadata::from_state(key, state).key_store);
        let backend_key = BackendKey::of(state, key, operation);
        if let Some(backend_key) = &backend_key {
            self.quotas().charge_key_store(backend_key.store.reference())?;
        }
        Ok(backend_key)
    }

    /// Adds the outer layer to a ciphertext that Keyrum's own material produced.
    pub(crate) async fn encrypt_in_store(
        &self,
        ctx: &RequestContext,
        backend_key: &BackendKey<'_>,
        inner: &[u8],
        blob: TwoLayerBlobBuilder,
        context: &EncryptionContext,
    ) -> Result<Vec<u8>, ServiceError> {
        let additional_data = &blob.additional_data(context);
        let call_context = BackendCall::for_caller(ctx, backend_key.operation, backend_key.store);
        let call = call_context.metadata(Some(&backend_key.arn));
        let outer = self.key_stores().call_backend(backend_key.store, &call_context, |client| async move {
            client.encrypt(&backend_key.name, inner, additional_data, &call).await
        });
        let outer = outer.await.map_err(|failure| failure.into_use_error(backend_key.store))?;
        Ok(blob.finish(&OuterLayer {
            metadata: &outer.metadata,
            initialization_vector: &outer.initialization_vector,
            tag: outer.tag,
            ciphertext: &outer.ciphertext,
        }))
    }

    /// Removes the outer layer from a ciphertext, and returns the inner ciphertext.
    pub(crate) async fn decrypt_in_store(
        &self,
        ctx: &RequestContext,
        backend_key: &BackendKey<'_>,
        parsed: &ParsedCiphertext<'_>,
        context: &EncryptionContext,
    ) -> Result<Zeroizing<Vec<u8>>, ServiceError> {
        let outer = parsed.outer_layer()?.ok_or(ServiceError::InvalidCiphertext)?;
        let external_ciphertext = &ExternalCiphertext {
            ciphertext: outer.ciphertext.to_vec(),
            initialization_vector: outer.initialization_vector.to_vec(),
            tag: outer.tag,
            metadata: outer.metadata.to_vec(),
        };
        let additional_data = &parsed.additional_data(context);

        let call_context = BackendCall::for_caller(ctx, backend_key.operation, backend_key.store);
        let call = call_context.metadata(Some(&backend_key.arn));
        let decrypted = self.key_stores().call_backend(backend_key.store, &call_context, |client| async move {
            client.decrypt(&backend_key.name, external_ciphertext, additional_data, &call).await
        });
        decrypted.await.map_err(|failure| match (failure, &backend_key.store.backend) {
            // Only a cluster's rejection counts as an invalid ciphertext. For a proxy, the XKS specification
            // prescribes KMSInvalidStateException.
            (BackendError::Remote(error), KeyStoreBackend::Cluster(_)) if error.is(ProxyError::InvalidCiphertext) => {
                ServiceError::InvalidCiphertext
            }
            (failure, _) => failure.into_use_error(backend_key.store),
        })
    }

    /// Generates random bytes in a CloudHSM cluster.
    pub(crate) async fn random_in_store(
        &self,
        ctx: &RequestContext,
        state: Arc<State>,
        store_id: &str,
        bytes: u32,
    ) -> Result<Zeroizing<Vec<u8>>, ServiceError> {
        let id: KeyStoreId = store_id.parse().map_err(|_| ServiceError::KeyStoreNotFound)?;
        let account = ctx.caller.account;
        let store = state.key_store(KeyStoreRef { account, id }).cloned();
        drop(state);
        let store = store.ok_or(ServiceError::KeyStoreNotFound)?;
        if let KeyStoreBackend::Proxy(_) = store.backend {
            return Err(ServiceError::RandomFromExternalStore);
        }
        check_connected(&store)?;
        let call_context = BackendCall::for_caller(ctx, "GenerateRandom", &store);
        let call = call_context.metadata(None);
        let random = self
            .key_stores()
            .call_backend(&store, &call_context, |client| async move { client.random(bytes as usize, &call).await });
        random.await.map_err(|failure| store_state_error(failure, &store))
    }

    /// Creates a KMS key in a custom key store, after making sure that its backend key exists.
    pub(crate) async fn create_stored_key(
        &self,
        ctx: &RequestContext,
        input: CreateKeyInput,
        origin: Origin,
        custom_id: Option<KeyId>,
    ) -> Result<KeyMetadata, ServiceError> {
        let store_id = input.custom_key_store_id.as_deref().unwrap_or_default();
        let store_ref = self.resolve_store_id(ctx, store_id, "CreateKey").await?;

        let mut attempts = 0;
        loop {
            attempts += 1;
            let mut random = [0; 16];
            self.world.entropy.fill(&mut random);
            let key = custom_id.unwrap_or(KeyId::single_region(random));
            let key_ref = KeyRef { account: store_ref.account, id: key };
            let mut command = Command::CreateKeyInStore(command::CreateKeyInStore {
                key,
                origin,
                description: input.description.clone().unwrap_or_default(),
                policy: input.policy.clone(),
                bypass_lockout_check: input.bypass_lockout_check,
                tags: input.tags.clone(),
                material: self.secrets().new_symmetric_material(key_ref),
                store: store_ref.id,
                external: input.xks_key_id.clone(),
            });

            // Check that the command would be accepted before the backend is contacted.
            let key_store = self.log().preview(ctx, &mut command).await?.view.key_store(store_ref).cloned();
            let key_store = key_store.ok_or(ServiceError::KeyStoreNotFound)?;
            if ctx.dry_run {
                return Err(ServiceError::DryRun);
            }

            let arn = key_arn(self.region(), key_ref.account, key);
            self.prepare_backend_key(ctx, &key_store, &arn, input.xks_key_id.as_deref()).await?;

            match self.log().propose(ctx, command).await {
                Ok(events) => {
                    return KeyMetadata::from_events(&events, self.region()).ok_or_else(|| missing_event("CreateKey"));
                }
                // The random key ID is taken, so try another.
                Err(ServiceError::Refused(Refusal::KeyExists { .. }))
                    if attempts < KEY_ID_ATTEMPTS_MAX && custom_id.is_none() => {}
                Err(error) => {
                    self.discard_backend_key(ctx, &key_store, &arn, &error).await;
                    return Err(error);
                }
            }
        }
    }

    /// Checks that an external key is suitable, or creates the key in a CloudHSM cluster.
    async fn prepare_backend_key(
        &self,
        ctx: &RequestContext,
        store: &KeyStore,
        arn: &str,
        external_key_id: Option<&str>,
    ) -> Result<(), ServiceError> {
        let call_context = BackendCall::for_caller(ctx, "CreateKey", store);
        match (&store.backend, external_key_id) {
            (KeyStoreBackend::Proxy(_), Some(external_key_id)) => {
                let call = call_context.metadata(None);
                let metadata = self.key_stores().call_backend(store, &call_context, |client| async move {
                    client.key_metadata(external_key_id, &call).await
                });
                let metadata = metadata.await.map_err(|failure| {
                    failure.into_service_error(store, |text, error| ServiceError::ExternalKeyFailed {
                        kind: error.key_check_error(),
                        text,
                    })
                })?;

                let Some(defect) = metadata.defect() else {
                    return Ok(());
                };
                self.key_stores().failures().log_unusable_response(store, &call, defect);
                Err(ServiceError::ExternalKeyFailed {
                    kind: KeyCheckError::InvalidConfiguration,
                    text: UNSUITABLE_KEY_MESSAGE,
                })
            }
            (KeyStoreBackend::Cluster(_), None) => {
                let call = call_context.metadata(Some(arn));
                // The result is `false` if the cluster has too few HSMs to create a key.
                let created = self.key_stores().call_backend(store, &call_context, |client| async move {
                    if client.health(&call).await?.lacks_hsms() {
                        return Ok(false);
                    }
                    client.create_key(arn, &call).await.map(|()| true)
                });
                if created.await.map_err(|failure| store_state_error(failure, store))? {
                    Ok(())
                } else {
                    Err(ServiceError::ClusterTooSmall)
                }
            }
            _ => Err(ServiceError::OriginNotForStore),
        }
    }

    /// Deletes the new key from a CloudHSM cluster after CreateKey failed, but only if it is certain that the KMS key
    /// was not created.
    async fn discard_backend_key(&self, ctx: &RequestContext, store: &KeyStore, arn: &str, error: &ServiceError) {
        let is_definite_failure =
            matches!(error, ServiceError::Refused(_) | ServiceError::StaleCaller | ServiceError::DependencyTimeout);
        if !is_definite_failure || !matches!(store.backend, KeyStoreBackend::Cluster(_)) {
            return;
        }
        let call_context = BackendCall::for_caller(ctx, "CreateKey", store);
        let call = call_context.metadata(Some(arn));
        let destroyed = self
            .key_stores()
            .call_backend(store, &call_context, |client| async move { client.destroy_key(arn, &call).await });
        if destroyed.await.is_err() {
            tracing::warn!(%arn, "CreateKey failed, and the unused key that it created in the CloudHSM cluster could not be deleted");
        }
    }
}

/// Converts a cluster's error for CreateKey and GenerateRandom, for which the API has no KMSInvalidStateException.
fn store_state_error(failure: BackendError, store: &KeyStore) -> ServiceError {
    failure
        .into_service_error(store, |text, _| ServiceError::ExternalKeyFailed { kind: KeyCheckError::StoreState, text })
}

fn check_connected(store: &KeyStore) -> Result<(), ServiceError> {
    match store.connection {
        keyrum_state::KeyStoreConnection::Connected => Ok(()),
        connection => {
            Err(ServiceError::Refused(Refusal::KeyStoreInState { store: store.id, state: connection.state() }))
        }
    }
}

/// The error message for an external key of the wrong type or state. It is Keyrum's own, not one of AWS KMS.
const UNSUITABLE_KEY_MESSAGE: &str = "The external key cannot be used for a KMS key: it must be an enabled 256-bit AES key that supports encryption and \
     decryption.";
