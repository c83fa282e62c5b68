//! Manages identities (accounts, users and roles), and tracks their replication to all Regions.
//!
//! All changes go through the log of one Region, the identities' *home*. Each change names the revision that it was
//! based on, so concurrent changes cannot silently overwrite each other. Secrets are sealed (encrypted under the
//! Region's domain key) before they are proposed. Creation times are proposed as 0, and the state machine fills them
//! in.
//!
//! # Revocation does not wait for all Regions
//!
//! A revocation takes effect immediately in the home Region, and usually reaches the others within one round trip.
//! Waiting for every Region would make revocation impossible during a partition, when an operator may need it most.
//!
//! Trade-off: a partitioned Region keeps accepting the revoked credentials. The command that revokes an identity waits
//! up to 10 seconds, and then lists the Regions that have not yet applied the revocation.

mod admission;
mod credentials;
pub(crate) mod fallback;
mod ids;
mod lockout;
mod plan;
mod reads;
mod secret_cache;
mod session;
pub mod successors;
mod transaction;
pub(crate) mod undeclared;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_consensus::Group;
use keyrum_crypto::{SessionTokenKey, UnsealError};
use keyrum_runtime::World;
use keyrum_state::{
    AccessKey, Command, Enforcement, Event, Feature, Identity, IdentityName, Refusal, SessionKey, StoredPolicy,
    access_key_secret_name, command, decide, session_key_secret_name,
};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{AccountId, Entropy, Region, UnixMillis};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use tokio::time::{Instant, timeout_at};
use zeroize::Zeroizing;

use crate::faults::FaultEffects;
use crate::log::LogClient;
use crate::multi_region::Replication;
use crate::request::policy_errors::PolicyTexts;
use crate::secrets::Secrets;
use crate::{ServiceError, Settings};

pub use credentials::{CredentialError, Credentials, Secret, is_issued_token};
pub(crate) use credentials::{UnsealedAccessKey, caller_of_root, caller_of_session, caller_of_user};
pub(crate) use ids::generate_access_key_id;
pub use lockout::{Lockout, last_managers};
pub use plan::{
    AccessKeyPlan, AccountPlan, IdentityFileLocation, IdentityFileStart, IdentityReport, LockoutCheck, RolePlan,
    UserPlan, check_identities, declared_resource, open_doubts,
};
use reads::ABSENT_REVISION;
pub(crate) use reads::IdentityReads;
pub(crate) use secret_cache::SecretCache;
pub(crate) use session::{Session, SessionOptions, SessionPrincipal};
pub use transaction::IamTransaction;
pub use undeclared::undeclared_role_of;

/// How many times a change is attempted if it conflicts with concurrent changes.
const ATTEMPTS_MAX: usize = 8;

/// The reason why a change to identities failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The state machine rejected the change, or it could not be proposed.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The state machine would reject part of the plan.
    #[error("{0}; nothing was changed")]
    PlanRejected(Refusal),
    /// An account's own `organization` contradicts the organization.
    #[error("{0}; nothing was changed. Correct the account's `organization`, or the organization")]
    OrganizationConflict(String),
    /// A start would delete the last manager of a key.
    #[error(transparent)]
    Lockout(#[from] Lockout),
    /// This Region is not the identities' home.
    #[error("identities can be changed only in {home}: send the request to a node of that Region")]
    NotHomeRegion {
        /// The home Region.
        home: Region,
    },
    /// The access key does not exist.
    #[error("there is no access key {id}")]
    NoSuchAccessKey {
        /// The access key ID.
        id: String,
    },
    /// The user or role has no policy of that name.
    #[error("{name} has no policy {policy}")]
    NoSuchPolicy {
        /// The user or role.
        name: IdentityName,
        /// The policy's name.
        policy: String,
    },
    /// Only users, roles and groups can have policies, and only users and accounts can have access keys.
    #[error("{name} cannot have {what}")]
    CannotHave {
        /// The identity that was to receive the item.
        name: IdentityName,
        /// The kind of item that the identity cannot have.
        what: &'static str,
    },
    /// Every attempt conflicted with a concurrent change.
    #[error("{name} is being changed concurrently; nothing was changed, try again")]
    Contended {
        /// The identity that was to be changed.
        name: IdentityName,
    },
}

