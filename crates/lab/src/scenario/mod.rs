//! Parses and validates scenario files. A scenario describes one experiment: its cluster, clients, faults and expected
//! results.
//!
//! The same file format serves both execution modes: `keyrum lab sim` simulates a scenario, and `keyrum lab run` runs
//! it on real processes. A scenario is validated for its [`ExecutionMode`] before anything starts, and an error names
//! the line of the file.
//!
//! Most modules here concern faults. In the order in which a fault passes through them:
//!
//! | Step | Modules |
//! |---|---|
//! | Parse a table or a script's line | `fault_table`, `fault_words` |
//! | Convert it into a [`FaultPlan`] | `fault_command`, `lab_fault`, `fault_plan` |
//! | Check it against the mode and the topology | `fault_checks`, `fault_kinds` |
//! | Add the random faults of a seed | `planner`, `fault_generator` |
//! | Resolve roles such as `leader`, when it is due | `fault_targets` |
//! | Translate it for a backend | `injection`, [`effect`] |
//!
//! The doc comments of the file's fields are copied into `docs/reference/scenario.md`.
//! `cluster-config/experiments/all-faults.toml` explains every setting with an example.

mod application;
mod cross_table;
mod disaster;
pub mod effect;
mod events;
mod fault_checks;
mod fault_command;
mod fault_generator;
mod fault_kinds;
pub mod fault_modes;
mod fault_plan;
pub mod fault_suggestions;
mod fault_table;
mod fault_targets;
mod fault_words;
pub mod impairment;
mod inject_settings;
mod injection;
mod key_store_faults;
mod lab_fault;
mod limits;
mod liveness;
mod overrides;
mod planner;
mod question;
mod random;
mod recorded_fault;
#[cfg(test)]
mod tests;
mod topology;
mod without;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use keyrum_node::deployment::Emulation;
use keyrum_node::topology::link::LinkPlan;
use keyrum_types::{Mechanism, text};
use serde::Deserialize;
use serde::de::{self, Deserializer};
use toml::Spanned;
use toml::de::DeTable;

use crate::catalog;
use crate::formatting::list;
pub use crate::names::REGIONS;
use crate::script::{Script, expand_constants, uses_constant};

pub use crate::node_choice::NodeChoice;
pub use disaster::Disaster;
pub use events::{ANY_REGION, Event};
pub use fault_generator::DrawnFault;
pub(crate) use fault_generator::{long_tail, roles};
pub(crate) use fault_kinds::Scope;
pub use fault_kinds::{Component, FaultKind};
pub(crate) use fault_plan::Action;
pub use fault_plan::{FaultPlan, Origin};
use fault_table::FaultTable;
pub use fault_targets::Targets;
pub(crate) use fault_targets::is_event_target;
pub use key_store_faults::StoreFault;
pub use keyrum_peers::faults::{Direction, Rate};
pub use limits::NodeLimits;
pub use liveness::LivenessPhase;
pub use overrides::Override;
pub use planner::{MixedRun, RANDOM_FROM_MS};
pub use question::Question;
pub use random::Random;
pub(crate) use recorded_fault::RecordedFault;
pub use topology::{NODES_MAX, REGIONS_MAX, Topology};
use without::Without;
pub use workloads::{ReadersTable, WorkloadTable};

/// The longest run, in minutes: 60 days, which already take days to simulate.
pub const MINUTES_MAX: f64 = 86_400.0;

/// The allowed duration of a run, in minutes.
const MINUTES: std::ops::RangeInclusive<f64> = 0.05..=MINUTES_MAX;

