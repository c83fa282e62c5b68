//! Opens a node's store, and checks that its data is safe to use.
//!
//! A node must not start on another node's data, on data that is older than its last start, or with a wrong domain key
//! (the root key that encrypts, or *seals*, the Region's secrets). A node that has lost data may have cast a vote that
//! it no longer remembers, so the operator must replace it with a node that has a new ID.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyrum_consensus::{check_owner, is_new, last_start, mark_admitted};
use keyrum_crypto::{DomainKeyring, Fingerprint};
use keyrum_store::{Store, StoreError};
use tokio::time::{Instant, sleep};

use super::blueprint::Blueprint;
use super::{DOMAIN_KEY_FINGERPRINT, NodeError, PREVIOUS_PROCESS_POLL_INTERVAL, PREVIOUS_PROCESS_WAIT};
use crate::data::{io_at, read_restored_state};
use crate::files;

/// Records a node's starts outside its store, so that a store that was deleted or restored from a backup is detected.
/// Each start has a higher number than the one before, and the store records that number too. The methods block.
pub trait StartCounter: Send + Sync + 'static {
    /// Records that the node has a store.
    fn record_store_exists(&self) -> Result<(), NodeError>;

    /// Returns the number of the last recorded start, or 0.
    fn last_start(&self) -> u64;

    /// Records the number of this start.
    fn record_start(&self, number: u64) -> Result<(), NodeError>;

    /// Returns the counter's location, for error messages.
    fn location(&self) -> PathBuf;
}

/// The start counter in a data directory.
pub(super) struct StartFiles {
    /// An empty file whose existence shows that the node has had a store.
    pub(super) store_marker: PathBuf,
    /// The file with the number of the last start.
    pub(super) number_file: PathBuf,
    pub(super) last_start: u64,
}

impl StartCounter for StartFiles {
    fn record_store_exists(&self) -> Result<(), NodeError> {
        let file = self.store_marker.clone();
        files::touch(&file).map_err(|cause| NodeError::StartNotRecorded { file, cause })
    }

    fn last_start(&self) -> u64 {
        self.last_start
    }

    fn record_start(&self, number: u64) -> Result<(), NodeError> {
        let file = self.location();
        let written = files::replace(&file, number.to_string().as_bytes());
        written.map_err(|cause| NodeError::StartNotRecorded { file, cause })
    }

    fn location(&self) -> PathBuf {
        self.number_file.clone()
    }
}

/// Opens the store. Fails if the store belongs to another node, was sealed under another domain key, or is out of date.
pub(super) async fn open_checked(blueprint: &Blueprint) -> Result<Store, NodeError> {
    let store = open(blueprint).await?;
    let (path, name) = (&blueprint.storage.path, &blueprint.name);
    // Check the owner first, because another node's data would be reported as out of date.
    check_owner(&store, &name.region, name.id, &blueprint.group.cluster_id)?;
    check_domain_key(&store, path, &blueprint.keyring, &blueprint.key_file)?;
    install_restored_state(blueprint, &store).await?;
    // The only node of a Region has promised nothing to a peer, so it may start on older data.
    if !blueprint.is_only_node && last_start(&store)? < blueprint.start_counter.last_start() {
        return Err(NodeError::DataOutdated {
            node: name.clone(),
            store: path.clone(),
            file: blueprint.start_counter.location(),
        });
    }
    admit_founder(blueprint, &store).await?;
    Ok(store)
}

/// Lets a founding node participate in Raft although its Region may already count it as a voter. The marker is
/// deleted before the node can vote, so it admits the node only once.
async fn admit_founder(blueprint: &Blueprint, store: &Store) -> Result<(), NodeError> {
    let Some(marker) = blueprint.founder_marker.clone() else {
        return Ok(());
    };
    let store = store.clone();
    let admit = move || {
        mark_admitted(&store)?;
        Ok(files::remove_all(&marker).map_err(io_at(&marker))?)
    };
    blueprint.world.blocking.run(admit).await
}

/// Installs the state from a backup in the store of a restored node, and then deletes the state's file.
async fn install_restored_state(blueprint: &Blueprint, store: &Store) -> Result<(), NodeError> {
    let Some(file) = blueprint.restored_state.clone() else {
        return Ok(());
    };
    let (region, store) = (blueprint.name.region.clone(), store.clone());
    let install = move || {
        let (initial_region, state) = read_restored_state(&file, &region)?;
        state.install(
            &store,
            initial_region.nodes.iter().map(|blueprint| (blueprint.id, blueprint.peer_address())).collect(),
        )?;
        Ok(files::remove_all(&file).map_err(io_at(&file))?)
    };
    blueprint.world.blocking.run(install).await
}

/// Opens the store. If a previous process of the node is still exiting, for example because its supervisor was killed,
/// waits for that process to release the store.
async fn open(blueprint: &Blueprint) -> Result<Store, NodeError> {
    let deadline = Instant::now() + PREVIOUS_PROCESS_WAIT;
    loop {
        let (storage, starts) = (Arc::clone(&blueprint.storage), Arc::clone(&blueprint.start_counter));
        let mut config = blueprint.store.clone();
        config.switches = blueprint.world.switches();
        let open_store = move || {
            let store = Store::open(storage.disk.clone(), &storage.path, config)?;
            // This must be recorded before the node can vote.
            starts.record_store_exists()?;
            Ok(store)
        };
        // The store's threads inherit the priority of the background threads.
        let blocking = blueprint.world.blocking;
        let opening = async move { blocking.run(open_store).await };
        match blueprint.world.tasks.in_background(opening).await {
            Err(NodeError::Store(StoreError::Locked { .. })) if Instant::now() < deadline => {
                sleep(PREVIOUS_PROCESS_POLL_INTERVAL).await;
            }
            opened => return opened,
        }
    }
}

/// Checks that the domain key matches the fingerprint in the store. If the store has no data yet, records the
/// fingerprint instead, which blocks on one disk write.
pub(super) fn check_domain_key(
    store: &Store,
    store_dir: &Path,
    keyring: &DomainKeyring,
    key_file: &Path,
) -> Result<(), NodeError> {
    let unusable = |problem: String| NodeError::DomainKeyFingerprint { store: store_dir.to_owned(), problem };
    let stored_fingerprint = match store.meta(DOMAIN_KEY_FINGERPRINT)? {
        None => None,
        Some(bytes) => Some(
            <[u8; 8]>::try_from(&bytes[..])
                .map_err(|_| unusable(format!("corrupt: it has {} bytes instead of 8", bytes.len())))?,
        ),
    };
    match stored_fingerprint.map(|expected| keyring.check(Fingerprint(expected))) {
        Some(Ok(())) => Ok(()),
        // Nothing is sealed yet, so a different fingerprint can be replaced. This happens if a new node was first
        // started with a wrong domain key, and so received no data from its Region.
        None | Some(Err(_)) if is_new(store) => Ok(store.put_meta(DOMAIN_KEY_FINGERPRINT, &keyring.fingerprint().0)?),
        Some(Err(cause)) => Err(NodeError::WrongDomainKey { file: key_file.to_owned(), cause }),
        None => Err(unusable("missing".to_owned())),
    }
}
