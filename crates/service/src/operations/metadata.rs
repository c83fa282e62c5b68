//! Builds the key metadata that DescribeKey and CreateKey return.

use keyrum_state::{BackingKeyLink, Event, Family, Key, State};
use keyrum_types::{
    AccountId, ExpirationModel, KeyId, KeySpec, KeyState, KeyStoreId, KeyUsage, MaterialId, MultiRegionRole, Origin,
    Region, UnixMillis, key_arn,
};

use crate::Algorithms;

/// The API's description of a key. Source: AWS KMS API Reference, `KeyMetadata`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyMetadata {
    /// The account that owns the key.
    pub account: AccountId,
    /// The key's ID.
    pub key_id: KeyId,
    /// The key's ARN in this Region.
    pub arn: String,
    /// When the key was created, by the Region's clock.
    pub created: UnixMillis,
    /// Whether the key's state is Enabled.
    pub enabled: bool,
    /// The description, which is empty if none was set.
    pub description: String,
    /// The key usage.
    pub usage: KeyUsage,
    /// The key state.
    pub state: KeyState,
    /// When the key will be deleted. It is present in the state PendingDeletion.
    pub deletion_date: Option<UnixMillis>,
    /// The waiting period in days, which starts when the last replica key is deleted. It is present in the state
    /// PendingReplicaDeletion.
    pub pending_deletion_window_days: Option<u8>,
    /// The origin of the key material.
    pub origin: Origin,
    /// Whether the key is AWS managed, not customer managed.
    pub aws_managed: bool,
    /// The key spec. Responses also show it as the deprecated `CustomerMasterKeySpec`.
    pub spec: KeySpec,
    /// The algorithms that the key supports.
    pub algorithms: Algorithms,
    /// The related keys, for a multi-Region key.
    pub multi_region: Option<MultiRegionConfiguration>,
    /// The material version that encrypts. It is present for symmetric encryption keys that have material, or that are
    /// waiting for it to be reimported.
    pub current_material: Option<MaterialId>,
    /// When the first of the key's imported material expires. It is present while no imported material is missing.
    pub expiration: Option<Expiration>,
    /// The key's custom key store, if it is in one.
    pub key_store: Option<KeyStoreMetadata>,
}

/// The location of a key in a custom key store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyStoreMetadata {
    /// The store's ID.
    pub store: KeyStoreId,
    /// The store's CloudHSM cluster, if it has one.
    pub cluster: Option<String>,
    /// The external key's ID, if the store is an external key store.
    pub xks_key_id: Option<String>,
}

impl KeyStoreMetadata {
    fn of(stored: &BackingKeyLink, cluster: Option<&str>) -> Self {
        Self {
            store: stored.store,
            cluster: cluster.map(str::to_owned),
            xks_key_id: cluster.is_none().then(|| stored.name.clone()),
        }
    }
}

/// Whether and when imported material expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiration {
    /// The material does not expire.
    Never,
    /// The material is deleted at this time, by the Region's clock.
    At(UnixMillis),
}

impl Expiration {
    /// Creates an expiration from an optional date.
    pub(crate) fn at(date: Option<UnixMillis>) -> Self {
        date.map_or(Self::Never, Self::At)
    }

    /// Returns the API's expiration model.
    pub fn model(self) -> ExpirationModel {
        match self {
            Self::Never => ExpirationModel::DoesNotExpire,
            Self::At(_) => ExpirationModel::Expires,
        }
    }

    /// Returns when the material expires, if it does.
    pub fn date(self) -> Option<UnixMillis> {
        match self {
            Self::Never => None,
            Self::At(date) => Some(date),
        }
    }
}

/// A multi-Region key's family (its primary and replica keys), as one member knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MultiRegionConfiguration {
    /// Whether this key is the primary or a replica.
    pub role: MultiRegionRole,
    /// The family's primary key.
    pub primary: RelatedKey,
    /// All replica keys, ordered by Region name.
    pub replicas: Vec<RelatedKey>,
}

/// One primary or replica key of a multi-Region key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelatedKey {
    /// The key's ARN.
    pub arn: String,
    /// The key's Region.
    pub region: Region,
}

impl KeyMetadata {
    /// Builds metadata from the key's row alone, as for a customer managed key without related keys.
    pub fn of(key: &Key, region: &Region) -> Self {
        let arn = key_arn(region, key.account, key.id);
        let deletion_date = match &key.deletion {
            Some(wait) if key.state == KeyState::PendingDeletion => Some(wait.due),
            _ => None,
        };
        let reports_material =
            key.spec == KeySpec::SymmetricDefault && !key.is_in_store() && key.state != KeyState::Creating;
        let current_material = if reports_material { key.current_material().map(|material| material.id) } else { None };

        Self {
            account: key.account,
            key_id: key.id,
            created: key.created,
            enabled: key.state == KeyState::Enabled,
            description: key.description.to_string(),
            usage: key.usage,
            state: key.state,
            deletion_date,
            pending_deletion_window_days: None,
            origin: key.origin,
            aws_managed: false,
            spec: key.spec,
            algorithms: Algorithms::of(key.spec, key.usage),
            multi_region: key.multi_region.map(|role| MultiRegionConfiguration {
                role,
                // This describes a primary that never had a replica. For any other key, `with_family` replaces it.
                primary: RelatedKey { arn: arn.clone(), region: region.clone() },
                replicas: Vec::new(),
            }),
            current_material,
            expiration: None,
            key_store: None,
            arn,
        }
    }

