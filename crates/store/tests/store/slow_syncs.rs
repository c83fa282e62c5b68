//! Tests a store whose writer is a simulated task, on a disk whose syncs end only when the test says so.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Instant;

use keyrum_store::{AfterSync, CrashMode, DiskScheduler, LogRow, SimDisk, Store, StoreConfig, WriterStep};

#[derive(Default)]
struct ManualScheduler {
    step: Mutex<Option<WriterStep>>,
    syncs: Mutex<VecDeque<AfterSync>>,
}

impl std::fmt::Debug for ManualScheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ManualScheduler")
    }
}

impl DiskScheduler for ManualScheduler {
    fn spawn_writer(&self, step: WriterStep) {
        *self.step.lock().unwrap() = Some(step);
    }

    fn wake_writer(&self) {}

    fn run_detached(&self, work: &mut dyn FnMut()) {
        work();
    }

    fn delays_syncs(&self) -> bool {
        true
    }

    fn delay_sync(&self, end: AfterSync) {
        self.syncs.lock().unwrap().push_back(end);
    }

    fn delay_read(&self) {}

    fn delay_if_hung(&self) {}
}

impl ManualScheduler {
    /// Runs the writer until it has begun a sync.
    fn run_writer(&self) {
        #[expect(clippy::disallowed_methods, reason = "the writer needs some instant")]
        let now = Instant::now();
        while self.syncs.lock().unwrap().is_empty() {
            self.step.lock().unwrap().as_mut().unwrap()(now).expect("the writer has work");
        }
    }

    /// Ends the oldest sync, and returns whether there was one.
    fn end_sync(&self) -> bool {
        let end = self.syncs.lock().unwrap().pop_front();
        end.map(|end| end()).is_some()
    }
}

fn open(disk: &SimDisk) -> Store {
    Store::open(disk.shared(), Path::new("node"), StoreConfig::default()).unwrap()
}

fn slow_store() -> (SimDisk, Arc<ManualScheduler>, Store) {
    slow_store_with(StoreConfig::default())
}

fn slow_store_with(config: StoreConfig) -> (SimDisk, Arc<ManualScheduler>, Store) {
    let (disk, scheduler) = (SimDisk::new(), Arc::new(ManualScheduler::default()));
    let store = Store::open(disk.scheduled_by(scheduler.clone()).shared(), Path::new("node"), config).unwrap();
    while scheduler.end_sync() {}
    (disk, scheduler, store)
}

fn append(store: &Store, index: u64, acknowledged: &mpsc::Sender<u64>) {
    let (bytes, acknowledged) = (vec![7; 2_000].into(), acknowledged.clone());
    let done = move |result: Result<(), _>| {
        if result.is_ok() {
            let _ = acknowledged.send(index);
        }
    };
    store.append(vec![LogRow { index, bytes }], vec![1], Box::new(done));
}

/// Catches an append that is acknowledged before its sync ends, and waiting appends that do not share a sync.
#[test]
fn appends_during_a_sync_share_the_next_one() {
    let (_disk, scheduler, store) = slow_store();
    let (sender, acknowledged) = mpsc::channel();
    append(&store, 0, &sender);
    scheduler.run_writer();
    (1..=3).for_each(|index| append(&store, index, &sender));
    assert_eq!(acknowledged.try_iter().count(), 0);
    scheduler.end_sync();
    scheduler.run_writer();
    assert_eq!(Vec::from_iter(acknowledged.try_iter()), [0]);
    scheduler.end_sync();
    assert_eq!(Vec::from_iter(acknowledged.try_iter()), [1, 2, 3]);
}

/// Catches a sync that leaves no window for a lost or torn write, and a power loss in any window that loses an
/// acknowledged write or leaves a store that does not open.
#[test]
fn power_can_fail_during_every_sync() {
    let (mut outcomes, mut torn) = (BTreeSet::new(), 0);
    for ended in 0..12 {
        for mode in [CrashMode::DropUnsynced, CrashMode::Torn(ended)] {
            let (disk, scheduler, store) = slow_store();
            let (sender, acknowledged) = mpsc::channel();
            append(&store, 0, &sender);
            scheduler.run_writer();
            append(&store, 1, &sender);
            store.save_vote(vec![1]).unwrap();
            store.write_snapshot(1, &[], &mut [vec![1]].into_iter()).unwrap();
            for _ in 0..ended {
                scheduler.end_sync();
            }
            torn += disk.crash(mode).torn;
            let store = open(&disk);
            let last = store.log_range().last;
            assert!(last >= acknowledged.try_iter().last(), "{mode:?} after {ended} syncs");
            outcomes.insert((last, store.vote().unwrap().is_some(), store.latest_snapshot().unwrap().is_some()));
        }
    }
    let expected = [(None, false, false), (Some(0), false, false), (Some(1), true, false), (Some(1), true, true)];
    assert_eq!(outcomes, expected.into());
    assert!(torn > 0);
}

/// Catches a power loss around the start of a segment that loses an acknowledged append, or leaves a store that does not
/// open. With the smaller size, every append both starts and fills a segment.
#[test]
fn power_can_fail_while_a_segment_starts() {
    for file_bytes_max in [4_096, 12_288] {
        let mut ends = BTreeSet::new();
        for (ended, seed) in (0..12).flat_map(|ended| (0..8).map(move |seed| (ended, seed))) {
            let (disk, scheduler, store) = slow_store_with(StoreConfig { file_bytes_max, ..StoreConfig::default() });
            let (sender, acknowledged) = mpsc::channel();
            let mut next_index = 0..;
            for _ in 0..=ended {
                scheduler.end_sync();
                if scheduler.syncs.lock().unwrap().is_empty() {
                    append(&store, next_index.next().unwrap(), &sender);
                    scheduler.run_writer();
                }
            }

            disk.crash(if seed == 0 { CrashMode::DropUnsynced } else { CrashMode::Torn(seed) });
            let last = open(&disk).log_range().last;
            assert!(last >= acknowledged.try_iter().last(), "{file_bytes_max} bytes, {ended} syncs, seed {seed}");
            ends.insert(last);
        }
        assert!(ends.contains(&Some(3)), "{ends:?}");
    }
}
