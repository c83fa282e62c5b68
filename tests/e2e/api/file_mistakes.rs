//! Starts with files that are empty, cut off or from another branch, and then with the right ones again.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use keyrum_tests::http::RawRequest;
use keyrum_tests::{Dev, combined_output, keyrum};
use serde_json::{Value, json};

use crate::api::seed::stop;
use crate::api::stack_updates::{kms, run};
use crate::drop_in::ACCOUNT;

/// The principals of the identity file, and then those of a template.
const PRINCIPALS: [&str; 5] = ["user/ada", "user/eve", "role/deploy", "role/app", "role/batch"];
const DECLARED: usize = 3;

const FILES: [&str; 4] = ["identities.toml", "keys.yaml", "roles.yaml", "app.yaml"];
const FLAGS: &str = "--nodes=1 --seed-file=keys.yaml --seed-file=roles.yaml --seed-file=app.yaml";

const LISTED_KEY: &str = "mrk-00000000000000000000000000000001";
const ALLOW_ALL: &str = r#"{"Statement": {"Effect": "Allow", "Action": "kms:*", "Resource": "*"}}"#;

fn arn(principal: &str) -> String {
    format!("arn:aws:iam::{ACCOUNT}:{principal}")
}

/// Returns a policy that allows everything to the account, and then allows or denies one action to some principals.
fn random_policy(rng: &mut fastrand::Rng, principals: &[&str], actions: [&str; 2], resource: Option<&str>) -> Value {
    let statement = |effect: &str, principal: Value, action: &str| {
        let mut statement = json!({ "Effect": effect, "Principal": { "AWS": principal }, "Action": action });
        if let Some(resource) = resource {
            statement["Resource"] = resource.into();
        }
        statement
    };
    let mut statements = vec![statement("Allow", ACCOUNT.into(), actions[0])];
    for principal in principals {
        if let Some(effect) = rng.choice(["Allow", "Deny", ""]).filter(|effect| !effect.is_empty()) {
            statements.push(statement(effect, arn(principal).into(), actions[1]));
        }
    }
    json!({ "Version": "2012-10-17", "Statement": statements })
}

/// Returns the texts of the [`FILES`], each as a head and the parts that can leave it.
fn random_files(rng: &mut fastrand::Rng) -> [(String, Vec<String>); 4] {
    let trust = |rng: &mut _, principals| random_policy(rng, principals, ["sts:AssumeRole"; 2], None);
    let key_policy = |rng: &mut _, principals| random_policy(rng, principals, ["kms:*", "kms:Encrypt"], Some("*"));

    let mut declared = Vec::new();
    for user in ["ada", "eve"] {
        let policy = if rng.bool() { format!("policies.all = '{ALLOW_ALL}'\n") } else { String::new() };
        declared.push(format!("[[account.user]]\nname = '{user}'\n{policy}"));
    }
    declared.push(format!("[[account.role]]\nname = 'deploy'\ntrust = '{}'\n", trust(rng, &PRINCIPALS[..2])));

    let mut roles = Vec::new();
    for role in ["app", "batch"] {
        roles.push(format!(
            "  {role}:\n    Type: AWS::IAM::Role\n    Properties:\n      AssumeRolePolicyDocument: {}\n      RoleName: {role}\n      \
             Policies: [{{PolicyName: all, PolicyDocument: {ALLOW_ALL}}}]\n",
            trust(rng, &PRINCIPALS[..DECLARED])
        ));
    }

    let listed = format!(
        "  - id: {LISTED_KEY}\n    aliases: [alias/listed]\n    policy: '{}'\n    replicas: [eu-west-1]\n",
        key_policy(rng, &PRINCIPALS[..DECLARED])
    );
    let key = format!(
        "  Key:\n    Type: AWS::KMS::Key\n    Properties:\n      KeyPolicy: {}\n",
        key_policy(rng, &PRINCIPALS)
    );
    let alias = "  Alias: {Type: AWS::KMS::Alias, Properties: {AliasName: alias/app, TargetKeyId: !Ref Key}}\n";
    [
        (format!("[[account]]\nid = '{ACCOUNT}'\n"), declared),
        ("keys:\n".to_owned(), vec![listed, "  - id: 00000000-0000-4000-8000-000000000002\n".to_owned()]),
        ("Resources:\n".to_owned(), roles),
        ("Resources:\n".to_owned(), vec![key + alias, "  Queue: {Type: AWS::SQS::Queue}\n".to_owned()]),
    ]
}

