//! Tests calls as deployed workloads make them: as a service's role, with a web identity, through a service and as a
//! service. Also tests the faults that they meet in STS and IAM.

use std::process::{Command, Output};

use aws_sdk_kms::config::Credentials;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::{Cluster, ClusterSpec, Dev, keyrum};
use serde_json::{Value, json};

use super::iam::{allow, credentials_in, elements, iam, iam_as, root, sts_as};
use super::roles::{create_key_for, send_signed};
use super::{DEFAULT_REGION, call, call_ok, control, small_cluster, write_file};

const ROLES: &str = "arn:aws:iam::000000000000:role";
const GITHUB: &str = "token.actions.githubusercontent.com";

/// A function's role, a pipeline's role, and a user who may do everything.
const IDENTITIES: &str = r#"
[[account]]
id = "000000000000"

[[account.user]]
name = "ada"
access_keys = [{ id = "AKIAADAADAADAADAADAA", secret = "secret" }]
policies.all = { Statement = [{ Effect = "Allow", Action = "*", Resource = "*" }] }

[[account.role]]
name = "function"
trust = { Statement = [{ Effect = "Allow", Principal = { Service = "lambda.amazonaws.com" }, Action = "sts:AssumeRole" }] }

[[account.role]]
name = "pipeline"
trust = """{"Statement": {"Effect": "Allow", "Action": "sts:AssumeRoleWithWebIdentity",
  "Principal": {"Federated": "arn:aws:iam::000000000000:oidc-provider/token.actions.githubusercontent.com"},
  "Condition": {"StringLike": {"token.actions.githubusercontent.com:sub": "repo:example/app:*"},
    "StringEquals": {"token.actions.githubusercontent.com:aud": "sts.amazonaws.com"}}}}"""
"#;

fn ada() -> Credentials {
    Credentials::new("AKIAADAADAADAADAADAA", "secret", None, None, "tests")
}

async fn cluster_with_roles() -> Dev {
    let dir = tempfile::tempdir().unwrap();
    small_cluster(&["--identities", &write_file(&dir, "identities.toml", IDENTITIES)]).await
}

/// Returns an error's code in either protocol, or `ok`.
fn outcome(response: &RawResponse) -> String {
    match elements(&response.text(), "Code")[..] {
        _ if response.status == 200 => "ok".to_owned(),
        [code] => code.to_owned(),
        _ => response.json()["__type"].as_str().unwrap().to_owned(),
    }
}

/// Returns the form that assumes the pipeline's role with a token. `changes` replace the claims of a valid one.
fn web_identity_form(changes: Value) -> String {
    let mut claims = json!({
        "iss": format!("https://{GITHUB}"), "sub": "repo:example/app:ref:main", "aud": "sts.amazonaws.com", "exp": u32::MAX,
    });
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let token = format!("e30.{}.x", URL_SAFE_NO_PAD.encode(claims.to_string()));
    format!("AssumeRoleWithWebIdentity&RoleArn={ROLES}/pipeline&RoleSessionName=ci&WebIdentityToken={token}")
}

fn run_keyrum(arguments: &[&str]) -> (bool, String) {
    let Output { status, stdout, stderr } = Command::new(keyrum()).args(arguments).output().unwrap();
    (status.success(), String::from_utf8([stdout, stderr].concat()).unwrap())
}

/// Catches a token that is accepted although its provider, subject, audience or time is wrong, or its tags are not allowed.
#[tokio::test]
async fn a_trust_policy_sees_the_claims_of_a_token() {
    let dev = cluster_with_roles().await;
    for (changes, expected) in [
        (json!({}), "ok"),
        (json!({ "aud": ["other", "sts.amazonaws.com"], "azp": "sts.amazonaws.com" }), "ok"),
        (json!({ "azp": "other" }), "AccessDenied"),
        (json!({ "sub": "repo:example/other:ref:main" }), "AccessDenied"),
        (json!({ "iss": "https://example.com" }), "AccessDenied"),
        (json!({ "https://aws.amazon.com/tags": { "principal_tags": { "team": ["a"] } } }), "AccessDenied"),
        (json!({ "exp": 1 }), "ExpiredTokenException"),
        (json!({ "nbf": u32::MAX }), "InvalidIdentityToken"),
        (json!({ "sub": null }), "InvalidIdentityToken"),
    ] {
        let request = RawRequest::sts(format!("Action={}", web_identity_form(changes.clone())));
        assert_eq!(outcome(&request.send(&dev.ready.endpoint).await.unwrap()), expected, "{changes}");
    }
    // An issuer that is named like a service is not that service.
    let form = web_identity_form(json!({ "iss": "lambda.amazonaws.com" })).replace("pipeline", "function");
    assert_eq!(outcome(&sts_as(&dev, &ada(), DEFAULT_REGION, &form).await), "AccessDenied");
}

