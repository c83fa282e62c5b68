//! Explains how to connect a replica's stack to that of its primary key.
//!
//! CloudFormation cannot import a value from another Region, so a deployment script usually passes the primary key as a
//! parameter. Keyrum has no such script, but can see which loaded keys would fit.

use super::functions::{Evaluator, Scope};
use super::node::{Problem, TemplateNode};
use super::stacks::Resource;
use crate::catalog::{KEY, REPLICA_KEY};

/// The most keys that one error suggests.
const SUGGESTIONS_MAX: usize = 3;

/// Extends an error with the `--seed-parameter` that each replica without a primary key needs.
pub(super) fn add_advice<'a>(evaluator: &'a Evaluator<'a>, mut problem: Problem, is_about_missing: bool) -> Problem {
    let cause = problem.text.clone();
    for (scope, replica) in evaluator.resources().filter(|(_, resource)| resource.kind == REPLICA_KEY) {
        let Err(own) = scope.key_id(replica) else { continue };
        let is_reported = if own.missing.is_some() { is_about_missing } else { own.text == cause };
        if is_reported
            && scope.is_deployed(&replica.node).unwrap_or(true)
            && let Some(advice) = advice(scope, replica, &own)
        {
            problem.text += &advice;
            problem.suggests_flag = true;
        }
    }
    problem
}

fn advice(scope: Scope<'_>, replica: &Resource, problem: &Problem) -> Option<String> {
    let pattern = match &problem.missing {
        Some(missing) => missing.pattern.clone(),
        // A nested stack's parameter comes from its parent, whatever the user supplies.
        None if scope.stack.parent.is_some() => return None,
        None => pattern_of(replica.node.find(&["Properties", "PrimaryKeyArn"])?)?,
    };
    let (start, name) = pattern.strip_suffix('}')?.rsplit_once("${")?;
    let takes_id = start.ends_with(":key/");
    let is_parameter = scope.stack.template.find(&["Parameters", name]).is_some();
    if !(start.is_empty() || takes_id) || !(is_parameter || problem.missing.is_some()) {
        return None;
    }

    let stack = &scope.stack.target.name;
    let flag = |value: &str| format!("--seed-parameter '{stack}:{name}={value}'");
    let mut choices = Vec::new();
    for (owner, key, text) in primary_keys(scope, takes_id).take(SUGGESTIONS_MAX) {
        let value = output_with(owner, &text).unwrap_or(text);
        choices.push(format!("{} for {} in the stack {}", flag(&value), key.id, owner.stack.target.name));
    }
    if choices.is_empty() {
        let value = if takes_id { "KEY_ID" } else { "KEY_ARN" };
        choices.push(format!("{}, because no loaded stack has a multi-Region key in another Region", flag(value)));
    }
    Some(format!(
        ". {} in the stack {stack} gets its primary key from {name}: pass {}",
        replica.id,
        choices.join(", or ")
    ))
}

/// Returns a `Ref` or an `Fn::Sub` in the form of the latter's text.
fn pattern_of(node: &TemplateNode) -> Option<String> {
    match node.find(&["Ref"]) {
        Some(name) => Some(format!("${{{}}}", name.text().ok()?)),
        None => Some(node.one_or_many_of("Fn::Sub").first()?.text().ok()?.to_owned()),
    }
}

/// Returns the keys of which a stack could have a replica, each with its ID or ARN.
fn primary_keys<'a>(of: Scope<'a>, as_id: bool) -> impl Iterator<Item = (Scope<'a>, &'a Resource, String)> {
    of.evaluator.resources().filter_map(move |(scope, key)| {
        let (own, other) = (&of.stack.target, &scope.stack.target);
        let is_candidate = key.kind == KEY && own.account == other.account && own.region != other.region;
        if !is_candidate || !scope.is_deployed(&key.node).unwrap_or(false) {
            return None;
        }
        let id = scope.key_id(key).ok().filter(|id| id.is_multi_region())?;
        Some((scope, key, if as_id { id.to_string() } else { scope.key_arn(id) }))
    })
}

/// Returns the dynamic reference to a stack's output with a value. Unlike the value, it survives a change of account.
fn output_with(scope: Scope<'_>, value: &str) -> Option<String> {
    let target = &scope.stack.target;
    let mut outputs = scope.stack.template.entries_of("Outputs").ok()?;
    let (name, _) = outputs
        .find(|(name, node)| scope.output(name, &node.at).is_ok_and(|it| it.text().is_ok_and(|text| text == value)))?;

    let has_namesake = scope.evaluator.stacks.iter().filter(|stack| stack.target.name == target.name).count() > 1;
    let region = if has_namesake { format!("@{}", target.region) } else { String::new() };
    Some(format!("{{{{resolve:output:{}{region}.{name}}}}}", target.name))
}
