//! The wire format of the Resource Groups Tagging API, whose only resources here are KMS keys.
//!
//! A [`Search`] reads the tags that keys already have. A [`Change`] stands for one KMS request for each of its keys,
//! which the endpoint executes like a client's, so it needs no command of its own.
//!
//! Source: the service model, and responses of AWS. A comment marks each message that is Keyrum's own.

mod change;
mod search;

use keyrum_types::{ArnParts, Region, TaggingOperation};

use crate::protocol::model::Model;
use crate::protocol::validate;
use crate::{ApiError, ApiRequest};
pub use change::Change;
pub use search::Search;

/// A request that has passed validation.
pub enum Request {
    /// GetResources, GetTagKeys, GetTagValues or ListRequiredTags.
    Search(Search),
    /// TagResources or UntagResources.
    Change(Change),
}

impl Request {
    /// Validates a request, as far as that is possible without knowing its Region.
    pub fn parse(operation: TaggingOperation, request: &ApiRequest<'_>) -> Result<Self, ApiError> {
        let input = &mut validate::check_input(Model::get().tagging_operation(operation).input, request)?;
        Ok(match operation {
            TaggingOperation::GetResources => Self::Search(Search::resources(input)?),
            TaggingOperation::GetTagKeys => Self::Search(Search::tag_keys(input)),
            TaggingOperation::GetTagValues => Self::Search(Search::tag_values(input)),
            TaggingOperation::ListRequiredTags => Self::Search(Search::required_tags(input)),
            TaggingOperation::TagResources => Self::Change(Change::tag(input)?),
            TaggingOperation::UntagResources => Self::Change(Change::untag(input)?),
        })
    }
}

/// Gives a server error of KMS the name that it has in the tagging API.
pub fn own_error(error: ApiError) -> ApiError {
    match error.code {
        "KMSInternalException" | "DependencyTimeoutException" => ApiError { code: "InternalServiceException", ..error },
        _ => error,
    }
}

fn invalid_parameter(message: impl Into<String>) -> ApiError {
    ApiError::client("InvalidParameterException", message.into())
}

/// Splits an ARN of any service. Fails unless it is one, and belongs to the Region's partition.
fn parse_arn<'t>(text: &'t str, region: &Region) -> Result<ArnParts<'t>, ApiError> {
    let not_an_arn = || invalid_parameter(format!("{text} is not a valid AmazonResourceName (ARN)"));
    let arn = ArnParts::parse(text).ok_or_else(not_an_arn)?;
    if arn.partition != region.partition() {
        // Keyrum's own message.
        return Err(invalid_parameter(format!("The ARN {text} is not in the partition {}", region.partition())));
    }
    Ok(arn)
}
