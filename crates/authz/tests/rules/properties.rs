//! Tests properties that hold for every policy and request.
//!
//! A *pair* is a generated request with its policies, and `decision` returns `A` if the request is allowed. The
//! *legacy* validation is the less strict check of key policies below feature level 4.

use keyrum_authz::{EmptyContext, IdentitySide, Policy, PolicyKind, locks_out};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::pair::{decision, policies};
use crate::{generate, pair};

const KINDS: [PolicyKind; 7] = [
    PolicyKind::Key,
    PolicyKind::Identity,
    PolicyKind::Boundary,
    PolicyKind::Session,
    PolicyKind::Trust,
    PolicyKind::ServiceControl,
    PolicyKind::ResourceControl,
];

/// Parses a text as every kind of policy, and evaluates each result.
fn parse_and_evaluate(text: &str) {
    let request = pair::sample_request(&EmptyContext);
    for policy in KINDS.map(|kind| Policy::parse(text, kind)) {
        let Ok(policy) = policy else { continue };
        let _ = policy.named_principals().count();
        let _ = locks_out(&policy, &request, &IdentitySide::of_root());
        pair::decide_with(&policy, &request);
    }
    let stored = Policy::parse_stored(text);
    if let Ok(policy) = &stored {
        pair::decide_with(policy, &request);
    }
    // Every text that the legacy validation accepts must parse as a stored policy.
    let account = "111122223333".parse().unwrap();
    let (caller_arn, key_arn, bypass_lockout_check) = ("", "", true);
    let legacy_result = keyrum_authz::check_policy(text, caller_arn, account, key_arn, bypass_lockout_check);
    assert!(legacy_result.is_err() || stored.is_ok(), "{stored:?} {text}");
    // Strict and lenient parsing must agree on a valid key policy.
    if let Ok(policy) = Policy::parse(text, PolicyKind::Key) {
        assert_eq!(stored.as_ref(), Ok(&policy), "{text}");
    }
}

/// Generates arbitrary JSON from the vocabulary of policies.
fn any_json() -> impl Strategy<Value = Value> {
    let word = prop_oneof![
        Just("*"),
        Just("Allow"),
        Just("Deny"),
        Just("kms:*"),
        Just("2012-10-17"),
        Just("arn:aws:iam::111122223333:root"),
        Just("arn:aws:kms:*:*:key/${aws:username}"),
        Just("${"),
        Just("2026-01-01"),
        Just("10.0.0.0/8"),
        Just("true"),
    ];
    let name = prop_oneof![
        Just("Version"),
        Just("Id"),
        Just("Statement"),
        Just("Sid"),
        Just("Effect"),
        Just("Principal"),
        Just("NotPrincipal"),
        Just("Action"),
        Just("NotAction"),
        Just("Resource"),
        Just("NotResource"),
        Just("Condition"),
        Just("AWS"),
        Just("Service"),
        Just("StringEquals"),
        Just("ForAllValues:StringLike"),
        Just("NumericLessThanIfExists"),
        Just("aws:username"),
        Just("Null"),
    ];
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        word.prop_map(Value::from),
        ".*".prop_map(Value::from),
    ];
    leaf.prop_recursive(6, 64, 8, move |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::btree_map(name.clone(), inner, 0..8).prop_map(|members| json!(members)),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Catches a Deny that grants access.
    #[test]
    fn adding_a_deny_never_allows_more(seed: u64, deny_seed: u64, at: usize, policy_index: usize) {
        let before = generate::pair(seed);
        let mut after = before.clone();
        let mut policies = policies(&mut after);
        if let Some(count) = std::num::NonZeroUsize::new(policies.len()) {
            let policy = &mut policies[policy_index % count];
            let first = policy["Statement"][0].as_object().unwrap();
            let is_key_policy = first.keys().any(|element| element.ends_with("Principal"));
            let deny = generate::deny(deny_seed, is_key_policy);
            let statements = policy["Statement"].as_array_mut().unwrap();
            statements.insert(at % (statements.len() + 1), deny);
            if decision(&before) != 'A' {
                prop_assert_ne!(decision(&after), 'A', "{}", after);
            }
        }
    }

    /// Catches an Allow that removes access.
    #[test]
    fn removing_an_allow_never_allows_more(seed: u64, at: usize, policy_index: usize) {
        let before = generate::pair(seed);
        let mut after = before.clone();
        let mut policies = policies(&mut after);
        if let Some(count) = std::num::NonZeroUsize::new(policies.len()) {
            let statements = policies[policy_index % count]["Statement"].as_array_mut().unwrap();
            let at = at % statements.len();
            if statements[at]["Effect"] == "Allow" {
                // A policy needs at least one statement, so make this one match no action instead of removing it.
                let statement = statements[at].as_object_mut().unwrap();
                statement.remove("NotAction");
                statement.insert("Action".to_owned(), json!("none:none"));
            }
            if decision(&before) != 'A' {
                prop_assert_ne!(decision(&after), 'A', "{}", after);
            }
        }
    }

    /// Catches a nondeterministic decision.
    #[test]
    fn decisions_are_deterministic(seed: u64) {
        let pair = generate::pair(seed);
        prop_assert_eq!(decision(&pair), decision(&pair));
    }

    /// Catches a panic on any JSON document.
    #[test]
    fn arbitrary_json_does_not_panic(value in any_json()) {
        parse_and_evaluate(&value.to_string());
        parse_and_evaluate(&json!({"Version": "2012-10-17", "Statement": value}).to_string());
    }

    /// Catches a policy that the legacy validation accepts but that can no longer be parsed.
    #[test]
    fn legacy_policies_still_parse(
        statement in proptest::collection::btree_map(
            prop_oneof![
                Just("Sid"), Just("Condition"), Just("Action"), Just("NotAction"), Just("Resource"),
                Just("Comment"),
            ],
            any_json(),
            0..4,
        ),
        principal in prop_oneof![
            Just(r#""*""#),
            Just(r#"{"AWS":["111122223333","*"],"Service":"s","Federated":["f"]}"#),
            Just(r#"{"AWS":"AIDAEXAMPLEEXAMPLE000"}"#),
            Just(r#"{"AWS":"*","AWS":"111122223333"}"#),
        ],
        unknown_element in any_json(),
    ) {
        let mut text = format!(r#"{{"Principal":{principal},"Effect":"Allow""#);
        for (element, value) in statement {
            text.push_str(&format!(",{}:{value}", json!(element)));
        }
        let policy = format!(r#"{{"Statement":[{text}}}],"More":{unknown_element},"Version":"2012-10-17"}}"#);
        parse_and_evaluate(&policy);
    }

    /// Catches a panic on any text.
    #[test]
    fn arbitrary_text_does_not_panic(text in any::<String>(), json in r#"[{}\[\]":,*?$a-z0-9\\ .-]*"#) {
        parse_and_evaluate(&text);
        parse_and_evaluate(&json);
    }

    /// Catches a panic on a slightly corrupted policy.
    #[test]
    fn corrupted_policy_does_not_panic(
        seed: u64,
        edits in proptest::collection::vec((any::<usize>(), any::<char>()), 1..6),
    ) {
        let pair = generate::pair(seed);
        let mut text: Vec<char> = pair["keyPolicy"].to_string().chars().collect();
        for (at, character) in edits {
            let at = at % text.len();
            // The random character also selects the kind of edit.
            match character as u32 % 3 {
                0 => _ = text.remove(at),
                1 => text.insert(at, character),
                _ => text[at] = character,
            }
            if text.is_empty() {
                return Ok(());
            }
        }
        parse_and_evaluate(&text.into_iter().collect::<String>());
    }
}
