//! A conservative evaluator of key policies and grants. It decides only what they certainly allow or forbid.

use keyrum_types::{ArnParts, last_field_of, resource_of};
use serde_json::Value;

use crate::experiment::{Call, Experiment};

/// The principal that made a call, as far as the history shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Caller<'c> {
    pub(super) account: &'c str,
    identity: Identity<'c>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Identity<'c> {
    Root,
    /// A script's role, which can do whatever its account's root can.
    Role(&'c str),
    /// The role of an application, or of a script that calls IAM or STS. Its own policies are unknown.
    LimitedRole(&'c str),
    /// An AWS service. It belongs to no account.
    Service(&'c str),
    /// A user, whom a policy can name by an earlier name, or an application's caller that no node reported.
    Unknown,
}

/// What a key policy says about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Allows,
    /// No statement allows the request, but a grant can.
    DoesNotAllow,
    Denies,
    /// The policy is unknown, or has a statement that this module does not interpret.
    Unknown,
}

/// Whether a grant or a statement, or a part of it, applies to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    No,
    Maybe,
    Yes,
}

impl<'c> Caller<'c> {
    pub(super) fn of(experiment: &Experiment, call: &'c Call) -> Self {
        // The history does not show the policies that IAM and STS calls have given a caller.
        let may_be_limited = experiment.is_by_application(call) || experiment.has_identity_calls;
        let identity = match (&call.decision, &call.role) {
            _ if let Some(service) = call.service_principal() => Identity::Service(service),
            (Some(decision), _) => {
                let resource = resource_of(&decision.principal).unwrap_or_else(|| last_field_of(&decision.principal));
                match resource.split('/').collect::<Vec<_>>()[..] {
                    ["root"] => Identity::Root,
                    ["assumed-role", role, _] if may_be_limited => Identity::LimitedRole(role),
                    ["assumed-role", role, _] => Identity::Role(role),
                    _ => Identity::Unknown,
                }
            }
            (None, Some(role)) if may_be_limited => Identity::LimitedRole(role),
            (None, Some(role)) => Identity::Role(role),
            (None, None) if may_be_limited => Identity::Unknown,
            (None, None) => Identity::Root,
        };
        let account = call.account();
        Self { account, identity }
    }

    /// Returns the caller's ARN or service name, if a key policy's Allow is certain to suffice for it.
    pub(super) fn arn(self) -> Option<String> {
        let account = self.account;
        match self.identity {
            Identity::Root => Some(format!("arn:aws:iam::{account}:root")),
            Identity::Role(role) => Some(format!("arn:aws:iam::{account}:role/{role}")),
            Identity::Service(name) => Some(name.to_owned()),
            Identity::LimitedRole(_) | Identity::Unknown => None,
        }
    }

    /// Matches one service principal of a statement.
    fn matches_service(self, principal: &str) -> Match {
        let Identity::Service(name) = self.identity else {
            return Match::No;
        };
        let label = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
        if principal == name {
            Match::Yes
        } else if label(principal) == label(name) || principal == "*" {
            // A service has a regional name too.
            Match::Maybe
        } else {
            Match::No
        }
    }

    /// Matches one AWS principal of a statement.
    fn matches(self, principal: &str) -> Match {
        let (account, resource) = match ArnParts::parse(principal) {
            Some(arn) => (arn.account, arn.resource),
            None if principal == "*" => return Match::Yes,
            None if principal.bytes().all(|byte| byte.is_ascii_digit()) => (principal, "root"),
            None => return Match::Maybe,
        };
        match self.identity {
            Identity::Service(_) => Match::No,
            _ if account != self.account => Match::No,
            _ if resource == "root" => Match::Yes,
            Identity::Role(role) if resource.strip_prefix("role/") == Some(role) => Match::Yes,
            // The resource may be a session of the role, or the role with a path.
            Identity::Role(role) if resource.split('/').any(|segment| segment == role) => Match::Maybe,
            Identity::LimitedRole(role) if resource.split('/').any(|segment| segment.eq_ignore_ascii_case(role)) => {
                Match::Maybe
            }
            Identity::Root | Identity::Role(_) | Identity::LimitedRole(_) => Match::No,
            Identity::Unknown => Match::Maybe,
        }
    }
}

/// Returns the policy of a key whose creation names none, as far as it concerns callers.
pub(super) fn default_policy(account: &str) -> String {
    let statement = serde_json::json!({
        "Effect": "Allow", "Principal": { "AWS": account }, "Action": "kms:*", "Resource": "*",
    });
    serde_json::json!({ "Statement": statement }).to_string()
}

/// Returns false if a policy certainly has no `Deny` statement for an action.
pub(super) fn may_deny(policy: &str, caller: Caller<'_>, action: &str) -> bool {
    let policy = serde_json::from_str::<Value>(policy).ok();
    policy.is_none_or(|policy| best_match(&policy, "Deny", caller, action) != Match::No)
}

/// Returns whether a grant with these terms allows an action of a call.
pub(super) fn match_grant(terms: &Value, caller: Caller<'_>, action: &str, call: &Call) -> Match {
    if !one_or_many(&terms["Operations"]).any(|operation| operation == action) {
        return Match::No;
    }
    let context = &call.input[match action {
        "ReEncryptFrom" => "SourceEncryptionContext",
        "ReEncryptTo" => "DestinationEncryptionContext",
        _ => "EncryptionContext",
    }];
    let is_met = |(kind, required): (&String, &Value)| match (kind.as_str(), required.as_object()) {
        ("EncryptionContextEquals", _) => required == context,
        ("EncryptionContextSubset", Some(pairs)) => pairs.iter().all(|(name, value)| context[name] == *value),
        _ => false,
    };
    // However the pairs' names are compared, a request without one of the required values does not meet a constraint.
    let lacks_value =
        |required: &Value| !context.as_object().is_some_and(|pairs| pairs.values().any(|value| value == required));
    let constraints = ["EncryptionContextEquals", "EncryptionContextSubset"].map(|kind| &terms["Constraints"][kind]);
    let mut required_values = constraints.into_iter().filter_map(Value::as_object).flat_map(|pairs| pairs.values());
    if matches!(action, "Encrypt" | "Decrypt" | "GenerateDataKey") && required_values.any(lacks_value) {
        return Match::No;
    }

    // A grant cannot allow a wider one, and an application's user or role may need an identity policy too.
    let is_certain = terms["Constraints"].as_object().into_iter().flatten().all(is_met)
        && action != "CreateGrant"
        && matches!(caller.identity, Identity::Root | Identity::Role(_));
    let grantee = terms["GranteePrincipal"].as_str();
    let grantee = grantee.map_or(Match::Maybe, |grantee| caller.matches(grantee));
    grantee.min(if is_certain { Match::Yes } else { Match::Maybe })
}

/// Evaluates a policy for an action, which is given without the prefix `kms:`.
pub(super) fn decide(policy: &str, caller: Caller<'_>, action: &str) -> Decision {
    let Ok(policy) = serde_json::from_str::<Value>(policy) else {
        return Decision::Unknown;
    };
    let [deny, allow] = ["Deny", "Allow"].map(|effect| best_match(&policy, effect, caller, action));
    match (deny, allow) {
        (Match::Yes, _) => Decision::Denies,
        (_, Match::No) => Decision::DoesNotAllow,
        (Match::No, Match::Yes) => Decision::Allows,
        (Match::Maybe, _) | (_, Match::Maybe) => Decision::Unknown,
    }
}

/// Returns the best match of a policy's statements with this effect.
fn best_match(policy: &Value, effect: &str, caller: Caller<'_>, action: &str) -> Match {
    let action = format!("kms:{}", action.to_ascii_lowercase());
    let statements = one_or_many(&policy["Statement"]);
    let statements = statements.filter(|statement| statement["Effect"] == effect);
    let matches = statements.map(|statement| match_statement(statement, caller, &action));
    matches.max().unwrap_or(Match::No)
}

fn match_statement(statement: &Value, caller: Caller<'_>, action: &str) -> Match {
    // An element that is absent stands for its `Not...` form, which is not interpreted here.
    let best = |element: &Value, matches: &dyn Fn(&str) -> Match| {
        let values = one_or_many(element).map(|value| value.as_str().map_or(Match::Maybe, matches));
        values.max().unwrap_or(Match::Maybe)
    };

    let principal = match &statement["Principal"] {
        Value::Object(kinds) => {
            let aws = kinds.get("AWS").map(|names| best(names, &|name| caller.matches(name)));
            let service = kinds.get("Service").map(|names| best(names, &|name| caller.matches_service(name)));
            aws.max(service).unwrap_or(Match::No)
        }
        other => best(other, &|name| caller.matches(name)),
    };
    let action = best(&statement["Action"], &|pattern| {
        if wildcard_matches(pattern.to_ascii_lowercase().as_bytes(), action.as_bytes()) {
            Match::Yes
        } else {
            Match::No
        }
    });
    let is_unconditional =
        statement["Condition"].is_null() && one_or_many(&statement["Resource"]).any(|resource| resource == "*");
    let limit = if is_unconditional { Match::Yes } else { Match::Maybe };

    principal.min(action).min(limit)
}

/// Returns whether a pattern with the wildcards `*` and `?` matches a text.
fn wildcard_matches(pattern: &[u8], text: &[u8]) -> bool {
    // Whether the pattern so far matches the prefix of each length.
    let mut matched = vec![false; text.len() + 1];
    matched[0] = true;
    for symbol in pattern {
        if *symbol == b'*' {
            let shortest = matched.iter().position(|is_match| *is_match);
            matched[shortest.unwrap_or(text.len() + 1)..].fill(true);
            continue;
        }
        for (position, byte) in text.iter().enumerate().rev() {
            matched[position + 1] = matched[position] && (*symbol == b'?' || symbol == byte);
        }
        matched[0] = false;
    }
    matched[text.len()]
}

/// Iterates over a policy element that is either a single value or an array.
fn one_or_many(value: &Value) -> impl Iterator<Item = &Value> {
    let (one, many) = match value {
        Value::Array(many) => (None, many.as_slice()),
        Value::Null => (None, &[][..]),
        one => (Some(one), &[][..]),
    };
    one.into_iter().chain(many)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Decision::*;
    use super::*;

    const OWNER: &str = "111122223333";
    const GUEST: &str = "444455556666";

    /// Catches a decision that a policy does not justify, and a simple policy that is not interpreted at all.
    #[test]
    fn simple_policies_are_interpreted() {
        let statement = |effect: &str, principal: &str, action: &str| json!({ "Effect": effect, "Principal": { "AWS": [principal] }, "Action": action, "Resource": "*" });
        let decide = |statements: &[&Value], account, identity, action| {
            let policy = json!({ "Statement": statements }).to_string();
            decide(&policy, Caller { account, identity }, action)
        };
        let owner = statement("Allow", "arn:aws:iam::111122223333:root", "kms:*");
        let guest = statement("Allow", GUEST, "kms:E?c*t");
        let role = statement("Allow", "arn:aws:iam::111122223333:role/app", "kms:*");
        let deny = statement("Deny", "*", "kms:Encrypt");
        let mut conditional = deny.clone();
        conditional["Condition"] = json!({ "Bool": { "kms:GrantIsForAWSResource": "true" } });
        let (root, app) = (Identity::Root, Identity::Role("app"));
        for (statements, account, identity, action, expected) in [
            (&[&owner][..], OWNER, root, "Encrypt", Allows),
            (&[&owner], OWNER, app, "Encrypt", Allows),
            (&[&owner], GUEST, root, "Encrypt", DoesNotAllow),
            (&[&owner, &guest], GUEST, root, "Encrypt", Allows),
            (&[&owner, &guest], GUEST, root, "Decrypt", DoesNotAllow),
            (&[&role], OWNER, app, "Encrypt", Allows),
            (&[&role], OWNER, root, "Encrypt", DoesNotAllow),
            (&[&role], OWNER, Identity::Unknown, "Encrypt", Unknown),
            (&[&owner, &deny], OWNER, root, "Encrypt", Denies),
            (&[&owner, &deny], OWNER, root, "Decrypt", Allows),
            (&[&owner, &conditional], OWNER, root, "Encrypt", Unknown),
        ] {
            let decision = decide(statements, account, identity, action);
            assert_eq!(decision, expected, "{statements:?} {identity:?} {action}");
        }
        let caller = Caller { account: OWNER, identity: root };
        assert_eq!(super::decide("no policy", caller, "Encrypt"), Unknown);
    }
}
