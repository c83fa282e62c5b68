//! Who may do what to custom key stores.

use serde_json::{Value, json};

use crate::authorization::matrix::start_with;
use crate::authorization::people::{OWNER, People, own};

/// Each operation, as a request that would be taken or told that there is no such store.
fn requests() -> Vec<(&'static str, Value)> {
    let id = json!({ "CustomKeyStoreId": "cks-12345678901234567" });
    let mut renamed = id.clone();
    renamed["NewCustomKeyStoreName"] = "new".into();
    let new = json!({
        "CustomKeyStoreName": "store",
        "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyConnectivity": "PUBLIC_ENDPOINT",
        // Whoever has it called is told that it cannot be.
        "XksProxyUriEndpoint": "https://xks.example.com",
        "XksProxyUriPath": "/kms/xks/v1",
        "XksProxyAuthenticationCredential": {
            "AccessKeyId": "ABCDEFGHIJKLMNOPQRST",
            "RawSecretAccessKey": "aSecretAccessKeyOfAProxyOfKeysWith43Letters0",
        },
    });
    vec![
        ("CreateCustomKeyStore", new),
        ("UpdateCustomKeyStore", renamed),
        ("ConnectCustomKeyStore", id.clone()),
        ("DisconnectCustomKeyStore", id.clone()),
        ("DeleteCustomKeyStore", id.clone()),
        ("DescribeCustomKeyStores", id),
    ]
}

/// Catches an operation on custom key stores that asks for no permission, or for another's; and a proxy that is
/// called for somebody who may not make a store.
#[tokio::test(flavor = "multi_thread")]
async fn each_operation_has_a_permission_of_its_own() {
    let mut people = People::default();
    let nobody = people.user(OWNER, "nobody", &[]);
    let people_who_may: Vec<_> = requests()
        .into_iter()
        .map(|(operation, _)| {
            let allowed = own("Allow", "Action", &[format!("kms:{operation}")]);
            (operation, people.user(OWNER, operation, &[allowed]))
        })
        .collect();
    let (_dev, _folder, bench) = start_with(people, &["--nodes", "1"]).await;
    for (operation, body) in requests() {
        let arn = &nobody.arn;
        let text = format!(
            "User: {arn} is not authorized to perform: kms:{operation} on resource: * because no \
             identity-based policy allows the kms:{operation} action"
        );
        let denied = Err(("AccessDeniedException".to_owned(), text));
        assert_eq!(bench.here.ask(&nobody, operation, &body).await, denied);
        for (allowed, person) in &people_who_may {
            let answer = bench.here.ask(person, operation, &body).await;
            let (code, _) = answer.expect_err("there is no such store and no such proxy");
            let expected = match (*allowed == operation, operation) {
                (false, _) => "AccessDeniedException",
                (true, "CreateCustomKeyStore") => "XksProxyUriUnreachableException",
                (true, _) => "CustomKeyStoreNotFoundException",
            };
            assert_eq!(code, expected, "{operation} by who may {allowed}");
        }
    }
}
