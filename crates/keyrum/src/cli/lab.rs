//! The subcommands and arguments of `keyrum lab`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PathBufValueParser, PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Args, Subcommand};
use keyrum_lab::catalog;
use keyrum_lab::measure::Metric;
use keyrum_lab::outputs::Outputs;
use keyrum_lab::scenario::MINUTES_MAX;
use keyrum_lab::scenario::Override;
use keyrum_lab::summary::Detail;
use keyrum_lab::sweep::Axis;
use keyrum_node::deployment::{DEPLOYMENT, Deployment, EMULATION};
use keyrum_runner::RunOptions;
use keyrum_sim::{NODES_MAX, REGIONS_MAX};
use keyrum_types::{Mechanism, NodeId};

use super::headings::{FAULTS, OUTPUT};

#[derive(Debug, Subcommand)]
pub(crate) enum Lab {
    /// List the built-in experiments, each with the question that it answers
    ///
    /// The commands `sim`, `run`, `sweep` and `compare` take the name of a built-in experiment, or a scenario file that
    /// describes your own. If a file has the same name as an experiment, they use the file.
    List {
        /// Describe only this experiment or scenario file
        #[arg(value_name = "SCENARIO", value_parser = scenario_file_parser())]
        scenario: Option<PathBuf>,
    },
    /// Find the KMS failures that break your application, by rerunning it with each failure at each of its calls
    ///
    /// The exit status is 0 if your application succeeded or failed without harm under every fault, 1 if a fault
    /// exposed a problem in it, and 3 if the result is inconclusive, for example because a failure is unclear.
    #[command(after_help = "Examples:
  # Try every failure at every KMS call of a program
  keyrum lab explore --may-fail -- python3 app.py

  # Check that no failure leaves plaintext behind
  keyrum lab explore --may-fail --check '! grep -s card.4111 export.txt' -- python3 app.py

  # Require it to survive a Region outage too, and write an HTML report
  keyrum lab explore --may-fail --must-fail-over --output explore.html -- python3 app.py")]
    Explore(Box<super::LabExplore>),
    /// Simulate up to three Regions of up to five nodes, with a deterministic network, disk and clock
    ///
    /// Name a built-in experiment or a scenario file to simulate it. Without one, Keyrum makes up a small cluster, its
    /// clients and its faults from the seed, so every seed is a different test.
    ///
    /// To choose the cluster yourself without a scenario, pass --region-count, --nodes, --minutes, --disaster or
    /// --measure, or load your own keys. Keyrum then simulates its standard test, the mixed run, in which nodes and
    /// links fail at random while clients use multi-Region keys.
    ///
    /// With --json, each seed's verdict is one line, and --seeds adds a summary line.
    #[command(after_help = "Examples:
  # Run a built-in experiment, and write a report with its space-time diagram
  keyrum lab sim bridge --output bridge.html

  # Copy an experiment, to edit and run it
  keyrum lab sim leader-crash --print-scenario > mine.toml
  keyrum lab sim mine.toml --measure

  # Search for a run that fails without the pre-vote
  keyrum lab sim --without pre-vote

  # Run 20 simulations with random faults
  keyrum lab sim --seeds 20")]
    Sim(Box<LabSim>),
    /// Run an experiment on real processes, and check the history that clients observed
    ///
    /// With --json, each seed's verdict is one line, --seeds adds a summary line, and COMMAND prints to standard error.
    #[command(after_help = "Examples:
  # Run an experiment, and write an HTML report
  keyrum lab run stale-read-local --output stale.html

  # Use your own application as the workload
  keyrum lab run lost-answers -- python3 app.py

  # Hold a game day: inject faults by hand in a shell, and exit it to get the report
  keyrum lab run mine.toml -- bash")]
    Run(Box<LabRun>),
    /// Run a scenario with every combination of some settings, and compare availability, latency and staleness
    ///
    /// Without COMMAND, the runs are simulated. With it, they use real processes as `keyrum lab run` does, one run at a
    /// time, and the metrics are those of your application.
    #[command(after_help = "Examples:
  # Run a built-in sweep with its own settings
  keyrum lab sweep election-timeout

