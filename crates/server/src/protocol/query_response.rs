//! Reads single values from the responses of STS and IAM, whether Keyrum or another emulator sent them.

use keyrum_types::{AccountId, account_id_of};

/// Returns the account of the first ARN in a response.
pub fn account_in(response: &[u8]) -> Option<AccountId> {
    account_id_of(&member(response, "Arn")?)
}

/// Returns the text of the first member with this name in an XML or JSON response of the Query protocol. Escapes are
/// not decoded, because IDs, tokens and ARNs have none.
pub fn member(response: &[u8], name: &str) -> Option<String> {
    let text = std::str::from_utf8(response).ok()?;
    let value = match text.split_once(&format!("<{name}>")) {
        Some((_, rest)) => rest.split_once('<')?.0,
        None => text.split_once(&format!("\"{name}\""))?.1.split('"').nth(1)?,
    };
    Some(value.trim().to_owned())
}
