//! Tests the rows that the console's Calls page gets, in both run modes that have a call log.

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::wait;
use serde_json::{Value, json};

use super::controlled_cluster::{ControlledCluster, RunMode};

const ACCOUNT: &str = "111122223333";
const TOKEN_LENGTH: usize = 64;

/// Catches rows that lack the log's number, an alias that is newer than the filter, or the facts of a failed call.
#[tokio::test(flavor = "multi_thread")]
async fn dev_lists_what_the_calls_page_shows() {
    check_rows(&ControlledCluster::start(RunMode::Dev).await).await;
}

/// Catches the same defects where the rows come from the nodes' processes and the proxy.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_up_lists_what_the_calls_page_shows() {
    check_rows(&ControlledCluster::start(RunMode::ClusterUp).await).await;
}

/// Sends requests as the console's page does.
struct ConsolePage<'c> {
    endpoint: &'c str,
    token: String,
}

impl<'c> ConsolePage<'c> {
    async fn open(endpoint: &'c str) -> Self {
        let html = RawRequest::keyrum_route("GET", "console/").send(endpoint).await.unwrap().text();
        let (_, rest) = html.split_once(r#"name="keyrum-token" content=""#).unwrap();
        Self { endpoint, token: rest[..TOKEN_LENGTH].to_owned() }
    }

    async fn view(&self, name_and_query: &str) -> Value {
        let request = RawRequest::keyrum_route("GET", &format!("console/{name_and_query}"));
        request.header("x-keyrum-console", &self.token).send(self.endpoint).await.unwrap().json()
    }

    async fn rows(&self, query: &str) -> Vec<Value> {
        self.view(&format!("calls?{query}")).await["calls"].as_array().unwrap().clone()
    }

    async fn call(&self, operation: &str, input: &Value) {
        let request = RawRequest::kms(operation, input.to_string()).with_dummy_signature(ACCOUNT, FIRST_REGION);
        let request = RawRequest { path: "/_keyrum/console/api".to_owned(), ..request };
        let response = request.header("x-keyrum-console", &self.token).send(self.endpoint).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
}

async fn check_rows(cluster: &ControlledCluster) {
    let page = ConsolePage::open(&cluster.endpoint).await;
    // The first query makes the nodes record.
    assert!(page.rows("key=alias%2Flate").await.is_empty());

    // The filter finds the calls on the key, and after the alias is gone still those that named it.
    let id = cluster.call_until_ok("CreateKey", &json!({})).await["KeyMetadata"]["KeyId"].take();
    let encrypt = |key: &Value| json!({ "KeyId": key, "Plaintext": "eA==" });
    cluster.call_until_ok("CreateAlias", &json!({ "AliasName": "alias/late", "TargetKeyId": id })).await;
    cluster.call_until_ok("Encrypt", &encrypt(&id)).await;
    cluster.call_until_ok("Encrypt", &encrypt(&json!("alias/late"))).await;
    let by_alias = "key=alias%2Flate&operation=Encrypt&result=ok";
    assert_eq!(page.rows(by_alias).await.len(), 2);
    cluster.call_until_ok("DeleteAlias", &json!({ "AliasName": "alias/late" })).await;
    assert!(page.rows(by_alias).await.iter().any(|row| row["alias"] == "alias/late"));

    // A diagnosis names the console's own write by the number of its row.
    page.call("DisableKey", &json!({ "KeyId": id })).await;
    cluster.call("Encrypt", &encrypt(&id)).await;
    let number = page.rows("operation=DisableKey").await[0]["call"].as_u64().unwrap();
    assert_eq!(page.rows(&format!("call={number}")).await[0]["operation"], "DisableKey");
    let failed = page.rows("result=DisabledException").await.remove(0);
    let cause = page.view(&format!("cause?request_id={}", failed["request_id"].as_str().unwrap())).await;
    assert!(cause["lines"].to_string().contains(&format!("before call {number}, DisableKey")), "{cause}");

    // A rejected signature has its message, unless that repeats the header.
    let signed = |header: &str| RawRequest::kms("ListAliases", "{}").header("authorization", header);
    let scope = format!("{ACCOUNT}/20260101/{FIRST_REGION}/s3/aws4_request");
    let wrong_service = format!("AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host, Signature={:064}", 0);
    let request = signed(&wrong_service).header("x-amz-date", "20260101T000000Z");
    request.send(&cluster.endpoint).await.unwrap();
    let rejected = page.rows("operation=ListAliases").await.remove(0);
    assert!(rejected["message"].as_str().unwrap().contains("scoped to correct service"), "{rejected}");
    assert_eq!(rejected["region"], FIRST_REGION);
    signed("AWS4-HMAC-SHA256 hunter2").send(&cluster.endpoint).await.unwrap();
    let rows = page.rows("operation=ListAliases").await;
    assert!(rows.len() == 2 && !json!(rows).to_string().contains("hunter2"), "{rows:?}");

    // A call that an outage fails has its caller's ARN, unless the node was too slow to name it.
    cluster.run(&format!("fault outage {FIRST_REGION}")).await;
    let root = format!("arn:aws:iam::{ACCOUNT}:root");
    let lost = wait::until("a row with the caller's ARN", wait::LONG, async || {
        cluster.call("GenerateRandom", &json!({ "NumberOfBytes": 1 })).await;
        page.rows("operation=GenerateRandom").await.into_iter().find(|row| row["principal"] == root)
    })
    .await;
    assert!(lost["fault"].is_u64() && lost["call"].is_u64() && lost["region"] == FIRST_REGION, "{lost}");
}
