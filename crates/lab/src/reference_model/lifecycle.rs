//! The model's requests that create a key, and change its state, description, tags, policy and rotation.

use std::collections::BTreeMap;

use keyrum_types::KeyState::*;
use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};

use super::expectation::{Errors, date, text};
use super::indexes::{KeyIndex, RegionIndex};
use super::key::{
    INVALID_STATE, Key, KeyType, Rotation, RotationType, Schedule, UNSUPPORTED, VALIDATION, Version, tag_list,
};
use super::requests::Request;
use super::statement::Statement;
use super::{DAY_MS, Model, Step, Topic};

/// The quotas of a key. Source: AWS KMS Developer Guide, "Resource quotas".
pub(super) const TAGS_MAX: usize = 50;
const ON_DEMAND_ROTATIONS_MAX: usize = 25;

/// The most keys that exist at a time, so that each gets many requests.
const KEYS_MAX: usize = 9;

/// The settings that a new key or replica does not inherit.
pub(super) struct Settings {
    pub(super) description: String,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) policy: Vec<Statement>,
}

#[derive(Clone, Copy)]
enum KeyChange {
    Create,
    Enable,
    Disable,
    ScheduleDeletion,
    CancelDeletion,
    Description,
    Tag,
    Untag,
    TagSeveral,
    Policy,
    RotationSchedule,
    Rotate,
    InvalidRequest,
}

const CHANGE_WEIGHTS: &[(KeyChange, u64)] = &[
    (KeyChange::Create, 10),
    (KeyChange::Enable, 12),
    (KeyChange::Disable, 7),
    (KeyChange::ScheduleDeletion, 7),
    (KeyChange::CancelDeletion, 6),
    (KeyChange::Description, 5),
    (KeyChange::Tag, 10),
    (KeyChange::Untag, 5),
    (KeyChange::TagSeveral, 6),
    (KeyChange::Policy, 10),
    (KeyChange::RotationSchedule, 11),
    (KeyChange::Rotate, 11),
    (KeyChange::InvalidRequest, 6),
];

impl Model {
    pub(super) fn draw_description(&mut self) -> String {
        let longest = "é".repeat(8192);
        self.rng.pick(&["", "one", "two", " Two ", "\"a\\b\"\n\t<é>\u{1}😀", &longest]).to_owned()
    }

    pub(super) fn draw_tags(&mut self) -> BTreeMap<String, String> {
        let names = ["team", "team", "Cost", "cost", "é é"];
        let count = self.rng.between(1, 3);
        let mut tag = |_| (self.rng.pick(&names).to_owned(), self.rng.pick(&["a", "a", "b", ""]).to_owned());
        (0..count).map(&mut tag).collect()
    }

    /// Draws the settings of a new key or replica, and adds those that are not the default to its request.
    pub(super) fn draw_settings(&mut self, input: &mut Value) -> Settings {
        const DESCRIPTION_PERCENT: u64 = 50;
        const TAGS_PERCENT: u64 = 50;
        const POLICY_PERCENT: u64 = 40;

        let mut settings =
            Settings { description: String::new(), tags: BTreeMap::new(), policy: vec![Statement::delegation()] };
        if self.rng.percent(DESCRIPTION_PERCENT) {
            settings.description = self.draw_description();
            input["Description"] = json!(settings.description);
        }
        if self.rng.percent(TAGS_PERCENT) {
            settings.tags = self.draw_tags();
            input["Tags"] = tag_list(&settings.tags);
        }
        if self.rng.percent(POLICY_PERCENT) {
            settings.policy = self.draw_key_policy();
            input["Policy"] = json!(self.policy_document(&settings.policy).to_string());
        }
        settings
    }

