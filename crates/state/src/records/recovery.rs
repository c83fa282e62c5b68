//! The steps with which an operator repairs the Regions after a loss of data, or removes a Region.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use crate::records::family::Entry;
use crate::records::identity::IdentityName;
use crate::records::key::KeyRef;
use crate::records::rotation::AutomaticRotation;

/// The most families in one [`RecoveryStep::Families`]. Each sends records with all of its material.
pub const FAMILY_STEPS_MAX: usize = 64;

/// One step in one Region. Repeating a step changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// Fences a Region permanently: nothing is sent to it or accepted from it. In that Region itself, rejects all
    /// further writes of callers instead.
    RemoveRegion {
        /// The removed Region.
        region: Region,
        /// The cluster's first Region after the removal.
        first: Region,
    },
    /// Makes another Region the home of the identities.
    MoveIdentities {
        /// The new home.
        home: Region,
        /// The other remaining Regions, to which the home sends every identity again.
        others: BTreeSet<Region>,
        /// The identities that the new home does not have, and that this Region therefore deletes.
        forget: Vec<IdentityName>,
    },
    /// Takes one step for each of these keys.
    Families(BTreeMap<KeyRef, FamilyStep>),
    /// Makes a Region that was being drained accept writes again. No other Region may have fenced it.
    CancelDrain,
}

/// One step in the reconciliation of a family. All members yield, and only then does one of them lead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FamilyStep {
    /// The member gives up its role, and sends all of its material to the future primary.
    Yield {
        /// The future primary.
        to: Region,
        /// The epoch of the reconciliation. A member that has already reached it does nothing.
        epoch: u64,
    },
    /// The member becomes the primary, and sends the merged material to the others.
    Lead {
        /// The epoch at which all members have yielded to this one.
        epoch: u64,
        /// The members from now on.
        roster: BTreeMap<Region, Entry>,
        /// The newest setting of automatic rotation that any member had.
        automatic: Option<AutomaticRotation>,
    },
}
