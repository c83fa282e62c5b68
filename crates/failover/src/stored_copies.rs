//! Keeps the verdicts of 2.0.0 for the copies of data that it has stored, until a restart loads their files again.
//!
//! Such a [`DataCopy`] has only the Regions and the keys of its ends, which is too little for `copies` to judge. It
//! therefore never excuses a failure, and is listed as not seen. One whose key is in another Region than the copy breaks.

use std::collections::BTreeMap;

use keyrum_state::KeyRef;
use keyrum_types::{AliasName, Arn, Region, resource_of};

use crate::copies::warnings::under_default_key;
use crate::findings::{Diagnosis, Fix, without_key};
use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::kind::Kind;
use crate::notes::DataCopy;
use crate::outage_check::OutageCheck;
use crate::report::{Cause, Finding, KeyResult, Outage, Status};
use crate::report_lists::NotSeen;
use crate::site::Site;

/// The key of a replica secret that names none.
const DEFAULT_SECRET_KEY: &str = "alias/aws/secretsmanager";

const SCOPE_NOTE: &str =
    "Keyrum 2.0.0 has loaded some copies of data, so they were not judged. Restart the cluster with its seed files.";

/// Adds the findings and the warnings for the copies from the lost Region.
pub(crate) fn examine(copies: &[&DataCopy], check: &OutageCheck<'_>, outage: &mut Outage, notes: &mut Footnotes) {
    let Outage { lost, keys, findings, warnings, .. } = outage;

    // The indexes of the findings about impossible copies, by the ARN of the original's key.
    let mut impossible = BTreeMap::<String, Vec<usize>>::new();
    let mut accepted = BTreeMap::new();
    for copy in copies {
        let DataCopy { resource, key, target_key, .. } = copy;
        notes.sentences.insert(SCOPE_NOTE.to_owned());
        notes.not_seen.insert(NotSeen::consumer(resource, "Keyrum 2.0.0 has loaded this copy, so it was not judged."));

        let from = copy.region.clone().or_else(|| region_in(key.as_ref()?));
        let to = copy.target_region.clone().or_else(|| region_in(target_key));
        let may_take_over = |to: &Region| to != lost && check.to.is_none_or(|only| only == to);
        let Some(to) = to.filter(|to| from.as_ref() == Some(lost) && may_take_over(to)) else {
            continue;
        };
        let original = key.as_ref().and_then(|name| find_key(check.lost, keys, name));
        let is_selected = original.is_some() || check.selection.includes_all_keys();
        let (Some(diagnosis), true) = (wrong_key(copy, &to), is_selected) else {
            continue;
        };

        let is_impossible = diagnosis.kind == Kind::CopyKeyInOtherRegion;
        let about_copy = without_key(diagnosis, None).into_iter().map(|finding| Finding {
            keys: original.iter().map(|key| key.arn.clone()).collect(),
            resource: Some(resource.clone()),
            source: copy.source.clone(),
            ..finding
        });
        if !is_impossible {
            warnings.extend(about_copy.map(|finding| Finding { status: Status::Unchecked, ..finding }));
        } else if let Some(flag) = accept(copy, original, check, notes) {
            accepted.extend(original.map(|key| (key.arn.clone(), flag)));
        } else {
            if let Some(key) = original {
                impossible.entry(key.arn.clone()).or_default().push(findings.len());
            }
            findings.extend(about_copy);
        }
    }

    for key in keys {
        if let Some(flag) = accepted.get(&key.arn)
            && key.status > Status::Accepted
        {
            key.status = Status::Accepted;
            key.summary = format!("accepted with {}", flag.name());
        }
        if let Some(indexes) = impossible.remove(&key.arn) {
            key.findings.extend(indexes);
            key.survivors.clear();
        }
    }
}

/// Returns the flag with which the user accepts that a copy breaks, by its own name or by the original's key, and records that.
fn accept(
    copy: &DataCopy,
    original: Option<&KeyResult>,
    check: &OutageCheck<'_>,
    notes: &mut Footnotes,
) -> Option<Flag> {
    let is_accepted = |key: &&KeyResult| {
        let stored = key.account.parse().ok().zip(key.key_id.parse().ok());
        let stored = stored.and_then(|(account, id)| check.lost.state.key(KeyRef { account, id }));
        stored.is_some_and(|key| check.selection.accepts_key(key))
    };
    let (flag, name) = match original.filter(is_accepted) {
        Some(key) => (Flag::Key, &key.name),
        None if check.selection.accepts_name(&copy.resource) => (Flag::Gap, &copy.resource),
        None => return None,
    };
    notes.accept(flag, name);
    Some(flag)
}

fn region_in(key: &str) -> Option<Region> {
    Arn::parse(key)?.region.parse().ok()
}

/// Returns the key of the lost Region that an ID, an alias or the ARN of either names.
fn find_key<'k>(lost: &Site<'_>, keys: &'k [KeyResult], name: &str) -> Option<&'k KeyResult> {
    let arn = Arn::parse(name);
    let resource = resource_of(name).unwrap_or(name);
    let alias = AliasName::new(resource).ok();
    let alias_target = |key: &KeyResult| Some(lost.state.alias(key.account.parse().ok()?, alias.as_ref()?)?.target.id);

    keys.iter()
        .filter(|key| arn.as_ref().is_none_or(|arn| arn.region == lost.region().as_str() && arn.account == key.account))
        .find(|key| {
            key.key_id == resource.trim_start_matches("key/")
                || alias_target(key).is_some_and(|id| id.to_string() == key.key_id)
        })
}

/// Describes a copy in the Region `to` whose key is probably not the intended one.
fn wrong_key(copy: &DataCopy, to: &Region) -> Option<Diagnosis> {
    let is_default = |key: &str| key.ends_with(DEFAULT_SECRET_KEY);
    let Some(region) = region_in(&copy.target_key).filter(|region| region != to) else {
        let is_weaker = is_default(&copy.target_key) && copy.key.as_deref().is_some_and(|key| !is_default(key));
        return is_weaker.then(|| under_default_key(&copy.resource, to));
    };

    Some(Diagnosis {
        cause: Cause::NoReplica,
        kind: Kind::CopyKeyInOtherRegion,
        region: Some(to.clone()),
        place: None,
        problem: Some(format!("the copy of {} in {to} names a key in {region}", copy.resource)),
        reason: "A service can use only the keys of its own Region.".to_owned(),
        fix: Fix::Text(format!("Give the copy the ARN of your key in {to}.")),
    })
}