    pub(super) async fn create_key(&mut self) -> Step {
        use KeyType::*;
        const IMPORTED_PERCENT: u64 = 5;
        const SYMMETRIC_PERCENT: u64 = 45;
        const MULTI_REGION_PERCENT: u64 = 85;
        const MULTI_REGION_IN_ONE_REGION_PERCENT: u64 = 15;
        const DEPRECATED_SPEC_MEMBER_PERCENT: u64 = 20;
        const EXPLICIT_DEFAULT_PERCENT: u64 = 30;

        let regions = self.region_count();
        let wants_import = self.topics.contains(&Topic::Imports) && self.keys.iter().all(|key| !key.is_imported);
        let is_imported = wants_import || self.rng.percent(IMPORTED_PERCENT);
        let is_symmetric = is_imported || self.keys.len() < 2 || self.rng.percent(SYMMETRIC_PERCENT);
        let key_type = if is_symmetric { Symmetric } else { self.rng.pick(&[Mac, Signing, Agreement, Encapsulation]) };
        let is_multi_region =
            self.rng.percent(if regions > 1 { MULTI_REGION_PERCENT } else { MULTI_REGION_IN_ONE_REGION_PERCENT });

        // The options that have their default values are sometimes omitted.
        let (spec, usage) = key_type.spec_and_usage();
        let mut input = json!({});
        let spec_member = if key_type != Encapsulation && self.rng.percent(DEPRECATED_SPEC_MEMBER_PERCENT) {
            "CustomerMasterKeySpec"
        } else {
            "KeySpec"
        };
        for (member, value, is_default) in [
            (spec_member, json!(spec), is_symmetric),
            ("KeyUsage", json!(usage), is_symmetric),
            ("Origin", json!(if is_imported { "EXTERNAL" } else { "AWS_KMS" }), !is_imported),
            ("MultiRegion", json!(is_multi_region), !is_multi_region),
        ] {
            if !is_default || self.rng.percent(EXPLICIT_DEFAULT_PERCENT) {
                input[member] = value;
            }
        }
        let Settings { description, tags, policy } = self.draw_settings(&mut input);

        let region = RegionIndex(self.rng.index(regions));
        let created = self.read(region, CreateKey, input).await?;
        let metadata = &created["KeyMetadata"];
        let first_version = Version { id: text(&metadata["CurrentKeyMaterialId"]), ..Version::default() };
        self.keys.push(Key {
            region,
            region_name: self.region_name(region),
            id: text(&metadata["KeyId"]),
            key_type,
            is_imported,
            is_replica: false,
            created: self.now(),
            state: Some(if is_imported { PendingImport } else { Enabled }),
            wait_days: 0,
            deletion: 0,
            description,
            tags,
            policy,
            schedule: None,
            versions: if is_symmetric && !is_imported { vec![first_version] } else { Vec::new() },
            pending: None,
            import_parameters: None,
        });

        let key = KeyIndex(self.keys.len() - 1);
        self.check(metadata, &json!({ "MultiRegion": is_multi_region }))?;
        self.check(metadata, &self.metadata(key))?;
        self.check_tags(key).await?;
        self.check_policy(key).await
    }

    /// Makes one random change to a key.
    pub(super) async fn change_key(&mut self) -> Step {
        const EXCEED_ROTATION_LIMIT_PERCENT: u64 = 5;

        let primaries = self.keys.iter().filter(|key| key.exists() && !key.is_replica).count();
        let has_room = primaries < KEYS_MAX && self.held_key.is_none();
        match self.rng.weighted(CHANGE_WEIGHTS) {
            KeyChange::Create if has_room => self.create_key().await,
            KeyChange::Create | KeyChange::Enable => self.set_enabled(true).await,
            KeyChange::Disable => self.set_enabled(false).await,
            KeyChange::ScheduleDeletion => self.schedule_deletion().await,
            KeyChange::CancelDeletion => self.cancel_deletion().await,
            KeyChange::Description => self.update_description().await,
            KeyChange::Tag => self.tag().await,
            KeyChange::Untag => self.untag().await,
            KeyChange::TagSeveral => self.change_tags_of_several().await,
            KeyChange::Policy => self.put_policy().await,
            KeyChange::RotationSchedule => self.change_schedule().await,
            KeyChange::Rotate => {
                let key = self.pick_key(|key| key.is_symmetric() && !key.is_replica);
                let times =
                    if self.rng.percent(EXCEED_ROTATION_LIMIT_PERCENT) { ON_DEMAND_ROTATIONS_MAX + 1 } else { 1 };
                self.rotate(key, times).await
            }
            KeyChange::InvalidRequest => self.send_invalid_request().await,
        }
    }

    async fn set_enabled(&mut self, is_enabled: bool) -> Step {
        let key = self.pick_key(|key| key.state == Some(if is_enabled { Disabled } else { Enabled }));
        let mut request = self.admin_request(key, if is_enabled { EnableKey } else { DisableKey }, json!({}));
        request.errors.when(!matches!(self.keys[key].state, Some(Enabled | Disabled)), INVALID_STATE);
        if self.send(request).await?.is_some() {
            self.keys[key].state = Some(if is_enabled { Enabled } else { Disabled });
        }
        self.check_family(key).await
    }

