//! One run, from start to verdict.

mod cross_region;
mod damage;
mod disaster;
mod domain_key;
mod final_checks;
mod inject;
mod members;
mod named;
mod recording;
mod service;
mod setup;
mod triggers;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;

use keyrum_lab::checks::exercised::Figures;
use keyrum_lab::checks::healed::{Member, Recovery};
use keyrum_lab::checks::history::NodeHistory;
use keyrum_lab::checks::{Finding, healed, no_self_stop};
use keyrum_lab::dice::Dice;
use keyrum_lab::experiment::{Experiment, Holds, Judgement, Status};
use keyrum_lab::judge;
use keyrum_lab::measure::Measurements;
use keyrum_lab::scenario::Scenario;
use keyrum_lab::workload::api::Directory;
use keyrum_lab::workload::{Phase, Progress};
use keyrum_store::SimDisk;
use keyrum_types::{LogIndex, NodeId, planted};
use turmoil::Sim;

use crate::certificates::Certificates;
use crate::effects::Effects;
use crate::faults::Planned;
use crate::links::Links;
use crate::network::Wires;
use crate::node::{End, Machine};
use crate::place::{self, Place, Roster};
use crate::plant::Plant;
use crate::scenario_plan;
use crate::seed::Time;
use crate::session::Book;
use crate::stores::{self, Outside};
use crate::trace::{Ear, Trace};
use crate::{CAN_RUN, NODES_MAX, REGIONS_MAX, SimOptions, Verdict};
use cross_region::{UnderWay, Watched};
use damage::Damaged;
use inject::Jumping;
use members::Changes;
use recording::Recording;
use setup::Cast;

/// Simulated time a step, in milliseconds. Messages arrive at the beginning of one.
pub(crate) const STEP_MS: u64 = 2;

/// When random faults may begin: the group has found a leader long before.
pub(crate) const FAULTS_FROM_MS: u64 = 3_000;

/// How long the groups may take to heal once every fault is lifted: a client's call under way ends
/// within 9 s, and another 5 s later it is carried out or not; an election, catching up, and what
/// Regions have to tell each other take a few.
const HEAL_MS_MAX: u64 = 25_000;

/// How long clients may take for their last looks.
const LOOK_MS_MAX: u64 = 60_000;

/// How many of a scenario's settling allowances are added to that: the last looks are many calls in sequence.
const LOOK_ALLOWANCES: u64 = 20;

/// How often the run looks whether the groups have leaders, and have healed.
const LOOK_EVERY_MS: u64 = 50;

/// Shortest stretch of faults without a scenario: both certain ones fit in.
const MINUTES_MIN: f64 = 0.25;

/// The name under which a report shows the checks on the nodes' internal state.
const INVARIANTS: &str = "invariants";

/// Names the checks that only a whole run can make.
pub(crate) const RUN: &str = "run";

/// Runs a simulation. Panics in the code under test are findings.
///
/// Deterministic for the first run of a process only. Panics unless it [can be run](crate::CAN_RUN).
pub fn run(options: SimOptions) -> Verdict {
    play(options, false).0
}

/// Like [`run`], and also returns the experiment, with the messages in flight for the report's replay.
pub fn record(options: SimOptions) -> (Verdict, Experiment) {
    play(options, true)
}

