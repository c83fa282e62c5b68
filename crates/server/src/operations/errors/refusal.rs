//! Converts each `Refusal`, which is the state machine's rejection of a command, to an AWS error name and message.
//!
//! The `match` has no `_` arm, so a new refusal does not compile until it is mapped here. Client errors have the
//! messages of AWS KMS, unless a comment marks a message as Keyrum's own.

use keyrum_state::{Feature, Refusal, grant_operations_for};
use keyrum_types::error_text::NOTHING_CHANGED;
use keyrum_types::{GrantOperation, KeyState, key_arn};

use super::{
    ErrorContext, alias_not_found, incorrect_material, invalid_arn, invalid_state, key_state_error, key_store,
    limit_exceeded, malformed_policy, not_authorized, not_found, outcome_unknown, tag_error, unsupported,
};
use crate::protocol::error::ApiError;

pub(super) fn refusal_to_api_error(refusal: Refusal, context: ErrorContext<'_>) -> ApiError {
    match refusal {
        Refusal::NoSuchPrincipal { arn } => {
            invalid_arn(format!("ARN does not refer to a valid principal: {arn}"))
        }
        // Deviation: AWS rejects these too, and its message ends before the hint.
        Refusal::MisspelledGrantPrincipal { arn, role } => {
            invalid_arn(format!("ARN does not refer to a valid principal: {arn}. Did you mean the role {role}?"))
        }
        Refusal::MisspelledPolicyPrincipal { arn, role } => ApiError::client(
            "MalformedPolicyDocumentException",
            format!(
                "{} {arn} does not exist. Did you mean the role {role}?",
                keyrum_authz::MalformedPolicy::InvalidPrincipals
            ),
        ),
        Refusal::NoSuchKey { key } => {
            not_found(format!("Key '{}' does not exist", context.key_arn(&key)))
        }
        Refusal::NotAuthorized(denied) => not_authorized(keyrum_authz::service_of(&denied.action), &denied),
        Refusal::KeyExists { key } => ApiError::server(
            "KMSInternalException",
            format!(
                "The ID generated for the new key, {}, is already in use. {NOTHING_CHANGED}; try again.",
                key.id
            ),
        ),
        Refusal::WrongState { key, state } => key_state_error(&context.key_arn(&key), state),
        Refusal::NotPendingDeletion { key } => {
            invalid_state(format!("{} is not pending deletion.", context.key_arn(&key)))
        }
        Refusal::TooManyKeys { limit } => limit_exceeded(format!(
            "Key quota for this account in this region is {limit} but the current usage is {limit}."
        )),
        Refusal::AliasExists { alias } => ApiError::client(
            "AlreadyExistsException",
            format!(
                "An alias with the name {} already exists",
                context.alias_arn(&alias)
            ),
        ),
        Refusal::NoSuchAlias { alias } => alias_not_found(&context.alias_arn(&alias)),
        Refusal::TooManyAliases { limit, .. } => limit_exceeded(format!(
            "Aliases per key quota for this account in this region is {limit}, current usage is \
             {limit}."
        )),
        Refusal::ReservedAlias { .. } => ApiError::client(
            "NotAuthorizedException",
            "The alias name for a customer managed CMK cannot begin with alias/aws/.",
        ),
        // Keyrum's own message.
        Refusal::AliasKindMismatch { alias } => ApiError::validation(format!(
            "Alias {} can be moved only to a key of the same type and usage.",
            context.alias_arn(&alias)
        )),
        Refusal::ReservedTag => tag_error("Tags beginning with aws: are reserved"),
        Refusal::DuplicateTags => tag_error("Duplicate tag keys"),
        Refusal::TooManyTags => tag_error("Too many tags"),
        // Keyrum's own message.
        Refusal::PolicyTooLong { limit } => {
            limit_exceeded(format!("A key policy must have at most {limit} bytes."))
        }
        Refusal::PolicyTooLarge { limit, size } => limit_exceeded(format!(
            "Keys support only policies up to {limit} characters long in this region. The supplied policy was {size} \
             characters long."
        )),
        Refusal::MalformedPolicy(malformed) => malformed_policy(&malformed),
        Refusal::ClockUnconfirmed { .. } => ApiError::server(
            "KMSInternalException",
            format!("This node's clock is far ahead of the other nodes' clocks. {NOTHING_CHANGED}. Synchronize the \
                node's clock."),
        ),
        Refusal::FeatureLevelNotHigher { .. } => {
            ApiError::server("KMSInternalException", "The Region's feature level (the version of its replicated \
                rules) can only be increased.")
        }
        Refusal::OutcomeUnknown => outcome_unknown(),
        // A rejection that a new authentication could change is a `ServiceError::StaleCaller` instead.
        Refusal::CredentialsInvalid => ApiError { may_be_stale: false, ..crate::sigv4::unrecognized() },
        Refusal::OriginNotForOperation { key, origin } => unsupported(format!(
            "{} origin is {origin} which is not valid for this operation.",
            context.key_arn(&key)
        )),
        Refusal::SpecNotForOperation { .. } => unsupported(String::new()),
        // Keyrum's own message.
        Refusal::RotationDue { key, .. } => ApiError::client(
            "ConflictException",
            format!(
                "An automatic rotation of {} is in progress or due within 20 minutes.",
                context.key_arn(&key)
            ),
        ),
        Refusal::TooManyRotations { key, .. } => limit_exceeded(format!(
            "The on-demand rotations limit has been reached for the given keyId. No more \
             on-demand rotations can be performed for this key: {}",
            context.key_arn(&key)
        )),
        Refusal::NoMaterialToRotateTo { key } => invalid_state(format!(
            "No available key material pending rotation for the key: {}.",
            context.key_arn(&key)
        )),
        Refusal::NotMultiRegion { key } => {
            unsupported(format!("{} is not a multi-region key.", context.key_arn(&key)))
        }
        Refusal::NotPrimary { key } => unsupported(format!(
            "{} is not a multi-region primary key.",
            context.key_arn(&key)
        )),
        Refusal::NoPrimaryToMove { key } => invalid_state(format!(
            "{} is not a multi-Region primary key.",
            context.key_arn(&key)
        )),
        Refusal::ReplicaInPrimaryRegion { .. } => ApiError::validation(format!(
            "{} cannot have a replica because it contains the primary.",
            context.region
        )),
        Refusal::ReplicaExists { .. } => ApiError::client(
            "AlreadyExistsException",
            "You can create only one replica of each primary key in each AWS Region.",
        ),
        Refusal::NoSuchReplica { key, .. } => ApiError::validation(format!(
            "{} does not have a replica key in the specified Region.",
            key.id
        )),
        Refusal::ReplicaIsCreating { key, region } => {
            key_state_error(&key_arn(&region, key.account, key.id), KeyState::Creating)
        }
        Refusal::ReplicaNotForOperation { key, operation } => unsupported(format!(
            "{} is a multi-region replica key which is not valid for {operation}.",
            context.key_arn(&key)
        )),
        Refusal::ImportParameterNotForSpec { parameter, spec } => ApiError::validation(format!(
            "Input parameter {parameter} cannot be used with {spec} imported keys."
        )),
        Refusal::NewMaterialNamed => ApiError::validation(
            "Input parameter keyMaterialId cannot be used with NEW_KEY_MATERIAL importType.",
        ),
        Refusal::ExpiryPast { .. } => ApiError::validation("ValidTo must be in the future"),
        Refusal::ExpiryTooFar { days_max, .. } => ApiError::validation(format!(
            "ValidTo must be less than {days_max} days in the future"
        )),
        Refusal::OtherMaterialExpected { expected, .. } => incorrect_material(match expected {
            Some(expected) => {
                format!("Imported key material does not have the expected identifier ({expected}).")
            }
            // Keyrum's own message. There is no expected identifier, because no material was ever imported.
            None => "Imported key material does not have the expected identifier.".to_owned(),
        }),
        Refusal::MaterialAssociated { key, material } => incorrect_material(format!(
            "Key material (id: {material}) being imported as NEW_KEY_MATERIAL is already \
             associated with KMS key {}.",
            context.key_arn(&key)
        )),
        Refusal::MaterialPendingRotation { key, pending, new } => invalid_state(format!(
            "New key material (id: {new}) cannot be imported into KMS key {}, because another \
             key material (id: {pending}) is pending rotation.",
            context.key_arn(&key)
        )),
        Refusal::NewMaterialOnReplica { .. } => ApiError::validation(
            "Input parameter ImportType NEW_KEY_MATERIAL cannot be used on replica Multi-Region keys",
        ),
        Refusal::DescriptionOnReplica { .. } => ApiError::validation(
            "Key material description can only be specified on primary Multi-Region keys",
        ),
        Refusal::ReplicasLackMaterial { .. } => invalid_state(
            "Cannot perform key material rotation: Key material has not been imported for replicas \
             of the Multi-Region key."
                .to_owned(),
        ),
        Refusal::OperationsNotForKey {
            operations,
            spec,
            usage,
            ..
        } => {
            let kind = if spec.is_asymmetric() {
                "an asymmetric"
            } else {
                "a symmetric"
            };
            let list = |operations: &[GrantOperation]| {
                let names: Vec<_> = operations.iter().map(|operation| operation.name()).collect();
                names.join(", ")
            };
            ApiError::validation(format!(
                "Operations [{}] are not supported when creating a grant for {kind} KMS key with \
                 key usage {usage}. Valid operations are [{}]",
                list(&operations),
                list(&grant_operations_for(spec, usage))
            ))
        }
        Refusal::OnlyCreateGrant => {
            ApiError::validation("Grants must not contain only the CreateGrant operation.")
        }
        Refusal::ContextConstraintNotForKey { .. } => ApiError::validation(
            "EncryptionContext is supported only when creating a grant for a symmetric encryption \
             KMS key.",
        ),
        // Keyrum's own message.
        Refusal::TooManyGrants { key, limit } => limit_exceeded(format!(
            "{} has reached its quota of {limit} grants.",
            context.key_arn(&key)
        )),
        Refusal::GrantExists { grant, .. } => ApiError::server(
            "KMSInternalException",
            format!("The ID generated for the new grant, {grant}, is already in use. {NOTHING_CHANGED}; try again."),
        ),
        Refusal::NoSuchGrant { grant, .. } => not_found(format!("Grant ID {grant} not found")),
        Refusal::NoSuchMaterial { key, material } => ApiError::validation(format!(
            "Key material (id: {material}) has never been imported into KMS key {}.",
            context.key_arn(&key)
        )),
        // AWS KMS sends no message.
        Refusal::NoSuchKeyStore { .. } => key_store::not_found(),
        Refusal::KeyStoreExists { store } => ApiError::server(
            "KMSInternalException",
            format!("The ID generated for the new custom key store, {store}, is already in use. {NOTHING_CHANGED}; try \
                 again."),
        ),
        // The following messages are Keyrum's own, but the error names are AWS's.
        Refusal::KeyStoreNameInUse { name } => ApiError::client(
            "CustomKeyStoreNameInUseException",
            format!("A custom key store with the name {name} already exists."),
        ),
        Refusal::TooManyKeyStores { limit } => limit_exceeded(format!(
            "Custom key store quota for this account in this region is {limit} but the current \
             usage is {limit}."
        )),
        Refusal::KeyStoreInState { store, state } => key_store::invalid_state(format!(
            "Custom key store {store} is {state}, which is not valid for this operation."
        )),
        Refusal::KeyStoreHasKeys { store } => ApiError::client(
            "CustomKeyStoreHasCMKsException",
            format!("Custom key store {store} still contains KMS keys. Keys that are pending deletion also count."),
        ),
        Refusal::KeyStoreParameters { problem } => ApiError::validation(keyrum_authz::reword(&problem)),
        Refusal::ClusterInUse { cluster } => ApiError::client(
            "CloudHsmClusterInUseException",
            format!("Another custom key store already uses the CloudHSM cluster {cluster}."),
        ),
        Refusal::ProxyUriInUse { uri } => ApiError::client(
            "XksProxyUriInUseException",
            format!("Another custom key store already uses the proxy at {uri}."),
        ),
        Refusal::ProxyEndpointInUse { endpoint } => ApiError::client(
            "XksProxyUriEndpointInUseException",
            format!("Another custom key store already uses the endpoint {endpoint}."),
        ),
        Refusal::VpcServiceInUse { service } => ApiError::client(
            "XksProxyVpcEndpointServiceInUseException",
            format!("Another custom key store already uses the VPC endpoint service {service}."),
        ),
        Refusal::ExternalKeyInUse { name } => ApiError::client(
            "XksKeyAlreadyInUseException",
            format!("Another KMS key in the custom key store already uses the external key {name}."),
        ),
        Refusal::FeatureLevelTooLow { needed } if needed == Feature::KeyStores.level() => unsupported(
            "Custom key stores are not available until every node of the Region is upgraded to a version that supports \
             them."
                .to_owned(),
        ),
        Refusal::RegionRemoved { region } => unsupported(format!("The Region {region} has been removed from this cluster.")),
        // The level rises when a rolling upgrade ends, so a retry can succeed.
        Refusal::FeatureLevelTooLow { needed } => ApiError::server(
            "KMSInternalException",
            format!("The request needs feature level {needed}, which the Region reaches once all of its nodes are \
                upgraded. {NOTHING_CHANGED}."),
        ),
        // Only operators' commands get these refusals, and those commands are not part of the KMS API.
        refusal @ (Refusal::NotHomeRegion { .. }
        | Refusal::NotReconciled { .. }
        | Refusal::MergeInterrupted { .. }
        | Refusal::IdentityChanged { .. }
        | Refusal::NoSuchIdentity { .. }
        | Refusal::InvalidIdentity { .. }
        | Refusal::TooManyIdentities { .. }
        | Refusal::IdentityIdTaken { .. }
        | Refusal::DomainKeyStage { .. }
        | Refusal::DomainKeyUnconfirmed { .. }
        | Refusal::DomainKeyInUse { .. }
        | Refusal::DomainKeyTokensValid { .. }) => {
            ApiError::server("KMSInternalException", refusal.to_string())
        }
        // A node normally re-encrypts the secret and proposes again. It fails here only if it lacks the active domain
        // key version.
        Refusal::DomainKeyRetired { .. } => ApiError::server(
            "DependencyTimeoutException",
            "This node does not have the active version of the domain key. Nothing was changed. Try again, and if the \
             error persists, run keyrum domain-key status for recovery steps.",
        ),
        Refusal::MessagesMissing { .. } | Refusal::NeverSent { .. } => ApiError::server(
            "KMSInternalException",
            format!("A replication message between Regions arrived out of sequence. {NOTHING_CHANGED}."),
        ),
    }
}
