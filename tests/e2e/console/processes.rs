//! Tests the console of clusters whose nodes are separate processes, and of a server that restarts.

use std::process::{Child, Stdio};

use keyrum_tests::http::RawRequest;
use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};
use serde_json::json;

use super::client::Client;
use super::{Page, REGION, key_address};

const IDENTITIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster-config/identities.toml");

/// Returns the token that the console's HTML embeds.
fn page_token(html: &str) -> &str {
    let (_, rest) = html.split_once("name=\"keyrum-token\" content=\"").unwrap();
    rest.split('"').next().unwrap()
}

/// Starts the only node of a stopped cluster with `keyrum node`, and returns its process and the URL of its console.
async fn start_node_alone(cluster: &Cluster) -> (Child, String) {
    let output = cluster.dir().join("node-output");
    let mut command = cluster.keyrum("node", &["--region", REGION, "--node", "1"]);
    command.arg("--config").arg(cluster.config());
    let node = command.stdin(Stdio::null()).stdout(std::fs::File::create(&output).unwrap()).spawn().unwrap();

    let url = wait::until("URL of the node's console", wait::LONG, async || {
        let printed = std::fs::read_to_string(&output).unwrap();
        let (_, url) = printed.split_once("its console is ")?;
        Some(url.split("/_keyrum").next()?.to_owned())
    });
    (node, url.await)
}

/// Catches a view, an event stream or an action that the page's own token opens without the operator token.
#[tokio::test(flavor = "multi_thread")]
async fn every_view_and_action_requires_the_operator_token() {
    let mut spec = ClusterSpec::one_region(1);
    spec.credentials = "declared";
    spec.extra_config = format!("identities = {IDENTITIES:?}");
    let cluster = Cluster::up(&spec).await;
    let html = RawRequest::keyrum_route("GET", "console/").send(cluster.endpoint()).await.unwrap().text();

    let views = "minutes calls cause cluster faults failover keys history past people principal stand-ins operations";
    let actions = "nodes heal hold outage lag links delay throttle step clock level explain";
    for (method, names) in [("GET", views), ("POST", actions)] {
        for name in names.split(' ') {
            for header in [("accept", "text/event-stream"), ("x-keyrum-operator", page_token(&html))] {
                let request = RawRequest::keyrum_route(method, &format!("console/{name}"));
                let request = request.header("x-keyrum-console", page_token(&html)).header(header.0, header.1);
                let response = request.send(cluster.endpoint()).await.unwrap();
                assert_eq!(response.status.as_u16(), 401, "{name}: {}", response.text());
            }
        }
    }
}

/// Catches a console of `keyrum cluster up` whose writes, calls, causes or faults work only under `keyrum dev`.
#[tokio::test(flavor = "multi_thread")]
async fn the_console_works_under_cluster_up() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let Some(mut page) = Page::at(cluster.endpoint(), "/#/calls") else {
        return;
    };
    // The nodes record calls only once a page has asked for them.
    page.expect_text("No calls yet").await;
    let client = Client::at(cluster.endpoint(), REGION);
    let key = client.create_key(json!({})).await;
    page.go(&key_address(&key));
    page.press("Disable").await;
    page.confirm().await;
    client.try_call("Encrypt", json!({ "KeyId": key, "Plaintext": "eA==" })).await.unwrap_err();

    page.go("#/calls");
    page.press("Details of Encrypt").await;
    page.press("call 2").await;
    page.wait_until("only that call", "textOf('tbody th') === 'DisableKey'").await;

    page.go("#/cluster");
    page.press("Outage us-east-1").await;
    page.expect_text_in("#banners", "injected outage").await;
    client.try_call("ListKeys", json!({})).await.unwrap_err();
    page.press("End outage us-east-1").await;
    page.expect_no_text_in("#banners", "injected outage").await;
    client.call("ListKeys", json!({})).await;
    page.assert_no_errors();
}

/// Catches a read-only console that offers a change, or that cannot show a key or explain a request.
#[tokio::test(flavor = "multi_thread")]
async fn a_nodes_console_shows_keys_and_offers_no_change() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let key = Client::at(cluster.endpoint(), REGION).create_key(json!({})).await;
    cluster.stop().await;
    let _ports = cluster.ready().reserve_ports().await;
    let (mut node, url) = start_node_alone(&cluster).await;

    if let Some(mut page) = Page::at(&url, "/") {
        let offered = "['Kill', 'Heal', 'Advance', 'Create', 'Disable', 'Edit', 'Add'] \
            .filter((name) => named('button, a', name)).join()";
        page.expect_text("is leader in term").await;
        assert_eq!(page.evaluate(offered), "");
        page.press("Keys").await;
        page.expect_text(&key).await;
        assert_eq!(page.evaluate(offered), "");
        page.press(&key).await;
        page.expect_text_in("[aria-label=Policy]", "Allows").await;
        assert_eq!(page.evaluate(offered), "");

        page.go(&format!("#/what-if/{REGION}//Encrypt/{key}"));
        page.expect_text_in(".verdict", "Allowed").await;
        page.assert_no_errors();
    }
    node.kill().unwrap();
    node.wait().unwrap();
}

