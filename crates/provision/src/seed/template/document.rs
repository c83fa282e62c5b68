//! Parses a CloudFormation template in YAML or JSON into a tree of values, the [`Node`]s, each with its line.
//!
//! A short form becomes its long form: `!Ref Key` becomes `{Ref: Key}`, and `!GetAtt Key.Arn` becomes `{"Fn::GetAtt":
//! "Key.Arn"}`. Nothing is evaluated yet. `stacks` uses a [`Reader`] for every template, and for CDK's *manifests*,
//! which list stacks. `sources` asks [`is_template`] whether a *seed file*, a file of resources that Keyrum creates
//! when it starts, is a template or has another format.
//!
//! The YAML parser, which also reads JSON, yields *events*, such as "a mapping starts" and "a scalar". They are
//! unrelated to the glossary's events. An *anchor* (`&name`) labels a value, which `*name` repeats. That lets a small
//! file expand enormously, so sizes are limited. An *irregular form* is invalid YAML that AWS's tools accept, such as
//! the unquoted `-` in `!Join [-, [a, b]]`. `repairs` corrects those.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use keyrum_node::parse_errors;
use keyrum_types::text;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, ScanError};

use super::node::{Map, Node, Position, Result, Value};
use super::repairs;
use crate::seed::yaml::misread_line;

/// The largest file. CloudFormation accepts 1 MB, but CDK's manifests can be larger.
const FILE_BYTES_MAX: usize = 16 << 20;
/// The deepest nesting of lists and mappings.
const DEPTH_MAX: usize = 64;
/// The size to which a file's anchors may expand. A value counts as its text plus [`VALUE_BYTES`].
const EXPANDED_BYTES_MAX: usize = 64 << 20;
/// The size that is counted for each value, in addition to its text.
pub(super) const VALUE_BYTES: usize = 64;
/// The number of events in one file.
const EVENTS_MAX: usize = EXPANDED_BYTES_MAX / VALUE_BYTES;
/// The memory of a mapping's smallest allocation, beyond its values.
const MAPPING_BYTES: usize = 1024;
/// The memory that all files may take together.
const MEMORY_BYTES_MAX: usize = 512 << 20;
/// What each byte counts toward [`MEMORY_BYTES_MAX`] when a file is parsed again after a repair, which bounds the time.
const REPARSE_WEIGHT: usize = 8;

/// The number of irregular forms that are repaired in one file. Each repair parses the file again.
const REPAIRS_MAX: usize = 250;

/// Parses all files that one start of Keyrum loads, which share [`MEMORY_BYTES_MAX`].
#[derive(Default)]
pub(super) struct Reader {
    /// The memory that the files have taken so far.
    bytes: usize,
    /// The irregular forms that were accepted.
    pub(super) warnings: Vec<(Position, String)>,
}

/// Returns whether a text is a template, also if it has a syntax error.
pub(in crate::seed) fn is_template(text: &str) -> bool {
    const MARKERS: [&str; 2] = ["Resources", "AWSTemplateFormatVersion"];
    if !MARKERS.iter().any(|marker| text.contains(marker)) {
        return false;
    }

    // A marker must be at the top level. `AWS::` counts anywhere, because a syntax error ends the scan early.
    let mut has_marker = text.contains("AWS::");
    let mut depth = 0;
    let mut is_name = false;
    for (event, _) in Parser::new_from_str(text).map_while(|event| event.ok()) {
        // The names and values of the top-level mapping alternate.
        if depth == 1 && event.is_node() {
            is_name = !is_name;
        }
        match event {
            Event::MappingStart(..) | Event::SequenceStart(..) => depth += 1,
            Event::MappingEnd | Event::SequenceEnd => depth -= 1,
            // The seed formats other than templates have a top-level `keys` or `Keys`. Their files may contain a marker
            // in any field or description.
            Event::Scalar(name, ..) if depth == 1 && is_name && name.eq_ignore_ascii_case("keys") => {
                return false;
            }
            Event::Scalar(name, ..) if depth == 1 => has_marker |= MARKERS.contains(&&*name),
            _ => {}
        }
    }
    has_marker
}

