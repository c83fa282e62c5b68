//! Parses a policy statement, and determines whether it applies to a request.
//!
//! `revised_rules` selects the corrected evaluation rules of feature level 6. Log entries from lower feature levels are
//! replayed without them.
//!
//! The texts passed to `syntax` are stored in replicated results and must not change. The `wording` module rewords them
//! for display.
//!
//! Source: IAM User Guide, "Grammar of the IAM JSON policy language" and the pages on its elements.

pub(crate) mod inspect;

use std::collections::BTreeMap;

use keyrum_types::unicode::Quoted;

use crate::policy::condition::{Condition, ConditionOptions};
use crate::policy::error::{MalformedPolicy, syntax};
use crate::policy::json::Json;
use crate::policy::pattern::Pattern;
use crate::policy::{PolicyKind, condition};
use crate::principal::{InvalidPrincipal, NamedPrincipal, PrincipalMatch, is_service_name};
use crate::request::{PrincipalKind, Requester};
use crate::request_view::RequestView;

/// A parsed statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    pub(crate) deny: bool,
    pub(crate) sid: Option<Box<str>>,
    /// `None` in an identity policy or a control policy, which applies to every request that it is evaluated for.
    principals: Option<Principals>,
    actions: PatternSet,
    resources: PatternSet,
    /// For each of `resources` that has fewer than an ARN's six parts, the same pattern with `*` for the missing parts.
    completed_resources: Box<[Pattern]>,
    conditions: Box<[Condition]>,
    /// Whether the statement's conditions could not be parsed. See
    /// [`Policy::parse_stored`](crate::Policy::parse_stored).
    has_unparsable_conditions: bool,
}

/// The `Principal` element, or `NotPrincipal` if `negated` is set.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Principals {
    negated: bool,
    named: Box<[NamedPrincipal]>,
}

impl Principals {
    /// Returns how this element matches the requester. `deny` is true in a Deny statement.
    fn match_requester(&self, view: &RequestView<'_>, deny: bool) -> PrincipalMatch {
        let (requester, revised_rules) = (&view.request.requester, view.request.revised_rules);
        let matches = (self.named.iter()).map(|named| named.match_requester(requester, revised_rules));
        if !self.negated {
            return matches.max().unwrap_or(PrincipalMatch::NoMatch);
        }
        let covered = if deny {
            // A Deny with `NotPrincipal` exempts a requester only if it lists the requester itself, its role if it has
            // one, and its account. Source: IAM User Guide, "Using NotPrincipal with Deny".
            view.is_never_exempt || !self.exempts(requester, revised_rules)
        } else {
            matches.max().is_none_or(|strongest| strongest == PrincipalMatch::NoMatch)
        };
        if covered { PrincipalMatch::Direct } else { PrincipalMatch::NoMatch }
    }

    /// Returns whether a Deny with this `NotPrincipal` element exempts the requester.
    fn exempts(&self, requester: &Requester<'_>, revised_rules: bool) -> bool {
        let is_named =
            |expected| (self.named.iter()).any(|named| named.match_requester(requester, revised_rules) == expected);
        let is_named_directly = is_named(PrincipalMatch::Direct);
        match requester.kind {
            _ if self.named.contains(&NamedPrincipal::Anyone) => true,
            PrincipalKind::Root | PrincipalKind::Service | PrincipalKind::WebIdentity => is_named_directly,
            PrincipalKind::User | PrincipalKind::FederatedUser => {
                is_named_directly && is_named(PrincipalMatch::Account)
            }
            PrincipalKind::AssumedRole => {
                is_named_directly && is_named(PrincipalMatch::Role) && is_named(PrincipalMatch::Account)
            }
        }
    }
}

/// The `Action`, `NotAction`, `Resource` or `NotResource` element.
#[derive(Debug, Clone, PartialEq, Eq)]
enum PatternSet {
    /// The element is missing from a key policy's statement, which therefore matches nothing.
    Nothing,
    /// This kind of policy does not have the element, because it applies only to the resource that it is attached to.
    Everything,
    AnyOf(Box<[Pattern]>),
    NoneOf(Box<[Pattern]>),
}

