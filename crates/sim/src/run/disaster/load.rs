//! Clients that keep replicating and rotating multi-Region keys and moving their primaries during a disaster, in which
//! one Region loses data. The clients save ciphertexts, which must still decrypt after the recovery.
//!
//! `run_disaster` starts the clients with `Load::run`, stops them during the recovery, and then calls `decrypt_all`.
//!
//! The disaster may destroy key material that only the affected Region had, so a ciphertext is saved only if it comes
//! from a *durable* Region. At first, those are the other Regions. If the affected Region survives the loss, it
//! becomes durable too once it has a leader again.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::ReadMode;
use keyrum_lab::experiment::Outcome;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::workload::ClientHost;
use keyrum_lab::workload::api::RecordingClient;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_types::Operation;
use serde_json::{Value, json};

use crate::cluster;
use crate::cluster::Inventory;

/// The number of concurrent clients.
const CLIENTS: usize = 6;

/// Clients work on this many of the newest keys, so that each key sees several changes.
const RECENT_KEYS: usize = 10;

/// The time limit of one `change_random_key`. A client that waited for every response would soon only wait for the
/// failed Region.
const CHANGE_LIMIT: Duration = Duration::from_millis(400);

/// The time after which an abandoned request has taken effect, or never will. A node gives up on a write within 5 s.
const ABANDONED_REQUEST_WAIT: Duration = Duration::from_secs(6);

/// The shared state of the clients.
pub(super) struct Load {
    seed: u64,
    /// The current nodes of each Region. The run shares this inventory, and removes the nodes that it destroys.
    inventory: Inventory,
    host: Rc<ClientHost>,
    /// The indexes of the Regions whose material will survive, so that their ciphertexts must still decrypt.
    durable: RefCell<BTreeSet<usize>>,
    /// The IDs of the keys that the clients have created, oldest first.
    keys: RefCell<Vec<String>>,
    /// One ciphertext for each key ID and key material ID.
    ciphertexts: RefCell<BTreeMap<(String, String), Value>>,
    should_stop: Cell<bool>,
    has_stopped: Cell<bool>,
}

impl Load {
    /// Creates the clients' state. `victim` is the index of the Region that will lose data.
    pub(super) fn new(seed: u64, inventory: Inventory, victim: usize, host: Rc<ClientHost>) -> Rc<Self> {
        Rc::new(Self {
            seed,
            host,
            durable: RefCell::new((0..inventory.region_count()).filter(|region| *region != victim).collect()),
            inventory,
            keys: RefCell::default(),
            ciphertexts: RefCell::default(),
            should_stop: Cell::new(false),
            has_stopped: Cell::new(false),
        })
    }

    /// Records that the disaster is over, and that these Regions will lose nothing more.
    pub(super) fn mark_durable(&self, remaining: &[usize]) {
        self.durable.borrow_mut().extend(remaining);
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
    fn new_client(&self) -> RecordingClient {
        let unused_client_number = 0;
        RecordingClient::new(self.host.clone(), Recorder::disabled(), unused_client_number)
    }

    /// Returns the response, if the Region has a node and the request succeeds.
    async fn call(
        &self,
        api: &mut RecordingClient,
        region: usize,
        operation: Operation,
        input: Value,
    ) -> Option<Value> {
        let node = *self.inventory.nodes_in(region).first()?;
        match api.call_node(node, operation.name(), &input, ReadMode::Linearizable).await {
            Outcome::Done(response) => Some(response),
            Outcome::Refused { .. } | Outcome::NotDone(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Runs the clients until they are stopped.
    pub(super) async fn run(self: Rc<Self>) {
        let client = async |number: usize| {
            let mut api = self.new_client();
            let mut rng = SeededRng::new(self.seed, &format!("load {number}"));
            while !self.should_stop.get() {
                // Failed requests are expected during a disaster, so only a timeout needs handling.
                if tokio::time::timeout(CHANGE_LIMIT, self.change_random_key(&mut api, &mut rng)).await.is_err() {
                    // Drop the client together with its abandoned request.
                    api = self.new_client();
                }
                tokio::time::sleep(Duration::from_millis(rng.between(2, 30))).await;
            }
        };

        join_all((0..CLIENTS).map(client)).await;
        tokio::time::sleep(ABANDONED_REQUEST_WAIT).await;
        self.has_stopped.set(true);
    }

    /// Creates a multi-Region key, or generates a data key under a recent key and then replicates that key, moves its
    /// primary or rotates it. Returns `None` if a request fails.
    async fn change_random_key(&self, api: &mut RecordingClient, rng: &mut SeededRng) -> Option<()> {
        let region = rng.index(self.inventory.region_count());
        let target = rng.index(self.inventory.region_count());
        let age = rng.index(RECENT_KEYS);
        let recent_key = self.keys.borrow().iter().rev().nth(age).cloned();

        // Create a key in 4% of the calls, and whenever too few keys exist.
        let key = match recent_key {
            Some(key) if !rng.percent(4) => key,
            _ => {
                let created = self.call(api, region, Operation::CreateKey, json!({ "MultiRegion": true })).await?;
                self.keys.borrow_mut().push(created["KeyMetadata"]["KeyId"].as_str()?.to_owned());
                return Some(());
            }
        };

        // Save the ciphertext only if this Region's material is certain to survive. Ask before the request, because
        // the Region may become durable while a response from before its loss is on its way.
        let is_durable = self.durable.borrow().contains(&region);
        let generated =
            self.call(api, region, Operation::GenerateDataKey, json!({ "KeyId": key, "KeySpec": "AES_256" })).await?;
        if is_durable {
            let material = generated["KeyMaterialId"].as_str()?.to_owned();
            self.ciphertexts.borrow_mut().insert((key.clone(), material), generated["CiphertextBlob"].clone());
        }

        // Look up the key's primary Region, and send it a random change. The change need not be valid: `target` may
        // be the primary's own Region, for example.
        let described = self.call(api, region, Operation::DescribeKey, json!({ "KeyId": key })).await?;
        let primary_name = described["KeyMetadata"]["MultiRegionConfiguration"]["PrimaryKey"]["Region"].as_str()?;
        let primary = cluster::region_index(primary_name)?;
        let target = cluster::region(target);
        let (operation, input) = match rng.below(5) {
            0 | 1 => (Operation::ReplicateKey, json!({ "KeyId": key, "ReplicaRegion": target })),
            2 | 3 => (Operation::UpdatePrimaryRegion, json!({ "KeyId": key, "PrimaryRegion": target })),
            _ => (Operation::RotateKeyOnDemand, json!({ "KeyId": key })),
        };
        self.call(api, primary, operation, input).await.map(drop)
    }

    /// Decrypts every ciphertext in every Region that has its key, and returns the number of decryptions. Fails if
    /// a decryption fails, if no Region has a ciphertext's key, or if no ciphertext was saved.
    pub(super) async fn decrypt_all(self: Rc<Self>, regions: Vec<usize>) -> Result<u64, String> {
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
                        let region = cluster::region(*region);
                        return Err(format!(
                            "{region} cannot decrypt with material {material} of key {key}: {other:?}"
                        ));
                    }
                }
            }
            if total == total_before {
                return Err(format!("key {key} survived, but no Region has it now"));
            }
        }

        match total {
            0 => Err("no client produced a ciphertext".to_owned()),
            total => Ok(total),
        }
    }
}
