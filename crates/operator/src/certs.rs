//! `keyrum cluster certs status|rotate`: manages the TLS certificates with which nodes authenticate each other.
//!
//! The command replaces the files itself instead of delegating to the process that runs the nodes, so the same code
//! works for `keyrum cluster up`, `keyrum dev` and a stopped cluster. It then has each running node reload its files
//! and report which certificates it uses.
//!
//! Invariant: after every step, and therefore after any interruption, every node can start with the files on disk, and
//! every running node accepts every other.
//!
//! - A lock on the certificate directory prevents a rotation from running at the same time as another rotation or the
//!   addition of a node.
//! - A node's certificate and private key are separate files, so they cannot be replaced in one atomic step. A rotation
//!   first writes the new key next to the old key. If the old key does not match the certificate, the node loads the
//!   new key.
//! - Certificates are replaced on one node at a time, so a failure affects only one node.
//! - Replacing the certificate authority (CA) takes three steps: trust both CAs, reissue all node certificates, and
//!   remove the old CA. Every running node must confirm a step before the next one begins. An interrupted replacement
//!   leaves the file `authority.next.pem`, from which the next rotation with `--authority` resumes.
//! - A stopped node does not block a rotation, because it reads the certificate directory when it starts. A paused or
//!   unreachable node blocks a CA replacement, because the command cannot confirm which CAs that node trusts.
//!
//! Trade-offs:
//!
//! - An expired certificate proves nothing, so a node on another host cannot be sent a new one. It needs a bundle.
//! - Only the removal of nodes from a multi-host cluster revokes certificates, so any other stolen private key stays
//!   valid until the CA is replaced.
//! - A paused node slows a rotation: on each other node, the old connection to the paused node takes 10 seconds to
//!   close.
//! - Node certificates do not expire unless `--days` is passed, so a stolen private key never expires either. An
//!   unnoticed expiry would stop a healthy cluster, and a host with a wrong clock would lose contact with its peers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_control::admin_client::{AdminClient, AdminError};
use keyrum_control::discovery::RunningCluster;
use keyrum_control::discovery::leader::OrLeader;
use keyrum_control::host::ProcessState;
use keyrum_node::data::DataDir;
use keyrum_peers::certs::{self, CertRotation, Certificate, Validity};
use keyrum_peers::{NodeName, TlsStatus};
use keyrum_runtime::World;
use keyrum_terminal::output;
use tokio::time::{Instant, sleep};

use crate::{Failure, join_names};

mod expired;
mod remote;
mod status;

pub use status::{status, warnings};

/// How long a running node may take to switch all of its connections to new TLS credentials. A connection to a paused
/// peer takes 10 s to close.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a node is polled while it switches.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How far in the past the validity of an expiring certificate starts, to allow for clock skew between hosts.
const BACKDATE_BY: Duration = Duration::from_secs(3600);

const SECONDS_PER_DAY: u64 = 86_400;

