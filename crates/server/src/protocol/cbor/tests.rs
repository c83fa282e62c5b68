//! Tests CBOR against the fixtures' own implementation, and against bytes from RFC 8949.

use hyper::body::Bytes;
use keyrum_http_fixtures::{cbor as reference, samples};
use serde_json::{Value as Json, json};

use super::*;
use crate::protocol::rpc::Protocol;

fn as_json(cbor: Vec<u8>) -> Json {
    serde_json::from_slice(&Protocol::Cbor.to_json(&Bytes::from(cbor))).unwrap()
}

/// Returns a body whose only member, `X`, is this item.
fn body_with(item: &str) -> Vec<u8> {
    let digit = |digit: char| digit.to_digit(16).unwrap() as u8;
    let digits: Vec<u8> = format!("a16158{item}").chars().map(digit).collect();
    digits.chunks(2).map(|pair| (pair[0] << 4) | pair[1]).collect()
}

/// Catches a shape of any request or response that changes on its way, or has the wrong type on the wire.
#[test]
fn every_shape_round_trips() {
    for operation in Model::get().operations() {
        let input = (samples::input(operation.name), operation.input);
        let output = samples::output(operation.name).zip(operation.output);
        for (name, shape) in [input].into_iter().chain(output) {
            let sample = samples::valid(name);
            assert_eq!(as_json(reference::encode(&sample, name)), sample, "{name}");

            let written = from_json(sample.to_string().as_bytes(), Some(shape));
            assert_eq!(reference::decode(&written, Some(name)), sample, "{name}");
        }
    }
}

/// Catches a valid spelling that is rejected or misread, although another SDK may choose it.
#[test]
fn every_spelling_is_read() {
    for (item, expected) in [
        ("1b0000000000000010", json!(16)),
        ("1bffffffffffffffff", json!(u64::MAX)),
        ("3863", json!(-100)),
        ("3b7fffffffffffffff", json!(i64::MIN)),
        ("f93e00", json!(1.5)),
        ("c11a514b67b0", json!(1_363_896_240)),
        ("c1fb41d452d9ec200000", json!(1_363_896_240.5)),
        ("f6", Json::Null),
        ("f7", Json::Null),
        ("5f42010243030405ff", json!("AQIDBAU=")),
        ("7f657374726561646d696e67ff", json!("streaming")),
        ("9f018202039f04ffff", json!([1, [2, 3], [4]])),
        ("bf6161f5ff", json!({ "a": true })),
    ] {
        assert_eq!(as_json(body_with(item)), json!({ "X": expected }), "{item}");
    }
    assert_eq!(parse_object(b"").map(|members| members.len()), Ok(0));
}

/// Catches a malformed body that is accepted, gets a misleading error, or makes the parser trust a length.
#[test]
fn malformed_bodies_are_rejected() {
    use MalformedCbor::*;
    for (item, expected) in [
        ("", Truncated),
        ("19ff", Truncated),
        ("5b7f7f7f7f7f7f7f7f", Truncated),
        ("7affffffff", Truncated),
        ("9bffffffffffffffff", Truncated),
        ("baffffffff", Truncated),
        ("9f01", Truncated),
        ("0000", TrailingBytes),
        ("1c", InvalidHeader),
        ("81ff", InvalidHeader),
        ("bf6161ff", InvalidHeader),
        ("5f6161ff", InvalidHeader),
        ("5f5fffff", InvalidHeader),
        ("61ff", InvalidText),
        ("a10101", InvalidKey),
        ("f97e00", NotFinite),
        ("c1f97c00", NotFinite),
        ("c1c100", UnsupportedTag),
        ("c24101", UnsupportedTag),
    ] {
        assert_eq!(parse_object(&body_with(item)).err(), Some(expected), "{item}");
    }
    assert_eq!(parse_object(b"{}").err(), Some(Truncated));
    assert_eq!(parse_object(b"\x80").err(), Some(NotMap));
}

/// Catches nesting that only one of the protocols accepts, or that overflows the stack.
#[test]
fn nesting_has_the_limit_of_json() {
    for lists in [DEPTH_MAX - 1, DEPTH_MAX, 100_000] {
        let text = format!("{{\"X\":{}0{}}}", "[".repeat(lists), "]".repeat(lists));
        let error = parse_object(&body_with(&format!("{}00", "81".repeat(lists)))).err();

        assert_eq!(json::parse_object(text.as_bytes()).is_some(), lists < DEPTH_MAX);
        assert_eq!(error, if lists < DEPTH_MAX { None } else { Some(MalformedCbor::TooDeep) });
    }
}