impl PatternSet {
    /// Returns whether the element matches `text`. `extra_patterns` are treated as part of the element.
    fn matches(&self, extra_patterns: &[Pattern], text: &str, view: &RequestView<'_>, deny: bool) -> bool {
        // A pattern whose variable has no value matches nothing. The exception is a negated element in an Allow: there
        // it counts as a match, so that a missing value never grants access.
        let is_match = |pattern: &Pattern| pattern.matches(text, view).unwrap_or(false);
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::AnyOf(patterns) => patterns.iter().chain(extra_patterns).any(is_match),
            Self::NoneOf(patterns) => {
                (patterns.iter().chain(extra_patterns)).all(|pattern| !pattern.matches(text, view).unwrap_or(!deny))
            }
        }
    }
}

/// The reason why a statement does not apply.
#[derive(Clone, Copy)]
pub(crate) enum Mismatch<'s> {
    /// The statement covers other actions or other principals.
    ActionOrPrincipal,
    /// The statement covers other resources.
    Resource,
    /// The request does not meet this condition.
    Condition(&'s Condition),
    /// The statement's conditions cannot be parsed.
    UnparsableConditions,
}

impl Statement {
    /// Returns the condition keys that the statement tests, in lowercase.
    pub(crate) fn condition_keys(&self) -> impl Iterator<Item = &str> {
        self.conditions.iter().map(|condition| &*condition.key)
    }

    /// Returns how the statement matches the requester, or `NoMatch` if the statement does not apply to the request.
    pub(crate) fn principal_match(&self, view: &RequestView<'_>) -> PrincipalMatch {
        self.evaluate(view).unwrap_or(PrincipalMatch::NoMatch)
    }

    /// Returns how the statement matches the requester, or the reason why it does not apply.
    pub(crate) fn evaluate(&self, view: &RequestView<'_>) -> Result<PrincipalMatch, Mismatch<'_>> {
        if !self.actions.matches(&[], view.action(), view, self.deny) {
            return Err(Mismatch::ActionOrPrincipal);
        }

        let principal_match = match &self.principals {
            None => PrincipalMatch::Direct,
            Some(principals) => principals.match_requester(view, self.deny),
        };
        let completed = if view.request.revised_rules { &self.completed_resources[..] } else { &[] };
        let resource = view.request.resource;
        if principal_match == PrincipalMatch::NoMatch {
            return Err(Mismatch::ActionOrPrincipal);
        }
        if !self.resources.matches(completed, resource, view, self.deny) {
            return Err(Mismatch::Resource);
        }

        // Fail closed: with unparsable conditions, a Deny applies and an Allow does not.
        if self.has_unparsable_conditions {
            return if self.deny { Ok(principal_match) } else { Err(Mismatch::UnparsableConditions) };
        }
        match self.conditions.iter().find(|condition| !condition.holds(view, self.deny)) {
            Some(unmet) => Err(Mismatch::Condition(unmet)),
            None => Ok(principal_match),
        }
    }

    /// Implements [`Policy::check_strictly`](crate::Policy::check_strictly).
    pub(crate) fn check_strictly(&self) -> Result<(), MalformedPolicy> {
        for (field, patterns) in [("Action", &self.actions), ("Resource", &self.resources)] {
            if *patterns == PatternSet::Nothing {
                let field = field.to_owned();
                return Err(MalformedPolicy::MissingField { field });
            }
        }
        let mut principals = self.named_principals().iter();
        principals.try_for_each(|principal| match principal {
            NamedPrincipal::Service(name) if !is_service_name(name) => {
                Err(MalformedPolicy::InvalidServicePrincipal { name: name.clone() })
            }
            _ => Ok(()),
        })
    }

    /// Implements [`Policy::check_operator_case`](crate::Policy::check_operator_case).
    pub(crate) fn check_operator_case(&self) -> Result<(), MalformedPolicy> {
        self.conditions.iter().try_for_each(Condition::check_operator_case)
    }

    /// Returns the principals that the statement names.
    pub fn named_principals(&self) -> &[NamedPrincipal] {
        self.principals.as_ref().map_or(&[], |principals| &principals.named)
    }
}

/// The options for parsing statements.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ParseOptions {
    pub(crate) kind: PolicyKind,
    /// Whether the policy's `Version` supports policy variables.
    pub(crate) supports_variables: bool,
    /// Whether to parse leniently, because the policy may have been stored below feature level 4, where validation was
    /// less strict.
    pub(crate) is_stored: bool,
    /// Whether `{"AWS": []}` is reported as a missing principal, as AWS KMS does, instead of an invalid one.
    pub(crate) empty_lists_are_no_principal: bool,
}

