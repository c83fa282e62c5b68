//! Caches unsealed (decrypted) key material, because unsealing it costs more than encrypting with it.
//!
//! Asymmetric keys are cached in parsed form, because parsing an RSA key costs more than verifying a signature. The
//! cache holds at most 10,000 material versions and at most 64 MiB, which it estimates from a measured size for each
//! key spec.
//!
//! A key's entries are evicted, and their secrets zeroed, when the key is disabled, scheduled for deletion or deleted.
//! Callers always check the key state before they consult the cache.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use keyrum_crypto::{MaterialSecret, UsableKey};
use keyrum_state::KeyRef;
use keyrum_types::{KeyFamily, KeySpec, MaterialId};

/// The maximum number of cached material versions.
pub(crate) const MATERIALS_MAX: usize = 10_000;

/// The maximum size of the cache as estimated by [`UsableMaterial::bytes`]: 64 MiB. That fits 10,000 symmetric, HMAC or
/// elliptic curve keys, 1,500 to 2,500 RSA keys, or 500 ML-DSA keys.
pub(crate) const MATERIALS_BYTES_MAX: usize = 64 << 20;

/// The number of independently locked shards, so that requests for different keys rarely wait for each other.
const SHARDS: usize = 16;

/// The estimated memory use of a symmetric encryption key's cached secret.
const SECRET_BYTES: usize = 512;

type CacheKey = (KeyRef, MaterialId);

/// One version of a key's material, unsealed and ready for use.
pub(crate) enum UsableMaterial {
    /// The secret of a symmetric encryption key.
    Secret(MaterialSecret),
    /// The parsed key of any other spec.
    Key(UsableKey),
}

impl UsableMaterial {
    /// Returns the worst-case memory use in bytes. The numbers were measured as the growth of a process that caches a
    /// thousand keys, and rounded up.
    fn bytes(&self) -> usize {
        match self {
            Self::Secret(_) => SECRET_BYTES,
            Self::Key(key) => parsed_key_bytes(key.spec()),
        }
    }
}

/// The cache of unsealed key material.
///
/// It evicts by the clock algorithm: a hand cycles through the entries, and removes the first one that was not used
/// since the hand last passed it.
pub(crate) struct MaterialCache {
    shards: [RwLock<Shard>; SHARDS],
    shard_entries_max: usize,
    shard_bytes_max: usize,
}

#[derive(Default)]
struct Shard {
    entries: BTreeMap<CacheKey, Entry>,
    /// The estimated size of all entries.
    bytes: usize,
    /// The entry that the clock's hand passed last.
    hand: Option<CacheKey>,
}

struct Entry {
    material: Arc<UsableMaterial>,
    used: AtomicBool,
}

impl MaterialCache {
    /// Creates an empty cache for at most `max` versions and `bytes_max` bytes. Both limits are split evenly between
    /// the shards.
    pub(crate) fn new(max: usize, bytes_max: usize) -> Self {
        Self {
            shards: Default::default(),
            shard_entries_max: (max / SHARDS).max(1),
            shard_bytes_max: bytes_max / SHARDS,
        }
    }

    /// Returns the cached material. On a miss, calls `prepare` and caches the result.
    pub(crate) fn get<E>(
        &self,
        key: KeyRef,
        material: MaterialId,
        prepare: impl FnOnce() -> Result<UsableMaterial, E>,
    ) -> Result<Arc<UsableMaterial>, E> {
        let shard = self.shard(key);
        let cache_key = (key, material);
        if let Some(entry) = shard.read().unwrap_or_else(PoisonError::into_inner).entries.get(&cache_key) {
            entry.used.store(true, Ordering::Relaxed);
            return Ok(entry.material.clone());
        }

        let usable = Arc::new(prepare()?);
        let mut shard = shard.write().unwrap_or_else(PoisonError::into_inner);
        // Another request may have cached the same material in the meantime.
        shard.remove(&cache_key);

        let bytes = usable.bytes();
        while shard.entries.len() >= self.shard_entries_max
            || (shard.bytes + bytes > self.shard_bytes_max && !shard.entries.is_empty())
        {
            shard.advance_hand();
        }

        shard.bytes += bytes;
        let replaced =
            shard.entries.insert(cache_key, Entry { material: usable.clone(), used: AtomicBool::new(false) });
        assert!(replaced.is_none(), "the size of a replaced entry would still be counted");
        Ok(usable)
    }

    /// Evicts all material of a key.
    pub(crate) fn evict_key(&self, key: KeyRef) {
        let mut shard = self.shard(key).write().unwrap_or_else(PoisonError::into_inner);
        shard.retain(|other| other != key);
    }

    /// Evicts the material of every key for which `usable` returns false.
    pub(crate) fn retain_keys(&self, usable: impl Fn(KeyRef) -> bool) {
        for shard in &self.shards {
            let mut shard = shard.write().unwrap_or_else(PoisonError::into_inner);
            shard.retain(&usable);
        }
    }

    fn shard(&self, key: KeyRef) -> &RwLock<Shard> {
        // Key IDs are random, so the last byte distributes them evenly.
        let last = key.id.to_bytes()[16];
        &self.shards[usize::from(last) % SHARDS]
    }

    /// Returns the number of cached material versions.
    pub(crate) fn len(&self) -> usize {
        let entries = |shard: &RwLock<Shard>| shard.read().unwrap_or_else(PoisonError::into_inner).entries.len();
        self.shards.iter().map(entries).sum()
    }
}

