//! Clients that keep replicating and rotating multi-Region keys and moving their primaries during a disaster. They save
//! ciphertexts, which must still decrypt after the recovery. Further clients change the identities, as `users` describes.
//!
//! A disaster may destroy key material that only one Region had, so a ciphertext is saved only if it comes from a
//! *durable* Region, which will keep what it has. At first, those are all Regions except one that is about to lose data.
//! None is durable from the start of a backup, and all that remain are once they have leaders again.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::ReadMode;
use keyrum_lab::experiment::{Cause, Outcome};
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::workload::ClientHost;
use keyrum_lab::workload::api::RecordingClient;
use keyrum_lab::workload::cluster_map::ClusterMap;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_runtime::World;
use keyrum_types::{AccountId, Operation};
use serde_json::{Value, json};

use super::users::User;
use crate::cluster::Inventory;
use crate::{Disaster, cluster};

/// The numbers of concurrent clients that change keys, and that change users.
const KEY_CLIENTS: usize = 6;
const USER_CLIENTS: usize = 2;

/// Clients work on this many of the newest keys, so that each key sees several changes.
const RECENT_KEYS: usize = 10;

/// The time limit of one change. A client that waited for every response would soon only wait for the
/// failed Region.
const CHANGE_LIMIT: Duration = Duration::from_millis(400);

/// The time after which an abandoned request has taken effect, or never will. A node gives up on a write within 5 s.
const ABANDONED_REQUEST_WAIT: Duration = Duration::from_secs(6);

/// The shared state of the clients.
pub(super) struct Load {
    seed: u64,
    /// The current nodes of each Region. The run shares this inventory, and removes the nodes that it destroys.
    pub(super) inventory: Inventory,
    host: Rc<ClientHost>,
    /// The indexes of the Regions whose material will survive, so that their ciphertexts must still decrypt.
    durable: RefCell<BTreeSet<usize>>,
    /// The IDs of the keys that the clients have created, oldest first.
    keys: RefCell<Vec<String>>,
    /// One ciphertext for each key ID and key material ID.
    ciphertexts: RefCell<BTreeMap<(String, String), Value>>,
    /// The Region that is to be removed while it runs. The keys that only it has are lost with it.
    leaving: Option<usize>,
    /// The IDs of the keys that have had a member in a durable Region that stays.
    lasting_keys: RefCell<BTreeSet<String>>,
    /// The users that the clients have created, oldest first, and the number of attempts to create one.
    pub(super) users: RefCell<Vec<Rc<User>>>,
    pub(super) user_count: Cell<u64>,
    should_stop: Cell<bool>,
    has_stopped: Cell<bool>,
}

impl Load {
    /// Creates the state of clients that run in `world`. `victim` is the index of the Region that the disaster strikes, if
    /// it strikes one.
    pub(super) fn new(
        seed: u64,
        inventory: Inventory,
        account: AccountId,
        world: World,
        disaster: Disaster,
        victim: usize,
    ) -> Rc<Self> {
        let mut regions = inventory.regions();
        if disaster == Disaster::RegionAddition {
            regions.push(inventory.next_region());
        }
        let cluster_map = ClusterMap::new(&regions, account);
        cluster_map.set(cluster::api_addresses(inventory.all()));
        let loses_data = |region| region == victim && matches!(disaster, Disaster::LogLoss | Disaster::RegionLoss);

        Rc::new(Self {
            seed,
            host: ClientHost::new(world, Rc::new(cluster_map)),
            durable: RefCell::new((0..inventory.region_count()).filter(|region| !loses_data(*region)).collect()),
            inventory,
            keys: RefCell::default(),
            ciphertexts: RefCell::default(),
            leaving: (disaster == Disaster::RegionRemoval).then_some(victim),
            lasting_keys: RefCell::default(),
            users: RefCell::default(),
            user_count: Cell::new(0),
            should_stop: Cell::new(false),
            has_stopped: Cell::new(false),
        })
    }

    /// Records that every Region may lose what it acknowledges from now on.
    pub(super) fn mark_volatile(&self) {
        self.durable.borrow_mut().clear();
    }

