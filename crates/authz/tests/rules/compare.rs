//! Compares Keyrum's evaluator with an independent one, npm's `@cloud-copilot/iam-simulate` 0.1.173.
//!
//! The generator in `generate.rs` creates 6,000 random *pairs*, each a request with its policies, from fixed seeds. The
//! simulator's decisions are recorded in `compare/expected.txt`, so the test does not need npm. `compare/simulate.mjs`
//! explains how to regenerate that file. The simulator is licensed under the AGPL. It is only run, and none of its code
//! is in this repository.
//!
//! The two evaluators interpret nine rules differently. Where their decisions differ, the test rewrites the pair to
//! compensate for these known differences, and then requires identical decisions:
//!
//! - `NotPrincipal`: in the simulator, a Deny with NotPrincipal exempts a requester that is named in any way, even only
//!   by its account. Keyrum requires the account and the user (or the session and its role) to be named, as IAM's
//!   documentation does.
//! - `AllOfIpv4`: in the simulator, no address is in `0.0.0.0/0`.
//! - `MixedAddressFamilies`: in the simulator, NotIpAddress is false for an IPv6 address and an IPv4 range. In Keyrum
//!   it is true, because the address is not in the range.
//! - `Version`: in the simulator, policies of Version 2008-10-17 also have variables. In Keyrum, as documented, they do
//!   not.
//! - `Escapes`: in the simulator, `${*}` is not an escape for `*`.
//! - `UndefinedVariableInDeny`: in the simulator, a Deny does not apply if its negated condition has a variable without
//!   a value. In Keyrum it applies. IAM's documentation only says that such a statement may be invalid.
//! - `MultivaluedKey`: in the simulator, an operator without ForAllValues or ForAnyValue is never true for a
//!   multivalued key. Keyrum assumes ForAllValues in an Allow and ForAnyValue in a Deny. AWS does not document this
//!   case.
//! - `AnyIfExists`: in the simulator, ForAnyValue with IfExists is false for an absent key. In Keyrum, as documented,
//!   IfExists makes it true.
//! - `Session`: in the simulator, session policies also limit the permissions that a key policy gives to the session
//!   itself or to everyone. In Keyrum, as documented, they limit only the permissions given to the role.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::generate;
use crate::pair::{decision, policies};

/// The number of pairs to compare.
const PAIRS: u64 = 6_000;

/// The output of `compare/simulate.mjs`, with one letter per pair: `A` for allowed, `E` for explicitly denied or `I`
/// for implicitly denied.
const EXPECTED: &str = include_str!("compare/expected.txt");

/// Writes the pairs to the file that `KEYRUM_PAIRS` names. Checks nothing.
#[test]
#[ignore = "writes the pairs for compare/simulate.mjs"]
fn write_pairs() {
    let file = std::env::var("KEYRUM_PAIRS").expect("KEYRUM_PAIRS names a file");
    let lines: String = (0..PAIRS).map(|seed| format!("{}\n", generate::pair(seed))).collect();
    std::fs::write(file, lines).unwrap();
}

/// A rule that the simulator interprets differently from Keyrum. The module comment describes each one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KnownDifference {
    NotPrincipal,
    AllOfIpv4,
    MixedAddressFamilies,
    Version,
    Escapes,
    UndefinedVariableInDeny,
    MultivaluedKey,
    AnyIfExists,
    Session,
}

const KNOWN_DIFFERENCES: [KnownDifference; 9] = [
    KnownDifference::NotPrincipal,
    KnownDifference::AllOfIpv4,
    KnownDifference::MixedAddressFamilies,
    KnownDifference::Version,
    KnownDifference::Escapes,
    KnownDifference::UndefinedVariableInDeny,
    KnownDifference::MultivaluedKey,
    KnownDifference::AnyIfExists,
    KnownDifference::Session,
];

