//! Checks what happens to the data of one lost end: whether it has arrived elsewhere, and whether it can be used there.

use keyrum_types::GrantOperation;

use super::arrival::Arrival;
use super::candidates::Candidates;
use super::graph::{End, Holder};
use super::key_names::EndKey;
use super::problem::Problem;
use super::request::Stock;
use super::scene::Scene;
use super::services::{DataUse, Service, UseKind};
use super::tallies::Tallies;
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
        &self.scene.graph.ends[self.index]
    }

    /// Records the problems, and returns where each user can use the data.
    pub(super) fn run(&self, candidates: &mut Candidates, tallies: &mut Tallies<'_>) -> Vec<Reachable> {
        let (usable, has_unjudged_copy) = self.examine_arrivals(tallies);
        let uses = Service::of(self.end().row).map_or_default(|service| service.uses);

        let mut found = Found::default();
        if let Some(first) = usable.first()
            && !uses.is_empty()
        {
            match self.scene.end_problem(self.end()) {
                Some(problem) => tallies.add(*first, problem),
                None => {
                    for data_use in uses.iter().filter(|it| self.scene.selection.operations.has(it.operation)) {
                        for (lost, standbys) in self.pairings(data_use, &usable, tallies) {
                            let check = UseCheck { scene: self.scene, data_use, lost, standbys, has_unjudged_copy };
                            check.run(candidates, tallies, &mut found);
                        }
                    }
                    self.add_unknown_policies(&usable, tallies);
                    self.add_unseen_users(&usable, found.has_user, tallies);
                }
            }
        }

        let graph = self.scene.graph;
        for holder in self.holders.iter().filter(|holder| usable.contains(holder)) {
            let keys = [&self.end().key, &graph.ends[holder.end].key, graph.target_key(&graph.copies[holder.copy])];
            tallies.add_hiding_gaps(*holder, keys.into_iter());
        }
        found.reachable
    }

    /// Records why the data may not be at each holder. Returns the holders on which to try the uses, and whether
    /// another may have the data although that could not be judged.
    fn examine_arrivals(&self, tallies: &mut Tallies<'_>) -> (Vec<Holder>, bool) {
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

            tallies.tally(*holder);
            if obstacles.is_empty() {
                arrival.examine(tallies);
            } else if !obstacles.iter().any(Problem::breaks) {
                arrival.examine_source(tallies);
            }
            obstacles.into_iter().for_each(|problem| tallies.add(*holder, problem));
        }
        (usable, has_unjudged_copy)
    }

    /// Returns each stock of the lost end that a use concerns, with the ends that may serve it instead.
    fn pairings(
        &self,
        data_use: &DataUse,
        usable: &[Holder],
        tallies: &mut Tallies<'_>,
    ) -> Vec<(Stock<'a>, Vec<Standby<'a>>)> {
        let graph = self.scene.graph;
        let mut pairings: Vec<(bool, Stock<'a>, Vec<Standby<'a>>)> = Vec::new();
        for holder in usable {
            let own_copy = &graph.copies[holder.via];
            let is_received = own_copy.to == self.index;
            if data_use.kind == UseKind::Update && is_received {
                continue;
            }

            // A bucket keeps the objects that it has received under the key of their rule.
            let is_replica = is_received && data_use.kind == UseKind::Read && self.end().row == Row::Bucket;
            let lost = if is_replica {
                Stock::shared(self.end(), graph.target_key(own_copy), &graph.ends[own_copy.from])
            } else {
                Stock::own(self.end())
            };
            match self.scene.key_problem(lost.end, lost.key) {
                // Nobody can use the data before the outage either.
                Some(problem) if problem.breaks() => continue,
                Some(problem) => tallies.add(*holder, problem),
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
        let graph = self.scene.graph;
        let (end, copy) = (&graph.ends[holder.end], &graph.copies[holder.copy]);
        let replication = if copy.to == holder.end { copy.replication.as_ref() } else { None };
        Standby {
            holder,
            site: self.scene.site_of(end).expect("an end without a site is an obstacle"),
            stock: if replication.is_some() && data_use.kind == UseKind::Read {
                Stock::shared(end, graph.target_key(copy), &graph.ends[copy.from])
            } else {
                Stock::own(end)
            },
            rule: replication,
            is_original: graph.copies_of(holder.end).any(|(_, copy)| copy.from == holder.end),
        }
    }

    /// Records the unknown resource policies, which may give an end further users, or deny them the data.
    fn add_unknown_policies(&self, usable: &[Holder], tallies: &mut Tallies<'_>) {
        for holder in usable.iter().filter(|holder| holder.copy == holder.via) {
            for end in [self.end(), &self.scene.graph.ends[holder.end]] {
                if let Some(Shown::Unknown(cause)) = end.policy {
                    tallies.add(*holder, Problem::unknown(end, &format!("the policy of {}", end.name), cause));
                }
            }
        }
    }

    /// Records the gap of an original without a customer's key, if its copy has one and none of its users is loaded. A
    /// customer's key reports that gap itself.
    fn add_unseen_users(&self, usable: &[Holder], has_user: bool, tallies: &mut Tallies<'_>) {
        let (selection, graph) = (self.scene.selection, self.scene.graph);
        let is_narrowed = !selection.includes_all_principals() || !selection.operations.has(GrantOperation::Decrypt);
        if has_user || is_narrowed || self.end().key != EndKey::Managed {
            return;
        }

        for holder in usable {
            let copy = &graph.copies[holder.copy];
            if copy.from != self.index || graph.target_key(copy).loaded().is_none() || tallies.tally(*holder).is_broken
            {
                continue;
            }
            if let Some(gap) = self.scene.gaps.unknown_permission() {
                tallies.add_gap(*holder, gap);
            } else if selection.accepts_unseen_users() {
                tallies.notes.accept(Flag::Gap, UNSEEN_USERS);
                tallies.tally(*holder).accepted_by.insert(Flag::Gap);
            } else {
                let mut diagnosis = evidence::diagnosis();
                diagnosis.problem = Some(format!("none of the users of {} is loaded", self.end().name));
                diagnosis.reason =
                    "Its copy is under your own key, which its readers need a permission for.".to_owned();
                tallies.add_named(*holder, diagnosis, &Gap::new(UNSEEN_USERS, GapKind::Permissions, ""));
            }
        }
    }
}
