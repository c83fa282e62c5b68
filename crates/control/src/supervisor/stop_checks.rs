//! Protects data that exists only in memory from being lost when nodes stop.
//!
//! *Key files* store a Region's domain key, which encrypts all of its secrets, and its Region key, with which other
//! Regions wrap key material for it. `cluster.json` is the cluster's *manifest* of its Regions and nodes. If one of
//! these files is deleted or corrupted while the cluster runs, the only good copy is in memory. The supervisor has such
//! files rewritten, and rejects a stop or restart while that fails, or while a silent node may hold the only copy.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_node::assembly::StartupFiles;
use keyrum_node::data::DataDir;
use keyrum_peers::NodeName;
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::time::timeout;

use super::Supervisor;
use super::error::SupervisorError;
use crate::Failure;
use crate::host::ProcessState;

/// How long a node may take to check and rewrite its Region's key files, before the supervisor checks them itself.
const KEY_FILES_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a node may take if the supervisor has found the key files unusable.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// What one node, or all nodes of a Region, know about the key files. The greatest value decides for the Region.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyCheck {
    /// The node is down, so it has no keys to lose.
    Down,
    /// The files have this node's keys. Another node may have a version that this one lacks.
    Saved,
    /// This node is paused or does not respond.
    Unknown(NodeName),
    /// The node has keys that it cannot save, for this reason.
    Unsaved(String),
}

/// Returns the instructions for the operator while a Region's keys are not in any usable file.
pub fn keys_in_memory_message(region: &str, reason: &str) -> String {
    format!(
        "the domain key or Region key of {region} exists only in the memory of its running nodes, and will be lost \
         when they stop: {reason}. Back up the keys now with `keyrum domain-key backup --running --region {region} \
         --output FILE`. Then move any unusable key file away. The running nodes rewrite the file, or you can restore \
         it with `keyrum domain-key restore --from FILE`"
    )
}

impl Supervisor {
    /// Fails if a running node would be unable to start again, as far as its files show. The caller then leaves it
    /// running.
    pub(super) async fn check_can_restart(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let world = self.world.clone();
        let host = self.host.clone();
        let name = node.clone();
        let root = self.data_dir().root().to_owned();
        let check = move || -> Result<(), Failure> {
            let (topology, unlock) = host.startup_config()?;
            let data_dir = DataDir::read_for_node(&root, &name)?;
            if data_dir.has_lost_data(&name) {
                return Err(format!(
                    "the node's data in {} is missing; run `keyrum cluster remove {name}`, then add a node with a new \
                     ID using `keyrum cluster add`",
                    data_dir.store(&name).display()
                )
                .into());
            }
            StartupFiles::read(&world, &data_dir, &topology, &name, &unlock)?;
            Ok(())
        };

        self.world
            .blocking
            .run(check)
            .await
            .map_err(|error| SupervisorError::WouldNotStart { node: node.clone(), error: error.to_string() })
    }

    /// Waits for an interrupt. If stopping would lose keys, reports that and waits for a second one.
    pub async fn wait_for_interrupt(&self, mut interrupted: impl AsyncFnMut()) {
        interrupted().await;
        if let Some(message) = self.keys_at_risk(None).await {
            output::print_stderr(&format!(
                "keyrum: nothing was stopped: {message}. To stop anyway, press Ctrl-C or send the signal again"
            ));
            interrupted().await;
            // Try once more to rewrite the key files, because the operator may just have moved an unusable file away.
            self.keys_at_risk(None).await;
        }
    }

    /// Fails if stopping the nodes of `region`, or of all Regions for `None`, would lose keys that exist only in
    /// memory. `override_hint` tells the user how to stop the nodes anyway.
    pub(super) async fn check_keys_saved(
        &self,
        region: Option<&Region>,
        override_hint: &'static str,
    ) -> Result<(), SupervisorError> {
        match self.keys_at_risk(region).await {
            None => Ok(()),
            Some(message) => Err(SupervisorError::KeysOnlyInMemory { message, override_hint }),
        }
    }

    /// Makes the nodes of `region`, or of all Regions for `None`, rewrite any missing key files. If keys or the
    /// cluster's manifest would still be lost when the nodes stop, returns a message about that.
    pub(super) async fn keys_at_risk(&self, region: Option<&Region>) -> Option<String> {
        if self.has_lost_cluster() {
            return None;
        }
        if let Err(error) = self.ensure_manifest_saved() {
            return Some(format!(
                "the cluster's configuration exists only in this process's memory, because cluster.json cannot be \
                 rewritten: {error}"
            ));
        }

        let mut regions = BTreeSet::from_iter(self.node_names().into_iter().map(|node| node.region));
        regions.retain(|other| region.is_none_or(|region| region == other));
        let risks = join_all(regions.iter().map(|region| self.keys_at_risk_in(region))).await;
        risks.into_iter().flatten().next()
    }

    async fn keys_at_risk_in(&self, region: &Region) -> Option<String> {
        let mut unknown = None;
        for limit in [KEY_FILES_TIMEOUT, SILENCE_TIMEOUT] {
            let checks = self.nodes_of(region).into_iter().map(|node| async move {
                timeout(limit, self.check_keys_of(&node)).await.unwrap_or(KeyCheck::Unknown(node))
            });
            let silent = match join_all(checks).await.into_iter().max()? {
                KeyCheck::Down | KeyCheck::Saved => return None,
                KeyCheck::Unsaved(reason) => return Some(keys_in_memory_message(region.as_str(), &reason)),
                KeyCheck::Unknown(node) => node,
            };

            let problem = match self.data_dir().check_key_files_complete(region) {
                Ok(None) => return None,
                Ok(Some(version)) => format!("the domain key file lacks version {version}"),
                Err(error) => error.to_string(),
            };
            unknown = Some(format!(
                "{silent} does not respond, and may hold the only copy of its Region's keys: {problem}. Resume the node \
                 with `keyrum cluster resume {silent}` or wait for it, and try again"
            ));
        }
        unknown
    }

    /// Makes a node rewrite any missing key files. This waits for the node's slot, which is locked while it starts.
    async fn check_keys_of(&self, node: &NodeName) -> KeyCheck {
        let response = match self.process_state(node).await {
            Some(ProcessState::Running) => self.admin(node).ensure_key_files().await,
            Some(ProcessState::Paused) => return KeyCheck::Unknown(node.clone()),
            _ => return KeyCheck::Down,
        };
        match response {
            Ok(None) => KeyCheck::Saved,
            Ok(Some(problem)) => KeyCheck::Unsaved(problem.reason),
            Err(_) => KeyCheck::Unknown(node.clone()),
        }
    }
}
