//! Implements CreateGrant, ListGrants, ListRetirableGrants, RetireGrant and RevokeGrant.
//!
//! A grant token contains the grant's identifier and a random value, authenticated with a key that is derived from the
//! domain key. Tokens are not stored, and any node of the Region accepts them.
//!
//! A request that includes grant tokens always reads the latest state, whatever its read mode. That state already
//! contains the grants, and `keyrum_state` decides what they allow. Authorization therefore does not need the tokens,
//! and they are not written to the log. An invalid token has no effect, as in AWS KMS. Only RetireGrant decodes a
//! token.

use std::sync::Arc;

use keyrum_authz::DeniedResource;
use keyrum_crypto::TokenKey;
use keyrum_state::{
    Command, Event, Feature, Grant, GrantConstraints, GrantPrincipal, KeyRef, NoConditions, Refusal, State, command,
    cross_account_denial, permit_account, permit_key,
};
use keyrum_types::{AccountId, Entropy, GrantId, GrantOperation, KeyId, Origin, key_arn, root_arn};

use crate::request::pagination::{LIST_GRANTS, Markers, Page, PageRequest};
use crate::request::resolve::{AccountScope, invisible_resource};
use crate::{Operations, RequestContext, ServiceError};

mod terms;

use terms::{
    BOTH_GRANTEES_ERROR, BOTH_RETIRING_PRINCIPALS_ERROR, check_principal_exists, invalid_parameters, named_grant_id,
    principal_account, service_principal, validate_terms,
};

/// How many times CreateGrant tries, if an identical named grant keeps being created and removed concurrently.
const CREATE_ATTEMPTS_MAX: u32 = 8;

/// The parameters of CreateGrant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateGrantInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The ARN of the grantee principal. Exactly one of this and `grantee_service` is required.
    pub grantee: Option<String>,
    /// The grantee service principal.
    pub grantee_service: Option<String>,
    /// The ARN of the principal that may retire the grant. At most one of this and `retiring_service` is allowed.
    pub retiring: Option<String>,
    /// The service principal that may retire the grant.
    pub retiring_service: Option<String>,
    /// The operations that the grant allows.
    pub operations: Vec<GrantOperation>,
    /// The conditions under which the grant applies.
    pub constraints: GrantConstraints,
    /// The caller's name for the grant.
    pub name: Option<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of CreateGrant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateGrantOutput {
    /// The grant token, which lets a request use the grant before every node has applied it. Each response has a
    /// different token.
    pub token: String,
    /// The grant's permanent ID.
    pub id: GrantId,
    /// The origin of the key's material.
    pub origin: Origin,
}

/// The parameters of ListGrants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListGrantsInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// If present, only the grant with this ID is listed.
    pub grant_id: Option<String>,
    /// If present, only grants to the principal with this ARN are listed.
    pub grantee: Option<String>,
    /// If present, only grants to this service principal are listed.
    pub grantee_service: Option<String>,
    /// The page to return.
    pub page: PageRequest,
}

/// The parameters of ListRetirableGrants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListRetirableGrantsInput {
    /// The ARN of the retiring principal, in the caller's account. Exactly one of this and `retiring_service` is
    /// required.
    pub retiring: Option<String>,
    /// The retiring service principal.
    pub retiring_service: Option<String>,
    /// The page to return.
    pub page: PageRequest,
}

/// One grant in a list response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantEntry {
    /// The key's ARN.
    pub key_arn: String,
    /// The ARN of the root user of the account that issued the grant.
    pub issuer_arn: String,
    /// The grant, with the ARNs of the principals that still exist.
    pub grant: Arc<Grant>,
}

/// The parameters of RetireGrant: either a token, or a key ARN and a grant ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetireGrantInput {
    /// A grant token from CreateGrant.
    pub token: Option<String>,
    /// The key's ARN.
    pub key_arn: Option<String>,
    /// The grant's ID.
    pub grant_id: Option<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The parameters of RevokeGrant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeGrantInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The grant's ID.
    pub grant_id: String,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

