//! The `key-stores` workload: each client connects, disconnects and updates its own custom key stores, and creates and
//! uses keys in them, while faults are injected into the mock XKS proxy and the mock CloudHSM cluster.
//!
//! Unlike other workloads, these clients check four guarantees themselves:
//!
//! - While a store is disconnected, none of its keys is `Enabled` or usable.
//! - Two KMS keys with the same external key cannot decrypt each other's ciphertexts.
//! - An update with a credential that a public proxy rejects fails.
//! - Every ciphertext that was returned to the client decrypts, at the latest after all faults are cleared.

use std::fmt::Display;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::{KeyState, Operation};
use keyrum_xks::{
    MOCK_CLUSTER_ID, MOCK_INITIAL_PASSWORD, MOCK_PRIVATE_PROXY_HOST, MOCK_PROXY_CREDENTIAL, MOCK_PROXY_HOST,
    MOCK_PROXY_PATH,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::experiment::Outcome;
use crate::state_checks::Finding;
use crate::workload::client::WorkloadClient;
use crate::workload::worker::LATE_APPLY_MAX;
use crate::workload::{Worker, key_state};

const CHECK: &str = "key-stores";

/// How long the final reads wait for a store to reconnect, or for a ciphertext to decrypt.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// From this many ciphertexts on, a client forgets those that it has decrypted.
const CIPHERTEXTS_MAX: usize = 60;
/// The maximum number of keys that a client creates in a CloudHSM key store.
const CLUSTER_KEYS_MAX: usize = 3;

/// The external keys of the mock proxy that support all operations.
const EXTERNAL_KEYS: [&str; 2] = ["foo", "bar"];

/// The length of all plaintexts. It is fixed, so that all ciphertexts have the same layout.
const PLAINTEXT_BYTES: usize = 24;

/// The offset in bytes of a ciphertext's outer layer, the part that the custom key store encrypted (see
/// `keyrum_crypto::ciphertext::custom_key_store`).
const OUTER_LAYER_OFFSET: usize = 92;

/// The mock CloudHSM cluster accepts any certificate as its trust anchor.
const TRUST_ANCHOR: &str = include_str!("anchor.pem");

const CREDENTIAL: &str = "XksProxyAuthenticationCredential";

/// How often a disconnected store is updated before it is connected.
const UPDATE_PERCENT: u64 = 60;

/// The fields of UpdateCustomKeyStore, in groups that are valid together.
#[derive(Clone, Copy)]
enum Update {
    Name,
    Path,
    Credential,
    WrongCredential,
    PublicEndpoint,
    VpcService,
    Cluster,
    Password,
}

/// The index of the store that always has a public endpoint. Only it gets wrong credentials, because an update does not
/// call a proxy behind a VPC endpoint service.
const PUBLIC_STORE: usize = 0;

const PUBLIC_UPDATE_WEIGHTS: &[(Update, u64)] =
    &[(Update::Name, 3), (Update::Path, 3), (Update::Credential, 1), (Update::WrongCredential, 2)];
const PROXY_UPDATE_WEIGHTS: &[(Update, u64)] = &[
    (Update::Name, 2),
    (Update::Path, 2),
    (Update::Credential, 1),
    (Update::PublicEndpoint, 2),
    (Update::VpcService, 3),
];
const CLUSTER_UPDATE_WEIGHTS: &[(Update, u64)] = &[(Update::Name, 2), (Update::Cluster, 1), (Update::Password, 1)];

/// The client's knowledge of one of its custom key stores.
struct Store {
    name: String,
    /// The URI path of the store's XKS proxy, or `None` for a CloudHSM key store.
    proxy_path: Option<String>,
    id: Option<String>,
    /// Whether the store is certainly disconnected, and stays so until the client connects it.
    is_disconnected: bool,
    /// The time until which a ConnectCustomKeyStore call with an unknown outcome may still be applied.
    may_connect_until: Option<Instant>,
    /// Whether the client has never connected the store. KMS changes the password of a cluster when it connects.
    is_new: bool,
}

/// A KMS key, with the index of its store and the name of its external key, if it has one.
struct Key {
    id: String,
    store: usize,
    external_key: Option<&'static str>,
}

/// A ciphertext, with the index of its key and its plaintext. Both texts are in Base64.
struct Ciphertext {
    key: usize,
    plaintext: String,
    blob: String,
    has_decrypted: bool,
}

/// The state of one client of this workload.
struct StoreClient<'o> {
    worker: &'o Worker,
    client: WorkloadClient,
    /// The client's stores. The last one never has keys, and is repeatedly created and deleted.
    stores: Vec<Store>,
    keys: Vec<Key>,
    ciphertexts: Vec<Ciphertext>,
}

