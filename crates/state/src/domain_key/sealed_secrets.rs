//! Finds and replaces the sealed secrets in commands, messages and the state.
//!
//! A secret is *sealed* when it is encrypted under the *domain key*, the Region's versioned root key. Domain key
//! rotation uses this module to reseal secrets, and message delivery uses it to re-encrypt them for another Region.
//!
//! A *location* is a key, a queued message, an identity or a custom key store that holds secrets. A secret is *empty*
//! if it stands for imported key material whose bytes were deleted or have not been imported in this Region.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_types::{AccountId, KeyId, KeyStoreId, SealedMaterial};

use crate::command::{self, WithSecrets};
use crate::data::domain_key::{SecretBinding, SecretLocation};
use crate::data::recovery::RecoveryStep;
use crate::data::row::Row;
use crate::{
    Command, Identity, IdentityUpdate, KeyRef, KeyStoreRef, MaterialVersion, Message, State, key_store_secret_name,
};

/// The sealed secrets of one location, each with its binding. Empty secrets are omitted.
pub type SealedSecrets = Vec<(SecretBinding, SealedMaterial)>;

fn material_secret(key: KeyRef, material: &mut MaterialVersion) -> (SecretBinding, &mut SealedMaterial) {
    (SecretBinding::Material(key, material.id), &mut material.sealed)
}

impl Command {
    /// Returns every sealed secret in the command, including empty ones.
    pub fn sealed_secrets(&self) -> impl Iterator<Item = &SealedMaterial> {
        self.with_secrets().into_iter().flat_map(WithSecrets::secrets)
    }

    /// Returns every nonempty sealed secret in the command, with its binding. `account` is the caller's account.
    pub fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        let payload = self.with_secrets_mut();
        let mut secrets = payload.map_or_else(Vec::new, |payload| payload.secrets_mut(account));
        secrets.retain(|(_, sealed)| !sealed.0.is_empty());
        secrets
    }
}

impl WithSecrets for command::CreateKey {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.material.iter().map(|material| &material.sealed).collect()
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        new_key_secret(account, self.key, self.material.as_mut())
    }
}

impl WithSecrets for command::CreateManagedKey {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        vec![&self.material.sealed]
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        new_key_secret(account, self.key, Some(&mut self.material))
    }
}

impl WithSecrets for command::CreateKeyInStore {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        vec![&self.material.sealed]
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        new_key_secret(account, self.key, Some(&mut self.material))
    }
}

impl WithSecrets for command::RotateKeyOnDemand {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        vec![&self.material.sealed]
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        vec![material_secret(self.key, &mut self.material)]
    }
}

impl WithSecrets for command::StartHeldRotation {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.rotation.secrets()
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        self.rotation.secrets_mut(account)
    }
}

impl WithSecrets for command::ImportKeyMaterial {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        vec![&self.material.sealed]
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        vec![material_secret(self.key, &mut self.material)]
    }
}

impl WithSecrets for command::RotateKeys {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.rotations.iter().map(|due| &due.material.sealed).collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        let rotations = self.rotations.iter_mut();
        rotations.map(|due| material_secret(due.key, &mut due.material)).collect()
    }
}

impl WithSecrets for command::SeedKey {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.materials.iter().map(|material| &material.sealed).collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        let materials = self.materials.iter_mut();
        materials.map(|material| material_secret(self.key, material)).collect()
    }
}

impl WithSecrets for command::Deliver {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        let messages = self.messages.iter();
        messages.flat_map(|(_, message)| message.sealed_secrets()).collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        let messages = self.messages.iter_mut();
        messages.flat_map(|(_, message)| message.secrets_mut()).collect()
    }
}

impl WithSecrets for command::DeliverWithBacklog {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.batch.secrets()
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        self.batch.secrets_mut(account)
    }
}

impl WithSecrets for command::PutIdentity {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.identity.sealed_secrets().collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        identity_secrets(&mut self.identity)
    }
}

impl WithSecrets for command::ChangeIdentities {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.put.iter().flat_map(Identity::sealed_secrets).collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        self.put.iter_mut().flat_map(identity_secrets).collect()
    }
}

impl WithSecrets for command::SeedIdentities {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.changes.iter().filter_map(|change| change.put.as_ref()).flat_map(Identity::sealed_secrets).collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        self.changes.iter_mut().filter_map(|change| change.put.as_mut()).flat_map(identity_secrets).collect()
    }
}

