//! Converts KMS requests to the service's inputs, and the service's outputs to responses. Each group of operations has
//! its own module, with the same name as in `service` and `state`.
//!
//! This module implements [`Backend`] for the service, which dispatches each request to its operation's function. It
//! also has the helpers that the other modules share.
//!
//! These modules check nothing. The validator has already checked the request against the service model, and the
//! service checks the rest. The members of a response are written in the service model's order.

mod agreement;
mod alias;
mod data_key_pair;
mod encryption;
pub(crate) mod errors;
mod grant;
mod import;
mod key_store;
mod last_use;
mod lifecycle;
mod mac;
mod policy;
mod public_key;
mod replica_key;
mod rotation;
mod signing;
mod tag;

use futures_util::FutureExt as _;
use keyrum_runtime::BoxFuture;
use keyrum_service::{
    Algorithms, AssumeRoleInput, AssumeRoleOutput, Authenticator, GetSessionTokenInput, KeyInput, Operations, Page,
    PageRequest, RecipientInput, RequestContext, Retry, SecretOutput, SelectedRole, Service, ServiceError,
    TemporaryCredentials, named_key,
};
use keyrum_state::{Caller, IdentityName, KeyRef};
use keyrum_types::{EncryptionAlgorithm, Operation, TaggingOperation};

use crate::backend::Backend;
use crate::explain::denied::{DeniedCall, ExplainedDenial};
use crate::iam;
use crate::protocol::error::ApiError;
use crate::protocol::fields::Fields;
use crate::protocol::json::{Blob, ObjectWriter};
use crate::protocol::model::OperationModel;
use crate::sigv4::{CredentialError, CredentialSource, ResolvedAccessKey};
use crate::sts::{self, CallerIdentity};
use crate::tagging::Search;

impl CredentialSource for Authenticator<'_> {
    fn find(&self, access_key: &str, session_token: Option<&str>) -> Result<ResolvedAccessKey, CredentialError> {
        Ok(self.credentials(access_key, session_token)?.into())
    }

    fn unverified_session(&self, client: &Caller, token: &str) -> Result<Caller, CredentialError> {
        Ok(Authenticator::unverified_session(self, client, token)?)
    }

    fn selected_session(&self, client: &Caller, role: &SelectedRole) -> Result<Caller, CredentialError> {
        Ok(Authenticator::selected_session(self, client, role)?)
    }

    fn finish(&self, caller: &Caller) -> Result<Vec<(IdentityName, u64)>, CredentialError> {
        Ok(Authenticator::finish(self, caller)?)
    }
}

impl From<keyrum_service::Credentials> for ResolvedAccessKey {
    fn from(lookup: keyrum_service::Credentials) -> Self {
        let keyrum_service::Credentials { secret, caller } = lookup;
        Self { secret, caller }
    }
}

impl From<keyrum_service::CredentialError> for CredentialError {
    fn from(error: keyrum_service::CredentialError) -> Self {
        match error {
            keyrum_service::CredentialError::Unknown => Self::Unknown,
            keyrum_service::CredentialError::MadeUp => Self::MadeUp,
            keyrum_service::CredentialError::Unconfirmed => Self::Unconfirmed,
            keyrum_service::CredentialError::NotIssuedHere => Self::NotIssuedHere,
            keyrum_service::CredentialError::Inactive => Self::Inactive,
            keyrum_service::CredentialError::Expired => Self::Expired,
            keyrum_service::CredentialError::Service(_) => Self::Unavailable,
        }
    }
}

pub use lifecycle::write_metadata;

