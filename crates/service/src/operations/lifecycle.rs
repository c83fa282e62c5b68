//! Implements the operations that create, describe and list keys, and that change their state or description.

use keyrum_state::{Caller, Command, Event, KeyRef, NoConditions, Refusal, State, command, permit_account, permit_key};
use keyrum_types::{KeyFamily, KeyId, KeySpec, KeyState, KeyUsage, Origin, Region, UnixMillis, WaitingDays, key_arn};

use crate::error::check_spec_in_region;
use crate::operations::custom_tags::CustomKey;
use crate::operations::metadata::KeyMetadata;
use crate::operations::tag::check_tag_characters;
use crate::operations::{custom_tags, managed_key};
use crate::request::call_trace::{note_key_state, note_pending_rotation};
use crate::request::pagination::{LIST_KEYS, Markers, Page, PageRequest};
use crate::request::resolve::{AccountScope, KeyAccessRequest};
use crate::{Operations, RequestContext, ServiceError};

/// How many random key IDs CreateKey tries if they are already in use. An ID has at least 122 random bits, so even one
/// collision does not happen by chance.
pub(crate) const KEY_ID_ATTEMPTS_MAX: u32 = 3;

/// The parameters of CreateKey.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreateKeyInput {
    /// The key policy document. If it is absent, the default policy applies.
    pub policy: Option<String>,
    /// The description, which is empty by default.
    pub description: Option<String>,
    /// The key usage. It may be absent only for SYMMETRIC_DEFAULT.
    pub usage: Option<KeyUsage>,
    /// The key spec. The default is SYMMETRIC_DEFAULT.
    pub spec: Option<KeySpec>,
    /// The key spec under its deprecated name, `CustomerMasterKeySpec`. It cannot be combined with `spec`.
    pub deprecated_spec: Option<KeySpec>,
    /// The origin of the key material. The default is AWS_KMS.
    pub origin: Option<Origin>,
    /// The custom key store in which to create the key.
    pub custom_key_store_id: Option<String>,
    /// The ID of the external key, for a key in an external key store.
    pub xks_key_id: Option<String>,
    /// Whether to skip the check that the policy does not lock the caller out.
    pub bypass_lockout_check: bool,
    /// The tags' keys and values, in request order.
    pub tags: Vec<(String, String)>,
    /// Whether the key may have replicas in other Regions.
    pub multi_region: bool,
}

/// The parameters of the operations that need only a key, such as EnableKey, DisableKey, CancelKeyDeletion,
/// DisableKeyRotation, RotateKeyOnDemand and GetKeyRotationStatus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyInput {
    /// The key's ID or ARN.
    pub key_id: String,
}

/// The parameters of DescribeKey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeKeyInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
}

/// The parameters of ListKeys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListKeysInput {
    /// The owners whose keys are listed. An empty list means the caller's account.
    pub owners: Vec<ResourceOwner>,
    /// The page to return.
    pub page: PageRequest,
}

/// An owner whose keys ListKeys returns. Source: AWS KMS API Reference, `ResourceOwners`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceOwner {
    /// The caller's account.
    Own,
    /// Other accounts that share their keys through AWS RAM. In Keyrum, no account does.
    OtherAccountsViaRam,
}

/// One key in a ListKeys response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEntry {
    /// The key's ID.
    pub key_id: KeyId,
    /// The key's ARN.
    pub key_arn: String,
}

/// The parameters of ScheduleKeyDeletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleKeyDeletionInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The waiting period, from 7 to 30 days. The default is 30.
    pub wait_days: Option<i64>,
}

/// The response of ScheduleKeyDeletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleKeyDeletionOutput {
    /// The key's ARN.
    pub key_arn: String,
    /// When the key will be deleted, by the Region's clock. It is absent while a primary key waits for its replicas to
    /// be deleted.
    pub deletion_date: Option<UnixMillis>,
    /// The key's new state.
    pub state: KeyState,
    /// The waiting period, in days.
    pub wait_days: u8,
}

/// The response of CancelKeyDeletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelKeyDeletionOutput {
    /// The key's ARN.
    pub key_arn: String,
}

/// The parameters of UpdateKeyDescription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateKeyDescriptionInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The new description, of at most 8192 characters.
    pub description: String,
}

