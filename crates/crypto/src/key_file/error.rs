//! The errors of key file operations.

use std::fmt;
use std::io;
use std::path::PathBuf;

use super::unlock::UnlockFailure;

/// The kind of secret that a key file holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretKind {
    /// The domain key, which encrypts key material at rest.
    DomainKey,
    /// The Region's private key, which unwraps material from other Regions.
    RegionKey,
    /// A backup of both keys.
    Backup,
}

impl SecretKind {
    /// Returns the start of the file's first line. The format number follows it.
    pub(super) fn header_prefix(self) -> &'static str {
        match self {
            Self::DomainKey => "keyrum-domain-key ",
            Self::RegionKey => "keyrum-region-key ",
            Self::Backup => "keyrum-backup ",
        }
    }

    /// Returns the end of the error message for a missing file: the consequence, and how to recover.
    fn missing_file_advice(self) -> &'static str {
        match self {
            Self::DomainKey => {
                ", and this node has data encrypted under that key. No KMS key in this Region can be used without \
                 it. Nothing was changed. Restore the file from a backup with `keyrum domain-key restore`, or copy \
                 it from another node of the Region with mode 0600. Then start again"
            }
            Self::RegionKey => {
                ". Other Regions use that key to encrypt the key material that they send here, so this Region \
                 cannot receive multi-Region keys without it. Nothing was changed. Restore the file from a backup \
                 with `keyrum domain-key restore`, or copy it from another node of the Region with mode 0600. Then \
                 start again"
            }
            Self::Backup => ". Nothing was changed",
        }
    }

    /// Returns the advice in the error message for an unusable file.
    fn unusable_file_advice(self) -> &'static str {
        match self {
            Self::DomainKey | Self::RegionKey => {
                "move the file away, then restore it from a backup with `keyrum domain-key restore` or copy it from \
                 another node of the Region, and start again"
            }
            Self::Backup => "use another copy",
        }
    }
}

impl fmt::Display for SecretKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DomainKey => "domain key",
            Self::RegionKey => "Region key",
            Self::Backup => "backup",
        })
    }
}

/// Why a key file cannot be used. Nothing is changed or lost in any of these cases.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file does not exist, but its key is needed.
    #[error(
        "the {kind} file {} is missing{}", path.display(), kind.missing_file_advice()
    )]
    Missing {
        /// The kind of key file.
        kind: SecretKind,
        /// The file's expected path.
        path: PathBuf,
    },
    /// Users other than the owner can access the file.
    #[error(
        "the {kind} file {file} is accessible to other users (mode {mode:03o}); its mode must be 600. Nothing was \
         changed. Check who may have read it, then run: chmod 600 {file} (if the volume forces one mode on all files, \
         mount it with 600 for files and 700 for directories)", file = path.display()
    )]
    InsecurePermissions {
        /// The kind of key file.
        kind: SecretKind,
        /// The file's path.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file is corrupt, or is not a key file of this kind.
    #[error(
        "the {kind} file {} cannot be used: {problem}. Nothing was changed; {}", path.display(),
        kind.unusable_file_advice()
    )]
    Unusable {
        /// The kind of key file.
        kind: SecretKind,
        /// The file's path.
        path: PathBuf,
        /// A description of the problem. It never contains the key.
        problem: &'static str,
    },
    /// The file is locked, and the given passphrase or shares do not unlock it.
    #[error(
        "the {kind} file {} cannot be unlocked: {why}. Pass the passphrase or key shares with --unlock (for a \
         cluster, when you start it). Nothing was changed", path.display()
    )]
    Locked {
        /// The kind of key file.
        kind: SecretKind,
        /// The file's path.
        path: PathBuf,
        /// The reason why unlocking failed.
        why: UnlockFailure,
    },
    /// The file already exists, and key files are never overwritten.
    #[error(
        "the {kind} file {} already exists and is never overwritten{}", path.display(),
        if *kind == SecretKind::Backup { "; choose another file name" } else { "" }
    )]
    Exists {
        /// The kind of key file.
        kind: SecretKind,
        /// The file's path.
        path: PathBuf,
    },
    /// The file contains a different domain key than the Region uses.
    #[error(
        "the domain key file {} does not contain the domain key that this Region's keys are encrypted under. \
         Nothing was changed. Move it away (to its own Region's directory, if it has one). Running nodes then \
         rewrite the correct file, or you can restore it from a backup with `keyrum domain-key restore`", path.display()
    )]
    DifferentDomainKey {
        /// The file's path.
        path: PathBuf,
    },
    /// The file already has a different secret under this version number.
    #[error(
        "the domain key file {} already contains a different key as version {version}. Nothing was changed. \
         Move the file away and keep it, because a backup may need that key. Running nodes then rewrite the file, or \
         you can restore it with `keyrum domain-key restore`",
        path.display()
    )]
    VersionConflict {
        /// The file's path.
        path: PathBuf,
        /// The conflicting version.
        version: u32,
    },
    /// The file is missing, and this node cannot recreate it because it does not have the file's latest lock.
    #[error(
        "the domain key file {} is missing. The file was locked with a passphrase or key shares after this node \
         started. The node does not rewrite the file, because its copy would not have the new lock. Restore the \
         file from a backup with `keyrum domain-key restore`", path.display()
    )]
    MissingAndRelocked {
        /// The file's path.
        path: PathBuf,
    },
    /// The file lacks a version that this node holds, and the node cannot unlock the file to add it.
    #[error(
        "the domain key file {} lacks version {version} of the key, and this node does not have the passphrase or \
         key shares that unlock the file",
        path.display()
    )]
    LockedAndMissingVersion {
        /// The file's path.
        path: PathBuf,
        /// The missing version.
        version: u32,
    },
    /// The only remaining version cannot be removed, because nothing could be decrypted afterwards.
    #[error(
        "version {version} is the only version in the domain key file {} and cannot be removed. Nothing was changed", path.display()
    )]
    LastVersion {
        /// The file's path.
        path: PathBuf,
        /// The version that was to be removed.
        version: u32,
    },
    /// A file system operation failed.
    #[error("cannot {action} the {kind} file {}: {source}", path.display())]
    Io {
        /// The kind of key file.
        kind: SecretKind,
        /// The file's path.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}
