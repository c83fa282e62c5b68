//! Implements Encrypt, Decrypt, ReEncrypt, GenerateDataKey and GenerateRandom, and the access to key material that
//! signing, MACs and key agreement share with them.
//!
//! Each operation reads the state and then calls `keyrum-crypto`. A recipient's attestation document is verified first.
//! The other checks depend only on the request and the state, and run in the same order as in AWS KMS: key lookup,
//! authorization, parameters, key usage, key state, algorithm, and the type and length of the message, ciphertext or
//! signature. A dry run returns after all of them.
//!
//! A key in a custom key store encrypts in two layers. Keyrum's own material produces the inner ciphertext, and the
//! store's HSM or XKS proxy encrypts that again.
//!
//! Private key operations run on the request thread. The slowest, RSA_4096, takes about a millisecond, and a dedicated
//! thread would add two context switches and compete for the same cores. Slow operations take turns, so that other
//! requests do not wait for all of them. Only RSA key generation runs on other threads; see the `generation` module.

use std::sync::Arc;

use keyrum_consensus::ReadMode;
use keyrum_crypto::{
    CiphertextOrigin, EncryptionContext, KeyOperationError, MaterialSecret, ParsedCiphertext, TwoLayerBlobBuilder,
    UnsealError, UsableKey, encrypt, parse_ciphertext,
};
use keyrum_state::{Key, MaterialVersion, State, permit_account};
use keyrum_types::{CodeProbe, CryptographicOperation, EncryptionAlgorithm, KeySpec, MaterialId, Origin, key_arn};
use zeroize::Zeroizing;

use crate::operations::key_store::BackendKey;
use crate::operations::key_use_checks::{
    CheckedDecryption, DecryptionSource, EncryptionTarget, RawCiphertext, TypedCiphertext, check_re_encrypt,
    ciphertext_of, data_key_bytes, has_empty_entry, key_name,
};
use crate::request::call_trace::note_current_material;
use crate::request::resolve::{KeyAccessRequest, NO_CONDITION};
use crate::secrets::cache::UsableMaterial;
use crate::{DataKeySpec, Operations, RecipientInput, RequestContext, SecretOutput, ServiceError};

/// The parameters of Encrypt.
pub struct EncryptInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// 1 to 4096 bytes.
    pub plaintext: Zeroizing<Vec<u8>>,
    /// The encryption context, which Decrypt must supply again.
    pub context: EncryptionContext,
    /// The encryption algorithm. The default is SYMMETRIC_DEFAULT.
    pub algorithm: EncryptionAlgorithm,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of Encrypt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptOutput {
    /// The API's `CiphertextBlob`, before Base64 encoding.
    pub ciphertext: Vec<u8>,
    /// The ARN of the key that encrypted the plaintext.
    pub key_arn: String,
    /// The algorithm that was used.
    pub algorithm: EncryptionAlgorithm,
}

/// The parameters of Decrypt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecryptInput {
    /// The ciphertext. It may be absent only in a dry run with `ignore_ciphertext`.
    pub ciphertext: Option<Vec<u8>>,
    /// The encryption context that was used for encryption.
    pub context: EncryptionContext,
    /// If present, the key that must have produced the ciphertext.
    pub key_id: Option<String>,
    /// The encryption algorithm. The default is SYMMETRIC_DEFAULT.
    pub algorithm: EncryptionAlgorithm,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// The attested recipient for which the plaintext is encrypted, if any.
    pub recipient: Option<RecipientInput>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
    /// Whether a dry run skips the ciphertext and checks only authorization.
    pub ignore_ciphertext: bool,
}

/// The response of Decrypt.
pub struct DecryptOutput {
    /// The ARN, in this Region, of the key that produced the ciphertext.
    pub key_arn: String,
    /// The decrypted data.
    pub plaintext: SecretOutput,
    /// The algorithm that was used.
    pub algorithm: EncryptionAlgorithm,
    /// The material version that produced the ciphertext. It is present only for symmetric keys, and only without a
    /// recipient.
    pub material: Option<MaterialId>,
    /// The origin of the key's material.
    pub origin: Origin,
}

