//! Loads a node's TLS credentials, which are its certificate, its key and the CAs that it trusts, and reloads them on
//! change.
//!
//! A node checks the files once per second, and on a `POST /certificates` request to its admin API. It loads a new
//! certificate if that matches the private key, is currently valid, names this node and comes from a trusted CA.
//! Otherwise it keeps the old certificate and reports the reason in its status.
//!
//! After a change, the RPC client and server replace the connections that use the old credentials. The status counts
//! how many of them remain. The renewal of an expired certificate is the exception, and keeps all connections until the
//! next change. The peers' certificates have probably expired too, so no new connection could be opened.
//!
//! No TLS session is resumed, because that skips the check of both certificates. An expired one could reconnect forever.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use keyrum_runtime::{Blocking, FileStamps, World, lock};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{Clock, NodeId, Region, UnixMillis};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certs::certificate::{Certificate, read_pem, read_private_key};
use crate::certs::paths::{authority_path, next_path, node_paths, operator_name, server_name};
use crate::operator;
use crate::revocation::RemovedNodes;

/// How often a node checks whether its certificate files have changed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Why a node's certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsCredentialsError {
    /// A file is missing or invalid.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The certificate and the key cannot be used together.
    #[error(
        "the certificate in {} and the key in {} cannot be used together: {reason}",
        cert.display(), key.display()
    )]
    Mismatch {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The error from rustls.
        reason: String,
    },
}

/// The status of a node's TLS credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsStatus {
    /// The certificate that the node presents to its peers.
    #[serde(rename = "shown")]
    pub presented: Certificate,
    /// The fingerprints of the CAs that the node trusts.
    pub trusted: Vec<String>,
    /// How many open connections still use a previous certificate or previous trusted CAs.
    #[serde(rename = "former_links")]
    pub outdated_connections: u64,
    /// What is wrong with the current files, if anything. Such files are either not in use or rejected by peers.
    pub problem: Option<String>,
}

/// A node's reloadable TLS credentials, which all clones of its `Links` share.
pub struct TlsCredentials {
    files: CredentialFiles,
    /// The DNS name in the cluster's operator certificates.
    operator_name: String,
    clock: Arc<dyn Clock>,
    current: ArcSwap<LoadedCredentials>,
    removed: ArcSwap<RemovedNodes>,
    /// Incremented whenever new credentials are loaded, so that connections learn that theirs are outdated.
    changes: watch::Sender<u64>,
    /// Async threads take this lock, so it must not be held while files are read.
    reload: Mutex<ReloadState>,
    /// Held during a reload, so that older contents cannot replace newer ones.
    reload_turn: Mutex<()>,
}

/// The paths of a certificate, its key and the trusted CAs, with the name that the certificate must have.
pub(crate) struct CredentialFiles {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) authority: PathBuf,
    pub(crate) name: String,
}

/// One loaded version of the credentials, with the TLS configurations that are built from it.
pub(crate) struct LoadedCredentials {
    pub(crate) connector: TlsConnector,
    pub(crate) acceptor: TlsAcceptor,
    content: FileContents,
    certificate: Certificate,
    trusted: Vec<String>,
}

/// The contents of the files, for detecting a change. The key is omitted, because the certificate determines it.
#[derive(PartialEq, Eq)]
struct FileContents {
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
}

/// The result of the last attempt to load the files.
struct ReloadState {
    stamps: FileStamps,
    problem: Option<String>,
    /// Previous versions of the credentials, which open connections may still use.
    previous: Vec<Weak<LoadedCredentials>>,
    /// Previous versions that had expired. Their connections are kept, and count as outdated after the next change.
    expired: Vec<Weak<LoadedCredentials>>,
}

