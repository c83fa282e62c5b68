//! Tests key material that is passed in a tag, recent additions to the KMS API, and the replay of a log that an earlier
//! release wrote under different rules.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_prerequisites::Prerequisite;
use keyrum_tests::Dev;
use serde_json::{Value, json};

use super::{DEFAULT_REGION, call, call_ok, small_cluster};

fn decode_base64(value: &Value) -> Vec<u8> {
    STANDARD.decode(value.as_str().unwrap()).unwrap()
}

/// Catches a private key in the `_custom_key_material_` tag that is rejected as too long for a tag, is not used, or
/// appears in an error.
#[tokio::test]
async fn the_material_tag_accepts_long_keys_and_origin_external() {
    let dev = small_cluster(&[]).await;
    let rsa = KeyPair::generate(KeySize::Rsa2048).unwrap();
    let rsa_der: Pkcs8V1Der<'_> = rsa.as_der().unwrap();
    let p521 = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_ASN1_SIGNING).unwrap();
    let p521_der = p521.to_pkcs8v1().unwrap();
    for (spec, algorithm, private, public) in [
        ("RSA_2048", "RSASSA_PSS_SHA_256", rsa_der.as_ref(), rsa.public_key().as_ref()),
        ("ECC_NIST_P521", "ECDSA_SHA_512", p521_der.as_ref(), p521.public_key().as_ref()),
    ] {
        let private = STANDARD.encode(private);
        let tags = json!([{ "TagKey": "_custom_key_material_", "TagValue": private }]);
        let create =
            |spec, origin| json!({ "KeySpec": spec, "KeyUsage": "SIGN_VERIFY", "Origin": origin, "Tags": tags });
        for origin in ["AWS_KMS", "EXTERNAL"] {
            let created = call_ok(&dev, DEFAULT_REGION, "CreateKey", create(spec, origin)).await;
            let key = json!({ "KeyId": created["KeyMetadata"]["KeyId"] });
            assert_eq!(call_ok(&dev, DEFAULT_REGION, "DescribeKey", key.clone()).await, created);
            let response = call_ok(&dev, DEFAULT_REGION, "GetPublicKey", key.clone()).await;
            assert!(decode_base64(&response["PublicKey"]).ends_with(public));
            let sign = json!({ "KeyId": key["KeyId"], "Message": "eA==", "SigningAlgorithm": algorithm });
            call_ok(&dev, DEFAULT_REGION, "Sign", sign).await;

            // The tag is rejected for another key spec, without echoing the private key. An existing key drops it.
            let error = call(&dev, DEFAULT_REGION, "CreateKey", create("RSA_4096", origin)).await;
            assert!(error.status == 400 && !error.text().contains(&private[..20]), "{}", error.text());
            let tagged =
                call(&dev, DEFAULT_REGION, "TagResource", json!({ "KeyId": key["KeyId"], "Tags": tags })).await;
            assert_eq!((tagged.status.as_u16(), tagged.text().contains(&private[..20])), (200, false));
            assert_eq!(call_ok(&dev, DEFAULT_REGION, "ListResourceTags", key).await["Tags"], json!([]));
        }
    }
}

/// Catches a `PRE_HASH` message or an ML-DSA data key pair that is rejected although the current service model allows
/// it. Also catches ML-DSA data key pairs in a China Region.
#[tokio::test]
async fn prehashes_are_signed_and_ml_dsa_pairs_are_generated() {
    let dev = small_cluster(&[]).await;
    let create = json!({ "KeySpec": "ECC_NIST_EDWARDS25519", "KeyUsage": "SIGN_VERIFY" });
    let key = call_ok(&dev, DEFAULT_REGION, "CreateKey", create).await["KeyMetadata"]["KeyId"].clone();
    let hash = ring::digest::digest(&ring::digest::SHA512, b"message");
    let mut signatures = Vec::new();
    for (kind, message) in [("RAW", &b"message"[..]), ("PRE_HASH", hash.as_ref())] {
        let sign = json!({
            "KeyId": key, "Message": STANDARD.encode(message), "MessageType": kind,
            "SigningAlgorithm": "ED25519_PH_SHA_512",
        });
        signatures.push(call_ok(&dev, DEFAULT_REGION, "Sign", sign).await["Signature"].clone());
    }
    assert_eq!(signatures[0], signatures[1]);

    for spec in ["ML_DSA_44", "ML_DSA_65", "ML_DSA_87"] {
        let generate = async |region| {
            let key = call_ok(&dev, region, "CreateKey", json!({})).await;
            let body = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "KeyPairSpec": spec });
            call(&dev, region, "GenerateDataKeyPair", body).await.json()
        };
        assert_eq!(generate("cn-north-1").await["__type"], "UnsupportedOperationException");
        let pair = generate(DEFAULT_REGION).await;
        // The private key is a 32-byte seed in 22 bytes of PKCS #8 framing. A KMS key that is created from it must
        // have the same public key.
        assert_eq!(decode_base64(&pair["PrivateKeyPlaintext"]).len(), 54);
        let tags = json!([{ "TagKey": "_custom_key_material_", "TagValue": pair["PrivateKeyPlaintext"] }]);
        let key = call_ok(
            &dev,
            DEFAULT_REGION,
            "CreateKey",
            json!({ "KeySpec": spec, "KeyUsage": "SIGN_VERIFY", "Tags": tags }),
        )
        .await;
        let public =
            call_ok(&dev, DEFAULT_REGION, "GetPublicKey", json!({ "KeyId": key["KeyMetadata"]["KeyId"] })).await;
        assert_eq!(public["PublicKey"], pair["PublicKey"]);
    }
}

