//! Role sessions in every Region: session policies, permissions boundaries, session tags and roles of other accounts.

use keyrum_tests::http::RawRequest;
use keyrum_tests::requests::blob;
use keyrum_tests::sdk::HIDDEN_RESOURCE_REASON;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use serde_json::{Value, json};

use crate::audit::trail::read_records;
use crate::authorization::callers::{
    ApiResult, Caller, IdentityFile, OTHER_ACCOUNT, OWNER_ACCOUNT, RegionClient, identity_statement, key_statement,
    policy,
};
use crate::authorization::matrix::{start_cluster, start_cluster_with};
use crate::authorization::requests::{Fixture, root_statement};

/// Returns the text of the first XML element with this name.
fn element<'x>(xml: &'x str, name: &str) -> &'x str {
    let (_, rest) = xml.split_once(&format!("<{name}>")).expect(xml);
    rest.split_once(&format!("</{name}>")).expect(xml).0
}

/// Percent-encodes every byte of a form value.
fn percent_encode(text: &str) -> String {
    let bytes = text.bytes();
    bytes.map(|byte| format!("%{byte:02X}")).collect()
}

/// Calls AssumeRole with additional form parameters, and returns the session.
pub(crate) async fn assume_role(
    client: &RegionClient,
    caller: &Caller,
    role: &str,
    name: &str,
    extra_parameters: &[(&str, &str)],
) -> Caller {
    let session = try_assume_role(client, caller, role, name, extra_parameters);
    session.await.unwrap()
}

/// Like [`assume_role`], for a request that may fail. The error is `CODE: MESSAGE`.
pub(crate) async fn try_assume_role(
    client: &RegionClient,
    caller: &Caller,
    role: &str,
    name: &str,
    extra_parameters: &[(&str, &str)],
) -> Result<Caller, String> {
    let fixed = [("RoleArn", role), ("RoleSessionName", name)];
    let parameters = fixed.iter().chain(extra_parameters);
    let parameters: String = parameters.map(|(name, value)| format!("&{name}={}", percent_encode(value))).collect();
    let form = format!("Action=AssumeRole&Version=2011-06-15{parameters}");
    let request = RawRequest::sts(form);
    let response = client.sign(caller, request, "sts").send(&client.url).await;
    let text = response.expect("the server responds").text();
    let part = |name| element(&text, name);
    if text.contains("<Error>") {
        return Err(format!("{}: {}", part("Code"), part("Message")));
    }
    Ok(Caller::from_session(part("Arn"), part("AccessKeyId"), part("SecretAccessKey"), part("SessionToken")))
}

/// Returns the reason at the end of an AccessDeniedException's message, or `None` if the request succeeded.
fn denial_reason(response: ApiResult) -> Option<String> {
    let (code, message) = response.err()?;
    assert_eq!(code, "AccessDeniedException", "{message}");
    let start = message.find(" because ").or(message.find(" with "));
    Some(message[start.expect(&message)..].trim().to_owned())
}

/// A key and one of its ciphertexts, for testing who may encrypt and decrypt with it.
struct TestKey<'b> {
    fixture: &'b Fixture,
    key: String,
    ciphertext: Value,
}

impl<'b> TestKey<'b> {
    async fn create(fixture: &'b Fixture, statements: &[Value]) -> Self {
        let key = fixture.new_key("Encrypt", statements).await;
        let ciphertext = fixture.ciphertext(&key).await;
        Self { fixture, key, ciphertext }
    }

    /// Calls Encrypt and Decrypt, and returns the reason for each denial, or `None` for a success.
    async fn denials(&self, caller: &Caller) -> [Option<String>; 2] {
        let encrypt = json!({"KeyId": self.key, "Plaintext": blob("x")});
        let decrypt = json!({"KeyId": self.key, "CiphertextBlob": self.ciphertext});
        let client = &self.fixture.client;
        [
            denial_reason(client.call(caller, "Encrypt", &encrypt).await),
            denial_reason(client.call(caller, "Decrypt", &decrypt).await),
        ]
    }
}

/// Returns the denial reason for a Decrypt request that no policy of this type allows.
fn not_allowed_by(policy_type: &str) -> Option<String> {
    Some(format!("because no {policy_type} allows the kms:Decrypt action"))
}

fn denied_by(policy_type: &str) -> Option<String> {
    Some(format!("with an explicit deny in a {policy_type}"))
}

