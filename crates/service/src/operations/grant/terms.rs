//! Validates the *terms* of a new grant (its name, principals, operations and constraints), and derives the ID of a
//! named grant.

use std::collections::BTreeMap;

use keyrum_authz::check_grant_principal;
use keyrum_crypto::hash_parts;
use keyrum_state::{GrantPrincipal, GrantTerms, KeyRef, State};
use keyrum_types::{AccountId, GrantId, Region};

use super::{CreateGrantInput, encode_grant_ref};
use crate::ServiceError;

/// The maximum number of pairs in an encryption context constraint.
/// Source: AWS KMS Developer Guide, "Grant constraints".
const CONTEXT_PAIRS_MAX: usize = 8;

/// The maximum number of characters in a key or value of such a constraint.
/// Source: AWS KMS Developer Guide, "Grant constraints".
const CONTEXT_CHARS_MAX: usize = 384;

pub(super) const BOTH_GRANTEES_ERROR: ServiceError =
    ServiceError::GrantParameters { why: "Cannot specify both GranteePrincipal and GranteeServicePrincipal." };

pub(super) const BOTH_RETIRING_PRINCIPALS_ERROR: ServiceError =
    ServiceError::GrantParameters { why: "Cannot specify both RetiringPrincipal and RetiringServicePrincipal." };

pub(super) fn invalid_parameters<T>(why: &'static str) -> Result<T, ServiceError> {
    Err(ServiceError::GrantParameters { why })
}

/// Validates the parts of a CreateGrant request that do not depend on the key, and returns the grant's terms. This
/// precedes the key lookup.
///
/// Deviation: AWS does not publish its error for a constraint that is too long.
pub(super) fn validate_terms(input: CreateGrantInput) -> Result<GrantTerms, ServiceError> {
    let mut constraints = input.constraints;
    // An empty constraint counts as absent.
    for context in [&mut constraints.context_equals, &mut constraints.context_subset] {
        context.take_if(|pairs| pairs.is_empty());
    }

    match (&input.grantee, &input.grantee_service) {
        (Some(_), Some(_)) => return Err(BOTH_GRANTEES_ERROR),
        (None, None) => {
            return invalid_parameters("Must include either GranteePrincipal or GranteeServicePrincipal.");
        }
        (None, Some(_)) if constraints.source_arn.is_none() => {
            return invalid_parameters("Must include SourceArn constraint when GranteeServicePrincipal is supplied.");
        }
        (None, Some(_)) if input.retiring.is_none() && input.retiring_service.is_none() => {
            return invalid_parameters(
                "RetiringServicePrincipal or RetiringPrincipal must be specified when \
                 GranteeServicePrincipal is specified.",
            );
        }
        (Some(_), None) | (None, Some(_)) => {}
    }
    if input.retiring.is_some() && input.retiring_service.is_some() {
        return Err(BOTH_RETIRING_PRINCIPALS_ERROR);
    }
    let grantee = principal("GranteePrincipal", input.grantee, input.grantee_service)?.ok_or(ServiceError::Internal)?;
    let retiring = principal("RetiringPrincipal", input.retiring, input.retiring_service)?;

    if constraints.context_equals.is_some() && constraints.context_subset.is_some() {
        return invalid_parameters("More than one constraint supplied");
    }
    for context in [&constraints.context_equals, &constraints.context_subset] {
        if !context.as_ref().is_none_or(is_within_limits) {
            return invalid_parameters(
                "An encryption context constraint must have at most 8 pairs, of keys and values of \
                 at most 384 characters.",
            );
        }
    }

    // Remove duplicates, but keep the order.
    let mut operations = Vec::new();
    for operation in input.operations {
        if !operations.contains(&operation) {
            operations.push(operation);
        }
    }
    if operations.is_empty() {
        return invalid_parameters("Operations must not be empty.");
    }

    Ok(GrantTerms { name: input.name, grantee, retiring, operations, constraints })
}

