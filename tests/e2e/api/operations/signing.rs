//! Sign and Verify.

use aws_sdk_kms::operation::sign::builders::SignFluentBuilder;
use aws_sdk_kms::operation::verify::builders::VerifyFluentBuilder;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeySpec, KeyUsageType, MessageType};
use keyrum_tests::Dev;
use keyrum_tests::sdk::{FIRST_REGION, assert_api_error};
use ring::digest;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};

use crate::api::background_load::BackgroundLoad;
use crate::api::test_account::{Key, TestAccount};

const INVALID_SIGNATURE: &str = "KMSInvalidSignatureException";

pub(crate) fn sign(account: &TestAccount, key: &Key, algorithm: &str, message: &[u8]) -> SignFluentBuilder {
    let call = account.kms.sign().key_id(&key.id).message(Blob::new(message));
    call.signing_algorithm(algorithm.into())
}

fn verify(account: &TestAccount, key: &Key, algorithm: &str, message: &[u8], signature: &[u8]) -> VerifyFluentBuilder {
    let call = account.kms.verify().key_id(&key.id).message(Blob::new(message));
    let call = call.signature(Blob::new(signature));
    call.signing_algorithm(algorithm.into())
}

/// Returns the digest of `message` for a signing algorithm, or `None` if the algorithm accepts no digest that `ring`
/// can compute.
fn digest_for(algorithm: &str, message: &[u8]) -> Option<digest::Digest> {
    let hash = match algorithm {
        "ED25519_PH_SHA_512" => &digest::SHA512,
        "ED25519_SHA_512" => return None,
        _ => match algorithm.rsplit('_').next().unwrap() {
            "256" if algorithm != "ML_DSA_SHAKE_256" => &digest::SHA256,
            "384" => &digest::SHA384,
            "512" => &digest::SHA512,
            _ => return None,
        },
    };
    Some(digest::digest(hash, message))
}

/// Returns the `ring` algorithm that independently verifies a signature, and the offset of the raw public key in the
/// SubjectPublicKeyInfo. Returns `None` if `ring` lacks the algorithm.
fn ring_verifier(spec: &str, algorithm: &str) -> Option<(&'static dyn VerificationAlgorithm, usize)> {
    Some(match (spec, algorithm) {
        ("ECC_NIST_P256", _) => (&signature::ECDSA_P256_SHA256_ASN1, 26),
        ("ECC_NIST_P384", _) => (&signature::ECDSA_P384_SHA384_ASN1, 23),
        ("ECC_NIST_EDWARDS25519", "ED25519_SHA_512") => (&signature::ED25519, 12),
        (_, "RSASSA_PKCS1_V1_5_SHA_256") => (&signature::RSA_PKCS1_2048_8192_SHA256, 24),
        (_, "RSASSA_PKCS1_V1_5_SHA_384") => (&signature::RSA_PKCS1_2048_8192_SHA384, 24),
        (_, "RSASSA_PKCS1_V1_5_SHA_512") => (&signature::RSA_PKCS1_2048_8192_SHA512, 24),
        (_, "RSASSA_PSS_SHA_256") => (&signature::RSA_PSS_2048_8192_SHA256, 24),
        (_, "RSASSA_PSS_SHA_384") => (&signature::RSA_PSS_2048_8192_SHA384, 24),
        (_, "RSASSA_PSS_SHA_512") => (&signature::RSA_PSS_2048_8192_SHA512, 24),
        _ => return None,
    })
}

/// Signs with each of a key's algorithms and verifies each signature, with Verify and, where possible, with `ring`.
/// Also checks that a modified signature or message is rejected.
pub(crate) async fn check_signing_key(account: &TestAccount, key: &Key, spec: &str, algorithms: &[&str]) {
    let message = b"attack at dawn";
    for algorithm in algorithms {
        let digest = digest_for(algorithm, message);
        // Choose the input and its message type. Ed25519ph hashes a digest again, so it produces different signatures
        // for a message and for its digest.
        let digest_input = digest.as_ref().map(|digest| (digest.as_ref(), MessageType::Digest));
        let (input, input_type) = match *algorithm {
            "ED25519_PH_SHA_512" => digest_input.clone().unwrap(),
            _ => (&message[..], MessageType::Raw),
        };
        let call = sign(account, key, algorithm, input).message_type(input_type.clone());
        let signed = call.send().await.unwrap();
        assert_eq!(signed.key_id(), Some(&*key.arn));
        assert_eq!(signed.signing_algorithm().unwrap().as_str(), *algorithm);
        let signature = signed.signature.unwrap().into_inner();
        for (message, message_type) in std::iter::once((input, input_type.clone())).chain(digest_input) {
            let call = verify(account, key, algorithm, message, &signature);
            let verified = call.message_type(message_type).send().await.unwrap();
            assert!(verified.signature_valid());
            assert_eq!(verified.key_id(), Some(&*key.arn));
            assert_eq!(verified.signing_algorithm().unwrap().as_str(), *algorithm);
        }
        if let Some((verifier, key_offset)) = ring_verifier(spec, algorithm) {
            let public_key = account.public_key(&key.id).await.into_inner();
            let public_key = UnparsedPublicKey::new(verifier, &public_key[key_offset..]);
            public_key.verify(message, &signature).unwrap();
        }
        let mut corrupted = signature.clone();
        *corrupted.last_mut().unwrap() ^= 1;
        for (message, signature) in [(input, &corrupted[..]), (input, &signature[1..]), (input, b"garbage")] {
            let call = verify(account, key, algorithm, message, signature);
            let call = call.message_type(input_type.clone());
            assert_api_error(call.send().await, INVALID_SIGNATURE, "");
        }
        let mut changed = input.to_vec();
        changed[0] ^= 1;
        let call = verify(account, key, algorithm, &changed, &signature);
        assert_api_error(call.message_type(input_type).send().await, INVALID_SIGNATURE, "");
    }
}

