//! Decides whether a copy's data arrives at its target.
//!
//! Both ends need a usable key of their own Region. Beyond that, S3 copies with a role, whose requests are tried. The
//! other services copy with permissions that no file shows, so only what may stop them is reported.

use keyrum_types::{GrantOperation, Region};

use super::graph::{DataLink, End, Holder, Precedence, Replication};
use super::key_names::EndKey;
use super::problem::{Problem, give_own_key};
use super::request::{Request, Stock, Verdict};
use super::scene::Scene;
use super::services::{self, Service};
use super::tallies::{Failure, Tallies};
use crate::consumer::{Key, Row, Shown};
use crate::diagnose::access::describe_deny;
use crate::doubt::Doubt;
use crate::findings::Remark;
use crate::kind::Kind;
use crate::operations::Operations;
use crate::probe::Probe;
use crate::regional_key::RegionalKey;
use crate::rule::Rule;
use crate::side::Side;
use crate::text::capitalize;

/// The operations that a table or a database needs from its grants.
const GRANTED: [GrantOperation; 6] = [
    GrantOperation::Decrypt,
    GrantOperation::Encrypt,
    GrantOperation::GenerateDataKey,
    GrantOperation::GenerateDataKeyWithoutPlaintext,
    GrantOperation::ReEncryptFrom,
    GrantOperation::ReEncryptTo,
];

/// The check of the way by which one holder gets the data of a lost end.
pub(super) struct Arrival<'a> {
    scene: &'a Scene<'a>,
    holder: Holder,
    copy: &'a DataLink,
    from: &'a End,
    to: &'a End,
}

impl<'a> Arrival<'a> {
    pub(super) fn new(scene: &'a Scene<'a>, holder: Holder) -> Self {
        let graph = scene.graph;
        let copy = &graph.copies[holder.copy];
        Self { scene, holder, copy, from: &graph.ends[copy.from], to: &graph.ends[copy.to] }
    }

    /// Returns whether the holder is the original, which has the data whether or not the copy works.
    fn is_held_by_original(&self) -> bool {
        self.holder.end == self.copy.from && !self.copy.is_mutual
    }

    /// Returns the problems that leave nothing to try at the holder.
    pub(super) fn obstacles(&self) -> Vec<Problem> {
        let scene = self.scene;
        let Some(service) = Service::of(self.copy.row) else {
            let reason =
                format!("No source confirms what {} needs from the keys of a copy.", services::title(self.copy.row));
            return vec![Problem::unverified(Kind::UnverifiedService, self.to, reason, "")];
        };
        let holding = &scene.graph.ends[self.holder.end];
        if let Some(problem) = scene.end_problem(holding) {
            let skipped = self.skipped_objects().filter(|it| it.breaks() && !self.is_held_by_original());
            return vec![skipped.unwrap_or(problem)];
        }

        if self.is_held_by_original() {
            return Vec::from_iter(self.problem_of_origin(self.from, service));
        }
        let key = if self.holder.end == self.copy.to { scene.graph.target_key(self.copy) } else { &holding.key };
        let mut problems = Vec::from_iter(self.rule_without_key().or_else(|| scene.key_problem(holding, key)));
        problems.extend(self.missing_key());
        problems.extend(self.skipped_objects());
        if self.copy.has_failed {
            let reason = "The state has the status Failed for that replica.".to_owned();
            let fix = "Correct the cause in its status message, such as a missing key, and replicate the secret again.";
            problems.push(Problem::certain(Kind::FailedReplica, self.to, reason, fix));
        }
        problems
    }

    /// Returns the problem of the key at the end that the data comes from. A database needs no request, so its key may
    /// be an AWS managed one that a state names by its ARN.
    fn problem_of_origin(&self, origin: &End, service: &Service) -> Option<Problem> {
        let problem = self.scene.key_problem(origin, &origin.key)?;
        let is_harmless = service.uses.is_empty() && problem.diagnosis.kind == Kind::UndefinedCopyKey;
        (!is_harmless).then_some(problem)
    }