/// Returns a file after an edit, a truncation, or a command that failed to write it.
fn mistaken(rng: &mut fastrand::Rng, head: &str, parts: &[String], explicitly_empty: &str) -> String {
    let whole = format!("{head}{}", parts.concat());
    match rng.choice(["same", "same", "edit", "edit", "edit", "cut", "blank", "removed"]).unwrap() {
        "same" => whole,
        "edit" => head.to_owned() + &String::from_iter(parts.iter().filter(|_| rng.bool()).cloned()),
        "cut" => whole.split_inclusive('\n').take(rng.usize(1..whole.lines().count())).collect(),
        "blank" => rng.choice(["", "\n", "# generated\n"]).unwrap().to_owned(),
        _ => explicitly_empty.to_owned(),
    }
}

fn write(dir: &Path, texts: &[impl AsRef<str>]) {
    for (name, text) in FILES.iter().zip(texts) {
        std::fs::write(dir.join(name), text.as_ref()).unwrap();
    }
}

fn arguments(dir: &Path) -> Vec<String> {
    let flags = format!("--data=data --identities=identities.toml {FLAGS}");
    let absolute = |flag: &str| {
        if flag.starts_with("--nodes") { flag.to_owned() } else { flag.replace('=', &format!("={}/", dir.display())) }
    };
    flags.split(' ').map(absolute).collect()
}

async fn start(dir: &Path) -> Dev {
    Dev::start(&Vec::from_iter(arguments(dir).iter().map(String::as_str))).await
}

/// Starts and stops a cluster, and returns whether it started, and its output.
fn try_start(dir: &Path, flags: &[&str]) -> (bool, String) {
    let output =
        Command::new(keyrum()).args(["dev", "--port=0"]).args(arguments(dir)).args(flags).args(["--", "true"]).output();
    let output = output.unwrap();
    (output.status.success(), combined_output(&output))
}

/// Returns whether each principal may use each key, and assume each role.
fn permissions(dev: &Dev) -> BTreeMap<String, bool> {
    let in_replica = format!("Encrypt {LISTED_KEY} --region eu-west-1");
    let requests = [
        "Encrypt alias/listed --region us-east-1",
        &in_replica,
        "Encrypt alias/app --region us-east-1",
        "AssumeRole deploy --region us-east-1",
        "AssumeRole app --region us-east-1",
        "AssumeRole batch --region us-east-1",
    ];

    let mut allowed = BTreeMap::new();
    for request in requests {
        for principal in PRINCIPALS {
            let question = format!("policy explain {principal} {request} --json");
            let output = run(dev, &question).1;
            let verdict = serde_json::from_str(&output).ok().and_then(|json: Value| json["allowed"].as_bool());
            allowed.insert(question, verdict.unwrap_or_else(|| panic!("{output}")));
        }
    }
    allowed
}

