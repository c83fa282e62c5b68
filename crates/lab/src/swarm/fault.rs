//! Draws the target and the magnitudes of one fault, and writes it as a `[[fault]]` table.

use std::collections::BTreeMap;

use keyrum_types::NodeId;
use serde_json::Value;

use crate::scenario::{Component, FaultKind, NodeChoice, REGIONS, Setting};
use crate::seeded_rng::SeededRng;

/// The Regions of a cluster, and the number of nodes in each.
#[derive(Clone, Copy)]
pub(super) struct Cluster {
    pub(super) regions: &'static [&'static str],
    pub(super) nodes: NodeId,
}

impl Cluster {
    pub(super) fn is_multi_region(self) -> bool {
        self.regions.len() > 1
    }

    /// Returns whether the cluster has the nodes and links that a kind of fault needs.
    pub(super) fn supports(self, kind: FaultKind) -> bool {
        let needs_regions = kind.component() == Component::Courier
            || self.nodes == 1 && kind.settings().contains(&Setting::BetweenRegions);
        kind.nodes_required() <= self.nodes && (self.is_multi_region() || !needs_regions)
    }

    /// Returns the roles of a Region's nodes, starting with the leader.
    pub(super) fn roles(self) -> Vec<NodeChoice> {
        let followers = (1..self.nodes as u8).map(NodeChoice::Follower);
        [NodeChoice::Leader].into_iter().chain(followers).collect()
    }
}

/// A `[[fault]]` table.
#[derive(Clone)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) at_ms: u64,
    pub(super) for_ms: u64,
    fields: BTreeMap<String, Value>,
}

impl Fault {
    /// Draws a fault of this kind in a Region. The caller sets its start.
    pub(super) fn draw(rng: &mut SeededRng, kind: FaultKind, cluster: Cluster, region: &str) -> Self {
        let is_restart = matches!(kind, FaultKind::Crash | FaultKind::Blackout) && rng.percent(75);
        let for_ms = long_tail(rng, if is_restart { 4 } else { 700 });
        let mut fault = Self { kind, at_ms: 0, for_ms, fields: BTreeMap::new() };
        for setting in kind.settings() {
            let value = draw_setting(rng, kind, *setting, cluster, region);
            fault.fields.extend(value.map(|value| (setting.to_string(), value)));
        }
        if fault.fields.contains_key("between_regions") {
            fault = fault.without("node");
        }
        fault.with("region", region)
    }

    pub(super) fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(field.to_owned(), value.into());
        self
    }

    pub(super) fn without(mut self, field: &str) -> Self {
        self.fields.remove(field);
        self
    }

    pub(super) fn on(self, node: NodeChoice) -> Self {
        self.with("node", node.to_string())
    }

    pub(super) fn lasting(self, for_ms: u64) -> Self {
        Self { for_ms, ..self }
    }

    /// Returns the table in the older form, with a `kind` and its settings.
    pub(super) fn older_table(&self) -> String {
        let settings = self.fields.iter().map(|(name, value)| format!("{name} = {value}\n"));
        self.table(&format!("kind = \"{}\"", self.kind), &String::from_iter(settings))
    }

    /// Returns the table with `inject`, or in the older form if no words have exactly the fault's effect.
    pub(super) fn inject_table(&self) -> String {
        let Some(words) = self.words() else {
            return self.older_table();
        };
        let when = self.field("when").map(|event| format!("when = \"{event}\"\n"));
        self.table(&format!("inject = \"{words}\""), &when.unwrap_or_default())
    }

    /// Returns a table that has the fault's times between `first_line` and `last_lines`.
    fn table(&self, first_line: &str, last_lines: &str) -> String {
        let lasts = if self.kind.has_duration() { format!("for = \"{}ms\"\n", self.for_ms) } else { String::new() };
        format!("\n[[fault]]\n{first_line}\nat = \"{}ms\"\n{lasts}{last_lines}random = true\n", self.at_ms)
    }

    /// Returns the value of a field, without quotes.
    fn field(&self, name: &str) -> Option<String> {
        let value = self.fields.get(name)?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// Returns the fault's words, which are those of `keyrum fault` if it has the fault.
    fn words(&self) -> Option<String> {
        use FaultKind::*;

        // A fault without a Region takes its target from its event. Words cannot name only the far end.
        let region = self.field("region");
        let has_node = self.kind.settings().contains(&Setting::Node) && self.field("between_regions").is_none();
        let node = self.field("node").unwrap_or_else(|| NodeChoice::Leader.to_string());
        let near_end = region.clone().map(|region| if has_node { format!("{region}/{node}") } else { region });
        let far_end = self.field("to");
        if near_end.is_none() && far_end.is_some() {
            return None;
        }

        // Choose the words before the targets.
        let has_target = near_end.is_some();
        let cuts_clients = self.field("clients").is_some();
        let mut words = vec![match self.kind {
            Crash => "kill".to_owned(),
            BitFlip => "flip".to_owned(),
            Sever | CutCourier | CutClient | Halves | Ring => "cut".to_owned(),
            Isolate | OneWay if has_target && !cuts_clients => "cut".to_owned(),
            CutPair if far_end.is_some() => "cut".to_owned(),
            Slow | Distant if has_target => format!("delay {}", self.field("latency")?),
            SlowDisk if has_target => format!("slow-disk {}", self.field("latency")?),
            Lose => format!("lose {}%", self.field("percent")?),
            Bandwidth => format!("bandwidth {}", self.field("rate")?),
            // In words, a key store fault has no target, and counts as a fault of the first Region.
            Store(_) if region.as_deref() == Some(REGIONS[0]) => {
                let latency = self.field("latency").map(|latency| format!(" {latency}"));
                return Some(format!("{}{}", self.kind, latency.unwrap_or_default()));
            }
            // In words, `slow-disk` needs a node, and a random `cut` drops the traffic that `delay` holds.
            Store(_) | SlowDisk | Delay => return None,
            kind => kind.to_string(),
        }];
        let has_argument = words[0].contains(' ');
        words.extend(near_end.into_iter().chain(far_end));

        // Add the remaining settings as options.
        match self.kind {
            Halves | Ring => words.push(format!("--shape {}", self.kind)),
            CutClient => words.push("--clients".to_owned()),
            _ => {}
        }
        for name in self.fields.keys() {
            match name.as_str() {
                "region" | "node" | "to" | "between_regions" | "when" => {}
                "latency" | "percent" | "rate" if has_argument => {}
                "clients" => words.push("--clients".to_owned()),
                "after_syncs" if self.kind == SyncFails => words.push(format!("--after {}", self.field(name)?)),
                _ => words.push(format!("--{} {}", name.replace('_', "-"), self.field(name)?)),
            }
        }
        Some(words.join(" "))
    }
}

