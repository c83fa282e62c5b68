//! `keyrum xks-proxy`: a stand-in for an external key store proxy, alone. `keyrum hsm-module`: what nodes start.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;

use keyrum_node::output;
use keyrum_runtime::World;
use keyrum_xks::{Faults, KeyUse, StandIn};

use crate::cli::{HsmModule, XksFault, XksProxy, XksRotate, XksRun, XksVerb};
use crate::{Failure, listen};
use keyrum_control::signals::{INTERRUPTED, Signals};

/// Why there are no stand-ins in a data folder.
pub(crate) fn no_stand_ins(data: &Path, error: &io::Error) -> Failure {
    let folder = data.join("key-stores");
    let folder = folder.display();
    format!("the stand-ins for custom key stores cannot be started on {folder}: {error}; let this user write there")
        .into()
}

/// Carries the command out.
pub(crate) async fn run(args: XksProxy) -> Result<ExitCode, Failure> {
    match args.verb {
        None => serve(args.run).await,
        Some(XksVerb::Fault(args)) => break_on_purpose(&args),
        Some(XksVerb::Rotate(args)) => rotate(&args),
    }
}

async fn serve(args: XksRun) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World::real();
    let in_folder = |error: io::Error| format!("{}: {error}", args.data.display());
    let stand_in = StandIn::open(&world, &args.data).map_err(in_folder)?;
    if stand_in.keys().map_err(in_folder)?.is_empty() {
        stand_in.make_usual_keys().map_err(in_folder)?;
    }
    for name in &args.keys {
        let usage = [KeyUse::Encrypt, KeyUse::Decrypt];
        stand_in.make_key(name, &usage).map_err(in_folder)?;
    }
    stand_in.credential().map_err(in_folder)?;
    let hosts = [&args.host, "localhost", "127.0.0.1"].map(str::to_owned);
    stand_in.certificate(&hosts).map_err(in_folder)?;
    let addr = SocketAddr::new(args.bind, args.port);
    let listening = stand_in.listen(&addr.to_string(), &args.path).await;
    let listening = listening.map_err(|error| {
        format!("cannot listen on {addr} ({error}): choose another port with --port (0 takes a free one)")
    })?;
    let keys = stand_in.keys().map_err(in_folder)?;
    output::print(&greeting(&args, listen::callable(listening.addr()), &keys))?;
    signals.next().await;
    Ok(ExitCode::from(INTERRUPTED))
}

/// What to type next.
fn greeting(args: &XksRun, addr: SocketAddr, keys: &[String]) -> String {
    let (data, host, path) = (args.data.display(), &args.host, &args.path);
    let (port, keys) = (addr.port(), keys.join(", "));
    format!(
        r#"An external key store proxy, for tests, listens on {addr}. Ctrl-C stops it; {data} keeps its keys:
{keys}

Ask it:

  curl --cacert {data}/certificate.pem --aws-sigv4 aws:amz:us-east-1:kms-xks-proxy \
    --user "$(jq -r '.AccessKeyId + ":" + .RawSecretAccessKey' {data}/credential.json)" \
    --json '{{"requestMetadata": {{"kmsRequestId": "1", "kmsOperation": "KmsHealthCheck"}}}}' \
    https://localhost:{port}{path}/health

Have a KMS use it that finds {host} at {addr} and trusts {data}/certificate.pem:

  aws kms create-custom-key-store --custom-key-store-type EXTERNAL_KEY_STORE \
    --custom-key-store-name example --xks-proxy-connectivity PUBLIC_ENDPOINT \
    --xks-proxy-uri-endpoint https://{host} --xks-proxy-uri-path {path} \
    --xks-proxy-authentication-credential file://{data}/credential.json

Break it, and mend it:

  keyrum xks-proxy fault --data {data} --delay 300ms
  keyrum xks-proxy fault --data {data}
"#
    )
}

/// A folder that is there: a wrong name must not become a proxy that nobody asks.
fn existing(data: &Path) -> Result<StandIn, Failure> {
    if !data.join("keys").is_dir() {
        let data = data.display();
        return Err(
            format!("{data} is no folder of `keyrum xks-proxy`: name it with --data").into(),
        );
    }
    Ok(StandIn::open(&World::real(), data)?)
}

fn break_on_purpose(args: &XksFault) -> Result<ExitCode, Failure> {
    let delay_ms = args.delay.unwrap_or_default().as_millis();
    let faults = Faults {
        delay_ms: u64::try_from(delay_ms)?,
        hangs_up: args.hang_up,
        answer: args.answer,
        managers_down: args.down,
        forgotten_keys: args.forget.clone(),
    };
    existing(&args.data)?.set_faults(&faults)?;
    output::print(match faults == Faults::default() {
        true => "the proxy does everything right\n",
        false => {
            "the proxy does this wrong from now on, until the command is given without flags\n"
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

fn rotate(args: &XksRotate) -> Result<ExitCode, Failure> {
    existing(&args.data)?.rotate_key(&args.key, !args.lose_former)?;
    output::print(&format!("{} has new material\n", args.key))?;
    Ok(ExitCode::SUCCESS)
}

/// See [`keyrum_xks::serve_module`].
pub(crate) async fn serve_module(args: HsmModule) -> Result<ExitCode, Failure> {
    let served = keyrum_xks::serve_module(&World::real(), &args.library, &args.token).await;
    served.map_err(|error| {
        format!("nodes start this command, with a socket as standard input ({error})")
    })?;
    Ok(ExitCode::SUCCESS)
}
