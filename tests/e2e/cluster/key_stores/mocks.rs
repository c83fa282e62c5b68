//! Tests that keys in the built-in mock key stores survive restarts, copies and lockouts.

use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use keyrum_xks::{MOCK_CLUSTER_ID, MOCK_INITIAL_PASSWORD, MOCK_PROXY_CREDENTIAL, MOCK_PROXY_HOST, MOCK_PROXY_PATH};
use serde_json::{Value, json};

const PLAINTEXT: &str = "aGVsbG8=";

/// A Region and a Decrypt request that must succeed in it.
type Ciphertext = (&'static str, Value);

fn two_regions() -> ClusterSpec {
    ClusterSpec { regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)], ..ClusterSpec::one_region(1) }
}

/// Sends a request, and repeats it if a busy machine misses the key store's deadline.
async fn call(cluster: &Cluster, region: &str, operation: &str, body: &Value) -> RawResponse {
    let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature("111122223333", region);
    wait::until(operation, wait::LONG, async || {
        let response = request.send(cluster.endpoint()).await.unwrap();
        let text = response.text();
        let timed_out = text.contains("in time") || text.contains("KMS cannot communicate");
        (!timed_out).then_some(response)
    })
    .await
}

/// Encrypts with a key in the mock proxy and a key in the mock HSM, in each Region.
async fn encrypt_everywhere(cluster: &Cluster) -> Vec<Ciphertext> {
    let anchor = cluster.data().join("key-stores/cluster/customerCA.crt");
    let hsm = json!({
        "CustomKeyStoreName": "hsm",
        "CloudHsmClusterId": MOCK_CLUSTER_ID,
        "TrustAnchorCertificate": std::fs::read_to_string(anchor).unwrap(),
        "KeyStorePassword": MOCK_INITIAL_PASSWORD,
    });
    let proxy = json!({
        "CustomKeyStoreName": "proxy",
        "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyConnectivity": "PUBLIC_ENDPOINT",
        "XksProxyUriEndpoint": format!("https://{MOCK_PROXY_HOST}"),
        "XksProxyUriPath": MOCK_PROXY_PATH,
        "XksProxyAuthenticationCredential": MOCK_PROXY_CREDENTIAL.parse::<Value>().unwrap(),
    });
    let mut ciphertexts = Vec::new();
    for region in [FIRST_REGION, SECOND_REGION] {
        let ok = async |operation: &str, body: &Value| {
            let response = call(cluster, region, operation, body).await;
            assert_eq!(response.status, 200, "{}", response.text());
            response.json()
        };
        for (store, mut key) in [
            (&hsm, json!({ "Origin": "AWS_CLOUDHSM" })),
            (&proxy, json!({ "Origin": "EXTERNAL_KEY_STORE", "XksKeyId": "foo" })),
        ] {
            let store = ok("CreateCustomKeyStore", store).await;
            ok("ConnectCustomKeyStore", &store).await;
            wait::until_true("connected store", wait::LONG, async || {
                let described = ok("DescribeCustomKeyStores", &store).await;
                described["CustomKeyStores"][0]["ConnectionState"] == "CONNECTED"
            })
            .await;
            key["CustomKeyStoreId"] = store["CustomKeyStoreId"].clone();
            let key = ok("CreateKey", &key).await;
            let plain = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "Plaintext": PLAINTEXT });
            let encrypted = ok("Encrypt", &plain).await;
            ciphertexts.push((region, json!({ "CiphertextBlob": encrypted["CiphertextBlob"] })));
        }
    }
    ciphertexts
}

async fn assert_decrypts(cluster: &Cluster, ciphertexts: &[Ciphertext]) {
    for (region, request) in ciphertexts {
        let response = call(cluster, region, "Decrypt", request).await.json();
        assert_eq!(response["Plaintext"], PLAINTEXT, "{region}: {response}");
    }
}

/// Runs a command that must succeed, and returns its output.
async fn run(cluster: &Cluster, subcommand: &str, args: &[&str]) -> String {
    let output = cluster.run_keyrum(subcommand, args).await;
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Catches anything in a used data directory that is neither copied nor listed as disposable (in `data/disposable.rs`
/// of the node crate), a copy without the mocks' keys, and a copy that inherits injected faults.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_omits_only_what_is_disposable() {
    let cluster = Cluster::up(&two_regions()).await;
    let ciphertexts = encrypt_everywhere(&cluster).await;
    // Use many features, so that the data directory contains every kind of file, and inject faults into the mocks.
    run(&cluster, "domain-key", &["rotate"]).await;
    cluster.command(&["certs", "rotate"]).await;
    cluster.command(&["add", "us-east-1/2"]).await;
    cluster.command(&["remove", "us-east-1/2"]).await;
    run(&cluster, "fault", &["store-forgets"]).await;
    let faults = cluster.data().join("key-stores/proxy/faults.json");
    std::fs::write(faults, r#"{"answer":"garbage"}"#).unwrap();
    // Add an unknown entry at every level of the data directory. The copy must report exactly these as omitted.
    let unknown = ["unknown", "us-east-1/node-1/unknown", "us-east-1/unknown"].map(|name| cluster.data().join(name));
    for path in &unknown {
        std::fs::create_dir(path).unwrap();
    }

    let mut copy = Cluster::prepare(&two_regions());
    let output = run(&cluster, "cluster", &["backup", "--output", copy.data().to_str().unwrap()]).await;
    let omitted = output.lines().filter_map(|line| line.split_once(" is not in the copy"));
    let omitted: Vec<_> = omitted.map(|(path, _)| std::path::PathBuf::from(path)).collect();
    assert_eq!(omitted, unknown);
    drop(cluster);
    copy.start().await;
    assert_decrypts(&copy, &ciphertexts).await;
}

/// Catches Regions that invalidate each other's password in the mock HSM, and a data directory that cannot be
/// recovered after an older binary did so.
#[tokio::test(flavor = "multi_thread")]
async fn regions_share_the_mock_hsm() {
    let mut cluster = Cluster::prepare(&two_regions());
    let unlock_before_first_start = cluster.run_keyrum("hsm", &["unlock"]).await;
    assert!(!unlock_before_first_start.status.success());
    cluster.start().await;
    let ciphertexts = encrypt_everywhere(&cluster).await;
    cluster.stop().await;
    cluster.start().await;
    assert_decrypts(&cluster, &ciphertexts).await;

    // Recreate the state that an older binary left: a single password, and a locked user.
    cluster.stop().await;
    let hsm = cluster.data().join("key-stores/cluster");
    std::fs::remove_dir_all(hsm.join("passwords")).unwrap();
    let user = json!({ "password": "a".repeat(32), "wrong": 5 });
    std::fs::write(hsm.join("user.json"), user.to_string()).unwrap();
    cluster.start().await;
    let locked = call(&cluster, FIRST_REGION, "Decrypt", &ciphertexts[0].1).await.text();
    assert!(locked.contains("keyrum hsm unlock"), "{locked}");
    let output = run(&cluster, "hsm", &["unlock"]).await;
    assert!(output.contains("keyrumstandin: unlocked"), "{output}");
    assert_decrypts(&cluster, &ciphertexts).await;
}
