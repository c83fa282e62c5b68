//! Checks the nodes' states after a disaster. `load` and `users` check what clients see.

use std::sync::Arc;

use keyrum_lab::state_checks::recovery::{check_identities_agree, check_materials_kept};
use keyrum_lab::state_checks::{Finding, families};
use keyrum_state::{Key, State};
use keyrum_types::AccountId;

use super::{SETTLE_LIMIT_MS, finding};
use crate::run::Run;

/// Checks that a Region still has the keys from before the disaster, which every node had and no client has called
/// since. Only a key that waits for its deletion may be gone, and only a multi-Region key's state may have changed.
fn check_old_keys_kept(before: &State, after: &State, account: AccountId) -> Result<(), Finding> {
    for old in before.keys(account, None).filter(|key| key.deletion.is_none()) {
        let is_same = |new: &Arc<Key>| {
            (new.state == old.state || old.id.is_multi_region())
                && (&new.description, &new.tags) == (&old.description, &old.tags)
                && old.materials.iter().all(|material| new.material(&material.id).is_some())
        };
        if !after.key(old.reference()).is_some_and(is_same) {
            let region = after.region();
            return Err(finding(format_args!("key {} in {region} was lost or changed, without any request", old.id)));
        }
    }
    Ok(())
}

impl Run {
    /// Checks that every remaining node runs and is ready.
    pub(super) fn check_nodes_ready(&self) -> Result<(), Finding> {
        for region in self.inventory.regions_with_nodes() {
            let statuses = self.statuses(region);
            for node in self.inventory.nodes_in(region) {
                let problem = match statuses.get(&node).map(|status| &status.not_ready) {
                    None => format!("is not running: {:?}", self.machine(node).process.borrow().exit),
                    Some(Some(why)) => format!("is not ready: {}", why.reason),
                    Some(None) => continue,
                };
                return Err(finding(format_args!("node {node} {problem}")));
            }
        }
        Ok(())
    }

    /// Checks that every remaining node is ready, and has its leader's state.
    pub(super) fn check_nodes_agree(&self) -> Result<(), Finding> {
        self.check_nodes_ready()?;
        for node in self.inventory.all() {
            let digest = self.leader_state(node.region)?.digest();
            let process = self.machine(node).process.borrow();
            if process.running.as_ref().is_none_or(|running| running.group.state().digest() != digest) {
                return Err(finding(format_args!("node {node} does not reach the state of its leader")));
            }
        }
        Ok(())
    }

    /// Checks that the Regions come to agree, and have kept what they had `at_start` of the disaster and the material
    /// that had survived it `before` the recovery.
    pub(super) fn check_recovered_states(
        &mut self,
        at_start: &[Arc<State>],
        before: &[Arc<State>],
    ) -> Result<(), Finding> {
        let account = self.cluster_map.account;
        let states = self.wait_for(SETTLE_LIMIT_MS, |run| {
            let states = run.leader_states()?;
            let members = families::members(states.iter().map(|state| &**state), account);
            // `check_cut` checks the invariants that always hold, such as at most one primary. `check_quiescent` checks
            // that the members agree, which may take until the last messages between Regions have arrived.
            families::check_cut(&members).and_then(|()| families::check_quiescent(&members))?;
            check_identities_agree(&states).map_err(finding)?;
            run.check_nodes_agree()?;
            Ok(states)
        })?;

        check_materials_kept(before, &states, account).map_err(finding)?;
        for state in &states {
            state.check_integrity().map_err(|problem| finding(problem).in_region(state.region()))?;
            if let Some(old) = at_start.iter().find(|old| old.region() == state.region()) {
                check_old_keys_kept(old, state, account)?;
            }
        }
        Ok(())
    }

    /// Writes every member of every multi-Region key to the trace.
    pub(super) fn trace_keys(&self, when: &str, states: &[Arc<State>]) {
        for (id, members) in families::members(states.iter().map(|state| &**state), self.cluster_map.account) {
            for (state, key) in members {
                let region = state.region();
                let family = state.family(key.reference());
                let versions: Vec<_> = key.materials.iter().map(|material| material.id.to_string()).collect();
                self.trace.line(
                    "run",
                    format_args!("{when}, {id} in {region} is {} with {versions:?} and {family:?}", key.state),
                );
            }
        }
    }
}
