//! The console's fault buttons, and its list of the active faults.
//!
//! The console remembers no fault. Each button first asks the cluster which faults are active, whoever has injected
//! them, so that a second click adds nothing and a new throttle or delay replaces the previous one.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_control::controller::Controller;
use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::faults::{ActiveFault, FaultReport, FaultRequest, FaultSpec};
use keyrum_control::http::{HttpError, JsonResult};
use keyrum_endpoint::api_faults::ApiFaultEffect;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, FaultScope, NodeOrRegion};
use keyrum_types::Region;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Mutex;

const THROTTLING_ERROR: &str = "ThrottlingException";

/// A network partition of a link.
#[derive(Deserialize)]
pub(super) struct Cut {
    /// One end of the link.
    party: NodeOrRegion,
    /// The other end of the link. Without it, the fault affects all links of `party`.
    other: Option<NodeOrRegion>,
}

/// The latency to add between a Region and all others.
#[derive(Deserialize)]
pub(super) struct Delay {
    region: Region,
    by_ms: u64,
}

/// The fraction of a Region's KMS requests to throttle.
#[derive(Deserialize)]
pub(super) struct Throttle {
    region: Region,
    share: f64,
}

/// A property of a whole Region that has one value at a time.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Setting {
    Throttle,
    Delay,
}

impl Setting {
    /// Returns the setting that a fault's part determines. A fault with a narrower scope determines none.
    fn of(part: &ActiveFault) -> Option<Self> {
        if let Some(active) = part.at_endpoint() {
            let fault = active.fault;
            let throttles = matches!(&fault.answer, ApiFaultEffect::Error(name) if name == THROTTLING_ERROR);
            let is_filtered = !fault.operations.is_empty() || fault.key.is_some() || fault.caller.is_some();
            return (throttles && !is_filtered && active.times_left.is_none()).then_some(Self::Throttle);
        }

        match part.on_node()?.fault {
            Fault::Delay { with: FaultScope::OtherRegions, direction: Direction::Both, .. } => Some(Self::Delay),
            _ => None,
        }
    }
}

/// Lists, injects and clears the faults of one cluster.
#[derive(Clone)]
pub(super) struct Faults {
    controller: Controller,
    /// Locked during an injection, so that the second click of a double click finds the fault of the first.
    turn: Arc<Mutex<()>>,
}

impl Faults {
    pub(super) fn new(controller: Controller) -> Self {
        Self { controller, turn: Arc::default() }
    }

    /// Returns each holder's part of each active fault, with a `summary` of the whole fault.
    pub(super) async fn list(&self) -> JsonResult {
        let report = self.controller.faults().await?;
        let summaries = report.summaries();
        let parts = report.faults.iter().map(|part| {
            let whole = summaries.iter().find(|whole| whole.number == part.number);
            json!({
                "node": part.holder,
                "region": region_of(part, &report),
                "what": part.description,
                "number": part.number,
                "kind": part.fault,
                "setting": Setting::of(part),
                "with": part.details["with"],
                "summary": whole.map(|whole| &whole.description),
            })
        });
        Ok(json!({ "faults": parts.collect::<Vec<_>>() }))
    }

    /// Injects a fault, unless the same one is active.
    pub(super) async fn inject(&self, spec: FaultSpec) -> JsonResult {
        let _turn = self.turn.lock().await;
        let number = match self.controller.faults().await?.number_of(&spec) {
            Some(number) => Some(number),
            None => self.controller.inject(FaultRequest { spec, for_ms: None }).await?.number,
        };
        Ok(json!({ "number": number }))
    }

    pub(super) async fn cut(&self, Cut { party, other }: Cut) -> JsonResult {
        let targets = [party].into_iter().chain(other).map(OrLeader::Named).collect();
        self.inject(FaultSpec::Cut { targets, direction: Direction::Both, clients: false, shape: None }).await
    }

    pub(super) async fn delay(&self, Delay { region, by_ms }: Delay) -> JsonResult {
        let targets = vec![OrLeader::Named(NodeOrRegion { region: region.clone(), node: None })];
        let spec = FaultSpec::Delay { targets, direction: Direction::Both, clients: false, by_ms, jitter_ms: 0 };
        self.replace(&region, Setting::Delay, spec).await
    }

    pub(super) async fn throttle(&self, Throttle { region, share }: Throttle) -> JsonResult {
        let spec = FaultSpec::Answer {
            answer: ApiFaultEffect::Error(THROTTLING_ERROR.to_owned()),
            operations: Vec::new(),
            region: Some(region.clone()),
            key: None,
            caller: None,
            share: Some(share),
            seed: None,
            times: None,
            after_change: false,
        };
        self.replace(&region, Setting::Throttle, spec).await
    }

    /// Injects a fault in place of those that have determined a Region's setting. They stay if it is rejected.
    async fn replace(&self, region: &Region, setting: Setting, spec: FaultSpec) -> JsonResult {
        let _turn = self.turn.lock().await;
        let report = self.controller.faults().await?;
        let mut previous = BTreeSet::new();
        for part in &report.faults {
            if Setting::of(part) == Some(setting) && region_of(part, &report).as_ref() == Some(region) {
                previous.insert(part.number);
            }
        }

        let injected = self.controller.inject(FaultRequest { spec, for_ms: None }).await?;
        for number in previous {
            self.heal(Some(number)).await?;
        }
        Ok(json!({ "number": injected.number }))
    }

    /// Clears one fault. Without a number, clears all faults and also restarts and resumes nodes.
    pub(super) async fn heal(&self, number: Option<u64>) -> JsonResult {
        let healed = self.controller.heal(number).await?;
        if healed.failed.is_empty() {
            Ok(json!({ "done": healed.done }))
        } else {
            Err(HttpError(409, healed.failed.join("; ")))
        }
    }
}

/// Returns the Region of the node that holds a part, or else the Region to which the endpoint limits the same fault.
fn region_of(part: &ActiveFault, report: &FaultReport) -> Option<Region> {
    if let Ok(node) = part.holder.parse::<NodeName>() {
        return Some(node.region);
    }

    let mut siblings = report.faults.iter().filter(|other| other.number == part.number);
    siblings.find_map(ActiveFault::at_endpoint)?.fault.region
}
