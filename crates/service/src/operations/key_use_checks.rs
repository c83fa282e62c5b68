//! Validates cryptographic requests against a view (an immutable copy) of the state, before any key material is used.
//!
//! The checks are pure functions. Their order matches that of AWS KMS, because it determines which error a request with
//! several problems receives.

use std::sync::Arc;

use keyrum_authz::{Denied, DeniedResource};
use keyrum_crypto::{
    EncryptionContext, InvalidCiphertext, KeyName, LocalKmsBlob, ParsedCiphertext, VerifiedAttestation,
    parse_ciphertext,
};
use keyrum_state::{Caller, Key, KeyRef, MaterialVersion, Refusal, State, permit_key};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{
    AccountId, Arn, CryptographicOperation, EncryptionAlgorithm, KeySpec, KeyState, KeyUsage, MessageType, Resource,
    SigningAlgorithm, key_arn,
};

use crate::operations::managed_key;
use crate::request::resolve::{Conditions, KeyAccessRequest, NO_CONDITION, invisible_resource};
use crate::{DataKeySpec, ServiceError};

/// The maximum size of an encryption context: the bytes of all keys and values together.
///
/// Source: the largest context with one pair that AWS KMS accepts. AWS measures its own serialization, which is not
/// published.
const ENCRYPTION_CONTEXT_BYTES_MAX: usize = 8150;

/// The maximum size of an encryption context for decryption, in bytes. It is higher because some existing ciphertexts
/// have longer contexts.
const DECRYPTION_CONTEXT_BYTES_MAX: usize = 8192;

/// The size of ML-DSA's message representative (mu), in bytes. Source: FIPS 204, section 6.2.
const MU_BYTES: usize = 64;

/// The index of the free slot in an encryption or decryption request's [`Conditions`]. Slot 0 holds the algorithm.
const EXTRA_CONDITION_SLOT: usize = 1;

/// Returns the name to which `keyrum-crypto` binds the key's ciphertexts and sealed material.
pub(crate) fn key_name(key: &Key) -> KeyName {
    KeyName { account: key.account, key: key.id }
}

/// The encryption side of a request: the key to encrypt with, the algorithm and the encryption context.
pub(super) struct EncryptionTarget<'a> {
    pub(super) operation: &'static str,
    pub(super) access: KeyAccessRequest<'a>,
    pub(super) algorithm: EncryptionAlgorithm,
    pub(super) context: &'a EncryptionContext,
}

impl EncryptionTarget<'_> {
    /// Finds the key, and authorizes the caller to use it.
    pub(super) fn look_up<'s>(&self, state: &'s State, caller: &Caller) -> Result<&'s Arc<Key>, ServiceError> {
        self.access.look_up(state, caller).or_else(|denial| {
            let key = self.access.resolve(state, caller).ok();
            match key.and_then(|key| managed_key::ses_as_caller(state, caller, key)) {
                Some(ses) => self.access.look_up(state, &ses),
                None => Err(denial),
            }
        })
    }

    /// Checks the encryption context and the key usage.
    pub(super) fn check_parameters(&self, state: &State, key: &Key) -> Result<(), ServiceError> {
        check_context(self.context, key, ENCRYPTION_CONTEXT_BYTES_MAX)?;
        if has_empty_entry(self.context) {
            return Err(ServiceError::InvalidContext);
        }
        check_usage(state, key, KeyUsage::EncryptDecrypt, self.operation)
    }

    /// Checks the key state and the algorithm, and returns the material to encrypt with.
    pub(super) fn check_use<'s>(&self, state: &State, key: &'s Key) -> Result<&'s MaterialVersion, ServiceError> {
        check_state(state, key)?;
        check_encryption_algorithm(self.algorithm, key)?;
        current_material(key)
    }

    /// Checks that the plaintext is short enough for the algorithm. Symmetric keys have no limit other than that of the
    /// request.
    pub(super) fn check_plaintext(&self, key: &Key, bytes: usize) -> Result<(), ServiceError> {
        let (algorithm, spec) = (self.algorithm, key.spec);
        match spec.plaintext_bytes_max(algorithm) {
            Some(bytes_max) if bytes > bytes_max => Err(ServiceError::PlaintextTooLong { algorithm, spec, bytes_max }),
            _ => Ok(()),
        }
    }
}

