//! `keyrum failover reduce`: writes only what Keyrum reads of a Terraform state or plan.

use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;

use keyrum_terminal::output;
use serde_json::json;

use crate::Failure;
use crate::cli::FailoverReduce;
use crate::exit_status::DistinctFailure;

/// Writes the reduced file. An existing one stays as it is if the input is invalid.
pub(crate) fn run(args: &FailoverReduce) -> Result<ExitCode, Failure> {
    let is_piped = args.file.as_os_str() == "-";
    if is_piped && std::io::stdin().is_terminal() {
        let problem = "- needs a pipe, as in `terraform state pull | keyrum failover reduce -`";
        return Err(DistinctFailure::Usage(problem.to_owned()).into());
    }

    let input = if is_piped { Path::new("/dev/stdin") } else { &args.file };
    let text = keyrum_provision::reduce(input).map_err(DistinctFailure::Usage)?;
    let Some(file) = &args.output else {
        output::print_file(&text)?;
        return Ok(ExitCode::SUCCESS);
    };

    let name = file.display().to_string();
    std::fs::write(file, text).map_err(|cause| format!("cannot write {name}: {cause}; check the path of --output"))?;
    let message =
        format!("Wrote {name}. It still has policies, tags and account IDs, so read it before you commit it.\n");
    output::report(&message, &json!({ "output": name }))?;
    Ok(ExitCode::SUCCESS)
}
