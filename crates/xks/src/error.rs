//! The errors of requests to a custom key store, which is an external key store (XKS) proxy or an HSM, and their
//! translation to KMS errors.
//!
//! Each kind of invalid response has its own error. The error determines what CreateCustomKeyStore, CreateKey and
//! ConnectCustomKeyStore report.

use std::fmt;

use keyrum_types::{ConnectionError, KeyStoreType};

/// The reason why a request to a key store has no usable response. Encryption and decryption change nothing, so they
/// are safe to retry after any error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No connection could be established before the timeout.
    #[error("cannot connect to the key store: {cause}")]
    Unreachable {
        /// The underlying error.
        cause: String,
    },
    /// The connection was closed before the response arrived.
    #[error("the connection to the key store was closed: {cause}")]
    ConnectionClosed {
        /// The underlying error.
        cause: String,
    },
    /// The TLS handshake failed. The certificate is from an unknown CA, is for another name or has expired, or the
    /// server does not use TLS.
    #[error("the TLS handshake with the key store failed: {cause}")]
    Tls {
        /// The underlying error.
        cause: String,
    },
    /// The client connected, but no complete response arrived before the timeout.
    #[error("the key store did not respond in time")]
    TimedOut,
    /// The key store returned an error response.
    #[error("the key store rejected the request: {error}{}", message_suffix(.message))]
    Rejected {
        /// The error, which is determined only by the response's `errorName`.
        error: ProxyError,
        /// The proxy's message. It is for the log, and is never shown to the KMS caller.
        message: Option<String>,
    },
    /// The response violates the protocol.
    #[error("the key store's response is invalid: {0}")]
    Malformed(#[from] MalformedResponse),
}

fn message_suffix(message: &Option<String>) -> String {
    let text = message.as_ref().map(|text| format!(" ({text})"));
    text.unwrap_or_default()
}

/// A protocol violation in a response. It never includes the response's values, which may be secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MalformedResponse {
    /// The status line or a header is not valid HTTP.
    #[error("the response is not valid HTTP: {cause}")]
    NotHttp {
        /// The parser's message.
        cause: String,
    },
    /// The body is not valid JSON.
    #[error("the body is not valid JSON at line {line}, column {column}")]
    NotJson {
        /// The line at which parsing stopped.
        line: usize,
        /// The column at which parsing stopped.
        column: usize,
    },
    /// A member has a different JSON type than the specification requires.
    #[error("{member} has the wrong JSON type, or is followed by a duplicate member")]
    Type {
        /// The member's name on the wire.
        member: String,
    },
    /// The response exceeds the size limit.
    #[error("the response is longer than {max} bytes")]
    TooLong {
        /// The size limit, in bytes.
        max: usize,
    },
    /// The response has an error status, but no known `errorName`.
    #[error("the response has HTTP status {status} but no known errorName")]
    Status {
        /// The HTTP status.
        status: u16,
    },
    /// A required member is missing.
    #[error("{member} is missing")]
    Missing {
        /// The member's name on the wire.
        member: &'static str,
    },
    /// A member has an invalid value, such as text that is not Base64.
    #[error("{member} has an invalid value")]
    Value {
        /// The member's name on the wire.
        member: &'static str,
    },
    /// A member has the wrong length.
    #[error("{member} has an invalid length of {found} bytes")]
    Length {
        /// The member's name on the wire.
        member: &'static str,
        /// The member's decoded length, in bytes.
        found: usize,
    },
    /// The integrity value does not match the other members, so the ciphertext may be undecryptable.
    #[error("ciphertextDataIntegrityValue does not match the ciphertext")]
    Integrity,
}

/// Defines `ProxyError` from a table of variants, each with its `errorName` and its HTTP status.
macro_rules! proxy_errors {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $status:literal;)*) => {
        /// The errors that the XKS proxy API defines, followed by Keyrum's additions for HSMs and injected faults.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ProxyError {
            $($(#[$doc])* $variant,)*
        }

        impl ProxyError {
            /// All errors.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the error's `errorName`.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the error's HTTP status.
            pub fn status(self) -> u16 {
                match self { $(Self::$variant => $status,)* }
            }
        }
    };
}

