//! The operations of the KMS API, and the properties of each that more than one crate needs.
//!
//! The service model in `keyrum-server` has their requests and responses. An operation is not an authorization action:
//! ReEncrypt, for example, is authorized as `ReEncryptFrom` and `ReEncryptTo`.

use std::fmt;

/// The properties of an operation.
#[derive(Debug)]
pub struct Descriptor {
    /// Whether the operation changes nothing, so that it is safe to send twice.
    pub is_read_only: bool,
    /// The request quota that the operation counts against.
    pub rate: Rate,
    /// Whether a node may have to generate an RSA key pair, which can take longer than the usual timeouts allow.
    pub generates_key_pair: bool,
    /// The contents of the operation's audit records.
    pub audit: AuditFields,
}

/// A request quota. Source: AWS KMS Developer Guide, "Request quotas".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rate {
    /// The operation has its own quota of this many requests per second.
    PerSecond(u32),
    /// The operation shares the quota of its key type with the other cryptographic operations.
    Cryptographic,
}

/// The parts of a request and its response that an audit record contains.
///
/// Source: AWS KMS Developer Guide, "Examples of AWS KMS log entries".
#[derive(Debug)]
pub struct AuditFields {
    /// The allowlist of request parameters, which must not contain a secret. If it is empty, `requestParameters` is
    /// null. Otherwise `DryRun` is recorded too.
    pub parameters: &'static [&'static str],
    /// The JSON values that are recorded for parameters that the request omits.
    pub defaults: &'static [(&'static str, &'static str)],
    /// Whether the record of a successful write has `responseElements`.
    ///
    /// Deviation: it is not known whether AWS KMS includes the key's ARN in the records that have none here.
    pub has_response: bool,
}

const fn write(per_second: u32) -> Descriptor {
    Descriptor {
        is_read_only: false,
        rate: Rate::PerSecond(per_second),
        generates_key_pair: false,
        audit: AuditFields { parameters: &[], defaults: &[], has_response: true },
    }
}

const fn read(per_second: u32) -> Descriptor {
    Descriptor { is_read_only: true, ..write(per_second) }
}

const fn cryptographic() -> Descriptor {
    Descriptor { rate: Rate::Cryptographic, ..read(0) }
}

impl Descriptor {
    const fn generates_key_pair(mut self) -> Self {
        self.generates_key_pair = true;
        self
    }

    const fn records(mut self, parameters: &'static [&'static str]) -> Self {
        self.audit.parameters = parameters;
        self
    }

    const fn defaults(mut self, defaults: &'static [(&'static str, &'static str)]) -> Self {
        self.audit.defaults = defaults;
        self
    }

    const fn without_response(mut self) -> Self {
        self.audit.has_response = false;
        self
    }
}

/// Defines [`Operation`] from one row per operation.
macro_rules! operations {
    ($($name:ident => $descriptor:expr,)*) => {
        /// An operation of the KMS API. Never serialize it: store its name, because the order of the variants changes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[expect(missing_docs, reason = "the AWS KMS API Reference describes each operation")]
        pub enum Operation {
            $($name,)*
        }

        impl Operation {
            /// All operations. An operation's position in this list is its value as a number.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the operation with exactly this name.
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $(stringify!($name) => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Returns the operation's name in the API.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// Returns the operation's properties.
            pub const fn descriptor(self) -> &'static Descriptor {
                match self {
                    $(Self::$name => &const { $descriptor },)*
                }
            }
        }
    };
}

impl Operation {
    /// Returns whether the operation changes nothing, so that it is safe to send twice.
    pub const fn is_read_only(self) -> bool {
        self.descriptor().is_read_only
    }

