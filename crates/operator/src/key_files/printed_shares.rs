//! Prints secret shares. Keys cannot be recovered without them, so they must have been read before anything is locked.

use std::io;

use keyrum_control::signals::Signals;
use keyrum_crypto::Share;
use keyrum_terminal::output::secret;
use zeroize::Zeroizing;

use super::error::KeyFilesError;

/// Prints one share per line. Call this before anything is locked with them.
pub(super) async fn print(shares: &[&Share], signals: &mut Signals) -> Result<(), KeyFilesError> {
    let lines = Vec::from_iter(shares.iter().map(|share| share.line()));
    // Allocate once, so that no reallocation leaves a copy of the shares in memory.
    let text = Zeroizing::new(Vec::from_iter(lines.iter().flat_map(|line| [line.as_str(), "\n"])).concat());

    let printed = tokio::select! {
        printed = secret::print(&text) => printed,
        () = signals.next() => Err(io::ErrorKind::Interrupted.into()),
    };
    printed.map_err(|cause| KeyFilesError::SharesNotPrinted { cause })
}
