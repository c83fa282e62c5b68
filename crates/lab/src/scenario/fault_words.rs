//! Turns the words of a script's `fault` line, or of a table's `inject`, into a [`FaultPlan`].
//!
//! The [`grammar`] of `keyrum fault` parses every fault that a running cluster has, after the lab has removed its own
//! options, such as `--when`. The lab's other faults have the form `KIND [TARGET [TARGET]] [--SETTING VALUE]...`, which
//! maps to the fields of a `[[fault]]` table. So does the *older form* of released scripts, with `SETTING=VALUE`.

use keyrum_control::faults::grammar;
use keyrum_types::Region;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{FaultKind, FaultPlan, Origin, Setting};
use crate::formatting::compact_duration;

/// The settings that are true if their option has no value.
const SWITCHES: [&str; 3] = ["clients", "after_change", "between_regions"];

/// The names in arguments of `keyrum fault` that look like settings, such as `slow=300ms`.
const NAMED_ARGUMENTS: [&str; 4] = ["slow", "refuses", "forgets", "rotates"];

impl FaultPlan {
    /// Parses a fault whose targets contain no variables. It is not yet checked against a topology or a mode.
    pub(crate) fn from_words(words: &[String], origin: Origin) -> Result<Self, String> {
        let (name, arguments) = words.split_first().ok_or("expected a fault, such as `cut us-east-1/leader`")?;
        if ["heal", "status"].contains(&name.as_str()) {
            return Err(
                "this is not a fault. A fault ends after `--for` or at a script's `fault heal`, and the run's \
                        output lists its effects"
                    .to_owned(),
            );
        }
        let may_be_older = origin == Origin::Script && !arguments.iter().any(|word| is_option(word));
        if let Some((setting, value)) = older_setting(arguments) {
            if may_be_older {
                return Self::from_settings(words, origin);
            }
            return Err(format!(
                "`{setting}={value}` is the older form, which works only in a script's line without options; write \
                 the fault as for `keyrum fault`, such as `delay 50ms us-east-1/2 --for 5s`"
            ));
        }
        // Released scripts give these lines another meaning than `keyrum fault` does.
        let names_region = matches!(arguments, [word] if word.parse::<Region>().is_ok());
        let differs = names_region && ["outage", "store-forgets", "store-rotates"].contains(&name.as_str());
        if !grammar::is_fault(name) || may_be_older && differs {
            return Self::from_settings(words, origin);
        }
        Self::from_command(words, origin).or_else(|error| {
            // An event can supply the target that the command line requires.
            let has_event = arguments.iter().any(|word| word.starts_with("--when"));
            if has_event && ["cut", "kill", "flip", "sync-fails", "disk-full"].contains(&name.as_str()) {
                Self::from_settings(words, origin)
            } else if may_be_older {
                Self::from_settings(words, origin).or(Err(error))
            } else if name == "kill" && !arguments.iter().any(|word| word.contains('/')) {
                Err(format!("{error}, or `blackout REGION` for all nodes of a Region"))
            } else {
                Err(error)
            }
        })
    }

    /// Replaces the fault of a table with the one that `text` describes, and keeps its timing.
    pub(super) fn replace_with_words(&mut self, text: &str) -> Result<(), String> {
        let mut words = grammar::split(text)?;
        self.name = words.first().cloned().unwrap_or_default();
        if !words.is_empty() {
            let timing =
                [("--for", self.lasts.map(compact_duration)), ("--when", self.when.map(|event| event.to_string()))];
            for (option, value) in timing {
                words.extend(value.into_iter().flat_map(|value| [option.to_owned(), value]));
            }
        }
        *self = Self { at: self.at, ..Self::from_words(&words, self.origin)? };
        Ok(())
    }

    /// Parses a fault of `keyrum fault`, with the options that the lab adds to it.
    fn from_command(words: &[String], origin: Origin) -> Result<Self, String> {
        let lab_options: &[&str] = match words[0].as_str() {
            "kill" => &["--when", "--unsynced"],
            // The lab also kills the node, and restarts it at the end.
            "flip" | "tear" => &["--when", "--for"],
            _ => &["--when"],
        };
        let (mut command, mut settings, mut rest) = (Vec::new(), Map::new(), words.iter());
        while let Some(word) = rest.next() {
            if lab_options.contains(&word.split('=').next().unwrap_or_default()) {
                add_setting(&mut settings, word, &mut rest)?;
            } else {
                command.push(word.clone());
            }
        }
        let mut fault = deserialize(settings, origin)?;
        fault.name = words[0].clone();
        fault.words = words.to_vec();
        fault.set_request(grammar::parse(&command)?)?;
        Ok(fault)
    }

