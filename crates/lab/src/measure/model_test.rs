//! Draws a model Region and its clients, records their calls, and compares the metrics with the model's truth.

use std::ops::Range;

use super::Measurements;
use super::metrics::tests::{call, run_with};
use crate::experiment::{Call, Experiment};
use crate::seeded_rng::SeededRng;

const START_MS: u64 = 100;
const BACKOFF_MS: u64 = 20;
const NODES: u64 = 3;

/// What a fault does while it lasts.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Effect {
    AllFail,
    AllWait,
    /// The calls that need a leader wait for an election.
    NoLeader,
    /// Writes wait for an election.
    HungDisk,
    /// Node 1 fails its calls.
    DeadNode,
    /// This percentage of the attempts fails.
    Errors(u64),
}

#[derive(Debug)]
struct Model {
    effect: Effect,
    fault_ms: Range<u64>,
    run_ms: u64,
    latency_ms: u64,
    pause_ms: u64,
    attempts: u64,
    clients: u64,
    /// Whether each client reads and writes in turn. Otherwise, half of them only read, and half only write.
    alternates: bool,
    /// Whether each client calls the nodes in turn, and not always its own.
    rotates: bool,
    /// The reads are `local` if any are stale.
    stale_percent: u64,
}

impl Model {
    fn draw(rng: &mut SeededRng) -> Self {
        use Effect::{AllFail, AllWait, DeadNode, Errors, HungDisk, NoLeader};
        let errors = Errors(rng.between(5, 90));
        let effect = rng.pick(&[AllFail, AllWait, NoLeader, HungDisk, DeadNode, errors, errors]);
        let (latency_ms, pause_ms) = rng.pick(&[(10, 0), (30, 0), (10, 50), (10, 700), (10, 2_500), (600, 100)]);
        let cycle_ms = latency_ms + pause_ms;
        let from_ms = START_MS + rng.between(10 * cycle_ms, 40 * cycle_ms);
        let cycles = if effect == errors { 300 } else { rng.between(60, 150) };
        Self {
            effect,
            fault_ms: from_ms..from_ms + cycles * cycle_ms,
            run_ms: 350 * cycle_ms,
            latency_ms,
            pause_ms,
            attempts: rng.pick(&[1, 1, 3]),
            clients: if effect == DeadNode { 2 * NODES } else { rng.pick(&[2, 2 * NODES]) },
            alternates: effect != HungDisk && rng.percent(50),
            rotates: rng.percent(50),
            stale_percent: rng.pick(&[0, 0, 5, 60]),
        }
    }

    /// Returns the share of the reads, or of the writes, that the fault keeps from being served.
    fn unserved_share(&self, is_write: bool) -> f64 {
        match self.effect {
            Effect::AllFail | Effect::AllWait => 1.0,
            Effect::NoLeader => f64::from(is_write || self.stale_percent == 0),
            Effect::HungDisk => f64::from(is_write),
            Effect::DeadNode => 1.0 / NODES as f64,
            Effect::Errors(percent) => (percent as f64 / 100.0).powf(self.attempts as f64),
        }
    }

    /// Returns when an attempt is served, or `None` if it fails at once.
    fn serve(&self, at_ms: u64, node: u64, is_write: bool, rng: &mut SeededRng) -> Option<u64> {
        let end_ms = at_ms + self.latency_ms;
        match self.effect {
            _ if !self.fault_ms.contains(&at_ms) || self.unserved_share(is_write) == 0.0 => Some(end_ms),
            Effect::AllFail => None,
            Effect::AllWait | Effect::NoLeader | Effect::HungDisk => Some(self.fault_ms.end + self.latency_ms),
            Effect::DeadNode => (node != 1).then_some(end_ms),
            Effect::Errors(percent) => (!rng.percent(percent)).then_some(end_ms),
        }
    }

