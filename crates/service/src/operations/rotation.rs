//! Implements the operations that configure, trigger and report the rotation of key material.
//!
//! The `clock` module runs the automatic rotations when they are due. [`Family`](keyrum_state::Family) defines the
//! terms for a multi-Region key.
//!
//! A rotation takes effect immediately, unless it waits for replicas or is
//! [kept pending](crate::clock::held_rotations). As on AWS, it is no longer reported as in progress once its material
//! is current, except in two cases:
//!
//! - It is *recent*: on demand, and younger than two seconds or the `hold_transient` setting. It is then reported until
//!   the replicas use the new material. With that setting, and without [required waits](crate::RequiredWaits), it is
//!   reported for the whole time. A test can end this early with the `settle` control operation.
//! - It is *held*: it happened after the `hold` fault was injected, and that fault is still active.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_state::{
    AutomaticRotation, Command, CompletedRotation, DueRotation, Key, KeyRef, MaterialVersion, NoConditions,
    ROTATE_KEYS_MAX, Refusal, Rotation, State, command, permit_key,
};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{KeySpec, KeyState, MaterialId, Origin, RotationDays, RotationKind, UnixMillis, key_arn};
use tokio::time::timeout;

use crate::clock::Scheduler;
use crate::operations::metadata::Expiration;
use crate::request::call_trace::note_pending_rotation;
use crate::request::pagination::{LIST_KEY_ROTATIONS, Markers, Page, PageRequest};
use crate::request::resolve::AccountScope;
use crate::{KeyInput, Operations, RequestContext, ServiceError};

/// How long GetKeyRotationStatus waits for a completed rotation to reach the replicas.
const REPLICAS_WAIT: Duration = Duration::from_millis(500);

/// How long a completed on-demand rotation is recent, unless `hold_transient` is longer.
const RECENT_FOR: Duration = Duration::from_secs(2);

/// The parameters of EnableKeyRotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnableKeyRotationInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The rotation period. If it is absent, the key keeps its current period, or gets the default one.
    pub period: Option<RotationDays>,
}

/// The response of RotateKeyOnDemand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateKeyOnDemandOutput {
    /// The key's ARN.
    pub key_arn: String,
}

/// The response of GetKeyRotationStatus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetKeyRotationStatusOutput {
    /// The key's ARN.
    pub key_arn: String,
    /// The schedule of automatic rotation, or `None` if it is disabled.
    pub automatic: Option<AutomaticRotation>,
    /// The start of the on-demand rotation that is reported as in progress, if any.
    pub on_demand_started: Option<UnixMillis>,
}

/// The parameters of ListKeyRotations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListKeyRotationsInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The material versions to list. This is allowed only for symmetric keys.
    pub include: Option<IncludeKeyMaterial>,
    /// The page to return.
    pub page: PageRequest,
}

/// The material versions that ListKeyRotations returns. Source: AWS KMS API Reference, `IncludeKeyMaterial`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IncludeKeyMaterial {
    /// Only the versions that a rotation made current.
    #[default]
    RotationsOnly,
    /// All versions, including the first one and a pending one.
    All,
}

/// One version of a key's material.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationEntry {
    /// The key's ARN.
    pub key_arn: String,
    /// The ID of the material version.
    pub material: MaterialId,
    /// Whether the version is current, previous or pending.
    pub state: KeyMaterialState,
    /// When and how the version became current. It is absent for the first version and for a pending one.
    pub rotation: Option<(UnixMillis, RotationKind)>,
    /// The import details, if the material is imported.
    pub import: Option<ImportEntry>,
}

/// The details of an imported material version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportEntry {
    /// The description that the caller supplied.
    pub description: Option<String>,
    /// When the material expires or expired. It is absent if a caller deleted the material or never imported it.
    pub expiration: Option<Expiration>,
}

/// The role of a version of a key's material. Source: AWS KMS API Reference, `KeyMaterialState`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyMaterialState {
    /// The version encrypts and decrypts.
    Current,
    /// The version only decrypts.
    NonCurrent,
    /// The version becomes current with the next rotation.
    PendingRotation,
    /// The version must be imported into every replica before a rotation can make it current.
    PendingImportAndRotation,
}

