//! Sends random and malformed bytes to the parser, the validator and the error path.

use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_http_fixtures::{exchange, samples, world};
use keyrum_server::http::{Limits, Server};
use keyrum_server::protocol::model::Model;
use keyrum_server::protocol::validate;
use keyrum_server::{AcceptedCredentials, Backend};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, json};

use super::fake_backend::FakeBackend;
use crate::{Endpoint, EndpointSettings, LocalRegions};

/// Validates a body for an operation. Returns the error's name, or `None` if the body is valid.
fn validation_error(operation: &str, body: &[u8]) -> Option<&'static str> {
    let operation = Model::get().operation(operation).unwrap();
    let error = validate::check(operation, body).err()?;
    assert_eq!(error.status, 400);
    // The error body must be valid JSON, whatever input it echoes.
    let response: Value = serde_json::from_slice(&error.body()).unwrap();
    assert_eq!(response["__type"], error.code);
    assert!(["ValidationException", "SerializationException"].contains(&error.code));
    Some(error.code)
}

/// Generates values that often break parsers.
fn hostile_value() -> impl Strategy<Value = Value> {
    let deep = |depth: usize| (0..depth).fold(json!(null), |inner, _| json!([inner]));
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        prop::sample::select(vec![json!(-0.0), json!(f64::MAX), json!(f64::MIN_POSITIVE)]),
        ".{0,40}".prop_map(Value::from),
        "[A-Za-z0-9+/=]{0,64}".prop_map(Value::from),
        (0usize..20_000).prop_map(|length| json!("\u{e9}".repeat(length))),
        (0usize..200).prop_map(deep),
        (0usize..200).prop_map(|count| json!(vec![json!({}); count])),
        ".{0,10}".prop_map(|key| json!({ key: [{}] })),
    ]
}

/// Replaces the node at position `at` of `tree`, counted depth first, with `value`.
fn replace(tree: &mut Value, at: &mut usize, value: &Value) {
    if *at == 0 {
        *tree = value.clone();
    }
    *at = at.wrapping_sub(1);
    match tree {
        Value::Array(values) => values.iter_mut().for_each(|inner| replace(inner, at, value)),
        Value::Object(members) => members.values_mut().for_each(|inner| replace(inner, at, value)),
        _ => {}
    }
}

/// Applies edits to `bytes`. An edit has a position, a kind (remove, overwrite, truncate, duplicate or insert), and a
/// byte, which is the value to write or the length to duplicate.
fn edit(bytes: &mut Vec<u8>, edits: &[(Index, u8, u8)]) {
    for (at, kind, byte) in edits {
        let at = at.index(bytes.len() + 1);
        match kind % 5 {
            0 if at < bytes.len() => drop(bytes.remove(at)),
            1 if at < bytes.len() => bytes[at] = *byte,
            2 => bytes.truncate(at),
            3 => {
                let copy = bytes[at..(at + usize::from(*byte)).min(bytes.len())].to_vec();
                bytes.splice(at..at, copy);
            }
            _ => bytes.insert(at, *byte),
        }
    }
}

fn operation() -> impl Strategy<Value = &'static str> {
    prop::sample::select(samples::operations().collect::<Vec<_>>())
}

