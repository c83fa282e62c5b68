//! Why a key file cannot be used.

use std::fmt;
use std::io;
use std::path::PathBuf;

use super::unlock::StaysLocked;

/// Which of a Region's secrets a file holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretKind {
    /// What seals material at rest.
    DomainKey,
    /// What unwraps material of other Regions.
    RegionKey,
    /// A copy of both.
    Backup,
}

impl SecretKind {
    /// How the first line begins; the file's format follows.
    pub(super) fn begins(self) -> &'static str {
        match self {
            Self::DomainKey => "keyrum-domain-key ",
            Self::RegionKey => "keyrum-region-key ",
            Self::Backup => "keyrum-backup ",
        }
    }

    /// What cannot go on without it, and what helps.
    fn without_it(self) -> &'static str {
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

    /// What helps where the file cannot be used.
    fn instead(self) -> &'static str {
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
    /// There is no file, but there is something that needs the key it held.
    #[error(
        "the {kind} file {} is missing{}", path.display(), kind.without_it()
    )]
    Missing {
        /// Which secret.
        kind: SecretKind,
        /// Where it should be.
        path: PathBuf,
    },
    /// Others than the owner may read or write it.
    #[error(
        "the {kind} file {file} is accessible to other users (mode {mode:03o}); its mode must be 600. Nothing was \
         changed. Check who may have read it, then run: chmod 600 {file} (if the volume forces one mode on all files, \
         mount it with 600 for files and 700 for directories)", file = path.display()
    )]
    OpenToOthers {
        /// Which secret.
        kind: SecretKind,
        /// Which file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// It is not such a file, or it is damaged.
    #[error(
        "the {kind} file {} cannot be used: {problem}. Nothing was changed; {}", path.display(),
        kind.instead()
    )]
    Unusable {
        /// Which secret.
        kind: SecretKind,
        /// Which file.
        path: PathBuf,
        /// What is wrong; never shows the key.
        problem: &'static str,
    },
    /// It is locked, and what was given does not open it.
    #[error(
        "the {kind} file {} cannot be unlocked: {why}. Pass the passphrase or key shares with --unlock (for a \
         cluster, when you start it). Nothing was changed", path.display()
    )]
    Locked {
        /// Which secret.
        kind: SecretKind,
        /// Which file.
        path: PathBuf,
        /// What was wrong or missing.
        why: StaysLocked,
    },
    /// There is a file already, and it is never overwritten.
    #[error(
        "the {kind} file {} already exists and is never overwritten{}", path.display(),
        if *kind == SecretKind::Backup { "; choose another file name" } else { "" }
    )]
    Exists {
        /// Which secret.
        kind: SecretKind,
        /// Which file.
        path: PathBuf,
    },
    /// Another domain key took the file's place.
    #[error(
        "the domain key file {} does not contain the domain key that this Region's keys are encrypted under. \
         Nothing was changed. Move it away (to its own Region's directory, if it has one). Running nodes then \
         rewrite the correct file, or you can restore it from a backup with `keyrum domain-key restore`", path.display()
    )]
    Exchanged {
        /// Which file.
        path: PathBuf,
    },
    /// The version is there with another secret.
    #[error(
        "the domain key file {} already contains a different key as version {version}. Nothing was changed",
        path.display()
    )]
    OtherVersion {
        /// Which file.
        path: PathBuf,
        /// Which version.
        version: u32,
    },
    /// It is gone, and this node could write it only as it was before somebody locked it.
    #[error(
        "the domain key file {} is missing. The file was locked with a passphrase or key shares after this node \
         started. The node does not rewrite the file, because its copy would not have the new lock. Restore the \
         file from a backup with `keyrum domain-key restore`", path.display()
    )]
    LockedAndGone {
        /// Which file.
        path: PathBuf,
    },
    /// It is locked, and lacks what this node holds.
    #[error(
        "the domain key file {} lacks version {version} of the key, and this node does not have the passphrase or \
         key shares that unlock the file",
        path.display()
    )]
    LockedWithout {
        /// Which file.
        path: PathBuf,
        /// Which version.
        version: u32,
    },
    /// A domain key without versions would open nothing.
    #[error(
        "version {version} is the only version in the domain key file {} and cannot be removed. Nothing was changed", path.display()
    )]
    LastVersion {
        /// Which file.
        path: PathBuf,
        /// Which version.
        version: u32,
    },
    /// The file system refused.
    #[error("cannot {action} the {kind} file {}: {source}", path.display())]
    Io {
        /// Which secret.
        kind: SecretKind,
        /// Which file.
        path: PathBuf,
        /// What was tried.
        action: &'static str,
        /// What the system said.
        source: io::Error,
    },
}
