//! Finds the uses of a key without a replica that the copies of its data do not cover.
//!
//! A service encrypts its copy again under another key. Nobody does that for the ciphertext that an application gets by
//! calling KMS *directly*, so such a use is lost with the Region:
//!
//! | Evidence | Verdict |
//! |---|---|
//! | A recorded call without a service | Breaks |
//! | A role that may call KMS directly, and has no data action on any of the key's consumers | Breaks if a statement names the key or the role. Otherwise unchecked |
//! | A permission or a recorded call for a service that has no consumer of the key | Unchecked |
//! | Such a permission or call for a consumer's service, if the role's data actions are all on other resources | Unchecked |
//! | A service principal that has no consumer of its own, and that no consumer admits | Unchecked |
//!
//! Trade-off: a role that reads a consumer and also calls KMS directly escapes, unless a call is recorded. Requiring
//! `kms:ViaService` would close that, but most sound deployments omit it. The report states the assumption.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_authz::{PrincipalMatch, matches_wildcards};

use super::{KeyCheck, KeyTally};
use crate::attempt::PrincipalUses;
use crate::compare::Use;
use crate::consumer::{Row, Shown};
use crate::copies::audience::{Access, Reach, actions_of};
use crate::copies::data_actions::DataActions;
use crate::copies::graph::End;
use crate::copies::key_names::EndKey;
use crate::copies::services::{ROWS_WITH_USERS, TABLE_STREAM_ACTION, writer_of_context};
use crate::findings::{Diagnosis, Fix, Remark, Subject};
use crate::kind::Kind;
use crate::notes::GapCause;
use crate::operations::Operations;
use crate::report::Cause;
use crate::rule::{Layer, Rule};
use crate::side::Side;
use crate::site::{Actor, Policies, list_principals};
use crate::users::Standing;

const ASSUMPTION: &str = "A role that uses a consumer of a single-Region key is assumed not to call KMS directly with \
                          that key. To rule that out, require kms:ViaService.";

const DIRECT_FIX: &str = "Give that use a multi-Region key. If it goes only through a service, require kms:ViaService. \
                          If it need not fail over, use --accept-principal.";

/// The services to which other services send messages, under policies that the check does not read.
const MESSAGE_SERVICES: [&str; 3] = ["sqs", "sns", "kinesis"];

/// The services whose own principals send such messages, and keep no data under the key. Source: Amazon SNS Developer
/// Guide, "Enable compatibility between event sources from AWS services and encrypted topics", and the guides of S3,
/// Budgets and Cost Explorer on their notifications.
#[rustfmt::skip]
const MESSAGE_SENDERS: [&str; 16] = [
    "budgets", "cloudwatch", "codecommit", "codestar-notifications", "costalerts", "dms", "ds", "dynamodb", "events",
    "glacier", "inspector", "rds", "redshift", "s3", "sns", "ssm-incidents",
];

/// A reason, with the principals and the operations to which it applies.
type UncoveredUse = (Uncovered, Vec<Rc<Actor>>, Operations);

/// Why a principal's use may be lost with the key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Uncovered {
    RecordedCall,
    /// It may call KMS directly. That is certain if a statement names the key or the principal.
    Direct {
        is_certain: bool,
    },
    /// It may use the key through this service.
    Service(String),
    /// It may use the key for data that is at none of the consumers.
    OtherData,
}

/// The consumers of one key.
struct Consumers<'c> {
    /// The key's ends and those that have their data, by the data actions of their service.
    ends: Vec<(DataActions, Vec<&'c End>)>,
    /// Whether an end's policy is unknown, or a further end may have the key. Either may explain any permission.
    has_unknown_value: bool,
    /// Whether `--defer-unknown` leaves such a value to a later check.
    is_deferred: bool,
    /// The names of the consumers' services.
    services: BTreeSet<&'c str>,
    /// The data actions of the regional consumers, whose ARNs are unknown.
    regional_actions: DataActions,
    /// The access of the principals that some end names or is named by, by their IDs.
    named: BTreeMap<usize, Access>,
}

