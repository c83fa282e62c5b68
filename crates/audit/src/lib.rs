//! Writes the audit trail of one node: a record for each request that the node serves, and for each action that its
//! Region performs automatically, such as a scheduled key deletion.
//!
//! A request that changed nothing is recorded when the node responds. A request that changed the state is recorded from
//! the event history (the stored events of the applied Raft log entries), using the caller details in its log entry, so
//! a crash after the commit loses no record. The node that received the request writes that record, even after a
//! restart. A *checkpoint* saves the last log index whose records are complete, and a restarted node resumes from
//! there. A record's `eventID` is derived from the log position, so the node can skip the records that it wrote after
//! the checkpoint. After a reset or a restore, the trail continues on a new `Timeline`.
//!
//! Deviation: a request from an unknown caller (missing or wrong signature, unknown Region) has no record, because
//! anyone could fill the disk with such requests. A request that fails validation against the service model has a
//! record. That record omits the unvalidated parameters, and also the error message, which would repeat them.

mod file;
mod history;
mod key_metadata;
mod parameters;
mod record;
mod request;
mod shared_storage;
mod storage;
mod timeline;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyrum_consensus::HistoryEntry;
use keyrum_runtime::{BoxFuture, World};
use keyrum_service::Service;
use keyrum_types::{LogIndex, Region, account_id_of};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub use file::Rotation;
pub use storage::{EventId, MemoryTrail};
pub use timeline::NodeStart;

use file::TrailFile;
use history::HistoryScope;
use keyrum_server::ApiError;
use keyrum_server::audit::{AuditedCall, Auditor, QueryCall};
use keyrum_server::http::IncomingRequest;
use keyrum_server::protocol::json::ObjectWriter;
use keyrum_server::protocol::model::OperationModel;
use record::{Actor, Record, Resource};
use request::{
    PendingRecord, RequestMetadata, error_code, executed_unrecorded_error, identity, request_rejected_error,
    response_withheld_error,
};
use shared_storage::SharedStorage;
use storage::TrailStorage;
use timeline::Timeline;
use writer::Trail;

/// The interval between checkpoints while new log entries are being recorded.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// How long a node with a gap in its event history waits for unreachable peers that may have the missing entries.
const HISTORY_GAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between attempts to fetch missing history entries from peers.
const HISTORY_GAP_RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long a stop or a flush waits for the outstanding records to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The operator's settings for a node's audit trail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditSettings {
    /// The directory for `REGION-NODE.jsonl`, its rotated files and its checkpoint.
    pub directory: PathBuf,
    /// Whether a request is rejected if its record cannot be written.
    pub required: bool,
    /// Whether every append is synced to disk.
    pub sync: bool,
    /// The limits on the size and number of audit files.
    pub rotation: Rotation,
}

/// The destination of a node's audit records.
pub enum AuditTarget {
    /// Files, as configured in the topology file.
    Files(AuditSettings),
    /// Memory, for a simulation.
    Memory(MemoryTrail),
}

/// The audit trail could not be opened.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot write the audit trail {name} in {}: {cause}; choose a directory that only this node writes to",
    directory.display()
)]
pub struct AuditError {
    directory: PathBuf,
    name: String,
    cause: io::Error,
}

/// The audit trail of one node. Clones are cheap and share the same trail.
#[derive(Clone)]
pub struct Audit(Arc<AuditState>);

struct AuditState {
    service: Service,
    trail: Trail,
    timeline: Timeline,
    required: bool,
    /// A random base for the event IDs of records that are written at response time. Each ID adds the next value of
    /// `event_id_counter` to this base.
    event_id_base: [u8; 16],
    event_id_counter: AtomicU64,
    /// The last log index whose audit records have been written.
    recorded_through: watch::Sender<LogIndex>,
    closing: watch::Sender<bool>,
}