/// Starts with random files, with mistaken ones twice, and with the first ones again.
async fn put_files_back(seed: u64) {
    let (mut rng, dir) = (fastrand::Rng::with_seed(seed), tempfile::tempdir().unwrap());
    let files = random_files(&mut rng);
    let right = files.each_ref().map(|(head, parts)| format!("{head}{}", parts.concat()));
    write(dir.path(), &right);
    let dev = start(dir.path()).await;
    let expected = permissions(&dev);
    let mut ciphertexts = Vec::new();
    for key in ["alias/listed", "alias/app"] {
        ciphertexts
            .push(kms(&dev, "Encrypt", json!({ "KeyId": key, "Plaintext": "eA==" })).await["CiphertextBlob"].take());
    }
    stop(dev).await;

    // A start may reject such files.
    let mut history = String::new();
    for _ in 0..2 {
        let forms = ["account = []", "keys: []", "Resources: {}", "Resources: {}"];
        let texts =
            Vec::from_iter(files.iter().zip(forms).map(|((head, parts), form)| mistaken(&mut rng, head, parts, form)));
        write(dir.path(), &texts);
        history += &format!("{}\n{}\n", texts.join("\n---\n"), try_start(dir.path(), &[]).1);
    }

    write(dir.path(), &right);
    let dev = start(dir.path()).await;
    let context = format!("seed {seed}:\n{history}{}", dev.output());
    for (question, is_allowed) in permissions(&dev) {
        assert_eq!(is_allowed, expected[&question], "{question}, {context}");
    }
    for ciphertext in ciphertexts {
        assert_eq!(
            kms(&dev, "Decrypt", json!({ "CiphertextBlob": ciphertext })).await["Plaintext"],
            "eA==",
            "{context}"
        );
    }
    assert!(!dev.output().contains("left unchanged"), "{context}");
}

/// Catches a principal that loses an Allow or escapes a Deny, and a key that stays unusable, once the files are back.
#[tokio::test]
async fn putting_the_files_back_restores_what_they_said() {
    let first = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    for seed in first..first + 6 {
        put_files_back(seed).await;
    }
}

const USERS: &str =
    "[[account]]\nid = '000000000000'\n[[account.user]]\nname = 'ada'\n[[account.user]]\nname = 'eve'\n";
const ROLE: &str = "Resources: {R: {Type: AWS::IAM::Role, Properties: {RoleName: app, AssumeRolePolicyDocument: \
    {Statement: {Effect: Allow, Action: 'sts:AssumeRole', Principal: {Service: lambda.amazonaws.com}}}}}}";
const NO_RESOURCES: &str = "Resources: {}";

fn policy_for(principals: &[&str]) -> String {
    let arns = Vec::from_iter(principals.iter().copied().map(arn));
    json!({ "Statement": [{ "Effect": "Allow", "Principal": { "AWS": arns }, "Action": "kms:*", "Resource": "*" }] })
        .to_string()
}

fn keys_for(principals: &[&str]) -> String {
    format!("keys: [{{id: {LISTED_KEY}, aliases: [alias/listed], policy: '{}'}}]", policy_for(principals))
}

/// Catches a format whose empty or cut-off file removes anything, or does not name the form that does.
#[tokio::test]
async fn a_file_that_defines_nothing_removes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &[USERS, &keys_for(&["root"]), ROLE, NO_RESOURCES]);
    stop(start(dir.path()).await).await;

    for texts in [
        ["", "", ""],
        ["# a\n", "# a\n", "# a\n"],
        ["\n", "keys:\n", "Resources:\n"],
        ["", "Keys:", "AWSTemplateFormatVersion: '2010-09-09'"],
    ] {
        write(dir.path(), &texts);
        let dev = start(dir.path()).await;
        for form in ["`account = []`", "`keys: []`", "`Resources: {}`"] {
            assert!(dev.output().contains(form), "{texts:?}: {}", dev.output());
        }
        assert!(run(&dev, "identity show eve").0 && run(&dev, "identity show app").0, "{texts:?}");
        assert_eq!(kms(&dev, "DescribeKey", json!({ "KeyId": "alias/listed" })).await["KeyMetadata"]["Enabled"], true);
        stop(dev).await;
    }

    write(dir.path(), &["account = []", "keys: []", NO_RESOURCES]);
    let dev = start(dir.path()).await;
    assert!(!run(&dev, "identity show eve").0 && !run(&dev, "identity show app").0);
    assert_eq!(kms(&dev, "DescribeKey", json!({ "KeyId": LISTED_KEY })).await["KeyMetadata"]["Enabled"], false);
}