fn is_within_limits(context: &BTreeMap<String, String>) -> bool {
    let short = |text: &String| text.chars().count() <= CONTEXT_CHARS_MAX;
    let mut pairs = context.iter();
    context.len() <= CONTEXT_PAIRS_MAX && pairs.all(|(name, value)| short(name) && short(value))
}

/// Returns the principal that either the ARN parameter or the service parameter names, if any.
fn principal(
    arn_parameter_name: &'static str,
    arn: Option<String>,
    service: Option<String>,
) -> Result<Option<GrantPrincipal>, ServiceError> {
    let Some(arn) = arn else {
        return Ok(service.map(GrantPrincipal::Service));
    };
    principal_account(&arn, |_| ServiceError::PrincipalIdUnknown { member: arn_parameter_name })?;
    Ok(Some(GrantPrincipal::Aws(arn)))
}

/// Rejects the ARN of a principal that is known not to exist.
pub(super) fn check_principal_exists(state: &State, principal: &GrantPrincipal) -> Result<(), ServiceError> {
    match principal {
        GrantPrincipal::Aws(arn) if !state.principal_exists(arn, keyrum_state::Enforcement::DeclaredAccounts) => {
            Err(ServiceError::PrincipalUnknown { arn: arn.clone() })
        }
        GrantPrincipal::Aws(_) | GrantPrincipal::Service(_) => Ok(()),
    }
}

/// Returns the ID of a named grant, or `None` if the grant has no name.
///
/// The same issuer, name and terms always produce the same ID, even after the grant was revoked.
pub(super) fn named_grant_id(key: KeyRef, issuer: AccountId, terms: &GrantTerms) -> Option<GrantId> {
    let GrantTerms { name, grantee, retiring, operations, constraints } = terms;
    let mut inputs = vec![issuer.to_string(), name.clone()?];
    for principal in [Some(grantee), retiring.as_ref()] {
        let (kind, name) = match principal {
            None => ("", ""),
            Some(GrantPrincipal::Aws(arn)) => ("AWS", arn.as_str()),
            Some(GrantPrincipal::Service(name)) => ("Service", name.as_str()),
        };
        inputs.extend([kind.to_owned(), name.to_owned()]);
    }

    // The order of the operations must not affect the ID.
    let mut operations: Vec<_> = operations.iter().map(|operation| operation.name()).collect();
    operations.sort_unstable();
    inputs.push(operations.join(","));

    for context in [&constraints.context_equals, &constraints.context_subset] {
        let pairs = context.iter().flatten();
        inputs.push(pairs.clone().count().to_string());
        inputs.extend(pairs.flat_map(|(name, value)| [name.clone(), value.clone()]));
    }
    inputs.extend(constraints.source_arn.clone());

    // This encodes the key together with a grant ID. That ID is not known yet, so zeros take its place.
    let key = encode_grant_ref(key, GrantId([0; 32]));
    let inputs = inputs.iter().map(String::as_bytes);
    Some(GrantId(hash_parts("keyrum grant id 1", [&key[..]].into_iter().chain(inputs))))
}

/// Returns the account in a principal's ARN. Text that does not start with `arn:` counts as a unique ID, for which
/// `unique_id_error` builds the error.
///
/// Deviation: Keyrum rejects unique IDs. AWS KMS accepts those of existing users and roles.
pub(super) fn principal_account(
    arn: &str,
    unique_id_error: impl FnOnce(&str) -> ServiceError,
) -> Result<AccountId, ServiceError> {
    if !arn.starts_with("arn:") {
        return Err(unique_id_error(arn));
    }
    check_grant_principal(arn).map_err(|_| ServiceError::PrincipalMalformed { arn: arn.to_owned() })
}

/// Returns a service principal in its regional form, so that a marker fits both spellings.
pub(super) fn service_principal(region: &Region, name: &str) -> GrantPrincipal {
    GrantPrincipal::Service(keyrum_authz::regional_service_name(region, name))
}
