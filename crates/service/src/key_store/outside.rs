//! What is behind custom key stores, as this node reaches it: each node has connections of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_crypto::UnsealError;
use keyrum_runtime::{World, lock};
use keyrum_state::{Backend, Cluster, KeyStore, KeyStoreRef, Proxy, key_store_secret_name};
use keyrum_types::{KeyId, Region, SealedMaterial};
use keyrum_xks::{
    Call, CallError, Client, Credential, Health, Hsm, ProxyError, StandIn, TrustAnchor,
};
use zeroize::Zeroizing;

use super::failures::FailureLog;
use crate::{RequestContext, Service, ServiceError};

/// How long a cluster may take for a call. Its helper process may have to start first.
const CLUSTER_LIMIT: Duration = Duration::from_secs(2);

/// Where what is behind custom key stores is. Nothing that is not named here is ever called.
#[derive(Default)]
pub struct StorePlaces {
    /// Proxies, by their host's name in small letters.
    pub proxies: BTreeMap<String, ProxyPlace>,
    /// Proxies that are in this process, by their host's name: those of a simulation.
    pub simulated: BTreeMap<String, StandIn>,
    /// Clusters of hardware security modules, by their id.
    pub clusters: BTreeMap<String, ClusterPlace>,
}

/// Where a cluster is.
#[derive(Clone)]
pub struct ClusterPlace {
    /// What answers for it.
    pub hsm: Hsm,
    /// What its certificate is signed with; any certificate will do if nothing is said.
    pub trust_anchor: Option<TrustAnchor>,
}

/// Where a proxy is.
#[derive(Clone)]
pub struct ProxyPlace {
    /// Its address or host name, with the port.
    pub address: String,
    /// Certificates in PEM of the authorities that may say who it is.
    pub authorities: Arc<[u8]>,
    /// What answers there, if it is a stand-in: its faults include those of a private network.
    pub stand_in: Option<StandIn>,
}

/// The clients of this node's custom key stores.
#[derive(Default)]
pub(crate) struct Outside {
    clients: Mutex<BTreeMap<KeyStoreRef, Made>>,
    pub(super) failures: FailureLog,
}

struct Made {
    /// What the client was made for.
    backend: Backend,
    client: Client,
}

impl Outside {
    /// Drops the clients of all other stores, and with them their connections.
    pub(super) fn keep(&self, wanted: impl Fn(KeyStoreRef) -> bool) {
        lock(&self.clients).retain(|store, _| wanted(*store));
    }
}

/// The host of an endpoint, in small letters.
pub(super) fn host_of(endpoint: &str) -> String {
    let host = endpoint.strip_prefix("https://").unwrap_or(endpoint);
    host.to_ascii_lowercase()
}

/// Makes a client for a proxy.
fn client_of_proxy(
    places: &StorePlaces,
    (world, region): (&World, &Region),
    proxy: &Proxy,
    secret: Zeroizing<Vec<u8>>,
) -> Result<Client, CallError> {
    let host = host_of(&proxy.endpoint);
    // What was sealed is what a request gave, and that was text.
    let secret = Zeroizing::new(String::from_utf8_lossy(&secret).into_owned());
    let credential = Credential::new(proxy.access_key_id.clone(), secret);
    if let Some(stand_in) = places.simulated.get(&host) {
        let there = (stand_in, &*proxy.path);
        return Ok(Client::of_stand_in(world, region, there, credential));
    }
    let Some(place) = places.proxies.get(&host) else {
        let cause = format!(
            "{host} is not configured: set its address with --xks-host {host}=ADDRESS:PORT, or in the topology file"
        );
        return Err(CallError::Unreachable { cause });
    };
    let named = keyrum_xks::Proxy {
        host,
        address: place.address.clone(),
        path: proxy.path.clone(),
        authorities: place.authorities.to_vec(),
    };
    Client::new(world, region, &named, credential).map_err(|error| CallError::Tls {
        cause: error.to_string(),
    })
}

/// Who asks, in the words of the protocol.
pub(super) struct Asking<'a> {
    request: String,
    operation: &'a str,
    principal: Option<&'a str>,
    via_service: Option<&'a str>,
    limit: Duration,
}

