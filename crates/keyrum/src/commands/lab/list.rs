//! `keyrum lab list`: prints the questions that the built-in scenarios answer.

use std::path::Path;
use std::process::ExitCode;

use keyrum_lab::catalog::{self, Control, Entry};
use keyrum_lab::formatting::shell_quote;
use keyrum_lab::scenario::{ExecutionMode, Scenario};
use keyrum_terminal::output;
use serde_json::json;

use crate::Failure;

const NEXT_STEPS: &str = "\
Read about one:            keyrum lab list leader-crash
Run it:                    keyrum lab sim leader-crash
Measure and draw it:       keyrum lab sim leader-crash --measure --output crash.html
Use real processes:        keyrum lab run leader-crash
Run a sweep:               keyrum lab sweep read-modes
Ask your own question:     keyrum lab sim leader-crash --print-scenario > mine.toml
Test a safety mechanism:   keyrum lab compare
";

/// The commands that run a scenario once, each with its mode.
const MODES: [(&str, ExecutionMode); 2] =
    [("sim", ExecutionMode::Simulation), ("run", ExecutionMode::Processes { power_loss: false })];

/// Describes one scenario, or else lists the catalog.
pub(crate) fn run(scenario: Option<&Path>) -> Result<ExitCode, Failure> {
    scenario.map_or_else(list_catalog, describe)
}

/// Prints what a scenario is about, and the commands that run it.
fn describe(argument: &Path) -> Result<ExitCode, Failure> {
    let source = Scenario::read_text(argument)?;
    let [simulated, real] = MODES.map(|(_, mode)| Scenario::parse(argument, &source, mode));
    let Scenario { title, about, question, .. } = simulated.or_else(|error| real.map_err(|_| error))?;
    let entry = catalog::find(argument);
    let question = question.map(|question| question.text);
    let heading = question.as_ref().unwrap_or(&title);
    let commands = commands(&source, entry);

    let name = argument.to_string_lossy();
    let mut text = format!("{heading}\n\n{}", about.trim()).trim_end().to_owned() + "\n\n";
    for command in &commands {
        text += &format!("  keyrum lab {command} {}\n", shell_quote(&name));
    }

    let control = entry.and_then(|entry| entry.control);
    if let Some((Control { flags, effect }, command)) = control.zip(commands.first()) {
        text += &format!("\nIts control has another answer. {effect}\n\n  keyrum lab {command} {name} {flags}\n");
    }

    output::report(
        &text,
        &json!({
            "name": name, "question": question, "title": title, "about": about, "commands": commands,
            "control": control.map(|control| control.flags),
        }),
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the catalog by topic.
fn list_catalog() -> Result<ExitCode, Failure> {
    let width = catalog::entries().map(|entry| entry.name.len()).max().unwrap_or(0);
    let (mut text, mut rows) = (String::new(), Vec::new());
    for (topic, entries) in catalog::TOPICS {
        text += &format!("{topic}:\n");
        for entry in *entries {
            let name = entry.name;
            let question = entry.question();
            let commands = commands(entry.text, Some(entry));
            let with_power_loss = ExecutionMode::Processes { power_loss: true };
            let restriction = match commands[..] {
                ["sim"] if is_supported(entry.text, with_power_loss) => " (run: --power-loss)".to_owned(),
                [only] => format!(" ({only} only)"),
                _ => String::new(),
            };
            text += &format!("  {name:width$}  {question}{restriction}\n");
            rows.push(json!({ "name": name, "topic": topic, "question": question, "commands": commands }));
        }
        text += "\n";
    }

    output::report(&(text + NEXT_STEPS), &json!({ "experiments": rows }))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the lab commands that run a scenario's text without further flags. `entry` is its place in the catalog.
fn commands(source: &str, entry: Option<&Entry>) -> Vec<&'static str> {
    let supported = MODES.into_iter().filter(|(_, mode)| is_supported(source, *mode));
    let mut commands = Vec::from_iter(supported.map(|(command, _)| command));
    if entry.is_some_and(|entry| !entry.axes.is_empty()) {
        commands.push("sweep");
    }
    commands
}

fn is_supported(source: &str, mode: ExecutionMode) -> bool {
    Scenario::parse(Path::new(""), source, mode).is_ok()
}
