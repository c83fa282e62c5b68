//! Decides whether a role's trust policy admits a caller, an AWS service or the holder of a web identity token.
//!
//! Trust policies are evaluated by the same engine as key policies, with the role as the resource.

use std::borrow::Cow;
use std::collections::BTreeMap;

use keyrum_authz::{
    AuthorizationRequest, ConditionContext, ConditionValues, DeniedReason, IdentitySide, KeyPolicy, NamedPrincipal,
    PolicyKind, PrincipalKind, Requester, ResourceSide, decide, names_provider,
};
use keyrum_state::{Caller, Feature, Role, SOURCE_ACCOUNT, State, global_condition_values};
use keyrum_types::{AccountId, IamName, PrincipalError, PrincipalName, UnixMillis, account_id_of};

use super::{
    AssumeRoleInput, HOUR_SECONDS, ROLE_SECONDS_MAX, RoleRequest, StsError, access_denied, role_chaining_limit_error,
};

/// Who asks for a session of a role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Applicant {
    /// The request's caller, as in AssumeRole.
    #[default]
    Caller,
    /// The holder of a web identity token: its unverified claims, or the error for a role that has a trust policy.
    WebIdentity(Result<WebIdentityClaims, StsError>),
    /// Any AWS service that the trust policy names, or else the role's own account. The request may name the role in
    /// short form. This holds the ARN of the resource for which the service acts, if any.
    TrustedService(Option<String>),
}

impl Applicant {
    pub(super) fn is_web_identity(&self) -> bool {
        matches!(self, Self::WebIdentity(_))
    }

    /// Returns the action that the trust policy must allow.
    pub(super) fn action(&self) -> &'static str {
        match self {
            Self::Caller | Self::TrustedService(_) => "AssumeRole",
            Self::WebIdentity(_) => "AssumeRoleWithWebIdentity",
        }
    }
}

/// The claims of a web identity token that STS evaluates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebIdentityClaims {
    /// The issuer's URL without `https://`.
    pub provider: String,
    /// The values of the condition keys `PROVIDER:NAME`, by name.
    pub values: BTreeMap<&'static str, Vec<String>>,
    /// When the token becomes valid, in seconds since 1970.
    pub not_before: u64,
    /// When the token expires, in seconds since 1970.
    pub expires: u64,
}

/// Returns the role that a [`PrincipalName`] selects for a caller.
fn find_role<'s>(state: &'s State, caller: &Caller, text: &str) -> Result<&'s Role, StsError> {
    let shown = format!("{:.200}", text.escape_debug().to_string());
    let unknown = |similar: &[String]| {
        let hint = match similar {
            [] => "Create it first, or run `keyrum identity list` to see the roles.".to_owned(),
            _ => format!("Did you mean {}?", similar.join(", ")),
        };
        StsError::Validation(format!("The role {shown} does not exist. {hint}"))
    };

    let wanted = match text.parse() {
        Ok(PrincipalName::Role(role)) => role,
        // Only a role can be meant here, so even a number is a name.
        _ if !text.contains([':', '/']) => IamName::bare(&shown),
        _ => {
            return Err(StsError::Validation(format!(
                "{shown} is not the name of a role. Use NAME, role/NAME, 111122223333:role/NAME or a role's ARN."
            )));
        }
    };

    let mut arns = state.principal_arns();
    arns.retain(|arn| arn.contains(":role/"));
    let wanted = state.stacks().expand_role(&wanted, &arns).map_err(|error| StsError::Validation(error.to_string()))?;
    let found = wanted.resolve_role(caller.account, &arns).map_err(|error| match error {
        PrincipalError::Invalid(_) => unknown(&[]),
        PrincipalError::Unknown(_, similar) => unknown(&similar),
        PrincipalError::Ambiguous(_, arns) => StsError::Validation(format!(
            "Several accounts have a role {}, so the name is ambiguous. Use its ARN: {}.",
            wanted.name,
            arns.join(", ")
        )),
    })?;
    let role = found.account.and_then(|account| state.role(account, &found.name)).ok_or_else(|| unknown(&[]))?;

    // The path and the partition are optional, but a wrong one would fail in AWS.
    let partition = state.region().partition();
    let has_wrong_path = !wanted.path.is_empty() && wanted.path != found.path;
    let has_wrong_prefix = text.starts_with("arn:") && !text.starts_with(&format!("arn:{partition}:iam:"));
    if has_wrong_path || has_wrong_prefix {
        return Err(unknown(&[role.arn(partition)]));
    }
    Ok(role)
}

