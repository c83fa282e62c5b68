//! Seed files: keys and aliases that `keyrum dev --seed-file FILE` creates at startup.

use std::path::Path;
use std::process::{Command, Output};

use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeyState, MultiRegionKeyType, OriginType, SigningAlgorithmSpec};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, client};
use keyrum_tests::{Dev, keyrum, wait};

use crate::api::clock::advance_clock;

const AES_KEY_ID: &str = "bc436485-5092-42b8-92a3-0aa8b93536dc";
const ECC_KEY_ID: &str = "800d5768-3fd7-4edd-a4b8-4c81c3e4c147";
const EXTERNAL_KEY_ID: &str = "5d05267f-bb87-4d0b-8594-295a4371d414";
const MULTI_REGION_KEY_ID: &str = "mrk-1234abcd12ab34cd56ef1234567890ab";
const ACCOUNT: &str = "000000000000";

/// Returns a seed file in Keyrum's format, in which `material` is the current material of the AES key, in hexadecimal.
fn seed_file(material: &str) -> String {
    format!(
        "keys:
  - id: {AES_KEY_ID}
    aliases: [alias/seeded]
    description: from a file
    tags: {{team: tests}}
    material:
      - hex: {one}
      - hex: {material}
    rotation: {{next: 2999-01-01T00:00:00Z}}
  - id: {MULTI_REGION_KEY_ID}
    replicas: [{SECOND_REGION}]
  - id: {EXTERNAL_KEY_ID}
    region: {SECOND_REGION}
    account: \"111122223333\"
    origin: EXTERNAL
",
        one = "01".repeat(32)
    )
}

/// A seed file in the format of local-kms, another KMS emulator.
const LOCAL_KMS_SEED_FILE: &str = "Keys:
  Symmetric:
    Aes:
      - Metadata:
          KeyId: bc436485-5092-42b8-92a3-0aa8b93536dc
        BackingKeys:
          - 34743777217A25432A46294A404E635266556A586E3272357538782F413F4428
          - 614E645267556B58703273357638792F423F4528472B4B6250655368566D5971
      - Metadata:
          KeyId: 5d05267f-bb87-4d0b-8594-295a4371d414
          Origin: EXTERNAL
  Asymmetric:
    Ecc:
      - Metadata:
          KeyId: 800d5768-3fd7-4edd-a4b8-4c81c3e4c147
          KeyUsage: SIGN_VERIFY
          Description: ECC key with curve secp256r1
        PrivateKeyPem: |
          -----BEGIN EC PRIVATE KEY-----
          MHcCAQEEIMnOrUrXr8rwne7d8f01cfwmpS/w+K7jcyWmmeLDgWKaoAoGCCqGSM49
          AwEHoUQDQgAEYNMBBZ3h1ipuph1iO5k+yLvTs94UN71quXN3f0P/tprs2Fp2FEas
          M7m7XZ2xlDK3wcEAs1QEIoQjjwnhcptQ6A==
          -----END EC PRIVATE KEY-----

Aliases:
  - AliasName: alias/testing
    TargetKeyId: bc436485-5092-42b8-92a3-0aa8b93536dc
";

async fn start(data: &Path, seed: &Path) -> Dev {
    let [data, seed] = [data, seed].map(|path| path.to_str().unwrap());
    Dev::start(&["--nodes", "1", "--data", data, "--seed-file", seed]).await
}

/// Stops `keyrum dev` with SIGINT, as Ctrl-C does, and waits for it to exit.
pub(super) async fn stop(mut dev: Dev) {
    let pid = dev.pid().to_string();
    let sent = Command::new("kill").args(["-INT", &pid]).status().unwrap();
    assert!(sent.success());
    let has_exited = async || dev.child().try_wait().unwrap().is_some();
    wait::until_true("exit of keyrum dev", wait::LONG, has_exited).await;
}

/// Runs `keyrum dev` with a seed file that must prevent it from starting, and returns its output.
fn start_expecting_failure(data: &Path, seed: &Path) -> Output {
    let mut command = Command::new(keyrum());
    command.args(["dev", "--port", "0", "--nodes", "1", "--data"]);
    command.arg(data).arg("--seed-file").arg(seed).output().unwrap()
}