/// Catches a session for a role that does not exist or does not trust the service, and a command that does not get it.
#[tokio::test]
async fn a_session_needs_a_role_that_trusts_the_service() {
    let dev = cluster_with_roles().await;
    let function = "arn:aws:lambda:us-east-1:000000000000:function:app";
    let condition = json!({ "ArnEquals": { "aws:SourceArn": function } });
    let statement = json!({
        "Effect": "Allow", "Principal": { "Service": "lambda.amazonaws.com" }, "Action": "sts:AssumeRole", "Condition": condition,
    });
    let trust = json!({ "Statement": statement });
    iam(&dev, &format!("CreateRole&RoleName=strict&Path=/apps/&AssumeRolePolicyDocument={trust}")).await;
    for (arguments, succeeds, expected) in [
        (&["function"][..], true, "assumed-role/function/keyrum"),
        (&["000000000000:role/strict", "--source-arn", function], true, "assumed-role/strict/"),
        (&["strict"], false, "aws:SourceArn"),
        (&["pipeline"], false, "trusts no AWS service"),
        (&["Func"], false, "Did you mean arn:aws:iam::000000000000:role/function?"),
        (&["arn:aws:iam::111122223333:role/function"], false, "does not exist"),
    ] {
        let command = ["identity", "create-session", "--endpoint", &dev.ready.endpoint];
        let (succeeded, text) = run_keyrum(&[&command, arguments].concat());
        assert!(succeeded == succeeds && text.contains(expected), "{arguments:?}: {text}");
    }
    // The session lasts until the next `keyrum env`, which must not mistake it for the user's own credentials.
    let script = r#"echo "$AWS_ACCESS_KEY_ID"; eval "$("$0" env)"; echo "then $AWS_ACCESS_KEY_ID$AWS_SESSION_TOKEN.""#;
    let dir = tempfile::tempdir().unwrap();
    let (file, program) = (write_file(&dir, "identities.toml", IDENTITIES), keyrum().to_str().unwrap());
    let flags = ["--port=0", "--nodes=1", "--identities", &file, "--role=function"];
    let (_, text) = run_keyrum(&[&["dev"], &flags[..], &["--", "sh", "-c", script, program]].concat());
    assert!(text.contains("ASIA") && text.contains("then test."), "{text}");
}

