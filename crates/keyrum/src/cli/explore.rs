//! The arguments of `keyrum lab explore`, and their conversion to the explorer's options.

use std::ffi::OsString;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use keyrum_endpoint::forward::UpstreamUrl;
use keyrum_explorer::{CRYPTOGRAPHIC, CallPattern, ExploreOptions, Fault};
use keyrum_node::project::ProjectSettings;
use keyrum_node::switch::Switch;

use super::headings::{CASES, CLUSTER, RUNS};

#[derive(Debug, Args)]
#[command(mut_args(super::project::describe_default_regions))]
pub(crate) struct LabExplore {
    /// Shell command that prepares KMS once, without faults. Every run of COMMAND starts from the state that it leaves
    #[arg(long, value_name = "SHELL_COMMAND", help_heading = RUNS)]
    setup: Option<String>,
    /// Shell command that checks whether your application did harm, such as leaking plaintext or losing data, and fails
    /// if so. It runs with KMS healthy after every run of COMMAND, even a failed one
    #[arg(long, value_name = "SHELL_COMMAND", help_heading = RUNS)]
    check: Option<String>,
    #[command(flatten, next_help_heading = RUNS)]
    role: super::RoleArgs,
    /// Inject no faults into KMS calls that match PATTERN, such as calls that only set up a test. PATTERN is an
    /// operation (CreateKey) or a call's ID from the printed results (us-east-1/CreateKey/3fa1), with * for any text.
    /// May be repeated
    #[arg(long, value_delimiter = ',', value_name = "PATTERN", help_heading = CASES)]
    exclude: Vec<CallPattern>,
    /// Inject faults only into KMS calls that match PATTERN. May be repeated
    #[arg(long = "call", value_delimiter = ',', value_name = "PATTERN", help_heading = CASES)]
    calls: Vec<CallPattern>,
    /// Inject only these faults. May be repeated
    #[arg(long = "fault", value_delimiter = ',', value_parser = fault_parser(), value_name = "FAULT",
          help_heading = CASES)]
    faults: Vec<Fault>,
    /// Do not inject these faults, unless --fault names them. May be repeated
    #[arg(long = "skip-fault", value_delimiter = ',', value_parser = fault_parser(), hide_possible_values = true,
          value_name = "FAULT", help_heading = CASES)]
    skip_faults: Vec<Fault>,
    /// Test N faults in parallel, to finish sooner. Each parallel job has its own cluster, runs the --setup command,
    /// and passes its number to your application in KEYRUM_EXPLORE_JOB
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u8).range(1..=64), value_name = "N",
          help_heading = RUNS)]
    jobs: u8,
    /// Serve KMS on this port, for a service that keeps running. COMMAND is then the service's test client
    #[arg(long, conflicts_with = "jobs", value_name = "PORT", help_heading = CLUSTER)]
    port: Option<u16>,
    /// Address that the explorer's KMS endpoint listens on, such as 0.0.0.0 for containers [default: 127.0.0.1]
    #[arg(long, value_name = "ADDRESS", help_heading = CLUSTER)]
    bind: Option<IpAddr>,
    /// Explore the first N occurrences of a call that the command repeats, for example in a loop
    #[arg(long, default_value = "1", value_name = "N", help_heading = CASES)]
    repeats: NonZeroUsize,
    /// Require your application to succeed despite a lasting fault, such as a Region outage. Use this if it should
    /// switch Regions. It applies to faults that begin at a KMS call matching PATTERN, such as Decrypt. The default
    /// PATTERN, `cryptographic`, matches every cryptographic operation
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = CRYPTOGRAPHIC,
          value_delimiter = ',', value_name = "PATTERN", help_heading = CASES)]
    must_fail_over: Vec<CallPattern>,
    /// Declare that COMMAND checks nothing itself, so that its failure under a lasting fault, such as an outage, is
    /// safe. Use this for an application. It excuses no test that a test package reports
    #[arg(long, overrides_with = "may_fail", help_heading = CASES)]
    may_fail: bool,
    /// File of accepted findings, with a PATTERN and a fault (or *) on each line. `#` starts a comment
    #[arg(long, value_name = "FILE", help_heading = CASES)]
    accept: Option<PathBuf>,
    /// Make the exploration inconclusive if any case is `unclear`, even if an invariant or --check has found no harm
    /// [default: true]
    #[arg(long, switch(), help_heading = CASES)]
    strict: Option<bool>,
    /// Start a new process for every run of `pytest --keyrum-explore`, instead of forking the cases from one process
    #[arg(long, overrides_with = "no_fork", help_heading = RUNS)]
    no_fork: bool,
    /// Stop after this time, such as 10m, and report the remaining cases as not run
    #[arg(long, value_parser = super::parse_whole_millis, value_name = "DURATION", help_heading = RUNS)]
    budget: Option<Duration>,
    /// How long one run of your application may take before it is reported as hanging [default: three times its run
    /// time without faults, plus 30s, or plus 70s if the fault is that KMS never responds]
    #[arg(long, value_parser = super::parse_whole_millis, value_name = "DURATION", help_heading = RUNS)]
    timeout: Option<Duration>,
    #[command(flatten)]
    reports: super::outputs::ReportFlags,
    #[command(flatten)]
    pub(crate) choice: super::ProjectChoice,
    #[command(flatten)]
    pub(crate) settings: ProjectSettings,
    /// The flags that give the cluster the project's settings.
    #[arg(skip)]
    pub(crate) cluster_flags: Vec<OsString>,
    /// The flags that repeat the choice of the project file, and its overrides.
    #[arg(skip)]
    pub(crate) replay_flags: Vec<OsString>,
    /// Number of nodes in each Region [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=9), help_heading = CLUSTER)]
    nodes: Option<u64>,
    /// Forward the requests of other AWS services to the emulator at this URL. Its state is not restored between runs
    #[arg(long, value_name = "URL", help_heading = CLUSTER)]
    forward: Option<UpstreamUrl>,
    /// Let an outage also fail the forwarded requests that are signed for its Region [default: true]
    #[arg(long, switch(), help_heading = CLUSTER)]
    all_services: Option<bool>,
    /// Pass another argument to `keyrum dev`, such as --dev-arg=--election-timeout=300ms. May be repeated
    #[arg(long = "dev-arg", allow_hyphen_values = true, value_name = "ARGUMENT", help_heading = CLUSTER)]
    pub(crate) dev_args: Vec<OsString>,
    /// Stop when standard input closes, so that the exploration ends with its parent process
    #[arg(long, help_heading = RUNS)]
    pub(crate) until_stdin_closes: bool,
    /// Your application or test suite. It must exit with status 0 on success, and behave the same in every run
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn fault_parser() -> impl TypedValueParser<Value = Fault> {
    let names = Fault::ALL.map(|fault| PossibleValue::new(fault.name()).help(fault.description()));
    PossibleValuesParser::new(names).try_map(|name| name.parse())
}

impl From<LabExplore> for ExploreOptions {
    fn from(args: LabExplore) -> Self {
        let nodes = args.nodes.map(|nodes| OsString::from(format!("--nodes={nodes}")));
        let deployment = args.settings.deployment;
        Self {
            program: args.command,
            setup: args.setup,
            check: args.check,
            role: args.role.request(),
            skip_faults: args.skip_faults,
            jobs: args.jobs.into(),
            port: args.port,
            bind: args.bind,
            exclude: args.exclude,
            calls: args.calls,
            faults: args.faults,
            repeats: args.repeats.get(),
            must_fail_over: args.must_fail_over,
            accept: args.accept,
            may_fail: args.may_fail,
            strict: args.strict.unwrap_or(true),
            no_fork: args.no_fork,
            budget: args.budget,
            timeout: args.timeout,
            reports: args.reports.into(),
            forward: args.forward,
            spares_forwarded: args.all_services == Some(false),
            project: args.choice.project,
            cluster_flags: args.cluster_flags.into_iter().chain(nodes.clone()).collect(),
            replay_flags: args.replay_flags.into_iter().chain(nodes).collect(),
            account: deployment.account,
            dev_args: args.dev_args,
        }
    }
}
