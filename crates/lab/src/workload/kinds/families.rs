//! The `families` workload: each client creates its own multi-Region keys, and replicates, moves, rotates, disables,
//! deletes and uses them. A family is a primary key together with its replicas.
//!
//! The client tracks its keys only to choose requests that are likely to succeed. The checkers decide whether the
//! responses are correct.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_consensus::ReadMode;
use keyrum_types::{KeyState, Operation};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{primary_moves, sessions};
use crate::experiment::Outcome;
use crate::workload::client::WorkloadClient;
use crate::workload::{Worker, key_state};

/// The number of its newest keys that a client works on. The number is small, so that each key gets many requests.
const KEYS_IN_USE: usize = 3;

/// How much later than the first a deployment's second ReplicateKey may start. It is about a round trip between Regions.
const STAGGER_MS_MAX: u64 = 300;

/// The errors that the state of a key in some Region can explain.
const EXPECTED_ERRORS: [&str; 9] = [
    "AccessDeniedException",
    "AlreadyExistsException",
    "ConflictException",
    "DisabledException",
    "KMSInvalidStateException",
    "LimitExceededException",
    "NotFoundException",
    "UnsupportedOperationException",
    "ValidationException",
];

/// The state of a key in one Region, as the client last observed it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KnownState {
    Absent,
    Usable,
    Disabled,
    Deleting,
}

/// The client's knowledge of one multi-Region key. `primary` and the positions in `members` are Region indexes.
struct Family {
    id: String,
    primary: usize,
    members: Vec<KnownState>,
}

/// A request about one of the client's keys.
struct KeyRequest {
    region: usize,
    operation: Operation,
    input: Value,
}

/// The state of one client of this workload.
struct FamilyClient {
    client: WorkloadClient,
    /// A second client, so that two requests can race.
    rival: WorkloadClient,
    families: Vec<Family>,
    /// The ciphertexts that the client received, each with the index of its key.
    ciphertexts: Vec<(usize, Value)>,
}

#[derive(Clone, Copy)]
enum Action {
    Replicate,
    MovePrimary,
    Rotate,
    DisableRotation,
    EnableRotation,
    Encrypt,
    Decrypt,
    EnableOrDisable,
    Deletion,
    Race,
    Deploy,
    Describe,
}

fn action_weights(lacks_replica: bool, regions: usize) -> [(Action, u64); 13] {
    [
        (Action::Replicate, 3),
        (Action::MovePrimary, 19),
        (Action::Rotate, 9),
        (Action::DisableRotation, 2),
        (Action::EnableRotation, 4),
        (Action::Encrypt, 17),
        (Action::Decrypt, 18),
        (Action::EnableOrDisable, 11),
        (Action::Deletion, 6),
        (Action::Race, 5),
        (Action::Deploy, if regions > 2 { 12 } else { 0 }),
        (Action::Describe, 6),
        (Action::Replicate, if lacks_replica { 30 } else { 0 }),
    ]
}

/// Runs one client, from its first call to its final reads.
pub(crate) async fn run(worker: &Worker, client: WorkloadClient, rival: WorkloadClient) {
    let mut family_client = FamilyClient { client, rival, families: Vec::new(), ciphertexts: Vec::new() };
    while family_client.client.is_working() {
        worker.choose_read_mode(&mut family_client.client);
        family_client.step(worker).await;
        for client in [&mut family_client.client, &mut family_client.rival] {
            worker.check_rejections(client, "family-order", &EXPECTED_ERRORS);
        }
        worker.pause(&mut family_client.client).await;
    }
    let FamilyClient { mut client, rival, families, ciphertexts } = family_client;
    // In the final reads, read each key in every Region, and decrypt its ciphertexts wherever it is enabled.
    client.last_unknown_at = client.last_unknown_at.max(rival.last_unknown_at);
    worker.wait_for_final_reads(&mut client).await;
    for (index, family) in families.iter().enumerate() {
        let enabled_regions = primary_moves::final_reads(&mut client, json!({ "KeyId": family.id })).await;
        for region in enabled_regions {
            for (_, blob) in ciphertexts.iter().filter(|(key, _)| *key == index) {
                client.call_until_definite(region, Operation::Decrypt, json!({ "CiphertextBlob": blob })).await;
            }
        }
    }
}

