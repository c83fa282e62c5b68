//! The Region's domain key in memory, and the sealing of secrets under it.
//!
//! The *domain key* is the root key of a Region. Every node of the Region holds it, and it never enters the Raft log.
//! To *seal* a secret is to encrypt it under the domain key with AES-256-GCM. The domain key is used only to derive
//! other values: the fingerprint, the token key, and a one-time key for each sealed secret. Each one-time key uses a
//! new random salt, so no key ever reaches GCM's limit on the number of nonces.
//!
//! A domain key has versions. The *active* version seals new secrets, and older versions unseal existing ones until
//! they are destroyed. Two values come from the first version and never change:
//!
//! - The fingerprint identifies the domain key. Nodes compare it when they connect, so they still accept each other
//!   during a rotation.
//! - The *token key* authenticates pagination and grant tokens, which must stay valid across rotations. It cannot
//!   decrypt key material.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use keyrum_types::{Entropy, MaterialId, SEALING_FORMAT, SealedMaterial};
pub use keyrum_types::{Fingerprint, InvalidFingerprint};
use ring::aead::{Aad, NONCE_LEN};
use zeroize::Zeroizing;

use crate::authenticated_token::TokenKey;
use crate::ciphertext::{aes_256_gcm, gcm_nonce};
use crate::kdf::{derive, prf_key};
use crate::material::{KeyName, MATERIAL_BYTES_MAX, MaterialSecret};

/// The length of one version of a domain key.
pub(crate) const DOMAIN_KEY_BYTES: usize = 32;

/// The number of a domain key's first version. Each sealed secret records the version that it was sealed under.
pub const FIRST_DOMAIN_KEY_VERSION: u32 = 1;

// The offsets and lengths of the fields of a sealed secret. `DomainKeyring` describes the layout.
const VERSION_AT: usize = 1;
const SALT_AT: usize = VERSION_AT + 4;
const SALT_BYTES: usize = 16;
const NONCE_AT: usize = SALT_AT + SALT_BYTES;
const SECRET_AT: usize = NONCE_AT + NONCE_LEN;
const TAG_BYTES: usize = 16;
/// The number of bytes by which a sealed secret is longer than its plaintext.
const OVERHEAD_BYTES: usize = SECRET_AT + TAG_BYTES;

/// A Region's domain key in memory: the versions that this node holds, one of which is active.
///
/// Sealed material consists of the format (1 byte), the domain key version (4, big-endian), a random salt from which
/// the one-time key is derived (16), the nonce (12), the AES-256-GCM ciphertext (as long as the material) and the tag
/// (16). The associated data is the format, the version, and the account, key and material IDs, so sealed material
/// cannot be moved to another key.
pub struct DomainKeyring {
    fingerprint: Fingerprint,
    /// The token key. It is derived from the first version, and can outlive that version because it cannot unseal
    /// anything.
    tokens: Zeroizing<[u8; DOMAIN_KEY_BYTES]>,
    loaded: RwLock<LoadedVersions>,
}

/// The versions that this node has in memory.
struct LoadedVersions {
    versions: BTreeMap<u32, Arc<DomainSecret>>,
    /// The version that seals new secrets. It is always in `versions`.
    active: u32,
}

/// The secret bytes of one version of a domain key.
pub struct DomainSecret(Zeroizing<[u8; DOMAIN_KEY_BYTES]>);

impl DomainSecret {
    /// Generates a random secret.
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut secret = Zeroizing::new([0; DOMAIN_KEY_BYTES]);
        entropy.fill(secret.as_mut_slice());
        Self(secret)
    }

    /// Creates a secret from its bytes.
    pub fn from_bytes(secret: Zeroizing<[u8; DOMAIN_KEY_BYTES]>) -> Self {
        Self(secret)
    }

    pub(crate) fn expose(&self) -> &[u8; DOMAIN_KEY_BYTES] {
        &self.0
    }

    /// Returns the fingerprint, which identifies this version without revealing the secret.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint(*self.derive("keyrum domain key fingerprint 1", &[]))
    }

    /// Derives the token key. Only the result for the first version is used.
    pub(crate) fn derive_token_key(&self) -> Zeroizing<[u8; DOMAIN_KEY_BYTES]> {
        self.derive("keyrum tokens 1", &[])
    }

    pub(crate) fn derive<const N: usize>(&self, label: &str, context: &[&[u8]]) -> Zeroizing<[u8; N]> {
        derive(&prf_key(self.expose()), label, context)
    }
}

