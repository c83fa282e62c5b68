//! Attaches the details of imported material to the family records that are sent to other Regions.
//! [`Family`](crate::Family) defines the terms for a multi-Region key.
//!
//! The details are the material descriptions and the *awaited* version, which every Region must import before the next
//! rotation. They are attached when a message is queued, using a separate message variant. They are not part of the
//! event that sends the record, so the event history shows the record without them.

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

/// Returns a record or a `MoveRequest` with the shared import details attached. Returns `None` for other messages, and
/// if the key has no such details.
pub(crate) fn attach_imports(state: &State, message: &Message) -> Option<Message> {
    // A `FirstRecord` is a record with a new replica's creation date. Attach the details to the plain record, and then
    // restore the date.
    if let Message::FirstRecord { record, materials, created, .. } = message {
        let record = Message::Record { record: Arc::clone(record), materials: materials.clone() };
        return attach_imports(state, &record).map(|record| record.with_creation_date(*created));
    }

    let (record, request) = match message {
        Message::Record { record, .. } => (record, None),
        Message::MoveRequest { record, caller, .. } => (record, Some(caller.clone())),
        Message::Confirmation { .. }
        | Message::Tombstone { .. }
        | Message::Ended { .. }
        | Message::MoveResponse { .. }
        | Message::ImportedRecord { .. }
        | Message::ImportReport { .. }
        | Message::FirstRecord { .. }
        | Message::Contribution { .. }
        | Message::Identity(_) => return None,
    };
    if record.origin != Origin::External {
        return None;
    }

    let imports = shared_import_details(state, record.key);
    (imports != SharedImports::default()).then(|| Message::ImportedRecord {
        record: Arc::clone(record),
        imports: Arc::new(imports),
        request,
    })
}