/// Executes a request, and returns the body of its response.
///
/// Each operation's future is boxed separately. One future for all would have the size of the largest, about 12 kB, and
/// every request would copy that.
fn dispatch<'a>(
    kms: &'a Operations,
    operation: Operation,
    ctx: &'a RequestContext,
    input: &'a mut Fields<'_>,
) -> BoxFuture<'a, Result<Vec<u8>, ServiceError>> {
    use Operation::*;
    match operation {
        CancelKeyDeletion => lifecycle::cancel_key_deletion(kms, ctx, input).boxed(),
        ConnectCustomKeyStore => key_store::connect(kms, ctx, input).boxed(),
        CreateAlias => alias::create_alias(kms, ctx, input).boxed(),
        CreateCustomKeyStore => key_store::create(kms, ctx, input).boxed(),
        CreateGrant => grant::create_grant(kms, ctx, input).boxed(),
        CreateKey => lifecycle::create_key(kms, ctx, input).boxed(),
        Decapsulate => agreement::decapsulate(kms, ctx, input).boxed(),
        Decrypt => encryption::decrypt(kms, ctx, input).boxed(),
        DeleteAlias => alias::delete_alias(kms, ctx, input).boxed(),
        DeleteCustomKeyStore => key_store::delete(kms, ctx, input).boxed(),
        DeleteImportedKeyMaterial => import::delete_imported_key_material(kms, ctx, input).boxed(),
        DeriveSharedSecret => agreement::derive_shared_secret(kms, ctx, input).boxed(),
        DescribeCustomKeyStores => key_store::describe(kms, ctx, input).boxed(),
        DescribeKey => lifecycle::describe_key(kms, ctx, input).boxed(),
        DisableKey => lifecycle::disable_key(kms, ctx, input).boxed(),
        DisableKeyRotation => rotation::disable_key_rotation(kms, ctx, input).boxed(),
        DisconnectCustomKeyStore => key_store::disconnect(kms, ctx, input).boxed(),
        EnableKey => lifecycle::enable_key(kms, ctx, input).boxed(),
        EnableKeyRotation => rotation::enable_key_rotation(kms, ctx, input).boxed(),
        Encapsulate => agreement::encapsulate(kms, ctx, input).boxed(),
        Encrypt => encryption::encrypt(kms, ctx, input).boxed(),
        GenerateDataKey => encryption::generate_data_key(kms, ctx, input).boxed(),
        GenerateDataKeyPair => data_key_pair::generate_data_key_pair(kms, ctx, input).boxed(),
        GenerateDataKeyPairWithoutPlaintext => {
            data_key_pair::generate_data_key_pair_without_plaintext(kms, ctx, input).boxed()
        }
        GenerateDataKeyWithoutPlaintext => encryption::generate_data_key_without_plaintext(kms, ctx, input).boxed(),
        GenerateMac => mac::generate_mac(kms, ctx, input).boxed(),
        GenerateRandom => encryption::generate_random(kms, ctx, input).boxed(),
        GetKeyLastUsage => last_use::get_key_last_usage(kms, ctx, input).boxed(),
        GetKeyPolicy => policy::get_key_policy(kms, ctx, input).boxed(),
        GetKeyRotationStatus => rotation::get_key_rotation_status(kms, ctx, input).boxed(),
        GetParametersForImport => import::get_parameters_for_import(kms, ctx, input).boxed(),
        GetPublicKey => public_key::get_public_key(kms, ctx, input).boxed(),
        ImportKeyMaterial => import::import_key_material(kms, ctx, input).boxed(),
        ListAliases => alias::list_aliases(kms, ctx, input).boxed(),
        ListGrants => grant::list_grants(kms, ctx, input).boxed(),
        ListKeyPolicies => policy::list_key_policies(kms, ctx, input).boxed(),
        ListKeyRotations => rotation::list_key_rotations(kms, ctx, input).boxed(),
        ListKeys => lifecycle::list_keys(kms, ctx, input).boxed(),
        ListResourceTags => tag::list_resource_tags(kms, ctx, input).boxed(),
        ListRetirableGrants => grant::list_retirable_grants(kms, ctx, input).boxed(),
        PutKeyPolicy => policy::put_key_policy(kms, ctx, input).boxed(),
        ReEncrypt => encryption::re_encrypt(kms, ctx, input).boxed(),
        ReplicateKey => replica_key::replicate_key(kms, ctx, input).boxed(),
        RetireGrant => grant::retire_grant(kms, ctx, input).boxed(),
        RevokeGrant => grant::revoke_grant(kms, ctx, input).boxed(),
        RotateKeyOnDemand => rotation::rotate_key_on_demand(kms, ctx, input).boxed(),
        ScheduleKeyDeletion => lifecycle::schedule_key_deletion(kms, ctx, input).boxed(),
        Sign => signing::sign(kms, ctx, input).boxed(),
        TagResource => tag::tag_resource(kms, ctx, input).boxed(),
        UntagResource => tag::untag_resource(kms, ctx, input).boxed(),
        UpdateAlias => alias::update_alias(kms, ctx, input).boxed(),
        UpdateCustomKeyStore => key_store::update(kms, ctx, input).boxed(),
        UpdateKeyDescription => lifecycle::update_key_description(kms, ctx, input).boxed(),
        UpdatePrimaryRegion => replica_key::update_primary_region(kms, ctx, input).boxed(),
        Verify => signing::verify(kms, ctx, input).boxed(),
        VerifyMac => mac::verify_mac(kms, ctx, input).boxed(),
    }
}

