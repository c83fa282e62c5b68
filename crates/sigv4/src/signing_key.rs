//! Derives and caches SigV4 signing keys. A signing key is specific to a secret access key, a day, a Region and a
//! service.

use std::sync::{Mutex, OnceLock};

use keyrum_runtime::lock;
use ring::hmac;
use zeroize::Zeroizing;

/// The number of slots in the cache, which must be a power of two. Each cached key takes about 300 bytes.
const CACHE_SLOTS: usize = 1024;

/// The key that signs and verifies the requests of one access key, for one day, Region and service.
pub type SigningKey = Zeroizing<[u8; 32]>;

/// A direct-mapped cache of signing keys. Each key hashes to exactly one slot, so memory use and lookup time are
/// bounded. Keys that share a slot evict each other, and are derived again when needed.
#[derive(Default)]
pub struct SigningKeyCache(OnceLock<Box<[Mutex<Option<CachedKey>>]>>);

struct CachedKey {
    access_key: Box<str>,
    scope: Box<str>,
    /// Compared on lookup, so that a cached key is not used after the access key's secret has changed.
    secret: Zeroizing<Vec<u8>>,
    key: SigningKey,
}

impl SigningKeyCache {
    /// Returns an access key's signing key for a scope (`DATE/REGION/SERVICE/aws4_request`), and derives it if it is
    /// not cached.
    pub fn get_or_derive(&self, access_key: &str, scope: &str, secret: &[u8]) -> SigningKey {
        let slots = self.0.get_or_init(|| (0..CACHE_SLOTS).map(|_| Mutex::default()).collect());
        let slot = &slots[slot_index(access_key, scope)];
        // A poisoned lock is safe to use, because a slot is replaced in a single assignment.
        let mut slot = lock(slot);
        if let Some(cached) = &*slot
            && *cached.access_key == *access_key
            && *cached.scope == *scope
            && *cached.secret == secret
        {
            return cached.key.clone();
        }
        let key = derive_signing_key(secret, scope);
        *slot = Some(CachedKey {
            access_key: access_key.into(),
            scope: scope.into(),
            secret: Zeroizing::new(secret.to_vec()),
            key: key.clone(),
        });
        key
    }
}

/// Derives the signing key of a secret access key for a scope. Source: AWS IAM User Guide, "Create a signed AWS API
/// request", step 3.
pub fn derive_signing_key(secret: &[u8], scope: &str) -> SigningKey {
    let mut prefixed_secret = Zeroizing::new(Vec::with_capacity(4 + secret.len()));
    prefixed_secret.extend_from_slice(b"AWS4");
    prefixed_secret.extend_from_slice(secret);
    // This value is a placeholder that the first iteration replaces. Each part of the scope is then signed with the
    // previous result.
    let mut key = hmac_sha256(&prefixed_secret, b"");
    for (number, element) in scope.split('/').enumerate() {
        key = if number == 0 {
            hmac_sha256(&prefixed_secret, element.as_bytes())
        } else {
            hmac_sha256(&*key, element.as_bytes())
        };
    }
    key
}

fn hmac_sha256(key: &[u8], text: &[u8]) -> SigningKey {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
    let mut out = Zeroizing::new([0; 32]);
    out.copy_from_slice(tag.as_ref());
    out
}

/// Returns the cache slot of a key. The hash rotates and multiplies eight bytes at a time, and the slot comes from the
/// upper bits, which are the best mixed. The hash need not resist attacks, because a collision only causes a key to be
/// derived again.
fn slot_index(access_key: &str, scope: &str) -> usize {
    let mut hash = 0_u64;
    for text in [access_key, scope] {
        for chunk in text.as_bytes().chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            let mixed = hash.rotate_left(5) ^ u64::from_le_bytes(word);
            hash = mixed.wrapping_mul(0x517c_c1b7_2722_0a95);
        }
    }
    (hash >> (u64::BITS - CACHE_SLOTS.ilog2())) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a cache that returns the signing key of another secret, scope or access key.
    #[test]
    fn cached_keys_equal_derived_keys() {
        let keys = SigningKeyCache::default();
        let scope = |day: usize| format!("201508{:02}/us-east-1/iam/aws4_request", day % 30 + 1);
        for round in 0..2 {
            for number in 0..3 * CACHE_SLOTS {
                let (name, secret) = (format!("AK{}", number / 2), format!("s{}", number % 7));
                let cached = keys.get_or_derive(&name, &scope(number), secret.as_bytes());
                let derived = derive_signing_key(secret.as_bytes(), &scope(number));
                assert_eq!(*cached, *derived, "{round} {number}");
            }
        }
    }

    /// Catches a hash that maps most keys to a few slots.
    #[test]
    fn keys_spread_over_the_slots() {
        let slot = |number: usize| {
            let name = format!("AKIA{number:016}");
            slot_index(&name, "20150830/us-east-1/kms/aws4_request")
        };
        let slots: std::collections::BTreeSet<_> = (0..CACHE_SLOTS).map(slot).collect();
        // A uniformly random hash would fill 63% of the slots.
        assert!(slots.len() > CACHE_SLOTS / 2, "{}", slots.len());
        assert!(slots.last() < Some(&CACHE_SLOTS));
        let days = (1..=31).map(|day| {
            let scope = format!("201508{day:02}/us-east-1/kms/aws4_request");
            slot_index("AKIDEXAMPLE", &scope)
        });
        assert!(days.collect::<std::collections::BTreeSet<_>>().len() > 20);
    }

    /// Catches a derivation that differs from AWS's. Source: AWS General Reference, "Examples of how to derive a
    /// signing key".
    #[test]
    fn keys_are_derived_as_published() {
        let secret = b"wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
        let key = derive_signing_key(secret, "20150830/us-east-1/iam/aws4_request");
        assert_eq!(
            String::from_utf8(crate::hex(&key).to_vec()).unwrap(),
            "c4afb1cc5771d871763a393e44b703571b55cc28424d1a5e86da6ed3c154a4b9"
        );
    }
}