/// Runs one client, from its first call to its final reads.
pub(crate) async fn run(worker: &Worker, client: WorkloadClient) {
    let name = format!("{}-{}", worker.name, worker.index + 1);
    let store = |suffix: &str, path: Option<String>| Store {
        name: format!("{name}-{suffix}"),
        proxy_path: path,
        id: None,
        is_disconnected: true,
        may_connect_until: None,
        is_new: true,
    };
    let behind_proxy = |suffix: &str| store(suffix, Some(format!("/{name}/{suffix}{MOCK_PROXY_PATH}")));
    let mut stores = vec![behind_proxy("one"), behind_proxy("other")];
    // A CloudHSM cluster can back only one store, so only the first client uses it.
    if worker.index == 0 {
        stores.push(store("cluster", None));
    }
    // The temporary store, which never has keys.
    stores.push(behind_proxy("passing"));
    let mut store_client = StoreClient { worker, client, stores, keys: Vec::new(), ciphertexts: Vec::new() };
    while store_client.client.is_working() {
        store_client.step().await;
        worker.pause(&mut store_client.client).await;
    }
    worker.wait_for_final_reads(&mut store_client.client).await;
    store_client.final_reads().await;
}

impl StoreClient<'_> {
    async fn call(&mut self, operation: Operation, input: Value) -> Outcome {
        self.client.call(operation, input).await
    }

    fn report(&self, message: impl Display) {
        let finding = Finding::new(CHECK, format_args!("{}: {message}", self.worker.name));
        tracing::info!(%finding, "FINDING");
        self.worker.progress.findings.borrow_mut().push(finding);
    }

    /// Performs one random action on a random store or key.
    async fn step(&mut self) {
        const TEMPORARY_STORE_PERCENT: u64 = 8;
        const RECONNECT_PERCENT: u64 = 50;

        let temporary_store = self.stores.len() - 1;
        let store_index = if self.client.rng.percent(TEMPORARY_STORE_PERCENT) {
            temporary_store
        } else {
            self.client.rng.index(temporary_store)
        };
        if self.stores[store_index].id.is_none() {
            return self.create_store(store_index).await;
        }
        if store_index == temporary_store {
            return self.cycle_temporary_store(store_index).await;
        }
        if self.stores[store_index].is_disconnected && self.client.rng.percent(RECONNECT_PERCENT) {
            if self.client.rng.percent(UPDATE_PERCENT) {
                self.update(store_index).await;
            }
            return self.connect(store_index).await;
        }

        let key = (!self.keys.is_empty()).then(|| self.client.rng.index(self.keys.len()));
        let disconnect_percent = 30;
        // The width of each range is the action's probability in percent.
        match (self.client.rng.below(100), key) {
            (0..15, _) => self.toggle_connection(store_index, disconnect_percent).await,
            (15..30, _) | (_, None) => self.create_key(store_index).await,
            (30..60, Some(key)) => self.encrypt(key).await,
            (60..85, _) => self.decrypt_random().await,
            (85..92, _) => self.decrypt_with_wrong_key().await,
            (_, Some(key)) => self.describe(key).await,
        }
    }

    async fn create_store(&mut self, store_index: usize) {
        let Store { name, proxy_path: path, .. } = &self.stores[store_index];
        let mut input = json!({ "CustomKeyStoreName": name });
        let settings = match path {
            Some(path) => json!({
                "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
                "XksProxyConnectivity": "PUBLIC_ENDPOINT",
                "XksProxyUriEndpoint": format!("https://{MOCK_PROXY_HOST}"),
                "XksProxyUriPath": path,
                CREDENTIAL: proxy_credential(),
            }),
            None => json!({
                "CloudHsmClusterId": MOCK_CLUSTER_ID,
                "TrustAnchorCertificate": TRUST_ANCHOR,
                "KeyStorePassword": MOCK_INITIAL_PASSWORD,
            }),
        };
        let settings = settings.as_object().expect("the settings are a JSON object").clone();
        input.as_object_mut().expect("the input is a JSON object").extend(settings);

        if let Outcome::Done(response) = self.call(Operation::CreateCustomKeyStore, input).await {
            let id = response["CustomKeyStoreId"].as_str().map(str::to_owned);
            if id.is_none() {
                self.report(format_args!("CreateCustomKeyStore returned an invalid response: {response}"));
            }
            self.stores[store_index].id = id;
        }
    }

    /// Returns a request with the ID of a store.
    fn store_input(&self, store_index: usize) -> Value {
        json!({ "CustomKeyStoreId": self.stores[store_index].id })
    }

    async fn connect(&mut self, store_index: usize) {
        self.stores[store_index].is_disconnected = false;
        self.stores[store_index].is_new = false;
        let id = self.store_input(store_index);
        self.call(Operation::ConnectCustomKeyStore, id).await;
        // Even a call that succeeded may have had an attempt with an unknown outcome.
        self.stores[store_index].may_connect_until = self.client.last_unknown_at.map(|ended| ended + LATE_APPLY_MAX);
    }

    /// Disconnects a store. The store counts as certainly disconnected only if no earlier connect call can still be
    /// applied.
    async fn disconnect(&mut self, store_index: usize) {
        let may_connect_until = self.stores[store_index].may_connect_until;
        let no_connect_in_flight = may_connect_until.is_none_or(|until| Instant::now() > until);
        let id = self.store_input(store_index);
        if let Outcome::Done(_) = self.call(Operation::DisconnectCustomKeyStore, id).await {
            self.stores[store_index].is_disconnected = no_connect_in_flight;
        }
    }

    /// Returns a store's connection state, or `None` if it cannot be read.
    async fn connection_state(&mut self, store_index: usize) -> Option<String> {
        let id = self.store_input(store_index);
        match self.call(Operation::DescribeCustomKeyStores, id).await {
            Outcome::Done(response) => {
                let state = &response["CustomKeyStores"][0]["ConnectionState"];
                state.as_str().map(str::to_owned)
            }
            _ => None,
        }
    }

    /// Connects a disconnected store, and disconnects a failed one. Disconnects a connected store with the probability
    /// `disconnect_percent`, and otherwise updates it.
    async fn toggle_connection(&mut self, store_index: usize, disconnect_percent: u64) {
        match self.connection_state(store_index).await.as_deref() {
            Some("DISCONNECTED") => self.connect(store_index).await,
            Some("FAILED") => self.disconnect(store_index).await,
            Some("CONNECTED") if self.client.rng.percent(disconnect_percent) => {
                self.disconnect(store_index).await;
                // Use one of the store's keys immediately, often through another node.
                self.client.switch_nodes();
                let mut keys = (0..self.keys.len()).filter(|key| self.keys[*key].store == store_index);
                if let Some(key) = keys.next() {
                    self.encrypt(key).await;
                    self.describe(key).await;
                }
            }
            Some("CONNECTED") => self.update(store_index).await,
            _ => {}
        }
    }

    /// Updates one or two groups of a store's fields, and reads the store back for the checkers.
    async fn update(&mut self, store_index: usize) {
        let store = &self.stores[store_index];
        let weights = match store.proxy_path {
            Some(_) if store_index == PUBLIC_STORE => PUBLIC_UPDATE_WEIGHTS,
            Some(_) => PROXY_UPDATE_WEIGHTS,
            None => CLUSTER_UPDATE_WEIGHTS,
        };
        let mut input = self.store_input(store_index);
        for _ in 0..self.client.rng.between(1, 2) {
            let update = self.client.rng.weighted(weights);
            self.add_fields(&mut input, store_index, update);
        }

        let is_wrong = input.get(CREDENTIAL).is_some_and(|credential| *credential != proxy_credential());
        let has_password = input.get("KeyStorePassword").is_some();
        if self.call(Operation::UpdateCustomKeyStore, input).await.response().is_some() && is_wrong {
            let name = &self.stores[store_index].name;
            self.report(format_args!("the custom key store {name} accepted a credential that its proxy rejects"));
        }

        // The initial password must not be applied after the first connection.
        if has_password && self.client.api.had_unknown_attempt {
            sleep(LATE_APPLY_MAX).await;
        }
        self.connection_state(store_index).await;
    }

    fn add_fields(&mut self, input: &mut Value, store_index: usize, update: Update) {
        let store = &self.stores[store_index];
        let name = self.worker.shared.unique_name(&store.name);
        match update {
            Update::Password if store.is_new => input["KeyStorePassword"] = json!(MOCK_INITIAL_PASSWORD),
            Update::Name | Update::Password => input["NewCustomKeyStoreName"] = json!(name),
            Update::Cluster => input["CloudHsmClusterId"] = json!(MOCK_CLUSTER_ID),
            Update::Path => input["XksProxyUriPath"] = json!(format!("/{name}{MOCK_PROXY_PATH}")),
            Update::Credential => input[CREDENTIAL] = proxy_credential(),
            Update::WrongCredential => {
                let (member, length) = self.client.rng.pick(&[("AccessKeyId", 20), ("RawSecretAccessKey", 43)]);
                input[CREDENTIAL] = proxy_credential();
                input[CREDENTIAL][member] = json!("W".repeat(length));
            }
            Update::PublicEndpoint => {
                input["XksProxyConnectivity"] = json!("PUBLIC_ENDPOINT");
                input["XksProxyUriEndpoint"] = json!(format!("https://{MOCK_PROXY_HOST}"));
            }
            Update::VpcService => {
                let region = self.client.region_name(self.client.home);
                let number = self.client.rng.number();
                input["XksProxyConnectivity"] = json!("VPC_ENDPOINT_SERVICE");
                input["XksProxyUriEndpoint"] = json!(format!("https://{MOCK_PRIVATE_PROXY_HOST}"));
                input["XksProxyVpcEndpointServiceName"] =
                    json!(format!("com.amazonaws.vpce.{region}.vpce-svc-{number:017x}"));
                if let Some(owner) = self.client.rng.pick(&[None, Some("444455556666")]) {
                    input["XksProxyVpcEndpointServiceOwner"] = json!(owner);
                }
            }
        }
    }

    /// Advances the store without keys through its cycle: connect, disconnect and delete.
    async fn cycle_temporary_store(&mut self, store_index: usize) {
        const RECONNECT_PERCENT: u64 = 50;

        if !self.stores[store_index].is_disconnected || self.client.rng.percent(RECONNECT_PERCENT) {
            let disconnect_percent = 100;
            return self.toggle_connection(store_index, disconnect_percent).await;
        }
        let id = self.store_input(store_index);
        if let Outcome::Done(_) = self.call(Operation::DeleteCustomKeyStore, id.clone()).await {
            let store = &mut self.stores[store_index];
            (store.id, store.may_connect_until) = (None, None);
            if let Outcome::Done(response) = self.call(Operation::DescribeCustomKeyStores, id).await
                && self.client.has_strong_reads()
            {
                self.report(format_args!("a custom key store still exists after it was deleted: {response}"));
            }
        }
    }

    /// Creates a key in a store, or decrypts a ciphertext instead if the store has no room for another key.
    async fn create_key(&mut self, store_index: usize) {
        let is_in_store = |key: &&Key| key.store == store_index;
        let behind_proxy = self.stores[store_index].proxy_path.is_some();
        let external_key_per_kms_key: Vec<_> =
            self.keys.iter().filter(is_in_store).map(|key| key.external_key).collect();
        let free_external_key = EXTERNAL_KEYS.into_iter().find(|name| !external_key_per_kms_key.contains(&Some(name)));

        let description = self.worker.shared.unique_name(&self.worker.name);
        let mut input = self.store_input(store_index);
        input["Description"] = json!(description);
        let external = match (behind_proxy, free_external_key) {
            (true, Some(name)) => {
                input["Origin"] = json!("EXTERNAL_KEY_STORE");
                input["XksKeyId"] = json!(name);
                Some(name)
            }
            (false, _) if external_key_per_kms_key.len() < CLUSTER_KEYS_MAX => {
                input["Origin"] = json!("AWS_CLOUDHSM");
                None
            }
            _ => return self.decrypt_random().await,
        };

        if let Outcome::Done(response) = self.call(Operation::CreateKey, input).await {
            let id = response["KeyMetadata"]["KeyId"].as_str().unwrap_or_default().to_owned();
            if self.stores[store_index].is_disconnected {
                self.report(format_args!("key {id} was created in a disconnected custom key store"));
            }
            // Share the key with the workload's read-only clients, which wait until there is one.
            self.worker.shared.keys.borrow_mut().push(id.clone());
            self.worker.shared.ready.set(true);
            self.keys.push(Key { id, store: store_index, external_key: external });
        }
    }

    /// Returns the response of a call that used a key, if the call succeeded. Reports a finding if it succeeded
    /// although the key's store was disconnected.
    fn check_key_use(&self, key: usize, outcome: Outcome) -> Option<Value> {
        let Outcome::Done(response) = outcome else {
            return None;
        };
        let Key { id, store, .. } = &self.keys[key];
        if self.stores[*store].is_disconnected && self.client.has_strong_reads() {
            self.report(format_args!("key {id} was used while its custom key store was disconnected"));
        }
        Some(response)
    }

    async fn encrypt(&mut self, key: usize) {
        const ENCRYPT_PERCENT: u64 = 70;

        let id = self.keys[key].id.clone();
        let (operation, input) = if self.client.rng.percent(ENCRYPT_PERCENT) {
            let plaintext = STANDARD.encode(self.client.rng.bytes(PLAINTEXT_BYTES));
            (Operation::Encrypt, json!({ "KeyId": id, "Plaintext": plaintext }))
        } else {
            (Operation::GenerateDataKey, json!({ "KeyId": id, "NumberOfBytes": PLAINTEXT_BYTES }))
        };
        let outcome = self.call(operation, input.clone()).await;
        let Some(response) = self.check_key_use(key, outcome) else {
            return;
        };
        let plaintext = input["Plaintext"].as_str().or(response["Plaintext"].as_str());
        let (Some(plaintext), Some(blob)) = (plaintext, response["CiphertextBlob"].as_str()) else {
            return self.report(format_args!("{operation} returned an invalid response: {response}"));
        };
        while self.ciphertexts.len() >= CIPHERTEXTS_MAX
            && let Some(proven) = self.ciphertexts.iter().position(|ciphertext| ciphertext.has_decrypted)
        {
            self.ciphertexts.remove(proven);
        }
        self.ciphertexts.push(Ciphertext {
            key,
            plaintext: plaintext.to_owned(),
            blob: blob.to_owned(),
            has_decrypted: false,
        });
    }

    async fn decrypt_random(&mut self) {
        if !self.ciphertexts.is_empty() {
            let ciphertext_index = self.client.rng.index(self.ciphertexts.len());
            self.decrypt_and_verify(ciphertext_index).await.ok();
        }
    }

    /// Decrypts one of the remembered ciphertexts and verifies the plaintext. Returns the outcome as the error if the
    /// call did not succeed.
    async fn decrypt_and_verify(&mut self, ciphertext_index: usize) -> Result<(), Outcome> {
        let Ciphertext { key, blob, plaintext, .. } = &self.ciphertexts[ciphertext_index];
        let key = *key;
        let plaintext = plaintext.clone();
        let input = json!({ "CiphertextBlob": blob });
        let outcome = self.call(Operation::Decrypt, input).await;
        let Some(response) = self.check_key_use(key, outcome.clone()) else {
            return Err(outcome);
        };
        if response["Plaintext"] != json!(plaintext) {
            let id = &self.keys[key].id;
            self.report(format_args!("a ciphertext of key {id} decrypts to the wrong plaintext"));
        }
        self.ciphertexts[ciphertext_index].has_decrypted = true;
        Ok(())
    }

    /// Tries to decrypt a ciphertext with a different KMS key that uses the same external key, which must fail.
    async fn decrypt_with_wrong_key(&mut self) {
        const IN_REQUEST_PERCENT: u64 = 50;

        let share_external_key = |one: &Ciphertext, other: &Ciphertext| {
            let one = &self.keys[one.key];
            let other = &self.keys[other.key];
            one.id != other.id && one.external_key.is_some() && one.external_key == other.external_key
        };
        let pairs: Vec<_> = (self.ciphertexts.iter())
            .flat_map(|one| self.ciphertexts.iter().map(move |other| (one, other)))
            .filter(|(one, other)| share_external_key(one, other))
            .collect();
        if pairs.is_empty() {
            return;
        }

        let (foreign, own) = pairs[self.client.rng.index(pairs.len())];
        let key = self.keys[own.key].id.clone();
        // Name the wrong key either in the request, or in the ciphertext's header.
        let input = if self.client.rng.percent(IN_REQUEST_PERCENT) {
            json!({ "KeyId": key, "CiphertextBlob": foreign.blob })
        } else {
            json!({ "CiphertextBlob": splice_outer_layer(&foreign.blob, &own.blob) })
        };

        if let Outcome::Done(_) = self.call(Operation::Decrypt, input).await {
            self.report(format_args!(
                "key {key} decrypted a ciphertext of another KMS key that uses the same external \
                 key"
            ));
        }
    }

    /// Describes a key, and reports a finding if it is `Enabled` although its store is disconnected.
    async fn describe(&mut self, key: usize) {
        let Key { id, store, .. } = &self.keys[key];
        let id = id.clone();
        let must_be_unavailable = self.stores[*store].is_disconnected && self.client.has_strong_reads();
        if let Outcome::Done(response) = self.call(Operation::DescribeKey, json!({ "KeyId": id })).await
            && must_be_unavailable
            && key_state(&response["KeyMetadata"]) == Some(KeyState::Enabled)
        {
            self.report(format_args!("key {id} is \"Enabled\" while its custom key store is disconnected"));
        }
    }

    /// Reconnects all stores that have keys, and decrypts all remembered ciphertexts.
    async fn final_reads(&mut self) {
        for index in 0..self.stores.len() {
            if self.keys.iter().any(|key| key.store == index) && !self.reconnect(index).await {
                return;
            }
        }
        for index in 0..self.ciphertexts.len() {
            let deadline = Instant::now() + RECOVERY_TIMEOUT;
            while let Err(outcome) = self.decrypt_and_verify(index).await {
                if Instant::now() > deadline {
                    let key = &self.keys[self.ciphertexts[index].key].id;
                    return self.report(format_args!(
                        "a ciphertext of key {key} fails to decrypt although its custom key \
                         store has recovered: {outcome}"
                    ));
                }
                self.client.switch_nodes();
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Tries to connect a store until `RECOVERY_TIMEOUT` and its held states have passed, and returns whether it succeeded.
    async fn reconnect(&mut self, store_index: usize) -> bool {
        let deadline = Instant::now() + RECOVERY_TIMEOUT + self.client.api.cluster().hold_allowance.get();
        loop {
            let state = self.connection_state(store_index).await;
            match state.as_deref() {
                Some("CONNECTED") => {
                    self.stores[store_index].is_disconnected = false;
                    return true;
                }
                Some("DISCONNECTED") => self.connect(store_index).await,
                Some("FAILED") => self.disconnect(store_index).await,
                _ => {}
            }

            if Instant::now() > deadline {
                let name = &self.stores[store_index].name;
                let state = state.as_deref().unwrap_or("unknown");
                self.report(format_args!(
                    "the custom key store {name} can no longer be connected; its state is {state}"
                ));
                return false;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn proxy_credential() -> Value {
    serde_json::from_str(MOCK_PROXY_CREDENTIAL).expect("the mock proxy's credential is valid JSON")
}

/// Returns a ciphertext that combines the header of `to`, which names its key, with the outer layer of `from`.
fn splice_outer_layer(from: &str, to: &str) -> String {
    let decode = |text| STANDARD.decode(text).unwrap_or_default();
    let from = decode(from);
    let mut to = decode(to);
    to.truncate(OUTER_LAYER_OFFSET);
    to.extend(from.get(OUTER_LAYER_OFFSET..).unwrap_or_default());
    STANDARD.encode(to)
}
