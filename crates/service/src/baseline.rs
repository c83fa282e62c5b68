//! Finds the properties that have changed in a cluster's files since its last start.
//!
//! A restart must apply an edit, but must not undo what the API has changed. Comparing a file with the cluster cannot
//! tell the two apart. The first Region therefore stores a *baseline*: a digest of each property as the files last had
//! it. A property is *edited* if its digest differs from the baseline's, or if only one of the two has it.
//!
//! - A resource without a baseline, as in the data of version 1.10.0, gets one, and has no edits.
//! - Each digest names its *source*, the files that may have set it. A missing property is an edit only if they are all
//!   *given* to this start.
//! - Before a start changes a property, it makes its digest *pending*, which matches nothing. The next start therefore
//!   finishes an interrupted one, even if the edit has been reverted in between.
//! - A resource is *in doubt* while it differs from its file, and the API need not be the cause: the difference is older
//!   than its baseline, or a start could not apply an edit. The failover check reports such a resource as a gap.
//!
//! The digests are not cryptographic, and anyone who can read the state can read them. Never define a property with a
//! secret value.
//!
//! The baseline is part of the stacks' inventory, whose entries every release stores without interpreting them. The
//! names of resources and properties are stored, so they must never change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_authz::canonical_json;
use keyrum_state::{EntryKind, Feature, StackResource, State};
use keyrum_types::binary;
use twox_hash::XxHash3_128;

use crate::ServiceError;
use crate::log::LogClient;

/// The property that every defined resource has. It is edited if the resource is removed, or put back.
pub const DEFINITION: &str = "definition";

/// The source that is given if any file defines the property's resource.
pub const ITS_DEFINITION: &str = "its definition";

/// The digest of a property that a start may have changed, but has not finished.
const PENDING: &str = "pending";

/// Which differences between the files and the cluster a start resolves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateScope {
    /// None. Edits wait for a later start.
    Nothing,
    /// Those of the edited properties.
    Edits,
    /// All, including those that the API has caused.
    Everything,
}

#[derive(Clone, PartialEq, Eq)]
struct Digest {
    value: String,
    /// The names of the sources, one on each line.
    sources: Arc<str>,
}

/// The digests of one resource, by property.
type Digests = BTreeMap<String, Digest>;

/// The properties that the files give one resource.
#[derive(Clone)]
pub struct Definition {
    digests: Digests,
    sources: Arc<str>,
}

impl Definition {
    /// Starts the definition of a resource that comes from `sources`, which has one name on each line.
    pub fn new(sources: &str) -> Self {
        let mut definition = Self { digests: Digests::new(), sources: sources.into() };
        definition.set(DEFINITION, "");
        definition
    }

    /// Changes the sources of the properties that are set from now on.
    pub fn continue_with(&mut self, sources: &str) {
        self.sources = sources.into();
    }

    /// Sets a property.
    pub fn set(&mut self, property: impl Into<String>, value: impl AsRef<[u8]>) {
        self.digests.insert(property.into(), Digest { value: hash(value.as_ref()), sources: self.sources.clone() });
    }

    /// Sets a property to a policy document, whose formatting does not count.
    pub fn set_policy(&mut self, property: impl Into<String>, document: &str) {
        self.set(property, canonical_json(document));
    }

    /// Sets a property to all the properties of another definition.
    pub(crate) fn include(&mut self, property: &str, other: &Self) {
        self.set(property, encode(&other.digests));
    }
}

fn hash(value: &[u8]) -> String {
    format!("{:016x}", XxHash3_128::oneshot(value) >> 64)
}

/// The edits of one resource.
#[derive(Clone)]
pub struct Edits {
    scope: UpdateScope,
    /// The edited properties, or `None` if the resource has no baseline.
    properties: Option<BTreeSet<String>>,
}

impl Edits {
    /// Returns the edits of a resource without a baseline.
    pub fn unknown(scope: UpdateScope) -> Self {
        Self { scope, properties: None }
    }

    /// Returns whether the resource has a baseline.
    pub fn are_known(&self) -> bool {
        self.properties.is_some()
    }

    /// Makes a property count as edited, because it must follow another edit.
    pub fn add(&mut self, property: &str) {
        self.properties.get_or_insert_default().insert(property.to_owned());
    }

