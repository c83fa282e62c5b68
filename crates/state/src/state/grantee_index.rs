//! Indexes each key's grants by grantee and encryption context, so that authorization checks only the grants that could
//! allow a request.
//!
//! A grantee can have thousands of grants on one key that differ only in their encryption context constraints, for
//! example one for each of its customers. A constraint is therefore reduced to hashes of its key-value pairs, and any
//! request that meets the constraint has these hashes too. Each grant is stored in the bucket of one of its hashes,
//! together with the list of all hashes that it requires.
//!
//! The index only narrows the search. Different constraints can have the same hash, so the caller must still check the
//! constraints of every candidate.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_types::GrantId;
use rpds::RedBlackTreeMapSync as Map;

use crate::{Grant, GrantConstraints, GrantPrincipal, KeyRef};

/// A grantee with at most this many grants has all of them checked, which is faster than hashing the request's context.
const LINEAR_SCAN_MAX: usize = 4;

/// The bucket of the grants that have no encryption context constraint.
const UNCONSTRAINED: u64 = 0;

/// All grants, in nested maps. The outer map is by KMS key and by whether the grantee is an AWS service, and the inner
/// one by the grantee's name.
#[derive(Clone)]
pub(crate) struct GranteeIndex(Map<(KeyRef, bool), Map<String, GranteeGrants>>);

/// One grantee's grants on a key.
#[derive(Clone)]
pub(crate) struct GranteeGrants {
    /// The number of grants, which is never 0.
    count: usize,
    /// The grants, by one of the hashes that each requires. No bucket is empty.
    buckets: Map<u64, Map<GrantId, IndexedGrant>>,
}

struct IndexedGrant {
    /// The hashes that a request must have in order to meet the grant's constraints, in no particular order.
    required_hashes: Box<[u64]>,
    grant: Arc<Grant>,
}

impl GranteeIndex {
    pub(crate) fn new() -> Self {
        Self(Map::new_sync())
    }

    /// Returns the key and the ID of every grant in the index, in order.
    pub(super) fn indexed(&self) -> Vec<(KeyRef, GrantId)> {
        let buckets = self.0.values().flat_map(|grantees| grantees.values()).flat_map(|grants| grants.buckets.values());
        let mut indexed: Vec<_> =
            buckets.flat_map(|bucket| bucket.values()).map(|entry| (entry.grant.key, entry.grant.id)).collect();
        indexed.sort_unstable();
        indexed
    }

    pub(crate) fn put(&mut self, grant: &Arc<Grant>) {
        let (key_and_type, name) = index_position(grant);
        let (hash, required_hashes) = constraint_hashes(&grant.terms.constraints);
        // The maps are persistent, so each level is cloned cheaply, modified, and stored back.
        let mut grantees = self.0.get(&key_and_type).cloned().unwrap_or_else(Map::new_sync);
        let mut grants_of_grantee =
            grantees.get(name).cloned().unwrap_or_else(|| GranteeGrants { count: 0, buckets: Map::new_sync() });
        let mut bucket = grants_of_grantee.buckets.get(&hash).cloned().unwrap_or_else(Map::new_sync);
        let before = bucket.size();
        let grant = Arc::clone(grant);
        bucket.insert_mut(grant.id, IndexedGrant { required_hashes, grant });
        grants_of_grantee.count += bucket.size() - before;
        grants_of_grantee.buckets.insert_mut(hash, bucket);
        grantees.insert_mut(name.to_owned(), grants_of_grantee);
        self.0.insert_mut(key_and_type, grantees);
    }

    pub(crate) fn remove(&mut self, grant: &Grant) {
        let (key_and_type, name) = index_position(grant);
        let (hash, _) = constraint_hashes(&grant.terms.constraints);
        let Some(grantees) = self.0.get(&key_and_type) else {
            return;
        };
        let Some(mut grants_of_grantee) = grantees.get(name).cloned() else {
            return;
        };
        let Some(mut bucket) = grants_of_grantee.buckets.get(&hash).cloned() else {
            return;
        };

        grants_of_grantee.count -= usize::from(bucket.remove_mut(&grant.id));
        if bucket.is_empty() {
            _ = grants_of_grantee.buckets.remove_mut(&hash)
        } else {
            grants_of_grantee.buckets.insert_mut(hash, bucket)
        }

        let grantees = match grants_of_grantee.count {
            0 => grantees.remove(name),
            _ => grantees.insert(name.to_owned(), grants_of_grantee),
        };
        if grantees.is_empty() {
            _ = self.0.remove_mut(&key_and_type)
        } else {
            self.0.insert_mut(key_and_type, grantees)
        }
    }

    /// Returns a key's grants by grantee: those for AWS services if `for_services` is set, and otherwise those for IAM
    /// principals.
    pub(crate) fn for_key(&self, key: KeyRef, for_services: bool) -> Option<&Map<String, GranteeGrants>> {
        self.0.get(&(key, for_services))
    }
}

