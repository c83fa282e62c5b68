//! Warns about dependencies that CloudFormation would reject: cycles, unknown resources, repeated exports, and
//! parameters that do not fit a nested stack.
//!
//! For example, a key policy may name a role whose own policy names the key. Keyrum computes IDs before it creates
//! anything, so it loads both. AWS cannot create either one first, so the warning shows `Key -> Role -> Key`. Values
//! that cannot be evaluated are ignored here. Each warning is also a gap in the failover check.
//!
//! SAM, the Serverless Application Model, expands one definition, such as a function, into several resources.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{AccountId, Region};

use super::cycles::{Graph, find_cycles};
use super::functions::{Evaluator, Scope};
use super::node::{Result, TemplateNode};
use super::report::Report;
use super::resource::check_declaration;
use super::stacks::{Resource, Stack};

/// The properties of a function or state machine that SAM moves to the role that it generates, separated by spaces.
const ROLE_PROPERTIES: &[&str] = &["AssumeRolePolicyDocument", "PermissionsBoundary", "Policies", "RolePath"];
/// The properties that SAM moves to other generated resources. Keyrum does not model those, so the references in these
/// properties are not checked.
const DETACHED_PROPERTIES: &[&str] = &[
    "AutoPublishAlias",
    "DeploymentPreference",
    "EventInvokeConfig",
    "Events",
    "FunctionUrlConfig",
    "ProvisionedConcurrencyConfig",
];

/// The indexes of the stacks that have an export, by their *place* (account and Region) and the export's name.
type Exporters<'a> = BTreeMap<((AccountId, &'a Region), String), Vec<usize>>;

/// The names that a resource refers to.
#[derive(Default)]
struct References<'a> {
    /// The logical IDs and parameters of its own stack.
    names: BTreeSet<&'a str>,
    /// The exports of other stacks.
    imports: BTreeSet<String>,
}

/// Checks the dependencies within and between the stacks, and adds warnings to `report`. The only error is an import
/// that stacks of different seed files (`--seed-file`) export, because the order of the files would decide its value.
pub(super) fn check<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) -> Result<()> {
    let stacks = evaluator.stacks;
    let exporters = find_exporters(evaluator, report);

    // Check each stack, and link it to the stacks whose exports it imports.
    let mut graph = Graph::new();
    for (index, scope) in evaluator.scopes().enumerate() {
        // A parent depends on its nested stack, because the parent's exports exist only once that stack is complete.
        if let Some((parent, _)) = scope.stack.parent {
            graph.entry(parent).or_default().insert(index);
        }

        let imports = check_stack(scope, report);
        for name in imports {
            // An import that no loaded stack exports adds no dependency.
            let Some(exporter_indexes) = exporters.get(&(scope.stack.target.place(), name.clone())) else {
                continue;
            };
            // Exporters in different seed files make the import ambiguous, unless the user supplies its value with
            // `--seed-parameter`.
            let first = &stacks[exporter_indexes[0]];
            let in_other_file =
                exporter_indexes.iter().map(|&other| &stacks[other]).find(|other| other.seed_file != first.seed_file);
            if let Some(other) = in_other_file
                && scope.supplied(&name).is_none()
            {
                return Err(scope.stack.template.at.problem(format!(
                    "the import {name} is ambiguous, because the stacks {} and {} both export it; rename one export",
                    first.target.name, other.target.name
                )));
            }
            // Of several exporters, the import takes the first. `find_exporters` has warned about the others.
            graph.entry(index).or_default().insert(exporter_indexes[0]);
        }
    }

    // Report the cycles between stacks.
    for cycle in find_cycles(&graph) {
        let names = Vec::from_iter(cycle.iter().map(|&index| stacks[index].target.name.as_str())).join(" -> ");
        let warning = format!(
            "CloudFormation could not create these stacks, whose imports form a circular dependency: {names}; remove one import"
        );
        let Stack { target, template, .. } = &stacks[cycle[0]];
        report.undeployable(cycle[0], &target.name, &template.at, warning);
    }
    Ok(())
}

