//! Runs the rule table for grants, `table/grants.txt`.
//!
//! A row's first cell selects the function under test: `names` (principal matching), `strongest` (the choice among
//! matching grants), `met` (constraints) or `child` (grants that a grantee creates). Its second-to-last cell is the
//! expected result.

use std::collections::BTreeMap;

use keyrum_authz::{
    Constraints, GrantMatch, PrincipalMatch, allows_child_grant, constraints_met, match_grant_principal,
};
use keyrum_types::{GrantId, GrantOperation};
use serde_json::{Value, json};

use crate::fixtures::{check_table, issuer, key_account, principal_match, requester, yes_or_no};

/// Grant constraints, parsed from a table cell.
struct OwnedConstraints {
    equals: Option<BTreeMap<String, String>>,
    subset: Option<BTreeMap<String, String>>,
    source: Option<String>,
}

impl OwnedConstraints {
    fn parse(text: &str) -> Self {
        let value: Value = serde_json::from_str(text).expect(text);
        Self {
            equals: value.get("equals").map(encryption_context),
            subset: value.get("subset").map(encryption_context),
            source: value.get("source").map(|arn| arn.as_str().unwrap().to_owned()),
        }
    }

    fn borrowed(&self) -> Constraints<'_> {
        Constraints {
            context_equals: self.equals.as_ref(),
            context_subset: self.subset.as_ref(),
            source_arn: self.source.as_deref(),
        }
    }
}

fn encryption_context(value: &Value) -> BTreeMap<String, String> {
    serde_json::from_value(value.clone()).unwrap()
}

/// Parses an entry such as `1111/role`: the start of the issuer's account ID, and how the grantee matches the
/// requester.
fn parse_grant_match(entry: &str) -> GrantMatch {
    let (issuer_prefix, match_kind) = entry.split_once('/').unwrap();
    GrantMatch { id: GrantId([0; 32]), issuer: issuer(issuer_prefix), principal_match: principal_match(match_kind) }
}

fn operation(text: &str) -> GrantOperation {
    serde_json::from_value(json!(text)).unwrap_or_else(|_| panic!("unknown operation {text}"))
}

/// Catches a grant that applies to the wrong requester or despite its constraints, and a child grant that allows more
/// than its parent.
#[test]
fn grants() {
    // The number of cells depends on the row's kind, so it is not checked.
    let any_column_count = 0;
    check_table(include_str!("table/grants.txt"), any_column_count, |cells| match cells {
        ["names", principal, requester_name, ..] => {
            let revised_rules = true;
            match match_grant_principal(principal, &requester(requester_name), revised_rules) {
                PrincipalMatch::NoMatch => "no",
                PrincipalMatch::Account => "account",
                PrincipalMatch::Role => "role",
                PrincipalMatch::Direct => "itself",
            }
            .to_owned()
        }
        ["strongest", entries, requester_name, ..] => {
            let candidates = entries.split(' ').map(parse_grant_match);
            let chosen = GrantMatch::strongest(candidates, &requester(requester_name), key_account()).unwrap();
            // Several entries may parse to the chosen grant. Return the expected entry if it is one of them.
            let expected = cells[cells.len() - 2];
            entries
                .split(' ')
                .find(|entry| parse_grant_match(entry) == chosen && *entry == expected)
                .unwrap_or("another")
                .to_owned()
        }
        ["met", constraints, operation_name, context, source, ..] => {
            let source = Some(*source).filter(|source| *source != "-");
            let context = encryption_context(&serde_json::from_str(context).unwrap());
            let constraints = OwnedConstraints::parse(constraints);
            yes_or_no(constraints_met(&constraints.borrowed(), operation(operation_name), &context, source))
        }
        ["child", parent, child, ..] => {
            // A grant's cell lists its operations, followed by its constraints as a JSON object.
            let parse_grant = |text: &str| {
                let (operations, constraints) = text.split_once('{').unwrap();
                let operations: Vec<_> = operations.split_whitespace().map(operation).collect();
                (operations, OwnedConstraints::parse(&format!("{{{constraints}")))
            };
            let (parent_operations, parent_constraints) = parse_grant(parent);
            let (child_operations, child_constraints) = parse_grant(child);
            yes_or_no(allows_child_grant(
                (&parent_operations, &parent_constraints.borrowed()),
                (&child_operations, &child_constraints.borrowed()),
            ))
        }
        other => panic!("unknown kind of row: {other:?}"),
    });
}
