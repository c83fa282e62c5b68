//! Compares the check's prediction for random deployments with real calls before and during a real outage.
//!
//! The check runs before any of those calls, so it must derive them itself.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use serde_json::{Value, json};

use super::generate::{Deployment, HERE, MAKER, PRINCIPALS, SERVICE, deploy};
use super::{REGIONS, items};
use crate::drop_in::{control, small_cluster};

const OPERATIONS: [&str; 2] = ["Encrypt", "Decrypt"];

#[derive(Debug, Clone)]
struct Call {
    principal: &'static str,
    operation: String,
    key_id: String,
    alias: Option<String>,
    via: Option<String>,
    context: Value,
}

/// Returns the generator's name for a principal in a report.
fn principal_of(name: &Value) -> &'static str {
    let mut all = PRINCIPALS.into_iter().chain([MAKER]);
    all.find(|principal| name.as_str().unwrap().ends_with(principal)).unwrap_or(SERVICE)
}

impl Call {
    fn of_example(example: &Value) -> Self {
        let text = |name: &str| example[name].as_str().map(str::to_owned);
        Self {
            principal: principal_of(&example["principal"]),
            operation: text("operation").unwrap(),
            key_id: text("key_id").unwrap(),
            alias: text("alias"),
            via: text("via_service"),
            context: example["encryption_context"].clone(),
        }
    }

    fn all(number: usize, key_id: &str) -> impl Iterator<Item = Self> {
        let contexts = [json!({}), json!({ "tenant": "a" }), json!({ "tenant": "ab" })];
        (0..PRINCIPALS.len() * 24).map(move |index| Self {
            principal: PRINCIPALS[index / 24],
            operation: OPERATIONS[index % 2].to_owned(),
            key_id: key_id.to_owned(),
            alias: (index & 2 != 0).then(|| format!("alias/{number}")),
            via: (index & 4 != 0).then(|| "s3".to_owned()),
            context: contexts[index / 8 % 3].clone(),
        })
    }

    fn is_in(&self, finding: &Value) -> bool {
        items(&finding["principals"]).iter().any(|name| principal_of(name) == self.principal)
            && items(&finding["operations"]).contains(&json!(self.operation))
    }
}

struct Client<'a> {
    dev: &'a Dev,
    deployment: Deployment,
    /// A ciphertext of the lost Region for each key and context.
    ciphertexts: BTreeMap<String, Value>,
}

impl Client<'_> {
    async fn send(&self, region: &str, call: &Call, (member, data): (&str, &Value)) -> Value {
        let key = call.alias.as_ref().unwrap_or(&call.key_id);
        let body = json!({ "KeyId": key, "EncryptionContext": call.context, member: data });
        let mut request = RawRequest::kms(&call.operation, body.to_string());
        if let Some(service) = &call.via {
            request = request.header("x-keyrum-via-service", service);
        }
        if call.principal == SERVICE {
            request = request.header("x-keyrum-service-principal", &SERVICE.replace(HERE, region));
        }
        let url = &self.dev.ready.endpoint;
        let request = request.signed_with(&self.deployment.credentials[call.principal], (url, region, "kms"));
        request.send(url).await.unwrap().json()
    }

    /// Returns whether a call succeeds with the right key.
    async fn works(&mut self, region: &str, call: &Call) -> bool {
        let (plaintext, name) = (("Plaintext", &json!("c2VjcmV0")), format!("{}{}", call.key_id, call.context));
        if !self.ciphertexts.contains_key(&name) {
            let encrypt = Call { principal: MAKER, operation: "Encrypt".to_owned(), alias: None, ..call.clone() };
            let ciphertext = self.send(region, &encrypt, plaintext).await["CiphertextBlob"].take();
            self.ciphertexts.insert(name.clone(), ciphertext);
        }
        let data = if call.operation == "Encrypt" { plaintext } else { ("CiphertextBlob", &self.ciphertexts[&name]) };
        self.send(region, call, data).await["KeyId"].as_str().is_some_and(|arn| arn.ends_with(&call.key_id))
    }
}

/// Returns the calls that work before the outage, and the examples of the reported breaks, which must work too.
async fn calls_before(client: &mut Client<'_>, lost: &str, findings: &[Value], text: &str) -> (Vec<Call>, Vec<Call>) {
    let (ids, mut uses, mut breaks) = (client.deployment.keys.clone(), Vec::new(), Vec::new());
    for call in ids.iter().enumerate().flat_map(|(number, id)| Call::all(number, id)) {
        if client.works(lost, &call).await {
            uses.push(call);
        }
    }
    for finding in findings.iter().filter(|finding| finding["status"] == "broken") {
        assert!(!items(&finding["examples"]).is_empty(), "{finding}: {text}");
        for call in items(&finding["examples"]).iter().map(Call::of_example) {
            assert!(client.works(lost, &call).await, "never worked: {call:?}: {text}");
            if finding["cause"] != "split-regions" {
                breaks.push(call);
            }
        }
    }

    (uses, breaks)
}

