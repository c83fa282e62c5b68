//! Implements TagResource and UntagResource, and the tag rules that CreateKey and ReplicateKey share with them.

use std::collections::BTreeMap;

use crate::authorization::access::Permitted;
use crate::operations::key_state;
use crate::{Event, KeyRef, Outcome, Refusal, State};

/// The maximum number of tags on a key. Source: AWS KMS Developer Guide, "Resource quotas".
pub const TAGS_PER_KEY_MAX: usize = 50;

/// The prefix of tag keys that is reserved for AWS, in any combination of upper and lower case.
const RESERVED_PREFIX: &str = "aws:";

/// Returns whether a tag key is reserved for AWS, so that no caller may set or remove it.
pub fn is_reserved_tag(name: &str) -> bool {
    name.get(..RESERVED_PREFIX.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(RESERVED_PREFIX))
}

fn check_name(name: &str) -> Result<(), Refusal> {
    if is_reserved_tag(name) { Err(Refusal::ReservedTag) } else { Ok(()) }
}

/// Checks that a request's tags have no reserved or duplicate keys, and returns them as a map.
pub(crate) fn validate(tags: &[(String, String)]) -> Result<BTreeMap<String, String>, Refusal> {
    tags.iter().try_for_each(|(name, _)| check_name(name))?;
    let by_name: BTreeMap<String, String> = tags.iter().cloned().collect();
    if by_name.len() == tags.len() { Ok(by_name) } else { Err(Refusal::DuplicateTags) }
}

pub(crate) fn check_count(count: usize) -> Result<(), Refusal> {
    if count > TAGS_PER_KEY_MAX { Err(Refusal::TooManyTags) } else { Ok(()) }
}

/// Decides TagResource.
pub(crate) fn tag(target: &Permitted<'_>, tags: &[(String, String)]) -> Outcome {
    let new = validate(tags)?;
    let existing = &target.key().tags;
    key_state::require_not_pending_deletion(target.key())?;
    let added_names = new.keys().filter(|name| !existing.contains_key(*name));
    check_count(existing.len() + added_names.count())?;
    if new.iter().all(|(name, value)| existing.get(name) == Some(value)) {
        return Ok(vec![]);
    }
    Ok(vec![Event::KeyTagged { key: target.reference(), tags: tags.to_vec() }])
}

/// Decides UntagResource. Repeated tag keys, and tag keys that the key does not have, are ignored.
pub(crate) fn untag(target: &Permitted<'_>, names: &[String]) -> Outcome {
    names.iter().try_for_each(|name| check_name(name))?;
    key_state::require_not_pending_deletion(target.key())?;
    let existing = &target.key().tags;
    let tag_keys: Vec<String> = existing.keys().filter(|name| names.contains(name)).cloned().collect();
    if tag_keys.is_empty() {
        return Ok(vec![]);
    }
    Ok(vec![Event::KeyUntagged { key: target.reference(), tag_keys }])
}

/// Applies [`Event::KeyTagged`].
pub(crate) fn add_tags(state: &mut State, key: KeyRef, tags: &[(String, String)]) {
    state.edit_key(key, |key| key.tags.extend(tags.iter().cloned()));
}

/// Applies [`Event::KeyUntagged`].
pub(crate) fn remove_tags(state: &mut State, key: KeyRef, names: &[String]) {
    state.edit_key(key, |key| key.tags.retain(|name, _| !names.contains(name)));
}
