//! Implements GetKeyLastUsage, and tracks the last use of each key.
//!
//! Using a key writes nothing to the log. Each node remembers every key's last use in memory, and commits the new uses
//! at most once a minute, when it shuts down, and when a test calls `settle` or advances the clock. A node that crashes
//! loses the uses of its last minute. AWS KMS also reports usage up to an hour late.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use keyrum_runtime::{World, lock};
use keyrum_state::{Command, KEY_USES_MAX, Key, KeyRef, KeyUse, LastUse, NoConditions, State, command, permit_key};
use keyrum_types::{CryptographicOperation, UnixMillis};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::log::LogClient;
use crate::request::resolve::AccountScope;
use crate::{KeyInput, Operations, RequestContext, ServiceError};

/// The time from the first uncommitted use until the uses are committed.
const COMMIT_DELAY: Duration = Duration::from_secs(60);

/// The number of independently locked shards, so that requests for different keys rarely wait for each other.
const SHARDS: usize = 16;

/// The last use of each key that is not committed yet.
#[derive(Default)]
pub(crate) struct PendingUses {
    shards: [Mutex<BTreeMap<KeyRef, LastUse>>; SHARDS],
    has_pending: Notify,
}

/// The response of GetKeyLastUsage.
///
/// Deviation: there is no CloudTrail event ID, because Keyrum has no CloudTrail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetKeyLastUsageOutput {
    /// The key's ID.
    pub key_id: String,
    /// The key's last use, or `None` if it was never used.
    pub last: Option<LastUse>,
    /// When the key was created, which is when usage tracking started.
    pub created: UnixMillis,
}

impl PendingUses {
    fn shard(&self, key: KeyRef) -> MutexGuard<'_, BTreeMap<KeyRef, LastUse>> {
        // Key IDs are random, so the last byte distributes them evenly.
        let last = key.id.to_bytes()[16];
        lock(&self.shards[usize::from(last) % SHARDS])
    }

    fn record(&self, key: KeyRef, last: LastUse) {
        let was_empty = {
            let mut shard = self.shard(key);
            let was_empty = shard.is_empty();
            let pending = shard.entry(key).or_insert(last);
            if pending.at <= last.at {
                *pending = last;
            }
            was_empty
        };
        if was_empty {
            self.has_pending.notify_one();
        }
    }

    fn get(&self, key: KeyRef) -> Option<LastUse> {
        self.shard(key).get(&key).copied()
    }

    fn all(&self) -> Vec<KeyUse> {
        let uses_in = |shard: &Mutex<BTreeMap<KeyRef, LastUse>>| -> Vec<KeyUse> {
            let shard = lock(shard);
            shard.iter().map(|(&key, &last)| KeyUse { key, last }).collect()
        };
        self.shards.iter().flat_map(uses_in).collect()
    }

    /// Removes the committed uses, unless a later use has replaced them.
    fn remove_committed(&self, committed: &[KeyUse]) {
        for used in committed {
            let mut shard = self.shard(used.key);
            if shard.get(&used.key) == Some(&used.last) {
                shard.remove(&used.key);
            }
        }
    }
}

/// Collects the last uses of keys, and commits them in batches.
pub struct UseRecorder {
    pub(crate) world: World,
    pub(crate) log: Arc<LogClient>,
    pending_uses: PendingUses,
}

impl UseRecorder {
    pub(crate) fn new(world: &World, log: &Arc<LogClient>) -> Arc<Self> {
        Arc::new(Self { world: world.clone(), log: log.clone(), pending_uses: PendingUses::default() })
    }

    /// Records a successful use of a key in memory.
    pub(crate) fn record_use(&self, ctx: &RequestContext, state: &State, key: &Key, operation: CryptographicOperation) {
        let last = LastUse { at: state.region_time(self.world.clock.now()), operation, request: ctx.request_id };
        self.pending_uses.record(key.reference(), last);
    }

    /// Periodically commits the pending uses, for as long as this node runs.
    pub(crate) async fn commit_uses_periodically(&self) {
        loop {
            self.pending_uses.has_pending.notified().await;
            // Loop after a failure too, because the uses stay pending and no new notification comes.
            while !self.pending_uses.all().is_empty() {
                sleep(COMMIT_DELAY).await;
                if let Err(error) = self.commit_uses().await {
                    tracing::debug!(%error, "cannot write the times at which keys were last used to the Raft log");
                }
            }
        }
    }

    /// Commits all pending uses. A node that shuts down calls this before its Raft group stops.
    pub async fn commit_uses(&self) -> Result<(), ServiceError> {
        for uses in self.pending_uses.all().chunks(KEY_USES_MAX) {
            let command = Command::RecordKeyUses(command::RecordKeyUses { uses: uses.to_vec() });
            self.log.propose_as_region(command).await?;
            self.pending_uses.remove_committed(uses);
        }
        Ok(())
    }
}

impl Operations {
    /// Returns when and how a key was last used successfully, according to the log and this node's pending uses.
    pub async fn get_key_last_usage(
        &self,
        ctx: &RequestContext,
        input: KeyInput,
    ) -> Result<GetKeyLastUsageOutput, ServiceError> {
        let key_ref = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let state = self.log().read(ctx).await?;
        let target = permit_key(&state, &ctx.caller, key_ref, "GetKeyLastUsage", &NoConditions)?;
        let created = target.key().created;
        // A pending use may belong to a deleted key that had the same ID.
        let pending = self.uses().pending_uses.get(key_ref);
        let pending = pending.filter(|last| last.at >= created);
        let known = [state.last_use(key_ref), pending];
        Ok(GetKeyLastUsageOutput {
            key_id: key_ref.id.to_string(),
            last: known.into_iter().flatten().max_by_key(|last| last.at),
            created,
        })
    }
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;

    /// Returns a use at time `at` of the key whose ID repeats `byte`.
    fn used(byte: u8, at: u64) -> KeyUse {
        KeyUse {
            key: KeyRef { account: "111122223333".parse().unwrap(), id: KeyId::multi_region([byte; 16]) },
            last: LastUse { at: UnixMillis(at), operation: CryptographicOperation::Decrypt, request: [byte; 16] },
        }
    }

    /// Catches an earlier use that overwrites a later one, keys that are mixed up, and a use that is lost because it
    /// happened while the previous one was being committed.
    #[test]
    fn the_last_use_of_each_key_stays_until_it_is_committed() {
        let uses = PendingUses::default();
        let record = |key_use: KeyUse| uses.record(key_use.key, key_use.last);
        // Key 1 is recorded out of order. Keys 1 and 17 share a shard.
        for (byte, at) in [(1, 5), (1, 4), (2, 1), (17, 9)] {
            record(used(byte, at));
        }
        let mut all = uses.all();
        all.sort_by_key(|used| used.key);
        assert_eq!(all, [used(1, 5), used(2, 1), used(17, 9)]);
        // Key 2 is used again while `all` is being committed.
        record(used(2, 7));
        uses.remove_committed(&all);
        assert_eq!(uses.all(), [used(2, 7)]);
        assert_eq!(uses.get(used(2, 0).key), Some(used(2, 7).last));
        assert_eq!(uses.get(used(1, 0).key), None);
    }
}
