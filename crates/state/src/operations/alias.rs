//! Implements CreateAlias, UpdateAlias and DeleteAlias.
//!
//! An alias and its target key belong to the same account. Callers cannot create, update or delete an alias under
//! `alias/aws/`.

use keyrum_types::{AccountId, AliasName, KeySpec};

use crate::authorization::access::{Call, PermittedAlias};
use crate::data::row::{Row, RowName};
use crate::operations::key_state;
use crate::{Alias, Event, Feature, Key, KeyRef, Outcome, Refusal, State};

/// The maximum number of aliases of a key. Source: AWS KMS Developer Guide, "Resource quotas".
pub const ALIASES_PER_KEY_MAX: u32 = 50;

/// Decides CreateAlias. The caller needs permission on both the alias and the key.
pub(crate) fn create(call: Call<'_>, name: &AliasName, target: KeyRef) -> Outcome {
    let target = call.permit_key(target)?;
    let alias = permit_customer_alias(&call, name)?;
    key_state::require_not_pending_deletion(target.key())?;
    if call.existing_alias(alias.name).is_ok() {
        return Err(Refusal::AliasExists { alias: name.clone() });
    }
    check_alias_quota(call.state, target.reference())?;
    let (alias, target) = (alias.name.clone(), target.reference());
    Ok(vec![Event::AliasCreated { alias, target, at: call.at }])
}

/// Decides UpdateAlias. The previous target may be in any state, but the new target must not be pending deletion.
pub(crate) fn update(call: Call<'_>, name: &AliasName, target: KeyRef) -> Outcome {
    let alias = permit_customer_alias(&call, name)?;
    let previous = call.permit_key(call.existing_alias(alias.name)?.target)?;
    let target = call.permit_key(target)?;
    if !has_same_type_and_usage(previous.key(), target.key()) {
        return Err(Refusal::AliasKindMismatch { alias: name.clone() });
    }
    key_state::require_not_pending_deletion(target.key())?;
    if previous.reference() != target.reference() {
        check_alias_quota(call.state, target.reference())?;
    }
    let (previous, target) = (previous.reference(), target.reference());
    Ok(vec![Event::AliasUpdated { alias: alias.name.clone(), previous, target, at: call.at }])
}

/// Decides DeleteAlias, which is allowed in every key state.
pub(crate) fn delete(call: Call<'_>, name: &AliasName) -> Outcome {
    let alias = permit_customer_alias(&call, name)?;
    let target = call.permit_key(call.existing_alias(alias.name)?.target)?.reference();
    Ok(vec![Event::AliasDeleted { account: target.account, alias: alias.name.clone(), target }])
}

/// Authorizes the command on an alias, and rejects names under `alias/aws/`. The same prefix in another case is
/// allowed only for an alias that already exists, or that a seed file declares.
fn permit_customer_alias<'c>(call: &Call<'_>, name: &'c AliasName) -> Result<PermittedAlias<'c>, Refusal> {
    let alias = call.permit_alias(name)?;
    let is_new_lookalike = name.resembles_aws_reserved()
        && call.state.has(Feature::ReservedAliasesIgnoreCase)
        && !call.caller.acts_for_seed_file()
        && call.existing_alias(name).is_err();
    if name.is_aws_reserved() || is_new_lookalike {
        return Err(Refusal::ReservedAlias { alias: name.clone() });
    }
    Ok(alias)
}

/// Checks that the key can have one more alias.
pub(crate) fn check_alias_quota(state: &State, key: KeyRef) -> Result<(), Refusal> {
    let limit = ALIASES_PER_KEY_MAX as usize;
    if state.aliases_of(key, None).take(limit).count() == limit {
        return Err(Refusal::TooManyAliases { key, limit: ALIASES_PER_KEY_MAX });
    }
    Ok(())
}

/// The types of key between which an alias cannot move.
/// Source: AWS KMS API Reference, UpdateAlias.
#[derive(PartialEq, Eq)]
enum KeyType {
    Symmetric,
    Asymmetric,
    Hmac,
}

fn key_type(spec: KeySpec) -> KeyType {
    match spec {
        KeySpec::SymmetricDefault => KeyType::Symmetric,
        KeySpec::Hmac224 | KeySpec::Hmac256 | KeySpec::Hmac384 | KeySpec::Hmac512 => KeyType::Hmac,
        KeySpec::Rsa2048
        | KeySpec::Rsa3072
        | KeySpec::Rsa4096
        | KeySpec::EccNistP256
        | KeySpec::EccNistP384
        | KeySpec::EccNistP521
        | KeySpec::EccSecgP256k1
        | KeySpec::EccNistEdwards25519
        | KeySpec::Sm2
        | KeySpec::MlDsa44
        | KeySpec::MlDsa65
        | KeySpec::MlDsa87
        | KeySpec::MlKem512
        | KeySpec::MlKem768
        | KeySpec::MlKem1024 => KeyType::Asymmetric,
    }
}

pub(crate) fn has_same_type_and_usage(one: &Key, other: &Key) -> bool {
    key_type(one.spec) == key_type(other.spec) && one.usage == other.usage
}

/// Applies an alias event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::AliasCreated { alias, target, at } => {
            let row = Alias { target: *target, created: *at, updated: *at };
            put(state, target.account, alias, row);
        }
        Event::AliasUpdated { alias, target, at, .. } => {
            let previous = state.alias(target.account, alias);
            let created = previous.expect("decide checked that the alias exists").created;
            put(state, target.account, alias, Alias { target: *target, created, updated: *at });
        }
        Event::AliasDeleted { account, alias, .. } => {
            state.remove(RowName::Alias(*account, alias));
        }
        other => unreachable!("not an alias event: {other:?}"),
    }
}

fn put(state: &mut State, account: AccountId, name: &AliasName, alias: Alias) {
    state.put(Row::Alias { account, name: name.clone(), alias });
}
