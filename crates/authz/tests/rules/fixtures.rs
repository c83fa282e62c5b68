//! The requesters and policies that the rule tables refer to by name, and the runner for a table.
//!
//! A *rule table* is a text file in `table/` with one test case per row. Its cells are separated by ` | `.

use std::borrow::Cow;
use std::collections::BTreeSet;

use keyrum_authz::{
    AuthorizationRequest, ConditionContext, ConditionValues, Policy, PolicyKind, PrincipalKind, PrincipalMatch,
    Requester,
};
use keyrum_types::AccountId;
use serde_json::{Value, json};

pub(crate) const KEY: &str = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

pub(crate) fn account(text: &str) -> AccountId {
    text.parse().unwrap()
}

/// Returns the account that owns `KEY`.
pub(crate) fn key_account() -> AccountId {
    account("111122223333")
}

/// Returns the requester with this name in the tables. `far` and `far-root` belong to another account than the key.
pub(crate) fn requester(name: &str) -> Requester<'static> {
    let [user, session] = [PrincipalKind::User, PrincipalKind::AssumedRole];
    let (kind, account_id, arn, unique_id) = match name {
        "root" => (PrincipalKind::Root, "111122223333", "arn:aws:iam::111122223333:root", "111122223333"),
        "ada" => (user, "111122223333", "arn:aws:iam::111122223333:user/ada", "AIDAEXAMPLEEXAMPLE000"),
        "bob" => (user, "111122223333", "arn:aws:iam::111122223333:user/bob", "AIDAEXAMPLEEXAMPLE111"),
        "app/s1" => {
            (session, "111122223333", "arn:aws:sts::111122223333:assumed-role/app/s1", "AROAEXAMPLEEXAMPLE000:s1")
        }
        "fed" => (
            PrincipalKind::FederatedUser,
            "111122223333",
            "arn:aws:sts::111122223333:federated-user/fed",
            "111122223333:fed",
        ),
        "sqs" => (PrincipalKind::Service, "000000000000", "sqs.amazonaws.com", "sqs.amazonaws.com"),
        "far" => (user, "999922223333", "arn:aws:iam::999922223333:user/far", "AIDAEXAMPLEEXAMPLE999"),
        "far-root" => (PrincipalKind::Root, "999922223333", "arn:aws:iam::999922223333:root", "999922223333"),
        other => panic!("unknown requester {other}"),
    };
    Requester {
        kind,
        account: account(account_id),
        arn,
        role_arn: (kind == session).then_some("arn:aws:iam::111122223333:role/path/app"),
        unique_id,
    }
}

pub(crate) fn decrypt_request<'a>(
    requester: Requester<'a>,
    context: &'a dyn ConditionContext,
) -> AuthorizationRequest<'a> {
    AuthorizationRequest { requester, service: "kms", action: "Decrypt", resource: KEY, context, revised_rules: true }
}