impl Operations {
    /// Enables automatic rotation of a key's material.
    pub async fn enable_key_rotation(
        &self,
        ctx: &RequestContext,
        input: EnableKeyRotationInput,
    ) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let period = input.period;
        self.log().propose(ctx, Command::EnableKeyRotation(command::EnableKeyRotation { key, period })).await.map(drop)
    }

    /// Disables automatic rotation of a key's material.
    pub async fn disable_key_rotation(&self, ctx: &RequestContext, input: KeyInput) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        self.log().propose(ctx, Command::DisableKeyRotation(command::DisableKeyRotation { key })).await.map(drop)
    }

    /// Rotates a key's material, or starts a rotation that stays pending.
    pub async fn rotate_key_on_demand(
        &self,
        ctx: &RequestContext,
        input: KeyInput,
    ) -> Result<RotateKeyOnDemandOutput, ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let material = self.secrets().new_symmetric_material(key);
        let rotation = command::RotateKeyOnDemand { key, material };
        let hold = self.faults().rotation_hold(key);
        let stays_pending = hold.is_some() || self.faults().required_waits().is_some();
        let command = if stays_pending { command::StartHeldRotation { rotation }.into() } else { rotation.into() };
        self.log().propose(ctx, command).await?;

        if let Some(hold) = hold {
            hold.count_effect();
        }
        if self.faults().required_waits().is_some() {
            // The rotation may have completed already, if its wait was cut short.
            let state = self.log().applied_state();
            if let Some(rotating) = state.key(key) {
                note_pending_rotation(&state, rotating);
            }
        }
        Ok(RotateKeyOnDemandOutput { key_arn: key_arn(self.region(), key.account, key.id) })
    }

    /// Returns whether and when a key's material is rotated.
    pub async fn get_key_rotation_status(
        &self,
        ctx: &RequestContext,
        input: KeyInput,
    ) -> Result<GetKeyRotationStatusOutput, ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Any)?;
        let state = self.log().read(ctx).await?;
        let permit = permit_key(&state, &ctx.caller, key, "GetKeyRotationStatus", &NoConditions)?;
        note_pending_rotation(&state, permit.key());

        let now = state.region_time(self.world.clock.now());
        let mut status = rotation_status(&state, permit.key(), now, self.faults().hold().setting)?;
        let key = permit.key().reference();
        let Some(rotation) = state.rotation(key).filter(|rotation| rotation.pending.is_none()) else {
            return Ok(status);
        };

        // No rotation is really in progress. Report a held one, or else a recent one that is later than the last
        // `settle`.
        let settled_at = UnixMillis(self.faults().hold().settled_at_ms.load(Ordering::Relaxed));
        let held = self.faults().rotations_before_hold(&state, key).and_then(|count_before_hold| {
            rotation.rotations.iter().skip(count_before_hold).find(|completed| completed.kind == RotationKind::OnDemand)
        });
        let mut recent = status.on_demand_started.filter(|at| *at > settled_at);
        // With required waits, the rotation has already been pending for the duration of the setting.
        let is_prolonged = planted::is(Bug::RotationReportedBriefly)
            || !self.faults().hold().setting.is_zero() && self.faults().required_waits().is_none();
        if recent.is_some() && !is_prolonged && self.reaches_replicas(&state, key).await {
            recent = None;
        }
        status.on_demand_started = held.map(|completed| completed.at).or(recent);
        Ok(status)
    }

    /// Returns whether the key's other Regions receive its queued messages within [`REPLICAS_WAIT`].
    async fn reaches_replicas(&self, state: &State, key: KeyRef) -> bool {
        let Some(family) = state.family(key) else { return true };
        let receiving = async {
            for region in family.roster.keys().filter(|region| *region != self.region()) {
                self.replication().wait_until_received(region, &[key]).await;
            }
        };
        timeout(REPLICAS_WAIT, receiving).await.is_ok()
    }

    /// Lists a key's rotations, oldest first.
    pub async fn list_key_rotations(
        &self,
        ctx: &RequestContext,
        input: ListKeyRotationsInput,
    ) -> Result<Page<RotationEntry>, ServiceError> {
        let limit = LIST_KEY_ROTATIONS.for_request(&input.page);
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let state = self.log().read(ctx).await?;
        let permit = permit_key(&state, &ctx.caller, key, "ListKeyRotations", &NoConditions)?;
        note_pending_rotation(&state, permit.key());

        let markers = Markers {
            key: self.secrets().token_key(),
            operation: "ListKeyRotations",
            account: ctx.caller.account,
            filter: format!("{} {:?}", permit.key().id, input.include.unwrap_or_default()),
        };
        let mut page = list_key_rotations(&state, permit.key(), &input, limit, markers)?;

        let key = permit.key().reference();
        // A rotation that the `hold` fault reports as in progress is not listed as completed.
        if let (Some(count_before_hold), Some(rotation)) =
            (self.faults().rotations_before_hold(&state, key), state.rotation(key))
        {
            let held: Vec<MaterialId> =
                rotation.rotations.iter().skip(count_before_hold).map(|completed| completed.material).collect();
            let is_all = input.include == Some(IncludeKeyMaterial::All);
            page.items.retain(|entry| is_all || !held.contains(&entry.material));
        }
        Ok(page)
    }
}