    /// Builds the metadata of the key that these events create, if any.
    pub fn from_events(events: &[Event], region: &Region) -> Option<Self> {
        let mut metadata = events.iter().find_map(|event| match event {
            Event::KeyCreated { key } => Some(Self::of(key, region)),
            _ => None,
        })?;
        // A key of origin EXTERNAL can be created together with its material, and is then enabled immediately.
        if let Some(Event::KeyMaterialImported { material, state, .. }) = events.last() {
            (metadata.state, metadata.enabled) = (*state, true);
            metadata.current_material = (metadata.spec == KeySpec::SymmetricDefault).then_some(material.id);
            metadata.expiration = Some(Expiration::Never);
        }
        metadata.key_store = events.iter().find_map(|event| match event {
            Event::BackingKeyLinked { stored, cluster, .. } => Some(KeyStoreMetadata::of(stored, cluster.as_deref())),
            _ => None,
        });
        Some(metadata)
    }

    /// Adds the primary and replica keys, as this key's Region knows them.
    pub fn with_family(mut self, role: MultiRegionRole, family: &Family) -> Self {
        let related =
            |region: &Region| RelatedKey { arn: key_arn(region, self.account, self.key_id), region: region.clone() };
        let member_regions = family.roster.keys();
        let replicas = member_regions.filter(|region| **region != family.primary);
        self.multi_region = Some(MultiRegionConfiguration {
            role,
            primary: related(&family.primary),
            replicas: replicas.map(related).collect(),
        });
        if self.state == KeyState::PendingReplicaDeletion {
            self.pending_deletion_window_days = family.wait_days;
        }
        self
    }

    /// Builds a key's complete metadata from the state.
    pub fn from_state(key: &Key, state: &State) -> Self {
        let mut metadata = Self::of(key, state.region());
        metadata.state = state.effective_state(key);
        metadata.enabled = metadata.state == KeyState::Enabled;
        if let Some(stored) = state.backing_key_link(key.reference()) {
            let store = state.key_store_of(key.reference());
            let cluster = store.and_then(|store| store.cluster_id());
            metadata.key_store = Some(KeyStoreMetadata::of(stored, cluster));
        }
        metadata.aws_managed = state.managed_alias(key.reference()).is_some();
        if key.origin == Origin::External && key.has_all_material() {
            metadata.expiration = Some(Expiration::at(state.expiry(key.reference())));
        }
        match key.multi_region.zip(state.family(key.reference())) {
            Some((role, family)) => metadata.with_family(role, family),
            None => metadata,
        }
    }
}

#[cfg(test)]
mod tests {
    use keyrum_state::{Command, command};
    use keyrum_types::{EncryptionAlgorithm, WaitingDays};

    use super::*;
    use crate::testing::{OWN, TestRegion};

    /// Catches a KeyMetadata field that is wrongly present or absent at some point in a key's life.
    #[test]
    fn metadata_follows_the_keys_state() {
        let mut region = TestRegion::new();
        let key = region.key(1);
        let show = |region: &TestRegion| KeyMetadata::of(region.state.key(key).unwrap(), region.state.region());
        let metadata = show(&region);
        let secret = TestRegion::secret(key.id);
        assert_eq!(metadata.arn, format!("arn:aws:kms:us-east-1:{OWN}:key/{}", key.id));
        assert_eq!((metadata.enabled, metadata.state), (true, KeyState::Enabled));
        assert_eq!(metadata.description, "");
        assert_eq!(metadata.algorithms, Algorithms::Encryption(&[EncryptionAlgorithm::SymmetricDefault]));
        assert_eq!(metadata.current_material, Some(secret.id(key.id)));
        assert_eq!((&metadata.multi_region, metadata.deletion_date), (&None, None));

        region.apply(Command::DisableKey(command::DisableKey { key }));
        assert_eq!((show(&region).enabled, show(&region).state), (false, KeyState::Disabled));
        let wait = WaitingDays::new(7).unwrap();
        region.apply(Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion { key, wait }));
        let pending = show(&region);
        assert_eq!((pending.enabled, pending.state), (false, KeyState::PendingDeletion));
        assert_eq!(pending.deletion_date, Some(region.state.clock().plus_days(7)));
        assert_eq!(pending.pending_deletion_window_days, None);
        region.apply(Command::CancelKeyDeletion(command::CancelKeyDeletion { key }));
        assert_eq!(show(&region).deletion_date, None);
    }

    /// Catches a multi-Region key without its configuration, and an asymmetric key that shows the fields of a symmetric
    /// one.
    #[test]
    fn metadata_follows_the_keys_kind() {
        let mut region = TestRegion::new();
        let symmetric = (KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt);
        let multi_region_key = region.create_key_with(OWN, KeyId::multi_region([1; 16]), symmetric);
        let rsa_signing = (KeySpec::Rsa2048, KeyUsage::SignVerify);
        let signing_key = region.create_key_with(OWN, KeyId::single_region([2; 16]), rsa_signing);
        let show = |key| KeyMetadata::of(region.state.key(key).unwrap(), region.state.region());

        let metadata = show(multi_region_key);
        let arn = format!("arn:aws:kms:us-east-1:{OWN}:key/mrk-{}", "01".repeat(16));
        assert_eq!(metadata.arn, arn);
        let expected = MultiRegionConfiguration {
            role: MultiRegionRole::Primary,
            primary: RelatedKey { arn, region: region.state.region().clone() },
            replicas: Vec::new(),
        };
        assert_eq!(metadata.multi_region, Some(expected));

        let metadata = show(signing_key);
        let signing = KeySpec::Rsa2048.signing_algorithms();
        assert_eq!(metadata.algorithms, Algorithms::Signing(signing));
        assert_eq!((signing.len(), metadata.current_material), (6, None));
    }
}
