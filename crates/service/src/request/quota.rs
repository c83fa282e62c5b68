//! Enforces request quotas, which limit each account's requests per second.
//!
//! A request is counted in one of its account's *buckets*, on the node that receives it. Cryptographic operations share
//! one bucket per key type, and every other operation has its own. The counters cover one second of the system clock
//! plus the advances of a test clock, and nothing carries over to the next second.
//!
//! An operation with its own bucket is counted before any other check. A cryptographic operation is counted only after
//! the key lookup and all checks, because its bucket depends on the key.
//!
//! The counters are not replicated, because replication would cost more than most requests. Trade-off: each node allows
//! the full rate, so clients that call several nodes directly can exceed the quota.
//!
//! Resource quotas are enforced by `keyrum-state` instead, and always apply. They limit keys, aliases per key, grants
//! per key, tags, policy size, on-demand rotations and pending imports.
//!
//! Source: AWS KMS Developer Guide, "Request quotas".

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use keyrum_consensus::Group;
use keyrum_runtime::lock;
use keyrum_state::{Event, FamilyChange, Key, KeyStoreRef};
use keyrum_types::{AccountId, DataKeyPairSpec, KeyFamily, Operation, Rate, Region, UnixMillis};

use crate::{RequestContext, ServiceError, Settings};

/// The maximum number of accounts, and also of custom key stores, that have counters. At this limit, those without
/// requests in the current second are dropped.
const ACCOUNTS_MAX: usize = 10_000;

/// The number of low bits of a counter that hold the request count. The high bits hold the second.
const COUNT_BITS: u32 = 24;

/// The Regions with the highest rate for symmetric keys, and that rate per second.
const LARGE_REGIONS: (&[&str], u32) = (&["us-east-1", "us-west-2", "eu-west-1"], 100_000);
/// The Regions with a medium rate for symmetric keys, and that rate per second.
const MEDIUM_REGIONS: (&[&str], u32) =
    (&["us-east-2", "ap-southeast-1", "ap-southeast-2", "ap-northeast-1", "eu-central-1", "eu-west-2"], 20_000);
/// The rate per second for symmetric keys in all other Regions.
const SMALL_REGION_RATE: u32 = 10_000;

/// The rate per second for the keys of one custom key store. These requests also count against the account's quota.
const KEY_STORE_RATE: u32 = 1800;

/// The buckets that cryptographic operations share, by key type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SharedBucket {
    /// SYMMETRIC_DEFAULT and HMAC keys, and GenerateRandom.
    Symmetric,
    Rsa,
    /// Elliptic curve keys, including SM2.
    Ecc,
    MlDsa,
    MlKem,
}

/// The rate per second of each shared bucket except the symmetric one, whose rate depends on the Region.
///
/// Deviation: AWS does not publish the rate for ML-KEM. Keyrum uses the rate of the other asymmetric keys.
const ASYMMETRIC_RATE: u32 = 1000;

/// The index of the first bucket for data key pairs. The shared buckets come first, then one bucket per data key pair
/// spec, and then one per operation, which a cryptographic operation does not use.
const FIRST_PAIR_BUCKET: usize = 5;
const FIRST_OPERATION_BUCKET: usize = FIRST_PAIR_BUCKET + DataKeyPairSpec::ALL.len();
const BUCKETS: usize = FIRST_OPERATION_BUCKET + Operation::ALL.len();

/// The index of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bucket(usize);

impl Bucket {
    fn for_operation(operation: Operation) -> Option<Self> {
        (!operation.is_cryptographic()).then_some(Self(FIRST_OPERATION_BUCKET + operation as usize))
    }

    fn for_data_key_pair(spec: DataKeyPairSpec) -> Option<Self> {
        let index = DataKeyPairSpec::ALL.iter().position(|candidate| *candidate == spec);
        index.map(|index| Self(FIRST_PAIR_BUCKET + index))
    }

    /// Returns the shared bucket for using a key of this family.
    fn for_key_family(family: KeyFamily) -> Self {
        let shared = match family {
            KeyFamily::Symmetric | KeyFamily::Hmac => SharedBucket::Symmetric,
            KeyFamily::Rsa => SharedBucket::Rsa,
            KeyFamily::MlDsa => SharedBucket::MlDsa,
            KeyFamily::MlKem => SharedBucket::MlKem,
            KeyFamily::Ecc | KeyFamily::Sm2 => SharedBucket::Ecc,
        };
        Self(shared as usize)
    }
}

/// Returns the rate per second for generating data key pairs of a spec.
///
/// Deviation: AWS does not publish the rates for ML-KEM and ML-DSA. Keyrum uses the rate of elliptic curves.
fn pair_rate(spec: DataKeyPairSpec) -> u32 {
    match spec.name() {
        "RSA_2048" => 20,
        "RSA_3072" => 4,
        "RSA_4096" => 1,
        "SM2" => 25,
        _ => 100,
    }
}

