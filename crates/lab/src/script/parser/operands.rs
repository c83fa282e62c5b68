//! Parses the targets of a script's lines, which are Regions or nodes, and the operands of `expect` and `print` lines.
//!
//! An operand is a value, a node, a member of a node's Raft state, or a *count*. `count NAME RESULT` is the number of calls that were saved as `NAME` and
//! ended with `RESULT`.

use super::Parser;
use crate::scenario::NodeChoice;
use crate::script::expectation::{Comparison, OutcomePattern};
use crate::script::values::{MemberPath, Template, VariableType, unknown_name_error};
use crate::script::{Action, NodeRef, Operand, RaftMember, Target};

impl Parser<'_> {
    /// Parses the words after `expect`, which have the form `LEFT SIGN RIGHT`, and checks that the two sides can be
    /// compared.
    pub(super) fn parse_expect(&self, words: &[&str]) -> Result<Action, String> {
        let text = words.join(" ");
        let (left, comparison, right) =
            Comparison::split(&text).ok_or("expected a comparison, such as `expect $key.KeyState = Enabled`")?;
        // The right side must be a single word, unless it is a count.
        if !right.starts_with("count ") && !words.last().is_some_and(|last| last.ends_with(right)) {
            return Err(format!(
                "`{right}` is not one value; write one comparison per line, and put a text with spaces in quotes"
            ));
        }
        if [left, right].iter().any(|word| self.split_raft_member(word).is_some()) {
            return self.parse_raft_comparison(left, comparison, right);
        }
        let is_node =
            |word| self.is_node_literal(word) || matches!(self.variable_type(word), Some(VariableType::Node(_)));
        if is_node(left) != is_node(right) {
            return Err(format!("a node can be compared only with a node, such as $old or {}/1", self.regions[0]));
        }
        let left = self.parse_operand(left)?;
        // A value on the left determines the type of the right side. A count can be compared with a number, a variable
        // or another count.
        let right = match &left {
            Operand::Value(value) if !self.is_node_literal(right) => {
                let member =
                    value.member().ok_or("the left side of `expect` must be one variable, a node or a count")?;
                Operand::Value(comparison.parse_operand(right, member, &self.scope)?)
            }
            Operand::Count(..)
                if !right.starts_with('$') && !right.starts_with("count ") && right.parse::<u64>().is_err() =>
            {
                return Err(format!("a count can be compared only with a number, not with `{right}`"));
            }
            _ => self.parse_operand(right)?,
        };
        Ok(Action::Expect(left, comparison, right))
    }

    /// Parses a comparison of a member of a node's Raft state with a literal, a saved number or a member of the same kind.
    fn parse_raft_comparison(&self, left: &str, comparison: Comparison, right: &str) -> Result<Action, String> {
        let [one, other] = [left, right].map(|word| {
            let name = self.split_raft_member(word).map(|(_, name)| name);
            name.map(RaftMember::parse).transpose()
        });
        let one = one?;
        let other = other?;
        let member = one.or(other).expect("the caller found a member");
        let parse = |word: &str, own_member: Option<RaftMember>| match own_member {
            Some(own) if own != member => Err(format!("{left} and {right} are different members")),
            // Any valid word shows whether the comparison suits the member.
            Some(_) => {
                let example = member.choices().map_or("0", |choices| choices[0]);
                member.check_literal(comparison, example)?;
                self.parse_operand(word)
            }
            None if member.choices().is_none() && self.variable_type(word) == Some(VariableType::Number) => {
                self.parse_operand(word)
            }
            None => {
                member.check_literal(comparison, word)?;
                Ok(Operand::Word(word.to_owned()))
            }
        };
        Ok(Action::Expect(parse(left, one)?, comparison, parse(right, other)?))
    }

    /// Splits a word such as `$old.term` or `us-east-1/leader.term` into its node and the member's name.
    pub(super) fn split_raft_member<'w>(&self, word: &'w str) -> Option<(&'w str, &'w str)> {
        word.split_once('.').filter(|(node, _)| {
            self.is_node_literal(node) || matches!(self.variable_type(node), Some(VariableType::Node(_)))
        })
    }

    /// Returns the type of the variable that a word such as `$key` refers to, if that variable is in scope.
    pub(super) fn variable_type(&self, word: &str) -> Option<VariableType> {
        self.scope.get(word.strip_prefix('$')?).copied()
    }

    /// Returns the index of the Region with this name.
    pub(super) fn region_index(&self, name: &str) -> Result<usize, String> {
        self.scenario.check_region(Some(name))?;
        Ok(self.regions.iter().position(|region| region == name).unwrap_or_default())
    }

    /// Returns whether a word has the form `REGION/NODE`.
    fn is_node_literal(&self, word: &str) -> bool {
        word.split_once('/').is_some_and(|(region, _)| self.regions.iter().any(|known| known == region))
    }

    /// Parses a Region, a variable that holds a node, or `REGION/NODE`. `NODE` is a node ID, a role such as `leader`,
    /// or a block's counter (`$i` or `$client`).
    pub(super) fn parse_target(&self, word: &str) -> Result<Target, String> {
        if let Some(name) = word.strip_prefix('$') {
            return match self.variable_type(word) {
                Some(VariableType::Node(region)) => Ok(Target { region, node: Some(NodeRef::Saved(name.to_owned())) }),
                Some(_) => Err(format!("{word} is not a node; save one with `name = node REGION/leader`")),
                None => Err(unknown_name_error("variable", name, self.scope.keys().map(String::as_str))),
            };
        }
        let Some((region, node)) = word.split_once('/') else {
            return Ok(Target { region: self.region_index(word)?, node: None });
        };
        let region = self.region_index(region)?;
        // Every value of a counter must be a valid node ID, so check the highest value that its block reaches.
        if self.variable_type(node) == Some(VariableType::Number) {
            let counter = node.trim_start_matches('$');
            let block = self.blocks.iter().rfind(|block| block.counter == counter);
            let highest = block.and_then(|block| block.count).ok_or_else(|| {
                format!("{node} has no highest value here, so it cannot name a node; use `repeat COUNT`")
            })?;
            self.check_node(region, NodeChoice::Number(highest))
                .map_err(|message| format!("{node} counts up to {highest}, but {message}"))?;
            return Ok(Target { region, node: Some(NodeRef::Counter(counter.to_owned())) });
        }
        let node = node.parse()?;
        self.check_node(region, node)?;
        Ok(Target { region, node: Some(NodeRef::Choice(node)) })
    }

    /// Checks that a Region can have this node by the current line, including the nodes that faults add.
    fn check_node(&self, region: usize, node: NodeChoice) -> Result<(), String> {
        let topology = &self.scenario.topology;
        let highest = self.highest_node_ids[region];
        let faults_add_nodes = highest > topology.nodes();
        match node {
            NodeChoice::Number(node) if faults_add_nodes && node > 0 => {
                if node <= highest {
                    Ok(())
                } else {
                    Err(format!(
                        "there is no node {node}; with the nodes that faults add, {} has at most nodes 1 to {highest}",
                        self.regions[region]
                    ))
                }
            }
            _ => topology.check_node(node),
        }
    }

    /// Parses an operand: `count NAME RESULT`, a node or its member, or a value without a required type.
    pub(super) fn parse_operand(&self, text: &str) -> Result<Operand, String> {
        if let Some((node, member)) = self.split_raft_member(text) {
            return Ok(Operand::Raft(self.parse_target(node)?, RaftMember::parse(member)?));
        }
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["count", name, outcome] if Comparison::split(outcome).is_none() => {
                let name = name.trim_start_matches('$');
                let operation = self.saved_calls.get(name).ok_or_else(|| {
                    unknown_name_error("saved call", name, self.saved_calls.keys().map(String::as_str))
                })?;
                Ok(Operand::Count(
                    name.to_owned(),
                    OutcomePattern::parse(&[outcome.to_owned()], operation, &self.scope)?,
                ))
            }
            ["count", ..] => Err("expected `count NAME RESULT`, such as `count alias ok`".to_owned()),
            _ if self.is_node_literal(text) => self.parse_target(text).map(Operand::Node),
            _ => {
                let untyped = MemberPath { path: Vec::new(), shape: None };
                Template::parse(text, &untyped, &self.scope).map(Operand::Value)
            }
        }
    }
}
