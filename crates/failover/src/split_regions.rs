//! Finds the users for which every request survives somewhere, but no single Region serves them all.
//!
//! For example, `role/orders` uses two keys. One has a replica only in eu-west-1, and the other only in ap-south-1. Each key
//! survives, but the application fails over to one Region, and lacks a key in either.
//!
//! While the keys and copies are checked, they record each user's [`Need`]s. [`examine`] then intersects their Regions. A
//! service or another account stands for many workloads, so only its needs of one key must share a Region.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_types::{Region, account_id_of};

use crate::findings::{Diagnosis, Fix, without_key};
use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::kind::Kind;
use crate::notes::SPLIT_REGIONS;
use crate::outage_check::OutageCheck;
use crate::report::{Cause, Example, Finding, Outage, Status};
use crate::site::{Actor, label};
use crate::text::{full_list, list};

/// Something that a user needs after a failover, with the Regions that offer it.
pub(crate) struct Need {
    /// Its name in a sentence, such as `Decrypt with alias/orders`.
    pub(crate) name: String,
    /// The key in the lost Region that gets the finding.
    pub(crate) key_arn: Option<String>,
    pub(crate) regions: BTreeSet<Region>,
}

/// A need, with the reasons why it may not count.
pub(crate) struct Entry {
    pub(crate) need: Need,
    /// The further Regions that may offer it.
    pub(crate) undecided: BTreeSet<Region>,
    /// The flag and the name with which the user accepts its key or alias.
    pub(crate) accepted_by: Option<(Flag, String)>,
    /// A request that has this need, in the lost Region.
    pub(crate) example: Option<Example>,
}

impl Entry {
    fn works_in(&self, region: &Region) -> bool {
        self.need.regions.contains(region)
    }

    fn may_work_in(&self, region: &Region) -> bool {
        self.works_in(region) || self.undecided.contains(region)
    }
}

/// The needs that must share a Region.
struct Workload {
    actor: Rc<Actor>,
    entries: Vec<Rc<Entry>>,
}

/// A principal's ID, with a key's ARN if the principal stands for many workloads.
type WorkloadId = (usize, Option<String>);

/// The needs of all users in one outage.
pub(crate) struct Needs {
    survivor_count: usize,
    workloads: RefCell<BTreeMap<WorkloadId, Workload>>,
}

impl Needs {
    pub(crate) fn new(survivor_count: usize) -> Self {
        Self { survivor_count, workloads: RefCell::default() }
    }

    /// Returns whether there are enough surviving Regions for a split.
    pub(crate) fn is_tracked(&self) -> bool {
        self.survivor_count > 1
    }

    /// Records a need of some users. One that no Region offers is ignored, because it has a finding of its own.
    pub(crate) fn add<'a>(&self, actors: impl Iterator<Item = &'a Rc<Actor>>, need: Need) {
        self.add_entry(actors, Entry { need, undecided: BTreeSet::new(), accepted_by: None, example: None });
    }

    /// Records a need that may be undecided or accepted.
    pub(crate) fn add_entry<'a>(&self, actors: impl Iterator<Item = &'a Rc<Actor>>, entry: Entry) {
        let region_count = entry.need.regions.len();
        if region_count == 0 || region_count >= self.survivor_count {
            return;
        }

        let entry = Rc::new(entry);
        let mut workloads = self.workloads.borrow_mut();
        for actor in actors {
            let is_shared = actor.is_service() || actor.stands_for_account();
            let id = (actor.id, if is_shared { entry.need.key_arn.clone() } else { None });
            let workload =
                workloads.entry(id).or_insert_with(|| Workload { actor: actor.clone(), entries: Vec::new() });
            workload.entries.push(entry.clone());
        }
    }
}

/// The users with the same conflict.
#[derive(Default)]
struct Split<'n> {
    principals: BTreeSet<&'n String>,
    keys: BTreeSet<&'n String>,
    /// One user's requests that no Region serves together.
    examples: Vec<Example>,
}

