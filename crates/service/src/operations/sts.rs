//! Implements the STS operations that issue temporary credentials: AssumeRole and GetSessionToken.
//!
//! A session exists only as its token, and nodes store nothing about it. It therefore stays valid until it expires, its
//! user or role is deleted, or the session key that encrypts it is deleted. A new user or role with the same name does
//! not revive it.
//!
//! An account, user or role is *declared* if an operator has created it. An endpoint that accepts any credentials also
//! has *undeclared* callers, who may assume a role without authorization if its name falls back to the root user
//! ([`State::session_fallback`]).
//!
//! Source: AWS STS API Reference, AssumeRole and GetSessionToken; IAM User Guide, "Temporary security credentials in
//! IAM".

use std::ops::RangeInclusive;
use std::sync::Arc;

use keyrum_authz::{MalformedPolicy, PrincipalKind};
use keyrum_consensus::ReadMode;
use keyrum_state::{Caller, Feature, NoFallback, Role, State};
use keyrum_types::{AccountId, ArnParts, Region, UnixMillis};
use zeroize::Zeroizing;

use crate::identities::fallback::{explain_unknown_role, warn_about_fallback};
use crate::identities::{
    IdentityReads, Session, SessionOptions, SessionPrincipal, generate_access_key_id, new_secret, undeclared,
};
use crate::{Operations, RequestContext, ServiceError};

pub(crate) mod lasting;
mod options;
mod trust;

pub use lasting::{SelectedRole, is_unverified_token};
pub use trust::{Applicant, WebIdentityClaims};

/// The minimum session duration, in seconds.
const DURATION_SECONDS_MIN: u32 = 900;
/// The maximum duration of a role session, whatever the role's own maximum is.
const ROLE_SECONDS_MAX: u32 = 43_200;
/// The default duration of a role session, and the maximum for role chaining and for a root user's session.
const HOUR_SECONDS: u32 = 3_600;
/// The maximum duration of a user's session.
const USER_SECONDS_MAX: u32 = 129_600;
/// The default duration of a user's session.
const USER_SECONDS_DEFAULT: u32 = 43_200;

/// The size of AWS's largest session tokens, in bytes.
const TOKEN_BYTES_MAX: usize = 4_096;

/// The parameters of AssumeRole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AssumeRoleInput {
    /// The ARN of the role to assume.
    pub role_arn: Option<String>,
    /// The role session name.
    pub session_name: Option<String>,
    /// The session's duration.
    pub duration_seconds: Option<i64>,
    /// The session policy, which limits the session's permissions.
    pub policy: Option<String>,
    /// The session tags.
    pub tags: Vec<(String, String)>,
    /// The keys of the session tags that later sessions of a role chain inherit.
    pub transitive_tag_keys: Vec<String>,
    /// The ARNs of managed policies that act as further session policies.
    pub policy_arns: Vec<String>,
    /// The person or application behind the session. Later sessions of a role chain inherit it.
    pub source_identity: Option<String>,
    /// The external ID, which the role's trust policy may require.
    pub external_id: Option<String>,
    /// Who asks for the session.
    pub applicant: Applicant,
    /// Whether the session outlives a reset. Only `KeyrumCreateSession` can set it.
    pub is_lasting: bool,
    /// The Region that issued a lasting session whose trust is evaluated again. Clients cannot set it.
    pub issued_in: Option<Region>,
    /// The session's access key ID, if another emulator has chosen it. Clients cannot set it.
    pub access_key: Option<String>,
    /// Whether another emulator has the role, for example from a CloudFormation stack. Clients cannot set it.
    pub is_known_upstream: bool,
    /// The size to which the session token is padded, in bytes.
    pub token_bytes_min: Option<i64>,
}

/// The parameters of GetSessionToken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GetSessionTokenInput {
    /// The session's duration.
    pub duration_seconds: Option<i64>,
    /// The size to which the session token is padded, in bytes.
    pub token_bytes_min: Option<i64>,
}

