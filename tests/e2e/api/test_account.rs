//! The fixture of the API tests: an AWS account for one test, with a KMS client and helpers for common calls.

use aws_sdk_kms::Client;
use aws_sdk_kms::operation::list_aliases::ListAliasesOutput;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{AliasListEntry, KeyMetadata, KeySpec, KeyUsageType, Tag};
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::shared_dev;

/// An AWS account that belongs to one test, with a KMS client that signs as the account's root user.
///
/// The helper methods panic if a request fails.
pub(crate) struct TestAccount {
    pub(crate) endpoint: String,
    pub(crate) id: String,
    pub(crate) kms: Client,
}

impl TestAccount {
    /// Creates a client for the first Region at `endpoint`. The account ID is a hash of `test_name`.
    pub(crate) fn at(endpoint: &str, test_name: &str) -> Self {
        let id = sdk::account_of(test_name);
        let kms = sdk::client(endpoint, FIRST_REGION, &id);
        Self { endpoint: endpoint.to_owned(), id, kms }
    }

    /// Creates a client for the `keyrum dev` cluster that the tests share.
    pub(crate) async fn on_shared_dev(test_name: &str) -> Self {
        Self::at(&shared_dev().await.endpoint, test_name)
    }

    /// Returns a client for this account in another Region.
    pub(crate) fn client_in(&self, region: &str) -> Client {
        sdk::client(&self.endpoint, region, &self.id)
    }

    /// Creates a symmetric encryption key.
    pub(crate) async fn new_key(&self) -> Key {
        let response = self.kms.create_key().send().await.expect("CreateKey succeeds");
        Key::from_metadata(response.key_metadata().expect("the response has key metadata"))
    }

    /// Creates a key with the given spec and usage. Retries if key generation times out.
    pub(crate) async fn new_key_with_spec(&self, spec: KeySpec, usage: KeyUsageType) -> Key {
        let call = self.kms.create_key().key_spec(spec).key_usage(usage);
        let response = sdk::retry_on_timeout(async || call.clone().send().await).await;
        Key::from_metadata(response.key_metadata().expect("the response has key metadata"))
    }

    /// Returns the public key of an asymmetric key, as a DER-encoded SubjectPublicKeyInfo.
    pub(crate) async fn public_key(&self, key_id: &str) -> Blob {
        let response = self.kms.get_public_key().key_id(key_id).send().await;
        let response = response.expect("GetPublicKey succeeds");
        response.public_key.expect("the response has a public key")
    }

    /// Creates a symmetric encryption key and disables it.
    pub(crate) async fn new_disabled_key(&self) -> Key {
        let key = self.new_key().await;
        self.kms.disable_key().key_id(&key.id).send().await.expect("DisableKey succeeds");
        key
    }

    /// Returns the key's current metadata.
    pub(crate) async fn describe(&self, key_id: &str) -> KeyMetadata {
        let response = self.kms.describe_key().key_id(key_id).send().await;
        response.expect("DescribeKey succeeds").key_metadata.expect("the response has key metadata")
    }

    /// Returns the listed aliases that point to a key, which omits unused predefined `alias/aws/` aliases.
    pub(crate) fn aliases_with_target(&self, listed: &ListAliasesOutput) -> Vec<AliasListEntry> {
        let aliases = listed.aliases().iter();
        let with_key = aliases.filter(|alias| alias.target_key_id().is_some());
        with_key.cloned().collect()
    }

    /// Returns the ARN of a principal in this account. `resource` is `root`, `user/NAME` or `role/NAME`.
    pub(crate) fn principal(&self, resource: &str) -> String {
        format!("arn:aws:iam::{}:{resource}", self.id)
    }

    /// Returns the ARN of a KMS resource in this account and the first Region.
    pub(crate) fn arn(&self, resource: &str) -> String {
        arn(FIRST_REGION, &self.id, resource)
    }

    /// Encrypts the plaintext `secret` under a key and returns the ciphertext.
    pub(crate) async fn ciphertext(&self, key_id: &str) -> Blob {
        let call = self.kms.encrypt().key_id(key_id).plaintext(Blob::new("secret"));
        let response = call.send().await.expect("Encrypt succeeds");
        response.ciphertext_blob.expect("the response has a ciphertext")
    }
}

/// The ID and ARN of a key.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    pub(crate) id: String,
    pub(crate) arn: String,
}

impl Key {
    pub(crate) fn from_metadata(metadata: &KeyMetadata) -> Self {
        let arn = metadata.arn().expect("a key has an ARN").to_owned();
        Self { id: metadata.key_id().to_owned(), arn }
    }
}

/// Returns the ARN of a KMS resource, such as `key/ID` or `alias/NAME`.
pub(crate) fn arn(region: &str, account: &str, resource: &str) -> String {
    format!("arn:aws:kms:{region}:{account}:{resource}")
}

/// Builds a tag.
pub(crate) fn tag(key: &str, value: &str) -> Tag {
    Tag::builder().tag_key(key).tag_value(value).build().expect("the tag's key and value are set")
}

/// A well-formed key ID that no key has.
pub(crate) const UNKNOWN_KEY_ID: &str = "1234abcd-12ab-34cd-56ef-1234567890ab";
