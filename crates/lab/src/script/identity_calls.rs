//! The IAM and STS operations of a script: their parameters, errors and credentials.
//!
//! Keyrum has no service model of these two APIs. A request's parameters are therefore checked by name, all values are
//! text, and the members of a response are looked up only when it has arrived.

use keyrum_server::ApiAction;
use keyrum_server::sts::StsAction;
use serde_json::{Map, Value};

use super::values::unknown_name_error;
use crate::workload::api::QueryService;
use crate::workload::session::Session;

/// The errors that an IAM or STS call can receive.
pub(super) const ERRORS: [&str; 23] = [
    "AccessDenied",
    "ConcurrentModification",
    "DeleteConflict",
    "EntityAlreadyExists",
    "ExpiredToken",
    "ExpiredTokenException",
    "InternalFailure",
    "InvalidClientTokenId",
    "InvalidIdentityToken",
    "InvalidInput",
    "InvalidParameterValue",
    "KeyrumNotApplied",
    "KeyrumNotReconciled",
    "LimitExceeded",
    "MalformedInput",
    "MalformedPolicyDocument",
    "NoSuchEntity",
    "PackedPolicyTooLarge",
    "ServiceFailure",
    "ServiceUnavailable",
    "Throttling",
    "UnmodifiableEntity",
    "ValidationError",
];

/// The members of a response that hold credentials.
const CREDENTIALS: [&str; 2] = ["Credentials", "AccessKey"];

const LIST_PARAMETERS: [&str; 5] = ["Filter", "PolicyArns", "TagKeys", "Tags", "TransitiveTagKeys"];

/// An operation of IAM or STS.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct IdentityOperation(ApiAction);

impl IdentityOperation {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        ApiAction::all().filter(|action| matches!(action, ApiAction::Iam(_) | ApiAction::Sts(_))).map(Self)
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::all().find(|operation| operation.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        self.0.name()
    }

    pub(super) fn is_write(self) -> bool {
        self.0.is_write()
    }

    pub(super) fn service(self) -> QueryService {
        if matches!(self.0, ApiAction::Iam(_)) { QueryService::Iam } else { QueryService::Sts }
    }

    /// Returns whether the response has credentials with which later calls can be signed.
    pub(super) fn issues_credentials(self) -> bool {
        matches!(self.0, ApiAction::Sts(action) if action != StsAction::GetCallerIdentity)
            || self.name() == "CreateAccessKey"
    }

    pub(super) fn required_parameters(self) -> Vec<&'static str> {
        match self.0 {
            ApiAction::Iam(operation) => operation.required_parameters().collect(),
            ApiAction::Sts(action) => sts_parameters(action).0.split_whitespace().collect(),
            ApiAction::Kms(_) | ApiAction::Tagging(_) => Vec::new(),
        }
    }

    /// Checks a parameter's name. The server would ignore one that it does not know.
    pub(super) fn check_parameter(self, path: &[String]) -> Result<(), String> {
        let name = path[0].as_str();
        let mut known = self.required_parameters();
        match self.0 {
            ApiAction::Iam(operation) if operation.knows_parameter(name) => known.push(name),
            ApiAction::Sts(action) => known.extend(sts_parameters(action).1.split_whitespace()),
            _ => {}
        }

        if !known.contains(&name) {
            return Err(format!("{}: {}", self.name(), unknown_name_error("parameter", name, known)));
        }
        match path.get(1) {
            Some(member) if !LIST_PARAMETERS.contains(&name) => Err(format!("{name} has no member `{member}`")),
            Some(index) if index.parse::<u8>().is_err() => {
                Err(format!("{name} is a list; follow it with an index, such as .0"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the required and the optional parameters of an action, separated by spaces.
fn sts_parameters(action: StsAction) -> (&'static str, &'static str) {
    match action {
        StsAction::AssumeRole => (
            "RoleArn RoleSessionName",
            "DurationSeconds ExternalId MinimumSessionTokenSize Policy PolicyArns SourceIdentity Tags TransitiveTagKeys",
        ),
        StsAction::AssumeRoleWithWebIdentity => {
            ("RoleArn RoleSessionName WebIdentityToken", "DurationSeconds MinimumSessionTokenSize Policy PolicyArns")
        }
        StsAction::GetCallerIdentity => ("", ""),
        StsAction::GetSessionToken => ("", "DurationSeconds MinimumSessionTokenSize"),
        StsAction::KeyrumCreateSession => ("Role", "DurationSeconds RoleSessionName SourceArn"),
    }
}

/// Returns whether a member of a response is a secret, or contains one.
pub(super) fn is_secret(member: &str) -> bool {
    CREDENTIALS.contains(&member) || matches!(member, "SecretAccessKey" | "SessionToken")
}

/// Returns the credentials in a response.
pub(super) fn credentials_in(response: &Value) -> Option<Session> {
    CREDENTIALS.iter().find_map(|name| response.get(name)).map(Session::from_members)
}

/// Adds a parameter to the fields of a form. The items of a list become fields such as `Tags.member.1.Key`.
pub(super) fn add_fields(fields: &mut Map<String, Value>, path: &[String], value: Value) -> Result<(), String> {
    let to_segment = |name: &String| name.parse::<usize>().map_or_else(|_| name.clone(), item_segment);
    let name = Vec::from_iter(path.iter().map(to_segment)).join(".");
    let value = match value {
        Value::String(text) if LIST_PARAMETERS.contains(&name.as_str()) && text.starts_with('[') => {
            serde_json::from_str(&text).map_err(|_| format!("{name}: {text:?} is not a JSON array"))?
        }
        Value::String(text) if LIST_PARAMETERS.contains(&name.as_str()) => text.split(',').collect(),
        other => other,
    };
    flatten(fields, name, value);
    Ok(())
}

fn item_segment(index: usize) -> String {
    format!("member.{}", index + 1)
}

fn flatten(fields: &mut Map<String, Value>, name: String, value: Value) {
    match value {
        Value::Null => {}
        Value::Array(items) => {
            for (index, item) in items.into_iter().enumerate() {
                flatten(fields, format!("{name}.{}", item_segment(index)), item);
            }
        }
        Value::Object(members) => {
            for (member, inner) in members {
                flatten(fields, format!("{name}.{member}"), inner);
            }
        }
        Value::String(text) => drop(fields.insert(name, text.into())),
        other => drop(fields.insert(name, other.to_string().into())),
    }
}
