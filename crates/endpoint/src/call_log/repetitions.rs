//! Recognizes the successful repetition of a failed call, by a retry or in another Region.
//!
//! The listed members cannot show that: two rows of a table differ only in their ciphertexts. The log therefore keeps a
//! hash of each failed request, which it never lists. A request is hashed only if it fails, or while a failure is open.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::RangeInclusive;

use keyrum_server::ApiRequest;
use keyrum_server::protocol::json::{Members, Value};

/// A hash of what a request asks for. It ignores the Region, also in a key's ARN, and the grant tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    pub(super) fn of(request: &ApiRequest<'_>, members: &Members<'_>) -> Self {
        let operation = request.action.map_or("", |action| action.name());
        let access_key = request.claim().map_or("", |claim| claim.access_key());
        Self::of_values(operation, access_key, members)
    }

    fn of_values(operation: &str, access_key: &str, members: &Members<'_>) -> Self {
        let mut hasher = DefaultHasher::new();
        (operation, access_key, hash_members(members)).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// Hashes an object's members in any order, because the SDK for Go shuffles an encryption context.
fn hash_members(members: &Members<'_>) -> u64 {
    let hashes = members.iter().filter(|(name, _)| name != "GrantTokens").map(|(name, value)| {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        match value {
            Value::Text(key) if name.ends_with("KeyId") => key.rsplit([':', '/']).next().hash(&mut hasher),
            other => hash_value(other, &mut hasher),
        }
        hasher.finish()
    });
    hashes.fold(0, u64::wrapping_add)
}

fn hash_value(value: &Value<'_>, hasher: &mut DefaultHasher) {
    match value {
        Value::Null => {}
        Value::Bool(flag) => flag.hash(hasher),
        Value::Number(number) => number.as_integer().hash(hasher),
        Value::Text(text) => text.hash(hasher),
        Value::Blob(bytes) => bytes[..].hash(hasher),
        Value::List(items) => items.iter().for_each(|item| hash_value(item, hasher)),
        Value::Object(members) => hash_members(members).hash(hasher),
    }
}

/// The positions of the failed calls whose requests have not succeeded since.
#[derive(Default)]
pub(super) struct OpenFailures(BTreeSet<(Fingerprint, u64)>);

impl OpenFailures {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a call. From time to time, forgets the calls that are no longer among the log's `retained` positions.
    pub(super) fn add(&mut self, fingerprint: Fingerprint, position: u64, retained: RangeInclusive<u64>) {
        self.0.insert((fingerprint, position));
        if self.0.len() as u64 > 2 * (retained.end() + 1 - retained.start()) {
            self.0.retain(|(_, position)| retained.contains(position));
        }
    }

    /// Removes and returns the calls that the successful call at `position` has repeated. A fault may have opened that one too.
    pub(super) fn take_before(&mut self, fingerprint: Fingerprint, position: u64) -> Vec<u64> {
        let taken = self.0.extract_if((fingerprint, 0)..=(fingerprint, position), |_| true);
        taken.map(|(_, earlier)| earlier).filter(|earlier| *earlier != position).collect()
    }
}

#[cfg(test)]
mod tests {
    use keyrum_server::protocol::json::parse_object;

    use super::*;

    fn of(body: &str) -> Fingerprint {
        Fingerprint::of_values("Decrypt", "test", &parse_object(body.as_bytes()).unwrap())
    }

    /// Catches a failover or a shuffled context that counts as another request, and another row that counts as a retry.
    #[test]
    fn only_the_same_request_has_the_same_fingerprint() {
        let first = r#"{"KeyId":"arn:aws:kms:us-east-1:1:key/mrk-1","CiphertextBlob":"YQ==","EncryptionContext":{"a":"1","b":"2"}}"#;
        let again =
            r#"{"KeyId":"mrk-1","CiphertextBlob":"YQ==","EncryptionContext":{"b":"2","a":"1"},"GrantTokens":["t"]}"#;
        assert_eq!(of(first), of(again));
        for (from, to) in [("YQ==", "Yg=="), ("mrk-1", "mrk-2"), (r#""2""#, r#""3""#)] {
            assert_ne!(of(first), of(&first.replace(from, to)), "{to}");
        }
    }

    /// Catches a call that repeats itself or a later one, and failures that outlive the log's calls.
    #[test]
    fn a_success_closes_only_earlier_failures() {
        let mut open = OpenFailures::default();
        (1..=4).for_each(|position| open.add(of("{}"), position, 1..=position));
        assert_eq!(open.take_before(of("{}"), 3), [1, 2]);

        (5..1000).for_each(|position| open.add(of("{}"), position, position - 4..=position));
        assert!(open.0.len() <= 10);
    }
}