/// Completes the request of an [`Applicant::TrustedService`] with the role's ARN and the default duration.
pub(super) fn complete_request(state: &State, caller: &Caller, input: &mut AssumeRoleInput) -> Result<(), StsError> {
    let role = find_role(state, caller, input.role_arn.as_deref().unwrap_or_default())?;
    // The role's maximum does not limit the sessions of AWS services. Source: IAM API Reference, `MaxSessionDuration`.
    let seconds = if trusted_services(role).is_empty() { role.session_seconds_max } else { ROLE_SECONDS_MAX };
    input.duration_seconds.get_or_insert(seconds.into());
    input.role_arn = Some(role.arn(state.region().partition()));
    Ok(())
}

fn named_principals(role: &Role) -> impl Iterator<Item = &NamedPrincipal> {
    role.trust.parsed(PolicyKind::Trust).into_iter().flat_map(|policy| policy.named_principals())
}

fn trusted_services(role: &Role) -> Vec<&str> {
    let services = named_principals(role).filter_map(|principal| match principal {
        NamedPrincipal::Service(name) => Some(name.as_str()),
        _ => None,
    });
    services.collect()
}

/// Returns the account of the resource for which an AWS service assumes a role.
pub(super) fn source_account(role: &Role, source_arn: Option<&str>) -> AccountId {
    source_arn.and_then(account_id_of).unwrap_or(role.account)
}

/// Checks that the policies allow the request's applicant to assume the role for the requested time.
pub(super) fn authorize(
    request: &RoleRequest<'_>,
    state: &State,
    caller: &Caller,
    role: &Role,
    now: UnixMillis,
) -> Result<(), StsError> {
    let check = TrustCheck { request, state, role };
    let kind = match &request.input.applicant {
        Applicant::Caller => check.admit_caller(caller)?,
        Applicant::WebIdentity(claims) => {
            check.admit_web_identity(caller, claims.as_ref().map_err(Clone::clone)?, now)?
        }
        Applicant::TrustedService(source_arn) => check.admit_trusted_service(caller, source_arn.as_deref())?,
    };

    // Check the duration only after authorization, so that an unauthorized caller does not learn the role's maximum.
    if request.seconds > role.session_seconds_max && kind != PrincipalKind::Service {
        return Err(StsError::Validation(
            "The requested DurationSeconds exceeds the MaxSessionDuration set for this role.".to_owned(),
        ));
    }
    if kind == PrincipalKind::AssumedRole && request.seconds > HOUR_SECONDS {
        return Err(role_chaining_limit_error());
    }
    Ok(())
}

/// Checks that no service control policy keeps the caller from a role that is not declared, and so has no trust policy.
pub(super) fn authorize_undeclared(request: &RoleRequest<'_>, state: &State, caller: &Caller) -> Result<(), StsError> {
    if request.input.applicant.is_web_identity() {
        return Ok(());
    }
    let Some(resolved) = state.resolve_caller(caller) else {
        return Ok(());
    };

    let control_policies = resolved.identity_policies().control_policies;
    if control_policies.is_empty() {
        return Ok(());
    }
    let policies = IdentitySide { control_policies, ..IdentitySide::of_root() };
    let context = AssumeRoleContext::of(request, state, caller, &BTreeMap::new());
    context.check(resolved.requester(), &policies, &ResourceSide::None).map_err(|denial| denial.error(request, caller))
}

/// Returns the one error for another account's role that is missing or does not admit the caller.
pub(super) fn hidden_role_error(request: &RoleRequest<'_>, state: &State, caller: &Caller) -> StsError {
    let by_organization = authorize_undeclared(request, state, caller).err();
    by_organization.unwrap_or_else(|| access_denied(caller, request.input.applicant.action(), request.role_arn))
}

/// An action that a request needs, and that the policies do not allow.
struct DeniedAction {
    action: &'static str,
    reason: DeniedReason,
}

impl DeniedAction {
    /// Returns the caller's error, which gives a reason only for a control policy.
    fn error(&self, request: &RoleRequest<'_>, caller: &Caller) -> StsError {
        let error = access_denied(caller, self.action, request.role_arn);
        match self.reason.control_policy_text(&format!("sts:{}", self.action)) {
            Some(reason) => StsError::AccessDenied(format!("{error} {reason}")),
            None => error,
        }
    }
}

struct TrustCheck<'r> {
    request: &'r RoleRequest<'r>,
    state: &'r State,
    role: &'r Role,
}

