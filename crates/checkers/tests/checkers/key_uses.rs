//! Tests of the checks on cryptographic results, on handwritten histories.

use super::*;

fn call(at_us: u64, operation: &str, mut input: Value, response: Value) -> Call {
    input["KeyId"] = json!("k1");
    succeeded((at_us, at_us + 1), operation, input, response)
}

fn verdict(checker: &str, calls: &[&Call]) -> CheckVerdict {
    run_checker(checker, calls.iter().copied().cloned().collect()).verdict
}

/// Catches a signature or MAC that is rejected for its message or accepted for another, and a correct rejection that is
/// reported.
#[test]
fn a_signature_is_valid_for_exactly_its_message() {
    for (make, verify, member, error) in [
        ("Sign", "Verify", "Signature", "KMSInvalidSignatureException"),
        ("GenerateMac", "VerifyMac", "Mac", "KMSInvalidMacException"),
    ] {
        let made = call(1, make, json!({ "Message": "m" }), json!({ member: "s" }));
        let accepted = |message| call(3, verify, json!({ "Message": message, member: "s" }), json!({}));
        let after = |last: Call| verdict("verifiable", &[&made, &last]);

        assert_eq!(after(accepted("m")), CheckVerdict::True);
        assert_eq!(after(rejected(accepted("other"), error, "")), CheckVerdict::True);
        assert_eq!(after(accepted("other")), CheckVerdict::False);
        assert_eq!(after(rejected(accepted("m"), error, "")), CheckVerdict::False);
        assert_eq!(after(rejected(accepted("m"), "DisabledException", "")), CheckVerdict::Unknown);
    }
}

/// Catches a node with other key material, and one whose random numbers repeat.
#[test]
fn results_depend_only_on_the_key() {
    let public_key = |at_us, value| call(at_us, "GetPublicKey", json!({}), json!({ "PublicKey": value }));
    assert_eq!(verdict("verifiable", &[&public_key(1, "p"), &public_key(3, "p")]), CheckVerdict::True);
    assert_eq!(verdict("verifiable", &[&public_key(1, "p"), &public_key(3, "q")]), CheckVerdict::False);

    let made = call(1, "Encapsulate", json!({}), json!({ "SharedSecret": "s", "SharedSecretCiphertextBlob": "c" }));
    let opened = call(3, "Decapsulate", json!({ "SharedSecretCiphertextBlob": "c" }), json!({ "SharedSecret": "t" }));
    assert_eq!(verdict("verifiable", &[&made, &opened]), CheckVerdict::False);

    let random = |at_us| call(at_us, "GenerateRandom", json!({ "NumberOfBytes": 16 }), json!({ "Plaintext": "r" }));
    assert_eq!(verdict("verifiable", &[&random(1), &random(3)]), CheckVerdict::False);
}

/// Catches a private key or a re-encrypted plaintext that changes, and an encryption context that is ignored.
#[test]
fn a_ciphertext_keeps_its_plaintext_and_its_context() {
    let response = json!({ "PrivateKeyCiphertextBlob": "c1", "PrivateKeyPlaintext": "p" });
    let pair = call(1, "GenerateDataKeyPair", json!({}), response);
    let moved = json!({ "KeyId": arn("k1"), "CiphertextBlob": "c2" });
    let moved = succeeded((3, 4), "ReEncrypt", json!({ "CiphertextBlob": "c1" }), moved);
    let decrypt = |blob, text| call(5, "Decrypt", json!({ "CiphertextBlob": blob }), json!({ "Plaintext": text }));

    for blob in ["c1", "c2"] {
        assert_eq!(verdict("decryptable", &[&pair, &moved, &decrypt(blob, "p")]), CheckVerdict::True);
        assert_eq!(verdict("decryptable", &[&pair, &moved, &decrypt(blob, "q")]), CheckVerdict::False);
    }

    let mut with_context = decrypt("c1", "p");
    with_context.input["EncryptionContext"] = json!({ "a": "b" });
    assert_eq!(verdict("decryptable", &[&pair, &with_context]), CheckVerdict::False);
}
