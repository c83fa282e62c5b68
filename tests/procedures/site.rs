//! A running cluster: its hosts' directories and its processes.
//!
//! A host of a multi-host cluster is a directory and an address, and runs `keyrum node` for each of its nodes. On one
//! machine, all hosts share a directory, and `keyrum cluster up` runs the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use fastrand::Rng;
use keyrum_tests::{NodeReport, wait};

use crate::command::{CommandError, Invocation, Process, or_already_done};
use crate::layout::{Host, Layout, Node};

/// The name of a bundle (the file with the keys and certificates for a host's nodes), and the code that decrypts it.
type Bundle = (String, String);

/// The host on which the cluster is created. On one machine, it stands for all hosts.
const FIRST_HOST: Host = 1;

pub(crate) struct Site {
    directory: PathBuf,
    pub(crate) layout: Layout,
    /// The host that has the private key of the certificate authority (CA), unless it is lost.
    pub(crate) ca_host: Option<Host>,
    bundles: BTreeMap<Host, Vec<Bundle>>,
    processes: BTreeMap<String, Process>,
    /// The `keyrum cluster up` process of a cluster on one machine.
    supervisor: Option<Process>,
}

impl Site {
    /// Creates a cluster in a new directory, from a backup if there is one, and starts it. The parent directory
    /// contains the identity file.
    pub(crate) async fn create(
        directory: PathBuf,
        layout: Layout,
        backup: Option<&str>,
        rng: &mut Rng,
    ) -> Result<Self, CommandError> {
        std::fs::create_dir(&directory).unwrap();
        let topology = layout.topology(&directory.with_file_name("identities.toml"));
        std::fs::write(directory.join("topology.toml"), topology).unwrap();
        let mut site = Self {
            directory,
            layout,
            ca_host: Some(FIRST_HOST),

            bundles: BTreeMap::new(),
            processes: BTreeMap::new(),
            supervisor: None,
        };
        let config = "--config ../topology.toml";
        if let Some(backup) = backup {
            let restore = site.command(FIRST_HOST, &format!("cluster restore {backup} {config}"));
            or_already_done(restore.run_with_random_interruption(rng).await, "is not empty")?;
        }
        if site.layout.is_multi_host {
            site.install(&site.layout.nodes.clone(), config).await?;
        } else {
            site.start_supervisor().await?;
        }
        Ok(site)
    }

    fn host_directory(&self, host: Host) -> PathBuf {
        let directory = if self.layout.is_multi_host {
            self.directory.join(format!("host{host}"))
        } else {
            self.directory.join("machine")
        };
        std::fs::create_dir_all(&directory).unwrap();
        directory
    }

    fn has_data(&self, host: Host) -> bool {
        self.host_directory(host).join(".keyrum").exists()
    }

    pub(crate) fn command(&self, host: Host, line: &str) -> Invocation {
        Invocation::new(self.host_directory(host), line)
    }

    /// Returns a host that has a data directory. Two times in three, it prefers one whose files may be outdated.
    pub(crate) fn random_host(&self, rng: &mut Rng) -> Host {
        let usable = |node: &Node| self.has_data(node.host);
        let any = rng.choice(self.layout.hosts(usable));
        let outdated = rng.choice(self.layout.hosts(|node| usable(node) && !node.is_active_voter()));
        outdated.filter(|_| rng.u8(..3) > 0).or(any).unwrap()
    }

    /// Runs a command on a random host, perhaps with an interruption. If it fails there, reruns it on another host that
    /// has a serving node.
    pub(crate) async fn run_on_random_host(&self, rng: &mut Rng, line: &str) -> Result<String, CommandError> {
        let host = self.random_host(rng);
        let result = self.command(host, line).run_with_random_interruption(rng).await;
        let others = self.layout.hosts(|node| node.host != host && self.layout.must_serve(node));
        match rng.choice(others) {
            Some(other) if result.is_err() && self.layout.is_multi_host => self.command(other, line).run().await,
            _ => result,
        }
    }

    /// Reruns the command of a procedure that cannot be abandoned, until it succeeds.
    pub(crate) async fn retry_until_success(&self, rng: &mut Rng, line: &str) {
        for attempt in 1.. {
            match self.run_on_random_host(rng, line).await {
                Ok(_) => return,
                Err(CommandError(reason)) => {
                    assert!(attempt < 3, "`keyrum {line}` cannot be finished: {reason}")
                }
            }
        }
    }

    /// Gives new nodes of a multi-host cluster their bundles, and starts them.
    pub(crate) async fn install(&mut self, nodes: &[Node], flags: &str) -> Result<(), CommandError> {
        let authority = self.ca_host.expect("a host has the CA");
        let hosts: BTreeSet<_> = nodes.iter().map(|node| node.host).collect();
        for host in hosts.into_iter().filter(|&host| host != authority) {
            let host_nodes = nodes.iter().filter(|node| node.host == host);
            let names = host_nodes.map(|node| node.name.as_str()).collect::<Vec<_>>().join(" ");
            let file = format!("{}.bundle", self.bundles.entry(host).or_default().len());
            // This call creates the directory into which the bundle is written.
            self.host_directory(host);
            let line = format!("cluster bundle {names} --output ../host{host}/{file} {flags}");
            let bundle = (file, self.command(authority, &line).run().await?);
            self.bundles.entry(host).or_default().push(bundle.clone());
            self.unpack(host, &bundle).await?;
        }
        for node in nodes {
            self.start(node).await;
        }
        Ok(())
    }

