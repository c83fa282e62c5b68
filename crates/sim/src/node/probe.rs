//! The requests that a node makes to its Raft group in a liveness phase.

use keyrum_consensus::{Group, ReadMode};
use keyrum_lab::state_checks::progress::ProbeResult;
use keyrum_state::{KeyRef, command};
use keyrum_types::{KeyId, UnixMillis};
use tokio::sync::mpsc;

use crate::cluster::NodeLocation;

/// One write and one linearizable read.
#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) node: NodeLocation,
    pub(crate) sent_ms: u64,
    pub(crate) write_bytes: usize,
    /// Receives each result, with the index of the node's Region.
    pub(crate) report: mpsc::UnboundedSender<(usize, ProbeResult)>,
}

impl Probe {
    /// Makes both requests at once. The write names a key that does not exist, so it is committed but changes nothing.
    pub(super) async fn perform(self, group: Group, now: UnixMillis) {
        let Self { node: NodeLocation { region, node, .. }, sent_ms, write_bytes, report } = self;
        // The send fails only if the phase has ended.
        let report = |is_write, error| drop(report.send((region, ProbeResult { node, is_write, sent_ms, error })));

        let account = "000000000000".parse().expect("an account ID has twelve digits");
        let key = KeyRef { account, id: KeyId::single_region([0; 16]) };
        let command = command::UpdateKeyDescription { key, description: "x".repeat(write_bytes) };
        let write = async {
            let caller = None;
            report(true, group.propose(caller, now, command.into()).await.err().map(|error| error.to_string()));
        };
        let read = async {
            report(false, group.read(ReadMode::Linearizable).await.err().map(|error| error.to_string()));
        };
        tokio::join!(biased; write, read);
    }
}
