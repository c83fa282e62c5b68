//! Tests the checks of cryptographic operations: which error takes precedence, and which key and material decrypt a
//! ciphertext.

use std::assert_matches;

use keyrum_crypto::{CiphertextOrigin, encrypt};
use keyrum_state::{Command, command};
use keyrum_types::{KeyId, MaterialId, SealedMaterial, WaitingDays};

use super::*;
use crate::operations::encryption::decrypt_symmetric;
use crate::request::resolve::{KeyAccessRequest, NO_CONDITION};
use crate::testing::{OTHER, OWN, TestRegion, root_of};

/// Returns a ciphertext under the first material of a test key, with an empty encryption context.
fn blob(region: &TestRegion, key: KeyRef) -> Vec<u8> {
    let secret = TestRegion::secret(key.id);
    let name = KeyName { account: key.account, key: key.id };
    let context = EncryptionContext::new();
    let material = secret.id(key.id);
    encrypt(&secret, material, name, &context, b"plain", CiphertextOrigin::Encrypt, &region.entropy)
}

/// Returns an encryption context whose key and value together have this many bytes.
fn context(bytes: usize) -> EncryptionContext {
    [("k".to_owned(), "v".repeat(bytes - 1))].into()
}

/// A Decrypt request. Its `check` method returns the ID of the key that would be used.
struct Decrypt<'a> {
    key_id: Option<&'a str>,
    blob: Option<&'a [u8]>,
    algorithm: EncryptionAlgorithm,
    context: EncryptionContext,
}

impl<'a> Decrypt<'a> {
    fn of(key_id: Option<&'a str>, blob: &'a [u8]) -> Self {
        Self {
            key_id,
            blob: Some(blob),
            algorithm: EncryptionAlgorithm::SymmetricDefault,
            context: EncryptionContext::new(),
        }
    }

    fn source(&self) -> DecryptionSource<'_> {
        DecryptionSource {
            key_id: self.key_id,
            access: KeyAccessRequest::new("Decrypt", self.key_id.unwrap_or_default()),
            algorithm: self.algorithm,
            context: &self.context,
            blob: self.blob.map(RawCiphertext::new),
        }
    }

    fn check(&self, region: &TestRegion, account: &str) -> Result<KeyId, ServiceError> {
        let source = self.source();
        source.check(&region.state, &root_of(account)).map(|found| found.key.id)
    }
}

fn arn(region: &str, account: &str, key: KeyRef) -> String {
    format!("arn:aws:kms:{region}:{account}:key/{}", key.id)
}

/// Catches a ciphertext whose key is not found from the ciphertext alone or by any of the key's identifiers, and a
/// ciphertext that is accepted for another key.
#[test]
fn a_ciphertext_names_its_key() {
    let mut region = TestRegion::new();
    let (one, two) = (region.key(1), region.key(2));
    region.alias("alias/one", one);
    region.alias("alias/two", two);
    let blob = blob(&region, one);
    let one_arn = arn("us-east-1", OWN, one);
    let alias_arn = format!("arn:aws:kms:us-east-1:{OWN}:alias/one");
    let one_id = one.id.to_string();
    for key_id in [None, Some(&*one_id), Some(&*one_arn), Some("alias/one"), Some(&*alias_arn)] {
        assert_eq!(Decrypt::of(key_id, &blob).check(&region, OWN), Ok(one.id), "{key_id:?}");
    }
    let two_id = two.id.to_string();
    for key_id in [&*two_id, "alias/two"] {
        let result = Decrypt::of(Some(key_id), &blob).check(&region, OWN);
        assert_eq!(result, Err(ServiceError::IncorrectKey), "{key_id}");
    }
}

