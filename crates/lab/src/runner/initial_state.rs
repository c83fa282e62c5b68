//! Creates and lists the keys and identities that exist before an experiment starts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;

use keyrum_control::Failure;
use tokio::process::Command;

use super::processes;
use crate::scenario::Topology;

/// Creates the cluster's data directory with the keys of the scenario's seed file, if it has one. Only `keyrum dev` can
/// load a seed file, so this runs it once on the directory.
pub(super) async fn create_seeded_keys(dir: &Path, topology: &Topology) -> Result<(), Failure> {
    let Some(seed) = topology.seed() else {
        return Ok(());
    };
    let executable = std::env::current_exe()?;
    let mut dev = Command::new(&executable);
    // `keyrum dev` reads settings from the environment, but the scenario must be the only source of settings.
    dev.env_clear()
        .arg("dev")
        .arg("--data")
        .arg(dir.join("data"))
        .arg("--seed-file")
        .arg(seed);
    dev.args([
        "--regions",
        &topology.regions().join(","),
        "--nodes",
        &topology.nodes().to_string(),
    ]);
    for parameter in &topology.seed_parameters {
        dev.arg(format!("--seed-parameter={parameter}"));
    }
    if let Some(file) = topology.identities() {
        dev.arg("--identities").arg(file);
    }
    // `keyrum dev` stops when the command after `--` exits, so give it a command that exits at once.
    dev.arg("--").arg(&executable).arg("--version");
    let output = dev
        .stdin(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .output()
        .await?;
    if output.status.success() {
        return Ok(());
    }
    let cause = processes::last_message(&String::from_utf8_lossy(&output.stderr));
    Err(format!("cannot create the keys of the scenario's seed file: {cause}").into())
}

/// Returns the IDs of all keys in the cluster.
pub async fn key_ids(data_dir: &Path) -> Result<BTreeSet<String>, Failure> {
    let mut ids = BTreeSet::new();
    // The fault injector is used only for its admin client of each node.
    for node in processes::injector(data_dir)?.nodes.values() {
        let mut offset = 0;
        loop {
            let page = node
                .keys(&[("from".to_owned(), offset.to_string())].into())
                .await?;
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
pub async fn accounts_by_access_key(
    data_dir: &Path,
    home: &str,
) -> Result<BTreeMap<String, String>, Failure> {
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