impl Operations {
    /// Creates a grant, which allows a principal to use a key.
    pub async fn create_grant(
        &self,
        ctx: &RequestContext,
        input: CreateGrantInput,
    ) -> Result<CreateGrantOutput, ServiceError> {
        let key_id = input.key_id.clone();
        let dry_run = input.dry_run;
        let requested = validate_terms(input)?;
        let terms = requested.in_region(self.region());
        let key = self.resolve_key_id(ctx, &key_id, AccountScope::Any)?;
        let state = self.log().read_latest(ctx).await?;

        let named_id = |terms: &_| named_grant_id(key, ctx.caller.account, terms);
        // A grant to a deleted principal of the same name may still have the ID. The unique IDs then give another one.
        let free_id = named_id(&terms).filter(|id| state.grant(key, *id).is_none());
        let grant = free_id.or_else(|| named_id(&state.bind_grant(&terms))).unwrap_or_else(|| {
            let mut random = [0; 32];
            self.world.entropy.fill(&mut random);
            GrantId(random)
        });

        let logged = if state.has(Feature::RequestedServiceNames) { requested } else { terms.clone() };
        let command = Command::CreateGrant(command::CreateGrant { key, grant, terms: logged });
        let origin = permit_key(&state, &ctx.caller, key, "CreateGrant", &command)?.key().origin;
        if dry_run {
            return Err(self.log().dry_run(ctx, command).await);
        }

        for _ in 0..CREATE_ATTEMPTS_MAX {
            let events = self.log().propose(ctx, command.clone()).await?;
            let created = events.into_iter().find_map(|event| match event {
                Event::GrantCreated { grant } => Some(grant.id),
                _ => None,
            });
            // No event means that an identical named grant already existed. If it has since been removed, try again.
            let id = match created {
                Some(id) => Some(id),
                None => {
                    let state = self.log().read_latest(ctx).await?;
                    state.identical_grant(key, ctx.caller.account, &terms).map(|grant| grant.id)
                }
            };
            if let Some(id) = id {
                let token = new_token(self.secrets().token_key(), &*self.world.entropy, key, id);
                return Ok(CreateGrantOutput { token, id, origin });
            }
        }
        Err(ServiceError::Internal)
    }

