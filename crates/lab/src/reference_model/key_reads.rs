//! Reads the model's keys back, and applies the changes that time makes to them.

use keyrum_types::KeyState::*;
use keyrum_types::Operation::*;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::expectation::{Errors, sorted, text};
use super::indexes::{KeyIndex, RegionIndex};
use super::key::{Key, NOT_FOUND, Rotation, RotationType, Schedule, Version, tag_list};
use super::requests::Request;
use super::{DAY_MS, Model, PUNCTUAL_ROTATION_MS, ROUNDS, SETTLING_TIME, Step};

/// How often the model looks again for an automatic rotation, which the scheduler starts within 200 ms.
const ROTATION_POLLS_MAX: u32 = 2;

impl Model {
    pub(super) fn keys_where(&self, condition: impl Fn(&Key) -> bool) -> Vec<KeyIndex> {
        (0..self.keys.len()).map(KeyIndex).filter(|key| condition(&self.keys[*key])).collect()
    }

    /// Returns a key that suits a request, except sometimes or if there is none.
    pub(super) fn pick_key(&mut self, suits: impl Fn(&Key) -> bool) -> KeyIndex {
        const SUITABLE_PERCENT: u64 = 88;

        if let Some(held) = self.held_key {
            return held;
        }
        let suitable = self.keys_where(|key| key.exists() && suits(key));
        match self.rng.pick_recent(&suitable) {
            Some(key) if self.rng.percent(SUITABLE_PERCENT) => key,
            _ => KeyIndex(self.rng.index(self.keys.len())),
        }
    }

    /// Returns a key's members that exist, in all Regions.
    pub(super) fn family(&self, key: KeyIndex) -> Vec<KeyIndex> {
        self.keys_where(|member| member.id == self.keys[key].id && member.exists())
    }

    fn members(&self, key: KeyIndex) -> Vec<&Key> {
        self.family(key).into_iter().map(|member| &self.keys[member]).collect()
    }

    pub(super) fn metadata(&self, key: KeyIndex) -> Value {
        let mut metadata = self.keys[key].metadata(&self.members(key));
        // The members disagree about their family while its messages are held.
        if self.held_key.is_some()
            && let Some(members) = metadata.as_object_mut()
        {
            members.remove("MultiRegionConfiguration");
        }
        metadata
    }

    /// Waits until a change has reached the other members of a key, if it has any.
    pub(super) async fn wait_for_family(&mut self, key: KeyIndex) {
        if self.family(key).len() > 1 {
            // The other Regions' messages may arrive through any node, and each commit takes longer with followers.
            self.release_follower();
            sleep(if self.has_followers() { 3 * SETTLING_TIME } else { SETTLING_TIME }).await;
        }
    }

    pub(super) async fn check_metadata(&mut self, key: KeyIndex) -> Step {
        let mut request = Request::new(self.keys[key].region, DescribeKey, json!({ "KeyId": self.keys[key].id }));
        request.errors.when(!self.keys[key].exists(), NOT_FOUND);
        match self.send(request).await? {
            Some(response) => self.check(&response["KeyMetadata"], &self.metadata(key)),
            None => Ok(()),
        }
    }

    pub(super) async fn check_tags(&mut self, key: KeyIndex) -> Step {
        let Key { region, id, tags, .. } = self.keys[key].clone();
        let request = Request::new(region, ListResourceTags, json!({ "KeyId": id }));
        let listed = self.list(request, "Tags", tags.len()).await?;
        self.check(&listed.into(), &tag_list(&tags))
    }

    pub(super) async fn check_policy(&mut self, key: KeyIndex) -> Step {
        let response = self.read(self.keys[key].region, GetKeyPolicy, json!({ "KeyId": self.keys[key].id })).await?;
        let document = serde_json::from_str(&text(&response["Policy"])).unwrap_or_default();
        self.check(&document, &self.policy_document(&self.keys[key].policy))
    }

    /// Checks the rotation settings and the material of a symmetric key.
    async fn check_material(&mut self, key: KeyIndex) -> Step {
        self.check_rotation_status(key).await?;
        self.check_rotations(key).await
    }

    pub(super) async fn check_rotation_status(&mut self, key: KeyIndex) -> Step {
        let input = json!({ "KeyId": self.keys[key].id });
        let status = self.read(self.keys[key].region, GetKeyRotationStatus, input).await?;
        self.check(&status, &self.keys[key].rotation_status())
    }

    pub(super) async fn check_rotations(&mut self, key: KeyIndex) -> Step {
        const ALL_MATERIAL_PERCENT: u64 = 80;

        let region = self.keys[key].region;
        let mut input = json!({ "KeyId": self.keys[key].id });
        let mut expected = self.keys[key].listed_versions(&self.members(key));
        if self.rng.percent(ALL_MATERIAL_PERCENT) {
            input["IncludeKeyMaterial"] = json!("ALL_KEY_MATERIAL");
        } else {
            expected.retain(|version| !version["RotationDate"].is_null());
        }
        let listed = self.list(Request::new(region, ListKeyRotations, input), "Rotations", expected.len()).await?;
        self.check(&listed.into(), &expected.into())
    }

