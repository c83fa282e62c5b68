//! TLS of a listener: a certificate and a key in files, read again when they change.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyrum_peers::TlsCredentials;
use keyrum_peers::certs::Certificate;
use keyrum_runtime::{FileStamps, lock};
use keyrum_types::text;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::time::Instant;
use zeroize::Zeroizing;

/// How often, at most, the files are looked at. Only a new connection makes anybody look.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Versions of HTTP that clients may choose from, the better one first.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Why a certificate and its key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or holds something else.
    #[error("{}: {reason}", path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// They do not fit together, or are of a kind that cannot be used.
    #[error("the certificate in {} and the key in {} cannot be used together: {reason}", certificate.display(), key.display())]
    Pair {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// What is wrong.
        reason: String,
    },
}

/// What connections are protected with. Cheap to clone; all clones change together.
#[derive(Clone)]
pub struct Tls {
    kind: Kind,
    is_optional: bool,
}

#[derive(Clone)]
enum Kind {
    /// A certificate with its chain and its private key, both in PEM files.
    Files(Arc<Shared>),
    /// A node's own certificate, and operators of its cluster alone as clients.
    Operators(Arc<TlsCredentials>),
}

struct Shared {
    certificate: PathBuf,
    key: PathBuf,
    config: ArcSwap<ServerConfig>,
    /// When the certificate ends, in seconds since 1970; 0 if it says nothing that can be read.
    ends: AtomicU64,
    look: Mutex<Look>,
}

/// The last look at the files.
struct Look {
    next: Instant,
    seen: FileStamps,
    /// Why what was seen could not be used, if it could not.
    failed: Option<TlsError>,
}

impl Tls {
    /// Reads both files. TLS 1.2 and 1.3 are spoken.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let seen = FileStamps::of([certificate, key]);
        let (config, ends) = read(certificate, key)?;
        Ok(Self::required(Kind::Files(Arc::new(Shared {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            config: ArcSwap::from_pointee(config),
            ends: ends.into(),
            look: Mutex::new(Look {
                next: Instant::now() + LOOK_EVERY,
                seen,
                failed: None,
            }),
        }))))
    }

    /// For a node's listener that nobody but its cluster's operators may use, from any machine.
    pub fn for_operators(credentials: Arc<TlsCredentials>) -> Self {
        Self::required(Kind::Operators(credentials))
    }

    fn required(kind: Kind) -> Self {
        Self {
            kind,
            is_optional: false,
        }
    }

    /// Makes a listener serve plain HTTP too, on the same port.
    pub fn optional(self) -> Self {
        Self {
            is_optional: true,
            ..self
        }
    }

    /// Returns whether a listener serves plain HTTP too.
    pub(super) fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Whether who comes without TLS is told what the port speaks.
    pub(super) fn tells_strangers(&self) -> bool {
        matches!(self.kind, Kind::Files(_))
    }

    /// What the next connection is served with. Looks at the files first, at most once a second; as
    /// long as what they hold cannot be used, the former pair serves on.
    pub(super) fn current(&self) -> io::Result<Arc<ServerConfig>> {
        let shared = match &self.kind {
            Kind::Files(shared) => shared,
            Kind::Operators(credentials) => return credentials.for_operators(),
        };
        // Whoever looks, looks for all; nobody waits for a disk because of it.
        if let Ok(mut look) = shared.look.try_lock()
            && Instant::now() >= look.next
        {
            look.next = Instant::now() + LOOK_EVERY;
            shared.look_again(&mut look);
        }
        Ok(shared.config.load_full())
    }

    /// When the certificate that callers are shown ends, in seconds since 1970.
    pub fn ends(&self) -> Option<u64> {
        match &self.kind {
            Kind::Files(shared) => match shared.ends.load(Ordering::Relaxed) {
                0 => None,
                ends => Some(ends),
            },
            Kind::Operators(_) => None,
        }
    }

    /// Why the files that are there now are not the ones in use.
    pub fn failed(&self) -> Option<TlsError> {
        match &self.kind {
            Kind::Files(shared) => lock(&shared.look).failed.clone(),
            Kind::Operators(_) => None,
        }
    }
}

impl Shared {
    fn look_again(&self, look: &mut Look) {
        let seen = FileStamps::of([&self.certificate, &self.key]);
        // A pair that did not fit is read again: files may change within one tick of their times.
        if seen == look.seen && look.failed.is_none() {
            return;
        }
        look.seen = seen;
        match read(&self.certificate, &self.key) {
            Ok((config, ends)) => {
                self.config.store(Arc::new(config));
                self.ends.store(ends, Ordering::Relaxed);
                look.failed = None;
                tracing::info!(certificate = %self.certificate.display(), "the API's new TLS certificate is in use");
            }
            Err(error) => {
                if look.failed.as_ref() != Some(&error) {
                    tracing::warn!(
                        "the API's new TLS certificate cannot be used, so the previous one stays in use: {error}; \
                         install a valid certificate and its key (no restart is needed)"
                    );
                }
                look.failed = Some(error);
            }
        }
    }
}

/// What the files hold, and when the certificate ends.
fn read(certificate: &Path, key: &Path) -> Result<(ServerConfig, u64), TlsError> {
    let file = |path: &Path, reason: String| TlsError::File {
        path: path.to_owned(),
        reason,
    };
    let pair = |error: rustls::Error| TlsError::Pair {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        reason: error.to_string(),
    };
    let text = |path: &Path| {
        let read = fs::read(path).map(Zeroizing::new);
        let text = read.and_then(|bytes| Ok(Zeroizing::new(text::decode_pem(&bytes)?)));
        text.map_err(|error: io::Error| file(path, error.to_string()))
    };
    let chain: Vec<_> = CertificateDer::pem_slice_iter(text(certificate)?.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| file(certificate, error.to_string()))?;
    if chain.is_empty() {
        return Err(file(
            certificate,
            "the file contains no certificate".to_owned(),
        ));
    }
    let ends = Certificate::of(&chain[0]).map_or(0, |facts| facts.not_after);
    let private = text(key)?;
    if private.contains("-----BEGIN ENCRYPTED ") || private.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = "the private key has a password, and Keyrum does not prompt for one: remove it with \
             `openssl pkey -in FILE`";
        return Err(file(key, reason.to_owned()));
    }
    let private = PrivateKeyDer::from_pem_slice(private.as_bytes())
        .map_err(|error| file(key, format!("the file contains no private key ({error})")))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(pair)?
        .with_no_client_auth()
        .with_single_cert(chain, private)
        .map_err(pair)?;
    config.alpn_protocols = PROTOCOLS.iter().map(|name| name.to_vec()).collect();
    Ok((config, ends))
}
