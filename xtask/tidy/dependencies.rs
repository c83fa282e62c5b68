//! Checks the Cargo manifests against the crate layering in ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};

use crate::repository;

/// Each crate with the crates directly below it. A crate may depend on every crate that is directly or indirectly below
/// it.
const LAYERS: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("authz", &["types"]),
    ("crypto", &["types"]),
    ("store", &["types"]),
    ("state", &["types", "authz"]),
    ("runtime", &["types"]),
    ("sigv4", &["runtime"]),
    ("xks", &["sigv4"]),
    ("peers", &["runtime", "store"]),
    ("consensus", &["state", "peers"]),
    ("service", &["state", "crypto", "consensus", "xks"]),
    ("server", &["service"]),
    ("audit", &["server"]),
    ("endpoint", &["server"]),
    ("terminal", &["runtime"]),
    ("node", &["audit", "endpoint", "terminal"]),
    ("failover", &["server"]),
    ("control", &["node", "failover"]),
    ("console", &["control"]),
    ("checkers", &["authz"]),
    ("lab", &["control", "checkers"]),
    ("runner", &["lab"]),
    ("explorer", &["runner"]),
    ("operator", &["control"]),
    ("sim", &["lab", "operator"]),
    ("provision", &["operator"]),
    ("keyrum", &["sim", "console", "provision", "explorer"]),
    ("tests", &["keyrum", "http-fixtures", "prerequisites", "reference"]),
    ("benches", &["keyrum"]),
    ("fuzz", &["server"]),
    // The Rust package that starts Keyrum from users' tests. It runs the `keyrum` binary and links none of its code.
    ("cluster", &[]),
    // The library that tests preload into a node's process. It handles only files, and knows nothing of Keyrum.
    ("powerloss", &[]),
    // It must stay below every crate whose unit tests use it.
    ("http-fixtures", &["sigv4"]),
    // Detects the tools and privileges that tests need.
    ("prerequisites", &[]),
    // Generates the reference pages from the source files and the binary, without linking Keyrum.
    ("reference", &[]),
    ("tidy", &[]),
];

/// Each restricted third-party crate, with the only workspace crates that may depend on it.
const RESTRICTED_DEPENDENCIES: &[(&str, &[&str])] = &[
    // Only `consensus` implements Raft.
    ("openraft", &["consensus"]),
    ("openraft-rt", &["consensus"]),
    // Only `store` accesses the database on disk.
    ("sled", &["store"]),
    // `types` encodes the data that is stored or sent between nodes, and decodes it with a size limit.
    ("bincode", &["types", "tests"]),
    // `server`, `endpoint` and `xks` serve HTTP, `sigv4` signs its headers, and the rest are clients.
    (
        "hyper",
        &[
            "server",
            "endpoint",
            "xks",
            "sigv4",
            "lab",
            "runner",
            "explorer",
            "http-fixtures",
            "control",
            "console",
            "keyrum",
            "tests",
            "benches",
            "fuzz",
        ],
    ),
    ("hyper-util", &["server", "endpoint", "xks", "http-fixtures", "console", "keyrum", "tests", "benches"]),
    (
        "http-body-util",
        &[
            "server",
            "endpoint",
            "xks",
            "lab",
            "runner",
            "explorer",
            "http-fixtures",
            "control",
            "console",
            "keyrum",
            "tests",
            "benches",
        ],
    ),
    // JSON is the wire format in `server` and `xks`, and the format of policies in `authz`. The rest use it for reports
    // and files.
    (
        "serde_json",
        &[
            "server",
            "endpoint",
            "xks",
            "authz",
            "audit",
            "failover",
            "checkers",
            "lab",
            "runner",
            "explorer",
            "http-fixtures",
            "sim",
            "operator",
            "provision",
            "terminal",
            "node",
            "control",
            "console",
            "keyrum",
            "cluster",
            "reference",
            "tests",
            "benches",
        ],
    ),
    // Other crates break lines with `wrap_words`.
    ("textwrap", &["terminal"]),
    // Only `server` formats metrics. Spans go through one interface in `runtime`, and the `keyrum` binary exports them.
    ("prometheus", &["server"]),
    ("opentelemetry", &["runtime", "keyrum"]),
    // Other crates get randomness through the `Entropy` trait. Only the lab and the simulator have their own seeded
    // generator.
    ("rand_chacha", &["lab", "sim"]),
];

