//! Validates a custom key store's backend, a CloudHSM cluster or an XKS proxy, before the store is created or updated.

use keyrum_state::{CloudHsmBackend, KeyStore, KeyStoreBackend, XksProxyBackend};
use keyrum_types::XksProxyConnectivity;
use keyrum_xks::{CallError, FaultyResponse, Health, ProxyError, TrustAnchor};

use super::backend::{BackendCall, BackendError, host_of};
use crate::key_stores::KeyStoreClients;
use crate::{RequestContext, ServiceError};

impl KeyStoreClients {
    /// Fails if a store's backend is unreachable or unsuitable.
    pub(crate) async fn preflight_backend(
        &self,
        ctx: &RequestContext,
        operation: &'static str,
        store: &KeyStore,
    ) -> Result<(), ServiceError> {
        let result = match &store.backend {
            KeyStoreBackend::Proxy(proxy) if proxy.connectivity == XksProxyConnectivity::VpcEndpointService => {
                return self.preflight_vpc_service(proxy);
            }
            KeyStoreBackend::Proxy(_) => self.preflight_proxy(ctx, operation, store).await,
            KeyStoreBackend::Cluster(cluster) => match self.preflight_cluster(ctx, operation, store, cluster).await {
                // Only a cluster that exists has a trust anchor.
                missing @ Err(ServiceError::ClusterNotFound { .. }) => missing,
                result => self.check_trust_anchor(operation, cluster).and(result),
            },
        };
        // Drop the client, because the store may never be created.
        self.backend_clients.retain(|other| other != store.reference());
        result
    }

    async fn preflight_health(
        &self,
        ctx: &RequestContext,
        operation: &'static str,
        store: &KeyStore,
    ) -> Result<Health, BackendError> {
        let call_context = BackendCall::for_node(ctx.request_id, operation, store);
        self.store_health(store, &call_context).await
    }

    async fn preflight_proxy(
        &self,
        ctx: &RequestContext,
        operation: &'static str,
        store: &KeyStore,
    ) -> Result<(), ServiceError> {
        let health = self.preflight_health(ctx, operation, store).await;
        let result = health.and_then(|health| {
            if health.is_available() { Ok(()) } else { Err(CallError::from(ProxyError::DependencyTimeout).into()) }
        });
        result.map_err(|error| error.into_service_error(store, proxy_failed))
    }

    /// Simulates the validation of a VPC endpoint service.
    ///
    /// A proxy behind such a service is not called until the store is connected. Keyrum has no VPCs, so the only
    /// possible errors are the injected faults of a mock proxy.
    fn preflight_vpc_service(&self, proxy: &XksProxyBackend) -> Result<(), ServiceError> {
        let proxies = &self.backends.proxies;
        let config = proxies.get(&host_of(&proxy.endpoint));
        let faults = config.and_then(|config| config.mock.as_ref()?.faults().ok());
        match faults.and_then(|faults| faults.faulty_response) {
            Some(FaultyResponse::Error(error @ (ProxyError::VpcServiceNotFound | ProxyError::VpcServiceInvalid))) => {
                let error = CallError::from(error);
                Err(proxy_failed(error.proxy_message(), &error))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the trust anchor is a certificate, and that it matches the cluster's configured trust anchor, if
    /// any.
    fn check_trust_anchor(&self, operation: &'static str, cluster: &CloudHsmBackend) -> Result<(), ServiceError> {
        let given = TrustAnchor::from_pem(cluster.trust_anchor.as_bytes());
        let config = self.backends.clusters.get(&cluster.id);
        let configured = config.and_then(|config| config.trust_anchor.as_ref());
        let is_valid = match configured {
            Some(_) => given.as_ref() == configured,
            None => given.is_some(),
        };
        if is_valid {
            return Ok(());
        }
        if operation != "UpdateCustomKeyStore" {
            return Err(ServiceError::IncorrectTrustAnchor);
        }
        // An update cannot change the store's certificate, so it fails only if the new cluster has a different one.
        match configured {
            Some(_) => Err(ServiceError::ClusterNotRelated),
            None => Ok(()),
        }
    }

    /// Rejects a cluster that certainly cannot be used. Other problems surface when the store is connected.
    async fn preflight_cluster(
        &self,
        ctx: &RequestContext,
        operation: &'static str,
        store: &KeyStore,
        cluster: &CloudHsmBackend,
    ) -> Result<(), ServiceError> {
        match self.preflight_health(ctx, operation, store).await {
            Ok(health) if !health.is_available() => Err(ServiceError::ClusterNotActive),
            Ok(health) if health.lacks_hsms() => Err(ServiceError::ClusterTooSmall),
            Ok(_) => Ok(()),
            Err(BackendError::Local(error)) => Err(error),
            Err(BackendError::Remote(CallError::Rejected { error, .. })) => match error {
                ProxyError::ClusterNotFound => Err(ServiceError::ClusterNotFound { id: cluster.id.clone() }),
                ProxyError::NoHsm => Err(ServiceError::ClusterNotActive),
                _ => Ok(()),
            },
            Err(BackendError::Remote(_)) => Ok(()),
        }
    }
}

fn proxy_failed(text: &'static str, error: &CallError) -> ServiceError {
    ServiceError::ProxyFailed { kind: error.store_check_error(), text }
}