/// The domain key is not the one that the data was sealed under.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "wrong domain key: the data was encrypted under {expected}, but the file contains {found}. Nothing is lost and \
     nothing was changed. Move the file away, restore the Region's own file from a backup with `keyrum domain-key \
     restore` or copy it from another node of the Region, and start again"
)]
pub struct WrongDomainKey {
    /// The fingerprint stored with the data.
    pub expected: Fingerprint,
    /// The fingerprint of the loaded domain key.
    pub found: Fingerprint,
}

/// Why a sealed secret cannot be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnsealError {
    /// The secret has a format that this version of Keyrum does not support.
    #[error("the encrypted key material has format {format}; this version of Keyrum reads format 1")]
    UnsupportedFormat {
        /// The secret's format number.
        format: u8,
    },
    /// The secret was sealed under a domain key version that this node does not have.
    #[error("the key material is encrypted under version {version} of the domain key, which this node does not have")]
    MissingDomainKeyVersion {
        /// The version that the secret was sealed under.
        version: u32,
    },
    /// The secret is corrupt, belongs to another key, or was sealed under another domain key.
    #[error(
        "cannot decrypt the stored key material with the domain key: the material is corrupt, or belongs to \
        another key or Region"
    )]
    Corrupt,
}

impl DomainKeyring {
    /// Generates a new domain key with one version.
    pub fn generate(entropy: &dyn Entropy) -> Self {
        Self::with_first_version(DomainSecret::generate(entropy))
    }

    /// Creates a domain key whose first and only version has these bytes.
    pub fn from_bytes(secret: Zeroizing<[u8; DOMAIN_KEY_BYTES]>) -> Self {
        Self::with_first_version(DomainSecret(secret))
    }

    /// Creates a domain key with `secret` as its first and only version.
    pub fn with_first_version(secret: DomainSecret) -> Self {
        let (fingerprint, token_key) = (secret.fingerprint(), secret.derive_token_key());
        let versions = [(FIRST_DOMAIN_KEY_VERSION, secret)];
        Self::from_parts(fingerprint, token_key, versions)
            .expect("the fingerprint and token key were derived from this version")
    }

    /// Creates a domain key from the contents of its file. The oldest version is active until
    /// [`DomainKeyring::activate`] is called, because other nodes may not have the newer ones yet. Returns `None` if
    /// there are no versions, or if version 1 does not match the fingerprint and token key.
    pub fn from_parts(
        fingerprint: Fingerprint,
        token_key: Zeroizing<[u8; DOMAIN_KEY_BYTES]>,
        versions: impl IntoIterator<Item = (u32, DomainSecret)>,
    ) -> Option<Self> {
        let versions: BTreeMap<_, _> =
            versions.into_iter().map(|(version, secret)| (version, Arc::new(secret))).collect();
        let (&active, _) = versions.first_key_value()?;
        if let Some(first) = versions.get(&FIRST_DOMAIN_KEY_VERSION)
            && (first.fingerprint() != fingerprint || first.derive_token_key() != token_key)
        {
            return None;
        }
        Some(Self { fingerprint, tokens: token_key, loaded: RwLock::new(LoadedVersions { versions, active }) })
    }

    /// Returns the fingerprint of the first version, which identifies this domain key across all rotations.
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Returns the bytes of the token key.
    pub(crate) fn tokens(&self) -> &Zeroizing<[u8; DOMAIN_KEY_BYTES]> {
        &self.tokens
    }

    /// Fails unless this domain key has the fingerprint `expected`, which is stored with the sealed data.
    pub fn check(&self, expected: Fingerprint) -> Result<(), WrongDomainKey> {
        let found = self.fingerprint();
        if found == expected { Ok(()) } else { Err(WrongDomainKey { expected, found }) }
    }

