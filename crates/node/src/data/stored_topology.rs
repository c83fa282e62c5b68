//! Keeps the *stored topology*, the copy of a cluster's topology file in its data directory.
//!
//! The copy tells a later start how the cluster is protected. Only a topology file that the user names may weaken that.

use std::path::Path;

use keyrum_terminal::output;

use super::{DataError, PREVIOUS_TOPOLOGY, TOPOLOGY, io_at};
use crate::files;
use crate::topology::Topology;

/// Makes `text`, which describes `topology`, the stored topology of the data directory `root`. Keeps a different earlier
/// file, which the user may have edited, and reports the protections that end with it.
pub fn store_topology(root: &Path, topology: &Topology, text: &str) -> Result<(), DataError> {
    let store = |file: &Path, text: &str| files::replace(file, text.as_bytes()).map_err(io_at(file));
    let (copy, previous) = (root.join(TOPOLOGY), root.join(PREVIOUS_TOPOLOGY));
    let existing = Topology::read_text(&copy).unwrap_or_default();
    if !existing.is_empty() && existing != text {
        store(&previous, &existing)?;
    }
    store(&copy, text)?;

    let dropped = Topology::parse(&copy, &existing).map(|stored| stored.protections_missing_from(topology));
    if let Ok(dropped @ [_, ..]) = dropped.as_deref() {
        output::print_stderr(&format!(
            "keyrum: the new topology ends this cluster's {}; the earlier topology is in {}",
            dropped.join(", "),
            previous.display()
        ));
    }
    Ok(())
}

/// Stores the topology of a standalone node, if it adds or ends a protection of the stored topology.
pub fn store_changed_protections(root: &Path, topology: &Topology, text: &str) -> Result<(), DataError> {
    let copy = root.join(TOPOLOGY);
    // Only `keyrum dev` creates a cluster without a stored topology, and it protects nothing by default.
    let stored = if copy.exists() { Topology::load(&copy) } else { Ok(topology.without_protections()) };
    let has_same_protections = |stored: Topology| {
        topology.protections_missing_from(&stored).is_empty() && stored.protections_missing_from(topology).is_empty()
    };
    if stored.is_ok_and(has_same_protections) {
        return Ok(());
    }
    store_topology(root, topology, text)
}
