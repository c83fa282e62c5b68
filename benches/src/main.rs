//! `keyrum-benches` measures Keyrum's performance relative to known baselines, in one run on one machine.
//!
//! A run consists of benchmarks. Each is a module in `benchmarks`, whose comment states the question that it measures
//! and an estimate made beforehand. Most benchmarks run the `keyrum` binary as users do, next to a baseline such as
//! etcd or a bare hyper server (this binary, started a second time). Keyrum and the baseline take turns in short time
//! slices, so that background load on the machine affects both equally.
//!
//! This code never runs in the simulator, so it uses clocks, tasks and sockets directly.
#![expect(clippy::disallowed_methods, reason = "benchmarks use the real clock, tasks and sockets")]

mod arguments;
mod bare_server;
mod benchmarks;
mod binary;
mod callgrind;
mod client;
mod cluster;
mod etcd;
mod haproxy;
mod load;
mod machine;
mod process;
mod relay;
mod report;
mod results;
mod row;
mod signer;
mod turns;
mod versions;

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use arguments::{Arguments, Benchmark, EmulatorCommand};
use binary::Binary;
use machine::Machine;
use report::Report;
use results::{BenchmarkResult, Build, Ending, Results, Run, files, markdown};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The allocator of `keyrum`, so that the bare server does not pay for a slower one.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// An error that ends a benchmark or the whole run. It is only printed, so its message must explain what to do.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The settings that every benchmark receives.
#[derive(Clone)]
struct RunSettings {
    /// The `keyrum` binary to measure.
    keyrum: PathBuf,
    /// The binary of the packages, which takes turns with it in the README's comparisons.
    packaged: Option<PathBuf>,
    /// The parent of all clusters' data directories, so that they share one disk.
    data_dir: PathBuf,
    /// The length of a time slice, in seconds. Benchmarks express the length of a turn as a multiple of it.
    slice_seconds: f64,
    /// How many keys the benchmarks `keys` and `backup` create.
    keys: usize,
    /// The versions of etcd to compare with.
    etcds: Vec<etcd::EtcdBinary>,
    /// The emulators to compare with, besides those that `peers` knows.
    emulators: Vec<EmulatorCommand>,
    /// The words that precede the command line of a cluster or of the bare server, to run it under a profiler.
    launcher: Vec<OsString>,
}

impl RunSettings {
    /// Returns the settings that start the packaged binary instead, if the run has one.
    fn for_packaged(&self) -> Option<Self> {
        Some(Self { keyrum: self.packaged.clone()?, ..self.clone() })
    }

