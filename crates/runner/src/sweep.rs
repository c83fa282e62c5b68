//! The runs of `keyrum lab sweep -- COMMAND`. A *cell* is one combination of the settings that the sweep varies.

use keyrum_control::Failure;
use keyrum_control::signals::Signals;
use keyrum_lab::experiment::Experiment;
use keyrum_lab::scenario::Scenario;

use crate::replay::replay_command;
use crate::{RunOptions, load_scenario, run_checked};

/// The runs of one cell. They all use the scenario as it was before the sweep's first run.
pub struct CellRuns {
    args: RunOptions,
    /// The scenario with the cell's settings.
    pub scenario: Scenario,
}

impl CellRuns {
    /// Reads and checks the scenario. `args` are those of the `keyrum lab run` that would run all seeds of the cell.
    pub fn prepare(args: RunOptions) -> Result<Self, Failure> {
        if args.is_game_day() {
            return Err("a sweep cannot hold a game day; give the shell a script, or use `keyrum lab run`".into());
        }
        let power_loss = None;
        Ok(Self { scenario: load_scenario(&args, power_loss)?, args })
    }

    /// Returns the command that repeats all seeds of the cell.
    pub fn replay_command(&self) -> String {
        replay_command(&self.args)
    }

    /// Runs one seed, and returns its checked experiment, or `None` if it was interrupted.
    pub async fn run(&self, seed: u64, signals: &mut Signals) -> Result<Option<Experiment>, Failure> {
        let args = RunOptions { seed, seeds: None, ..self.args.clone() };
        let (power_loss, packets) = (None, None);
        run_checked(&args, &self.scenario, power_loss, packets, signals).await
    }
}