/// Catches a session that is allowed more or less than the intersection of its role's policy, permissions boundary and
/// session policy, in the issuing Region or the other one. Also catches cross-account access that only one of the
/// accounts allows.
#[tokio::test(flavor = "multi_thread")]
async fn session_permissions_apply_in_every_region() {
    // Every restriction below allows Encrypt and either omits or explicitly denies Decrypt.
    let mut identities = IdentityFile::default();
    let all = identity_statement("Allow", "Action", &["kms:*".to_owned()]);
    let allow_sts = identity_statement("Allow", "Action", &["sts:*".to_owned()]);
    let ada = identities.add_user(OWNER_ACCOUNT, "ada", &[allow_sts]);
    let allow_all = std::slice::from_ref(&all);
    let worker_role = identities.add_role(OWNER_ACCOUNT, "worker", "", allow_all);
    let encrypt_only = policy(&[identity_statement("Allow", "Action", &["kms:Encrypt".to_owned()])]);
    let boundary = format!("boundary = '{encrypt_only}'");
    let encrypt_boundary_role = identities.add_role(OWNER_ACCOUNT, "bounded", &boundary, allow_all);
    let deny_decrypt = policy(&[all.clone(), identity_statement("Deny", "Action", &["kms:Decrypt".to_owned()])]);
    let boundary = format!("boundary = '{deny_decrypt}'");
    let deny_boundary_role = identities.add_role(OWNER_ACCOUNT, "fenced", &boundary, allow_all);
    let role_without_policy = identities.add_role(OWNER_ACCOUNT, "bare", "tags = { tier = \"gold\" }", &[]);
    let cross_account_role = identities.add_role(OTHER_ACCOUNT, "deploy", "", allow_all);
    let bounded_user =
        identities.add_user_with(OWNER_ACCOUNT, "limited", &format!("boundary = '{encrypt_only}'"), allow_all);
    let (_dev, _dir, first_region) = start_cluster(identities).await;
    // This fixture has the Regions swapped. Test each issuing Region with keys in each Region.
    let second_region =
        Fixture::new(first_region.other_region_client.clone(), first_region.client.clone(), first_region.admin.clone());
    let all_actions = ["kms:*".to_owned()];
    for (issuing_region, fixture) in [
        (&first_region.client, &first_region),
        (&first_region.client, &second_region),
        (&first_region.other_region_client, &first_region),
        (&first_region.other_region_client, &second_region),
    ] {
        let assume = async |role: &str, name: &str, extra_parameters: &[(&str, &str)]| {
            assume_role(issuing_region, &ada, role, name, extra_parameters).await
        };
        let unrestricted = assume(&worker_role, "free", &[]).await;
        let encrypt_session = assume(&worker_role, "narrow", &[("Policy", &encrypt_only)]).await;
        let deny_session = assume(&worker_role, "barred", &[("Policy", &deny_decrypt)]).await;
        let encrypt_boundary_session = assume(&encrypt_boundary_role, "in-bounds", &[]).await;
        let deny_boundary_session = assume(&deny_boundary_role, "in-fence", &[]).await;

        // The key policy delegates to the account's IAM policies.
        let by_root = TestKey::create(fixture, &[root_statement()]).await;
        assert_eq!(by_root.denials(&unrestricted).await, [None, None]);
        assert_eq!(by_root.denials(&encrypt_session).await, [None, not_allowed_by("session policy")]);
        let session_denies = denied_by("session policy");
        assert_eq!(by_root.denials(&deny_session).await, [None, session_denies.clone()]);
        let boundary_omits = not_allowed_by("permissions boundary");
        assert_eq!(by_root.denials(&encrypt_boundary_session).await, [None, boundary_omits.clone()]);
        let boundary_denies = denied_by("permissions boundary");
        assert_eq!(by_root.denials(&deny_boundary_session).await, [None, boundary_denies.clone()]);
        assert_eq!(by_root.denials(&bounded_user).await, [None, boundary_omits.clone()]);

        // The key policy names the role. Session policies and boundaries still limit the session.
        let to_roles: Vec<_> = [&worker_role, &encrypt_boundary_role, &deny_boundary_role]
            .map(|role| key_statement("Allow", role, &all_actions))
            .into();
        let by_role = TestKey::create(fixture, &to_roles).await;
        assert_eq!(by_role.denials(&unrestricted).await, [None, None]);
        assert_eq!(by_role.denials(&encrypt_session).await, [None, not_allowed_by("session policy")]);
        assert_eq!(by_role.denials(&deny_session).await, [None, session_denies.clone()]);
        assert_eq!(by_role.denials(&encrypt_boundary_session).await, [None, boundary_omits]);
        assert_eq!(by_role.denials(&deny_boundary_session).await, [None, boundary_denies.clone()]);

        // The key policy names the session or user directly. Only explicit denies still apply.
        let sessions =
            [&encrypt_session, &deny_session, &encrypt_boundary_session, &deny_boundary_session, &bounded_user];
        let to_sessions = sessions.map(|caller| key_statement("Allow", &caller.arn, &all_actions));
        let by_session = TestKey::create(fixture, &to_sessions).await;
        assert_eq!(by_session.denials(&encrypt_session).await, [None, None]);
        assert_eq!(by_session.denials(&deny_session).await, [None, session_denies]);
        assert_eq!(by_session.denials(&encrypt_boundary_session).await, [None, None]);
        assert_eq!(by_session.denials(&deny_boundary_session).await, [None, boundary_denies]);
        assert_eq!(by_session.denials(&bounded_user).await, [None, None]);
        let [encrypt_denial, decrypt_denial] = by_session.denials(&unrestricted).await;
        assert!(encrypt_denial.is_some() && decrypt_denial == not_allowed_by("resource-based policy"));

        // Grants to a role and to a session behave like the key policies above.
        let granted = TestKey::create(fixture, &[]).await;
        let operations = ["Encrypt", "Decrypt"];
        fixture.new_grant(&granted.key, &worker_role, &operations).await;
        assert_eq!(granted.denials(&unrestricted).await, [None, None]);
        assert_eq!(granted.denials(&encrypt_session).await, [None, not_allowed_by("session policy")]);
        fixture.new_grant(&granted.key, &encrypt_session.arn, &operations).await;
        assert_eq!(granted.denials(&encrypt_session).await, [None, None]);

        // Conditions see both the role's tags and the session's tags.
        let tagged = [("tier", "gold"), ("team", "blue")].map(|(tag, value)| {
            let mut statement = key_statement("Allow", &role_without_policy, &all_actions);
            statement["Condition"] = json!({"StringEquals": {format!("aws:PrincipalTag/{tag}"): value}});
            [statement]
        });
        let [by_role_tag, by_session_tag] = tagged;
        let by_role_tag = TestKey::create(fixture, &by_role_tag).await;
        let by_session_tag = TestKey::create(fixture, &by_session_tag).await;
        let plain = assume(&role_without_policy, "plain", &[]).await;
        let blue = [("Tags.member.1.Key", "team"), ("Tags.member.1.Value", "blue")];
        let blue = assume(&role_without_policy, "blue", &blue).await;
        assert_eq!(by_role_tag.denials(&plain).await, [None, None]);
        assert_eq!(by_session_tag.denials(&blue).await, [None, None]);
        let [_, decrypt_denial] = by_session_tag.denials(&plain).await;
        assert_eq!(decrypt_denial, not_allowed_by("resource-based policy"));

        // A role of another account needs permission from both accounts.
        let cross_account = assume(&cross_account_role, "abroad", &[]).await;
        assert_eq!(cross_account.account(), OTHER_ACCOUNT);
        let [_, decrypt_denial] = by_root.denials(&cross_account).await;
        assert_eq!(decrypt_denial.as_deref(), Some(HIDDEN_RESOURCE_REASON));
        let shared_key = TestKey::create(fixture, &[key_statement("Allow", &cross_account_role, &all_actions)]).await;
        assert_eq!(shared_key.denials(&cross_account).await, [None, None]);
        let encrypt_session = assume(&cross_account_role, "narrow", &[("Policy", &encrypt_only)]).await;
        assert_eq!(shared_key.denials(&encrypt_session).await, [None, not_allowed_by("session policy")]);
    }
}