/// Returns a grant's position in the two outer maps of the index.
fn index_position(grant: &Grant) -> ((KeyRef, bool), &str) {
    match &grant.terms.grantee {
        GrantPrincipal::Aws(name) => ((grant.key, false), name),
        GrantPrincipal::Service(name) => ((grant.key, true), name),
    }
}

impl GranteeGrants {
    /// Returns the grants whose constraints a request with this encryption context could meet. If `context` is `None`,
    /// the operation ignores encryption context constraints, and all grants are returned.
    pub(crate) fn candidates<'s>(
        &'s self,
        context: Option<&BTreeMap<String, String>>,
    ) -> impl Iterator<Item = &'s Arc<Grant>> + use<'s> {
        // The request's hashes, or `None` if every grant is a candidate.
        let hashes = if self.count > LINEAR_SCAN_MAX { context.map(request_hashes) } else { None };
        // Either look up the bucket of each hash, or scan all buckets. Scanning is faster if the request has at least
        // as many hashes as there are buckets.
        let lookup_hashes = hashes.as_ref().filter(|hashes| hashes.len() < self.buckets.size());
        let all_buckets = lookup_hashes.is_none().then(|| self.buckets.values());
        let selected_buckets: Vec<_> =
            lookup_hashes.into_iter().flatten().filter_map(|hash| self.buckets.get(hash)).collect();
        let indexed = all_buckets.into_iter().flatten().chain(selected_buckets).flat_map(Map::values);
        // Of the grants in those buckets, keep the ones whose required hashes the request has.
        let may_be_met = move |indexed: &&IndexedGrant| match &hashes {
            None => true,
            Some(hashes) => {
                let mut required_hashes = indexed.required_hashes.iter();
                required_hashes.all(|hash| hashes.binary_search(hash).is_ok())
            }
        };
        indexed.filter(may_be_met).map(|indexed| &indexed.grant)
    }
}

/// Returns the bucket of a grant with these constraints, and all hashes that it requires.
fn constraint_hashes(constraints: &GrantConstraints) -> (u64, Box<[u64]>) {
    if let Some(equals) = &constraints.context_equals {
        let hash = hash_context(equals);
        return (hash, [hash].into());
    }
    let pairs = constraints.context_subset.iter().flatten();
    let hashes = pairs.clone().map(|(key, value)| hash_pair(key, value));
    // The longest pair is likely to be the most selective: customer IDs are longer than stage names, for example.
    let longest = pairs.max_by_key(|(key, value)| (key.len() + value.len(), *key));
    let hash = longest.map_or(UNCONSTRAINED, |(key, value)| hash_pair(key, value));
    (hash, hashes.collect())
}

/// Returns the sorted hashes of a request with this encryption context.
fn request_hashes(context: &BTreeMap<String, String>) -> Vec<u64> {
    let pairs = context.iter().map(|(key, value)| hash_pair(key, value));
    let mut hashes: Vec<u64> = [UNCONSTRAINED, hash_context(context)].into_iter().chain(pairs).collect();
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

/// Returns the hash of a whole context. Pairs count once if their values are equal and their keys differ only in case.
fn hash_context(context: &BTreeMap<String, String>) -> u64 {
    let pairs = context.iter().map(|(key, value)| hash_pair(key, value));
    let mut pairs: Vec<u64> = pairs.collect();
    pairs.sort_unstable();
    pairs.dedup();
    fnv1a(pairs.into_iter().flat_map(u64::to_be_bytes))
}

/// Returns the hash of one pair. As in constraints, the key is case-insensitive and the value is case-sensitive.
fn hash_pair(key: &str, value: &str) -> u64 {
    let key = key.bytes().map(|byte| byte.to_ascii_lowercase());
    fnv1a(key.chain([0]).chain(value.bytes()))
}

/// Returns an FNV-1a hash that is never [`UNCONSTRAINED`]. Deliberate collisions only make authorization check more of
/// the same grantee's grants.
fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    let hash = bytes.fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME));
    hash.max(UNCONSTRAINED + 1)
}

#[cfg(test)]
mod tests {
    use keyrum_authz::constraints_met;
    use keyrum_types::{GrantOperation, KeyId, UnixMillis};

    use super::*;
    use crate::GrantTerms;

    type Pairs = BTreeMap<String, String>;

    /// Returns the grants of the IAM principal `ada`, who is the grantee of every test grant.
    fn grants_of_ada(index: &GranteeIndex, key: KeyRef) -> &GranteeGrants {
        let for_services = false;
        index.for_key(key, for_services).unwrap().get("ada").unwrap()
    }

