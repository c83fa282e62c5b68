//! Parses a script's `fault` line. Its nodes and its `--key` may be variables, so the line is validated with
//! placeholders for them, and parsed again with their values when it is executed.

use keyrum_control::faults::grammar;
use keyrum_types::Region;

use super::{Parser, parse_script_duration};
use crate::formatting::compact_duration;
use crate::scenario::is_event_target;
use crate::script::lexer::unquote;
use crate::script::values::{MemberPath, Template};
use crate::script::{Action, FaultWord};

const PLACEHOLDER_KEY: &str = "1234abcd-12ab-34cd-56ef-1234567890ab";

impl Parser<'_> {
    /// Parses and validates the words after `fault`.
    pub(super) fn parse_fault(&mut self, line: &[&str]) -> Result<Action, String> {
        let mut words = Vec::new();
        let mut example = Vec::<String>::new();
        let mut nodes = Vec::new();
        let written = unquoted_words(line)?;
        for text in written.iter().cloned() {
            let is_variable = text.starts_with('$') && !text.contains(['.', '{']);
            let is_node =
                is_variable || text.split_once('/').is_some_and(|(region, _)| region.parse::<Region>().is_ok());
            if example.last().is_some_and(|last| last == "--key") && text.contains('$') {
                let member = MemberPath { path: vec!["KeyId".into()], shape: None };
                words.push(FaultWord::Key(Template::parse(&text, &member, &self.scope)?));
                example.push(PLACEHOLDER_KEY.to_owned());
            } else if is_node && !is_event_target(&text) {
                let node = self.parse_target(&text)?;
                if nodes.contains(&node) {
                    return Err("its two targets are the same".to_owned());
                }
                let role = if nodes.is_empty() { "leader" } else { "follower" };
                example.push(format!("{}/{role}", self.regions[node.region]));
                nodes.push(node.clone());
                words.push(FaultWord::Node(node));
            } else if text.contains('$') {
                return Err(format!(
                    "`{text}` has a variable, but only a node and --key can be saved values; write the value, or define it in `[values]`"
                ));
            } else {
                example.push(text.clone());
                words.push(FaultWord::Text(text));
            }
        }
        let fault = self.scenario.script_fault(&example, self.execution_mode).map_err(|error| {
            // An error must quote the script's word, not its placeholder.
            example.iter().zip(&written).fold(error, |error, (placeholder, word)| {
                error
                    .replace(&format!("'{placeholder}'"), &format!("'{word}'"))
                    .replace(&format!("`{placeholder}`"), &format!("`{word}`"))
            })
        })?;
        if let Some(lasts) = fault.lasts
            && !grammar::is_fault(&example[0])
        {
            parse_script_duration(&compact_duration(lasts))?;
        }
        self.faults.push(fault.clone());
        if fault.kind.adds_node() {
            self.allow_added_nodes(fault.targets.region.as_deref())?;
        }
        Ok(Action::Fault(Box::new(fault), words))
    }

    /// Lets later lines use the ID of the node that each execution of this line adds. The number of executions is the
    /// product of the counts of the enclosing blocks, and is unlimited if a block has no count.
    fn allow_added_nodes(&mut self, region: Option<&str>) -> Result<(), String> {
        let block_counts = self.blocks.iter().map(|block| block.count.unwrap_or(u64::MAX));
        let executions = block_counts.fold(1, u64::saturating_mul);
        // Without a target, the fault applies to the first Region.
        let region = region.map_or(Ok(0), |name| self.region_index(name))?;
        let highest_node_id = &mut self.highest_node_ids[region];
        *highest_node_id = highest_node_id.saturating_add(executions);
        Ok(())
    }
}

/// Removes the quotes from words and from their values. The first word may hold a whole fault from `[values]`.
fn unquoted_words(line: &[&str]) -> Result<Vec<String>, String> {
    let mut words = grammar::split(&unquote(line[0])?)?;
    for word in &line[1..] {
        let is_quoted = word.starts_with(['"', '\'']);
        match word.split_once('=') {
            Some(("--key", value)) => words.extend(["--key".to_owned(), unquote(value)?]),
            Some((name, value)) if !is_quoted => words.push(format!("{name}={}", unquote(value)?)),
            _ => words.push(unquote(word)?),
        }
    }
    Ok(words)
}
