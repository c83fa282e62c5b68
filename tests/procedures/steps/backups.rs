//! Backups, each of which is restored and checked at once, and the restores that replace the cluster or its CA.

use super::{Operator, StepResult, choose, random_size};
use crate::check::check;
use crate::command::or_already_done;
use crate::layout::{Layout, Node};
use crate::ledger::{Change, Ledger};
use crate::site::Site;

/// A backup that `cluster backup` and `cluster restore --check` have accepted.
#[derive(Clone)]
pub(super) struct Backup {
    /// The path, followed by the flag that `cluster restore` needs for a partial backup.
    arguments: String,
    layout: Layout,
    /// The promises (acknowledged ciphertexts and revocations) from before the backup began.
    ledger: Ledger,
    /// The Regions that a partial backup lacks.
    omitted: Vec<&'static str>,
    /// Whether the backup was taken from the current cluster since the last attempt to replace the CA.
    has_current_authority: bool,
}

impl Backup {
    /// Drops the promises that a partial backup may lack according to `contents`, the output of
    /// `cluster restore --check`. The backup must keep the promises of every Region with a quorum.
    fn drop_missing_promises(&mut self, contents: &str) {
        let original = self.layout.clone();
        for region in original.region_names() {
            let nodes = original.select(|node| node.region == region);
            if nodes.iter().any(|node| original.must_serve(node)) {
                continue;
            }
            let is_source = |node: &Node| {
                contents.contains(&format!("{region} had no quorum, so its state is that of node {},", node.id))
            };
            if let Some(source) = nodes.into_iter().find(is_source) {
                self.layout.region_mut(region).needs_reconciliation = true;
                self.ledger.apply(Change::QuorumForced(vec![source]));
            } else if contents.contains(&format!("{region} is omitted")) {
                self.layout.regions.retain(|other| other.name != region);
                self.ledger.apply(Change::RegionRemoved { region, is_drained: false });
                self.omitted.push(region);
            }
        }
    }
}

impl Operator {
    /// Returns whether some Regions serve requests and others have no quorum.
    pub(super) fn is_partly_available(&self) -> bool {
        let layout = &self.site.layout;
        !layout.all_have_quorum() && layout.nodes.iter().any(|node| layout.must_serve(node))
    }

    /// Takes a backup, restores it into a temporary cluster with one node per Region, and checks that cluster.
    pub(super) async fn back_up(&mut self, is_partial: bool) -> StepResult {
        let path = self.directory.join(format!("backup{}", self.step));
        let flag = if is_partial { "--partial" } else { "" };
        let mut backup = Backup {
            arguments: format!("{} {flag}", path.display()),
            layout: self.site.layout.clone(),
            ledger: self.ledger.clone(),
            omitted: Vec::new(),
            has_current_authority: self.site.layout.is_multi_host && self.site.ca_host.is_some(),
        };
        let arguments = &backup.arguments;
        let format = choose(["--archive", "--archive", ""], &mut self.rng);
        let copied = self.run_on_random_host(&format!("cluster backup --output {arguments} {format}")).await;
        or_already_done(copied, "already exists")?;
        let verify = self.site.command(1, &format!("cluster restore {arguments} --check"));
        let contents = verify.run().await.expect("a new backup passes its check");
        eprintln!("      {}", contents.trim().replace('\n', " "));
        if is_partial {
            backup.drop_missing_promises(&contents);
        }

        eprintln!("  Checking the backup in a temporary cluster.");
        let mut layout = backup.layout.clone().with_new_nodes(|| 1);
        layout.is_multi_host = false;
        let mut site = self.restored_site(&backup, layout).await;
        let mut ledger = Ledger::default();
        ledger.apply(Change::Restored(backup.ledger.clone()));
        let must_be_healthy = false;
        check(&mut site, &mut ledger, &mut self.rng.fork(), must_be_healthy).await;
        site.shut_down().await;
        self.backups.push(backup);
        Ok(Change::None)
    }

    /// Replaces the cluster with a new one from a backup, which may have other numbers of nodes.
    pub(super) async fn restore(&mut self) -> StepResult {
        let backup = choose(&self.backups, &mut self.rng).clone();
        let layout = backup.layout.clone().with_new_nodes(|| random_size(&mut self.rng));
        self.site.shut_down().await;
        self.site = self.restored_site(&backup, layout).await;
        self.outdate_authority_backups();
        Ok(Change::Restored(backup.ledger))
    }

    async fn restored_site(&mut self, backup: &Backup, layout: Layout) -> Site {
        let directory = self.directory.join(format!("cluster{}", self.step));
        let site = Site::create(directory, layout, Some(&backup.arguments), &mut self.rng).await;
        let site = site.expect("an accepted backup can be restored and started");
        if !backup.omitted.is_empty() {
            let line = format!("cluster remove-region {} --lost --yes", backup.omitted.join(" "));
            site.retry_until_success(&mut self.rng, &line).await;
        }
        site
    }

    /// Returns the latest backup that has the current certificate authority (CA).
    pub(super) fn authority_backup(&self) -> Option<&Backup> {
        self.backups.iter().rfind(|backup| backup.has_current_authority)
    }

    pub(super) fn outdate_authority_backups(&mut self) {
        for backup in &mut self.backups {
            backup.has_current_authority = false;
        }
    }

    /// Gives the CA to a remaining host. If a host still has the CA's private key, it loses that key first.
    pub(super) async fn restore_authority(&mut self) -> StepResult {
        if let Some(host) = self.site.ca_host.take() {
            self.site.delete(host, "certs/authority.key");
        }
        let host = choose(self.site.layout.hosts(Node::is_intact_voter), &mut self.rng);
        let backup = &self.authority_backup().unwrap().arguments;
        let restore = self.site.command(host, &format!("cluster restore {backup} --authority-only"));
        if let Err(error) = restore.run_with_random_interruption(&mut self.rng).await {
            // A backup lacks the CA if the host with the CA was down.
            self.outdate_authority_backups();
            return Err(error);
        }
        self.site.ca_host = Some(host);
        Ok(Change::None)
    }
}
