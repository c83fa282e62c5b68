//! Validates the additional requirements for the topology of a multi-host cluster.

use super::{Address, Credentials, ErrorLocation, NodePlan, Topology};

impl NodePlan {
    /// Returns the address of the host whose ports the node uses, or `None` for a loopback address.
    pub(super) fn host(&self) -> Option<Address> {
        (!self.address.is_loopback()).then(|| self.address.clone())
    }
}

impl Topology {
    /// Returns whether any node has a non-loopback address. Each host then runs its own nodes from its own data
    /// directory.
    pub fn is_multi_host(&self) -> bool {
        let mut nodes = self.regions.iter().flat_map(|region| &region.nodes);
        nodes.any(|node| !node.get_ref().address.is_loopback())
    }

    /// Returns the security warning that a node must print at startup if anyone on the network can use its keys.
    pub fn warning(&self) -> Option<&'static str> {
        (self.is_multi_host() && self.credentials == Credentials::Any).then_some(
            "credentials = \"any\" and anybody_on_the_network = true: anyone who can reach this node over the network \
             can use, change and delete every key",
        )
    }

    /// Checks that all hosts can reach every node, and that unauthenticated access over the network is intended.
    pub(super) fn check_multi_host(&self) -> Result<(), (ErrorLocation, String)> {
        for node in self.regions.iter().flat_map(|region| &region.nodes) {
            let plan = node.get_ref();
            let binds_externally = plan.bind.is_some_and(|ip| !ip.is_loopback());
            if binds_externally && plan.address.is_loopback() {
                return Err((
                    ErrorLocation::Offset(node.span().start),
                    "a node that listens on a non-loopback address requires `address`, the address at which other \
                     hosts reach it"
                        .to_owned(),
                ));
            }
        }

        if !self.is_multi_host() {
            return Ok(());
        }

        for region in &self.regions {
            for node in &region.nodes {
                let plan = node.get_ref();
                let location = ErrorLocation::Offset(node.span().start);
                let address = &plan.address;
                let name = format!("{}/{}", region.name.get_ref(), plan.id);
                if address.is_loopback() {
                    return Err((
                        location,
                        format!(
                            "{name} has the address {address}, which the cluster's other hosts cannot reach: set an \
                             address that they can reach"
                        ),
                    ));
                }

                let ports = [("api", plan.api), ("peer", plan.peer), ("admin", plan.admin)];
                let unset = ports.iter().filter(|(_, port)| *port == 0);
                let missing_ports: Vec<_> = unset.map(|(field, _)| *field).collect();
                if !missing_ports.is_empty() {
                    return Err((
                        location,
                        format!(
                            "{name} has the address {address}, so other hosts need to know its ports: set its {}, such \
                             as api = 4601, peer = 4701, admin = 4801",
                            missing_ports.join(" and ")
                        ),
                    ));
                }
            }
        }

        if self.credentials == Credentials::Any && !self.anybody_on_the_network {
            return Err((
                ErrorLocation::Field("credentials"),
                "credentials = \"any\" would let anyone who can reach a node over the network use and delete every \
                 key: declare identities, or also set anybody_on_the_network = true if this is intended"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}
