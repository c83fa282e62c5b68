//! Implements UpdateKeyDescription.

use crate::authorization::access::Permitted;
use crate::operations::key_state;
use crate::{Event, KeyRef, Outcome, State};

/// Decides UpdateKeyDescription.
pub(crate) fn update_description(target: &Permitted<'_>, description: &str) -> Outcome {
    key_state::require_not_pending_deletion(target.key())?;
    if *target.key().description == *description {
        return Ok(vec![]);
    }
    let key = target.reference();
    Ok(vec![Event::KeyDescriptionUpdated { key, description: description.to_owned() }])
}

/// Applies [`Event::KeyDescriptionUpdated`].
pub(crate) fn set_description(state: &mut State, key: KeyRef, description: &str) {
    state.edit_key(key, |key| key.description = description.into());
}
