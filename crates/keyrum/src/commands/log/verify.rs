//! `keyrum log verify`: checks that the nodes' histories agree, and that replaying them gives each node's state.

use std::process::ExitCode;

use keyrum_control::history;
use keyrum_control::history::verify::{self, Verification};
use keyrum_terminal::output;
use keyrum_terminal::output::color::{Text, Tone};
use keyrum_terminal::progress::Progress;
use serde_json::json;

use crate::cli::LogVerify;
use crate::{Failure, selection};

/// Verifies the history of one Region or of all, and prints the results.
pub(crate) async fn verify(args: LogVerify) -> Result<ExitCode, Failure> {
    let cluster = selection::running_cluster(&args.cluster).await?;
    let regions = args.region.map_or_else(|| cluster.order.clone(), |region| vec![region]);
    let progress = Progress::new(regions.len(), "Regions verified".to_owned());
    let mut has_failed = false;
    for region in &regions {
        history::check_region(&cluster, region)?;
        let report = |done: u64, total: u64| progress.working_on(format!("{region}: {done} of {total} log entries"));
        let result = progress.report_during(verify::verify(&cluster, region, &report)).await;
        progress.step();
        has_failed |=
            !result.as_ref().is_ok_and(|result| result.differences.is_empty() && result.read_errors.is_empty());
        let (text, json) = match result {
            Ok(result) => (describe(&result), json!(result)),
            Err(error) => {
                let text = Text::from(format!("{region}: ")) + Tone::Bad.paint("NOT VERIFIED") + format!(": {error}\n");
                (text, json!({ "region": region, "error": error.to_string() }))
            }
        };
        output::report_line(&text, &json.to_string())?;
    }
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn describe(result: &Verification) -> Text {
    let verdict = match (result.differences.first(), result.not_covered.is_empty()) {
        (Some(first), _) => Tone::Bad.paint("DIFFERS") + format!(", first at log entry {}", first.index),
        (None, _) if !result.read_errors.is_empty() => Tone::Bad.paint("NOT VERIFIED"),
        (None, true) => Tone::Good.paint("ok"),
        (None, false) => Tone::Warning.paint("ok as far as covered"),
    };

    let mut lines = vec![format!("  Read {} history entries from {}.", result.entries, result.nodes.join(", "))];
    if let Some((from, through)) = result.replayed {
        let scope = if result.is_whole_state { "the whole state" } else { "the keys created in that range" };
        lines.push(format!(
            "  Replayed log entries {from} to {through}, and compared {scope} (keys: {}).",
            result.keys_compared
        ));
    }

    lines.extend(result.differences.iter().map(|difference| format!("  Difference: {}.", difference.message)));
    lines.extend(result.not_covered.iter().map(|gap| format!("  Not covered: {gap}.")));
    lines.extend(result.read_errors.iter().map(|error| format!("  Error: {error}.")));
    if !result.differences.is_empty() {
        let advice = "Keep a copy of the data directory. If one node differs from the others, replace it with `keyrum cluster remove` and `keyrum cluster add`.";
        lines.push(format!("  {advice}"));
    }
    Text::from(format!("{}: ", result.region)) + verdict + format!("\n{}\n", lines.join("\n"))
}
