//! Parses a fault as the user wrote it: the words of a script's `fault` line, or a `[[fault]]` table with or without
//! `inject`.
//!
//! The same words mean the same fault in both places. They have one of two syntaxes:
//!
//! | Example | Syntax | Parser |
//! |---|---|---|
//! | `delay 50ms us-east-1/2 --for 5s --when vote-won` | A fault of `keyrum fault` | The command line's [`grammar`] |
//! | `clock-off us-east-1/2 --by 20s --for 5s` | A kind, its targets, and its settings as options | [`FaultTable`] |
//!
//! In the first example, the lab removes its own option `--when`, and the grammar parses the rest. The second becomes
//! the table `kind = "clock-off"`, `node = "us-east-1/2"`, `by = "20s"`, `for = "5s"`.
//!
//! The second syntax is for what `keyrum fault` cannot express: the lab's own faults, and a fault whose target an event
//! supplies, as in `isolate --when vote-won`.

use keyrum_control::faults::grammar;
use keyrum_types::Region;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::fault_kinds::Example;
use super::fault_names::parse_kind;
use super::fault_table::{FaultTable, Syntax};
use super::{FaultKind, FaultPlan, Origin, Setting};
use crate::formatting::compact_duration;

/// The settings that are true if their option has no value.
pub(super) const SWITCHES: [&str; 3] = ["clients", "after_change", "between_regions"];

/// A fault that is not yet checked against a topology or a mode. Only its plan outlasts that check.
pub(crate) struct ParsedFault {
    pub(crate) plan: FaultPlan,
    /// The name and the settings as they were written, to which error messages refer.
    pub(super) table: FaultTable,
}

impl FaultTable {
    /// Parses a `[[fault]]` table of a scenario file. After an error, `name` is the fault's name for the message.
    pub(super) fn parse(&mut self) -> Result<ParsedFault, String> {
        self.resolve_origin();
        if let Some(text) = self.inject.take() {
            return self.parse_inject(&text);
        }

        if self.name.is_empty() {
            "table".clone_into(&mut self.name);
            return Err("missing field `inject` (or `kind`), as in inject = \"cut us-east-1/leader\"".to_owned());
        }
        self.resolve_names()?;
        ParsedFault::from_table(self.clone())
    }

    /// Parses the `text` of this table's `inject`.
    fn parse_inject(&mut self, text: &str) -> Result<ParsedFault, String> {
        let timing = Self {
            at: self.at,
            lasts: self.lasts,
            when: self.when,
            when_in: self.when_in.clone(),
            when_after: self.when_after,
            heals: self.heals,
            origin: self.origin,
            ..Self::default()
        };
        let has_only_timing = *self == timing;

        let words = grammar::split(text)?;
        self.name = words.first().cloned().unwrap_or_default();
        let parsed = self.parse_with_timing(words)?;

        if !has_only_timing {
            self.name = parsed.table.name;
            let error =
                "a table with `inject` accepts only `at`, `for` and `when`; move the other settings into `inject`";
            return Err(error.to_owned());
        }
        Ok(parsed)
    }

    /// Parses the words of a fault that has this table's `at`, `for` and `when`.
    fn parse_with_timing(&self, mut words: Vec<String>) -> Result<ParsedFault, String> {
        if !words.is_empty() {
            words.extend(self.lasts.into_iter().flat_map(|lasts| ["--for".to_owned(), compact_duration(lasts)]));
            words.extend(self.when.into_iter().flat_map(|event| ["--when".to_owned(), event.to_string()]));
            words.extend(self.when_in.iter().flat_map(|region| ["--when-in".to_owned(), region.clone()]));
        }

        let mut parsed = ParsedFault::from_words(&words, self.origin)?;
        parsed.plan.at = self.at;
        parsed.plan.when_after = self.when_after.unwrap_or_default();
        parsed.plan.heals = self.heals;
        Ok(parsed)
    }
}

impl ParsedFault {
    /// Returns whether the fault was written in the words of `keyrum fault`, whose grammar has validated its values.
    pub(crate) fn is_command(&self) -> bool {
        self.table.syntax == Syntax::Command
    }

