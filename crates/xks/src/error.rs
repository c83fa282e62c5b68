//! Why a call failed, and what KMS makes of it.

use std::fmt;

use keyrum_types::{ConnectionError, KeyStoreType};

/// Why there is no answer that can be used. A call to encrypt or decrypt changes nothing, so each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// There was no connection in the time allotted.
    #[error("cannot connect to the key store: {cause}")]
    Unreachable {
        /// What the system says.
        cause: String,
    },
    /// There was a connection, but it ended before the answer.
    #[error("the connection to the key store was closed: {cause}")]
    Ended {
        /// What the connection says.
        cause: String,
    },
    /// There was a connection, but no TLS: a certificate of an unknown authority, for another name or expired, or
    /// something that does not speak TLS.
    #[error("the TLS handshake with the key store failed: {cause}")]
    Tls {
        /// What is wrong.
        cause: String,
    },
    /// There was a connection, but no whole answer in the time allotted.
    #[error("the key store did not respond in time")]
    TimedOut,
    /// The answer is a refusal.
    #[error("the key store rejected the request: {error}{}", said(.message))]
    Refused {
        /// By its name, which alone decides.
        error: ProxyError,
        /// What the proxy says about it: for the log, never for KMS's caller.
        message: Option<String>,
    },
    /// The answer is not one of the protocol's.
    #[error("the key store's response is invalid: {0}")]
    Malformed(#[from] Malformed),
}

fn said(message: &Option<String>) -> String {
    let text = message.as_ref().map(|text| format!(" ({text})"));
    text.unwrap_or_default()
}

/// What is wrong with an answer. Shows nothing of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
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
    /// A member has another JSON type than the specification requires.
    #[error("{member} has the wrong JSON type, or is followed by a duplicate member")]
    Type {
        /// Its name on the wire.
        member: String,
    },
    /// It is longer than any answer may be.
    #[error("the response is longer than {max} bytes")]
    TooLong {
        /// Most bytes that are read.
        max: usize,
    },
    /// A status that says something else than the body, or an error without a known name.
    #[error("the response has HTTP status {status} but no known errorName")]
    Status {
        /// Of HTTP.
        status: u16,
    },
    /// A member is not there.
    #[error("{member} is missing")]
    Missing {
        /// Its name on the wire.
        member: &'static str,
    },
    /// A member has a value that it must not have, such as text that is not Base64.
    #[error("{member} has an invalid value")]
    Value {
        /// Its name on the wire.
        member: &'static str,
    },
    /// A member has a wrong length.
    #[error("{member} has an invalid length of {found} bytes")]
    Length {
        /// Its name on the wire.
        member: &'static str,
        /// How long it is, decoded.
        found: usize,
    },
    /// The integrity value is not that of the other members: what was encrypted may not decrypt.
    #[error("ciphertextDataIntegrityValue does not match the ciphertext")]
    Integrity,
}

macro_rules! names {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $status:literal;)*) => {
        /// The refusals that proxies have names for, and after them those of HSMs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ProxyError {
            $($(#[$doc])* $variant,)*
        }

        impl ProxyError {
            /// Every one.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its `errorName`.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The status of HTTP that it comes with.
            pub fn status(self) -> u16 {
                match self { $(Self::$variant => $status,)* }
            }
        }
    };
}

names! {
    /// The request is wrong.
    Validation = "ValidationException", 400;
    /// The external key, or the whole store, is disabled.
    InvalidState = "InvalidStateException", 400;
    /// Ciphertext, additional data, initialization vector or tag are not those of an encryption by this key.
    InvalidCiphertext = "InvalidCiphertextException", 400;
    /// The external key may not do this.
    InvalidKeyUsage = "InvalidKeyUsageException", 400;
    /// The signature is wrong or of unknown credentials.
    AuthenticationFailed = "AuthenticationFailedException", 401;
    /// The proxy's own rules forbid it.
    AccessDenied = "AccessDeniedException", 403;
    /// There is no such external key.
    KeyNotFound = "KeyNotFoundException", 404;
    /// There is no such path.
    InvalidUriPath = "InvalidUriPathException", 404;
    /// Too many calls.
    Throttling = "ThrottlingException", 429;
    /// Something failed behind the proxy.
    Internal = "InternalException", 500;
    /// The proxy cannot do this at all.
    UnsupportedOperation = "UnsupportedOperationException", 501;
    /// What is behind the proxy did not answer in time.
    DependencyTimeout = "DependencyTimeoutException", 503;

    /// The crypto user has another password.
    IncorrectPassword = "HsmIncorrectPassword", 401;
    /// Too many wrong passwords: nobody gets in with any.
    UserLockedOut = "HsmUserLockedOut", 401;
    /// The HSM has no crypto user.
    UserNotFound = "HsmUserNotFound", 401;
    /// The crypto user is logged in elsewhere.
    UserLoggedIn = "HsmUserLoggedIn", 401;
    /// Nobody has logged in.
    NotLoggedIn = "HsmNotLoggedIn", 401;
    /// The module knows no such cluster.
    ClusterNotFound = "HsmClusterNotFound", 404;
    /// The cluster has no HSM that works.
    NoHsm = "HsmRemoved", 503;

    /// The subnet of the cluster is gone. Like what follows, only a fault of a stand-in: here are no such networks.
    NoSubnet = "HsmSubnetNotFound", 404;
    /// The subnet of the cluster has no address left for a KMS.
    NoAddress = "HsmSubnetFull", 503;
    /// The VPC endpoint service before the proxy is not there.
    VpcServiceNotFound = "VpcEndpointServiceNotFound", 404;
    /// It is not made as a KMS needs it.
    VpcServiceInvalid = "VpcEndpointServiceInvalid", 400;
}

