//! Converts the IAM writes that another emulator (the *upstream*) serves.
//!
//! A write is applied to Keyrum too, or is known to change no KMS permission. Any other is rejected under
//! `--enforce-iam`, and otherwise leads to a [`Denial`](super::Denial). No write is accepted and then ignored, and that
//! includes the operations that AWS adds later.

use hyper::http::request::Parts;

use super::{Request, service_linked};
use crate::protocol::error::ApiError;
use crate::protocol::query::{self, Form};

/// The last words of the operations on entities that give no permissions, such as `AddRoleToInstanceProfile`.
const UNRELATED_ENTITIES: &str = "AccountAlias AccountPasswordPolicy InstanceProfile LoginProfile MFADevice \
    OpenIDConnectProvider OpenIDConnectProviderThumbprint SAMLProvider SSHPublicKey ServerCertificate \
    ServiceSpecificCredential SigningCertificate";

/// The other operations that change no KMS permission.
const UNRELATED_OPERATIONS: &str = "ChangePassword SetSecurityTokenServicePreferences";

/// What Keyrum does with a write that the upstream accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamWrite {
    /// Keyrum applies it too.
    Applied,
    /// It changes no KMS permission.
    Unrelated,
}

/// Returns what Keyrum does with a write, or the error for one that `--enforce-iam` keeps from the upstream.
pub fn classify_upstream_write(parts: &Parts, body: &[u8]) -> Result<UpstreamWrite, ApiError> {
    let form = query::form(parts, body);
    let action = form.get("Action").cloned().unwrap_or_default();
    if UNRELATED_ENTITIES.split(' ').any(|entity| action.ends_with(entity))
        || UNRELATED_OPERATIONS.split(' ').any(|name| name == action)
    {
        return Ok(UpstreamWrite::Unrelated);
    }
    if Request::from_form(parts, as_role_operation(form, "")).is_ok() {
        return Ok(UpstreamWrite::Applied);
    }
    let message = format!(
        "Keyrum cannot evaluate the effect of the IAM operation {action:.64} on KMS permissions, so it has not forwarded \
         the request (--enforce-iam). Give policies to users, groups and roles, or start Keyrum without --enforce-iam."
    );
    Err(ApiError::client("KeyrumNotApplied", message))
}

/// Converts an operation on a service-linked role to the one on a plain role. The upstream's `response` has the name.
fn as_role_operation(mut form: Form, response: &str) -> Form {
    let mut changes = Vec::new();
    match form.get("Action").map(String::as_str) {
        Some("DeleteServiceLinkedRole") => changes.push(("Action", "DeleteRole".to_owned())),
        Some("CreateServiceLinkedRole") => {
            let service = form.get("AWSServiceName").map_or("", String::as_str);
            changes.extend([
                ("Action", "CreateRole".to_owned()),
                ("AssumeRolePolicyDocument", service_linked::trust_policy(service)),
            ]);
            for name in ["RoleName", "Path"] {
                changes.extend(element(response, name).map(|value| (name, value.to_owned())));
            }
        }
        _ => {}
    }
    form.extend(changes.into_iter().map(|(name, value)| (name.to_owned(), value)));
    form
}

/// Returns the parameters of an accepted write, with the names that only the upstream's `response` has.
pub(super) fn completed_form(parts: &Parts, body: &[u8], response: &str) -> Form {
    let mut form = as_role_operation(query::form(parts, body), response);
    if let Some(user) = element(response, "UserName") {
        form.entry("UserName".to_owned()).or_insert(user.to_owned());
    }
    form
}

/// Returns the text of the first XML element of this name.
fn element<'r>(response: &'r str, name: &str) -> Option<&'r str> {
    let (_, rest) = response.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
}

impl Request {
    /// Parses a request that the upstream has accepted with this XML response. The request then uses the IDs and the
    /// secret in the response, replaces an entity of the same name, and is exempt from adjustable quotas.
    pub fn accepted_upstream(parts: &Parts, body: &[u8], response: &[u8]) -> Result<Self, ApiError> {
        let response = zeroize::Zeroizing::new(String::from_utf8_lossy(response).into_owned());
        let form = completed_form(parts, body, &response);
        Ok(Self { upstream_response: Some(response), ..Self::from_form(parts, form)? })
    }

    /// Returns the text of the first element of this name in the upstream's response.
    pub(super) fn upstream_value(&self, name: &str) -> Option<&str> {
        element(self.upstream_response.as_ref()?, name)
    }
}

#[cfg(test)]
mod tests {
    use super::UpstreamWrite::{Applied, Unrelated};
    use super::*;

    /// Catches a write that changes permissions but is forwarded and ignored, and a harmless one that is rejected.
    #[test]
    fn only_writes_with_a_known_effect_are_forwarded() {
        let (parts, ()) = hyper::Request::new(()).into_parts();
        for (action, expected) in [
            ("PutRolePolicy", Some(Applied)),
            ("CreateServiceLinkedRole", Some(Applied)),
            ("AddRoleToInstanceProfile", Some(Unrelated)),
            ("PutGroupPolicy", Some(Applied)),
            ("AddUserToGroup", Some(Applied)),
            ("AnOperationOfNextYear", None),
            ("PutRolePolicy&Version=2030-01-01", None),
            ("", None),
        ] {
            let class = classify_upstream_write(&parts, format!("Action={action}").as_bytes());
            assert_eq!(class.ok(), expected, "{action}");
        }
    }
}
