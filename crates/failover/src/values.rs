//! Invents request values that meet or miss the conditions of policies, and says where each condition key gets its
//! value. The failover check tries requests with these values in each Region, to find those that only some Regions
//! allow.
//!
//! For example, `kms:encryptioncontext:tenant` comes from the request's encryption context, so its [`origin`] is
//! [`Origin::Context`]. If a `StringLike` condition compares it with `shop-*`, [`samples`] returns `shop-any-other`.
//! The `derive` module builds its requests from such values, and adds [`OTHER`] as a value that does not match.
//!
//! A *rule* is a policy statement or a grant. A *field* is a part of a request that its sender chooses. A parameter
//! named `key` is a condition key, not a KMS key, and [`Origin`] is unrelated to the origin of key material.

use keyrum_authz::matches_wildcards;
use keyrum_types::{DataKeyPairSpec, GrantOperation, KeySpec, MessageType, Region};

use crate::probe::Field;
use crate::rule::Condition;

/// Stands for any text that no rule names.
pub(crate) const OTHER: &str = "any-other";

/// Replacements for [`OTHER`], which share no character with it or with each other. `derive` tries them in case
/// [`OTHER`] matches a pattern such as `*-*` by accident.
pub(crate) const OTHER_SPELLINGS: [&str; 3] = ["x", "q", "7"];

/// Stands for any account that no rule names.
pub(crate) const OTHER_ACCOUNT: &str = "999999999999";

/// What determines the value of a condition key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The KMS key, the principal or the clock. The authorizer supplies the value, so the request cannot vary it.
    Fixed,
    /// The alias by which the request names the key.
    Alias,
    /// The AWS service through which the principal calls.
    Via,
    /// The resource for which a service calls.
    SourceArn,
    /// The account of that resource.
    SourceAccount,
    /// One pair of the encryption context.
    Context,
    /// The names of all pairs of the encryption context.
    ContextKeys,
    /// A parameter that only some operations have.
    Parameter,
    /// The attestation document of a recipient, such as an enclave.
    Attestation,
    /// An account's organization, which Keyrum knows only if an identity file declares it.
    Organization,
    /// A tag of the principal, which a role's session may override.
    PrincipalTag,
    /// The client or its session, which are the same after a failover.
    Client,
    /// The place from which the client calls. Every unknown key counts as this.
    Location,
}

/// Classifies a lowercase condition key. Source: `tests/authorization/keys.tsv`.
pub(crate) fn origin(key: &str) -> Origin {
    const FIXED_PREFIXES: [&str; 4] = ["kms:", "aws:principal", "aws:resource", "aws:requesttag/"];

    match key {
        "kms:requestalias" => Origin::Alias,
        "kms:viaservice" | "aws:viaawsservice" | "aws:calledvia" | "aws:calledviafirst" | "aws:calledvialast" => {
            Origin::Via
        }
        "aws:sourcearn" => Origin::SourceArn,
        "aws:sourceaccount" => Origin::SourceAccount,
        "kms:encryptioncontextkeys" => Origin::ContextKeys,
        "kms:encryptionalgorithm"
        | "kms:signingalgorithm"
        | "kms:macalgorithm"
        | "kms:keyagreementalgorithm"
        | "kms:messagetype"
        | "kms:datakeypairspec"
        | "kms:reencryptonsamekey" => Origin::Parameter,
        "aws:securetransport"
        | "aws:useragent"
        | "aws:sourceidentity"
        | "aws:multifactorauthpresent"
        | "aws:multifactorauthage" => Origin::Client,
        "aws:principalorgid"
        | "aws:principalorgpaths"
        | "aws:resourceorgid"
        | "aws:resourceorgpaths"
        | "aws:sourceorgid"
        | "aws:sourceorgpaths" => Origin::Organization,
        "aws:userid"
        | "aws:username"
        | "aws:requestedregion"
        | "aws:currenttime"
        | "aws:epochtime"
        | "aws:tokenissuetime"
        | "aws:tagkeys" => Origin::Fixed,
        _ if key.starts_with("kms:encryptioncontext:") => Origin::Context,
        _ if key.starts_with("kms:recipientattestation:") => Origin::Attestation,
        _ if key.starts_with("aws:principaltag/") => Origin::PrincipalTag,
        _ if FIXED_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => Origin::Fixed,
        _ => Origin::Location,
    }
}

/// Returns the field that a condition reads, if AWS services name their resource in it: the source ARN, or an
/// encryption context pair such as `aws:s3:arn` or `SecretARN`.
pub(crate) fn resource_field(condition: &Condition) -> Option<Field> {
    match origin(&condition.key) {
        Origin::SourceArn => Some(Field::SourceArn),
        Origin::Context if condition.key.contains(":aws:") || condition.key.ends_with("arn") => {
            Some(context_field(condition))
        }
        _ => None,
    }
}