/// Catches a multi-Region key that cannot decrypt what a related key encrypted just after a rotation, when it has
/// confirmed the new material but has not yet seen the rotation finish.
#[test]
fn a_ciphertext_may_use_pending_material() {
    let mut region = TestRegion::new();
    let kind = (KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt);
    let key = region.create_key_with(OWN, KeyId::multi_region([1; 16]), kind);
    region.apply(Command::ReplicateKey(command::ReplicateKey {
        key,
        region: "eu-west-1".parse().unwrap(),
        description: String::new(),
        policy: None,
        bypass_lockout_check: false,
        tags: vec![],
    }));
    // Encrypt with new material, and start a rotation to it. The rotation stays pending, because the replica never
    // confirms it.
    let secret = TestRegion::secret(KeyId::multi_region([2; 16]));
    let (name, id) = (key_name(region.state.key(key).unwrap()), secret.id(key.id));
    let context = EncryptionContext::new();
    let entropy = &region.entropy;
    let sealed = region.keyring.seal(name, id, &secret, entropy);
    let blob = encrypt(&secret, id, name, &context, b"plain", CiphertextOrigin::Encrypt, entropy);
    let material = MaterialVersion { id, sealed };
    region.apply(Command::RotateKeyOnDemand(command::RotateKeyOnDemand { key, material }));
    let caller = root_of(OWN);
    let key_id = key.id.to_string();
    let target = destination(&key_id, &context);
    let found = target.look_up(&region.state, &caller).unwrap();
    assert_ne!(
        target.check_use(&region.state, found).unwrap().id,
        id,
        "pending material is used for encryption before the rotation has finished"
    );
    let decrypt = Decrypt::of(None, &blob);
    let checked = decrypt.source().check(&region.state, &caller).unwrap();
    assert_eq!(checked.material.id, id);
}

/// Catches a rotated key that encrypts with old material, and an old ciphertext that is rejected or decrypted with the
/// wrong material.
#[test]
fn a_ciphertext_names_its_material() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    let old_blob = blob(&region, key);
    let first = TestRegion::secret(key.id).id(key.id);
    let id = key.id.to_string();
    let context = EncryptionContext::new();
    // Returns the material that decrypts the old ciphertext, and the material that a new encryption would use.
    let materials = |region: &TestRegion| {
        let caller = root_of(OWN);
        let decrypt = Decrypt::of(None, &old_blob);
        let checked = decrypt.source().check(&region.state, &caller).unwrap();
        let target = destination(&id, &context);
        let found = target.look_up(&region.state, &caller).unwrap();
        (checked.material.id, target.check_use(&region.state, found).unwrap().id)
    };
    assert_eq!(materials(&region), (first, first));
    for byte in 2..=3 {
        let id = MaterialId([byte; 32]);
        let sealed = SealedMaterial([byte; 8].into());
        let material = MaterialVersion { id, sealed };
        region.apply(Command::RotateKeyOnDemand(command::RotateKeyOnDemand { key, material }));
        assert_eq!(materials(&region), (first, id));
    }
}

/// Catches a caller who learns from a ciphertext whether another account's key exists.
#[test]
fn absent_and_foreign_keys_return_the_same_error() {
    let mut region = TestRegion::new();
    let own = region.key(1);
    let absent = KeyRef { id: KeyId::single_region([9; 16]), ..own };
    let foreign_blob = blob(&region, own);
    let absent_blob = blob(&region, absent);
    for (blob, account) in [(&foreign_blob, OTHER), (&absent_blob, OWN), (&absent_blob, OTHER)] {
        let caller = root_of(account);
        let invisible = invisible_resource(&caller, "Decrypt", DeniedResource::OfCiphertext);
        let result = Decrypt::of(None, blob).check(&region, account);
        assert_eq!(result, Err(invisible.clone()));
        // The error is the same whichever key the request names.
        for name in [own.id.to_string(), absent.id.to_string(), "alias/x".to_owned()] {
            let result = Decrypt::of(Some(&name), blob).check(&region, account);
            assert_eq!(result, Err(invisible.clone()), "{name}");
        }
    }
}

