//! The checks of cryptographic operations, as functions of the state.

use std::sync::Arc;

use keyrum_authz::{Denied, DeniedReason, DeniedResource};
use keyrum_crypto::{
    Attested, EncryptionContext, InvalidCiphertext, KeyName, LocalKmsBlob, Parsed, parse,
};
use keyrum_state::{Caller, Key, KeyRef, NewMaterial, Refusal, State, permit_key};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{
    AccountId, Arn, CryptographicOperation, EncryptionAlgorithm, KeySpec, KeyState, KeyUsage,
    MessageType, Resource, SigningAlgorithm, key_arn,
};

use crate::resolve::{Asked, NONE, NamedFacts, unseen};
use crate::{DataKeySpec, ServiceError};

/// Longest encryption context: the bytes of all names and values together. Source: what the real service
/// takes of a context with one pair. It counts in its own serialization, which is not known.
const ENCRYPTION_CONTEXT_BYTES_MAX: usize = 8150;

/// The longest encryption context of a ciphertext, in bytes: some were made with longer ones.
const SEALED_CONTEXT_BYTES_MAX: usize = 8192;

/// Bytes in the message representative of ML-DSA. Source: FIPS 204, section 6.2.
const MU_BYTES: usize = 64;

pub(crate) fn name_of(key: &Key) -> KeyName {
    KeyName {
        account: key.account,
        key: key.id,
    }
}

/// A key to encrypt with, as a request names it.
pub(super) struct Destination<'a> {
    pub(super) operation: &'static str,
    pub(super) asked: Asked<'a>,
    pub(super) algorithm: EncryptionAlgorithm,
    pub(super) context: &'a EncryptionContext,
}

impl Destination<'_> {
    pub(super) fn look_up<'s>(
        &self,
        state: &'s State,
        caller: &Caller,
    ) -> Result<&'s Arc<Key>, ServiceError> {
        self.asked.look_up(state, caller)
    }

    /// Parameters and usage.
    pub(super) fn check_parameters(&self, state: &State, key: &Key) -> Result<(), ServiceError> {
        check_context(self.context, key, ENCRYPTION_CONTEXT_BYTES_MAX)?;
        if has_empty(self.context) {
            return Err(ServiceError::InvalidContext);
        }
        check_usage(state, key, KeyUsage::EncryptDecrypt, self.operation)
    }

    /// State and algorithm; the material to use if both are right.
    pub(super) fn check_use<'s>(
        &self,
        state: &State,
        key: &'s Key,
    ) -> Result<&'s NewMaterial, ServiceError> {
        check_state(state, key)?;
        check_encryption_algorithm(self.algorithm, key)?;
        current_material(key)
    }

    /// Whether the plaintext fits the algorithm; of symmetric ones the request's own limit is the
    /// only one.
    pub(super) fn check_plaintext(&self, key: &Key, bytes: usize) -> Result<(), ServiceError> {
        let (algorithm, spec) = (self.algorithm, key.spec);
        match spec.plaintext_bytes_max(algorithm) {
            Some(bytes_max) if bytes > bytes_max => Err(ServiceError::PlaintextTooLong {
                algorithm,
                spec,
                bytes_max,
            }),
            _ => Ok(()),
        }
    }
}

/// A key for any other use than encryption, as a request names it.
pub(super) struct Wanted<'a> {
    pub(super) operation: CryptographicOperation,
    pub(super) text: &'a str,
    /// Condition keys, and the value each has.
    pub(super) named: NamedFacts,
    pub(super) recipient: Option<&'a Attested>,
    pub(super) usage: KeyUsage,
}

impl Wanted<'_> {
    /// Everything up to the key's state; the key and its material.
    pub(super) fn check<'s>(
        &self,
        state: &'s State,
        caller: &Caller,
    ) -> Result<(&'s Arc<Key>, &'s NewMaterial), ServiceError> {
        let operation = self.operation.name();
        let asked = Asked {
            action: operation,
            text: self.text,
            named: self.named,
            recipient: self.recipient,
            context: None,
        };
        let key = asked.look_up(state, caller)?;
        check_usage(state, key, self.usage, operation)?;
        check_state(state, key)?;
        Ok((key, current_material(key)?))
    }
}

