//! Request quotas: throttling per account and operation, and how SDKs retry throttled requests.

use std::time::Duration;

use aws_sdk_kms::config::retry::RetryConfig;
use futures_util::future::join_all;
use keyrum_runtime::{Blocking, World};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};
use serde_json::{Value, json};

const ACCOUNT: &str = "111122223333";
const OTHER_ACCOUNT: &str = "444455556666";

/// The number of requests in one burst, which exceeds every quota in these tests.
const BURST_REQUESTS: u64 = 5;

fn current_second() -> u64 {
    World::real().clock.now().0 / 1000
}

/// Waits until a new second begins, and returns it. Quotas count requests per second of the clock.
async fn wait_for_next_second() -> u64 {
    let before = current_second();
    wait::until_true("next second", wait::SHORT, async || current_second() > before).await;
    current_second()
}

struct Caller<'a> {
    url: &'a str,
    account: &'a str,
    read_mode: &'a str,
}

impl Caller<'_> {
    /// Sends a request and returns whether the quota admitted it. Panics on any error other than throttling or a
    /// successful dry run.
    async fn is_admitted(&self, operation: &str, body: &Value) -> bool {
        let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(self.account, FIRST_REGION);
        let request = request.header("x-keyrum-consistency", self.read_mode);
        let response = request.send(self.url).await.unwrap();
        if response.status.as_u16() != 400 || response.json()["__type"] != "ThrottlingException" {
            let rejected = response.status.as_u16() == 400;
            let dry_run = rejected && response.json()["__type"] == "DryRunOperationException";
            assert!(response.status.is_success() || dry_run, "{response:?}");
            return true;
        }
        response.assert_api_error(
            400,
            "ThrottlingException",
            "You have exceeded the rate at which you may call KMS. Reduce the frequency of your calls.",
        );
        false
    }

    /// Sends a burst of requests and returns how many were admitted. Repeats the burst until it fits into one second.
    async fn admitted_in_one_second(&self, operation: &str, body: &Value) -> u64 {
        wait::until("burst within a second", wait::LONG, async || {
            let start_second = wait_for_next_second().await;
            let mut admitted = 0;
            for _ in 0..BURST_REQUESTS {
                admitted += u64::from(self.is_admitted(operation, body).await);
            }
            (current_second() == start_second).then_some(admitted)
        })
        .await
    }
}

/// Creates a symmetric key and returns its ID.
async fn create_key(url: &str) -> Value {
    let created = RawRequest::kms("CreateKey", "{}").with_dummy_signature(ACCOUNT, FIRST_REGION);
    let created = created.send(url).await.unwrap().json();
    created["KeyMetadata"]["KeyId"].clone()
}

/// Catches a quota that is not enforced exactly, is shared with another account or operation, or exempts dry runs. Also
/// catches an endpoint that allows the full quota once per node.
#[tokio::test(flavor = "multi_thread")]
async fn calls_beyond_the_quota_are_throttled() {
    // This factor reduces the symmetric key quota from 100,000 to 3 requests per second, and that of DescribeKey from
    // 2,000 to 1.
    let args = ["--ephemeral", "--regions", FIRST_REGION];
    let dev = Dev::start(&[&args[..], &["--request-quotas=0.00003"]].concat()).await;
    let caller = |account, read_mode| Caller { url: &dev.ready.endpoint, account, read_mode };
    let (strong, local) = (caller(ACCOUNT, "linearizable"), caller(ACCOUNT, "local"));
    let key = create_key(strong.url).await;
    let encrypt = json!({ "KeyId": key, "Plaintext": "YQ==" });
    let dry_run = json!({ "KeyId": key, "Plaintext": "YQ==", "DryRun": true });
    let describe = json!({ "KeyId": key });
    for caller in [&strong, &local] {
        assert_eq!(caller.admitted_in_one_second("Encrypt", &encrypt).await, 3);
        assert_eq!(caller.admitted_in_one_second("Encrypt", &dry_run).await, 3);
        assert_eq!(caller.admitted_in_one_second("DescribeKey", &describe).await, 1);
    }
    // All cryptographic operations on symmetric keys share one quota.
    let mixed = wait::until("burst within a second", wait::LONG, async || {
        let start_second = wait_for_next_second().await;
        let mut admitted = 0;
        for _ in 0..4 {
            admitted += u64::from(strong.is_admitted("Encrypt", &encrypt).await);
            let random = json!({ "NumberOfBytes": 1 });
            admitted += u64::from(strong.is_admitted("GenerateRandom", &random).await);
        }
        // Other operations and other accounts still have their own quota.
        let other_operation_admitted = strong.is_admitted("ListKeys", &json!({})).await;
        let other = caller(OTHER_ACCOUNT, "linearizable");
        let other_account_admitted = other.is_admitted("GenerateRandom", &json!({ "NumberOfBytes": 1 })).await;
        (current_second() == start_second).then_some((admitted, other_operation_admitted, other_account_admitted))
    });
    assert_eq!(mixed.await, (3, true, true));
}

/// Starts a multi-process cluster with low quotas: 3 requests per second for symmetric keys, and 1 for everything else.
async fn start_cluster() -> Cluster {
    let lines = "request_quotas = true\nrequest_quota_factor = 0.00003".to_owned();
    let spec = ClusterSpec { extra_config: lines, ..ClusterSpec::one_region(3) };
    Cluster::up(&spec).await
}