  # Compare three read modes and two election timeouts, with 10 seeds each
  keyrum lab sweep read-modes --vary reads=linearizable,lease,local \\
    --vary election_timeout=300ms,1s --seeds 10 --output sweep.html --csv sweep.csv

  # Compare two policies of your application, which reads KEYRUM_LAB_VALUES_POLICY
  keyrum lab sweep brown-out --vary values.policy=retry,fallback --seeds 3 -- python3 app.py")]
    Sweep(Box<LabSweep>),
    /// Simulate a scenario with and without a safety mechanism, and show what the mechanism prevents and what it costs
    ///
    /// Without arguments, the command lists the safety mechanisms that you can switch off, such as Raft's read index.
    /// The exit status is 0 if the simulation fails only with the mechanism off, 1 if it fails with the mechanism on,
    /// and 3 if the comparison shows no difference.
    #[command(after_help = "Examples:
  # See what the read index is for, with a diagram of both runs
  keyrum lab compare --without read-index --output read-index.html

  # Find out whether another scenario needs the pre-vote
  keyrum lab compare bridge --without pre-vote --seeds 10")]
    Compare(Box<LabCompare>),
    /// Create an HTML report from an experiment's history, with verdicts, violations and a timeline
    Report(LabReport),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabRun {
    /// A name from `keyrum lab list`, or a scenario file
    #[arg(value_name = "SCENARIO", value_parser = scenario_file_parser())]
    pub(crate) file: PathBuf,
    /// Replace a setting of the scenario, such as reads=local, nodes=5 or fault.1.for=10s. May be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub(crate) overrides: Vec<Override>,
    #[command(flatten)]
    pub(crate) project: super::NamedProject,
    #[command(flatten)]
    pub(crate) deployment: Deployment,
    /// Seed for the clients' choices and the random faults. It does not fix the timing of requests
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) seed: u64,
    /// Run the experiment COUNT times in sequence, with consecutive seeds starting at --seed. The names of output files
    /// include the seed
    #[arg(long, value_name = "COUNT", conflicts_with = "keep")]
    pub(crate) seeds: Option<NonZeroU64>,
    #[command(flatten)]
    pub(crate) outputs: LabOutputs,
    /// Inject partitions and packet loss by dropping real packets in a private network namespace (requires Linux and
    /// nft)
    #[arg(long)]
    pub(crate) packets: bool,
    /// Run on simulated hosts, one for each node of a Region. Each host is a network namespace, and network faults drop
    /// packets between the hosts (requires Linux and nft)
    #[arg(long, conflicts_with_all = ["packets", "power_loss"])]
    pub(crate) hosts: bool,
    /// Keep the cluster's data in this new directory. By default, the data is removed after the run
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// Start the nodes with this library, so that a simulated power loss discards their unsynced writes. Build the
    /// library with `cargo build --package keyrum-powerloss`
    #[arg(long, value_name = "LIBRARY")]
    pub(crate) power_loss: Option<PathBuf>,
    /// How long COMMAND may keep running after the last fault has ended, such as 5m [default: the scenario's
    /// program_limit, or 1m]
    #[arg(long, value_parser = super::parse_whole_millis, value_name = "DURATION", requires = "command")]
    pub(crate) program_limit: Option<Duration>,
    /// Your own application, to run as the workload. Environment variables point its AWS clients, and any `keyrum
    /// fault` or `keyrum clock` command that it runs, at the cluster. Its requests are recorded and checked. A shell
    /// without a script, such as `bash`, begins a game day instead: the scenario's clients run until you exit it
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// The flags that choose an experiment's output files and measurements.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LabOutputs {
    /// Write the history of all requests and faults to this file. The format is JSON by default. For an external
    /// consistency checker, end the name in .edn (Jepsen's EDN), .elle.edn (Elle) or .jsonl (Porcupine)
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(crate) history: Option<PathBuf>,
    /// Write an HTML report of the experiment to this file
    #[arg(long = "output", short = 'o', value_name = "FILE.html", help_heading = OUTPUT)]
    pub(crate) report: Option<PathBuf>,
    /// Also print the main metrics, such as availability and latency. With --verbose or --json, print all of them
    #[arg(long, help_heading = OUTPUT)]
    pub(crate) measure: bool,
    #[command(flatten)]
    pub(crate) view: LabView,
}