/// A ciphertext to decrypt, and what a request says of its key.
pub(super) struct Source<'a> {
    pub(super) text: Option<&'a str>,
    /// The name is the text's, if there is one.
    pub(super) asked: Asked<'a>,
    pub(super) algorithm: EncryptionAlgorithm,
    pub(super) context: &'a EncryptionContext,
    /// `None` if it shall be ignored.
    pub(super) blob: Option<Blob<'a>>,
}

/// Whether a refusal of a key says no more than that it is not here or not for this caller to see.
fn is_unseen(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::NoSuchKey { .. } => true,
        Refusal::NotAuthorized(denied) => {
            denied.resource == DeniedResource::OtherAccount
                && matches!(
                    denied.reason,
                    DeniedReason::NoResourceBasedPolicy | DeniedReason::DeniedByResourcePolicy
                )
        }
        _ => false,
    }
}

/// A ciphertext as it came, and taken apart as a symmetric key's: whose it is shows later.
#[derive(Clone, Copy)]
pub(super) struct Blob<'a> {
    bytes: &'a [u8],
    parsed: Result<Symmetric<'a>, InvalidCiphertext>,
}

impl<'a> Blob<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let parsed = parse(bytes).map(Symmetric::Own);
        Self { bytes, parsed }
    }

    /// Also accepts the format of local-kms, whose account is often another than the one that the key was seeded
    /// into. The caller's own key with that id therefore takes precedence.
    pub(super) fn or_local_kms(
        mut self,
        caller: AccountId,
        has_key: impl FnOnce(KeyRef) -> bool,
    ) -> Self {
        if self.parsed.is_err()
            && let Some(blob) = LocalKmsBlob::parse(self.bytes)
        {
            let (account, id) = (caller, blob.key);
            let other = blob.account.filter(|_| !has_key(KeyRef { account, id }));
            self.parsed = Ok(Symmetric::LocalKms(blob, other.unwrap_or(caller)));
        }
        self
    }
}

/// A symmetric key's ciphertext, in one of the formats that Keyrum reads.
#[derive(Debug, Clone, Copy)]
enum Symmetric<'a> {
    Own(Parsed<'a>),
    /// With the account of its key.
    LocalKms(LocalKmsBlob<'a>, AccountId),
}

impl Symmetric<'_> {
    fn name(&self) -> KeyName {
        match *self {
            Self::Own(parsed) => parsed.name(),
            Self::LocalKms(LocalKmsBlob { key, .. }, account) => KeyName { account, key },
        }
    }
}

