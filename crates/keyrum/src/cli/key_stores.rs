//! Flags about custom key stores.

use std::path::PathBuf;

use clap::Args;
use keyrum_node::key_stores::{KeyStoresPlan, ProxyAddress, named};

/// Where what is behind custom key stores is.
#[derive(Debug, Args)]
pub(crate) struct KeyStores {
    /// Where an external key store proxy is, by IP address or host name; may be repeated. One that is not named is never called
    #[arg(long, value_delimiter = ',', value_parser = named::<ProxyAddress>, requires = "xks_authority",
          value_name = "HOST=ADDRESS:PORT")]
    xks_host: Vec<(String, ProxyAddress)>,
    /// Believe certificates of those proxies that lead to one in this PEM file
    #[arg(long, value_name = "FILE")]
    xks_authority: Option<PathBuf>,
    /// PKCS#11 library for clusters of hardware security modules
    #[arg(long, value_name = "FILE")]
    hsm_library: Option<PathBuf>,
    /// Which token in that library a cluster is, by its label; may be repeated
    #[arg(long, value_delimiter = ',', value_parser = named::<String>, requires = "hsm_library",
          value_name = "ID=LABEL")]
    hsm_cluster: Vec<(String, String)>,
    /// The trust anchor certificate of a cluster, a PEM file; may be repeated. One that is not named takes any
    #[arg(long, value_delimiter = ',', value_parser = named::<PathBuf>, requires = "hsm_cluster",
          value_name = "ID=FILE")]
    hsm_trust_anchor: Vec<(String, PathBuf)>,
}

impl KeyStores {
    pub(crate) fn plan(self) -> KeyStoresPlan {
        KeyStoresPlan {
            xks_hosts: self.xks_host.into_iter().collect(),
            xks_authority: self.xks_authority,
            hsm_library: self.hsm_library,
            hsm_clusters: self.hsm_cluster.into_iter().collect(),
            hsm_trust_anchors: self.hsm_trust_anchor.into_iter().collect(),
            ..KeyStoresPlan::default()
        }
    }
}