fn play(options: SimOptions, animated: bool) -> (Verdict, Experiment) {
    if !CAN_RUN {
        panic!("the simulation is deterministic only when built with `--cfg tokio_unstable`");
    }
    let SimOptions {
        seed,
        minutes,
        regions,
        nodes,
        scenario,
        trace,
        plant,
        faults,
        workloads,
        measure,
        disaster,
    } = options;
    let (name, scenario) = scenario.unzip();
    let topology = scenario.as_ref().map(|scenario| &scenario.topology);
    let regions = topology.map_or(regions, |topology| topology.regions().len());
    let nodes = topology.map_or(nodes, |topology| topology.nodes());
    let regions = regions.clamp(1, REGIONS_MAX);
    let nodes = nodes.clamp(1, NODES_MAX);
    let mut workloads = workloads;
    if let Some(scenario) = &scenario {
        workloads.extend(scenario_plan::workloads(scenario));
    }
    workloads.extend(stores::usual_client(seed, scenario.as_ref()));
    let time = Time::default();
    let trace = Trace::new(time.clone(), trace);
    let minutes = match minutes.is_finite() {
        true if scenario.is_some() => minutes,
        true => minutes.max(MINUTES_MIN),
        false => MINUTES_MIN,
    };
    let mut verdict = Verdict {
        seed,
        minutes,
        regions,
        nodes,
        scenario: name,
        settings: scenario
            .iter()
            .flat_map(|scenario| &scenario.overrides)
            .map(ToString::to_string)
            .collect(),
        disaster,
        status: Status::Failed,
        measurements: None,
        plan: Vec::new(),
        faults: faults.clone(),
        findings: Vec::new(),
        figures: Figures::default(),
        trace: (0, 0),
        healed_after_ms: None,
        simulated_ms: 0,
    };
    let switches = plant.map(Plant::switches).unwrap_or_default();
    let _planted = planted::plant(&switches);
    if _planted.is_none() && !switches.is_empty() {
        let what = "planted bugs are available only in debug builds; build without --release";
        verdict.findings.push(Finding::new(RUN, what));
        return (verdict, Experiment::default());
    }
    let ear = Ear(trace.messages());
    let mut experiment = Experiment::default();
    let simulate = || {
        let cast = Cast {
            seed,
            regions,
            nodes,
            scenario: scenario.as_ref(),
            minutes,
            time: &time,
            trace: &trace,
            plant,
            faults: faults.as_ref(),
            workloads: &workloads,
            animated,
        };
        experiment = simulate(&mut verdict, &cast);
    };
    let ended = tracing::subscriber::with_default(ear, || catch_unwind(AssertUnwindSafe(simulate)));
    if let Err(panic) = ended {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let text = text.unwrap_or_else(|| "no message".to_owned());
        verdict
            .findings
            .push(Finding::new(RUN, format_args!("the code panicked: {text}")));
    }
    experiment.judgements.push(Judgement::of(
        INVARIANTS,
        std::mem::take(&mut verdict.findings),
    ));
    experiment
        .judgements
        .extend(scenario.as_ref().and_then(Scenario::unreachable_faults));
    let mut expected = scenario
        .as_ref()
        .map(Scenario::expected)
        .unwrap_or_default();
    // The invariants include these checks.
    expected.retain(|name, holds| {
        *holds != Holds::True || !judge::LIVE_CHECKS.contains(&name.as_str())
    });
    judge::judge(&mut experiment, expected);
    verdict.simulated_ms = time.ms();
    for finding in experiment.conclusion().reasons {
        trace.line("verdict", finding);
    }
    match trace.finish() {
        Ok(written) => verdict.trace = written,
        Err(error) => {
            let finding = Finding::new(RUN, format_args!("cannot write the trace: {error}"));
            experiment
                .judgements
                .push(Judgement::of("trace", vec![finding]));
        }
    }
    let conclusion = experiment.conclusion();
    experiment.status = Some(conclusion.status);
    (verdict.status, verdict.findings) = (conclusion.status, conclusion.reasons);
    verdict.measurements = measure.then(|| Measurements::of(&experiment));
    experiment.title = match &scenario {
        Some(scenario) => format!("{}, seed {seed}, simulated", scenario.title),
        None => format!("Seed {seed}, simulated"),
    };
    if let Some(scenario) = &scenario {
        experiment.about.clone_from(&scenario.about);
    }
    experiment.replay = verdict.replay();
    (verdict, experiment)
}

fn simulate(verdict: &mut Verdict, cast: &Cast<'_>) -> Experiment {
    let mut run = Run::new(cast);
    verdict.plan = run.plan.iter().map(ToString::to_string).collect();
    let ended = run.course();
    if let Err(finding) = ended {
        run.findings.push(finding);
    }
    let mut experiment = run.take_experiment();
    if let Some(disaster) = verdict.disaster.filter(|_| run.findings.is_empty()) {
        let survived = run.survive(disaster, cast.seed);
        run.findings.extend(survived.err());
    }
    run.sum_up(verdict, &mut experiment);
    experiment
}

/// What happens at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Turn {
    Begin,
    End,
}

