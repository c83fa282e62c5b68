//! `keyrum hsm`: manages the mock HSMs in a data directory.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use keyrum_node::key_stores::mock_hsms;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_xks::{MockFaults, MockKeyStore};

use crate::{Failure, cli, selection};

/// Unlocks the crypto user of every mock HSM.
pub(crate) async fn unlock(selector: &cli::ClusterSelector) -> Result<ExitCode, Failure> {
    let data = selection::data_dir(selector).await?;
    let mut hsms = mock_hsms(&data).to_vec();
    // A directory that cannot be read is reported with its cause below.
    hsms.retain(|(_, directory)| directory.try_exists().unwrap_or(true));
    if hsms.is_empty() {
        let data = data.display();
        return Err(format!("{data} has no mock HSM; pass a test cluster's data directory with --data").into());
    }
    for (id, directory) in hsms {
        let report = unlock_one(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        output::print(&format!("{id}: {report}\n"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Unlocks the crypto user of one mock HSM, and returns a message with the result and the next steps.
fn unlock_one(directory: &Path) -> io::Result<String> {
    let hsm = MockKeyStore::open(&World::real(), directory)?;
    let mut report = String::from(if hsm.unlock_user()? {
        "unlocked the crypto user of the mock HSM. If a key store is in the FAILED state, disconnect it and \
             connect it again."
    } else {
        "the mock HSM's crypto user is not locked."
    });
    if !hsm.active_faults()?.is_empty() {
        report += " An injected fault is still active: clear it with `keyrum fault heal`.";
    }
    if hsm.faults()? != MockFaults::default() {
        report += &format!(
            " An injected fault is still active: clear it with `keyrum xks-proxy fault --data {}`.",
            directory.display()
        );
    }
    Ok(report)
}