    /// Returns a grant whose ID starts with the two bytes of `number`.
    fn grant(number: u16, constraints: GrantConstraints) -> Arc<Grant> {
        let account = "111122223333".parse().unwrap();
        let mut id = [0; 32];
        id[..2].copy_from_slice(&number.to_be_bytes());
        Arc::new(Grant {
            key: KeyRef { account, id: KeyId::single_region([1; 16]) },
            id: GrantId(id),
            issuer: account,
            created: UnixMillis(0),
            terms: GrantTerms {
                name: None,
                grantee: GrantPrincipal::Aws("ada".to_owned()),
                retiring: None,
                operations: vec![GrantOperation::Encrypt],
                constraints,
            },
        })
    }

    /// Returns a context of up to three pairs that is derived from `seed`. Its keys and values often differ only in
    /// case.
    fn context_from_seed(seed: usize) -> Pairs {
        const KEYS: [&str; 4] = ["a", "A", "Tenant", "tenant"];
        const VALUES: [&str; 3] = ["1", "b", "B"];
        let mut seed = seed;
        let mut draw = |bound: usize| {
            let drawn = seed % bound;
            seed /= bound;
            drawn
        };
        let count = draw(4);
        let pair = |_| (KEYS[draw(4)].to_owned(), VALUES[draw(3)].to_owned());
        (0..count).map(pair).collect()
    }

    /// Catches an index that omits a grant which would allow a request, that returns a removed grant, or that returns a
    /// thousand candidates where one matches.
    #[test]
    fn candidates_include_every_matching_grant() {
        let mut index = GranteeIndex::new();
        let mut grants = Vec::new();
        // Index 600 grants with every kind of constraint. The prime factors here and below spread the seeds over many
        // different contexts.
        for number in 0..600_usize {
            let varied_context = |offset: usize| Some(context_from_seed(number * 7919 + offset));
            let constraints = match number % 5 {
                0 => GrantConstraints::default(),
                1 | 2 => GrantConstraints { context_equals: varied_context(1), ..GrantConstraints::default() },
                3 => GrantConstraints { context_subset: varied_context(2), ..GrantConstraints::default() },
                _ => GrantConstraints {
                    context_equals: varied_context(3),
                    context_subset: varied_context(4),
                    source_arn: None,
                },
            };
            grants.push(grant(number as u16, constraints));
            index.put(&grants[number]);
        }
        let key = grants[0].key;
        // Compare the index with a check of every grant, and remove a third of the original grants after each round.
        while !grants.is_empty() {
            let grants_of_grantee = grants_of_ada(&index, key);
            for seed in 0..500 {
                let context = context_from_seed(seed * 104_729);
                let candidates: Vec<_> = grants_of_grantee.candidates(Some(&context)).map(|g| g.id).collect();
                for grant in &grants {
                    let constraints = &grant.terms.constraints.view();
                    let encrypt = GrantOperation::Encrypt;
                    if constraints_met(constraints, encrypt, &context, None) {
                        assert!(candidates.contains(&grant.id), "{context:?} {grant:?}");
                    }
                }
            }
            assert_eq!(grants_of_grantee.candidates(None).count(), grants.len());
            for _ in 0..200 {
                index.remove(&grants.pop().unwrap());
            }
        }
        assert!(index.for_key(key, false).is_none());

        // With one grant per tenant, the index must narrow a thousand grants down to the matching one.
        for number in 0..1000 {
            let tenant = ("tenant".to_owned(), number.to_string());
            let stage = ("stage".to_owned(), "p".to_owned());
            let both = Pairs::from([tenant, stage]);
            let constraints = match number % 2 {
                0 => GrantConstraints { context_equals: Some(both), ..GrantConstraints::default() },
                _ => GrantConstraints { context_subset: Some(both), ..GrantConstraints::default() },
            };
            index.put(&grant(number, constraints));
        }
        let grants_of_grantee = grants_of_ada(&index, key);
        for (tenant, stage, count) in [("10", "p", 1), ("11", "p", 1), ("none", "p", 0)] {
            let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
            let context = Pairs::from([pair("tenant", tenant), pair("stage", stage)]);
            assert_eq!(grants_of_grantee.candidates(Some(&context)).count(), count, "{tenant}");
        }

        // These grants all share one bucket, because their longest pair is the same.
        for number in 0..1000 {
            let tenant = ("tenant".to_owned(), number.to_string());
            let service = ("service".to_owned(), "long name of all".to_owned());
            let constraints = GrantConstraints {
                context_subset: Some(Pairs::from([tenant, service])),
                ..GrantConstraints::default()
            };
            index.put(&grant(1000 + number, constraints));
        }
        let grants_of_grantee = grants_of_ada(&index, key);
        let context = Pairs::from([
            ("Service".to_owned(), "long name of all".to_owned()),
            ("tenant".to_owned(), "17".to_owned()),
        ]);
        let found: Vec<_> = grants_of_grantee.candidates(Some(&context)).map(|g| g.id.0[..2].to_vec()).collect();
        assert_eq!(found, [1017_u16.to_be_bytes()]);
    }
}
