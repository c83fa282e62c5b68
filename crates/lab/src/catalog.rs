//! The catalog: the scenarios of `cluster-config`, compiled into the binary so that an installed package can run them.
//!
//! A lab command takes one word for its scenario. For example, `bridge` means the file of that name if there is one, and
//! otherwise the catalog's entry. The word itself appears in replay commands and is passed to child processes, so an
//! entry is never written to disk.

use std::io;
use std::path::Path;

use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_types::{Mechanism, similar_names};
use toml::de::DeTable;

/// A built-in scenario.
#[derive(Debug)]
pub struct Entry {
    /// The name by which a lab command selects the scenario.
    pub name: &'static str,
    /// The scenario, in TOML.
    pub text: &'static str,
    /// The values of `--vary` that a sweep uses unless it is given others. Empty for a single experiment.
    pub axes: &'static [&'static str],
    /// The experiment's control. A sweep has none, because its cells differ from each other.
    pub control: Option<Control>,
}

/// One change to an experiment under which its answer differs.
#[derive(Debug, Clone, Copy)]
pub struct Control {
    /// The flags that make the change.
    pub flags: &'static str,
    /// How the answer differs, in whole sentences.
    pub effect: &'static str,
}

impl Entry {
    /// Returns the question that a run answers.
    pub fn question(&self) -> String {
        let table = DeTable::parse(self.text).expect("a built-in scenario is valid TOML");
        let question = table.get_ref().get("question").and_then(|question| question.get_ref().get("text"));
        question.and_then(|text| text.get_ref().as_str()).expect("a built-in scenario has a question").to_owned()
    }
}

macro_rules! experiment {
    ($name:literal, $flags:literal, $effect:literal) => {
        Entry {
            name: $name,
            text: include_str!(concat!("../../../cluster-config/experiments/", $name, ".toml")),
            axes: &[],
            control: Some(Control { flags: $flags, effect: $effect }),
        }
    };
}

macro_rules! sweep {
    ($name:literal, $axes:expr) => {
        Entry {
            name: $name,
            text: include_str!(concat!("../../../cluster-config/sweeps/", $name, ".toml")),
            axes: &$axes,
            control: None,
        }
    };
}

/// The entries, by topic.
pub const TOPICS: &[(&str, &[Entry])] = &[
    (
        "Raft",
        &[
            experiment!("leader-crash", "--set election_timeout=2s", "The wait grows to about 2 seconds."),
            experiment!("quorum-loss", "--set nodes=5", "Every call succeeds."),
            experiment!("bridge", "--without pre-vote --seed 1", "The returning pair forces an election."),
            experiment!(
                "one-way",
                "--set values.direction=out",
                "The old leader cannot send. The client gets the same error, but the key stays enabled."
            ),
            experiment!("event-faults", "--without log-sync --seed 1", "A power loss undoes acknowledged writes."),
            experiment!("all-faults", "--without step-down-first --seed 1", "Some keys briefly have two primaries."),
        ],
    ),
    (
        "Multi-Region keys",
        &[
            experiment!(
                "primary-region-lost",
                "--set values.fault=kill --set values.down=us-east-1/follower",
                "The Region keeps its quorum, so the rotation and the first promotion succeed."
            ),
            experiment!("move-cut-off", "--without step-down-first --seed 1", "The key briefly has two primaries."),
            experiment!(
                "rotation-cut-off",
                "--without two-phase-rotation --seed 1",
                "The replica cannot decrypt the new data."
            ),
        ],
    ),
    (
        "Read modes",
        &[
            experiment!(
                "stale-read-local",
                "--set values.reads=lease",
                "The old leader stops serving reads before a new one can be elected."
            ),
            experiment!("fresh-read", "--set values.reads=local", "The old leader reports the key as enabled."),
            experiment!(
                "lease-and-clock",
                "--set values.speed=0.9",
                "The lease expires in time, and no read is stale."
            ),
            experiment!("lost-update", "--set values.reads=linearizable", "The result is `a-b-c`."),
            experiment!("no-lost-update", "--set values.reads=local", "The result is `a-c`."),
        ],
    ),
    (
        "Client behavior",
        &[
            experiment!("naive-client", "--set reads=linearizable", "Every key is found."),
            experiment!(
                "patient-client",
                "--set workload.kind=fresh-keys",
                "Clients do not retry, and fail to use most keys."
            ),
            experiment!(
                "lost-answers",
                "--set fault.1.after_change=false",
                "The failed requests are not executed, and no extra key exists."
            ),
            experiment!(
                "lists",
                "--without read-index --seed 1",
                "The partitioned leader lists deleted aliases, and misses new ones."
            ),
            experiment!("silent-region", "--set fault.for=300ms", "No client times out, and no extra key exists."),
        ],
    ),
    (
        "Permissions",
        &[
            experiment!("revoked-grant", "--set values.reads=local", "The partitioned node accepts the revoked grant."),
            experiment!(
                "revoked-role",
                "--set values.partition=1s",
                "The role stops decrypting in eu-west-1 within a few seconds."
            ),
            experiment!(
                "policy-race",
                "--without read-index --seed 1",
                "The partitioned leader applies outdated policies."
            ),
        ],
    ),
    (
        "Storage",
        &[
            experiment!("full-disk", "--set values.role=follower", "Only that follower stops, and the leader stays."),
            experiment!(
                "bit-flip",
                "--set fault.file=mark",
                "The flip hits a file that has a second copy of its value, and the node is not replaced."
            ),
            experiment!("power-loss", "--without log-sync --seed 1", "The disabled key is enabled again."),
            experiment!(
                "restored-region",
                "--set values.restored=eu-west-1",
                "The replica's Region recovers everything from the primary's."
            ),
            experiment!("broken-key-stores", "--faults none", "About half as many calls are rejected."),
        ],
    ),
    (
        "Sweeps",
        &[
            sweep!("cluster-size", ["nodes=3,5"]),
            sweep!("slow-disks", ["fault.1.latency=0ms,200ms", "fault.2.latency=0ms,200ms"]),
            sweep!("slow-network", ["fault.latency=50ms,200ms", "fault.node=leader,follower"]),
            sweep!("region-outage", ["values.down=1s,5s"]),
            sweep!("brown-out", ["values.timeout=7s,300ms", "values.attempts=1,3", "values.fallback=none,eu-west-1"]),
            sweep!("replication-lag", ["round_trip_ms=0,80,320"]),
            sweep!("read-modes", ["fault.for=2s,10s", "reads=linearizable,lease,local"]),
            sweep!("election-timeout", ["election_timeout=300ms,700ms,1500ms", "node_round_trip_ms=0,100"]),
            sweep!("primary-moves", ["round_trip_ms=0,80,320", "loss=0,0.2"]),
        ],
    ),
];