const ELEMENTS: &[&str] =
    &["Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction", "Resource", "NotResource", "Condition"];

/// The members of a JSON object, for lookup by name.
struct Members<'j>(&'j [(String, Json)]);

impl<'j> Members<'j> {
    fn get(&self, name: &str) -> Option<&'j Json> {
        let found = self.0.iter().find(|(member_name, _)| member_name == name);
        found.map(|(_, value)| value)
    }

    /// Returns the element `name` or its `Not` form. The boolean is true for the `Not` form.
    fn element_or_negation(&self, name: &str) -> Result<Option<(bool, &'j Json)>, MalformedPolicy> {
        match (self.get(name), self.get(&format!("Not{name}"))) {
            (None, None) => Ok(None),
            (Some(value), None) => Ok(Some((false, value))),
            (None, Some(value)) => Ok(Some((true, value))),
            (Some(_), Some(_)) => Err(syntax(format!("both {name} and Not{name}"))),
        }
    }
}

/// Parses and validates one statement.
pub(crate) fn parse(value: &Json, options: ParseOptions) -> Result<Statement, MalformedPolicy> {
    let Json::Object(members) = value else {
        return Err(syntax("a statement is not an object"));
    };
    let unknown = members.iter().find(|(name, _)| !ELEMENTS.contains(&&**name));
    if let Some((name, _)) = unknown
        && !options.is_stored
    {
        return Err(syntax(format!("a statement has no element {name}")));
    }

    let members = Members(members);
    let deny = match members.get("Effect").and_then(Json::text) {
        Some("Allow") => false,
        Some("Deny") => true,
        _ => return Err(MalformedPolicy::InvalidEffect),
    };

    if options.kind == PolicyKind::ResourceControl {
        check_resource_control(&members, deny)?;
    }

    let sid = match members.get("Sid") {
        Some(Json::Text(sid)) => Some(sid.as_str()),
        Some(_) if !options.is_stored => return Err(syntax("Sid is not a text")),
        Some(_) | None => None,
    };
    let alphanumeric = |sid: &str| sid.bytes().all(|b| b.is_ascii_alphanumeric());
    if options.kind.has_strict_sids() && !sid.is_none_or(alphanumeric) {
        return Err(MalformedPolicy::InvalidSid);
    }

    let mut has_unparsable_conditions = false;
    let condition_options = ConditionOptions {
        supports_variables: options.supports_variables,
        is_key_policy: options.kind == PolicyKind::Key,
    };
    let conditions = match members.get("Condition") {
        None => Box::default(),
        Some(value) => match condition::parse(value, condition_options) {
            Err(_) if options.is_stored && matches!(value, Json::Object(_)) => {
                has_unparsable_conditions = true;
                Box::default()
            }
            conditions => conditions?,
        },
    };

    let (resources, completed) = parse_resources(&members, options)?;
    Ok(Statement {
        deny,
        sid: sid.map(Into::into),
        principals: parse_principals(&members, options)?,
        actions: parse_actions(&members, options)?,
        resources,
        completed_resources: completed,
        conditions,
        has_unparsable_conditions,
    })
}

