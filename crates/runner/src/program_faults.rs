//! Detects the faults that the *program*, which is the user's application under test, injects itself with
//! `keyrum fault` and `keyrum clock`. Each one is added to the experiment as a *window*, the period in which it was
//! active.
//!
//! The runner polls the nodes and their supervisor process for active faults, kills, pauses and clock offsets. The lab
//! registers each of its own faults here in advance, and every other fault is attributed to the program.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use keyrum_control::faults::{self, ActiveFault, FaultInjector, FaultReport};
use keyrum_control::supervisor::protocol::ProcessInfo;
use keyrum_lab::experiment::FaultWindow;
use keyrum_lab::scenario::FaultKind;
use keyrum_peers::NodeName;

/// Tracks the faults that the program injected. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct ProgramFaults(Rc<RefCell<TrackerState>>);

/// Who injects the program's faults.
#[derive(Clone, Copy, Default)]
pub(crate) enum Author {
    #[default]
    Application,
    /// The user, in the shell of a game day.
    User,
}

impl Author {
    fn name(self) -> &'static str {
        match self {
            Self::Application => "the application",
            Self::User => "the user",
        }
    }
}

#[derive(Default)]
struct TrackerState {
    author: Author,
    /// The numbers of the lab's own faults.
    lab_fault_numbers: BTreeSet<u64>,
    /// How often the lab has killed or paused each node.
    lab_stops: BTreeMap<(NodeName, StopKind), u64>,
    /// How far the lab has advanced each Region's clock.
    lab_clock_advances_ms: BTreeMap<String, u64>,
    windows: Vec<FaultWindow>,
    /// The indexes in `windows` of the program's active faults, by fault number and *holder*. The holder is the node,
    /// endpoint or mock key store that implements the fault.
    active_faults: BTreeMap<(u64, String), usize>,
    /// The indexes in `windows` of the program's kills and pauses that have not ended, by node.
    active_stops: BTreeMap<(NodeName, StopKind), usize>,
    /// How many of the program's kills and pauses of each node already have a window.
    recorded_stops: BTreeMap<(NodeName, StopKind), u64>,
    /// How much of the program's advance of each Region's clock already has a window.
    recorded_clock_advances_ms: BTreeMap<String, u64>,
}

/// The reason why a node's process is not running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StopKind {
    Killed,
    Paused,
}

/// Returns the name that scenarios use for the kind of an active fault.
fn scenario_kind(fault: &ActiveFault) -> String {
    match &*fault.fault {
        // In a scenario, `delay` holds back messages between Regions, and added latency is called `slow`.
        "delay" => FaultKind::Slow.name().to_owned(),
        other => other.to_owned(),
    }
}

impl ProgramFaults {
    pub(crate) fn new(author: Author) -> Self {
        Self(Rc::new(RefCell::new(TrackerState { author, ..TrackerState::default() })))
    }

    /// Registers the number of a fault that the lab is about to inject.
    pub(crate) fn register_lab_fault(&self, number: u64) {
        self.0.borrow_mut().lab_fault_numbers.insert(number);
    }

    /// Unregisters the numbers of faults that the lab has cleared, because the program may reuse them.
    pub(crate) fn unregister_lab_faults(&self, numbers: &[u64]) {
        let mut state = self.0.borrow_mut();
        state.lab_fault_numbers.retain(|number| !numbers.contains(number));
    }

    /// Registers that the lab is about to kill or pause a node.
    pub(crate) fn register_lab_stop(&self, node: &NodeName, stop: StopKind) {
        let mut state = self.0.borrow_mut();
        *state.lab_stops.entry((node.clone(), stop)).or_default() += 1;
    }

    /// Registers that the lab is about to advance a Region's clock.
    pub(crate) fn register_lab_clock_advance(&self, region: &str, by_ms: u64) {
        let mut state = self.0.borrow_mut();
        *state.lab_clock_advances_ms.entry(region.to_owned()).or_default() += by_ms;
    }

    /// Polls the cluster, and records the start and end of the program's faults. Returns whether any of them has ended
    /// since the previous poll.
    pub(crate) async fn poll(&self, injector: &FaultInjector, now_us: impl Fn() -> u64) -> bool {
        let active_before = self.0.borrow().active_windows();
        // The lab may clear and unregister one of its own faults while the list is being fetched.
        let lab_faults_before = self.0.borrow().lab_fault_numbers.clone();
        if let Ok(mut report) = faults::list(injector).await {
            report.faults.retain(|fault| !lab_faults_before.contains(&fault.number));
            self.0.borrow_mut().observe_faults(&report, now_us());
        }
        for process in injector.cluster.processes().await.unwrap_or_default().values() {
            self.0.borrow_mut().observe_process(process, now_us());
        }
        !active_before.is_subset(&self.0.borrow().active_windows())
    }

    /// Records a clock advance by the program, if a Region's clock offset `ahead_ms` exceeds the advances that are
    /// already known.
    pub(crate) fn observe_clock(&self, region: &str, ahead_ms: u64, now_us: u64) {
        let state = &mut *self.0.borrow_mut();
        let by_lab = state.lab_clock_advances_ms.get(region).copied().unwrap_or(0);
        let recorded = state.recorded_clock_advances_ms.entry(region.to_owned()).or_default();
        let advance_ms = ahead_ms.saturating_sub(by_lab + *recorded);
        if advance_ms == 0 {
            return;
        }
        *recorded += advance_ms;
        let by = humantime::format_duration(Duration::from_millis(advance_ms));
        state.windows.push(FaultWindow {
            kind: FaultKind::TimePasses.name().into(),
            description: format!("{} advanced the clock of {region} by {by}", state.author.name()),
            region: Some(region.to_owned()),
            nodes: Vec::new(),
            from_us: now_us,
            until_us: Some(now_us),
            effects: Some(1),
            ..FaultWindow::default()
        });
    }