proxy_errors! {
    /// The request is invalid.
    Validation = "ValidationException", 400;
    /// The external key, or the whole store, is disabled.
    InvalidState = "InvalidStateException", 400;
    /// The ciphertext, additional data, initialization vector or tag does not belong to an encryption with this key.
    InvalidCiphertext = "InvalidCiphertextException", 400;
    /// The external key does not allow this operation.
    InvalidKeyUsage = "InvalidKeyUsageException", 400;
    /// The signature is wrong, or the credentials are unknown.
    AuthenticationFailed = "AuthenticationFailedException", 401;
    /// The proxy's own access rules deny the request.
    AccessDenied = "AccessDeniedException", 403;
    /// The external key does not exist.
    KeyNotFound = "KeyNotFoundException", 404;
    /// The URI path is unknown.
    InvalidUriPath = "InvalidUriPathException", 404;
    /// The request rate is too high.
    Throttling = "ThrottlingException", 429;
    /// The proxy or its key manager had an internal error.
    Internal = "InternalException", 500;
    /// The proxy does not support this operation.
    UnsupportedOperation = "UnsupportedOperationException", 501;
    /// The key manager behind the proxy did not respond in time.
    DependencyTimeout = "DependencyTimeoutException", 503;

    /// The crypto user's password is wrong.
    IncorrectPassword = "HsmIncorrectPassword", 401;
    /// The crypto user is locked out after too many wrong passwords.
    UserLockedOut = "HsmUserLockedOut", 401;
    /// The HSM has no crypto user.
    UserNotFound = "HsmUserNotFound", 401;
    /// The crypto user is logged in elsewhere.
    UserLoggedIn = "HsmUserLoggedIn", 401;
    /// The connection is not logged in.
    NotLoggedIn = "HsmNotLoggedIn", 401;
    /// The PKCS#11 module has no token for this cluster.
    ClusterNotFound = "HsmClusterNotFound", 404;
    /// The cluster has no working HSM.
    NoHsm = "HsmRemoved", 503;

    /// The cluster's subnet does not exist. This error and the following ones occur only as injected faults, because
    /// Keyrum has no VPCs.
    NoSubnet = "HsmSubnetNotFound", 404;
    /// The cluster's subnet has no free IP address for KMS.
    NoAddress = "HsmSubnetFull", 503;
    /// The proxy's VPC endpoint service does not exist.
    VpcServiceNotFound = "VpcEndpointServiceNotFound", 404;
    /// The proxy's VPC endpoint service does not meet the requirements of KMS.
    VpcServiceInvalid = "VpcEndpointServiceInvalid", 400;
}

impl fmt::Display for ProxyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error that CreateCustomKeyStore and UpdateCustomKeyStore return if the proxy's health check fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreCheckError {
    /// XksProxyUriUnreachableException.
    Unreachable,
    /// XksProxyIncorrectAuthenticationCredentialException.
    IncorrectCredential,
    /// XksProxyInvalidConfigurationException.
    InvalidConfiguration,
    /// XksProxyInvalidResponseException.
    InvalidResponse,
    /// XksProxyVpcEndpointServiceNotFoundException.
    VpcServiceNotFound,
    /// XksProxyVpcEndpointServiceInvalidConfigurationException.
    VpcServiceInvalid,
}

/// The error that CreateKey returns if the check of the external key fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyCheckError {
    /// XksKeyNotFoundException.
    NotFound,
    /// XksKeyInvalidConfigurationException.
    InvalidConfiguration,
    /// CustomKeyStoreInvalidStateException.
    StoreState,
}

impl From<ProxyError> for CallError {
    fn from(error: ProxyError) -> Self {
        Self::Rejected { error, message: None }
    }
}

impl CallError {
    /// Returns whether the key store responded with this error.
    pub fn is(&self, expected: ProxyError) -> bool {
        matches!(self, Self::Rejected { error, .. } if *error == expected)
    }

