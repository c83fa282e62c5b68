//! Parses the lines `backup`, `restore` and `reconcile`.

use super::{Parser, usage};
use crate::script::Action;
use crate::script::values::VariableType;

impl Parser<'_> {
    /// Parses a line that begins with one of the three words.
    pub(super) fn parse_recovery(&self, words: &[&str]) -> Result<Action, String> {
        let keyword = words[0];
        if self.is_in_clients() {
            return Err(format!("`{keyword}` cannot be used inside `clients`"));
        }

        match *words {
            ["backup"] => Ok(Action::Backup),
            ["backup", ..] => usage("`NAME = backup` without a Region, because a backup holds all of them"),
            ["restore", backup, ref regions @ ..] if self.variable_type(backup) == Some(VariableType::Backup) => {
                self.parse_restore(&backup[1..], regions)
            }
            ["restore", backup, ..] if backup.starts_with('$') => {
                Err(format!("{backup} is not a backup; save one with `{} = backup` before this line", &backup[1..]))
            }
            ["restore", ..] => {
                usage("`restore $NAME REGION` after `NAME = backup`, or `restore $NAME` for all Regions")
            }
            [_, region] => Ok(Action::Reconcile { region: self.region_index(region)?, may_fail: false }),
            [_, region, "=>", "any"] => Ok(Action::Reconcile { region: self.region_index(region)?, may_fail: true }),
            _ => usage("`reconcile REGION` with the Region that was restored, optionally followed by `=> any`"),
        }
    }

    fn parse_restore(&self, backup: &str, names: &[&str]) -> Result<Action, String> {
        // These would take the writes that a restore undoes for bugs, or could damage the nodes that it replaces.
        let scenario = self.scenario;
        for (is_set, setting, advice) in [
            (scenario.workload_tables().next().is_some(), "[[workload]]", "send the load from a `clients` block"),
            (scenario.random.is_some(), "[random]", "inject the faults with `fault` lines"),
            (scenario.has_audit(), "`audit`", "remove one of them"),
            (scenario.has_stress(), "`stress`", "remove one of them"),
            (scenario.liveness_phase().is_some(), "[liveness]", "remove one of them"),
        ] {
            if is_set {
                return Err(format!("`restore` cannot be combined with {setting}; {advice}"));
            }
        }

        let mut regions = names.iter().map(|name| self.region_index(name)).collect::<Result<Vec<_>, _>>()?;
        if regions.is_empty() {
            regions.extend(0..self.regions.len());
        }
        regions.sort_unstable();
        regions.dedup();
        Ok(Action::Restore { backup: backup.to_owned(), regions })
    }
}