/// Catches a multi-process cluster that does not enforce quotas, and an endpoint that allows the full quota once per
/// node, also after the node that counts requests is killed. Also catches nodes that share their counts when they are
/// called directly.
#[tokio::test(flavor = "multi_thread")]
async fn multi_process_clusters_enforce_quotas() {
    let cluster = start_cluster().await;
    let nodes = &cluster.ready().regions[FIRST_REGION].nodes;
    let caller = |url, account, read_mode| Caller { url, account, read_mode };
    let key = create_key(cluster.endpoint()).await;
    let encrypt = json!({ "KeyId": key, "Plaintext": "YQ==" });
    let describe = json!({ "KeyId": key });
    for read_mode in ["linearizable", "local"] {
        let via_endpoint = caller(cluster.endpoint(), ACCOUNT, read_mode);
        assert_eq!(via_endpoint.admitted_in_one_second("Encrypt", &encrypt).await, 3);
        assert_eq!(via_endpoint.admitted_in_one_second("DescribeKey", &describe).await, 1);
    }
    // Within one second, each account and each operation has a separate quota.
    let per_quota = wait::until("burst within a second", wait::LONG, async || {
        let start_second = wait_for_next_second().await;
        let random = json!({ "NumberOfBytes": 1 });
        let mut admitted = [0; 3];
        for _ in 0..4 {
            let ours = caller(cluster.endpoint(), ACCOUNT, "local");
            let others = caller(cluster.endpoint(), OTHER_ACCOUNT, "local");
            admitted[0] += u64::from(ours.is_admitted("GenerateRandom", &random).await);
            admitted[1] += u64::from(others.is_admitted("GenerateRandom", &random).await);
            admitted[2] += u64::from(ours.is_admitted("DescribeKey", &describe).await);
        }
        (current_second() == start_second).then_some(admitted)
    });
    assert_eq!(per_quota.await, [3, 3, 1]);
    // A client that calls the nodes directly gets the full quota from each node.
    let per_node = wait::until("burst within a second", wait::LONG, async || {
        let start_second = wait_for_next_second().await;
        let mut admitted = Vec::new();
        for node in nodes {
            let caller = caller(&node.api, ACCOUNT, "local");
            let mut admitted_by_node = 0;
            for _ in 0..4 {
                admitted_by_node += u64::from(caller.is_admitted("Encrypt", &encrypt).await);
            }
            admitted.push(admitted_by_node);
        }
        (current_second() == start_second).then_some(admitted)
    });
    assert_eq!(per_node.await, [3, 3, 3]);

    // The endpoint still enforces the quota after a node is killed.
    cluster.fault(&["kill", &format!("{FIRST_REGION}/1")]).await;
    let via_endpoint = caller(cluster.endpoint(), ACCOUNT, "local");
    wait::until_true("response from another node", wait::LONG, async || {
        let request = RawRequest::kms("ListKeys", "{}").with_dummy_signature(OTHER_ACCOUNT, FIRST_REGION);
        let response = request.send(via_endpoint.url).await;
        response.is_ok_and(|response| response.status.is_success())
    })
    .await;
    assert_eq!(via_endpoint.admitted_in_one_second("Encrypt", &encrypt).await, 3);
}

/// Catches a throttling error that the Rust SDK does not recognize as retryable.
#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_retries_throttled_requests() {
    let cluster = start_cluster().await;
    let key = create_key(cluster.endpoint()).await;
    let without_retries = sdk::client(cluster.endpoint(), FIRST_REGION, ACCOUNT);
    let retries = RetryConfig::standard()
        .with_max_attempts(30)
        .with_initial_backoff(Duration::from_millis(200))
        .with_max_backoff(Duration::from_secs(1));
    let config = without_retries.config().to_builder().retry_config(retries);
    // Thirty attempts may take longer than the test client's operation timeout.
    let no_timeouts = aws_sdk_kms::config::timeout::TimeoutConfig::disabled();
    let config = config.timeout_config(no_timeouts).build();
    let client = aws_sdk_kms::Client::from_conf(config);
    let calls = (0..4).map(|_| client.describe_key().key_id(key.as_str().unwrap()).send());
    for response in join_all(calls).await {
        response.unwrap();
    }
}

/// Catches a throttling error that boto3 does not recognize as retryable.
#[tokio::test(flavor = "multi_thread")]
async fn boto3_retries_throttled_requests() {
    if !keyrum_prerequisites::boto3() {
        return;
    }
    const SCRIPT: &str = "
import sys, boto3
from botocore.config import Config
from concurrent.futures import ThreadPoolExecutor
url, account, key = sys.argv[1:]
for mode in ('legacy', 'standard'):
    config = Config(retries={'mode': mode, 'total_max_attempts': 20})
    kms = boto3.client('kms', endpoint_url=url, region_name='us-east-1', config=config,
                       aws_access_key_id=account, aws_secret_access_key='secret')
    with ThreadPoolExecutor(3) as pool:
        answers = list(pool.map(lambda _: kms.describe_key(KeyId=key), range(3)))
    retried = sum(answer['ResponseMetadata']['RetryAttempts'] for answer in answers)
    assert retried > 0, mode
    # Without retries, the application receives ThrottlingException.
    config = Config(retries={'total_max_attempts': 1})
    kms = boto3.client('kms', endpoint_url=url, region_name='us-east-1', config=config,
                       aws_access_key_id=account, aws_secret_access_key='secret')
    try:
        for _ in range(1000):
            kms.describe_key(KeyId=key)
        raise SystemExit('never throttled')
    except kms.exceptions.ClientError as error:
        assert error.response['Error']['Code'] == 'ThrottlingException', error
";
    let cluster = start_cluster().await;
    let key = create_key(cluster.endpoint()).await;
    let url = cluster.endpoint().to_owned();
    let run = move || {
        let mut command = std::process::Command::new("python3");
        command.args(["-c", SCRIPT, &url, ACCOUNT, key.as_str().unwrap()]);
        command.output()
    };
    let output = Blocking::Threads.run(run).await.unwrap();
    assert!(output.status.success(), "{output:?}");
}
