//! Parses a script, and checks it against the service model and the scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_server::model::Model;
use keyrum_types::{AccountId, WrappingAlgorithm};
use serde_json::{Value, json};

use super::expectation::{Comparison, Pattern};
use super::lexer::{self, Line, unquote};
use super::values::{Member, Scope, Template, Type, next_variable, unknown};
use super::{Action, Call, Limit, NodeRef, Operand, Script, Statement, Target};
use crate::measure::METRICS;
use crate::scenario::{Event, FaultKind, NodeChoice, Scenario, Stage};
use crate::workload::api::{Caller, SDK_ATTEMPTS};

const KEYWORDS: [&str; 14] = [
    "clients", "clock", "end", "expect", "fault", "inspect", "join", "node", "print", "repeat",
    "settle", "wait", "within", "wrap",
];

const WAIT_MAX: Duration = Duration::from_secs(3_600);
const CLIENTS_MAX: u64 = 1_000;
const REPEAT_MAX: u64 = 100_000;
const NESTING_MAX: usize = 8;

/// The number of a line, and its mistake.
type Mistake = (usize, String);

struct Parser<'s> {
    scenario: &'s Scenario,
    stage: Stage,
    regions: Vec<String>,
    lines: std::vec::IntoIter<Line>,
    /// The scenario's `[values]`.
    constants: BTreeMap<String, String>,
    scope: Scope,
    /// The operation of each name that a call is saved under, by any client.
    counted: BTreeMap<String, &'static str>,
    /// Those of the names whose clients have not been joined.
    unjoined: BTreeSet<String>,
    /// The wrapping algorithm of each saved GetParametersForImport response, if the script states it literally.
    algorithms: BTreeMap<String, String>,
    /// The first word of each block that is open.
    blocks: Vec<String>,
    fault_kinds: BTreeSet<FaultKind>,
    inspections: BTreeSet<String>,
    observed: BTreeSet<String>,
    uses_key_stores: bool,
}

impl Script {
    /// Parses a script that begins at line `first_line` of its scenario file.
    pub(crate) fn parse(
        source: &str,
        first_line: usize,
        constants: BTreeMap<String, String>,
        scenario: &Scenario,
        stage: Stage,
    ) -> Result<Self, Mistake> {
        if let Some(what) = constants
            .keys()
            .find_map(|name| check_constant(name, source))
        {
            return Err((first_line, what));
        }
        let mut parser = Parser {
            scenario,
            stage,
            regions: scenario.topology.regions(),
            lines: lexer::lines(source, first_line)?.into_iter(),
            constants,
            scope: Scope::new(),
            counted: BTreeMap::new(),
            unjoined: BTreeSet::new(),
            algorithms: BTreeMap::new(),
            blocks: Vec::new(),
            fault_kinds: BTreeSet::new(),
            inspections: BTreeSet::new(),
            observed: BTreeSet::new(),
            uses_key_stores: false,
        };
        let statements = parser.block(None)?;
        if statements.is_empty() {
            return Err((
                first_line,
                "the script is empty; add a line such as `us-east-1 CreateKey`".to_owned(),
            ));
        }
        Ok(Self {
            statements,
            inspections: parser.inspections,
            observed: parser.observed,
            uses_key_stores: parser.uses_key_stores,
            fault_kinds: parser.fault_kinds,
        })
    }
}

/// Returns what is wrong with a name in `[values]`.
fn check_constant(name: &str, source: &str) -> Option<String> {
    let mut references =
        std::iter::successors(next_variable(source), |(.., rest)| next_variable(rest));
    match name {
        "i" | "client" => Some(format!(
            "[values] cannot define `{name}`, which blocks set; choose another name"
        )),
        _ if references.any(|(_, used, _)| used == name) => None,
        _ => Some(format!(
            "the script never uses ${name}; use it, or remove it from [values]"
        )),
    }
}

