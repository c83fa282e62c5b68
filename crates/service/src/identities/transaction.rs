//! Runs an IAM request as a transaction on the identities, with optimistic concurrency control.
//!
//! The request reads a linearizable view, and is authorized against it. Its write is proposed together with the
//! revisions of its target, its caller, the caller's groups and policies, and the organization. The state machine
//! rejects the write if any of them has changed, and the request then runs again, after a new authentication if the
//! caller itself has changed. A revocation is therefore as atomic for IAM as it is for KMS.

use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_authz::{
    AuthorizationRequest, ConditionContext, ConditionValues, Denied, DeniedReason, DeniedResource, ResourceSide, decide,
};
use keyrum_state::{
    AccessKey, Caller, Command, Enforcement, Feature, Identity, IdentityName, Refusal, State, command,
    global_condition_values,
};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{Region, UnixMillis};
use tokio::time::{Instant, timeout_at};

use super::{IdentityError, IdentityReads, NewAccessKey};
use crate::identities::IdentityManager;
use crate::{RequestContext, ServiceError};

/// How many times a request runs if it conflicts with concurrent changes.
const ATTEMPTS_MAX: usize = 32;

/// How long after its start a request may still wait for the other Regions. It must respond before
/// a proxy gives up on it.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// One attempt of an IAM request.
pub struct IamTransaction<'a> {
    /// The view that the request reads, as seen from the Region that serves IAM in the request's partition.
    pub state: &'a State,
    /// The request's caller. All identities that it can name belong to the caller's account.
    pub caller: &'a Caller,
    /// The identity to delete when the request succeeds.
    pub delete: Option<IdentityName>,
    /// The identity to store when the request succeeds.
    pub put: Option<Identity>,
    manager: &'a IdentityManager,
    reads: IdentityReads<'a>,
}

impl<'a> IamTransaction<'a> {
    /// Returns an identity, and makes the write depend on its staying as it is.
    pub fn get(&mut self, name: IdentityName) -> Option<&'a Identity> {
        self.reads.get(name)
    }

    /// Checks that the caller's policies allow an IAM action. `conditions` has the request's own condition keys, by
    /// lowercase name.
    pub fn authorize(
        &mut self,
        action: &'static str,
        resource: &str,
        conditions: &BTreeMap<String, ConditionValues<'static>>,
    ) -> Result<(), Denied> {
        let state = self.state;
        let caller = self.caller;

        // Read the caller's identity, groups and managed policies, so that the transaction depends on them.
        let iam = self.get(caller.identity_name()).and_then(Identity::iam_settings);
        for group in iam.into_iter().flat_map(|iam| state.groups_of(iam)) {
            self.get(IdentityName::Group(group.account, group.name.clone()));
        }
        for arn in iam.into_iter().flat_map(|iam| state.policy_arns_of(iam)) {
            if !planted::is(Bug::PolicyReadUnrecorded) {
                self.reads.policy_document(arn);
            }
        }
        self.reads.depend_on_organization();

        let resolved = state.resolve_caller(caller).ok_or_else(|| Denied {
            principal: caller.arn.clone(),
            action: action.to_owned(),
            resource: DeniedResource::Arn(resource.to_owned()),
            reason: DeniedReason::NoIdentityBasedPolicy,
        })?;
        let context = IamConditions { state, caller, conditions };
        let decide_on = |resource| {
            let request = AuthorizationRequest {
                requester: resolved.requester(),
                service: "iam",
                action,
                resource,
                context: &context,
                revised_rules: true,
            };
            decide(&request, &resolved.identity_policies(), &ResourceSide::None).map(drop)
        };

        // The entity is the same in every partition, so signing for another one must not evade a Deny.
        let in_own_partition =
            resource.replacen(state.region().partition(), self.manager.group.region().partition(), 1);
        if in_own_partition != resource
            && let Err(denied) = decide_on(&in_own_partition)
            && matches!(
                denied.reason,
                DeniedReason::DeniedByIdentityPolicy
                    | DeniedReason::DeniedByPermissionsBoundary
                    | DeniedReason::DeniedBySessionPolicy
                    | DeniedReason::DeniedByControlPolicy { .. }
            )
        {
            return Err(denied);
        }

        decide_on(resource)
    }

    /// Returns the accounts that the node enforces.
    pub fn enforcement(&self) -> Enforcement {
        self.manager.enforcement()
    }

    /// Returns the time by the Region's clock.
    pub fn now(&self) -> UnixMillis {
        self.state.region_time(self.manager.world.clock.now())
    }

    /// Generates the unique ID of an entity.
    pub fn new_unique_id(&self, prefix: &str) -> String {
        self.manager.new_unique_id(prefix)
    }

    /// Generates an access key.
    pub fn new_access_key(&self) -> NewAccessKey {
        self.manager.new_access_key()
    }

    /// Returns an active access key of the caller's account in its stored form, with the secret encrypted.
    pub fn seal_access_key(&self, key: &NewAccessKey) -> AccessKey {
        let (account, active) = (self.caller.account, true);
        AccessKey {
            created: self.now(),
            ..self.manager.seal_access_key(account, &key.id, key.secret.as_bytes(), active)
        }
    }
}

