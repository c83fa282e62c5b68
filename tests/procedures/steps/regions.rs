//! Steps that add and remove Regions, and that reconcile a Region with the others after it was rebuilt from one node.

use super::{Operator, StepResult, choose, random_size};
use crate::layout::{Node, REGIONS, Region, address, ports};
use crate::ledger::Change;

impl Operator {
    pub(super) async fn add_region(&mut self) -> StepResult {
        let region = REGIONS[self.used_regions];
        let mut hosts = self.healthy_hosts();
        self.rng.shuffle(&mut hosts);
        hosts.truncate(random_size(&mut self.rng).into());
        if hosts.is_empty() {
            hosts.extend(self.site.ca_host);
        }
        let mut nodes: Vec<_> = (1..).zip(&hosts).map(|(id, &host)| Node::new(region, id, host)).collect();
        let placement = if self.site.layout.is_multi_host {
            let addresses: Vec<_> = hosts.into_iter().map(address).collect();
            let ports = ports(region).map(|port| port.to_string());
            format!("--addresses {} --ports {}", addresses.join(","), ports.join(","))
        } else {
            nodes.iter_mut().for_each(|node| node.is_started = true);
            format!("--nodes {}", nodes.len())
        };
        let line = format!("cluster add-region {region} {placement}");
        let add = self.site.command(self.site.ca_host.unwrap(), &line);
        if let Err(error) = add.run_with_random_interruption(&mut self.rng).await {
            // The command can fail after it has started the Region, which then finishes joining automatically.
            let status = self.site.command(self.site.ca_host.unwrap(), "cluster status --json");
            if !status.run_quietly().await.is_ok_and(|nodes| nodes.contains(region)) {
                return Err(error);
            }
        }
        self.used_regions += 1;
        self.site.layout.regions.push(Region::new(region));
        self.site.layout.nodes.extend(nodes.clone());
        let started = if self.site.layout.is_multi_host {
            self.site.install(&nodes, "").await
        } else {
            self.site.find_urls().await
        };
        started.expect("a registered Region can be started");
        let first = self.site.layout.first_region();
        Ok(Change::RegionAdded { region, first })
    }

    pub(super) async fn remove_region(&mut self) -> StepResult {
        let region = choose(self.site.layout.region_names(), &mut self.rng);
        let line = format!("cluster remove-region {region} --yes");
        match self.run_on_random_host(&line).await {
            Err(error) if error.0.contains("nothing was changed") => return Err(error),
            Err(_) => self.site.retry_until_success(&mut self.rng, &line).await,
            Ok(_) => {}
        }
        let is_drained = true;
        Ok(self.forget_region(region, is_drained))
    }

    /// Returns the Regions that can be removed as lost, because all others serve requests.
    pub(super) fn expendable_regions(&self) -> Vec<&'static str> {
        let layout = &self.site.layout;
        let serves = |region: &Region| region.has_served && layout.has_quorum(region.name);
        let mut names = layout.region_names();
        names.retain(|name| {
            let mut others = layout.regions.iter().filter(|other| other.name != *name);
            layout.regions.len() > 1 && others.all(serves)
        });
        names
    }

    pub(super) async fn remove_lost_region(&mut self) -> StepResult {
        let region = choose(self.expendable_regions(), &mut self.rng);
        let line = format!("cluster remove-region {region} --lost --yes");
        self.site.destroy(|node| node.region == region).await;
        // Forget the Region first, so that only hosts of the remaining Regions are chosen to run the command.
        let is_drained = false;
        let change = self.forget_region(region, is_drained);
        // On one machine, sometimes remove the Region while the cluster is stopped, and rerun the command after the
        // start.
        if !self.site.layout.is_multi_host && self.rng.bool() {
            self.site.stop_supervisor().await;
            self.site.delete(1, region);
            self.site.retry_until_success(&mut self.rng, &line).await;
            let started = self.site.start_supervisor().await;
            started.expect("the cluster starts without its lost Region");
        }
        self.site.retry_until_success(&mut self.rng, &line).await;
        Ok(change)
    }

    /// Drops a Region from the operator's model. `is_drained` is whether it delivered all of its messages first.
    fn forget_region(&mut self, region: &'static str, is_drained: bool) -> Change {
        self.site.forget(|node| node.region == region);
        self.site.layout.regions.retain(|other| other.name != region);
        Change::RegionRemoved { region, is_drained }
    }

    pub(super) async fn reconcile(&mut self) -> StepResult {
        let unreconciled = self.site.layout.regions.iter().filter(|region| region.needs_reconciliation);
        let region = choose(unreconciled, &mut self.rng).name;
        self.run_on_random_host(&format!("cluster reconcile {region}")).await?;
        for region in &mut self.site.layout.regions {
            region.needs_reconciliation = false;
        }
        Ok(Change::None)
    }
}
