//! `keyrum health`: whether an endpoint can be called, told by the way the command ends; for checks of containers.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use keyrum_control::remote::EndpointUrl;
use keyrum_node::output;
use keyrum_server::paths::{LIVENESS_PATH, READINESS_PATH};
use serde_json::Value;

use crate::Failure;
use crate::cli;
use crate::cli::environment;
use crate::listen::callable;

/// How long the answer may take.
const LIMIT: Duration = Duration::from_secs(5);

/// Asks, and says what came of it.
pub(crate) async fn run(args: cli::Health) -> Result<ExitCode, Failure> {
    let url = match args.url {
        Some(url) => url,
        None => own_url()?,
    };
    let endpoint: EndpointUrl = url.parse().map_err(|_| {
        format!("{url:?} is not a valid URL for a health check; use http://HOST:PORT. On the endpoint's own \
                 machine, this also works for an HTTPS endpoint")
    })?;
    let path = if args.live {
        LIVENESS_PATH
    } else {
        READINESS_PATH
    };
    let response = endpoint
        .send(Method::GET, path, Bytes::new(), LIMIT)
        .await?;
    let (status, body) = (response.status(), response.into_body());
    let told: Value = serde_json::from_slice(&body).unwrap_or_default();
    match (status, told["regions"].as_object()) {
        (StatusCode::OK, _) if args.live && told["status"] == "alive" => {
            output::print(&format!("{url} is alive\n"))?;
            Ok(ExitCode::SUCCESS)
        }
        (StatusCode::OK, Some(regions)) => {
            if args.init_scripts {
                check_scripts(&told["init_scripts"])
                    .map_err(|why| format!("{url} is not ready: {why}"))?;
            }
            let names: Vec<_> = regions.keys().map(String::as_str).collect();
            output::print(&format!("{url} is ready: {}\n", names.join(", ")))?;
            Ok(ExitCode::SUCCESS)
        }
        _ => {
            let body = String::from_utf8_lossy(&body);
            Err(format!("{url} is not ready ({status}): {}", body.trim()).into())
        }
    }
}

/// On existing data, a script may fail only because what it creates exists, so that failure does not count.
fn check_scripts(scripts: &Value) -> Result<(), String> {
    if scripts["completed"] == false {
        return Err("its init scripts are still running".to_owned());
    }
    let failed = scripts["failed"].as_array().into_iter().flatten();
    let failed: Vec<_> = failed.filter_map(Value::as_str).collect();
    match failed.is_empty() || scripts["on_existing_data"] == true {
        true => Ok(()),
        false => Err(format!(
            "init script failed: {}; see the cluster's log",
            failed.join(", ")
        )),
    }
}

/// The cluster beside which this is run (`keyrum dev -- COMMAND`); else where `keyrum dev` listens that runs in the
/// same environment.
fn own_url() -> Result<String, Failure> {
    if let Some(url) = std::env::var("KEYRUM_ENDPOINT")
        .ok()
        .filter(|url| !url.is_empty())
    {
        // This machine is told without TLS, too.
        return Ok(url.replacen("https://", "http://", 1));
    }
    let dev = environment::dev().map_err(|error| error.to_string())?;
    let port = dev.ports()[0];
    let addr = callable(SocketAddr::new(dev.bind, port));
    Ok(format!("http://{addr}"))
}
