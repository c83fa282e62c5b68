//! Runs the rule tables for an organization's control policies.

use keyrum_authz::{
    AppliedControlPolicy, ConditionContext, ConditionValues, ControlKind, DeniedReason, IdentitySide, KeyPolicy,
    Policy, PolicyKind, PrincipalKind, ResourceSide, decide, locks_out,
};
use serde_json::json;

use crate::fixtures::{check_table, decrypt_request, identity_policies, key_account, key_policy, requester};

const OPEN_KEY_POLICY: &str = r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"kms:*","Resource":"*"}}"#;

/// A key with the tag `team`.
struct TaggedKey;

impl ConditionContext for TaggedKey {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        (key == "aws:resourcetag/team").then(|| ConditionValues::One("red".into()))
    }
}

/// Parses a name such as `scp:deny`.
fn control_policy(name: &str) -> (ControlKind, Policy) {
    let (kind, name) = name.split_once(':').unwrap();
    let name = name.split('@').next().unwrap();
    let mut statement = json!({ "Effect": "Deny", "Action": "kms:*", "Resource": "*" });
    match name {
        "other" => statement["Action"] = json!("kms:Sign"),
        "allow" => statement = json!({ "Effect": "Allow", "Action": "kms:Sign", "Resource": "*" }),
        "all" => statement["Effect"] = json!("Allow"),
        "tagged" => statement["Condition"] = json!({ "Null": { "aws:ResourceTag/team": "true" } }),
        _ => assert_eq!(name, "deny"),
    }

    let kind = if kind == "rcp" { ControlKind::Resource } else { ControlKind::Service };
    if kind == ControlKind::Resource {
        statement["Principal"] = json!("*");
    }
    (kind, Policy::parse(&json!({ "Statement": statement }).to_string(), kind.policy_kind()).unwrap())
}

/// Catches a control policy that is skipped or grants access, a denial that names the wrong one, and one that counts in
/// the lockout check.
#[test]
fn decisions() {
    let open = key_policy(OPEN_KEY_POLICY);
    check_table(include_str!("table/control.txt"), 5, |cells| {
        let requester = requester(cells[0]);
        let own = identity_policies(cells[1]);
        let names = Vec::from_iter(cells[2].split(' ').filter(|name| *name != "-"));
        let controls = Vec::from_iter(names.iter().copied().map(control_policy));
        let applied = controls.iter().zip(["0", "1"]).enumerate().map(|(number, ((kind, policy), arn))| {
            let restricted_targets = names[number].split('@').skip(1).collect();
            AppliedControlPolicy { kind: *kind, number, arn: Some(arn), policy, restricted_targets }
        });
        let side = IdentitySide {
            is_root: requester.kind == PrincipalKind::Root,
            policies: own.iter().collect(),
            control_policies: applied.collect(),
            ..IdentitySide::default()
        };

        let request = decrypt_request(requester, &TaggedKey);
        assert_eq!(locks_out(&open, &request, &side), cells[1] == "deny", "{cells:?}");
        let key = ResourceSide::Key { owner: key_account(), policy: KeyPolicy::Parsed(&open), grant: None };
        match decide(&request, &side, &key).map_err(|denied| denied.reason) {
            Ok(_) => "allow".to_owned(),
            Err(DeniedReason::DeniedByControlPolicy { kind, arn }) => {
                format!("{} {}", if kind == ControlKind::Resource { "rcp" } else { "scp" }, arn.unwrap())
            }
            Err(DeniedReason::NoServiceControlPolicy { target }) => format!("not at {target}"),
            Err(reason) => format!("{reason:?}"),
        }
    });
}

/// Catches a policy that can stop the use of a key but counts as harmless, and the reverse.
#[test]
fn reach() {
    check_table(include_str!("table/control-reach.txt"), 3, |cells| {
        let policy = Policy::parse(&format!(r#"{{"Statement":[{}]}}"#, cells[0]), PolicyKind::ServiceControl).unwrap();
        let effect = match (policy.restricts_key_use(), policy.is_allow_list()) {
            (false, _) => "none",
            (true, false) => "denies",
            (true, true) => "allow-list",
        };
        effect.to_owned()
    });
}
