//! Validates the options of a role session, and adds those that it inherits from the previous session of a role chain.
//!
//! Source: AWS STS API Reference, AssumeRole; IAM User Guide, "Pass session tags in AWS STS".

use keyrum_authz::{Policy, PolicyKind};
use keyrum_state::{Caller, State};
use keyrum_types::{AccountId, account_of};

use super::{AssumeRoleInput, StsError, check_length, check_name_characters, constraint_violation};
use crate::identities::SessionOptions;
use crate::operations::tag::VALID_TAG_TEXT;

/// The maximum length of a session policy, in characters.
const POLICY_CHARS_MAX: usize = 2_048;
const POLICY_ARNS_MAX: usize = 10;
const TAGS_MAX: usize = 50;
const TAG_NAME_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;

/// Validates the options that a request sets.
pub(super) fn requested(input: &AssumeRoleInput) -> Result<SessionOptions, StsError> {
    let policy = checked_policy(input.policy.as_deref())?;
    let tags = checked_tags(&input.tags)?;
    if let Some(name) = &input.source_identity {
        check_length("sourceIdentity", name, 2..=256)?;
        check_name_characters("sourceIdentity", name)?;
    }

    check_count("policyArns", input.policy_arns.len(), POLICY_ARNS_MAX)?;
    for (arn, number) in input.policy_arns.iter().zip(1..) {
        check_length(&format!("policyArns.{number}.member.arn"), arn, 20..=2048)?;
    }

    check_count("transitiveTagKeys", input.transitive_tag_keys.len(), TAGS_MAX)?;
    let transitive_keys = input.transitive_tag_keys.iter().map(|key| {
        let missing = "The specified transitive tag key must be included in the requested tags.";
        let name = find_tag(&tags, key).ok_or(StsError::InvalidParameter(missing))?;
        Ok(name.to_owned())
    });

    Ok(SessionOptions {
        policies: policy.map(str::to_owned).into_iter().collect(),
        source_identity: input.source_identity.clone(),
        transitive_keys: transitive_keys.collect::<Result<_, StsError>>()?,
        policy_arns: input.policy_arns.clone(),
        tags,
        padding: 0,
    })
}

/// Adds the source identity and the transitive tags of the caller's own session, which a request cannot change.
pub(super) fn inherit(options: &mut SessionOptions, caller: &Caller) -> Result<(), StsError> {
    if let Some(inherited) = caller.source_identity()
        && *options.source_identity.get_or_insert_with(|| inherited.to_owned()) != inherited
    {
        let message = "The source identity is already set for this assume role session";
        return Err(StsError::Validation(message.to_owned()));
    }
    for [key, value] in caller.transitive_tags() {
        if find_tag(&options.tags, key).is_some() {
            return Err(StsError::InvalidParameter(
                "One of the specified transitive tag keys can't be set because it conflicts with a transitive tag key \
                 from the calling session.",
            ));
        }
        options.tags.push((key.clone(), value.clone()));
        options.transitive_keys.push(key.clone());
    }
    check_count("tags", options.tags.len(), TAGS_MAX)
}

/// Checks that each managed session policy exists, and belongs to AWS or to the role's account.
pub(super) fn check_policy_arns(state: &State, account: AccountId, options: &SessionOptions) -> Result<(), StsError> {
    let account = account.to_string();
    let is_usable = |arn: &str| {
        let owner = account_of(arn).unwrap_or_default();
        (owner == "aws" || owner == account) && state.managed_policy_document(arn).is_some()
    };
    match options.policy_arns.iter().find(|arn| !is_usable(arn)) {
        Some(arn) => Err(StsError::NoSuchPolicy(arn.clone())),
        None => Ok(()),
    }
}

/// Returns the spelling that `tags` use for a key. Tag keys are case-insensitive.
fn find_tag<'t>(tags: &'t [(String, String)], key: &str) -> Option<&'t str> {
    let key = key.to_lowercase();
    let mut names = tags.iter().map(|(name, _)| name.as_str());
    names.find(|name| name.to_lowercase() == key)
}

