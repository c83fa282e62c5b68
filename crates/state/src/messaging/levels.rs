//! Tells which feature level another Region needs for the messages of a write. A channel delivers in order, so one
//! message above the receiver's level would block all later ones.

use std::sync::Arc;

use crate::{Event, Feature, IdentityUpdate, Message, State};

impl State {
    /// Returns the level that the other Regions need for the identity changes among `events`. Returns `None` if the
    /// changed identities have needed that level before, so that access can be revoked even behind a blocked channel.
    pub fn level_added_by(&self, events: &[Event]) -> Option<u32> {
        let (mut before, mut after) = (Feature::Authorization.level(), 0);
        for event in events {
            let update = match event {
                Event::IdentityPut { row } => IdentityUpdate::of(row),
                Event::IdentityDeleted { name, revision } => IdentityUpdate::deletion(name.clone(), *revision),
                _ => continue,
            };
            let previous = self.identity(&update.name);
            before = before.max(previous.map_or(0, |row| row.identity.level()));
            after = after.max(Message::Identity(Arc::new(update)).level());
        }
        (after > before).then_some(after)
    }
}
