//! Collects the metrics that a node serves at `/metrics`.

use std::sync::Arc;

use keyrum_audit::Audit;
use keyrum_consensus::NodeStatus;
use keyrum_endpoint::ServedNode;
use keyrum_runtime::BoxFuture;
use keyrum_server::audit::Auditor;
use keyrum_server::http::Tls;
use keyrum_server::{DiskMetrics, NodeMetrics, NodeMetricsSource};
use keyrum_service::Service;

use super::disk_usage::DiskUsage;
use super::storage::Storage;

/// A handle that reads a node's metrics and status. It remains usable while the node stops.
#[derive(Clone)]
pub struct NodeInstruments {
    pub(super) service: Service,
    pub(super) storage: Arc<Storage>,
    pub(super) audit: Option<Audit>,
    pub(super) tls: Option<Tls>,
}

impl NodeInstruments {
    /// Returns the node's current metrics.
    pub async fn collect(&self) -> NodeMetrics {
        let faults = self.storage.faults.as_ref();
        NodeMetrics {
            status: self.status(),
            faults: faults.map_or(0, |faults| faults.active().len()),
            api_certificate_expiry: self.tls.as_ref().and_then(Tls::certificate_expiry),
            disk: self.storage.disk_metrics().await,
        }
    }

    /// Returns the parts of the node that an endpoint in the same process needs to serve requests.
    pub fn served_node(&self) -> ServedNode {
        ServedNode { service: self.service.clone(), audit: self.auditor(), client_faults: self.storage.faults.clone() }
    }

    fn auditor(&self) -> Option<Arc<dyn Auditor>> {
        self.audit.clone().map(|audit| Arc::new(audit) as _)
    }

    /// Returns the node's status, including its readiness.
    pub fn status(&self) -> NodeStatus {
        let audit_error = self.audit.as_ref().and_then(Audit::error);
        self.service.status().with_audit_error(audit_error)
    }
}

impl NodeMetricsSource for NodeInstruments {
    fn nodes(&self) -> BoxFuture<'_, Vec<NodeMetrics>> {
        Box::pin(async { vec![self.collect().await] })
    }

    fn own_status(&self) -> Option<NodeStatus> {
        Some(self.status())
    }
}

impl Storage {
    async fn disk_metrics(&self) -> DiskMetrics {
        let usage = self.usage.measure(self.blocking, self.disk.clone(), self.path.clone()).await;
        let DiskUsage { log_bytes, history_bytes, snapshots_bytes, space } = usage;
        DiskMetrics {
            free_bytes: space.map(|space| space.free_bytes),
            total_bytes: space.map(|space| space.total_bytes),
            log_bytes,
            history_bytes,
            snapshots_bytes,
            syncs: self.syncs.clone(),
        }
    }
}
