//! Parses a script's `fault KIND [TARGET [TARGET]] [name=value ...]` line. A target is a Region or one of its nodes,
//! such as `us-east-1/leader`.
//!
//! The line is converted to the settings of a scenario file's `[[fault]]` table, so that both forms are validated by
//! the same code.

use serde_json::{Value, json};

use super::{Parser, parse_script_duration, parse_setting};
use crate::scenario::FaultKind;
use crate::script::lexer::unquote;
use crate::script::{Action, Target};

impl Parser<'_> {
    /// Parses and validates a `fault` line. `words` are the words after the fault's kind: up to two targets, and then
    /// the settings.
    pub(super) fn parse_fault(&mut self, kind: &str, words: &[&str]) -> Result<Action, String> {
        let target_count = words
            .iter()
            .take_while(|word| !word.contains('=') && !word.starts_with("--"))
            .count();
        let targets: Vec<Target> = words[..target_count]
            .iter()
            .map(|word| self.parse_target(word))
            .collect::<Result<_, _>>()?;
        let settings = self.fault_settings(kind, &targets, &words[target_count..])?;
        let fault = self.scenario.script_fault(settings, self.execution_mode)?;
        let names_node = targets.first().is_some_and(|target| target.node.is_some());
        // A fault that starts immediately, instead of `when` an event occurs, must name its node. These two partitions
        // are exempt, and default to the leader.
        let has_default_node = matches!(fault.kind, FaultKind::Minority | FaultKind::Bridge);
        if fault.has_node() && fault.when.is_none() && !names_node && !has_default_node {
            return Err(format!(
                "this fault needs a node, such as {}/leader",
                fault.region()
            ));
        }
        self.fault_kinds.insert(fault.kind);
        // Each execution of this line adds a node, whose ID later lines may use. The number of executions is the
        // product of the counts of the enclosing blocks, and is unlimited if a block has no count.
        if fault.kind.adds_node() {
            let block_counts = self
                .blocks
                .iter()
                .map(|block| block.count.unwrap_or(u64::MAX));
            let executions = block_counts.fold(1, u64::saturating_mul);
            // Without a target, the fault applies to the first Region.
            let region = targets.first().map_or(0, |target| target.region);
            let highest_node_id = &mut self.highest_node_ids[region];
            *highest_node_id = highest_node_id.saturating_add(executions);
        }
        Ok(Action::Fault(Box::new(fault), targets))
    }

    /// Converts a line's kind, targets and `name=value` words to the settings of a `[[fault]]` table.
    fn fault_settings(
        &self,
        kind: &str,
        targets: &[Target],
        words: &[&str],
    ) -> Result<Value, String> {
        // A table requires a start time. Its value is unused, because a script's fault starts when its line is
        // executed.
        let mut settings = json!({ "kind": kind, "at": "0s" });
        // A target such as `$old` has no node ID until the line is executed. For validation, `leader` stands in for the
        // first node and `follower` for the second, because they are two different nodes. The interpreter replaces both
        // placeholders with the real targets.
        let target_setting = |target: &Target, placeholder: &str| {
            let region = &self.regions[target.region];
            match &target.node {
                Some(_) => json!(format!("{region}/{placeholder}")),
                None => json!(region),
            }
        };
        match targets {
            [first, ..] if first.node.is_none() => {
                settings["region"] = json!(self.regions[first.region])
            }
            [first, ..] => settings["node"] = target_setting(first, "leader"),
            [] => {}
        }
        match targets {
            [one, other] if one == other => return Err("its two targets are the same".to_owned()),
            [_, other] => settings["to"] = target_setting(other, "follower"),
            [_, _, _, ..] => return Err("a fault has at most two targets".to_owned()),
            _ => {}
        }
        // Copy the line's settings. A value is parsed as JSON if possible, so that numbers and booleans get their
        // types.
        for word in words {
            let (name, value) = parse_setting(word)?;
            let text = unquote(value)?;
            settings[name.replace('-', "_")] = match name {
                "node" | "region" | "to" => {
                    return Err(format!(
                        "name the targets before the settings, as in `fault {kind} {}/leader`",
                        self.regions[0]
                    ));
                }
                "kind" | "at" => {
                    return Err(format!(
                        "a script's fault begins at its line, and has no `{name}` setting"
                    ));
                }
                "operations" => text.split(',').collect(),
                "for" => {
                    parse_script_duration(&text)?;
                    json!(text)
                }
                _ => serde_json::from_str::<Value>(value).unwrap_or(json!(text)),
            };
        }
        // As on the command line, killing a Region means killing all of its nodes, which is the kind `blackout`.
        if matches!(kind, "kill" | "crash")
            && matches!(targets, [Target { node: None, .. }])
            && settings["when"].is_null()
        {
            settings["kind"] = json!(FaultKind::Blackout.name());
        }
        Ok(settings)
    }
}