/// The crates that must not have any asynchronous dependency.
const SYNCHRONOUS_CRATES: &[&str] = &["types", "state", "authz", "crypto", "store"];

/// The dependencies that count as asynchronous.
const ASYNC_DEPENDENCIES: &[&str] =
    &["tokio", "tokio-rustls", "futures", "futures-util", "async-trait", "hyper", "openraft"];

/// Returns the direct dependencies of each workspace crate, without its dev-dependencies. The keys lack the prefix
/// `keyrum-`.
fn manifests() -> BTreeMap<String, BTreeSet<String>> {
    let metadata = repository::metadata(&["--no-deps"]);
    let packages = metadata["packages"].as_array().unwrap().iter();
    let without_prefix = |name: &str| name.trim_prefix("keyrum-").to_owned();
    packages
        .map(|package| {
            let dependencies = package["dependencies"].as_array().unwrap().iter();
            let shipped = dependencies.filter(|dependency| dependency["kind"] != "dev");
            let names = shipped.map(|dependency| dependency["name"].as_str().unwrap().to_owned());
            (without_prefix(package["name"].as_str().unwrap()), names.collect())
        })
        .collect()
}

fn workspace_crates(dependencies: &BTreeSet<String>) -> BTreeSet<&str> {
    dependencies.iter().filter_map(|name| name.strip_prefix("keyrum-")).collect()
}

/// Returns all crates that are directly or indirectly below this one.
fn allowed_dependencies(name: &str) -> BTreeSet<&'static str> {
    let layer = LAYERS.iter().find(|(upper, _)| *upper == name);
    let (_, lower) = layer.unwrap_or_else(|| panic!("the crate {name} is missing from LAYERS"));
    lower.iter().flat_map(|lower| allowed_dependencies(lower).into_iter().chain([*lower])).collect()
}

/// Catches a dependency that the design forbids, such as `state` on `crypto`, and a crate that is missing from
/// [`LAYERS`].
#[test]
fn crates_depend_downwards_only() {
    for (name, dependencies) in manifests() {
        let allowed = allowed_dependencies(&name);
        for dependency in workspace_crates(&dependencies) {
            assert!(allowed.contains(dependency), "{name} must not depend on {dependency}");
        }
    }
}

/// Returns the crates in the table that follows a heading of ARCHITECTURE.md.
fn crates_of_group(heading: &str) -> BTreeSet<String> {
    let page = std::fs::read_to_string(repository::root().join("ARCHITECTURE.md")).unwrap();
    let rows = page.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split('`').nth(1)).map(str::to_owned).collect()
}

/// Catches a crate of the KMS that depends on one that runs a cluster or on a testing tool, even if [`LAYERS`] has been
/// changed to allow it.
#[test]
fn the_kms_depends_on_no_other_group() {
    let kms = crates_of_group("### The KMS");
    assert!(kms.contains("types") && kms.contains("server"), "ARCHITECTURE.md has no table of the KMS's crates");

    let manifests = manifests();
    for name in &kms {
        for dependency in workspace_crates(&manifests[name]) {
            assert!(kms.contains(dependency), "{name} is part of the KMS, so it must not depend on {dependency}");
        }
    }
}

/// Catches a crate that depends on a third-party crate which is reserved for other crates.
#[test]
fn restricted_dependencies_stay_in_their_crates() {
    let manifests = manifests();
    for (restricted, allowed) in RESTRICTED_DEPENDENCIES {
        for (name, dependencies) in &manifests {
            assert!(
                !dependencies.contains(*restricted) || allowed.contains(&name.as_str()),
                "{name} must not depend on {restricted}",
            );
        }
    }
}

/// Catches an asynchronous dependency in a crate that must stay synchronous.
#[test]
fn the_lower_crates_are_synchronous() {
    let manifests = manifests();
    for name in SYNCHRONOUS_CRATES {
        for dependency in ASYNC_DEPENDENCIES {
            assert!(!manifests[*name].contains(*dependency), "{name} must not depend on {dependency}");
        }
    }
}