    /// Lists a key's grants.
    pub async fn list_grants(
        &self,
        ctx: &RequestContext,
        input: ListGrantsInput,
    ) -> Result<Page<GrantEntry>, ServiceError> {
        let limit = LIST_GRANTS.for_request(&input.page);
        if input.grantee.is_some() && input.grantee_service.is_some() {
            return Err(BOTH_GRANTEES_ERROR);
        }
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Any)?;
        let state = self.log().read(ctx).await?;
        permit_key(&state, &ctx.caller, key, "ListGrants", &NoConditions)?;
        list_grants(&state, self.secrets().token_key(), ctx.caller.account, key, &input, limit)
    }

    /// Lists the grants that a principal of the caller's account may retire, including grants on other accounts' keys.
    pub async fn list_retirable_grants(
        &self,
        ctx: &RequestContext,
        input: ListRetirableGrantsInput,
    ) -> Result<Page<GrantEntry>, ServiceError> {
        let limit = LIST_GRANTS.for_request(&input.page);
        let account = ctx.caller.account;
        let (principal, owner) = match (input.retiring, input.retiring_service) {
            (Some(arn), None) => {
                let owner =
                    principal_account(&arn, |id| ServiceError::RetiringPrincipalNotFound { id: id.to_owned() })?;
                (GrantPrincipal::Aws(arn), owner)
            }
            (None, Some(name)) => (service_principal(self.region(), &name), account),
            (Some(_), Some(_)) => return Err(BOTH_RETIRING_PRINCIPALS_ERROR),
            // This message is Keyrum's own, modelled on that of CreateGrant.
            (None, None) => {
                return invalid_parameters("Must include either RetiringPrincipal or RetiringServicePrincipal.");
            }
        };

        let action = "ListRetirableGrants";
        let state = self.log().read(ctx).await?;
        if owner != account {
            return Err(cross_account_denial(&state, &ctx.caller, owner, action, &NoConditions).into());
        }
        let resource = match &principal {
            GrantPrincipal::Aws(arn) => arn,
            GrantPrincipal::Service(_) => "*",
        };
        let _permit = permit_account(&state, &ctx.caller, action, resource, &NoConditions)?;
        check_principal_exists(&state, &principal)?;

        let markers = Markers {
            key: self.secrets().token_key(),
            operation: "ListRetirableGrants",
            account,
            // A marker is valid only for the same filter text. The suffix "by id" names the sort order, so that a
            // marker from a list in another order, which would skip grants here, is rejected.
            filter: format!("{principal:?} by id"),
        };
        let after = markers
            .position(&input.page)?
            .map(|bytes| decode_grant_ref(&bytes).ok_or(ServiceError::InvalidMarker))
            .transpose()?;

        let grants = state.grants_retirable_by(&principal, after);
        // All accounts share a service principal, so an account sees only the grants that it issued.
        let visible = grants.filter(|grant| match principal {
            GrantPrincipal::Aws(_) => true,
            GrantPrincipal::Service(_) => grant.issuer == account,
        });
        let page = markers.page(visible, limit, |grant| encode_grant_ref(grant.key, grant.id));
        Ok(page.map(|grant| grant_entry(&state, grant)))
    }

    /// Retires a grant, on behalf of a principal that the grant itself allows to do so.
    pub async fn retire_grant(&self, ctx: &RequestContext, input: RetireGrantInput) -> Result<(), ServiceError> {
        let by_token = input.token.is_some();
        let (key, grant) = match (&input.token, &input.key_arn, &input.grant_id) {
            (Some(token), None, None) => {
                verify_token(self.secrets().token_key(), token).ok_or(ServiceError::InvalidGrantToken)?
            }
            (None, Some(text), Some(id)) => {
                if !text.starts_with("arn:") && !text.starts_with("alias/") {
                    return Err(ServiceError::KeyArnRequired { text: text.clone() });
                }
                let key = self.resolve_key_id(ctx, text, AccountScope::Any)?;
                (key, grant_id(id)?)
            }
            _ => {
                return Err(ServiceError::GrantParameters { why: "Specify either GrantToken, or KeyId and GrantId." });
            }
        };

        let command = Command::RetireGrant(command::RetireGrant { key, grant });
        // With a token, the request reads the latest state.
        let ctx = &ctx.with_token(by_token);
        self.remove_grant(ctx, command, input.dry_run).await.map_err(|error| match error {
            ServiceError::Refused(Refusal::NoSuchGrant { .. } | Refusal::NoSuchKey { .. }) if by_token => {
                ServiceError::InvalidGrantToken
            }
            // The error must not reveal which grants exist.
            ServiceError::Refused(Refusal::NoSuchGrant { .. }) => {
                invisible_resource(&ctx.caller, "RetireGrant", DeniedResource::OtherAccount)
            }
            error => error,
        })
    }

    /// Revokes a grant, on behalf of a caller who has that permission on the key.
    pub async fn revoke_grant(&self, ctx: &RequestContext, input: RevokeGrantInput) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Any)?;
        let grant = grant_id(&input.grant_id)?;
        let command = Command::RevokeGrant(command::RevokeGrant { key, grant });
        self.remove_grant(ctx, command, input.dry_run).await.map_err(|error| match error {
            // A dry run does not look the grant up.
            ServiceError::Refused(Refusal::NoSuchGrant { .. }) if input.dry_run && ctx.pinned_view.is_none() => {
                ServiceError::DryRun
            }
            error => error,
        })
    }

    async fn remove_grant(&self, ctx: &RequestContext, command: Command, dry_run: bool) -> Result<(), ServiceError> {
        if dry_run {
            return Err(self.log().dry_run(ctx, command).await);
        }
        self.log().propose(ctx, command).await.map(drop)
    }
}

