//! Rules about key states that several groups of operations share.

use std::sync::Arc;

use keyrum_types::{KeyState, MaterialId, Origin};

use crate::data::import::Imports;
use crate::data::key::{Key, MaterialVersion};
use crate::refusal::Refusal;
use crate::state::State;

/// Rejects a key that is pending deletion. The operations on a key's aliases, tags and description use this check.
pub(crate) fn require_not_pending_deletion(key: &Key) -> Result<(), Refusal> {
    match key.state {
        state @ (KeyState::PendingDeletion | KeyState::PendingReplicaDeletion) => {
            Err(Refusal::WrongState { key: key.reference(), state })
        }
        KeyState::Enabled
        | KeyState::Disabled
        | KeyState::PendingImport
        | KeyState::Unavailable
        | KeyState::Creating
        | KeyState::Updating => Ok(()),
    }
}

/// Returns whether a key has the bytes of all its versions, including the version of a rotation in progress.
pub(crate) fn has_all_versions(state: &State, key: &Key) -> bool {
    let key_ref = key.reference();
    let imports = state.imports(key_ref).map(Arc::as_ref);
    has_all_versions_with(key, state.rotating_to(key_ref), imports)
}

/// Works like [`has_all_versions`], but takes the pending rotation and the imports as arguments, because they may not
/// be in the state yet.
pub(crate) fn has_all_versions_with(key: &Key, rotating_to: Option<MaterialId>, imports: Option<&Imports>) -> bool {
    let pending = || imports?.pending.as_ref();
    key.has_all_material()
        && (key.origin != Origin::External
            || rotating_to.is_none()
            || pending().is_some_and(MaterialVersion::has_bytes))
}

/// Returns the state that a key enters when it loses the bytes of one of its versions.
pub(crate) fn state_after_material_loss(state: KeyState) -> KeyState {
    match state {
        KeyState::Enabled | KeyState::Disabled | KeyState::PendingImport => KeyState::PendingImport,
        // These states take precedence. The key becomes PendingImport when it leaves them.
        KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::Unavailable
        | KeyState::Creating
        | KeyState::Updating => state,
    }
}