    async fn schedule_deletion(&mut self) -> Step {
        let key = self.pick_key(|key| !key.is_pending_deletion());
        let days = self.rng.pick(&[None, Some(7), Some(7), Some(8), Some(30), Some(6), Some(31)]);
        let input = days.map_or(json!({}), |days: u64| json!({ "PendingWindowInDays": days }));
        let days = days.unwrap_or(30);

        let mut request = self.admin_request(key, ScheduleKeyDeletion, input);
        request
            .errors
            .when(self.keys[key].is_pending_deletion() || self.keys[key].state == Some(Updating), INVALID_STATE);
        request.errors.when(!(7..=30).contains(&days), VALIDATION);
        if let Some(response) = self.send(request).await? {
            let waits_for_replicas = !self.keys[key].is_replica && self.family(key).len() > 1;
            let state = if waits_for_replicas { PendingReplicaDeletion } else { PendingDeletion };
            let deletion = self.now() + days * DAY_MS;
            let changed = &mut self.keys[key];
            changed.state = Some(state);
            changed.wait_days = days;
            changed.deletion = deletion;

            let expected = json!({
                "KeyId": changed.arn(),
                "KeyState": state.name(),
                "PendingWindowInDays": days,
                "DeletionDate": (!waits_for_replicas).then(|| date(deletion)),
            });
            self.check(&response, &expected)?;
        }
        self.check_family(key).await
    }

    async fn cancel_deletion(&mut self) -> Step {
        let key = self.pick_key(Key::is_pending_deletion);
        let mut request = self.admin_request(key, CancelKeyDeletion, json!({}));
        request.errors.when(!self.keys[key].is_pending_deletion(), INVALID_STATE);
        if let Some(response) = self.send(request).await? {
            self.keys[key].state = Some(if self.keys[key].has_all_material() { Disabled } else { PendingImport });
            self.check(&response, &json!({ "KeyId": self.keys[key].arn() }))?;
        }
        self.check_family(key).await
    }

    async fn update_description(&mut self) -> Step {
        let key = self.pick_key(|_| true);
        let description = self.draw_description();
        let mut request = self.admin_request(key, UpdateKeyDescription, json!({ "Description": description }));
        request.errors.when(self.keys[key].is_pending_deletion(), INVALID_STATE);
        if self.send(request).await?.is_some() {
            self.keys[key].description = description;
        }
        self.check_metadata(key).await
    }

    async fn tag(&mut self) -> Step {
        const FILL_QUOTA_PERCENT: u64 = 15;

        let key = self.pick_key(|_| true);
        let mut added = self.draw_tags();
        let mut tags = self.keys[key].tags.clone();
        tags.extend(added.clone());

        // Sometimes fill the key up to its quota, or one tag beyond it.
        let total = if self.rng.percent(FILL_QUOTA_PERCENT) { TAGS_MAX + self.rng.index(2) } else { 0 };
        for name in (0..).map(|number| format!("filler-{number}")) {
            if tags.len() >= total || added.len() >= TAGS_MAX {
                break;
            }
            tags.insert(name.clone(), String::new());
            added.insert(name, String::new());
        }

        let mut request = self.admin_request(key, TagResource, json!({ "Tags": tag_list(&added) }));
        request.errors.when(self.keys[key].is_pending_deletion(), INVALID_STATE);
        request.errors.when(tags.len() > TAGS_MAX, "TagException");
        if self.send(request).await?.is_some() {
            self.keys[key].tags = tags;
        }
        if self.keys[key].exists() { self.check_tags(key).await } else { Ok(()) }
    }

    async fn untag(&mut self) -> Step {
        let key = self.pick_key(|key| !key.tags.is_empty());
        let names = Vec::from_iter(self.draw_tags().into_keys());
        let mut request = self.admin_request(key, UntagResource, json!({ "TagKeys": names }));
        request.errors.when(self.keys[key].is_pending_deletion(), INVALID_STATE);
        if self.send(request).await?.is_some() {
            self.keys[key].tags.retain(|name, _| !names.contains(name));
        }
        if self.keys[key].exists() { self.check_tags(key).await } else { Ok(()) }
    }

    async fn put_policy(&mut self) -> Step {
        let key = self.pick_key(|_| true);
        let mut policy = self.draw_key_policy();
        let locks_out = self.rng.percent(10);
        if locks_out {
            policy[0].actions = vec!["kms:DescribeKey"];
        }

        let input = json!({ "Policy": self.policy_document(&policy).to_string() });
        let mut request = self.root_request(key, PutKeyPolicy, input);
        request.errors.when(locks_out, "MalformedPolicyDocumentException");
        if self.send(request).await?.is_some() {
            self.keys[key].policy = policy;
        }
        if self.keys[key].exists() { self.check_policy(key).await } else { Ok(()) }
    }