struct IamConditions<'a> {
    state: &'a State,
    caller: &'a Caller,
    conditions: &'a BTreeMap<String, ConditionValues<'static>>,
}

impl ConditionContext for IamConditions<'_> {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        let own = self.conditions.get(key).cloned();
        own.or_else(|| global_condition_values(self.state, self.caller, self.caller.account, key))
    }
}

impl IdentityManager {
    /// Rejects an IAM write during an outage of this Region, because no other Region could learn of it.
    pub fn check_no_outage(&self) -> Result<(), ServiceError> {
        if self.faults.has_outage() {
            let why = format!(
                "{}, which commits IAM writes, has an outage; `keyrum fault heal` ends it",
                self.group.region()
            );
            return Err(ServiceError::Unavailable { why });
        }
        Ok(())
    }

    /// Runs an IAM request, and returns its result. If it succeeds with a write, this commits the write and waits a
    /// limited time until every Region has it. `run` is called again after a conflict.
    ///
    /// All partitions share the identities. The request sees their ARNs in the partition of the Region `signed_for`.
    pub async fn run_iam_request<T, E>(
        &self,
        ctx: &RequestContext,
        signed_for: Option<&Region>,
        run: impl Fn(&mut IamTransaction<'_>) -> Result<T, E>,
    ) -> Result<Result<T, E>, IdentityError> {
        let deadline = Instant::now() + WAIT_MAX;
        self.check_caller(ctx).await?;

        let own_partition = self.group.region().partition();
        let region = signed_for.unwrap_or(self.group.region()).iam_region();
        let caller =
            Caller { arn: ctx.caller.arn.replacen(own_partition, region.partition(), 1), ..ctx.caller.clone() };

        // Only a user's or root user's session lacks a role. It would need MFA to call IAM, and Keyrum has no MFA.
        // Source: AWS STS API Reference, GetSessionToken.
        if caller.is_declared()
            && caller.details.access_key.starts_with("ASIA")
            && !matches!(caller.identity_name(), IdentityName::Role(..))
        {
            return Err(Refusal::CredentialsInvalid.into());
        }

        let retry = ctx.retry.clone().unwrap_or_default();
        for _ in 0..ATTEMPTS_MAX {
            let state = self.log.read_latest(ctx).await?;
            let state = state.seen_from(region.clone());
            let mut transaction = IamTransaction {
                state: &state,
                caller: &caller,
                delete: None,
                put: None,
                manager: self,
                reads: IdentityReads::new(&state, ctx.based_on.clone()),
            };
            let result = run(&mut transaction);
            let IamTransaction { reads, delete, put, .. } = transaction;
            let mut changed: Vec<_> = put.iter().map(Identity::name).chain(delete.clone()).collect();
            if result.is_err() || changed.is_empty() {
                return Ok(result);
            }

            self.check_home()?;
            self.check_no_outage()?;
            let has_groups = put.as_ref().is_some_and(|put| put.level() >= Feature::Groups.level());
            let feature = if has_groups { Feature::Groups } else { Feature::IamApi };
            self.log.require_feature(feature).await?;
            self.ensure_session_key().await?;

            let based_on = reads.into_revisions();
            let change = Command::ChangeIdentities(command::ChangeIdentities { based_on, delete, put });
            match self.propose_change(change).await {
                Ok(_) => {
                    retry.end_turn();
                    // The session key may be new too. Without one, this request has just created the first.
                    changed.push(IdentityName::SessionKey(state.newest_session_key().map_or(1, |key| key.version)));
                    // The write is committed, so it succeeds even if another Region is unreachable or this node lags.
                    let _ = timeout_at(deadline, self.wait_for_identity_replication(&changed, deadline)).await;
                    return Ok(result);
                }
                // Conflicting requests take turns, so that they do not keep conflicting with each other.
                Err(ServiceError::Refused(Refusal::IdentityChanged { .. })) => {
                    retry.take_turn(&self.iam_retry_lock).await;
                }
                Err(ServiceError::Refused(refusal)) => return Err(refusal.into()),
                Err(error) => return Err(error.into()),
            }
        }

        let name = IdentityName::Account(ctx.caller.account);
        Err(IdentityError::Contended { name })
    }
}
