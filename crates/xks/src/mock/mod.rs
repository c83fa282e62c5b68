//! The mock XKS proxy and the mock HSM. They encrypt with real AES-256-GCM, and keep their data in files or in memory.
//!
//! A mock's data directory contains these files:
//!
//! - `certificate.pem` and `certificate-key.pem`: a self-signed TLS certificate, which clients trust as its own CA.
//!   Both files can be replaced.
//! - `credential.json`: the access key that clients sign with, in the format that `aws kms create-custom-key-store`
//!   accepts. It can be replaced at any time.
//! - `keys/NAME`: one key's allowed uses, its enabled state and all of its versions.
//! - `faults.json`: the faults that `keyrum xks-proxy fault` sets.
//! - `troubles/`: the *numbered faults*, which `keyrum fault store-*` and `keyrum lab` inject and clear individually.
//!
//! The certificate is read at startup, and changes to the other files take effect on the next request. The files are
//! readable only by their owner but are not encrypted, so use the mocks only for tests.

mod certificate;
mod crypto_user;
mod defaults;
mod faults;
mod keys;
mod numbered_faults;
mod proxy;
mod storage;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_runtime::{BoxStream, World, spawn};
use tokio::time::sleep;
use zeroize::Zeroizing;

use crate::error::ProxyError;
use crate::serve::{Handler, KeyBackend, ReceivedRequest, Rejection, Reply, respond, serve};
use crate::trust_anchor::TrustAnchor;
use crate::types::{ExternalCiphertext, KeyMetadata, ManagerHealth};
use storage::MockStorage;

pub use crypto_user::MOCK_INITIAL_PASSWORD;
pub use defaults::{MOCK_CLUSTER_ID, MOCK_PRIVATE_PROXY_HOST, MOCK_PROXY_CREDENTIAL, MOCK_PROXY_HOST, MOCK_PROXY_PATH};
pub use faults::{FaultyResponse, MockFaults, UnknownFaultyResponse};
pub use keys::KeyUse;
pub use numbered_faults::{ActiveKeyStoreFault, InjectedError, KeyStoreFault};
pub use proxy::MockProxyListener;
pub use storage::TEMPORARY_SUFFIX;

const FAULTS_FILE: &str = "faults.json";
/// The buffer size of an in-process connection to a mock.
const CONNECTION_BUFFER_BYTES: usize = 64 << 10;

/// A mock of an XKS proxy with its key manager, or of an HSM cluster.
///
/// Clones share all data, and so do processes that use the same directory. A change by one of them takes effect for all
/// at once.
#[derive(Clone)]
pub struct MockKeyStore(Arc<MockState>);

struct MockState {
    world: World,
    storage: MockStorage,
}

impl MockKeyStore {
    /// Opens a mock that stores its data in `dir`, and creates the directory if necessary.
    pub fn open(world: &World, dir: &Path) -> io::Result<Self> {
        Ok(Self::new(world, MockStorage::open_directory(dir)?))
    }

    /// Creates a mock that keeps its data in memory.
    pub fn in_memory(world: &World) -> Self {
        Self::new(world, MockStorage::Memory(Default::default()))
    }

    fn new(world: &World, storage: MockStorage) -> Self {
        let world = world.clone();
        Self(Arc::new(MockState { world, storage }))
    }

    /// Returns the mock cluster's trust anchor, which is the file `customerCA.crt`. Creates it on first use.
    pub fn trust_anchor(&self) -> io::Result<TrustAnchor> {
        certificate::trust_anchor(&self.0.storage)
    }

    /// Creates a key. Returns `false` if a key with this name already exists.
    pub fn create_key(&self, name: &str, usage: &[KeyUse]) -> io::Result<bool> {
        let entropy = &*self.0.world.entropy;
        keys::create(&self.0.storage, entropy, name, usage)
    }

    /// Returns the names of all keys, sorted.
    pub fn keys(&self) -> io::Result<Vec<String>> {
        keys::names(&self.0.storage)
    }

    /// Adds a new version to a key. Unless `keep_previous` is set, the previous versions are deleted and their
    /// ciphertexts become undecryptable.
    pub fn rotate_key(&self, name: &str, keep_previous: bool) -> io::Result<()> {
        let entropy = &*self.0.world.entropy;
        let result = keys::rotate(&self.0.storage, entropy, name, keep_previous);
        result.map_err(|rejection| io::Error::other(format!("{name}: {}", rejection.message)))
    }

    /// Destroys a key, and returns whether it existed.
    pub fn destroy_key(&self, name: &str) -> io::Result<bool> {
        keys::destroy(&self.0.storage, name)
    }

    /// Unlocks an HSM's crypto user and returns whether it was locked. Keys and passwords are kept.
    pub fn unlock_user(&self) -> io::Result<bool> {
        crypto_user::unlock(&self.0.storage)
    }

    /// Replaces the faults that apply to every request.
    pub fn set_faults(&self, faults: &MockFaults) -> io::Result<()> {
        if *faults == MockFaults::default() {
            return self.0.storage.remove(FAULTS_FILE).map(drop);
        }
        let json = serde_json::to_vec_pretty(faults)?;
        self.0.storage.write(FAULTS_FILE, &json)
    }

    /// Returns the faults set with [`set_faults`](Self::set_faults).
    pub fn faults(&self) -> io::Result<MockFaults> {
        let Some(json) = self.0.storage.read(FAULTS_FILE)? else {
            return Ok(MockFaults::default());
        };
        serde_json::from_slice(&json).map_err(|error| io::Error::other(format!("{FAULTS_FILE}: {error}")))
    }

