//! What can go wrong with certificates.

use std::io;
use std::path::PathBuf;

/// Why certificates could not be made or kept.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The authority's files are not what this program wrote.
    #[error(
        "{}: not usable as the cluster's certificate authority ({reason}); remove the directory {} to regenerate all \
         certificates, which does not affect any KMS key", path.display(), folder.display()
    )]
    Authority {
        /// Which file.
        path: PathBuf,
        /// The folder of all certificates.
        folder: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A file does not hold what it should.
    #[error("{}: {reason}", path.display())]
    Damaged {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// Another process is changing certificates.
    #[error(
        "{}: another command is changing the certificates; nothing was changed, try again when that command has \
         finished", folder.display()
    )]
    Busy {
        /// The folder of certificates.
        folder: PathBuf,
    },
    /// What another machine brought is not what its cluster has.
    #[error(
        "{}: received {what} that is not signed by a CA that this host trusts; nothing was changed on this host. Run \
         the command again. If it still fails, this host trusts a different CA than the signing host: copy \
         authority.pem from the signing host", folder.display()
    )]
    Strange {
        /// What was brought.
        what: &'static str,
        /// The folder of certificates.
        folder: PathBuf,
    },
    /// A certificate could not be made.
    #[error("cannot generate a certificate: {0}")]
    Make(String),
}