impl<'s> KeyCheck<'s> {
    /// Records the uses that no copy covers.
    pub(super) fn add_direct_uses(&self, principals: &[PrincipalUses<'_>], tally: &mut KeyTally<'_>) {
        let consumers = self.consumers_with_audience();
        let mut uncovered = BTreeMap::<(Uncovered, Remark), (Vec<Rc<Actor>>, Operations)>::new();
        for principal in principals {
            let actor = &principal.comparison.lost.actor;
            let remark = self.outage.placeholders.remark(&actor.name).cloned().unwrap_or_default();
            for (reason, actors, operations) in self.uncovered_uses(principal, &consumers, tally) {
                if !self.accept_failures_of(&actors[0], &actors[1..], tally) {
                    let (all, all_operations) = uncovered.entry((reason, remark.clone())).or_default();
                    all.extend(actors);
                    *all_operations |= operations;
                }
            }
        }

        for ((reason, remark), (principals, operations)) in uncovered {
            let diagnosis = self.describe_uncovered(&reason, &principals);
            if diagnosis.cause.breaks() && !remark.is_doubt {
                tally.certain_causes.insert(diagnosis.cause);
            }
            let (keys, account) = (std::slice::from_ref(&self.lost.arn), Some(self.lost.key.account));
            let subject = Subject { keys, account, principals: &principals, operations, ..Subject::default() };
            tally.finding_indexes.insert(tally.findings.add_about(diagnosis, remark, &subject));
        }
    }

    fn consumers_with_audience(&self) -> Consumers<'s> {
        let (graph, audience) = (self.outage.graph, self.outage.audience());
        let own = self.consumers();
        let holding = own.ends.iter().flat_map(|end| self.holders(*end)).map(|holder| holder.end);
        let indexes = BTreeSet::from_iter(own.ends.iter().copied().chain(holding));
        let ends = Vec::from_iter(indexes.into_iter().map(|index| &graph.ends[index]));

        let mut services = BTreeSet::from_iter(ends.iter().map(|end| end.service.as_str()));
        let mut regional_actions = DataActions::default();
        if ends.iter().any(|end| end.row == Row::Table) {
            regional_actions.add(DataActions::of(&[TABLE_STREAM_ACTION]));
        }
        for bystander in own.bystanders.iter().map(|index| &graph.bystanders[*index]) {
            services.insert(&bystander.service);
            if bystander.is_regional {
                regional_actions.add(DataActions::of_service(&bystander.service));
            }
        }

        let mut named = BTreeMap::new();
        for end in &ends {
            for (id, actor) in audience.naming(self.outage.lost, end) {
                let access = named.entry(id).or_insert(Access::None);
                if *access < Access::Conditional {
                    *access = audience.interest(&actor, end).max(*access);
                }
            }
        }

        let mut unknown = BTreeSet::new();
        for end in &ends {
            if let Some(Shown::Unknown(cause)) = end.policy {
                unknown.insert(cause);
            }
        }
        for key in self.ends_with_unknown_key().flat_map(|end| graph.keys_of(end)) {
            if let EndKey::Unknown(cause) = key {
                unknown.insert(*cause);
            }
        }
        let has_unknown_value = !unknown.is_empty();
        let is_deferred = self.outage.selection.defers_unknown && unknown.contains(&GapCause::KnownAfterApply);

        let of_row = |row| (actions_of(row), ends.iter().copied().filter(|end| end.row == row).collect());
        Consumers {
            ends: ROWS_WITH_USERS.map(of_row).into(),
            has_unknown_value,
            is_deferred,
            services,
            regional_actions,
            named,
        }
    }

    /// Returns each reason why the uses of a principal and its peers are not covered, with the affected ones among
    /// them.
    fn uncovered_uses(
        &self,
        principal: &PrincipalUses<'_>,
        consumers: &Consumers<'_>,
        tally: &mut KeyTally<'_>,
    ) -> Vec<UncoveredUse> {
        let actor = &principal.comparison.lost.actor;
        let allowed = operations_of(principal.uses.iter()) & Operations::cryptographic();
        if actor.is_service() {
            return Vec::from_iter(self.uses_of_other_data(members(principal), allowed, consumers));
        }

        let called: Operations = recorded_calls(principal, allowed)
            .filter(|(service, _)| service.is_none())
            .flat_map(|(_, operations)| operations.iter())
            .collect();
        let mut uncovered = self.uses_through_services(principal, allowed, consumers);
        if called.is_empty() {
            uncovered.extend(self.permitted_direct_uses(principal, consumers, tally));
        } else {
            uncovered.push((Uncovered::RecordedCall, vec![actor.clone()], called));
        }
        uncovered
    }