/// The parameters of ReEncrypt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReEncryptInput {
    /// The ciphertext. It may be absent only in a dry run with `ignore_ciphertext`.
    pub ciphertext: Option<Vec<u8>>,
    /// The encryption context of the source ciphertext.
    pub source_context: EncryptionContext,
    /// If present, the key that must have produced the source ciphertext.
    pub source_key_id: Option<String>,
    /// The algorithm of the source ciphertext. The default is SYMMETRIC_DEFAULT.
    pub source_algorithm: EncryptionAlgorithm,
    /// The key to encrypt with: a key ID, key ARN, alias name or alias ARN.
    pub destination_key_id: String,
    /// The encryption context of the new ciphertext.
    pub destination_context: EncryptionContext,
    /// The algorithm of the new ciphertext. The default is SYMMETRIC_DEFAULT.
    pub destination_algorithm: EncryptionAlgorithm,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
    /// Whether a dry run skips the ciphertext and checks only authorization.
    pub ignore_ciphertext: bool,
}

/// The response of ReEncrypt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReEncryptOutput {
    /// The new ciphertext.
    pub ciphertext: Vec<u8>,
    /// The ARN of the key that produced the source ciphertext.
    pub source_key_arn: String,
    /// The ARN of the key that produced the new ciphertext.
    pub key_arn: String,
    /// The algorithm of the source ciphertext.
    pub source_algorithm: EncryptionAlgorithm,
    /// The algorithm of the new ciphertext.
    pub destination_algorithm: EncryptionAlgorithm,
    /// The material version that produced the source ciphertext, for symmetric keys only.
    pub source_material: Option<MaterialId>,
    /// The material version that produced the new ciphertext, for symmetric keys only.
    pub destination_material: Option<MaterialId>,
    /// The origin of the source key's material.
    pub source_origin: Origin,
    /// The origin of the destination key's material.
    pub destination_origin: Origin,
}

/// The parameters of GenerateDataKey and GenerateDataKeyWithoutPlaintext.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenerateDataKeyInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// The encryption context, which Decrypt must supply again.
    pub context: EncryptionContext,
    /// The data key's length in bytes, from 1 to 1024. Exactly one of this and `spec` is required.
    pub number_of_bytes: Option<u32>,
    /// The data key's type. Exactly one of this and `number_of_bytes` is required.
    pub spec: Option<DataKeySpec>,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// The attested recipient for which the data key is encrypted, if any.
    pub recipient: Option<RecipientInput>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of GenerateDataKey and GenerateDataKeyWithoutPlaintext.
pub struct GenerateDataKeyOutput {
    /// The data key, encrypted.
    pub ciphertext: Vec<u8>,
    /// The data key. The wire response of GenerateDataKeyWithoutPlaintext must omit it.
    pub plaintext: SecretOutput,
    /// The ARN of the key that encrypted the data key.
    pub key_arn: String,
    /// The version of that key's material. It is absent if there is a recipient.
    pub material: Option<MaterialId>,
    /// The origin of the key's material.
    pub origin: Origin,
}

/// The parameters of GenerateRandom.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GenerateRandomInput {
    /// The number of random bytes, from 1 to 1024. It is required.
    pub number_of_bytes: Option<u32>,
    /// The custom key store that generates the bytes, if any.
    pub custom_key_store_id: Option<String>,
    /// The attested recipient for which the bytes are encrypted, if any.
    pub recipient: Option<RecipientInput>,
}

impl ReEncryptInput {
    fn source<'i>(&'i self, blob: Option<RawCiphertext<'i>>) -> DecryptionSource<'i> {
        DecryptionSource {
            key_id: self.source_key_id.as_deref(),
            access: KeyAccessRequest {
                action: "ReEncryptFrom",
                key_id: self.source_key_id.as_deref().unwrap_or_default(),
                context: Some(&self.source_context),
                conditions: [("kms:encryptionalgorithm", self.source_algorithm.name()), NO_CONDITION],
                recipient: None,
            },
            algorithm: self.source_algorithm,
            context: &self.source_context,
            blob,
        }
    }

    fn destination(&self) -> EncryptionTarget<'_> {
        EncryptionTarget {
            operation: "ReEncrypt",
            access: KeyAccessRequest {
                action: "ReEncryptTo",
                key_id: &self.destination_key_id,
                context: Some(&self.destination_context),
                conditions: [("kms:encryptionalgorithm", self.destination_algorithm.name()), NO_CONDITION],
                recipient: None,
            },
            algorithm: self.destination_algorithm,
            context: &self.destination_context,
        }
    }
}

