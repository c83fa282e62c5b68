//! The small request and response bodies of the admin API. The node and its clients share these types.
//!
//! A client must be able to read the responses of the previous release, so a new field needs a default for one release.

use keyrum_consensus::MembershipId;
use keyrum_peers::faults::ActiveNodeFault;
use keyrum_types::{NodeId, Region};
use serde::{Deserialize, Serialize};

/// The body of every error response.
#[derive(Serialize, Deserialize)]
pub struct ErrorResponse {
    /// The message for the user.
    pub error: String,
}

/// The body of `POST /clock/advance`.
#[derive(Serialize, Deserialize)]
pub struct AdvanceClockRequest {
    /// How far to advance the Region's clock, in milliseconds.
    pub by_ms: u64,
    /// Whether this is one step of an advance of several Regions. The node then does not wait for the other Regions,
    /// because the caller does.
    #[serde(default)]
    pub is_step: bool,
}

/// The response to `POST /clock/advance`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClockAdvanceResult {
    /// The Region's new time, in milliseconds since 1970.
    pub region_clock_ms: u64,
    /// How many keys were deleted because their waiting period ended.
    pub keys_deleted: u64,
    /// How many keys were rotated because they were due.
    pub keys_rotated: u64,
    /// How many key rotations are waiting for other Regions.
    pub rotations_waiting: u64,
}

/// The response to `POST /regions`.
#[derive(Serialize, Deserialize)]
pub struct RegionsResponse {
    /// The names of the cluster's other Regions.
    pub regions: Vec<String>,
}

/// The body of `POST /regions/reunite`.
#[derive(Serialize, Deserialize)]
pub struct ResumeChannelRequest {
    /// The other Region.
    pub with: Region,
    /// Whether to resend the multi-Region keys that both Regions have, instead of resuming the exchange of messages
    /// with new sequence numbers.
    #[serde(rename = "tells")]
    pub resend: bool,
}

/// The response to `POST /regions/reunite`.
#[derive(Serialize, Deserialize)]
pub struct ResumeChannelResponse {
    /// The number of keys that were resent.
    pub keys: usize,
}

/// The body of `POST /members/add`.
#[derive(Serialize, Deserialize)]
pub struct AddMemberRequest {
    /// The new learner.
    pub id: NodeId,
    /// The address at which it listens for its peers.
    pub addr: String,
    /// If set, the request fails with status 409 unless this is still the Region's membership.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership_id: Option<MembershipId>,
}

/// The body of `POST /members/promote` and `POST /members/remove`.
#[derive(Serialize, Deserialize)]
pub struct MemberRequest {
    /// The node to promote or remove.
    pub id: NodeId,
    /// If set, the request fails with status 409 unless this is still the Region's membership.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership_id: Option<MembershipId>,
}

/// The response to `GET /identities/applied`.
#[derive(Serialize, Deserialize)]
pub struct AppliedResponse {
    /// How many identities the latest `apply` has processed.
    pub applied: usize,
}

/// The response to `GET /faults` and `DELETE /faults`.
#[derive(Serialize, Deserialize)]
pub struct FaultsResponse {
    /// The active faults, or those that were cleared.
    pub faults: Vec<ActiveNodeFault>,
}
