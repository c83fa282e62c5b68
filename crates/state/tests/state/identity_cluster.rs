//! A cluster of state machines that replicate identities, lose logs and recover. After every log entry, it asserts that
//! the Region's identities equal the home Region's at the same revision.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::recovery::{RecoveryStep, revisions_checksum};
use keyrum_state::{Command, FEATURE_LEVEL_SUPPORTED, IdentityUpdate, Message, State, command};
use keyrum_types::Region;

use crate::identity_recovery::region;
use crate::identity_replication::TestRegion;

/// The index of the home Region.
pub(crate) const HOME: usize = 0;

/// The number of versions in one batch of a merge. It is small, so that merges of one batch and of several both occur.
const MERGE_BATCH: usize = 8;

pub(crate) struct IdentityCluster {
    /// The remaining Regions.
    pub(crate) regions: Vec<TestRegion>,
    /// The state to which each Region returns if it loses the end of its log.
    survivors: Vec<TestRegion>,
    removed: BTreeSet<Region>,
    /// The home Region's identities and tombstones after each write, by revision.
    history: BTreeMap<u64, Vec<IdentityUpdate>>,
}

pub(crate) fn revision(state: &State) -> u64 {
    state.identity_replication().map_or(0, |replication| replication.revision)
}

fn versions(state: &State) -> Vec<IdentityUpdate> {
    let names = state.identity_versions().versions.into_keys();
    names.filter_map(|name| state.identity_update(&name)).collect()
}

impl IdentityCluster {
    /// Takes Regions with equal identities, and adds one that has yet to join.
    pub(crate) fn new(regions: impl Into<Vec<TestRegion>>) -> Self {
        let mut regions = regions.into();
        regions.push(TestRegion::new("us-west-2", FEATURE_LEVEL_SUPPORTED));
        let home = &regions[HOME].state;
        Self {
            history: [(0, Vec::new()), (revision(home), versions(home))].into(),
            survivors: regions.clone(),
            removed: BTreeSet::new(),
            regions,
        }
    }

    pub(crate) fn state(&self, index: usize) -> &State {
        &self.regions[index].state
    }

    fn name(&self, index: usize) -> Region {
        region(&self.regions[index])
    }

    fn others(&self) -> BTreeSet<Region> {
        self.regions[1..].iter().map(region).collect()
    }

    /// Applies a command, checks the Region's identities, and returns whether the command was accepted.
    pub(crate) fn apply(&mut self, index: usize, command: impl Into<Command>) -> bool {
        let before = revision(self.state(index));
        let is_accepted = self.regions[index].apply(command.into());
        let (state, name) = (self.state(index), self.name(index));
        assert!(revision(state) >= before, "{name} went back");
        assert!(
            self.history.get(&revision(state)) == Some(&versions(state)),
            "{name} has identities that the home Region never had: {:?}",
            state.identity_versions()
        );
        is_accepted
    }

    fn recover(&mut self, index: usize, step: RecoveryStep) {
        assert!(self.apply(index, command::Recover { step }));
    }

    /// Lets `change` make one write in the home Region.
    pub(crate) fn write(&mut self, change: impl FnOnce(&mut TestRegion)) {
        let before = revision(self.state(HOME));
        change(&mut self.regions[HOME]);
        let (after, versions) = (revision(self.state(HOME)), versions(self.state(HOME)));
        for other in self.others() {
            let backlog = self.state(HOME).outbox(&other).count();
            assert!(backlog <= versions.len(), "the backlog is unbounded");
        }
        if after > before {
            // Any later revisions were lost with a log.
            self.history.retain(|revision, _| *revision <= before);
            self.history.insert(after, versions);
        }
    }

    /// Returns the next batch for a Region, unless a log loss has stopped the courier.
    pub(crate) fn batch(&self, to: usize, size: usize) -> Option<Command> {
        let (home, from, name) = (self.state(HOME), self.name(HOME), self.name(to));
        let after = self.state(to).channel(&from).cursor;
        if home.sent_before_loss(&name).is_some() || after < home.channel(&name).delivered {
            return None;
        }
        let queued = home.outbox_after(&name, after).take(size);
        let messages: Vec<_> = queued.map(|(number, message)| (number, Message::clone(message))).collect();
        if messages.is_empty() {
            return None;
        }
        let batch = command::Deliver { from, after, messages };
        Some(batch.with_backlog(home.identity_backlog(&name)))
    }

