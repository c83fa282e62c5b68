//! Evaluates a generated pair, which is a request together with its policies.

use std::borrow::Cow;

use keyrum_authz::{
    AuthorizationRequest, ConditionContext, ConditionValues, DeniedReason, GrantMatch, IdentitySide, KeyPolicy, Policy,
    PolicyKind, PrincipalKind, PrincipalMatch, Requester, ResourceSide, decide,
};
use keyrum_types::GrantId;
use serde_json::Value;

/// The condition keys of a pair.
struct PairContext<'p>(&'p Value);

impl ConditionContext for PairContext<'_> {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        let mut all = self.0.as_object().unwrap().iter();
        let (_, value) = all.find(|(name, _)| name.eq_ignore_ascii_case(key))?;
        let text = |value: &'_ Value| Cow::Owned(value.as_str().unwrap().to_owned());
        Some(match value {
            Value::Array(items) => ConditionValues::Many(items.iter().map(text).collect()),
            one => ConditionValues::One(text(one)),
        })
    }
}

fn parse_policy(policy: &Value, kind: PolicyKind) -> Policy {
    Policy::parse(&policy.to_string(), kind).unwrap_or_else(|error| panic!("{error}: {policy}"))
}

/// Returns the evaluator's decision: `A` for allowed, `I` for implicitly denied or `E` for explicitly denied.
pub(crate) fn decision(pair: &Value) -> char {
    let field = |name: &str| pair[name].as_str().unwrap();
    let kind = match field("kind") {
        "Root" => PrincipalKind::Root,
        "User" => PrincipalKind::User,
        "AssumedRole" => PrincipalKind::AssumedRole,
        other => panic!("unknown principal kind {other}"),
    };
    // A request needs its action as a `&'static str`, so the pair's action is looked up in this list.
    let actions = ["Decrypt", "Encrypt", "GenerateDataKey", "DescribeKey", "PutKeyPolicy", "DeleteAlias"];
    let request = AuthorizationRequest {
        requester: Requester {
            kind,
            account: field("account").parse().unwrap(),
            arn: field("arn"),
            role_arn: Some(field("roleArn")).filter(|arn| !arn.is_empty()),
            unique_id: field("uniqueId"),
        },
        service: "kms",
        action: actions.iter().find(|action| **action == field("action")).unwrap(),
        resource: field("resource"),
        context: &PairContext(&pair["context"]),
        revised_rules: true,
    };
    let optional_policy = |name: &str, kind| match &pair[name] {
        Value::Null => None,
        policy => Some(parse_policy(policy, kind)),
    };
    let identity = pair["identity"].as_array().unwrap();
    let identity: Vec<Policy> = (identity.iter()).map(|policy| parse_policy(policy, PolicyKind::Identity)).collect();
    let boundary = optional_policy("boundary", PolicyKind::Boundary);
    let session = optional_policy("session", PolicyKind::Session);
    let identity_side = IdentitySide {
        is_root: kind == PrincipalKind::Root,
        policies: identity.iter().collect(),
        boundary: boundary.as_ref(),
        session_policies: session.iter().collect(),
        ..IdentitySide::default()
    };
    let key_policy = optional_policy("keyPolicy", PolicyKind::Key);
    let resource = match &key_policy {
        None => ResourceSide::None,
        Some(policy) => {
            ResourceSide::Key { owner: field("owner").parse().unwrap(), policy: KeyPolicy::Parsed(policy), grant: None }
        }
    };
    match decide(&request, &identity_side, &resource).map_err(|denied| denied.reason) {
        Ok(_) => 'A',
        Err(
            DeniedReason::DeniedByIdentityPolicy
            | DeniedReason::DeniedByPermissionsBoundary
            | DeniedReason::DeniedByResourcePolicy
            | DeniedReason::DeniedBySessionPolicy,
        ) => 'E',
        Err(_) => 'I',
    }
}

/// Returns every policy of a pair.
pub(crate) fn policies(pair: &mut Value) -> Vec<&mut Value> {
    let mut all = Vec::new();
    for (name, value) in pair.as_object_mut().unwrap() {
        match (name.as_str(), value) {
            ("keyPolicy" | "boundary" | "session", policy @ Value::Object(_)) => all.push(policy),
            ("identity", Value::Array(policies)) => all.extend(policies),
            _ => {}
        }
    }
    all
}

/// Returns a request by an IAM user, for testing arbitrary policies.
pub(crate) fn sample_request(context: &dyn ConditionContext) -> AuthorizationRequest<'_> {
    AuthorizationRequest {
        requester: Requester {
            kind: PrincipalKind::User,
            account: "111122223333".parse().unwrap(),
            arn: "arn:aws:iam::111122223333:user/ada",
            role_arn: None,
            unique_id: "AIDAEXAMPLEEXAMPLE000",
        },
        service: "kms",
        action: "PutKeyPolicy",
        resource: "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab",
        context,
        revised_rules: true,
    }
}

/// Evaluates a request with the same policy in every position, only to check that nothing panics.
pub(crate) fn decide_with(policy: &Policy, request: &AuthorizationRequest<'_>) {
    let identity_side = IdentitySide {
        policies: vec![policy],
        boundary: Some(policy),
        session_policies: vec![policy],
        ..IdentitySide::default()
    };
    let owner = request.requester.account;
    let grant = Some(GrantMatch { id: GrantId([0; 32]), issuer: owner, principal_match: PrincipalMatch::Role });
    let policy = KeyPolicy::Parsed(policy);
    let _ = decide(request, &identity_side, &ResourceSide::None);
    let _ = decide(request, &identity_side, &ResourceSide::Key { owner, policy, grant });
}