/// A request to use a key for something other than encryption or decryption, such as signing.
pub(super) struct KeyUseRequest<'a> {
    pub(super) operation: CryptographicOperation,
    pub(super) key_id: &'a str,
    /// The condition keys that the request sets, with their values.
    pub(super) conditions: Conditions,
    pub(super) recipient: Option<&'a VerifiedAttestation>,
    pub(super) usage: KeyUsage,
}

impl KeyUseRequest<'_> {
    /// Finds the key, authorizes the caller, and checks the key usage and key state. Returns the key and its current
    /// material.
    pub(super) fn check<'s>(
        &self,
        state: &'s State,
        caller: &Caller,
    ) -> Result<(&'s Arc<Key>, &'s MaterialVersion), ServiceError> {
        let operation = self.operation.name();
        let access = KeyAccessRequest {
            action: operation,
            key_id: self.key_id,
            conditions: self.conditions,
            recipient: self.recipient,
            context: None,
        };
        let key = access.look_up(state, caller)?;
        check_usage(state, key, self.usage, operation)?;
        check_state(state, key)?;
        Ok((key, current_material(key)?))
    }
}

/// The decryption side of a request: the ciphertext, and the key, algorithm and encryption context that the request
/// specifies.
pub(super) struct DecryptionSource<'a> {
    pub(super) key_id: Option<&'a str>,
    /// The access to authorize. Its key identifier is that of `key_id`, if the request has one.
    pub(super) access: KeyAccessRequest<'a>,
    pub(super) algorithm: EncryptionAlgorithm,
    pub(super) context: &'a EncryptionContext,
    /// The ciphertext, or `None` in a dry run that ignores it.
    pub(super) blob: Option<RawCiphertext<'a>>,
}

/// Returns whether a refusal means that the key is *invisible* to the caller: it is absent, or it belongs to another
/// account and its key policy does not allow the caller.
fn is_key_invisible(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::NoSuchKey { .. } => true,
        Refusal::NotAuthorized(denied) => {
            denied.resource == DeniedResource::OtherAccount && denied.reason.is_about_resource_policy()
        }
        _ => false,
    }
}

/// A raw ciphertext, with the result of parsing it as a symmetric ciphertext.
#[derive(Clone, Copy)]
pub(super) struct RawCiphertext<'a> {
    bytes: &'a [u8],
    parsed: Result<SymmetricCiphertext<'a>, InvalidCiphertext>,
}

impl<'a> RawCiphertext<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let parsed = parse_ciphertext(bytes).map(SymmetricCiphertext::Keyrum);
        Self { bytes, parsed }
    }

    /// Also accepts the ciphertext format of local-kms, another KMS emulator.
    ///
    /// The account in such a ciphertext often differs from the account that the key was seeded into. The caller's own
    /// key with that ID therefore takes precedence.
    pub(super) fn or_local_kms(mut self, caller_account: AccountId, has_key: impl FnOnce(KeyRef) -> bool) -> Self {
        if self.parsed.is_err()
            && let Some(blob) = LocalKmsBlob::parse(self.bytes)
        {
            let callers_key = KeyRef { account: caller_account, id: blob.key };
            let account = match blob.account {
                Some(account) if !has_key(callers_key) => account,
                _ => caller_account,
            };
            self.parsed = Ok(SymmetricCiphertext::LocalKms(blob, account));
        }
        self
    }
}

/// A symmetric key's ciphertext, in one of the formats that Keyrum reads.
#[derive(Debug, Clone, Copy)]
enum SymmetricCiphertext<'a> {
    Keyrum(ParsedCiphertext<'a>),
    /// A local-kms ciphertext, with the account of its key.
    LocalKms(LocalKmsBlob<'a>, AccountId),
}

impl SymmetricCiphertext<'_> {
    fn name(&self) -> KeyName {
        match *self {
            Self::Keyrum(parsed) => parsed.name(),
            Self::LocalKms(LocalKmsBlob { key, .. }, account) => KeyName { account, key },
        }
    }
}

