//! Operations on the family of a multi-Region key: ReplicateKey and UpdatePrimaryRegion.
//!
//! Both are decided in the log of the primary's Region alone. This node asks beforehand whether the
//! other Region is there, so that a call which could not come to an end soon changes nothing. And it
//! answers when what was decided has come there, or its outcome is unknown: so whoever asks the other
//! Region next finds what the answer promised.

use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_state::{
    Command, Event, FamilyChange, KeyRef, Message, Refusal, State, Transit, decide,
};
use keyrum_types::{KeyState, LogIndex, MultiRegionRole, Region, key_arn};
use tokio::time::{Instant, timeout_at};

use crate::lifecycle::missing_event;
use crate::metadata::KeyMetadata;
use crate::resolve::Accounts;
use crate::tag::check_characters;
use crate::{RequestContext, Service, ServiceError};

/// How long either may take: for UpdatePrimaryRegion until the present primary has stepped down.
const LIMIT: Duration = Duration::from_millis(4_800);

/// How many entries of the history are looked at in one go for the end of a move.
const HISTORY_ROWS: usize = 256;

/// What ReplicateKey is asked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicateKeyInput {
    /// The primary key's id or ARN.
    pub key_id: String,
    /// Where the replica goes, as the caller wrote it.
    pub region: String,
    /// The replica's policy; the default policy if absent.
    pub policy: Option<String>,
    /// Whether the caller takes the risk of locking everybody out.
    pub bypass_lockout_check: bool,
    /// The replica's; empty if absent.
    pub description: Option<String>,
    /// The replica's, in the order sent.
    pub tags: Vec<(String, String)>,
}

/// What ReplicateKey answers, while the replica is being created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicateKeyOutput {
    /// The replica as it was decided on.
    pub key: KeyMetadata,
    /// Its policy's text.
    pub policy: String,
    /// Its tags, in the order sent.
    pub tags: Vec<(String, String)>,
}

/// What UpdatePrimaryRegion is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdatePrimaryRegionInput {
    /// The present primary's id or ARN.
    pub key_id: String,
    /// Where the new primary is, as the caller wrote it.
    pub region: String,
}

impl Service {
    /// Adds a replica key in another Region. Answers once that Region knows it.
    pub async fn replicate_key(
        &self,
        ctx: &RequestContext,
        input: ReplicateKeyInput,
    ) -> Result<ReplicateKeyOutput, ServiceError> {
        let deadline = Instant::now() + LIMIT;
        let key = self.key_only(ctx, &input.key_id, Accounts::Own)?;
        let description = input.description.unwrap_or_default();
        let command = |region: &Region| Command::ReplicateKey {
            key,
            region: region.clone(),
            description: description.clone(),
            policy: input.policy.clone(),
            bypass_lockout_check: input.bypass_lockout_check,
            tags: input.tags.clone(),
        };
        let region: Option<Region> = input.region.parse().ok();
        let own = self.region().partition();
        let known = match &region {
            // One cluster may hold Regions of several partitions; no key belongs to two.
            Some(region) => region.partition() == own && self.knows(region).await,
            None => false,
        };
        let Some(to) = region.as_ref().filter(|_| known) else {
            // What is wrong with the key comes first. Asked about its own Region, the key says no
            // only when nothing else is wrong with it.
            return Err(match self.look_ahead(ctx, command(self.region())).await {
                Err(ServiceError::Refused(Refusal::PrimaryIsThere { .. })) => {
                    let other = region.is_some_and(|region| region.partition() != own);
                    match other {
                        true => ServiceError::OtherPartition,
                        false => ServiceError::RegionNotInCluster {
                            region: input.region,
                        },
                    }
                }
                Err(error) => error,
                Ok(_) => ServiceError::Internal,
            });
        };
        self.look_ahead(ctx, command(to)).await?;
        check_characters(&input.tags)?;
        self.reach(to, deadline).await?;
        let proposed = timeout_at(deadline, self.propose_at(ctx, command(to)));
        let (index, events) = proposed
            .await
            .unwrap_or(Err(ServiceError::OutcomeUnknown))?;
        let arrived = timeout_at(deadline, self.heard(to, index)).await;
        // What is held back for a test comes later than any call would wait.
        if self.inner.hold.time.is_zero() {
            arrived.unwrap_or(Err(ServiceError::OutcomeUnknown))?;
        }
        let added = events.iter().find_map(|event| match event {
            Event::FamilyChanged {
                change: FamilyChange::ReplicaAdded { .. },
                family,
                sent,
                ..
            } => Some((family, sent)),
            _ => None,
        });
        let (family, sent) = added.ok_or_else(|| missing_event("ReplicateKey"))?;
        let created = sent.iter().find_map(|(_, message)| match message {
            Message::FirstRecord { created, .. } => Some(*created),
            _ => None,
        });
        let state = self.inner.group.state();
        let primary = state
            .key(key)
            .ok_or_else(|| missing_event("ReplicateKey"))?;
        let metadata = KeyMetadata {
            arn: key_arn(to, key.account, key.id),
            // Below feature level 6 the replica has a date of its own.
            created: created.unwrap_or_else(|| state.region_time(self.inner.world.clock.now())),
            enabled: false,
            description,
            state: KeyState::Creating,
            deletion_date: None,
            pending_deletion_window_days: None,
            current_material: None,
            // The primary's, until the replica is there without material.
            expiration: KeyMetadata::in_state(primary, &state).expiration,
            ..KeyMetadata::of(primary, to)
        };
        let policy = input.policy.as_deref().map(keyrum_authz::lay_out);
        Ok(ReplicateKeyOutput {
            key: metadata.in_family(MultiRegionRole::Replica, family),
            policy: policy.unwrap_or_else(|| keyrum_authz::default_policy(to, key.account)),
            tags: input.tags,
        })
    }