/// Catches a signature of an external mu (ML-DSA's precomputed message representative) that does not verify, or that
/// verifies for other input.
#[tokio::test]
async fn ml_dsa_signs_an_external_mu() {
    let account = TestAccount::on_shared_dev("mu").await;
    let key = account.new_key_with_spec(KeySpec::MlDsa44, KeyUsageType::SignVerify).await;
    let algorithm = "ML_DSA_SHAKE_256";
    let mu = [7; 64];
    let call = sign(&account, &key, algorithm, &mu).message_type(MessageType::ExternalMu);
    let signature = call.send().await.unwrap().signature.unwrap().into_inner();
    assert_eq!(signature.len(), 2420);
    let call = verify(&account, &key, algorithm, &mu, &signature);
    let call = call.message_type(MessageType::ExternalMu);
    assert!(call.send().await.unwrap().signature_valid());
    let call = verify(&account, &key, algorithm, &[8; 64], &signature);
    let call = call.message_type(MessageType::ExternalMu);
    assert_api_error(call.send().await, INVALID_SIGNATURE, "");
    // The signature is not valid for the same bytes as a raw message.
    let call = verify(&account, &key, algorithm, &mu, &signature);
    assert_api_error(call.send().await, INVALID_SIGNATURE, "");
}

/// Catches fast requests, including Verify, that queue behind slow RSA signatures. With that bug, about 30 signatures
/// per core complete during one fast request, instead of one or two.
#[tokio::test]
async fn fast_requests_do_not_wait_for_slow_signatures() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "turns");
    let symmetric_key = account.new_key().await;
    let signing_key = account.new_key_with_spec(KeySpec::Rsa4096, KeyUsageType::SignVerify).await;
    let cores = std::thread::available_parallelism().unwrap().get();
    let sign_request = sign(&account, &signing_key, "RSASSA_PSS_SHA_256", b"m");
    let signature = sign_request.clone().send().await.unwrap().signature.unwrap();
    let load = BackgroundLoad::start(32 * cores, move || {
        let call = sign_request.clone().send();
        async { call.await.is_ok() }
    });
    let load = load.await;
    let completed_before = load.median_completed_during(async || {
        let call = account.kms.encrypt().key_id(&symmetric_key.id);
        call.plaintext(Blob::new(b"m")).send().await.unwrap();
    });
    let completed_before = completed_before.await;
    assert!(completed_before <= 6 * cores, "{completed_before} signatures completed during one fast request");
    let completed_before = load.median_completed_during(async || {
        let (algorithm, signature) = ("RSASSA_PSS_SHA_256", signature.as_ref());
        let call = verify(&account, &signing_key, algorithm, b"m", signature);
        call.send().await.unwrap();
    });
    let completed_before = completed_before.await;
    assert!(completed_before <= 6 * cores, "{completed_before} signatures completed during one fast request");
}

