//! Reminds the operator that a command changes only this host's key files. Each host of a multi-host cluster has its
//! own copy.

use std::collections::BTreeMap;

use keyrum_control::membership::multi_host::format_nodes;
use keyrum_node::data::DataDir;
use keyrum_peers::certs;
use keyrum_terminal::output;
use keyrum_types::Region;

/// Returns " on this host" for a multi-host cluster, and otherwise an empty string, for use in messages.
pub(super) fn host_qualifier(data_dir: &DataDir) -> &'static str {
    if data_dir.manifest().is_multi_host() { " on this host" } else { "" }
}

/// Prints the other hosts that have key files of `region`, or of any Region if it is `None`.
pub(super) fn print_other_hosts(data_dir: &DataDir, region: Option<&Region>) -> std::io::Result<()> {
    let mut hosts = BTreeMap::<String, Vec<_>>::new();
    for node in data_dir.nodes() {
        if !data_dir.is_own(&node)
            && region.is_none_or(|region| *region == node.region)
            && let Some(entry) = data_dir.node(&node)
        {
            hosts.entry(entry.address.to_string()).or_default().push(node);
        }
    }
    hosts.iter().try_for_each(|(host, nodes)| {
        output::print(&format!(
            "host {host} ({}): not changed; run the same command on that host\n",
            format_nodes(nodes)
        ))
    })?;

    if data_dir.manifest().is_multi_host() && !certs::can_sign(&data_dir.certs()) {
        output::print(
            "the first host (which keeps the key files of every Region, even without a node): not changed; run the same \
             command on that host, once\n",
        )?;
    }
    Ok(())
}
