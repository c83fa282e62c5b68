//! The second phase of the audit, which checks that every deletion, expiry and rotation happens, and none early.
//!
//! The audit first writes through every node, and gives some keys deadlines of its own. It then works in rounds: it
//! notes the dates that the API reports, the simulator advances all clocks, and it compares. The first round stops just
//! short of the shortest waiting period. The others pass every known date, and a primary key whose replicas were
//! deleted then has a new one.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::Operation::*;
use keyrum_types::{KeyState, UnixMillis};
use serde_json::{Value, json};

use super::panel::Question;
use super::proof::{self, Proof};
use super::{Auditor, KeyName, PAGE_MAX, listed_aliases, listed_keys};
use crate::reference_model::PUNCTUAL_ROTATION_MS;
use crate::state_checks::Finding;
use crate::workload::key_state;

const DAY_MS: u64 = UnixMillis::DAY_MS;

/// How far a Region's clock may be ahead of the time that the audit knows. It exceeds the audit's duration.
const MARGIN_MS: u64 = 600_000;

/// The waiting period and the rotation period that the audit sets, which are the shortest.
const DELETION_DAYS: u64 = 7;
const ROTATION_DAYS: u64 = 90;

/// The most keys that the audit picks for a deadline of its own.
const PICKS_MAX: usize = 12;

/// The length of the audit's data keys, which is no default.
const DATA_KEY_BYTES: usize = 33;

/// Follows the keys of all Regions while their clocks advance.
pub struct Deadlines {
    auditor: Auditor,
    /// The time that each Region's clock has certainly reached, by the Region's index.
    now_ms: BTreeMap<usize, u64>,
    /// The keys that may have a deadline.
    watched: BTreeSet<KeyName>,
    /// What the latest round has found, or `None` before the first.
    survey: Option<Survey>,
    rounds: u32,
}

/// The keys and aliases of all Regions at one time.
#[derive(Default)]
struct Survey {
    /// Every key, with its aliases.
    keys: BTreeMap<KeyName, BTreeSet<String>>,
    /// The `KeyMetadata` of the watched keys, together with the members of their rotation status.
    details: BTreeMap<KeyName, Value>,
}

/// Where a date lies in relation to a Region's clock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Due {
    Past,
    Imminent,
    /// The date is in the future, or there is none.
    NotYet,
}

impl Due {
    fn of(date: &Value, now_ms: u64) -> Self {
        match date_ms(date) {
            Some(ms) if ms <= now_ms => Self::Past,
            Some(ms) if ms <= now_ms + MARGIN_MS => Self::Imminent,
            Some(_) | None => Self::NotYet,
        }
    }
}

fn date_ms(date: &Value) -> Option<u64> {
    Some((date.as_f64()? * 1000.0).round() as u64)
}

impl Deadlines {
    /// Writes through every node, enables the disabled keys to verify their results, and sets deadlines. Call this
    /// after [`Auditor::read_back`].
    pub async fn prepare(auditor: Auditor) -> Result<Self, Finding> {
        let has_deadline = |key: &KeyName, metadata: &Value| {
            ["DeletionDate", "PendingDeletionWindowInDays", "ValidTo"].iter().any(|member| !metadata[*member].is_null())
                || auditor.was_changed(key, GetKeyRotationStatus)
                || metadata["KeyManager"] == "AWS"
                || key_state(metadata) == Some(KeyState::PendingReplicaDeletion)
        };
        let watched = auditor.described.iter().filter(|(key, metadata)| has_deadline(key, metadata));
        let watched = watched.map(|(key, _)| key.clone()).collect();
        let mut deadlines = Self { auditor, now_ms: BTreeMap::new(), watched, survey: None, rounds: 0 };

        deadlines.write_through_each_node().await?;
        deadlines.verify_disabled_keys().await?;
        deadlines.set_deadlines().await?;
        Ok(deadlines)
    }

