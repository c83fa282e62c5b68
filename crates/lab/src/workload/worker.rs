//! Drives one client of a workload through the phases of a run: setup, load, quiescence and final reads.
//!
//! A workload's clients are *writers*, which send the workload's requests, optional *readers*, and a *setup client* for
//! each set of shared keys. In the *final reads*, clients read back the final state so that lost writes can be
//! detected.

use std::rc::Rc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_types::Operation;
use serde_json::json;
use tokio::time::{sleep, sleep_until, timeout};

use super::api::RecordingClient;
use super::client::{Route, WorkloadClient};
use super::cluster_map::WAKE_UP_SPREAD_MS;
use super::kinds::{
    alias_moves, counters, families, fresh_keys, grants, identities, imports, key_lifecycle, key_races, key_stores,
    key_uses, lists, policy_races, primary_moves, sessions,
};
use super::{ClientHost, ClientProgress, Phase, Readers, SharedState, Workload, WorkloadContext, WorkloadKind};
use crate::formatting::millis;
use crate::seeded_rng::SeededRng;
use crate::state_checks::Finding;

/// How often a waiting client checks whether it should continue.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The check that a workload's valid requests are rejected only for a reason that the state of a key can explain.
pub(super) const WORKLOAD_ERRORS: &str = "workload-errors";

/// How long a call may still be applied after its client gave up. No node keeps trying for longer.
pub(super) const LATE_APPLY_MAX: Duration = Duration::from_secs(5);

/// The role of one client in its workload, and the state that it shares with the other clients and the runner.
pub(super) struct Worker {
    pub(super) workload: Workload,
    /// The workload's name, which is unique in its run.
    pub(super) name: String,
    /// The client's index in the workload, counted from 0.
    pub(super) index: usize,
    /// The client's index among the clients that share its keys.
    pub(super) index_in_group: usize,
    /// The index of the Region that the client calls by default.
    pub(super) home: usize,
    /// Whether the client only creates the shared keys and makes the final reads. Both tasks use the endpoint and
    /// linearizable reads, regardless of the scenario's settings for the other clients.
    pub(super) is_setup: bool,
    /// The number of clients that write to the same shared keys.
    pub(super) writers_in_group: usize,
    pub(super) host: Rc<ClientHost>,
    pub(super) context: WorkloadContext,
    pub(super) shared: Rc<SharedState>,
    pub(super) progress: Rc<ClientProgress>,
}

impl Worker {
    /// Runs the client from its first call to its final reads.
    pub(super) async fn run(self) {
        let role = if self.is_setup {
            format!("setup in {}", self.host.cluster.regions[self.home])
        } else if self.reader_config().is_some() {
            format!("reader {}", self.index + 1)
        } else {
            (self.index + 1).to_string()
        };
        let mut client = self.create_client(&role).await;

        match self.workload.kind {
            _ if self.is_setup => {
                self.set_up(&mut client).await;
                self.shared.ready.set(true);
                self.wait_for_final_reads(&mut client).await;
                self.final_reads(&mut client).await;
            }
            WorkloadKind::Identities if self.reader_config().is_none() => identities::run(&self, client).await,
            WorkloadKind::Sessions => sessions::run(&self, client).await,
            WorkloadKind::Families => {
                let rival = self.create_client(&format!("{role}, racing")).await;
                families::run(&self, client, rival).await
            }
            WorkloadKind::KeyStores if self.reader_config().is_none() => key_stores::run(&self, client).await,
            // All other clients work on shared keys, so they wait until those exist.
            _ => {
                while !self.shared.ready.get() && client.is_working() {
                    sleep(POLL_INTERVAL).await;
                }
                while client.is_working() && self.shared.key_count() > 0 {
                    self.step(&mut client).await;
                    if let Some(expected) = expected_errors(self.workload.kind) {
                        self.check_rejections(&mut client, WORKLOAD_ERRORS, expected);
                    }
                    self.pause(&mut client).await;
                }
                self.wait_for_final_reads(&mut client).await;
            }
        }
        self.progress.is_finished.set(true);
    }

