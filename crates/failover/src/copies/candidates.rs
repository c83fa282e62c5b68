//! Chooses the principals to try on an end, so that the check does not take one step per copy and role.
//!
//! | Principals | How they are found | Tried |
//! |---|---|---|
//! | Those whose policies name the end, or that its policy names | By the end's name, in the [`Audience`](super::audience::Audience) | Alone |
//! | Those whose data actions cover any resource | Once for all ends with the same keys | One for each group with the same data actions and the same cohort |
//! | Those that may use the key, but have no data action | Likewise | One for each cohort, until the end turns out not to matter |

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_types::{AccountId, GrantOperation, Region};

use super::audience::{Reach, actions_of, known_policy};
use super::key_names::EndKey;
use super::request::Stock;
use super::scene::Scene;
use crate::cohorts::Representative;
use crate::consumer::Row;
use crate::operations::Operations;
use crate::site::Actor;

/// Principals whose requests are decided alike. The first stands for all.
type Group = Vec<Rc<Actor>>;

/// The principals that do not depend on the name of an end.
#[derive(Default)]
struct Groups {
    general: Vec<Group>,
    silent: Vec<Group>,
}

/// What decides a request, apart from the principal and the name of the end: the operation, and the place of each
/// stock.
type Situation = (Row, GrantOperation, Vec<(Option<Region>, AccountId, EndKey, bool)>);

/// The groups of each situation.
#[derive(Default)]
pub(super) struct Candidates(BTreeMap<Situation, Groups>);

/// What trying a principal has shown.
#[derive(PartialEq, Eq)]
pub(super) enum Tried {
    /// It has no problem, and would have none at another end with the same keys.
    Settled,
    OnlyForThisEnd,
}

impl Candidates {
    /// Passes each group of principals that may use the first of some stocks to `try_group`. Each stock comes with
    /// whether it is an original, which decides who may take over there.
    pub(super) fn try_each(
        &mut self,
        scene: &Scene<'_>,
        stocks: &[(&Stock<'_>, bool)],
        operation: GrantOperation,
        mut try_group: impl FnMut(&[Rc<Actor>]) -> Tried,
    ) {
        let lost = stocks[0].0.end;
        let actions = actions_of(lost.row);

        // The policies of the surviving ends can tell the members of a group apart, too.
        let mut alone = scene.audience.naming(scene.lost, lost);
        let surviving = stocks[1..].iter().filter(|(stock, _)| stock.end.policy.is_some());
        let named_there = surviving.flat_map(|(stock, _)| scene.audience.naming(scene.lost, stock.end));
        let is_grouped = |actor: &Actor| scene.audience.reach(actor, actions) != Reach::Named;
        alone.extend(named_there.filter(|(_, actor)| is_grouped(actor) && scene.cohorts.has(&actor.name)));
        for actor in alone.values() {
            try_group(std::slice::from_ref(actor));
        }

        let tried = BTreeSet::from_iter(alone.values().filter(|actor| is_grouped(actor)).map(|actor| actor.id));
        let tests_callers = stocks.iter().filter_map(|(stock, _)| known_policy(stock.end)).any(|it| it.tests_callers);
        let mut try_others = |group: &Group, splits: bool| {
            if tried.is_empty() && !splits {
                return try_group(group);
            }
            let others = Vec::from_iter(group.iter().filter(|actor| !tried.contains(&actor.id)).cloned());
            others.chunks(if splits { 1 } else { group.len() }).for_each(|members| _ = try_group(members));
            Tried::OnlyForThisEnd
        };

        let places = stocks
            .iter()
            .map(|(it, is_original)| (it.end.region.clone(), it.end.account, it.key.clone(), *is_original));
        let situation = (lost.row, operation, places.collect());
        let groups = self.0.entry(situation).or_insert_with(|| groups(scene, stocks, operation));
        groups.general.iter().for_each(|group| _ = try_others(group, tests_callers));
        groups.silent.retain(|group| try_others(group, false) != Tried::Settled);
    }
}

fn groups(scene: &Scene<'_>, stocks: &[(&Stock<'_>, bool)], operation: GrantOperation) -> Groups {
    let actions = actions_of(stocks[0].0.end.row);
    let keys = Vec::from_iter(stocks.iter().filter_map(|(stock, _)| scene.regional(stock.key)));
    let lost_key = scene.regional(stocks[0].0.key);

    // Without a customer's key, only a data action shows that a principal uses the end.
    let mut groups = Groups::default();
    let representatives = match lost_key {
        Some(key) => {
            let undeclared = key.principals(|rule| !rule.is_deny).into_iter().filter(|name| !scene.cohorts.has(name));
            groups.silent.extend(undeclared.map(|name| vec![scene.lost.actor(&name, key.key.account)]));
            scene.cohorts.representatives(&keys, Operations::only(operation), scene.calls)
        }
        None if scene.audience.has_general_reach(actions) => scene.cohorts.everyone(&keys),
        None => Vec::new(),
    };

    for Representative { actor, peers } in representatives {
        let mut by_reach = BTreeMap::<_, Group>::new();
        for member in [actor].into_iter().chain(peers) {
            by_reach.entry(scene.audience.reach(&member, actions)).or_default().push(member);
        }
        for (reach, group) in by_reach {
            match reach {
                Reach::General(_) => groups.general.push(group),
                Reach::Silent if lost_key.is_some() => groups.silent.push(group),
                Reach::Silent | Reach::Named => {}
            }
        }
    }
    groups
}
