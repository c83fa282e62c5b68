//! Puts the faults of a scenario into a running cluster of processes, and lifts them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use keyrum_control::faults::{self, FaultInjector, StoreFault, effect_count};
use keyrum_control::protocol::{Corruption, PowerLoss, Reply, Request};
use keyrum_control::{Failure, propagation};
use keyrum_node::output;
use keyrum_peers::NodeName;
use keyrum_peers::faults::Fault;
use keyrum_server::answers::Answers;
use keyrum_types::{NodeId, Region};
use tokio::time::{Instant, sleep};

use super::agenda::{Agenda, Turn};
use super::packets::{self, Addresses, Packets};
use super::processes;
use super::program_faults::{Down, ProgramFaults};

use super::watch::Observations;
use crate::dice::Dice;
use crate::experiment::FaultWindow;
use crate::scenario::{FaultKind, FaultPlan, Origin, Unsynced};
use crate::script::Order;
use crate::workload::recorder::Recorder;

/// How long a fault that cannot begin is tried again: a Region that has no leader soon gets one, and a node that
/// another fault has stopped comes back.
const PATIENCE: Duration = Duration::from_secs(10);
const TRY_EVERY: Duration = Duration::from_millis(100);

/// What ends a fault.
enum Undo {
    Lift {
        /// The numbers that the nodes know it by, as far as they make it themselves.
        held: Vec<u64>,
        /// Those nodes.
        holders: Vec<NodeName>,
        /// Whether packets are dropped for it.
        drops: bool,
        /// Nodes to be started again, which may have stopped for it.
        restart: Vec<NodeName>,
        /// The number of its fault at the endpoint.
        api: Option<u64>,
    },
    Restart(Vec<NodeName>),

    /// Give these power again.
    Power(PowerCut),
    Resume(NodeName),
    /// Start it again; if it does not come up, another takes its place.
    Replace(NodeName),
    /// Have what is behind custom key stores do all right again: the fault's number there.
    Outside(u64),
}

/// Nodes whose power is cut.
struct PowerCut {
    nodes: Vec<NodeName>,
    loss: PowerLoss,
    /// How many changes they lost; `None` if their power goes at a sync that may not have come.
    undone: Option<u64>,
}

/// Puts faults in force and lifts them.
pub(super) struct ScenarioInjector {
    data: PathBuf,

    recorder: Recorder,
    seen: Observations,
    /// What clients are answered, where they make their calls.
    answers: Arc<Answers>,
    /// What cuts nodes off from each other, if they do not do that themselves.
    packets: Option<Rc<Packets>>,
    noticed: ProgramFaults,
    windows: Vec<FaultWindow>,
    /// Those in force: by number, with their place among the windows.
    in_force: BTreeMap<usize, (usize, Undo)>,
    /// Of how writes are torn.
    dice: Dice,
    seed: u64,
    /// Nodes that did not start after a power loss, and what they said.
    broken: Vec<String>,

    /// The places of the windows of power losses.
    power_losses: BTreeSet<usize>,
}

impl ScenarioInjector {
    pub(super) fn new(
        data: PathBuf,
        recorder: Recorder,
        (seen, noticed): (Observations, ProgramFaults),
        answers: Arc<Answers>,
        packets: Option<Rc<Packets>>,
        seed: u64,
    ) -> Self {
        Self {
            data,
            recorder,
            seen,
            answers,
            packets,
            noticed,
            windows: Vec::new(),
            in_force: BTreeMap::new(),
            dice: Dice::new(seed, "torn writes"),
            seed,
            broken: Vec::new(),

            power_losses: BTreeSet::new(),
        }
    }

    /// What a power loss left that no start gets over.
    pub(super) fn broken(&self) -> Option<String> {
        (!self.broken.is_empty()).then(|| self.broken.join("; "))
    }

    /// Returns whether any random fault took effect.
    pub(super) fn has_random_effect(&self) -> bool {
        self.windows
            .iter()
            .any(|window| !window.scheduled && window.effects > Some(0))
    }

