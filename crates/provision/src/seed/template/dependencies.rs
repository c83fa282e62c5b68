//! Warns about dependencies that CloudFormation would reject: cycles, unknown resources, repeated exports, and parameters
//! that do not fit a nested stack.
//!
//! Keyrum computes IDs before it creates anything, so it can load a key and a role that name each other. AWS cannot.

use std::collections::{BTreeMap, BTreeSet};

use super::functions::{Evaluator, Scope};
use super::node::{Node, Result, is_listed};
use super::report::Report;
use super::resource::check_declaration;
use super::stacks::Resource;

/// The properties that SAM moves to the role that it generates.
const ROLE_PROPERTIES: &str = "AssumeRolePolicyDocument PermissionsBoundary Policies RolePath";
/// The properties that SAM moves to other generated resources.
const DETACHED_PROPERTIES: &str =
    "AutoPublishAlias DeploymentPreference EventInvokeConfig Events FunctionUrlConfig ProvisionedConcurrencyConfig";

type Graph<T> = BTreeMap<T, BTreeSet<T>>;

/// The logical IDs, parameters and exports that a resource refers to.
#[derive(Default)]
struct References<'a> {
    names: BTreeSet<&'a str>,
    imports: BTreeSet<String>,
}

/// Checks the dependencies within and between the stacks. Fails if an import would depend on the order of the seed files.
pub(super) fn check<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) -> Result<()> {
    let (stacks, mut exporters) = (evaluator.stacks, BTreeMap::<_, Vec<usize>>::new());
    for (index, scope) in evaluator.scopes().enumerate() {
        for (_, output) in scope.stack.template.entries_of("Outputs").into_iter().flatten() {
            if let Some(Ok(name)) = output.find(&["Export", "Name"]).map(|name| scope.text(name))
                && scope.is_deployed(output).unwrap_or(false)
            {
                let earlier = exporters.entry((scope.stack.target.place(), name.clone())).or_default();
                if let Some(&other) = earlier.first() {
                    let other = &stacks[other].target.name;
                    report.warn(&output.at, format!("CloudFormation would reject the export {name}, which the stack {other} already has; rename one"));
                }
                earlier.push(index);
            }
        }
    }
    let mut graph = Graph::new();
    for (index, scope) in evaluator.scopes().enumerate() {
        // A stack's exports exist only once its nested stacks are complete.
        if let Some((parent, _)) = scope.stack.parent {
            graph.entry(parent).or_default().insert(index);
        }
        for name in check_stack(scope, report) {
            let Some(found) = exporters.get(&(scope.stack.target.place(), name.clone())) else {
                continue;
            };
            let first = &stacks[found[0]];
            if let Some(&other) = found.iter().find(|&&other| stacks[other].source != first.source)
                && scope.supplied(&name).is_none()
            {
                return Err(scope.stack.template.at.problem(format!(
                    "the import {name} is ambiguous, because the stacks {} and {} both export it; rename one export",
                    first.target.name, stacks[other].target.name
                )));
            }
            graph.entry(index).or_default().insert(found[0]);
        }
    }
    for cycle in cycles(&graph) {
        let names = Vec::from_iter(cycle.iter().map(|&index| stacks[index].target.name.as_str())).join(" -> ");
        report.warn(&stacks[cycle[0]].template.at, format!(
            "CloudFormation could not create these stacks, whose imports form a circular dependency: {names}; remove one import"
        ));
    }
    Ok(())
}

/// Checks the dependencies between a stack's resources, and returns the names that they import.
fn check_stack(scope: Scope<'_>, report: &mut Report) -> BTreeSet<String> {
    let (resources, template) = (&scope.stack.resources, &scope.stack.template);
    let (mut graph, mut imports) = (Graph::new(), BTreeSet::new());
    for (id, resource) in resources {
        if !scope.is_deployed(&resource.node).unwrap_or(false) {
            continue;
        }
        check_declaration(scope, resource, report);
        check_nested_parameters(scope, resource, report);
        let references = References::of(scope, resource);
        // A transform generates further resources.
        for name in references.names.iter().filter(|_| template.find(&["Transform"]).is_none()) {
            if !name.starts_with("AWS::")
                && !resources.contains_key(*name)
                && template.find(&["Parameters", name]).is_none()
            {
                report.warn(&resource.node.at, format!("CloudFormation would reject {id}, because the template does not define {name}; correct the name"));
            }
        }
        graph.insert(id.as_str(), references.names);
        imports.extend(references.imports);
    }
    for cycle in cycles(&graph) {
        report.warn(&resources[cycle[0]].node.at, format!(
            "CloudFormation would reject the circular dependency {}; remove one reference, or move a role's policy to an AWS::IAM::Policy",
            cycle.join(" -> ")
        ));
    }
    imports
}

