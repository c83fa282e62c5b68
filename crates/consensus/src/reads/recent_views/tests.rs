//! Tests of eventual reads, which see an older *view* (an immutable copy) of the state. They trail the current state by
//! a random *lag* of at most the propagation delay.

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream;
use keyrum_runtime::Blocking;
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_types::LogIndex;
use openraft::entry::RaftEntry;
use openraft::storage::RaftStateMachine;
use tempfile::TempDir;
use tokio::time::advance;

use super::*;
use crate::raft::types::Entry;
use crate::state_machine::StateMachine;
use crate::state_machine::shared::SharedState;

/// The propagation delay.
const DELAY: Duration = Duration::from_secs(30);

/// Entropy that makes the lag cycle through fixed fractions of the delay.
struct FixedFractions {
    fractions: Vec<f64>,
    next: AtomicU64,
}

impl Entropy for FixedFractions {
    fn fill(&self, bytes: &mut [u8]) {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        let fraction = self.fractions[usize::try_from(next).unwrap() % self.fractions.len()];
        let drawn = (fraction * 2_f64.powi(64)) as u64;
        bytes.copy_from_slice(&drawn.to_le_bytes());
    }
}

fn fixed_fractions(fractions: &[f64]) -> Arc<FixedFractions> {
    Arc::new(FixedFractions { fractions: fractions.to_vec(), next: AtomicU64::new(0) })
}

/// A state machine without a Raft group. A view's index shows how many entries it reflects.
struct Node {
    machine: StateMachine,
    shared: Arc<SharedState>,
    index: LogIndex,
    _dir: TempDir,
}

impl Node {
    /// Returns a node that keeps recent views and draws its lags from the given entropy, or a node without a
    /// propagation delay for `None`.
    fn new(entropy: Option<Arc<FixedFractions>>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(RealDisk::shared(), dir.path(), StoreConfig::default()).unwrap();
        let region = "us-east-1".parse().unwrap();
        let node_id = 1;
        let (machine, shared) =
            StateMachine::open(&region, node_id, store, Blocking::Inline, keyrum_types::Switches::NONE).unwrap();
        if let Some(entropy) = entropy {
            let recent_views = RecentViews::new(DELAY, entropy);
            assert!(shared.recent_views.set(recent_views).is_ok());
        }
        Self { machine, shared, index: 0, _dir: dir }
    }

    /// Applies one more entry.
    async fn apply_entry(&mut self) {
        self.index += 1;
        let (term, leader) = (1, 1);
        let id = openraft::testing::log_id::<crate::raft::types::TypeConfig>(term, leader, self.index);
        let entry = (Entry::new_blank(id), None);
        self.machine.apply(stream::iter([Ok(entry)])).await.unwrap();
    }

    /// Returns the log index that an eventual read sees.
    fn visible_index(&self) -> LogIndex {
        self.shared.eventual_view().index
    }

    fn view_count(&self) -> usize {
        lock(&self.shared.recent_views.get().unwrap().queue).superseded.len()
    }
}

/// Catches a delay that hides no write, hides a write for too long or applies although it is off. Also catches strong
/// reads that are delayed too.
#[tokio::test(start_paused = true)]
async fn a_write_becomes_visible_after_the_lag() {
    for (fraction, lag_secs) in [(0.999_999_999_999, 30), (0.5, 15), (0.0, 0)] {
        let mut node = Node::new(Some(fixed_fractions(&[fraction])));
        node.apply_entry().await;
        advance(Duration::from_secs(lag_secs)).await;
        assert_eq!(node.visible_index(), 1);
        node.apply_entry().await;
        assert_eq!(node.shared.view().index, 2);
        if lag_secs > 0 {
            assert_eq!(node.visible_index(), 1, "the write was visible immediately");
            advance(Duration::from_secs(lag_secs) - Duration::from_millis(1)).await;
            assert_eq!(node.visible_index(), 1, "the write was visible before the lag had passed");
            advance(Duration::from_millis(1)).await;
        }
        assert_eq!(node.visible_index(), 2, "the write is still hidden after {lag_secs} s");
    }

    let mut undelayed = Node::new(None);
    undelayed.apply_entry().await;
    assert_eq!(undelayed.visible_index(), 1);
}

/// Catches a clock advance that does not count toward the lag, ends it early, or shortens that of later writes.
#[tokio::test(start_paused = true)]
async fn a_clock_advance_counts_toward_the_lag() {
    let mut node = Node::new(Some(fixed_fractions(&[0.5])));
    let shared = node.shared.clone();
    let advance_clock = |secs| shared.recent_views.get().unwrap().count_advance(Duration::from_secs(secs));
    node.apply_entry().await;

    advance_clock(10);
    advance(Duration::from_secs(4)).await;
    assert_eq!(node.visible_index(), 0);
    advance_clock(1);
    assert_eq!(node.visible_index(), 1);

    advance_clock(u64::MAX);
    node.apply_entry().await;
    assert_eq!(node.visible_index(), 1);
}

/// Catches reads that go back in time or exceed the delay as the lag changes, and a lag that never changes.
#[tokio::test(start_paused = true)]
async fn eventual_reads_never_go_back_in_time() {
    let mut node = Node::new(Some(fixed_fractions(&[0.9, 0.1, 0.99, 0.0, 0.5, 0.7])));
    let step = Duration::from_millis(700);
    // The entries that may still be hidden, each with the time at which it was applied.
    let mut applied = VecDeque::new();
    let mut last_visible = 0;
    let mut lags = std::collections::BTreeSet::new();

    for _ in 0..2000 {
        node.apply_entry().await;
        applied.push_back((Instant::now(), node.index));
        advance(step).await;

        let visible = node.visible_index();
        assert!(visible >= last_visible, "{visible} after {last_visible}");
        last_visible = visible;
        while applied.front().is_some_and(|(at, _)| at.elapsed() >= DELAY) {
            let (_, index) = applied.pop_front().unwrap();
            assert!(visible >= index, "{index} is hidden for too long");
        }
        lags.insert(node.index - visible);
    }
    assert!(lags.len() > 10, "the lag hardly varied: {lags:?}");
}

/// Catches a node that keeps a view for every command, or never frees its views.
#[tokio::test(start_paused = true)]
async fn a_busy_node_keeps_few_views() {
    let mut node = Node::new(Some(fixed_fractions(&[0.999_999])));
    for _ in 0..20_000 {
        node.apply_entry().await;
        advance(Duration::from_millis(3)).await;
        assert!(node.view_count() <= VIEWS_MAX as usize + 1);
    }
    assert!(node.view_count() > VIEWS_MAX as usize / 2);

    // `prune` returns whether all views are gone, which is the case only after the delay.
    assert!(!node.shared.recent_views.get().unwrap().prune());
    advance(DELAY).await;
    assert!(node.shared.recent_views.get().unwrap().prune());
    assert_eq!((node.view_count(), node.visible_index()), (0, node.index));
}
