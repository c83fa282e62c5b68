//! `keyrum cluster unmark-diverged`: lets nodes start again that an earlier version of Keyrum wrongly marked as
//! diverged after a network partition.
//!
//! The command removes only the marker, so it loses no data. If a node's log really has diverged, the nodes detect that
//! again.

use std::path::Path;

use keyrum_consensus::clear_unreliable_marker;
use keyrum_node::data::DataDir;
use keyrum_terminal::output;

use crate::Failure;
use crate::recovery::force_quorum;

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error("this data directory holds no node's data; run the command on the host of the stopped node")]
    NoData,
    #[error("{0} of the nodes could not be recovered; the lines above give the cause and the next step")]
    Incomplete(usize),
}

/// Clears the divergence marker that an earlier version may have set by mistake, on every node whose data is on this
/// host.
pub fn run(root: &Path) -> Result<(), Failure> {
    let data_dir = DataDir::read(root)?;
    let mut nodes = data_dir.nodes();
    nodes.retain(|node| force_quorum::has_data(&data_dir, node));
    if nodes.is_empty() {
        return Err(RecoverError::NoData.into());
    }

    let mut failed = 0;
    for node in nodes {
        let store = force_quorum::open_store(&data_dir, &node);
        let outcome = match store.and_then(|store| Ok(clear_unreliable_marker(&store)?)) {
            Ok(true) => "recovered; it can be started again".to_owned(),
            Ok(false) => "needs no recovery".to_owned(),
            Err(error) => {
                failed += 1;
                error.to_string()
            }
        };
        output::print(&format!("{node}: {outcome}\n"))?;
    }

    match failed {
        0 => Ok(()),
        _ => Err(RecoverError::Incomplete(failed).into()),
    }
}
