//! The light write load that runs during each step.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fastrand::Rng;
use serde_json::json;

use crate::client::Client;
use crate::layout::{Layout, Node};
use crate::ledger::{Ledger, Promise, Subject};

/// The number of ciphertexts that a step creates. It is small because every later check decrypts them all. Further
/// writes only change descriptions.
const CIPHERTEXTS_PER_STEP: usize = 3;

const PAUSE: Duration = Duration::from_millis(100);

/// The load abandons a write after this time, because the step may have stopped the write's Region.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A KMS key that the load can use.
#[derive(Clone)]
struct Key {
    id: String,
    /// The Regions of its primary and its replica.
    regions: BTreeSet<&'static str>,
}

pub(crate) struct Load {
    rng: Rng,
    step: usize,
    clients: Vec<Client>,
    keys: Vec<Key>,
}

impl Load {
    pub(crate) fn new(rng: Rng, step: usize, layout: &Layout, ledger: &Ledger) -> Self {
        let nodes = layout.select(|node| layout.must_serve(node));
        let keys = ledger.promises.iter().filter_map(|promise| match &promise.subject {
            Subject::Ciphertext { key, .. } => Some(Key { id: key.clone(), regions: promise.required_in.clone() }),
            Subject::Revocation(_) => None,
        });
        Self { rng, step, clients: nodes.iter().map(Node::client).collect(), keys: keys.collect() }
    }

    /// Writes at least once and until the step is over, and returns the acknowledged ciphertexts.
    pub(crate) async fn run(mut self, is_over: &Cell<bool>) -> Vec<Promise> {
        let mut promises = Vec::new();
        while let Some(client) = self.rng.choice(&self.clients).cloned() {
            let encrypts = promises.len() < CIPHERTEXTS_PER_STEP;
            let write = tokio::time::timeout(WRITE_TIMEOUT, self.write(&client, encrypts));
            promises.extend(write.await.ok().flatten());
            if is_over.get() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        promises
    }

    /// With `encrypts`, encrypts under a new or a just changed key, and returns the ciphertext as a promise that it
    /// will decrypt. Otherwise, updates a key's description.
    async fn write(&mut self, client: &Client, encrypts: bool) -> Option<Promise> {
        let keys = self.keys.iter().filter(|key| key.regions.contains(client.region));
        let existing = self.rng.choice(keys.collect::<Vec<_>>()).cloned();
        if !encrypts {
            let body = json!({ "KeyId": existing?.id, "Description": self.rng.u32(..).to_string() });
            client.call("UpdateKeyDescription", body).await.ok()?;
            return None;
        }
        let Key { id: key, regions } = match existing {
            Some(key) if self.rng.bool() => self.change_key(client, key).await,
            _ => self.create_key(client).await?,
        };
        let plaintext = STANDARD.encode(self.rng.u64(..).to_be_bytes());
        let body = json!({ "KeyId": key, "Plaintext": plaintext });
        let response = client.call("Encrypt", body).await.ok()?;
        let subject =
            Subject::Ciphertext { key, blob: response["CiphertextBlob"].as_str().unwrap().to_owned(), plaintext };
        Some(Promise::new(subject, self.step, client.region, regions))
    }

    /// Creates a key, which is a multi-Region key with one replica if a random node is in another Region.
    async fn create_key(&mut self, client: &Client) -> Option<Key> {
        let other = self.rng.choice(&self.clients)?.region;
        let body = json!({ "MultiRegion": other != client.region });
        let response = client.call("CreateKey", body).await.ok()?;
        let id = response["KeyMetadata"]["KeyId"].as_str().unwrap();
        let body = json!({ "KeyId": id, "ReplicaRegion": other });
        let mut key = Key { id: id.to_owned(), regions: BTreeSet::from([client.region]) };
        if other != client.region && client.call("ReplicateKey", body).await.is_ok() {
            key.regions.insert(other);
        }
        self.keys.push(key.clone());
        Some(key)
    }

    /// Tries to rotate a key or to move its primary. The key stays usable whether or not that succeeds.
    async fn change_key(&mut self, client: &Client, key: Key) -> Key {
        let (operation, body) = match key.regions.iter().find(|region| **region != client.region) {
            Some(other) if self.rng.u8(..3) == 0 => {
                ("UpdatePrimaryRegion", json!({ "KeyId": key.id, "PrimaryRegion": other }))
            }
            _ => ("RotateKeyOnDemand", json!({ "KeyId": key.id })),
        };
        let _ = client.call(operation, body).await;
        key
    }
}