/// Catches a console that shows a cluster with declared credentials without the operator token, or whose signed
/// requests fail at the endpoint. Also catches a standalone node whose console allows changes by default.
#[tokio::test(flavor = "multi_thread")]
async fn a_protected_console_requires_the_operator_token() {
    let mut spec = ClusterSpec::one_region(1);
    spec.credentials = "declared";
    spec.extra_config = format!("identities = {IDENTITIES:?}");
    let mut cluster = Cluster::up(&spec).await;
    let token = cluster.data().join(REGION).join("node-1/admin.token");
    let token = std::fs::read_to_string(token).unwrap();
    if let Some(mut page) = Page::at(cluster.endpoint(), "/") {
        page.expect_text("Operator token required").await;
        page.enter("Operator", "another").await;
        page.press("Open").await;
        page.expect_text("was rejected").await;
        page.expect_text("admin.token").await;
        page.enter("Operator", &token).await;
        page.press("Open").await;
        page.expect_text("Node 1 is leader in term").await;
        page.press("Acting as test").await;
        page.enter("Access key ID", "AKIAIOSFODNN7EXAMPLE").await;
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        page.enter("Secret access key", secret).await;
        page.press("Use").await;
        page.expect_text("user/engineering/ada").await;
        page.go(&format!("#/keys/{REGION}"));
        page.expect_text("This Region has no keys").await;
        page.go("#/cluster");
        page.press(&format!("Kill {REGION}/1")).await;
        page.expect_text(&format!("{REGION}/1 is killed")).await;
        // This cluster has no control API, so the equivalent command that the page shows must use `--data`.
        let data = format!("--data {}", cluster.data().display());
        page.expect_text_in("#said code", &data).await;
        page.press("Heal all").await;
        page.expect_text(&format!("{REGION}/1 has restarted")).await;
        page.assert_no_errors();
    }
    cluster.stop().await;

    // Start the node on its own. Its console can show the cluster, but rejects changes.
    let _ports = cluster.ready().reserve_ports().await;
    let (mut node, node_url) = start_node_alone(&cluster).await;
    let page = RawRequest::keyrum_route("GET", "console/").send(&node_url).await.unwrap().text();
    // The page declares its mode in a meta tag, where `look` means read-only.
    assert!(page.contains("content=\"look\""), "{page}");
    let console_token = page_token(&page);
    let send = async |method, name, operation: &str| {
        let request = RawRequest::keyrum_route(method, name).header("x-keyrum-console", console_token);
        let request = request.header("x-keyrum-operator", token.trim());
        let request = request.header("x-amz-target", operation);
        request.send(&node_url).await.unwrap()
    };
    let cluster_view = send("GET", "console/cluster", "").await;
    assert_eq!(cluster_view.json()["regions"][0]["name"], REGION, "{}", cluster_view.text());
    let mut create_user = RawRequest::sts("Version=2010-05-08&Action=CreateUser&UserName=a");
    create_user.path = "/_keyrum/console/api".to_owned();
    let create_user = create_user.header("x-keyrum-console", console_token);
    let rejected = create_user.send(&node_url).await.unwrap().text();
    assert!(rejected.contains("--console-acts"), "{rejected}");
    for (name, operation) in [("console/clock", ""), ("console/api", "TrentService.CreateKey")] {
        let rejected = send("POST", name, operation).await;
        assert_eq!(rejected.status.as_u16(), 403);
        assert!(rejected.text().contains("--console-acts"), "{}", rejected.text());
    }
    node.kill().unwrap();
    node.wait().unwrap();
}

/// Catches a page that keeps showing stale data, or keeps using a rejected token, after the server restarts. Also
/// catches two pages that interfere with each other.
#[tokio::test(flavor = "multi_thread")]
async fn a_page_reconnects_after_a_server_restart() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap().to_owned();
    let dev = Dev::start(&["--data", &data, "--nodes", "1"]).await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let mut second = Page::open(&dev, "/").unwrap();
    page.press(&format!("Pause {REGION}/1")).await;
    second.press(&format!("Resume {REGION}/1")).await;
    page.expect_text(&format!("{REGION}/1 has resumed")).await;
    second.expect_text(&format!("{REGION}/1 is paused")).await;
    // Restart the server on the same port.
    let port = dev.ready.endpoint.rsplit(':').next().unwrap().to_owned();
    drop(dev);
    page.expect_text("Keyrum is not responding").await;
    let dev = Dev::start(&["--data", &data, "--port", &port]).await;
    for page in [&mut page, &mut second] {
        page.expect_text("Connected").await;
        page.press("Advance the clocks").await;
        page.press("Advance").await;
        page.expect_text("The time is now").await;
        page.assert_no_errors();
    }
    // A new instance of the module starts with the stale token again, and both requests are sent with it.
    let concurrent = "import('./server.js?again').then((server) => \
        Promise.all([1, 2].map(() => server.act('clock', { by_ms: 1 })))).then((responses) => responses.length)";
    assert_eq!(page.evaluate(concurrent), 2);
    drop(dev);
}

/// Catches a console that shows a leader without a quorum as healthy.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_not_ready_shows_the_cause() {
    let cluster = Cluster::up(&ClusterSpec::one_region(2)).await;
    let Some(mut page) = Page::at(cluster.endpoint(), "/") else {
        return;
    };
    page.press(&format!("Isolate {REGION}/2")).await;
    page.expect_text("Not ready: no quorum").await;
    page.expect_text("No quorum").await;
    page.press("Heal all").await;
    page.expect_text("is leader in term").await;
    page.assert_no_errors();
}