/// A ciphertext whose format matches the type of its key.
#[derive(Debug)]
pub(super) enum TypedCiphertext<'a> {
    Symmetric(ParsedCiphertext<'a>),
    LocalKms(LocalKmsBlob<'a>),
    /// Anyone with the public key can produce this format, so it does not identify the key.
    Asymmetric(&'a [u8]),
}

/// The key, material and ciphertext of a decryption that has passed every check except the cryptographic one.
#[derive(Debug)]
pub(super) struct CheckedDecryption<'a> {
    pub(super) key: &'a Arc<Key>,
    pub(super) material: &'a MaterialVersion,
    pub(super) ciphertext: TypedCiphertext<'a>,
}

impl<'a> DecryptionSource<'a> {
    /// Runs all checks of Decrypt.
    pub(super) fn check<'s>(&self, state: &'s State, caller: &Caller) -> Result<CheckedDecryption<'s>, ServiceError>
    where
        'a: 's,
    {
        let key = self.look_up(state, caller, NO_CONDITION)?;
        let blob = self.blob()?;
        self.check_parameters(key)?;
        self.check_use(state, key, blob)
    }

    /// Returns the key that the request names, or else the one that the ciphertext names. Returns `None` if the
    /// request's key identifier does not resolve.
    fn named_key(&self, state: &State, caller: &Caller) -> Result<Option<KeyRef>, ServiceError> {
        match (self.key_id, &self.blob) {
            (Some(_), _) => Ok(self.access.resolve(state, caller).ok()),
            (None, Some(blob)) => Ok(Some(key_ref(blob.parsed?.name()))),
            (None, None) => Err(ServiceError::KeyIdRequired),
        }
    }

    /// Returns the key that the ciphertext names, if the request's algorithm is symmetric.
    fn ciphertext_key(&self) -> Option<KeyName> {
        if self.algorithm != EncryptionAlgorithm::SymmetricDefault {
            return None;
        }
        let parsed = self.blob?.parsed.ok()?;
        Some(parsed.name())
    }

    /// Returns the key that the ciphertext names, if the request names no key and that key exists in the caller's
    /// account.
    pub(super) fn implicit_key(&self, state: &State, caller: &Caller) -> Option<KeyRef> {
        if self.key_id.is_some() {
            return None;
        }
        let key = key_ref(self.blob?.parsed.ok()?.name());
        (key.account == caller.account && state.key(key).is_some()).then_some(key)
    }

    /// Rejects a malformed ciphertext for the symmetric algorithm. AWS KMS parses it before it resolves the key ID.
    fn check_format(&self) -> Result<(), ServiceError> {
        let is_malformed = self.blob.is_some_and(|blob| blob.parsed.is_err());
        if !is_malformed || self.algorithm != EncryptionAlgorithm::SymmetricDefault {
            return Ok(());
        }
        Err(if has_empty_entry(self.context) { ServiceError::InvalidContext } else { ServiceError::InvalidCiphertext })
    }

    /// Finds the key to decrypt with, and authorizes the caller. `extra_condition` is an additional condition key with
    /// its value.
    fn look_up<'s>(
        &self,
        state: &'s State,
        caller: &Caller,
        extra_condition: (&'static str, &'static str),
    ) -> Result<&'s Arc<Key>, ServiceError> {
        self.check_format()?;
        let mut access = self.access;
        access.conditions[EXTRA_CONDITION_SLOT] = extra_condition;
        let named_key = self.named_key(state, caller)?;
        let permitted = |key| permit_key(state, caller, key, access.action, &access);
        // The error must not reveal whether the ciphertext's key is absent or belongs to another account.
        let hide_key = |refusal: Refusal| match refusal {
            refusal if is_key_invisible(&refusal) => {
                invisible_resource(caller, access.action, DeniedResource::OfCiphertext)
            }
            Refusal::NotAuthorized(denied)
                if self.key_id.is_none() && denied.resource == DeniedResource::OtherAccount =>
            {
                let resource = DeniedResource::OfCiphertext;
                Refusal::NotAuthorized(Denied { resource, ..denied }).into()
            }
            refusal => refusal.into(),
        };
        let ciphertext_key = self.ciphertext_key();
        // The request has no key ID, so `named_key` comes from the ciphertext.
        if let (None, Some(key)) = (self.key_id, named_key) {
            return Ok(permitted(key).map_err(hide_key)?.key());
        }

        // The request names the ciphertext's key. The planted bug, a defect that only tests enable, also accepts
        // another KMS key that has the same external key.
        if let (Some(requested), Some(actual)) = (named_key, ciphertext_key.map(key_ref))
            && (requested == actual
                || planted::is(Bug::ExternalKeyShared) && share_external_key(state, requested, actual))
        {
            return Ok(permitted(actual).map_err(hide_key)?.key());
        }

        // The request names another key, or the ciphertext names none. Errors about the ciphertext's key come first.
        if let Some(name) = ciphertext_key {
            if let Err(refusal) = permitted(key_ref(name))
                && is_key_invisible(&refusal)
            {
                return Err(hide_key(refusal));
            }
            let names_missing_key =
                named_key.is_some_and(|key| key.account == caller.account && state.key(key).is_none());
            if names_missing_key || self.key_id.is_some_and(|key_id| is_related_key_arn(state, key_id, name)) {
                return Err(ServiceError::IncorrectKey);
            }
        }
        access.look_up(state, caller)
    }

    /// Returns the ciphertext. A dry run that ignores the ciphertext checks only authorization, so it ends here.
    fn blob(&self) -> Result<RawCiphertext<'a>, ServiceError> {
        self.blob.ok_or(if has_empty_entry(self.context) { ServiceError::InvalidContext } else { ServiceError::DryRun })
    }

    /// Checks the encryption context, the key usage, and that the ciphertext belongs to this key.
    fn check_parameters(&self, key: &Key) -> Result<(), ServiceError> {
        check_context(self.context, key, DECRYPTION_CONTEXT_BYTES_MAX)?;
        let parsed = match self.blob {
            Some(blob) if self.expects_symmetric(key) => blob.parsed.ok(),
            _ => None,
        };
        let is_other_key = parsed.is_some_and(|parsed| parsed.name() != key_name(key));
        if key.usage != KeyUsage::EncryptDecrypt || is_other_key {
            return Err(ServiceError::IncorrectKey);
        }
        Ok(())
    }

    /// Returns whether the ciphertext must be symmetric, because the key or the requested algorithm is.
    fn expects_symmetric(&self, key: &Key) -> bool {
        key.spec == KeySpec::SymmetricDefault || self.algorithm == EncryptionAlgorithm::SymmetricDefault
    }

    /// Checks the key state, the ciphertext and the algorithm, in this order.
    fn check_use<'s>(
        &self,
        state: &'s State,
        key: &'s Arc<Key>,
        blob: RawCiphertext<'s>,
    ) -> Result<CheckedDecryption<'s>, ServiceError> {
        let state_check = check_state(state, key);
        // An empty key or value in the context takes precedence over errors about the key state and the ciphertext. It
        // is not rejected outright, because an old ciphertext may have such a context, which only decryption can show.
        if has_empty_entry(self.context) && (state_check.is_err() || blob.parsed.is_err()) {
            return Err(ServiceError::InvalidContext);
        }
        state_check?;

        let (material, ciphertext) = if self.expects_symmetric(key) {
            let parsed = blob.parsed?;
            check_encryption_algorithm(self.algorithm, key)?;
            let (material, ciphertext) = match parsed {
                SymmetricCiphertext::Keyrum(blob) => {
                    (state.material(key, &blob.material()), TypedCiphertext::Symmetric(blob))
                }
                SymmetricCiphertext::LocalKms(blob, _) => {
                    (key.materials.get(blob.version), TypedCiphertext::LocalKms(blob))
                }
            };
            (material.ok_or(ServiceError::InvalidCiphertext)?, ciphertext)
        } else {
            check_encryption_algorithm(self.algorithm, key)?;
            (current_material(key)?, TypedCiphertext::Asymmetric(blob.bytes))
        };
        Ok(CheckedDecryption { key, material, ciphertext })
    }

    /// Returns whether the error may be due to a stale view, so that the request must be checked again on the latest
    /// state.
    ///
    /// That is the case if a well-formed ciphertext names a key or a material version that the view does not have.
    pub(super) fn may_be_stale<T>(&self, result: &Result<T, ServiceError>) -> bool {
        self.blob.is_some_and(|blob| blob.parsed.is_ok())
            && matches!(
                result,
                Err(ServiceError::InvalidCiphertext
                    | ServiceError::Refused(
                        Refusal::NoSuchKey { .. }
                            | Refusal::NotAuthorized(Denied { resource: DeniedResource::OfCiphertext, .. })
                    ))
            )
    }
}

