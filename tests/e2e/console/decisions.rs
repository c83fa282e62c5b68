//! Tests the console's list of calls, its explanations of authorization decisions, and its view of a key's past states.

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use serde_json::{Value, json};

use crate::console::client::Client;
use crate::console::page::Page;
use crate::console::{ACCOUNT, REGION, client, small_cluster};

const OTHER_ACCOUNT: &str = "444455556666";

/// Catches a denied request that the page omits or shows without the deciding policy statement, and an explanation that
/// disagrees with the API's response. Also catches caller-supplied text that is rendered as HTML.
#[tokio::test(flavor = "multi_thread")]
async fn a_denied_call_is_explained() {
    const HOSTILE: &str = "</script><img src=x onerror='window.broken=1'><b id=bold>x</b>";
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let root_arn = format!("arn:aws:iam::{ACCOUNT}:root");
    let policy = json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Principal": { "AWS": root_arn }, "Action": "kms:*", "Resource": "*" },
        { "Sid": HOSTILE, "Effect": "Allow", "Principal": { "AWS": OTHER_ACCOUNT }, "Action": "kms:Encrypt", "Resource": "*",
          "Condition": { "StringEquals": { "kms:EncryptionContext:team": "payments" } } },
        { "Effect": "Deny", "Principal": "*", "Action": "kms:Decrypt", "Resource": "*",
          "Condition": { "StringNotEquals": { "kms:EncryptionContext:team": "ledger" } } },
    ] });
    let kms = client(&dev);
    let created = kms.create_key().policy(policy.to_string()).send().await;
    let key = created.unwrap().key_metadata.unwrap();
    // An Encrypt with the wrong context is denied. The explanation names the condition, and omits the plaintext.
    page.press("Calls").await;
    page.expect_text("CreateKey").await;
    page.enter("Principal", OTHER_ACCOUNT).await;
    page.expect_text("No calls match the filters").await;
    let body = json!({ "KeyId": key.arn(), "Plaintext": "c2VjcmV0", "EncryptionContext": { "team": HOSTILE } });
    let request = RawRequest::kms("Encrypt", body.to_string()).with_dummy_signature(OTHER_ACCOUNT, REGION);
    let request = request.header("user-agent", HOSTILE).send(&dev.ready.endpoint).await;
    assert_eq!(request.unwrap().status.as_u16(), 400);
    page.press("Why was Encrypt denied").await;
    page.expect_text(&format!("requires kms:EncryptionContext:team \"payments\", and the request has {HOSTILE}")).await;
    page.expect_text(HOSTILE).await;
    assert_eq!(page.evaluate("document.body.innerText.includes('c2VjcmV0')"), false);

    // The "What if" view allows the request with the right context, and so does the API.
    page.press("Ask what if").await;
    page.expect_text("Denied").await;
    page.enter("Encryption context", "team=payments").await;
    page.press("Evaluate").await;
    page.expect_text("Allowed").await;
    page.expect_text("--encryption-context=team=payments").await;
    page.enter("Through a service", "s3").await;
    page.enter("Source ARN", "bucket").await;
    page.press("Evaluate").await;
    page.expect_text("must be an ARN such as").await;
    page.enter("Source ARN", "arn:aws:s3:::bucket").await;
    page.press("Evaluate").await;
    page.expect_text("--via-service=s3").await;
    let other_account = keyrum_tests::sdk::client(&dev.ready.endpoint, REGION, OTHER_ACCOUNT);
    let encrypted = other_account
        .encrypt()
        .key_id(key.arn().unwrap())
        .plaintext(Blob::new("x"))
        .encryption_context("team", "payments");
    let ciphertext = encrypted.send().await.unwrap().ciphertext_blob.unwrap();
    page.enter("Encryption context", "team").await;
    page.press("Evaluate").await;
    page.expect_text("is not a valid pair").await;
    assert_eq!(page.evaluate("window.broken ?? document.getElementById('bold')"), Value::Null);

    // A denied Decrypt has no `KeyId`, but its explanation must still name the key.
    let decrypted = other_account.decrypt().ciphertext_blob(ciphertext).encryption_context("team", "payments");
    decrypted.send().await.unwrap_err();
    page.press("Calls").await;
    page.press("Why was Decrypt denied").await;
    page.expect_text("the condition StringNotEquals kms:EncryptionContext:team \"ledger\" is false").await;
    page.press("Ask what if").await;
    page.wait_until("the verdict", "document.querySelector('.verdict')?.textContent === 'Denied'").await;
    page.expect_text(&format!("Decrypt {}", key.arn().unwrap())).await;
    page.assert_no_errors();
}

