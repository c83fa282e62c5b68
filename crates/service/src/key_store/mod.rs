//! Custom key stores: the operations on them. `outside` asks what is behind them, `before` does so before they are
//! made, `connecting` brings them to
//! where they were told to go, and `keys` makes and uses their keys.
//!
//! What is outside is asked before a command is proposed, never while it is applied, and only once the state
//! would take the command: nobody has another's proxy called.

mod before;
mod connecting;
mod failures;
mod keys;
mod outside;

use keyrum_consensus::ReadMode;
use keyrum_state::{
    Backend, Cluster, Command, Event, KeyStore, KeyStoreChanges, KeyStoreRef, NoFacts, Proxy,
    Refusal, VpcService, decide, key_store_secret_name, permit_account,
};
use keyrum_types::{
    ConnectionError, ConnectionState, KeyStoreId, KeyStoreType, SealedMaterial, UnixMillis,
    XksProxyConnectivity,
};
use zeroize::Zeroizing;

pub(crate) use self::keys::InStore;
pub(crate) use self::outside::Outside;
pub use self::outside::{ClusterPlace, ProxyPlace, StorePlaces};
use crate::page::{DESCRIBE_CUSTOM_KEY_STORES, Markers, Page, PageRequest};
use crate::{RequestContext, Service, ServiceError};

/// A proxy's credential, as a request gives it.
pub struct ProxyCredential {
    /// Names it.
    pub access_key_id: String,
    /// Signs with it.
    pub secret: Zeroizing<Vec<u8>>,
}

/// What CreateCustomKeyStore is asked, and UpdateCustomKeyStore beside the store's id.
#[derive(Default)]
pub struct KeyStoreInput {
    /// The store's name, or its new one.
    pub name: Option<String>,
    /// AWS_CLOUDHSM if absent; cannot be changed.
    pub kind: Option<KeyStoreType>,
    /// The cluster's id.
    pub cluster: Option<String>,
    /// The certificate that the cluster's own is signed with, in PEM.
    pub trust_anchor: Option<String>,
    /// The crypto user's password.
    pub password: Option<Zeroizing<String>>,
    /// How the proxy is reached.
    pub connectivity: Option<XksProxyConnectivity>,
    /// `https://` and a host.
    pub endpoint: Option<String>,
    /// What every path begins with.
    pub path: Option<String>,
    /// How requests to the proxy are signed.
    pub credential: Option<ProxyCredential>,
    /// An endpoint service of a private network; an empty name takes it away.
    pub vpc_service: Option<String>,
    /// The account that owns it; the caller's if absent.
    pub vpc_service_owner: Option<String>,
}

/// What DescribeCustomKeyStores is asked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DescribeCustomKeyStoresInput {
    /// Only the store of this id.
    pub id: Option<String>,
    /// Only the store of this name.
    pub name: Option<String>,
    /// Which part of the list.
    pub page: PageRequest,
}

/// One custom key store, as DescribeCustomKeyStores tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyStoreEntry {
    /// Its id.
    pub id: KeyStoreId,
    /// Its name.
    pub name: String,
    /// When it was made, by the Region's clock.
    pub created: UnixMillis,
    /// How far it has come with what is behind it.
    pub connection: ConnectionState,
    /// Why it could not be connected; present while it is FAILED.
    pub failure: Option<ConnectionError>,
    /// What is behind it. Its secrets are sealed, and no caller's business.
    pub backend: Backend,
}

impl KeyStoreEntry {
    fn of(store: &KeyStore) -> Self {
        Self {
            id: store.id,
            name: store.name.clone(),
            created: store.created,
            connection: store.connection.state(),
            failure: match store.connection {
                keyrum_state::Connection::Failed(why) => Some(why),
                _ => None,
            },
            backend: store.backend.clone(),
        }
    }
}