/// Catches a source identity or a transitive tag that a role chain loses, may change or passes on without permission,
/// and another tag that it keeps. Also catches managed session policies that do not limit a session.
#[tokio::test(flavor = "multi_thread")]
async fn session_options_follow_a_role_chain() {
    let mut identities = IdentityFile::default();
    let all = [identity_statement("Allow", "Action", &["*".to_owned()])];
    let ada = identities.add_user(OWNER_ACCOUNT, "ada", &all);
    // The role `plain` does not allow sts:SetSourceIdentity.
    let mut more_roles = String::new();
    for (name, condition) in [
        (
            "first",
            json!({"StringEquals": {"sts:SourceIdentity": "ada"}, "ForAnyValue:StringEquals": {"sts:TransitiveTagKeys": "TEAM"}}),
        ),
        ("later", json!({"StringEquals": {"aws:SourceIdentity": "ada"}})),
    ] {
        let trust = policy(&[
            json!({"Effect": "Allow", "Principal": {"AWS": OWNER_ACCOUNT}, "Action": "sts:*", "Condition": condition}),
        ]);
        more_roles +=
            &format!("[[account.role]]\nname = \"{name}\"\ntrust = '{trust}'\npolicies.own = '{}'\n", policy(&all));
    }
    let plain =
        identities.add_role(OWNER_ACCOUNT, "plain", &format!("policies.own = '{}'\n{more_roles}", policy(&all)), &[]);
    let [first, later] = ["first", "later"].map(|name| plain.replace("plain", name));
    let audit = tempfile::tempdir().unwrap();
    let args = ["--nodes", "1", "--audit", audit.path().to_str().unwrap()];
    let (_dev, _dir, fixture) = start_cluster_with(identities, &args).await;
    let client = &fixture.client;
    let options = [
        ("SourceIdentity", "ada"),
        ("Tags.member.1.Key", "Team"),
        ("Tags.member.1.Value", "red"),
        ("Tags.member.2.Key", "step"),
        ("TransitiveTagKeys.member.1", "TEAM"),
    ];
    let start = assume_role(client, &ada, &first, "one", &options).await;
    let second = assume_role(client, &start, &later, "two", &[]).await;
    let third = assume_role(client, &second, &later, "three", &[]).await;
    let mut statement = key_statement("Allow", OWNER_ACCOUNT, &["kms:*crypt".to_owned()]);
    statement["Condition"] = json!({
        "StringEquals": {"aws:SourceIdentity": "ada", "aws:PrincipalTag/team": "red"},
        "Null": {"aws:PrincipalTag/step": "true"},
    });
    let key = TestKey::create(&fixture, &[statement]).await;
    assert_eq!(key.denials(&third).await, [None, None]);
    assert_eq!(key.denials(&start).await[1], not_allowed_by("resource-based policy"));

    let foreign_policy = format!("arn:aws:iam::{OTHER_ACCOUNT}:policy/p");
    for (caller, role, options, error) in [
        (&ada, &first, &options[..4], "AccessDenied"),
        (&start, &plain, &[], "sts:SetSourceIdentity"),
        (&start, &later, &[("SourceIdentity", "eve")], "already set"),
        (&start, &later, &[("Tags.member.1.Key", "team")], "InvalidParameterValue"),
        (&ada, &plain, &options[4..], "InvalidParameterValue"),
        (&ada, &plain, &[("SourceIdentity", "aws:ada")], "ValidationError"),
        (&ada, &plain, &[("PolicyArns.member.1.arn", &foreign_policy)], "MalformedPolicyDocument"),
        (&ada, &plain.replace("plain", "${NAME}"), &[], "ValidationError"),
    ] {
        let result = try_assume_role(client, caller, role, "no", options).await;
        assert!(result.as_ref().is_err_and(|text| text.contains(error)), "{options:?}: {:?}", result.err());
    }

    let read_only = [("PolicyArns.member.1.arn", "arn:aws:iam::aws:policy/ReadOnlyAccess")];
    let reader = assume_role(client, &third, &later, "reader", &read_only).await;
    client.ok(&reader, "ListKeys", json!({})).await;
    assert_eq!(key.denials(&reader).await[1], not_allowed_by("session policy"));

    // A write's record is built from the history, and a read's from the request.
    client.ok(&third, "CreateKey", json!({})).await;
    for event in ["CreateKey", "ListKeys", "AssumeRole"] {
        let has_source_identity = |record: &Value| {
            record["eventName"] == event && record["userIdentity"]["sessionContext"]["sourceIdentity"] == "ada"
        };
        wait::until(event, wait::LONG, async || read_records(audit.path()).into_iter().find(has_source_identity)).await;
    }
}

