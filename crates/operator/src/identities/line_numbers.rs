//! Finds the line of an identities file that a validation error refers to.
//!
//! Validation works on the parsed identities, so its errors have no positions. This module parses the file again with
//! spans, and looks up the identity or access key that an error names.

use std::collections::BTreeMap;
use std::ops::Range;

use keyrum_server::IdentityFileError;
use keyrum_state::{IdentityName, Refusal};
use keyrum_types::AccountId;
use serde::Deserialize;
use toml::Spanned;

/// The line for an error whose subject is not in the file.
const FIRST_LINE: usize = 1;

/// The lines of the items of an identities file. A repeated item has its last line, because that is the duplicate.
#[derive(Default)]
pub(super) struct LineIndex {
    /// The accounts whose IDs are invalid, by the ID as written.
    invalid_accounts: BTreeMap<String, usize>,
    identities: BTreeMap<IdentityName, IdentityLines>,
    access_keys: BTreeMap<String, usize>,
}

/// The lines of an account, a user, a role or the organization.
struct IdentityLines {
    name: usize,
    /// Each policy, by the words with which a [`Refusal::InvalidIdentity`] about it begins its problem.
    policies: Vec<(String, usize)>,
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    account: Vec<Account>,
    organization: Option<Organization>,
}

#[derive(Deserialize)]
struct Organization {
    id: Spanned<String>,
    #[serde(default)]
    service_control_policy: Vec<ControlPolicy>,
    #[serde(default)]
    resource_control_policy: Vec<ControlPolicy>,
}

#[derive(Deserialize)]
struct ControlPolicy {
    name: Spanned<String>,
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

        let line_ends = Vec::from_iter(text.match_indices('\n').map(|(offset, _)| offset));
        let line = |span: Range<usize>| 1 + line_ends.partition_point(|end| *end < span.start);
        if let Some(organization) = &file.organization {
            let policies = organization.service_control_policy.iter().chain(&organization.resource_control_policy);
            let policies =
                policies.map(|policy| (format!("the policy {}", policy.name.get_ref()), line(policy.name.span())));
            let lines = IdentityLines { name: line(organization.id.span()), policies: policies.collect() };
            index.identities.insert(IdentityName::Organization, lines);
        }
        for account in file.account {
            let account_line = line(account.id.span());
            let Ok(id) = account.id.get_ref().parse::<AccountId>() else {
                index.invalid_accounts.insert(account.id.into_inner(), account_line);
                continue;
            };
            let lines = IdentityLines { name: account_line, policies: Vec::new() };
            index.identities.insert(IdentityName::Account(id), lines);

            let members = account.user.iter().chain(&account.role);
            for key in account.access_keys.iter().chain(members.flat_map(|member| &member.access_keys)) {
                let last_line = index.access_keys.entry(key.id.get_ref().clone()).or_default();
                *last_line = line(key.id.span()).max(*last_line);
            }
            for user in &account.user {
                index.identities.insert(IdentityName::User(id, user.name.get_ref().clone()), user.lines(line));
            }
            for role in &account.role {
                index.identities.insert(IdentityName::Role(id, role.name.get_ref().clone()), role.lines(line));
            }
        }
        index
    }

    /// Returns the line of an invalid account ID, of a duplicate, or of an error in the organization.
    pub(super) fn line_of_error(&self, error: &IdentityFileError) -> usize {
        let line = match error {
            IdentityFileError::InvalidAccountId { id } => self.invalid_accounts.get(id),
            IdentityFileError::DuplicateIdentity { name } => self.identities.get(name).map(|lines| &lines.name),
            IdentityFileError::DuplicateAccessKey { id } => self.access_keys.get(id),
            IdentityFileError::InvalidOrganization { problem } => {
                let lines = self.identities.get(&IdentityName::Organization);
                lines.map(|lines| lines.of_policy(problem).unwrap_or(&lines.name))
            }
        };
        line.copied().unwrap_or(FIRST_LINE)
    }

    /// Returns the line of the policy or access key for which an identity was rejected, or else that of its name.
    pub(super) fn line_of_refusal(&self, name: &IdentityName, refusal: &Refusal) -> usize {
        let Some(lines) = self.identities.get(name) else {
            return FIRST_LINE;
        };
        let Refusal::InvalidIdentity { problem, .. } = refusal else {
            return lines.name;
        };

        // Only `problem` names the item. That text is stored, and in the state digest, so it never changes.
        if let Some(line) = lines.of_policy(problem) {
            return *line;
        }

        // A short ID may be in the text by chance, so the longest name wins.
        let keys = self.access_keys.iter().filter(|(id, _)| problem.contains(*id));
        let by_name = (name.to_string().len(), lines.name);
        let (_, line) = keys.map(|(id, line)| (id.len(), *line)).fold(by_name, Ord::max);
        line
    }
}

impl IdentityLines {
    /// Returns the line of the policy that a problem is about.
    fn of_policy(&self, problem: &str) -> Option<&usize> {
        let policies = self.policies.iter().filter(|(words, _)| problem.starts_with(words));
        policies.max_by_key(|(words, _)| words.len()).map(|(_, line)| line)
    }
}

impl UserOrRole {
    fn lines(&self, line: impl Fn(Range<usize>) -> usize) -> IdentityLines {
        let inline = self.policies.iter().map(|(name, policy)| (format!("the policy {name}"), policy));
        let trust = self.trust.iter().map(|policy| ("the trust policy".to_owned(), policy));
        let boundary = self.boundary.iter().map(|policy| ("the permissions boundary".to_owned(), policy));
        let policies = inline.chain(trust).chain(boundary);
        IdentityLines {
            name: line(self.name.span()),
            policies: policies.map(|(words, policy)| (words, line(policy.span()))).collect(),
        }
    }
}