/// Parses a ciphertext in Keyrum's format or in that of local-kms, another KMS emulator.
fn parse_blob<'b>(state: &State, ctx: &RequestContext, blob: Option<&'b [u8]>) -> Option<RawCiphertext<'b>> {
    Some(RawCiphertext::new(blob?).or_local_kms(ctx.caller.account, |key| state.key(key).is_some()))
}

impl Operations {
    /// Encrypts a small plaintext under a key.
    pub async fn encrypt(&self, ctx: &RequestContext, input: EncryptInput) -> Result<EncryptOutput, ServiceError> {
        let state = self.read_for_encryption(ctx, &input.grant_tokens, &input.key_id).await?;
        let destination = EncryptionTarget {
            operation: "Encrypt",
            access: KeyAccessRequest {
                action: "Encrypt",
                key_id: &input.key_id,
                context: Some(&input.context),
                conditions: [("kms:encryptionalgorithm", input.algorithm.name()), NO_CONDITION],
                recipient: None,
            },
            algorithm: input.algorithm,
            context: &input.context,
        };

        let key = destination.look_up(&state, &ctx.caller)?;
        destination.check_parameters(&state, key)?;
        let material = destination.check_use(&state, key)?;
        destination.check_plaintext(key, input.plaintext.len())?;

        self.begin_use(ctx, key, material)?;
        let store = self.backend_key(ctx, &state, key, "Encrypt")?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        let key_and_material = (&**key, material);
        let origin = CiphertextOrigin::Encrypt;
        let ciphertext =
            self.encrypt_checked(ctx, store, key_and_material, &destination, &input.plaintext, origin).await?;

        self.uses().record_use(ctx, &state, key, CryptographicOperation::Encrypt);
        let key_arn = key_arn(state.region(), key.account, key.id);
        Ok(EncryptOutput { ciphertext, key_arn, algorithm: input.algorithm })
    }

    /// Decrypts a ciphertext from Encrypt, ReEncrypt or GenerateDataKey.
    pub async fn decrypt(&self, ctx: &RequestContext, input: DecryptInput) -> Result<DecryptOutput, ServiceError> {
        let recipient = self.recipients().verify_recipient(ctx, input.recipient.as_ref())?;
        if input.key_id.is_none()
            && (input.ignore_ciphertext || input.algorithm != EncryptionAlgorithm::SymmetricDefault)
        {
            return Err(ServiceError::KeyIdRequired);
        }

        let blob = ciphertext_of(&input.ciphertext, input.dry_run, input.ignore_ciphertext)?;
        let mut state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let mut source = DecryptionSource {
            key_id: input.key_id.as_deref(),
            access: KeyAccessRequest {
                action: "Decrypt",
                key_id: input.key_id.as_deref().unwrap_or_default(),
                context: Some(&input.context),
                conditions: [("kms:encryptionalgorithm", input.algorithm.name()), NO_CONDITION],
                recipient: recipient.as_ref(),
            },
            algorithm: input.algorithm,
            context: &input.context,
            blob: parse_blob(&state, ctx, blob),
        };

        let mut checked = source.check(&state, &ctx.caller);
        // The ciphertext may use a key or material that this node has not applied yet, so recheck on the latest state.
        if ctx.mode != ReadMode::Linearizable && source.may_be_stale(&checked) {
            state = self.log().read_latest(ctx).await?;
            source.blob = parse_blob(&state, ctx, blob);
            checked = source.check(&state, &ctx.caller);
            CodeProbe::DecryptRechecked.hit();
        }
        ctx.trace.record_ciphertext_key(source.implicit_key(&state, &ctx.caller));
        let checked = checked?;

        self.begin_use(ctx, checked.key, checked.material)?;
        let store = self.backend_key(ctx, &state, checked.key, "Decrypt")?;
        let plaintext = self.decrypt_checked(ctx, store, &checked, &source).await?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        let plaintext = self.recipients().secret_output(plaintext, recipient.as_ref())?;
        self.uses().record_use(ctx, &state, checked.key, CryptographicOperation::Decrypt);
        let material = reported_material_id(checked.key, checked.material);
        Ok(DecryptOutput {
            key_arn: key_arn(state.region(), checked.key.account, checked.key.id),
            plaintext,
            algorithm: input.algorithm,
            material: if recipient.is_none() { material } else { None },
            origin: checked.key.origin,
        })
    }

