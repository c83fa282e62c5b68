//! Issues the TLS certificates for the fault that makes a Region's certificates expire while its simulated nodes run.
//!
//! Injecting that fault does nothing, because the certificates are issued in advance to end at its planned time. For
//! example, if a Region's certificates are to expire after 10 s and again after 40 s, the first ones last until 10 s.
//! Clearing the first fault renews them until 40 s, and clearing the second one renews them for the default period.
//!
//! Only a run with such a fault uses TLS between its nodes, because the seed cannot control the random numbers of TLS.
//! The trace omits what depends on them, so that one seed still gives one trace. A signature's length varies too, which
//! can change a run with a bandwidth limit.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use keyrum_peers::Links;
use keyrum_peers::certs::{self, CertRotation, Validity};
use keyrum_types::Clock;
use tempfile::TempDir;

use crate::clock_and_entropy::EPOCH_MS;
use crate::cluster::{CLUSTER, Inventory, NodeLocation};

/// A temporary directory with the certificates and keys of all nodes and of their certificate authority.
pub(crate) struct Certificates {
    dir: TempDir,
    /// The planned expiries: a Region's index, and the time since the start of the run, in milliseconds.
    expiries: BTreeSet<(usize, u64)>,
    /// For each Region whose certificates have been renewed, the time from which its next expiry counts.
    renewed_from_ms: RefCell<BTreeMap<usize, u64>>,
}

impl Certificates {
    /// Creates certificates for all nodes, or returns `None` if there are no `expiries`.
    pub(crate) fn expiring(expiries: BTreeSet<(usize, u64)>, inventory: &Inventory) -> Option<Rc<Self>> {
        if expiries.is_empty() {
            return None;
        }

        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let certificates = Self { dir, expiries, renewed_from_ms: RefCell::default() };
        for location in inventory.all() {
            certificates.ensure(location).expect("certificates can be written to the temporary directory");
        }
        Some(Rc::new(certificates))
    }

    /// Creates a node's certificate unless it exists. It ends together with those of the Region's other nodes.
    fn ensure(&self, location: NodeLocation) -> Result<(), certs::CertsError> {
        let region = location.region_name.to_region();
        if !certs::has_node(self.dir.path(), &region, location.node) {
            // This also creates the certificate authority, which `issue` needs to sign a certificate that expires.
            certs::ensure(self.dir.path(), CLUSTER, &[(region, location.node)])?;
            self.issue(location);
        }
        Ok(())
    }

    /// Replaces a node's certificate with one that lasts until its Region's next expiry. Without such an expiry, it lasts
    /// for the default period.
    fn issue(&self, location: NodeLocation) {
        let from_ms = self.renewed_from_ms.borrow().get(&location.region).copied().unwrap_or(0);
        let mut later_expiries = self.expiries.range((location.region, from_ms)..=(location.region, u64::MAX));
        // `Validity` counts seconds since 1970, and the run begins at `EPOCH_MS`.
        let validity = later_expiries.next().map(|(_, at_ms)| Validity { from: 0, until: (EPOCH_MS + at_ms) / 1000 });

        let region = location.region_name.to_region();
        CertRotation::begin(self.dir.path(), CLUSTER)
            .and_then(|rotation| rotation.renew(&region, location.node, validity))
            .expect("certificates can be written to the temporary directory");
    }

    /// Returns a node's mutual TLS configuration. Creates a certificate first if the node joined during the run.
    pub(crate) fn links(&self, location: NodeLocation, clock: Arc<dyn Clock>) -> Result<Links, String> {
        self.ensure(location).map_err(|error| error.to_string())?;
        let region = location.region_name.to_region();
        Links::mutual_tls(self.dir.path(), CLUSTER, &region, location.node, clock).map_err(|error| error.to_string())
    }

    /// Replaces the certificates that expired at `expired_ms`, as `keyrum cluster certs rotate` does.
    /// Returns the number of renewed certificates, which the run counts as the fault's effects.
    pub(crate) fn renew(&self, nodes: &[NodeLocation], expired_ms: u64) -> u64 {
        for location in nodes {
            // Adding 1 skips the expiry that has just happened.
            self.renewed_from_ms.borrow_mut().insert(location.region, expired_ms + 1);
            self.issue(*location);
        }
        nodes.len() as u64
    }
}
