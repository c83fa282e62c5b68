//! Implements AWS managed keys: their predefined aliases, and their creation on first use.
//!
//! The first request that describes such a key by its alias, or encrypts under it, creates the key, even if the request
//! is then denied. Any other operation on an alias that has no key yet finds nothing.
//!
//! The keys have the policies of AWS KMS, most of which allow only requests made through the owning service. Allowing
//! direct use would let an application pass its tests and then fail on AWS. Trade-off: tests that use `alias/aws/...`
//! as a ready-made key, as other emulators allow, must create their own key.
//!
//! Source: AWS KMS API Reference, DescribeKey and ListAliases; the recordings of AWS KMS at
//! github.com/faiscadev/fakecloud, in crates/fakecloud-kms/tests/fixtures/aws-managed-keys.

use std::sync::Arc;

use keyrum_authz::{VIA_SERVICE, collect_evidence, managed_key_policy};
use keyrum_state::{Alias, Caller, CallerDetails, Command, KeyRef, Refusal, State, apply_command, command};
use keyrum_types::{AccountId, AliasName, KeyId, ManagedService, Region, via_service};

use crate::operations::lifecycle::KEY_ID_ATTEMPTS_MAX;
use crate::request::resolve;
use crate::{Operations, RequestContext, ServiceError};

/// The ID of the key that a dry run assumes. Users give seeded keys IDs of zeros, so it is none of those.
const ASSUMED_KEY_ID: [u8; 16] = [0xaa; 16];

impl Operations {
    /// Returns a view of the state for a request that encrypts under `key_id`. If that is the alias of an AWS managed
    /// key that does not exist yet, creates the key first.
    pub(crate) async fn read_for_encryption(
        &self,
        ctx: &RequestContext,
        grant_tokens: &[String],
        key_id: &str,
    ) -> Result<Arc<State>, ServiceError> {
        let state = self.log().read_with_grant_tokens(ctx, grant_tokens).await?;
        if !key_id.contains("alias/aws/") {
            return Ok(state);
        }
        let account = ctx.caller.account;
        match service_alias(self.region(), account, key_id).filter(|alias| state.alias(account, alias).is_none()) {
            // Boxed, so that this rare path does not enlarge the future of every Encrypt.
            Some(alias) => Box::pin(self.create_managed_key(ctx, state, alias)).await,
            None => Ok(state),
        }
    }

    /// Creates the AWS managed key for an alias that `state` lacks, and returns a state that contains the key. A dry run
    /// creates it only in a copy, against which the caller is then authorized.
    pub(crate) async fn create_managed_key(
        &self,
        ctx: &RequestContext,
        state: Arc<State>,
        alias: &AliasName,
    ) -> Result<Arc<State>, ServiceError> {
        let account = ctx.caller.account;
        if ctx.dry_run {
            return self.assume_managed_key(&state, account, alias);
        }
        drop(state);

        // AWS creates the key, so the caller needs no permission for that. The command does, and the root user has it.
        let creator = if ctx.caller.is_root() { ctx.caller.clone() } else { Caller::root(self.region(), account) };
        let ctx = &RequestContext { caller: creator, ..ctx.clone() };

        let mut attempts = 0;
        loop {
            let mut random = [0; 16];
            self.world.entropy.fill(&mut random);
            let command = self.managed_key_command(KeyRef { account, id: KeyId::single_region(random) }, alias)?;

            attempts += 1;
            match self.log().propose(ctx, command).await {
                Err(ServiceError::Refused(Refusal::KeyExists { .. })) if attempts < KEY_ID_ATTEMPTS_MAX => {}
                Err(error) => return Err(error),
                // Another node may have created the key, and this node may not have applied that yet.
                Ok(_) => return self.log().read_latest(ctx).await,
            }
        }
    }

    /// Returns the state in which a dry run on `key_id` is authorized, if that is the alias of an AWS managed key which
    /// does not exist yet.
    pub fn state_with_managed_key(&self, state: &State, account: AccountId, key_id: &str) -> Option<Arc<State>> {
        let alias = service_alias(self.region(), account, key_id)?;
        self.assume_managed_key(state, account, alias).ok()
    }

    /// Returns a copy of a state that has the AWS managed key for an alias.
    fn assume_managed_key(
        &self,
        state: &State,
        account: AccountId,
        alias: &AliasName,
    ) -> Result<Arc<State>, ServiceError> {
        let command = self.managed_key_command(KeyRef { account, id: KeyId::single_region(ASSUMED_KEY_ID) }, alias)?;
        let root = Caller::root(self.region(), account);
        let mut state = state.clone();
        // The root user's permission is no evidence about the caller.
        collect_evidence(&mut Vec::new(), || apply_command(&mut state, Some(&root), self.world.clock.now(), &command))?;
        Ok(Arc::new(state))
    }

    fn managed_key_command(&self, key: KeyRef, alias: &AliasName) -> Result<Command, ServiceError> {
        let service = ManagedService::from_alias(alias).ok_or(ServiceError::Internal)?;
        Ok(Command::CreateManagedKey(command::CreateManagedKey {
            alias: alias.clone(),
            key: key.id,
            description: service.description(),
            policy: managed_key_policy(self.region(), key.account, alias, service),
            material: self.secrets().new_symmetric_material(key),
        }))
    }
}

/// Returns the AWS service alias that a key identifier names, if it is in the caller's account and this Region.
pub(crate) fn service_alias(region: &Region, caller: AccountId, text: &str) -> Option<&'static AliasName> {
    let (account, name) = resolve::parse_alias(region, caller, text)?;
    if account != caller {
        return None;
    }
    ManagedService::aliases().iter().find(|alias| alias.as_str() == name)
}

/// Returns SES's service principal if `caller` calls through SES to encrypt under its own account's `alias/aws/ses`.
///
/// Deviation: that key's policy lets only SES itself encrypt, because SES never does so on a caller's behalf. The
/// substitution lets a mock of SES use its key with `x-keyrum-via-service`, like the mock of any other service.
pub(crate) fn ses_as_caller(state: &State, caller: &Caller, key: KeyRef) -> Option<Caller> {
    let alias = state.managed_alias(key).filter(|alias| alias.as_str() == "alias/aws/ses")?;
    let ses = via_service(alias, state.region());
    let is_through_ses = caller.conditions.get(VIA_SERVICE)?.contains(&ses);

    (is_through_ses && key.account == caller.account).then(|| Caller {
        arn: ses,
        details: CallerDetails { at: caller.details.at, ..CallerDetails::default() },
        ..Caller::root(state.region(), caller.account)
    })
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
