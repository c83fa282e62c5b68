//! Invents request values that meet or miss the conditions of policies.
//!
//! For example, if a `StringLike` condition compares a value with `shop-*`, [`values_to_try`] returns `shop-any-other`.
//! The `derive` module builds its requests from such values, and adds [`OTHER`] as a value that does not match.
//!
//! A parameter named `key` is a condition key, and not a KMS key.

use keyrum_authz::matches_wildcards;
use keyrum_types::{DataKeyPairSpec, GrantOperation, KeySpec, MessageType, Region};

use crate::rule::Condition;

/// Stands for any text that no rule names.
pub(crate) const OTHER: &str = "any-other";

/// Replacements for [`OTHER`], which share no character with it or with each other. `derive` tries them in case
/// [`OTHER`] matches a pattern such as `*-*` by accident.
pub(crate) const OTHER_SPELLINGS: [&str; 3] = ["x", "q", "7"];

/// Stands for any account that no rule names.
pub(crate) const OTHER_ACCOUNT: &str = "999999999999";

/// Returns every value that an operation can give to a condition key that reads one of its parameters. The list is
/// empty if the operation has no such parameter.
pub(crate) fn parameter_values(key: &str, operation: GrantOperation, spec: KeySpec) -> Vec<String> {
    use GrantOperation::*;
    fn names(values: &[impl ToString]) -> Vec<String> {
        values.iter().map(ToString::to_string).collect()
    }

    // `operation` is one that the KMS key supports. A spec has no algorithms of a kind that it lacks, so `_` suffices
    // for an HMAC key, whose operations all take a MAC algorithm. An RSA spec, in contrast, both encrypts and signs.
    match (key, operation) {
        (_, GetPublicKey | DescribeKey) => Vec::new(),
        ("kms:encryptionalgorithm", Sign | Verify | DeriveSharedSecret) => Vec::new(),
        ("kms:encryptionalgorithm", _) => names(spec.encryption_algorithms()),
        ("kms:signingalgorithm", Sign | Verify) => names(spec.signing_algorithms()),
        ("kms:messagetype", Sign | Verify) => {
            let is_accepted =
                |kind: &&MessageType| spec.signing_algorithms().iter().any(|algorithm| algorithm.accepts(**kind));
            names(&Vec::from_iter(MessageType::ALL.iter().filter(is_accepted)))
        }
        ("kms:macalgorithm", _) => names(spec.mac_algorithms()),
        ("kms:keyagreementalgorithm", DeriveSharedSecret) => names(spec.key_agreement_algorithms()),
        ("kms:encapsulationalgorithm", Encapsulate | Decapsulate) => names(spec.encapsulation_algorithms()),
        ("kms:datakeypairspec", GenerateDataKeyPair | GenerateDataKeyPairWithoutPlaintext) => {
            names(DataKeyPairSpec::ALL)
        }
        ("kms:reencryptonsamekey", ReEncryptFrom | ReEncryptTo) => names(&[true, false]),
        _ => Vec::new(),
    }
}

/// Returns a text that matches a pattern, and as few other patterns as possible. An ARN stays well-formed.
pub(crate) fn matching_text(pattern: &str, region: &Region, account: &str) -> String {
    // An ARN has six segments: `arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE`. A final `*` may stand for several.
    let mut segments = Vec::from_iter(pattern.splitn(6, ':'));
    if segments[0] == "arn" {
        if pattern.ends_with('*') {
            segments.resize(6, "*");
        }
        // Use the real partition, Region and account wherever the pattern admits them.
        for (index, value) in [(1, region.partition()), (3, region.as_str()), (4, account)] {
            if let Some(segment) = segments.get_mut(index).filter(|segment| matches_wildcards(segment, value)) {
                *segment = value;
            }
        }
    }
    segments.join(":").replace('*', OTHER).replace('?', "0")
}

/// Returns the request values worth trying for one `value` of a condition, such as 5, 4 and 6 for the number 5. If
/// there are any, the first one matches `value`, whether or not the operator is negated. A pattern with wildcards
/// yields one [`matching_text`] for each of `accounts`.
pub(crate) fn values_to_try(condition: &Condition, value: &str, region: &Region, accounts: &[String]) -> Vec<String> {
    if condition.operator_has("null") {
        // `Null` tests only whether there is a value, and `derive` tries both cases anyway.
        Vec::new()
    } else if condition.operator_has("bool") {
        vec![value.to_ascii_lowercase(), "true".to_owned(), "false".to_owned()]
    } else if condition.operator_has("ipaddress") {
        // Take the address of a CIDR block, such as `10.0.0.0` of `10.0.0.0/8`.
        value.split('/').take(1).map(str::to_owned).collect()
    } else if condition.operator_has("numeric")
        && let Ok(number) = value.parse::<i64>()
    {
        [0, -1, 1].map(|step| number.saturating_add(step).to_string()).into()
    } else if condition.operator_has("numeric")
        && let Ok(number) = value.parse::<f64>()
    {
        vec![value.to_owned(), (number - 1.0).to_string(), (number + 1.0).to_string()]
    } else if condition.operator_has("ignorecase") {
        vec![value.to_owned(), value.to_uppercase(), value.to_lowercase()]
    } else if condition.has_wildcards() {
        accounts.iter().map(|account| matching_text(value, region, account)).collect()
    } else {
        vec![value.to_owned()]
    }
}

/// Returns whether two patterns may share a text that is the [`matching_text`] of neither, as `a*` and `*z` share `az`.
/// Both patterns have a wildcard. The answer errs toward `true`, because the text between wildcards is ignored.
pub(crate) fn may_overlap_partly(one: &str, other: &str) -> bool {
    /// Returns the texts before a pattern's first wildcard and after its last one.
    fn ends(pattern: &str) -> (&str, &str) {
        let mut literals = pattern.split(['*', '?']);
        (literals.next().unwrap_or_default(), literals.next_back().unwrap_or_default())
    }
    // If `outer` matches the text of `inner`, it matches all that `inner` does. That fails for an `outer` with `?`,
    // which would match a `*` of `inner` as a single character.
    let includes = |outer: &str, inner: &str| !outer.contains('?') && matches_wildcards(outer, inner);

    let (start, end) = ends(one);
    let (other_start, other_end) = ends(other);
    let starts_agree = start.starts_with(other_start) || other_start.starts_with(start);
    let ends_agree = end.ends_with(other_end) || other_end.ends_with(end);
    starts_agree && ends_agree && !includes(one, other) && !includes(other, one)
}
