//! Fetches the users and roles against which the name of a principal is checked.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use keyrum_runtime::World;
use keyrum_server::admin::identities::IdentityList;
use keyrum_state::Stacks;
use tokio::time::timeout;

use super::RunningCluster;

/// How long to wait for one Region. A paused node never responds, and neither does one without a quorum.
const REGION_TIMEOUT: Duration = Duration::from_secs(2);

impl RunningCluster {
    /// Returns the resources that templates have created. There are none if no Region responds.
    pub async fn stacks(&self) -> Stacks {
        self.identities().await.map(|list| list.stacks).unwrap_or_default()
    }

    /// Returns the identities of the first Region that responds, starting with the home Region.
    pub async fn identities(&self) -> Option<IdentityList> {
        let world = World::real();
        for region in &self.order {
            let mut requests = FuturesUnordered::new();
            for node in self.nodes_of(region) {
                let admin = self.admin(&world, &node);
                requests.push(async move { timeout(REGION_TIMEOUT, admin?.identities()).await.ok()?.ok() });
            }
            while let Some(identities) = requests.next().await {
                if identities.is_some() {
                    return identities;
                }
            }
        }
        None
    }
}
