//! Builds the `requestParameters` of an audit record.
//!
//! Only the parameters that an operation's descriptor lists are recorded, so a parameter that is added to the API stays
//! out of the records until a developer has reviewed it. Secrets, and values that give access to secrets, are never
//! recorded: plaintexts, messages, ciphertexts, signatures, MACs, tokens, passwords and attestation documents.

use std::sync::LazyLock;

use keyrum_server::protocol::fields::Fields;
use keyrum_server::protocol::json::{Value, write_text};
use keyrum_server::protocol::model::{Model, OperationModel, ShapeId, ShapeKind};
use keyrum_types::{Operation, UnixMillis};

use crate::record::date;

/// The maximum size of `requestParameters`, in bytes. Larger parameters are omitted.
///
/// Source: AWS CloudTrail User Guide, "CloudTrail record contents", `requestParameters`.
const BYTES_MAX: usize = 100 * 1024;

/// The replacement for parameters that exceed `BYTES_MAX`, without its closing brace.
const TOO_LONG: &[u8] = b"{\"omitted\":true,\"reason\":\"requestParameters too large\"";

/// The tag through which clients of a test cluster supply key material. Its value is a secret.
const MATERIAL_TAG: &str = "_custom_key_material_";

/// The text that replaces a secret.
const REDACTED: &str = "***";

/// The end of the year 9999, the latest date that can be formatted.
const DATE_MAX: UnixMillis = UnixMillis(253_402_300_799_000);

/// A recorded parameter, precomputed so that each request can use it directly.
struct RecordedMember {
    name: &'static str,
    /// The member's name as it appears in a record, including the quotes and the colon.
    json_name: Box<[u8]>,
    shape: ShapeId,
    default_value: Option<&'static str>,
}

/// The recorded parameters of each operation, in the order of [`Operation::ALL`].
static MEMBERS: LazyLock<Vec<Vec<RecordedMember>>> =
    LazyLock::new(|| Operation::ALL.iter().copied().map(recorded_members).collect());

/// Resolves an operation's allowlist against the service model.
fn recorded_members(operation: Operation) -> Vec<RecordedMember> {
    let (model, audit) = (Model::get(), &operation.descriptor().audit);
    if audit.parameters.is_empty() {
        return Vec::new();
    }
    let Some(operation) = model.operation(operation.name()) else {
        return Vec::new();
    };
    let members = model.members(operation.input);
    // Returns `None` for a parameter that the operation does not have.
    let resolve = |name: &&'static str| {
        let member = members.iter().find(|member| member.name == *name)?;
        let mut name_writer = ParameterWriter { out: Vec::new() };
        name_writer.write_name(name);
        let default_value = audit.defaults.iter().find(|(parameter, _)| parameter == name);
        Some(RecordedMember {
            name,
            json_name: name_writer.out.into(),
            shape: member.shape,
            default_value: default_value.map(|(_, value)| *value),
        })
    };
    let recorded = audit.parameters.iter().chain(&["DryRun"]);
    recorded.filter_map(resolve).collect()
}

/// Returns the operation's `requestParameters` as a JSON object without its closing brace, which [`close_object`] adds.
/// An empty result means null.
pub(crate) fn unclosed_object(operation: &OperationModel, input: &Fields<'_>) -> Vec<u8> {
    let members = &MEMBERS[operation.id as usize];
    if members.is_empty() {
        return Vec::new();
    }

    let mut writer = ParameterWriter { out: Vec::with_capacity(512) };
    writer.out.push(b'{');
    for recorded in members {
        let mut value = input.get(recorded.name);
        if recorded.name == "KeySpec" && value.is_none() {
            // `CustomerMasterKeySpec` is the deprecated name of `KeySpec`.
            value = input.get("CustomerMasterKeySpec");
        }
        let default_value = match recorded.name {
            // Only a symmetric encryption key has a default key usage.
            "KeyUsage" if !is_symmetric(input) => None,
            _ => recorded.default_value,
        };
        if value.is_none() && default_value.is_none() {
            continue;
        }

        // Every member except the first, which directly follows the opening brace, needs a comma.
        if writer.out.len() > 1 {
            writer.out.push(b',');
        }
        writer.out.extend_from_slice(&recorded.json_name);
        match (value, default_value) {
            (Some(value), _) => writer.write_value(recorded.shape, value),
            (None, default_value) => writer.out.extend_from_slice(default_value.unwrap_or("null").as_bytes()),
        }
    }

    if writer.out.len() > BYTES_MAX {
        return TOO_LONG.to_vec();
    }
    writer.out
}