/// Catches a service that keeps the permissions of the client that plays it, a call through a service that keeps the
/// client's address, and an explanation that differs from the real decision. CreateGrant is decided in the log.
#[tokio::test]
async fn policies_and_explanations_see_the_service() {
    let dev = cluster_with_roles().await;
    let session =
        credentials_in(&sts_as(&dev, &ada(), DEFAULT_REGION, "KeyrumCreateSession&Role=function").await.text());
    let (sns, function) = ("sns.amazonaws.com", format!("{ROLES}/function"));
    let (topic, foreign) = ("arn:aws:sns:us-east-1:000000000000:t", "arn:aws:sns:us-east-1:111122223333:t");
    let for_sns = json!({ "Principal": { "Service": sns }, "Condition": { "StringEquals": { "aws:SourceAccount": "000000000000" } } });
    let for_role = |condition| json!({ "Principal": { "AWS": function }, "Condition": condition });
    let through_s3 = for_role(json!({ "StringEquals": { "kms:ViaService": "s3.us-east-1.amazonaws.com" } }));
    let from_office = for_role(json!({ "IpAddress": { "aws:SourceIp": "127.0.0.0/8" } }));
    let for_account =
        json!({ "Principal": "*", "Condition": { "StringEquals": { "kms:CallerAccount": "000000000000" } } });
    for (statement, [principal, via, source], is_allowed) in [
        (&for_sns, [sns, "", topic], true),
        (&for_sns, [sns, "", foreign], false),
        (&for_sns, [sns, "", ""], false),
        (&for_sns, ["sqs.amazonaws.com", "", topic], false),
        (&through_s3, ["", "s3", ""], true),
        (&through_s3, ["", "sqs", ""], false),
        (&through_s3, [sns, "s3", ""], false),
        (&from_office, ["", "s3", ""], false),
        (&for_account, [sns, "", topic], false),
    ] {
        let key = create_key_for(&dev, DEFAULT_REGION, statement.clone()).await["KeyId"].clone();
        let grant = json!({ "KeyId": key, "GranteePrincipal": function, "Operations": ["Encrypt"] });
        let headers =
            [("x-keyrum-service-principal", principal), ("x-keyrum-via-service", via), ("x-keyrum-source-arn", source)];
        let explain = ["policy", "explain", "--endpoint", &dev.ready.endpoint, "--json"].map(str::to_owned);
        let mut explain = Vec::from(explain);
        explain.extend(
            [if principal.is_empty() { &function } else { principal }, "DescribeKey", key.as_str().unwrap()]
                .map(str::to_owned),
        );
        let flags = [("via-service", via), ("source-arn", source)];
        explain.extend(
            flags.iter().filter(|(_, value)| !value.is_empty()).map(|(flag, value)| format!("--{flag}={value}")),
        );
        let (_, explanation) = run_keyrum(&Vec::from_iter(explain.iter().map(String::as_str)));
        assert_eq!(serde_json::from_str::<Value>(&explanation).unwrap()["allowed"], is_allowed, "{explain:?}");
        for (operation, body) in [("DescribeKey", json!({ "KeyId": key })), ("CreateGrant", grant)] {
            let mut request = RawRequest::kms(operation, body.to_string());
            let given = headers.iter().filter(|(_, value)| !value.is_empty());
            request.headers.extend(given.map(|(name, value)| (*name, (*value).to_owned())));
            let response = send_signed(&dev, &session, (DEFAULT_REGION, "kms"), request).await;
            let expected = if is_allowed { "ok" } else { "AccessDeniedException" };
            assert_eq!(outcome(&response), expected, "{operation} {headers:?} {statement}");
        }
    }
    let as_sns = RawRequest::sts("Version=2010-05-08&Action=ListUsers").header("x-keyrum-service-principal", sns);
    assert_eq!(outcome(&as_sns.send(&dev.ready.endpoint).await.unwrap()), "AccessDenied");
}

/// Catches a grant that its service cannot use or retire, because it is stored under the service's regional name.
#[tokio::test]
async fn a_service_uses_its_grant_for_the_source_that_it_names() {
    let dev = small_cluster(&[]).await;
    let (sns, topic) = ("sns.amazonaws.com", "arn:aws:sns:us-east-1:000000000000:t");
    let key = call_ok(&dev, DEFAULT_REGION, "CreateKey", json!({})).await["KeyMetadata"]["Arn"].clone();
    let grant = json!({
        "KeyId": key, "GranteeServicePrincipal": sns, "RetiringServicePrincipal": sns, "Operations": ["Encrypt"],
        "Constraints": { "SourceArn": topic },
    });
    let grant = call_ok(&dev, DEFAULT_REGION, "CreateGrant", grant).await;
    let encrypt = json!({ "KeyId": key, "Plaintext": "eA==" });
    for (operation, body, source, expected) in [
        ("Encrypt", &encrypt, topic, "ok"),
        ("Encrypt", &encrypt, "arn:aws:sns:us-east-1:000000000000:other", "AccessDeniedException"),
        ("RetireGrant", &json!({ "KeyId": key, "GrantId": grant["GrantId"] }), topic, "ok"),
        ("Encrypt", &encrypt, topic, "AccessDeniedException"),
    ] {
        let request = RawRequest::kms(operation, body.to_string()).header("x-keyrum-service-principal", sns);
        let response = request.header("x-keyrum-source-arn", source).send(&dev.ready.endpoint).await.unwrap();
        assert_eq!(outcome(&response), expected, "{operation} for {source}");
    }
}

const LASTING: &str = "KeyrumCreateSession&Role=function&SurviveReset=true";

