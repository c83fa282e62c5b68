//! Searches one Region's event history. Nodes may have different parts of it, so each range is read from a node that
//! has it.
//!
//! All ranges of log indexes are inclusive: `from` or `begins` is the first index, and `through` is the last.

use futures_util::future::join_all;
use keyrum_consensus::{HistoryFilter, HistorySearch, NodeStatus};
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_server::history::{LogEntry, LogRequest, SentMessage};
use keyrum_store::{IndexRange, Ranges};
use keyrum_types::{LogIndex, Region};

use super::{Coverage, Gap, IndexProgress};
use crate::ControlError;
use crate::admin_client::{AdminClient, AdminError};
use crate::discovery::RunningCluster;
use crate::status::leader_with_quorum;

/// A responding node, from which history can be read.
pub(super) struct HistorySource {
    pub(super) name: NodeName,
    pub(super) admin: AdminClient,
    /// The log indexes that the node's history covers.
    pub(super) available: Ranges,
    status: NodeStatus,
}

/// The nodes of a Region. `sources` are those that responded, with the leader first.
pub(super) struct RegionNodes {
    region: Region,
    pub(super) sources: Vec<HistorySource>,
    pub(super) unreachable: Vec<NodeName>,
}

/// The filter, range and limits of a search. With `with_messages`, the result also includes the messages that were
/// exchanged with other Regions about the filter's key.
pub(super) struct SearchRequest {
    pub(super) filter: HistoryFilter,
    pub(super) range: IndexRange,
    pub(super) newest_first: bool,
    pub(super) limit: usize,
    pub(super) bytes_max: usize,
    pub(super) with_messages: bool,
}

/// The result of a search.
#[derive(Default)]
pub(super) struct SearchResult {
    pub(super) entries: Vec<LogEntry>,
    /// The part of the range that was not searched, because a limit was reached.
    pub(super) unsearched: Option<IndexRange>,
    /// The undelivered messages about the key, as of the first response.
    pub(super) undelivered: Option<Vec<SentMessage>>,
}

impl RegionNodes {
    /// Queries each node for the log indexes that its history covers. Fails if no node responds.
    pub(super) async fn find(cluster: &RunningCluster, region: &Region) -> Result<Self, ControlError> {
        // Skip paused nodes, because requests to them would only time out.
        let running = cluster.running_nodes().await.ok();
        let world = &World::real();
        let is_running = |name: &NodeName| running.as_ref().is_none_or(|running| running.contains(name));

        // Start with all nodes. Those that respond are removed from this list at the end.
        let mut unreachable = cluster.nodes_of(region);
        let queries = unreachable.iter().filter(|name| is_running(name)).map(|name| async move {
            let admin = cluster.admin(world, name)?;
            Some((name.clone(), admin.status().await, admin))
        });

        let mut sources = Vec::new();
        let mut cause = None;
        for (name, response, admin) in join_all(queries).await.into_iter().flatten() {
            let status = match response {
                Ok(status) => status,
                Err(AdminError::NoResponse { .. }) => continue,
                Err(error) => {
                    cause = Some(error.to_string());
                    continue;
                }
            };
            let available = status.history.covered_ranges();
            sources.push(HistorySource { name, admin, available, status });
        }
        if sources.is_empty() {
            let message = cause.unwrap_or_else(|| {
                format!("no node of {region} responds; check the nodes with `keyrum cluster status`")
            });
            return Err(ControlError::Unavailable(message));
        }

        // Put the leader first and stopped nodes last. A node builds a search index when it is first searched, so the
        // order is the same for every query.
        let leader = leader_with_quorum(sources.iter().map(|source| &source.status)).map(|status| status.node);
        sources.sort_by_key(|source| (Some(source.name.id) != leader, source.status.stopped.is_some(), source.name.id));
        unreachable.retain(|name| sources.iter().all(|source| source.name != *name));
        Ok(Self { region: region.clone(), sources, unreachable })
    }

    /// Returns the log index of the last entry to search. This is the leader's last entry, because a leader has applied
    /// every write that it acknowledged in its term. Without a leader, it is the last entry of any node.
    pub(super) fn last_index(&self) -> LogIndex {
        let applied = |source: &HistorySource| source.status.history.through;
        let first = &self.sources[0];
        if first.status.leads_quorum() { applied(first) } else { self.sources.iter().map(applied).max().unwrap_or(0) }
    }

