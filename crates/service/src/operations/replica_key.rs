//! Implements ReplicateKey and UpdatePrimaryRegion, which change a multi-Region key's [`Family`].
//!
//! Only the log of the primary's Region decides these operations. The node first checks that the target Region has a
//! quorum. If that Region does not confirm this within 3 seconds, the request fails without changing anything.
//!
//! ReplicateKey responds after the target Region has committed the new replica, so a following request to that Region
//! finds it. UpdatePrimaryRegion responds once the current primary has given up its role, or returns the error with
//! which the target Region rejected the move. If either takes too long, the outcome is unknown.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join;
use keyrum_state::{Command, Event, Family, FamilyChange, KeyRef, Message, Refusal, State, command};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{KeyState, MultiRegionRole, Region, key_arn};
use tokio::time::{Instant, timeout_at};

use crate::multi_region::unrelated_keys::NewReplica;
use crate::operations::lifecycle::missing_event;
use crate::operations::metadata::KeyMetadata;
use crate::operations::tag::check_tag_characters;
use crate::request::call_trace::note_move;
use crate::request::resolve::AccountScope;
use crate::{Operations, RequestContext, ServiceError};

/// The deadline of both operations. For UpdatePrimaryRegion, it covers the time until the current primary has stepped
/// down.
const OPERATION_TIMEOUT: Duration = Duration::from_millis(4_800);

/// The parameters of ReplicateKey.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicateKeyInput {
    /// The primary key's ID or ARN.
    pub key_id: String,
    /// The replica's Region, as it appears in the request.
    pub region: String,
    /// The replica's key policy. If it is absent, the default policy applies.
    pub policy: Option<String>,
    /// Whether to skip the check that the policy does not lock the caller out.
    pub bypass_lockout_check: bool,
    /// The replica's description, which is empty by default.
    pub description: Option<String>,
    /// The replica's tags, in request order.
    pub tags: Vec<(String, String)>,
}

/// The response of ReplicateKey, which describes the replica in the Creating state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicateKeyOutput {
    /// The new replica's metadata.
    pub key: KeyMetadata,
    /// The replica's key policy document.
    pub policy: String,
    /// The replica's tags, in request order.
    pub tags: Vec<(String, String)>,
}

/// The parameters of UpdatePrimaryRegion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdatePrimaryRegionInput {
    /// The current primary key's ID or ARN.
    pub key_id: String,
    /// The new primary Region, as it appears in the request.
    pub region: String,
}

impl Operations {
    /// Creates a replica key in another Region, and returns once that Region has committed it.
    pub async fn replicate_key(
        &self,
        ctx: &RequestContext,
        mut input: ReplicateKeyInput,
    ) -> Result<ReplicateKeyOutput, ServiceError> {
        self.drop_material_tag(&mut input.tags);
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let description = input.description.unwrap_or_default();
        let command = |region: &Region| {
            Command::ReplicateKey(command::ReplicateKey {
                key,
                region: region.clone(),
                description: description.clone(),
                policy: input.policy.clone(),
                bypass_lockout_check: input.bypass_lockout_check,
                tags: input.tags.clone(),
            })
        };

        let region: Option<Region> = input.region.parse().ok();
        let own_partition = self.region().partition();
        let valid_target = match &region {
            // A cluster may have Regions in several partitions, but a key cannot span two. A dry run does not
            // start a Region on first use as a real request does, so it accepts one that is not running.
            Some(region)
                if region.partition() == own_partition
                    && (ctx.dry_run || self.replication().is_known_region(region).await) =>
            {
                Some(region)
            }
            _ => None,
        };
        let Some(to) = valid_target else {
            // AWS rejects a Region that does not exist before it looks for the key. For its other Regions, errors about
            // the key come first. Replicating to this Region fails with `ReplicaInPrimaryRegion` only if there is none.
            let is_other_partition = region.is_some_and(|region| region.partition() != own_partition);
            if (is_other_partition || Region::from_aws_name(&input.region).is_some())
                && let Err(error) = self.log().preview(ctx, &mut command(self.region())).await
                && !matches!(error, ServiceError::Refused(Refusal::ReplicaInPrimaryRegion { .. }))
            {
                return Err(error);
            }
            return Err(if is_other_partition {
                ServiceError::OtherPartition
            } else {
                ServiceError::RegionNotInCluster { region: input.region }
            });
        };

        // Run all checks first, then commit the replica in this Region, and wait until the target Region has it.
        let preview = self.log().preview(ctx, &mut command(to)).await?.events;
        check_tag_characters(&input.tags)?;
        if ctx.dry_run {
            return Err(ServiceError::DryRun);
        }
        let replication = self.replication();
        let replica = NewReplica { key, region: to, family: added_replica(&preview)?.0.stamp };
        try_join(replication.check_region_reachable(to, deadline), replication.require_free_id(&replica)).await?;
        replication.require_readable(to, &preview).await?;

        let proposed = timeout_at(deadline, self.log().propose_with_index(ctx, command(to)));
        let (index, events) = proposed.await.unwrap_or(Err(ServiceError::OutcomeUnknown))?;
        let view = timeout_at(deadline, self.log().view_including(index)).await;
        let view = view.unwrap_or(Err(ServiceError::OutcomeUnknown))?;
        let output = self.describe_new_replica(&view, key, to, &events, description, input.tags)?;

        let delivery = self.wait_for_replica(view, key, to);
        // The lookup waits for the replica too, and would hide the planted bug.
        let stored = if planted::is(Bug::ReplicaWaitRenumbered) {
            timeout_at(deadline, delivery).await
        } else {
            timeout_at(deadline, replication.require_created(&replica, delivery)).await
        };
        stored.unwrap_or(Err(ServiceError::OutcomeUnknown))?;
        Ok(output)
    }