/// A set of temporary credentials.
pub struct TemporaryCredentials {
    /// The access key ID.
    pub access_key: String,
    /// The secret access key.
    pub secret: Zeroizing<String>,
    /// The session token, which every request with these credentials must include.
    pub token: String,
    /// When the credentials expire, by the system clock.
    pub expires: UnixMillis,
}

impl TemporaryCredentials {
    /// Returns the token's size as a percentage of AWS's maximum.
    pub fn token_percent(&self) -> usize {
        (self.token.len() * 100).div_ceil(TOKEN_BYTES_MAX).min(100)
    }

    /// Returns a session's credentials, with the token that `encode` creates, padded to `token_bytes_min`.
    fn new(mut session: Session, token_bytes_min: usize, encode: impl Fn(&Session) -> String) -> Self {
        let mut token = encode(&session);
        // In base64, three more bytes are four more characters.
        session.options.padding = token_bytes_min.saturating_sub(token.len()).div_ceil(4) * 3;
        if session.options.padding > 0 {
            token = encode(&session);
        }
        Self { access_key: session.access_key, secret: session.secret, token, expires: session.expires }
    }
}

/// The response of AssumeRole.
pub struct AssumeRoleOutput {
    /// The credentials that sign the session's requests.
    pub credentials: TemporaryCredentials,
    /// The session's ARN.
    pub arn: String,
    /// The role's unique ID and the session name.
    pub assumed_role_id: String,
    /// The percentage of the allowed size that the session policy and tags use, or `None` if there are neither.
    pub packed_policy_percent: Option<u32>,
    /// The session's source identity, whether requested or inherited.
    pub source_identity: Option<String>,
}

/// The reason why an STS request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StsError {
    /// The caller is not authorized. AccessDenied.
    #[error("{0}")]
    AccessDenied(String),
    /// A parameter is invalid. ValidationError.
    #[error("{0}")]
    Validation(String),
    /// A tag conflicts with the transitive tag keys. InvalidParameterValue.
    #[error("{0}")]
    InvalidParameter(&'static str),
    /// A managed session policy cannot be used. MalformedPolicyDocument.
    #[error("Policy {0} does not exist in the role's account. Create it through Keyrum's IAM API first.")]
    NoSuchPolicy(String),
    /// The session policy is malformed. MalformedPolicyDocument.
    #[error("{}", .0.message())]
    MalformedPolicy(MalformedPolicy),
    /// The session policy and tags are too large. PackedPolicyTooLarge.
    #[error("{0}")]
    TooLarge(String),
    /// No identity provider can verify the web identity token. InvalidIdentityToken.
    #[error(
        "No OpenIDConnect provider found in your account. Keyrum cannot verify a token, so it accepts none on an \
         endpoint that requires declared credentials."
    )]
    NoIdentityProvider,
    /// The web identity token is malformed, or not valid yet. InvalidIdentityToken.
    #[error("{0}")]
    InvalidToken(&'static str),
    /// The web identity token has expired. ExpiredTokenException.
    #[error("Token expired: current date/time {now} must be before the expiration date/time {expires}")]
    ExpiredToken {
        /// The current time, in seconds since 1970.
        now: u64,
        /// The token's `exp` claim.
        expires: u64,
    },
    /// This Region does not have the session key yet, so the caller should retry. InternalFailure.
    #[error("the key that encrypts STS session tokens has not been replicated to this Region yet; try again")]
    NoSessionKey,
    /// Any other service error.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

fn role_chaining_limit_error() -> StsError {
    StsError::Validation(
        "The requested DurationSeconds exceeds the 1 hour session limit for roles assumed by role chaining.".to_owned(),
    )
}

/// A valid AssumeRole request.
struct RoleRequest<'i> {
    input: &'i AssumeRoleInput,
    role_arn: &'i str,
    account: AccountId,
    /// The role's name.
    name: &'i str,
    /// The session's name.
    session: &'i str,
    seconds: u32,
    options: SessionOptions,
    token_bytes_min: usize,
}