/// The flags that choose which results are shown. They never change a run.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LabView {
    /// Show these metrics instead of the scenario's, such as p99_ms,failover_ms
    #[arg(long = "metric", value_parser = Metric::parse, value_delimiter = ',', value_name = "NAME,...", help_heading = OUTPUT)]
    pub(crate) metrics: Vec<&'static Metric>,
    /// Print all details after the answer
    #[arg(long, help_heading = OUTPUT)]
    pub(crate) verbose: bool,
}

impl LabView {
    /// Returns how much to print of a run of this scenario.
    pub(crate) fn detail(&self, scenario: Option<&Path>) -> Detail {
        match scenario.and_then(catalog::find) {
            _ if self.verbose => Detail::Full,
            Some(_) => Detail::Answer,
            None => Detail::Evidence,
        }
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabSweep {
    /// A name from `keyrum lab list`, or a scenario file
    #[arg(value_name = "SCENARIO", value_parser = scenario_file_parser())]
    pub(crate) file: PathBuf,
    /// Run the scenario with each of these values of a setting, such as nodes=3,5, or fault.1.for=2s,10s for a fault's
    /// duration. May be repeated; the first setting is the x axis of the plots. Required unless you pass --without or
    /// name a built-in sweep
    #[arg(long, value_name = "NAME=VALUE,...")]
    pub(crate) vary: Vec<Axis>,
    /// Also run every combination without each of these safety mechanisms. `keyrum lab compare` lists them
    #[arg(long, value_parser = mechanism_parser(), value_delimiter = ',', hide_possible_values = true, value_name = "MECHANISM,...")]
    pub(crate) without: Vec<Mechanism>,
    /// Replace a setting in every run, such as reads=local, nodes=5 or fault.1.for=10s. May be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub(crate) overrides: Vec<Override>,
    #[command(flatten)]
    pub(crate) project: super::NamedProject,
    #[command(flatten)]
    pub(crate) deployment: Deployment,
    /// The first seed of each combination
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) seed: u64,
    /// Number of consecutive seeds for each combination
    #[arg(long, default_value = "5", value_name = "COUNT")]
    pub(crate) seeds: NonZeroU32,
    /// Write an HTML report with plots, all values and replay commands to this file
    #[arg(long = "output", short = 'o', value_name = "FILE.html", help_heading = OUTPUT)]
    pub(crate) report: Option<PathBuf>,
    /// Write one CSV row for each combination to this file
    #[arg(long, value_name = "FILE.csv", help_heading = OUTPUT)]
    pub(crate) csv: Option<PathBuf>,
    /// Write the plots as one SVG image to this file
    #[arg(long, value_name = "FILE.svg", help_heading = OUTPUT)]
    pub(crate) plot: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) view: LabView,
    /// Your own application, to run as the workload. It gets each setting in an environment variable: values.policy in
    /// KEYRUM_LAB_VALUES_POLICY, and nodes in KEYRUM_LAB_NODES
    #[arg(last = true, value_name = "COMMAND", conflicts_with = "without")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
#[command(mut_args(require_mechanism))]
pub(crate) struct LabCompare {
    /// The safety mechanism to switch off
    #[arg(long, value_parser = mechanism_parser(), value_name = "MECHANISM")]
    pub(crate) without: Option<Mechanism>,
    /// A name from `keyrum lab list`, or a scenario file [default: the mechanism's own scenario, which provokes its
    /// failure]
    #[arg(requires = "without", value_name = "SCENARIO", value_parser = scenario_file_parser())]
    pub(crate) scenario: Option<PathBuf>,
    /// Replace a setting of the scenario, such as nodes=5 or node_round_trip_ms=40. May be repeated
    #[arg(long = "set", requires = "without", value_name = "NAME=VALUE")]
    pub(crate) overrides: Vec<Override>,
    #[command(flatten)]
    pub(crate) project: super::NamedProject,
    #[command(flatten)]
    pub(crate) deployment: Deployment,
    /// Seed of both runs
    #[arg(long, requires = "without", default_value_t = 1, value_name = "N")]
    pub(crate) seed: u64,
    /// Compare COUNT consecutive seeds starting at --seed, and show the first one that fails
    #[arg(long, requires = "without", value_name = "COUNT")]
    pub(crate) seeds: Option<NonZeroU32>,
    /// Write an HTML report with space-time diagrams of both runs to this file
    #[arg(long = "output", short = 'o', requires = "without", value_name = "FILE.html", help_heading = OUTPUT)]
    pub(crate) report: Option<PathBuf>,
    /// Print the mechanism's built-in scenario instead of running it
    #[arg(long, requires = "without", conflicts_with_all = ["scenario", "overrides", "seed", "seeds", "report"], help_heading = OUTPUT)]
    pub(crate) print_scenario: bool,
}

impl LabSweep {
    /// Gives a built-in sweep its own settings to vary, except those of `--set`, unless the command line varies any.
    pub(super) fn add_default_axes(&mut self) -> Result<(), clap::Error> {
        if !self.vary.is_empty() || !self.without.is_empty() {
            return Ok(());
        }

        if !self.command.is_empty() {
            let message = "a sweep of your application needs a setting to vary; add one such as --vary \
                           values.policy=a,b, and read it from KEYRUM_LAB_VALUES_POLICY\n";
            return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message));
        }

