//! The promises that a cluster has made, and which of them survive a loss.
//!
//! A ciphertext or a revocation is promised once it is acknowledged. A restore keeps the promises from before its
//! backup. A forced quorum, which rebuilds a Region from one node, and the removal of a lost Region keep those that a
//! surviving node or Region has stored. The ledger assumes that a node has stored a promise only after a check has seen
//! the node keep it, so the ledger never demands too much.

use std::collections::BTreeSet;

use crate::layout::Node;

type Regions = BTreeSet<&'static str>;

/// A user's access key.
#[derive(Debug, Clone)]
pub(crate) struct Credential {
    pub(crate) user: String,
    pub(crate) id: String,
    pub(crate) secret: String,
    /// The Regions that know the access key. Only there does a rejection prove that a revocation has arrived.
    pub(crate) known_in: Regions,
}

#[derive(Debug, Clone)]
pub(crate) enum Subject {
    /// A ciphertext that must decrypt. The blob and the plaintext are in Base64.
    Ciphertext { key: String, blob: String, plaintext: String },
    /// An access key that must be rejected.
    Revocation(Credential),
}

/// An acknowledged ciphertext or revocation, with the Regions and nodes that are known to have it.
#[derive(Debug, Clone)]
pub(crate) struct Promise {
    pub(crate) subject: Subject,
    /// The step during which it was acknowledged.
    pub(crate) step: usize,
    /// The Regions that are known to have stored the promise. They must never break it.
    pub(crate) stored_in: Regions,
    /// The Regions that must keep the promise once they have received the other Regions' messages.
    pub(crate) required_in: Regions,
    /// The Regions that were added after a revocation. They must not serve requests before they have stored it.
    pub(crate) inherited_in: Regions,
    /// The nodes that a check has seen keep the promise.
    pub(crate) confirmed_nodes: BTreeSet<String>,
}

impl Promise {
    /// Returns a promise that `region` has acknowledged, and that it replicates to the Regions in `owed_in`.
    pub(crate) fn new(subject: Subject, step: usize, region: &'static str, mut owed_in: Regions) -> Self {
        owed_in.insert(region);
        Self {
            subject,
            step,
            stored_in: [region].into(),
            required_in: owed_in,
            inherited_in: Regions::new(),
            confirmed_nodes: BTreeSet::new(),
        }
    }

    /// Records that a node has kept the promise in a linearizable read.
    pub(crate) fn confirm(&mut self, node: &Node) {
        // A Region also rejects an access key that it has never received, which proves nothing about the revocation.
        let is_proof = match &self.subject {
            Subject::Ciphertext { .. } => true,
            Subject::Revocation(credential) => {
                credential.known_in.contains(node.region) || self.inherited_in.contains(node.region)
            }
        };
        if is_proof {
            self.stored_in.insert(node.region);
            self.confirmed_nodes.insert(node.name.clone());
        }
    }
}

impl std::fmt::Display for Promise {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.subject {
            Subject::Ciphertext { key, .. } => write!(f, "the ciphertext under key {key}"),
            Subject::Revocation(key) => {
                write!(f, "the revocation of {} (user {})", key.id, key.user)
            }
        }?;
        write!(f, " from step {}, held in {:?},", self.step, self.stored_in)
    }
}

/// A step's effect on the promises. It applies after the writes that were acknowledged during the step.
pub(crate) enum Change {
    None,
    /// The cluster was restored from a backup, which has this ledger.
    Restored(Ledger),
    /// Each of these nodes became the only member of its Region.
    QuorumForced(Vec<Node>),
    RegionAdded {
        region: &'static str,
        /// The first Region, from which the new Region receives the identities.
        first: &'static str,
    },
    RegionRemoved {
        region: &'static str,
        /// Whether the Region delivered all of its messages before it was removed.
        is_drained: bool,
    },
}

/// The promises that the cluster must keep, and the access keys that later steps can revoke.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ledger {
    pub(crate) promises: Vec<Promise>,
    /// The access keys that have not been revoked.
    pub(crate) credentials: Vec<Credential>,
}

impl Ledger {
    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::None => {}
            Change::Restored(ledger) => {
                *self = ledger;
                for promise in &mut self.promises {
                    promise.confirmed_nodes.clear();
                }
            }
            Change::QuorumForced(survivors) => survivors.iter().for_each(|node| self.force_quorum(node)),
            Change::RegionAdded { region, first } => {
                for promise in &mut self.promises {
                    if let Subject::Revocation(_) = promise.subject {
                        promise.required_in.insert(region);
                        if promise.stored_in.contains(first) {
                            promise.inherited_in.insert(region);
                        }
                    }
                }
            }
            Change::RegionRemoved { region, is_drained } => {
                for promise in &mut self.promises {
                    promise.required_in.remove(region);
                    // A drained Region has passed its promises on. Otherwise, an added Region may never receive them.
                    if promise.stored_in.remove(region) && is_drained {
                        promise.stored_in.extend(&promise.required_in);
                    } else {
                        promise.inherited_in.clear();
                    }
                }
            }
        }
        // A promise that no remaining Region is known to have stored may be lost.
        self.promises.retain(|promise| !promise.stored_in.is_empty());
    }

    /// Stops assuming that the survivor's Region has anything that the survivor itself was not seen to have.
    fn force_quorum(&mut self, survivor: &Node) {
        for credential in &mut self.credentials {
            credential.known_in.remove(survivor.region);
        }
        for promise in &mut self.promises {
            if !promise.confirmed_nodes.contains(&survivor.name) {
                promise.stored_in.remove(survivor.region);
                promise.inherited_in.clear();
                if let Subject::Revocation(credential) = &mut promise.subject {
                    credential.known_in.remove(survivor.region);
                }
            }
        }
    }
}