impl From<Refusal> for IdentityError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotHomeRegion { home } => Self::NotHomeRegion { home },
            refusal => Self::Service(refusal.into()),
        }
    }
}

/// The progress of replicating an identity change to all Regions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdentityReplication {
    /// The Regions that have applied the change, including the home Region.
    pub applied: BTreeSet<Region>,
    /// The Regions that do not have the change yet. It waits in the home Region's outbox until they receive it.
    pub pending: BTreeSet<Region>,
}

/// A newly created access key. This is the only time that its secret is revealed.
pub struct NewAccessKey {
    /// The access key ID.
    pub id: String,
    /// The secret access key.
    pub secret: Zeroizing<String>,
}

/// Changes identities, and authenticates callers against them.
pub struct IdentityManager {
    group: Group,
    pub(crate) world: World,
    pub(crate) faults: Arc<FaultEffects>,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) log: Arc<LogClient>,
    pub(crate) replication: Arc<Replication>,
    enforcement: Enforcement,
    identity_home: Option<Region>,
    is_added_region: bool,
    has_identity_file: bool,
    /// Whether this node has yet to apply its identity file; see `admission`.
    awaits_file: tokio::sync::watch::Sender<bool>,
    /// Whether the Region has the identities that it needs to authorize requests; see `admission`.
    is_admitted: AtomicBool,
    /// The last absence after which this node has received the identities that it missed; see `fallback`.
    caught_up_after: tokio::sync::watch::Sender<u64>,
    /// Held while an IAM request is repeated after a conflict.
    iam_retry_lock: Arc<tokio::sync::Mutex<()>>,
    /// How many identities of the latest identity plan this node has processed.
    applied_identities: AtomicUsize,
    access_keys: SecretCache<UnsealedAccessKey>,
    session_keys: SecretCache<SessionTokenKey>,
}

