//! `keyrum cluster certs status|rotate`: the certificates by which nodes know each other.
//!
//! The command itself replaces the files, so that it serves `cluster up`, `dev`, and a cluster that
//! does not run; nodes are asked to look at them, and tell what they use. Whatever lies there at any
//! moment, every node can start with it, and one that runs accepts every other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_control::admin::{Admin, AdminError};
use keyrum_control::host::Condition;
use keyrum_control::leader::OrLeader;
use keyrum_control::running::RunningCluster;
use keyrum_node::data::DataFolder;
use keyrum_node::output;
use keyrum_peers::certs::{self, Certificate, Changes, Validity};
use keyrum_peers::{NodeName, TlsStatus};
use keyrum_runtime::World;
use tokio::time::{Instant, sleep};

use crate::Failure;

mod remote;
mod status;

pub use status::{status, warnings};

/// How long a running node may take to have its new TLS credentials alone in use. A peer that is frozen
/// holds up the end of a link for 10 s.
const TAKE_LIMIT: Duration = Duration::from_secs(60);

/// How often it is asked meanwhile.
const ASK_EVERY: Duration = Duration::from_millis(25);

/// How long before now a certificate with an end is valid: clocks of machines differ.
const BACKDATED: Duration = Duration::from_secs(3600);

/// Seconds.
const DAY: u64 = 86_400;

/// Why certificates were not replaced, or not all.
#[derive(Debug, thiserror::Error)]
enum CertsError {
    #[error("nothing was changed: there is no node {node}; the cluster has {have}")]
    NoSuchNode { node: NodeName, have: String },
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
    Replacing,
    #[error(
        "nothing was changed by this command: every running node must confirm the replacement of the certificate \
         authority (CA), but {}. Resume each of these nodes, or stop it with `keyrum cluster kill`, and run the \
         command again. A stopped node loads the new CA when it starts", silent.join(", ")
    )]
    Silent { silent: Vec<String> },
    #[error(
        "nothing was changed by this command: every node must confirm the replacement of the certificate authority \
         (CA), but {}. Start these nodes on their machines and run the command again. Remove a permanently lost \
         node with `keyrum cluster remove`", silent.join(", ")
    )]
    Unreached { silent: Vec<String> },
    #[error(
        "some nodes did not get a new certificate: {}. They keep using their current certificates. When they are \
         reachable, run `keyrum cluster certs rotate {}`", silent.join(", "), left.join(" ")
    )]
    Skipped {
        silent: Vec<String>,
        left: Vec<String>,
    },
    #[error(
        "{node} runs an older version of Keyrum that does not support this request. Upgrade that node first. The \
         cluster keeps using its current certificates"
    )]
    OldProgram { node: NodeName },
    #[error(
        "{node} has not fully switched to its new certificate after {} s: {why}. Finished nodes: {}. Remaining \
         nodes: {}. The cluster keeps using its current certificates; run the same command again to finish",
        TAKE_LIMIT.as_secs(), list(done), list(left)
    )]
    NotTaken {
        node: NodeName,
        why: String,
        done: Vec<NodeName>,
        left: Vec<NodeName>,
    },
    #[error(
        "{node} has not confirmed the change of certificate authority (CA) after {} s: {why}. {state}. The cluster \
         stays available; run the same command again to finish", TAKE_LIMIT.as_secs()
    )]
    NotFollowed {
        node: NodeName,
        why: String,
        state: &'static str,
    },
}

fn list(nodes: &[NodeName]) -> String {
    match nodes {
        [] => "none".to_owned(),
        nodes => {
            let names: Vec<_> = nodes.iter().map(NodeName::to_string).collect();
            names.join(", ")
        }
    }
}

/// Which certificates to replace.
pub struct Rotation {
    /// The cluster's data directory.
    pub directory: PathBuf,
    /// The nodes; all of them if it is empty.
    pub nodes: Vec<OrLeader<NodeName>>,
    /// Whether to replace the certificate authority too.
    pub authority: bool,
    /// How long the new certificates are valid.
    pub days: Option<u64>,
}

