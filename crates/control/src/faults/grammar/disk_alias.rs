//! `keyrum fault error`: a hidden alias for the disk faults and for file corruption, kept for compatibility.

use std::time::Duration;

use clap::Args;
use keyrum_peers::NodeName;

use super::{CommonFaultArgs, parse_delay, to_millis};
use crate::discovery::leader::OrLeader;
use crate::faults::FaultSpec;

/// The kind of disk fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskFaultKind {
    Sync,
    Full,
    Slow(Duration),
    Read,
}

#[derive(Debug, Args)]
pub(super) struct DiskFaultAlias {
    /// Node, such as us-east-1/2, or us-east-1/leader for the Region's current leader
    #[arg(value_name = "REGION/ID")]
    pub(super) node: OrLeader<NodeName>,
    /// Disk fault to inject: `sync` makes every fsync fail, `full` simulates a full disk, `slow=DURATION` delays every
    /// fsync, and `read` makes every read fail
    #[arg(value_parser = parse_disk_fault, value_name = "sync|full|slow=DURATION|read",
          required_unless_present_any = ["flip", "tear"], conflicts_with_all = ["flip", "tear"])]
    pub(super) kind: Option<DiskFaultKind>,
    /// Let N operations of the affected kind succeed before the fault takes effect
    #[arg(long, default_value_t = 0, value_name = "N", requires = "kind")]
    pub(super) after: u64,
    /// Flip one bit in a file of a killed node. FILE is journal (the default), mark, rows, snapshot, history, or a path
    /// within the node's store directory. `keyrum fault heal` does not repair the file
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true,
          default_missing_value = "journal", conflicts_with_all = ["tear", "duration"])]
    pub(super) flip: Option<String>,
    /// Remove the last bytes written to a file of a killed node, to simulate a torn write. FILE is the same as for
    /// --flip
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true,
          default_missing_value = "journal", conflicts_with = "duration")]
    pub(super) tear: Option<String>,
    #[command(flatten)]
    pub(super) common: CommonFaultArgs,
}

fn parse_disk_fault(text: &str) -> Result<DiskFaultKind, String> {
    match text.split_once('=') {
        Some(("slow", delay)) => parse_delay(delay).map(DiskFaultKind::Slow),
        None if text == "sync" => Ok(DiskFaultKind::Sync),
        None if text == "full" => Ok(DiskFaultKind::Full),
        None if text == "read" => Ok(DiskFaultKind::Read),
        _ => Err("expected sync, full, slow=DURATION (such as slow=200ms) or read".to_owned()),
    }
}

/// Returns the fault that the alias stands for.
pub(super) fn disk_fault(args: &DiskFaultAlias) -> Result<FaultSpec, String> {
    let (node, after) = (args.node.clone(), args.after);
    Ok(match (args.kind, args.flip.clone(), args.tear.clone()) {
        (_, file @ Some(_), _) => FaultSpec::Flip { node, file },
        (_, _, file @ Some(_)) => FaultSpec::Tear { node, file },
        (Some(DiskFaultKind::Full), ..) => FaultSpec::DiskFull { node, after },
        (Some(DiskFaultKind::Read), ..) => FaultSpec::ReadFails { node, after },
        (Some(DiskFaultKind::Slow(_)), ..) if after > 0 => {
            return Err("nothing was changed: --after does not apply to a slow disk, which is slow from its first \
                        sync; omit --after"
                .into());
        }
        (Some(DiskFaultKind::Slow(delay)), ..) => FaultSpec::SlowDisk { node, by_ms: to_millis(delay) },
        (Some(DiskFaultKind::Sync) | None, ..) => FaultSpec::SyncFails { node, after },
    })
}
