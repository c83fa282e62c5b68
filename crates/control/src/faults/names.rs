//! Replaces the logical IDs in a fault with the names that the endpoint and the nodes match requests against.

use keyrum_server::admin::identities::IdentityList;
use keyrum_state::Stacks;

use super::request::FaultSpec;
use crate::ControlError;
use crate::discovery::RunningCluster;
use crate::logical_ids::{self, KeyName, Lookup};

impl FaultSpec {
    /// Removes the fault's key if it is a logical ID, and returns its lookup.
    pub fn take_logical_key(&mut self) -> Option<Lookup> {
        match self {
            Self::Answer { key, region, .. } => {
                let name = key.take_if(|key| Stacks::is_logical_id(key))?;
                Some(Lookup::of_key(&name, region.as_ref()))
            }
            Self::Hold { key, .. } if let Some(KeyName::Logical(name)) = key.clone() => {
                *key = None;
                Some(Lookup::of_key(&name, None))
            }
            _ => None,
        }
    }

    /// Resolves the fault's key and caller. A key's logical ID stands for its key ID, and so includes its replicas.
    pub fn resolve_names(&mut self, known: &IdentityList) -> Result<(), String> {
        let found = self.take_logical_key().map(|lookup| lookup.find_in(&known.stacks));
        match (&mut *self, found.transpose()?) {
            (Self::Answer { key, .. }, Some(found)) => *key = found.key_id,
            (Self::Hold { key, .. }, Some(found)) => *key = Some(found.arn.parse()?),
            _ => {}
        }
        if let Self::Answer { caller: Some(caller), .. } = self
            && let Some(full_name) = logical_ids::principal(known, caller)?
        {
            *caller = full_name;
        }
        Ok(())
    }

    /// Does the same with the names of a running cluster. Without any quorum, the names stay as they are.
    pub async fn resolve_names_in(&mut self, cluster: &RunningCluster) -> Result<(), ControlError> {
        let has_caller = matches!(self, Self::Answer { caller: Some(_), .. });
        if (has_caller || self.clone().take_logical_key().is_some())
            && let Some(known) = cluster.identities().await
        {
            self.resolve_names(&known)
                .map_err(|cause| ControlError::Invalid(format!("nothing was changed: {cause}")))?;
        }
        Ok(())
    }
}
