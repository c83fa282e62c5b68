//! Display wording for the error texts that are stored in replicated results.
//!
//! Some results of the state machine contain text: policy syntax errors, and the problems with an identity or a custom
//! key store. The stored texts are part of the state digest, so they cannot change without a feature level. [`reword`]
//! translates them for display. Its output must never be stored in the state.

/// Pairs of a stored text and its displayed wording. `{}` stands for a value, and both texts have the same values in
/// the same order. The first matching pair applies.
const WORDING: &[(&str, &str)] = &[
    // The structure of a policy.
    ("Statement is not a list", "Statement must be a JSON object or an array of JSON objects"),
    ("Id is not a text", "Id must be a string"),
    ("Sid is not a text", "Sid must be a string"),
    ("a policy has no element {}", "unknown top-level policy element {}"),
    ("a statement has no element {}", "a statement contains the unknown element {}"),
    ("a trust policy has no element NotPrincipal", "a trust policy cannot contain NotPrincipal"),
    ("both {} and {}", "a statement cannot contain both {} and {}"),
    ("there is no condition operator {}", "unknown condition operator {}"),
    ("the values of {} are not texts", "the values of the condition key {} must be strings, numbers or booleans"),
    ("{} cannot be compared with {}", "the condition operator {} does not accept the value {}"),
    ("{} is not an object", "{} must be a JSON object"),
    ("{} is not a list of texts", "{} must be a string or a non-empty array of strings"),
    ("{} is not a resource", "the resource {} contains an invalid policy variable or too many ? wildcards"),
    // The JSON syntax of a policy.
    ("something follows behind the end", "there is unexpected text after the end of the JSON document"),
    ("the text ends too early", "the JSON document ends where a value is expected"),
    ("too many brackets are open", "JSON objects and arrays are nested too deeply"),
    ("a name in quotes is missing", "expected a JSON member name in double quotes"),
    ("a colon is missing behind {}", "expected a colon after the JSON member name {}"),
    ("a comma is missing", "expected a comma or a closing bracket after a JSON value"),
    (
        "a backslash stands before what is no escape",
        "a JSON string contains a backslash that does not start a valid escape sequence",
    ),
    ("a quote is not closed", "a JSON string has no closing quote on this line, or contains a control character"),
    ("this is no value; texts stand in quotes", "expected a JSON value; strings must be in double quotes"),
    ("{} is there twice", "the member {} appears twice in the same JSON object"),
    ("{} is missing", "the JSON document ends without a closing '{}'"),
    // Identities.
    (
        "the alias {} is not 3 to 63 of a-z, 0-9 and -",
        "the account alias {} must consist of 3 to 63 lower-case letters, digits and hyphens",
    ),
    (
        "sessions of {} s: the most can be {} to {} s",
        "the maximum session duration is {} seconds, but must be {} to {} seconds",
    ),
    ("versions count from 1", "the version number must be at least 1"),
    ("it has no bytes", "the session key's secret is empty"),
    (
        "the name {} is not 1 to {} letters, digits and _+=,.@-",
        "the name {} must have 1 to {} characters, each a letter, a digit or one of _+=,.@-",
    ),
    (
        "the policy's name {} is not 1 to {} letters, digits and _+=,.@-",
        "the policy name {} must have 1 to {} characters, each a letter, a digit or one of _+=,.@-",
    ),
    (
        "the path {} is not / or /such/as/this/ of at most {} characters",
        "the IAM path {} must be / or a name that starts and ends with /, such as /engineering/. It may have at \
         most {} printable ASCII characters, and no spaces, asterisks, question marks or colons",
    ),
    (
        "the unique id {} is not {} and capital letters and digits",
        "the unique id {} must start with {} and consist of 16 to 32 upper-case letters and digits",
    ),
    (
        "two tags differ in the case of letters alone",
        "two tag keys differ only in case, and tag keys are case-insensitive",
    ),
    (
        "the tag {} cannot be one",
        "the tag {} is not allowed. A tag key must have 1 to 128 characters and must not start with aws:, and a \
         value may have at most 256 characters. Both may contain only letters, digits, whitespace and _.:/=+-@",
    ),
    (
        "its policies have {} characters together: {} are the most",
        "the identity's policies have {} characters in total (excluding whitespace), but the limit is {}",
    ),
    (
        "the access key id {} is not 16 to 128 letters and digits, such as AKIA...",
        "the access key id {} must consist of 16 to 128 letters, digits and underscores. It must not start with \
         ASIA or consist only of digits",
    ),
    (
        "another's name differs in the case of letters alone",
        "the name differs only in case from the name of an existing identity, and names are case-insensitive",
    ),
    ("a newer version is there already", "a newer version of the session key already exists"),
    ("its unique id cannot change", "the unique id of an existing user or role cannot be changed"),
    ("a session key cannot change", "the secret of an existing session key version cannot be changed"),
    ("{} tags: {} are the most", "the identity has {} tags, but the limit is {}"),
    ("{} access keys: {} are the most", "the identity has {} access keys, but the limit is {}"),
    ("{} has {} characters: {} are the most", "{} has {} characters (excluding whitespace), but the limit is {}"),
    (
        "{} of its users and roles are left",
        "an account cannot be deleted while it has users or roles, and this account still has {}",
    ),
    // Custom key stores.
    (
        "A proxy that is reached by a VPC endpoint service needs that service's name.",
        "XksProxyVpcEndpointServiceName is required when XksProxyConnectivity is VPC_ENDPOINT_SERVICE.",
    ),
    (
        "A proxy with a public endpoint has no VPC endpoint service.",
        "XksProxyVpcEndpointServiceName cannot be used when XksProxyConnectivity is PUBLIC_ENDPOINT.",
    ),
    (
        "Some of the parameters are not for a custom key store of type {}.",
        "The request contains parameters that do not apply to a custom key store of type {}.",
    ),
    (
        "The key's origin does not fit a custom key store of type {}.",
        "The key's Origin or XksKeyId is not valid for a custom key store of type {}.",
    ),
];