/// Catches the ARN of a related multi-Region key being reported as an unknown Region, which is right only for unrelated
/// keys.
#[test]
fn an_arn_of_another_region_is_the_wrong_key() {
    let mut region = TestRegion::new();
    let kind = (KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt);
    let multi_region_key = region.create_key_with(OWN, KeyId::multi_region([1; 16]), kind);
    let single = region.key(2);
    let (multi_region_blob, single_blob) = (blob(&region, multi_region_key), blob(&region, single));
    let key_id = arn("eu-west-1", OWN, multi_region_key);
    let result = Decrypt::of(Some(&key_id), &multi_region_blob).check(&region, OWN);
    assert_eq!(result, Err(ServiceError::IncorrectKey));
    let other_region = Err(ServiceError::OtherRegion { region: "eu-west-1".to_owned() });
    assert_eq!(Decrypt::of(Some(&key_id), &single_blob).check(&region, OWN), other_region);
    let key_id = arn("eu-west-1", OWN, single);
    assert_eq!(Decrypt::of(Some(&key_id), &single_blob).check(&region, OWN), other_region);
}

/// Catches Decrypt errors in a different order than in AWS KMS. Each step adds a problem that an earlier check detects.
#[test]
fn decrypt_errors_come_in_aws_order() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    let (good, key_id) = (blob(&region, key), key.id.to_string());
    let mut other_material = good.clone();
    // Corrupt the material ID in the ciphertext's header.
    other_material[6] ^= 1;
    let mut request = Decrypt::of(Some(&key_id), &good);
    let check = |request: &Decrypt<'_>, region: &TestRegion| request.check(region, OWN).err();
    assert_eq!(check(&request, &region), None);

    request.algorithm = EncryptionAlgorithm::RsaesOaepSha1;
    let (algorithm, spec) = (request.algorithm.name(), KeySpec::SymmetricDefault);
    let not_for_spec = Some(ServiceError::AlgorithmNotForSpec { algorithm, spec });
    assert_eq!(check(&request, &region), not_for_spec);
    request.blob = Some(&other_material);
    assert_eq!(check(&request, &region), Some(ServiceError::InvalidCiphertext));

    region.apply(Command::DisableKey(command::DisableKey { key }));
    let disabled = Refusal::WrongState { key, state: KeyState::Disabled };
    assert_eq!(check(&request, &region), Some(disabled.into()));

    let other_key = region.key(2);
    let other_blob = blob(&region, other_key);
    request.blob = Some(&other_blob);
    assert_eq!(check(&request, &region), Some(ServiceError::IncorrectKey));
    request.context = context(8193); // One byte over the limit.
    let too_long = Some(ServiceError::InvalidContext);
    assert_eq!(check(&request, &region), too_long);
    let foreign = request.check(&region, OTHER).err();
    let no_such = KeyRef { account: OTHER.parse().unwrap(), id: key.id };
    assert_eq!(foreign, Some(Refusal::NoSuchKey { key: no_such }.into()));
}

/// Catches a dry run that ignores the ciphertext but checks more than authorization, or less.
#[test]
fn ignoring_the_ciphertext_checks_only_authorization() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    region.apply(Command::DisableKey(command::DisableKey { key }));
    let key_id = key.id.to_string();
    let mut request = Decrypt::of(Some(&key_id), &[]);
    request.blob = None;
    assert_eq!(request.check(&region, OWN), Err(ServiceError::DryRun));
    request.key_id = None;
    assert_eq!(request.check(&region, OWN), Err(ServiceError::KeyIdRequired));
    let foreign = arn("us-east-1", OWN, key);
    request.key_id = Some(&foreign);
    let result = request.check(&region, OTHER);
    assert_matches!(result, Err(ServiceError::Refused(Refusal::NotAuthorized(_))));

    // A request may omit the ciphertext only if it is a dry run and also ignores the ciphertext.
    let (dry_run, ignore_ciphertext) = (true, true);
    assert_eq!(ciphertext_of(&None, dry_run, ignore_ciphertext), Ok(None));
    let without_dry_run = ciphertext_of(&None, !dry_run, ignore_ciphertext);
    assert_eq!(without_dry_run, Err(ServiceError::IgnoreCiphertextWithoutDryRun));
    assert_eq!(ciphertext_of(&None, dry_run, !ignore_ciphertext), Err(ServiceError::CiphertextRequired));
}

