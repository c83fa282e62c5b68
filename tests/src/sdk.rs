//! Creates clients of the official AWS SDK for a test cluster, and provides assertions and fixtures that use them.

use std::time::Duration;

use aws_sdk_kms::Client;
use aws_sdk_kms::config::retry::RetryConfig;
use aws_sdk_kms::config::timeout::TimeoutConfig;
use aws_sdk_kms::config::{Credentials, Region};
use aws_sdk_kms::error::{ProvideErrorMetadata, SdkError};

/// The first Region of every cluster in these tests.
pub const FIRST_REGION: &str = "us-east-1";

/// The second Region of a cluster that has more than one.
pub const SECOND_REGION: &str = "eu-west-1";

/// Returns a client that never retries, so that tests see every response.
///
/// `account` is used as the access key ID. Twelve digits select that account, and anything else selects the default
/// account.
pub fn client(endpoint: &str, region: &str, account: &str) -> Client {
    signing_client(endpoint, region, (account, "secret", None))
}

/// Returns a client that never retries, and signs with an access key, its secret and an optional session token.
pub fn signing_client(endpoint: &str, region: &str, (access_key, secret, token): (&str, &str, Option<&str>)) -> Client {
    let token = token.map(str::to_owned);
    let credentials = Credentials::new(access_key, secret, token, None, "tests");
    // The operation timeout exceeds the five seconds within which a cluster without a quorum responds.
    let timeouts = TimeoutConfig::builder()
        .connect_timeout(Duration::from_secs(5))
        .operation_timeout(Duration::from_secs(20))
        .build();
    let config = aws_sdk_kms::Config::builder()
        .behavior_version_latest()
        .endpoint_url(endpoint)
        .region(Region::new(region.to_owned()))
        .credentials_provider(credentials)
        .http_client(aws_smithy_http_client::Builder::new().build_http())
        .retry_config(RetryConfig::disabled())
        .timeout_config(timeouts)
        .build();
    Client::from_conf(config)
}

/// How an SDK call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SdkFailure {
    /// The service returned an error with this code and message.
    Service(String, Option<String>),
    /// The connection was refused, so the request cannot have had an effect.
    NotSent(String),
    /// There was no response, so the outcome is unknown.
    NoResponse(String),
}

/// Classifies an SDK error by whether the request was sent and whether a response arrived.
pub fn classify_error<E, R>(error: SdkError<E, R>) -> SdkFailure
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
    R: std::fmt::Debug + 'static,
{
    match &error {
        SdkError::ServiceError(response) => {
            let meta = response.err().meta();
            let code = meta.code().unwrap_or_default().to_owned();
            SdkFailure::Service(code, meta.message().map(str::to_owned))
        }
        _ if is_connection_refused(&error) => SdkFailure::NotSent(format!("{error:?}")),
        _ => SdkFailure::NoResponse(format!("{error:?}")),
    }
}

/// Returns whether the error was caused by a refused TCP connection.
fn is_connection_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source()).any(|error| {
        let error = error.downcast_ref::<std::io::Error>();
        error.is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

/// Asserts that a call failed with this error code and exactly this message. If `message` is empty, the error must have
/// no message.
#[track_caller]
pub fn assert_api_error<T, E, R>(result: Result<T, SdkError<E, R>>, code: &str, message: &str)
where
    T: std::fmt::Debug,
    E: ProvideErrorMetadata + std::error::Error + 'static,
    R: std::fmt::Debug + 'static,
{
    let error = result.expect_err("the call should fail");
    let message = (!message.is_empty()).then(|| message.to_owned());
    assert_eq!(classify_error(error), SdkFailure::Service(code.to_owned(), message));
}

/// The end of the AccessDeniedException message for a resource that does not exist or that the caller may not see.
pub const HIDDEN_RESOURCE_REASON: &str = "because the resource does not exist in this Region, no resource-based \
                          policies allow access, or a resource-based policy explicitly denies access";

/// Returns the AccessDeniedException message for a key that does not exist or that the caller may not see.
pub fn hidden_key_message(caller: &str, action: &str) -> String {
    format!("User: {caller} is not authorized to perform: kms:{action} on this resource {HIDDEN_RESOURCE_REASON}")
}

/// Returns the AccessDeniedException message for decrypting a ciphertext whose key does not exist or is hidden from the
/// caller.
pub fn hidden_ciphertext_message(caller: &str) -> String {
    hidden_key_message(caller, "Decrypt").replace("this resource", "the resource associated with this ciphertext")
}

/// Retries a call while it fails with DependencyTimeoutException, and panics on any other error. Generating an RSA key
/// can time out on a busy machine, and clients of AWS KMS retry too.
pub async fn retry_on_timeout<T, E, R>(mut call: impl AsyncFnMut() -> Result<T, SdkError<E, R>>) -> T
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
    R: std::fmt::Debug + 'static,
{
    crate::wait::until("a response without a timeout", crate::wait::LONG, async || {
        match call().await.map_err(classify_error) {
            Ok(response) => Some(response),
            Err(SdkFailure::Service(code, _)) if code == "DependencyTimeoutException" => None,
            Err(error) => panic!("{error:?}"),
        }
    })
    .await
}

/// Creates a multi-Region key, starts replicating it to `replica_region`, and returns its ID.
pub async fn create_replicated_key(kms: &Client, replica_region: &str) -> String {
    let created = kms.create_key().multi_region(true).send().await;
    let key = created.expect("CreateKey succeeds").key_metadata;
    let key = key.expect("CreateKey returns metadata").key_id;
    let replicate = kms.replicate_key().key_id(&key).replica_region(replica_region);
    replicate.send().await.expect("ReplicateKey succeeds");
    key
}

/// Creates a key, writes `entries` log entries by updating its description, and returns its ID.
///
/// Use it to trigger a snapshot. The number of entries between snapshots is at least a quarter of the number of keys,
/// so entries that create no keys cause a snapshot sooner.
pub async fn write_log_entries(kms: &Client, entries: u32) -> String {
    let created = kms.create_key().send().await.expect("CreateKey succeeds");
    let id = created.key_metadata().expect("CreateKey returns metadata").key_id().to_owned();
    for number in 1..=entries {
        let call = kms.update_key_description().key_id(&id).description(number.to_string());
        call.send().await.expect("UpdateKeyDescription succeeds");
    }
    id
}

/// Returns an account ID that is derived from a hash of the test's name, so that tests can share a cluster.
pub fn account_of(test: &str) -> String {
    // FNV-1a is short to implement, and gives the same hash in every run.
    let hash = test
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{:012}", hash % 899_999_999_999 + 100_000_000_000)
}
