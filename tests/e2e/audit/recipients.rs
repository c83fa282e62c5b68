//! Tests the audit records of requests with a `Recipient`, whose responses only an enclave can decrypt.

use aws_lc_rs::rsa::KeySize;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_tests::attestation::{Enclave, Hypervisor};
use keyrum_tests::recipients::{attested_now, root_file};
use keyrum_tests::{Dev, wait};
use serde_json::{Value, json};

use crate::audit::all_operations::SecretTrackingClient;
use crate::audit::trail::read_records;

/// Catches a record that does not identify the calling enclave by every platform configuration register (PCR) of its
/// attestation document.
#[tokio::test(flavor = "multi_thread")]
async fn records_identify_an_enclave_by_its_pcrs() {
    let dir = tempfile::tempdir().unwrap();
    let (hypervisor, enclave) = (Hypervisor::generate(), Enclave::new(KeySize::Rsa2048));
    let root = root_file(&hypervisor);
    let [audit_dir, root] = [dir.path(), root.path()].map(|path| path.to_str().unwrap());
    let args = ["--ephemeral", "--nodes", "1", "--audit", audit_dir];
    let args = [&args[..], &["--attestation-root", root]].concat();
    let dev = Dev::start(&args).await;
    let document = STANDARD.encode(attested_now(&hypervisor, &enclave));
    let recipient = json!({
        "KeyEncryptionAlgorithm": "RSAES_OAEP_SHA_256", "AttestationDocument": document,
    });
    let body = json!({ "NumberOfBytes": 8, "Recipient": recipient });
    let mut client = SecretTrackingClient::new(&dev.ready.endpoint);
    client.call("GenerateRandom", body).await;
    let find_recipient = async || {
        let records = read_records(dir.path()).into_iter();
        let recorded = records.map(|record| record["additionalEventData"]["recipient"].clone());
        recorded.into_iter().find(Value::is_object)
    };
    wait::until_true("a record with a recipient", wait::SHORT, async || find_recipient().await.is_some()).await;
    let recorded = find_recipient().await.unwrap();
    // The test's attestation document has 16 PCRs. Every byte of a PCR equals that PCR's index. PCR 0 is recorded as
    // the image digest.
    let register = |index: u8| Value::from(STANDARD.encode([index; 48]));
    assert_eq!(recorded["attestationDocumentEnclaveImageDigest"], register(0));
    for index in 1..16 {
        let name = format!("attestationDocumentEnclavePCR{index}");
        assert_eq!(recorded[&name], register(index), "{name}");
    }
    assert!(recorded["attestationDocumentModuleId"].is_string(), "{recorded}");
    // The record has no fields besides the 16 PCRs and the module ID.
    assert_eq!(recorded.as_object().unwrap().len(), 17);
}
