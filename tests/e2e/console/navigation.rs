//! Tests which state the console keeps across links, the Region selector, and the browser's Back and Reload buttons.

use serde_json::json;

use super::client::Client;
use super::{ACCOUNT, Page, cluster_with_identities, small_cluster};

/// Catches a view that forgets its Region, its search or its filters, a search that finds no ARN, a link to a missing
/// Region that opens another one, and a copy button that copies something else.
#[tokio::test(flavor = "multi_thread")]
async fn back_reload_and_links_keep_the_state() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let europe = Client::at(&dev.ready.endpoint, "eu-west-1");
    let id = europe.create_key(json!({})).await;
    let unwanted = europe.create_key(json!({})).await;
    let alias = json!({ "AliasName": "alias/Wanted", "TargetKeyId": id });
    europe.call("CreateAlias", alias).await;
    let arn = format!("arn:aws:kms:eu-west-1:{ACCOUNT}:key/{id}");
    // The selected Region survives links and a reload.
    page.expect_text("is leader in term").await;
    page.enter("Region", "eu-west-1").await;
    page.press("Key stores").await;
    page.expect_text_in("h1", "in eu-west-1").await;
    page.press("Cluster").await;
    page.reload();
    page.press("Keys").await;
    page.expect_text(&unwanted).await;
    // Search by alias ARN, by an ARN of another Region, and by key ARN.
    page.enter("Search keys", &arn.replace(&format!("key/{id}"), "alias/Wanted")).await;
    page.expect_text("1 key found among 2 keys").await;
    page.enter("Search keys", &arn.replace("eu-west-1", "us-east-1")).await;
    page.expect_text("Search us-east-1, the Region of this ARN").await;
    page.enter("Search keys", &arn).await;
    page.expect_text("1 key found among 2 keys").await;
    page.press("alias/Wanted").await;
    page.evaluate("navigator.clipboard.writeText = async (text) => void (window.copied = text); 1");
    page.press("Copy the ARN").await;
    assert_eq!(page.evaluate("copied"), arn);
    page.expect_text_in("[aria-label=General]", " UTC").await;
    // The search and the filters of the call list survive Back and a reload.
    page.back();
    page.reload();
    page.expect_text("1 key found among 2 keys").await;
    assert_eq!(page.field_value("Search keys").await, arn);

    page.press("Calls").await;
    page.enter("Key", &arn).await;
    page.enter("Operation", "CreateAlias").await;
    page.reload();
    page.expect_text_in("tbody", "CreateAlias").await;
    page.expect_no_text_in("tbody", "CreateKey").await;
    page.go("#/create/xx-south-1");
    page.expect_text("no running Region xx-south-1").await;
    page.assert_no_errors();
}

/// Catches a proxy configuration file that does not fill in the form, a secret that reaches the address or the
/// browser's storage, and a reload that silently changes the identity.
#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_used_but_never_stored() {
    const PROXY_SECRET: &str = "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody";
    const USER_SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    let dev = cluster_with_identities().await;
    let Some(mut page) = Page::open(&dev, "/#/stores") else {
        return;
    };
    page.press("Acting as test").await;
    page.enter("Access key ID", "AKIAIOSFODNN7EXAMPLE").await;
    page.enter("Secret access key", USER_SECRET).await;
    page.confirm().await;
    page.press("Create external key store").await;
    page.enter("Proxy secret access key", "wrong").await;
    let configuration = json!({
        "XksProxyUriPath": "/uploaded/kms/xks/v1",
        "XksProxyAuthenticationCredential": { "AccessKeyId": "KEYRUMSTANDINPROXY22", "RawSecretAccessKey": PROXY_SECRET },
    });
    // Upload each content as the file `xks.json`.
    for (content, outcome) in [
        (PROXY_SECRET.to_owned(), "xks.json is not valid JSON"),
        ("{}".to_owned(), "is not a proxy configuration file"),
        (configuration.to_string(), "Loaded xks.json"),
    ] {
        page.evaluate(&format!(
            "{{ const [transfer, input] = [new DataTransfer(), document.querySelector('dialog [type=file]')]; \
             transfer.items.add(new File([{}], 'xks.json')); input.files = transfer.files; \
             input.dispatchEvent(new Event('change')); }}",
            json!(content)
        ));
        page.expect_text(outcome).await;
    }
    assert_eq!(page.field_value("Proxy secret access key").await, PROXY_SECRET);
    page.expect_text_in("dialog code", "/uploaded/kms/xks/v1").await;
    let visible =
        page.evaluate("JSON.stringify([location.href, localStorage, sessionStorage, document.body.innerText])");
    for secret in [PROXY_SECRET, USER_SECRET] {
        assert!(!visible.as_str().unwrap().contains(secret), "{visible}");
    }
    page.reload();
    page.expect_text("Enter the secret access key again").await;
    assert_eq!(page.field_value("Access key ID").await, "AKIAIOSFODNN7EXAMPLE");
    page.assert_no_errors();
}
