//! Keeps a pool of pregenerated RSA key pairs, because generating one can occupy a core for seconds.
//!
//! Nothing is generated in advance until the first request for an RSA key spec. From then on, one thread at the lowest
//! CPU priority (nice 19) keeps 16 key pairs of that spec ready, and sleeps while the pool is full. All nodes in the
//! process share the pool, which also supplies wrapping keys for imports. If a request times out while its key pair is
//! being generated, the finished pair goes into the pool.
//!
//! A simulation generates nothing in advance, because no seed controls the timing of a thread.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use keyrum_crypto::{KeyOperationError, MaterialSecret};
use keyrum_runtime::{Blocking, lock};
use keyrum_types::KeySpec;
use tokio::sync::{mpsc, oneshot};

/// The number of key pairs that are kept ready for each spec.
const POOL_SIZE: usize = 16;

/// The reason why generating a key pair failed.
#[derive(Debug)]
pub(crate) struct GenerationError(pub(crate) String);

/// The unused key pairs, by key spec.
#[derive(Default)]
pub(crate) struct KeyPairPool(Mutex<BTreeMap<KeySpec, Arc<SpecPool>>>);

/// The unused key pairs of one spec. A key pair that does not fit is dropped, which zeroes it.
struct SpecPool {
    sender: mpsc::Sender<MaterialSecret>,
    /// The first waiting request holds this lock, and the others queue for it.
    receiver: tokio::sync::Mutex<mpsc::Receiver<MaterialSecret>>,
}

impl KeyPairPool {
    /// Returns the pool of this process. The nodes in a process share the pool, because they share the cores.
    pub(crate) fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<KeyPairPool>> = Mutex::new(Weak::new());
        let mut shared = lock(&SHARED);
        shared.upgrade().unwrap_or_else(|| {
            let new = Arc::default();
            *shared = Arc::downgrade(&new);
            new
        })
    }

    /// Returns a key pair that no other caller receives: one from the pool, or else the first one that becomes
    /// available. `generate` is the slow function that generates one.
    pub(crate) async fn get(
        &self,
        spec: KeySpec,
        blocking: Blocking,
        generate: impl Fn() -> Result<MaterialSecret, KeyOperationError> + Clone + Send + 'static,
    ) -> Result<MaterialSecret, GenerationError> {
        let pool = self.spec_pool(spec, blocking, &generate);
        tokio::select! {
            biased;
            secret = pool.receive() => Ok(secret),
            generated = pool.generate(blocking, generate) => generated,
        }
    }

    /// Returns the pool for a spec, and starts its background thread on first use.
    fn spec_pool(
        &self,
        spec: KeySpec,
        blocking: Blocking,
        generate: &(impl Fn() -> Result<MaterialSecret, KeyOperationError> + Clone + Send + 'static),
    ) -> Arc<SpecPool> {
        let mut pools = lock(&self.0);
        let pool = pools.entry(spec).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(POOL_SIZE);
            let (generate, background_sender) = (generate.clone(), sender.clone());
            blocking.spawn_precomputation(move || {
                // This blocks while the pool is full, and ends when the pool is dropped.
                while let Ok(secret) = generate()
                    && background_sender.blocking_send(secret).is_ok()
                {}
            });
            let receiver = tokio::sync::Mutex::new(receiver);
            Arc::new(SpecPool { sender, receiver })
        });
        pool.clone()
    }
}

impl SpecPool {
    async fn receive(&self) -> MaterialSecret {
        let next = self.receiver.lock().await.recv().await;
        next.expect("the pool holds a sender, so its channel is never closed")
    }

    /// Generates a key pair for a waiting request. If the request no longer waits, the key pair goes into the pool.
    async fn generate(
        self: &Arc<Self>,
        blocking: Blocking,
        generate: impl FnOnce() -> Result<MaterialSecret, KeyOperationError> + Send + 'static,
    ) -> Result<MaterialSecret, GenerationError> {
        let (result_sender, result_receiver) = oneshot::channel();
        let pool = self.clone();
        let work = move || {
            if let Err(secret) = result_sender.send(generate()?) {
                // The request no longer waits. If the pool is full too, the key pair is dropped.
                let _ = pool.sender.try_send(secret);
            }
            Ok::<_, KeyOperationError>(())
        };
        let done = blocking.compute_on_new_thread(work).await;
        // The outer error is from the thread, and the inner one from `generate`.
        done.map_err(generation_error)?.map_err(generation_error)?;
        result_receiver.await.map_err(generation_error)
    }
}