impl TrustCheck<'_> {
    fn admit_caller(&self, caller: &Caller) -> Result<PrincipalKind, StsError> {
        // An undeclared caller only poses as a root user, and may assume a role that IAM created in an undeclared
        // account.
        if caller.is_root() && (caller.is_declared() || self.state.account_is_declared(self.role.account)) {
            return Err(StsError::AccessDenied("Roles may not be assumed by root accounts.".to_owned()));
        }

        let resolved = self.state.resolve_caller(caller);
        let resolved = resolved.ok_or_else(|| access_denied(caller, "AssumeRole", self.request.role_arn))?;
        let requester = resolved.requester();
        let mut policies = resolved.identity_policies();
        let Err(denial) = self.check(caller, requester, &policies) else {
            return Ok(requester.kind);
        };

        // A control policy that tests the role's tags would otherwise reveal that the role exists.
        if self.request.hides_role_from(caller) && !policies.control_policies.is_empty() {
            policies.control_policies.clear();
            if self.check(caller, requester, &policies).is_err_and(|denial| denial.action == "AssumeRole") {
                return Err(hidden_role_error(self.request, self.state, caller));
            }
        }
        Err(denial.error(self.request, caller))
    }

    /// Returns whether the role trusts its own account. `caller` only supplies the connection.
    ///
    /// The root user represents any caller that will run as the role, so no service control policy applies to it.
    fn admits_own_account(&self, caller: &Caller) -> bool {
        let root = Caller { details: caller.details.clone(), ..Caller::root(self.state.region(), self.role.account) };
        self.state.resolve_caller(&root).is_some_and(|resolved| {
            let policies = IdentitySide { control_policies: Vec::new(), ..resolved.identity_policies() };
            self.check(&root, resolved.requester(), &policies).is_ok()
        })
    }

    fn admit_trusted_service(&self, caller: &Caller, source_arn: Option<&str>) -> Result<PrincipalKind, StsError> {
        let role_arn = self.request.role_arn;
        let services = trusted_services(self.role);
        if services.is_empty() {
            if self.admits_own_account(caller) {
                return Ok(PrincipalKind::Root);
            }
            return Err(StsError::AccessDenied(format!(
                "The role {role_arn} trusts no AWS service, and does not allow its own account without conditions. \
                 Call AssumeRole or AssumeRoleWithWebIdentity as its trust policy requires."
            )));
        }

        let source_account = source_account(self.role, source_arn).to_string();
        let is_admitted = |service: &&str| {
            let mut service = self.outsider(caller, service);
            service.conditions.insert(SOURCE_ACCOUNT.to_owned(), vec![source_account.clone()]);
            service.conditions.extend(source_arn.map(|arn| ("aws:sourcearn".to_owned(), vec![arn.to_owned()])));
            let requester = requester_of(&service, PrincipalKind::Service);
            self.check(&service, requester, &IdentitySide::default()).is_ok()
        };
        if services.iter().any(is_admitted) {
            return Ok(PrincipalKind::Service);
        }

        Err(StsError::AccessDenied(format!(
            "The trust policy of {role_arn} does not allow sts:AssumeRole to {} for the source ARN {}. Check its \
             Deny statements and conditions. For one on aws:SourceArn, pass the ARN of the function, task or instance as the source ARN.",
            services.join(" or "),
            source_arn.unwrap_or("(none)"),
        )))
    }

    fn admit_web_identity(
        &self,
        caller: &Caller,
        claims: &WebIdentityClaims,
        now: UnixMillis,
    ) -> Result<PrincipalKind, StsError> {
        let now = now.0 / 1000;
        let expires = claims.expires;
        if expires <= now {
            return Err(StsError::ExpiredToken { now, expires });
        }
        if now < claims.not_before {
            return Err(StsError::InvalidToken("The web identity token is not valid yet. Check its nbf claim."));
        }

        let holder = self.outsider(caller, &claims.provider);
        let requester = requester_of(&holder, PrincipalKind::WebIdentity);
        let role_arn = self.request.role_arn;
        let provider = &claims.provider;
        let is_named = |named: &NamedPrincipal| matches!(named, NamedPrincipal::Federated(name) if names_provider(name, &requester));
        let why = if !named_principals(self.role).any(is_named) {
            format!("does not name the provider {provider} of its own account")
        } else if let Err(DeniedAction { action, .. }) = self.check(&holder, requester, &IdentitySide::default()) {
            let claim = |name| claims.values.get(name).map_or_else(String::new, |values| values.join(", "));
            format!("does not allow sts:{action} for the subject {} and the audience {}", claim("sub"), claim("aud"))
        } else {
            return Ok(PrincipalKind::WebIdentity);
        };
        Err(StsError::AccessDenied(format!(
            "Not authorized to perform sts:AssumeRoleWithWebIdentity, because the trust policy of {role_arn} {why}."
        )))
    }

    /// Returns a caller that is not an IAM identity. It has the connection of `caller`, but none of its attributes.
    fn outsider(&self, caller: &Caller, name: &str) -> Caller {
        Caller {
            arn: name.to_owned(),
            details: caller.details.clone(),
            ..Caller::root(self.state.region(), self.role.account)
        }
    }

    /// Checks the role's trust policy and the caller's own policies.
    fn check(
        &self,
        caller: &Caller,
        requester: Requester<'_>,
        policies: &IdentitySide<'_>,
    ) -> Result<(), DeniedAction> {
        // The role takes the place of a key, and its trust policy that of the key policy.
        let resource = ResourceSide::Key {
            owner: self.role.account,
            policy: self.role.trust.parsed(PolicyKind::Trust).map_or(KeyPolicy::Unparsable, KeyPolicy::Parsed),
            grant: None,
        };
        AssumeRoleContext::of(self.request, self.state, caller, &self.role.tags).check(requester, policies, &resource)
    }
}

