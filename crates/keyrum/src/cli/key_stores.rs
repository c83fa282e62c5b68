//! The flags that connect custom key stores to their backends: XKS proxies and PKCS#11 tokens.

use std::path::PathBuf;

use clap::Args;
use keyrum_node::key_stores::{KeyStoresPlan, ProxyAddress, parse_name_value};

use super::headings::KEY_STORES;

/// The flags that locate the XKS proxies and HSMs behind custom key stores.
#[derive(Debug, Args)]
pub(crate) struct KeyStores {
    /// Map the host name of an external key store (XKS) proxy to an IP address or host name, and a port. Keyrum
    /// connects only to proxies that are mapped. May be repeated
    #[arg(long, value_delimiter = ',', value_parser = parse_name_value::<ProxyAddress>, requires = "xks_authority",
          value_name = "HOST=ADDRESS:PORT", help_heading = KEY_STORES)]
    xks_host: Vec<(String, ProxyAddress)>,
    /// PEM file with the CA certificates to trust for the proxies in --xks-host
    #[arg(long, value_name = "FILE", help_heading = KEY_STORES)]
    xks_authority: Option<PathBuf>,
    /// PKCS#11 library that backs CloudHSM key stores
    #[arg(long, value_name = "FILE", help_heading = KEY_STORES)]
    hsm_library: Option<PathBuf>,
    /// Map a CloudHSM cluster ID to the label of a token in the PKCS#11 library. May be repeated
    #[arg(long, value_delimiter = ',', value_parser = parse_name_value::<String>, requires = "hsm_library",
          value_name = "ID=LABEL", help_heading = KEY_STORES)]
    hsm_cluster: Vec<(String, String)>,
    /// PEM file with the trust anchor certificate of a CloudHSM cluster. A cluster without this setting accepts any
    /// trust anchor. May be repeated
    #[arg(long, value_delimiter = ',', value_parser = parse_name_value::<PathBuf>, requires = "hsm_cluster",
          value_name = "ID=FILE", help_heading = KEY_STORES)]
    hsm_trust_anchor: Vec<(String, PathBuf)>,
}

impl KeyStores {
    /// Converts the flags to the topology's key store settings.
    pub(crate) fn to_settings(&self) -> KeyStoresPlan {
        KeyStoresPlan {
            xks_hosts: self.xks_host.iter().cloned().collect(),
            xks_authority: self.xks_authority.clone(),
            hsm_library: self.hsm_library.clone(),
            hsm_clusters: self.hsm_cluster.iter().cloned().collect(),
            hsm_trust_anchors: self.hsm_trust_anchor.iter().cloned().collect(),
            ..KeyStoresPlan::default()
        }
    }
}
