//! Tests of parsing and validating a topology file, which describes a cluster's Regions, nodes and shared settings.

use super::*;

fn parse_error(text: &str) -> String {
    Topology::parse(Path::new("x.toml"), text).unwrap_err().to_string()
}

/// Catches an example topology that is invalid, or does not match its file name.
#[test]
fn the_example_topologies_are_valid() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
    for (file, nodes_per_region) in [
        ("one-node", &[1][..]),
        ("two-regions", &[3, 3]),
        ("three-regions", &[3, 3, 3]),
        ("six-regions", &[1, 1, 1, 1, 1, 1]),
        ("three-hosts", &[3, 3]),
    ] {
        let topology = Topology::load(&dir.join(file).with_extension("toml")).unwrap();
        let sizes: Vec<_> = topology.regions.iter().map(|r| r.nodes.len()).collect();
        assert_eq!(sizes, nodes_per_region, "{file}");
        assert_eq!(topology.port, DEFAULT_PORT);
        assert_eq!(topology.is_multi_host(), file == "three-hosts");
        assert_eq!(topology.test_clock, file != "three-hosts");
        if file == "six-regions" {
            // Each Region has a simulated link to each of the other five.
            for region in &topology.regions {
                let links = topology.simulated_links(region.name.get_ref());
                assert_eq!(links.len(), 5, "{}", region.name.get_ref());
            }
        }
    }
}

/// Catches a propagation delay that has no visible effect or overrides an explicit read mode, and a node that ignores
/// its own `reads` setting.
#[test]
fn read_modes_apply_per_cluster_and_per_node() {
    let region = "[[region]]\nname = \"us-east-1\"\n";
    let nodes = "nodes = [{ id = 1 }, { id = 2, reads = \"local\" }]\n";
    let parse = |settings: &str| {
        let text = format!("credentials = \"any\"\n{settings}\n{region}{nodes}");
        Topology::parse(Path::new("x.toml"), &text).unwrap()
    };
    let delay = "propagation_delay = \"30s\"";
    for (settings, cluster_mode) in [
        ("", ReadMode::Linearizable),
        ("reads = \"lease\"", ReadMode::Lease),
        ("propagation_delay = \"0s\"", ReadMode::Linearizable),
        (delay, ReadMode::Eventual),
        (&format!("{delay}\nreads = \"linearizable\""), ReadMode::Linearizable),
    ] {
        let topology = parse(settings);
        let region = "us-east-1".parse().unwrap();
        let mode_of_node = |node| topology.reads_at(&region, node);
        assert_eq!(topology.reads(), cluster_mode, "{settings}");
        // Only node 2 has its own read mode. Node 3 is not in the topology.
        assert_eq!(
            (mode_of_node(1), mode_of_node(2), mode_of_node(3)),
            (cluster_mode, ReadMode::Local, cluster_mode),
            "{settings}"
        );
    }
    assert_eq!(parse(delay).emulation.propagation_delay(), Duration::from_secs(30));
    // Both duration settings reject invalid values.
    for field in ["propagation_delay", "hold_transient"] {
        for (value, expected_message) in [
            ("\"301s\"", "the duration 301s is too long: the maximum is 5m"),
            ("\"soon\"", "expected number"),
            ("30", "invalid type: integer `30`"),
        ] {
            let text = parse_error(&format!("port = 1\n{field} = {value}\n{region}{nodes}"));
            assert!(text.starts_with(&format!("x.toml, line 2: {expected_message}")), "{text}");
        }
    }
}

/// Catches a default read mode that `weakest_reads` would reject, and a wildcard that is accepted as a web origin.
#[test]
fn weakest_reads_and_origins_are_validated() {
    let region = "credentials = \"any\"\n[[region]]\nname = \"us-east-1\"\n";
    let file = |settings: &str, node_fields: &str| {
        format!("{settings}\n{region}nodes = [{{ id = 1 }},\n {{ id = 2{node_fields} }}]\n")
    };
    let weakest = "weakest_reads = \"lease\"";
    // Columns: top-level settings, additional fields of node 2, and the start of the error message.
    for (settings, node_fields, expected_message) in [
        (
            format!("propagation_delay = \"1s\"\n{weakest}"),
            "",
            "line 2: the default read mode with a propagation delay is eventual",
        ),
        (weakest.to_owned(), ", reads = \"local\"", "line 6: the default read mode is local, which is weaker"),
        ("allow_origins = [\"*\"]".to_owned(), "", "line 1: \"*\" is not a valid web origin"),
    ] {
        let text = parse_error(&file(&settings, node_fields));
        assert!(text.starts_with(&format!("x.toml, {expected_message}")), "{text}");
    }
    let settings = format!("reads = \"lease\"\n{weakest}\nallow_origins = [\"http://localhost:3000\"]");
    let topology = Topology::parse(Path::new("x.toml"), &file(&settings, "")).unwrap();
    assert_eq!(topology.weakest_reads, Some(ReadMode::Lease));
    assert_eq!(topology.allow_origins.len(), 1);
}

