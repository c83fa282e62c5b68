//! One simulated machine with a node on it: its disk, its clock, and its lives.

mod blueprint;
mod domain_key;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use keyrum_audit::MemoryTrail;
use keyrum_consensus::{Group, Timing};
use keyrum_crypto::{DomainKeyring, DomainKeys as _, FIRST_DOMAIN_KEY_VERSION, MemoryDomainKeys};
use keyrum_lab::scenario::Scenario;
use keyrum_node::assembly::Running;
use keyrum_runtime::{Slowness, TaskGroup};
use keyrum_service::Service;
use keyrum_state::Command;
use keyrum_store::SimDisk;
use keyrum_types::{Clock as _, LogIndex, NodeId};
use tokio::sync::{Notify, mpsc, watch};

use crate::STEP_MS;
use crate::certificates::Certificates;
use crate::effects::Effects;
use crate::network::Wires;
use crate::place::{self, Place, Roster};
use crate::raft_events::RaftEvents;
use crate::seed::{SeededEntropy, SimClock, Time};
use crate::stores::Outside;
use crate::trace::Trace;
use blueprint::LastStart;

/// A machine. It outlives its node's crashes.
pub(crate) struct Machine {
    pub(crate) place: Place,
    pub(crate) disk: RefCell<SimDisk>,
    /// Lives as long as the program: a run is all that one does.
    pub(crate) slowness: &'static Slowness,
    pub(crate) clock: SimClock,
    pub(crate) tasks: TaskGroup,
    /// Whether any of those ran in the last step. Otherwise nothing about the node has changed.
    pub(crate) has_run: Cell<bool>,
    /// Whether the machine is on while its node's process is not.
    pub(crate) is_killed: Cell<bool>,
    /// The time that its monotonic clock is to gain in the next step.
    gain_ms: (Cell<u64>, Notify),
    /// Whether it was there when its Region was founded.
    founder: bool,
    /// Whether it may still found it: not once it has lost what it had.
    pub(crate) founds: Cell<bool>,
    /// The file of the domain key; nodes share none, so that they have to ask each other. It loses
    /// nothing in a crash: what is written to it is synced.
    pub(crate) domain_keys: Arc<MemoryDomainKeys>,
    /// The record of the node's starts, which is beside its store on the same disk.
    pub(crate) last_start: RefCell<Arc<LastStart>>,
    /// The node's audit records.
    pub(crate) audit: RefCell<MemoryTrail>,
    pub(crate) life: RefCell<Life>,
    pub(crate) shape: Shape,
}

/// What all machines share.
#[derive(Clone)]
pub(crate) struct Shape {
    pub(crate) seed: u64,
    /// The nodes of all Regions, as of now.
    pub(crate) roster: Roster,
    /// How many nodes founded each Region.
    pub(crate) founders: NodeId,
    pub(crate) snapshot_every: u64,
    pub(crate) timing: Timing,
    /// The source of the nodes' other settings.
    pub(crate) scenario: Option<Rc<Scenario>>,
    pub(crate) time: Time,
    pub(crate) wires: Arc<Wires>,
    pub(crate) trace: Trace,
    pub(crate) effects: Effects,
    /// What is behind custom key stores, if there are any.
    pub(crate) outside: Option<Outside>,
    /// What protects links, if that is played.
    pub(crate) certificates: Option<Rc<Certificates>>,
}

/// What is known of the node's present life.
#[derive(Default)]
pub(crate) struct Life {
    /// Starts so far.
    pub(crate) boots: u64,
    /// The running node, and what changes in it.
    pub(crate) running: Option<Live>,
    /// Why it did not start, or stopped by itself.
    pub(crate) ended: Option<End>,
}

/// Why a node runs no more, without having crashed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum End {
    /// It did not start.
    Refused(String),
    /// It stopped by itself.
    Stopped(String),
}

