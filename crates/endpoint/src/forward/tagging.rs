//! Recognizes the requests of the tagging API that concern only KMS keys, which the upstream could not find.

use keyrum_server::protocol::json::{self, Value};
use keyrum_server::protocol::rpc::Protocol;
use keyrum_types::ArnParts;

/// Returns whether a request's type filters or ARNs limit it to keys.
pub(super) fn is_only_for_keys(protocol: Protocol, body: &[u8]) -> bool {
    let Ok(members) = protocol.parse_object(body) else { return false };
    let has_only = |member: &str, is_of_kms: fn(&str) -> bool| match json::find(&members, member) {
        Some(Value::List(items)) if !items.is_empty() => {
            items.iter().all(|item| matches!(item, Value::Text(text) if is_of_kms(text)))
        }
        _ => false,
    };
    has_only("ResourceTypeFilters", |filter| filter.split(':').next() == Some("kms"))
        || has_only("ResourceARNList", |arn| ArnParts::parse(arn).is_some_and(|arn| arn.service == "kms"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a search for keys that finds none, and a request for other resources that never reaches the upstream.
    #[test]
    fn filters_and_arns_select_the_emulator() {
        let key = r#""arn:aws:kms:us-east-1:111122223333:key/1""#;
        for (body, expected) in [
            (r#"{"ResourceTypeFilters": ["kms", "kms:key"]}"#, true),
            (r#"{"ResourceTypeFilters": ["kms", "s3"]}"#, false),
            (r#"{"ResourceTypeFilters": []}"#, false),
            (&format!(r#"{{"ResourceARNList": [{key}]}}"#), true),
            (&format!(r#"{{"ResourceARNList": [{key}, "arn:aws:s3:::kms"]}}"#), false),
            ("{}", false),
        ] {
            assert_eq!(is_only_for_keys(Protocol::Json, body.as_bytes()), expected, "{body}");
        }
    }
}
