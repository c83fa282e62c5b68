//! Creates the missing keys and replicas of the seed files, in three steps:
//!
//! 1. Look up the current primary Region of each multi-Region key, because the primary may have moved since an earlier
//!    start. A multi-Region key is created only if no Region has its key ID. If the primary has moved, its current
//!    Region creates the missing replicas, including one in the Region that the file names.
//! 2. Check each Region for conflicts with existing keys. A Region compares each key's spec, usage and origin, and the
//!    IDs of any key material in the file. As a dry run, it also creates the missing keys on a temporary copy of its
//!    state.
//! 3. If no Region reports a conflict, create the missing keys in batches of 64, with the internal Raft command
//!    `SeedKey`, and then their replicas with ReplicateKey.
//!
//! A conflict creates nothing. If this is interrupted, the next start completes it.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_service::{KeySeed, SeedError};
use keyrum_terminal::progress::Progress;
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::regions::{RegionServices, States, latest_states};
use crate::description::DescribedKey;
use crate::error::SeedFileError;
use crate::position::Position;

/// How long to wait without progress for replica keys that are being created. Any that take longer appear after
/// startup.
const REPLICAS_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the replica keys are checked during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The keys of a seed file that one Region handles.
pub(crate) struct RegionSeeds<'s> {
    pub(crate) region: &'s Region,
    keys: Vec<&'s DescribedKey>,
    /// The seed of each of the `keys`.
    pub(crate) seeds: Vec<&'s KeySeed>,
}

impl<'s> RegionSeeds<'s> {
    /// Returns the key that an error concerns, and the cause.
    pub(crate) fn rejected(&self, error: SeedError) -> (&'s DescribedKey, String) {
        (self.keys[error.index], error.cause)
    }

    fn failed(&self, error: SeedError) -> SeedFileError {
        let (key, cause) = self.rejected(error);
        SeedFileError::failed(&key.at, cause)
    }
}

/// Groups keys by the Region that each is paired with. Each group keeps the file's order.
pub(crate) fn group_by_region<'s>(keys: impl Iterator<Item = (&'s Region, &'s DescribedKey)>) -> Vec<RegionSeeds<'s>> {
    let mut groups: Vec<RegionSeeds<'_>> = Vec::new();
    for (region, key) in keys {
        let index = groups.iter().position(|group| group.region == region).unwrap_or_else(|| {
            groups.push(RegionSeeds { region, keys: Vec::new(), seeds: Vec::new() });
            groups.len() - 1
        });
        groups[index].keys.push(key);
        groups[index].seeds.push(&key.seed);
    }
    groups
}

/// The creation of all keys.
pub(super) struct Creation<'a> {
    pub(super) keys: &'a [DescribedKey],
    /// The place of an error that concerns no particular key.
    pub(super) all_files: &'a Position,
    pub(super) nodes: &'a RegionServices<'a>,
    /// Whether to wait until the replicas are usable, even if none of them has aliases.
    pub(super) wait: bool,
}

