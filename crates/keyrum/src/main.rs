//! The `keyrum` binary: parses the command line, sets up the process, and dispatches to the subcommand.
//!
//! A node runs in one of three modes: standalone (`keyrum node`), together with all other nodes in one process
//! (`keyrum dev`), or as a child process of `keyrum cluster up`.

// `println!` and `eprintln!` panic if the reader has closed the pipe. Use `keyrum_terminal::output` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod cli;
mod commands;
mod comparison;
mod exit_status;
#[cfg(test)]
mod file_encoding_tests;
mod input_kind;
mod notices;
mod project;
mod selection;
mod serve;
mod trace_export;
mod watch;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_runtime::stdio::{self, LogWriter};
use keyrum_runtime::{Tasks, World, background_threads, serving_threads};
use keyrum_terminal::output;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;

use crate::cli::CliCommand;
use crate::trace_export::TraceExporter;

pub(crate) use keyrum_control::Failure;

fn main() -> ExitCode {
    abort_on_panic();

    let cli = match cli::environment::parse() {
        Ok(cli) => cli,
        Err(code) => return code,
    };

    init_logging();
    raise_open_file_limit();
    disable_core_dumps();
    if cli.json {
        output::use_json();
    }

    // Status 1 of the failover check means that a use breaks.
    let checked = cli.files.check().map_err(|problem| match cli.command {
        CliCommand::Failover(_) => exit_status::DistinctFailure::Usage(problem).into(),
        _ => Failure::from(problem),
    });
    let outcome = checked.and_then(|()| run_command(cli.command)).and_then(|code| {
        output::report_messages(json!({}))?;
        Ok(code)
    });
    match outcome {
        Ok(code) => {
            stdio::flush();
            code
        }
        // Printing the error flushes the queues.
        Err(failure) => {
            // The steps that succeeded before the failure must not be lost.
            let _ = output::report_messages(json!({ "error": failure.to_string() }));
            output::print_stderr(&format!("keyrum: {failure}"));
            exit_status::of(&failure)
        }
    }
}

/// Whether the subcommand has finished, and its async runtimes are being shut down.
static IS_EXITING: AtomicBool = AtomicBool::new(false);

/// Makes a panic end the process. Otherwise it would end only one task, and a node would keep serving without it.
///
/// `panic = "abort"` does the same, but Cargo builds tests with unwinding, so they could not reuse this build.
fn abort_on_panic() {
    let print_message = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // A task that blocks in place can outlast its runtime, and then panics at its next timer. Stop only its thread,
        // so that the process keeps its exit code.
        while IS_EXITING.load(Ordering::SeqCst) && std::thread::current().name() != Some("main") {
            std::thread::park();
        }

        // The default hook would wait forever for a stalled reader of standard error.
        if stdio::has_queues() {
            stdio::write_last_message(&describe_panic(panic));
        } else {
            print_message(panic);
        }
        std::process::abort();
    }));
}

/// Returns the text of a panic, with a backtrace if `RUST_BACKTRACE` requests one.
fn describe_panic(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let message = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));

    let backtrace = Backtrace::capture();
    match backtrace.status() {
        BacktraceStatus::Captured => format!("{message}stack backtrace:\n{backtrace}"),
        _ => message,
    }
}

/// Raises the soft limit on open files to the hard limit. Every connection needs a file descriptor, so many clients, or
/// a few hostile ones, would soon exhaust a shell's default limit.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, rustix::process::Rlimit { current, ..limit });
    // macOS starts with a soft limit of 256 and reports an unlimited hard limit, but rejects values above 10,240.
    // Source: macOS's setrlimit(2), OPEN_MAX.
    if let Err(error) = raise(limit.maximum).or_else(|_| raise(Some(10_240))) {
        tracing::debug!(%error, "cannot raise this process's limit on open files");
    }
}

/// The environment variable that allows core dumps if it is set to `1`.
const CORE_FILES_VARIABLE: &str = "KEYRUM_CORE_FILES";