/// Why a certificate rotation failed or is incomplete.
#[derive(Debug, thiserror::Error)]
enum CertsError {
    #[error("nothing was changed: there is no node {node}; the cluster has {available}")]
    NoSuchNode { node: NodeName, available: String },
    #[error(
        "nothing was changed: the certificate authority (CA) file {} is missing; copy it from another machine of \
         the cluster",
        file.display()
    )]
    NoAuthority { file: PathBuf },
    #[error(
        "nothing was changed: a replacement of the certificate authority (CA) is unfinished; run `keyrum cluster \
         certs rotate --authority` to finish it and give every node a new certificate"
    )]
    CaReplacementUnfinished,
    #[error(
        "nothing was changed by this command: every running node must confirm the replacement of the certificate \
         authority (CA), but {}. Resume each of these nodes, or stop it with `keyrum fault kill`, and run the \
         command again. A stopped node loads the new CA when it starts", unresponsive.join(", ")
    )]
    UnresponsiveNodes { unresponsive: Vec<String> },
    #[error(
        "nothing was changed by this command: every node must confirm the replacement of the certificate authority \
         (CA), but {}. Start these nodes on their machines and run the command again. Remove a permanently lost \
         node with `keyrum cluster remove`", unresponsive.join(", ")
    )]
    UnreachableNodes { unresponsive: Vec<String> },
    #[error(
        "some nodes did not get a new certificate: {}. They keep using their current certificates. When they are \
         reachable, run `keyrum cluster certs rotate {}`", unresponsive.join(", "), remaining.join(" ")
    )]
    Skipped { unresponsive: Vec<String>, remaining: Vec<String> },
    #[error(
        "the certificates of {} have expired, so these nodes cannot be sent new ones. If this host's clock is right, \
         restart no node, and give each of their hosts a bundle:\n\n{steps}\nThen run this command again, which replaces the \
         bundled private keys and applies your options",
        join_names(nodes)
    )]
    Expired { nodes: Vec<NodeName>, steps: String },
    #[error(
        "{node} did not return a public key to sign. The cluster keeps using its current certificates; check that node's \
         output, and run the same command again"
    )]
    NoPublicKey { node: NodeName },
    #[error(
        "{node} has not fully switched to its new certificate after {} s: {reason}. Finished nodes: {}. Remaining \
         nodes: {}. The cluster keeps using its current certificates; run the same command again to finish",
        SWITCH_TIMEOUT.as_secs(), join_names(done), join_names(remaining)
    )]
    SwitchTimedOut { node: NodeName, reason: String, done: Vec<NodeName>, remaining: Vec<NodeName> },
    #[error(
        "{node} has not confirmed the change of certificate authority (CA) after {} s: {reason}. {state}. The cluster \
         stays available; run the same command again to finish", SWITCH_TIMEOUT.as_secs()
    )]
    CaChangeUnconfirmed { node: NodeName, reason: String, state: &'static str },
}

/// The parameters of a certificate rotation.
pub struct RotationOptions {
    /// The cluster's data directory.
    pub directory: PathBuf,
    /// The nodes whose certificates to replace. An empty list means all nodes.
    pub nodes: Vec<OrLeader<NodeName>>,
    /// Whether to replace the certificate authority too.
    pub authority: bool,
    /// For how many days the new certificates are valid. `None` means that they effectively never expire.
    pub days: Option<u64>,
}

/// Replaces the certificates of a running or stopped cluster, without downtime. It is safe to rerun after an
/// interruption.
pub async fn rotate(options: &RotationOptions) -> Result<(), Failure> {
    let mut cluster_certs = ClusterCerts::open(&options.directory)?;
    let all_nodes = cluster_certs.data_dir.nodes();
    let mut requested = Vec::new();
    for node in &options.nodes {
        requested.push(match node {
            OrLeader::Named(node) => node.clone(),
            leader => leader.resolve(&RunningCluster::find(cluster_certs.data_dir.root()).await?).await?,
        });
    }
    if let Some(unknown) = requested.iter().find(|node| !all_nodes.contains(node)) {
        let node = unknown.clone();
        let available = join_names(&all_nodes);
        return Err(CertsError::NoSuchNode { node, available }.into());
    }

    if cluster_certs.data_dir.manifest().is_multi_host() {
        cluster_certs.check_authority()?;
    }
    // A single-host cluster recovers from a lost CA by creating a new one.
    if certs::is_authority_missing(&cluster_certs.data_dir.certs()) {
        cluster_certs.regenerate_all(&all_nodes).await?;
        // The regenerated certificates do not expire, so --days requires another rotation.
        if options.days.is_none() {
            return Ok(());
        }
    }

    let rotation = CertRotation::begin(&cluster_certs.data_dir.certs(), &cluster_certs.data_dir.manifest().cluster_id)?;
    // A node may have been added before the rotation took its lock.
    cluster_certs = ClusterCerts::open(&options.directory)?;
    if options.authority {
        return cluster_certs.replace_authority(&rotation, options.days).await;
    }
    if certs::is_replacing_authority(&cluster_certs.data_dir.certs()) {
        return Err(CertsError::CaReplacementUnfinished.into());
    }

    let is_requested = |node: &NodeName| requested.is_empty() || requested.contains(node);
    let nodes: Vec<_> = cluster_certs.data_dir.nodes().into_iter().filter(is_requested).collect();
    cluster_certs.protect_quorums(&rotation, &nodes, options.days).await?;
    let renew = async |node: &NodeName| cluster_certs.renew(&rotation, node, options.days).await;
    cluster_certs.renew_each(&nodes, renew).await
}