impl Audit {
    /// Opens the node's trail, and starts a task that records the event history from the last checkpoint on.
    ///
    /// `cluster` identifies the cluster, so that a new cluster in the same directory does not resume from the old
    /// cluster's checkpoint. `wait_if_hung` runs before each use of the files, and blocks while an injected fault hangs
    /// the node's disk.
    pub async fn start(
        world: &World,
        target: AuditTarget,
        wait_if_hung: Box<dyn Fn() + Send + Sync>,
        service: Service,
        cluster: &str,
        start: NodeStart,
    ) -> Result<Self, AuditError> {
        let group = service.group();
        let name = format!("{}-{}", group.region(), group.node());
        let (dir, required) = match &target {
            AuditTarget::Files(settings) => (settings.directory.clone(), settings.required),
            AuditTarget::Memory(_) => (PathBuf::new(), false),
        };
        let open_error = |cause| AuditError { directory: dir.clone(), name: name.clone(), cause };
        let storage: Box<dyn TrailStorage> = match target {
            AuditTarget::Memory(memory) => Box::new(memory),
            AuditTarget::Files(files) => {
                let name = name.clone();
                let open = move || TrailFile::open(&files.directory, &name, files.rotation, files.sync);
                Box::new(world.blocking.run(open).await.map_err(open_error)?)
            }
        };

        // Find the log index at which recording resumes, and the records that were written after the checkpoint.
        let trail = Trail::start(SharedStorage::new(storage, wait_if_hung, world.blocking), required);
        let resumed = trail.resume().await.map_err(open_error)?;
        let mut timeline = Timeline { cluster: cluster.to_owned(), start: start.number, rewound_at: None };
        let resumed = resumed.filter(|(checkpoint, _)| checkpoint.timeline.cluster == cluster);
        let log_end = group.status().last_log.unwrap_or(0).max(start.history_end);
        let (last_recorded_index, written_ids) = match resumed {
            Some((checkpoint, _)) if checkpoint.is_rewound_by(start, log_end) => {
                timeline.rewound_at = Some(start.number);
                trail.save_checkpoint(&timeline, start.history_end).await;
                (start.history_end, BTreeSet::new())
            }
            Some((checkpoint, written_ids)) => {
                timeline.rewound_at = checkpoint.timeline.rewound_at;
                trail.update_timeline(&timeline).await;
                (checkpoint.through, written_ids)
            }
            None => {
                // A new node cannot know whether other nodes have recorded the same indexes before a rewind.
                if start.previous_number == 0 {
                    timeline.rewound_at = Some(start.number);
                }

                // This cluster has no checkpoint, so the trail begins at the current end of the event history.
                let last_recorded_index = group.history_ends();
                trail.save_checkpoint(&timeline, last_recorded_index).await;
                (last_recorded_index, BTreeSet::new())
            }
        };

        let mut event_id_base = [0; 16];
        world.entropy.fill(&mut event_id_base);
        let audit = Self(Arc::new(AuditState {
            service,
            trail,
            timeline,
            required,
            event_id_base,
            event_id_counter: AtomicU64::new(0),
            recorded_through: watch::Sender::new(last_recorded_index),
            closing: watch::Sender::new(false),
        }));
        world.tasks.spawn_background(record_history(audit.clone(), written_ids));
        Ok(audit)
    }

    /// Writes the outstanding records if possible, saves a checkpoint and closes the files. The node must still be
    /// running, but must have stopped accepting requests.
    pub async fn stop(&self) {
        let audit = &self.0;
        if timeout(FLUSH_TIMEOUT, self.wait_for_applied_entries()).await.is_err() {
            tracing::warn!(
                "shutting down before the audit trail has records for all committed writes; the missing records \
                 will be written at the next start"
            );
        }
        audit.closing.send_replace(true);
        let last_recorded_index = *audit.recorded_through.borrow();
        audit.trail.save_checkpoint(&audit.timeline, last_recorded_index).await;
        audit.trail.close().await;
    }

    /// Waits until the records of the entries that this node has applied have been written.
    async fn wait_for_applied_entries(&self) {
        let applied = *self.0.service.group().applied().borrow();
        let mut recorded_through = self.0.recorded_through.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = recorded_through.wait_for(|recorded_through| *recorded_through >= applied).await;
    }

    /// Writes the record of a request to another service than KMS.
    async fn record_query(&self, call: QueryCall<'_>) -> Result<(), ApiError> {
        let QueryCall { service, read_only, action, role, request, context, parameters, response, error } = call;
        let metadata = RequestMetadata::of(request);
        let source = metadata.source_text();
        let role =
            role.and_then(|arn| Some(Resource { account: account_id_of(arn)?, arn: arn.to_owned(), is_alias: false }));

        let record = Record {
            region: self.region(),
            service,
            name: action,
            at: self.0.service.group().shifted_now(),
            actor: Actor::Caller(identity(context)),
            source: metadata.request_source(&source),
            error: error.map(|error| (error_code(error), &*error.message)),
            parameters,
            response,
            additional_event_data: &request_details(self.region()),
            service_details: &[],
            request_id: Some(context.request_id),
            event_id: self.next_event_id(),
            read_only,
            resources: role.as_slice(),
            is_service_event: false,
        };

        let trail = &self.0.trail;
        let lines = trail.prepare(|lines| record.write(lines, context.caller.account, None));
        trail.submit(lines).await.map_err(response_withheld_error)
    }

    fn region(&self) -> &Region {
        self.0.service.region()
    }

    /// Returns a new event ID, formatted as a version 4 UUID.
    fn next_event_id(&self) -> [u8; 16] {
        let count = self.0.event_id_counter.fetch_add(1, Ordering::Relaxed);
        let mut id = self.0.event_id_base;
        let (_, low) = id.split_at_mut(8);
        let start = u64::from_be_bytes((&*low).try_into().expect("the low half of an event ID has eight bytes"));
        low.copy_from_slice(&start.wrapping_add(count).to_be_bytes());
        // Set the UUID's version and variant bits.
        id[6] = (id[6] & 0x0f) | 0x40;
        id[8] = (id[8] & 0x3f) | 0x80;
        id
    }

