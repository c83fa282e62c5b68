//! Generates the topology file for a scenario's cluster.

use keyrum_lab::scenario::Scenario;

use crate::{hosts, packets};

/// Returns the text of the topology file for a scenario. With `--hosts` or `--packets`, each node gets its own IP
/// address.
pub(crate) fn generate(scenario: &Scenario, on_hosts: bool, drops_packets: bool) -> String {
    let topology = &scenario.topology;
    let mut text =
        "port = 0\ncredentials = \"any\"\ntest_clock = true\nrequire_waits = false\nreads = \"linearizable\"\n"
            .to_owned();
    text += &topology.deployment().to_toml();
    let timing = topology.timing();
    for (key, value) in [("heartbeat", timing.heartbeat()), ("election_timeout", timing.election_timeout())] {
        text += &format!("{key} = \"{}\"\n", humantime::format_duration(value));
    }
    if let Some(every) = topology.snapshot_every() {
        text += &format!("snapshot_entries = {every}\n");
    }
    text += &format!("node_round_trip_ms = {}\n", topology.node_round_trip_ms);
    if on_hosts {
        // This setting confirms that anyone on the network may use the keys. It is safe, because the network is private
        // to this run.
        text += "anybody_on_the_network = true\n";
    }

    for (region_index, region) in topology.regions().iter().enumerate() {
        let node = |id| match (on_hosts, drops_packets) {
            (true, _) => {
                let address = hosts::address(region_index, id);
                let ports = hosts::PORTS;
                format!("{{ id = {id}, address = \"{address}\", {ports} }}")
            }
            (_, true) => format!("{{ id = {id}, address = \"{}\" }}", packets::address(region_index, id)),
            _ => format!("{{ id = {id} }}"),
        };
        let nodes: Vec<_> = (1..=topology.nodes()).map(node).collect();
        let nodes = nodes.join(", ");
        text += &format!("\n[[region]]\nname = \"{region}\"\nnodes = [{nodes}]\n");
    }

    for link in scenario.links() {
        let [one, other] = &link.between;
        text += &format!(
            "\n[[link]]\nbetween = [\"{one}\", \"{other}\"]\nround_trip_ms = {}\njitter_ms = {}\nloss = {:?}\n",
            link.round_trip_ms, link.jitter_ms, link.loss
        );
    }
    text
}