/// Replaces certificates while the cluster runs.
pub async fn rotate(args: &Rotation) -> Result<(), Failure> {
    let mut site = ClusterCerts::open(&args.directory)?;
    let all = site.folder.nodes();
    let mut asked = Vec::new();
    for node in &args.nodes {
        asked.push(match node {
            OrLeader::Named(node) => node.clone(),
            leader => {
                leader
                    .resolve(&RunningCluster::find(site.folder.root()).await?)
                    .await?
            }
        });
    }
    if let Some(unknown) = asked.iter().find(|node| !all.contains(node)) {
        let (node, have) = (unknown.clone(), list(&all));
        return Err(CertsError::NoSuchNode { node, have }.into());
    }
    if site.folder.record().is_spread() {
        site.check_authority()?;
    }
    if certs::are_lost(&site.folder.certs()) {
        site.make_anew(&all).await?;
        if args.days.is_none() {
            return Ok(());
        }
    }
    let changes = Changes::begin(&site.folder.certs(), &site.folder.record().cluster_id)?;
    if args.authority {
        return site.replace_authority(&changes, args.days).await;
    }
    if certs::is_replacing_authority(&site.folder.certs()) {
        return Err(CertsError::Replacing.into());
    }
    let named = |node: &NodeName| asked.is_empty() || asked.contains(node);
    let nodes: Vec<_> = all.into_iter().filter(named).collect();
    let renew = async |node: &NodeName| site.renew(&changes, node, args.days).await;
    site.give_each(&nodes, renew).await
}

/// A cluster whose certificates are handled, running or not.
struct ClusterCerts {
    world: World,
    folder: DataFolder,
    reached: RunningCluster,
}

/// What can be known of a node's TLS credentials now.
enum Presence {
    /// It runs, and tells.
    Runs(TlsStatus),
    /// It has no process: it reads the files when it starts.
    Away(String),
    /// It may run with what it once read, and does not tell.
    Silent(String),
}

impl ClusterCerts {
    fn open(directory: &Path) -> Result<Self, Failure> {
        let folder = DataFolder::look(directory)?;
        Ok(Self {
            world: World::real(),
            reached: RunningCluster::standalone(&folder)?,
            folder,
        })
    }

    fn admin(&self, node: &NodeName) -> Admin {
        let admin = self.reached.admin(&self.world, node);
        admin.expect("the node is the folder's")
    }

    /// How the nodes' processes fare, by `REGION/ID`, if there is a supervisor to tell.
    async fn conditions(&self) -> BTreeMap<String, String> {
        let Ok(cluster) = RunningCluster::supervised(self.folder.root()) else {
            return BTreeMap::new();
        };
        let processes = cluster.processes().await.unwrap_or_default().into_iter();
        processes
            .map(|(node, process)| (node, process.condition))
            .collect()
    }

    async fn presence(&self, node: &NodeName) -> Presence {
        let conditions = self.conditions().await;
        let condition = conditions.get(&node.to_string()).map(String::as_str);
        let paused = Condition::Paused.to_string();
        match condition {
            Some(condition) if condition == paused => return Presence::Silent(paused),
            Some(condition) if condition != Condition::Running.to_string() => {
                return Presence::Away(condition.to_owned());
            }
            _ => {}
        }
        let admin = self.admin(node);
        match admin.look_at_certificates().await {
            Ok(Some(credentials)) => Presence::Runs(credentials),
            Ok(None) => Presence::Silent("running without TLS between nodes".to_owned()),
            // It may run there, and nobody get through.
            Err(AdminError::NoAnswer { cause, .. }) if !self.folder.is_own(node) => {
                Presence::Silent(format!("unreachable: {cause}"))
            }
            Err(AdminError::NoAnswer { .. }) if !admin.listens().await => match condition {
                Some(_) => Presence::Silent("starting".to_owned()),
                None => Presence::Away("not running".to_owned()),
            },
            Err(error) => Presence::Silent(format!("unreachable: {error}")),
        }
    }

    fn validity(&self, days: Option<u64>) -> Option<Validity> {
        let now = self.world.clock.now().0 / 1000;
        days.map(|days| Validity {
            from: now.saturating_sub(BACKDATED.as_secs()),
            until: now + days * DAY,
        })
    }

