//! The details of imported material that a family's records carry to other Regions.

use std::sync::{Arc, LazyLock};

use keyrum_types::{MaterialId, Origin};

use crate::contents::State;
use crate::records::family::{Message, SharedImports};
use crate::records::import::{ImportDetails, Imports};
use crate::records::key::KeyRef;

static NO_IMPORTS: LazyLock<Arc<Imports>> = LazyLock::new(Arc::default);

pub(crate) fn imports_of(state: &State, key: KeyRef) -> &Arc<Imports> {
    state.imports(key).unwrap_or(&NO_IMPORTS)
}

pub(crate) fn shared(state: &State, key: KeyRef) -> SharedImports {
    let details = &imports_of(state, key).details;
    let described = |(id, details): (&MaterialId, &ImportDetails)| {
        let description = details.description.clone()?;
        Some((*id, description))
    };
    SharedImports {
        awaited: state.awaited(key),
        descriptions: details.iter().filter_map(described).collect(),
    }
}

/// A record or a move's request with what is shared of imported material; `None` for other messages,
/// and if there is nothing of the kind.
pub(crate) fn take_along(state: &State, message: &Message) -> Option<Message> {
    if let Message::FirstRecord {
        record,
        materials,
        created,
        ..
    } = message
    {
        let record = Message::Record {
            record: Arc::clone(record),
            materials: materials.clone(),
        };
        let imported = take_along(state, &record);
        return imported.map(|record| record.first_of(*created));
    }
    let (record, request) = match message {
        Message::Record { record, .. } => (record, None),
        Message::MoveRequest { record, caller, .. } => (record, Some(caller.clone())),
        Message::Confirmation { .. }
        | Message::Tombstone { .. }
        | Message::Ended { .. }
        | Message::MoveAnswer { .. }
        | Message::ImportedRecord { .. }
        | Message::ImportReport { .. }
        | Message::FirstRecord { .. }
        | Message::Contribution { .. }
        | Message::Identity(_) => return None,
    };
    if record.origin != Origin::External {
        return None;
    }
    let imports = shared(state, record.key);
    (imports != SharedImports::default()).then(|| Message::ImportedRecord {
        record: Arc::clone(record),
        imports: Arc::new(imports),
        request,
    })
}
