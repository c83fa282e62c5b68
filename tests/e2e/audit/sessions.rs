//! Tests the audit records of temporary credentials: they name the caller and the request, and contain no secret.

use aws_sdk_kms::config::Credentials;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Dev, wait};
use serde_json::{Value, json};

use crate::audit::trail::{read_records, string_field};

const SECRETS: [&str; 2] = ["a/secret+of=adas/0001", "a/secret+of=nobodys/0002"];

const IDENTITIES: &str = r#"
[[account]]
id = "111122223333"
[[account.user]]
name = "ada"
access_keys = [{ id = "AKIAADA0000000000001", secret = "a/secret+of=adas/0001" }]
policies.own = '{"Statement": {"Effect": "Allow", "Action": "sts:*", "Resource": "*"}}'
[[account.user]]
name = "nobody"
access_keys = [{ id = "AKIANOBODY0000000002", secret = "a/secret+of=nobodys/0002" }]
[[account.role]]
name = "worker"
trust = '{"Statement": {"Effect": "Allow", "Principal": {"AWS": "111122223333"}, "Action": "sts:AssumeRole", "Condition": {"StringEquals": {"sts:ExternalId": "word"}}}}'
policies.own = '{"Statement": {"Effect": "Allow", "Action": "kms:*", "Resource": "*"}}'
"#;

const ROLE: &str = "arn:aws:iam::111122223333:role/worker";
const POLICY: &str = r#"{"Statement":{"Effect":"Allow","Action":"kms:ListKeys","Resource":"*"}}"#;

/// Returns the temporary credentials in an STS response.
fn parse_credentials(xml: &str) -> Credentials {
    let element_text = |name: &str| {
        let (_, rest) = xml.split_once(&format!("<{name}>")).expect(xml);
        rest.split_once(&format!("</{name}>")).expect(xml).0.to_owned()
    };
    let token = Some(element_text("SessionToken"));
    Credentials::new(element_text("AccessKeyId"), element_text("SecretAccessKey"), token, None, "tests")
}

