//! Queries the event history of a running cluster, for `keyrum log show`, the console and the control API.
//!
//! The *history* holds the events that each Raft log entry caused, and is kept after the log is compacted. A node may
//! have only some ranges of it.
//!
//! A query first finds out which log indexes each node of a Region has. It then reads each range from the first node
//! that has it, starting with the leader, so usually only the leader builds a search index. A *cursor*, the position
//! from which the next page continues, is a log index for each Region, and is therefore valid on any node.

mod causal;
mod multi_region;
mod query;
mod region;
pub mod verify;

use keyrum_server::history::LogEntry;
use keyrum_types::{KeyId, LogIndex, PrincipalError, PrincipalName, Region};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::causal::{CausalLinks, DeliveryStatus, EntryRef, ReceivedLink, SentLink};
pub use self::query::{
    Cursor, HistoryQuery, LIMIT_MAX, TimeBound, parse_alias, parse_key, parse_operation, parse_principal,
};
use self::region::{HistorySource, RegionNodes};
use crate::ControlError;
use crate::discovery::RunningCluster;

/// A page ends early once the stored rows of its entries reach this size, in bytes.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// A callback for the progress of a node that is building its search index while a query waits. It receives the Region,
/// the number of indexed log entries and their total.
pub type IndexProgress<'a> = &'a (dyn Fn(&Region, u64, u64) + Sync);

/// The response to `GET /_keyrum/log`.
#[derive(Debug, Serialize, Deserialize)]
pub struct HistoryPage {
    /// The matching entries, in the requested order.
    pub entries: Vec<RegionEntry>,
    /// The cursor of the next page, if more entries may match.
    pub next: Option<Cursor>,
    /// The position after the newest entry. An oldest-first query from this position returns only later entries.
    pub end: Cursor,
    /// The part of each Region's history that was searched.
    pub regions: Vec<Coverage>,
    /// Set if the query has no result and names a principal that does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// An entry of a Region's history.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RegionEntry {
    /// The Region whose log contains the entry.
    pub region: Region,
    /// The command and its events.
    #[serde(flatten)]
    pub logged: LogEntry,
    /// The entry's links to entries of other Regions. Only a query of all Regions sets this field.
    #[serde(flatten)]
    pub links: Option<CausalLinks>,
}

/// The part of a Region's history that its responding nodes have.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Coverage {
    /// The Region whose log the indexes refer to.
    pub region: Region,
    /// The first available log index.
    pub begins: LogIndex,
    /// The last available log index.
    pub through: LogIndex,
    /// The ranges between `begins` and `through` that no responding node has.
    pub gaps: Vec<Gap>,
    /// The nodes that did not respond. They may have entries that are missing here.
    pub unreachable: Vec<String>,
    /// Whether a leader with a quorum responded. Otherwise the newest entries may be missing.
    pub has_quorum: bool,
    /// The error, if this Region could not be searched at all.
    pub error: Option<String>,
}

/// A range of log entries whose events are missing.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Gap {
    /// The first missing log index.
    pub from: LogIndex,
    /// The last missing log index.
    pub through: LogIndex,
}

impl Coverage {
    /// Returns whether every event since the Region's creation was searched. Entry 0 never has events.
    pub fn is_complete(&self) -> bool {
        self.error.is_none() && self.begins <= 1 && self.gaps.is_empty()
    }
}

/// Returns one page of the entries that a query selects.
pub async fn page(
    cluster: &RunningCluster,
    query: &HistoryQuery,
    progress: IndexProgress<'_>,
) -> Result<HistoryPage, ControlError> {
    query.check()?;
    if let Some(region) = &query.region {
        check_region(cluster, region)?;
    }

    // Expand the principal to its full name, under which the history records it.
    let mut query = query.clone();
    let principal = query.principal.as_deref().map(str::parse::<PrincipalName>).transpose();
    let mut warning = principal.as_ref().err().map(ToString::to_string);
    if let Ok(Some(name)) = &principal
        && (name.account().is_none() || query.cursor.is_none())
        && let Some(identities) = cluster.identities().await
    {
        match identities.resolve_caller(name) {
            Ok(full_name) => query.principal = Some(full_name.to_string()),
            // The history also has the entries of deleted principals and undeclared roles.
            Err(error @ PrincipalError::Unknown(..)) => warning = Some(error.to_string()),
            Err(error) => return Err(ControlError::Invalid(error.to_string())),
        }
    }

    let mut page = search(cluster, &query, progress).await?;
    let found_nothing = query.cursor.is_none() && page.entries.is_empty();
    page.warning = if found_nothing { warning } else { None };
    Ok(page)
}

/// Returns one page for a query that has been checked.
async fn search(
    cluster: &RunningCluster,
    query: &HistoryQuery,
    progress: IndexProgress<'_>,
) -> Result<HistoryPage, ControlError> {
    let region = match &query.region {
        Some(region) if !query.all_regions => region,
        _ => return multi_region::page(cluster, query, progress).await,
    };

    let mut nodes = RegionNodes::find(cluster, region).await?;
    // Relative times, such as "15m ago", count back from this time. The cursor carries it to later pages.
    let reference_ms = query.reference_ms(region, nodes.now_ms());
    let request = region::SearchRequest {
        filter: query.filter(reference_ms),
        range: query.range(region, nodes.last_index()),
        newest_first: !query.oldest_first,
        limit: query.limit,
        bytes_max: PAGE_BYTES_MAX,
        with_messages: false,
    };
    let result = nodes.search(&request, progress).await?;

    // The cursor's `clocks` field holds the reference time, if the query has one.
    let cursor_at = |position: LogIndex| Cursor {
        positions: [(region.clone(), position)].into(),
        clocks: reference_ms.map(|ms| (region.clone(), ms)).into_iter().collect(),
    };
    let entries = result.entries.into_iter().map(|logged| RegionEntry { region: region.clone(), logged, links: None });
    let (range_start, _) = request.range;
    Ok(HistoryPage {
        entries: entries.collect(),
        next: result.unsearched.map(|(from, through)| cursor_at(if query.oldest_first { from } else { through + 1 })),
        // A lagging node must not move the cursor backwards for a client that is following the history.
        end: cursor_at(range_start.max(nodes.last_index() + 1)),
        regions: vec![nodes.coverage()],
        warning: None,
    })
}

/// Returns a key's state after the log entry `at`. It queries the node whose gapless history reaches back furthest from
/// that entry.
pub async fn key_at_index(
    cluster: &RunningCluster,
    region: &Region,
    key: KeyId,
    at: LogIndex,
) -> Result<Value, ControlError> {
    check_region(cluster, region)?;
    let nodes = RegionNodes::find(cluster, region).await?;
    // The first index of the source's last gapless range up to `at`. A source without such a range ranks last.
    let gapless_start =
        |source: &&HistorySource| source.available.within(0, at).last().map_or(LogIndex::MAX, |(begins, _)| begins);
    let best = nodes
        .sources
        .iter()
        .min_by_key(gapless_start)
        .expect("`RegionNodes::find` fails unless at least one node responds");
    let key_state = best.admin.key_at_index(&key.to_string(), at).await;
    key_state.map_err(ControlError::conflict)
}

/// Fails unless the cluster has this Region.
pub fn check_region(cluster: &RunningCluster, region: &Region) -> Result<(), ControlError> {
    if cluster.regions.contains_key(region) {
        Ok(())
    } else {
        Err(ControlError::Invalid(format!(
            "the running cluster has no Region {region}; it has {}",
            cluster.region_names()
        )))
    }
}
