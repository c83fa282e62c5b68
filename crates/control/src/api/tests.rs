//! Tests that `openapi.json` and the fault types agree.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::*;

/// Returns the valid fault kinds that serde's error lists for the invalid kind `unknown`. A name that starts with
/// `store-` gives the key store faults, and any other name gives the remaining faults.
fn implemented_fault_kinds(unknown: &str) -> Vec<String> {
    let request = serde_json::from_value(json!({ "fault": unknown })).unwrap();
    let error = FaultRequest::from_json(request).unwrap_err().to_string();
    let (_, known) = error.split_once("expected one of").unwrap();
    // The kinds are the texts between pairs of backticks.
    known.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Catches a kind or a field of a fault that is not documented, and a documented example that is rejected.
#[test]
fn every_fault_is_documented_with_its_fields() {
    let api: Value = serde_json::from_str(OPENAPI).unwrap();
    let mut documented = BTreeSet::new();
    for variant in api["components"]["schemas"]["Fault"]["oneOf"].as_array().unwrap() {
        // A reference is `#` followed by a JSON pointer.
        let reference = variant["$ref"].as_str().unwrap();
        let schema = api.pointer(&reference[1..]).unwrap();
        for kind in schema["properties"]["fault"]["enum"].as_array().unwrap() {
            // The documented example parses, and survives a round trip.
            let mut example = schema["example"].as_object().unwrap().clone();
            example.insert("fault".to_owned(), kind.clone());
            let request = FaultRequest::from_json(example).unwrap();
            let serialized = request.to_json();
            let serialized = serialized.as_object().unwrap();
            assert_eq!(FaultRequest::from_json(serialized.clone()).unwrap(), request);
            // The serialized fields are the documented ones, apart from the optional duration.
            let fields = schema["properties"].as_object().unwrap().keys();
            let is_compared = |name: &&String| *name != "for_ms";
            assert!(
                serialized.keys().filter(is_compared).eq(fields.filter(is_compared)),
                "the documented fields of the fault {kind} differ from its serialized fields"
            );
            documented.insert(kind.as_str().unwrap().to_owned());
        }
    }
    let implemented = [implemented_fault_kinds("unknown"), implemented_fault_kinds("store-unknown")].concat();
    assert_eq!(documented, implemented.into_iter().collect());
}