/// Returns whether a CreateKey request specifies `SYMMETRIC_DEFAULT`, explicitly or by default.
fn is_symmetric(input: &Fields<'_>) -> bool {
    let spec = input.get("KeySpec").or_else(|| input.get("CustomerMasterKeySpec"));
    spec.is_none_or(|spec| matches!(spec, Value::Text(spec) if spec == "SYMMETRIC_DEFAULT"))
}

/// Adds the closing brace to a result of [`unclosed_object`]. An empty input means null, and stays empty.
pub(crate) fn close_object(mut unclosed: Vec<u8>) -> Vec<u8> {
    if !unclosed.is_empty() {
        unclosed.push(b'}');
    }
    unclosed
}

/// Serializes request parameters as JSON, in the format of audit records.
struct ParameterWriter {
    out: Vec<u8>,
}

impl ParameterWriter {
    /// Writes a member's name in the format of records, which starts with a lowercase letter.
    fn write_name(&mut self, name: &str) {
        if !matches!(self.out.last(), None | Some(b'{')) {
            self.out.push(b',');
        }
        self.out.push(b'"');
        let start = self.out.len();
        self.out.extend_from_slice(name.as_bytes());
        self.out[start].make_ascii_lowercase();
        self.out.extend_from_slice(b"\":");
    }

