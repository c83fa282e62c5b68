//! Whom the topology file declares, where each node is run by itself: the first node that finds nobody declared does
//! what `cluster up` does at its start.

use std::path::PathBuf;
use std::time::Duration;

use keyrum_consensus::readiness::Cause;
use keyrum_control::admin::Admin;
use keyrum_node::output;
use tokio::time::{Instant, sleep};

use super::IdentitiesFile;

/// How often the Region is asked whether anybody is declared.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// How long a node that cannot read the file waits for another that can, before it says so.
const OTHERS_WAIT: Duration = Duration::from_secs(15);

/// How often a declaration is tried that meets another node's.
const TRIES: u32 = 5;

/// Has a new cluster's first Region, of which this is a node, declare what the file has.
pub async fn declare_first(node: Admin, file: PathBuf) {
    let read = IdentitiesFile::read(&file);
    let (mut tries, mut alone_since) = (0, None);
    loop {
        sleep(ASK_EVERY).await;
        // Nobody can tell before the Region has begun.
        let Ok(all) = node.identities().await else {
            continue;
        };
        let is_empty = all["accounts"].as_array().is_none_or(Vec::is_empty);
        if !is_empty && tries == 0 {
            // An interrupted declaration has left some identities, and a Region that waits for the rest.
            match node.status().await.map(|status| status.not_ready) {
                Ok(None) => return,
                Ok(Some(why)) if why.cause == Cause::Joining => {}
                // Another cause may hide that one.
                Ok(Some(_)) | Err(_) => continue,
            }
        }
        match &read {
            Ok(identities) => match identities.declare(std::slice::from_ref(&node)).await {
                Ok(told) => return output::say(&told),
                Err(error) => {
                    tries += 1;
                    if tries == TRIES {
                        return output::remark(&format!("keyrum: {error}"));
                    }
                }
            },
            Err(error) => {
                if alone_since.get_or_insert_with(Instant::now).elapsed() > OTHERS_WAIT {
                    return output::remark(&format!(
                        "keyrum: all API requests are rejected, because no identities are declared yet: {error}. \
                         Run `keyrum identity apply FILE` on any machine of the cluster to declare them"
                    ));
                }
            }
        }
    }
}