impl Operations {
    /// Creates a key, and generates its material unless the material is to be imported.
    pub async fn create_key(
        &self,
        ctx: &RequestContext,
        mut input: CreateKeyInput,
    ) -> Result<KeyMetadata, ServiceError> {
        let kind = kind_of_new_key(&input, self.region())?;
        let account = ctx.caller.account;

        // In a test cluster, special tags can choose the key's ID and material.
        let mut custom = CustomKey::default();
        if self.custom_tags {
            let partition = self.region().partition();
            custom = custom_tags::extract(&mut input.tags, input.multi_region, kind.spec, kind.origin, partition)?;
        }

        // A key in a custom key store also needs a key in the store's backend.
        if matches!(kind.origin, Origin::AwsCloudhsm | Origin::ExternalKeyStore) {
            return Box::pin(self.create_stored_key(ctx, input, kind.origin, custom.id)).await;
        }

        let build_command = |key, material| {
            Command::CreateKey(command::CreateKey {
                key,
                spec: kind.spec,
                usage: kind.usage,
                origin: kind.origin,
                description: input.description.clone().unwrap_or_default(),
                policy: input.policy.clone(),
                bypass_lockout_check: input.bypass_lockout_check,
                tags: input.tags.clone(),
                material,
            })
        };
        let entropy = &*self.world.entropy;
        let new_key_ref = || {
            let mut random = [0; 16];
            entropy.fill(&mut random);
            let key = match (custom.id, input.multi_region) {
                (Some(custom_id), _) => custom_id,
                (None, true) => KeyId::multi_region(random),
                (None, false) => KeyId::single_region(random),
            };
            KeyRef { account, id: key }
        };

        if let Err(tag_error) = check_tag_characters(&input.tags) {
            // An authorization error takes precedence over the invalid tag.
            self.check_creation(ctx, build_command(new_key_ref().id, None)).await?;
            return Err(tag_error);
        }

        let kept = ctx.retry.as_ref().and_then(|retry| retry.take_material());
        let secret = match (custom.material.or(kept), kind.origin) {
            (Some(given), _) => Some(given),
            (None, Origin::External) => None,
            (None, Origin::AwsKms | Origin::AwsCloudhsm | Origin::ExternalKeyStore) => {
                if kind.spec.family() == KeyFamily::Rsa {
                    // Reject an invalid request before the slow RSA key generation, using placeholder material.
                    let key_ref = new_key_ref();
                    let placeholder = self.secrets().new_symmetric_material(key_ref);
                    self.check_creation(ctx, build_command(key_ref.id, Some(placeholder))).await?;
                }
                Some(self.secrets().generate_secret(kind.spec).await?)
            }
        };

        // Propose the key, and retry with another ID if the random one is taken.
        let mut attempts = 0;
        loop {
            let key_ref = new_key_ref();
            let key = key_ref.id;
            let material = secret.as_ref().map(|secret| self.secrets().seal_material(key_ref, secret));
            let command = build_command(key, material);
            attempts += 1;
            match self.log().propose(ctx, command).await {
                Err(ServiceError::Refused(Refusal::KeyExists { .. })) if custom.id.is_some() => {
                    let arn = key_arn(self.region(), account, key);
                    return Err(ServiceError::CustomIdTaken { arn });
                }
                Err(ServiceError::Refused(Refusal::KeyExists { .. })) if attempts < KEY_ID_ATTEMPTS_MAX => {}
                Err(error) => {
                    if let Some(retry) = &ctx.retry {
                        retry.keep_material(secret);
                    }
                    return Err(error);
                }
                Ok(events) => {
                    return KeyMetadata::from_events(&events, self.region()).ok_or_else(|| missing_event("CreateKey"));
                }
            }
        }
    }

    /// Fails if the state machine would reject a CreateKey command for another reason than its key ID.
    async fn check_creation(&self, ctx: &RequestContext, mut command: Command) -> Result<(), ServiceError> {
        match Box::pin(self.log().preview(ctx, &mut command)).await {
            Ok(_) if ctx.dry_run => Err(ServiceError::DryRun),
            Err(ServiceError::Refused(Refusal::KeyExists { .. })) if !ctx.dry_run => Ok(()),
            previewed => previewed.map(drop),
        }
    }

