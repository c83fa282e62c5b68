//! Emulates hosts for a test. Each host is a network namespace, and one bridge connects them inside the test's private
//! network namespace. Everything disappears when the test's processes exit.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use keyrum_prerequisites::Prerequisite;
use keyrum_tests::{keyrum, namespace};

/// The library of Debian's `faketime` package. It shifts the system clock of a process that preloads it, by the offset
/// in the `FAKETIME` variable.
const FAKETIME_LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// Reruns the current test in a child process with a private network namespace. Returns `true` in that child, which
/// must then run the test's body. Returns `false` in the parent, once the child has passed or if namespaces are
/// unavailable.
pub(crate) fn enter_private_network() -> bool {
    if namespace::is_inside() {
        return true;
    }
    if namespace::is_available() {
        let output = namespace::current_test().stderr(Stdio::inherit()).output();
        let output = output.unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(namespace::has_passed(&output), "the test failed in its network namespace:\n{printed}");
    }
    false
}

/// Runs a space-separated command line, which must succeed.
pub(crate) fn run_command(line: &str) {
    let mut arguments = line.split(' ');
    let output = Command::new(arguments.next().unwrap()).args(arguments).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

/// An emulated host: a network namespace, a disk, and the processes of the host's nodes. A sleeping process,
/// `namespace_holder`, keeps the namespace alive.
pub(crate) struct Host {
    pub(crate) number: usize,
    namespace_holder: Child,
    /// The mount point of the host's own small tmpfs.
    disk: PathBuf,
    pub(crate) data: PathBuf,
    /// The number of seconds by which the clock is ahead for nodes that are started from now on.
    pub(crate) clock_ahead_seconds: u32,
    nodes: Vec<(String, Child)>,
}

/// Creates the bridge that connects the hosts, and gives the test itself the addresses 10.77.0.254 and fd77::254.
pub(crate) fn create_network() {
    for line in [
        "ip link set lo up",
        "ip link add wire type bridge",
        "ip link set wire up",
        "ip addr add 10.77.0.254/24 dev wire",
        "ip addr add fd77::254/64 dev wire nodad",
    ] {
        run_command(line);
    }
}

impl Host {
    /// Creates a host with the addresses 10.77.0.NUMBER and fd77::NUMBER.
    pub(crate) fn new(number: usize, dir: &Path) -> Self {
        let namespace_holder = Command::new("unshare")
            .args(["--net", "--", "sh", "-c", "echo && exec sleep 600"])
            .stdout(Stdio::piped())
            .spawn();
        let mut namespace_holder = namespace_holder.unwrap();
        // The namespace exists once the process has printed its line.
        let mut first_byte = [0];
        std::io::Read::read_exact(namespace_holder.stdout.as_mut().unwrap(), &mut first_byte).unwrap();
        let disk = dir.join(format!("host{number}"));
        std::fs::create_dir(&disk).unwrap();
        run_command(&format!("mount -t tmpfs -o size=128m disk {}", disk.display()));
        let host =
            Self { number, namespace_holder, data: disk.join("data"), disk, clock_ahead_seconds: 0, nodes: Vec::new() };
        let pid = host.namespace_holder.id();
        run_command(&format!("ip link add port{number} type veth peer name eth0 netns {pid}"));
        run_command(&format!("ip link set port{number} master wire up"));
        host.run_inside(&format!("ip addr add 10.77.0.{number}/24 dev eth0"));
        host.run_inside(&format!("ip addr add fd77::{number}/64 dev eth0 nodad"));
        host.run_inside("ip link set eth0 up");
        host.run_inside("ip link set lo up");
        host
    }

    /// Runs a command line in the host's network namespace.
    pub(crate) fn run_inside(&self, line: &str) {
        run_command(&format!("nsenter --net=/proc/{}/ns/net {line}", self.namespace_holder.id()));
    }

    /// Silently drops all packets from and to other hosts, as a firewall does.
    pub(crate) fn isolate(&self) {
        self.run_inside("nft add table inet cut");
        for hook in ["input", "output"] {
            self.run_inside(&format!(
                "nft add chain inet cut {hook} {{ type filter hook {hook} priority 0 ; policy drop ; }}"
            ));
        }
        self.run_inside("nft add rule inet cut input iif lo accept");
        self.run_inside("nft add rule inet cut output oif lo accept");
    }

    fn output_path(&self, node: &str) -> PathBuf {
        let name = format!("{}.{}", self.number, node.replace('/', "-"));
        self.disk.with_file_name(name)
    }

    /// Fills the host's disk with a file, and returns that file's path. Deleting the file frees the space again.
    pub(crate) fn fill_disk(&self) -> PathBuf {
        let path = self.disk.join("filler");
        let mut file = std::fs::File::create(&path).unwrap();
        // Write ever smaller blocks, until not even one byte fits.
        for size in [1 << 20, 1 << 10, 1] {
            while file.write_all(&vec![0; size]).is_ok() {}
        }
        path
    }

    /// Returns whether the host's clock can be shifted. That needs libfaketime, because Linux has no namespace for the
    /// wall clock.
    pub(crate) fn can_shift_clock(&self) -> bool {
        Prerequisite::Faketime.check(Path::new(FAKETIME_LIBRARY).exists())
    }

    /// Returns the status line of the response to a GET request from this host.
    pub(crate) fn get(&self, url: &str) -> String {
        let (address, path) = url.trim_start_matches("http://").split_once('/').unwrap();
        let (host, port) = address.rsplit_once(':').unwrap();
        let host = host.trim_matches(['[', ']']);
        // The script's arguments are the address (`$0`), the path, the host and the port.
        let script =
            r#"exec 3<>"/dev/tcp/$2/$3"; printf 'GET /%s HTTP/1.0\r\nHost: %s\r\n\r\n' "$1" "$0" >&3; head -1 <&3"#;
        let output = Command::new("nsenter")
            .arg(format!("--net=/proc/{}/ns/net", self.namespace_holder.id()))
            .args(["bash", "-c", script, address, path, host, port])
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// Returns the output that a node has printed on this host.
    pub(crate) fn node_output(&self, node: &str) -> String {
        std::fs::read_to_string(self.output_path(node)).unwrap_or_default()
    }

    /// Starts a node on the host with the data directory `data`.
    pub(crate) fn start_node(&mut self, node: &str, config: &Path, data: &Path) {
        let (region, id) = node.split_once('/').unwrap();
        let mut output = std::fs::File::options();
        let output = output.create(true).append(true).open(self.output_path(node));
        let output = output.unwrap();
        let mut command = Command::new("nsenter");
        if self.clock_ahead_seconds > 0 && self.can_shift_clock() {
            command.env("LD_PRELOAD", FAKETIME_LIBRARY);
            command.env("FAKETIME", format!("+{}", self.clock_ahead_seconds));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        let child = command
            .arg(format!("--net=/proc/{}/ns/net", self.namespace_holder.id()))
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

    /// Starts the host's node of each Region. A node's ID is its host's number.
    pub(crate) fn start(&mut self, config: &Path) {
        let data = self.data.clone();
        for region in super::REGIONS {
            self.start_node(&format!("{region}/{}", self.number), config, &data);
        }
    }

    /// Kills the host's nodes of one Region.
    pub(crate) fn kill_region(&mut self, region: &str) {
        for (_, mut node) in self.nodes.extract_if(.., |(name, _)| name.starts_with(region)) {
            let _ = node.kill();
            let _ = node.wait();
        }
    }

    /// Kills all of the host's nodes with SIGKILL, so that they cannot send or write anything more.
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
        let _ = self.namespace_holder.kill();
        let _ = self.namespace_holder.wait();
        let _ = Command::new("umount").arg(&self.disk).status();
    }
}