/// Catches a stale view that makes the final decision that a ciphertext's key or material does not exist, and a
/// malformed ciphertext that triggers a quorum read.
#[test]
fn only_possibly_stale_errors_are_rechecked() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    let absent = KeyRef { id: KeyId::single_region([9; 16]), ..key };
    let (good, unknown) = (blob(&region, key), blob(&region, absent));
    let may_be_stale = |key_id: Option<&str>, blob: &[u8]| {
        let request = Decrypt::of(key_id, blob);
        let source = request.source();
        let caller = root_of(OWN);
        let result = source.check(&region.state, &caller);
        source.may_be_stale(&result)
    };
    let unknown_id = absent.id.to_string();
    assert!(may_be_stale(None, &unknown));
    assert!(may_be_stale(Some(&unknown_id), &unknown));
    // The request names an existing key, but the ciphertext's own key is unknown, so the view may still be stale.
    assert!(may_be_stale(Some(&key.id.to_string()), &unknown));
    assert!(!may_be_stale(None, &good));
    assert!(!may_be_stale(None, b"garbage"));

    // This material version exists only in a later state.
    let secret = TestRegion::secret(absent.id);
    let name = KeyName { account: key.account, key: key.id };
    let later = encrypt(
        &secret,
        secret.id(absent.id),
        name,
        &EncryptionContext::new(),
        b"x",
        CiphertextOrigin::Encrypt,
        &region.entropy,
    );
    assert!(may_be_stale(None, &later));
}

fn destination<'a>(key_id: &'a str, context: &'a EncryptionContext) -> EncryptionTarget<'a> {
    EncryptionTarget {
        operation: "Encrypt",
        access: KeyAccessRequest::new("Encrypt", key_id),
        algorithm: EncryptionAlgorithm::SymmetricDefault,
        context,
    }
}

fn check_destination(region: &TestRegion, target: &EncryptionTarget<'_>) -> Option<ServiceError> {
    let check = || {
        let key = target.look_up(&region.state, &root_of(OWN))?;
        target.check_parameters(&region.state, key)?;
        target.check_use(&region.state, key).map(drop)
    };
    check().err()
}

/// Catches a key that encrypts although its usage, algorithm or state forbids it, and errors out of order: usage, then
/// state, then algorithm.
#[test]
fn encrypt_errors_come_in_aws_order() {
    let mut region = TestRegion::new();
    let empty = EncryptionContext::new();
    // A disabled HMAC key fails for its usage, not for its state.
    let kind = (KeySpec::Hmac256, KeyUsage::GenerateVerifyMac);
    let mac = region.create_key_with(OWN, KeyId::single_region([1; 16]), kind);
    region.apply(Command::DisableKey(command::DisableKey { key: mac }));
    let key_id = mac.id.to_string();
    let usage = ServiceError::UsageNotForOperation {
        arn: arn("us-east-1", OWN, mac),
        usage: KeyUsage::GenerateVerifyMac,
        operation: "Encrypt",
    };
    assert_eq!(check_destination(&region, &destination(&key_id, &empty)), Some(usage));

    // An RSA key fails for the algorithm, unless the context or the key state is wrong too.
    let kind = (KeySpec::Rsa2048, KeyUsage::EncryptDecrypt);
    let rsa = region.create_key_with(OWN, KeyId::single_region([2; 16]), kind);
    let key_id = rsa.id.to_string();
    let not_for_spec = ServiceError::AlgorithmNotForSpec { algorithm: "SYMMETRIC_DEFAULT", spec: KeySpec::Rsa2048 };
    assert_eq!(check_destination(&region, &destination(&key_id, &empty)), Some(not_for_spec));
    let with_context = context(9);
    let error = check_destination(&region, &destination(&key_id, &with_context));
    assert_eq!(error, Some(ServiceError::ContextWithAsymmetric));
    region.apply(Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion { key: rsa, wait: WaitingDays::DEFAULT }));
    let pending = Refusal::WrongState { key: rsa, state: KeyState::PendingDeletion };
    let error = check_destination(&region, &destination(&key_id, &empty));
    assert_eq!(error, Some(pending.into()));

    // A symmetric key accepts a context up to the size limit.
    let key = region.key(3);
    let key_id = key.id.to_string();
    for (bytes, refusal) in [(8150, None), (8151, Some(ServiceError::InvalidContext))] {
        let context = context(bytes);
        let error = check_destination(&region, &destination(&key_id, &context));
        assert_eq!(error, refusal, "{bytes}");
    }
}

