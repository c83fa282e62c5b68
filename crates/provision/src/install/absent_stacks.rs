//! Protects the resources of *absent* stacks: those that an earlier launch of Keyrum loaded, but this one does not.
//!
//! Suppose that the stack `app` defines a role, and the stack `extras` gives it a policy. If only `app` is loaded, the
//! policy seems to have been removed, and `--update-stacks` would delete it.

use keyrum_state::{StackResource, Stacks};

use super::difference::label;
use super::provenance::{Provenance, SettingKind, companion, is_removed};
use super::regions::Regions;
use super::unknown_settings::UnknownSettings;
use crate::catalog::{Catalog, RootStack};

const NOT_LOADED: &str = "which is not loaded, so nothing was updated; load that stack too, with `Resources: {}` if it \
                          is obsolete, or give its name to the file that replaces it with --seed-file STACK=FILE";

/// The reason why an update needs an absent stack.
#[derive(Debug, thiserror::Error)]
pub(super) enum AbsentStackError {
    #[error("{resource} belongs to the {stack}, {}", NOT_LOADED)]
    OwnsResource { resource: String, stack: String },
    #[error("{resource} may have its {policy} from the {stack}, {}", NOT_LOADED)]
    MayOwnPolicy { resource: String, policy: String, stack: String },
}

/// An existing resource that both the earlier inventory and a loaded stack have.
pub(super) struct Redefinition<'s> {
    earlier: &'s StackResource,
    wanted: &'s StackResource,
}

pub(super) fn redefinitions<'s>(
    regions: &Regions<'_>,
    earlier: &'s Stacks,
    wanted: &'s Stacks,
) -> Vec<Redefinition<'s>> {
    wanted
        .iter()
        .filter(|wanted| regions.find(&wanted.arn).is_some())
        .filter_map(|wanted| Some(Redefinition { earlier: earlier.get(&wanted.arn)?, wanted }))
        .collect()
}

impl Redefinition<'_> {
    fn absent_owner(&self, catalog: &Catalog) -> Option<&RootStack> {
        self.earlier.root.as_ref().filter(|root| !catalog.has_root_stack(root))
    }

    /// Returns the entry with which an absent stack keeps the resource and its provenance.
    pub(super) fn entry_of_absent_owner(&self, catalog: &Catalog) -> Option<StackResource> {
        let root = self.absent_owner(catalog)?;
        Some(StackResource { root: Some(root.clone()), details: self.earlier.details.clone(), ..self.wanted.clone() })
    }

    pub(super) fn check_update(
        &self,
        catalog: &Catalog,
        unknown: &UnknownSettings<'_>,
    ) -> Result<(), AbsentStackError> {
        if let Some(root) = self.absent_owner(catalog) {
            return Err(AbsentStackError::OwnsResource { resource: label(self.wanted), stack: companion(root) });
        }

        let before = Provenance::of(self.earlier);
        let now = Provenance::of(self.wanted);
        let absent_companion = before.companions.difference(&now.companions).find(|it| !is_removed(it, catalog));
        let unknown = unknown.of_arn(&self.wanted.arn);
        // Tags do not count, because only the identity's own definition sets them.
        let removed_policy = before
            .settings
            .difference(&now.settings)
            .find(|setting| !SettingKind::Tag.is_kind_of(setting) && !unknown.covers(setting));
        match absent_companion.cloned().zip(removed_policy.cloned()) {
            Some((stack, policy)) => {
                Err(AbsentStackError::MayOwnPolicy { resource: label(self.wanted), policy, stack })
            }
            None => Ok(()),
        }
    }
}