/// Checks the rules that only a resource control policy has. Source: AWS Organizations User Guide, "RCP syntax".
fn check_resource_control(members: &Members<'_>, deny: bool) -> Result<(), MalformedPolicy> {
    let is_wildcard = |value: &Json| value.text() == Some("*");
    let names_everyone = match members.element_or_negation("Principal")? {
        Some((false, Json::Object(kinds))) => {
            matches!(&kinds[..], [(kind, names)] if kind == "AWS" && string_values(names) == Some(vec!["*"]))
        }
        Some((false, value)) => is_wildcard(value),
        Some((true, _)) | None => false,
    };

    let rule = if !deny {
        "must have the Effect Deny"
    } else if !names_everyone {
        "must have the Principal \"*\""
    } else if members.get("NotAction").is_some() {
        "cannot contain NotAction"
    } else if members.get("Action").is_some_and(|actions| actions.items().iter().any(is_wildcard)) {
        "must name the service of each action, as in kms:*"
    } else {
        return Ok(());
    };
    Err(syntax(format!("a statement of a resource control policy {rule}")))
}

/// Parses the `Principal` or `NotPrincipal` element. Returns `None` for the kinds of policy that name no principals.
fn parse_principals(
    members: &Members<'_>,
    ParseOptions { kind, is_stored, empty_lists_are_no_principal, .. }: ParseOptions,
) -> Result<Option<Principals>, MalformedPolicy> {
    // Only binding writes a session's unique ID. A key policy is bound after validation, and a trust policy before it.
    let allows_session_id = is_stored || kind == PolicyKind::Trust;
    let element = members.element_or_negation("Principal")?;
    match kind {
        PolicyKind::Identity | PolicyKind::Boundary | PolicyKind::Session | PolicyKind::ServiceControl => match element
        {
            None => return Ok(None),
            Some(_) => return Err(MalformedPolicy::PrincipalProhibited),
        },
        // It can only name everyone.
        PolicyKind::ResourceControl => return Ok(None),
        // Source: IAM User Guide, "NotPrincipal". A role's trust policy cannot contain this element.
        PolicyKind::Trust if element.is_some_and(|(negated, _)| negated) => {
            return Err(syntax("a trust policy has no element NotPrincipal"));
        }
        PolicyKind::Key | PolicyKind::Trust => {}
    }

    let (negated, value) = element.ok_or(MalformedPolicy::NoPrincipal)?;
    let named: Box<[NamedPrincipal]> = match value {
        Json::Text(text) if text == "*" => [NamedPrincipal::Anyone].into(),
        Json::Object(kinds) if kinds.is_empty() => return Err(MalformedPolicy::NoPrincipal),
        Json::Object(kinds) if empty_lists_are_no_principal && kinds.iter().all(|(_, it)| it.items().is_empty()) => {
            return Err(MalformedPolicy::NoPrincipal);
        }
        Json::Object(kinds) => {
            let mut named = Vec::new();
            // Process the members in order of their names. The first error found is part of a replicated result, which
            // must stay the same as in released versions.
            for (kind, value) in kinds.iter().map(|(k, v)| (k, v)).collect::<BTreeMap<_, _>>() {
                let texts = string_values(value).ok_or(MalformedPolicy::InvalidPrincipals)?;
                for text in texts {
                    match kind.as_str() {
                        "AWS" => {
                            named.push(
                                NamedPrincipal::parse_in_policy(text, allows_session_id).map_err(invalid_principal)?,
                            );
                        }
                        "Service" if !text.is_empty() => {
                            named.push(NamedPrincipal::Service(text.to_owned()));
                        }
                        "Federated" if !text.is_empty() => {
                            named.push(NamedPrincipal::Federated(text.to_owned()));
                        }
                        _ => return Err(MalformedPolicy::InvalidPrincipals),
                    }
                }
            }
            named.into()
        }
        _ => return Err(MalformedPolicy::InvalidPrincipals),
    };
    Ok(Some(Principals { negated, named }))
}

fn invalid_principal(error: InvalidPrincipal) -> MalformedPolicy {
    match error {
        InvalidPrincipal::MalformedArn => MalformedPolicy::InvalidArn,
        InvalidPrincipal::Invalid => MalformedPolicy::InvalidPrincipals,
    }
}

