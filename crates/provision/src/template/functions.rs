//! Evaluates the conditions and intrinsic functions of a CloudFormation template.
//!
//! For example, [`Scope::evaluate`] turns `!Sub 'alias/${Stage}'` into `alias/dev` if the parameter `Stage` is `dev`.
//! A [`Scope`] is the evaluator of one stack, and has further methods in other modules: `references`, `parameters` and
//! `imports` look up names such as `Stage`, and `interpolation` joins texts.
//!
//! Evaluation is lazy: a value is computed when it is needed, so stacks need no order. A value is *missing* if only a
//! deployment would know it, as with a parameter that has no default. Whatever is computed from it is *unknown*, and
//! lists its *needs*: the values that the user would have to supply with `--seed-parameter`.
//!
//! An unknown value has two forms. Inside a function, it is an `Err` whose `missing` is set. [`Scope::evaluate`] wraps
//! that in a [`Value::Unknown`], and reading the contents, as with [`TemplateNode::text`], makes it an `Err` again.
//!
//! Source: AWS CloudFormation Template Reference, "Intrinsic functions".

use std::cell::Cell;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::document::VALUE_BYTES;
use super::node::{Map, Needs, Problem, Result, TemplateNode, Value, fail_if_any};
use super::overrides::Overrides;
use super::policy::{add_needs, to_json};
use super::stacks::{Resource, Stack};
use crate::position::Position;

/// How deeply values and references may nest, which also ends a circular reference.
const DEPTH_MAX: usize = 50;
/// The limit on the size of all intermediate results together. A value counts as its text plus [`VALUE_BYTES`].
const RESULT_BYTES_MAX: usize = 64 << 20;

/// The state that the evaluation of all stacks shares.
pub(super) struct Evaluator<'a> {
    pub(super) stacks: &'a [Stack],
    /// The values that the user has supplied with `--seed-parameter`.
    pub(super) overrides: &'a Overrides<'a>,
    /// Whether `imports` is searching the stacks for a Parameter Store parameter. The search evaluates each
    /// parameter's name, which must not start another search.
    pub(super) is_searching_parameter_store: Cell<bool>,
    /// The number of calls of [`Scope::evaluate`] that are in progress.
    depth: Cell<usize>,
    /// The size of the results so far. It never shrinks, so after [`RESULT_BYTES_MAX`] every evaluation fails.
    bytes: Cell<usize>,
}

