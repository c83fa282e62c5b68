//! Faults that come only where a scenario names them, in a simulation.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use keyrum_lab::checks::Finding;
use keyrum_server::answers::{AnswerOrder, Answers};
use keyrum_store::{Store, StoreConfig, StoreError};
use keyrum_types::UnixMillis;

use super::{RUN, Run};
use crate::faults::Fault;
use crate::links::LinkFault;
use crate::named::{Named, SharedAnswerFault};
use crate::node::Order;
use crate::place::Place;

/// How long before a Region is back the time has passed.
const BACK_AFTER_MS: u64 = 500;

/// Those that are in force.
#[derive(Default)]
pub(crate) struct InForce {
    /// What clients are answered, where they make their calls.
    answers: Arc<Answers>,
    answered: BTreeMap<usize, u64>,
    drifting: BTreeMap<usize, Drifting>,
    /// When so many days pass.
    passes: BTreeMap<usize, (u64, u64)>,
    /// What went wrong at once.
    finding: Option<Finding>,
}

impl InForce {
    /// None yet; clients are answered by these.
    pub(crate) fn answering(answers: Arc<Answers>) -> Self {
        Self {
            answers,
            ..Self::default()
        }
    }
}

struct Drifting {
    ahead: Place,
    behind: Place,
    from_ms: u64,
    lasts_ms: u64,
    by_ms: i64,
}

impl Run {
    /// Begins one, and gives the links that it troubles.
    pub(crate) fn begin_named(
        &mut self,
        number: usize,
        region: usize,
        fault: Named,
    ) -> Vec<(String, String, LinkFault)> {
        let (now_ms, lasts_ms) = (self.time.ms(), self.plan[number].lasts_ms);
        match fault {
            Named::Answer(SharedAnswerFault(fault)) => {
                let order = AnswerOrder {
                    number: 1,
                    fault: fault.clone(),
                    times: None,
                    for_ms: None,
                };
                let put = self.named.answers.put(order);
                let put = put.expect("the scenario was checked");
                self.named.answered.insert(number, put);
            }
            Named::ClockDrift { node, by_ms } => {
                let ahead = self.who(region, node);
                let drifting = Drifting {
                    ahead,
                    behind: self.roster.after(ahead),
                    from_ms: now_ms,
                    lasts_ms,
                    by_ms,
                };
                self.named.drifting.insert(number, drifting);
            }
            Named::HalfOpen { node } => {
                let node = self.who(region, node);
                for other in self.roster.beside(node) {
                    self.wires
                        .forget(number, &node.host(), &other.host(), now_ms);
                }
            }
            Named::SecondStart { node } => {
                let node = self.who(region, node);
                self.start_second(number, node);
            }
            Named::Away { days } => {
                let at_ms = now_ms + lasts_ms.saturating_sub(BACK_AFTER_MS);
                self.named.passes.insert(number, (at_ms, days));
                let links = self.links_between(region, None).into_iter();
                return links
                    .flat_map(|(here, there)| {
                        [LinkFault::CutForth, LinkFault::CutBack]
                            .map(|what| (here.clone(), there.clone(), what))
                    })
                    .collect();
            }
            // The time alone does it.
            Named::CertificatesEnd => {}
        }
        Vec::new()
    }

    /// Opens the store of a node that runs, as a second process on its folder would.
    fn start_second(&mut self, number: usize, node: Place) {
        let machine = self.machine(node);
        if !machine.runs() {
            return;
        }
        let disk = machine.disk.borrow().shared();
        let opened = Store::open(disk, Path::new(&node.host()), StoreConfig::default());
        self.effects.add(number, 1);
        if !matches!(opened, Err(StoreError::Locked { .. })) {
            let what =
                format!("a second process was able to start on the data directory of node {node}");
            self.named.finding = Some(Finding::new(RUN, what));
        }
    }

    /// Has clocks drift and time pass, and gives what has gone wrong.
    pub(crate) fn watch_named(&mut self) -> Result<(), Finding> {
        let now_ms = self.time.ms();
        for drifting in self.named.drifting.values() {
            let elapsed = i64::try_from(now_ms - drifting.from_ms).unwrap_or(i64::MAX);
            let lasts = i64::try_from(drifting.lasts_ms).unwrap_or(i64::MAX).max(1);
            let by_ms = drifting.by_ms.saturating_mul(elapsed) / lasts;
            self.machine(drifting.ahead).clock.set_off_by_ms(by_ms);
            self.machine(drifting.behind).clock.set_off_by_ms(-by_ms);
        }
        let due = self.named.passes.iter();
        let due = due.filter(|(_, (at_ms, _))| *at_ms <= now_ms);
        let due: Vec<_> = due.map(|(number, (_, days))| (*number, *days)).collect();
        for (number, days) in due {
            self.named.passes.remove(&number);
            for region in 0..self.roster.regions() {
                let by_ms = days * UnixMillis::DAY_MS;
                self.order(region, None, Order::AdvanceClock { by_ms });
            }
        }
        let back = self
            .watched
            .iter_mut()
            .find_map(|region| region.clock_back.take());
        self.named.finding.take().or(back).map_or(Ok(()), Err)
    }

    pub(crate) fn end_named(&mut self, number: usize) {
        if let Some(drifting) = self.named.drifting.remove(&number) {
            for node in [drifting.ahead, drifting.behind] {
                let clock = &self.machine(node).clock;
                clock.set_off_by_ms(0);
                self.effects.add(number, clock.take_reads_off());
            }
        }
        let ended = Fault::Named(Named::CertificatesEnd);
        if let (true, Some(certificates)) = (self.plan[number].fault == ended, &self.certificates) {
            let renewed = certificates.renew(&self.roster.of(self.plan[number].region));
            self.effects.add(number, renewed);
        }
        if let Some(answer) = self.named.answered.remove(&number) {
            for lifted in self.named.answers.lift(Some(answer)) {
                self.effects.add(number, lifted.answered);
            }
        }
    }
}