    /// Returns a problem if a rule opts in to SSE-KMS without a key, which S3 rejects. Source: S3 API Reference, "Destination".
    fn rule_without_key(&self) -> Option<Problem> {
        let rule = &self.copy.replication.as_ref()?.rule;
        if rule.opts_in != Shown::Known(true) || rule.key != Key::Unstated {
            return None;
        }
        let reason = format!("The rule of {} opts in to SSE-KMS, but has no ReplicaKmsKeyID.", self.copy.name);
        Some(Problem::certain(Kind::CopyWithoutKey, self.to, reason, give_own_key(self.to.region.as_ref()?)))
    }

    /// Returns a problem if a table or a database under a key has a copy that names none.
    fn missing_key(&self) -> Option<Problem> {
        let is_encrypted = |end: &End| matches!(end.key, EndKey::Loaded(_) | EndKey::Undefined(_) | EndKey::Managed);
        let (with_key, bare) = [(self.from, self.to), (self.to, self.from)]
            .into_iter()
            .find(|(one, other)| one.row != Row::Bucket && is_encrypted(one) && other.key == EndKey::None)?;

        let region = bare.region.as_ref()?;
        let reason = format!("In {region}, {} names no key, although {} is encrypted.", bare.name, with_key.name);
        Some(Problem::certain(Kind::CopyWithoutKey, bare, reason, give_own_key(region)))
    }

    /// Returns a problem if a bucket's objects are under SSE-KMS, and its rule may not copy those.
    fn skipped_objects(&self) -> Option<Problem> {
        let replication = self.copy.replication.as_ref()?;
        let (from, name) = (self.from, &self.copy.name);
        let fix = "Enable SseKmsEncryptedObjects in the rule's SourceSelectionCriteria, and give it a key of the \
                   destination's Region.";
        match (&from.key, &replication.rule.opts_in) {
            (EndKey::None, _) => None,
            (_, Shown::Unknown(cause)) => {
                Some(Problem::unknown(from, &format!("whether {name} copies SSE-KMS objects"), *cause))
            }
            (EndKey::Unknown(cause), Shown::Known(false)) => {
                Some(Problem::unknown(from, &format!("the key of {}", from.name), *cause))
            }
            (_, Shown::Known(false)) => {
                let reason = format!("Its objects are under SSE-KMS, and the rule of {name} does not opt in to those.");
                Some(Problem::certain(Kind::SkippedObjects, self.to, reason, fix))
            }
            _ if replication.precedence == Precedence::Overridden => {
                let reason = format!("{name} has a rule of higher priority that skips the objects under SSE-KMS.");
                Some(Problem::unverified(Kind::SkippedObjects, self.to, reason, fix))
            }
            _ => None,
        }
    }

    /// Records what else may stop the copy, if the holder has no obstacle.
    pub(super) fn examine(&self, tallies: &mut Tallies<'_>) {
        let scene = self.scene;
        let service = Service::of(self.copy.row).expect("an unverified service is an obstacle");
        let holding = &scene.graph.ends[self.holder.end];
        if !matches!(holding.row, Row::Bucket | Row::Secret) {
            self.denies_of_grants(holding).for_each(|problem| tallies.add(self.holder, problem));
        }
        if self.is_held_by_original() {
            return;
        }

        let other = if self.holder.end == self.copy.to { self.from } else { self.to };
        if let Some(problem) = scene.end_problem(other).or_else(|| self.problem_of_origin(other, service)) {
            return tallies.add(self.holder, problem);
        }

        if let Some(replication) = &self.copy.replication {
            self.try_role(replication, tallies);
        } else if other.row != Row::Secret {
            self.denies_of_grants(other).for_each(|problem| tallies.add(self.holder, problem));
        }
        if self.from.row == Row::Table && self.from.account != self.to.account {
            let reason = "No source confirms what a global table in several accounts needs from its keys.".to_owned();
            tallies.add(self.holder, Problem::unverified(Kind::UnverifiedService, self.to, reason, ""));
        }
    }

