//! Extracts key IDs, aliases and other fields from the requests, responses and error messages of calls.
//!
//! Key IDs and aliases are returned *qualified*, which means with their account (see [`Scope::qualify`]).

use keyrum_types::{ArnParts, Operation, account_of, last_field_of};
use serde_json::Value;

use crate::experiment::{Call, DEFAULT_ACCOUNT, Experiment, Outcome};

/// The key ID or alias that a `KeyId` parameter refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyIdentifier {
    Key(String),
    Alias(String),
}

/// The Region and account in which a call's bare key IDs and alias names are resolved.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scope<'c> {
    pub(crate) region: &'c str,
    pub(crate) account: &'c str,
}

impl<'c> Scope<'c> {
    /// Returns the scope of a call: the caller's account, unless `KeyId` is an ARN in another account.
    pub(crate) fn of(call: &'c Call) -> Self {
        let arn_account = string_field(&call.input, "KeyId").and_then(account_of_arn);
        Self { region: &call.region, account: arn_account.unwrap_or(call.account()) }
    }

    /// Returns the name by which the checkers know a key ID or alias of this account. Two accounts can use the same
    /// name, so the result ends with `@ACCOUNT` unless the account is the default one.
    pub(crate) fn qualify(self, name: &str) -> String {
        match self.account {
            DEFAULT_ACCOUNT => name.to_owned(),
            account => format!("{name}@{account}"),
        }
    }
}

/// Returns the account of a name that [`Scope::qualify`] returned.
pub(crate) fn account_of_name(name: &str) -> &str {
    name.rsplit_once('@').map_or(DEFAULT_ACCOUNT, |(_, account)| account)
}

/// Parses a key ID, an alias or the ARN of either. Returns `None` if the text is malformed, or an ARN in another
/// Region.
pub(crate) fn parse_identifier(text: &str, scope: Scope<'_>) -> Option<KeyIdentifier> {
    let (scope, resource) = if text.starts_with("arn:") {
        let arn = ArnParts::parse(text).filter(|arn| arn.region == scope.region)?;
        (Scope { account: arn.account, ..scope }, arn.resource)
    } else {
        (scope, text)
    };
    if resource.starts_with("alias/") {
        return Some(KeyIdentifier::Alias(scope.qualify(resource)));
    }
    let id = resource.trim_prefix("key/");
    (!id.is_empty()).then(|| KeyIdentifier::Key(scope.qualify(id)))
}

/// Returns the qualified key ID or alias in a field of a call's request or response.
pub(crate) fn name_in(value: &Value, field: &str, call: &Call) -> Option<String> {
    string_field(value, field).map(|name| Scope::of(call).qualify(name))
}

/// Returns the account ID in an ARN.
pub(crate) fn account_of_arn(arn: &str) -> Option<&str> {
    if arn.starts_with("arn:") { account_of(arn) } else { None }
}

/// Returns a string field of a request or response.
pub(crate) fn string_field<'v>(value: &'v Value, field: &str) -> Option<&'v str> {
    value[field].as_str()
}

/// Returns the qualified key ID in a field, or `None` if the field has an alias or a key of another Region.
pub(crate) fn key_in(value: &Value, field: &str, call: &Call) -> Option<String> {
    match parse_identifier(string_field(value, field)?, Scope::of(call))? {
        KeyIdentifier::Key(id) => Some(id),
        KeyIdentifier::Alias(_) => None,
    }
}

/// Returns the alias in a parameter of a call, if that parameter refers to a key by an alias.
pub(crate) fn alias_in(call: &Call, parameter: &str) -> Option<String> {
    match parse_identifier(string_field(&call.input, parameter)?, Scope::of(call))? {
        KeyIdentifier::Alias(alias) => Some(alias),
        KeyIdentifier::Key(_) => None,
    }
}

/// Returns whether a call only asks whether it would succeed.
pub(crate) fn is_dry_run(call: &Call) -> bool {
    call.input["DryRun"] == true && call.outcome.response().is_none()
}

/// Returns whether a call is a successful dry run that ignored its ciphertext, and with it the state of its keys.
pub(crate) fn is_partial_dry_run(call: &Call) -> bool {
    call.outcome.error() == Some("DryRunOperationException") && !array_field(&call.input, "DryRunModifiers").is_empty()
}

/// Returns a date of the API in milliseconds.
pub(crate) fn time_ms(date: &Value) -> Option<u64> {
    Some((date.as_f64()? * 1000.0).round() as u64)
}

/// Returns a number as text that does not depend on how the JSON wrote it.
pub(crate) fn number_text(number: &Value) -> Option<String> {
    number.as_f64().map(|number| number.to_string())
}

/// Returns the key metadata in a response of CreateKey or DescribeKey.
pub(crate) fn metadata(response: &Value) -> Option<&Value> {
    response.get("KeyMetadata")
}