    /// Returns whether a property is edited, whether or not this start applies that.
    pub fn contains(&self, property: &str) -> bool {
        self.properties.as_ref().is_some_and(|all| all.contains(property))
    }

    /// Returns whether a property is edited, and this start applies edits.
    pub fn has(&self, property: &str) -> bool {
        self.scope != UpdateScope::Nothing && self.contains(property)
    }

    /// Returns whether any property is edited, and this start applies edits.
    pub fn has_any(&self) -> bool {
        self.scope != UpdateScope::Nothing && self.properties.as_ref().is_some_and(|all| !all.is_empty())
    }

    /// Returns whether this start gives a property the value in the files.
    pub fn applies(&self, property: &str) -> bool {
        self.scope == UpdateScope::Everything || self.has(property)
    }
}

/// The stored baseline, compared with the files of one start.
pub struct Baseline {
    scope: UpdateScope,
    /// The digests as this start found them, by resource.
    earlier: BTreeMap<String, Digests>,
    /// The digests that this start has stored since.
    written: BTreeMap<String, Digests>,
    defined: BTreeMap<String, Definition>,
    given: BTreeSet<String>,
    /// The resources whose digests this start leaves as they are.
    postponed: BTreeSet<String>,
    /// The [marks](Self::mark) of this start, by resource.
    marks: BTreeMap<String, Digests>,
    /// The resources that are stored as in doubt.
    stored_doubts: BTreeSet<String>,
    /// Whether each resource that this start has compared is still in doubt.
    doubts: BTreeMap<String, bool>,
}

impl Baseline {
    /// Reads the baseline in the first Region's state. `defined` has the resources of the files, and `given` the names
    /// of their sources.
    pub fn read(
        state: &State,
        defined: BTreeMap<String, Definition>,
        given: BTreeSet<String>,
        scope: UpdateScope,
    ) -> Self {
        let mut earlier = BTreeMap::new();
        for entry in state.stacks().iter() {
            if let EntryKind::Baseline { resource, digests } = entry.kind()
                && let Some(digests) = decode(digests)
            {
                earlier.insert(resource.to_owned(), digests);
            }
        }

        Self {
            scope,
            earlier,
            written: BTreeMap::new(),
            defined,
            given,
            postponed: BTreeSet::new(),
            marks: BTreeMap::new(),
            stored_doubts: Self::doubts_in(state).map(str::to_owned).collect(),
            doubts: BTreeMap::new(),
        }
    }

    /// Returns the resources that are in doubt.
    pub(crate) fn doubts_in(state: &State) -> impl Iterator<Item = &str> {
        state.stacks().iter().filter_map(|entry| match entry.kind() {
            EntryKind::Doubt { resource } => Some(resource),
            _ => None,
        })
    }

    /// Returns which differences this start resolves.
    pub fn scope(&self) -> UpdateScope {
        self.scope
    }

    /// Returns whether this start has all the sources of one of a resource's properties.
    fn is_given(&self, resource: &str, digest: &Digest) -> bool {
        let is_given =
            |source| if source == ITS_DEFINITION { self.defines(resource) } else { self.given.contains(source) };
        digest.sources.lines().all(is_given)
    }

    /// Adds a source to the given ones.
    pub(crate) fn give(&mut self, source: String) {
        self.given.insert(source);
    }

    /// Returns the edits of a resource.
    pub fn edits(&self, resource: &str) -> Edits {
        let earlier = match self.earlier.get(resource) {
            Some(earlier) if !self.postponed.contains(resource) => earlier,
            _ => return Edits::unknown(self.scope),
        };
        let none = Digests::new();
        let defined = self.defined.get(resource).map_or(&none, |definition| &definition.digests);

        let changed = defined.iter().filter(|(name, new)| earlier.get(*name).is_none_or(|old| old.value != new.value));
        let removed = earlier.iter().filter(|(name, old)| !defined.contains_key(*name) && self.is_given(resource, old));
        Edits { scope: self.scope, properties: Some(changed.chain(removed).map(|(name, _)| name.clone()).collect()) }
    }

    /// Returns whether this start applies any edit.
    pub fn has_edits(&self) -> bool {
        self.earlier.keys().any(|resource| self.edits(resource).has_any())
    }