/// Returns the strings of a JSON string or of a non-empty array of strings.
fn string_values(value: &Json) -> Option<Vec<&str>> {
    let texts: Option<Vec<&str>> = value.items().iter().map(Json::text).collect();
    texts.filter(|texts| !texts.is_empty())
}

/// Parses the `Action` or `NotAction` element into lowercase patterns. An action's "vendor" is its service prefix, such
/// as `kms`.
fn parse_actions(members: &Members<'_>, options: ParseOptions) -> Result<PatternSet, MalformedPolicy> {
    let Some((negated, value)) = members.element_or_negation("Action")? else {
        return match options.kind {
            // The statement is valid but has no effect.
            PolicyKind::Key => Ok(PatternSet::Nothing),
            _ => Err(MalformedPolicy::NoAction),
        };
    };

    let texts = string_values(value).ok_or_else(|| syntax("Action is not a list of texts"))?;
    for text in &texts {
        let vendor = text.split_once(':').map(|(vendor, _)| vendor);
        let has_valid_vendor = vendor
            .is_some_and(|vendor| !vendor.is_empty() && vendor.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'));
        match options.kind {
            PolicyKind::Key => {}
            PolicyKind::Trust => {
                if !vendor.is_some_and(|vendor| vendor.eq_ignore_ascii_case("sts")) {
                    return Err(MalformedPolicy::NotAnAssumeRoleAction);
                }
            }
            _ => {
                if *text != "*" && !has_valid_vendor {
                    return Err(MalformedPolicy::NoVendor);
                }
            }
        }
    }

    let supports_variables = false;
    let patterns = texts
        .iter()
        .map(|text| Pattern::parse(&text.to_ascii_lowercase(), supports_variables))
        .collect::<Result<_, _>>()
        .expect("parsing cannot fail when variables are disabled");
    Ok(if negated { PatternSet::NoneOf(patterns) } else { PatternSet::AnyOf(patterns) })
}

/// Parses the `Resource` or `NotResource` element. Also returns the completed patterns for partial ARNs, whose missing
/// parts match anything in an identity policy.
///
/// Source: IAM User Guide, "Amazon Resource Names (ARNs)".
fn parse_resources(
    members: &Members<'_>,
    options: ParseOptions,
) -> Result<(PatternSet, Box<[Pattern]>), MalformedPolicy> {
    let element = members.element_or_negation("Resource")?;
    let Some((negated, value)) = element else {
        return match options.kind {
            // The statement is valid but has no effect.
            PolicyKind::Key => Ok((PatternSet::Nothing, Box::default())),
            PolicyKind::Trust => Ok((PatternSet::Everything, Box::default())),
            _ => Err(MalformedPolicy::NoResource),
        };
    };
    if options.kind == PolicyKind::Trust {
        return Err(MalformedPolicy::ResourceProhibited);
    }

    let texts = string_values(value).ok_or_else(|| syntax("Resource is not a list of texts"))?;
    let mut patterns = Vec::new();
    let mut completed = Vec::new();
    for text in texts {
        if options.kind != PolicyKind::Key && text != "*" && !text.starts_with("arn:") {
            return Err(MalformedPolicy::ResourceNotArn { resource: text.to_owned() });
        }
        // A stored policy with a malformed variable is parsed again, with variables disabled.
        let pattern = Pattern::parse(text, options.supports_variables)
            .or_else(|error| if options.is_stored { Pattern::parse(text, false) } else { Err(error) });
        patterns.push(pattern.map_err(|_| syntax(format!("{} is not a resource", Quoted(text))))?);
        if options.kind != PolicyKind::Key {
            completed.extend(Pattern::complete_arn(text, options.supports_variables));
        }
    }

    let resources = if negated { PatternSet::NoneOf(patterns.into()) } else { PatternSet::AnyOf(patterns.into()) };
    Ok((resources, completed.into()))
}
