//! Applies an identity *plan*: the accounts, users, roles and organization that an identity file describes.
//!
//! `keyrum identity apply` overwrites whole identities. A start must not bring back a permission that was revoked, so
//! `load` changes only the properties that were edited in the file.

mod edits;
mod load;
mod organization;
mod sources;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use keyrum_authz::{MalformedPolicy, Policy, PolicyKind, canonical_json};
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{
    AccessKey, Account, Command, Feature, IamSettings, Identity, IdentityName, Organization, Refusal, Role,
    SESSION_SECONDS_MIN, State, StoredPolicy, User, access_key_secret_name, apply_command, command,
};
use keyrum_types::{AccountId, SealedMaterial, UnixMillis};
use zeroize::Zeroizing;

pub use self::edits::declared_resource;
pub use self::load::{IdentityFileStart, LockoutCheck};
pub use self::sources::{IdentityFileLocation, open_doubts};
use super::successors::successor_id;
use super::{IdentityError, NewAccessKey};
use crate::bulk_load::{PROPOSAL_BATCH_SIZE, empty_state};
use crate::identities::IdentityManager;
use crate::request::policy_errors::PolicyTexts;

/// The name of the difference in an identity's access keys.
const ACCESS_KEYS: &str = "access_keys";

/// The desired state of an account, with its users and roles.
pub struct AccountPlan {
    /// The account ID.
    pub account: AccountId,
    /// The account alias.
    pub alias: Option<String>,
    /// The ID of the account's organization, or the account's path in the organization.
    pub organization: Option<String>,
    /// The root user's access keys.
    pub access_keys: Vec<AccessKeyPlan>,
    /// The account's users.
    pub users: Vec<UserPlan>,
    /// The account's roles.
    pub roles: Vec<RolePlan>,
}

/// The desired state of an access key.
pub struct AccessKeyPlan {
    /// The access key ID.
    pub id: String,
    /// The secret access key. `None` keeps the existing secret, or generates one for a new key.
    pub secret: Option<Zeroizing<String>>,
    /// Whether the key is active.
    pub active: bool,
}

/// The desired state of a user.
pub struct UserPlan {
    /// The user name, without the path.
    pub name: String,
    /// The path: `/`, or a longer path that starts and ends with a slash.
    pub path: String,
    /// The user's tags.
    pub tags: BTreeMap<String, String>,
    /// The policy documents, by name.
    pub policies: BTreeMap<String, String>,
    /// The permissions boundary, as a policy document.
    pub boundary: Option<String>,
    /// The user's access keys, at most two.
    pub access_keys: Vec<AccessKeyPlan>,
}

/// The desired state of a role.
pub struct RolePlan {
    /// The role name, without the path.
    pub name: String,
    /// The path: `/`, or a longer path that starts and ends with a slash.
    pub path: String,
    /// The role's tags.
    pub tags: BTreeMap<String, String>,
    /// The trust policy, which says who may assume the role.
    pub trust: String,
    /// The policy documents, by name.
    pub policies: BTreeMap<String, String>,
    /// The permissions boundary, as a policy document.
    pub boundary: Option<String>,
    /// The maximum session duration, in seconds. `None` means one hour.
    pub session_seconds_max: Option<u32>,
}

impl RolePlan {
    /// Returns why the IAM API would reject the trust policy. A plan may contain it, as in earlier versions.
    pub fn trust_warning(&self) -> Option<MalformedPolicy> {
        let policy = Policy::parse(&self.trust, PolicyKind::Trust).ok()?;
        policy.check_strictly().err()
    }
}