/// Catches a ReEncrypt that checks one key before it has found the other, or does not check both.
#[test]
fn re_encrypt_looks_both_keys_up_first() {
    let mut region = TestRegion::new();
    let (from, to) = (region.key(1), region.key(2));
    region.apply(Command::DisableKey(command::DisableKey { key: from }));
    let (blob, empty) = (blob(&region, from), EncryptionContext::new());
    let check = |region: &TestRegion, to: &str| {
        let request = Decrypt::of(None, &blob);
        let target = destination(to, &empty);
        let caller = root_of(OWN);
        check_re_encrypt(&region.state, &caller, &request.source(), &target).map(|(from, to, _)| (from.key.id, to.id))
    };
    let invalid = Err(ServiceError::InvalidKeyId { text: "nosuchkey".to_owned() });
    assert_eq!(check(&region, "nosuchkey"), invalid);
    let disabled = |key| Err(Refusal::WrongState { key, state: KeyState::Disabled }.into());
    assert_eq!(check(&region, &to.id.to_string()), disabled(from));
    region.apply(Command::EnableKey(command::EnableKey { key: from }));
    assert_eq!(check(&region, &to.id.to_string()), Ok((from.id, to.id)));
    region.apply(Command::DisableKey(command::DisableKey { key: to }));
    assert_eq!(check(&region, &to.id.to_string()), disabled(to));
}

/// Catches an accepted request that specifies a data key's length twice or not at all, and a length that does not match
/// the spec.
#[test]
fn a_data_key_has_one_length() {
    assert_eq!(data_key_bytes(Some(24), None), Ok(24));
    assert_eq!(data_key_bytes(None, Some(DataKeySpec::Aes256)), Ok(32));
    assert_eq!(data_key_bytes(None, Some(DataKeySpec::Aes128)), Ok(16));
    for (bytes, spec) in [(None, None), (Some(32), Some(DataKeySpec::Aes256))] {
        assert_eq!(data_key_bytes(bytes, spec), Err(ServiceError::DataKeySize));
    }
}

/// Catches an asymmetric ciphertext that is treated as symmetric or the reverse, and errors out of order.
#[test]
fn asymmetric_ciphertexts_name_no_key() {
    let mut region = TestRegion::new();
    let kind = (KeySpec::Rsa2048, KeyUsage::EncryptDecrypt);
    let rsa = region.create_key_with(OWN, KeyId::single_region([1; 16]), kind);
    let kind = (KeySpec::Rsa2048, KeyUsage::SignVerify);
    let signing_key = region.create_key_with(OWN, KeyId::single_region([2; 16]), kind);
    let symmetric = region.key(3);
    let symmetric_blob = blob(&region, symmetric);
    let check = |key: KeyRef, blob: &[u8], algorithm| {
        let key_id = key.id.to_string();
        let mut request = Decrypt::of(Some(&key_id), blob);
        request.algorithm = algorithm;
        request.check(&region, OWN)
    };
    let (oaep, default) = (EncryptionAlgorithm::RsaesOaepSha256, EncryptionAlgorithm::SymmetricDefault);
    // Any bytes pass these checks, because only decryption can validate an asymmetric ciphertext.
    assert_eq!(check(rsa, b"anything", oaep), Ok(rsa.id));
    assert_eq!(check(rsa, &symmetric_blob, oaep), Ok(rsa.id));
    let invalid = Err(ServiceError::InvalidCiphertext);
    assert_eq!(check(rsa, b"anything", default), invalid);
    assert_eq!(check(symmetric, b"anything", oaep), invalid);
    let incorrect = Err(ServiceError::IncorrectKey);
    assert_eq!(check(rsa, &symmetric_blob, default), incorrect);
    assert_eq!(check(signing_key, b"anything", oaep), incorrect);
    let sm2 = ServiceError::AlgorithmNotForSpec { algorithm: "SM2PKE", spec: KeySpec::Rsa2048 };
    let error = check(rsa, b"anything", EncryptionAlgorithm::Sm2Pke);
    assert_eq!(error, Err(sm2));
}

