//! A run whose faults never took effect proves nothing, so it is inconclusive.

use std::collections::BTreeMap;

use super::Sight;
use crate::experiment::{EXERCISED, Experiment, Judgement};

/// Judges `exercised`.
pub(super) fn judge(experiment: &Experiment) -> Judgement {
    let mut sight = Sight::new(EXERCISED);
    let mut kinds: BTreeMap<&str, Option<u64>> = BTreeMap::new();
    for fault in &experiment.faults {
        let total = kinds.entry(&fault.kind).or_default();
        if let Some(effects) = fault.effects {
            *total = Some(total.unwrap_or_default() + effects);
        }
        if fault.effects == Some(0) {
            let seconds = fault.from_us as f64 / 1e6;
            let what = format_args!(
                "this fault never took effect: {}, at {seconds:.1} s",
                fault.what
            );
            sight.find(what, Vec::new());
        }
    }
    for gap in &experiment.gaps {
        sight.find(gap, Vec::new());
    }
    let (mut counts, mut uncounted) = (Vec::new(), Vec::new());
    for (kind, effects) in kinds {
        match effects {
            Some(effects) => counts.push(format!("{kind} {effects}")),
            None => uncounted.push(kind),
        }
    }
    sight.looked(counts.len());
    if !counts.is_empty() {
        sight.remark(format!("effects: {}", counts.join(", ")));
    }
    if !uncounted.is_empty() {
        sight.remark(format!(
            "faults whose effects are not measurable, or that were injected at random with \
             nothing to affect: {}",
            uncounted.join(", ")
        ));
    }
    sight.judgement()
}