    /// Returns the uses through a service that no consumer explains, from the recorded calls and the permissions.
    fn uses_through_services(
        &self,
        principal: &PrincipalUses<'_>,
        allowed: Operations,
        consumers: &Consumers<'_>,
    ) -> Vec<UncoveredUse> {
        let side = &principal.comparison.lost;
        let mut services = BTreeMap::<String, Operations>::new();
        for (service, operations) in recorded_calls(principal, allowed) {
            if let Some(service) = service {
                *services.entry(service.clone()).or_default() |= operations;
            }
        }
        for (rule, named) in &side.rules {
            if is_user(side) && !rule.is_deny && names_key_or_caller(rule, *named) {
                let operations = rule.operations & operations_of(principal.uses.iter()).without_describe();
                self.services_of(rule).for_each(|service| *services.entry(service).or_default() |= operations);
            }
        }

        let mut uncovered = Vec::new();
        for (name, operations) in services.into_iter().filter(|(_, all)| !all.is_empty() && !consumers.is_deferred) {
            if consumers.services.contains(name.as_str()) {
                // The check of the copies tries a role that has no data action of the service at all.
                let actions = DataActions::of_service(&name);
                let with_action = members(principal).filter(|it| self.outage.audience().has_somewhere(it, actions));
                uncovered.extend(self.uses_of_other_data(with_action, operations, consumers));
            } else {
                uncovered.push((Uncovered::Service(name), members(principal).collect(), operations));
            }
        }
        uncovered
    }

    /// Returns the direct calls that the policies allow, and that no data action on a consumer explains.
    fn permitted_direct_uses(
        &self,
        principal: &PrincipalUses<'_>,
        consumers: &Consumers<'_>,
        tally: &mut KeyTally<'_>,
    ) -> Vec<UncoveredUse> {
        let side = &principal.comparison.lost;
        let uses = principal.uses.iter().filter(|usage| self.is_direct(side, usage));
        let direct = operations_of(uses) & Operations::cryptographic();
        let mut uncovered = Vec::new();
        if !is_user(side) || direct.is_empty() || !may_call_directly(side) {
            return uncovered;
        }
        if consumers.is_deferred || self.may_get_data_action(&side.actor) {
            return uncovered;
        }

        let is_named = side.rules.iter().any(|(rule, named)| {
            !rule.is_deny && !(rule.operations & direct).is_empty() && names_key_or_caller(rule, *named)
        });
        let is_known = is_named
            && side.standing() == Standing::User
            && side.actor.policies == Policies::Known
            && !consumers.has_unknown_value;
        let mut by_access = BTreeMap::<_, Vec<_>>::new();
        for member in members(principal) {
            by_access.entry(self.access_to_consumers(&member, consumers)).or_default().push(member);
        }
        for (access, actors) in by_access {
            if access >= Access::Conditional {
                tally.notes.sentences.insert(ASSUMPTION.to_owned());
            } else {
                uncovered.push((Uncovered::Direct { is_certain: is_known && access == Access::None }, actors, direct));
            }
        }
        uncovered
    }

