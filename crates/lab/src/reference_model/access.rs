//! The model's callers: it gets their credentials from IAM and STS, and decides what they may do.
//!
//! Source of the decisions: IAM User Guide, "Policy evaluation logic".

use keyrum_types::Operation;
use serde_json::{Value, json};

use super::entity::Kind;
use super::expectation::Errors;
use super::grants::Terms;
use super::indexes::{EntityIndex, KeyIndex, RegionIndex};
use super::key::{Context, NOT_FOUND, arn_prefix};
use super::requests::Request;
use super::statement::{Principal, Statement};
use super::{ACCOUNT, Model, Step};
use crate::workload::session::{Flaw, Session};

pub(super) const DENIED: &str = "AccessDeniedException";

struct AccessErrors {
    denied: &'static str,
    unknown_credentials: &'static str,
    expired_credentials: &'static str,
}

const KMS_ERRORS: AccessErrors = AccessErrors {
    denied: DENIED,
    unknown_credentials: "UnrecognizedClientException",
    expired_credentials: "ExpiredTokenException",
};
const QUERY_ERRORS: AccessErrors = AccessErrors {
    denied: "AccessDenied",
    unknown_credentials: "InvalidClientTokenId",
    expired_credentials: "ExpiredToken",
};

/// How close to its expiry a session may be accepted or rejected.
const EXPIRY_TOLERANCE_MS: u64 = 2_000;

/// The default duration of a role's session, and the longest of one that another session starts.
const HOUR_SECONDS: u64 = 3_600;

const SESSION_NAME: &str = "model";

/// How often a role's session has an inline policy, and how often a managed one.
const INLINE_POLICY_PERCENT: u64 = 25;
const MANAGED_POLICY_PERCENT: u64 = 40;

/// An access key, a session or a role URL.
#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) entity: EntityIndex,
    pub(super) session: Session,
    pub(super) temporary: Option<Temporary>,
}

/// What only a session has.
#[derive(Clone, Default)]
pub(super) struct Temporary {
    /// When it expires, by the wall clocks. A role URL never does.
    expires: Option<u64>,
    /// The name that its user or role had.
    entity_name: String,
    inline_policy: Option<Vec<Statement>>,
    managed_policy: Option<EntityIndex>,
    team_tag: Option<&'static str>,
}

#[derive(Clone)]
pub(super) enum Caller {
    Root,
    /// The root user of another account.
    Guest,
    Holder(Credentials),
}

/// What policies can see of a request.
#[derive(Default)]
pub(super) struct Access<'a> {
    /// The action, with its service's prefix.
    pub(super) action: String,
    pub(super) key: Option<KeyIndex>,
    /// The alias by which the request names its key.
    pub(super) alias: Option<String>,
    pub(super) context: Context,
    pub(super) new_grant: Option<&'a Terms>,
    pub(super) external_id: Option<&'static str>,
}

impl Access<'_> {
    pub(super) fn to_key(key: KeyIndex, action: &str) -> Self {
        Self { action: format!("kms:{action}"), key: Some(key), ..Self::default() }
    }
}

impl Caller {
    pub(super) fn credentials(&self) -> Option<&Credentials> {
        if let Self::Holder(credentials) = self { Some(credentials) } else { None }
    }

    pub(super) fn principal(&self) -> Principal {
        match self {
            Self::Root => Principal::Root,
            Self::Guest => Principal::Guest,
            Self::Holder(credentials) => Principal::Entity(credentials.entity),
        }
    }
}

#[derive(Clone, Copy)]
enum CredentialUse {
    AssumeRole,
    GetSessionToken,
    FlawedRequest,
    GetCallerIdentity,
}

const USE_WEIGHTS: &[(CredentialUse, u64)] = &[
    (CredentialUse::AssumeRole, 50),
    (CredentialUse::GetSessionToken, 10),
    (CredentialUse::FlawedRequest, 20),
    (CredentialUse::GetCallerIdentity, 20),
];

impl Model {
    pub(super) fn describe(&self, caller: &Caller) -> String {
        let name = self.principal_name(caller.principal());
        caller.credentials().map_or(name.clone(), |held| format!("{name} with {}", held.session.access_key()))
    }

