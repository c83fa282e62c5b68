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
mod command;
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
mod records;
pub mod recovery;
mod refusal;
mod replay;
mod state;

use keyrum_types::{KeySpec, KeyUsage, UnixMillis};
use serde::{Deserialize, Serialize};

pub use authorization::access::{Permitted, cross_account_denial, permit_account, permit_key};
pub use authorization::condition_keys::{
    NoConditions, RequestConditions, encryption_context_values, global_condition_values,
};
pub use authorization::fallback::{ClaimedName, Enforcement, NoFallback};
pub use authorization::resolved_caller::ResolvedCaller;
pub use clock::CLOCK_JUMP_MAX_MS;
pub use command::{Command, DueRotation, Proposal, RequestId};
pub use dedup::{NODES_MAX, OUTCOMES_PER_NODE_BYTES_MAX, REQUESTS_PER_NODE_MAX, WINDOWS_MAX};
pub use digest::Digest;
pub use domain_key::sealed_secrets::{SealedSecrets, SecretBinding};
pub use domain_key::{FIRST_DOMAIN_KEY_VERSION, IMPORT_TOKEN_GRACE_MS, RESEALED_MAX};
pub use event::{Event, FamilyChange};
pub use feature_level::RESEND_KEYS_MAX;
pub use identity::{
    ACCESS_KEYS_MAX, ACCOUNTS_MAX, AwsPolicy, BOUNDARY_CHARS_MAX, DELETED_IDENTITIES_MAX,
    POLICIES_CHARS_MAX, POLICY_VERSIONS_MAX, ROLES_PER_ACCOUNT_MAX, SESSION_KEYS_MAX,
    SESSION_SECONDS_MAX, SESSION_SECONDS_MIN, TRUST_CHARS_MAX, USERS_PER_ACCOUNT_MAX, aws_policies,
    policy_length,
};
pub use operations::alias::ALIASES_PER_KEY_MAX;
pub use operations::grant::{GRANTS_PER_KEY_MAX, grant_operations_for};
pub use operations::import::{
    EXPIRY_DAYS_MAX, check_external_origin, check_import, check_import_parameters,
};
pub use operations::key_store::{BACKING_KEYS_MAX, KEY_STORES_MAX};
pub use operations::last_use::KEY_USES_MAX;
pub use operations::lifecycle::{
    KEYS_PER_ACCOUNT_MAX, TICK_ALIASES_MAX, TICK_GRANTS_MAX, TICK_KEYS_MAX,
};
pub use operations::policy::POLICY_BYTES_MAX;
pub use operations::rotation::{ON_DEMAND_ROTATIONS_MAX, ROTATE_KEYS_MAX};
pub use operations::tag::TAGS_PER_KEY_MAX;
pub use records::caller::{
    AuditDetails, Caller, CallerDetails, ENFORCE_IAM, SEED_FILE, SOURCE_IDENTITY, TRANSITIVE_TAGS,
    UNDECLARED_ROLE,
};
pub use records::channel::Channel;
pub use records::domain_key::{
    DomainKeyConfirmation, DomainKeyStage, DomainKeyVersion, ResealedSecrets, SecretLocation,
};
pub use records::family::{
    AwaitedImport, Family, FamilyRecord, Message, ReplicaSettings, RosterEntry, SharedImports,
    SharedRotation, Stamp, Transition,
};
pub use records::feature_level::{FEATURE_LEVEL_SUPPORTED, Feature};
pub use records::grant::{Grant, GrantConstraints, GrantPrincipal, GrantTerms};
pub use records::identity::{
    AccessKey, Account, Identity, IdentityName, IdentityRecord, IdentityReplicationState,
    IdentityUpdate, Role, SessionKey, User, access_key_secret_name, session_key_secret_name,
};
pub use records::import::{ImportDetails, ImportTerms, Imports};
pub use records::key::{Alias, Deletion, Key, KeyRef, MaterialVersion};
pub use records::key_store::{
    BackingKeyLink, CloudHsmBackend, KeyStore, KeyStoreBackend, KeyStoreChanges,
    KeyStoreConnection, KeyStoreRef, VpcService, XksProxyBackend, key_store_secret_name,
};
pub use records::last_use::{KeyUse, LastUse};
pub use records::managed_policy::{IamSettings, ManagedPolicy, PolicyArn, PolicyVersion};
pub use records::rotation::{AutomaticRotation, CompletedRotation, PendingRotation, Rotation};
pub use records::stored_policy::{POLICY_NAME, StoredPolicy};
pub use refusal::Refusal;
pub use replay::{Replay, ReplayDigests, ReplayError};
pub use state::State;
pub use state::identities::AccessKeyOwner;