/// Compares the parameters that a resource passes to its nested stack with those that the stack declares.
fn check_nested_parameters(scope: Scope<'_>, resource: &Resource, report: &mut Report) {
    let Some(child) = resource.child else {
        return;
    };
    let (id, template) = (&resource.id, &scope.evaluator.stacks[child].template);
    // A value that is only `AWS::NoValue` is not passed.
    let Ok(passed) = scope.property(resource, "Parameters") else {
        return;
    };
    let passed = passed.unwrap_or_else(|| resource.node.at.map([]));
    let Ok(values) = passed.map() else {
        return;
    };
    for name in values.keys() {
        if template.find(&["Parameters", name]).is_none() {
            report.warn(
                &passed.at,
                format!(
                    "CloudFormation would reject {id}, because its template has no parameter {name}; correct the name"
                ),
            );
        }
    }
    for (name, definition) in template.entries_of("Parameters").into_iter().flatten() {
        if definition.find(&["Default"]).is_none() && !values.contains_key(name) {
            report.warn(&passed.at, format!("CloudFormation would reject {id}, because its parameter {name} has no value; pass one in `Parameters`"));
        }
    }
}

impl<'a> References<'a> {
    fn of(scope: Scope<'a>, resource: &'a Resource) -> Self {
        let mut references = Self::default();
        let explicit = resource.node.find(&["DependsOn"]).map_or(&[][..], Node::one_or_many);
        if resource.sam_owner.is_none() {
            references.names.extend(explicit.iter().filter_map(|name| name.text().ok()));
        }
        let role = scope.stack.resources.get(&format!("{}Role", resource.id));
        let role = role.filter(|role| role.sam_owner.is_some() && role.node.find(&["Properties", "Role"]).is_none());
        references.names.extend(role.map(|role| role.id.as_str()));
        for (name, value) in resource.node.entries_of("Properties").into_iter().flatten() {
            let is_own = match resource.kind.strip_prefix("AWS::Serverless::") {
                Some("Function" | "StateMachine") => {
                    !is_listed(ROLE_PROPERTIES, name) && !is_listed(DETACHED_PROPERTIES, name)
                }
                Some(kind) => is_listed("Application SimpleTable", kind),
                None => resource.sam_owner.is_none() || is_listed(ROLE_PROPERTIES, name),
            };
            if is_own {
                references.add(scope, value);
            }
        }
        references
    }

    fn add(&mut self, scope: Scope<'a>, node: &'a Node) {
        let logical_id = |name: &'a str| name.trim().split('.').next();
        let function = node.map().ok().filter(|fields| fields.len() == 1).and_then(|fields| fields.first_key_value());
        match function.map(|(name, argument)| (name.as_str(), argument.one_or_many())) {
            Some(("Ref" | "Fn::GetAtt", [name, ..])) => self.names.extend(name.text().ok().and_then(logical_id)),
            Some(("Fn::ImportValue", [name])) => self.imports.extend(scope.text(name).ok()),
            Some(("Fn::Sub", [text, variables @ ..])) => {
                let parts = text.text().unwrap_or_default().split("${").skip(1);
                for (name, _) in parts.filter_map(|part| part.split_once('}')) {
                    let is_variable = variables.iter().any(|map| map.find(&[name.trim()]).is_some());
                    if !name.starts_with('!') && !is_variable {
                        self.names.extend(logical_id(name));
                    }
                }
            }
            Some(("Fn::If", [condition, then, otherwise])) => {
                if let Ok(is_true) = scope.condition(condition) {
                    self.add(scope, if is_true { then } else { otherwise });
                }
                return;
            }
            _ => {}
        }
        node.children().for_each(|child| self.add(scope, child));
    }
}

/// Returns cycles that share no vertex, and at least one if the graph has any. Each ends with its first vertex.
fn cycles<T: Ord + Copy>(graph: &Graph<T>) -> Vec<Vec<T>> {
    let mut unvisited: BTreeMap<_, _> = graph.iter().map(|(from, to)| (*from, to.iter())).collect();
    let mut found = Vec::new();
    // A depth-first search with an explicit path, because a chain of resources can be longer than the call stack.
    while let Some(start) = unvisited.pop_first() {
        let mut depths = BTreeMap::from([(start.0, 0)]);
        let mut path = vec![start];
        while let Some((vertex, edges)) = path.last_mut() {
            let Some(next) = edges.next() else {
                depths.remove(&*vertex);
                path.pop();
                continue;
            };
            if let Some(&depth) = depths.get(next) {
                let cycle = Vec::from_iter(path.drain(depth..).map(|(vertex, _)| vertex).chain([*next]));
                for vertex in &cycle {
                    depths.remove(vertex);
                }
                found.push(cycle);
            } else if let Some(edges) = unvisited.remove(next) {
                depths.insert(*next, path.len());
                path.push((*next, edges));
            }
        }
    }
    found
}
