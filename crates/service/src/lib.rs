//! Implements the KMS operations on one node of a Region, with typed requests and responses.
//!
//! A write becomes a command that contains every nondeterministic input, such as IDs and sealed key material (material
//! encrypted under the domain key, the Region's root key). The command is proposed to the Raft log, and the state
//! machine accepts or rejects it. A cryptographic operation reads a view (an immutable copy) of the state, checks the
//! request against that view, and calls `keyrum-crypto`.
//!
//! This crate knows neither HTTP nor wire names. It keeps nothing in memory that must survive a crash: only caches of
//! unsealed key material and identity secrets, spare RSA key pairs, and key usage that is not committed yet.

mod backup;
mod bulk_load;
mod clock;
mod domain_key;
mod error;
mod faults;
mod identities;
mod material;
mod multi_region;
mod operations;
mod request;
mod seed;
#[cfg(test)]
mod testing;

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_consensus::{DomainKeyProblem, Group, ReadMode};
use keyrum_crypto::{
    DomainKeyStore, DomainKeyring, MemoryDomainKeyStore, SessionTokenKey, TokenKey,
};
use keyrum_peers::faults::Faults;
use keyrum_runtime::{Span, World};
use keyrum_state::{
    Caller, CallerDetails, Command, ENFORCE_IAM, Enforcement, Event, Feature, Key, KeyRef, Refusal,
    State, decide, permit_key,
};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, Region};

pub use backup::PinnedState;
pub use clock::{CLOCK_MAX, CLOCK_STEP_WINDOW_MS, ClockAdvanced, ClockOutlook, ClockOutlookQuery};
pub use domain_key::{DomainKeyError, DomainKeyStatus, DomainKeyVersionStatus, ExportedKeys};
pub use error::ServiceError;
pub use faults::propagation::{ChannelProgress, NextMessage, Propagation, PropagationQuery};
pub use identities::{
    AccessKeyPlan, AccountPlan, CredentialError, Credentials, IamTransaction, IdentityError,
    IdentityReplication, IdentityReport, NewAccessKey, RolePlan, Secret, UserPlan,
    check_identities, is_undeclared_token, undeclared_role_of,
};
pub use keyrum_crypto::{AttestationRoots, EncryptionContext};
pub use keyrum_state::POLICY_NAME;
pub use multi_region::remote_regions::{
    DiscoveredRegions, RegionAddresses, RemoteRegionConfig, RemoteRegionLookup,
};
pub use operations::agreement::{
    DecapsulateInput, DecapsulateOutput, DeriveSharedSecretInput, DeriveSharedSecretOutput,
    EncapsulateInput, EncapsulateOutput,
};
pub use operations::algorithm::{Algorithms, DataKeySpec};
pub use operations::alias::{
    AliasEntry, AliasTarget, AliasTargetInput, DeleteAliasInput, ListAliasesInput,
};
pub use operations::caller_identity::GetCallerIdentityOutput;
pub use operations::custom_tags::MATERIAL as CUSTOM_MATERIAL_TAG;
pub use operations::data_key_pair::{GenerateDataKeyPairInput, GenerateDataKeyPairOutput};
pub use operations::encryption::{
    DecryptInput, DecryptOutput, EncryptInput, EncryptOutput, GenerateDataKeyInput,
    GenerateDataKeyOutput, GenerateRandomInput, ReEncryptInput, ReEncryptOutput,
};
pub use operations::grant::{
    CreateGrantInput, CreateGrantOutput, GrantEntry, ListGrantsInput, ListRetirableGrantsInput,
    RetireGrantInput, RevokeGrantInput,
};
pub use operations::import::{
    DeleteImportedKeyMaterialInput, GetParametersForImportInput, GetParametersForImportOutput,
    ImportKeyMaterialInput, ImportedKeyMaterialOutput,
};
pub use operations::key_store::{
    DescribeCustomKeyStoresInput, HsmClusterConfig, KeyStoreBackends, KeyStoreEntry, KeyStoreInput,
    ProxyCredential, XksProxyConfig,
};
pub use operations::last_use::GetKeyLastUsageOutput;
pub use operations::lifecycle::{
    CancelKeyDeletionOutput, CreateKeyInput, DescribeKeyInput, KeyEntry, KeyInput, ListKeysInput,
    ResourceOwner, ScheduleKeyDeletionInput, ScheduleKeyDeletionOutput, UpdateKeyDescriptionInput,
};
pub use operations::mac::{GenerateMacInput, MacOutput, VerifyMacInput};
pub use operations::metadata::{
    Expiration, KeyMetadata, KeyStoreMetadata, MultiRegionConfiguration, RelatedKey,
};
pub use operations::policy::{
    GetKeyPolicyInput, GetKeyPolicyOutput, ListKeyPoliciesInput, PutKeyPolicyInput,
};
pub use operations::public_key::{GetPublicKeyInput, GetPublicKeyOutput};
pub use operations::replica_key::{
    ReplicateKeyInput, ReplicateKeyOutput, UpdatePrimaryRegionInput,
};
pub use operations::rotation::{
    EnableKeyRotationInput, GetKeyRotationStatusOutput, ImportEntry, IncludeKeyMaterial,
    KeyMaterialState, ListKeyRotationsInput, RotateKeyOnDemandOutput, RotationEntry,
};
pub use operations::signing::{SignInput, SignOutput, VerifyInput, VerifyOutput};
pub use operations::sts::{
    AssumeRoleInput, AssumeRoleOutput, GetSessionTokenInput, StsError, TemporaryCredentials,
};
pub use operations::tag::{ListResourceTagsInput, TagResourceInput, UntagResourceInput};
pub use request::attestation::{RecipientInput, SecretOutput};
pub use request::audit_trace::{AuditTrace, AuditTraceData};
pub use request::dry_run::with_evidence;
pub use request::pagination::{Page, PageRequest};
pub use request::quota::RequestQuotas;
pub use seed::{KeySeed, RegionalSettings, RotationSeed, SeedError, check_seeds};