use authorization::access::{Call, require_caller, require_internal};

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
    if let Some(outcome) = dedup::lookup(state, proposal.request) {
        return Applied {
            outcome,
            repeated: true,
        };
    }
    let outcome = clock::check_timestamp(state, proposal).and_then(|()| {
        // The clock advances even if the command is rejected. Advancing it first is safe, because no decision depends
        // on its previous value.
        clock::follow_proposal(state, proposal);
        execute(state, proposal)
    });
    if !matches!(outcome, Err(Refusal::ClockUnconfirmed { .. })) {
        dedup::record(state, proposal.request, &outcome);
    }
    Applied {
        outcome,
        repeated: false,
    }
}

/// Decides a proposal's command and, unless the command is rejected, applies its events.
fn execute(state: &mut State, proposal: &Proposal) -> Outcome {
    let (caller, now) = (proposal.caller.as_ref(), proposal.now);
    // Each message must see the effects of the previous one, so `deliver` applies events as it decides them.
    if let Command::Deliver {
        from,
        after,
        messages,
    } = &proposal.command
    {
        require_internal(caller, proposal.command.name())?;
        domain_key::require_active_version(state, &proposal.command)?;
        let at = state.region_time(now);
        return messaging::channel::deliver(state, from, *after, messages, at);
    }
    apply_command(state, caller, now, &proposal.command)
}

/// Decides a command and applies its events, without deduplicating the request or advancing the clock.
///
/// Use this on a copy of the state, for example to learn whether any command of a batch would be rejected before
/// proposing the first one.
pub fn apply_command(
    state: &mut State,
    caller: Option<&Caller>,
    now: UnixMillis,
    command: &Command,
) -> Outcome {
    let events = decide(state, caller, now, command)?;
    events.iter().for_each(|event| evolve(state, event));
    Ok(events)
}