/// Access to the certificates of a running or stopped cluster: its files, and the admin APIs of its nodes.
struct ClusterCerts {
    world: World,
    data_dir: DataDir,
    cluster: RunningCluster,
}

/// The result of probing a node for the TLS credentials that it uses. The strings describe the node's condition, such
/// as "paused".
enum TlsProbe {
    /// The node is running, and has reported its credentials.
    Running(TlsStatus),
    /// The node has no process. It will read the files when it starts.
    Stopped(String),
    /// The node did not report its credentials, but may still be running with those that it loaded earlier.
    Unresponsive(String),
    /// The node is running, but cannot be queried because its certificate has expired.
    Expired,
}

impl ClusterCerts {
    fn open(directory: &Path) -> Result<Self, Failure> {
        if let Ok(running) = RunningCluster::supervised(directory) {
            running.check_nodes_not_suspended()?;
        }

        let data_dir = DataDir::read(directory)?;
        Ok(Self { world: World::real(), cluster: RunningCluster::standalone(&data_dir)?, data_dir })
    }

    fn admin(&self, node: &NodeName) -> AdminClient {
        let admin = self.cluster.admin(&self.world, node);
        admin.expect("the data directory records every node that this command contacts")
    }

    /// Returns the state of a node's process, or `None` if no supervisor (`keyrum cluster up` or `keyrum dev`) responds.
    async fn process_state(&self, node: &NodeName) -> Option<ProcessState> {
        let cluster = RunningCluster::supervised(self.data_dir.root()).ok()?;
        Some(cluster.processes().await.ok()?.remove(node)?.condition)
    }

    /// Has a node reload its certificate files, and returns the credentials that it then uses or the reason why they
    /// are unknown.
    async fn probe(&self, node: &NodeName) -> TlsProbe {
        let condition = self.process_state(node).await;
        match &condition {
            None | Some(ProcessState::Running) => {}
            Some(paused @ ProcessState::Paused) => {
                return TlsProbe::Unresponsive(paused.to_string());
            }
            Some(down) => return TlsProbe::Stopped(down.to_string()),
        }

        let admin = self.admin(node);
        match admin.reload_certificates().await {
            Ok(Some(credentials)) => TlsProbe::Running(credentials),
            Ok(None) => TlsProbe::Unresponsive("running without TLS between nodes".to_owned()),
            Err(AdminError::NoResponse { is_certificate_expired: true, .. }) => TlsProbe::Expired,
            // A node on another host may be running even though it is unreachable from here.
            Err(AdminError::NoResponse { cause, .. }) if !self.data_dir.is_own(node) => {
                TlsProbe::Unresponsive(format!("unreachable: {cause}"))
            }
            // The admin port is closed. If the supervisor reports a running process, the node is still starting.
            Err(AdminError::NoResponse { .. }) if !admin.is_listening().await => match condition {
                Some(_) => TlsProbe::Unresponsive("starting".to_owned()),
                None => TlsProbe::Stopped("not running".to_owned()),
            },
            // The port belongs to a node of another directory.
            Err(AdminError::Rejected { .. }) if condition.is_none() && !admin.is_running().await => {
                TlsProbe::Stopped("not running".to_owned())
            }
            Err(error) => TlsProbe::Unresponsive(format!("unreachable: {error}")),
        }
    }