    /// What went wrong, and when.
    pub(super) fn take(&mut self) -> Vec<FaultWindow> {
        // A power loss stops its nodes even if they have nothing unsynced, so only one of them must lose writes.
        let has_lost_writes = self
            .power_losses
            .iter()
            .any(|place| self.windows[*place].effects > Some(0));
        for (place, window) in self.windows.iter_mut().enumerate() {
            let is_optional =
                !window.scheduled || has_lost_writes && self.power_losses.contains(&place);
            if is_optional && window.effects == Some(0) {
                // Chance put it where it met nothing, which is nobody's failure.
                window.effects = None;
                window.what += ", which had no effect";
            }
        }
        std::mem::take(&mut self.windows)
    }

    /// Has the next fault begin or end. One that begins late lasts as long as it should all the same.
    pub(super) async fn turn(
        &mut self,
        agenda: &mut Agenda,
        now: impl Fn() -> Duration,
    ) -> Result<(), Failure> {
        match agenda.turns.pop_first() {
            Some((_, Turn::Begin(number))) => {
                let fault = &agenda.plan[number];
                if agenda.must_wait(number, self.in_force.keys().copied()) {
                    agenda
                        .turns
                        .insert((now() + TRY_EVERY, Turn::Begin(number)));
                    return Ok(());
                }
                let first = *agenda.tried.entry(number).or_insert_with(&now);
                let may_wait = now().saturating_sub(first) < PATIENCE;
                let has_begun = match self.begin(number, fault).await {
                    Ok(()) => true,
                    Err(_) if may_wait => false,
                    Err(failure) => {
                        output::remark(&format!("could not inject {fault}: {failure}"));
                        let window = fault.window(self.recorder.now_us());
                        let (effects, until_us, skipped) =
                            (Some(0), Some(window.from_us), Some(failure.to_string()));
                        self.windows.push(FaultWindow {
                            effects,
                            until_us,
                            skipped,
                            ..window
                        });
                        true
                    }
                };
                let next = match (has_begun, fault.lasts) {
                    (false, _) => Some((now() + TRY_EVERY, Turn::Begin(number))),
                    (true, Some(lasts)) => Some((now() + lasts, Turn::End(number))),
                    (true, None) => None,
                };
                agenda.turns.extend(next);
            }
            Some((_, Turn::End(number))) => self.end_or_tell(number).await,
            None => {}
        }
        Ok(())
    }

    /// Carries out an order of the script.
    pub(super) async fn obey(
        &mut self,
        order: Order,
        agenda: &mut Agenda,
        now: impl Fn() -> Duration,
    ) -> Result<usize, Failure> {
        match order {
            Order::Inject(fault) => {
                let number = agenda.plan.len();
                self.begin(number, &fault).await?;
                agenda
                    .turns
                    .extend(fault.lasts.map(|lasts| (now() + lasts, Turn::End(number))));
                agenda.plan.push(*fault);
                return Ok(number);
            }
            Order::Heal(only) => {
                let is_healed = |number: &usize| {
                    agenda.plan[*number].origin == Origin::Script
                        && only.is_none_or(|only| only == *number)
                };
                for number in Vec::from_iter(self.in_force.keys().copied().filter(is_healed)) {
                    self.end_or_tell(number).await;
                }
            }
            Order::Settle => propagation::settle(&processes::injector(&self.data)?).await?,
            Order::Await(..) | Order::Inspect(_) => {
                unreachable!("the parser accepts these only for a simulation")
            }
        }
        Ok(0)
    }

    /// Lifts what others have left in force, and starts and resumes what they have stopped. Whether there was
    /// anything.
    pub(super) async fn heal_what_is_left(&mut self) -> Result<bool, Failure> {
        let healed = faults::heal(&processes::injector(&self.data)?, None).await?;
        self.broken.extend(healed.failed);
        Ok(!healed.done.is_empty())
    }

    /// Ends all that are in force.
    pub(super) async fn lift_all(&mut self) {
        while let Some(number) = self.in_force.keys().next().copied() {
            self.end_or_tell(number).await;
        }
    }