use faults::hold::TransientHold;
use identities::{LookupLimiter, SecretCache, UnsealedAccessKey};
use material::cache::{MATERIALS_BYTES_MAX, MATERIALS_MAX, MaterialCache};
use material::rsa_pool::KeyPairPool;
use multi_region::courier::{Couriers, DeliveryReceiver};
use operations::key_store::BackendClients;
use operations::last_use::PendingUses;
use request::policy_errors::PolicyTexts;
use request::resolve::{AccountScope, KeyAccessRequest};

/// The operator's configuration of a node's service.
#[derive(Clone, Default)]
pub struct Settings {
    /// Whether the Region's clock may be advanced. Only test clusters allow this.
    pub test_clock: bool,
    /// The minimum time that a key stays Creating or Updating, and that a custom key store stays CONNECTING or
    /// DISCONNECTING. The range is 0 to 5 minutes.
    pub hold_transient: Duration,
    /// The trusted root certificates for attestation documents.
    pub attestation_roots: Arc<AttestationRoots>,
    /// Whether the tags of a CreateKey request can choose the key's ID and material, as in LocalStack. Only test
    /// clusters allow this.
    pub custom_tags: bool,
    /// The Region that manages the identities, if the state does not name one yet. `None` means this node's Region.
    pub identity_home: Option<Region>,
    /// Whether the Region was added to an existing cluster, so that it must wait for that cluster's identities.
    pub is_added_region: bool,
    /// Whether the topology names an identity file, so that a new Region must wait for its identities.
    pub has_identity_file: bool,
    /// The accounts in which no user or role falls back to the root user.
    pub enforcement: Enforcement,
    /// The limits on each account's requests per second. `None` means no limits.
    pub request_quotas: Option<Arc<RequestQuotas>>,
    /// The storage for the versions of the domain key. `None` keeps them in memory.
    pub domain_keys: Option<Arc<dyn DomainKeyStore>>,
    /// The locations of the HSM clusters and XKS proxies that back custom key stores.
    pub key_stores: Arc<KeyStoreBackends>,
    /// The node's injected faults. Only test clusters have them.
    pub faults: Option<Arc<Faults>>,
}

/// The per-request data that every operation needs, such as the caller and the read mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestContext {
    /// The authenticated caller.
    pub caller: Caller,
    /// How recent the state that the request reads must be.
    pub mode: ReadMode,
    /// The request ID, as the bytes of a UUID. A key's last-use record refers to it.
    pub request_id: [u8; 16],
    /// Collects details for the request's audit record.
    pub trace: AuditTrace,
    /// Whether the request is only evaluated, not executed. A dry run changes nothing, contacts nothing outside the
    /// Region, and returns [`ServiceError::DryRun`] at the point where it would do either.
    pub dry_run: bool,
}

