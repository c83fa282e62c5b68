//! Decides whether the users of a lost end can use the data at an end that survives.
//!
//! A principal is tried if its request to KMS succeeds at the lost end. It must then succeed at one surviving end,
//! itself or through its standby role. Other copies may be archives. The principal's data action at the lost end
//! decides what a failure means:
//!
//! | Data action | A denial by KMS | No surviving end allows the action |
//! |---|---|---|
//! | Allowed | Breaks | Unchecked |
//! | Allowed under a condition, or denied by a Deny | Unchecked | Unchecked |
//! | Allowed only on other resources | Not tried | Not tried |
//! | In no loaded policy | Unchecked. Not tried unless the lost end has a customer's key | Nothing |

use std::collections::BTreeSet;
use std::rc::Rc;

use keyrum_types::Region;

use super::audience::{Access, actions_of};
use super::candidates::{Candidates, Tried};
use super::data_actions::DataActions;
use super::graph::{Holder, Replication};
use super::problem::Problem;
use super::request::{Request, Stock, Verdict};
use super::scene::Scene;
use super::services::{DataUse, UseKind};
use super::tallies::{Failure, Tallies};
use crate::consumer::Shown;
use crate::doubt::Doubt;
use crate::findings::Remark;
use crate::kind::Kind;
use crate::regional_values::translate;
use crate::site::{Actor, Policies, Site};

const NO_DATA_ACTION_REMARK: &str = "This is not certain, because no loaded policy is known to allow it that data.";

const WRITER_REMARK: &str = "No source says whether a secret's writer needs the key of each replica.";

const UNJUDGED_COPY_REMARK: &str = "This is not certain, because another copy could not be judged.";

const STANDBY_REMARK: &str = "If another role takes over there, name it with --standby instead.";

/// A surviving end that may serve a use.
pub(super) struct Standby<'a> {
    pub(super) holder: Holder,
    pub(super) site: &'a Site<'a>,
    pub(super) stock: Stock<'a>,
    /// The rule by which it gets its objects, if it is a bucket's destination.
    pub(super) rule: Option<&'a Replication>,
    /// Whether it is the original of a copy, and so may be where a role normally runs.
    pub(super) is_original: bool,
}

impl Standby<'_> {
    fn may_have(&self, tail: &str) -> bool {
        self.rule.is_none_or(|rule| rule.may_take(tail))
    }
}

/// The Regions in which some principals can use some data.
pub(crate) struct Reachable {
    pub(crate) principals: Vec<Rc<Actor>>,
    /// The data in a sentence, such as `the copy of aws_s3_bucket.main`.
    pub(crate) name: String,
    pub(crate) key_arn: Option<String>,
    pub(crate) regions: BTreeSet<Region>,
}

/// The check of one use of the data under one key of a lost end.
pub(super) struct UseCheck<'a> {
    pub(super) scene: &'a Scene<'a>,
    pub(super) data_use: &'static DataUse,
    pub(super) lost: Stock<'a>,
    /// There is at least one.
    pub(super) standbys: Vec<Standby<'a>>,
    /// Whether a further end may serve the use, but could not be judged.
    pub(super) has_unjudged_copy: bool,
}

/// Some data that a principal may use, with its data actions on it.
struct Interest {
    tail: String,
    actions: Vec<(&'static str, Access)>,
}

impl Interest {
    fn access(&self) -> Access {
        self.actions.iter().map(|(_, access)| *access).max().unwrap_or(Access::None)
    }
}

/// A request that may take the place of a lost one.
struct Successor<'a> {
    standby: &'a Standby<'a>,
    request: Request<'a>,
    /// Why nobody can use the standby's key.
    obstacle: Option<Problem>,
    /// A data action that the principal has at the lost end, but that this one lacks.
    lacking_action: Option<&'static str>,
}

/// What the check of a use has found, beside its problems.
#[derive(Default)]
pub(super) struct Found {
    /// Whether a loaded principal uses the lost end.
    pub(super) has_user: bool,
    pub(super) reachable: Vec<Reachable>,
}