    /// Returns the message for the KMS caller if the store is an HSM cluster. Only the last, generic message is AWS's
    /// own. The *crypto user* is the HSM account that Keyrum logs in as.
    pub fn hsm_message(&self) -> &'static str {
        if self.is(ProxyError::KeyNotFound) {
            "The key material of this KMS key was not found in your CloudHSM cluster."
        } else if self.is(ProxyError::UserLockedOut) {
            "The crypto user of your CloudHSM cluster is locked out. Unlock the user (in the mock HSM with \
             `keyrum hsm unlock`) and retry the request."
        } else if self.is(ProxyError::IncorrectPassword) {
            "Your CloudHSM cluster rejected the password of its crypto user. Disconnect the custom key store, \
             update its KeyStorePassword and connect it again."
        } else {
            "KMS cannot communicate with your CloudHSM cluster"
        }
    }

    /// Returns the error that CreateCustomKeyStore and UpdateCustomKeyStore report.
    ///
    /// Source: external key store proxy API, "Error Codes".
    pub fn store_check_error(&self) -> StoreCheckError {
        match self {
            Self::Unreachable { .. } | Self::ConnectionClosed { .. } | Self::Tls { .. } | Self::TimedOut => {
                StoreCheckError::Unreachable
            }
            Self::Malformed(_) => StoreCheckError::InvalidResponse,
            Self::Rejected { error, .. } => match error {
                ProxyError::Throttling | ProxyError::DependencyTimeout | ProxyError::NoHsm => {
                    StoreCheckError::Unreachable
                }
                ProxyError::AuthenticationFailed => StoreCheckError::IncorrectCredential,
                ProxyError::InvalidUriPath => StoreCheckError::InvalidConfiguration,
                ProxyError::VpcServiceNotFound => StoreCheckError::VpcServiceNotFound,
                ProxyError::VpcServiceInvalid => StoreCheckError::VpcServiceInvalid,
                _ => StoreCheckError::InvalidResponse,
            },
        }
    }

    /// Returns the error that CreateKey reports.
    ///
    /// Source: external key store proxy API, "Error Codes".
    pub fn key_check_error(&self) -> KeyCheckError {
        match self {
            Self::Rejected { error, .. } => match error {
                ProxyError::KeyNotFound => KeyCheckError::NotFound,
                ProxyError::InvalidState | ProxyError::InvalidKeyUsage => KeyCheckError::InvalidConfiguration,
                _ => KeyCheckError::StoreState,
            },
            _ => KeyCheckError::StoreState,
        }
    }

    /// Returns the `ConnectionErrorCode` for a store of this type that failed to connect.
    pub fn connection_error(&self, kind: KeyStoreType) -> ConnectionError {
        let is_hsm_cluster = kind == KeyStoreType::Cloudhsm;
        match self {
            Self::ConnectionClosed { .. } => ConnectionError::NetworkErrors,
            Self::Unreachable { .. } | Self::TimedOut | Self::Tls { .. } if is_hsm_cluster => {
                ConnectionError::NetworkErrors
            }
            Self::Unreachable { .. } => ConnectionError::XksProxyNotReachable,
            Self::Tls { .. } => ConnectionError::XksProxyInvalidTlsConfiguration,
            Self::TimedOut => ConnectionError::XksProxyTimedOut,
            Self::Rejected { error, .. } => match error {
                ProxyError::AuthenticationFailed | ProxyError::IncorrectPassword => ConnectionError::InvalidCredentials,
                ProxyError::UserLockedOut => ConnectionError::UserLockedOut,
                ProxyError::UserNotFound => ConnectionError::UserNotFound,
                ProxyError::UserLoggedIn => ConnectionError::UserLoggedIn,
                ProxyError::ClusterNotFound => ConnectionError::ClusterNotFound,
                ProxyError::NoHsm => ConnectionError::InsufficientCloudhsmHsms,
                ProxyError::NoSubnet => ConnectionError::SubnetNotFound,
                ProxyError::NoAddress => ConnectionError::InsufficientFreeAddresses,
                ProxyError::NotLoggedIn => ConnectionError::InternalError,
                _ if is_hsm_cluster => ConnectionError::InternalError,
                ProxyError::AccessDenied => ConnectionError::XksProxyAccessDenied,
                ProxyError::InvalidUriPath => ConnectionError::XksProxyInvalidConfiguration,
                ProxyError::Throttling | ProxyError::DependencyTimeout => ConnectionError::XksProxyTimedOut,
                ProxyError::VpcServiceNotFound => ConnectionError::XksVpcEndpointServiceNotFound,
                ProxyError::VpcServiceInvalid => ConnectionError::XksVpcEndpointServiceInvalidConfiguration,
                ProxyError::Validation
                | ProxyError::InvalidState
                | ProxyError::InvalidCiphertext
                | ProxyError::InvalidKeyUsage
                | ProxyError::KeyNotFound
                | ProxyError::Internal
                | ProxyError::UnsupportedOperation => ConnectionError::XksProxyInvalidResponse,
            },
            Self::Malformed(_) if is_hsm_cluster => ConnectionError::InternalError,
            Self::Malformed(_) => ConnectionError::XksProxyInvalidResponse,
        }
    }

    /// Returns the message for the KMS caller if the store is an external key store. The message does not depend on the
    /// exception that carries it, which is always KMSInvalidStateException for cryptographic operations.
    ///
    /// Source: external key store proxy API, "Error Codes".
    pub fn proxy_message(&self) -> &'static str {
        const NOT_UNDERSTOOD: &str = "AWS KMS cannot interpret the response from the external key store proxy. If you \
            see this error repeatedly, report it to your external key store proxy administrator.";
        const NO_HSM: &str = "The external key store proxy rejected the request because it cannot communicate with the \
            external HSM. Verify that the external key store proxy configuration is correct and that the external HSM \
            is available.";

        match self {
            Self::Unreachable { .. } | Self::ConnectionClosed { .. } => {
                "AWS KMS cannot communicate with the external key store proxy. This might be a transient network \
                 issue. If you see this error repeatedly, verify that your external key store proxy is active and is \
                 connected to the network, and that its endpoint URI is correct in your external key store."
            }
            Self::Tls { .. } => {
                "AWS KMS cannot establish a TLS connection to the external key store proxy. Verify the TLS \
                 configuration, including its certificate."
            }
            Self::TimedOut => {
                "AWS KMS rejected the request because the external key store proxy did not respond in time. Retry the \
                 request. If you see this error repeatedly, report it to your external key store proxy administrator."
            }
            Self::Malformed(_) => NOT_UNDERSTOOD,
            Self::Rejected { error, .. } => match error {
                ProxyError::Validation => NOT_UNDERSTOOD,
                ProxyError::InvalidState => {
                    "The external key associated with this KMS key in an external key store is not enabled in the \
                     external HSM. Enable the external key in the external HSM and retry the request."
                }
                ProxyError::InvalidCiphertext => {
                    "The external key store proxy rejected the request because the specified ciphertext or encryption \
                     context is corrupted, missing, or otherwise invalid."
                }
                ProxyError::InvalidKeyUsage => {
                    "The external key associated with this KMS key in an external key store does not support the \
                     requested operation. Enable the operation on the key in your external HSM, and try the request \
                     again."
                }
                ProxyError::AuthenticationFailed => {
                    "The external key store proxy rejected the request because it could not authenticate AWS KMS. \
                     Verify the XKS proxy authentication credentials for your external key store and update if \
                     necessary."
                }
                ProxyError::AccessDenied => {
                    "The external key store proxy denied access to the operation. Verify that the user and the \
                     external key are both authorized for this operation, and try the request again."
                }
                ProxyError::KeyNotFound => {
                    "The external key associated with this KMS key in an external key store was not found in its \
                     external HSM. If the external key ID associated with this KMS key is incorrect, create a new KMS \
                     key with the correct external key ID."
                }
                ProxyError::InvalidUriPath => {
                    "The external key store proxy rejected the request because of an invalid URI path. Verify the URI \
                     path for your external key store and update if necessary."
                }
                ProxyError::UnsupportedOperation => {
                    "The external key store proxy rejected the request because it does not support the requested \
                     operation. If you see this error repeatedly, report it to your external key store proxy \
                     administrator."
                }
                ProxyError::DependencyTimeout => {
                    "The external key store proxy did not respond to the request in the time allotted. Retry the \
                     request. If you see this error repeatedly, report it to your external key store proxy \
                     administrator."
                }
                ProxyError::Throttling => {
                    "The external key store proxy rejected the request due to a very high request rate. Reduce the \
                     frequency of your calls using KMS keys in this external key store."
                }
                ProxyError::Internal
                | ProxyError::IncorrectPassword
                | ProxyError::UserLockedOut
                | ProxyError::UserNotFound
                | ProxyError::UserLoggedIn
                | ProxyError::NotLoggedIn
                | ProxyError::ClusterNotFound
                | ProxyError::NoHsm
                | ProxyError::NoSubnet
                | ProxyError::NoAddress => NO_HSM,
                ProxyError::VpcServiceNotFound => {
                    "AWS KMS cannot find the VPC endpoint service of the external key store. Verify its name."
                }
                ProxyError::VpcServiceInvalid => {
                    "The VPC endpoint service of the external key store does not fulfill the requirements."
                }
            },
        }
    }
}
