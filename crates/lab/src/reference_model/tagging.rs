//! The model's requests to the tagging API, which changes and searches the same tags as KMS does.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation::{TagResource, UntagResource};
use keyrum_types::TaggingOperation::{self, *};
use serde_json::{Value, json};

use super::access::Caller;
use super::expectation::{Errors, sorted, text};
use super::indexes::RegionIndex;
use super::key::{INVALID_STATE, Key};
use super::lifecycle::TAGS_MAX;
use super::requests::Action;
use super::{Model, Step};
use crate::experiment::Outcome;
use crate::state_checks::Finding;

/// How often a change adds tags. Otherwise, it removes them.
const ADD_PERCENT: u64 = 65;

/// How often GetResources selects the keys by one tag.
const FILTER_PERCENT: u64 = 40;

/// The most pages of one search. It ends a search whose token does not advance.
const PAGES_MAX: usize = 100;

/// The tag whose values the searches use.
const TAG: &str = "team";

impl Model {
    /// Adds or removes tags on one or two keys of a Region. Each key must succeed or fail as its own KMS request would.
    pub(super) async fn change_tags_of_several(&mut self) -> Step {
        let first = self.pick_key(|_| true);
        let region = self.keys[first].region;
        let second = self.pick_key(|key| key.region == region);
        let mut keys = vec![first];
        if second != first && self.keys[second].region == region && self.keys[second].id != self.keys[first].id {
            keys.push(second);
        }

        let adds = self.rng.percent(ADD_PERCENT);
        let drawn = self.draw_tags();
        let arns = Vec::from_iter(keys.iter().map(|key| self.keys[*key].arn()));
        let (operation, input) = if adds {
            (TagResources, json!({ "ResourceARNList": arns, "Tags": drawn }))
        } else {
            (UntagResources, json!({ "ResourceARNList": arns, "TagKeys": Vec::from_iter(drawn.keys()) }))
        };

        // Predict each key's result before any of them changes.
        let mut predictions = Vec::new();
        for &key in &keys {
            let mut tags = self.keys[key].tags.clone();
            tags.retain(|name, _| !drawn.contains_key(name));
            if adds {
                tags.extend(drawn.clone());
            }

            let mut errors = self.root_request(key, if adds { TagResource } else { UntagResource }, json!({})).errors;
            errors
                .when(self.keys[key].is_pending_deletion(), INVALID_STATE)
                .when(tags.len() > TAGS_MAX, "TagException");
            predictions.push((key, tags, errors));
        }

        self.hold_follower(region).await;
        let response = self.call_tagging(region, operation, &input).await?;
        for (key, tags, errors) in predictions {
            let arn = self.keys[key].arn();
            let outcome = match &response["FailedResourcesMap"][&arn] {
                Value::Null => Outcome::Done(Value::Null),
                failure => {
                    Outcome::Refused { error: text(&failure["ErrorCode"]), message: text(&failure["ErrorMessage"]) }
                }
            };
            if errors.judge(outcome).map_err(|expected| self.finding(format_args!("{expected} for {arn}")))?.is_some() {
                self.keys[key].tags = tags;
            }
            if self.keys[key].exists() {
                self.check_tags(key).await?;
            }
        }
        Ok(())
    }

    /// Compares a random search with the tags of a Region's keys.
    pub(super) async fn check_tag_search(&mut self, region: RegionIndex) -> Step {
        let is_tagged = |key: &&Key| key.exists() && key.region == region && !key.tags.is_empty();
        let tagged = BTreeMap::from_iter(self.keys.iter().filter(is_tagged).map(|key| (key.arn(), key.tags.clone())));

        let operation = self.rng.pick(&[GetResources, GetResources, GetTagKeys, GetTagValues]);
        let (input, member, expected): (_, _, BTreeSet<&String>) = match operation {
            GetTagKeys => (json!({}), "TagKeys", tagged.values().flat_map(BTreeMap::keys).collect()),
            GetTagValues => {
                (json!({ "Key": TAG }), "TagValues", tagged.values().filter_map(|tags| tags.get(TAG)).collect())
            }
            _ => return self.check_resources(region, tagged).await,
        };
        let listed = self.search(region, operation, input, member).await?;
        self.check(&sorted(listed, ""), &sorted(expected.into_iter().map(|name| json!(name)), ""))
    }

    /// Checks GetResources. `tagged` has the tags of each key that has any, by ARN.
    async fn check_resources(
        &mut self,
        region: RegionIndex,
        mut tagged: BTreeMap<String, BTreeMap<String, String>>,
    ) -> Step {
        let mut input = json!({ "ResourcesPerPage": self.rng.pick(&[100, 100, 3]) });
        if self.rng.percent(FILTER_PERCENT) {
            let values = self.rng.pick::<&[&str]>(&[&[], &["a"], &["a", "b"]]);
            input["TagFilters"] = json!([{ "Key": TAG, "Values": values }]);
            tagged.retain(|_, tags| tags.get(TAG).is_some_and(|value| values.is_empty() || values.contains(&&**value)));
        }

        let mut listed = self.search(region, GetResources, input, "ResourceTagMappingList").await?;
        for resource in &mut listed {
            resource["Tags"] = sorted(resource["Tags"].as_array().cloned().unwrap_or_default(), "Key");
        }
        let expected = tagged.iter().map(|(arn, tags)| {
            let tags = tags.iter().map(|(name, value)| json!({ "Key": name, "Value": value }));
            json!({ "ResourceARN": arn, "Tags": sorted(tags, "Key") })
        });
        self.check(&sorted(listed, "ResourceARN"), &sorted(expected, "ResourceARN"))
    }

    /// Returns the items of all pages of a search.
    async fn search(
        &mut self,
        region: RegionIndex,
        operation: TaggingOperation,
        mut input: Value,
        member: &str,
    ) -> Result<Vec<Value>, Finding> {
        let mut items = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = self.call_tagging(region, operation, &input).await?;
            items.extend(page[member].as_array().cloned().unwrap_or_default());
            if text(&page["PaginationToken"]).is_empty() {
                return Ok(items);
            }
            input["PaginationToken"] = page["PaginationToken"].clone();
        }
        Err(self.finding("the list does not end"))
    }

    /// Sends a request of the root user that must succeed as a whole.
    async fn call_tagging(
        &mut self,
        region: RegionIndex,
        operation: TaggingOperation,
        input: &Value,
    ) -> Result<Value, Finding> {
        let response = self.call(region, &Caller::Root, &Action::Tagging(operation), input, &Errors::default()).await?;
        Ok(response.unwrap_or_default())
    }
}