    /// Creates a KMS client with this worker's route, read mode and account, and registers it with the recorder.
    async fn create_client(&self, role: &str) -> WorkloadClient {
        let workload = &self.workload;
        let context = &self.context;
        let (route, reads) = match self.reader_config() {
            _ if self.is_setup => (Route::Endpoint, None),
            Some(readers) => (readers.route, Some(readers.reads)),
            None => (workload.route, workload.reads),
        };

        let name = format!("{}/{role}", self.name);
        let number = context.recorder.register_client(&name);
        if self.is_setup || route == Route::Random {
            context.recorder.exclude_from_metrics(number);
        }
        let mut api = RecordingClient::new(self.host.clone(), context.recorder.clone(), number);
        api.caller.account = self.is_guest().then(|| self.host.cluster.guest_account().to_owned());
        if !self.is_setup {
            api.timeout = workload.timeout;
            api.fallback = workload.fallback;
        }

        let mut client = WorkloadClient {
            rng: SeededRng::new(context.seed, &name),
            api,
            reads: reads.unwrap_or(ReadMode::Linearizable),
            home: self.home,
            stays_home: workload.region.is_some() || !workload.kind.spans_regions(),
            route,
            nodes: vec![None; self.host.cluster.regions.len()],
            last_unknown_at: None,
            rejections: Vec::new(),
            phase: context.phase.clone(),
            has_given_up: false,
        };
        client.choose_nodes(context).await;
        client
    }

    /// Waits for a random time between two calls, and occasionally switches nodes.
    pub(super) async fn pause(&self, client: &mut WorkloadClient) {
        const SWITCH_NODES_PERCENT: u64 = 10;

        client.rejections.clear();
        if client.rng.percent(SWITCH_NODES_PERCENT) {
            client.switch_nodes();
        }
        let (least, most) = self.workload.pause;
        let pause = Duration::from_millis(client.rng.between(millis(least), millis(most)));
        if timeout(pause, self.host.cluster.wake_up.notified()).await.is_ok() {
            sleep(Duration::from_millis(client.rng.below(WAKE_UP_SPREAD_MS))).await;
        }
    }

    /// Waits until the final reads may begin, and prepares the client for them.
    pub(super) async fn wait_for_final_reads(&self, client: &mut WorkloadClient) {
        // A final read that an impatient client gave up would look like a lost write.
        client.api.timeout = super::transport::RESPONSE_TIMEOUT;
        client.api.fallback = None;

        // The Regions can be compared only once no write is in flight.
        if self.workload.kind.spans_regions()
            && let Some(ended) = client.last_unknown_at
        {
            sleep_until(ended + LATE_APPLY_MAX).await;
        }
        self.progress.is_idle.set(true);
        while self.context.phase.get() != Phase::FinalReads {
            sleep(POLL_INTERVAL).await;
        }
        client.reads = ReadMode::Linearizable;
        if client.route != Route::Random {
            // Without a chosen node, the client calls the cluster's endpoint.
            client.nodes.fill(None);
        }
    }

    /// Chooses the read mode of the next calls, unless the scenario has chosen one.
    pub(super) fn choose_read_mode(&self, client: &mut WorkloadClient) {
        const LEASE_PERCENT: u64 = 30;

        let random_mode = if client.rng.percent(LEASE_PERCENT) { ReadMode::Lease } else { ReadMode::Linearizable };
        client.reads = self.workload.reads.unwrap_or(random_mode);
    }

    /// Reports a finding of `check` for each of the client's recent errors that is not in `expected`, the errors that
    /// the state of its keys can explain.
    pub(super) fn check_rejections(&self, client: &mut WorkloadClient, check: &'static str, expected: &[&str]) {
        for (operation, outcome) in client.rejections.drain(..) {
            if !expected.contains(&outcome.error().unwrap_or_default()) {
                let message = format_args!("{}: {operation} was {outcome}", self.name);
                self.progress.findings.borrow_mut().push(Finding::new(check, message));
            }
        }
    }

    /// Returns whether the client calls from the guest account, instead of the account that owns the keys.
    fn is_guest(&self) -> bool {
        let has_guests = matches!(self.workload.kind, WorkloadKind::Grants | WorkloadKind::PolicyRaces);
        let is_writer = self.index < self.workload.clients;
        // Every second writer is a guest.
        has_guests && is_writer && self.index_in_group % 2 == 1
    }

