//! The replicated state machine of one Region. It defines the effect of each [`Command`] in the Region's Raft log.
//!
//! - [`decide`] checks a command against the current [`State`]. It returns the resulting changes as [`Event`]s, or
//!   rejects the command with a [`Refusal`].
//! - `evolve` applies one event to the state, and cannot fail.
//! - [`apply`] calls both for a committed log entry. It also deduplicates retried requests and advances the Region's
//!   clock.
//!
//! The state machine is deterministic: the same state and log produce the same state and outcomes on every node and in
//! every replay. This crate uses no clock, randomness, disk, socket or thread, and nothing in it depends on the
//! iteration order of a hash map. Every input from the outside world arrives inside the [`Proposal`].
//!
//! This file only dispatches. Each group of operations has one module, which both decides its commands and applies
//! their events.
//!
//! Code that reads outcomes can rely on these guarantees:
//! - A rejected command changes nothing except the Region's clock and the request deduplication table.
//! - An event means that something changed. A command that finds the state already as requested produces no events.
//! - Released variants of [`Command`], [`Event`] and [`Refusal`], and the format in [`codec`], never change their
//!   meaning. A changed rule applies only from a new [`State::feature_level`] on.

mod authorization;
mod clock;
pub mod codec;
pub mod command;
mod data;
mod dedup;
mod digest;
mod domain_key;
mod event;
mod feature_level;
mod identity;
mod legacy;
mod messaging;
mod multi_region;
mod operations;
pub mod recovery;
mod refusal;
mod replay;
mod state;

use keyrum_types::{CodeProbe, Mechanism, Switches, UnixMillis};
use serde::{Deserialize, Serialize};

pub use authorization::access::{Permitted, cross_account_denial, inspect_key_request, permit_account, permit_key};
pub use authorization::condition_keys::{
    NoConditions, RECORDED_CALLED_VIA, RequestConditions, encryption_context_values, global_condition_values,
};
pub use authorization::control_policies::SERVICE_LINKED_PATH;
pub use authorization::fallback::{ClaimedName, Enforcement, NOT_APPLIED, NoFallback, looks_issued};
pub use authorization::grant_lookup::{grantee_names, matching_grants};
pub use authorization::resolved_caller::ResolvedCaller;
pub use authorization::trace::{AuthorizationTrace, DeniedCheck};
pub use clock::CLOCK_JUMP_MAX_MS;
pub use command::{Command, DueRotation, Proposal, RequestId};
pub use data::caller::{
    AuditDetails, Caller, CallerDetails, SOURCE_ACCOUNT, SOURCE_IDENTITY, TRANSITIVE_TAGS, UNDECLARED_ROLE,
};
pub use data::catch_up::IdentityBacklog;
pub use data::channel::Channel;
pub use data::domain_key::{
    DomainKeyConfirmation, DomainKeyStage, DomainKeyVersion, ResealedSecrets, SecretBinding, SecretLocation,
};
pub use data::family::{
    AwaitedImport, Family, FamilyDefinition, Message, ReplicaSettings, RosterEntry, SharedImports, SharedRotation,
    Stamp, Transition,
};
pub use data::feature_level::{FEATURE_LEVEL_SUPPORTED, Feature};
pub use data::grant::{Grant, GrantConstraints, GrantPrincipal, GrantTerms};
pub use data::group::{Group, InstanceProfile};
pub use data::identity::{
    AccessKey, Account, Identity, IdentityName, IdentityReplicationState, IdentityRow, IdentityUpdate, Role,
    SessionKey, User, access_key_secret_name, session_key_secret_name,
};
pub use data::import::{ImportDetails, ImportTerms, Imports};
pub use data::key::{Alias, Deletion, Key, KeyRef, MaterialVersion};
pub use data::key_store::{
    BackingKeyLink, CloudHsmBackend, KeyStore, KeyStoreBackend, KeyStoreChanges, KeyStoreConnection, KeyStoreRef,
    VpcService, XksProxyBackend, key_store_secret_name,
};
pub use data::last_use::{KeyUse, LastUse};
pub use data::managed_policy::{IamSettings, ManagedPolicy, PolicyArn, PolicyVersion};
pub use data::organization::{ControlPolicy, ORGANIZATION_BYTES_MAX, Organization};
pub use data::rotation::{AutomaticRotation, CompletedRotation, PendingRotation, Rotation};
pub use data::stack::{AmbiguousName, EntryKind, StackResource, Stacks};
pub use data::stored_policy::{POLICY_NAME, StoredPolicy};
pub use dedup::{NODES_MAX, OUTCOMES_PER_NODE_BYTES_MAX, REQUESTS_PER_NODE_MAX, WINDOWS_MAX};
pub use digest::Digest;
pub use domain_key::sealed_secrets::SealedSecrets;
pub use domain_key::{FIRST_DOMAIN_KEY_VERSION, IMPORT_TOKEN_GRACE_MS, RESEALED_MAX};
pub use event::{Event, FamilyChange};
pub use feature_level::RESEND_KEYS_MAX;
pub use identity::{
    ACCESS_KEYS_MAX, ACCOUNTS_MAX, AwsPolicy, BOUNDARY_CHARS_MAX, DELETED_IDENTITIES_MAX, POLICIES_CHARS_MAX,
    POLICY_VERSIONS_MAX, ROLES_PER_ACCOUNT_MAX, SESSION_KEYS_MAX, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN,
    TRUST_CHARS_MAX, UNIT_DEPTH_MAX, USERS_PER_ACCOUNT_MAX, aws_policies, check_organization, policy_length,
};
pub use operations::alias::ALIASES_PER_KEY_MAX;
pub use operations::grant::{GRANTS_PER_KEY_MAX, grant_operations_for};
pub use operations::import::{EXPIRY_DAYS_MAX, check_external_origin, check_import, check_import_parameters};
pub use operations::key_store::{BACKING_KEYS_MAX, KEY_STORES_MAX};
pub use operations::last_use::KEY_USES_MAX;
pub use operations::lifecycle::{KEYS_PER_ACCOUNT_MAX, TICK_ALIASES_MAX, TICK_GRANTS_MAX, TICK_KEYS_MAX};
pub use operations::rotation::{ON_DEMAND_ROTATIONS_MAX, ROTATE_KEYS_MAX};
pub use operations::tag::{TAGS_PER_KEY_MAX, is_reserved_tag};
pub use refusal::Refusal;
pub use replay::{Replay, ReplayDigests, ReplayError};
pub use state::State;
pub use state::identities::AccessKeyOwner;
pub use state::managed_policies::AppliedPolicy;

