//! Fuzzes the decoders of binary data: peer messages, log entries, snapshots, history rows and the recovery route.
//!
//! A decoder may reject the input, but must not panic or exhaust memory.

#![no_main]

use keyrum_server::{Chunk, RecoveryRequest};
use keyrum_service::PinnedState;
use keyrum_state::codec::{self, StateDecoder, StateOutline};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    keyrum_consensus::decode_as_every_type(bytes);
    let _ = keyrum_peers::codec::decode::<RecoveryRequest>(bytes);
    let _ = keyrum_peers::codec::decode::<PinnedState>(bytes);
    let _ = keyrum_peers::codec::decode::<Option<Chunk>>(bytes);
    let _ = codec::decode_proposal(bytes);
    let _ = codec::decode_applied(bytes);
    let _ = codec::decode_events(bytes);
    let _ = StateDecoder::new().push(bytes);
    let _ = StateOutline::decode([bytes]);
});
