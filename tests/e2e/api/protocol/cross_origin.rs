//! Cross-origin requests: what a web page in the developer's browser can do to `keyrum dev`.

use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;

const ALLOWED_ORIGIN: &str = "http://localhost:3000";
const OTHER_ORIGIN: &str = "http://evil.example";

/// Catches a web page that can reset the cluster through any listener, a page of an unlisted origin that can create
/// keys, and a rejected API request from an origin in `--allow-origin`.
#[tokio::test]
async fn only_allowed_origins_can_call_the_api() {
    let args = ["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION];
    let dev = Dev::start(&[&args[..], &["--allow-origin", ALLOWED_ORIGIN]].concat()).await;
    let node = dev.ready.nodes().next().unwrap();
    // Only the allowed origin can call the API, through the endpoint or a node.
    for url in [&dev.ready.endpoint, &node.api] {
        for (origin, status) in [(OTHER_ORIGIN, 403), (ALLOWED_ORIGIN, 200)] {
            let create_key = RawRequest::kms("CreateKey", "{}").header("origin", origin);
            assert_eq!(create_key.send(url).await.unwrap().status, status, "{origin}");
            // A browser sends a form like this without a CORS preflight request.
            let form = RawRequest::sts("Action=GetCallerIdentity").header("origin", origin);
            assert_eq!(form.send(url).await.unwrap().status, status, "{origin}");
        }
    }
    // No origin can reset the cluster or use a node's admin listener.
    for origin in [OTHER_ORIGIN, ALLOWED_ORIGIN] {
        let reset = RawRequest::keyrum_route("POST", "reset").header("origin", origin);
        let response = reset.send(&dev.ready.endpoint).await.unwrap();
        assert_eq!(response.status, 403, "{response:?}");
        let admin = RawRequest { path: "/status".to_owned(), ..reset };
        assert_eq!(admin.send(&node.admin).await.unwrap().status, 403);
    }
    let listed = RawRequest::kms("ListKeys", "{}").send(&dev.ready.endpoint).await;
    let keys = listed.unwrap().json()["Keys"].as_array().unwrap().len();
    assert_eq!(keys, 2, "only the allowed origin's two keys must exist");
}