    /// Returns the fingerprint of each version in memory.
    pub fn versions(&self) -> BTreeMap<u32, Fingerprint> {
        let loaded = self.loaded.read().unwrap_or_else(PoisonError::into_inner);
        let entries = loaded.versions.iter();
        entries.map(|(&version, s)| (version, s.fingerprint())).collect()
    }

    /// Returns the secret of a version, if it is in memory.
    pub fn version(&self, version: u32) -> Option<Arc<DomainSecret>> {
        let loaded = self.loaded.read().unwrap_or_else(PoisonError::into_inner);
        loaded.versions.get(&version).cloned()
    }

    /// Returns the number of the active version, which seals new secrets.
    pub fn active_version(&self) -> u32 {
        let loaded = self.loaded.read().unwrap_or_else(PoisonError::into_inner);
        loaded.active
    }

    /// Adds a version for unsealing. The version does not become active.
    pub fn add(&self, version: u32, secret: Arc<DomainSecret>) {
        let mut loaded = self.loaded.write().unwrap_or_else(PoisonError::into_inner);
        loaded.versions.insert(version, secret);
    }

    /// Removes a version from memory, unless it is the active version.
    pub fn remove(&self, version: u32) {
        let mut loaded = self.loaded.write().unwrap_or_else(PoisonError::into_inner);
        if loaded.active != version {
            loaded.versions.remove(&version);
        }
    }

    /// Makes `version` the active version. Returns false, and changes nothing, if that version is not in memory.
    pub fn activate(&self, version: u32) -> bool {
        let mut loaded = self.loaded.write().unwrap_or_else(PoisonError::into_inner);
        let is_loaded = loaded.versions.contains_key(&version);
        if is_loaded {
            loaded.active = version;
        }
        is_loaded
    }

    /// Returns the number and the secret of the active version.
    pub(crate) fn active_secret(&self) -> (u32, Arc<DomainSecret>) {
        let loaded = self.loaded.read().unwrap_or_else(PoisonError::into_inner);
        let secret = loaded.versions.get(&loaded.active);
        (loaded.active, Arc::clone(secret.expect("the active version is never removed")))
    }

    /// Returns the key that authenticates the Region's pagination and grant tokens. Rotation does not change it.
    pub fn token_key(&self) -> TokenKey {
        TokenKey(prf_key(self.tokens.as_slice()))
    }

    /// Seals key material under the active version, so that it can be stored in the log and on disk.
    pub fn seal(
        &self,
        name: KeyName,
        material: MaterialId,
        secret: &MaterialSecret,
        entropy: &dyn Entropy,
    ) -> SealedMaterial {
        self.seal_as(MATERIAL_LABEL, &material_binding(name, material), secret.expose(), entropy)
    }

    /// Seals an identity's secret, such as a secret access key. `name` identifies the secret, for example by its
    /// account and access key ID, and is required to unseal it.
    ///
    /// The key derivation differs from that for key material, so the result cannot be substituted for material or for
    /// another identity's secret.
    pub fn seal_identity(&self, name: &str, secret: &[u8], entropy: &dyn Entropy) -> SealedMaterial {
        self.seal_as(IDENTITY_LABEL, name.as_bytes(), secret, entropy)
    }

    /// Seals a secret under the active version. `purpose` is the KDF label, and `name` is authenticated as associated
    /// data.
    fn seal_as(&self, purpose: &'static str, name: &[u8], secret: &[u8], entropy: &dyn Entropy) -> SealedMaterial {
        let (version, domain_secret) = self.active_secret();
        let mut sealed = vec![0; SECRET_AT];
        sealed[0] = SEALING_FORMAT;
        sealed[VERSION_AT..SALT_AT].copy_from_slice(&version.to_be_bytes());
        entropy.fill(&mut sealed[SALT_AT..]);
        let key: Zeroizing<[u8; 32]> = domain_secret.derive(purpose, &[&sealed[SALT_AT..NONCE_AT]]);
        let nonce = gcm_nonce(&sealed[NONCE_AT..SECRET_AT]);
        let aad = [&sealed[..SALT_AT], name].concat();
        // Reserve the final size before adding the secret, so that no reallocation leaves a copy in memory.
        sealed.reserve_exact(secret.len() + TAG_BYTES);
        sealed.extend_from_slice(secret);
        let tag = aes_256_gcm(key.as_slice())
            .seal_in_place_separate_tag(nonce, Aad::from(&aad), &mut sealed[SECRET_AT..])
            .expect("AES-GCM accepts any plaintext under 64 GiB");
        sealed.extend_from_slice(tag.as_ref());
        SealedMaterial(sealed.into())
    }

