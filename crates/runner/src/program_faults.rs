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
use keyrum_lab::formatting::list;
use keyrum_lab::scenario::FaultKind;
use keyrum_lab::scenario::effect::{Effect, cut_links};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, FaultScope};

/// Nodes of a Region that stop within this time count as one fault, because one command stops them in turn.
const SAME_STOP_US: u64 = 1_000_000;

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

/// Returns the kind that a scenario would give a node's part of a fault, if its name is not that of the part.
fn scenario_kind(node: &NodeName, part: &Fault) -> Option<FaultKind> {
    let is_between_regions = |with: &FaultScope| match with {
        FaultScope::OtherRegions => true,
        FaultScope::These(ends) => ends.iter().all(|end| end.region != node.region),
        FaultScope::Nodes | FaultScope::Clients => false,
    };
    Some(match part {
        Fault::Cut { with, .. } if is_between_regions(with) => FaultKind::Sever,
        Fault::Cut { with: FaultScope::Clients, .. } => FaultKind::CutClient,
        Fault::Cut { with: FaultScope::Nodes, direction: Direction::Both } => FaultKind::Isolate,
        Fault::Cut { with: FaultScope::Nodes, .. } => FaultKind::OneWay,
        Fault::Cut { .. } => FaultKind::CutPair,
        Fault::Delay { with, .. } if is_between_regions(with) => FaultKind::Distant,
        Fault::Delay { .. } => FaultKind::Slow,
        _ => return None,
    })
}

/// Returns the window of one part of a fault, in a cluster of `nodes`.
fn window_of(part: &ActiveFault, nodes: &[NodeName], author: Author, now_us: u64) -> FaultWindow {
    let mut window = FaultWindow {
        kind: part.fault.clone().into(),
        description: format!("injected by {}, {}: {}", author.name(), part.holder, part.description),
        from_us: now_us.saturating_sub(part.since_ms * 1_000),
        is_holding_partition: ["cut", "outage"].contains(&part.fault.as_str()),
        ..FaultWindow::default()
    };

    if let Ok(node) = part.holder.parse::<NodeName>() {
        window.region = Some(node.region.to_string());
        window.nodes.push(node.id);
        if let Some(active) = part.on_node() {
            if let Some(kind) = scenario_kind(&node, &active.fault) {
                window.kind = kind.name().into();
                window.written_as = Some(part.fault.clone());
            }
            window.cut_links = cut_links(&[Effect::Service(vec![node], active.fault)], nodes);
        }
    } else if let Some(active) = part.at_endpoint() {
        window.region = active.fault.region.map(|region| region.to_string());
    }
    window
}

/// Adds the window of a further part to that of its fault.
fn add_part(window: &mut FaultWindow, part: FaultWindow, holder: &str) {
    if window.region == part.region {
        window.nodes.extend(part.nodes);
    } else {
        window.region = None;
        window.nodes.clear();
    }

    // An outage also has a part on the endpoint. Only a shape cuts links at more than two nodes.
    if part.kind == FaultKind::Outage.name() {
        window.kind = part.kind;
    } else if window.kind == FaultKind::CutPair.name() && window.nodes.len() > 2 {
        window.kind = FaultKind::Halves.name().into();
    }

    window.description += &format!(", also on {holder}");
    window.cut_links.extend(part.cut_links);
    window.is_holding_partition |= part.is_holding_partition;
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
        let nodes = Vec::from_iter(report.nodes.iter().map(|node| node.node.clone()));

        // Give each new part of the program's faults a window, which all parts of one fault share.
        let mut effects_by_window: BTreeMap<usize, u64> = BTreeMap::new();
        for part in report.faults.iter().filter(|part| !self.lab_fault_numbers.contains(&part.number)) {
            let key = (part.number, part.holder.clone());
            if !self.active_faults.contains_key(&key) {
                let window = window_of(part, &nodes, self.author, now_us);
                let sibling = self.active_faults.iter().find(|((number, _), _)| *number == part.number);
                let index = sibling.map_or(self.windows.len(), |(_, index)| *index);
                match self.windows.get_mut(index) {
                    Some(shared) => add_part(shared, window, &part.holder),
                    None => self.windows.push(window),
                }
                self.active_faults.insert(key.clone(), index);
            }
            *effects_by_window.entry(self.active_faults[&key]).or_default() += part.effect_count;
        }

        // Effects after the last poll are unknown, so a count of zero does not prove that the fault had no effect.
        for (index, effects) in effects_by_window.into_iter().filter(|(_, effects)| *effects > 0) {
            self.windows[index].effects = self.windows[index].effects.max(Some(effects));
        }

        self.active_faults.retain(|(number, holder), _| {
            let is_unreachable = report.nodes.iter().any(|node| node.node.to_string() == *holder && !node.responds);
            is_unreachable || report.faults.iter().any(|part| part.number == *number && part.holder == *holder)
        });
        self.end_inactive_windows(now_us);
    }

    /// Ends each window whose last part or stop has ended.
    fn end_inactive_windows(&mut self, now_us: u64) {
        let active = self.active_windows();
        for (index, window) in self.windows.iter_mut().enumerate() {
            if !active.contains(&index) {
                window.until_us.get_or_insert(now_us);
            }
        }
    }

    /// Records the program's new kills and pauses of a node, and ends them once the node runs again.
    fn observe_process(&mut self, process: &ProcessInfo, now_us: u64) {
        let node = &process.node;
        for (stop, count, kind) in
            [(StopKind::Killed, process.kills, FaultKind::Crash), (StopKind::Paused, process.pauses, FaultKind::Pause)]
        {
            let key = (node.clone(), stop);
            let by_lab = self.lab_stops.get(&key).copied().unwrap_or(0);
            let recorded = self.recorded_stops.entry(key.clone()).or_default();
            if count > by_lab + *recorded {
                *recorded = count - by_lab;
                let index = self.add_stop(node, stop, kind, now_us);
                self.active_stops.insert(key.clone(), index);
            }
            if process.is_running() {
                self.active_stops.remove(&key);
            }
        }
        self.end_inactive_windows(now_us);
    }

    /// Adds a node to the window of a stop that has just begun in its Region, or to a new one. Returns the window's index.
    fn add_stop(&mut self, node: &NodeName, stop: StopKind, kind: FaultKind, now_us: u64) -> usize {
        let name = if stop == StopKind::Killed { "kill" } else { kind.name() };
        let sibling = self.active_stops.iter().find(|((other, other_stop), index)| {
            let is_recent = now_us < self.windows[**index].from_us + SAME_STOP_US;
            other != node && other.region == node.region && *other_stop == stop && is_recent
        });
        let index = sibling.map_or(self.windows.len(), |(_, index)| *index);
        if index == self.windows.len() {
            self.windows.push(FaultWindow {
                kind: kind.name().into(),
                written_as: (name != kind.name()).then(|| name.to_owned()),
                region: Some(node.region.to_string()),
                from_us: now_us,
                effects: Some(1),
                ..FaultWindow::default()
            });
        }

        let window = &mut self.windows[index];
        window.nodes.push(node.id);
        let stopped = list(window.nodes.iter().map(|id| format!("{}/{id}", node.region)));
        window.description = format!("{name} of {stopped} by {}", self.author.name());
        index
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
