//! Parses a script, and checks it against the KMS service model and the scenario. `docs/reference/script.md` describes
//! the language.
//!
//! The parser makes one pass over the lines. It tracks the type of each variable, which a line defines with
//! `name = ...`, so that it can check the later uses of `$name`. A Region is represented by its index in the topology.

mod calls;
mod faults;
mod operands;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_server::protocol::model::Model;
use keyrum_types::NodeId;

use super::expectation::Comparison;
use super::identity_calls::IdentityOperation;
use super::labels::Labels;
use super::lexer::{self, Line};
use super::values::{Scope, VariableType, expand_constants, next_variable, unknown_name_error, uses_constant};
use super::{Action, CLIENTS_MAX, Operand, RepeatLimit, Script, Statement};
use crate::measure::METRICS;
use crate::scenario::fault_suggestions::{faults_meant_by, parse_kind};
use crate::scenario::{Event, ExecutionMode, FaultPlan, Scenario};

/// The words that can begin a statement other than a KMS call.
const KEYWORDS: [&str; 17] = [
    "backup",
    "clients",
    "clock",
    "end",
    "expect",
    "fault",
    "inspect",
    "join",
    "node",
    "print",
    "reconcile",
    "repeat",
    "restore",
    "settle",
    "wait",
    "within",
    "wrap",
];

/// The longest duration that a script may specify for a wait, a `within` or a `repeat for`.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// The highest count of a `repeat`, and the highest product of the counts of nested blocks.
const REPEAT_MAX: u64 = 100_000;
const NESTING_MAX: usize = 8;

/// A line number and an error message.
type ParseError = (usize, String);

/// An open `repeat` or `clients` block.
struct Block {
    /// The variable that counts its repetitions or clients: `i` or `client`.
    counter: &'static str,
    /// The counter's highest value, if the block has one.
    count: Option<u64>,
}

/// The state of the parser at the current line.
struct Parser<'s> {
    scenario: &'s Scenario,
    execution_mode: ExecutionMode,
    regions: Vec<String>,
    lines: std::vec::IntoIter<Line>,
    /// The constants in the scenario's `[values]` table.
    constants: BTreeMap<String, String>,
    /// The variables that the current line can use.
    scope: Scope,
    /// The operation of each call that any client has saved, by variable name. `count` accepts these names.
    saved_calls: BTreeMap<String, &'static str>,
    /// The names of calls that concurrent clients save, and that no `join` has followed yet.
    unjoined_calls: BTreeSet<String>,
    /// The wrapping algorithm of each saved GetParametersForImport response, if the script states it literally.
    wrapping_algorithms: BTreeMap<String, String>,
    /// The blocks that are open, outermost first.
    blocks: Vec<Block>,
    /// The highest node ID that each Region can have by the current line, including the nodes that faults add.
    highest_node_ids: Vec<NodeId>,
    faults: Vec<FaultPlan>,
    /// The names in `inspect NAME` lines, each of which refers to a function that a Rust test supplies.
    inspections: BTreeSet<String>,
    /// The Regions whose nodes the script tests without calling them.
    observed_regions: BTreeSet<String>,
    uses_key_stores: bool,
    has_identity_calls: bool,
    created_roles: BTreeSet<String>,
}