/// Catches a lasting session that ends with a reset, or that outlives its role or its trust, and a reset that keeps an
/// ordinary session. Also catches trust that is evaluated for another Region than the one that issued the session.
#[tokio::test]
async fn only_a_lasting_session_survives_a_reset() {
    let dev = small_cluster(&[]).await;
    let create_role = async |effect: &str| {
        let trust = json!({ "Statement": { "Effect": effect, "Principal": { "Service": "lambda.amazonaws.com" }, "Action": "sts:AssumeRole",
            "Condition": { "StringEquals": { "aws:RequestedRegion": DEFAULT_REGION } } } });
        iam(&dev, &format!("CreateRole&RoleName=function&AssumeRolePolicyDocument={trust}")).await;
    };
    let start = async |form| credentials_in(&sts_as(&dev, &root(), DEFAULT_REGION, form).await.text());
    // The role has no permissions, unlike the root user. The Region starts on first use.
    let create_key = async |session| {
        outcome(&send_signed(&dev, session, ("eu-west-3", "kms"), RawRequest::kms("CreateKey", "{}")).await)
    };
    create_role("Allow").await;
    let (lasting, ordinary) = (start(LASTING).await, start("KeyrumCreateSession&Role=function").await);
    let rejected = "UnrecognizedClientException";
    for (trust, expected) in [(None, rejected), (Some("Deny"), rejected), (Some("Allow"), "AccessDeniedException")] {
        control(&dev, "POST", "reset", json!({})).await;
        if let Some(effect) = trust {
            create_role(effect).await;
        }
        assert_eq!(create_key(&lasting).await, expected, "{trust:?}");
        assert_eq!(create_key(&ordinary).await, rejected);
    }
    iam(&dev, &format!("PutRolePolicy&RoleName=function&PolicyName=kms&{}", allow("kms:*", "*"))).await;
    control(&dev, "POST", "settle", json!({})).await;
    assert_eq!(create_key(&lasting).await, "ok");
}

/// The path of the URL at which the root user is the role `function`.
const ROLE_PATH: &str = "/_keyrum/role/000000000000.function.keyrum";

/// Returns the last part of the caller's ARN at a path of an endpoint, or the error.
async fn caller_at(url: &str, path: &str, credentials: Option<&Credentials>) -> String {
    let mut request = RawRequest { path: path.to_owned(), ..RawRequest::sts("Action=GetCallerIdentity") };
    if let Some(credentials) = credentials {
        request = request.signed_with(credentials, (url, DEFAULT_REGION, "sts"));
    }
    let response = request.send(url).await.unwrap();
    match elements(&response.text(), "Arn")[..] {
        [arn] => arn.rsplit(':').next().unwrap().to_owned(),
        _ => outcome(&response),
    }
}

/// Catches a caller that stays root at a role URL, a user or session that loses its identity there, a selection that
/// reaches the plain endpoint, and a call record that hides it. `keyrum dev` and `keyrum cluster up` have different
/// endpoints.
#[tokio::test]
async fn a_role_url_replaces_only_the_root_user() {
    let dir = tempfile::tempdir().unwrap();
    let extra_config = format!("identities = {:?}", write_file(&dir, "identities.toml", IDENTITIES));
    let cluster = Cluster::up(&ClusterSpec { test_clock: true, extra_config, ..ClusterSpec::one_region(1) }).await;
    let dev = cluster_with_roles().await;
    let function = "assumed-role/function/keyrum";
    let made_up = Credentials::new("test", "test", None, None, "tests");
    let other_account = Credentials::new("111122223333", "test", None, None, "tests");

    for url in [&dev.ready.endpoint, cluster.endpoint()] {
        let start = async |form: &str| credentials_in(&RawRequest::sts(form).send(url).await.unwrap().text());
        let session = start("Action=KeyrumCreateSession&Role=function&RoleSessionName=own").await;
        let root_session = start("Action=GetSessionToken").await;
        for (path, credentials, expected) in [
            (ROLE_PATH, None, function),
            (ROLE_PATH, Some(&made_up), function),
            (&format!("{ROLE_PATH}/"), Some(&other_account), function),
            (ROLE_PATH, Some(&ada()), "user/ada"),
            (ROLE_PATH, Some(&session), "assumed-role/function/own"),
            (ROLE_PATH, Some(&root_session), "root"),
            ("/", Some(&made_up), "root"),
            (&ROLE_PATH.replace("function", "typo"), Some(&made_up), "InvalidClientTokenId"),
            (&ROLE_PATH.replace("function", "pipeline"), Some(&made_up), "InvalidClientTokenId"),
            ("/_keyrum/role/function", Some(&made_up), "ValidationError"),
        ] {
            assert_eq!(caller_at(url, path, credentials).await, expected, "{url}{path} {credentials:?}");
        }

        for (request, expected) in [
            (RawRequest::kms("CreateKey", "{}"), "AccessDeniedException"),
            (RawRequest::sts("Version=2010-05-08&Action=ListRoles"), "AccessDenied"),
            (RawRequest::sts(format!("Action={}", web_identity_form(json!({})))), "ok"),
        ] {
            let request = RawRequest { path: ROLE_PATH.to_owned(), ..request };
            assert_eq!(outcome(&request.send(url).await.unwrap()), expected, "{url} {request:?}");
        }

        // The control API is served below the role's path too.
        let calls = RawRequest { path: format!("{ROLE_PATH}/_keyrum/calls"), ..RawRequest::keyrum_route("GET", "") };
        let decision = &calls.send(url).await.unwrap().json()["calls"][0]["decision"];
        assert!(decision["principal"].as_str().unwrap().ends_with(function), "{decision}");
        assert_eq!(decision["role_from_url"], true);
    }
}

