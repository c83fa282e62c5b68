//! Provokes every API error about custom key stores, and every `ConnectionErrorCode`.

use std::collections::BTreeSet;

use keyrum_runtime::World;
use keyrum_tests::wait;
use keyrum_types::ConnectionError;
use keyrum_xks::MockKeyStore;
use serde_json::{Value, json};

use super::cloudhsm::{MOCK_CLUSTER, STRICT_CLUSTER};
use super::{Fixture, proxy_store_request, store_request, with_field, xks_key_request};

const PUBLIC_HOST: &str = "https://xks.keyrum.internal";

/// Faults of the mock proxy, each with the `ConnectionErrorCode` that it causes.
const PROXY_CONNECTION_ERRORS: &[(&str, &str)] = &[
    (r#"{"answer":"AuthenticationFailedException"}"#, "INVALID_CREDENTIALS"),
    (r#"{"hangsUp":true}"#, "NETWORK_ERRORS"),
    (r#"{"answer":"AccessDeniedException"}"#, "XKS_PROXY_ACCESS_DENIED"),
    (r#"{"answer":"InvalidUriPathException"}"#, "XKS_PROXY_INVALID_CONFIGURATION"),
    (r#"{"answer":"garbage"}"#, "XKS_PROXY_INVALID_RESPONSE"),
    (r#"{"managersDown":1}"#, "XKS_PROXY_NOT_REACHABLE"),
    (r#"{"delayMs":60000}"#, "XKS_PROXY_TIMED_OUT"),
    (r#"{"answer":"VpcEndpointServiceNotFound"}"#, "XKS_VPC_ENDPOINT_SERVICE_NOT_FOUND"),
    (r#"{"answer":"VpcEndpointServiceInvalid"}"#, "XKS_VPC_ENDPOINT_SERVICE_INVALID_CONFIGURATION"),
];

/// Faults of the mock cluster, each with the `ConnectionErrorCode` that it causes.
const CLUSTER_CONNECTION_ERRORS: &[(&str, &str)] = &[
    (r#"{"answer":"HsmIncorrectPassword"}"#, "INVALID_CREDENTIALS"),
    (r#"{"hangsUp":true}"#, "NETWORK_ERRORS"),
    (r#"{"answer":"InternalException"}"#, "INTERNAL_ERROR"),
    (r#"{"answer":"HsmClusterNotFound"}"#, "CLUSTER_NOT_FOUND"),
    (r#"{"managersDown":2}"#, "INSUFFICIENT_CLOUDHSM_HSMS"),
    (r#"{"answer":"HsmSubnetNotFound"}"#, "SUBNET_NOT_FOUND"),
    (r#"{"answer":"HsmSubnetFull"}"#, "INSUFFICIENT_FREE_ADDRESSES_IN_SUBNET"),
    (r#"{"answer":"HsmUserNotFound"}"#, "USER_NOT_FOUND"),
    (r#"{"answer":"HsmUserLockedOut"}"#, "USER_LOCKED_OUT"),
    (r#"{"answer":"HsmUserLoggedIn"}"#, "USER_LOGGED_IN"),
];

/// Catches a connection error code that is wrong or never occurs, and a store that does not recover from the error.
#[tokio::test(flavor = "multi_thread")]
async fn every_connection_error_code_is_reported() {
    // Start a second proxy for the TLS error at the end of this test.
    let world = World::real();
    let dir = tempfile::tempdir().unwrap();
    let other_proxy = MockKeyStore::open(&world, dir.path()).unwrap();
    other_proxy.certificate(&["another.example.com".to_owned()]).unwrap();
    let listening = other_proxy.listen("127.0.0.1:0", "/kms/xks/v1").await.unwrap();
    let host = format!("xks.example.com={}", listening.addr());
    let ca_file = dir.path().join("certificate.pem");
    let args =
        ["--nodes", "1", "--regions", "us-east-1", "--xks-host", &host, "--xks-authority", ca_file.to_str().unwrap()];
    let fixture = Fixture::start(&args).await;
    let mut seen = BTreeSet::new();
    let mut assert_connect_fails = async |store: &str, code: &str| {
        let actual = wait::until(code, wait::LONG, async || {
            fixture.ok("ConnectCustomKeyStore", store_request(store)).await;
            let failed = fixture.wait_for_state(store, "FAILED").await;
            fixture.disconnect(store).await;
            let actual = failed["ConnectionErrorCode"].as_str().unwrap().to_owned();
            // Retry after an unexpected timeout, because a busy machine can exceed the limit of 250 ms.
            (actual == code || actual != "XKS_PROXY_TIMED_OUT").then_some(actual)
        });
        assert_eq!(actual.await, code);
        seen.insert(code.to_owned());
    };
    for (mock, request, rows) in [
        ("proxy", proxy_store_request("proxy"), PROXY_CONNECTION_ERRORS),
        ("cluster", fixture.cluster_store_request("cluster", MOCK_CLUSTER), CLUSTER_CONNECTION_ERRORS),
    ] {
        let store = fixture.create_store(request).await;
        for (faults, code) in rows {
            fixture.set_faults(mock, &serde_json::from_str(faults).unwrap());
            assert_connect_fails(&store, code).await;
        }
        fixture.set_faults(mock, &json!({}));
        fixture.connect(&store).await;
    }
    // This proxy's certificate is for another host. Creating the store succeeds, because a proxy behind a VPC endpoint
    // is not contacted until the store connects.
    let request_with_vpc = with_vpc_endpoint(with_field(
        proxy_store_request("private"),
        "XksProxyUriEndpoint",
        "https://xks.example.com".into(),
    ));
    let store = fixture.create_store(request_with_vpc).await;
    assert_connect_fails(&store, "XKS_PROXY_INVALID_TLS_CONFIGURATION").await;
    let all = ConnectionError::ALL.iter().map(|code| code.name().to_owned());
    assert_eq!(seen, all.collect());
}

/// Changes a CreateCustomKeyStore request to use a VPC endpoint service.
fn with_vpc_endpoint(store: Value) -> Value {
    let store = with_field(store, "XksProxyConnectivity", "VPC_ENDPOINT_SERVICE".into());
    let service = "com.amazonaws.vpce.us-east-1.vpce-svc-example1".into();
    with_field(store, "XksProxyVpcEndpointServiceName", service)
}

/// Catches an error of the API model that never occurs, or that occurs for the wrong reason.
#[tokio::test(flavor = "multi_thread")]
async fn every_key_store_error_is_returned() {
    let fixture = Fixture::start(&["--nodes", "1", "--regions", "us-east-1"]).await;
    let mut seen = BTreeSet::new();
    let mut assert_error = async |operation: &str, body: Value, error: &str| {
        let actual = fixture.error(operation, body).await;
        assert_eq!(actual, format!("{error}Exception"), "{operation}");
        seen.insert(actual);
    };
    let create = "CreateCustomKeyStore";
    let update = "UpdateCustomKeyStore";
    let proxy_at = |name: &str, host: &str, path: &str| {
        let store = with_field(proxy_store_request(name), "XksProxyUriEndpoint", host.into());
        with_field(store, "XksProxyUriPath", path.into())
    };

    // Errors of CloudHSM key stores.
    let cluster = fixture.cluster_store_request("cluster", MOCK_CLUSTER);
    // The mock cluster has two HSMs, and `managersDown` is the number that are unavailable.
    for (hsms_down, error) in [(2, "CloudHsmClusterNotActive"), (1, "CloudHsmClusterInvalidConfiguration")] {
        fixture.set_faults("cluster", &json!({ "managersDown": hsms_down }));
        assert_error(create, cluster.clone(), error).await;
    }
    fixture.set_faults("cluster", &json!({}));
    let unknown = fixture.cluster_store_request("cluster", "cluster-abcdefghijk");
    assert_error(
        create,
        with_field(unknown.clone(), "TrustAnchorCertificate", "none".into()),
        "CloudHsmClusterNotFound",
    )
    .await;
    assert_error(create, unknown, "CloudHsmClusterNotFound").await;
    let invalid_anchor = with_field(cluster.clone(), "TrustAnchorCertificate", "none".into());
    assert_error(create, invalid_anchor, "IncorrectTrustAnchor").await;
    let store = fixture.create_store(cluster).await;
    assert_error(create, fixture.cluster_store_request("second", MOCK_CLUSTER), "CloudHsmClusterInUse").await;
    let change_cluster = with_field(store_request(&store), "CloudHsmClusterId", STRICT_CLUSTER.into());
    assert_error(update, change_cluster, "CloudHsmClusterNotRelated").await;
    fixture.connect(&store).await;
    let password = with_field(store_request(&store), "KeyStorePassword", "kmsPswd2".into());
    assert_error(update, password, "CustomKeyStoreInvalidState").await;
    let random = with_field(store_request(&store), "NumberOfBytes", 8.into());
    let key = with_field(store_request(&store), "Origin", "AWS_CLOUDHSM".into());
    fixture.set_faults("cluster", &json!({ "managersDown": 1 }));
    assert_error("CreateKey", key, "CloudHsmClusterInvalidConfiguration").await;
    fixture.ok("GenerateRandom", random.clone()).await;
    fixture.set_faults("cluster", &json!({ "managersDown": 2 }));
    assert_error("GenerateRandom", random, "CustomKeyStoreInvalidState").await;

    // Errors of external key stores. The parent module tests every proxy fault.
    for (fault, error) in [
        ("VpcEndpointServiceNotFound", "XksProxyVpcEndpointServiceNotFound"),
        ("VpcEndpointServiceInvalid", "XksProxyVpcEndpointServiceInvalidConfiguration"),
    ] {
        fixture.set_faults("proxy", &json!({ "answer": fault }));
        assert_error(create, with_vpc_endpoint(proxy_store_request("private")), error).await;
    }
    for (fault, error) in [
        ("garbage", "XksProxyInvalidResponse"),
        ("AuthenticationFailedException", "XksProxyIncorrectAuthenticationCredential"),
        ("InvalidUriPathException", "XksProxyInvalidConfiguration"),
    ] {
        fixture.set_faults("proxy", &json!({ "answer": fault }));
        assert_error(create, proxy_store_request("proxy"), error).await;
    }
    fixture.set_faults("proxy", &json!({}));
    let unreachable = proxy_at("proxy", "https://nowhere.example.com", "/kms/xks/v1");
    assert_error(create, unreachable, "XksProxyUriUnreachable").await;
    let store = fixture.create_store(proxy_store_request("proxy")).await;
    assert_error(create, proxy_at("proxy", PUBLIC_HOST, "/a/kms/xks/v1"), "CustomKeyStoreNameInUse").await;
    assert_error(create, proxy_store_request("second"), "XksProxyUriInUse").await;
    let same_endpoint = with_vpc_endpoint(proxy_at("second", PUBLIC_HOST, "/a/kms/xks/v1"));
    assert_error(create, same_endpoint, "XksProxyUriEndpointInUse").await;
    fixture.connect(&store).await;
    // The mock proxy has no key `nowhere`, and its `impotent_key` can neither encrypt nor decrypt.
    for (key, error) in [("nowhere", "XksKeyNotFound"), ("impotent_key", "XksKeyInvalidConfiguration")] {
        assert_error("CreateKey", xks_key_request(&store, key), error).await;
    }
    fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    assert_error("CreateKey", xks_key_request(&store, "foo"), "XksKeyAlreadyInUse").await;
    fixture.disconnect(&store).await;
    assert_error("DeleteCustomKeyStore", store_request(&store), "CustomKeyStoreHasCMKs").await;
    assert_error("DeleteCustomKeyStore", store_request("cks-1"), "CustomKeyStoreNotFound").await;

    // Two stores exist, and the limit is ten. These proxies need not exist, because creating a store with a VPC
    // endpoint does not contact its proxy.
    for number in 0..8 {
        let host = format!("https://{number}.example.com");
        let mut store = with_vpc_endpoint(proxy_at(&number.to_string(), &host, "/kms/xks/v1"));
        // Store 0 takes the default service name, so store 1 is rejected until it has its own.
        let service = "XksProxyVpcEndpointServiceName";
        if number == 1 {
            assert_error(create, store.clone(), "XksProxyVpcEndpointServiceInUse").await;
        }
        store[service] = format!("com.amazonaws.vpce.us-east-1.vpce-svc-{number}").into();
        if number == 0 {
            store = with_vpc_endpoint(store);
        }
        fixture.create_store(store).await;
    }
    let eleventh = with_vpc_endpoint(proxy_at("eleventh", "https://11.example.com", "/kms/xks/v1"));
    let service = "com.amazonaws.vpce.us-east-1.vpce-svc-11".into();
    let eleventh = with_field(eleventh, "XksProxyVpcEndpointServiceName", service);
    assert_error(create, eleventh, "LimitExceeded").await;

    // Check that this test provoked every key store error that the API model lists.
    let model = include_str!("../../../../crates/server/model/kms-service-model.json");
    let model: Value = serde_json::from_str(model).unwrap();
    let operations = model["operations"].as_object().unwrap().iter();
    let store_operations = operations.filter(|(name, _)| name.contains("CustomKeyStore") || *name == "CreateKey");
    let errors = store_operations.flat_map(|(_, operation)| operation["errors"].as_array().unwrap());
    let errors = errors.map(|error| error["shape"].as_str().unwrap().to_owned());
    let is_store_error = |error: &String| {
        ["CloudHsm", "CustomKeyStore", "Xks", "IncorrectTrust"].iter().any(|prefix| error.starts_with(prefix))
    };
    let missing: Vec<_> = errors.filter(is_store_error).filter(|error| !seen.contains(error)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// Catches an update of a VPC endpoint service's name that resets its owner, and an ignored update of the owner alone.
#[tokio::test(flavor = "multi_thread")]
async fn a_services_owner_changes_only_on_request() {
    let fixture = Fixture::start(&["--nodes=1", "--regions=us-east-1"]).await;
    let store = fixture.create_store(with_vpc_endpoint(proxy_store_request("store"))).await;
    let (owner, name) = ("444455556666", "com.amazonaws.vpce.us-east-1.vpce-svc-example2");
    for (field, value) in [("XksProxyVpcEndpointServiceOwner", owner), ("XksProxyVpcEndpointServiceName", name)] {
        fixture.ok("UpdateCustomKeyStore", with_field(store_request(&store), field, value.into())).await;
    }

    let proxy = &fixture.describe_store(&store).await["XksProxyConfiguration"];
    assert_eq!([&proxy["VpcEndpointServiceOwner"], &proxy["VpcEndpointServiceName"]], [owner, name]);
}
