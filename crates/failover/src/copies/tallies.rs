//! Turns the problems of the copies into findings, after applying the gaps and the user's acceptances.
//!
//! | Problem | Accepted by |
//! |---|---|
//! | It breaks | `--accept-gap` with the copy's exact name, if the files show the surviving end |
//! | It is unchecked | `--accept-gap` with a pattern that matches that name, or with the policies behind a doubt; `--accept-principal` with a user |
//!
//! `--accept-key` accepts neither, because a copy is what makes a key without a replica sound.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_types::root_arn;
use keyrum_types::text::shell_quote;

use super::graph::Holder;
use super::key_names::{EndKey, KeyAt};
use super::problem::Problem;
use super::request::{Request, Verdict};
use super::scene::Scene;
use super::services;
use crate::findings::{Diagnosis, Findings, Fix, Remark, Subject};
use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::gaps::{self, Excuse, KeyUse};
use crate::notes::Gap;
use crate::operations::Operations;
use crate::policy_names::names_of;
use crate::principal_set::PrincipalSet;
use crate::report::Cause;
use crate::site::{Actor, list_principals};
use crate::text::{LISTED_MAX, Names};
use crate::unknown_values::Denied;

/// What has been recorded about one copy.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) findings: BTreeSet<usize>,
    pub(super) accepted_by: BTreeSet<Flag>,
    pub(super) is_deferred: bool,
    pub(super) is_broken: bool,
    pub(super) principals: PrincipalSet,
    /// The users, for the summary.
    pub(super) users: Names,
}

/// A request that is not known to succeed.
pub(super) struct Failure<'f> {
    pub(super) request: &'f Request<'f>,
    pub(super) verdict: &'f Verdict,
    /// The principals in the lost Region. The request is that of the first, or of its standby role.
    pub(super) principals: &'f [Rc<Actor>],
    /// What they cannot do, such as `read aws_s3_bucket.backup in eu-west-1`. `None` if they make the copy.
    pub(super) activity: Option<String>,
    pub(super) remark: Remark,
}

/// A finding whose principals are still being collected.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Draft {
    via: usize,
    copy: usize,
    activity: String,
    diagnosis: Diagnosis,
    remark: Remark,
}

/// The results for the copies of one lost end.
pub(super) struct Tallies<'r> {
    scene: &'r Scene<'r>,
    findings: &'r mut Findings,
    pub(super) notes: &'r mut Footnotes,
    /// The ARNs of the end's keys that the report lists.
    keys: &'r [String],
    /// By the index of the copy.
    by_copy: BTreeMap<usize, Tally>,
    drafts: BTreeMap<Draft, (BTreeMap<usize, Rc<Actor>>, Operations)>,
}

impl<'r> Tallies<'r> {
    pub(super) fn new(
        scene: &'r Scene<'r>,
        findings: &'r mut Findings,
        notes: &'r mut Footnotes,
        keys: &'r [String],
    ) -> Self {
        Self { scene, findings, notes, keys, by_copy: BTreeMap::new(), drafts: BTreeMap::new() }
    }

    pub(super) fn tally(&mut self, holder: Holder) -> &mut Tally {
        self.by_copy.entry(holder.via).or_default()
    }

    /// Records that some principals can use the data at a holder.
    pub(super) fn add_users(&mut self, holder: Holder, users: &[Rc<Actor>]) {
        let account = self.scene.graph.ends[holder.end].account;
        let tally = self.tally(holder);
        for user in users {
            if !tally.principals.insert(user.id) {
                continue;
            }
            if tally.users.first.len() < LISTED_MAX {
                tally.users.first.push(user.label(account));
                tally.users.first.sort_unstable();
            } else {
                tally.users.unlisted += 1;
            }
        }
    }

    /// Records a problem that concerns no particular principal.
    pub(super) fn add(&mut self, holder: Holder, problem: Problem) {
        self.settle(holder, problem, None);
    }

    /// Records a problem that makes a request fail.
    pub(super) fn add_failure(&mut self, holder: Holder, problem: Problem, failure: &Failure<'_>) {
        let tally = self.tally(holder);
        failure.principals.iter().for_each(|principal| _ = tally.principals.insert(principal.id));
        self.settle(holder, problem, Some(failure));
    }

