//! Certificates that end while nodes run. Only a run that has such a fault protects its links: no seed fixes TLS.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use keyrum_lab::scenario::FaultPlan;
use keyrum_lab::wording::millis;
use keyrum_peers::Links;
use keyrum_peers::certs::{self, Changes, Validity};
use keyrum_types::Clock;
use tempfile::TempDir;

use crate::place::CLUSTER;
use crate::place::{self, Place, Roster};
use crate::seed::EPOCH_MS;

/// The files of all nodes, and of who signs.
pub(crate) struct Certificates(TempDir);

impl Certificates {
    /// Those of nodes whose Region has a fault end them, and good ones for all others. `None` without such a fault.
    pub(crate) fn of<'p>(
        ends: impl Iterator<Item = &'p FaultPlan>,
        roster: &Roster,
    ) -> Option<Rc<Self>> {
        let ends: BTreeMap<_, _> = ends.map(|end| (end.region(), millis(end.at))).collect();
        if ends.is_empty() {
            return None;
        }
        let folder = tempfile::tempdir().expect("a folder for the certificates of a simulation");
        let all = Self(folder);
        for place in roster.all() {
            all.ensure(place).expect("certificates are made");
            if let Some(at_ms) = ends.get(&place::region(place.region)) {
                all.make(
                    place,
                    Some(Validity {
                        from: 0,
                        until: (EPOCH_MS + at_ms) / 1000,
                    }),
                );
            }
        }
        Some(Rc::new(all))
    }

    fn ensure(&self, place: Place) -> Result<(), certs::CertsError> {
        let name = (place::region(place.region), place.node);
        certs::ensure(self.0.path(), CLUSTER, &[name])
    }

    fn make(&self, place: Place, validity: Option<Validity>) {
        let region = place::region(place.region);
        Changes::begin(self.0.path(), CLUSTER)
            .and_then(|changes| changes.renew(&region, place.node, validity))
            .expect("certificates are made");
    }

    /// What a node makes its links with, also one that joined later.
    pub(crate) fn links(&self, place: Place, clock: Arc<dyn Clock>) -> Result<Links, String> {
        self.ensure(place).map_err(|error| error.to_string())?;
        let region = place::region(place.region);
        Links::mutual_tls(self.0.path(), CLUSTER, &region, place.node, clock)
            .map_err(|error| error.to_string())
    }

    /// Gives nodes certificates without an end, as `keyrum cluster certs rotate` does. Says how many.
    pub(crate) fn renew(&self, nodes: &[Place]) -> u64 {
        for place in nodes {
            self.make(*place, None);
        }
        nodes.len() as u64
    }
}