/// A ciphertext that is for a key of this kind.
#[derive(Debug)]
pub(super) enum Sealed<'a> {
    Symmetric(Parsed<'a>),
    LocalKms(LocalKmsBlob<'a>),
    /// What anyone with the public key can make, so nothing in it names the key.
    Asymmetric(&'a [u8]),
}

/// What decrypts a ciphertext, once all checks but the cryptographic one are passed.
#[derive(Debug)]
pub(super) struct Opening<'a> {
    pub(super) key: &'a Arc<Key>,
    pub(super) material: &'a NewMaterial,
    pub(super) sealed: Sealed<'a>,
}

impl<'a> Source<'a> {
    /// All checks of Decrypt.
    pub(super) fn check<'s>(
        &self,
        state: &'s State,
        caller: &Caller,
    ) -> Result<Opening<'s>, ServiceError>
    where
        'a: 's,
    {
        let key = self.look_up(state, caller, NONE)?;
        let blob = self.blob()?;
        self.check_parameters(key)?;
        self.check_use(state, key, blob)
    }

    /// The key that the request or the ciphertext names; `None` if the text names none.
    fn named_key(&self, state: &State, caller: &Caller) -> Result<Option<KeyRef>, ServiceError> {
        match (self.text, &self.blob) {
            (Some(_), _) => Ok(self.asked.key(state, caller).ok()),
            (None, Some(blob)) => Ok(Some(reference(blob.parsed?.name()))),
            (None, None) => Err(ServiceError::KeyIdRequired),
        }
    }

    /// The key that made the ciphertext, if it must be a symmetric key's.
    fn made_by(&self) -> Option<KeyName> {
        let symmetric = self.algorithm == EncryptionAlgorithm::SymmetricDefault;
        let parsed = self.blob.filter(|_| symmetric)?.parsed.ok()?;
        Some(parsed.name())
    }

    /// The key that the ciphertext alone names, if it is one of the caller's account.
    pub(super) fn own_key(&self, state: &State, caller: &Caller) -> Option<KeyRef> {
        let blob = self.blob.filter(|_| self.text.is_none())?;
        let key = reference(blob.parsed.ok()?.name());
        (key.account == caller.account && state.key(key).is_some()).then_some(key)
    }

    /// Finds that key, for a caller who may do this to it. `fact` is one more for conditions.
    fn look_up<'s>(
        &self,
        state: &'s State,
        caller: &Caller,
        fact: (&'static str, &'static str),
    ) -> Result<&'s Arc<Key>, ServiceError> {
        let mut asked = self.asked;
        asked.named[1] = fact;
        let named = self.named_key(state, caller)?;
        let permitted = |key| permit_key(state, caller, key, asked.action, &asked);
        // Whether the ciphertext's key is absent or another account's is not told.
        let of_ciphertext = |refusal: Refusal| match refusal {
            refusal if is_unseen(&refusal) => {
                unseen(caller, asked.action, DeniedResource::OfCiphertext)
            }
            Refusal::NotAuthorized(denied)
                if self.text.is_none() && denied.resource == DeniedResource::OtherAccount =>
            {
                let resource = DeniedResource::OfCiphertext;
                Refusal::NotAuthorized(Denied { resource, ..denied }).into()
            }
            refusal => refusal.into(),
        };
        let made_by = self.made_by();
        Ok(match (named, self.text, made_by.map(reference)) {
            (Some(key), None, _) => permitted(key).map_err(of_ciphertext)?.key(),
            (Some(key), Some(_), Some(made_by))
                if key == made_by
                    || planted::is(Bug::ExternalKeyShared) && share_a_key(state, key, made_by) =>
            {
                let key = made_by;
                permitted(key).map_err(of_ciphertext)?.key()
            }
            (_, text, other) => {
                // That comes before the request's own name for a key, which it cannot be.
                if let Some(Err(refusal)) = other.map(permitted)
                    && is_unseen(&refusal)
                {
                    return Err(of_ciphertext(refusal));
                }
                let relative = |name| text.is_some_and(|text| names_relative(state, text, name));
                if made_by.is_some_and(relative) {
                    return Err(ServiceError::IncorrectKey);
                }
                asked.look_up(state, caller)?
            }
        })
    }

    /// The ciphertext. A request to ignore it was about authorization alone and ends here.
    fn blob(&self) -> Result<Blob<'a>, ServiceError> {
        self.blob.ok_or(match has_empty(self.context) {
            true => ServiceError::InvalidContext,
            false => ServiceError::DryRun,
        })
    }

    /// Parameters, usage, and whether the key is the one which made the ciphertext.
    fn check_parameters(&self, key: &Key) -> Result<(), ServiceError> {
        check_context(self.context, key, SEALED_CONTEXT_BYTES_MAX)?;
        let parsed = self.blob.filter(|_| self.names_its_key(key));
        let parsed = parsed.and_then(|blob| blob.parsed.ok());
        let other = parsed.is_some_and(|parsed| parsed.name() != name_of(key));
        if key.usage != KeyUsage::EncryptDecrypt || other {
            return Err(ServiceError::IncorrectKey);
        }
        Ok(())
    }

    /// Whether the ciphertext must be one of a symmetric key, since the key is one or the request
    /// says so.
    fn names_its_key(&self, key: &Key) -> bool {
        key.spec == KeySpec::SymmetricDefault
            || self.algorithm == EncryptionAlgorithm::SymmetricDefault
    }

    /// State, ciphertext and algorithm, in this order.
    fn check_use<'s>(
        &self,
        state: &'s State,
        key: &'s Arc<Key>,
        blob: Blob<'s>,
    ) -> Result<Opening<'s>, ServiceError> {
        let usable = check_state(state, key);
        // Such a context comes before state and ciphertext, but that an old ciphertext may have it, which
        // only opening it can show.
        if has_empty(self.context) && (usable.is_err() || blob.parsed.is_err()) {
            return Err(ServiceError::InvalidContext);
        }
        usable?;
        let (material, sealed) = if self.names_its_key(key) {
            let parsed = blob.parsed?;
            check_encryption_algorithm(self.algorithm, key)?;
            let (material, sealed) = match parsed {
                Symmetric::Own(own) => {
                    (state.material(key, &own.material()), Sealed::Symmetric(own))
                }
                Symmetric::LocalKms(blob, _) => {
                    (key.materials.get(blob.version), Sealed::LocalKms(blob))
                }
            };
            (material.ok_or(ServiceError::InvalidCiphertext)?, sealed)
        } else {
            check_encryption_algorithm(self.algorithm, key)?;
            (current_material(key)?, Sealed::Asymmetric(blob.bytes))
        };
        Ok(Opening {
            key,
            material,
            sealed,
        })
    }

    /// Whether a refusal may come from a state that lags behind: the key or the material that a
    /// well-formed ciphertext names is not known yet, so that a later state must be asked.
    pub(super) fn may_be_stale<T>(&self, result: &Result<T, ServiceError>) -> bool {
        self.blob.is_some_and(|blob| blob.parsed.is_ok())
            && matches!(
                result,
                Err(ServiceError::InvalidCiphertext
                    | ServiceError::Refused(
                        Refusal::NoSuchKey { .. }
                            | Refusal::NotAuthorized(Denied {
                                resource: DeniedResource::OfCiphertext,
                                ..
                            })
                    ))
            )
    }
}

