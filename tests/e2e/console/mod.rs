//! End-to-end tests of the web console: its workflows in a browser, and its rejection of requests from other origins.
//!
//! `KEYRUM_SCREENSHOTS=DIRECTORY` saves a screenshot of each view.

mod accessibility;
mod calls;
mod client;
mod commands;
mod concurrent_writes;
mod decisions;
mod external_material;
mod failover;
mod faults;
mod keys;
mod live_updates;
mod navigation;
mod overhead;
mod page;
mod processes;
mod roles;
mod sequence_diagram;
mod truth;

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{AlgorithmSpec, ExpirationModelType, GrantOperation, Tag, WrappingKeySpec};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_tests::http::RawRequest;
use keyrum_tests::steady_load::SteadyLoad;
use keyrum_tests::{Dev, import, sdk, wait};
use serde_json::{Value, json};

use self::page::Page;

const REGION: &str = "us-east-1";
const ACCOUNT: &str = "000000000000";

fn client(dev: &Dev) -> Client {
    sdk::client(&dev.ready.endpoint, REGION, ACCOUNT)
}

/// Starts two Regions of one node each. Tests that need no election use this cluster, because a busy machine causes
/// unplanned elections in larger ones.
async fn small_cluster() -> Dev {
    Dev::start(&["--ephemeral", "--nodes", "1"]).await
}

/// Like [`small_cluster`], with the users and roles of the example identities file.
async fn cluster_with_identities() -> Dev {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster-config/identities.toml");
    Dev::start(&["--ephemeral", "--nodes", "1", "--identities", file]).await
}

/// Like [`small_cluster`], with the example CDK app. Its role `orders` may use `alias/orders` only in the first Region.
async fn cluster_with_cdk_app() -> Dev {
    let app = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/cdk-app/cdk.out");
    Dev::start(&["--ephemeral", "--nodes", "1", "--seed-file", app]).await
}

/// Returns the address of a key's page.
fn key_address(id: &str) -> String {
    format!("#/keys/{REGION}/{ACCOUNT}/{id}")
}

/// Returns a key's policy as JSON.
async fn policy(kms: &Client, key: &str) -> Value {
    let response = kms.get_key_policy().key_id(key).send().await.unwrap();
    serde_json::from_str(response.policy().unwrap()).unwrap()
}

/// Catches a short name that is rejected as a key's user, or that is written into the policy instead of its ARN.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_user_can_have_a_short_name() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let create = RawRequest::sts("Version=2010-05-08&Action=CreateUser&UserName=ada&Path=/team/");
    create.send(&dev.ready.endpoint).await.unwrap();
    let kms = client(&dev);
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap().key_id;
    page.go(&key_address(&key));
    page.press("Add a user").await;
    page.enter("IAM user or role", "ada").await;
    let arn = format!("arn:aws:iam::{ACCOUNT}:user/team/ada");
    page.expect_text_in("dialog ins", &arn).await;
    page.confirm().await;
    assert_eq!(policy(&kms, &key).await["Statement"][1]["Principal"]["AWS"], arn);
}