/// Precedes the detail of a policy syntax error.
const SYNTAX: &str = "Syntax errors in policy: ";

/// Starts the hint that `MalformedPolicy::located_in` may add to the detail.
const HINT: &str = " (the line contains ";

/// Returns the wording to display for an error text from a replicated result. An unknown text is returned unchanged.
pub fn reword(stored: &str) -> String {
    // A syntax error has the form `<subject><SYNTAX>[line N: ]<cause>[<hint>].`, and only its cause is translated.
    let sentence = stored.strip_suffix('.').unwrap_or_default();
    let Some((subject, detail)) = sentence.split_once(SYNTAX) else {
        return look_up(stored);
    };
    let (line, detail) = match detail.find(": ") {
        Some(at) if detail.starts_with("line ") => detail.split_at(at + 2),
        _ => ("", detail),
    };
    let (cause, hint) = detail.split_at(detail.rfind(HINT).unwrap_or(detail.len()));
    format!("{subject}{SYNTAX}{line}{}{hint}.", look_up(cause))
}

/// Returns the displayed wording of the first pair that matches all of `text`, or else `text`.
fn look_up(text: &str) -> String {
    for (stored, displayed) in WORDING {
        let Some(values) = values_in(stored, text) else {
            continue;
        };
        let mut result = String::new();
        for (at, literal) in displayed.split("{}").enumerate() {
            result.push_str(literal);
            result.push_str(values.get(at).copied().unwrap_or_default());
        }
        return result;
    }
    text.to_owned()
}

/// Returns the parts of `text` that correspond to the `{}` in `template`, or `None` if `text` does not match.
fn values_in<'t>(template: &str, text: &'t str) -> Option<Vec<&'t str>> {
    let literals: Vec<&str> = template.split("{}").collect();
    let (first, others) = literals.split_first()?;
    let mut rest = text.strip_prefix(*first)?;
    let Some((last, middle)) = others.split_last() else {
        return rest.is_empty().then(Vec::new);
    };
    let mut values = Vec::new();
    for literal in middle {
        let (value, after) = rest.split_once(*literal)?;
        values.push(value);
        rest = after;
    }
    values.push(rest.strip_suffix(*last)?);
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The source files that create the stored texts.
    const SOURCES: &[&str] = &[
        include_str!("policy/condition.rs"),
        include_str!("legacy_validation.rs"),
        include_str!("policy/json.rs"),
        include_str!("policy.rs"),
        include_str!("policy/statement.rs"),
        include_str!("../../state/src/identity/changes.rs"),
        include_str!("../../state/src/identity/validation.rs"),
        include_str!("../../state/src/operations/key_store.rs"),
    ];

    /// Returns the code before a file's tests, with every format placeholder, such as `{name:?}`, reduced to `{}`.
    fn templates_of(source: &str) -> String {
        let code = source.split("#[cfg(test)]").next().unwrap();
        let in_placeholder = |c: char| c.is_alphanumeric() || "_:?".contains(c);
        let mut parts = Vec::new();
        for part in code.split('{') {
            parts.push(match part.split_once('}') {
                Some((name, _)) if name.chars().all(in_placeholder) => &part[name.len()..],
                _ => part,
            });
        }
        parts.join("{")
    }

    /// Catches a stored text that was edited where it is created, which would change the state digest.
    #[test]
    fn every_stored_text_is_still_in_its_source() {
        let sources: Vec<String> = SOURCES.iter().copied().map(templates_of).collect();
        for (stored, _) in WORDING {
            let literal = format!("\"{stored}\"");
            let found = sources.iter().any(|source| source.contains(&literal));
            assert!(found, "{stored}");
        }
    }

    /// Catches a pair that drops a value, or that an earlier pair hides.
    #[test]
    fn every_pair_applies() {
        for (stored, displayed) in WORDING {
            assert_eq!(stored.matches("{}").count(), displayed.matches("{}").count(), "{stored}");
            assert_eq!(reword(&stored.replace("{}", "7")), displayed.replace("{}", "7"));
        }
    }

    /// Catches a syntax error that loses its subject, line or hint, and a change to a text that has no pair.
    #[test]
    fn surrounding_text_is_kept() {
        let syntax_error = |cause: &str| format!("the policy p: {SYNTAX}line 3: {cause}{HINT}curly quotes).");
        assert_eq!(
            reword(&syntax_error("a name in quotes is missing")),
            syntax_error("expected a JSON member name in double quotes")
        );
        let without_pair = "Policy contains a statement with no principal.";
        assert_eq!(reword(without_pair), without_pair);
    }
}