/// The checks of ReEncrypt: both keys are looked up before either is used.
pub(super) fn re_encrypt_checks<'s>(
    state: &'s State,
    caller: &Caller,
    source: &Source<'s>,
    destination: &Destination<'_>,
) -> Result<(Opening<'s>, &'s Arc<Key>, &'s NewMaterial), ServiceError> {
    // Whether both are one key is asked of either, before it is known whether the caller may know it.
    let one = source.named_key(state, caller)?.is_some_and(|from| {
        let to = destination.asked.key(state, caller);
        to.is_ok_and(|to| to == from)
    });
    let same = ("kms:reencryptonsamekey", if one { "true" } else { "false" });
    let from = source.look_up(state, caller, same)?;
    let mut asked = destination.asked;
    asked.named[1] = same;
    let to = asked.look_up(state, caller)?;
    let blob = source.blob()?;
    source.check_parameters(from)?;
    destination.check_parameters(state, to)?;
    let from = source.check_use(state, from, blob)?;
    let material = destination.check_use(state, to)?;
    Ok((from, to, material))
}

fn reference(name: KeyName) -> KeyRef {
    KeyRef {
        account: name.account,
        id: name.key,
    }
}

/// Whether `text` is the ARN that the ciphertext's own key, a multi-Region key, has in another
/// Region. The real service calls that the wrong key, not an unknown Region.
fn names_relative(state: &State, text: &str, made_by: KeyName) -> bool {
    let Some(arn) = Arn::parse(text) else {
        return false;
    };
    made_by.key.is_multi_region()
        && arn.region != state.region().as_str()
        && arn.account.parse() == Ok(made_by.account)
        && arn.resource == Resource::Key(&made_by.key.to_string())
}

/// The ciphertext, or `None` if it shall be ignored.
pub(super) fn ciphertext_of(
    ciphertext: &Option<Vec<u8>>,
    dry_run: bool,
    ignore: bool,
) -> Result<Option<&[u8]>, ServiceError> {
    match (ignore, ciphertext) {
        (true, _) if !dry_run => Err(ServiceError::IgnoreCiphertextWithoutDryRun),
        (true, _) => Ok(None),
        (false, Some(blob)) => Ok(Some(blob)),
        (false, None) => Err(ServiceError::CiphertextRequired),
    }
}

