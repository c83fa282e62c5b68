//! Lists the logged calls, or some of them.
//!
//! Selecting a call is cheap, and formatting it is not. A query therefore selects under the log's lock, and then formats only
//! the calls that it returns.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use keyrum_runtime::lock;
use keyrum_types::{KeyId, Region};
use serde::{Deserialize, Serialize};

use super::{CallLog, LogState, LoggedCall, RetainedCall, missed_waits};

/// How many calls a report has before the earliest one that it may explain.
const REPORT_CONTEXT: usize = 1000;

/// How many of the last failed calls a report without a request ID chooses from.
const REPORT_FAILURES: usize = 16;

/// With how many of the rotations before it a call is compared.
const ROTATIONS_MAX: usize = 16;

/// The operations that begin a wait, or that show its end.
const WAIT_OPERATIONS: [&str; 6] = [
    "ReplicateKey",
    "UpdatePrimaryRegion",
    "RotateKeyOnDemand",
    "DescribeKey",
    "GetKeyRotationStatus",
    "ListKeyRotations",
];

/// Selects calls by operation and Region.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CallFilter {
    /// If set, only calls of this operation match.
    pub operation: Option<String>,
    /// If set, only calls to this Region match.
    pub region: Option<Region>,
    /// Which of the matching calls are listed.
    #[serde(default)]
    pub selection: CallSelection,
    /// Whether to explain the recent failed calls. The control plane does that, and not the log.
    #[serde(skip)]
    pub explain: bool,
}

/// A selection among the calls that match a filter.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub enum CallSelection {
    /// Every call.
    #[default]
    All,
    /// One page of the calls that the log had when the first page was listed.
    Page {
        /// The most calls of the page.
        limit: usize,
        /// The previous page's `next_marker`.
        marker: Option<PageMarker>,
    },
    /// All calls since shortly before the earliest failed call with one of these request IDs, or else before the recent
    /// failed calls, whatever their operation and Region. The earlier calls count as dropped.
    Report(Vec<String>),
    /// The call with this request ID.
    Request(String),
    /// The recent failed calls whose requests the log has kept.
    Rerunnable,
}

/// The calls that remain to be listed. It has their positions, so that a page never has a call from after a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PageMarker {
    first: u64,
    last: u64,
}

impl fmt::Display for PageMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl FromStr for PageMarker {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((first, last)) = text.split_once('-')
            && let (Ok(first), Ok(last)) = (first.parse(), last.parse())
        {
            return Ok(Self { first, last });
        }
        Err(format!("{text:?} is not a marker; pass the next_marker of the previous page"))
    }
}

impl From<PageMarker> for String {
    fn from(marker: PageMarker) -> Self {
        marker.to_string()
    }
}

impl TryFrom<String> for PageMarker {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// The calls that match a filter. Of several pages, only the first has the fields that describe all calls.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CallList {
    /// The calls, oldest first.
    pub calls: Vec<LoggedCall>,
    /// How many older calls matched, but no longer fit into memory.
    pub dropped: u64,
    /// Why the filter cannot match any call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Lines of text about the calls that did not wait for a key that was Creating or Updating, or for its rotation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missed_waits: Vec<String>,
    /// Lines of text about the requests to STS, IAM and forwarded services that a fault has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_failures: Vec<String>,
    /// Lines of text about the forwarded requests that passed although Keyrum could not judge their use of a key.
    /// Only a list without an operation and a Region has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unjudged: Vec<String>,
    /// How many calls all pages have, unless the log discards some before they are listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// The marker of the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_marker: Option<PageMarker>,
}

impl CallFilter {
    pub(super) fn matches(&self, operation: &str, region: Option<&Region>) -> bool {
        self.operation.as_deref().is_none_or(|filter| filter == operation)
            && self.region.as_ref().is_none_or(|filter| Some(filter) == region)
    }

    fn matches_call(&self, RetainedCall { call, .. }: &RetainedCall) -> bool {
        self.matches(&call.operation, call.region.as_ref())
    }
}

impl CallLog {
    /// Returns the calls that match.
    pub fn list(&self, filter: &CallFilter) -> CallList {
        let log = lock(&self.0);
        let mut list = CallList::default();
        let selected = log.select(filter, &mut list);

        let mut about_waits = Vec::new();
        if matches!(
            filter.selection,
            CallSelection::All | CallSelection::Report(_) | CallSelection::Page { marker: None, .. }
        ) {
            let dropped = log.dropped.iter();
            let dropped = dropped.filter(|((operation, region), _)| filter.matches(operation, region.as_ref()));
            list.dropped += dropped.map(|(_, count)| count).sum::<u64>();
            list.other_failures = log.other_failures.describe(filter);
            // A notice is about no KMS operation and no Region.
            if filter.operation.is_none() && filter.region.is_none() {
                list.unjudged = log.unjudged.iter().cloned().collect();
            }
            about_waits = log.calls_about_waits(filter);
        }
        drop(log);

        let listed = |calls: Vec<RetainedCall>| Vec::from_iter(calls.into_iter().map(RetainedCall::into_listed));
        CallList { missed_waits: missed_waits::describe(&listed(about_waits)), calls: listed(selected), ..list }
    }
}

