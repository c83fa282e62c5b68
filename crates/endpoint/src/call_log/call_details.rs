//! Reads the members of a call that explain a wrong result without an error: its message type, and its place in a list.

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_server::http::json_body_of;
use keyrum_server::protocol::json::{self, Members, Value};
use keyrum_server::{ApiAction, ApiRequest};
use keyrum_types::{MessageType, Operation};

use super::as_text;

/// Returns the message type of a Sign or Verify request, unless it is invalid.
pub(super) fn message_type(action: ApiAction, members: &Members<'_>) -> Option<MessageType> {
    if !matches!(action, ApiAction::Kms(Operation::Sign | Operation::Verify)) {
        return None;
    }
    json::find(members, "MessageType").and_then(as_text).map_or(Some(MessageType::Raw), MessageType::from_name)
}

/// Returns whether a request continues a list.
pub(super) fn has_marker(members: &Members<'_>) -> bool {
    has_text(members, "Marker") || has_text(members, "PaginationToken")
}

/// Returns whether a successful response is a page of a list, and not the last one.
pub(super) fn is_truncated(request: &ApiRequest<'_>, response: &Response<Full<Bytes>>) -> bool {
    let is_list = match request.action {
        Some(ApiAction::Kms(operation)) => {
            operation.name().starts_with("List") || operation == Operation::DescribeCustomKeyStores
        }
        Some(ApiAction::Tagging(operation)) => !operation.is_write(),
        _ => false,
    };
    if !is_list {
        return false;
    }

    let body = json_body_of(response);
    let members = json::parse_object(&body).unwrap_or_default();
    matches!(json::find(&members, "Truncated"), Some(Value::Bool(true))) || has_text(&members, "PaginationToken")
}

fn has_text(members: &Members<'_>, name: &str) -> bool {
    json::find(members, name).and_then(as_text).is_some_and(|text| !text.is_empty())
}

/// Serializes a message type by its name in the API.
pub(super) mod by_api_name {
    use keyrum_types::MessageType;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(crate) fn serialize<S: Serializer>(value: &Option<MessageType>, serializer: S) -> Result<S::Ok, S::Error> {
        value.map(MessageType::name).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<MessageType>, D::Error> {
        Ok(Option::<String>::deserialize(deserializer)?.as_deref().and_then(MessageType::from_name))
    }
}