fn edits() -> impl Strategy<Value = Vec<(Index, u8, u8)>> {
    prop::collection::vec(any::<(Index, u8, u8)>(), 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Catches a panic or a server error for a body of arbitrary bytes.
    #[test]
    fn any_bytes_cause_at_most_a_client_error(name in operation(), body in prop::collection::vec(any::<u8>(), 0..300)) {
        validation_error(name, &body);
    }

    /// Catches a panic or a server error for a nearly valid body, first with one hostile value and then with corrupted
    /// bytes.
    #[test]
    fn corrupted_requests_cause_at_most_a_client_error(
        name in operation(),
        at in 0usize..30,
        value in hostile_value(),
        edits in edits(),
    ) {
        let mut body = samples::full_request(name);
        let mut position = at;
        replace(&mut body, &mut position, &value);
        let mut bytes = body.to_string().into_bytes();
        validation_error(name, &bytes);
        edit(&mut bytes, &edits);
        validation_error(name, &bytes);
    }
}

/// Catches a panic or excessive run time for known hostile inputs that random testing does not generate, for each
/// operation.
#[test]
fn extended_known_attacks_are_rejected() {
    let mut attacks: Vec<Vec<u8>> = vec![
        b"{\"KeyId\":\"\xff\xfe\"}".to_vec(),
        br#"{"KeyId":"\ud800"}"#.to_vec(),
        br#"{"KeyId":1e999}"#.to_vec(),
        format!(r#"{{"Limit":{}}}"#, "9".repeat(10_000)).into_bytes(),
        format!(r#"{{"KeyId":{}"#, "[".repeat(500_000)).into_bytes(),
        format!(r#"{{"X":{}1{}}}"#, "{\"a\":".repeat(5000), "}".repeat(5000)).into_bytes(),
        format!("{{{}}}", vec![r#""KeyId":"a""#; 80_000].join(",")).into_bytes(),
        format!(r#"{{"KeyId":"{}"}}"#, "\\u0000".repeat(100_000)).into_bytes(),
    ];
    attacks.push(format!(r#"{{"Tags":[{}]}}"#, vec!["{}"; 300_000].join(",")).into_bytes());
    attacks.push(format!(r#"{{"GrantTokens":[{}]}}"#, vec!["null"; 200_000].join(",")).into_bytes());
    // A quadratic parser would need hours for these inputs, so the test would time out.
    for name in samples::operations() {
        for attack in &attacks {
            validation_error(name, attack);
        }
    }
}

fn raw_request(name: &str) -> Vec<u8> {
    let body = samples::full_request(name).to_string();
    format!(
        "POST / HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/x-amz-json-1.1\r\n\
         x-amz-target: TrentService.{name}\r\nx-keyrum-consistency: local\r\n\
         authorization: AWS4-HMAC-SHA256 Credential=a/20260912/us-east-1/kms/aws4_request, \
         SignedHeaders=host, Signature=00\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// Catches a panic, a server error or a hang for arbitrary bytes on a connection, including complete requests for all
/// 56 operations.
#[test]
fn any_bytes_on_a_connection_are_handled() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let world = world();
    let addr = "127.0.0.1:1";
    let (server, _regions) = runtime.block_on(async {
        let regions = LocalRegions::default();
        let node: Arc<dyn Backend> = FakeBackend::new("node");
        regions.set_backends(vec![("us-east-1".parse().unwrap(), vec![node])]);
        let settings = EndpointSettings {
            default_account: "000000000000".parse().unwrap(),
            consistency: ReadMode::Linearizable,
            weakest_read_mode: ReadMode::Eventual,
            is_test_cluster: true,
            credentials: AcceptedCredentials::Any,
            client_context: Vec::new(),
        };
        let endpoint = Endpoint::new(regions.clone(), settings, None);
        (Server::start(&world, addr, endpoint, Limits::default()).await.unwrap(), regions)
    });
    // Sends bytes on a new connection, and checks that the server closes it without a 5xx response.
    let send = |bytes: &[u8]| {
        let input_text = || String::from_utf8_lossy(bytes).into_owned();
        let response = runtime.block_on(exchange(&world, addr, bytes, Duration::from_secs(20)));
        let response =
            response.unwrap_or_else(|| panic!("the server did not close the connection after {:?}", input_text()));
        let text = String::from_utf8_lossy(&response).into_owned();
        assert!(!text.contains("HTTP/1.1 5"), "{text} for {:?}", input_text());
        text
    };
    for name in samples::operations() {
        let response = send(&raw_request(name));
        assert!(response.starts_with("HTTP/1.1 200 OK"), "{name}: {response}");
    }
    let config = ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() };
    // One case in eight is pure garbage, one starts with the HTTP/2 preface, and the rest are edited valid requests.
    let garbage = prop::collection::vec(any::<u8>(), 0..200);
    proptest!(config, |(name in operation(), edits in edits(), garbage in garbage, input_kind in 0u8..8)| {
        let mut bytes = if input_kind == 0 { garbage } else { raw_request(name) };
        if input_kind == 1 {
            bytes.splice(0..0, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".iter().copied());
        }
        edit(&mut bytes, &edits);
        send(&bytes);
    });
    runtime.block_on(server.stop());
}
