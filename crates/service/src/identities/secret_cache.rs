//! Caches the unsealed (decrypted) secrets of identities, because unsealing a secret costs more than verifying a
//! signature with it.
//!
//! A node caches up to 1,024 secret access keys, and up to 1,024 keys for session tokens. A request first reads the
//! sealed secret from the current state, and then looks it up by those sealed bytes. A deleted, deactivated or replaced
//! secret can therefore never be served from the cache, although it stays in memory until another entry evicts it.
//!
//! Session tokens themselves are decrypted on every request, because a cache would let response times reveal whether a
//! token is valid.

use std::sync::{Arc, Mutex, OnceLock};

use keyrum_runtime::lock;
use keyrum_types::SealedMaterial;

/// The number of slots in each cache. An entry takes about 200 bytes, including the sealed form.
const SLOT_COUNT: usize = 1024;

/// A direct-mapped cache of unsealed secrets of one kind.
///
/// Each secret has exactly one possible slot, which bounds both memory and work. Two secrets that map to the same slot
/// evict each other. An evicted secret is zeroed by its own type once nothing uses it.
pub(crate) struct SecretCache<T>(OnceLock<Box<[Slot<T>]>>);

type Slot<T> = Mutex<Option<(SealedMaterial, Arc<T>)>>;

impl<T> Default for SecretCache<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T> SecretCache<T> {
    /// Returns the cached secret for `sealed` if `is_match` accepts it. Otherwise calls `unseal` and caches the result.
    ///
    /// `is_match` must check that the secret belongs to the name that `unseal` would verify, because the same sealed
    /// bytes are not valid under another name.
    pub(crate) fn get<E>(
        &self,
        sealed: &SealedMaterial,
        is_match: impl FnOnce(&T) -> bool,
        unseal: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        let slots = self.0.get_or_init(|| (0..SLOT_COUNT).map(|_| Mutex::default()).collect());
        let slot = &slots[slot_index(sealed)];
        // A poisoned lock is harmless, because a slot is updated in one assignment.
        let lock = || lock(slot);
        if let Some((cached_sealed, secret)) = &*lock()
            && cached_sealed == sealed
            && is_match(secret)
        {
            return Ok(secret.clone());
        }
        let secret = Arc::new(unseal()?);
        *lock() = Some((sealed.clone(), secret.clone()));
        Ok(secret)
    }
}

/// Chooses a slot by the last sealed bytes, which are an authentication tag and so effectively random.
fn slot_index(sealed: &SealedMaterial) -> usize {
    let tail = sealed.0.last_chunk::<8>();
    tail.map_or(0, |tail| u64::from_be_bytes(*tail) as usize % SLOT_COUNT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(number: usize) -> SealedMaterial {
        SealedMaterial(number.to_be_bytes().into())
    }

    /// Catches a secret that is returned for other sealed bytes or another name, a secret that is unsealed on every
    /// lookup, and a cache that grows without bound.
    #[test]
    fn secrets_belong_to_their_sealed_bytes_and_names() {
        let cache = SecretCache::<(usize, char)>::default();
        let is_miss = |number: usize, name: char| {
            let mut was_unsealed = false;
            let found = cache.get(
                &sealed(number),
                |(_, cached_name)| *cached_name == name,
                || {
                    was_unsealed = true;
                    Ok::<_, ()>((number, name))
                },
            );
            assert_eq!(*found.unwrap(), (number, name));
            was_unsealed
        };
        for number in 0..3 * SLOT_COUNT {
            assert!(is_miss(number, 'a'), "{number}");
            assert!(!is_miss(number, 'a'), "{number}");
            assert!(is_miss(number, 'b'), "{number}");
        }
        let slots = cache.0.get().unwrap();
        assert_eq!(slots.len(), SLOT_COUNT);
        let failed = cache.get(&sealed(usize::MAX), |_| true, || Err("damaged"));
        assert_eq!(failed, Err("damaged"));
    }

    /// Catches a secret that stays in memory after it is evicted.
    #[test]
    fn evicted_secrets_are_dropped() {
        let cache = SecretCache::<usize>::default();
        let cache_and_downgrade = |number: usize| {
            let found = cache.get(&sealed(number), |_| true, || Ok::<_, ()>(number));
            Arc::downgrade(&found.unwrap())
        };
        let first = cache_and_downgrade(0);
        let same_slot = (1..).find(|other| slot_index(&sealed(*other)) == slot_index(&sealed(0)));
        assert!(first.upgrade().is_some());
        cache_and_downgrade(same_slot.unwrap());
        assert!(first.upgrade().is_none());
    }
}
