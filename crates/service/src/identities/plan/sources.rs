//! Keeps track of which identity file each identity and access key comes from, whether a start or
//! `keyrum identity apply` has read that file.
//!
//! A file is known by its absolute path. A standalone node's is known by its name, because the directory differs between
//! hosts. Each node's *copy* has a baseline of its own, which shows whether it has changed since that node's last start.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyrum_state::{Identity, State};
use serde::{Deserialize, Serialize};

use super::edits::{ACTIVE, DECLARED_PREFIX, KEY_PREFIX, declared_resource, key_resource};
use super::{IdentityFileStart, PlannedIdentity};
use crate::baseline::{Baseline, DEFINITION, Definition, UpdateScope};
use crate::identities::{IdentityError, IdentityManager};

/// The source of the access keys that an identity had, but its file lacked, when its baseline was first stored.
const UNKNOWN_SOURCE: &str = "an unknown source";

/// The start of an identity file's name as a source.
pub(super) const SOURCE_PREFIX: &str = "the identities file ";

/// The property of a standalone node that stands for its whole file.
const FILE: &str = "file";

/// Where an identity file is.
#[derive(Clone, Serialize, Deserialize)]
pub struct IdentityFileLocation {
    /// The name of the host, if it is known.
    pub host: String,
    /// The absolute path.
    pub path: String,
}

impl IdentityFileLocation {
    /// Returns the file's name as a source.
    pub(super) fn source(&self, is_of_node: bool) -> String {
        let file = if is_of_node { self.path.rsplit('/').next().unwrap_or_default() } else { &self.path };
        format!("{SOURCE_PREFIX}{}", file.replace('\n', " "))
    }

    /// Returns the source of the baseline of a node's copy.
    fn copy_source(&self) -> String {
        format!("the copy {}:{}", self.host, self.path).replace('\n', " ")
    }
}

/// Returns the baseline that the cluster has, without any file.
pub(super) fn stored_baseline(state: &State) -> Baseline {
    Baseline::read(state, BTreeMap::new(), BTreeSet::new(), UpdateScope::Nothing)
}

/// Returns the resource that shows that a start has had a file.
pub(super) fn started_with(source: &str) -> (String, Definition) {
    (source.to_owned(), Definition::new(source))
}

/// Returns whether a source is a file that no start has had, so that only `keyrum identity apply` has read it.
pub(super) fn is_only_applied(baseline: &Baseline, source: &str) -> bool {
    source.starts_with(SOURCE_PREFIX) && baseline.earlier_sources(source).is_none()
}

/// Returns the resources of the identities and access keys that exist.
fn existing_resources(state: &State) -> BTreeSet<String> {
    let identities = || state.identities().map(|row| &row.identity);
    let keys = identities().flat_map(Identity::access_keys).map(|key| key_resource(&key.id));
    identities().map(|identity| declared_resource(&identity.name())).chain(keys).collect()
}

/// Returns the resources that are [in doubt](crate::baseline), without the declared identities that are gone.
pub fn open_doubts(state: &State) -> Vec<&str> {
    let existing = LazyCell::new(|| existing_resources(state));
    Baseline::doubts_in(state).filter(|it| !it.starts_with(DECLARED_PREFIX) || existing.contains(*it)).collect()
}

