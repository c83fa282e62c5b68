//! `keyrum endpoint`: the endpoint for all Regions as a process of its own.
//!
//! It keeps nothing, so each machine and each target of a load balancer can have one.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use keyrum_node::data::DataFolder;
use keyrum_node::output;
use keyrum_node::topology::Topology;
use keyrum_runtime::World;
use sd_notify::NotifyState;

use crate::exposed::network::Exposure;
use crate::follow::keep_up;
use crate::front::{Front, FrontError};
use crate::listen::CannotListen;
use crate::signals::{INTERRUPTED, Signals};
use crate::supervisor::data_folder;
use crate::{Failure, cli, reach};

/// How often the data folder is looked at for nodes that came or went.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Serves until it is told to stop.
pub(crate) async fn run(args: cli::Endpoint) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World::real();
    let mut topology = Topology::load(&args.config)?;
    topology.bind = args.bind.unwrap_or(topology.bind);
    topology.port = args.port.unwrap_or(topology.port);
    let folder = DataFolder::look(&data_folder(args.data.as_deref(), &topology))?;
    // Said now, not with every call.
    reach::operator(&folder)?;
    let started = Front::start(&world, &topology, &folder, &args.config, None).await;
    let (front, server) = started.map_err(|error| match error {
        FrontError::CannotListen { addr, cause, .. } => CannotListen { addr, cause }.into(),
        other => Failure::from(other),
    })?;
    let exposure = Exposure {
        credentials: topology.credentials,
        reset: false,
        console: false,
    };
    exposure.warn(&[front.addr]);
    output::say(&format!(
        "keyrum: the endpoint takes calls at {} for {}; Ctrl-C stops it\n",
        front.url(),
        folder.record().describe_now()
    ));
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "systemd cannot be told that the endpoint is ready");
    }
    tokio::select! {
        () = follow(&world, &front, folder.root().to_owned()) => {}
        () = keep_up(world.clone(), folder.root().to_owned()) => {}
        () = signals.next() => {}
    }
    tokio::select! {
        () = server.stop() => Ok(ExitCode::SUCCESS),
        () = signals.next() => Ok(ExitCode::from(INTERRUPTED)),
    }
}

/// Passes calls on to the nodes that the folder has at any time.
async fn follow(world: &World, front: &Front, root: PathBuf) {
    let mut told = None;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let root = root.clone();
        let looked = world.blocking.run(move || DataFolder::look(&root)).await;
        match looked {
            Ok(folder) => {
                front.update(&folder);
                told = None;
            }
            // The nodes may be there all the same.
            Err(error) => {
                let text = error.to_string();
                if told.as_ref() != Some(&text) {
                    output::remark(&format!(
                        "keyrum: the endpoint goes on with the nodes it knows: {text}"
                    ));
                }
                told = Some(text);
            }
        }
    }
}
