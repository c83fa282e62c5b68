//! Compares the KMS, tagging, IAM and STS APIs with a *reference model*, in a scenario with `conformance = true`.
//!
//! The workloads race under faults, so their checkers must allow many responses, and they use few options. This client
//! does the opposite. It makes one call at a time, each through a random node, and so knows the one right response. It
//! draws every option, wrong inputs and callers without permission, and after each write it reads the changed object
//! back. Its only faults are a follower that misses the write (`lag`), held messages (`transient`) and silent Regions
//! (`time_limits`). Only `races`, `revocations` and `held_writes` make concurrent calls.
//!
//! The calls come in *rounds*. Between two rounds, the simulator carries out an [`Interlude`]: it restarts the nodes or
//! lets time pass. The calls are not recorded, and use an account of their own.
//!
//! Trade-off: the model does not rank errors. If a request has several problems, the error of any one is accepted.

mod access;
mod aliases;
mod call_log;
mod control_policies;
mod entity;
mod expectation;
mod grants;
mod held_writes;
mod iam;
mod iam_reads;
mod imports;
mod indexes;
mod key;
mod key_reads;
mod lag;
mod lifecycle;
mod policy;
mod probes;
mod races;
mod read_backs;
mod replicas;
mod requests;
mod revocations;
mod statement;
mod tagging;
mod time_limits;
mod transient;
mod uses;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_runtime::World;
use keyrum_types::{Clock, Entropy, Region, UnixMillis};
use tokio::sync::mpsc;

use crate::seeded_rng::SeededRng;
use crate::state_checks::Finding;
use crate::workload::ClientHost;
use crate::workload::api::RecordingClient;
use crate::workload::cluster_map::{ClusterMap, NodeLocation};
use crate::workload::recorder::Recorder;

pub use control_policies::ConnectAdmin;
pub use lag::LagRequest;

/// The name of the check in findings.
pub const CHECK: &str = "conformance";

/// The account that owns the model's keys and identities, and a second one that needs permission to use them.
const ACCOUNT: &str = "555566667777";
const GUEST_ACCOUNT: &str = "888899990000";

const ROUNDS: usize = 8;
const STEPS_PER_ROUND: usize = 70;
/// A step costs about twice as much if the Regions have followers.
const STEPS_PER_ROUND_WITH_FOLLOWERS: usize = 50;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = UnixMillis::DAY_MS;

/// How late an automatic rotation may be, and still keep its key's schedule.
pub(crate) const PUNCTUAL_ROTATION_MS: u64 = HOUR_MS;

/// How long a change takes at most to reach other Regions of one node, or the scheduler to do what has become due.
const SETTLING_TIME: Duration = Duration::from_millis(150);

/// The result of a step, which fails at the first response that the model does not allow.
type Step = Result<(), Finding>;

/// What a step is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topic {
    Lifecycle,
    Uses,
    Aliases,
    Grants,
    Imports,
    Replicas,
    Iam,
    Credentials,
}

/// What the simulator does between two rounds, in the order of the fields.
#[derive(Debug, Clone, Copy)]
pub struct Interlude {
    /// Whether each Region rotates its domain key, or destroys a retired version.
    pub turns_domain_key: bool,
    /// Whether all nodes lose power, so that they must rebuild their state and their caches.
    pub restarts: bool,
    /// How far all wall clocks jump. Sessions expire by these.
    pub wall_clock_ms: u64,
    /// How far the Regions' clocks advance beyond that.
    pub region_clock_ms: u64,
}

/// The client, and what it expects the cluster to hold.
pub struct Model {
    api: RecordingClient,
    host: Rc<ClientHost>,
    rng: SeededRng,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    /// How far the Regions' clocks are ahead of the wall clocks.
    clock_offset_ms: u64,
    /// The topics to draw from. A seed lists some of them many times, so that their objects reach deep states.
    topics: Vec<Topic>,
    rounds: usize,
    calls: call_log::CallLog,