    /// Waits until the records of the log entry at `index` have been written. Returns at once if records are not
    /// required.
    async fn wait_until_recorded(&self, index: LogIndex) -> Result<(), ApiError> {
        if !self.0.required {
            return Ok(());
        }
        let mut recorded_through = self.0.recorded_through.subscribe();
        tokio::select! {
            biased;
            _ = recorded_through.wait_for(|recorded_through| *recorded_through >= index) => Ok(()),
            unwritable = self.0.trail.wait_for_failure() => Err(executed_unrecorded_error(unwritable)),
        }
    }
}

impl Auditor for Audit {
    fn begin<'a>(
        &'a self,
        operation: &'a OperationModel,
        request: &'a IncomingRequest,
    ) -> Result<Box<dyn AuditedCall + 'a>, ApiError> {
        self.0.trail.check_writable().map_err(request_rejected_error)?;
        Ok(Box::new(PendingRecord::new(self, operation, request)))
    }

    fn query<'a>(&'a self, call: QueryCall<'a>) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(self.record_query(call))
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let trail = &self.0.trail;
            let written = async { tokio::join!(self.wait_for_applied_entries(), trail.flush()) };
            tokio::select! {
                biased;
                _ = trail.wait_for_failure() => {}
                _ = timeout(FLUSH_TIMEOUT, written) => {}
            }
        })
    }

    fn error(&self) -> Option<String> {
        self.0.trail.error_message()
    }

    fn probe(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(self.0.trail.probe())
    }
}

/// Returns the `additionalEventData` of an STS record: the Region that served the request, and the endpoint type.
fn request_details(region: &Region) -> Vec<u8> {
    let mut details = ObjectWriter::new();
    details.object("RequestDetails", |details| {
        details.text("awsServingRegion", region.as_str()).text("endpointType", "regional");
    });
    details.finish()
}

/// Follows the event history until the node stops, and writes the records of the log entries that this node proposed.
///
/// `written_ids` holds the IDs of the records written since the last checkpoint. Those records are skipped.
async fn record_history(audit: Audit, mut written_ids: BTreeSet<[u8; 16]>) {
    let audit = &audit.0;
    let group = audit.service.group().clone();
    let mut applied = group.applied();
    let mut closing = audit.closing.subscribe();
    let mut last_recorded_index = *audit.recorded_through.borrow();
    let mut last_checkpoint = Instant::now();
    let mut gap_since: Option<Instant> = None;
    let mut lines = Vec::new();

    loop {
        // Mark the applied index as seen, so that the wait at the end of the loop ends only for later entries.
        applied.borrow_and_update();
        let wait_for_peers = gap_since.is_none_or(|since| since.elapsed() < HISTORY_GAP_TIMEOUT);
        let batch = match group.audit_batch_after(last_recorded_index, wait_for_peers).await {
            Ok(batch) => batch,
            Err(reason) => {
                tracing::warn!(%reason, "can no longer read the history of committed writes, from which audit \
                    records are produced");
                return;
            }
        };

        // This node lacks the next history entries, and a peer that may have them is unreachable.
        if batch.is_blocked {
            gap_since.get_or_insert_with(Instant::now);
            tokio::select! {
                () = sleep(HISTORY_GAP_RETRY_DELAY) => continue,
                _ = closing.wait_for(|closing| *closing) => return,
            }
        }
        gap_since = None;
        if let Some((from, to)) = batch.lost {
            tracing::error!(
                from,
                to,
                "no node still has the event history for these log entries, so their records are missing from the \
                 audit trail"
            );
        }

        // Write the batch's records, and look for more entries immediately.
        if batch.through > last_recorded_index {
            lines.clear();
            append_records(audit, &batch.entries, &mut written_ids, &mut lines);
            if !lines.is_empty() && !audit.trail.write_and_wait(&lines).await {
                return;
            }
            last_recorded_index = batch.through;
            audit.recorded_through.send_replace(last_recorded_index);
            if last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
                last_checkpoint = Instant::now();
                audit.trail.save_checkpoint(&audit.timeline, last_recorded_index).await;
            }
            continue;
        }

        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            _ = closing.wait_for(|closing| *closing) => return,
        }
    }
}

/// Appends the records of `entries` to `lines`. Skips each record in `written_ids`, and removes its ID from that set.
fn append_records(
    audit: &AuditState,
    entries: &[HistoryEntry],
    written_ids: &mut BTreeSet<[u8; 16]>,
    lines: &mut Vec<u8>,
) {
    let group = audit.service.group();
    let state = group.state();
    let scope = HistoryScope { timeline: &audit.timeline, region: group.region() };
    for entry in entries.iter().filter(|entry| !audit.timeline.predates_rewind(entry)) {
        history::build_records(scope, &state, entry, |record, recipient, shared_event_id| {
            if !written_ids.remove(&record.event_id) {
                record.write(lines, recipient, shared_event_id);
            }
        });
    }
}