/// Runs the checks of ReEncrypt. Both keys are looked up and authorized before either is checked further.
pub(super) fn check_re_encrypt<'s>(
    state: &'s State,
    caller: &Caller,
    source: &DecryptionSource<'s>,
    destination: &EncryptionTarget<'_>,
) -> Result<(CheckedDecryption<'s>, &'s Arc<Key>, &'s MaterialVersion), ServiceError> {
    // Both authorizations need to know whether the keys are the same, so resolve the keys first, without authorization.
    let is_same_key = source.named_key(state, caller)?.is_some_and(|from| {
        let to = destination.access.resolve(state, caller);
        to.is_ok_and(|to| to == from)
    });
    let same_key_condition = ("kms:reencryptonsamekey", if is_same_key { "true" } else { "false" });
    let from = source.look_up(state, caller, same_key_condition)?;
    let mut access = destination.access;
    access.conditions[EXTRA_CONDITION_SLOT] = same_key_condition;
    let to = access.look_up(state, caller)?;
    let blob = source.blob()?;
    source.check_parameters(from)?;
    destination.check_parameters(state, to)?;
    let from = source.check_use(state, from, blob)?;
    let material = destination.check_use(state, to)?;
    Ok((from, to, material))
}

fn key_ref(name: KeyName) -> KeyRef {
    KeyRef { account: name.account, id: name.key }
}

