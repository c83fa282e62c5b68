//! Faults that change a node's stored data: a bit flips, files are deleted, an old copy of the disk is restored, or the
//! disk is wiped. Only `damage_files` leaves the node running.
//!
//! The node must then fail to start, or stop as soon as it detects the damage, with an error that names the damage. The
//! simulator then replaces it, as an operator would. A node may also keep running if the damage is harmless, and its
//! responses are checked as usual. For example, a node whose disk was wiped must exit with an error that contains
//! `no data`. A new node is then added to its Region, and the damaged one is removed. `first_start.rs` handles a Region
//! that is too new for that.
//!
//! To protect acknowledged writes, these faults affect one node of a Region at a time, and only Regions with at least
//! three nodes. Disks are restored or wiped only if a scenario requires it, because that can lose data in combination
//! with another fault. Such a combination is *beyond the fault model*: Raft does not promise to tolerate it. When a
//! node restarts, `record_undetectable_loss` looks for it, so that a resulting violation makes the run inconclusive
//! instead of failed.
//!
//! A fault *swaps* a disk for an empty one or an old copy. The operator *replaces* a node that has exited on any kind
//! of damage.

use std::path::Path;

use keyrum_lab::scenario::Origin;
use keyrum_lab::scenario::effect::{FileDamage, StoreFiles};
use keyrum_lab::state_checks::Finding;
use keyrum_store::SimDisk;

use super::membership::ChangeKind;
use super::{RUN, Run};
use crate::cluster::NodeLocation;
use crate::node::ExitReason;

/// What a fault has done to a disk.
pub(crate) enum DamageKind {
    /// One bit has flipped in this file.
    FlippedBit { file: String },
    /// The files whose paths begin with this text were deleted.
    Deleted { prefix: String },
    /// The disk was swapped for an empty one.
    Wiped,
    /// The disk was swapped for an old copy of itself.
    RolledBack,
}

impl DamageKind {
    /// Returns the text that a node's error must contain if the node exits because of this damage.
    fn expected_error(&self) -> &str {
        match self {
            Self::FlippedBit { file } => file,
            Self::Deleted { prefix } => prefix,
            Self::Wiped => "no data",
            Self::RolledBack => "is older than the node",
        }
    }
}

/// The damage to one node's disk, and the node's reaction so far.
///
/// It stays in `Run::damaged_disks` until the node is removed, even after the fault has ended. Harmless damage can
/// therefore stay for the rest of the run, and keep all other disks of its Region from being damaged.
pub(crate) struct DiskDamage {
    /// The number of the fault that caused the damage.
    fault: usize,
    kind: DamageKind,
    /// The number of times that the node had started before the damage, or `None` once the node has run, or tried to
    /// start, on the damaged disk.
    boots_before: Option<u64>,
    /// Whether the node's replacement by a new node has been requested.
    is_being_replaced: bool,
}

impl DiskDamage {
    pub(crate) fn is_being_replaced(&self) -> bool {
        self.is_being_replaced
    }

    /// Returns whether the node's whole disk was swapped.
    pub(crate) fn is_disk_swapped(&self) -> bool {
        matches!(self.kind, DamageKind::Wiped | DamageKind::RolledBack)
    }

    /// Returns whether an error message names this damage.
    pub(crate) fn is_named_in(&self, message: &str) -> bool {
        // If all files were deleted, the prefix is the store's directory, `HOST/`. A restart then finds an empty store,
        // which lacks the node's last start, and reports it as it would an old copy.
        let is_emptied = matches!(&self.kind, DamageKind::Deleted { prefix } if prefix.ends_with('/'));
        message.contains(self.kind.expected_error())
            || is_emptied && message.contains(DamageKind::RolledBack.expected_error())
    }
}

/// Returns how the paths of these files begin, in a store's directory.
fn path_prefix(files: StoreFiles) -> &'static str {
    match files {
        StoreFiles::Log => "log",
        StoreFiles::Snapshot => "snapshots",
        StoreFiles::Mark => "mark",
        StoreFiles::All => "",
    }
}