    /// Opens an in-process connection to this mock as an HSM. The connection is not logged in.
    pub(crate) fn connect(&self) -> BoxStream {
        let (client_end, server_end) = tokio::io::duplex(CONNECTION_BUFFER_BYTES);
        let session = Session { mock: self.clone(), is_hsm: true, logged_in: AtomicBool::new(false) };
        spawn(serve(Box::new(server_end), Arc::new(session)));
        Box::new(client_end)
    }

    /// Handles a request, subject to the active faults. Returns `None` to close the connection without a response.
    async fn handle_request(&self, session: &Session, path: &str, body: &[u8]) -> Option<Reply> {
        // The mock shares its threads with nodes, so it must not block them on its files.
        let blocking = self.0.world.blocking;
        let active = blocking.in_place(|| -> io::Result<_> {
            let mut faults = self.faults()?;
            let drops_response = self.apply_numbered_faults(path, session.is_hsm, &mut faults)?;
            Ok((faults, drops_response))
        });
        let (faults, drops_response) = match active {
            Ok(active) => active,
            Err(error) => return Some(Err(internal_error(error))),
        };

        sleep(faults.delay()).await;
        if faults.hangs_up {
            return None;
        }
        if path != "/health" && faults.managers_down >= session.managers_count() {
            let error = if session.is_hsm { ProxyError::NoHsm } else { ProxyError::DependencyTimeout };
            return Some(Err(error.into()));
        }

        // A request for a key has the path `/keys/NAME/OPERATION`.
        let key = keyrum_sigv4::url_decode(path.split('/').nth(2).unwrap_or_default());
        if path.starts_with("/keys/") && faults.forgotten_keys.iter().any(|name| name.as_bytes() == key) {
            return Some(Err(ProxyError::KeyNotFound.into()));
        }

        let reply = blocking.in_place(|| faults.apply(|| respond(session, path, body)));
        (!drops_response).then_some(reply)
    }
}

/// The state of one connection to the mock HSM, or of all connections to the mock proxy.
struct Session {
    mock: MockKeyStore,
    is_hsm: bool,
    logged_in: AtomicBool,
}

impl Handler for Session {
    async fn handle(&self, request: ReceivedRequest) -> Option<Reply> {
        let path = request.parts.uri.path();
        self.mock.handle_request(self, path, &request.body).await
    }
}

impl Session {
    /// Returns the number of mock key managers: two HSMs in a cluster, or one key manager behind a proxy.
    fn managers_count(&self) -> usize {
        if self.is_hsm { 2 } else { 1 }
    }

    /// Fails if this is an HSM session that is not logged in.
    fn check_login(&self) -> Result<(), Rejection> {
        if self.is_hsm && !self.logged_in.load(Ordering::Relaxed) {
            Err(ProxyError::NotLoggedIn.into())
        } else {
            Ok(())
        }
    }

    /// Returns the mock's storage, after checking the login.
    fn storage(&self) -> Result<&MockStorage, Rejection> {
        self.check_login()?;
        Ok(&self.mock.0.storage)
    }
}

fn internal_error(error: io::Error) -> Rejection {
    Rejection::new(ProxyError::Internal, error.to_string())
}

impl KeyBackend for Session {
    fn vendor_and_model(&self) -> (String, String) {
        ("Keyrum".to_owned(), "keys in files".to_owned())
    }

    fn managers(&self) -> Vec<ManagerHealth> {
        let down = self.mock.faults().unwrap_or_default().managers_down;
        let health = |number| {
            if number < down { ManagerHealth::Unavailable } else { ManagerHealth::Active }
        };
        (0..self.managers_count()).map(health).collect()
    }

    fn is_hsm(&self) -> bool {
        self.is_hsm
    }

    fn metadata(&self, key: &str) -> Result<KeyMetadata, Rejection> {
        keys::metadata(self.storage()?, key)
    }

    fn encrypt(&self, key: &str, plaintext: &[u8], additional_data: &[u8]) -> Result<ExternalCiphertext, Rejection> {
        let entropy = &*self.mock.0.world.entropy;
        keys::encrypt(self.storage()?, entropy, key, plaintext, additional_data)
    }

    fn decrypt(
        &self,
        key: &str,
        encrypted: &ExternalCiphertext,
        additional_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Rejection> {
        let storage = self.storage()?;
        let lost = self.mock.is_version_lost(key, keys::version_of(encrypted));
        if lost.map_err(internal_error)? {
            Err(ProxyError::InvalidCiphertext.into())
        } else {
            keys::decrypt(storage, key, encrypted, additional_data)
        }
    }

    fn log_in(&self, password: &str) -> Result<(), Rejection> {
        crypto_user::check(&self.mock.0.storage, password, None)?;
        self.logged_in.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn change_password(&self, password: &str, new_password: &str) -> Result<(), Rejection> {
        crypto_user::check(self.storage()?, password, Some(new_password))
    }

    fn create_key(&self, key: &str) -> Result<(), Rejection> {
        self.check_login()?;
        let usage = [KeyUse::Encrypt, KeyUse::Decrypt];
        let created = self.mock.create_key(key, &usage).map_err(internal_error)?;
        if created {
            Ok(())
        } else {
            Err(Rejection::new(ProxyError::InvalidState, "a key with this name already exists"))
        }
    }

    fn destroy_key(&self, key: &str) -> Result<(), Rejection> {
        if keys::destroy(self.storage()?, key).map_err(internal_error)? {
            Ok(())
        } else {
            Err(ProxyError::KeyNotFound.into())
        }
    }

    fn random(&self, count: usize) -> Result<Zeroizing<Vec<u8>>, Rejection> {
        self.check_login()?;
        let mut bytes = Zeroizing::new(vec![0; count]);
        self.mock.0.world.entropy.fill(&mut bytes);
        Ok(bytes)
    }
}