/// Catches a session that outlives the key that encrypted its token, in either Region, and a new key that issues no
/// sessions. A removed host could forge sessions with the old key.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_session_key_ends_all_sessions() {
    let mut identities = IdentityFile::default();
    let allow = |action: &str| [identity_statement("Allow", "Action", &[action.to_owned()])];
    let ada = identities.add_user(OWNER_ACCOUNT, "ada", &allow("sts:*"));
    let role = identities.add_role(OWNER_ACCOUNT, "worker", "", &allow("kms:*"));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("identities.toml");
    std::fs::write(&file, identities.to_toml()).unwrap();

    let regions = vec![(FIRST_REGION, 1), (SECOND_REGION, 1)];
    let extra_config = format!("identities = {file:?}");
    let cluster = Cluster::up(&ClusterSpec { regions, extra_config, ..ClusterSpec::one_region(1) }).await;
    let clients = [FIRST_REGION, SECOND_REGION].map(|region| RegionClient::new(cluster.endpoint(), region));
    let error_of = async |client: &RegionClient, session: &Caller| {
        client.call(session, "ListKeys", &json!({})).await.err().map(|(code, _)| code)
    };

    for issuer in [&clients[0], &clients[1], &clients[0]] {
        let session = assume_role(issuer, &ada, &role, "work", &[]).await;
        for client in &clients {
            wait::until_true("the session", wait::LONG, async || error_of(client, &session).await.is_none()).await;
        }

        let mut command = cluster.keyrum("identity", &["rotate-session-key"]);
        let output = keyrum_runtime::Blocking::Threads.run(move || command.output().unwrap()).await;
        assert!(output.status.success(), "{output:?}");
        for client in &clients {
            assert_eq!(error_of(client, &session).await.as_deref(), Some("UnrecognizedClientException"));
        }
    }
}