impl<'i> RoleRequest<'i> {
    /// Validates the parameters of AssumeRole. The ranges are the allowed lengths from the STS API Reference.
    fn validate(input: &'i AssumeRoleInput, partition: &str) -> Result<Self, StsError> {
        let role_arn = required("roleArn", input.role_arn.as_deref(), 20..=2048)?;
        let session = required("roleSessionName", input.session_name.as_deref(), 2..=64)?;
        check_name_characters("roleSessionName", session)?;
        let seconds = checked_duration(input.duration_seconds, ROLE_SECONDS_MAX)?.unwrap_or(HOUR_SECONDS);
        let options = options::requested(input)?;
        if let Some(id) = &input.external_id {
            check_length("externalId", id, 2..=1224)?;
            if !id.bytes().all(|byte| is_name_character(byte) || b":/".contains(&byte)) {
                let constraint = r"satisfy regular expression pattern: [\w+=,.@:\/-]*";
                return Err(constraint_violation(id, "externalId", constraint));
            }
        }
        let token_bytes_min = checked_token_size(input.token_bytes_min)?;
        let (account, name) = parse_role_arn(role_arn, partition)
            .ok_or_else(|| StsError::Validation(format!("{role_arn} is invalid")))?;
        check_role_name(role_arn, name)?;
        Ok(Self { input, role_arn, account, name, session, seconds, options, token_bytes_min })
    }

    /// Returns the requested role, or explains why it is missing, given the result of falling back to the root user.
    fn find_role<'s>(
        &self,
        state: &'s State,
        caller: &Caller,
        fallback: Result<(), NoFallback>,
    ) -> Result<&'s Role, StsError> {
        let Self { role_arn, account, name, .. } = *self;
        let partition = state.region().partition();
        let denied = || access_denied(caller, self.input.applicant.action(), role_arn);
        let Some(role) = state.role(account, name).filter(|role| role.arn(partition) == role_arn) else {
            if self.hides_role_from(caller) {
                return Err(trust::hidden_role_error(self, state, caller));
            }

            let why = match fallback {
                Ok(()) => format!(
                    "because the role {name} does not exist. Correct the name, or create the role with CreateRole."
                ),
                Err(NoFallback::Exists) if !state.role_is_declared(account, name) => {
                    format!("because the role {name} is not visible in this Region yet. Try again.")
                }
                Err(reason) => explain_unknown_role(state, account, name, reason),
            };
            return Err(StsError::AccessDenied(format!("{} {why}", denied())));
        };
        Ok(role)
    }

    /// Returns whether the caller is a user or role of another account, which must not learn which roles exist.
    fn hides_role_from(&self, caller: &Caller) -> bool {
        caller.is_declared() && caller.account != self.account
    }

    fn principal(&self, role: &Role) -> SessionPrincipal {
        SessionPrincipal::Role { name: role.name.clone(), id: role.id.clone(), session: self.session.to_owned() }
    }

    /// Checks the session's policies, and returns their packed size.
    fn check_session_policies(&self, state: &State) -> Result<Option<u32>, StsError> {
        options::check_policy_arns(state, self.account, &self.options)?;
        options::packed_percent(&self.options)
    }
}