impl LogState {
    fn matching<'l>(&'l self, filter: &'l CallFilter) -> impl DoubleEndedIterator<Item = &'l RetainedCall> + Clone {
        self.retained.iter().filter(|retained| filter.matches_call(retained))
    }

    /// Returns the calls of the filter's selection, and notes in `list` what the selection omits.
    fn select(&self, filter: &CallFilter, list: &mut CallList) -> Vec<RetainedCall> {
        let matching = self.matching(filter);
        match &filter.selection {
            CallSelection::All => matching.cloned().collect(),
            CallSelection::Page { limit, marker } => {
                if marker.is_none() {
                    list.total = Some(matching.count() as u64);
                }
                let PageMarker { first, last } = marker.unwrap_or(PageMarker { first: 0, last: self.total });
                let mut rest = self.with_positions(first..=last).filter(|retained| filter.matches_call(retained));
                let page = rest.by_ref().take(*limit).cloned().collect();
                list.next_marker = rest.next().map(|next| PageMarker { first: self.position_of(next), last });
                page
            }
            CallSelection::Report(request_ids) => {
                let first = self.first_to_explain(request_ids).saturating_sub(REPORT_CONTEXT);
                list.dropped = first as u64;
                self.retained.range(first..).cloned().collect()
            }
            CallSelection::Request(id) => Vec::from_iter(matching.rev().find(|call| call.has_request_id(id)).cloned()),
            CallSelection::Rerunnable => {
                let kept = self.failed_requests.numbers().filter_map(|number| self.call_numbered(number));
                kept.filter(|retained| filter.matches_call(retained)).cloned().collect()
            }
        }
    }

    fn position_of(&self, retained: &RetainedCall) -> u64 {
        self.before_reset + retained.call.number
    }

    fn with_positions(&self, positions: RangeInclusive<u64>) -> impl Iterator<Item = &RetainedCall> {
        let first = self.retained.partition_point(|retained| self.position_of(retained) < *positions.start());
        self.retained.range(first..).take_while(move |retained| self.position_of(retained) <= *positions.end())
    }

    pub(super) fn call_numbered(&self, number: u64) -> Option<&RetainedCall> {
        let position = number.checked_sub(self.retained.front()?.call.number)?;
        self.retained.get(position.try_into().ok()?)
    }

    /// Returns the position of the earliest call that a report may explain, or the end of the log if none has failed.
    fn first_to_explain(&self, request_ids: &[String]) -> usize {
        let failed = self.retained.iter().enumerate().rev().filter(|(_, retained)| retained.has_failed());
        let named = failed.clone().filter(|(_, retained)| request_ids.iter().any(|id| retained.has_request_id(id)));
        let first = named.take(request_ids.len()).last().or_else(|| failed.take(REPORT_FAILURES).last());
        first.map_or(self.retained.len(), |(position, _)| position)
    }

    /// Returns the matching calls on which [`missed_waits`] depends.
    fn calls_about_waits(&self, filter: &CallFilter) -> Vec<RetainedCall> {
        let matching = self.matching(filter);
        let is_rotation = |retained: &RetainedCall| retained.call.operation == "RotateKeyOnDemand";
        if !matching.clone().any(|retained| is_rotation(retained) || retained.has_met_transient_key()) {
            return Vec::new();
        }

        // Any call can name its material, but only a version that an earlier rotation replaces shows a wait.
        let mut replaced: Vec<(KeyId, usize)> = Vec::new();
        let mut selected = Vec::new();
        for retained in matching {
            if is_rotation(retained) {
                replaced.extend(retained.material());
                replaced.drain(..replaced.len().saturating_sub(ROTATIONS_MAX));
            }
            if WAIT_OPERATIONS.contains(&&*retained.call.operation)
                || retained.has_met_transient_key()
                || retained.material().is_some_and(|material| replaced.contains(&material))
            {
                selected.push(retained.clone());
            }
        }
        selected
    }
}

impl RetainedCall {
    fn has_failed(&self) -> bool {
        self.call.fault.is_some()
            || self.call.client_gave_up
            || self.call.error.as_deref().is_some_and(|error| error != "DryRunOperationException")
    }

    fn has_request_id(&self, id: &str) -> bool {
        self.node_request_id.unwrap_or_else(|| self.request_id.text()) == id.as_bytes()
    }