/// Asserts that each example of a split works in some Region, and that no Region serves them all.
async fn assert_real_splits(client: &mut Client<'_>, lost: &str, findings: &[Value], text: &str) {
    for finding in findings.iter().filter(|it| it["status"] == "broken" && it["cause"] == "split-regions") {
        let survivors = Vec::from_iter(REGIONS.into_iter().filter(|region| *region != lost));
        let mut serving_all = survivors.clone();
        for call in items(&finding["examples"]).iter().map(Call::of_example) {
            let mut serving = Vec::new();
            for region in &survivors {
                if client.works(region, &call).await {
                    serving.push(*region);
                }
            }
            assert!(!serving.is_empty(), "works nowhere: {call:?}: {text}");
            serving_all.retain(|region| serving.contains(region));
        }
        assert!(serving_all.is_empty(), "{serving_all:?} serves all of {finding}: {text}");
    }
}

/// Checks one deployment, and returns the statuses and causes that it had.
async fn check_seed(dev: &Dev, seed: u64) -> Vec<String> {
    let deployment = deploy(dev, &mut fastrand::Rng::with_seed(seed)).await;
    let (lost, ids) = (REGIONS[usize::from(seed % 3 == 2)], deployment.keys.clone());
    let request = json!({ "lose": lost, "operations": OPERATIONS, "keys": ids });
    let report = control(dev, "POST", "failover/check", request.clone()).await;
    let (keys, findings) = (items(&report["outages"][0]["keys"]), items(&report["outages"][0]["findings"]));
    let text = format!("seed {seed}\n{}", report["text"].as_str().unwrap());
    assert!(!text.contains("policy explain"), "a cause is unknown: {text}");

    let mut client = Client { dev, deployment, ciphertexts: BTreeMap::new() };
    let (uses, breaks) = calls_before(&mut client, lost, findings, &text).await;
    let outage = json!({ "fault": "outage", "region": lost });
    control(dev, "POST", "faults", outage).await;
    for (call, region) in breaks.iter().flat_map(|call| REGIONS.map(|region| (call, region))) {
        assert!(!client.works(region, call).await, "works in {region}: {call:?}: {text}");
    }
    // With the recorded calls, the check must be certain about each of them.
    let informed = control(dev, "POST", "failover/check", request).await;
    for call in &uses {
        let key_in = |report: &Value| {
            items(&report["outages"][0]["keys"]).iter().find(|key| key["key_id"] == call.key_id).cloned().unwrap()
        };
        let (key, mut survives) = (key_in(&report), false);
        for region in REGIONS.into_iter().filter(|region| *region != lost) {
            let works = client.works(region, call).await;
            assert!(works || !items(&key["survivors"]).contains(&json!(region)), "fails in {region}: {call:?}: {text}");
            survives |= works;
        }
        let is_reported =
            items(&key["findings"]).iter().any(|index| call.is_in(&findings[index.as_u64().unwrap() as usize]));
        assert!(survives || is_reported && key_in(&informed)["status"] == "broken", "not reported: {call:?}: {text}");
        assert_ne!(key["status"], "unused", "{call:?}: {text}");
    }
    assert_real_splits(&mut client, lost, findings, &text).await;

    let seen = keys.iter().map(|key| &key["status"]).chain(findings.iter().map(|finding| &finding["cause"]));
    seen.map(|name| name.as_str().unwrap().to_owned()).collect()
}

async fn check_seeds(seeds: impl Iterator<Item = u64>, expected: &str) {
    let (dev, mut seen) = (small_cluster(&["--regions", &REGIONS.join(",")]).await, BTreeSet::new());
    for seed in seeds {
        seen.extend(check_seed(&dev, seed).await);
        control(&dev, "POST", "reset", json!({})).await;
    }
    assert!(expected.split(' ').all(|name| seen.contains(name)), "the seeds reached only {seen:?}");
}

/// Catches a reported break that does not happen, and a failure that was not reported.
#[tokio::test(flavor = "multi_thread")]
async fn predictions_match_real_outages() {
    // Seed 36 has a split that depends on a catch-all, and so must not be certain.
    check_seeds((0..4).chain([36]), "ok no-replica identity-policy key-policy grant split-regions").await;
}

/// Catches the same defects in rarer deployments.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes; `make long-faults` runs it"]
async fn many_predictions_match_real_outages() {
    check_seeds(4..100, "ok unused key-state alias-missing alias-target boundary tag").await;
}