impl Creation<'_> {
    /// Creates the missing keys and replicas, and returns how many keys that were.
    pub(super) async fn run(&self) -> Result<usize, SeedFileError> {
        // Step 1: decide which Region handles each key.
        let before = self.latest_states().await?;
        let moved_to = self.moved_primaries(&before);
        let is_missing = |key: &DescribedKey| !key.seed.exists_in(&before[&key.seed.region]);
        // A key is handled in the Region that the file names, unless it is missing there and its primary has moved.
        let in_own_region = group_by_region(
            self.keys
                .iter()
                .zip(&moved_to)
                .filter(|(key, moved_to)| moved_to.is_none() || !is_missing(key))
                .map(|(key, _)| (&key.seed.region, key)),
        );
        // The Region to which a primary has moved creates that key's missing replicas.
        let in_new_primary = group_by_region(
            self.keys.iter().zip(&moved_to).filter_map(|(key, moved_to)| Some((moved_to.as_ref()?, key))),
        );
        let groups: Vec<_> = in_own_region.iter().chain(&in_new_primary).collect();
        let handled: usize = groups.iter().map(|group| group.keys.len()).sum();
        assert!(handled >= self.keys.len(), "each key is handled in its own Region, in its new primary's, or in both");

        // Step 2: check for conflicts, and report the one with the lowest line number.
        let aliased = group_by_region(self.replicas_with_aliases());
        let checked: Vec<_> = groups.iter().copied().chain(&aliased).collect();
        self.check_conflicts(&checked).await?;

        // Step 3: create the missing keys, and then the replicas.
        self.create_keys(&in_own_region).await?;
        self.create_replicas(&groups).await?;
        if self.wait || !aliased.is_empty() {
            self.wait_for_replicas().await?;
        }

        let after = self.latest_states().await?;
        Ok(self.keys.iter().filter(|key| is_missing(key) && key.seed.exists_in(&after[&key.seed.region])).count())
    }

    async fn latest_states(&self) -> Result<States, SeedFileError> {
        latest_states(self.nodes).await.map_err(|cause| SeedFileError::failed(self.all_files, cause))
    }

    /// Fails with the conflict that has the lowest line number, if a Region reports any.
    async fn check_conflicts(&self, groups: &[&RegionSeeds<'_>]) -> Result<(), SeedFileError> {
        let mut rejected = Vec::new();
        for group in groups {
            let checked = self.nodes[group.region].check_seeds(&group.seeds).await;
            rejected.extend(checked.err().map(|error| group.rejected(error)));
        }
        match rejected.into_iter().min_by_key(|(key, _)| key.at.line) {
            Some((key, problem)) => Err(SeedFileError::Conflict { at: key.at.clone(), problem }),
            None => Ok(()),
        }
    }

    async fn create_keys(&self, groups: &[RegionSeeds<'_>]) -> Result<(), SeedFileError> {
        let count: usize = groups.iter().map(|group| group.seeds.len()).sum();
        let progress = Progress::new(count, format!("keys in {} created or found", self.all_files));

        for group in groups {
            let seeding = self.nodes[group.region].seed(&group.seeds, || progress.step());
            progress.report_during(seeding).await.map_err(|error| group.failed(error))?;
        }
        Ok(())
    }

    /// Replicates each key to the Regions that lack its replica.
    async fn create_replicas(&self, groups: &[&RegionSeeds<'_>]) -> Result<(), SeedFileError> {
        let count: usize = groups.iter().map(|group| group.seeds.len()).sum();
        let progress = Progress::new(count, format!("keys in {} replicated", self.all_files));

        for group in groups {
            let replicating = self.nodes[group.region].seed_replicas(&group.seeds, || progress.step());
            progress.report_during(replicating).await.map_err(|error| group.failed(error))?;
        }
        Ok(())
    }

    /// Returns the Region and the key of each replica that the file gives an alias.
    fn replicas_with_aliases(&self) -> impl Iterator<Item = (&Region, &DescribedKey)> {
        self.keys
            .iter()
            .flat_map(|key| key.seed.replicas.keys().map(move |region| (region, key)))
            .filter(|(region, key)| !key.seed.aliases_in(region).is_empty())
    }

    /// Returns, for each key, the Region to which its primary has moved, or `None` if it has not moved.
    ///
    /// During a move no Region may be the primary, and any other Region that has the key is returned instead. If the
    /// file defines the same key ID separately for another Region, that key is unrelated and is ignored.
    fn moved_primaries(&self, states: &States) -> Vec<Option<Region>> {
        let defined_in_file: BTreeSet<_> = self.keys.iter().map(|key| (&key.seed.region, key.seed.key)).collect();
        let moved_region = |key: &DescribedKey| {
            let seed = &key.seed;
            if !seed.key.id.is_multi_region() || seed.is_primary_in(&states[&seed.region]) {
                return None;
            }

            let others = || states.iter().filter(|(region, _)| !defined_in_file.contains(&(*region, seed.key)));
            let primary = others().find(|(_, state)| seed.is_primary_in(state));
            let member = primary.or_else(|| others().find(|(_, state)| seed.exists_in(state)));
            member.map(|(region, _)| region.clone())
        };
        self.keys.iter().map(moved_region).collect()
    }

    /// Waits until the replica keys have been created, or none has been for [`REPLICAS_TIMEOUT`].
    async fn wait_for_replicas(&self) -> Result<(), SeedFileError> {
        let mut deadline = Instant::now() + REPLICAS_TIMEOUT;
        let mut waiting: Vec<_> =
            self.keys.iter().map(|key| &key.seed).filter(|seed| seed.key.id.is_multi_region()).collect();

        loop {
            let states = self.latest_states().await?;
            let count_before = waiting.len();
            waiting.retain(|seed| !seed.is_settled(&states));
            if waiting.len() < count_before {
                deadline = Instant::now() + REPLICAS_TIMEOUT;
            }
            if waiting.is_empty() || Instant::now() >= deadline {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the summary: how many keys were created or already existed, and the warnings about their policies.
    pub(super) fn summary(&self, states: &States, created: usize) -> String {
        let exists = |key: &&DescribedKey| key.seed.exists_in(&states[&key.seed.region]);
        let existing = self.keys.iter().filter(exists).count();
        let mut text = format!(
            "keyrum: keys in {}: {created} created, {} already existed\n",
            self.all_files,
            existing.saturating_sub(created)
        );

        for key in self.keys {
            for warning in key.seed.policy_warnings() {
                text += &format!("  line {}: {warning}\n", key.at.line);
            }
        }
        text
    }
}
