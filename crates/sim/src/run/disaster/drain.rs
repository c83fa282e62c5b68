//! Strikes at the moment at which a Region is *drained*, and checks that its removal loses nothing.
//!
//! A drained Region rejects writes, and delivers its last messages before the others fence it. On healthy links that
//! takes a few milliseconds, which a fault at a random time would miss.

use std::sync::Arc;

use keyrum_lab::scenario::Direction;
use keyrum_lab::state_checks::Finding;
use keyrum_state::State;

use super::{Drill, finding};
use crate::STEP_MS;
use crate::network::link_faults::LinkFault;
use crate::run::Run;

/// The fault number of the slow links, and of the partition that replaces them. No fault of a plan has it.
const LEAVING_REGION_LINKS: usize = usize::MAX - 3;

/// How long the links are slow before the removal begins, so that the drain finds messages on their way.
const SLOW_BEFORE_MS: u64 = 500;

/// How often a leader also loses power, in the drained Region or another.
const POWER_LOSS_PERCENT: u64 = 40;

impl Run {
    /// Slows down the links of the Region that is about to be removed.
    pub(super) fn delay_last_messages(&mut self, drill: &mut Drill) {
        let slow = LinkFault::Slow { by_ms: drill.rng.between(20, 100), jitter_ms: 0 };
        let links = self.links_between(drill.victim, &self.other_regions(drill.victim), Direction::Both, slow);
        self.link_faults.inject(LEAVING_REGION_LINKS, links, &self.network);
        self.advance_by(SLOW_BEFORE_MS);
    }

    /// Waits at most `limit_ms` for the drain, and then cuts the Region off for a while. Returns once all links are healthy.
    pub(super) fn strike_at_drain(&mut self, drill: &mut Drill, limit_ms: u64) {
        let deadline = self.time.ms() + limit_ms;
        while drill.drained.is_none() && self.time.ms() < deadline {
            self.advance_by(STEP_MS);
            drill.drained = self.drained_state(drill.victim);
        }

        if drill.drained.is_some() {
            self.trace.line("event", format_args!("{} is drained", self.inventory.region(drill.victim)));
            let direction = drill.rng.pick(&[Direction::Both, Direction::Both, Direction::In, Direction::Out]);
            let links = self.links_between(drill.victim, &self.other_regions(drill.victim), direction, LinkFault::Drop);
            self.link_faults.inject(LEAVING_REGION_LINKS, links, &self.network);

            let region = drill.rng.pick(&self.inventory.regions_with_nodes());
            if drill.rng.percent(POWER_LOSS_PERCENT)
                && let Some(leader) = self.leader_of(region)
            {
                self.power_off(leader);
                self.advance_by(drill.rng.between(20, 500));
                self.hosts.restart(&leader.host());
            }
            self.advance_by(drill.rng.between(500, 3_000));
        }
        self.link_faults.clear(LEAVING_REGION_LINKS, &self.network);
    }

    fn drained_state(&self, region: usize) -> Option<Arc<State>> {
        self.leader_state(region).ok().filter(|state| state.is_removed(state.region()))
    }

    /// Checks that the other Regions have every message that the removed Region had sent when it was drained.
    pub(super) fn check_drain_complete(&mut self, drill: &Drill) -> Result<(), Finding> {
        let Some(drained) = &drill.drained else { return Ok(()) };
        let from = drained.region();
        let sender = self.wait_for(super::STAGE_LIMIT_MS, |run| run.leader_state(drill.victim))?;

        for region in self.other_regions(drill.victim) {
            let receiver = self.wait_for(super::STAGE_LIMIT_MS, |run| run.leader_state(region))?;
            let to = receiver.region();
            if let Some((number, _)) = sender.outbox_after(to, receiver.channel(from).cursor).next()
                && number <= drained.channel(to).sent
            {
                return Err(finding(format_args!(
                    "{from} was removed before its message {number} had reached {to}, so an acknowledged change may be lost"
                )));
            }
        }
        Ok(())
    }
}
