//! Backup files, and clusters that are restored with other nodes.

use std::process::Output;

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::{self, HERE, THERE};
use keyrum_tests::{Cluster, Shape, wait};

fn shape(nodes: u64) -> Shape {
    Shape {
        regions: vec![(HERE, nodes), (THERE, nodes)],
        ..Shape::one_region(nodes)
    }
}

#[track_caller]
fn fails_with(output: &Output, part: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && error.contains(part),
        "{output:?}"
    );
}

/// Catches a damaged or wrongly decrypted backup that leaves files behind, secrets in an encrypted one, and a restored
/// cluster that lacks a key, cannot replicate, or does not survive a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_verified_and_restored_on_other_nodes() {
    let mut original = Cluster::up(&shape(1)).await;
    let kms = sdk::client(original.endpoint(), HERE, "test");
    let key = sdk::family(&kms, THERE).await;
    let sealed = kms
        .encrypt()
        .key_id(&key)
        .plaintext(Blob::new("x"))
        .send()
        .await;
    let sealed = sealed.unwrap().ciphertext_blob.unwrap();
    let path = |name: &str| original.folder().join(name).to_str().unwrap().to_owned();
    let [file, damaged, directory, passphrase, wrong] =
        ["file", "damaged", "directory", "passphrase", "wrong"].map(path);
    std::fs::write(&passphrase, "\u{feff}twelve or more characters\r\n").unwrap();
    std::fs::write(&wrong, "another long passphrase").unwrap();
    original
        .command(&["copy", "--to", &file, "--passphrase-file", &passphrase])
        .await;
    original.stop().await;
    original.command(&["copy", "--to", &directory]).await;
    let mut bytes = std::fs::read(&file).unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains("keyrum-domain-key"));
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes).unwrap();

    for backup in [&file, &directory] {
        let mut restored = Cluster::prepare(&shape(3));
        let config = restored.config().to_str().unwrap().to_owned();
        let restore = async |backup: &str, passphrase: &str| {
            restored
                .try_command(&[
                    "restore",
                    backup,
                    "--config",
                    &config,
                    "--passphrase-file",
                    passphrase,
                ])
                .await
        };
        fails_with(&restore(&damaged, &passphrase).await, "damaged");
        fails_with(&restore(&file, &wrong).await, "the passphrase is wrong");
        assert!(!restored.data().exists());
        let output = restore(backup, &passphrase).await;
        assert!(output.status.success(), "{output:?}");
        fails_with(&restore(backup, &passphrase).await, "is not empty");
        for _ in 0..2 {
            restored.start().await;
            let there = sdk::client(restored.endpoint(), THERE, "test");
            let decrypts = async || {
                there
                    .decrypt()
                    .ciphertext_blob(sealed.clone())
                    .send()
                    .await
                    .is_ok()
            };
            wait::until_true("the replica", wait::LONG, decrypts).await;
            sdk::family(&there, HERE).await;
            restored.settled().await;
            assert_eq!(restored.agree().await.len(), 6);
            restored.stop().await;
        }
    }
}