/// Returns the text of a file. `named_at` is the line that refers to the file, for the error if it is unreadable.
pub(super) fn read(file: &Path, named_at: &Position) -> Result<String> {
    let mut bytes = Vec::new();
    let limit = FILE_BYTES_MAX as u64 + 1;
    std::fs::File::open(file)
        .and_then(|opened| opened.take(limit).read_to_end(&mut bytes))
        .map_err(|cause| named_at.problem(format!("cannot read {} ({cause})", file.display())))?;
    check_size(file, bytes.len())?;

    let text = text::decode(&bytes).map_err(|error| position(file, error.line).problem(error.problem))?;
    Ok(text.to_string())
}

/// Returns the position of a line in a file.
pub(in crate::seed) fn position(file: &Path, line: usize) -> Position {
    Position { file: file.into(), line: line as u64 }
}

fn check_size(file: &Path, bytes: usize) -> Result<()> {
    if bytes > FILE_BYTES_MAX {
        return Err(position(file, 1).problem("the file is larger than 16 MiB"));
    }
    Ok(())
}

/// Parses JSON that is given as text, in a template or in `--seed-parameter`. An error has the position `at`.
pub(super) fn parse_value(text: &str, at: &Position) -> Result<Node> {
    let mut reader = Reader::default();
    let node = reader.parse_leniently(&at.file, text).map_err(|problem| at.problem(problem.text))?;
    // CloudFormation passes such a text on unread, and the services are strict.
    if !reader.warnings.is_empty() {
        return Err(at.problem("this text is not valid JSON, or a name appears twice in one of its objects"));
    }
    Ok(node)
}

/// Returns the events of a document's values, up to one more than a file may have.
fn events<'t>(text: &'t str, start: &Position) -> Result<Vec<(Event<'t>, Position)>, ScanError> {
    let mut events = Vec::new();
    for event in Parser::new_from_str(text) {
        let (event, span) = event?;
        if event.is_node() || matches!(event, Event::MappingEnd | Event::SequenceEnd) {
            events.push((event, Position { line: span.start.line() as u64, ..start.clone() }));
        }
        if events.len() > EVENTS_MAX {
            break;
        }
    }
    Ok(events)
}

impl Reader {
    /// Counts `bytes` toward [`MEMORY_BYTES_MAX`].
    fn charge(&mut self, at: &Position, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > MEMORY_BYTES_MAX {
            return Err(at.problem("the templates and their nested stacks are too large together; load only the stacks that have keys or roles"));
        }
        Ok(())
    }

    /// Parses a file. Also warns about a character that YAML misreads, such as a curly quote.
    pub(super) fn parse(&mut self, file: &Path, text: &str) -> Result<Node> {
        let document = self.parse_leniently(file, text)?;
        if let Some((line, cause)) = misread_line(text) {
            self.warnings.push((position(file, line), cause.to_owned()));
        }
        Ok(document)
    }

    /// Parses a text, and repairs its irregular forms one at a time, each with a warning.
    fn parse_leniently(&mut self, file: &Path, text: &str) -> Result<Node> {
        let start = position(file, 1);
        check_size(file, text.len())?;
        self.charge(&start, text.len())?;

        let mut text = Cow::Borrowed(text);
        let warnings_max = self.warnings.len() + REPAIRS_MAX;
        loop {
            let error = match events(&text, &start) {
                Ok(events) => return self.build(&events, &start),
                Err(error) => error,
            };
            let line = error.marker().line();
            let at = position(file, line);

            if let Some((repaired, warning)) = repairs::repair(&text, &error, FILE_BYTES_MAX)
                && self.warnings.len() < warnings_max
                && self.charge(&at, repaired.len() * REPARSE_WEIGHT).is_ok()
            {
                text = Cow::Owned(repaired);
                self.warnings.push((at, warning.to_owned()));
            } else {
                return Err(at.problem(parse_errors::simplify_message(&error.info(), &text, line)));
            }
        }
    }