impl TlsCredentials {
    /// Loads a node's TLS credentials from the certificate directory. A certificate that matches its key is loaded even
    /// if peers will reject it, and the problem is logged and reported in the status.
    pub(crate) fn read(
        dir: &Path,
        cluster_id: &str,
        region: &Region,
        node: NodeId,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, TlsCredentialsError> {
        let (cert, key) = node_paths(dir, region, node);
        let files =
            CredentialFiles { cert, key, authority: authority_path(dir), name: server_name(cluster_id, region, node) };
        let stamps = files.stamps();
        let loaded = files.read_with_time(time_provider(&clock))?;

        let problem = loaded.check(&files.name, clock.now()).err();
        if let Some(problem) = &problem {
            tracing::warn!(certificate = %files.cert.display(),
                "peers will reject this node's certificate: {problem}; {ADVICE}");
        }

        Ok(Self {
            files,
            operator_name: operator_name(cluster_id),
            clock,
            current: ArcSwap::from_pointee(loaded),
            removed: ArcSwap::default(),
            changes: watch::Sender::new(0),
            reload: Mutex::new(ReloadState { stamps, problem, previous: Vec::new(), expired: Vec::new() }),
            reload_turn: Mutex::default(),
        })
    }

    /// Returns the credentials for new connections.
    pub(crate) fn current(&self) -> Arc<LoadedCredentials> {
        self.current.load_full()
    }

    /// Returns the TLS configuration for connections from operators on other hosts. It presents the node's certificate,
    /// and accepts only operators of this cluster.
    pub fn for_operators(&self) -> io::Result<Arc<ServerConfig>> {
        let loaded = self.current();
        operator::server_config(&loaded.acceptor, &loaded.content.authorities, &self.operator_name, self.removed())
    }

    /// Rejects new connections from these nodes, and from the operators of hosts that have no other node.
    pub fn revoke(&self, removed: RemovedNodes) {
        self.removed.store(Arc::new(removed));
    }

    pub(crate) fn removed(&self) -> Arc<RemovedNodes> {
        self.removed.load_full()
    }

    /// Returns a receiver that changes whenever new credentials are loaded.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns whether the files must be read again. Files with a problem are always reread, because they may change
    /// within one tick of the file system's clock, and a certificate may become valid.
    fn is_stale(&self) -> bool {
        let stamps = self.files.stamps();
        let state = lock(&self.reload);
        stamps != state.stamps || state.problem.is_some()
    }

    /// Reloads the files if they have changed. If their contents are unusable, the previous credentials stay in use.
    fn reload(&self) {
        // The planted bug, which only tests enable, ignores all changes.
        if planted::is(Bug::RenewalUnseen) || !self.is_stale() {
            return;
        }

        let _turn = lock(&self.reload_turn);
        let stamps = self.files.stamps();
        let read = self.files.read_with_time(time_provider(&self.clock)).map_err(|error| error.to_string());
        let checked = read.and_then(|loaded| {
            loaded.check(&self.files.name, self.clock.now())?;
            Ok(loaded)
        });

        let mut state = lock(&self.reload);
        state.stamps = stamps;
        match checked {
            Ok(loaded) => {
                state.problem = None;
                if loaded.content == self.current.load().content {
                    return;
                }
                tracing::info!(certificate = %self.files.cert.display(),
                    fingerprint = loaded.certificate.fingerprint, "new TLS credentials are in use");
                self.switch_to(loaded, &mut state);
            }
            Err(problem) => {
                if state.problem.as_ref() != Some(&problem) {
                    tracing::warn!(certificate = %self.files.cert.display(),
                        "the new certificate cannot be used, so the previous one stays in use: {problem}; {ADVICE}");
                }
                state.problem = Some(problem);
            }
        }
    }

    /// Uses new credentials for new connections, and has the existing ones replaced unless only an expired certificate
    /// was renewed.
    fn switch_to(&self, loaded: LoadedCredentials, state: &mut ReloadState) {
        let loaded = Arc::new(loaded);
        let replaced = self.current.swap(loaded.clone());
        if replaced.certificate.has_expired(self.clock.now()) && replaced.trusted == loaded.trusted {
            state.expired.push(Arc::downgrade(&replaced));
            return;
        }

        state.previous.push(Arc::downgrade(&replaced));
        state.previous.append(&mut state.expired);
        state.previous.retain(|previous| previous.strong_count() > 0);
        // Notify after the swap, so that a connection that is renewed gets the new credentials.
        self.changes.send_modify(|count| *count += 1);
    }

    /// Returns the status of the credentials.
    pub fn status(&self) -> TlsStatus {
        let state = lock(&self.reload);
        let current = self.current();
        let outdated_connections = state.previous.iter().map(Weak::strong_count).sum::<usize>();
        TlsStatus {
            presented: current.certificate.clone(),
            trusted: current.trusted.clone(),
            outdated_connections: outdated_connections as u64,
            problem: state.problem.clone(),
        }
    }

    /// Reloads the files if they have changed, and returns the resulting status.
    pub async fn reload_and_report(self: &Arc<Self>, blocking: Blocking) -> TlsStatus {
        let this = self.clone();
        blocking.run(move || this.reload()).await;
        self.status()
    }
}

/// The advice in log messages about unusable credentials.
const ADVICE: &str = "run `keyrum cluster certs rotate` to issue a new one (no restart is needed)";

/// Reloads the credentials whenever their files change, until the node closes.
pub async fn watch(credentials: Arc<TlsCredentials>, world: World, mut closing: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            _ = closing.wait_for(|closing| *closing) => return,
            () = world.sleep_aligned(RELOAD_INTERVAL) => {}
        }
        let polled = credentials.clone();
        if world.blocking.poll(move || polled.is_stale()).await {
            credentials.reload_and_report(world.blocking).await;
        }
    }
}

