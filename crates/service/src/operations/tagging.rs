//! Implements the searches of the Resource Groups Tagging API, and the permission for its writes.
//!
//! A search scans the keys of the caller's account in one view, on a blocking thread. There is no index, so read modes
//! and the `lag` fault make a search as stale as any other read. GetResources continues after the last key of its
//! previous page, so all of its pages together scan each key once. A page of names needs a whole scan, and is large.
//!
//! Deviation: a key that has lost its last tag is not listed, because nothing records that it had one. Tokens do not
//! expire.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_state::{Key, KeyRef, NoConditions, State, permit_account};
use keyrum_types::{KeyId, TaggingOperation};

use crate::request::pagination::{Markers, Page, PageRequest};
use crate::{Operations, RequestContext, ServiceError};

/// The size of a page of tag keys or values. One tag's values on all 100,000 keys of an account need ten pages.
const NAMES_PER_PAGE: usize = 10_000;

/// A condition on one tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TagFilter {
    /// The tag that a KMS key must have.
    pub name: String,
    /// The values of which the tag must have one. If empty, any value matches.
    pub values: Vec<String>,
}

/// The parameters of GetResources with filters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaggedKeysInput {
    /// The conditions, all of which must hold.
    pub filters: Vec<TagFilter>,
    /// The most keys in a page, at least 1.
    pub keys_max: usize,
    /// The most tags in a page, at least as many as one key can have.
    pub tags_max: usize,
    /// The previous page's token.
    pub token: Option<String>,
}

impl Operations {
    /// Authorizes TagResources or UntagResources as a whole. The log still authorizes the write of each key.
    pub async fn permit_tagging(&self, ctx: &RequestContext, operation: TaggingOperation) -> Result<(), ServiceError> {
        let state = self.log().read_for_write(ctx).await?;
        let _permit = permit_account(&state, &ctx.caller, operation.name(), "*", &NoConditions)?;

        // The endpoint fails only KMS's own requests during `outage --kms-only`.
        if self.faults.has_kms_outage() {
            let why = "KMS has an injected outage in this Region; `keyrum fault heal` ends it";
            return Err(ServiceError::Unavailable { why: why.to_owned() });
        }
        Ok(())
    }

    /// Returns those of the caller's keys with these IDs that have tags.
    pub async fn tagged_keys_by_id(&self, ctx: &RequestContext, ids: &[KeyId]) -> Result<Vec<Arc<Key>>, ServiceError> {
        let state = self.view_for_search(ctx, TaggingOperation::GetResources).await?;
        let keys = ids.iter().filter_map(|&id| state.key(KeyRef { account: ctx.caller.account, id }));
        Ok(keys.filter(|key| !key.tags.is_empty()).cloned().collect())
    }

    /// Lists the caller's keys that have tags and match the filters, in every key state, sorted by ID.
    pub async fn tagged_keys(
        &self,
        ctx: &RequestContext,
        input: TaggedKeysInput,
    ) -> Result<Page<Arc<Key>>, ServiceError> {
        let operation = TaggingOperation::GetResources;
        let state = self.view_for_search(ctx, operation).await?;

        let markers = self.search_markers(ctx, operation, format!("{:?}", input.filters));
        let position = markers.position(&PageRequest { limit: None, marker: input.token.clone() })?;
        let key_id = |bytes: Vec<u8>| bytes.try_into().ok().and_then(KeyId::from_bytes);
        let after = position.map(|bytes| key_id(bytes).ok_or(ServiceError::InvalidMarker)).transpose()?;

        let account = ctx.caller.account;
        let (keys, is_full) = self.world.blocking.run(move || fill_page(state.keys(account, after), &input)).await;

        // As on AWS, a full page has a token even if no key follows.
        let next_marker = match keys.last() {
            Some(last) if is_full => Some(markers.marker(&last.id.to_bytes())),
            _ => None,
        };
        Ok(Page { items: keys, next_marker })
    }

    /// Lists the values that the tag `of_tag` has on the caller's keys or, without one, the keys of all their tags. The
    /// list is sorted, and has each name once.
    pub async fn tag_names(
        &self,
        ctx: &RequestContext,
        of_tag: Option<String>,
        token: Option<String>,
    ) -> Result<Page<String>, ServiceError> {
        let operation = if of_tag.is_some() { TaggingOperation::GetTagValues } else { TaggingOperation::GetTagKeys };
        let state = self.view_for_search(ctx, operation).await?;

        let markers = self.search_markers(ctx, operation, of_tag.clone().unwrap_or_default());
        let after = markers.position(&PageRequest { limit: None, marker: token })?;

        // One more name tells whether another page follows.
        let (account, count) = (ctx.caller.account, NAMES_PER_PAGE + 1);
        let scan = move || {
            let keys = state.keys(account, None);
            match &of_tag {
                Some(name) => first_names(keys.filter_map(|key| key.tags.get(name)), after.as_deref(), count),
                None => first_names(keys.flat_map(|key| key.tags.keys()), after.as_deref(), count),
            }
        };
        let names = self.world.blocking.run(scan).await;
        Ok(markers.page(names.into_iter(), NAMES_PER_PAGE, |name| name.clone().into_bytes()))
    }

