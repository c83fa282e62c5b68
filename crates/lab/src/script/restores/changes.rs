//! Compares a Region's states to find the changes that a restore undoes.
//!
//! A state is reduced to *facts* that clients can observe, such as an alias with its target. A change is undone if its
//! fact differs between the state before the restore and the backup. It is recovered once the fact is as before again.

use std::collections::BTreeMap;

use keyrum_state::{IdentityName, Key, KeyRef, State};
use keyrum_types::{KeyState, MaterialId, MultiRegionRole};

use crate::experiment::{DEFAULT_ACCOUNT, Loss};

const KEYS: &str = "keys";
const KEY_MATERIAL: &str = "key material";
const KEY_SETTINGS: &str = "key settings";
const GRANTS: &str = "grants";

/// The name of the setting whose lost value is shown.
const STATE: &str = "the state";

/// What a fact is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    /// The key that the fact is a part of.
    key: Option<KeyRef>,
    kind: &'static str,
    name: String,
    /// Tells apart the versions of a key's material, which all have one name.
    material: Option<MaterialId>,
}

/// The value of each fact. A setting that has its default is absent.
type Facts = BTreeMap<Subject, String>;

/// The values of a fact that a restore has changed.
struct UndoneChange {
    before: Option<String>,
    restored: Option<String>,
    is_recovered: bool,
}

/// The changes that the restores of one Region have undone.
#[derive(Default)]
pub(super) struct UndoneChanges(BTreeMap<Subject, UndoneChange>);

impl UndoneChanges {
    /// Adds the changes that `latest` has and `restored` lacks, and returns their number.
    pub(super) fn add_restore(&mut self, latest: &State, restored: &State) -> usize {
        let [before, after] = [latest, restored].map(facts);
        let mut undone = Self::default();
        for subject in before.keys().chain(after.keys()) {
            let [before, restored] = [&before, &after].map(|facts| facts.get(subject).cloned());
            if before != restored {
                undone.0.insert(subject.clone(), UndoneChange { before, restored, is_recovered: false });
            }
        }

        // A newer backup can bring back what an earlier restore has undone.
        let is_reversed = |subject: &Subject| {
            self.0
                .get(subject)
                .is_some_and(|earlier| !earlier.is_recovered && earlier.before.as_ref() == after.get(subject))
        };
        let reversed = Vec::from_iter(undone.0.keys().filter(|subject| is_reversed(subject)).cloned());
        for subject in reversed {
            self.0.remove(&subject);
            undone.0.remove(&subject);
        }

        let count = undone.losses().len();
        self.0.extend(undone.0);
        count
    }

    /// Marks the changes that the Region has again.
    pub(super) fn mark_recovered(&mut self, state: &State) {
        let current = facts(state);
        for (subject, change) in &mut self.0 {
            change.is_recovered |= change.before.as_ref() == current.get(subject);
        }
    }

    /// Describes the changes. The attributes of a key are left out if they have shared the fate of the whole key.
    pub(super) fn losses(&self) -> Vec<Loss> {
        let follows_its_key = |subject: &Subject, change: &UndoneChange| {
            let whole = subject.key.and_then(|key| self.0.get(&key_subject(key)));
            subject.kind != KEYS && whole.is_some_and(|whole| whole.is_recovered == change.is_recovered)
        };
        let listed = self.0.iter().filter(|(subject, change)| !follows_its_key(subject, change));
        let to_loss = |(subject, change): (&Subject, &UndoneChange)| Loss {
            kind: subject.kind.to_owned(),
            change: describe(subject, change),
            is_recovered: change.is_recovered,
        };
        listed.map(to_loss).collect()
    }
}

fn describe(Subject { kind, name, .. }: &Subject, change: &UndoneChange) -> String {
    match (*kind, &change.before, &change.restored) {
        (KEY_SETTINGS, state, _) if name.starts_with(STATE) => {
            format!("{name} ({})", state.as_deref().unwrap_or("Enabled"))
        }
        (KEY_SETTINGS, ..) | (_, _, None) => name.clone(),
        (GRANTS, None, _) => format!("the revocation of {name}"),
        (_, None, _) => format!("the deletion of {name}"),
        (_, Some(_), Some(_)) => format!("the change to {name}"),
    }
}

fn key_subject(key: KeyRef) -> Subject {
    Subject { key: Some(key), kind: KEYS, name: format!("key {}", key.id), material: None }
}

fn facts(state: &State) -> Facts {
    let mut facts = Facts::new();
    for key in state.all_keys() {
        add_key_facts(&mut facts, state, key);
    }

    let default_account = format!(" of account {DEFAULT_ACCOUNT}");
    let mut add = |kind, name: String, value| {
        let name = name.trim_suffix(default_account.as_str()).to_owned();
        facts.insert(Subject { key: None, kind, name, material: None }, value);
    };
    for key in state.all_keys() {
        for (alias, _) in state.aliases_of(key.reference(), None) {
            add("aliases", format!("{alias} of account {}", key.account), key.id.to_string());
        }
    }
    for store in state.key_stores_in_region() {
        add("key stores", format!("key store {}", store.id), store.name.clone());
    }
    for (name, version) in state.identity_versions().versions {
        // Keyrum creates its session keys by itself, so they are no change of the user's.
        if let Some(hash) = version.contents
            && !matches!(name, IdentityName::SessionKey(_))
        {
            add("identities", name.to_string(), hash.to_string());
        }
    }
    facts
}

fn add_key_facts(facts: &mut Facts, state: &State, key: &Key) {
    let reference = key.reference();
    facts.insert(key_subject(reference), String::new());
    let subject = |kind, attribute: &str| Subject {
        kind,
        name: format!("{attribute} of key {}", key.id),
        ..key_subject(reference)
    };
    for material in &key.materials {
        facts.insert(
            Subject { material: Some(material.id), ..subject(KEY_MATERIAL, "a material version") },
            String::new(),
        );
    }
    let mut add = |kind, attribute: &str, value: String| facts.insert(subject(kind, attribute), value);

    // The two transient states end by themselves.
    if !matches!(key.state, KeyState::Enabled | KeyState::Creating | KeyState::Updating) {
        add(KEY_SETTINGS, STATE, key.state.name().to_owned());
    }
    if key.multi_region == Some(MultiRegionRole::Replica) {
        add(KEY_SETTINGS, "the primary Region", String::new());
    }
    if !key.description.is_empty() {
        add(KEY_SETTINGS, "the description", key.description.to_string());
    }
    if let Some(policy) = &key.policy {
        add(KEY_SETTINGS, "the policy", policy.text().to_owned());
    }
    if let Some(automatic) = state.rotation(reference).and_then(|rotation| rotation.automatic) {
        add(KEY_SETTINGS, "the automatic rotation", format!("{:?}", automatic.period));
    }
    for (name, value) in &key.tags {
        add(KEY_SETTINGS, &format!("the tag {name}"), value.clone());
    }

    for grant in state.grants_on(reference, None) {
        add(GRANTS, &format!("a grant ({})", grant.id), String::new());
    }
}
