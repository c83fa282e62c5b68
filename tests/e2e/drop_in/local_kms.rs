//! Tests compatibility with local-kms: its port, environment variables, seed files and ciphertext format.

use keyrum_tests::http::RawRequest;
use keyrum_tests::{Dev, wait};
use serde_json::json;

use super::{DEFAULT_REGION, call, call_ok, small_cluster, unsigned_request, write_file};

const KEY_ID: &str = "11111111-2222-4333-8444-555555555555";

/// A ciphertext in local-kms's format: `hello` with the encryption context team=red, under the first backing key of
/// `SEED`, in account 111122223333.
const CIPHERTEXT: &str = "S2Fybjphd3M6a21zOnVzLWVhc3QtMToxMTExMjIyMjMzMzM6a2V5LzExMTExMTExLTIyMjItNDMzMy04NDQ0LTU1\
                          NTU1NTU1NTU1NQAAAAAAAAAAAAAAAAAAAABm2dmy2rgKeUqcJAsyHmbcWaJn5yQ=";

const SEED: &str = "\
Keys:
  Symmetric:
    Aes:
      - Metadata:
          KeyId: 11111111-2222-4333-8444-555555555555
        BackingKeys:
          - 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f
          - ff0102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f
Aliases:
  - AliasName: shop/dev
    TargetKeyId: 11111111-2222-4333-8444-555555555555
  - AliasName: alias/shop
    TargetKeyId: 11111111-2222-4333-8444-555555555555
";

/// Catches a local-kms port that takes the Region or account from the signature, and local-kms variables that affect
/// the main port.
#[tokio::test]
async fn the_port_serves_one_region_and_account() {
    let dir = tempfile::tempdir().unwrap();
    let variables = [("SEED_PATH", write_file(&dir, "seed.yaml", SEED)), ("KMS_REGION", "ca-central-1".to_owned())];
    let variables = variables.map(|(name, value)| (name.to_owned(), value));
    let dev = Dev::start_with(&variables, &["--ephemeral", "--nodes", "1", "--local-kms-port", "0"]).await;
    let url = wait::until("log line with the local-kms address", wait::LONG, async || {
        let output = dev.output();
        let (addr, _) = output.split_once("Local KMS started on ")?.1.split_once('\n')?;
        Some(format!("http://{addr}"))
    });
    let url = url.await;
    assert!(dev.output().contains("line 10: skipped the alias shop/dev"), "{}", dev.output());
    assert_eq!(unsigned_request("GET", "/", "").send(&url).await.unwrap().status, 405);
    // The Region and account are the same, whatever the signature claims.
    let describe = RawRequest::kms("DescribeKey", r#"{"KeyId":"alias/shop"}"#);
    for request in [
        describe.clone(),
        describe.clone().with_dummy_signature("444455556666", "us-west-2"),
        describe.clone().with_dummy_signature("test", "None"),
        describe.header("authorization", "nonsense"),
    ] {
        let arn = format!("arn:aws:kms:ca-central-1:111122223333:key/{KEY_ID}");
        assert_eq!(request.send(&url).await.unwrap().json()["KeyMetadata"]["Arn"], arn);
    }
    // The main port keeps its own defaults.
    let created = RawRequest::kms("CreateKey", "{}").send(&dev.ready.endpoint).await.unwrap().text();
    assert!(created.contains("arn:aws:kms:us-east-1:000000000000:key/"), "{created}");
}

/// Catches a stored local-kms ciphertext that cannot be decrypted, or that is decrypted regardless of the encryption
/// context or the key's state. Also catches a new ciphertext that is written in local-kms's format.
#[tokio::test]
async fn local_kms_ciphertexts_are_read_but_never_written() {
    let dir = tempfile::tempdir().unwrap();
    let dev = small_cluster(&["--seed-file", &write_file(&dir, "seed.yaml", SEED)]).await;
    let decrypt = |team: &str| json!({ "CiphertextBlob": CIPHERTEXT, "EncryptionContext": { "team": team } });
    assert_eq!(call_ok(&dev, DEFAULT_REGION, "Decrypt", decrypt("red")).await["Plaintext"], "aGVsbG8=");
    call(&dev, DEFAULT_REGION, "Decrypt", decrypt("blue")).await.assert_api_error(
        400,
        "InvalidCiphertextException",
        "",
    );
    // ReEncrypt writes the format of AWS KMS, whose Base64 starts with `AQICAH`.
    let reencrypt = json!({
        "CiphertextBlob": CIPHERTEXT, "SourceEncryptionContext": { "team": "red" }, "DestinationKeyId": KEY_ID,
    });
    let reencrypt = call_ok(&dev, DEFAULT_REGION, "ReEncrypt", reencrypt).await;
    assert!(reencrypt["CiphertextBlob"].as_str().unwrap().starts_with("AQICAH"));
    call_ok(&dev, DEFAULT_REGION, "DisableKey", json!({ "KeyId": KEY_ID })).await;
    assert_eq!(call(&dev, DEFAULT_REGION, "Decrypt", decrypt("red")).await.json()["__type"], "DisabledException");

    // A key with the same ID but different material must not decrypt the ciphertext.
    let tags = json!([{ "TagKey": "_custom_id_", "TagValue": KEY_ID }]);
    call_ok(&dev, "eu-west-1", "CreateKey", json!({ "Tags": tags })).await;
    call(&dev, "eu-west-1", "Decrypt", decrypt("red")).await.assert_api_error(400, "InvalidCiphertextException", "");
}