pub(crate) fn key_policy(text: &str) -> Policy {
    Policy::parse(text, PolicyKind::Key).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Returns the identity policy with this name: `allow` or `deny` for all actions, or `other`, which allows only Sign.
pub(crate) fn identity_policy(name: &str) -> Policy {
    let (effect, action) = match name {
        "allow" => ("Allow", "*"),
        "deny" => ("Deny", "*"),
        "other" => ("Allow", "kms:Sign"),
        other => panic!("unknown policy {other}"),
    };
    let statement = json!({"Effect": effect, "Action": action, "Resource": "*"});
    let text = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
    Policy::parse(&text, PolicyKind::Identity).unwrap()
}

/// Parses a table cell of policy names separated by spaces. `-` means no policy.
pub(crate) fn identity_policies(cell: &str) -> Vec<Policy> {
    let names = cell.split(' ').filter(|name| *name != "-");
    names.map(identity_policy).collect()
}

/// Builds a key policy from a table cell of `effect:principal` statements, such as `allow:root deny:app/s1`. An effect
/// that starts with `if-mfa`, `if-tagged` or `if-late` also has a condition. Returns `None` for the cells `missing` (no
/// such key) and `default` (the default key policy).
pub(crate) fn key_policy_of(cell: &str) -> Option<Policy> {
    if cell == "missing" || cell == "default" {
        return None;
    }
    let statement = |text: &str| {
        let (effect, principal_name) = text.split_once(':').unwrap();
        let condition = match effect {
            _ if effect.starts_with("if-mfa") => {
                json!({"Bool": {"aws:MultiFactorAuthPresent": "true"}})
            }
            _ if effect.starts_with("if-tagged") => {
                json!({"StringEquals": {"aws:ResourceTag/team": "red"}})
            }
            _ if effect.starts_with("if-late") => {
                json!({"DateGreaterThan": {"aws:CurrentTime": "2030-01-01T00:00:00Z"}})
            }
            _ => json!({}),
        };
        let principal = match principal_name {
            "*" => json!("*"),
            "app" => json!({"AWS": "arn:aws:iam::111122223333:role/path/app"}),
            "sqs" => json!({"Service": "sqs.amazonaws.com"}),
            principal_name => json!({"AWS": requester(principal_name).arn}),
        };
        let effect = if effect.ends_with("deny") { "Deny" } else { "Allow" };
        json!({
            "Effect": effect, "Principal": principal, "Action": "kms:*", "Resource": "*",
            "Condition": condition,
        })
    };
    let mut statements: Vec<Value> = cell.split(' ').filter(|s| *s != "-").map(statement).collect();
    if statements.is_empty() {
        // A policy needs at least one statement. This statement has no effect.
        statements.push(json!({"Effect": "Allow", "Principal": "*", "Resource": "*"}));
    }
    Some(key_policy(&json!({"Statement": statements}).to_string()))
}

/// Parses a table cell that says how strongly a principal matches the requester.
pub(crate) fn principal_match(text: &str) -> PrincipalMatch {
    match text {
        "no" => PrincipalMatch::NoMatch,
        "account" => PrincipalMatch::Account,
        "role" => PrincipalMatch::Role,
        "itself" => PrincipalMatch::Direct,
        other => panic!("unknown principal match {other}"),
    }
}

/// Returns the account that issued a grant, given the first four digits of its ID.
pub(crate) fn issuer(text: &str) -> AccountId {
    account(&format!("{text}22223333"))
}

/// A context with ordinary condition keys, and also with forged values for keys that the evaluator must derive itself.
pub(crate) struct ForgedContext;

impl ConditionContext for ForgedContext {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        let one = |value| Some(ConditionValues::One(Cow::Borrowed(value)));
        match key {
            "aws:principalarn" => one("arn:aws:iam::111122223333:user/forged"),
            "kms:calleraccount" => one("333322223333"),
            "aws:resourcetag/team" => one("red"),
            "kms:resourcealiases" => Some(ConditionValues::Many(vec![Cow::Borrowed("alias/a")])),
            "aws:multifactorauthpresent" => one("true"),
            "aws:currenttime" => one("2026-07-01T00:00:00Z"),
            _ => None,
        }
    }
}

/// Runs `check` on the cells of every row of a table, and returns the number of rows.
///
/// The second-to-last cell is the expected result, and the last cell cites the rule. Panics with a list of the rows
/// whose result differs. If `columns` is 0, the number of cells is not checked.
pub(crate) fn check_table(table: &str, columns: usize, check: impl Fn(&[&str]) -> String) -> usize {
    let (mut failures, mut count, mut seen) = (String::new(), 0, BTreeSet::new());
    for line in table.lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        assert!(seen.insert(line), "duplicate row: {line}");
        let cells: Vec<&str> = line.split(" | ").map(str::trim).collect();
        assert!(columns == 0 || cells.len() == columns, "{line}");
        let rule = cells.last().unwrap();
        assert!(rule.len() > 1, "the row cites no rule: {line}");
        count += 1;
        let (want, got) = (cells[cells.len() - 2], check(&cells));
        if want != got {
            failures.push_str(&format!("{line}\n    is {got}\n"));
        }
    }
    assert!(failures.is_empty(), "\n{failures}");
    count
}

pub(crate) fn yes_or_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}