/// Catches a seeded key that is missing at startup, recreated by a restart or lost in a reset. Also catches a conflict
/// between the file and the existing keys that goes unnoticed or changes the cluster.
#[tokio::test]
async fn seeded_keys_exist_from_startup() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("seed.yaml"));
    let material = "02".repeat(32);
    std::fs::write(&file, seed_file(&material)).unwrap();
    let dev = start(&data, &file).await;
    let kms = client(&dev.ready.endpoint, FIRST_REGION, ACCOUNT);
    // All keys of the file exist as soon as the cluster is ready.
    let described = kms.describe_key().key_id("alias/seeded").send().await;
    let key = described.unwrap().key_metadata.unwrap();
    assert_eq!((key.key_id(), key.description()), (AES_KEY_ID, Some("from a file")));
    let tags = kms.list_resource_tags().key_id(AES_KEY_ID).send().await.unwrap();
    assert_eq!(tags.tags()[0].tag_value(), "tests");
    let rotations = kms.list_key_rotations().key_id(AES_KEY_ID).send().await.unwrap();
    assert_eq!(rotations.rotations().len(), 1);
    let status = kms.get_key_rotation_status().key_id(AES_KEY_ID).send().await;
    assert!(status.unwrap().key_rotation_enabled());
    let encrypt = kms.encrypt().key_id(AES_KEY_ID).plaintext(Blob::new("secret"));
    let blob = encrypt.send().await.unwrap().ciphertext_blob.unwrap();

    let replica_is_enabled = async |dev: &Dev| {
        let second_region = client(&dev.ready.endpoint, SECOND_REGION, ACCOUNT);
        let described = second_region.describe_key().key_id(MULTI_REGION_KEY_ID).send().await.ok();
        let state = described.and_then(|response| response.key_metadata?.key_state);
        state == Some(KeyState::Enabled)
    };
    assert!(replica_is_enabled(&dev).await, "the seeded replica must already be enabled");
    let other = client(&dev.ready.endpoint, SECOND_REGION, "111122223333");
    let described = other.describe_key().key_id(EXTERNAL_KEY_ID).send().await.unwrap();
    let external = described.key_metadata.unwrap();
    assert_eq!(external.origin(), Some(&OriginType::External));
    assert_eq!(external.key_state(), Some(&KeyState::PendingImport));
    let material_of = async |kms: &aws_sdk_kms::Client, id: &str| {
        let described = kms.describe_key().key_id(id).send().await.unwrap();
        described.key_metadata.unwrap().current_key_material_id
    };
    let (fixed_material, random_material) =
        (material_of(&kms, AES_KEY_ID).await, material_of(&kms, MULTI_REGION_KEY_ID).await);

    // A change made through the API survives a restart, and does not count as a conflict with the file.
    let call = kms.update_key_description().key_id(AES_KEY_ID);
    call.description("changed").send().await.unwrap();
    stop(dev).await;
    let dev = start(&data, &file).await;
    assert!(dev.output().contains("0 created, 3 already existed"), "{}", dev.output());
    let kms = client(&dev.ready.endpoint, FIRST_REGION, ACCOUNT);
    let described = kms.describe_key().key_id(AES_KEY_ID).send().await.unwrap();
    let key = described.key_metadata.unwrap();
    assert_eq!(key.description(), Some("changed"));
    assert_eq!(material_of(&kms, MULTI_REGION_KEY_ID).await, random_material);

    // A reset recreates the keys of the file. A key with fixed material still decrypts its old ciphertexts.
    let reset = RawRequest::keyrum_route("POST", "reset").send(&dev.ready.endpoint).await;
    assert_eq!(reset.unwrap().status, 200);
    assert!(replica_is_enabled(&dev).await, "the seeded replica must already be enabled");
    assert_eq!(material_of(&kms, AES_KEY_ID).await, fixed_material);
    assert_ne!(material_of(&kms, MULTI_REGION_KEY_ID).await, random_material);
    let decrypted = kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
    assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"secret");
    stop(dev).await;

    // A file with different material for an existing key prevents the start. The error does not show the material.
    let changed = seed_file(&"03".repeat(32)) + "  - id: 0579fe9c-129b-490a-adb0-42589ac4a017\n";
    std::fs::write(&file, changed).unwrap();
    let failed = start_expecting_failure(&data, &file);
    let stderr = String::from_utf8_lossy(&failed.stderr);
    let expected = format!(
        "the seed file {}, line 2: key {AES_KEY_ID} already exists in us-east-1, and its key material is different; nothing was changed",
        file.display()
    );
    assert!(!failed.status.success() && stderr.contains(&expected), "{stderr}");
    assert!(!stderr.contains("0303"), "{stderr}");
    std::fs::write(&file, seed_file(&material)).unwrap();
    let dev = start(&data, &file).await;
    let kms = client(&dev.ready.endpoint, FIRST_REGION, ACCOUNT);
    // The conflicting file created nothing.
    let keys = kms.list_keys().send().await.unwrap();
    assert_eq!(keys.keys().len(), 2);
}

