//! The files that hold a Region's two secrets: `domain.key` (the domain key) and `region.key` (the private key that
//! other Regions wrap material to). Both are text files with mode 0600, stored outside the Raft log and the store.
//!
//! A file is written atomically and synced, and creating a key never overwrites an existing file, because losing the
//! domain key loses every KMS key of the Region. Each update (adding or removing a version, locking or unlocking)
//! atomically replaces the whole file.
//!
//! *Locking* a file means encrypting it with a passphrase or with Shamir key shares (see `lock`). It is unrelated to
//! the advisory file lock that serializes updates (see `disk`).

mod archive;
mod backup;
mod disk;
mod domain;
mod error;
mod format;
mod lock;
mod parcel;
mod passphrase;
mod region;
mod repair;
mod share;
mod store;
#[cfg(test)]
mod tests;
mod unlock;

pub use archive::{Archive, ArchiveKey};
pub use backup::{Backup, RestoredKeyFiles, unwrap_from_node, wrap_for_operator};
pub use domain::{DomainKeyContents, DomainKeyFile, KeyFileProtection, create_domain_key};
pub use error::{KeyFileError, SecretKind};
pub use lock::{FileLock, InvalidLock, PASSPHRASE_CHARS_MIN};
pub use parcel::{Parcel, ParcelCode};
pub use region::{create_region_key, load_region_key, parse_region_public_key, read_region_public_key};
pub use repair::{KeyFileListing, KeysNotPersisted, missing_active_version, read_domain_key_fingerprint};
pub use share::{InvalidShare, Share};
pub use store::{DomainKeyStore, DomainKeyStoreError, MemoryDomainKeyStore};
pub use unlock::{InvalidUnlock, Unlock, UnlockFailure};
