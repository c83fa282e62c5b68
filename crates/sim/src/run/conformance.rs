//! Runs the client of `keyrum_lab::reference_model`, which compares the API with a reference model, and does
//! between its rounds what no client can.

use keyrum_lab::reference_model::{Interlude, Model};
use keyrum_lab::state_checks::Finding;
use keyrum_state::State;
use tokio::sync::mpsc;

use super::Run;
use crate::node::AdminAction;
use crate::operator;

impl Run {
    /// Runs all rounds of the model. The cluster must have healed.
    pub(super) fn compare_api_with_model(&mut self) -> Result<(), Finding> {
        self.trace.line("run", "the comparison with the reference model begins");
        // The model sends signatures and wrapped key material, whose bytes the seed does not control.
        keyrum_runtime::lock(&self.network.unseeded_hosts).push(operator::HOST.to_owned());

        let (simulator, mut lag_requests) = mpsc::unbounded_channel();
        let world = self.operator.world.clone();
        let mut model = Model::new(self.seed, world, self.cluster_map.clone(), simulator, operator::admin);
        let mut offset_ms = self.latest_states().map(State::clock_offset_ms).max().unwrap_or(0);
        loop {
            self.advance_region_clocks(|_| offset_ms)?;
            self.wait_until_idle()?;

            let round = async move { model.run_round(offset_ms).await.map(|next| (model, next)) };
            let mut result = self.operator.start(&mut self.hosts, round);
            let interlude;
            (model, interlude) = loop {
                self.step()?;
                while let Ok(request) = lag_requests.try_recv() {
                    self.serve_lag_request(request)?;
                }
                if let Ok(result) = result.try_recv() {
                    break result?;
                }
            };

            let Some(interlude) = interlude else {
                return self.wait_until_idle();
            };
            self.carry_out(interlude)?;
            offset_ms += interlude.region_clock_ms;
        }
    }

    /// Carries out an interlude, except for the advance of the Regions' clocks.
    fn carry_out(&mut self, interlude: Interlude) -> Result<(), Finding> {
        self.trace.line("run", format_args!("{interlude:?}"));
        if interlude.turns_domain_key {
            for region in 0..self.monitors.len() {
                self.send_to_leader(region, None, AdminAction::TurnDomainKey);
            }
        }
        self.wait_until_idle()?;

        if interlude.restarts {
            self.restart_all_nodes()?;
            self.wait_until_idle()?;
        }
        self.time.skip_wall_time(interlude.wall_clock_ms);
        Ok(())
    }
}
