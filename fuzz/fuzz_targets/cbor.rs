//! Fuzzes the parser of CBOR requests.
//!
//! It may reject the input, but must not panic or exhaust memory. JSON's parser must accept whatever it accepts, and
//! writing that JSON as CBOR must yield a valid body again.

#![no_main]

use hyper::body::Bytes;
use keyrum_server::protocol::rpc::Protocol;
use keyrum_server::protocol::{cbor, json};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(members) = cbor::parse_object(bytes)
        && !members.is_empty()
    {
        let text = Protocol::Cbor.to_json(&Bytes::copy_from_slice(bytes));
        let converted = json::parse_object(&text).expect("JSON has the same limits");
        assert_eq!(converted.len(), members.len());

        let shape = None;
        let written = cbor::from_json(&text, shape);
        assert_eq!(cbor::parse_object(&written).map(|members| members.len()), Ok(members.len()));
    }
});
