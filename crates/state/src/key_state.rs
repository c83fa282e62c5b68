//! Rules about a key's state that several operation families share.

use std::sync::Arc;

use keyrum_types::{KeyState, MaterialId, Origin};

use crate::contents::State;
use crate::records::import::Imports;
use crate::records::key::{Key, NewMaterial};
use crate::refusal::Refusal;

/// Refuses a key that waits to be deleted; the rule of everything that changes a key's names,
/// tags or description.
pub(crate) fn not_pending_deletion(key: &Key) -> Result<(), Refusal> {
    match key.state {
        state @ (KeyState::PendingDeletion | KeyState::PendingReplicaDeletion) => {
            Err(Refusal::WrongState {
                key: key.reference(),
                state,
            })
        }
        KeyState::Enabled
        | KeyState::Disabled
        | KeyState::PendingImport
        | KeyState::Unavailable
        | KeyState::Creating
        | KeyState::Updating => Ok(()),
    }
}

/// Whether every version is there, the one that the key is being rotated to too.
pub(crate) fn has_all(state: &State, key: &Key) -> bool {
    let name = key.reference();
    let imports = state.imports(name).map(Arc::as_ref);
    all_here(key, state.rotating_to(name), imports)
}

/// Whether all material is here of what a key is about to be.
pub(crate) fn all_here(
    key: &Key,
    rotating_to: Option<MaterialId>,
    imports: Option<&Imports>,
) -> bool {
    let pending = || imports?.pending.as_ref();
    key.has_all_material()
        && (key.origin != Origin::External
            || rotating_to.is_none()
            || pending().is_some_and(NewMaterial::is_here))
}

/// The state of a key that loses one of its versions.
pub(crate) fn without(state: KeyState) -> KeyState {
    match state {
        KeyState::Enabled | KeyState::Disabled | KeyState::PendingImport => KeyState::PendingImport,
        // What is told while it lasts; the key comes back from it as PendingImport.
        KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::Unavailable
        | KeyState::Creating
        | KeyState::Updating => state,
    }
}
