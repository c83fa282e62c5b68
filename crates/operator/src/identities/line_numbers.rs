//! Finds the line of an identities file that a validation error refers to.
//!
//! Validation works on the parsed identities, so its errors have no positions. This module parses the file again with
//! spans, and matches an error message against the names in the file.

use std::collections::BTreeMap;

use keyrum_node::topology::line_of;
use serde::Deserialize;
use toml::Spanned;

/// The parts of an identities file, each as the phrase that error messages use for it and its line number.
#[derive(Default)]
pub(super) struct LineIndex(Vec<(String, usize)>);

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    account: Vec<Account>,
}

#[derive(Deserialize)]
struct Account {
    id: Spanned<String>,
    #[serde(default)]
    access_keys: Vec<AccessKey>,
    #[serde(default)]
    user: Vec<UserOrRole>,
    #[serde(default)]
    role: Vec<UserOrRole>,
}

#[derive(Deserialize)]
struct AccessKey {
    id: Spanned<String>,
}

/// A user or a role.
#[derive(Deserialize)]
struct UserOrRole {
    name: Spanned<String>,
    #[serde(default)]
    access_keys: Vec<AccessKey>,
    #[serde(default)]
    policies: BTreeMap<String, Spanned<toml::Value>>,
    trust: Option<Spanned<toml::Value>>,
    boundary: Option<Spanned<toml::Value>>,
}

impl LineIndex {
    /// Indexes the text of an identities file. The index is empty if the text cannot be parsed.
    pub(super) fn build(text: &str) -> Self {
        let mut index = Self::default();
        let Ok(file) = toml::from_str::<File>(text) else {
            return index;
        };

        let mut add = |phrase: String, offset: usize| index.0.push((phrase, line_of(text, offset)));
        for account in file.account {
            let id = account.id.get_ref();
            let offset = account.id.span().start;
            add(format!("{id:?}"), offset);
            add(format!("account {id}"), offset);
            for key in account.access_keys {
                add(key.id.get_ref().clone(), key.id.span().start);
            }

            for (kind, members) in [("user", account.user), ("role", account.role)] {
                for member in members {
                    let name = format!("{kind} {} of account {id}", member.name.get_ref());
                    add(name.clone(), member.name.span().start);
                    for key in member.access_keys {
                        add(key.id.get_ref().clone(), key.id.span().start);
                    }

                    let policies = member.policies.into_iter().map(|(name, text)| (format!("the policy {name}"), text));
                    let trust = member.trust.map(|text| ("the trust policy".to_owned(), text));
                    let boundary = member.boundary.map(|text| ("the permissions boundary".to_owned(), text));
                    for (policy, text) in policies.chain(trust).chain(boundary) {
                        let phrase = format!("{name} is invalid: {policy}");
                        add(phrase, text.span().start);
                    }
                }
            }
        }
        index
    }

    /// Returns the line of the longest phrase that `message` contains, or 1 if it contains none. On a tie, the later
    /// line wins, because that is where the duplicate is.
    pub(super) fn line_for(&self, message: &str) -> usize {
        let matching = self.0.iter().filter(|(phrase, _)| message.contains(phrase));
        let matching = matching.max_by_key(|(phrase, line)| (phrase.len(), *line));
        matching.map_or(1, |(_, line)| *line)
    }
}
