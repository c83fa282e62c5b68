//! Finds the keys and grants that a run's clients may have created without knowing it.
//!
//! A CreateKey or CreateGrant call with an unknown outcome may have been applied. After the run, this module lists the
//! affected keys and grants, and records these reads in the run's history of calls. The `left-behind` checker then
//! examines them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use keyrum_checkers::INSPECTOR_CLIENT;
use keyrum_consensus::ReadMode;
use keyrum_runtime::World;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::experiment::Outcome;
use crate::workload::api::RecordingClient;
use crate::workload::cluster_map::ClusterMap;
use crate::workload::recorder::Recorder;
use crate::workload::{ClientHost, ClientProgress, ClientTask, Phase, WorkloadContext};

/// The number of attempts per node for each read.
const ROUNDS: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum number of keys that are described for one Region and account.
const KEYS_MAX: usize = 500;

/// Records reads of everything that calls with an unknown outcome may have created: the keys of each Region with such a
/// CreateKey call, and the grants of each key with such a CreateGrant call. It skips `seeded_keys`, which existed
/// before the run.
pub async fn inspect(world: &World, cluster_map: &Rc<ClusterMap>, recorder: &Recorder, seeded_keys: &BTreeSet<String>) {
    // Each target is a Region index, an account, and the key whose grants to list. Without a key, the Region's keys are
    // listed.
    let mut targets = BTreeSet::new();
    for call in recorder.unknown_calls() {
        let key = match &*call.operation {
            "CreateKey" => None,
            "CreateGrant" => call.input["KeyId"].as_str().map(str::to_owned),
            _ => continue,
        };
        let region = cluster_map.region_index(&call.region);
        targets.extend(region.map(|region| (region, call.account().to_owned(), key)));
    }
    if targets.is_empty() {
        return;
    }

    let client_number = recorder.register_client(INSPECTOR_CLIENT);
    recorder.exclude_from_metrics(client_number);
    for (region, account, key) in targets {
        let mut client =
            RecordingClient::new(ClientHost::new(world.clone(), cluster_map.clone()), recorder.clone(), client_number);
        client.caller.account = Some(account);
        let mut inspector = Inspector { client, region };
        match key {
            Some(key) => inspector.list_grants(&key).await,
            // The empty prefix selects all keys whose creation was acknowledged.
            None => inspector.describe_unknown_keys(&recorder.created_key_ids(""), seeded_keys).await,
        }
    }
}

/// Returns a client that calls [`inspect`] in the phase of the final reads, and its progress.
pub fn inspector_client(context: &WorkloadContext) -> (ClientTask, Rc<ClientProgress>) {
    let progress = Rc::new(ClientProgress::default());
    progress.is_idle.set(true);
    let context = context.clone();
    let own_progress = progress.clone();
    let task = Box::pin(async move {
        while context.phase.get() < Phase::FinalReads {
            sleep(RETRY_INTERVAL).await;
        }
        let host = &context.hosts[0];
        let seeded_keys = host.cluster.seeded_keys.borrow().clone();
        inspect(&host.world, &host.cluster, &context.recorder, &seeded_keys).await;
        own_progress.is_finished.set(true);
    });
    (task, progress)
}

/// A client that reads from the nodes of one Region.
struct Inspector {
    client: RecordingClient,
    region: usize,
}

impl Inspector {
    /// Sends a linearizable read to one node after another until one responds, for several rounds because the leader
    /// may just have failed. Returns `None` if the read is rejected or no node responds.
    async fn read(&mut self, operation: &str, input: &Value) -> Option<Value> {
        let nodes = self.client.cluster().nodes_of(self.region);
        for (nth, node) in nodes.iter().copied().cycle().take(ROUNDS * nodes.len()).enumerate() {
            if nth > 0 {
                sleep(RETRY_INTERVAL).await;
            }
            let location = self.client.cluster().location(self.region, node);
            let request = self.client.call_node(location, operation, input, ReadMode::Linearizable);
            match request.await {
                Outcome::Done(response) => return Some(response),
                Outcome::Refused { .. } => return None,
                Outcome::NotDone(_) | Outcome::Unknown(_) => {}
            }
        }
        None
    }

    /// Lists all grants of a key. The client records the pages in the history.
    async fn list_grants(&mut self, key: &str) {
        let mut input = json!({ "KeyId": key });
        while let Some(page) = self.read("ListGrants", &input).await
            && page["Truncated"] == true
        {
            input["Marker"] = page["NextMarker"].clone();
        }
    }

    /// Lists the Region's keys, and describes each key that is neither in `acknowledged` nor in `seeded_keys`.
    async fn describe_unknown_keys(&mut self, acknowledged: &[String], seeded_keys: &BTreeSet<String>) {
        let mut input = json!({ "Limit": 1000 });
        let mut described = 0;
        while let Some(page) = self.read("ListKeys", &input).await {
            let keys = page["Keys"].as_array().into_iter().flatten();
            let ids: Vec<String> = keys
                .filter_map(|key| Some(key["KeyId"].as_str()?.to_owned()))
                .filter(|id| !acknowledged.contains(id) && !seeded_keys.contains(id))
                .collect();
            for id in ids {
                self.read("DescribeKey", &json!({ "KeyId": id })).await;
                described += 1;
                if described == KEYS_MAX {
                    return;
                }
            }
            if page["Truncated"] != true {
                return;
            }
            input["Marker"] = page["NextMarker"].clone();
        }
    }
}