    /// Returns a command that runs a server under the launcher, if there is one.
    fn server_command(&self, program: &Path) -> Command {
        let Some((launcher, arguments)) = self.launcher.split_first() else {
            return Command::new(program);
        };
        let mut command = Command::new(launcher);
        command.args(arguments).arg(program);
        command
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args == [bare_server::SUBCOMMAND] {
        return exit_code(bare_server::serve());
    }
    match Arguments::parse(&args) {
        Ok(Some(arguments)) => exit_code(run(&arguments)),
        Ok(None) => {
            print!("{}", arguments::HELP);
            ExitCode::SUCCESS
        }
        Err(message) => exit_code(Err(message.into())),
    }
}

/// Prints the error, if there is one, and returns the matching exit code.
fn exit_code(outcome: Result<(), Failure>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("keyrum-benches: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Measures the requested benchmarks, and prints the results. Fails if a benchmark did not complete.
fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (root, benchmarks) = (binary::repository(), &arguments.benchmarks);
    if arguments.write {
        files::check_readme(root)?;
    }

    let named = |path: &PathBuf| Binary::from_path(path, arguments.commit.as_deref());
    let (packaged_path, packaged) = arguments.packaged.as_ref().map(named).transpose()?.unzip();
    let (keyrum, binary) = arguments.keyrum.as_ref().map_or_else(Binary::build, named)?;

    let temp_dir = tempfile::Builder::new().prefix("keyrum-benches-").tempdir_in(&arguments.data)?;
    let settings = RunSettings {
        etcds: etcd::EtcdBinary::find(&arguments.etcds)?,
        emulators: arguments.emulators.clone(),
        launcher: Vec::new(),
        keyrum,
        packaged: packaged_path,
        data_dir: temp_dir.path().to_owned(),
        slice_seconds: arguments.slice_seconds,
        keys: arguments.keys,
    };
    let machine = Machine::inspect(temp_dir.path())?;
    let build = Build {
        keyrum: binary.clone(),
        packaged: packaged.clone(),
        benches_profile: binary::own_profile()?,
        machine: machine.identity(),
    };

    let mut saved =
        if arguments.write { Some(Results::resume(files::load(root), build.clone(), benchmarks)?) } else { None };
    if build.benches_profile != "dist" {
        eprintln!(
            "keyrum-benches was not built with the `dist` profile: the load generator and the baselines are slower"
        );
    }
    let run = Run {
        started: keyrum_sigv4::date::iso(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs()),
        conditions: format!("slices of {} s; {}", settings.slice_seconds, machine.conditions()),
    };
    eprintln!("Measuring {} on {}; {}\n", binary.origin(), build.machine, run.conditions);

    // `printed` holds only this run's results. `saved` is written after each benchmark, so an interrupted run keeps
    // them.
    let mut printed = Results::new(build);
    let on_end = |benchmark, result: BenchmarkResult| {
        binary.check_unchanged(&settings.keyrum)?;
        if let (Some(binary), Some(path)) = (&packaged, &settings.packaged) {
            binary.check_unchanged(path)?;
        }
        printed.record(benchmark, result.clone());
        saved.as_mut().map_or(Ok(()), |saved| {
            saved.record(benchmark, result);
            files::save(root, saved)
        })
    };
    // The load generator shares the machine with the servers that it measures, so it stays on one thread.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(measure_all(benchmarks, &settings, &run, on_end));
    // Ignore a closed pipe, as with `| head`, so that the temporary directory is still removed.
    let _ = std::io::stdout().write_all(markdown::terminal_output(&printed, benchmarks).as_bytes());
    outcome?;
    if arguments.write {
        eprintln!("Wrote {}", files::WRITTEN.join(", "));
    }

    let unfinished: Vec<_> = printed.unfinished(benchmarks).iter().map(Benchmark::to_string).collect();
    if unfinished.is_empty() {
        return Ok(());
    }
    let benchmarks = unfinished.join(" ");
    Err(format!("not every benchmark completed; run again with the same options and these benchmarks: {benchmarks}")
        .into())
}

/// Measures the benchmarks until a signal arrives, and passes each to `on_end` as soon as it has ended.
async fn measure_all(
    benchmarks: &[Benchmark],
    settings: &RunSettings,
    run: &Run,
    mut on_end: impl FnMut(Benchmark, BenchmarkResult) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut signals = [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?];
    let run_began = Instant::now();
    for &benchmark in benchmarks {
        eprintln!("== {benchmark}");
        let (began, mut report) = (Instant::now(), Report::default());
        let measuring = async {
            // Lets the runtime see a signal that arrived during a benchmark that never yields.
            tokio::time::sleep(process::POLL_INTERVAL).await;
            measure(benchmark, settings, &mut report).await
        };
        let ending = tokio::select! {
            biased;
            // Cancelling the benchmark drops its `ChildGuard`s, which kill the processes that it started.
            () = wait_for_signal(&mut signals) => Ending::Interrupted,
            outcome = measuring => match outcome {
                Ok(()) => Ending::Completed,
                Err(failure) => {
                    eprintln!("== {benchmark} failed: {failure}");
                    Ending::Failed(failure.to_string())
                }
            },
        };
        let (seconds, total) = (began.elapsed().as_secs(), run_began.elapsed().as_secs());
        eprintln!("== {benchmark} took {seconds} s; {} min {} s in total\n", total / 60, total % 60);
        let is_interrupted = ending == Ending::Interrupted;
        let run = run.clone();
        on_end(benchmark, BenchmarkResult { run, seconds, ending, report })?;
        if is_interrupted {
            break;
        }
    }
    Ok(())
}

async fn measure(benchmark: Benchmark, settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    match benchmark {
        Benchmark::Encrypt => benchmarks::encrypt::run(settings, report).await,
        Benchmark::Endpoint => benchmarks::endpoint::run(settings, report).await,
        Benchmark::Create => benchmarks::create_key::run(settings, report).await,
        Benchmark::Instructions => benchmarks::instructions::run(settings, report).await,
        Benchmark::Failover => benchmarks::failover::run(settings, report).await,
        Benchmark::Handover => benchmarks::handover::run(settings, report).await,
        Benchmark::Keys => benchmarks::many_keys::run(settings, report).await,
        Benchmark::Propagation => benchmarks::multi_region::propagation::run(settings, report).await,
        Benchmark::Rotations => benchmarks::multi_region::rotations::run(settings, report).await,
        Benchmark::Fixture => benchmarks::test_fixture::run(settings, report).await,
        Benchmark::FailoverCheck => benchmarks::failover_check::run(settings, report).await,
        Benchmark::LargeAccount => benchmarks::large_account::run(settings, report).await,
        Benchmark::Backup => benchmarks::backup::run(settings, report).await,
        Benchmark::History => benchmarks::history::run(settings, report).await,
        Benchmark::Dev => benchmarks::dev::run(settings, report).await,
        Benchmark::OtherEmulators => benchmarks::other_emulators::run(settings, report).await,
        Benchmark::SecurityOverhead => benchmarks::security_overhead::run(settings, report).await,
        Benchmark::Sim => benchmarks::sim::run(settings, report),
    }
}

/// Waits for SIGINT or SIGTERM.
async fn wait_for_signal([interrupt, terminate]: &mut [Signal; 2]) {
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}