    /// Ends a fault. One that leaves something broken is no reason to lose what was seen: it is told as such.
    async fn end_or_tell(&mut self, number: usize) {
        if !self.in_force.contains_key(&number) {
            return;
        }
        if let Err(failure) = self.end(number).await {
            output::remark(&format!(
                "the cluster did not fully recover after a fault was cleared: {failure}"
            ));
            self.broken.push(failure.to_string());
        }
        self.seen.lifted(self.recorder.now_us());
    }

    /// Injects a fault. An error leaves nothing of it in place.
    async fn begin(&mut self, number: usize, fault: &FaultPlan) -> Result<(), Failure> {
        let (injector, region) = (processes::injector(&self.data)?, fault.region());
        let members: Vec<NodeId> = injector.of(&region).iter().map(|node| node.id).collect();
        let fault = fault.aim(&members, self.seen.leader(region.as_str()))?;
        self.end_with_processes(&fault).await;
        let mut window = fault.window(self.recorder.now_us());
        match self.inflict(number, &injector, &fault).await? {
            Some(undo) => {
                let stopped = match &undo {
                    Undo::Restart(nodes) => &nodes[..],
                    Undo::Resume(node) | Undo::Replace(node) => std::slice::from_ref(node),
                    Undo::Power(cut) => &cut.nodes[..],
                    Undo::Lift { .. } | Undo::Outside(_) => &[],
                };
                // A script's next line may ask for the leader sooner than the next poll.
                stopped
                    .iter()
                    .for_each(|node| self.seen.note(node, None, self.recorder.now_us()));
                window.effects = (!stopped.is_empty()).then_some(1);
                if let Undo::Power(cut) = &undo {
                    window.effects = cut.undone;
                    self.power_losses.insert(self.windows.len());
                }
                self.in_force.insert(number, (self.windows.len(), undo));
            }
            None => {
                let now_us = self.recorder.now_us();
                (window.effects, window.until_us) = (Some(1), Some(now_us));
                self.seen.lifted(now_us);
            }
        }
        self.windows.push(window);
        Ok(())
    }

    /// Ends the faults that are held only by processes that `kill` is about to stop. They would otherwise vanish with
    /// their effect counts, while the history still showed them as active.
    async fn end_with_processes(&mut self, kill: &FaultPlan) {
        use FaultKind as K;
        if !matches!(
            kill.kind,
            K::Crash | K::Blackout | K::BitFlip | K::Tear | K::LostWrites | K::TornWrites
        ) {
            return;
        }
        let is_killed = |node: &NodeName| {
            node.region == kill.region() && kill.node_id().is_none_or(|id| id == node.id)
        };
        let mut ended = Vec::new();
        for (number, (place, undo)) in &self.in_force {
            if let Undo::Lift {
                held,
                holders,
                drops,
                restart,
                api,
            } = undo
                && !held.is_empty()
                && restart.is_empty()
                && holders.iter().any(is_killed)
            {
                let what = &mut self.windows[*place].what;
                output::remark(&format!(
                    "killing a node also clears its part of this fault: {what}"
                ));
                *what += ", until a kill cleared it";
                let is_whole = holders.iter().all(is_killed) && !drops && api.is_none();
                if !is_whole {
                    *what += " on some nodes";
                }
                ended.extend(is_whole.then_some(*number));
            }
        }
        for number in ended {
            self.end_or_tell(number).await;
        }
    }