use authorization::access::{Call, require_caller, require_internal};
use command::Proposer;
use messaging::channel;
use operations::{
    alias, grant, import, key_store, last_use, lifecycle, managed_key, metadata, policy, replica_key, rotation, seed,
    seed_settings, stack, tag,
};

/// The result of a command: the events that it caused, or the reason why it was rejected.
pub type Outcome = Result<Vec<Event>, Refusal>;

/// The result of applying a proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The outcome of this proposal or, if `repeated` is set, of the first proposal with the same request ID.
    pub outcome: Outcome,
    /// Whether the request ID had been seen before, so that this proposal was not applied.
    pub repeated: bool,
}

/// Applies one committed proposal, at most once for its request ID.
///
/// A repeated request ID returns its original outcome. A request ID that is too old for the deduplication table returns
/// [`Refusal::OutcomeUnknown`]. [`Refusal::ClockUnconfirmed`] is not recorded and changes nothing at all, because the
/// proposer commits a `ConfirmClock` command and then retries with the same request ID.
pub fn apply(state: &mut State, proposal: &Proposal) -> Applied {
    let recorded = dedup::lookup(state, proposal.request);
    let is_new = recorded.is_none();
    if let Some(outcome) = recorded
        && !state.switches.skips(Mechanism::Deduplication)
    {
        CodeProbe::RequestDeduplicated.hit();
        return Applied { outcome, repeated: true };
    }
    let outcome = clock::check_timestamp(state, proposal).and_then(|()| {
        // The clock advances even if the command is rejected. Advancing it first is safe, because no decision depends
        // on its previous value.
        clock::follow_proposal(state, proposal);

        let before = state.digest();
        let outcome = execute(state, proposal);
        assert!(outcome.is_ok() || state.digest() == before, "a rejected command changed the state");
        outcome
    });
    if is_new && !matches!(outcome, Err(Refusal::ClockUnconfirmed { .. })) {
        dedup::record(state, proposal.request, &outcome);
    }
    Applied { outcome, repeated: false }
}

