//! Tests the exemptions from an organization's control policies, and what a denial reveals. The transcript
//! `organization.txt` shows to whom each kind applies.

use std::assert_matches;

use keyrum_authz::{ControlKind, DeniedReason};
use keyrum_state::codec::{decode_events, encode_events};
use keyrum_state::{
    Caller, ControlPolicy, Event, Identity, IdentityRow, KeyRef, NoConditions, Refusal, State, permit_key,
};

use crate::script::identities::{control_policy, parse_identity};
use crate::script::{Script, account, caller, key_id};

const TRUSTS_SERVICE: &str =
    r#"{"Statement":{"Effect":"Allow","Principal":{"Service":"a.amazonaws.com"},"Action":"sts:AssumeRole"}}"#;

/// Runs lines that must all succeed, at feature level 19, and returns the state.
fn state_after(lines: &[&str]) -> State {
    let mut script = Script::new();
    for line in ["RaiseFeatureLevel level=19"].iter().chain(lines) {
        let (output, is_rejected) = script.run(line);
        assert!(!is_rejected, "{line}: {output:?}");
    }
    script.state
}

/// Returns why a caller may not decrypt with a key of account 1, or `None` if it may.
fn denial(state: &State, caller: &Caller, key: u64) -> Option<DeniedReason> {
    let key = KeyRef { account: account(1), id: key_id(key, false) };
    match permit_key(state, caller, key, "Decrypt", &NoConditions) {
        Ok(_) => None,
        Err(Refusal::NotAuthorized(denied)) => Some(denied.reason),
        Err(other) => panic!("{other}"),
    }
}

fn denied_by(kind: ControlKind, arn: Option<&str>) -> Option<DeniedReason> {
    Some(DeniedReason::DeniedByControlPolicy { kind, arn: arn.map(Box::from) })
}

fn service() -> Caller {
    Caller { arn: "sns.amazonaws.com".to_owned(), ..caller(1) }
}

/// Catches a role that escapes every control policy through its path alone, and a seed file or a real service-linked
/// role that one stops.
#[test]
fn only_seed_files_and_service_linked_roles_are_exempt_from_both_kinds() {
    let linked = format!("PutIdentity role 1:linked path=/aws-service-role/a/ trust={TRUSTS_SERVICE}");
    let plain = format!("PutIdentity role 1:plain trust={TRUSTS_SERVICE}");
    for organization in ["PutIdentity organization r-a=scp:*", "PutIdentity organization r-a=rcp:*"] {
        let forged = "PutIdentity role 1:forged path=/aws-service-role/a/";
        let state =
            state_after(&["CreateKey K1 policy=full", "PutIdentity account 1", &linked, &plain, forged, organization]);

        for (name, is_exempt) in [("linked", true), ("plain", false), ("forged", false)] {
            let role = state.role(account(1), name).unwrap();
            let mut session = Caller { arn: role.session_arn("aws", "s"), ..caller(1) };
            session.details.unique_id = format!("{}:s", role.id);
            assert_eq!(denial(&state, &session, 1).is_none(), is_exempt, "{organization}: {name}");
        }
        let mut seed = caller(1);
        seed.act_for_seed_file();
        assert_eq!(denial(&state, &seed, 1), None);
    }
}

/// Catches a service-linked role that a control policy stops because of its trust policy, or because it is not declared.
#[test]
fn the_path_alone_shows_a_service_linked_role() {
    let lines = ["CreateKey K1 policy=full", "PutIdentity organization r-a=scp:*", "RaiseFeatureLevel level=20"];
    let state = state_after(&lines);
    for (path, is_exempt) in [("/aws-service-role/a/", true), ("/a/aws-service-role/", false)] {
        let mut session = Caller { arn: format!("arn:aws:sts::{}:assumed-role/r/s", account(1)), ..caller(1) };
        let arn = format!("arn:aws:iam::{}:role{path}r", account(1));
        session.set_undeclared_role(arn);
        assert_eq!(denial(&state, &session, 1).is_none(), is_exempt, "{path}");
    }
}

