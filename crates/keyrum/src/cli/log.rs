//! The arguments of `keyrum log`.

use std::num::NonZeroUsize;

use clap::{Args, Subcommand};
use keyrum_control::history::{TimeBound, parse_alias, parse_key, parse_operation, parse_principal};
use keyrum_control::logical_ids::KeyName;
use keyrum_types::{AliasName, KeyId, Region};

use super::ClusterSelector;
use super::headings::FILTERS;

#[derive(Debug, Subcommand)]
pub(crate) enum Log {
    /// Show the events that match all given filters, oldest first
    ///
    /// The history records changes, not reads such as Decrypt. A note on standard error says which log entries were
    /// searched. A TIME is a duration before now on the Region's clock (15m, 2d), a UTC date or time (2026-03-01,
    /// 2026-03-01T14:30:00Z), a time with an offset, or a Unix time. With --json, each log entry is one line.
    #[command(after_help = "Examples:
  # Show every event in us-east-1
  keyrum log show --region us-east-1

  # Show the events of one key as JSON
  keyrum log show --region us-east-1 --key-id 1234abcd-12ab-34cd-56ef-1234567890ab --json

  # Show the policy changes that one role made in the last hour
  keyrum log show --region us-east-1 --principal 111122223333:role/ops \\
    --operation PutKeyPolicy --since 1h

  # Watch a multi-Region key in all Regions
  keyrum log show --all-regions --key-id mrk-1234abcd12ab34cd56ef1234567890ab --follow")]
    Show(Box<LogShow>),
    /// Check that the nodes' histories agree, and that replaying them gives each node's state
    ///
    /// The command reports the first log entry on which the nodes' histories or their replay disagree, and lists what
    /// it could not verify. It exits with status 1 if something differs or cannot be read. The cluster keeps serving
    /// requests meanwhile. With --json, each Region is one line.
    #[command(after_help = "Examples:
  # Verify every Region
  keyrum log verify")]
    Verify(LogVerify),
}

#[derive(Debug, Args)]
pub(crate) struct LogShow {
    /// Region whose events to show
    #[arg(long, value_name = "NAME", required_unless_present = "all_regions", help_heading = FILTERS)]
    pub(crate) region: Option<Region>,
    /// Show only the events of this key, given as a key ID, ARN or logical ID
    #[arg(long, value_name = "ID", value_parser = |text: &str| KeyName::parse(text, parse_key), help_heading = FILTERS)]
    pub(crate) key_id: Option<KeyName<KeyId>>,
    /// Show only the events that create, move or delete this alias
    #[arg(long, value_name = "NAME", value_parser = parse_alias, help_heading = FILTERS)]
    pub(crate) alias: Option<AliasName>,
    /// Show only this caller's entries: app, role/app, 111122223333:role/app, an ARN, an account ID or a service
    #[arg(long, value_name = "NAME", value_parser = parse_principal, help_heading = FILTERS)]
    pub(crate) principal: Option<String>,
    /// Show only the entries of this operation, such as PutKeyPolicy
    #[arg(long, value_name = "NAME", value_parser = parse_operation, help_heading = FILTERS)]
    pub(crate) operation: Option<String>,
    /// Show only the entries from this time on
    #[arg(long, value_name = "TIME", help_heading = FILTERS)]
    pub(crate) since: Option<TimeBound>,
    /// Show only the entries up to this time
    #[arg(long, value_name = "TIME", help_heading = FILTERS)]
    pub(crate) until: Option<TimeBound>,
    /// Show only this many of the newest matching entries
    #[arg(long, value_name = "COUNT")]
    pub(crate) limit: Option<NonZeroUsize>,
    /// Keep printing new entries until interrupted
    #[arg(long, short, conflicts_with = "until")]
    pub(crate) follow: bool,
    /// Merge the entries of the multi-Region key given by --key-id from all Regions, in causal order
    #[arg(long, requires = "key_id", help_heading = FILTERS)]
    pub(crate) all_regions: bool,
    /// Print the key given by --key-id as JSON, in the state it had after the log entry with this index
    #[arg(long, value_name = "INDEX", requires = "key_id", conflicts_with_all = [
        "alias", "principal", "operation", "since", "until", "limit", "follow", "all_regions",
    ])]
    pub(crate) at: Option<u64>,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

#[derive(Debug, Args)]
pub(crate) struct LogVerify {
    /// Region to verify [default: all Regions]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}