impl Shard {
    fn retain(&mut self, should_keep: impl Fn(KeyRef) -> bool) {
        self.entries.retain(|(key, _), _| should_keep(*key));
        self.bytes = self.entries.values().map(|entry| entry.material.bytes()).sum();
    }

    fn remove(&mut self, cache_key: &CacheKey) {
        if let Some(entry) = self.entries.remove(cache_key) {
            self.bytes -= entry.material.bytes();
        }
    }

    /// Moves the hand to the next entry, and evicts that entry if it was not used since the last pass.
    fn advance_hand(&mut self) {
        let after_hand = self.hand.map_or(Bound::Unbounded, Bound::Excluded);
        let mut ahead = self.entries.range((after_hand, Bound::Unbounded));
        let next = ahead.next().or_else(|| self.entries.iter().next());
        let Some((&cache_key, entry)) = next else {
            return;
        };
        self.hand = Some(cache_key);
        if !entry.used.swap(false, Ordering::Relaxed) {
            self.remove(&cache_key);
        }
    }
}

/// Returns the memory use, in bytes, of a parsed key of this spec after it has been used. The ML-DSA size assumes that
/// callers use EXTERNAL_MU; otherwise the key needs a seventh of that.
fn parsed_key_bytes(spec: KeySpec) -> usize {
    let kib = match spec.family() {
        KeyFamily::Symmetric | KeyFamily::Hmac | KeyFamily::Sm2 => 2,
        KeyFamily::Ecc => 3,
        KeyFamily::Rsa => match spec.rsa_bits() {
            Some(2048) => 26,
            _ => 44,
        },
        KeyFamily::MlKem => 8,
        KeyFamily::MlDsa => 128,
    };
    kib << 10
}

#[cfg(test)]
mod tests {

    use keyrum_types::KeyId;
    use zeroize::Zeroizing;

    use super::*;

    /// Returns a distinct key for each number. Numbers that differ by a multiple of [`SHARDS`] share a shard.
    fn key(number: u16) -> KeyRef {
        let mut id = [0; 16];
        id[..2].copy_from_slice(&number.to_be_bytes());
        id[15] = (number % 256) as u8;
        KeyRef { account: "000000000000".parse().unwrap(), id: KeyId::multi_region(id) }
    }

    /// Looks up test key `number`, caching it if it is absent, and returns whether that was a cache miss.
    fn is_miss(cache: &MaterialCache, number: u16) -> bool {
        let mut unsealed = false;
        let secret = || {
            unsealed = true;
            let secret = MaterialSecret::from_bytes(Zeroizing::new([1; 32]));
            Ok::<_, !>(UsableMaterial::Secret(secret))
        };
        let Ok(_) = cache.get(key(number), MaterialId([0; 32]), secret);
        unsealed
    }

    /// Catches a cache that unseals every time, or grows without bound.
    #[test]
    fn the_number_of_entries_is_bounded() {
        let cache = MaterialCache::new(64, MATERIALS_BYTES_MAX);
        assert!(is_miss(&cache, 1));
        assert!(!is_miss(&cache, 1));
        for number in 0..2000 {
            is_miss(&cache, number);
        }
        assert!(cache.len() <= 64, "{}", cache.len());
    }

    /// Catches a cache that limits only the number of versions, and a byte count that drifts as keys are added and
    /// evicted.
    #[test]
    fn the_size_in_bytes_is_bounded() {
        let cache = MaterialCache::new(10_000, SHARDS * 3 * SECRET_BYTES);
        for number in 0..500 {
            is_miss(&cache, number);
            // In the second half, only insertions evict entries, so that path must keep the count right on its own.
            if number < 250 && number % 3 == 0 {
                cache.evict_key(key(number));
            }
            if number < 250 && number % 100 == 0 {
                cache.retain_keys(|cached| cached != key(number.saturating_sub(1)));
            }
        }
        for shard in &cache.shards {
            let shard = shard.read().unwrap();
            assert_eq!(shard.bytes, shard.entries.len() * SECRET_BYTES);
            assert!((1..=3).contains(&shard.entries.len()));
        }
        // An entry that is larger than its shard's limit can still be used.
        let one_byte_per_shard = SHARDS;
        let small = MaterialCache::new(64, one_byte_per_shard);
        assert!(is_miss(&small, 1) && is_miss(&small, 1 + SHARDS as u16));
        assert_eq!(small.len(), 1);
    }

    /// Catches an eviction that removes a used entry before an unused one.
    #[test]
    fn used_entries_are_evicted_last() {
        let cache = MaterialCache::new(SHARDS * 4, MATERIALS_BYTES_MAX);
        for round in 1..100 {
            is_miss(&cache, 0);
            assert!(!is_miss(&cache, 0), "round {round}");
            // Insert other keys of the same shard.
            is_miss(&cache, round * SHARDS as u16);
        }
    }

    /// Catches material that stays cached after its key is evicted.
    #[test]
    fn keys_can_be_evicted() {
        let cache = MaterialCache::new(64, MATERIALS_BYTES_MAX);
        is_miss(&cache, 1);
        is_miss(&cache, 2);
        is_miss(&cache, 3);
        cache.evict_key(key(1));
        assert!(is_miss(&cache, 1));
        assert!(!is_miss(&cache, 2));
        cache.retain_keys(|cached| cached == key(3));
        assert_eq!(cache.len(), 1);
        assert!(!is_miss(&cache, 3));
    }
}