/// The evaluator within one stack.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) evaluator: &'a Evaluator<'a>,
    pub(super) stack: &'a Stack,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(stacks: &'a [Stack], overrides: &'a Overrides<'a>) -> Self {
        Self {
            stacks,
            overrides,
            is_searching_parameter_store: Cell::new(false),
            depth: Cell::new(0),
            bytes: Cell::new(0),
        }
    }

    /// Returns the scope of the stack with this index.
    pub(super) fn scope(&'a self, stack: usize) -> Scope<'a> {
        Scope { evaluator: self, stack: &self.stacks[stack] }
    }

    /// Returns the resources of all stacks, each with its stack's scope.
    pub(super) fn resources(&'a self) -> impl Iterator<Item = (Scope<'a>, &'a Resource)> {
        self.scopes().flat_map(|scope| scope.stack.resources.values().map(move |resource| (scope, resource)))
    }

    /// Returns the scope of each stack, in the order of their indexes.
    pub(super) fn scopes(&'a self) -> impl Iterator<Item = Scope<'a>> {
        (0..self.stacks.len()).map(|stack| self.scope(stack))
    }
}

impl Scope<'_> {
    /// Counts `bytes` toward [`RESULT_BYTES_MAX`], and fails at the line `at` once that is exceeded.
    pub(super) fn charge(self, at: &Position, bytes: usize) -> Result<()> {
        let total = self.evaluator.bytes.get().saturating_add(bytes);
        self.evaluator.bytes.set(total);
        if total > RESULT_BYTES_MAX {
            return Err(at.problem(
                "the template is too large once its functions are evaluated; avoid values that repeat other values",
            ));
        }
        Ok(())
    }

    /// Evaluates every function in a value, and removes the items and fields that are `AWS::NoValue` or empty (null).
    /// The result, or any value inside it, may be unknown.
    pub(super) fn evaluate(self, node: &TemplateNode) -> Result<TemplateNode> {
        let depth = self.evaluator.depth.get();
        if depth > DEPTH_MAX {
            return Err(node.at.problem("this value refers to itself, or is nested too deeply"));
        }
        // Charge before the work too. Some callers continue after an error, and must then fail at once.
        self.charge(&node.at, VALUE_BYTES)?;

        // Evaluate the functions first, because they may assemble a `{{resolve:...}}`.
        self.evaluator.depth.set(depth + 1);
        let result = self.evaluate_value(node).and_then(|result| self.resolve_dynamic_references(result));
        self.evaluator.depth.set(depth);

        // A missing value becomes an error only if somebody reads the result.
        let result = match result {
            Err(problem) if problem.missing.is_some() => node.at.node(Value::Unknown(problem.into())),
            result => result?,
        };

        // Charge for the result's contents. `evaluate_value` has already charged for a mapping's fields.
        let bytes = match &result.value {
            Value::Text(text) => text.len(),
            Value::List(items) => items.len() * VALUE_BYTES,
            Value::Unknown(problem) => problem.bytes(),
            Value::Null | Value::Map(_) => 0,
        };
        self.charge(&node.at, bytes)?;
        Ok(result)
    }

    /// Evaluates a value that must be a known text.
    pub(super) fn text(self, node: &TemplateNode) -> Result<String> {
        self.evaluate(node)?.text().map(str::to_owned)
    }

    /// Evaluates the operands of a function. If any is unknown, the error has the missing values of all. Calling
    /// [`Self::text`] on each would report only those of the first.
    fn operands<const N: usize>(self, operands: [&TemplateNode; N]) -> Result<[TemplateNode; N]> {
        let values = operands.iter().map(|node| self.evaluate(node)).collect::<Result<Vec<_>>>()?;
        fail_if_any(values.iter().filter_map(|value| value.require_known().err()))?;
        Ok(values.try_into().expect("each operand has a value"))
    }

    /// Extends the problem that an unknown value selects among `choices`, such as the branches of an `Fn::If`. Adds the
    /// needs of all choices as *conditional* ones, which may vanish once the selecting value is supplied. Any other
    /// problem is returned unchanged.
    fn with_needs_of_choices(self, problem: Problem, choices: &[&TemplateNode]) -> Problem {
        if problem.missing.is_none() {
            return problem;
        }

        let mut needs = Needs::default();
        for choice in choices {
            if let Ok(value) = self.evaluate(choice) {
                add_needs(&value, &mut needs);
            }
        }
        problem.with_needs(needs.conditional())
    }

    /// Evaluates the items of a list, the fields of a mapping, or the function that a mapping stands for.
    fn evaluate_value(self, node: &TemplateNode) -> Result<TemplateNode> {
        let value = match &node.value {
            Value::List(items) => {
                let mut items = items.iter().map(|item| self.evaluate(item)).collect::<Result<Vec<_>>>()?;
                items.retain(|item| !item.is_null());
                Value::List(items)
            }
            Value::Map(fields) => {
                if let Some((name, argument)) = function_call(fields)? {
                    return self.call(name, argument);
                }

                let mut evaluated = Map::new();
                for (name, field) in fields {
                    self.charge(&field.at, name.len())?;
                    evaluated.insert(name.clone(), self.evaluate(field)?);
                }
                evaluated.retain(|_, field| !field.is_null());
                Value::Map(evaluated)
            }
            value => value.clone(),
        };
        Ok(node.at.node(value))
    }

    /// Evaluates one function. A condition's result is the text `true` or `false`.
    fn call(self, name: &str, argument: &TemplateNode) -> Result<TemplateNode> {
        let at = &argument.at;
        let truth = |is_true: bool| at.text(is_true.to_string());

        // An argument that is not a list matches as a list of one item.
        match (name, argument.one_or_many()) {
            // References
            ("Ref", [name]) => self.reference(&self.text(name)?, at),
            // Either `Key.Arn` or `[Key, Arn]`.
            ("Fn::GetAtt", [name]) if name.text()?.contains('.') => self.reference(name.text()?, at),
            ("Fn::GetAtt", [_, _, ..]) => {
                let name = self.join(".", &self.evaluate(argument)?)?;
                self.reference(name.text()?, at)
            }
            ("Fn::ImportValue", [name]) => self.import(&self.text(name).map_err(with_need_for_import)?, at),
            ("Fn::GetStackOutput", [fields]) => self.stack_output(&self.evaluate(fields)?),

            // Conditions
            ("Condition", [name]) => self.condition(name).map(truth),
            ("Fn::If", [name, then, otherwise]) => match self.condition(name) {
                Ok(is_true) => self.evaluate(if is_true { then } else { otherwise }),
                Err(problem) => Err(self.with_needs_of_choices(problem, &[then, otherwise])),
            },
            ("Fn::Equals", [one, other]) => {
                let [one, other] = self.operands([one, other])?;
                Ok(truth(to_json(&one)? == to_json(&other)?))
            }
            ("Fn::Not", [operand]) => Ok(truth(!self.is_true(operand)?)),
            ("Fn::Or", operands) => self.any_is(true, operands).map(truth),
            ("Fn::And", operands) => self.any_is(false, operands).map(|any_is_false| truth(!any_is_false)),

            // Texts, lists and mappings
            ("Fn::Sub", [text]) => self.substitute(text, &Map::new()),
            ("Fn::Sub", [text, variables]) => self.substitute(text, variables.map()?),
            ("Fn::Join", [separator, items]) => self.join(&self.text(separator)?, &self.evaluate(items)?),
            ("Fn::Split", [separator, text]) => {
                let [separator, whole] = self.operands([separator, text])?;
                let separator = separator.text()?;
                let text = whole.text()?;
                self.charge(at, text.matches(separator).count() * VALUE_BYTES)?;
                // `with_text` passes `derived_from`, the mark of a value of a skipped resource, on to each piece.
                Ok(at.node(Value::List(text.split(separator).map(|piece| whole.with_text(piece)).collect())))
            }
            ("Fn::Select", [index, items]) => {
                // If the index is unknown, any of the items may be needed.
                let [index] =
                    self.operands([index]).map_err(|problem| self.with_needs_of_choices(problem, &[items]))?;
                let items = self.evaluate(items)?;
                let item = items.list()?.get(index.parse::<usize>("an index")?).cloned();
                item.ok_or_else(|| at.problem("the index of Fn::Select is beyond its list"))
            }
            // `first` and `second` are the two levels of keys. A fourth argument may have a `DefaultValue`.
            ("Fn::FindInMap", [map, first, second, options @ ..]) => {
                let [map, first, second] = self.operands([map, first, second])?;
                let map = map.text()?;
                let first = first.text()?;
                let second = second.text()?;
                let value = self
                    .stack
                    .template
                    .find(&["Mappings", map, first, second])
                    .or_else(|| options.first()?.find(&["DefaultValue"]))
                    .ok_or_else(|| at.problem(format!("the mapping {map} has no value for {first} and {second}")))?;
                self.evaluate(value)
            }
            ("Fn::Base64", [text]) => Ok(at.text(STANDARD.encode(self.text(text)?))),
            // These two take the argument as a whole, even if it is a list.
            ("Fn::Length", _) => Ok(at.text(self.evaluate(argument)?.list()?.len().to_string())),
            ("Fn::ToJsonString", _) => Ok(at.text(to_json(&self.evaluate(argument)?)?.to_string())),

            _ => Err(at.problem(format!(
                "Keyrum cannot evaluate {name} with these arguments; correct it, or replace it with its result"
            ))),
        }
    }

    /// Evaluates the condition with this name.
    pub(super) fn condition(self, name: &TemplateNode) -> Result<bool> {
        let text = name.text()?;
        match self.stack.template.find(&["Conditions", text]) {
            Some(definition) => self.is_true(definition),
            None => Err(name.at.problem(format!("there is no condition {text}"))),
        }
    }

    fn is_true(self, node: &TemplateNode) -> Result<bool> {
        // The argument of `parse` says what was expected, for the error.
        self.evaluate(node)?.parse("a condition")
    }

    /// Returns whether any operand evaluates to `wanted`. If one does, the others may be unknown.
    fn any_is(self, wanted: bool, operands: &[TemplateNode]) -> Result<bool> {
        let mut unknown = Vec::new();
        for operand in operands {
            match self.is_true(operand) {
                Ok(value) if value == wanted => return Ok(true),
                Ok(_) => {}
                Err(problem) if problem.missing.is_some() => unknown.push(problem),
                Err(problem) => return Err(problem),
            }
        }
        // No known operand decides the result, so fail with the needs of the unknown ones, if there are any.
        fail_if_any(unknown)?;
        Ok(false)
    }
}