impl fmt::Display for ProxyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// What CreateCustomKeyStore and UpdateCustomKeyStore answer if the look at the proxy's health fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreTrouble {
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

/// What CreateKey answers if the look at the external key fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyTrouble {
    /// XksKeyNotFoundException.
    NotFound,
    /// XksKeyInvalidConfigurationException.
    InvalidConfiguration,
    /// CustomKeyStoreInvalidStateException.
    StoreState,
}

impl From<ProxyError> for CallError {
    fn from(error: ProxyError) -> Self {
        Self::Refused {
            error,
            message: None,
        }
    }
}

impl CallError {
    /// Returns whether the key store responded with this error.
    pub fn is(&self, expected: ProxyError) -> bool {
        matches!(self, Self::Refused { error, .. } if *error == expected)
    }

    /// Returns the message for the KMS caller if the store is an HSM cluster. Only the last one is AWS's own.
    pub fn hsm_text(&self) -> &'static str {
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

    /// What CreateCustomKeyStore and UpdateCustomKeyStore answer.
    /// Source: external key store proxy API, "Error Codes".
    pub fn store_trouble(&self) -> StoreTrouble {
        use ProxyError as E;
        match self {
            Self::Unreachable { .. } | Self::Ended { .. } | Self::Tls { .. } | Self::TimedOut => {
                StoreTrouble::Unreachable
            }
            Self::Malformed(_) => StoreTrouble::InvalidResponse,
            Self::Refused { error, .. } => match error {
                E::Throttling | E::DependencyTimeout | E::NoHsm => StoreTrouble::Unreachable,
                E::AuthenticationFailed => StoreTrouble::IncorrectCredential,
                E::InvalidUriPath => StoreTrouble::InvalidConfiguration,
                E::VpcServiceNotFound => StoreTrouble::VpcServiceNotFound,
                E::VpcServiceInvalid => StoreTrouble::VpcServiceInvalid,
                _ => StoreTrouble::InvalidResponse,
            },
        }
    }

    /// What CreateKey answers. Source: external key store proxy API, "Error Codes".
    pub fn key_trouble(&self) -> KeyTrouble {
        use ProxyError as E;
        match self {
            Self::Refused { error, .. } => match error {
                E::KeyNotFound => KeyTrouble::NotFound,
                E::InvalidState | E::InvalidKeyUsage => KeyTrouble::InvalidConfiguration,
                _ => KeyTrouble::StoreState,
            },
            _ => KeyTrouble::StoreState,
        }
    }

