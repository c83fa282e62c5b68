//! The values of a template, each with its file and line, and the errors that point to them.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

pub(super) type Result<T, E = Problem> = std::result::Result<T, E>;
pub(super) type Map = BTreeMap<String, Node>;

/// A line of a template.
#[derive(Debug, Clone)]
pub(in crate::seed) struct Position {
    pub(in crate::seed) file: Arc<Path>,
    pub(in crate::seed) line: u64,
}

/// The reason why a template cannot be loaded, or why one of its values is unknown.
#[derive(Debug, Clone)]
pub(in crate::seed) struct Problem {
    pub(in crate::seed) at: Position,
    pub(in crate::seed) text: String,
    /// Set if the template is valid, but Keyrum does not know a value.
    pub(super) missing: Option<Missing>,
}

/// A value that only a deployment would know.
#[derive(Debug, Clone)]
pub(super) struct Missing {
    /// The name under which `--seed-parameter` supplies the value.
    pub(super) name: String,
    /// The known start of the value, such as `arn:aws:s3:`.
    pub(super) prefix: String,
}

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) at: Position,
    pub(super) value: Value,
}

#[derive(Debug, Clone)]
pub(super) enum Value {
    /// An empty value, or `AWS::NoValue`.
    Null,
    /// Any scalar. CloudFormation also converts numbers and booleans to text.
    Text(String),
    List(Vec<Node>),
    Map(Map),
    /// The result of a function that needs a missing value. It becomes an error only if it is read.
    Unknown(Box<Problem>),
}

impl Position {
    pub(super) fn problem(&self, text: impl Into<String>) -> Problem {
        let (at, text, missing) = (self.clone(), text.into(), None);
        Problem { at, text, missing }
    }

    /// Returns the problem of a value that the user can supply as `name`.
    pub(super) fn missing(&self, name: &str, reason: &str, prefix: String) -> Problem {
        let text = format!("{name} {reason}; supply it with --seed-parameter '{name}=VALUE'");
        let name = name.to_owned();
        Problem {
            missing: Some(Missing { name, prefix }),
            ..self.problem(text)
        }
    }

    pub(super) fn node(&self, value: Value) -> Node {
        let at = self.clone();
        Node { at, value }
    }

    pub(super) fn text(&self, text: impl Into<String>) -> Node {
        self.node(Value::Text(text.into()))
    }

    pub(super) fn map<const N: usize>(&self, fields: [(&str, Node); N]) -> Node {
        let fields = fields.map(|(name, value)| (name.to_owned(), value));
        self.node(Value::Map(fields.into()))
    }
}

impl Node {
    /// Returns the error for a value of another type.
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

    pub(super) fn parse<T: FromStr>(&self, expected: &str) -> Result<T> {
        self.text()?.parse().map_err(|_| self.expected(expected))
    }

    pub(super) fn list(&self) -> Result<&[Node]> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ => Err(self.expected("a list")),
        }
    }

    /// Returns the items of a list, or else the value as the only item.
    pub(super) fn one_or_many(&self) -> &[Node] {
        self.list().unwrap_or(std::slice::from_ref(self))
    }

    pub(super) fn map(&self) -> Result<&Map> {
        static EMPTY: Map = Map::new();
        match &self.value {
            Value::Map(fields) => Ok(fields),
            Value::Null => Ok(&EMPTY),
            _ => Err(self.expected("a mapping")),
        }
    }

    /// Returns a field of a mapping, unless it is absent or empty.
    pub(super) fn get(&self, name: &str) -> Result<Option<&Node>> {
        Ok(self.map()?.get(name).filter(|field| !field.is_null()))
    }

    pub(super) fn require(&self, name: &str) -> Result<&Node> {
        self.get(name)?
            .ok_or_else(|| self.at.problem(format!("`{name}` is missing")))
    }

    pub(super) fn text_of(&self, name: &str) -> Result<Option<&str>> {
        self.get(name)?.map(Node::text).transpose()
    }

    pub(super) fn items_of(&self, name: &str) -> Result<&[Node]> {
        self.get(name)?.map_or(Ok(&[]), Node::list)
    }

    pub(super) fn entries_of(
        &self,
        name: &str,
    ) -> Result<impl Iterator<Item = (&String, &Node)> + use<'_>> {
        Ok(self
            .get(name)?
            .map(Node::map)
            .transpose()?
            .into_iter()
            .flatten())
    }

    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>> {
        self.get(name)?
            .map(|field| field.parse("true or false"))
            .transpose()
    }

    /// Returns the value at the end of a path of mappings, if there is one.
    pub(super) fn find(&self, path: &[&str]) -> Option<&Node> {
        path.iter()
            .try_fold(self, |node, name| node.get(name).ok()?)
    }

    /// Rejects a mapping that has other fields than `known`, which are separated by spaces.
    pub(super) fn check_fields(&self, known: &str) -> Result<()> {
        match self.map()?.iter().find(|(name, _)| !is_listed(known, name)) {
            None => Ok(()),
            Some((name, field)) => {
                let known = known.replace(' ', ", ");
                Err(field
                    .at
                    .problem(format!("`{name}` is unknown here; expected one of {known}")))
            }
        }
    }

    /// Returns the first unknown value at any depth.
    pub(super) fn first_unknown(&self) -> Option<&Problem> {
        match &self.value {
            Value::Null | Value::Text(_) => None,
            Value::List(items) => items.iter().find_map(Node::first_unknown),
            Value::Map(fields) => fields.values().find_map(Node::first_unknown),
            Value::Unknown(problem) => Some(problem),
        }
    }
}

/// Returns whether `name` is one of the words of `list`.
pub(super) fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|word| word == name)
}
