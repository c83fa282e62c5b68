//! `keyrum cluster certs` and `keyrum domain-key`: passes their flags to the procedures of `keyrum-operator`.

use std::process::ExitCode;

use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_operator::certs::{self, RotationOptions};
use keyrum_operator::domain_key::{self, Operation};
use keyrum_operator::key_files::{self, BackupSource, LockOptions};
use keyrum_terminal::output;
use keyrum_terminal::output::color::Text;
use keyrum_types::Region;
use serde_json::json;

use crate::cli::{Certs, ClusterSelector, KeyFiles, KeyVersions, LockArgs, UnlockArgs};
use crate::{Failure, selection, watch};

/// Runs `keyrum cluster certs`.
pub(crate) async fn certs(command: Certs) -> Result<ExitCode, Failure> {
    match command {
        Certs::Status(args) => {
            let directory = selection::refreshed_data_dir(&args.cluster).await?;
            let render = async || certs::status(&directory, output::is_json()).await.map(Text::from);
            watch::show(args.watch, render).await?;
            Ok(ExitCode::SUCCESS)
        }
        Certs::Rotate(args) => {
            let rotation = RotationOptions {
                directory: selection::refreshed_data_dir(&args.cluster).await?,
                nodes: args.nodes,
                authority: args.authority,
                days: args.days,
            };
            let mut signals = Signals::catch()?;
            tokio::select! {
                result = certs::rotate(&rotation) => result.map(|()| ExitCode::SUCCESS),
                () = signals.next() => {
                    output::print_stderr(
                        "keyrum: interrupted. The cluster keeps using its current certificates; run the same \
                         command again to finish",
                    );
                    Ok(ExitCode::from(INTERRUPTED))
                }
            }
        }
    }
}

/// Runs `keyrum domain-key status|rotate|abandon|destroy`.
pub(crate) async fn key_versions(command: KeyVersions) -> Result<ExitCode, Failure> {
    let (selector, operation) = match command {
        KeyVersions::Status { selector } => (selector, Operation::Status),
        KeyVersions::Rotate { selector: place, wait } => (place, Operation::Rotate { wait }),
        KeyVersions::Abandon { selector: place, version } => (place, Operation::Abandon { version }),
        KeyVersions::Destroy { selector: place, version, wait, first_host_erased, unlock_args } => {
            (place, Operation::Destroy { version, wait, unlock: unlock_args.unlock, first_host_erased })
        }
    };
    let directory = selection::running_data_dir(&selector.cluster).await?;
    domain_key::run(directory, selector.region.as_ref(), operation).await?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `keyrum domain-key lock|unlock|backup|restore`.
pub(crate) async fn key_files(command: KeyFiles) -> Result<ExitCode, Failure> {
    match command {
        KeyFiles::Lock(args) => {
            let files = select_key_files(&args.cluster, args.region, args.unlock_args).await?;
            key_files::lock(files, lock_options(args.new_lock)?).await?;
        }
        KeyFiles::Unlock(args) => {
            key_files::unlock(select_key_files(&args.cluster, args.region, args.unlock_args).await?).await?
        }
        KeyFiles::Backup(args) => {
            // Update the data directory's list of nodes from the cluster's other hosts.
            selection::refreshed_data_dir(&args.cluster).await?;
            let files = select_key_files(&args.cluster, args.region, args.unlock_args).await?;
            let source = if args.running { BackupSource::RunningNode } else { BackupSource::Files };
            key_files::back_up(files, source, &args.output, lock_options(args.new_lock)?, args.plain).await?;
            let path = std::path::absolute(args.output)?;
            output::report_messages(json!({ "output": path.to_string_lossy() }))?;
        }
        KeyFiles::Restore(args) => {
            let files = select_key_files(&args.cluster, args.region, args.unlock_args).await?;
            key_files::restore::restore(files, args.from, lock_options(args.new_lock)?).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Converts the flags of a new lock. Shares must be printed before anything is locked with them, but JSON is printed
/// last.
fn lock_options(flags: LockArgs) -> Result<LockOptions, Failure> {
    if output::is_json() && flags.shares_dir.as_ref().is_some_and(|directory| directory.as_os_str() == "-") {
        return Err("nothing was changed: --json cannot print shares; pass a directory to --shares-dir".into());
    }
    Ok(LockOptions { passphrase_file: flags.passphrase_file, shares: flags.shares, out: flags.shares_dir })
}

async fn select_key_files(
    selector: &ClusterSelector,
    region: Option<Region>,
    unlock_args: UnlockArgs,
) -> Result<key_files::KeyFilesTarget, Failure> {
    Ok(key_files::KeyFilesTarget {
        directory: selection::data_dir(selector).await?,
        region,
        unlock: unlock_args.unlock,
    })
}