    /// Returns the current time on the Region's clock: the first source's system time plus any manual advance, but no
    /// earlier than the time that the Region has already reached.
    pub(super) fn now_ms(&self) -> u64 {
        let status = &self.sources[0].status;
        let machine = status.machine_clock.map_or(0, |clock| clock.0 + status.clock_offset_ms);
        machine.max(status.region_clock.0)
    }

    /// Returns the log indexes that at least one responding node has.
    pub(super) fn available(&self) -> Ranges {
        self.sources.iter().flat_map(|source| source.available.as_slice()).copied().collect()
    }

    /// Returns which log indexes the responding nodes have, and which are missing.
    pub(super) fn coverage(&self) -> Coverage {
        let (available, through) = (self.available(), self.last_index());
        let missing = available.first().map_or_default(|(begins, _)| Ranges::of(begins, through).without(&available));
        Coverage {
            region: self.region.clone(),
            begins: available.first().map_or(through + 1, |(begins, _)| begins),
            through,
            gaps: missing.as_slice().iter().map(|&(from, through)| Gap { from, through }).collect(),
            unreachable: self.unreachable.iter().map(ToString::to_string).collect(),
            has_quorum: self.sources[0].status.leads_quorum(),
            error: None,
        }
    }

    /// Searches until a limit is reached or the range ends. If a node fails, continues on another node that has the
    /// range.
    pub(super) async fn search(
        &mut self,
        request: &SearchRequest,
        progress: IndexProgress<'_>,
    ) -> Result<SearchResult, ControlError> {
        let mut result = SearchResult::default();
        let mut bytes = 0;
        let mut remaining = Ranges::of(request.range.0, request.range.1);
        let mut failed_nodes = Vec::new();
        let mut last_error = None;

        loop {
            let (Some((from, _)), Some((_, through))) = (remaining.first(), remaining.last()) else {
                return Ok(result);
            };

            // Find the next log index to search, skipping the indexes that no node has.
            let available = self.available().within(from, through);
            let next = if request.newest_first {
                available.last().map(|(_, last)| last)
            } else {
                available.first().map(|(first, _)| first)
            };
            let Some(next) = next else {
                return Ok(result);
            };
            if result.entries.len() >= request.limit || bytes >= request.bytes_max {
                result.unsearched = Some((from, through));
                return Ok(result);
            }

            // Search on the first node that has this index, as far as that node's history is gapless.
            let mut usable = self.sources.iter_mut().filter(|source| !failed_nodes.contains(&source.name));
            let Some((range, source)) =
                usable.find_map(|source| Some((source.available.range_containing(next)?, source)))
            else {
                return Err(last_error.expect("some node has this entry, so that node must have failed with an error"));
            };
            let range = (range.0.max(from), range.1.min(through));
            let search = HistorySearch {
                filter: request.filter.clone(),
                range,
                newest_first: request.newest_first,
                limit: request.limit - result.entries.len(),
            };
            let log_request = LogRequest { search, with_messages: request.with_messages };
            let response = match source.admin.search_log(&log_request).await {
                Ok(response) => response,
                Err(error) => {
                    let message = format!("cannot read the history of node {}: {error}", source.name);
                    last_error = Some(ControlError::Unavailable(message));
                    failed_nodes.push(source.name.clone());
                    continue;
                }
            };

            // The node may have trimmed its history since it reported its status.
            source.available = source.available.within(response.begins, LogIndex::MAX);
            // It may also have found damage. Search the range again, because another node may have the lost entries.
            if !response.matches.gaps.is_empty() {
                source.available = source.available.without(&Ranges::from_iter(response.matches.gaps));
                continue;
            }
            if let Some((done, total)) = response.matches.indexing {
                progress(&self.region, done, total);
            }

            // A node may search only part of the range. Remove that part from `remaining`, together with any gap that
            // was skipped to reach it.
            let unsearched = Ranges::from_iter(response.matches.rest);
            let searched = Ranges::of(range.0, range.1).without(&unsearched);
            remaining = match (request.newest_first, searched.first()) {
                (_, None) => remaining,
                (true, Some((first, _))) => remaining.without(&Ranges::of(first.max(response.begins), through)),
                (false, Some((_, last))) => remaining.without(&Ranges::of(from, last)),
            };
            bytes += response.matches.bytes;
            result.entries.extend(response.matches.entries);
            result.undelivered.get_or_insert(response.waiting);
        }
    }
}
