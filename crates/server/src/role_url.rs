//! A *role URL* is an endpoint's URL with a path that names a role. There, a caller that would be a root user is a
//! session of that role instead. The test packages give one to each selection of a role, so that the role also reaches
//! clients and child processes whose credentials they cannot replace.
//!
//! The path is `/_keyrum/role/ACCOUNT.ROLE.SESSION`, with `.SOURCE-ARN` if there is one. It holds the whole selection, so
//! nodes store nothing, and no reset or restart can lose it. Each field has `_XX` in place of any byte other than a letter,
//! a digit or `-`, because SDKs differ in how they encode and sign other characters.
//!
//! Every route of the endpoint is also served below that path; [`route_path`] returns the rest. The request itself keeps
//! the path, which its signature covers.
//!
//! Nothing protects the selection. An endpoint must accept it only if it accepts any credentials anyway.

pub(crate) mod path;

use std::fmt::Write as _;

use keyrum_service::SelectedRole;
use keyrum_state::Caller;

use crate::ApiError;
use crate::sigv4::{CredentialError, CredentialSource, unrecognized};
use path::PREFIX;
pub use path::{plain_target, route_path, selection};

/// Returns the path of a role's URL.
pub fn path_of(role: &SelectedRole) -> String {
    let fields = [&role.name, &role.session_name].into_iter().chain(&role.source_arn);
    let mut path = format!("{PREFIX}{}", role.account);
    for field in fields {
        path.push('.');
        for byte in field.bytes() {
            if byte.is_ascii_alphanumeric() || byte == b'-' {
                path.push(byte.into());
            } else {
                let _ = write!(path, "_{byte:02X}");
            }
        }
    }
    path
}

/// Returns whether a role URL replaces a caller. Users keep their identity, and so do all sessions, even a root user's.
pub fn replaces(caller: &Caller) -> bool {
    let is_session = caller.is_declared() && caller.details.access_key.starts_with("ASIA");
    caller.is_root() && !is_session
}

/// Returns the session that takes the place of `root` at the role URL with this [`selection`].
pub fn caller(selection: &str, root: &Caller, node: &dyn CredentialSource) -> Result<Caller, ApiError> {
    let role = decode(selection).ok_or_else(|| {
        ApiError::validation(
            "The path of this endpoint URL does not name a role. Use the URL unchanged, as the test package provides it.",
        )
    })?;
    node.selected_session(root, &role).map_err(|error| match error {
        CredentialError::Unknown => {
            let error = unrecognized();
            let cause = format!(
                "This endpoint URL selects the role {:.64} of the account {}, which does not exist, or whose trust policy \
                 no longer allows the session. Check its name, or create the role again.",
                role.name.escape_debug().to_string(),
                role.account
            );
            ApiError { message: format!("{} {cause}", error.message).into(), ..error }
        }
        error => error.into(),
    })
}

/// Returns the error of an endpoint that requires declared credentials.
pub fn not_allowed() -> ApiError {
    ApiError::validation(
        "This endpoint requires declared credentials, so its URL cannot select a role. Remove the path from the endpoint \
         URL and use AssumeRole for a session, or run the test against `keyrum dev`.",
    )
}

fn decode(selection: &str) -> Option<SelectedRole> {
    let mut fields = selection.split('.').map(unescape);
    let role = SelectedRole {
        account: fields.next()??.parse().ok()?,
        name: fields.next()??,
        session_name: fields.next()??,
        source_arn: match fields.next() {
            Some(field) => Some(field?),
            None => None,
        },
    };
    fields.next().is_none().then_some(role)
}

fn unescape(field: &str) -> Option<String> {
    let mut pieces = field.split('_');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, literal) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(literal.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use hyper::Uri;

    use super::*;

    /// Catches a name that changes on its way through the URL, and a route that the role's path hides.
    #[test]
    fn a_path_holds_the_selection_and_the_route() {
        for source_arn in [None, Some("arn:aws:lambda:us-east-1:111122223333:function:a/b?c_é".to_owned())] {
            let (name, session_name) = ("a+=,.@_-9".to_owned(), "keyrum".to_owned());
            let role = SelectedRole { account: "111122223333".parse().unwrap(), name, session_name, source_arn };
            for (rest, route, target) in
                [("", "/", "/"), ("/", "/", "/"), ("?a=b", "/", "/?a=b"), ("/b/k%2F?c", "/b/k%2F", "/b/k%2F?c")]
            {
                let uri: Uri = format!("{}{rest}", path_of(&role)).parse().unwrap();
                assert_eq!(selection(&uri).and_then(decode).as_ref(), Some(&role));
                assert_eq!((route_path(&uri), plain_target(&uri).unwrap().to_string()), (route, target.to_owned()));
            }
        }
    }

    /// Catches a damaged selection that still selects some role.
    #[test]
    fn a_malformed_selection_is_rejected() {
        for fields in ["", ".app", ".a_2.s", ".a_FF.s", ".app.s._", ".app.s.arn.more"] {
            assert_eq!(decode(&format!("111122223333{fields}")), None, "{fields}");
        }
        assert_eq!(decode("1.app.s"), None);
    }
}
