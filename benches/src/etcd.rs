//! The etcd baseline: three members on this machine, and puts over gRPC.
//!
//! A put needs only two protobuf fields and five bytes of framing, so this module encodes both itself and sends them
//! with hyper's HTTP/2 client. Sources: etcd's `rpc.proto` (`PutRequest`, `StatusResponse`), gRPC over HTTP/2.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::process::Signal;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::process::{ChildGuard, POLL_INTERVAL, signal};
use crate::{Failure, relay};

/// The command that installs etcd.
pub(crate) const INSTALL: &str = "apt-get install etcd-server";

/// Length of a value, in bytes.
const VALUE_BYTES: usize = 256;

/// The number of HTTP/2 connections that the clients share. With 64 clients, etcd is faster on 3 connections than on 12
/// or 64, because it then writes the responses to several puts at once.
const CONNECTIONS: usize = 3;

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The length of a gRPC message's prefix: one byte for the compression flag and four for the length.
const GRPC_PREFIX_BYTES: usize = 5;

// The protobuf wire types that etcd's messages use. A field's tag is its number, followed by three bits of wire type.
const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// An etcd binary.
#[derive(Clone)]
pub(crate) struct EtcdBinary {
    path: PathBuf,
    /// The name and version, such as `etcd 3.4.23`.
    pub(crate) name: String,
}

impl EtcdBinary {
    /// Returns the etcd on `PATH`, if there is one, and those at `paths`. Each version appears once.
    pub(crate) fn find(paths: &[PathBuf]) -> Result<Vec<Self>, Failure> {
        let mut binaries: Vec<Self> = Self::from_path(Path::new("etcd")).into_iter().collect();
        for path in paths {
            let binary = Self::from_path(path).ok_or_else(|| {
                let path = path.display();
                format!("`{path} --version` prints no etcd version; give --etcd the path of an etcd binary")
            })?;
            if binaries.iter().all(|other| other.name != binary.name) {
                binaries.push(binary);
            }
        }
        Ok(binaries)
    }

    /// Reads the version of the binary at `path`. Returns `None` if it is not etcd.
    fn from_path(path: &Path) -> Option<Self> {
        let output = Command::new(path).arg("--version").output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        let version = text.lines().next()?.strip_prefix("etcd Version: ")?;
        Some(Self { path: path.to_owned(), name: format!("etcd {version}") })
    }
}

/// A running etcd cluster of three members.
pub(crate) struct EtcdCluster {
    members: Vec<Member>,
    leader: usize,
    /// The relays between the members, if the cluster has any.
    _relays: JoinSet<()>,
}

struct Member {
    process: ChildGuard,
    client_addr: String,
}

impl EtcdCluster {
    /// Starts three members in `dir` with etcd's default settings, and waits until each has accepted a put.
    pub(crate) async fn start(
        binary: &EtcdBinary,
        dir: &Path,
        election_timeout_ms: Option<u64>,
    ) -> Result<Self, Failure> {
        Self::start_members(binary, dir, election_timeout_ms, None).await
    }

    /// Works like [`start`](Self::start), but the members reach each other through relays with this one-way delay.
    pub(crate) async fn start_behind_relays(
        binary: &EtcdBinary,
        dir: &Path,
        delay: &watch::Receiver<Duration>,
    ) -> Result<Self, Failure> {
        Self::start_members(binary, dir, None, Some(delay)).await
    }