impl KnownDifference {
    /// Rewrites a pair so that Keyrum's evaluator reproduces the simulator's interpretation.
    fn apply(self, pair: &mut Value) {
        let text = |name: &str| pair[name].as_str().unwrap().to_owned();
        let [arn, role_arn, account] = ["arn", "roleArn", "account"].map(text);
        let root = format!("arn:aws:iam::{account}:root");
        let requester_names = [&arn, &role_arn, &account, &root];
        // Make the key policy name the role instead of everyone or the session, so that session policies limit it.
        if self == KnownDifference::Session && !pair["session"].is_null() {
            let key_policy = pair["keyPolicy"].to_string();
            let role_principal = format!(r#""Principal":{{"AWS":"{role_arn}"}}"#);
            let key_policy = key_policy.replace(r#""Principal":"*""#, &role_principal);
            let key_policy = key_policy.replace(&arn, &role_arn);
            pair["keyPolicy"] = serde_json::from_str(&key_policy).unwrap();
        }
        let address = pair["context"]["aws:SourceIp"].as_str().unwrap_or("");
        let (is_v6, is_user) = (address.contains(':'), pair["kind"] == "User");
        for policy in policies(pair) {
            if self == KnownDifference::Version {
                policy["Version"] = json!("2012-10-17");
            }
            for statement in policy["Statement"].as_array_mut().unwrap() {
                // Replace NotPrincipal with a Principal that covers the requester only if none of its names is listed.
                if self == KnownDifference::NotPrincipal
                    && let Some(named) = statement.as_object_mut().unwrap().remove("NotPrincipal")
                {
                    let is_exempt = texts(&named["AWS"]).any(|named| requester_names.iter().any(|own| *own == named));
                    let nobody = json!({"AWS": "000000000000"});
                    statement["Principal"] = if is_exempt { nobody } else { json!("*") };
                }
                let deny = statement["Effect"] == "Deny";
                if let Some(condition) = statement.get_mut("Condition") {
                    self.apply_to_condition(condition, is_v6, deny && !is_user);
                }
            }
        }
    }

    /// Rewrites a `Condition` element. `is_deny_without_username` is true in a Deny statement if aws:username has no
    /// value.
    fn apply_to_condition(self, condition: &mut Value, is_v6: bool, is_deny_without_username: bool) {
        let mut rewritten = Map::new();
        for (operator, keys) in condition.as_object().unwrap() {
            for (key, values) in keys.as_object().unwrap() {
                let mut operator = operator.clone();
                let mut values: Vec<String> = texts(values).map(str::to_owned).collect();
                let is_multivalued = matches!(key.as_str(), "aws:CalledVia" | "aws:PrincipalOrgPaths");
                // Whether the simulator finds this condition false, whatever the request's value is.
                let is_never_true = match self {
                    KnownDifference::MultivaluedKey => is_multivalued && !operator.contains(':') && operator != "Null",
                    KnownDifference::MixedAddressFamilies => {
                        is_v6 && operator.starts_with("NotIp") && values.iter().any(|value| !value.contains(':'))
                    }
                    KnownDifference::UndefinedVariableInDeny => {
                        let has_variable = values.iter().any(|value| value.contains("${aws:username}"));
                        is_deny_without_username && operator.contains("Not") && has_variable
                    }
                    _ => false,
                };
                match self {
                    _ if is_never_true => {
                        // Substitute a condition that is always false, because no request has its key.
                        rewritten.insert("Bool".to_owned(), json!({"t:never": "true"}));
                        continue;
                    }
                    KnownDifference::AllOfIpv4 => values.retain(|value| value != "0.0.0.0/0"),
                    KnownDifference::Escapes => values.retain(|value| value != "c${*}"),
                    KnownDifference::AnyIfExists if operator.starts_with("ForAnyValue:") => {
                        operator = operator.trim_end_matches("IfExists").to_owned();
                    }
                    _ => {}
                }
                let keys = rewritten.entry(operator).or_insert_with(|| json!({}));
                keys[key] = json!(values);
            }
        }
        *condition = Value::Object(rewritten);
    }
}

/// Returns the strings of a JSON string or array of strings.
fn texts(value: &Value) -> impl Iterator<Item = &str> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    items.iter().map(|item| item.as_str().unwrap())
}

/// The number of pairs on which the two evaluators disagree.
const DISAGREEMENTS: usize = 104;

/// Catches a disagreement that no known difference explains, and a known difference that no longer explains any
/// disagreement.
#[test]
fn agrees_with_an_independent_evaluator() {
    let expected: Vec<char> = EXPECTED.lines().flat_map(str::chars).collect();
    assert_eq!(expected.len() as u64, PAIRS);
    let mut unexplained = String::new();
    let mut disagreements = 0;
    let mut needed_differences = BTreeSet::new();
    let mut decisions_seen = BTreeSet::new();
    for (seed, want) in (0..PAIRS).zip(expected) {
        let pair = generate::pair(seed);
        decisions_seen.insert(want);
        if decision(&pair) == want {
            continue;
        }
        disagreements += 1;
        // Returns Keyrum's decision after compensating for every known difference except `left_out`.
        let decide_compensated_except = |left_out: Option<KnownDifference>| {
            let mut rewritten = pair.clone();
            for difference in KNOWN_DIFFERENCES.into_iter().filter(|difference| Some(*difference) != left_out) {
                difference.apply(&mut rewritten);
            }
            decision(&rewritten)
        };
        let got = decide_compensated_except(None);
        if got != want {
            unexplained.push_str(&format!("{want}{got} {seed} {pair}\n"));
            continue;
        }
        // Record the first known difference without which this disagreement stays unexplained.
        let needed =
            KNOWN_DIFFERENCES.into_iter().find(|difference| decide_compensated_except(Some(*difference)) != want);
        needed_differences.extend(needed.map(|difference| format!("{difference:?}")));
    }
    assert!(unexplained.is_empty(), "\n{unexplained}");
    let all: BTreeSet<String> = KNOWN_DIFFERENCES.iter().map(|difference| format!("{difference:?}")).collect();
    assert_eq!(needed_differences, all);
    assert_eq!(decisions_seen, BTreeSet::from(['A', 'E', 'I']));
    assert_eq!(disagreements, DISAGREEMENTS);
}
