//! Determines which grants a CreateGrant call may have created.
//!
//! Repeating CreateGrant with the same name and terms returns the existing grant. So the grant that a retry returns may
//! have been created by an earlier attempt, whose outcome is unknown.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;

use super::call_fields::{array_field, key_of, string_field};
use crate::experiment::{Call, Experiment, Outcome};

/// What determines the ID of a named grant.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GrantRequest {
    region: String,
    key: String,
    account: String,
    operations: BTreeSet<String>,
    /// The JSON of the request's other terms.
    terms: [String; 6],
}

/// The IDs that a history's CreateGrant calls returned, by request.
#[derive(Default)]
pub(crate) struct NamedGrants(BTreeMap<GrantRequest, BTreeSet<String>>);

impl NamedGrants {
    pub(crate) fn of(experiment: &Experiment) -> Self {
        let mut grants = Self::default();
        for call in &experiment.calls {
            if call.is(Operation::CreateGrant)
                && let (Some(request), Some(id)) = (named_request(call), returned_id(call))
            {
                grants.0.entry(request).or_default().insert(id.to_owned());
            }
        }
        grants
    }

    /// Returns the IDs of the known grants that a CreateGrant call created or may have created.
    pub(crate) fn created_by<'c>(&'c self, call: &'c Call) -> Vec<&'c str> {
        if !matches!(call.outcome, Outcome::Unknown(_)) {
            return returned_id(call).into_iter().collect();
        }
        let ids = named_request(call).and_then(|request| self.0.get(&request));
        ids.into_iter().flatten().map(String::as_str).collect()
    }
}

/// Returns `None` for a grant without a name, whose ID is random.
fn named_request(call: &Call) -> Option<GrantRequest> {
    string_field(&call.input, "Name")?;
    let operations = array_field(&call.input, "Operations").iter();
    let terms = [
        "Name",
        "GranteePrincipal",
        "GranteeServicePrincipal",
        "RetiringPrincipal",
        "RetiringServicePrincipal",
        "Constraints",
    ];
    Some(GrantRequest {
        region: call.region.clone(),
        key: key_of(call)?,
        account: call.account().to_owned(),
        operations: operations.map(ToString::to_string).collect(),
        terms: terms.map(|member| call.input[member].to_string()),
    })
}

fn returned_id(call: &Call) -> Option<&str> {
    string_field(call.outcome.response()?, "GrantId")
}
