//! Fuzzes policy parsing and evaluation.
//!
//! The input's first line is the value of the condition keys, and the rest is the policy document. The target parses
//! the document as every kind of policy, and evaluates a Decrypt request for a root user, a user and an assumed role
//! against each policy that parses.

#![no_main]

use std::borrow::Cow;

use keyrum_authz::{
    AuthorizationRequest, ConditionContext, ConditionValues, GrantMatch, IdentitySide, KeyPolicy, Policy, PolicyKind,
    PrincipalKind, PrincipalMatch, Requester, ResourceSide, decide, locks_out,
};
use libfuzzer_sys::fuzz_target;

/// A request context in which all condition keys have the same value. A value with commas is multivalued. Keys whose
/// length is a multiple of four are absent, to cover missing keys too.
struct UniformContext<'t>(&'t str);

impl ConditionContext for UniformContext<'_> {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        match (key.len() % 4, self.0.contains(',')) {
            (0, _) => None,
            (_, true) => Some(ConditionValues::Many(self.0.split(',').map(Cow::Borrowed).collect())),
            (_, false) => Some(ConditionValues::One(Cow::Borrowed(self.0))),
        }
    }
}

const KINDS: [PolicyKind; 7] = [
    PolicyKind::Key,
    PolicyKind::Identity,
    PolicyKind::Boundary,
    PolicyKind::Session,
    PolicyKind::Trust,
    PolicyKind::ServiceControl,
    PolicyKind::ResourceControl,
];

fuzz_target!(|input: &str| {
    let (value, text) = input.split_once('\n').unwrap_or(("", input));
    let context = UniformContext(value);
    // Each requester is its kind, its ARN and the ARN of its role.
    let requesters = [
        (PrincipalKind::Root, "arn:aws:iam::111122223333:root", None),
        (PrincipalKind::User, "arn:aws:iam::111122223333:user/ada", None),
        (
            PrincipalKind::AssumedRole,
            "arn:aws:sts::111122223333:assumed-role/app/s1",
            Some("arn:aws:iam::111122223333:role/app"),
        ),
    ];
    let parsed = KINDS.map(|kind| Policy::parse(text, kind));
    let stored = Policy::parse_stored(text);
    // A valid key policy, the first of `KINDS`, must parse identically when it is loaded from storage.
    if let Ok(policy) = &parsed[0] {
        assert_eq!(Ok(policy), stored.as_ref());
    }
    let owner = "111122223333".parse().expect("the account ID has 12 digits");
    for policy in parsed.iter().chain([&stored]).flatten() {
        assert!(policy.named_principals().count() <= text.len());
        for (kind, arn, role_arn) in requesters {
            let request = AuthorizationRequest {
                requester: Requester { kind, account: owner, arn, role_arn, unique_id: "AROAEXAMPLEEXAMPLE000:s1" },
                service: "kms",
                action: "Decrypt",
                resource: "arn:aws:kms:us-east-1:111122223333:key/k",
                context: &context,
                revised_rules: true,
            };
            // The lockout check must not panic.
            let _ = locks_out(policy, &request, &IdentitySide::of_root());
            let identity_side = IdentitySide {
                is_root: kind == PrincipalKind::Root,
                policies: vec![policy],
                boundary: Some(policy),
                session_policies: vec![policy],
                ..IdentitySide::default()
            };
            let key_with_grant = |principal_match| ResourceSide::Key {
                owner,
                policy: KeyPolicy::Parsed(policy),
                grant: Some(GrantMatch { id: keyrum_types::GrantId([0; 32]), issuer: owner, principal_match }),
            };
            // A grant that names the caller more specifically must never allow less.
            let allowed =
                [PrincipalMatch::NoMatch, PrincipalMatch::Account, PrincipalMatch::Role, PrincipalMatch::Direct]
                    .map(|principal_match| decide(&request, &identity_side, &key_with_grant(principal_match)).is_ok());
            assert!(allowed.is_sorted(), "{allowed:?}");
        }
    }
});