impl<'a> Asking<'a> {
    /// For a caller's operation.
    pub(super) fn of(ctx: &'a RequestContext, operation: &'a str, store: &KeyStore) -> Self {
        let via = ctx.caller.conditions.get(keyrum_authz::VIA_SERVICE);
        let via = via.and_then(|names| names.first()?.split('.').next());
        Self {
            principal: Some(&ctx.caller.arn),
            via_service: via,
            ..Self::by_itself(ctx.request, operation, store)
        }
    }

    /// For what this node does by itself.
    pub(super) fn by_itself(request: [u8; 16], operation: &'a str, store: &KeyStore) -> Self {
        Self {
            // A key's id has the form of a UUID.
            request: KeyId::single_region(request).to_string(),
            operation,
            principal: None,
            via_service: None,
            limit: match store.backend {
                Backend::Cluster(_) => CLUSTER_LIMIT,
                Backend::Proxy(_) => keyrum_xks::LIMIT,
            },
        }
    }

    /// The call, about a KMS key if it is about one.
    pub(super) fn call<'c>(&'c self, key_arn: Option<&'c str>) -> Call<'c> {
        Call {
            principal: self.principal,
            via_service: self.via_service,
            key_arn,
            limit: self.limit,
            ..Call::new(&self.request, self.operation)
        }
    }
}

/// Why what is behind a store did not do what was asked.
pub(super) enum BackendError {
    /// It was asked, or could not be.
    Outside(CallError),
    /// This node could not ask.
    Here(ServiceError),
}

impl From<CallError> for BackendError {
    fn from(error: CallError) -> Self {
        Self::Outside(error)
    }
}

impl From<ServiceError> for BackendError {
    fn from(error: ServiceError) -> Self {
        Self::Here(error)
    }
}

impl BackendError {
    /// What a use of a key answers.
    pub(super) fn in_use(self, store: &KeyStore) -> ServiceError {
        self.told(store, |text, _| ServiceError::OutsideFailed { text })
    }

    /// What a call answers, by what went wrong.
    pub(super) fn told(
        self,
        store: &KeyStore,
        answer: impl FnOnce(&'static str, &CallError) -> ServiceError,
    ) -> ServiceError {
        match self {
            Self::Here(error) => error,
            Self::Outside(error) => {
                let text = match store.backend {
                    Backend::Proxy(_) => error.text(),
                    Backend::Cluster(_) => error.hsm_text(),
                };
                answer(text, &error)
            }
        }
    }
}

impl Service {
    /// Opens what was sealed for a custom key store.
    pub(super) fn open_secret(
        &self,
        store: KeyStoreRef,
        sealed: &SealedMaterial,
    ) -> Result<Zeroizing<Vec<u8>>, ServiceError> {
        let name = key_store_secret_name(store);
        let opened = self.inner.keyring.unseal_identity(&name, sealed);
        opened.map_err(|error| match error {
            UnsealError::OtherDomainKey { version } => ServiceError::DomainKeyMissing { version },
            error => {
                tracing::error!(store = %store.id, %error, "cannot decrypt the stored credentials of a custom key \
                    store");
                ServiceError::Internal
            }
        })
    }

    /// A client for what is behind a store, made when it is first wanted.
    pub(super) fn client(&self, store: &KeyStore) -> Result<Client, BackendError> {
        let (inner, name) = (&self.inner, store.reference());
        // Held until the end: concurrent first requests must share one client, and with it one module process.
        let mut clients = lock(&inner.outside.clients);
        if let Some(made) = clients.get(&name)
            && is_same(&made.backend, &store.backend)
        {
            return Ok(made.client.clone());
        }
        let places = &*inner.settings.key_stores;
        let client = match &store.backend {
            Backend::Proxy(proxy) => {
                let secret = self.open_secret(name, &proxy.secret)?;
                let here = (&inner.world, inner.group.region());
                client_of_proxy(places, here, proxy, secret)?
            }
            Backend::Cluster(cluster) => self.client_of_cluster(places, cluster)?,
        };
        let made = Made {
            backend: store.backend.clone(),
            client: client.clone(),
        };
        clients.insert(name, made);
        Ok(client)
    }

