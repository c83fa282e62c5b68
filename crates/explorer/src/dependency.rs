//! Determines which earlier writes a KMS call of the user's program depends on. A call depends on a write if its result
//! would change when it does not see that write. For example, ListResourceTags depends on an earlier TagResource of the
//! same key in the same Region, but Encrypt does not.
//!
//! The `identity` module records the latest such write for each call. The explorer's `stale-read` fault imitates
//! eventual consistency by hiding that write from the call, so it applies only to calls that have one.

use keyrum_server::ApiAction;
use keyrum_types::Operation::*;

use crate::properties::{Change, Work, properties};

/// The properties of a call that determine its dependencies.
#[derive(Debug, Clone)]
pub(crate) struct CallSummary {
    pub(crate) region: String,
    pub(crate) operation: ApiAction,
    /// The ID of the key that the call uses.
    pub(crate) key: Option<String>,
    /// The alias that the call names.
    pub(crate) alias: Option<String>,
    /// The access key that signed the call, which identifies the caller.
    pub(crate) access_key: String,
    pub(crate) has_grant_token: bool,
}

impl CallSummary {
    /// Returns whether this call's result depends on an earlier write.
    pub(crate) fn depends_on(&self, write: &Self) -> bool {
        let (ApiAction::Kms(operation), ApiAction::Kms(earlier)) = (self.operation, write.operation) else {
            return false;
        };
        // A caller with a grant token has already allowed for eventual consistency.
        if self.region != write.region || self.has_grant_token {
            return false;
        }
        let Work::Writes(change) = properties(write.operation).work else {
            return false;
        };

        // These dependencies hold whichever key the call names.
        if change == Change::Alias {
            return operation == ListAliases || (self.alias.is_some() && self.alias == write.alias);
        }
        if operation == ListKeys {
            return earlier == CreateKey;
        }

        // All other dependencies need the same key.
        if self.key.is_none() || self.key != write.key {
            return false;
        }
        match operation {
            // Every call on a new key depends on its creation, except that AWS decrypts a new ciphertext at once.
            _ if earlier == CreateKey => !matches!(operation, Decrypt | ReEncrypt),
            RevokeGrant | RetireGrant => earlier == CreateGrant,
            CancelKeyDeletion => earlier == ScheduleKeyDeletion,
            DescribeKey => matches!(change, Change::State | Change::Description | Change::Family),
            ListResourceTags => change == Change::Tags,
            GetKeyPolicy => change == Change::Policy,
            ListGrants => change == Change::Grants,
            GetKeyRotationStatus => change == Change::RotationStatus,
            _ if operation.is_cryptographic() => {
                // A change of permissions counts only if another caller made it.
                let changes_permissions = matches!(change, Change::Grants | Change::Policy);
                change == Change::State || (changes_permissions && self.access_key != write.access_key)
            }
            _ => false,
        }
    }
}
