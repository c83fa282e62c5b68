//! Faults that the program under test causes itself, by `keyrum fault` and `keyrum clock`: the nodes and whoever
//! runs them are asked what is in force, and what the lab itself has done is set aside.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use keyrum_control::faults::{self, ActiveFault, FaultInjector, FaultReport};
use keyrum_control::protocol::Process;
use keyrum_peers::NodeName;

use crate::experiment::FaultWindow;
use crate::scenario::FaultKind;

/// What has been noticed. Clones notice the same.
#[derive(Clone, Default)]
pub(super) struct ProgramFaults(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    /// What the lab itself does: numbers of faults, kills and pauses of each node, and how far it moved clocks.
    own: BTreeSet<u64>,
    own_downs: BTreeMap<(String, Down), u64>,
    own_clocks_ms: BTreeMap<String, u64>,
    windows: Vec<FaultWindow>,
    /// The places of those that go on.
    faults: BTreeMap<(u64, String), usize>,
    downs: BTreeMap<(String, Down), usize>,
    /// How many have been seen, and how far clocks were moved.
    seen_downs: BTreeMap<(String, Down), u64>,
    seen_clocks_ms: BTreeMap<String, u64>,
}

/// How a process is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Down {
    Killed,
    Paused,
}

/// Returns the name under which scenarios count a fault.
fn kind(fault: &ActiveFault) -> String {
    match &*fault.fault {
        // In a scenario, `delay` holds messages between Regions.
        "delay" => FaultKind::Slow.name().to_owned(),
        same => same.to_owned(),
    }
}

impl ProgramFaults {
    /// The lab is about to put a fault in force under this number.
    pub(super) fn lab_puts(&self, number: u64) {
        self.0.borrow_mut().own.insert(number);
    }

    /// The lab has cleared its faults with these numbers, so the program may use them.
    pub(super) fn lab_cleared(&self, numbers: &[u64]) {
        let mut inner = self.0.borrow_mut();
        inner.own.retain(|number| !numbers.contains(number));
    }

    /// The lab is about to stop a node.
    pub(super) fn lab_stops(&self, node: &str, down: Down) {
        let mut inner = self.0.borrow_mut();
        *inner.own_downs.entry((node.to_owned(), down)).or_default() += 1;
    }

    /// The lab is about to move a Region's clock.
    pub(super) fn lab_moves_clock(&self, region: &str, by_ms: u64) {
        let mut inner = self.0.borrow_mut();
        *inner.own_clocks_ms.entry(region.to_owned()).or_default() += by_ms;
    }

    /// Asks what is in force. Gives whether anything is over that was.
    pub(super) async fn look(&self, injector: &FaultInjector, now_us: impl Fn() -> u64) -> bool {
        let before = self.0.borrow().in_force();
        // The lab may clear a fault of its own while the list is being made.
        let own_before = self.0.borrow().own.clone();
        if let Ok(mut report) = faults::list(injector).await {
            report
                .faults
                .retain(|fault| !own_before.contains(&fault.number));
            self.0.borrow_mut().faults(&report, now_us());
        }
        for process in injector
            .cluster
            .processes()
            .await
            .unwrap_or_default()
            .values()
        {
            self.0.borrow_mut().process(process, now_us());
        }
        !before.is_subset(&self.0.borrow().in_force())
    }

    /// A Region's clock is so far ahead of its machines'.
    pub(super) fn clock(&self, region: &str, ahead_ms: u64, now_us: u64) {
        let inner = &mut *self.0.borrow_mut();
        let own = inner.own_clocks_ms.get(region).copied().unwrap_or(0);
        let seen = inner.seen_clocks_ms.entry(region.to_owned()).or_default();
        let more = ahead_ms.saturating_sub(own + *seen);
        if more == 0 {
            return;
        }
        *seen += more;
        let by = humantime::format_duration(Duration::from_millis(more));
        inner.windows.push(FaultWindow {
            kind: FaultKind::TimePasses.name().into(),
            what: format!("the application advanced the clock of {region} by {by}"),
            region: Some(region.to_owned()),
            nodes: Vec::new(),
            from_us: now_us,
            until_us: Some(now_us),
            effects: Some(1),
            ..FaultWindow::default()
        });
    }

