//! Fetches the users and roles against which the name of a principal is checked.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_server::admin::identities::IdentityList;
use keyrum_state::Stacks;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::RunningCluster;
use crate::ControlError;
use crate::region_client::RegionClient;

/// How long to wait for one Region. A paused node never responds, and neither does one without a quorum.
const REGION_TIMEOUT: Duration = Duration::from_secs(2);

/// The body of `POST /_keyrum/identities/lookup`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdentityLookup {
    /// Access key IDs, and ARNs of users and roles.
    pub names: BTreeSet<String>,
}

/// The response to `POST /_keyrum/identities/lookup`.
#[derive(Debug, Serialize, Deserialize)]
pub struct FoundIdentities {
    /// The names that exist.
    pub existing: BTreeSet<String>,
    /// Whether the cluster runs with `--enforce-iam`.
    pub enforces_iam: bool,
}

impl IdentityLookup {
    /// Looks the names up in the first Region that responds.
    pub(crate) async fn run(&self, cluster: &RunningCluster) -> Result<FoundIdentities, ControlError> {
        let list = cluster.identities().await.ok_or_else(|| {
            ControlError::Unavailable("no Region has a quorum; check `keyrum status`, and try again".to_owned())
        })?;

        let mut all = BTreeSet::from_iter(list.principal_arns());
        for account in &list.accounts {
            let keys = account.access_keys.iter().chain(account.users.iter().flat_map(|user| &user.access_keys));
            all.extend(keys.map(|key| key.id.clone()));
        }
        Ok(FoundIdentities { existing: &all & &self.names, enforces_iam: list.enforces_iam })
    }
}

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
