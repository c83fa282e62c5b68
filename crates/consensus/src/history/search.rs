//! Searches a node's event history by key, alias, principal, operation and time.
//!
//! The history has one *row* for each applied log entry that caused events. This module defines the *terms* by which
//! the store indexes each row: search terms such as a key ID, unrelated to Raft terms. The index only yields
//! candidates, so every candidate is checked against the filter.

use std::io;

use keyrum_state::Event;
use keyrum_store::{IndexRange, LogRow, Ranges, Schema, Search, SearchResult, Store, Term};
use keyrum_types::{AliasName, KeyId, LogIndex, PrincipalName};
use serde::{Deserialize, Serialize};

use super::HistoryEntry;
use crate::group::Group;
use crate::group::config::StopReason;

/// The schema of the index. Raise its version whenever `index_terms` changes the terms of a row.
const SCHEMA: Schema = Schema { version: 1, describe: index_terms };
/// The tags that identify which field a term belongs to.
const KEY_TAG: u8 = 0;
const ALIAS_TAG: u8 = 1;
const PRINCIPAL_TAG: u8 = 2;
const OPERATION_TAG: u8 = 3;
/// A search returns after this many queries to the store, so that each call stays short.
const STORE_QUERIES_MAX: usize = 100;
/// A search also returns once its matching rows have this many bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Selects the entries that meet all of its conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryFilter {
    /// An event concerns this key.
    pub key_id: Option<KeyId>,
    /// An event concerns this alias.
    pub alias: Option<AliasName>,
    /// This [`PrincipalName`] selects the caller. Only a name with an account can use the index.
    pub principal: Option<String>,
    /// The command has this name.
    pub operation: Option<String>,
    /// The Region's clock was at least this, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// The Region's clock was at most this.
    pub until_ms: Option<u64>,
}

/// A request for one page of search results.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HistorySearch {
    /// The conditions that the entries must meet.
    pub filter: HistoryFilter,
    /// The first and the last log index.
    pub range: IndexRange,
    /// Whether to start at the end of the range.
    pub newest_first: bool,
    /// The most entries to return.
    pub limit: usize,
}

/// One page of search results.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct HistoryMatches<T> {
    /// All matches outside `rest`, in the order of the search.
    pub entries: Vec<T>,
    /// The total size of the entries' rows.
    pub bytes: usize,
    /// The part of the range that has not been searched yet.
    pub rest: Option<IndexRange>,
    /// While the index is being built: how many log entries it covers, and how many it needs to.
    pub indexing: Option<(u64, u64)>,
    /// The gaps that this node's history has in the range. A search that finds damage may have just caused one.
    #[serde(default)]
    pub gaps: Vec<IndexRange>,
}

/// Describes which parts of its Region's history a node has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryStatus {
    /// The first and the last log index of each range that the node has.
    pub ranges: Vec<IndexRange>,
    /// The last entry that the node has applied.
    pub through: LogIndex,
    /// The size of the node's search index.
    pub index_bytes: u64,
}

impl HistoryStatus {
    /// Returns the log indexes that the node's history covers.
    pub fn covered_ranges(&self) -> Ranges {
        self.ranges.iter().copied().collect()
    }
}

impl HistoryFilter {
    /// Returns whether an entry meets all conditions.
    pub fn matches(&self, entry: &HistoryEntry) -> bool {
        let any_event = |test: &dyn Fn(&Event) -> bool| entry.events.iter().any(test);
        let is_caller = |text: &str| {
            let name = text.parse::<PrincipalName>().ok();
            name.zip(entry.caller.as_deref()).is_some_and(|(name, caller)| name.matches(caller))
        };

        let times = self.since_ms.unwrap_or(0)..=self.until_ms.unwrap_or(u64::MAX);
        times.contains(&entry.at.0)
            && self.operation.as_ref().is_none_or(|name| *name == entry.command)
            && self.principal.as_deref().is_none_or(is_caller)
            && self.key_id.is_none_or(|id| any_event(&|event| concerns_key(event, id)))
            && self.alias.as_ref().is_none_or(|name| any_event(&|event| aliases(event).contains(name)))
    }

    /// Returns whether an event of a matching entry concerns the filter's key and alias.
    pub fn matches_event(&self, event: &Event) -> bool {
        self.key_id.is_none_or(|id| concerns_key(event, id))
            && self.alias.as_ref().is_none_or(|name| aliases(event).contains(name))
    }

    /// Returns the terms that every matching row has, the most selective first.
    fn terms(&self) -> Vec<Term> {
        let key = self.key_id.map(|id| Term::new(KEY_TAG, &id.to_bytes()));
        let alias = self.alias.as_ref().map(|name| Term::new(ALIAS_TAG, name.as_str().as_bytes()));
        let operation = self.operation.as_ref().map(|name| Term::new(OPERATION_TAG, name.as_bytes()));
        let principal = self
            .principal
            .as_ref()
            .and_then(|text| text.parse::<PrincipalName>().ok())
            .filter(|name| name.account().is_some())
            .map(|name| Term::new(PRINCIPAL_TAG, name.to_string().as_bytes()));
        [key, alias, operation, principal].into_iter().flatten().collect()
    }
}