    /// Returns the run, and whether each served read was stale. One more client reads as a `random` one does.
    fn run(&self, rng: &mut SeededRng) -> (Experiment, Vec<bool>) {
        let Range { start, end } = self.fault_ms;
        let fault = match self.effect {
            Effect::AllFail | Effect::AllWait => "outage".to_owned(),
            Effect::NoLeader => format!("crash @1, {end} {end} elected @2"),
            Effect::HungDisk => format!("hung-disk @1, {end} {end} elected @2"),
            Effect::DeadNode => "crash @1".to_owned(),
            Effect::Errors(_) => "answer".to_owned(),
        };
        let mut run = run_with(&format!("20 30 DisableKey, {start} {end} fault {fault}"));
        run.load_until_us = (START_MS + self.run_ms) * 1_000;
        run.unmeasured = [0, self.clients as usize + 1].into();

        let mut are_stale = Vec::new();
        let mode = if self.stale_percent > 0 { "local" } else { "linearizable" };
        for client in 1..=self.clients + 1 {
            let mut at_ms = START_MS + rng.below(self.latency_ms + self.pause_ms);
            let (mut step, mut attempt) = (0, 1);
            while at_ms < START_MS + self.run_ms {
                let is_write = (client + step * u64::from(self.alternates)).is_multiple_of(2);
                let node = 1 + (client + step * u64::from(self.rotates)) % NODES;
                let served_ms = self.serve(at_ms, node, is_write, rng);
                // Few calls name the key, because the search for stale reads is slow.
                let names_key = step % 100 < 2;
                let is_stale = names_key && rng.percent(self.stale_percent);
                if !is_write && served_ms.is_some() {
                    are_stale.push(is_stale);
                }

                let result = served_ms.map_or("fails", |_| if is_stale { "Enabled" } else { "Disabled" });
                let read = if names_key { "DescribeKey" } else { "GenerateRandom" };
                let words = [if is_write { "DeleteAlias" } else { read }, mode, result];
                let end_ms = served_ms.unwrap_or(at_ms + 1);
                let sent = call(at_ms * 1_000, end_ms * 1_000, Some(node), &words);
                run.calls.push(Call { client: client as usize, is_retry: attempt > 1, ..sent });

                let retries = served_ms.is_none() && attempt < self.attempts;
                at_ms = end_ms + if retries { BACKOFF_MS } else { self.pause_ms };
                (step, attempt) = if retries { (step, attempt + 1) } else { (step + 1, 1) };
            }
        }
        run.calls.sort_by_key(|call| call.start_us);
        (run, are_stale)
    }
}

/// Catches an availability, an outage or a share of stale reads that depends on how the clients call, such as errors
/// that count for nothing because they return at once.
#[test]
fn the_metrics_match_the_truth_of_a_model() {
    let mut wrong = Vec::new();
    for seed in 0..100 {
        let rng = &mut SeededRng::new(seed, "metrics");
        let model = Model::draw(rng);
        let (run, are_stale) = model.run(rng);
        let measured = Measurements::of(&run).values;
        let hands_over = model.effect == Effect::HungDisk;
        let may_miss_change = model.pause_ms >= 100 || model.alternates || hands_over;
        let mut check = |name: &str, truth: f64, tolerance: f64| match measured.get(name) {
            Some(value) if (value - truth).abs() <= tolerance => {}
            // Clients that pause or wait as something changes cannot rule an outage out.
            None if name.ends_with("_ms") && truth == 0.0 && may_miss_change => {}
            value => wrong.push(format!("seed {seed}: {name} is {value:?}, not {truth:.1}: {model:?}")),
        };
        let stale = are_stale.iter().filter(|is_stale| **is_stale).count();
        check("stale_reads_percent", 100.0 * stale as f64 / are_stale.len() as f64, 1e-9);

        // A client notices each end of the fault within one read and one write.
        let resolution_ms = 2.0 * 2.0 * (model.latency_ms + model.pause_ms + (model.attempts - 1) * BACKOFF_MS) as f64;
        let fault_ms = (model.fault_ms.end - model.fault_ms.start) as f64;
        let is_random = matches!(model.effect, Effect::Errors(_));
        for (kind, share) in [("read", model.unserved_share(false)), ("write", model.unserved_share(true))] {
            let truth = 100.0 * (1.0 - share * fault_ms / model.run_ms as f64);
            let deviation = if is_random { (share * (1.0 - share) / (measured["calls"] / 2.0)).sqrt() } else { 0.0 };
            let tolerance = 100.0 * (resolution_ms / model.run_ms as f64 + 3.0 * deviation);
            check(&format!("{kind}_availability_percent"), truth, tolerance);
            if is_random {
                check("availability_percent", truth, tolerance);
            } else {
                let tolerance_ms = if share == 1.0 || hands_over { resolution_ms } else { model.latency_ms as f64 };
                check(&format!("{kind}_outage_max_ms"), share.floor() * fault_ms, tolerance_ms);
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