    /// Moves the primary to a replica's Region. Returns once the present primary has stepped down.
    pub async fn update_primary_region(
        &self,
        ctx: &RequestContext,
        input: UpdatePrimaryRegionInput,
    ) -> Result<(), ServiceError> {
        let deadline = Instant::now() + LIMIT;
        let key = self.key_only(ctx, &input.key_id, Accounts::Own)?;
        let own = self.region();
        let region: Option<Region> = input.region.parse().ok();
        let to = region.as_ref().unwrap_or(own);
        let command = || Command::UpdatePrimaryRegion {
            key,
            to: to.clone(),
        };
        let ahead = self.look_ahead(ctx, command()).await?;
        if region.is_none() {
            // No Region has such a name, so no replica is there.
            let region = own.clone();
            return Err(Refusal::NoReplicaThere { key, region }.into());
        }
        if ahead.is_empty() {
            return Ok(());
        }
        self.reach(to, deadline).await?;
        let now = self.inner.world.clock.now();
        let caller = self.caller_for_log(ctx);
        let detailed = caller.details.audit.is_some();
        let proposed = self.inner.group.propose(Some(caller), now, command());
        let unknown = |_| ServiceError::OutcomeUnknown;
        let done = timeout_at(deadline, proposed).await.map_err(unknown)??;
        let events = done.outcome.map_err(ServiceError::Refused)?;
        if events.is_empty() {
            // Another call moved it there in between.
            return Ok(());
        }
        if detailed {
            ctx.trace.logged(done.index);
        }
        let ended = timeout_at(deadline, self.end_of_move(key, to, done.index)).await;
        ended.map_err(unknown)?
    }

    /// Waits until this node has applied an entry.
    pub(crate) async fn applied_through(&self, index: LogIndex) -> Result<(), ServiceError> {
        let mut applied = self.inner.group.applied();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.map_err(|_| ServiceError::OutcomeUnknown)?;
        Ok(())
    }

    /// How the move ends that an entry of the log requested. One move of a key is under way at a time, so
    /// the first end after that entry is its own; what the state shows may be a later one's already.
    async fn end_of_move(
        &self,
        key: KeyRef,
        to: &Region,
        requested: LogIndex,
    ) -> Result<(), ServiceError> {
        let group = &self.inner.group;
        let mut looked_through = requested;
        let mut applied = group.applied();
        self.applied_through(requested).await?;
        // The request waits behind a held message. The move continues when that is delivered.
        if self.first_held(&group.state(), to).is_some() && is_moving(&group.state(), key, to) {
            return Ok(());
        }
        loop {
            let through = *applied.borrow_and_update();
            while !is_moving(&group.state(), key, to) && looked_through < through {
                let failed = |_| ServiceError::OutcomeUnknown;
                // A node that caught up by snapshot does not know what was in between.
                if group.history_begins() > looked_through + 1 {
                    return Err(ServiceError::OutcomeUnknown);
                }
                let entries = group.history(looked_through + 1, HISTORY_ROWS).await;
                let entries = entries.map_err(failed)?;
                let mut events = entries.iter().flat_map(|entry| &entry.events);
                match events.find_map(|event| end_of(event, key)) {
                    Some(Ok(())) => return Ok(()),
                    Some(Err(refusal)) => {
                        let region = to.clone();
                        return Err(ServiceError::RefusedElsewhere { region, refusal });
                    }
                    None => {}
                }
                looked_through = match entries.last() {
                    Some(last) if entries.len() == HISTORY_ROWS => last.index,
                    _ => through,
                };
            }
            let changed = applied.changed().await;
            changed.map_err(|_| ServiceError::OutcomeUnknown)?;
        }
    }

    /// What a command would do now: refuses what the log would refuse, before anything is asked of
    /// another Region. The log decides all the same.
    async fn look_ahead(
        &self,
        ctx: &RequestContext,
        command: Command,
    ) -> Result<Vec<Event>, ServiceError> {
        if ctx.only_asks {
            return Err(self.foretell(ctx, &command).await);
        }
        self.check_visible(ctx, &command)?;
        let state = self.inner.group.read(ReadMode::Linearizable).await?;
        let now = self.inner.world.clock.now();
        Ok(decide(&state, Some(&ctx.caller), now, &command)?)
    }
}

/// Whether a move of the key to that Region is under way, as seen from where it was asked for.
fn is_moving(state: &State, key: KeyRef, region: &Region) -> bool {
    let family = state.family(key);
    family.is_some_and(
        |family| matches!(&family.transit, Transit::Requested { to, .. } if to == region),
    )
}

/// How a move of the key ended, if this event ends one: the primary stepped down, or was refused.
fn end_of(event: &Event, key: KeyRef) -> Option<Result<(), Refusal>> {
    match event {
        Event::FamilyChanged {
            key: of,
            change,
            family,
            ..
        } if *of == key => match change {
            FamilyChange::SteppedDown { .. } => Some(Ok(())),
            FamilyChange::MoveRefused { .. } => {
                let refused = family.refused.as_ref();
                refused.map(|(_, refusal)| Err(refusal.clone()))
            }
            _ => None,
        },
        _ => None,
    }
}