    /// Returns the root user in `root_percent` of the cases. Otherwise prefers those whom the key's permissions name.
    pub(super) fn draw_caller(&mut self, key: Option<KeyIndex>, root_percent: u64) -> Caller {
        if self.rng.percent(root_percent) {
            return Caller::Root;
        }

        let grantees = self.grants.iter().filter(|grant| Some(grant.key) == key).map(|grant| grant.terms.grantee);
        let in_policy =
            key.iter().flat_map(|key| &self.keys[*key].policy[1..]).filter_map(|statement| statement.principal);
        let named = Vec::from_iter(grantees.chain(in_policy));
        let preferred = named.get(self.rng.index(2 * named.len() + 1)).copied();

        let fits = |held: &&Credentials| preferred.is_none_or(|named| named == Principal::Entity(held.entity));
        let candidates = Vec::from_iter(self.credentials.iter().filter(fits));
        self.rng.pick_recent(&candidates).cloned().map_or(Caller::Guest, Caller::Holder)
    }

    pub(super) fn draw_caller_in_account(&mut self, key: Option<KeyIndex>, root_percent: u64) -> Caller {
        match self.draw_caller(key, root_percent) {
            Caller::Guest => Caller::Root,
            caller => caller,
        }
    }

    /// Returns the value of the caller's tag `team`. That of a session overrides its role's.
    pub(super) fn team_of(&self, caller: &Caller) -> Option<&str> {
        let held = caller.credentials()?;
        let own = self.entities[held.entity].tags.iter().find(|(name, _)| name.eq_ignore_ascii_case("team"));
        held.temporary.as_ref().and_then(|session| session.team_tag).or(own.map(|(_, team)| team.as_str()))
    }

    /// Adds the errors for credentials that are no longer valid.
    fn authenticate(&self, caller: &Caller, names: AccessErrors, errors: &mut Errors) {
        let Some(held) = caller.credentials() else { return };
        let entity = &self.entities[held.entity];
        errors.when(entity.is_deleted, names.unknown_credentials);

        let Some(session) = &held.temporary else {
            errors.when(entity.access_keys.get(held.session.access_key()) != Some(&true), names.unknown_credentials);
            return;
        };
        let Some(expires) = session.expires else {
            // Each request to a role URL assumes the role again.
            let access = Access { action: "sts:AssumeRole".to_owned(), ..Access::default() };
            errors.when(!self.is_allowed(&Caller::Root, &access, &entity.trust_policy), names.unknown_credentials);
            return;
        };

        let now = self.clock.now().0;
        errors
            .when(now > expires + EXPIRY_TOLERANCE_MS, names.expired_credentials)
            .tolerate(now + EXPIRY_TOLERANCE_MS > expires, names.expired_credentials)
            // AWS does not say whether a session survives a change of its user's name.
            .tolerate(entity.name != session.entity_name, names.unknown_credentials);
    }

    /// Returns the errors of IAM and STS for credentials that are no longer valid.
    pub(super) fn authenticate_query(&self, caller: &Caller) -> Errors {
        let mut errors = Errors::default();
        self.authenticate(caller, QUERY_ERRORS, &mut errors);
        errors
    }

    /// Returns whether a caller may do something. `resource_policy` is the key's policy or the role's trust policy.
    fn is_allowed(&self, caller: &Caller, access: &Access<'_>, resource_policy: &[Statement]) -> bool {
        // Returns `None` for an explicit denial, and otherwise whether one of the statements allows the request.
        let evaluate = |statements: &[Statement], principal: Option<Principal>| {
            let mut matching =
                statements.iter().filter(|one| one.principal == principal && self.applies(one, caller, access));
            matching.try_fold(false, |_, statement| statement.allows.then_some(true))
        };

        let decide = || {
            let own = caller.principal();
            let mut grants = self.grants.iter().filter(|grant| Some(grant.key) == access.key && !grant.is_removed);
            let is_named = evaluate(resource_policy, Some(own))?
                || grants.any(|grant| grant.terms.grantee == own && grant.terms.allows(access));
            let Some(held) = caller.credentials() else { return Some(is_named) };

            let entity = &self.entities[held.entity];
            let is_delegated = evaluate(resource_policy, Some(Principal::Root))?;
            let identity_allows = evaluate(&self.identity_policy(held.entity), None)?;
            let mut limits_allow = true;
            for limit in [entity.boundary.map(|policy| self.managed_policy(policy)), self.session_policy(held)] {
                limits_allow &= limit.map_or(Some(true), |limit| evaluate(&limit, None))?;
            }
            Some(is_named && entity.kind == Kind::User || (is_named || is_delegated && identity_allows) && limits_allow)
        };
        decide().unwrap_or(false)
    }

