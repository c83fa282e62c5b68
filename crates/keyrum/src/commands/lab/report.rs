//! `keyrum lab report`: creates the HTML report of a recorded experiment.

use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};

use keyrum_lab::experiment::Experiment;
use keyrum_lab::{catalog, report};
use keyrum_terminal::output;
use keyrum_types::text;
use serde_json::json;

use crate::Failure;
use crate::cli::LabReport;

/// Reads an experiment's JSON history and writes its HTML report.
pub(crate) fn write(args: &LabReport) -> Result<ExitCode, Failure> {
    let file = &args.file;
    if let Some(catalog::Entry { name, .. }) = catalog::find(file) {
        return Err(format!(
            "{name} is an experiment, not a history; for its report, run `keyrum lab sim {name} --output {name}.html`"
        )
        .into());
    }

    let Some(out) = args.output.clone().or_else(|| args.default_output()) else {
        return Err(format!(
            "{} has the name of a report; open it in a browser. This command creates a report from the history that \
             `keyrum lab sim --history FILE.json` writes",
            file.display()
        )
        .into());
    };

    let text = fs::read(file)
        .and_then(|bytes| Ok(text::decode(&bytes)?))
        .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let experiment: Experiment = serde_json::from_str(&text).map_err(|error| {
        format!(
            "{} is not a JSON history of an experiment: {error}; create one with `keyrum lab sim \
             --history FILE.json`",
            file.display()
        )
    })?;
    let html = report::html(&experiment);

    if out == Path::new("-") {
        if output::is_json() {
            return Err("--json and `--output -` both need standard output; omit one of them".into());
        }
        output::print_file(&html)?;
        return Ok(ExitCode::SUCCESS);
    }

    write_atomically(&out, &html)
        .map_err(|error| format!("cannot write {}: {error}; specify another file with --output", out.display()))?;
    let json = json!({ "output": std::path::absolute(&out)?.to_string_lossy() });
    output::report(&format!("{}\n", out.display()), &json)?;
    Ok(ExitCode::SUCCESS)
}

/// Replaces a file atomically, because a browser may reload it at any time. A report is not secret, so the file gets
/// default permissions.
fn write_atomically(out: &Path, html: &str) -> io::Result<()> {
    if fs::metadata(out).is_ok_and(|metadata| !metadata.is_file()) {
        // A pipe or a terminal cannot be replaced by a rename.
        return fs::write(out, html);
    }
    let mut name = out.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.tmp", std::process::id()));
    keyrum_node::files::replace_via(&out.with_file_name(name), out, html.as_bytes(), 0o666)
}
