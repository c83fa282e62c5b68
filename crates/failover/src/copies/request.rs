//! Decides the request that a service sends to KMS for the data at one end.
//!
//! The service fixes `kms:ViaService` and the encryption context, and `derive` varies what else the rules test. Where
//! the sources leave the context open, there is one *variant* of the request for each possibility. The request is
//! allowed if all variants are, denied if none is, and otherwise undecided.

use std::collections::BTreeSet;
use std::rc::Rc;

use keyrum_authz::{
    AuthorizationRequest, KeyPolicy, Policy, PrincipalMatch, ResourceSide, evaluate, managed_key_policy,
};
use keyrum_server::service_call::ServiceCall;
use keyrum_types::{AliasName, GrantOperation, ManagedService};

use super::audience::RequestContext;
use super::graph::End;
use super::key_names::EndKey;
use super::scene::Scene;
use crate::compare::location_keys;
use crate::consumer::Shown;
use crate::derive::{Probes, open_rules, probes_around};
use crate::doubt::Doubt;
use crate::notes::GapCause;
use crate::operations::Operations;
use crate::probe::Probe;
use crate::rule::Layer;
use crate::side::Side;
use crate::site::{Actor, Policies, Site};
use crate::values::OTHER;

/// Data under one key at one end.
#[derive(Clone)]
pub(super) struct Stock<'a> {
    pub(super) end: &'a End,
    pub(super) key: &'a EndKey,
    /// Whether S3 uses a Bucket Key for it. If that is not settled, this has both values.
    pub(super) bucket_keys: &'static [bool],
    /// Why a file does not show that, if it does not.
    pub(super) unknown_bucket_key: Option<GapCause>,
}

impl<'a> Stock<'a> {
    /// Returns the data that is written to an end itself.
    pub(super) fn own(end: &'a End) -> Self {
        Self::shared(end, &end.key, end)
    }

    /// Returns the data that passes between `end` and `other`. If only one of them has a Bucket Key, S3's guide does
    /// not settle the encryption context.
    pub(super) fn shared(end: &'a End, key: &'a EndKey, other: &End) -> Self {
        let (bucket_keys, unknown_bucket_key): (&[bool], _) = match (&end.bucket_key, &other.bucket_key) {
            (Shown::Known(true), Shown::Known(true)) => (&[true], None),
            (Shown::Known(false), Shown::Known(false)) => (&[false], None),
            (Shown::Unknown(cause), _) | (_, Shown::Unknown(cause)) => (&[false, true], Some(*cause)),
            _ => (&[false, true], None),
        };
        Self { end, key, bucket_keys, unknown_bucket_key }
    }
}

impl Scene<'_> {
    /// Returns the tails of the data that conditions on the encryption context single out for a principal.
    pub(super) fn tails_in_conditions(&self, actor: &Actor, stock: &Stock<'_>) -> BTreeSet<String> {
        let of_key = self.regional(stock.key).into_iter().flat_map(|regional| &regional.rules);
        let conditions = actor.rules.iter().chain(&actor.control_rules).chain(of_key).flat_map(|rule| &rule.conditions);
        let contexts = conditions.filter(|condition| condition.key.starts_with("kms:encryptioncontext:"));
        contexts.flat_map(|condition| &condition.values).filter_map(|value| stock.end.tail_in(value, actor)).collect()
    }
}

/// The decision on a request, from best to worst.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Allowed,
    Undecided(Doubt),
    /// It is allowed with one of the possible encryption contexts. This request has the other.
    DependsOnContext(Probe),
    Denied(Probe),
}

impl Verdict {
    /// Returns a number that is larger for a worse decision.
    pub(super) fn severity(&self) -> u8 {
        match self {
            Self::Allowed => 0,
            Self::Undecided(_) | Self::DependsOnContext(_) => 1,
            Self::Denied(_) => 2,
        }
    }
}

/// One principal's request for some data.
pub(super) struct Request<'a> {
    pub(super) stock: &'a Stock<'a>,
    pub(super) site: &'a Site<'a>,
    pub(super) actor: Rc<Actor>,
    pub(super) operation: GrantOperation,
    /// `None` unless the key is a customer's.
    pub(super) side: Option<Side<'a>>,
    pub(super) variants: Vec<Probe>,
    /// Whether a rule tests something that the service does not fix.
    is_open: bool,
    is_undefined_user: bool,
}