    async fn change_schedule(&mut self) -> Step {
        let key = self.pick_key(|key| key.is_symmetric() && !key.is_replica && !key.is_imported);
        let enables = self.rng.percent(80);
        let days = self.rng.pick(&[None, Some(90), Some(90), Some(91), Some(365), Some(2560)]);
        let days = if enables { days } else { None };
        let input = days.map_or(json!({}), |days: u64| json!({ "RotationPeriodInDays": days }));

        let mut request = self.admin_request(key, if enables { EnableKeyRotation } else { DisableKeyRotation }, input);
        let target = &self.keys[key];
        target.require_settled(&mut request.errors);
        request.errors.when(target.is_imported || target.is_replica || enables && !target.is_symmetric(), UNSUPPORTED);
        if self.send(request).await?.is_some() {
            // Only a new period restarts the schedule.
            let kept = self.keys[key].schedule.filter(|schedule| days.is_none_or(|days| days == schedule.days));
            let days = days.unwrap_or(365);
            let schedule = kept.unwrap_or(Schedule { days, next: self.now() + days * DAY_MS });
            self.set_schedule(key, enables.then_some(schedule));
        }
        self.check_family(key).await
    }

    /// Calls RotateKeyOnDemand, up to `times` times while it succeeds.
    pub(super) async fn rotate(&mut self, key: KeyIndex, times: usize) -> Step {
        for _ in 0..times {
            let mut request = self.admin_request(key, RotateKeyOnDemand, json!({}));
            let target = &self.keys[key];
            let family = self.family(key);
            let is_on_demand =
                |version: &&Version| matches!(version.rotation, Some(Rotation { kind: RotationType::OnDemand, .. }));
            let has_pending =
                |member: &KeyIndex| self.keys[*member].pending.as_ref().is_some_and(|new| !new.is_missing);
            target.require_settled(&mut request.errors);
            request
                .errors
                .when(target.is_replica || !target.is_symmetric(), UNSUPPORTED)
                .when(target.is_imported && !family.iter().all(has_pending), INVALID_STATE)
                .when(
                    target.versions.iter().filter(is_on_demand).count() >= ON_DEMAND_ROTATIONS_MAX,
                    "LimitExceededException",
                );

            let Some(response) = self.send(request).await? else { break };
            self.check(&response, &json!({ "KeyId": self.keys[key].arn() }))?;
            if !self.keys[key].is_imported {
                self.add_generated_version(key, RotationType::OnDemand).await?;
                continue;
            }

            let rotation = Some(Rotation { at: self.now(), kind: RotationType::OnDemand });
            for member in family {
                let member = &mut self.keys[member];
                member.versions.extend(member.pending.take().map(|version| Version { rotation, ..version }));
            }
            self.wait_for_family(key).await;
        }
        self.check_family(key).await
    }

    /// Sends a request that is just outside what its operation accepts.
    async fn send_invalid_request(&mut self) -> Step {
        const TAG: &str = "TagException";
        let tag = |name: &str| json!({ "TagKey": name, "TagValue": "" });
        let requests: [(Operation, Value, &str); 17] = [
            (UpdateKeyDescription, json!({ "Description": "x".repeat(8193) }), VALIDATION),
            (UpdateKeyDescription, json!({}), VALIDATION),
            (EnableKeyRotation, json!({ "RotationPeriodInDays": 89 }), VALIDATION),
            (EnableKeyRotation, json!({ "RotationPeriodInDays": 2561 }), VALIDATION),
            (TagResource, json!({ "Tags": [tag("AWS:name")] }), TAG),
            (TagResource, json!({ "Tags": [tag("twice"), tag("twice")] }), TAG),
            (TagResource, json!({ "Tags": [tag("a*b")] }), TAG),
            (TagResource, json!({ "Tags": [tag(&"x".repeat(129))] }), VALIDATION),
            (PutKeyPolicy, json!({ "Policy": "{" }), "MalformedPolicyDocumentException"),
            (ListGrants, json!({ "Limit": 0 }), VALIDATION),
            (ListResourceTags, json!({ "Limit": 1001 }), VALIDATION),
            (Encrypt, json!({ "Plaintext": "" }), VALIDATION),
            (Encrypt, json!({ "Plaintext": "AAAA".repeat(1365) + "AAA=" }), VALIDATION),
            (Encrypt, json!({ "Plaintext": "AAAA", "EncryptionContext": { "name": "" } }), VALIDATION),
            (GenerateDataKey, json!({ "NumberOfBytes": 1025 }), VALIDATION),
            (GenerateDataKey, json!({ "NumberOfBytes": 16, "KeySpec": "AES_128" }), VALIDATION),
            (GenerateDataKey, json!({}), VALIDATION),
        ];

        let usable = self.keys_where(|key| key.state == Some(Enabled) && key.is_symmetric() && !key.is_replica);
        let Some(key) = self.rng.pick_recent(&usable) else { return Ok(()) };
        for _ in 0..3 {
            let (operation, input, error) = requests[self.rng.index(requests.len())].clone();
            let request = Request { errors: Errors::only(error), ..self.root_request(key, operation, input) };
            self.send(request).await?;
        }
        Ok(())
    }
}
