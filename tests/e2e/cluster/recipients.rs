//! Tests requests with a `Recipient` attestation document on a cluster of processes.

use aws_lc_rs::rsa::KeySize;
use aws_sdk_kms::primitives::Blob;
use keyrum_tests::attestation::{Enclave, Hypervisor};
use keyrum_tests::recipients::{attested_now, recipient};
use keyrum_tests::{Cluster, ClusterSpec};

/// Catches a node that does not trust the topology file's attestation root, before or after a restart, and a cluster
/// that starts although that root's file is missing or invalid.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_attested_enclaves() {
    let mut cluster = Cluster::prepare(&ClusterSpec::one_region(3));
    let root = cluster.dir().join("root.pem");
    let spec = ClusterSpec {
        extra_config: format!("attestation_root = {:?}", root.to_str().unwrap()),
        ..ClusterSpec::one_region(3)
    };
    cluster.set_spec(&spec);
    // The cluster does not start while the root certificate's file is missing or invalid.
    let error = cluster.try_start().await.unwrap_err();
    assert!(error.contains(root.to_str().unwrap()), "{error}");
    let hypervisor = Hypervisor::generate();
    std::fs::write(&root, "no certificate").unwrap();
    let error = cluster.try_start().await.unwrap_err();
    assert!(error.contains("the file contains no certificate"), "{error}");

    std::fs::write(&root, &hypervisor.root_pem).unwrap();
    cluster.start().await;
    let enclave = Enclave::new(KeySize::Rsa2048);
    let clients = cluster.clients("recipients");
    let key = clients[0].create_key().send().await.unwrap();
    let key = key.key_metadata.unwrap().key_id;
    let call = clients[0].encrypt().key_id(key);
    let ciphertext = call.plaintext(Blob::new("secret")).send().await.unwrap();
    let ciphertext = ciphertext.ciphertext_blob.unwrap();
    // Every node returns the plaintext encrypted for the enclave only.
    for restarted in [false, true] {
        if restarted {
            cluster.stop().await;
            cluster.start().await;
        }
        let clients = cluster.clients("recipients");
        assert_eq!(clients.len(), 4, "the endpoint and each node");
        for kms in clients {
            let document = attested_now(&hypervisor, &enclave);
            let call = kms.decrypt().ciphertext_blob(ciphertext.clone());
            let call = call.recipient(recipient(&document));
            let decrypted = call.send().await.unwrap();
            assert_eq!(decrypted.plaintext, None);
            let for_recipient = decrypted.ciphertext_for_recipient.unwrap();
            assert_eq!(enclave.decrypt(for_recipient.as_ref()), b"secret");
        }
    }
}
