//! Disks that do not have what their nodes stored: a bit has flipped while the machine was off, an older copy was
//! put back, or all is gone. The node must say what is wrong and not start, stop as soon as it hears, or go
//! on without harm; what it serves is judged like everything else.

use std::path::Path;

use keyrum_lab::checks::Finding;
use keyrum_store::SimDisk;

use super::members::Wanted;
use super::{RUN, Run};

use crate::links::LinkFault;
use crate::node::End;
use crate::place::Place;

/// A disk that is damaged.
pub(crate) struct Damaged {
    /// By which fault.
    fault: usize,
    /// What was hit, as the disk names it, or what the node must say of its data.
    what: String,
    /// Whether it is another disk.
    exchanged: bool,
    /// How often the node had started before.
    boots: u64,
    /// Whether the node has started since, or tried to.
    met: bool,
    /// Whether it is to be replaced by a new node.
    replaced: bool,
}

impl Damaged {
    pub(crate) fn is_replaced(&self) -> bool {
        self.replaced
    }

    /// Whether the node runs on another disk than it had.
    pub(crate) fn is_exchanged(&self) -> bool {
        self.exchanged
    }

    /// Whether a message names what was hit: the row, or the file.
    pub(crate) fn is_named_in(&self, message: &str) -> bool {
        let subject = self.what.split(" byte ").next();
        subject.is_some_and(|subject| message.contains(subject))
    }
}

impl Run {
    /// A bit flips in what a node that is down has stored.
    pub(crate) fn flip_bit(&mut self, place: Place, fault: usize) {
        if !self.may_lose_one(place) || self.down.get(&place) != Some(&fault) {
            return;
        }
        let (host, dice) = (place.host(), self.dice.number());
        let hit = self
            .machine(place)
            .disk
            .borrow()
            .flip_bit(Path::new(&host), dice);
        let Some(hit) = hit else { return };
        self.trace
            .line(&host, format_args!("a bit flips in what it stored: {hit}"));
        self.note_damage(place, fault, hit, false);
    }

    /// Whether what is on a disk may go: not where that could cost what was acknowledged.
    fn may_lose_one(&self, place: Place) -> bool {
        let mut damaged = self.damaged.keys();
        self.roster.of(place.region).len() >= 3
            && !damaged.any(|other| other.region == place.region)
    }

    fn note_damage(&mut self, place: Place, fault: usize, what: String, exchanged: bool) {
        let boots = self.machine(place).life.borrow().boots;
        let hit = Damaged {
            fault,
            what,
            exchanged,
            boots,
            met: false,
            replaced: false,
        };
        self.damaged.insert(place, hit);
    }

    /// A node falls and gets another disk. When it notices, it must say `says`.
    pub(crate) fn exchange_disk(&mut self, place: Place, fault: usize, disk: SimDisk, says: &str) {
        if !self.may_lose_one(place) || self.down.contains_key(&place) {
            return;
        }
        self.crash(place, fault);
        self.trace
            .line(&place.host(), format_args!("gets a disk that {says}"));
        let machine = self.machine(place);
        machine.replace_disk(disk);
        machine.founds.set(false);
        self.note_damage(place, fault, says.to_owned(), true);
    }

    /// Notes a node that restarts on another disk while no leader can tell it what it has forgotten. Its vote can then
    /// elect a node that lacks acknowledged writes, which no Raft implementation prevents.
    pub(crate) fn note_unnoticed_loss(&mut self, place: Place) {
        let is_reachable = |leader: Place| {
            !self
                .links
                .between(&leader.host(), &place.host())
                .any(LinkFault::cuts)
        };
        let has_forgotten = self.damaged.get(&place).is_some_and(Damaged::is_exchanged);
        if has_forgotten && !self.leader_of(place.region).is_some_and(is_reachable) {
            self.recording
                .regions_beyond_fault_model
                .insert(crate::place::region(place.region).to_string());
            self.recording.beyond_fault_model = Some(format!(
                "node {place} restarted with lost data while it could not reach a leader, so its vote may have undone acknowledged writes; Raft does not tolerate this combination of faults"
            ));
        }
    }

    /// Looks what nodes make of damaged disks: they say what is damaged and are replaced, or go on
    /// without it.
    pub(crate) fn watch_damaged(&mut self) -> Result<(), Finding> {
        let mut lost = Vec::new();
        for (place, hit) in &mut self.damaged {
            let place = *place;
            let machine = self.machines.iter().find(|machine| machine.place == place);
            let Some(machine) = machine else { continue };
            let life = machine.life.borrow();
            if life.boots == hit.boots || hit.replaced {
                continue;
            }
            if !hit.met && (life.running.is_some() || life.ended.is_some()) {
                hit.met = true;
                self.effects.add(hit.fault, 1);
            }
            if let Some(End::Refused(reason) | End::Stopped(reason)) = &life.ended {
                if self.failing.contains_key(&place) {
                    continue;
                }
                if !hit.is_named_in(reason) {
                    let what = format!(
                        "node {place} did not name the corruption {:?} in its error, which was: \
                         {reason}",
                        hit.what
                    );
                    return Err(Finding::new(RUN, what));
                }
                lost.push(place);
            }
        }
        for place in lost {
            let Some(hit) = self.damaged.get_mut(&place) else {
                continue;
            };
            hit.replaced = true;
            self.trace
                .line("operator", format_args!("node {place} is to be replaced"));
            self.want(place.region, None, Wanted::Added);
            self.want(place.region, None, Wanted::Removed(place));
        }
        Ok(())
    }
}