    /// Builds the tree of a file's only document.
    fn build(&mut self, events: &[(Event<'_>, Position)], start: &Position) -> Result<Node> {
        if events.len() > EVENTS_MAX {
            return Err(start.problem("the file has more than a million values"));
        }
        if events.is_empty() {
            return Err(start.problem("the file is empty"));
        }

        let anchors = events.iter().enumerate().filter_map(|(index, (event, _))| Some((event.anchor_id()?, index)));
        let mut builder = Builder { reader: self, events, anchors: anchors.collect(), bytes: 0 };
        let mut next = 0;
        let document = builder.build(&mut next, 0)?;

        // A trailing `---` only adds an empty scalar, so scalars after the document are ignored.
        match events[next..].iter().find(|(event, _)| event.scalar().is_none()) {
            Some((_, at)) => Err(at.problem("the file has several YAML documents; remove the `---` between them")),
            None => Ok(document),
        }
    }
}

/// Turns the events of one file into a tree.
struct Builder<'a> {
    reader: &'a mut Reader,
    events: &'a [(Event<'a>, Position)],
    /// The index of the first event of each anchored value, by the anchor's ID.
    anchors: BTreeMap<usize, usize>,
    /// The size of the values so far, which counts toward [`EXPANDED_BYTES_MAX`].
    bytes: usize,
}

impl Builder<'_> {
    /// Counts the value that starts with `event` toward the limits of this file and of all files.
    fn charge(&mut self, event: &Event<'_>, at: &Position) -> Result<()> {
        let bytes = VALUE_BYTES + event.scalar().map_or(0, |(text, _)| text.len());
        // A tag such as `!Ref` adds a mapping around its value.
        let mappings = usize::from(matches!(event, Event::MappingStart(..))) + usize::from(event.tag().is_some());
        self.reader.charge(at, bytes + mappings * MAPPING_BYTES)?;

        self.bytes += bytes;
        if self.bytes > EXPANDED_BYTES_MAX {
            return Err(at.problem(
                "the file is too large once its YAML anchors are expanded; avoid anchors that repeat other anchors",
            ));
        }
        Ok(())
    }

    /// Builds the value that starts at the event `next`, and advances `next` past it.
    fn build(&mut self, next: &mut usize, depth: usize) -> Result<Node> {
        let (event, at) = &self.events[*next];
        *next += 1;
        self.charge(event, at)?;
        if depth > DEPTH_MAX {
            return Err(at.problem("lists and mappings are nested too deeply"));
        }

        let value = match event {
            // `*name` builds the anchored value again, from its events.
            Event::Alias(id) => {
                let Some(mut anchored) = self.anchors.get(id).copied() else {
                    return Err(at.problem("this `*name` has no `&name` anchor before it"));
                };
                return self.build(&mut anchored, depth + 1);
            }
            Event::Scalar(text, ScalarStyle::Plain, _, None) => match &**text {
                "" | "~" | "null" | "Null" | "NULL" => Value::Null,
                // CloudFormation reads YAML 1.1.
                "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Value::Text("true".to_owned()),
                "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Value::Text("false".to_owned()),
                _ => Value::Text(text.to_string()),
            },
            Event::Scalar(text, ..) => Value::Text(text.to_string()),
            Event::SequenceStart(..) => Value::List(self.build_items(next, depth)?),
            _ => Value::Map(to_map(self.build_items(next, depth)?, &mut self.reader.warnings)?),
        };
        let node = at.node(value);

        // Expand a short form.
        Ok(match event.tag().filter(|tag| !tag.is_yaml_core_schema()).map(|tag| tag.suffix()) {
            None => node,
            Some(name @ ("Ref" | "Condition")) => at.map([(name, node)]),
            Some(name) => at.map([(&format!("Fn::{name}"), node)]),
        })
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
fn to_map(items: Vec<Node>, warnings: &mut Vec<(Position, String)>) -> Result<Map> {
    let mut fields = Map::new();
    let mut merged = Map::new();
    let mut items = items.into_iter();
    while let (Some(key), Some(field)) = (items.next(), items.next()) {
        let name = key.text()?;
        if name == "<<" {
            // Of several merged mappings, the first takes precedence.
            for source in field.one_or_many().iter().rev() {
                merged.extend(source.map()?.clone());
            }
        } else if let Some(earlier) = fields.insert(name.to_owned(), key.at.node(field.value)) {
            let warning = format!(
                "`{name}` appears twice in one mapping, so its value on line {} is ignored; remove one",
                earlier.at.line
            );
            warnings.push((key.at.clone(), warning));
        }
    }

    // The mapping's own fields replace the merged ones.
    merged.append(&mut fields);
    Ok(merged)
}
