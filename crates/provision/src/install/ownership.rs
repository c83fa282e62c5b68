//! Works out which resources belong to which stack.
//!
//! The inputs are today's templates and the *inventory* that an earlier launch stored in every Region. The result is
//! the new inventory, with an *entry* ([`StackResource`]) for each key, alias, role, user and managed policy.
//!
//! Suppose that an edit removes a key's tag `team`, and a role. [`wanted_entries`] then has neither. [`new_inventory`]
//! adds both from the earlier inventory: the tag as a setting of the key, and the role as a *leftover*. An *update*
//! removes both.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{Identity, StackResource, Stacks};
use keyrum_types::{AccountId, account_id_of, alias_arn, hex, key_arn};

use super::canonical_name::{CanonicalName, id_in_aws};
use super::provenance::{Provenance, SettingKind, companion_of, is_unread, settings_of};
use super::regions::{Existing, Regions};
use crate::catalog::{Catalog, StackFormat};
use crate::description::Description;

/// Returns an entry for each resource that the stacks define, with the provenance that they give it today.
pub(super) fn wanted_entries(description: &Description) -> Stacks {
    let catalog = &description.catalog;
    let mut provenances = wanted_provenances(description);
    let mut entries = Stacks::default();
    for (stack, logical_id, resource) in catalog.resources() {
        let mut provenance = provenances.remove(&CanonicalName::of_arn(&resource.arn)).unwrap_or_default();
        // An export has all of an identity's policies, so no other stack can have given it one.
        let is_export = stack.format == StackFormat::Export;
        if resource.arn.contains(":iam:") && !is_export {
            provenance.companions = companions_in(catalog, [Some(stack.account), account_id_of(&resource.arn)]);
        }

        entries.insert(provenance.added_to(StackResource {
            arn: resource.arn.clone(),
            stack: stack.name.clone(),
            logical_id: if is_export { String::new() } else { logical_id.to_owned() },
            root: Some(stack.root_stack.clone()),
            is_retained: resource.is_retained,
            ..StackResource::default()
        }));
    }
    entries
}

/// Returns the settings that the files set on each key and identity, and the unique IDs that come from AWS.
fn wanted_provenances(description: &Description) -> BTreeMap<CanonicalName, Provenance> {
    let mut provenances: BTreeMap<_, Provenance> = BTreeMap::new();
    for seed in description.keys.iter().map(|key| &key.seed) {
        for region in seed.regions() {
            let name = CanonicalName::of_arn(&key_arn(region, seed.key.account, seed.key.id));
            let tags = seed.settings_in(region).tags.iter().map(|(name, _)| SettingKind::Tag.named(name));
            provenances.entry(name).or_default().settings.extend(tags);
        }
    }
    for wanted_key in &description.wanted_keys {
        let name = CanonicalName::of_arn(&key_arn(&wanted_key.region, wanted_key.key.account, wanted_key.key.id));
        let grants = wanted_key.grants.iter().map(|grant| SettingKind::Grant.named(&hex(&grant.id.0)));
        provenances.entry(name).or_default().settings.extend(grants);
    }

    for (_, identity) in &description.identities {
        let unique_ids = id_in_aws(identity).map(str::to_owned).into_iter().collect();
        let provenance = Provenance { settings: settings_of(identity), unique_ids, ..Provenance::default() };
        provenances.insert(CanonicalName::of_identity(identity), provenance);
    }
    provenances
}

/// Returns the companions of an identity, given its account and that of its stack. A state can span accounts.
fn companions_in(catalog: &Catalog, accounts: [Option<AccountId>; 2]) -> BTreeSet<String> {
    let stacks = catalog.stacks.iter().filter(|stack| match stack.format {
        StackFormat::Template => accounts.contains(&Some(stack.account)),
        StackFormat::Terraform => true,
        StackFormat::Export => false,
    });
    stacks.map(companion_of).filter(|companion| !is_unread(companion, catalog)).collect()
}

/// The entries of an inventory's identities, by name.
pub(super) struct IdentityEntries<'s>(BTreeMap<CanonicalName, &'s StackResource>);

impl<'s> IdentityEntries<'s> {
    pub(super) fn of(entries: &'s Stacks) -> Self {
        let identities = entries.iter().filter(|entry| entry.arn.contains(":iam:"));
        Self(identities.map(|entry| (CanonicalName::of_arn(&entry.arn), entry)).collect())
    }