/// Catches a cluster with declared credentials whose callers can evade a revocation with a stale read, although its
/// topology asks for none. Also catches a rejected read mode that the topology does ask for.
#[test]
fn declared_credentials_allow_only_requested_stale_reads() {
    use ReadMode::{Eventual, Lease, Local};
    // Columns: top-level settings, additional fields of node 2, and the weakest modes at the nodes 1 and 2.
    for (settings, node_fields, expected) in [
        ("", "", [Lease, Lease]),
        ("test_clock = true", "", [Lease, Lease]),
        ("", ", reads = 'local'", [Lease, Local]),
        ("reads = 'local'", ", reads = 'lease'", [Local, Local]),
        ("weakest_reads = 'eventual'", "", [Eventual, Eventual]),
        ("propagation_delay = '1s'", "", [Eventual, Eventual]),
        ("credentials = 'any'", "", [Eventual, Eventual]),
    ] {
        let nodes = format!("nodes = [{{ id = 1 }}, {{ id = 2{node_fields} }}]");
        let text = format!("identities = 'i.toml'\n{settings}\n[[region]]\nname = 'us-east-1'\n{nodes}");
        let topology = Topology::parse(Path::new("x.toml"), &text).unwrap();
        let region = topology.regions[0].name.get_ref();
        let weakest = [1, 2].map(|node| topology.weakest_reads_at(topology.reads_at(region, node)));
        assert_eq!(weakest, expected, "{text}");
    }
}

/// Catches a number of nodes that is rejected or gives other IDs than `--nodes`, and an invalid one without advice.
#[test]
fn nodes_can_be_a_number() {
    let file = |nodes: &str| format!("credentials = \"any\"\n[[region]]\nname = \"us-east-1\"\nnodes = {nodes}\n");
    let topology = Topology::parse(Path::new("x.toml"), &file("3")).unwrap();
    assert_eq!(Vec::from_iter(topology.regions[0].nodes.iter().map(|node| node.get_ref().id)), [1, 2, 3]);

    for nodes in ["0", "-1", "10", "3.0", "'3'"] {
        let text = parse_error(&file(nodes));
        assert!(text.starts_with("x.toml, line 4: ") && text.contains("a number from 1 to 9, or a list"), "{text}");
    }
}

/// Catches an error that does not name the line to correct.
#[test]
fn errors_name_file_and_line() {
    let head = "credentials = \"any\"\n[[region]]\nname = \"us-east-1\"\n";
    let text = parse_error(&format!("{head}nodes = [{{ id = 1 }}]\nprot = 1\n"));
    assert!(text.starts_with("x.toml, line 5: unknown field `prot`"), "{text}");
    let text = parse_error(&format!("{head}nodes = [\n {{ id = 1 }},\n {{ id = 1 }}]\n"));
    assert!(text.starts_with("x.toml, line 6: the node us-east-1/1 is listed twice"), "{text}");
    let text = parse_error("credentials = \"any\"\n[[region]]\nname = \"x\"\nnodes = []\n");
    assert!(text.starts_with("x.toml, line 3: \"x\" is not a Region name"), "{text}");
    let text = parse_error("history = \"some\"\nregion = []\n");
    assert!(text.starts_with("x.toml, line 1: invalid value: string \"some\""), "{text}");
    let rest = format!("{head}nodes = [{{ id = 1 }}]\n");
    for (setting, cause) in [("heartbeat = '1s'", "a third"), ("election_timeout = '5ms'", "100ms")] {
        let text = parse_error(&format!("port = 1\n{setting}\n{rest}"));
        assert!(text.starts_with("x.toml, line 2") && text.contains(cause), "{text}");
    }
    let text = parse_error(&format!("port = 1\n snapshot_entries = 0\n{rest}"));
    assert!(text.starts_with("x.toml, line 2: snapshot_entries"), "{text}");
    let declared = rest.replace("any", "declared");
    let text = parse_error(&format!("port = 1\n\n{declared}"));
    assert!(text.starts_with("x.toml, line 3: no identities are declared"), "{text}");
    let text = parse_error(&format!("{head}nodes = [{{ id = 1, api = 9, peer = 9 }}]"));
    assert!(text.contains("line 4: port 9 is used twice"), "{text}");
}

