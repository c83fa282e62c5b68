//! Implements the operations on custom key stores, whose *backend* is a CloudHSM cluster or an external key store (XKS)
//! proxy.
//!
//! `keys` creates and uses their keys, and `crate::key_stores` calls the backends.
//!
//! A backend is called before a command is proposed, never while it is applied. It is also called only after a check
//! that the state machine would accept the command, so an unauthorized caller cannot trigger requests to a proxy.

mod keys;

use keyrum_state::{
    CloudHsmBackend, Command, Event, Feature, KeyStore, KeyStoreBackend, KeyStoreChanges, KeyStoreRef, NoConditions,
    Refusal, VpcService, XksProxyBackend, command, key_store_secret_name, permit_account,
};
use keyrum_types::{
    ConnectionError, ConnectionState, KeyStoreId, KeyStoreType, SealedMaterial, UnixMillis, XksProxyConnectivity,
};
use zeroize::Zeroizing;

pub(crate) use self::keys::BackendKey;
use crate::request::pagination::{DESCRIBE_CUSTOM_KEY_STORES, Markers, Page, PageRequest};
use crate::{Operations, RequestContext, ServiceError};

/// The credential for an XKS proxy, as a request supplies it.
pub struct ProxyCredential {
    /// The access key ID.
    pub access_key_id: String,
    /// The secret access key, which signs requests to the proxy.
    pub secret: Zeroizing<Vec<u8>>,
}

/// The parameters of CreateCustomKeyStore, and those of UpdateCustomKeyStore other than the store's ID.
#[derive(Default)]
pub struct KeyStoreInput {
    /// The store's name, or its new name in an update.
    pub name: Option<String>,
    /// The store's type, which cannot be changed. The default is AWS_CLOUDHSM.
    pub kind: Option<KeyStoreType>,
    /// The CloudHSM cluster's ID.
    pub cluster: Option<String>,
    /// The PEM certificate that signed the cluster's certificate.
    pub trust_anchor: Option<String>,
    /// The crypto user's password.
    pub password: Option<Zeroizing<String>>,
    /// The proxy's connectivity: a public endpoint or a VPC endpoint service.
    pub connectivity: Option<XksProxyConnectivity>,
    /// The proxy's endpoint: `https://` followed by a host.
    pub endpoint: Option<String>,
    /// The prefix of all request paths on the proxy.
    pub path: Option<String>,
    /// The credential that signs requests to the proxy.
    pub credential: Option<ProxyCredential>,
    /// The name of the VPC endpoint service. An empty name removes it.
    pub vpc_service: Option<String>,
    /// The account that owns the VPC endpoint service. For a new service, the default is the caller's account.
    pub vpc_service_owner: Option<String>,
}

/// The parameters of DescribeCustomKeyStores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DescribeCustomKeyStoresInput {
    /// If present, only the store with this ID is returned.
    pub id: Option<String>,
    /// If present, only the store with this name is returned.
    pub name: Option<String>,
    /// The page to return.
    pub page: PageRequest,
}

/// One custom key store in a DescribeCustomKeyStores response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyStoreEntry {
    /// The store's ID.
    pub id: KeyStoreId,
    /// The store's name.
    pub name: String,
    /// When the store was created, by the Region's clock.
    pub created: UnixMillis,
    /// The state of the connection to the backend.
    pub connection: ConnectionState,
    /// Why connecting failed. It is present while the state is FAILED.
    pub failure: Option<ConnectionError>,
    /// The backend's configuration. It includes sealed secrets, which must not be returned to callers.
    pub backend: KeyStoreBackend,
}

impl KeyStoreEntry {
    fn of(store: &KeyStore) -> Self {
        Self {
            id: store.id,
            name: store.name.clone(),
            created: store.created,
            connection: store.connection.state(),
            failure: match store.connection {
                keyrum_state::KeyStoreConnection::Failed(why) => Some(why),
                _ => None,
            },
            backend: store.backend.clone(),
        }
    }
}