impl<'a> Request<'a> {
    /// Returns the request of the principal with an ARN or a service name. `site` is the stock's Region.
    pub(super) fn new(
        scene: &'a Scene<'a>,
        (site, stock): (&'a Site<'a>, &'a Stock<'a>),
        principal: &str,
        operation: GrantOperation,
        tail: &str,
    ) -> Self {
        let end = stock.end;
        let regional = scene.regional(stock.key);
        let actor = site.actor(principal, regional.map_or(end.account, |regional| regional.key.account));
        let side = regional.map(|regional| Side::new(regional, actor.clone()));

        // A service principal calls KMS itself.
        let via_service = (!actor.is_service()).then(|| end.service.clone());
        let variants = Vec::from_iter(stock.bucket_keys.iter().map(|has_bucket_key| Probe {
            via_service: via_service.clone(),
            encryption_context: end.context(tail, *has_bucket_key),
            ..Probe::default()
        }));
        let is_open = side.as_ref().is_some_and(|side| open_rules(side, &variants, operation).next().is_some());
        let is_undefined_user = actor.policies == Policies::NoSuchPrincipal && !scene.cohorts.has(principal);
        Self { stock, site, actor, operation, side, variants, is_open, is_undefined_user }
    }

    /// Returns the values that the service leaves open and that can decide one of some requests for one operation. They
    /// are written for the Region of the first.
    pub(super) fn open_values<'r>(requests: impl Iterator<Item = &'r Self>) -> Probes
    where
        'a: 'r,
    {
        let requests = Vec::from_iter(requests);
        let mut sides = Vec::new();
        if requests.iter().any(|request| request.is_open) {
            sides.extend(requests.iter().filter_map(|it| Some((it.side.as_ref()?, it.variants.as_slice()))));
        }
        probes_around(&sides, requests[0].operation)
    }

    /// Returns false if no Allow can permit the request, whatever its values.
    pub(super) fn may_be_allowed(&self) -> bool {
        self.side.as_ref().is_none_or(|side| side.may_allow(Operations::only(self.operation)))
    }

    /// Returns whether the decision may differ for another end with the same key.
    pub(super) fn depends_on_end(&self) -> bool {
        let rules = self.actor.rules.iter().chain(&self.actor.control_rules);
        let of_key = self.side.iter().flat_map(|side| &side.rules).map(|(rule, _)| rule);
        rules.chain(of_key).flat_map(|rule| rule.condition_keys()).any(|key| key.starts_with("kms:encryptioncontext:"))
    }

    /// Returns whether the key allows the request to the principal itself, and not only to its account.
    pub(super) fn is_named_by_key(&self) -> bool {
        let is_named = |side: &Side<'_>, probe| {
            let allow = side.strongest_allow(Layer::Key, self.operation, probe);
            allow.is_some_and(|(rule, named)| {
                named > PrincipalMatch::Account || rule.condition_keys().any(|key| key == "aws:principalarn")
            })
        };
        self.side.as_ref().is_some_and(|side| self.variants.iter().any(|probe| is_named(side, probe)))
    }

    /// Decides the request with the values of `open`, which is one of `all.requests`.
    pub(super) fn verdict(&self, open: &Probe, all: &Probes) -> Verdict {
        let with_open_values = |variant: &Probe| Probe {
            via_service: variant.via_service.clone(),
            encryption_context: variant.encryption_context.clone(),
            ..open.clone()
        };
        let mut variants = self.variants.iter().map(with_open_values);
        let Some(side) = &self.side else {
            let denied = variants.find(|probe| *self.stock.key == EndKey::Managed && !self.is_allowed_by_aws(probe));
            return denied.map_or(Verdict::Allowed, Verdict::Denied);
        };
        if self.is_open
            && let Some(doubt) = all.doubts.first()
        {
            return Verdict::Undecided(doubt.clone());
        }

        let mut denied = Vec::new();
        for variant in variants {
            let is_allowed_from = |location: &&Probe| {
                let mut probe = variant.clone();
                probe.conditions.extend(location.conditions.clone());
                let probe = side.locate(probe);
                side.allows(self.operation, &probe) || self.admits_undefined_user(side, &probe)
            };
            match all.locations.iter().filter(is_allowed_from).count() {
                0 => denied.push(variant),
                count if count < all.locations.len() => {
                    let key = open_rules(side, &self.variants, self.operation).flat_map(location_keys).next();
                    return Verdict::Undecided(Doubt::Location(key.unwrap_or_default().to_owned()));
                }
                _ => {}
            }
        }

        let is_always_denied = denied.len() == self.variants.len();
        match denied.pop() {
            None => self.doubt_about_allow(side).map_or(Verdict::Allowed, Verdict::Undecided),
            Some(probe) if !is_always_denied => Verdict::DependsOnContext(probe),
            Some(probe) => self.doubt_about_denial(side, &probe).map_or(Verdict::Denied(probe), Verdict::Undecided),
        }
    }

    /// Returns whether the key itself allows a request to a user of its account that no file defines. The authorizer
    /// denies such a user everything, but in AWS it needs no policy of its own.
    fn admits_undefined_user(&self, side: &Side<'_>, probe: &Probe) -> bool {
        let allow = || side.strongest_allow(Layer::Key, self.operation, probe);
        self.is_undefined_user
            && !side.is_cross_account()
            && allow().is_some_and(|(_, named)| named > PrincipalMatch::Account)
            && !self.is_stopped(side, probe)
    }

    fn is_stopped(&self, side: &Side<'_>, probe: &Probe) -> bool {
        side.statements_for(self.operation).any(|rule| rule.is_deny && side.applies(rule, probe))
    }

    /// Returns a doubt if the authorizer has only assumed that the principal's own policies allow the request.
    fn doubt_about_allow(&self, side: &Side<'_>) -> Option<Doubt> {
        let is_named = || {
            let allows = self.variants.iter().map(|probe| side.strongest_allow(Layer::Key, self.operation, probe));
            allows.flatten().any(|(_, named)| named > PrincipalMatch::Account)
        };
        let is_assumed = self.actor.policies == Policies::AssumedAllowAll && (side.is_cross_account() || !is_named());
        is_assumed.then_some(Doubt::Principal)
    }

    /// Returns a doubt if a policy that Keyrum does not have may allow a denied request.
    fn doubt_about_denial(&self, side: &Side<'_>, probe: &Probe) -> Option<Doubt> {
        if self.is_stopped(side, probe) || side.strongest_allow(Layer::Key, self.operation, probe).is_none() {
            return None;
        }
        if self.actor.policies == Policies::NoSuchPrincipal || self.actor.unknown_boundary.is_some() {
            return Some(Doubt::Principal);
        }
        side.unevaluated(Operations::only(self.operation)).next().cloned().map(Doubt::ManagedPolicy)
    }

    /// Returns whether the end's AWS managed key allows a request. It admits its own account, unless a Deny stops that.
    fn is_allowed_by_aws(&self, probe: &Probe) -> bool {
        let (end, state, region) = (self.stock.end, self.site.state, self.site.region());
        if self.actor.is_service() || self.actor.caller.account != end.account {
            return false;
        }
        let mut rules = self.actor.rules.iter().chain(&self.actor.control_rules);
        if !rules.any(|rule| rule.is_deny && rule.operations.has(self.operation)) {
            return true;
        }

        let decide = || {
            let alias = AliasName::new(&format!("alias/aws/{}", end.service)).ok()?;
            let text = managed_key_policy(region, end.account, &alias, ManagedService::from_alias(&alias)?);
            let policy = Policy::parse_stored(&text).ok()?;
            let call = ServiceCall { via: Some(&end.service), ..ServiceCall::default() };
            let caller = call.apply_to(self.actor.caller.clone(), region).ok()?;
            let resolved = state.resolve_caller(&caller)?;

            let request = AuthorizationRequest {
                requester: resolved.requester(),
                service: "kms",
                action: self.operation.name(),
                resource: &format!("arn:{}:kms:{region}:{}:key/{OTHER}", region.partition(), end.account),
                context: &RequestContext { state, caller: &caller, owner: end.account, probe },
                revised_rules: true,
            };
            let key = ResourceSide::Key { owner: end.account, policy: KeyPolicy::Parsed(&policy), grant: None };
            evaluate(&request, &resolved.identity_policies(), &key).ok()
        };
        decide().is_some()
    }
}