/// A running node as the run watches it.
pub(crate) struct Live {
    pub(crate) group: Group,
    pub(crate) events: RaftEvents,
    pub(crate) applied: watch::Receiver<LogIndex>,
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    /// Has the node do something beside what clients ask of it.
    pub(crate) orders: mpsc::UnboundedSender<(Option<usize>, Order)>,
}

/// What the run asks of a node.
#[derive(Debug)]
pub(crate) enum Order {
    /// Moves the Region's clock ahead, as `keyrum clock advance` does.
    AdvanceClock { by_ms: u64 },
    /// Rotates the domain key, or destroys a version, as `keyrum domain-key` does.
    TurnDomainKey,
    /// Takes a snapshot.
    Snapshot,
    /// Takes one and forgets the log behind it.
    ForgetPast,
    /// Proposes a command of the Region's own, for a planted bug.
    Propose(Box<Command>),
}

impl Machine {
    /// One of the first nodes of its Region.
    pub(crate) fn new(place: Place, disk: SimDisk, shape: Shape) -> Rc<Self> {
        let first = first_domain_key(shape.seed, place.region);
        Self::with_keys(place, disk, shape, MemoryDomainKeys::of(&first), true)
    }

    /// A new one, to which the files with the domain key are copied from another.
    pub(crate) fn beside(&self, place: Place) -> Rc<Self> {
        let keys = MemoryDomainKeys::of(&self.kept_domain_key());
        Self::with_keys(place, SimDisk::new(), self.shape.clone(), keys, false)
    }

    fn with_keys(
        place: Place,
        disk: SimDisk,
        shape: Shape,
        domain_keys: MemoryDomainKeys,
        founder: bool,
    ) -> Rc<Self> {
        let clock = SimClock::new(shape.time.clone());
        Rc::new(Self {
            domain_keys: Arc::new(domain_keys),
            place,
            disk: RefCell::new(disk),
            slowness: Box::leak(Box::default()),
            clock,
            tasks: TaskGroup::default(),
            has_run: Cell::new(false),
            is_killed: Cell::new(false),
            gain_ms: Default::default(),
            founder,
            founds: Cell::new(founder),
            last_start: RefCell::default(),
            audit: RefCell::default(),
            life: RefCell::default(),
            shape,
        })
    }

    /// Replaces the whole disk. The record of starts goes with it, so only the node's peers can detect the loss.
    pub(crate) fn replace_disk(&self, disk: SimDisk) {
        self.disk.replace(disk);
        self.last_start.take();
        self.audit.take();
    }

    /// Whether the node runs and has not stopped by itself.
    pub(crate) fn runs(&self) -> bool {
        let life = self.life.borrow();
        life.running.is_some() && life.ended.is_none()
    }

    /// Makes the next step longer on the machine's monotonic clock.
    pub(crate) fn gain(&self, ms: u64) {
        self.gain_ms.0.set(self.gain_ms.0.get() + ms);
        self.gain_ms.1.notify_one();
    }

    /// Applies the gains. The clock is that of the host's runtime, so this must run there.
    pub(crate) async fn hasten(&self) {
        loop {
            self.gain_ms.1.notified().await;
            tokio::time::advance(Duration::from_millis(STEP_MS + self.gain_ms.0.take())).await;
        }
    }

