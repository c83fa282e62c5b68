//! Defines the properties of the seed files' resources, from which a [`Baseline`] finds the *edits*: the properties that
//! have changed in the files since the last start.
//!
//! The name of a property is stored, and shown to the user. A resource is named by its [`CanonicalName`].

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::KeySeed;
use keyrum_service::baseline::{Baseline, Definition, ITS_DEFINITION, UpdateScope};

use keyrum_state::{Identity, Role, User};
use keyrum_types::{alias_arn, hex, key_arn};

use super::canonical_name::{CanonicalName, id_in_aws};
use super::provenance::{Provenance, SettingKind, companion, companion_of, is_removed, is_unread};
use super::regions::Regions;
use super::unknown_settings::UnknownSettings;
use crate::catalog::{Catalog, Giver, RootStack};
use crate::description::{Description, KeySource, WantedKey, WantedState};
use crate::skip::Setting;

pub(super) const DESCRIPTION: &str = "description";
pub(super) const KEY_POLICY: &str = "key policy";
pub(super) const ROTATION: &str = "automatic rotation";
pub(super) const KEY_STATE: &str = "key state";
/// Set only if the files show that AWS is about to delete the key.
pub(super) const DELETION: &str = "deletion";
/// Marks a key that an update has disabled, because it was removed from its file.
pub(super) const REMOVAL: &str = "removal";
/// Pending while an update keeps a key disabled. No file sets it.
pub(super) const SUSPENSION: &str = "suspension";
/// Pending while a policy that still names a deleted principal is bound to one that has returned. No file sets it.
pub(super) const PRINCIPALS: &str = "principals";
pub(super) const TARGET: &str = "target";
pub(super) const NAME: &str = "name";
pub(super) const PATH: &str = "path";
pub(super) const UNIQUE_ID: &str = "unique ID";
pub(super) const SESSION_DURATION: &str = "maximum session duration";
pub(super) const TRUST_POLICY: &str = "trust policy";
pub(super) const BOUNDARY: &str = "permissions boundary";
pub(super) const POLICY_DOCUMENT: &str = "policy document";

/// Returns the name of a top-level stack as a source.
pub(super) fn stack_source((name, region, account): &RootStack) -> String {
    format!("stack {name}@{region} of {account}")
}

/// Compares the files with the baseline of a cluster.
pub(super) fn read(description: &Description, regions: &Regions<'_>, scope: UpdateScope) -> Baseline {
    let catalog = &description.catalog;
    let readable = catalog.stacks.iter().filter(|stack| !is_unread(&companion(&stack.root_stack), catalog));
    let mut given = BTreeSet::from_iter(readable.map(|stack| {
        if stack.name == stack.root_stack.0 { stack_source(&stack.root_stack) } else { companion_of(stack) }
    }));
    let sources = SettingSources::new(catalog, given.clone());
    given.extend(description.key_lists.iter().filter(|list| list.is_traceable).map(|list| list.name.clone()));

    // A nested stack that its parent no longer has counts as given, and as empty.
    let recorded = regions.inventory();
    let companions = recorded.iter().flat_map(|entry| Provenance::of(entry).companions);
    given.extend(companions.filter(|companion| is_removed(companion, catalog)));

    let defined = definitions(description, &sources);
    let mut baseline = Baseline::read(regions.home_state(), defined, given, scope);
    for entry in recorded.iter().filter(|entry| catalog.may_have(entry)) {
        let resource = CanonicalName::of_arn(&entry.arn);
        if baseline.edits(resource.as_str()).are_known() && !baseline.defines(resource.as_str()) {
            baseline.postpone(resource.as_str());
        }
    }
    for (resource, settings) in UnknownSettings::of(catalog).iter() {
        baseline.keep(resource.as_str(), |property, is_defined| match property {
            KEY_POLICY => settings.has(&Setting::KeyPolicy),
            KEY_STATE | DELETION | REMOVAL => settings.has(&Setting::KeyState),
            TRUST_POLICY => settings.has(&Setting::TrustPolicy),
            BOUNDARY => settings.has(&Setting::Boundary),
            _ => !is_defined && settings.covers(property),
        });
    }
    baseline
}

/// The sources of the policies and grants: the stacks that give them.
struct SettingSources {
    known: BTreeMap<(CanonicalName, Setting), BTreeSet<String>>,
    /// The sources of a setting whose givers are unknown.
    all_stacks: BTreeSet<String>,
}

impl SettingSources {
    fn new(catalog: &Catalog, all_stacks: BTreeSet<String>) -> Self {
        let mut known = BTreeMap::<_, BTreeSet<_>>::new();
        for Giver { stack, owner, setting } in &catalog.givers {
            let stack = &catalog.stacks[*stack];
            let sources = known.entry((CanonicalName::of_arn(owner), setting.clone())).or_default();
            sources.insert(stack_source(&stack.root_stack));
            if stack.name != stack.root_stack.0 {
                sources.insert(companion_of(stack));
            }
        }
        Self { known, all_stacks }
    }

    /// Returns the sources of a setting, one on each line. Files that do not define its owner remove nothing from it.
    fn of(&self, owner: CanonicalName, setting: Setting) -> String {
        let stacks = self.known.get(&(owner, setting)).unwrap_or(&self.all_stacks);
        Vec::from_iter(stacks.iter().map(String::as_str).chain([ITS_DEFINITION])).join("\n")
    }
}