/// Catches a wizard that loses input between its steps, or that gives a key a different policy than the AWS console
/// does.
#[tokio::test(flavor = "multi_thread")]
async fn the_wizard_creates_a_key() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let kms = client(&dev);
    let trust = r#"{"Statement":{"Effect":"Allow","Principal":{"AWS":"*"},"Action":"sts:AssumeRole"}}"#;
    let form = format!("Version=2010-05-08&Action=CreateRole&RoleName=Admin&AssumeRolePolicyDocument={trust}");
    RawRequest::sts(form).send(&dev.ready.endpoint).await.unwrap();

    page.press("Keys").await;
    page.press("Create key").await;
    page.press("Multi-Region key").await;
    page.press("Next").await;
    page.enter("Alias", "payments").await;
    page.enter("Description", "Seals payments").await;
    page.enter("Tag key", "team").await;
    page.enter("Tag value", "billing").await;
    page.press("Next").await;
    let admin = format!("arn:aws:iam::{ACCOUNT}:role/Admin");
    // The wizard offers the role that the IAM API created, although its account is not declared.
    page.press("Admin role").await;
    page.press("Next").await;
    page.enter("IAM user or role", &format!("arn:aws:iam::{ACCOUNT}:user/ada")).await;
    page.enter("Another AWS account", "111122223333").await;
    // The Back button keeps the input.
    page.press("Back").await;
    page.expect_text(&admin).await;
    page.press("Next").await;
    page.press("Next").await;
    page.expect_text("aws kms create-key --description 'Seals payments'").await;
    page.press("Create key").await;
    page.wait_until("the key's page", "document.querySelector('h1')?.textContent === 'alias/payments'").await;
    page.assert_no_errors();

    // The key has the entered properties, and the same policy statements as one from the AWS console.
    let key = kms.describe_key().key_id("alias/payments").send().await.unwrap();
    let key = key.key_metadata.unwrap();
    assert_eq!((key.multi_region, key.description()), (Some(true), Some("Seals payments")));
    let tags = kms.list_resource_tags().key_id(key.key_id()).send().await.unwrap();
    let tags: Vec<_> = tags.tags().iter().map(|tag| (tag.tag_key(), tag.tag_value())).collect();
    assert_eq!(tags, [("team", "billing")]);
    let created_policy = policy(&kms, key.key_id()).await;
    let sids: Vec<_> =
        created_policy["Statement"].as_array().unwrap().iter().map(|statement| &statement["Sid"]).collect();
    assert_eq!(
        sids,
        [
            "Enable IAM User Permissions",
            "Allow access for Key Administrators",
            "Allow use of the key",
            "Allow attachment of persistent resources"
        ]
    );
    assert_eq!(created_policy["Id"], "key-consolepolicy-3");
    assert_eq!(created_policy["Statement"][1]["Principal"]["AWS"], admin);

    // Create an asymmetric key too.
    page.go(&format!("#/create/{REGION}"));
    page.press("Asymmetric").await;
    page.press("Sign and verify").await;
    page.enter("Key spec", "ECC_NIST_P256").await;
    page.press("Next").await;
    page.enter("Alias", "signer").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.press("Create key").await;
    page.wait_until("the key's page", "document.querySelector('h1')?.textContent === 'alias/signer'").await;
    page.assert_no_errors();
    let key = kms.describe_key().key_id("alias/signer").send().await.unwrap();
    let key = key.key_metadata.unwrap();
    assert_eq!(key.key_spec().unwrap().as_str(), "ECC_NIST_P256");
    assert_eq!(key.key_usage().unwrap().as_str(), "SIGN_VERIFY");
}

/// Catches a page that wraps key material so that it is unusable, or that imports different material than the user
/// entered.
#[tokio::test(flavor = "multi_thread")]
async fn material_is_imported() {
    const MATERIAL: &[u8; 32] = b"32 bytes that somebody else made";
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let kms = client(&dev);
    page.go(&format!("#/create/{REGION}"));
    page.press("External").await;
    page.press("Next").await;
    page.enter("Alias", "own").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.press("Create key").await;
    page.press("Import material").await;
    page.enter("Material", &STANDARD.encode(MATERIAL)).await;
    page.press("Import").await;
    page.expect_text("Key material imported").await;
    page.assert_no_errors();

    let key = kms.describe_key().key_id("alias/own").send().await.unwrap();
    let id = key.key_metadata.unwrap().key_id;
    let ciphertext = kms.encrypt().key_id(&id).plaintext(Blob::new("plain"));
    let ciphertext = ciphertext.send().await.unwrap().ciphertext_blob.unwrap();
    // A key accepts only its original material again, so a successful reimport proves that the page imported
    // `MATERIAL`.
    kms.delete_imported_key_material().key_id(&id).send().await.unwrap();
    let request = kms.get_parameters_for_import().key_id(&id);
    let request =
        request.wrapping_algorithm(AlgorithmSpec::RsaesOaepSha256).wrapping_key_spec(WrappingKeySpec::Rsa2048);
    let parameters = request.send().await.unwrap();
    let wrapped = import::wrap("RSAES_OAEP_SHA_256", parameters.public_key.unwrap().as_ref(), MATERIAL);
    let reimport = kms.import_key_material().key_id(&id).import_token(parameters.import_token.unwrap());
    let reimport = reimport
        .encrypted_key_material(Blob::new(wrapped))
        .expiration_model(ExpirationModelType::KeyMaterialDoesNotExpire);
    reimport.send().await.unwrap();
    let decrypted = kms.decrypt().ciphertext_blob(ciphertext).send().await.unwrap();
    assert_eq!(decrypted.plaintext.unwrap().as_ref(), b"plain");
}