/// Returns the sources that have had one of a plan's users, roles or access keys.
fn sources_sharing(baseline: &Baseline, all: &[PlannedIdentity<'_>]) -> BTreeSet<String> {
    let members = all.iter().filter(|it| matches!(it, PlannedIdentity::User(..) | PlannedIdentity::Role(..)));
    let keys = all.iter().flat_map(PlannedIdentity::access_keys).map(|key| key_resource(&key.id));
    let resources = members.map(|member| declared_resource(&member.name())).chain(keys);
    resources.filter_map(|resource| baseline.earlier_sources(&resource).map(str::to_owned)).collect()
}

impl IdentityManager {
    /// Begins the baseline of a file that overwrites its identities, so that a start removes what leaves the file later.
    /// What exists and is another start's keeps its digests, or the next start with that file would undo the change.
    pub(super) async fn begin_overwrite(
        &self,
        state: &State,
        all: &[PlannedIdentity<'_>],
        file: &IdentityFileLocation,
    ) -> Result<Baseline, IdentityError> {
        let stored = stored_baseline(state);
        let copies = stored.undefined().filter(|(_, source)| *source == file.copy_source());
        let copies = Vec::from_iter(copies.map(|(resource, _)| resource));
        let is_of_node = !copies.is_empty() || sources_sharing(&stored, all).contains(&file.source(true));
        let source = file.source(is_of_node);

        let mut defined = self.definitions(all, &source);
        defined.extend(keys_of_unknown_source(state, all, &defined));
        let existing = existing_resources(state);
        let is_of_other_start = |it: &str| it != source && it != UNKNOWN_SOURCE && !is_only_applied(&stored, it);
        defined.retain(|it, _| !(existing.contains(it) && stored.earlier_sources(it).is_some_and(is_of_other_start)));

        // A start finishes an interrupted command, but creates no access key whose digests are stored.
        let keys = all.iter().flat_map(PlannedIdentity::access_keys).filter(|key| state.access_key(&key.id).is_none());
        let new_keys = keys.map(|key| key_resource(&key.id)).filter(|resource| defined.contains_key(resource));
        let further = Vec::from_iter(new_keys.map(|resource| (resource, DEFINITION.to_owned())));

        let mut baseline = Baseline::read(state, defined, BTreeSet::new(), UpdateScope::Everything);
        // This very copy is not stale, even if it goes back to what the node's last start has read.
        copies.into_iter().for_each(|copy| baseline.mark(copy, FILE));
        baseline.begin(&self.log, &further).await?;
        Ok(baseline)
    }
}

/// Gives `baseline` each earlier file that may have moved to `source`: it had the same name, and one of the same users,
/// roles or access keys. It may be another file all the same, so only its access keys are deleted. A user or role cannot
/// be put back with its unique ID, which a key policy may need.
pub(super) fn take_over_moved_files(baseline: &mut Baseline, all: &[PlannedIdentity<'_>], source: &str) {
    let name_of = |source: &str| Some(Path::new(source.strip_prefix(SOURCE_PREFIX)?).file_name()?.to_owned());
    let mut moved = sources_sharing(baseline, all);
    moved.retain(|it| it != source && name_of(it) == name_of(source) && !is_only_applied(baseline, it));

    let kept = baseline.undefined().filter(|(it, file)| moved.contains(*file) && !it.starts_with(KEY_PREFIX));
    for resource in Vec::from_iter(kept.map(|(resource, _)| resource.to_owned())) {
        baseline.postpone(&resource);
    }
    for file in moved {
        baseline.give(file);
    }
}

/// Returns the baseline of a standalone node's copy of the file, and whether that copy may have edits.
pub(super) fn node_baseline(
    state: &State,
    start: &IdentityFileStart<'_>,
    defined: &BTreeMap<String, Definition>,
) -> (Baseline, bool) {
    let Some(node) = start.node else {
        return (stored_baseline(state), true);
    };
    let resource = format!("identities file of node {node}");
    let mut contents = Definition::new("");
    for (name, definition) in defined {
        contents.include(name, definition);
    }
    let mut copy = Definition::new(&start.file.copy_source());
    copy.include(FILE, &contents);

    let scope = if start.applies_edits { UpdateScope::Edits } else { UpdateScope::Nothing };
    let baseline = Baseline::read(state, [(resource.clone(), copy)].into(), BTreeSet::new(), scope);
    let has_changed = baseline.edits(&resource).has(FILE);
    (baseline, has_changed)
}

/// Returns a definition for each access key that the file may have had before its owner got a baseline.
pub(super) fn keys_of_unknown_source(
    state: &State,
    all: &[PlannedIdentity<'_>],
    defined: &BTreeMap<String, Definition>,
) -> Vec<(String, Definition)> {
    let baseline = stored_baseline(state);
    let is_new = |resource: &String| !baseline.edits(resource).are_known();

    let owners = all.iter().map(PlannedIdentity::name).filter(|name| is_new(&declared_resource(name)));
    let keys = owners.filter_map(|name| state.identity(&name)).flat_map(|row| row.identity.access_keys());
    let resources = keys.map(|key| key_resource(&key.id)).filter(|it| is_new(it) && !defined.contains_key(it));

    // Adding such a key's ID to the file must not enable it.
    let mut definition = Definition::new(UNKNOWN_SOURCE);
    definition.set(ACTIVE, "true");
    resources.map(|resource| (resource, definition.clone())).collect()
}