/// The KMS operations of one node. This is a cheap handle: all clones share the same data.
#[derive(Clone)]
pub struct Service {
    inner: Arc<Inner>,
}

/// The data that all clones of a [`Service`] share.
struct Inner {
    group: Group,
    keyring: DomainKeyring,
    domain_keys: Arc<dyn DomainKeyStore>,
    /// The current problem with this node's domain key, if any.
    domain_key_problem: Mutex<Option<DomainKeyProblem>>,
    /// Authenticates tokens that callers hand back, such as pagination markers.
    token_key: TokenKey,
    world: World,
    settings: Settings,
    materials: MaterialCache,
    /// The shared data of the tasks that deliver messages to other Regions.
    couriers: Couriers,
    /// Whether the Region has the identities that it needs to authorize requests; see `request::admission`.
    is_admitted: AtomicBool,
    /// The last absence after which this node has received the identities that it missed; see `identities::fallback`.
    caught_up_after: tokio::sync::watch::Sender<u64>,
    backups: backup::Backups,
    pending_uses: PendingUses,
    /// Implements [`Settings::hold_transient`].
    hold: TransientHold,
    /// Held while this node runs due deletions, expirations and rotations.
    due_work_lock: tokio::sync::Mutex<()>,
    key_pairs: Arc<KeyPairPool>,
    access_key_lookups: LookupLimiter,
    /// Held while an IAM request is repeated after a conflict.
    iam_retry_lock: tokio::sync::Mutex<()>,
    /// How many identities of the latest identity plan this node has processed.
    applied_identities: AtomicUsize,
    access_keys: SecretCache<UnsealedAccessKey>,
    session_keys: SecretCache<SessionTokenKey>,
    backend_clients: BackendClients,
}

impl Service {
    /// Creates the service for a node in a single-Region cluster. `keyring` holds the Region's domain key, and `world`
    /// supplies the clock, randomness and task spawning.
    pub fn new(group: Group, keyring: DomainKeyring, world: World, settings: Settings) -> Self {
        Self::build(group, keyring, None, world, settings)
    }

    /// Creates the service for a node in a cluster of several Regions, which send key material to each other.
    pub fn new_multi_region(
        group: Group,
        keyring: DomainKeyring,
        remote_regions: RemoteRegionConfig,
        world: World,
        settings: Settings,
    ) -> Self {
        Self::build(group, keyring, Some(remote_regions), world, settings)
    }

    fn build(
        group: Group,
        keyring: DomainKeyring,
        remote_regions: Option<RemoteRegionConfig>,
        world: World,
        settings: Settings,
    ) -> Self {
        // Only a test cluster's clock may jump far ahead.
        if !settings.test_clock {
            group.guard_clock();
        }
        let keys = settings.domain_keys.clone();
        let inner = Arc::new(Inner {
            domain_keys: keys
                .unwrap_or_else(|| Arc::new(MemoryDomainKeyStore::from_keyring(&keyring))),
            domain_key_problem: Mutex::default(),
            token_key: keyring.token_key(),
            group,
            keyring,
            world,
            hold: TransientHold::new(settings.hold_transient),
            settings,
            materials: MaterialCache::new(MATERIALS_MAX, MATERIALS_BYTES_MAX),
            couriers: Couriers::new(remote_regions),
            is_admitted: AtomicBool::new(true),
            caught_up_after: tokio::sync::watch::Sender::new(identities::fallback::FIRST_ABSENCE),
            backups: backup::Backups::default(),
            pending_uses: PendingUses::default(),
            due_work_lock: tokio::sync::Mutex::default(),
            key_pairs: KeyPairPool::shared(),
            access_key_lookups: LookupLimiter::default(),
            iam_retry_lock: tokio::sync::Mutex::default(),
            applied_identities: AtomicUsize::new(0),
            access_keys: SecretCache::default(),
            session_keys: SecretCache::default(),
            backend_clients: BackendClients::default(),
        });
        let receiver = DeliveryReceiver(Arc::downgrade(&inner));
        inner.group.set_receiver(Arc::new(receiver));
        Self { inner }
    }

