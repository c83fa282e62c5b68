//! Parses a template in YAML or JSON. A short form such as `!Ref X` becomes its long form, `{Ref: X}`.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use keyrum_node::parse_errors;
use keyrum_types::text;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

use super::node::{Map, Node, Position, Result, Value};

/// The largest file. CloudFormation accepts 1 MB, but CDK's manifests can be larger.
const FILE_BYTES_MAX: usize = 16 << 20;
/// The deepest nesting of lists and mappings.
const DEPTH_MAX: usize = 64;
/// The size to which a file's anchors may expand. A value counts as its text plus [`VALUE_BYTES`].
const EXPANDED_BYTES_MAX: usize = 64 << 20;
pub(super) const VALUE_BYTES: usize = 64;

/// Returns whether a text is a template, also if it has a syntax error.
pub(in crate::seed) fn is_template(text: &str) -> bool {
    const MARKERS: [&str; 2] = ["Resources", "AWSTemplateFormatVersion"];
    if !MARKERS.iter().any(|marker| text.contains(marker)) {
        return false;
    }
    let (mut depth, mut has_marker) = (0, text.contains("AWS::"));
    for (event, _) in Parser::new_from_str(text).map_while(|event| event.ok()) {
        match event {
            Event::MappingStart(..) | Event::SequenceStart(..) => depth += 1,
            Event::MappingEnd | Event::SequenceEnd => depth -= 1,
            // A local-kms file may have any other fields, and a description any text.
            Event::Scalar(name, ..) if depth == 1 && name.eq_ignore_ascii_case("keys") => {
                return false;
            }
            Event::Scalar(name, ..) if depth == 1 => has_marker |= MARKERS.contains(&&*name),
            _ => {}
        }
    }
    has_marker
}

/// Reads and parses a file that is named at `named_at`.
pub(super) fn read(file: &Path, named_at: &Position) -> Result<Node> {
    let mut bytes = Vec::new();
    let limit = FILE_BYTES_MAX as u64 + 1;
    let read =
        std::fs::File::open(file).and_then(|opened| opened.take(limit).read_to_end(&mut bytes));
    read.map_err(|cause| named_at.problem(format!("cannot read {} ({cause})", file.display())))?;
    check_size(file, bytes.len())?;
    let text =
        text::decode(&bytes).map_err(|error| position(file, error.line).problem(error.problem))?;
    parse(file, &text)
}

pub(super) fn position(file: &Path, line: usize) -> Position {
    Position {
        file: file.into(),
        line: line as u64,
    }
}

fn check_size(file: &Path, bytes: usize) -> Result<()> {
    if bytes > FILE_BYTES_MAX {
        return Err(position(file, 1).problem("the file is larger than 16 MiB"));
    }
    Ok(())
}

/// Parses JSON that is a template's text value or an override. An error has the position `at`.
pub(super) fn parse_value(text: &str, at: &Position) -> Result<Node> {
    parse(&at.file, text).map_err(|problem| at.problem(problem.text))
}

pub(super) fn parse(file: &Path, text: &str) -> Result<Node> {
    check_size(file, text.len())?;
    let start = position(file, 1);
    let (mut events, mut anchors) = (Vec::new(), BTreeMap::new());
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| {
            let line = error.marker().line();
            position(file, line).problem(parse_errors::simplify_message(&error.info(), text, line))
        })?;
        anchors.extend(event.anchor_id().map(|id| (id, events.len())));
        if event.is_node() || matches!(event, Event::MappingEnd | Event::SequenceEnd) {
            events.push((
                event,
                Position {
                    line: span.start.line() as u64,
                    ..start.clone()
                },
            ));
        }
        if events.len() > EXPANDED_BYTES_MAX / VALUE_BYTES {
            return Err(start.problem("the file has more than a million values"));
        }
    }
    if events.is_empty() {
        return Err(start.problem("the file is empty"));
    }
    let (mut builder, mut next) = (
        Builder {
            events: &events,
            anchors,
            bytes: 0,
        },
        0,
    );
    let document = builder.build(&mut next, 0)?;
    match events[next..]
        .iter()
        .find(|(event, _)| event.scalar().is_none())
    {
        Some((_, at)) => {
            Err(at.problem("the file has several YAML documents; remove the `---` between them"))
        }
        None => Ok(document),
    }
}

struct Builder<'a> {
    events: &'a [(Event<'a>, Position)],
    /// The index of the first event of each anchored value.
    anchors: BTreeMap<usize, usize>,
    bytes: usize,
}

impl Builder<'_> {
    /// Builds the value that starts at the event `next`, and advances `next` past it.
    fn build(&mut self, next: &mut usize, depth: usize) -> Result<Node> {
        let (event, at) = &self.events[*next];
        *next += 1;
        self.bytes += VALUE_BYTES + event.scalar().map_or(0, |(text, _)| text.len());
        if self.bytes > EXPANDED_BYTES_MAX {
            return Err(at.problem("the file is too large once its YAML anchors are expanded; avoid anchors that repeat other anchors"));
        }
        if depth > DEPTH_MAX {
            return Err(at.problem("lists and mappings are nested too deeply"));
        }
        let value = match event {
            Event::Alias(id) => {
                let anchor = self.anchors.get(id).copied();
                let mut anchor = anchor
                    .ok_or_else(|| at.problem("this `*name` has no `&name` anchor before it"))?;
                return self.build(&mut anchor, depth + 1);
            }
            Event::Scalar(text, ScalarStyle::Plain, _, None) => match &**text {
                "" | "~" | "null" | "Null" | "NULL" => Value::Null,
                // CloudFormation reads YAML 1.1.
                "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => {
                    Value::Text("true".to_owned())
                }
                "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => {
                    Value::Text("false".to_owned())
                }
                _ => Value::Text(text.to_string()),
            },
            Event::Scalar(text, ..) => Value::Text(text.to_string()),
            Event::SequenceStart(..) => Value::List(self.build_items(next, depth)?),
            _ => Value::Map(to_map(self.build_items(next, depth)?)?),
        };
        let node = at.node(value);
        Ok(
            match event
                .tag()
                .filter(|tag| !tag.is_yaml_core_schema())
                .map(|tag| tag.suffix())
            {
                None => node,
                Some(name @ ("Ref" | "Condition")) => at.map([(name, node)]),
                Some(name) => at.map([(&format!("Fn::{name}"), node)]),
            },
        )
    }

    /// Builds the items of a list, or the alternating names and values of a mapping.
    fn build_items(&mut self, next: &mut usize, depth: usize) -> Result<Vec<Node>> {
        let mut items = Vec::new();
        while !matches!(self.events[*next].0, Event::MappingEnd | Event::SequenceEnd) {
            items.push(self.build(next, depth + 1)?);
        }
        *next += 1;
        Ok(items)
    }
}

/// Pairs names with values, and applies merge keys (`<<`). Each value gets the line of its name.
fn to_map(items: Vec<Node>) -> Result<Map> {
    let (mut fields, mut merged, mut items) = (Map::new(), Map::new(), items.into_iter());
    while let (Some(key), Some(field)) = (items.next(), items.next()) {
        let name = key.text()?;
        if name == "<<" {
            for source in field.one_or_many().iter().rev() {
                merged.extend(source.map()?.clone());
            }
        } else if fields
            .insert(name.to_owned(), key.at.node(field.value))
            .is_some()
        {
            return Err(key
                .at
                .problem(format!("`{name}` appears twice in one mapping")));
        }
    }
    merged.append(&mut fields);
    Ok(merged)
}