    /// Parses the words of a fault whose targets contain no variables.
    pub(crate) fn from_words(words: &[String], origin: Origin) -> Result<Self, String> {
        let (name, arguments) = words.split_first().ok_or("expected a fault, such as `cut us-east-1/leader`")?;
        if ["heal", "status"].contains(&name.as_str()) {
            return Err(
                "this is not a fault. A fault ends after `--for` or at a script's `fault heal`, and the run's \
                        output lists its effects"
                    .to_owned(),
            );
        }

        let has_event = arguments.iter().any(|word| word.starts_with("--when"));
        if !grammar::is_fault(name) {
            let has_target = arguments.first().is_some_and(|word| !is_option(word));
            let kind = parse_kind(name)?;
            if has_target || !has_event {
                check_is_lab_fault(kind)?;
            }
            return Self::from_settings(words, origin);
        }

        check_no_assignment(arguments)?;
        Self::from_command(words, origin).or_else(|error| {
            // An event can supply the target that the command line requires.
            if has_event && ["cut", "kill", "flip", "sync-fails", "disk-full", "hung-disk"].contains(&name.as_str()) {
                Self::from_settings(words, origin)
            } else if name == "kill" && !arguments.iter().any(|word| word.contains('/')) {
                Err(format!("{error}, or `blackout REGION` for all nodes of a Region"))
            } else {
                Err(error)
            }
        })
    }

    /// Parses a fault of `keyrum fault`, with the options that the lab adds to it.
    fn from_command(words: &[String], origin: Origin) -> Result<Self, String> {
        let lab_options: &[&str] = match words[0].as_str() {
            "kill" => &["--when", "--when-in", "--unsynced"],
            // The lab also kills the node, and restarts it at the end.
            "flip" | "tear" => &["--when", "--when-in", "--for"],
            _ => &["--when", "--when-in"],
        };

        let mut command = Vec::new();
        let mut settings = Map::new();
        let mut rest = words.iter();
        while let Some(word) = rest.next() {
            if lab_options.contains(&word.split('=').next().unwrap_or_default()) {
                add_setting(&mut settings, word, &mut rest)?;
            } else {
                command.push(word.clone());
            }
        }

        let table = FaultTable { name: words[0].clone(), syntax: Syntax::Command, ..deserialize(settings, origin)? };
        let plan = FaultPlan::from_request(grammar::parse(&command)?, words, &table)?;
        Ok(Self { plan, table })
    }

    /// Parses a kind, its targets and its settings.
    fn from_settings(words: &[String], origin: Origin) -> Result<Self, String> {
        let name = words[0].as_str();
        let arguments = &words[1..];
        check_no_assignment(arguments)?;
        let (targets, rest) = arguments.split_at(arguments.iter().take_while(|word| !is_option(word)).count());

        // Collect the fields of a table: the settings, the targets and the kind.
        let mut settings = Map::new();
        let mut rest = rest.iter();
        while let Some(word) = rest.next() {
            add_setting(&mut settings, word, &mut rest)?;
        }
        check_options(name, arguments)?;

        let names_node = targets.first().is_some_and(|first| first.contains('/'));
        let first_field = if names_node { "node" } else { "region" };
        for (field, target) in [first_field, "to"].into_iter().zip(targets) {
            settings.insert(field.to_owned(), json!(target));
        }
        settings.insert("kind".to_owned(), json!(name));

        let mut table = deserialize(settings, origin)?;
        let is_invalid = |target: &&String| !target.contains('/') && target.parse::<Region>().is_err();
        if let Some(word) = targets.iter().find(is_invalid).or(targets.get(2)) {
            return Err(format!(
                "unexpected `{word}`; this form takes at most two Regions or nodes, and then its settings. With the \
                 arguments of `keyrum fault`, write each option as in `--for 5s`"
            ));
        }

        table.syntax = Syntax::Options;
        table.resolve_origin();
        table.resolve_names()?;
        // A link fault that names a Region but no node affects that Region's links to the other Regions.
        if table.kind.settings().contains(&Setting::BetweenRegions) && !names_node && !targets.is_empty() {
            table.between_regions = Some(true);
        }
        table.check_settings()?;

        // An event supplies a node, and these two partitions default to the leader.
        let parsed = Self::from_table(table)?;
        let fault = &parsed.plan;
        let has_default_node = fault.when.is_some() || matches!(fault.kind, FaultKind::Minority | FaultKind::Bridge);
        if fault.targets.has_node && !names_node && !has_default_node {
            return Err(format!("this fault needs a node, such as {}/leader", fault.targets.region()));
        }
        Ok(parsed)
    }