fn concerns_key(event: &Event, id: KeyId) -> bool {
    event.keys().iter().any(|key| key.id == id)
}

fn aliases(event: &Event) -> &[AliasName] {
    match event {
        Event::AliasCreated { alias, .. } | Event::AliasUpdated { alias, .. } | Event::AliasDeleted { alias, .. } => {
            std::slice::from_ref(alias)
        }
        Event::KeyDeleted { aliases, .. } => aliases,
        _ => &[],
    }
}

/// Returns the names under which an entry's caller is indexed: its own, its account's and, for a session, its role's.
fn caller_names(entry: &HistoryEntry) -> Vec<String> {
    let Some(Ok(caller)) = entry.caller.as_deref().map(str::parse::<PrincipalName>) else {
        return Vec::new();
    };
    let mut names = vec![caller.to_string()];
    names.extend(caller.account().map(|account| account.to_string()));
    if let PrincipalName::Session(role, _) = caller {
        names.push(PrincipalName::Role(role).to_string());
    }
    names
}

/// Appends a row's index terms to `terms`, and returns the row's time in milliseconds.
fn index_terms(row: &LogRow, terms: &mut Vec<Term>) -> io::Result<u64> {
    let entry = HistoryEntry::from_row(row)?;
    terms.push(Term::new(OPERATION_TAG, entry.command.as_bytes()));
    terms.extend(caller_names(&entry).iter().map(|name| Term::new(PRINCIPAL_TAG, name.as_bytes())));
    for event in &entry.events {
        terms.extend(event.keys().iter().map(|key| Term::new(KEY_TAG, &key.id.to_bytes())));
        terms.extend(aliases(event).iter().map(|name| Term::new(ALIAS_TAG, name.as_str().as_bytes())));
    }
    Ok(entry.at.0)
}

/// Returns one page of search results from a store. Blocks on disk I/O.
pub(crate) fn search(store: &Store, request: &HistorySearch) -> io::Result<HistoryMatches<HistoryEntry>> {
    let HistorySearch { filter, range, newest_first, limit } = request;
    let rest = (range.0 <= range.1).then_some(*range);
    let gaps = store.history_missing().within(range.0, range.1).as_slice().to_vec();
    let mut matches = HistoryMatches { entries: Vec::new(), bytes: 0, rest, indexing: None, gaps };

    for _ in 0..STORE_QUERIES_MAX {
        let remaining = limit.saturating_sub(matches.entries.len());
        let Some(range) = matches.rest else { break };
        if remaining == 0 || matches.bytes >= PAGE_BYTES_MAX {
            break;
        }

        let query = Search {
            terms: filter.terms(),
            times: (filter.since_ms.unwrap_or(0), filter.until_ms.unwrap_or(u64::MAX)),
            range,
            newest_first: *newest_first,
            limit: remaining,
        };
        let (rows, rest) = match store.search_history(&SCHEMA, &query).map_err(io::Error::other)? {
            SearchResult::Rows { rows, rest } => (rows, rest),
            SearchResult::Indexing { done, total } => {
                matches.indexing = Some((done, total));
                break;
            }
        };

        // The index yields only candidates, so check each row against the filter.
        matches.rest = rest;
        for row in rows {
            // If the page is full, the next one resumes at this row.
            if matches.entries.len() == *limit || matches.bytes >= PAGE_BYTES_MAX {
                matches.rest = Some(if *newest_first { (range.0, row.index) } else { (row.index, range.1) });
                break;
            }
            let entry = HistoryEntry::from_row(&row)?;
            if filter.matches(&entry) {
                matches.bytes += row.bytes.len();
                matches.entries.push(entry);
            }
        }
    }
    Ok(matches)
}

impl Group {
    /// Searches the entries of a range that this node has applied. Repeat the call with the returned `rest` for more.
    pub async fn search_history(&self, mut request: HistorySearch) -> Result<HistoryMatches<HistoryEntry>, StopReason> {
        request.range.1 = request.range.1.min(*self.inner.shared.applied.borrow());
        let page = self.inner.read_history(move |store| search(store, &request)).await;
        page.map_err(|error| StopReason(error.to_string()))
    }

    /// Returns which parts of the history this node has.
    pub fn history_status(&self) -> HistoryStatus {
        let store = &self.inner.store;
        let through = *self.inner.shared.applied.borrow();
        HistoryStatus {
            ranges: store.history_ranges().within(0, through).as_slice().to_vec(),
            through,
            index_bytes: store.history_index_bytes(),
        }
    }
}

#[cfg(test)]
mod tests;