    /// Writes a value that has the type `shape` in the service model. Redacts blobs and the value of `MATERIAL_TAG`.
    fn write_value(&mut self, shape: ShapeId, value: &Value<'_>) {
        let model = Model::get();
        match (&model.shape(shape).kind, value) {
            (ShapeKind::Timestamp, Value::Number(number)) => {
                let date = date(number.time().min(DATE_MAX));
                write_text(&mut self.out, &date);
            }
            (_, Value::Text(text)) => write_text(&mut self.out, text),
            (_, Value::Bool(value)) => {
                let text: &[u8] = if *value { b"true" } else { b"false" };
                self.out.extend_from_slice(text);
            }
            (_, Value::Number(number)) => {
                let text = match number.as_integer() {
                    Some(whole) => whole.to_string(),
                    None => "null".to_owned(),
                };
                self.out.extend_from_slice(text.as_bytes());
            }
            (ShapeKind::List(entry), Value::List(values)) => {
                self.out.push(b'[');
                for (position, value) in values.iter().enumerate() {
                    if position > 0 {
                        self.out.push(b',');
                    }
                    self.write_value(*entry, value);
                }
                self.out.push(b']');
            }
            (ShapeKind::Map(entry), Value::Object(members)) => {
                self.out.push(b'{');
                for (position, (key, value)) in members.iter().enumerate() {
                    if self.out.len() > BYTES_MAX {
                        break;
                    }
                    if position > 0 {
                        self.out.push(b',');
                    }
                    write_text(&mut self.out, key);
                    self.out.push(b':');
                    self.write_value(*entry, value);
                }
                self.out.push(b'}');
            }
            (ShapeKind::Structure(shape_members), Value::Object(members)) => {
                self.out.push(b'{');
                let find_member = |name| keyrum_server::protocol::json::find(members, name);
                let is_secret = matches!(find_member("TagKey"), Some(Value::Text(key)) if key == MATERIAL_TAG);
                for member in shape_members {
                    let Some(value) = find_member(member.name) else {
                        continue;
                    };
                    self.write_name(member.name);
                    if is_secret && member.name == "TagValue" {
                        write_text(&mut self.out, REDACTED);
                    } else {
                        self.write_value(member.shape, value);
                    }
                }
                self.out.push(b'}');
            }
            // The value is a blob, or has a type that validation would have rejected.
            _ => write_text(&mut self.out, REDACTED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyrum_server::protocol::validate;

    fn recorded_parameters(operation: &str, body: &str) -> String {
        let operation = Model::get().operation(operation).unwrap();
        let input = validate::check(operation, body.as_bytes()).ok().unwrap();
        String::from_utf8(close_object(unclosed_object(operation, &input))).unwrap()
    }

    /// Catches an entry that the service model does not have, a sensitive parameter on the
    /// allowlist, and an operation that has not been reviewed.
    #[test]
    fn allowlist_matches_the_service_model() {
        let without_parameters = ["GenerateRandom", "RetireGrant"];
        for operation in Model::get().operations() {
            let allowlist = operation.id.descriptor().audit.parameters;
            assert_eq!(allowlist.is_empty(), without_parameters.contains(&operation.name), "{}", operation.name);
            let members = Model::get().members(operation.input);
            for recorded in allowlist {
                let member = members.iter().find(|member| member.name == *recorded);
                let shape = Model::get().shape(member.expect(recorded).shape);
                assert!(!matches!(shape.kind, ShapeKind::Blob), "{recorded} of {}", operation.name);
                assert!(!shape.sensitive, "{recorded} of {}", operation.name);
            }
        }
    }

    /// Catches member names in the wrong format, altered map keys, and a secret in a record.
    #[test]
    fn parameters_use_the_record_format() {
        assert_eq!(
            recorded_parameters(
                "Encrypt",
                r#"{"KeyId":"k","Plaintext":"c2VjcmV0","EncryptionContext":{"Team":"a\"b"},"GrantTokens":["t"]}"#
            ),
            r#"{"keyId":"k","encryptionAlgorithm":"SYMMETRIC_DEFAULT","encryptionContext":{"Team":"a\"b"}}"#
        );
        assert_eq!(recorded_parameters("GenerateRandom", r#"{"NumberOfBytes":8}"#), "");
        assert_eq!(recorded_parameters("ListKeys", "{}"), "{}");
        assert_eq!(
            recorded_parameters(
                "CreateKey",
                r#"{"Tags":[{"TagKey":"A","TagValue":"B"},{"TagKey":"_custom_key_material_","TagValue":"c2VjcmV0"}]}"#
            ),
            r#"{"keyUsage":"ENCRYPT_DECRYPT","keySpec":"SYMMETRIC_DEFAULT","origin":"AWS_KMS","multiRegion":false,"tags":[{"tagKey":"A","tagValue":"B"},{"tagKey":"_custom_key_material_","tagValue":"***"}],"bypassPolicyLockoutSafetyCheck":false}"#
        );
        let spec = recorded_parameters("CreateKey", r#"{"CustomerMasterKeySpec":"RSA_2048"}"#);
        assert!(spec.contains(r#""keySpec":"RSA_2048""#), "{spec}");
        assert!(!spec.contains("keyUsage"), "an RSA key must not get a default key usage: {spec}");
        let sign = r#""KeyId":"k","Message":"c2VjcmV0","SigningAlgorithm":"ECDSA_SHA_256""#;
        assert_eq!(
            recorded_parameters("Sign", &format!("{{{sign},\"DryRun\":true}}")),
            r#"{"keyId":"k","messageType":"RAW","signingAlgorithm":"ECDSA_SHA_256","dryRun":true}"#
        );
        assert_eq!(
            recorded_parameters(
                "ImportKeyMaterial",
                r#"{"KeyId":"k","ImportToken":"YQ==","EncryptedKeyMaterial":"YQ==","ValidTo":1660171107.5}"#
            ),
            r#"{"keyId":"k","validTo":"2022-08-10T22:38:27Z"}"#
        );
    }
}