impl WithSecrets for command::Recover {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        let (RecoveryStep::MergeIdentities { versions, .. } | RecoveryStep::StageIdentities { versions, .. }) =
            &self.step
        else {
            return Vec::new();
        };
        let identities = versions.iter().flat_map(|update| &update.identity);
        identities.flat_map(Identity::sealed_secrets).collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        let (RecoveryStep::MergeIdentities { versions, .. } | RecoveryStep::StageIdentities { versions, .. }) =
            &mut self.step
        else {
            return Vec::new();
        };
        let identities = versions.iter_mut().flat_map(|update| &mut update.identity);
        identities.flat_map(identity_secrets).collect()
    }
}

impl WithSecrets for command::CreateCustomKeyStore {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.backend.secrets()
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        key_store_secrets(account, self.store, self.backend.secrets_mut())
    }
}

impl WithSecrets for command::UpdateCustomKeyStore {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.changes.secrets().collect()
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        key_store_secrets(account, self.store, self.changes.secrets_mut())
    }
}

impl WithSecrets for command::UpdateVpcService {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.update.secrets()
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        self.update.secrets_mut(account)
    }
}

impl WithSecrets for command::ConnectCustomKeyStore {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        self.next_password.iter().collect()
    }

    fn secrets_mut(&mut self, account: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        key_store_secrets(account, self.store, &mut self.next_password)
    }
}

impl WithSecrets for command::ResealSecrets {
    fn secrets(&self) -> Vec<&SealedMaterial> {
        let replacements = self.resealed.iter().flat_map(|group| &group.replacements);
        replacements.map(|(_, new)| new).collect()
    }

    fn secrets_mut(&mut self, _: Option<AccountId>) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        // This command is rebuilt from the state instead of being modified.
        Vec::new()
    }
}

/// Returns the secret of a key that a command creates, or nothing if the command has no caller or no material.
fn new_key_secret(
    account: Option<AccountId>,
    id: KeyId,
    material: Option<&mut MaterialVersion>,
) -> Vec<(SecretBinding, &mut SealedMaterial)> {
    match (account, material) {
        (Some(account), Some(material)) => vec![material_secret(KeyRef { account, id }, material)],
        _ => Vec::new(),
    }
}

fn key_store_secrets<'s>(
    account: Option<AccountId>,
    id: KeyStoreId,
    secrets: impl IntoIterator<Item = &'s mut SealedMaterial>,
) -> Vec<(SecretBinding, &'s mut SealedMaterial)> {
    let Some(account) = account else {
        return Vec::new();
    };
    let name = key_store_secret_name(KeyStoreRef { account, id });
    let secrets = secrets.into_iter();
    secrets.map(|sealed| (SecretBinding::Identity(name.clone()), sealed)).collect()
}

fn identity_secrets(identity: &mut Identity) -> Vec<(SecretBinding, &mut SealedMaterial)> {
    let secrets = identity.secrets_mut().into_iter();
    secrets.map(|(name, sealed)| (SecretBinding::Identity(name), sealed)).collect()
}

impl Identity {
    /// Returns every sealed secret of the identity.
    fn sealed_secrets(&self) -> impl Iterator<Item = &SealedMaterial> {
        let session = match self {
            Self::SessionKey(key) => Some(&key.secret),
            Self::Account(_)
            | Self::User(_)
            | Self::Role(_)
            | Self::Policy(_)
            | Self::Group(_)
            | Self::InstanceProfile(_)
            | Self::Organization(_) => None,
        };
        let keys = self.access_keys().iter().map(|key| &key.secret);
        keys.chain(session)
    }
}

impl IdentityUpdate {
    fn sealed_secrets(&self) -> impl Iterator<Item = &SealedMaterial> {
        self.identity.iter().flat_map(Identity::sealed_secrets)
    }

    fn secrets_mut(&mut self) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        self.identity.iter_mut().flat_map(identity_secrets).collect()
    }
}

impl Message {
    /// Returns every sealed secret in the message, including empty ones.
    pub fn sealed_secrets(&self) -> Box<dyn Iterator<Item = &SealedMaterial> + '_> {
        match self {
            Self::Definition { materials, .. }
            | Self::FirstDefinition { materials, .. }
            | Self::Contribution { materials, .. }
            | Self::MoveRequest { materials, .. } => Box::new(materials.iter().map(|material| &material.sealed)),
            Self::Identity(update) => Box::new(update.sealed_secrets()),
            Self::Confirmation { .. }
            | Self::Tombstone { .. }
            | Self::Ended { .. }
            | Self::MoveResponse { .. }
            | Self::ImportedDefinition { .. }
            | Self::ImportReport { .. } => Box::new(std::iter::empty()),
        }
    }

    /// Returns every sealed secret in the message, with its binding.
    pub fn secrets_mut(&mut self) -> Vec<(SecretBinding, &mut SealedMaterial)> {
        match self {
            Self::Definition { definition, materials }
            | Self::Contribution { definition, materials }
            | Self::FirstDefinition { definition, materials, .. }
            | Self::MoveRequest { definition, materials, .. } => {
                let key = definition.key;
                materials.iter_mut().map(|m| material_secret(key, m)).collect()
            }
            Self::Identity(update) => Arc::make_mut(update).secrets_mut(),
            Self::Confirmation { .. }
            | Self::Tombstone { .. }
            | Self::Ended { .. }
            | Self::MoveResponse { .. }
            | Self::ImportedDefinition { .. }
            | Self::ImportReport { .. } => Vec::new(),
        }
    }
}

