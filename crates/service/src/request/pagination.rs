//! Paginates list operations, with markers that are valid only for the list that issued them.

use keyrum_crypto::TokenKey;
use keyrum_types::AccountId;

use crate::ServiceError;

/// The pagination parameters of a list request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageRequest {
    /// The maximum number of items, from 1 to 1000. Each operation has its own default.
    pub limit: Option<u32>,
    /// The previous page's `next_marker`, from which to continue.
    pub marker: Option<String>,
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// At most as many items as the request's limit.
    pub items: Vec<T>,
    /// The marker for the next page, or `None` at the end of the list. The API's `Truncated` says whether it is
    /// present.
    pub next_marker: Option<String>,
}

/// An operation's default page size.
///
/// A request may set any limit from 1 to 1000, even if the operation's documentation states a lower maximum. Source:
/// AWS KMS API Reference, `Limit` of each operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageLimit(u32);

/// Deviation: AWS does not publish this default.
pub(crate) const DESCRIBE_CUSTOM_KEY_STORES: PageLimit = PageLimit(100);
pub(crate) const LIST_ALIASES: PageLimit = PageLimit(50);
/// The default of ListGrants and ListRetirableGrants.
pub(crate) const LIST_GRANTS: PageLimit = PageLimit(50);
pub(crate) const LIST_KEYS: PageLimit = PageLimit(100);
pub(crate) const LIST_KEY_POLICIES: PageLimit = PageLimit(100);
pub(crate) const LIST_KEY_ROTATIONS: PageLimit = PageLimit(100);
pub(crate) const LIST_RESOURCE_TAGS: PageLimit = PageLimit(50);

impl PageLimit {
    /// Returns the page size for a request. Request validation has already checked that an explicit limit is from 1 to
    /// 1000.
    pub(crate) fn for_request(self, request: &PageRequest) -> usize {
        request.limit.unwrap_or(self.0).clamp(1, 1000) as usize
    }
}

/// Issues and verifies the pagination markers of one list, which is identified by its operation, account and filter.
pub(crate) struct Markers<'a> {
    pub(crate) key: &'a TokenKey,
    pub(crate) operation: &'static str,
    pub(crate) account: AccountId,
    /// Any other parameters that select the list's items, or an empty string.
    pub(crate) filter: String,
}

impl Markers<'_> {
    /// Returns the position that a request's marker encodes, or `None` for the start of the list.
    pub(crate) fn position(&self, request: &PageRequest) -> Result<Option<Vec<u8>>, ServiceError> {
        let open = |marker| self.with_purpose(|purpose| self.key.open(purpose, marker));
        match &request.marker {
            None => Ok(None),
            Some(marker) => open(marker).map(Some).ok_or(ServiceError::InvalidMarker),
        }
    }

    /// Returns the first `limit` remaining items, and a marker if there are more.
    ///
    /// `position` encodes an item's position. [`Markers::position`] returns those bytes when the next page is
    /// requested.
    pub(crate) fn page<T>(
        &self,
        remaining: impl Iterator<Item = T>,
        limit: usize,
        position: impl Fn(&T) -> Vec<u8>,
    ) -> Page<T> {
        assert!(limit > 0, "an empty page has no marker, and would end the list early");
        let mut items: Vec<T> = remaining.take(limit + 1).collect();
        let truncated = items.len() > limit;
        items.truncate(limit);
        let next_marker = match items.last() {
            Some(last) if truncated => Some(self.marker(&position(last))),
            _ => None,
        };
        Page { items, next_marker }
    }

    /// Returns the marker from which the list continues after this position.
    pub(crate) fn marker(&self, position: &[u8]) -> String {
        self.with_purpose(|purpose| self.key.issue(purpose, position))
    }

    /// Calls `act` with the token purpose: the byte strings that bind a marker to this list.
    fn with_purpose<R>(&self, act: impl FnOnce(&[&[u8]]) -> R) -> R {
        let account = self.account.to_string();
        act(&[b"page", self.operation.as_bytes(), account.as_bytes(), self.filter.as_bytes()])
    }
}

impl<T> Page<T> {
    /// Converts the page's items.
    pub(crate) fn map<U>(self, f: impl FnMut(T) -> U) -> Page<U> {
        Page { items: self.items.into_iter().map(f).collect(), next_marker: self.next_marker }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{OTHER, OWN, TestRegion};

    fn markers<'a>(key: &'a TokenKey, operation: &'static str, account: &str, filter: &str) -> Markers<'a> {
        Markers { key, operation, account: account.parse().unwrap(), filter: filter.to_owned() }
    }

    fn request(limit: Option<u32>, marker: Option<&str>) -> PageRequest {
        PageRequest { limit, marker: marker.map(str::to_owned) }
    }

    /// Catches a page that loses or repeats an item, a marker after the last page, and a full last
    /// page that claims there is more.
    #[test]
    fn pages_follow_each_other() {
        let region = TestRegion::new();
        let markers = markers(&region.tokens, "ListKeys", OWN, "");
        for (total, limit) in [(0, 3), (1, 3), (3, 3), (4, 3), (7, 3), (6, 1)] {
            let mut seen = Vec::new();
            let mut next = request(None, None);
            loop {
                // The items are the numbers in `0..total`, and each is its own position.
                let last_seen = markers.position(&next).unwrap();
                let first = last_seen.map_or_default(|bytes| bytes[0] + 1);
                let page = markers.page(first..total, limit, |item| vec![*item]);
                assert!(page.items.len() <= limit);
                seen.extend(page.items);
                match page.next_marker {
                    Some(marker) => next = request(None, Some(&marker)),
                    None => break,
                }
            }
            assert_eq!(seen, (0..total).collect::<Vec<_>>(), "{total} by {limit}");
        }
    }

    /// Catches a marker that is accepted for another operation, account or filter, or after it was modified.
    #[test]
    fn a_marker_is_valid_only_for_its_list() {
        let region = TestRegion::new();
        let list = markers(&region.tokens, "ListAliases", OWN, "key");
        let (items, limit) = (0..9, 1);
        let marker = list.page(items, limit, |_| b"position".to_vec()).next_marker.unwrap();
        assert!(marker.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'));
        let page_request = request(None, Some(&marker));
        assert_eq!(list.position(&page_request), Ok(Some(b"position".to_vec())));
        for other in [
            markers(&region.tokens, "ListKeys", OWN, "key"),
            markers(&region.tokens, "ListAliases", OTHER, "key"),
            markers(&region.tokens, "ListAliases", OWN, ""),
        ] {
            assert_eq!(other.position(&page_request), Err(ServiceError::InvalidMarker));
        }
        for text in ["x", "", "é", &marker[1..]] {
            let page_request = request(None, Some(text));
            assert_eq!(list.position(&page_request), Err(ServiceError::InvalidMarker), "{text}");
        }
    }

    /// Catches a wrong default, and a limit that is reduced although the API accepts it.
    #[test]
    fn the_requested_limit_overrides_the_default() {
        for (limit, default) in [(LIST_ALIASES, 50), (LIST_GRANTS, 50), (LIST_KEYS, 100), (LIST_RESOURCE_TAGS, 50)] {
            let page_size = |requested| limit.for_request(&request(requested, None));
            assert_eq!((page_size(None), page_size(Some(1)), page_size(Some(1000))), (default, 1, 1000));
        }
    }
}