/// Catches a returning user that is not bound while another is still gone, and one that gets back what the API granted,
/// or a place in a policy that the API has changed.
#[tokio::test]
async fn only_the_files_own_policies_follow_a_returning_user() {
    for is_changed_by_api in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &[USERS, &keys_for(&["root", "user/ada", "user/eve"]), NO_RESOURCES, NO_RESOURCES]);
        let dev = start(dir.path()).await;
        let granted = kms(&dev, "CreateKey", json!({})).await["KeyMetadata"]["KeyId"].take();
        kms(
            &dev,
            "CreateGrant",
            json!({ "KeyId": granted, "GranteePrincipal": arn("user/ada"), "Operations": ["Encrypt"] }),
        )
        .await;
        if is_changed_by_api {
            kms(&dev, "PutKeyPolicy", json!({ "KeyId": LISTED_KEY, "Policy": policy_for(&["root", "user/ada"]) }))
                .await;
        }
        let may_encrypt =
            |dev: &Dev, key: &str| run(dev, &format!("policy explain ada Encrypt {key} --region us-east-1 --check")).0;
        assert!(may_encrypt(&dev, granted.as_str().unwrap()));
        stop(dev).await;

        write(dir.path(), &[USERS.split("[[account.user]]").next().unwrap()]);
        assert!(try_start(dir.path(), &[]).0);
        write(dir.path(), &[USERS.replace("'eve'", "'bob'")]);
        let dev = start(dir.path()).await;
        assert_eq!(may_encrypt(&dev, LISTED_KEY), !is_changed_by_api, "{}", dev.output());
        assert!(!may_encrypt(&dev, granted.as_str().unwrap()));
    }
}

/// Catches a start that deletes the last manager of a key in any Region, and one that fails although the flag allows
/// that, or although the files give the key another policy.
#[tokio::test]
async fn a_start_keeps_the_last_manager_of_a_key() {
    let without_eve = USERS.replace("'eve'", "'bob'");
    for (manager, edited) in
        [("user/eve", [&*without_eve, "keys: []", ROLE]), ("role/app", [USERS, "keys: []", NO_RESOURCES])]
    {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &[USERS, "keys: []", ROLE, NO_RESOURCES]);
        let dev = start(dir.path()).await;
        let input = json!({ "Policy": policy_for(&[manager]), "BypassPolicyLockoutSafetyCheck": true });
        let request = RawRequest::kms("CreateKey", input.to_string()).with_dummy_signature(ACCOUNT, "eu-west-1");
        let key = request.send(&dev.ready.endpoint).await.unwrap().json()["KeyMetadata"]["Arn"].take();
        stop(dev).await;

        write(dir.path(), &edited);
        for _ in 0..2 {
            let (has_started, output) = try_start(dir.path(), &[]);
            assert!(
                !has_started && output.contains(key.as_str().unwrap()) && output.contains("--update-stacks"),
                "{output}"
            );
        }
        assert!(try_start(dir.path(), &["--update-stacks"]).0);
        assert!(!run(&start(dir.path()).await, &format!("identity show {manager}")).0);
    }

    // Neither file's removal locks this key alone, and the rejected start must delete nobody.
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &[USERS, "keys: []", ROLE, NO_RESOURCES]);
    let dev = start(dir.path()).await;
    let input = json!({ "Policy": policy_for(&["user/eve", "role/app"]), "BypassPolicyLockoutSafetyCheck": true });
    kms(&dev, "CreateKey", input).await;
    stop(dev).await;
    write(dir.path(), &[&without_eve, "keys: []", NO_RESOURCES]);
    let (has_started, output) = try_start(dir.path(), &[]);
    assert!(!has_started && !output.contains("deleted"), "{output}");

    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &[USERS, &keys_for(&["user/eve"]), NO_RESOURCES, NO_RESOURCES]);
    assert!(try_start(dir.path(), &[]).0);
    for keys in [&keys_for(&["user/eve"]), "keys: []"] {
        write(dir.path(), &[&without_eve, keys]);
        assert!(!try_start(dir.path(), &[]).0);
    }
    write(dir.path(), &[without_eve, keys_for(&["user/bob"])]);
    assert!(run(&start(dir.path()).await, "policy explain bob PutKeyPolicy alias/listed --region us-east-1 --check").0);
}