    lag_control: lag::LagControl,
    /// The follower that has missed this step's writes.
    lag: Option<lag::Lag>,
    /// The follower that must get the next request, and that request's read mode.
    next_target: Option<(NodeLocation, ReadMode)>,
    /// The kinds of change that the follower is still to learn of from a snapshot, by [`read_backs::ReadBack::kind`].
    snapshot_kinds: BTreeSet<usize>,
    /// The number of races so far.
    races: usize,
    /// Selects the case of the latest held write. Each seed starts at another one.
    held_write_turn: usize,
    /// The number of calls so far whose result no read mode may change.
    mode_turns: usize,
    /// The key in a transient state, on which all steps act while its messages are held.
    held_key: Option<indexes::KeyIndex>,

    /// Every key, including the deleted ones.
    keys: Vec<key::Key>,
    aliases: BTreeMap<(indexes::RegionIndex, String), aliases::Alias>,
    grants: Vec<grants::Grant>,
    ciphertexts: Vec<uses::Ciphertext>,
    /// How many more wrapping keys the seed may ask for. Each is an RSA key pair, which is slow to generate.
    wrapping_keys_left: u32,
    /// Every IAM entity, including the deleted ones.
    entities: Vec<entity::Entity>,
    /// Every access key and session, including the revoked ones.
    credentials: Vec<access::Credentials>,
    organization: control_policies::Organization,
}

impl Model {
    /// Returns the model of an empty account, whose client runs in `world`. All Regions' clocks must agree.
    pub fn new(
        seed: u64,
        world: World,
        cluster: Rc<ClusterMap>,
        simulator: mpsc::UnboundedSender<LagRequest>,
        connect_admin: ConnectAdmin,
    ) -> Self {
        use Topic::*;
        let mut rng = SeededRng::new(seed, CHECK);
        let mut topics = vec![Lifecycle, Lifecycle, Uses, Uses, Uses, Aliases, Grants, Iam, Iam, Credentials];
        if cluster.regions.len() > 1 {
            topics.extend([Replicas; 3]);
        }
        let emphases: [&[Topic]; 4] =
            [&[Imports], &[Imports, Imports, Lifecycle], &[Iam, Iam, Credentials], &[Grants, Uses, Iam]];
        topics.extend(rng.pick(&emphases).iter().cycle().take(9));

        let unused_client_number = 0;
        let clock = world.clock.clone();
        let entropy = world.entropy.clone();
        let host = ClientHost::new(world, cluster);
        Self {
            clock,
            entropy,
            api: RecordingClient::new(host.clone(), Recorder::disabled(), unused_client_number),
            host,
            rng,
            clock_offset_ms: 0,
            topics,
            rounds: 0,
            calls: call_log::CallLog::default(),
            lag_control: lag::LagControl(simulator),
            lag: None,
            next_target: None,
            snapshot_kinds: read_backs::kinds_in_turn(seed),
            races: 0,
            held_write_turn: SeededRng::new(seed, "held writes").index(1 << 16),
            mode_turns: 0,
            held_key: None,
            keys: Vec::new(),
            aliases: BTreeMap::new(),
            grants: Vec::new(),
            ciphertexts: Vec::new(),
            wrapping_keys_left: 5,
            entities: Vec::new(),
            credentials: Vec::new(),
            organization: control_policies::Organization::new(seed, connect_admin),
        }
    }