/// Returns whether a certificate matches its key, and peers that trust only the CAs in `authority` would accept it for
/// `name`.
pub(crate) fn is_valid_node_cert(cert: &Path, key: &Path, authority: &Path, name: &str, now: UnixMillis) -> bool {
    let files = CredentialFiles {
        cert: cert.to_owned(),
        key: key.to_owned(),
        authority: authority.to_owned(),
        name: name.to_owned(),
    };
    let read = files.read();
    read.is_ok_and(|loaded| loaded.check(name, now).is_ok())
}

/// Returns whether a certificate matches its key, and the CAs in `authority` accept it as a TLS client certificate.
pub(crate) fn is_valid_operator_cert(cert: &Path, key: &Path, authority: &Path, now: UnixMillis) -> bool {
    let files = CredentialFiles {
        cert: cert.to_owned(),
        key: key.to_owned(),
        authority: authority.to_owned(),
        name: String::new(),
    };
    let read = files.read();
    read.is_ok_and(|loaded| {
        let FileContents { chain, authorities } = &loaded.content;
        check_client(&chain[0], &chain[1..], authorities, now).is_ok()
    })
}

impl CredentialFiles {
    /// Returns the files' metadata, which shows whether they have changed.
    pub(crate) fn stamps(&self) -> FileStamps {
        FileStamps::of([&self.cert, &self.key, &self.authority])
    }

    pub(crate) fn read(&self) -> Result<LoadedCredentials, TlsCredentialsError> {
        self.read_with_time(Arc::new(DefaultTimeProvider))
    }

    /// Loads the files into TLS configurations that check the validity of peers' certificates against `time`.
    fn read_with_time(&self, time: Arc<dyn TimeProvider>) -> Result<LoadedCredentials, TlsCredentialsError> {
        let file_error = |path: &Path| {
            let path = path.to_owned();
            move |reason: String| TlsCredentialsError::File { path, reason }
        };
        let pem = |path: &Path| read_pem(path).map_err(file_error(path));
        let authorities = pem(&self.authority)?;
        let chain = pem(&self.cert)?;
        let key = self.matching_key(&chain)?;

        let mut roots = RootCertStore::empty();
        let mut trusted = Vec::new();
        for authority in &authorities {
            let added = roots.add(authority.clone());
            added.map_err(|error| file_error(&self.authority)(error.to_string()))?;
            let parsed = Certificate::from_der(authority).map_err(file_error(&self.authority))?;
            trusted.push(parsed.fingerprint);
        }
        let certificate = Certificate::from_der(&chain[0]).map_err(file_error(&self.cert))?;
        let mismatch = |error: &dyn fmt::Display| TlsCredentialsError::Mismatch {
            cert: self.cert.clone(),
            key: self.key.clone(),
            reason: error.to_string(),
        };
        let roots = Arc::new(roots);
        let provider = keyrum_runtime::peer_tls_provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| mismatch(&error))?;
        let server = ServerConfig::builder_with_details(provider.clone(), time.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| mismatch(&error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|error| mismatch(&error))?;
        let mut client = ClientConfig::builder_with_details(provider, time)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| mismatch(&error))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key)
            .map_err(|error| mismatch(&error))?;
        client.resumption = Resumption::disabled();

        Ok(LoadedCredentials {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(without_resumption(server)),
            content: FileContents { chain, authorities },
            certificate,
            trusted,
        })
    }

    /// Returns the private key that matches the certificate. After an interrupted renewal, that key is in the
    /// `.next.key` file.
    fn matching_key(&self, chain: &[CertificateDer<'static>]) -> Result<PrivateKeyDer<'static>, TlsCredentialsError> {
        let provider = keyrum_runtime::peer_tls_provider();
        let read_matching = |path: &Path| {
            let unusable = |reason: String| TlsCredentialsError::File { path: path.to_owned(), reason };
            let key = read_private_key(path).map_err(unusable)?;
            match CertifiedKey::from_der(chain.to_vec(), key.clone_key(), &provider) {
                Ok(_) => Ok(key),
                Err(error) => Err(TlsCredentialsError::Mismatch {
                    cert: self.cert.clone(),
                    key: path.to_owned(),
                    reason: error.to_string(),
                }),
            }
        };
        read_matching(&self.key).or_else(|error| read_matching(&next_path(&self.key)).map_err(|_| error))
    }
}

impl LoadedCredentials {
    /// Fails unless peers that trust the same CAs would accept this certificate for `name`, as both server and client.
    fn check(&self, name: &str, now: UnixMillis) -> Result<(), String> {
        let (cert, intermediates) = self.content.chain.split_first().ok_or("the certificate chain is empty")?;
        let authorities = &self.content.authorities;
        let checked = check_server(cert, intermediates, authorities, name, now)
            .and_then(|()| check_client(cert, intermediates, authorities, now));
        checked.map_err(|reason| {
            format!("the file does not hold a valid certificate for {name} from a CA that this node trusts ({reason})")
        })
    }
}

/// Makes a server check the client's certificate on every connection.
pub(crate) fn without_resumption(mut config: ServerConfig) -> Arc<ServerConfig> {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

fn roots(authorities: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        let added = roots.add(authority.clone());
        added.map_err(|error| error.to_string())?;
    }
    Ok(Arc::new(roots))
}

/// Fails unless `authorities` accept a certificate as that of a TLS server with this name.
pub(crate) fn check_server(
    cert: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'static>],
    name: &str,
    now: UnixMillis,
) -> Result<(), String> {
    use rustls::client::danger::ServerCertVerifier as _;
    let provider = keyrum_runtime::peer_tls_provider();
    let verifier = WebPkiServerVerifier::builder_with_provider(roots(authorities)?, provider).build();
    let verifier = verifier.map_err(|error| error.to_string())?;
    let server = ServerName::try_from(name.to_owned()).map_err(|error| error.to_string())?;
    let valid = verifier.verify_server_cert(cert, intermediates, &server, &[], unix_time(now));
    valid.map(drop).map_err(|error| error.to_string())
}

/// Fails unless `authorities` accept a certificate as that of a TLS client.
fn check_client(
    cert: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'static>],
    now: UnixMillis,
) -> Result<(), String> {
    let provider = keyrum_runtime::peer_tls_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(authorities)?, provider).build();
    let verifier = verifier.map_err(|error| error.to_string())?;
    let valid = verifier.verify_client_cert(cert, intermediates, unix_time(now));
    valid.map(drop).map_err(|error| error.to_string())
}