/// Catches a node address that is ignored, an unreachable address that is accepted, and equal ports on two hosts that
/// are reported as a conflict.
#[test]
fn nodes_have_addresses() {
    let file = |nodes: &str| {
        format!(
            "credentials = \"any\"\nanybody_on_the_network = true\n[[region]]\nname = \"us-east-1\"\nnodes = [{nodes}]\n"
        )
    };
    let ports = "api = 1, peer = 2, admin = 3";
    for (nodes, expected, is_multi_host) in [
        ("{ id = 1 }, { id = 2, address = \"127.0.0.2\" }".to_owned(), ["127.0.0.1", "127.0.0.2"], false),
        (
            format!("{{ id = 1, address = \"10.0.0.1\", {ports} }}, {{ id = 2, address = \"b.test\", {ports} }}"),
            ["10.0.0.1", "b.test"],
            true,
        ),
    ] {
        let topology = Topology::parse(Path::new("x.toml"), &file(&nodes)).unwrap();
        let plans = topology.regions[0].nodes.iter().map(Spanned::get_ref);
        let addresses: Vec<_> = plans.map(|plan| plan.address.to_string()).collect();
        assert_eq!(addresses, expected);
        assert_eq!(topology.is_multi_host(), is_multi_host);
    }
    for invalid in ["0.0.0.0", "localhost", "127.0.0.2:80", ""] {
        let text = parse_error(&file(&format!("{{ id = 1, address = \"{invalid}\" }}")));
        let expected_message =
            format!("\"{invalid}\" is not a valid node address: use an IP address such as \"127.0.0.2\"");
        assert!(text.starts_with(&format!("x.toml, line 5: \"{invalid}\" is not a valid")), "{text}");
        assert!(text.contains(&expected_message), "{text}");
    }
}

/// Catches nodes that other hosts cannot reach, and a cluster that is open to the network without an explicit
/// confirmation.
#[test]
fn multi_host_topologies_need_addresses_ports_and_credentials() {
    let file = |head: &str, nodes: &str| format!("{head}\n[[region]]\nname = \"us-east-1\"\nnodes = [\n{nodes}]\n");
    let any = "credentials = \"any\"";
    let complete_node = "{ id = 1, address = \"10.0.0.1\", api = 1, peer = 2, admin = 3 },\n";
    for (head, nodes, expected_message) in [
        (
            any,
            "{ id = 1, address = \"10.0.0.1\", peer = 2 }",
            "line 5: us-east-1/1 has the address 10.0.0.1, so other hosts need to know its ports: set its api and admin",
        ),
        (
            any,
            &format!("{complete_node}{{ id = 2, api = 4, peer = 5, admin = 6 }}"),
            "line 6: us-east-1/2 has the address 127.0.0.1, which the cluster's other hosts cannot reach",
        ),
        (
            any,
            "{ id = 1, bind = \"0.0.0.0\" }",
            "line 5: a node that listens on a non-loopback address requires `address`",
        ),
        (any, complete_node, "line 1: credentials = \"any\" would let"),
    ] {
        let text = parse_error(&file(head, nodes));
        assert!(text.starts_with(&format!("x.toml, {expected_message}")), "{text}");
    }
    let confirmed = format!("{any}\nanybody_on_the_network = true");
    let topology = Topology::parse(Path::new("x.toml"), &file(&confirmed, complete_node)).unwrap();
    assert!(topology.warning().is_some());
    let declared = Topology::parse(Path::new("x.toml"), &file("identities = \"i\"", complete_node));
    assert_eq!(declared.unwrap().warning(), None);
}

/// Catches a local cluster that silently rejects or accepts every caller.
#[test]
fn credentials_must_be_configured() {
    let text = parse_error("[[region]]\nname = \"us-east-1\"\nnodes = [{ id = 1 }]\n");
    assert!(text.starts_with("x.toml: no identities are declared"), "{text}");
    assert!(text.contains("set credentials = \"any\""), "{text}");
    let with_identities = "identities = \"i.toml\"\n[[region]]\nname = \"us-east-1\"\nnodes = [{ id = 1 }]\n";
    let topology = Topology::parse(Path::new("x.toml"), with_identities).unwrap();
    assert_eq!(topology.credentials, Credentials::Declared);
}

/// Catches an error that offers the missing file as its remedy, as it would outside a clone.
#[test]
fn a_missing_file_is_not_its_own_remedy() {
    let message = Topology::load(Path::new("cluster-config/two-regions.toml")).unwrap_err().to_string();
    assert_eq!(message.matches("cluster-config").count(), 1, "{message}");
    assert!(message.ends_with("without --config"), "{message}");
}