fn generation_error(error: impl std::fmt::Display) -> GenerationError {
    GenerationError(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::time::{Instant, sleep};
    use zeroize::Zeroizing;

    use super::*;

    const SPEC: KeySpec = KeySpec::Rsa4096;

    fn secret(number: usize) -> MaterialSecret {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        MaterialSecret::from_bytes(Zeroizing::new(bytes))
    }

    fn material_id(secret: &MaterialSecret) -> keyrum_types::MaterialId {
        secret.id(keyrum_types::KeyId::single_region([1; 16]))
    }

    /// Catches key pairs that are generated before the first request, without limit, or not replenished. Also catches a
    /// key pair that two callers receive, and a thread that outlives the pool.
    #[tokio::test]
    async fn key_pairs_are_generated_in_advance() {
        let generated_count = Arc::new(AtomicUsize::new(0));
        let counter = generated_count.clone();
        let generate = move || Ok(secret(counter.fetch_add(1, Ordering::SeqCst)));
        let pairs = KeyPairPool::default();
        let wait_until_full = async |consumed: usize| {
            // The thread generates one more key pair before it finds the pool full.
            while pairs.0.lock().unwrap()[&SPEC].sender.capacity() > 0
                || generated_count.load(Ordering::SeqCst) < consumed + POOL_SIZE + 1
            {
                sleep(Duration::from_millis(1)).await;
            }
        };
        // Take a full pool's worth of key pairs several times. Each must be new, and the pool must refill.
        let rounds = 3;
        let mut received_ids = BTreeSet::new();
        for round in 1..=rounds {
            for _ in 0..POOL_SIZE {
                let secret = pairs.get(SPEC, Blocking::Threads, generate.clone()).await;
                assert!(received_ids.insert(material_id(&secret.unwrap())));
            }
            wait_until_full(round * POOL_SIZE).await;
        }
        // Wait for the callers' own threads. The references that remain are the test's two and the background thread's.
        while Arc::strong_count(&generated_count) > 3 {
            sleep(Duration::from_millis(1)).await;
        }
        // Each caller may have generated a key pair that it did not need, but the thread stops at a full pool.
        sleep(Duration::from_millis(20)).await;
        let total = generated_count.load(Ordering::SeqCst);
        let requests = rounds * POOL_SIZE;
        assert!(total <= 2 * requests + POOL_SIZE + 1, "{total}");

        // Dropping the pool ends the background thread, which releases its reference.
        drop((pairs, generate));
        while Arc::strong_count(&generated_count) > 1 {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Catches a request that keeps waiting for its own key pair, or gives up, although the key pair of a timed-out
    /// request has entered the pool. Also catches a simulation that generates anything in advance.
    #[tokio::test(start_paused = true)]
    async fn a_late_key_pair_goes_to_a_waiting_request() {
        let pairs = KeyPairPool::default();
        let (unblock_sender, unblock_receiver) = std::sync::mpsc::channel::<()>();
        let unblock_receiver = Arc::new(Mutex::new(unblock_receiver));
        let blocked_generate = move || {
            let _ = unblock_receiver.lock().unwrap().recv();
            Ok(secret(0))
        };
        // The request's own generation hangs, and another key pair enters the pool after 30 seconds.
        let request = pairs.get(SPEC, Blocking::Threads, blocked_generate);
        let started = Instant::now();
        let late = async {
            sleep(Duration::from_secs(30)).await;
            let pool = pairs.0.lock().unwrap()[&SPEC].clone();
            pool.sender.try_send(secret(7)).unwrap();
        };
        let (got, ()) = tokio::join!(request, late);
        assert_eq!(material_id(&got.unwrap()), material_id(&secret(7)));
        assert_eq!(started.elapsed(), Duration::from_secs(30));

        drop(unblock_sender);

        // A simulation (`Blocking::Inline`) generates exactly one key pair per request.
        let simulated = KeyPairPool::default();
        let generated_count = Arc::new(AtomicUsize::new(0));
        for _ in 0..3 {
            let generated_count = generated_count.clone();
            let generate = move || Ok(secret(generated_count.fetch_add(1, Ordering::SeqCst)));
            simulated.get(SPEC, Blocking::Inline, generate).await.unwrap();
        }
        assert_eq!(generated_count.load(Ordering::SeqCst), 3);
        assert_eq!(Arc::strong_count(&generated_count), 1, "a background thread is still generating key pairs");
    }
}