impl Backend for Service {
    fn credentials(&self, retry: Option<&Retry>) -> Box<dyn CredentialSource + '_> {
        Box::new(self.authenticator(retry))
    }

    fn read_for_retry<'a>(&'a self, retry: &'a Retry) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { self.log().read_for_retry(retry).await.map_err(|_| CredentialError::Unavailable.into()) })
    }

    fn check_iam_writable(&self) -> Result<(), ApiError> {
        self.identities().check_no_outage().map_err(|error| ApiError::unavailable(&error.to_string()))
    }

    fn is_lagging(&self) -> bool {
        self.faults().is_lagging()
    }

    fn has_custom_tags(&self) -> bool {
        Operations::has_custom_tags(self)
    }

    fn is_leader(&self) -> bool {
        self.group().is_leader()
    }

    fn leader_rank(&self) -> (u64, keyrum_types::NodeId) {
        (self.group().term(), self.group().node())
    }

    fn state_index(&self) -> keyrum_types::LogIndex {
        self.group().state_index()
    }

    fn is_ready(&self) -> bool {
        self.group().not_ready().is_none()
    }

    fn admission(&self) -> Option<BoxFuture<'_, Result<(), ApiError>>> {
        let not_ready =
            |error| ApiError::dependency_timeout(format!("The Region is not ready: {error}. Nothing was changed."));
        let wait = async move { self.identities().wait_until_admitted().await.map_err(not_ready) };
        (!self.identities().is_admitted()).then(|| Box::pin(wait) as _)
    }

    fn is_running(&self) -> bool {
        self.group().stopped().now_or_never().is_none()
    }

    fn call<'a>(
        &'a self,
        operation: &'static OperationModel,
        context: &'a RequestContext,
        mut input: Fields<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, ApiError>> {
        Box::pin(async move {
            let name = operation.name;
            let checked = self.identities().check_caller(context).await;
            checked.map_err(|error| api_error(self, context, name, error))?;
            // Count the request against its request quota.
            self.quotas()
                .charge_operation(context, operation.id)
                .map_err(|error| api_error(self, context, name, error))?;
            let result = dispatch(self, operation.id, context, &mut input).await;
            result.map_err(|error| api_error(self, context, name, error))
        })
    }

    fn key_names(&self, context: &RequestContext, texts: &[&str], ciphertext: Option<&[u8]>) -> Vec<String> {
        self.faults().key_names(context, texts, ciphertext)
    }

    fn resolve_key(&self, context: &RequestContext, text: &str) -> Option<KeyRef> {
        named_key(&self.group().state(), context.caller.account, text)
    }

    fn explain(&self, call: DeniedCall) -> BoxFuture<'static, ExplainedDenial> {
        let service = self.clone();
        Box::pin(async move { call.explain(&service).await })
    }

    fn iam<'a>(
        &'a self,
        context: &'a RequestContext,
        request: &'a iam::Request,
    ) -> BoxFuture<'a, Result<iam::Output, ApiError>> {
        let to_api_error = move |error| api_error(self, context, request.name(), error);
        Box::pin(iam::execute(self, context, request, to_api_error))
    }

    fn search_tags<'a>(
        &'a self,
        context: &'a RequestContext,
        search: &'a Search,
    ) -> BoxFuture<'a, Result<Vec<u8>, ApiError>> {
        Box::pin(async move {
            let to_api_error = |error| api_error(self, context, search.operation().name(), error);
            self.identities().check_caller(context).await.map_err(to_api_error)?;
            search.execute(self, context, to_api_error).await
        })
    }

    fn permit_tagging<'a>(
        &'a self,
        context: &'a RequestContext,
        operation: TaggingOperation,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let to_api_error = |error| api_error(self, context, operation.name(), error);
            self.identities().check_caller(context).await.map_err(to_api_error)?;
            Operations::permit_tagging(self, context, operation).await.map_err(to_api_error)
        })
    }

    fn get_caller_identity<'a>(
        &'a self,
        context: &'a RequestContext,
    ) -> BoxFuture<'a, Result<CallerIdentity, ApiError>> {
        Box::pin(async move {
            let identity = self.identities().get_caller_identity(context).await;
            let identity = identity.map_err(|error| api_error(self, context, "GetCallerIdentity", error))?;
            Ok(CallerIdentity { account: identity.account.to_string(), arn: identity.arn, user_id: identity.user_id })
        })
    }

    fn assume_role<'a>(
        &'a self,
        context: &'a RequestContext,
        input: AssumeRoleInput,
    ) -> BoxFuture<'a, Result<AssumeRoleOutput, ApiError>> {
        Box::pin(async move {
            let assumed = Operations::assume_role(self, context, input).await;
            let to_api_error = |error| api_error(self, context, "AssumeRole", error);
            assumed.map_err(|error| sts::api_error(error, to_api_error))
        })
    }

    fn get_session_token<'a>(
        &'a self,
        context: &'a RequestContext,
        input: GetSessionTokenInput,
    ) -> BoxFuture<'a, Result<TemporaryCredentials, ApiError>> {
        Box::pin(async move {
            let session = Operations::get_session_token(self, context, input).await;
            let to_api_error = |error| api_error(self, context, "GetSessionToken", error);
            session.map_err(|error| sts::api_error(error, to_api_error))
        })
    }
}

