//! Authorizes a caller's action on a key, an alias or an account, and returns proof that the action is allowed.
//!
//! This module builds the authorization requests that `keyrum-authz` evaluates. The functions that decide commands
//! require a [`Permitted`] or a [`Permit`] instead of a bare key ID, so code that omits the check does not compile.
//!
//! Policies, grants and identities are read from the same state that the command modifies, or that supplies the key for
//! a read. Granting or revoking a permission is therefore an entry in the Region's log, and an operation that comes
//! after a revocation in the log cannot use the revoked permission. In the `local` and `eventual` read modes, a read
//! that is served from stale state is also authorized against that stale state. These modes exist so that tests can
//! observe such staleness.
//!
//! `legacy::authorization` has the rules that apply before [`Feature::Authorization`].

use std::sync::Arc;

use keyrum_authz::{
    AuthorizationRequest, CREATE_SERVICE_LINKED_ROLE, ConditionValues, Denied, DeniedReason, DeniedResource,
    IdentitySide, KeyPolicy, Permit, Policy, PolicyKind, PrincipalKind, Requester, ResourceSide, evaluate,
    gather_evidence, locks_out, service_of,
};
use keyrum_types::Mechanism;
use keyrum_types::{AccountId, AliasName, Region, UnixMillis};

use crate::authorization::condition_keys::{ConditionSources, RequestConditions};
use crate::authorization::grant_lookup::strongest_grant;
use crate::authorization::trace;
use crate::{Alias, Caller, Command, Enforcement, Feature, Key, KeyRef, Refusal, ResolvedCaller, State, legacy};

/// The service principal and the name of the service-linked role with which KMS synchronizes multi-Region keys.
const MULTI_REGION_SERVICE: &str = "mrk.kms.amazonaws.com";
const MULTI_REGION_ROLE: &str = "AWSServiceRoleForKeyManagementServiceMultiRegionKeys";

/// A key, together with proof that a caller may perform one action on it. The fields are private, so only a successful
/// authorization can create this value.
#[derive(Debug)]
pub struct Permitted<'s> {
    key: &'s Arc<Key>,
    _permit: Permit,
}

impl<'s> Permitted<'s> {
    /// Returns the key.
    pub fn key(&self) -> &'s Arc<Key> {
        self.key
    }

    pub(crate) fn reference(&self) -> KeyRef {
        self.key.reference()
    }
}

/// Looks up a key, and checks that the caller may perform `action` (without the `kms:` prefix) on it. `conditions`
/// supplies the request's values for policy condition keys.
///
/// A missing key in the caller's own account fails with [`Refusal::NoSuchKey`]. A missing key in another account fails
/// as not authorized, so that callers cannot discover which key IDs another account has.
pub fn permit_key<'s>(
    state: &'s State,
    caller: &Caller,
    key: KeyRef,
    action: &'static str,
    conditions: &dyn RequestConditions,
) -> Result<Permitted<'s>, Refusal> {
    permit_key_with(state, caller, key, action, conditions, GrantUse::Consider)
}

/// Passes the request that [`permit_key`] would evaluate to `inspect`, and decides nothing.
pub fn inspect_key_request<T>(
    state: &State,
    caller: &Caller,
    key: &Key,
    action: &'static str,
    conditions: &dyn RequestConditions,
    inspect: impl FnOnce(&AuthorizationRequest<'_>) -> T,
) -> T {
    let identity = CallerIdentity::resolve(state, caller);
    let check = AccessCheck::new(state, identity, action, conditions);
    check.with_request(&state.key_arn(key.reference()), Some(key), inspect)
}

/// Authorizes an action on a key by the rules before [`Feature::Authorization`].
fn permit_key_by_account<'s>(
    state: &'s State,
    caller: &Caller,
    key: KeyRef,
    action: &'static str,
) -> Result<Permitted<'s>, Refusal> {
    let (key, _permit) = legacy::authorization::permit_key(state, caller, key, action)?;
    Ok(Permitted { key, _permit })
}