impl Script {
    /// Parses a script that begins at line `first_line` of its scenario file.
    pub(crate) fn parse(
        source: &str,
        first_line: usize,
        constants: BTreeMap<String, String>,
        scenario: &Scenario,
        execution_mode: ExecutionMode,
    ) -> Result<Self, ParseError> {
        if let Some(message) = constants.keys().find_map(|name| check_constant(name, source)) {
            return Err((first_line, message));
        }
        let regions = scenario.topology.regions();
        let highest_node = |region: &String| {
            // Without a target, a fault applies to the first Region.
            let is_in_region = |fault: &FaultPlan| fault.targets.region.as_ref().unwrap_or(&regions[0]) == region;
            let node_adding_faults = scenario.faults().filter(|fault| fault.kind.adds_node() && is_in_region(fault));
            scenario.topology.nodes() + node_adding_faults.count() as NodeId
        };
        let mut lines = lexer::split_lines(source, first_line)?;
        let labels = Labels::of(&lines, scenario.question.is_some())?;
        lines.retain(|line| !line.words.is_empty());

        let mut parser = Parser {
            scenario,
            execution_mode,
            highest_node_ids: regions.iter().map(highest_node).collect(),
            regions,

            lines: lines.into_iter(),
            constants,
            scope: Scope::new(),
            saved_calls: BTreeMap::new(),
            unjoined_calls: BTreeSet::new(),
            wrapping_algorithms: BTreeMap::new(),
            blocks: Vec::new(),
            faults: Vec::new(),
            inspections: BTreeSet::new(),
            observed_regions: BTreeSet::new(),
            uses_key_stores: false,
            has_identity_calls: false,
            created_roles: BTreeSet::new(),
        };
        let statements = parser.parse_block(None)?;
        if statements.is_empty() {
            return Err((first_line, "the script is empty; add a line such as `us-east-1 CreateKey`".to_owned()));
        }
        Ok(Self {
            statements,
            inspections: parser.inspections,
            observed_regions: parser.observed_regions,
            uses_key_stores: parser.uses_key_stores,
            has_identity_calls: parser.has_identity_calls,
            created_roles: parser.created_roles,
            faults: parser.faults,
            labels,
        })
    }
}

/// Returns an error message if a constant in `[values]` has a reserved name, or if the script never uses it.
fn check_constant(name: &str, source: &str) -> Option<String> {
    match name {
        "i" | "client" => Some(format!("[values] cannot define `{name}`, which blocks set; choose another name")),
        _ if uses_constant(source, name) => None,
        _ => Some(format!("the script never uses ${name}; use it, or remove it from [values]")),
    }
}

fn parse_script_duration(word: &str) -> Result<Duration, String> {
    match humantime::parse_duration(word) {
        Ok(duration) if duration <= WAIT_MAX => Ok(duration),
        Ok(_) => {
            Err(format!("a script can wait for at most 1h; to let {word} pass for keys, use `clock advance {word}`"))
        }
        Err(_) => Err(format!("{word:?} is not a valid duration; use a value such as 500ms, 10s or 2m")),
    }
}

/// Returns the error for a line that does not have the expected `form`.
fn usage<T>(form: &str) -> Result<T, String> {
    Err(format!("expected {form}"))
}

/// Parses a number from 1 to `max`.
fn parse_count(word: &str, max: u64) -> Result<u64, String> {
    word.parse()
        .ok()
        .filter(|number| (1..=max).contains(number))
        .ok_or_else(|| format!("expected a number from 1 to {max}, but found `{word}`"))
}

/// Splits a word of the form `name=value`.
fn parse_setting(word: &str) -> Result<(&str, &str), String> {
    match word.split_once('=').filter(|(name, _)| !name.is_empty()) {
        _ if word.starts_with("--") => Err(format!("write a setting as name=value, not as `{word}`")),
        None => {
            Err(format!("expected name=value without spaces, but found `{word}`; put a value with spaces in quotes"))
        }
        Some(setting) => Ok(setting),
    }
}

