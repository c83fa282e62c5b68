//! The first phase of the audit, which reads everything back from the restarted nodes.
//!
//! The checkers judge each recorded response. This module adds what they leave open: nodes, pages and Regions must
//! agree with each other, and an enabled key must succeed.

use std::collections::BTreeMap;

use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};

use super::panel::{Answer, Question};
use super::{Auditor, KeyName, PAGE_MAX, Scope, items, listed_aliases, listed_keys, proof};
use crate::state_checks::Finding;

/// The members that hold the items of a listing.
const LIST_MEMBERS: [&str; 6] = ["Keys", "Aliases", "Grants", "Tags", "Rotations", "CustomKeyStores"];

/// The number of pages into which the audit splits a listing.
const PAGES: usize = 3;

impl Auditor {
    /// Reads every key, alias, grant and role in every Region, and verifies every earlier result of the keys.
    pub async fn read_back(&mut self) -> Result<(), Finding> {
        let mut listings = Vec::new();
        for scope in self.scopes.clone() {
            let keys = self.list_on_each_node(&scope, ListKeys).await?;
            self.describe(listed_keys(&scope, keys.response()?)).await?;

            let aliases = self.list_on_each_node(&scope, ListAliases).await?;
            self.resolve_aliases(&scope, listed_aliases(aliases.response()?)).await?;

            listings.extend([keys, aliases]);
            if self.has_key_stores {
                listings
                    .extend(self.recorded.ask(vec![Question::new(&scope, DescribeCustomKeyStores, json!({}))]).await?);
            }
        }

        self.check_members_exist()?;
        let questions = self.described.iter().flat_map(|(key, metadata)| self.questions_about(key, metadata)).collect();
        listings.extend(self.recorded.ask(questions).await?);

        self.check_pages(&listings).await?;
        proof::verify(&mut self.recorded, &self.proofs, &self.described).await?;
        self.check_roles().await
    }

    /// Returns a listing on which all nodes of the Region agree.
    async fn list_on_each_node(&mut self, scope: &Scope, operation: Operation) -> Result<Answer, Finding> {
        let questions = self.recorded.for_each_node(&Question::new(scope, operation, json!({ "Limit": PAGE_MAX })));
        let mut answers = self.recorded.ask(questions).await?;

        let first = answers.remove(0);
        for answer in answers {
            if let Some(item) = first_difference(first.response()?, answer.response()?) {
                return Err(answer.finding(format_args!("differs from node {} in {item}", first.node)));
            }
        }
        Ok(first)
    }

    /// Describes keys that a listing has returned.
    async fn describe(&mut self, keys: Vec<KeyName>) -> Result<(), Finding> {
        let answers = self.recorded.ask(keys.iter().map(|key| key.question(DescribeKey, json!({}))).collect()).await?;
        for (key, answer) in keys.into_iter().zip(answers) {
            if let Some(response) = answer.response_if_allowed()? {
                self.described.insert(key, response["KeyMetadata"].clone());
            }
        }
        Ok(())
    }

    /// Checks that each listed alias leads to its listed key.
    async fn resolve_aliases(&mut self, scope: &Scope, aliases: BTreeMap<String, String>) -> Result<(), Finding> {
        let questions = aliases.keys().map(|alias| Question::new(scope, DescribeKey, json!({ "KeyId": alias })));
        let answers = self.recorded.ask(questions.collect()).await?;

        for (listed, answer) in aliases.values().zip(answers) {
            if let Some(response) = answer.response_if_allowed()?
                && response["KeyMetadata"]["KeyId"] != *listed
            {
                let resolved = &response["KeyMetadata"]["KeyId"];
                return Err(answer.finding(format_args!("returned the key {resolved}, but ListAliases has {listed}")));
            }
        }
        Ok(())
    }

    /// Checks that each primary and replica that a multi-Region key names is in its Region.
    fn check_members_exist(&self) -> Result<(), Finding> {
        // A member with its own policy may deny DescribeKey.
        let keys = self.described.iter().filter(|(key, _)| !self.was_changed(key, GetKeyPolicy));
        for (key, metadata) in keys {
            let family = &metadata["MultiRegionConfiguration"];
            let members = items(family, "ReplicaKeys").iter().chain([&family["PrimaryKey"]]);
            for name in members.filter_map(|member| member["Region"].as_str()) {
                let member = self.cluster.region_index(name).map(|region| KeyName {
                    scope: Scope::new(&self.cluster, region, &key.scope.account),
                    ..key.clone()
                });
                if member.is_none_or(|member| !self.described.contains_key(&member)) {
                    return Err(key.finding(format_args!("names a member in {name}, which does not list it")));
                }
            }
        }
        Ok(())
    }