fn count_under<'s>(version: u32, secrets: impl IntoIterator<Item = &'s SealedMaterial>) -> u64 {
    secrets.into_iter().filter(|sealed| sealed.domain_key_version() == Some(version)).count() as u64
}

impl State {
    /// Returns the number of stored secrets that are sealed under a version of the domain key.
    pub fn count_sealed_under(&self, version: u32) -> u64 {
        let keys = self.keys_after(None).map(|key| count_under(version, self.key_secrets(key.reference())));
        let queued = self.all_queued_messages().map(|(_, _, message)| count_under(version, message.sealed_secrets()));
        let identities = self.identity_table().iter().map(|row| count_under(version, row.identity.sealed_secrets()));
        let stores = self.key_stores_in_region().map(|store| count_under(version, store.secrets()));
        let staged = self.staging().versions();
        let staged = staged.map(|(_, update)| count_under(version, update.sealed_secrets()));
        keys.chain(queued).chain(identities).chain(stores).chain(staged).sum()
    }

    /// Returns one sample secret for each domain key version under which any secret is sealed.
    pub fn sealed_samples(&self) -> BTreeMap<u32, (SecretBinding, SealedMaterial)> {
        let mut samples = BTreeMap::new();
        // Versions count from 1, so this visits every location.
        for location in self.locations_not_sealed_under(0, None) {
            for (binding, sealed) in self.secrets_at(&location) {
                if let Some(version) = sealed.domain_key_version() {
                    samples.entry(version).or_insert((binding, sealed));
                }
            }
        }
        samples
    }

    /// Returns the locations that hold a secret which is not sealed under the domain key version `version`. The order
    /// is: the keys after `after`, then queued messages, then identities, custom key stores and staged identities.
    pub fn locations_not_sealed_under(
        &self,
        version: u32,
        after: Option<KeyRef>,
    ) -> impl Iterator<Item = SecretLocation> {
        let is_other_version =
            move |sealed: &SealedMaterial| sealed.domain_key_version().is_some_and(|found| found != version);

        let keys = self
            .keys_after(after)
            .map(|key| key.reference())
            .filter(move |key| self.key_secrets(*key).any(is_other_version));
        let queued =
            self.all_queued_messages().filter(move |(_, _, message)| message.sealed_secrets().any(is_other_version));
        let identities =
            self.identity_table().iter().filter(move |row| row.identity.sealed_secrets().any(is_other_version));
        let stores = self.key_stores_in_region().filter(move |store| store.secrets().into_iter().any(is_other_version));
        let staged = self.staging().versions().filter(move |(_, update)| update.sealed_secrets().any(is_other_version));

        keys.map(SecretLocation::Key)
            .chain(queued.map(|(to, number, _)| SecretLocation::Outbox(to.clone(), number)))
            .chain(identities.map(|row| SecretLocation::Identity(row.identity.name())))
            .chain(stores.map(|store| SecretLocation::KeyStore(store.reference())))
            .chain(staged.map(|(from, update)| SecretLocation::StagedIdentity(from.clone(), update.name.clone())))
    }

    /// Returns the sealed bytes of every version of a key, including empty ones.
    fn key_secrets(&self, key: KeyRef) -> impl Iterator<Item = &SealedMaterial> {
        self.key_materials(key).map(|material| &material.sealed)
    }

    /// Returns every material version of a key, including those of a pending rotation and a pending import.
    fn key_materials(&self, key_ref: KeyRef) -> impl Iterator<Item = &MaterialVersion> {
        let materials = self.key(key_ref).into_iter().flat_map(|key| &key.materials);
        let rotation = self.rotation(key_ref);
        let rotating = rotation.and_then(|rotation| rotation.pending.as_ref());
        let imports = self.imports(key_ref);
        let imported = imports.and_then(|imports| imports.pending.as_ref());
        materials.chain(rotating.map(|pending| &pending.material)).chain(imported)
    }

