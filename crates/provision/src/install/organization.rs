//! Installs the organization of the Terraform states. Like any other identity, it is created if it is missing, and then
//! follows the edits of its files.

use std::time::Duration;

use keyrum_service::baseline::UpdateScope;
use keyrum_service::{IdentityError, Service};
use keyrum_state::Organization;
use tokio::time::Instant;

use super::edits::stack_source;
use crate::catalog::{Catalog, StackFormat};

/// How long the organization may take to reach the other Regions.
const REPLICATION_WAIT: Duration = Duration::from_secs(10);

/// Installs an organization through a node of the first Region, and returns the lines for the summary.
pub(super) async fn install(
    organization: &Organization,
    catalog: &Catalog,
    home: &Service,
    scope: UpdateScope,
) -> Result<String, IdentityError> {
    // Any state can have a part of the organization.
    let states = catalog.stacks.iter().filter(|stack| stack.format == StackFormat::Terraform);
    let sources = states.map(|stack| format!("the organization in the {}", stack_source(&stack.root_stack)));
    let report = home.identities().seed_organization(organization, sources.collect(), scope).await?;

    let Organization { id, members, policies, .. } = organization;
    let mut summary = if let Some((_, properties)) = report.differing.first() {
        format!(
            "keyrum: warning: the organization differs from the seed files ({}), and was left unchanged; to update it, \
             start with --update-stacks\n",
            properties.join(", ")
        )
    } else if !report.deleted.is_empty() {
        "keyrum: warning: the organization was deleted earlier; to create it again, start with --update-stacks\n"
            .to_owned()
    } else {
        format!("keyrum: organization {id}: accounts: {}, control policies: {}\n", members.len(), policies.len())
    };

    if !report.replaced.is_empty() {
        summary.insert_str(0, "keyrum: updated the organization from the seed files\n");
    }

    let changed = report.changed();
    if !changed.is_empty() {
        let deadline = Instant::now() + REPLICATION_WAIT;
        for region in home.identities().wait_for_identity_replication(&changed, deadline).await?.pending {
            summary += &format!("keyrum: warning: the organization has not reached {region} yet\n");
        }
    }
    Ok(summary)
}