/// Returns all entries.
pub fn entries() -> impl Iterator<Item = &'static Entry> {
    TOPICS.iter().flat_map(|(_, entries)| entries.iter())
}

/// Returns the entry that a command's argument selects. A file of that name takes precedence, but a directory does not.
pub fn find(argument: &Path) -> Option<&'static Entry> {
    let is_file = argument.symlink_metadata().is_ok() && !argument.is_dir();
    if is_file {
        return None;
    }
    entries().find(|entry| argument.as_os_str() == entry.name)
}

/// Returns the contents of the scenario that a command's argument selects.
pub fn read(argument: &Path) -> io::Result<Vec<u8>> {
    match find(argument) {
        Some(entry) => Ok(entry.text.as_bytes().to_vec()),
        None => input_file::read(argument, SMALL_FILE_BYTES_MAX),
    }
}

/// Returns the next step for an argument that selects no scenario.
pub(crate) fn advice(argument: &Path) -> String {
    const GENERAL: &str = "specify an existing file, or a name from `keyrum lab list`";

    let with_extension = argument.with_extension("toml");
    if with_extension != argument && with_extension.is_file() {
        return format!("did you mean {}?", with_extension.display());
    }

    let stem = argument.file_stem().unwrap_or_default().to_string_lossy();
    if stem.parse::<Mechanism>().is_ok() {
        return format!("for this safety mechanism, run `keyrum lab compare --without {stem}`");
    }
    match similar_names(&stem, entries().map(|entry| entry.name)).as_slice() {
        [] => GENERAL.to_owned(),
        similar => format!("{GENERAL}, such as {}", similar.join(" or ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{ExecutionMode, Scenario};
    use crate::sweep::{Axis, Sweep};

    /// Catches an example scenario that an installed package cannot run, and one that is listed twice.
    #[test]
    fn every_example_is_listed_once() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
        let files = ["experiments", "sweeps"].into_iter().flat_map(|dir| std::fs::read_dir(root.join(dir)).unwrap());
        let mut files = Vec::from_iter(files.map(|file| file.unwrap().file_name().into_string().unwrap()));
        let mut listed = Vec::from_iter(entries().map(|entry| format!("{}.toml", entry.name)));
        files.sort();
        listed.sort();
        assert_eq!(listed, files);
    }

    /// Catches a sweep whose default settings its scenario rejects.
    #[test]
    fn default_axes_fit_their_scenarios() {
        for entry in entries().filter(|entry| !entry.axes.is_empty()) {
            let axes = Vec::from_iter(entry.axes.iter().map(|axis| axis.parse::<Axis>().unwrap()));
            for cell in Sweep::new(&axes, &[]).unwrap().cells {
                Scenario::load_with(Path::new(entry.name), ExecutionMode::Simulation, &cell.settings).unwrap();
            }
        }
    }

    /// Catches a mistyped name, a checkout's path or a mechanism that gets no hint.
    #[test]
    fn an_unknown_argument_gets_advice() {
        for (argument, expected) in [
            ("brigde", "such as bridge"),
            ("cluster-config/experiments/bridge.toml", "such as bridge"),
            ("pre-vote", "lab compare --without pre-vote"),
            ("zzz", "`keyrum lab list`"),
        ] {
            let advice = advice(Path::new(argument));
            assert!(advice.contains(expected), "{argument}: {advice}");
        }
    }
}