/// Catches a denied call whose explanation says "Allowed", because it evaluates the current policy.
#[tokio::test(flavor = "multi_thread")]
async fn a_denial_under_a_lag_shows_the_old_policy() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let allow = json!({ "Effect": "Allow", "Principal": { "AWS": ACCOUNT }, "Action": "kms:*", "Resource": "*" });
    let deny =
        json!({ "Sid": "OldDeny", "Effect": "Deny", "Principal": "*", "Action": "kms:DisableKey", "Resource": "*" });
    let policy = |statements: &[&Value]| json!({ "Version": "2012-10-17", "Statement": statements }).to_string();
    let kms = client(&dev);
    let created = kms.create_key().policy(policy(&[&allow, &deny])).send().await;
    let key = created.unwrap().key_metadata.unwrap().key_id;
    let mut lag = RawRequest::keyrum_route("POST", "faults");
    lag.body = r#"{"fault":"lag"}"#.into();
    assert_eq!(lag.send(&dev.ready.endpoint).await.unwrap().status, 200);
    let put = kms.put_key_policy().key_id(&key).policy(policy(&[&allow]));
    put.send().await.unwrap();
    kms.disable_key().key_id(&key).send().await.unwrap_err();
    page.press("Calls").await;
    page.press("Why was DisableKey denied").await;
    for text in ["old state of a lag", "Not allowed", "OldDeny"] {
        page.expect_text(text).await;
    }
    page.assert_no_errors();
}

/// Catches a "What if" view that evaluates a different request than the denied one, because it drops the encryption
/// context, another parameter, the alias, or the properties of the connection or session. Also catches a plaintext that
/// appears in the page's URL.
#[tokio::test(flavor = "multi_thread")]
async fn what_if_repeats_the_whole_denied_request() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let awkward = json!({ "a=b": "two\nlines " });
    // Columns: the operation, its input, and the condition key and value with which a statement denies it.
    let cases = [
        (
            "Encrypt",
            json!({ "Plaintext": "c2VjcmV0", "EncryptionContext": { "env": "prod " } }),
            "kms:EncryptionContext:env",
            "prod ",
        ),
        (
            "GenerateDataKey",
            json!({ "KeySpec": "AES_256", "EncryptionContext": awkward }),
            "kms:EncryptionContext:a=b",
            "two\nlines ",
        ),
        ("ScheduleKeyDeletion", json!({ "PendingWindowInDays": 7 }), "kms:ScheduleKeyDeletionPendingWindowInDays", "7"),
        ("DescribeKey", json!({ "KeyId": "alias/named" }), "kms:RequestAlias", "alias/named"),
        ("ListGrants", json!({}), "aws:SourceIp", "127.0.0.1"),
    ];
    let id = other_client.create_key(json!({})).await;
    let alias = json!({ "AliasName": "alias/named", "TargetKeyId": id });
    other_client.call("CreateAlias", alias).await;
    for (operation, mut input, condition, value) in cases {
        let deny = json!({
            "Effect": "Deny", "Principal": "*", "Action": format!("kms:{operation}"), "Resource": "*",
            "Condition": { "StringEquals": { condition: value } },
        });
        other_client.add_statement(&id, deny).await;
        input.as_object_mut().unwrap().entry("KeyId").or_insert(json!(id));
        other_client.try_call(operation, input).await.unwrap_err();
        assert_what_if_denies(&mut page, operation).await;
    }
    page.reload();
    page.expect_text_in(".verdict", "Denied").await;

    // A session of an undeclared role, which only its session policy restricts.
    let only_sign =
        json!({ "Version": "2012-10-17", "Statement": { "Effect": "Allow", "Action": "kms:Sign", "Resource": "*" } });
    let only_sign = format!("{only_sign:#}").replace('\n', "%0A");
    let form = format!(
        "Action=AssumeRole&Version=2011-06-15&RoleArn=arn:aws:iam::{ACCOUNT}:role/app&RoleSessionName=job&Policy={only_sign}"
    );
    let request = RawRequest::sts(form).header("accept", "application/json");
    let response = request.send(&dev.ready.endpoint).await.unwrap().json();
    let session = &response["AssumeRoleResponse"]["AssumeRoleResult"]["Credentials"];
    let [key, secret, token] =
        ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| session[name].as_str().unwrap());
    let credentials = (key, secret, Some(token));
    let kms = keyrum_tests::sdk::signing_client(&dev.ready.endpoint, REGION, credentials);
    kms.enable_key().key_id(&id).send().await.unwrap_err();
    assert_what_if_denies(&mut page, "EnableKey").await;
    page.expect_text("session policy").await;
    page.assert_no_errors();
}