/// Returns the stacks that have each export, and warns about an export that is repeated.
fn find_exporters<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) -> Exporters<'a> {
    let mut exporters = Exporters::new();
    for (index, scope) in evaluator.scopes().enumerate() {
        for (_, output) in scope.stack.template.entries_of("Outputs").into_iter().flatten() {
            if let Some(name) = output.find(&["Export", "Name"])
                && let Ok(name) = scope.text(name)
                && scope.is_deployed(output).unwrap_or(false)
            {
                let earlier = exporters.entry((scope.stack.target.place(), name.clone())).or_default();
                if let Some(&other) = earlier.first() {
                    let other = &evaluator.stacks[other].target.name;
                    let warning = format!(
                        "CloudFormation would reject the export {name}, which the stack {other} already has; rename one"
                    );
                    report.undeployable(index, &name, &output.at, warning);
                }
                earlier.push(index);
            }
        }
    }
    exporters
}

/// Checks each resource of a stack and the dependencies between them. Returns the names that they import.
fn check_stack(scope: Scope<'_>, report: &mut Report) -> BTreeSet<String> {
    let Stack { resources, template, .. } = scope.stack;
    // A transform, such as SAM, generates further resources, so an unknown name need not be a mistake.
    let has_transform = template.find(&["Transform"]).is_some();
    let is_defined = |name: &str| {
        // `AWS::` starts a pseudo parameter, such as `AWS::Region`.
        name.starts_with("AWS::") || resources.contains_key(name) || template.find(&["Parameters", name]).is_some()
    };

    // Check each resource that may be deployed. Link one whose `Condition` is known to be true to the names that it refers to.
    let mut graph = Graph::new();
    let mut imports = BTreeSet::new();
    for (id, resource) in resources {
        let is_deployed = scope.is_deployed(&resource.node).ok();
        if is_deployed != Some(false) {
            check_declaration(scope, resource, report);
            check_nested_parameters(scope, resource, report);
        }
        if is_deployed != Some(true) {
            continue;
        }

        let references = References::of(scope, resource);
        for name in &references.names {
            if !has_transform && !is_defined(name) {
                let warning = format!(
                    "CloudFormation would reject {id}, because the template does not define {name}; correct the name"
                );
                report.undeployable(resource.stack, id, &resource.node.at, warning);
            }
        }
        graph.insert(id.as_str(), references.names);
        imports.extend(references.imports);
    }

    // Report the cycles. A parameter or unknown name has no edges, so a cycle consists of resources.
    for cycle in find_cycles(&graph) {
        let warning = format!(
            "CloudFormation would reject the circular dependency {}; remove one reference, or move a role's policy to an AWS::IAM::Policy",
            cycle.join(" -> ")
        );
        let first = &resources[cycle[0]];
        report.undeployable(first.stack, &first.id, &first.node.at, warning);
    }
    imports
}

/// Compares the parameters that a resource passes to its nested stack with those that the stack declares.
fn check_nested_parameters(scope: Scope<'_>, resource: &Resource, report: &mut Report) {
    // Only a resource that creates a nested stack from a local template has a `child`.
    let Some(child) = resource.child else {
        return;
    };
    let id = &resource.id;
    let template = &scope.evaluator.stacks[child].template;

    // Evaluate the passed parameters, which drops those that are `AWS::NoValue`. No `Parameters` means none.
    let Ok(passed) = scope.property(resource, "Parameters") else {
        return;
    };
    let passed = passed.unwrap_or_else(|| resource.node.at.map([]));
    let Ok(values) = passed.map() else {
        return;
    };

    // Every passed parameter must be declared.
    for name in values.keys() {
        if template.find(&["Parameters", name]).is_none() {
            let warning = format!(
                "CloudFormation would reject {id}, because its template has no parameter {name}; correct the name"
            );
            report.undeployable(resource.stack, id, &passed.at, warning);
        }
    }

    // Every declared parameter without a default must be passed.
    for (name, definition) in template.entries_of("Parameters").into_iter().flatten() {
        if definition.find(&["Default"]).is_none() && !values.contains_key(name) {
            let warning = format!(
                "CloudFormation would reject {id}, because its parameter {name} has no value; pass one in `Parameters`"
            );
            report.undeployable(resource.stack, id, &passed.at, warning);
        }
    }
}