pub(crate) struct Run {
    pub(crate) sim: Sim<'static>,
    pub(crate) time: Time,
    pub(crate) trace: Trace,
    pub(crate) wires: Arc<Wires>,
    pub(crate) machines: Vec<Rc<Machine>>,
    pub(crate) books: Vec<Rc<RefCell<Book>>>,
    /// How many times as long as usual clients of families pause.
    pub(crate) families_pace: u64,
    pub(crate) phase: Rc<Cell<Phase>>,
    pub(crate) plan: Vec<Planned>,
    /// The faults that began, by number.
    pub(crate) begun: BTreeSet<usize>,
    /// By time; the number is the fault's in the plan.
    pub(crate) agenda: BTreeSet<(u64, usize, Turn)>,
    /// Faults whose time has come and that wait for an event.
    pub(crate) armed: Vec<usize>,
    pub(crate) faults_until_ms: u64,
    /// Extra time to heal for a cluster with long timeouts or slow links.
    pub(crate) settling_allowance_ms: u64,
    /// The members that workloads call.
    pub(crate) directory: Rc<Directory>,
    pub(crate) founders: NodeId,
    /// What is to happen if it is not the usual.
    pub(crate) scenario: Option<Scenario>,
    pub(crate) links: Links,
    pub(crate) effects: Effects,
    /// The nodes of all Regions, as of now.
    pub(crate) roster: Roster,
    /// The machines, for clients that look who leads.
    pub(crate) fleet: Rc<RefCell<Vec<Rc<Machine>>>>,
    /// Each Region's changes of nodes.
    pub(crate) changes: Vec<Changes>,
    /// What nodes told that are gone.
    pub(crate) archive: Vec<Vec<NodeHistory>>,
    /// Disks in which a bit has flipped.
    pub(crate) damaged: BTreeMap<Place, Damaged>,
    /// Copies of disks that are to be put back, by fault.
    pub(crate) copies: BTreeMap<usize, (Place, SimDisk)>,
    /// Machines whose disk is slow, by fault.
    pub(crate) slow: BTreeMap<usize, Place>,
    /// Clocks that jump, by fault.
    pub(crate) jumping: BTreeMap<usize, Jumping>,
    /// Faults that come only where they are named.
    pub(crate) named: named::InForce,
    /// What is behind custom key stores, if there are any.
    pub(crate) outside: Option<Outside>,
    pub(crate) certificates: Option<Rc<Certificates>>,
    pub(crate) dice: Dice,
    pub(crate) plant: Option<Plant>,
    /// When a planted bug between Regions may show next.
    pub(crate) sow_from_ms: u64,
    /// Machines that are down, and by which fault.
    pub(crate) down: BTreeMap<Place, usize>,
    /// Machines whose disk fails, and by which fault: their nodes may stop.
    pub(crate) failing: BTreeMap<Place, usize>,
    /// Each Region's.
    pub(crate) watched: Vec<Watched>,
    /// What cuts between Regions found under way, by fault.
    pub(crate) held: Vec<(usize, UnderWay)>,
    pub(crate) figures: Figures,
    pub(crate) findings: Vec<Finding>,
    pub(crate) recovery: Recovery,
    /// Whether the cluster came to rest after the faults.
    pub(crate) has_healed: bool,
    pub(crate) recording: Recording,
    /// The names of the workloads, and how far their clients have come.
    pub(crate) workloads: Vec<String>,
    pub(crate) workers: Vec<Rc<Progress>>,
}

impl Run {
    /// Begins and ends faults whose time has come.
    fn take_turns(&mut self) {
        while let Some((at_ms, number, turn)) = self.agenda.pop_first() {
            if at_ms > self.time.ms() {
                self.agenda.insert((at_ms, number, turn));
                break;
            }
            match (turn, self.plan[number].trigger) {
                (Turn::Begin, None) => self.begin(number),
                (Turn::Begin, Some(trigger)) => self.arm(number, trigger.event),
                (Turn::End, _) => self.end(number),
            }
        }
    }

