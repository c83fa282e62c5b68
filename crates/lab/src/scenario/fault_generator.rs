//! Draws the target and the magnitudes of one fault, and spells it in the words that a user would write.
//!
//! Swarm seeds, `[random]` tables and mixed runs all draw their faults here, and differ only in when they inject them.
//! A value that is listed twice is twice as likely. Seeds depend on the order of the draws.

use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_types::NodeId;

use super::fault_table::FaultTable;
use super::fault_targets::{EVENT_NODE, EVENT_REGION};
use super::{Event, FaultKind, NodeChoice, Scope, StoreFault};
use crate::seeded_rng::SeededRng;

/// How often a crash is a quick restart.
const RESTART_PERCENT: u64 = 75;
/// How often a fault draws a role, instead of keeping the default node.
const ANY_ROLE_PERCENT: u64 = 70;
/// How often a fault between Regions spares the third Region.
const ONE_FAR_REGION_PERCENT: u64 = 70;
/// How often a partition blocks only one direction, and how often it also blocks the clients.
const ONE_WAY_PERCENT: u64 = 40;
const CLIENTS_PERCENT: u64 = 20;

/// A fault that a seed has drawn. It is allowed to have no effect.
#[derive(Clone)]
pub struct DrawnFault {
    pub(crate) kind: FaultKind,
    pub(crate) at_ms: u64,
    /// An instantaneous kind ignores this.
    pub(crate) for_ms: u64,
    region: String,
    /// Whether the target is one node, instead of the Region.
    has_node: bool,
    /// `None` stands for the event's node, or else for the leader.
    node: Option<NodeChoice>,
    far_end: Option<String>,
    /// The word before the target, such as a latency.
    argument: Option<String>,
    /// Each option, with its value unless it is a switch.
    options: BTreeMap<&'static str, Option<String>>,
    when: Option<Event>,
    when_after_ms: u64,
    heals: bool,
}

impl DrawnFault {
    /// Returns a fault on a Region or its leader. It is complete only if its kind needs no magnitude.
    pub(crate) fn new(kind: FaultKind, region: &str) -> Self {
        let fault = Self {
            kind,
            at_ms: 0,
            for_ms: 0,
            region: region.to_owned(),
            has_node: matches!(kind.scope(), Scope::Node | Scope::Links),
            node: None,
            far_end: None,
            argument: None,
            options: BTreeMap::new(),
            when: None,
            when_after_ms: 0,
            heals: false,
        };
        match kind {
            FaultKind::Halves | FaultKind::Ring => fault.with("--shape", kind),
            FaultKind::CutClient => fault.with_switch("--clients"),
            _ => fault,
        }
    }

    /// Draws a fault in one of the `regions` of a cluster, each of which has this many `nodes`. The caller sets its start.
    pub fn draw(rng: &mut SeededRng, kind: FaultKind, regions: &[&str], nodes: NodeId, region: &str) -> Self {
        const BETWEEN_REGIONS_PERCENT: u64 = 50;

        let is_restart = matches!(kind, FaultKind::Crash | FaultKind::Blackout) && rng.percent(RESTART_PERCENT);
        let mut fault = Self::new(kind, region).lasting(long_tail(rng, if is_restart { 4 } else { 700 }));

        if fault.has_node && rng.percent(ANY_ROLE_PERCENT) {
            fault.node = Some(rng.pick(&roles(nodes)));
        }
        if kind == FaultKind::CutCourier
            || matches!(kind, FaultKind::Sever | FaultKind::Distant) && rng.percent(ONE_FAR_REGION_PERCENT)
        {
            let others = Vec::from_iter(regions.iter().copied().filter(|other| *other != region));
            fault = fault.towards(rng.pick(&others));
        }

        fault = fault.draw_partition(rng).draw_magnitude(rng);
        if kind.scope() == Scope::Links && (nodes == 1 || regions.len() > 1 && rng.percent(BETWEEN_REGIONS_PERCENT)) {
            fault.has_node = false;
        }
        fault
    }

