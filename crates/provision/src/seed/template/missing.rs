//! Lists every value that the user must supply, so that one more start is enough.
//!
//! Translation stops at the first missing value. Only then does this module survey all resources, so it never rejects a
//! template that would load.

use std::collections::BTreeSet;

use keyrum_state::PolicyArn;

use super::functions::{Evaluator, Scope};
use super::identities::missing_policy;
use super::node::{Needs, Node, Problem, Value, is_listed};
use super::policy::add_needs;
use super::report::Report;
use super::resource::Evaluated;
use super::stacks::{MANAGED_POLICY, Resource};

/// The properties that may stay unknown.
const OPTIONAL: &str = "BypassPolicyLockoutSafetyCheck Description LoginProfile PendingWindowInDays";

/// Extends the error about one missing value to all of them. Any other error is returned unchanged.
pub(super) fn list_all<'a>(evaluator: &'a Evaluator<'a>, first: Problem) -> Problem {
    if first.missing.is_none() {
        return first;
    }
    let policies = evaluator.resources().filter(|(_, resource)| resource.kind == MANAGED_POLICY);
    let policies = policies.filter_map(|(scope, resource)| Some(scope.iam_name(resource).ok()?.arn));
    let policies = policies.collect();
    let mut needs = Needs::default();
    needs.add(&first);
    for (scope, resource) in evaluator.resources() {
        if super::properties_of(&resource.kind).is_none() {
            continue;
        }
        match scope.is_deployed(&resource.node) {
            Ok(false) => {}
            Ok(true) => needs.extend(needs_of(scope, resource, &policies)),
            Err(problem) => {
                needs.add(&problem);
                needs.extend(needs_of(scope, resource, &policies).conditional());
            }
        }
    }
    first.at.problem(describe(&needs).unwrap_or(first.text))
}

/// Returns the values that a resource lacks. `policies` has the ARNs of the templates' managed policies.
fn needs_of<'a>(scope: Scope<'a>, resource: &'a Resource, policies: &BTreeSet<String>) -> Needs {
    let mut needs = Needs::default();
    let evaluated = super::evaluate_resource(scope, resource, &mut Report::default());
    let Ok(Some(Evaluated { properties, .. })) = evaluated.inspect_err(|problem| needs.add(problem)) else {
        return needs;
    };
    for (name, value) in properties.map().into_iter().flatten() {
        if !is_listed(OPTIONAL, name) {
            add_needs(value, &mut needs);
        }
        if !is_listed("ManagedPolicyArns PermissionsBoundary", name) {
            continue;
        }
        for node in value.one_or_many() {
            if let Ok(arn) = node.text()
                && PolicyArn::parse(arn).is_some_and(|parts| parts.account == Some(scope.stack.target.account))
                && !policies.contains(arn)
                && scope.supplied(arn).is_none()
            {
                needs.add(&missing_policy(arn, &node.at));
            }
        }
    }
    needs
}

/// Describes the missing values, if there are several.
fn describe(needs: &Needs) -> Option<String> {
    let mut needs: Vec<_> = needs.iter().collect();
    needs.sort_by_key(|need| (&need.at.file, need.at.line));
    let (mut lines, mut flags) = (String::new(), BTreeSet::new());
    for need in &needs {
        let note = if need.is_conditional { " (another missing value decides whether it is needed)" } else { "" };
        lines += &format!("  {}: {} {}{note}\n", need.at, need.name, need.reason);
        flags.insert(format!(" --seed-parameter '{}=VALUE'", need.name));
    }
    let (count, flags) = (needs.len(), String::from_iter(flags));
    (count > 1).then(|| format!("{count} values are missing:\n{lines}Supply them with{flags}"))
}

/// Returns the name of a supplied value that no template mentions, even in a skipped resource or an unused branch.
pub(super) fn unused<'a>(evaluator: &'a Evaluator<'a>) -> Option<&'a str> {
    evaluator.overrides.unused()?;
    for scope in evaluator.scopes() {
        look_up_all(scope, &scope.stack.template);
    }
    for (scope, resource) in evaluator.resources() {
        look_up_all(scope, &resource.node);
    }
    evaluator.overrides.unused()
}

/// Evaluates each reference within a value, which marks the supplied values as used.
fn look_up_all(scope: Scope<'_>, node: &Node) {
    let is_reference = match &node.value {
        Value::Text(text) => text.contains("{{resolve:") || text.contains(":policy/"),
        Value::Map(fields) => fields.keys().any(|name| name == "Ref" || name.starts_with("Fn::")),
        _ => false,
    };
    if is_reference
        && let Ok(text) = scope.text(node)
        && PolicyArn::parse(&text).is_some_and(|parts| parts.account.is_some())
    {
        scope.supplied(&text);
    }
    node.children().for_each(|child| look_up_all(scope, child));
}
