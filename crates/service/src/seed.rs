//! Creates the keys of a *seed file*, before a test cluster serves its first request. A *seed* is the file's
//! description of one key.
//!
//! Seeded keys go through the log and have sealed (encrypted) material, like any other key. The caller first checks the
//! seeds in every Region, and starts only if no Region would reject one. Seeding is idempotent, so the next run
//! finishes an interrupted one.
//!
//! [`Family`](keyrum_state::Family) defines the terms for a multi-Region key.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_authz::{Policy, PolicyKind};
use keyrum_consensus::ReadMode;
use keyrum_crypto::MaterialSecret;
use keyrum_state::{
    AutomaticRotation, Caller, Command, Feature, ImportTerms, Key, KeyRef, MaterialVersion, Refusal, Stacks, State,
    apply_command, command,
};
use keyrum_types::{
    AccountId, AliasName, KeyFamily, KeySpec, KeyState, KeyUsage, MaterialId, MultiRegionRole, Origin, Region,
    RotationDays, SealedMaterial, UnixMillis,
};
use tokio::sync::Mutex;

use crate::CUSTOM_MATERIAL_TAG;
use crate::bulk_load::{PROPOSAL_BATCH_SIZE, empty_state};
use crate::secrets::key_name;
use crate::{AuditTrace, ReplicateKeyInput, RequestContext, Service, ServiceError};

/// The description of a key in a seed file.
pub struct KeySeed {
    /// The Region in which the key is created. For a multi-Region key, another Region may become the primary later.
    pub region: Region,
    /// The key's account and ID.
    pub key: KeyRef,
    /// The key spec.
    pub spec: KeySpec,
    /// The key usage.
    pub usage: KeyUsage,
    /// The origin, which is `AWS_KMS` or `EXTERNAL`.
    pub origin: Origin,
    /// The material versions, oldest first. If there are none, random material is generated, or an `EXTERNAL` key waits
    /// for an import.
    pub materials: Vec<MaterialSecret>,
    /// Whether an `EXTERNAL` key without `materials` gets random material, in place of what was imported into AWS.
    pub is_imported: bool,
    /// The schedule of automatic rotation, if it is enabled from the start.
    pub rotation: Option<RotationSeed>,
    /// The key's settings in `region`.
    pub settings: RegionalSettings,
    /// The other Regions in which the key has a replica, each with the replica's settings.
    pub replicas: BTreeMap<Region, RegionalSettings>,
    /// Whether the files describe only replicas of this key. If the key exists, it may then have any spec, usage and
    /// origin.
    pub is_assumed: bool,
}

/// The properties that each member of a family has separately.
#[derive(Default)]
pub struct RegionalSettings {
    /// The description, of at most 8192 characters.
    pub description: String,
    /// The key policy document, or `None` for the default policy.
    pub policy: Option<String>,
    /// The tags' keys and values.
    pub tags: Vec<(String, String)>,
    /// The aliases that point to the key. They are checked here, and created with [`Service::seed_key_settings`].
    pub aliases: Vec<AliasName>,
    /// Whether these settings exist in AWS, so that the API may reject them.
    pub is_deployed: bool,
}

impl RegionalSettings {
    /// Returns the tags with which the key is created. Those from AWS can be reserved, so only
    /// [`Service::seed_key_settings`] can add them.
    fn initial_tags(&self) -> Vec<(String, String)> {
        if self.is_deployed { Vec::new() } else { self.tags.clone() }
    }
}

/// The automatic rotation of a key in a seed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RotationSeed {
    /// The rotation period.
    pub period: RotationDays,
    /// The date of the first rotation. The default is one period from now.
    pub next: Option<UnixMillis>,
}

/// The reason why one of several seeds cannot be applied.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct SeedError {
    /// The zero-based index of the seed.
    pub index: usize,
    /// The explanation for the user.
    pub cause: String,
}

/// Checks offline whether a new Region would accept these keys.
pub fn check_seeds(region: &Region, seeds: &[&KeySeed]) -> Result<(), SeedError> {
    try_seeds(&empty_state(region), seeds, UnixMillis(0))
}

