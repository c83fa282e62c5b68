//! The errors of the commands that manage key files.

use std::path::PathBuf;

use keyrum_crypto::Fingerprint;
use keyrum_types::Region;

/// Why a key file command failed without changing anything.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyFilesError {
    #[error("nothing was changed: there is no Region {region} in {}", data_dir.display())]
    NoSuchRegion { region: Region, data_dir: PathBuf },
    #[error(
        "nothing was changed: choose the Region to back up with --region; the cluster has {}",
        crate::join_names(available)
    )]
    RegionRequired { available: Vec<Region> },
    #[error("nothing was changed: {} is a backup of {found}, not of \
             {requested}; check --from and --region", from.display())]
    WrongRegion { from: PathBuf, found: Region, requested: Region },
    #[error("nothing was changed: {} is a backup of another cluster: its Region key differs from the one that \
             cluster.json records for {region}; check --from and --data", from.display())]
    WrongCluster { from: PathBuf, region: Region },
    #[error("nothing was changed: {} contains the domain key {found}, but the data of {region} is encrypted under \
             {expected}; use a backup of that domain key", from.display())]
    WrongDomainKey { from: PathBuf, region: Region, found: Fingerprint, expected: Fingerprint },
    #[error("nothing was changed: {} lacks version {version} of the domain key, which encrypts the keys of \
             {region}, so a backup of this file could not decrypt them. If the Region is running, use `keyrum \
             domain-key backup --running` to fetch the domain key from the nodes' memory. Otherwise, look for the \
             version in an earlier backup", file.display())]
    VersionMissingFromFile { region: Region, file: PathBuf, version: u32 },
    #[error(
        "nothing was changed: this host's key files of {region} may be outdated, and nothing can check them ({cause}). \
         Start a node of the Region, or run the command on a host that has a node's data"
    )]
    VersionUnknown { region: Region, cause: String },
    #[error("nothing was changed: no node of {region} responds; check the nodes with `keyrum cluster status`")]
    NoNodeResponds { region: Region },
    #[error(
        "nothing was changed: no reachable node of {region} has version {version} of the domain key, which encrypts \
         the Region's keys, so a backup could not decrypt them; look for the version in an earlier backup"
    )]
    VersionMissingFromNodes { region: Region, version: u32 },
    #[error("nothing was changed: cannot write the share file {}: {cause}", file.display())]
    ShareWriteFailed { file: PathBuf, cause: std::io::Error },
    #[error(
        "nothing was changed: the share file {} already exists, and may still be needed to unlock a domain key file \
         or a backup. Choose another directory with --shares-dir, and add `--region {region}` if other Regions are \
         already locked. You can delete an old share once no file that it unlocks remains",
        file.display()
    )]
    ShareExists { file: PathBuf, region: Region },
    #[error(
        "nothing was changed: {} does not match the backup, because it holds the key of another Region or cluster. \
         Move it away (to its own Region's directory, if it has one), and restore again",
        file.display()
    )]
    ForeignKeyFile { file: PathBuf },
    #[error(
        "nothing was changed: the cluster's key files are locked, but the backup is not. Pass --passphrase-file or \
         --shares to lock the restored files"
    )]
    UnlockedBackup,
    #[error(
        "nothing was changed: {} exists, and keeps its lock. Restore without --passphrase-file and --shares, and then \
         run `keyrum domain-key lock`",
        file.display()
    )]
    LockKept { file: PathBuf },
    #[error(
        "nothing was locked with the shares, because they were not saved: {cause}. Correct the output, and run \
             the command again"
    )]
    SharesNotPrinted { cause: std::io::Error },
}
