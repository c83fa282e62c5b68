//! `keyrum health`: reports through its exit code whether an endpoint is ready for requests, for use in container
//! health checks.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use keyrum_control::api_client::EndpointUrl;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_node::data::DataDir;
use keyrum_server::paths::{LIVENESS_PATH, READINESS_PATH};
use keyrum_terminal::output;
use keyrum_terminal::output::color::{Text, Tone};
use serde_json::Value;

use crate::cli::environment;
use crate::selection::Selection;
use crate::serve::listen::connectable_addr;
use crate::{Failure, cli, selection};

/// The timeout of the health request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Queries the readiness or liveness endpoint, and prints the result. Returns an error if the check fails.
pub(crate) async fn run(args: cli::Health) -> Result<ExitCode, Failure> {
    let url = match args.url {
        Some(url) => url,
        // The health endpoints accept plain HTTP from their own machine.
        None => selected_url(&args.cluster).await?.replacen("https://", "http://", 1),
    };
    let endpoint: EndpointUrl = url.parse().map_err(|_| {
        format!(
            "{url:?} is not a valid URL for a health check; use http://HOST:PORT. On the endpoint's own \
                 machine, this also works for an HTTPS endpoint"
        )
    })?;

    let path = if args.live { LIVENESS_PATH } else { READINESS_PATH };
    let response = endpoint.send(Method::GET, path, Bytes::new(), REQUEST_TIMEOUT).await?;
    let status = response.status();
    let body = response.into_body();
    let health: Value = serde_json::from_slice(&body).unwrap_or_default();

    match (status, health["regions"].as_object()) {
        (StatusCode::OK, _) if args.live && health["status"] == "alive" => {
            output::report(&(Text::from(format!("{url} is ")) + Tone::Good.paint("alive") + "\n"), &health)?;
            Ok(ExitCode::SUCCESS)
        }
        (StatusCode::OK, Some(regions)) => {
            if args.init_scripts {
                check_init_scripts(&health["init_scripts"])
                    .map_err(|reason| format!("{url} is not ready: {reason}"))?;
            }
            let names: Vec<_> = regions.keys().map(String::as_str).collect();
            let text = Text::from(format!("{url} is ")) + Tone::Good.paint("ready");
            output::report(&(text + format!(": {}\n", names.join(", "))), &health)?;
            Ok(ExitCode::SUCCESS)
        }
        _ => {
            if output::is_json() && health.is_object() {
                output::report("", &health)?;
            }
            let body = String::from_utf8_lossy(&body);
            Err(format!("{url} is not ready ({status}): {}", body.trim()).into())
        }
    }
}

/// Fails if the init scripts are still running, or if one of them failed on a new cluster. On existing data, a script
/// may fail only because its resources already exist, so a failure is ignored.
fn check_init_scripts(scripts: &Value) -> Result<(), String> {
    if scripts["completed"] == false {
        return Err("its init scripts are still running".to_owned());
    }
    let failed = scripts["failed"].as_array().into_iter().flatten();
    let failed: Vec<_> = failed.filter_map(Value::as_str).collect();
    if failed.is_empty() || scripts["on_existing_data"] == true {
        Ok(())
    } else {
        Err(format!("init script failed: {}; see the cluster's log", failed.join(", ")))
    }
}

/// Returns the URL of the selected cluster's endpoint.
///
/// A running cluster records that URL in the run file of its data directory, unless its nodes are standalone, that is,
/// started one by one with `keyrum node`. If no flag or variable leads to a running cluster, returns the address at
/// which `keyrum dev` would listen.
async fn selected_url(selector: &cli::ClusterSelector) -> Result<String, Failure> {
    // `KEYRUM_DATA` may name a directory that the cluster does not use, as in the container image. Ignore the variable
    // in that case.
    let selection = match selection::select(selector)? {
        Selection::DataVariable(directory) => match RunFile::find(&directory) {
            Ok(run) => return selection::confirmed_endpoint(&directory, run).await,
            Err(stopped) if is_stopped(&directory).await => return Err(stopped.into()),
            Err(_) => selection::select_without_directory(),
        },
        other => other,
    };

    match selection {
        Selection::EndpointFlag(url) => Ok(url.to_string()),
        Selection::EndpointVariable(url) => Ok(url),
        Selection::Flag(directory) => {
            RunningCluster::find(&directory).await?;
            let run = RunFile::find(&directory).map_err(|_| {
                "this cluster consists of standalone nodes, so its data directory names no endpoint; pass the URL of \
                 a node or of `keyrum endpoint`"
            })?;
            selection::confirmed_endpoint(&directory, run).await
        }
        _ if has_port_variable() => dev_url(),
        _ => {
            let directory = selection::running_data_dir(selector).await.ok();
            let run = directory.and_then(|directory| RunFile::find(&directory).ok());
            run.map_or_else(dev_url, |run| Ok(run.endpoint))
        }
    }
}

/// Returns whether `directory`, the value of `KEYRUM_DATA`, holds a cluster that is down. Always returns false if
/// `KEYRUM_PORT` is set: the container image sets both variables but may keep its data elsewhere, so the port takes
/// precedence.
async fn is_stopped(directory: &Path) -> bool {
    !has_port_variable() && DataDir::read(directory).is_ok() && RunningCluster::find(directory).await.is_err()
}

fn has_port_variable() -> bool {
    selection::non_empty_variable("KEYRUM_PORT").is_some()
}

/// Returns the URL at which `keyrum dev` would listen in this environment.
fn dev_url() -> Result<String, Failure> {
    let dev = environment::dev().map_err(|error| error.to_string())?;
    let port = dev.ports()[0];
    let addr = connectable_addr(SocketAddr::new(dev.bind, port));
    Ok(format!("http://{addr}"))
}
