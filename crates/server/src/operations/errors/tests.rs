//! Tests the conversion of the service's errors to API errors.

use keyrum_state::Refusal;
use keyrum_types::{KeyId, KeySpec, Origin};

use super::*;

fn format_error(error: ServiceError) -> String {
    let region = "us-east-1".parse().unwrap();
    let account = "111122223333".parse().unwrap();
    let error =
        api_error(error, ErrorContext { region: &region, account, caller: "arn:caller", operation: "DescribeKey" });
    format!("{} {}: {}", error.status, error.code, error.message)
}

/// Catches an error name or message that differs from that of AWS KMS.
#[test]
fn errors_match_aws() {
    let key = KeyRef {
        account: "111122223333".parse().unwrap(),
        id: "1234abcd-12ab-34cd-56ef-1234567890ab".parse::<KeyId>().unwrap(),
    };
    let arn = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";
    let alias = AliasName::new("alias/a").unwrap();
    let alias_arn = "arn:aws:kms:us-east-1:111122223333:alias/a";
    let state = |state| ServiceError::Refused(Refusal::WrongState { key, state });
    for (error, text) in [
        (
            ServiceError::Refused(Refusal::NoSuchKey { key }),
            format!("400 NotFoundException: Key '{arn}' does not exist"),
        ),
        (state(KeyState::Disabled), format!("400 DisabledException: {arn} is disabled.")),
        (state(KeyState::PendingDeletion), format!("400 KMSInvalidStateException: {arn} is pending deletion.")),
        (
            ServiceError::Refused(Refusal::AliasExists { alias: alias.clone() }),
            format!("400 AlreadyExistsException: An alias with the name {alias_arn} already exists"),
        ),
        (
            ServiceError::Refused(Refusal::NoSuchAlias { alias }),
            format!("400 NotFoundException: Alias {alias_arn} is not found."),
        ),
        (ServiceError::Refused(Refusal::TooManyTags), "400 TagException: Too many tags".to_owned()),
        (
            ServiceError::Refused(Refusal::NotAuthorized(Denied {
                principal: "arn:me".to_owned(),
                action: "DisableKey".to_owned(),
                resource: DeniedResource::OtherAccount,
                reason: DeniedReason::NoResourceBasedPolicy,
            })),
            "400 AccessDeniedException: User: arn:me is not authorized to perform: \
             kms:DisableKey on this resource because the resource does not exist in this \
             Region, no resource-based policies allow access, or a resource-based policy \
             explicitly denies access"
                .to_owned(),
        ),
        (
            ServiceError::Refused(Refusal::MalformedPolicy(MalformedPolicy::LocksCallerOut)),
            "400 MalformedPolicyDocumentException: The new key policy will not allow you to \
             update the key policy in the future."
                .to_owned(),
        ),
        (
            Refusal::OriginNotForOperation { key, origin: Origin::External }.into(),
            format!(
                "400 UnsupportedOperationException: {arn} origin is EXTERNAL which is not \
                 valid for this operation."
            ),
        ),
        (
            Refusal::SpecNotForOperation { key, spec: KeySpec::Rsa2048 }.into(),
            "400 UnsupportedOperationException: ".to_owned(),
        ),
        (
            Refusal::TooManyRotations { key, limit: 25 }.into(),
            format!(
                "400 LimitExceededException: The on-demand rotations limit has been reached \
                 for the given keyId. No more on-demand rotations can be performed for this \
                 key: {arn}"
            ),
        ),
        (
            Refusal::NoMaterialToRotateTo { key }.into(),
            format!(
                "400 KMSInvalidStateException: No available key material pending rotation \
                 for the key: {arn}."
            ),
        ),
        (
            ServiceError::IncludeMaterialOfAsymmetric,
            "400 ValidationException: Input parameter includeKeyMaterial can only be used \
             with symmetric keys."
                .to_owned(),
        ),
        (
            ServiceError::InvalidKeyId { text: "nosuchkey".to_owned() },
            "400 NotFoundException: Invalid keyId 'nosuchkey'".to_owned(),
        ),
        (ServiceError::InvalidCiphertext, "400 InvalidCiphertextException: ".to_owned()),
        (
            ServiceError::NoSuchAccount,
            "400 AccessDeniedException: User: arn:caller is not authorized to perform: \
             kms:DescribeKey on this resource because the resource does not exist in this \
             Region, no resource-based policies allow access, or a resource-based policy \
             explicitly denies access"
                .to_owned(),
        ),
    ] {
        assert_eq!(format_error(error), text);
    }
}

/// Catches an unknown outcome that a client would mistake for a definite failure.
#[test]
fn unknown_outcomes_are_marked() {
    let region = "us-east-1".parse().unwrap();
    let account = "111122223333".parse().unwrap();
    let context = ErrorContext { region: &region, account, caller: "arn:caller", operation: "DescribeKey" };
    for error in [ServiceError::OutcomeUnknown, Refusal::OutcomeUnknown.into()] {
        let error = api_error(error, context);
        assert_eq!((error.status, error.code), (500, "KMSInternalException"));
        assert!(error.outcome_unknown);
    }
    let error = api_error(ServiceError::DependencyTimeout, context);
    assert_eq!((error.status, error.code), (500, "DependencyTimeoutException"));
    assert!(!error.outcome_unknown);
}
