//! Runs the software of the simulated machines, one time step after another.
//!
//! A *host* is one simulated machine. It runs a node, some clients, or the *operator*, which performs admin procedures
//! such as adding a node.
//!
//! All machines share one Tokio runtime with a paused clock, so a step costs nothing for a machine that is idle. Only
//! if clocks must run at different rates does each machine get a runtime of its own. A crash drops the tasks of the
//! machine's `TaskGroup`.
//!
//! Trade-off: the turmoil library offers both simulated machines and an in-memory TCP, but it gives each machine a
//! runtime and visits every machine and link in each step, which took about 30% of a run.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_runtime::TaskGroup;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::task::LocalSet;

use crate::STEP_MS;

/// The top-level future of a machine's software. All other tasks of the machine descend from it.
type MainTask = LocalBoxFuture<'static, ()>;

/// All simulated machines, by host name, and the runtimes that run their tasks.
pub(crate) struct Hosts {
    hosts: BTreeMap<String, Host>,
    runtimes: Vec<PausedRuntime>,
    /// Whether each machine has a runtime of its own.
    has_own_clocks: bool,
    /// Seeds the scheduler of each runtime.
    rng: SeededRng,
}

/// A runtime whose monotonic clock moves only in steps.
struct PausedRuntime {
    /// Holds the machines' main tasks, which are not `Send`.
    local: LocalSet,
    runtime: Runtime,
    /// How far the clock moves in the next step. Each step resets it to `STEP_MS`.
    next_step_ms: Cell<u64>,
    /// Signals that no task is ready to run. Only a machine with its own clock needs it.
    idle: Arc<Notify>,
}

/// One simulated machine.
struct Host {
    /// An index into `Hosts::runtimes`.
    runtime: usize,
    /// The tasks that the machine's software has spawned.
    tasks: TaskGroup,
    /// Creates the machine's main task at each start, or returns `None` if the machine has nothing more to run.
    software: Box<dyn FnMut() -> Option<MainTask>>,
    /// The main task of the current start, or `None` once it has been killed.
    main: Rc<RefCell<Option<MainTask>>>,
}

impl Hosts {
    /// Creates an empty set of machines. With `has_own_clocks`, each machine gets its own runtime, and so its own
    /// monotonic clock.
    pub(crate) fn new(seed: u64, has_own_clocks: bool) -> Self {
        Self { hosts: BTreeMap::new(), runtimes: Vec::new(), has_own_clocks, rng: SeededRng::new(seed, "schedulers") }
    }

    /// Adds a machine and starts its software.
    pub(crate) fn add(&mut self, name: &str, tasks: TaskGroup, software: impl FnMut() -> Option<MainTask> + 'static) {
        if self.has_own_clocks || self.runtimes.is_empty() {
            // Only a machine's own clock can stand still, and `step` then needs the signal.
            let signals_idle = self.has_own_clocks;
            self.runtimes.push(paused_runtime(self.rng.number(), signals_idle));
        }
        // The last runtime is either the machine's new one, or the only one, which all machines share.
        let host = Host { runtime: self.runtimes.len() - 1, tasks, software: Box::new(software), main: Rc::default() };
        self.hosts.insert(name.to_owned(), host);
        // A new machine has no tasks to kill, so this is its first start.
        self.restart(name);
    }

    /// Adds a machine that never restarts: that of some clients, or of the operator.
    pub(crate) fn add_client(&mut self, name: &str, main: impl Future<Output = ()> + 'static) {
        let mut main = Some(Box::pin(main) as MainTask);
        self.add(name, TaskGroup::default(), move || main.take());
    }

    /// Drops all tasks of a machine, which closes its sockets.
    pub(crate) fn kill(&self, name: &str) {
        let host = &self.hosts[name];
        // Destructors may spawn tasks. Run them in the machine's runtime and group, so that those tasks are killed too.
        let _context = self.runtimes[host.runtime].runtime.enter();
        host.tasks.enter(|| drop(host.main.take()));
        host.tasks.kill();
    }

    /// Kills a machine's software, and starts it again.
    pub(crate) fn restart(&mut self, name: &str) {
        self.kill(name);
        let host = self.hosts.get_mut(name).expect("`kill` has found the host");
        // Use a new cell. The previous start's task may not have ended yet, and must keep seeing `None` in the old one.
        host.main = Rc::new(RefCell::new((host.software)()));

        // The spawned task polls the main task through a shared cell, so that `kill` can drop the main task
        // immediately.
        let main = host.main.clone();
        let tasks = host.tasks.clone();
        let local = &self.runtimes[host.runtime].local;
        local.spawn_local(std::future::poll_fn(move |cx| match &mut *main.borrow_mut() {
            Some(main) => tasks.enter(|| main.as_mut().poll(cx)),
            None => Poll::Ready(()),
        }));
    }

    /// Calls `read` inside a machine's runtime, so that Tokio's `Instant::now` returns that machine's time.
    pub(crate) fn with_clock_of<T>(&self, name: &str, read: impl FnOnce() -> T) -> T {
        let _context = self.runtimes[self.hosts[name].runtime].runtime.enter();
        read()
    }

    /// Sets how far a machine's own monotonic clock moves in the next step only. With 0, it stands still, but the
    /// machine's ready tasks still run.
    pub(crate) fn set_next_step_ms(&self, name: &str, ms: u64) {
        assert!(self.has_own_clocks, "the machines share one clock");
        self.runtimes[self.hosts[name].runtime].next_step_ms.set(ms);
    }

    /// Calls `deliver` to hand the data that has crossed the simulated network to its sockets, and then runs every task
    /// that is due within one step. A task's panic propagates to the caller.
    pub(crate) fn step(&self, deliver: impl FnOnce()) {
        let mut deliver = Some(deliver);
        for paused in &self.runtimes {
            paused.local.block_on(&paused.runtime, async {
                // Deliver once, inside the first runtime: waking a task is cheapest from inside its runtime.
                if let Some(deliver) = deliver.take() {
                    deliver();
                }

                // The sleep ends once the tasks have run out of work and the paused clock has moved by `ms`. If the
                // clock must stand still in this step, only wait until they have run out of work.
                match paused.next_step_ms.replace(STEP_MS) {
                    0 => paused.idle.notified().await,
                    ms => tokio::time::sleep(Duration::from_millis(ms)).await,
                }
            });
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // After a panic, the tasks' state cannot be trusted.
        if !std::thread::panicking() {
            for name in self.hosts.keys() {
                self.kill(name);
            }
        }
    }
}

/// Returns a single-threaded runtime with a paused clock and a seeded scheduler. A panic in any task shuts the runtime
/// down. With `signals_idle`, the runtime notifies `PausedRuntime::idle` whenever it runs out of work.
#[cfg_attr(not(tokio_unstable), expect(unused_variables, unused_mut))]
fn paused_runtime(seed: u64, signals_idle: bool) -> PausedRuntime {
    let mut local = LocalSet::new();
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    {
        use tokio::runtime::{RngSeed, UnhandledPanic::ShutdownRuntime};
        builder.rng_seed(RngSeed::from_bytes(&seed.to_le_bytes())).unhandled_panic(ShutdownRuntime);
        local.unhandled_panic(ShutdownRuntime);
    }

    let idle = Arc::new(Notify::new());
    if signals_idle {
        // A paused clock jumps to the next timer when its runtime parks, unless a task is woken first.
        let idle = idle.clone();
        builder.on_thread_park(move || idle.notify_waiters());
    }

    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime without I/O needs no resources");
    PausedRuntime { local, runtime, next_step_ms: Cell::new(STEP_MS), idle }
}
