//! Defines an [`Attempt`], which is a use of a key under one of its names, and decides whether a [`Survivor`] serves it.

use std::cell::OnceCell;
use std::rc::Rc;

use keyrum_types::{GrantOperation, KeyState};

use crate::compare::{Comparison, Decision, Use};
use crate::findings::Diagnosis;
use crate::probe::Probe;
use crate::regional_key::RegionalKey;
use crate::resource_grants;
use crate::side::Side;
use crate::site::Actor;

/// The key's copy in a surviving Region.
pub(crate) struct Survivor<'s> {
    pub(crate) regional: RegionalKey<'s>,
    /// Why nobody can use it, such as its key state.
    pub(crate) obstacle: Option<Diagnosis>,
    /// The principals that may be the standby roles of others. They are looked up at the first denial.
    pub(crate) standby_candidates: OnceCell<Vec<Rc<Actor>>>,
}

/// A principal that can use the key, with its uses.
pub(crate) struct PrincipalUses<'s> {
    pub(crate) comparison: Comparison<'s>,
    pub(crate) uses: Rc<[Use]>,
    /// The other principals that have the same uses, with the same decisions.
    pub(crate) peers: Vec<Rc<Actor>>,
}

impl PrincipalUses<'_> {
    /// Returns the principal and its peers.
    pub(crate) fn everyone(&self) -> impl Iterator<Item = &Actor> {
        [&self.comparison.lost.actor].into_iter().chain(&self.peers).map(Rc::as_ref)
    }
}

/// A use, with the name by which it refers to the key.
pub(crate) struct Attempt<'a> {
    pub(crate) comparison: &'a Comparison<'a>,
    pub(crate) peers: &'a [Rc<Actor>],
    pub(crate) usage: &'a Use,
    /// `None` if the request names the key by its ID.
    pub(crate) alias: Option<&'a String>,
}

impl<'a> Attempt<'a> {
    /// Returns the request to the lost Region.
    pub(crate) fn request(&self) -> Probe {
        Probe { alias: self.alias.cloned(), ..self.usage.probe.clone() }
    }

    /// Returns the authorizer's decisions in a survivor's Region: one for each of the principal's *successors*, which
    /// act for it after a failover. They are the principal itself, a *standby role* that takes over from it, or both.
    pub(crate) fn decisions(&self, survivor: &Survivor<'_>) -> impl Iterator<Item = (&'a Side<'a>, &'a Decision)> {
        let decisions = self.comparison.surviving_sides.iter().zip(&self.usage.decisions);
        decisions.filter(|(side, _)| side.region() == survivor.regional.region())
    }

    /// Returns the survivor's obstacle, unless the use works despite it: GetPublicKey on a disabled key, or DescribeKey on
    /// any.
    pub(crate) fn obstacle<'s>(&self, survivor: &'s Survivor<'_>) -> Option<&'s Diagnosis> {
        // Both are alone in their classes, so this exempts no other operation.
        let is_exempt = match self.usage.operations.first() {
            GrantOperation::GetPublicKey => survivor.regional.key.state == KeyState::Disabled,
            operation => operation == GrantOperation::DescribeKey,
        };
        if is_exempt { None } else { survivor.obstacle.as_ref() }
    }

    /// Returns the attempt's alias, if it does not point to the survivor.
    pub(crate) fn missing_alias(&self, survivor: &Survivor<'_>) -> Option<&'a String> {
        self.alias.filter(|alias| !survivor.regional.aliases.contains(alias))
    }

    /// Returns whether only authorization can make the request fail.
    pub(crate) fn reaches(&self, survivor: &Survivor<'_>) -> bool {
        self.obstacle(survivor).is_none() && self.missing_alias(survivor).is_none()
    }

    /// Returns whether the survivor's Region authorizes at least one of the principal's successors.
    pub(crate) fn is_allowed(&self, survivor: &Survivor<'_>) -> bool {
        self.decisions(survivor).any(|(_, decision)| *decision == Decision::Allowed)
    }

    /// Returns whether the attempt is known to succeed on the survivor. An undecided attempt is not.
    pub(crate) fn is_served_by(&self, survivor: &Survivor<'_>) -> bool {
        self.reaches(survivor) && self.is_allowed(survivor)
    }

    /// Returns whether the survivor allows the request by its key ID, or by one of its own aliases.
    pub(crate) fn works_by_any_name(&self, survivor: &Survivor<'_>) -> bool {
        let allows = |(side, decision): (&Side<'_>, &Decision)| {
            if self.usage.is_for_any_name {
                return *decision != Decision::Denied;
            }
            let moved = side.equivalent_probe(&self.usage.probe, &self.comparison.lost);
            let mut names = survivor.regional.aliases.iter().cloned().map(Some).chain([None]);
            names.any(|alias| side.allows(self.usage.operations.first(), &Probe { alias, ..moved.clone() }))
        };
        self.obstacle(survivor).is_none() && self.decisions(survivor).any(allows)
    }

    pub(crate) fn is_explicitly_denied_by(&self, survivor: &Survivor<'_>) -> bool {
        self.decisions(survivor).any(|(side, _)| {
            let moved = side.equivalent_probe(&self.usage.probe, &self.comparison.lost);
            side.statements_for(self.usage.operations.first()).any(|rule| rule.is_deny && side.applies(rule, &moved))
        })
    }

    pub(crate) fn uses_resource_grant(&self) -> bool {
        resource_grants::is_use(&self.comparison.lost, self.usage)
    }
}