/// Like [`apply`], without the safety mechanisms that `switches` turns off. All nodes must have the same switches.
pub fn apply_with_switches(state: &mut State, proposal: &Proposal, switches: Switches) -> Applied {
    state.switches = switches;
    let applied = apply(state, proposal);
    state.switches = Switches::NONE;
    applied
}

/// Decides a proposal's command and, unless the command is rejected, applies its events.
fn execute(state: &mut State, proposal: &Proposal) -> Outcome {
    let (caller, now) = (proposal.caller.as_ref(), proposal.now);
    // Each message must see the effects of the previous one, so `deliver` applies events as it decides them.
    let (batch, backlog) = match &proposal.command {
        Command::Deliver(batch) => (batch, None),
        Command::DeliverWithBacklog(c) => (&c.batch, Some(c.backlog)),
        command => return apply_command(state, caller, now, command),
    };
    require_internal(caller, proposal.command.name())?;
    domain_key::require_active_version(state, &proposal.command)?;
    let at = state.region_time(now);
    channel::deliver(state, batch, backlog, at)
}

/// Decides a command and applies its events, without deduplicating the request or advancing the clock.
///
/// Use this on a copy of the state, for example to learn whether any command of a batch would be rejected before
/// proposing the first one.
pub fn apply_command(state: &mut State, caller: Option<&Caller>, now: UnixMillis, command: &Command) -> Outcome {
    let events = decide(state, caller, now, command)?;
    events.iter().for_each(|event| evolve(state, event));
    Ok(events)
}

