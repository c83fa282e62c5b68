//! The model's requests that create, move, delete and list aliases.

use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};

use super::expectation::{date, text};
use super::indexes::{KeyIndex, RegionIndex};
use super::key::{INVALID_STATE, NOT_FOUND, VALIDATION, arn_prefix};
use super::requests::Request;
use super::{Model, Step};

/// The names that requests choose from. They differ in case, and one begins with another.
pub(super) const NAMES: [&str; 5] = ["alias/a", "alias/A", "alias/a/b", "alias/aws-like", "alias/z_9"];

/// Source: AWS KMS Developer Guide, "Resource quotas".
const ALIASES_PER_KEY_MAX: usize = 50;

/// The predefined aliases fill about this many places in a list of all aliases.
const PREDEFINED_ALIASES: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Alias {
    pub(super) target: KeyIndex,
    created: u64,
    updated: u64,
}

#[derive(Clone, Copy)]
enum AliasChange {
    ExceedQuota,
    ReservedName,
    Delete,
    CreateOrUpdate,
    WrongOperation,
}

const CHANGE_WEIGHTS: &[(AliasChange, u64)] = &[
    (AliasChange::ExceedQuota, 1),
    (AliasChange::ReservedName, 2),
    (AliasChange::Delete, 22),
    (AliasChange::CreateOrUpdate, 63),
    (AliasChange::WrongOperation, 12),
];

impl Model {
    pub(super) fn aliases_of(&self, key: KeyIndex) -> Vec<String> {
        self.aliases.iter().filter(|(_, alias)| alias.target == key).map(|((_, name), _)| name.clone()).collect()
    }

    /// Makes one random change to the aliases.
    pub(super) async fn change_alias(&mut self) -> Step {
        let key = self.pick_key(|_| true);
        let region = self.keys[key].region;
        let name = self.rng.pick(&NAMES).to_owned();
        let exists = self.aliases.contains_key(&(region, name.clone()));

        match self.rng.weighted(CHANGE_WEIGHTS) {
            AliasChange::ExceedQuota if self.aliases.len() < ALIASES_PER_KEY_MAX => {
                for number in self.aliases_of(key).len()..=ALIASES_PER_KEY_MAX {
                    self.point_alias(format!("alias/filler-{number}"), key, CreateAlias).await?;
                }
            }
            AliasChange::ExceedQuota | AliasChange::ReservedName => {
                let mut request = self.alias_request(key, CreateAlias, "alias/aws/mine");
                request.errors.when(true, "NotAuthorizedException");
                self.send(request).await?;
            }
            AliasChange::Delete => {
                let mut request = Request::new(region, DeleteAlias, json!({ "AliasName": name }));
                request.errors.when(!exists, NOT_FOUND);
                self.send(request).await?;
                self.aliases.remove(&(region, name));
            }
            AliasChange::CreateOrUpdate => {
                self.point_alias(name, key, if exists { UpdateAlias } else { CreateAlias }).await?
            }
            AliasChange::WrongOperation => {
                self.point_alias(name, key, if exists { CreateAlias } else { UpdateAlias }).await?
            }
        }

        let lists_one_key = self.keys[key].exists() && self.rng.percent(60);
        self.check_aliases(region, lists_one_key.then_some(key)).await
    }

    fn alias_request(&mut self, key: KeyIndex, operation: Operation, name: &str) -> Request {
        let mut request = self.root_request(key, operation, json!({}));
        request.input = json!({ "AliasName": name, "TargetKeyId": request.input["KeyId"] });
        request.errors.when(self.keys[key].is_pending_deletion(), INVALID_STATE);
        request
    }

    /// Creates or updates an alias.
    async fn point_alias(&mut self, name: String, key: KeyIndex, operation: Operation) -> Step {
        let is_update = operation == UpdateAlias;
        let mut request = self.alias_request(key, operation, &name);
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
    pub(super) async fn check_aliases(&mut self, region: RegionIndex, key: Option<KeyIndex>) -> Step {
        let aliases =
            self.aliases.iter().filter(|((at, _), alias)| *at == region && key.is_none_or(|key| alias.target == key));
        let expected = Vec::from_iter(aliases.map(|((_, name), alias)| {
            json!({
                "AliasName": name,
                "AliasArn": format!("{}:{name}", arn_prefix(&self.region_name(region))),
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