    fn client_of_cluster(
        &self,
        places: &StorePlaces,
        cluster: &Cluster,
    ) -> Result<Client, CallError> {
        let Some(place) = places.clusters.get(&cluster.id) else {
            let id = &cluster.id;
            let message = Some(format!(
                "the CloudHSM cluster {id} is not configured: set its PKCS#11 token with --hsm-cluster {id}=LABEL and \
                 the module with --hsm-library, or set both in the topology file"
            ));
            let error = ProxyError::ClusterNotFound;
            return Err(CallError::Refused { error, message });
        };
        Ok(Client::of_hsm(&self.inner.world, place.hsm.clone()))
    }

    /// Asks what is behind a store. A cluster wants this node to have logged in.
    pub(super) async fn ask<T, F>(
        &self,
        store: &KeyStore,
        asking: &Asking<'_>,
        ask: impl Fn(Client) -> F,
    ) -> Result<T, BackendError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let result = async {
            let client = self.client(store)?;
            let cluster = match (ask(client.clone()).await, &store.backend) {
                (Err(error), Backend::Cluster(cluster)) if error.is(ProxyError::NotLoggedIn) => {
                    cluster
                }
                (response, _) => return Ok(response?),
            };
            let password = self.open_text(store, &cluster.password)?;
            client
                .ensure_logged_in(&password, &asking.call(None))
                .await?;
            Ok(ask(client).await?)
        };
        result
            .await
            .inspect_err(|trouble| self.log_failure(store, asking, trouble))
    }

    /// Logs the cause if the failure is the store's.
    pub(super) fn log_failure(
        &self,
        store: &KeyStore,
        asking: &Asking<'_>,
        trouble: &BackendError,
    ) {
        if let BackendError::Outside(error) = trouble {
            let failures = &self.inner.outside.failures;
            failures.error(store, &asking.call(None), error);
        }
    }

    /// Requests a store's health status.
    pub(super) async fn store_health(
        &self,
        store: &KeyStore,
        asking: &Asking<'_>,
    ) -> Result<Health, BackendError> {
        let call = asking.call(None);
        let health = self.ask(
            store,
            asking,
            |client| async move { client.health(&call).await },
        );
        let health = health.await?;
        if !health.is_available() {
            let cause = "the XKS proxy reports that all of its external key managers are down: every healthStatus \
                in ekmFleetDetails is UNAVAILABLE";
            self.inner.outside.failures.unusable(store, &call, cause);
        }
        Ok(health)
    }

    fn open_text(
        &self,
        store: &KeyStore,
        sealed: &SealedMaterial,
    ) -> Result<Zeroizing<String>, ServiceError> {
        let opened = self.open_secret(store.reference(), sealed)?;
        Ok(Zeroizing::new(
            String::from_utf8_lossy(&opened).into_owned(),
        ))
    }

    /// Logs in to a cluster and gives its crypto user the next password. One that an earlier attempt may have
    /// set already is tried if the present one is wrong.
    pub(super) async fn take_over(
        &self,
        store: &KeyStore,
        cluster: &Cluster,
        asking: &Asking<'_>,
    ) -> Result<(), BackendError> {
        let client = self.client(store)?;
        let next = cluster.next_password.as_ref();
        let next = next.map(|next| self.open_text(store, next)).transpose()?;
        let call = asking.call(None);
        let password = self.open_text(store, &cluster.password)?;
        Ok(match (client.log_in(&password, &call).await, &next) {
            (Ok(()), Some(next)) => client.change_password(&password, next, &call).await,
            (Err(error), Some(next)) if error.is(ProxyError::IncorrectPassword) => {
                client.log_in(next, &call).await
            }
            (result, _) => result,
        }?)
    }
}

/// Whether a client for one is good for the other. A cluster's is, whatever the password.
fn is_same(made: &Backend, wanted: &Backend) -> bool {
    match (made, wanted) {
        (Backend::Cluster(made), Backend::Cluster(wanted)) => made.id == wanted.id,
        (made, wanted) => made == wanted,
    }
}