    /// Reads everything back, and makes a round of calls. Returns what is to happen next, or `None` after the last
    /// round. `clock_offset_ms` is how far the Regions' clocks are ahead of the wall clocks.
    pub async fn run_round(&mut self, clock_offset_ms: u64) -> Result<Option<Interlude>, Finding> {
        self.clock_offset_ms = clock_offset_ms;
        self.pass_deadlines().await?;
        self.check_all_keys().await?;
        self.check_all_entities().await?;
        self.check_control_policies().await?;

        self.rounds += 1;
        if self.rounds > ROUNDS {
            return Ok(None);
        }
        let steps = if self.has_followers() { STEPS_PER_ROUND_WITH_FOLLOWERS } else { STEPS_PER_ROUND };
        for _ in 0..steps {
            self.step().await?;
            self.check_follower().await?;
        }
        self.race_iam_writes().await?;
        self.race_revocation().await?;
        self.race_held_writes().await?;
        self.replace_organization().await?;
        self.check_time_limit().await?;
        Ok(Some(self.draw_interlude()))
    }

    async fn step(&mut self) -> Step {
        if self.keys.iter().filter(|key| key.exists()).count() < 3 {
            return self.create_key().await;
        }
        let topic = self.rng.pick(&self.topics);
        self.step_in(topic).await
    }

    async fn step_in(&mut self, topic: Topic) -> Step {
        match topic {
            Topic::Lifecycle => self.change_key().await,
            Topic::Uses => self.use_key().await,
            Topic::Aliases => self.change_alias().await,
            Topic::Grants => self.change_grant().await,
            Topic::Imports => self.change_imports().await,
            Topic::Replicas => self.change_family().await,
            Topic::Iam => self.change_entity().await,
            Topic::Credentials => self.use_credentials().await,
        }
    }

    /// Chooses a time shortly before or after a deadline, so that one that is off by an hour shows.
    fn draw_interlude(&mut self) -> Interlude {
        const BEFORE_DEADLINE_PERCENT: u64 = 30;

        let now = self.now();
        let mut deadlines = Vec::from_iter(self.keys.iter().flat_map(key::Key::deadlines).filter(|at| *at > now));
        deadlines.sort_unstable();

        // Import tokens last for a day, and are expensive to replace.
        let spares_tokens = self.topics.contains(&Topic::Imports) && self.rounds < ROUNDS - 2;
        let horizon = now + if spares_tokens { 6 * HOUR_MS } else { 400 * DAY_MS };
        let near = Vec::from_iter(deadlines.iter().copied().filter(|at| *at < horizon).take(4));

        // The wall clocks jump first. If that passed a deadline, the work would get a date before the model's.
        let jump_ms = self.rng.pick(&[0, 0, 10, 20, 70]) * MINUTE_MS;
        let passes_deadline = deadlines.first().is_some_and(|at| *at <= now + jump_ms + MINUTE_MS);
        let wall_clock_ms = if passes_deadline { 0 } else { jump_ms };

        let mut target = if near.is_empty() {
            now
        } else if self.rng.percent(BEFORE_DEADLINE_PERCENT) {
            self.rng.pick(&near) - 50 * MINUTE_MS
        } else {
            self.rng.pick(&near) + 5 * MINUTE_MS
        };

        // No deadline may pass during the next round, or come close enough to block an on-demand rotation.
        target = target.max(now + wall_clock_ms + 2 * MINUTE_MS);
        for deadline in deadlines {
            if (target - 2 * MINUTE_MS..target + 45 * MINUTE_MS).contains(&deadline) {
                target = deadline + 5 * MINUTE_MS;
            }
        }
        Interlude {
            turns_domain_key: self.rng.percent(40),
            restarts: self.rng.percent(40),
            wall_clock_ms,
            region_clock_ms: target - now - wall_clock_ms,
        }
    }

    /// Returns the time on the Regions' clocks.
    fn now(&self) -> u64 {
        self.clock.now().0 + self.clock_offset_ms
    }

    fn has_followers(&self) -> bool {
        (0..self.region_count()).any(|region| self.host.cluster.nodes_of(region).len() > 1)
    }

    fn region_name(&self, region: indexes::RegionIndex) -> Region {
        self.host.cluster.region(region.0)
    }

    fn partition(&self) -> &'static str {
        self.host.cluster.partition()
    }

    fn region_count(&self) -> usize {
        self.api.cluster().regions.len()
    }
}