/// Returns the definition of each key, alias and identity of the files.
fn definitions(description: &Description, sources: &SettingSources) -> BTreeMap<String, Definition> {
    let resources = description.catalog.resources();
    let stacks =
        BTreeMap::from_iter(resources.map(|(stack, _, it)| (CanonicalName::of_arn(&it.arn), &stack.root_stack)));
    let lists = description.key_lists.iter();
    let lists = BTreeMap::from_iter(lists.flat_map(|list| list.keys.iter().map(move |key| (key, &list.name))));

    let mut definitions = BTreeMap::new();
    let mut define = |name: CanonicalName, list: Option<&String>, set: &dyn Fn(&mut Definition)| {
        let source = stacks.get(&name).map(|stack| stack_source(stack)).or_else(|| list.cloned());
        // A managed policy from `--seed-parameter` has no file.
        let mut definition = Definition::new(source.as_deref().unwrap_or("a seed parameter"));
        definition.continue_with(ITS_DEFINITION);
        set(&mut definition);
        definitions.insert(name.as_str().to_owned(), definition);
    };

    let seeds = description.seeds_by_place();
    for wanted_key in &description.wanted_keys {
        let WantedKey { region, key, source, .. } = wanted_key;
        let seed = seeds[&(region, *key)];
        let list = lists.get(&(seed.region.clone(), *key)).copied();
        if *source != KeySource::Assumed {
            let name = CanonicalName::of_arn(&key_arn(region, key.account, key.id));
            define(name, list, &|definition| define_key(wanted_key, seed, sources, definition));
        }
        for alias in seed.aliases_in(region) {
            let name = CanonicalName::of_arn(&alias_arn(region, key.account, alias));
            define(name, list, &|definition| definition.set(TARGET, key.id.to_string()));
        }
    }
    for (_, identity) in &description.identities {
        define(CanonicalName::of_identity(identity), None, &|it| define_identity(identity, sources, it));
    }
    definitions
}

/// Sets the properties of a key in one Region. Its material is none of them, because it is secret and never changes.
fn define_key(wanted_key: &WantedKey, seed: &KeySeed, sources: &SettingSources, definition: &mut Definition) {
    let settings = seed.settings_in(&wanted_key.region);
    definition.set(DESCRIPTION, &settings.description);
    definition.set_policy(KEY_POLICY, wanted_key.policy.as_deref().unwrap_or_default());
    definition.set(ROTATION, seed.rotation.map_or_default(|rotation| rotation.period.days().to_string()));
    definition.set(KEY_STATE, (wanted_key.state == WantedState::Enabled).to_string());
    if wanted_key.state == WantedState::PendingDeletion {
        definition.set(DELETION, "");
    }
    for (name, value) in &settings.tags {
        definition.set(SettingKind::Tag.named(name), value);
    }

    let arn = key_arn(&wanted_key.region, wanted_key.key.account, wanted_key.key.id);
    for grant in &wanted_key.grants {
        let id = hex(&grant.id.0);
        definition.continue_with(&sources.of(CanonicalName::of_arn(&arn), Setting::Grant(Some(id.clone()))));
        let terms = serde_json::to_string(&grant.terms).expect("a grant has only text keys");
        definition.set(SettingKind::Grant.named(&id), terms);
    }
}

fn define_identity(identity: &Identity, sources: &SettingSources, definition: &mut Definition) {
    // A generated ID follows the path and the stack's name, whose change replaces nothing.
    definition.set(UNIQUE_ID, id_in_aws(identity).unwrap_or_default());
    match identity {
        Identity::Policy(policy) => {
            definition.set(NAME, &policy.name);
            definition.set(PATH, &policy.path);
            definition.set(DESCRIPTION, policy.description.as_deref().unwrap_or_default());
            definition.set_policy(POLICY_DOCUMENT, policy.versions[&policy.default_version].document.text());
        }
        Identity::Role(role) => {
            definition.set(SESSION_DURATION, role.session_seconds_max.to_string());
            definition.set_policy(TRUST_POLICY, role.trust.text());
        }
        _ => {}
    }

    let (Identity::Role(Role { name, path, tags, policies, iam, .. })
    | Identity::User(User { name, path, tags, policies, iam, .. })) = identity
    else {
        return;
    };
    definition.set(NAME, name);
    definition.set(PATH, path);
    definition.set(DESCRIPTION, iam.description.as_deref().unwrap_or_default());
    definition.set(BOUNDARY, iam.boundary_arn.as_deref().unwrap_or_default());
    for (name, value) in tags {
        definition.set(SettingKind::Tag.named(name), value);
    }

    let sources_of = |setting| sources.of(CanonicalName::of_identity(identity), setting);
    for (name, document) in policies {
        definition.continue_with(&sources_of(Setting::InlinePolicy(Some(name.clone()))));
        definition.set_policy(SettingKind::InlinePolicy.named(name), document.text());
    }
    for arn in &iam.attached {
        definition.continue_with(&sources_of(Setting::AttachedPolicy(Some(arn.clone()))));
        definition.set(SettingKind::AttachedPolicy.named(arn), "");
    }
}