/// Returns the events that a command would cause, or the reason to reject it. Does not modify the state.
///
/// `now` is the time on the proposer's system clock. Only [`apply`] checks whether that time is too far ahead of the
/// Region's clock, so a node can call this function in advance on a slightly stale state.
pub fn decide(state: &State, caller: Option<&Caller>, now: UnixMillis, command: &Command) -> Outcome {
    let at = state.region_time(now);
    domain_key::require_active_version(state, command)?;
    if command.proposer() == Proposer::Internal {
        require_internal(caller, command.name())?;
    }

    let call = || api_call(state, caller, command, at);
    let key = |key| call()?.permit_key(key);
    match command {
        Command::CreateKey(c) => lifecycle::create(call()?, c),
        Command::EnableKey(c) => lifecycle::enable(&key(c.key)?),
        Command::DisableKey(c) => lifecycle::disable(&key(c.key)?),
        Command::ScheduleKeyDeletion(c) => lifecycle::schedule_deletion(state, &key(c.key)?, c.wait, at),
        Command::CancelKeyDeletion(c) => lifecycle::cancel_deletion(state, &key(c.key)?),
        Command::UpdateKeyDescription(c) => metadata::update_description(&key(c.key)?, &c.description),
        Command::CreateAlias(c) => alias::create(call()?, &c.alias, c.target),
        Command::UpdateAlias(c) => alias::update(call()?, &c.alias, c.target),
        Command::DeleteAlias(c) => alias::delete(call()?, &c.alias),
        Command::TagResource(c) => tag::tag(&key(c.key)?, &c.tags),
        Command::UntagResource(c) => tag::untag(&key(c.key)?, &c.tag_keys),
        Command::PutKeyPolicy(c) => policy::put(call()?, c.key, &c.policy, c.bypass_lockout_check),
        Command::Tick(_) => lifecycle::tick(state, at),
        Command::AdvanceClock(c) => clock::advance(c.by_ms),
        Command::ConfirmClock(c) => clock::confirm(state, now, &c.clocks, c.voters),
        Command::RaiseFeatureLevel(c) => feature_level::raise(state, c.level),
        Command::EnableKeyRotation(c) => rotation::enable(state, &key(c.key)?, c.period, at),
        Command::DisableKeyRotation(c) => rotation::disable(state, &key(c.key)?),
        Command::RotateKeyOnDemand(c) => rotation::rotate_on_demand(state, &key(c.key)?, &c.material, at),
        Command::StartHeldRotation(c) => rotation::start_held(state, &key(c.rotation.key)?, &c.rotation.material, at),
        Command::CompleteRotations(c) => rotation::complete_held(state, &c.rotations, at),
        Command::RotateKeys(c) => rotation::rotate_due(state, &c.rotations, at),
        Command::ReplicateKey(c) => replica_key::replicate(&call()?, c),
        Command::UpdatePrimaryRegion(c) => replica_key::request_move(&call()?, c.key, &c.to),
        Command::Deliver(c) => channel::deliver(&mut state.clone(), c, None, at),
        Command::DeliverWithBacklog(c) => channel::deliver(&mut state.clone(), &c.batch, Some(c.backlog), at),
        Command::Delivered(c) => channel::mark_delivered(state, &c.to, c.through),
        Command::DeferMessages(c) => channel::defer(state, &c.to, &c.numbers),
        Command::ResumeChannel(c) => channel::resume_channel(state, &c.with, c.received, c.acknowledged),
        Command::ResendKeys(c) => multi_region::resend_keys(state, &c.to, &c.keys),
        Command::Recover(c) => recovery::decide(state, &c.step, at),
        Command::RecordKeyUses(c) => last_use::record(state, &c.uses),
        Command::ImportKeyMaterial(c) => import::import(state, &key(c.key)?, &c.material, &c.terms, at),
        Command::DeleteImportedKeyMaterial(c) => import::delete(state, &key(c.key)?, c.material),
        Command::CreateManagedKey(c) => managed_key::create(call()?, c),
        Command::RecordStackResources(c) => stack::record(state, c),
        Command::SeedKey(c) => seed::create(state, c, at),
        Command::SeedKeySettings(c) => seed_settings::change(state, c, at),
        Command::SeedIdentities(c) => identity::seed(state, &c.changes),
        Command::CreateGrant(c) => grant::create(&call()?, c.key, c.grant, &c.terms),
        Command::RetireGrant(c) => grant::retire(&call()?, c.key, c.grant),
        Command::RevokeGrant(c) => grant::revoke(state, &key(c.key)?, c.grant),
        Command::PutIdentity(c) => identity::put(state, &c.identity, c.expected, at),
        Command::DeleteIdentity(c) => identity::delete(state, &c.name, c.expected),
        Command::ChangeIdentities(c) => identity::change(state, &c.based_on, c.delete.as_ref(), c.put.as_ref()),
        Command::ShareIdentities(c) => identity::share(state, &c.with),
        Command::AnnounceDomainKey(c) => domain_key::announce(state, c.version, c.fingerprint, c.first),
        Command::ConfirmDomainKey(c) => domain_key::confirm(state, c.version, c.fingerprint, c.node, c.confirmation),
        Command::ActivateDomainKey(c) => domain_key::activate(state, c.version, &c.members, at),
        Command::AbandonDomainKey(c) => domain_key::abandon(state, c.version),
        Command::ResealSecrets(c) => domain_key::reseal(state, &c.resealed),
        Command::WithdrawDomainKey(c) => domain_key::withdraw(state, c.version, at),
        Command::DestroyDomainKey(c) => domain_key::destroy(state, c.version, &c.members),
        Command::CreateCustomKeyStore(c) => key_store::create(call()?, c.store, &c.name, &c.backend),
        Command::UpdateCustomKeyStore(c) => key_store::update(call()?, c.store, &c.changes),
        Command::UpdateVpcService(c) => key_store::update_vpc_service(call()?, c),
        Command::DeleteCustomKeyStore(c) => key_store::delete(call()?, c.store),
        Command::ConnectCustomKeyStore(c) => key_store::connect(call()?, c.store, c.next_password.as_ref()),
        Command::DisconnectCustomKeyStore(c) => key_store::disconnect(call()?, c.store),
        Command::FinishKeyStoreAttempt(c) => key_store::record_attempt_result(state, c.store, c.attempt, c.failure),
        Command::CreateKeyInStore(c) => key_store::create_key(call()?, c),
        Command::FinishBackingKeyCleanup(c) => key_store::finish_backing_key_cleanup(state, &c.ended),
    }
}

/// Returns the context of a command from the API. Fails if the command has no caller, if the caller's credentials or
/// identities have changed since its authentication, or if an operator is removing this Region.
fn api_call<'s>(
    state: &'s State,
    caller: Option<&'s Caller>,
    command: &'s Command,
    at: UnixMillis,
) -> Result<Call<'s>, Refusal> {
    let caller = require_caller(caller, command.name())?;
    if state.has(Feature::CredentialRecheck) && !state.credentials_are_valid(caller) {
        return Err(Refusal::CredentialsInvalid);
    }
    if state.has(Feature::CallerRevisions)
        && let Err(changed) = state.check_revisions_of(caller)
        && !state.switches.skips(Mechanism::LogAuthorization)
    {
        return Err(changed);
    }

    recovery::require_not_removed(state, state.region())?;
    Ok(Call { state, caller, command, at })
}

