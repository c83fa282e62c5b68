//! Implements the KMS operations on one node of a Region, with typed requests and responses.
//!
//! A write becomes a command that contains every nondeterministic input, such as IDs and sealed key material (material
//! encrypted under the domain key, the Region's root key). The command is proposed to the Raft log, and the state
//! machine accepts or rejects it. A cryptographic operation reads a view (an immutable copy) of the state, checks the
//! request against that view, and calls `keyrum-crypto`.
//!
//! This crate knows neither HTTP nor wire names. It keeps nothing in memory that must survive a crash: only caches of
//! unsealed key material and identity secrets, spare RSA key pairs, and key usage that is not committed yet.

pub mod baseline;
mod bulk_load;
mod clock;
mod domain_key;
mod error;
mod faults;
mod identities;
mod key_stores;
mod log;
mod multi_region;
mod operations;
mod request;
mod secrets;
mod seed;
#[cfg(test)]
mod testing;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::{Group, ReadMode};
use keyrum_crypto::{DomainKeyStore, DomainKeyring};
use keyrum_peers::faults::Faults;
use keyrum_runtime::World;
use keyrum_state::{Caller, Enforcement, IdentityName, Key, KeyRef, State, permit_key};
use keyrum_types::Region;

pub use clock::{CLOCK_MAX, CLOCK_STEP_WINDOW_MS, ClockAdvanced, ClockOutlook, ClockOutlookQuery};
pub use domain_key::{DomainKeyError, DomainKeyStatus, DomainKeyVersionStatus};
pub use error::ServiceError;
pub use faults::propagation::{ChannelProgress, NextMessage, Propagation, PropagationQuery};
pub use identities::{
    AccessKeyPlan, AccountPlan, CredentialError, Credentials, IamTransaction, IdentityError, IdentityFileLocation,
    IdentityFileStart, IdentityReplication, IdentityReport, NewAccessKey, RolePlan, Secret, UserPlan, check_identities,
    declared_resource, is_issued_token, open_doubts, undeclared_role_of,
};
pub use key_stores::backend::{HsmClusterConfig, KeyStoreBackends, XksProxyConfig};
pub use keyrum_crypto::{AttestationError, AttestationRoots, EncryptionContext};
pub use keyrum_state::POLICY_NAME;
pub use multi_region::backup::PinnedState;
pub use multi_region::remote_regions::{DiscoveredRegions, RegionAddresses, RemoteRegionConfig, RemoteRegionLookup};
pub use operations::agreement::{
    DecapsulateInput, DecapsulateOutput, DeriveSharedSecretInput, DeriveSharedSecretOutput, EncapsulateInput,
    EncapsulateOutput,
};
pub use operations::algorithm::{Algorithms, DataKeySpec};
pub use operations::alias::{AliasEntry, AliasTarget, AliasTargetInput, DeleteAliasInput, ListAliasesInput};
pub use operations::caller_identity::GetCallerIdentityOutput;
pub use operations::custom_tags::MATERIAL as CUSTOM_MATERIAL_TAG;
pub use operations::data_key_pair::{GenerateDataKeyPairInput, GenerateDataKeyPairOutput};
pub use operations::encryption::{
    DecryptInput, DecryptOutput, EncryptInput, EncryptOutput, GenerateDataKeyInput, GenerateDataKeyOutput,
    GenerateRandomInput, ReEncryptInput, ReEncryptOutput,
};
pub use operations::grant::{
    CreateGrantInput, CreateGrantOutput, GrantEntry, ListGrantsInput, ListRetirableGrantsInput, RetireGrantInput,
    RevokeGrantInput,
};
pub use operations::import::{
    DeleteImportedKeyMaterialInput, GetParametersForImportInput, GetParametersForImportOutput, ImportKeyMaterialInput,
    ImportedKeyMaterialOutput,
};
pub use operations::key_store::{DescribeCustomKeyStoresInput, KeyStoreEntry, KeyStoreInput, ProxyCredential};
pub use operations::key_use_checks::check_state;
pub use operations::last_use::GetKeyLastUsageOutput;
pub use operations::lifecycle::{
    CancelKeyDeletionOutput, CreateKeyInput, DescribeKeyInput, KeyEntry, KeyInput, ListKeysInput, ResourceOwner,
    ScheduleKeyDeletionInput, ScheduleKeyDeletionOutput, UpdateKeyDescriptionInput,
};
pub use operations::mac::{GenerateMacInput, MacOutput, VerifyMacInput};
pub use operations::metadata::{Expiration, KeyMetadata, KeyStoreMetadata, MultiRegionConfiguration, RelatedKey};
pub use operations::policy::{GetKeyPolicyInput, GetKeyPolicyOutput, ListKeyPoliciesInput, PutKeyPolicyInput};
pub use operations::public_key::{GetPublicKeyInput, GetPublicKeyOutput};
pub use operations::replica_key::{ReplicateKeyInput, ReplicateKeyOutput, UpdatePrimaryRegionInput};
pub use operations::rotation::{
    EnableKeyRotationInput, GetKeyRotationStatusOutput, ImportEntry, IncludeKeyMaterial, KeyMaterialState,
    ListKeyRotationsInput, RotateKeyOnDemandOutput, RotationEntry,
};
pub use operations::signing::{SignInput, SignOutput, VerifyInput, VerifyOutput};
pub use operations::sts::{
    Applicant, AssumeRoleInput, AssumeRoleOutput, GetSessionTokenInput, SelectedRole, StsError, TemporaryCredentials,
    WebIdentityClaims, is_unverified_token,
};
pub use operations::tag::{ListResourceTagsInput, TagResourceInput, UntagResourceInput};
pub use operations::tagging::{TagFilter, TaggedKeysInput};
pub use request::attestation::{RecipientInput, SecretOutput};
pub use request::audit_trace::{AuditTrace, AuditTraceData};
pub use request::authenticator::Authenticator;
pub use request::call_trace::{CallTrace, UsedView, note_error};
pub use request::dry_run::{HypotheticalCallers, with_evidence};
pub use request::pagination::{Page, PageRequest};
pub use request::quota::RequestQuotas;
pub use request::resolve::named_key;
pub use request::retry::Retry;
pub use secrets::ExportedKeys;
pub use seed::{KeySeed, RegionalSettings, RotationSeed, SeedError, check_seeds};

