//! Key material, the ciphertext format, and the encryption of secrets at rest.
//!
//! Invariants: no secret type implements `Debug`, `Clone` or `Serialize`, every secret is zeroed on drop, and every
//! authentication failure returns one opaque error. The crate reads no clock, and takes its randomness from the
//! [`Entropy`](keyrum_types::Entropy) that the caller passes in, except inside aws-lc (see `keys`). It accesses no
//! files other than the Region's key files (`key_file`).
//!
//! The crate implements no cryptographic primitives. The `keys` module lists the library for each asymmetric and HMAC
//! algorithm. Sealing, ciphertexts and tokens use ring's AES-256-GCM, HMAC-SHA-256 and SHA-256, and SM4-GCM comes from
//! RustCrypto. The only construction built here is the counter-mode KDF of SP 800-108 over that HMAC (`kdf`). The
//! `hpke` crate wraps secrets for other Regions (`region_key`). For Nitro enclaves, `webpki` verifies certificates and
//! aws-lc encrypts the responses (`attestation`).

mod attestation;
mod authenticated_token;
mod ciphertext;
mod import_token;
mod kdf;
mod key_file;
mod keyring;
mod keys;
mod material;
mod region_key;
mod rng;
mod session_token;
#[cfg(test)]
mod testing;

pub use attestation::{AttestationError, AttestationRoots, InvalidAttestationRoots, Pcrs, VerifiedAttestation};
pub use authenticated_token::{TokenKey, hash_parts};
pub use ciphertext::custom_key_store::{OuterLayer, TwoLayerBlobBuilder};
pub use ciphertext::local_kms::LocalKmsBlob;
pub use ciphertext::{
    CiphertextOrigin, EncryptionContext, InvalidCiphertext, OVERHEAD_BYTES, ParsedCiphertext, encrypt, parse_ciphertext,
};
pub use import_token::ImportKeyPair;
pub use key_file::{
    Archive, ArchiveKey, Backup, DomainKeyContents, DomainKeyFile, DomainKeyStore, DomainKeyStoreError, FileLock,
    InvalidLock, InvalidShare, InvalidUnlock, KeyFileError, KeyFileListing, KeyFileProtection, KeysNotPersisted,
    MemoryDomainKeyStore, PASSPHRASE_CHARS_MIN, Parcel, ParcelCode, RestoredKeyFiles, SecretKind, Share, Unlock,
    UnlockFailure, create_domain_key, create_region_key, load_region_key, missing_active_version,
    parse_region_public_key, read_domain_key_fingerprint, read_region_public_key, unwrap_from_node, wrap_for_operator,
};
pub use keyring::{
    DomainKeyring, DomainSecret, FIRST_DOMAIN_KEY_VERSION, Fingerprint, InvalidFingerprint, UnsealError, WrongDomainKey,
};
pub use keys::{
    Encapsulated, InvalidMaterial, KeyOperationError, PeerKeyError, UnusableMaterial, UsableKey, generate_material,
    import_material, parse_supplied_material, supplied_material_format, wrap_for_import,
};
pub use material::{KeyName, MATERIAL_BYTES, MATERIAL_BYTES_MAX, MaterialSecret};
pub use region_key::{
    InvalidRegionPublicKey, RegionKey, RegionPublicKey, RegionRoute, SecretUnwrapper, SecretWrapper, UnwrapError,
    WrapError, WrongRegionKey,
};
pub use session_token::{SESSION_KEY_BYTES, SessionTokenKey, session_key_version};

#[cfg(test)]
mod tests {
    use std::marker::PhantomData;

    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    /// Detects whether `T` implements a trait that could print, copy or serialize a secret. Each inherent constant
    /// exists only if `T` implements the trait, and then takes precedence over the default in `NotImplemented`.
    struct Probe<T>(PhantomData<T>);

    /// Supplies `false` for each trait that the probed type does not implement.
    trait NotImplemented {
        const IS_DEBUG: bool = false;
        const IS_CLONE: bool = false;
        const IS_SERIALIZE: bool = false;
    }

