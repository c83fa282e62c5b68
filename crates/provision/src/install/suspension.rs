//! Decides which keys are disabled during an update.
//!
//! A key's settings change in one log entry, and so do the identities unless there are very many. That suffices if only
//! one of the two changes. Suppose, however, that the old key policy allows a role whose own policy denies the use, and
//! that the new files have it the other way around. The new role and the old key would together allow it.
//!
//! An update that changes identities or moves aliases therefore first *suspends* the keys whose access changes too: it
//! disables them, and enables them last. Trade-off: if it is interrupted, they stay disabled until the next start.

use super::plan::KeyStep;
use crate::description::WantedKey;

/// The keys that an update disables first, and those that it enables last.
#[derive(Default)]
pub(super) struct Suspension<'d> {
    pub(super) suspended: Vec<&'d WantedKey>,
    pub(super) resumed: Vec<&'d WantedKey>,
}

impl<'d> Suspension<'d> {
    /// Plans an update's suspension, and takes the enabling of the resumed keys out of their steps.
    pub(super) fn take_from(steps: &mut [KeyStep<'d>], identity_entry_count: usize) -> Self {
        let mut suspension = Self::default();
        if identity_entry_count == 0 && !steps.iter().any(|step| step.loses_alias) {
            return suspension;
        }

        let mixes_old_and_new_identities = identity_entry_count > 1;
        for step in steps.iter_mut().filter(|step| !step.is_unfinished) {
            let is_suspended = step.can_be_suspended && (step.changes_access() || mixes_old_and_new_identities);
            if is_suspended {
                suspension.suspended.push(step.wanted_key);
            }

            let is_enabled_last = step.settings.is_enabled.unwrap_or(is_suspended);
            if is_enabled_last {
                step.settings.is_enabled = None;
                suspension.resumed.push(step.wanted_key);
            }
        }
        suspension
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use keyrum_state::KeyRef;
    use keyrum_state::command::SeedKeySettings;
    use keyrum_types::KeyId;

    use super::*;
    use crate::description::{KeySource, WantedState};
    use crate::position::Position;

    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Change {
        Description,
        Policy,
        PolicyOfDisabledKey,
        Enable,
        Disable,
        LoseAlias,
        NewKey,
    }
    use Change::*;

    fn wanted_key(change: Change) -> WantedKey {
        WantedKey {
            at: Position::of_file(Path::new("template.yaml")),
            region: "us-east-1".parse().unwrap(),
            key: KeyRef { account: "111122223333".parse().unwrap(), id: KeyId::multi_region([change as u8; 16]) },
            source: KeySource::Template,
            policy: None,
            state: WantedState::Enabled,
            grants: Vec::new(),
        }
    }

    fn step(change: Change, wanted_key: &WantedKey) -> KeyStep<'_> {
        let mut settings = SeedKeySettings::unchanged(wanted_key.key, false);
        match change {
            Description => settings.description = Some(String::new()),
            Policy | PolicyOfDisabledKey => settings.policy = Some(String::new()),
            Enable | NewKey => settings.is_enabled = Some(true),
            Disable => settings.is_enabled = Some(false),
            LoseAlias => {}
        }
        KeyStep {
            wanted_key,
            is_unfinished: change == NewKey,
            can_be_suspended: !matches!(change, PolicyOfDisabledKey | Enable | NewKey),
            loses_alias: change == LoseAlias,
            imports_from: None,
            cancels_deletion: false,
            settings,
        }
    }

    /// Catches a key that is usable halfway through an update, is disabled needlessly, or ends in the wrong state.
    #[test]
    fn an_update_suspends_the_keys_whose_access_changes_in_several_entries() {
        let without_alias = vec![Description, Policy, PolicyOfDisabledKey, Enable, Disable, NewKey];
        let with_alias = vec![Description, Policy, LoseAlias];

        for (changes, identity_entry_count, suspended, resumed) in [
            (&without_alias, 0, vec![], vec![]),
            (&without_alias, 1, vec![Policy, Disable], vec![Policy, Enable]),
            (&without_alias, 2, vec![Description, Policy, Disable], vec![Description, Policy, Enable]),
            (&with_alias, 0, vec![Policy, LoseAlias], vec![Policy, LoseAlias]),
        ] {
            let keys = Vec::from_iter(changes.iter().copied().map(wanted_key));
            let mut steps = Vec::from_iter(changes.iter().zip(&keys).map(|(change, key)| step(*change, key)));

            let suspension = Suspension::take_from(&mut steps, identity_entry_count);

            let change_of = |wanted: &WantedKey| changes[keys.iter().position(|it| it.key == wanted.key).unwrap()];
            assert_eq!(Vec::from_iter(suspension.suspended.into_iter().map(change_of)), suspended);
            assert_eq!(Vec::from_iter(suspension.resumed.into_iter().map(change_of)), resumed);
            for (change, planned) in changes.iter().zip(&steps) {
                let original = step(*change, planned.wanted_key).settings.is_enabled;
                let expected = if resumed.contains(change) { None } else { original };
                assert_eq!(planned.settings.is_enabled, expected, "{change:?}");
            }
        }
    }
}
