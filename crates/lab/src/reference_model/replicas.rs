//! The model's requests that replicate a multi-Region key and move its primary.

use keyrum_types::KeyState::*;
use keyrum_types::Operation::*;
use serde_json::json;

use super::key::{INVALID_STATE, Key, UNSUPPORTED, VALIDATION, tag_list};
use super::lifecycle::Settings;
use super::{Model, Step};
use crate::names;

impl Model {
    /// Replicates a key or moves its primary, usually to a Region for which that can succeed.
    pub(super) async fn change_family(&mut self) -> Step {
        let key = self.pick_key(|key| key.is_multi_region() && !key.is_replica && key.state == Some(Enabled));
        let regions = self.api.cluster().regions.len();
        let steps = if self.rng.percent(5) { 0 } else { 1 + self.rng.index(regions - 1) };
        let region = (self.keys[key].region + steps) % regions;
        let member = self.family(key).into_iter().find(|member| self.keys[*member].region == region);

        if member.is_none() == self.rng.percent(88) {
            self.replicate(key, region, member).await?;
        } else {
            self.move_primary(key, region, member).await?;
        }
        self.check_family(key).await
    }

    /// `member` is the member that the Region has already, if any.
    async fn replicate(&mut self, key: usize, region: usize, member: Option<usize>) -> Step {
        let mut input = json!({ "ReplicaRegion": names::region(region).as_str() });
        let Settings { description, tags, policy } = self.draw_settings(&mut input);
        let mut request = self.as_owner(key, ReplicateKey, input);
        let primary = self.keys[key].clone();
        primary.require_enabled(&mut request.errors);
        request
            .errors
            .when(!primary.is_multi_region() || primary.is_replica, UNSUPPORTED)
            .when(region == primary.region, VALIDATION)
            .when(member.is_some(), "AlreadyExistsException");
        let Some(response) = self.send(request).await? else { return Ok(()) };

        let mut replica = Key {
            region,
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
                (version.is_missing, version.expires) = (true, None);
            }
            replica.lose_material();
        }
        let expected = json!({
            "ReplicaKeyMetadata": { "Arn": replica.arn(), "Description": replica.description, "KeyState": "Creating" },
            "ReplicaTags": (!replica.tags.is_empty()).then(|| tag_list(&replica.tags)),
        });
        self.check(&response, &expected)?;

        // A replica that is created again takes the place of the deleted one, whose ARN it has.
        let index = self.keys.iter().position(|old| old.arn() == replica.arn()).unwrap_or(self.keys.len());
        self.keys.splice(index..self.keys.len().min(index + 1), [replica]);
        self.wait_for_family(key).await;
        self.check_tags(index).await?;
        self.check_policy(index).await?;
        self.check_grants(index).await
    }

    /// `member` is the member in the new primary Region, if there is one.
    async fn move_primary(&mut self, key: usize, region: usize, member: Option<usize>) -> Step {
        let input = json!({ "PrimaryRegion": names::region(region).as_str() });
        let mut request = self.as_owner(key, UpdatePrimaryRegion, input);
        let primary = &self.keys[key];
        request
            .errors
            .when(!primary.is_multi_region(), UNSUPPORTED)
            .when(primary.is_replica, INVALID_STATE)
            .when(member.is_none(), VALIDATION);
        if let Some(member) = member.filter(|member| *member != key) {
            primary.require_enabled(&mut request.errors);
            self.keys[member].require_enabled(&mut request.errors);
        }

        if self.send(request).await?.is_some()
            && let Some(member) = member
        {
            self.keys[key].is_replica = true;
            self.keys[member].is_replica = false;
        }
        Ok(())
    }
}