/// Disables core dumps unless `KEYRUM_CORE_FILES=1` is set. A dump contains the keys that were in memory, whether it is
/// written to disk or piped to the system's crash collector.
///
/// The user who runs the process can still attach a debugger, and child processes can raise their limit again.
fn disable_core_dumps() {
    if std::env::var_os(CORE_FILES_VARIABLE).is_some_and(|value| value == "1") {
        return;
    }
    // A limit of 0 only prevents core files. On Linux, a limit of 1 byte, which no core file fits in, also prevents
    // dumps that are piped to a collector.
    // Source: core(5) and the kernel's fs/coredump.c.
    let current = if cfg!(target_os = "linux") { 1 } else { 0 };
    let limit = getrlimit(Resource::Core);
    let current = limit.maximum.map_or(current, |maximum| maximum.min(current));
    let lowered = rustix::process::Rlimit { current: Some(current), ..limit };
    if let Err(error) = setrlimit(Resource::Core, lowered) {
        tracing::warn!(%error, "cannot disable core dumps; a crash may write secrets to a core file");
    }
}

/// Prints the completion script for `shell`.
fn print_completions(shell: clap_complete::Shell) -> Result<ExitCode, Failure> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut cli::parser::command(), "keyrum", &mut text);
    output::print_file(&String::from_utf8(text)?)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns whether a subcommand serves requests, which a stalled reader of its output must not delay.
fn is_server(command: &CliCommand) -> bool {
    match command {
        CliCommand::Dev(_) | CliCommand::Node(_) | CliCommand::Endpoint(_) => true,
        CliCommand::Cluster(command) => matches!(command, cli::Cluster::Up(_)),
        CliCommand::XksProxy(args) => args.command.is_none(),
        _ => false,
    }
}

/// Creates the async runtimes and the trace exporter, runs the subcommand, and returns its exit code.
fn run_command(mut command: CliCommand) -> Result<ExitCode, Failure> {
    project::apply(&mut command)?;
    if is_server(&command) {
        stdio::start_queues()?;
    }
    notices::warn_about_regions(&command);
    // A single simulation creates its own single-threaded runtime.
    if let CliCommand::Lab(cli::Lab::Sim(args)) = &command
        && args.seeds.is_none()
        && !args.is_search()
        && !args.shorten
    {
        return commands::lab::run_simulation(args);
    }

    let runtime = serving_threads()?;
    {
        let _entered = runtime.enter();
        keyrum_control::signals::handle_file_size_signal();
    }
    // A process that runs nodes gets a second thread pool for background work, separate from the pool that serves
    // requests.
    let background = match &command {
        CliCommand::Dev(_) | CliCommand::Node(_) => Some(background_threads(&runtime)?),
        _ => None,
    };
    let tasks =
        background.as_ref().map_or_else(Tasks::single_pool, |background| Tasks::separate_pools(&runtime, background));

    // The exporter sends spans from a thread outside any runtime, so it needs explicit runtime handles.
    let export_runtime = background.as_ref().unwrap_or(&runtime);
    let mut world = World::real();
    world.tasks = Tasks::separate_pools(&runtime, export_runtime);
    let traces = match &command {
        CliCommand::Dev(_) => TraceExporter::start(&world, "dev"),
        CliCommand::Node(args) => {
            let id = args.node.map_or_default(|id| format!("/{id}"));
            TraceExporter::start(&world, &format!("{}{id}", args.region))
        }
        CliCommand::Endpoint(_) | CliCommand::Cluster(cli::Cluster::Up(_)) => TraceExporter::start(&world, "endpoint"),
        _ => None,
    };

    let code = runtime.block_on(dispatch(command, tasks));
    // Dropping the exporter flushes its last spans, which needs the runtimes.
    drop(traces);

    // Do not wait for blocking work that may still be running, such as a flush. The stores have already been closed
    // cleanly.
    IS_EXITING.store(true, Ordering::SeqCst);
    for runtime in background.into_iter().chain([runtime]) {
        runtime.shutdown_background();
    }
    code
}