    /// Returns the windows of the program's faults. Faults that are still active end at `now_us`.
    pub(crate) fn take_windows(&self, now_us: u64) -> Vec<FaultWindow> {
        let mut state = self.0.borrow_mut();
        let mut windows = std::mem::take(&mut state.windows);
        for window in &mut windows {
            window.until_us.get_or_insert(now_us);
        }
        windows
    }
}

impl TrackerState {
    /// Returns the indexes in `windows` of all active faults.
    fn active_windows(&self) -> BTreeSet<usize> {
        let indexes = self.active_faults.values().chain(self.active_stops.values());
        indexes.copied().collect()
    }

    /// Updates the windows from a report of the active faults. A fault stays active while its node does not respond.
    fn observe_faults(&mut self, report: &FaultReport, now_us: u64) {
        let author = self.author.name();
        let windows = &mut self.windows;

        // Open a window for each new fault of the program, and update the effect counts.
        for fault in report.faults.iter().filter(|fault| !self.lab_fault_numbers.contains(&fault.number)) {
            let entry = self.active_faults.entry((fault.number, fault.holder.clone()));
            let index = *entry.or_insert_with(|| {
                let node = fault.holder.parse::<NodeName>().ok();
                windows.push(FaultWindow {
                    kind: scenario_kind(fault).into(),
                    written_as: Some(fault.fault.clone()).filter(|name| *name != scenario_kind(fault)),
                    description: format!("injected by {author}, {}: {}", fault.holder, fault.description),
                    region: node.as_ref().map(|node| node.region.to_string()),
                    nodes: node.iter().map(|node| node.id).collect(),
                    from_us: now_us.saturating_sub(fault.since_ms * 1_000),
                    until_us: None,
                    effects: None,
                    is_holding_partition: ["cut", "outage"].contains(&fault.fault.as_str()),
                    ..FaultWindow::default()
                });
                windows.len() - 1
            });
            // Effects after the last poll are unknown, so a count of zero does not prove that the fault had no effect.
            windows[index].effects = Some(fault.effect_count).filter(|effects| *effects > 0);
        }

        // Close the windows of the faults that are no longer reported.
        self.active_faults.retain(|(number, holder), index| {
            let is_unreachable = report.nodes.iter().any(|node| node.node.to_string() == *holder && !node.responds);
            let mut active = report.faults.iter();
            let continues = is_unreachable || active.any(|fault| fault.number == *number && fault.holder == *holder);
            if !continues {
                windows[*index].until_us = Some(now_us);
            }
            continues
        });
    }

    /// Records the program's new kills and pauses of a node, and ends them once the node runs again.
    fn observe_process(&mut self, process: &ProcessInfo, now_us: u64) {
        let node = &process.node;
        for (stop, count, kind) in
            [(StopKind::Killed, process.kills, FaultKind::Crash), (StopKind::Paused, process.pauses, FaultKind::Pause)]
        {
            let name = if stop == StopKind::Killed { "kill" } else { kind.name() };
            let key = (node.clone(), stop);
            let by_lab = self.lab_stops.get(&key).copied().unwrap_or(0);
            let recorded = self.recorded_stops.entry(key.clone()).or_default();
            if count > by_lab + *recorded {
                *recorded = count - by_lab;
                self.active_stops.insert(key.clone(), self.windows.len());
                self.windows.push(FaultWindow {
                    kind: kind.name().into(),
                    description: format!("{name} of {node} by {}", self.author.name()),
                    written_as: (name != kind.name()).then(|| name.to_owned()),
                    region: Some(node.region.to_string()),
                    nodes: vec![node.id],
                    from_us: now_us,
                    until_us: None,
                    effects: Some(1),
                    ..FaultWindow::default()
                });
            }

            if process.is_running()
                && let Some(index) = self.active_stops.remove(&key)
            {
                self.windows[index].until_us = Some(now_us);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(condition: &str, kills: u64) -> ProcessInfo {
        ProcessInfo {
            node: "us-east-1/2".parse().unwrap(),
            pid: None,
            condition: condition.to_owned().into(),
            last_error: None,
            kills,
            pauses: 0,
            status: None,
        }
    }

    /// Catches one of the lab's faults that is attributed to the program, and a fault of the program that is recorded
    /// twice or not at all.
    #[test]
    fn the_labs_own_faults_are_not_attributed_to_the_program() {
        let program_faults = ProgramFaults::default();
        program_faults.register_lab_stop(&"us-east-1/2".parse().unwrap(), StopKind::Killed);
        program_faults.register_lab_clock_advance("us-east-1", 5_000);
        let observe = |condition: &str, kills, at_us| {
            program_faults.0.borrow_mut().observe_process(&process(condition, kills), at_us);
        };
        // The arguments are the node's condition, its total number of kills, and the time. The first kill is the lab's,
        // and the second is the program's.
        observe("killed", 1, 10);
        observe("running", 1, 20);
        observe("killed", 2, 30);
        observe("killed", 2, 40);
        observe("running", 2, 50);
        // The lab advanced the clock by 5 s, and the program by another 3 s.
        for (ahead_ms, at_us) in [(5_000, 60), (8_000, 70), (8_000, 80)] {
            program_faults.observe_clock("us-east-1", ahead_ms, at_us);
        }
        let windows = program_faults.take_windows(100);
        let summaries: Vec<_> = windows.iter().map(|w| (&*w.kind, w.from_us, w.until_us)).collect();
        assert_eq!(summaries, [("crash", 30, Some(50)), ("time-passes", 70, Some(70))]);
        assert!(windows[1].description.ends_with(" by 3s"), "{}", windows[1].description);
    }
}