    /// The whole course of a run, up to the first thing that makes going on pointless.
    fn course(&mut self) -> Result<(), Finding> {
        while self.time.ms() < self.faults_until_ms {
            self.take_turns();
            self.step()?;
        }
        // What would have ended in the last step, too.
        while let Some((_, number, turn)) = self.agenda.pop_first() {
            if matches!(turn, Turn::End) && self.begun.contains(&number) {
                self.end(number);
            }
        }
        self.armed.clear();
        self.trace.line("run", "every fault is lifted");
        self.phase.set(Phase::Rest);
        let mut unhealed = Ok(());
        let deadline = self.time.ms() + HEAL_MS_MAX + self.settling_allowance_ms;
        while self.time.ms() < deadline {
            self.step()?;
            if self.time.ms().is_multiple_of(LOOK_EVERY_MS) {
                unhealed = self.healed();
                if unhealed.is_ok() {
                    break;
                }
            }
        }
        unhealed?;
        self.has_healed = true;
        self.trace.line("run", "the group has healed");
        self.phase.set(Phase::Look);
        let deadline = self.time.ms() + LOOK_MS_MAX + self.settling_allowance_ms * LOOK_ALLOWANCES;
        let looked = |run: &Self| {
            run.books.iter().all(|book| book.borrow().looked)
                && run.workers.iter().all(|worker| worker.looked.get())
        };
        while !looked(self) {
            if self.time.ms() > deadline {
                return Err(Finding::new(
                    "healed",
                    "the clients did not finish their final checks in time",
                ));
            }
            self.step()?;
        }
        self.check_state();
        Ok(())
    }

    /// Moves simulated time on by one step.
    fn advance(&mut self) -> Result<(), Finding> {
        if self.time.ms().is_multiple_of(1000) {
            let counts = self.wires.counts();
            let sum = counts.sum.value();
            self.trace.line(
                "network",
                format_args!(
                    "{} segments, {} bytes, checksum {sum:016x}",
                    counts.segments, counts.bytes
                ),
            );
        }
        self.sim
            .step()
            .map_err(|error| Finding::new(RUN, format_args!("a simulated host failed: {error}")))?;
        self.time.set_ms(self.time.ms() + STEP_MS);
        Ok(())
    }

    /// Moves simulated time on, and looks at what that brought.
    fn step(&mut self) -> Result<(), Finding> {
        self.advance()?;
        self.jump();
        self.watch_nodes()?;
        self.note_feature_level();
        self.watch_damaged()?;
        self.watch_raft_events();
        self.watch_named()?;
        if self.time.ms().is_multiple_of(LOOK_EVERY_MS) {
            self.watch_service()?;
        }
        self.change_members();
        if self.recovery.is_pending() && self.members_rest().is_ok() {
            self.recovery
                .observe(self.time.ms() * 1_000, &self.members_by_region());
        }
        Ok(())
    }

    pub(crate) fn members_by_region(&self) -> Vec<Vec<Member>> {
        let mut regions = vec![Vec::new(); self.watched.len()];
        for machine in &self.machines {
            regions[machine.place.region].push(member(machine));
        }
        regions
    }

