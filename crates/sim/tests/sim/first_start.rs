//! Tests faults during a Region's first start.

use super::{Run, scenario};

/// Catches a Region that never serves requests, because its founder lost its log before any other node knew the members.
/// Also catches a first start that is repeated although the founder could be replaced.
#[test]
fn a_region_recovers_from_a_founder_that_loses_its_log() {
    let topology = "regions = 1\nnodes = 3\nnode_round_trip_ms = 60";
    let (seed, minutes) = (460, 0.1);
    for (at, repeats, replacements) in [("200ms", 1, 0), ("2s", 0, 1)] {
        let fault = format!("files-deleted {at} 0s node = 1, file = \"log\"");
        let file = scenario("founder", topology, minutes, &[&fault]);

        let (_, trace) = Run::from_scenario(seed, &file).pass();

        assert_eq!(trace.find("repeats the first start").len(), repeats, "{at}");
        assert_eq!(trace.find("is to be replaced").len(), replacements, "{at}");
    }
}