        let defaults = catalog::find(&self.file).into_iter().flat_map(|entry| entry.axes);
        self.vary = defaults
            .map(|axis| axis.parse::<Axis>().expect("the catalog's axes are valid"))
            .filter(|axis| self.overrides.iter().all(|setting| setting.name != axis.name))
            .collect();
        if self.vary.is_empty() {
            let message = "this sweep needs a setting to vary; add --vary NAME=VALUE,..., such as --vary nodes=3,5\n";
            return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message));
        }
        Ok(())
    }
}

impl LabOutputs {
    /// Returns whether a history file or a report was requested.
    pub(crate) fn writes_files(&self) -> bool {
        self.history.is_some() || self.report.is_some()
    }
}

#[derive(Debug, Args)]
pub(crate) struct LabReport {
    /// History file in JSON, as written by --history
    #[arg(value_name = "FILE.json")]
    pub(crate) file: PathBuf,
    /// Write the report to this file, or to standard output with `-` [default: the history file's path, with the
    /// extension .html]
    #[arg(long, short, value_name = "FILE.html|-", help_heading = OUTPUT)]
    pub(crate) output: Option<PathBuf>,
}

impl LabReport {
    /// Returns the report's path without `--output`, unless that path is the input itself.
    pub(crate) fn default_output(&self) -> Option<PathBuf> {
        Some(self.file.with_extension("html")).filter(|output| *output != self.file)
    }
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LabSim {
    /// Number that determines the simulation's random choices. Reuse it with the same binary to replay a run. Only a
    /// run that simulates both expiring certificates and a bandwidth limit may differ [default: 1; if --without
    /// switches off a safety mechanism, seeds are tried until one fails]
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Run COUNT consecutive seeds starting at --seed (or at 1), in parallel on all cores, with one process per seed
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["trace", "history", "report"])]
    pub(crate) seeds: Option<NonZeroU64>,
    /// Search for a failure: simulate one seed after another until a run fails, up to --seeds runs (or 1000). This is
    /// the default if you switch off a safety mechanism with --without and choose no seed
    #[arg(long, conflicts_with_all = ["trace", "history", "report", "faults", "shorten"])]
    pub(crate) until_failure: bool,
    /// Exit with 1 if the seeds never reach a code probe, an operation or a fault that they could have reached
    #[arg(long, requires = "seeds")]
    pub(crate) require_reached: bool,
    /// Always run the random scenario that --seed generates. By default, if that scenario never uses a safety mechanism
    /// that you switch off with --without, Keyrum simulates the mixed run instead
    #[arg(long)]
    pub(crate) swarm: bool,
    /// Print SCENARIO, or else the scenario that the seed draws, instead of running it
    #[arg(long, conflicts_with_all = ["overrides", "seeds", "until_failure", "without", "trace", "history", "report", "faults", "shorten"], help_heading = OUTPUT)]
    pub(crate) print_scenario: bool,
    /// A name from `keyrum lab list`, or a scenario file that sets the topology, the requests and the faults
    #[arg(conflicts_with_all = ["region_count", "nodes"], value_name = "SCENARIO", value_parser = scenario_file_parser())]
    pub(crate) scenario: Option<PathBuf>,
    /// Replace a setting of the scenario, such as reads=local, nodes=5 or fault.1.for=10s. May be repeated
    #[arg(long = "set", value_name = "NAME=VALUE", requires = "scenario")]
    pub(crate) overrides: Vec<Override>,
    #[command(flatten)]
    pub(crate) project: super::NamedProject,
    #[command(flatten)]
    pub(crate) deployment: Deployment,
    /// Duration of the fault phase, in simulated minutes. A script decides its own [default: the scenario's value, or 1]
    #[arg(long, value_parser = parse_minutes, value_name = "M")]
    pub(crate) minutes: Option<f64>,
    /// Number of Regions, 3 by default. With 2 or 3 Regions, the workload includes multi-Region keys
    #[arg(long, value_parser = parse_region_count, value_name = "1-3")]
    pub(crate) region_count: Option<usize>,
    /// Number of nodes in each Region, 3 by default. With a scenario, use --set nodes=N
    #[arg(long, value_parser = parse_node_count, value_name = "1-5")]
    pub(crate) nodes: Option<NodeId>,
    /// End the run with an operator's procedure: log-loss, region-loss, cluster-loss, region-removal or region-addition
    #[arg(long, conflicts_with = "scenario", value_name = "DISASTER", help_heading = FAULTS)]
    pub(crate) disaster: Option<keyrum_sim::Disaster>,
    /// Switch off these safety mechanisms, which `keyrum lab compare` lists
    #[arg(long, value_parser = mechanism_parser(), value_delimiter = ',', hide_possible_values = true, conflicts_with = "disaster", value_name = "MECHANISM,...", help_heading = FAULTS)]
    pub(crate) without: Vec<Mechanism>,
    /// Add the details for this mechanism's space-time diagram to the history. `keyrum lab compare` passes it.
    #[arg(long, hide = true, requires = "history", value_name = "MECHANISM")]
    pub(crate) space_time: Option<Mechanism>,
    /// Print the result in the form that the parent process of a series or a sweep reads.
    #[arg(long, hide = true, help_heading = OUTPUT)]
    pub(crate) for_parent: bool,
    /// Write the simulation's trace to this file, or to standard output with `-`
    #[arg(long, value_name = "FILE|-", help_heading = OUTPUT)]
    pub(crate) trace: Option<PathBuf>,
    /// Inject only the faults with these numbers from the seed's fault plan, or no faults with `none`
    #[arg(long, value_parser = parse_fault_numbers, conflicts_with = "seeds", value_name = "N,N,...|none", help_heading = FAULTS)]
    pub(crate) faults: Option<BTreeSet<usize>>,
    /// If the run fails, shrink its fault plan to a small set of faults that still reproduces the failure
    #[arg(long, conflicts_with_all = ["seeds", "trace", "history", "report"], help_heading = FAULTS)]
    pub(crate) shorten: bool,
    #[command(flatten)]
    pub(crate) outputs: LabOutputs,
    /// With --seeds, print the table of faults as Markdown
    #[arg(long, requires = "seeds", help_heading = OUTPUT)]
    pub(crate) markdown: bool,
}