    fn watch_nodes(&mut self) -> Result<(), Finding> {
        let mut leader_changed = false;
        let mut moved_on = false;
        for machine in &self.machines {
            let place = machine.place;
            let host = place.host();
            let watched = &mut self.watched[place.region];
            let mut life = machine.life.borrow_mut();
            let flights = &self.wires.flights;
            flights.note_role(self.time.ms(), place, &life);
            let ended = life.ended.is_some();
            if let Some(live) = &mut life.running {
                // An error: the node is gone, and says so elsewhere.
                if live.leader.has_changed().unwrap_or(false) {
                    let leader = *live.leader.borrow_and_update();
                    self.trace.line(&host, format_args!("follows {leader:?}"));
                    let term = live.group.status().term;
                    self.recording.follows(place, term, leader);
                    leader_changed = true;
                }
                // What a disk that fails did not take was never told to anybody. A node on another disk
                // shows what is on that, until it notices.
                let exchanged = self.damaged.get(&place).is_some_and(Damaged::is_exchanged);
                if !ended && !exchanged && !self.failing.contains_key(&place) {
                    let noted = watched.ballots.note(place.node, live.group.ballot());
                    noted.map_err(|finding| in_region(place.region, finding))?;
                }
                if live.applied.has_changed().unwrap_or(false) {
                    let index = *live.applied.borrow_and_update();
                    let state = live.group.state();
                    let digest = state.digest();
                    self.trace
                        .line(&host, format_args!("applied {index}, digest {digest}"));
                    self.figures.last_index = self.figures.last_index.max(index);
                    watched.replicas.note(place.node, index, digest)?;
                    moved_on |= watched.advance(index, state);
                }
                // A disk that takes an entry's history no more leaves it applied without a word, and
                // its messages may have gone out: the entry is committed.
                if ended {
                    let status = live.group.status();
                    moved_on |= watched.advance(status.digest_index, live.group.state());
                }
            }
            let tampered = self.damaged.contains_key(&place) || self.failing.contains_key(&place);
            match &life.ended {
                Some(End::Refused(reason)) if !tampered => {
                    let what = format!("node {place} failed to start: {reason}");
                    return Err(Finding::new(RUN, what));
                }
                Some(End::Stopped(reason)) => no_self_stop::check(place, reason, tampered)?,
                _ => {}
            }
        }
        if leader_changed {
            (0..self.watched.len()).for_each(|region| self.note_leader(region));
        }
        if moved_on && self.has_families() {
            self.watch_families()?;
        }
        // A failed disk takes the machine along.
        let fallen: Vec<_> = self
            .failing
            .iter()
            .filter(|(node, _)| self.machine(**node).life.borrow().ended.is_some())
            .map(|(node, fault)| (*node, *fault))
            .collect();
        for (node, fault) in fallen {
            let sign = self.machine(node).life.borrow().ended.clone();
            self.trace.line(
                "fault",
                format_args!("#{fault} brought node {node} down: {sign:?}"),
            );
            self.crash(node, fault, self.loss_of(fault), false);
        }
        Ok(())
    }

    fn note_leader(&mut self, region: usize) {
        let mut votes: BTreeMap<NodeId, usize> = BTreeMap::new();
        let machines = self.machines.iter();
        for machine in machines.filter(|machine| machine.place.region == region) {
            let life = machine.life.borrow();
            if let Some(leader) = life.running.as_ref().and_then(|live| *live.leader.borrow()) {
                *votes.entry(leader).or_default() += 1;
            }
        }
        let majority = votes
            .into_iter()
            .find(|(_, count)| *count > self.roster.of(region).len() / 2);
        let known = &mut self.watched[region].leader;
        if let Some((node, _)) = majority
            && *known != Some(node)
        {
            self.figures.leader_changes += u64::from(known.is_some());
            *known = Some(node);
            let leader = Place { region, node };
            self.trace.line("run", format_args!("node {leader} leads"));
        }
    }

    fn healed(&self) -> Result<(), Finding> {
        if let Some(book) = self.books.iter().find(|book| !book.borrow().rests) {
            let calls = book.borrow().calls;
            return Err(Finding::new(
                "healed",
                format_args!("call #{calls} did not complete"),
            ));
        }
        if !self.workers.iter().all(|worker| worker.rests.get()) {
            return Err(Finding::new("healed", "a workload call did not complete"));
        }
        self.members_rest()?;
        for (region, members) in self.members_by_region().iter().enumerate() {
            healed::check(members).map_err(|finding| in_region(region, finding))?;
        }
        self.domain_keys_rest()?;
        match self.has_families() {
            true => self.families_rest(),
            false => Ok(()),
        }
    }
}

fn member(machine: &Machine) -> Member {
    let life = machine.life.borrow();
    let running = match (&life.ended, &life.running) {
        (Some(End::Refused(reason) | End::Stopped(reason)), _) => Err(reason.clone()),
        (None, None) => Err("the node has not started".to_owned()),
        (None, Some(_)) => Ok(()),
    };
    let (leader, log): (_, (Option<LogIndex>, Option<LogIndex>)) = match &life.running {
        None => (None, (None, None)),
        Some(live) => {
            let status = live.group.status();
            (status.leader, (status.last_log, status.applied))
        }
    };
    Member {
        node: machine.place.node,
        running,
        leader,
        log,
    }
}

/// Says which Region a finding is about.
pub(crate) fn in_region(region: usize, finding: Finding) -> Finding {
    let what = format_args!("{}: {}", place::region(region), finding.what);
    Finding::new(finding.check, what)
}
