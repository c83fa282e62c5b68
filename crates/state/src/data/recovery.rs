//! The steps with which an operator repairs the Regions after a loss of data, or removes a Region.
//!
//! To *reconcile* a [`Family`](crate::Family) is to merge its members' key material and choose one primary, at a new
//! *epoch* (a counter of the family's primaries). *Identities* are accounts, users, roles and session keys. Only their
//! *home* Region changes them, and it numbers each change with a *revision*.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use crate::data::family::RosterEntry;
use crate::data::feature_level::Feature;
use crate::data::identity::{IdentityName, IdentityUpdate};
use crate::data::key::KeyRef;
use crate::data::rotation::AutomaticRotation;

/// The maximum number of families in one [`RecoveryStep::Families`]. Each sends definitions with all of its material.
pub const FAMILY_STEPS_MAX: usize = 64;

/// One step of a recovery procedure in one Region. Repeating a step changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// Fences a Region permanently: nothing is sent to it or accepted from it. In the removed Region itself, this step
    /// *drains* the Region instead, so that it rejects all further writes of callers.
    RemoveRegion {
        /// The removed Region.
        region: Region,
        /// The cluster's first (default) Region after the removal.
        first: Region,
    },
    /// Makes another Region the home of the identities.
    MoveIdentities {
        /// The new home.
        home: Region,
        /// The other remaining Regions, to which the home sends every identity again.
        others: BTreeSet<Region>,
        /// The identities that this Region deletes without a tombstone. The list is empty except in logs below feature
        /// level 11.
        forget: Vec<IdentityName>,
    },
    /// Performs one reconciliation step for each of these keys.
    Families(BTreeMap<KeyRef, FamilyStep>),
    /// Makes a Region that was being drained accept writes again. No other Region may have fenced it.
    CancelDrain,
    /// Records that this Region may have lost log entries whose effects the listed Regions have received.
    RecordLogLoss(BTreeSet<Region>),
    /// Adopts the changes to identities that another Region has and this one lacks.
    MergeIdentities {
        /// The other Region.
        from: Region,
        /// The other Region's versions, ordered by name. Their secrets are sealed under this Region's domain key.
        versions: Vec<IdentityUpdate>,
    },
    /// Records that a new Region has received the cluster's identities, or that there are none.
    CompleteJoin,
    /// Stages a part of a merge that is too large for one `MergeIdentities` step.
    StageIdentities {
        /// The other Region.
        from: Region,
        /// The other Region's versions. Their secrets are sealed under this Region's domain key.
        versions: Vec<IdentityUpdate>,
        /// Whether this is the first batch, which discards those of an interrupted merge.
        is_first: bool,
    },
    /// Merges all staged versions of another Region at once.
    MergeStagedIdentities {
        /// The other Region.
        from: Region,
        /// The [`revisions_checksum`](crate::recovery::revisions_checksum) of all batches.
        checksum: u128,
    },
    /// Records that every other Region has reached this feature level.
    CompleteUpgrade(u32),
}

impl RecoveryStep {
    /// Returns the feature level from which every node of a Region can decode the step.
    pub fn level(&self) -> u32 {
        match self {
            Self::RemoveRegion { .. } | Self::MoveIdentities { .. } | Self::Families(_) | Self::CancelDrain => {
                Feature::Reconciliation.level()
            }
            Self::StageIdentities { .. } | Self::MergeStagedIdentities { .. } => Feature::AtomicIdentities.level(),
            Self::CompleteUpgrade(_) => Feature::UpgradeTracking.level(),
            Self::RecordLogLoss(_) | Self::MergeIdentities { .. } | Self::CompleteJoin => {
                Feature::IdentityMerge.level()
            }
        }
    }
}

/// A log loss that a Region tracks. It separates what a Region had at the moment of the loss from what it has done
/// since.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogLoss {
    /// The number of the last surviving message to each Region that has not been compared with this one yet. Nothing is
    /// delivered to these Regions, so all that they have from this Region is older than the loss.
    pub(crate) sent: BTreeMap<Region, u64>,
    /// The identities that were changed here since the loss, by lowercase name.
    pub(crate) edits: BTreeMap<IdentityName, IdentityEdits>,
}

/// The changes to one identity since a log loss.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdentityEdits {
    /// The newest revision from before the loss that the identity includes, or `u64::MAX` once it has been deleted.
    pub(crate) base: u64,
    /// The attributes that were added, changed or removed.
    pub(crate) attributes: BTreeSet<IdentityAttribute>,
}

/// An attribute of an identity that an operator can change separately. Stored: variants must never change their
/// position.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum IdentityAttribute {
    /// An access key that was changed or removed, by ID.
    AccessKey(String),
    /// An access key that was created, by ID.
    NewAccessKey(String),
    /// A policy, by name.
    Policy(String),
    /// Everything else, such as the tags, the permissions boundary and the trust policy.
    Settings,
}

/// One step in the reconciliation of a family. First all members yield, and only then does one become the primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FamilyStep {
    /// The member gives up its role, and sends all of its material to the future primary.
    Yield {
        /// The future primary Region.
        to: Region,
        /// The epoch of the reconciliation. A member that has already reached it does nothing.
        epoch: u64,
    },
    /// The member becomes the primary, and sends the merged material to the others.
    Lead {
        /// The epoch at which all members have yielded to this one.
        epoch: u64,
        /// The members of the reconciled family.
        roster: BTreeMap<Region, RosterEntry>,
        /// The newest setting of automatic rotation that any member had.
        automatic: Option<AutomaticRotation>,
    },
}