    /// Returns the readers' configuration if this client is one of the workload's read-only clients.
    fn reader_config(&self) -> Option<&Readers> {
        let is_reader = self.index >= self.workload.clients && !self.is_setup;
        if is_reader { self.workload.readers.as_ref() } else { None }
    }

    /// Creates the shared keys.
    async fn set_up(&self, client: &mut WorkloadClient) {
        let kind = self.workload.kind;
        // Each counter has its own key.
        let key_count = if kind == WorkloadKind::Counters { self.writers_in_group } else { self.workload.key_count };
        // A guest from another account must name a key by its ARN.
        let has_guests = matches!(kind, WorkloadKind::Grants | WorkloadKind::PolicyRaces | WorkloadKind::KeyRaces);
        let id_field = if has_guests { "Arn" } else { "KeyId" };
        let is_multi_region = kind.is_multi_region()
            || self.workload.fallback.is_some()
            || !client.stays_home && client.region_count() > 1;

        for _ in (0..key_count).take_while(|_| self.context.phase.get() == Phase::Load) {
            let description = self.shared.unique_name(&self.name);
            let mut input = json!({ "Description": description, "MultiRegion": is_multi_region });
            if kind == WorkloadKind::Imports {
                input["Origin"] = json!("EXTERNAL");
            }
            if kind == WorkloadKind::KeyUses {
                key_uses::choose_key_type(&mut client.rng, &self.shared, &mut input);
            }
            let created = client.call_until_definite(client.home, Operation::CreateKey, input).await;
            let Some(key) = created.as_ref().and_then(|response| response["KeyMetadata"][id_field].as_str()) else {
                return;
            };

            if is_multi_region {
                primary_moves::replicate_everywhere(client, key, &self.context.phase).await;
            }
            if kind == WorkloadKind::Imports {
                imports::fetch_parameters(client, &self.shared, key).await;
            }
            self.shared.keys.borrow_mut().push(key.to_owned());
        }
    }

    /// Performs one step of the workload.
    async fn step(&self, client: &mut WorkloadClient) {
        let shared = &*self.shared;
        let name = self.name.as_str();
        if self.reader_config().is_some() {
            return self.read(client).await;
        }

        match self.workload.kind {
            WorkloadKind::KeyLifecycle => drop(key_lifecycle::step(client, shared, name).await),
            WorkloadKind::AliasMoves => alias_moves::step(client, shared, name).await,
            WorkloadKind::Grants => grants::step(client, shared, self.is_guest()).await,
            WorkloadKind::PolicyRaces => policy_races::step(client, shared, self.is_guest()).await,
            WorkloadKind::PrimaryMoves => primary_moves::step(client, shared).await,
            WorkloadKind::Lists => {
                let paginates = self.index_in_group.is_multiple_of(2);
                lists::step(client, shared, name, paginates).await
            }
            WorkloadKind::Counters => {
                counters::step(client, &shared.key(self.index_in_group % shared.key_count())).await
            }
            WorkloadKind::FreshKeys => fresh_keys::step(client, shared, name, fresh_keys::FRESH_TRIES).await,
            WorkloadKind::PatientKeys => fresh_keys::step(client, shared, name, fresh_keys::PATIENT_TRIES).await,
            WorkloadKind::Imports => imports::step(client, shared, &*self.host.world.entropy).await,
            WorkloadKind::KeyRaces => key_races::step(client, shared, name).await,
            WorkloadKind::KeyUses => key_uses::step(client, shared).await,
            // These have their own loops.
            WorkloadKind::KeyStores | WorkloadKind::Sessions | WorkloadKind::Families | WorkloadKind::Identities => {}
        }
    }

