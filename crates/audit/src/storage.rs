//! Abstracts the storage of a trail (one node's audit records): files on a real node, and memory on a simulated node.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use keyrum_runtime::lock;
use keyrum_types::LogIndex;

use crate::file::{Checkpoint, TrailFile, TrailPosition, event_id};
use crate::timeline::Timeline;

/// The ID of an audit record.
pub type EventId = [u8; 16];

/// The last checkpoint, if there is one, and the IDs of the records that were appended after it.
pub(crate) type ResumePoint = Option<(Checkpoint, BTreeSet<EventId>)>;

/// Stores complete lines, and a checkpoint that marks how much of the event history they cover.
pub(crate) trait TrailStorage: Send + 'static {
    /// Appends complete lines.
    fn append(&mut self, lines: &[u8]) -> io::Result<()>;

    /// Saves a checkpoint, which states that the records up to the log index `through` have been appended.
    fn save_checkpoint(&mut self, timeline: Timeline, through: LogIndex) -> io::Result<()>;

    /// Replaces the timeline of the last checkpoint, and keeps its log index and its position.
    fn update_timeline(&mut self, timeline: Timeline) -> io::Result<()>;

    /// Tests that the storage can be written, without adding a line.
    fn probe(&mut self) -> io::Result<()>;

    /// Returns the point from which auditing resumes after a restart.
    fn resume(&self) -> io::Result<ResumePoint>;
}

impl TrailStorage for TrailFile {
    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        TrailFile::append(self, lines)
    }

    fn save_checkpoint(&mut self, timeline: Timeline, through: LogIndex) -> io::Result<()> {
        TrailFile::save_checkpoint(self, timeline, through)
    }

    fn update_timeline(&mut self, timeline: Timeline) -> io::Result<()> {
        match self.read_checkpoint() {
            Some(checkpoint) => self.write_checkpoint(&Checkpoint { timeline, ..checkpoint }),
            None => Ok(()),
        }
    }

    fn probe(&mut self) -> io::Result<()> {
        TrailFile::probe(self)
    }

    fn resume(&self) -> io::Result<ResumePoint> {
        let with_ids = |checkpoint: Checkpoint| Ok((checkpoint.clone(), self.event_ids_after(checkpoint.position)?));
        self.read_checkpoint().map(with_ids).transpose()
    }
}

/// A trail that keeps only the IDs of its records. Clones share the IDs, so the trail survives a simulated crash.
#[derive(Debug, Clone, Default)]
pub struct MemoryTrail(Arc<Mutex<MemoryContents>>);

#[derive(Debug, Default)]
struct MemoryContents {
    ids: Vec<EventId>,
    /// The last checkpoint, and the number of records when it was saved.
    checkpoint: Option<(Checkpoint, usize)>,
}

impl MemoryTrail {
    /// Returns the IDs of all records, in the order in which they were written.
    pub fn event_ids(&self) -> Vec<EventId> {
        lock(&self.0).ids.clone()
    }
}

impl TrailStorage for MemoryTrail {
    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let ids = lines.split(|byte| *byte == b'\n').filter_map(event_id);
        lock(&self.0).ids.extend(ids);
        Ok(())
    }

    fn save_checkpoint(&mut self, timeline: Timeline, through: LogIndex) -> io::Result<()> {
        let mut contents = lock(&self.0);
        let checkpoint = Checkpoint { timeline, through, position: TrailPosition::default() };
        contents.checkpoint = Some((checkpoint, contents.ids.len()));
        Ok(())
    }

    fn update_timeline(&mut self, timeline: Timeline) -> io::Result<()> {
        if let Some((checkpoint, _)) = &mut lock(&self.0).checkpoint {
            checkpoint.timeline = timeline;
        }
        Ok(())
    }

    fn probe(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn resume(&self) -> io::Result<ResumePoint> {
        let MemoryContents { ids, checkpoint } = &*lock(&self.0);
        let since = |count: usize| ids[count..].iter().copied().collect();
        Ok(checkpoint.clone().map(|(checkpoint, count)| (checkpoint, since(count))))
    }
}
