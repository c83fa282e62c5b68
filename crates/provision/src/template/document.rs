//! Parses a CloudFormation template in YAML or JSON into a tree of values, the [`TemplateNode`]s, each with its line.
//!
//! [`Reader::parse`] works in three steps, for both formats:
//!
//! 1. The YAML parser turns the text into *events*, such as "a mapping starts". These are not the glossary's events.
//! 2. If it fails on an *irregular form*, which is invalid YAML that AWS's tools accept, the text is repaired and
//!    parsed again. An example is the unquoted `-` in `!Join [-, [a, b]]`.
//! 3. [`Builder`] turns the events into the tree. Nothing is evaluated yet, but a function's short form becomes its
//!    long form: `!Ref Key` becomes `{Ref: Key}`, and `!GetAtt Key.Arn` becomes `{"Fn::GetAtt": "Key.Arn"}`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use keyrum_node::digests::{self, Digests};
use keyrum_node::parse_errors;
use keyrum_types::text;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, ScanError};

use super::node::{Map, Result, TemplateNode, Value};
use super::repairs;
use crate::position::Position;
use crate::yaml::misread_line;

/// The largest file. CloudFormation accepts 1 MB, but CDK's manifests, which list stacks and are parsed here too, can
/// be larger.
const FILE_BYTES_MAX: usize = 16 << 20;
/// The deepest nesting of lists and mappings.
const DEPTH_MAX: usize = 64;
/// The largest tree of one file, where a value counts as its text plus [`VALUE_BYTES`]. An *anchor* (`&name`) labels a
/// value that `*name` repeats, so a small file could otherwise expand enormously.
const EXPANDED_BYTES_MAX: usize = 64 << 20;
/// The size that is counted for each value, in addition to its text.
pub(super) const VALUE_BYTES: usize = 64;
/// The most events in one file.
const EVENTS_MAX: usize = EXPANDED_BYTES_MAX / VALUE_BYTES;
/// The memory that is counted for each mapping, in addition to its values. It stands for the smallest allocation.
const MAPPING_BYTES: usize = 1024;
/// The memory that all files may take together.
const MEMORY_BYTES_MAX: usize = 512 << 20;
/// What each byte counts toward [`MEMORY_BYTES_MAX`] when a file is parsed again after a repair. The memory limit thus
/// also bounds the time spent on repairs.
const REPARSE_WEIGHT: usize = 8;

/// The most irregular forms that are repaired in one file. Each repair parses the file again.
const REPAIRS_MAX: usize = 250;

/// Parses all files that one start of Keyrum loads, which share [`MEMORY_BYTES_MAX`].
#[derive(Default)]
pub(super) struct Reader {
    /// The memory that the files have taken so far.
    memory_bytes: usize,
    /// The flaws that were tolerated: irregular forms, repeated names, and characters that YAML misreads.
    pub(super) warnings: Vec<(Position, String)>,
}

/// Returns whether a file given with `--seed-file` is a template, rather than a list of keys in Keyrum's or local-kms's
/// format. A template with a syntax error counts too, so that the error is reported as a template's.
pub(crate) fn is_template(text: &str) -> bool {
    const MARKERS: [&str; 2] = ["Resources", "AWSTemplateFormatVersion"];
    if !MARKERS.iter().any(|marker| text.contains(marker)) {
        return false;
    }

    // Without a top-level `keys`, the text is a template if it has a marker at the top level, or `AWS::` anywhere. The
    // latter covers a syntax error that ends the scan before the marker.
    let mut looks_like_template = text.contains("AWS::");
    let mut depth = 0;
    let mut is_name = false;
    for (event, _) in Parser::new_from_str(text).map_while(|event| event.ok()) {
        // The names and values of the top-level mapping alternate. `is_node` holds for the first event of each.
        if depth == 1 && event.is_node() {
            is_name = !is_name;
        }
        match event {
            Event::MappingStart { .. } | Event::SequenceStart { .. } => depth += 1,
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => depth -= 1,
            // Only the other formats have a top-level `keys` or `Keys`. That overrides any marker, which their files
            // may contain in a field or description.
            Event::Scalar { value: name, .. } if depth == 1 && is_name && name.eq_ignore_ascii_case("keys") => {
                return false;
            }
            // A marker counts as a value too. Only `keys` must be a name.
            Event::Scalar { value: name, .. } if depth == 1 => looks_like_template |= MARKERS.contains(&&*name),
            _ => {}
        }
    }
    looks_like_template
}