/// Catches an accepted message that the key or the algorithm cannot sign, and a rejection with the wrong reason.
#[test]
fn message_types_and_lengths_are_checked() {
    use MessageType::{Digest, ExternalMu, PreHash, Raw};
    let not_for_spec = |spec, message_type| Err(ServiceError::MessageTypeNotForSpec { message_type, spec });
    let not_for_algorithm =
        |algorithm, message_type| Err(ServiceError::MessageTypeNotForAlgorithm { message_type, algorithm });
    let bad_digest_length = |algorithm| Err(ServiceError::DigestLength { algorithm });
    let bad_mu_length = |algorithm| Err(ServiceError::MuLength { algorithm });
    let (rsa, pss) = (KeySpec::Rsa2048, SigningAlgorithm::RsassaPssSha384);
    let ed = KeySpec::EccNistEdwards25519;
    let pure = SigningAlgorithm::Ed25519Sha512;
    let prehashed = SigningAlgorithm::Ed25519PhSha512;
    let (ml_dsa, shake) = (KeySpec::MlDsa65, SigningAlgorithm::MlDsaShake256);
    for (spec, algorithm, message_type, bytes, expected) in [
        (rsa, pss, Raw, 4096, Ok(())),
        (rsa, pss, Digest, 48, Ok(())),
        (rsa, pss, Digest, 47, bad_digest_length(pss)),
        (rsa, pss, ExternalMu, 64, not_for_spec(rsa, ExternalMu)),
        (rsa, pss, ExternalMu, 1, not_for_spec(rsa, ExternalMu)),
        (ed, pure, Raw, 1, Ok(())),
        (ed, prehashed, Digest, 64, Ok(())),
        (ed, prehashed, Digest, 63, bad_digest_length(prehashed)),
        (ed, pure, Digest, 1, not_for_algorithm(pure, Digest)),
        (ed, prehashed, Raw, 1, Ok(())),
        (ed, prehashed, PreHash, 64, Ok(())),
        (ed, prehashed, PreHash, 63, bad_digest_length(prehashed)),
        (ed, pure, PreHash, 64, not_for_algorithm(pure, PreHash)),
        (rsa, pss, PreHash, 64, not_for_spec(rsa, PreHash)),
        (ed, prehashed, ExternalMu, 64, not_for_spec(ed, ExternalMu)),
        (ml_dsa, shake, Raw, 1, Ok(())),
        (ml_dsa, shake, ExternalMu, 64, Ok(())),
        (ml_dsa, shake, Digest, 64, not_for_spec(ml_dsa, Digest)),
        (ml_dsa, shake, ExternalMu, 65, bad_mu_length(shake)),
    ] {
        let result = check_message(spec, algorithm, message_type, bytes, "aws");
        assert_eq!(result, expected, "{spec} {algorithm} {message_type} {bytes}");
    }
    let in_china = |message_type| check_message(ed, prehashed, message_type, 64, "aws-cn");
    assert_eq!(in_china(Digest), Ok(()));
    assert_eq!(in_china(Raw), not_for_algorithm(prehashed, Raw));
    assert_eq!(in_china(PreHash), not_for_spec(ed, PreHash));
}