    fn session_policy(&self, held: &Credentials) -> Option<Vec<Statement>> {
        let session = held.temporary.as_ref()?;
        let managed = session.managed_policy.map(|policy| self.session_managed_policy(policy));
        session.inline_policy.clone().into_iter().chain(managed).reduce(|one, other| [one, other].concat())
    }

    /// Returns the statements of a session's managed policy, which it knows only by its ARN.
    fn session_managed_policy(&self, policy: EntityIndex) -> Vec<Statement> {
        let arn = self.entities[policy].arn();
        let current = self.entities_where(|entity| entity.arn().eq_ignore_ascii_case(&arn));
        current.into_iter().flat_map(|policy| self.managed_policy(policy)).collect()
    }

    /// Adds the errors for a caller who must not use a key, or for a key that is gone.
    pub(super) fn authorize(&self, caller: &Caller, access: &Access<'_>, errors: &mut Errors) {
        let key = access.key.map(|key| &self.keys[key]).filter(|key| key.exists());
        self.authenticate(caller, KMS_ERRORS, errors);
        errors
            .when(key.is_none(), NOT_FOUND)
            .when(key.is_none_or(|key| !self.is_allowed(caller, access, &key.policy)), DENIED);
    }

    /// Returns the errors for a caller who must not make a KMS request that names no key.
    pub(super) fn authorize_in_account(&self, caller: &Caller, operation: Operation) -> Errors {
        let mut errors = Errors::default();
        let access = Access { action: format!("kms:{operation}"), ..Access::default() };
        self.authenticate(caller, KMS_ERRORS, &mut errors);
        errors.when(!self.is_allowed(caller, &access, &[Statement::delegation()]), DENIED);
        errors
    }

    /// Returns the errors for a caller who must not assume a role with all of these actions.
    pub(super) fn authorize_role(
        &self,
        caller: &Caller,
        role: EntityIndex,
        actions: &[&str],
        external_id: Option<&'static str>,
    ) -> Errors {
        let role = &self.entities[role];
        let mut errors = self.authenticate_query(caller);
        for &action in actions {
            let access = Access { action: action.to_owned(), external_id, ..Access::default() };
            errors.when(role.is_deleted || !self.is_allowed(caller, &access, &role.trust_policy), QUERY_ERRORS.denied);
        }
        errors
    }

    /// Returns the errors for a caller who must not call GetSessionToken.
    pub(super) fn authorize_session_token(&self, caller: &Caller) -> Errors {
        let mut errors = self.authenticate_query(caller);
        errors.when(caller.credentials().is_some_and(|held| held.temporary.is_some()), QUERY_ERRORS.denied);
        errors
    }

    /// Returns the errors for a caller who must not call IAM.
    pub(super) fn authorize_iam(&self, caller: &Caller, action: &str) -> Errors {
        let mut errors = self.authenticate_query(caller);
        let access = Access { action: format!("iam:{action}"), ..Access::default() };
        let account = [Statement::allowing(Some(Principal::Root), "iam:*")];

        // A user's session would need MFA.
        let is_users_session =
            |held: &Credentials| held.temporary.is_some() && self.entities[held.entity].kind == Kind::User;
        errors
            .when(caller.credentials().is_some_and(is_users_session), QUERY_ERRORS.unknown_credentials)
            .when(!self.is_allowed(caller, &access, &account), QUERY_ERRORS.denied);
        errors
    }

