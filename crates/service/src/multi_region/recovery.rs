//! Resumes replication between two Regions after one of them has lost part of its log.
//!
//! An operator starts this with `keyrum cluster reconcile`, which commits commands to the Regions' logs in three steps:
//!
//! 1. `Replication::export_identities` and `Replication::merge_identities`: The *home* Region, which manages the
//!    identities (accounts, users and roles), merges the other Regions' copies of them. The CLI carries the copies,
//!    with their secrets encrypted for the home Region. This comes first, because step 2 overwrites those copies.
//! 2. `Replication::resume_channel`: Each of the two Regions adopts the other's message sequence numbers, and renumbers
//!    its undelivered messages to continue from there. All identities, and their deletions, are resent. This step
//!    happens automatically if the lost log entries held no message that the other Region had received.
//! 3. `Replication::recover`: The Regions reconcile each multi-Region key whose primary and replicas disagree or are
//!    stuck. This cannot recover data that no Region has. See "Recovery from data loss" in
//!    `docs/concepts/multi-region-protocol.md`.
//!
//! Step 3 needs feature level 10 (a version of the state machine rules). Below that level,
//! `Replication::resend_shared_keys` replaces it: the Region that did not lose data resends the shared properties and
//! key material of every multi-Region key that the two Regions share. Resending recreates lost replica and primary
//! keys, but does not merge material or resolve an UpdatePrimaryRegion that was in progress.

use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::{Delivery, ReadMode, Receipt};
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{
    Command, Event, Feature, IdentityName, IdentityUpdate, KeyRef, Message, RESEND_KEYS_MAX, Refusal, command,
};
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use crate::ServiceError;
use crate::multi_region::Replication;
use crate::multi_region::courier::{BACKOFF_MIN, Route};

/// For how long a probe is retried. On a slow link, the connection opens only after the first attempts have failed.
const PROBE_RETRY_PERIOD: Duration = Duration::from_secs(20);

impl Replication {
    /// Adopts another Region's message sequence numbers, so that messages can flow between the two Regions again.
    pub async fn resume_channel(self: &Arc<Self>, peer: &Region) -> Result<(), ServiceError> {
        let state = self.group.read(ReadMode::Linearizable).await?;
        state.require(Feature::ChannelResumption)?;
        let last_received = state.channel(peer).cursor;
        drop(state);

        // Query the number of the last message that the peer has received from this Region.
        let peer_received = match self.probe_sequence_numbers(peer, None).await? {
            Receipt::Committed(number) | Receipt::Missing(number) => number,
        };

        // Query the number of the last message that the peer has recorded as delivered to this Region.
        let peer_delivered = match self.probe_sequence_numbers(peer, Some(last_received)).await? {
            Receipt::Missing(number) => number,
            Receipt::Committed(_) => last_received,
        };

        let resume_channel = Command::ResumeChannel(command::ResumeChannel {
            with: peer.clone(),
            received: peer_received,
            acknowledged: peer_delivered,
        });
        self.log.propose_as_region(resume_channel).await.map(drop)
    }

    /// Commits one step of a recovery procedure, and returns its events.
    pub async fn recover(&self, step: RecoveryStep) -> Result<Vec<Event>, ServiceError> {
        // A node with an older binary could not decode the command.
        let needed = step.level();
        if self.group.state().feature_level() < needed {
            return Err(Refusal::FeatureLevelTooLow { needed }.into());
        }
        self.log.propose_as_region(Command::Recover(command::Recover { step })).await
    }

    /// Returns this Region's versions of some identities, with their secrets wrapped for the Region `to`. They have the
    /// form of messages with sequence number 0, because they bypass the outbox.
    pub async fn export_identities(
        self: &Arc<Self>,
        to: &Region,
        names: &[IdentityName],
    ) -> Result<Vec<(u64, Message)>, String> {
        // This looks up the Region's public key if the Region is unknown.
        self.is_known_region(to).await;

        let state = self.log.latest_identities().await.map_err(|error| error.to_string())?;
        let versions = names.iter().filter_map(|name| state.identity_update(name));
        let messages: Vec<_> = versions.map(|update| (0, Arc::new(Message::Identity(update.into())))).collect();

        let replication = self.clone();
        let to = to.clone();
        self.world.blocking.run(move || replication.wrap_batch(&to, &messages)).await
    }

    /// Commits the `step` that merges or stages the identities which the Region `from` has exported. Returns the names
    /// of those that were stored.
    pub async fn merge_identities(
        self: &Arc<Self>,
        from: Region,
        exported: Vec<(u64, Message)>,
        step: impl FnOnce(Region, Vec<IdentityUpdate>) -> RecoveryStep,
    ) -> Result<Vec<IdentityName>, String> {
        let replication = self.clone();
        let sender = from.clone();
        let messages = self.world.blocking.run(move || replication.unwrap_batch(&sender, &exported)).await?;
        let versions = messages
            .into_iter()
            .filter_map(|(_, message)| match message {
                Message::Identity(update) => Some(Arc::unwrap_or_clone(update)),
                _ => None,
            })
            .collect();

        let events = self.recover(step(from, versions)).await.map_err(|error| error.to_string())?;
        let names = events.into_iter().filter_map(|event| match event {
            Event::IdentityMerged { update, .. } | Event::IdentityStaged { update, .. } => Some(update.name.clone()),
            _ => None,
        });
        Ok(names.collect())
    }

    /// Sends an empty batch of messages (a *probe*) to another Region, to learn that Region's sequence numbers.
    ///
    /// If that Region has delivered later messages than `last_received`, the receipt is `Missing`, with the number of
    /// the last one. Otherwise it is `Committed`, with the number of the last message that it has received from this
    /// Region.
    async fn probe_sequence_numbers(
        self: &Arc<Self>,
        region: &Region,
        last_received: Option<u64>,
    ) -> Result<Receipt, ServiceError> {
        let probe = Delivery::probe(last_received);
        let mut route = Route::new(region.clone());
        let started = Instant::now();

        let mut receipt = self.send_delivery(&mut route, &probe).await;
        while receipt.is_err() && started.elapsed() < PROBE_RETRY_PERIOD {
            sleep(BACKOFF_MIN).await;
            receipt = self.send_delivery(&mut route, &probe).await;
        }
        receipt.map_err(|_| ServiceError::RegionUnreachable { region: region.clone() })
    }

    /// Resends all multi-Region keys that this Region shares with another, and returns their number.
    pub async fn resend_shared_keys(&self, to: &Region) -> Result<usize, ServiceError> {
        let state = self.group.read(ReadMode::Linearizable).await?;
        let keys: Vec<KeyRef> = state.shared_with(to).collect();
        drop(state);

        for keys in keys.chunks(RESEND_KEYS_MAX) {
            let resend = command::ResendKeys { to: to.clone(), keys: keys.to_vec() };
            self.log.propose_as_region(Command::ResendKeys(resend)).await?;
        }
        Ok(keys.len())
    }
}