    /// Returns a key's metadata. An AWS managed key is created when its alias is first described.
    pub async fn describe_key(
        &self,
        ctx: &RequestContext,
        input: DescribeKeyInput,
    ) -> Result<KeyMetadata, ServiceError> {
        let state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let described = describe_key(&state, &ctx.caller, &input.key_id);
        let Err(ServiceError::AliasNotFound { .. }) = described else {
            return described;
        };
        match managed_key::service_alias(self.region(), ctx.caller.account, &input.key_id) {
            None => described,
            Some(alias) => {
                let state = self.create_managed_key(ctx, state, alias).await?;
                describe_key(&state, &ctx.caller, &input.key_id)
            }
        }
    }

    /// Lists the keys of the caller's account.
    pub async fn list_keys(&self, ctx: &RequestContext, input: ListKeysInput) -> Result<Page<KeyEntry>, ServiceError> {
        let limit = LIST_KEYS.for_request(&input.page);
        let state = self.log().read(ctx).await?;
        let markers = Markers {
            key: self.secrets().token_key(),
            operation: "ListKeys",
            account: ctx.caller.account,
            filter: format!("{:?}", input.owners),
        };
        list_keys(&state, &ctx.caller, &input, limit, markers)
    }

    /// Enables a key.
    pub async fn enable_key(&self, ctx: &RequestContext, input: KeyInput) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        self.log().propose(ctx, Command::EnableKey(command::EnableKey { key })).await.map(drop)
    }

    /// Disables a key.
    pub async fn disable_key(&self, ctx: &RequestContext, input: KeyInput) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        self.log().propose(ctx, Command::DisableKey(command::DisableKey { key })).await?;
        self.secrets().materials().evict_key(key);
        Ok(())
    }

    /// Starts the waiting period after which a key is deleted.
    pub async fn schedule_key_deletion(
        &self,
        ctx: &RequestContext,
        input: ScheduleKeyDeletionInput,
    ) -> Result<ScheduleKeyDeletionOutput, ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let wait = match input.wait_days.map(WaitingDays::new) {
            None => WaitingDays::DEFAULT,
            Some(Ok(wait)) => wait,
            Some(Err(_)) => {
                // An authorization error takes precedence over the invalid waiting period.
                let state = self.log().read_for_write(ctx).await?;
                permit_key(&state, &ctx.caller, key, "ScheduleKeyDeletion", &NoConditions)?;
                return Err(ServiceError::WaitingDaysOutOfRange);
            }
        };

        // While a jump of the system clock is unconfirmed, the Region's clock stays behind, so the waiting period would
        // count from a date in the past.
        if self.scheduler().has_unconfirmed_jump() {
            return Err(ServiceError::ClockJumpUnconfirmed);
        }

        let command = Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion { key, wait });
        let events = self.log().propose(ctx, command).await?;
        self.secrets().materials().evict_key(key);

        let scheduled = events.iter().find_map(|event| match event {
            Event::KeyDeletionScheduled { key, due, wait_days } => Some(ScheduleKeyDeletionOutput {
                key_arn: key_arn(self.region(), key.account, key.id),
                deletion_date: Some(*due),
                state: KeyState::PendingDeletion,
                wait_days: *wait_days,
            }),
            // A primary key that still has replicas gets no deletion date yet.
            Event::FamilyChanged { key, state: KeyState::PendingReplicaDeletion, family, .. } => {
                Some(ScheduleKeyDeletionOutput {
                    key_arn: key_arn(self.region(), key.account, key.id),
                    deletion_date: None,
                    state: KeyState::PendingReplicaDeletion,
                    wait_days: family.wait_days.unwrap_or(wait.days()),
                })
            }
            _ => None,
        });
        scheduled.ok_or_else(|| missing_event("ScheduleKeyDeletion"))
    }

    /// Cancels a key's scheduled deletion, which leaves the key disabled.
    pub async fn cancel_key_deletion(
        &self,
        ctx: &RequestContext,
        input: KeyInput,
    ) -> Result<CancelKeyDeletionOutput, ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        self.log().propose(ctx, Command::CancelKeyDeletion(command::CancelKeyDeletion { key })).await?;
        Ok(CancelKeyDeletionOutput { key_arn: key_arn(self.region(), key.account, key.id) })
    }

    /// Replaces a key's description.
    pub async fn update_key_description(
        &self,
        ctx: &RequestContext,
        input: UpdateKeyDescriptionInput,
    ) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let command =
            Command::UpdateKeyDescription(command::UpdateKeyDescription { key, description: input.description });
        self.log().propose(ctx, command).await.map(drop)
    }
}

