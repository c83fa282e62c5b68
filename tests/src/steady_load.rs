//! A background load for tests that expect no request to fail, for example while certificates are replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use tokio::task::JoinSet;

use crate::sdk::classify_error;
use crate::wait;

const CALLS_PER_ROUND: u64 = 3;

/// One task for each client, which repeatedly creates a key, encrypts and decrypts.
#[derive(Debug)]
pub struct SteadyLoad {
    stop: Arc<AtomicBool>,
    calls: Arc<AtomicU64>,
    tasks: JoinSet<Vec<String>>,
}

impl SteadyLoad {
    /// Starts one task for each client.
    pub fn start(clients: Vec<Client>) -> Self {
        let (stop, calls) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let mut tasks = JoinSet::new();
        for client in clients {
            tasks.spawn(run_client(client, stop.clone(), calls.clone()));
        }
        Self { stop, calls, tasks }
    }

    /// Waits until at least `calls` more requests have succeeded.
    pub async fn wait_for_calls(&self, calls: u64) {
        let target = self.calls.load(Ordering::Relaxed) + calls;
        wait::until_true("successful requests", wait::LONG, async || self.calls.load(Ordering::Relaxed) >= target)
            .await;
    }

    /// Lets every task finish its current round. Returns the number of requests in successful rounds, and the errors.
    pub async fn stop(self) -> (u64, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let failures = self.tasks.join_all().await.concat();
        (self.calls.load(Ordering::Relaxed), failures)
    }
}

async fn run_client(kms: Client, stop: Arc<AtomicBool>, calls: Arc<AtomicU64>) -> Vec<String> {
    let mut failures = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        match round(&kms).await {
            Ok(()) => _ = calls.fetch_add(CALLS_PER_ROUND, Ordering::Relaxed),
            Err(failure) => failures.push(failure),
        }
    }
    failures
}

/// Creates a key, and checks that it decrypts what it encrypts.
async fn round(kms: &Client) -> Result<(), String> {
    let created = kms.create_key().send().await;
    let created = created.map_err(|error| format!("CreateKey: {:?}", classify_error(error)))?;
    let key = created.key_metadata.expect("CreateKey returns metadata").key_id;
    let call = kms.encrypt().key_id(key).plaintext(Blob::new("plain"));
    let encrypted = call.send().await;
    let encrypted = encrypted.map_err(|error| format!("Encrypt: {:?}", classify_error(error)))?;
    let blob = encrypted.ciphertext_blob.expect("Encrypt returns a ciphertext");
    let decrypted = kms.decrypt().ciphertext_blob(blob).send().await;
    let decrypted = decrypted.map_err(|error| format!("Decrypt: {:?}", classify_error(error)))?;
    match decrypted.plaintext.as_ref().map(Blob::as_ref) {
        Some(b"plain") => Ok(()),
        other => Err(format!("Decrypt: {other:?}")),
    }
}
