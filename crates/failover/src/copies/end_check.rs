//! Checks what happens to the data of one lost end: whether it has arrived elsewhere, and whether it can be used there.

use keyrum_types::GrantOperation;

use super::arrival::Arrival;
use super::candidates::Candidates;
use super::inventory::{End, Holder};
use super::key_names::EndKey;
use super::problem::Problem;
use super::record::Record;
use super::request::Stock;
use super::scene::Scene;
use super::services::{DataUse, Service, UseKind};
use super::uses::{Found, Reachable, Standby, UseCheck};
use crate::consumer::{Row, Shown};
use crate::flag::Flag;
use crate::key_check::evidence;
use crate::notes::{Gap, GapKind, UNSEEN_USERS};

/// The check of one lost end that has copies.
pub(super) struct EndCheck<'a> {
    pub(super) scene: &'a Scene<'a>,
    /// The index of the end.
    pub(super) index: usize,
    pub(super) holders: &'a [Holder],
}

impl<'a> EndCheck<'a> {
    fn end(&self) -> &'a End {
        &self.scene.inventory.ends[self.index]
    }

    /// Records the problems, and returns where each user can use the data.
    pub(super) fn run(&self, candidates: &mut Candidates, record: &mut Record<'_>) -> Vec<Reachable> {
        let (usable, has_unjudged_copy) = self.examine_arrivals(record);
        let uses = Service::of(self.end().row).map_or_default(|service| service.uses);

        let mut found = Found::default();
        if let Some(first) = usable.first()
            && !uses.is_empty()
        {
            match self.scene.end_problem(self.end()) {
                Some(problem) => record.add(*first, problem),
                None => {
                    for data_use in uses.iter().filter(|it| self.scene.selection.operations.has(it.operation)) {
                        for (lost, standbys) in self.pairings(data_use, &usable, record) {
                            let check = UseCheck { scene: self.scene, data_use, lost, standbys, has_unjudged_copy };
                            check.run(candidates, record, &mut found);
                        }
                    }
                    self.add_unknown_policies(&usable, record);
                    self.add_unseen_users(&usable, found.has_user, record);
                }
            }
        }

        let inventory = self.scene.inventory;
        for holder in self.holders.iter().filter(|holder| usable.contains(holder)) {
            let keys = [
                &self.end().key,
                &inventory.ends[holder.end].key,
                inventory.target_key(&inventory.copies[holder.copy]),
            ];
            record.add_hiding_gaps(*holder, keys.into_iter());
        }
        found.reachable
    }

    /// Records why the data may not be at each holder. Returns the holders on which to try the uses, and whether
    /// another may have the data although that could not be judged.
    fn examine_arrivals(&self, record: &mut Record<'_>) -> (Vec<Holder>, bool) {
        // The loss of their common original reports the problems of the other copies, unless only they may take over.
        let has_neighbor = self.holders.iter().any(|holder| holder.copy == holder.via);

        let mut usable = Vec::new();
        let mut has_unjudged_copy = false;
        for holder in self.holders {
            let arrival = Arrival::new(self.scene, *holder);
            let obstacles = arrival.obstacles();
            if obstacles.is_empty() {
                usable.push(*holder);
            }
            has_unjudged_copy |= !obstacles.is_empty() && !obstacles.iter().any(Problem::breaks);
            if holder.copy != holder.via && has_neighbor {
                continue;
            }

            record.tally(*holder);
            if obstacles.is_empty() {
                arrival.examine(record);
            } else if !obstacles.iter().any(Problem::breaks) {
                arrival.examine_source(record);
            }
            obstacles.into_iter().for_each(|problem| record.add(*holder, problem));
        }
        (usable, has_unjudged_copy)
    }

    /// Returns each stock of the lost end that a use concerns, with the ends that may serve it instead.
    fn pairings(
        &self,
        data_use: &DataUse,
        usable: &[Holder],
        record: &mut Record<'_>,
    ) -> Vec<(Stock<'a>, Vec<Standby<'a>>)> {
        let inventory = self.scene.inventory;
        let mut pairings: Vec<(bool, Stock<'a>, Vec<Standby<'a>>)> = Vec::new();
        for holder in usable {
            let own_copy = &inventory.copies[holder.via];
            let is_received = own_copy.to == self.index;
            if data_use.kind == UseKind::Update && is_received {
                continue;
            }

            // A bucket keeps the objects that it has received under the key of their rule.
            let is_replica = is_received && data_use.kind == UseKind::Read && self.end().row == Row::Bucket;
            let lost = if is_replica {
                Stock::shared(self.end(), inventory.target_key(own_copy), &inventory.ends[own_copy.from])
            } else {
                Stock::own(self.end())
            };
            match self.scene.key_problem(lost.end, lost.key) {
                // Nobody can use the data before the outage either.
                Some(problem) if problem.breaks() => continue,
                Some(problem) => record.add(*holder, problem),
                None => {
                    let standby = self.standby(*holder, data_use);
                    // Each replica of a secret must be updated, whereas one copy is enough for any other use.
                    let same = pairings.iter_mut().find(|(was_replica, other, _)| {
                        data_use.kind != UseKind::Update
                            && (*was_replica, other.key, other.bucket_keys) == (is_replica, lost.key, lost.bucket_keys)
                    });
                    match same {
                        Some((_, _, standbys)) => standbys.push(standby),
                        None => pairings.push((is_replica, lost, vec![standby])),
                    }
                }
            }
        }

        // Without any key, a use is no matter of KMS.
        pairings.retain(|(_, lost, standbys)| {
            standbys.iter().map(|standby| standby.stock.key).chain([lost.key]).any(|key| *key != EndKey::None)
        });
        pairings.into_iter().map(|(_, lost, standbys)| (lost, standbys)).collect()
    }

    fn standby(&self, holder: Holder, data_use: &DataUse) -> Standby<'a> {
        let inventory = self.scene.inventory;
        let (end, copy) = (&inventory.ends[holder.end], &inventory.copies[holder.copy]);
        let replication = copy.replication.as_ref().filter(|_| copy.to == holder.end);
        Standby {
            holder,
            site: self.scene.site_of(end).expect("an end without a site is an obstacle"),
            stock: match replication.filter(|_| data_use.kind == UseKind::Read) {
                Some(_) => Stock::shared(end, inventory.target_key(copy), &inventory.ends[copy.from]),
                None => Stock::own(end),
            },
            rule: replication,
            is_original: inventory.copies_of(holder.end).any(|(_, copy)| copy.from == holder.end),
        }
    }

    /// Records the unknown resource policies, which may give an end further users, or deny them the data.
    fn add_unknown_policies(&self, usable: &[Holder], record: &mut Record<'_>) {
        for holder in usable.iter().filter(|holder| holder.copy == holder.via) {
            for end in [self.end(), &self.scene.inventory.ends[holder.end]] {
                if let Some(Shown::Unknown(cause)) = end.policy {
                    record.add(*holder, Problem::unknown(end, &format!("the policy of {}", end.name), cause));
                }
            }
        }
    }

    /// Records the gap of an original without a customer's key, if its copy has one and none of its users is loaded. A
    /// customer's key reports that gap itself.
    fn add_unseen_users(&self, usable: &[Holder], has_user: bool, record: &mut Record<'_>) {
        let (selection, inventory) = (self.scene.selection, self.scene.inventory);
        let is_narrowed = !selection.includes_all_principals() || !selection.operations.has(GrantOperation::Decrypt);
        if has_user || is_narrowed || self.end().key != EndKey::Managed {
            return;
        }

        for holder in usable {
            let copy = &inventory.copies[holder.copy];
            if copy.from != self.index
                || inventory.target_key(copy).loaded().is_none()
                || record.tally(*holder).is_broken
            {
                continue;
            }
            if let Some(gap) = self.scene.gaps.unknown_permission() {
                record.add_gap(*holder, gap);
            } else if selection.accepts_unseen_users() {
                record.notes.accept(Flag::Gap, UNSEEN_USERS);
                record.tally(*holder).accepted_by.insert(Flag::Gap);
            } else {
                let mut diagnosis = evidence::diagnosis();
                diagnosis.problem = Some(format!("none of the users of {} is loaded", self.end().name));
                diagnosis.reason =
                    "Its copy is under your own key, which its readers need a permission for.".to_owned();
                record.add_named(*holder, diagnosis, &Gap::new(UNSEEN_USERS, GapKind::Permissions, ""));
            }
        }
    }
}