/// Returns the events that a command would cause, or the reason to reject it. Does not modify the state.
///
/// `now` is the time on the proposer's system clock. Only [`apply`] checks whether that time is too far ahead of the
/// Region's clock, so a node can call this function in advance on a slightly stale state.
pub fn decide(
    state: &State,
    caller: Option<&Caller>,
    now: UnixMillis,
    command: &Command,
) -> Outcome {
    let at = state.region_time(now);
    let action = command.name();
    domain_key::require_active_version(state, command)?;
    // Builds the context of an API command. This fails if the command has no caller, if the caller's credentials have
    // been revoked (checked from `Feature::CredentialRecheck` on), or if an operator is removing this Region.
    let api_call = || {
        let caller = require_caller(caller, action)?;
        if state.has(Feature::CredentialRecheck) && !state.credentials_are_valid(caller) {
            return Err(Refusal::CredentialsInvalid);
        }
        recovery::require_not_removed(state, state.region())?;
        Ok(Call {
            state,
            caller,
            command,
            at,
        })
    };
    match command {
        Command::CreateKey {
            key,
            spec,
            usage,
            origin,
            description,
            policy,
            bypass_lockout_check,
            tags,
            material,
        } => operations::lifecycle::create(
            api_call()?,
            operations::lifecycle::NewKey {
                id: *key,
                spec: *spec,
                usage: *usage,
                origin: *origin,
                description,
                policy: policy.as_deref(),
                bypass_lockout_check: *bypass_lockout_check,
                tags,
                material: material.as_ref(),
            },
        ),
        Command::EnableKey { key } => operations::lifecycle::enable(&api_call()?.permit_key(*key)?),
        Command::DisableKey { key } => {
            operations::lifecycle::disable(&api_call()?.permit_key(*key)?)
        }
        Command::ScheduleKeyDeletion { key, wait } => operations::lifecycle::schedule_deletion(
            state,
            &api_call()?.permit_key(*key)?,
            *wait,
            at,
        ),
        Command::CancelKeyDeletion { key } => {
            operations::lifecycle::cancel_deletion(state, &api_call()?.permit_key(*key)?)
        }
        Command::UpdateKeyDescription { key, description } => {
            operations::metadata::update_description(&api_call()?.permit_key(*key)?, description)
        }
        Command::CreateAlias { alias, target } => {
            operations::alias::create(api_call()?, alias, *target)
        }
        Command::UpdateAlias { alias, target } => {
            operations::alias::update(api_call()?, alias, *target)
        }
        Command::DeleteAlias { alias } => operations::alias::delete(api_call()?, alias),
        Command::TagResource { key, tags } => {
            operations::tag::tag(&api_call()?.permit_key(*key)?, tags)
        }
        Command::UntagResource { key, tag_keys } => {
            operations::tag::untag(&api_call()?.permit_key(*key)?, tag_keys)
        }
        Command::PutKeyPolicy {
            key,
            policy,
            bypass_lockout_check,
        } => operations::policy::put(api_call()?, *key, policy, *bypass_lockout_check),
        Command::Tick => {
            require_internal(caller, action)?;
            operations::lifecycle::tick(state, at)
        }
        Command::AdvanceClock { by_ms } => {
            require_internal(caller, action)?;
            clock::advance(*by_ms)
        }
        Command::ConfirmClock { clocks, voters } => {
            require_internal(caller, action)?;
            clock::confirm(state, now, clocks, *voters)
        }
        Command::RaiseFeatureLevel { level } => {
            require_internal(caller, action)?;
            feature_level::raise(state, *level)
        }
        Command::EnableKeyRotation { key, period } => {
            operations::rotation::enable(state, &api_call()?.permit_key(*key)?, *period, at)
        }
        Command::DisableKeyRotation { key } => {
            operations::rotation::disable(state, &api_call()?.permit_key(*key)?)
        }
        Command::RotateKeyOnDemand { key, material } => operations::rotation::rotate_on_demand(
            state,
            &api_call()?.permit_key(*key)?,
            material,
            at,
        ),
        Command::RotateKeys { rotations } => {
            require_internal(caller, action)?;
            operations::rotation::rotate_due(state, rotations, at)
        }
        Command::ReplicateKey {
            key,
            region,
            description,
            policy,
            bypass_lockout_check,
            tags,
        } => {
            let new = operations::replica_key::NewReplica {
                region,
                description,
                policy: policy.as_deref(),
                bypass_lockout_check: *bypass_lockout_check,
                tags,
            };
            operations::replica_key::replicate(&api_call()?, *key, &new)
        }
        Command::UpdatePrimaryRegion { key, to } => {
            operations::replica_key::request_move(&api_call()?, *key, to)
        }
        Command::Deliver {
            from,
            after,
            messages,
        } => {
            require_internal(caller, action)?;
            messaging::channel::deliver(&mut state.clone(), from, *after, messages, at)
        }
        Command::Delivered { to, through } => {
            require_internal(caller, action)?;
            messaging::channel::mark_delivered(state, to, *through)
        }
        Command::DeferMessages { to, numbers } => {
            require_internal(caller, action)?;
            messaging::channel::defer(state, to, numbers)
        }
        Command::ResumeChannel {
            with,
            received,
            acknowledged,
        } => {
            require_internal(caller, action)?;
            messaging::channel::resume_channel(state, with, *received, *acknowledged)
        }
        Command::ResendKeys { to, keys } => {
            require_internal(caller, action)?;
            multi_region::resend_keys(state, to, keys)
        }
        Command::Recover { step } => {
            require_internal(caller, action)?;
            recovery::decide(state, step, at)
        }
        Command::RecordKeyUses { uses } => {
            require_internal(caller, action)?;
            operations::last_use::record(state, uses)
        }
        Command::ImportKeyMaterial {
            key,
            material,
            terms,
        } => operations::import::import(state, &api_call()?.permit_key(*key)?, material, terms, at),
        Command::DeleteImportedKeyMaterial { key, material } => {
            operations::import::delete(state, &api_call()?.permit_key(*key)?, *material)
        }
        Command::CreateManagedKey {
            alias,
            key,
            description,
            policy,
            material,
        } => {
            let new = operations::managed_key::NewManagedKey {
                alias,
                id: *key,
                description,
                policy,
                material,
            };
            operations::managed_key::create(api_call()?, new)
        }
        Command::SeedKey {
            key,
            spec,
            usage,
            origin,
            description,
            policy,
            tags,
            materials,
            rotation,
        } => {
            require_internal(caller, action)?;
            let seed = operations::seed::Seed {
                key: *key,
                spec: *spec,
                usage: *usage,
                origin: *origin,
                description,
                policy: policy.as_deref(),
                tags,
                materials,
                rotation: *rotation,
            };
            operations::seed::create(state, &seed, at)
        }
        Command::CreateGrant { key, grant, terms } => {
            operations::grant::create(&api_call()?, *key, *grant, terms)
        }
        Command::RetireGrant { key, grant } => {
            operations::grant::retire(&api_call()?, *key, *grant)
        }
        Command::RevokeGrant { key, grant } => {
            operations::grant::revoke(state, &api_call()?.permit_key(*key)?, *grant)
        }
        Command::PutIdentity { identity, expected } => {
            require_internal(caller, action)?;
            identity::put(state, identity, *expected, at)
        }
        Command::DeleteIdentity { name, expected } => {
            require_internal(caller, action)?;
            identity::delete(state, name, *expected)
        }
        Command::ChangeIdentities {
            based_on,
            delete,
            put,
        } => {
            require_internal(caller, action)?;
            identity::change(state, based_on, delete.as_ref(), put.as_ref())
        }
        Command::ShareIdentities { with } => {
            require_internal(caller, action)?;
            identity::share(state, with)
        }
        Command::AnnounceDomainKey {
            version,
            fingerprint,
            first,
        } => {
            require_internal(caller, action)?;
            domain_key::announce(state, *version, *fingerprint, *first)
        }
        Command::ConfirmDomainKey {
            version,
            fingerprint,
            node,
            confirmation,
        } => {
            require_internal(caller, action)?;
            domain_key::confirm(state, *version, *fingerprint, *node, *confirmation)
        }
        Command::ActivateDomainKey { version, members } => {
            require_internal(caller, action)?;
            domain_key::activate(state, *version, members, at)
        }
        Command::AbandonDomainKey { version } => {
            require_internal(caller, action)?;
            domain_key::abandon(state, *version)
        }
        Command::ResealSecrets { resealed } => {
            require_internal(caller, action)?;
            domain_key::reseal(state, resealed)
        }
        Command::WithdrawDomainKey { version } => {
            require_internal(caller, action)?;
            domain_key::withdraw(state, *version, at)
        }
        Command::DestroyDomainKey { version, members } => {
            require_internal(caller, action)?;
            domain_key::destroy(state, *version, members)
        }
        Command::CreateCustomKeyStore {
            store,
            name,
            backend,
        } => operations::key_store::create(api_call()?, *store, name, backend),
        Command::UpdateCustomKeyStore { store, changes } => {
            operations::key_store::update(api_call()?, *store, changes)
        }
        Command::DeleteCustomKeyStore { store } => {
            operations::key_store::delete(api_call()?, *store)
        }
        Command::ConnectCustomKeyStore {
            store,
            next_password,
        } => operations::key_store::connect(api_call()?, *store, next_password.as_ref()),
        Command::DisconnectCustomKeyStore { store } => {
            operations::key_store::disconnect(api_call()?, *store)
        }
        Command::FinishKeyStoreAttempt {
            store,
            attempt,
            failure,
        } => {
            require_internal(caller, action)?;
            operations::key_store::record_attempt_result(state, *store, *attempt, *failure)
        }
        Command::CreateKeyInStore {
            key,
            origin,
            description,
            policy,
            bypass_lockout_check,
            tags,
            material,
            store,
            external,
        } => {
            let new = operations::lifecycle::NewKey {
                id: *key,
                spec: KeySpec::SymmetricDefault,
                usage: KeyUsage::EncryptDecrypt,
                origin: *origin,
                description,
                policy: policy.as_deref(),
                bypass_lockout_check: *bypass_lockout_check,
                tags,
                material: Some(material),
            };
            operations::key_store::create_key(api_call()?, new, *store, external.as_deref())
        }
        Command::FinishBackingKeyCleanup { ended } => {
            require_internal(caller, action)?;
            operations::key_store::finish_backing_key_cleanup(state, ended)
        }
    }
}