pub(crate) fn api_error(service: &Service, context: &RequestContext, operation: &str, error: ServiceError) -> ApiError {
    keyrum_service::note_error(&error);
    if !context.dry_run {
        service.faults().log_missed_wait(operation, &error);
    }
    let error_context = errors::ErrorContext {
        region: service.region(),
        account: context.caller.account,
        caller: &context.caller.arn,
        operation,
    };
    errors::api_error(error, error_context)
}

/// The body for an operation without output. AWS KMS sends no bytes at all.
const EMPTY_BODY: Vec<u8> = Vec::new();

/// Returns the input of an operation whose only parameter is `KeyId`.
fn key_input(input: &mut Fields<'_>) -> KeyInput {
    KeyInput { key_id: input.required_text("KeyId") }
}

/// Returns the pagination parameters of a list request.
fn page_request(input: &mut Fields<'_>) -> PageRequest {
    PageRequest {
        limit: input.integer("Limit").and_then(|limit| u32::try_from(limit).ok()),
        marker: input.text("Marker"),
    }
}

/// Writes the pagination members of a list response.
fn write_pagination<T>(response: &mut ObjectWriter, page: &Page<T>) {
    response.text_if("NextMarker", page.next_marker.as_deref());
    response.boolean("Truncated", page.next_marker.is_some());
}

/// Returns a request's tags, in the order in which they were sent.
fn tags(input: &mut Fields<'_>) -> Vec<(String, String)> {
    let tag = |mut tag: Fields<'_>| (tag.required_text("TagKey"), tag.required_text("TagValue"));
    input.structures("Tags").unwrap_or_default().into_iter().map(tag).collect()
}

/// Returns the encryption algorithm in a member, or SYMMETRIC_DEFAULT if the member is absent.
fn encryption_algorithm(input: &mut Fields<'_>, name: &str) -> EncryptionAlgorithm {
    let algorithm = enum_value(input, name, EncryptionAlgorithm::from_name);
    algorithm.unwrap_or(EncryptionAlgorithm::SymmetricDefault)
}

/// Parses an enumeration member. Returns `None` if the member is absent or `from_name` does not know its value.
fn enum_value<T>(input: &mut Fields<'_>, name: &str, from_name: impl FnOnce(&str) -> Option<T>) -> Option<T> {
    input.text(name).and_then(|name| from_name(&name))
}

/// Parses an enumeration member that the service model requires.
fn required_enum_value<T>(input: &mut Fields<'_>, name: &str, from_name: impl FnOnce(&str) -> Option<T>) -> T {
    enum_value(input, name, from_name)
        .expect("the validator accepts only the model's values, and Keyrum knows all of them")
}

/// Takes a blob that is not secret, and so need not be zeroed on drop.
fn public_blob(input: &mut Fields<'_>, name: &str) -> Option<Vec<u8>> {
    input.blob(name).map(|mut blob: Blob| std::mem::take(&mut *blob))
}

/// Returns a writer with capacity for blobs of this total size in Base64, plus a few short members.
fn writer_for(blob_bytes: usize) -> ObjectWriter {
    ObjectWriter::with_capacity(512 + blob_bytes * 4 / 3)
}