impl Operations {
    /// Issues temporary credentials with which the caller acts as a role.
    pub async fn assume_role(
        &self,
        ctx: &RequestContext,
        mut input: AssumeRoleInput,
    ) -> Result<AssumeRoleOutput, StsError> {
        if let Applicant::TrustedService(_) = input.applicant {
            trust::complete_request(&*self.read_for_session(ctx).await?, &ctx.caller, &mut input)?;
        }
        let mut request = RoleRequest::validate(&input, self.region().partition())?;
        self.require_padding(request.token_bytes_min).await?;
        let RoleRequest { account, name, .. } = request;
        let caller = &ctx.caller;
        if !input.applicant.is_web_identity() {
            self.identities().check_caller(ctx).await?;
            options::inherit(&mut request.options, caller)?;
        }
        if request.options.is_extended() && self.log().require_feature(Feature::SessionOptions).await.is_err() {
            return Err(StsError::Validation(
                "SourceIdentity, TransitiveTagKeys and PolicyArns require that every node of the Region is upgraded."
                    .to_owned(),
            ));
        }

        let mut state = self.read_for_session(ctx).await?;
        let mut fallback = self.identities().role_fallback(ctx, account, name).await?;
        // The role may have arrived while the node waited for the identities that it had missed.
        if fallback == Err(NoFallback::Exists) && !state.role_is_declared(account, name) {
            state = self.log().read(ctx).await?;
        }
        // A lag must not hide the role that was meant.
        let newest = ctx.pinned_view.clone().unwrap_or_else(|| self.log().applied_state());
        if fallback.is_ok() && !input.is_known_upstream && newest.misspelled_role(account, name).is_some() {
            fallback = Err(NoFallback::Misspelled);
            state = newest;
        }

        // A role that only the other emulator has still gets a session for that emulator's services. If its name does
        // not fall back, the session gives no access here.
        let is_for_upstream = input.is_known_upstream
            && matches!(
                fallback,
                Err(NoFallback::AllAccountsEnforced | NoFallback::NotInSeedFiles | NoFallback::NotCopied)
            );
        // A misspelled role must not pass a test of what a service's role may do.
        let is_for_service = caller.is_service() || matches!(input.applicant, Applicant::TrustedService(_));
        if !caller.is_declared() && !is_for_service && (fallback.is_ok() || is_for_upstream) {
            self.log().require_feature(Feature::UndeclaredRoles).await?;
            if fallback.is_ok() {
                warn_about_fallback(&state, account, request.role_arn);
            }
            return self.assume_undeclared_role(&state, caller, request);
        }

        // In all other cases, the role must exist, and the policies must allow the caller to assume it.
        let role = request.find_role(&state, caller, fallback)?;
        trust::authorize(&request, &state, caller, role, self.world.clock.now())?;
        self.assume_declared_role(&state, role, request)
    }

    fn assume_undeclared_role(
        &self,
        state: &State,
        caller: &Caller,
        request: RoleRequest<'_>,
    ) -> Result<AssumeRoleOutput, StsError> {
        if caller.undeclared_role().is_some() && request.seconds > HOUR_SECONDS {
            return Err(role_chaining_limit_error());
        }
        trust::authorize_undeclared(&request, state, caller)?;
        let packed_policy_percent = request.check_session_policies(state)?;
        let (source_identity, token_bytes_min) = (request.options.source_identity.clone(), request.token_bytes_min);
        let principal = undeclared::session_principal(request.role_arn, request.session);
        let session = self.new_role_session(principal, request);
        let assumed =
            undeclared::caller(&mut IdentityReads::new(state, Vec::new()), &session).ok_or(ServiceError::Internal)?;
        Ok(AssumeRoleOutput {
            credentials: TemporaryCredentials::new(session, token_bytes_min, undeclared::token),
            arn: assumed.arn,
            assumed_role_id: assumed.details.unique_id,
            packed_policy_percent,
            source_identity,
        })
    }

    fn assume_declared_role(
        &self,
        state: &State,
        role: &Role,
        request: RoleRequest<'_>,
    ) -> Result<AssumeRoleOutput, StsError> {
        let packed_policy_percent = request.check_session_policies(state)?;
        let source_identity = request.options.source_identity.clone();
        let token_bytes_min = request.token_bytes_min;
        let name = request.session;
        let input = request.input;

        let session = self.new_role_session(request.principal(role), request);
        let credentials = if input.is_lasting {
            TemporaryCredentials::new(session, token_bytes_min, |session| {
                lasting::token(input, session, state.region())
            })
        } else {
            self.issue_credentials(state, session, token_bytes_min)?
        };
        Ok(AssumeRoleOutput {
            credentials,
            arn: role.session_arn(self.region().partition(), name),
            assumed_role_id: format!("{}:{name}", role.id),
            packed_policy_percent,
            source_identity,
        })
    }

    fn new_role_session(&self, principal: SessionPrincipal, request: RoleRequest<'_>) -> Session {
        let mut session = self.new_session(request.account, principal, request.seconds, request.options);
        if let Some(access_key) = &request.input.access_key {
            session.access_key.clone_from(access_key);
        }
        session
    }

