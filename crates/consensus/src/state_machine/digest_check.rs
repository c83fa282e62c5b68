//! Detects a diverged state by comparing this node's state *digest*, a hash of its whole state, with the other voters'
//! digests at the same log index.
//!
//! A node whose digest differs from the majority's stops. If digests differ and none has a majority, the node rejects
//! writes, and linearizable and lease reads, until a majority agrees again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyrum_peers::RpcKind;
use keyrum_state::Digest;
use keyrum_types::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::group::Inner;

/// The delay between a write and the comparison, so that many writes share one comparison.
const COMPARE_DELAY: Duration = Duration::from_millis(500);

/// How long a peer may take to respond. It may have to catch up first.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A peer's response to a request for its digest right after a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DigestResponse {
    Digest(Digest),
    /// The peer has not applied that entry yet.
    Behind,
    /// The peer applied that entry so long ago that it has discarded the digest.
    Forgotten,
}

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
enum DigestComparison {
    /// A majority of the voters has this node's digest.
    Agreed,
    /// A majority has another digest, so this node's state is wrong.
    Diverged,
    /// Some digests differ, and none of them has a majority.
    NoMajority,
    /// No digest differs, but too few voters responded to form a majority.
    TooFewResponses,
}

/// Compares digests after entries are applied, until the node closes. Sleeps while the group is idle.
pub(crate) async fn compare_forever(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut applied = inner.shared.applied.subscribe();
    let mut agreed_at: Option<LogIndex> = None;
    loop {
        // Waits for a new entry, unless the last comparison was inconclusive. Yields false once the state machine is
        // gone.
        let wait_until_due = async {
            let is_agreed = agreed_at == Some(*applied.borrow_and_update());
            if is_agreed && applied.changed().await.is_err() {
                return false;
            }
            tokio::time::sleep(COMPARE_DELAY).await;
            true
        };
        tokio::select! {
            _ = closing.wait_for(|closing| *closing) => return,
            is_due = wait_until_due => if !is_due { return },
        }

        let voters = inner.voters();
        // A node that does not know its group yet has no peers to compare with.
        if voters.is_empty() || inner.shutdown.stop_reason().is_some() {
            agreed_at = Some(*applied.borrow());
            continue;
        }

        if let Some(index) = compare(&inner, voters.iter().copied()).await {
            agreed_at = Some(index);
        }
    }
}

/// Runs one comparison and acts on its verdict. Returns the log index if a majority has this node's digest there.
async fn compare(inner: &Inner, voters: impl Iterator<Item = NodeId>) -> Option<LogIndex> {
    let index = inner.shared.live().index();
    let own_digest = inner.shared.digest_at(index)?;
    let me = inner.config.node;

    // Collect the digest of each voter that has one for this index.
    let mut digests = BTreeMap::new();
    let mut voter_count = 0;
    let mut requests = Vec::new();
    for node in voters {
        voter_count += 1;
        if node == me {
            digests.insert(me, own_digest);
        } else {
            let peer = inner.directory.request_client(node);
            requests.push(async move { (node, peer.call_with_slack(RpcKind::Digest, &index, RESPONSE_TIMEOUT).await) });
        }
    }
    for (node, response) in futures_util::future::join_all(requests).await {
        if let Ok(DigestResponse::Digest(digest)) = response {
            digests.insert(node, digest);
        }
    }

    match check_digests(own_digest, digests.values().copied(), voter_count) {
        DigestComparison::Agreed => {
            if inner.proposer.resume_writes() {
                tracing::warn!(
                    index,
                    "a majority of the Region's nodes has the same state digest again; writes and reads resume"
                );
            }
            return Some(index);
        }
        DigestComparison::TooFewResponses => {}
        DigestComparison::Diverged => inner.stop(format!(
            "node {me} is stopping because its state differs from the majority's at log index {index} (its digest is \
             {own_digest}; all digests: {}). An acknowledged write may exist only on node {me}, so keep a copy of its \
             directory. Then remove node {me} from its Region and add a node with another id",
            format_digests(&digests)
        )),
        DigestComparison::NoMajority => {
            let reason = format!(
                "the nodes' states differ at log index {index} ({}), and no majority agrees on one state; start the \
                 missing nodes",
                format_digests(&digests)
            );
            tracing::error!(%reason, "writes are suspended, and so are linearizable and lease reads");
            inner.proposer.suspend_writes(reason);
        }
    }
    None
}

/// Returns the verdict on this node's digest, given the digests of the voters that responded and the number of all
/// voters.
fn check_digests(own_digest: Digest, digests: impl Iterator<Item = Digest>, voters: usize) -> DigestComparison {
    let mut counts: BTreeMap<u128, usize> = BTreeMap::new();
    for digest in digests {
        *counts.entry(digest.0).or_default() += 1;
    }

    let majority = counts.iter().find(|(_, count)| **count > voters / 2).map(|(digest, _)| *digest);
    match majority {
        Some(digest) if digest == own_digest.0 => DigestComparison::Agreed,
        Some(_) => DigestComparison::Diverged,
        None if counts.keys().any(|digest| *digest != own_digest.0) => DigestComparison::NoMajority,
        None => DigestComparison::TooFewResponses,
    }
}

fn format_digests(digests: &BTreeMap<NodeId, Digest>) -> String {
    let format_entry = |(node, digest): (&NodeId, &Digest)| format!("node {node}: {digest}");
    digests.iter().map(format_entry).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a verdict that is reached without a majority, and a diverged node that keeps running.
    #[test]
    fn a_verdict_needs_a_majority() {
        let [a, b, c] = [Digest(1), Digest(2), Digest(3)];
        let check = |own_digest, all: &[Digest], voters| check_digests(own_digest, all.iter().copied(), voters);
        // This node's digest, the digests of the voters that responded, and the number of voters.
        assert_eq!(check(a, &[a, a, b], 3), DigestComparison::Agreed);
        assert_eq!(check(b, &[a, a, b], 3), DigestComparison::Diverged);
        assert_eq!(check(a, &[a, b], 3), DigestComparison::NoMajority);
        assert_eq!(check(a, &[a, b, c], 3), DigestComparison::NoMajority);
        assert_eq!(check(a, &[a], 3), DigestComparison::TooFewResponses);
        assert_eq!(check(a, &[a, a], 3), DigestComparison::Agreed);
        assert_eq!(check(a, &[b, b], 3), DigestComparison::Diverged);
        assert_eq!(check(a, &[a], 1), DigestComparison::Agreed);
        assert_eq!(check(a, &[a, a, b, b], 5), DigestComparison::NoMajority);
    }
}