    /// Reads an object that the other clients write.
    async fn read(&self, client: &mut WorkloadClient) {
        const LIST_TAGS_PERCENT: u64 = 40;

        let shared = &*self.shared;
        let kind = self.workload.kind;
        let key = shared.key(client.rng.index(shared.key_count()));
        let id = json!({ "KeyId": key });

        match kind {
            WorkloadKind::KeyLifecycle if client.rng.percent(LIST_TAGS_PERCENT) => {
                drop(client.call(Operation::ListResourceTags, id).await);
            }
            WorkloadKind::Counters => drop(client.call(Operation::ListResourceTags, id).await),
            WorkloadKind::AliasMoves => alias_moves::read(client, &self.name).await,
            WorkloadKind::Grants => drop(client.call(Operation::ListGrants, id).await),
            WorkloadKind::PolicyRaces => drop(client.call(Operation::GetKeyPolicy, id).await),
            WorkloadKind::Lists => lists::paginate(client, Operation::ListAliases, client.reads).await,
            WorkloadKind::PrimaryMoves => {
                let region = client.random_region();
                drop(client.call_in(region, Operation::DescribeKey, id).await);
            }
            WorkloadKind::KeyLifecycle
            | WorkloadKind::FreshKeys
            | WorkloadKind::PatientKeys
            | WorkloadKind::KeyStores
            | WorkloadKind::Sessions
            | WorkloadKind::Families
            | WorkloadKind::Imports
            | WorkloadKind::Identities
            | WorkloadKind::KeyRaces
            | WorkloadKind::KeyUses => {
                drop(client.call(Operation::DescribeKey, id).await);
            }
        }
    }

    /// Reads the final state of all shared objects.
    async fn final_reads(&self, client: &mut WorkloadClient) {
        let shared = &*self.shared;
        let home = client.home;
        for key in 0..shared.key_count() {
            let input = json!({ "KeyId": shared.key(key) });
            match self.workload.kind {
                WorkloadKind::KeyLifecycle | WorkloadKind::Counters => key_lifecycle::final_reads(client, input).await,
                WorkloadKind::KeyRaces => key_races::final_reads(client, input).await,
                WorkloadKind::Imports => imports::final_reads(client, &shared.key(key)).await,
                WorkloadKind::PrimaryMoves => drop(primary_moves::final_reads(client, input).await),
                WorkloadKind::Grants => drop(client.call_until_definite(home, Operation::ListGrants, input).await),
                WorkloadKind::PolicyRaces => {
                    drop(client.call_until_definite(home, Operation::GetKeyPolicy, input).await)
                }
                WorkloadKind::AliasMoves
                | WorkloadKind::Lists
                | WorkloadKind::FreshKeys
                | WorkloadKind::PatientKeys
                | WorkloadKind::KeyStores
                | WorkloadKind::Sessions
                | WorkloadKind::Families
                | WorkloadKind::Identities
                | WorkloadKind::KeyUses => {}
            }
        }

        match self.workload.kind {
            WorkloadKind::AliasMoves | WorkloadKind::KeyRaces => {
                alias_moves::final_reads(client, shared, &self.name).await
            }
            WorkloadKind::KeyUses => key_uses::final_reads(client, shared).await,
            WorkloadKind::Lists => lists::paginate(client, Operation::ListAliases, ReadMode::Linearizable).await,
            WorkloadKind::PrimaryMoves => primary_moves::decrypt_all(client, shared).await,
            _ => {}
        }
    }
}

/// Returns the errors that the state of a workload's shared keys can explain, if they are few. The checkers decide
/// whether each occurrence is correct, but accept any error that could follow from the request alone.
fn expected_errors(kind: WorkloadKind) -> Option<&'static [&'static str]> {
    use WorkloadKind::*;
    const ABOUT_STATE: [&str; 5] = [
        "AccessDeniedException",
        "AlreadyExistsException",
        "DisabledException",
        "KMSInvalidStateException",
        "NotFoundException",
    ];
    // The first and the last mean that a Region has no replica yet.
    const ABOUT_MOVES: [&str; 7] = [
        "AccessDeniedException",
        "ConflictException",
        "KMSInvalidStateException",
        "LimitExceededException",
        "NotFoundException",
        "UnsupportedOperationException",
        "ValidationException",
    ];

    match kind {
        KeyLifecycle | AliasMoves | Lists | Counters | PolicyRaces | Grants | FreshKeys | PatientKeys => {
            Some(&ABOUT_STATE)
        }
        PrimaryMoves => Some(&ABOUT_MOVES),
        KeyRaces => Some(&key_races::EXPECTED_ERRORS),
        KeyUses => Some(&key_uses::EXPECTED_ERRORS),
        // Imports race for tokens and material, and the others have their own loops.
        Imports | KeyStores | Sessions | Families | Identities => None,
    }
}
