//! The model's requests that replicate a multi-Region key and move its primary.

use keyrum_types::KeyState::*;
use keyrum_types::Operation::*;
use serde_json::json;

use super::indexes::{KeyIndex, RegionIndex};
use super::key::{INVALID_STATE, Key, UNSUPPORTED, VALIDATION, tag_list};
use super::lifecycle::Settings;
use super::{Model, Step};
use crate::state_checks::Finding;

/// The keys that a request has put into a transient state.
type Changed = Result<Vec<KeyIndex>, Finding>;

/// How often the model acts on the keys in their transient states, instead of waiting for the change to end.
const HOLD_PERCENT: u64 = 30;

impl Model {
    /// Replicates a key or moves its primary, usually to a Region for which that can succeed.
    pub(super) async fn change_family(&mut self) -> Step {
        const OWN_REGION_PERCENT: u64 = 5;

        let key = self.pick_key(|key| key.is_multi_region() && !key.is_replica && key.state == Some(Enabled));
        let regions = self.region_count();
        let steps = if self.rng.percent(OWN_REGION_PERCENT) { 0 } else { 1 + self.rng.index(regions - 1) };
        let region = RegionIndex((self.keys[key].region.0 + steps) % regions);
        let existing = self.family(key).into_iter().find(|member| self.keys[*member].region == region);

        let should_succeed = self.rng.percent(88);
        let is_held = self.held_key.is_none() && self.rng.percent(HOLD_PERCENT);
        if is_held {
            self.hold_messages().await;
        }

        let (changed, transient_state) = if existing.is_none() == should_succeed {
            (self.replicate(key, region, existing).await?, Creating)
        } else {
            (self.move_primary(key, region, existing).await?, Updating)
        };
        if is_held {
            self.act_until_released(&changed, transient_state).await?;
        }
        self.check_family(key).await
    }

    /// Returns the new replica, if there is one.
    async fn replicate(&mut self, key: KeyIndex, region: RegionIndex, existing: Option<KeyIndex>) -> Changed {
        let mut input = json!({ "ReplicaRegion": self.region_name(region).as_str() });
        let Settings { description, tags, policy } = self.draw_settings(&mut input);
        let mut request = self.root_request(key, ReplicateKey, input);
        let primary = self.keys[key].clone();
        primary.require_settled(&mut request.errors);
        request
            .errors
            .when(!primary.is_multi_region() || primary.is_replica, UNSUPPORTED)
            .when(region == primary.region, VALIDATION)
            .when(existing.is_some(), "AlreadyExistsException");
        let Some(response) = self.send(request).await? else { return Ok(Vec::new()) };

        let mut replica = Key {
            region,
            region_name: self.region_name(region),
            is_replica: true,
            created: self.now(),
            description,
            tags,
            policy,
            import_parameters: None,
            ..primary
        };
        // Imported bytes never cross Regions.
        if replica.is_imported {
            for version in replica.versions.iter_mut().chain(&mut replica.pending) {
                version.is_missing = true;
                version.expires = None;
            }
            replica.lose_material();
        }
        let expected = json!({
            "ReplicaKeyMetadata": { "Arn": replica.arn(), "Description": replica.description, "KeyState": "Creating" },
            "ReplicaTags": (!replica.tags.is_empty()).then(|| tag_list(&replica.tags)),
        });
        self.check(&response, &expected)?;

        // A replica that is created again takes the place of the deleted one, whose ARN it has.
        let index = if let Some(&deleted) = self.keys_where(|old| old.arn() == replica.arn()).first() {
            self.keys[deleted] = replica;
            deleted
        } else {
            self.keys.push(replica);
            KeyIndex(self.keys.len() - 1)
        };

        // The response promises that the replica exists.
        self.check_tags(index).await?;
        self.check_policy(index).await?;
        self.check_grants(index).await?;
        Ok(vec![index])
    }

    /// Returns the old and the new primary, if they differ.
    async fn move_primary(&mut self, key: KeyIndex, region: RegionIndex, existing: Option<KeyIndex>) -> Changed {
        let input = json!({ "PrimaryRegion": self.region_name(region).as_str() });
        let mut request = self.root_request(key, UpdatePrimaryRegion, input);
        let primary = &self.keys[key];
        request
            .errors
            .when(!primary.is_multi_region(), UNSUPPORTED)
            .when(primary.is_replica, INVALID_STATE)
            .when(existing.is_none(), VALIDATION);
        if let Some(member) = existing.filter(|member| *member != key) {
            primary.require_settled(&mut request.errors);
            self.keys[member].require_enabled(&mut request.errors);
        }

        if self.send(request).await?.is_some()
            && let Some(member) = existing.filter(|member| *member != key)
        {
            self.keys[key].is_replica = true;
            self.keys[member].is_replica = false;
            return Ok(vec![key, member]);
        }
        Ok(Vec::new())
    }
}