impl LabSim {
    /// Returns how much to print.
    pub(crate) fn detail(&self) -> Detail {
        self.outputs.view.detail(self.scenario.as_deref())
    }

    /// Returns whether the seed draws the scenario, which it does unless a flag describes the run.
    pub(crate) fn is_swarm(&self) -> bool {
        self.scenario.is_none()
            && self.region_count.is_none()
            && self.deployment == Deployment::default()
            && self.nodes.is_none()
            && self.minutes.is_none()
            && self.disaster.is_none()
            && !self.outputs.measure
    }

    /// Returns whether seeds run until one fails.
    pub(crate) fn is_search(&self) -> bool {
        self.until_failure || !self.without.is_empty() && self.seed.is_none() && self.seeds.is_none()
    }

    /// Returns the most seeds that may run.
    pub(crate) fn seed_count(&self) -> u64 {
        let default = if self.is_search() { SEARCH_SEEDS_MAX } else { 1 };
        self.seeds.map_or(default, NonZeroU64::get)
    }
}

/// The number of seeds after which a search gives up.
const SEARCH_SEEDS_MAX: u64 = 1_000;

/// Lets `keyrum lab compare` accept a flag of the deployment only if it runs a comparison.
fn require_mechanism(flag: clap::Arg) -> clap::Arg {
    match flag.get_help_heading() {
        Some(DEPLOYMENT | EMULATION) => flag.requires("without").conflicts_with("print_scenario"),
        _ => flag,
    }
}