    /// Draws which traffic a partition blocks.
    fn draw_partition(mut self, rng: &mut SeededRng) -> Self {
        use FaultKind::*;
        if matches!(self.kind, Isolate | OneWay | Minority) && rng.percent(CLIENTS_PERCENT) {
            self = self.with_switch("--clients");
        }
        if self.kind == OneWay || matches!(self.kind, CutPair | Sever | CutCourier) && rng.percent(ONE_WAY_PERCENT) {
            self = self.with("--direction", rng.pick(&["in", "out"]));
        }
        self
    }

    fn draw_magnitude(self, rng: &mut SeededRng) -> Self {
        use FaultKind::*;
        const PERCENTAGES: [u64; 3] = [10, 30, 60];
        const AFTER_CHANGE_PERCENT: u64 = 50;

        match self.kind {
            Crash | Blackout => match rng.pick(&["kept", "lost", "torn"]) {
                "kept" => self,
                fate => self.with("--unsynced", fate),
            },
            LostWrites | TornWrites => self.with("--after-syncs", rng.below(4)),
            SyncFails => self.with("--after", rng.below(4)),
            SlowDisk | Slow => self.latency(long_tail(rng, 40)),
            Distant => self.latency(long_tail(rng, 150)),
            // A node waits 250 ms for a proxy, and 2 s for an HSM.
            Store(StoreFault::Slow) => self.latency(rng.pick(&[100, 300, 2_500])),
            Lose => self.with_argument(format!("{}%", rng.pick(&[2, 10, 30]))),
            Repeat | Reorder => self.with("--percent", rng.pick(&PERCENTAGES)),
            Bandwidth => self.rate(long_tail(rng, 32)),
            // Import tokens last for a day, deletions wait for 7 to 30 days, and rotations for 90 or more.
            TimePasses | Away => self.with("--days", rng.pick(&[2, 8, 8, 31, 31, 92, 92, 400])),
            ClockOff => self.with("--by", rng.pick(&["-1h", "-5s", "500ms", "20s", "90s", "1d"])),
            ClockJump | ClockDrift => self.with("--by", rng.pick(&["300ms", "5s", "1m", "1h"])),
            // Leases allow one clock to run at 6/7 of another's rate. Mistakes show first at that bound.
            ClockRate => self.with("--speed", rng.pick(&[0.86, 0.86, 0.86, 0.86, 0.9, 0.97])),
            Answer => {
                let answer = rng.pick(&["KMSInternalException", "ThrottlingException", "slow=300ms"]);
                // The other errors promise that the request had no effect.
                let fault = if rng.percent(AFTER_CHANGE_PERCENT) {
                    self.with_argument("KMSInternalException").with_switch("--after-change")
                } else {
                    self.with_argument(answer)
                };
                fault.with("--share", format!("{}%", rng.pick(&PERCENTAGES)))
            }
            _ => self,
        }
    }

    /// Sets an option, such as `--by`.
    pub(crate) fn with(mut self, option: &'static str, value: impl ToString) -> Self {
        self.options.insert(option, Some(value.to_string()));
        self
    }

    fn with_switch(mut self, option: &'static str) -> Self {
        self.options.insert(option, None);
        self
    }

    /// Removes an option, so that it has its default.
    pub(crate) fn without(mut self, option: &str) -> Self {
        self.options.remove(option);
        self
    }

    fn with_argument(self, argument: impl Into<String>) -> Self {
        Self { argument: Some(argument.into()), ..self }
    }

    pub(crate) fn latency(self, ms: u64) -> Self {
        self.with_argument(format!("{ms}ms"))
    }

    pub(crate) fn rate(self, kbit: u64) -> Self {
        self.with_argument(format!("{kbit}kbit"))
    }

    pub(crate) fn on(self, node: NodeChoice) -> Self {
        Self { has_node: true, node: Some(node), ..self }
    }

    /// Aims a fault on a node at its event's node, or else at the leader.
    pub(crate) fn on_default_node(self) -> Self {
        Self { node: None, ..self }
    }