    /// `None`: it is done at once, and there is nothing to lift.
    async fn inflict(
        &mut self,
        number: usize,
        injector: &FaultInjector,
        fault: &FaultPlan,
    ) -> Result<Option<Undo>, Failure> {
        if let Some(dark) = self.cut_power(injector, fault).await? {
            return Ok(Some(Undo::Power(dark)));
        }
        if let FaultKind::Store(what) = fault.kind {
            let held = injector.number_for(&[]).await?;
            self.noticed.lab_puts(held);
            let trouble = what.trouble(fault.latency.unwrap_or_default());
            injector.stores.put(held, &trouble, None, None)?;
            return Ok(Some(Undo::Outside(held)));
        }
        let region = fault.region();
        let named = |id| NodeName {
            region: region.clone(),
            id,
        };
        let node = named(fault.node_id().unwrap_or_default());
        match fault.kind {
            FaultKind::Crash => {
                self.ask(|node| Request::Kill { node, for_ms: None }, &node)
                    .await?;
                return Ok(Some(Undo::Restart(vec![node])));
            }
            FaultKind::Blackout => {
                let nodes = injector.of(&region);
                for (nth, node) in nodes.iter().enumerate() {
                    let kill = |node| Request::Kill { node, for_ms: None };
                    if let Err(failure) = self.ask(kill, node).await {
                        // All or none.
                        for killed in &nodes[..nth] {
                            self.ask(|node| Request::Restart { node }, killed).await?;
                        }
                        return Err(failure);
                    }
                }
                return Ok(Some(Undo::Restart(nodes)));
            }
            FaultKind::Pause => {
                self.ask(|node| Request::Pause { node, for_ms: None }, &node)
                    .await?;
                return Ok(Some(Undo::Resume(node)));
            }
            FaultKind::BitFlip | FaultKind::Tear => {
                self.ask(|node| Request::Kill { node, for_ms: None }, &node)
                    .await?;
                let flip = |node| Request::Damage {
                    node,
                    harm: match fault.kind {
                        FaultKind::Tear => Corruption::Tear,
                        _ => Corruption::Flip,
                    },
                    file: "journal".to_owned(),
                };
                if let Err(failure) = self.ask(flip, &node).await {
                    self.ask(|node| Request::Restart { node }, &node).await?;
                    return Err(failure);
                }
                return Ok(Some(Undo::Replace(node)));
            }
            FaultKind::MemberAdded => {
                let node = next_node(injector, &region);
                self.ask(|node| Request::Add { node }, &node).await?;
                return Ok(None);
            }
            FaultKind::MemberRemoved => {
                self.ask(|node| Request::Remove { node }, &node).await?;
                return Ok(None);
            }
            FaultKind::TimePasses => {
                let (by_ms, leader) = (fault.advance_ms(), self.seen.leader(region.as_str()));
                let leader = named(leader.ok_or("the Region has no leader")?);
                self.noticed.lab_moves_clock(region.as_str(), by_ms);
                injector.nodes[&leader].advance_clock(by_ms).await?;
                return Ok(None);
            }
            _ => {}
        }
        let faults = fault.node_faults(&Vec::from_iter(injector.nodes.keys().cloned()))?;
        let restart = Vec::from_iter(
            faults
                .iter()
                .any(|(_, fault)| fault.stops_node())
                .then_some(node),
        );
        let holders = faults.iter().map(|(node, _)| node.clone()).collect();
        let (drops, held) = self.put(number, faults, injector).await?;
        let mut api = None;
        if let Some(mut order) = fault.api_fault(0, self.seed)? {
            order.number = injector.number_for(&[]).await?;
            let number = self.answers.put(order)?;
            self.noticed.lab_puts(number);
            api = Some(number);
        }
        Ok(Some(Undo::Lift {
            held,
            holders,
            drops,
            restart,
            api,
        }))
    }

    /// Puts faults in force, all or none: whether packets are dropped for them, and the number that
    /// the nodes know the rest by.
    async fn put(
        &self,
        number: usize,
        faults: Vec<(NodeName, Fault)>,
        injector: &FaultInjector,
    ) -> Result<(bool, Vec<u64>), Failure> {
        let (dropping, holding): (Vec<_>, Vec<_>) = faults
            .into_iter()
            .partition(|(_, fault)| self.packets.is_some() && packets::carry(fault));
        let mut held = Vec::new();
        for part in one_a_node(holding) {
            let put = async {
                let number = injector.number_for(&part).await?;
                self.noticed.lab_puts(number);
                injector.put(number, &part, None).await?;
                Ok::<_, Failure>(number)
            };
            match put.await {
                Ok(number) => held.push(number),
                Err(trouble) => {
                    lift(injector, &held).await;
                    return Err(trouble);
                }
            }
        }
        let Some(packets) = self.packets.as_ref().filter(|_| !dropping.is_empty()) else {
            return Ok((false, held));
        };
        let nodes = Addresses::find(&self.data)?;
        if let Err(failure) = packets.begin(number, &dropping, &nodes).await {
            lift(injector, &held).await;
            return Err(failure);
        }
        Ok((true, held))
    }