    /// Decrypts a ciphertext and encrypts it again, without revealing the plaintext.
    pub async fn re_encrypt(
        &self,
        ctx: &RequestContext,
        input: ReEncryptInput,
    ) -> Result<ReEncryptOutput, ServiceError> {
        if input.source_key_id.is_none()
            && (input.ignore_ciphertext || input.source_algorithm != EncryptionAlgorithm::SymmetricDefault)
        {
            return Err(ServiceError::SourceKeyIdRequired);
        }

        let blob = ciphertext_of(&input.ciphertext, input.dry_run, input.ignore_ciphertext)?;
        let mut state = self.read_for_encryption(ctx, &input.grant_tokens, &input.destination_key_id).await?;
        let mut source = input.source(parse_blob(&state, ctx, blob));
        let destination = input.destination();

        let mut checked = check_re_encrypt(&state, &ctx.caller, &source, &destination);
        // The ciphertext may use a key or material that this node has not applied yet, so recheck on the latest state.
        if ctx.mode != ReadMode::Linearizable && source.may_be_stale(&checked) {
            state = self.log().read_latest(ctx).await?;
            source.blob = parse_blob(&state, ctx, blob);
            checked = check_re_encrypt(&state, &ctx.caller, &source, &destination);
        }
        ctx.trace.record_ciphertext_key(source.implicit_key(&state, &ctx.caller));
        let (checked_source, destination_key, destination_material) = checked?;

        ctx.trace.record_key_use(checked_source.key, checked_source.material);
        ctx.trace.record_key_use(destination_key, destination_material);
        self.quotas().charge_re_encrypt(ctx, checked_source.key, destination_key)?;
        let source_store = self.backend_key(ctx, &state, checked_source.key, "ReEncrypt")?;
        let destination_store = self.backend_key(ctx, &state, destination_key, "ReEncrypt")?;

        let plaintext = self.decrypt_checked(ctx, source_store, &checked_source, &source).await?;
        destination.check_plaintext(destination_key, plaintext.len())?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        let origin = CiphertextOrigin::Encrypt;
        let key_and_material = (&**destination_key, destination_material);
        let ciphertext =
            self.encrypt_checked(ctx, destination_store, key_and_material, &destination, &plaintext, origin).await?;

        for key in [checked_source.key, destination_key] {
            self.uses().record_use(ctx, &state, key, CryptographicOperation::ReEncrypt);
        }
        Ok(ReEncryptOutput {
            ciphertext,
            source_key_arn: key_arn(state.region(), checked_source.key.account, checked_source.key.id),
            key_arn: key_arn(state.region(), destination_key.account, destination_key.id),
            source_algorithm: input.source_algorithm,
            destination_algorithm: input.destination_algorithm,
            source_material: reported_material_id(checked_source.key, checked_source.material),
            destination_material: reported_material_id(destination_key, destination_material),
            source_origin: checked_source.key.origin,
            destination_origin: destination_key.origin,
        })
    }

    /// Generates a random data key, and returns it both in plaintext and encrypted.
    pub async fn generate_data_key(
        &self,
        ctx: &RequestContext,
        input: GenerateDataKeyInput,
    ) -> Result<GenerateDataKeyOutput, ServiceError> {
        self.generate_data_key_as(ctx, input, CryptographicOperation::GenerateDataKey).await
    }

    /// Generates a data key for GenerateDataKeyWithoutPlaintext. The caller of this method must omit the plaintext from
    /// the response.
    pub async fn generate_data_key_without_plaintext(
        &self,
        ctx: &RequestContext,
        input: GenerateDataKeyInput,
    ) -> Result<GenerateDataKeyOutput, ServiceError> {
        let operation = CryptographicOperation::GenerateDataKeyWithoutPlaintext;
        self.generate_data_key_as(ctx, input, operation).await
    }

