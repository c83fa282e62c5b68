//! Builds the ARNs that authorization compares, in the AWS partition that applies at the Region's *feature level*, the
//! replicated version number of the state machine's rules.
//!
//! Always build ARNs with [`State::key_arn`] and [`State::alias_arn`], because the partition of some Regions depends on
//! that level.

use keyrum_types::{AccountId, AliasName, Region, alias_arn, key_arn};

use crate::data::key::KeyRef;
use crate::legacy::partition;
use crate::state::State;

impl State {
    /// Returns this Region's partition at the current feature level.
    pub(crate) fn partition(&self) -> &'static str {
        partition::superseded(self, self.region()).unwrap_or_else(|| self.region().partition())
    }

    /// Returns the ARN of a key in this Region at the current feature level.
    pub(crate) fn key_arn(&self, key: KeyRef) -> String {
        self.key_arn_in(self.region(), key)
    }

    /// Returns the ARN of a key in any Region at the current feature level.
    pub(crate) fn key_arn_in(&self, region: &Region, key: KeyRef) -> String {
        self.with_effective_partition(region, key_arn(region, key.account, key.id))
    }

    /// Returns the ARN of an alias in this Region at the current feature level.
    pub(crate) fn alias_arn(&self, account: AccountId, alias: &AliasName) -> String {
        self.with_effective_partition(self.region(), alias_arn(self.region(), account, alias))
    }

    /// Replaces the partition in an ARN of `region` with the legacy one, if that still applies.
    fn with_effective_partition(&self, region: &Region, arn: String) -> String {
        match partition::superseded(self, region) {
            Some(old) => arn.replacen(region.partition(), old, 1),
            None => arn,
        }
    }
}