    /// Issues temporary credentials with the caller's own permissions, for a user or for the root user of a declared
    /// account.
    pub async fn get_session_token(
        &self,
        ctx: &RequestContext,
        input: GetSessionTokenInput,
    ) -> Result<TemporaryCredentials, StsError> {
        let requested = checked_duration(input.duration_seconds, USER_SECONDS_MAX)?;
        let token_bytes_min = checked_token_size(input.token_bytes_min)?;
        self.require_padding(token_bytes_min).await?;
        self.identities().check_caller(ctx).await?;
        let caller = &ctx.caller;
        // An access key ID that starts with `ASIA` belongs to temporary credentials. The error is the same as in AWS.
        if caller.details.access_key.starts_with("ASIA") {
            return Err(StsError::AccessDenied("Cannot call GetSessionToken with session credentials".to_owned()));
        }

        let state = self.read_for_session(ctx).await?;
        let denied = || access_denied(caller, "GetSessionToken", "*");
        let resolved = state.resolve_caller(caller).ok_or_else(denied)?;
        let (principal, seconds) = match resolved.requester().kind {
            // An undeclared account's root user gets no session, because its sessions could not be verified.
            PrincipalKind::Root if state.account_is_declared(caller.account) => {
                (SessionPrincipal::Root, requested.unwrap_or(HOUR_SECONDS).min(HOUR_SECONDS))
            }
            PrincipalKind::User => {
                let name = caller.arn.rsplit('/').next().unwrap_or_default();
                let principal = SessionPrincipal::User { name: name.to_owned(), id: caller.details.unique_id.clone() };
                (principal, requested.unwrap_or(USER_SECONDS_DEFAULT))
            }
            _ => return Err(denied()),
        };

        let session = self.new_session(caller.account, principal, seconds, SessionOptions::default());
        self.issue_credentials(&state, session, token_bytes_min)
    }

    /// Returns a view of the state for a request that issues credentials.
    ///
    /// The new credentials outlive the request, so the caller's own credentials must be valid in the latest state, even
    /// if the read mode allows stale reads.
    async fn read_for_session(&self, ctx: &RequestContext) -> Result<Arc<State>, ServiceError> {
        // Read modes are ordered from strongest to weakest, and those after `Lease` allow stale reads.
        if ctx.mode > ReadMode::Lease {
            self.log().read_latest(ctx).await?;
        }
        self.log().read(ctx).await
    }

    /// Fails if a token must be padded, and some node could not read it.
    async fn require_padding(&self, token_bytes_min: usize) -> Result<(), ServiceError> {
        if token_bytes_min > 0 { self.log().require_feature(Feature::TokenPadding).await } else { Ok(()) }
    }

    fn issue_credentials(
        &self,
        state: &State,
        session: Session,
        token_bytes_min: usize,
    ) -> Result<TemporaryCredentials, StsError> {
        let newest = state.newest_session_key().ok_or(StsError::NoSessionKey)?;
        let key = self.identities().session_key(newest)?;
        let seal = |session: &Session| key.seal(&session.to_bytes(), &*self.world.entropy);
        Ok(TemporaryCredentials::new(session, token_bytes_min, seal))
    }

    fn new_session(
        &self,
        account: AccountId,
        principal: SessionPrincipal,
        seconds: u32,
        options: SessionOptions,
    ) -> Session {
        let entropy = &*self.world.entropy;
        let issued = self.world.clock.now();
        // Round down to whole seconds, as the response shows them.
        let expires = UnixMillis((issued.0 / 1000 + u64::from(seconds)) * 1000);
        Session {
            access_key: generate_access_key_id("ASIA", entropy),
            secret: new_secret(entropy),
            account,
            principal,
            issued,
            expires,
            options,
        }
    }
}

fn access_denied(caller: &Caller, action: &str, resource: &str) -> StsError {
    StsError::AccessDenied(format!(
        "User: {} is not authorized to perform: sts:{action} on resource: {resource}",
        caller.arn
    ))
}