    /// Creates a key through each node, and uses it. Its creation date reveals the Region's time.
    async fn write_through_each_node(&mut self) -> Result<(), Finding> {
        let Auditor { scopes, unrecorded: panel, proofs, .. } = &mut self.auditor;
        let mut cases = Vec::new();
        for scope in scopes.chunk_by(|one, other| one.region == other.region).map(|of_region| &of_region[0]) {
            for mut question in panel.for_each_node(&Question::new(scope, CreateKey, json!({}))) {
                question.input["Description"] = json!(format!("final audit {}", cases.len() + 1));
                cases.push((scope, question));
            }
        }
        let answers = panel.ask(cases.iter().map(|(_, question)| question.clone()).collect()).await?;

        let mut created = BTreeMap::new();
        for ((scope, question), answer) in cases.into_iter().zip(answers) {
            let metadata = &answer.response()?["KeyMetadata"];
            let (Some(id), Some(created_ms), true) = (
                metadata["KeyId"].as_str(),
                date_ms(&metadata["CreationDate"]),
                metadata["Description"] == question.input["Description"],
            ) else {
                return Err(answer.finding(format_args!("returned another key than was requested: {metadata}")));
            };
            let now_ms = self.now_ms.entry(scope.region).or_default();
            *now_ms = created_ms.max(*now_ms);
            created.insert(KeyName { scope: scope.clone(), id: id.to_owned() }, metadata.clone());
        }

        let questions =
            created.keys().map(|key| key.question(GenerateDataKey, json!({ "NumberOfBytes": DATA_KEY_BYTES })));
        let answers = panel.ask(questions.collect()).await?;
        for (key, answer) in created.keys().zip(answers) {
            let response = answer.response()?;
            let bytes = STANDARD.decode(response["Plaintext"].as_str().unwrap_or_default()).map_or(0, |key| key.len());
            if bytes != DATA_KEY_BYTES {
                return Err(answer.finding(format_args!("returned {bytes} bytes instead of {DATA_KEY_BYTES}")));
            }
            proofs.extend(Proof::of(key.scope.region, GenerateDataKey.name(), &answer.question.input, response));
        }
        proof::verify(panel, proofs, &created).await?;

        self.auditor.described.append(&mut created);
        Ok(())
    }

    /// Enables the disabled keys, whose state would otherwise hide a loss of their material.
    async fn verify_disabled_keys(&mut self) -> Result<(), Finding> {
        let Auditor { described, unrecorded: panel, proofs, .. } = &mut self.auditor;
        let disabled = described.iter().filter(|(_, metadata)| key_state(metadata) == Some(KeyState::Disabled));
        let disabled = Vec::from_iter(disabled.map(|(key, _)| key));
        let answers = panel.ask(disabled.iter().map(|key| key.question(EnableKey, json!({}))).collect()).await?;

        let mut enabled = BTreeMap::new();
        for (key, answer) in disabled.into_iter().zip(answers) {
            if answer.response_if_allowed()?.is_some() {
                enabled.insert(key.clone(), json!({ "KeyState": KeyState::Enabled.name() }));
            }
        }
        proof::verify(panel, proofs, &enabled).await
    }

    /// Schedules the deletion of some random keys, and the rotation of others. Not every key allows that.
    async fn set_deadlines(&mut self) -> Result<(), Finding> {
        const DELETION_PERCENT: u64 = 60;

        let Auditor { described, unrecorded: panel, rng, .. } = &mut self.auditor;
        let mut candidates = Vec::from_iter(described.keys());
        let mut picks = Vec::new();
        for _ in 0..PICKS_MAX.min(candidates.len().div_ceil(2)) {
            let key = candidates.swap_remove(rng.index(candidates.len()));
            let question = if rng.percent(DELETION_PERCENT) {
                key.question(ScheduleKeyDeletion, json!({ "PendingWindowInDays": DELETION_DAYS }))
            } else {
                key.question(EnableKeyRotation, json!({ "RotationPeriodInDays": ROTATION_DAYS }))
            };
            picks.push((key, question));
        }
        let answers = panel.ask(picks.iter().map(|(_, question)| question.clone()).collect()).await?;

        for ((key, _), answer) in picks.into_iter().zip(answers) {
            let expected_ms = self.now_ms[&key.scope.region] + DELETION_DAYS * DAY_MS;
            if let Some(due_ms) = answer.outcome.response().and_then(|response| date_ms(&response["DeletionDate"]))
                && due_ms.abs_diff(expected_ms) > MARGIN_MS
            {
                let problem = format!(
                    "returned the date {}, but {} is {DELETION_DAYS} days ahead",
                    UnixMillis(due_ms),
                    UnixMillis(expected_ms)
                );
                return Err(answer.finding(problem));
            }
            self.watched.insert(key.clone());
        }
        Ok(())
    }

