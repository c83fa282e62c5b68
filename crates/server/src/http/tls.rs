//! The TLS configuration of a listener.
//!
//! A listener reloads its certificate and key files when their modification time or size changes. It checks them when a
//! client connects, at most once per second.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyrum_peers::TlsCredentials;
use keyrum_peers::certs::Certificate;
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_runtime::{Blocking, FileStamps, lock};
use keyrum_types::pem;
use rustls::ServerConfig;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

/// The minimum time between two checks of the files. Only a new connection triggers a check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the connection that triggers a check waits for it, before it uses the previous certificate.
const CHECK_WAIT_MAX: Duration = Duration::from_millis(500);

/// The HTTP versions that are offered through ALPN, in order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Why a certificate and its key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or has the wrong content.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The I/O error, or what is wrong with the content.
        reason: String,
    },
    /// The certificate and the key do not match, or are of an unsupported type.
    #[error("the certificate in {} and the key in {} cannot be used together: {reason}", certificate.display(), key.display())]
    Pair {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// Why the TLS library rejected the pair.
        reason: String,
    },
}

/// The TLS configuration of a listener. Clones are cheap, and all of them see a reloaded certificate.
#[derive(Clone)]
pub struct Tls {
    source: CertificateSource,
    is_optional: bool,
}

#[derive(Clone)]
enum CertificateSource {
    /// A certificate with its chain and its private key, both in PEM files.
    Files(Arc<CertificateFiles>),
    /// The node's own certificate. Clients must present an operator certificate of the cluster.
    Operators(Arc<TlsCredentials>),
}

/// The certificate and key files, and the configuration that was last loaded from them.
struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    config: ArcSwap<ServerConfig>,
    /// The certificate's expiry time in seconds since 1970, or 0 if it cannot be parsed.
    expires_at: AtomicU64,
    /// Locked while the files are being checked.
    last_check: Arc<tokio::sync::Mutex<FileCheck>>,
    /// Why the files could not be used, if the last reload failed.
    error: Mutex<Option<TlsError>>,
}

/// The files' metadata at the last check, and the earliest time for the next one.
struct FileCheck {
    next_check: Instant,
    stamps: FileStamps,
}

impl Tls {
    /// Loads a certificate chain and its key from PEM files. The listener supports TLS 1.2 and 1.3.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let stamps = FileStamps::of([certificate, key]);
        let (config, expires_at) = load_config(certificate, key)?;
        Ok(Self::required(CertificateSource::Files(Arc::new(CertificateFiles {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            config: ArcSwap::from_pointee(config),
            expires_at: expires_at.into(),
            last_check: Arc::new(FileCheck { next_check: Instant::now() + CHECK_INTERVAL, stamps }.into()),
            error: Mutex::default(),
        }))))
    }

    /// Returns the configuration for a listener that accepts only the cluster's operators, from any host.
    pub fn for_operators(credentials: Arc<TlsCredentials>) -> Self {
        Self::required(CertificateSource::Operators(credentials))
    }

    fn required(source: CertificateSource) -> Self {
        Self { source, is_optional: false }
    }

    /// Makes a listener serve plain HTTP too, on the same port.
    pub fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    /// Returns whether a listener serves plain HTTP too.
    pub(super) fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Returns whether a plain HTTP client gets an error response. Otherwise its connection is closed.
    pub(super) fn responds_to_plain_http(&self) -> bool {
        matches!(self.source, CertificateSource::Files(_))
    }

    /// Returns the configuration for a new connection, after reloading the files if a check is due. While the files are
    /// unusable, the previous certificate stays in use.
    pub(super) async fn current(&self, blocking: Blocking) -> io::Result<Arc<ServerConfig>> {
        let files = match &self.source {
            CertificateSource::Files(files) => files,
            CertificateSource::Operators(credentials) => return credentials.for_operators(),
        };
        // Only one connection checks the files. The others do not wait for its disk I/O.
        if let Ok(mut check) = files.last_check.clone().try_lock_owned()
            && Instant::now() >= check.next_check
        {
            check.next_check = Instant::now() + CHECK_INTERVAL;
            let files = files.clone();
            let _ = timeout(CHECK_WAIT_MAX, blocking.run(move || files.reload_if_changed(&mut check))).await;
        }
        Ok(files.config.load_full())
    }

    /// Returns the expiry time of the certificate that API clients see, in seconds since 1970.
    pub fn certificate_expiry(&self) -> Option<u64> {
        match &self.source {
            CertificateSource::Files(files) => match files.expires_at.load(Ordering::Relaxed) {
                0 => None,
                expires_at => Some(expires_at),
            },
            CertificateSource::Operators(_) => None,
        }
    }

    /// Returns why the current files could not be loaded, if the last reload failed.
    pub fn reload_error(&self) -> Option<TlsError> {
        match &self.source {
            CertificateSource::Files(files) => lock(&files.error).clone(),
            CertificateSource::Operators(_) => None,
        }
    }
}

impl CertificateFiles {
    fn reload_if_changed(&self, check: &mut FileCheck) {
        let stamps = FileStamps::of([&self.certificate, &self.key]);
        // Always retry after a failure, because a file can change without a visible change to its modification time.
        if stamps == check.stamps && lock(&self.error).is_none() {
            return;
        }

        check.stamps = stamps;
        match load_config(&self.certificate, &self.key) {
            Ok((config, expires_at)) => {
                self.config.store(Arc::new(config));
                self.expires_at.store(expires_at, Ordering::Relaxed);
                *lock(&self.error) = None;
                tracing::info!(certificate = %self.certificate.display(), "the API's new TLS certificate is in use");
            }
            Err(error) => {
                if lock(&self.error).as_ref() != Some(&error) {
                    tracing::warn!(
                        "the API's new TLS certificate cannot be used, so the previous one stays in use: {error}; \
                         install a valid certificate and its key (no restart is needed)"
                    );
                }
                *lock(&self.error) = Some(error);
            }
        }
    }
}

/// Loads the files, and returns the configuration and the certificate's expiry time.
fn load_config(certificate: &Path, key: &Path) -> Result<(ServerConfig, u64), TlsError> {
    let file_error = |path: &Path, reason: String| TlsError::File { path: path.to_owned(), reason };
    let pair_error = |error: rustls::Error| TlsError::Pair {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        reason: error.to_string(),
    };
    let read = |path: &Path| {
        input_file::read(path, SMALL_FILE_BYTES_MAX)
            .map(Zeroizing::new)
            .map_err(|error| file_error(path, error.to_string()))
    };

    let chain = pem::certificates(&read(certificate)?).map_err(|error| file_error(certificate, error.to_string()))?;
    let expires_at = Certificate::from_der(&chain[0]).map_or(0, |parsed| parsed.not_after);
    let private_key = pem::private_key(&read(key)?).map_err(|error| file_error(key, error.to_string()))?;

    let provider = keyrum_runtime::tls_provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(pair_error)?
        .with_no_client_auth()
        .with_single_cert(chain, private_key)
        .map_err(pair_error)?;
    config.alpn_protocols = PROTOCOLS.iter().map(|name| name.to_vec()).collect();
    Ok((config, expires_at))
}
