//! Why an operation was not done: one variant for each situation the API can tell apart.

use keyrum_consensus::{ProposeError, ReadError};
use keyrum_crypto::AttestationError;
use keyrum_state::Refusal;
use keyrum_types::{
    EncryptionAlgorithm, KeySpec, KeyUsage, MessageType, Origin, Region, SigningAlgorithm,
    WrappingAlgorithm, WrappingKeySpec,
};
use keyrum_xks::{KeyTrouble, StoreTrouble};

/// An operation's "no". `server` turns each variant into one API error, whose name the docs here
/// give and whose text is in the service's error reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// What the replicated state answered, or what this node reads from it in the same words:
    /// no such key, wrong state, not authorized, and so on.
    #[error(transparent)]
    Refused(#[from] Refusal),

    /// This node lacks the version of the domain key that a key's material is sealed under.
    /// DependencyTimeoutException.
    #[error("this node does not have version {version} of the domain key")]
    DomainKeyMissing {
        /// Which version.
        version: u32,
    },

    /// The account has made as many calls in this second as it may. ThrottlingException.
    #[error("the account has exceeded its request rate quota")]
    Throttled,
    /// A tag that chooses a key's id or material, and cannot be meant. ValidationException.
    #[error("{why}")]
    CustomTag {
        /// What is wrong with it.
        why: String,
    },
    /// The id that a caller chose is a key's. AlreadyExistsException.
    #[error("key {arn} already exists")]
    CustomIdTaken {
        /// That key's ARN.
        arn: String,
    },

    // How the request names a key.
    /// Neither a key id, an ARN nor an alias. NotFoundException.
    #[error("{text:?} is not a valid key identifier")]
    InvalidKeyId {
        /// As the caller wrote it.
        text: String,
    },
    /// A key ARN whose last part is no key id. NotFoundException, with another text.
    #[error("the key id {text:?} in the ARN is not valid")]
    InvalidKeyIdInArn {
        /// The id as the caller wrote it.
        text: String,
    },
    /// An ARN of another Region than the one that answers. NotFoundException.
    #[error("the ARN belongs to Region {region:?}")]
    OtherRegion {
        /// The Region as the caller wrote it.
        region: String,
    },
    /// A well-formed name that no key has, such as an upper-case UUID. NotFoundException.
    #[error("key {arn} does not exist")]
    KeyNotFound {
        /// The key's ARN, built from what the caller wrote.
        arn: String,
    },
    /// No alias of that name. NotFoundException.
    #[error("alias {arn} is not found")]
    AliasNotFound {
        /// The alias's ARN, built from what the caller wrote.
        arn: String,
    },
    /// An alias where only a key id or a key ARN is taken. InvalidArnException.
    #[error("aliases are not supported for this operation")]
    AliasNotSupported,
    /// An alias as the target of an alias. ValidationException.
    #[error("aliases must refer to keys, not aliases")]
    AliasAsTarget,
    /// Begins like an ARN but is none of a key or alias. NotFoundException.
    #[error("{text:?} is not the ARN of a key or an alias")]
    MalformedArn {
        /// As the caller wrote it.
        text: String,
    },
    /// An ARN whose account is no number. AccessDeniedException, as for a key of another account.
    #[error("the ARN's account id is not valid")]
    NoSuchAccount,
    /// An ARN of another account on an operation for one's own account only.
    #[error("this operation cannot be called cross account")]
    CrossAccount,

    // Names of aliases.
    /// An alias name without `alias/`. ValidationException.
    #[error("an alias must start with alias/")]
    AliasPrefix,
    /// An alias name with characters it may not have, or nothing after `alias/`.
    /// ValidationException.
    #[error("{alias:?} contains invalid characters for an alias")]
    AliasCharacters {
        /// The name as the caller wrote it.
        alias: String,
    },

    // Parameters. All are ValidationException unless they say otherwise.
    /// Both the key spec and its deprecated name.
    #[error("KeySpec and the deprecated CustomerMasterKeySpec cannot both be specified")]
    SpecGivenTwice,
    /// No usage for a key whose spec has none by default.
    #[error("KeyUsage is required for all keys except symmetric encryption keys")]
    UsageRequired,
    /// The usage is not one of the spec's.
    #[error("usage {usage} is not compatible with spec {spec}")]
    UsageNotForSpec {
        /// What was asked.
        usage: KeyUsage,
        /// What was asked.
        spec: KeySpec,
    },
    /// Material of this spec cannot come from that origin.
    #[error("spec {spec} is not supported for origin {origin}")]
    SpecNotForOrigin {
        /// What was asked.
        spec: KeySpec,
        /// What was asked.
        origin: Origin,
    },
    /// The spec exists only in other Regions. UnsupportedOperationException.
    /// Deviation: the real service's code and text are not published; these are CreateKey's for what
    /// a Region lacks, as far as they are known.
    #[error("spec {spec} is not supported in this Region")]
    SpecNotInRegion {
        /// What was asked.
        spec: KeySpec,
    },
    /// Origin, custom key store and external key id do not fit together.
    #[error("the origin is not compatible with the given custom key store or external key")]
    OriginNotForStore,
    /// The waiting period is outside 7 to 30 days.
    #[error("the waiting period before key deletion must be 7 to 30 days")]
    WaitingDaysOutOfRange,
    /// Neither or both of a data key's spec and length.
    #[error("exactly one of NumberOfBytes and KeySpec must be specified")]
    DataKeySize,
    /// GenerateRandom without a length.
    #[error("NumberOfBytes is required")]
    NumberOfBytesRequired,
    /// Decrypt with an asymmetric algorithm or without looking at the ciphertext, and no key id.
    #[error("a key id is required")]
    KeyIdRequired,
    /// ReEncrypt without a source key where one is needed.
    #[error("a source key id is required")]
    SourceKeyIdRequired,
    /// Decrypt or ReEncrypt without a ciphertext. In the grammar of model constraints.
    #[error("a ciphertext is required")]
    CiphertextRequired,
    /// The ciphertext is to be ignored, but the request is no dry run.
    #[error("DryRunModifiers can be used only with DryRun")]
    IgnoreCiphertextWithoutDryRun,
    /// The encryption context has an empty name or value, or is too long.
    #[error("the encryption context has an empty key or value, or is too large")]
    InvalidContext,
    /// A choice of material for a key that has one only.
    #[error("IncludeKeyMaterial is valid only for symmetric keys")]
    IncludeMaterialOfAsymmetric,
    /// A marker that this operation did not give for the same filter. InvalidMarkerException.
    #[error("the pagination marker is not valid for this operation")]
    InvalidMarker,
    /// A marker that ListResourceTags never gave; it repeats it.
    #[error("the pagination marker {marker:?} is not valid for this operation")]
    InvalidTagMarker {
        /// As the caller sent it.
        marker: String,
    },

    /// A character that tags cannot have. TagException.
    #[error("a tag contains an invalid character")]
    TagCharacters,

    // Policies.
    /// No policy of that name. NotFoundException.
    #[error("no such policy exists")]
    NoSuchPolicy,
    /// The `AWS_RAM` policy is not the caller's to change. ValidationException.
    #[error("the AWS_RAM policy can only be managed by the RAM service")]
    RamPolicy,
    /// A policy name other than `default`. ValidationException.
    #[error("the name of a key policy must be default")]
    PolicyName,

    // Use of keys.
    /// The key is not for this operation. InvalidKeyUsageException.
    #[error("key {arn} has usage {usage}, which is not valid for {operation}")]
    UsageNotForOperation {
        /// Which key.
        arn: String,
        /// What it is for.
        usage: KeyUsage,
        /// The API operation's name.
        operation: &'static str,
    },
    /// The algorithm is not one of the key's. InvalidKeyUsageException.
    #[error("algorithm {algorithm} is incompatible with spec {spec}")]
    AlgorithmNotForSpec {
        /// The API's name of what was asked.
        algorithm: &'static str,
        /// The key's spec.
        spec: KeySpec,
    },
    /// Data keys come from symmetric keys only. InvalidKeyUsageException.
    #[error("a data key cannot be generated with an asymmetric key")]
    DataKeyFromAsymmetric,
    /// Data key pairs, too. InvalidKeyUsageException.
    #[error("a data key pair cannot be generated with an asymmetric key")]
    DataKeyPairFromAsymmetric,
    /// The plaintext does not fit the key's modulus or the algorithm's bound. ValidationException.
    #[error(
        "with algorithm {algorithm} and spec {spec}, the plaintext must have at most {bytes_max} bytes"
    )]
    PlaintextTooLong {
        /// What was asked.
        algorithm: EncryptionAlgorithm,
        /// The key's spec.
        spec: KeySpec,
        /// The most it takes, in bytes.
        bytes_max: usize,
    },
    /// No algorithm of the key takes messages of this type. ValidationException.
    #[error("message type {message_type} is incompatible with spec {spec}")]
    MessageTypeNotForSpec {
        /// What was asked.
        message_type: MessageType,
        /// The key's spec.
        spec: KeySpec,
    },
    /// The algorithm takes no messages of this type. ValidationException.
    #[error("message type {message_type} is incompatible with algorithm {algorithm}")]
    MessageTypeNotForAlgorithm {
        /// What was asked.
        message_type: MessageType,
        /// What was asked.
        algorithm: SigningAlgorithm,
    },
    /// The digest is not as long as the algorithm's. ValidationException.
    #[error("the digest has the wrong length for algorithm {algorithm}")]
    DigestLength {
        /// What was asked.
        algorithm: SigningAlgorithm,
    },
    /// An external mu that is not 64 bytes long. ValidationException.
    #[error("the EXTERNAL_MU message has the wrong length for algorithm {algorithm}")]
    MuLength {
        /// What was asked.
        algorithm: SigningAlgorithm,
    },
    /// Not this key's signature of this message. KMSInvalidSignatureException, no message.
    #[error("the signature is invalid")]
    InvalidSignature,
    /// Not this key's MAC of this message. KMSInvalidMacException, no message.
    #[error("the MAC is invalid")]
    InvalidMac,
    /// No public key that the key can agree with: another form or curve, or not on the curve.
    /// ValidationException, no message.
    #[error("the public key is not valid for key agreement with this key")]
    InvalidPeerKey,
    /// An encryption context with an asymmetric key. ValidationException.
    #[error("an encryption context is valid only for symmetric keys")]
    ContextWithAsymmetric,
    /// Damaged, made elsewhere, or with another context. InvalidCiphertextException, no message.
    #[error("the ciphertext is invalid")]
    InvalidCiphertext,
    /// An encapsulated secret that no key of this spec can have made. InvalidCiphertextException.
    #[error("with spec {spec}, an encapsulated secret must have {expected} bytes, not {bytes}")]
    EncapsulationLength {
        /// The key's spec.
        spec: KeySpec,
        /// How many it has, in bytes.
        expected: usize,
        /// How many came.
        bytes: usize,
    },
    /// The key named is not the one that made the ciphertext. IncorrectKeyException.
    #[error("the specified key cannot decrypt this ciphertext")]
    IncorrectKey,
    /// A recipient without a document or an algorithm. ValidationException, in the grammar of model
    /// constraints.
    #[error("the Recipient parameter requires both KeyEncryptionAlgorithm and AttestationDocument")]
    RecipientIncomplete {
        /// Whether it has a document.
        document_given: bool,
    },
    /// Not an attestation document of an enclave that is trusted here, or too old.
    /// ValidationException.
    ///
    /// Deviation: the real service's code and text are not published.
    #[error("the attestation document was not accepted: {0}")]
    Attestation(#[from] AttestationError),
    /// Nothing that an id of a grant can be. InvalidGrantIdException.
    #[error("a grant id must have 64 lower-case hex digits")]
    InvalidGrantId,
    /// Parameters of an operation on grants that do not go together, or a constraint that is too long.
    /// ValidationException.
    #[error("{why}")]
    GrantParameters {
        /// What is wrong, as a sentence.
        why: &'static str,
    },
    /// The ARN of nothing that can be a principal. InvalidArnException.
    #[error("{arn:?} is not the ARN of a principal")]
    PrincipalMalformed {
        /// As the caller wrote it.
        arn: String,
    },
    /// The ARN of a principal that does not exist. InvalidArnException.
    #[error("there is no principal {arn:?}")]
    PrincipalUnknown {
        /// As the caller wrote it.
        arn: String,
    },
    /// A principal's unique id that nobody has. InvalidArnException.
    #[error("{member} does not refer to a valid principal")]
    PrincipalIdUnknown {
        /// The API's name of the member it stands in.
        member: &'static str,
    },
    /// ListRetirableGrants for a principal that is not there. NotFoundException.
    #[error("there is no principal {id:?}")]
    RetiringPrincipalNotFound {
        /// As the caller wrote it.
        id: String,
    },
    /// A key id where only a key ARN is taken. NotFoundException.
    #[error("{text:?} is not a key ARN")]
    KeyArnRequired {
        /// As the caller wrote it.
        text: String,
    },
    /// A grant token that no grant has, where the grant is to be ended. InvalidGrantTokenException.
    #[error("a grant token is not valid")]
    InvalidGrantToken,
    /// Everything else was right, and the caller wanted to know only that.
    /// DryRunOperationException.
    #[error("the request would have succeeded, but it is a dry run")]
    DryRun,

    // Imported material.
    /// No date at which the material expires, though it shall. ValidationException.
    #[error("ValidTo is required for imported key material that expires")]
    ValidToRequired,
    /// A date, though the material shall not expire. ValidationException.
    #[error("ValidTo is not allowed for imported key material that does not expire")]
    ValidToForbidden,
    /// Material of this spec is not wrapped that way. ValidationException.
    #[error(
        "wrapping algorithm {algorithm} with wrapping key spec {wrapping} cannot be used to import key material \
        of spec {spec}"
    )]
    WrappingNotForSpec {
        /// What was asked.
        algorithm: WrappingAlgorithm,
        /// What was asked.
        wrapping: WrappingKeySpec,
        /// The key's spec.
        spec: KeySpec,
    },
    /// Damaged, or another key's. InvalidImportTokenException, no message.
    #[error("the import token does not belong to this key")]
    InvalidImportToken,
    /// Older than a day. ExpiredImportTokenException, no message.
    #[error("the import token has expired")]
    ExpiredImportToken,

    // Families of multi-Region keys.
    /// A replica in a Region of another partition. ValidationException.
    #[error("the replica Region is not in the same partition as the primary Region")]
    OtherPartition,
    /// A Region that this cluster does not have. ValidationException.
    #[error("the cluster has no Region {region:?}")]
    RegionNotInCluster {
        /// As the caller wrote it.
        region: String,
    },
    /// The other Region did not answer, so nothing was begun. DependencyTimeoutException.
    #[error("Region {region} is not responding; nothing was changed")]
    RegionUnreachable {
        /// Which.
        region: Region,
    },
    /// One of the two was put back from an older copy by itself, so nothing that one tells the other arrives.
    /// KMSInternalException.
    #[error("this Region and {region} have diverged; nothing was changed")]
    RegionsDisagree {
        /// The other one.
        region: Region,
    },
    /// The only voter's clock has jumped, and no operator has accepted that. KMSInternalException.
    #[error("key deletion is suspended after a jump of the system clock; nothing was changed")]
    ClockJumpUnconfirmed,
    /// What another Region's log answered about its member of the family.
    #[error("{region}: {refusal}")]
    RefusedElsewhere {
        /// Which Region.
        region: Region,
        /// Why.
        refusal: Refusal,
    },

    // Custom key stores.
    /// No custom key store of that id or name. CustomKeyStoreNotFoundException, no message.
    #[error("there is no such custom key store")]
    KeyStoreNotFound,
    /// What was said of a custom key store does not fit together. ValidationException.
    #[error("{why}")]
    KeyStoreParameters {
        /// What is wrong, as a sentence.
        why: &'static str,
    },
    /// A proxy did not answer as it must when a custom key store was made or changed.
    #[error("the external key store proxy request failed: {text}")]
    ProxyFailed {
        /// Which error it is.
        trouble: StoreTrouble,
        /// What the API tells.
        text: &'static str,
    },
    /// An external key cannot be a KMS key's.
    #[error("the external key cannot be used: {text}")]
    ExternalKeyFailed {
        /// Which error it is.
        trouble: KeyTrouble,
        /// What the API tells.
        text: &'static str,
    },
    /// What is behind a custom key store did not do what was asked. KMSInvalidStateException.
    #[error("the request to the custom key store's backend failed: {text}")]
    OutsideFailed {
        /// What the API tells.
        text: &'static str,
    },
    /// No cluster of that id is known here. CloudHsmClusterNotFoundException.
    #[error("the CloudHSM cluster {id} was not found")]
    ClusterNotFound {
        /// Which.
        id: String,
    },
    /// No HSM of a cluster answers. CloudHsmClusterNotActiveException.
    #[error("no HSM in the CloudHSM cluster is responding")]
    ClusterNotActive,
    /// A cluster has too few HSMs that answer. CloudHsmClusterInvalidConfigurationException.
    #[error("fewer than two HSMs in the CloudHSM cluster are responding")]
    ClusterTooSmall,
    /// Another cluster than a custom key store's has another trust anchor. CloudHsmClusterNotRelatedException.
    #[error(
        "the new CloudHSM cluster has a different trust anchor certificate than the custom key store's original \
        cluster"
    )]
    ClusterNotRelated,
    /// The certificate is none, or not the cluster's. IncorrectTrustAnchorException.
    #[error(
        "the TrustAnchorCertificate in the request is not the CloudHSM cluster's trust anchor; specify the \
        certificate that the cluster was initialized with"
    )]
    IncorrectTrustAnchor,
    /// Key managers behind proxies give no random bytes. UnsupportedOperationException.
    #[error("an external key store does not generate random bytes")]
    NoRandomOfProxy,
    /// A multi-Region key in a custom key store. UnsupportedOperationException.
    #[error("a multi-Region key cannot be in a custom key store")]
    MultiRegionInStore,

    // What cannot be done now.
    /// The Region's clock may be moved in test clusters only.
    #[error(
        "the Region's clock can be moved only in test clusters (`test_clock = true` in the topology file)"
    )]
    ClockNotForTests,
    /// The Region's clock would pass [`CLOCK_MAX`](crate::CLOCK_MAX); nothing was moved.
    #[error(
        "the clock cannot be moved past 9999-12-31T23:59:59Z, which is {} days from its current time",
        left_ms / 86_400_000
    )]
    ClockTooFar {
        /// How far it can still be moved, in milliseconds.
        left_ms: u64,
    },
    /// No quorum answered in time and nothing was changed. DependencyTimeoutException.
    #[error("a quorum of the Region's nodes did not respond in time; nothing was changed")]
    DependencyTimeout,
    /// A key pair's primes were not found in time. DependencyTimeoutException.
    #[error(
        "key pair generation did not finish within {seconds} s because the host is too busy; nothing was changed"
    )]
    GenerationTimeout {
        /// How long was looked.
        seconds: u64,
    },
    /// The request was proposed and no answer came: it may still take effect.
    /// KMSInternalException, with the outcome marked unknown.
    #[error("the request was forwarded, but no response arrived; it may still take effect")]
    OutcomeUnknown,
    /// This node or Region takes no such request now. KMSInternalException.
    #[error("{reason}")]
    Stopped {
        /// Why, for the operator.
        reason: String,
    },
    /// A fault of this node, told in its log. KMSInternalException.
    #[error("internal error; see the node's log for details")]
    Internal,
}

impl From<ProposeError> for ServiceError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NoQuorum => Self::DependencyTimeout,
            ProposeError::OutcomeUnknown => Self::OutcomeUnknown,
            ProposeError::MutationsStopped { reason } | ProposeError::Stopped { reason } => {
                Self::Stopped { reason }
            }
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

/// Refuses what a Region of this partition does not offer.
pub(crate) fn spec_in_region(spec: KeySpec, region: &Region) -> Result<(), ServiceError> {
    match spec.is_offered_in(region.partition()) {
        true => Ok(()),
        false => Err(ServiceError::SpecNotInRegion { spec }),
    }
}