pub use clock::Scheduler;
pub use domain_key::DomainKeyRotation;
pub use faults::FaultEffects;
pub use faults::hold::{RequiredWaits, SuspendedWaits};
pub use identities::{IdentityManager, Lockout, LockoutCheck, last_managers, successors};
pub use key_stores::KeyStoreClients;
pub use log::LogClient;
pub use multi_region::Replication;
use multi_region::courier::{Couriers, DeliveryReceiver};
pub use operations::last_use::UseRecorder;
use request::attestation::Recipients;
pub use request::quota::Quotas;
use request::resolve::{AccountScope, KeyAccessRequest};
pub use secrets::Secrets;

/// The operator's configuration of a node's service.
#[derive(Clone, Default)]
pub struct Settings {
    /// Whether the Region's clock may be advanced. Only test clusters allow this.
    pub test_clock: bool,
    /// The minimum time that a key stays Creating or Updating, and that a custom key store stays CONNECTING or
    /// DISCONNECTING. The range is 0 to 5 minutes.
    pub hold_transient: Duration,
    /// Present if new replicas, moves and on-demand rotations must always take time.
    pub required_waits: Option<RequiredWaits>,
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
    /// True until this node's first attempt to apply that file has ended, if it applies the file itself. It is not ready
    /// meanwhile, because the file may revoke a caller. The node's restarts in one process share the value.
    pub awaits_identity_file: tokio::sync::watch::Sender<bool>,
    /// The accounts in which no user or role falls back to the root user.
    pub enforcement: Enforcement,
    /// Whether a write fails if it depends on an earlier one that the propagation delay still hides.
    pub propagation_affects_writes: bool,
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
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// The authenticated caller.
    pub caller: Caller,
    /// The identities from which the caller was built, with their revisions. Every view and command checks them.
    pub based_on: Vec<(IdentityName, u64)>,
    /// What the request's attempts share. A read has it only once it has been authenticated again.
    pub retry: Option<Arc<Retry>>,
    /// How recent the state that the request reads must be.
    pub mode: ReadMode,
    /// The request ID, as the bytes of a UUID. A key's last use refers to it.
    pub request_id: [u8; 16],
    /// Collects details for the request's audit record.
    pub trace: AuditTrace,
    /// Whether the request is only evaluated, not executed. A dry run changes nothing, contacts nothing outside the
    /// Region, and returns [`ServiceError::DryRun`] at the point where it would do either.
    pub dry_run: bool,
    /// The state that a dry run sees in place of the Region's own, whatever the read mode is.
    pub pinned_view: Option<Arc<State>>,
}

/// One node's [`Operations`] and its Raft group. This is a cheap handle: all clones share the same data.
#[derive(Clone)]
pub struct Service {
    inner: Arc<Inner>,
}

struct Inner {
    group: Group,
    operations: Operations,
}

impl Deref for Service {
    type Target = Operations;

    fn deref(&self) -> &Operations {
        &self.inner.operations
    }
}

/// The KMS and STS operations, and the components that they use. A component keeps its state private, and uses only
/// components above it.
///
/// This type has no `Group`, so an operation cannot read its node's own state, which may be stale. It gets a view from
/// [`LogClient`], which also checks the request's caller against that view.
pub struct Operations {
    region: Region,
    world: World,
    custom_tags: bool,
    faults: Arc<FaultEffects>,
    secrets: Arc<Secrets>,
    log: Arc<LogClient>,
    quotas: Arc<Quotas>,
    recipients: Arc<Recipients>,
    domain_key: Arc<DomainKeyRotation>,
    replication: Arc<Replication>,
    identities: Arc<IdentityManager>,
    key_stores: Arc<KeyStoreClients>,
    uses: Arc<UseRecorder>,
    scheduler: Arc<Scheduler>,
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