    /// Converts a table whose names are resolved.
    fn from_table(table: FaultTable) -> Result<Self, String> {
        if !matches!(table.kind, FaultKind::Lag | FaultKind::Hold | FaultKind::ReadFails) {
            return Ok(Self { plan: table.to_plan(), table });
        }

        // The lab has these kinds only in the words of `keyrum fault`, so write the table that way.
        table.check_settings()?;
        // `hold` applies to all Regions. It rejects one that a user names, but a drawn fault always has one.
        let is_drawn_hold = table.kind == FaultKind::Hold && table.origin == Origin::Random;
        let region = table.region.as_deref().filter(|_| !is_drawn_hold).unwrap_or_default();
        let node = table.node.map_or_default(|node| format!("/{node}"));
        let words = grammar::split(&format!("{} {region}{node}", table.kind))?;
        table.parse_with_timing(words)
    }
}

fn is_option(word: &str) -> bool {
    word.starts_with("--")
}

/// Checks that the kind with this name, if there is one, has each of the options among `arguments`.
fn check_options(name: &str, arguments: &[String]) -> Result<(), String> {
    let Some(kind) = FaultKind::from_name(name) else {
        return Ok(());
    };

    let settings = kind.settings().iter().filter(|setting| !matches!(setting, Setting::Node | Setting::To));
    let mut known = Vec::from_iter(settings.map(|setting| format!("--{setting}").replace('_', "-")));
    known.extend(["--when", "--when-in"].map(str::to_owned));

    let mut options = arguments.iter().filter(|word| is_option(word)).filter_map(|word| word.split('=').next());
    match options.find(|option| !known.contains(&option.replace('_', "-"))) {
        Some(option) => Err(format!("unknown option {option}; this fault has {}", known.join(", "))),
        None => Ok(()),
    }
}

/// Rejects a kind for which `keyrum fault` has other words, such as `crash` for `kill`.
fn check_is_lab_fault(kind: FaultKind) -> Result<(), String> {
    match (kind, kind.example()) {
        // Unlike `cut`, these can choose the node of a shape, or a single client.
        (FaultKind::Minority | FaultKind::Bridge | FaultKind::CutClient, _) | (_, Example::Lab(..)) => Ok(()),
        (_, Example::Command(words)) => Err(format!("this is the name of a kind; write the fault as in `{words}`")),
    }
}

/// Rejects a word such as `for=5s`, which could pass for the name of a file or an external key.
fn check_no_assignment(arguments: &[String]) -> Result<(), String> {
    for (at, word) in arguments.iter().enumerate() {
        // The name of a key or a caller may contain `=`, and `answer` has the argument `slow=DURATION`.
        let is_name = at > 0 && ["--key", "--caller"].contains(&arguments[at - 1].as_str());
        if word.contains('=') && !is_option(word) && !is_name && !word.starts_with("slow=") {
            return Err(format!(
                "unexpected `{word}`; write the fault as for `keyrum fault`, such as `delay 50ms us-east-1/2 --for 5s`"
            ));
        }
    }
    Ok(())
}

/// Adds `--NAME VALUE` or `--NAME=VALUE` to the fields of a table. `rest` has the words after `word`.
fn add_setting(
    settings: &mut Map<String, Value>,
    word: &str,
    rest: &mut std::slice::Iter<'_, String>,
) -> Result<(), String> {
    if !is_option(word) {
        return Err(format!("unexpected `{word}`; name the targets first, and put a value with spaces in quotes"));
    }

    let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
    let field = name.trim_start_matches("--").replace('-', "_");
    let text = match value {
        Some(value) => value,
        None if SWITCHES.contains(&field.as_str()) => "true",
        None => rest.next().ok_or_else(|| format!("{name} needs a value"))?,
    };

    let value = match field.as_str() {
        "node" | "region" | "to" => {
            return Err("name the targets before the settings, as in `cut us-east-1/leader`".to_owned());
        }
        "kind" | "at" | "inject" => {
            return Err(format!("`{field}` is a field of a [[fault]] table, not a fault's setting"));
        }
        "operations" => text.split(',').collect(),
        "for" => json!(text),
        // Numbers and Booleans get their types.
        _ => serde_json::from_str(text).unwrap_or(json!(text)),
    };

    match settings.insert(field, value) {
        Some(_) => Err(format!("{name} is given twice; keep one")),
        None => Ok(()),
    }
}

/// Builds a table from its fields. The caller sets the start time.
fn deserialize(mut settings: Map<String, Value>, origin: Origin) -> Result<FaultTable, String> {
    settings.insert("at".to_owned(), json!("0s"));
    let table = FaultTable::deserialize(Value::Object(settings)).map_err(|error| error.to_string())?;
    Ok(FaultTable { origin, ..table })
}