/// Implements [`permit_key`], with a choice of whether the key's grants can allow the action.
fn permit_key_with<'s>(
    state: &'s State,
    caller: &Caller,
    key: KeyRef,
    action: &'static str,
    conditions: &dyn RequestConditions,
    grants: GrantUse,
) -> Result<Permitted<'s>, Refusal> {
    trace::note_key(key, action);
    if !state.has(Feature::Authorization) {
        return permit_key_by_account(state, caller, key, action);
    }

    let Some(existing) = state.key(key) else {
        return Err(if key.account == caller.account {
            Refusal::NoSuchKey { key }
        } else {
            cross_account_denial(state, caller, key.account, action, conditions)
        });
    };

    let identity = CallerIdentity::resolve(state, caller);
    let check = AccessCheck::new(state, identity, action, conditions);
    let permit = check.authorize_key(existing, grants)?;
    Ok(Permitted { key: existing, _permit: permit })
}

/// Returns the error for a key or an alias that does not exist in another account. It is the same error that an
/// unauthorized caller gets for an existing key, so it does not reveal that the resource is missing.
pub fn cross_account_denial(
    state: &State,
    caller: &Caller,
    owner: AccountId,
    action: &'static str,
    conditions: &dyn RequestConditions,
) -> Refusal {
    let resource = DeniedResource::OtherAccount;
    let reason = DeniedReason::NoResourceBasedPolicy;
    let refusal = not_authorized(caller, action, resource, reason);
    if !state.has(Feature::Authorization) {
        return refusal;
    }
    let identity = CallerIdentity::resolve(state, caller);
    let check = AccessCheck::new(state, identity, action, conditions);
    check.authorize_resource("*", None, &missing_key(owner)).err().unwrap_or(refusal)
}

/// Returns a key whose policy allows nothing, as an unparsable one does. A denial then gives the same reason as it
/// would for an existing key, which depends on the caller's own policies.
fn missing_key(owner: AccountId) -> ResourceSide<'static> {
    ResourceSide::Key { owner, policy: KeyPolicy::Unparsable, grant: None }
}

fn not_authorized(caller: &Caller, action: &'static str, resource: DeniedResource, reason: DeniedReason) -> Refusal {
    Refusal::NotAuthorized(Denied { principal: caller.arn.clone(), action: action.to_owned(), resource, reason })
}

/// Checks that the caller may perform `action` (without the `kms:` prefix), for actions to which no key policy applies.
/// `resource` is an ARN, or `*` if the action has no resource.
pub fn permit_account(
    state: &State,
    caller: &Caller,
    action: &'static str,
    resource: &str,
    conditions: &dyn RequestConditions,
) -> Result<Permit, Refusal> {
    if !state.has(Feature::Authorization) {
        return legacy::authorization::permit_account(caller, action, caller.account);
    }
    let identity = CallerIdentity::resolve(state, caller);
    let check = AccessCheck::new(state, identity, action, conditions);
    check.authorize_resource(resource, None, &ResourceSide::None)
}

/// A caller, together with the user, role or root that it resolves to in the state.
pub(crate) struct CallerIdentity<'a> {
    caller: &'a Caller,
    resolved: Option<ResolvedCaller<'a>>,
}

impl<'a> CallerIdentity<'a> {
    pub(crate) fn resolve(state: &'a State, caller: &'a Caller) -> Self {
        let resolved = state.resolve_caller(caller);
        Self { caller, resolved }
    }

    /// Returns the caller in the form that `keyrum-authz` evaluates.
    pub(crate) fn requester(&self) -> Requester<'_> {
        match &self.resolved {
            Some(resolved) => resolved.requester(),
            // The caller's identity was deleted, so no policy or grant refers to it any more. A federated user without
            // a role or a unique ID serves as a placeholder.
            None => Requester {
                kind: PrincipalKind::FederatedUser,
                account: self.caller.account,
                arn: &self.caller.arn,
                role_arn: None,
                unique_id: "",
            },
        }
    }

    /// Returns the caller's own policies, which are empty if its identity was deleted.
    fn policies(&self) -> IdentitySide<'_> {
        self.resolved.as_ref().map_or_default(ResolvedCaller::identity_policies)
    }
}

/// Whether a key's grants can allow an action.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GrantUse {
    Consider,
    Ignore,
}

/// The inputs for authorizing one action of one caller.
pub(crate) struct AccessCheck<'a> {
    state: &'a State,
    identity: CallerIdentity<'a>,
    action: &'static str,
    conditions: &'a dyn RequestConditions,
}