/// Tries seeds on a copy of a state. The error names the first seed that conflicts with an existing key or would be
/// rejected.
fn try_seeds(state: &State, seeds: &[&KeySeed], now: UnixMillis) -> Result<(), SeedError> {
    let rejected_at =
        |index: usize| move |refusal: Refusal| SeedError { index, cause: ServiceError::Refused(refusal).to_string() };
    for (index, seed) in seeds.iter().enumerate() {
        if let Some(cause) = describe_conflict(state, seed) {
            return Err(SeedError { index, cause });
        }
    }

    let (mut state, region_time) = (state.clone(), state.region_time(now));
    for (index, seed) in seeds.iter().enumerate() {
        let is_absent = state.key(seed.key).is_none();
        // A trial cannot receive a replica from another Region, so a key with the replica's settings takes its place.
        let is_mock_replica = is_absent && *state.region() != seed.region;
        if is_absent {
            // The trial never reads the material, so use empty bytes, and a placeholder ID for material that would be
            // generated.
            let mut ids = Vec::from_iter(seed.materials.iter().map(|secret| secret.id(seed.key.id)));
            if seed.needs_generated_material() {
                ids.push(MaterialId([0; 32]));
            }
            let material = |id| MaterialVersion { id, sealed: SealedMaterial(Arc::default()) };
            let command = seed.command(state.region(), ids.into_iter().map(material).collect(), region_time);
            apply_command(&mut state, None, now, &command).map_err(rejected_at(index))?;
        }

        let settings = seed.settings_in(state.region());
        let is_missing = |alias: &&AliasName| state.alias(seed.key.account, alias).is_none();
        let aliases = Vec::from_iter(seed.aliases_in(state.region()).iter().filter(is_missing).cloned());
        if !aliases.is_empty() && !settings.is_deployed {
            let command = command::SeedKeySettings { aliases, ..command::SeedKeySettings::unchanged(seed.key, false) };
            apply_command(&mut state, None, now, &command.into()).map_err(rejected_at(index))?;
        }

        // Create the missing replicas, as the account's root user.
        let root = seed_caller(state.region(), seed.key.account);
        let replicate = |region: &Region| {
            let settings = seed.settings_in(region);
            Command::ReplicateKey(command::ReplicateKey {
                key: seed.key,
                region: region.clone(),
                description: settings.description.clone(),
                policy: settings.policy.clone(),
                bypass_lockout_check: true,
                tags: settings.initial_tags(),
            })
        };
        if is_mock_replica {
            continue;
        }
        let replicas = seed.missing_replicas(&state).into_iter().map(replicate);
        for command in replicas.collect::<Vec<_>>() {
            apply_command(&mut state, Some(&root), now, &command).map_err(rejected_at(index))?;
        }
    }
    Ok(())
}

impl KeySeed {
    /// Returns the settings of the replica in `region`, or those of the key itself if the seed has no replica there.
    pub fn settings_in(&self, region: &Region) -> &RegionalSettings {
        self.replicas.get(region).unwrap_or(&self.settings)
    }

    /// Returns the aliases that the seed gives the key in `region`.
    pub fn aliases_in(&self, region: &Region) -> &[AliasName] {
        if *region == self.region || self.replicas.contains_key(region) {
            &self.settings_in(region).aliases
        } else {
            &[]
        }
    }

    /// Returns the command that creates the key in `region`.
    fn command(&self, region: &Region, materials: Vec<MaterialVersion>, now: UnixMillis) -> Command {
        let settings = self.settings_in(region);
        Command::SeedKey(command::SeedKey {
            key: self.key,
            spec: self.spec,
            usage: self.usage,
            origin: self.origin,
            description: settings.description.clone(),
            policy: settings.policy.clone(),
            tags: settings.initial_tags(),
            materials,
            rotation: self.rotation.map(|rotation| AutomaticRotation {
                period: rotation.period,
                next: rotation.next.unwrap_or_else(|| now.plus_days(rotation.period.days().into())),
            }),
        })
    }

    /// Gives an RSA key constant bytes in place of a generated key pair, which can take seconds. Every cryptographic
    /// operation then fails, so this is only for a cluster that serves no client.
    pub fn skip_rsa_generation(&mut self) {
        if self.spec.family() == KeyFamily::Rsa && self.needs_generated_material() {
            self.materials.push(MaterialSecret::from_bytes(zeroize::Zeroizing::new([0_u8; 1])));
        }
    }