    /// All that the program caused; what still is in force ends with this.
    pub(super) fn take(&self, now_us: u64) -> Vec<FaultWindow> {
        let mut inner = self.0.borrow_mut();
        let mut windows = std::mem::take(&mut inner.windows);
        for window in &mut windows {
            window.until_us.get_or_insert(now_us);
        }
        windows
    }
}

impl Inner {
    /// The places of what goes on.
    fn in_force(&self) -> BTreeSet<usize> {
        let places = self.faults.values().chain(self.downs.values());
        places.copied().collect()
    }

    fn faults(&mut self, report: &FaultReport, now_us: u64) {
        let windows = &mut self.windows;
        for fault in report
            .faults
            .iter()
            .filter(|fault| !self.own.contains(&fault.number))
        {
            let entry = self.faults.entry((fault.number, fault.holder.clone()));
            let place = *entry.or_insert_with(|| {
                let node = fault.holder.parse::<NodeName>().ok();
                windows.push(FaultWindow {
                    kind: kind(fault).into(),
                    what: format!(
                        "injected by the application, {}: {}",
                        fault.holder, fault.description
                    ),
                    region: node.as_ref().map(|node| node.region.to_string()),
                    nodes: node.iter().map(|node| node.id).collect(),
                    from_us: now_us.saturating_sub(fault.since_ms * 1_000),
                    until_us: None,
                    effects: None,
                    ..FaultWindow::default()
                });
                windows.len() - 1
            });
            // What it does after the last look is not known: none seen is not none.
            windows[place].effects = Some(fault.effect_count).filter(|effects| *effects > 0);
        }
        self.faults.retain(|(number, holder), place| {
            let is_silent = report
                .nodes
                .iter()
                .any(|node| node.node == *holder && !node.responds);
            let mut active = report.faults.iter();
            let continues =
                is_silent || active.any(|fault| fault.number == *number && fault.holder == *holder);
            if !continues {
                windows[*place].until_us = Some(now_us);
            }
            continues
        });
    }

    fn process(&mut self, process: &Process, now_us: u64) {
        let Ok(node) = process.node.parse::<NodeName>() else {
            return;
        };
        for (down, count, kind) in [
            (Down::Killed, process.kills, FaultKind::Crash),
            (Down::Paused, process.pauses, FaultKind::Pause),
        ] {
            let which = (process.node.clone(), down);
            let own = self.own_downs.get(&which).copied().unwrap_or(0);
            let seen = self.seen_downs.entry(which.clone()).or_default();
            if count > own + *seen {
                *seen = count - own;
                self.downs.insert(which.clone(), self.windows.len());
                self.windows.push(FaultWindow {
                    kind: kind.name().into(),
                    what: format!("{kind} of {node} by the application"),
                    region: Some(node.region.to_string()),
                    nodes: vec![node.id],
                    from_us: now_us,
                    until_us: None,
                    effects: Some(1),
                    ..FaultWindow::default()
                });
            }
            if process.condition == "running"
                && let Some(place) = self.downs.remove(&which)
            {
                self.windows[place].until_us = Some(now_us);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(condition: &str, kills: u64) -> Process {
        Process {
            node: "us-east-1/2".to_owned(),
            pid: None,
            condition: condition.to_owned(),
            said: None,
            kills,
            pauses: 0,
            status: None,
        }
    }

    /// Catches faults of the lab's own that are taken for the program's, and the program's that are told twice or
    /// not at all.
    #[test]
    fn what_the_lab_does_is_set_aside() {
        let noticed = ProgramFaults::default();
        noticed.lab_stops("us-east-1/2", Down::Killed);
        noticed.lab_moves_clock("us-east-1", 5_000);
        let look = |condition: &str, kills, at| {
            noticed
                .0
                .borrow_mut()
                .process(&process(condition, kills), at);
        };
        look("killed", 1, 10);
        look("running", 1, 20);
        look("killed", 2, 30);
        look("killed", 2, 40);
        look("running", 2, 50);
        for (ahead, at) in [(5_000, 60), (8_000, 70), (8_000, 80)] {
            noticed.clock("us-east-1", ahead, at);
        }
        let windows = noticed.take(100);
        let told: Vec<_> = windows
            .iter()
            .map(|w| (&*w.kind, w.from_us, w.until_us))
            .collect();
        assert_eq!(
            told,
            [("crash", 30, Some(50)), ("time-passes", 70, Some(70))]
        );
        assert!(windows[1].what.ends_with(" by 3s"), "{}", windows[1].what);
    }
}