/// Returns one page of a key's grants that match the request's filters. The caller must already be authorized.
fn list_grants(
    state: &State,
    token_key: &TokenKey,
    account: AccountId,
    key: KeyRef,
    input: &ListGrantsInput,
    limit: usize,
) -> Result<Page<GrantEntry>, ServiceError> {
    let id = input.grant_id.as_deref().map(grant_id).transpose()?;
    let grantee = match &input.grantee {
        None => None,
        Some(arn) => {
            // This call only validates the ARN. "Input" is the parameter name that the error message shows.
            principal_account(arn, |_| ServiceError::PrincipalIdUnknown { member: "Input" })?;
            let grantee = GrantPrincipal::Aws(arn.clone());
            check_principal_exists(state, &grantee)?;
            Some(grantee)
        }
    };
    let service = input.grantee_service.as_deref().map(|name| service_principal(state.region(), name));

    let markers = Markers {
        key: token_key,
        operation: "ListGrants",
        account,
        filter: format!("{}/{}/{id:?}/{grantee:?}/{service:?}", key.account, key.id),
    };
    let after = markers
        .position(&input.page)?
        .map(|bytes| bytes.try_into().map(GrantId))
        .transpose()
        .map_err(|_| ServiceError::InvalidMarker)?;

    // Filtering by ID needs no scan.
    let grants: Box<dyn Iterator<Item = &Arc<Grant>>> = match id {
        Some(id) => Box::new(state.grant(key, id).into_iter()),
        None => Box::new(state.grants_on(key, after)),
    };
    let grantee_id = input.grantee.as_ref().and_then(|arn| state.principal_id(arn)).map(GrantPrincipal::Aws);
    let has_requested_grantee = |grant: &&Arc<Grant>| match (&grant.terms.grantee, &input.grantee_service) {
        (GrantPrincipal::Service(stored), Some(service)) => state.names_service(stored, service),
        (GrantPrincipal::Aws(_), Some(_)) => false,
        (stored, None) => grantee.as_ref().is_none_or(|arn| arn == stored) || grantee_id.as_ref() == Some(stored),
    };
    let page = markers.page(grants.filter(has_requested_grantee), limit, |grant| grant.id.0.to_vec());
    Ok(page.map(|grant| grant_entry(state, grant)))
}

fn grant_entry(state: &State, grant: &Grant) -> GrantEntry {
    let region = state.region();
    let (partition, issuer) = (region.partition(), grant.issuer);
    GrantEntry {
        key_arn: key_arn(region, grant.key.account, grant.key.id),
        issuer_arn: root_arn(partition, issuer),
        grant: Arc::new(Grant { terms: state.unbind_grant(&grant.terms), ..*grant }),
    }
}

fn grant_id(text: &str) -> Result<GrantId, ServiceError> {
    GrantId::from_hex(text).ok_or(ServiceError::InvalidGrantId)
}

/// Encodes the reference to a grant that tokens and markers contain: the account (12 digits), the key ID (17 bytes) and
/// the grant ID (32 bytes).
fn encode_grant_ref(key: KeyRef, id: GrantId) -> Vec<u8> {
    let account = key.account.to_string();
    [account.as_bytes(), &key.id.to_bytes(), &id.0].concat()
}

/// Decodes the output of [`encode_grant_ref`].
fn decode_grant_ref(bytes: &[u8]) -> Option<(KeyRef, GrantId)> {
    let (account, rest) = bytes.split_first_chunk::<12>()?;
    let (id, grant) = rest.split_first_chunk::<17>()?;
    let key = KeyRef { account: std::str::from_utf8(account).ok()?.parse().ok()?, id: KeyId::from_bytes(*id)? };
    Some((key, GrantId(grant.try_into().ok()?)))
}

/// The purpose to which every grant token is bound, so that it is not valid as another kind of token.
const TOKEN_PURPOSE: &[&[u8]] = &[b"grant"];

/// The length of the random salt that makes two tokens for one grant differ, as in AWS KMS.
const TOKEN_SALT_BYTES: usize = 16;

fn new_token(token_key: &TokenKey, entropy: &dyn Entropy, key: KeyRef, id: GrantId) -> String {
    let mut salt = [0; TOKEN_SALT_BYTES];
    entropy.fill(&mut salt);
    token_key.issue(TOKEN_PURPOSE, &[&salt[..], &encode_grant_ref(key, id)].concat())
}

fn verify_token(token_key: &TokenKey, token: &str) -> Option<(KeyRef, GrantId)> {
    let payload = token_key.open(TOKEN_PURPOSE, token)?;
    decode_grant_ref(payload.get(TOKEN_SALT_BYTES..)?)
}