    /// Returns the use of those among some principals whose permission on the key no consumer explains.
    fn uses_of_other_data(
        &self,
        principals: impl Iterator<Item = Rc<Actor>>,
        operations: Operations,
        consumers: &Consumers<'_>,
    ) -> Option<UncoveredUse> {
        let is_explained = |actor: &Actor| {
            let mut names = actor.name.split('.');
            let sends_messages = names.clone().any(|name| MESSAGE_SENDERS.contains(&name))
                && MESSAGE_SERVICES.iter().any(|service| consumers.services.contains(service));
            // The check of the copies tries a role that only may have a data action.
            let enough = if actor.is_service() { Access::Conditional } else { Access::Possible };
            (actor.is_service() && (sends_messages || names.any(|name| consumers.services.contains(name))))
                || self.access_to_consumers(actor, consumers) >= enough
                || self.may_get_data_action(actor)
        };
        let others = Vec::from_iter(principals.filter(|actor| !is_explained(actor)));
        let is_found = !(others.is_empty() || operations.is_empty() || consumers.is_deferred);
        is_found.then_some((Uncovered::OtherData, others, operations))
    }

    /// Returns whether a use may be a call that no service makes.
    fn is_direct(&self, side: &Side<'_>, usage: &Use) -> bool {
        if !usage.is_catch_all {
            let mut pairs = usage.probe.encryption_context.keys();
            return usage.probe.via_service.is_none() && !pairs.any(|pair| writer_of_context(pair).is_some());
        }

        // A catch-all stands for any request that the rules may allow.
        let operation = usage.operations.first();
        let open = |layer| {
            let allows = side.rules_for(operation).filter(|(rule, _)| rule.layer == layer && !rule.is_deny);
            allows.filter(|(rule, _)| !requires_service(rule)).map(|(_, named)| named).max()
        };
        open(Layer::Key).is_some_and(|named| {
            named > PrincipalMatch::Account
                || !side.actor.needs_identity_policy()
                || open(Layer::Identity).is_some()
                || side.unevaluated(usage.operations).next().is_some()
        })
    }

    /// Returns the services of the key's Region to which a rule limits itself by name.
    fn services_of<'r>(&'r self, rule: &'r Rule) -> impl Iterator<Item = String> + 'r {
        rule.conditions.iter().filter(|condition| !condition.is_negated()).flat_map(|condition| {
            if let Some(pair) = condition.key.strip_prefix("kms:encryptioncontext:") {
                return Vec::from_iter(writer_of_context(pair));
            }
            let values = if condition.key == "kms:viaservice" { condition.values.as_slice() } else { &[] };
            Vec::from_iter(values.iter().filter_map(|value| {
                let service = value.split('.').next().filter(|service| !service.contains(['*', '?', '$']))?;
                matches_wildcards(value, &format!("{service}.{}.amazonaws.com", self.lost.region()))
                    .then(|| service.to_owned())
            }))
        })
    }

    /// Returns whether a policy that Keyrum lacks, and that has a gap of its own, may give a principal a data action.
    fn may_get_data_action(&self, actor: &Actor) -> bool {
        self.outage.gaps.unknown_permission_of(actor, self.outage.selection).is_some()
            || self.gaps.excuse(Cause::IdentityPolicy, actor).is_some()
    }

    /// Returns the most that the policies show about a principal's data actions on the consumers.
    fn access_to_consumers(&self, actor: &Actor, consumers: &Consumers<'_>) -> Access {
        let audience = self.outage.audience();
        if audience.has_somewhere(actor, consumers.regional_actions) {
            return Access::Conditional;
        }

        let mut access = consumers.named.get(&actor.id).copied().unwrap_or(Access::None);
        for (actions, ends) in &consumers.ends {
            if matches!(audience.reach(actor, *actions), Reach::General(_)) {
                let mut interests = ends.iter().map(|end| audience.interest(actor, end));
                while access < Access::Conditional
                    && let Some(interest) = interests.next()
                {
                    access = access.max(interest);
                }
            }
        }
        access
    }