/// Returns the name of the request parameter that identifies the key of an operation.
fn key_parameter(call: &Call) -> &'static str {
    match call.kms_operation() {
        Some(Operation::CreateAlias | Operation::UpdateAlias) => "TargetKeyId",
        Some(Operation::ReEncrypt) => "DestinationKeyId",
        _ => "KeyId",
    }
}

/// Returns the qualified ID of the key that a call is about, if that key is in the call's Region. The ID comes from the
/// response or the error message if possible, and otherwise from the request.
pub(crate) fn key_of(call: &Call) -> Option<String> {
    let returned = match &call.outcome {
        Outcome::Done(response) => {
            let metadata = metadata(response).and_then(|key_metadata| {
                key_in(key_metadata, "Arn", call).or_else(|| key_in(key_metadata, "KeyId", call))
            });
            metadata.or_else(|| key_in(response, "KeyId", call))
        }
        Outcome::Refused { message, .. } => {
            arn_in(message).and_then(|arn| match parse_identifier(arn, Scope::of(call)) {
                Some(KeyIdentifier::Key(id)) => Some(id),
                _ => None,
            })
        }
        Outcome::NotDone(_) | Outcome::Unknown(_) => None,
    };
    returned.or_else(|| key_in(&call.input, key_parameter(call), call)).or_else(|| denied_key(call))
}

/// Returns the key behind the alias of a denied call, which only the node knows.
fn denied_key(call: &Call) -> Option<String> {
    if call.outcome.error() != Some("AccessDeniedException") || alias_in(call, "KeyId").is_none() {
        return None;
    }
    match parse_identifier(call.decision.as_ref()?.key_arn.as_ref()?, Scope::of(call))? {
        KeyIdentifier::Key(id) => Some(id),
        KeyIdentifier::Alias(_) => None,
    }
}

/// Returns the first ARN in a message, without surrounding quotes or punctuation.
pub(crate) fn arn_in(message: &str) -> Option<&str> {
    let from = message.find("arn:")?;
    let rest = &message[from..];
    let end = rest.find(|c: char| c.is_whitespace() || c == '\'' || c == '"');
    Some(rest[..end.unwrap_or(rest.len())].trim_end_matches(['.', ',', ';']))
}

/// Returns whether a response contains a complete list, that is, both its first and its last page.
pub(crate) fn is_complete_list(call: &Call, response: &Value) -> bool {
    response["Truncated"] != true && call.input.get("Marker").is_none_or(Value::is_null)
}

/// Returns the items of an array field, or an empty slice if the field is absent.
pub(crate) fn array_field<'v>(response: &'v Value, field: &str) -> &'v [Value] {
    response[field].as_array().map_or(&[], Vec::as_slice)
}

/// Returns a policy in a canonical form, so that differences in formatting do not matter.
pub(crate) fn canonical_policy(text: &str) -> String {
    // The service turns an account ID into the root's ARN. The partition does not matter for the comparison.
    let account_of_root = |arn: &str| Some(last_field_of(arn.strip_suffix(":root")?).to_owned());
    let text = keyrum_authz::replace_principals(text, account_of_root);
    let text = keyrum_authz::normalize_policy(&text, "aws");
    serde_json::from_str::<Value>(&text).map_or(text, |parsed| parsed.to_string())
}

/// Returns whether a key existed before the run began.
pub(crate) fn is_seeded(experiment: &Experiment, key: &str) -> bool {
    let id = key.split('@').next().unwrap_or(key);
    experiment.seeded_keys.contains(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a key ID that is mistaken for an alias, or for a key of another Region or account.
    #[test]
    fn identifiers_are_parsed() {
        let scope = |region, account| Scope { region, account };
        let parse = |text: &str| parse_identifier(text, scope("us-east-1", DEFAULT_ACCOUNT));
        assert_eq!(parse("abc"), Some(KeyIdentifier::Key("abc".into())));
        let arn = "arn:aws:kms:us-east-1:000000000000:key/mrk-1";
        assert_eq!(parse(arn), Some(KeyIdentifier::Key("mrk-1".into())));
        assert_eq!(parse_identifier(arn, scope("eu-west-1", DEFAULT_ACCOUNT)), None);
        let other_account = scope("us-east-1", "111122223333");
        assert_eq!(parse_identifier(arn, other_account), parse(arn));
        assert_eq!(parse_identifier("abc", other_account), Some(KeyIdentifier::Key("abc@111122223333".into())));
        let alias = "arn:aws:kms:us-east-1:000000000000:alias/a";
        assert_eq!(parse(alias), Some(KeyIdentifier::Alias("alias/a".into())));
        assert_eq!(account_of_arn(arn), Some("000000000000"));
        let extract_arn = |message: &str| arn_in(message).map(str::to_owned);
        assert_eq!(extract_arn(&format!("{arn} is disabled.")), Some(arn.into()));
        assert_eq!(extract_arn(&format!("Key '{arn}' does not exist")), Some(arn.into()));
        assert_eq!(extract_arn("nothing"), None);
    }
}