    /// Returns the reads of each property of a key that a call has tried to change. If that is its policy or its
    /// grants, another account also tries to use the key.
    fn questions_about(&self, key: &KeyName, metadata: &Value) -> Vec<Question> {
        let read = |operation: &Operation| {
            let input = match operation {
                ListKeyRotations => json!({ "IncludeKeyMaterial": "ALL_KEY_MATERIAL", "Limit": PAGE_MAX }),
                _ => json!({}),
            };
            key.question(*operation, input)
        };
        let mut questions = Vec::from_iter(self.reads_by_key.get(&key.id).into_iter().flatten().map(read));

        let has_own_permissions = self.was_changed(key, GetKeyPolicy) || self.was_changed(key, ListGrants);
        if has_own_permissions && metadata["KeySpec"] == "SYMMETRIC_DEFAULT" {
            let guest = Scope { account: self.cluster.guest_account().to_owned(), ..key.scope.clone() };
            questions.push(Question::new(&guest, Encrypt, json!({ "KeyId": metadata["Arn"], "Plaintext": "AAAA" })));
        }
        questions
    }

    /// Repeats the listings with small pages, which together must have the same items.
    async fn check_pages(&mut self, answers: &[Answer]) -> Result<(), Finding> {
        let mut listings = Vec::new();
        let mut questions = Vec::new();
        for answer in answers {
            if let Some(whole) = answer.outcome.response()
                && list_of(whole).len() > 1
            {
                let mut question = answer.question.clone();
                question.node = None;
                question.input["Limit"] = json!(list_of(whole).len().div_ceil(PAGES).min(PAGE_MAX));
                listings.push(whole);
                questions.push(question);
            }
        }

        for (whole, paged) in listings.into_iter().zip(self.unrecorded.ask(questions).await?) {
            if let Some(item) = first_difference(whole, paged.response()?) {
                let limit = &paged.question.input["Limit"];
                return Err(paged.finding(format_args!("with pages of {limit} differs from the whole list in {item}")));
            }
        }
        Ok(())
    }

    /// Calls every Region as each role. All must decide alike, and as the final reads did before the restart.
    async fn check_roles(&mut self) -> Result<(), Finding> {
        let region_count = self.cluster.regions.len();
        let mut questions = Vec::new();
        for (account, role) in self.roles.keys() {
            for region in 0..region_count {
                let scope = Scope::new(&self.cluster, region, account);
                let mut question = Question::new(&scope, ListAliases, json!({ "Limit": PAGE_MAX }));
                question.caller.role = Some(role.clone());
                questions.push(question);
            }
        }
        let answers = self.unrecorded.ask(questions).await?;

        let is_allowed = |answer: &Answer| answer.outcome.response().is_some();
        for (before, answers) in self.roles.values().zip(answers.chunks(region_count)) {
            let expected = before.unwrap_or(is_allowed(&answers[0]));
            if let Some(answer) = answers.iter().find(|answer| is_allowed(answer) != expected) {
                let source = if before.is_some() { "before the restart" } else { "in the first Region" };
                return Err(answer.finding(format_args!("has another result than {source}: {}", answer.outcome)));
            }
        }
        Ok(())
    }
}

/// Returns the items of a listing, or none if the response is not one.
fn list_of(response: &Value) -> &[Value] {
    LIST_MEMBERS.iter().find_map(|member| response[*member].as_array()).map_or(&[], Vec::as_slice)
}

/// Describes the first position at which two listings differ. A custom key store may connect at any time, so only its
/// ID counts.
fn first_difference(one: &Value, other: &Value) -> Option<String> {
    let item = |response: &Value, position: usize| {
        let item = list_of(response).get(position)?;
        Some(item.get("CustomKeyStoreId").unwrap_or(item).clone())
    };
    let count = list_of(one).len().max(list_of(other).len());
    let position = (0..count).find(|position| item(one, *position) != item(other, *position))?;

    let text = |response: &Value| item(response, position).map_or("nothing".to_owned(), |item| item.to_string());
    Some(format!("item {}: {} instead of {}", position + 1, text(other), text(one)))
}
