//! Says who determines each condition key, and invents values that lie on both sides of a condition.

use keyrum_authz::matches_wildcards;
use keyrum_types::{DataKeyPairSpec, GrantOperation, KeySpec, MessageType, Region};

use crate::probe::Field;
use crate::rule::Test;

/// Stands for any text that no rule names.
pub(crate) const OTHER: &str = "any-other";

/// Replacements for [`OTHER`], which share no character with it or with each other.
pub(crate) const OTHER_SPELLINGS: [&str; 3] = ["x", "q", "7"];

/// Stands for any account that no rule names.
pub(crate) const OTHER_ACCOUNT: &str = "999999999999";

/// What determines the value of a condition key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The key, the principal or the clock. The authorizer supplies the value.
    Fixed,
    Alias,
    Via,
    SourceArn,
    SourceAccount,
    Context,
    ContextKeys,
    /// A parameter that only some operations have.
    Parameter,
    Attestation,
    /// An account's organization, which Keyrum knows only if an identity file declares it.
    Organization,
    PrincipalTag,
    /// The client or its session, which are the same after a failover.
    Client,
    /// The place from which the client calls. Every unknown key counts as this.
    Location,
}

/// Classifies a lowercase condition key. Source: `tests/authorization/keys.tsv`.
pub(crate) fn origin(key: &str) -> Origin {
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
        _ if ["kms:", "aws:principal", "aws:resource", "aws:requesttag/"]
            .iter()
            .any(|prefix| key.starts_with(prefix)) =>
        {
            Origin::Fixed
        }
        _ => Origin::Location,
    }
}

/// Returns the field that a test reads, if AWS services name their resource in it, as in `aws:s3:arn` or `SecretARN`.
pub(crate) fn resource_field(test: &Test) -> Option<Field> {
    match origin(&test.key) {
        Origin::SourceArn => Some(Field::SourceArn),
        Origin::Context if test.key.contains(":aws:") || test.key.ends_with("arn") => Some(context_field(test)),
        _ => None,
    }
}

/// Returns the field that a test of [`Origin::Context`] reads.
pub(crate) fn context_field(test: &Test) -> Field {
    Field::Context(test.name["kms:EncryptionContext:".len()..].to_owned())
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
        for (index, value) in [(1, region.partition()), (3, region.as_str()), (4, account)] {
            if let Some(part) = parts.get_mut(index).filter(|part| matches_wildcards(part, value)) {
                *part = value;
            }
        }
    }
    parts.join(":").replace('*', OTHER).replace('?', "0")
}

/// Returns request values at and around one value of a condition. The first one matches it.
pub(crate) fn samples(test: &Test, value: &str, region: &Region, accounts: &[String]) -> Vec<String> {
    if test.is("null") {
        Vec::new()
    } else if test.is("bool") {
        vec![value.to_ascii_lowercase(), "true".to_owned(), "false".to_owned()]
    } else if test.is("ipaddress") {
        value.split('/').take(1).map(str::to_owned).collect()
    } else if let (true, Ok(number)) = (test.is("numeric"), value.parse::<i64>()) {
        [0, -1, 1].map(|step| number.saturating_add(step).to_string()).into()
    } else if test.is("ignorecase") {
        vec![value.to_owned(), value.to_uppercase(), value.to_lowercase()]
    } else if test.has_wildcards() {
        accounts.iter().map(|account| instance(value, region, account)).collect()
    } else {
        vec![value.to_owned()]
    }
}

/// Returns whether two patterns may share a text that is an [`instance`] of neither.
pub(crate) fn may_overlap_partly(one: &str, other: &str) -> bool {
    fn ends(pattern: &str) -> (&str, &str) {
        let mut literals = pattern.split(['*', '?']);
        (literals.next().unwrap_or_default(), literals.next_back().unwrap_or_default())
    }
    let includes = |outer: &str, inner: &str| !outer.contains('?') && matches_wildcards(outer, inner);
    let ((start, end), (other_start, other_end)) = (ends(one), ends(other));
    (start.starts_with(other_start) || other_start.starts_with(start))
        && (end.ends_with(other_end) || other_end.ends_with(end))
        && !includes(one, other)
        && !includes(other, one)
}
