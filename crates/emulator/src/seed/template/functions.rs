//! Evaluates conditions and intrinsic functions.
//!
//! Evaluation is lazy: only the resources that Keyrum loads are evaluated, so stacks need no order. A function that
//! needs a missing value returns [`Value::Unknown`]. Source: AWS CloudFormation Template Reference, "Intrinsic functions".

use std::cell::Cell;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::document::VALUE_BYTES;
use super::node::{Map, Node, Position, Result, Value};
use super::overrides::Overrides;
use super::policy::to_json;
use super::stacks::Stack;

/// How deeply values and references may nest, which also ends a circular reference.
const DEPTH_MAX: usize = 50;
/// The size of all intermediate results together, counted as for a file's anchors.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// The stacks and overrides, and the work that their evaluation has taken.
pub(super) struct Evaluator<'a> {
    pub(super) stacks: &'a [Stack],
    pub(super) overrides: &'a Overrides<'a>,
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
        Self {
            stacks,
            overrides,
            depth: Cell::new(0),
            bytes: Cell::new(0),
        }
    }

    pub(super) fn scope(&'a self, stack: usize) -> Scope<'a> {
        Scope {
            evaluator: self,
            stack: &self.stacks[stack],
        }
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
            return Err(at.problem("the template is too large once its functions are evaluated; avoid values that repeat other values"));
        }
        Ok(())
    }

    /// Evaluates every function in a value, and removes the items and fields that are `AWS::NoValue`.
    pub(super) fn evaluate(self, node: &Node) -> Result<Node> {
        let depth = self.evaluator.depth.get();
        if depth > DEPTH_MAX {
            return Err(node
                .at
                .problem("this value refers to itself, or is nested too deeply"));
        }
        self.evaluator.depth.set(depth + 1);
        let result = self
            .evaluate_value(node)
            .and_then(|result| self.resolve_dynamic_references(result));
        self.evaluator.depth.set(depth);
        let result = match result {
            Err(problem) if problem.missing.is_some() => {
                node.at.node(Value::Unknown(problem.into()))
            }
            result => result?,
        };
        let bytes = match &result.value {
            Value::Text(text) => text.len(),
            Value::List(items) => items.len() * VALUE_BYTES,
            Value::Unknown(problem) => problem.text.len(),
            Value::Null | Value::Map(_) => 0,
        };
        self.charge(&node.at, VALUE_BYTES + bytes)?;
        Ok(result)
    }

    pub(super) fn text(self, node: &Node) -> Result<String> {
        self.evaluate(node)?.text().map(str::to_owned)
    }

    fn evaluate_value(self, node: &Node) -> Result<Node> {
        let value = match &node.value {
            Value::List(items) => {
                let mut items = items
                    .iter()
                    .map(|item| self.evaluate(item))
                    .collect::<Result<Vec<_>>>()?;
                items.retain(|item| !item.is_null());
                Value::List(items)
            }
            Value::Map(fields) => {
                let is_function = |(name, argument): &(&String, &Node)| {
                    let is_condition =
                        *name == "Condition" && fields.len() == 1 && argument.text().is_ok();
                    name.starts_with("Fn::")
                        || (*name == "Ref" && fields.len() == 1)
                        || is_condition
                };
                if let Some((name, argument)) = fields.iter().find(is_function) {
                    if fields.len() > 1 {
                        return Err(argument.at.problem(format!(
                            "Keyrum cannot evaluate {name} next to other fields"
                        )));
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
            ("Fn::ImportValue", [name]) => self.import(&self.text(name)?, at),
            ("Fn::GetStackOutput", [fields]) => self.stack_output(&self.evaluate(fields)?),
            ("Condition", [name]) => self.condition(name).map(truth),
            ("Fn::If", [name, then, otherwise]) => self.evaluate(if self.condition(name)? { then } else { otherwise }),
            ("Fn::Equals", [one, other]) => Ok(truth(to_json(&self.evaluate(one)?)? == to_json(&self.evaluate(other)?)?)),
            ("Fn::Not", [operand]) => Ok(truth(!self.is_true(operand)?)),
            ("Fn::Or", operands) => self.any_is(true, operands).map(truth),
            ("Fn::And", operands) => self.any_is(false, operands).map(|any| truth(!any)),
            ("Fn::Sub", [text]) => self.substitute(text, &Map::new()),
            ("Fn::Sub", [text, variables]) => self.substitute(text, variables.map()?),
            ("Fn::Join", [separator, items]) => self.join(&self.text(separator)?, &self.evaluate(items)?),
            ("Fn::Split", [separator, text]) => {
                let (separator, text) = (self.text(separator)?, self.text(text)?);
                self.charge(at, text.matches(&separator).count() * VALUE_BYTES)?;
                Ok(at.node(Value::List(text.split(&separator).map(|part| at.text(part)).collect())))
            }
            ("Fn::Select", [index, items]) => {
                let (index, items) = (self.evaluate(index)?, self.evaluate(items)?);
                let item = items.list()?.get(index.parse::<usize>("an index")?).cloned();
                item.ok_or_else(|| at.problem("the index of Fn::Select is beyond its list"))
            }
            ("Fn::FindInMap", [map, first, second, options @ ..]) => {
                let (map, first, second) = (self.text(map)?, self.text(first)?, self.text(second)?);
                let found = self.stack.template.find(&["Mappings", &map, &first, &second]);
                let found = found.or_else(|| options.first()?.find(&["DefaultValue"]));
                self.evaluate(found.ok_or_else(|| at.problem(format!("the mapping {map} has no value for {first} and {second}")))?)
            }
            ("Fn::Base64", [text]) => Ok(at.text(STANDARD.encode(self.text(text)?))),
            ("Fn::Length", _) => Ok(at.text(self.evaluate(argument)?.list()?.len().to_string())),
            ("Fn::ToJsonString", _) => Ok(at.text(to_json(&self.evaluate(argument)?)?.to_string())),
            _ => Err(at.problem(format!("Keyrum cannot evaluate {name} with these arguments; correct it, or replace it with its result"))),
        }
    }

    /// Evaluates the condition with this name.
    pub(super) fn condition(self, name: &Node) -> Result<bool> {
        let text = name.text()?;
        let definition = self.stack.template.find(&["Conditions", text]);
        self.is_true(
            definition.ok_or_else(|| name.at.problem(format!("there is no condition {text}")))?,
        )
    }

    fn is_true(self, node: &Node) -> Result<bool> {
        self.evaluate(node)?.parse("a condition")
    }

    /// Returns whether an operand is `wanted`. If one is, the others may be unknown.
    fn any_is(self, wanted: bool, operands: &[Node]) -> Result<bool> {
        let mut result = Ok(false);
        for operand in operands {
            match self.is_true(operand) {
                Ok(value) if value == wanted => return Ok(true),
                Ok(_) => {}
                Err(problem) if problem.missing.is_some() => result = Err(problem),
                Err(problem) => return Err(problem),
            }
        }
        result
    }

    /// Joins evaluated items. If one is unknown, the text before it becomes part of the result's known prefix.
    fn join(self, separator: &str, items: &Node) -> Result<Node> {
        let mut joined = String::new();
        for (index, item) in items.list()?.iter().enumerate() {
            joined += if index > 0 { separator } else { "" };
            let text = item.text().map_err(|mut problem| {
                if let Some(missing) = &mut problem.missing {
                    missing.prefix.insert_str(0, &joined);
                }
                problem
            })?;
            self.charge(&items.at, separator.len() + text.len())?;
            joined += text;
        }
        Ok(items.at.text(joined))
    }

    fn substitute(self, template: &Node, variables: &Map) -> Result<Node> {
        let (at, mut rest, mut parts) = (&template.at, template.text()?, Vec::new());
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after
                .split_once('}')
                .ok_or_else(|| at.problem("a `${` has no `}`"))?;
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

    /// Replaces each `{{resolve:...}}` in a text with its override.
    fn resolve_dynamic_references(self, node: Node) -> Result<Node> {
        let Value::Text(text) = &node.value else {
            return Ok(node);
        };
        let (mut resolved, mut rest) = (String::new(), text.as_str());
        while let Some((before, after)) = rest.split_once("{{resolve:")
            && let Some((name, after)) = after.split_once("}}")
        {
            resolved += before;
            let missing = || {
                node.at
                    .missing(name, "is a dynamic reference", resolved.clone())
            };
            let value = self.supplied(name).ok_or_else(missing)?;
            self.charge(&node.at, value.len())?;
            resolved += value;
            rest = after;
        }
        Ok(node.at.text(resolved + rest))
    }
}
