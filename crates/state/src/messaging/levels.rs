//! Tells which feature level another Region needs for the messages of a write. A channel delivers in order, so one
//! message above the receiver's level would block all later ones.

use std::sync::Arc;

use keyrum_types::{KeyId, UnixMillis};

use crate::{Account, Event, Feature, Identity, IdentityName, IdentityUpdate, KeyRef, Message, Stamp, State};

impl State {
    /// Returns the level that the other Regions need for the identity changes among `events`. Returns `None` if the
    /// changed identities have needed that level before, so that access can be revoked even behind a blocked channel.
    pub fn level_added_by(&self, events: &[Event]) -> Option<u32> {
        let (mut before, mut after) = (Feature::Authorization.level(), 0);
        for event in events {
            let update = match event {
                Event::IdentityPut { record } => IdentityUpdate::of(record),
                Event::IdentityDeleted { name, revision } => IdentityUpdate::deletion(name.clone(), *revision),
                _ => continue,
            };
            let previous = self.identity(&update.name);
            before = before.max(previous.map_or(0, |record| record.identity.level()));
            after = after.max(Message::Identity(Arc::new(update)).level());
        }
        (after > before).then_some(after)
    }
}

impl Message {
    /// Returns a message without secrets for each level up to 15 that added an encoding. Releases up to that level do not
    /// report it to other Regions, but reveal it by the samples that they can decode.
    pub fn level_samples() -> [Self; 4] {
        let account = "000000000000".parse().expect("the literal has twelve digits");
        let update = |name, identity| Self::Identity(Arc::new(IdentityUpdate { name, revision: 0, identity }));
        let member = Identity::Account(Account {
            account,
            alias: None,
            access_keys: Vec::new(),
            created: UnixMillis(0),
            organization: Some(String::new()),
        });
        let id = KeyId::multi_region([0; 16]);
        [
            Self::Ended { key: KeyRef { account, id }, incarnation: Stamp::default(), at: UnixMillis(0) },
            update(member.name(), Some(member)),
            update(IdentityName::Policy(account, String::new()), None),
            update(IdentityName::Group(account, String::new()), None),
        ]
    }
}