    /// Returns the entry with an identity's name. A managed policy from `--seed-parameter` has none.
    pub(super) fn get(&self, identity: &Identity) -> Option<&'s StackResource> {
        self.0.get(&CanonicalName::of_identity(identity)).copied()
    }
}

/// Returns the new inventory: the `wanted` entries, and the leftovers that still exist. An entry's provenance is the
/// union of today's and that in the `earlier` inventory, so that an update can still remove a setting that a template
/// has dropped.
///
/// `wanted` comes from [`wanted_entries`], but with the ARNs that the resources have now, as in `earlier`.
pub(super) fn new_inventory(
    regions: &Regions<'_>,
    wanted: &Stacks,
    earlier: &Stacks,
    description: &Description,
) -> Stacks {
    // Start with today's provenance. Below, `added_to` returns a wanted entry with the union of its own provenance and
    // another, and `insert` replaces the inventory's entry for that ARN with the result.
    let mut inventory = wanted.clone();

    // A resource can exist without being in the earlier inventory, such as a replica that was created through the API
    // before a template defined it. The origin of its tags and policies is unknown, so count all as a template's. An
    // update then removes those that today's template lacks, even if they were set through the API.
    for new in wanted.iter().filter(|new| earlier.get(&new.arn).is_none()) {
        let settings = match regions.find(&new.arn) {
            Some(Existing::Key(_, key)) => key.tags.keys().map(|name| SettingKind::Tag.named(name)).collect(),
            Some(Existing::Identity(identity)) => settings_of(identity),
            Some(Existing::Alias(..)) | None => continue,
        };
        inventory.insert(Provenance { settings, ..Provenance::default() }.added_to(new.clone()));
    }

    // Carry over what still matters from the earlier inventory. An identity that has moved to another partition has a
    // new ARN, so the loop above took it for unrecorded. Its recorded provenance replaces that guess here.
    let defined = defined_names(description);
    let wanted_identities = IdentityEntries::of(wanted);
    for old in earlier.iter() {
        let fate = match (wanted.get(&old.arn), regions.find(&old.arn)) {
            (Some(same), _) => Fate::Continues(same),
            (None, None) => Fate::Forgotten,
            // A stack of another partition defines it now, so only its ARN has changed.
            (None, Some(Existing::Identity(identity))) if let Some(entry) = wanted_identities.get(identity) => {
                Fate::Continues(entry)
            }
            // A list of keys or `--seed-parameter` defines it now, so it belongs to no stack.
            (None, Some(_)) if defined.contains(&CanonicalName::of_arn(&old.arn)) => Fate::Forgotten,
            (None, Some(_)) if description.catalog.may_have(old) => Fate::Continues(old),
            (None, Some(_)) => Fate::Leftover,
        };

        match fate {
            Fate::Continues(new) => {
                inventory.insert(Provenance::of(old).added_to(new.clone()));
            }
            Fate::Leftover => {
                inventory.insert(StackResource { is_leftover: true, ..old.clone() });
            }
            Fate::Forgotten => {}
        }
    }
    inventory
}

/// What becomes of a resource of the earlier inventory.
enum Fate<'s> {
    /// A stack still defines it, as this resource, or leaves open whether it does.
    Continues(&'s StackResource),
    /// It exists, but nothing defines it.
    Leftover,
    /// It leaves the inventory, because it no longer exists, or because something other than a stack defines it now.
    Forgotten,
}

/// Returns the names of all keys, aliases and identities that the files define, whether or not in a stack.
fn defined_names(description: &Description) -> BTreeSet<CanonicalName> {
    let mut names = BTreeSet::from_iter(description.identities.iter().map(|(_, it)| CanonicalName::of_identity(it)));
    for seed in description.keys.iter().map(|key| &key.seed) {
        let account = seed.key.account;
        for region in seed.regions() {
            // An assumed key only stands in for the primary key of a replica.
            if !seed.is_assumed {
                names.insert(CanonicalName::of_arn(&key_arn(region, account, seed.key.id)));
            }
            let aliases = seed.aliases_in(region).iter();
            names.extend(aliases.map(|alias| CanonicalName::of_arn(&alias_arn(region, account, alias))));
        }
    }
    names
}