/// Parses a role's ARN into its account and its name without the path.
fn parse_role_arn<'t>(arn: &'t str, partition: &str) -> Option<(AccountId, &'t str)> {
    let ArnParts { partition: arn_partition, service: "iam", region: "", account, resource } = ArnParts::parse(arn)?
    else {
        return None;
    };
    let path = resource.strip_prefix("role/")?;
    let name = path.rsplit('/').next()?;
    (arn_partition == partition && !name.is_empty()).then_some((account.parse().ok()?, name))
}

/// Returns a validation error in AWS's wording. `member` is the name of the invalid parameter.
fn constraint_violation(value: &str, member: &str, constraint: &str) -> StsError {
    StsError::Validation(format!(
        "1 validation error detected: Value '{value}' at '{member}' failed to satisfy constraint: \
         Member must {constraint}"
    ))
}

fn check_length(member: &str, value: &str, allowed: RangeInclusive<usize>) -> Result<(), StsError> {
    let (min, max) = allowed.into_inner();
    let length = value.chars().count();
    if length < min {
        let constraint = format!("have length greater than or equal to {min}");
        return Err(constraint_violation(value, member, &constraint));
    }
    if length > max {
        let constraint = format!("have length less than or equal to {max}");
        return Err(constraint_violation(value, member, &constraint));
    }
    Ok(())
}

/// Returns the value of a required parameter, after checking its length in characters.
fn required<'v>(
    member: &str,
    value: Option<&'v str>,
    allowed_lengths: RangeInclusive<usize>,
) -> Result<&'v str, StsError> {
    let Some(value) = value else {
        return Err(StsError::Validation(format!(
            "1 validation error detected: Value null at '{member}' failed to satisfy constraint: \
             Member must not be null"
        )));
    };
    check_length(member, value, allowed_lengths)?;
    Ok(value)
}

fn is_name_character(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte)
}

/// Rejects the ARN of a role that cannot exist in IAM. Source: IAM API Reference, CreateRole, `RoleName` and `Path`.
fn check_role_name(arn: &str, name: &str) -> Result<(), StsError> {
    let has_valid_path = arn.bytes().all(|byte| byte.is_ascii_graphic());
    if has_valid_path && name.len() <= 64 && name.bytes().all(is_name_character) {
        Ok(())
    } else {
        Err(StsError::Validation(format!(
            "{} is invalid. A role's name has 1 to 64 letters, digits and characters of _+=,.@-, and its path has \
             printable ASCII characters without spaces.",
            arn.escape_debug()
        )))
    }
}

fn check_name_characters(member: &str, name: &str) -> Result<(), StsError> {
    if name.bytes().all(is_name_character) {
        Ok(())
    } else {
        Err(constraint_violation(name, member, "satisfy regular expression pattern: [\\w+=,.@-]*"))
    }
}

fn checked_duration(requested: Option<i64>, max: u32) -> Result<Option<u32>, StsError> {
    let Some(requested) = requested else {
        return Ok(None);
    };
    let (value, member) = (requested.to_string(), "durationSeconds");
    if requested < i64::from(DURATION_SECONDS_MIN) {
        let constraint = format!("have value greater than or equal to {DURATION_SECONDS_MIN}");
        return Err(constraint_violation(&value, member, &constraint));
    }
    match u32::try_from(requested) {
        Ok(seconds) if seconds <= max => Ok(Some(seconds)),
        _ => {
            let constraint = format!("have value less than or equal to {max}");
            Err(constraint_violation(&value, member, &constraint))
        }
    }
}

/// Validates `MinimumSessionTokenSize`, and returns it, or 0 if the request lacks it.
fn checked_token_size(requested: Option<i64>) -> Result<usize, StsError> {
    let requested = requested.unwrap_or(0);
    let bytes = usize::try_from(requested).ok().filter(|bytes| *bytes <= TOKEN_BYTES_MAX);
    bytes.ok_or_else(|| {
        let constraint = format!("have a value from 0 to {TOKEN_BYTES_MAX}");
        constraint_violation(&requested.to_string(), "minimumSessionTokenSize", &constraint)
    })
}
