//! Stores the *fault rules* of a test cluster: the active faults that name a Region or the whole cluster.
//!
//! A node keeps its faults in memory. A rule is a file in the data directory, so that a node that starts later finds
//! the fault before it opens its listeners. The files are not synced, because no fault needs to survive a power loss.
//!
//! ```text
//! DIR/faults/<number>.json            a rule
//! DIR/faults/<number>.<region>.state  the state that a `lag` or `hold` fault captured in a Region
//! DIR/faults/joining                  the name of the Region that is being added
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, NodeOrRegion};
use keyrum_state::State;
use keyrum_state::codec::{StateDecoder, encode_state};
use keyrum_types::{Region, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::io_at;
use crate::files;

const JOINING_FILE: &str = "joining";

/// A fault that also applies to the nodes that start after its injection.
#[derive(Debug, Serialize, Deserialize)]
pub struct FaultRule {
    /// The fault's number.
    pub number: u64,
    /// The affected nodes, each with the fault that they apply. `None` stands for every node of the cluster.
    pub parts: Vec<(Option<NodeOrRegion>, Fault)>,
    /// When the fault was injected.
    pub since: UnixMillis,
    /// The fault's duration in milliseconds, or `None` if it lasts until it is cleared.
    pub for_ms: Option<u64>,
}

impl FaultRule {
    /// Returns the fault that a node applies, if the rule covers that node.
    pub fn part_of(&self, node: &NodeName) -> Option<&Fault> {
        let covers = |target: &NodeOrRegion| target.region == node.region && target.node.is_none_or(|id| id == node.id);
        let mut parts = self.parts.iter();
        let (_, fault) = parts.find(|(target, _)| target.as_ref().is_none_or(covers))?;
        Some(fault)
    }

    /// Returns the milliseconds until the fault expires, or `None` if it has no time limit.
    pub fn left_ms(&self, now: UnixMillis) -> Option<u64> {
        Some((self.since.0 + self.for_ms?).saturating_sub(now.0))
    }
}

/// The fault rules in a data directory.
#[derive(Debug, Clone)]
pub struct FaultRules {
    dir: PathBuf,
}

impl FaultRules {
    /// Returns the rules of the data directory `root`.
    pub fn of(root: &Path) -> Self {
        Self { dir: root.join("faults") }
    }

    /// Returns the rules that have not expired, ordered by number.
    pub fn active(&self, now: UnixMillis) -> Vec<FaultRule> {
        let read = |path: PathBuf| serde_json::from_slice(&fs::read(path).ok()?).ok();
        let is_rule = |path: &PathBuf| path.extension().is_some_and(|suffix| suffix == "json");
        let mut rules: Vec<FaultRule> = self.files().filter(is_rule).filter_map(read).collect();
        rules.retain(|rule| rule.left_ms(now) != Some(0));
        rules.sort_by_key(|rule| rule.number);
        rules
    }

    /// Stores a rule, in place of any expired rule with its number.
    pub fn add(&self, rule: &FaultRule) -> io::Result<()> {
        self.clear(Some(rule.number))?;
        let name = format!("{}.json", rule.number);
        self.write(&name, "control", &serde_json::to_vec(rule)?)
    }

    /// Deletes one rule, or all rules for `None`, together with the captured states.
    pub fn clear(&self, number: Option<u64>) -> io::Result<()> {
        let number_of = |path: &Path| -> Option<u64> { path.file_name()?.to_str()?.split('.').next()?.parse().ok() };
        let is_selected =
            |path: &PathBuf| number_of(path).is_some_and(|found| number.is_none_or(|number| number == found));
        let mut selected = self.files().filter(is_selected);
        selected.try_for_each(|path| remove_file(&path))
    }

    /// Deletes Keyrum's files, because the whole cluster starts or has stopped.
    pub fn discard(&self) {
        self.files().for_each(|path| drop(fs::remove_file(path)));
        let _ = fs::remove_dir(&self.dir);
    }

    /// Returns the Region that is being added. No fault affects it until it has joined the cluster, so that it starts
    /// as if it had run before the faults.
    pub fn joining_region(&self) -> Option<Region> {
        let name = fs::read_to_string(self.dir.join(JOINING_FILE)).ok()?;
        name.parse().ok()
    }

    /// Records the Region that is being added, or that there is none.
    pub fn set_joining_region(&self, region: Option<&Region>) -> io::Result<()> {
        match region {
            Some(region) => self.write(JOINING_FILE, "control", region.as_str().as_bytes()),
            None => remove_file(&self.dir.join(JOINING_FILE)),
        }
    }

    /// Returns whether a state has been saved for a rule in a Region.
    pub(crate) fn has_state(&self, number: u64, region: &Region) -> bool {
        self.dir.join(state_file(number, region)).exists()
    }

    /// Saves the state that a node captured for a rule, unless another node of its Region has already saved one. The
    /// file holds the chunks of a snapshot, each preceded by its length.
    pub(crate) fn save_state(&self, number: u64, node: &NodeName, state: &State) -> io::Result<()> {
        if self.has_state(number, &node.region) {
            return Ok(());
        }
        let mut bytes = Vec::new();
        for chunk in encode_state(state) {
            bytes.extend((chunk.len() as u64).to_le_bytes());
            bytes.extend(chunk);
        }
        let name = state_file(number, &node.region);
        self.write(&name, &node.id.to_string(), &bytes)
    }

    /// Returns the state that was saved for a rule in a Region.
    pub(crate) fn load_state(&self, number: u64, region: &Region) -> Option<State> {
        let bytes = fs::read(self.dir.join(state_file(number, region))).ok()?;
        let (mut decoder, mut rest) = (StateDecoder::new(), &bytes[..]);
        while let Some((length, after_length)) = rest.split_first_chunk() {
            let length = usize::try_from(u64::from_le_bytes(*length)).ok()?;
            let (chunk, after_chunk) = after_length.split_at_checked(length)?;
            decoder.push(chunk).ok()?;
            rest = after_chunk;
        }
        decoder.finish().ok()
    }

    /// Returns Keyrum's files. The data directory may be a project's, which has its own files in `faults`.
    fn files(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_name().to_str().is_some_and(is_own_name)).map(|entry| entry.path())
    }

    /// Replaces a file atomically. `writer` distinguishes the temporary files of concurrent writers.
    fn write(&self, name: &str, writer: &str, bytes: &[u8]) -> io::Result<()> {
        let temporary = self.dir.join(format!("{name}.{writer}.tmp"));
        files::create_private_dir(&self.dir)
            .and_then(|()| files::replace_via(&temporary, &self.dir.join(name), bytes, 0o600))
            .map_err(|cause| with_path(&self.dir, cause))
    }
}

/// Returns whether a file name is one of those in the module's comment, or that of its temporary file.
fn is_own_name(name: &str) -> bool {
    match Vec::from_iter(name.split('.'))[..] {
        [JOINING_FILE] | [JOINING_FILE, .., "tmp"] => true,
        [number, "json"] | [number, _, "state"] | [number, _, .., "tmp"] => number.parse::<u64>().is_ok(),
        _ => false,
    }
}

fn state_file(number: u64, region: &Region) -> String {
    format!("{number}.{region}.state")
}

/// Deletes a file, unless it is already gone.
fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|cause| with_path(path, cause)),
    }
}

fn with_path(path: &Path, cause: io::Error) -> io::Error {
    io::Error::new(cause.kind(), io_at(path)(cause))
}
