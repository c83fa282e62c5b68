//! Certificates of a cluster's other machines. Their private keys are made there and stay there.

use keyrum_control::admin::AdminError;
use keyrum_control::running::RunningCluster;
use keyrum_node::data::DataError;
use keyrum_peers::NodeName;
use keyrum_peers::certs::{self, Certificate, Changes, Errand, Outcome, Whose};

use super::{CertsError, ClusterCerts};
use crate::Failure;

impl ClusterCerts {
    /// Refuses a machine that cannot sign what the others would believe.
    pub(super) fn check_authority(&self) -> Result<(), Failure> {
        let folder = self.folder.certs();
        if !certs::can_sign(&folder) {
            return Err(DataError::CannotSign { folder }.into());
        }
        if certs::are_lost(&folder) {
            let file = folder.join("authority.pem");
            return Err(CertsError::NoAuthority { file }.into());
        }
        Ok(())
    }

    /// Gives a node a new certificate, by the next authority if that is being replaced.
    pub(super) async fn renew(
        &self,
        changes: &Changes,
        node: &NodeName,
        days: Option<u64>,
    ) -> Result<Certificate, Failure> {
        if !self.folder.is_own(node) {
            return self.renew_there(changes, node, Whose::Node, days).await;
        }
        let (region, validity) = (&node.region, self.validity(days));
        Ok(match certs::is_replacing_authority(&self.folder.certs()) {
            true => changes.renew_by_next(region, node.id, validity, self.world.clock.now())?,
            false => changes.renew(region, node.id, validity)?,
        })
    }

    /// Gives every machine's operators a certificate of the next authority.
    pub(super) async fn renew_operators(&mut self, changes: &Changes) -> Result<(), Failure> {
        for node in self.others() {
            self.renew_there(changes, &node, Whose::Operators, None)
                .await?;
        }
        changes.renew_operator_by_next()?;
        self.reached = RunningCluster::standalone(&self.folder)?;
        Ok(())
    }

    /// Has the other machines trust whom this one does.
    pub(super) async fn share_trust(&mut self, changes: &Changes) -> Result<(), Failure> {
        let errand = changes.trust()?;
        for node in self.others() {
            self.send(&node, &errand).await?;
        }
        // This command trusts them, too.
        self.reached = RunningCluster::standalone(&self.folder)?;
        Ok(())
    }

    /// The nodes of other machines.
    fn others(&self) -> Vec<NodeName> {
        let mut nodes = self.folder.nodes();
        nodes.retain(|node| !self.folder.is_own(node));
        nodes
    }

    async fn renew_there(
        &self,
        changes: &Changes,
        node: &NodeName,
        whose: Whose,
        days: Option<u64>,
    ) -> Result<Certificate, Failure> {
        let Outcome::Key(key) = self.send(node, &Errand::Key { whose }).await? else {
            return Err(CertsError::OldProgram { node: node.clone() }.into());
        };
        let hosted = self
            .admin(node)
            .compare_nodes(&self.folder.tell())
            .await?
            .own_nodes();
        let (made, certificate) = changes.sign(node, &hosted, whose, key, self.validity(days))?;
        let take = Errand::Take { whose, certificate };
        self.send(node, &take).await?;
        Ok(made)
    }

    async fn send(&self, node: &NodeName, errand: &Errand) -> Result<Outcome, Failure> {
        let sent = self.admin(node).run_errand(errand).await;
        sent.map_err(|error| match error {
            AdminError::Unknown { .. } => CertsError::OldProgram { node: node.clone() }.into(),
            error => error.into(),
        })
    }
}
