//! Waiting periods across Regions: a primary that waits for its replicas begins its own wait no sooner than
//! the last of them ended, by either Region's clock. Else a key could be gone while something that it
//! encrypted was still in use a moment ago.

use std::collections::BTreeMap;

use keyrum_consensus::HistoryEntry;
use keyrum_state::{Event, FamilyChange, KeyRef, Stamp};
use keyrum_types::{Region, UnixMillis};

use super::Finding;

const CHECK: &str = "waits";

/// A primary was told that its replica in a Region ended, and what its own deletion waits for since.
struct ReplicaEnded {
    stamp: Stamp,
    /// When the primary is to be deleted, and after how many days.
    due: Option<(UnixMillis, u8)>,
}

/// Compares when replicas ended with the waits that their primaries began then. Needs whole histories.
pub fn are_whole<'h, H>(histories: BTreeMap<Region, H>) -> Vec<Finding>
where
    H: IntoIterator<Item = &'h HistoryEntry>,
{
    let mut ended: BTreeMap<(Region, KeyRef), Vec<UnixMillis>> = BTreeMap::new();
    let mut told: BTreeMap<(Region, KeyRef), Vec<ReplicaEnded>> = BTreeMap::new();
    for (own, history) in histories {
        for entry in history {
            for event in &entry.events {
                match event {
                    Event::KeyDeleted { key, .. } => {
                        let ends = ended.entry((own.clone(), *key)).or_default();
                        ends.push(entry.at);
                    }
                    Event::FamilyChanged {
                        key,
                        change: FamilyChange::ReplicaGone { region },
                        family,
                        ..
                    } => {
                        let due = entry.events.iter().find_map(|event| match event {
                            Event::KeyDeletionScheduled {
                                key: of,
                                due,
                                wait_days,
                            } if of == key => Some((*due, *wait_days)),
                            _ => None,
                        });
                        let stamp = family.stamp;
                        let news = told.entry((region.clone(), *key)).or_default();
                        news.push(ReplicaEnded { stamp, due });
                    }
                    _ => {}
                }
            }
        }
    }
    let mut findings = Vec::new();
    for ((region, key), mut news) in told {
        // Each end is told once, whoever leads the family then.
        news.sort_by_key(|told| told.stamp);
        let ends = ended.remove(&(region.clone(), key)).unwrap_or_default();
        for (ReplicaEnded { due, .. }, end) in news.into_iter().zip(ends) {
            let Some((due, days)) = due else { continue };
            if due < end.plus_days(days.into()) {
                let what = format_args!(
                    "primary key {}: its replica in {region} was deleted at {end}, but the \
                     primary's deletion is scheduled for {due}, before the waiting period of \
                     {days} days has passed",
                    key.id
                );
                findings.push(Finding::new(CHECK, what));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use keyrum_state::{Family, Transit};
    use keyrum_types::{KeyId, KeyState};

    use super::*;

    fn entry(at: u64, events: Vec<Event>) -> HistoryEntry {
        HistoryEntry {
            index: 0,
            at: UnixMillis(at),
            caller: None,
            command: String::new(),
            events,
            origin: None,
        }
    }

    /// Catches a check that would not see a wait which began by a clock that is behind.
    #[test]
    fn a_wait_that_begins_too_early_is_found() {
        let [own, other] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let key = KeyRef {
            account: "000000000000".parse().unwrap(),
            id: KeyId::multi_region([1; 16]),
        };
        let end = UnixMillis(5).plus_days(8);
        let gone = entry(
            end.0,
            vec![Event::KeyDeleted {
                key,
                aliases: vec![],
            }],
        );
        let stamp = Stamp::default();
        let family = Family {
            stamp,
            primary: own.clone(),
            roster: Default::default(),
            incarnation: stamp,
            transit: Transit::Settled,
            refused: None,
            wait_days: None,
        };
        let found = |due: UnixMillis| {
            let heard = vec![
                Event::FamilyChanged {
                    key,
                    change: FamilyChange::ReplicaGone {
                        region: other.clone(),
                    },
                    family: family.clone(),
                    state: KeyState::PendingReplicaDeletion,
                    materials: vec![],
                    rotation: None,
                    sent: vec![],
                },
                Event::KeyDeletionScheduled {
                    key,
                    due,
                    wait_days: 7,
                },
            ];
            let histories = [
                (own.clone(), vec![entry(5, heard)]),
                (other.clone(), vec![gone.clone()]),
            ];
            are_whole(histories.iter().map(|(of, it)| (of.clone(), it)).collect()).len()
        };
        assert_eq!(found(end.plus_days(7)), 0);
        assert_eq!(found(UnixMillis(5).plus_days(7)), 1);
    }
}
