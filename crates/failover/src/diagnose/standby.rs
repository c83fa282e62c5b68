//! Recognizes a deployment in which each Region has its own role, so that a finding suggests `--standby` instead of
//! wider access.
//!
//! For example, `role/app-us` may use only the primary key, and `role/app-eu` only the replica. The second is the *twin*
//! of the first: it can make the failed request in the surviving Region, and cannot make it in the lost one. Only the
//! user knows whether it really takes over, so the failure stays until the flag says so.

use std::cmp::Reverse;
use std::rc::Rc;

use keyrum_authz::{PrincipalKind, PrincipalMatch};
use keyrum_types::GrantOperation;
use keyrum_types::text::shell_quote;

use crate::cohorts::Representative;
use crate::operations::Operations;
use crate::probe::Probe;
use crate::regional_key::RegionalKey;
use crate::rule::Layer;
use crate::side::Side;
use crate::site::{Actor, Policies};

/// The most principals that are tried as twins on one key.
const CANDIDATES_MAX: usize = 64;

/// The principal that may take over from another.
pub(crate) struct Twin {
    /// A sentence, without its period, that suggests the flag.
    pub(crate) advice: String,
    /// Whether the two have the same logical ID or similar names.
    pub(crate) is_likely: bool,
}

/// Returns those users and roles among `principals` whose access to the two keys may differ.
pub(crate) fn candidates(
    lost: &RegionalKey<'_>,
    survivor: &RegionalKey<'_>,
    principals: Vec<Representative>,
    operations: Operations,
) -> Vec<Rc<Actor>> {
    let region = survivor.region().as_str();
    let own_terms = |side: &Side<'_>| {
        let own =
            side.rules.iter().filter(|(rule, named)| *named > PrincipalMatch::Account && !rule.layer.is_control());
        Vec::from_iter(own.map(|(rule, _)| rule.terms_id))
    };
    let may_differ = |actor: &Rc<Actor>| {
        let there = side_of(survivor, actor);
        let rules = there.rules.iter().filter(|(rule, _)| !rule.layer.is_control());
        let mut values = rules.flat_map(|(rule, _)| &rule.conditions).flat_map(|c| &c.values);
        matches!(actor.kind, PrincipalKind::AssumedRole | PrincipalKind::User)
            && there.may_allow(operations)
            && (values.any(|value| value.contains(region)) || own_terms(&there) != own_terms(&side_of(lost, actor)))
    };

    let differing = principals.into_iter().filter(|principal| may_differ(&principal.actor));
    differing
        .flat_map(|Representative { actor, peers }| [actor].into_iter().chain(peers))
        .take(CANDIDATES_MAX)
        .collect()
}

/// Returns the twin of the principal of `lost`, for a request that it can make there, but not on `survivor`.
pub(crate) fn twin(
    lost: &Side<'_>,
    survivor: &RegionalKey<'_>,
    candidates: &[Rc<Actor>],
    (operation, request): (GrantOperation, &Probe),
) -> Option<Twin> {
    let stacks = lost.regional.site.state.stacks();
    let own_id = stacks.logical_id(&lost.actor.name);
    let likeness = |actor: &Actor| {
        (own_id.is_some() && own_id == stacks.logical_id(&actor.name), shared_percent(&lost.actor.name, &actor.name))
    };
    let others = candidates.iter().filter(|actor| actor.kind == lost.actor.kind && actor.id != lost.actor.id);
    let mut ranked = Vec::from_iter(others);
    ranked.sort_by_cached_key(|actor| Reverse(likeness(actor)));

    let twin = ranked.into_iter().find(|actor| {
        let there = side_of(survivor, actor);
        has_own_access(&there, operation, &there.equivalent_probe(request, lost))
            && !has_own_access(&side_of(lost.regional, actor), operation, request)
    })?;

    // One flag serves both directions, if it starts with the role of the primary key's Region.
    let account = survivor.key.account;
    let own = lost.actor.label(account);
    let other = twin.label(account);
    let pair = if survivor.is_primary() { format!("{other}={own}") } else { format!("{own}={other}") };
    let (has_same_id, shared) = likeness(twin);
    Some(Twin {
        advice: format!("If {other} takes over in {}, use --standby {}", survivor.region(), shell_quote(&pair)),
        is_likely: has_same_id || shared >= 50,
    })
}

fn side_of<'s>(regional: &'s RegionalKey<'s>, actor: &Actor) -> Side<'s> {
    Side::new(regional, regional.site.actor(&actor.name, regional.key.account))
}

/// Returns whether a side allows a request, and not only because of a policy that the authorizer assumes.
fn has_own_access(side: &Side<'_>, operation: GrantOperation, probe: &Probe) -> bool {
    let is_named =
        || side.strongest_allow(Layer::Key, operation, probe).is_some_and(|(_, named)| named > PrincipalMatch::Account);
    side.allows(operation, probe) && (side.actor.policies == Policies::Known || is_named())
}

/// Returns how much of the shorter name, without its path, the two principals have in common at its start and end.
fn shared_percent(one: &str, other: &str) -> usize {
    let [one, other] = [one, other].map(|arn| arn.rsplit('/').next().unwrap_or(arn).as_bytes());
    let start = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let end = one.iter().rev().zip(other.iter().rev()).take_while(|(a, b)| a == b).count();
    100 * (start + end) / one.len().min(other.len()).max(1)
}
