//! Configures the XKS proxies and HSMs behind custom key stores, from flags or the topology file, and starts the mocks
//! of a test cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyrum_runtime::World;
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_service::{HsmClusterConfig, KeyStoreBackends, XksProxyConfig};
use keyrum_xks::{
    Hsm, MOCK_CLUSTER_ID, MOCK_PRIVATE_PROXY_HOST, MOCK_PROXY_HOST, MOCK_PROXY_PATH, MockKeyStore, MockProxyListener,
    TrustAnchor,
};
use serde::Deserialize;
use serde_json::{Value, json};

/// The ID of a second mock CloudHSM cluster, for testing unrelated clusters. It accepts only its own trust anchor
/// certificate.
pub const UNRELATED_CLUSTER: &str = "cluster-keyrumstranger";

/// The host names under which the nodes of a test cluster reach the mock proxy.
const MOCK_PROXY_HOSTS: [&str; 2] = [MOCK_PROXY_HOST, MOCK_PRIVATE_PROXY_HOST];

/// The external key store (XKS) proxies and HSMs behind custom key stores. Apart from the mocks of a test cluster,
/// Keyrum connects only to the proxies and HSMs that are listed here.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KeyStoresPlan {
    /// Maps the host name in an `XksProxyUriEndpoint` to the proxy's actual `HOST:PORT`, as in
    /// `{ "xks.example.com" = "127.0.0.1:8443" }`. This field requires `xks_authority`.
    pub xks_hosts: BTreeMap<String, ProxyAddress>,
    /// A PEM file with the CA certificates that Keyrum trusts for the TLS certificates of the proxies.
    pub xks_authority: Option<PathBuf>,
    /// The PKCS#11 library that provides the tokens in `hsm_clusters`.
    pub hsm_library: Option<PathBuf>,
    /// Maps a CloudHSM cluster id to the label of a PKCS#11 token. This field requires `hsm_library`.
    pub hsm_clusters: BTreeMap<String, String>,
    /// Maps a cluster id in `hsm_clusters` to a PEM file with the cluster's trust anchor certificate. A cluster without
    /// an entry accepts any trust anchor.
    pub hsm_trust_anchors: BTreeMap<String, PathBuf>,
    /// The mock proxy and mock HSMs of a test cluster.
    #[serde(skip)]
    pub mocks: MockKeyStores,
}

/// The address of a proxy: an IP address or a host name, with a port.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct ProxyAddress(String);

impl std::str::FromStr for ProxyAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_label = |label: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=63).contains(&label.len()) && label.bytes().all(is_allowed)
        };
        let is_name = text.split_once(':').is_some_and(|(host, port)| {
            // A host without any letter is a mistyped IP address.
            host.bytes().any(|byte| byte.is_ascii_alphabetic())
                && host.split_terminator('.').all(is_label)
                && port.parse::<std::num::NonZeroU16>().is_ok()
        });
        if is_name || text.parse::<SocketAddr>().is_ok() {
            Ok(Self(text.to_owned()))
        } else {
            Err("expected a host name or IP address with a port, such as localhost:8443 or [::1]:8443")
        }
    }
}

impl TryFrom<String> for ProxyAddress {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// A handle to the mock XKS proxy and the mock HSMs, which run until the last clone is dropped. The default value has
/// no mocks.
#[derive(Clone, Default)]
pub struct MockKeyStores(Option<Arc<RunningMocks>>);

/// The running mock proxy, and the configuration of the two mock HSM clusters.
struct RunningMocks {
    /// The credential with which Keyrum signs its requests to the proxy.
    credential: Value,
    /// The names of the proxy's keys.
    keys: Vec<String>,
    listener: MockProxyListener,
    proxy: MockKeyStore,
    /// The proxy's self-signed certificate, in PEM.
    ca_certificate: Arc<[u8]>,
    clusters: [(&'static str, HsmClusterConfig); 2],
}

impl fmt::Debug for MockKeyStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addr = self.0.as_ref().map(|running| running.listener.addr());
        f.debug_tuple("MockKeyStores").field(&addr).finish()
    }
}

impl MockKeyStores {
    /// Starts the mock proxy and the mock HSMs for the nodes of this process. Their keys and faults are stored in the
    /// data directory, so several processes can share them. Blocks, so call it before the nodes start.
    pub async fn start(world: &World, data_dir: &Path) -> io::Result<Self> {
        let [proxy, main_hsm, unrelated_hsm] = Self::open(world, data_dir)?;
        let ca_certificate = proxy.certificate(&MOCK_PROXY_HOSTS.map(str::to_owned))?;
        let credential = read_proxy_credential(data_dir)?;
        let cluster_config = |mock: MockKeyStore, requires_anchor: bool| {
            let anchor = mock.trust_anchor()?;
            Ok::<_, io::Error>(HsmClusterConfig {
                hsm: Hsm::Mock(mock),
                trust_anchor: requires_anchor.then_some(anchor),
            })
        };

        // Accept any path prefix, so that several key stores can share the proxy's keys.
        let path = format!("*{MOCK_PROXY_PATH}");
        // Only the unrelated cluster requires its own trust anchor.
        Ok(Self(Some(Arc::new(RunningMocks {
            credential: serde_json::from_slice(&credential)?,
            keys: proxy.keys()?,
            listener: proxy.listen("127.0.0.1:0", &path).await?,
            proxy,
            ca_certificate: ca_certificate.into(),
            clusters: [
                (MOCK_CLUSTER_ID, cluster_config(main_hsm, false)?),
                (UNRELATED_CLUSTER, cluster_config(unrelated_hsm, true)?),
            ],
        }))))
    }