impl KeyRequest {
    async fn send(&self, client: &mut WorkloadClient) -> Outcome {
        client.call_in(self.region, self.operation, self.input.clone()).await
    }
}

impl Family {
    fn exists_in_any_region(&self) -> bool {
        self.members.iter().any(|state| *state != KnownState::Absent)
    }

    fn request(&self, region: usize, operation: Operation, parameter: Option<(&str, Value)>) -> KeyRequest {
        let mut input = json!({ "KeyId": self.id });
        if let Some((name, value)) = parameter {
            input[name] = value;
        }
        KeyRequest { region, operation, input }
    }

    /// Returns a random Region that satisfies a condition. Returns any Region if none does, and sometimes otherwise.
    fn pick_region(&self, client: &mut WorkloadClient, condition: impl Fn(usize, KnownState) -> bool) -> usize {
        const ANY_REGION_PERCENT: u64 = 5;

        let regions: Vec<usize> =
            (0..self.members.len()).filter(|region| condition(*region, self.members[*region])).collect();
        if regions.is_empty() || client.rng.percent(ANY_REGION_PERCENT) {
            client.random_region()
        } else {
            client.rng.pick(&regions)
        }
    }

    fn replicate_request(&self, client: &WorkloadClient, to: usize) -> KeyRequest {
        self.request(self.primary, Operation::ReplicateKey, Some(("ReplicaRegion", json!(client.region_name(to)))))
    }

    /// Replicates the key, and at once looks for the replica that a response promises.
    async fn replicate(&self, client: &mut WorkloadClient, to: usize) -> (KeyRequest, Outcome) {
        let request = self.replicate_request(client, to);
        let outcome = request.send(client).await;
        if outcome.response().is_some() {
            self.request(to, Operation::DescribeKey, None).send(client).await;
        }
        (request, outcome)
    }

    /// Chooses a Region to move the primary to. Returns its index and the UpdatePrimaryRegion request.
    fn move_request(&self, client: &mut WorkloadClient) -> (usize, KeyRequest) {
        let to = self.pick_region(client, |region, state| region != self.primary && state != KnownState::Absent);
        let parameter = ("PrimaryRegion", json!(client.region_name(to)));
        (to, self.request(self.primary, Operation::UpdatePrimaryRegion, Some(parameter)))
    }

    /// Returns a request that schedules the key's deletion in a Region, or cancels a scheduled deletion.
    fn deletion_request(&self, client: &mut WorkloadClient, region: usize) -> KeyRequest {
        if self.members[region] == KnownState::Deleting {
            return self.request(region, Operation::CancelKeyDeletion, None);
        }
        let days = ("PendingWindowInDays", json!(client.rng.pick(&[7, 7, 30])));
        self.request(region, Operation::ScheduleKeyDeletion, Some(days))
    }

