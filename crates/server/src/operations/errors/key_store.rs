//! The API errors for custom key stores, and for their CloudHSM clusters and external key store (XKS) proxies.

use keyrum_xks::{KeyCheckError, StoreCheckError};

use crate::protocol::error::ApiError;

pub(super) fn not_found() -> ApiError {
    ApiError::client("CustomKeyStoreNotFoundException", "")
}

pub(super) fn invalid_state(message: impl Into<std::borrow::Cow<'static, str>>) -> ApiError {
    ApiError::client("CustomKeyStoreInvalidStateException", message)
}

pub(super) fn cluster_not_active() -> ApiError {
    ApiError::client("CloudHsmClusterNotActiveException", "Cluster is not active.")
}

// The following messages are Keyrum's own.

pub(super) fn cluster_too_small() -> ApiError {
    ApiError::client(
        "CloudHsmClusterInvalidConfigurationException",
        "The CloudHSM cluster must have at least two active HSMs.",
    )
}

pub(super) fn cluster_not_related() -> ApiError {
    ApiError::client(
        "CloudHsmClusterNotRelatedException",
        "The CloudHSM cluster does not share a backup history with the custom key store's original cluster: their \
         certificates differ.",
    )
}

pub(super) fn incorrect_trust_anchor() -> ApiError {
    ApiError::client(
        "IncorrectTrustAnchorException",
        "The TrustAnchorCertificate in the request is not the CloudHSM cluster's trust anchor. Specify the \
         certificate that the cluster was initialized with.",
    )
}

/// Returns the error of CreateCustomKeyStore or UpdateCustomKeyStore for a problem with an XKS proxy.
pub(super) fn proxy_error(cause: StoreCheckError, text: &'static str) -> ApiError {
    let code = match cause {
        StoreCheckError::Unreachable => "XksProxyUriUnreachableException",
        StoreCheckError::IncorrectCredential => "XksProxyIncorrectAuthenticationCredentialException",
        StoreCheckError::InvalidConfiguration => "XksProxyInvalidConfigurationException",
        StoreCheckError::InvalidResponse => "XksProxyInvalidResponseException",
        StoreCheckError::VpcServiceNotFound => "XksProxyVpcEndpointServiceNotFoundException",
        StoreCheckError::VpcServiceInvalid => "XksProxyVpcEndpointServiceInvalidConfigurationException",
    };
    ApiError::client(code, text)
}

/// Returns the error of CreateKey for a problem with an external key.
pub(super) fn external_key_error(cause: KeyCheckError, text: &'static str) -> ApiError {
    let code = match cause {
        KeyCheckError::NotFound => "XksKeyNotFoundException",
        KeyCheckError::InvalidConfiguration => "XksKeyInvalidConfigurationException",
        KeyCheckError::StoreState => "CustomKeyStoreInvalidStateException",
    };
    ApiError::client(code, text)
}