/// Logs that an accepted command did not produce its expected event, and returns an internal error.
pub(crate) fn missing_event(command: &'static str) -> ServiceError {
    tracing::error!(command, "a command was accepted but did not produce the expected event");
    ServiceError::Internal
}

fn describe_key(state: &State, caller: &Caller, key_id: &str) -> Result<KeyMetadata, ServiceError> {
    let access = KeyAccessRequest::new("DescribeKey", key_id);
    let key = access.look_up(state, caller)?;
    note_key_state(key.reference(), key.state);
    note_pending_rotation(state, key);
    Ok(KeyMetadata::from_state(key, state))
}

fn list_keys(
    state: &State,
    caller: &Caller,
    input: &ListKeysInput,
    limit: usize,
    markers: Markers<'_>,
) -> Result<Page<KeyEntry>, ServiceError> {
    let after = match markers.position(&input.page)? {
        None => None,
        Some(bytes) => {
            let id = bytes.try_into().ok().and_then(KeyId::from_bytes);
            Some(id.ok_or(ServiceError::InvalidMarker)?)
        }
    };
    let _permit = permit_account(state, caller, "ListKeys", "*", &NoConditions)?;
    let includes_own = input.owners.is_empty() || input.owners.contains(&ResourceOwner::Own);
    if !includes_own {
        return Ok(Page { items: Vec::new(), next_marker: None });
    }
    let page = markers.page(state.keys(caller.account, after), limit, |key| key.id.to_bytes().to_vec());
    Ok(page.map(|key| KeyEntry { key_id: key.id, key_arn: key_arn(state.region(), key.account, key.id) }))
}

/// The validated spec, usage and origin of a new key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NewKeyKind {
    spec: KeySpec,
    usage: KeyUsage,
    origin: Origin,
}

/// Validates the CreateKey parameters that determine the key's spec, usage and origin, and applies their defaults.
fn kind_of_new_key(input: &CreateKeyInput, region: &Region) -> Result<NewKeyKind, ServiceError> {
    let spec = match (input.spec, input.deprecated_spec) {
        (Some(_), Some(_)) => return Err(ServiceError::SpecGivenTwice),
        (Some(spec), None) | (None, Some(spec)) => spec,
        (None, None) => KeySpec::SymmetricDefault,
    };
    let origin = input.origin.unwrap_or(Origin::AwsKms);
    let usage = match input.usage {
        Some(usage) => usage,
        None if spec == KeySpec::SymmetricDefault => KeyUsage::EncryptDecrypt,
        None => return Err(ServiceError::UsageRequired),
    };

    if !spec.usages().contains(&usage) {
        return Err(ServiceError::UsageNotForSpec { usage, spec });
    }
    if origin == Origin::External && !spec.is_importable() {
        return Err(ServiceError::SpecNotForOrigin { spec, origin });
    }
    check_spec_in_region(spec, region)?;

    let in_store = matches!(origin, Origin::AwsCloudhsm | Origin::ExternalKeyStore);
    match (origin == Origin::ExternalKeyStore, &input.xks_key_id) {
        (true, None) => return Err(ServiceError::ExternalKeyRequired),
        (false, Some(_)) => return Err(ServiceError::OriginNotForExternalKey),
        _ => {}
    }
    match (in_store, &input.custom_key_store_id) {
        (true, None) => return Err(ServiceError::KeyStoreRequired),
        (false, Some(_)) => return Err(ServiceError::OriginNotForStore),
        _ => {}
    }
    if in_store && spec != KeySpec::SymmetricDefault {
        return Err(ServiceError::SpecNotForOrigin { spec, origin });
    }
    if in_store && input.multi_region {
        return Err(ServiceError::MultiRegionInStore { origin });
    }
    Ok(NewKeyKind { spec, usage, origin })
}

#[cfg(test)]
mod tests;