impl Service {
    /// Makes a custom key store, disconnected, unless there is one like it already; gives its id.
    pub async fn create_custom_key_store(
        &self,
        ctx: &RequestContext,
        input: KeyStoreInput,
    ) -> Result<KeyStoreId, ServiceError> {
        let mut random = [0; 9];
        self.inner.world.entropy.fill(&mut random);
        let id = KeyStoreId::new(random);
        let store = KeyStoreRef {
            account: ctx.caller.account,
            id,
        };
        let name = input.name.clone().unwrap_or_default();
        let backend = self.backend(store, &input)?;
        let command = Command::CreateCustomKeyStore {
            store: id,
            name,
            backend,
        };
        let made = async {
            if let Some(store) = self.foresee(ctx, &command).await?.iter().find_map(of_event) {
                self.look_before(ctx, "CreateCustomKeyStore", store).await?;
            }
            self.propose(ctx, command).await
        };
        match made.await {
            Ok(_) => Ok(id),
            // Whoever repeats a call whose answer was lost gets that answer.
            Err(ServiceError::Refused(Refusal::KeyStoreNameInUse { name })) => {
                let state = self.inner.group.read(ReadMode::Linearizable).await?;
                let mut present = state.key_stores(store.account, None);
                let present = present.find(|store| store.name == name);
                match present.filter(|present| self.is_what_was_asked(present, &input)) {
                    Some(present) => Ok(present.id),
                    None => Err(ServiceError::Refused(Refusal::KeyStoreNameInUse { name })),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Changes a custom key store.
    pub async fn update_custom_key_store(
        &self,
        ctx: &RequestContext,
        id: &str,
        input: KeyStoreInput,
    ) -> Result<(), ServiceError> {
        let store = self.store_named(ctx, id, "UpdateCustomKeyStore").await?;
        let of_proxy =
            input.endpoint.is_some() || input.path.is_some() || input.credential.is_some();
        let of_proxy = of_proxy || input.connectivity.is_some() || input.vpc_service.is_some();
        let asks = of_proxy || input.cluster.is_some() || input.password.is_some();
        let owner = input.vpc_service_owner.clone();
        let owner = owner.unwrap_or_else(|| store.account.to_string());
        let changes = KeyStoreChanges {
            password: input
                .password
                .map(|password| self.seal_secret(store, password.as_bytes())),
            credential: input.credential.map(|credential| {
                let secret = self.seal_secret(store, &credential.secret);
                (credential.access_key_id, secret)
            }),
            name: input.name,
            cluster: input.cluster,
            connectivity: input.connectivity,
            endpoint: input.endpoint,
            path: input.path,
            vpc_service: input.vpc_service.map(|name| VpcService { name, owner }),
        };
        if changes == KeyStoreChanges::default() {
            return Err(parameters(
                "UpdateCustomKeyStore requires at least one property to change.",
            ));
        }
        let command = Command::UpdateCustomKeyStore {
            store: store.id,
            changes,
        };
        let foreseen = self.foresee(ctx, &command).await?;
        if let Some(store) = foreseen.iter().find_map(of_event)
            && asks
        {
            self.look_before(ctx, "UpdateCustomKeyStore", store).await?;
        }
        self.propose(ctx, command).await.map(drop)
    }

    /// Has a custom key store connected. The answer comes before it is.
    pub async fn connect_custom_key_store(
        &self,
        ctx: &RequestContext,
        id: &str,
    ) -> Result<(), ServiceError> {
        let store = self.store_named(ctx, id, "ConnectCustomKeyStore").await?;
        let known = self.inner.group.state().key_store(store).cloned();
        let next_password = match known.map(|known| known.kind()) {
            Some(KeyStoreType::Cloudhsm) => {
                let password = keyrum_xks::generate_password(&*self.inner.world.entropy);
                Some(self.seal_secret(store, &*password))
            }
            Some(KeyStoreType::External) | None => None,
        };
        let command = Command::ConnectCustomKeyStore {
            store: store.id,
            next_password,
        };
        self.foresee(ctx, &command).await?;
        self.propose(ctx, command).await.map(drop)
    }

    /// Has a custom key store disconnected; its keys are Unavailable from then on.
    pub async fn disconnect_custom_key_store(
        &self,
        ctx: &RequestContext,
        id: &str,
    ) -> Result<(), ServiceError> {
        let store = self
            .store_named(ctx, id, "DisconnectCustomKeyStore")
            .await?;
        let command = Command::DisconnectCustomKeyStore { store: store.id };
        self.foresee(ctx, &command).await?;
        self.propose(ctx, command).await.map(drop)
    }

    /// Takes a custom key store without keys away.
    pub async fn delete_custom_key_store(
        &self,
        ctx: &RequestContext,
        id: &str,
    ) -> Result<(), ServiceError> {
        let store = self.store_named(ctx, id, "DeleteCustomKeyStore").await?;
        let command = Command::DeleteCustomKeyStore { store: store.id };
        self.foresee(ctx, &command).await?;
        self.propose(ctx, command).await.map(drop)
    }

    /// The custom key stores of the caller's account, or one of them.
    pub async fn describe_custom_key_stores(
        &self,
        ctx: &RequestContext,
        input: DescribeCustomKeyStoresInput,
    ) -> Result<Page<KeyStoreEntry>, ServiceError> {
        let limit = DESCRIBE_CUSTOM_KEY_STORES.of(&input.page);
        let state = self.read(ctx).await?;
        let action = "DescribeCustomKeyStores";
        let _permit = permit_account(&state, &ctx.caller, action, "*", &NoFacts)?;
        let account = ctx.caller.account;
        let markers = Markers {
            key: self.token_key(),
            operation: action,
            account,
            filter: String::new(),
        };
        let found = match (&input.id, &input.name) {
            (Some(_), Some(_)) => {
                return Err(parameters(
                    "Specify either CustomKeyStoreId or CustomKeyStoreName, not both.",
                ));
            }
            (None, None) => {
                let after = match markers.position(&input.page)? {
                    None => None,
                    Some(bytes) => {
                        let id = <[u8; 9]>::try_from(bytes).map(KeyStoreId::new);
                        Some(id.map_err(|_| ServiceError::InvalidMarker)?)
                    }
                };
                let stores = state.key_stores(account, after);
                let page = markers.page(stores, limit, |store| store.id.to_bytes().to_vec());
                return Ok(page.map(|store| KeyStoreEntry::of(store)));
            }
            (Some(id), None) => id.parse().ok().and_then(|id| {
                let store = KeyStoreRef { account, id };
                state.key_store(store)
            }),
            (None, Some(name)) => {
                let mut stores = state.key_stores(account, None);
                stores.find(|store| store.name == *name)
            }
        };
        let found = found.ok_or(ServiceError::KeyStoreNotFound)?;
        Ok(Page {
            items: vec![KeyStoreEntry::of(found)],
            next_marker: None,
        })
    }

    /// The store of an id, which need not be there. Whoever may not do this to stores learns nothing of ids.
    async fn store_named(
        &self,
        ctx: &RequestContext,
        text: &str,
        action: &'static str,
    ) -> Result<KeyStoreRef, ServiceError> {
        let account = ctx.caller.account;
        if let Ok(id) = text.parse() {
            return Ok(KeyStoreRef { account, id });
        }
        let state = self.read(ctx).await?;
        let _permit = permit_account(&state, &ctx.caller, action, "*", &NoFacts)?;
        Err(ServiceError::KeyStoreNotFound)
    }

    /// What a command would do now, or why it would be refused.
    pub(super) async fn foresee(
        &self,
        ctx: &RequestContext,
        command: &Command,
    ) -> Result<Vec<Event>, ServiceError> {
        if ctx.only_asks {
            return Err(self.foretell(ctx, command).await);
        }
        let (group, caller) = (&self.inner.group, self.caller_for_log(ctx));
        // An old program among the nodes could not read such a command.
        self.rules_are_new().await;
        let state = group.read(ReadMode::Linearizable).await?;
        let now = self.inner.world.clock.now();
        match decide(&state, Some(&caller), now, command) {
            // The proposal sees to that.
            Err(Refusal::SealingRetired { .. }) => Ok(Vec::new()),
            decided => Ok(decided?),
        }
    }

    pub(super) fn seal_secret(&self, store: KeyStoreRef, secret: &[u8]) -> SealedMaterial {
        let entropy = &*self.inner.world.entropy;
        let name = key_store_secret_name(store);
        self.inner.keyring.seal_identity(&name, secret, entropy)
    }

    /// What is to be behind a new store, if what was said of it is enough and no more.
    fn backend(&self, store: KeyStoreRef, input: &KeyStoreInput) -> Result<Backend, ServiceError> {
        let of_cluster = [
            input.cluster.is_some(),
            input.trust_anchor.is_some(),
            input.password.is_some(),
        ];
        let of_proxy = [
            input.connectivity.is_some(),
            input.endpoint.is_some(),
            input.path.is_some(),
            input.credential.is_some(),
        ];
        let by_vpc = input.vpc_service.is_some() || input.vpc_service_owner.is_some();
        match input.kind.unwrap_or(KeyStoreType::Cloudhsm) {
            KeyStoreType::Cloudhsm => {
                let (Some(id), Some(trust_anchor), Some(password), false) = (
                    input.cluster.clone(),
                    input.trust_anchor.clone(),
                    &input.password,
                    of_proxy.contains(&true) || by_vpc,
                ) else {
                    return Err(parameters(
                        "A custom key store of type AWS_CLOUDHSM requires CloudHsmClusterId, TrustAnchorCertificate \
                         and KeyStorePassword, and does not accept XksProxy parameters.",
                    ));
                };
                Ok(Backend::Cluster(Cluster {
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
                    of_cluster.contains(&true),
                ) else {
                    return Err(parameters(
                        "A custom key store of type EXTERNAL_KEY_STORE requires XksProxyConnectivity, \
                         XksProxyUriEndpoint, XksProxyUriPath and XksProxyAuthenticationCredential, and does not \
                         accept CloudHSM parameters.",
                    ));
                };
                let owner = input.vpc_service_owner.clone();
                let owner = owner.unwrap_or_else(|| store.account.to_string());
                let vpc_service = input.vpc_service.clone();
                Ok(Backend::Proxy(Proxy {
                    connectivity,
                    endpoint,
                    path,
                    access_key_id: credential.access_key_id.clone(),
                    secret: self.seal_secret(store, &credential.secret),
                    vpc_service: vpc_service.map(|name| VpcService { name, owner }),
                }))
            }
        }
    }

    /// Whether a store is disconnected and as a request wants it.
    fn is_what_was_asked(&self, store: &KeyStore, input: &KeyStoreInput) -> bool {
        if store.connection.state() != ConnectionState::Disconnected {
            return false;
        }
        let opens_as = |sealed: &SealedMaterial, secret: &[u8]| {
            let opened = self.open_secret(store.reference(), sealed);
            opened.is_ok_and(|opened| *opened == secret)
        };
        match (&store.backend, self.backend(store.reference(), input)) {
            (Backend::Cluster(known), Ok(Backend::Cluster(asked))) => {
                let password = input.password.as_ref();
                (&known.id, &known.trust_anchor) == (&asked.id, &asked.trust_anchor)
                    && password.is_some_and(|text| opens_as(&known.password, text.as_bytes()))
            }
            (Backend::Proxy(known), Ok(Backend::Proxy(asked))) => {
                let secret = known.secret.clone();
                let credential = input.credential.as_ref();
                *known == Proxy { secret, ..asked }
                    && credential.is_some_and(|given| opens_as(&known.secret, &given.secret))
            }
            _ => false,
        }
    }
}

/// The store as an event leaves it.
fn of_event(event: &Event) -> Option<&KeyStore> {
    match event {
        Event::KeyStoreCreated { store } | Event::KeyStoreUpdated { store } => Some(store),
        _ => None,
    }
}

fn parameters(why: &'static str) -> ServiceError {
    ServiceError::KeyStoreParameters { why }
}