fn check_count(member: &str, count: usize, max: usize) -> Result<(), StsError> {
    if count <= max {
        return Ok(());
    }
    let constraint = format!("have length less than or equal to {max}");
    Err(constraint_violation(&format!("{count} {member}"), member, &constraint))
}

fn checked_policy(policy: Option<&str>) -> Result<Option<&str>, StsError> {
    let Some(policy) = policy else {
        return Ok(None);
    };
    check_length("policy", policy, 1..=POLICY_CHARS_MAX)?;
    if !policy.chars().all(|c| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{ff}')) {
        let constraint = r"satisfy regular expression pattern: [\u0009\u000A\u000D\u0020-\u00FF]+";
        return Err(constraint_violation(policy, "policy", constraint));
    }
    Policy::parse(policy, PolicyKind::Session)
        .map_err(|malformed| StsError::MalformedPolicy(malformed.located_in(policy)))?;
    Ok(Some(policy))
}

/// Validates the number, lengths, characters and uniqueness of session tags, and returns a copy of them.
fn checked_tags(tags: &[(String, String)]) -> Result<Vec<(String, String)>, StsError> {
    check_count("tags", tags.len(), TAGS_MAX)?;

    let mut names: Vec<String> = Vec::new();
    for (at, (name, value)) in tags.iter().enumerate() {
        let member = |field: &str| format!("tags.{}.member.{field}", at + 1);
        check_length(&member("key"), name, 1..=TAG_NAME_CHARS_MAX)?;
        check_length(&member("value"), value, 0..=TAG_VALUE_CHARS_MAX)?;

        for (field, text) in [("key", name), ("value", value)] {
            if !VALID_TAG_TEXT.is_match(text) {
                let constraint = "satisfy regular expression pattern: [\\p{L}\\p{Z}\\p{N}_.:/=+\\-@]*";
                return Err(constraint_violation(text, &member(field), constraint));
            }
        }

        let folded = name.to_lowercase();
        if folded.starts_with("aws:") {
            let constraint = "not begin with aws:";
            return Err(constraint_violation(name, &member("key"), constraint));
        }
        if names.contains(&folded) {
            return Err(StsError::Validation(
                "Duplicate tag keys found. Please note that Tag keys are case insensitive.".to_owned(),
            ));
        }
        names.push(folded);
    }
    Ok(tags.to_vec())
}

/// Returns the percentage of the allowed size that the session policy and tags use.
///
/// Deviation: AWS packs them in a format that is not published. Keyrum counts their characters, and allows twice the
/// maximum length of a session policy.
pub(super) fn packed_percent(options: &SessionOptions) -> Result<Option<u32>, StsError> {
    let tags = options.tags.iter().flat_map(|(name, value)| [name, value]);
    let texts = (options.policies.iter().chain(&options.policy_arns)).chain(tags);
    let characters: usize = texts.map(|text| text.chars().count()).sum();
    if characters == 0 {
        return Ok(None);
    }
    let percent = (characters * 100).div_ceil(2 * POLICY_CHARS_MAX);
    match u32::try_from(percent) {
        Ok(percent) if percent <= 100 => Ok(Some(percent)),
        _ => Err(StsError::TooLarge(format!(
            "Packed size of session policy and session tags consumes {percent}% of allotted space."
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a session tag with a character outside AWS's pattern, such as a combining mark or a line break.
    #[test]
    fn session_tags_follow_the_pattern_of_aws() {
        for (value, is_valid) in [("é 鍵\u{a0}٣", true), ("e\u{301}", false), ("\u{915}\u{93f}", false), ("a\n", false)]
        {
            assert_eq!(checked_tags(&[("team".to_owned(), value.to_owned())]).is_ok(), is_valid, "{value:?}");
        }
    }
}
