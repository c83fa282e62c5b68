//! Elects a leader and keeps it in office: election timers, heartbeats, votes, and the *vote hold*, the time for which
//! a follower withholds its vote to protect its leader's read lease.

pub(crate) mod leadership;

#[cfg(test)]
mod follower_tests;
pub(crate) mod gate;
mod heartbeat;
pub(crate) mod leader_change;
pub(crate) mod leader_contact;
mod link_width;
mod other_quorum;
#[cfg(test)]
mod restart_tests;
pub(crate) mod silence;
mod step_down;
#[cfg(test)]
mod stopped_peer_tests;
mod succession;
mod timer;
pub(crate) mod timing;
mod transfer;
mod vote_hold;
pub(crate) mod vote_tracker;
