//! Checks that every rotation and destruction of a domain key has completed on every node, and that a healed Region can
//! rotate again. Also restores a version that has left the Region with a removed node.
//!
//! A version is `Announced` until all nodes have stored it, then `Active`, and `Retired` after the next rotation. If it
//! is to be destroyed, it is `Withdrawn` until no node's log or snapshots need it, and then `Destroyed`. No version may
//! remain `Announced` or `Withdrawn`.

use keyrum_crypto::{DomainKeyStore as _, MemoryDomainKeyStore};
use keyrum_lab::formatting::list;
use keyrum_lab::state_checks::Finding;
use keyrum_state::{DomainKeyStage, Feature, State};
use tokio::sync::oneshot;

use super::Run;
use crate::cluster::NodeLocation;
use crate::node::domain_key::RotationReply;
use crate::node::{AdminAction, Machine};

const CHECK: &str = "domain-key";

/// How often a healed Region is asked for a rotation. A request of the fault phase may still get ahead of the first.
const ROTATION_ATTEMPTS: u32 = 3;

impl Run {
    /// Rotates the domain key of every healed Region, and waits until the rotations are complete. A rotation that a fault
    /// has made fail is no finding, so only this shows whether the failure has left the Region unable to rotate.
    pub(super) fn rotate_domain_keys(&mut self) -> Result<(), Finding> {
        for region in 0..self.monitors.len() {
            // Below this level, a Region rejects a rotation after an interrupted one on purpose.
            if self.monitors[region].state().is_some_and(|state| state.has(Feature::DomainKeyRenumbering)) {
                self.begin_rotation(region).map_err(|finding| finding.in_region(self.inventory.region(region)))?;
            }
        }
        self.wait_until_healed()
    }

    fn begin_rotation(&mut self, region: usize) -> Result<(), Finding> {
        let mut failure = String::new();
        for _ in 0..ROTATION_ATTEMPTS {
            let Some(node) = self.node_with_most_versions(region) else {
                return Ok(());
            };
            let (reply, result) = oneshot::channel();
            self.send_to_node(node, None, AdminAction::RotateDomainKey(RotationReply(reply)));
            self.step_until(&format!("node {node} has not responded to a rotation of the domain key"), |run| {
                !result.is_empty() || !run.machine(node).is_running()
            })?;

            let mut result = result;
            let reason = match result.try_recv() {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(reason)) => reason,
                Err(_) => "the node has stopped".to_owned(),
            };
            failure = format!("node {node} cannot rotate the domain key, although the Region has healed: {reason}");
            self.wait_until_healed()?;
        }
        Err(Finding::new(CHECK, failure))
    }

    /// Returns the node whose key file has the most versions. It has those that its interrupted rotations have left.
    fn node_with_most_versions(&self, region: usize) -> Option<NodeLocation> {
        let versions =
            |node: &NodeLocation| self.machine(*node).domain_keys.stored_versions().map_or(0, |all| all.len());
        let nodes = self.inventory.nodes_in(region).into_iter();
        nodes.filter(|node| self.has_working_disk(*node)).max_by_key(versions)
    }

    /// Gives the leader each needed version that only a removed node has, as `keyrum domain-key restore` would.
    pub(crate) fn restore_lost_domain_keys(&self, region: usize) {
        let removed = &self.removed_key_files[region];
        if removed.is_empty() {
            return;
        }
        let Some(leader) = self.leader_of(region).map(|leader| self.machine(leader)) else {
            return;
        };
        let Some(group) = leader.process.borrow().running.as_ref().map(|running| running.group.clone()) else {
            return;
        };
        // After a restart, the leader may not have applied a version's destruction again.
        let status = group.status();
        if status.applied != status.last_log {
            return;
        }

        let state = group.state();
        let needed = state.domain_key_versions().filter(|(_, row)| row.stage != DomainKeyStage::Destroyed);
        for (version, row) in needed {
            // A rejected rotation can leave another secret with the same number in a key file.
            let secret_in = |file: &MemoryDomainKeyStore| {
                file.get(version).ok().flatten().filter(|secret| secret.fingerprint() == row.fingerprint)
            };
            let mut remaining = self.machines.iter().filter(|machine| machine.location.region == region);
            if remaining.all(|machine| secret_in(&machine.domain_keys).is_none())
                && let Some(secret) = removed.iter().find_map(|file| secret_in(file))
                && leader.domain_keys.put(version, &secret).is_ok()
            {
                self.trace.line(&leader.location.host(), format_args!("gets domain key version {version} restored"));
            }
        }
    }

    /// Checks that every rotation is complete: nothing is sealed under an old version, and every node has all remaining
    /// versions and no destroyed one.
    pub(crate) fn check_domain_keys_settled(&self) -> Result<(), Finding> {
        for machine in &self.machines {
            let process = machine.process.borrow();
            // The caller, `check_healed`, has already required every node to run.
            let Some(running) = &process.running else {
                continue;
            };
            check_node(machine, &running.group.state())
                .map_err(|message| Finding::new(CHECK, message).in_region(machine.location.region_name))?;
        }
        Ok(())
    }

    /// Adds a Region's retired and destroyed domain key versions to the metrics. Each rotation *retires* one version,
    /// so a destroyed version counts as a rotation too. Call this after healing, when no version is `Withdrawn`.
    pub(crate) fn count_domain_keys(&mut self, state: &State) {
        for (_, row) in state.domain_key_versions() {
            match row.stage {
                DomainKeyStage::Retired { .. } => self.metrics.domain_keys_rotated += 1,
                DomainKeyStage::Destroyed => {
                    self.metrics.domain_keys_rotated += 1;
                    self.metrics.domain_keys_destroyed += 1;
                }
                DomainKeyStage::Announced | DomainKeyStage::Active | DomainKeyStage::Withdrawn => {}
            }
        }
    }
}

/// Compares one node's domain key file with the versions in its state, and checks that only the active one is in use.
fn check_node(machine: &Machine, state: &State) -> Result<(), String> {
    let node = machine.location.node;
    for (version, row) in state.domain_key_versions() {
        let secret = machine.domain_keys.get(version).map_err(|error| error.to_string())?;
        let stored_fingerprint = secret.map(|secret| secret.fingerprint());
        match row.stage {
            DomainKeyStage::Announced | DomainKeyStage::Withdrawn => {
                let stage = row.stage.name();
                let confirmed = list(&row.confirmed);
                return Err(format!(
                    "domain key version {version} is still {stage}; nodes that have confirmed it: \
                     {confirmed}"
                ));
            }
            DomainKeyStage::Destroyed if stored_fingerprint == Some(row.fingerprint) => {
                return Err(format!("node {node} still has the destroyed domain key version {version}"));
            }
            DomainKeyStage::Active | DomainKeyStage::Retired { .. } if stored_fingerprint != Some(row.fingerprint) => {
                return Err(format!("node {node} does not have domain key version {version}"));
            }
            DomainKeyStage::Active | DomainKeyStage::Retired { .. } | DomainKeyStage::Destroyed => {}
        }
    }

    let active_version = state.active_domain_key_version();
    for (version, _) in state.domain_key_versions() {
        if version != active_version && state.count_sealed_under(version) > 0 {
            return Err(format!(
                "secrets are still encrypted under domain key version {version}, but the active \
                 version is {active_version}"
            ));
        }
    }
    Ok(())
}