/// Catches a role URL that falls back to the root user after a reset, that stays broken once the role is back, or that
/// loses the source ARN or the Region for which the trust policy is evaluated.
#[tokio::test]
async fn a_role_url_follows_its_role_across_resets() {
    let dev = small_cluster(&[]).await;
    let source = "arn:aws:lambda:us-east-1:000000000000:function:a_b";
    let condition = json!({ "StringEquals": { "aws:SourceArn": source, "aws:RequestedRegion": DEFAULT_REGION } });
    let trust = json!({ "Statement": { "Effect": "Allow", "Principal": { "Service": "lambda.amazonaws.com" },
        "Action": "sts:AssumeRole", "Condition": condition } });
    let create_role = format!("CreateRole&RoleName=a.b@c&Path=/apps/&AssumeRolePolicyDocument={trust}");
    iam(&dev, &create_role).await;

    let url = &dev.ready.endpoint;
    let (_, printed) =
        run_keyrum(&["identity", "create-session", "a.b@c", "--json", "--source-arn", source, "--endpoint", url]);
    let path = serde_json::from_str::<Value>(&printed).unwrap()["EndpointPath"].as_str().unwrap().to_owned();
    // The role has no permissions, unlike the root user. The Region starts on first use.
    let request = RawRequest { path, ..RawRequest::kms("CreateKey", "{}") }.with_dummy_signature("test", "eu-west-3");
    let create_key = async || outcome(&request.send(url).await.unwrap());

    assert_eq!(create_key().await, "AccessDeniedException");
    control(&dev, "POST", "reset", json!({})).await;
    assert_eq!(create_key().await, "UnrecognizedClientException");
    iam(&dev, &create_role).await;
    assert_eq!(create_key().await, "AccessDeniedException");
}

/// Catches a token, a header or a role URL that gives access where strangers are kept out, at the endpoint or at a node's own port.
#[tokio::test]
async fn declared_credentials_turn_the_test_facilities_off() {
    let dir = tempfile::tempdir().unwrap();
    let extra_config = format!("identities = {:?}", write_file(&dir, "identities.toml", IDENTITIES));
    let cluster =
        Cluster::up(&ClusterSpec { credentials: "declared", extra_config, ..ClusterSpec::one_region(1) }).await;
    let sts = |form: &str| RawRequest::sts(format!("Action={form}"));
    let kms = |name, value| RawRequest::kms("ListKeys", "{}").header(name, value);
    let lasting = credentials_in(&sts_as(&cluster_with_roles().await, &ada(), DEFAULT_REGION, LASTING).await.text());
    for url in [cluster.endpoint(), &cluster.ready().nodes().next().unwrap().api] {
        let request = sts("GetCallerIdentity").signed_with(&lasting, (url, DEFAULT_REGION, "sts"));
        assert_eq!(outcome(&request.send(url).await.unwrap()), "InvalidClientTokenId");
        for (service, request, expected) in [
            ("kms", kms("x-other", "s3"), "ok"),
            ("kms", kms("x-keyrum-via-service", "s3"), "ValidationException"),
            ("kms", kms("x-keyrum-service-principal", "sns.amazonaws.com"), "ValidationException"),
            ("kms", kms("x-keyrum-source-arn", "arn:aws:s3:::bucket"), "ValidationException"),
            ("kms", RawRequest { path: ROLE_PATH.to_owned(), ..kms("x-other", "s3") }, "ValidationException"),
            ("sts", sts("KeyrumCreateSession&Role=function"), "ValidationError"),
            ("sts", sts(&web_identity_form(json!({}))), "InvalidIdentityToken"),
        ] {
            assert_ne!(request.send(url).await.unwrap().status, 200, "{request:?}");
            let signed = request.signed_with(&ada(), (url, DEFAULT_REGION, service));
            assert_eq!(outcome(&signed.send(url).await.unwrap()), expected, "{signed:?}");
        }
    }
}

