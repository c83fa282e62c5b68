//! Errors about custom key stores, and about what is behind them.

use keyrum_xks::{KeyTrouble, StoreTrouble};

use crate::error::ApiError;

pub(super) fn not_found() -> ApiError {
    ApiError::client("CustomKeyStoreNotFoundException", "")
}

pub(super) fn invalid_state(message: impl Into<std::borrow::Cow<'static, str>>) -> ApiError {
    ApiError::client("CustomKeyStoreInvalidStateException", message)
}

pub(super) fn not_active() -> ApiError {
    ApiError::client(
        "CloudHsmClusterNotActiveException",
        "Cluster is not active.",
    )
}

// The texts that follow are own ones.

pub(super) fn too_small() -> ApiError {
    ApiError::client(
        "CloudHsmClusterInvalidConfigurationException",
        "The CloudHSM cluster must have at least two active HSMs.",
    )
}

pub(super) fn not_related() -> ApiError {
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

/// What CreateCustomKeyStore and UpdateCustomKeyStore answer of a proxy.
pub(super) fn of_proxy(trouble: StoreTrouble, text: &'static str) -> ApiError {
    let code = match trouble {
        StoreTrouble::Unreachable => "XksProxyUriUnreachableException",
        StoreTrouble::IncorrectCredential => "XksProxyIncorrectAuthenticationCredentialException",
        StoreTrouble::InvalidConfiguration => "XksProxyInvalidConfigurationException",
        StoreTrouble::InvalidResponse => "XksProxyInvalidResponseException",
        StoreTrouble::VpcServiceNotFound => "XksProxyVpcEndpointServiceNotFoundException",
        StoreTrouble::VpcServiceInvalid => {
            "XksProxyVpcEndpointServiceInvalidConfigurationException"
        }
    };
    ApiError::client(code, text)
}

/// What CreateKey answers of an external key.
pub(super) fn of_external_key(trouble: KeyTrouble, text: &'static str) -> ApiError {
    let code = match trouble {
        KeyTrouble::NotFound => "XksKeyNotFoundException",
        KeyTrouble::InvalidConfiguration => "XksKeyInvalidConfigurationException",
        KeyTrouble::StoreState => "CustomKeyStoreInvalidStateException",
    };
    ApiError::client(code, text)
}
