//! Tests the HTTP control API as a client in another language uses it, and the checks that restrict access to it.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};
use serde_json::{Value, json};

pub(super) const IDENTITIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster-config/identities.toml");

/// Sends a request to the control API, and returns the response's status and body.
async fn send(endpoint: &str, method: &'static str, path: &str, body: &str) -> (u16, Value) {
    let mut request = RawRequest::keyrum_route(method, path);
    request.body = body.into();
    let response = request.send(endpoint).await.unwrap();
    (response.status.as_u16(), response.json())
}

/// Asserts that `value` has all required fields of its OpenAPI schema and no others, at every depth that the schema
/// describes. `api` is the whole OpenAPI document, in which references are resolved.
fn assert_conforms(value: &Value, schema: &Value, api: &Value) {
    if let Some(reference) = schema["$ref"].as_str() {
        return assert_conforms(value, api.pointer(&reference[1..]).unwrap(), api);
    }
    if value.is_null() && schema["nullable"] == true {
        return;
    }
    for item in value.as_array().into_iter().flatten() {
        assert_conforms(item, &schema["items"], api);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        match schema.get("properties") {
            Some(known) => assert_conforms(field, known.get(name).expect(name), api),
            None => assert_conforms(field, &schema["additionalProperties"], api),
        }
    }
    for name in schema["required"].as_array().into_iter().flatten() {
        assert!(value.get(name.as_str().unwrap()).is_some(), "{name} in {value}");
    }
}