    fn needs_generated_material(&self) -> bool {
        self.materials.is_empty() && (self.origin == Origin::AwsKms || self.is_imported)
    }

    /// Returns whether the key exists in this Region's state.
    pub fn exists_in(&self, state: &State) -> bool {
        state.key(self.key).is_some()
    }

    /// Returns whether the key is the primary in this Region's state.
    pub fn is_primary_in(&self, state: &State) -> bool {
        let role = state.key(self.key).and_then(|key| key.multi_region);
        role == Some(MultiRegionRole::Primary)
    }

    /// Returns every Region that should have the key.
    pub fn regions(&self) -> impl Iterator<Item = &Region> {
        iter::once(&self.region).chain(self.replicas.keys())
    }

    /// Returns whether no replica is still in flight to one of these Regions, or in the Creating state there.
    pub fn is_settled(&self, states: &BTreeMap<Region, Arc<State>>) -> bool {
        let primary_state = states.values().find(|state| self.is_primary_in(state));
        let family = primary_state.and_then(|state| state.family(self.key));
        self.regions().all(|region| {
            let key = states.get(region).and_then(|state| state.key(self.key));
            match key {
                Some(key) => key.state != KeyState::Creating,
                None => family.is_none_or(|family| !family.roster.contains_key(region)),
            }
        })
    }

    /// Returns a warning for each policy that seeding accepts, but that the API would reject.
    pub fn policy_warnings(&self) -> impl Iterator<Item = String> {
        self.regions().filter_map(|region| {
            let text = self.settings_in(region).policy.as_ref()?;
            let policy = Policy::parse(text, PolicyKind::Key).ok()?;
            let (id, problem) = (self.key.id, policy.check_strictly().err()?);
            Some(format!("warning: PutKeyPolicy would reject the policy of key {id} in {region}: {problem}"))
        })
    }

    /// Returns the Regions that lack a replica, if `state` is that of the primary's Region. For other Regions, the list
    /// is empty.
    fn missing_replicas(&self, state: &State) -> Vec<&Region> {
        let is_enabled = state.key(self.key).is_some_and(|key| key.state == KeyState::Enabled);
        if !self.is_primary_in(state) || !is_enabled {
            return Vec::new();
        }
        let family = state.family(self.key);
        let absent = |region: &&Region| {
            *region != state.region() && family.is_none_or(|family| !family.roster.contains_key(region))
        };
        self.regions().filter(absent).collect()
    }
}

impl Service {
    /// Checks that this Region accepts the seeds, without changing anything. Each key must either be absent and valid,
    /// or match its seed.
    ///
    /// Properties that callers can change, and the targets of aliases, are not compared.
    pub async fn check_seeds(&self, seeds: &[&KeySeed]) -> Result<(), SeedError> {
        let state = self.state_to_seed().await.map_err(seed_error(0))?;
        let now = self.world.clock.now();
        try_seeds(&state, seeds, now)
    }

    /// Creates the missing keys in batches, and returns the number of keys created.
    ///
    /// `on_progress` is called once for each completed seed. If a seed fails, all seeds before it are complete.
    pub async fn seed(&self, seeds: &[&KeySeed], on_progress: impl Fn()) -> Result<usize, SeedError> {
        let state = &*self.state_to_seed().await.map_err(seed_error(0))?;
        let generation_lock = &Mutex::new(());
        let (mut created, mut index) = (0, 0);
        for batch in seeds.chunks(PROPOSAL_BATCH_SIZE) {
            let seeding = batch.iter().map(|seed| self.seed_one(state, seed, generation_lock));
            for seeded in join_all(seeding).await {
                created += usize::from(seeded.map_err(seed_error(index))?);
                index += 1;
                on_progress();
            }
        }
        Ok(created)
    }

    /// Creates the key if `state` lacks it, and returns whether it did.
    async fn seed_one(&self, state: &State, seed: &KeySeed, generation_lock: &Mutex<()>) -> Result<bool, ServiceError> {
        let absent = state.key(seed.key).is_none();
        if absent {
            let materials = if seed.needs_generated_material() {
                // Generate one key at a time, because an RSA key that queues behind others would time out.
                let _guard = generation_lock.lock().await;
                let secret = self.secrets().generate_secret(seed.spec).await?;
                vec![self.secrets().seal_material(seed.key, &secret)]
            } else {
                let seal = |secret| self.secrets().seal_material(seed.key, secret);
                seed.materials.iter().map(seal).collect()
            };
            let now = state.region_time(self.world.clock.now());
            self.log().propose_as_region(seed.command(self.region(), materials, now)).await?;
        }
        Ok(absent)
    }