/// Returns the text of a file. `named_at` is the line that refers to the file, for the error if it is unreadable.
pub(super) fn read(file: &Path, named_at: &Position, digests: &mut Digests) -> Result<String> {
    let mut bytes = Vec::new();
    // Read one byte too many, to detect a file that is too large.
    let limit = FILE_BYTES_MAX as u64 + 1;
    std::fs::File::open(file)
        .and_then(|opened| opened.take(limit).read_to_end(&mut bytes))
        .map_err(|cause| named_at.problem(format!("cannot read {} ({cause})", file.display())))?;
    check_size(file, bytes.len())?;
    digests::record(digests, file, &bytes);

    let text = text::decode(&bytes)
        .and_then(text::normalize_line_ends)
        .map_err(|error| position(file, error.line).problem(error.problem))?;
    Ok(text.to_string())
}

/// Returns the position of a line in a file.
pub(super) fn position(file: &Path, line: usize) -> Position {
    Position { file: file.into(), line: line as u64 }
}

fn check_size(file: &Path, bytes: usize) -> Result<()> {
    if bytes > FILE_BYTES_MAX {
        return Err(position(file, 1).problem("the file is larger than 16 MiB"));
    }
    Ok(())
}

/// Parses JSON that is given as text, in a template or in `--seed-parameter`. An error has the position `at`.
pub(super) fn parse_value(text: &str, at: &Position) -> Result<TemplateNode> {
    let mut reader = Reader::default();
    let node = reader.parse_leniently(&at.file, text).map_err(|problem| at.problem(problem.text))?;
    // CloudFormation passes such a text unchanged to a service such as KMS, which would not tolerate these flaws.
    if !reader.warnings.is_empty() {
        return Err(at.problem("this text is not valid JSON, or a name appears twice in one of its objects"));
    }
    Ok(node)
}

