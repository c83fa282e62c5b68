//! Collects the counts of faults from their holders, for the [ledger](crate::faults::ledger).
//!
//! Only a test cluster has a ledger. While the lab is attached, it has none, because the lab counts its own faults.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_peers::NodeName;
use keyrum_peers::faults::FaultCount;
use keyrum_runtime::lock;
use keyrum_service::Service;
use tokio::time::{sleep, timeout};

use super::Supervisor;
use super::protocol::{ApiFaultRequest, LedgerRequest, Reply, Request};
use crate::faults::MockStores;
use crate::faults::ledger::{Collection, Ledger};

/// How long the first fault waits for the messages after a start or a reset. A Region may not respond.
const FIRST_MESSAGES_WAIT: Duration = Duration::from_millis(500);
const COURIER_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Supervisor {
    /// Executes a request about the ledger.
    pub(super) async fn handle_ledger(&self, request: LedgerRequest) -> Reply {
        let Some(api_faults) = self.counted_endpoint() else {
            return Reply::Ledger { entries: Vec::new(), misaddressed: Vec::new() };
        };

        let mut ledger = self.ledger.lock().await;
        let reads_counts =
            matches!(request, LedgerRequest::List | LedgerRequest::Review { .. } | LedgerRequest::Preview);
        if reads_counts && !ledger.is_empty() {
            self.collect_into(&mut ledger, api_faults).await;
        }
        match request {
            LedgerRequest::Add(fault) => {
                ledger.add(fault);
                Reply::Done("the fault is in the ledger".to_owned())
            }
            LedgerRequest::List => Reply::Ledger { entries: ledger.entries(), misaddressed: Vec::new() },
            LedgerRequest::Review { ended_only } => Reply::Ledger {
                entries: ledger.take_unreviewed(ended_only),
                misaddressed: api_faults.log.take_misaddressed(),
            },
            LedgerRequest::Preview => {
                Reply::Ledger { entries: ledger.unreviewed(), misaddressed: api_faults.log.misaddressed() }
            }
            LedgerRequest::Keep(notices) => {
                ledger.keep(notices);
                Reply::Done("the notices are kept".to_owned())
            }
            LedgerRequest::TakeKept => Reply::Notices(ledger.take_kept()),
        }
    }

    /// Collects the counts before a request that may inject a fault, or stop or start a node.
    pub(super) async fn collect_counts_before(&self, request: &Request) {
        let precedes_injection = matches!(request, Request::ApiFaults { request: ApiFaultRequest::Reserve(0) });
        let changes_nodes = matches!(
            request,
            Request::Kill { .. } | Request::Restart { .. } | Request::Remove { .. } | Request::Heal | Request::Snapshot
        );
        if !precedes_injection && !changes_nodes {
            return;
        }
        let Some(api_faults) = self.counted_endpoint() else {
            return;
        };

        let mut ledger = self.ledger.lock().await;
        if precedes_injection && ledger.is_empty() {
            self.wait_for_first_messages().await;
        }

        // Even with an empty ledger, the holders must forget the counts from before the last reset.
        if precedes_injection || !ledger.is_empty() {
            self.collect_into(&mut ledger, api_faults).await;
        }
    }

    /// Waits for the messages that the Regions exchange after a start or a reset. A fault that held one of them would
    /// seem to have affected the test.
    async fn wait_for_first_messages(&self) {
        let services = self.host.local_services();
        let rest = async {
            // Each node also asks the home Region for new identities, and asks again if that Region is still starting.
            join_all(services.iter().map(|service| service.identities().wait_for_missed_identities())).await;
            wait_until_couriers_rest(&services).await;

            // A check fails if its Region starts first, and the injection itself would make the courier repeat it.
            services.iter().for_each(|service| service.replication().wake_couriers());
            wait_until_couriers_rest(&services).await;
        };
        let _ = timeout(FIRST_MESSAGES_WAIT, rest).await;
    }

    /// Returns the endpoint's faults, if the cluster has a ledger.
    fn counted_endpoint(&self) -> Option<&Arc<ApiFaults>> {
        if lock(&self.lab_socket).is_some() { None } else { self.settings.api_faults.as_ref() }
    }

    async fn collect_into(&self, ledger: &mut Ledger, api_faults: &ApiFaults) {
        let nodes = self.node_names();
        let counts = join_all(nodes.iter().map(|node| self.take_node_counts(node))).await;
        let nodes = nodes.into_iter().zip(counts).filter_map(|(node, counts)| Some((node, counts?))).collect();

        let stores = self.store_counts(&ledger.store_numbers());
        ledger.update(&Collection { endpoint: api_faults.take_counts(), nodes, stores });
    }

    async fn take_node_counts(&self, node: &NodeName) -> Option<Vec<FaultCount>> {
        // A paused node would not respond, and would drop its counts when it resumes.
        let is_down = self.slot(node).ok()?.try_lock().is_ok_and(|slot| !slot.should_run());
        if is_down { None } else { self.admin(node).take_fault_counts().await.ok() }
    }

    fn store_counts(&self, numbers: &[u64]) -> Vec<FaultCount> {
        if numbers.is_empty() {
            return Vec::new();
        }
        let root = self.data_dir().root().to_owned();
        let Ok(stores) = MockStores::in_directory(&self.world, &root) else {
            return Vec::new();
        };
        numbers.iter().filter_map(|number| stores.count(*number).ok()).collect()
    }
}

async fn wait_until_couriers_rest(services: &[Service]) {
    while !services.iter().all(|service| service.replication().have_couriers_rested()) {
        sleep(COURIER_POLL_INTERVAL).await;
    }
}