/// Catches errors that differ from AWS KMS in code, message or precedence.
#[tokio::test]
async fn errors_match_aws_in_message_and_precedence() {
    let account = TestAccount::on_shared_dev("signing refusals").await;
    let ecc = KeySpec::EccNistP256;
    let signing_usage = || KeyUsageType::SignVerify;
    let key = account.new_key_with_spec(ecc.clone(), signing_usage()).await;
    let ed25519_key = account.new_key_with_spec(KeySpec::EccNistEdwards25519, signing_usage()).await;
    let ml_dsa_key = account.new_key_with_spec(KeySpec::MlDsa65, signing_usage()).await;
    let agreement_key = account.new_key_with_spec(ecc, KeyUsageType::KeyAgreement).await;
    account.kms.disable_key().key_id(&agreement_key.id).send().await.unwrap();

    let (invalid_usage, validation) = ("InvalidKeyUsageException", "ValidationException");
    // The key usage is checked before the key state.
    let text = format!("{} key usage is KEY_AGREEMENT which is not valid for Sign.", agreement_key.arn);
    let call = sign(&account, &agreement_key, "ECDSA_SHA_256", b"m");
    assert_api_error(call.send().await, invalid_usage, &text);
    let call = verify(&account, &agreement_key, "ECDSA_SHA_256", b"m", b"s");
    let text = text.replace("Sign.", "Verify.");
    assert_api_error(call.send().await, invalid_usage, &text);
    let symmetric = account.new_key().await;
    let text = format!("{} key usage is ENCRYPT_DECRYPT which is not valid for Sign.", symmetric.arn);
    let call = sign(&account, &symmetric, "ECDSA_SHA_256", b"m");
    assert_api_error(call.send().await, invalid_usage, &text);

    // The algorithm is checked before the message's type and length.
    for algorithm in ["ECDSA_SHA_384", "RSASSA_PSS_SHA_256", "SM2DSA", "SYMMETRIC_DEFAULT"] {
        let text = format!("Algorithm {algorithm} is incompatible with key spec ECC_NIST_P256.");
        for message_type in [MessageType::Digest, MessageType::ExternalMu] {
            let call = sign(&account, &key, algorithm, b"m").message_type(message_type);
            assert_api_error(call.send().await, invalid_usage, &text);
        }
    }
    // The message type is checked before the message length.
    let (ecdsa, ed25519) = ("ECDSA_SHA_256", "ED25519_SHA_512");
    let (ed25519_ph, ml_dsa) = ("ED25519_PH_SHA_512", "ML_DSA_SHAKE_256");
    use MessageType::{Digest, ExternalMu};
    for (key, algorithm, message_type, text) in [
        (&key, ecdsa, ExternalMu, "Message type EXTERNAL_MU is incompatible with key spec ECC_NIST_P256."),
        (&ml_dsa_key, ml_dsa, Digest, "Message type DIGEST is incompatible with key spec ML_DSA_65."),
        (&ed25519_key, ed25519, Digest, "Message type DIGEST is incompatible with algorithm ED25519_SHA_512."),
        (&key, ecdsa, Digest, "Digest is invalid length for algorithm ECDSA_SHA_256."),
        (&ed25519_key, ed25519_ph, Digest, "Digest is invalid length for algorithm ED25519_PH_SHA_512."),
        (&ml_dsa_key, ml_dsa, ExternalMu, "External Mu is invalid length for algorithm ML_DSA_SHAKE_256."),
    ] {
        let call = sign(&account, key, algorithm, b"m").message_type(message_type.clone());
        assert_api_error(call.send().await, validation, text);
        let call = verify(&account, key, algorithm, b"m", b"s").message_type(message_type);
        assert_api_error(call.send().await, validation, text);
    }

    // A dry run of Verify still checks the signature.
    let dry_run = "DryRunOperationException";
    let dry_run_message = "The request would have succeeded, but the DryRun option is set.";
    let call = sign(&account, &key, ecdsa, b"m").dry_run(true);
    assert_api_error(call.send().await, dry_run, dry_run_message);
    let signature = sign(&account, &key, ecdsa, b"m").send().await.unwrap();
    let signature = signature.signature.unwrap().into_inner();
    let call = verify(&account, &key, ecdsa, b"m", &signature).dry_run(true);
    assert_api_error(call.send().await, dry_run, dry_run_message);
    let call = verify(&account, &key, ecdsa, b"n", &signature).dry_run(true);
    assert_api_error(call.send().await, INVALID_SIGNATURE, "");
    // An invalid grant token does not block an allowed request.
    let call = sign(&account, &key, ecdsa, b"m").grant_tokens("token");
    call.send().await.unwrap();

    let length_message = "1 validation error detected: Value at 'message' failed to satisfy constraint: \
        Member must have length";
    for (bytes, bound) in [(0, "greater than or equal to 1"), (4097, "less than or equal to 4096")] {
        let call = sign(&account, &key, ecdsa, &vec![7; bytes]);
        assert_api_error(call.send().await, validation, &format!("{length_message} {bound}"));
    }
    let enum_message = "1 validation error detected: Value 'ROT13' at 'signingAlgorithm' failed to \
        satisfy constraint: Member must satisfy enum value set: [RSASSA_PSS_SHA_256, \
        RSASSA_PSS_SHA_384, RSASSA_PSS_SHA_512, RSASSA_PKCS1_V1_5_SHA_256, \
        RSASSA_PKCS1_V1_5_SHA_384, RSASSA_PKCS1_V1_5_SHA_512, ECDSA_SHA_256, ECDSA_SHA_384, \
        ECDSA_SHA_512, ED25519_SHA_512, ED25519_PH_SHA_512, SM2DSA, ML_DSA_SHAKE_256]";
    assert_api_error(sign(&account, &key, "ROT13", b"m").send().await, validation, enum_message);
    let call = sign(&account, &key, ecdsa, b"m").message_type("HASH".into());
    let enum_message = "1 validation error detected: Value 'HASH' at 'messageType' failed to \
        satisfy constraint: Member must satisfy enum value set: [RAW, DIGEST, EXTERNAL_MU, PRE_HASH]";
    assert_api_error(call.send().await, validation, enum_message);
}