    /// Returns the sources that defined a resource at the last start, one on each line, unless none did.
    pub fn earlier_sources(&self, resource: &str) -> Option<&str> {
        Some(&self.earlier.get(resource)?.get(DEFINITION)?.sources)
    }

    /// Returns whether a property had a value at the last start, or was being changed.
    pub fn had(&self, resource: &str, property: &str, value: &str) -> bool {
        let earlier = self.earlier.get(resource).and_then(|digests| digests.get(property));
        earlier.is_some_and(|digest| digest.value == PENDING || digest.value == hash(value.as_bytes()))
    }

    /// Returns whether a property has a value in this start's files.
    pub(crate) fn has(&self, resource: &str, property: &str, value: &str) -> bool {
        let defined = self.defined.get(resource).and_then(|definition| definition.digests.get(property));
        defined.is_some_and(|digest| digest.value == hash(value.as_bytes()))
    }

    /// Returns whether this start's files define a resource.
    pub fn defines(&self, resource: &str) -> bool {
        self.defined.contains_key(resource)
    }

    /// Returns whether an earlier start has removed a resource from the files.
    pub fn was_removed(&self, resource: &str) -> bool {
        self.earlier.contains_key(resource) && self.earlier_sources(resource).is_none()
    }

    /// Returns whether the last start's files defined a resource, and this start's do not.
    pub fn is_undefined(&self, resource: &str) -> bool {
        self.earlier_sources(resource).is_some() && !self.defined.contains_key(resource)
    }

    /// Returns the resources that are [undefined](Self::is_undefined), each with its earlier sources.
    pub fn undefined(&self) -> impl Iterator<Item = (&str, &str)> {
        let resources = self.earlier.keys().filter(|resource| !self.defined.contains_key(*resource));
        resources.filter_map(|resource| Some((resource.as_str(), self.earlier_sources(resource)?)))
    }

    /// Keeps the earlier digest of each property that the files do not show, so that a later start can still find its
    /// edit. `is_unknown` gets a property, and whether the files have a value for it, which may be a placeholder.
    pub fn keep(&mut self, resource: &str, is_unknown: impl Fn(&str, bool) -> bool) {
        if let Some((earlier, defined)) = self.earlier.get(resource).zip(self.defined.get_mut(resource)) {
            for (property, digest) in earlier {
                if is_unknown(property, defined.digests.contains_key(property)) {
                    defined.digests.insert(property.clone(), digest.clone());
                }
            }
        }
    }

    /// Leaves the edits of a resource to a later start.
    pub fn postpone(&mut self, resource: &str) {
        self.postponed.insert(resource.to_owned());
    }

    /// Makes a property of a resource that this start removes an edit of the start that puts the resource back.
    pub fn mark(&mut self, resource: &str, property: &str) {
        if self.earlier.contains_key(resource) {
            let digest = Digest { value: PENDING.to_owned(), sources: ITS_DEFINITION.into() };
            self.marks.entry(resource.to_owned()).or_default().insert(property.to_owned(), digest);
        }
    }

    /// Returns whether only the API can have caused a resource's difference that is no edit.
    pub fn explains_differences(&self, resource: &str) -> bool {
        self.earlier.contains_key(resource) && !self.stored_doubts.contains(resource)
    }

    /// Puts or keeps a resource in doubt. Any other that this start defines or removes is no longer in doubt.
    pub fn doubt(&mut self, resource: &str) {
        self.doubts.insert(resource.to_owned(), true);
    }

    /// Starts a comparison of the cluster with the seed files, which finds all doubts again. That includes those about
    /// resources that left their file before they got a baseline.
    pub fn reconsider_doubts(&mut self) {
        let without_baseline = self.stored_doubts.iter().filter(|resource| !self.earlier.contains_key(*resource));
        self.doubts = without_baseline.map(|resource| (resource.clone(), false)).collect();
    }

    /// Stores the digests of the new resources, and makes those of the edits pending. Call this before the first change.
    /// `further` has other properties that this start changes, each with its resource.
    pub async fn begin(&mut self, log: &LogClient, further: &[(String, String)]) -> Result<(), ServiceError> {
        // Once a resource has its digests, only the doubt shows that its differences are older.
        let new = self.doubts.iter().filter(|(resource, is_open)| **is_open && !self.stored_doubts.contains(*resource));
        self.store_doubts(log, new.map(|(resource, _)| (resource.clone(), true)).collect()).await?;

        let pending = self.pending(further);
        self.store(log, pending).await
    }