impl<'a> AccessCheck<'a> {
    pub(crate) fn new(
        state: &'a State,
        identity: CallerIdentity<'a>,
        action: &'static str,
        conditions: &'a dyn RequestConditions,
    ) -> Self {
        Self { state, identity, action, conditions }
    }

    /// Authorizes the action on a key against the key policy, the caller's policies and, optionally, the key's grants.
    fn authorize_key(&self, key: &Key, grants: GrantUse) -> Result<Permit, Refusal> {
        let arn = self.state.key_arn(key.reference());
        let requester = self.identity.requester();
        let caller = self.identity.caller;
        let grant = match grants {
            GrantUse::Consider => {
                let key_ref = key.reference();
                strongest_grant(self.state, key_ref, &requester, self.action, self.conditions, caller)
            }
            GrantUse::Ignore => None,
        };

        // The principal that deploys a seed file is unknown, so it is assumed to have permission for the file's keys.
        let is_deployer = caller.acts_for_seed_file()
            && (self.state.has(Feature::SeededSettings) || self.state.stacks().get(&arn).is_some());
        let policy = match &key.policy {
            None => KeyPolicy::Default,
            Some(_) if is_deployer => KeyPolicy::Default,
            // A policy that an earlier version stored, and that cannot be parsed by the current rules, allows nothing.
            Some(stored) => stored
                .parsed(PolicyKind::Key)
                // A replica can get a session's ID from an upgraded Region, while some nodes here cannot parse it yet.
                .filter(|policy| self.state.has(Feature::BoundPrincipals) || !policy.names_session_id())
                .map_or(KeyPolicy::Unparsable, KeyPolicy::Parsed),
        };

        let resource_side = ResourceSide::Key { owner: key.account, policy, grant };
        match self.authorize_resource(&arn, Some(key), &resource_side) {
            Err(Refusal::NotAuthorized(denied))
                if key.account != caller.account && self.state.organization().is_some() =>
            {
                let reason = self.reason_that_hides(key, &arn, &resource_side).unwrap_or(denied.reason);
                Err(Refusal::NotAuthorized(Denied { reason, ..denied }))
            }
            decision => decision,
        }
    }

    /// Returns the reason for which a missing key would be denied, if another account's key does not admit the caller.
    /// A control policy that tests the key's ARN or tags would otherwise reveal that the key exists.
    #[cold]
    fn reason_that_hides(&self, key: &Key, arn: &str, resource_side: &ResourceSide<'_>) -> Option<DeniedReason> {
        self.identity.resolved.as_ref()?;
        let own_policies = IdentitySide { control_policies: Vec::new(), ..self.identity.policies() };
        let reason =
            self.with_request(arn, Some(key), |request| evaluate(request, &own_policies, resource_side)).err()?;
        if !reason.is_about_resource_policy() {
            return None;
        }

        let missing = missing_key(key.account);
        self.with_request("*", None, |request| evaluate(request, &self.policies_on(None, &missing), &missing)).err()
    }