    /// Implements both GenerateDataKey and GenerateDataKeyWithoutPlaintext. `operation` is the name under which the
    /// request is authorized and recorded.
    async fn generate_data_key_as(
        &self,
        ctx: &RequestContext,
        input: GenerateDataKeyInput,
        operation: CryptographicOperation,
    ) -> Result<GenerateDataKeyOutput, ServiceError> {
        let recipient = self.recipients().verify_recipient(ctx, input.recipient.as_ref())?;
        let state = self.read_for_encryption(ctx, &input.grant_tokens, &input.key_id).await?;
        let algorithm = EncryptionAlgorithm::SymmetricDefault;
        let destination = EncryptionTarget {
            operation: operation.name(),
            access: KeyAccessRequest {
                action: operation.name(),
                key_id: &input.key_id,
                context: Some(&input.context),
                conditions: [("kms:encryptionalgorithm", algorithm.name()), NO_CONDITION],
                recipient: recipient.as_ref(),
            },
            algorithm,
            context: &input.context,
        };

        let key = destination.look_up(&state, &ctx.caller)?;
        let bytes = data_key_bytes(input.number_of_bytes, input.spec)?;
        destination.check_parameters(&state, key)?;
        let material = destination.check_use(&state, key).map_err(|error| match error {
            ServiceError::AlgorithmNotForSpec { .. } => ServiceError::DataKeyFromAsymmetric,
            error => error,
        })?;

        self.begin_use(ctx, key, material)?;
        let store = self.backend_key(ctx, &state, key, operation.name())?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        let plaintext = self.random_bytes(bytes);
        let key_and_material = (&**key, material);
        let origin = CiphertextOrigin::GenerateDataKey;
        let ciphertext = self.encrypt_checked(ctx, store, key_and_material, &destination, &plaintext, origin).await?;
        let plaintext = self.recipients().secret_output(plaintext, recipient.as_ref())?;

        self.uses().record_use(ctx, &state, key, operation);
        let key_arn = key_arn(state.region(), key.account, key.id);
        Ok(GenerateDataKeyOutput {
            ciphertext,
            plaintext,
            key_arn,
            material: if recipient.is_none() { reported_material_id(key, material) } else { None },
            origin: key.origin,
        })
    }

    /// Generates random bytes, which needs no key.
    ///
    /// Only an organization can deny this to the root user of an undeclared account (one that no operator has created).
    /// While the node knows of none, such a request reads no state and needs no quorum.
    pub async fn generate_random(
        &self,
        ctx: &RequestContext,
        input: GenerateRandomInput,
    ) -> Result<SecretOutput, ServiceError> {
        let recipient = self.recipients().verify_recipient(ctx, input.recipient.as_ref())?;
        let mut view = None;
        let is_unrestricted =
            ctx.caller.is_root() && !ctx.caller.is_declared() && self.log().applied_state().organization().is_none();
        if !is_unrestricted || input.custom_key_store_id.is_some() || ctx.pinned_view.is_some() {
            let state = self.log().read(ctx).await?;
            let access =
                KeyAccessRequest { recipient: recipient.as_ref(), ..KeyAccessRequest::new("GenerateRandom", "") };
            let _permit = permit_account(&state, &ctx.caller, access.action, "*", &access)?;
            view = Some(state);
        }
        if ctx.dry_run {
            return Err(ServiceError::DryRun);
        }
        self.quotas().charge_random(ctx)?;
        let bytes = input.number_of_bytes.ok_or(ServiceError::NumberOfBytesRequired)?;
        let random = match view.zip(input.custom_key_store_id.as_deref()) {
            Some((view, store)) => Box::pin(self.random_in_store(ctx, view, store, bytes)).await?,
            None => self.random_bytes(bytes),
        };
        self.recipients().secret_output(random, recipient.as_ref())
    }

    /// Records the key in the audit trace and counts the request against its quota. Call this after all other checks,
    /// just before the material is used.
    pub(super) fn begin_use(
        &self,
        ctx: &RequestContext,
        key: &Key,
        material: &MaterialVersion,
    ) -> Result<(), ServiceError> {
        ctx.trace.record_key_use(key, material);
        self.quotas().charge_key_use(ctx, key)
    }

    fn random_bytes(&self, bytes: u32) -> Zeroizing<Vec<u8>> {
        let mut random = Zeroizing::new(vec![0; bytes as usize]);
        self.world.entropy.fill(&mut random);
        random
    }