/// Returns the request's `Recipient`, for which the secret in the response must be encrypted.
fn recipient(input: &mut Fields<'_>) -> Option<RecipientInput> {
    let mut recipient = input.structure("Recipient")?;
    Some(RecipientInput {
        has_algorithm: recipient.text("KeyEncryptionAlgorithm").is_some(),
        document: public_blob(&mut recipient, "AttestationDocument"),
    })
}

/// Writes a plaintext secret, unless the secret was encrypted for a recipient.
fn write_secret(response: &mut ObjectWriter, name: &'static str, secret: &SecretOutput) {
    if let SecretOutput::Plain(secret) = secret {
        response.blob(name, secret);
    }
}

/// Writes `CiphertextForRecipient`, if the secret was encrypted for a recipient.
fn write_secret_for_recipient(response: &mut ObjectWriter, secret: &SecretOutput) {
    if let SecretOutput::ForRecipient(enveloped) = secret {
        response.blob("CiphertextForRecipient", enveloped);
    }
}

/// Writes a key's algorithms under the member for their kind. An empty list is omitted, as in AWS KMS.
fn write_algorithms(response: &mut ObjectWriter, algorithms: Algorithms) {
    fn list<T: Copy>(
        response: &mut ObjectWriter,
        name: &'static str,
        listed: &[T],
        name_of: impl Fn(T) -> &'static str,
    ) {
        if !listed.is_empty() {
            response.texts(name, listed.iter().map(|&listed| name_of(listed)));
        }
    }

    match algorithms {
        Algorithms::Encryption(listed) => {
            list(response, "EncryptionAlgorithms", listed, |algorithm| algorithm.name());
        }
        Algorithms::Signing(listed) => {
            list(response, "SigningAlgorithms", listed, |algorithm| algorithm.name());
        }
        Algorithms::Mac(listed) => list(response, "MacAlgorithms", listed, |algorithm| algorithm.name()),
        Algorithms::KeyAgreement(listed) => {
            list(response, "KeyAgreementAlgorithms", listed, |algorithm| algorithm.name());
        }
        Algorithms::Encapsulation(listed) => {
            list(response, "EncapsulationAlgorithms", listed, |algorithm| algorithm.name());
        }
    }
}

/// Returns whether a request's `DryRunModifiers` allow it to omit the ciphertext.
fn ignores_ciphertext(input: &mut Fields<'_>) -> bool {
    let modifiers = input.texts("DryRunModifiers").unwrap_or_default();
    modifiers.iter().any(|modifier| modifier == "IGNORE_CIPHERTEXT")
}

#[cfg(test)]
mod tests {
    use keyrum_types::{
        DataKeyPairSpec, EncapsulationAlgorithm, GrantOperation, KeyAgreementAlgorithm, KeySpec, KeyUsage,
        MacAlgorithm, MessageType, Origin, SigningAlgorithm,
    };

    use super::*;

    /// Catches an enumeration value that is in the service model but not in Keyrum, or the reverse.
    #[test]
    fn enumerations_match_the_model() {
        let bytes = include_bytes!("../../model/kms-service-model.json");
        let model: serde_json::Value = serde_json::from_slice(bytes).unwrap();
        let check = |shape: &str, mut ours: Vec<&str>| {
            let values = model["shapes"][shape]["enum"].as_array().unwrap();
            let mut values: Vec<_> = values.iter().map(|v| v.as_str().unwrap()).collect();
            values.sort_unstable();
            ours.sort_unstable();
            assert_eq!(values, ours, "{shape}");
        };
        macro_rules! names {
            ($type:ty) => {
                <$type>::ALL.iter().map(|value| value.name()).collect()
            };
        }
        check("DataKeyPairSpec", names!(DataKeyPairSpec));
        check("EncapsulationAlgorithmSpec", names!(EncapsulationAlgorithm));
        check("EncryptionAlgorithmSpec", names!(EncryptionAlgorithm));
        check("KeyAgreementAlgorithmSpec", names!(KeyAgreementAlgorithm));
        check("GrantOperation", names!(GrantOperation));
        check("KeySpec", names!(KeySpec));
        check("KeyUsageType", names!(KeyUsage));
        check("MacAlgorithmSpec", names!(MacAlgorithm));
        check("MessageType", names!(MessageType));
        check("OriginType", names!(Origin));
        check("SigningAlgorithmSpec", names!(SigningAlgorithm));
    }
}