    impl<T> NotImplemented for Probe<T> {}

    impl<T: std::fmt::Debug> Probe<T> {
        const IS_DEBUG: bool = true;
    }

    impl<T: Clone> Probe<T> {
        const IS_CLONE: bool = true;
    }

    impl<T: serde::Serialize> Probe<T> {
        const IS_SERIALIZE: bool = true;
    }

    /// Catches a change to the sealed material format or the ciphertext format that makes existing data undecryptable.
    #[test]
    fn released_formats_still_decrypt() {
        // This seed reproduces the domain key and the material with which the golden files were written.
        let entropy = testing::CountingEntropy(1.into());
        let keyring = DomainKeyring::generate(&entropy);
        let key = keyrum_types::KeyId::multi_region([3; 16]);
        let name = KeyName { account: "111122223333".parse().unwrap(), key };
        let secret = MaterialSecret::generate(&entropy);
        let material = secret.id(key);
        let context = EncryptionContext::from([("purpose".to_owned(), "test".to_owned())]);
        let sealed = STANDARD.decode(include_str!("../golden/sealed-1.b64").trim()).unwrap();
        let blob = STANDARD.decode(include_str!("../golden/ciphertext-1.b64").trim()).unwrap();

        let sealed = keyrum_types::SealedMaterial(sealed.into());
        let opened = keyring.unseal(name, material, &sealed).ok().unwrap();
        assert_eq!(opened.expose(), secret.expose());
        let parsed = parse_ciphertext(&blob).unwrap();
        assert_eq!((parsed.name(), parsed.material()), (name, material));
        assert_eq!(**parsed.decrypt(&opened, &context).unwrap(), *b"a plaintext");
    }

    /// Catches a key type that cannot be stored in a cache shared between threads.
    #[test]
    fn usable_keys_are_shared_between_threads() {
        fn shared<T: Send + Sync + 'static>() {}
        shared::<UsableKey>();
        shared::<MaterialSecret>();
    }

    /// Catches a derive that would let a secret into a trace, an error or a message.
    #[test]
    fn secrets_do_not_implement_debug_clone_or_serialize() {
        macro_rules! traits {
            ($type:ty) => {
                [Probe::<$type>::IS_DEBUG, Probe::<$type>::IS_CLONE, Probe::<$type>::IS_SERIALIZE]
            };
        }
        assert_eq!(traits!(keyrum_types::MaterialId), [true; 3], "the probe missed a trait that the type implements");
        assert_eq!(traits!(MaterialSecret), [false; 3]);
        assert_eq!(traits!(DomainKeyring), [false; 3]);
        assert_eq!(traits!(DomainSecret), [false; 3]);
        assert_eq!(traits!(MemoryDomainKeyStore), [false; 3]);
        assert_eq!(traits!(Unlock), [false; 3]);
        assert_eq!(traits!(Share), [false; 3]);
        assert_eq!(traits!(FileLock), [false; 3]);
        assert_eq!(traits!(ParcelCode), [false; 3]);
        assert_eq!(traits!(Backup), [false; 3]);
        assert_eq!(traits!(TokenKey), [false; 3]);
        assert_eq!(traits!(SessionTokenKey), [false; 3]);
        assert_eq!(traits!(RegionKey), [false; 3]);
        assert_eq!(traits!(SecretWrapper), [false; 3]);
        assert_eq!(traits!(SecretUnwrapper<'static>), [false; 3]);
        assert_eq!(traits!(ImportKeyPair), [false; 3]);
        assert_eq!(traits!(UsableKey), [false; 3]);
        assert_eq!(traits!(Encapsulated), [false; 3]);
    }

    /// Catches a build that measures CPU jitter at its first TLS connection, which delays every start.
    #[test]
    fn aws_lc_is_seeded_by_the_operating_system() {
        assert!(aws_lc_rs::try_fips_cpu_jitter_entropy().is_err(), "see .cargo/config.toml");
    }
}