impl Run {
    /// Flips one bit in these files of a node that is down. `fault` is the fault's number. A random fault flips the
    /// bit only if it was the fault that brought the node down.
    pub(crate) fn flip_bit(&mut self, location: NodeLocation, fault: usize, files: StoreFiles) {
        let is_random = self.plan[fault].origin == Origin::Random;
        let has_stopped_node = self.down.get(&location) == Some(&fault);
        if !self.may_damage_disk(location) || (is_random && !has_stopped_node) {
            return;
        }

        if let Some(kind) = self.flip_bit_in(location, files) {
            self.record_damage(location, fault, kind);
        }
    }

    /// Damages the files of a running node. Without `files`, the seed chooses among those that exist.
    pub(crate) fn damage_files(
        &mut self,
        location: NodeLocation,
        fault: usize,
        damage: FileDamage,
        files: Option<StoreFiles>,
    ) {
        use StoreFiles::{All, Log, Mark, Snapshot};
        if !self.may_damage_disk(location) || !self.machine(location).is_running() {
            return;
        }

        // Damage the first candidate that exists. Every store has a log, so that is the fallback for a store without a
        // snapshot. An entry that is listed twice is twice as likely to be picked.
        let candidates = match (files, damage) {
            (Some(files), _) => vec![files],
            (None, FileDamage::Delete) => vec![self.rng.pick(&[Log, Snapshot, Snapshot, Mark, All]), Log],
            (None, FileDamage::FlipBit) => vec![self.rng.pick(&[Log, Snapshot]), Log],
        };
        let kind = candidates.into_iter().find_map(|files| match damage {
            FileDamage::Delete => self.delete_files(location, files),
            FileDamage::FlipBit => self.flip_bit_in(location, files),
        });
        let Some(kind) = kind else { return };

        // The node is already running on the damaged disk, so there is no start to wait for.
        self.effect_counts.add(fault, 1);
        self.damaged_disks.insert(location, DiskDamage { fault, kind, boots_before: None, is_being_replaced: false });
    }

    /// Flips a bit in one of these files, if there is one.
    fn flip_bit_in(&mut self, location: NodeLocation, files: StoreFiles) -> Option<DamageKind> {
        let host = location.host();
        let random = self.rng.number();
        let flipped = self.machine(location).disk.borrow().flip_bit(Path::new(&host), path_prefix(files), random)?;

        self.trace.line(&host, format_args!("a bit flips in what it stored: {flipped}"));
        Some(DamageKind::FlippedBit { file: flipped.file })
    }

    /// Deletes these files, if there are any.
    fn delete_files(&self, location: NodeLocation, files: StoreFiles) -> Option<DamageKind> {
        let host = location.host();
        let prefix = path_prefix(files);
        if !self.machine(location).disk.borrow().delete_files(Path::new(&host), prefix) {
            return None;
        }

        self.trace.line(&host, format_args!("its files are deleted: {prefix}*"));
        Some(DamageKind::Deleted { prefix: format!("{host}/{prefix}") })
    }

    /// Returns whether a node's disk can be damaged without the risk of losing acknowledged writes.
    fn may_damage_disk(&self, location: NodeLocation) -> bool {
        let region_has_damage = self.damaged_disks.keys().any(|other| other.region == location.region);
        self.inventory.nodes_in(location.region).len() >= 3 && !region_has_damage
    }

    /// Records the damage to the disk of a node that is down, so that `check_damaged_nodes` checks the node's reaction.
    fn record_damage(&mut self, location: NodeLocation, fault: usize, kind: DamageKind) {
        let boots = self.machine(location).process.borrow().boots;
        let damage = DiskDamage { fault, kind, boots_before: Some(boots), is_being_replaced: false };
        self.damaged_disks.insert(location, damage);
    }

