//! The instructions for starting a restored multi-host cluster.

use std::fmt::Write as _;

use keyrum_node::data::{DataDir, TOPOLOGY};

/// Returns the commands that bundle and start the nodes of each host.
pub(super) fn multi_host_instructions(data_dir: &DataDir) -> String {
    let root = data_dir.root().display();
    let mut text = "Create a bundle for each host other than this one, which includes its nodes' data:\n\n".to_owned();
    // Each iteration takes all nodes of one host from the list, and adds that host's command.
    let mut nodes = data_dir.nodes();
    while let Some(first) = nodes.first().cloned() {
        let nodes_on_host = data_dir.hosted_with(std::slice::from_ref(&first));
        nodes.retain(|node| !nodes_on_host.contains(node));
        let names: Vec<_> = nodes_on_host.iter().map(ToString::to_string).collect();
        let host = data_dir.node(&first).map_or_default(|node| node.address.to_string());
        let _ = writeln!(text, "  keyrum cluster bundle {} --output {host}.bundle --data {root}", names.join(" "));
    }
    let _ = write!(
        text,
        "\nRun `keyrum cluster unpack FILE` on each of those hosts, and start the nodes with the commands that it prints. Start \
         this host's nodes with `keyrum node --region NAME --config {root}/{TOPOLOGY} --data {root}`"
    );
    text
}