    async fn start_members(
        binary: &EtcdBinary,
        dir: &Path,
        election_timeout_ms: Option<u64>,
        delay: Option<&watch::Receiver<Duration>>,
    ) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir)?;
        let mut addrs = Vec::new();
        // The listeners stay open until all ports are chosen, so that no port is chosen twice.
        let mut listeners = Vec::new();
        for _ in 0..3 {
            let (client, peer) = (TcpListener::bind("127.0.0.1:0").await?, TcpListener::bind("127.0.0.1:0").await?);
            addrs.push((client.local_addr()?, peer.local_addr()?));
            listeners.extend([client, peer]);
        }

        let mut relays = JoinSet::new();
        let mut advertised = Vec::from_iter(addrs.iter().map(|(_, peer)| *peer));
        if let Some(delay) = delay {
            for peer in &mut advertised {
                let listener = TcpListener::bind("127.0.0.1:0").await?;
                let target = std::mem::replace(peer, listener.local_addr()?);
                relays.spawn(relay::serve(listener, target, delay.clone()));
            }
        }
        drop(listeners);

        let initial_cluster: Vec<String> =
            advertised.iter().enumerate().map(|(index, peer)| format!("member{index}=http://{peer}")).collect();
        let mut members = Vec::new();
        for (index, (client, peer)) in addrs.iter().enumerate() {
            let log = File::create(dir.join(format!("member{index}.log")))?;
            let mut command = Command::new(&binary.path);
            command
                .args(["--name", &format!("member{index}")])
                .arg("--data-dir")
                .arg(dir.join(format!("member{index}")))
                .args(["--listen-client-urls", &format!("http://{client}")])
                .args(["--advertise-client-urls", &format!("http://{client}")])
                .args(["--listen-peer-urls", &format!("http://{peer}")])
                .args(["--initial-advertise-peer-urls", &format!("http://{}", advertised[index])])
                .args(["--initial-cluster", &initial_cluster.join(",")])
                .args(["--initial-cluster-state", "new", "--logger", "zap"])
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log);
            if let Some(ms) = election_timeout_ms {
                // etcd's defaults have the same proportion.
                command.args([format!("--election-timeout={ms}"), format!("--heartbeat-interval={}", ms / 10)]);
            }
            members.push(Member { process: ChildGuard::start(&mut command)?, client_addr: client.to_string() });
        }
        let mut etcd = Self { members, leader: 0, _relays: relays };
        etcd.wait_until_ready()
            .await
            .map_err(|error| format!("etcd did not become ready ({error}); see {}", dir.display()))?;
        Ok(etcd)
    }

    /// Waits until each member has accepted a put, and records which member is the leader.
    async fn wait_until_ready(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + START_TIMEOUT;
        for index in 0..self.members.len() {
            loop {
                self.members[index].process.check_running()?;
                let probe = async {
                    let addr = &self.members[index].client_addr;
                    let channel = connect(addr).await?;
                    EtcdClient::new(channel.clone(), addr, index).put().await?;
                    let status = call(&mut channel.clone(), addr, STATUS, &[]).await?;
                    is_leader(&status)
                };
                match probe.await {
                    Ok(member_is_leader) => {
                        if member_is_leader {
                            self.leader = index;
                        }
                        break;
                    }
                    Err(failure) if Instant::now() > deadline => return Err(failure),
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        }
        Ok(())
    }

    /// Kills the leader, and returns the client addresses of the remaining members.
    pub(crate) fn kill_leader(&self) -> Vec<String> {
        signal(self.members[self.leader].process.pid(), Signal::KILL);
        let remaining = self.members.iter().enumerate();
        remaining.filter(|(index, _)| *index != self.leader).map(|(_, member)| member.client_addr.clone()).collect()
    }

    /// Returns the client addresses of the members.
    pub(crate) fn client_addrs(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_addr.clone()).collect()
    }

    /// Returns the process IDs of the members.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.process.pid()).collect()
    }

    /// Returns `count` clients. They are distributed over all members if `spread` is true, and otherwise use the
    /// leader.
    pub(crate) async fn clients(&self, count: usize, spread: bool) -> Result<Vec<EtcdClient>, Failure> {
        let mut channels: Vec<(Channel, &str)> = Vec::new();
        for index in 0..count.min(CONNECTIONS) {
            let member = if spread { index % self.members.len() } else { self.leader };
            let addr = &self.members[member].client_addr;
            channels.push((connect(addr).await?, addr));
        }
        let assignments = channels.iter().cycle().take(count).enumerate();
        Ok(assignments.map(|(index, (channel, addr))| EtcdClient::new(channel.clone(), addr, index)).collect())
    }
}

const PUT: &str = "/etcdserverpb.KV/Put";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

type Channel = SendRequest<Full<Bytes>>;

/// An etcd client that puts one value at a time, each under a new key.
pub(crate) struct EtcdClient {
    channel: Channel,
    addr: String,
    client_id: usize,
    sequence: u64,
}

impl EtcdClient {
    fn new(channel: Channel, addr: &str, client_id: usize) -> Self {
        // Earlier clients had the same `client_id`. The process ID and a serial number in the high bits keep this
        // client's keys distinct from theirs.
        let sequence = u64::from(std::process::id()) << 40 | u64::from(next_client_serial()) << 24;
        Self { channel, addr: addr.to_owned(), client_id, sequence }
    }

    /// Puts one value.
    pub(crate) async fn put(&mut self) -> Result<(), Failure> {
        self.sequence += 1;
        let key = format!("key-{:02}-{:016x}", self.client_id, self.sequence);
        let message = put_request(key.as_bytes(), &[7; VALUE_BYTES]);
        call(&mut self.channel, &self.addr, PUT, &message).await.map(drop)
    }
}

/// Puts one value over a new connection.
pub(crate) async fn put_once(addr: &str, client_id: usize) -> Result<(), Failure> {
    EtcdClient::new(connect(addr).await?, addr, client_id).put().await
}

fn next_client_serial() -> u16 {
    static SERIAL: std::sync::atomic::AtomicU16 = std::sync::atomic::AtomicU16::new(0);
    SERIAL.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
}

