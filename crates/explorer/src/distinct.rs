//! Groups the KMS calls of the user's program into *distinct calls*, and gives each of them an ID. The input is two
//! runs of the program without faults. Repetitions, as in a loop, are *occurrences* of one distinct call, and the
//! `plan` module chooses faults for each distinct call.
//!
//! Two calls belong together if they agree in both of these:
//!
//! - The *identity*: the Region, the operation, the parameter values that both runs share, and the operation of the
//!   write that the call depends on. It ignores words such as `s3` or `17`, which may be counters. It is unrelated to
//!   the glossary's IAM identity.
//! - The *variant*: finer *details*, such as the key, the exact alias and the client. The variants of one identity are
//!   *siblings*.
//!
//! For example, a program encrypts once with `alias/s3` and once with `alias/ec2`. Both calls have one identity, whose
//! ID has the form `us-east-1/Encrypt/HASH`. Their variants differ, so they are two distinct calls, and each gets an ID
//! of the form `us-east-1/Encrypt/HASH-SUFFIX`.
//!
//! Users keep IDs in flags and files, so an ID gets a suffix only if several distinct calls would otherwise share it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::identity::{CallIdentity, ObservedCall, Parameters, StableValues, variant_suffix};

/// The number of variants of one identity that are explored, unless `--repeats` is greater. More suggest a loop.
const VARIANTS_MAX: usize = 6;

/// The length of the hash that separates identities whose short hashes collide.
const LONG_HASH_BYTES: usize = 6;

/// Recognizes the occurrences of a distinct call in any run.
#[derive(Clone)]
pub(crate) struct CallMatcher {
    pub(crate) identity: CallIdentity,
    /// `None` if the identity has at most one variant that both runs made. Any variant then matches.
    pub(crate) variant: Option<Parameters>,
    pub(crate) stable_values: Arc<StableValues>,
}

impl CallMatcher {
    /// Returns whether `call` is an occurrence.
    pub(crate) fn matches(&self, call: &ObservedCall) -> bool {
        let has_variant = |variant: &Parameters| self.stable_values.variant(call) == *variant;
        // The identity includes the operation. Comparing that first only saves computing the identity.
        call.summary.operation == self.identity.operation
            && self.stable_values.identify(call) == self.identity
            && self.variant.as_ref().is_none_or(has_variant)
    }
}

/// A distinct call in the first run that made it.
pub(crate) struct DistinctCall<'r> {
    pub(crate) id: String,
    /// A description that distinguishes the call from other calls of the same operation.
    pub(crate) detail: String,
    pub(crate) matcher: CallMatcher,
    pub(crate) run: &'r [ObservedCall],
    /// The positions of the call's occurrences in `run`.
    pub(crate) positions: Vec<usize>,
    /// The number of further variants of the identity, which are not explored.
    pub(crate) omitted_variants: usize,
}

/// What decides to which distinct call an observed call belongs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Description {
    identity: CallIdentity,
    variant: Parameters,
}

/// Returns the distinct calls in the order of the first run, followed by those that only the second run made.
/// `stable_values` are the parameter values that both runs share, and `repeats` is the value of `--repeats`.
pub(crate) fn distinct_calls<'r>(
    runs: [&'r [ObservedCall]; 2],
    stable_values: &Arc<StableValues>,
    repeats: usize,
) -> Vec<DistinctCall<'r>> {
    let describe = |call| Description { identity: stable_values.identify(call), variant: stable_values.variant(call) };
    let described = runs.map(|run| run.iter().map(describe).collect::<Vec<_>>());
    let variants_by_identity = common_variants(&described[0], &described[1]);
    let variants_max = VARIANTS_MAX.max(repeats);

    let mut calls = Vec::new();
    let mut seen = BTreeSet::new();
    for (run, described) in runs.into_iter().zip(&described) {
        for Description { identity, variant } in described {
            // The variant counts only if the identity has several that both runs made. Otherwise, it becomes `None`,
            // and all calls with this identity form one distinct call.
            let siblings = variants_by_identity.get(identity).map_or(&[][..], Vec::as_slice);
            let variant = (siblings.len() > 1).then_some(variant);
            let sibling_index = match variant {
                Some(own) => siblings.iter().position(|sibling| *sibling == own),
                None => Some(0),
            };

            // Skip a variant that only one run made, one beyond the limit, and a later occurrence of a distinct call.
            let Some(sibling_index) = sibling_index else {
                continue;
            };
            if sibling_index >= variants_max || !seen.insert((identity, variant)) {
                continue;
            }

            // Build its ID. Only the details that differ between siblings go into it, so that it survives a change that
            // they all share, such as a new SDK version in the user agent.
            let details: Parameters = variant
                .into_iter()
                .flatten()
                .filter(|detail| !siblings.iter().all(|sibling| sibling.contains(*detail)))
                .cloned()
                .collect();
            let mut id = identity.id();
            if variant.is_some() {
                id = format!("{id}-{}", variant_suffix(&details));
            }

            // Record it, with its occurrences in this run.
            let is_occurrence = |position: &usize| {
                let other = &described[*position];
                other.identity == *identity && variant.is_none_or(|own| other.variant == *own)
            };
            calls.push(DistinctCall {
                id,
                detail: identity.detail(&details),
                matcher: CallMatcher {
                    identity: identity.clone(),
                    variant: variant.cloned(),
                    stable_values: stable_values.clone(),
                },
                run,
                positions: (0..run.len()).filter(is_occurrence).collect(),
                // Only the first variant reports the omitted ones, so that they are counted once.
                omitted_variants: if sibling_index == 0 { siblings.len().saturating_sub(variants_max) } else { 0 },
            });
        }
    }

    separate_equal_ids(&mut calls);
    calls
}

