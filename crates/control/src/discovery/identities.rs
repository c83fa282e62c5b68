//! Fetches the users and roles against which the name of a principal is checked.

use std::time::Duration;

use keyrum_server::admin::identities::IdentityList;
use keyrum_state::Stacks;
use tokio::time::timeout;

use super::RunningCluster;
use crate::region_client::RegionClient;

/// How long to wait for one Region. A paused node never responds, and neither does one without a quorum.
const REGION_TIMEOUT: Duration = Duration::from_secs(2);

impl RunningCluster {
    /// Returns the resources that templates have created. There are none if no Region responds.
    pub async fn stacks(&self) -> Stacks {
        self.identities().await.map_or_default(|list| list.stacks)
    }

    /// Returns the identities of the first Region that responds, starting with the home Region.
    pub async fn identities(&self) -> Option<IdentityList> {
        for region in &self.order {
            let client = RegionClient::of(self, region);
            let read = client.read(|node| async move { node.identities().await });
            if let Ok(Ok(identities)) = timeout(REGION_TIMEOUT, read).await {
                return Some(identities);
            }
        }
        None
    }
}