/// Adds a finding for the users whose needs share no Region.
pub(crate) fn examine(check: &OutageCheck<'_>, outage: &mut Outage, notes: &mut Footnotes) {
    let regions = Vec::from_iter(check.survivors.iter().map(|site| site.region()));
    let workloads = check.needs.workloads.borrow();

    let mut splits = BTreeMap::<(Status, String), Split<'_>>::new();
    for Workload { actor, entries } in workloads.values() {
        let entries = Vec::from_iter(entries.iter().map(|entry| &**entry));
        if conflict(&entries, &regions, Entry::works_in).is_none() {
            continue;
        }

        let (accepted, entries): (Vec<_>, Vec<_>) = entries.into_iter().partition(|it| it.accepted_by.is_some());
        let Some(likely) = conflict(&entries, &regions, Entry::works_in) else {
            for entry in accepted {
                let (flag, name) = entry.accepted_by.as_ref().expect("the entry is accepted");
                notes.accept(*flag, name);
                mark_accepted(outage, &entry.need.key_arn.iter().collect(), *flag);
            }
            continue;
        };
        let keys = entries.iter().copied().filter_map(|entry| entry.need.key_arn.as_ref());

        if check.selection.accepts_principal(&actor.name) {
            notes.accept(Flag::Principal, &actor.name);
            mark_accepted(outage, &keys.collect(), Flag::Principal);
            continue;
        }
        if check.selection.accepts_name(SPLIT_REGIONS) {
            notes.accept(Flag::Gap, SPLIT_REGIONS);
            mark_accepted(outage, &keys.collect(), Flag::Gap);
            continue;
        }

        // An unreachable Region may offer everything, and a principal that nobody has may need nothing.
        let is_real = check.placeholders.remark(&actor.name).is_none_or(|remark| !remark.is_doubt);
        let (status, Conflict { text, examples }) = match conflict(&entries, &regions, Entry::may_work_in) {
            Some(certain) if is_real && check.unreachable.is_empty() => (Status::Broken, certain),
            _ => (Status::Unchecked, likely),
        };
        let split = splits.entry((status, text)).or_default();
        if split.principals.is_empty() {
            let of_actor = |example: &Example| Example { principal: actor.name.clone(), ..example.clone() };
            split.examples = examples.into_iter().map(of_actor).collect();
        }
        split.principals.insert(&actor.name);
        split.keys.extend(keys);
    }

    for ((status, conflict), split) in splits {
        for key in outage.keys.iter_mut().filter(|key| split.keys.contains(&key.arn)) {
            key.findings.push(outage.findings.len());
        }
        outage.findings.push(finding(status, &conflict, &split));
    }
}

/// A few needs that rule out every Region between them.
struct Conflict<'n> {
    text: String,
    /// A request for each need. Empty unless all have one.
    examples: Vec<&'n Example>,
}

/// Returns a conflict among some needs, or `None` if one Region offers them all.
fn conflict<'n>(
    entries: &[&'n Entry],
    regions: &[&Region],
    works_in: impl Fn(&Entry, &Region) -> bool,
) -> Option<Conflict<'n>> {
    let mut remaining = regions.to_vec();
    let mut narrowing = Vec::new();
    for &entry in entries {
        let count_before = remaining.len();
        remaining.retain(|region| works_in(entry, region));
        if remaining.len() < count_before {
            narrowing.push(entry);
        }
    }
    if !remaining.is_empty() {
        return None;
    }

    let clauses = narrowing.iter().map(|entry| {
        let offering = regions.iter().filter(|region| works_in(entry, region));
        format!("{} works only in {}", entry.need.name, full_list(offering.map(|region| region.as_str())))
    });
    let examples: Option<Vec<_>> = narrowing.iter().copied().map(|entry| entry.example.as_ref()).collect();
    Some(Conflict { text: Vec::from_iter(clauses).join("; "), examples: examples.unwrap_or_default() })
}

/// Marks those of some keys as accepted that would be ok.
fn mark_accepted(outage: &mut Outage, arns: &BTreeSet<&String>, flag: Flag) {
    for key in outage.keys.iter_mut().filter(|key| key.status == Status::Ok && arns.contains(&key.arn)) {
        key.status = Status::Accepted;
        key.summary = format!("accepted with {}", flag.name());
    }
}

fn finding(status: Status, conflict: &str, split: &Split<'_>) -> Finding {
    let account = split.keys.first().and_then(|arn| account_id_of(arn));
    let principals = Vec::from_iter(split.principals.iter().map(|name| label(name, account)));
    let verb = if status == Status::Broken { "serves" } else { "is known to serve" };

    let diagnosis = Diagnosis {
        cause: Cause::SplitRegions,
        kind: Kind::Plain,
        region: None,
        place: None,
        problem: Some(format!("no single Region {verb} all uses of {}", list(&principals))),
        reason: format!("{conflict}."),
        fix: Fix::Text(format!(
            "Use --to REGION to see what one Region lacks. If the split is intended, use --accept-gap {SPLIT_REGIONS}."
        )),
    };
    Finding {
        status,
        keys: split.keys.iter().copied().cloned().collect(),
        principals,
        examples: split.examples.clone(),
        resource: Some(SPLIT_REGIONS.to_owned()),
        ..without_key(diagnosis, None).pop().expect("one diagnosis makes one finding")
    }
}