    /// Takes power away, if the fault is one that loses what was not synced.
    async fn cut_power(
        &mut self,
        injector: &FaultInjector,
        fault: &FaultPlan,
    ) -> Result<Option<PowerCut>, Failure> {
        let torn = match (fault.kind, fault.unsynced) {
            (FaultKind::LostWrites, _) | (_, Some(Unsynced::Lost)) => false,
            (FaultKind::TornWrites, _) | (_, Some(Unsynced::Torn)) => true,
            _ => return Ok(None),
        };
        let mut nodes = injector.of(&fault.region());
        nodes.retain(|node| fault.node_id().is_none_or(|id| id == node.id));
        let at_sync = matches!(fault.kind, FaultKind::LostWrites | FaultKind::TornWrites);
        let loss = PowerLoss {
            torn_by: torn.then(|| self.dice.between(1, u64::from(u32::MAX)) as u32),
            after_syncs: at_sync.then(|| fault.after_syncs.unwrap_or(0)),
        };
        let undone = self.dark(&nodes, loss).await?;
        Ok(Some(PowerCut {
            nodes,
            loss,
            undone,
        }))
    }

    /// Has nodes lose their power. How many changes they lost, once they have ended.
    async fn dark(&self, nodes: &[NodeName], loss: PowerLoss) -> Result<Option<u64>, Failure> {
        let nodes: BTreeSet<String> = nodes.iter().map(NodeName::to_string).collect();
        for node in &nodes {
            self.noticed.lab_stops(node, Down::Killed);
        }
        match processes::request(&self.data, Request::CutPower { nodes, loss }).await? {
            Reply::Dark { undone } => Ok(Some(undone)),
            Reply::Failed(why) => Err(why.into()),
            _ => Ok(None),
        }
    }

    async fn end(&mut self, number: usize) -> Result<(), Failure> {
        let Some((place, undo)) = self.in_force.remove(&number) else {
            return Ok(());
        };
        let again = |node| Request::Restart { node };
        let numbers = match &undo {
            Undo::Lift { held, api, .. } => held.iter().chain(api).copied().collect(),
            Undo::Outside(number) => vec![*number],
            _ => Vec::new(),
        };
        match undo {
            Undo::Lift {
                held,
                drops,
                restart,
                api,
                ..
            } => {
                let lifted = api
                    .into_iter()
                    .flat_map(|number| self.answers.lift(Some(number)));
                let mut sum = lifted.map(|fault| fault.answered).sum();
                if let Some(packets) = self.packets.as_ref().filter(|_| drops) {
                    sum += packets.lift(number).await?;
                }
                if !held.is_empty() {
                    sum += lift(&processes::injector(&self.data)?, &held).await;
                }
                let stopped = !restart.is_empty();
                // A node that stopped for a fault cannot tell how often it took effect.
                self.windows[place].effects = Some(if stopped { 1.max(sum) } else { sum });
                for node in self.left_of(restart)? {
                    self.ask(again, &node).await?;
                }
            }
            Undo::Restart(nodes) => {
                for node in self.left_of(nodes)? {
                    self.ask(again, &node).await?;
                }
            }
            Undo::Power(mut dark) => {
                dark.nodes = self.left_of(dark.nodes)?;
                if dark.undone.is_none() {
                    // A sync that never came takes no power: it goes now.
                    let now = PowerLoss {
                        after_syncs: None,
                        ..dark.loss
                    };
                    self.windows[place].effects = self.dark(&dark.nodes, now).await?;
                }
                for node in dark.nodes {
                    if let Err(refused) = self.ask(again, &node).await {
                        output::remark(&format!(
                            "{node} failed to restart after the power loss: {refused}"
                        ));
                        self.broken.push(refused.to_string());
                    }
                }
            }
            Undo::Resume(node) => {
                for node in self.left_of(vec![node])? {
                    self.ask(|node| Request::Resume { node }, &node).await?;
                }
            }
            Undo::Replace(node) => self.replace(&node).await?,
            Undo::Outside(held) => {
                let lifted = processes::injector(&self.data)?.stores.clear(Some(held))?;
                let calls = lifted.iter().map(StoreFault::calls).sum();
                self.windows[place].effects = Some(calls);
            }
        }
        self.noticed.lab_cleared(&numbers);
        self.windows[place].until_us = Some(self.recorder.now_us());
        Ok(())
    }