/// Catches a second primary key that is seeded although the family (the primary key and its replicas) still exists in
/// another Region. Also catches a startup that fails because a seeded alias was moved.
#[tokio::test]
async fn reseeding_does_not_duplicate_a_moved_primary_key() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("seed.yaml"));
    let text = format!(
        "keys:
  - {{id: {MULTI_REGION_KEY_ID}, replicas: [{{region: {SECOND_REGION}, aliases: [alias/family]}}], aliases: [alias/family]}}
  - {{id: {AES_KEY_ID}, aliases: [alias/moved]}}
"
    );
    std::fs::write(&file, text).unwrap();
    let dev = start(&data, &file).await;
    let clients = |dev: &Dev| [FIRST_REGION, SECOND_REGION].map(|region| client(&dev.ready.endpoint, region, ACCOUNT));
    let describe_family_key = async |kms: &aws_sdk_kms::Client| {
        let described = kms.describe_key().key_id(MULTI_REGION_KEY_ID).send().await;
        described.ok().and_then(|response| response.key_metadata)
    };
    let is_primary = async |kms: &aws_sdk_kms::Client| {
        let key = describe_family_key(kms).await;
        let regions = key.and_then(|key| key.multi_region_configuration);
        regions.is_some_and(|regions| regions.multi_region_key_type == Some(MultiRegionKeyType::Primary))
    };
    let [first_region, second_region] = clients(&dev);
    let encrypt = first_region.encrypt().key_id(MULTI_REGION_KEY_ID).plaintext(Blob::new("secret"));
    let blob = encrypt.send().await.unwrap().ciphertext_blob.unwrap();
    // The replica has the same alias in its Region.
    let failover = second_region.decrypt().key_id("alias/family");
    failover.ciphertext_blob(blob.clone()).send().await.unwrap();
    // Move the primary key to the second Region, and delete the replica that remains in the first.
    let move_primary = first_region.update_primary_region().key_id(MULTI_REGION_KEY_ID);
    move_primary.primary_region(SECOND_REGION).send().await.unwrap();
    wait::until_true("primary key in the second Region", wait::LONG, async || is_primary(&second_region).await).await;
    wait::until("scheduled deletion of the old primary key", wait::LONG, async || {
        let deleted = first_region.schedule_key_deletion().key_id(MULTI_REGION_KEY_ID);
        deleted.pending_window_in_days(7).send().await.ok()
    })
    .await;
    assert!(advance_clock(&dev, "8d").status.success());
    assert!(describe_family_key(&first_region).await.is_none());
    // Point a seeded alias to another key.
    let other = first_region.create_key().send().await.unwrap().key_metadata.unwrap().key_id;
    let alias = first_region.update_alias().alias_name("alias/moved");
    alias.target_key_id(&other).send().await.unwrap();
    stop(dev).await;

    // On restart, the deleted key is seeded again as a replica. Omit `--nodes`, because the data directory records the
    // number of nodes.
    let [dir, seeds] = [&data, &file].map(|path| path.to_str().unwrap());
    let dev = Dev::start(&["--data", dir, "--seed-file", seeds]).await;
    let [first_region, second_region] = clients(&dev);
    let key = describe_family_key(&first_region).await.unwrap();
    assert_eq!(key.key_state, Some(KeyState::Enabled));
    assert!(is_primary(&second_region).await && !is_primary(&first_region).await);
    let decrypted = first_region.decrypt().key_id("alias/family").ciphertext_blob(blob);
    let decrypted = decrypted.send().await.unwrap();
    assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"secret");
    let warning =
        format!("line 3: alias/moved in {FIRST_REGION}\n    the alias points to key {other} instead of {AES_KEY_ID}");
    let output = dev.output();
    assert!(output.contains("1 created, 1 already existed") && output.contains(&warning), "{output}");
}