/// Makes rustls check the validity periods of certificates against a node's clock.
struct ClockTimeProvider(Arc<dyn Clock>);

fn time_provider(clock: &Arc<dyn Clock>) -> Arc<dyn TimeProvider> {
    Arc::new(ClockTimeProvider(clock.clone()))
}

impl fmt::Debug for ClockTimeProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClockTimeProvider")
    }
}

impl TimeProvider for ClockTimeProvider {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time(self.0.now()))
    }
}

fn unix_time(now: UnixMillis) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(now.0))
}

/// A TLS stream that holds a reference to its credentials, so that the status can count connections with outdated ones.
pub(crate) struct TrackedStream<S> {
    stream: S,
    _credentials: Arc<LoadedCredentials>,
}

impl<S> TrackedStream<S> {
    pub(crate) fn new(stream: S, loaded: Arc<LoadedCredentials>) -> Self {
        Self { stream, _credentials: loaded }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::atomic::{AtomicU64, Ordering};

    use keyrum_runtime::World;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::certs;

    fn region() -> Region {
        "us-east-1".parse().unwrap()
    }

    /// A clock that a test sets, in seconds.
    struct SetClock(AtomicU64);

    impl Clock for SetClock {
        fn now(&self) -> UnixMillis {
            UnixMillis(self.0.load(Ordering::Relaxed) * 1000)
        }
    }

    /// Returns whether a client receives a byte from node 2, and with it any session ticket.
    async fn connects(client: &TlsCredentials, server: &TlsCredentials) -> bool {
        let (near, far) = tokio::io::duplex(1 << 16);
        let name = ServerName::try_from(server_name("c", &region(), 2)).unwrap();
        let receive = async { client.current().connector.connect(name, near).await?.read_u8().await };
        let send = async {
            let mut stream = server.current().acceptor.accept(far).await?;
            stream.write_u8(1).await?;
            stream.shutdown().await
        };
        tokio::join!(receive, send).0.is_ok()
    }

    /// Catches an expired certificate, of either side, that reconnects by resuming a TLS session.
    #[tokio::test]
    async fn an_expired_certificate_cannot_reconnect() {
        let until = 1_700_000_000;
        for expiring in [1, 2] {
            let dir = tempfile::tempdir().unwrap();
            certs::ensure(dir.path(), "c", &[(region(), 1), (region(), 2)]).unwrap();
            let rotation = certs::CertRotation::begin(dir.path(), "c").unwrap();
            rotation.renew(&region(), expiring, Some(certs::Validity { from: 1, until })).unwrap();
            let clock = Arc::new(SetClock(AtomicU64::new(until - 10)));
            let [client, server] =
                [1, 2].map(|node| TlsCredentials::read(dir.path(), "c", &region(), node, clock.clone()).unwrap());

            assert!(connects(&client, &server).await);
            clock.0.store(until + 10, Ordering::Relaxed);
            assert!(!connects(&client, &server).await, "node {expiring} reconnected");
        }
    }

    /// Catches a renewal that closes the connections to peers with expired certificates, which stops a serving Region.
    /// Also catches such connections that the next change overlooks.
    #[test]
    fn connections_outlive_the_renewal_of_an_expired_certificate() {
        let dir = tempfile::tempdir().unwrap();
        certs::ensure(dir.path(), "c", &[(region(), 1)]).unwrap();
        let rotation = certs::CertRotation::begin(dir.path(), "c").unwrap();
        rotation.renew(&region(), 1, Some(certs::Validity { from: 1, until: 1_000_000 })).unwrap();
        let credentials = TlsCredentials::read(dir.path(), "c", &region(), 1, World::real().clock).unwrap();
        let _connection = TrackedStream::new((), credentials.current());

        for expected in [0, 1] {
            let renewed = rotation.renew(&region(), 1, None).unwrap();
            credentials.reload();
            let status = credentials.status();
            assert_eq!(status.presented, renewed);
            assert_eq!((status.outdated_connections, *credentials.changes().borrow()), (expected, expected));
        }
    }

    /// Catches new credentials that are not loaded, and a corrupt, foreign or expired certificate that replaces a good
    /// one or is not reported. Also catches a reconnect after a file was only touched, and a node that fails after an
    /// interrupted renewal.
    #[test]
    fn unusable_files_leave_the_previous_credentials_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = [(region(), 1), (region(), 2)];
        certs::ensure(dir.path(), "c", &nodes).unwrap();
        let clock = World::real().clock;
        let read = || TlsCredentials::read(dir.path(), "c", &region(), 1, clock.clone());
        let credentials = read().unwrap();
        let rotation = certs::CertRotation::begin(dir.path(), "c").unwrap();
        let (cert, key) = node_paths(dir.path(), &region(), 1);
        // Reloads, and returns the fingerprint in use, the reported problem and the number of changes so far.
        let in_use = || {
            credentials.reload();
            let status = credentials.status();
            (status.presented.fingerprint, status.problem, *credentials.changes().borrow())
        };
        let first = credentials.status().presented.fingerprint;
        assert_eq!(in_use(), (first, None, 0));

        let second = rotation.renew(&region(), 1, None).unwrap().fingerprint;
        assert_eq!(in_use(), (second.clone(), None, 1));
        // Rewriting the file with the same contents is not a change.
        let same = fs::read(&cert).unwrap();
        fs::write(&cert, &same).unwrap();
        assert_eq!(in_use(), (second.clone(), None, 1));

        let (other_node_cert, _) = node_paths(dir.path(), &region(), 2);
        let expired = certs::Validity { from: 1, until: 1_000_000 };
        // Each unusable certificate is reported, and the second certificate stays in use.
        for (case, expected_problem) in [
            ("garbage", "no certificate"),
            ("another node's", "cannot be used together"),
            ("expired", "from a CA that this node trusts"),
        ] {
            match case {
                "garbage" => fs::write(&cert, "garbage").unwrap(),
                "expired" => drop(rotation.renew(&region(), 1, Some(expired)).unwrap()),
                _ => drop(fs::copy(&other_node_cert, &cert).unwrap()),
            }
            let (certificate, problem, count) = in_use();
            assert_eq!((certificate, count), (second.clone(), 1), "{case}");
            let problem = problem.unwrap();
            assert!(problem.contains(expected_problem), "{case}: {problem}");
        }

        // Simulate a renewal that was interrupted after it replaced the certificate, but before it replaced the key.
        let old_key = fs::read(&key).unwrap();
        let third = rotation.renew(&region(), 1, None).unwrap().fingerprint;
        fs::rename(&key, next_path(&key)).unwrap();
        fs::write(&key, old_key).unwrap();
        assert_eq!(in_use(), (third.clone(), None, 2));
        assert_eq!(read().unwrap().status().presented.fingerprint, third);
    }
}
