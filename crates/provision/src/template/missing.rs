//! Lists every value that the user must supply with `--seed-parameter`, so that one more start is enough.
//!
//! Suppose that a key's policy needs the parameters `A` and `B`, which have no defaults. Translation stops at `A`.
//! `template` then calls [`list_all`], which surveys all resources, and returns one error that asks for both. Each
//! such value is a *need*. The survey runs only after a failure, so it never rejects a template that would load.
//!
//! [`unused_override`] finds the opposite mistake: a supplied value, or *override*, that no template mentions.
//!
//! A need is *conditional* if another missing value may make it unnecessary.

use std::collections::BTreeSet;

use keyrum_state::PolicyArn;

use super::functions::{Evaluator, Scope};
use super::identities::missing_policy;
use super::node::{Needs, Problem, TemplateNode, Value};
use super::policy::add_needs;
use super::report::Report;
use super::resource::Evaluated;
use super::stacks::Resource;
use crate::catalog::MANAGED_POLICY;

/// The properties that may stay unknown, because the translation does without their values.
const OPTIONAL: &[&str] = &[
    "BypassPolicyLockoutSafetyCheck",
    "Description",
    "LoginProfile",
    "MaxSigninSessionDuration",
    "PendingWindowInDays",
];

/// Extends the error about one missing value to all of them. Any other error is returned unchanged.
pub(super) fn list_all<'a>(evaluator: &'a Evaluator<'a>, first: Problem) -> Problem {
    if first.missing.is_none() {
        return first;
    }

    let defined_policies = evaluator
        .resources()
        .filter(|(_, resource)| resource.kind == MANAGED_POLICY)
        .filter_map(|(scope, resource)| Some(scope.iam_name(resource).ok()?.arn))
        .collect();

    let mut needs = Needs::default();
    needs.add(&first);
    for (scope, resource) in evaluator.resources() {
        let is_skipped = super::properties_of(&resource.kind).is_none();
        if is_skipped {
            continue;
        }
        match scope.is_deployed(&resource.node) {
            Ok(false) => {}
            Ok(true) => needs.extend(needs_of(scope, resource, &defined_policies)),
            // The resource's condition is unknown, so its own values may not be needed.
            Err(problem) => {
                needs.add(&problem);
                needs.extend(needs_of(scope, resource, &defined_policies).conditional());
            }
        }
    }

    first.at.problem(describe(&needs).unwrap_or(first.text))
}

/// Returns the values that a resource lacks. `defined_policies` has the ARNs of the templates' managed policies.
fn needs_of<'a>(scope: Scope<'a>, resource: &'a Resource, defined_policies: &BTreeSet<String>) -> Needs {
    let mut needs = Needs::default();
    // Only the needs matter here, so the report is discarded.
    let properties = match super::evaluate_resource(scope, resource, &mut Report::default()) {
        Ok(Some(Evaluated { properties, .. })) => properties,
        // This is a role that SAM turns out not to generate.
        Ok(None) => return needs,
        Err(problem) => {
            needs.add(&problem);
            return needs;
        }
    };

    for (name, value) in properties.map().into_iter().flatten() {
        if !OPTIONAL.contains(&name.as_str()) {
            add_needs(value, &mut needs);
        }

        // The user must also supply the document of each managed policy of this account that no template defines.
        if !["ManagedPolicyArns", "PermissionsBoundary"].contains(&name.as_str()) {
            continue;
        }
        for node in value.one_or_many() {
            if let Ok(arn) = node.text()
                && PolicyArn::parse(arn).is_some_and(|policy| policy.account == Some(scope.stack.target.account))
                && !defined_policies.contains(arn)
                && scope.supplied(arn).is_none()
            {
                needs.add(&missing_policy(arn, &node.at));
            }
        }
    }
    needs
}

/// Describes the missing values, if there are several. A single one is already described by its own error.
fn describe(needs: &Needs) -> Option<String> {
    let mut needs: Vec<_> = needs.iter().collect();
    let count = needs.len();
    if count < 2 {
        return None;
    }
    needs.sort_by_key(|need| (&need.at.file, need.at.line));

    let mut lines = String::new();
    let mut flags = BTreeSet::new();
    for need in &needs {
        let note = if need.is_conditional { " (another missing value decides whether it is needed)" } else { "" };
        lines += &format!("  {}: {} {}{note}\n", need.at, need.name, need.reason);
        flags.insert(format!(" --seed-parameter '{}=VALUE'", need.name));
    }
    let flags = String::from_iter(flags);
    Some(format!("{count} values are missing:\n{lines}Supply them with{flags}"))
}

/// Returns the name of a supplied value that no template mentions, even in a skipped resource or an unused branch.
pub(super) fn unused_override<'a>(evaluator: &'a Evaluator<'a>) -> Option<&'a str> {
    // There is nothing to search for if the translation has used every value.
    evaluator.overrides.unused()?;

    // A stack's `template` lacks the `Resources` section, so search the resources separately.
    for scope in evaluator.scopes() {
        mark_mentions(scope, &scope.stack.template);
    }
    for (scope, resource) in evaluator.resources() {
        mark_mentions(scope, &resource.node);
    }
    evaluator.overrides.unused()
}

/// Marks each supplied value that a node mentions as used.
fn mark_mentions(scope: Scope<'_>, node: &TemplateNode) {
    // A plain text may refer to a supplied value too, as a dynamic reference or as a managed policy's ARN.
    let is_reference = match &node.value {
        Value::Text(text) => text.contains("{{resolve:") || text.contains(":policy/"),
        Value::Map(fields) => fields.keys().any(|name| name == "Ref" || name.starts_with("Fn::")),
        _ => false,
    };

    // A name can be computed, so only an evaluation finds it. That marks each name which it looks up, even if it fails.
    // The ARN of a managed policy is itself a name, under which the user may supply the policy's document.
    if is_reference
        && let Ok(text) = scope.text(node)
        && PolicyArn::parse(&text).is_some_and(|policy| policy.account.is_some())
    {
        scope.mark_used(&text);
    }

    node.children().for_each(|child| mark_mentions(scope, child));
}