    /// Crashes a node and swaps its disk for `disk`, which is empty or an old copy, as `kind` says. The node starts
    /// again when the fault is cleared. Skips a node that another fault has already brought down.
    pub(crate) fn swap_disk(&mut self, location: NodeLocation, fault: usize, disk: SimDisk, kind: DamageKind) {
        if !self.may_damage_disk(location) || self.down.contains_key(&location) {
            return;
        }

        self.crash(location, fault);
        self.trace.line(&location.host(), format_args!("gets a disk that {}", kind.expected_error()));
        let machine = self.machine(location);
        machine.replace_disk(disk);
        // An initial member must not take an empty disk for its first start, and create the Region again.
        machine.may_bootstrap.set(false);
        self.record_damage(location, fault, kind);
    }

    /// Marks the run as beyond the fault model if a node restarts on a swapped disk while it cannot reach a leader
    /// that would expose the loss. Its vote can then elect a node that lacks acknowledged writes, which no Raft
    /// implementation prevents.
    pub(crate) fn record_undetectable_loss(&mut self, location: NodeLocation) {
        let is_reachable = |leader: NodeLocation| !self.link_facts(leader, location).is_partitioned;
        let has_lost_data = self.damaged_disks.get(&location).is_some_and(DiskDamage::is_disk_swapped);
        if has_lost_data && !self.leader_of(location.region).is_some_and(is_reachable) {
            self.recording.regions_beyond_fault_model.insert(location.region_name.to_string());
            self.recording.beyond_fault_model = Some(format!(
                "node {location} restarted with lost data while it could not reach a leader, so its vote may have \
                 undone acknowledged writes; Raft does not tolerate this combination of faults"
            ));
        }
    }

    /// Checks that each node that exited on a damaged disk named the damage in its error, and requests the replacement
    /// of that node.
    pub(crate) fn check_damaged_nodes(&mut self) -> Result<(), Finding> {
        // Check the nodes that have run since their damage, and are not being replaced yet.
        let mut to_replace = Vec::new();
        for (&location, damage) in &mut self.damaged_disks {
            // `self.machine` would borrow all of `self`, including `damaged_disks`.
            let Some(machine) = self.machines.iter().find(|machine| machine.location == location) else {
                continue;
            };
            let process = machine.process.borrow();
            let awaits_restart = damage.boots_before == Some(process.boots);
            if awaits_restart || damage.is_being_replaced {
                continue;
            }

            // The fault takes effect when the node first starts, or fails to start, on the damaged disk.
            if damage.boots_before.is_some() && (process.running.is_some() || process.exit.is_some()) {
                damage.boots_before = None;
                self.effect_counts.add(damage.fault, 1);
            }

            // A node that failed to start or stopped itself must name the damage.
            if let Some(ExitReason::Refused(reason) | ExitReason::Stopped(reason)) = &process.exit {
                // A node whose disk is also failing may have exited for that reason instead. That fault restarts the
                // node when it ends, and the node is checked then.
                if self.failing_disks.contains_key(&location) {
                    continue;
                }
                if !damage.is_named_in(reason) {
                    let message = format!(
                        "node {location} did not name the corruption {:?} in its error, which was: \
                         {reason}",
                        damage.kind.expected_error()
                    );
                    return Err(Finding::new(RUN, message));
                }
                to_replace.push(location);
            }
        }

        // Replace each node that named its damage: add a new node, and then remove the damaged one.
        for location in to_replace {
            if self.is_lone_founder(location) {
                self.try_repeat_first_start(location);
                continue;
            }

            let Some(damage) = self.damaged_disks.get_mut(&location) else {
                continue;
            };
            damage.is_being_replaced = true;
            self.trace.line("operator", format_args!("node {location} is to be replaced"));
            self.request_membership_change(location.region, None, ChangeKind::Added);
            self.request_membership_change(location.region, None, ChangeKind::Removed(location));
        }
        Ok(())
    }
}