impl Operations {
    /// Creates a disconnected custom key store, and returns its ID. If an identical store exists, returns that store's
    /// ID.
    pub async fn create_custom_key_store(
        &self,
        ctx: &RequestContext,
        input: KeyStoreInput,
    ) -> Result<KeyStoreId, ServiceError> {
        // A custom key store ID is built from 9 random bytes.
        let mut random = [0; 9];
        self.world.entropy.fill(&mut random);
        let id = KeyStoreId::new(random);
        let store = KeyStoreRef { account: ctx.caller.account, id };
        let name = input.name.clone().unwrap_or_default();
        let backend = self.build_backend(store, &input)?;
        let command = Command::CreateCustomKeyStore(command::CreateCustomKeyStore { store: id, name, backend });

        match self.propose_after_preflight(ctx, command).await {
            Ok(()) => Ok(id),
            // A caller who retries after a lost response receives the same response.
            Err(ServiceError::Refused(Refusal::KeyStoreNameInUse { name })) => {
                let state = self.log().read_latest(ctx).await?;
                let existing = state.key_stores_in_account(store.account, None).find(|store| store.name == name);
                match existing.filter(|existing| self.matches_request(existing, &input)) {
                    Some(existing) => Ok(existing.id),
                    None => Err(ServiceError::Refused(Refusal::KeyStoreNameInUse { name })),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Updates a custom key store.
    pub async fn update_custom_key_store(
        &self,
        ctx: &RequestContext,
        id: &str,
        input: KeyStoreInput,
    ) -> Result<(), ServiceError> {
        let store = self.resolve_store_id(ctx, id, "UpdateCustomKeyStore").await?;
        let changes_proxy = input.endpoint.is_some()
            || input.path.is_some()
            || input.credential.is_some()
            || input.connectivity.is_some()
            || input.vpc_service.is_some();
        let changes_backend = changes_proxy || input.cluster.is_some() || input.password.is_some();

        let changes = KeyStoreChanges {
            password: input.password.map(|password| self.seal_secret(store, password.as_bytes())),
            credential: input.credential.map(|credential| {
                let secret = self.seal_secret(store, &credential.secret);
                (credential.access_key_id, secret)
            }),
            name: input.name,
            cluster: input.cluster,
            connectivity: input.connectivity,
            endpoint: input.endpoint,
            path: input.path,
            vpc_service: None,
        };
        let mut update = command::UpdateCustomKeyStore { store: store.id, changes };
        let command = match (input.vpc_service, input.vpc_service_owner) {
            (None, None) if update.changes == KeyStoreChanges::default() => {
                return Err(invalid_parameters("UpdateCustomKeyStore requires at least one property to change."));
            }
            (None, None) => update.into(),
            (Some(name), Some(owner)) => {
                update.changes.vpc_service = Some(VpcService { name, owner });
                update.into()
            }
            (name, owner) => self.partial_update(ctx, store, command::UpdateVpcService { update, name, owner }).await?,
        };

        if changes_backend {
            return self.propose_after_preflight(ctx, command).await;
        }
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Returns the command for an update of either the name or the owner of a VPC endpoint service. While the Region
    /// has older nodes, the other one is copied from the latest state, and can overwrite a concurrent change.
    async fn partial_update(
        &self,
        ctx: &RequestContext,
        store: KeyStoreRef,
        partial: command::UpdateVpcService,
    ) -> Result<Command, ServiceError> {
        let state = self.log().read_latest(ctx).await?;
        if state.has(Feature::PartialVpcServiceUpdates) {
            return Ok(partial.into());
        }
        Ok(match state.key_store(store) {
            Some(existing) => {
                command::UpdateCustomKeyStore { store: store.id, changes: partial.changes_to(existing) }.into()
            }
            None => partial.update.into(),
        })
    }

    /// Starts to connect a custom key store, and returns before it is connected.
    pub async fn connect_custom_key_store(&self, ctx: &RequestContext, id: &str) -> Result<(), ServiceError> {
        let store = self.resolve_store_id(ctx, id, "ConnectCustomKeyStore").await?;
        // As in AWS KMS, connecting a CloudHSM store changes the crypto user's password.
        let state = self.log().read_latest(ctx).await?;
        let kind = state.key_store(store).map(|existing| existing.kind());
        drop(state);
        let next_password = match kind {
            Some(KeyStoreType::Cloudhsm) => {
                let password = keyrum_xks::generate_password(&*self.world.entropy);
                Some(self.seal_secret(store, &*password))
            }
            Some(KeyStoreType::External) | None => None,
        };
        let command = Command::ConnectCustomKeyStore(command::ConnectCustomKeyStore { store: store.id, next_password });
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Starts to disconnect a custom key store. Its keys become Unavailable.
    pub async fn disconnect_custom_key_store(&self, ctx: &RequestContext, id: &str) -> Result<(), ServiceError> {
        let store = self.resolve_store_id(ctx, id, "DisconnectCustomKeyStore").await?;
        let command = Command::DisconnectCustomKeyStore(command::DisconnectCustomKeyStore { store: store.id });
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Deletes a custom key store that has no keys.
    pub async fn delete_custom_key_store(&self, ctx: &RequestContext, id: &str) -> Result<(), ServiceError> {
        let store = self.resolve_store_id(ctx, id, "DeleteCustomKeyStore").await?;
        let command = Command::DeleteCustomKeyStore(command::DeleteCustomKeyStore { store: store.id });
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Lists the custom key stores of the caller's account, or returns one of them.
    pub async fn describe_custom_key_stores(
        &self,
        ctx: &RequestContext,
        input: DescribeCustomKeyStoresInput,
    ) -> Result<Page<KeyStoreEntry>, ServiceError> {
        let limit = DESCRIBE_CUSTOM_KEY_STORES.for_request(&input.page);
        let state = self.log().read(ctx).await?;
        let action = "DescribeCustomKeyStores";
        let _permit = permit_account(&state, &ctx.caller, action, "*", &NoConditions)?;

        let account = ctx.caller.account;
        let markers = Markers { key: self.secrets().token_key(), operation: action, account, filter: String::new() };
        let found = match (&input.id, &input.name) {
            (Some(_), Some(_)) => {
                return Err(invalid_parameters("Specify either CustomKeyStoreId or CustomKeyStoreName, not both."));
            }
            (None, None) => {
                let after = match markers.position(&input.page)? {
                    None => None,
                    Some(bytes) => {
                        let id = <[u8; 9]>::try_from(bytes).map(KeyStoreId::new);
                        Some(id.map_err(|_| ServiceError::InvalidMarker)?)
                    }
                };
                let stores = state.key_stores_in_account(account, after);
                let page = markers.page(stores, limit, |store| store.id.to_bytes().to_vec());
                return Ok(page.map(|store| KeyStoreEntry::of(store)));
            }
            (Some(id), None) => id.parse().ok().and_then(|id| state.key_store(KeyStoreRef { account, id })),
            (None, Some(name)) => state.key_stores_in_account(account, None).find(|store| store.name == *name),
        };

        let found = found.ok_or(ServiceError::KeyStoreNotFound)?;
        Ok(Page { items: vec![KeyStoreEntry::of(found)], next_marker: None })
    }

    /// Parses a store ID, without checking that the store exists. A malformed ID is reported only to a caller who is
    /// authorized for `action`.
    async fn resolve_store_id(
        &self,
        ctx: &RequestContext,
        store_id: &str,
        action: &'static str,
    ) -> Result<KeyStoreRef, ServiceError> {
        let account = ctx.caller.account;
        if let Ok(id) = store_id.parse() {
            return Ok(KeyStoreRef { account, id });
        }
        let state = self.log().read(ctx).await?;
        let _permit = permit_account(&state, &ctx.caller, action, "*", &NoConditions)?;
        Err(ServiceError::KeyStoreNotFound)
    }

    /// Proposes a command that configures a store, after testing the backend that the store would then have.
    async fn propose_after_preflight(&self, ctx: &RequestContext, mut command: Command) -> Result<(), ServiceError> {
        let events = self.log().preview(ctx, &mut command).await?.events;
        if ctx.dry_run {
            return Err(ServiceError::DryRun);
        }

        if let Some(store) = events.iter().find_map(store_in_event) {
            self.key_stores().preflight_backend(ctx, command.name(), store).await?;
        }
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Seals a store's password or proxy secret: encrypts it under the Region's domain key, bound to this store.
    pub(crate) fn seal_secret(&self, store: KeyStoreRef, secret: &[u8]) -> SealedMaterial {
        let entropy = &*self.world.entropy;
        let name = key_store_secret_name(store);
        self.secrets().keyring().seal_identity(&name, secret, entropy)
    }

    /// Builds the backend of a new store. The request must have all parameters of the store's type, and none of the
    /// other type.
    fn build_backend(&self, store: KeyStoreRef, input: &KeyStoreInput) -> Result<KeyStoreBackend, ServiceError> {
        let has_cluster_parameters =
            input.cluster.is_some() || input.trust_anchor.is_some() || input.password.is_some();
        let has_proxy_parameters = input.connectivity.is_some()
            || input.endpoint.is_some()
            || input.path.is_some()
            || input.credential.is_some()
            || input.vpc_service.is_some()
            || input.vpc_service_owner.is_some();

        match input.kind.unwrap_or(KeyStoreType::Cloudhsm) {
            KeyStoreType::Cloudhsm => {
                let (Some(id), Some(trust_anchor), Some(password), false) =
                    (input.cluster.clone(), input.trust_anchor.clone(), &input.password, has_proxy_parameters)
                else {
                    return Err(invalid_parameters(
                        "A custom key store of type AWS_CLOUDHSM requires CloudHsmClusterId, TrustAnchorCertificate \
                         and KeyStorePassword, and does not accept XksProxy parameters.",
                    ));
                };
                Ok(KeyStoreBackend::Cluster(CloudHsmBackend {
                    id,
                    trust_anchor,
                    password: self.seal_secret(store, password.as_bytes()),
                    next_password: None,
                }))
            }
            KeyStoreType::External => {
                let (Some(connectivity), Some(endpoint), Some(path), Some(credential), false) = (
                    input.connectivity,
                    input.endpoint.clone(),
                    input.path.clone(),
                    &input.credential,
                    has_cluster_parameters,
                ) else {
                    return Err(invalid_parameters(
                        "A custom key store of type EXTERNAL_KEY_STORE requires XksProxyConnectivity, \
                         XksProxyUriEndpoint, XksProxyUriPath and XksProxyAuthenticationCredential, and does not \
                         accept CloudHSM parameters.",
                    ));
                };

                let owner = input.vpc_service_owner.clone().unwrap_or_else(|| store.account.to_string());
                Ok(KeyStoreBackend::Proxy(XksProxyBackend {
                    connectivity,
                    endpoint,
                    path,
                    access_key_id: credential.access_key_id.clone(),
                    secret: self.seal_secret(store, &credential.secret),
                    vpc_service: input.vpc_service.clone().map(|name| VpcService { name, owner }),
                }))
            }
        }
    }

    /// Returns whether a store is disconnected and has exactly the configuration in the request.
    fn matches_request(&self, store: &KeyStore, input: &KeyStoreInput) -> bool {
        if store.connection.state() != ConnectionState::Disconnected {
            return false;
        }

        let unseals_to = |sealed: &SealedMaterial, secret: &[u8]| {
            self.key_stores().unseal_store_secret(store.reference(), sealed).is_ok_and(|unsealed| *unsealed == secret)
        };
        match (&store.backend, self.build_backend(store.reference(), input)) {
            (KeyStoreBackend::Cluster(stored), Ok(KeyStoreBackend::Cluster(requested))) => {
                let password = input.password.as_ref();
                (&stored.id, &stored.trust_anchor) == (&requested.id, &requested.trust_anchor)
                    && password.is_some_and(|password_text| unseals_to(&stored.password, password_text.as_bytes()))
            }
            (KeyStoreBackend::Proxy(stored), Ok(KeyStoreBackend::Proxy(requested))) => {
                // Sealing is randomized, so compare the secrets separately, in plaintext.
                let secret = stored.secret.clone();
                let has_same_settings = *stored == XksProxyBackend { secret, ..requested };
                let credential = input.credential.as_ref();
                has_same_settings && credential.is_some_and(|given| unseals_to(&stored.secret, &given.secret))
            }
            _ => false,
        }
    }
}

/// Returns the store that an event creates or updates.
fn store_in_event(event: &Event) -> Option<&KeyStore> {
    match event {
        Event::KeyStoreCreated { store } | Event::KeyStoreUpdated { store } => Some(store),
        _ => None,
    }
}

fn invalid_parameters(why: &'static str) -> ServiceError {
    ServiceError::KeyStoreParameters { why }
}
