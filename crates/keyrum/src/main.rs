//! The `keyrum` binary: the command line, and the wiring of the other crates into processes.
//!
//! A node runs alone (`node`), with all others in one process (`dev`), or as a child process (`up`).

// They end the process when nobody reads; `run` has what takes their place.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod banner;
mod bundle;
mod cli;
mod clock;
mod cluster;
mod console;
mod destructive;
mod dev;
mod endpoint;
mod fault;
mod health;
mod hsm;
mod identities;
mod lab;
mod listen;
mod log;
mod maintenance;
mod node;
mod place;
mod policy;
mod test_control;
mod traces;
mod up;
#[cfg(test)]
mod user_files_tests;
mod watch;
mod xks;

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::CommandFactory;
use keyrum_node::output;
use keyrum_runtime::{Tasks, World, background_threads, serving_threads};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::cli::{Cli, Verb};
use crate::traces::Traces;

/// A fifth of a CreateKey's CPU went into glibc's allocator; this one needs half of that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub(crate) use keyrum_control::Failure;

fn main() -> ExitCode {
    let cli = match cli::environment::parse() {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    trace();
    allow_files();
    write_no_core_files();
    match start(cli.verb) {
        Ok(code) => code,
        Err(failure) => {
            output::remark(&format!("keyrum: {failure}"));
            ExitCode::FAILURE
        }
    }
}

/// Lets the process have as many files open as it may: connections are files, and the few that a
/// shell allows are soon used up, by clients that mean no good or by many that do.
fn allow_files() {
    let limit = getrlimit(Resource::Nofile);
    let raise = |current| {
        setrlimit(
            Resource::Nofile,
            rustix::process::Rlimit { current, ..limit },
        )
    };
    // macOS starts with 256, names no highest limit, and takes none above this one. Source: its setrlimit(2),
    // OPEN_MAX.
    if let Err(error) = raise(limit.maximum).or_else(|_| raise(Some(10_240))) {
        tracing::debug!(%error, "cannot raise this process's limit on open files");
    }
}

/// The environment variable that asks for core files.
const CORE_FILES: &str = "KEYRUM_CORE_FILES";

/// What a crash leaves on the disk, or gives to the system's collector of crashes, holds the keys that were
/// in memory: so nothing is left unless somebody asks for it.
///
/// A debugger may still be attached, by whoever runs the process. Programs that are started from here may
/// raise their limit again.
fn write_no_core_files() {
    if std::env::var_os(CORE_FILES).is_some_and(|asked| asked == "1") {
        return;
    }
    // Source: core(5) and the kernel's fs/coredump.c. A limit of 0 stops files only; of 1 byte, which no core
    // fits in, it also stops what is piped to a collector.
    let current = if cfg!(target_os = "linux") { 1 } else { 0 };
    let limit = getrlimit(Resource::Core);
    let current = limit.maximum.map_or(current, |most| most.min(current));
    let lowered = rustix::process::Rlimit {
        current: Some(current),
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Core, lowered) {
        tracing::warn!(%error, "cannot disable core dumps; a crash may write secrets to a core file");
    }
}

/// Prints what `shell` completes commands with.
fn complete(shell: clap_complete::Shell) -> Result<ExitCode, Failure> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "keyrum", &mut text);
    output::print_file(&String::from_utf8(text)?)?;
    Ok(ExitCode::SUCCESS)
}

fn start(verb: Verb) -> Result<ExitCode, Failure> {
    // A simulation brings a runtime of its own, with one thread.
    if let Verb::Lab(cli::Lab::Sim(args)) = &verb
        && args.seeds.is_none()
        && !args.shorten
    {
        return lab::sim(args);
    }
    let runtime = serving_threads()?;
    {
        let _entered = runtime.enter();
        keyrum_control::signals::outlive_large_files();
    }
    let background = match &verb {
        Verb::Dev(_) | Verb::Node(_) => Some(background_threads(&runtime)?),
        _ => None,
    };
    let tasks = background
        .as_ref()
        .map_or_else(Tasks::together, |background| {
            Tasks::apart(&runtime, background)
        });
    // Spans are sent from a thread that is no runtime's.
    let sending = background.as_ref().unwrap_or(&runtime);
    let world = World {
        tasks: Tasks::apart(&runtime, sending),
        ..World::real()
    };
    let traces = match &verb {
        Verb::Dev(_) => Traces::start(&world, "dev"),
        Verb::Node(args) => {
            let id = args.node.map(|id| format!("/{id}")).unwrap_or_default();
            Traces::start(&world, &format!("{}{id}", args.region))
        }
        Verb::Endpoint(_) | Verb::Cluster(cli::Cluster::Up(_)) => Traces::start(&world, "endpoint"),
        _ => None,
    };
    let code = runtime.block_on(async {
        destructive::name_target(&verb).await;
        match verb {
            Verb::Dev(args) => dev::run(*args, tasks).await,
            Verb::Node(args) => node::run(args, tasks).await,
            Verb::Endpoint(args) => endpoint::run(args).await,
            Verb::Cluster(verb) => cluster::run(verb).await,
            Verb::Log(cli::Log::Show(args)) => log::show(*args).await,
            Verb::Log(cli::Log::Verify(args)) => log::verify(args).await,
            Verb::Clock(verb) => clock::run(verb).await,
            Verb::Identity(verb) => identities::run(verb).await,
            Verb::Policy(cli::Policy::Explain(args)) => policy::explain(args).await,
            Verb::DomainKey(cli::DomainKey::Versions(verb)) => {
                maintenance::key_versions(verb).await
            }
            Verb::DomainKey(cli::DomainKey::Files(verb)) => maintenance::key_files(verb).await,
            Verb::Fault(verb) => fault::run(verb).await,
            Verb::Test(verb) => test_control::run(verb).await,
            Verb::XksProxy(args) => xks::run(args).await,
            Verb::Hsm(cli::Hsm::Unlock(place)) => hsm::unlock(&place),
            Verb::HsmModule(args) => xks::serve_module(args).await,
            Verb::Health(args) => health::run(args).await,
            Verb::Lab(cli::Lab::Sim(args)) => lab::runs(&args).await,
            Verb::Lab(cli::Lab::Run(args)) => keyrum_lab::runner::play(&args.into()).await,
            Verb::Lab(cli::Lab::Explore(args)) => lab::explore(*args).await,
            Verb::Lab(cli::Lab::Sweep(args)) => lab::sweep::run(&args).await,
            Verb::Lab(cli::Lab::Report(args)) => lab::report::write(&args),
            Verb::Completions { shell } => complete(shell),
        }
    });
    drop(traces);
    // Work that blocks, such as a flush, may still be under way; the stores were closed in order.
    for runtime in background.into_iter().chain([runtime]) {
        runtime.shutdown_background();
    }
    code
}

/// Sends traces to standard error. `KEYRUM_LOG` chooses them, such as `info` or
/// `keyrum_consensus=debug`; without it, warnings of Keyrum's own crates.
fn trace() {
    // A leader's heartbeat that is under way when its node stops would be told as an error.
    const USUAL: &str = "error,keyrum=warn,openraft::core::heartbeat=off";
    let filter = tracing_subscriber::EnvFilter::try_from_env("KEYRUM_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(USUAL));
    let colours = std::io::stderr().is_terminal();
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(colours)
        // It would tell of a line that cannot be written on standard error, and panic when that fails as well: a
        // node's is a file, perhaps on the very disk whose being full is to be told.
        .log_internal_errors(false)
        .with_writer(std::io::stderr)
        .init();
}