impl Scheduler {
    /// Generates the new material for rotations that are due.
    pub(crate) fn prepare_rotations(&self, due: Vec<(KeyRef, UnixMillis)>) -> Vec<DueRotation> {
        let rotation = |(key, due)| DueRotation { key, due, material: self.secrets.new_symmetric_material(key) };
        due.into_iter().map(rotation).collect()
    }
}

/// Returns the next batch of the rotations that are due by `time`, of which at most `families_max` have replicas.
pub(crate) fn due_rotations(state: &State, time: UnixMillis, families_max: usize) -> Vec<(KeyRef, UnixMillis)> {
    let mut families = 0;
    let due = state.rotations_due_by(time).take(ROTATE_KEYS_MAX);
    due.take_while(|(key, _)| {
        families += usize::from(state.family(*key).is_some());
        families <= families_max
    })
    .collect()
}

/// Rejects a key in a custom key store, whose material Keyrum neither rotates nor describes.
fn check_not_in_custom_store(key: &Key) -> Result<(), ServiceError> {
    match key.origin {
        Origin::AwsKms | Origin::External => Ok(()),
        origin @ (Origin::AwsCloudhsm | Origin::ExternalKeyStore) => {
            let key = key.reference();
            Err(Refusal::OriginNotForOperation { key, origin }.into())
        }
    }
}

fn rotation_status(
    state: &State,
    key: &Key,
    now: UnixMillis,
    hold_duration: Duration,
) -> Result<GetKeyRotationStatusOutput, ServiceError> {
    check_not_in_custom_store(key)?;
    let rotation = state.rotation(key.reference());
    let managed = state.managed_alias(key.reference()).is_some();
    Ok(GetKeyRotationStatusOutput {
        key_arn: key_arn(state.region(), key.account, key.id),
        // Rotation is reported as disabled while the key is pending deletion, and as enabled again if the deletion is
        // cancelled.
        automatic: match rotation {
            Some(rotation) if !is_reported_disabled(rotation, managed) && key.state != KeyState::PendingDeletion => {
                rotation.automatic
            }
            _ => None,
        },
        on_demand_started: rotation.and_then(|rotation| on_demand_started(rotation, now, hold_duration)),
    })
}

/// Returns the start of the on-demand rotation that is pending or recent, if any.
fn on_demand_started(rotation: &Rotation, now: UnixMillis, hold_duration: Duration) -> Option<UnixMillis> {
    let mut completed = rotation.rotations.iter().rev();
    let completed = completed.find(|completed| completed.kind == RotationKind::OnDemand);
    let completed = completed.map(|completed| completed.at);
    // A replica's rotation date is by the primary Region's clock, which may be far ahead.
    let age = |at: &UnixMillis| Duration::from_millis(now.0.abs_diff(at.0));
    let recent = completed.filter(|at| age(at) < hold_duration.max(RECENT_FOR));
    rotation.on_demand_pending_since().or(recent)
}