    /// Returns the caller's own policies, with the control policies that apply to the action on a resource.
    fn policies_on(&self, key: Option<&Key>, resource_side: &ResourceSide<'_>) -> IdentitySide<'_> {
        let mut policies = self.identity.policies();
        match &self.identity.resolved {
            Some(resolved) if resolved.is_exempt_from_control_policies() => {}
            // AWS creates such a key itself, so no policy can deny that.
            _ if self.action == "CreateManagedKey" => policies.control_policies.clear(),
            Some(resolved) if self.state.has_resource_control(self.action, key) => {
                let owner = resource_side.owner().unwrap_or(self.identity.caller.account);
                policies.control_policies.extend(resolved.resource_control_policies(owner));
            }
            _ => {}
        }
        policies
    }

    /// Authorizes the action on a key against the permissions in `resource_side` instead of the key policy. RetireGrant
    /// uses this.
    pub(crate) fn authorize_key_against(
        &self,
        key: KeyRef,
        resource_side: &ResourceSide<'_>,
    ) -> Result<Permit, Refusal> {
        trace::note_key(key, self.action);
        let arn = self.state.key_arn(key);
        self.authorize_resource(&arn, self.state.key(key).map(Arc::as_ref), resource_side)
    }

    /// Evaluates the caller's policies together with `resource_side`, the permissions that are attached to the
    /// resource. `resource` is an ARN or `*`.
    fn authorize_resource(
        &self,
        resource: &str,
        key: Option<&Key>,
        resource_side: &ResourceSide<'_>,
    ) -> Result<Permit, Refusal> {
        if self.identity.resolved.is_none() {
            // A deleted identity is denied even the actions that a policy allows for all principals.
            let caller = self.identity.caller;
            let is_own_account = key.is_none_or(|key| key.account == caller.account);
            let resource = match resource {
                "*" => DeniedResource::Any,
                arn if is_own_account => DeniedResource::Arn(arn.to_owned()),
                _ => DeniedResource::OtherAccount,
            };
            return Err(not_authorized(caller, self.action, resource, DeniedReason::NoIdentityBasedPolicy));
        }

        let decision = self.with_request(resource, key, |request| {
            let policies = self.policies_on(key, resource_side);
            let decision = keyrum_authz::decide(request, &policies, resource_side);
            if let Err(denied) = &decision {
                let evidence = || gather_evidence(request, &policies, resource_side, Err(denied.reason.clone()));
                trace::note_denial(self.state, evidence);
            }
            decision
        });
        decision.map_err(Refusal::NotAuthorized)
    }

    /// Builds the authorization request, and passes it to `inspect`.
    fn with_request<T>(
        &self,
        resource: &str,
        key: Option<&Key>,
        inspect: impl FnOnce(&AuthorizationRequest<'_>) -> T,
    ) -> T {
        let context = ConditionSources {
            state: self.state,
            caller: self.identity.caller,
            request: self.conditions,
            key,
            action: self.action,
        };
        inspect(&AuthorizationRequest {
            requester: self.identity.requester(),
            service: service_of(self.action),
            action: self.action,
            resource,
            context: &context,
            revised_rules: self.state.has(Feature::CorrectedEvaluation),
        })
    }
}

/// An alias name, together with proof that a caller may perform one action on it.
#[derive(Debug)]
pub(crate) struct PermittedAlias<'c> {
    pub(crate) name: &'c AliasName,
    _permit: Permit,
}

/// The subject of a check: a key that need not exist yet, or be in this Region.
#[derive(Clone, Copy)]
pub(crate) struct KeyInRegion<'a> {
    pub(crate) key: KeyRef,
    pub(crate) region: &'a Region,
    pub(crate) conditions: &'a dyn RequestConditions,
    /// The existing key, which supplies the values that `conditions` lacks.
    pub(crate) stored: Option<&'a Key>,
}

/// A caller's command, with everything that is needed to authorize and decide it.
#[derive(Clone, Copy)]
pub(crate) struct Call<'s> {
    pub(crate) state: &'s State,
    pub(crate) caller: &'s Caller,
    /// The command, which also supplies the values of policy condition keys.
    pub(crate) command: &'s Command,
    /// The time of the command, by the Region's clock.
    pub(crate) at: UnixMillis,
}

