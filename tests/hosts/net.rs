//! Hosts that a test makes itself: a network namespace each, on one bridge, in a network of the test's own. All of it
//! vanishes with the test's processes.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use keyrum_prerequisites::Prerequisite;
use keyrum_tests::{keyrum, namespace};

/// Debian's `faketime`: the machine's clock is what a variable says, to a process that loads it.
const OTHER_CLOCK: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// Runs the current test in a network of its own. Gives whether this is the process in it, which does the
/// work; the other one waits for that.
pub(crate) fn enter() -> bool {
    if namespace::is_inside() {
        return true;
    }
    if namespace::is_available() {
        let output = namespace::current_test().stderr(Stdio::inherit()).output();
        let output = output.unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            namespace::has_passed(&output),
            "the test failed in its network:\n{printed}"
        );
    }
    false
}

/// Runs a command that must succeed.
pub(crate) fn run(line: &str) {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

/// A host: what keeps its namespace, and the processes of its nodes.
pub(crate) struct Host {
    pub(crate) number: usize,
    keeper: Child,
    /// A small file system of the host's own.
    disk: PathBuf,
    pub(crate) data: PathBuf,
    /// By how many seconds the clock of what is started there is ahead.
    pub(crate) clock_ahead: u32,
    nodes: Vec<(String, Child)>,
}

/// What the network is made of.
pub(crate) fn make_network() {
    for line in [
        "ip link set lo up",
        "ip link add wire type bridge",
        "ip link set wire up",
        "ip addr add 10.77.0.254/24 dev wire",
        "ip addr add fd77::254/64 dev wire nodad",
    ] {
        run(line);
    }
}

impl Host {
    /// A host with the addresses 10.77.0.NUMBER and fd77::NUMBER.
    pub(crate) fn new(number: usize, folder: &Path) -> Self {
        let keeper = Command::new("unshare")
            .args(["--net", "--", "sh", "-c", "echo && exec sleep 600"])
            .stdout(Stdio::piped())
            .spawn();
        let mut keeper = keeper.unwrap();
        // It is there once it has said something.
        let mut said = [0];
        std::io::Read::read_exact(keeper.stdout.as_mut().unwrap(), &mut said).unwrap();
        let disk = folder.join(format!("host{number}"));
        std::fs::create_dir(&disk).unwrap();
        run(&format!(
            "mount -t tmpfs -o size=128m disk {}",
            disk.display()
        ));
        let host = Self {
            number,
            keeper,
            data: disk.join("data"),
            disk,
            clock_ahead: 0,
            nodes: Vec::new(),
        };
        let pid = host.keeper.id();
        run(&format!(
            "ip link add port{number} type veth peer name eth0 netns {pid}"
        ));
        run(&format!("ip link set port{number} master wire up"));
        host.inside(&format!("ip addr add 10.77.0.{number}/24 dev eth0"));
        host.inside(&format!("ip addr add fd77::{number}/64 dev eth0 nodad"));
        host.inside("ip link set eth0 up");
        host.inside("ip link set lo up");
        host
    }

    /// Runs a command on the host.
    pub(crate) fn inside(&self, line: &str) {
        run(&format!(
            "nsenter --net=/proc/{}/ns/net {line}",
            self.keeper.id()
        ));
    }

    /// Drops what comes from other hosts and what goes there, as a firewall does; nobody is told.
    pub(crate) fn cut_off(&self) {
        self.inside("nft add table inet cut");
        for way in ["input", "output"] {
            self.inside(&format!(
                "nft add chain inet cut {way} {{ type filter hook {way} priority 0 ; policy drop ; }}"
            ));
        }
        self.inside("nft add rule inet cut input iif lo accept");
        self.inside("nft add rule inet cut output oif lo accept");
    }

    fn output(&self, node: &str) -> PathBuf {
        let name = format!("{}.{}", self.number, node.replace('/', "-"));
        self.disk.with_file_name(name)
    }

    /// Leaves no room on the host's disk until this file is removed.
    pub(crate) fn fill_disk(&self) -> PathBuf {
        let path = self.disk.join("filler");
        let mut file = std::fs::File::create(&path).unwrap();
        for size in [1 << 20, 1 << 10, 1] {
            while file.write_all(&vec![0; size]).is_ok() {}
        }
        path
    }

    /// Whether its clock can differ from the others', for which there is no namespace.
    pub(crate) fn has_own_clock(&self) -> bool {
        Prerequisite::Faketime.check(Path::new(OTHER_CLOCK).exists())
    }

    /// Returns the status line of the response to a GET request from this host.
    pub(crate) fn get(&self, url: &str) -> String {
        let (address, path) = url.trim_start_matches("http://").split_once('/').unwrap();
        let (host, port) = address.rsplit_once(':').unwrap();
        let host = host.trim_matches(['[', ']']);
        let script = r#"exec 3<>"/dev/tcp/$2/$3"; printf 'GET /%s HTTP/1.0\r\nHost: %s\r\n\r\n' "$1" "$0" >&3; head -1 <&3"#;
        let output = Command::new("nsenter")
            .arg(format!("--net=/proc/{}/ns/net", self.keeper.id()))
            .args(["bash", "-c", script, address, path, host, port])
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// What a node has printed on this host.
    pub(crate) fn said(&self, node: &str) -> String {
        std::fs::read_to_string(self.output(node)).unwrap_or_default()
    }

    /// Starts a node on the host, with a data folder.
    pub(crate) fn start_on(&mut self, node: &str, config: &Path, data: &Path) {
        let (region, id) = node.split_once('/').unwrap();
        let mut output = std::fs::File::options();
        let output = output.create(true).append(true).open(self.output(node));
        let output = output.unwrap();
        let mut command = Command::new("nsenter");
        if self.clock_ahead > 0 && self.has_own_clock() {
            command.env("LD_PRELOAD", OTHER_CLOCK);
            command.env("FAKETIME", format!("+{}", self.clock_ahead));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        let child = command
            .arg(format!("--net=/proc/{}/ns/net", self.keeper.id()))
            .arg(keyrum())
            .args(["node", "--region", region, "--node", id, "--config"])
            .arg(config)
            .arg("--data")
            .arg(data)
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn();
        self.nodes.push((node.to_owned(), child.unwrap()));
    }

    /// Starts the host's own nodes.
    pub(crate) fn start(&mut self, config: &Path) {
        let data = self.data.clone();
        for region in super::REGIONS {
            self.start_on(&format!("{region}/{}", self.number), config, &data);
        }
    }

    /// Kills the host's nodes of one Region.
    pub(crate) fn kill_region(&mut self, region: &str) {
        for (_, mut node) in self
            .nodes
            .extract_if(.., |(name, _)| name.starts_with(region))
        {
            let _ = node.kill();
            let _ = node.wait();
        }
    }

    /// Takes the host's power: no process gets to say or write anything more.
    pub(crate) fn cut_power(&mut self) {
        for (_, mut node) in self.nodes.drain(..) {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.cut_power();
        let _ = self.keeper.kill();
        let _ = self.keeper.wait();
        let _ = Command::new("umount").arg(&self.disk).status();
    }
}