        // Create each component after the components that it uses.
        let (region_key, couriers) = match remote_regions {
            Some(config) => (Some(config.region_key), Couriers::new(Some(config.lookup), config.pinned_keys)),
            None => (None, Couriers::new(None, Default::default())),
        };
        let faults = FaultEffects::new(&group, &world, &settings);
        let secrets = Secrets::new(&group, &world, &settings, keyring, region_key);
        let log = LogClient::new(&group, &world, &settings, &faults, &secrets);
        let quotas = Quotas::new(&group, &settings);
        let recipients = Recipients::new(&world, &settings);
        let domain_key = DomainKeyRotation::new(&group, &world, &secrets, &log);
        let replication = Replication::new(&group, &world, couriers, &log, &quotas);
        let identities = IdentityManager::new(&group, &world, &settings, &log, &replication);
        let key_stores = KeyStoreClients::new(&group, &world, &settings, &log);
        let uses = UseRecorder::new(&world, &log);
        let scheduler = Scheduler::new(&group, &world, &settings, &log, &replication, &uses);

        let operations = Operations {
            region: group.region().clone(),
            world,
            custom_tags: settings.custom_tags,
            faults,
            secrets,
            log,
            quotas,
            recipients,
            domain_key,
            replication,
            identities,
            key_stores,
            uses,
            scheduler,
        };
        let inner = Arc::new(Inner { group, operations });

        let receiver = DeliveryReceiver(Arc::downgrade(&inner));
        inner.group.set_receiver(Arc::new(receiver));
        Self { inner }
    }

    /// Returns the Region's Raft group, for administration.
    pub fn group(&self) -> &Group {
        &self.inner.group
    }

    /// Returns the node's status, including its channels to other Regions and any problem with its domain key.
    pub fn status(&self) -> keyrum_consensus::NodeStatus {
        self.replication().status()
    }

    /// Drops this handle, and returns a function that tells whether all other handles have been dropped too. From then
    /// on, no request or task of this service can use its Raft group.
    pub fn into_drop_check(self) -> impl Fn() -> bool + Send + Sync + 'static {
        // Every component that can write to the log holds the secrets.
        let secrets = Arc::downgrade(&self.secrets);
        move || secrets.strong_count() == 0
    }

    /// Runs `work` on this node's latest applied state. It runs on a blocking thread, so slow work does not delay
    /// requests.
    pub async fn inspect_state<T: Send + 'static>(&self, work: impl FnOnce(&State) -> T + Send + 'static) -> T {
        let state = self.inner.group.state();
        self.world.blocking.run(move || work(&state)).await
    }

    /// Returns the authenticator for one attempt of a request. It reads this node's own state, or the view of a retry.
    pub fn authenticator(&self, retry: Option<&Retry>) -> Authenticator<'_> {
        let latest = retry.and_then(Retry::view);
        let is_latest = latest.is_some();
        Authenticator::new(self.identities(), latest.unwrap_or_else(|| self.group().state()), is_latest)
    }
}

impl Operations {
    /// Returns the Region that this node belongs to.
    pub fn region(&self) -> &Region {
        &self.region
    }

    /// Returns whether LocalStack's tags choose a new key's ID and material.
    pub fn has_custom_tags(&self) -> bool {
        self.custom_tags
    }

    /// Returns the component that applies injected faults.
    pub fn faults(&self) -> &Arc<FaultEffects> {
        &self.faults
    }

    /// Returns the component that holds this node's keys.
    pub fn secrets(&self) -> &Arc<Secrets> {
        &self.secrets
    }

    /// Returns the component that reads from and writes to the Raft log.
    pub fn log(&self) -> &Arc<LogClient> {
        &self.log
    }

    /// Returns the component that enforces request quotas.
    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    /// Returns the component that serves attested enclaves.
    pub(crate) fn recipients(&self) -> &Arc<Recipients> {
        &self.recipients
    }

    /// Returns the component that rotates the domain key.
    pub fn domain_key(&self) -> &Arc<DomainKeyRotation> {
        &self.domain_key
    }

    /// Returns the component that exchanges messages with other Regions.
    pub fn replication(&self) -> &Arc<Replication> {
        &self.replication
    }

    /// Returns the component that manages identities and authenticates callers.
    pub fn identities(&self) -> &Arc<IdentityManager> {
        &self.identities
    }

    /// Returns the component that connects to custom key stores.
    pub fn key_stores(&self) -> &Arc<KeyStoreClients> {
        &self.key_stores
    }

    /// Returns the component that records the last uses of keys.
    pub fn uses(&self) -> &Arc<UseRecorder> {
        &self.uses
    }

    /// Returns the component that runs the work that the Region's clock makes due.
    pub fn scheduler(&self) -> &Arc<Scheduler> {
        &self.scheduler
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
        let state = self.log().read(ctx).await?;
        use_key(permit_key(&state, &ctx.caller, key, access.action, &access)?.key())
    }
}