    /// Creates the missing replicas of seeded keys.
    pub async fn seed_replicas(&self, seeds: &[&KeySeed], on_progress: impl Fn()) -> Result<(), SeedError> {
        let state = &*self.state_to_seed().await.map_err(seed_error(0))?;
        let mut index = 0;
        for batch in seeds.chunks(PROPOSAL_BATCH_SIZE) {
            let replicating = batch.iter().map(|seed| self.replicate_seed(state, seed));
            for replicated in join_all(replicating).await {
                replicated.map_err(seed_error(index))?;
                index += 1;
                on_progress();
            }
        }
        Ok(())
    }

    async fn replicate_seed(&self, state: &State, seed: &KeySeed) -> Result<(), ServiceError> {
        for region in seed.missing_replicas(state) {
            let settings = seed.settings_in(region);
            let input = ReplicateKeyInput {
                key_id: seed.key.id.to_string(),
                region: region.to_string(),
                description: Some(settings.description.clone()),
                policy: settings.policy.clone(),
                bypass_lockout_check: true,
                tags: settings.initial_tags(),
            };
            self.replicate_key(&self.seed_context(seed.key.account), input).await?;
        }
        Ok(())
    }

    /// Changes the settings of a seeded key in one log entry.
    pub async fn seed_key_settings(&self, settings: command::SeedKeySettings) -> Result<(), ServiceError> {
        self.log().require_feature(Feature::SeededSettings).await?;
        self.log().propose_as_region(settings.into()).await.map(drop)
    }

    /// Imports into this Region's replica of an `EXTERNAL` key the current material that it has in the Region of
    /// `source`. Does nothing if it has none there.
    pub async fn seed_import(&self, key: KeyRef, source: &Self) -> Result<(), ServiceError> {
        let state = source.state_to_seed().await?;
        let Some(version) = state.key(key).and_then(|key| key.current_material()).filter(|it| it.has_bytes()) else {
            return Ok(());
        };

        let secret =
            source.secrets().keyring().unseal(key_name(key), version.id, &version.sealed).map_err(|error| {
                tracing::error!(%error, "cannot decrypt the material of a seeded key");
                ServiceError::Internal
            })?;
        let material = self.secrets().seal_material(key, &secret);
        let import = command::ImportKeyMaterial { key, material, terms: ImportTerms::default() };
        self.execute_for_seed(key.account, import.into()).await
    }

    /// Executes a command for a seed file, as the root user of `account`.
    pub async fn execute_for_seed(&self, account: AccountId, command: Command) -> Result<(), ServiceError> {
        let context = self.seed_context(account);
        self.log().propose(&context, command).await.map(drop)
    }

    /// Makes `stacks` the Region's inventory, apart from the entries of its baseline. If this node has it already,
    /// there is no log entry.
    pub async fn record_stacks(&self, stacks: &Stacks) -> Result<(), ServiceError> {
        let recorded = self.group().state().stacks().clone();
        let mut differing = Vec::from_iter(stacks.iter().filter(|new| recorded.get(&new.arn) != Some(new)));
        differing.extend(recorded.iter().filter(|old| stacks.get(&old.arn).is_none()));
        differing.retain(|entry| !entry.kind().is_in_baseline());

        let changes = differing.into_iter().map(|entry| (entry.arn.clone(), stacks.get(&entry.arn).cloned()));
        self.log().record_stack_entries(changes.collect()).await
    }

    /// Returns the time on this node's system clock.
    pub fn system_time(&self) -> UnixMillis {
        self.world.clock.now()
    }

    /// Returns the Region's latest state.
    pub async fn state_to_seed(&self) -> Result<Arc<State>, ServiceError> {
        Ok(self.inner.group.read(ReadMode::Linearizable).await?)
    }

