//! The headings under which `--help` groups flags.

pub(super) const AUDIT: &str = "Audit";
pub(super) const AUTOMATION: &str = "Automation";
pub(super) const CASES: &str = "Cases";
pub(super) const CLUSTER: &str = "Cluster";
pub(super) const CONSOLE: &str = "Console";
pub(super) const DATA: &str = "Data";
pub(super) const FAULTS: &str = "Faults";
pub(super) const FILTERS: &str = "Filters";
pub(super) const KEY_STORES: &str = "Custom key stores";
pub(super) const NETWORK: &str = "Network";
pub(super) const OUTPUT: &str = "Output";
pub(super) const RUNS: &str = "Runs";
pub(super) const SELECTION: &str = "Cluster selection";
