//! The kinds of steps, when each is possible, and how likely it is. The submodules perform them as the manual says.
//!
//! A step may fail as long as it has changed nothing. Once it has destroyed data, or started a procedure that the
//! manual promises can be finished, an error fails the test.

mod backups;
mod hosts;
mod identities;
mod members;
mod regions;

use std::path::{Path, PathBuf};

use fastrand::Rng;

use crate::check::check;
use crate::command::CommandError;
use crate::layout::{Layout, Node, REGIONS};
use crate::ledger::{Change, Ledger};
use crate::site::Site;

type StepResult = Result<Change, CommandError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepKind {
    Backup,
    /// Takes a backup while some Regions have no quorum.
    PartialBackup,
    Restore,
    /// Restores only the certificate authority (CA) from a backup.
    RestoreAuthority,
    AddNode,
    PromoteNode,
    RemoveNode,
    AddRegion,
    RemoveRegion,
    RemoveLostRegion,
    /// Rebuilds a Region from one surviving node.
    ForceQuorum,
    /// Reconnects a rebuilt Region to the other Regions.
    Reconcile,
    RotateDomainKey,
    RotateCertificates,
    RotateAuthority,
    CreateAccessKey,
    DeleteUser,
    DeleteAccessKey,
    DisableAccessKey,
    StopHost,
    StartHost,
    WipeHost,
    Outage,
}

impl StepKind {
    pub(crate) const ALL: [Self; 23] = [
        Self::Backup,
        Self::PartialBackup,
        Self::Restore,
        Self::RestoreAuthority,
        Self::AddNode,
        Self::PromoteNode,
        Self::RemoveNode,
        Self::AddRegion,
        Self::RemoveRegion,
        Self::RemoveLostRegion,
        Self::ForceQuorum,
        Self::Reconcile,
        Self::RotateDomainKey,
        Self::RotateCertificates,
        Self::RotateAuthority,
        Self::CreateAccessKey,
        Self::DeleteUser,
        Self::DeleteAccessKey,
        Self::DisableAccessKey,
        Self::StopHost,
        Self::StartHost,
        Self::WipeHost,
        Self::Outage,
    ];
}

/// Returns the number of nodes for a new Region.
pub(crate) fn random_size(rng: &mut Rng) -> u8 {
    [1, 2, 3, 3, 3, 3][rng.usize(..6)]
}

/// Returns a random candidate. `Operator::weight` ensures that there is one.
fn choose<T>(candidates: impl IntoIterator<Item = T>, rng: &mut Rng) -> T {
    let candidates: Vec<_> = candidates.into_iter().collect();
    rng.choice(candidates).expect("the step is possible")
}

/// The simulated operator. It owns the cluster, its backups, and the ledger of the writes that must survive.
pub(crate) struct Operator {
    directory: PathBuf,
    pub(crate) site: Site,
    pub(crate) ledger: Ledger,
    pub(crate) rng: Rng,
    /// The number of the current step.
    pub(crate) step: usize,
    /// Whether steps only repair the cluster, and cause no further damage.
    pub(crate) is_repairing: bool,
    backups: Vec<backups::Backup>,
    /// Whether the last step changed the key files or the Regions, after which an operator tends to make a backup.
    is_backup_due: bool,
    /// How many of `REGIONS` have been used.
    used_regions: usize,
}

impl Operator {
    /// Starts a new cluster in an empty directory.
    pub(crate) async fn new(directory: &Path, layout: Layout, mut rng: Rng) -> Self {
        let mut ledger = Ledger { promises: Vec::new(), credentials: identities::declare(directory) };
        let used_regions = layout.regions.len();
        let site = Site::create(directory.join("cluster0"), layout, None, &mut rng).await;
        let mut site = site.expect("a new cluster starts");
        identities::wait_for_declared(&site.layout, &ledger.credentials).await;
        let must_be_healthy = true;
        check(&mut site, &mut ledger, &mut rng.fork(), must_be_healthy).await;
        Self {
            directory: directory.to_owned(),
            site,
            ledger,
            rng,
            step: 0,
            is_repairing: false,
            backups: Vec::new(),
            is_backup_due: false,
            used_regions,
        }
    }