    /// Decrypts material that [`DomainKeyring::seal`] sealed for the same key and material ID.
    pub fn unseal(
        &self,
        name: KeyName,
        material: MaterialId,
        sealed: &SealedMaterial,
    ) -> Result<MaterialSecret, UnsealError> {
        let opened = self.unseal_as(MATERIAL_LABEL, &material_binding(name, material), sealed)?;
        MaterialSecret::from_slice(&opened).ok_or(UnsealError::Corrupt)
    }

    /// Decrypts a secret that [`DomainKeyring::seal_identity`] sealed with the same name.
    pub fn unseal_identity(&self, name: &str, sealed: &SealedMaterial) -> Result<Zeroizing<Vec<u8>>, UnsealError> {
        self.unseal_as(IDENTITY_LABEL, name.as_bytes(), sealed)
    }

    /// Decrypts the result of `seal_as` for the same `purpose` and `name`.
    fn unseal_as(
        &self,
        purpose: &'static str,
        name: &[u8],
        sealed: &SealedMaterial,
    ) -> Result<Zeroizing<Vec<u8>>, UnsealError> {
        let sealed = &sealed.0;
        match sealed.first() {
            Some(&SEALING_FORMAT) if sealed.len() > OVERHEAD_BYTES => {}
            Some(&format) if format != SEALING_FORMAT => {
                return Err(UnsealError::UnsupportedFormat { format });
            }
            _ => return Err(UnsealError::Corrupt),
        }

        let mut version = [0; 4];
        version.copy_from_slice(&sealed[VERSION_AT..SALT_AT]);
        let version = u32::from_be_bytes(version);
        let domain_secret = self.version(version).ok_or(UnsealError::MissingDomainKeyVersion { version })?;
        let key: Zeroizing<[u8; 32]> = domain_secret.derive(purpose, &[&sealed[SALT_AT..NONCE_AT]]);
        let nonce = gcm_nonce(&sealed[NONCE_AT..SECRET_AT]);
        let aad = [&sealed[..SALT_AT], name].concat();
        if sealed.len() > OVERHEAD_BYTES + MATERIAL_BYTES_MAX {
            return Err(UnsealError::Corrupt);
        }

        let mut buffer = Zeroizing::new(sealed[SECRET_AT..].to_vec());
        let length = aes_256_gcm(key.as_slice())
            .open_in_place(nonce, Aad::from(&aad), buffer.as_mut_slice())
            .map_err(|_| UnsealError::Corrupt)?
            .len();
        buffer.truncate(length);
        Ok(buffer)
    }
}

/// The KDF labels, which give key material and identity secrets separate keys.
const MATERIAL_LABEL: &str = "keyrum material sealing 1";
const IDENTITY_LABEL: &str = "keyrum identity sealing 1";

