//! `keyrum cluster certs` and `keyrum domain-key`: passes their flags to the procedures of `keyrum-operator`.

use std::process::ExitCode;

use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_node::output;
use keyrum_operator::certs::{self, Rotation};
use keyrum_operator::domain_key::{self, Operation};
use keyrum_operator::key_files::{self, BackupSource};
use keyrum_types::Region;

use crate::cli::{Certs, KeyFiles, KeyVersions, Opener, Place};
use crate::{Failure, place, watch};

/// Runs `keyrum cluster certs`.
pub(crate) async fn certs(verb: Certs) -> Result<ExitCode, Failure> {
    match verb {
        Certs::Status(args) => {
            let directory = place::current_directory(&args.place).await?;
            let render = async || certs::status(&directory, args.show.json).await;
            watch::show(args.show.watch, render).await?;
            Ok(ExitCode::SUCCESS)
        }
        Certs::Rotate(args) => {
            let rotation = Rotation {
                directory: place::current_directory(&args.place).await?,
                nodes: args.nodes,
                authority: args.authority,
                days: args.days,
            };
            let mut signals = Signals::catch()?;
            tokio::select! {
                done = certs::rotate(&rotation) => done.map(|()| ExitCode::SUCCESS),
                () = signals.next() => {
                    output::remark(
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
pub(crate) async fn key_versions(verb: KeyVersions) -> Result<ExitCode, Failure> {
    let (target, operation) = match verb {
        KeyVersions::Status { place, json } => (place, Operation::Status { json }),
        KeyVersions::Rotate { place, wait } => (place, Operation::Rotate { wait }),
        KeyVersions::Abandon { place, version } => (place, Operation::Abandon { version }),
        KeyVersions::Destroy {
            place,
            version,
            wait,
        } => (place, Operation::Destroy { version, wait }),
    };
    let cluster = place::running(&target.cluster).await?;
    domain_key::run(cluster, target.region.as_ref(), operation).await?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `keyrum domain-key lock|unlock|backup|restore`.
pub(crate) async fn key_files(verb: KeyFiles) -> Result<ExitCode, Failure> {
    match verb {
        KeyFiles::Lock(args) => {
            let files = files(&args.place, args.region, args.opener)?;
            key_files::lock(files, args.with.into()).await?;
        }
        KeyFiles::Unlock(args) => {
            key_files::unlock(files(&args.place, args.region, args.opener)?).await?
        }
        KeyFiles::Backup(args) => {
            place::current_directory(&args.place).await?;
            let files = files(&args.place, args.region, args.opener)?;
            let source = match args.running {
                true => BackupSource::RunningNode,
                false => BackupSource::Files,
            };
            key_files::back_up(files, source, &args.to, args.with.into(), args.plain).await?;
        }
        KeyFiles::Restore(args) => {
            let files = files(&args.place, args.region, args.opener)?;
            key_files::restore(files, args.from).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn files(
    target: &Place,
    region: Option<Region>,
    opener: Opener,
) -> Result<key_files::KeyFiles, Failure> {
    Ok(key_files::KeyFiles {
        directory: place::directory(target)?,
        region,
        unlock: opener.unlock,
    })
}
