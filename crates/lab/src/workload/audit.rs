//! The clients of the *final audit*, which ends every swarm seed and any scenario with `audit = true`.
//!
//! A workload reads back only a sample of its own objects, from nodes that still have everything in memory. The audit
//! runs after the simulator has cut the power of every node, and asks about everything. It uses only the KMS API, and
//! learns what must exist from the recorded calls, so it covers any workload or script. It has two phases:
//!
//! 1. [`Auditor::read_back`] reads every key, alias, grant and role, and has every ciphertext decrypted. Its calls are
//!    recorded, so the checkers compare the responses with the run's writes.
//! 2. [`Deadlines`] follows the keys while the simulator advances the clocks past every deletion, expiry and rotation.
//!    Its calls are not recorded, and it judges them itself. If the history covered that time, the checkers would have
//!    to allow any scheduled deletion to happen at any moment of the run.
//!
//! Trade-off: every node lists all keys and aliases, but the other questions are spread over a Region's nodes. Asking
//! each node everything would cost more than the run, and the simulator has already compared their states.

mod deadlines;
mod panel;
pub(super) mod proof;
mod read_back;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use keyrum_runtime::World;
use keyrum_types::{Operation, key_id_of};
use serde_json::{Value, json};

use super::ClientHost;
use super::cluster_map::ClusterMap;
use super::recorder::Recorder;
use crate::experiment::Call;
use crate::names::RegionName;
use crate::seeded_rng::SeededRng;
use crate::state_checks::Finding;
pub use deadlines::Deadlines;
use panel::{Panel, Question};
use proof::Proof;

/// The name of the check in the audit's findings.
pub const CHECK: &str = "final-audit";

/// The largest page of a listing.
const PAGE_MAX: usize = 1000;

/// An account in one Region, which is given by its index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    region: usize,
    region_name: RegionName,
    account: String,
}

impl Scope {
    fn new(cluster: &ClusterMap, region: usize, account: &str) -> Self {
        Self { region, region_name: RegionName::new(&cluster.regions[region]), account: account.to_owned() }
    }
}

/// A key in one Region.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct KeyName {
    scope: Scope,
    id: String,
}

impl KeyName {
    /// Returns a request about this key, by the root user of its account.
    fn question(&self, operation: Operation, mut input: Value) -> Question {
        input["KeyId"] = json!(self.id);
        Question::new(&self.scope, operation, input)
    }

    fn finding(&self, message: impl fmt::Display) -> Finding {
        Finding::new(CHECK, format_args!("key {} {message}", self.id)).in_region(self.scope.region_name)
    }
}

/// What the audit has learned from a run's calls, and the clients with which it asks.
pub struct Auditor {
    cluster: Rc<ClusterMap>,
    /// Every Region, with each account that has tried to create a key.
    scopes: Vec<Scope>,
    /// For each key ID, the reads that show the properties which a call has tried to change.
    reads_by_key: BTreeMap<String, BTreeSet<Operation>>,
    has_key_stores: bool,
    /// The roles that clients have called as, by account and name. Each has the decision about its last ListAliases
    /// call in the final reads, if it made one.
    roles: BTreeMap<(String, String), Option<bool>>,
    proofs: Vec<Proof>,

    recorded: Panel,
    unrecorded: Panel,
    rng: SeededRng,
    /// The `KeyMetadata` of every key that its owner may describe, as `read_back` found it.
    described: BTreeMap<KeyName, Value>,
}

impl Auditor {
    /// Returns the auditor of the calls in `recorder`, whose clients run in `world`. Returns `None` if the history is
    /// incomplete, because the audit could then not tell what must exist.
    pub fn new(
        seed: u64,
        world: World,
        cluster: Rc<ClusterMap>,
        recorder: &Recorder,
        final_reads_from_us: u64,
    ) -> Option<Self> {
        let host = ClientHost::new(world, cluster.clone());
        let mut auditor = Self {
            cluster: cluster.clone(),
            scopes: Vec::new(),
            reads_by_key: BTreeMap::new(),
            has_key_stores: false,
            roles: BTreeMap::new(),
            proofs: recorder.take_proofs(),
            recorded: Panel::new(&host, recorder),
            unrecorded: Panel::new(&host, &Recorder::disabled()),
            rng: SeededRng::new(seed, "final audit"),
            described: BTreeMap::new(),
        };

        let mut accounts = BTreeSet::from([cluster.account.to_string()]);
        recorder.with_calls(|calls| {
            for call in calls {
                if call.is(Operation::CreateKey) {
                    accounts.insert(call.account().to_owned());
                }
                auditor.learn(call, call.start_us >= final_reads_from_us);
            }
        })?;

        for region in 0..cluster.regions.len() {
            auditor.scopes.extend(accounts.iter().map(|account| Scope::new(&cluster, region, account)));
        }
        Some(auditor)
    }

    /// Notes what a call gives the audit to ask about.
    fn learn(&mut self, call: &Call, is_final_read: bool) {
        self.has_key_stores |= call.is(Operation::CreateCustomKeyStore);

        if let Some(role) = &call.role {
            let decision = self.roles.entry((call.account().to_owned(), role.clone())).or_default();
            if is_final_read && call.is(Operation::ListAliases) {
                *decision = call.outcome.is_definite().then(|| call.outcome.response().is_some());
            }
        }

        let created = call.outcome.response().and_then(|response| response["KeyMetadata"]["KeyId"].as_str());
        let Some(key) = created.or(call.input["KeyId"].as_str()) else {
            return;
        };
        let changes = [
            (!call.input["Policy"].is_null(), Operation::GetKeyPolicy),
            (!call.input["Tags"].is_null(), Operation::ListResourceTags),
            (call.is(Operation::CreateGrant), Operation::ListGrants),
            (call.is(Operation::EnableKeyRotation), Operation::GetKeyRotationStatus),
            (call.is(Operation::EnableKeyRotation), Operation::ListKeyRotations),
            (call.is(Operation::RotateKeyOnDemand), Operation::ListKeyRotations),
            (call.is(Operation::ImportKeyMaterial), Operation::ListKeyRotations),
        ];
        for (_, read) in changes.into_iter().filter(|(is_changed, _)| *is_changed) {
            self.reads_by_key.entry(key_id(key).to_owned()).or_default().insert(read);
        }
    }

    /// Returns whether a call has tried to change the property of a key that `read` shows.
    fn was_changed(&self, key: &KeyName, read: Operation) -> bool {
        self.reads_by_key.get(&key.id).is_some_and(|reads| reads.contains(&read))
    }
}

/// Returns the key ID in a key ARN, and any other text unchanged.
fn key_id(key: &str) -> &str {
    key_id_of(key).unwrap_or(key)
}

/// Returns the items of a response's list.
fn items<'v>(response: &'v Value, member: &str) -> &'v [Value] {
    response[member].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the keys in a ListKeys response.
fn listed_keys(scope: &Scope, response: &Value) -> Vec<KeyName> {
    let ids = items(response, "Keys").iter().filter_map(|key| key["KeyId"].as_str());
    ids.map(|id| KeyName { scope: scope.clone(), id: id.to_owned() }).collect()
}

/// Returns the ID of each alias's key in a ListAliases response, by alias name.
fn listed_aliases(response: &Value) -> BTreeMap<String, String> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    items(response, "Aliases")
        .iter()
        .filter_map(|alias| text(&alias["AliasName"]).zip(text(&alias["TargetKeyId"])))
        .collect()
}