/// Catches a record of AssumeRole or GetSessionToken that lacks the caller, the parameters or the result, or that
/// contains a secret or a session token. Also catches a request with temporary credentials whose record does not name
/// the session's issuer.
#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_recorded_without_their_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("identities.toml");
    std::fs::write(&file, IDENTITIES).unwrap();
    let audit_dir = dir.path().join("trail");
    let path = |path: &std::path::Path| path.to_str().unwrap().to_owned();
    let (file, audit_arg) = (path(&file), path(&audit_dir));
    let args = ["--nodes", "1", "--regions", FIRST_REGION, "--identities", &file];
    let args = [&["--ephemeral", "--audit", &audit_arg][..], &args].concat();
    let dev = Dev::start(&args).await;
    let url = dev.ready.endpoint.as_str();
    let user = |id, secret| Credentials::new(id, secret, None, None, "tests");
    let ada = user("AKIAADA0000000000001", SECRETS[0]);
    let nobody = user("AKIANOBODY0000000002", SECRETS[1]);
    let sts = async |caller: &Credentials, form: &str| {
        let request = RawRequest::sts(format!("{form}&Version=2011-06-15"));
        let request = request.header("user-agent", "sessions");
        let request = request.signed_with(caller, (url, FIRST_REGION, "sts"));
        let response = request.send(url).await.unwrap();
        (response.status.as_u16(), response.text())
    };
    // Ada obtains a role session and a session token.
    let assume = format!("Action=AssumeRole&RoleArn={ROLE}&RoleSessionName=build");

    let form = format!("{assume}&DurationSeconds=900&ExternalId=word&Policy={POLICY}");
    let (status, role_session) = sts(&ada, &form).await;
    assert_eq!(status, 200, "{role_session}");
    let role_session = parse_credentials(&role_session);
    let (status, user_session) = sts(&ada, "Action=GetSessionToken&DurationSeconds=1000").await;
    assert_eq!(status, 200, "{user_session}");
    let user_session = parse_credentials(&user_session);
    // These requests fail: a user without permission, a missing external ID, a malformed session policy, and
    // GetSessionToken with temporary credentials.
    for (caller, form, status, code) in [
        (&nobody, &form, 403, "AccessDenied"),
        (&ada, &assume, 403, "AccessDenied"),
        (&ada, &format!("{assume}&ExternalId=word&Policy=x"), 400, "MalformedPolicyDocument"),
        (&user_session, &"Action=GetSessionToken".to_owned(), 403, "AccessDenied"),
    ] {
        let response = sts(caller, form).await;
        assert_eq!(response.0, status, "{response:?}");
        assert!(response.1.contains(&format!("<Code>{code}</Code>")), "{response:?}");
    }
    // Use the role session. This is the last request, so its record follows all the others.
    let list = RawRequest::kms("ListKeys", "{}").signed_with(&role_session, (url, FIRST_REGION, "kms"));
    assert_eq!(list.send(url).await.unwrap().status, 200);

    let records = wait::until("records of all calls", wait::LONG, async || {
        let records = read_records(&audit_dir);
        let has_last_record = records.iter().any(|record| record["eventName"] == "ListKeys");
        has_last_record.then_some(records)
    });
    let records = records.await;
    drop(dev);
    let sts_records: Vec<_> = records.iter().filter(|record| record["eventSource"] == "sts.amazonaws.com").collect();
    let denied = |user_name: &str, action: &str, resource: &str| {
        let user = format!("arn:aws:iam::111122223333:user/{user_name}");
        format!("User: {user} is not authorized to perform: sts:{action} on resource: {resource}")
    };
    let parameters = json!({"roleArn": ROLE, "roleSessionName": "build", "durationSeconds": 900, "externalId": "word", "policy": POLICY});
    let minimal_parameters = json!({"roleArn": ROLE, "roleSessionName": "build"});
    let malformed = json!({"roleArn": ROLE, "roleSessionName": "build", "externalId": "word", "policy": "x"});
    // One row per STS request above: event name, user, request parameters, error code and error message. The message
    // `*` matches any text.
    let expected = [
        ("AssumeRole", "ada", parameters.clone(), Value::Null, String::new()),
        ("GetSessionToken", "ada", json!({"durationSeconds": 1000}), Value::Null, String::new()),
        ("AssumeRole", "nobody", parameters, "AccessDenied".into(), denied("nobody", "AssumeRole", ROLE)),
        ("AssumeRole", "ada", minimal_parameters, "AccessDenied".into(), denied("ada", "AssumeRole", ROLE)),
        ("AssumeRole", "ada", malformed, "MalformedPolicyDocument".into(), "*".to_owned()),
        (
            "GetSessionToken",
            "ada",
            Value::Null,
            "AccessDenied".into(),
            "Cannot call GetSessionToken with session credentials".to_owned(),
        ),
    ];
    assert_eq!(sts_records.len(), expected.len(), "{sts_records:#?}");
    for (record, (name, user_name, parameters, code, message)) in sts_records.iter().zip(expected) {
        assert_eq!(record["eventName"], name, "{record}");
        assert_eq!(record["requestParameters"], parameters, "{record}");
        assert_eq!(record["errorCode"], code, "{record}");
        if message != "*" {
            assert_eq!(string_field(record, "errorMessage"), message, "{record}");
        }
        let caller = &record["userIdentity"];
        assert_eq!((&caller["type"], &caller["userName"]), (&"IAMUser".into(), &user_name.into()));
        assert_eq!(caller["arn"], format!("arn:aws:iam::111122223333:user/{user_name}"));
        assert_eq!(record["userAgent"], "sessions");
        assert_eq!(record["recipientAccountId"], "111122223333");
        if !code.is_null() {
            assert_eq!(record["responseElements"], Value::Null);
        }
    }
    // Only the successful AssumeRole lists a resource.
    let role_resources = json!([{"accountId": "111122223333", "type": "AWS::IAM::Role", "ARN": ROLE}]);
    assert_eq!(sts_records[0]["resources"], role_resources);
    assert!(sts_records[1..].iter().all(|record| record["resources"] == json!([])));
    // The recorded responses must have exactly the fields that are not secret. Values that differ in each run are
    // checked first and replaced with null.
    let mut responses = [0, 1].map(|index: usize| sts_records[index]["responseElements"].clone());
    for response in &mut responses {
        let expiration = response["credentials"]["expiration"].take();
        assert!(expiration.as_str().is_some_and(|expiration| expiration.ends_with('Z')), "{expiration}");
        if let Some(user) = response.get_mut("assumedRoleUser") {
            let id = user["assumedRoleId"].take();
            assert!(id.as_str().is_some_and(|id| id.ends_with(":build")), "{id}");
        }
    }
    let credentials = |temporary: &Credentials| json!({"accessKeyId": temporary.access_key_id(), "expiration": null});
    assert_eq!(
        responses[0],
        json!({
            "credentials": credentials(&role_session),
            "assumedRoleUser": {
                "arn": "arn:aws:sts::111122223333:assumed-role/worker/build",
                "assumedRoleId": null,
            },
        })
    );
    assert_eq!(responses[1], json!({"credentials": credentials(&user_session)}));
    // The record of the KMS request names the session and its role.
    let list_keys_record = records.iter().find(|record| record["eventName"] == "ListKeys");
    let caller = &list_keys_record.expect("the test waited for this record")["userIdentity"];
    assert_eq!(caller["type"], "AssumedRole");
    assert_eq!(caller["accessKeyId"], role_session.access_key_id());
    assert_eq!(caller["sessionContext"]["sessionIssuer"]["arn"], ROLE);

    // No audit file contains a secret access key or a session token.
    let mut secrets = SECRETS.map(str::to_owned).to_vec();
    for session in [&role_session, &user_session] {
        secrets.push(session.secret_access_key().to_owned());
        secrets.push(session.session_token().expect("temporary credentials have a session token").to_owned());
    }
    for entry in std::fs::read_dir(&audit_dir).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap_or_default();
        for secret in &secrets {
            assert!(!text.contains(secret.as_str()), "{secret} is in a record");
        }
    }
}