    /// Checks what has happened since the previous round. Returns by how many milliseconds all clocks must advance
    /// before the next round, or `None` once no deletion or expiry is left. No work may be due when this is called.
    pub async fn run_round(&mut self) -> Result<Option<u64>, Finding> {
        let after = self.take_survey().await?;
        if let Some(before) = &self.survey {
            let changed = self.compare(before, &after)?;
            proof::verify(&mut self.auditor.unrecorded, &self.auditor.proofs, &changed).await?;
        }

        let advance_ms = self.next_advance_ms(&after);
        self.now_ms.values_mut().for_each(|now_ms| *now_ms += advance_ms.unwrap_or(0));
        self.survey = Some(after);
        self.rounds += 1;
        Ok(advance_ms)
    }

    fn next_advance_ms(&self, survey: &Survey) -> Option<u64> {
        // Rotations never end, so only one round passes their dates.
        let members: &[&str] = match self.rounds {
            0 => return Some(DELETION_DAYS * DAY_MS - 2 * MARGIN_MS),
            1 => &["DeletionDate", "ValidTo", "NextRotationDate"],
            _ => &["DeletionDate"],
        };
        let remaining_ms = survey.details.iter().flat_map(|(key, details)| {
            let dates = members.iter().filter_map(move |member| date_ms(&details[*member]));
            dates.filter_map(move |ms| ms.checked_sub(self.now_ms[&key.scope.region]))
        });
        remaining_ms.max().map(|ms| ms + MARGIN_MS)
    }

    async fn take_survey(&mut self) -> Result<Survey, Finding> {
        let Auditor { scopes, unrecorded: panel, .. } = &mut self.auditor;
        let mut survey = Survey::default();

        let listings = scopes.iter().flat_map(|scope| {
            [ListKeys, ListAliases].map(|operation| Question::new(scope, operation, json!({ "Limit": PAGE_MAX })))
        });
        let answers = panel.ask(listings.collect()).await?;
        for (scope, pair) in scopes.iter().zip(answers.chunks(2)) {
            survey.keys.extend(listed_keys(scope, pair[0].response()?).into_iter().map(|key| (key, BTreeSet::new())));
            for (alias, id) in listed_aliases(pair[1].response()?) {
                let key = KeyName { scope: scope.clone(), id };
                let Some(aliases) = survey.keys.get_mut(&key) else {
                    return Err(key.finding(format_args!("is not listed, but {alias} still points to it")));
                };
                aliases.insert(alias);
            }
        }

        let watched = Vec::from_iter(self.watched.iter().filter(|key| survey.keys.contains_key(*key)));
        let reads = watched
            .iter()
            .flat_map(|key| [DescribeKey, GetKeyRotationStatus].map(|read| key.question(read, json!({}))));
        let answers = panel.ask(reads.collect()).await?;
        for (key, pair) in watched.into_iter().zip(answers.chunks(2)) {
            let mut details = pair[1].outcome.response().cloned().unwrap_or_default();
            for (name, member) in pair[0].response()?["KeyMetadata"].as_object().into_iter().flatten() {
                details[name.as_str()] = member.clone();
            }
            survey.details.insert(key.clone(), details);
        }
        Ok(survey)
    }

    /// Checks every change and its absence. Returns the new details of the keys that were deleted, expired or rotated.
    fn compare(&self, before: &Survey, after: &Survey) -> Result<BTreeMap<KeyName, Value>, Finding> {
        if let Some(key) = after.keys.keys().find(|key| !before.keys.contains_key(*key)) {
            return Err(key.finding("has appeared without a request"));
        }

        let mut changed = BTreeMap::new();
        for (key, aliases) in &before.keys {
            let now_ms = self.now_ms[&key.scope.region];
            let [old, new] = [before, after].map(|survey| survey.details.get(key).unwrap_or(&Value::Null));
            let at = UnixMillis(now_ms);

            let problem = match after.keys.get(key) {
                // The waiting period of a primary key begins at a time that only its Region knows.
                None if key_state(old) == Some(KeyState::PendingReplicaDeletion) => None,
                None => (Due::of(&old["DeletionDate"], now_ms) == Due::NotYet).then_some("was deleted before its time"),
                Some(remaining) if remaining != aliases => Some("has other aliases than before, without a request"),
                Some(_) => problem_of_remaining_key(old, new, now_ms),
            };
            if let Some(problem) = problem {
                return Err(
                    key.finding(format_args!("{problem} at {at}; before the clock advanced, it had {}", summary(old)))
                );
            }

            if ["KeyState", "CurrentKeyMaterialId"].iter().any(|member| old[*member] != new[*member]) {
                changed.insert(key.clone(), new.clone());
            }
        }
        Ok(changed)
    }
}