/// Catches a fault that misses STS or IAM, has the wrong wire format, or reaches them although it names no operation of
/// theirs. `keyrum dev` and `keyrum cluster up` have different endpoints.
#[tokio::test]
async fn faults_reach_sts_and_iam() {
    let (dev, cluster) =
        (small_cluster(&[]).await, Cluster::up(&ClusterSpec { test_clock: true, ..ClusterSpec::one_region(1) }).await);
    for url in [&dev.ready.endpoint, cluster.endpoint()] {
        for (fault, expected) in [
            ("answer Throttling sts:* iam:*", ["Throttling", "Throttling", "ok"]),
            ("answer ServiceUnavailable", ["ok", "ok", "ServiceUnavailable"]),
            ("answer ServiceFailure iam:*", ["ok", "ServiceFailure", "ok"]),
            (
                "answer AccessDenied GetCallerIdentity ListUsers --caller 000000000000",
                ["AccessDenied", "AccessDenied", "ok"],
            ),
            ("answer AccessDenied sts:* --caller 111122223333", ["ok", "ok", "ok"]),
            ("answer InvalidSignatureException", ["ok", "ok", "InvalidSignatureException"]),
            ("outage us-east-1", ["ServiceUnavailable"; 3]),
        ] {
            let words = Vec::from_iter(["fault"].into_iter().chain(fault.split(' ')).chain(["--endpoint", url]));
            let (succeeded, text) = run_keyrum(&words);
            assert!(succeeded, "{text}");
            let requests = [
                RawRequest::sts("Action=GetCallerIdentity"),
                RawRequest::sts("Version=2010-05-08&Action=ListUsers"),
                RawRequest::kms("ListKeys", "{}"),
            ];
            for (request, expected) in requests.iter().zip(expected) {
                assert_eq!(outcome(&request.send(url).await.unwrap()), expected, "{fault}: {request:?}");
            }
            assert!(run_keyrum(&["fault", "heal", "--endpoint", url]).0);
        }
    }
    control(&dev, "POST", "faults", json!({ "fault": "outage", "region": "eu-west-1" })).await;
    assert_eq!(outcome(&sts_as(&dev, &root(), "eu-west-1", "GetCallerIdentity").await), "ServiceUnavailable");
    assert_eq!(outcome(&iam_as(&dev, &root(), "ListUsers").await), "ok");
}

/// Catches a propagation delay that fails writes without being asked to, or that never fails them when it is.
#[tokio::test]
async fn a_delay_hides_a_new_key_from_writes_on_request() {
    for flags in [&[][..], &["--propagation-affects-writes"]] {
        let dev = small_cluster(&[&["--propagation-delay", "5m"], flags].concat()).await;
        let mut outcomes = Vec::new();
        for _ in 0..10 {
            let key = call_ok(&dev, DEFAULT_REGION, "CreateKey", json!({})).await;
            let request = json!({ "KeyId": key["KeyMetadata"]["KeyId"] });
            outcomes.push(outcome(&call(&dev, DEFAULT_REGION, "DisableKey", request).await));
        }
        assert_eq!(outcomes.iter().any(|outcome| outcome == "NotFoundException"), !flags.is_empty(), "{outcomes:?}");
    }
}