    fn has_met_transient_key(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.rare().transient_key.is_some())
    }

    /// Returns the key whose material the call has noted, and that material's version.
    fn material(&self) -> Option<(KeyId, usize)> {
        let facts = self.facts.as_ref()?;
        Some((facts.output_key()?.id, facts.material_version?))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keyrum_server::decision::{CallDecision, CallFacts, TransientKey};
    use keyrum_server::http::RequestUid;
    use keyrum_types::KeyState;

    use super::*;

    /// Logs calls of one operation, whose request IDs are their positions.
    fn push(log: &CallLog, count: usize, operation: &'static str, error: Option<&str>, decision: Option<CallDecision>) {
        let facts = decision.map(|decision| {
            Arc::new(CallFacts::from_decision(CallDecision { account: "111122223333".to_owned(), ..decision }).unwrap())
        });
        for _ in 0..count {
            let call = LoggedCall {
                operation: operation.into(),
                region: "eu-west-1".parse().ok(),
                error: error.map(Into::into),
                ..LoggedCall::default()
            };
            let (ticket, _) = log.push(call, RequestUid::default(), None);
            log.edit(ticket.position, |retained| {
                retained.node_request_id = id(ticket.position).as_bytes().try_into().ok();
                retained.facts.clone_from(&facts);
            });
        }
    }

    fn id(position: u64) -> String {
        format!("{position:036}")
    }

    fn list(log: &CallLog, selection: CallSelection) -> CallList {
        log.list(&CallFilter { selection, ..CallFilter::default() })
    }

    fn numbers(list: &CallList) -> Vec<u64> {
        list.calls.iter().map(|call| call.number).collect()
    }

    /// Catches a call on two pages or on none, a listing that follows new calls forever, and a call from after a reset.
    #[test]
    fn pages_have_the_calls_of_one_moment() {
        let log = CallLog::default();
        let page = |marker| {
            let selection = CallSelection::Page { limit: 2, marker };
            log.list(&CallFilter { operation: Some("Sign".to_owned()), selection, ..CallFilter::default() })
        };
        for _ in 0..3 {
            push(&log, 1, "Sign", None, None);
            push(&log, 1, "Verify", None, None);
        }
        let first = page(None);
        assert_eq!((numbers(&first), first.total), (vec![1, 3], Some(3)));

        push(&log, 1, "Sign", None, None);
        let marker = first.next_marker.unwrap().to_string().parse().ok();
        let second = page(marker);
        assert_eq!((numbers(&second), second.next_marker), (vec![5], None));

        log.clear();
        push(&log, 9, "Sign", None, None);
        assert!(page(marker).calls.is_empty());
    }

    /// Catches notices about forwarded requests in a list of one operation or Region.
    #[test]
    fn a_filter_omits_the_notices() {
        let log = CallLog::default();
        log.add_unjudged("a notice");
        let count = |filter: CallFilter| log.list(&filter).unjudged.len();

        assert_eq!(count(CallFilter::default()), 1);
        assert_eq!(count(CallFilter { operation: Some("Sign".to_owned()), ..CallFilter::default() }), 0);
        assert_eq!(count(CallFilter { region: "eu-west-1".parse().ok(), ..CallFilter::default() }), 0);
    }

    /// Catches a rotation after which every use of a key is formatted, and an early use that is overlooked.
    #[test]
    fn only_uses_of_replaced_material_concern_a_wait() {
        let log = CallLog::default();
        for (operation, key, version) in
            [("Encrypt", 7, 1), ("RotateKeyOnDemand", 7, 1), ("Encrypt", 7, 1), ("Encrypt", 8, 1), ("Encrypt", 7, 2)]
        {
            let key_arn = Some(format!("arn:aws:kms:eu-west-1:111122223333:key/mrk-{key:032}"));
            let decision = CallDecision { key_arn, material_version: Some(version), ..CallDecision::default() };
            push(&log, 1, operation, None, Some(decision));
        }
        let selected = lock(&log.0).calls_about_waits(&CallFilter::default());
        assert!(selected.iter().map(|retained| retained.call.number).eq([2, 3]));
    }

    /// Catches a report that formats the whole log, or that lacks an old failure, its successors or an old missed wait.
    #[test]
    fn a_report_begins_shortly_before_its_failure() {
        let log = CallLog::default();
        let transient_key = Some(TransientKey { id: "a".to_owned(), state: KeyState::Creating });
        push(&log, 1, "DescribeKey", None, Some(CallDecision { transient_key, ..CallDecision::default() }));
        push(&log, 1499, "Encrypt", None, None);
        let report = |ids: &[u64]| {
            let list = list(&log, CallSelection::Report(ids.iter().copied().map(id).collect()));
            assert!(list.missed_waits[0].contains("(call 1) found a still Creating"));
            assert_eq!(list.calls[0].number, list.dropped + 1);
            (list.dropped, list.calls.len())
        };
        assert_eq!(report(&[]), (500, 1000));

        push(&log, 1, "Decrypt", Some("DisabledException"), None);
        push(&log, 1499, "Encrypt", None, None);
        push(&log, 1, "Decrypt", Some("DisabledException"), None);
        assert_eq!(report(&[3001]), (2000, 1001));
        for ids in [&[3001, 1501][..], &[], &[9999]] {
            assert_eq!(report(ids), (500, 2501));
        }
        assert_eq!(numbers(&list(&log, CallSelection::Request(id(7)))), [7]);
    }
}
