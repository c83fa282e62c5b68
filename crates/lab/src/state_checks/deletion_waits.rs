//! The `waits` check of deletion waiting periods across Regions.
//!
//! A primary key in the state `PendingReplicaDeletion` starts its own waiting period when it learns that its last replica
//! was deleted, and not before that deletion by the other Region's clock. Otherwise the key could be deleted shortly
//! after data that it encrypted was still in use, or before its owner could cancel the deletion.

use std::collections::BTreeMap;

use keyrum_consensus::HistoryEntry;
use keyrum_state::{Event, FamilyChange, KeyRef, Stamp};
use keyrum_types::{Region, UnixMillis};

use super::Finding;

const CHECK: &str = "waits";

/// The notification to a primary key that one of its replicas was deleted.
struct ReplicaDeletionNotice {
    /// The resulting version of the family definition that the primary shares with its replicas.
    stamp: Stamp,
    /// When the notification arrived, by the clock of the primary's Region.
    at: UnixMillis,
    /// The primary's deletion time and waiting period in days, if the notification scheduled its deletion.
    due: Option<(UnixMillis, u8)>,
}

/// Checks that each primary's deletion is due one waiting period after its last replica's deletion and its notice.
/// Requires each Region's complete event history.
pub fn check<'h, H>(histories: BTreeMap<Region, H>) -> Vec<Finding>
where
    H: IntoIterator<Item = &'h HistoryEntry>,
{
    // Collect each key's deletions, and the notices of them that its primary received. A Region can delete the same key
    // several times, if the key is replicated there again. Both maps are indexed by the Region of the deleted key, and
    // by the key.
    let mut deletions: BTreeMap<(Region, KeyRef), Vec<UnixMillis>> = BTreeMap::new();
    let mut notices: BTreeMap<(Region, KeyRef), Vec<ReplicaDeletionNotice>> = BTreeMap::new();
    for (own_region, history) in histories {
        for entry in history {
            for event in &entry.events {
                match event {
                    Event::KeyDeleted { key, .. } => {
                        let deletion_times = deletions.entry((own_region.clone(), *key)).or_default();
                        deletion_times.push(entry.at);
                    }
                    Event::FamilyChanged { key, change: FamilyChange::ReplicaDeleted { region }, family, .. } => {
                        let due = entry.events.iter().find_map(|event| match event {
                            Event::KeyDeletionScheduled { key: scheduled_key, due, wait_days }
                                if scheduled_key == key =>
                            {
                                Some((*due, *wait_days))
                            }
                            _ => None,
                        });
                        let stamp = family.stamp;
                        let key_notices = notices.entry((region.clone(), *key)).or_default();
                        key_notices.push(ReplicaDeletionNotice { stamp, at: entry.at, due });
                    }
                    _ => {}
                }
            }
        }
    }

    // Pair each notice with the deletion that it reports, and check the waiting period.
    let mut findings = Vec::new();
    for ((region, key), mut key_notices) in notices {
        // Each deletion is reported once, to the Region that has the primary at that time. The stamps order these
        // notifications across Regions.
        key_notices.sort_by_key(|notice| notice.stamp);
        let deletion_times = deletions.remove(&(region.clone(), key)).unwrap_or_default();
        for (ReplicaDeletionNotice { at, due, .. }, deleted_at) in key_notices.into_iter().zip(deletion_times) {
            let Some((due, days)) = due else { continue };
            let expected = at.max(deleted_at).plus_days(days.into());
            if due != expected {
                let message = format_args!(
                    "primary key {}: its replica in {region} was deleted at {deleted_at}, and it learned of that at \
                     {at}, so its waiting period of {days} days ends at {expected}, but its deletion is due at {due}",
                    key.id
                );
                findings.push(Finding::new(CHECK, message));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use keyrum_state::{Family, Transition};
    use keyrum_types::{KeyId, KeyState};

    use super::*;

    fn entry(at: u64, events: Vec<Event>) -> HistoryEntry {
        HistoryEntry { index: 0, at: UnixMillis(at), caller: None, command: String::new(), events, origin: None }
    }

    /// Catches a check that overlooks a waiting period that started too late, or too early by a clock that is behind.
    #[test]
    fn a_waiting_period_with_a_wrong_start_is_detected() {
        let [primary_region, replica_region] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let key = KeyRef { account: "000000000000".parse().unwrap(), id: KeyId::multi_region([1; 16]) };
        // The primary's clock is 8 days behind the replica's.
        let primary_now = UnixMillis(5);
        let deleted_at = primary_now.plus_days(8);
        let deletion = entry(deleted_at.0, vec![Event::KeyDeleted { key, aliases: vec![] }]);
        let stamp = Stamp::default();
        let family = Family {
            stamp,
            primary: primary_region.clone(),
            roster: Default::default(),
            incarnation: stamp,
            transition: Transition::Settled,
            rejected_move: None,
            wait_days: None,
        };
        let finding_count = |due: UnixMillis| {
            let notification = vec![
                Event::FamilyChanged {
                    key,
                    change: FamilyChange::ReplicaDeleted { region: replica_region.clone() },
                    family: family.clone(),
                    state: KeyState::PendingReplicaDeletion,
                    materials: vec![],
                    rotation: None,
                    sent: vec![],
                },
                Event::KeyDeletionScheduled { key, due, wait_days: 7 },
            ];
            let histories = [
                (primary_region.clone(), vec![entry(primary_now.0, notification)]),
                (replica_region.clone(), vec![deletion.clone()]),
            ];
            check(histories.iter().map(|(region, history)| (region.clone(), history)).collect()).len()
        };
        assert_eq!(finding_count(deleted_at.plus_days(7)), 0);
        assert_eq!(finding_count(primary_now.plus_days(7)), 1);
        assert_eq!(finding_count(deleted_at.plus_days(8)), 1);
    }
}