    /// Returns a request about a key, with the errors of its authorization.
    pub(super) fn request(
        &mut self,
        caller: Caller,
        access: &Access<'_>,
        operation: Operation,
        input: Value,
    ) -> Request {
        let key = access.key.expect("the access is to a key");
        let mut request = Request::new(self.keys[key].region, operation, input);
        request.input["KeyId"] = json!(self.key_name(&caller, access));
        self.authorize(&caller, access, &mut request.errors);
        Request { caller, ..request }
    }

    /// Returns an ID, an alias or an ARN for a request's key. Another account must use an ARN.
    pub(super) fn key_name(&mut self, caller: &Caller, access: &Access<'_>) -> String {
        const ARN_PERCENT: u64 = 40;

        let key = &self.keys[access.key.expect("the access is to a key")];
        match (&access.alias, matches!(caller, Caller::Guest) || self.rng.percent(ARN_PERCENT)) {
            (Some(alias), true) => format!("{}:{alias}", arn_prefix(&key.region_name)),
            (Some(alias), false) => alias.clone(),
            (None, true) => key.arn(),
            (None, false) => key.id.clone(),
        }
    }

    pub(super) fn root_request(&mut self, key: KeyIndex, operation: Operation, input: Value) -> Request {
        self.request(Caller::Root, &Access::to_key(key, operation.name()), operation, input)
    }

    /// Returns a request that changes a key, by the root user or sometimes by a user or role.
    pub(super) fn admin_request(&mut self, key: KeyIndex, operation: Operation, input: Value) -> Request {
        const ROOT_PERCENT: u64 = 85;

        let caller = self.draw_caller_in_account(Some(key), ROOT_PERCENT);
        self.request(caller, &Access::to_key(key, operation.name()), operation, input)
    }

    /// Starts a session, or tries some credentials.
    pub(super) async fn use_credentials(&mut self) -> Step {
        let roles = self.entities_where(|entity| entity.kind == Kind::Role);
        let holder = self.draw_caller(None, 0);
        let choice = self.rng.weighted(USE_WEIGHTS);
        let role = self.rng.pick_recent(&roles);

        match (choice, role, holder.credentials()) {
            (CredentialUse::AssumeRole, Some(role), _) => self.assume_role(role).await,
            (CredentialUse::GetSessionToken, _, Some(held)) => self.get_session_token(held).await,
            (CredentialUse::FlawedRequest, _, Some(held)) if !held.session.is_role_url() => {
                self.send_flawed_request(held).await
            }
            (CredentialUse::GetCallerIdentity, _, Some(held)) => self.check_caller_identity(held).await,
            _ => self.change_entity().await,
        }
    }

    async fn assume_role(&mut self, role: EntityIndex) -> Step {
        const ROOT_PERCENT: u64 = 65;

        let caller = self.draw_caller(None, ROOT_PERCENT);
        let policies = self.entities_where(|entity| entity.kind == Kind::Policy);
        let seconds = self.rng.pick(&[None, None, Some(900), Some(3_600), Some(3_601), Some(7_200)]);
        let external_id = self.rng.pick(&[None, Some("secret"), Some("secret"), Some("wrong")]);
        let session = Temporary {
            inline_policy: self.rng.percent(INLINE_POLICY_PERCENT).then(|| self.draw_identity_policy()),
            managed_policy: if self.rng.percent(MANAGED_POLICY_PERCENT) {
                self.rng.pick_recent(&policies)
            } else {
                None
            },
            team_tag: self.rng.pick(&[None, None, Some("a"), Some("b")]),
            ..Temporary::default()
        };
        let input = json!({
            "RoleArn": self.entities[role].arn(),
            "RoleSessionName": SESSION_NAME,
            "DurationSeconds": seconds,
            "ExternalId": external_id,
            "Policy": session.inline_policy.as_ref().map(|policy| self.policy_document(policy).to_string()),
            "PolicyArns.member.1.arn": session.managed_policy.map(|policy| self.entities[policy].arn()),
            "Tags.member.1.Key": session.team_tag.map(|_| "team"),
            "Tags.member.1.Value": session.team_tag,
        });

        let actions: &[&str] =
            if session.team_tag.is_some() { &["sts:AssumeRole", "sts:TagSession"] } else { &["sts:AssumeRole"] };
        let mut errors = self.authorize_role(&caller, role, actions, external_id);

        let seconds = seconds.unwrap_or(HOUR_SECONDS);
        let is_chained = caller.credentials().is_some_and(|held| self.entities[held.entity].kind == Kind::Role);
        let seconds_max = if is_chained { HOUR_SECONDS } else { self.entities[role].session_seconds_max };
        errors.when(seconds > seconds_max, "ValidationError");

        let Some(response) = self.call_sts(&caller, "AssumeRole", &input, &errors).await? else {
            return Ok(());
        };
        self.add_session(role, &response, seconds, session).await
    }

