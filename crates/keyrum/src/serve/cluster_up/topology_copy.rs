//! Writes the topology that the nodes read, so that a restarted node has the same settings even if the user's file has
//! changed. The copy includes the flags, and must not replace a file of the user's.

use std::path::{Path, PathBuf};

use keyrum_node::data::{DataDir, RUN_TOPOLOGY, TOPOLOGY, io_at};
use keyrum_node::files;
use keyrum_node::topology::Topology;

use super::plan::{GENERATED, without_marker};
use crate::Failure;

fn is_config(copy: &Path, config: Option<&Path>) -> bool {
    let config = config.and_then(|config| config.canonicalize().ok());
    config.is_some() && config == copy.canonicalize().ok()
}

/// Fails if the directory of a new cluster has another topology in the place of the copy, which is `text`.
pub(super) fn check(data: &Path, config: Option<&Path>, text: &str) -> Result<(), Failure> {
    let copy = data.join(TOPOLOGY);
    let is_own = |existing: String| existing == text || existing.contains(GENERATED);
    if !copy.exists()
        || DataDir::has_record(data)
        || is_config(&copy, config)
        || Topology::read_text(&copy).is_ok_and(is_own)
    {
        return Ok(());
    }
    Err(format!("the new cluster would overwrite {}; move that file, or choose another directory with --data", copy.display()).into())
}

/// Stores `text` in the data directory, and returns its file.
pub(super) fn write(data: &Path, config: Option<&Path>, text: &str) -> Result<PathBuf, Failure> {
    let mut copy = data.join(TOPOLOGY);
    if is_config(&copy, config) {
        // A generated file is the user's from now on, so a start without --config must not replace it.
        let own = Topology::read_text(&copy)?;
        if own.contains(GENERATED) {
            files::replace(&copy, without_marker(&own).as_bytes()).map_err(io_at(&copy))?;
        }
        if without_marker(&own) == text {
            return Ok(copy);
        }
        copy = data.join(RUN_TOPOLOGY);
    }
    files::replace(&copy, text.as_bytes()).map_err(io_at(&copy))?;
    Ok(copy)
}
