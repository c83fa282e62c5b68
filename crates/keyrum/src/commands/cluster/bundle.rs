//! `keyrum cluster bundle` and `keyrum cluster unpack`: set up the hosts of a multi-host cluster.
//!
//! A bundle is an encrypted file with everything that another host needs to run some of the cluster's nodes. A separate
//! code decrypts it.

use std::time::{Duration, UNIX_EPOCH};

use keyrum_control::discovery::RunningCluster;
use keyrum_control::membership::gossip;
use keyrum_control::membership::key_copies::OtherHosts;
use keyrum_control::signals::Signals;
use keyrum_control::status;
use keyrum_lab::formatting::list;
use keyrum_node::data::{Bundle, DataDir, TOPOLOGY, io_at};
use keyrum_node::files;
use keyrum_node::topology::Topology;
use keyrum_operator::{exposure, ownership, unlock};
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_types::UnixMillis;
use serde_json::json;

use crate::cli::{CreateBundle, UnpackBundle};
use crate::{Failure, cli, selection};

/// The latest time that RFC 3339 can express, to the year.
const YEAR_9999_MS: u64 = 253_370_764_800_000;

/// Writes a bundle, and assigns its nodes to the other host. Standard output receives only the bundle's code.
pub(crate) async fn create(args: &CreateBundle) -> Result<(), Failure> {
    let world = World::real();
    if args.output.exists() {
        let to = args.output.display();
        return Err(format!("nothing was bundled: {to} already exists; choose another file with --output").into());
    }

    let selector = cli::ClusterSelector { config: args.config.clone(), data: args.data.clone(), endpoint: None };
    let data = selection::refreshed_data_dir(&selector).await?;
    let (topology, topology_text) = match &args.config {
        Some(config) => {
            let _caller = ownership::as_caller();
            Topology::load_with_text(config)?
        }
        None => Topology::load_with_text(&DataDir::read(&data)?.root().join(TOPOLOGY))?,
    };
    if !topology.seed_files.is_empty() {
        return Err(
            "a cluster on several hosts cannot load `seed_files`; remove the setting. To get the keys onto several \
            hosts, load them with `keyrum cluster up`, and use `keyrum cluster backup` and `restore`"
                .into(),
        );
    }

    let data_dir = DataDir::claim_multi_host(&data, &topology, &topology_text, &*world.entropy)?;
    let other_hosts = OtherHosts::query(&data_dir).await?;
    for node in &args.nodes {
        other_hosts.check_bundle(&data_dir, &node.region).map_err(|cause| format!("nothing was bundled: {cause}"))?;
    }
    let already_bundled = possibly_started_elsewhere(&data_dir, &args.nodes).await?;
    let expires_at_ms = world.clock.now().0 + to_millis(args.valid_for);
    let (bundle_text, code) = data_dir.bundle(&args.nodes, UnixMillis(expires_at_ms), &*world.entropy)?;
    {
        let (file, _writer) = ownership::as_writer_of(&args.output);
        files::replace(&file, bundle_text.as_bytes()).map_err(io_at(&file))?;
    }
    if !already_bundled.is_empty() {
        output::print_stderr(&format!(
            "keyrum: already assigned to another machine: {}. A node must run on one machine only, so if it has run \
             there, do not unpack this bundle on a different machine",
            list(&already_bundled)
        ));
    }

    // The code gives access to the keys, so print it only after the nodes are recorded as belonging to the other host.
    data_dir.hand_over(&args.nodes)?;
    output::print_stderr(&format!(
        "keyrum: created the bundle {} for the machine that runs {}. Before {}, run `keyrum cluster unpack {}` on \
         that machine. The command prompts for the following code. Send the code separately from the file:",
        args.output.display(),
        list(&args.nodes),
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(expires_at_ms.min(YEAR_9999_MS))),
        args.output.display(),
    ));
    let code = code.to_display_string();
    let nodes = args.nodes.iter().map(NodeName::to_string);
    let json = json!({
        "output": std::path::absolute(&args.output)?.to_string_lossy(), "code": *code,
        "nodes": Vec::from_iter(nodes), "expires_at_ms": expires_at_ms,
    });
    if let Err(cause) = output::secret::report(&format!("{}\n", *code), &json).await {
        // Nobody can decrypt the file, and it would make a rerun fail.
        let (file, _writer) = ownership::as_writer_of(&args.output);
        files::remove_all(&file).map_err(io_at(&file))?;
        return Err(format!("{cause}. The bundle was deleted, because its code is lost; run the command again").into());
    }

    let local_nodes = data_dir.own_nodes();
    if !local_nodes.is_empty() {
        output::print_stderr(&format!("keyrum: these nodes remain on this machine: {}", list(&local_nodes)));
    }
    Ok(())
}

