//! Denies KMS to the principals that a write affects, if the upstream has accepted it and Keyrum cannot apply it.
//!
//! Emulators accept much that AWS rejects, such as `{}` as a trust policy, and programs that never use such a role in
//! KMS must keep working. But Keyrum no longer knows what that principal may do, so it must not pass a test either.
//!
//! The denial is an ordinary policy, which therefore follows restarts, resets and snapshots, and reaches every Region.
//! It lasts until its holder is created again.

use hyper::http::request::Parts;
use keyrum_state::NOT_APPLIED;
use keyrum_types::AccountId;
use serde_json::json;
use zeroize::Zeroizing;

use super::upstream::completed_form;
use super::{EntityKind, Request};
use crate::protocol::error::ApiError;
use crate::protocol::query::Form;

/// The writes that deny KMS to the principals that one write affects.
#[derive(Default)]
pub struct Denial {
    /// The name of the user or role, unless the write concerns a group or a managed policy.
    pub principal: Option<String>,
    /// The writes, in order.
    pub writes: Vec<Request>,
}

impl Denial {
    /// Returns the denial for a write to `account`, which the upstream has accepted with this XML response.
    pub fn of_write(parts: &Parts, body: &[u8], response: &[u8], account: AccountId) -> Result<Self, ApiError> {
        let response = Zeroizing::new(String::from_utf8_lossy(response).into_owned());
        let form = completed_form(parts, body, &response);
        let action = form.get("Action").map_or("", String::as_str);
        let deny = policy(&json!({ "Sid": NOT_APPLIED, "Effect": "Deny", "Action": "kms:*", "Resource": "*" }));
        let request = |action: &str, parameters: &[(&str, &str)], response: Option<&str>| {
            let pairs = [("Action", action)].into_iter().chain(parameters.iter().copied());
            let form = Form::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
            let upstream_response = response.map(|response| Zeroizing::new(response.to_owned()));
            Request::from_form(parts, form).map(|request| Request { upstream_response, ..request })
        };

        // The user comes first, because AddUserToGroup changes nothing for the group's other members.
        let named = |kind: EntityKind| Some((kind, form.get(kind.members().name)?));
        let Some((kind, name)) = [EntityKind::User, EntityKind::Role, EntityKind::Group].into_iter().find_map(named)
        else {
            // A managed policy that Keyrum lacks has no holder, because attaching it fails too.
            let is_default = match action {
                "CreatePolicyVersion" => form.get("SetAsDefault").map_or("false", String::as_str),
                "SetDefaultPolicyVersion" => "true",
                _ => return Ok(Self::default()),
            };
            let arn = form.get("PolicyArn").map_or("", String::as_str);
            let version = [("PolicyArn", arn), ("PolicyDocument", &deny), ("SetAsDefault", is_default)];
            return Ok(Self {
                principal: None,
                writes: vec![request("CreatePolicyVersion", &version, Some(&response))?],
            });
        };

        let members = kind.members();
        let holder = (members.name, name.as_str());
        let own_account = json!({ "AWS": account.to_string() });
        let trust =
            json!({ "Sid": NOT_APPLIED, "Effect": "Allow", "Principal": own_account, "Action": "sts:AssumeRole" });
        let trust = policy(&trust);
        let placeholder = match kind {
            EntityKind::Role => vec![holder, ("AssumeRolePolicyDocument", &trust)],
            _ => vec![holder],
        };
        let inline_policy = [holder, ("PolicyName", NOT_APPLIED), ("PolicyDocument", &deny)];

        // Without the upstream's response, the first write leaves an existing holder as it is.
        let mut writes = vec![
            request(&format!("Create{}", members.one), &placeholder, None)?,
            request(&format!("Put{}Policy", members.one), &inline_policy, Some(""))?,
        ];
        // These can succeed now that the user exists. The key then identifies the user, instead of being unknown.
        if matches!(action, "CreateAccessKey" | "AddUserToGroup") {
            writes.push(Request::accepted_upstream(parts, body, response.as_bytes())?);
        }
        Ok(Self { principal: (kind != EntityKind::Group).then(|| name.clone()), writes })
    }

    /// Returns whether the denial holds despite this error of one of its writes: the holder exists already, or it cannot
    /// exist in Keyrum and so has no permissions.
    pub fn holds_despite(error: &ApiError) -> bool {
        matches!(error.code, "EntityAlreadyExists" | "NoSuchEntity" | "ValidationError")
    }
}

fn policy(statement: &serde_json::Value) -> String {
    json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()
}