/// Returns what is wrong with a key that has survived an advance of the clock to `now_ms`, if anything is.
fn problem_of_remaining_key(old: &Value, new: &Value, now_ms: u64) -> Option<&'static str> {
    let due = |member: &str| Due::of(&old[member], now_ms);
    let [was_enabled, is_enabled] = [old, new].map(|details| key_state(details) == Some(KeyState::Enabled));

    if due("DeletionDate") == Due::Past {
        return Some("still exists after its deletion date");
    }
    if is_enabled && due("ValidTo") == Due::Past {
        return Some("is still enabled after its material has expired");
    }
    if was_enabled && !is_enabled && due("ValidTo") == Due::NotYet && key_state(new) != Some(KeyState::Unavailable) {
        return Some("is no longer enabled, without a reason");
    }

    // A replica rotates by the clock of its primary, and an on-demand rotation ends at a time of its own.
    let is_replica = old["MultiRegionConfiguration"]["MultiRegionKeyType"] == "REPLICA";
    if !was_enabled || !is_enabled || is_replica || !old["OnDemandRotationStartDate"].is_null() {
        return None;
    }
    let has_rotated = old["CurrentKeyMaterialId"] != new["CurrentKeyMaterialId"];
    match (due("NextRotationDate"), has_rotated) {
        (Due::Past, false) => Some("was not rotated on its date"),
        (Due::NotYet, true) => Some("was rotated before its time"),
        (Due::Past, true) => {
            let period_ms = new["RotationPeriodInDays"].as_u64().unwrap_or(0) * DAY_MS;
            let next_ms = date_ms(&new["NextRotationDate"]).unwrap_or(0);
            let is_in_one_period =
                (now_ms - PUNCTUAL_ROTATION_MS..=now_ms + MARGIN_MS).contains(&next_ms.saturating_sub(period_ms));
            (!is_in_one_period).then_some("was rotated, but its next date is not one period later")
        }
        (Due::NotYet, false) | (Due::Imminent, _) => None,
    }
}

/// Describes the state and the dates of a key.
fn summary(details: &Value) -> String {
    let Some(state) = key_state(details) else {
        return "no deadline".to_owned();
    };
    let dates = ["DeletionDate", "ValidTo", "NextRotationDate"]
        .into_iter()
        .filter_map(|member| Some(format!(", {member} {}", UnixMillis(date_ms(&details[member])?))));
    format!("the state {state}{}", String::from_iter(dates))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an audit that accepts a missed or an early deadline, or rejects one that was kept.
    #[test]
    fn missed_and_early_deadlines_are_problems() {
        let now_ms = 100 * DAY_MS;
        let past = 99 * 86_400;
        let future = 101 * 86_400;
        let key = |state: &str, material: &str, member: &str, date: u64| {
            json!({
                "KeyState": state,
                "CurrentKeyMaterialId": material,
                member: date,
                "RotationPeriodInDays": 90,
            })
        };
        let is_problem = |old: &Value, new: &Value| problem_of_remaining_key(old, new, now_ms).is_some();

        for (state, member) in
            [("PendingDeletion", "DeletionDate"), ("Enabled", "ValidTo"), ("Enabled", "NextRotationDate")]
        {
            let overdue = key(state, "a", member, past);
            let waiting = key(state, "a", member, future);
            assert!(is_problem(&overdue, &overdue), "{member}");
            assert!(!is_problem(&waiting, &waiting), "{member}");
        }

        let expired = json!({ "KeyState": "PendingImport" });
        assert!(!is_problem(&key("Enabled", "a", "ValidTo", past), &expired));
        assert!(is_problem(&key("Enabled", "a", "ValidTo", future), &expired));

        let rotation = |material, date| key("Enabled", material, "NextRotationDate", date);
        assert!(!is_problem(&rotation("a", past), &rotation("b", 190 * 86_400)));
        assert!(is_problem(&rotation("a", past), &rotation("b", future)));
        assert!(is_problem(&rotation("a", future), &rotation("b", future)));
        assert!(is_problem(&rotation("a", past), &rotation("b", past)));
    }
}