    async fn get_session_token(&mut self, held: &Credentials) -> Step {
        let caller = Caller::Holder(held.clone());
        let errors = self.authorize_session_token(&caller);

        let seconds = self.rng.pick(&[900, 5_000]);
        let input = json!({ "DurationSeconds": seconds });
        match self.call_sts(&caller, "GetSessionToken", &input, &errors).await? {
            Some(response) => self.add_session(held.entity, &response, seconds, Temporary::default()).await,
            None => Ok(()),
        }
    }

    async fn add_session(&mut self, entity: EntityIndex, response: &Value, seconds: u64, options: Temporary) -> Step {
        let expires = Some(self.clock.now().0 + seconds * 1000);
        let held = Credentials {
            entity,
            session: Session::from_members(&response["Credentials"]),
            temporary: Some(Temporary { expires, entity_name: self.entities[entity].name.clone(), ..options }),
        };
        self.credentials.push(held.clone());
        self.check_caller_identity(&held).await
    }

    /// Adds the URL of a new role. It no longer selects a deleted role of the same name.
    pub(super) fn add_role_url(&mut self, role: EntityIndex) {
        let session = Session::of_role_url(ACCOUNT, &self.entities[role].name, SESSION_NAME);
        self.credentials.retain(|held| !held.session.access_key().eq_ignore_ascii_case(session.access_key()));
        self.credentials.push(Credentials { entity: role, session, temporary: Some(Temporary::default()) });
    }

    pub(super) async fn check_caller_identity(&mut self, held: &Credentials) -> Step {
        let caller = Caller::Holder(held.clone());
        let errors = self.authenticate_query(&caller);
        let identity = self.call_sts(&caller, "GetCallerIdentity", &json!({}), &errors).await?;
        identity.map_or(Ok(()), |identity| self.check(&identity, &self.caller_identity(held)))
    }

    /// Returns the response of GetCallerIdentity.
    pub(super) fn caller_identity(&self, held: &Credentials) -> Value {
        let entity = &self.entities[held.entity];
        let (arn, id) = if entity.kind == Kind::User {
            (entity.arn(), entity.id.clone())
        } else {
            let arn = self.host.cluster.iam_arn(ACCOUNT, &format!("assumed-role/{}/{SESSION_NAME}", entity.name));
            (arn.replace(":iam:", ":sts:"), format!("{}:{SESSION_NAME}", entity.id))
        };
        json!({ "Account": ACCOUNT, "Arn": arn, "UserId": id })
    }

    /// Sends a request whose signature or token is wrong. Anything but a rejection of its credentials is a finding.
    async fn send_flawed_request(&mut self, held: &Credentials) -> Step {
        let mut flaws = vec![Flaw::OtherSecret, Flaw::OtherBody, Flaw::OtherOperation, Flaw::Old, Flaw::Early];
        if held.temporary.is_some() {
            flaws.push(Flaw::OtherToken);
        }
        let flaw = self.rng.pick(&flaws);
        let caller = Caller::Holder(Credentials { session: held.session.with_flaw(flaw), ..held.clone() });

        let mut errors = Errors::only(if flaw == Flaw::OtherToken {
            KMS_ERRORS.unknown_credentials
        } else {
            "InvalidSignatureException"
        });
        self.authenticate(&caller, KMS_ERRORS, &mut errors);
        let region = RegionIndex(self.rng.index(self.region_count()));
        self.send(Request { caller, errors, ..Request::new(region, Operation::ListKeys, json!({})) }).await.map(drop)
    }
}