    fn describe_uncovered(&self, reason: &Uncovered, principals: &[Rc<Actor>]) -> Diagnosis {
        let who = list_principals(principals, self.lost.key.account);
        let lost_data = format!("What it encrypts is unreadable until {} returns.", self.lost.region());
        let (cause, kind, problem, reason, fix) = match reason {
            Uncovered::RecordedCall => (
                Cause::NoReplica,
                Kind::DirectUse,
                format!("{who} called KMS directly"),
                format!("No service copies the data of a direct call. {lost_data}"),
                "Give that use a multi-Region key. If it need not fail over, use --accept-principal.",
            ),
            Uncovered::Direct { is_certain } => (
                if *is_certain { Cause::NoReplica } else { Cause::UnverifiedCopy },
                Kind::DirectUse,
                format!("{who} may call KMS directly"),
                format!("No loaded policy is known to give it the data of one of the key's consumers. {lost_data}"),
                DIRECT_FIX,
            ),
            Uncovered::OtherData => (
                Cause::UnverifiedCopy,
                Kind::UnjudgedConsumer,
                format!("{who} may use it for data that no file shows"),
                "No loaded policy is known to give it the data of one of the key's consumers.".to_owned(),
                "Add the file that has that resource, or remove the permission. Or use --accept-principal.",
            ),
            Uncovered::Service(service) => (
                Cause::UnverifiedCopy,
                Kind::UnjudgedConsumer,
                format!("{who} may use it through {service}"),
                format!(
                    "No loaded resource of {service} names the key, so the check cannot tell whether it has a copy."
                ),
                "Add the file that has that resource, or remove the permission. Or use --accept-principal.",
            ),
        };
        let (problem, fix) = (Some(format!("has no replica, and {problem}")), Fix::Text(fix.to_owned()));
        Diagnosis { cause, kind, region: None, place: None, problem, reason, fix }
    }
}

/// Returns a principal and its peers.
fn members(principal: &PrincipalUses<'_>) -> impl Iterator<Item = Rc<Actor>> {
    [&principal.comparison.lost.actor].into_iter().chain(&principal.peers).cloned()
}

/// Returns the service and the operations of each recorded call that is still allowed.
fn recorded_calls<'p>(
    principal: &'p PrincipalUses<'_>,
    allowed: Operations,
) -> impl Iterator<Item = (Option<&'p String>, Operations)> {
    let requests = principal.comparison.calls.into_iter().flat_map(|calls| &calls.requests);
    requests.map(move |(probe, operations)| (probe.via_service.as_ref(), *operations & allowed))
}

fn is_user(side: &Side<'_>) -> bool {
    matches!(side.standing(), Standing::User | Standing::OtherAccount)
}

/// Returns whether a direct call that the authorizer allows may really be a principal's. The policies of one that no
/// file defines are only assumed, so the key itself must admit it, and not as one of its administrators.
fn may_call_directly(side: &Side<'_>) -> bool {
    let admits = |(rule, named): &(Rc<Rule>, PrincipalMatch)| {
        let is_named = *named > PrincipalMatch::Account || rule.condition_keys().any(|key| key == "aws:principalarn");
        let administers = !side.is_cross_account()
            && rule.operations == Operations::examined()
            && rule.statement().is_some_and(|statement| statement.covers_action("kms:putkeypolicy"));
        let is_cryptographic = !(rule.operations & Operations::cryptographic()).is_empty();
        rule.layer == Layer::Key
            && !rule.is_deny
            && is_named
            && is_cryptographic
            && !administers
            && !requires_service(rule)
    };
    side.actor.policies == Policies::Known || side.rules.iter().any(admits)
}

fn operations_of<'u>(uses: impl Iterator<Item = &'u Use>) -> Operations {
    uses.flat_map(|usage| usage.operations.iter()).collect()
}

/// Returns whether a rule is written for this key and this principal, and is no permission on `*` or for a whole
/// account.
fn names_key_or_caller(rule: &Rule, named: PrincipalMatch) -> bool {
    match rule.layer {
        Layer::Identity => rule.key_ids.is_some(),
        Layer::Key => named > PrincipalMatch::Account && !rule.names_everyone(),
        Layer::Boundary | Layer::ServiceControl | Layer::ResourceControl => false,
    }
}

/// Returns whether a rule holds only for the requests of a service.
fn requires_service(rule: &Rule) -> bool {
    rule.conditions
        .iter()
        .filter(|it| !it.is_negated() && !it.operator_has("ifexists") && !it.operator_has("null"))
        .any(|it| {
            it.key == "kms:viaservice"
                || it.key.strip_prefix("kms:encryptioncontext:").and_then(writer_of_context).is_some()
        })
}