/// Catches a documented operation that does not exist, and a response that differs from the OpenAPI file.
#[tokio::test(flavor = "multi_thread")]
async fn every_documented_operation_responds_as_documented() {
    let template = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&template, "Resources: {Key: {Type: AWS::KMS::Key}}").unwrap();
    let seed = format!("--seed-file=app={}", template.path().display());
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION, &seed]).await;
    let endpoint = &dev.ready.endpoint;
    let (_, api) = send(endpoint, "GET", "openapi.json", "").await;
    let created = RawRequest::kms("CreateKey", "{}").send(endpoint).await;
    assert_eq!(created.unwrap().status, 200);
    let (_, saved) = send(endpoint, "POST", "snapshots", "").await;
    let handle = saved["snapshot"].as_str().unwrap();
    // Method, path and body. The order matters, because later requests use the snapshot and the faults of earlier ones.
    // One body has a byte order mark and a CRLF, as Windows tools send them.
    let steps = [
        ("POST", "snapshots", ""),
        ("POST", "snapshots/{handle}/restore", ""),
        ("DELETE", "snapshots/{handle}", ""),
        ("POST", "settle", ""),
        ("GET", "consistency", ""),
        ("POST", "probe", ""),
        ("GET", "calls", ""),
        ("POST", "failover/check", ""),
        ("POST", "resolve", r#"{"name":"Key"}"#),
        ("POST", "identities/lookup", r#"{"names":["AKIAUNKNOWN"]}"#),
        ("GET", "log", ""),
        ("POST", "faults", r#"{"fault":"delay","targets":["us-east-1/leader"],"by_ms":1}"#),
        ("POST", "faults", r#"{"fault":"answer","answer":{"error":"ThrottlingException"}}"#),
        ("POST", "faults", "\u{feff}{\"fault\":\"store-slow\",\"by_ms\":5,\"for_ms\":600000}\r\n"),
        ("POST", "faults", r#"{"fault":"hold"}"#),
        ("POST", "step", ""),
        ("GET", "faults", ""),
        ("POST", "diagnosis", r#"{"faults":[1],"request_ids":["a"]}"#),
        ("POST", "test/begin", r#"{"name":"a","from":"current"}"#),
        ("POST", "test/phase", r#"{"test":1,"phase":"invariants"}"#),
        ("POST", "test/error", r#"{"test":1,"kind":"failure"}"#),
        ("POST", "test/end", r#"{"test":1,"outcome":"failed","keeps_faults":true}"#),
        ("POST", "review", r#"{"ended_only":true}"#),
        ("DELETE", "faults/{number}", ""),
        ("DELETE", "faults", ""),
        ("POST", "clock/advance", r#"{"by_ms":1000}"#),
        ("POST", "clock/level", ""),
        ("POST", "nodes", r#"{"do":"kill","node":"us-east-1/1"}"#),
        ("GET", "nodes", ""),
        ("POST", "reset", ""),
        ("GET", "health", ""),
        ("GET", "live", ""),
        ("GET", "openapi.json", ""),
    ];
    for (method, path, body) in steps {
        let concrete_path = path.replace("{number}", "2").replace("{handle}", handle);
        let query = if path == "log" { "?region=us-east-1" } else { "" };
        let (status, response) = send(endpoint, method, &(concrete_path + query), body).await;
        assert_eq!(status, 200, "{method} {path}: {response}");
        let operation = &api["paths"][format!("/_keyrum/{path}")][method.to_lowercase()];
        let schema = &operation["responses"]["200"]["content"]["application/json"]["schema"];
        assert!(schema.is_object(), "{method} {path} is not documented");
        assert_conforms(&response, schema, &api);
    }
    // Every documented operation must be one of the steps.
    for (path, operations) in api["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys() {
            let is_step = |&(step_method, step_path, _): &(&str, &str, &str)| {
                step_method.eq_ignore_ascii_case(method) && path.ends_with(step_path)
            };
            assert!(steps.iter().any(is_step), "{method} {path} is not tested");
        }
    }
}

/// Catches an invalid request that injects a fault anyway, and an error that does not name the mistake.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_explained_and_inject_nothing() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION]).await;
    let endpoint = &dev.ready.endpoint;
    let first_node = "us-east-1/1";
    for (body, cause) in [
        (json!([]), "invalid"),
        (json!({ "fault": "melt" }), "melt"),
        (json!({ "fault": "kill", "node": first_node, "for": "1s" }), "`for`"),
        (json!({ "fault": "kill", "node": first_node, "for_ms": 0 }), "1 ms"),
        (json!({ "fault": "kill", "node": first_node, "for_ms": u64::MAX }), "100 years"),
        (json!({ "fault": "kill", "node": "us-east-1/9" }), "no node us-east-1/9"),
        (json!({ "fault": "cut", "targets": [] }), "one or two"),
        (json!({ "fault": "cut", "targets": [first_node, first_node, first_node] }), "one or two"),
        (json!({ "fault": "cut", "targets": [FIRST_REGION], "shape": "halves", "clients": true }), "omit"),
        (json!({ "fault": "lose", "targets": [first_node], "share": 5 }), "at most 1"),
        (json!({ "fault": "answer", "answer": { "error": "Oops" } }), "Oops"),
        (json!({ "fault": "answer", "answer": "silence", "region": "eu-west-1" }), "no Region"),
        (json!({ "fault": "store-garbage", "by_ms": 1 }), "`by_ms`"),
        (json!({ "fault": "store-slow", "by_ms": u64::MAX }), "5 minutes"),
    ] {
        let (status, response) = send(endpoint, "POST", "faults", &body.to_string()).await;
        let error = response["error"].as_str().unwrap_or_default();
        assert!(status == 400 && error.contains(cause), "{body}: {status} {response}");
    }
    for node in ["us-east-1/9", "ap-south-1/leader"] {
        let kill = json!({ "do": "kill", "node": node }).to_string();
        assert_eq!(send(endpoint, "POST", "nodes", &kill).await.0, 400, "{node}");
    }
    for path in ["faults/1", "faults/x", "faults/", "reset"] {
        assert_eq!(send(endpoint, "DELETE", path, "").await.0, 404, "{path}");
    }
    assert_eq!(send(endpoint, "POST", "clock/advance", r#"{"by_ms":0}"#).await.0, 400);
    assert_eq!(send(endpoint, "GET", "faults", "").await.1["faults"], json!([]));
    assert_eq!(dev.health().await["status"], "ok");
}

/// Catches a control API that accepts requests from a web page. Also catches one that is open on a cluster that is not
/// a test cluster, requires declared credentials, or is reachable from other machines.
#[tokio::test(flavor = "multi_thread")]
async fn the_api_rejects_browsers_and_is_open_only_on_test_clusters() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION, "--nodes", "1"]).await;
    for (name, value) in [("origin", "http://pages.example"), ("sec-fetch-site", "cross-site")] {
        let request = RawRequest::keyrum_route("DELETE", "faults").header(name, value);
        assert_eq!(request.send(&dev.ready.endpoint).await.unwrap().status, 403);
    }
    // Only the endpoint serves the control API. A node's own port does not.
    let node = dev.ready.nodes().next().unwrap();
    assert_eq!(send(&node.api, "POST", "reset", "").await.0, 404);

    let test_spec = ClusterSpec::one_region(1);
    let arguments = ["--bind", "0.0.0.0"].map(str::to_owned).into();
    for (spec, cause) in [
        (ClusterSpec { test_clock: false, ..test_spec.clone() }, "not a test cluster"),
        (
            ClusterSpec {
                credentials: "declared",
                extra_config: format!("identities = {IDENTITIES:?}"),
                ..test_spec.clone()
            },
            "declared credentials",
        ),
        (ClusterSpec { arguments, ..test_spec.clone() }, "other machines"),
    ] {
        let cluster = Cluster::up(&spec).await;
        let endpoint = cluster.endpoint().replace("0.0.0.0", "127.0.0.1");
        for (method, path) in [("POST", "reset"), ("GET", "nodes"), ("DELETE", "faults")] {
            let (status, response) = send(&endpoint, method, path, "").await;
            let error = response["error"].as_str().unwrap_or_default();
            assert!(status == 403 && error.contains(cause), "{path}: {response}");
        }
        let mut reset = RawRequest::keyrum_route("POST", "");
        reset.path = "/_localstack/state/reset".to_owned();
        assert_eq!(reset.send(&endpoint).await.unwrap().status, 403);
    }
}

/// Catches a second endpoint whose own topology file opens a protected cluster's control API to everyone.
#[tokio::test(flavor = "multi_thread")]
async fn another_endpoint_does_not_control_a_supervised_cluster() {
    let protected = ClusterSpec { test_clock: false, ..ClusterSpec::one_region(1) };
    let cluster = Cluster::up(&protected).await;
    let open_topology = cluster.dir().join("open.toml");
    let topology = std::fs::read_to_string(cluster.config()).unwrap();
    std::fs::write(&open_topology, topology.replace("test_clock = false", "test_clock = true")).unwrap();
    let mut command = cluster.keyrum("endpoint", &["--config", open_topology.to_str().unwrap()]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut banner = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut banner).unwrap();
    let endpoint = banner.split(' ').find(|word| word.starts_with("http://")).unwrap();
    let (status, response) = send(endpoint, "POST", "reset", "").await;
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(status, 409, "{response}");
    assert!(response["error"].as_str().unwrap().contains(cluster.endpoint()));
}

/// Catches a reset that is blocked by the faults that it must clear, or that fails because a write is in flight.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_succeeds_while_a_write_is_stuck() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION]).await;
    let endpoint = &dev.ready.endpoint;
    let slow = |id| json!({ "fault": "slow-disk", "node": format!("{FIRST_REGION}/{id}"), "by_ms": 300_000 });
    let kill = json!({ "fault": "kill", "node": "us-east-1/leader" });
    // Writes get stuck first because the leader is killed, and then because every disk takes five minutes.
    for faults in [vec![kill], (1..=3).map(slow).collect()] {
        for fault in faults {
            assert_eq!(send(endpoint, "POST", "faults", &fault.to_string()).await.0, 200);
        }
        let write = RawRequest::kms("CreateKey", "{}");
        let reset = async {
            // Once a second write has timed out, the first one is in flight.
            let short_deadline = RawRequest::kms("CreateKey", "{}").header("x-keyrum-time-left-ms", "100");
            short_deadline.send(endpoint).await.unwrap();
            tokio::time::timeout(wait::LONG, send(endpoint, "POST", "reset", "")).await
        };
        let (_, reset) = tokio::join!(write.send(endpoint), reset);
        assert_eq!(reset.unwrap(), (200, json!({ "status": "ok" })));
        let (_, report) = send(endpoint, "GET", "faults", "").await;
        assert_eq!(report["faults"], json!([]));
        assert!(report["nodes"].as_array().unwrap().iter().all(|node| node["kills"] == 0));
        assert_eq!(dev.health().await["status"], "ok");
    }
}
