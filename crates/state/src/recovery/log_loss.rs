//! Tracks a log loss until this Region has been reconciled with every other Region, or the other Region has been
//! removed. Two Regions are *reconciled* once they have compared their data and resumed their exchange of messages.
//!
//! A Region loses the end of its log when an operator forces a quorum on one surviving node. Its message
//! numbers and identity revisions (the numbers of changes to accounts, users and roles) would then repeat ones that
//! other Regions have already seen. New writes would hide the loss, and overwrite revocations that only those Regions
//! still have.
//!
//! Such a Region therefore first records its loss. That row keeps the last surviving message number for each other
//! Region, so the loss stays detectable however much is written afterwards. While it exists, identities cannot be changed.
//! Below [`Feature::SingleIdentityHistory`] they can, and the row lists the changes for `legacy::identity_merge`.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_types::Region;
use keyrum_types::planted::{self, Bug};

use crate::data::recovery::{LogLoss, RecoveryStep};
use crate::data::row::{Row, RowName};
use crate::{Command, Feature, State, command};

/// The number of revisions that the identities' home Region, which assigns them, skips after a loss below
/// [`Feature::SingleIdentityHistory`]. Later changes thus rank above all lost ones.
pub const REVISIONS_SKIPPED: u64 = 1 << 40;

/// Returns the commands that record a loss with respect to the Regions `others`, and then raise the feature level to
/// the one that supports tracking it. Apply them to a log or a state that no running node is using.
pub fn log_loss_commands(others: BTreeSet<Region>) -> Vec<Command> {
    if planted::is(Bug::LogLossUnrecorded) {
        return Vec::new();
    }
    let (step, level) = (RecoveryStep::RecordLogLoss(others), Feature::IdentityMerge.level());
    vec![Command::Recover(command::Recover { step }), Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level })]
}

/// Starts to track a loss with respect to other Regions. The counters of an earlier, unresolved loss are kept.
pub(crate) fn record(state: &mut State, others: &[Region]) {
    let mut loss = state.log_loss().cloned().unwrap_or_default();
    for other in others {
        let sent = state.channel(other).sent;
        loss.sent.entry(other.clone()).or_insert(sent);
    }
    state.put(Row::LogLoss(Arc::new(loss)));
    let replication = state.identity_replication().filter(|replication| replication.home == *state.region());
    if let Some(mut replication) = replication.cloned()
        && !state.has(Feature::SingleIdentityHistory)
    {
        replication.revision += REVISIONS_SKIPPED;
        state.put(Row::IdentityReplication(replication));
    }
}

/// Stops tracking with respect to one Region, which was reconciled with this one or removed.
pub(crate) fn resolve(state: &mut State, other: &Region) {
    edit(state, |loss| _ = loss.sent.remove(other));
}

/// Modifies the row of the loss, if there is one. Removes the row once it lists no Region.
pub(crate) fn edit(state: &mut State, change: impl FnOnce(&mut LogLoss)) {
    let Some(mut loss) = state.log_loss().cloned() else {
        return;
    };
    change(&mut loss);
    if loss.sent.is_empty() { state.remove(RowName::LogLoss) } else { state.put(Row::LogLoss(Arc::new(loss))) }
}