/// The result of applying a plan.
#[derive(Default)]
pub struct IdentityReport {
    /// The identities that were created.
    pub created: Vec<IdentityName>,
    /// The identities that differed from the plan and were replaced.
    pub replaced: Vec<IdentityName>,
    /// The number of identities that already matched the plan.
    pub unchanged: usize,
    /// The identities that differ from the plan and were left unchanged, each with the differing properties.
    pub differing: Vec<(IdentityName, Vec<&'static str>)>,
    /// The identities that had been deleted and were not recreated.
    pub deleted: Vec<IdentityName>,
    /// The access keys whose secrets were generated.
    pub generated_keys: Vec<NewAccessKey>,
    /// The identities that a start has deleted, or from which it has taken an access key.
    pub reduced: Vec<IdentityName>,
    /// The sentences about what a start has removed, or has left although the file lacks it.
    pub notes: Vec<String>,
    /// Whether a start has left the file to a later one, because the Region must be reconciled first.
    pub is_postponed: bool,
}

impl IdentityReport {
    /// Returns the identities that were created, changed or deleted.
    pub fn changed(&self) -> Vec<IdentityName> {
        self.created.iter().chain(&self.replaced).chain(&self.reduced).cloned().collect()
    }
}

/// One identity of a plan.
enum PlannedIdentity<'p> {
    Account(&'p AccountPlan),
    User(AccountId, &'p UserPlan),
    Role(AccountId, &'p RolePlan),
    Organization(&'p Organization),
}

impl PlannedIdentity<'_> {
    fn name(&self) -> IdentityName {
        match self {
            Self::Account(plan) => IdentityName::Account(plan.account),
            Self::User(account, plan) => IdentityName::User(*account, plan.name.clone()),
            Self::Role(account, plan) => IdentityName::Role(*account, plan.name.clone()),
            Self::Organization(_) => IdentityName::Organization,
        }
    }

    fn access_keys(&self) -> &[AccessKeyPlan] {
        match self {
            Self::Account(plan) => &plan.access_keys,
            Self::User(_, plan) => &plan.access_keys,
            Self::Role(..) | Self::Organization(_) => &[],
        }
    }
    /// Returns the existing access keys that the plan does not mention. They are kept, because they may be in use.
    fn unplanned_keys(&self, existing: Option<&Identity>) -> Vec<AccessKey> {
        let planned = |key: &&AccessKey| self.access_keys().iter().any(|plan| plan.id == key.id);
        let actual = existing.map_or(&[][..], Identity::access_keys).iter();
        actual.filter(|key| !planned(key)).cloned().collect()
    }
}

/// Lists a plan's identities: the organization, the accounts, and then the users and roles that belong to them.
fn in_creation_order<'p>(plan: &'p [AccountPlan], organization: Option<&'p Organization>) -> Vec<PlannedIdentity<'p>> {
    let mut all = Vec::from_iter(organization.map(PlannedIdentity::Organization));
    all.extend(plan.iter().map(PlannedIdentity::Account));
    for account in plan {
        let account_id = account.account;
        let users = account.users.iter();
        all.extend(users.map(|user| PlannedIdentity::User(account_id, user)));
        let roles = account.roles.iter();
        all.extend(roles.map(|role| PlannedIdentity::Role(account_id, role)));
    }
    all
}

impl PlannedIdentity<'_> {
    /// Builds the planned identity. It keeps the unique ID and the description of `existing`, if there is one. The plan
    /// has all of its permissions, so managed policies are detached, and a user leaves its groups.
    fn to_identity(
        &self,
        existing: Option<&Identity>,
        access_keys: Vec<AccessKey>,
        new_id: impl FnOnce(&str) -> String,
    ) -> Identity {
        // The state machine fills in the creation time.
        let created = UnixMillis(0);
        let unique_id = |prefix: &str| match existing.and_then(Identity::unique_id) {
            Some(id) => id.to_owned(),
            None => new_id(prefix),
        };
        let policies = |texts: &BTreeMap<String, String>| {
            let policy = |(name, text): (&String, &String)| (name.clone(), StoredPolicy::from(text.as_str()));
            texts.iter().map(policy).collect()
        };
        let description = existing.and_then(|existing| existing.iam_settings()?.description.clone());
        let iam = IamSettings { description, ..IamSettings::default() };
        let boundary = |text: &Option<String>| text.as_deref().map(StoredPolicy::from);

        match self {
            PlannedIdentity::Organization(plan) => Identity::Organization(Organization::clone(plan)),
            PlannedIdentity::Account(plan) => Identity::Account(Account {
                account: plan.account,
                alias: plan.alias.clone(),
                organization: plan.organization.clone(),
                access_keys,
                created,
            }),
            PlannedIdentity::User(account, plan) => Identity::User(User {
                account: *account,
                path: plan.path.clone(),
                name: plan.name.clone(),
                id: unique_id("AIDA"),
                created,
                tags: plan.tags.clone(),
                policies: policies(&plan.policies),
                boundary: boundary(&plan.boundary),
                access_keys,
                iam,
            }),
            PlannedIdentity::Role(account, plan) => Identity::Role(Role {
                account: *account,
                path: plan.path.clone(),
                name: plan.name.clone(),
                id: unique_id("AROA"),
                created,
                tags: plan.tags.clone(),
                trust: plan.trust.as_str().into(),
                policies: policies(&plan.policies),
                boundary: boundary(&plan.boundary),
                session_seconds_max: plan.session_seconds_max.unwrap_or(SESSION_SECONDS_MIN),
                iam,
            }),
        }
    }
}

/// Checks offline whether a new cluster would accept a plan. The error names the first identity that would be rejected.
pub fn check_identities(
    plan: &[AccountPlan],
    organization: Option<&Organization>,
) -> Result<(), Box<(IdentityName, Refusal)>> {
    let any_region = "us-east-1".parse().expect("this is a valid Region name");
    let replace = false;
    try_plan(&empty_state(&any_region), &in_creation_order(plan, organization), replace).map(drop)
}

/// Tries a plan on a copy of a state, and returns that copy. The error names the first identity that would be rejected.
fn try_plan(state: &State, plan: &[PlannedIdentity<'_>], replace: bool) -> Result<State, Box<(IdentityName, Refusal)>> {
    let mut state = state.clone();
    for (planned, number) in plan.iter().zip(0..) {
        let name = planned.name();
        let existing = state.identity(&name).map(|row| &row.identity);
        if !replace && (existing.is_some() || was_deleted(&state, &name)) {
            continue;
        }

        // The trial never reads the secret or the creation time, so placeholders are enough.
        let key = |plan: &AccessKeyPlan| AccessKey {
            id: plan.id.clone(),
            secret: SealedMaterial([0].into()),
            active: plan.active,
            created: UnixMillis(0),
        };
        let mut keys: Vec<_> = planned.access_keys().iter().map(key).collect();
        keys.extend(planned.unplanned_keys(existing));

        // The placeholder for the unique ID is padded with zeros, so it cannot collide with a generated ID, which never
        // contains a 0.
        let identity = planned.to_identity(existing, keys, |prefix| format!("{prefix}{number:017}"));
        let put = Command::PutIdentity(command::PutIdentity { identity, expected: None });
        apply_command(&mut state, None, UnixMillis(0), &put)
            .map_err(|refusal| Box::new((name, PolicyTexts::of(&put).locate(refusal))))?;
    }
    Ok(state)
}

/// Fails if an account's own `organization` contradicts the organization. The state machine does not check this,
/// because moving an account changes both, one after the other.
fn check_accounts(state: &State) -> Result<(), IdentityError> {
    let Some(organization) = state.organization() else {
        return Ok(());
    };
    state
        .accounts()
        .try_for_each(|account| organization.check_membership(account.account, account.organization.as_deref()))
        .map_err(IdentityError::OrganizationConflict)
}

/// Returns whether an identity, or its account, was deleted.
fn was_deleted(state: &State, name: &IdentityName) -> bool {
    let deleted = |name: &IdentityName| state.identity(name).is_none() && state.deletion_revision(name).is_some();
    deleted(name) || name.account().is_some_and(|id| deleted(&IdentityName::Account(id)))
}

/// The result of applying one identity of a plan.
enum ApplyOutcome {
    Created(Vec<NewAccessKey>),
    Replaced(Vec<NewAccessKey>),
    Unchanged,
    Differs(Vec<&'static str>),
    Deleted,
}

impl IdentityReport {
    fn add(&mut self, name: IdentityName, applied: ApplyOutcome) {
        match applied {
            ApplyOutcome::Created(generated) => {
                self.created.push(name);
                self.generated_keys.extend(generated);
            }
            ApplyOutcome::Replaced(generated) => {
                self.replaced.push(name);
                self.generated_keys.extend(generated);
            }
            ApplyOutcome::Unchanged => self.unchanged += 1,
            ApplyOutcome::Differs(properties) => self.differing.push((name, properties)),
            ApplyOutcome::Deleted => self.deleted.push(name),
        }
    }
}

impl IdentityManager {
    /// Creates the identities of a plan that are absent. Identities that differ or were deleted are left alone, unless
    /// `replace` is set. Identities that the plan does not mention are always kept.
    ///
    /// A plan that the state machine would reject fails before anything is changed. An interrupted call leaves only
    /// complete identities, and the next call finishes the work.
    pub async fn apply_identities(
        &self,
        plan: &[AccountPlan],
        organization: Option<&Organization>,
        replace: bool,
    ) -> Result<IdentityReport, IdentityError> {
        self.apply_plan(plan, organization, replace, None).await
    }

    /// Works like [`apply_identities`](Self::apply_identities) with `replace`, and remembers the plan's file. A start with
    /// that file then removes what has left it since.
    pub async fn apply_identity_file(
        &self,
        plan: &[AccountPlan],
        organization: Option<&Organization>,
        file: &IdentityFileLocation,
    ) -> Result<IdentityReport, IdentityError> {
        let replace = true;
        self.apply_plan(plan, organization, replace, Some(file)).await
    }

    async fn apply_plan(
        &self,
        plan: &[AccountPlan],
        organization: Option<&Organization>,
        replace: bool,
        file: Option<&IdentityFileLocation>,
    ) -> Result<IdentityReport, IdentityError> {
        // Other Regions would treat the new roles as undeclared. A cluster must still start with its file.
        if replace {
            self.check_no_outage()?;
        }
        self.wait_until_identities_writable().await?;
        if plan.iter().any(|account| account.organization.is_some()) {
            self.log.wait_for_feature(Feature::Organizations).await;
        }
        match organization {
            // If the level stays too low, the plan is rejected below.
            Some(planned) if replace => drop(self.log.require_feature(planned.feature()).await),
            // A start waits longer, because its other nodes may be starting too.
            Some(planned) => self.log.wait_for_feature(planned.feature()).await,
            None => {}
        }

        // Try the whole plan on a copy of the state first.
        let all = in_creation_order(plan, organization);
        let state = self.log.latest_identities().await?;
        match try_plan(&state, &all, replace).map_err(|rejection| rejection.1) {
            // A start keeps the identities that differ, so they must not stop it.
            Ok(result) if replace || state.organization().is_none() => check_accounts(&result)?,
            Ok(_) => {}
            // The cluster must start, or it could never be reconciled.
            Err(refusal @ Refusal::NotReconciled { .. }) if !replace => {
                tracing::warn!("the identity file has new identities, which the next start creates: {refusal}");
                self.replication.recover(RecoveryStep::CompleteJoin).await?;
                return Ok(IdentityReport { is_postponed: true, ..IdentityReport::default() });
            }
            Err(refusal) => return Err(IdentityError::PlanRejected(refusal)),
        }
        let mut baseline = match file {
            Some(file) => Some(self.begin_overwrite(&state, &all, file).await?),
            None => None,
        };
        drop(state);

        self.applied_identities.store(0, Ordering::Relaxed);
        let mut report = IdentityReport::default();
        let (accounts, users_and_roles) = all.split_at(plan.len() + usize::from(organization.is_some()));
        // A batch is applied concurrently, so finish the accounts before starting on their users and roles.
        for identities in [accounts, users_and_roles] {
            for batch in identities.chunks(PROPOSAL_BATCH_SIZE) {
                let applying = batch.iter().map(|planned| self.apply_identity(planned, replace));
                for (planned, applied) in batch.iter().zip(join_all(applying).await) {
                    report.add(planned.name(), applied?);
                    self.applied_identities.fetch_add(1, Ordering::Relaxed);
                }
            }
        }

        // A trust policy may name an identity that comes later in the plan, so bind it only now. An interrupted
        // call may have left roles unbound. A restart skips those, because it must succeed while IAM writes are frozen.
        let binds_all = replace || self.group.state().is_new_region();
        let mut roles = if binds_all { all.iter().map(PlannedIdentity::name).collect() } else { report.changed() };
        roles.retain(|name| matches!(name, IdentityName::Role(..)));
        for batch in roles.chunks(PROPOSAL_BATCH_SIZE) {
            let binding = batch.iter().map(|role| self.bind_trust_policy(role));
            join_all(binding).await.into_iter().collect::<Result<(), _>>()?;
        }

        if let Some(baseline) = &mut baseline {
            baseline.finish(&self.log).await?;
        }

        // A new Region waits for its identities before it serves requests. Record that it has them.
        if self.group.state().is_new_region() {
            self.replication.recover(RecoveryStep::CompleteJoin).await?;
        }
        Ok(report)
    }

    /// Binds the users and roles in a role's trust policy to their unique IDs.
    async fn bind_trust_policy(&self, role: &IdentityName) -> Result<(), IdentityError> {
        let changed = self.change_identity(role, |existing| {
            let Some(Identity::Role(role)) = existing else {
                return Ok(None);
            };
            let trust = StoredPolicy::new(self.group.state().bind_policy(role.trust.text()));
            let role = (trust != role.trust).then(|| Role { trust, ..role.clone() });
            Ok(role.map(Identity::Role))
        });
        changed.await.map(drop)
    }

    /// Returns how many identities of the latest plan have been processed, whether or not they changed.
    pub fn applied_identities(&self) -> usize {
        self.applied_identities.load(Ordering::Relaxed)
    }

    /// Creates one planned identity if it is absent. An identity that differs or was deleted is only reported, unless
    /// `replace` is set.
    async fn apply_identity(
        &self,
        planned: &PlannedIdentity<'_>,
        replace: bool,
    ) -> Result<ApplyOutcome, IdentityError> {
        let name = planned.name();
        let state = self.log.latest_identities().await?;
        let existing = state.identity(&name).map(|row| &row.identity);

        if !replace {
            if was_deleted(&state, &name) {
                return Ok(ApplyOutcome::Deleted);
            }
            if let Some(existing) = existing {
                let differences = self.differences(planned, existing)?;
                return Ok(if differences.is_empty() {
                    ApplyOutcome::Unchanged
                } else {
                    ApplyOutcome::Differs(differences)
                });
            }
        }
        let was_absent = existing.is_none();
        drop(state);

        let mut generated = Vec::new();
        let changed = self.change_identity(&name, |existing| {
            // This closure runs again after a conflict, so discard the secrets of an earlier attempt.
            generated.clear();
            if let Some(existing) = existing
                && self.differences(planned, existing)?.is_empty()
            {
                return Ok(None);
            }

            let existing_keys = existing.map_or(&[][..], Identity::access_keys);
            let key = |plan: &AccessKeyPlan| {
                let account = name.account().expect("the owner of an access key belongs to an account");
                self.planned_key(account, plan, existing_keys, &mut generated)
            };
            let mut keys = planned.access_keys().iter().map(key).collect::<Result<Vec<_>, _>>()?;
            keys.extend(planned.unplanned_keys(existing));
            Ok(Some(planned.to_identity(existing, keys, |prefix| self.declared_unique_id(prefix, &name))))
        });

        Ok(match (changed.await?, was_absent) {
            (false, _) => ApplyOutcome::Unchanged,
            (true, true) => ApplyOutcome::Created(generated),
            (true, false) => ApplyOutcome::Replaced(generated),
        })
    }

    /// Returns the unique ID for a user or role that a file creates.
    fn declared_unique_id(&self, prefix: &str, name: &IdentityName) -> String {
        match self.group.state().deletion_revision(name) {
            // Only the IDs of a stack's identities may be hexadecimal, and `R` is no such digit.
            Some(revision) => successor_id(&self.new_unique_id(&format!("{prefix}R")), revision),
            None => self.new_unique_id(prefix),
        }
    }

    /// Builds a planned access key. It reuses the existing key if the secret matches, and adds a newly generated secret
    /// to `generated`.
    fn planned_key(
        &self,
        account: AccountId,
        plan: &AccessKeyPlan,
        existing_keys: &[AccessKey],
        generated: &mut Vec<NewAccessKey>,
    ) -> Result<AccessKey, IdentityError> {
        let actual = existing_keys.iter().find(|key| key.id == plan.id);
        if let Some(actual) = actual
            && self.has_planned_secret(account, actual, plan)?
        {
            return Ok(AccessKey { active: plan.active, ..actual.clone() });
        }
        let secret = match &plan.secret {
            Some(secret) => secret.clone(),
            None => {
                let secret = super::new_secret(&*self.world.entropy);
                generated.push(NewAccessKey { id: plan.id.clone(), secret: secret.clone() });
                secret
            }
        };
        Ok(self.seal_access_key(account, &plan.id, secret.as_bytes(), plan.active))
    }

    /// Returns whether an existing access key has the planned secret. A plan without a secret always matches.
    fn has_planned_secret(
        &self,
        account: AccountId,
        actual: &AccessKey,
        plan: &AccessKeyPlan,
    ) -> Result<bool, IdentityError> {
        let Some(secret) = &plan.secret else {
            return Ok(true);
        };
        let name = access_key_secret_name(account, &actual.id);
        let unsealed = self.secrets.keyring().unseal_identity(&name, &actual.secret);
        let unsealed = unsealed.map_err(|error| super::unseal_failed(&name, error))?;
        Ok(*unsealed == secret.as_bytes())
    }

    /// Returns the names of the properties in which an existing identity differs from the plan.
    fn differences(
        &self,
        planned: &PlannedIdentity<'_>,
        existing: &Identity,
    ) -> Result<Vec<&'static str>, IdentityError> {
        let mut differing = Vec::new();
        let mut compare = |property: &'static str, same: bool| {
            if !same {
                differing.push(property);
            }
        };

        match (planned, existing) {
            (PlannedIdentity::Account(plan), Identity::Account(actual)) => {
                compare("alias", plan.alias == actual.alias);
                compare("organization", plan.organization == actual.organization);
            }
            (PlannedIdentity::User(_, plan), Identity::User(actual)) => {
                compare("name", plan.name == actual.name);
                compare("path", plan.path == actual.path);
                compare("tags", plan.tags == actual.tags);
                compare("policies", same_policies(&plan.policies, &actual.policies));
                compare("boundary", same_boundary(plan.boundary.as_deref(), actual.boundary.as_ref()));
            }
            (PlannedIdentity::Role(_, plan), Identity::Role(actual)) => {
                compare("name", plan.name == actual.name);
                compare("path", plan.path == actual.path);
                compare("tags", plan.tags == actual.tags);
                let state = self.group.state();
                compare(
                    "trust",
                    is_same_policy(&plan.trust, &actual.trust)
                        || is_same_policy(
                            &state.bind_policy(&plan.trust),
                            &StoredPolicy::new(state.bind_policy(actual.trust.text())),
                        ),
                );
                compare("policies", same_policies(&plan.policies, &actual.policies));
                compare("boundary", same_boundary(plan.boundary.as_deref(), actual.boundary.as_ref()));
                let seconds = plan.session_seconds_max.unwrap_or(SESSION_SECONDS_MIN);
                compare("max_session_seconds", seconds == actual.session_seconds_max);
            }
            (PlannedIdentity::Organization(plan), Identity::Organization(actual)) => {
                organization::differences(plan, actual).for_each(|field| compare(field, false));
            }
            _ => unreachable!("an identity was looked up by its kind and name"),
        }

        compare("managed_policies", existing.iam_settings().is_none_or(|iam| iam.policy_arns().next().is_none()));
        compare("groups", existing.iam_settings().is_none_or(|iam| iam.groups.is_empty()));

        let mut same_keys = true;
        for plan in planned.access_keys() {
            let account = planned.name().account().expect("every account, user and role belongs to an account");
            let actual = existing.access_keys().iter().find(|key| key.id == plan.id);
            same_keys &= match actual {
                Some(actual) => plan.active == actual.active && self.has_planned_secret(account, actual, plan)?,
                None => false,
            };
        }
        compare(ACCESS_KEYS, same_keys);

        Ok(differing)
    }
}

fn same_policies(planned: &BTreeMap<String, String>, actual: &BTreeMap<String, StoredPolicy>) -> bool {
    planned.len() == actual.len()
        && planned.iter().all(|(name, text)| actual.get(name).is_some_and(|policy| is_same_policy(text, policy)))
}

fn same_boundary(planned: Option<&str>, actual: Option<&StoredPolicy>) -> bool {
    match (planned, actual) {
        (Some(text), Some(policy)) => is_same_policy(text, policy),
        _ => planned.is_none() && actual.is_none(),
    }
}

/// Returns whether a text equals a policy apart from its formatting, which depends on the editor that saved the file.
fn is_same_policy(text: &str, policy: &StoredPolicy) -> bool {
    text == policy.text() || canonical_json(text) == canonical_json(policy.text())
}