/// A scenario describes one experiment: the cluster, the clients, the faults and the expected results.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// A one-line title, which appears in the output and in the report.
    pub title: String,
    /// A description of the experiment for readers of the report.
    #[serde(default)]
    pub about: String,
    /// The length of the period in which faults are injected, in minutes from 0.05 to 86400. `keyrum lab sim` counts
    /// simulated minutes. A run with a script lasts as long as the script, and this field limits only its random
    /// faults.
    #[serde(default = "one")]
    minutes: Spanned<f64>,
    /// How long the command in `keyrum lab run FILE -- COMMAND` may keep running after the faults have ended. Default:
    /// `"1m"`.
    #[serde(default, deserialize_with = "some_time")]
    pub program_limit: Option<Duration>,
    /// Whether the run ends with the final audit, which restarts every node, reads everything back and
    /// advances the clocks past every deadline. Measurements exclude it. Only a simulation has one. Default: `false`.
    #[serde(default)]
    audit: Option<Spanned<bool>>,
    /// Whether the run ends by comparing the API, the store and the RPC layer with reference models.
    /// Requires `audit`. Default: `false`.
    #[serde(default)]
    conformance: Option<Spanned<bool>>,
    /// Whether a simulation makes the clients call just before each fault, and tests extra reads and recoveries from
    /// copies of the disks. This distorts measurements. Default: `false`.
    #[serde(default)]
    stress: Option<Spanned<bool>>,
    /// The Regions and nodes of the cluster. Default: three Regions of three nodes.
    #[serde(default)]
    pub topology: Topology,
    /// The safety mechanisms to switch off, such as `["read-index"]`, or `"none"`. Only a simulation can run without
    /// one. Default: none.
    #[serde(default)]
    without: Option<Spanned<Without>>,
    /// The disaster that ends a simulation, as with `--disaster`: `"log-loss"`, `"region-loss"`, `"cluster-loss"`,
    /// `"region-removal"` or `"region-addition"`. It tests Keyrum itself. A script uses `backup`, `restore` and
    /// `reconcile` instead. Default: none.
    #[serde(default)]
    disaster: Option<Spanned<Disaster>>,
    /// Internal limits of the nodes, such as batch sizes.
    #[serde(default)]
    limits: Option<Spanned<NodeLimits>>,
    /// A phase in which a majority must keep serving, however slow the other nodes are.
    #[serde(default)]
    liveness: Option<Spanned<LivenessPhase>>,
    /// Latency and packet loss between pairs of Regions for the whole run, each in a `[[link]]` table.
    #[serde(default, rename = "link")]
    links: Vec<Spanned<LinkPlan>>,
    /// Faults that are injected at random times.
    #[serde(default)]
    pub random: Option<Random>,
    /// Faults that are injected at fixed times, each in a `[[fault]]` table.
    #[serde(default, rename = "fault")]
    fault_tables: Vec<Spanned<FaultTable>>,
    /// Groups of clients, each in a `[[workload]]` table. Default: the lab's standard clients, or none with a script.
    #[serde(default, rename = "workload")]
    workload_tables: Vec<Spanned<WorkloadTable>>,
    /// The expected verdicts of checkers, each in an `[[expect]]` table.
    #[serde(default, rename = "expect")]
    expectations: Vec<Spanned<Expectation>>,
    /// The question that the experiment asks, and the results that answer it.
    #[serde(default)]
    pub question: Option<Question>,
    /// The requests, faults and waits of the experiment, in the language of the script reference. Write the script
    /// between lines of `'''`, above the first table.
    #[serde(default)]
    script: Option<Spanned<String>>,
    /// Values that the script and `inject` use as `$NAME`, and that `--set values.NAME=VALUE` and `--vary` can replace.
    #[serde(default)]
    values: BTreeMap<String, ScriptValue>,
    /// The faults that `fault_tables` describe.
    #[serde(skip)]
    faults: Vec<FaultPlan>,
    /// The parsed script.
    #[serde(skip)]
    parsed: Option<Rc<Script>>,
    /// The settings from the command line that replaced those in the file.
    #[serde(skip)]
    pub overrides: Vec<Override>,
    /// Whether this is an entry of the [`catalog`] with other settings.
    #[serde(skip)]
    pub(crate) is_changed_built_in: bool,
    /// The text of the file.
    #[serde(skip)]
    text: String,
}

/// The text that a script's `$NAME` stands for.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged, expecting = "a value must be a string, a number or a Boolean")]
enum ScriptValue {
    Text(String),
    Number(f64),
    Flag(bool),
}

/// The verdict that a checker is expected to return. The run fails if the checker returns the opposite verdict, and is
/// inconclusive if the checker cannot decide.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expectation {
    /// The checker's name, such as `"linearizable"`.
    pub checker: String,
    /// The expected verdict, as a string in quotes.
    pub verdict: ExpectedVerdict,
}

