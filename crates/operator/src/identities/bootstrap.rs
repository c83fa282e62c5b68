//! Declares the identities of the topology file in a cluster of standalone nodes, which are started one by one with
//! `keyrum node`.
//!
//! Such a cluster has no supervisor to do this at startup, as `keyrum cluster up` does. Instead, the first node that
//! finds the cluster without identities declares them.

use std::path::PathBuf;
use std::time::Duration;

use keyrum_consensus::readiness::Cause;
use keyrum_control::admin_client::AdminClient;
use keyrum_control::region_client::RegionClient;
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::IdentitiesFile;

/// How often the node is polled for its identities.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node that cannot read the file waits for another node to declare the identities, before it reports the
/// error.
const OTHER_NODES_TIMEOUT: Duration = Duration::from_secs(15);

/// How many times the declaration is attempted. An attempt can fail because another node is declaring at the same time.
const ATTEMPTS_MAX: u32 = 5;

/// Declares the identities in `file` if the cluster is new, or finishes an interrupted declaration. `node` must belong
/// to `region`, the cluster's first Region. Errors are printed instead of returned.
pub async fn declare_initial_identities(region: Region, node: AdminClient, file: PathBuf) {
    let client = RegionClient::new(region, vec![node.clone()]);
    let loaded = IdentitiesFile::read(&file);
    let mut failed_attempts = 0;
    let mut waiting_since = None;
    loop {
        sleep(POLL_INTERVAL).await;
        // This request fails until the Region has been bootstrapped.
        let Ok(identity_list) = node.identities().await else {
            continue;
        };
        if identity_list.accounts.iter().any(|account| account.declared != Some(false)) && failed_attempts == 0 {
            // Identities exist, but an interrupted declaration may have created only some of them. In that case, the
            // node reports that it is not ready, with the cause `Joining`, and the declaration is repeated below.
            match node.status().await.map(|status| status.not_ready) {
                Ok(None) => return,
                Ok(Some(not_ready)) if not_ready.cause == Cause::Joining => {}
                // Another cause may be hiding `Joining`, so check again later.
                Ok(Some(_)) | Err(_) => continue,
            }
        }

        match &loaded {
            Ok(identities) => match identities.declare(&client).await {
                Ok(summary) => return output::print_best_effort(&summary),
                Err(error) => {
                    failed_attempts += 1;
                    if failed_attempts == ATTEMPTS_MAX {
                        return output::print_stderr(&format!("keyrum: {error}"));
                    }
                }
            },
            Err(error) => {
                if waiting_since.get_or_insert_with(Instant::now).elapsed() > OTHER_NODES_TIMEOUT {
                    return output::print_stderr(&format!(
                        "keyrum: all API requests are rejected, because no identities are declared yet: {error}. \
                         Run `keyrum identity apply FILE` on any machine of the cluster to declare them"
                    ));
                }
            }
        }
    }
}
