//! Permissions for the custom key store operations.

use serde_json::{Value, json};

use crate::authorization::callers::{IdentityFile, OWNER_ACCOUNT, identity_statement};
use crate::authorization::matrix::start_cluster_with;

/// Returns a well-formed request for each operation. If authorized, each fails because its store or proxy does not
/// exist.
fn requests() -> Vec<(&'static str, Value)> {
    let id = json!({ "CustomKeyStoreId": "cks-12345678901234567" });
    let mut renamed = id.clone();
    renamed["NewCustomKeyStoreName"] = "new".into();
    let create = json!({
        "CustomKeyStoreName": "store",
        "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyConnectivity": "PUBLIC_ENDPOINT",
        // An authorized caller gets XksProxyUriUnreachableException for this host.
        "XksProxyUriEndpoint": "https://xks.example.com",
        "XksProxyUriPath": "/kms/xks/v1",
        "XksProxyAuthenticationCredential": {
            "AccessKeyId": "ABCDEFGHIJKLMNOPQRST",
            "RawSecretAccessKey": "aSecretAccessKeyOfAProxyOfKeysWith43Letters0",
        },
    });
    vec![
        ("CreateCustomKeyStore", create),
        ("UpdateCustomKeyStore", renamed),
        ("ConnectCustomKeyStore", id.clone()),
        ("DisconnectCustomKeyStore", id.clone()),
        ("DeleteCustomKeyStore", id.clone()),
        ("DescribeCustomKeyStores", id),
    ]
}

/// Catches a custom key store operation that requires no permission or the wrong one, and a proxy that is contacted for
/// an unauthorized caller.
#[tokio::test(flavor = "multi_thread")]
async fn each_operation_requires_its_own_permission() {
    let mut identities = IdentityFile::default();
    let unprivileged = identities.add_user(OWNER_ACCOUNT, "nobody", &[]);
    let callers_by_operation: Vec<_> = requests()
        .into_iter()
        .map(|(operation, _)| {
            let allowed = identity_statement("Allow", "Action", &[format!("kms:{operation}")]);
            (operation, identities.add_user(OWNER_ACCOUNT, operation, &[allowed]))
        })
        .collect();
    let (_dev, _dir, fixture) = start_cluster_with(identities, &["--nodes", "1"]).await;
    for (operation, body) in requests() {
        let arn = &unprivileged.arn;
        let text = format!(
            "User: {arn} is not authorized to perform: kms:{operation} on resource: * because no \
             identity-based policy allows the kms:{operation} action"
        );
        let denied = Err(("AccessDeniedException".to_owned(), text));
        assert_eq!(fixture.client.call(&unprivileged, operation, &body).await, denied);
        for (allowed, caller) in &callers_by_operation {
            let response = fixture.client.call(caller, operation, &body).await;
            let (code, _) = response.expect_err("there is no such store and no such proxy");
            let expected = match (*allowed == operation, operation) {
                (false, _) => "AccessDeniedException",
                (true, "CreateCustomKeyStore") => "XksProxyUriUnreachableException",
                (true, _) => "CustomKeyStoreNotFoundException",
            };
            assert_eq!(code, expected, "{operation} by a caller who is allowed only {allowed}");
        }
    }
}