/// A verdict is a checker's conclusion about one property of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExpectedVerdict {
    /// The property held.
    True,
    /// The checker found a violation of the property.
    False,
    /// The checker could not determine whether the property held.
    Unknown,
    /// Every verdict is accepted. The checker runs, but does not affect the result.
    Any,
}

/// The environment in which a scenario runs: the simulator or real processes. It determines which faults are available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecutionMode {
    /// `keyrum lab sim`.
    Simulation,
    /// `keyrum lab run`.
    Processes {
        /// Whether `--power-loss` was given, which lets the processes lose their unsynced writes.
        power_loss: bool,
    },
}

impl ExecutionMode {
    /// Returns the reason why unsynced writes cannot be lost in this mode, or `None` if they can.
    fn power_loss_unsupported_reason(self) -> Option<&'static str> {
        let is_supported_platform = cfg!(all(target_os = "linux", target_env = "gnu"));
        match self {
            Self::Simulation | Self::Processes { power_loss: true } => None,
            Self::Processes { power_loss: false } if is_supported_platform => Some(
                "the kernel still flushes the unsynced writes of a killed process. To discard \
                 them, build the power-loss library with `cargo build --package \
                 keyrum-powerloss` (target/debug/libkeyrum_powerloss.so) and pass it to `keyrum \
                 lab run --power-loss LIBRARY`, or use `keyrum lab sim`",
            ),
            Self::Processes { power_loss: false } => Some(
                "the kernel still flushes the unsynced writes of a killed process, and the \
                 library that discards them requires Linux with glibc; use `keyrum lab sim`",
            ),
        }
    }
}

/// The reason why a scenario could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// The file cannot be read.
    #[error("cannot read the scenario {}: {cause}; {}", file.display(), catalog::advice(file))]
    Unreadable {
        /// The scenario file.
        file: PathBuf,
        /// The I/O error.
        cause: std::io::Error,
    },
    /// The contents of the file are invalid.
    #[error("{}{}: {message} ({advice})",
        file.display(), line.map_or_else(String::new, |line| format!(", line {line}")))]
    Invalid {
        /// The scenario file.
        file: PathBuf,
        /// The line number, counted from 1. `None` if the problem has no position, such as a missing setting.
        line: Option<usize>,
        /// The description of the problem.
        message: String,
        /// Where to learn the right form.
        advice: &'static str,
    },
    /// The file is invalid with the settings from the command line.
    #[error("{}{} with {settings}: {message}", file.display(), line.map_or_else(String::new, |line| format!(", line {line},")))]
    Overridden {
        /// The scenario file.
        file: PathBuf,
        /// The line number, counted from 1. `None` if the problem is in a setting from the command line.
        line: Option<usize>,
        /// The settings from the command line.
        settings: String,
        /// The description of the problem.
        message: String,
    },
}

const SETTINGS_ADVICE: &str = "for an example, run `keyrum lab sim all-faults --print-scenario`";
const SCRIPT_ADVICE: &str = "the manual lists every statement of a script, in docs/reference/script.md";

/// A validation error: its byte offset in the scenario file, and its message.
type ValidationError = (usize, String);

/// Returns where a field is in the file, if it is `true`.
fn offset_if_true(field: Option<&Spanned<bool>>) -> Option<usize> {
    field.filter(|field| *field.get_ref()).map(|field| field.span().start)
}

impl Scenario {
    /// Reads a scenario file or an entry of the [`catalog`], and checks that it can run in this mode.
    pub fn load(file: &Path, execution_mode: ExecutionMode) -> Result<Self, ScenarioError> {
        Self::load_with(file, execution_mode, &[])
    }

    /// Like [`Self::load`], with some of the file's settings replaced.
    pub fn load_with(
        file: &Path,
        execution_mode: ExecutionMode,
        overrides: &[Override],
    ) -> Result<Self, ScenarioError> {
        let has_application = false;
        Self::parse_with(file, &Self::read_text(file)?, execution_mode, overrides, has_application)
    }

