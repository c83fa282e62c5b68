//! Policies and grants as they are stored: normalized, checked, and bound to unique IDs.

use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Dev, wait};
use serde_json::{Value, json};

use crate::authorization::callers::{
    Caller, IdentityFile, OWNER_ACCOUNT, RegionClient, identity_statement, key_statement, policy, wait_until_recognized,
};
use crate::authorization::matrix::start_cluster_with;
use crate::authorization::requests::root_statement;
use crate::authorization::sessions::{assume_role, try_assume_role};

async fn statements(client: &RegionClient, caller: &Caller, key: &Value) -> Value {
    let response = client.ok(caller, "GetKeyPolicy", json!({"KeyId": key})).await;
    let document: Value = serde_json::from_str(response["Policy"].as_str().unwrap()).unwrap();
    document["Statement"].clone()
}

/// Catches a recreated role that inherits access from a key policy, a replica's policy, a grant or a trust policy,
/// whether they name the role or its session. Also catches a reader that sees unique IDs while the role exists.
#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_role_inherits_nothing() {
    let mut identities = IdentityFile::default();
    let all = identity_statement("Allow", "Action", &["*".to_owned()]);
    let ada = identities.add_user(OWNER_ACCOUNT, "ada", &[all]);
    let session_arn = format!("arn:aws:sts::{OWNER_ACCOUNT}:assumed-role/app/night");
    let role = format!("arn:aws:iam::{OWNER_ACCOUNT}:role/app");
    // This role comes before the one that it trusts.
    let trust =
        policy(&[json!({"Effect": "Allow", "Principal": {"AWS": [role, session_arn]}, "Action": "sts:AssumeRole"})]);
    let next = format!("[[account.role]]\nname = \"next\"\ntrust = '{trust}'\n[[account.role]]");
    let next_role = role.replace("app", "next");
    identities.add_role(OWNER_ACCOUNT, "app", "", &[]);
    let dir = tempfile::tempdir().unwrap();
    let [data, both, only_app] =
        ["data", "both.toml", "app.toml"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&only_app, identities.to_toml()).unwrap();
    std::fs::write(&both, identities.to_toml().replace("[[account.role]]", &next)).unwrap();
    let dev = Dev::start(&["--nodes", "1", "--data", &data, "--identities", &both]).await;
    let identity = |args: [&str; 2]| {
        let mut command = std::process::Command::new(keyrum_tests::keyrum());
        let output = command.arg("identity").args(args).args(["--data", &data]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let clients = [FIRST_REGION, SECOND_REGION].map(|region| RegionClient::new(&dev.ready.endpoint, region));
    let [home, other] = &clients;
    wait_until_recognized(other, &ada).await;

    let text = policy(&[
        key_statement("Allow", OWNER_ACCOUNT, &["kms:*".to_owned()]),
        key_statement("Allow", &role, &["kms:DescribeKey".to_owned()]),
        key_statement("Allow", &session_arn, &["kms:ListResourceTags".to_owned()]),
    ]);
    let created = home.ok(&ada, "CreateKey", json!({"MultiRegion": true, "Policy": text})).await;
    let key = &created["KeyMetadata"]["KeyId"];
    let replicate = json!({"KeyId": key, "ReplicaRegion": SECOND_REGION, "Policy": text});
    let replica = home.ok(&ada, "ReplicateKey", replicate).await;
    assert!(replica["ReplicaPolicy"].as_str().unwrap().contains(&role));
    let grant = json!({"KeyId": key, "Name": "g", "GranteePrincipal": role, "RetiringPrincipal": role, "Operations": ["GenerateDataKey"]});
    let create_grant = async || home.ok(&ada, "CreateGrant", grant.clone()).await["GrantId"].clone();
    let first_grant = create_grant().await;
    assert_eq!(create_grant().await, first_grant);
    let listed = async || {
        let by_grantee = home.ok(&ada, "ListGrants", json!({"KeyId": key, "GranteePrincipal": role})).await;
        let retirable = home.ok(&ada, "ListRetirableGrants", json!({"RetiringPrincipal": role})).await;
        assert_eq!(by_grantee["Grants"], retirable["Grants"]);
        assert_eq!(by_grantee["Grants"].as_array().unwrap().len(), 1);
        assert_eq!(by_grantee["Grants"][0]["GranteePrincipal"], role);
        by_grantee["Grants"][0]["GrantId"].clone()
    };
    assert_eq!(listed().await, first_grant);
    let access = async || {
        let app = assume_role(home, &ada, &role, "night", &[]).await;
        let mut allowed = vec![try_assume_role(home, &app, &next_role, "next", &[]).await.is_ok()];
        for client in &clients {
            for operation in ["DescribeKey", "ListResourceTags"] {
                allowed.push(client.call(&app, operation, &json!({"KeyId": key})).await.is_ok());
            }
        }
        let generate = json!({"KeyId": key, "NumberOfBytes": 1});
        allowed.push(home.call(&app, "GenerateDataKey", &generate).await.is_ok());
        allowed
    };
    assert_eq!(access().await, [true; 6]);
    let stored = statements(other, &ada, key).await;
    let principals = [0, 1, 2].map(|at| stored[at]["Principal"]["AWS"].clone());
    assert_eq!(principals, [&format!("arn:aws:iam::{OWNER_ACCOUNT}:root"), &role, &session_arn].map(|arn| json!(arn)));
    assert_eq!(stored[0]["Action"], "kms:*");
    assert!(!identity(["apply", &both]).contains("role next"));

    identity(["delete", &role]);
    identity(["apply", &only_app]);
    assert_eq!(access().await, [false; 6]);
    let stored = statements(home, &ada, key).await;
    assert!(stored[1]["Principal"]["AWS"].as_str().unwrap().starts_with("AROA"));

    // Writing them again binds them to the new role.
    identity(["apply", &both]);
    for client in &clients {
        client.ok(&ada, "PutKeyPolicy", json!({"KeyId": key, "Policy": text})).await;
    }
    let second_grant = create_grant().await;
    assert_ne!(second_grant, first_grant);
    assert_eq!(listed().await, second_grant);
    assert_eq!(access().await, [true; 6]);
}

/// Catches a statement that the API accepts although AWS rejects it, and a seed file that no longer starts a cluster
/// because it has such a statement.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_seed_file_may_have_an_incomplete_statement() {
    let policies = [
        json!({"Effect": "Allow", "Principal": "*", "Resource": "*"}),
        json!({"Effect": "Allow", "Principal": "*", "NotAction": "kms:*"}),
        json!({"Effect": "Allow", "Principal": {"Service": "logs.us-east1.amazonaws.com"}, "Action": "*", "Resource": "*"}),
    ].map(|statement| policy(&[root_statement(), statement]));
    let key = "mrk-1234abcd12ab34cd56ef1234567890ab";
    let seed = json!({"keys": [
        {"id": key, "account": OWNER_ACCOUNT, "policy": policies[0], "replicas": [{"region": SECOND_REGION}]},
    ]});
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("seed.yaml").display().to_string();
    std::fs::write(&file, seed.to_string()).unwrap();
    let args = ["--nodes", "1", "--seed-file", &file];
    let (dev, _dir, fixture) = start_cluster_with(IdentityFile::default(), &args).await;
    let warning = format!("policy of key {key} in {SECOND_REGION}: Missing required field Action");
    wait::until("the warning", wait::LONG, async || dev.output().contains(&warning).then_some(())).await;
    for (text, problem) in policies.iter().zip(["field Action", "field Resource", "invalid service principals"]) {
        for (operation, mut body) in [
            ("CreateKey", json!({})),
            ("PutKeyPolicy", json!({"KeyId": key})),
            ("ReplicateKey", json!({"KeyId": key, "ReplicaRegion": "us-west-2"})),
        ] {
            body["Policy"] = json!(text);
            let (code, message) = fixture.client.call(&fixture.admin, operation, &body).await.unwrap_err();
            assert_eq!(code, "MalformedPolicyDocumentException", "{operation}: {message}");
            assert!(message.contains(problem), "{message}");
        }
    }
}
