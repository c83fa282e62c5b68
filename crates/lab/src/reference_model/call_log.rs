//! Remembers the model's calls, so that a finding can quote those that led to it.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::last_field_of;
use serde_json::Value;

use super::indexes::RegionIndex;

/// The number of earlier calls that a finding quotes.
const QUOTED_WRITES_MAX: usize = 5;

/// The members of a request that name a key, an alias or an IAM entity.
#[rustfmt::skip]
const NAMES: [&str; 10] = [
    "KeyId", "TargetKeyId", "SourceKeyId", "DestinationKeyId", "AliasName",
    "UserName", "RoleName", "RoleArn", "PolicyName", "PolicyArn",
];

/// The members of a response with which a later request can select the same key.
const TOKENS: [&str; 2] = ["CiphertextBlob", "GrantToken"];

/// The keys, aliases and IAM entities that a call is about.
type Subjects = BTreeSet<String>;

/// A request that the model has sent.
pub(super) struct Call<'a> {
    pub(super) text: String,
    pub(super) region: RegionIndex,
    pub(super) input: &'a Value,
    pub(super) is_write: bool,
}

#[derive(Default)]
struct Entry {
    text: String,
    subjects: Subjects,
    is_write: bool,
}

#[derive(Default)]
pub(super) struct CallLog {
    latest: Entry,
    /// Many reads follow each write, and would hide it.
    earlier_writes: Vec<Entry>,
    alias_targets: BTreeMap<(RegionIndex, String), String>,
    token_subjects: BTreeMap<String, Subjects>,
}

impl CallLog {
    /// Adds a call. `response` is `None` if it failed.
    pub(super) fn record(&mut self, call: Call<'_>, response: Option<&Value>) {
        let Call { text, region, input, is_write } = call;
        let mut subjects = Subjects::new();
        for name in NAMES.iter().filter_map(|member| short_name(&input[member])) {
            subjects.extend(self.alias_targets.get(&(region, name.clone())).cloned());
            subjects.insert(name);
        }
        subjects.extend(tokens(input).filter_map(|token| self.token_subjects.get(token)).flatten().cloned());

        if let Some(response) = response {
            subjects.extend(short_name(&response["KeyMetadata"]["KeyId"]));
            self.token_subjects.extend(tokens(response).map(|token| (token.to_owned(), subjects.clone())));
            if let Some((alias, key)) = short_name(&input["AliasName"]).zip(short_name(&input["TargetKeyId"])) {
                self.alias_targets.insert((region, alias), key);
            }
        }

        let previous = std::mem::replace(&mut self.latest, Entry { text, subjects, is_write });
        if previous.is_write {
            self.earlier_writes.push(previous);
        }
    }

    /// Quotes the latest call, and the last writes to its subjects. Any write can explain a call without a subject, such
    /// as ListKeys.
    pub(super) fn quote(&self) -> String {
        let subjects = &self.latest.subjects;
        let is_related = |write: &&Entry| subjects.is_empty() || !subjects.is_disjoint(&write.subjects);
        let writes = self.earlier_writes.iter().rev().filter(is_related).take(QUOTED_WRITES_MAX);
        let entries = std::iter::once(&self.latest).chain(writes);
        Vec::from_iter(entries.map(|entry| entry.text.as_str())).join("; before that, ")
    }
}

/// Reduces an ARN to the key ID, the alias or the name in it.
fn short_name(member: &Value) -> Option<String> {
    let resource = last_field_of(member.as_str()?);
    let name = if resource.starts_with("alias/") { resource } else { resource.rsplit('/').next()? };
    Some(name.to_owned())
}

fn tokens(message: &Value) -> impl Iterator<Item = &str> {
    TOKENS.iter().filter_map(|member| message[member].as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a finding that quotes the latest calls, although they are about other keys.
    #[test]
    fn a_finding_quotes_the_writes_to_its_key() {
        let mut log = CallLog::default();
        for (text, is_write, input, response) in [
            ("create a", true, json!({}), json!({ "KeyMetadata": { "KeyId": "a" } })),
            ("name a", true, json!({ "AliasName": "alias/x", "TargetKeyId": "a" }), Value::Null),
            ("encrypt", false, json!({ "KeyId": "alias/x" }), json!({ "CiphertextBlob": "blob" })),
            ("disable a", true, json!({ "KeyId": "arn:aws:kms:us-east-1:555566667777:key/a" }), Value::Null),
            ("describe a", false, json!({ "KeyId": "a" }), Value::Null),
            ("disable b", true, json!({ "KeyId": "b" }), Value::Null),
            ("decrypt", false, json!({ "CiphertextBlob": "blob" }), Value::Null),
        ] {
            let call = Call { text: text.to_owned(), region: RegionIndex::FIRST, input: &input, is_write };
            log.record(call, Some(&response));
        }
        assert_eq!(log.quote(), "decrypt; before that, disable a; before that, name a; before that, create a");
    }
}