    /// Returns whether the operation uses key material or generates random bytes.
    pub const fn is_cryptographic(self) -> bool {
        matches!(self.descriptor().rate, Rate::Cryptographic)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

const SYMMETRIC_DEFAULT: &str = r#""SYMMETRIC_DEFAULT""#;

// The number of a read or a write is its request quota per second.
operations! {
    CancelKeyDeletion => write(5).records(&["KeyId"]),
    ConnectCustomKeyStore => write(5).records(&["CustomKeyStoreId"]),
    CreateAlias => write(5).records(&["AliasName", "TargetKeyId"]),
    CreateCustomKeyStore => write(5)
        .records(&[
            "CustomKeyStoreName", "CustomKeyStoreType", "CloudHsmClusterId", "TrustAnchorCertificate",
            "XksProxyUriEndpoint", "XksProxyUriPath", "XksProxyVpcEndpointServiceName",
            "XksProxyVpcEndpointServiceOwner", "XksProxyConnectivity",
        ]),
    CreateGrant => write(50)
        .records(&[
            "KeyId", "GranteePrincipal", "GranteeServicePrincipal", "RetiringPrincipal", "RetiringServicePrincipal",
            "Operations", "Constraints", "Name",
        ]),
    CreateKey => write(5)
        .generates_key_pair()
        .records(&[
            "Description", "KeyUsage", "KeySpec", "CustomerMasterKeySpec", "Origin", "MultiRegion", "Policy", "Tags",
            "BypassPolicyLockoutSafetyCheck", "CustomKeyStoreId", "XksKeyId",
        ])
        .defaults(&[
            ("KeyUsage", r#""ENCRYPT_DECRYPT""#), ("KeySpec", r#""SYMMETRIC_DEFAULT""#), ("Origin", r#""AWS_KMS""#),
            ("MultiRegion", "false"), ("BypassPolicyLockoutSafetyCheck", "false"),
        ]),
    Decapsulate => cryptographic().records(&["KeyId", "EncapsulationAlgorithm"]),
    Decrypt => cryptographic()
        .records(&["KeyId", "EncryptionAlgorithm", "EncryptionContext"])
        .defaults(&[("EncryptionAlgorithm", SYMMETRIC_DEFAULT)]),
    DeleteAlias => write(15).records(&["AliasName"]),
    DeleteCustomKeyStore => write(5).records(&["CustomKeyStoreId"]),
    DeleteImportedKeyMaterial => write(15).records(&["KeyId", "KeyMaterialId"]),
    DeriveSharedSecret => cryptographic().records(&["KeyId", "KeyAgreementAlgorithm"]),
    DescribeCustomKeyStores => read(5).records(&["CustomKeyStoreId", "CustomKeyStoreName", "Limit", "Marker"]),
    DescribeKey => read(2000).records(&["KeyId"]),
    DisableKey => write(5).records(&["KeyId"]),
    DisableKeyRotation => write(5).records(&["KeyId"]),
    DisconnectCustomKeyStore => write(5).records(&["CustomKeyStoreId"]),
    EnableKey => write(5).records(&["KeyId"]),
    EnableKeyRotation => write(15).records(&["KeyId", "RotationPeriodInDays"]),
    Encapsulate => cryptographic().records(&["KeyId", "EncapsulationAlgorithm"]),
    Encrypt => cryptographic()
        .records(&["KeyId", "EncryptionAlgorithm", "EncryptionContext"])
        .defaults(&[("EncryptionAlgorithm", SYMMETRIC_DEFAULT)]),
    GenerateDataKey => cryptographic().records(&["KeyId", "KeySpec", "NumberOfBytes", "EncryptionContext"]),
    GenerateDataKeyPair => cryptographic().generates_key_pair().records(&["KeyId", "KeyPairSpec", "EncryptionContext"]),
    GenerateDataKeyPairWithoutPlaintext => cryptographic()
        .generates_key_pair()
        .records(&["KeyId", "KeyPairSpec", "EncryptionContext"]),
    GenerateDataKeyWithoutPlaintext => cryptographic()
        .records(&["KeyId", "KeySpec", "NumberOfBytes", "EncryptionContext"]),
    GenerateMac => cryptographic().records(&["KeyId", "MacAlgorithm"]),
    GenerateRandom => cryptographic(),
    GetKeyLastUsage => read(5).records(&["KeyId"]),
    GetKeyPolicy => read(1000).records(&["KeyId", "PolicyName"]),
    GetKeyRotationStatus => read(1000).records(&["KeyId"]),
    GetParametersForImport => read(1).generates_key_pair().records(&["KeyId", "WrappingAlgorithm", "WrappingKeySpec"]),
    GetPublicKey => read(2000).records(&["KeyId"]),
    ImportKeyMaterial => write(15)
        .records(&["KeyId", "ValidTo", "ExpirationModel", "ImportType", "KeyMaterialDescription", "KeyMaterialId"]),
    ListAliases => read(500).records(&["KeyId", "Limit", "Marker"]),
    ListGrants => read(100)
        .records(&["KeyId", "GrantId", "GranteePrincipal", "GranteeServicePrincipal", "Limit", "Marker"]),
    ListKeyPolicies => read(100).records(&["KeyId", "Limit", "Marker"]),
    ListKeyRotations => read(100).records(&["KeyId", "IncludeKeyMaterial", "Limit", "Marker"]),
    ListKeys => read(500).records(&["Limit", "Marker", "ResourceOwners"]),
    ListResourceTags => read(2000).records(&["KeyId", "Limit", "Marker"]),
    ListRetirableGrants => read(100).records(&["RetiringPrincipal", "RetiringServicePrincipal", "Limit", "Marker"]),
    PutKeyPolicy => write(15)
        .records(&["KeyId", "PolicyName", "Policy", "BypassPolicyLockoutSafetyCheck"])
        .defaults(&[("BypassPolicyLockoutSafetyCheck", "false")])
        .without_response(),
    ReEncrypt => cryptographic()
        .records(&[
            "SourceEncryptionAlgorithm", "SourceEncryptionContext", "SourceKeyId", "DestinationKeyId",
            "DestinationEncryptionAlgorithm", "DestinationEncryptionContext",
        ])
        .defaults(&[
            ("SourceEncryptionAlgorithm", SYMMETRIC_DEFAULT), ("DestinationEncryptionAlgorithm", SYMMETRIC_DEFAULT),
        ]),
    ReplicateKey => write(5)
        .records(&["KeyId", "ReplicaRegion", "BypassPolicyLockoutSafetyCheck", "Description", "Policy", "Tags"])
        .defaults(&[("BypassPolicyLockoutSafetyCheck", "false")]),
    RetireGrant => write(50),
    RevokeGrant => write(50).records(&["KeyId", "GrantId"]),
    RotateKeyOnDemand => write(5).records(&["KeyId"]),
    ScheduleKeyDeletion => write(15).records(&["KeyId", "PendingWindowInDays"]),
    Sign => cryptographic()
        .records(&["KeyId", "MessageType", "SigningAlgorithm"])
        .defaults(&[("MessageType", r#""RAW""#)]),
    TagResource => write(10).records(&["KeyId", "Tags"]),
    UntagResource => write(5).records(&["KeyId", "TagKeys"]),
    UpdateAlias => write(5).records(&["AliasName", "TargetKeyId"]),
    UpdateCustomKeyStore => write(5)
        .records(&[
            "CustomKeyStoreId", "NewCustomKeyStoreName", "CloudHsmClusterId", "XksProxyUriEndpoint",
            "XksProxyUriPath", "XksProxyVpcEndpointServiceName", "XksProxyVpcEndpointServiceOwner",
            "XksProxyConnectivity",
        ]),
    UpdateKeyDescription => write(5).records(&["KeyId", "Description"]).without_response(),
    UpdatePrimaryRegion => write(5).records(&["KeyId", "PrimaryRegion"]),
    Verify => cryptographic()
        .records(&["KeyId", "MessageType", "SigningAlgorithm"])
        .defaults(&[("MessageType", r#""RAW""#)]),
    VerifyMac => cryptographic().records(&["KeyId", "MacAlgorithm"]),
}
