//! Looks whether each Region has the leader that it can have.

use std::collections::BTreeMap;

use keyrum_consensus::Role;
use keyrum_lab::checks::Finding;
use keyrum_lab::checks::served::Standing;
use keyrum_types::NodeId;

use super::{Run, in_region};
use crate::links::LinkFault;
use crate::place::Place;

impl Run {
    /// A Region whose nodes are being changed is passed over: its majority is another one meanwhile.
    pub(crate) fn watch_service(&mut self) -> Result<(), Finding> {
        if self.instability().is_some() {
            return Ok(());
        }
        for region in 0..self.watched.len() {
            let standing = match self.members_change(region) {
                true => BTreeMap::new(),
                false => self.standing(region),
            };
            let noted = self.watched[region].served.note(self.time.ms(), &standing);
            noted.map_err(|finding| in_region(region, finding))?;
        }
        Ok(())
    }

    /// Returns why the scenario's Regions cannot be expected to keep a leader, if they cannot.
    pub(crate) fn instability(&self) -> Option<String> {
        self.scenario.as_ref()?.topology.instability()
    }

    fn standing(&self, region: usize) -> BTreeMap<NodeId, Standing> {
        let there = self.roster.of(region);
        let runs = |place: &Place| {
            let life = self.machine(*place).life.borrow();
            life.running.is_some() && life.ended.is_none()
        };
        let running: Vec<_> = there.iter().copied().filter(runs).collect();
        let standing = |here: Place| {
            let mut standing = Standing::default();
            for other in running.iter().filter(|_| running.contains(&here)) {
                let (a, b) = (here.host(), other.host());
                if !self.links.between(&a, &b).any(LinkFault::cuts) {
                    standing.may_reach.insert(other.node);
                }
                let are_sound = self.has_sound_disk(here) && self.has_sound_disk(*other);
                if are_sound && self.links.between(&a, &b).next().is_none() {
                    standing.reaches.insert(other.node);
                }
            }
            let life = self.machine(here).life.borrow();
            let role = life.running.as_ref().map(|live| live.group.status().role);
            standing.leads = role == Some(Role::Leader);
            (here.node, standing)
        };
        there.into_iter().map(standing).collect()
    }

    fn has_sound_disk(&self, place: Place) -> bool {
        !self.failing.contains_key(&place)
            && !self.damaged.contains_key(&place)
            && !self.slow.values().any(|slow| *slow == place)
    }
}
