//! Rejects a write whose messages another Region could not read, because they would block its channel.
//!
//! A node queries the other Region's feature level when a write first needs it, and remembers the result. If that
//! Region is unreachable, its last known level counts. Without one, it is taken to be where this Region was before its
//! upgrade, until the leader has seen every Region catch up and committed `CompleteUpgrade`. Outside an upgrade, a
//! partition therefore rejects no write.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use keyrum_runtime::lock;
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{Event, FEATURE_LEVEL_SUPPORTED};
use keyrum_types::Region;
use tokio::time::{Instant, sleep, timeout_at};

use crate::ServiceError;
use crate::multi_region::Replication;

/// How long a write waits for a level without which it is rejected. Regions that restart together with a new binary
/// raise their levels within this time.
const REQUIRED_WAIT: Duration = Duration::from_secs(2);
/// How long a write waits for a level that it would otherwise assume.
const OPTIONAL_WAIT: Duration = Duration::from_millis(700);
/// How long the leader waits for a level, while no write does.
const BACKGROUND_WAIT: Duration = Duration::from_secs(60);

/// The timeout of one query, to which the link's latency is added. Queries share the courier's connection, which is not
/// replaced while its oldest call still waits.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two queries for a write, and between two of the leader's.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const UPGRADE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// What a node knows about the feature level of each other Region.
pub(super) type RegionLevels = Mutex<BTreeMap<Region, KnownLevel>>;

#[derive(Clone, Copy, Default)]
pub(super) struct KnownLevel {
    /// The result of the last successful query.
    reported: Option<u32>,
    /// The highest level for which a write has been accepted, and which therefore needs no further query.
    accepted: u32,
}

impl Replication {
    /// Fails, naming the Region, if one of `regions` may be unable to read messages of the level `needed`.
    pub(crate) async fn require_level(&self, regions: &[Region], needed: u32) -> Result<(), ServiceError> {
        let checks = regions.iter().map(|region| self.require_level_of(region, needed));
        try_join_all(checks).await.map(drop)
    }

    /// Fails if the Region `to` may be unable to read a message about a key among `events`. These writes have a
    /// deadline, so this queries that Region only during an upgrade from below the message's level.
    pub(crate) async fn require_readable(&self, to: &Region, events: &[Event]) -> Result<(), ServiceError> {
        let sent = events.iter().flat_map(|event| match event {
            Event::FamilyChanged { sent, .. } | Event::MessagesSent { sent } => &sent[..],
            _ => &[],
        });
        let needed = sent.map(|(_, message)| message.level()).max();
        let upgraded_from = self.group.state().upgraded_from();
        match needed.zip(upgraded_from) {
            Some((needed, level)) if level < needed => Box::pin(self.require_level_of(to, needed)).await,
            _ => Ok(()),
        }
    }

    async fn require_level_of(&self, region: &Region, needed: u32) -> Result<(), ServiceError> {
        let known = || lock(&self.levels).get(region).copied().unwrap_or_default();
        if known().accepted >= needed || known().reported >= Some(needed) {
            return Ok(());
        }

        let is_behind = || {
            let level = known().reported.or(self.group.state().upgraded_from());
            level.is_some_and(|level| level < needed)
        };
        let start = Instant::now();
        loop {
            let wait = if is_behind() { REQUIRED_WAIT } else { OPTIONAL_WAIT };
            self.query_level(region, start + wait).await;
            if !is_behind() {
                lock(&self.levels).entry(region.clone()).or_default().accepted = needed;
                return Ok(());
            }
            if start.elapsed() + RETRY_INTERVAL >= REQUIRED_WAIT {
                return Err(ServiceError::RegionBehind { region: region.clone(), needed });
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns and remembers a Region's level, or returns `None` if none of its nodes reveals it by `deadline`.
    async fn query_level(&self, region: &Region, deadline: Instant) -> Option<u32> {
        let nodes = self.group.nodes_of(region).into_iter();
        let query = |node| self.group.feature_level_of(region, node, QUERY_TIMEOUT);
        let mut queries: FuturesUnordered<_> = nodes.map(query).collect();
        while let Ok(Some(response)) = timeout_at(deadline, queries.next()).await {
            if let Ok(level) = response {
                lock(&self.levels).entry(region.clone()).or_default().reported = Some(level);
                return Some(level);
            }
        }
        None
    }

    /// Runs until all other Regions have followed this one's upgrade, which the leader then records.
    pub(super) async fn track_upgrade(&self) {
        let group = &self.group;
        let mut applied = group.applied();
        // The level is raised at most to that of this binary, so no upgrade can begin after that.
        let _ = applied.wait_for(|_| group.state().feature_level() == FEATURE_LEVEL_SUPPORTED).await;

        while group.state().upgraded_from().is_some() {
            if group.is_leader() {
                let regions = group.remote_regions();
                let deadline = Instant::now() + BACKGROUND_WAIT;
                let queries = regions.iter().map(|region| self.query_level(region, deadline));
                if join_all(queries).await.into_iter().all(|level| level >= Some(FEATURE_LEVEL_SUPPORTED)) {
                    // If this fails, the next iteration retries it.
                    let _ = self.recover(RecoveryStep::CompleteUpgrade(FEATURE_LEVEL_SUPPORTED)).await;
                }
            }
            sleep(UPGRADE_POLL_INTERVAL).await;
        }

        // The lower levels that were reported during the upgrade are outdated.
        lock(&self.levels).retain(|_, known| known.reported >= Some(FEATURE_LEVEL_SUPPORTED));
    }
}