    /// Returns the text of a scenario file or of an entry of the [`catalog`].
    pub fn read_text(file: &Path) -> Result<String, ScenarioError> {
        let bytes = catalog::read(file).map_err(|cause| ScenarioError::Unreadable { file: file.to_owned(), cause })?;
        text::decode(&bytes).and_then(text::normalize_line_ends).map_err(|error| ScenarioError::Invalid {
            file: file.to_owned(),
            line: Some(error.line),
            message: error.problem.to_owned(),
            advice: SETTINGS_ADVICE,
        })
    }

    /// Parses the text of a scenario, and checks that it can run in this mode. `file` is used in error messages.
    pub fn parse(file: &Path, text: &str, execution_mode: ExecutionMode) -> Result<Self, ScenarioError> {
        let has_application = false;
        Self::parse_with(file, text, execution_mode, &[], has_application)
    }

    /// Like [`Self::parse`], with some of the text's settings replaced.
    fn parse_with(
        file: &Path,
        text: &str,
        execution_mode: ExecutionMode,
        overrides: &[Override],
        has_application: bool,
    ) -> Result<Self, ScenarioError> {
        // Builds the error for a problem at a byte offset of the file.
        let invalid_with = |advice: &'static str, offset: Option<usize>, mut message: String| {
            let line = offset
                .and_then(|offset| text.as_bytes().get(..offset))
                .map(|before| before.iter().filter(|byte| **byte == b'\n').count() + 1);
            if let Some(hint) = line.and_then(|line| text::suspicious_character_hint(text, line)) {
                message += &format!(" ({hint})");
            }

            let file = file.to_owned();
            match overrides {
                [] => ScenarioError::Invalid { file, line, message, advice },
                _ => ScenarioError::Overridden { file, line, settings: list(overrides), message },
            }
        };
        let invalid = |offset: Option<usize>, message: String| invalid_with(SETTINGS_ADVICE, offset, message);
        let malformed = |error: toml::de::Error| {
            let offset = error.span().map(|span| span.start);
            let mut message = Emulation::complete_key_list(&error.message().replace('\n', ", "));
            if message.starts_with("unknown field `script`") {
                message = "`script` must come before the first [table] of the file".to_owned();
            }
            if message.ends_with("expected struct Question") {
                message = "write the question as a table: [question], and below it text = \"...\"".to_owned();
            }
            invalid(offset, message)
        };

        // Parse the TOML and apply the overrides.
        let mut table = DeTable::parse(text).map_err(malformed)?;
        // The settings that replace a whole fault or its kind come first, so that the others apply to the result.
        let mut ordered = Vec::from_iter(overrides);
        ordered.sort_by_key(|setting| [".inject", ".kind"].map(|field| !setting.name.ends_with(field)));
        for setting in ordered {
            setting.apply(table.get_mut(), has_application).map_err(|message| invalid(None, message))?;
        }
        fault_table::reject_kinds(table.get_ref()).map_err(|(offset, message)| invalid(Some(offset), message))?;
        overrides::remove_zero_faults(table.get_mut(), overrides);
        let emulation = topology::take_emulation(table.get_mut());
        let mut scenario = Self::deserialize(toml::Deserializer::from(table)).map_err(malformed)?;
        scenario.topology.emulation = emulation.map_err(|(offset, message)| invalid(Some(offset), message))?;
        scenario.overrides = overrides.to_vec();
        text.clone_into(&mut scenario.text);
        // The text decides, because the runs of a batch read a copy.
        scenario.is_changed_built_in = !overrides.is_empty() && catalog::entries().any(|entry| entry.text == text);

        // Parse the faults, and resolve the workloads' nodes.
        let constants = scenario.constants();
        for table in &scenario.fault_tables {
            let offset = table.span().start;
            let table =
                FaultTable { inject: expand_constants(&table.get_ref().inject, &constants), ..table.get_ref().clone() };
            let fault = table
                .to_plan()
                .map_err(|message| invalid(Some(offset), format!("fault {}: {message}", table.name())))?;
            scenario.faults.push(fault);
        }
        for workload in &mut scenario.workload_tables {
            let offset = workload.span().start;
            let workload = workload.get_mut();
            let kind = workload.kind.clone();
            workload
                .resolve_routes()
                .map_err(|message| invalid(Some(offset), format!("workload {kind}: {message}")))?;
        }