    /// Parses a kind, its targets and its settings.
    fn from_settings(words: &[String], origin: Origin) -> Result<Self, String> {
        let (name, arguments) = (words[0].as_str(), &words[1..]);
        let is_target = |word: &&String| !word.contains('=') && !is_option(word);
        let (targets, rest) = arguments.split_at(arguments.iter().take_while(is_target).count());
        let (mut settings, mut rest) = (Map::new(), rest.iter());
        while let Some(word) = rest.next() {
            add_setting(&mut settings, word, &mut rest)?;
        }
        check_options(name, arguments)?;
        let names_node = targets.first().is_some_and(|first| first.contains('/'));
        let first_field = if names_node { "node" } else { "region" };
        for (field, target) in [first_field, "to"].into_iter().zip(targets) {
            settings.insert(field.to_owned(), json!(target));
        }
        let kills_region =
            matches!(name, "kill" | "crash") && targets.len() == 1 && !names_node && !settings.contains_key("when");
        let kind = if kills_region { FaultKind::Blackout.name() } else { name };
        settings.insert("kind".to_owned(), json!(kind));
        let mut fault = deserialize(settings, origin)?;
        let is_invalid = |target: &&String| !target.contains('/') && target.parse::<Region>().is_err();
        if let Some(word) = targets.iter().find(is_invalid).or(targets.get(2)) {
            return Err(format!(
                "unexpected `{word}`; this form takes at most two Regions or nodes, and then its settings. With the \
                 arguments of `keyrum fault`, write each option as in `--for 5s`"
            ));
        }
        if older_setting(arguments).is_none() {
            fault.words = words.to_vec();
        }
        fault.resolve()?;
        // A link fault that names a Region but no node affects that Region's links to the other Regions.
        if fault.kind.settings().contains(&Setting::BetweenRegions) && !names_node && !targets.is_empty() {
            fault.between_regions = Some(true);
        }
        fault.check_settings()?;
        // An event supplies a node, and these two partitions default to the leader.
        let has_default_node = fault.when.is_some() || matches!(fault.kind, FaultKind::Minority | FaultKind::Bridge);
        if fault.has_node() && !names_node && !has_default_node {
            return Err(format!("this fault needs a node, such as {}/leader", fault.region()));
        }
        Ok(fault)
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
    known.push("--when".to_owned());
    let mut options = arguments.iter().filter(|word| is_option(word)).filter_map(|word| word.split('=').next());
    match options.find(|option| !known.contains(&option.replace('_', "-"))) {
        Some(option) => Err(format!("unknown option {option}; this fault has {}", known.join(", "))),
        None => Ok(()),
    }
}

/// Returns the first `SETTING=VALUE`. The name of a key or a caller may contain `=` too.
fn older_setting(arguments: &[String]) -> Option<(&str, &str)> {
    let is_name = |at: usize| at > 0 && ["--key", "--caller"].contains(&arguments[at - 1].as_str());
    let words = arguments.iter().enumerate().filter(|(at, word)| !is_option(word) && !is_name(*at));
    words.filter_map(|(_, word)| word.split_once('=')).find(|(name, _)| !NAMED_ARGUMENTS.contains(name))
}

/// Adds `--NAME VALUE`, `--NAME=VALUE` or `NAME=VALUE` to the fields of a table. `rest` has the words after `word`.
fn add_setting(
    settings: &mut Map<String, Value>,
    word: &str,
    rest: &mut std::slice::Iter<'_, String>,
) -> Result<(), String> {
    let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
    let field = name.trim_start_matches("--").replace('-', "_");
    let text = match value {
        Some(value) => value,
        None if !is_option(word) => {
            return Err(format!("unexpected `{word}`; name the targets first, and put a value with spaces in quotes"));
        }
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
        Some(_) if is_option(word) => Err(format!("{name} is given twice; keep one")),
        _ => Ok(()),
    }
}

/// Builds a fault from the fields of a table. The caller sets its start time.
fn deserialize(mut settings: Map<String, Value>, origin: Origin) -> Result<FaultPlan, String> {
    settings.insert("at".to_owned(), json!("0s"));
    let fault = FaultPlan::deserialize(Value::Object(settings)).map_err(|error| error.to_string())?;
    Ok(FaultPlan { origin, ..fault })
}
