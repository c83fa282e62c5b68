//! Implements AWS managed keys: their predefined aliases, and their creation by DescribeKey.
//!
//! Only DescribeKey creates such a key. Any other operation on an alias that has no key yet finds nothing.
//!
//! Callers cannot use these keys directly. As in AWS KMS, their policy allows only requests made through the owning
//! service. Allowing direct use would let an application pass its tests and then fail on AWS. Trade-off: tests that use
//! `alias/aws/...` as a ready-made key, as other emulators allow, must create their own key.
//!
//! Deviation: in AWS KMS, DescribeKey creates the key only for a predefined alias, and the other services create their
//! keys when they first need them. Keyrum has no other services, so DescribeKey creates those keys too.
//!
//! Source: AWS KMS API Reference, DescribeKey and ListAliases.

use std::sync::Arc;

use keyrum_authz::managed_key_policy;
use keyrum_consensus::ReadMode;
use keyrum_state::{Alias, Command, KeyRef, Refusal, State, command};
use keyrum_types::{AccountId, AliasName, KeyId, ManagedService, Region};

use crate::operations::lifecycle::KEY_ID_ATTEMPTS_MAX;
use crate::request::resolve;
use crate::{RequestContext, Service, ServiceError};

impl Service {
    /// Creates the AWS managed key for an alias unless it exists, and returns a state that contains the key.
    pub(crate) async fn create_managed_key(
        &self,
        ctx: &RequestContext,
        alias: &AliasName,
    ) -> Result<Arc<State>, ServiceError> {
        let account = ctx.caller.account;
        let service = ManagedService::from_alias(alias).ok_or(ServiceError::Internal)?;

        let mut attempts = 0;
        loop {
            let mut random = [0; 16];
            self.inner.world.entropy.fill(&mut random);
            let key = KeyId::single_region(random);
            let command = Command::CreateManagedKey(command::CreateManagedKey {
                alias: alias.clone(),
                key,
                description: service.description(),
                policy: managed_key_policy(self.region(), account, alias, service),
                material: self.secrets().new_symmetric_material(KeyRef { account, id: key }),
            });

            attempts += 1;
            match self.log().propose(ctx, command).await {
                Err(ServiceError::Refused(Refusal::KeyExists { .. })) if attempts < KEY_ID_ATTEMPTS_MAX => {}
                Err(error) => return Err(error),
                // Another node may have created the key, and this node may not have applied that yet.
                Ok(_) => return Ok(self.inner.group.read(ReadMode::Linearizable).await?),
            }
        }
    }
}

/// Returns the AWS service alias that a key identifier names, if it is in the caller's account and this Region.
pub(crate) fn service_alias(region: &Region, caller: AccountId, text: &str) -> Option<&'static AliasName> {
    let (account, name) = resolve::parse_alias(region, caller, text)?;
    let alias = ManagedService::aliases().iter().find(|alias| alias.as_str() == name);
    alias.filter(|_| account == caller)
}

/// Returns an account's aliases after `after` in name order, including the predefined aliases that have no key yet.
pub(crate) fn aliases_with_predefined<'s>(
    state: &'s State,
    account: AccountId,
    after: Option<&'s AliasName>,
) -> impl Iterator<Item = (&'s AliasName, Option<&'s Alias>)> {
    let own = state.aliases(account, after);
    let mut own = own.map(|(name, alias)| (name, Some(alias))).peekable();
    let without_key = ManagedService::predefined_aliases()
        .filter(move |name| after.is_none_or(|after| *name > after) && state.alias(account, name).is_none());
    let mut without_key = without_key.map(|name| (name, None)).peekable();
    // Merge the two sorted lists.
    std::iter::from_fn(move || match (own.peek(), without_key.peek()) {
        (Some((own_name, _)), Some((predefined, _))) if own_name < predefined => own.next(),
        (_, Some(_)) => without_key.next(),
        (_, None) => own.next(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{OTHER, OWN, TestRegion};

    /// Catches a predefined alias that is omitted, duplicated or out of order, wherever a page starts.
    #[test]
    fn predefined_aliases_are_listed_in_order() {
        let mut region = TestRegion::new();
        let key = region.key(1);
        for name in ["alias/a", "alias/aws-mine", "alias/b"] {
            region.alias(name, key);
        }
        region.apply(Command::CreateManagedKey(command::CreateManagedKey {
            alias: AliasName::new("alias/aws/s3").unwrap(),
            key: KeyId::single_region([9; 16]),
            description: String::new(),
            policy: String::new(),
            material: region.state.key(key).unwrap().materials[0].clone(),
        }));
        let account = OWN.parse().unwrap();
        let all: Vec<_> = aliases_with_predefined(&region.state, account, None).collect();
        assert_eq!(all.len(), 3 + ManagedService::predefined_aliases().count());
        assert!(all.is_sorted_by(|(one, _), (other, _)| one < other));
        let with_key = all.iter().filter(|(_, alias)| alias.is_some());
        let names: Vec<_> = with_key.map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["alias/a", "alias/aws-mine", "alias/aws/s3", "alias/b"]);
        for (at, (name, _)) in all.iter().enumerate() {
            let rest: Vec<_> = aliases_with_predefined(&region.state, account, Some(name)).collect();
            assert_eq!(rest, all[at + 1..]);
        }
        let other = aliases_with_predefined(&region.state, OTHER.parse().unwrap(), None);
        let other = other.map(|(name, _)| name);
        assert!(other.eq(ManagedService::predefined_aliases()));
    }

    /// Catches a key that would be created for another account's alias, another Region's alias, or a name that belongs
    /// to no service.
    #[test]
    fn only_own_aliases_of_services_get_a_key() {
        let region = "us-east-1".parse().unwrap();
        let alias_of = |text: &str| {
            let alias = service_alias(&region, OWN.parse().unwrap(), text);
            alias.map(AliasName::as_str)
        };
        assert_eq!(alias_of("alias/aws/sqs"), Some("alias/aws/sqs"));
        let arn = |region: &str, account: &str| format!("arn:aws:kms:{region}:{account}:alias/aws/sqs");
        assert_eq!(alias_of(&arn("us-east-1", OWN)), Some("alias/aws/sqs"));
        for text in ["alias/aws/none", "alias/sqs", "aws/sqs", &arn("us-east-1", OTHER), &arn("eu-west-1", OWN)] {
            assert_eq!(alias_of(text), None, "{text}");
        }
    }
}
