//! The interface through which a cluster is *provisioned*: given the identities and seed keys of its deployment.

use std::time::Duration;

use keyrum_runtime::BoxFuture;
use keyrum_service::Service;
use keyrum_types::Region;
use tokio::time::{sleep, timeout};

use crate::Failure;
use crate::failover::Gap;
use crate::region_client::RegionClient;

/// How long the Regions may take to deliver their messages.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Creates a cluster's initial identities and keys, at startup and after each reset.
pub trait Provision: Send + Sync {
    /// Returns the IDs and outputs of each CloudFormation stack, for the ready file.
    fn stacks(&self) -> Vec<serde_json::Value>;

    /// Returns the failover check's gaps for the edits of the files that the last [`install`](Self::install) has left.
    fn gaps(&self) -> Vec<Gap>;

    /// Returns whether [`install`](Self::install) needs the nodes' services, and therefore nodes in this process.
    fn needs_services(&self) -> bool;

    /// Fails if a cluster of these Regions cannot be provisioned.
    fn check(&self, regions: &[Region]) -> Result<(), Failure>;

    /// Creates what is missing. `home` is a client for the Region that manages the identities, and `services` has at
    /// least one node of each Region if they are needed.
    fn install<'a>(&'a self, home: &'a RegionClient, services: &'a [Service]) -> BoxFuture<'a, Result<(), Failure>>;
}

/// Waits until these nodes have applied all messages that their Regions have sent to each other. Returns whether that
/// happened in time.
pub async fn wait_for_deliveries(services: &[Service]) -> bool {
    let is_delivered = || {
        let states = Vec::from_iter(services.iter().map(|service| service.group().state()));
        states.iter().all(|from| {
            let mut others = states.iter().filter(|to| to.region() != from.region());
            others.all(|to| to.channel(from.region()).cursor >= from.channel(to.region()).sent)
        })
    };
    let waiting = async {
        while !is_delivered() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(DELIVERY_TIMEOUT, waiting).await.is_ok()
}