type Counters = [AtomicU64; BUCKETS];

/// One node's request quotas and counters. A node without this value enforces no request quotas.
pub struct RequestQuotas {
    /// The allowed requests per second, by bucket.
    rates: [u32; BUCKETS],
    accounts: RwLock<HashMap<AccountId, Arc<Counters>>>,
    /// The counter of each custom key store.
    stores: Mutex<HashMap<KeyStoreRef, u64>>,
    store_rate: u64,
}

impl RequestQuotas {
    /// Creates the quotas that AWS KMS has in a Region. Each rate is multiplied by `factor` and rounded down, but is at
    /// least 1.
    pub fn new(region: &Region, factor: f64) -> Self {
        let symmetric = [LARGE_REGIONS, MEDIUM_REGIONS]
            .into_iter()
            .find(|(names, _)| names.iter().any(|name| *name == region.as_str()))
            .map_or(SMALL_REGION_RATE, |(_, rate)| rate);

        let mut rates = [ASYMMETRIC_RATE; BUCKETS];
        rates[SharedBucket::Symmetric as usize] = symmetric;
        for (index, spec) in DataKeyPairSpec::ALL.iter().enumerate() {
            rates[FIRST_PAIR_BUCKET + index] = pair_rate(*spec);
        }
        for (index, operation) in Operation::ALL.iter().enumerate() {
            if let Rate::PerSecond(rate) = operation.descriptor().rate {
                rates[FIRST_OPERATION_BUCKET + index] = rate;
            }
        }

        // The casts saturate, and the upper bound keeps every rate well below a counter's capacity.
        let scale = |rate: u32| ((f64::from(rate) * factor) as u32).clamp(1, 1 << (COUNT_BITS - 1));
        Self {
            rates: rates.map(scale),
            accounts: RwLock::default(),
            stores: Mutex::default(),
            store_rate: scale(KEY_STORE_RATE).into(),
        }
    }

    /// Counts one request, or fails if the bucket is exhausted for this second.
    fn consume(&self, account: AccountId, bucket: Bucket, now: UnixMillis) -> Result<(), ServiceError> {
        let rate = u64::from(self.rates[bucket.0]);
        let counter = &self.counters(account, now)[bucket.0];
        let count = counter.try_update(Ordering::Relaxed, Ordering::Relaxed, |counter| {
            let count = count_in(counter, now);
            (count < rate).then(|| pack_counter(now, count + 1))
        });
        count.map(drop).map_err(|_| ServiceError::Throttled)
    }

    /// Counts one use of a custom key store's keys, or fails if its quota is exhausted for this second.
    fn consume_for_store(&self, store: KeyStoreRef, now: UnixMillis) -> Result<(), ServiceError> {
        let mut stores = lock(&self.stores);
        // Drop the stores without requests in this second, such as deleted ones.
        if stores.len() >= ACCOUNTS_MAX {
            stores.retain(|_, counter| count_in(*counter, now) > 0);
        }
        let counter = stores.entry(store).or_default();
        let count = count_in(*counter, now);
        if count >= self.store_rate {
            return Err(ServiceError::Throttled);
        }
        *counter = pack_counter(now, count + 1);
        Ok(())
    }

    /// Counts requests that have already been executed, without enforcing the limit.
    fn add_requests(&self, account: AccountId, bucket: Bucket, now: UnixMillis, requests: u64) {
        let counter = &self.counters(account, now)[bucket.0];
        let count_max = (1 << COUNT_BITS) - 1;
        let add = |counter| Some(pack_counter(now, (count_in(counter, now) + requests).min(count_max)));
        let _ = counter.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    /// Returns an account's counters, and creates them if needed. At `ACCOUNTS_MAX` accounts, it first drops the idle
    /// ones.
    fn counters(&self, account: AccountId, now: UnixMillis) -> Arc<Counters> {
        // A poisoned lock is harmless, because the map is never left half updated.
        let accounts = self.accounts.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(counters) = accounts.get(&account) {
            return counters.clone();
        }
        drop(accounts);
        let mut accounts = self.accounts.write().unwrap_or_else(PoisonError::into_inner);
        if accounts.len() >= ACCOUNTS_MAX {
            accounts.retain(|_, counters| {
                let mut counters = counters.iter();
                counters.any(|counter| count_in(counter.load(Ordering::Relaxed), now) > 0)
            });
        }
        if accounts.len() >= ACCOUNTS_MAX {
            // This many accounts within one second must be made up, so reset all counters to keep memory bounded.
            accounts.clear();
        }
        let new = || Arc::new([const { AtomicU64::new(0) }; BUCKETS]);
        accounts.entry(account).or_insert_with(new).clone()
    }
}

/// Returns the number of requests that a counter holds for the second of `now`.
fn count_in(counter: u64, now: UnixMillis) -> u64 {
    if counter >> COUNT_BITS == second(now) { counter & ((1 << COUNT_BITS) - 1) } else { 0 }
}

fn pack_counter(now: UnixMillis, count: u64) -> u64 {
    second(now) << COUNT_BITS | count
}

/// Returns the current second, truncated to the bits that a counter has for it, which last for over 30,000 years.
fn second(now: UnixMillis) -> u64 {
    (now.0 / 1000) & (u64::MAX >> COUNT_BITS)
}

/// Counts a node's requests against their quotas, if it has any.
pub struct Quotas {
    group: Group,
    request_quotas: Option<Arc<RequestQuotas>>,
}

impl Quotas {
    pub(crate) fn new(group: &Group, settings: &Settings) -> Arc<Self> {
        Arc::new(Self { group: group.clone(), request_quotas: settings.request_quotas.clone() })
    }