/// Catches a key that is lost or unusable after an upgrade, because an earlier release accepted it under rules that the
/// current binary has corrected.
#[tokio::test]
async fn a_released_log_replays_under_its_own_rules() {
    // This is the last release with the earlier rules. It is built only for x86-64.
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/released/fe3944d/keyrum.xz");
    if !archive.exists() || !cfg!(target_arch = "x86_64") {
        return Prerequisite::Released.skip();
    }
    let binaries = tempfile::tempdir().unwrap();
    let released = binaries.path().join("keyrum");
    fs::copy(archive, released.with_extension("xz")).unwrap();
    let mut xz = Command::new("xz");
    xz.arg("--decompress").arg(released.with_extension("xz"));
    assert!(xz.status().unwrap().success());
    fs::set_permissions(&released, Permissions::from_mode(0o700)).unwrap();
    // The rules have changed in two ways. The second Region's ARNs now have their own partition, and the condition key
    // in this policy is now rejected.
    let dir = tempfile::tempdir().unwrap();
    let regions = [(DEFAULT_REGION, "arn:aws:"), ("us-isof-east-1", "arn:aws-iso-f:")];
    let args = ["--data", dir.path().to_str().unwrap(), "--regions", "us-east-1,us-isof-east-1"];
    let root = json!({ "AWS": "arn:aws:iam::000000000000:root" });
    let policy = json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Principal": root, "Action": "kms:*", "Resource": "*" },
        { "Effect": "Deny", "Principal": root, "Action": "kms:Encrypt", "Resource": "*",
          "Condition": { "StringEquals": { "aws:ResourceTag/env": "prod" } } },
    ] });
    let create = json!({ "Policy": policy.to_string() });
    let dev = Dev::start_binary(&released, &args).await;
    let mut ciphertexts = Vec::new();
    for (region, _) in regions {
        let key = call_ok(&dev, region, "CreateKey", create.clone()).await;
        let encrypt = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "Plaintext": "eA==" });
        ciphertexts.push(call_ok(&dev, region, "Encrypt", encrypt).await["CiphertextBlob"].clone());
    }
    drop(dev);

    // The current binary still decrypts with both keys, but rejects the policy for a new key.
    let dev = Dev::start(&args).await;
    for ((region, prefix), ciphertext) in regions.into_iter().zip(ciphertexts) {
        let decrypted = call_ok(&dev, region, "Decrypt", json!({ "CiphertextBlob": ciphertext })).await;
        assert!(decrypted["KeyId"].as_str().unwrap().starts_with(prefix), "{decrypted}");
    }
    assert_eq!(
        call(&dev, DEFAULT_REGION, "CreateKey", create).await.json()["__type"],
        "MalformedPolicyDocumentException"
    );
    // The released log's history must be searchable, and replaying it must produce the same state.
    for (subcommand, expected) in
        [("show --region us-east-1 --operation CreateKey", "KeyCreated"), ("verify", "compared the whole state")]
    {
        let data_flag = &args[..2];
        let mut command = Command::new(keyrum_tests::keyrum());
        let output = command.arg("log").args(subcommand.split(' ')).args(data_flag).output().unwrap();
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}