/// Prints the notices for a subcommand, and runs it.
async fn dispatch(command: CliCommand, tasks: Tasks) -> Result<ExitCode, Failure> {
    notices::print_target(&command).await;
    match command {
        CliCommand::Dev(args) => serve::dev::run(*args, tasks).await,
        CliCommand::Env(args) => commands::env::run(args).await,
        CliCommand::Project(args) => project::show(*args),
        CliCommand::Status(selector) => commands::status::run(&selector).await,
        CliCommand::Node(args) => serve::node::run(args, tasks).await,
        CliCommand::Endpoint(args) => serve::endpoint::run(args).await,
        CliCommand::Cluster(command) => commands::cluster::run(command).await,
        CliCommand::Log(cli::Log::Show(args)) => commands::log::show(*args).await,
        CliCommand::Log(cli::Log::Verify(args)) => commands::log::verify(args).await,
        CliCommand::Clock(command) => commands::clock::run(command).await,
        CliCommand::Identity(command) => commands::identities::run(command).await,
        CliCommand::Policy(cli::Policy::Explain(args)) => commands::policy::explain(*args, tasks).await,
        CliCommand::DomainKey(cli::DomainKey::Versions(command)) => commands::maintenance::key_versions(command).await,
        CliCommand::DomainKey(cli::DomainKey::Files(command)) => commands::maintenance::key_files(command).await,
        CliCommand::Failover(cli::Failover::Check(args)) => commands::failover::run(*args, tasks).await,
        CliCommand::Failover(cli::Failover::Reduce(args)) => commands::reduce::run(&args),
        CliCommand::Fault(command) => commands::fault::run(command).await,
        CliCommand::Test(command) => commands::test_control::run(command).await,
        CliCommand::XksProxy(args) => commands::xks::run(args).await,
        CliCommand::Hsm(cli::Hsm::Unlock(selector)) => commands::hsm::unlock(&selector).await,
        CliCommand::HsmModule(args) => commands::xks::serve_module(args).await,
        CliCommand::Health(args) => commands::health::run(args).await,
        CliCommand::Lab(cli::Lab::List { scenario }) => commands::lab::list::run(scenario.as_deref()),
        CliCommand::Lab(cli::Lab::Sim(args)) => commands::lab::run_simulations(&args).await,
        CliCommand::Lab(cli::Lab::Run(args)) => {
            keyrum_runner::run(&(*args).into(), commands::lab::deployment::check).await
        }
        CliCommand::Lab(cli::Lab::Explore(args)) => commands::lab::explore(*args).await,
        CliCommand::Lab(cli::Lab::Sweep(args)) => commands::lab::sweep::run(&args).await,
        CliCommand::Lab(cli::Lab::Compare(args)) => commands::lab::compare::run(&args).await,
        CliCommand::Lab(cli::Lab::Report(args)) => commands::lab::report::write(&args),
        CliCommand::Completions { shell } => print_completions(shell),
    }
}

/// Sends log output to standard error. `KEYRUM_LOG` sets the filter, such as `info` or `keyrum_consensus=debug`. The
/// default filter shows the warnings of Keyrum's own crates, and all errors except openraft's.
fn init_logging() {
    // openraft logs an error for any call or message that is in flight when a node shuts down. It also returns its
    // fatal errors, and the node logs those when it stops.
    const DEFAULT_FILTER: &str = "error,keyrum=warn,openraft=off";
    let filter = tracing_subscriber::EnvFilter::try_from_env("KEYRUM_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(DEFAULT_FILTER));
    let colors = output::color::is_enabled(&std::io::stderr());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(colors)
        // The subscriber would report a failed write on standard error, and panic if that failed too. A node's standard
        // error is a file, possibly on the same full disk that the log line is about.
        .log_internal_errors(false)
        .with_writer(|| LogWriter)
        .init();
}