    fn settle(&mut self, holder: Holder, problem: Problem, failure: Option<&Failure<'_>>) {
        let mut remark = failure.map_or_default(|failure| failure.remark.clone());
        if self.leave_to_gap(holder, &problem, failure, &mut remark) {
            return;
        }
        let breaks = problem.breaks() && !remark.is_doubt;
        if self.accept(holder, &problem, failure, breaks) {
            return;
        }

        let name = &self.scene.graph.copies[holder.copy].name;
        if problem.is_known_after_apply && self.scene.selection.defers_unknown {
            self.notes.deferred.insert(name.clone());
            self.tally(holder).is_deferred = true;
            return;
        }

        let mut diagnosis = problem.diagnosis;
        if let Fix::Text(fix) = &mut diagnosis.fix
            && !breaks
            && !problem.is_known_after_apply
            && diagnosis.cause != Cause::Unreachable
        {
            let start = if fix.is_empty() { "Confirm" } else { " Or confirm" };
            *fix += &format!("{start} that the copy works, and use --accept-gap {}.", shell_quote(name));
        }
        self.tally(holder).is_broken |= breaks;

        let activity = failure.and_then(|failure| failure.activity.clone()).unwrap_or_else(|| self.copying(holder));
        let draft = Draft { via: holder.via, copy: holder.copy, activity, diagnosis, remark };
        let (principals, operations) = self.drafts.entry(draft).or_default();
        if let Some(Failure { request, principals: own, .. }) = failure {
            principals.extend([&request.actor].into_iter().chain(&own[1..]).map(|actor| (actor.id, actor.clone())));
            *operations |= Operations::only(request.operation);
        }
    }

    /// Returns what a copy does, as the end of a sentence.
    fn copying(&self, holder: Holder) -> String {
        let graph = self.scene.graph;
        let copy = &graph.copies[holder.copy];
        let (from, to) = (&graph.ends[copy.from], &graph.ends[copy.to]);
        format!("copy {} to {}", from.name, to.region.as_ref().map_or(to.name.as_str(), |region| region.as_str()))
    }

    /// Returns whether a gap of the loader takes the place of a problem, and records that gap. One that only may remove
    /// the problem adds to its remark.
    fn leave_to_gap(
        &mut self,
        holder: Holder,
        problem: &Problem,
        failure: Option<&Failure<'_>>,
        remark: &mut Remark,
    ) -> bool {
        let scene = self.scene;
        let diagnosis = &problem.diagnosis;
        let Some(key) = &problem.key else {
            // A plan's unknown policy may give a principal the data action that it lacks.
            let mut actors = failure.iter().flat_map(|failure| [&failure.request.actor, &failure.principals[0]]);
            if !problem.breaks()
                && let Some(gap) = actors.find_map(|actor| scene.gaps.unknown_permission_of(actor, scene.selection))
            {
                self.add_gap(holder, gap);
                return true;
            }
            return false;
        };

        let gaps = scene.gaps.of_copy(key.key.id, &key.region, scene.lost.region(), scene.selection);
        let denied = failure.and_then(|Failure { request, verdict, principals, .. }| {
            let probe = if let Verdict::Denied(probe) = verdict { Some(probe) } else { None };
            let operations = Operations::only(request.operation);
            Some(Denied { actor: &principals[0], side: request.side.as_ref()?, operations, probe })
        });
        if let Some(gap) = gaps.unknown_value_behind(scene.placeholders, diagnosis, denied.as_ref()) {
            self.add_gap(holder, gap);
            return true;
        }

        let root = scene.lost.actor(&root_arn(key.region.partition(), key.key.account), key.key.account);
        let actor = failure.map_or(&root, |failure| &failure.request.actor);
        match gaps.excuse(diagnosis.cause, actor) {
            Some(Excuse::Accepted) if problem.breaks() => {
                let name = &scene.graph.copies[holder.copy].name;
                for gap in gaps.excusing(diagnosis.cause, actor) {
                    self.notes.excuse(gap, format!("the copy {name} fails"));
                }
                self.tally(holder).accepted_by.insert(Flag::Gap);
                return true;
            }
            Some(Excuse::Doubt(gap)) if problem.breaks() => remark.append(&gaps::remark(gap)),
            _ => {}
        }
        false
    }