    /// Returns a request context for the root user of an account, marked as acting for a seed file.
    fn seed_context(&self, account: AccountId) -> RequestContext {
        RequestContext {
            caller: seed_caller(self.region(), account),
            based_on: Vec::new(),
            retry: None,
            mode: ReadMode::Linearizable,
            request_id: [0; 16],
            trace: AuditTrace::default(),
            dry_run: false,
            pinned_view: None,
        }
    }
}

/// Returns the root user of an account, marked as acting for a seed file.
fn seed_caller(region: &Region, account: AccountId) -> Caller {
    let mut caller = Caller::root(region, account);
    caller.act_for_seed_file();
    caller
}

/// Returns a function that attributes an error to the seed at `index`. An error that concerns no particular seed uses
/// index 0.
fn seed_error(index: usize) -> impl FnOnce(ServiceError) -> SeedError {
    move |error| SeedError { index, cause: error.to_string() }
}

/// Describes how an existing key conflicts with its seed. Returns `None` if the key matches or is absent.
fn describe_conflict(state: &State, seed: &KeySeed) -> Option<String> {
    let (id, region) = (seed.key.id, state.region());
    if seed.is_assumed {
        return None;
    }
    let existing = state.key(seed.key)?;
    let difference = describe_difference(existing, seed)?;
    Some(format!("key {id} already exists in {region}, and {difference}"))
}

/// Describes the first immutable property in which a key differs from its seed: spec, usage, origin or material.
fn describe_difference(key: &Key, seed: &KeySeed) -> Option<String> {
    let (existing, given) = (key.spec.name(), seed.spec.name());
    if existing != given {
        return Some(format!("its spec is {existing} instead of {given}"));
    }
    let (existing, given) = (key.usage.name(), seed.usage.name());
    if existing != given {
        return Some(format!("its usage is {existing} instead of {given}"));
    }
    let (existing, given) = (key.origin.name(), seed.origin.name());
    if existing != given {
        return Some(format!("its origin is {existing} instead of {given}"));
    }

    if has_unused_material_tag(key) {
        return None;
    }
    // The key may have more versions than the seed, because it may have been rotated.
    let mut existing = key.materials.iter();
    let matches_next_version = |secret: &MaterialSecret| {
        let id = secret.id(key.id);
        existing.next().is_none_or(|version| version.id == id)
    };
    let has_fewer_versions = key.materials.len() < seed.materials.len();
    let awaits_import = key.materials.is_empty() && key.origin == Origin::External;
    if !seed.materials.iter().all(matches_next_version) || (has_fewer_versions && !awaits_import) {
        return Some("its key material is different".to_owned());
    }
    None
}

/// Returns whether an earlier version seeded the key, and stored the material tag instead of using its material.
fn has_unused_material_tag(key: &Key) -> bool {
    key.tags.contains_key(CUSTOM_MATERIAL_TAG)
}

#[cfg(test)]
mod tests {
    use keyrum_types::{KeyId, WaitingDays};
    use zeroize::Zeroizing;

    use super::*;
    use crate::testing::{OWN, TestRegion};

    fn seed(key: KeyRef) -> KeySeed {
        KeySeed {
            region: "us-east-1".parse().unwrap(),
            key,
            spec: KeySpec::SymmetricDefault,
            usage: KeyUsage::EncryptDecrypt,
            origin: Origin::AwsKms,
            materials: vec![TestRegion::secret(key.id)],
            is_imported: false,
            rotation: None,
            settings: RegionalSettings {
                aliases: vec![AliasName::new("alias/a").unwrap()],
                ..RegionalSettings::default()
            },
            replicas: BTreeMap::new(),
            is_assumed: false,
        }
    }

    fn other_secret() -> MaterialSecret {
        MaterialSecret::from_bytes(Zeroizing::new([3; 32]))
    }

    /// Catches a startup that fails because callers deleted a multi-Region key's imported material and one of its
    /// replicas.
    #[test]
    fn deleted_material_does_not_prevent_startup() {
        let id = KeyId::multi_region([9; 16]);
        let key = KeyRef { account: OWN.parse().unwrap(), id };
        let mut external = seed(key);
        external.origin = Origin::External;
        external.settings.aliases.clear();
        external.replicas = [("eu-west-1".parse().unwrap(), RegionalSettings::default())].into();
        let mut region = TestRegion::new();
        let material = MaterialVersion {
            id: TestRegion::secret(id).id(id),
            // Empty sealed bytes would count as deleted material.
            sealed: SealedMaterial([1].into()),
        };
        let command = external.command(&external.region, vec![material], UnixMillis(0));
        apply_command(&mut region.state, None, UnixMillis(0), &command).unwrap();
        region.apply(Command::DeleteImportedKeyMaterial(command::DeleteImportedKeyMaterial { key, material: None }));
        try_seeds(&region.state, &[&external], UnixMillis(0)).unwrap();
    }

