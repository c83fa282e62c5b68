//! Checks the loss of each selected Region. It decides which Regions may take over, and runs the checks of one outage.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use keyrum_types::Region;

use crate::deployment::Deployment;
use crate::footnotes::Footnotes;
use crate::gaps::Gaps;
use crate::outage_check::OutageCheck;
use crate::report::Outage;
use crate::selection::Selection;
use crate::site::Site;
use crate::{findings, listed_policies, split_regions, stored_copies};

/// What the checks of all outages share.
pub(crate) struct DeploymentCheck<'s> {
    pub(crate) deployment: &'s Deployment<'s>,
    /// A site for each of the deployment's states.
    pub(crate) sites: &'s [Site<'s>],
    /// A site for each of its widened states.
    pub(crate) widened_sites: &'s [Site<'s>],
    /// The only Region that may take over, if `--to` names one.
    pub(crate) to: Option<&'s Region>,
    pub(crate) selection: &'s Selection,
    pub(crate) gaps: &'s Gaps<'s>,
}

impl<'s> DeploymentCheck<'s> {
    /// Returns the outage of each lost Region, and the Regions that the check needed but could not use.
    pub(crate) fn run(
        &self,
        lost_regions: &[&'s Region],
        notes: &mut Footnotes,
    ) -> (Vec<Outage>, BTreeSet<&'s Region>) {
        let deployment = self.deployment;
        let mut outages = Vec::new();
        let mut unusable = BTreeSet::new();
        for &lost in lost_regions {
            // Without the lost Region's state, its uses are unknown.
            let Some(site) = self.site_of(lost) else {
                unusable.insert(lost);
                outages.push(findings::unreadable_outage(lost));
                continue;
            };

            let check = self.outage_check(site);
            unusable.extend(check.unreachable.iter().copied());

            let mut outage = check.run(notes);
            check.add_widened_failures(self.widened_sites, &deployment.widened.placeholders, &mut outage);
            stored_copies::examine(&deployment.stored_copies, &check, &mut outage, notes);
            listed_policies::examine(&deployment.listed, &check, &mut outage);
            split_regions::examine(&check, &mut outage, notes);
            outages.push(outage);
        }
        (outages, unusable)
    }

    /// Prepares the check of one Region's uses in its *targets*, which may take over: `to`, or else all other Regions.
    fn outage_check(&self, lost: &'s Site<'s>) -> OutageCheck<'s> {
        let deployment = self.deployment;
        let is_target = |region: &&Region| self.to.is_none_or(|to| to == *region);
        let is_down = |region: &&Region| deployment.cluster.unreachable.iter().any(|down| down.region == **region);

        let others = deployment.regions.iter().filter(|region| *region != lost.region());
        let (targets, excluded): (Vec<_>, Vec<_>) = others.partition(is_target);
        let (down, up): (Vec<_>, Vec<_>) = targets.into_iter().partition(is_down);
        let excluded = excluded.into_iter().filter(|region| !is_down(region));

        OutageCheck {
            needs: split_regions::Needs::new(up.len()),
            lost,
            survivors: up.into_iter().filter_map(|region| self.site_of(region)).collect(),
            excluded: excluded.filter_map(|region| self.site_of(region)).collect(),
            unreachable: down,
            to: self.to,
            selection: self.selection,
            calls: &deployment.cluster.calls,
            gaps: self.gaps,
            placeholders: &deployment.placeholders,
            graph: &deployment.graph,
            audience: OnceCell::new(),
        }
    }

    fn site_of(&self, region: &Region) -> Option<&'s Site<'s>> {
        self.sites.iter().find(|site| site.region() == region)
    }
}