impl<'s> Call<'s> {
    /// Returns the name of the command's operation, which is also its IAM action.
    pub(crate) fn action(&self) -> &'static str {
        self.command.name()
    }

    /// Looks up a key, and authorizes the command's action on it.
    pub(crate) fn permit_key(&self, key: KeyRef) -> Result<Permitted<'s>, Refusal> {
        let (state, action) = (self.state, self.action());
        match permit_key(state, self.caller, key, action, self.command) {
            Err(Refusal::NotAuthorized(_)) if state.switches.skips(Mechanism::LogAuthorization) => {
                permit_key_by_account(state, self.caller, key, action)
            }
            permitted => permitted,
        }
    }

    /// Looks up a key, and authorizes the command's action on it by policies alone.
    pub(crate) fn permit_key_without_grants(&self, key: KeyRef) -> Result<Permitted<'s>, Refusal> {
        let (state, caller) = (self.state, self.caller);
        let grants = GrantUse::Ignore;
        permit_key_with(state, caller, key, self.action(), self.command, grants)
    }

    /// Authorizes the command's action in the caller's account, on the resource `*`.
    pub(crate) fn permit_account(&self) -> Result<Permit, Refusal> {
        permit_account(self.state, self.caller, self.action(), "*", self.command)
    }

    /// Authorizes the creation of a key, and its tags if it has any. Every Region has the same identities and identity
    /// policies, so the checks of a replica's Region can be made here.
    pub(crate) fn permit_creation(&self, new: KeyInRegion<'_>, has_tags: bool) -> Result<(), Refusal> {
        let _permit = permit_account(self.state, self.caller, "CreateKey", "*", new.conditions)?;
        if has_tags {
            let arn = self.state.key_arn_in(new.region, new.key);
            let _permit = permit_account(self.state, self.caller, "TagResource", &arn, new.conditions)?;
        }
        Ok(())
    }

    /// Authorizes the creation of the service-linked role that an account's first multi-Region key needs. Only
    /// `--enforce-iam` asks for this.
    ///
    /// Deviation: the role is not stored. It counts as existing in a Region in which the account has a multi-Region key.
    pub(crate) fn permit_service_linked_role(&self) -> Result<(), Refusal> {
        let (state, caller, account) = (self.state, self.caller, self.caller.account);
        if state.enforcement_for(caller) != Enforcement::AllAccounts
            || state.has_multi_region_key(account)
            || state.role_is_declared(account, MULTI_REGION_ROLE)
        {
            return Ok(());
        }
        let partition = state.partition();
        let arn =
            format!("arn:{partition}:iam::{account}:role/aws-service-role/{MULTI_REGION_SERVICE}/{MULTI_REGION_ROLE}");
        let conditions = ServiceLinkedRoleConditions(state.region().iam_region());
        permit_account(state, caller, CREATE_SERVICE_LINKED_ROLE, &arn, &conditions).map(drop)
    }

    /// Returns whether the caller could still call PutKeyPolicy if the key had `policy`. This is the lockout safety check.
    ///
    /// Deviation: in an account that is not enforced, a policy that delegates to the account is enough.
    pub(crate) fn may_put_policy(&self, target: KeyInRegion<'_>, policy: &Policy) -> bool {
        let state = self.state;
        let identity = CallerIdentity::resolve(state, self.caller);
        let check = AccessCheck::new(state, identity, "PutKeyPolicy", target.conditions);
        let is_enforced = state.enforces_account_of(self.caller);
        let own_policies = if is_enforced { check.identity.policies() } else { IdentitySide::of_root() };

        let arn = state.key_arn_in(target.region, target.key);
        check.with_request(&arn, target.stored, |request| !locks_out(policy, request, &own_policies))
    }

    /// Authorizes the command's action on an alias in the caller's account. The alias does not have to exist.
    pub(crate) fn permit_alias<'c>(&self, name: &'c AliasName) -> Result<PermittedAlias<'c>, Refusal> {
        let (state, caller) = (self.state, self.caller);
        let arn = state.alias_arn(caller.account, name);
        Ok(PermittedAlias { name, _permit: permit_account(state, caller, self.action(), &arn, self.command)? })
    }

    /// Returns an alias in the caller's account, or fails with [`Refusal::NoSuchAlias`].
    pub(crate) fn existing_alias(&self, name: &AliasName) -> Result<&'s Alias, Refusal> {
        let alias = self.state.alias(self.caller.account, name);
        alias.ok_or_else(|| Refusal::NoSuchAlias { alias: name.clone() })
    }
}

/// The condition keys of the IAM request that creates the service-linked role, with the Region that serves IAM.
struct ServiceLinkedRoleConditions(Region);

impl RequestConditions for ServiceLinkedRoleConditions {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        match key {
            "iam:awsservicename" => Some(ConditionValues::One(MULTI_REGION_SERVICE.into())),
            "aws:requestedregion" => Some(ConditionValues::One(self.0.as_str().into())),
            _ => None,
        }
    }
}

/// Returns the caller of an API command, or rejects the command if it has no caller.
pub(crate) fn require_caller<'c>(caller: Option<&'c Caller>, action: &'static str) -> Result<&'c Caller, Refusal> {
    caller.ok_or_else(|| {
        Refusal::NotAuthorized(Denied {
            principal: String::new(),
            action: action.to_owned(),
            resource: DeniedResource::Any,
            reason: DeniedReason::NoCaller,
        })
    })
}

/// Rejects an internal command, such as `Tick`, if it has a caller. Only the Region itself may propose these commands.
pub(crate) fn require_internal(caller: Option<&Caller>, action: &'static str) -> Result<(), Refusal> {
    let Some(caller) = caller else { return Ok(()) };
    let (resource, reason) = (DeniedResource::Any, DeniedReason::RegionOnly);
    Err(not_authorized(caller, action, resource, reason))
}