    /// Records that the disaster is over, and that the Regions which have nodes will lose nothing more.
    pub(super) fn mark_durable(&self) {
        self.host.cluster.set(cluster::api_addresses(self.inventory.all()));
        self.durable.borrow_mut().extend(self.inventory.regions_with_nodes());
    }

    /// Awaits a request to a Region. Also returns whether the Region was durable both before and after it, because a
    /// response from one side of the change can arrive on the other.
    pub(super) async fn watch_durability<T>(&self, region: usize, request: impl Future<Output = T>) -> (T, bool) {
        let was_durable = self.durable.borrow().contains(&region);
        let output = request.await;
        (output, was_durable && self.durable.borrow().contains(&region))
    }

    /// Makes each client stop after its current change.
    pub(super) fn stop(&self) {
        self.should_stop.set(true);
    }

    /// Returns whether all clients have stopped, and none of their requests can still take effect.
    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped.get()
    }

    /// Returns a client whose requests are not recorded, because the checkers do not cover a disaster.
    pub(super) fn new_client(&self) -> RecordingClient {
        let unused_client_number = 0;
        RecordingClient::new(self.host.clone(), Recorder::disabled(), unused_client_number)
    }

    /// Sends a request to a Region's first node.
    pub(super) async fn send(
        &self,
        api: &mut RecordingClient,
        region: usize,
        operation: Operation,
        input: &Value,
    ) -> Outcome {
        match self.inventory.nodes_in(region).first() {
            Some(node) => api.call_node(*node, operation.name(), input, ReadMode::Linearizable).await,
            None => Outcome::NotDone(Cause::other("the Region has no node")),
        }
    }

    /// Returns the response, if the request succeeds.
    async fn call(
        &self,
        api: &mut RecordingClient,
        region: usize,
        operation: Operation,
        input: Value,
    ) -> Option<Value> {
        self.send(api, region, operation, &input).await.response().cloned()
    }

    /// Runs the clients until they are stopped.
    pub(super) async fn run(self: Rc<Self>) {
        let client = async |number: usize| {
            let mut api = self.new_client();
            let mut rng = SeededRng::new(self.seed, &format!("load {number}"));
            while !self.should_stop.get() {
                let change = async {
                    if number < KEY_CLIENTS {
                        self.change_random_key(&mut api, &mut rng).await
                    } else {
                        self.change_random_user(&mut api, &mut rng).await
                    }
                };
                // Failed requests are expected during a disaster, so only a timeout needs handling.
                if tokio::time::timeout(CHANGE_LIMIT, change).await.is_err() {
                    // Drop the client together with its abandoned request.
                    api = self.new_client();
                }
                tokio::time::sleep(Duration::from_millis(rng.between(2, 30))).await;
            }
        };

        join_all((0..KEY_CLIENTS + USER_CLIENTS).map(client)).await;
        tokio::time::sleep(ABANDONED_REQUEST_WAIT).await;
        self.has_stopped.set(true);
    }

    /// Creates a multi-Region key, or generates a data key under a recent key and then replicates that key, moves its
    /// primary or rotates it. Returns `None` if a request fails.
    async fn change_random_key(&self, api: &mut RecordingClient, rng: &mut SeededRng) -> Option<()> {
        const NEW_KEY_PERCENT: u64 = 4;

        let region = rng.index(self.inventory.region_count());
        let target = rng.index(self.inventory.region_count());
        let age = rng.index(RECENT_KEYS);
        let recent_key = self.keys.borrow().iter().rev().nth(age).cloned();

        // Create a key sometimes, and whenever too few keys exist.
        let key = match recent_key {
            Some(key) if !rng.percent(NEW_KEY_PERCENT) => key,
            _ => {
                let created = self.call(api, region, Operation::CreateKey, json!({ "MultiRegion": true })).await?;
                self.keys.borrow_mut().push(created["KeyMetadata"]["KeyId"].as_str()?.to_owned());
                return Some(());
            }
        };

        self.save_ciphertext(api, region, &key).await?;

        // Look up the key's primary Region, and send it a random change. The change need not be valid: `target` may
        // be the primary's own Region, for example.
        let described = self.call(api, region, Operation::DescribeKey, json!({ "KeyId": key })).await?;
        let primary_name = described["KeyMetadata"]["MultiRegionConfiguration"]["PrimaryKey"]["Region"].as_str()?;
        let primary = self.host.cluster.region_index(primary_name)?;
        let target = self.host.cluster.region(target);
        let (operation, input) = match rng.below(5) {
            0 | 1 => (Operation::ReplicateKey, json!({ "KeyId": key, "ReplicaRegion": target })),
            2 | 3 => (Operation::UpdatePrimaryRegion, json!({ "KeyId": key, "PrimaryRegion": target })),
            _ => (Operation::RotateKeyOnDemand, json!({ "KeyId": key })),
        };
        self.call(api, primary, operation, input).await.map(drop)
    }

    /// Generates a data key, and saves its ciphertext if the Region's material is certain to survive.
    async fn save_ciphertext(&self, api: &mut RecordingClient, region: usize, key: &str) -> Option<()> {
        let request = self.call(api, region, Operation::GenerateDataKey, json!({ "KeyId": key, "KeySpec": "AES_256" }));
        let (generated, is_durable) = self.watch_durability(region, request).await;
        let generated = generated?;

        if is_durable {
            let material = generated["KeyMaterialId"].as_str()?.to_owned();
            self.ciphertexts.borrow_mut().insert((key.to_owned(), material), generated["CiphertextBlob"].clone());
            if self.leaving != Some(region) {
                self.lasting_keys.borrow_mut().insert(key.to_owned());
            }
        }
        Some(())
    }

    /// Creates and uses a key in every remaining Region, and grants and revokes access. Fails if a request does.
    /// Also changes what has survived the disaster, whose new versions must still reach the other Regions.
    pub(super) async fn write_everywhere(self: Rc<Self>) -> Result<(), String> {
        let mut api = self.new_client();
        for region in self.inventory.regions_with_nodes() {
            let name = self.host.cluster.region(region);
            let created = self.send(&mut api, region, Operation::CreateKey, &json!({})).await;
            let key = created.response().and_then(|response| response["KeyMetadata"]["KeyId"].as_str());
            let key = key.ok_or_else(|| format!("CreateKey in {name} was {created}"))?;
            self.save_ciphertext(&mut api, region, key)
                .await
                .ok_or_else(|| format!("{name} cannot use the new key {key}"))?;
        }

        let mut rng = SeededRng::new(self.seed, "changes after the recovery");
        for _ in 0..2 * RECENT_KEYS {
            self.change_random_key(&mut api, &mut rng).await;
        }
        self.revoke_every_second_user(&mut api).await?;

        self.create_user(&mut api).await?;
        let user = self.create_user(&mut api).await?;
        self.revoke(&mut api, &user).await
    }

    /// Decrypts every ciphertext in every remaining Region that has its key, and returns the number of decryptions. Fails
    /// if a decryption fails, or if no Region has a key that had to last.
    pub(super) async fn decrypt_all(self: Rc<Self>) -> Result<u64, String> {
        let regions = self.inventory.regions_with_nodes();
        let mut api = self.new_client();
        let mut total = 0;
        for ((key, material), ciphertext) in self.ciphertexts.take() {
            let input = json!({ "KeyId": key, "CiphertextBlob": ciphertext });
            let total_before = total;
            for region in &regions {
                let node = self.inventory.nodes_in(*region)[0];
                let described = api
                    .call_node(node, Operation::DescribeKey.name(), &json!({ "KeyId": key }), ReadMode::Linearizable)
                    .await;
                // A key need not exist in every Region. After any other outcome, the decryption must succeed.
                if matches!(described, Outcome::Refused { error, .. } if error == "NotFoundException") {
                    continue;
                }

                match api.call_node(node, Operation::Decrypt.name(), &input, ReadMode::Linearizable).await {
                    Outcome::Done(_) => total += 1,
                    other => {
                        let region = self.host.cluster.region(*region);
                        return Err(format!(
                            "{region} cannot decrypt with material {material} of key {key}: {other:?}"
                        ));
                    }
                }
            }
            if total == total_before && self.lasting_keys.borrow().contains(&key) {
                return Err(format!("key {key} survived, but no Region has it now"));
            }
        }

        Ok(total)
    }
}