fn requester_of(outsider: &Caller, kind: PrincipalKind) -> Requester<'_> {
    Requester { kind, account: outsider.account, arn: &outsider.arn, role_arn: None, unique_id: &outsider.arn }
}

/// A request to assume a role, with its condition keys.
struct AssumeRoleContext<'r> {
    request: &'r RoleRequest<'r>,
    state: &'r State,
    caller: &'r Caller,
    conditions: BTreeMap<String, ConditionValues<'static>>,
}

impl<'r> AssumeRoleContext<'r> {
    /// Fails with the first action that the request needs, but that the policies do not allow.
    fn check(
        &self,
        requester: Requester<'_>,
        policies: &IdentitySide<'_>,
        resource: &ResourceSide<'_>,
    ) -> Result<(), DeniedAction> {
        let RoleRequest { input, role_arn, options, .. } = self.request;
        // Inherited tags and an inherited source identity need the same permissions as requested ones.
        let needed = [
            Some(input.applicant.action()),
            (!options.tags.is_empty()).then_some("TagSession"),
            options.source_identity.as_ref().map(|_| "SetSourceIdentity"),
        ];
        needed.into_iter().flatten().try_for_each(|action| {
            let request = AuthorizationRequest {
                requester,
                service: "sts",
                action,
                resource: role_arn,
                context: self,
                // Corrections to policy evaluation apply only once all nodes of the Region support them.
                revised_rules: self.state.has(Feature::CorrectedEvaluation),
            };
            decide(&request, policies, resource)
                .map(drop)
                .map_err(|denied| DeniedAction { action, reason: denied.reason })
        })
    }

    fn of(
        request: &'r RoleRequest<'r>,
        state: &'r State,
        caller: &'r Caller,
        role_tags: &BTreeMap<String, String>,
    ) -> Self {
        let input = request.input;
        let one = |value: &str| ConditionValues::One(Cow::Owned(value.to_owned()));
        let mut conditions = BTreeMap::from([("sts:rolesessionname".to_owned(), one(request.session))]);

        if let Some(region) = &input.issued_in {
            conditions.insert("aws:requestedregion".to_owned(), one(region.as_str()));
        }
        if let Some(id) = &input.external_id {
            conditions.insert("sts:externalid".to_owned(), one(id));
        }
        if let Some(name) = &input.source_identity {
            conditions.insert("sts:sourceidentity".to_owned(), one(name));
        }

        for (name, value) in &input.tags {
            conditions.insert(format!("aws:requesttag/{}", name.to_ascii_lowercase()), one(value));
        }
        for (name, value) in role_tags {
            let name = name.to_ascii_lowercase();
            conditions.insert(format!("aws:resourcetag/{name}"), one(value));
            conditions.insert(format!("iam:resourcetag/{name}"), one(value));
        }
        let tag_keys = input.tags.iter().map(|(name, _)| name.clone()).collect();
        for (key, names) in [("aws:tagkeys", tag_keys), ("sts:transitivetagkeys", input.transitive_tag_keys.clone())] {
            if !Vec::is_empty(&names) {
                let names = names.into_iter().map(Cow::Owned).collect();
                conditions.insert(key.to_owned(), ConditionValues::Many(names));
            }
        }

        if let Applicant::WebIdentity(Ok(claims)) = &input.applicant {
            for (claim, values) in &claims.values {
                let key = format!("{}:{claim}", claims.provider).to_ascii_lowercase();
                let values = match &values[..] {
                    [value] => one(value),
                    values => ConditionValues::Many(values.iter().cloned().map(Cow::Owned).collect()),
                };
                conditions.insert(key, values);
            }
        }

        Self { request, state, caller, conditions }
    }
}

impl ConditionContext for AssumeRoleContext<'_> {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        if let Some(values) = self.conditions.get(key) {
            return Some(values.clone());
        }
        global_condition_values(self.state, self.caller, self.request.account, key)
    }
}
