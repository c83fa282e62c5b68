//! TagResources and UntagResources. A bad ARN or tag rejects the whole request. After that, each key fails by itself.

use std::collections::BTreeMap;

use keyrum_state::is_reserved_tag;
use keyrum_types::{Operation, Region, TaggingOperation, service_of};

use super::{invalid_parameter, parse_arn};
use crate::ApiError;
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

/// A request that changes the tags of several keys.
pub struct Change {
    /// The resources, sorted and without repetitions.
    arns: Vec<String>,
    edit: Edit,
}

enum Edit {
    Add(BTreeMap<String, String>),
    Remove(Vec<String>),
}

impl Change {
    pub(super) fn tag(input: &mut Fields<'_>) -> Result<Self, ApiError> {
        let tags = input.map("Tags").unwrap_or_default();
        check_names(tags.keys())?;
        Ok(Self::new(input, Edit::Add(tags)))
    }

    pub(super) fn untag(input: &mut Fields<'_>) -> Result<Self, ApiError> {
        let names = input.texts("TagKeys").unwrap_or_default();
        check_names(names.iter())?;
        Ok(Self::new(input, Edit::Remove(names)))
    }

    fn new(input: &mut Fields<'_>, edit: Edit) -> Self {
        let mut arns = input.texts("ResourceARNList").unwrap_or_default();
        arns.sort_unstable();
        arns.dedup();
        Self { arns, edit }
    }

    /// Returns the ARNs of the resources, each once.
    pub fn arns(&self) -> &[String] {
        &self.arns
    }

    /// Returns the request's own operation.
    pub fn operation(&self) -> TaggingOperation {
        match self.edit {
            Edit::Add(_) => TaggingOperation::TagResources,
            Edit::Remove(_) => TaggingOperation::UntagResources,
        }
    }

    /// Fails unless every resource is an ARN of this Region, or one that names no Region.
    pub fn check_region(&self, region: &Region) -> Result<(), ApiError> {
        for text in &self.arns {
            if !["", region.as_str()].contains(&parse_arn(text, region)?.region) {
                return Err(invalid_parameter(format!(
                    "Region in the ARN {text} does not match with the region in which {} API is invoked",
                    self.operation()
                )));
            }
        }
        Ok(())
    }

    /// Returns the operation and the JSON body of the KMS request that changes one resource. Fails for a resource of
    /// another service.
    ///
    /// Deviation: KMS sees a direct call, without `kms:ViaService` or `aws:CalledVia`. AWS does not document them.
    pub fn kms_request(&self, arn: &str) -> Result<(Operation, Vec<u8>), ApiError> {
        if service_of(arn) != Some("kms") {
            // Keyrum's own message.
            return Err(invalid_parameter("Keyrum has only KMS keys. Tag this resource through its own service."));
        }

        let mut body = ObjectWriter::new();
        body.text("KeyId", arn);
        let operation = match &self.edit {
            Edit::Add(tags) => {
                body.objects("Tags", tags, |tag, (name, value)| {
                    tag.text("TagKey", name).text("TagValue", value);
                });
                Operation::TagResource
            }
            Edit::Remove(names) => {
                body.texts("TagKeys", names);
                Operation::UntagResource
            }
        };
        Ok((operation, body.finish()))
    }

    /// Returns the `requestParameters` of the request's audit record. The tags are in the record of each key's write.
    pub fn for_audit(&self) -> Vec<u8> {
        let mut parameters = ObjectWriter::new();
        parameters.texts("resourceARNList", &self.arns);
        parameters.finish()
    }

    /// Returns the body of a response with these failed resources.
    pub fn response(failures: &[(&str, ApiError)]) -> Vec<u8> {
        let mut response = ObjectWriter::new();
        let entries = failures.iter().map(|(arn, error)| (*arn, error));
        response.map_of_objects("FailedResourcesMap", entries, |failure, error| {
            failure.number("StatusCode", error.status.into());
            failure.text("ErrorCode", error.code).text("ErrorMessage", &error.message);
        });
        response.finish()
    }

    /// Returns the error of a request that a server error has ended after it had written this many keys. That error's
    /// own message may say that nothing was changed.
    pub fn interrupted(error: ApiError, written: usize) -> ApiError {
        if written == 0 {
            return error;
        }
        // Keyrum's own message.
        ApiError::outcome_unknown(format!(
            "The request failed with {} after it had changed {written} of its resources. Send it again.",
            error.code
        ))
    }
}

fn check_names<'n>(mut names: impl Iterator<Item = &'n String>) -> Result<(), ApiError> {
    if names.any(|name| is_reserved_tag(name)) {
        return Err(invalid_parameter("The caller isn't allowed to modify system tags."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a partial change that claims to have changed nothing.
    #[test]
    fn an_interrupted_change_has_an_unknown_outcome() {
        let timeout = ApiError::dependency_timeout("Nothing was changed.");
        assert_eq!(Change::interrupted(timeout.clone(), 0), timeout);

        let error = Change::interrupted(timeout, 13);
        assert!(error.outcome_unknown);
        assert!(error.message.contains("changed 13 of"), "{error:?}");
    }
}
