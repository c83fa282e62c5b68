//! Checks that the identities from which a node built a caller are the same in the state that decides its request.
//!
//! A [`Caller`] is a copy of replicated data: tags, managed session policies, an ARN, and the fact that a secret or a
//! trust policy matched. The receiving node makes that copy from its own state, which may be stale or may change before
//! the request is decided. The node therefore records the revision of each identity that it read.
//!
//! The revision of all identities would be simpler to compare, but unrelated IAM writes would then starve requests.
//!
//! # Format
//!
//! A command carries the revisions in [`Caller::conditions`], so that older nodes can decode it. Each value is
//! `REVISION:KIND:ACCOUNT:NAME`, such as `17:user:111122223333:ada`. A kind without an account or name leaves it empty.

use crate::data::caller::Caller;
use crate::data::identity::IdentityName;
use crate::refusal::Refusal;
use crate::state::State;

impl Caller {
    /// Makes this caller's command depend on these revisions, from `Feature::CallerRevisions` on.
    pub fn require_revisions(&mut self, revisions: &[(IdentityName, u64)]) {
        if !revisions.is_empty() {
            self.set_encoded_revisions(revisions.iter().map(encode).collect());
        }
    }
}

impl State {
    /// Fails if an identity is not at the `expected` revision. Revision 0 means that it does not exist.
    pub fn check_revision(&self, name: &IdentityName, expected: u64) -> Result<(), Refusal> {
        let revision = self.identity(name).map_or(0, |row| row.revision);
        if revision == expected { Ok(()) } else { Err(Refusal::IdentityChanged { name: name.clone(), revision }) }
    }

    /// Checks the revisions that a command's caller requires.
    pub(crate) fn check_revisions_of(&self, caller: &Caller) -> Result<(), Refusal> {
        for text in caller.encoded_revisions() {
            let (name, revision) = decode(text).ok_or(Refusal::CredentialsInvalid)?;
            self.check_revision(&name, revision)?;
        }
        Ok(())
    }
}

fn encode((name, revision): &(IdentityName, u64)) -> String {
    match name {
        IdentityName::Account(account) => format!("{revision}:account:{account}:"),
        IdentityName::User(account, name) => format!("{revision}:user:{account}:{name}"),
        IdentityName::Role(account, name) => format!("{revision}:role:{account}:{name}"),
        IdentityName::Policy(account, name) => format!("{revision}:policy:{account}:{name}"),
        IdentityName::Group(account, name) => format!("{revision}:group:{account}:{name}"),
        IdentityName::InstanceProfile(account, name) => format!("{revision}:profile:{account}:{name}"),
        IdentityName::SessionKey(version) => format!("{revision}:session-key::{version}"),
        IdentityName::AccessKey(id) => format!("{revision}:access-key::{id}"),
        IdentityName::Organization => format!("{revision}:organization::"),
    }
}

fn decode(text: &str) -> Option<(IdentityName, u64)> {
    let mut fields = text.splitn(4, ':');
    let revision = fields.next()?.parse().ok()?;
    let kind = fields.next()?;
    let account = fields.next()?.parse().ok();
    let name = fields.next()?.to_owned();

    let name = match kind {
        "account" => IdentityName::Account(account?),
        "user" => IdentityName::User(account?, name),
        "role" => IdentityName::Role(account?, name),
        "policy" => IdentityName::Policy(account?, name),
        "group" => IdentityName::Group(account?, name),
        "profile" => IdentityName::InstanceProfile(account?, name),
        "session-key" => IdentityName::SessionKey(name.parse().ok()?),
        "access-key" => IdentityName::AccessKey(name),
        "organization" => IdentityName::Organization,
        _ => return None,
    };
    Some((name, revision))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a change to the form in which logs store revisions.
    #[test]
    fn the_stored_form_is_stable() {
        let account = "011122223333".parse().unwrap();
        for (name, text) in [
            (IdentityName::Account(account), "7:account:011122223333:"),
            (IdentityName::User(account, "Ada".into()), "7:user:011122223333:Ada"),
            (IdentityName::Role(account, "app".into()), "7:role:011122223333:app"),
            (IdentityName::Policy(account, "a:b".into()), "7:policy:011122223333:a:b"),
            (IdentityName::Group(account, "ops".into()), "7:group:011122223333:ops"),
            (IdentityName::InstanceProfile(account, "web".into()), "7:profile:011122223333:web"),
            (IdentityName::SessionKey(2), "7:session-key::2"),
            (IdentityName::AccessKey("AKIA".into()), "7:access-key::AKIA"),
            (IdentityName::Organization, "7:organization::"),
        ] {
            let revision = (name, 7);
            assert_eq!(encode(&revision), text);
            assert_eq!(decode(text), Some(revision));
        }
    }
}
