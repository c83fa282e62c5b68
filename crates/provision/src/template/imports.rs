//! Resolves the values that a CloudFormation template takes from other stacks: imports, outputs and Parameter Store.
//!
//! For example, the stack `keys` exports a key's ARN under the name `key`, and `app` reads it with `!ImportValue key`.
//! If both stacks are loaded, [`Scope::import`] finds the export and evaluates it in the scope of `keys`. Otherwise the
//! value is *missing*, unless the user has *supplied* it with `--seed-parameter key=VALUE`.

use keyrum_types::account_id_of;

use super::functions::Scope;
use super::node::{Needs, Result, TemplateNode, Value};
use crate::position::Position;

impl<'a> Scope<'a> {
    /// Returns the value of `{{resolve:NAME}}`, if the user or a loaded stack supplies it, and otherwise `None`. Only
    /// the `output:` form fails instead, if its stack or output does not exist.
    ///
    /// Deviation: `output:STACK.OUTPUT` is Keyrum's own form. In a parameter, it replaces the script that would pass
    /// one stack's output to the next.
    pub(super) fn dynamic_reference(self, name: &str, at: &Position) -> Result<Option<TemplateNode>> {
        if let Some(text) = self.supplied(name) {
            // The supplied value may name an output.
            return self.evaluate(&at.text(text)).map(Some);
        }
        // `ssm:PATH` reads Parameter Store. Keyrum cannot look up AWS's other forms.
        let Some(output) = name.strip_prefix("output:") else {
            return Ok(name.strip_prefix("ssm:").and_then(|path| self.stored_parameter(path, name)));
        };

        // Without a dot, the output's name is empty, which is reported below as an output that the stack lacks.
        let (stack, output) = output.split_once('.').unwrap_or((output, ""));
        let is_named = |scope: &Scope<'_>| {
            let target = &scope.stack.target;
            stack == target.name || stack.split_once('@') == Some((&target.name, target.region.as_str()))
        };
        match Vec::from_iter(self.evaluator.scopes().filter(is_named))[..] {
            [scope] => scope.output(output, at).map(Some),
            _ => Err(at.problem(format!(
                "{name} must name exactly one loaded stack, as in output:STACK.OUTPUT or output:STACK@REGION.OUTPUT"
            ))),
        }
    }

    /// Returns the value of the `AWS::SSM::Parameter` resource named `path`, if there is exactly one in this stack's
    /// *place*, which is its account and Region. The value is marked as *derived* for the reference `name`: Keyrum
    /// has computed it for a resource that it does not create, and reports it to the user if a policy has it.
    pub(super) fn stored_parameter(self, path: &str, name: &str) -> Option<TemplateNode> {
        // The search evaluates each parameter's `Name`, which must not start another search.
        let was_searching = self.evaluator.is_searching_parameter_store.replace(true);
        if was_searching {
            // The flag stays set for the outer search, which clears it.
            return None;
        }
        let candidates = Vec::from_iter(self.evaluator.resources().filter(|(scope, resource)| {
            resource.kind == "AWS::SSM::Parameter"
                && scope.stack.target.place() == self.stack.target.place()
                && scope.text_property(resource, "Name").is_ok_and(|name| name.as_deref() == Some(path))
                && scope.is_deployed(&resource.node).unwrap_or(false)
        }));
        self.evaluator.is_searching_parameter_store.set(false);

        let [(scope, resource)] = candidates[..] else {
            return None;
        };
        let text = scope.text_property(resource, "Value").ok().flatten()?;
        Some(TemplateNode { derived_from: Some(name.into()), ..resource.node.at.text(text) })
    }

    /// Evaluates one of this stack's `Outputs`.
    pub(super) fn output(self, name: &str, at: &Position) -> Result<TemplateNode> {
        match self.stack.template.find(&["Outputs", name]) {
            Some(output) if self.is_deployed(output)? => self.evaluate(output.require("Value")?),
            _ => Err(at.problem(format!("the stack {} has no output {name}", self.stack.target.name))),
        }
    }

    /// Evaluates `Fn::GetStackOutput`, which reads an output of a stack in any account and Region.
    pub(super) fn stack_output(self, fields: &TemplateNode) -> Result<TemplateNode> {
        let own = &self.stack.target;
        let stack = fields.require("StackName")?.text()?;
        let output = fields.require("OutputName")?.text()?;
        let region = fields.text_of("Region")?.unwrap_or(own.region.as_str());
        // The stack is in the account of `RoleArn`, if that is given.
        let account_of_role = fields.text_of("RoleArn")?.and_then(account_id_of);
        let account = account_of_role.unwrap_or(own.account);

        let producer = self.evaluator.scopes().find(|scope| {
            let target = &scope.stack.target;
            target.name == stack && target.region.as_str() == region && target.account == account
        });
        match producer {
            Some(producer) => producer.output(output, &fields.at),
            None => {
                let name = format!("{stack}.{output}");
                self.supplied_or_missing(&name, "is an output of a stack that is not loaded", &fields.at)
            }
        }
    }

    /// Evaluates `Fn::ImportValue`, which sees the exports of the other stacks in its own account and Region.
    pub(super) fn import(self, name: &str, at: &Position) -> Result<TemplateNode> {
        if let Some(text) = self.supplied(name) {
            return Ok(at.text(text));
        }

        // An export whose name has a missing part may be the wanted one. Collect the *needs* of such names, which are
        // the values that the user must supply to complete them.
        let mut needs_of_export_names = Needs::default();
        let is_visible = |scope: &Scope<'a>| {
            scope.stack.target.place() == self.stack.target.place() && !std::ptr::eq(scope.stack, self.stack)
        };
        for scope in self.evaluator.scopes().filter(is_visible) {
            for (_, output) in scope.stack.template.entries_of("Outputs")? {
                let Some(export) = output.find(&["Export", "Name"]) else {
                    continue;
                };
                // Count the comparison toward the evaluation's size limit.
                self.charge(at, 1)?;
                let is_match = match &export.value {
                    Value::Text(text) => text == name,
                    _ => scope
                        .text(export)
                        .inspect_err(|problem| needs_of_export_names.add(problem))
                        .is_ok_and(|text| text == name),
                };
                if is_match && scope.is_deployed(output)? {
                    return scope.evaluate(output.require("Value")?);
                }
            }
        }

        // No export matches. The collected needs are conditional, because supplying the import makes them unnecessary.
        let problem = at.missing(name, "is not exported by a loaded stack of this account and Region");
        Err(problem.with_needs(needs_of_export_names.conditional()))
    }
}