    /// Catches a data directory that no longer starts, because an earlier version seeded the material tag as a tag.
    #[test]
    fn a_stored_material_tag_does_not_prevent_startup() {
        let key = KeyRef { account: OWN.parse().unwrap(), id: KeyId::single_region([9; 16]) };
        let mut earlier = seed(key);
        earlier.settings.tags = vec![(CUSTOM_MATERIAL_TAG.to_owned(), "AAAA".to_owned())];
        let material = MaterialVersion { id: other_secret().id(key.id), sealed: SealedMaterial([1].into()) };
        let mut region = TestRegion::new();
        let command = earlier.command(&earlier.region, vec![material], UnixMillis(0));
        apply_command(&mut region.state, None, UnixMillis(0), &command).unwrap();
        assert_eq!(describe_conflict(&region.state, &seed(key)), None);
    }

    /// Catches an undetected conflict that would give a test a different key than it described, and a caller's change
    /// that prevents a cluster from starting.
    #[test]
    fn only_immutable_properties_are_compared() {
        let mut region = TestRegion::new();
        let (one, two) = (region.key(1), region.key(2));
        assert_eq!(describe_conflict(&region.state, &seed(one)), None);
        // Changes that callers can make cause no conflict.
        region.alias("alias/a", one);
        region.apply(Command::UpdateKeyDescription(command::UpdateKeyDescription {
            key: one,
            description: "changed".to_owned(),
        }));
        let material = region.state.key(two).unwrap().materials[0].clone();
        region.apply(Command::RotateKeyOnDemand(command::RotateKeyOnDemand { key: one, material }));
        let wait = WaitingDays::DEFAULT;
        region.apply(Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion { key: one, wait }));
        assert_eq!(describe_conflict(&region.state, &seed(one)), None);
        let absent = KeyRef { account: OWN.parse().unwrap(), id: KeyId::single_region([9; 16]) };
        let mut no_alias = seed(absent);
        no_alias.settings.aliases.clear();
        assert_eq!(describe_conflict(&region.state, &no_alias), None);

        // The template of a replica does not state its primary key's spec.
        let mut assumed = seed(one);
        (assumed.spec, assumed.is_assumed) = (KeySpec::Hmac256, true);
        assert_eq!(describe_conflict(&region.state, &assumed), None);

        // A difference in an immutable property is a conflict.
        let conflict_after = |change: &dyn Fn(&mut KeySeed)| {
            let mut seed = seed(one);
            change(&mut seed);
            describe_conflict(&region.state, &seed).unwrap()
        };
        let existing = format!("key {} already exists in us-east-1, and its ", one.id);
        for (change, difference) in [
            (
                &(|seed: &mut KeySeed| seed.spec = KeySpec::Hmac256) as &dyn Fn(&mut KeySeed),
                "spec is SYMMETRIC_DEFAULT instead of HMAC_256",
            ),
            (
                &|seed: &mut KeySeed| seed.usage = KeyUsage::SignVerify,
                "usage is ENCRYPT_DECRYPT instead of SIGN_VERIFY",
            ),
            (&|seed: &mut KeySeed| seed.origin = Origin::External, "origin is AWS_KMS instead of EXTERNAL"),
            (&|seed: &mut KeySeed| seed.materials = vec![other_secret()], "key material is different"),
            (
                &|seed: &mut KeySeed| {
                    // The seed then has three versions, but the rotated key has only two.
                    let more = [(); 2].map(|()| TestRegion::secret(one.id));
                    seed.materials.extend(more);
                },
                "key material is different",
            ),
        ] {
            assert_eq!(conflict_after(change), format!("{existing}{difference}"));
        }
        // An alias that callers have retargeted does not prevent a cluster from starting.
        assert_eq!(describe_conflict(&region.state, &seed(two)), None);
    }
}