    /// Stores the digests of the files. Call this after the last change.
    pub async fn finish(&mut self, log: &LogClient) -> Result<(), ServiceError> {
        let finished = self.finished();
        self.store(log, finished).await?;

        let is_settled = |resource: &&String| match self.doubts.get(*resource) {
            Some(is_open) => !is_open,
            None => self.defines(resource) || self.edits(resource).has(DEFINITION),
        };
        let settled = self.stored_doubts.iter().filter(is_settled).map(|resource| (resource.clone(), false));
        self.store_doubts(log, settled.collect()).await
    }

    /// Stores whether each of some resources is in doubt.
    async fn store_doubts(&mut self, log: &LogClient, doubts: Vec<(String, bool)>) -> Result<(), ServiceError> {
        if !log.has_feature(Feature::Stacks) {
            return Ok(());
        }

        let mut entries = Vec::new();
        for (resource, is_open) in doubts {
            let entry = StackResource::doubt_entry(&resource);
            if is_open {
                entries.push((entry.arn.clone(), Some(entry)));
                self.stored_doubts.insert(resource);
            } else {
                entries.push((entry.arn, None));
                self.stored_doubts.remove(&resource);
            }
        }
        log.record_stack_entries(entries).await
    }

    fn stored(&self, resource: &str) -> Option<&Digests> {
        self.written.get(resource).or_else(|| self.earlier.get(resource))
    }

    /// Returns the resources that this start may store.
    fn resources(&self) -> impl Iterator<Item = &String> {
        let all = BTreeSet::from_iter(self.earlier.keys().chain(self.defined.keys()));
        all.into_iter().filter(|resource| !self.postponed.contains(*resource))
    }

    /// Returns the digests to store before the first change.
    fn pending(&self, further: &[(String, String)]) -> BTreeMap<String, Digests> {
        let mut changing = BTreeMap::<_, Vec<_>>::new();
        for (resource, property) in further {
            changing.entry(resource).or_default().push(property.clone());
        }

        let mut all = BTreeMap::new();
        for resource in self.resources() {
            let defined = self.defined.get(resource).map(|definition| &definition.digests);
            let mut digests = self.stored(resource).or(defined).cloned().unwrap_or_default();
            let edits = self.edits(resource);
            let edited = edits.properties.iter().flatten().filter(|property| edits.has(property));

            for property in edited.chain(changing.get(resource).into_iter().flatten()) {
                let defining = defined.and_then(|defined| defined.get(property).or_else(|| defined.get(DEFINITION)));
                if let Some(sources) = defining.or_else(|| digests.get(property)).map(|it| it.sources.clone()) {
                    digests.insert(property.clone(), Digest { value: PENDING.to_owned(), sources });
                }
            }
            digests.extend(self.marks.get(resource).cloned().unwrap_or_default());
            all.insert(resource.clone(), digests);
        }
        all
    }

    /// Returns the digests to store after the last change. A removed resource keeps an entry without its
    /// definition, so that putting it back is an edit.
    fn finished(&self) -> BTreeMap<String, Digests> {
        let mut all = BTreeMap::new();
        for resource in self.resources() {
            let defined = self.defined.get(resource).map(|definition| definition.digests.clone());
            let mut digests = self.earlier.get(resource).cloned().unwrap_or_default();
            match self.scope {
                UpdateScope::Nothing if self.earlier.contains_key(resource) => continue,
                UpdateScope::Everything if defined.is_some() => digests.clear(),
                _ => digests.retain(|_, digest| !self.is_given(resource, digest)),
            }
            digests.extend(defined.or_else(|| self.marks.get(resource).cloned()).unwrap_or_default());
            all.insert(resource.clone(), digests);
        }
        all
    }

    async fn store(&mut self, log: &LogClient, mut all: BTreeMap<String, Digests>) -> Result<(), ServiceError> {
        // A Region that an old node still holds back has no inventory.
        if !log.has_feature(Feature::Stacks) {
            return Ok(());
        }
        all.retain(|resource, digests| self.stored(resource) != Some(&*digests));
        let entries = all.iter().map(|(resource, digests)| StackResource::baseline_entry(resource, encode(digests)));
        log.record_stack_entries(entries.map(|entry| (entry.arn.clone(), Some(entry))).collect()).await?;
        self.written.append(&mut all);
        Ok(())
    }
}

