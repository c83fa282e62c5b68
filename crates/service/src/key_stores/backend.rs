//! Calls the backends of custom key stores: CloudHSM clusters and XKS proxies.
//!
//! In this file, *cluster* always means a CloudHSM cluster, which a node reaches through a PKCS#11 module in a helper
//! process.
//!
//! Each node has its own clients and connections. A request waits at most 250 ms for a proxy and 2 seconds for a
//! cluster, and does not block a thread while it waits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_crypto::UnsealError;
use keyrum_runtime::{World, lock};
use keyrum_state::{CloudHsmBackend, KeyStore, KeyStoreBackend, KeyStoreRef, XksProxyBackend, key_store_secret_name};
use keyrum_types::{KeyId, Region, SealedMaterial};
use keyrum_xks::{CallContext, CallError, Client, Credential, Health, Hsm, MockKeyStore, ProxyError, TrustAnchor};
use zeroize::Zeroizing;

use super::failure_log::FailureLog;
use crate::key_stores::KeyStoreClients;
use crate::{RequestContext, ServiceError};

/// The timeout of a call to a CloudHSM cluster, whose helper process may have to start first.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);

/// The configured backends of custom key stores. A backend that is not listed here is never called.
#[derive(Default)]
pub struct KeyStoreBackends {
    /// The XKS proxies, by lower-case host name.
    pub proxies: BTreeMap<String, XksProxyConfig>,
    /// The in-process mock proxies of a simulation, by host name.
    pub simulated: BTreeMap<String, MockKeyStore>,
    /// The CloudHSM clusters, by cluster ID.
    pub clusters: BTreeMap<String, HsmClusterConfig>,
}

/// The configuration of a CloudHSM cluster.
#[derive(Clone)]
pub struct HsmClusterConfig {
    /// The HSM that serves the cluster's requests.
    pub hsm: Hsm,
    /// The certificate that signed the cluster's certificate. If it is absent, any trust anchor is accepted.
    pub trust_anchor: Option<TrustAnchor>,
}

/// The configuration of an XKS proxy.
#[derive(Clone)]
pub struct XksProxyConfig {
    /// The proxy's IP address or host name, with the port.
    pub address: String,
    /// The PEM certificates of the CAs that are trusted to identify the proxy.
    pub ca_certificates: Arc<[u8]>,
    /// The mock at that address, if the proxy is one. Its injected faults include those of a VPC endpoint service.
    pub mock: Option<MockKeyStore>,
}

/// This node's clients for the backends of custom key stores.
#[derive(Default)]
pub(crate) struct BackendClients {
    clients: Mutex<BTreeMap<KeyStoreRef, CachedClient>>,
    pub(super) failures: FailureLog,
}

struct CachedClient {
    /// The backend that the client was created for.
    backend: KeyStoreBackend,
    client: Client,
}

impl BackendClients {
    /// Drops the clients, and so the connections, of the stores for which `should_keep` returns false.
    pub(super) fn retain(&self, should_keep: impl Fn(KeyStoreRef) -> bool) {
        lock(&self.clients).retain(|store, _| should_keep(*store));
    }
}

/// Returns the host of an endpoint, in lower case.
pub(super) fn host_of(endpoint: &str) -> String {
    let host = endpoint.trim_prefix("https://");
    host.to_ascii_lowercase()
}

/// Creates a client for an XKS proxy.
fn client_of_proxy(
    backends: &KeyStoreBackends,
    world: &World,
    region: &Region,
    proxy: &XksProxyBackend,
    secret: Zeroizing<Vec<u8>>,
) -> Result<Client, CallError> {
    let host = host_of(&proxy.endpoint);
    // The secret came from a request as text, so this conversion loses nothing.
    let secret = Zeroizing::new(String::from_utf8_lossy(&secret).into_owned());
    let credential = Credential::new(proxy.access_key_id.clone(), secret);

    if let Some(mock) = backends.simulated.get(&host) {
        let target = (mock, &*proxy.path);
        return Ok(Client::for_mock_proxy(world, region, target, credential));
    }

    let Some(config) = backends.proxies.get(&host) else {
        let cause = format!(
            "{host} is not configured: set its address with --xks-host {host}=ADDRESS:PORT, or in the topology file"
        );
        return Err(CallError::Unreachable { cause });
    };
    let proxy_config = keyrum_xks::Proxy {
        host,
        address: config.address.clone(),
        path: proxy.path.clone(),
        ca_certificates: config.ca_certificates.to_vec(),
    };
    Client::new(world, region, &proxy_config, credential).map_err(|error| CallError::Tls { cause: error.to_string() })
}

/// The request metadata and the timeout for calls to a backend.
pub(crate) struct BackendCall<'a> {
    request_id: String,
    operation: &'a str,
    principal: Option<&'a str>,
    via_service: Option<&'a str>,
    timeout: Duration,
}