    async fn unpack(&self, host: Host, (file, code): &Bundle) -> Result<(), CommandError> {
        let unpack = self.command(host, &format!("cluster unpack {file}"));
        unpack.input(code).run().await?;

        Ok(())
    }

    /// Starts the stopped nodes of a host. A wiped host is first set up from its old bundles, which is a mistake that
    /// the cluster must withstand.
    pub(crate) async fn start_host(&mut self, host: Host) {
        if !self.has_data(host) {
            for bundle in self.bundles.get(&host).cloned().unwrap_or_default() {
                let _ = self.unpack(host, &bundle).await;
            }
        }
        for node in self.layout.select(|node| node.host == host && !node.is_started) {
            self.start(&node).await;
        }
    }

    /// Starts a node. The next check finds out whether it serves.
    pub(crate) async fn start(&mut self, node: &Node) {
        if self.layout.is_multi_host {
            let (region, id) = (node.region, node.id);
            let line = format!("node --region {region} --node {id} --config .keyrum/topology.toml");
            let process = Process::serve(&self.host_directory(node.host), &line);
            self.processes.insert(node.name.clone(), process);
        } else {
            let restart = self.command(node.host, &format!("cluster restart {}", node.name));
            let _ = restart.run().await;
        }
        self.layout.node_mut(&node.name).is_started = true;
    }

    /// Kills the matching nodes.
    pub(crate) async fn kill(&mut self, filter: impl Fn(&Node) -> bool) {
        for node in self.layout.select(|node| node.is_started && filter(node)) {
            if self.supervisor.is_some() {
                let kill = self.command(node.host, &format!("fault kill {}", node.name));
                let result = kill.run().await;
                assert!(result.is_ok() || node.is_wiped, "{} had exited", node.name);
            } else if self.processes.remove(&node.name).is_some() {
                eprintln!("    kill {}", node.name);
            }
            self.layout.node_mut(&node.name).is_started = false;
        }
    }

    /// Kills the matching nodes, and deletes their directories.
    pub(crate) async fn destroy(&mut self, filter: impl Fn(&Node) -> bool) {
        self.kill(&filter).await;
        for node in self.layout.select(filter) {
            self.delete(node.host, &format!("{}/node-{}", node.region, node.id));
            self.layout.node_mut(&node.name).is_wiped = true;
        }
    }

    /// Deletes everything that a host stores.
    pub(crate) async fn wipe_host(&mut self, host: Host) {
        self.destroy(|node| node.host == host).await;
        if self.layout.is_multi_host {
            self.delete(host, "");

            self.ca_host = self.ca_host.filter(|&authority| authority != host);
        }
    }

    /// Deletes a file or directory in a host's data directory, if it exists.
    pub(crate) fn delete(&self, host: Host, path: &str) {
        let path = self.host_directory(host).join(".keyrum").join(path);
        if path.exists() {
            eprintln!("    rm -r {}", path.strip_prefix(&self.directory).unwrap().display());
            std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path)).unwrap();
        }
    }

    /// Forgets nodes that were removed from the cluster.
    pub(crate) fn forget(&mut self, filter: impl Fn(&Node) -> bool) {
        for node in self.layout.select(&filter) {
            self.processes.remove(&node.name);
        }
        self.layout.nodes.retain(|node| !filter(node));
    }

    /// Starts a cluster on one machine, with all of its nodes.
    pub(crate) async fn start_supervisor(&mut self) -> Result<(), CommandError> {
        let directory = self.host_directory(FIRST_HOST);
        let ready = directory.join("ready.json");
        let _ = std::fs::remove_file(&ready);
        let line = "cluster up --config ../topology.toml --ready-file ready.json";
        let mut supervisor = Process::serve(&directory, line);
        let is_ready_or_exited = async || ready.exists() || supervisor.exit_status().is_some();
        wait::until_true("ready file of `cluster up`", wait::LONG, is_ready_or_exited).await;
        if let Some(status) = supervisor.exit_status() {
            let output = std::fs::read_to_string(directory.join("output")).unwrap();
            let reason = output.lines().last().unwrap_or_default();
            return Err(CommandError(format!("`cluster up` ended with {status}: {reason}")));
        }
        self.supervisor = Some(supervisor);
        for node in &mut self.layout.nodes {
            node.is_started = true;
        }
        self.find_urls().await
    }

    /// Stops `keyrum cluster up` if the cluster runs on one machine. Does nothing for a multi-host cluster.
    pub(crate) async fn stop_supervisor(&mut self) {
        if let Some(mut supervisor) = self.supervisor.take() {
            let stop = self.command(FIRST_HOST, "cluster stop");
            stop.run().await.expect("the cluster stops");
            supervisor.wait().await;
        }
    }

    /// Stops all nodes.
    pub(crate) async fn shut_down(&mut self) {
        self.stop_supervisor().await;
        self.kill(|_| true).await;
    }

    /// Looks up the ports that a cluster on one machine has chosen for its nodes.
    pub(crate) async fn find_urls(&mut self) -> Result<(), CommandError> {
        let status = self.command(FIRST_HOST, "cluster status --json");
        let lines: Vec<NodeReport> = serde_json::from_str(&status.run_quietly().await?).unwrap();
        for node in &mut self.layout.nodes {
            if let Some(line) = lines.iter().find(|line| line.node == node.name) {
                node.url.clone_from(&line.api);
            }
        }
        Ok(())
    }
}