    /// Returns how likely a step is now, or 0 if it is impossible.
    pub(crate) fn weight(&self, kind: StepKind) -> usize {
        let layout = &self.site.layout;
        let has_authority = self.site.ca_host.is_some();
        let has_any = |filter: fn(&Node) -> bool| layout.nodes.iter().any(filter);
        let needs_reconciliation = layout.regions.iter().any(|region| region.needs_reconciliation);
        let can_add_region = layout.regions.len() < 3 && self.used_regions < REGIONS.len();
        let (is_possible, weight) = match kind {
            StepKind::Backup if self.is_backup_due => (layout.all_have_quorum(), 40),
            StepKind::Backup => (layout.all_have_quorum(), 6),
            StepKind::PartialBackup => (self.is_partly_available(), 8),
            StepKind::Restore => (!self.backups.is_empty(), 4),
            StepKind::RestoreAuthority if has_authority => (self.authority_backup().is_some(), 2),
            StepKind::RestoreAuthority => (self.authority_backup().is_some(), 20),
            StepKind::AddNode => (has_authority && !self.growable_regions().is_empty(), 6),
            StepKind::PromoteNode => (!self.promotable_nodes().is_empty(), 3),
            StepKind::RemoveNode if has_any(|node| node.is_wiped) => (!self.removable_nodes().is_empty(), 4),
            StepKind::RemoveNode => (!self.removable_nodes().is_empty(), 1),
            StepKind::AddRegion => (has_authority && can_add_region && has_any(Node::is_active_voter), 4),
            StepKind::RemoveRegion => (layout.regions.len() > 1 && layout.is_connected(), 2),
            StepKind::RemoveLostRegion => (!self.expendable_regions().is_empty(), 3),
            StepKind::ForceQuorum if has_any(|node| !node.is_started) => (!self.survivors().is_empty(), 4),
            StepKind::ForceQuorum => (!self.survivors().is_empty(), 1),
            StepKind::Reconcile => (needs_reconciliation && layout.all_have_quorum(), 10),
            StepKind::RotateDomainKey if has_any(|node| !node.is_started) => (layout.all_have_quorum(), 2),
            StepKind::RotateDomainKey => (layout.all_have_quorum(), 8),
            StepKind::RotateCertificates | StepKind::RotateAuthority => (has_authority, 1),
            StepKind::CreateAccessKey => (layout.accepts_identity_writes(), 3),
            StepKind::DeleteUser | StepKind::DeleteAccessKey | StepKind::DisableAccessKey => {
                (!self.revocable_credentials().is_empty(), 4)
            }
            StepKind::StopHost if has_any(|node| !node.is_started) => (has_any(|node| node.is_started), 1),
            StepKind::StopHost => (true, 10),
            StepKind::StartHost if layout.all_have_quorum() => (has_any(|node| !node.is_started), 3),
            StepKind::StartHost => (has_any(|node| !node.is_started), 12),
            StepKind::WipeHost => (!self.wipeable_hosts().is_empty(), 2),
            StepKind::Outage => (true, 2),
        };
        if is_possible { weight } else { 0 }
    }

    /// Returns the next step that the manual prescribes for the cluster's condition, or `None` if it is healthy.
    pub(crate) fn next_repair(&self) -> Option<StepKind> {
        let layout = &self.site.layout;
        let has_any = |filter: fn(&Node) -> bool| layout.nodes.iter().any(filter);
        let repairs = [
            (StepKind::StartHost, has_any(|node| !node.is_started && !node.is_wiped)),
            (StepKind::ForceQuorum, !layout.without_quorum().is_empty()),
            (StepKind::RemoveNode, has_any(|node| node.is_wiped)),
            (StepKind::PromoteNode, has_any(|node| !node.is_voter)),
            (StepKind::Reconcile, !layout.is_connected()),
        ];
        repairs.into_iter().find_map(|(kind, is_needed)| is_needed.then_some(kind))
    }

    pub(crate) async fn perform(&mut self, kind: StepKind) -> StepResult {
        self.is_backup_due = matches!(kind, StepKind::RotateDomainKey | StepKind::AddRegion | StepKind::RemoveRegion);
        match kind {
            StepKind::Backup | StepKind::PartialBackup => {
                let is_partial = kind == StepKind::PartialBackup;
                self.back_up(is_partial).await
            }
            StepKind::Restore => self.restore().await,
            StepKind::RestoreAuthority => self.restore_authority().await,
            StepKind::AddNode => self.add_node().await,
            StepKind::PromoteNode => self.promote_node().await,
            StepKind::RemoveNode => self.remove_node().await,
            StepKind::AddRegion => self.add_region().await,
            StepKind::RemoveRegion => self.remove_region().await,
            StepKind::RemoveLostRegion => self.remove_lost_region().await,
            StepKind::ForceQuorum => self.force_quorum().await,
            StepKind::Reconcile => self.reconcile().await,
            StepKind::RotateDomainKey => self.rotate_domain_key().await,
            StepKind::RotateCertificates => self.rotate_certificates("").await,
            StepKind::RotateAuthority => self.rotate_authority().await,
            StepKind::CreateAccessKey => self.create_access_key().await,
            StepKind::DeleteUser | StepKind::DeleteAccessKey | StepKind::DisableAccessKey => self.revoke(kind).await,
            StepKind::StopHost => self.stop_host().await,
            StepKind::StartHost => self.start_host().await,
            StepKind::WipeHost => self.wipe_host().await,
            StepKind::Outage => self.outage().await,
        }
    }

    async fn run_on_random_host(&mut self, line: &str) -> Result<String, CommandError> {
        self.site.run_on_random_host(&mut self.rng, line).await
    }

    async fn rotate_domain_key(&mut self) -> StepResult {
        // A rotation cannot finish while a node is down, and then continues in the background.
        let can_finish = self.site.layout.nodes.iter().all(|node| node.is_started && !node.is_wiped);
        let wait = if can_finish { "20s" } else { "1s" };
        self.run_on_random_host(&format!("domain-key rotate --wait {wait}")).await?;
        Ok(Change::None)
    }

    async fn rotate_certificates(&mut self, flags: &str) -> StepResult {
        let line = format!("cluster certs rotate {flags}");
        let rotate = self.site.command(self.site.ca_host.unwrap(), &line);
        rotate.run_with_random_interruption(&mut self.rng).await?;
        Ok(Change::None)
    }

    async fn rotate_authority(&mut self) -> StepResult {
        self.outdate_authority_backups();
        self.rotate_certificates("--authority").await
    }
}
