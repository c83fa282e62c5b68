//! The startup banner of `keyrum dev` and `keyrum cluster up`.

use std::net::SocketAddr;

use keyrum_control::discovery::run_file::ClusterAddresses;
use keyrum_lab::formatting::shell_quote;
use keyrum_node::data::DataDir;
use keyrum_operator::exposure::network;
use keyrum_server::paths::CONSOLE_PATH;
use keyrum_terminal::output;
use keyrum_terminal::output::color::{Printable as _, Text, Tone};
use sd_notify::NotifyState;

use crate::cli::{DEFAULT_DATA_DIR, DEFAULT_PORT};

/// Notifies systemd that the service is ready, and prints the banner: the cluster's addresses, and how to point clients
/// at it.
pub(crate) fn print(
    addresses: &ClusterAddresses,
    data_dir: &DataDir,
    listeners: &[SocketAddr],
    ephemeral: bool,
    console: bool,
) {
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "cannot notify systemd that the cluster is ready");
    }

    let endpoint = &addresses.endpoint;
    let data_note = if ephemeral { " (removed on exit)" } else { "" };
    let console = if console { format!("\n  console  {endpoint}{CONSOLE_PATH}") } else { String::new() };
    let bound = network::describe(listeners).map_or_else(String::new, |bound| format!("\n  bound to {bound}"));
    let data = data_dir.root();
    // Without a flag, `keyrum env` in another directory or a configured shell finds only the default address.
    let is_default = *endpoint == format!("http://127.0.0.1:{DEFAULT_PORT}")
        && (ephemeral || std::path::absolute(DEFAULT_DATA_DIR).is_ok_and(|default| default == data));
    let selector = if is_default { String::new() } else { format!(" --data {}", shell_quote(&data.to_string_lossy())) };

    let details = format!(
        "\
{description}. Ctrl-C stops it.
  endpoint {endpoint}{bound}{console}
  data     {data}{data_note}
  clients  eval \"$(keyrum env{selector})\"
",
        description = data_dir.manifest().describe_current(),
        data = data.display(),
    );
    let text = Text::from("keyrum is ") + Tone::Good.paint("ready") + ": " + details;
    output::print_styled(&text.for_stdout(), "");
}
