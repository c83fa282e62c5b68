//! Defines the parsed form of a CloudFormation template: a tree of values, each with its file and line.
//!
//! Some values are *missing*: the template is valid, but only a deployment to AWS would know them. For example, let
//! `Name` be a parameter without a default. Then `!Sub 'arn:aws:s3:::${Name}/*'` evaluates to [`Value::Unknown`], which
//! holds the problem "the user must supply `Name`". The loader reports it only if it reads the value, as with
//! [`TemplateNode::text`], so a missing value that Keyrum never uses does no harm.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use crate::position::Position;

/// A result whose error points to a line of a template.
pub(super) type Result<T, E = Problem> = std::result::Result<T, E>;
/// The fields of a mapping, by name.
pub(super) type Map = BTreeMap<String, TemplateNode>;

/// The reason why a template cannot be loaded, or why one of its values is unknown.
#[derive(Debug, Clone)]
pub(crate) struct Problem {
    pub(crate) at: Position,
    pub(crate) text: String,
    /// Whether the text ends with a flag that solves the problem, so that the template needs no change.
    pub(crate) suggests_flag: bool,
    /// Set if the template is valid, but Keyrum does not know a value.
    pub(super) missing: Option<Box<Missing>>,
}

/// What is known about a value with missing parts. The examples are for `!Sub 'arn:aws:s3:::${Name}/*'`.
#[derive(Debug, Clone)]
pub(super) struct Missing {
    /// The name of the first part that is missing or derived (see [`TemplateNode::derived_from`]): `Name`. Where the
    /// value cannot affect access, as in a policy statement about S3, `arn:aws:placeholder:::Name` replaces it.
    pub(super) name: String,
    /// The known start of the value, which can show whose ARN it is: `arn:aws:s3:::`.
    pub(super) prefix: String,
    /// The value with `${...}` for each missing part: `arn:aws:s3:::${Name}/*`.
    pub(super) pattern: String,
    /// The values that the user must supply to make this one known.
    pub(super) needs: Needs,
}

/// A value that the user must supply.
#[derive(Debug, Clone)]
pub(super) struct Need {
    pub(super) at: Position,
    /// The name under which `--seed-parameter` supplies the value.
    pub(super) name: String,
    /// Why the value is unknown, as the rest of a sentence that starts with the name, such as "is not exported by ...".
    pub(super) reason: String,
    /// Whether the value may turn out to be unnecessary. For example, if a resource's `Condition` is unknown, the
    /// resource may not exist, and so its properties may never be read.
    pub(super) is_conditional: bool,
}

/// The values that the user must supply, by file and name. They are collected so that one error can list them all.
#[derive(Debug, Clone, Default)]
pub(super) struct Needs(BTreeMap<(Arc<Path>, String), Need>);

impl Needs {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Need> {
        self.0.values()
    }

    /// Adds the needs of a problem, if it is about a missing value.
    pub(super) fn add(&mut self, problem: &Problem) {
        if let Some(missing) = &problem.missing {
            self.extend(missing.needs.clone());
        }
    }

    /// Adds other needs. A need that both have stays conditional only if it is conditional in both.
    pub(super) fn extend(&mut self, other: Self) {
        for (key, need) in other.0 {
            let is_conditional = need.is_conditional;
            self.0.entry(key).or_insert(need).is_conditional &= is_conditional;
        }
    }

    /// Marks all needs as conditional.
    pub(super) fn conditional(mut self) -> Self {
        self.0.values_mut().for_each(|need| need.is_conditional = true);
        self
    }
}

impl Problem {
    /// Adds further needs to the problem of a missing value. Returns any other problem unchanged.
    pub(super) fn with_needs(mut self, needs: Needs) -> Self {
        if let Some(missing) = &mut self.missing {
            missing.needs.extend(needs);
        }
        self
    }

    /// Sets the known start of a missing value. Returns any other problem unchanged.
    pub(super) fn with_prefix(mut self, prefix: String) -> Self {
        if let Some(missing) = &mut self.missing {
            missing.prefix = prefix;
        }
        self
    }

    /// Estimates the problem's memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let need_bytes = |need: &Need| size_of::<Need>() + need.name.len() + need.reason.len();
        let Some(missing) = &self.missing else {
            return self.text.len();
        };
        self.text.len() + missing.pattern.len() + missing.needs.iter().map(need_bytes).sum::<usize>()
    }
}