/// Applies one event to the state. This cannot fail, because [`decide`] has already checked everything.
fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::KeyCreated { .. }
        | Event::KeyEnabled { .. }
        | Event::KeyDisabled { .. }
        | Event::KeyDeletionScheduled { .. }
        | Event::KeyDeletionCanceled { .. }
        | Event::KeyDeleted { .. } => operations::lifecycle::evolve(state, event),
        Event::KeyDescriptionUpdated { key, description } => {
            operations::metadata::set_description(state, *key, description);
        }
        Event::AliasCreated { .. } | Event::AliasUpdated { .. } | Event::AliasDeleted { .. } => {
            operations::alias::evolve(state, event);
        }
        Event::KeyTagged { key, tags } => operations::tag::add_tags(state, *key, tags),
        Event::KeyUntagged { key, tag_keys } => operations::tag::remove_tags(state, *key, tag_keys),
        Event::KeyPolicyPut { key, policy } => operations::policy::set_policy(state, *key, policy),
        Event::ClockAdvanced { by_ms } => clock::add_offset(state, *by_ms),
        Event::ClockConfirmed { now } => clock::advance_base(state, *now),
        Event::FeatureLevelRaised { level } => feature_level::set_level(state, *level),
        Event::KeyRotationEnabled { .. }
        | Event::KeyRotationDisabled { .. }
        | Event::KeyRotated { .. }
        | Event::KeyRotationStarted { .. } => operations::rotation::evolve(state, event),
        Event::KeyReplicated { .. }
        | Event::FamilyChanged { .. }
        | Event::MessagesSent { .. }
        | Event::MaterialsMerged { .. } => {
            multi_region::evolve_family(state, event);
        }
        Event::MessageApplied { .. }
        | Event::MessagesDelivered { .. }
        | Event::ChannelResumed { .. } => {
            messaging::channel::evolve_channel(state, event);
        }
        Event::RegionRemoved { .. }
        | Event::IdentitiesMoved { .. }
        | Event::DrainCanceled
        | Event::LogLossRecorded { .. }
        | Event::JoinCompleted => recovery::evolve(state, event),
        Event::KeyUsesRecorded { uses } => operations::last_use::store_uses(state, uses),
        Event::KeyMaterialImported { .. }
        | Event::KeyMaterialDeleted { .. }
        | Event::KeyMaterialExpired { .. }
        | Event::ImportsShared { .. } => operations::import::evolve(state, event),
        Event::GrantCreated { .. } | Event::GrantRetired { .. } | Event::GrantRevoked { .. } => {
            operations::grant::evolve(state, event);
        }
        Event::IdentityPut { .. }
        | Event::IdentityDeleted { .. }
        | Event::IdentitiesShared { .. }
        | Event::IdentityReplicated { .. }
        | Event::IdentityMerged { .. } => identity::evolve(state, event),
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
        | Event::BackingKeyCleanupFinished { .. } => operations::key_store::evolve(state, event),
    }
}

#[cfg(test)]
mod key_state_tests;
