//! The explorer (`keyrum lab explore`). It reruns a user's *program*, such as a test suite or a script, once for each
//! of its KMS calls and each fault that can affect that call. Each such pair of a call and a fault is a *case*. See
//! `docs/guides/explore.md`.
//!
//! For example, a script calls CreateKey once. In one case, the explorer executes that call but responds with status
//! 500. The SDK retries, and the script succeeds, but two keys now exist. The explorer reports that as a *finding*.
//!
//! The `session` module runs the program against a private `keyrum dev` cluster, and restores its state before each
//! run. The program's endpoint is the `interceptor`, which injects the run's fault. The `identity` module, which is
//! unrelated to IAM, recognizes the same call in different runs. The lab's recorder and its `left-behind` checker find
//! duplicate keys and grants. The `driver` decides which cases to run, and groups the failures by `cause` into an
//! `Exploration`.
//!
//! Each run has one fault, and a second one only at a call that the first has caused. The number of runs then grows
//! linearly with the number of distinct calls. Trade-off: the explorer misses bugs that need two independent faults.
//!
//! A run is normally a new process. For a pytest test, the `fork_server` saves the start of Python in most runs.
//!
//! No process outlives the explorer. The cluster, and a shell that leads the program's process group, each watch a pipe
//! from the explorer. They stop when that pipe closes, which also happens if the explorer is killed with SIGKILL.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod cause;
mod cluster;
mod dependency;
mod distinct;
mod doubt;
mod driver;
mod evidence;
mod exploration;
mod fault;
mod fork_server;
mod identity;
mod interceptor;
mod observations;
mod operator;
mod options;
mod page;
mod pattern;
mod plan;
mod process_group;
mod properties;
mod reported_error;
mod rerun;
mod runner;
mod selectors;
mod session;
mod test_reports;
mod usual_output;
mod verdict;

use std::future::pending;
use std::process::ExitCode;

use futures_util::future::{join_all, try_join_all};
use keyrum_control::Failure;
use keyrum_control::signals::INTERRUPTED;
use keyrum_runtime::World;
use keyrum_terminal::output;
use tokio::time::{Instant, sleep};

use cluster::DevCluster;
use driver::Explorer;
use exploration::Exploration;
use pattern::AcceptRule;
use session::ExploreSession;

pub use fault::Fault;
pub use options::ExploreOptions;
pub use pattern::{CRYPTOGRAPHIC, CallPattern};

/// Explores a program, prints the result and writes the requested reports. If `interrupted` completes first, reports
/// the partial result.
pub async fn explore(options: &ExploreOptions, interrupted: impl Future<Output = ()>) -> Result<ExitCode, Failure> {
    let started_at = Instant::now();
    let accepted = options.accept.as_deref().map(AcceptRule::read).transpose()?;
    options.reports.check()?;

    // Start one cluster for each *job*, a worker that runs cases in parallel with the others.
    let mut interrupted = std::pin::pin!(interrupted);
    let world = World::real();
    let arguments = options.dev_arguments();
    let clusters = (0..options.jobs).map(|_| DevCluster::start(&world, &arguments));
    let clusters = tokio::select! {
        clusters = try_join_all(clusters) => clusters?,
        () = &mut interrupted => return Ok(ExitCode::from(INTERRUPTED)),
    };

    // Run the cases until all are done, the time budget runs out, or the user interrupts.
    let budget_ends = async {
        match options.budget {
            Some(budget) => sleep(budget.saturating_sub(started_at.elapsed())).await,
            None => pending().await,
        }
    };
    let explored = async {
        let sessions = (1..).zip(&clusters).map(|(job, cluster)| ExploreSession::open(&world, cluster, options, job));
        let mut sessions = try_join_all(sessions).await?;
        let mut explorer = Explorer::new(options, accepted.unwrap_or_default());

        // An error before the first completed run is fatal, and a later error leaves a partial result. `overheads`, the
        // time that the explorer added to each run, is empty until a run completes.
        let (stop_reason, is_interrupted) = tokio::select! {
            result = explorer.explore(&mut sessions) => match result {
                Ok(()) => (None, false),
                Err(error) if sessions.iter().all(|session| session.overheads.is_empty()) => return Err(error),
                Err(error) => (Some(format!("The exploration stopped early: {error}")), false),
            },
            () = budget_ends => (Some("The time budget ran out; raise --budget to run every case.".to_owned()), false),
            () = interrupted => (Some("The exploration was interrupted.".to_owned()), true),
        };

        let result = explorer.finish(stop_reason.as_deref(), &sessions, started_at.elapsed());
        Ok::<_, Failure>((result, is_interrupted))
    };

    // Stop the clusters even after an error.
    let explored = explored.await;
    join_all(clusters.into_iter().map(DevCluster::stop)).await;
    let (result, is_interrupted) = explored?;
    print_and_write(&result, options)?;
    Ok(ExitCode::from(if is_interrupted { INTERRUPTED } else { result.status().exit_code() }))
}

/// Prints the result, and writes the requested report files.
fn print_and_write(result: &Exploration, options: &ExploreOptions) -> Result<(), Failure> {
    output::report_line(&result.text(), &result.json())?;
    options.reports.write(|| exploration::html::report(result), || result.junit(), || result.json())
}