/// Returns the associated data that binds sealed material to its account, key and material IDs.
fn material_binding(name: KeyName, material: MaterialId) -> Vec<u8> {
    [&name.to_bytes()[..], &material.0].concat()
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;
    use crate::testing::CountingEntropy;

    const VERSION_LOW_BYTE_AT: usize = SALT_AT - 1;

    fn name(byte: u8) -> KeyName {
        let account = "111122223333".parse().unwrap();
        KeyName { account, key: KeyId::single_region([byte; 16]) }
    }

    /// Catches sealed material that does not round-trip, that unseals for another key, account, material ID or domain
    /// key, or that is the same every time.
    #[test]
    fn sealed_material_is_bound_to_its_key_and_domain_key() {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let secret = MaterialSecret::generate(&entropy);
        let id = secret.id(name(1).key);
        let sealed = keyring.seal(name(1), id, &secret, &entropy);
        assert_eq!(sealed.0.len(), OVERHEAD_BYTES + 32);
        let opened = keyring.unseal(name(1), id, &sealed).ok().unwrap();
        assert_eq!(opened.expose(), secret.expose());
        assert_ne!(keyring.seal(name(1), id, &secret, &entropy), sealed);

        let other_account = KeyName { account: "444455556666".parse().unwrap(), ..name(1) };
        let unseal_error =
            |keyring: &DomainKeyring, name, id, sealed: &SealedMaterial| keyring.unseal(name, id, sealed).err();
        let corrupt = Some(UnsealError::Corrupt);
        assert_eq!(unseal_error(&keyring, name(2), id, &sealed), corrupt);
        assert_eq!(unseal_error(&keyring, other_account, id, &sealed), corrupt);
        assert_eq!(unseal_error(&keyring, name(1), MaterialId([0; 32]), &sealed), corrupt);
        let other_key = DomainKeyring::generate(&entropy);
        assert_eq!(unseal_error(&other_key, name(1), id, &sealed), corrupt);
    }

    /// Catches a byte of sealed material that is not authenticated, and a panic on truncated or empty input.
    #[test]
    fn corrupt_sealed_material_is_rejected() {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let secret = MaterialSecret::generate(&entropy);
        let id = secret.id(name(1).key);
        let sealed = keyring.seal(name(1), id, &secret, &entropy);
        for at in 0..sealed.0.len() {
            let mut changed = sealed.clone();
            Arc::make_mut(&mut changed.0)[at] ^= 4;
            assert!(keyring.unseal(name(1), id, &changed).is_err(), "byte {at}");
            let cut = SealedMaterial(sealed.0[..at].into());
            assert!(keyring.unseal(name(1), id, &cut).is_err(), "material truncated to {at} bytes was accepted");
        }
        let mut newer = sealed.clone();
        Arc::make_mut(&mut newer.0)[0] = 9;
        let error = keyring.unseal(name(1), id, &newer).err();
        assert_eq!(error, Some(UnsealError::UnsupportedFormat { format: 9 }));
        let mut rotated = sealed.clone();
        Arc::make_mut(&mut rotated.0)[VERSION_LOW_BYTE_AT] = 2;
        let error = keyring.unseal(name(1), id, &rotated).err();
        assert_eq!(error, Some(UnsealError::MissingDomainKeyVersion { version: 2 }));
    }

    /// Catches a wrong domain key that goes unnoticed, and a fingerprint that has more than one valid text form.
    #[test]
    fn the_fingerprint_distinguishes_domain_keys() {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let fingerprint = keyring.fingerprint();
        assert_eq!(keyring.check(fingerprint), Ok(()));
        assert_eq!(fingerprint.to_string().parse(), Ok(fingerprint));
        let other = DomainKeyring::generate(&entropy);
        let error = other.check(fingerprint).unwrap_err();
        assert_eq!((error.expected, error.found), (fingerprint, other.fingerprint()));
        for bad in ["", "+000000000000001", "ABCDEF0123456789", "1"] {
            assert!(bad.parse::<Fingerprint>().is_err(), "{bad}");
        }
    }

    /// Catches an identity's secret that unseals with another name or in another Region, and key material that unseals
    /// as an identity's secret.
    #[test]
    fn identity_secrets_are_bound_to_their_name_and_purpose() {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let sealed = keyring.seal_identity("access key A", b"a secret", &entropy);
        let opened = |keyring: &DomainKeyring, name| {
            let opened = keyring.unseal_identity(name, &sealed);
            opened.map(|opened| opened.to_vec())
        };
        assert_eq!(opened(&keyring, "access key A"), Ok(b"a secret".to_vec()));
        let corrupt = Err(UnsealError::Corrupt);
        assert_eq!(opened(&keyring, "access key B"), corrupt);
        let other = DomainKeyring::generate(&entropy);
        assert_eq!(opened(&other, "access key A"), corrupt);
        for at in 0..sealed.0.len() {
            let mut changed = sealed.clone();
            Arc::make_mut(&mut changed.0)[at] ^= 4;
            let result = keyring.unseal_identity("access key A", &changed);
            assert!(result.is_err(), "byte {at}");
        }

        let secret = MaterialSecret::generate(&entropy);
        let id = secret.id(name(1).key);
        let material = keyring.seal(name(1), id, &secret, &entropy);
        // Unsealing must fail even with the exact associated data of the material.
        let binding = material_binding(name(1), id);
        let crossed = keyring.unseal_as(IDENTITY_LABEL, &binding, &material);
        assert_eq!(crossed.err(), Some(UnsealError::Corrupt));
    }

    /// Catches an old version that cannot unseal its secrets after a rotation, a new version that seals before it is
    /// activated, and a removed version that still unseals.
    #[test]
    fn old_versions_unseal_until_they_are_removed() {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let (fingerprint, token) = (keyring.fingerprint(), keyring.token_key());
        let secret = MaterialSecret::generate(&entropy);
        let id = secret.id(name(1).key);
        let seal = |keyring: &DomainKeyring| keyring.seal(name(1), id, &secret, &entropy);
        let first = seal(&keyring);
        assert!(!keyring.activate(2), "a version that is not in memory was activated");
        let second = Arc::new(DomainSecret::generate(&entropy));
        keyring.add(2, Arc::clone(&second));
        assert_eq!(seal(&keyring).domain_key_version(), Some(1));
        assert!(keyring.activate(2));
        let sealed = seal(&keyring);
        assert_eq!(sealed.domain_key_version(), Some(2));
        for sealed in [&first, &sealed] {
            let opened = keyring.unseal(name(1), id, sealed).ok().unwrap();
            assert_eq!(opened.expose(), secret.expose());
        }
        // Each version derives different keys.
        let mut relabeled = first.clone();
        Arc::make_mut(&mut relabeled.0)[VERSION_LOW_BYTE_AT] = 2;
        let result = keyring.unseal(name(1), id, &relabeled).err();
        assert_eq!(result, Some(UnsealError::Corrupt));

        keyring.remove(2);
        keyring.remove(1);
        let error = keyring.unseal(name(1), id, &first).err();
        assert_eq!(error, Some(UnsealError::MissingDomainKeyVersion { version: 1 }));
        assert!(keyring.unseal(name(1), id, &sealed).is_ok(), "the active version was removed");
        assert_eq!(keyring.versions(), [(2, second.fingerprint())].into());
        assert_eq!(keyring.fingerprint(), fingerprint, "the rotation changed the fingerprint");
        let text = token.issue(&[b"x"], b"payload");
        assert!(keyring.token_key().open(&[b"x"], &text).is_some());
    }

    /// Catches a keyring built from parts of two domain keys, and a version that becomes active before the Region's log
    /// activates it.
    #[test]
    fn from_parts_rejects_parts_of_different_domain_keys() {
        let entropy = CountingEntropy(1.into());
        let [first, second] = [1, 2].map(|_| DomainSecret::generate(&entropy));
        let (fingerprint, token_key) = (first.fingerprint(), first.derive_token_key());
        let copy = |secret: &DomainSecret| DomainSecret(secret.0.clone());
        let from_parts = |fingerprint, token_key: &Zeroizing<[u8; 32]>, versions: Vec<(u32, DomainSecret)>| {
            DomainKeyring::from_parts(fingerprint, token_key.clone(), versions)
        };
        let both = from_parts(fingerprint, &token_key, vec![(2, copy(&second)), (1, copy(&first))]);
        assert_eq!(both.unwrap().active_version(), 1);
        let remaining = from_parts(fingerprint, &token_key, vec![(2, copy(&second))]).unwrap();
        assert_eq!((remaining.fingerprint(), remaining.active_version()), (fingerprint, 2));
        assert!(from_parts(fingerprint, &token_key, Vec::new()).is_none());
        assert!(from_parts(fingerprint, &token_key, vec![(1, copy(&second))]).is_none());
        let other_token_key = second.derive_token_key();
        assert!(from_parts(fingerprint, &other_token_key, vec![(1, first)]).is_none());
    }

    /// Catches a token of one Region that another Region accepts.
    #[test]
    fn tokens_belong_to_the_domain_key() {
        let entropy = CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let token = keyring.token_key().issue(&[b"x"], b"payload");
        assert!(keyring.token_key().open(&[b"x"], &token).is_some());
        let other = DomainKeyring::generate(&entropy);
        assert!(other.token_key().open(&[b"x"], &token).is_none());
    }
}
