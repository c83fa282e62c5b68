//! What is behind the custom key stores of a simulated cluster: a proxy and an HSM, which know the true time, and
//! whose randomness is the seed's.
//!
//! They are there where clients have custom key stores: in every fourth seed, and where a scenario names such clients or
//! such faults. So all other runs are what they would be without.

use std::sync::Arc;
use std::time::Duration;

use keyrum_lab::dice::Dice;
use keyrum_lab::scenario::{Scenario, StoreFault};
use keyrum_lab::workload::{Kind, Workload};
use keyrum_runtime::{Blocking, Tasks, World};
use keyrum_service::{ClusterPlace, StorePlaces};
use keyrum_xks::{Hsm, STAND_IN_CLUSTER, STAND_IN_HOST, StandIn};

use crate::faults::{Fault, Planned};
use crate::network::{SimNetwork, Wires};
use crate::seed::{SeededEntropy, SimClock, Time};

/// Of so many seeds one has custom key stores, and which one.
const SEEDS: (u64, u64) = (4, 2);

/// How late answers come. A node waits 250 ms for a proxy, and 2 s for an HSM.
const LATE_MS: [u64; 3] = [100, 300, 2_500];

/// What is outside. Clones are the same.
#[derive(Clone)]
pub(crate) struct Outside {
    proxy: StandIn,
    hsm: StandIn,
}

/// The client of custom key stores that a run has beside those that are named.
pub(crate) fn usual_client(seed: u64, scenario: Option<&Scenario>) -> Option<Workload> {
    match scenario {
        None => (seed % SEEDS.0 == SEEDS.1).then(Workload::of_stores),
        Some(scenario) => scenario.client_for_stores(),
    }
}

impl Outside {
    /// What is outside, if any client has custom key stores.
    pub(crate) fn of(
        seed: u64,
        workloads: &[Workload],
        time: &Time,
        wires: &Arc<Wires>,
    ) -> Option<Self> {
        let has_stores = |workload: &Workload| workload.kind == Kind::KeyStores;
        workloads.iter().any(has_stores).then(|| {
            let world = World {
                clock: Arc::new(SimClock::new(time.clone())),
                entropy: Arc::new(SeededEntropy::new(seed, "outside")),
                network: Arc::new(SimNetwork {
                    host: "outside".into(),
                    wires: wires.clone(),
                    time: time.clone(),
                }),
                blocking: Blocking::Inline,
                tasks: Tasks::together(),
            };
            let [proxy, hsm] = [(); 2].map(|()| StandIn::in_memory(&world));
            let furnished = proxy
                .take_usual_credential()
                .and_then(|()| proxy.make_usual_keys());
            furnished.expect("memory takes everything");
            Self { proxy, hsm }
        })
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
    pub(crate) fn begin(&self, number: usize, fault: StoreFault, latency_ms: u64) {
        let trouble = fault.trouble(Duration::from_millis(latency_ms));
        for (stand_in, is_hsm) in [(&self.proxy, false), (&self.hsm, true)] {
            if trouble.befalls(is_hsm) {
                let put = stand_in.put_trouble(number as u64, &trouble, None);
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

/// Faults outside between two times, beside all others.
pub(crate) fn plan(seed: u64, from_ms: u64, until_ms: u64) -> Vec<Planned> {
    let mut dice = Dice::new(seed, "faults of key stores");
    let mut plan = Vec::new();
    let mut at_ms = from_ms;
    loop {
        at_ms += dice.between(1_000, 6_000);
        let (lasts_ms, fault) = draw(&mut dice);
        if at_ms + lasts_ms >= until_ms {
            return plan;
        }
        plan.push(Planned {
            at_ms,
            trigger: None,
            lasts_ms,
            region: 0,
            fault,
            certain: false,
        });
        at_ms += lasts_ms;
    }
}

fn draw(dice: &mut Dice) -> (u64, Fault) {
    let fault = dice.pick(&StoreFault::ALL);
    by_chance(dice, fault)
}

/// How long a fault lasts, and what it is.
pub(crate) fn by_chance(dice: &mut Dice, fault: StoreFault) -> (u64, Fault) {
    let latency_ms = dice.pick(&LATE_MS);
    (dice.between(500, 5_000), Fault::Store { fault, latency_ms })
}
