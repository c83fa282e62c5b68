//! ReplicateKey's checks of the replica before `Feature::ReplicaConditions`. They see the condition keys of the request
//! itself, and the lockout safety check sees the primary key.

use keyrum_authz::ConditionValues;
use keyrum_types::Region;

use crate::authorization::access::{Call, KeyInRegion};
use crate::command::ReplicateKey;
use crate::operations::policy;
use crate::{Command, Key, Refusal, RequestConditions};

pub(crate) fn permit_creation(call: &Call<'_>, replica: &ReplicateKey) -> Result<(), Refusal> {
    let region = &replica.region;
    let conditions = &OtherRegionConditions { region, command: call.command };
    call.permit_creation(KeyInRegion { key: replica.key, region, conditions, stored: None }, !replica.tags.is_empty())
}

pub(crate) fn accept_policy(
    call: &Call<'_>,
    replica: &ReplicateKey,
    primary: &Key,
    text: &str,
) -> Result<String, Refusal> {
    let region = if call.state.enforces_account_of(call.caller) { &replica.region } else { call.state.region() };
    let conditions = &OtherRegionConditions { region, command: call.command };
    let subject = KeyInRegion { key: replica.key, region, conditions, stored: Some(primary) };
    policy::accept(call, subject, text, replica.bypass_lockout_check)
}

/// The condition keys of a command, for an action that it performs in another Region.
struct OtherRegionConditions<'a> {
    region: &'a Region,
    command: &'a Command,
}

impl RequestConditions for OtherRegionConditions<'_> {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        match name {
            "aws:requestedregion" => Some(ConditionValues::One(self.region.as_str().into())),
            name => self.command.values(name),
        }
    }
}