/// Returns whether `key_id` is the ARN of the ciphertext's multi-Region key in another Region. AWS KMS reports that as
/// an incorrect key, not as an unknown Region.
fn is_related_key_arn(state: &State, key_id: &str, ciphertext_key: KeyName) -> bool {
    let Some(arn) = Arn::parse(key_id) else {
        return false;
    };
    ciphertext_key.key.is_multi_region()
        && arn.region != state.region().as_str()
        && arn.account.parse() == Ok(ciphertext_key.account)
        && arn.resource == Resource::Key(&ciphertext_key.key.to_string())
}

/// Returns the request's ciphertext, or `None` in a dry run that ignores it.
pub(super) fn ciphertext_of(
    ciphertext: &Option<Vec<u8>>,
    dry_run: bool,
    ignore_ciphertext: bool,
) -> Result<Option<&[u8]>, ServiceError> {
    match (ignore_ciphertext, ciphertext) {
        (true, _) if !dry_run => Err(ServiceError::IgnoreCiphertextWithoutDryRun),
        (true, _) => Ok(None),
        (false, Some(blob)) => Ok(Some(blob)),
        (false, None) => Err(ServiceError::CiphertextRequired),
    }
}

/// Returns whether an encryption context has an empty key or value.
///
/// Encryption rejects such a context, but existing ciphertexts that have one can still be decrypted.
pub(super) fn has_empty_entry(context: &EncryptionContext) -> bool {
    let mut pairs = context.iter();
    pairs.any(|(name, value)| name.is_empty() || value.is_empty())
}

