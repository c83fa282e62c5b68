//! Restores the references that the loader of templates has left out of identity policies.
//!
//! A statement with `Resource: !Ref Secret` is stored with `arn:aws:placeholder:::Secret`, because that resource changes
//! no decision of KMS. It does show who reads the secret, so the check puts the [`ResolvedPolicy`] into its own copy of
//! each Region's state. A placeholder that remains stands for an unknown value.

use std::collections::BTreeMap;

use keyrum_state::{Group, Identity, Role, State, StoredPolicy, User};
use keyrum_types::{AccountId, account_id_of};

use crate::notes::{Note, ResolvedPolicy};

/// The start of the ARN that takes the place of a missing or derived value in a template's policy.
pub const PLACEHOLDER_PREFIX: &str = "arn:aws:placeholder:::";

/// The policies by the account and lowercase name of their owner.
type ByOwner<'n> = BTreeMap<(Option<AccountId>, String), Vec<&'n ResolvedPolicy>>;

/// Replaces each policy of a state that one of the notes resolves.
pub(crate) fn apply(notes: &[Note], state: &mut State) {
    let mut by_owner = ByOwner::new();
    for note in notes {
        if let Note::ResolvedPolicy(policy) = note {
            let name = policy.arn.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
            by_owner.entry((account_id_of(&policy.arn), name)).or_default().push(policy);
        }
    }
    if by_owner.is_empty() {
        return;
    }

    let resolved = Vec::from_iter(state.identities().filter_map(|stored| resolve(stored.identity.clone(), &by_owner)));
    resolved.into_iter().for_each(|identity| state.suppose_identity(identity));
}

/// Returns an identity with its resolved policies, or `None` if no note is about it.
fn resolve(mut identity: Identity, by_owner: &ByOwner<'_>) -> Option<Identity> {
    let (account, name, documents): (_, _, Vec<(Option<&String>, &mut StoredPolicy)>) = match &mut identity {
        Identity::Role(Role { account, name, policies, .. })
        | Identity::User(User { account, name, policies, .. })
        | Identity::Group(Group { account, name, policies, .. }) => {
            (*account, name, policies.iter_mut().map(|(name, document)| (Some(name), document)).collect())
        }
        Identity::Policy(policy) => (
            policy.account,
            &mut policy.name,
            policy.versions.values_mut().map(|it| (None, &mut it.document)).collect(),
        ),
        _ => return None,
    };

    let notes = by_owner.get(&(Some(account), name.to_ascii_lowercase()))?;
    for (name, document) in documents {
        let digest = ResolvedPolicy::digest_of(document.text());
        if let Some(note) = notes.iter().find(|note| note.policy.as_ref() == name && note.stored_digest == digest) {
            *document = note.document.as_str().into();
        }
    }
    Some(identity)
}
