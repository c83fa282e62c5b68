//! Attaches the details of imported material to the family definitions that are sent to other Regions.
//! [`Family`](crate::Family) defines the terms for a multi-Region key.
//!
//! The details are the material descriptions and the *awaited* version, which every Region must import before the next
//! rotation. They are attached when a message is queued, using a separate message variant. They are not part of the
//! event that sends the definition, so the event history shows the definition without them.

use std::sync::{Arc, LazyLock};

use keyrum_types::{MaterialId, Origin};

use crate::data::family::{Message, SharedImports};
use crate::data::import::{ImportDetails, Imports};
use crate::data::key::KeyRef;
use crate::state::State;

static NO_IMPORTS: LazyLock<Arc<Imports>> = LazyLock::new(Arc::default);

/// Returns the details of a key's imported material, which are empty before the first import.
pub(crate) fn imports_of(state: &State, key: KeyRef) -> &Arc<Imports> {
    state.imports(key).unwrap_or(&NO_IMPORTS)
}

/// Returns the details of a key's imported material that its family shares.
pub(crate) fn shared_import_details(state: &State, key: KeyRef) -> SharedImports {
    let details = &imports_of(state, key).details;
    let described = |(id, details): (&MaterialId, &ImportDetails)| {
        let description = details.description.clone()?;
        Some((*id, description))
    };
    SharedImports { awaited: state.awaited_import(key), descriptions: details.iter().filter_map(described).collect() }
}

/// Returns a definition or a `MoveRequest` with the shared import details attached. Returns `None` for other messages,
/// and if the key has no such details.
pub(crate) fn attach_imports(state: &State, message: &Message) -> Option<Message> {
    // A `FirstDefinition` is a definition with a new replica's creation date. Attach the details to the plain
    // definition, and then restore the date.
    if let Message::FirstDefinition { definition, materials, created, .. } = message {
        let plain = Message::Definition { definition: Arc::clone(definition), materials: materials.clone() };
        return attach_imports(state, &plain).map(|message| message.with_creation_date(*created));
    }

    let (definition, request) = match message {
        Message::Definition { definition, .. } => (definition, None),
        Message::MoveRequest { definition, caller, .. } => (definition, Some(caller.clone())),
        Message::Confirmation { .. }
        | Message::Tombstone { .. }
        | Message::Ended { .. }
        | Message::MoveResponse { .. }
        | Message::ImportedDefinition { .. }
        | Message::ImportReport { .. }
        | Message::FirstDefinition { .. }
        | Message::Contribution { .. }
        | Message::Identity(_) => return None,
    };
    if definition.origin != Origin::External {
        return None;
    }

    let imports = shared_import_details(state, definition.key);
    (imports != SharedImports::default()).then(|| Message::ImportedDefinition {
        definition: Arc::clone(definition),
        imports: Arc::new(imports),
        request,
    })
}