    /// Returns whether the user accepts a problem, and records that.
    fn accept(&mut self, holder: Holder, problem: &Problem, failure: Option<&Failure<'_>>, breaks: bool) -> bool {
        let (selection, graph) = (self.scene.selection, self.scene.graph);
        let name = &graph.copies[holder.copy].name;
        let policy_name =
            |place| names_of(self.scene.lost.state, place).into_iter().find(|it| selection.accepts_name(it));
        let users = failure.filter(|failure| failure.activity.is_some()).map_or_default(|failure| failure.principals);

        // That name accepts a destination that no file shows, which must not hide a break at the source.
        let target = &graph.ends[holder.end];
        if breaks && (target.missing.is_some() || target.region.is_none()) {
            return false;
        }

        let (flag, names) = if selection.accepts_consumer(name, breaks) {
            (Flag::Gap, vec![name.clone()])
        } else if breaks {
            return false;
        } else if users.first().is_some_and(|user| selection.accepts_principal(&user.name)) {
            (Flag::Principal, users.iter().map(|user| user.name.clone()).collect())
        } else {
            (Flag::Gap, problem.policies.iter().map(policy_name).collect::<Option<_>>().unwrap_or_default())
        };

        for name in &names {
            self.notes.accept(flag, name);
            self.tally(holder).accepted_by.insert(flag);
        }
        !names.is_empty()
    }

    /// Records that a copy's verdict depends on a gap of the loader.
    pub(super) fn add_gap(&mut self, holder: Holder, gap: &Gap) {
        let selection = self.scene.selection;
        if selection.accepts_gap(gap) {
            self.tally(holder).accepted_by.insert(Flag::Gap);
        } else if selection.defers(gap) {
            self.tally(holder).is_deferred = true;
        } else {
            self.add_named(holder, gaps::diagnosis(gap), gap);
        }
    }

    /// Records a finding that keys may share, and whose name is that of `gap`.
    pub(super) fn add_named(&mut self, holder: Holder, diagnosis: Diagnosis, gap: &Gap) {
        let subject = Subject { name: &gap.name, source: gap.source.as_ref(), keys: self.keys, ..Subject::default() };
        let index = self.findings.add_about(diagnosis, Remark::default(), &subject);
        self.tally(holder).findings.insert(index);
    }

    /// Records the gaps that may hide a failure under some keys, unless the copy breaks anyway.
    pub(super) fn add_hiding_gaps<'k>(&mut self, holder: Holder, keys: impl Iterator<Item = &'k EndKey>) {
        if self.tally(holder).is_broken {
            return;
        }

        let scene = self.scene;
        let name = &scene.graph.copies[holder.copy].name;
        let keys: BTreeSet<&KeyAt> = keys.filter_map(EndKey::loaded).collect();
        for regional in keys.into_iter().filter_map(|key| scene.keys.get(key)) {
            for gap in scene.gaps.of_key(regional, &[], scene.to, scene.selection).hiding_failures(KeyUse::Known) {
                if scene.selection.accepts_name(name) {
                    self.notes.accept(Flag::Gap, name);
                    self.tally(holder).accepted_by.insert(Flag::Gap);
                } else {
                    self.add_gap(holder, gap);
                }
            }
        }
    }

    /// Words the findings, and returns the tally of each copy by its index.
    pub(super) fn finish(mut self) -> BTreeMap<usize, Tally> {
        let graph = self.scene.graph;
        for (Draft { via, copy, activity, mut diagnosis, remark }, (principals, operations)) in self.drafts {
            let copy = &graph.copies[copy];
            let from = &graph.ends[copy.from];
            let principals = Vec::from_iter(principals.into_values());

            let who = list_principals(&principals, from.account);
            let who = if principals.is_empty() { services::title(copy.row) } else { &who };
            let verb = if diagnosis.cause.breaks() && !remark.is_doubt { "cannot" } else { "may be unable to" };
            diagnosis.problem = Some(format!("{who} {verb} {activity}"));

            let subject = Subject {
                name: &copy.name,
                source: copy.source.as_ref(),
                keys: self.keys,
                account: Some(from.account),
                principals: &principals,
                operations,
            };
            let index = self.findings.add_about(diagnosis, remark, &subject);
            self.by_copy.entry(via).or_default().findings.insert(index);
        }
        self.by_copy
    }
}
