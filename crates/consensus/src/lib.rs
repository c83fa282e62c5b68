//! Runs one Raft group per Region, on the openraft library. [`Group`] is a node's handle on its group.
//!
//! Only this crate depends on openraft. It replicates encoded commands and returns immutable views of the state. It
//! does not depend on HTTP, key material or KMS operations.

mod bootstrap;
mod clock_guard;
mod election;
mod group;
mod history;
mod membership;
mod multi_region;
mod propose;
mod raft;
pub mod readiness;
mod reads;
mod recovery;
mod rewind;
mod rpc;
mod snapshot;
mod state_machine;
#[cfg(test)]
mod test_node;

pub use election::timing::{PROPOSE_TIMEOUT, Timing, TimingError, UNFIT_LEADER_MAX};
pub use group::Group;
pub use group::config::{GroupConfig, StartError, StopReason};
pub use group::domain_key_check::is_new;
pub use group::node_identity::{check_owner, last_start, move_to_cluster};
pub use group::status::{Ballot, ChannelStatus, DomainKeyProblem, NodeStatus, Role};
pub use history::audit::AuditBatch;
pub use history::past_states::{PastStates, PastWrite};
pub use history::rows::{Checkpoint, ChunkRow, HistoryChunk};
pub use history::search::{HistoryFilter, HistoryMatches, HistorySearch, HistoryStatus};
pub use history::{HistoryEntry, HistoryOrigin};
pub use membership::connectivity::Connectivity;
pub use membership::voters::Voters;
pub use membership::{MembershipError, MembershipId};
pub use multi_region::denied_moves::{DescribeDenial, MoveId};
pub use multi_region::wire_types::{
    Delivery, DeliveryProgress, IdentityProgress, KeyLookup, LastManagers, ManagerQuery, Receipt, Receiver, Undelivered,
};
pub use propose::{ProposalResult, ProposeError};
pub use reads::decline::decline_if_behind;
pub use reads::{ReadError, ReadMode};
pub use recovery::backup_image::{StateImage, StateSummary};
pub use recovery::data_loss::{clear_unreliable_marker, has_unreliable_marker, mark_admitted};
pub use recovery::quorum_loss::{StoredGroupInfo, force_single_member, read_group_info};
pub use rewind::RewindPoint;
pub use rpc::description::{describe_request, describe_response};
pub use rpc::fuzzing::decode_as_every_type;