    /// Checks the state and the material of a key in all Regions, after a change that may concern them all.
    pub(super) async fn check_family(&mut self, key: KeyIndex) -> Step {
        const READ_MATERIAL_PERCENT: u64 = 50;

        if self.held_key.is_some() {
            return self.check_metadata(key).await;
        }
        self.wait_for_family(key).await;
        self.pass_deadlines().await?;
        for member in self.family(key) {
            self.check_metadata(member).await?;
            // These reads are the most frequent, and a difference usually lasts until the next.
            if self.keys[member].is_symmetric() && self.rng.percent(READ_MATERIAL_PERCENT) {
                self.check_material(member).await?;
            }
        }
        Ok(())
    }

    /// Reads every key, and the details of some. After the last round, it reads all details.
    pub(super) async fn check_all_keys(&mut self) -> Step {
        const READ_DETAILS_PERCENT: u64 = 30;

        for key in self.keys_where(|_| true) {
            self.check_metadata(key).await?;
            if self.keys[key].exists() && (self.rounds == ROUNDS || self.rng.percent(READ_DETAILS_PERCENT)) {
                self.check_tags(key).await?;
                self.check_policy(key).await?;
                self.check_grants(key).await?;
            }
            if self.keys[key].exists() && self.keys[key].is_symmetric() {
                self.check_material(key).await?;
            }
        }

        for region in (0..self.region_count()).map(RegionIndex) {
            self.check_key_list(region).await?;
            self.check_tag_search(region).await?;
            self.check_aliases(region, None).await?;
            self.check_retirable_grants(region).await?;

            let mut forged = Request::new(region, ListKeys, json!({ "Marker": "bm90IGEgbWFya2Vy" }));
            forged.errors = Errors::only("InvalidMarkerException");
            self.send(forged).await?;
        }
        Ok(())
    }

    pub(super) async fn check_key_list(&mut self, region: RegionIndex) -> Step {
        let keys = self.keys.iter().filter(|key| key.exists() && key.region == region);
        let expected = Vec::from_iter(keys.map(|key| json!({ "KeyId": key.id, "KeyArn": key.arn() })));
        let listed = self.list(Request::new(region, ListKeys, json!({})), "Keys", expected.len()).await?;
        self.check(&sorted(listed, "KeyId"), &sorted(expected, "KeyId"))
    }

    /// Deletes, expires and rotates in the model what is due.
    pub(super) async fn pass_deadlines(&mut self) -> Step {
        let now = self.now();
        for key in self.keys_where(|key| key.state == Some(PendingDeletion) && key.deletion <= now) {
            self.keys[key].state = None;
            self.aliases.retain(|_, alias| alias.target != key);
            self.grants.retain(|grant| grant.key != key);
        }
        for key in self.keys_where(|key| key.state == Some(PendingReplicaDeletion)) {
            if self.family(key).len() == 1 {
                let key = &mut self.keys[key];
                key.state = Some(PendingDeletion);
                key.deletion = now + key.wait_days * DAY_MS;
            }
        }

        let has_expired = |version: &Version| !version.is_missing && version.expires.is_some_and(|at| at <= now);
        for key in self.keys_where(|key| key.versions.iter().any(has_expired)) {
            let key = &mut self.keys[key];
            key.versions
                .iter_mut()
                .filter(|version| has_expired(version))
                .for_each(|version| version.is_missing = true);
            key.lose_material();
            sleep(SETTLING_TIME).await;
        }

        // A key that was disabled on its date rotates once, as soon as it is enabled.
        for key in self.keys_where(|key| key.state == Some(Enabled) && !key.is_replica) {
            if let Some(Schedule { days, next }) = self.keys[key].schedule.filter(|schedule| schedule.next <= now) {
                let period_start = if now - next > PUNCTUAL_ROTATION_MS { now } else { next };
                self.set_schedule(key, Some(Schedule { days, next: period_start + days * DAY_MS }));
                self.add_generated_version(key, RotationType::Automatic).await?;
            }
        }
        Ok(())
    }

    pub(super) fn set_schedule(&mut self, key: KeyIndex, schedule: Option<Schedule>) {
        for member in self.family(key) {
            self.keys[member].schedule = schedule;
        }
    }

    /// Learns the ID of the material that a rotation has made current.
    pub(super) async fn add_generated_version(&mut self, key: KeyIndex, kind: RotationType) -> Step {
        let mut attempts = 0..if kind == RotationType::Automatic { ROTATION_POLLS_MAX } else { 0 };
        let id = loop {
            self.wait_for_family(key).await;
            let region = self.keys[key].region;
            let input = json!({ "KeyId": self.keys[key].id });
            let id = text(&self.read(region, DescribeKey, input).await?["KeyMetadata"]["CurrentKeyMaterialId"]);
            if self.keys[key].versions.iter().all(|old| old.id != id) {
                break id;
            }
            self.require(attempts.next().is_some(), "the key has not been rotated")?;
            sleep(SETTLING_TIME).await;
        };
        self.wait_for_family(key).await;

        let version = Version { id, rotation: Some(Rotation { at: self.now(), kind }), ..Version::default() };
        for member in self.family(key) {
            self.keys[member].versions.push(version.clone());
        }
        Ok(())
    }
}