    /// Updates the client's knowledge of the key from the outcome of a request. If an error shows that the assumed
    /// primary is wrong, the client guesses a new primary at random.
    fn update(&mut self, request: &KeyRequest, outcome: &Outcome, client: &mut WorkloadClient) {
        let regions = &client.api.cluster().regions;
        let region_index = |name: &Value| regions.iter().position(|region| name == region);
        let target = region_index(&request.input["ReplicaRegion"]).or(region_index(&request.input["PrimaryRegion"]));
        let request_region = request.region;
        let target_region = target.unwrap_or(request.region);

        match (request.operation, outcome.response(), outcome.error()) {
            (Operation::DescribeKey, Some(response), _) => {
                let key = &response["KeyMetadata"];
                self.primary =
                    region_index(&key["MultiRegionConfiguration"]["PrimaryKey"]["Region"]).unwrap_or(self.primary);
                self.members[request_region] = match key_state(key) {
                    Some(KeyState::Disabled) => KnownState::Disabled,
                    Some(KeyState::PendingDeletion | KeyState::PendingReplicaDeletion) => KnownState::Deleting,
                    _ => KnownState::Usable,
                };
            }
            (Operation::ReplicateKey | Operation::EnableKey, Some(_), _) | (_, _, Some("AlreadyExistsException")) => {
                self.members[target_region] = KnownState::Usable
            }
            (Operation::DisableKey | Operation::CancelKeyDeletion, Some(_), _) => {
                self.members[request_region] = KnownState::Disabled
            }
            (Operation::ScheduleKeyDeletion, Some(_), _) => self.members[request_region] = KnownState::Deleting,
            (Operation::UpdatePrimaryRegion, Some(_), _) => self.primary = target_region,
            (Operation::UpdatePrimaryRegion, _, Some("ValidationException")) => {
                self.members[target_region] = KnownState::Absent
            }
            (_, _, Some(error @ ("NotFoundException" | "UnsupportedOperationException"))) => {
                if error == "NotFoundException" {
                    self.members[request_region] = KnownState::Absent;
                }
                if request_region == self.primary {
                    self.primary = client.random_region();
                }
            }
            _ => {}
        }
    }
}

impl FamilyClient {
    /// Makes a random request about one of the client's newest keys, or creates a new key.
    async fn step(&mut self, worker: &Worker) {
        const NEW_KEY_PERCENT: u64 = 2;
        const DISABLE_PERCENT: u64 = 10;
        const READ_BACK_PERCENT: u64 = 25;

        let count = self.families.len();
        let offset_from_newest = self.client.rng.index(count.clamp(1, KEYS_IN_USE));
        let index = count.saturating_sub(1 + offset_from_newest);
        let exists = self.families.get(index).is_some_and(Family::exists_in_any_region);
        // Create a new key if the chosen key does not exist in any Region, and sometimes otherwise.
        if !exists || self.client.rng.percent(NEW_KEY_PERCENT) {
            let primary = self.client.random_region();
            return self.create(worker, primary).await;
        }
        let client = &mut self.client;
        let family = &mut self.families[index];
        let primary = family.primary;
        let member_region = family.pick_region(client, |_, state| state != KnownState::Absent);
        let weights = action_weights(family.members.contains(&KnownState::Absent), client.region_count());
        let request = match client.rng.weighted(&weights) {
            Action::Replicate => {
                let to = family.pick_region(client, |_, state| state == KnownState::Absent);
                let to = if to == primary { (to + 1) % client.region_count() } else { to };
                let (request, outcome) = family.replicate(client, to).await;
                return family.update(&request, &outcome, client);
            }
            Action::MovePrimary => family.move_request(client).1,
            Action::Rotate => family.request(primary, Operation::RotateKeyOnDemand, None),
            Action::DisableRotation => family.request(primary, Operation::DisableKeyRotation, None),
            Action::EnableRotation => {
                let days = json!(client.rng.pick(&[90, 90, 91, 365]));
                family.request(primary, Operation::EnableKeyRotation, Some(("RotationPeriodInDays", days)))
            }
            Action::Encrypt => {
                let length = 1 + client.rng.index(64);
                let plaintext = json!(STANDARD.encode(client.rng.bytes(length)));
                family.request(member_region, Operation::Encrypt, Some(("Plaintext", plaintext)))
            }
            Action::Decrypt if !self.ciphertexts.is_empty() => return self.decrypt(worker).await,
            Action::EnableOrDisable => {
                let region = family.pick_region(client, |_, state| state == KnownState::Disabled);
                let disables = family.members[region] == KnownState::Usable && client.rng.percent(DISABLE_PERCENT);
                family.request(region, if disables { Operation::DisableKey } else { Operation::EnableKey }, None)
            }
            Action::Deletion => family.deletion_request(client, member_region),
            Action::Race => return self.race(index).await,
            Action::Deploy => return self.deploy(worker).await,
            Action::Decrypt | Action::Describe => family.request(member_region, Operation::DescribeKey, None),
        };
        let outcome = request.send(client).await;
        family.update(&request, &outcome, client);
        if let Some(response) = outcome.response()
            && let Some(blob) = response.get("CiphertextBlob")
        {
            self.ciphertexts.push((index, blob.clone()));
        }

        // Sometimes read the key back immediately, possibly through another node or in another Region.
        if client.rng.percent(READ_BACK_PERCENT) {
            client.switch_nodes();
            let region = client.rng.pick(&[request.region, member_region]);
            let request = family.request(region, Operation::DescribeKey, None);
            let outcome = request.send(client).await;
            family.update(&request, &outcome, client);
        }
    }

