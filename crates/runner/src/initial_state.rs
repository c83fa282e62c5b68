//! Lists the keys and identities that exist before an experiment starts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyrum_control::Failure;

use crate::processes;

/// Returns the IDs of all keys in the cluster.
pub async fn key_ids(data_dir: &Path) -> Result<BTreeSet<String>, Failure> {
    let mut ids = BTreeSet::new();
    // The fault injector is used only for its admin client of each node.
    for node in processes::injector(data_dir)?.nodes.values() {
        let mut offset = 0;
        loop {
            let page = node.keys(&[("from".to_owned(), offset.to_string())].into()).await?;
            if page.keys.is_empty() {
                break;
            }
            offset += page.keys.len();
            ids.extend(page.keys.into_iter().map(|key| key.id));
        }
    }
    Ok(ids)
}

/// Returns the account ID of each declared access key, as known in the Region `home`.
pub async fn accounts_by_access_key(data_dir: &Path, home: &str) -> Result<BTreeMap<String, String>, Failure> {
    let mut accounts = BTreeMap::new();
    let injector = processes::injector(data_dir)?;
    for name in injector.nodes_of(&home.parse()?) {
        let identities = injector.nodes[&name].identities().await?;
        for account in &identities.accounts {
            let user_keys = account.users.iter().flat_map(|user| &user.access_keys);
            let keys = user_keys.chain(&account.access_keys);
            accounts.extend(keys.map(|key| (key.id.clone(), account.id.clone())));
        }
    }
    Ok(accounts)
}