/// Catches a page that sends requests as a different identity than it shows, and requests that succeed with a wrong
/// signature.
#[tokio::test(flavor = "multi_thread")]
async fn requests_use_the_chosen_identity() {
    let dev = cluster_with_identities().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.press("Acting as test").await;
    page.enter("Access key ID", "AKIAIOSFODNN7EXAMPLE").await;
    page.enter("Secret access key", "not hers").await;
    page.press("Use").await;
    page.expect_text("does not match the signature you provided").await;
    page.enter("Secret access key", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY").await;
    page.press("Use").await;
    page.expect_text("Now calling as arn:aws:iam::111122223333:user/engineering/ada").await;
    // The table lists another account's key, but Ada may not describe that key.
    let created = client(&dev).create_key().send().await.unwrap();
    let id = created.key_metadata.unwrap().key_id;
    page.go(&format!("#/keys/{REGION}"));
    page.press(&id).await;
    page.expect_text("user/engineering/ada is not authorized to perform: kms:DescribeKey").await;
    page.assert_no_errors();
}

/// Catches buttons that replicate a key, move its primary or isolate a Region differently than they state, and a page
/// that does not show the result.
#[tokio::test(flavor = "multi_thread")]
async fn the_primary_moves_to_another_region() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let kms = client(&dev);
    let created = kms.create_key().multi_region(true).send().await.unwrap();
    let id = created.key_metadata.unwrap().key_id;
    page.go(&format!("#/keys/{REGION}/{ACCOUNT}/{id}"));
    page.press("Replicate…").await;
    page.confirm().await;
    page.expect_text("eu-west-1 Replica Enabled").await;
    page.press("Move the primary…").await;
    page.press("Move").await;
    let other = sdk::client(&dev.ready.endpoint, "eu-west-1", ACCOUNT);
    wait::until_true("primary in the other Region", wait::LONG, async || {
        let key = other.describe_key().key_id(&id).send().await.unwrap();
        let family = key.key_metadata.unwrap().multi_region_configuration.unwrap();
        family.primary_key.unwrap().region.as_deref() == Some("eu-west-1")
    })
    .await;
    page.go(&format!("#/keys/eu-west-1/{ACCOUNT}/{id}"));
    page.expect_text("eu-west-1 primary").await;
    page.go("#/families/us-east-1");
    page.expect_text("Key material in sync").await;
    let primary = "document.querySelector('[data-member=\"eu-west-1\"] .primary') !== null";
    page.wait_until("the primary", primary).await;

    // Messages between the key's Regions stay queued while one Region is isolated.
    page.go("#/cluster");
    page.press("Isolate us-east-1").await;
    page.expect_text("us-east-1 is isolated").await;
    other.enable_key_rotation().key_id(&id).send().await.unwrap();
    page.expect_text("To us-east-1: 1 message is pending").await;
    page.go("#/families/eu-west-1");
    page.expect_text("us-east-1 has not received the latest update").await;
    page.go("#/cluster");
    page.press("Heal all").await;
    page.expect_text("To us-east-1: no pending messages").await;
    page.assert_no_errors();
}

/// Catches a view that interprets caller-supplied text as HTML.
#[tokio::test(flavor = "multi_thread")]
async fn user_text_is_never_rendered_as_html() {
    const HOSTILE: &str = "</script><img src=x onerror='window.broken=1'><b id=bold>x</b>";
    // The special characters that a tag may contain.
    const TAG: &str = "a=b/c:d@e +_.-";
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/_keyrum/console/") else {
        return;
    };
    let kms = client(&dev);
    let root = format!("arn:aws:iam::{ACCOUNT}:root");
    let document = json!({ "Version": "2012-10-17", "Id": HOSTILE, "Statement": [{
        "Sid": HOSTILE, "Effect": "Allow", "Principal": { "AWS": root }, "Action": "kms:*", "Resource": "*",
        "Condition": { "StringNotEquals": { "aws:UserAgent": HOSTILE } },
    }] });
    let tag = Tag::builder().tag_key(TAG).tag_value(TAG).build().unwrap();
    let created = kms.create_key().description(HOSTILE).tags(tag).policy(document.to_string()).send();
    let id = created.await.unwrap().key_metadata.unwrap().key_id;
    let grant = kms.create_grant().key_id(&id).grantee_principal(&root).operations(GrantOperation::Encrypt);
    grant.name("a:b/c_d-e").send().await.unwrap();

    // Pass the text through the search field, the identity dialog, the key list and the key's page.
    page.go(&format!("#/families/{REGION}"));
    page.enter("Search families", HOSTILE).await;
    page.expect_text("No multi-Region keys match the search").await;
    page.press("Acting as test").await;
    page.enter("Access key ID", HOSTILE).await;
    page.enter("Session token", HOSTILE).await;
    page.press("Use").await;
    let has_responded =
        "!document.querySelector('dialog') || document.querySelector('dialog .trouble').textContent !== ''";
    page.wait_until("the dialog's result", has_responded).await;
    // Reopen the dialog if it has closed, and switch back to the default identity.
    page.evaluate("document.querySelector('dialog') ?? press('Acting as')");
    page.enter("Access key ID", "test").await;
    page.enter("Session token", "").await;
    page.press("Use").await;
    page.expect_text("Now calling as").await;
    page.go(&format!("#/keys/{REGION}"));
    page.expect_text(HOSTILE).await;
    page.enter("Search keys", HOSTILE).await;
    page.press(&id).await;
    page.expect_text("Allows").await;
    page.press("Policy JSON").await;
    page.expect_text("Key created").await;
    page.press("Edit the description").await;
    page.enter("Description", &format!("{HOSTILE}2")).await;
    page.confirm().await;
    page.expect_text(&format!("{HOSTILE}2")).await;
    // The wizard's own input fields must also be treated as text.
    page.go(&format!("#/create/{REGION}"));
    page.press("Next").await;
    page.enter("Alias", "hostile").await;
    page.enter("Description", HOSTILE).await;
    page.enter("Tag key", HOSTILE).await;
    // The tag key is invalid, and the browser shows the message that quotes it as plain text.
    let message = page.evaluate("named('input', 'Tag key').validationMessage");
    assert!(message.as_str().unwrap().contains(HOSTILE), "{message}");
    page.enter("Tag key", TAG).await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.expect_text(HOSTILE).await;
    page.press("Create key").await;
    page.wait_until("the key's page", "document.querySelector('h1')?.textContent === 'alias/hostile'").await;
    // If any view had parsed `HOSTILE` as HTML, this variable or this element would exist.
    assert_eq!(page.evaluate("window.broken ?? document.getElementById('bold')"), Value::Null);
    page.assert_no_errors();
}

