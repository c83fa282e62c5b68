//! Defines the errors of the operations, with one variant for each case that the API distinguishes.

use keyrum_consensus::{ProposeError, ReadError};
use keyrum_crypto::AttestationError;
use keyrum_state::Refusal;
use keyrum_types::error_text::LEVEL_UNCONFIRMED;
use keyrum_types::{
    EncryptionAlgorithm, KeySpec, KeyUsage, MessageType, Origin, Region, SigningAlgorithm, WrappingAlgorithm,
    WrappingKeySpec,
};
use keyrum_xks::{KeyCheckError, StoreCheckError};

/// The reason why an operation failed.
///
/// The `server` crate converts each variant to one API error. Most comments below end with that error's name.
/// The `server` crate also words the API's messages, which usually differ from the `Display` texts here.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The state machine rejected the command, or a read found the same kind of problem, such as a missing key, a wrong
    /// key state or a denied authorization.
    #[error(transparent)]
    Refused(#[from] Refusal),

    /// The caller's credentials or identities differ from those with which it was authenticated. Nothing was changed, and
    /// the endpoint authenticates the request again. If that keeps happening, DependencyTimeoutException.
    #[error("the caller's identity has changed since the request was authenticated")]
    StaleCaller,

    /// This node lacks the domain key version under which a key's material is sealed. DependencyTimeoutException.
    #[error("this node does not have version {version} of the domain key")]
    DomainKeyMissing {
        /// The missing version.
        version: u32,
    },

    /// The account has exhausted its request quota for this second. ThrottlingException.
    #[error("the account has exceeded its request rate quota")]
    Throttled,
    /// A tag that chooses a key's ID or material is invalid. ValidationException.
    #[error("{why}")]
    CustomTag {
        /// The explanation for the caller.
        why: String,
    },
    /// The key ID that the caller chose is already in use. AlreadyExistsException.
    #[error("key {arn} already exists")]
    CustomIdTaken {
        /// The existing key's ARN.
        arn: String,
    },

    /// The caller is the session of an undeclared role whose name does not fall back to a root user.
    #[error("{session} is not authorized {why}")]
    UnknownRole {
        /// The session's ARN.
        session: String,
        /// The cause and the remedy, starting with "because".
        why: String,
    },
    /// An outage or a loss keeps the Region from serving a request that involves identities.
    #[error("{why}")]
    Unavailable {
        /// The cause and the remedy.
        why: String,
    },

    // Key identifiers.
    /// The identifier is not a key ID, an ARN or an alias. NotFoundException.
    #[error("{text:?} is not a valid key identifier")]
    InvalidKeyId {
        /// The identifier from the request.
        text: String,
    },
    /// The last part of a key ARN is not a key ID. NotFoundException, with a different message.
    #[error("the key id {text:?} in the ARN is not valid")]
    InvalidKeyIdInArn {
        /// The ID from the request.
        text: String,
    },
    /// The ARN belongs to a Region other than this one. NotFoundException.
    #[error("the ARN belongs to Region {region:?}")]
    OtherRegion {
        /// The Region in the ARN.
        region: String,
    },
    /// The identifier is well-formed but no key has it, for example an upper-case UUID. NotFoundException.
    #[error("key {arn} does not exist")]
    KeyNotFound {
        /// The key's ARN, built from the request's identifier.
        arn: String,
    },
    /// The alias does not exist. NotFoundException.
    #[error("alias {arn} is not found")]
    AliasNotFound {
        /// The alias's ARN, built from the request's identifier.
        arn: String,
    },
    /// The request has an alias where only a key ID or key ARN is accepted. InvalidArnException.
    #[error("aliases are not supported for this operation")]
    AliasNotSupported,
    /// The target of an alias is another alias. ValidationException.
    #[error("aliases must refer to keys, not aliases")]
    AliasAsTarget,
    /// The identifier starts like an ARN, but is not the ARN of a key or an alias. NotFoundException.
    #[error("{text:?} is not the ARN of a key or an alias")]
    MalformedArn {
        /// The ARN's service or partition if that is wrong, and otherwise the whole identifier.
        text: String,
    },
    /// The account in the ARN is not a number. AccessDeniedException, as for a key of another account.
    #[error("the ARN's account id is not valid")]
    NoSuchAccount,
    /// The ARN belongs to another account, and the operation does not support cross-account use.
    #[error("this operation cannot be called cross account")]
    CrossAccount,

    // Alias names.
    /// The alias name does not start with `alias/`. ValidationException.
    #[error("an alias must start with alias/")]
    AliasPrefix,
    /// The alias name has invalid characters, or nothing after `alias/`. ValidationException.
    #[error("{alias:?} contains invalid characters for an alias")]
    AliasCharacters {
        /// The alias name from the request.
        alias: String,
    },

    // Parameters. These are ValidationException unless stated otherwise.
    /// The request has both `KeySpec` and the deprecated `CustomerMasterKeySpec`.
    #[error("KeySpec and the deprecated CustomerMasterKeySpec cannot both be specified")]
    SpecGivenTwice,
    /// The request has no key usage, and the key spec has no default usage.
    #[error("KeyUsage is required for all keys except symmetric encryption keys")]
    UsageRequired,
    /// The key spec does not support the key usage.
    #[error("usage {usage} is not compatible with spec {spec}")]
    UsageNotForSpec {
        /// The requested usage.
        usage: KeyUsage,
        /// The requested spec.
        spec: KeySpec,
    },
    /// The origin does not support the key spec.
    #[error("spec {spec} is not supported for origin {origin}")]
    SpecNotForOrigin {
        /// The requested spec.
        spec: KeySpec,
        /// The requested origin.
        origin: Origin,
    },
    /// The key spec is available only in other Regions. UnsupportedOperationException.
    ///
    /// Deviation: AWS does not publish the error code and message. Keyrum uses those that CreateKey is known to return
    /// for features that a Region lacks.
    #[error("spec {spec} is not supported in this Region")]
    SpecNotInRegion {
        /// The requested spec.
        spec: KeySpec,
    },
    /// The data key pair's spec is available only in other Regions. UnsupportedOperationException.
    #[error("data key pair spec {spec} is not supported in this Region")]
    PairSpecNotInRegion {
        /// The requested spec.
        spec: KeySpec,
    },
    /// The request has the origin EXTERNAL_KEY_STORE, but no external key ID.
    #[error("the origin requires an external key")]
    ExternalKeyRequired,
    /// The request has an external key ID, but another origin.
    #[error("the origin does not allow an external key")]
    OriginNotForExternalKey,
    /// The request has the origin of a custom key store, but names no store.
    #[error("the origin requires a custom key store")]
    KeyStoreRequired,
    /// The request names a custom key store, but has another origin.
    #[error("the origin is not compatible with the given custom key store")]
    OriginNotForStore,
    /// The waiting period is outside 7 to 30 days.
    #[error("the waiting period before key deletion must be 7 to 30 days")]
    WaitingDaysOutOfRange,
    /// The request specifies neither or both of a data key's spec and length.
    #[error("exactly one of NumberOfBytes and KeySpec must be specified")]
    DataKeySize,
    /// A GenerateRandom request has no length.
    #[error("NumberOfBytes is required")]
    NumberOfBytesRequired,
    /// A Decrypt request has no key ID, although it uses an asymmetric algorithm or ignores the ciphertext.
    #[error("a key id is required")]
    KeyIdRequired,
    /// A ReEncrypt request has no source key ID, although it needs one.
    #[error("a source key id is required")]
    SourceKeyIdRequired,
    /// A Decrypt or ReEncrypt request has no ciphertext. The message is worded like a violated constraint of the
    /// service model.
    #[error("a ciphertext is required")]
    CiphertextRequired,
    /// The request asks to ignore the ciphertext, but is not a dry run.
    #[error("DryRunModifiers can be specified only with DryRun")]
    IgnoreCiphertextWithoutDryRun,
    /// The encryption context has an empty key or value, or is too long.
    #[error("the encryption context has an empty key or value, or is too large")]
    InvalidContext,
    /// The request has `IncludeKeyMaterial` for a key that can have only one material version.
    #[error("IncludeKeyMaterial is valid only for symmetric keys")]
    IncludeMaterialOfAsymmetric,
    /// This operation did not issue the pagination marker for the same filter. InvalidMarkerException.
    #[error("the pagination marker is not valid for this operation")]
    InvalidMarker,
    /// ListResourceTags did not issue the pagination marker. The error message repeats the marker.
    #[error("the pagination marker {marker:?} is not valid for this operation")]
    InvalidTagMarker {
        /// The marker from the request.
        marker: String,
    },

    /// A tag contains an invalid character. TagException.
    #[error("a tag contains an invalid character")]
    TagCharacters,

    // Policies.
    /// The key has no policy of that name. NotFoundException.
    #[error("no such policy exists")]
    NoSuchPolicy,
    /// Callers cannot change the `AWS_RAM` policy. ValidationException.
    #[error("the AWS_RAM policy can only be managed by the RAM service")]
    RamPolicy,
    /// The policy name is not `default`. ValidationException.
    #[error("the name of a key policy must be default")]
    PolicyName,

    // Use of keys.
    /// The key's usage does not allow this operation. InvalidKeyUsageException.
    #[error("key {arn} has usage {usage}, which is not valid for {operation}")]
    UsageNotForOperation {
        /// The key's ARN.
        arn: String,
        /// The key's usage.
        usage: KeyUsage,
        /// The API operation's name.
        operation: &'static str,
    },
    /// The key does not support the algorithm. InvalidKeyUsageException.
    #[error("algorithm {algorithm} is incompatible with spec {spec}")]
    AlgorithmNotForSpec {
        /// The API name of the requested algorithm.
        algorithm: &'static str,
        /// The key's spec.
        spec: KeySpec,
    },
    /// Only symmetric keys can generate data keys. InvalidKeyUsageException.
    #[error("a data key cannot be generated with an asymmetric key")]
    DataKeyFromAsymmetric,
    /// Only symmetric keys can generate data key pairs. InvalidKeyUsageException.
    #[error("a data key pair cannot be generated with an asymmetric key")]
    DataKeyPairFromAsymmetric,
    /// The plaintext is too long for the key's modulus or for the algorithm. ValidationException.
    #[error("with algorithm {algorithm} and spec {spec}, the plaintext must have at most {bytes_max} bytes")]
    PlaintextTooLong {
        /// The requested algorithm.
        algorithm: EncryptionAlgorithm,
        /// The key's spec.
        spec: KeySpec,
        /// The maximum plaintext length, in bytes.
        bytes_max: usize,
    },
    /// None of the key's algorithms accepts this message type. ValidationException.
    #[error("message type {message_type} is incompatible with spec {spec}")]
    MessageTypeNotForSpec {
        /// The requested message type.
        message_type: MessageType,
        /// The key's spec.
        spec: KeySpec,
    },
    /// The algorithm does not accept this message type. ValidationException.
    #[error("message type {message_type} is incompatible with algorithm {algorithm}")]
    MessageTypeNotForAlgorithm {
        /// The requested message type.
        message_type: MessageType,
        /// The requested algorithm.
        algorithm: SigningAlgorithm,
    },
    /// The digest has the wrong length for the algorithm. ValidationException.
    #[error("the digest has the wrong length for algorithm {algorithm}")]
    DigestLength {
        /// The requested algorithm.
        algorithm: SigningAlgorithm,
    },
    /// An EXTERNAL_MU message is not 64 bytes long. ValidationException.
    #[error("the EXTERNAL_MU message has the wrong length for algorithm {algorithm}")]
    MuLength {
        /// The requested algorithm.
        algorithm: SigningAlgorithm,
    },
    /// The signature does not match the key and the message. KMSInvalidSignatureException, without a message.
    #[error("the signature is invalid")]
    InvalidSignature,
    /// The MAC does not match the key and the message. KMSInvalidMacException, without a message.
    #[error("the MAC is invalid")]
    InvalidMac,
    /// The peer's public key has the wrong format or curve, or is not on the curve. ValidationException, without a
    /// message.
    #[error("the public key is not valid for key agreement with this key")]
    InvalidPeerKey,
    /// The request has an encryption context for an asymmetric key. ValidationException.
    #[error("an encryption context is valid only for symmetric keys")]
    ContextWithAsymmetric,
    /// The ciphertext is corrupt, was produced elsewhere, or has another encryption context.
    /// InvalidCiphertextException, without a message.
    #[error("the ciphertext is invalid")]
    InvalidCiphertext,
    /// An encapsulation ciphertext has the wrong length for the key spec. InvalidCiphertextException.
    #[error("with spec {spec}, an encapsulated secret must have {expected} bytes, not {bytes}")]
    EncapsulationLength {
        /// The key's spec.
        spec: KeySpec,
        /// The required length, in bytes.
        expected: usize,
        /// The actual length, in bytes.
        bytes: usize,
    },
    /// The specified key did not produce the ciphertext. IncorrectKeyException.
    #[error("the specified key cannot decrypt this ciphertext")]
    IncorrectKey,
    /// The recipient lacks an attestation document or an algorithm. ValidationException, worded like a violated
    /// constraint of the service model.
    #[error("the Recipient parameter requires both KeyEncryptionAlgorithm and AttestationDocument")]
    RecipientIncomplete {
        /// Whether the recipient has an attestation document.
        document_given: bool,
    },
    /// The attestation document is not from a trusted enclave, or is too old. ValidationException.
    ///
    /// Deviation: AWS does not publish the error code and message.
    #[error("the attestation document was not accepted: {0}")]
    Attestation(#[from] AttestationError),
    /// The grant ID is malformed. InvalidGrantIdException.
    #[error("a grant id must have 64 lower-case hex digits")]
    InvalidGrantId,
    /// The parameters of a grant operation are incompatible, or a constraint is too long. ValidationException.
    #[error("{why}")]
    GrantParameters {
        /// The explanation for the caller, as a full sentence.
        why: &'static str,
    },
    /// The ARN does not have the form of a principal's ARN. InvalidArnException.
    #[error("{arn:?} is not the ARN of a principal")]
    PrincipalMalformed {
        /// The ARN from the request.
        arn: String,
    },
    /// The ARN names a principal that does not exist. InvalidArnException.
    #[error("there is no principal {arn:?}")]
    PrincipalUnknown {
        /// The ARN from the request.
        arn: String,
    },
    /// No principal has this unique ID. InvalidArnException.
    #[error("{member} does not refer to a valid principal")]
    PrincipalIdUnknown {
        /// The API name of the parameter that contains the ID.
        member: &'static str,
    },
    /// A ListRetirableGrants request names a principal that does not exist. NotFoundException.
    #[error("there is no principal {id:?}")]
    RetiringPrincipalNotFound {
        /// The principal from the request.
        id: String,
    },
    /// The request has a key ID where only a key ARN is accepted. NotFoundException.
    #[error("{text:?} is not a key ARN")]
    KeyArnRequired {
        /// The identifier from the request.
        text: String,
    },
    /// The token in a RetireGrant request does not belong to any grant. InvalidGrantTokenException.
    #[error("a grant token is not valid")]
    InvalidGrantToken,
    /// The request is a dry run and would have succeeded. DryRunOperationException.
    #[error("the request would have succeeded, but it is a dry run")]
    DryRun,

    // Imported material.
    /// The material is set to expire, but the request has no expiration date. ValidationException.
    #[error("ValidTo is required for imported key material that expires")]
    ValidToRequired,
    /// The material is set not to expire, but the request has an expiration date. ValidationException.
    #[error("ValidTo is not allowed for imported key material that does not expire")]
    ValidToForbidden,
    /// Material of this spec cannot be wrapped with this algorithm and wrapping key. ValidationException.
    #[error(
        "wrapping algorithm {algorithm} with wrapping key spec {wrapping} cannot be used to import key material \
        of spec {spec}"
    )]
    WrappingNotForSpec {
        /// The requested wrapping algorithm.
        algorithm: WrappingAlgorithm,
        /// The requested wrapping key spec.
        wrapping: WrappingKeySpec,
        /// The key's spec.
        spec: KeySpec,
    },
    /// The import token is corrupt, or belongs to another key. InvalidImportTokenException, without a message.
    #[error("the import token does not belong to this key")]
    InvalidImportToken,
    /// The import token is more than a day old. ExpiredImportTokenException, without a message.
    #[error("the import token has expired")]
    ExpiredImportToken,

    // Multi-Region keys.
    /// The replica's Region is in another partition. ValidationException.
    #[error("the replica Region is not in the same partition as the primary Region")]
    OtherPartition,
    /// The cluster does not have this Region. ValidationException.
    #[error("the cluster has no Region {region:?}")]
    RegionNotInCluster {
        /// The Region from the request.
        region: String,
    },
    /// The other Region did not respond, so nothing was changed. DependencyTimeoutException.
    #[error("Region {region} is not responding; nothing was changed")]
    RegionUnreachable {
        /// The unreachable Region.
        region: Region,
    },
    /// One of the two Regions was restored alone from an older backup, so no messages pass between them.
    /// KMSInternalException.
    #[error("this Region and {region} have diverged; nothing was changed")]
    RegionsDiverged {
        /// The other Region.
        region: Region,
    },
    /// Another Region could not read the messages of this write. UnsupportedOperationException.
    #[error(
        "this change needs feature level {needed} in every Region that receives it, but {region} {LEVEL_UNCONFIRMED}; \
         nothing was changed. Upgrade and start all nodes of {region}, and try again"
    )]
    RegionBehind {
        /// The other Region.
        region: Region,
        /// The feature level of the messages.
        needed: u32,
    },
    /// The only voter's clock has jumped, and no operator has accepted that. KMSInternalException.
    #[error("key deletion is suspended after a jump of the system clock; nothing was changed")]
    ClockJumpUnconfirmed,
    /// Another Region's state machine rejected the change to its member of the multi-Region key.
    #[error("{region}: {refusal}")]
    RefusedByOtherRegion {
        /// The Region that rejected the change.
        region: Region,
        /// The reason for the rejection.
        refusal: Refusal,
    },

    // Custom key stores.
    /// No custom key store has this ID or name. CustomKeyStoreNotFoundException, without a message.
    #[error("there is no such custom key store")]
    KeyStoreNotFound,
    /// The parameters of a custom key store are incompatible. ValidationException.
    #[error("{why}")]
    KeyStoreParameters {
        /// The explanation for the caller, as a full sentence.
        why: &'static str,
    },
    /// An XKS proxy did not respond correctly while a custom key store was being created or updated.
    #[error("the external key store proxy request failed: {text}")]
    ProxyFailed {
        /// The kind of failure, which selects the API error.
        kind: StoreCheckError,
        /// The API error message.
        text: &'static str,
    },
    /// The external key cannot back a KMS key.
    #[error("the external key cannot be used: {text}")]
    ExternalKeyFailed {
        /// The kind of failure, which selects the API error.
        kind: KeyCheckError,
        /// The API error message.
        text: &'static str,
    },
    /// A request to a custom key store's HSM or XKS proxy failed. KMSInvalidStateException.
    #[error("the request to the custom key store's backend failed: {text}")]
    KeyStoreBackendFailed {
        /// The API error message.
        text: &'static str,
    },
    /// No CloudHSM cluster with this ID is known. CloudHsmClusterNotFoundException.
    #[error("the CloudHSM cluster {id} was not found")]
    ClusterNotFound {
        /// The cluster ID from the request.
        id: String,
    },
    /// No HSM in the cluster responds. CloudHsmClusterNotActiveException.
    #[error("no HSM in the CloudHSM cluster is responding")]
    ClusterNotActive,
    /// Too few HSMs in the cluster respond. CloudHsmClusterInvalidConfigurationException.
    #[error("fewer than two HSMs in the CloudHSM cluster are responding")]
    ClusterTooSmall,
    /// The new cluster's trust anchor differs from that of the custom key store's cluster.
    /// CloudHsmClusterNotRelatedException.
    #[error(
        "the new CloudHSM cluster has a different trust anchor certificate than the custom key store's original \
        cluster"
    )]
    ClusterNotRelated,
    /// The certificate is malformed, or is not the cluster's trust anchor. IncorrectTrustAnchorException.
    #[error(
        "the TrustAnchorCertificate in the request is not the CloudHSM cluster's trust anchor; specify the \
        certificate that the cluster was initialized with"
    )]
    IncorrectTrustAnchor,
    /// External key stores do not generate random bytes. UnsupportedOperationException.
    #[error("an external key store does not generate random bytes")]
    RandomFromExternalStore,
    /// A multi-Region key cannot be in a custom key store. ValidationException.
    #[error("a multi-Region key cannot be in a custom key store")]
    MultiRegionInStore {
        /// The requested origin.
        origin: Origin,
    },

    // The condition of the node or the Region.
    /// The Region's clock can be advanced only in test clusters.
    #[error("the Region's clock can be moved only in test clusters (`test_clock = true` in the topology file)")]
    ClockNotForTests,
    /// The Region's clock would pass [`CLOCK_MAX`](crate::CLOCK_MAX), so it was not advanced.
    #[error(
        "the clock cannot be moved past 9999-12-31T23:59:59Z, which is {} days from its current time",
        left_ms / 86_400_000
    )]
    ClockTooFar {
        /// How far the clock can still be advanced, in milliseconds.
        left_ms: u64,
    },
    /// No quorum responded in time, and nothing was changed. DependencyTimeoutException.
    #[error("a quorum of the Region's nodes did not respond in time; nothing was changed")]
    DependencyTimeout,
    /// Generating an RSA key pair took too long. DependencyTimeoutException.
    #[error("key pair generation did not finish within {seconds} s because the host is too busy; nothing was changed")]
    GenerationTimeout {
        /// The timeout, in seconds.
        seconds: u64,
    },
    /// The command was proposed but no response arrived, so it may still take effect. KMSInternalException, marked as
    /// outcome unknown.
    #[error("the request was forwarded, but no response arrived; it may still take effect")]
    OutcomeUnknown,
    /// This node or Region has stopped accepting such requests. KMSInternalException.
    #[error("{reason}")]
    Stopped {
        /// The explanation for the operator.
        reason: String,
    },
    /// An internal error occurred, and the node's log has the details. KMSInternalException.
    #[error("internal error; see the node's log for details")]
    Internal,
}

impl From<ProposeError> for ServiceError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NoQuorum => Self::DependencyTimeout,
            ProposeError::OutcomeUnknown => Self::OutcomeUnknown,
            ProposeError::MutationsStopped { reason } | ProposeError::Stopped { reason } => Self::Stopped { reason },
        }
    }
}

impl From<ReadError> for ServiceError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoQuorum => Self::DependencyTimeout,
            ReadError::Stopped { reason } => Self::Stopped { reason },
        }
    }
}

impl From<keyrum_crypto::InvalidCiphertext> for ServiceError {
    fn from(_: keyrum_crypto::InvalidCiphertext) -> Self {
        Self::InvalidCiphertext
    }
}

/// Rejects a key spec that the Region's partition does not offer.
pub(crate) fn check_spec_in_region(spec: KeySpec, region: &Region) -> Result<(), ServiceError> {
    if spec.is_offered_in(region.partition()) { Ok(()) } else { Err(ServiceError::SpecNotInRegion { spec }) }
}
