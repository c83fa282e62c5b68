//! Declares the identities of the topology file in a cluster of standalone nodes, which are started one by one with
//! `keyrum node`.
//!
//! Such a cluster has no supervisor to do this at startup, as `keyrum cluster up` does. Instead, each node of the first
//! Region applies its own copy of the file as soon as that Region has a quorum.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use keyrum_consensus::readiness::Cause;
use keyrum_control::admin_client::AdminClient;
use keyrum_control::region_client::RegionClient;
use keyrum_peers::NodeName;
use keyrum_service::LockoutCheck;
use keyrum_terminal::output;
use tokio::time::{Instant, sleep};

use super::{IdentitiesError, IdentitiesFile};

/// How often the node is polled for its identities. Until it responds, it is not ready.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait after a failed attempt.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a node that cannot read the file waits for another node to declare the identities, before it reports the
/// error.
const OTHER_NODES_TIMEOUT: Duration = Duration::from_secs(15);

/// How many times the declaration is attempted. An attempt can fail because another node is declaring at the same time.
const ATTEMPTS_MAX: u32 = 5;

/// Creates the new identities in `file`, and applies its edits. `node` is the admin API of the node `name`, which must
/// belong to the cluster's first Region. Errors are printed instead of returned. The node serves once it has applied the
/// file, or once a failed attempt has called `end_attempt`.
pub async fn declare_identities(name: NodeName, node: AdminClient, file: PathBuf, end_attempt: impl Fn()) {
    let loaded = IdentitiesFile::read(&file);
    // This request fails until the Region has been bootstrapped, and has a quorum.
    while node.identities().await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let identities = match loaded {
        Ok(identities) => identities,
        Err(error) => {
            end_attempt();
            return report_unusable_file(&node, &error).await;
        }
    };

    let client = RegionClient::new(name.region.clone(), vec![node]);
    let (name, applies_edits) = (name.to_string(), true);
    for attempt in 1..=ATTEMPTS_MAX {
        let error = match identities.declare(&client, Some(&name), applies_edits, LockoutCheck::default()).await {
            Ok(declared) => return output::print_best_effort(&declared.summary),
            Err(error) => error,
        };
        if attempt == 1 || attempt == ATTEMPTS_MAX {
            output::print_stderr(&format!("keyrum: attempt {attempt} of {ATTEMPTS_MAX}: {error}"));
        }
        end_attempt();
        sleep(RETRY_DELAY).await;
    }
}

/// Reports a file that cannot be used, unless this host merely has no copy, and another node declares the identities.
async fn report_unusable_file(node: &AdminClient, error: &IdentitiesError) {
    let deadline = Instant::now() + OTHER_NODES_TIMEOUT;
    loop {
        match node.status().await.map(|status| status.not_ready) {
            Ok(None) => break,
            Ok(Some(not_ready)) if not_ready.cause == Cause::Joining && Instant::now() >= deadline => {
                return output::print_stderr(&format!(
                    "keyrum: all API requests are rejected, because no identities are declared yet: {error}. \
                     Run `keyrum identity apply FILE` on any machine of the cluster to declare them"
                ));
            }
            // Another cause may be hiding `Joining`, so check again later.
            Ok(Some(_)) | Err(_) => sleep(RETRY_DELAY).await,
        }
    }

    if !matches!(error, IdentitiesError::Unreadable { cause, .. } if cause.kind() == ErrorKind::NotFound) {
        output::print_stderr(&format!("keyrum: the cluster keeps its earlier identities: {error}"));
    }
}