fn duration(word: &str) -> Result<Duration, String> {
    match humantime::parse_duration(word) {
        Ok(duration) if duration <= WAIT_MAX => Ok(duration),
        Ok(_) => Err(format!(
            "a script can wait for at most 1h; to let {word} pass for keys, use `clock advance {word}`"
        )),
        Err(_) => Err(format!(
            "{word:?} is not a valid duration; use a value such as 500ms, 10s or 2m"
        )),
    }
}

fn number(word: &str, most: u64) -> Result<u64, String> {
    word.parse()
        .ok()
        .filter(|number| (1..=most).contains(number))
        .ok_or_else(|| format!("expected a number from 1 to {most}, but found `{word}`"))
}

fn setting(word: &str) -> Result<(&str, &str), String> {
    match word.split_once('=').filter(|(name, _)| !name.is_empty()) {
        _ if word.starts_with("--") => {
            Err(format!("write a setting as name=value, not as `{word}`"))
        }
        None => Err(format!(
            "expected name=value without spaces, but found `{word}`; put a value with spaces in quotes"
        )),
        Some(setting) => Ok(setting),
    }
}

impl Parser<'_> {
    /// Parses statements up to the `end` of the block that began at line `opened`, or up to the script's end.
    fn block(&mut self, opened: Option<usize>) -> Result<Vec<Statement>, Mistake> {
        let mut statements = Vec::new();
        while let Some(Line { number, words }) = self.lines.next() {
            if words == ["end"] {
                return opened.map(|_| statements).ok_or((
                    number,
                    "this `end` has no `repeat` or `clients` before it".to_owned(),
                ));
            }
            let words: Vec<String> = words.iter().map(|word| self.expand(word)).collect();
            let mut statement = self
                .statement(number, &words)
                .map_err(|what| (number, what))?;
            if let Action::Repeat(_, body) | Action::Clients(_, body) = &mut statement.action {
                let (outer, is_repeat) = (self.scope.clone(), words[0] == "repeat");
                self.scope.insert(
                    if is_repeat { "i" } else { "client" }.to_owned(),
                    Type::Number,
                );
                self.blocks.push(words[0].clone());
                *body = self.block(Some(number))?;
                self.blocks.pop();
                match is_repeat {
                    true => self
                        .scope
                        .retain(|name, _| name != "i" || outer.contains_key(name)),
                    false => self.scope = outer,
                }
            }
            statements.push(statement);
        }
        opened.map_or(Ok(statements), |line| {
            Err((line, "this block has no `end`".to_owned()))
        })
    }

    /// Replaces the names of the scenario's `[values]` in a word.
    fn expand(&self, mut word: &str) -> String {
        let mut expanded = String::new();
        while let Some((before, name, after)) = next_variable(word) {
            expanded += before;
            expanded += self.constants.get(name).map_or(
                &word[before.len()..word.len() - after.len()],
                String::as_str,
            );
            word = after;
        }
        expanded + word
    }

    fn statement(&mut self, line: usize, all: &[String]) -> Result<Statement, String> {
        let (within, words) = match all {
            [within, limit, rest @ ..] if within == "within" => {
                (Some(duration(limit.trim_end_matches(':'))?), rest)
            }
            _ => (None, all),
        };
        let (name, words) = match words {
            [name, equals, rest @ ..] if equals == "=" => (Some(name.clone()), rest),
            _ => (None, words),
        };
        let action = self.action(words)?;
        if within.is_some() && !matches!(action, Action::Call(_) | Action::Expect(..)) {
            return Err("`within` applies only to a call or an `expect`".to_owned());
        }
        match &action {
            Action::Expect(Operand::Count(name, _), ..)
                if within.is_none() && self.unjoined.contains(name) && !self.is_in_clients() =>
            {
                return Err(format!(
                    "clients may still be making the calls `{name}`; add `join` before this line, or use `within`"
                ));
            }
            Action::Call(_) if self.is_in_clients() => self.unjoined.extend(name.clone()),
            Action::Join => self.unjoined.clear(),
            _ => {}
        }
        let observed = match &action {
            Action::Expect(Operand::Node(target), ..)
            | Action::Expect(_, _, Operand::Node(target)) => {
                &self.regions[target.region..=target.region]
            }
            Action::Node(target) if name.is_none() => &self.regions[target.region..=target.region],
            Action::Await(_, Some(region)) | Action::AwaitLeader(region) => {
                &self.regions[*region..=*region]
            }
            Action::Await(_, None) | Action::Inspect(_) => &self.regions,
            _ => &[],
        };
        self.observed.extend(observed.iter().cloned());
        if let Some(name) = &name {
            self.declare(name, &action)?;
        }
        Ok(Statement {
            line,
            text: all.join(" "),
            name,
            within,
            action,
        })
    }

    fn is_in_clients(&self) -> bool {
        self.blocks.iter().any(|block| block == "clients")
    }

    fn declare(&mut self, name: &str, action: &Action) -> Result<(), String> {
        if next_variable(&format!("${name}")) != Some(("", name, "")) || name.contains('.') {
            return Err(format!(
                "`{name}` is not a valid name; use letters, digits and _, without the $"
            ));
        }
        let kind = match action {
            Action::Call(call) => {
                self.counted.insert(name.to_owned(), call.operation);
                let algorithm = call
                    .parameters
                    .iter()
                    .find(|(path, _)| path[0] == "WrappingAlgorithm");
                self.algorithms.extend(
                    algorithm.and_then(|(_, value)| Some((name.to_owned(), value.literal()?))),
                );
                Type::Response(call.operation)
            }
            Action::Node(target) => Type::Node(target.region),
            Action::Wrap { .. } => Type::Blob,
            Action::Fault(..) => Type::Fault,
            _ => {
                return Err(
                    "only a call, `node`, `wrap` or `fault` has a result to save".to_owned(),
                );
            }
        };
        // A loop would otherwise bring the new value to lines that were checked for the old one.
        let is_retyped = self
            .scope
            .insert(name.to_owned(), kind)
            .is_some_and(|old| old != kind && !self.blocks.is_empty());
        match is_retyped || self.constants.contains_key(name) {
            true => Err(format!(
                "`{name}` already holds another kind of value; choose another name"
            )),
            false => Ok(()),
        }
    }

    fn action(&mut self, words: &[String]) -> Result<Action, String> {
        let mut plain: Vec<&str> = words.iter().map(String::as_str).collect();
        if let ["repeat" | "clients" | "repeat:", ..] = plain[..]
            && let Some(last) = plain.last_mut()
        {
            *last = last.trim_end_matches(':');
        }
        let is_in_clients = self.is_in_clients();
        let usage = |form: &str| Err(format!("expected {form}"));
        Ok(match plain[..] {
            [] => return usage("a statement after this"),
            ["settle"] => Action::Settle,
            ["repeat" | "clients", ..] if self.blocks.len() == NESTING_MAX => {
                return Err(format!("blocks can be nested at most {NESTING_MAX} deep"));
            }
            ["join" | "clients", ..] if is_in_clients => {
                return Err(format!("`{}` cannot be used inside `clients`", plain[0]));
            }
            ["join"] => Action::Join,
            ["clients", count] => Action::Clients(number(count, CLIENTS_MAX)?, Vec::new()),
            ["clients", ..] => return usage("`clients COUNT`"),
            ["repeat"] if is_in_clients => Action::Repeat(Limit::UntilJoin, Vec::new()),
            ["repeat", "for", limit] => Action::Repeat(Limit::For(duration(limit)?), Vec::new()),
            ["repeat", count] => {
                Action::Repeat(Limit::Times(number(count, REPEAT_MAX)?), Vec::new())
            }
            ["repeat", ..] => {
                return usage(
                    "`repeat COUNT` or `repeat for DURATION`; a plain `repeat` belongs inside `clients`",
                );
            }
            ["wait", "for", "leader"] => return usage("`wait for leader REGION`"),
            ["wait", "for", "leader", region] => Action::AwaitLeader(self.region(region)?),
            ["wait", "for", event, ref region @ ..] if region.len() < 2 => {
                let known = || Event::all().map(Event::name).chain(["leader"]);
                let event = Event::all()
                    .find(|known| known.name() == event)
                    .ok_or_else(|| unknown("event", event, known()))?;
                event.check(self.stage, &self.scenario.topology)?;
                Action::Await(
                    event,
                    region
                        .first()
                        .map(|region| self.region(region))
                        .transpose()?,
                )
            }
            ["wait", limit] => Action::Sleep(duration(limit)?),
            ["wait", ..] => return usage("`wait DURATION` or `wait for EVENT`"),
            ["clock", "advance", by, ref regions @ ..] => {
                let all: Vec<&str> = self.regions.iter().map(String::as_str).collect();
                let advance = |region: &&str| {
                    self.scenario.script_fault(
                        json!({ "kind": "time-passes", "at": "0s", "by": by, "region": region }),
                        self.stage,
                    )
                };
                Action::AdvanceClock(
                    if regions.is_empty() { &all } else { regions }
                        .iter()
                        .map(advance)
                        .collect::<Result<_, _>>()?,
                )
            }
            ["clock", ..] => {
                return usage("`clock advance DURATION`, optionally followed by Regions");
            }
            ["fault", "heal"] => Action::Heal(None),
            ["fault", "heal", fault] if self.variable(fault) == Some(Type::Fault) => {
                Action::Heal(Some(fault[1..].to_owned()))
            }
            ["fault", "heal", ..] => {
                return usage("`fault heal`, or `fault heal $name` after `name = fault ...`");
            }
            ["fault", kind, ref rest @ ..] => self
                .fault(kind, rest)
                .map_err(|what| format!("fault {kind}: {what}"))?,
            ["fault"] => return usage("`fault KIND TARGET`, such as `fault cut us-east-1/leader`"),
            ["node", target] if target.contains('/') => Action::Node(self.target(target)?),
            ["node", ..] => {
                return usage("`name = node REGION/ROLE`, such as `old = node us-east-1/leader`");
            }
            ["wrap", parameters, material] => self.wrap(parameters, material)?,
            ["wrap", ..] => return usage("`name = wrap $parameters MATERIAL`"),
            ["expect", "metric", ..] if !self.blocks.is_empty() => {
                return Err(
                    "a metric covers the whole run; move this line out of its block".to_owned(),
                );
            }
            ["expect", "metric", ..] => {
                let text = plain[2..].join(" ");
                let parts = Comparison::split(&text)
                    .and_then(|(name, sign, limit)| Some((name, sign, limit.parse().ok()?)));
                let (name, comparison, limit) = parts.ok_or("expected a metric, a sign and a number without a unit, such as `expect metric failover_ms < 2000`")?;
                let names = METRICS.map(|metric| metric.name);
                let known = names.into_iter().find(|known| *known == name);
                Action::ExpectMetric(
                    known.ok_or_else(|| unknown("metric", name, names))?,
                    comparison,
                    limit,
                )
            }
            ["expect", ..] => self.expectation(&plain[1..])?,
            ["print", "count", ..] => Action::Print(vec![self.operand(&plain[1..].join(" "))?]),
            ["print", _, ..] => Action::Print(
                plain[1..]
                    .iter()
                    .map(|word| self.operand(word))
                    .collect::<Result<_, _>>()?,
            ),
            ["inspect", name] if self.stage == Stage::Simulation => {
                self.inspections.insert(name.to_owned());
                Action::Inspect(name.to_owned())
            }
            ["inspect", ..] => {
                return usage("`inspect NAME`, in a simulation that a Rust test runs");
            }
            [first, ..] if KEYWORDS.contains(&first) => {
                return Err(format!(
                    "`{first}` cannot be used like this; see docs/reference/script.md"
                ));
            }
            [first, ..] if Model::get().operation(first).is_some() => {
                return Err(format!(
                    "a call begins with its Region, as in `{} {first}`",
                    self.regions[0]
                ));
            }
            [first, ..] if first.contains('=') => {
                return usage(
                    "spaces around the = that saves a result, as in `key = us-east-1 CreateKey`",
                );
            }
            [first, ..] if !first.contains(['-', '$']) => {
                return Err(unknown("statement", first, KEYWORDS));
            }
            _ => Action::Call(Box::new(self.call(words)?)),
        })
    }

    fn expectation(&self, words: &[&str]) -> Result<Action, String> {
        let text = words.join(" ");
        let (left, comparison, right) = Comparison::split(&text)
            .ok_or("expected a comparison, such as `expect $key.KeyState = Enabled`")?;
        if !right.starts_with("count ") && !words.last().is_some_and(|last| last.ends_with(right)) {
            return Err(format!(
                "`{right}` is not one value; write one comparison per line, and put a text with spaces in quotes"
            ));
        }
        let is_node =
            |word| self.is_node(word) || matches!(self.variable(word), Some(Type::Node(_)));
        if is_node(left) != is_node(right) {
            return Err(format!(
                "a node can be compared only with a node, such as $old or {}/1",
                self.regions[0]
            ));
        }
        let left = self.operand(left)?;
        let right = match &left {
            Operand::Value(value) if !self.is_node(right) => {
                let member = value
                    .member()
                    .ok_or("the left side of `expect` must be one variable, a node or a count")?;
                Operand::Value(comparison.operand(right, member, &self.scope)?)
            }
            Operand::Count(..)
                if !right.starts_with(['$', 'c']) && right.parse::<u64>().is_err() =>
            {
                return Err(format!(
                    "a count can be compared only with a number, not with `{right}`"
                ));
            }
            _ => self.operand(right)?,
        };
        Ok(Action::Expect(left, comparison, right))
    }

    fn variable(&self, word: &str) -> Option<Type> {
        self.scope.get(word.strip_prefix('$')?).copied()
    }

    fn region(&self, name: &str) -> Result<usize, String> {
        self.scenario.check_region(Some(name))?;
        Ok(self
            .regions
            .iter()
            .position(|region| region == name)
            .unwrap_or_default())
    }

    fn is_node(&self, word: &str) -> bool {
        word.split_once('/')
            .is_some_and(|(region, _)| self.regions.iter().any(|known| known == region))
    }

    fn target(&self, word: &str) -> Result<Target, String> {
        if let Some(name) = word.strip_prefix('$') {
            return match self.variable(word) {
                Some(Type::Node(region)) => Ok(Target {
                    region,
                    node: Some(NodeRef::Saved(name.to_owned())),
                }),
                Some(_) => Err(format!(
                    "{word} is not a node; save one with `name = node REGION/leader`"
                )),
                None => Err(unknown(
                    "variable",
                    name,
                    self.scope.keys().map(String::as_str),
                )),
            };
        }
        let Some((region, node)) = word.split_once('/') else {
            return Ok(Target {
                region: self.region(word)?,
                node: None,
            });
        };
        let region = self.region(region)?;
        if self.variable(node) == Some(Type::Number) {
            return Ok(Target {
                region,
                node: Some(NodeRef::Numbered(node[1..].to_owned())),
            });
        }
        let node = node.parse()?;
        let mut kinds = self
            .scenario
            .faults()
            .map(|fault| fault.kind)
            .chain(self.fault_kinds.iter().copied());
        if !(kinds.any(FaultKind::adds_node) && matches!(node, NodeChoice::Number(1..))) {
            self.scenario.topology.check_node(node)?;
        }
        Ok(Target {
            region,
            node: Some(NodeRef::Choice(node)),
        })
    }

    fn operand(&self, text: &str) -> Result<Operand, String> {
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["count", name, outcome] if Comparison::split(outcome).is_none() => {
                let name = name.trim_start_matches('$');
                let operation = self.counted.get(name).ok_or_else(|| {
                    unknown("saved call", name, self.counted.keys().map(String::as_str))
                })?;
                Ok(Operand::Count(
                    name.to_owned(),
                    Pattern::parse(&[outcome.to_owned()], operation, &self.scope)?,
                ))
            }
            ["count", ..] => {
                Err("expected `count NAME RESULT`, such as `count alias ok`".to_owned())
            }
            _ if self.is_node(text) => self.target(text).map(Operand::Node),
            _ => Template::parse(
                text,
                &Member {
                    path: Vec::new(),
                    shape: None,
                },
                &self.scope,
            )
            .map(Operand::Value),
        }
    }

    fn fault(&mut self, kind: &str, words: &[&str]) -> Result<Action, String> {
        let count = words
            .iter()
            .take_while(|word| !word.contains('=') && !word.starts_with("--"))
            .count();
        let targets: Vec<Target> = words[..count]
            .iter()
            .map(|word| self.target(word))
            .collect::<Result<_, _>>()?;
        let mut settings = json!({ "kind": kind, "at": "0s" });
        // The interpreter replaces these nodes when it gets to the line.
        let name = |target: &Target, node: &str| {
            let region = &self.regions[target.region];
            json!(
                target
                    .node
                    .as_ref()
                    .map_or(region.clone(), |_| format!("{region}/{node}"))
            )
        };
        match &targets[..] {
            [first, ..] if first.node.is_none() => settings["region"] = name(first, ""),
            [first, ..] => settings["node"] = name(first, "leader"),
            [] => {}
        }
        match &targets[..] {
            [one, other] if one == other => return Err("its two targets are the same".to_owned()),
            [_, other] => settings["to"] = name(other, "follower"),
            [_, _, _, ..] => return Err("a fault has at most two targets".to_owned()),
            _ => {}
        }
        for word in &words[count..] {
            let (name, value) = setting(word)?;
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
                "for" => json!(duration(&text).map(|_| text)?),
                _ => serde_json::from_str::<Value>(value).unwrap_or(json!(text)),
            };
        }
        // As on the command line, a Region's name means all of its nodes.
        if matches!(kind, "kill" | "crash")
            && matches!(&targets[..], [Target { node: None, .. }])
            && settings["when"].is_null()
        {
            settings["kind"] = json!(FaultKind::Blackout.name());
        }
        let fault = self.scenario.script_fault(settings, self.stage)?;
        let names_node = targets.first().is_some_and(|target| target.node.is_some());
        let is_shape = matches!(fault.kind, FaultKind::Minority | FaultKind::Bridge);
        if fault.has_node() && fault.when.is_none() && !names_node && !is_shape {
            return Err(format!(
                "this fault needs a node, such as {}/leader",
                fault.region()
            ));
        }
        self.fault_kinds.insert(fault.kind);
        Ok(Action::Fault(Box::new(fault), targets))
    }

    fn wrap(&self, parameters: &str, material: &str) -> Result<Action, String> {
        let algorithm = parameters
            .strip_prefix('$')
            .and_then(|name| self.algorithms.get(name));
        let algorithm = algorithm.ok_or_else(|| {
            format!("{parameters} must be a saved GetParametersForImport response")
        })?;
        let algorithm =
            WrappingAlgorithm::from_name(algorithm).filter(|_| algorithm.starts_with("RSA"));
        let blob = Member::of_response("GetParametersForImport", "PublicKey")?;
        Ok(Action::Wrap {
            public_key: Template::parse(parameters, &blob, &self.scope)?,
            material: Template::parse(
                material,
                &Member {
                    path: vec!["Plaintext".to_owned()],
                    ..blob
                },
                &self.scope,
            )?,
            algorithm: algorithm.ok_or("`wrap` supports only the RSA wrapping algorithms")?,
        })
    }

    fn call(&mut self, words: &[String]) -> Result<Call, String> {
        let target = self.target(&words[0])?;
        let arrow = words
            .iter()
            .position(|word| word == "=>")
            .unwrap_or(words.len());
        let (request, expected) = (&words[1..arrow], words.get(arrow + 1..));
        let at = request.iter().position(|word| !word.contains('='));
        let at =
            at.ok_or_else(|| format!("an operation is missing, as in `{} CreateKey`", words[0]))?;
        let model = Model::get();
        let names = || model.operations().iter().map(|operation| operation.name);
        let operation = model
            .operation(&request[at])
            .ok_or_else(|| unknown("KMS operation", &request[at], names()))?;
        self.uses_key_stores |= operation.name == "CreateCustomKeyStore";
        let patterns = match expected {
            None => vec![Pattern::Success(Vec::new())],
            Some(words) => words
                .split(|word| word == "or")
                .map(|words| Pattern::parse(words, operation.name, &self.scope))
                .collect::<Result<_, _>>()?,
        };
        // An invalid request may be the point of the line.
        let must_be_valid = !patterns.iter().any(
            |pattern| matches!(pattern, Pattern::Error(name) if name == "ValidationException"),
        );
        let mut call = Call {
            target,
            operation: operation.name,
            parameters: Vec::new(),
            reads: None,
            caller: Caller::default(),
            attempts: SDK_ATTEMPTS,
            patterns,
            expected: expected.map_or("ok".to_owned(), |words| words.join(" ")),
        };
        for word in request[..at].iter().chain(&request[at + 1..]) {
            match setting(word)? {
                ("reads", mode) => {
                    let modes = [
                        ReadMode::Linearizable,
                        ReadMode::Lease,
                        ReadMode::Local,
                        ReadMode::Eventual,
                    ];
                    let known = modes.into_iter().find(|known| known.name() == mode);
                    call.reads =
                        Some(known.ok_or_else(|| {
                            unknown("read mode", mode, modes.map(ReadMode::name))
                        })?);
                }
                ("attempts", count) => call.attempts = number(count, 100)? as u32,
                ("as", caller) => call.caller = parse_caller(caller)?,
                (path, value) => {
                    let member = Member::of(operation.input, path, false)
                        .map_err(|what| format!("{}: {what}", operation.name))?;
                    let value = Template::parse(value, &member, &self.scope)
                        .map_err(|what| format!("{path}: {what}"))?;
                    if must_be_valid {
                        value
                            .check_enumeration()
                            .map_err(|what| format!("{path}: {what}"))?;
                    }
                    if call.parameters.iter().any(|(other, _)| {
                        other.starts_with(&member.path) || member.path.starts_with(other)
                    }) {
                        return Err(format!("{path} is set twice"));
                    }
                    call.parameters.push((member.path, value));
                }
            }
        }
        let is_set = |name: &str| call.parameters.iter().any(|(path, _)| path[0] == name);
        match model
            .members(operation.input)
            .iter()
            .find(|member| must_be_valid && member.required && !is_set(member.name))
        {
            Some(missing) => Err(format!(
                "{} requires the parameter {}",
                operation.name, missing.name
            )),
            None => Ok(call),
        }
    }
}

/// Parses an account ID, `role/NAME`, or the ARN of a role or of an account's root.
fn parse_caller(text: &str) -> Result<Caller, String> {
    let (account, resource) = match text
        .strip_prefix("arn:aws:iam::")
        .and_then(|rest| rest.split_once(':'))
    {
        Some((account, resource)) => (Some(account), resource),
        None if text.starts_with("role/") => (None, text),
        None => (Some(text), "root"),
    };
    let is_name = |name: &&str| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-.@/".contains(c))
    };
    let role = resource.strip_prefix("role/").filter(is_name);
    match account.is_none_or(|account| account.parse::<AccountId>().is_ok())
        && (role.is_some() || resource == "root")
    {
        true => Ok(Caller {
            account: account.map(str::to_owned),
            role: role.map(str::to_owned),
        }),
        false => Err(format!(
            "`{text}` is not a caller; use a 12-digit account ID, role/NAME or the ARN of a role"
        )),
    }
}