    pub(crate) fn in_region_of_event(self) -> Self {
        Self { region: EVENT_REGION.to_owned(), ..self }
    }

    /// Sets the Region or the node at the other end of the links.
    pub(crate) fn towards(self, far_end: impl Into<String>) -> Self {
        Self { far_end: Some(far_end.into()), ..self }
    }

    pub(crate) fn lasting(self, for_ms: u64) -> Self {
        Self { for_ms, ..self }
    }

    pub(crate) fn when(self, event: Event) -> Self {
        Self { when: Some(event), ..self }
    }

    pub(crate) fn after_event(self, when_after_ms: u64) -> Self {
        Self { when_after_ms, ..self }
    }

    /// Sets whether all active faults end when this one begins.
    pub(crate) fn healing(self, heals: bool) -> Self {
        Self { heals, ..self }
    }

    /// Returns when the fault ends, unless it waits for an event.
    pub(crate) fn end_ms(&self) -> u64 {
        self.at_ms + if self.kind.has_duration() { self.for_ms } else { 0 }
    }

    /// Returns the words of the fault, without its timing.
    pub fn words(&self) -> String {
        let mut words = vec![self.subcommand().to_owned()];
        words.extend(self.argument.clone());
        match self.kind {
            FaultKind::Answer => words.extend(["--region".to_owned(), self.target()]),
            kind if kind.scope() == Scope::Cluster => {}
            _ => words.push(self.target()),
        }
        words.extend(self.far_end.clone());

        for (option, value) in &self.options {
            words.push((*option).to_owned());
            words.extend(value.clone());
        }
        words.join(" ")
    }

    fn subcommand(&self) -> &'static str {
        match self.kind {
            // `cut` cannot block the clients as well, or choose the nodes of these partitions.
            FaultKind::Isolate | FaultKind::OneWay if self.options.contains_key("--clients") => "isolate",
            FaultKind::CutPair if self.far_end.is_none() => self.kind.name(),
            FaultKind::Minority | FaultKind::Bridge => self.kind.name(),
            kind => kind.example_words().split(' ').next().unwrap_or_default(),
        }
    }

    fn target(&self) -> String {
        let region = &self.region;
        match (self.node, self.when) {
            _ if !self.has_node => region.clone(),
            (Some(node), _) => format!("{region}/{node}"),
            (None, None) => format!("{region}/{}", NodeChoice::Leader),
            (None, Some(_)) if region == EVENT_REGION => EVENT_NODE.to_owned(),
            (None, Some(_)) => format!("{region}/{EVENT_NODE}"),
        }
    }

    pub(super) fn to_table(&self) -> FaultTable {
        FaultTable {
            inject: self.words(),
            at: Duration::from_millis(self.at_ms),
            lasts: self.kind.has_duration().then(|| Duration::from_millis(self.for_ms)),
            when: self.when,
            when_in: None,
            when_after: (self.when_after_ms > 0).then(|| Duration::from_millis(self.when_after_ms)),
            heals: self.heals,
            random: true,
        }
    }

    /// Returns the fault's `[[fault]]` table.
    pub(crate) fn to_toml(&self) -> String {
        self.to_table().to_string()
    }
}

/// Returns the roles of a Region's nodes, starting with the leader.
pub(crate) fn roles(nodes: NodeId) -> Vec<NodeChoice> {
    let followers = (1..nodes as u8).map(NodeChoice::Follower);
    [NodeChoice::Leader].into_iter().chain(followers).collect()
}

/// Returns 1 to 256 times `least`. Each doubling is a little more than half as likely as the one before, so every
/// timeout has values on both of its sides, without a list of the timeouts.
pub(crate) fn long_tail(rng: &mut SeededRng, least: u64) -> u64 {
    const DOUBLING_PERCENT: u64 = 55;

    let low = least << (0..7).take_while(|_| rng.percent(DOUBLING_PERCENT)).count();
    rng.between(low, 2 * low)
}