        // Validate the tables first, because the script is checked against them.
        scenario.check(execution_mode).map_err(|(offset, message)| invalid(Some(offset), message))?;
        let parsed = scenario.parse_script(text, execution_mode, has_application);
        let parsed = parsed.map_err(|(offset, message)| invalid_with(SCRIPT_ADVICE, Some(offset), message))?;
        scenario.parsed = parsed.map(Rc::new);
        Ok(scenario)
    }

    /// Returns what a report needs so that its reader can repeat a run with this seed.
    pub fn source(&self, seed: u64) -> crate::experiment::RunSource {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        crate::experiment::RunSource { version, seed, scenario: self.text.clone() }
    }

    /// Returns the text that each name in `[values]` stands for.
    fn constants(&self) -> BTreeMap<String, String> {
        let text = |value: &ScriptValue| match value {
            ScriptValue::Text(text) => text.clone(),
            ScriptValue::Number(number) => number.to_string(),
            ScriptValue::Flag(flag) => flag.to_string(),
        };
        self.values.iter().map(|(name, value)| (name.clone(), text(value))).collect()
    }

    /// Parses the scenario's script, if it has one. `text` is the whole file, from which line numbers are computed.
    fn parse_script(
        &self,
        text: &str,
        execution_mode: ExecutionMode,
        has_application: bool,
    ) -> Result<Option<Script>, ValidationError> {
        let Some(source) = &self.script else {
            return Ok(None);
        };
        let (before, literal) = text.split_at(source.span().start.min(text.len()));
        // TOML drops a line break that follows the opening quotes.
        let skipped = usize::from(literal.trim_start_matches(['"', '\'']).starts_with(['\r', '\n']));
        let first_line = before.matches('\n').count() + 1 + skipped;

        // The script need not use a value that a fault does, or that the application may.
        let mut values = self.constants();
        let injects = Vec::from_iter(self.fault_tables.iter().map(|table| table.get_ref().inject.as_str()));
        values.retain(|name, _| {
            uses_constant(source.get_ref(), name)
                || !has_application && !injects.iter().any(|inject| uses_constant(inject, name))
        });
        let parsed = Script::parse(source.get_ref(), first_line, values, self, execution_mode);

        // Convert the error's line number into a byte offset in the file.
        parsed.map(Some).map_err(|(line, message)| {
            let lines = text.split_inclusive('\n').take(line - 1);
            (lines.map(str::len).sum(), message)
        })
    }

    /// Returns the scenario's script, if it has one.
    pub fn script(&self) -> Option<&Rc<Script>> {
        self.parsed.as_ref()
    }

    /// Returns the length of the period in which faults are injected, in minutes.
    pub fn minutes(&self) -> f64 {
        *self.minutes.get_ref()
    }

    /// Returns the safety mechanisms that the scenario switches off.
    pub fn without(&self) -> BTreeSet<Mechanism> {
        self.without.as_ref().map_or_default(|without| without.get_ref().0.clone())
    }

    /// Returns the disaster that ends the run, if it has one.
    pub fn disaster(&self) -> Option<Disaster> {
        self.disaster.as_ref().map(|disaster| *disaster.get_ref())
    }

    /// Returns whether the run ends with the final audit.
    pub fn has_audit(&self) -> bool {
        offset_if_true(self.audit.as_ref()).is_some()
    }

    /// Returns whether the comparisons with reference models follow the final audit.
    pub fn has_conformance(&self) -> bool {
        offset_if_true(self.conformance.as_ref()).is_some()
    }

    /// Removes the comparisons with reference models.
    pub fn skip_conformance(&mut self) {
        self.conformance = None;
    }

    /// Returns whether the simulator adds calls, reads and recoveries at risky moments.
    pub fn has_stress(&self) -> bool {
        offset_if_true(self.stress.as_ref()).is_some()
    }

    /// Returns the `[limits]` table.
    pub fn limits(&self) -> NodeLimits {
        self.limits.as_ref().map_or_default(|limits| *limits.get_ref())
    }

    /// Returns the `[liveness]` table.
    pub fn liveness_phase(&self) -> Option<LivenessPhase> {
        self.liveness.as_ref().map(|phase| *phase.get_ref())
    }

    /// Returns the faults of the `[[fault]]` tables.
    pub fn faults(&self) -> impl Iterator<Item = &FaultPlan> {
        self.faults.iter()
    }

    /// Returns the fault kinds that the `[[fault]]` tables and the `[random]` table name explicitly.
    fn fault_kinds(&self) -> Vec<FaultKind> {
        let mut kinds: Vec<_> = self.faults().map(|fault| fault.kind).collect();
        if let Some(random) = &self.random {
            kinds.extend(random.named_kinds());
        }
        kinds
    }

    /// Returns whether the scenario or its reference model may inject an [`effect::Effect::Service`].
    pub fn has_service_faults(&self) -> bool {
        let scripted = self.script().into_iter().flat_map(|script| script.fault_kinds());
        self.has_conformance() || scripted.chain(self.fault_kinds()).any(|kind| kind.component() == Component::Api)
    }

    /// Returns the `[[workload]]` tables.
    pub fn workload_tables(&self) -> impl Iterator<Item = &WorkloadTable> {
        self.workload_tables.iter().map(Spanned::get_ref)
    }

    /// Validates every table of the scenario, except the script.
    fn check(&self, execution_mode: ExecutionMode) -> Result<(), ValidationError> {
        if !MINUTES.contains(self.minutes.get_ref()) {
            let min = MINUTES.start();
            let max = MINUTES.end();
            let message = format!("`minutes` must be from {min} to {max}");
            return Err((self.minutes.span().start, message));
        }
        if let Some(without) = &self.without {
            without.get_ref().check(execution_mode).map_err(|message| (without.span().start, message))?;
        }
        if let Some(limits) = &self.limits
            && execution_mode != ExecutionMode::Simulation
        {
            let message = "the limits of a real node are fixed; remove [limits], or use `keyrum lab sim`";
            return Err((limits.span().start, message.to_owned()));
        }
        if let Some(phase) = &self.liveness
            && execution_mode != ExecutionMode::Simulation
        {
            let message = "only a simulation has a liveness phase; remove [liveness], or use `keyrum lab sim`";
            return Err((phase.span().start, message.to_owned()));
        }

        self.topology.check()?;
        self.check_extra_checks(execution_mode)?;
        self.check_procedures(execution_mode)?;
        if let Some(random) = &self.random {
            random.check(execution_mode, &self.topology)?;
        }

        for (table, fault) in self.fault_tables.iter().zip(&self.faults) {
            let name = fault.written_name().unwrap_or_default();
            self.check_fault(fault, execution_mode)
                .map_err(|message| (table.span().start, format!("fault {name}: {message}")))?;
        }

        for workload in &self.workload_tables {
            let offset = workload.span().start;
            let WorkloadTable { kind, region, .. } = workload.get_ref();
            let invalid = |message: String| (offset, format!("workload {kind}: {message}"));
            self.check_region(region.as_deref()).map_err(invalid)?;
            workload.get_ref().to_workload(&self.topology).map_err(invalid)?;
        }

        self.check_links_and_expectations()
    }

    /// Checks that the topology has the named Region, if one is named.
    pub(crate) fn check_region(&self, name: Option<&str>) -> Result<(), String> {
        let regions = self.topology.regions();
        match name.filter(|name| !regions.iter().any(|region| region == name)) {
            None => Ok(()),
            Some(name) => Err(format!("there is no Region {name}; the topology has {}", regions.join(", "))),
        }
    }
}

/// Returns the default of `minutes`.
fn one() -> Spanned<f64> {
    Spanned::new(0..0, 1.0)
}

/// Deserializes a duration with a unit, such as `"500ms"`.
fn time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)
        .map_err(|_| de::Error::custom("expected a duration with a unit, such as \"500ms\" or \"10s\""))?;
    let invalid =
        |_| de::Error::custom(format!("{text:?} is not a valid duration; use a value such as 500ms, 10s or 2m"));
    humantime::parse_duration(&text).map_err(invalid)
}

/// Deserializes a duration for an optional field.
fn some_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    time(deserializer).map(Some)
}