/// Returns the field that a condition of [`Origin::Context`] reads.
pub(crate) fn context_field(condition: &Condition) -> Field {
    Field::Context(condition.name["kms:EncryptionContext:".len()..].to_owned())
}

/// Returns every value that an operation can give to a key of [`Origin::Parameter`].
pub(crate) fn parameter_values(key: &str, operation: GrantOperation, spec: KeySpec) -> Vec<String> {
    use GrantOperation::*;
    fn names(values: &[impl ToString]) -> Vec<String> {
        values.iter().map(ToString::to_string).collect()
    }

    match (key, operation) {
        (_, GetPublicKey) => Vec::new(),
        ("kms:encryptionalgorithm", Sign | Verify | DeriveSharedSecret) => Vec::new(),
        ("kms:encryptionalgorithm", _) => names(spec.encryption_algorithms()),
        ("kms:signingalgorithm", Sign | Verify) => names(spec.signing_algorithms()),
        ("kms:messagetype", Sign | Verify) => {
            let is_accepted = |kind: &&MessageType| {
                spec.signing_algorithms().iter().any(|algorithm| algorithm.accepts_in_partition(**kind, "aws"))
            };
            names(&Vec::from_iter(MessageType::ALL.iter().filter(is_accepted)))
        }
        ("kms:macalgorithm", _) => names(spec.mac_algorithms()),
        ("kms:keyagreementalgorithm", DeriveSharedSecret) => names(spec.key_agreement_algorithms()),
        ("kms:datakeypairspec", GenerateDataKeyPair | GenerateDataKeyPairWithoutPlaintext) => {
            names(DataKeyPairSpec::ALL)
        }
        ("kms:reencryptonsamekey", ReEncryptFrom | ReEncryptTo) => names(&[true, false]),
        _ => Vec::new(),
    }
}

/// Returns a text that matches a pattern, and as few other patterns as possible. An ARN stays well-formed.
pub(crate) fn instance(pattern: &str, region: &Region, account: &str) -> String {
    let mut parts = Vec::from_iter(pattern.splitn(6, ':'));
    if parts[0] == "arn" {
        if pattern.ends_with('*') {
            parts.resize(6, "*");
        }
        // Use the real partition, Region and account wherever the pattern admits them.
        for (index, value) in [(1, region.partition()), (3, region.as_str()), (4, account)] {
            if let Some(part) = parts.get_mut(index).filter(|part| matches_wildcards(part, value)) {
                *part = value;
            }
        }
    }
    parts.join(":").replace('*', OTHER).replace('?', "0")
}

/// Returns the request values worth trying for one `value` of a condition, such as 5, 4 and 6 for the number 5. The
/// first one matches `value`. A pattern with wildcards yields one [`instance`] for each of `accounts`.
pub(crate) fn samples(condition: &Condition, value: &str, region: &Region, accounts: &[String]) -> Vec<String> {
    if condition.operator_has("null") {
        Vec::new()
    } else if condition.operator_has("bool") {
        vec![value.to_ascii_lowercase(), "true".to_owned(), "false".to_owned()]
    } else if condition.operator_has("ipaddress") {
        value.split('/').take(1).map(str::to_owned).collect()
    } else if condition.operator_has("numeric")
        && let Ok(number) = value.parse::<i64>()
    {
        [0, -1, 1].map(|step| number.saturating_add(step).to_string()).into()
    } else if condition.operator_has("ignorecase") {
        vec![value.to_owned(), value.to_uppercase(), value.to_lowercase()]
    } else if condition.has_wildcards() {
        accounts.iter().map(|account| instance(value, region, account)).collect()
    } else {
        vec![value.to_owned()]
    }
}

/// Returns whether two patterns may share a text that is an [`instance`] of neither, as `a*` and `*z` share `az`.
pub(crate) fn may_overlap_partly(one: &str, other: &str) -> bool {
    /// Returns the texts before a pattern's first wildcard and after its last one.
    fn ends(pattern: &str) -> (&str, &str) {
        let mut literals = pattern.split(['*', '?']);
        (literals.next().unwrap_or_default(), literals.next_back().unwrap_or_default())
    }
    let includes = |outer: &str, inner: &str| !outer.contains('?') && matches_wildcards(outer, inner);

    let (start, end) = ends(one);
    let (other_start, other_end) = ends(other);
    let starts_agree = start.starts_with(other_start) || other_start.starts_with(start);
    let ends_agree = end.ends_with(other_end) || other_end.ends_with(end);
    starts_agree && ends_agree && !includes(one, other) && !includes(other, one)
}