fn check_context(context: &EncryptionContext, key: &Key, bytes_max: usize) -> Result<(), ServiceError> {
    let bytes: usize = context.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > bytes_max {
        return Err(ServiceError::InvalidContext);
    }
    let asymmetric = key.usage == KeyUsage::EncryptDecrypt && key.spec != KeySpec::SymmetricDefault;
    if asymmetric && !context.is_empty() {
        return Err(ServiceError::ContextWithAsymmetric);
    }
    Ok(())
}

/// Checks that the key state allows the material to be used. Source: AWS KMS Developer Guide, "Key states of AWS KMS
/// keys".
pub fn check_state(state: &State, key: &Key) -> Result<(), ServiceError> {
    match state.effective_state(key) {
        KeyState::Enabled => Ok(()),
        KeyState::Updating if key.has_all_material() => Ok(()),
        // Imported material can expire while the key is Updating.
        KeyState::Updating => Err(Refusal::WrongState { key: key.reference(), state: KeyState::PendingImport }.into()),
        state => Err(Refusal::WrongState { key: key.reference(), state }.into()),
    }
}

/// Checks that the key usage matches the operation. Decrypt does not call this, because it reports a mismatch as an
/// incorrect key.
pub(super) fn check_usage(
    state: &State,
    key: &Key,
    usage: KeyUsage,
    operation: &'static str,
) -> Result<(), ServiceError> {
    if key.usage == usage {
        return Ok(());
    }
    Err(ServiceError::UsageNotForOperation {
        arn: key_arn(state.region(), key.account, key.id),
        usage: key.usage,
        operation,
    })
}

/// Returns the key's current material, which every key in a usable state has.
pub(super) fn current_material(key: &Key) -> Result<&MaterialVersion, ServiceError> {
    key.current_material().ok_or(ServiceError::Internal)
}

fn check_encryption_algorithm(algorithm: EncryptionAlgorithm, key: &Key) -> Result<(), ServiceError> {
    let supported = key.spec.encryption_algorithms().contains(&algorithm);
    check_algorithm(supported, algorithm.name(), key)
}

/// Rejects an algorithm that the key's spec does not support.
pub(super) fn check_algorithm(supported: bool, algorithm: &'static str, key: &Key) -> Result<(), ServiceError> {
    let spec = key.spec;
    if supported { Ok(()) } else { Err(ServiceError::AlgorithmNotForSpec { algorithm, spec }) }
}

/// Checks that the key spec and the algorithm both support the message type, and that the message has the required
/// length.
pub(super) fn check_message(
    spec: KeySpec,
    algorithm: SigningAlgorithm,
    message_type: MessageType,
    bytes: usize,
    partition: &str,
) -> Result<(), ServiceError> {
    let supports_type = |algorithm: &SigningAlgorithm| algorithm.accepts_in_partition(message_type, partition);
    if !spec.signing_algorithms().iter().any(supports_type) {
        return Err(ServiceError::MessageTypeNotForSpec { message_type, spec });
    }
    if !algorithm.accepts_in_partition(message_type, partition) {
        return Err(ServiceError::MessageTypeNotForAlgorithm { message_type, algorithm });
    }
    match message_type {
        MessageType::Digest | MessageType::PreHash if algorithm.digest_bytes() != Some(bytes) => {
            Err(ServiceError::DigestLength { algorithm })
        }
        MessageType::ExternalMu if bytes != MU_BYTES => Err(ServiceError::MuLength { algorithm }),
        _ => Ok(()),
    }
}

/// Returns a data key's length, which exactly one of the two parameters must specify.
pub(super) fn data_key_bytes(number_of_bytes: Option<u32>, spec: Option<DataKeySpec>) -> Result<u32, ServiceError> {
    match (number_of_bytes, spec) {
        (Some(bytes), None) => Ok(bytes),
        (None, Some(spec)) => Ok(spec.bytes()),
        _ => Err(ServiceError::DataKeySize),
    }
}

/// Returns whether two KMS keys are backed by the same key in a custom key store.
fn share_external_key(state: &State, one: KeyRef, other: KeyRef) -> bool {
    let name = |key| state.backing_key_link(key).map(|stored| &stored.name);
    name(one).is_some() && name(one) == name(other)
}

#[cfg(test)]
mod tests;
