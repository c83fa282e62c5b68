//! `keyrum fault`: injects, clears and lists faults on a running cluster.
//!
//! A fault's *holder* is the component in which it is active: a node, the endpoint or a mock key store.

use std::process::ExitCode;
use std::time::Duration;

use futures_util::FutureExt as _;
use keyrum_control::controller::Controller;
use keyrum_control::faults::{ActiveFault, FaultReport, FaultRequest, FaultSpec};
use keyrum_control::host::ProcessState;
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_terminal::output;
use keyrum_terminal::output::color::Text;
use serde_json::{Value, json};

use crate::{Failure, cli, selection, watch};

/// Runs a `keyrum fault` subcommand.
pub(crate) async fn run(command: cli::Fault) -> Result<ExitCode, Failure> {
    let (request, cluster) = match command {
        cli::Fault::Heal(args) => {
            return heal(&selection::controller(&args.cluster).await?, args.number).await;
        }
        cli::Fault::Status(args) => {
            return status(&selection::controller(&args.cluster).await?, args.watch).await;
        }
        cli::Fault::Inject(args) => (args.fault.into_request(), args.cluster),
    };
    if matches!(request.spec, FaultSpec::Hold { .. })
        && let Some(lookup) = request.spec.clone().take_logical_key()
    {
        selection::logical_key(&cluster, "--key", &lookup).await?;
    }
    inject(&selection::controller(&cluster).await?, request).await
}

async fn inject(controller: &Controller, request: FaultRequest) -> Result<ExitCode, Failure> {
    // An interrupt must not leave the fault on only some nodes. Finish the injection first, then clear the fault.
    let mut signals = Signals::catch()?;
    let injected = controller.inject(request).await?;
    if injected.number.is_some() && signals.next().now_or_never().is_some() {
        controller.heal(injected.number).await?;
        output::print_stderr("keyrum: interrupted; this command left no fault active");
        return Ok(ExitCode::from(INTERRUPTED));
    }
    let mut text = format!("{}\n", injected.message);
    text.extend(injected.warning.iter().map(|warning| format!("warning: {warning}\n")));
    text.extend(injected.note.iter().map(|note| format!("note: {note}\n")));
    output::report(&text, &json!(injected))?;
    Ok(ExitCode::SUCCESS)
}

/// Clears the fault with this number, or all faults.
async fn heal(controller: &Controller, number: Option<u64>) -> Result<ExitCode, Failure> {
    let report = controller.heal(number).await?;
    let text = if report.done.is_empty() && report.failed.is_empty() {
        "there were no faults to clear\n".to_owned()
    } else {
        report.done.iter().map(|line| format!("{line}\n")).collect()
    };
    output::report(&text, &json!(report))?;
    if report.failed.is_empty() { Ok(ExitCode::SUCCESS) } else { Err(report.failed.join("\n").into()) }
}

async fn status(controller: &Controller, watch: bool) -> Result<ExitCode, Failure> {
    let render = async || {
        let report = controller.faults().await?;
        Ok(if output::is_json() { format!("{:#}\n", to_json(&report)).into() } else { table(&report) })
    };
    watch::show(watch, render).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the JSON form of the report: one object for each node, and one for each endpoint or mock key store that has
/// a fault.
fn to_json(report: &FaultReport) -> Value {
    let faults_of = |holder: &str| -> Vec<&Value> {
        report.faults.iter().filter(|fault| fault.holder == holder).map(|fault| &fault.details).collect()
    };
    let nodes = report.nodes.iter().map(|node| {
        let faults = node.responds.then(|| faults_of(&node.node.to_string()));
        json!({ "node": node.node, "process": node.process, "kills": node.kills, "pauses": node.pauses, "faults": faults })
    });
    let mut holders: Vec<Value> = nodes.collect();

    let running_node = report.nodes.iter().find(|node| node.running);
    // List the endpoint and the mock key stores in the form of nodes. They have no process of their own to report, so
    // their `process` is that of a running node or "running", and their counts are 0.
    for fault in &report.faults {
        if !holders.iter().any(|holder| holder["node"] == fault.holder) {
            let process = match running_node {
                Some(node) if fault.holder == ActiveFault::ENDPOINT => &node.process,
                _ => &ProcessState::Running,
            };
            let faults = faults_of(&fault.holder);
            holders
                .push(json!({ "node": fault.holder, "process": process, "kills": 0, "pauses": 0, "faults": faults }));
        }
    }
    holders.into()
}

/// Returns a table with a row for each node that is down or does not respond, and one for each active fault.
fn table(report: &FaultReport) -> Text {
    let format_millis = |ms: u64| humantime::format_duration(Duration::from_secs(ms / 1000)).to_string();
    let headings = ["FAULT", "DESCRIPTION", "AGE", "REMAINING", "EFFECTS"];
    let mut rows = vec![headings.map(Text::from)];

    for node in &report.nodes {
        let condition = match (node.running, node.responds) {
            (true, true) => continue,
            (true, false) => Text::from("not responding"),
            (false, _) => node.process.colored(),
        };
        let counts = format!("kills: {}, pauses: {}", node.kills, node.pauses);
        let description = Text::from(format!("{}: ", node.node)) + condition;
        rows.push(["-".into(), description, "-".into(), "-".into(), counts.into()]);
    }

    for fault in report.summaries() {
        let row = [
            fault.number.to_string(),
            fault.description,
            format_millis(fault.since_ms),
            fault.left_ms.map_or_else(|| "-".to_owned(), format_millis),
            fault.effects,
        ];
        rows.push(row.map(Text::from));
    }

    match rows.len() {
        1 => "no active faults\n".into(),
        _ => output::colored_columns(&rows),
    }
}