/// Catches a local-kms seed file that creates different keys than it does in local-kms.
#[tokio::test]
async fn local_kms_seed_files_work() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("seed.yaml");
    std::fs::write(&file, LOCAL_KMS_SEED_FILE).unwrap();
    let mut blobs = Vec::new();
    // A second cluster gets identical keys, so it decrypts the first cluster's ciphertext.
    for cluster_name in ["one", "two"] {
        let dev = start(&dir.path().join(cluster_name), &file).await;
        let kms = client(&dev.ready.endpoint, FIRST_REGION, ACCOUNT);
        let encrypt = kms.encrypt().key_id("alias/testing");
        let encrypt = encrypt.plaintext(Blob::new("secret")).send().await.unwrap();
        blobs.push(encrypt.ciphertext_blob.unwrap());
        for blob in &blobs {
            let decrypted = kms.decrypt().key_id(AES_KEY_ID).ciphertext_blob(blob.clone());
            let decrypted = decrypted.send().await.unwrap();
            assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"secret");
        }
        let sign = kms.sign().key_id(ECC_KEY_ID).message(Blob::new("message"));
        let sign = sign.signing_algorithm(SigningAlgorithmSpec::EcdsaSha256);
        sign.send().await.unwrap();
        let described = kms.describe_key().key_id(EXTERNAL_KEY_ID).send().await.unwrap();
        let state = described.key_metadata.unwrap().key_state;
        assert_eq!(state, Some(KeyState::PendingImport));
    }
}

/// Catches a missing or invalid seed file that still starts a cluster or creates a data directory.
#[tokio::test]
async fn an_invalid_seed_file_starts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("seed.yaml"));
    let absent = start_expecting_failure(&data, &file);
    let stderr = String::from_utf8_lossy(&absent.stderr);
    assert!(stderr.contains("cannot read the seed file"), "{stderr}");
    std::fs::write(&file, format!("keys:\n  - id: {AES_KEY_ID}\n    material: [{{hex: 00}}]\n")).unwrap();
    let invalid = start_expecting_failure(&data, &file);
    let stderr = String::from_utf8_lossy(&invalid.stderr);
    let expected = format!(
        "the seed file {}, line 2: key {AES_KEY_ID}: the field `material` is not valid material for a SYMMETRIC_DEFAULT key, which needs 32 bytes; nothing was started. Correct the file and start again",
        file.display()
    );
    assert!(stderr.contains(&expected), "{stderr}");
    assert!(!data.exists());
}

/// Catches an edit of a list of keys that is ignored or not reported, and an alias or replica that needs the
/// root user in its key's policy.
#[tokio::test]
async fn an_edited_key_is_updated() {
    let dir = tempfile::tempdir().unwrap();
    let [data, file] = ["data", "seed.yaml"].map(|name| dir.path().join(name).display().to_string());
    let mut outputs = Vec::new();
    for (action, tag) in [("kms:Encrypt", "a"), ("kms:Encrypt", "a"), ("kms:Decrypt", "b")] {
        let policy =
            format!(r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"{action}","Resource":"*"}}}}"#);
        let key = format!("id: {MULTI_REGION_KEY_ID}, policy: '{policy}', tags: {{{tag}: x}}, aliases: [alias/a]");
        std::fs::write(&file, format!("keys: [{{{key}, replicas: [{SECOND_REGION}]}}]")).unwrap();

        let dev = Dev::start(&["--nodes=1", "--data", &data, "--seed-file", &file]).await;
        let kms = client(&dev.ready.endpoint, FIRST_REGION, ACCOUNT);
        let encrypted = kms.encrypt().key_id("alias/a").plaintext(Blob::new("secret")).send().await;
        assert_eq!(encrypted.is_ok(), action == "kms:Encrypt");
        outputs.push(dev.output());
        stop(dev).await;
    }

    assert!(!outputs[1].contains("differ"), "{}", outputs[1]);
    for expected in
        ["in eu-west-1\n    the key policy differs", "tag a is no longer in the seed file", "tag b is only in"]
    {
        assert!(outputs[2].contains(expected), "{expected}: {}", outputs[2]);
    }
}