    /// Decrypts a checked ciphertext. For a key in a custom key store, the store removes the outer layer first.
    async fn decrypt_checked(
        &self,
        ctx: &RequestContext,
        store: Option<BackendKey<'_>>,
        checked: &CheckedDecryption<'_>,
        source: &DecryptionSource<'_>,
    ) -> Result<Zeroizing<Vec<u8>>, ServiceError> {
        match (&*self.cached_material(checked.key, checked.material)?, &checked.ciphertext) {
            (UsableMaterial::Secret(secret), TypedCiphertext::Symmetric(parsed)) => {
                let Some(store) = store else {
                    return decrypt_symmetric(parsed, secret, source.context);
                };

                // Box this large future, so that requests without a key store do not pay for its size.
                let inner_bytes = Box::pin(self.decrypt_in_store(ctx, &store, parsed, source.context)).await?;
                let inner = parse_ciphertext(&inner_bytes)?;

                // Both layers must name the same key and material.
                if (inner.name(), inner.material()) == (parsed.name(), parsed.material()) {
                    decrypt_symmetric(&inner, secret, source.context)
                } else {
                    Err(ServiceError::InvalidCiphertext)
                }
            }
            (UsableMaterial::Secret(secret), TypedCiphertext::LocalKms(blob)) => {
                Ok(blob.decrypt(secret, source.context)?)
            }
            (UsableMaterial::Key(key), TypedCiphertext::Asymmetric(bytes)) => {
                self.run_private_key_operation(key, |key| key.decrypt(source.algorithm, bytes)).await
            }
            _ => Err(ServiceError::Internal),
        }
    }

    /// Encrypts under a key. For a key in a custom key store, the store adds an outer layer.
    async fn encrypt_checked(
        &self,
        ctx: &RequestContext,
        store: Option<BackendKey<'_>>,
        (key, material): (&Key, &MaterialVersion),
        destination: &EncryptionTarget<'_>,
        plaintext: &[u8],
        origin: CiphertextOrigin,
    ) -> Result<Vec<u8>, ServiceError> {
        if self.faults().required_waits().is_some() {
            note_current_material(key);
        }

        let inner = self.encrypt_locally(key, material, destination, plaintext, origin)?;
        match store {
            None => Ok(inner),
            Some(store) => {
                let (id, name) = (material.id, key_name(key));
                let blob = TwoLayerBlobBuilder::new(id, name, origin, &*self.world.entropy);
                let sealed = self.encrypt_in_store(ctx, &store, &inner, blob, destination.context);
                // Box this large future, so that requests without a key store do not pay for its size.
                Box::pin(sealed).await
            }
        }
    }

    /// Encrypts with the key material that Keyrum itself holds.
    pub(super) fn encrypt_locally(
        &self,
        key: &Key,
        material: &MaterialVersion,
        destination: &EncryptionTarget<'_>,
        plaintext: &[u8],
        origin: CiphertextOrigin,
    ) -> Result<Vec<u8>, ServiceError> {
        let entropy = &*self.world.entropy;
        match &*self.cached_material(key, material)? {
            UsableMaterial::Secret(secret) => {
                let (id, name, context) = (material.id, key_name(key), destination.context);
                Ok(encrypt(secret, id, name, context, plaintext, origin, entropy))
            }
            UsableMaterial::Key(key) => {
                let ciphertext = key.encrypt(destination.algorithm, plaintext, entropy);
                ciphertext.map_err(map_use_error)
            }
        }
    }

    /// Runs `work` immediately with a key of any spec except SYMMETRIC_DEFAULT.
    pub(super) fn use_key<T>(
        &self,
        key: &Key,
        material: &MaterialVersion,
        work: impl FnOnce(&UsableKey) -> Result<T, KeyOperationError>,
    ) -> Result<T, ServiceError> {
        match &*self.cached_material(key, material)? {
            UsableMaterial::Key(key) => work(key).map_err(map_use_error),
            UsableMaterial::Secret(_) => Err(ServiceError::Internal),
        }
    }

