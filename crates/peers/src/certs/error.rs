//! The errors of certificate management.

use std::io;
use std::path::PathBuf;

/// Why certificates could not be generated, read or stored.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The CA's certificate or key file is unusable.
    #[error(
        "{}: not usable as the cluster's certificate authority ({reason}); restore the file, or rename the directory {} to regenerate all \
         certificates, which does not affect any KMS key", path.display(), dir.display()
    )]
    Authority {
        /// The file's path.
        path: PathBuf,
        /// The certificate directory.
        dir: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// A file has invalid contents.
    #[error("{}: {reason}", path.display())]
    Corrupt {
        /// The file's path.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// Another process is changing certificates.
    #[error(
        "{}: another command is changing the certificates; nothing was changed, try again when that command has \
         finished", dir.display()
    )]
    Busy {
        /// The certificate directory.
        dir: PathBuf,
    },
    /// Another host sent a certificate that no trusted CA has signed.
    #[error(
        "{}: received {what} that is not signed by a CA that this host trusts; nothing was changed on this host. Run \
         the command again. If it still fails, this host trusts a different CA than the signing host: copy \
         authority.pem from the signing host", dir.display()
    )]
    Untrusted {
        /// The kind of certificate that was received.
        what: &'static str,
        /// The certificate directory.
        dir: PathBuf,
    },
    /// A certificate could not be generated.
    #[error("cannot generate a certificate: {0}")]
    Generate(String),
}