    /// Does what the home Region's leader does for another Region, up to the delivery of one batch. Returns whether
    /// there was a batch.
    pub(crate) fn deliver(&mut self, to: usize, size: usize) -> bool {
        let (home, name) = (self.name(HOME), self.name(to));
        let cursor = |cluster: &Self| cluster.state(to).channel(&home).cursor;
        self.apply(HOME, command::ShareIdentities { with: name.clone() });
        if self.state(HOME).sent_before_loss(&name) >= Some(cursor(self)) {
            self.apply(HOME, command::ResumeChannel { with: name.clone(), received: 0, acknowledged: 0 });
        }
        let Some(batch) = self.batch(to, size) else {
            return false;
        };
        assert!(self.apply(to, batch));
        let through = cursor(self);
        assert!(self.apply(HOME, command::Delivered { to: name, through }));
        true
    }

    /// Makes a Region's log so far survive its next loss.
    pub(crate) fn sync(&mut self, index: usize) {
        self.survivors[index] = self.regions[index].clone();
    }

    /// Does what `cluster force-quorum` does.
    pub(crate) fn lose_log(&mut self, index: usize) {
        self.regions[index] = self.survivors[index].clone();
        if index == HOME {
            self.recover(HOME, RecoveryStep::RecordLogLoss(self.others()));
        }
    }

    /// Stages at most this many batches of a merge. Calling only this is an interrupted reconciliation.
    pub(crate) fn stage_merge(&mut self, source: usize, batches: usize) {
        let all = versions(self.state(source));
        for (batch, versions) in all.chunks(MERGE_BATCH).take(batches).enumerate() {
            let (from, versions, is_first) = (self.name(source), versions.to_vec(), batch == 0);
            self.recover(HOME, RecoveryStep::StageIdentities { from, versions, is_first });
        }
    }

    fn merge(&mut self, source: usize) {
        let (from, versions) = (self.name(source), versions(self.state(source)));
        if versions.len() <= MERGE_BATCH {
            return self.recover(HOME, RecoveryStep::MergeIdentities { from, versions });
        }
        self.stage_merge(source, usize::MAX);
        let checksum = revisions_checksum(versions.iter().map(|update| update.revision));
        self.recover(HOME, RecoveryStep::MergeStagedIdentities { from, checksum });
    }

    fn fence(&mut self, index: usize) {
        for region in self.removed.clone() {
            let first = self.name(HOME);
            self.recover(index, RecoveryStep::RemoveRegion { region, first });
        }
    }

    fn move_identities(&mut self, index: usize) {
        let (home, others, forget) = (self.name(HOME), self.others(), Vec::new());
        self.recover(index, RecoveryStep::MoveIdentities { home, others, forget });
    }

    /// Does what `cluster reconcile` does for the home and one other Region, in the order of `pair`. The courier
    /// delivers up to `size` messages between the steps.
    pub(crate) fn reconcile(&mut self, pair: [usize; 2], size: usize) {
        let other = pair[0].max(pair[1]);
        self.merge(other);
        for (index, peer) in [(pair[0], pair[1]), (pair[1], pair[0])] {
            let channel = self.state(peer).channel(&self.name(index));
            let resume = command::ResumeChannel {
                with: self.name(peer),
                received: channel.cursor,
                acknowledged: channel.delivered,
            };
            assert!(self.apply(index, resume));
            self.deliver(other, size);
        }
        self.fence(other);
        self.move_identities(other);
        self.deliver(other, size);
        self.move_identities(HOME);
    }

    /// Does what `cluster remove-region --lost` does for the home Region.
    pub(crate) fn remove_home(&mut self) {
        self.removed.insert(region(&self.regions.remove(HOME)));
        self.survivors.remove(HOME);
        let count = self.regions.len();
        (0..count).for_each(|index| self.fence(index));
        (1..count).for_each(|index| self.merge(index));
        (0..count).rev().for_each(|index| self.move_identities(index));
        self.sync(HOME);
    }

    /// Delivers everything to a Region, and asserts that it then has the home Region's revision.
    pub(crate) fn catch_up(&mut self, to: usize) {
        while self.deliver(to, 5) {}
        assert_eq!(revision(self.state(to)), revision(self.state(HOME)));
    }
}