    /// Records what stops a bucket's rule at its source, if the target cannot be judged.
    pub(super) fn examine_source(&self, tallies: &mut Tallies<'_>) {
        let (scene, from) = (self.scene, self.from);
        let Some(replication) = self.copy.replication.as_ref().filter(|it| it.rule.opts_in == Shown::Known(true))
        else {
            return;
        };
        if self.is_held_by_original() || scene.end_problem(from).is_some() {
            return;
        }

        match (scene.key_problem(from, &from.key), &replication.rule.role, &replication.rule.filter) {
            (Some(problem), ..) if problem.breaks() => tallies.add(self.holder, problem),
            (None, Shown::Known(role), Shown::Known(_)) => {
                let source = Stock::shared(from, &from.key, self.to);
                self.try_objects(&source, role, GrantOperation::Decrypt, &Remark::default(), tallies);
            }
            _ => {}
        }
    }

    /// Tries the requests that S3 makes with a rule's role.
    fn try_role(&self, replication: &'a Replication, tallies: &mut Tallies<'_>) {
        let (from, to, rule) = (self.from, self.to, &replication.rule);
        if !replication.may_opt_in() {
            return;
        }
        let role = match (&rule.role, &rule.filter) {
            (Shown::Known(role), Shown::Known(_)) => role,
            (Shown::Unknown(cause), _) | (_, Shown::Unknown(cause)) => {
                let value = format!("the role or the filter of {}", self.copy.name);
                return tallies.add(self.holder, Problem::unknown(to, &value, *cause));
            }
        };
        // The rule's key is no obstacle if the objects stay under SSE-S3.
        if let Some(problem) = self.scene.key_problem(to, &replication.key) {
            return tallies.add(self.holder, problem);
        }

        let source = Stock::shared(from, &from.key, to);
        let target = Stock::shared(to, &replication.key, from);
        let needs = [(&source, GrantOperation::Decrypt), (&target, GrantOperation::Encrypt)];
        let mut is_allowed = true;
        for (stock, operation) in needs {
            is_allowed &= self.try_objects(stock, role, operation, &Remark::default(), tallies);
        }

        if is_allowed && target.bucket_keys.contains(&true) {
            let text = "With a Bucket Key, S3's guide requires kms:Decrypt on the destination's key, but its example \
                        omits that.";
            let remark = Remark { text: text.to_owned(), is_doubt: true };
            let with_bucket_key = Stock { bucket_keys: &[true], ..target };
            self.try_objects(&with_bucket_key, role, GrantOperation::Decrypt, &remark, tallies);
        }
    }

    /// Tries a role's request for an ordinary object of the rule, and for each that a condition singles out, until one
    /// fails. Returns whether none does.
    fn try_objects(
        &self,
        stock: &Stock<'_>,
        role: &str,
        operation: GrantOperation,
        remark: &Remark,
        tallies: &mut Tallies<'_>,
    ) -> bool {
        let replication = self.copy.replication.as_ref().expect("only a rule has a role");
        let actor = self.scene.lost.actor(role, stock.end.account);
        let mut named = self.scene.tails_in_conditions(&actor, stock);
        named.retain(|tail| replication.may_take(tail));

        let mut tails = [stock.end.plain_tail(replication.prefix())].into_iter().chain(named);
        tails.all(|tail| self.try_request(stock, role, operation, &tail, remark, tallies))
    }

    /// Records why a role's request is not allowed whatever values the service leaves open. Returns whether it is.
    fn try_request(
        &self,
        stock: &Stock<'_>,
        role: &str,
        operation: GrantOperation,
        tail: &str,
        remark: &Remark,
        tallies: &mut Tallies<'_>,
    ) -> bool {
        let site = self.scene.site_of(stock.end).expect("both ends were found to have a site");
        let request = Request::new(self.scene, (site, stock), role, operation, tail);
        tallies.tally(self.holder).principals.insert(request.actor.id);

        let all = Request::open_values([&request].into_iter());
        let verdicts = Vec::from_iter(all.requests.iter().map(|open| request.verdict(open, &all)));
        let allowed = all.requests.iter().zip(&verdicts).find(|(_, verdict)| **verdict == Verdict::Allowed);
        let Some((failed, verdict)) = all.requests.iter().zip(&verdicts).find(|(_, it)| **it != Verdict::Allowed)
        else {
            return true;
        };
        let verdict = match allowed {
            Some((open, _)) => &Verdict::Undecided(Doubt::Values(differing_key(open, failed))),
            None => verdict,
        };

        let mut remark = remark.clone();
        if let Some(own) = self.scene.placeholders.remark(&request.actor.name) {
            remark.append(&Remark { text: own.text.clone(), is_doubt: true });
        }
        let principals = [request.actor.clone()];
        let failure = Failure { request: &request, verdict, principals: &principals, activity: None, remark };
        for problem in request.problems(verdict) {
            tallies.add_failure(self.holder, problem, &failure);
        }
        false
    }

