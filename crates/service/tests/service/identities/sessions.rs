//! Tests AssumeRole, and the sessions that it issues.

use std::assert_matches;

use super::*;

/// Catches a trust policy condition that never matches because the request lacks a value for its condition key. An
/// Allow would then admit no caller, and a Deny would block none.
#[tokio::test(start_paused = true)]
async fn trust_policies_see_the_request_condition_keys() {
    let fixture = Fixture::new().await;
    let mut applied = fixture.service.group().applied();
    // Wait for feature level 6 (`Feature::CorrectedEvaluation`), whose authorization rules this test relies on.
    while !fixture.service.group().state().has(Feature::CorrectedEvaluation) {
        applied.changed().await.unwrap();
    }
    let allow = |condition: &str| {
        format!(
            r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow","Action":"sts:AssumeRole",
                "Principal":{{"AWS":"111122223333"}},"Condition":{condition}}}}}"#
        )
    };
    // Ada's request context can be built only after the first plan has created her.
    let mut ada = None;
    for (condition, matches) in [
        (r#"{"IpAddress":{"aws:SourceIp":"192.0.2.0/24"}}"#, true),
        (r#"{"IpAddress":{"aws:SourceIp":"10.0.0.0/8"}}"#, false),
        (r#"{"Bool":{"aws:SecureTransport":"true"}}"#, true),
        (r#"{"StringLike":{"aws:UserAgent":"walker*"}}"#, true),
        (r#"{"StringEquals":{"aws:RequestedRegion":"us-east-1"}}"#, true),
        (r#"{"DateGreaterThan":{"aws:CurrentTime":"2023-11-14T00:00:00Z"}}"#, true),
        (r#"{"NumericLessThan":{"aws:EpochTime":"1"}}"#, false),
        (r#"{"Bool":{"aws:ViaAWSService":"false"}}"#, true),
        (r#"{"StringEquals":{"aws:ResourceAccount":"111122223333"}}"#, true),
        (r#"{"StringEquals":{"aws:PrincipalTag/team":"a"}}"#, true),
    ] {
        let mut plan = plan();
        plan[0].roles[0].trust = allow(condition);
        fixture.apply(&plan, REPLACE).await;
        if ada.is_none() {
            let mut ctx = fixture.caller(ADA).await;
            let details = &mut ctx.caller.details;
            details.at = Some(fixture.clock.now());
            details.source_ip = Some("192.0.2.7".parse().unwrap());
            details.user_agent = Some("walker/1".to_owned());
            details.secure = true;
            ada = Some(ctx);
        }
        let assumed = fixture.assume(ada.as_ref().unwrap(), |_| ()).await;
        assert_eq!(assumed.is_ok(), matches, "{condition}");
    }
    fixture.shutdown().await;
}

/// Catches a session that has the wrong identity, outlives its expiry, works without its token or with another
/// session's token, or survives the deletion or recreation of its role.
#[tokio::test(start_paused = true)]
async fn a_session_needs_its_token_and_its_role() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let ada = fixture.caller(ADA).await;
    // Assume the role for two hours, with a session policy and a session tag.
    let policy = r#"{"Statement":{"Effect":"Allow","Action":"kms:*","Resource":"*"}}"#;
    let assumed = fixture
        .assume(&ada, |input| {
            input.policy = Some(policy.to_owned());
            input.tags = vec![("Team".to_owned(), "b".to_owned())];
            input.duration_seconds = Some(7200);
        })
        .await
        .ok()
        .unwrap();
    let session = "arn:aws:sts::111122223333:assumed-role/deploy/build";
    assert_eq!(assumed.arn, session);
    assert!(assumed.assumed_role_id.starts_with("AROA"));
    assert!(assumed.assumed_role_id.ends_with(":build"));
    assert!(assumed.packed_policy_percent.is_some());
    let credentials = &assumed.credentials;
    assert_eq!(credentials.expires.0, 1_700_007_200_000);
    // The temporary credentials resolve to the session's caller.
    let (id, token) = (&credentials.access_key, credentials.token.as_str());
    let found = fixture.credentials(id, Some(token)).await.ok().unwrap();
    assert_eq!(**found.secret, credentials.secret.as_bytes());
    let caller = &found.caller;
    assert_eq!(caller.arn, session);
    assert_eq!(caller.details.unique_id, assumed.assumed_role_id);
    assert_eq!(caller.details.session_policies, [policy]);
    let conditions = &caller.conditions;
    assert_eq!(conditions["aws:principaltag/team"], ["b"], "the session's tag did not override the role's tag");
    assert_eq!(conditions["aws:principaltag/tier"], ["1"], "the session did not inherit the role's tag");
    assert_eq!(conditions["aws:multifactorauthpresent"], ["false"]);
    let state = service.log().latest_identities().await.unwrap();
    assert!(state.resolve_caller(caller).is_some());
    let identity = service.identities().get_caller_identity(&context(caller.clone())).await.unwrap();
    assert_eq!(identity.user_id, assumed.assumed_role_id);

    // The lookup fails without the token, with another access key ID, and with a truncated or empty token.
    for (id, token) in [
        (id.as_str(), None),
        ("ASIAOTHER00000000000", Some(token)),
        (ADA, Some(token)),
        (id, Some(&token[4..])),
        (id, Some("")),
    ] {
        let found = fixture.credentials(id, token).await.err();
        assert_eq!(found, Some(CredentialError::Unknown), "{id}");
    }
    // A role session cannot call GetSessionToken.
    let chained = context(caller.clone());
    let rejected = service.get_session_token(&chained, Default::default()).await.err();
    assert_matches!(rejected, Some(StsError::AccessDenied(_)));

    // The session is valid until the last millisecond before its expiry.
    fixture.clock.0.store(credentials.expires.0 - 1, Ordering::Relaxed);
    assert!(fixture.credentials(id, Some(token)).await.is_ok());
    fixture.clock.0.fetch_add(1, Ordering::Relaxed);
    let found = fixture.credentials(id, Some(token)).await.err();
    assert_eq!(found, Some(CredentialError::Expired));

    // Turn the clock back. Deleting the role ends the session, and recreating the role does not revive it.
    fixture.clock.0.fetch_sub(7200 * 1000, Ordering::Relaxed);
    let role = IdentityName::Role(account(), "deploy".to_owned());
    service.identities().delete_identity(&role).await.unwrap();
    let after_deletion = fixture.credentials(id, Some(token)).await.err();
    assert_eq!(after_deletion, Some(CredentialError::Unknown));
    assert!(service.log().latest_identities().await.unwrap().resolve_caller(caller).is_none());
    let report = fixture.apply(&plan(), REPLACE).await;
    assert_eq!(report.created, [role]);
    let after_recreation = fixture.credentials(id, Some(token)).await.err();
    assert_eq!(after_recreation, Some(CredentialError::Unknown));
    assert!(service.log().latest_identities().await.unwrap().resolve_caller(caller).is_none());
    fixture.shutdown().await;
}

/// Catches a role that any caller can assume, a denial that reveals whether a role exists, and invalid parameters that
/// are accepted.
#[tokio::test(start_paused = true)]
async fn assume_role_enforces_the_trust_policy_and_validates_its_input() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    fixture.apply(&plan(), KEEP_EXISTING).await;
    let ada = fixture.caller(ADA).await;
    let bob = fixture.caller("AKIABOB0000000000001").await;
    assert!(fixture.assume(&ada, |_| {}).await.is_ok());
    assert!(fixture.assume(&bob, |_| {}).await.is_ok());
    let error_text = |outcome: Result<keyrum_service::AssumeRoleOutput, StsError>| {
        outcome.err().expect("AssumeRole should have been rejected").to_string()
    };
    let denied = |user_name: &str, action: &str, role: &str| {
        format!(
            "User: arn:aws:iam::111122223333:user/{user_name} is not authorized to perform: sts:{action} \
             on resource: {role}"
        )
    };
    // A missing external ID gets the same denial as a role that another account lacks.
    let no_external_id = fixture.assume(&ada, |input| input.external_id = None).await;
    assert_eq!(error_text(no_external_id), denied("ada", "AssumeRole", ROLE));
    for (role, remedy) in [
        ("arn:aws:iam::111122223333:role/deploy", Some("GetRole")),
        ("arn:aws:iam::111122223333:role/ops/Deploy", Some("GetRole")),
        ("arn:aws:iam::111122223333:role/none", Some("keyrum identity apply")),
        ("arn:aws:iam::444455556666:role/ops/deploy", None),
    ] {
        let other = fixture.assume(&ada, |input| input.role_arn = Some(role.to_owned()));
        let text = error_text(other.await);
        let rest = text.strip_prefix(&denied("ada", "AssumeRole", role)).unwrap();
        assert!(remedy.map_or(rest.is_empty(), |remedy| rest.contains(remedy)), "{text}");
    }
    // The trust policy lets only ada set session tags.
    let tags = vec![("a".to_owned(), "b".to_owned())];
    let tagged = |input: &mut AssumeRoleInput| input.tags = tags.clone();
    assert!(fixture.assume(&ada, tagged).await.is_ok());
    let rejected = error_text(fixture.assume(&bob, tagged).await);
    assert_eq!(rejected, denied("bob", "TagSession", ROLE));
    let root = context(Caller::root(service.region(), account()));
    let rejected = error_text(fixture.assume(&root, |_| {}).await);
    assert_eq!(rejected, "Roles may not be assumed by root accounts.");
    // A caller with a user's ARN but without the user's unique ID is not that user.
    let mut unknown_caller = ada.clone();
    unknown_caller.caller.details.unique_id.clear();
    assert!(fixture.assume(&unknown_caller, |_| {}).await.is_err());

    // Each case makes one parameter invalid, and names a part of the expected error message.
    let long_name = "x".repeat(65);
    type Change<'c> = &'c dyn Fn(&mut AssumeRoleInput);
    for (change, expected_text) in [
        (
            &(|input: &mut AssumeRoleInput| input.duration_seconds = Some(899)) as Change<'_>,
            "Value '899' at 'durationSeconds' failed to satisfy constraint: Member must have value \
             greater than or equal to 900",
        ),
        (&|input| input.duration_seconds = Some(43_201), "less than or equal to 43200"),
        (&|input| input.duration_seconds = Some(7_201), "exceeds the MaxSessionDuration set for this role."),
        (
            &|input| input.session_name = Some("x".to_owned()),
            "Value 'x' at 'roleSessionName' failed to satisfy constraint: Member must have length \
             greater than or equal to 2",
        ),
        (&|input| input.session_name = Some(long_name.clone()), "or equal to 64"),
        (&|input| input.session_name = Some("a/b".to_owned()), "[\\w+=,.@-]*"),
        (&|input| input.session_name = None, "Value null at 'roleSessionName'"),
        (&|input| input.role_arn = None, "Value null at 'roleArn'"),
        (&|input| input.role_arn = Some("arn:aws:iam::1:role/x".to_owned()), "is invalid"),
        (&|input| input.policy = Some("{}".to_owned()), "Statement"),
        (&|input| input.policy = Some(" ".repeat(2049)), "or equal to 2048"),
        (&|input| input.tags = ["A", "a"].map(|name| (name.to_owned(), String::new())).into(), "Duplicate tag keys"),
        (&|input| input.tags = vec![("aws:a".to_owned(), String::new())], "begin with aws:"),
    ] {
        let rejected = error_text(fixture.assume(&ada, change).await);
        assert!(rejected.contains(expected_text), "{rejected}");
    }

    // GetSessionToken returns credentials for the same user.
    let input = keyrum_service::GetSessionTokenInput { duration_seconds: Some(900), token_bytes_min: None };
    let user_session = service.get_session_token(&ada, input).await.ok().unwrap();
    let found = fixture.credentials(&user_session.access_key, Some(&user_session.token)).await;
    let caller = found.ok().unwrap().caller;
    assert_eq!(caller.arn, ada.caller.arn);
    assert_eq!(caller.details.unique_id, ada.caller.details.unique_id);
    // A user's session token can also be used to assume a role.
    assert!(fixture.assume(&context(caller), |_| {}).await.is_ok());
    // An account that no plan has declared cannot get a session token.
    let undeclared = Caller::root(service.region(), "444455556666".parse().unwrap());
    let rejected = service.get_session_token(&context(undeclared), Default::default()).await;
    assert_matches!(rejected.err(), Some(StsError::AccessDenied(_)));
    fixture.shutdown().await;
}