/// The stored form of a resource's digests: their values by property, grouped by their sources.
type StoredDigests = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the text in which an entry of the inventory stores digests: Base64 of their binary form.
fn encode(digests: &Digests) -> String {
    let mut stored = StoredDigests::new();
    for (property, Digest { value, sources }) in digests {
        stored.entry(sources.to_string()).or_default().insert(property.clone(), value.clone());
    }
    let mut bytes = Vec::new();
    binary::append(&mut bytes, &stored);
    STANDARD.encode(bytes)
}

/// Reverses [`encode`]. Returns `None` if the text is corrupt.
fn decode(text: &str) -> Option<Digests> {
    let bytes = STANDARD.decode(text).ok()?;
    let (stored, _) = binary::decode_prefix::<StoredDigests>(&bytes).ok()?;

    let mut digests = Digests::new();
    for (sources, values) in stored {
        let sources = Arc::<str>::from(sources);
        digests.extend(values.into_iter().map(|(name, value)| (name, Digest { value, sources: sources.clone() })));
    }
    Some(digests)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a start on `stored` whose only file, `source`, has the resource `r` with properties such as `a=1`.
    fn start(stored: &BTreeMap<String, Digests>, source: &str, properties: &str, scope: UpdateScope) -> Baseline {
        let mut definition = Definition::new(source);
        for (name, value) in properties.split(' ').filter_map(|property| property.split_once('=')) {
            definition.set_policy(name, value);
        }
        Baseline {
            scope,
            earlier: stored.iter().map(|(name, digests)| (name.clone(), decode(&encode(digests)).unwrap())).collect(),
            written: BTreeMap::new(),
            defined: [("r".to_owned(), definition)].into(),
            given: [source.to_owned()].into(),
            postponed: BTreeSet::new(),
            marks: BTreeMap::new(),
            stored_doubts: BTreeSet::new(),
            doubts: BTreeMap::new(),
        }
    }

    /// Returns which of the properties `a` to `d` such a start applies.
    fn applied(stored: &BTreeMap<String, Digests>, source: &str, properties: &str) -> String {
        let edits = start(stored, source, properties, UpdateScope::Edits).edits("r");
        ["a", "b", "c", "d"].into_iter().filter(|property| edits.applies(property)).collect()
    }

    fn first_baseline(properties: &str) -> BTreeMap<String, Digests> {
        start(&BTreeMap::new(), "file", properties, UpdateScope::Edits).finished()
    }

    /// Catches an edit that is missed, and an unchanged, reformatted or never recorded property that counts as one.
    #[test]
    fn only_changed_properties_are_edits() {
        assert_eq!(applied(&BTreeMap::new(), "file", "a=1"), "");
        let stored = first_baseline(r#"a={"x":1,"y":2} b=1 c=1"#);
        assert_eq!(applied(&stored, "file", "a={\"y\":2,\r\n\"x\":1} b=2 d=1"), "bcd");
    }

    /// Catches a removal although the property's file is not given, and one that is lost once it is given again.
    #[test]
    fn a_file_that_is_not_given_removes_nothing() {
        let stored = first_baseline("a=1 b=1");
        assert_eq!(applied(&stored, "other", "a=2"), "a");
        let stored = start(&stored, "other", "a=2", UpdateScope::Edits).finished();
        assert_eq!(applied(&stored, "other", "a=2"), "");
        assert_eq!(applied(&stored, "file", "a=2"), "b");
    }

    /// Catches a half-applied edit that stays because the file was reverted, and a change that the next start forgets.
    #[test]
    fn an_interrupted_start_leaves_its_changes_pending() {
        let interrupted = start(&first_baseline("a=1 b=1"), "file", "a=2 b=1 c=1", UpdateScope::Edits);
        let stored = interrupted.pending(&[("r".to_owned(), "d".to_owned())]);
        assert_eq!(applied(&stored, "file", "a=1 b=1"), "acd");
        assert!(start(&stored, "file", "a=1 b=1", UpdateScope::Nothing).finished().is_empty());

        let stored = start(&stored, "file", "a=1 b=1", UpdateScope::Edits).finished();
        assert_eq!(applied(&stored, "file", "a=1 b=1"), "");
    }
}