impl<'a> BackendCall<'a> {
    /// Creates the context for a caller's operation.
    pub(crate) fn for_caller(ctx: &'a RequestContext, operation: &'a str, store: &KeyStore) -> Self {
        // The backend gets the short name, such as `s3` for `s3.us-east-1.amazonaws.com`.
        let service_names = ctx.caller.conditions.get(keyrum_authz::VIA_SERVICE);
        let via_service = service_names.and_then(|names| names.first()?.split('.').next());
        Self { principal: Some(&ctx.caller.arn), via_service, ..Self::for_node(ctx.request_id, operation, store) }
    }

    /// Creates the context for a call that the node makes without a principal.
    pub(super) fn for_node(request_id: [u8; 16], operation: &'a str, store: &KeyStore) -> Self {
        Self {
            // `KeyId` is used only to format the bytes as a UUID.
            request_id: KeyId::single_region(request_id).to_string(),
            operation,
            principal: None,
            via_service: None,
            timeout: match store.backend {
                KeyStoreBackend::Cluster(_) => CLUSTER_TIMEOUT,
                KeyStoreBackend::Proxy(_) => keyrum_xks::KMS_PROXY_TIMEOUT,
            },
        }
    }

    /// Returns the metadata of one call. `key_arn` is the KMS key that the call concerns, if any.
    pub(crate) fn metadata<'c>(&'c self, key_arn: Option<&'c str>) -> CallContext<'c> {
        CallContext {
            principal: self.principal,
            via_service: self.via_service,
            key_arn,
            timeout: self.timeout,
            ..CallContext::new(&self.request_id, self.operation)
        }
    }
}

/// The reason why a call to a store's backend failed.
pub(crate) enum BackendError {
    /// The backend returned an error, or could not be reached.
    Remote(CallError),
    /// This node failed before it could make the call.
    Local(ServiceError),
}

impl From<CallError> for BackendError {
    fn from(error: CallError) -> Self {
        Self::Remote(error)
    }
}

impl From<ServiceError> for BackendError {
    fn from(error: ServiceError) -> Self {
        Self::Local(error)
    }
}

impl BackendError {
    /// Converts the error for a cryptographic operation with a key.
    pub(crate) fn into_use_error(self, store: &KeyStore) -> ServiceError {
        self.into_service_error(store, |text, _| ServiceError::KeyStoreBackendFailed { text })
    }

    /// Converts the error to a service error. For a backend's error, `build` receives the API message and the cause.
    pub(crate) fn into_service_error(
        self,
        store: &KeyStore,
        build: impl FnOnce(&'static str, &CallError) -> ServiceError,
    ) -> ServiceError {
        match self {
            Self::Local(error) => error,
            Self::Remote(error) => {
                let text = match store.backend {
                    KeyStoreBackend::Proxy(_) => error.proxy_message(),
                    KeyStoreBackend::Cluster(_) => error.hsm_message(),
                };
                build(text, &error)
            }
        }
    }
}

impl KeyStoreClients {
    pub(crate) fn failures(&self) -> &FailureLog {
        &self.backend_clients.failures
    }

    /// Decrypts a custom key store's password or proxy secret with the Region's domain key.
    pub(crate) fn unseal_store_secret(
        &self,
        store: KeyStoreRef,
        sealed: &SealedMaterial,
    ) -> Result<Zeroizing<Vec<u8>>, ServiceError> {
        let name = key_store_secret_name(store);
        let unsealed = self.secrets.keyring().unseal_identity(&name, sealed);
        unsealed.map_err(|error| match error {
            UnsealError::MissingDomainKeyVersion { version } => ServiceError::DomainKeyMissing { version },
            error => {
                tracing::error!(store = %store.id, %error, "cannot decrypt the stored credentials of a custom key \
                    store");
                ServiceError::Internal
            }
        })
    }

    /// Returns the client for a store's backend, and creates it on first use.
    pub(super) fn backend_client(&self, store: &KeyStore) -> Result<Client, BackendError> {
        let store_ref = store.reference();
        // Hold the lock until the end: concurrent first requests must share one client, and with it one helper process
        // for the PKCS#11 module.
        let mut clients = lock(&self.backend_clients.clients);
        if let Some(cached) = clients.get(&store_ref)
            && can_reuse_client(&cached.backend, &store.backend)
        {
            return Ok(cached.client.clone());
        }
        let backends = &*self.backends;
        let client = match &store.backend {
            KeyStoreBackend::Proxy(proxy) => {
                let secret = self.unseal_store_secret(store_ref, &proxy.secret)?;
                client_of_proxy(backends, &self.world, self.group.region(), proxy, secret)?
            }
            KeyStoreBackend::Cluster(cluster) => self.client_of_cluster(backends, cluster)?,
        };
        let cached = CachedClient { backend: store.backend.clone(), client: client.clone() };
        clients.insert(store_ref, cached);
        Ok(client)
    }