    /// Returns the validity period of a certificate that expires in `days` days, or `None` if it should not expire.
    fn validity(&self, days: Option<u64>) -> Option<Validity> {
        let now_seconds = self.world.clock.now().0 / 1000;
        days.map(|days| Validity {
            from: now_seconds.saturating_sub(BACKDATE_BY.as_secs()),
            until: now_seconds + days * SECONDS_PER_DAY,
        })
    }

    /// Waits until a node's credentials satisfy `is_done`, or the node has no process. After a timeout, returns the
    /// reason why it is not done.
    async fn wait_for(&self, node: &NodeName, is_done: impl Fn(&TlsStatus) -> bool) -> Result<TlsProbe, String> {
        let deadline = Instant::now() + SWITCH_TIMEOUT;
        loop {
            let reason = match self.probe(node).await {
                TlsProbe::Running(credentials) if is_done(&credentials) => {
                    return Ok(TlsProbe::Running(credentials));
                }
                TlsProbe::Stopped(condition) => return Ok(TlsProbe::Stopped(condition)),
                TlsProbe::Running(credentials) => credentials.problem.unwrap_or_else(|| {
                    format!("{} connections still use the previous certificate", credentials.outdated_connections)
                }),
                TlsProbe::Unresponsive(condition) => format!("the node is {condition}"),
                TlsProbe::Expired => "the node still uses an expired certificate".to_owned(),
            };
            if Instant::now() > deadline {
                return Err(reason);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates a new CA and all certificates after the previous CA was lost. Without that CA, nothing can sign a
    /// certificate that the running nodes already trust, so they briefly reject each other.
    async fn regenerate_all(&self, nodes: &[NodeName]) -> Result<(), Failure> {
        self.data_dir.ensure_certs()?;
        output::print(
            "the certificate authority (CA) was missing: created a new CA, and issued a certificate for every node\n",
        )?;
        // Probing makes all nodes load their new files now, instead of at their next periodic check.
        join_all(nodes.iter().map(|node| self.probe(node))).await;
        let certs_dir = self.data_dir.certs();
        let read_certificate = async |node: &NodeName| Ok(certs::node_certificate(&certs_dir, &node.region, node.id)?);
        self.renew_each(nodes, read_certificate).await
    }

    /// Gives nodes new certificates one at a time, so that a failure affects only one node. Nodes on other hosts that are
    /// unreachable, or whose certificates have expired, are skipped and reported in the error at the end.
    async fn renew_each(
        &self,
        nodes: &[NodeName],
        renew: impl AsyncFn(&NodeName) -> Result<Certificate, Failure>,
    ) -> Result<(), Failure> {
        let mut unresponsive = Vec::new();
        let mut remaining = Vec::new();
        let mut expired = Vec::new();
        for (position, node) in nodes.iter().enumerate() {
            let probed = self.probe(node).await;
            let was_expired = matches!(probed, TlsProbe::Expired);
            let is_paused = match probed {
                TlsProbe::Unresponsive(condition) if !self.data_dir.is_own(node) => {
                    unresponsive.push(format!("{node} is {condition}"));
                    remaining.push(node.to_string());
                    continue;
                }
                TlsProbe::Expired if !self.data_dir.is_own(node) => {
                    expired.push(node.clone());
                    continue;
                }
                TlsProbe::Unresponsive(_) => self.process_state(node).await == Some(ProcessState::Paused),
                _ => false,
            };

            let certificate = renew(node).await?;
            let short_fingerprint = status::abbreviate(&certificate.fingerprint);
            if is_paused {
                output::print(&format!(
                    "{node}: paused; it will load its new certificate {short_fingerprint} when it resumes\n"
                ))?;
                continue;
            }

            let is_done = |credentials: &TlsStatus| {
                credentials.presented.fingerprint == certificate.fingerprint && credentials.outdated_connections == 0
            };
            let line = match self.wait_for(node, is_done).await {
                Ok(TlsProbe::Stopped(condition)) => {
                    format!("{condition}; it will load its new certificate {short_fingerprint} when it starts")
                }
                Ok(_) if was_expired => format!("uses its new certificate {short_fingerprint} for new connections"),
                Ok(_) => {
                    format!("switched all connections to its new certificate {short_fingerprint}")
                }
                Err(reason) => {
                    return Err(CertsError::SwitchTimedOut {
                        node: node.clone(),
                        reason,
                        done: nodes[..position].to_vec(),
                        remaining: nodes[position + 1..].to_vec(),
                    }
                    .into());
                }
            };
            output::print(&format!("{node}: {line}\n"))?;
        }

        if !expired.is_empty() {
            for condition in &unresponsive {
                output::print(&format!("{condition}, so it keeps its current certificate\n"))?;
            }
            return Err(self.expired_error(expired).into());
        }
        if unresponsive.is_empty() { Ok(()) } else { Err(CertsError::Skipped { unresponsive, remaining }.into()) }
    }

    /// Replaces the CA in three steps: trust both CAs, reissue all certificates, and remove the old CA. Every running
    /// node confirms a step before the next one begins.
    async fn replace_authority(&self, rotation: &CertRotation, days: Option<u64>) -> Result<(), Failure> {
        let nodes = self.data_dir.nodes();
        let mut unresponsive = Vec::new();
        let mut expired = Vec::new();
        for node in &nodes {
            match self.probe(node).await {
                TlsProbe::Unresponsive(condition) => unresponsive.push(format!("{node} is {condition}")),
                TlsProbe::Expired => expired.push(node.clone()),
                TlsProbe::Running(_) | TlsProbe::Stopped(_) => {}
            }
        }

        // A node can confirm nothing until it has a valid certificate.
        self.replace_expired(rotation, expired, days).await?;
        if !unresponsive.is_empty() {
            return Err(if self.data_dir.manifest().is_multi_host() {
                CertsError::UnreachableNodes { unresponsive }.into()
            } else {
                CertsError::UnresponsiveNodes { unresponsive }.into()
            });
        }

        // Step 1: every node trusts both CAs.
        let next_ca = rotation.next_authority()?.fingerprint;
        let short_fingerprint = status::abbreviate(&next_ca);
        rotation.trust_next_too()?;
        self.distribute_trust(rotation).await?;
        let trusts = |credentials: &TlsStatus| credentials.trusted.contains(&next_ca);
        let state_after_step_1 = "Nodes are configured to trust both the old and the new CA";
        self.wait_for_all(&nodes, trusts, state_after_step_1).await?;
        output::print(&format!("every node now also trusts the new certificate authority (CA) {short_fingerprint}\n"))?;

        // Step 2: the new CA issues all node certificates, and the operator certificates that `keyrum` commands use.
        let renew = async |node: &NodeName| self.renew(rotation, node, days).await;
        self.renew_each(&nodes, renew).await?;

        self.renew_operators(rotation).await?;
        // Step 3: every node stops trusting the old CA.
        rotation.trust_next_only()?;
        self.distribute_trust(rotation).await?;
        let only_next_ca = std::slice::from_ref(&next_ca);
        let trusts_only =
            |credentials: &TlsStatus| credentials.trusted == only_next_ca && credentials.outdated_connections == 0;
        let state_after_step_2 = "Every node has a certificate from the new CA";
        self.wait_for_all(&nodes, trusts_only, state_after_step_2).await?;
        rotation.promote_next_authority()?;
        output::print(&format!("every node now trusts only the new certificate authority (CA) {short_fingerprint}\n"))?;
        Ok(())
    }

    /// Waits until every running node confirms a step of the CA replacement. `state` describes the progress so far, for
    /// the error message.
    async fn wait_for_all(
        &self,
        nodes: &[NodeName],
        is_done: impl Fn(&TlsStatus) -> bool,
        state: &'static str,
    ) -> Result<(), Failure> {
        for node in nodes {
            let confirmed = self.wait_for(node, &is_done).await;
            confirmed.map_err(|reason| CertsError::CaChangeUnconfirmed { node: node.clone(), reason, state })?;
        }
        Ok(())
    }
}