    /// One life: starts the node and keeps it until it crashes. A node that stops by itself closes
    /// its listeners and stays down.
    pub(crate) async fn live(self: Rc<Self>) {
        let boot = {
            let mut life = self.life.borrow_mut();
            life.boots += 1;
            (life.running, life.ended) = (None, None);
            life.boots
        };
        let end = match self.start(boot).await {
            Err(reason) => End::Refused(reason),
            Ok(node) => {
                let service = node.service.clone();
                let group = service.group().clone();
                self.shape
                    .trace
                    .line(&self.place.host(), format_args!("is up, boot {boot}"));
                let (orders, ordered) = mpsc::unbounded_channel();
                // Also what it knows from the start is news: its vote may name the leader.
                let mut leader = group.leader();
                leader.mark_changed();
                self.life.borrow_mut().running = Some(Live {
                    applied: group.applied(),
                    events: RaftEvents::default(),
                    leader,
                    orders,
                    group: group.clone(),
                });
                let reason = tokio::select! {
                    reason = group.stopped() => reason,
                    () = self.obey(&service, ordered) => group.stopped().await,
                };
                End::Stopped(reason.to_string())
            }
        };
        self.shape
            .trace
            .line(&self.place.host(), format_args!("{end:?}"));
        self.life.borrow_mut().ended = Some(end);
    }

    /// Carries out what the run asks of the node. What fails is not repeated.
    async fn obey(
        &self,
        service: &Service,
        mut orders: mpsc::UnboundedReceiver<(Option<usize>, Order)>,
    ) {
        let effects = &self.shape.effects;
        while let Some((fault, order)) = orders.recv().await {
            let took_effect = move |effects: &Effects| {
                if let Some(fault) = fault {
                    effects.add(fault, 1);
                }
            };
            let (group, late) = (service.group().clone(), effects.clone());
            let done = match order {
                // Those that may take long are waited for elsewhere.
                Order::Snapshot => {
                    keyrum_runtime::spawn(async move {
                        if group.snapshot().await.is_ok() {
                            took_effect(&late);
                        }
                    });
                    continue;
                }
                Order::ForgetPast => {
                    keyrum_runtime::spawn(async move {
                        if group.forget_past().await.is_ok() {
                            took_effect(&late);
                        }
                    });
                    continue;
                }
                Order::AdvanceClock { by_ms } => {
                    let advanced = service.advance_clock(by_ms).await;
                    advanced
                        .map(|done| format!("{done:?}"))
                        .map_err(|error| error.to_string())
                }
                Order::TurnDomainKey => domain_key::turn(service).await,
                Order::Propose(command) => {
                    let now = self.clock.now();
                    let proposed = service.group().propose(None, now, *command).await;
                    proposed
                        .map(|done| format!("{:?}", done.outcome))
                        .map_err(|error| error.to_string())
                }
            };
            if done.is_ok() {
                took_effect(effects);
            }
            self.shape
                .trace
                .line(&self.place.host(), format_args!("an order: {done:?}"));
        }
    }

    async fn start(&self, boot: u64) -> Result<Running, String> {
        let started = Running::assemble(self.blueprint(boot)?).await;
        started.map_err(|error| error.to_string())
    }

    /// The domain key as the machine has it: what was added and what was destroyed in former lives.
    fn kept_domain_key(&self) -> DomainKeyring {
        let kept = |version| self.domain_keys.get(version).ok().flatten();
        let keyring = first_domain_key(self.shape.seed, self.place.region);
        let later = FIRST_DOMAIN_KEY_VERSION + 1..DOMAIN_KEY_VERSIONS_MAX;
        for (version, secret) in later.filter_map(|version| Some((version, kept(version)?))) {
            keyring.add(version, secret.into());
            if kept(FIRST_DOMAIN_KEY_VERSION).is_none() && keyring.seal_under(version) {
                keyring.forget(FIRST_DOMAIN_KEY_VERSION);
            }
        }
        keyring
    }
}

/// More versions than a run can make.
pub(crate) const DOMAIN_KEY_VERSIONS_MAX: u32 = 1_000;

/// What is secret in a Region, fixed by the seed.
fn secret(seed: u64, what: &str, region: usize) -> SeededEntropy {
    let purpose = match region {
        0 => what.to_owned(),
        other => format!("{what} {}", place::region(other)),
    };
    SeededEntropy::new(seed, &purpose)
}

fn first_domain_key(seed: u64, region: usize) -> DomainKeyring {
    DomainKeyring::generate(&secret(seed, "domain key", region))
}
