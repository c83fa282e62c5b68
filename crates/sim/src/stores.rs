//! What is behind the custom key stores of a simulated cluster: a proxy and an HSM, which know the true time, and
//! whose randomness is the seed's.
//!
//! They exist only in runs whose clients have custom key stores.

use keyrum_runtime::World;
use keyrum_service::{ClusterPlace, StorePlaces};
use keyrum_xks::{Hsm, KeyStoreFault, STAND_IN_CLUSTER, STAND_IN_HOST, StandIn};

/// What is outside. Clones are the same.
#[derive(Clone)]
pub(crate) struct Outside {
    proxy: StandIn,
    hsm: StandIn,
}

impl Outside {
    pub(crate) fn new(world: &World) -> Self {
        let [proxy, hsm] = [(); 2].map(|()| StandIn::in_memory(world));
        let furnished = proxy
            .take_usual_credential()
            .and_then(|()| proxy.make_usual_keys());
        furnished.expect("memory takes everything");
        Self { proxy, hsm }
    }

    /// Where nodes find it.
    pub(crate) fn places(&self) -> StorePlaces {
        let cluster = ClusterPlace {
            hsm: Hsm::StandIn(self.hsm.clone()),
            trust_anchor: None,
        };
        StorePlaces {
            simulated: [(STAND_IN_HOST.to_owned(), self.proxy.clone())].into(),
            clusters: [(STAND_IN_CLUSTER.to_owned(), cluster)].into(),
            ..StorePlaces::default()
        }
    }

    /// Lets a fault of the plan begin wherever it means something.
    pub(crate) fn begin(&self, number: usize, trouble: &KeyStoreFault) {
        for (stand_in, is_hsm) in [(&self.proxy, false), (&self.hsm, true)] {
            if trouble.befalls(is_hsm) {
                let put = stand_in.put_trouble(number as u64, trouble, None);
                put.expect("memory takes everything");
            }
        }
    }

    /// Ends it; gives how many calls met it.
    pub(crate) fn end(&self, number: usize) -> u64 {
        let lift = |stand_in: &StandIn| {
            let lifted = stand_in.lift_troubles(Some(number as u64));
            lifted.expect("memory gives everything")
        };
        let lifted = [&self.proxy, &self.hsm].map(lift);
        lifted.iter().flatten().map(|trouble| trouble.calls).sum()
    }
}
