//! The model's requests that create, move, delete and list aliases.

use keyrum_types::Operation::*;
use serde_json::{Value, json};

use super::expectation::{date, text};
use super::key::{INVALID_STATE, NOT_FOUND, VALIDATION, arn_prefix};
use super::requests::Request;
use super::{Model, Step};

/// The names that requests choose from. They differ in case, and one begins with another.
pub(super) const NAMES: [&str; 5] = ["alias/a", "alias/A", "alias/a/b", "alias/aws-like", "alias/z_9"];

/// Source: AWS KMS Developer Guide, "Resource quotas".
const ALIASES_PER_KEY_MAX: usize = 50;

/// The predefined aliases fill about this many places in a list of all aliases.
const PREDEFINED_ALIASES: usize = 20;

/// An alias, whose `target` is the index of a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Alias {
    pub(super) target: usize,
    created: u64,
    updated: u64,
}

impl Model {
    pub(super) fn aliases_of(&self, key: usize) -> Vec<String> {
        self.aliases.iter().filter(|(_, alias)| alias.target == key).map(|((_, name), _)| name.clone()).collect()
    }

    /// Makes one random change to the aliases.
    pub(super) async fn change_alias(&mut self) -> Step {
        let key = self.pick_key(|_| true);
        let (region, name) = (self.keys[key].region, self.rng.pick(&NAMES).to_owned());
        let exists = self.aliases.contains_key(&(region, name.clone()));

        match self.rng.below(100) {
            0 if self.aliases.len() < ALIASES_PER_KEY_MAX => {
                for number in self.aliases_of(key).len()..=ALIASES_PER_KEY_MAX {
                    self.point_alias(format!("alias/filler-{number}"), key, false).await?;
                }
            }
            0..3 => {
                let mut request = self.alias_request(key, CreateAlias, "alias/aws/mine");
                request.errors.when(true, "NotAuthorizedException");
                self.send(request).await?;
            }
            3..25 => {
                let mut request = Request::new(region, DeleteAlias, json!({ "AliasName": name }));
                request.errors.when(!exists, NOT_FOUND);
                self.send(request).await?;
                self.aliases.remove(&(region, name));
            }
            choice => self.point_alias(name, key, exists == (choice < 88)).await?,
        }

        let filter = Some(key).filter(|key| self.keys[*key].exists() && self.rng.percent(60));
        self.check_aliases(region, filter).await
    }

    fn alias_request(&mut self, key: usize, operation: keyrum_types::Operation, name: &str) -> Request {
        let mut request = self.as_owner(key, operation, json!({}));
        request.input = json!({ "AliasName": name, "TargetKeyId": request.input["KeyId"] });
        request.errors.when(self.keys[key].is_pending_deletion(), INVALID_STATE);
        request
    }

    /// Creates or updates an alias.
    async fn point_alias(&mut self, name: String, key: usize, is_update: bool) -> Step {
        let mut request = self.alias_request(key, if is_update { UpdateAlias } else { CreateAlias }, &name);
        let place = (self.keys[key].region, name);
        let old = self.aliases.get(&place).copied();
        let changes_type = old.is_some_and(|old| self.keys[old.target].key_type != self.keys[key].key_type);
        let is_full = self.aliases_of(key).len() >= ALIASES_PER_KEY_MAX && old.is_none_or(|old| old.target != key);
        request
            .errors
            .when(!is_update && old.is_some(), "AlreadyExistsException")
            .when(is_update && old.is_none(), NOT_FOUND)
            .when(is_update && changes_type, VALIDATION)
            .when(is_full, "LimitExceededException");

        if self.send(request).await?.is_some() {
            let now = self.now();
            self.aliases
                .insert(place, Alias { target: key, created: old.map_or(now, |old| old.created), updated: now });
        }
        Ok(())
    }

    /// Lists the aliases of a Region, or of one of its keys.
    pub(super) async fn check_aliases(&mut self, region: usize, key: Option<usize>) -> Step {
        let aliases =
            self.aliases.iter().filter(|((at, _), alias)| *at == region && key.is_none_or(|key| alias.target == key));
        let expected = Vec::from_iter(aliases.map(|((_, name), alias)| {
            json!({
                "AliasName": name,
                "AliasArn": format!("{}:{name}", arn_prefix(region)),
                "TargetKeyId": self.keys[alias.target].id,
                "CreationDate": date(alias.created),
                "LastUpdatedDate": date(alias.updated),
            })
        }));

        let input = key.map_or(json!({}), |key| json!({ "KeyId": self.keys[key].id }));
        let count = expected.len() + if key.is_some() { 0 } else { PREDEFINED_ALIASES };
        let mut listed = self.list(Request::new(region, ListAliases, input), "Aliases", count).await?;
        let names = Vec::from_iter(listed.iter().map(|alias| text(&alias["AliasName"])));
        self.require(names.is_sorted_by(|one, next| one < next), "the list repeats an alias, or is out of order")?;
        listed.retain(|alias: &Value| key.is_some() || !text(&alias["AliasName"]).starts_with("alias/aws/"));
        self.check(&listed.into(), &expected.into())
    }
}