/// A value of a template, with its line.
#[derive(Debug, Clone)]
pub(super) struct TemplateNode {
    pub(super) at: Position,
    pub(super) value: Value,
    /// The name of this text's first *derived* part, if any, such as `Queue.Arn`. Keyrum creates only KMS and IAM
    /// resources, but computes (derives) some values of the others, such as a queue's ARN.
    pub(super) derived_from: Option<Arc<str>>,
}

/// The contents of a [`TemplateNode`].
#[derive(Debug, Clone)]
pub(super) enum Value {
    /// An empty value, or `AWS::NoValue`.
    Null,
    /// Any scalar. CloudFormation also converts numbers and booleans to text.
    Text(String),
    List(Vec<TemplateNode>),
    Map(Map),
    /// The result of a function, such as `!Sub`, that needs a missing value. Reading it returns this problem.
    Unknown(Box<Problem>),
}

impl Position {
    /// Returns an error at this line.
    pub(super) fn problem(&self, text: impl Into<String>) -> Problem {
        Problem { at: self.clone(), text: text.into(), suggests_flag: false, missing: None }
    }

    /// Returns the problem of a value that the user can supply as `name`.
    pub(super) fn missing(&self, name: &str, reason: &str) -> Problem {
        let need = Need { at: self.clone(), name: name.to_owned(), reason: reason.to_owned(), is_conditional: false };
        let needs = Needs([((self.file.clone(), name.to_owned()), need)].into());
        let missing = Missing { name: name.to_owned(), prefix: String::new(), pattern: format!("${{{name}}}"), needs };

        let text = format!("{name} {reason}; supply it with --seed-parameter '{name}=VALUE'");
        Problem { missing: Some(Box::new(missing)), ..self.problem(text) }
    }

    /// Returns a value at this line.
    pub(super) fn node(&self, value: Value) -> TemplateNode {
        TemplateNode { at: self.clone(), value, derived_from: None }
    }

    /// Returns a text at this line.
    pub(super) fn text(&self, text: impl Into<String>) -> TemplateNode {
        self.node(Value::Text(text.into()))
    }

    /// Returns a mapping at this line.
    pub(super) fn map<const N: usize>(&self, fields: [(&str, TemplateNode); N]) -> TemplateNode {
        let fields = fields.map(|(name, value)| (name.to_owned(), value));
        self.node(Value::Map(fields.into()))
    }
}

