//! Implements openraft's storage traits for the log and the vote on `keyrum-store`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use keyrum_runtime::Blocking;
use keyrum_store::{LogRow, Store, StoreError, VoteFile};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};

use crate::election::gate::ElectionGate;
use crate::election::vote_tracker::VoteTracker;
use crate::raft::format;
use crate::raft::pending_writes::PendingWrites;
use crate::raft::purges::Purges;
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};
use crate::rpc::pacer::BATCH_BYTES_MAX;

/// The log and vote of one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LogStorage {
    store: Store,
    blocking: Blocking,
    vote_tracker: VoteTracker,
    gate: ElectionGate,
    purges: Purges,
    pending_writes: PendingWrites,
}

impl LogStorage {
    pub(crate) fn new(store: Store, blocking: Blocking, gate: ElectionGate) -> Self {
        Self {
            store,
            blocking,
            vote_tracker: VoteTracker::default(),
            gate,
            purges: Purges::default(),
            pending_writes: PendingWrites::default(),
        }
    }

    /// Returns the tracker of this node's vote. openraft reads the stored vote first at startup, which initializes the
    /// tracker.
    pub(crate) fn vote_tracker(&self) -> VoteTracker {
        self.vote_tracker.clone()
    }

    pub(crate) fn purges(&self) -> Purges {
        self.purges.clone()
    }

    pub(crate) fn pending_writes(&self) -> PendingWrites {
        self.pending_writes.clone()
    }

    /// Returns the entries in `from..to`, as far as they fit in `bytes_max`. Only cached entries are read on the
    /// calling thread, because that thread also sends the heartbeats.
    async fn read_entries(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        let rows = match self.store.read_cached_log(from, to, bytes_max).map_err(io::Error::other)? {
            Some(rows) => rows,
            None => self.blocking(move |store| store.read_log(from, to, bytes_max)).await?,
        };
        rows.iter().map(|row| format::decode(&row.bytes).map_err(io::Error::from)).collect()
    }

    /// Runs a store operation that waits for a sync.
    async fn write(
        &self,
        call: impl FnOnce(&Store) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), io::Error> {
        let _pending = self.pending_writes.begin();
        self.blocking(call).await
    }

    /// Runs a blocking store operation without stalling other tasks.
    async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, io::Error> {
        let store = self.store.clone();
        self.blocking.run(move || call(&store)).await.map_err(io::Error::other)
    }
}

fn decode_id(bytes: Option<Vec<u8>>) -> Result<Option<LogId>, io::Error> {
    Ok(bytes.map(|bytes| format::decode(&bytes)).transpose()?)
}

impl RaftLogReader<TypeConfig> for LogStorage {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(&first) => first,
            Bound::Excluded(&before) => before + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(&last) => last + 1,
            Bound::Excluded(&after) => after,
            Bound::Unbounded => u64::MAX,
        };
        self.read_entries(from, to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let bytes = self.store.vote().map_err(io::Error::other)?;
        let mut vote: Option<Vote> = bytes.map(|bytes| format::decode(&bytes)).transpose()?;

        let is_starting = self.vote_tracker.current_vote().is_none();
        if is_starting && let Some(vote) = &mut vote {
            self.vote_tracker.restore(vote);
            // Hide that the candidate won. openraft would otherwise withhold votes for a whole election timeout, up to
            // 30 s, even after a restart of all nodes. `group/start` withholds them for as long as a lease can last.
            vote.committed = false;
        }
        Ok(vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read_entries(start, end, BATCH_BYTES_MAX).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.purges.finished().await;
        let purged = decode_id(self.store.purged_id())?;
        let last = decode_id(self.store.last_id())?;
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.max(purged) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let bytes = format::encode(vote);
        let save = self.write(move |store| store.save_vote(bytes));
        self.vote_tracker.record(vote);
        self.gate.pause_for_save(vote, save).await?;

        if let Some(extend_pause) = self.gate.pause_extension() {
            // The store remembers a disk error, and the node then stops.
            self.store.probe_write(VoteFile::Log, Box::new(move |_| extend_pause()));
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let bytes = committed.map(|id| format::encode(&id));
        self.store.save_committed(bytes).map_err(io::Error::other)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        decode_id(self.store.committed().map_err(io::Error::other)?)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut last = None;
        let rows = entries
            .into_iter()
            .map(|entry| {
                let id = entry.log_id();
                last = Some(id);
                LogRow { index: id.index, bytes: format::encode(&entry).into() }
            })
            .collect();
        let Some(last) = last else {
            done.io_completed(Ok(()));
            return Ok(());
        };

        let pending = self.pending_writes.begin();
        let done = Box::new(move |result: Result<(), StoreError>| {
            drop(pending);
            done.io_completed(result.map_err(io::Error::other));
        });
        self.store.append(rows, format::encode(&last), done);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let index = last.map(|id| id.index);
        let id = last.map(|id| format::encode(&id));
        self.purges.finished().await;
        self.write(move |store| store.truncate_after(index, id)).await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), io::Error> {
        let id = format::encode(&through);
        if Some(through.index) > self.store.log_range().last {
            // A snapshot that is ahead of the log was installed, and the next append follows it.
            self.purges.finished().await;
            return self.write(move |store| store.reset_log_to_snapshot(through.index, id)).await;
        }

        // Purge in the background, because openraft sends no heartbeat while it waits for this call.
        let log = self.clone();
        self.purges.enqueue(async move {
            // The store remembers a disk error, and the node then stops.
            if let Err(error) = log.write(move |store| store.purge_through(through.index, id)).await {
                tracing::debug!(%error, "cannot purge the Raft log");
            }
        });
        Ok(())
    }
}
