//! Explains how to replace the expired certificates of nodes on other hosts.

use std::collections::BTreeMap;

use keyrum_peers::NodeName;
use keyrum_types::text::shell_quote;

use super::{CertsError, ClusterCerts};

impl ClusterCerts {
    /// Returns the error for these nodes, with the commands that create and unpack one bundle for each of their hosts.
    pub(super) fn expired_error(&self, nodes: Vec<NodeName>) -> CertsError {
        let mut by_host = BTreeMap::<String, Vec<String>>::new();
        for node in &nodes {
            let host = self.data_dir.node(node).map(|record| record.address.to_string());
            by_host.entry(host.unwrap_or_default()).or_default().push(node.to_string());
        }

        let data = shell_quote(&self.data_dir.root().to_string_lossy());
        let mut steps = String::new();
        for (host, names) in by_host {
            let file = format!("renew-{}.bundle", names[0].replace('/', "-"));
            let names = names.join(" ");
            steps += &format!(
                "  On this host, run `keyrum cluster bundle {names} --output {file} --data {data}`.\n  \
                 Copy the file to {host}, and run `keyrum cluster unpack {file}` there, with the nodes' --data.\n"
            );
        }
        CertsError::Expired { nodes, steps }
    }
}