    /// Creates the mocks' missing files, and clears all previously injected faults. Call this before several processes
    /// start at once, because each would otherwise create its own files.
    pub fn prepare_files(world: &World, data_dir: &Path) -> io::Result<()> {
        let mocks = Self::open(world, data_dir)?;
        mocks.iter().try_for_each(|mock| mock.clear_faults(None).map(drop))
    }

    /// Opens the mock proxy, the mock HSM and the unrelated mock HSM, and creates their missing files.
    fn open(world: &World, data_dir: &Path) -> io::Result<[MockKeyStore; 3]> {
        let proxy = MockKeyStore::open(world, &proxy_dir(data_dir))?;
        proxy.use_default_credential()?;
        proxy.create_default_keys()?;
        proxy.certificate(&MOCK_PROXY_HOSTS.map(str::to_owned))?;
        let cluster = MockKeyStore::open(world, &cluster_dir(data_dir))?;
        let unrelated = MockKeyStore::open(world, &unrelated_cluster_dir(data_dir))?;
        for cluster in [&cluster, &unrelated] {
            cluster.trust_anchor()?;
        }
        Ok([proxy, cluster, unrelated])
    }

    /// Opens the mock proxy and the mock HSM of a data directory, for fault injection. Returns `None` if they have
    /// never run.
    pub fn find(world: &World, data_dir: &Path) -> io::Result<Option<[MockKeyStore; 2]>> {
        let dirs = [proxy_dir(data_dir), cluster_dir(data_dir)];
        if !dirs.iter().all(|dir| dir.is_dir()) {
            return Ok(None);
        }
        let [proxy, cluster] = dirs.map(|dir| MockKeyStore::open(world, &dir));
        Ok(Some([proxy?, cluster?]))
    }

    /// Returns the values that a CreateCustomKeyStore request needs to reach the mocks, as JSON.
    pub fn connection_settings(&self) -> Value {
        let Some(running) = &self.0 else {
            return json!({});
        };
        json!({
            "endpoint": format!("https://{MOCK_PROXY_HOST}"),
            "path": MOCK_PROXY_PATH,
            "credential": running.credential,
            "keys": running.keys,
            "cluster": MOCK_CLUSTER_ID,
        })
    }
}

fn proxy_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("key-stores/proxy")
}

fn read_proxy_credential(data_dir: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(proxy_dir(data_dir).join("credential.json"))
}

fn cluster_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("key-stores/cluster")
}

fn unrelated_cluster_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("key-stores/stranger")
}

