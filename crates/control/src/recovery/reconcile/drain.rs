//! Waits for the messages between Regions to arrive.
//!
//! Messages arrive in the order of their numbers. A queued message gets a later number when it is deferred, or when a
//! newer message on its subject replaces it. The numbers alone therefore do not prove that its contents have arrived.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use keyrum_server::RecoveryRequest;
use keyrum_state::KeyRef;
use keyrum_state::recovery::{IdentityVersions, KEY_VIEWS_MAX, KeyQuery, KeyView};
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Reconciler, STALL_TIMEOUT, list_keys};
use crate::Failure;

const STALL_ADVICE: &str = "see `keyrum cluster status`, and list any injected faults with `keyrum fault status`";

impl Reconciler {
    /// Waits until each message that has been sent so far is delivered or has a later number, for the sending Regions
    /// that `is_sender` selects.
    pub async fn drain(&self, is_sender: impl Fn(&Region) -> bool) -> Result<(), Failure> {
        let before = self.views().await?;
        let mut least_remaining = (u64::MAX, Reverse(None));
        let mut last_progress = Instant::now();
        loop {
            let current = self.views().await?;
            let channels = current
                .iter()
                .filter(|(from, _)| is_sender(from))
                .flat_map(|(from, view)| view.channels.iter().map(move |(to, channel)| (from, to, channel)));
            // A channel carries the messages from one Region to another. Its backlog counts only the undelivered
            // messages that were sent before this call.
            let backlogs = channels.filter(|(_, to, _)| self.regions.contains_key(to)).map(|(from, to, channel)| {
                let sent = before[from].channels.get(to).map_or(0, |channel| channel.sent);
                (sent.saturating_sub(channel.delivered), from, to)
            });
            let Some((count, from, to)) = backlogs.max().filter(|(count, ..)| *count > 0) else {
                return Ok(());
            };

            // A backlog of identities counts as delivered only at its end, so the receiver's cursor is progress too.
            let cursor = current[to].channels.get(from).map(|channel| channel.cursor);
            let remaining = (count, Reverse(cursor));
            if remaining < least_remaining {
                least_remaining = remaining;
                last_progress = Instant::now();
            } else if last_progress.elapsed() > STALL_TIMEOUT {
                return Err(format!("messages from {from} do not reach {to}; {STALL_ADVICE}").into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the other Regions have received every change of `sender`, which must already reject writes.
    ///
    /// Its outbox may never be empty, because it keeps responding to the other Regions. Each key is therefore awaited
    /// only until it is first seen without a queued message.
    pub async fn drain_last_changes(&self, sender: &Region) -> Result<(), Failure> {
        let is_sender = |region: &Region| region == sender;
        let includes_participant = |regions: &BTreeSet<Region>| regions.iter().any(|to| self.regions.contains_key(to));
        loop {
            self.drain(is_sender).await?;
            let identities: IdentityVersions = self.request(sender, &RecoveryRequest::IdentityVersions).await?;
            if !includes_participant(&identities.sending_to) {
                break;
            }
        }

        let is_queued = |views: &BTreeMap<Region, KeyView>| includes_participant(&views[sender].sending_to);
        let mut awaited: BTreeSet<KeyRef> = self.find_keys(is_queued).await?.into_keys().collect();
        if !awaited.is_empty() {
            self.report(format_args!("{sender}: still has messages about these keys: {}", list_keys(&awaited)))?;
        }

        let mut last_progress = Instant::now();
        while !awaited.is_empty() {
            if last_progress.elapsed() > STALL_TIMEOUT {
                let keys = list_keys(&awaited);
                return Err(format!("messages from {sender} about {keys} do not arrive; {STALL_ADVICE}").into());
            }
            self.drain(is_sender).await?;

            for keys in Vec::from_iter(awaited.iter().copied()).chunks(KEY_VIEWS_MAX) {
                let (views, _) = self.read_key_views(KeyQuery::These(keys.to_vec())).await?;
                for (key, _) in views.iter().filter(|(_, views)| !is_queued(views)) {
                    awaited.remove(key);
                    last_progress = Instant::now();
                }
            }
        }
        Ok(())
    }
}
