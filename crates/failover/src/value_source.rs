//! Classifies IAM condition keys by where their values come from, which decides how the failover check varies them.
//!
//! For example, `kms:encryptioncontext:tenant` comes from a pair of the request's encryption context, so the check
//! tries requests with different pairs. `kms:keyspec` comes from the authorizer, and no request can change it.
//!
//! A parameter named `key` is a condition key, and not a KMS key.

use std::collections::HashSet;
use std::sync::LazyLock;

use crate::probe::Field;
use crate::rule::Condition;

/// What determines the value of a condition key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueSource {
    /// The KMS key, the principal or the clock. The authorizer supplies the value, so the request cannot vary it.
    Authorizer,
    /// The alias by which the request names the key.
    RequestAlias,
    /// The AWS service through which the principal calls.
    ViaService,
    /// The resource for which a service calls.
    SourceArn,
    /// The account of that resource.
    SourceAccount,
    /// One pair of the encryption context.
    ContextPair,
    /// The names of all pairs of the encryption context.
    ContextPairNames,
    /// A parameter that only some operations have.
    OperationParameter,
    /// A parameter of CreateGrant, or whether a service makes that call.
    GrantParameter,
    /// The attestation document of a recipient, such as an enclave.
    Attestation,
    /// An account's organization, which Keyrum knows only if an identity file or a state describes it.
    Organization,
    /// A tag of the principal, which a role's session may override.
    PrincipalTag,
    /// The client or its session, which are the same after a failover.
    ClientSession,
    /// The instance, function or build whose role makes the call. A failover replaces it with another of its kind, so a
    /// request keeps the key, but not its value.
    Workload,
    /// The place from which the client calls. Every unknown key counts as this.
    ClientLocation,
}

/// Classifies a lowercase condition key.
pub(crate) fn value_source(key: &str) -> ValueSource {
    const AUTHORIZER_PREFIXES: [&str; 4] = ["kms:", "aws:principal", "aws:resource", "aws:requesttag/"];

    match key {
        "kms:requestalias" => ValueSource::RequestAlias,
        "kms:viaservice" | "aws:viaawsservice" | "aws:calledvia" | "aws:calledviafirst" | "aws:calledvialast" => {
            ValueSource::ViaService
        }
        "aws:sourcearn" => ValueSource::SourceArn,
        "aws:sourceaccount" => ValueSource::SourceAccount,
        "kms:encryptioncontextkeys" => ValueSource::ContextPairNames,
        "kms:encryptionalgorithm"
        | "kms:signingalgorithm"
        | "kms:macalgorithm"
        | "kms:keyagreementalgorithm"
        | "kms:encapsulationalgorithm"
        | "kms:messagetype"
        | "kms:datakeypairspec"
        | "kms:reencryptonsamekey" => ValueSource::OperationParameter,
        "aws:securetransport"
        | "aws:useragent"
        | "aws:sourceidentity"
        | "aws:multifactorauthpresent"
        | "aws:multifactorauthage"
        | "aws:assumedroot"
        | "aws:federatedprovider"
        | "aws:referer"
        | "aws:viaawsmcpservice"
        | "aws:ismcpserviceaction"
        | "aws:calledviaawsmcp"
        | "ec2:roledelivery"
        | "glue:roleassumedby"
        | "glue:credentialissuingservice"
        | "identitystore:userid" => ValueSource::ClientSession,
        "aws:ec2instancesourcevpc"
        | "aws:ec2instancesourceprivateipv4"
        | "aws:chatbotsourcearn"
        | "aws:signinsessionarn"
        | "codebuild:buildarn"
        | "codebuild:projectarn"
        | "ec2:sourceinstancearn"
        | "lambda:sourcefunctionarn"
        | "ssm:sourceinstancearn" => ValueSource::Workload,
        "aws:principalorgid"
        | "aws:principalorgpaths"
        | "aws:resourceorgid"
        | "aws:resourceorgpaths"
        | "aws:sourceorgid"
        | "aws:sourceorgpaths" => ValueSource::Organization,
        "aws:userid"
        | "aws:username"
        | "aws:requestedregion"
        | "aws:currenttime"
        | "aws:epochtime"
        | "aws:tokenissuetime"
        | "aws:tagkeys" => ValueSource::Authorizer,
        _ if key.starts_with("kms:encryptioncontext:") => ValueSource::ContextPair,
        // AWS may give such a key any value, so it must not count as absent.
        _ if !is_known(key) => ValueSource::ClientLocation,
        _ if key.starts_with("kms:grant") || key.starts_with("kms:retiring") => ValueSource::GrantParameter,
        _ if key.starts_with("kms:recipientattestation") => ValueSource::Attestation,
        _ if key.starts_with("aws:principaltag/") => ValueSource::PrincipalTag,
        // This arm must follow those above, whose prefixes are special cases of these.
        _ if AUTHORIZER_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => ValueSource::Authorizer,
        _ => ValueSource::ClientLocation,
    }
}

/// Returns whether `condition_keys.tsv` lists a lowercase condition key. An entry that ends with `/` or `:` stands for
/// all keys that start with it.
fn is_known(key: &str) -> bool {
    static KEYS: LazyLock<HashSet<String>> = LazyLock::new(|| {
        let rows = include_str!("condition_keys.tsv").lines().skip(1);
        rows.filter_map(|row| row.split('\t').next()).map(str::to_ascii_lowercase).collect()
    });
    KEYS.contains(key) || key.match_indices(['/', ':']).any(|(index, _)| KEYS.contains(&key[..=index]))
}

/// Returns whether a failover can change the result of a condition, because the client then runs elsewhere.
pub(crate) fn tests_location(condition: &Condition) -> bool {
    match value_source(&condition.key) {
        ValueSource::Workload => !condition.operator_has("null"),
        source => source == ValueSource::ClientLocation,
    }
}

/// Returns whether a lowercase condition key can have different values for the principals of one account.
pub(crate) fn is_caller_attribute(key: &str) -> bool {
    matches!(key, "aws:principalarn" | "aws:principaltype" | "aws:userid" | "aws:username" | "aws:tokenissuetime")
        || key.starts_with("aws:principaltag/")
}

/// Returns whether a lowercase condition key has another value tomorrow.
pub(crate) fn is_time(key: &str) -> bool {
    matches!(key, "aws:currenttime" | "aws:epochtime" | "aws:tokenissuetime")
}

/// Returns the field that a condition reads, if AWS services name their resource in it: the source ARN, or an
/// encryption context pair such as `aws:s3:arn` or `SecretARN`.
pub(crate) fn resource_field(condition: &Condition) -> Option<Field> {
    match value_source(&condition.key) {
        ValueSource::SourceArn => Some(Field::SourceArn),
        ValueSource::ContextPair if condition.key.contains(":aws:") || condition.key.ends_with("arn") => {
            Some(context_field(condition))
        }
        _ => None,
    }
}

/// Returns the field that a condition of [`ValueSource::ContextPair`] reads. The pair's name keeps its case, because it
/// comes from `condition.name`, the key as the policy spells it, and not from the lowercase `condition.key`.
pub(crate) fn context_field(condition: &Condition) -> Field {
    Field::ContextPair(condition.name["kms:EncryptionContext:".len()..].to_owned())
}