    /// Why a store of this kind could not be connected, in the API's words.
    pub fn connection_error(&self, kind: KeyStoreType) -> ConnectionError {
        use {ConnectionError as C, ProxyError as E};
        let of_cluster = kind == KeyStoreType::Cloudhsm;
        match self {
            Self::Ended { .. } => C::NetworkErrors,
            Self::Unreachable { .. } | Self::TimedOut | Self::Tls { .. } if of_cluster => {
                C::NetworkErrors
            }
            Self::Unreachable { .. } => C::XksProxyNotReachable,
            Self::Tls { .. } => C::XksProxyInvalidTlsConfiguration,
            Self::TimedOut => C::XksProxyTimedOut,
            Self::Refused { error, .. } => match error {
                E::AuthenticationFailed | E::IncorrectPassword => C::InvalidCredentials,
                E::UserLockedOut => C::UserLockedOut,
                E::UserNotFound => C::UserNotFound,
                E::UserLoggedIn => C::UserLoggedIn,
                E::ClusterNotFound => C::ClusterNotFound,
                E::NoHsm => C::InsufficientCloudhsmHsms,
                E::NoSubnet => C::SubnetNotFound,
                E::NoAddress => C::InsufficientFreeAddresses,
                E::NotLoggedIn => C::InternalError,
                _ if of_cluster => C::InternalError,
                E::AccessDenied => C::XksProxyAccessDenied,
                E::InvalidUriPath => C::XksProxyInvalidConfiguration,
                E::Throttling | E::DependencyTimeout => C::XksProxyTimedOut,
                E::VpcServiceNotFound => C::XksVpcEndpointServiceNotFound,
                E::VpcServiceInvalid => C::XksVpcEndpointServiceInvalidConfiguration,
                E::Validation
                | E::InvalidState
                | E::InvalidCiphertext
                | E::InvalidKeyUsage
                | E::KeyNotFound
                | E::Internal
                | E::UnsupportedOperation => C::XksProxyInvalidResponse,
            },
            Self::Malformed(_) if of_cluster => C::InternalError,
            Self::Malformed(_) => C::XksProxyInvalidResponse,
        }
    }

    /// What KMS tells its caller, whichever exception it comes with. Cryptographic operations answer
    /// KMSInvalidStateException in any case. Source: external key store proxy API, "Error Codes".
    pub fn text(&self) -> &'static str {
        use ProxyError as E;
        const NOT_UNDERSTOOD: &str = "AWS KMS cannot interpret the response from the external key store proxy. If you \
            see this error repeatedly, report it to your external key store proxy administrator.";
        const NO_HSM: &str = "The external key store proxy rejected the request because it cannot communicate with the \
            external HSM. Verify that the external key store proxy configuration is correct and that the external HSM \
            is available.";
        match self {
            Self::Unreachable { .. } | Self::Ended { .. } => {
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
            Self::Refused { error, .. } => match error {
                E::Validation => NOT_UNDERSTOOD,
                E::InvalidState => {
                    "The external key associated with this KMS key in an external key store is not enabled in the \
                     external HSM. Enable the external key in the external HSM and retry the request."
                }
                E::InvalidCiphertext => {
                    "The external key store proxy rejected the request because the specified ciphertext or encryption \
                     context is corrupted, missing, or otherwise invalid."
                }
                E::InvalidKeyUsage => {
                    "The external key associated with this KMS key in an external key store does not support the \
                     requested operation. Enable the operation on the key in your external HSM, and try the request \
                     again."
                }
                E::AuthenticationFailed => {
                    "The external key store proxy rejected the request because it could not authenticate AWS KMS. \
                     Verify the XKS proxy authentication credentials for your external key store and update if \
                     necessary."
                }
                E::AccessDenied => {
                    "The external key store proxy denied access to the operation. Verify that the user and the \
                     external key are both authorized for this operation, and try the request again."
                }
                E::KeyNotFound => {
                    "The external key associated with this KMS key in an external key store was not found in its \
                     external HSM. If the external key ID associated with this KMS key is incorrect, create a new KMS \
                     key with the correct external key ID."
                }
                E::InvalidUriPath => {
                    "The external key store proxy rejected the request because of an invalid URI path. Verify the URI \
                     path for your external key store and update if necessary."
                }
                E::UnsupportedOperation => {
                    "The external key store proxy rejected the request because it does not support the requested \
                     operation. If you see this error repeatedly, report it to your external key store proxy \
                     administrator."
                }
                E::DependencyTimeout => {
                    "The external key store proxy did not respond to the request in the time allotted. Retry the \
                     request. If you see this error repeatedly, report it to your external key store proxy \
                     administrator."
                }
                E::Throttling => {
                    "The external key store proxy rejected the request due to a very high request rate. Reduce the \
                     frequency of your calls using KMS keys in this external key store."
                }
                E::Internal
                | E::IncorrectPassword
                | E::UserLockedOut
                | E::UserNotFound
                | E::UserLoggedIn
                | E::NotLoggedIn
                | E::ClusterNotFound
                | E::NoHsm
                | E::NoSubnet
                | E::NoAddress => NO_HSM,
                E::VpcServiceNotFound => {
                    "AWS KMS cannot find the VPC endpoint service of the external key store. Verify its name."
                }
                E::VpcServiceInvalid => {
                    "The VPC endpoint service of the external key store does not fulfill the requirements."
                }
            },
        }
    }
}
