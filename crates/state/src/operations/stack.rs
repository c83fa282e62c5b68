//! Implements `RecordStackResources`, which stores the resources that belong to CloudFormation stacks.

use crate::command::RecordStackResources;
use crate::data::row::{Row, RowName};
use crate::{Event, Feature, Outcome, StackResource, State};

/// Decides `RecordStackResources`.
pub(crate) fn record(state: &State, command: &RecordStackResources) -> Outcome {
    state.require(Feature::Stacks)?;
    let changes = command.changes.iter().cloned();
    let changes = changes.filter(|(arn, resource)| state.stacks().get(arn) != resource.as_ref());
    Ok(changes.map(|(arn, resource)| Event::StackResourceRecorded { arn, resource: resource.map(Box::new) }).collect())
}

/// Applies [`Event::StackResourceRecorded`].
pub(crate) fn store(state: &mut State, arn: &str, resource: Option<&StackResource>) {
    match resource {
        Some(resource) => state.put(Row::StackResource(Box::new(resource.clone()))),
        None => state.remove(RowName::StackResource(arn)),
    }
}
