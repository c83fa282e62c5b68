//! Evaluates conditions and intrinsic functions.
//!
//! Evaluation is lazy: only the resources that Keyrum loads are evaluated, so stacks need no order. A function that
//! needs a missing value returns [`Value::Unknown`]. Source: AWS CloudFormation Template Reference, "Intrinsic functions".

use std::cell::Cell;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::document::VALUE_BYTES;
use super::node::{Map, Needs, Node, Position, Problem, Result, Value, combine};
use super::overrides::Overrides;
use super::policy::{add_needs, to_json};
use super::stacks::{Resource, Stack};

/// How deeply values and references may nest, which also ends a circular reference.
const DEPTH_MAX: usize = 50;
/// The size of all intermediate results together, counted as for a file's anchors.
const RESULT_BYTES_MAX: usize = 64 << 20;

const DYNAMIC_REFERENCE: &str = "is a dynamic reference";

/// The stacks and overrides, and the work that their evaluation has taken.
pub(super) struct Evaluator<'a> {
    pub(super) stacks: &'a [Stack],
    pub(super) overrides: &'a Overrides<'a>,
    /// Whether the name of a Parameter Store parameter is being evaluated, which must not start another search.
    pub(super) is_searching: Cell<bool>,
    depth: Cell<usize>,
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
        Self { stacks, overrides, is_searching: Cell::new(false), depth: Cell::new(0), bytes: Cell::new(0) }
    }

    pub(super) fn scope(&'a self, stack: usize) -> Scope<'a> {
        Scope { evaluator: self, stack: &self.stacks[stack] }
    }

    pub(super) fn resources(&'a self) -> impl Iterator<Item = (Scope<'a>, &'a Resource)> {
        self.scopes().flat_map(|scope| scope.stack.resources.values().map(move |resource| (scope, resource)))
    }

    pub(super) fn scopes(&'a self) -> impl Iterator<Item = Scope<'a>> {
        (0..self.stacks.len()).map(|stack| self.scope(stack))
    }
}

impl Scope<'_> {
    /// Counts `bytes` toward [`RESULT_BYTES_MAX`].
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

    /// Evaluates every function in a value, and removes the items and fields that are `AWS::NoValue`.
    pub(super) fn evaluate(self, node: &Node) -> Result<Node> {
        let depth = self.evaluator.depth.get();
        if depth > DEPTH_MAX {
            return Err(node.at.problem("this value refers to itself, or is nested too deeply"));
        }
        // Fail early, because some callers continue after an error.
        self.charge(&node.at, VALUE_BYTES)?;
        self.evaluator.depth.set(depth + 1);
        let result = self.evaluate_value(node).and_then(|result| self.resolve_dynamic_references(result));
        self.evaluator.depth.set(depth);
        let result = match result {
            Err(problem) if problem.missing.is_some() => node.at.node(Value::Unknown(problem.into())),
            result => result?,
        };
        let bytes = match &result.value {
            Value::Text(text) => text.len(),
            Value::List(items) => items.len() * VALUE_BYTES,
            Value::Unknown(problem) => problem.bytes(),
            Value::Null | Value::Map(_) => 0,
        };
        self.charge(&node.at, bytes)?;
        Ok(result)
    }

    pub(super) fn text(self, node: &Node) -> Result<String> {
        self.evaluate(node)?.text().map(str::to_owned)
    }

    /// Evaluates the operands of a function. If any is unknown, the error has the missing values of all.
    fn operands<const N: usize>(self, operands: [&Node; N]) -> Result<[Node; N]> {
        let values = operands.iter().map(|node| self.evaluate(node)).collect::<Result<Vec<_>>>()?;
        combine(values.iter().filter_map(|value| value.require_known().err()))?;
        Ok(values.try_into().expect("each operand has a value"))
    }

    /// Adds the needs of values that a missing value may select.
    fn or_later(self, problem: Problem, choices: &[&Node]) -> Problem {
        let mut needs = Needs::default();
        for choice in choices.iter().filter(|_| problem.missing.is_some()) {
            if let Ok(value) = self.evaluate(choice) {
                add_needs(&value, &mut needs);
            }
        }
        problem.needing(needs.conditional())
    }

    fn evaluate_value(self, node: &Node) -> Result<Node> {
        let value = match &node.value {
            Value::List(items) => {
                let mut items = items.iter().map(|item| self.evaluate(item)).collect::<Result<Vec<_>>>()?;
                items.retain(|item| !item.is_null());
                Value::List(items)
            }
            Value::Map(fields) => {
                let is_function = |(name, argument): &(&String, &Node)| {
                    let is_condition = *name == "Condition" && fields.len() == 1 && argument.text().is_ok();
                    name.starts_with("Fn::") || (*name == "Ref" && fields.len() == 1) || is_condition
                };
                if let Some((name, argument)) = fields.iter().find(is_function) {
                    if fields.len() > 1 {
                        return Err(argument.at.problem(format!("Keyrum cannot evaluate {name} next to other fields")));
                    }
                    return self.call(name, argument);
                }
                let evaluate = |(name, field): (&String, &Node)| {
                    self.charge(&field.at, name.len())?;
                    Ok((name.clone(), self.evaluate(field)?))
                };
                let mut fields = fields.iter().map(evaluate).collect::<Result<Map>>()?;
                fields.retain(|_, field| !field.is_null());
                Value::Map(fields)
            }
            value => value.clone(),
        };
        Ok(node.at.node(value))
    }

    /// Evaluates one function.
    fn call(self, name: &str, argument: &Node) -> Result<Node> {
        let at = &argument.at;
        let truth = |is_true: bool| at.text(is_true.to_string());
        match (name, argument.one_or_many()) {
            ("Ref", [name]) => self.reference(&self.text(name)?, at),
            ("Fn::GetAtt", [name]) if name.text()?.contains('.') => self.reference(name.text()?, at),
            ("Fn::GetAtt", [_, _, ..]) => self.reference(self.join(".", &self.evaluate(argument)?)?.text()?, at),
            ("Fn::ImportValue", [name]) => self.import(&self.text(name).map_err(unnamed_import)?, at),
            ("Fn::GetStackOutput", [fields]) => self.stack_output(&self.evaluate(fields)?),
            ("Condition", [name]) => self.condition(name).map(truth),
            ("Fn::If", [name, then, otherwise]) => match self.condition(name) {
                Ok(is_true) => self.evaluate(if is_true { then } else { otherwise }),
                Err(problem) => Err(self.or_later(problem, &[then, otherwise])),
            },
            ("Fn::Equals", [one, other]) => {
                let [one, other] = self.operands([one, other])?;
                Ok(truth(to_json(&one)? == to_json(&other)?))
            }
            ("Fn::Not", [operand]) => Ok(truth(!self.is_true(operand)?)),
            ("Fn::Or", operands) => self.any_is(true, operands).map(truth),
            ("Fn::And", operands) => self.any_is(false, operands).map(|any| truth(!any)),
            ("Fn::Sub", [text]) => self.substitute(text, &Map::new()),
            ("Fn::Sub", [text, variables]) => self.substitute(text, variables.map()?),
            ("Fn::Join", [separator, items]) => self.join(&self.text(separator)?, &self.evaluate(items)?),
            ("Fn::Split", [separator, text]) => {
                let [separator, whole] = self.operands([separator, text])?;
                let (separator, text) = (separator.text()?, whole.text()?);
                self.charge(at, text.matches(separator).count() * VALUE_BYTES)?;
                Ok(at.node(Value::List(text.split(separator).map(|part| whole.with_text(part)).collect())))
            }
            ("Fn::Select", [index, items]) => {
                let [index] = self.operands([index]).map_err(|problem| self.or_later(problem, &[items]))?;
                let items = self.evaluate(items)?;
                let item = items.list()?.get(index.parse::<usize>("an index")?).cloned();
                item.ok_or_else(|| at.problem("the index of Fn::Select is beyond its list"))
            }
            ("Fn::FindInMap", [map, first, second, options @ ..]) => {
                let [map, first, second] = self.operands([map, first, second])?;
                let (map, first, second) = (map.text()?, first.text()?, second.text()?);
                let found = self.stack.template.find(&["Mappings", map, first, second]);
                let found = found.or_else(|| options.first()?.find(&["DefaultValue"]));
                self.evaluate(
                    found.ok_or_else(|| {
                        at.problem(format!("the mapping {map} has no value for {first} and {second}"))
                    })?,
                )
            }
            ("Fn::Base64", [text]) => Ok(at.text(STANDARD.encode(self.text(text)?))),
            ("Fn::Length", _) => Ok(at.text(self.evaluate(argument)?.list()?.len().to_string())),
            ("Fn::ToJsonString", _) => Ok(at.text(to_json(&self.evaluate(argument)?)?.to_string())),
            _ => Err(at.problem(format!(
                "Keyrum cannot evaluate {name} with these arguments; correct it, or replace it with its result"
            ))),
        }
    }

    /// Evaluates the condition with this name.
    pub(super) fn condition(self, name: &Node) -> Result<bool> {
        let text = name.text()?;
        let definition = self.stack.template.find(&["Conditions", text]);
        self.is_true(definition.ok_or_else(|| name.at.problem(format!("there is no condition {text}")))?)
    }

    fn is_true(self, node: &Node) -> Result<bool> {
        self.evaluate(node)?.parse("a condition")
    }

    /// Returns whether an operand is `wanted`. If one is, the others may be unknown.
    fn any_is(self, wanted: bool, operands: &[Node]) -> Result<bool> {
        let mut unknown = Vec::new();
        for operand in operands {
            match self.is_true(operand) {
                Ok(value) if value == wanted => return Ok(true),
                Ok(_) => {}
                Err(problem) if problem.missing.is_some() => unknown.push(problem),
                Err(problem) => return Err(problem),
            }
        }
        combine(unknown).map(|()| false)
    }

    /// Joins evaluated items. If one is unknown, the text before it becomes part of the result's known prefix.
    fn join(self, separator: &str, items: &Node) -> Result<Node> {
        let (mut joined, mut prefix) = (String::new(), None);
        for (index, item) in items.list()?.iter().enumerate() {
            joined += if index > 0 { separator } else { "" };
            let text = match &item.value {
                Value::Unknown(problem) if let Some(missing) = &problem.missing => {
                    prefix.get_or_insert_with(|| format!("{joined}{}", missing.prefix));
                    missing.pattern.as_str()
                }
                // Another part is already unknown, so the result is too.
                _ if prefix.is_some() => item.text().unwrap_or_default(),
                _ => item.text()?,
            };
            self.charge(&items.at, separator.len() + text.len())?;
            joined += text;
        }
        let name = items.first_unstated();
        let Err(mut problem) = items.require_known() else {
            return Ok(Node { derived_from: name.map(Into::into), ..items.at.text(joined) });
        };
        let mut later = Needs::default();
        for (reference, _) in joined.split("{{resolve:").skip(1).filter_map(|rest| rest.rsplit_once("}}")) {
            if self.supplied(reference).is_none() {
                later.add(&items.at.missing(reference, DYNAMIC_REFERENCE, String::new()));
            }
        }
        if let Some(missing) = &mut problem.missing {
            missing.name = name.unwrap_or_default().to_owned();
            (missing.prefix, missing.pattern) = (prefix.unwrap_or_default(), joined);
        }
        Err(problem.needing(later.conditional()))
    }

    fn substitute(self, template: &Node, variables: &Map) -> Result<Node> {
        let (at, mut rest, mut parts) = (&template.at, template.text()?, Vec::new());
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or_else(|| at.problem("a `${` has no `}`"))?;
            parts.push(at.text(before));
            parts.push(match (name.strip_prefix('!'), variables.get(name.trim())) {
                (Some(literal), _) => at.text(format!("${{{literal}}}")),
                (None, Some(variable)) => self.evaluate(variable)?,
                (None, None) => self.evaluate(&at.map([("Ref", at.text(name.trim()))]))?,
            });
            rest = after;
        }
        parts.push(at.text(rest));
        parts.retain(|part| !part.is_null());
        self.join("", &at.node(Value::List(parts)))
    }

    /// Replaces each `{{resolve:...}}` in a text with its value.
    fn resolve_dynamic_references(self, node: Node) -> Result<Node> {
        let Value::Text(text) = &node.value else {
            return Ok(node);
        };
        let (at, mut parts, mut rest) = (&node.at, Vec::new(), text.as_str());
        while let Some((before, after)) = rest.split_once("{{resolve:")
            && let Some((name, after)) = after.split_once("}}")
        {
            let missing = || at.node(Value::Unknown(at.missing(name, DYNAMIC_REFERENCE, String::new()).into()));
            let value = self.dynamic_reference(name, at)?.unwrap_or_else(missing);
            self.charge(at, VALUE_BYTES + value.text().map_or_else(|problem| problem.bytes(), str::len))?;
            parts.extend([node.with_text(before), value]);
            rest = after;
        }
        if parts.is_empty() {
            return Ok(node);
        }
        parts.push(at.text(rest));
        self.join("", &at.node(Value::List(parts)))
    }
}

/// Adds the need for an import to the problem that its name is unknown.
fn unnamed_import(problem: Problem) -> Problem {
    let mut needs = Needs::default();
    if let Some(missing) = &problem.missing {
        needs.add(&problem.at.missing(
            &missing.pattern,
            "is an import, which a loaded stack may export",
            String::new(),
        ));
    }
    problem.needing(needs.conditional())
}
