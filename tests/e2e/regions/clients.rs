//! Helpers for the multi-Region tests: a KMS client for each Region, and operations on a family (a primary key and its
//! replicas).

use std::collections::BTreeMap;

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeyMetadata, KeyState, MultiRegionKeyType};
use keyrum_tests::{Dev, keyrum, sdk, wait};

/// The Regions of these tests. Primary keys are created in the first.
pub(crate) const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "us-west-2"];

/// One KMS client for each Region, all for the same account.
pub(crate) struct RegionClients {
    clients: BTreeMap<&'static str, Client>,
}

impl RegionClients {
    /// Creates the clients for `endpoint`, with an account that is derived from the name `test`.
    pub(crate) fn new(endpoint: &str, test: &str) -> Self {
        let account = sdk::account_of(test);
        let client = |region| (region, sdk::client(endpoint, region, &account));
        Self { clients: REGIONS.map(client).into() }
    }

    pub(crate) fn kms(&self, region: &str) -> &Client {
        &self.clients[region]
    }

    /// Creates a multi-Region primary key in the first Region, and returns its key ID.
    pub(crate) async fn create_primary(&self) -> String {
        let call = self.kms(REGIONS[0]).create_key().multi_region(true);
        let created = call.send().await.expect("CreateKey succeeds");
        created.key_metadata.expect("CreateKey returns metadata").key_id
    }

    pub(crate) async fn replicate(&self, key: &str, from: &str, to: &str) {
        let call = self.kms(from).replicate_key().key_id(key);
        let call = call.replica_region(to);
        call.send().await.expect("ReplicateKey succeeds");
    }

    /// Returns a key's metadata in `region`, or `None` if DescribeKey fails.
    pub(crate) async fn try_describe(&self, region: &str, key: &str) -> Option<KeyMetadata> {
        let call = self.kms(region).describe_key().key_id(key);
        call.send().await.ok()?.key_metadata
    }

    pub(crate) async fn describe(&self, region: &str, key: &str) -> KeyMetadata {
        let metadata = self.try_describe(region, key).await;
        metadata.unwrap_or_else(|| panic!("{key} is not in {region}"))
    }

    pub(crate) async fn wait_for_state(&self, region: &str, key: &str, state: KeyState) -> KeyMetadata {
        let what = format!("{state} in {region}");
        wait::until(&what, wait::LONG, async || {
            let metadata = self.try_describe(region, key).await?;
            (metadata.key_state.as_ref() == Some(&state)).then_some(metadata)
        })
        .await
    }

    /// Waits until the key is Enabled in every Region of `members`, and each reports `primary` as the primary's Region
    /// and the other members as replicas.
    pub(crate) async fn wait_for_family(&self, key: &str, primary: &str, members: &[&str]) {
        let mut replicas: Vec<_> = members.iter().filter(|m| **m != primary).collect();
        replicas.sort();
        for member in members {
            let what = format!("family of {primary} in {member}");
            wait::until_true(&what, wait::LONG, async || {
                let Some(metadata) = self.try_describe(member, key).await else {
                    return false;
                };
                let (key_type, reported_primary, reported_replicas) = family_of(&metadata);
                metadata.key_state == Some(KeyState::Enabled)
                    && reported_primary == primary
                    && reported_replicas.iter().eq(replicas.iter().copied())
                    && (key_type == MultiRegionKeyType::Primary) == (*member == primary)
            })
            .await;
        }
    }

    pub(crate) async fn encrypt(&self, region: &str, key: &str, text: &str) -> Blob {
        let call = self.kms(region).encrypt().key_id(key);
        let call = call.plaintext(Blob::new(text));
        let encrypted = call.send().await.expect("Encrypt succeeds");
        encrypted.ciphertext_blob.expect("Encrypt returns a ciphertext")
    }

    pub(crate) async fn decrypt(&self, region: &str, blob: &Blob) -> String {
        let call = self.kms(region).decrypt().ciphertext_blob(blob.clone());
        let decrypted = call.send().await.expect("Decrypt succeeds");
        let bytes = decrypted.plaintext.expect("Decrypt returns a plaintext").into_inner();
        String::from_utf8(bytes).expect("the tests encrypt only UTF-8")
    }

    /// Asserts that every member decrypts the ciphertexts of every member.
    pub(crate) async fn assert_interoperable(&self, key: &str, members: &[&str]) {
        for from in members {
            let blob = self.encrypt(from, key, from).await;
            for to in members {
                assert_eq!(self.decrypt(to, &blob).await, *from, "{from} to {to}");
            }
        }
    }
}

/// Returns whether a key is a primary or a replica, the primary's Region, and the replicas' Regions, as the key's
/// metadata lists them.
pub(crate) fn family_of(metadata: &KeyMetadata) -> (MultiRegionKeyType, String, Vec<String>) {
    let family = metadata.multi_region_configuration().expect("the key is a multi-Region key");
    let primary = family.primary_key().and_then(|key| key.region());
    let replicas = family.replica_keys().iter();
    (
        family.multi_region_key_type().expect("the key is a primary or a replica").clone(),
        primary.expect("the metadata names the primary's Region").to_owned(),
        replicas.filter_map(|key| key.region()).map(str::to_owned).collect(),
    )
}

/// Starts `keyrum dev` with all of [`REGIONS`]. One node per Region is enough for tests in which no node fails.
pub(crate) async fn start_dev() -> Dev {
    let regions = REGIONS.join(",");
    Dev::start(&["--ephemeral", "--nodes", "1", "--regions", &regions]).await
}

/// Advances the clocks of all Regions by a duration such as `8d`.
pub(crate) fn advance_clocks(dev: &Dev, by: &str) {
    let mut command = std::process::Command::new(keyrum());
    command.args(["clock", "advance", by, "--data"]);
    let output = command.arg(dev.ready.data()).output().expect("keyrum can be started");
    assert!(output.status.success(), "{output:?}");
}