/// Returns 1 to 256 times `least`. Each doubling is a little more than half as likely as the one before, so every
/// timeout has values on both of its sides, without a list of the timeouts.
pub(super) fn long_tail(rng: &mut SeededRng, least: u64) -> u64 {
    let low = least << (0..7).take_while(|_| rng.percent(55)).count();
    rng.between(low, 2 * low)
}

/// Draws the value of a setting, or returns `None` to keep its default.
fn draw_setting(
    rng: &mut SeededRng,
    kind: FaultKind,
    setting: Setting,
    cluster: Cluster,
    region: &str,
) -> Option<Value> {
    use FaultKind::*;
    Some(match (setting, kind) {
        (Setting::Node, _) if rng.percent(70) => rng.pick(&cluster.roles()).to_string().into(),
        (Setting::To, CutCourier | Sever | Distant) if kind == CutCourier || rng.percent(70) => {
            let others = Vec::from_iter(cluster.regions.iter().copied().filter(|other| *other != region));
            rng.pick(&others).into()
        }
        (Setting::BetweenRegions, _) if cluster.nodes == 1 || cluster.is_multi_region() && rng.percent(50) => {
            true.into()
        }
        (Setting::Direction, _) if kind == OneWay || rng.percent(40) => rng.pick(&["in", "out"]).into(),
        (Setting::Clients, _) if rng.percent(20) => true.into(),
        (Setting::Unsynced, _) => rng.pick(&["kept", "lost", "torn"]).into(),
        (Setting::AfterSyncs, _) => rng.below(4).into(),
        (Setting::Latency, Distant) => format!("{}ms", long_tail(rng, 150)).into(),
        (Setting::Latency, _) => format!("{}ms", long_tail(rng, 40)).into(),
        (Setting::Percent, Lose) => rng.pick(&[2, 10, 30]).into(),
        (Setting::Percent, _) => rng.pick(&[10, 30, 60]).into(),
        (Setting::Rate, _) => format!("{}kbit", long_tail(rng, 32)).into(),
        (Setting::Days, _) => long_tail(rng, 7).min(400).into(),
        (Setting::By, ClockOff) => rng.pick(&["-1h", "-5s", "500ms", "20s", "90s", "1d"]).into(),
        (Setting::By, ClockJump) => rng.pick(&["300ms", "5s", "1m", "1h"]).into(),
        // Leases allow one clock to run at 6/7 of another's rate. Mistakes show first at that bound.
        (Setting::Speed, _) => rng.pick(&[0.86, 0.86, 0.86, 0.86, 0.9, 0.97]).into(),
        _ => return None,
    })
}