impl UseCheck<'_> {
    pub(super) fn run(&self, candidates: &mut Candidates, tallies: &mut Tallies<'_>, found: &mut Found) {
        let surviving = self.standbys.iter().map(|standby| (&standby.stock, standby.is_original));
        let stocks = Vec::from_iter([(&self.lost, false)].into_iter().chain(surviving));
        candidates
            .try_each(self.scene, &stocks, self.data_use.operation, |group| self.try_group(group, tallies, found));
    }

    /// Tries the first of some principals, which stands for all.
    fn try_group(&self, group: &[Rc<Actor>], tallies: &mut Tallies<'_>, found: &mut Found) -> Tried {
        let actor = &group[0];
        if !self.may_be_user(actor) {
            return Tried::Settled;
        }

        let mut tried = Tried::Settled;
        for interest in self.interests(actor) {
            let operation = self.data_use.operation;
            let request =
                Request::new(self.scene, (self.scene.lost, &self.lost), &actor.name, operation, &interest.tail);
            if !request.may_be_allowed() {
                self.add_reader_of_other_key(&request, (group, &interest), tallies);
                break;
            }

            let successors = self.successors(actor, &interest);
            let mut requests = successors.iter().map(|successor| &successor.request).chain([&request]);
            if requests.any(Request::depends_on_end) {
                tried = Tried::OnlyForThisEnd;
            }
            if !self.compare(&request, &successors, (group, &interest), tallies, found) {
                return Tried::OnlyForThisEnd;
            }
        }
        tried
    }

    /// Records a doubt about a principal that may read only this end, but may use only another end's key. It looks like
    /// a standby role that was given the wrong key. `request` is one that no Allow permits.
    fn add_reader_of_other_key(
        &self,
        request: &Request<'_>,
        (group, interest): (&[Rc<Actor>], &Interest),
        tallies: &mut Tallies<'_>,
    ) {
        if self.data_use.kind != UseKind::Read || interest.access() < Access::Allowed {
            return;
        }
        let successors = self.successors(&group[0], interest);
        let has_other_key = |it: &&Successor<'_>| {
            it.request.actor.name == request.actor.name && it.request.side.is_some() && it.request.may_be_allowed()
        };
        let reads_only_here = successors.iter().all(|it| it.lacking_action.is_some());
        if !reads_only_here {
            return;
        }
        let Some(other) = successors.iter().find(has_other_key) else {
            return;
        };

        let (end, region) = (self.lost.end, self.scene.lost.region());
        let reason =
            format!("It may read only there, but may decrypt only with the key in {}.", other.standby.site.region());
        let fix = format!("Allow it kms:Decrypt on {} in {region}.", self.scene.key_name(end, self.lost.key));
        let failure = Failure {
            request,
            verdict: &Verdict::Undecided(Doubt::Principal),
            principals: group,
            activity: Some(format!("{} {} in {region}", self.data_use.verb, end.name)),
            remark: Remark::default(),
        };
        tallies.add_failure(other.standby.holder, Problem::unverified(Kind::DataAction, end, reason, fix), &failure);
    }

    /// Returns false for a principal that shows nothing about what the end is for, or that the user has not selected.
    fn may_be_user(&self, actor: &Actor) -> bool {
        let is_owner = actor.stands_for_account() && actor.caller.account == self.lost.end.account;
        let owns_key = actor.stands_for_account()
            && self.lost.key.loaded().is_some_and(|at| at.key.account == actor.caller.account);
        let may_do_anything = actor.is_administrator && self.scene.audience.has_every_action(actor);
        !(is_owner || owns_key || may_do_anything || actor.is_copying_role)
            && self.scene.selection.includes_principal(&actor.name)
    }

    /// Returns the data with which to try a principal.
    fn interests(&self, actor: &Actor) -> Vec<Interest> {
        let (audience, end) = (self.scene.audience, self.lost.end);
        let actions = DataActions::of(self.data_use.actions);

        let mut tails = audience.tails(actor, end, actions);
        tails.extend(self.standbys.iter().filter_map(|standby| Some(end.plain_tail(standby.rule?.prefix()))));
        tails.extend(self.scene.tails_in_conditions(actor, &self.lost));

        let mut interests = Vec::from_iter(tails.into_iter().map(|tail| {
            let access = |action: &&'static str| (*action, audience.access(self.scene.lost, actor, end, action, &tail));
            let actions = self.data_use.actions.iter().map(access).filter(|(_, it)| *it > Access::None).collect();
            Interest { tail, actions }
        }));
        if interests.iter().any(|interest| interest.access() > Access::None) || !self.counts_without_action(actor) {
            interests.retain(|interest| interest.access() > Access::None);
        }
        interests
    }

    /// Returns whether a principal's permission on the key may be for the lost end, although it has no data action
    /// there.
    fn counts_without_action(&self, actor: &Actor) -> bool {
        let (audience, end) = (self.scene.audience, self.lost.end);
        let is_elsewhere = audience.has_somewhere(actor, DataActions::of(self.data_use.actions))
            || (audience.has_somewhere(actor, actions_of(end.row))
                // A writer also decrypts, in an upload of several parts, whereas a reader generates no data key.
                && (self.data_use.kind == UseKind::Write || audience.interest(actor, end) == Access::None));
        self.lost.key.loaded().is_some()
            && self.data_use.kind != UseKind::Update
            && !(is_elsewhere || actor.is_service() || actor.is_administrator)
    }

    /// Returns the standbys at which to try the data with a tail.
    fn standbys_for(&self, tail: &str) -> Vec<&Standby<'_>> {
        let mut standbys = Vec::from_iter(self.standbys.iter().filter(|standby| standby.may_have(tail)));
        // An object that no rule copies is reported as a partial copy. A new object needs no rule.
        if standbys.is_empty() || self.data_use.kind != UseKind::Read {
            return self.standbys.iter().collect();
        }

        // An end that gets only tagged objects cannot take the place of one that gets all.
        let complete = standbys.iter().filter(|standby| !standby.rule.is_some_and(Replication::needs_tags));
        let ends = BTreeSet::from_iter(complete.map(|standby| standby.holder.end));
        standbys.retain(|standby| ends.is_empty() || ends.contains(&standby.holder.end));
        standbys
    }

    /// Returns the requests that may take over from a principal's, the expected one first.
    fn successors(&self, actor: &Actor, interest: &Interest) -> Vec<Successor<'_>> {
        let mut successors = Vec::new();
        for standby in self.standbys_for(&interest.tail) {
            let name = if actor.is_service() {
                translate(&actor.name, self.scene.lost.region(), standby.site.region())
            } else {
                actor.name.clone()
            };
            let names = match self.data_use.kind {
                UseKind::Update => vec![&name],
                _ => self.scene.selection.successors(&name, standby.is_original).collect(),
            };
            successors.extend(names.into_iter().map(|name| self.successor(standby, (actor, name), interest)));
        }
        successors
    }

    fn successor<'a>(
        &'a self,
        standby: &'a Standby<'a>,
        (actor, principal): (&Actor, &str),
        interest: &Interest,
    ) -> Successor<'a> {
        let Standby { site, stock, .. } = standby;
        let request = Request::new(self.scene, (site, stock), principal, self.data_use.operation, &interest.tail);

        // An unknown policy has a problem of its own.
        let needs_action =
            self.data_use.kind != UseKind::Update && !matches!(stock.end.policy, Some(Shown::Unknown(_)));
        let lacking = interest.actions.iter().find(|(action, access)| {
            needs_action && !self.keeps_action((actor, &request.actor), standby, (action, *access), &interest.tail)
        });
        let obstacle = self.scene.key_problem(stock.end, stock.key);
        Successor { standby, request, obstacle, lacking_action: lacking.map(|(action, _)| *action) }
    }

    /// Returns whether a principal's successor has a data action at a standby, as far as the principal has it at the lost
    /// end.
    fn keeps_action(
        &self,
        (actor, successor): (&Actor, &Actor),
        standby: &Standby<'_>,
        (action, access): (&'static str, Access),
        tail: &str,
    ) -> bool {
        if access < Access::Conditional {
            return true;
        }
        let (audience, lost, end) = (self.scene.audience, self.lost.end, standby.stock.end);
        let surviving = audience.access(standby.site, successor, end, action, tail);
        if (access, surviving) != (Access::Conditional, Access::Conditional) {
            return surviving >= access;
        }

        let original = audience.conditions(actor, lost, action, tail);
        let (from, to) = (self.scene.lost.region(), standby.site.region());
        audience.is_always_denied(actor, lost, action, tail)
            || (!audience.is_always_denied(successor, end, action, tail)
                && audience
                    .conditions(successor, end, action, tail)
                    .iter()
                    .all(|it| it.follows_from(&original, from, to)))
    }

    /// Records what happens to a request after the failover. Returns false if it has a problem.
    fn compare(
        &self,
        request: &Request<'_>,
        successors: &[Successor<'_>],
        (group, interest): (&[Rc<Actor>], &Interest),
        tallies: &mut Tallies<'_>,
        found: &mut Found,
    ) -> bool {
        let all = Request::open_values([request].into_iter().chain(successors.iter().map(|it| &it.request)));
        for open in &all.requests {
            let original = request.verdict(open, &all);
            if !self.is_use(request, &original, interest) {
                continue;
            }
            found.has_user |=
                request.actor.policies == Policies::Known && !self.scene.placeholders.is_unused(&request.actor.name);

            let verdict_of = |successor: &Successor<'_>| {
                let moved = open.moved(self.scene.lost.region(), successor.request.site.region(), false);
                match successor.request.verdict(&moved, &all) {
                    Verdict::Undecided(doubt) if self.is_same_doubt(&doubt, &original) => Verdict::Allowed,
                    verdict => verdict,
                }
            };
            let outcomes = Vec::from_iter(successors.iter().map(|successor| (successor, verdict_of(successor))));
            let (serving, failing) = split_outcomes(&outcomes, &interest.tail);
            if serving.is_empty() {
                let closest = failing.into_iter().min_by_key(|(successor, verdict)| rank(successor, verdict));
                let (successor, verdict) = closest.expect("every principal has a successor");
                self.add_failure(successor, verdict, (group, self.remark(request, &original, interest)), tallies);
                return false;
            }

            if interest.access() > Access::None {
                let holding = serving.iter().filter(|standby| standby.may_have(&interest.tail));
                holding.for_each(|standby| tallies.add_users(standby.holder, group));
                self.add_reachable(group, &serving, found);
            }
        }
        true
    }

    /// Returns whether a request with a verdict at the lost end may really be made.
    fn is_use(&self, request: &Request<'_>, verdict: &Verdict, interest: &Interest) -> bool {
        match verdict {
            Verdict::Denied(_) => false,
            // Nothing but an assumption allows it, and nothing shows that the principal wants the data.
            Verdict::Undecided(Doubt::Principal) if request.actor.policies != Policies::Known => {
                interest.access() >= Access::Conditional || request.is_named_by_key()
            }
            _ => true,
        }
    }

    /// Returns whether a doubt at a surviving end is an AWS managed policy that also decides the lost request, and that
    /// treats all keys alike.
    fn is_same_doubt(&self, doubt: &Doubt, original: &Verdict) -> bool {
        matches!(doubt, Doubt::ManagedPolicy(policy) if !policy.regional.has(self.data_use.operation))
            && *original == Verdict::Undecided(doubt.clone())
    }

    /// Returns why a failure of a request is not certain, if it is not.
    fn remark(&self, request: &Request<'_>, original: &Verdict, interest: &Interest) -> Remark {
        let is_made = matches!(original, Verdict::Allowed | Verdict::Undecided(Doubt::Location(_)));
        let doubt = match self.data_use.kind {
            UseKind::Update => Some(WRITER_REMARK),
            _ if interest.access() < Access::Allowed || !is_made => Some(NO_DATA_ACTION_REMARK),
            _ if self.has_unjudged_copy => Some(UNJUDGED_COPY_REMARK),
            _ => None,
        };

        let mut remark = Remark { text: doubt.unwrap_or_default().to_owned(), is_doubt: doubt.is_some() };
        if let Some(own) = self.scene.placeholders.remark(&request.actor.name) {
            remark.append(own);
        }
        remark
    }

    fn add_failure(
        &self,
        successor: &Successor<'_>,
        verdict: &Verdict,
        (group, mut remark): (&[Rc<Actor>], Remark),
        tallies: &mut Tallies<'_>,
    ) {
        let Successor { standby, request, .. } = successor;
        let (end, region) = (standby.stock.end, standby.site.region());
        let mut problems = successor.obstacle.clone().map_or_else(|| request.problems(verdict), |it| vec![it]);

        // A fix that names a principal's own policies does not help the others of its group.
        let is_own =
            |problem: &Problem| matches!(problem.diagnosis.kind, Kind::MissingStatement | Kind::UnmetCondition(_));
        if group.len() > 1 && problems.iter().any(is_own) {
            remark.append(&Remark { text: "The other principals need the same change.".to_owned(), is_doubt: false });
        }
        if problems.is_empty()
            && let Some(action) = successor.lacking_action
        {
            let reason = format!(
                "It has {action} in {}, but no loaded policy is known to allow that in {region}.",
                self.scene.lost.region()
            );
            let fix = format!("Allow it {action} on {} in {region}.", end.name);
            problems.push(Problem::unverified(Kind::DataAction, end, reason, fix));
            remark = Remark::default();
        }

        // A role that lacks the data action too may be meant for one Region only.
        let actor = &group[0];
        let may_have_standby = actor.needs_identity_policy() && !self.scene.selection.has_mapping(&actor.name);
        if successor.lacking_action.is_some() && may_have_standby {
            remark.append(&Remark { text: STANDBY_REMARK.to_owned(), is_doubt: false });
        }

        let activity = match self.data_use.kind {
            UseKind::Update => format!("update the replica of {} in {region}", self.lost.end.name),
            _ => format!("{} {} in {region}", self.data_use.verb, end.name),
        };
        let failure = Failure { request, verdict, principals: group, activity: Some(activity), remark };
        for problem in problems {
            tallies.add_failure(standby.holder, problem, &failure);
        }
    }

    fn add_reachable(&self, group: &[Rc<Actor>], serving: &[&Standby<'_>], found: &mut Found) {
        let regions = BTreeSet::from_iter(serving.iter().map(|standby| standby.site.region().clone()));
        let is_everywhere = regions.len() == self.scene.survivor_count;
        if is_everywhere || self.data_use.kind == UseKind::Update {
            return;
        }
        found.reachable.push(Reachable {
            principals: group.to_vec(),
            name: format!("the copy of {}", self.lost.end.name),
            key_arn: self.lost.key.loaded().map(|key| key.arn()),
            regions,
        });
    }
}

type Outcome<'a> = (&'a Successor<'a>, Verdict);

/// Returns the standbys that serve the data with a tail, and the outcomes at those where no successor succeeds. The
/// object may have come by any rule that may take it, so all of those for one end must succeed.
fn split_outcomes<'a>(outcomes: &'a [Outcome<'a>], tail: &str) -> (Vec<&'a Standby<'a>>, Vec<&'a Outcome<'a>>) {
    let succeeding = outcomes.iter().filter(|(successor, verdict)| rank(successor, verdict) == (false, 0));
    let mut serving = Vec::from_iter(succeeding.map(|(successor, _)| successor.standby));
    let fails = |(successor, _): &&Outcome<'_>| !serving.iter().any(|it| it.holder == successor.standby.holder);
    let failing = Vec::from_iter(outcomes.iter().filter(fails));

    for standby in failing.iter().map(|(successor, _)| successor.standby).filter(|it| it.may_have(tail)) {
        serving.retain(|other| other.holder.end != standby.holder.end);
    }
    (serving, failing)
}

/// Returns a value that is smaller the closer a successor comes to serving a use. One that has the data action is the
/// one that is meant to.
fn rank(successor: &Successor<'_>, verdict: &Verdict) -> (bool, u8) {
    let severity = match &successor.obstacle {
        Some(problem) => 1 + u8::from(problem.breaks()),
        None => verdict.severity(),
    };
    (successor.lacking_action.is_some(), severity)
}
