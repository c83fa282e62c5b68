//! The arguments of `keyrum xks-proxy`, `keyrum hsm` and `keyrum hsm-module`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use keyrum_xks::FaultyResponse;

const DEFAULT_XKS_DATA_DIR: &str = ".keyrum-xks";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct XksProxy {
    #[command(subcommand)]
    pub(crate) command: Option<XksCommand>,
    #[command(flatten)]
    pub(crate) run: XksRun,
}

#[derive(Debug, Args)]
pub(crate) struct XksRun {
    /// Directory for the proxy's keys, certificate and credential. Existing files are reused, so you can supply your
    /// own certificate.pem, certificate-key.pem and credential.json
    #[arg(long, default_value = DEFAULT_XKS_DATA_DIR, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Port to listen on; 0 picks a free port
    #[arg(long, default_value_t = 8443)]
    pub(crate) port: u16,
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1", value_name = "ADDRESS")]
    pub(crate) bind: IpAddr,
    /// Host name for the proxy's generated certificate
    #[arg(long, default_value = "xks.keyrum.internal", value_name = "NAME")]
    pub(crate) host: String,
    /// URI path of the key store
    #[arg(long, default_value = "/kms/xks/v1", value_parser = parse_uri_path, value_name = "PATH")]
    pub(crate) path: String,
    /// Also create external keys with these names
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub(crate) keys: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum XksCommand {
    /// Set the faults of a running or stopped mock proxy. Without fault flags, clear all of its faults
    Fault(XksFault),
    /// Rotate the material of an external key. The key can still decrypt older ciphertexts
    Rotate(XksRotate),
}

#[derive(Debug, Args)]
pub(crate) struct XksFault {
    /// Data directory of the proxy
    #[arg(long, default_value = DEFAULT_XKS_DATA_DIR, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Delay every response by this duration, such as 300ms. KMS times out after 250ms
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub(crate) delay: Option<Duration>,
    /// Close each connection as soon as a request arrives
    #[arg(long)]
    pub(crate) hang_up: bool,
    /// Return a wrong response: garbage, wrong-integrity-value, or an error name such as ThrottlingException
    #[arg(long, value_name = "WHAT")]
    pub(crate) answer: Option<FaultyResponse>,
    /// Simulate an outage of this many key managers, the servers that hold a custom key store's keys. A mock XKS proxy
    /// has one, and a mock HSM cluster has two
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub(crate) down: usize,
    /// Report these keys as not found
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub(crate) forget: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct XksRotate {
    /// Name of the external key
    pub(crate) key: String,
    /// Data directory of the proxy
    #[arg(long, default_value = DEFAULT_XKS_DATA_DIR, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Discard the previous material, so that older ciphertexts can no longer be decrypted
    #[arg(long)]
    pub(crate) lose_former: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Hsm {
    /// Unlock the crypto user after too many wrong passwords; keys and passwords are kept
    ///
    /// The cluster may be running or stopped. To unlock a PKCS#11 token, use its vendor's tools.
    Unlock(super::ClusterSelector),
}

#[derive(Debug, Args)]
pub(crate) struct HsmModule {
    /// Path of the PKCS#11 library
    #[arg(long)]
    pub(crate) library: PathBuf,
    /// Label of the token
    #[arg(long)]
    pub(crate) token: String,
}

/// Validates the URI path of an XKS proxy as AWS KMS does: an optional prefix followed by `/kms/xks/v1`.
fn parse_uri_path(text: &str) -> Result<String, String> {
    let prefix = text.strip_suffix("/kms/xks/v1");
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_-".contains(&byte);
    match prefix {
        Some("") => Ok(text.to_owned()),
        Some(prefix) if prefix.starts_with('/') && prefix.bytes().all(is_allowed) => Ok(text.to_owned()),
        _ => Err("expected a path that ends in /kms/xks/v1, such as /example/kms/xks/v1".to_owned()),
    }
}
