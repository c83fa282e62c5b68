//! Finds the keys for which it matters that the loader has guessed an identity's account.
//!
//! For example, a Terraform state has only an inline policy of `role/app`, and no ARN. The loader puts that role into the
//! account of the other files. If a key also admits another account, the real role may be there, and its policy has then
//! been tried for the wrong caller. A key that admits only the guessed account is not affected.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::account_of;

use crate::notes::{Gap, Note};
use crate::regional_key::RegionalKey;
use crate::rule::Rule;
use crate::site::Site;

/// Returns a gap for each guessed account that matters, which lists the keys that it concerns.
pub(crate) fn gaps(notes: &[Note], sites: &[Site<'_>]) -> Vec<Gap> {
    // Listing the principals reads every key's rules, so do it only if there is a guess.
    let admitted = std::cell::LazyCell::new(|| keys_by_principal(sites));

    let mut gaps = Vec::new();
    for note in notes {
        if let Note::GuessedAccount(gap) = note
            && let Some(guess) = &gap.principal
        {
            let rivals = admitted.iter().filter(|(name, _)| may_stand_for(name, guess));
            let keys = BTreeSet::from_iter(rivals.flat_map(|(_, keys)| keys));
            // Without its principal, the gap excuses no failure in the guessed account.
            if !keys.is_empty() {
                gaps.push(Gap { keys: keys.into_iter().cloned().collect(), principal: None, ..gap.clone() });
            }
        }
    }
    gaps
}

/// Returns the principals that key policies and grants admit, each with the IDs of those keys.
fn keys_by_principal(sites: &[Site<'_>]) -> BTreeMap<String, BTreeSet<String>> {
    let mut admitted = BTreeMap::<String, BTreeSet<String>>::new();
    for site in sites {
        for key in site.state.all_keys() {
            let owner = key.account.to_string();
            let admits_others = |rule: &Rule| {
                !rule.is_deny && !rule.operations.without_describe().is_empty() && !is_limited_to(rule, &owner)
            };
            for name in RegionalKey::new(site, key).principals(admits_others) {
                admitted.entry(name).or_default().insert(key.id.to_string());
            }
        }
    }
    admitted
}

/// Returns whether a condition keeps out the callers of all other accounts, as in the policy of an AWS managed key.
fn is_limited_to(rule: &Rule, account: &str) -> bool {
    rule.conditions.iter().any(|condition| {
        matches!(condition.key.as_str(), "kms:calleraccount" | "aws:principalaccount")
            && condition.is_exact_list()
            && condition.values.iter().all(|value| value == account)
    })
}

/// Returns whether an admitted principal may include the identity with the ARN `guess`, in another account.
fn may_stand_for(admitted: &str, guess: &str) -> bool {
    let is_elsewhere = account_of(admitted).is_some_and(|account| Some(account) != account_of(guess));

    // A group or a managed policy can belong to a principal of any name.
    let is_principal = guess.contains(":role/") || guess.contains(":user/");
    let name = guess.rsplit('/').next().unwrap_or_default();
    let has_name = admitted.split('/').any(|segment| segment.eq_ignore_ascii_case(name));
    is_elsewhere && (admitted.ends_with(":root") || has_name || !is_principal)
}
