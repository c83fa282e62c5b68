//! Corrects the line numbers in errors about malformed policies.
//!
//! The state machine's error names the line on which the parser noticed the problem, which is not always the line to
//! fix. That error is a replicated result and must never change, so the proposing node locates the problem again for
//! the caller.

use keyrum_authz::{Policy, PolicyKind};
use keyrum_state::{Command, Identity, Refusal, StoredPolicy, command};

/// The policy documents that a command contains.
pub(crate) struct PolicyTexts(Vec<String>);

impl PolicyTexts {
    pub(crate) fn of(command: &Command) -> Self {
        let texts = |policies: &mut dyn Iterator<Item = &StoredPolicy>| {
            policies.map(|policy| policy.text().to_owned()).collect()
        };
        Self(match command {
            Command::CreateKey(command::CreateKey { policy, .. })
            | Command::CreateKeyInStore(command::CreateKeyInStore { policy, .. })
            | Command::ReplicateKey(command::ReplicateKey { policy, .. })
            | Command::SeedKey(command::SeedKey { policy, .. }) => policy.iter().cloned().collect(),
            Command::PutKeyPolicy(command::PutKeyPolicy { policy, .. }) => vec![policy.clone()],
            Command::PutIdentity(command::PutIdentity { identity, .. }) => match identity {
                Identity::User(user) => texts(&mut user.policies.values().chain(&user.boundary)),
                Identity::Role(role) => {
                    let attached = role.policies.values().chain(&role.boundary);
                    texts(&mut attached.chain([&role.trust]))
                }
                Identity::Group(group) => texts(&mut group.policies.values()),
                Identity::Organization(organization) => texts(&mut organization.policies.iter().map(|it| &it.document)),
                Identity::Account(_) | Identity::SessionKey(_) | Identity::Policy(_) | Identity::InstanceProfile(_) => {
                    Vec::new()
                }
            },
            _ => Vec::new(),
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &String> {
        self.0.iter()
    }

    /// Returns the command's refusal with the line on which the error really is.
    pub(crate) fn locate(&self, refusal: Refusal) -> Refusal {
        match refusal {
            Refusal::MalformedPolicy(mut malformed) => {
                // The error does not name its policy, so try each one. Only a policy with invalid JSON changes the
                // line.
                for policy in &self.0 {
                    malformed = malformed.located_in(policy);
                }
                Refusal::MalformedPolicy(malformed)
            }
            Refusal::InvalidIdentity { name, mut problem } => {
                for policy in &self.0 {
                    // The policy kind does not matter, because invalid JSON is invalid for every kind.
                    if let Err(error) = Policy::parse(policy, PolicyKind::Identity) {
                        let located = error.clone().located_in(policy);
                        problem = problem.replace(&error.to_string(), &located.to_string());
                    }
                }
                Refusal::InvalidIdentity { name, problem }
            }
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use keyrum_state::{Caller, User, apply_command};
    use keyrum_types::{KeyId, KeySpec, KeyUsage, Origin, UnixMillis};

    use super::*;
    use crate::bulk_load::empty_state;

    /// Catches an error that points the caller to the wrong line of a policy.
    #[test]
    fn the_error_names_the_line_to_correct() {
        // Line 3 repeats `Effect`, which the parser notices only later.
        let policy = "{\"Statement\": {\n\"Effect\": \"Deny\",\n\"Effect\": \"Allow\",\n\"Action\": \"kms:*\"\n}}";
        let region = "us-east-1".parse().unwrap();
        let state = empty_state(&region);
        let account = "111122223333".parse().unwrap();
        let create = Command::CreateKey(command::CreateKey {
            key: KeyId::single_region([1; 16]),
            spec: KeySpec::SymmetricDefault,
            usage: KeyUsage::EncryptDecrypt,
            origin: Origin::External,
            description: String::new(),
            policy: Some(policy.to_owned()),
            bypass_lockout_check: false,
            tags: Vec::new(),
            material: None,
        });
        let user = Identity::User(User {
            iam: Default::default(),
            account,
            path: "/".to_owned(),
            name: "ada".to_owned(),
            id: "AIDAADA00000000000001".to_owned(),
            created: UnixMillis(0),
            tags: Default::default(),
            policies: [("p".to_owned(), StoredPolicy::from(policy))].into(),
            boundary: None,
            access_keys: Vec::new(),
        });
        let put = Command::PutIdentity(command::PutIdentity { identity: user, expected: None });
        let root = Caller::root(&region, account);
        for (caller, command) in [(Some(&root), create), (None, put)] {
            let result = apply_command(&mut state.clone(), caller, UnixMillis(0), &command);
            let located = PolicyTexts::of(&command).locate(result.unwrap_err());
            let message = format!("{located:?}");
            assert!(message.contains("line: 3,") || message.contains("line 3: "), "{message}");
        }
    }
}