/// Returns each identity's variants that both runs made, in the order of the first run.
fn common_variants<'d>(
    first: &'d [Description],
    second: &'d [Description],
) -> BTreeMap<&'d CallIdentity, Vec<&'d Parameters>> {
    // Removing a description from this set when it first occurs keeps its repetitions out of the result.
    let mut unmatched: BTreeSet<&Description> = second.iter().collect();
    let mut variants: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for call in first {
        if unmatched.remove(&call) {
            variants.entry(&call.identity).or_default().push(&call.variant);
        }
    }
    variants
}

/// Appends a longer hash to each ID that several calls have, because different identities can have one short hash.
fn separate_equal_ids(calls: &mut [DistinctCall<'_>]) {
    let ids: Vec<String> = calls.iter().map(|call| call.id.clone()).collect();
    for call in calls {
        if ids.iter().filter(|id| **id == call.id).count() > 1 {
            call.id = format!("{}-{}", call.id, call.matcher.identity.hash(LONG_HASH_BYTES));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::identity::RunTracker;
    use crate::pattern::CallPattern;

    /// Returns the IDs of the distinct calls among these Encrypt requests.
    fn ids(requests: &[Value]) -> Vec<String> {
        let encrypt = keyrum_server::ApiAction::Kms(keyrum_types::Operation::Encrypt);
        let observe = |input| RunTracker::default().observe("us-east-1", encrypt, "test", input);
        let run: Vec<_> = requests.iter().map(observe).collect();
        let stable_values = Arc::new(StableValues::from_baselines(&run, &run));
        let calls = distinct_calls([&run, &run], &stable_values, 1);
        calls.into_iter().map(|call| call.id).collect()
    }

    /// Catches different calls that are merged, a loop that is not, and a released ID that no longer selects its calls.
    #[test]
    fn calls_that_would_share_an_id_get_a_suffix() {
        let key = |name: &str| json!({ "KeyId": name });
        let context = |name: &str| json!({ "EncryptionContext": { "for": name } });
        for pair in [["alias/s3", "alias/ec2"].map(key), ["mrk-1", "mrk-2"].map(key), ["s3", "ec2"].map(context)] {
            let released = ids(&pair[..1]).remove(0);
            let split = ids(&pair);

            let pattern: CallPattern = released.parse().unwrap();
            assert!(!released.rsplit('/').next().unwrap().contains('-'));
            assert!(split.len() == 2 && split[0] != split[1], "{split:?}");
            assert!(split.iter().all(|id| pattern.matches(id)));
        }
        assert_eq!(ids(&["item-1", "item-2"].map(context)).len(), 1);
    }

    /// Catches two calls that have one ID because their 16-bit hashes collide.
    #[test]
    fn colliding_hashes_get_a_suffix() {
        let name = |n: usize| format!("Name{n}");
        let requests: Vec<_> = (0..1000).map(|n| json!({ "Name": name(n) })).collect();
        let ids: BTreeSet<String> = ids(&requests).into_iter().collect();
        assert_eq!(ids.len(), requests.len());
        assert!(ids.iter().any(|id| id.matches('-').count() > 2));
    }
}
