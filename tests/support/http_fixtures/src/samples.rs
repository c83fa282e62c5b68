//! Generates valid requests for every operation from the service model, for tests.
//!
//! This module parses the model's JSON itself, so that a bug in `keyrum-server` cannot affect the tests too.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

static MODEL: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_slice(include_bytes!("../../../../crates/server/model/kms-service-model.json")).unwrap()
});

/// Returns the names of all operations.
pub fn operations() -> impl Iterator<Item = &'static str> {
    MODEL["operations"].as_object().unwrap().keys().map(String::as_str)
}

/// Returns the model's definition of a shape.
pub fn shape(name: &str) -> &'static Value {
    &MODEL["shapes"][name]
}

/// Returns the name of an operation's input shape.
pub fn input(operation: &str) -> &'static str {
    MODEL["operations"][operation]["input"]["shape"].as_str().unwrap()
}

/// Returns the name of an operation's output shape, if it has one.
pub fn output(operation: &str) -> Option<&'static str> {
    MODEL["operations"][operation]["output"]["shape"].as_str()
}

/// Returns a request in which every member of the operation is present and valid.
pub fn full_request(operation: &str) -> Value {
    valid(input(operation))
}

/// Returns a value that satisfies every constraint of a shape.
pub fn valid(name: &str) -> Value {
    let shape = shape(name);
    // The value for a string shape. The shapes that are listed here require a particular format.
    let text = match name {
        "KeyIdType" => "1234abcd-12ab-34cd-56ef-1234567890ab".to_owned(),
        "AccountIdType" => "000000000042".to_owned(),
        "CloudHsmClusterIdType" => "cluster-2345abcdefg".to_owned(),
        "RegionType" => "eu-west-1".to_owned(),
        "ServicePrincipalType" => "service.amazonaws.com".to_owned(),
        "XksProxyUriEndpointType" => "https://xks.example.com".to_owned(),
        "XksProxyUriPathType" => "/kms/xks/v1".to_owned(),
        "XksProxyVpcEndpointServiceNameType" => "com.amazonaws.vpce.us-east-1.vpce-svc-0a".to_owned(),
        "GrantConstraintSourceArnType" => "arn:aws:s3::000000000042:bucket/x".to_owned(),
        "XksProxyAuthenticationAccessKeyIdType" => "ABCDEFGHIJKLMNOPQRST".to_owned(),
        _ => "a".repeat(shape["min"].as_u64().unwrap_or(1).max(1) as usize),
    };
    match shape["type"].as_str().unwrap() {
        "string" => match shape["enum"].get(0) {
            Some(first) => first.clone(),
            None => json!(text),
        },
        "blob" => json!("YWFhYQ=="),
        "boolean" => json!(true),
        "integer" => shape["min"].clone(),
        "timestamp" => json!(1_789_212_697.616),
        "list" => json!([valid(shape["member"]["shape"].as_str().unwrap())]),
        "map" => json!({"purpose": "test"}),
        _ => {
            // The only remaining type is a structure.
            let members = shape["members"].as_object().unwrap();
            let fill = |(name, member): (&String, &Value)| (name.clone(), valid(member["shape"].as_str().unwrap()));
            Value::Object(members.iter().map(fill).collect::<Map<_, _>>())
        }
    }
}
