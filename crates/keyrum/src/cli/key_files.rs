//! The arguments of `keyrum domain-key lock|unlock|backup|restore`, and the `--unlock` flag of every command that opens
//! a locked domain key.
//!
//! The domain key is the root key that encrypts a Region's secrets. Its file is *locked* if it is encrypted with a
//! passphrase or secret shares.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use keyrum_operator::key_files::ShareCounts;
use keyrum_operator::unlock::STANDARD_INPUT;
use keyrum_types::Region;

use super::ClusterSelector;
use super::headings::DATA;

/// The flag that supplies the passphrase or shares of locked domain keys.
#[derive(Debug, Default, Args)]
pub(crate) struct UnlockArgs {
    /// File with the passphrase or secret shares that unlock locked domain keys, one per line. Use `-` for standard
    /// input. Without this flag, Keyrum prompts on the terminal
    #[arg(long, value_name = "FILE|-", help_heading = DATA)]
    pub(crate) unlock: Option<PathBuf>,
}

impl UnlockArgs {
    /// Returns whether the passphrase or shares are read from standard input (`--unlock -`).
    pub(crate) fn reads_standard_input(&self) -> bool {
        self.unlock.as_deref().is_some_and(|file| file == Path::new(STANDARD_INPUT))
    }
}

/// The subcommands that manage a Region's key files, whether or not the cluster is running.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyFiles {
    /// Encrypt a Region's key files with a passphrase or with secret shares
    ///
    /// Afterwards, `keyrum dev`, `keyrum node` and `keyrum cluster up` require --unlock or prompt on the terminal.
    /// Nodes that are already running are not affected. Without --passphrase-file or --shares, this command prompts for
    /// a passphrase.
    #[command(after_help = "Examples:
  # Lock every Region's key files with a passphrase
  keyrum domain-key lock --passphrase-file passphrase.txt

  # Lock one Region's key files so that any two of three shares unlock them
  keyrum domain-key lock --region us-east-1 --shares 2/3 --shares-dir shares")]
    Lock(KeyFilesLock),
    /// Decrypt a Region's key files, so that nodes start without a passphrase or shares
    Unlock(KeyFilesUnlock),
    /// Back up all versions of a Region's domain key, and its Region key, to one file
    ///
    /// The Region key is the key pair that protects key material sent by other Regions. Without --passphrase-file,
    /// --shares or --plain, this command prompts for a passphrase to encrypt the backup.
    Backup(KeyFilesBackup),
    /// Restore a Region's missing domain key versions and Region key from a backup
    ///
    /// The command adds missing versions to an existing domain key file. A file that it creates is locked with the same
    /// passphrase or shares as the backup, or with those of --passphrase-file or --shares. A locked cluster needs one of
    /// these flags for an unencrypted backup.
    ///
    /// If running nodes have rewritten a file that you moved away, and the backup's passphrase or shares do not unlock
    /// it, a backup with all of its versions replaces it.
    Restore(KeyFilesRestore),
}

#[derive(Debug, Args)]
pub(crate) struct KeyFilesLock {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Lock only this Region's key files
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    #[command(flatten)]
    pub(crate) new_lock: LockArgs,
    #[command(flatten)]
    pub(crate) unlock_args: UnlockArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KeyFilesUnlock {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Unlock only this Region's key files
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    #[command(flatten)]
    pub(crate) unlock_args: UnlockArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KeyFilesBackup {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Region to back up; optional if the cluster has only one Region
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    /// Backup file to create; it must not exist yet
    #[arg(long, short, value_name = "FILE")]
    pub(crate) output: PathBuf,
    #[command(flatten)]
    pub(crate) new_lock: LockArgs,
    /// Do not encrypt the backup. Anyone who can read the file then has the keys
    #[arg(long, conflicts_with_all = ["passphrase_file", "shares"])]
    pub(crate) plain: bool,
    /// Fetch the keys from the memory of running nodes instead of the key files. Use this flag if the files are lost or
    /// corrupt, or if their passphrase or shares are lost
    #[arg(long, conflicts_with = "unlock")]
    pub(crate) running: bool,
    #[command(flatten)]
    pub(crate) unlock_args: UnlockArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KeyFilesRestore {
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
    /// Region to restore [default: the Region recorded in the backup]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    /// Backup file to restore from
    #[arg(long, value_name = "FILE")]
    pub(crate) from: PathBuf,
    #[command(flatten)]
    pub(crate) new_lock: LockArgs,
    #[command(flatten)]
    pub(crate) unlock_args: UnlockArgs,
}

/// The flags that choose the passphrase or shares of a new lock.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// File with the new passphrase on one line, at least 12 characters long. Use `-` for standard input
    #[arg(long, value_name = "FILE|-")]
    pub(crate) passphrase_file: Option<PathBuf>,
    /// Create N secret shares instead of a passphrase, any K of which unlock the keys, such as 2/3
    #[arg(long, value_name = "K/N", conflicts_with = "passphrase_file", requires = "shares_dir")]
    pub(crate) shares: Option<ShareCounts>,
    /// Directory to write the shares to, one file per share. Use `-` to print them
    #[arg(long, value_name = "DIR|-", requires = "shares")]
    pub(crate) shares_dir: Option<PathBuf>,
}