/// Catches buttons that inject more faults than they state, and an election that the page does not show.
#[tokio::test(flavor = "multi_thread")]
async fn a_button_kills_the_leader_under_load() {
    let dev = Dev::start(&["--ephemeral"]).await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let load = SteadyLoad::start(vec![client(&dev)]);
    load.wait_for_calls(30).await;
    let leader_expression =
        format!("(document.querySelector('[data-region=\"{REGION}\"] [data-part=leader]')?.dataset.node ?? '')");
    page.wait_until("a leader", &format!("{leader_expression} !== ''")).await;
    let old_leader = page.evaluate(&leader_expression).as_str().unwrap().to_owned();
    page.press(&format!("Kill {old_leader}")).await;
    page.expect_text(&format!("{old_leader} is killed")).await;
    page.expect_text(&format!("keyrum fault kill {old_leader}")).await;
    page.wait_until("another leader", &format!("!['', {}].includes({leader_expression})", json!(old_leader))).await;
    page.expect_text(&format!("{old_leader} was killed")).await;
    page.expect_text("after the previous leader was lost").await;
    load.wait_for_calls(30).await;
    page.press("Heal all").await;
    page.expect_text(&format!("{old_leader} has restarted")).await;
    page.wait_until("all nodes", "!document.querySelector('[data-part=killed]')").await;
    // Failed requests are ignored here. The tests in `tests/e2e/cluster` check that none fails.
    load.stop().await;
    page.assert_no_errors();
}

/// Catches a console that accepts requests from another origin, with a foreign `Host` header, or without its token.
#[tokio::test]
async fn requests_from_other_origins_or_without_the_token_are_rejected() {
    let dev = small_cluster().await;
    let url = &dev.ready.endpoint;
    let send = async |method: &'static str, name: &str, headers: &[(&'static str, &str)]| {
        let mut request = RawRequest::keyrum_route(method, name);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        request.send(url).await.unwrap()
    };
    let page = send("GET", "console/", &[]).await;
    assert_eq!(page.status.as_u16(), 200);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    // The page embeds a token, which the console's other routes require in a header.
    let text = page.text();
    let (_, rest) = text.split_once("name=\"keyrum-token\" content=\"").unwrap();
    let token = rest.split('"').next().unwrap();

    let token_header = ("x-keyrum-console", token);
    let origin = ("origin", url.as_str());
    for (headers, status) in [
        (&[token_header][..], 200),
        (&[token_header, origin, ("sec-fetch-site", "same-origin")], 200),
        (&[], 403),
        (&[("x-keyrum-console", "0")], 403),
        (&[token_header, ("origin", "http://localhost:3000")], 403),
        (&[token_header, ("sec-fetch-site", "cross-site")], 403),
        (&[token_header, ("host", "evil.example")], 403),
    ] {
        for (method, name) in [("GET", "console/cluster"), ("POST", "console/api")] {
            let response = send(method, name, headers).await;
            // An accepted request reaches the KMS API, which rejects it because it names no operation.
            let status = if (status, method) == (200, "POST") { 400 } else { status };
            assert_eq!(response.status.as_u16(), status, "{name} {headers:?}: {}", response.text());
        }
    }

    let without_console = Dev::start(&["--ephemeral", "--nodes", "1", "--no-console"]).await;
    let not_found = RawRequest::keyrum_route("GET", "console/").send(&without_console.ready.endpoint).await.unwrap();
    assert_eq!(not_found.status.as_u16(), 404);
}