/// Whether an encryption context has an empty name or value. Nothing is encrypted with one; ciphertexts that
/// were made with one before open all the same.
pub(super) fn has_empty(context: &EncryptionContext) -> bool {
    let mut pairs = context.iter();
    pairs.any(|(name, value)| name.is_empty() || value.is_empty())
}

fn check_context(
    context: &EncryptionContext,
    key: &Key,
    bytes_max: usize,
) -> Result<(), ServiceError> {
    let bytes: usize = context
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if bytes > bytes_max {
        return Err(ServiceError::InvalidContext);
    }
    let asymmetric = key.usage == KeyUsage::EncryptDecrypt && key.spec != KeySpec::SymmetricDefault;
    if asymmetric && !context.is_empty() {
        return Err(ServiceError::ContextWithAsymmetric);
    }
    Ok(())
}

/// Whether the key's state lets its material be used. Source: AWS KMS Developer Guide, "Key
/// states of AWS KMS keys".
pub(super) fn check_state(state: &State, key: &Key) -> Result<(), ServiceError> {
    match state.shown_state(key) {
        KeyState::Enabled => Ok(()),
        KeyState::Updating if key.has_all_material() => Ok(()),
        // Imported material may expire meanwhile.
        KeyState::Updating => Err(Refusal::WrongState {
            key: key.reference(),
            state: KeyState::PendingImport,
        }
        .into()),
        state => Err(Refusal::WrongState {
            key: key.reference(),
            state,
        }
        .into()),
    }
}

/// Whether the key is for the operation. Decrypt calls a key that is not the wrong one instead.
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

/// What a key in a state that may be used has.
pub(super) fn current_material(key: &Key) -> Result<&NewMaterial, ServiceError> {
    key.current_material().ok_or(ServiceError::Internal)
}

fn check_encryption_algorithm(
    algorithm: EncryptionAlgorithm,
    key: &Key,
) -> Result<(), ServiceError> {
    let listed = key.spec.encryption_algorithms().contains(&algorithm);
    check_algorithm(listed, algorithm.name(), key)
}

/// Refuses an algorithm that is not listed for the key's spec.
pub(super) fn check_algorithm(
    listed: bool,
    algorithm: &'static str,
    key: &Key,
) -> Result<(), ServiceError> {
    let spec = key.spec;
    match listed {
        true => Ok(()),
        false => Err(ServiceError::AlgorithmNotForSpec { algorithm, spec }),
    }
}

/// Whether a key of that spec signs messages of that type, the algorithm takes them, and the
/// message is as long as it must be.
pub(super) fn check_message(
    spec: KeySpec,
    algorithm: SigningAlgorithm,
    message_type: MessageType,
    bytes: usize,
    partition: &str,
) -> Result<(), ServiceError> {
    let any = |algorithm: &SigningAlgorithm| algorithm.takes_in(message_type, partition);
    if !spec.signing_algorithms().iter().any(any) {
        return Err(ServiceError::MessageTypeNotForSpec { message_type, spec });
    }
    if !algorithm.takes_in(message_type, partition) {
        return Err(ServiceError::MessageTypeNotForAlgorithm {
            message_type,
            algorithm,
        });
    }
    match message_type {
        MessageType::Digest | MessageType::PreHash if algorithm.digest_bytes() != Some(bytes) => {
            Err(ServiceError::DigestLength { algorithm })
        }
        MessageType::ExternalMu if bytes != MU_BYTES => Err(ServiceError::MuLength { algorithm }),
        _ => Ok(()),
    }
}

/// A data key's length, which exactly one of two parameters tells.
pub(super) fn data_key_bytes(
    number_of_bytes: Option<u32>,
    spec: Option<DataKeySpec>,
) -> Result<u32, ServiceError> {
    match (number_of_bytes, spec) {
        (Some(bytes), None) => Ok(bytes),
        (None, Some(spec)) => Ok(spec.bytes()),
        _ => Err(ServiceError::DataKeySize),
    }
}

/// Whether two keys have the same one outside.
fn share_a_key(state: &State, one: KeyRef, other: KeyRef) -> bool {
    let name = |key| state.stored_key(key).map(|stored| &stored.name);
    name(one).is_some() && name(one) == name(other)
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