    /// Counts a request against its operation's own quota, if it has one.
    ///
    /// A cryptographic operation is counted later, once its key is known, so it does not count if it is rejected before
    /// then.
    ///
    /// Deviation: it is not known whether AWS KMS counts rejected requests. Keyrum counts those of non-cryptographic
    /// operations.
    pub fn charge_operation(&self, ctx: &RequestContext, operation: Operation) -> Result<(), ServiceError> {
        if ctx.retry.as_ref().is_some_and(|retry| retry.has_run()) {
            return Ok(());
        }
        self.charge_bucket(ctx, || Bucket::for_operation(operation))
    }

    /// Counts a use of a key. A request with the API's `DryRun` parameter counts too. Only Keyrum's own evaluation
    /// without execution (`ctx.dry_run`) is exempt.
    pub(crate) fn charge_key_use(&self, ctx: &RequestContext, key: &Key) -> Result<(), ServiceError> {
        self.charge_bucket(ctx, || Some(Bucket::for_key_family(key.spec.family())))
    }

    /// Counts a ReEncrypt as one use of each key.
    ///
    /// Deviation: if both keys share a bucket, Keyrum counts one use, where AWS KMS may count two.
    pub(crate) fn charge_re_encrypt(&self, ctx: &RequestContext, from: &Key, to: &Key) -> Result<(), ServiceError> {
        self.charge_key_use(ctx, from)?;
        if Bucket::for_key_family(from.spec.family()) == Bucket::for_key_family(to.spec.family()) {
            Ok(())
        } else {
            self.charge_key_use(ctx, to)
        }
    }

    /// Counts a use of a custom key store's keys.
    pub(crate) fn charge_key_store(&self, store: KeyStoreRef) -> Result<(), ServiceError> {
        match &self.request_quotas {
            Some(quotas) => quotas.consume_for_store(store, self.group.shifted_now()),
            None => Ok(()),
        }
    }

    /// Counts the generation of a data key pair.
    pub(crate) fn charge_data_key_pair(&self, ctx: &RequestContext, spec: DataKeyPairSpec) -> Result<(), ServiceError> {
        self.charge_bucket(ctx, || Bucket::for_data_key_pair(spec))
    }

    /// Counts a GenerateRandom request.
    pub(crate) fn charge_random(&self, ctx: &RequestContext) -> Result<(), ServiceError> {
        self.charge_bucket(ctx, || Some(Bucket(SharedBucket::Symmetric as usize)))
    }

    fn charge_bucket(&self, ctx: &RequestContext, bucket: impl FnOnce() -> Option<Bucket>) -> Result<(), ServiceError> {
        let Some(quotas) = &self.request_quotas else { return Ok(()) };
        if ctx.dry_run {
            return Ok(());
        }
        let account = ctx.caller.account;
        let now = self.group.shifted_now();
        bucket().map_or(Ok(()), |bucket| quotas.consume(account, bucket, now))
    }