    /// Returns a problem for each Deny that may stop the service from using its grants on an end's key.
    fn denies_of_grants(&self, end: &'a End) -> impl Iterator<Item = Problem> {
        let denies = self.scene.regional(&end.key).map_or_default(|regional| denies_reaching_service(regional, end));
        denies.into_iter().map(move |deny| {
            let service = services::title(end.row);
            let reason = format!(
                "{} {}, and no source says as which principal {service} uses its grants.",
                capitalize(&deny.title),
                describe_deny(deny)
            );
            let fix = format!("Limit that Deny to the principals that it is meant for, so that it spares {service}.");
            let mut problem = Problem::unverified(Kind::DenyOfGrants, end, reason, fix);
            problem.diagnosis.place = Some(deny.place.clone());
            Problem { policies: vec![deny.place.clone()], ..problem }
        })
    }
}

/// Returns the Deny statements of a key that apply to one of the principals as which an end's service may call.
fn denies_reaching_service<'k>(regional: &'k RegionalKey<'k>, end: &End) -> Vec<&'k Rule> {
    let granted = Operations::from_iter(GRANTED);
    let denies = regional.rules.iter().filter(|rule| rule.is_deny && !(rule.operations & granted).is_empty());
    let mut denies = Vec::from_iter(denies.map(|rule| &**rule));
    if denies.is_empty() {
        return denies;
    }

    let context = end.context("", false);
    let probes = [None, Some(end.service.clone())].map(|via_service| Probe {
        via_service,
        encryption_context: context.clone(),
        conditions: [("aws:securetransport".to_owned(), "true".to_owned())].into(),
        ..Probe::default()
    });
    let callers = service_callers(end, regional.region());
    let sides = callers.map(|name| Side::new(regional, regional.site.actor(&name, regional.key.account)));
    denies.retain(|deny| {
        let reached = sides.iter().filter(|side| side.denies().any(|own| own.place == deny.place));
        // A resource control policy does not apply to a service-linked role.
        let mut reached = reached.filter(|side| side.actor.is_service() || !deny.layer.is_control());
        reached.any(|side| probes.iter().any(|probe| side.applies(deny, probe)))
    });
    denies
}

/// Returns the names of an end's service as a principal, and the ARN of its service-linked role.
fn service_callers(end: &End, region: &Region) -> [String; 3] {
    let (service, partition, account) = (&end.service, region.partition(), end.account);
    let role = match end.row {
        Row::Table => "replication.dynamodb.amazonaws.com/AWSServiceRoleForDynamoDBReplication",
        _ => "rds.amazonaws.com/AWSServiceRoleForRDS",
    };
    [
        format!("{service}.amazonaws.com"),
        format!("{service}.{region}.amazonaws.com"),
        format!("arn:{partition}:iam::{account}:role/aws-service-role/{role}"),
    ]
}

/// Returns a lowercase condition key in whose value two requests differ.
fn differing_key(one: &Probe, other: &Probe) -> String {
    let mut keys = one.conditions.keys().chain(other.conditions.keys());
    match keys.find(|key| one.conditions.get(*key) != other.conditions.get(*key)) {
        Some(key) => key.clone(),
        None if one.alias != other.alias => "kms:requestalias".to_owned(),
        None => "aws:sourcearn".to_owned(),
    }
}
