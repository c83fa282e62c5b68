//! Tests the endpoint under a low limit on open files.

use keyrum_runtime::{BoxStream, World};
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Dev, wait};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

const OPEN_FILES: u32 = 320;

async fn list_keys(dev: &Dev, region: &str) -> Result<RawResponse, String> {
    let request = RawRequest::kms("ListKeys", "{}").with_dummy_signature("test", region);
    request.send(&dev.ready.endpoint).await
}

/// Opens `count` connections to `url`, and writes `request` to each.
async fn connect(url: &str, count: u32, request: &str) -> Vec<BoxStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = World::real().network.connect(&url["http://".len()..]).await.unwrap();
        // The server may have closed a connection beyond its limit.
        let _ = stream.write_all(request.as_bytes()).await;
        streams.push(stream);
    }
    streams
}

async fn control(dev: &Dev, method: &'static str, name: &str, body: String) {
    let request = RawRequest { body: body.into(), ..RawRequest::keyrum_route(method, name) };
    let response = request.send(&dev.ready.endpoint).await.unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
}

/// Catches abandoned requests to a hanging Region that block other Regions. Also catches waiting clients that block the
/// control API, even if their connections are spread over several ports.
#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_region_does_not_lock_the_endpoint() {
    let dev = Dev::start_with_open_file_limit(OPEN_FILES, &["--ephemeral", "--nodes", "1"]).await;
    let unsigned = "POST / HTTP/1.1\r\nhost: localhost\r\nx-amz-target: TrentService.ListKeys\r\n\
                    content-length: 2\r\n\r\n{}";
    // One batch of connections stays within the limit on open files, but two batches exceed it.
    let count = OPEN_FILES * 5 / 8;
    for injected_response in [json!("silence"), json!({ "slow-ms": 300_000 })] {
        let fault = json!({ "fault": "answer", "answer": injected_response, "region": FIRST_REGION });
        control(&dev, "POST", "faults", fault.to_string()).await;
        // Unsigned requests go to the first Region, where they hang. Abandon one batch of them.
        drop(connect(&dev.ready.endpoint, count, unsigned).await);
        wait::until_true("response from the other Region", wait::LONG, async || {
            list_keys(&dev, SECOND_REGION).await.is_ok_and(|response| response.status == 200)
        })
        .await;
        // With clients waiting on two ports, the control API must still respond.
        let _waiting = connect(&dev.ready.endpoint, count, unsigned).await;
        let _idle = connect(&dev.ready.regions[FIRST_REGION].nodes[0].api, count, "").await;
        control(&dev, "DELETE", "faults", String::new()).await;
    }
}

/// Catches new Regions that use up the file descriptors which the running Regions and their clients need.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_is_rejected_before_descriptors_run_out() {
    let dev = Dev::start_with_open_file_limit(OPEN_FILES, &["--ephemeral"]).await;
    // The first request to a Region starts it. The first of these Regions fits within the limit, and the last does not.
    let mut responses = Vec::new();
    for region in ["us-east-2", "us-west-1", "us-west-2", "eu-west-2", "eu-west-3"] {
        responses.push(list_keys(&dev, region).await.unwrap());
    }
    assert_eq!(responses[0].status, 200, "{}", responses[0].text());
    let error = responses[4].text();
    assert!(error.contains("nothing was added") && error.contains("ulimit"), "{error}");
    // Enough descriptors remain for a client's connection pool.
    let pool_size = 30;
    let _pool = connect(&dev.ready.endpoint, pool_size, "").await;
    assert_eq!(list_keys(&dev, FIRST_REGION).await.unwrap().status, 200);
    control(&dev, "POST", "reset", String::new()).await;
}
