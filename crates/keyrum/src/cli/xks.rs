//! `keyrum xks-proxy`, `keyrum hsm` and `keyrum hsm-module`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use keyrum_xks::WrongAnswer;

const DATA: &str = ".keyrum-xks";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct XksProxy {
    #[command(subcommand)]
    pub(crate) verb: Option<XksVerb>,
    #[command(flatten)]
    pub(crate) run: XksRun,
}

#[derive(Debug, Args)]
pub(crate) struct XksRun {
    /// Folder for keys, the certificate and the credential. What is there already is used, so put your own there:
    /// certificate.pem with certificate-key.pem, credential.json
    #[arg(long, default_value = DATA, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Port; 0 takes a free one
    #[arg(long, default_value_t = 8443)]
    pub(crate) port: u16,
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) bind: IpAddr,
    /// The proxy's name, for which its certificate is made
    #[arg(long, default_value = "xks.keyrum.internal", value_name = "NAME")]
    pub(crate) host: String,
    /// URI path of the key store
    #[arg(long, default_value = "/kms/xks/v1", value_parser = uri_path, value_name = "PATH")]
    pub(crate) path: String,
    /// Make keys with these names, too
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub(crate) keys: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum XksVerb {
    /// Have a proxy do things wrong, running or not; without flags, let it do all right again
    Fault(XksFault),
    /// Give an external key new material; it still opens what the former has encrypted
    Rotate(XksRotate),
}

#[derive(Debug, Args)]
pub(crate) struct XksFault {
    /// The proxy's folder
    #[arg(long, default_value = DATA, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Answer so much later, such as 300ms; a KMS waits for 250
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub(crate) delay: Option<Duration>,
    /// End each connection as soon as something is asked
    #[arg(long)]
    pub(crate) hang_up: bool,
    /// Answer something else: garbage, wrong-integrity-value, or an error by its name, such as ThrottlingException
    #[arg(long, value_name = "WHAT")]
    pub(crate) answer: Option<WrongAnswer>,
    /// Have so many key managers not answer: a proxy has one, a cluster of HSMs two
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub(crate) down: usize,
    /// Do not find these keys
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub(crate) forget: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct XksRotate {
    /// The key's name
    pub(crate) key: String,
    /// The proxy's folder
    #[arg(long, default_value = DATA, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Forget the former material: what it has encrypted is lost
    #[arg(long)]
    pub(crate) lose_former: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Hsm {
    /// Unlock the crypto user after too many wrong passwords; keys and passwords are kept
    ///
    /// The cluster may be running or stopped. To unlock a PKCS#11 token, use its vendor's tools.
    Unlock(super::Place),
}

#[derive(Debug, Args)]
pub(crate) struct HsmModule {
    /// The module's library
    #[arg(long)]
    pub(crate) library: PathBuf,
    /// The token's label
    #[arg(long)]
    pub(crate) token: String,
}

/// As the real service takes it: nothing, or a prefix, before `/kms/xks/v1`.
fn uri_path(text: &str) -> Result<String, String> {
    let prefix = text.strip_suffix("/kms/xks/v1");
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/_-".contains(&byte);
    match prefix {
        Some("") => Ok(text.to_owned()),
        Some(prefix) if prefix.starts_with('/') && prefix.bytes().all(is_plain) => {
            Ok(text.to_owned())
        }
        _ => Err("it must end in /kms/xks/v1, such as /example/kms/xks/v1".to_owned()),
    }
}