/// Applies one event to the state. This cannot fail, because [`decide`] has already checked everything.
fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::KeyCreated { .. }
        | Event::KeyEnabled { .. }
        | Event::KeyDisabled { .. }
        | Event::KeyDeletionScheduled { .. }
        | Event::KeyDeletionCanceled { .. }
        | Event::KeyDeleted { .. } => lifecycle::evolve(state, event),
        Event::KeyDescriptionUpdated { key, description } => {
            metadata::set_description(state, *key, description);
        }
        Event::AliasCreated { .. } | Event::AliasUpdated { .. } | Event::AliasDeleted { .. } => {
            alias::evolve(state, event);
        }
        Event::KeyTagged { key, tags } => tag::add_tags(state, *key, tags),
        Event::KeyUntagged { key, tag_keys } => tag::remove_tags(state, *key, tag_keys),
        Event::KeyPolicyPut { key, policy } => policy::set_policy(state, *key, policy),
        Event::ClockAdvanced { by_ms } => clock::add_offset(state, *by_ms),
        Event::ClockConfirmed { now } => clock::advance_base(state, *now),
        Event::FeatureLevelRaised { level } => feature_level::set_level(state, *level),
        Event::KeyRotationEnabled { .. }
        | Event::KeyRotationDisabled { .. }
        | Event::KeyRotated { .. }
        | Event::KeyRotationStarted { .. } => rotation::evolve(state, event),
        Event::KeyReplicated { .. }
        | Event::FamilyChanged { .. }
        | Event::MessagesSent { .. }
        | Event::MaterialsMerged { .. }
        | Event::DeletionTimeStored { .. } => {
            multi_region::evolve_family(state, event);
        }
        Event::MessageApplied { .. } | Event::MessagesDelivered { .. } | Event::ChannelResumed { .. } => {
            channel::evolve_channel(state, event);
        }
        Event::RegionRemoved { .. }
        | Event::IdentitiesMoved { .. }
        | Event::DrainCanceled
        | Event::LogLossRecorded { .. }
        | Event::UpgradeCompleted
        | Event::JoinCompleted => recovery::evolve(state, event),
        Event::StackResourceRecorded { arn, resource } => stack::store(state, arn, resource.as_deref()),
        Event::KeyUsesRecorded { uses } => last_use::store_uses(state, uses),
        Event::KeyMaterialImported { .. }
        | Event::KeyMaterialDeleted { .. }
        | Event::KeyMaterialExpired { .. }
        | Event::ImportsShared { .. } => import::evolve(state, event),
        Event::GrantCreated { .. } | Event::GrantRetired { .. } | Event::GrantRevoked { .. } => {
            grant::evolve(state, event);
        }
        Event::IdentityPut { .. }
        | Event::IdentityDeleted { .. }
        | Event::IdentitiesShared { .. }
        | Event::IdentityReplicated { .. }
        | Event::IdentityMerged { .. } => identity::evolve(state, event),
        Event::IdentitiesAwaited { .. }
        | Event::IdentityStaged { .. }
        | Event::StagedIdentitiesDiscarded { .. }
        | Event::IdentitiesSwitched { .. } => identity::catch_up::evolve(state, event),
        Event::StagedIdentitiesMerged { from } => identity::apply_staged_merge(state, from),
        Event::DomainKeyAnnounced { .. }
        | Event::DomainKeyConfirmed { .. }
        | Event::DomainKeyActivated { .. }
        | Event::DomainKeyAbandoned { .. }
        | Event::SecretsResealed { .. }
        | Event::DomainKeyWithdrawn { .. }
        | Event::DomainKeyDestroyed { .. } => domain_key::evolve(state, event),
        Event::KeyStoreCreated { .. }
        | Event::KeyStoreUpdated { .. }
        | Event::KeyStoreConnectionChanged { .. }
        | Event::KeyStoreDeleted { .. }
        | Event::BackingKeyLinked { .. }
        | Event::BackingKeyCleanupQueued { .. }
        | Event::BackingKeyCleanupFinished { .. } => key_store::evolve(state, event),
    }
}

#[cfg(test)]
mod key_state_tests;