/// Returns the cluster id and the directory of each mock HSM in a data directory.
pub fn mock_hsms(data_dir: &Path) -> [(&'static str, PathBuf); 2] {
    [(MOCK_CLUSTER_ID, cluster_dir(data_dir)), (UNRELATED_CLUSTER, unrelated_cluster_dir(data_dir))]
}

/// Returns the files that hold the keys, passwords and lockouts of the mock HSMs. Resetting a cluster deletes them.
pub(crate) fn mock_hsm_contents(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let hsms = mock_hsms(data_dir).into_iter();
    hsms.flat_map(|(_, hsm)| ["keys", "user.json", "passwords"].map(|name| hsm.join(name)))
}

impl KeyStoresPlan {
    /// Reads the configured certificates, and returns all proxies and HSMs that custom key stores may use, including
    /// the mocks.
    pub fn load_backends(&self) -> Result<KeyStoreBackends, String> {
        // Load the configured proxies.
        let ca_certificates = match &self.xks_authority {
            Some(file) => input_file::read(file, SMALL_FILE_BYTES_MAX).map_err(|error| {
                format!(
                    "cannot read the CA certificate for external key store proxies {}: {error}; specify a PEM file \
                     with --xks-authority, or as xks_authority in the topology file",
                    file.display()
                )
            })?,
            None if self.xks_hosts.is_empty() => Vec::new(),
            None => {
                return Err(
                    "--xks-host requires --xks-authority, the PEM file of the CA that signed the proxy's certificate"
                        .to_owned(),
                );
            }
        };
        let ca_certificates: Arc<[u8]> = ca_certificates.into();
        let backend = |(host, address): (&String, &ProxyAddress)| {
            let address = address.0.clone();
            let ca_certificates = ca_certificates.clone();
            let backend = XksProxyConfig { address, ca_certificates, mock: None };
            (host.to_ascii_lowercase(), backend)
        };
        let mut backends =
            KeyStoreBackends { proxies: self.xks_hosts.iter().map(backend).collect(), ..KeyStoreBackends::default() };
        self.load_hsm_clusters(&mut backends)?;

        // Add the mocks, unless a configured proxy or cluster has the same name.
        if let Some(running) = &self.mocks.0 {
            let backend = XksProxyConfig {
                address: running.listener.addr().to_string(),
                ca_certificates: running.ca_certificate.clone(),
                mock: Some(running.proxy.clone()),
            };
            for host in MOCK_PROXY_HOSTS {
                backends.proxies.entry(host.to_owned()).or_insert_with(|| backend.clone());
            }
            for (id, backend) in &running.clusters {
                backends.clusters.entry((*id).to_owned()).or_insert_with(|| backend.clone());
            }
        }
        Ok(backends)
    }

    /// Adds the configured HSM clusters to `backends`.
    fn load_hsm_clusters(&self, backends: &mut KeyStoreBackends) -> Result<(), String> {
        if let Some(id) = self.hsm_trust_anchors.keys().find(|id| !self.hsm_clusters.contains_key(*id)) {
            return Err(format!(
                "--hsm-trust-anchor refers to the cluster {id}, which is not configured: specify its token with \
                 --hsm-cluster {id}=LABEL"
            ));
        }

        if !self.hsm_clusters.is_empty() {
            let library = self
                .hsm_library
                .as_ref()
                .ok_or("--hsm-cluster requires --hsm-library, the PKCS#11 library that provides the cluster's token")?;
            // The PKCS#11 library is loaded in a child process, which runs this same executable.
            let program = std::env::current_exe().map_err(|error| error.to_string())?;
            for (id, token) in &self.hsm_clusters {
                let hsm = Hsm::Module { program: program.clone(), library: library.clone(), token: token.clone() };
                let trust_anchor = self.hsm_trust_anchors.get(id).map(|file| read_anchor(file)).transpose()?;
                let backend = HsmClusterConfig { hsm, trust_anchor };
                backends.clusters.insert(id.clone(), backend);
            }
        }
        Ok(())
    }
}

fn read_anchor(file: &Path) -> Result<TrustAnchor, String> {
    let name = file.display();
    let invalid = |problem: String| {
        format!(
            "the trust anchor {name} {problem}; specify the cluster's customerCA.crt with --hsm-trust-anchor, or in \
             hsm_trust_anchors in the topology file"
        )
    };
    let pem =
        input_file::read(file, SMALL_FILE_BYTES_MAX).map_err(|error| invalid(format!("cannot be read: {error}")))?;
    TrustAnchor::from_pem(&pem).ok_or_else(|| invalid("is not a PEM certificate".to_owned()))
}

/// Parses a flag value of the form `NAME=VALUE`, in which the name is a host name or a cluster ID.
pub fn parse_name_value<T: std::str::FromStr<Err: fmt::Display>>(text: &str) -> Result<(String, T), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    if name.is_empty() {
        return Err("expected NAME=VALUE, but the name before = is missing".to_owned());
    }
    let value = value.parse().map_err(|error| format!("{value:?}: {error}"))?;
    Ok((name.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a proxy without a CA, and an HSM cluster without a library, that are detected only when a key store is
    /// created.
    #[test]
    fn incomplete_settings_are_rejected_at_startup() {
        let (host, address) = parse_name_value::<ProxyAddress>("xks.example.com=127.0.0.1:8443").unwrap();
        let mut plan = KeyStoresPlan { xks_hosts: [(host, address)].into(), ..KeyStoresPlan::default() };
        assert!(plan.load_backends().err().unwrap().contains("--xks-authority"));
        plan.xks_hosts.clear();
        plan.hsm_clusters = [parse_name_value("cluster-abcdefghijk=label").unwrap()].into();
        assert!(plan.load_backends().err().unwrap().contains("--hsm-library"));
        plan.hsm_trust_anchors = [parse_name_value("cluster-other234567=ca.pem").unwrap()].into();
        assert!(plan.load_backends().err().unwrap().contains("cluster-other234567=LABEL"));
        for text in ["xks.example.com", "=127.0.0.1:1"] {
            assert!(parse_name_value::<ProxyAddress>(text).is_err(), "{text}");
        }
    }

    /// Catches a rejected host name, and a mistyped address that is only noticed at the first request.
    #[test]
    fn a_proxy_address_is_a_host_with_a_port() {
        for text in ["localhost:1", "my_proxy-1.test.:443", "[::1]:8443"] {
            assert!(text.parse::<ProxyAddress>().is_ok(), "{text}");
        }
        for text in "a a: :1 a:0 a:65536 a..b:1 https://a:1 a:1/b ::1:1 127.0.0.256:1".split(' ') {
            assert!(text.parse::<ProxyAddress>().is_err(), "{text}");
        }
    }
}