async fn connect(addr: &str) -> Result<Channel, Failure> {
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    let (channel, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(channel)
}

/// Makes a unary gRPC call and returns the response message.
async fn call(channel: &mut Channel, addr: &str, method: &str, message: &[u8]) -> Result<Bytes, Failure> {
    let mut framed = Vec::with_capacity(GRPC_PREFIX_BYTES + message.len());
    framed.push(0); // Not compressed.
    framed.extend_from_slice(&u32::try_from(message.len())?.to_be_bytes());
    framed.extend_from_slice(message);
    let request = Request::post(format!("http://{addr}{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(framed.into()))?;
    channel.ready().await?;
    let (head, body) = channel.send_request(request).await?.into_parts();
    let body = body.collect().await?;
    // A response without a message has its status in the headers instead of the trailers.
    let trailers = body.trailers().unwrap_or(&head.headers);
    let status = trailers.get("grpc-status").ok_or("the gRPC response has no status")?;
    if status != "0" {
        return Err(format!("gRPC status {status:?}: {:?}", trailers.get("grpc-message")).into());
    }
    let bytes = body.to_bytes();
    if bytes.len() < GRPC_PREFIX_BYTES {
        return Err("the gRPC response has no message".into());
    }
    Ok(bytes.slice(GRPC_PREFIX_BYTES..))
}

/// Encodes a `PutRequest`, whose field 1 is the key and field 2 the value.
fn put_request(key: &[u8], value: &[u8]) -> Vec<u8> {
    const KEY_TAG: u8 = 0x0a;
    const VALUE_TAG: u8 = 0x12;
    let mut message = Vec::with_capacity(key.len() + value.len() + 8);
    for (tag, bytes) in [(KEY_TAG, key), (VALUE_TAG, value)] {
        message.push(tag);
        // The length is a varint: seven bits per byte, with the high bit set if another byte follows.
        let mut length = bytes.len();
        while length >= 0x80 {
            message.push(length as u8 | 0x80);
            length >>= 7;
        }
        message.push(length as u8);
        message.extend_from_slice(bytes);
    }
    message
}

/// Returns whether the member that sent a `StatusResponse` is the leader.
///
/// Field 4 of the response is the leader's ID. Field 1 is a header, whose field 2 is the sender's ID.
fn is_leader(status: &[u8]) -> Result<bool, Failure> {
    let mut header: &[u8] = &[];
    let mut leader = 0;
    decode_fields(status, |number, field| match (number, field) {
        (1, Field::Bytes(bytes)) => header = bytes,
        (4, Field::Number(id)) => leader = id,
        _ => {}
    })?;
    let mut member = 0;
    decode_fields(header, |number, field| {
        if let (2, Field::Number(id)) = (number, field) {
            member = id;
        }
    })?;
    Ok(member != 0 && member == leader)
}

enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Decodes a protobuf message, and calls `visit` with the number and value of each field.
fn decode_fields<'a>(mut bytes: &'a [u8], mut visit: impl FnMut(u64, Field<'a>)) -> Result<(), Failure> {
    fn read_varint(bytes: &mut &[u8]) -> Result<u64, Failure> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = bytes.split_first().ok_or("the protobuf message is truncated")?;
            *bytes = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err("a protobuf varint is too long".into())
    }
    while !bytes.is_empty() {
        let tag = read_varint(&mut bytes)?;
        let (number, wire_type) = (tag >> 3, tag & 7);
        match wire_type {
            VARINT => visit(number, Field::Number(read_varint(&mut bytes)?)),
            LENGTH_DELIMITED => {
                let length = usize::try_from(read_varint(&mut bytes)?)?;
                let (field, rest) = bytes.split_at_checked(length).ok_or("the protobuf message is truncated")?;
                visit(number, Field::Bytes(field));
                bytes = rest;
            }
            _ => return Err(format!("unsupported protobuf wire type {wire_type}").into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a put with a truncated value, which would make the comparison unfair.
    #[test]
    fn a_put_carries_its_whole_value() {
        let message = put_request(b"k", &[7; 256]);
        // The key's tag, length and byte; the value's tag, two bytes of length, and first byte.
        assert_eq!(message[..7], [0x0a, 1, b'k', 0x12, 0x80, 0x02, 7]);
        assert_eq!(message.len(), 6 + 256);
    }

    /// Catches a follower that is mistaken for the leader.
    #[test]
    fn a_member_is_leader_only_if_its_status_names_itself() {
        // A header of four bytes with the cluster ID and the member ID, then the database size, then the leader ID.
        let status = |member: u8, leader: u8| [0x0a, 4, 0x08, 9, 0x10, member, 0x18, 5, 0x20, leader];
        assert!(is_leader(&status(3, 3)).unwrap());
        assert!(!is_leader(&status(3, 4)).unwrap());
        let truncated_header = [0x0a, 9];
        assert!(is_leader(&truncated_header).is_err());
    }
}
