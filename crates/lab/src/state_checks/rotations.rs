//! The `rotations` check: a key rotates automatically at most once in a period, whichever Region has its primary.
//!
//! The check works out each earliest date itself. It ignores the dates that the state machine has scheduled, because a
//! rotation that comes too early would follow a wrong one.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::HistoryEntry;
use keyrum_state::{Event, KeyRef, Stamp};
use keyrum_types::{MaterialId, RotationKind, UnixMillis};

use super::Finding;
use crate::reference_model::PUNCTUAL_ROTATION_MS;

/// A step of a key's automatic rotation.
#[derive(Clone, Copy)]
enum Step {
    Enabled {
        days: u64,
    },
    /// A rotation has started or completed. A key with replicas has an event for each.
    Rotated(MaterialId),
}

/// Checks the automatic rotations in the complete event histories of all Regions.
pub fn check<'h>(histories: impl IntoIterator<Item = impl IntoIterator<Item = &'h HistoryEntry>>) -> Vec<Finding> {
    let mut steps: BTreeMap<KeyRef, Vec<(Stamp, UnixMillis, Step)>> = BTreeMap::new();
    for history in histories {
        // The Regions' clocks differ, so the stamp of a key's family orders the steps of successive primaries.
        let mut stamps = BTreeMap::<KeyRef, Stamp>::new();
        for entry in history {
            for event in &entry.events {
                let (key, step) = match event {
                    Event::FamilyChanged { key, family, .. } => {
                        stamps.insert(*key, family.stamp);
                        continue;
                    }
                    Event::KeyRotationEnabled { key, period, .. } => {
                        (key, Step::Enabled { days: period.days().into() })
                    }
                    Event::KeyRotationStarted { key, material, kind: RotationKind::Automatic, .. }
                    | Event::KeyRotated { key, material, kind: RotationKind::Automatic, .. } => {
                        (key, Step::Rotated(material.id))
                    }
                    _ => continue,
                };
                steps.entry(*key).or_default().push((stamps.get(key).copied().unwrap_or_default(), entry.at, step));
            }
        }
    }

    let check_key = |(key, mut steps): (KeyRef, Vec<(Stamp, UnixMillis, Step)>)| {
        steps.sort_by_key(|(stamp, ..)| *stamp);
        let (at, earliest) = first_early_rotation(steps.into_iter().map(|(_, at, step)| (at, step)))?;
        let message = format!("key {} rotated automatically at {at}, but its period lasts until {earliest}", key.id);
        Some(Finding::new("rotations", message))
    };
    steps.into_iter().filter_map(check_key).collect()
}

/// Returns the time of a key's first rotation that came too early, and the earliest time for it.
fn first_early_rotation(steps: impl IntoIterator<Item = (UnixMillis, Step)>) -> Option<(UnixMillis, UnixMillis)> {
    let mut period_days = 0;
    let mut earliest: Option<UnixMillis> = None;
    let mut materials = BTreeSet::new();
    for (at, step) in steps {
        match step {
            // The same period keeps its date.
            Step::Enabled { days } => {
                earliest = match earliest {
                    Some(kept) if days == period_days => Some(kept.min(at.plus_days(days))),
                    _ => Some(at.plus_days(days)),
                };
                period_days = days;
            }
            Step::Rotated(material) if materials.insert(material) => {
                if let Some(earliest) = earliest.filter(|earliest| at < *earliest) {
                    return Some((at, earliest));
                }
                // A rotation that is only a little late keeps its schedule.
                earliest = Some(UnixMillis(at.plus_days(period_days).0.saturating_sub(PUNCTUAL_ROTATION_MS)));
            }
            Step::Rotated(_) => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches two rotations in one period that pass, and a late completion or a shorter period that counts as one.
    #[test]
    fn a_second_rotation_in_a_period_is_detected() {
        let rotated = |byte| Step::Rotated(MaterialId([byte; 32]));
        let early_day = |steps: &[(u64, Step)]| {
            let dated = steps.iter().map(|(day, step)| (UnixMillis(0).plus_days(*day), *step));
            first_early_rotation(dated).map(|(at, _)| at.0 / UnixMillis::DAY_MS)
        };
        let yearly = (0, Step::Enabled { days: 365 });

        assert_eq!(early_day(&[yearly, (364, rotated(1))]), Some(364));
        assert_eq!(early_day(&[yearly, (400, rotated(1)), (730, rotated(2))]), Some(730));
        assert_eq!(early_day(&[yearly, (365, rotated(1)), (700, rotated(1)), (730, rotated(2))]), None);
        assert_eq!(early_day(&[yearly, (365, rotated(1)), (370, Step::Enabled { days: 90 }), (460, rotated(2))]), None);
    }
}