    async fn create(&mut self, worker: &Worker, primary: usize) {
        let input = json!({ "MultiRegion": true, "Description": worker.shared.unique_name(&worker.name) });
        let created = self.client.call_in(primary, Operation::CreateKey, input).await;
        if let Some(id) = created.response().and_then(|response| response["KeyMetadata"]["KeyId"].as_str()) {
            let mut members = vec![KnownState::Absent; self.client.region_count()];
            members[primary] = KnownState::Usable;
            self.families.push(Family { id: id.to_owned(), primary, members });
        }
    }

    /// Creates a key and two replicas in parallel, as Terraform does. The second replaces the first one's message. The
    /// primary is in the first Region, whose channels also carry the changes of identities.
    async fn deploy(&mut self, worker: &Worker) {
        let index = self.families.len();
        self.create(worker, 0).await;
        let Some(family) = self.families.get_mut(index) else { return };

        let [first, second] = self.client.rng.pick(&[[1, 2], [2, 1]]);
        let stagger = Duration::from_millis(self.client.rng.below(STAGGER_MS_MAX));
        let rival = async {
            sleep(stagger).await;
            family.replicate(&mut self.rival, second).await
        };
        let results = tokio::join!(family.replicate(&mut self.client, first), rival);
        for (request, outcome) in <[_; 2]>::from(results) {
            family.update(&request, &outcome, &mut self.client);
        }
    }

    async fn decrypt(&mut self, worker: &Worker) {
        const LOCAL_READ_PERCENT: u64 = 25;

        let client = &mut self.client;
        let (index, blob) = &self.ciphertexts[client.rng.index(self.ciphertexts.len())];
        let region = self.families[*index].pick_region(client, |_, state| state != KnownState::Absent);
        // Sometimes use a local read, because even a node that lags must find the key material.
        if worker.workload.reads.is_none() && client.rng.percent(LOCAL_READ_PERCENT) {
            client.reads = ReadMode::Local;
        }
        client.call_in(region, Operation::Decrypt, json!({ "CiphertextBlob": blob })).await;
    }

    /// Moves the primary while the second client sends a request that may conflict with the move.
    async fn race(&mut self, index: usize) {
        const DENY_MOVE_PERCENT: u64 = 40;

        let family = &mut self.families[index];
        let client = &mut self.client;
        let (to, move_request) = family.move_request(client);
        let rival_request = match client.rng.below(6) {
            0 | 1 => {
                let denied_action = client.rng.percent(DENY_MOVE_PERCENT).then_some("kms:UpdatePrimaryRegion");
                let policy = sessions::policy(denied_action);
                family.request(to, Operation::PutKeyPolicy, Some(("Policy", json!(policy))))
            }
            2 => family.request(to, Operation::DisableKey, None),
            3 => family.deletion_request(client, to),
            4 => family.request(family.primary, Operation::RotateKeyOnDemand, None),
            _ => family.move_request(client).1,
        };
        let (move_outcome, rival_outcome) =
            tokio::join!(move_request.send(client), rival_request.send(&mut self.rival));
        family.update(&move_request, &move_outcome, client);
        family.update(&rival_request, &rival_outcome, client);
    }
}
