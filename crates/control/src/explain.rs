//! Evaluates a what-if question in every Region that would authorize the real request, for `keyrum policy explain` and
//! the console.

use keyrum_server::explain::{Explanation, Question};
use keyrum_state::Stacks;
use keyrum_types::Region;
use serde_json::Value;

use crate::admin_client::AdminError;
use crate::discovery::RunningCluster;
use crate::logical_ids::{self, Lookup};
use crate::region_client::{RegionClient, RegionError};
use crate::{ControlError, history};

/// Returns whether a request to `region` would be allowed, and why.
pub async fn explain(
    cluster: &RunningCluster,
    region: &Region,
    mut question: Question,
) -> Result<Explanation, ControlError> {
    if question.is_about_key()
        && let Some(key) = question.key.as_mut().filter(|key| Stacks::is_logical_id(key))
    {
        let stacks = cluster.stacks().await;
        if !stacks.is_empty() {
            *key = Lookup::of_key(key, Some(region)).find_in(&stacks).map_err(ControlError::Invalid)?.arn;
        }
    }

    // If the query is invalid, the principal may be a logical ID. Retry with its full name.
    let mut result = query(cluster, region, &question).await;
    if matches!(result, Err(ControlError::Invalid(_)))
        && let Some(known) = cluster.identities().await
        && let Some(full_name) = logical_ids::principal(&known, &question.principal).map_err(ControlError::Invalid)?
    {
        question.principal = full_name;
        result = query(cluster, region, &question).await;
    }
    let mut explanation = result?;

    if let (Some(new_primary), Some(Value::Object(request))) = (&explanation.pending_region, &explanation.request) {
        // Use the names as the first Region has resolved them. An alias, for example, exists only there.
        let question = Question {
            principal: explanation.principal.clone(),
            key: None,
            request: request.clone(),
            as_new_primary: true,
            ..question
        };
        let second = query(cluster, new_primary, &question).await;
        explanation.merge_pending(second.map_err(|error| error.to_string()));
    }
    Ok(explanation)
}

async fn query(cluster: &RunningCluster, region: &Region, question: &Question) -> Result<Explanation, ControlError> {
    history::check_region(cluster, region)?;
    let question = &question.with_client_context(&cluster.client_context, region);
    let client = RegionClient::of(cluster, region);
    client.read(|node| async move { node.explain(question).await }).await.map_err(|error| match error {
        RegionError::Failed(AdminError::Rejected { message, .. }) => ControlError::Invalid(message),
        other => ControlError::Unavailable(other.to_string()),
    })
}