    /// Runs `work` with a private key. If the key's operations are slow, it waits for its turn.
    pub(super) async fn use_private_key<T>(
        &self,
        key: &Key,
        material: &MaterialVersion,
        work: impl FnOnce(&UsableKey) -> Result<T, KeyOperationError>,
    ) -> Result<T, ServiceError> {
        match &*self.cached_material(key, material)? {
            UsableMaterial::Key(key) => self.run_private_key_operation(key, work).await,
            UsableMaterial::Secret(_) => Err(ServiceError::Internal),
        }
    }

    /// Runs `work` immediately for a fast key, and in turn with other slow operations for a slow key.
    async fn run_private_key_operation<T>(
        &self,
        key: &UsableKey,
        work: impl FnOnce(&UsableKey) -> Result<T, KeyOperationError>,
    ) -> Result<T, ServiceError> {
        let result =
            if key.is_slow() { self.world.blocking.compute_on_calling_thread(|| work(key)).await } else { work(key) };
        result.map_err(map_use_error)
    }

    /// Returns the key's usable material from the cache, and loads it on a miss.
    pub(super) fn cached_material(
        &self,
        key: &Key,
        material: &MaterialVersion,
    ) -> Result<Arc<UsableMaterial>, ServiceError> {
        let materials = self.secrets().materials();
        materials.get(key.reference(), material.id, || self.load_material(key, material))
    }

    /// Unseals the key's material (decrypts it with the Region's domain key), and parses it unless the key is
    /// SYMMETRIC_DEFAULT.
    pub(super) fn load_material(&self, key: &Key, material: &MaterialVersion) -> Result<UsableMaterial, ServiceError> {
        let log_failure = |error: &dyn std::fmt::Display| {
            tracing::error!(key = %key.id, material = %material.id, %error, "cannot use the key material of a KMS key");
        };
        let keyring = self.secrets().keyring();
        let secret = keyring.unseal(key_name(key), material.id, &material.sealed);
        let secret = secret.map_err(|error| {
            log_failure(&error);
            match error {
                UnsealError::MissingDomainKeyVersion { version } => ServiceError::DomainKeyMissing { version },
                _ => ServiceError::Internal,
            }
        })?;
        if key.spec == KeySpec::SymmetricDefault {
            return Ok(UsableMaterial::Secret(secret));
        }
        let usable = UsableKey::new(key.spec, &secret).map_err(|error| {
            log_failure(&error);
            ServiceError::Internal
        })?;
        Ok(UsableMaterial::Key(usable))
    }
}

/// Decrypts a symmetric ciphertext. A failure is blamed on the encryption context if that has an empty entry.
pub(super) fn decrypt_symmetric(
    parsed: &ParsedCiphertext<'_>,
    secret: &MaterialSecret,
    context: &EncryptionContext,
) -> Result<Zeroizing<Vec<u8>>, ServiceError> {
    let decrypted = parsed.decrypt(secret, context);
    decrypted.map_err(|error| if has_empty_entry(context) { ServiceError::InvalidContext } else { error.into() })
}

/// Returns the material ID that a response reports, if any.
///
/// Only symmetric keys report one, because other keys have a single version. A key in a custom key store reports none,
/// because the ID would describe only the inner layer of encryption.
pub(crate) fn reported_material_id(key: &Key, material: &MaterialVersion) -> Option<MaterialId> {
    let is_reported = key.spec == KeySpec::SymmetricDefault && !key.is_in_store();
    is_reported.then_some(material.id)
}

/// Converts an error from `keyrum-crypto` to a service error. Errors that the earlier checks should have prevented
/// become internal errors.
pub(crate) fn map_use_error(error: KeyOperationError) -> ServiceError {
    match error {
        KeyOperationError::InvalidCiphertext
        // A ciphertext that was produced outside Keyrum may hold an empty plaintext, which cannot be re-encrypted.
        | KeyOperationError::PlaintextLength { .. } => ServiceError::InvalidCiphertext,
        KeyOperationError::Peer(_) => ServiceError::InvalidPeerKey,
        KeyOperationError::UnsupportedAlgorithm { .. }
        | KeyOperationError::UnsupportedMessageType { .. }
        | KeyOperationError::DigestLength { .. }
        | KeyOperationError::Library(_) => {
            tracing::error!(%error, "a cryptographic operation failed unexpectedly");
            ServiceError::Internal
        }
    }
}
