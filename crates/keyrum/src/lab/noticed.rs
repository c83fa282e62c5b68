//! Faults that the program under test causes itself, by `keyrum fault` and `keyrum clock`: the nodes and whoever
//! runs them are asked what is in force, and what the lab itself has done is set aside.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use keyrum_lab::experiment::FaultWindow;
use keyrum_lab::scenario::FaultKind;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, InForce};

use crate::cluster;
use crate::control::{Process, Reply, Request};
use crate::fault::{self, Steer};

/// What has been noticed. Clones notice the same.
#[derive(Clone, Default)]
pub(super) struct Noticed(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    /// What the lab itself does: numbers of faults, kills and pauses of each node, and how far it moved clocks.
    own: BTreeSet<u64>,
    own_downs: BTreeMap<(String, Down), u64>,
    own_clocks_ms: BTreeMap<String, u64>,
    windows: Vec<FaultWindow>,
    /// The places of those that go on.
    links: BTreeMap<(u64, NodeName), usize>,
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

/// The name under which a fault is counted that a node has.
fn kind(fault: &Fault) -> &'static str {
    match fault {
        Fault::Cut { .. } => "cut",
        Fault::Delay { .. } => FaultKind::Slow.name(),
        Fault::Bandwidth { .. } => FaultKind::Bandwidth.name(),
        Fault::Lose { .. } => FaultKind::Lose.name(),
        Fault::SyncFails { .. } => FaultKind::SyncFails.name(),
        Fault::DiskFull { .. } => FaultKind::DiskFull.name(),
        Fault::SlowDisk { .. } => FaultKind::SlowDisk.name(),
        Fault::ReadFails { .. } => "read-fails",
    }
}

impl Noticed {
    /// The lab is about to put a fault in force under this number.
    pub(super) fn lab_puts(&self, number: u64) {
        self.0.borrow_mut().own.insert(number);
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
    pub(super) async fn look(&self, data: &Path, steer: &Steer, now_us: impl Fn() -> u64) -> bool {
        let before = self.0.borrow().in_force();
        for (node, told) in steer.list().await {
            if let Ok(faults) = told {
                self.0.borrow_mut().links(&node, &faults, now_us());
            }
        }
        if let Ok(Reply::Processes(all)) = cluster::ask(data, &Request::Processes).await {
            let mut inner = self.0.borrow_mut();
            for process in &all {
                inner.process(process, now_us());
            }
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
            what: format!("the program moved the clock of {region} ahead by {by}"),
            region: Some(region.to_owned()),
            nodes: Vec::new(),
            from_us: now_us,
            until_us: Some(now_us),
            effects: Some(1),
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
        let places = self.links.values().chain(self.downs.values());
        places.copied().collect()
    }

    fn links(&mut self, node: &NodeName, faults: &[InForce], now_us: u64) {
        for told in faults
            .iter()
            .filter(|told| !self.own.contains(&told.number))
        {
            let windows = &mut self.windows;
            let place = *(self.links.entry((told.number, node.clone()))).or_insert_with(|| {
                windows.push(FaultWindow {
                    kind: kind(&told.fault).into(),
                    what: format!("by the program, {node}: {}", fault::what(&told.fault)),
                    region: Some(node.region.to_string()),
                    nodes: vec![node.id],
                    from_us: now_us.saturating_sub(told.since_ms * 1_000),
                    until_us: None,
                    effects: None,
                });
                windows.len() - 1
            });
            // What it does after the last look is not known: none seen is not none.
            let effects = super::inflict::count(&told.effects);
            self.windows[place].effects = Some(effects).filter(|effects| *effects > 0);
        }
        let windows = &mut self.windows;
        self.links.retain(|(number, of), place| {
            let goes_on = of != node || faults.iter().any(|told| told.number == *number);
            if !goes_on {
                windows[*place].until_us = Some(now_us);
            }
            goes_on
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
                    what: format!("{kind} of {node} by the program"),
                    region: Some(node.region.to_string()),
                    nodes: vec![node.id],
                    from_us: now_us,
                    until_us: None,
                    effects: Some(1),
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
        }
    }

    /// Catches faults of the lab's own that are taken for the program's, and the program's that are told twice or
    /// not at all.
    #[test]
    fn what_the_lab_does_is_set_aside() {
        let noticed = Noticed::default();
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
        assert!(
            windows[1].what.ends_with("ahead by 3s"),
            "{}",
            windows[1].what
        );
    }
}