    /// Checks a ListRequiredTags request. Without tag policies its list is empty, so no token is valid.
    pub async fn check_required_tags(&self, ctx: &RequestContext, token: Option<String>) -> Result<(), ServiceError> {
        self.view_for_search(ctx, TaggingOperation::ListRequiredTags).await?;
        if token.is_some() { Err(ServiceError::InvalidMarker) } else { Ok(()) }
    }

    /// Returns a view in which the caller may search. No key policy and no KMS action has a say in that.
    async fn view_for_search(
        &self,
        ctx: &RequestContext,
        operation: TaggingOperation,
    ) -> Result<Arc<State>, ServiceError> {
        let state = self.log().read(ctx).await?;
        let _permit = permit_account(&state, &ctx.caller, operation.name(), "*", &NoConditions)?;
        Ok(state)
    }

    fn search_markers(&self, ctx: &RequestContext, operation: TaggingOperation, filter: String) -> Markers<'_> {
        Markers { key: self.secrets().token_key(), operation: operation.name(), account: ctx.caller.account, filter }
    }
}

impl TagFilter {
    fn matches(&self, key: &Key) -> bool {
        key.tags.get(&self.name).is_some_and(|value| self.values.is_empty() || self.values.contains(value))
    }
}

/// Returns the first page of the keys that match, and whether it is full. It reads no further than it must.
fn fill_page<'k>(keys: impl Iterator<Item = &'k Arc<Key>>, input: &TaggedKeysInput) -> (Vec<Arc<Key>>, bool) {
    let mut page = Vec::new();
    let mut tags = 0;
    for key in keys.filter(|key| !key.tags.is_empty() && input.filters.iter().all(|filter| filter.matches(key))) {
        tags += key.tags.len();
        if tags > input.tags_max {
            return (page, true);
        }

        page.push(key.clone());
        if page.len() == input.keys_max {
            return (page, true);
        }
    }
    (page, false)
}

/// Returns the `count` smallest different names that are greater than `after`, without ever holding many more.
fn first_names<'n>(names: impl Iterator<Item = &'n String>, after: Option<&[u8]>, count: usize) -> Vec<String> {
    let mut first = BTreeSet::new();
    for name in names.filter(|name| after.is_none_or(|after| name.as_bytes() > after)) {
        first.insert(name);
        if first.len() > count {
            first.pop_last();
        }
    }
    first.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use keyrum_state::{Command, command};

    use super::*;
    use crate::testing::{OWN, TestRegion};

    /// Catches a key that pages lose, repeat or split, and a page that reads beyond its end, which would make listing
    /// quadratic.
    #[test]
    fn pages_read_each_key_once() {
        let mut region = TestRegion::new();
        for byte in 1..=9 {
            let key = region.key(byte);
            let team = if byte % 3 == 0 { "other" } else { "ours" };
            let tags = vec![("team".to_owned(), team.to_owned()), ("live".to_owned(), String::new())];
            region.apply(Command::TagResource(command::TagResource { key, tags }));
        }

        // A page that is limited by its tags must read on to the first match that does not fit.
        for (keys_max, tags_max, expected_reads) in [(2, usize::MAX, 9), (100, 5, 13)] {
            let filters = vec![TagFilter { name: "team".to_owned(), values: vec!["ours".to_owned()] }];
            let input = TaggedKeysInput { filters, keys_max, tags_max, token: None };
            let (mut listed, mut reads, mut is_full) = (Vec::<KeyId>::new(), 0, true);
            while is_full {
                let keys = region.state.keys(OWN.parse().unwrap(), listed.last().copied()).inspect(|_| reads += 1);
                let page;
                (page, is_full) = fill_page(keys, &input);
                assert!(page.len() <= 2);
                listed.extend(page.iter().map(|key| key.id));
            }
            assert_eq!(listed, [1, 2, 4, 5, 7, 8].map(|byte| KeyId::single_region([byte; 16])));
            assert_eq!(reads, expected_reads);
        }
    }

    /// Catches a name that is repeated, or that is lost because a smaller one arrives after the page is full.
    #[test]
    fn names_are_sorted_and_listed_once() {
        let names = ["d", "b", "é", "b", "", "c", "d"].map(str::to_owned);
        assert_eq!(first_names(names.iter(), None, 2), ["", "b"]);
        assert_eq!(first_names(names.iter(), Some(b""), 2), ["b", "c"]);
        assert_eq!(first_names(names.iter(), Some(b"c"), 9), ["d", "é"]);
    }
}
