//! The wire format of GetKeyLastUsage.

use keyrum_service::{GetKeyLastUsageOutput, Operations, RequestContext, ServiceError};

use super::key_input;
use crate::http::RequestUid;
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

pub(super) async fn get_key_last_usage(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> Result<Vec<u8>, ServiceError> {
    let usage = service.get_key_last_usage(ctx, key_input(input)).await?;
    Ok(usage_response(&usage))
}

fn usage_response(usage: &GetKeyLastUsageOutput) -> Vec<u8> {
    let mut response = ObjectWriter::new();
    response.text("KeyId", &usage.key_id);
    response.object("KeyLastUsage", |response| {
        if let Some(last) = usage.last {
            response
                .text("Operation", last.operation.name())
                .time("Timestamp", last.at)
                .text("KmsRequestId", &RequestUid::from_bytes(last.request).to_string());
        }
    });
    response.time("TrackingStartDate", usage.created).time("KeyCreationDate", usage.created);
    response.finish()
}

#[cfg(test)]
mod tests {
    use keyrum_state::LastUse;
    use keyrum_types::{CryptographicOperation, UnixMillis};

    use super::*;

    /// Catches members whose names or types differ from the service model's, and a response for an unused key that
    /// lacks `KeyLastUsage`.
    #[test]
    fn the_response_matches_the_model() {
        let mut usage =
            GetKeyLastUsageOutput { key_id: "ID".to_owned(), last: None, created: UnixMillis(1_789_212_697_000) };
        let to_json = |usage: &_| String::from_utf8(usage_response(usage)).unwrap();
        let dates = r#""TrackingStartDate":1789212697.000,"KeyCreationDate":1789212697.000}"#;
        assert_eq!(to_json(&usage), format!(r#"{{"KeyId":"ID","KeyLastUsage":{{}},{dates}"#));
        usage.last = Some(LastUse {
            at: UnixMillis(1_789_212_698_500),
            operation: CryptographicOperation::ReEncrypt,
            request: [0xab; 16],
        });
        let last = r#"{"Operation":"ReEncrypt","Timestamp":1789212698.500,"KmsRequestId":"abababab-abab-abab-abab-abababababab"}"#;
        assert_eq!(to_json(&usage), format!(r#"{{"KeyId":"ID","KeyLastUsage":{last},{dates}"#));
    }
}
