//! Injects the cluster's [fault rules](crate::fault_rules) into one node.

use std::sync::Arc;

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Capture, Fault, Faults, NodeFaultRequest};
use keyrum_runtime::World;
use keyrum_server::HostRouteHandler;
use keyrum_service::Service;
use keyrum_state::State;
use serde_json::json;

use crate::fault_rules::{FaultRule, FaultRules};

/// Gives a node the faults of the rules that cover it: when the node starts, and whenever its admin API asks for that.
pub(super) struct RuleFollower {
    pub(super) rules: FaultRules,
    pub(super) node: NodeName,
    pub(super) faults: Arc<Faults>,
    pub(super) world: World,
}

impl RuleFollower {
    /// Injects the missing network faults. They need no service, so they can precede the node's first connection.
    pub(super) fn apply_network_rules(&self) {
        self.faults.exempt_region(self.rules.joining_region());
        for (rule, fault) in self.covering_rules() {
            if !fault.captures_state() {
                self.inject(&rule, fault, None);
            }
        }
    }

    /// Injects all missing faults, and saves the state that each `lag` and `hold` fault captures in this Region.
    pub(super) async fn apply(&self, service: &Service) {
        self.apply_network_rules();
        for (rule, fault) in self.covering_rules() {
            let is_complete = self.is_injected(&rule) && self.rules.has_state(rule.number, &self.node.region);
            if fault.captures_state() && !is_complete {
                let state = self.state_at_injection(rule.number, service).await;
                let capture = service.faults().capture_for(&fault, Some(state)).await;
                self.inject(&rule, fault, capture);
            }
        }
    }

    /// Returns the handler of the admin route that applies the rules.
    pub(super) fn into_route(self: Arc<Self>, service: Service) -> HostRouteHandler {
        Box::new(move |_| {
            let (follower, service) = (self.clone(), service.clone());
            // The rules are files.
            Box::pin(self.world.blocking.poll_in_place(async move {
                follower.apply(&service).await;
                Ok(json!({}))
            }))
        })
    }

    /// Returns each active rule that covers this node, with the node's part.
    fn covering_rules(&self) -> Vec<(FaultRule, Fault)> {
        if self.rules.joining_region().as_ref() == Some(&self.node.region) {
            return Vec::new();
        }
        let with_part = |rule: FaultRule| {
            let fault = rule.part_of(&self.node)?.clone();
            Some((rule, fault))
        };
        let active = self.rules.active(self.world.clock.now());
        active.into_iter().filter_map(with_part).collect()
    }

    fn is_injected(&self, rule: &FaultRule) -> bool {
        let active = self.faults.active();
        active.iter().any(|fault| fault.number == rule.number)
    }

    /// Injects a rule's fault for the rule's remaining time, unless the node already has it.
    fn inject(&self, rule: &FaultRule, fault: Fault, capture: Option<Capture>) {
        let now = self.world.clock.now();
        let request = NodeFaultRequest { number: Some(rule.number), fault, for_ms: rule.left_ms(now) };
        let is_new = self.faults.inject_with_capture(request, capture).is_ok();
        // The rule may have been cleared since it was read.
        let is_same = |active: &FaultRule| active.number == rule.number;
        if is_new && !self.rules.active(now).iter().any(is_same) {
            self.faults.clear(Some(rule.number));
        }
    }

    /// Returns the state that was saved for a rule. If there is none yet, saves and returns the current state.
    async fn state_at_injection(&self, number: u64, service: &Service) -> Arc<State> {
        let (rules, region) = (self.rules.clone(), self.node.region.clone());
        let load = move || rules.load_state(number, &region);
        if let Some(saved) = self.world.blocking.run(load).await {
            return Arc::new(saved);
        }
        let state = service.faults().newest_state().await;
        let (rules, node, to_save) = (self.rules.clone(), self.node.clone(), state.clone());
        let save = move || rules.save_state(number, &node, &to_save);
        if let Err(error) = self.world.blocking.run(save).await {
            tracing::warn!(%error, number, "cannot save a fault's state; a restarted node will capture a newer one");
        }
        state
    }
}