    /// Those of these nodes that no other fault has taken out of their group meanwhile, or still keeps down.
    fn left_of(&self, mut nodes: Vec<NodeName>) -> Result<Vec<NodeName>, Failure> {
        let injector = processes::injector(&self.data)?;
        let is_kept_down = |node: &NodeName| {
            self.in_force.values().any(|(_, undo)| match undo {
                Undo::Restart(nodes) | Undo::Power(PowerCut { nodes, .. }) => nodes.contains(node),
                _ => false,
            })
        };
        nodes.retain(|node| injector.nodes.contains_key(node) && !is_kept_down(node));
        Ok(nodes)
    }

    /// Starts a node again whose disk was damaged. One that refuses is replaced.
    async fn replace(&self, node: &NodeName) -> Result<(), Failure> {
        let again = self.ask(|node| Request::Restart { node }, node).await;
        let Err(refused) = again else { return Ok(()) };
        output::remark(&format!(
            "replacing {node}, which failed to restart: {refused}"
        ));
        let injector = processes::injector(&self.data)?;
        self.ask_patiently(|node| Request::Remove { node }, node)
            .await?;
        let next = next_node(&injector, &node.region);
        self.ask_patiently(|node| Request::Add { node }, &next)
            .await
    }

    /// Asks for a change of members, which takes a leader: until there is one.
    async fn ask_patiently(
        &self,
        request: impl Fn(String) -> Request,
        node: &NodeName,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.ask(&request, node).await {
                Err(_) if Instant::now() < deadline => sleep(TRY_EVERY).await,
                asked => return asked,
            }
        }
    }

    async fn ask(
        &self,
        request: impl FnOnce(String) -> Request,
        node: &NodeName,
    ) -> Result<(), Failure> {
        let request = request(node.to_string());
        match &request {
            Request::Kill { node, .. } => self.noticed.lab_stops(node, Down::Killed),
            Request::Pause { node, .. } => self.noticed.lab_stops(node, Down::Paused),
            _ => {}
        }
        processes::request(&self.data, request)
            .await?
            .into_message()?;
        Ok(())
    }
}

/// Faults of which no two are of one node: a node knows one fault by a number.
fn one_a_node(faults: Vec<(NodeName, Fault)>) -> Vec<Vec<(NodeName, Fault)>> {
    let mut parts: Vec<Vec<(NodeName, Fault)>> = Vec::new();
    for (node, fault) in faults {
        let has = |part: &&mut Vec<(NodeName, Fault)>| part.iter().all(|(other, _)| *other != node);
        match parts.iter_mut().find(has) {
            Some(part) => part.push((node, fault)),
            None => parts.push(vec![(node, fault)]),
        }
    }
    parts
}

/// Lifts faults by their numbers, and tells how often they took effect.
async fn lift(injector: &FaultInjector, numbers: &[u64]) -> u64 {
    let mut sum = 0;
    for number in numbers {
        let told = injector.clear(Some(*number)).await;
        let effects = told.values().flatten().flatten();
        sum += effects
            .map(|fault| effect_count(&fault.effects))
            .sum::<u64>();
    }
    sum
}

/// Returns the node that a Region gets next.
fn next_node(injector: &FaultInjector, region: &Region) -> NodeName {
    let ids = injector.of(region).into_iter().map(|node| node.id);
    NodeName {
        region: region.clone(),
        id: ids.max().unwrap_or(0) + 1,
    }
}
