//! `keyrum xks-proxy`, which runs a standalone mock of an external key store (XKS) proxy, and `keyrum hsm-module`, the
//! helper process through which a node uses a PKCS#11 library.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;

use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_node::data::DataDir;
use keyrum_operator::ownership;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_xks::{KeyUse, MockFaults, MockKeyStore};

use crate::Failure;
use crate::cli::{HsmModule, XksCommand, XksFault, XksProxy, XksRotate, XksRun};
use crate::serve::listen;

/// Returns the error for mock key stores that cannot be started in the data directory `data`.
pub(crate) fn mock_key_stores_error(data: &Path, error: &io::Error) -> Failure {
    let dir = data.join("key-stores");
    let dir = dir.display();
    format!("cannot start the mock key stores in {dir}: {error}; make that directory writable for this user").into()
}

/// Runs the mock proxy, or one of its subcommands.
pub(crate) async fn run(args: XksProxy) -> Result<ExitCode, Failure> {
    match args.command {
        None => serve(args.run).await,
        Some(XksCommand::Fault(args)) => set_faults(&args),
        Some(XksCommand::Rotate(args)) => rotate(&args),
    }
}

/// Creates the proxy's keys, credential and certificate if necessary, and serves until a signal arrives.
async fn serve(args: XksRun) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World::real();
    let with_path = |error: io::Error| format!("{}: {error}", args.data.display());

    keyrum_node::files::create_private_dir(&args.data).map_err(with_path)?;
    keyrum_node::data::hide_xks_proxy_from_git(&args.data);
    let mock = MockKeyStore::open(&world, &args.data).map_err(with_path)?;
    if mock.keys().map_err(with_path)?.is_empty() {
        mock.create_default_keys().map_err(with_path)?;
    }
    for name in &args.keys {
        let usage = [KeyUse::Encrypt, KeyUse::Decrypt];
        mock.create_key(name, &usage).map_err(with_path)?;
    }

    // These calls create the credential and certificate files if they do not exist yet.
    mock.credential().map_err(with_path)?;
    let hosts = [&args.host, "localhost", "127.0.0.1"].map(str::to_owned);
    mock.certificate(&hosts).map_err(with_path)?;

    let addr = SocketAddr::new(args.bind, args.port);
    let listening = mock.listen(&addr.to_string(), &args.path).await.map_err(|error| {
        format!("cannot listen on {addr} ({error}); choose another port with --port (0 picks a free port)")
    })?;
    let keys = mock.keys().map_err(with_path)?;
    output::print(&startup_banner(&args, listen::connectable_addr(listening.addr()), &keys))?;

    signals.next().await;
    Ok(ExitCode::from(INTERRUPTED))
}

/// Returns the startup banner, with commands to try.
fn startup_banner(args: &XksRun, addr: SocketAddr, keys: &[String]) -> String {
    let (data, host, path) = (args.data.display(), &args.host, &args.path);
    let (port, keys) = (addr.port(), keys.join(", "));
    format!(
        r#"The mock external key store (XKS) proxy is listening on {addr}. Ctrl-C stops it.
Its keys are stored in {data}:
{keys}

Send a health check to the proxy:

  curl --cacert {data}/certificate.pem --aws-sigv4 aws:amz:us-east-1:kms-xks-proxy \
    --user "$(jq -r '.AccessKeyId + ":" + .RawSecretAccessKey' {data}/credential.json)" \
    --json '{{"requestMetadata": {{"kmsRequestId": "1", "kmsOperation": "KmsHealthCheck"}}}}' \
    https://localhost:{port}{path}/health

Configure your KMS to reach {host} at {addr} and to trust {data}/certificate.pem.
Then create a key store:

  aws kms create-custom-key-store --custom-key-store-type EXTERNAL_KEY_STORE \
    --custom-key-store-name example --xks-proxy-connectivity PUBLIC_ENDPOINT \
    --xks-proxy-uri-endpoint https://{host} --xks-proxy-uri-path {path} \
    --xks-proxy-authentication-credential file://{data}/credential.json

Inject a fault, then clear it:

  keyrum xks-proxy fault --data {data} --delay 300ms
  keyrum xks-proxy fault --data {data}
"#
    )
}

/// Opens the mock proxy in an existing data directory. A mistyped path must fail instead of creating a new, unused
/// proxy.
fn open_existing(data: &Path) -> Result<MockKeyStore, Failure> {
    if !data.join("keys").is_dir() {
        let data = data.display();
        return Err(format!(
            "{data} is not a data directory of `keyrum xks-proxy`; pass the proxy's directory with --data"
        )
        .into());
    }

    // A test cluster keeps its mock proxy in its own data directory.
    let data = data.canonicalize()?;
    if let Some(cluster) = data.ancestors().find(|ancestor| DataDir::has_manifest(ancestor)) {
        ownership::act_as_owner(cluster.to_owned());
    }
    Ok(MockKeyStore::open(&World::real(), &data)?)
}

/// Replaces the mock proxy's faults with those in `args`.
fn set_faults(args: &XksFault) -> Result<ExitCode, Failure> {
    let delay_ms = args.delay.unwrap_or_default().as_millis();
    let faults = MockFaults {
        delay_ms: u64::try_from(delay_ms)?,
        hangs_up: args.hang_up,
        faulty_response: args.answer,
        managers_down: args.down,
        forgotten_keys: args.forget.clone(),
    };
    open_existing(&args.data)?.set_faults(&faults)?;
    output::print(if faults == MockFaults::default() {
        "cleared all faults of the mock XKS proxy\n"
    } else {
        "the faults are now active on the mock XKS proxy; run the command without fault flags to clear them\n"
    })?;
    Ok(ExitCode::SUCCESS)
}

fn rotate(args: &XksRotate) -> Result<ExitCode, Failure> {
    let keep_previous_material = !args.lose_former;
    open_existing(&args.data)?.rotate_key(&args.key, keep_previous_material)?;
    output::print(&format!("rotated the material of the external key {}\n", args.key))?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `keyrum hsm-module`. See [`keyrum_xks::serve_module`].
pub(crate) async fn serve_module(args: HsmModule) -> Result<ExitCode, Failure> {
    let served = keyrum_xks::serve_module(&World::real(), &args.library, &args.token).await;
    served.map_err(|error| {
        format!("this command is for internal use by Keyrum's nodes, and requires a socket as standard input ({error})")
    })?;
    Ok(ExitCode::SUCCESS)
}