    /// Waits until a node is as it should be, or has no process; why not, if it takes too long.
    async fn wait_for(
        &self,
        node: &NodeName,
        is_done: impl Fn(&TlsStatus) -> bool,
    ) -> Result<Presence, String> {
        let deadline = Instant::now() + TAKE_LIMIT;
        loop {
            let why = match self.presence(node).await {
                Presence::Runs(credentials) if is_done(&credentials) => {
                    return Ok(Presence::Runs(credentials));
                }
                Presence::Away(condition) => return Ok(Presence::Away(condition)),
                Presence::Runs(credentials) => credentials.problem.unwrap_or_else(|| {
                    format!(
                        "{} connections still use the previous certificate",
                        credentials.former_links
                    )
                }),
                Presence::Silent(condition) => format!("the node is {condition}"),
            };
            if Instant::now() > deadline {
                return Err(why);
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Makes an authority and everything it signs, since the former one is gone and nobody else can sign what
    /// running nodes believe: for a moment they do not all believe each other.
    async fn make_anew(&self, nodes: &[NodeName]) -> Result<(), Failure> {
        self.folder.ensure_certs()?;
        output::print(
            "the certificate authority (CA) was missing: created a new CA, and issued a certificate for every node\n",
        )?;
        // Each takes its own up now, and not when it next looks.
        join_all(nodes.iter().map(|node| self.presence(node))).await;
        let folder = self.folder.certs();
        let made =
            async |node: &NodeName| Ok(certs::node_certificate(&folder, &node.region, node.id)?);
        self.give_each(nodes, made).await
    }

    /// Gives nodes new certificates, one node after the other, so that a trouble meets one only.
    async fn give_each(
        &self,
        nodes: &[NodeName],
        renew: impl AsyncFn(&NodeName) -> Result<Certificate, Failure>,
    ) -> Result<(), Failure> {
        let (mut silent, mut left) = (Vec::new(), Vec::new());
        for (at, node) in nodes.iter().enumerate() {
            let frozen = match self.presence(node).await {
                Presence::Silent(condition) if !self.folder.is_own(node) => {
                    silent.push(format!("{node} is {condition}"));
                    left.push(node.to_string());
                    continue;
                }
                Presence::Silent(condition) => condition == Condition::Paused.to_string(),
                _ => false,
            };
            let new = renew(node).await?;
            let short = status::short(&new.fingerprint);
            if frozen {
                output::print(&format!(
                    "{node}: paused; it will load its new certificate {short} when it resumes\n"
                ))?;
                continue;
            }
            let is_done = |credentials: &TlsStatus| {
                credentials.shown.fingerprint == new.fingerprint && credentials.former_links == 0
            };
            let line = match self.wait_for(node, is_done).await {
                Ok(Presence::Away(condition)) => {
                    format!("{condition}; it will load its new certificate {short} when it starts")
                }
                Ok(_) => format!("switched all connections to its new certificate {short}"),
                Err(why) => {
                    return Err(CertsError::NotTaken {
                        node: node.clone(),
                        why,
                        done: nodes[..at].to_vec(),
                        left: nodes[at + 1..].to_vec(),
                    }
                    .into());
                }
            };
            output::print(&format!("{node}: {line}\n"))?;
        }
        match silent.is_empty() {
            true => Ok(()),
            false => Err(CertsError::Skipped { silent, left }.into()),
        }
    }

    /// Trust both, switch, drop: each step is followed by every node before the next begins.
    async fn replace_authority(
        &mut self,
        changes: &Changes,
        days: Option<u64>,
    ) -> Result<(), Failure> {
        let nodes = self.folder.nodes();
        let mut silent = Vec::new();
        for node in &nodes {
            if let Presence::Silent(condition) = self.presence(node).await {
                silent.push(format!("{node} is {condition}"));
            }
        }
        if !silent.is_empty() {
            return Err(match self.folder.record().is_spread() {
                true => CertsError::Unreached { silent }.into(),
                false => CertsError::Silent { silent }.into(),
            });
        }
        let next = changes.next_authority()?.fingerprint;
        let short = status::short(&next);
        changes.trust_next_too()?;
        self.share_trust(changes).await?;
        let trusts = |credentials: &TlsStatus| credentials.trusted.contains(&next);
        let both = "Nodes are configured to trust both the old and the new CA";
        self.all_follow(&nodes, trusts, both).await?;
        output::print(&format!(
            "every node now also trusts the new certificate authority (CA) {short}\n"
        ))?;

        let renew = async |node: &NodeName| self.renew(changes, node, days).await;
        self.give_each(&nodes, renew).await?;

        self.renew_operators(changes).await?;
        changes.trust_next_only()?;
        self.share_trust(changes).await?;
        let only = std::slice::from_ref(&next);
        let trusts_only =
            |credentials: &TlsStatus| credentials.trusted == only && credentials.former_links == 0;
        let all_new = "Every node has a certificate from the new CA";
        self.all_follow(&nodes, trusts_only, all_new).await?;
        changes.settle()?;
        output::print(&format!(
            "every node now trusts only the new certificate authority (CA) {short}\n"
        ))?;
        Ok(())
    }

    async fn all_follow(
        &self,
        nodes: &[NodeName],
        is_done: impl Fn(&TlsStatus) -> bool,
        state: &'static str,
    ) -> Result<(), Failure> {
        for node in nodes {
            let followed = self.wait_for(node, &is_done).await;
            followed.map_err(|why| CertsError::NotFollowed {
                node: node.clone(),
                why,
                state,
            })?;
        }
        Ok(())
    }
}