impl TemplateNode {
    /// Returns the error for a value that is not what `expected` describes, such as "a list". For an unknown value,
    /// returns the reason why it is unknown instead.
    pub(super) fn expected(&self, expected: &str) -> Problem {
        match &self.value {
            Value::Unknown(problem) => (**problem).clone(),
            _ => self.at.problem(format!("expected {expected}")),
        }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub(super) fn text(&self) -> Result<&str> {
        match &self.value {
            Value::Text(text) => Ok(text),
            _ => Err(self.expected("text")),
        }
    }

    /// Parses a text. `expected` describes a valid one, for the error.
    pub(super) fn parse<T: FromStr>(&self, expected: &str) -> Result<T> {
        self.text()?.parse().map_err(|_| self.expected(expected))
    }

    pub(super) fn list(&self) -> Result<&[TemplateNode]> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ => Err(self.expected("a list")),
        }
    }

    /// Returns the items of a list. Any other value, even an unknown one, is returned as the only item.
    pub(super) fn one_or_many(&self) -> &[TemplateNode] {
        self.list().unwrap_or(std::slice::from_ref(self))
    }

    /// Returns the fields of a mapping. An empty value counts as a mapping without fields.
    pub(super) fn map(&self) -> Result<&Map> {
        static EMPTY: Map = Map::new();
        match &self.value {
            Value::Map(fields) => Ok(fields),
            Value::Null => Ok(&EMPTY),
            _ => Err(self.expected("a mapping")),
        }
    }

    /// Returns a field of a mapping, unless it is absent or [`Value::Null`].
    pub(super) fn get(&self, name: &str) -> Result<Option<&TemplateNode>> {
        Ok(self.map()?.get(name).filter(|field| !field.is_null()))
    }

    /// Returns a field that must be present. The error's "missing" means absent from the mapping, not unknown.
    pub(super) fn require(&self, name: &str) -> Result<&TemplateNode> {
        self.get(name)?.ok_or_else(|| self.at.problem(format!("`{name}` is missing")))
    }

    /// Returns the text of an optional field.
    pub(super) fn text_of(&self, name: &str) -> Result<Option<&str>> {
        self.get(name)?.map(TemplateNode::text).transpose()
    }

    /// Returns the items of an optional field that is a list.
    pub(super) fn items_of(&self, name: &str) -> Result<&[TemplateNode]> {
        self.get(name)?.map_or(Ok(&[]), TemplateNode::list)
    }

    /// Returns the items of an optional field that is a list or a single value.
    pub(super) fn one_or_many_of(&self, name: &str) -> &[TemplateNode] {
        self.find(&[name]).map_or(&[], TemplateNode::one_or_many)
    }

    /// Returns the names and values of an optional field that is a mapping.
    pub(super) fn entries_of(&self, name: &str) -> Result<impl Iterator<Item = (&String, &TemplateNode)> + use<'_>> {
        Ok(self.get(name)?.map(TemplateNode::map).transpose()?.into_iter().flatten())
    }

    /// Parses `true` or `false`, in any case, as CloudFormation does.
    pub(super) fn boolean(&self) -> Result<bool> {
        self.text()?.to_ascii_lowercase().parse().map_err(|_| self.expected("true or false"))
    }

    /// Returns an optional field that is a Boolean.
    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>> {
        self.get(name)?.map(TemplateNode::boolean).transpose()
    }

    /// Follows field names through nested mappings. Unlike `get`, treats a value that is no mapping as having no
    /// fields.
    pub(super) fn find(&self, path: &[&str]) -> Option<&TemplateNode> {
        path.iter().try_fold(self, |node, name| node.get(name).ok()?)
    }

    /// Rejects a mapping that has other fields than `known`.
    pub(super) fn check_fields(&self, known: &[&str]) -> Result<()> {
        match self.map()?.iter().find(|(name, _)| !known.contains(&name.as_str())) {
            None => Ok(()),
            Some((name, field)) => Err(field.unknown_field(name, known)),
        }
    }

    /// Returns the error for the unexpected field `name`, whose value is `self`.
    pub(super) fn unknown_field(&self, name: &str, known: &[&str]) -> Problem {
        let known = known.join(", ");
        self.at.problem(format!("`{name}` is unknown here; expected one of {known}"))
    }

    /// Returns the items of a list, or the values of a mapping.
    pub(super) fn children(&self) -> impl Iterator<Item = &TemplateNode> {
        let (items, fields) = match &self.value {
            Value::List(items) => (&items[..], None),
            Value::Map(fields) => (&[][..], Some(fields)),
            _ => (&[][..], None),
        };
        items.iter().chain(fields.into_iter().flat_map(Map::values))
    }

    /// Returns another text at this value's line, which counts as derived if this value does.
    pub(super) fn with_text(&self, text: impl Into<String>) -> TemplateNode {
        TemplateNode { derived_from: self.derived_from.clone(), ..self.at.text(text) }
    }

    /// Returns the name of the first missing or derived value at any depth.
    pub(super) fn first_missing_or_derived(&self) -> Option<&str> {
        match &self.value {
            Value::Unknown(problem) => problem.missing.as_ref().map(|missing| missing.name.as_str()),
            _ => self
                .derived_from
                .as_deref()
                .or_else(|| self.children().find_map(TemplateNode::first_missing_or_derived)),
        }
    }

    /// Fails if any part of this value is unknown. The error has the needs of all such parts.
    pub(super) fn require_known(&self) -> Result<()> {
        match &self.value {
            Value::Unknown(problem) => Err((**problem).clone()),
            _ => fail_if_any(self.children().filter_map(|child| child.require_known().err())),
        }
    }
}

/// Fails with the first of `problems`, if there is one. If it is about a missing value, it gains the others' needs.
pub(super) fn fail_if_any(problems: impl IntoIterator<Item = Problem>) -> Result<()> {
    let merge = |first: Problem, next: Problem| match next.missing {
        Some(missing) => first.with_needs(missing.needs),
        None => first,
    };
    problems.into_iter().reduce(merge).map_or(Ok(()), Err)
}