/// Returns whether rotation is reported as disabled although it is enabled, which is the case for new AWS managed keys.
///
/// Deviation: it is not known how long AWS KMS treats such a key as new. Keyrum does so until the first rotation.
fn is_reported_disabled(rotation: &Rotation, managed: bool) -> bool {
    managed && rotation.rotations.is_empty()
}

/// Returns one page of a key's material versions. The caller must already be authorized.
fn list_key_rotations(
    state: &State,
    key: &Key,
    input: &ListKeyRotationsInput,
    limit: usize,
    markers: Markers<'_>,
) -> Result<Page<RotationEntry>, ServiceError> {
    check_not_in_custom_store(key)?;
    let symmetric = key.spec == KeySpec::SymmetricDefault;
    if !symmetric && input.include.is_some() {
        return Err(ServiceError::IncludeMaterialOfAsymmetric);
    }

    // The marker holds a version's index, which is stable because versions are only appended.
    let from = match markers.position(&input.page)? {
        None => 0,
        Some(bytes) => {
            let last = bytes.try_into().map_err(|_| ServiceError::InvalidMarker)?;
            u32::from_be_bytes(last) as usize + 1
        }
    };

    let include = input.include.unwrap_or_default();
    let rotation = state.rotation(key.reference()).map(|row| &**row);
    let versions = if symmetric { versions(key, rotation, state) } else { Vec::new() };
    let listed = versions.into_iter().enumerate().skip(from).filter(|(_, version)| match include {
        IncludeKeyMaterial::All => true,
        IncludeKeyMaterial::RotationsOnly => version.rotation.is_some(),
    });
    let position = |(index, _): &(usize, _)| {
        let index = u32::try_from(*index).expect("a key has far fewer than 2^32 material versions");
        index.to_be_bytes().to_vec()
    };
    let page = markers.page(listed, limit, position);
    Ok(page.map(|(_, version)| version))
}

/// Returns every version of a key's material, oldest first.
fn versions(key: &Key, rotation: Option<&Rotation>, state: &State) -> Vec<RotationEntry> {
    let arn = key_arn(state.region(), key.account, key.id);
    let completed = rotation.map_or(&[][..], |rotation| &rotation.rotations);
    let completed: BTreeMap<MaterialId, &CompletedRotation> =
        completed.iter().map(|completed| (completed.material, completed)).collect();

    let imports = state.imports(key.reference());
    let import_entry = |version: &MaterialVersion| {
        let details = imports.and_then(|imports| imports.details.get(&version.id)).cloned().unwrap_or_default();
        // Expired material counts as imported, as in AWS KMS.
        let imported = version.has_bytes() || details.expires.is_some();
        let expiration = Expiration::at(details.expires);
        (key.origin == Origin::External)
            .then(|| ImportEntry { description: details.description, expiration: imported.then_some(expiration) })
    };

    let current = key.current_material().map(|material| material.id);
    let entries = key.materials.iter().map(|version| RotationEntry {
        key_arn: arn.clone(),
        material: version.id,
        state: if Some(version.id) == current { KeyMaterialState::Current } else { KeyMaterialState::NonCurrent },
        rotation: completed.get(&version.id).map(|completed| (completed.at, completed.kind)),
        import: import_entry(version),
    });

    // A pending version comes last. It is the target of an unfinished rotation, or imported material that awaits one.
    let rotating = rotation.and_then(|rotation| rotation.pending.as_ref()).map(|pending| &pending.material);
    let imported = imports.and_then(|imports| imports.pending.as_ref());
    // Deviation: a primary without replicas waits for no other import, so its new material is pending rotation
    // immediately.
    let awaited = state.family(key.reference()).zip(state.awaited_import(key.reference()));
    let is_missing_in_a_replica = awaited.is_some_and(|(family, awaited)| !awaited.is_everywhere(family));
    // Pending imported material is stored with the imports, even while a family is being rotated to it.
    let pending = imported.or(rotating).map(|version| RotationEntry {
        key_arn: arn.clone(),
        material: version.id,
        state: if is_missing_in_a_replica {
            KeyMaterialState::PendingImportAndRotation
        } else {
            KeyMaterialState::PendingRotation
        },
        rotation: None,
        import: import_entry(version),
    });

    entries.chain(pending).collect()
}

#[cfg(test)]
mod tests;
