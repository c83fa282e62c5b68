//! `keyrum env`: prints the shell commands that point AWS clients and `keyrum` commands at a running cluster.

use std::io::IsTerminal;
use std::process::ExitCode;

use keyrum_control::controller::{ClusterReport, Controller};
use keyrum_control::discovery::client_environment::ClientEnvironment;
use keyrum_control::discovery::ephemeral;
use keyrum_control::discovery::fixture_environment::FixtureEnvironment;
use keyrum_control::discovery::own_identity::OwnIdentity;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_control::discovery::user_environment::UserEnvironment;
use keyrum_lab::formatting::shell_quote;
use keyrum_terminal::output;
use keyrum_types::Region;
use serde_json::{Map, json};

use crate::cli::{ClusterSelector, Env, ShellSyntax};
use crate::selection::Selection;
use crate::{Failure, selection};

/// Prints one command for each variable, or a JSON object in which `null` means that the variable must be unset.
pub(crate) async fn run(args: Env) -> Result<ExitCode, Failure> {
    if let (Some(endpoint), Some(region)) = (&args.offline, &args.region) {
        let user = UserEnvironment::read();
        output::use_json();
        output::report("", &json!(FixtureEnvironment::new(&user, endpoint, region, &args.own)))?;
        return Ok(ExitCode::SUCCESS);
    }

    let environment = environment(&args).await.inspect_err(|_| {
        // `eval` succeeds without input, and the script's next AWS command would then call the real AWS.
        if !output::is_json() && !std::io::stdout().is_terminal() {
            output::print_best_effort("false\n");
        }
    })?;

    let mut script = String::new();
    let mut values = Map::new();
    for (name, value) in environment.variables() {
        let value = value.map(|value| value.into_string()).transpose();
        let value = value.map_err(|value| format!("{name} would not be UTF-8 ({value:?}); use --endpoint"))?;
        script += &match (args.shell, &value) {
            (ShellSyntax::Sh, Some(value)) => format!("export {name}={}\n", shell_quote(value)),
            (ShellSyntax::Sh, None) => format!("unset {name}\n"),
            (ShellSyntax::Fish, Some(value)) => {
                format!("set -gx {name} '{}'\n", value.replace('\\', r"\\").replace('\'', r"\'"))
            }
            // Erasing a variable that is not set fails.
            (ShellSyntax::Fish, None) => format!("set -e {name}; or true\n"),
        };
        values.insert(name, json!(value));
    }

    if output::is_json() {
        output::report("", &values.into())?
    } else {
        // The shell must receive each value unchanged, so control characters are not escaped.
        output::print_file(&script)?
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the selected cluster. An earlier `keyrum env` may have set `KEYRUM_DATA` for a cluster that has since
/// stopped, so this falls back to the cluster that now listens at that one's `KEYRUM_ENDPOINT`.
async fn find_cluster(selector: &ClusterSelector) -> Result<(Controller, ClusterReport), Failure> {
    let found = selection::inspect(selector).await;
    if found.is_err()
        && let Selection::DataVariable(data) = selection::select(selector)?
        && !RunFile::find(&data).is_ok_and(|run| run.is_suspended())
        && let Selection::EndpointVariable(url) = selection::select_without_directory()
        && let Ok(controller) = url.parse().map(Controller::Remote)
        && let Ok(report) = controller.status().await
    {
        return Ok((controller, report));
    }
    found
}

async fn environment(args: &Env) -> Result<ClientEnvironment, Failure> {
    let (controller, report) = find_cluster(&args.cluster).await?;
    let endpoint = selection::endpoint_of(&controller).await?.ok_or(
        "this cluster consists of standalone nodes, so its data directory names no endpoint; pass the address of \
         `keyrum endpoint` with --endpoint, or set AWS_ENDPOINT_URL to the URL of a node",
    )?;

    let mut regions: Vec<Region> = report.nodes.iter().map(|report| report.node.region.clone()).collect();
    regions.dedup();
    regions.sort_by_key(|region| Some(region) != report.default_region.as_ref());
    if let Some(region) = &args.region {
        let starts_on_first_use = report.first_use && Region::from_aws_name(region.as_str()).is_some();
        if !regions.contains(region) && !starts_on_first_use {
            let names = Vec::from_iter(regions.iter().map(Region::as_str)).join(", ");
            return Err(format!("the cluster has no Region {region}; it has {names}").into());
        }
        regions = vec![region.clone()];
    }
    if regions.is_empty() {
        return Err(format!("{endpoint} reports no nodes; check that it is a Keyrum endpoint").into());
    }

    let identity = OwnIdentity::inspect(&controller).await?;

    // The shell outlives a temporary directory, and its next `keyrum dev` would create that directory again.
    let data = match controller {
        Controller::Local(local) => Some(std::path::absolute(local.directory)?),
        Controller::Remote(_) => None,
    };
    let data = data.filter(|data| ephemeral::running().iter().all(|(temporary, _)| temporary != data));

    let session = match args.role.request() {
        Some(request) => Some(request.send(&endpoint).await?),
        None => None,
    };
    let environment = ClientEnvironment { identity, session, endpoint, regions, data };
    environment.check_identity()?;
    if report.first_use && args.region.is_none() {
        return Ok(environment.with_first_use(Region::from_aws_name));
    }
    Ok(environment)
}