    fn client_of_cluster(&self, backends: &KeyStoreBackends, cluster: &CloudHsmBackend) -> Result<Client, CallError> {
        let Some(config) = backends.clusters.get(&cluster.id) else {
            let id = &cluster.id;
            let message = Some(format!(
                "the CloudHSM cluster {id} is not configured: set its PKCS#11 token with --hsm-cluster {id}=LABEL and \
                 the module with --hsm-library, or set both in the topology file"
            ));
            let error = ProxyError::ClusterNotFound;
            return Err(CallError::Rejected { error, message });
        };
        Ok(Client::for_hsm(&self.world, config.hsm.clone()))
    }

    /// Calls a store's backend. If a cluster reports that this node is not logged in, logs in and retries once.
    pub(crate) async fn call_backend<T, F>(
        &self,
        store: &KeyStore,
        call_context: &BackendCall<'_>,
        send: impl Fn(Client) -> F,
    ) -> Result<T, BackendError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let result = async {
            let client = self.backend_client(store)?;
            // Return the first response, unless it is a cluster's request to log in.
            let cluster = match (send(client.clone()).await, &store.backend) {
                (Err(error), KeyStoreBackend::Cluster(cluster)) if error.is(ProxyError::NotLoggedIn) => cluster,
                (response, _) => return Ok(response?),
            };
            let password = self.unseal_store_text(store, &cluster.password)?;
            client.ensure_logged_in(&password, &call_context.metadata(None)).await?;
            Ok(send(client).await?)
        };
        result.await.inspect_err(|failure| self.log_failure(store, call_context, failure))
    }

    /// Logs the cause of a failure that the backend is responsible for.
    pub(super) fn log_failure(&self, store: &KeyStore, call_context: &BackendCall<'_>, failure: &BackendError) {
        if let BackendError::Remote(error) = failure {
            let failures = &self.backend_clients.failures;
            failures.log_call_error(store, &call_context.metadata(None), error);
        }
    }

    /// Requests a store's health status.
    pub(super) async fn store_health(
        &self,
        store: &KeyStore,
        call_context: &BackendCall<'_>,
    ) -> Result<Health, BackendError> {
        let call = call_context.metadata(None);
        let health = self.call_backend(store, call_context, |client| async move { client.health(&call).await });
        let health = health.await?;
        if !health.is_available() {
            let cause = "the XKS proxy reports that all of its external key managers are down: every healthStatus \
                in ekmFleetDetails is UNAVAILABLE";
            self.backend_clients.failures.log_unusable_response(store, &call, cause);
        }
        Ok(health)
    }

    fn unseal_store_text(&self, store: &KeyStore, sealed: &SealedMaterial) -> Result<Zeroizing<String>, ServiceError> {
        let unsealed = self.unseal_store_secret(store.reference(), sealed)?;
        Ok(Zeroizing::new(String::from_utf8_lossy(&unsealed).into_owned()))
    }

    /// Logs in to a cluster, and changes the crypto user's password to `cluster.next_password`, if there is one.
    ///
    /// If the current password is rejected, tries the next one, which an earlier attempt may already have set.
    pub(super) async fn log_in_and_rotate_password(
        &self,
        store: &KeyStore,
        cluster: &CloudHsmBackend,
        call_context: &BackendCall<'_>,
    ) -> Result<(), BackendError> {
        let client = self.backend_client(store)?;
        let next = cluster.next_password.as_ref();
        let next = next.map(|next| self.unseal_store_text(store, next)).transpose()?;
        let call = call_context.metadata(None);
        let password = self.unseal_store_text(store, &cluster.password)?;
        // The password may be outdated. If the HSM's responses are being lost, so would its rejections be, and the
        // retries would lock the user out.
        client.log_out();
        client.health(&call).await?;
        Ok(match (client.log_in(&password, &call).await, &next) {
            (Ok(()), Some(next)) => client.change_password(&password, next, &call).await,
            (Err(error), Some(next)) if error.is(ProxyError::IncorrectPassword) => client.log_in(next, &call).await,
            (result, _) => result,
        }?)
    }
}

/// Returns whether a client that was created for one backend can serve the other. For a cluster, the password does not
/// matter.
fn can_reuse_client(cached: &KeyStoreBackend, current: &KeyStoreBackend) -> bool {
    match (cached, current) {
        (KeyStoreBackend::Cluster(cached), KeyStoreBackend::Cluster(current)) => cached.id == current.id,
        (cached, current) => cached == current,
    }
}