/// Catches a service control policy that binds a service, and a resource control policy that stops RetireGrant or the
/// first use of an AWS managed key.
#[test]
fn each_kind_has_exemptions_of_its_own() {
    let state = state_after(&["CreateKey K1 policy=full", "PutIdentity organization r-a=scp:*"]);
    assert_eq!(denial(&state, &service(), 1), None);

    let state = state_after(&[
        "CreateKey K1",
        "CreateGrant K1 G1 to=ada",
        "PutIdentity organization r-a=rcp:*",
        "RetireGrant K1 G1",
        "CreateManagedKey aws/s3 K2",
    ]);
    // The script's AWS managed key has a policy that allows nothing.
    assert_eq!(denial(&state, &caller(1), 2), Some(DeniedReason::NoResourceBasedPolicy));
}

/// Catches a policy's ARN that reaches an outsider, and a denial that tells another account whether a key exists.
#[test]
fn a_denial_reveals_nothing_to_outsiders() {
    let keys = ["CreateKey K1 policy=full", "CreateKey K2"];
    let state = state_after(&[keys[0], keys[1], "PutIdentity organization r-a=rcp:*"]);
    for key in [1, 2, 3] {
        assert_eq!(denial(&state, &caller(2), key), denied_by(ControlKind::Resource, Some("arn:rcp:*")));
        assert_eq!(denial(&state, &caller(3), key), denied_by(ControlKind::Resource, None));
    }
    assert_eq!(denial(&state, &service(), 1), denied_by(ControlKind::Resource, None));

    // These policies cover only a key's ARN, which a missing key does not have.
    for organization in ["PutIdentity organization r-a=rcp:*@key", "PutIdentity organization r-a=scp:*@key"] {
        let state = state_after(&[keys[0], keys[1], organization]);
        assert_matches!(denial(&state, &caller(2), 1), Some(DeniedReason::DeniedByControlPolicy { .. }));
        assert_eq!(denial(&state, &caller(2), 2), denial(&state, &caller(2), 3));
    }
}

/// Catches an account whose own `organization` may contradict the organization, and one that agrees but is rejected.
#[test]
fn an_account_must_agree_with_the_organization() {
    let state = state_after(&["PutIdentity organization"]);
    for (number, declared, agrees) in [
        (1, "o-a", true),
        (1, "o-a/r-a/ou-a", true),
        (1, "o-a/r-a/", false),
        (1, "o-b", false),
        (3, "o-b/r-b/", true),
        (3, "o-a", false),
        (9, "o-a/r-a/ou-b/", true),
    ] {
        let result = state.organization().unwrap().check_membership(account(number), Some(declared));
        assert_eq!(result.is_ok(), agrees, "{number} {declared}");
    }
}

/// Catches a part of the organization that the encoding drops, and a new variant that takes its position.
#[test]
fn the_organization_keeps_its_encoding() {
    let identity = parse_identity(&["organization"], &|_| Some("scp:*,rcp:*".to_owned()), Vec::new());
    let events = [Event::IdentityPut { row: IdentityRow { revision: 1, identity } }];
    let bytes = encode_events(&events);
    // The format version, the number of events, the event's variant and the revision come first.
    assert_eq!(bytes[4], 11);
    assert_eq!(decode_events(&bytes).unwrap(), events);
}

/// Catches an allow-list that is ignored, that binds accounts outside its target, that the encoding drops, or that a
/// Region stores before all of its nodes can decode it.
#[test]
fn an_allow_list_binds_only_the_accounts_below_a_restricted_target() {
    let mut state = state_after(&["CreateKey K1 policy=full", "PutIdentity organization"]);
    let mut organization = state.organization().unwrap().clone();
    let document = r#"{"Statement":{"Effect":"Allow","Action":"kms:Encrypt","Resource":"*"}}"#.into();
    organization.add_policy(ControlPolicy { document, ..control_policy("scp:*") }, ["ou-a".to_owned()]);

    // Version 1.10.0 stored it like this.
    state.suppose_identity(Identity::Organization(organization.clone()));
    assert_eq!(denial(&state, &caller(1), 1), None);

    organization.restrict_targets(&[].into());
    let identity = Identity::Organization(organization);
    assert_eq!(identity.level(), 20);
    let events = [Event::IdentityPut { row: IdentityRow { revision: 1, identity: identity.clone() } }];
    assert_eq!(decode_events(&encode_events(&events)).unwrap(), events);

    state.suppose_identity(identity);
    assert_eq!(denial(&state, &caller(1), 1), Some(DeniedReason::NoServiceControlPolicy { target: "ou-a".into() }));
    assert_eq!(denial(&state, &caller(2), 1), None);
    assert_eq!(denial(&state, &service(), 1), None);
}
