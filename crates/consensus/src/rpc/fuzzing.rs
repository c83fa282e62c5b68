//! Lists the types that this crate decodes from peers and from disk, for the fuzz target `records`.

use std::collections::BTreeSet;

use keyrum_peers::{Handshake, codec};
use keyrum_store::LogRow;
use keyrum_types::{NodeId, SealedMaterial};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};

use crate::bootstrap::{PresenceRequest, PresenceResponse};
use crate::membership::{MembershipChange, MembershipResponse};
use crate::propose::ProposeResponse;
use crate::raft::format::{self, AppendResponse};
use crate::raft::types::{EncodedProposal, Entry, TypeConfig};
use crate::rpc::query::{Query, QueryResponse};
use crate::snapshot::SnapshotHeader;
use crate::snapshot::transfer::{Piece, TransferHeader};
use crate::state_machine::digest_check::DigestResponse;
use crate::{Delivery, HistoryChunk, HistoryEntry, IdentityProgress, Receipt};

/// Decodes `bytes` as each of those types, and discards the results.
pub fn decode_as_every_type(bytes: &[u8]) {
    macro_rules! decode_with {
        ($module:ident: $($decoded:ty),+) => {$(let _ = $module::decode::<$decoded>(bytes);)+};
    }
    decode_with!(
        codec: Handshake, PresenceRequest, PresenceResponse, MembershipChange, MembershipResponse, BTreeSet<NodeId>,
        (EncodedProposal, String), ProposeResponse, Query, QueryResponse, DigestResponse, Option<SealedMaterial>,
        (TransferHeader, bool), Piece, SnapshotHeader, HistoryChunk, Delivery, Receipt, IdentityProgress
    );
    decode_with!(
        format: Entry, AppendEntriesRequest<TypeConfig>, AppendResponse, VoteRequest<TypeConfig>,
        VoteResponse<TypeConfig>, TransferLeaderRequest<TypeConfig>, TransferLeaderResponse<TypeConfig>
    );
    let bytes = bytes.to_vec().into();
    let _ = HistoryEntry::from_row(&LogRow { index: 0, bytes });
}