/// Opens "What if" for the denied request of `operation`, and checks that the request is denied again and that the URL
/// contains no plaintext.
async fn assert_what_if_denies(page: &mut Page, operation: &str) {
    page.go(&format!("#/calls?operation={operation}"));
    page.press(&format!("Why was {operation} denied")).await;
    page.press("Ask what if").await;
    page.wait_until("a verdict", "textOf('.verdict, .answer .trouble') !== ''").await;
    assert_eq!(page.text(".verdict"), "Denied", "{}", page.text("main"));
    assert_eq!(page.evaluate("location.href.includes('c2VjcmV0')"), false);
}

/// Catches a "What if" view that assumes a key for a denied request that has none.
#[tokio::test(flavor = "multi_thread")]
async fn what_if_evaluates_a_request_without_a_key() {
    const NOBODY: &str = r#"
[[account]]
id = "111122223333"
[[account.user]]
name = "nobody"
access_keys = [{ id = "AKIANOBODY0000000001", secret = "the/secret+of=nobody/001" }]
"#;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("identities.toml");
    std::fs::write(&file, NOBODY).unwrap();
    let identities = ["--identities", file.to_str().unwrap()];
    let dev = Dev::start(&[&["--ephemeral", "--nodes", "1"][..], &identities].concat()).await;
    let Some(mut page) = Page::open(&dev, "/#/calls") else {
        return;
    };
    page.expect_text("No calls yet").await;
    let credentials = ("AKIANOBODY0000000001", "the/secret+of=nobody/001", None);
    let kms = keyrum_tests::sdk::signing_client(&dev.ready.endpoint, REGION, credentials);
    kms.create_key().send().await.unwrap_err();
    page.press("Why was CreateKey denied").await;
    page.press("Ask what if").await;
    page.wait_until("the verdict", "document.querySelector('.verdict')?.textContent === 'Denied'").await;
    page.assert_no_errors();
}

/// Catches a past state that includes later changes or lacks earlier ones.
#[tokio::test(flavor = "multi_thread")]
async fn past_states_of_a_key_are_shown() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let kms = client(&dev);
    let mut ids = Vec::new();
    for description in ["First words", "Another key"] {
        let created = kms.create_key().description(description).send().await;
        ids.push(created.unwrap().key_metadata.unwrap().key_id);
    }
    let [id, other_id] = &ids[..] else { panic!("expected two keys") };
    // The alias points to the key only while rotation is being enabled.
    let alias = "alias/moving";
    kms.create_alias().alias_name(alias).target_key_id(other_id).send().await.unwrap();
    kms.update_alias().alias_name(alias).target_key_id(id).send().await.unwrap();
    kms.enable_key_rotation().key_id(id).send().await.unwrap();
    kms.update_alias().alias_name(alias).target_key_id(other_id).send().await.unwrap();
    kms.update_key_description().key_id(id).description("Last words").send().await.unwrap();
    kms.disable_key().key_id(id).send().await.unwrap();

    page.go(&format!("#/keys/{REGION}/{ACCOUNT}/{id}"));
    page.expect_text("6 entries").await;
    let dialog_contains = |text: &str, expected: bool| {
        let text = json!(text);
        format!("(document.querySelector('dialog .past')?.innerText.includes({text}) ?? null) === {expected}")
    };
    page.press("View state after log entry").await;
    page.wait_until("the newest state", &dialog_contains("Last words", true)).await;
    page.wait_until("the Disabled state", &dialog_contains("Disabled", true)).await;
    // Step back through the changes, one per row. `expected` is whether that state shows the text.
    for (text, expected) in
        [("Disabled", false), ("First words", true), (alias, true), ("Every 365 days", false), (alias, false)]
    {
        page.press("Earlier").await;
        page.wait_until(text, &dialog_contains(text, expected)).await;
    }
    page.press("Close").await;
    page.assert_no_errors();
}