/// Returns the events that start or end a value, with their lines. `start` supplies the file. Stops at one event more
/// than [`EVENTS_MAX`], so that the caller can tell that the limit was exceeded.
fn events<'t>(text: &'t str, start: &Position) -> Result<Vec<(Event<'t>, Position)>, ScanError> {
    let mut events = Vec::new();
    for event in Parser::new_from_str(text) {
        let (event, span) = event?;
        if event.is_node() || matches!(event, Event::MappingEnd { .. } | Event::SequenceEnd { .. }) {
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
        self.memory_bytes += bytes;
        if self.memory_bytes > MEMORY_BYTES_MAX {
            return Err(at.problem("the templates and their nested stacks are too large together; load only the stacks that have keys or roles"));
        }
        Ok(())
    }

    /// Parses a file. Also warns about a character that YAML misreads, such as a curly quote.
    pub(super) fn parse(&mut self, file: &Path, text: &str) -> Result<TemplateNode> {
        let document = self.parse_leniently(file, text)?;
        if let Some((line, cause)) = misread_line(text) {
            self.warnings.push((position(file, line), cause));
        }
        Ok(document)
    }

    /// Parses a text, and repairs its irregular forms one at a time, each with a warning.
    fn parse_leniently(&mut self, file: &Path, text: &str) -> Result<TemplateNode> {
        let start = position(file, 1);
        check_size(file, text.len())?;
        self.charge(&start, text.len())?;

        let mut text = Cow::Borrowed(text);
        // Each repair adds one warning to those of earlier files, so the warnings count the repairs.
        let warnings_max = self.warnings.len() + REPAIRS_MAX;
        loop {
            let error = match events(&text, &start) {
                Ok(events) => return self.build_document(&events, &start),
                Err(error) => error,
            };
            let line = error.marker().line();
            let at = position(file, line);

            // Parse again with the error repaired. If there is no repair, or a limit is reached, report the error.
            if let Some((repaired, warning)) = repairs::repair(&text, &error)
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

    /// Builds the tree of a file, which must have exactly one YAML document.
    fn build_document(&mut self, events: &[(Event<'_>, Position)], start: &Position) -> Result<TemplateNode> {
        if events.len() > EVENTS_MAX {
            return Err(start.problem("the file has more than a million values"));
        }
        if events.is_empty() {
            return Err(start.problem("the file is empty; to remove a stack's resources, write `Resources: {}` in it"));
        }

        // Find where each anchored value starts, and build the first document.
        let anchors = events.iter().enumerate().filter_map(|(index, (event, _))| Some((event.anchor_id()?, index)));
        let mut builder = Builder { reader: self, events, anchors: anchors.collect(), expanded_bytes: 0 };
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
    expanded_bytes: usize,
}

impl Builder<'_> {
    /// Counts the value that starts with `event` toward the limits of this file and of all files.
    fn charge(&mut self, event: &Event<'_>, at: &Position) -> Result<()> {
        let bytes = VALUE_BYTES + event.scalar().map_or(0, |(text, _)| text.len());
        // A tag such as `!Ref` adds a mapping around its value.
        let mappings = usize::from(matches!(event, Event::MappingStart { .. })) + usize::from(event.tag().is_some());
        self.reader.charge(at, bytes + mappings * MAPPING_BYTES)?;

        self.expanded_bytes += bytes;
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            return Err(at.problem(
                "the file is too large once its YAML anchors are expanded; avoid anchors that repeat other anchors",
            ));
        }
        Ok(())
    }

    /// Builds the value that starts at the event `next`, and advances `next` past it. `next` stays in bounds, because
    /// the parser has accepted the whole text, and so every list and mapping has its end event.
    fn build(&mut self, next: &mut usize, depth: usize) -> Result<TemplateNode> {
        let (event, at) = &self.events[*next];
        *next += 1;
        self.charge(event, at)?;
        if depth > DEPTH_MAX {
            return Err(at.problem("lists and mappings are nested too deeply"));
        }

        let value = match event {
            // `*name` builds the anchored value again, from its events. The depth grows, which ends the recursion if an
            // anchor contains itself.
            Event::Alias { anchor_id: id, .. } => {
                let Some(mut anchored) = self.anchors.get(id).copied() else {
                    return Err(at.problem("this `*name` has no `&name` anchor before it"));
                };
                return self.build(&mut anchored, depth + 1);
            }
            // Only a scalar without quotes and without a tag can mean null or a boolean.
            Event::Scalar { value: text, style: ScalarStyle::Plain { .. }, tag: None, .. } => match &**text {
                "" | "~" | "null" | "Null" | "NULL" => Value::Null,
                // CloudFormation reads YAML 1.1, in which all of these are booleans.
                "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Value::Text("true".to_owned()),
                "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Value::Text("false".to_owned()),
                _ => Value::Text(text.to_string()),
            },
            Event::Scalar { value: text, .. } => Value::Text(text.to_string()),
            Event::SequenceStart { .. } => Value::List(self.build_items(next, depth)?),
            // Only `MappingStart` remains, because `build_items` consumes the end events.
            _ => Value::Map(to_map(self.build_items(next, depth)?, &mut self.reader.warnings)?),
        };
        let node = at.node(value);

        // Expand a short form, which YAML sees as a tag. YAML's own tags, such as `!!str`, are not functions.
        Ok(match event.tag().filter(|tag| !tag.is_yaml_core_schema()).map(|tag| tag.suffix()) {
            None => node,
            Some(name @ ("Ref" | "Condition")) => at.map([(name, node)]),
            Some(name) => at.map([(&format!("Fn::{name}"), node)]),
        })
    }

    /// Builds the items of a list, or the alternating names and values of a mapping, and skips the end event.
    fn build_items(&mut self, next: &mut usize, depth: usize) -> Result<Vec<TemplateNode>> {
        let mut items = Vec::new();
        while !matches!(self.events[*next].0, Event::MappingEnd { .. } | Event::SequenceEnd { .. }) {
            items.push(self.build(next, depth + 1)?);
        }
        *next += 1;
        Ok(items)
    }
}

/// Pairs the alternating names and values in `items`. Each value gets the line of its name. The name `<<` is YAML's
/// merge key: `<<: *defaults` copies the fields of another mapping.
fn to_map(items: Vec<TemplateNode>, warnings: &mut Vec<(Position, String)>) -> Result<Map> {
    let mut fields = Map::new();
    let mut merged = Map::new();
    let mut items = items.into_iter();
    while let (Some(key), Some(field)) = (items.next(), items.next()) {
        let name = key.text()?;
        if name == "<<" {
            // Of several merged mappings, the first takes precedence, so it is applied last.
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