/// Catches the use of a key with the wrong usage or in an unusable state, and errors out of order. Each step adds a
/// problem that an earlier check detects.
#[test]
fn errors_of_other_uses_come_in_aws_order() {
    let mut region = TestRegion::new();
    let kind = (KeySpec::EccNistP256, KeyUsage::SignVerify);
    let key = region.create_key_with(OWN, KeyId::single_region([1; 16]), kind);
    let key_id = key.id.to_string();
    let mut key_use = KeyUseRequest {
        operation: CryptographicOperation::Sign,
        key_id: &key_id,
        conditions: [NO_CONDITION; 2],
        recipient: None,
        usage: KeyUsage::SignVerify,
    };
    let check = |key_use: &KeyUseRequest<'_>, region: &TestRegion| {
        let result = key_use.check(&region.state, &root_of(OWN));
        result.map(|(key, _)| key.id).map_err(|error| error.to_string())
    };
    assert_eq!(check(&key_use, &region), Ok(key.id));
    region.apply(Command::DisableKey(command::DisableKey { key }));
    let state = KeyState::Disabled;
    let disabled = ServiceError::from(Refusal::WrongState { key, state });
    assert_eq!(check(&key_use, &region), Err(disabled.to_string()));
    key_use.usage = KeyUsage::KeyAgreement;
    let usage = ServiceError::UsageNotForOperation {
        arn: arn("us-east-1", OWN, key),
        usage: KeyUsage::SignVerify,
        operation: "Sign",
    };
    assert_eq!(check(&key_use, &region), Err(usage.to_string()));
}

/// Catches a new encryption that accepts a context with an empty key or value, and an existing ciphertext with such a
/// context that can no longer be decrypted.
#[test]
fn empty_context_entries_are_accepted_only_for_decryption() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    let secret = TestRegion::secret(key.id);
    let context = |name: &str, value: &str| -> EncryptionContext { [(name.to_owned(), value.to_owned())].into() };
    for original_context in [context("a", ""), context("", "b")] {
        // Encrypt rejects the context.
        let access = KeyAccessRequest::new("Encrypt", "k");
        let found = region.state.key(key).unwrap();
        let request = EncryptionTarget {
            operation: "Encrypt",
            access,
            algorithm: EncryptionAlgorithm::SymmetricDefault,
            context: &original_context,
        };
        let error = request.check_parameters(&region.state, found);
        assert_eq!(error, Err(ServiceError::InvalidContext));

        // A ciphertext that already has such a context still decrypts, but only with that context.
        let (id, name) = (secret.id(key.id), key_name(found));
        let entropy = &region.entropy;
        let blob = encrypt(&secret, id, name, &original_context, b"plain", CiphertextOrigin::Encrypt, entropy);
        let parsed = keyrum_crypto::parse_ciphertext(&blob).unwrap();
        let decrypt = |context| decrypt_symmetric(&parsed, &secret, &context).map(|plain| plain.to_vec());
        assert_eq!(decrypt(original_context.clone()), Ok(b"plain".to_vec()));
        assert_eq!(decrypt(context("c", "")), Err(ServiceError::InvalidContext));
        assert_eq!(decrypt(context("c", "d")), Err(ServiceError::InvalidCiphertext));
    }

    // If nothing can be decrypted, the invalid context takes precedence over the later checks.
    let blob = blob(&region, key);
    let id = key.id.to_string();
    region.apply(Command::DisableKey(command::DisableKey { key }));
    for blob in [Some(&blob[..]), Some(b"garbage"), None] {
        let request = Decrypt {
            key_id: Some(&id),
            blob,
            algorithm: EncryptionAlgorithm::SymmetricDefault,
            context: context("a", ""),
        };
        let error = request.check(&region, OWN);
        assert_eq!(error, Err(ServiceError::InvalidContext));
    }
}