/// Returns whether a property stays with this resource once SAM has split a definition into several resources. For
/// example, a function's `Policies` move to its generated role, so the role depends on what they name.
fn keeps_property(resource: &Resource, name: &str) -> bool {
    // Only a generated role has a `sam_owner`. It shares the whole definition of its function or state machine.
    if resource.sam_owner.is_some() {
        return ROLE_PROPERTIES.contains(&name);
    }
    match resource.kind.strip_prefix("AWS::Serverless::") {
        // SAM does not split these. `None` is a type that is not SAM's.
        None | Some("Application" | "SimpleTable") => true,
        Some("Function" | "StateMachine") => !ROLE_PROPERTIES.contains(&name) && !DETACHED_PROPERTIES.contains(&name),
        // Keyrum does not know how SAM splits its other types. Ignore their properties rather than warn of a false
        // cycle.
        Some(_) => false,
    }
}

impl<'a> References<'a> {
    /// Collects the names in a resource's `DependsOn` and properties.
    fn of(scope: Scope<'a>, resource: &'a Resource) -> Self {
        let mut references = Self::default();
        // A generated role shares the definition of its *owner*, the function or state machine, but the `DependsOn`
        // there counts only for the owner.
        if resource.sam_owner.is_none() {
            let explicit = resource.node.one_or_many_of("DependsOn");
            references.names.extend(explicit.iter().filter_map(|name| name.text().ok()));
        }

        // A function or state machine depends on the role that SAM generates for it, `<ID>Role`. If the shared
        // definition has a `Role` property, that role exists only if an `Fn::If` there yields no value, so assume no
        // dependency.
        if let Some(role) = scope.stack.resources.get(&format!("{}Role", resource.id))
            && role.sam_owner.is_some()
            && role.node.find(&["Properties", "Role"]).is_none()
        {
            references.names.insert(role.id.as_str());
        }

        for (name, value) in resource.node.entries_of("Properties").into_iter().flatten() {
            if keeps_property(resource, name) {
                references.add(scope, value);
            }
        }
        references
    }

    /// Adds the names that the functions in a value refer to, at any depth.
    fn add(&mut self, scope: Scope<'a>, node: &'a TemplateNode) {
        // The logical ID in `Key.Arn` is `Key`. A function is a mapping with one field.
        let logical_id = |name: &'a str| name.trim().split('.').next();
        let function = node.map().ok().filter(|fields| fields.len() == 1).and_then(|fields| fields.first_key_value());

        match function.map(|(name, argument)| (name.as_str(), argument.one_or_many())) {
            Some(("Ref" | "Fn::GetAtt", [name, ..])) => self.names.extend(name.text().ok().and_then(logical_id)),
            Some(("Fn::ImportValue", [name])) => self.imports.extend(scope.text(name).ok()),
            // Each `${NAME}` is a reference, unless it is one of the function's variables or the literal `${!NAME}`.
            Some(("Fn::Sub", [text, variables @ ..])) => {
                let pieces = text.text().unwrap_or_default().split("${").skip(1);
                for (name, _) in pieces.filter_map(|piece| piece.split_once('}')) {
                    let is_variable = variables.iter().any(|map| map.find(&[name.trim()]).is_some());
                    if !name.starts_with('!') && !is_variable {
                        self.names.extend(logical_id(name));
                    }
                }
            }
            // Only the branch that the condition selects counts, and neither does if the condition is unknown. Return
            // early, because the search below would visit both.
            Some(("Fn::If", [condition, then, otherwise])) => {
                if let Ok(is_true) = scope.condition(condition) {
                    self.add(scope, if is_true { then } else { otherwise });
                }
                return;
            }
            _ => {}
        }

        // Search the items or fields too, which include a function's arguments.
        node.children().for_each(|child| self.add(scope, child));
    }
}