    /// Counts the requests of other Regions that also use this Region's quotas: two CreateKey for a new replica, and
    /// one UpdatePrimaryRegion for a move to this Region. They are already committed, so they are never throttled.
    pub(crate) fn charge_remote_requests(&self, events: &[Event]) {
        let Some(quotas) = &self.request_quotas else {
            return;
        };
        let now = self.group.shifted_now();
        for event in events {
            let (account, operation, requests) = match event {
                Event::KeyReplicated { key, .. } => (key.account, Operation::CreateKey, 2),
                Event::FamilyChanged { key, change: FamilyChange::MoveReserved { .. }, .. } => {
                    (key.account, Operation::UpdatePrimaryRegion, 1)
                }
                _ => continue,
            };
            if let Some(bucket) = Bucket::for_operation(operation) {
                quotas.add_requests(account, bucket, now, requests);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyStoreId;

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    fn account(number: u64) -> AccountId {
        format!("{number:012}").parse().unwrap()
    }

    /// Sends requests until one is throttled, and returns how many were allowed.
    fn exhaust(quotas: &RequestQuotas, account: AccountId, bucket: Bucket, now: UnixMillis) -> u32 {
        let results = std::iter::repeat_with(|| quotas.consume(account, bucket, now));
        u32::try_from(results.take_while(Result::is_ok).count()).unwrap()
    }

    /// Catches a rate that differs from its descriptor, and requests that are counted for another account, bucket or
    /// second.
    #[test]
    fn buckets_are_independent() {
        let quotas = RequestQuotas::new(&"us-east-2".parse().unwrap(), 1.0);
        for &operation in Operation::ALL {
            if let Rate::PerSecond(rate) = operation.descriptor().rate {
                let bucket = Bucket::for_operation(operation).unwrap();
                assert_eq!(exhaust(&quotas, account(1), bucket, NOW), rate, "{operation}");
            }
        }
        assert_eq!(Bucket::for_operation(Operation::Encrypt), None);

        // An exhausted bucket affects only its own account, and only until the next second.
        let bucket = Bucket::for_operation(Operation::CreateKey).unwrap();
        assert_eq!(exhaust(&quotas, account(1), bucket, NOW.plus_ms(999)), 0);
        assert_eq!(exhaust(&quotas, account(2), bucket, NOW), 5);
        assert_eq!(exhaust(&quotas, account(1), bucket, NOW.plus_ms(1000)), 5);
        // The same applies to custom key stores.
        let store = |number| KeyStoreRef { account: account(1), id: KeyStoreId::new([number; 9]) };
        let uses = |store, now| {
            let results = std::iter::repeat_with(|| quotas.consume_for_store(store, now));
            results.take_while(Result::is_ok).count()
        };
        assert_eq!([uses(store(1), NOW), uses(store(1), NOW)], [1800, 0]);
        assert_eq!(uses(store(2), NOW), 1800);
        assert_eq!(uses(store(1), NOW.plus_ms(1000)), 1800);
        // A new second also starts if the clock goes back.
        assert_eq!(exhaust(&quotas, account(1), bucket, NOW), 5);
        // HMAC keys get no requests, because they share the bucket that the symmetric keys have just exhausted.
        for (family, rate) in
            [(KeyFamily::Symmetric, 20_000), (KeyFamily::Hmac, 0), (KeyFamily::Rsa, 1000), (KeyFamily::MlDsa, 1000)]
        {
            assert_eq!(exhaust(&quotas, account(1), Bucket::for_key_family(family), NOW), rate, "{family:?}");
        }
        // Each data key pair spec has its own bucket.
        for (name, rate) in [("RSA_2048", 20), ("RSA_3072", 4), ("ECC_NIST_P256", 100), ("SM2", 25)] {
            let spec = DataKeyPairSpec::from_name(name).unwrap();
            let bucket = Bucket::for_data_key_pair(spec).unwrap();
            assert_eq!(exhaust(&quotas, account(1), bucket, NOW), rate, "{name}");
        }
        // The symmetric rate depends on the Region. The factor scales every rate, but not below 1.
        let symmetric = Bucket(SharedBucket::Symmetric as usize);
        let small = RequestQuotas::new(&"sa-east-1".parse().unwrap(), 0.001);
        assert_eq!(exhaust(&small, account(1), symmetric, NOW), 10);
        assert_eq!(exhaust(&small, account(1), bucket, NOW), 1);
        let large = RequestQuotas::new(&"eu-west-1".parse().unwrap(), 1.0);
        assert_eq!(exhaust(&large, account(1), symmetric, NOW), 100_000);
    }

    /// Catches other Regions' requests that are not counted, and memory that grows with made-up accounts.
    #[test]
    fn accounts_are_bounded() {
        let quotas = RequestQuotas::new(&"us-east-1".parse().unwrap(), 1.0);
        let bucket = Bucket::for_operation(Operation::CreateKey).unwrap();
        // CreateKey allows 5 requests per second, of which another Region has used 2.
        quotas.add_requests(account(0), bucket, NOW, 2);
        assert_eq!(exhaust(&quotas, account(0), bucket, NOW), 3);
        for number in 1..25_000 {
            quotas.consume(account(number), bucket, NOW).unwrap();
            assert!(quotas.accounts.read().unwrap().len() <= ACCOUNTS_MAX);
        }
        // A new account does not reset the counter of an account that is active in this second.
        let later = NOW.plus_ms(1000);
        quotas.consume(account(1), bucket, later).unwrap();
        quotas.consume(account(30_000), bucket, later).unwrap();
        assert_eq!(exhaust(&quotas, account(1), bucket, later), 4);
    }
}