/// Returns the parser for a scenario's name or path. It prefixes `./` to a path that starts with a dash, so that a printed
/// replay command does not pass the path as a flag.
fn scenario_file_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
        .map(|file| if file.to_string_lossy().starts_with('-') { PathBuf::from(".").join(file) } else { file })
}

fn mechanism_parser() -> impl TypedValueParser<Value = Mechanism> {
    PossibleValuesParser::new(Mechanism::ALL.map(Mechanism::name)).try_map(|name| name.parse())
}

fn parse_minutes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(minutes) if minutes > 0.0 && minutes <= MINUTES_MAX => Ok(minutes),
        _ => Err(format!("expected a number of minutes greater than 0 and at most {MINUTES_MAX}")),
    }
}

fn parse_region_count(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(regions @ 1..=REGIONS_MAX) => Ok(regions),
        _ => Err(format!("expected 1 to {REGIONS_MAX} Regions")),
    }
}

fn parse_node_count(text: &str) -> Result<NodeId, String> {
    match text.parse() {
        Ok(nodes @ 1..=NODES_MAX) => Ok(nodes),
        _ => Err(format!("expected 1 to {NODES_MAX} nodes")),
    }
}

/// Parses a comma-separated list of fault numbers, or `none`.
fn parse_fault_numbers(text: &str) -> Result<BTreeSet<usize>, String> {
    if text == "none" {
        return Ok(BTreeSet::new());
    }
    let numbers = text.split(',').map(|number| number.parse());
    let numbers: Result<_, std::num::ParseIntError> = numbers.collect();
    numbers.map_err(|_| "expected fault numbers, such as 0,3,7, or none".to_owned())
}

impl From<&LabOutputs> for Outputs {
    fn from(args: &LabOutputs) -> Self {
        Self {
            history: args.history.clone(),
            report: args.report.clone(),
            measure: args.measure,
            metrics: args.view.metrics.clone(),
            detail: args.view.detail(None),
        }
    }
}

impl From<LabRun> for RunOptions {
    fn from(args: LabRun) -> Self {
        // With an application, even a built-in experiment is the user's own.
        let detail = args.outputs.view.detail(args.command.is_empty().then_some(args.file.as_path()));
        Self {
            outputs: Outputs { detail, ..Outputs::from(&args.outputs) },
            file: args.file,
            overrides: Override::with_deployment(&args.deployment, &args.overrides),
            seed: args.seed,
            seeds: args.seeds,
            packets: args.packets,
            hosts: args.hosts,
            keep: args.keep,
            power_loss: args.power_loss,
            program_limit: args.program_limit,
            program: args.command,
        }
    }
}