    /// Returns the Region that this node belongs to.
    pub fn region(&self) -> &Region {
        self.inner.group.region()
    }

    /// Returns whether LocalStack's tags choose a new key's ID and material.
    pub fn has_custom_tags(&self) -> bool {
        self.inner.settings.custom_tags
    }

    /// Returns the Region's Raft group, for administration.
    pub fn group(&self) -> &Group {
        &self.inner.group
    }

    /// Drops this handle, and returns a function that tells whether all other handles have been dropped too. From then
    /// on, no request or task of this service can use its Raft group.
    pub fn into_drop_check(self) -> impl Fn() -> bool + Send + Sync + 'static {
        let inner = Arc::downgrade(&self.inner);
        move || inner.strong_count() == 0
    }

    /// Runs `work` on this node's latest applied state. It runs on a blocking thread, so slow work does not delay
    /// requests.
    pub async fn inspect_state<T: Send + 'static>(
        &self,
        work: impl FnOnce(&State) -> T + Send + 'static,
    ) -> T {
        let state = self.inner.group.state();
        self.inner.world.blocking.run(move || work(&state)).await
    }

    fn token_key(&self) -> &TokenKey {
        &self.inner.token_key
    }

    /// Returns a view of the state in the request's read mode.
    async fn read(&self, ctx: &RequestContext) -> Result<Arc<State>, ServiceError> {
        self.read_with_mode(ctx, ctx.mode).await
    }

    /// Returns a view of the state that is as recent as `mode` requires.
    ///
    /// The caller was authenticated against this node's applied state, which may be stale, so the credentials are
    /// checked again against the view. That check is skipped for eventual reads and under the `lag` fault, where the
    /// view is no newer and [`Self::check_caller`] has made it.
    async fn read_with_mode(
        &self,
        ctx: &RequestContext,
        mode: ReadMode,
    ) -> Result<Arc<State>, ServiceError> {
        if let Some(state) = self.lagging_state(mode) {
            return Ok(state);
        }
        let span = Span::begin("read");
        let state = self.inner.group.read(mode).await?;
        drop(span);
        if mode == ReadMode::Eventual || state.credentials_are_valid(&ctx.caller) {
            Ok(state)
        } else {
            Err(Refusal::CredentialsInvalid.into())
        }
    }

    /// Returns a view of the state for a request that may include grant tokens.
    ///
    /// A grant token refers to a grant that this node may not have applied yet, so any token makes the read
    /// linearizable.
    async fn read_with_grant_tokens(
        &self,
        ctx: &RequestContext,
        grant_tokens: &[String],
    ) -> Result<Arc<State>, ServiceError> {
        let mode = if grant_tokens.is_empty() {
            ctx.mode
        } else {
            ReadMode::Linearizable
        };
        self.read_with_mode(ctx, mode).await
    }

    /// Proposes a caller's command, and returns the events that it caused.
    async fn propose(
        &self,
        ctx: &RequestContext,
        command: Command,
    ) -> Result<Vec<Event>, ServiceError> {
        Ok(self.propose_with_index(ctx, command).await?.1)
    }

    /// Proposes a caller's command, and returns its log index and the events that it caused.
    async fn propose_with_index(
        &self,
        ctx: &RequestContext,
        command: Command,
    ) -> Result<(LogIndex, Vec<Event>), ServiceError> {
        if ctx.dry_run {
            return Err(self.dry_run_on_latest(ctx, &command).await);
        }
        if self.enforcement() == Enforcement::AllAccounts {
            Box::pin(self.require_feature(Feature::Enforcement)).await?;
        }
        let caller = self.caller_for_log(ctx);
        if let Some(stale) = self.stale_state(ctx.mode) {
            Box::pin(self.check_visible(&stale, &caller, &command)).await?;
        }
        if planted::is(Bug::AuthorizeBeforeDecide) {
            self.authorize_locally(&caller, &command)?;
        }
        let has_audit_details = caller.details.audit.is_some();
        let (index, events) = self.propose_for(Some(caller), command).await?;
        if has_audit_details && !events.is_empty() {
            ctx.trace.record_log_index(index);
        }
        Ok((index, events))
    }

    /// Rejects a caller who is not authorized according to this node's possibly stale state. Only the planted bug
    /// `AuthorizeBeforeDecide`, a deliberate defect that tests can enable, relies on this check.
    fn authorize_locally(&self, caller: &Caller, command: &Command) -> Result<(), ServiceError> {
        let (state, now) = (self.inner.group.state(), self.inner.world.clock.now());
        match planted::without(|| decide(&state, Some(caller), now, command)) {
            Err(refusal @ Refusal::NotAuthorized(_)) => Err(ServiceError::Refused(refusal)),
            _ => Ok(()),
        }
    }

    /// Returns the caller in the form that can be written to the log at the current feature level, the version of the
    /// state machine rules that all nodes support.
    fn caller_for_log(&self, ctx: &RequestContext) -> Caller {
        let mut caller = ctx.caller.clone();
        if !self.inner.group.state().has(Feature::CallerDetails) {
            // Some nodes may run an older binary that cannot decode the details.
            caller.details = CallerDetails::default();
        }
        if self.enforcement() == Enforcement::AllAccounts {
            caller.conditions.insert(ENFORCE_IAM.to_owned(), Vec::new());
        }
        caller
    }

    /// Proposes a command that has no caller, because the Region itself issues it.
    async fn propose_as_region(&self, command: Command) -> Result<Vec<Event>, ServiceError> {
        Ok(self.propose_for(None, command).await?.1)
    }

    /// Proposes a command. If it is rejected because its secrets are sealed under a retired domain key version, reseals
    /// them and proposes it once more.
    async fn propose_for(
        &self,
        caller: Option<Caller>,
        command: Command,
    ) -> Result<(LogIndex, Vec<Event>), ServiceError> {
        let group = &self.inner.group;
        let now = self.inner.world.clock.now();
        // During a domain key rotation, a secret that was sealed a moment ago may be rejected. Keep a copy of the
        // command for a retry if it contains secrets and the domain key has ever been rotated.
        let state = group.state();
        let has_rotated = state.domain_key_versions().next().is_some();
        let may_need_resealing = has_rotated && command.sealed_secrets().next().is_some();
        // A secret would be lost if this node's copy of the domain key differs from the one that the log records.
        if may_need_resealing && let Some(version) = self.mismatched_active_version(&state) {
            let active_version = state.active_domain_key_version();
            return Err(Refusal::DomainKeyRetired {
                version,
                active_version,
            }
            .into());
        }
        drop(state);
        let retry = may_need_resealing.then(|| (caller.clone(), command.clone()));
        // Keep the command's policies, so that an error can point to a position in them.
        let policies = PolicyTexts::of(&command);
        let mut applied = group.propose(caller, now, command).await?;
        if let (
            Err(Refusal::DomainKeyRetired { active_version, .. }),
            Some((caller, mut command)),
        ) = (&applied.outcome, retry)
        {
            let account = caller.as_ref().map(|caller| caller.account);
            if self
                .reseal_command(&mut command, account, *active_version)
                .await
            {
                applied = group.propose(caller, now, command).await?;
            }
        }
        match applied.outcome {
            Ok(events) => Ok((applied.index, events)),
            Err(Refusal::OutcomeUnknown) => Err(ServiceError::OutcomeUnknown),
            Err(refusal) => Err(ServiceError::Refused(policies.locate(refusal))),
        }
    }

    fn resolve_key_id(
        &self,
        ctx: &RequestContext,
        key_id: &str,
        accounts: AccountScope,
    ) -> Result<KeyRef, ServiceError> {
        request::resolve::key_id_or_arn(self.region(), ctx.caller.account, key_id, accounts)
    }

    /// Authorizes access to a key that is named by ID or ARN, and passes the key to `use_key`.
    async fn with_key<T>(
        &self,
        ctx: &RequestContext,
        accounts: AccountScope,
        access: KeyAccessRequest<'_>,
        use_key: impl FnOnce(&Key) -> Result<T, ServiceError>,
    ) -> Result<T, ServiceError> {
        let key = self.resolve_key_id(ctx, access.key_id, accounts)?;
        let state = self.read(ctx).await?;
        use_key(permit_key(&state, &ctx.caller, key, access.action, &access)?.key())
    }
}