    /// Waits until the Region `to` has stored the replica that `view` has added. No hold delays that message.
    async fn wait_for_replica(&self, view: Arc<State>, key: KeyRef, to: &Region) -> Result<(), ServiceError> {
        let stale_view = planted::is(Bug::ReplicaWaitRenumbered).then_some(view);
        let replication = self.replication();
        let waiting = replication.wait_for_progress(to, |state, progress| {
            // A key that keeps changing always has a message on its way.
            let entry = state.family(key).and_then(|family| family.roster.get(to));
            entry.is_some_and(|entry| entry.initial_settings.is_none())
                || replication.has_received(stale_view.as_deref().unwrap_or(state), progress, to, &[key])
        });
        waiting.await;

        // The removal of a Region discards its messages.
        if self.log().applied_state().is_removed(to) { Err(ServiceError::OutcomeUnknown) } else { Ok(()) }
    }

    /// Builds the response to ReplicateKey from its events and the primary key, because the replica is stored in the
    /// other Region.
    fn describe_new_replica(
        &self,
        state: &State,
        key: KeyRef,
        to: &Region,
        events: &[Event],
        description: String,
        tags: Vec<(String, String)>,
    ) -> Result<ReplicateKeyOutput, ServiceError> {
        let (family, sent_messages) = added_replica(events)?;
        let created = sent_messages.iter().find_map(|(_, message)| match message {
            Message::FirstDefinition { created, .. } => Some(*created),
            _ => None,
        });

        let primary = state.key(key).ok_or_else(|| missing_event("ReplicateKey"))?;
        let metadata = KeyMetadata {
            arn: key_arn(to, key.account, key.id),
            // `FirstDefinition` is the message that creates the replica. Before `Feature::ReplicaCreationDate`,
            // it is not sent, and the replica sets its own creation date. Report the current time then.
            created: created.unwrap_or_else(|| state.region_time(self.world.clock.now())),
            enabled: false,
            description,
            state: KeyState::Creating,
            deletion_date: None,
            pending_deletion_window_days: None,
            current_material: None,
            // Report the primary's expiration. The replica itself will start without material.
            expiration: KeyMetadata::from_state(primary, state).expiration,
            ..KeyMetadata::of(primary, to)
        };

        let policy = family
            .roster
            .get(to)
            .and_then(|entry| entry.initial_settings.as_ref())
            .and_then(|settings| settings.policy.as_deref())
            .map(|text| keyrum_authz::format_policy(&state.unbind_policy(text)));
        Ok(ReplicateKeyOutput {
            key: metadata.with_family(MultiRegionRole::Replica, family),
            policy: policy.unwrap_or_else(|| keyrum_authz::default_policy(to, key.account)),
            tags,
        })
    }

    /// Moves the primary role to a replica's Region, and returns once the current primary has stepped down.
    pub async fn update_primary_region(
        &self,
        ctx: &RequestContext,
        input: UpdatePrimaryRegionInput,
    ) -> Result<(), ServiceError> {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let own_region = self.region();
        let region: Option<Region> = input.region.parse().ok();

        // Errors about the key take precedence over an invalid Region name. To find them, preview a move to this
        // Region.
        let to = region.as_ref().unwrap_or(own_region);
        let command = || Command::UpdatePrimaryRegion(command::UpdatePrimaryRegion { key, to: to.clone() });
        let preview = self.log().preview(ctx, &mut command()).await?.events;
        if region.is_none() {
            // The Region name is invalid, so it cannot have a replica.
            let region = own_region.clone();
            return Err(Refusal::NoSuchReplica { key, region }.into());
        }
        // No events means that the key is already the primary in that Region.
        if preview.is_empty() {
            return Ok(());
        }
        if ctx.dry_run {
            return Err(ServiceError::DryRun);
        }

        self.replication().check_region_reachable(to, deadline).await?;
        self.replication().require_readable(to, &preview).await?;

        let unknown = |_| ServiceError::OutcomeUnknown;
        let proposed = self.log().propose_with_index(ctx, command());
        let (index, events) = timeout_at(deadline, proposed).await.map_err(unknown)??;

        if events.is_empty() {
            // A concurrent request has already moved the primary there.
            return Ok(());
        }
        if let Some(Event::FamilyChanged { family, .. }) = events.last() {
            note_move(family.stamp);
        }

        timeout_at(deadline, self.replication().wait_for_move_result(key, to, index)).await.map_err(unknown)?
    }

    /// Runs the checks that this Region makes as the new primary Region of UpdatePrimaryRegion, without any effect.
    pub async fn preview_as_new_primary(&self, ctx: &RequestContext, key: KeyRef) -> Result<(), ServiceError> {
        let state = self.log().read_latest(ctx).await?;
        let (caller, now) = (self.log().caller_for_log(ctx), self.world.clock.now());
        Ok(state.preview_move_request(&caller, key, now)?)
    }
}

/// Messages with the Regions to which they are sent.
type Sent = [(Region, Message)];

/// Returns the family and the messages that result from the events of ReplicateKey.
fn added_replica(events: &[Event]) -> Result<(&Family, &Sent), ServiceError> {
    let added = events.iter().find_map(|event| match event {
        Event::FamilyChanged { change: FamilyChange::ReplicaAdded { .. }, family, sent, .. } => {
            Some((family, &sent[..]))
        }
        _ => None,
    });
    added.ok_or_else(|| missing_event("ReplicateKey"))
}
