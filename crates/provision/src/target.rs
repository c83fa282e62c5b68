//! Names a *stack*, which is one loaded template, state or export, and generates the IDs and names that its file lacks.
//!
//! Data directories contain these IDs and names, so the way in which they are generated must never change.

use std::collections::BTreeMap;

use keyrum_types::{AccountId, Region};
use twox_hash::XxHash3_128;

/// The name of a stack, and where it is deployed.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) account: AccountId,
    pub(crate) region: Region,
    /// The stack's tags, which its resources inherit.
    pub(crate) tags: BTreeMap<String, String>,
}

impl Target {
    /// Returns the account and Region, within which the names of stacks and exports are unique.
    pub(crate) fn place(&self) -> (AccountId, &Region) {
        (self.account, &self.region)
    }

    pub(crate) fn is_same_stack(&self, other: &Self) -> bool {
        self.name == other.name && self.place() == other.place()
    }

    /// Returns the hash from which a resource's generated ID or name is made. It is the same at every start.
    pub(crate) fn hash(&self, id: &str) -> u128 {
        let Self { account, region, name, .. } = self;
        XxHash3_128::oneshot(format!("{account}/{region}/{name}/{id}").as_bytes())
    }

    /// Returns the unique ID of the IAM entity with this ARN: a `prefix` such as `AROA`, and 17 hexadecimal digits.
    pub(crate) fn unique_id(&self, prefix: &str, arn: &str) -> String {
        // 17 digits take the top 68 of the hash's 128 bits.
        format!("{prefix}{:017X}", self.hash(arn) >> 60)
    }

    /// Returns a name in the form that CloudFormation generates, `STACK-ID-HASH`, which fits IAM's 64 characters.
    pub(crate) fn generated_name(&self, id: &str) -> String {
        // The top 48 bits of the hash make 12 digits, or 14 characters with the hyphens. The stack's name and the
        // logical ID share the other 50. Each may take 25, plus what the other leaves: a name of 10 leaves 40 for the
        // ID.
        let id_chars = 50 - self.name.len().min(25);
        let name_chars = 50 - id.len().min(id_chars);
        format!("{:.name_chars$}-{id:.id_chars$}-{:012X}", self.name, self.hash(id) >> 80)
    }
}