    /// Returns the secrets in a location, or none if the location no longer exists.
    pub fn secrets_at(&self, location: &SecretLocation) -> SealedSecrets {
        let nonempty = |secrets: Vec<(SecretBinding, &mut SealedMaterial)>| {
            secrets
                .into_iter()
                .map(|(name, sealed)| (name, sealed.clone()))
                .filter(|(_, sealed)| !sealed.0.is_empty())
                .collect()
        };

        match location {
            SecretLocation::Key(key) => self
                .key_materials(*key)
                .filter(|material| material.has_bytes())
                .map(|material| (SecretBinding::Material(*key, material.id), material.sealed.clone()))
                .collect(),
            SecretLocation::Outbox(to, number) => match self.queued_message(to, *number) {
                Some(message) => nonempty(message.clone().secrets_mut()),
                None => Vec::new(),
            },
            SecretLocation::Identity(name) => match self.identity(name) {
                Some(row) => nonempty(identity_secrets(&mut row.identity.clone())),
                None => Vec::new(),
            },
            SecretLocation::StagedIdentity(from, name) => match self.staging().version(from, name) {
                Some(update) => nonempty(IdentityUpdate::clone(update).secrets_mut()),
                None => Vec::new(),
            },
            SecretLocation::KeyStore(name) => match self.key_store(*name) {
                Some(store) => {
                    let mut backend = store.backend.clone();
                    let secrets = backend.secrets_mut();
                    nonempty(key_store_secrets(Some(name.account), name.id, secrets))
                }
                None => Vec::new(),
            },
        }
    }

    /// Replaces secrets in a location. Each pair in `replacements` is a stored ciphertext and its replacement.
    pub(crate) fn replace_secrets(
        &mut self,
        location: &SecretLocation,
        replacements: &[(SealedMaterial, SealedMaterial)],
    ) {
        let replace = |sealed: &mut SealedMaterial| {
            if let Some((_, new)) = replacements.iter().find(|(old, _)| old == sealed) {
                *sealed = new.clone();
            }
        };

        match location {
            SecretLocation::Key(owner) => self.replace_key_secrets(*owner, replace),
            SecretLocation::Outbox(to, number) => {
                if let Some(message) = self.queued_message(to, *number) {
                    let mut message = message.clone();
                    message.secrets_mut().into_iter().for_each(|(_, sealed)| replace(sealed));
                    self.put(Row::QueuedMessage { to: to.clone(), number: *number, message: Arc::new(message) });
                }
            }
            SecretLocation::Identity(owner) => {
                if let Some(row) = self.identity(owner) {
                    let mut row = Arc::clone(row);
                    let identity = &mut Arc::make_mut(&mut row).identity;
                    identity.secrets_mut().into_iter().for_each(|(_, sealed)| replace(sealed));
                    self.put(Row::Identity(row));
                }
            }
            SecretLocation::StagedIdentity(from, name) => {
                if let Some(mut update) = self.staging().version(from, name).cloned() {
                    let secrets = Arc::make_mut(&mut update).secrets_mut();
                    secrets.into_iter().for_each(|(_, sealed)| replace(sealed));
                    let from = from.clone();
                    self.put(Row::StagedIdentity { from, update });
                }
            }
            SecretLocation::KeyStore(owner) => {
                if let Some(store) = self.key_store(*owner) {
                    let mut store = Arc::clone(store);
                    let secrets = Arc::make_mut(&mut store).backend.secrets_mut();
                    secrets.into_iter().for_each(replace);
                    self.put(Row::KeyStore(store));
                }
            }
        }
    }

    /// Calls `replace` on a key's secrets, which are in its versions, in a pending rotation and in a pending import.
    fn replace_key_secrets(&mut self, owner: KeyRef, replace: impl Fn(&mut SealedMaterial)) {
        self.edit_key(owner, |key| {
            key.materials.iter_mut().for_each(|m| replace(&mut m.sealed));
        });
        if let Some(rotation) = self.rotation(owner)
            && rotation.pending.is_some()
        {
            let mut rotation = Arc::clone(rotation);
            let pending = &mut Arc::make_mut(&mut rotation).pending;
            pending.iter_mut().for_each(|p| replace(&mut p.material.sealed));
            let key = owner;
            self.put(Row::Rotation { key, rotation });
        }
        if let Some(imports) = self.imports(owner)
            && imports.pending.is_some()
        {
            let mut imports = Arc::clone(imports);
            let pending = &mut Arc::make_mut(&mut imports).pending;
            pending.iter_mut().for_each(|m| replace(&mut m.sealed));
            let key = owner;
            self.put(Row::Imports { key, imports });
        }
    }
}