impl IdentityManager {
    pub(crate) fn new(
        group: &Group,
        world: &World,
        settings: &Settings,
        log: &Arc<LogClient>,
        replication: &Arc<Replication>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            faults: log.faults.clone(),
            secrets: log.secrets.clone(),
            log: log.clone(),
            replication: replication.clone(),
            enforcement: settings.enforcement,
            identity_home: settings.identity_home.clone(),
            is_added_region: settings.is_added_region,
            has_identity_file: settings.has_identity_file,
            awaits_file: settings.awaits_identity_file.clone(),
            is_admitted: AtomicBool::new(true),
            caught_up_after: tokio::sync::watch::Sender::new(fallback::FIRST_ABSENCE),
            iam_retry_lock: Arc::default(),
            applied_identities: AtomicUsize::new(0),
            access_keys: SecretCache::default(),
            session_keys: SecretCache::default(),
        })
    }

    /// Returns the home Region, through whose log all identity changes go: the Region that the state names, or else the
    /// configured one, or else this Region.
    pub fn identity_home(&self) -> Region {
        let state = self.group.state();
        if let Some(replication) = state.identity_replication() {
            return replication.home.clone();
        }
        match &self.identity_home {
            // If the configured Region has been removed from the cluster, this is its successor.
            Some(configured) => state.first_region_since(configured).clone(),
            None => self.group.region().clone(),
        }
    }

    fn check_home(&self) -> Result<(), IdentityError> {
        let home = self.identity_home();
        if home == *self.group.region() { Ok(()) } else { Err(IdentityError::NotHomeRegion { home }) }
    }

    /// Checks that this Region is the identities' home, and waits until all of its nodes support identities.
    async fn wait_until_identities_writable(&self) -> Result<(), IdentityError> {
        self.check_home()?;
        self.log.wait_for_feature(Feature::Authorization).await;
        Ok(())
    }

    /// Proposes a change to identities, unless another Region could not read it. Call this after a linearizable read.
    async fn propose_change(&self, change: Command) -> Result<Vec<Event>, ServiceError> {
        let regions = self.group.remote_regions();
        if !regions.is_empty() {
            let state = self.group.state();
            let needed = match decide(&state, None, self.world.clock.now(), &change) {
                Ok(events) => state.level_added_by(&events),
                // The command is proposed again with resealed secrets.
                Err(Refusal::DomainKeyRetired { .. }) => stored_by(&change).map(Identity::level),
                Err(refusal) => return Err(PolicyTexts::of(&change).locate(refusal).into()),
            };
            drop(state);
            if let Some(needed) = needed {
                Box::pin(self.replication.require_level(&regions, needed)).await?;
            }
        }
        self.log.propose_as_region(change).await
    }

    /// Updates one identity with optimistic concurrency control, and returns whether anything changed.
    ///
    /// `change` receives the current identity, and returns the new one, or `None` to leave it unchanged.
    async fn change_identity(
        &self,
        name: &IdentityName,
        mut change: impl FnMut(Option<&Identity>) -> Result<Option<Identity>, IdentityError>,
    ) -> Result<bool, IdentityError> {
        self.wait_until_identities_writable().await?;

        for _ in 0..ATTEMPTS_MAX {
            let state = self.log.latest_identities().await?;
            let current = state.identity(name);
            let expected = Some(current.map_or(ABSENT_REVISION, |row| row.revision));
            let Some(identity) = change(current.map(|row| &row.identity))? else {
                return Ok(false);
            };
            drop(state);

            self.ensure_session_key().await?;
            let put = Command::PutIdentity(command::PutIdentity { identity, expected });
            match self.propose_change(put).await {
                Ok(events) => return Ok(!events.is_empty()),
                Err(ServiceError::Refused(Refusal::IdentityChanged { .. })) => {}
                Err(ServiceError::Refused(refusal)) => return Err(refusal.into()),
                Err(error) => return Err(error.into()),
            }
        }
        Err(IdentityError::Contended { name: name.clone() })
    }

    /// Creates the first key for encrypting session tokens, unless one exists.
    async fn ensure_session_key(&self) -> Result<(), IdentityError> {
        if self.group.state().newest_session_key().is_some() {
            return Ok(());
        }
        let identity = self.new_session_key(1);
        // `IdentityChanged` means that a concurrent request created the key first.
        let expected = Some(ABSENT_REVISION);
        match self.log.propose_as_region(Command::PutIdentity(command::PutIdentity { identity, expected })).await {
            Ok(_) | Err(ServiceError::Refused(Refusal::IdentityChanged { .. })) => Ok(()),
            Err(ServiceError::Refused(refusal)) => Err(refusal.into()),
            Err(error) => Err(error.into()),
        }
    }

    fn new_session_key(&self, version: u32) -> Identity {
        let entropy = &*self.world.entropy;
        let secret = SessionTokenKey::generate(entropy);
        let sealed =
            self.secrets.keyring().seal_identity(&session_key_secret_name(version), secret.as_slice(), entropy);
        Identity::SessionKey(SessionKey { version, secret: sealed, created: UnixMillis(0) })
    }

    /// Replaces the key that encrypts session tokens, which ends all sessions. Returns the names of the changed keys.
    /// If it is interrupted, the next call deletes the remaining old keys too.
    pub async fn rotate_session_key(&self) -> Result<Vec<IdentityName>, IdentityError> {
        self.check_home()?;
        self.wait_until_identities_writable().await?;
        let state = self.log.latest_identities().await?;
        let old_versions = Vec::from_iter(state.session_keys().map(|key| key.version));
        drop(state);
        let Some(newest) = old_versions.last() else {
            return Ok(Vec::new());
        };

        // The new key comes first, so that sessions can always be issued.
        let identity = self.new_session_key(newest + 1);
        let mut changed = vec![identity.name()];
        self.change_identity(&changed[0], |current| Ok(current.is_none().then(|| identity.clone()))).await?;

        for version in old_versions {
            let name = IdentityName::SessionKey(version);
            self.delete_identity(&name).await?;
            changed.push(name);
        }
        Ok(changed)
    }

    /// Applies a seed file's changes to identities in one log entry. It does not wait for the other Regions.
    pub async fn seed_identities(&self, changes: Vec<command::IdentityChange>) -> Result<(), IdentityError> {
        self.check_home()?;
        self.log.require_feature(Feature::SeededSettings).await?;
        self.log.latest_identities().await?;
        self.ensure_session_key().await?;
        self.propose_change(command::SeedIdentities { changes }.into()).await?;
        Ok(())
    }

    /// Deletes an identity. Its access keys and sessions become invalid in each Region as soon as that Region applies
    /// the deletion.
    pub async fn delete_identity(&self, name: &IdentityName) -> Result<(), IdentityError> {
        self.check_home()?;
        if *name == IdentityName::Organization {
            self.log.require_feature(Feature::ControlPolicies).await?;
        }
        // Without an expected revision, the deletion also overrides concurrent changes.
        let delete = Command::DeleteIdentity(command::DeleteIdentity { name: name.clone(), expected: None });
        self.log.latest_identities().await?;
        match self.propose_change(delete).await {
            Ok(_) => Ok(()),
            Err(ServiceError::Refused(refusal)) => Err(refusal.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates another access key for a user, or for an account's root user.
    pub async fn create_access_key(&self, owner: &IdentityName) -> Result<NewAccessKey, IdentityError> {
        let new = self.new_access_key();
        self.change_identity(owner, |current| {
            let mut identity = require_identity(owner, current)?;
            let (account, keys) = access_keys_of(owner, &mut identity)?;
            let active = true;
            keys.push(self.seal_access_key(account, &new.id, new.secret.as_bytes(), active));
            Ok(Some(identity))
        })
        .await?;
        Ok(new)
    }

    /// Activates or deactivates an access key.
    pub async fn set_access_key_active(&self, id: &str, active: bool) -> Result<(), IdentityError> {
        self.edit_access_keys(id, |keys| {
            for key in keys.iter_mut().filter(|key| key.id == id) {
                key.active = active;
            }
        })
        .await
    }

    /// Deletes an access key permanently.
    pub async fn delete_access_key(&self, id: &str) -> Result<(), IdentityError> {
        self.edit_access_keys(id, |keys| keys.retain(|key| key.id != id)).await
    }

    /// Applies `edit` to the access keys of the identity that owns the access key `id`.
    async fn edit_access_keys(&self, id: &str, edit: impl Fn(&mut Vec<AccessKey>)) -> Result<(), IdentityError> {
        self.check_home()?;
        let owner = self.access_key_owner(id).await?;
        self.change_identity(&owner, |current| {
            let mut identity = require_identity(&owner, current)?;
            let (_, keys) = access_keys_of(&owner, &mut identity)?;
            edit(keys);
            Ok(Some(identity))
        })
        .await?;
        Ok(())
    }

    /// Returns the identity that owns an access key.
    pub async fn access_key_owner(&self, id: &str) -> Result<IdentityName, IdentityError> {
        let state = self.log.latest_identities().await?;
        match state.access_key(id) {
            Some((_, owner, _)) => Ok(owner.name()),
            None => Err(IdentityError::NoSuchAccessKey { id: id.to_owned() }),
        }
    }

    /// Adds or replaces the named policy of a user or role. A `document` of `None` deletes the policy.
    pub async fn put_identity_policy(
        &self,
        owner: &IdentityName,
        policy: &str,
        document: Option<&str>,
    ) -> Result<(), IdentityError> {
        self.change_identity(owner, |current| {
            let mut identity = require_identity(owner, current)?;
            let policies = match &mut identity {
                Identity::User(user) => &mut user.policies,
                Identity::Role(role) => &mut role.policies,
                Identity::Group(group) => &mut group.policies,
                Identity::Account(_)
                | Identity::SessionKey(_)
                | Identity::Policy(_)
                | Identity::InstanceProfile(_)
                | Identity::Organization(_) => {
                    return Err(IdentityError::CannotHave { name: owner.clone(), what: "policies" });
                }
            };

            match document {
                Some(text) => _ = policies.insert(policy.to_owned(), StoredPolicy::from(text)),
                None if policies.remove(policy).is_none() => {
                    return Err(IdentityError::NoSuchPolicy { name: owner.clone(), policy: policy.to_owned() });
                }
                None => {}
            }
            Ok(Some(identity))
        })
        .await?;
        Ok(())
    }

    /// Waits until all Regions have the latest changes to these identities, or until `deadline`, and returns which
    /// Regions have them.
    pub async fn wait_for_identity_replication(
        &self,
        names: &[IdentityName],
        deadline: Instant,
    ) -> Result<IdentityReplication, ServiceError> {
        // The other Regions are those that this node knows, and those that subscribe.
        let mut others = BTreeSet::from_iter(self.replication.look_up_remote_regions().await);
        // The change may be committed but not yet applied on this node.
        self.log.latest_identities().await?;
        if let Some(row) = self.group.state().identity_replication() {
            others.extend(row.subscribers.iter().cloned());
        }
        if planted::is(Bug::IdentityWaitPartial) {
            others = others.into_iter().take(1).collect();
        }

        let waits = others.iter().map(|region| timeout_at(deadline, self.wait_until_in_effect(region, names)));
        let results = join_all(Vec::from_iter(waits)).await;

        let mut replication = IdentityReplication::default();
        replication.applied.insert(self.group.region().clone());
        for (region, result) in others.into_iter().zip(results) {
            if result.is_err() {
                replication.pending.insert(region);
            } else if !self.group.state().is_removed(&region) {
                replication.applied.insert(region);
            }
        }
        Ok(replication)
    }

    /// Waits until a Region subscribes to the identities and has the latest changes to these, or is removed.
    async fn wait_until_in_effect(&self, region: &Region, names: &[IdentityName]) {
        let waiting = self.replication.wait_for_progress(region, |state, progress| {
            let is_subscribed = state.identity_replication().is_some_and(|row| row.subscribers.contains(region));
            let mut queued = names.iter().filter_map(|name| state.queued_identity_update(region, name));
            state.is_removed(region) || is_subscribed && queued.all(|number| number <= progress.in_effect)
        });
        waiting.await;
    }

    fn new_access_key(&self) -> NewAccessKey {
        let entropy = &*self.world.entropy;
        let id = generate_access_key_id("AKIA", entropy);
        let secret = new_secret(entropy);
        NewAccessKey { id, secret }
    }

    fn seal_access_key(&self, account: AccountId, id: &str, secret: &[u8], active: bool) -> AccessKey {
        let name = access_key_secret_name(account, id);
        let entropy = &*self.world.entropy;
        AccessKey {
            id: id.to_owned(),
            secret: self.secrets.keyring().seal_identity(&name, secret, entropy),
            active,
            created: UnixMillis(0),
        }
    }

    fn new_unique_id(&self, prefix: &str) -> String {
        ids::generate_unique_id(prefix, &*self.world.entropy)
    }
}

/// Logs that a sealed secret is unusable, which is a problem of this node or its data, and returns an internal error.
fn unusable_secret(name: &str, error: &dyn std::fmt::Display) -> ServiceError {
    tracing::error!(name, %error, "cannot encrypt or decrypt a secret access key or the key for STS session tokens");
    ServiceError::Internal
}

/// Logs and converts a failure to unseal a secret. The error names the domain key version if this node lacks it.
fn unseal_failed(name: &str, error: UnsealError) -> ServiceError {
    let failed = unusable_secret(name, &error);
    match error {
        UnsealError::MissingDomainKeyVersion { version } => ServiceError::DomainKeyMissing { version },
        _ => failed,
    }
}

fn stored_by(change: &Command) -> Option<&Identity> {
    match change {
        Command::PutIdentity(put) => Some(&put.identity),
        Command::ChangeIdentities(change) => change.put.as_ref(),
        _ => None,
    }
}

fn require_identity(name: &IdentityName, current: Option<&Identity>) -> Result<Identity, IdentityError> {
    let missing = || Refusal::NoSuchIdentity { name: name.clone() };
    Ok(current.ok_or_else(missing)?.clone())
}

fn access_keys_of<'i>(
    name: &IdentityName,
    identity: &'i mut Identity,
) -> Result<(AccountId, &'i mut Vec<AccessKey>), IdentityError> {
    match identity {
        Identity::Account(account) => Ok((account.account, &mut account.access_keys)),
        Identity::User(user) => Ok((user.account, &mut user.access_keys)),
        Identity::Role(_)
        | Identity::SessionKey(_)
        | Identity::Policy(_)
        | Identity::Group(_)
        | Identity::Organization(_)
        | Identity::InstanceProfile(_) => Err(IdentityError::CannotHave { name: name.clone(), what: "access keys" }),
    }
}

/// Generates a secret access key: 40 characters with 240 random bits.
pub(crate) fn new_secret(entropy: &dyn Entropy) -> Zeroizing<String> {
    use base64::Engine;
    let mut bytes = Zeroizing::new([0; 30]);
    entropy.fill(bytes.as_mut_slice());
    Zeroizing::new(base64::engine::general_purpose::STANDARD.encode(bytes.as_slice()))
}