/// Returns the name and argument of the function that a mapping such as `{Ref: Key}` calls, if it calls one.
/// Next to other fields, `Ref` and `Condition` are ordinary names, but one that starts with `Fn::` is an error.
fn function_call(fields: &Map) -> Result<Option<(&String, &TemplateNode)>> {
    let is_only_field = fields.len() == 1;
    let call = fields.iter().find(|(name, argument)| match name.as_str() {
        "Ref" => is_only_field,
        // A policy statement has a `Condition` too, but that one is a mapping.
        "Condition" => is_only_field && argument.text().is_ok(),
        other => other.starts_with("Fn::"),
    });

    match call {
        Some((name, argument)) if !is_only_field => {
            Err(argument.at.problem(format!("Keyrum cannot evaluate {name} next to other fields")))
        }
        _ => Ok(call),
    }
}

/// Extends the problem that the name of an import is unknown: once it is known, the import may need a value too.
fn with_need_for_import(problem: Problem) -> Problem {
    let mut needs = Needs::default();
    if let Some(missing) = &problem.missing {
        // The import's name is not known yet, so its need is listed under the name's pattern, such as `${Stage}-key`.
        let reason = "is an import, which a loaded stack may export";
        needs.add(&problem.at.missing(&missing.pattern, reason));
    }
    problem.with_needs(needs.conditional())
}