impl Parser<'_> {
    /// Parses statements up to the `end` of the block that began at line `opened_at`. If that is `None`, parses up to
    /// the script's end.
    fn parse_block(&mut self, opened_at: Option<usize>) -> Result<Vec<Statement>, ParseError> {
        let mut statements = Vec::new();
        while let Some(Line { number, words, .. }) = self.lines.next() {
            if words == ["end"] {
                if opened_at.is_none() {
                    let message = "this `end` has no `repeat` or `clients` before it";
                    return Err((number, message.to_owned()));
                }
                return Ok(statements);
            }
            let words: Vec<String> = words.iter().map(|word| expand_constants(word, &self.constants)).collect();
            let mut statement = self.parse_statement(number, &words).map_err(|message| (number, message))?;
            // If the statement opens a block, parse the block's body with the block's counter in scope.
            let count = match statement.action {
                Action::Repeat(RepeatLimit::Times(count), _) | Action::Clients(count, _) => Some(count),
                _ => None,
            };
            if let Action::Repeat(_, body) | Action::Clients(_, body) = &mut statement.action {
                let outer_scope = self.scope.clone();
                let is_repeat = words[0] == "repeat";
                let counter = if is_repeat { "i" } else { "client" };
                self.scope.insert(counter.to_owned(), VariableType::Number);
                self.blocks.push(Block { counter, count });
                self.check_nested_counts().map_err(|message| (number, message))?;
                *body = self.parse_block(Some(number))?;
                self.blocks.pop();
                // Variables that a `repeat` block defines stay in scope, except for its counter. Each concurrent client
                // has its own variables, so those of a `clients` block do not.
                if is_repeat {
                    self.scope.retain(|name, _| name != "i" || outer_scope.contains_key(name))
                } else {
                    self.scope = outer_scope
                }
            }
            statements.push(statement);
        }
        match opened_at {
            Some(line) => Err((line, "this block has no `end`".to_owned())),
            None => Ok(statements),
        }
    }

    /// Checks that the open blocks together execute a line at most [`REPEAT_MAX`] times.
    fn check_nested_counts(&self) -> Result<(), String> {
        let executions: u64 = self.blocks.iter().filter_map(|block| block.count).product();
        if executions > REPEAT_MAX {
            return Err(format!(
                "the nested blocks would execute a line {executions} times, but the limit is \
                 {REPEAT_MAX}; lower their counts"
            ));
        }
        Ok(())
    }

    /// Parses a line of the form `[within DURATION [finally]] [NAME =] ACTION`.
    fn parse_statement(&mut self, line: usize, all_words: &[String]) -> Result<Statement, String> {
        let (within, words) = match all_words {
            [within, limit, rest @ ..] if within == "within" => {
                (Some(parse_script_duration(limit.trim_end_matches(':'))?), rest)
            }
            _ => (None, all_words),
        };
        let (holds_for, words) = match words {
            [word, next, ..] if within.is_some() && word == "finally" && next != "=" => {
                (self.scenario.topology.deployment().emulation.propagation_delay(), &words[1..])
            }
            _ => (Duration::ZERO, words),
        };
        let (name, words) = match words {
            [name, equals, rest @ ..] if equals == "=" => (Some(name.clone()), rest),
            _ => (None, words),
        };
        let action = self.parse_action(words)?;
        if action == Action::Backup && name.is_none() {
            return usage("`NAME = backup`, so that `restore $NAME` can use the backup");
        }
        if within.is_some() && !matches!(action, Action::Call(_) | Action::Expect(..) | Action::Check { .. }) {
            return Err("`within` applies only to a call, an `expect` or a `check`".to_owned());
        }
        // Reject a `count` of calls that concurrent clients may still be making, because its value would be a race.
        match &action {
            Action::Expect(Operand::Count(name, _), ..)
                if within.is_none() && self.unjoined_calls.contains(name) && !self.is_in_clients() =>
            {
                return Err(format!(
                    "clients may still be making the calls `{name}`; add `join` before this line, or use `within`"
                ));
            }
            Action::Call(_) if self.is_in_clients() => self.unjoined_calls.extend(name.clone()),
            Action::Join => self.unjoined_calls.clear(),
            _ => {}
        }
        // A fault in a Region counts as tested if the script observes that Region, even if no client calls it.
        let observed = match &action {
            Action::Expect(Operand::Node(target) | Operand::Raft(target, _), ..)
            | Action::Expect(_, _, Operand::Node(target) | Operand::Raft(target, _)) => {
                &self.regions[target.region..=target.region]
            }
            Action::Evaluate(Operand::Node(target)) if name.is_none() => &self.regions[target.region..=target.region],
            Action::AwaitEvent(_, Some(region)) | Action::AwaitLeader(region) | Action::Check { region, .. } => {
                &self.regions[*region..=*region]
            }
            Action::AwaitEvent(_, None) | Action::Inspect(_) => &self.regions,
            // The history has none of these, and each can involve any Region.
            Action::Backup | Action::Restore { .. } | Action::Reconcile { .. } => &self.regions,
            Action::Call(call) if call.identity_operation.is_some() => &self.regions,
            _ => &[],
        };
        self.observed_regions.extend(observed.iter().cloned());
        if let Some(name) = &name {
            self.declare_variable(name, &action)?;
        }
        Ok(Statement { line, text: all_words.join(" "), save_as: name, within, holds_for, action })
    }

    fn is_in_clients(&self) -> bool {
        self.blocks.iter().any(|block| block.counter == "client")
    }

    /// Adds the variable `name` to the scope, with the type of the result of `action`.
    fn declare_variable(&mut self, name: &str, action: &Action) -> Result<(), String> {
        // A name is valid if `$name` is exactly one variable reference, without a member path.
        if next_variable(&format!("${name}")) != Some(("", name, "")) || name.contains('.') {
            return Err(format!("`{name}` is not a valid name; use letters, digits and _, without the $"));
        }
        let kind = match action {
            Action::Call(call) => {
                self.saved_calls.insert(name.to_owned(), call.operation);
                let algorithm = call.parameters.iter().find(|(path, _)| path[0] == "WrappingAlgorithm");
                self.wrapping_algorithms
                    .extend(algorithm.and_then(|(_, value)| Some((name.to_owned(), value.literal()?))));
                VariableType::Response(call.operation)
            }
            Action::Evaluate(Operand::Node(target)) => VariableType::Node(target.region),
            Action::Evaluate(Operand::Raft(_, member)) if member.choices().is_none() => VariableType::Number,
            Action::Wrap { .. } => VariableType::Blob,
            Action::Fault(..) => VariableType::Fault,
            Action::Backup => VariableType::Backup,
            Action::Restore { .. } | Action::Reconcile { .. } => VariableType::Number,
            _ => {
                return Err(
                    "only a call, `node`, `wrap`, `fault`, `backup`, `restore`, `reconcile`, a term or a commit index \
                     has a result to save"
                        .to_owned(),
                );
            }
        };
        // Inside a block, a variable must keep its type. The next repetition would otherwise pass the new value to
        // lines that were checked against the old type.
        let is_retyped =
            self.scope.insert(name.to_owned(), kind).is_some_and(|old| old != kind && !self.blocks.is_empty());
        if is_retyped || self.constants.contains_key(name) {
            Err(format!("`{name}` already holds another kind of value; choose another name"))
        } else {
            Ok(())
        }
    }

    /// Parses the words after `check`.
    fn parse_check(&self, words: &[&str]) -> Result<Action, String> {
        let (region, must_pass) = match *words {
            [region] | [region, "=>", "passed"] => (region, Some(true)),
            [region, "=>", "failed"] => (region, Some(false)),
            [region, "=>", "any"] => (region, None),
            _ => return usage("`check REGION`, optionally followed by `=> passed`, `=> failed` or `=> any`"),
        };
        Ok(Action::Check { region: self.region_index(region)?, must_pass })
    }

    /// Parses the action of a line. The body of a block is left empty, for `parse_block` to fill in. The arms that
    /// return errors recognize common mistakes, and explain the correct form.
    fn parse_action(&mut self, words: &[String]) -> Result<Action, String> {
        let mut tokens: Vec<&str> = words.iter().map(String::as_str).collect();
        // The first line of a block may end with a colon.
        if let ["repeat" | "clients" | "repeat:", ..] = tokens[..]
            && let Some(last) = tokens.last_mut()
        {
            *last = last.trim_end_matches(':');
        }
        Ok(match tokens[..] {
            [] => return usage("a statement after this"),
            ["settle"] => Action::Settle,
            ["check", ref rest @ ..] => self.parse_check(rest)?,
            ["backup" | "restore" | "reconcile", ..] => self.parse_recovery(&tokens)?,
            ["repeat" | "clients", ..] if self.blocks.len() == NESTING_MAX => {
                return Err(format!("blocks can be nested at most {NESTING_MAX} deep"));
            }
            ["join" | "clients", ..] if self.is_in_clients() => {
                return Err(format!("`{}` cannot be used inside `clients`", tokens[0]));
            }
            ["join"] => Action::Join,
            ["clients", count] => Action::Clients(parse_count(count, CLIENTS_MAX)?, Vec::new()),
            ["clients", ..] => return usage("`clients COUNT`"),
            ["repeat", ref rest @ ..] => Action::Repeat(self.parse_repeat_limit(rest)?, Vec::new()),
            ["wait", ref rest @ ..] => self.parse_wait(rest)?,
            ["clock", "advance", by, ref regions @ ..] => self.parse_clock_advance(by, regions)?,
            ["clock", ..] => {
                return usage("`clock advance DURATION`, optionally followed by Regions");
            }
            ["fault", "heal"] => Action::Heal(None),
            ["fault", "heal", fault] if self.variable_type(fault) == Some(VariableType::Fault) => {
                Action::Heal(Some(fault[1..].to_owned()))
            }
            ["fault", "heal", ..] => {
                return usage("`fault heal`, or `fault heal $name` after `name = fault ...`");
            }
            ["fault", kind, ..] => {
                self.parse_fault(&tokens[1..]).map_err(|message| format!("fault {kind}: {message}"))?
            }
            ["fault"] => return usage("`fault KIND TARGET`, such as `fault cut us-east-1/leader`"),
            ["node", target] if target.contains('/') => Action::Evaluate(Operand::Node(self.parse_target(target)?)),
            [word] if self.split_raft_member(word).is_some() => Action::Evaluate(self.parse_operand(word)?),
            ["node", ..] => {
                return usage("`name = node REGION/ROLE`, such as `old = node us-east-1/leader`");
            }
            ["wrap", parameters, material] => self.parse_wrap(parameters, material)?,
            ["wrap", ..] => return usage("`name = wrap $parameters MATERIAL`"),
            ["expect", "metric", ref rest @ ..] => self.parse_expect_metric(rest)?,
            ["expect", ..] => self.parse_expect(&tokens[1..])?,
            ["print", _, ..] => Action::Print(self.parse_printed(&tokens[1..])?),
            ["inspect", name] if self.execution_mode == ExecutionMode::Simulation => {
                self.inspections.insert(name.to_owned());
                Action::Inspect(name.to_owned())
            }
            ["inspect", ..] => {
                return usage("`inspect NAME`, in a simulation that a Rust test runs");
            }
            [first, ..] => {
                self.check_call_start(first)?;
                Action::Call(Box::new(self.parse_call(words)?))
            }
        })
    }

    /// Parses the words after `repeat`.
    fn parse_repeat_limit(&self, words: &[&str]) -> Result<RepeatLimit, String> {
        match *words {
            [] if self.is_in_clients() => Ok(RepeatLimit::UntilJoin),
            ["for", limit] => Ok(RepeatLimit::For(parse_script_duration(limit)?)),
            [count] => Ok(RepeatLimit::Times(parse_count(count, REPEAT_MAX)?)),
            _ => usage("`repeat COUNT` or `repeat for DURATION`; a plain `repeat` belongs inside `clients`"),
        }
    }

    /// Parses the words after `wait`.
    fn parse_wait(&self, words: &[&str]) -> Result<Action, String> {
        Ok(match *words {
            ["for", "leader"] => return usage("`wait for leader REGION`"),
            ["for", "leader", region] => Action::AwaitLeader(self.region_index(region)?),
            ["for", event, ref region @ ..] if region.len() < 2 => {
                let known = || Event::all().map(Event::name).chain(["leader"]);
                let event = Event::all()
                    .find(|known| known.name() == event)
                    .ok_or_else(|| unknown_name_error("event", event, known()))?;
                event.check(self.execution_mode, &self.scenario.topology)?;
                Action::AwaitEvent(event, region.first().map(|region| self.region_index(region)).transpose()?)
            }
            [limit] => Action::Sleep(parse_script_duration(limit)?),
            _ => return usage("`wait DURATION` or `wait for EVENT`"),
        })
    }

    /// Parses the duration and the Regions of a `clock advance` line.
    fn parse_clock_advance(&self, by: &str, regions: &[&str]) -> Result<Action, String> {
        // Without a list of Regions, the clocks of all Regions advance.
        let all_regions: Vec<&str> = self.regions.iter().map(String::as_str).collect();
        let advance = |region: &&str| {
            self.region_index(region)?;
            let words = ["time-passes", region, "--by", by].map(str::to_owned);
            self.scenario.script_fault(&words, self.execution_mode)
        };
        let regions = if regions.is_empty() { &all_regions[..] } else { regions };
        let faults = regions.iter().map(advance).collect::<Result<_, _>>()?;
        Ok(Action::AdvanceClock(faults))
    }

    /// Parses the words after `expect metric`.
    fn parse_expect_metric(&self, words: &[&str]) -> Result<Action, String> {
        if !self.blocks.is_empty() {
            return Err("a metric covers the whole run; move this line out of its block".to_owned());
        }
        let text = words.join(" ");
        let terms = Comparison::split(&text).and_then(|(name, sign, limit)| Some((name, sign, limit.parse().ok()?)));
        let (name, comparison, limit) = terms.ok_or(
            "expected a metric, a sign and a number without a unit, such as `expect metric failover_ms < 2000`",
        )?;
        let names = METRICS.map(|metric| metric.name);
        let known = names.into_iter().find(|known| *known == name);
        let metric = known.ok_or_else(|| unknown_name_error("metric", name, names))?;
        Ok(Action::ExpectMetric(metric, comparison, limit))
    }

    /// Parses the words after `print`: either one count, or one operand per word.
    fn parse_printed(&self, words: &[&str]) -> Result<Vec<Operand>, String> {
        if let ["count", ..] = words {
            return Ok(vec![self.parse_operand(&words.join(" "))?]);
        }
        words.iter().map(|word| self.parse_operand(word)).collect()
    }

    /// Checks that a line's first word can begin a call. The errors explain the correct form after common mistakes.
    fn check_call_start(&self, first: &str) -> Result<(), String> {
        if KEYWORDS.contains(&first) {
            return match first {
                "print" => usage("`print VALUE`, such as `print $key.KeyState`"),
                "within" => usage("one `within DURATION`, at the start of a call, an `expect` or a `check`"),
                _ => usage(&format!("`{first}` on a line of its own")),
            };
        }
        if Model::get().operation(first).is_some() || IdentityOperation::named(first).is_some() {
            return Err(format!("a call begins with its Region, as in `{} {first}`", self.regions[0]));
        }
        if matches!(first.split(':').next(), Some("iam" | "kms" | "sts")) {
            return Err(format!("a call names its Region but no service, as in `{} ListRoles`", self.regions[0]));
        }
        if first.contains('=') {
            return usage("spaces around the = that saves a result, as in `key = us-east-1 CreateKey`");
        }

        let is_fault = first == "heal" || parse_kind(first).is_ok();
        let meant = if is_fault { Some(first) } else { faults_meant_by(first).map(|faults| faults[0]) };
        if let Some(fault) = meant {
            return Err(format!("there is no statement `{first}`; did you mean `fault {fault}`?"));
        }

        // A call begins with a Region, which contains a `-`, or with a `$variable` that holds a node.
        if !first.contains(['-', '$']) {
            return Err(unknown_name_error("statement", first, KEYWORDS));
        }
        Ok(())
    }
}
