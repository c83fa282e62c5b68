//! A CloudHSM key store backed by a real PKCS#11 module, SoftHSM.

use std::process::Command;

use keyrum_tests::{SoftHsm, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Fixture, blob};

const CLUSTER: &str = "cluster-abcdefghijk";

/// Returns the ID of the child process in which the node runs the PKCS#11 module.
fn module_process(fixture: &Fixture) -> Option<Pid> {
    let parent = fixture.dev.pid().to_string();
    let output = Command::new("pgrep").args(["-P", &parent, "-f", "hsm-module"]).output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    Pid::from_raw(output.trim().parse().ok()?)
}

/// Catches a PKCS#11 module that does not work as a key store or is not restarted after a crash, and deleted keys that
/// stay in the module.
#[tokio::test(flavor = "multi_thread")]
async fn a_pkcs11_module_works_as_a_key_store() {
    // Skip the test if SoftHSM is not installed.
    let Some(hsm) = SoftHsm::new("kmsPswd") else {
        return;
    };
    let data = tempfile::tempdir().unwrap();
    let library = hsm.library.display().to_string();
    let cluster = format!("{CLUSTER}=cluster");
    let args = ["--nodes", "1", "--regions", "us-east-1", "--hsm-library", &library, "--hsm-cluster", &cluster];
    let fixture = Fixture::start_on(data, &[hsm.env()], &args).await;
    let store = fixture.create_store(fixture.cluster_store_request("module", CLUSTER)).await;
    // The first connection changes the password, so the second one must use the new password.
    fixture.connect(&store).await;
    fixture.disconnect(&store).await;
    fixture.connect(&store).await;
    let request = json!({ "Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": store });
    let created = fixture.ok("CreateKey", request).await;
    let key = &created["KeyMetadata"]["KeyId"];
    assert_eq!(hsm.key_count(), 1);

    // The module encrypts, decrypts and generates random bytes. Decryption requires the encryption context.
    let context = json!({ "a": "b" });
    let encrypt = json!({ "KeyId": key, "Plaintext": blob("hello"), "EncryptionContext": context });
    let ciphertext = fixture.ok("Encrypt", encrypt).await["CiphertextBlob"].clone();
    let decrypt = json!({ "CiphertextBlob": ciphertext, "EncryptionContext": context });
    let assert_decrypts = async || {
        assert_eq!(fixture.ok("Decrypt", decrypt.clone()).await["Plaintext"], blob("hello"));
    };
    assert_decrypts().await;
    let error = fixture.error("Decrypt", json!({ "CiphertextBlob": ciphertext })).await;
    assert_eq!(error, "InvalidCiphertextException");
    let data_key = fixture.ok("GenerateDataKey", json!({ "KeyId": key, "KeySpec": "AES_256" })).await;
    let decrypted = fixture.ok("Decrypt", json!({ "CiphertextBlob": data_key["CiphertextBlob"] })).await;
    assert_eq!(decrypted["Plaintext"], data_key["Plaintext"]);
    let random = json!({ "NumberOfBytes": 32, "CustomKeyStoreId": store });
    let generate_random = async || -> Value { fixture.ok("GenerateRandom", random.clone()).await["Plaintext"].clone() };
    assert_ne!(generate_random().await, generate_random().await);

    // After the module's process crashes, the node starts a new one.
    let crashed = module_process(&fixture).unwrap();
    kill_process(crashed, Signal::ABORT).unwrap();
    wait::until_true("exit of the module's process", wait::LONG, async || module_process(&fixture) != Some(crashed))
        .await;
    assert_decrypts().await;
    assert_ne!(module_process(&fixture), None);

    fixture.delete_key(key).await;
    wait::until_true("module without keys", wait::LONG, async || hsm.key_count() == 0).await;
}