/// Decrypts a bundle into this host's data directory, and prints the commands that start its nodes.
pub(crate) async fn unpack(args: &UnpackBundle) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let world = World::real();
    let data =
        selection::data_dir_to_create(&cli::ClusterSelector { config: None, data: args.data.clone(), endpoint: None })?;
    let data = ownership::act_as_owner(data);

    let bundle = {
        let _caller = ownership::as_caller();
        Bundle::read(&args.file, &data, &*world.clock)?
    };
    let nodes = list(&bundle.header().nodes);
    let prompt = format!("Enter the code that was printed with the bundle for {nodes} (input is hidden):");
    let code = unlock::read_bundle_code(&world, &prompt, &mut signals).await?;
    let data_dir = bundle.unpack(&code, &*world.entropy)?;

    // The bundle may be older than the cluster's last membership change.
    gossip::refresh(data_dir.root()).await?;
    let root = data_dir.root();
    let topology = Topology::load(&root.join(TOPOLOGY))?;
    exposure::warn_about_exposed_files(&data_dir, &topology);

    let mut start_commands = String::new();
    for node in data_dir.own_nodes() {
        let region = &node.region;
        let id = node.id;
        let data = root.display();
        start_commands +=
            &format!("  keyrum node --region {region} --node {id} --config {data}/{TOPOLOGY} --data {data}\n");
    }

    let next_step = match bundle.renewed_nodes() {
        [] => "Start each of this machine's nodes".to_owned(),
        renewed => format!(
            "It has new certificates for {}, which a running node loads within a second. Start each stopped node",
            list(renewed)
        ),
    };
    output::print(&format!("unpacked the bundle. {next_step} with its command:\n\n{start_commands}"))?;
    let nodes = Vec::from_iter(data_dir.own_nodes().iter().map(NodeName::to_string));
    Ok(output::report_messages(json!({ "data": root.to_string_lossy(), "nodes": nodes }))?)
}

/// Returns the `nodes` that belong to another host, except those that were only registered: the nodes of a Region that
/// has not bootstrapped, and those that their Region's leader does not list as members.
async fn possibly_started_elsewhere<'a>(
    data_dir: &DataDir,
    nodes: &'a [NodeName],
) -> Result<Vec<&'a NodeName>, Failure> {
    let is_elsewhere = |node: &&NodeName| !data_dir.is_own(node) && !data_dir.is_joining(&node.region);
    let mut nodes = Vec::from_iter(nodes.iter().filter(is_elsewhere));
    if !nodes.is_empty() {
        let reports = status::report(&RunningCluster::standalone(data_dir)?).await?;
        nodes.retain(|node| {
            let leader = status::leader_with_quorum(status::statuses_in(&reports, &node.region));
            leader.is_none_or(|leader| leader.members().contains(&node.id))
        });
    }
    Ok(nodes)
}

/// Converts a duration to milliseconds. A duration that does not fit becomes half of `u64::MAX`, so that the current
/// time can still be added.
fn to_millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX / 2)
}
